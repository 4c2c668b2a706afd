//! Concurrent deletes, TTLs and counts of ordinary applications leave what one Redis server could, in both layouts.

#![allow(clippy::unwrap_used, reason = "the helpers of a test fail it")]

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::common::fleet::{Fleet, await_highest_level, command, pipeline, run};
use crate::common::servers::await_replication;
use crate::common::{Client, NodeProcess, eventually};
use crate::harness::Setup;

const KEYS: usize = 200;

/// Commands separated by `; `, in which `#` stands for the key's number.
type Script = &'static str;

/// A script that creates a key, one for each of two nodes, one that reads the key, and the replies that are right.
/// `TTL` is shown as whether the key expires.
const RACES: [(Script, [Script; 2], Script, &[&str]); 3] = [
    (
        "DEL list#",
        ["MULTI; DEL list#; RPUSH list# a b; EXPIRE list# 900; EXEC"; 2],
        "LRANGE list# 0 -1; TTL list#",
        &["a b expires"],
    ),
    (
        "SADD set# old; EXPIRE set# 900",
        ["SREM set# old", "MULTI; SADD set# new; EXPIRE set# 900; EXEC"],
        "SMEMBERS set#; TTL set#",
        &["new expires"],
    ),
    (
        "INCR limit#; EXPIRE limit# 900",
        [
            "DEL limit#",
            "EVAL \"if redis.call('INCR', KEYS[1]) == 1 then redis.call('EXPIRE', KEYS[1], 900) end\" 1 limit#",
        ],
        "GET limit#; TTL limit#",
        &["nil -2", "1 expires"],
    ),
];

fn lines(script: &str, key: usize) -> Vec<String> {
    script.split("; ").map(|line| line.replace('#', &key.to_string())).collect()
}

fn ask(client: &mut Client, script: &str, key: usize) -> String {
    let lines = lines(script, key);
    client.send(format!("{}\r\n", lines.join("\r\n")).as_bytes());
    let reply = |line: &String| match client.reply().unwrap().text() {
        seconds if line.starts_with("TTL") && !seconds.starts_with('-') => "expires".to_owned(),
        text => text,
    };
    Vec::from_iter(lines.iter().map(reply)).join(" ")
}

fn for_keys(node: &NodeProcess, script: &str, count: usize) {
    pipeline(node, (0..count).flat_map(|key| lines(script, key)));
}

fn start(is_partitioned: bool) -> Fleet {
    let fleet =
        Setup { is_partitioned, is_strong: false }.start(3, &["--allow-faults", "--profile=lan"]);
    fleet.nodes.iter().for_each(await_highest_level);
    fleet
}

fn settle(fleet: &Fleet) {
    await_replication(&Vec::from_iter(fleet.nodes.iter().map(|node| node.resp)));
}

fn cut(fleet: &Fleet) {
    settle(fleet);
    run(&fleet.nodes[0], &["link", "cut", "n2"]);
    eventually("the links to end", || {
        (fleet.nodes[2].status()["peers"] == json!([])).then_some(())
    });
    fleet.await_serving();
}

/// Waits until every node gives one of the `right` replies for every key.
fn assert_all_show(fleet: &Fleet, read: &str, right: &[&str]) {
    for node in &fleet.nodes {
        let mut client = node.client();
        for key in 0..KEYS {
            eventually(&format!("{right:?} for {:?} at {}", lines(read, key), node.name()), || {
                right.contains(&&*ask(&mut client, read, key)).then_some(())
            });
        }
    }
}

fn listed(node: &NodeProcess) -> Vec<Value> {
    let text = command(node, &["conflicts", "--json"]).stdout;
    serde_json::from_str::<Value>(&text).unwrap()["conflicts"].as_array().unwrap().clone()
}

fn races_with_all_links_up(is_partitioned: bool) {
    let fleet = start(is_partitioned);
    for (create, scripts, read, right) in RACES {
        for_keys(&fleet.nodes[0], create, KEYS);
        assert_all_show(&fleet, read, &[&ask(&mut fleet.nodes[0].client(), read, 0)]);
        let together = &Barrier::new(2);
        thread::scope(|scope| {
            for (node, script) in fleet.nodes.iter().zip(scripts) {
                let mut client = node.client();
                scope.spawn(move || {
                    for key in 0..KEYS {
                        together.wait();
                        ask(&mut client, script, key);
                    }
                });
            }
        });
        settle(&fleet);
        assert_all_show(&fleet, read, right);
    }
}

fn ttls_and_records_across_a_cut(is_partitioned: bool) {
    const SET_ON_BOTH_SIDES: usize = 5_000;
    let fleet = start(is_partitioned);
    let (office, laptop) = (&fleet.nodes[0], &fleet.nodes[2]);
    for_keys(office, "HSET session# user ada; EXPIRE session# 900", KEYS);
    assert_all_show(&fleet, "TTL session#", &["expires"]);
    cut(&fleet);
    // The office is busier, and its shorter renewals have ended when the laptop returns.
    for_keys(laptop, "EXPIRE session# 900; RPUSH jobs# new; SET both# laptop", KEYS);
    pipeline(laptop, (KEYS..SET_ON_BOTH_SIDES).map(|key| format!("SET both{key} laptop")));
    for_keys(office, "SET busy# 1; SET both# office", SET_ON_BOTH_SIDES);
    for_keys(office, "EXPIRE session# 1; RPUSH jobs# old; EXPIRE jobs# 1", KEYS);
    let renewed_at = Instant::now();
    eventually("the TTLs", || (renewed_at.elapsed() > Duration::from_secs(1)).then_some(()));
    run(office, &["link", "heal"]);

    assert_all_show(&fleet, "HGET session# user; TTL session#", &["ada expires"]);
    assert_all_show(&fleet, "EXISTS jobs#", &["0"]);
    eventually("a record of each lost write", || {
        let all = listed(office);
        let count = |prefix| {
            all.iter().filter(|it| it["key"].as_str().unwrap().starts_with(prefix)).count()
        };
        ((count("jobs"), count("both")) == (KEYS, SET_ON_BOTH_SIDES)).then_some(())
    });
}

#[test]
fn races_with_all_links_up_without_shards() {
    races_with_all_links_up(false);
}

#[test]
fn races_with_all_links_up_with_shards() {
    races_with_all_links_up(true);
}

#[test]
fn ttls_and_records_across_a_cut_without_shards() {
    ttls_and_records_across_a_cut(false);
}

#[test]
fn ttls_and_records_across_a_cut_with_shards() {
    ttls_and_records_across_a_cut(true);
}
