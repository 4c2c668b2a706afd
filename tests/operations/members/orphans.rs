//! `quorumor orphans --apply` in both modes and layouts. The orphans are writes that missed a switch below wire level 24.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::left_out::{
    ALONE, APPLIED, LATER, PARTITIONED, SHARED, WINNERS, expect, left_out, move_replicas, send,
    write_large_keys,
};
use crate::common::fleet::{
    Fleet, assert_loaded, await_highest_level, await_mode, await_voters, command, load, run,
    shards, switch,
};
use crate::common::{NodeProcess, eventually, succeed};

/// A level whose strong epochs merge no late writes.
const OLD_LEVEL: &str = "--simulated-wire-level=22";

/// The orphans that [`ALONE`] leaves.
const ALL: u64 = 35;

fn orphaned(flags: &[&str], shared: &str, alone: impl FnOnce(&NodeProcess)) -> Fleet {
    left_out(&[flags, &[OLD_LEVEL]].concat(), shared, alone)
}

/// Stops all nodes, and starts them without [`OLD_LEVEL`].
fn upgrade(fleet: &mut Fleet) {
    fleet.nodes.iter_mut().for_each(NodeProcess::end);
    for node in &mut fleet.nodes {
        node.remove_argument(OLD_LEVEL);
        node.start_again(&[]);
    }
    fleet.await_ready();
    fleet.nodes.iter().for_each(await_highest_level);
    fleet.await_serving();
}

/// Starts `n2` and waits until it serves and has `count` orphans.
fn rejoin(fleet: &mut Fleet, count: u64) {
    fleet.nodes[2].start_again(&[]);
    await_orphans(fleet, count);
}

fn await_orphans(fleet: &Fleet, count: u64) {
    let node = &fleet.nodes[2];
    eventually(&format!("{count} orphans"), || {
        (node.status()["strong"]["orphans"] == count).then_some(())
    });
    fleet.await_serving();
}

fn orphans_are_applied(flags: &[&str], mode: &str) {
    let mut fleet = orphaned(flags, SHARED, |node| drop(send(node, ALONE)));
    send(&fleet.nodes[0], LATER);
    switch(&fleet.nodes[0], &[mode]);
    rejoin(&mut fleet, ALL);

    // Every node names the member, also while that is down.
    let report = format!("{ALL} writes set aside at n2");
    let is_told = |node: &NodeProcess| run(node, &["status"]).contains(&report);
    eventually("the report", || fleet.nodes[..2].iter().all(is_told).then_some(()));
    let id = fleet.nodes[2].status()["node"].as_str().map(str::to_owned).unwrap();
    fleet.nodes[2].end();
    let metric = format!("quorumor_set_aside_writes{{peer=\"{id}\"}} {ALL}");
    assert!(is_told(&fleet.nodes[0]) && fleet.nodes[1].get("/metrics").contains(&metric));
    rejoin(&mut fleet, ALL);
    upgrade(&mut fleet);
    assert_eq!(send(&fleet.nodes[0], "GET old"), "1");

    let first = command(&fleet.nodes[2], &["orphans", "--apply"]);
    assert_eq!(first.status.code(), Some(7), "{}{}", first.stdout, first.stderr);
    assert!(first.stderr.contains("8 orphans not applied"), "{}{}", first.stdout, first.stderr);
    for line in ["\"newer\": it has a newer write", "\"typed\" in database 3: it has another type"]
    {
        assert!(first.stdout.contains(line), "{}", first.stdout);
    }
    expect(&fleet.nodes[0], APPLIED);
    expect(&fleet.nodes[0], WINNERS);
    // A key is applied whole or not at all.
    expect(&fleet.nodes[0], &[("HGET field b", "nil"), ("GET folded", "4")]);
    for key in ["old", "ends", "swapped"] {
        expect(&fleet.nodes[0], &[(&format!("PERSIST {key}"), "1")]);
    }

    // Applied orphans stay applied across a crash, so a second run does not revive this key.
    send(&fleet.nodes[0], "DEL fresh");
    fleet.nodes[2].kill();
    fleet.nodes[2].start_again(&[]);
    fleet.await_serving();
    let second = command(&fleet.nodes[2], &["orphans", "--apply", "--json"]);
    let totals: Value = serde_json::from_str(second.stdout.lines().last().unwrap()).unwrap();
    assert_eq!(totals, json!({"applied": 0, "remaining": 8, "error": null}));
    assert_eq!((second.status.code(), second.stdout.lines().count()), (Some(7), 8));

    assert_eq!(run(&fleet.nodes[2], &["orphans", "--apply", "--overwrite"]), "8 orphans applied\n");
    let overwritten = [
        ("GET newer", "2"),
        ("HMGET field a b", "2 2"),
        ("EXISTS deleted", "0"),
        ("PERSIST ttl", "1"),
        ("EXISTS member", "0"),
        ("GET folded", "9"),
        ("SELECT 3; SMEMBERS typed", "a"),
        ("EXISTS fresh", "0"),
        ("GET count", "5"),
    ];
    expect(&fleet.nodes[1], &overwritten);
    assert_eq!(send(&fleet.nodes[1], "INCR count"), "6");
    assert_eq!(run(&fleet.nodes[2], &["orphans"]), "no orphans at this peer\n");
    eventually("the report to end", || {
        (fleet.nodes[0].status()["set_aside"] == json!([])).then_some(())
    });
    // Right after its restart a node cannot tell that it has none, and says so.
    let last = eventually("the node to catch up", || {
        let last = command(&fleet.nodes[2], &["orphans", "--apply"]);
        (!last.stderr.contains("has not caught up")).then_some(last)
    });
    assert_eq!((last.status.code(), last.stdout.as_str()), (Some(0), "0 orphans applied\n"));
}

#[test]
fn in_strong_mode() {
    orphans_are_applied(&[], "strong");
}

#[test]
fn in_eventual_mode() {
    orphans_are_applied(&[], "eventual");
}

#[test]
fn in_strong_mode_with_shards() {
    orphans_are_applied(PARTITIONED, "strong");
}

#[test]
fn in_eventual_mode_with_shards() {
    orphans_are_applied(PARTITIONED, "eventual");
}

/// A copy of the directory has the same writes, unapplied, as a node that crashed before it recorded the outcome.
#[test]
fn applying_twice_changes_nothing() {
    let mut fleet = orphaned(&[], SHARED, |node| drop(send(node, ALONE)));
    rejoin(&mut fleet, ALL);
    upgrade(&mut fleet);
    fleet.nodes.iter().for_each(|node| await_voters(node, 3));
    fleet.nodes[2].end();
    let (folder, copy) = (fleet.nodes[2].folder(), tempfile::tempdir().unwrap());
    let copy_files = |from: &Path, to: &Path| {
        succeed(Command::new("cp").arg("-aT").arg(from).arg(to));
    };
    copy_files(&folder, copy.path());
    for _ in 0..2 {
        rejoin(&mut fleet, ALL);
        await_mode(&fleet.nodes[2], "strong");
        run(&fleet.nodes[2], &["orphans", "--apply"]);
        expect(&fleet.nodes[0], &[("GET count", "5"), ("LRANGE list 0 -1", "b c d")]);
        // While the voter set is growing, it has no majority without n2's records.
        fleet.nodes[..2].iter().for_each(|node| await_voters(node, 3));
        fleet.nodes[2].end();
        std::fs::remove_dir_all(&folder).unwrap();
        copy_files(copy.path(), &folder);
    }
}

/// A key larger than a batch is applied whole. One larger than a log entry waits for eventual mode.
fn large_keys_are_applied(flags: &[&str]) {
    let mut fleet = orphaned(flags, "SET shared 1", write_large_keys);
    rejoin(&mut fleet, 3022);
    // On a busy machine a large write can time out, and the command then says to try again.
    let first = eventually("a complete run", || {
        let run = command(&fleet.nodes[2], &["orphans", "--apply"]);
        (!run.stderr.contains("try again")).then_some(run)
    });
    let skipped = "skipped \"huge\": its orphans are too large for one write\n";
    assert!(first.stdout.starts_with(skipped), "{}", first.stdout);
    assert!(first.stderr.contains(": 17 orphans not applied"), "{}", first.stderr);
    assert_eq!(first.status.code(), Some(7));
    expect(&fleet.nodes[0], &[("HLEN large", "3"), ("EXISTS huge", "0"), ("DBSIZE", "3002")]);
    eventually("eventual mode", || {
        command(&fleet.nodes[2], &["mode", "eventual"]).status.success().then_some(())
    });
    assert_eq!(run(&fleet.nodes[2], &["orphans", "--apply"]), "17 orphans applied\n");
    expect(&fleet.nodes[0], &[("HLEN huge", "17")]);
}

#[test]
fn large_keys() {
    large_keys_are_applied(&[]);
}

#[test]
fn large_keys_with_shards() {
    large_keys_are_applied(PARTITIONED);
}

/// Another node has taken over while `n2` was away, so `n2` keeps a replica only for its orphans.
#[test]
fn orphans_of_a_replica_that_has_moved_away() {
    let mut fleet = orphaned(PARTITIONED, "SET shared 1", |node| load(node, 0..30));
    (0..20).for_each(|n| drop(send(&fleet.nodes[0], &format!("SET key:{n} newer"))));
    move_replicas(&mut fleet);
    rejoin(&mut fleet, 30);
    fleet.await_rest();
    let keeps_copy = || shards(&fleet.nodes[2]).to_string().contains("keeps its old copy");
    eventually("the notice", || keeps_copy().then_some(()));
    assert_eq!(
        run(&fleet.nodes[2], &["orphans", "--apply", "--overwrite"]),
        "30 orphans applied\n"
    );
    assert_loaded(&fleet.nodes[3], 0..30);
    eventually("the old copy to go", || (!keeps_copy()).then_some(()));
}

#[test]
fn without_a_quorum_the_orphans_stay() {
    let mut fleet = orphaned(&[], "SET shared 1", |node| load(node, 0..3));
    send(&fleet.nodes[0], "MSET key:0 newer key:1 newer key:2 newer");
    rejoin(&mut fleet, 3);
    fleet.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    let failed = command(&fleet.nodes[2], &["orphans", "--apply"]);
    assert_eq!(failed.status.code(), Some(1), "{}", failed.stderr);
    assert!(failed.stderr.contains("3 orphans not applied"), "{}", failed.stderr);
    assert_eq!(run(&fleet.nodes[2], &["orphans"]).matches("not applied").count(), 3);
}
