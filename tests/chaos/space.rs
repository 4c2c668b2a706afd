//! Data that outgrows its disk: growth is refused early, deletes work, and writes resume without a restart.

use std::time::{Duration, Instant};

use crate::common::{NodeProcess, Reply, eventually};
use crate::sealed;
use crate::site::Site;

const DISK_BYTES: usize = 32 << 20;
pub(crate) const TAKES: Duration = Duration::from_secs(60);

/// A node counts as full once it has refused for so long: it measures its disk every second.
const REFUSED_FOR: Duration = Duration::from_millis(1_500);

pub(crate) const STRONG: &str = "--consistency=strong";
pub(crate) const SHARDS: &str = "--shards=2";

pub(crate) fn start(site: &Site, durability: &str, flags: &[&str]) -> Vec<NodeProcess> {
    let launch = |index| {
        let mut launch = site.launch(index, durability);
        launch.arguments.extend(flags.iter().map(|it| (*it).to_owned()));
        NodeProcess::launch(launch)
    };
    let nodes: Vec<_> = (0..site.size()).map(launch).collect();
    nodes.iter().for_each(await_writes);
    nodes.iter().for_each(NodeProcess::await_ready);
    nodes
}

fn is_voter(node: &NodeProcess) -> bool {
    let status = node.status();
    let voters = status["strong"]["voters"].as_array().expect("a list of voters");
    voters.iter().any(|it| it["node"] == status["node"])
}

/// Returns the index of a node without a vote.
pub(crate) fn non_voter(nodes: &[NodeProcess]) -> usize {
    nodes.iter().position(|it| !is_voter(it)).expect("a node without a vote")
}

/// Writes 48 KiB under a key of its own.
pub(crate) fn add(node: &NodeProcess, number: usize) -> String {
    let value = format!("{number}{}", ".".repeat(48 << 10));
    node.ask(&["SET", &format!("key{number}"), &value]).text()
}

pub(crate) fn await_writes(node: &NodeProcess) {
    eventually("writes to be taken", || {
        (node.ask(&["SET", "k", "v"]).text() == "OK").then_some(())
    });
}

pub(crate) fn await_refusal(node: &NodeProcess, words: &str) -> String {
    eventually(words, || refusal(node).filter(|it| it.contains(words)))
}

pub(crate) fn refusal(node: &NodeProcess) -> Option<String> {
    node.status()["writes_refused"].as_str().map(str::to_owned)
}

/// Adds 10 MB, which is too much for a disk with 3 MB free.
fn add_much(node: &NodeProcess) {
    (100..300).for_each(|number| assert_eq!(add(node, number), "OK"));
}

/// Lets another program take all but 3 MB. It first waits for a snapshot that is due, which would free more afterwards.
fn leave_little(site: &Site, index: usize) {
    await_snapshot(site, index);
    site.fill(index);
    site.free(index, 3 << 20);
}

/// Waits for the snapshot that a node may have due.
fn await_snapshot(site: &Site, index: usize) {
    std::thread::sleep(REFUSED_FOR);
    eventually("the snapshot to end", || {
        let mut files = std::fs::read_dir(site.data(index)).expect("a folder of ours").flatten();
        files.all(|it| it.path().extension().is_none_or(|it| it != "new")).then_some(())
    });
}

/// Adds keys until they are refused for good, and returns why.
pub(crate) fn fill(node: &NodeProcess) -> String {
    let (mut number, mut taken_at) = (0, Instant::now());
    loop {
        match add(node, number) {
            reply if reply == "OK" => (number, taken_at) = (number + 1, Instant::now()),
            why if taken_at.elapsed() > REFUSED_FOR => return why,
            _ => std::thread::sleep(Duration::from_millis(50)),
        }
    }
}

fn a_full_cluster_is_emptied(durability: &str, flags: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, DISK_BYTES);
        let mut nodes = start(&site, durability, flags);
        let why = fill(&nodes[0]);
        assert_eq!(nodes[0].ask(&["DEL", "key0"]), Reply::Integer(1), "after {why}");
        assert!(why.starts_with("MISCONF") && why.contains("deletes work"), "{why}");
        for node in &nodes {
            assert_eq!(node.status()["storage"]["records_discarded"], 0);
        }

        // The delete shares its batch with a write that may be refused.
        let mut client = nodes[1].client();
        client.send(b"SET {key1}a b\r\nDEL key1\r\n");
        client.reply().expect("a reply to the write");
        assert_eq!(client.reply().expect("a reply to the delete"), Reply::Integer(1));

        nodes[2].kill();
        nodes[0].kill();
        nodes[0].start_again(&[]);
        eventually("a flush", || (nodes[0].ask(&["FLUSHALL"]).text() == "OK").then_some(()));
        nodes[2].start_again(&[]);
        for node in &nodes {
            eventually("the refusal to end", || refusal(node).is_none().then_some(()));
            await_writes(node);
            eventually("the keys to be gone", || {
                (node.ask(&["EXISTS", "key2", "key3"]) == Reply::Integer(0)).then_some(())
            });
        }
    });
}

#[test]
fn deletes_cure_eventual_mode() {
    a_full_cluster_is_emptied("interval", &[]);
}

#[test]
fn deletes_cure_strong_mode() {
    a_full_cluster_is_emptied("interval", &[STRONG]);
}

#[test]
fn deletes_cure_eventual_shards() {
    a_full_cluster_is_emptied("always", &[SHARDS]);
}

#[test]
fn deletes_cure_strong_shards() {
    a_full_cluster_is_emptied("always", &[STRONG, SHARDS]);
}

/// A node has a quarter of its peer's space, and the peer's writes stop its journal twice.
#[test]
fn a_disk_that_peers_fill_recovers_by_deletes_or_by_the_bytes_that_it_names() {
    sealed::run(TAKES, || {
        let site = Site::sealed(2, DISK_BYTES);
        site.fill(0);
        site.free(0, DISK_BYTES / 4);
        let nodes = start(&site, "interval", &[]);
        let overfill = || {
            for number in 0..200 {
                assert_eq!(add(&nodes[1], number), "OK");
            }
            // Pushes that were dropped arrive after the later ones.
            eventually("all keys", || {
                (nodes[0].ask(&["DBSIZE"]) == Reply::Integer(201)).then_some(())
            });
            await_refusal(&nodes[0], "no space")
        };
        overfill();
        assert_eq!(nodes[1].ask(&["FLUSHALL"]).text(), "OK");
        await_writes(&nodes[0]);

        overfill();
        // Until the next measurement, the figure can lack the latest segments.
        std::thread::sleep(REFUSED_FOR);
        let why = await_refusal(&nodes[0], " MiB on the disk of ");
        let mebibytes = why.split(" MiB").next().and_then(|it| it.rsplit(' ').next());
        site.free(0, mebibytes.unwrap().parse::<usize>().unwrap() << 20);
        await_writes(&nodes[0]);
    });
}

/// Another program leaves a node too little space for growth. Its clients' writes go to the other replica, until that
/// has too little as well.
#[test]
fn another_replica_takes_what_one_has_no_space_for() {
    sealed::run(TAKES, || {
        let site = Site::sealed(2, DISK_BYTES);
        let nodes = start(&site, "interval", &[SHARDS, "--replicas=2"]);
        add_much(&nodes[0]);
        let script = |flags: &str| {
            let script = format!("#!lua{flags}\nreturn redis.call('DEL', KEYS[1])");
            nodes[0].ask(&["EVAL", &script, "1", "key0"]).text()
        };
        for (index, reply) in [(0, "OK"), (1, "MISCONF")] {
            leave_little(&site, index);
            await_refusal(&nodes[index], "deletes work");
            assert!(add(&nodes[0], 0).starts_with(reply));
        }
        assert!(script("").starts_with("MISCONF"));
        assert_eq!(script(" flags=allow-oom"), "1");
    });
}

/// A member with a large disk and no vote cannot fill the voters' disks, and its other requests go on.
fn growth_that_no_voter_takes_is_refused(voter_count: usize) {
    sealed::run(TAKES, || {
        let site = Site::sealed(voter_count + 1, DISK_BYTES);
        let nodes = start(&site, "interval", &[STRONG, &format!("--voters={voter_count}")]);
        let (voters, others): (Vec<_>, Vec<_>) =
            (0..nodes.len()).partition(|index| is_voter(&nodes[*index]));
        let member = &nodes[others[0]];
        add_much(member);
        for voter in &voters {
            assert_eq!(add(member, *voter), "OK", "one voter with space is enough");
            leave_little(&site, *voter);
            await_refusal(&nodes[*voter], "deletes work");
        }

        let mut writer = member.client();
        writer.send(b"SET more data\r\nGET k\r\nSET more data\r\nDEL more\r\n");
        assert_eq!(member.ask(&["GET", "k"]).text(), "v");
        for expected in ["MISCONF", "v", "MISCONF", "0"] {
            let reply = writer.reply().expect("a reply").text();
            assert!(reply.starts_with(expected), "{reply} instead of {expected}");
        }
        assert_eq!(member.ask(&["DEL", "k"]), Reply::Integer(1));
        site.make_room(voters[0]);
        await_writes(member);
    });
}

#[test]
fn growth_that_the_only_voter_cannot_take_is_refused() {
    growth_that_no_voter_takes_is_refused(1);
}

#[test]
fn growth_that_none_of_three_voters_can_take_is_refused() {
    growth_that_no_voter_takes_is_refused(3);
}
