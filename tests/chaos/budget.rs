//! Small disks whose data fits: no write is refused for the journal's sake, and an emptied store takes writes again.

use std::time::Duration;

use crate::common::{NodeProcess, Reply, eventually};
use crate::sealed;
use crate::site::Site;
use crate::space::{
    SHARDS, STRONG, TAKES, add, await_refusal, await_writes, fill, non_voter, refusal, start,
};

/// Writes `count` values of `value_bytes` to `key_count` keys, from four clients. None may be refused.
pub(crate) fn overwrite(node: &NodeProcess, key_count: usize, value_bytes: usize, count: usize) {
    std::thread::scope(|scope| {
        for first in 0..4 {
            let mut client = node.client();
            scope.spawn(move || {
                for number in (first..count).step_by(4) {
                    let value = format!("{number}{}", ".".repeat(value_bytes));
                    let reply = client.ask(&["SET", &format!("key{}", number % key_count), &value]);
                    assert_eq!(reply.text(), "OK", "write {number} of {count}");
                }
            });
        }
    });
}

/// Overwrites the data until twice the disk's size has been written. All of it must then survive a restart.
fn overwrites_go_on(size: usize, disk_bytes: usize, data: (usize, usize), flags: &[&str]) {
    sealed::run(TAKES, || {
        let (site, (key_count, value_bytes)) = (Site::sealed(size, disk_bytes), data);
        let mut nodes = start(&site, "interval", flags);
        overwrite(&nodes[0], key_count, value_bytes, 2 * disk_bytes / value_bytes);
        nodes[0].end();
        nodes[0].start_again(&[]);
        await_writes(&nodes[0]);
        eventually("the keys", || {
            (nodes[0].ask(&["DBSIZE"]) == Reply::Integer(key_count as i64 + 1)).then_some(())
        });
    });
}

#[test]
fn little_data_is_overwritten_on_76_mb() {
    overwrites_go_on(1, 76 << 20, (20, 50_000), &[]);
}

#[test]
fn a_small_store_works_in_4_mb() {
    overwrites_go_on(1, 4 << 20, (50, 2_000), &[]);
}

#[test]
fn a_small_store_works_in_4_mb_in_strong_mode() {
    overwrites_go_on(3, 4 << 20, (50, 2_000), &[STRONG]);
}

#[test]
fn data_of_38_percent_is_overwritten() {
    overwrites_go_on(1, 128 << 20, (1_020, 50_000), &[]);
}

#[test]
fn data_of_38_percent_is_overwritten_in_strong_mode() {
    overwrites_go_on(3, 32 << 20, (255, 50_000), &[STRONG]);
}

#[test]
fn data_of_38_percent_is_overwritten_in_shards() {
    overwrites_go_on(3, 32 << 20, (255, 50_000), &[SHARDS]);
}

#[test]
fn data_of_a_third_is_overwritten_in_strong_shards() {
    overwrites_go_on(3, 32 << 20, (220, 50_000), &[STRONG, SHARDS]);
}

/// A node forwards half of the writes, so they do not wait for the other node's disk before they are sent.
#[test]
fn forwarded_writes_are_not_refused() {
    overwrites_go_on(2, 32 << 20, (440, 50_000), &[SHARDS, "--replicas=1", "--voters=1"]);
}

/// Another program takes the free space of all nodes but the writer's: first for a moment, and then for good.
fn forwarded_writes_wait_for_space(site: &Site, nodes: &[NodeProcess], writer: usize, keys: usize) {
    let others = || (0..nodes.len()).filter(|it| *it != writer);
    let mut replies = (0..keys).cycle().map(|number| add(&nodes[writer], number));
    replies.by_ref().take(keys).for_each(|reply| assert_eq!(reply, "OK"));
    let mut paced = replies.inspect(|_| std::thread::sleep(Duration::from_millis(20)));
    std::thread::scope(|scope| {
        let other_program = scope.spawn(|| {
            others().for_each(|it| site.fill(it));
            std::thread::sleep(Duration::from_millis(1_500));
            others().for_each(|it| site.make_room(it));
        });
        while !other_program.is_finished() {
            assert_eq!(paced.next().as_deref(), Some("OK"));
        }
    });
    others().for_each(|it| site.fill(it));
    eventually("a refusal", || paced.next().filter(|it| it.starts_with("MISCONF")));
}

fn routed_writes_wait_for_space(flags: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(2, 32 << 20);
        let flags = [flags, &[SHARDS, "--replicas=1", "--voters=1"]].concat();
        forwarded_writes_wait_for_space(&site, &start(&site, "interval", &flags), 0, 400);
    });
}

#[test]
fn routed_writes_wait_for_space_that_may_return() {
    routed_writes_wait_for_space(&[]);
}

#[test]
fn routed_writes_wait_for_space_that_may_return_in_strong_mode() {
    routed_writes_wait_for_space(&[STRONG]);
}

#[test]
fn writes_of_a_non_voter_wait_for_space_that_may_return() {
    sealed::run(TAKES, || {
        let site = Site::sealed(4, 32 << 20);
        let nodes = start(&site, "interval", &[STRONG, "--voters=3"]);
        forwarded_writes_wait_for_space(&site, &nodes, non_voter(&nodes), 200);
    });
}

#[test]
fn large_values_are_overwritten() {
    overwrites_go_on(2, 64 << 20, (20, 1 << 20), &[]);
}

/// Adds the smallest keys until they are refused. Their tombstones are larger than they are.
fn fill_with_small_keys(node: &NodeProcess) {
    let mut client = node.client();
    for batch in 0.. {
        let writes: String = (0..500).map(|it| format!("SET k{batch}.{it} v\r\n")).collect();
        client.send(writes.as_bytes());
        let replies: Vec<_> = (0..500).map(|_| client.reply().expect("a reply").text()).collect();
        if let Some(why) = replies.into_iter().find(|it| it != "OK") {
            return assert!(why.contains("deletes work"), "{why}");
        }
    }
}

fn boards_are_flushed(disk_bytes: usize, flags: &[&str], is_one_off: bool) {
    sealed::run(TAKES, || {
        let site = Site::sealed(3, disk_bytes);
        let mut nodes = start(&site, "interval", flags);
        fill_with_small_keys(&nodes[0]);
        let key_count = nodes[0].ask(&["DBSIZE"]);
        eventually("the keys to arrive", || (nodes[1].ask(&["DBSIZE"]) == key_count).then_some(()));
        if is_one_off {
            nodes[2].kill();
        }
        eventually("a flush", || (nodes[1].ask(&["FLUSHALL"]).text() == "OK").then_some(()));
        nodes[..2].iter().for_each(await_writes);
        // The tombstones are gone too, so the whole space is there for new data.
        for number in 0..disk_bytes / 3 / (48 << 10) {
            eventually("new data", || (add(&nodes[0], number) == "OK").then_some(()));
        }
        if is_one_off {
            nodes[2].start_again(&[]);
        }
        await_writes(&nodes[2]);
        eventually("the flush to arrive", || {
            (nodes[2].ask(&["EXISTS", "k0.0"]) == Reply::Integer(0)).then_some(())
        });
    });
}

#[test]
fn boards_full_of_small_keys_are_flushed() {
    boards_are_flushed(32 << 20, &[], false);
}

#[test]
fn boards_are_flushed_while_one_is_off() {
    boards_are_flushed(8 << 20, &[], true);
}

#[test]
fn strong_boards_are_flushed_while_one_is_off() {
    boards_are_flushed(8 << 20, &[STRONG], true);
}

#[test]
fn boards_with_shards_are_flushed_while_one_is_off() {
    boards_are_flushed(8 << 20, &[SHARDS], true);
}

/// A peer writes more than the board's 48 MB, and the board is restarted twice meanwhile.
#[test]
fn a_board_that_a_peer_has_filled_works_once_its_data_fits() {
    sealed::run(TAKES, || {
        let site = Site::sealed(2, 256 << 20);
        site.fill(0);
        site.free(0, 48 << 20);
        let mut nodes = start(&site, "interval", &[]);
        for keys in [0..800, 800..1_000, 1_000..1_200] {
            keys.clone().for_each(|number| assert_eq!(add(&nodes[1], number), "OK"));
            let key_count = Reply::Integer(keys.end as i64 + 1);
            eventually("the keys", || (nodes[0].ask(&["DBSIZE"]) == key_count).then_some(()));
            await_refusal(&nodes[0], "no space in the data directory: delete keys, or");
            if keys.end < 1_200 {
                nodes[0].kill();
                nodes[0].start_again(&[]);
            }
        }
        // That leaves 16 MB.
        for number in 340..1_200 {
            assert_eq!(nodes[1].ask(&["DEL", &format!("key{number}")]), Reply::Integer(1));
        }
        await_writes(&nodes[0]);
    });
}

/// Another program takes the disk's last byte, and keeps it.
#[test]
fn a_lone_node_on_a_full_disk_can_be_flushed_after_a_restart() {
    sealed::run(TAKES, || {
        let site = Site::sealed(1, 32 << 20);
        let mut nodes = start(&site, "always", &[]);
        (0..200).for_each(|number| assert_eq!(add(&nodes[0], number), "OK"));
        nodes[0].end();
        site.fill(0);
        nodes[0].start_again(&[]);
        await_refusal(&nodes[0], "deletes work; to add data, delete keys, or free");
        assert_eq!(nodes[0].ask(&["FLUSHALL"]).text(), "OK");
        await_writes(&nodes[0]);
    });
}

/// The tombstones take far more than 2 MB.
#[test]
fn a_flush_of_many_keys_on_a_full_disk_survives_a_restart() {
    sealed::run(TAKES, || {
        let site = Site::sealed(1, 64 << 20);
        let mut nodes = start(&site, "interval", &[]);
        let mut client = nodes[0].client();
        for batch in 0..260 {
            let write = |it| format!("SET user:session:{batch}.{it} twenty-bytes-of-data\r\n");
            client.send((0..500).map(write).collect::<String>().as_bytes());
            (0..500).for_each(|_| assert_eq!(client.reply().expect("a reply").text(), "OK"));
        }
        site.fill(0);
        assert_eq!(nodes[0].ask(&["FLUSHALL"]).text(), "OK");
        await_writes(&nodes[0]);
        nodes[0].end();
        nodes[0].start_again(&[]);
        await_writes(&nodes[0]);
        assert_eq!(nodes[0].ask(&["DBSIZE"]), Reply::Integer(1));
    });
}

/// The store is below its limit, and would take over half of the disk with one more value.
fn one_value_overfills(size: usize, flags: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(size, 32 << 20);
        let mut nodes = start(&site, "interval", flags);
        (0..240).for_each(|number| assert_eq!(add(&nodes[0], number), "OK"));
        let why = nodes[0].ask(&["SET", "large", &".".repeat(5 << 20)]).text();
        assert!(why.starts_with("MISCONF") && why.contains("a write of"), "{why}");
        assert_eq!(add(&nodes[0], 0), "OK");

        // A short request does not show how much it adds.
        let why = nodes[0].ask(&["SETRANGE", "large", &((5 << 20) - 1).to_string(), "."]).text();
        assert!(why.starts_with("MISCONF") && why.contains("a write of"), "{why}");
        nodes[0].end();
        nodes[0].start_again(&[]);
        await_writes(&nodes[0]);
        assert_eq!(nodes[0].ask(&["EXISTS", "large"]), Reply::Integer(0));
        eventually("a flush", || (nodes[0].ask(&["FLUSHALL"]).text() == "OK").then_some(()));
        nodes.iter().for_each(await_writes);
    });
}

#[test]
fn one_value_cannot_block_a_lone_node() {
    one_value_overfills(1, &["--conditional-writes=local"]);
}

#[test]
fn one_value_cannot_block_all_peers() {
    one_value_overfills(3, &["--conditional-writes=local"]);
}

#[test]
fn one_value_cannot_block_all_shards() {
    one_value_overfills(3, &[SHARDS, "--conditional-writes=local"]);
}

#[test]
fn one_value_cannot_block_all_voters() {
    one_value_overfills(3, &[STRONG]);
}

#[test]
fn one_value_cannot_block_strong_shards() {
    one_value_overfills(3, &[STRONG, SHARDS]);
}

/// The node has neither its spare file nor a peer, and too little data for deletes to matter.
#[test]
fn advice_names_only_what_helps() {
    sealed::run(TAKES, || {
        let site = Site::sealed(1, 32 << 20);
        let mut nodes = start(&site, "always", &[]);
        nodes[0].end();
        let _ = std::fs::remove_file(site.data(0).join("spare"));
        site.fill(0);
        nodes[0].start_again(&[]);
        let why = await_refusal(&nodes[0], " MiB on the disk of ");
        assert!(!why.contains("delete keys"), "{why}");
        let mebibytes = why.split(" MiB").next().and_then(|it| it.rsplit(' ').next());
        site.free(0, mebibytes.unwrap().parse::<usize>().unwrap() << 20);
        await_writes(&nodes[0]);
    });
}

/// The file system reports several GB as free, and grants 64 MB.
fn a_quota_is_filled_and_emptied(durability: &str) {
    sealed::run(TAKES, || {
        let site = Site::sealed(1, 1 << 20);
        site.put_in_disk_with_quota(0, 64 << 20);
        let nodes = start(&site, durability, &[]);
        let why = fill(&nodes[0]);
        assert!(why.contains("delete keys, or raise the quota") && !why.contains("MiB"), "{why}");
        assert_eq!(nodes[0].ask(&["DEL", "key0"]), Reply::Integer(1));
        assert_eq!(nodes[0].ask(&["FLUSHALL"]).text(), "OK");
        await_writes(&nodes[0]);

        fill(&nodes[0]);
        site.set_quota(0, 256 << 20);
        await_writes(&nodes[0]);
    });
}

#[test]
fn a_quota_is_a_small_disk() {
    a_quota_is_filled_and_emptied("always");
}

/// Without syncs, nothing else slows the writer while the probe waits for the file system. On a busy machine, about one
/// run in fifty meets the quota with more data than a snapshot has room for, and the delete then gets `UNKNOWN`.
#[test]
#[ignore = "a known fault"]
fn known_fault_writes_can_outrun_the_probe_for_a_quota_by_chance() {
    a_quota_is_filled_and_emptied("interval");
}

fn a_hanging_disk_is_reported(durability: &str, flags: &[&str]) {
    sealed::run(TAKES, || {
        let site = Site::sealed(1, 1 << 20);
        site.put_in_disk_without_power(0);
        let nodes = start(&site, durability, flags);
        let (node, words) = (&nodes[0], "has not finished a write for");
        site.while_frozen(0, || {
            node.client().send(b"SET k hangs\r\n");
            std::thread::sleep(Duration::from_secs(3));
            assert_eq!(refusal(node), None);
            await_refusal(node, words);
            let ready = node.get("/ready");
            assert!(ready.contains(" 503 ") && ready.contains(words), "{ready}");
            let diagnosis = node.status()["verdict"]["text"].to_string();
            assert!(diagnosis.contains(words), "{diagnosis}");
            eventually("a warning", || node.output().contains(words).then_some(()));
        });
        await_writes(node);
        node.await_ready();
    });
}

#[test]
fn a_hanging_disk_is_reported_in_eventual_mode() {
    a_hanging_disk_is_reported("interval", &[]);
}

#[test]
fn a_hanging_disk_is_reported_in_strong_shards() {
    a_hanging_disk_is_reported("always", &[STRONG, SHARDS, "--replicas=1", "--voters=1"]);
}
