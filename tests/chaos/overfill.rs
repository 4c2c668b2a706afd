//! Small disks that one node's admission cannot protect alone: writers at every node, writes that are larger than their
//! requests, and disks that others use too. Each test ends with all nodes agreeing and taking writes.

use std::thread;
use std::time::Duration;

use crate::agree;
use crate::budget::overwrite;
use crate::common::{NodeProcess, Reply, eventually, finish, quorumor};
use crate::sealed;
use crate::site::Site;
use crate::space::{SHARDS, STRONG, TAKES, add, await_refusal, await_writes, non_voter, start};

/// Adds keys from twelve clients, spread over the nodes, until each client is refused for lack of space.
fn fill_from_all(nodes: &[NodeProcess], value_bytes: usize) {
    thread::scope(|scope| {
        for (writer, node) in nodes.iter().cycle().take(12).enumerate() {
            let mut client = node.client();
            scope.spawn(move || {
                for number in 0.. {
                    let key = format!("key{writer}.{number}");
                    let value = format!("{key}{}", ".".repeat(value_bytes));
                    // A connection is closed if the journal discards its write.
                    let reply = client.try_ask(&["SET", &key, &value]).map(Reply::text);
                    if !reply.is_ok_and(|it| !it.starts_with("MISCONF")) {
                        return;
                    }
                }
            });
        }
    });
}

fn restart_all(nodes: &mut [NodeProcess]) {
    nodes.iter_mut().for_each(NodeProcess::kill);
    nodes.iter_mut().for_each(|node| node.start_again(&[]));
}

/// Flushes until all nodes are empty and take writes. A node that has just started may not have all keys yet.
fn flush_until_whole(nodes: &[NodeProcess], flush: &[&str]) {
    eventually("a flush to empty all nodes", || {
        let is_empty = |node: &NodeProcess| node.ask(&["DBSIZE"]) == Reply::Integer(0);
        (nodes[0].ask(flush).text() == "OK" && nodes.iter().all(is_empty)).then_some(())
    });
    nodes.iter().for_each(await_writes);
    agree(nodes);
}

fn writers_at_every_node(disk_bytes: usize, value_bytes: usize, flags: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, disk_bytes);
        let mut nodes = start(&site, "interval", flags);
        fill_from_all(&nodes, value_bytes);
        let key_count = eventually("all nodes to have all keys", || {
            let counts = Vec::from_iter(nodes.iter().map(|it| it.ask(&["DBSIZE"]).text()));
            counts[0].parse::<usize>().ok().filter(|_| counts.iter().all(|it| *it == counts[0]))
        });
        let percent = 100 * key_count * value_bytes / disk_bytes;
        assert!((20..50).contains(&percent), "the data takes {percent} % of a disk");
        eventually("a delete", || {
            matches!(nodes[0].ask(&["DEL", "key0.0"]), Reply::Integer(_)).then_some(())
        });
        restart_all(&mut nodes);
        flush_until_whole(&nodes, &["FLUSHALL"]);
    });
}

#[test]
fn writers_at_every_node_stop_in_time() {
    writers_at_every_node(32 << 20, 100_000, &[]);
}

#[test]
fn writers_at_every_node_stop_in_time_in_shards() {
    writers_at_every_node(32 << 20, 100_000, &[SHARDS]);
}

#[test]
fn writers_at_every_voter_stop_in_time() {
    writers_at_every_node(16 << 20, 300_000, &[STRONG]);
}

#[test]
fn writers_at_every_voter_stop_in_time_in_shards() {
    writers_at_every_node(16 << 20, 300_000, &[STRONG, SHARDS]);
}

/// The writer's own disk tells it nothing about the voters'.
#[test]
fn a_member_with_an_ample_disk_cannot_block_the_voters() {
    sealed::run(TAKES, || {
        let site = Site::sealed(4, 16 << 20);
        let nodes = start(&site, "interval", &[STRONG, "--voters=3"]);
        let member = non_voter(&nodes);
        site.resize(member, 4 << 30);
        // It measures its disk every second.
        thread::sleep(Duration::from_millis(1_500));
        fill_from_all(&nodes[member..=member], 300_000);
        flush_until_whole(&nodes, &["FLUSHALL"]);
    });
}

/// No admission can prevent this: each node takes data that fits while it is cut off, and then gets the others'.
fn all_nodes_are_overfilled(durability: &str, flags: &[&str], flush: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, 16 << 20);
        let mut nodes = start(&site, durability, flags);
        agree(&nodes);
        (0..3).for_each(|from| (1..3).for_each(|step| site.cut(from, (from + step) % 3)));
        for (index, node) in nodes.iter().enumerate() {
            (0..110).for_each(|number| assert_eq!(add(node, 110 * index + number), "OK"));
        }
        site.mend_links();
        let await_full = |node: &NodeProcess| {
            eventually("all keys", || (node.ask(&["DBSIZE"]) == Reply::Integer(331)).then_some(()));
            await_refusal(node, "no space in the data directory");
        };
        nodes.iter().for_each(await_full);
        restart_all(&mut nodes);
        nodes.iter().for_each(await_full);

        // One key frees too little for a snapshot, so its delete is not durable, also when it is repeated.
        for _ in 0..2 {
            let why = nodes[1].ask(&["DEL", "key0"]).text();
            assert!(why.starts_with("UNKNOWN") && why.contains("delete more"), "{why}");
        }
        eventually("the delete to spread", || {
            (nodes[2].ask(&["EXISTS", "key0"]) == Reply::Integer(0)).then_some(())
        });
        flush_until_whole(&nodes, flush);
        restart_all(&mut nodes);
        agree(&nodes);
        assert_eq!(nodes[0].ask(&["DBSIZE"]), Reply::Integer(1));
    });
}

#[test]
fn full_nodes_take_deletes() {
    all_nodes_are_overfilled("always", &[], &["FLUSHALL", "ASYNC"]);
}

#[test]
fn full_nodes_take_deletes_in_shards() {
    all_nodes_are_overfilled("interval", &[SHARDS], &["FLUSHDB"]);
}

fn short_requests_cannot_overfill(flags: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, 32 << 20);
        let nodes = start(&site, "interval", flags);
        let script = "return redis.call('SET', KEYS[1], string.rep('.', 15900000))";
        let large = [&["SETRANGE", "large", "16000000", "."][..], &["EVAL", script, "1", "large"]];
        (0..60).for_each(|number| assert_eq!(add(&nodes[0], number), "OK"));
        for request in large {
            let why = nodes[1].ask(request).text();
            assert!(why.starts_with("MISCONF") && why.contains("a write of"), "{why}");
        }
        assert_eq!(nodes[1].ask(&["EXISTS", "large"]), Reply::Integer(0));

        // Each of these fits, and together they take 50 MB.
        let mut client = nodes[2].client();
        let requests: String = (0..100).map(|it| format!("SETRANGE s{it} 500000 .\r\n")).collect();
        client.send(requests.as_bytes());
        let replies = Vec::from_iter((0..100).map(|_| client.reply().expect("a reply").text()));
        let taken = replies.iter().filter(|it| !it.starts_with("MISCONF")).count();
        assert!((1..28).contains(&taken), "{replies:?}");
        flush_until_whole(&nodes, &["FLUSHALL"]);
    });
}

#[test]
fn short_requests_cannot_overfill_peers() {
    short_requests_cannot_overfill(&["--conditional-writes=local"]);
}

#[test]
fn short_requests_cannot_overfill_shards() {
    short_requests_cannot_overfill(&[SHARDS, "--conditional-writes=local"]);
}

#[test]
fn short_requests_cannot_overfill_voters() {
    short_requests_cannot_overfill(&[STRONG]);
}

#[test]
fn short_requests_cannot_overfill_strong_shards() {
    short_requests_cannot_overfill(&[STRONG, SHARDS]);
}

/// Each edit writes the whole value again, but the data does not grow by that.
#[test]
fn pipelined_edits_of_one_large_value_are_not_refused() {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, 32 << 20);
        let nodes = start(&site, "interval", &[STRONG]);
        assert_eq!(nodes[0].ask(&["SETRANGE", "value", "99999", "."]), Reply::Integer(100_000));
        let mut client = nodes[0].client();
        client.send("APPEND value .\r\n".repeat(100).as_bytes());
        for length in 100_001..=100_100 {
            assert_eq!(client.reply().expect("a reply"), Reply::Integer(length));
        }
    });
}

/// The three snapshots do not fit at the same time.
fn instances_share_a_disk(flags: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, 96 << 20);
        site.share_first_disk();
        let nodes = start(&site, "interval", flags);
        overwrite(&nodes[0], 260, 50_000, 1_600);
        agree(&nodes);
    });
}

#[test]
fn instances_on_one_disk_overwrite_their_data() {
    instances_share_a_disk(&[]);
}

#[test]
fn instances_on_one_disk_overwrite_their_data_in_strong_shards() {
    instances_share_a_disk(&[STRONG, SHARDS]);
}

/// The absent member has an older write of the key, which would survive a forgotten delete.
#[test]
fn a_disk_that_is_full_for_seconds_keeps_a_key_deleted() {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, 32 << 20);
        let mut nodes = start(&site, "always", &[]);
        (0..100).for_each(|number| assert_eq!(add(&nodes[0], number), "OK"));
        agree(&nodes);
        (0..2).for_each(|other| site.cut(2, other));
        assert_eq!(nodes[2].ask(&["SET", "gone", "older"]).text(), "OK");
        nodes[2].kill();
        site.mend_links();
        (0..50).for_each(|_| assert_eq!(nodes[0].ask(&["SET", "gone", "newer"]).text(), "OK"));
        assert_eq!(nodes[0].ask(&["DEL", "gone"]), Reply::Integer(1));
        eventually("the retirement", || {
            let http = format!("--http={}", nodes[0].http);
            finish(quorumor().args(["retire", "node-2", &http])).status.success().then_some(())
        });

        site.fill(0);
        thread::sleep(Duration::from_secs(5));
        site.make_room(0);
        await_writes(&nodes[0]);
        nodes[2].start_again(&[]);
        agree(&nodes);
        nodes.iter().for_each(|it| assert_eq!(it.ask(&["EXISTS", "gone"]), Reply::Integer(0)));
    });
}
