//! The memory budget and eviction.

use std::ops::Range;

use crate::common::fleet::Fleet;
use crate::common::{Client, NodeProcess, Reply, eventually};
use crate::harness::Setup;

everywhere!(
    a_full_cache_evicts_its_oldest_keys_for_writes_to_any_shard,
    without_eviction_any_shard_may_use_what_is_free,
    reads_at_every_node_count,
    reads_count_with_a_member_off_and_after_its_restart,
    a_node_that_takes_over_data_keeps_its_limit,
);

/// About 780 keys of 4.7 kB reach the target of 90%.
const LIMIT: u64 = 4 << 20;
const LRU: [&str; 2] = ["--max-memory=4MiB", "--maxmemory-policy=allkeys-lru"];

/// Hash tags of the first and the last shard.
const FIRST: &str = "{b}";
const LAST: &str = "{a}";

/// How many keys each reader reads all the time.
const HOT: Range<usize> = 0..50;

fn a_full_cache_evicts_its_oldest_keys_for_writes_to_any_shard(setup: Setup) {
    let fleet = setup.start(1, &LRU);
    let node = &fleet.nodes[0];
    for policy in
        ["allkeys-lru", "allkeys-random", "volatile-lru", "volatile-random", "volatile-ttl"]
    {
        configure(node, "maxmemory-policy", policy);
        assert_eq!(node.ask(&["FLUSHALL"]), ok());
        await_within(node, LIMIT / 10);
        let evicted = info(node, "evicted_keys");
        assert_eq!(write(node, LAST, 0..50, ""), 0, "{policy}");
        assert_eq!(write(node, FIRST, 0..800, "EX 1000"), 0, "{policy}");
        assert_eq!(write(node, LAST, 50..300, "EX 2000"), 0, "{policy}");
        await_within(node, LIMIT);
        let (old, new) = (read(node, FIRST, 0..800), read(node, LAST, 50..300));
        let lasting = read(node, LAST, 0..50);
        let least = if policy.ends_with("random") { 150 } else { 240 };
        assert!(new >= least && old >= 250, "{policy} kept {old} old and {new} new keys");
        assert!(
            policy.starts_with("all") || lasting == 50,
            "{policy} kept {lasting} without a TTL"
        );
        let kept = (old + new + lasting) as u64;
        assert_eq!(info(node, "evicted_keys") - evicted, 1_100 - kept, "{policy}");
    }
    // A lower limit takes effect without further writes.
    configure(node, "maxmemory", "2mb");
    await_within(node, LIMIT / 2);
    assert_eq!(info(node, "maxmemory"), LIMIT / 2);
    // Keys without a TTL fill the node, whichever shard holds them.
    assert!(write(node, FIRST, 800..1_600, "") > 0);
    // Collected tombstones make room again, so each attempt adds a key.
    let refused = (300..1_000).find(|&n| write(node, LAST, n..n + 1, "") == 1);
    assert!(refused.is_some(), "a full node took 700 more keys");
    eventually("the last key with a TTL to go", || {
        (read(node, FIRST, 0..800) + read(node, LAST, 50..300) == 0).then_some(())
    });
}

fn without_eviction_any_shard_may_use_what_is_free(setup: Setup) {
    let fleet = setup.start(3, &[]);
    let node = &fleet.nodes[0];
    assert_eq!(write(node, FIRST, 0..100, ""), 0);
    configure(node, "maxmemory", "4mb");
    let refused = write(node, LAST, 0..1_000, "");
    assert!((150..300).contains(&refused), "{refused} writes were refused");
    assert_eq!(write(node, FIRST, 100..200, ""), 100);
    // In strong mode, a pipeline is admitted before any of it is applied.
    let used = info(node, "used_memory");
    assert!((LIMIT..LIMIT + LIMIT / 8).contains(&used), "{used} bytes");
    configure(node, "maxmemory", "8mb");
    assert_eq!(write(node, FIRST, 100..600, ""), 0);
    assert_eq!(read(node, FIRST, 0..600), 600);
    assert_eq!(fleet.nodes.iter().map(reported_bytes).sum::<u64>(), 0);
}

/// One of four nodes does not vote, or each lacks a shard. A reader's own policy does not matter.
fn reads_at_every_node_count(setup: Setup) {
    let fleet = setup.start(4, &LRU);
    configure(&fleet.nodes[2], "maxmemory-policy", "noeviction");
    configure(&fleet.nodes[2], "maxmemory", "0");
    let readers: Vec<_> = fleet.nodes.iter().collect();
    write_hot_keys(&fleet, &readers);
    churn(&fleet.nodes[0], &readers, 0..1_500);
    [0, 1, 3].into_iter().for_each(|at| await_within(&fleet.nodes[at], LIMIT));
    assert!(read(&fleet.nodes[0], "cold", 0..100) < 50);
}

fn reads_count_with_a_member_off_and_after_its_restart(setup: Setup) {
    let mut fleet = setup.start(3, &LRU);
    write_hot_keys(&fleet, &[&fleet.nodes[1]]);
    churn(&fleet.nodes[0], &[&fleet.nodes[1]], 0..700);
    fleet.nodes[2].end();
    fleet.nodes[..2].iter().for_each(await_writable);
    churn(&fleet.nodes[0], &[&fleet.nodes[1]], 700..1_500);
    fleet.nodes[2].start_again(&[]);
    eventually("the node to be ready", || {
        assert_eq!(read(&fleet.nodes[1], "hot0", HOT), HOT.len());
        fleet.nodes[2].get("/ready").starts_with("HTTP/1.1 200").then_some(())
    });
    await_writable(&fleet.nodes[2]);
    await_reports(&fleet, &[&fleet.nodes[1]]);
    churn(&fleet.nodes[2], &[&fleet.nodes[1]], 1_500..2_300);
    fleet.nodes.iter().for_each(|node| await_within(node, LIMIT));
}

/// A node with half the limit joins a full cache, and evicts although it may not vote. The control shard
/// places it while no other node has any room.
fn a_node_that_takes_over_data_keeps_its_limit(setup: Setup) {
    let mut fleet = setup.start(3, &LRU);
    assert_eq!(write(&fleet.nodes[0], "cold", 0..800, ""), 0);
    for node in &fleet.nodes {
        configure(node, "maxmemory-policy", "noeviction");
        configure(node, "maxmemory", "1mb");
    }
    fleet.add();
    let new = &fleet.nodes[3];
    configure(new, "maxmemory", "2mb");
    if setup.is_partitioned {
        fleet.await_rest();
    }
    eventually("the new node to evict", || (info(new, "evicted_keys") > 0).then_some(()));
    await_within(new, LIMIT / 2);
    assert!(info(new, "used_memory") > LIMIT / 4);
    // A replica that has moved out no longer counts.
    for (node, tag) in fleet.nodes[..3].iter().flat_map(|node| [(node, FIRST), (node, LAST)]) {
        eventually("room for a write", || {
            for node in &fleet.nodes[..3] {
                configure(node, "maxmemory", &(info(node, "used_memory") + 80_000).to_string());
            }
            (node.ask(&["SET", tag, "1"]) == ok()).then_some(())
        });
    }
}

/// Writes small keys for each reader, which that reader then begins to read.
fn write_hot_keys(fleet: &Fleet, readers: &[&NodeProcess]) {
    for (at, reader) in readers.iter().enumerate() {
        pipeline(reader, HOT.map(|n| format!("SET hot{at}:{n} 1\r\n")));
    }
    for node in &fleet.nodes {
        let count = Reply::Integer((HOT.len() * readers.len()) as i64);
        eventually("the hot keys", || (node.ask(&["DBSIZE"]) == count).then_some(()));
    }
    await_reports(fleet, readers);
}

/// Reads the hot keys until the nodes have sent about two reports of each to every peer.
fn await_reports(fleet: &Fleet, readers: &[&NodeProcess]) {
    let sent = || fleet.nodes.iter().map(reported_bytes).sum::<u64>();
    let enough = sent() + (HOT.len() * readers.len() * 30) as u64;
    eventually("reports of reads", || {
        readers.iter().enumerate().for_each(|(at, it)| _ = read(it, &format!("hot{at}"), HOT));
        (sent() >= enough).then_some(())
    });
}

/// Writes cold keys, and checks after every 100 that each reader still finds all of its hot keys.
fn churn(writer: &NodeProcess, readers: &[&NodeProcess], numbers: Range<usize>) {
    for from in numbers.step_by(100) {
        assert_eq!(write(writer, "cold", from..from + 100, ""), 0, "refused after {from} writes");
        for (at, reader) in readers.iter().enumerate() {
            let kept = read(reader, &format!("hot{at}"), HOT);
            assert_eq!(kept, HOT.len(), "hot keys at {} after {from} writes", reader.name());
        }
    }
}

/// Sets keys to values of 4.7 kB, and returns how many were refused with `OOM`.
fn write(node: &NodeProcess, prefix: &str, numbers: Range<usize>, options: &str) -> usize {
    let value = "v".repeat(4_700);
    let mut replies =
        pipeline(node, numbers.map(|n| format!("SET {prefix}:{n} {value} {options}\r\n")));
    replies.retain(|reply| *reply != ok());
    let is_oom = |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with("OOM"));
    assert_eq!(replies.iter().find(|reply| !is_oom(reply)), None);
    replies.len()
}

/// Reads keys, and returns how many exist.
fn read(node: &NodeProcess, prefix: &str, numbers: Range<usize>) -> usize {
    let replies = pipeline(node, numbers.map(|n| format!("GET {prefix}:{n}\r\n")));
    assert_eq!(replies.iter().find(|reply| matches!(reply, Reply::Error(_))), None);
    replies.iter().filter(|reply| matches!(reply, Reply::Bulk(_))).count()
}

/// Sends requests in pipelines of 100. One is repeated if a slow machine has left its outcome unknown.
fn pipeline(node: &NodeProcess, requests: impl Iterator<Item = String>) -> Vec<Reply> {
    let (mut client, mut replies) = (Client::connect(node.resp), Vec::new());
    let is_unknown = |it: &Reply| matches!(it, Reply::Error(text) if text.starts_with("UNKNOWN"));
    for chunk in requests.collect::<Vec<_>>().chunks(100) {
        replies.extend(eventually("known outcomes", || {
            client.send(chunk.concat().as_bytes());
            let replies: Vec<_> = chunk.iter().map(|_| client.reply().unwrap()).collect();
            (!replies.iter().any(is_unknown)).then_some(replies)
        }));
    }
    replies
}

fn await_writable(node: &NodeProcess) {
    for tag in ["{a}", "{b}", "{c}", "{d}"] {
        eventually("a write", || (node.ask(&["SET", tag, "1"]) == ok()).then_some(()));
    }
}

/// Waits until the keys have been evicted down to the target, and their tombstones collected.
fn await_within(node: &NodeProcess, limit: u64) {
    eventually("memory below the target", || {
        (info(node, "used_memory") <= limit / 10 * 9).then_some(())
    });
}

fn configure(node: &NodeProcess, name: &str, value: &str) {
    assert_eq!(node.ask(&["CONFIG", "SET", name, value]), ok());
}

fn info(node: &NodeProcess, name: &str) -> u64 {
    let text = node.ask(&["INFO"]).text();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
}

/// The bytes that a node has sent about reads.
fn reported_bytes(node: &NodeProcess) -> u64 {
    let status = node.status();
    let reads = status["sent"].as_array().unwrap().iter().find(|it| it["kind"] == "reads");
    reads.unwrap()["bytes"].as_u64().unwrap()
}

fn ok() -> Reply {
    Reply::Simple("OK".into())
}
