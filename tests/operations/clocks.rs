//! Real nodes whose clocks are an hour apart refuse the writes that depend on the wrong one.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::time::{Duration, SystemTime};

use futures_lite::future::block_on;
use quorumor::{Db, Error};

use crate::common::fleet::{Fleet, await_highest_level, command, run};
use crate::common::{NodeProcess, PATIENCE, PROGRAM, eventually, needs};
use crate::harness::Setup;

/// A script that writes a value, and then tries to give it a TTL.
const SCRIPT_WITH_TTL: &str =
    "EVAL redis.call('SET',KEYS[1],2);redis.pcall('EXPIRE',KEYS[1],9) 1 {a}plain";

mod a_wrong_clock_changes_no_key_with_a_ttl {
    everywhere!(@test a_wrong_clock_changes_no_key_with_a_ttl, replicated, false, false);
    everywhere!(@test a_wrong_clock_changes_no_key_with_a_ttl, partitioned, true, false);
}

mod a_slow_clock_and_an_absent_voter_grant_no_lock {
    everywhere!(@test a_slow_clock_and_an_absent_voter_grant_no_lock, replicated, false, true);
    everywhere!(@test a_slow_clock_and_an_absent_voter_grant_no_lock, partitioned, true, true);
}

fn a_wrong_clock_changes_no_key_with_a_ttl(setup: Setup) {
    let fleet = start(setup, 3);
    let (wrong, right) = (&fleet.nodes[0], &fleet.nodes[1]);
    ask(right, "HSET {a}hash a 1 b 2");
    ask(right, "EXPIRE {a}hash 1800");
    eventually("the TTL to arrive", || (ask(wrong, "TTL {a}hash").len() == 4).then_some(()));
    let (other, backup) = (NodeProcess::start("other", &[]), wrong.folder().join("backup"));
    ask(&other, "HSET {a}hash old 0");
    run(&other, &["backup", backup.to_str().unwrap()]);
    step_clock(wrong, 1);
    assert_refused(wrong, "HSET {a}hash c 3");
    eventually("the verdict to name the clock", || {
        wrong.status()["verdict"]["text"].as_str()?.contains("clock").then_some(())
    });
    // A shard reads the clock when it wakes. Until then the hash is live there, and a restore leaves it alone.
    let refused = eventually("the restore to be refused", || {
        let restored = command(wrong, &["restore", backup.to_str().unwrap()]);
        assert!(!restored.status.success() || restored.stdout.contains("restored 0 of"));
        (!restored.status.success()).then_some(restored.stderr)
    });
    assert!(refused.contains("clocks differ"), "{refused}");
    assert_refused(wrong, SCRIPT_WITH_TTL);
    assert_refused(
        wrong,
        "EVAL redis.call('SET',KEYS[1],2);redis.pcall('HSET',KEYS[2],'c',3) 2 {a}plain {a}hash",
    );
    let mut client = wrong.client();
    for command in [&["MULTI"][..], &["SET", "{a}plain", "1"], &["HDEL", "{a}hash", "a"]] {
        client.ask(command);
    }
    assert!(client.ask(&["EXEC"]).text().starts_with("CLOCKSKEW"));
    assert_eq!(ask(wrong, "GET {a}plain"), "nil");
    step_clock(wrong, -1);
    assert_refused(wrong, "SET {a}session 1 EX 1800");
    assert_eq!(ask(wrong, "SET {a}plain 1"), "OK");
    assert_eq!(ask(right, "SET {a}other 1 EX 1800"), "OK");
    step_clock(wrong, 0);
    assert_eq!(ask(wrong, "HSET {a}hash c 3"), "1");
    eventually("all fields", || (ask(right, "HLEN {a}hash") == "3").then_some(()));
}

/// An hour passes for two of three stopped voters. One of those two stays away at first.
fn a_slow_clock_and_an_absent_voter_grant_no_lock(setup: Setup) {
    let lock = "SET {a}lock held NX PX 100000";
    let mut fleet = start(setup, 3);
    fleet.nodes.iter().for_each(await_highest_level);
    fleet.nodes.iter_mut().for_each(NodeProcess::kill);
    fleet.nodes[1..].iter().for_each(|node| write_clock(node, 1));
    fleet.nodes[..2].iter_mut().for_each(|node| node.start_again(&[]));
    for node in &fleet.nodes[..2] {
        eventually("a quorum", || (ask(node, "SET {a}plain 1") == "OK").then_some(()));
        assert_refused(node, lock);
        assert_refused(node, SCRIPT_WITH_TTL);
        assert_eq!(ask(node, "EVAL return(redis.call('INCR',KEYS[1])) 1 {a}plain"), "2");
    }
    fleet.nodes[2].start_again(&[]);
    eventually("the lock", || (ask(&fleet.nodes[0], lock) == "OK").then_some(()));
    setup.await_rest(&fleet);
    assert_eq!(ask(&fleet.nodes[2], "GET {a}lock"), "held");
}

#[test]
fn an_embedded_node_is_unavailable_for_ttls_beside_another_clock() {
    let fleet = start(Setup { is_partitioned: false, is_strong: false }, 1);
    let node = &fleet.nodes[0];
    let db = block_on(Db::builder("embedded").peer(node.listen.to_string()).start()).unwrap();
    block_on(db.wait_peers(1, PATIENCE)).unwrap();
    block_on(db.wait_ready(PATIENCE)).unwrap();
    let set = || block_on(db.set_with_ttl("session", "1", Duration::from_secs(1_800)));
    step_clock(node, 1);
    let error = eventually("a refusal", || set().err());
    assert!(matches!(&error, Error::Unavailable(text) if text.contains("n0 (")), "{error}");
    step_clock(node, 0);
    eventually("the corrected clock to count", || set().ok());
}

/// Starts nodes whose wall clocks can be set.
fn start(setup: Setup, size: usize) -> Fleet {
    let (library, flags) = (needs::faketime().display().to_string(), setup.flags(size));
    let environment = [
        ("LD_PRELOAD", &*library),
        ("FAKETIME_TIMESTAMP_FILE", "clock"),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let fleet = Fleet::launch(PROGRAM.as_ref(), size, &flags, &environment);
    setup.await_rest(&fleet);
    fleet
}

fn write_clock(node: &NodeProcess, hours_ahead: i64) {
    let draft = node.folder().join("clock.new");
    std::fs::write(&draft, format!("{hours_ahead:+}h")).unwrap();
    std::fs::rename(draft, node.folder().join("clock")).unwrap();
}

/// Sets a running node's clock, and waits until the node shows the new time.
fn step_clock(node: &NodeProcess, hours_ahead: i64) {
    write_clock(node, hours_ahead);
    eventually("the clock to step", || {
        let shown: i64 = ask(node, "TIME").split(' ').next()?.parse().ok()?;
        let real = SystemTime::UNIX_EPOCH.elapsed().ok()?.as_secs().cast_signed();
        ((shown - real - hours_ahead * 3_600).abs() < 60).then_some(())
    });
}

fn ask(node: &NodeProcess, request: &str) -> String {
    node.ask(&Vec::from_iter(request.split(' '))).text()
}

#[track_caller]
fn assert_refused(node: &NodeProcess, request: &str) {
    let reply = ask(node, request);
    let names_two_nodes = reply.contains("n0 (") && reply.matches(") has 20").count() == 2;
    assert!(reply.starts_with("CLOCKSKEW") && names_two_nodes, "{request}: {reply}");
}
