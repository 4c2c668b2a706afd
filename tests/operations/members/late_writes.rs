//! The writes of a member that missed a switch merge when it returns, in both modes and layouts.

use std::path::Path;
use std::process::Command;

use super::left_out::{
    ALONE, APPLIED, LATER, PARTITIONED, SHARED, WINNERS, expect, left_out, move_replicas, send,
    write_large_keys,
};
use crate::common::fleet::{
    Fleet, assert_loaded, await_mode, await_voters, load, run, shards, switch,
};
use crate::common::{eventually, succeed};

fn rejoin(fleet: &mut Fleet, mode: &str) {
    fleet.nodes[2].start_again(&[]);
    await_mode(&fleet.nodes[2], mode);
}

fn assert_no_orphans(fleet: &Fleet) {
    for node in &fleet.nodes {
        assert_eq!(run(node, &["orphans"]), "no orphans at this peer\n", "at {}", node.name());
    }
}

/// Strong writes win the conflicts, which are counted. All other writes take effect.
fn writes_merge(flags: &[&str], mode: &str) {
    let mut fleet = left_out(flags, SHARED, |node| drop(send(node, ALONE)));
    send(&fleet.nodes[0], LATER);
    switch(&fleet.nodes[0], &[mode]);
    rejoin(&mut fleet, mode);
    for node in &fleet.nodes {
        expect(node, APPLIED);
        expect(node, WINNERS);
        expect(node, &[("HGET field b", "2"), ("GET folded", "6")]);
    }
    for key in ["old", "ends", "swapped"] {
        expect(&fleet.nodes[0], &[(&format!("PERSIST {key}"), "1")]);
    }
    assert_no_orphans(&fleet);
    eventually("a counted conflict", || {
        fleet.nodes.iter().any(|node| node.status()["conflicts"].as_u64() > Some(0)).then_some(())
    });
}

#[test]
fn in_strong_mode() {
    writes_merge(&[], "strong");
}

#[test]
fn in_eventual_mode() {
    writes_merge(&[], "eventual");
}

#[test]
fn in_strong_mode_with_shards() {
    writes_merge(PARTITIONED, "strong");
}

#[test]
fn in_eventual_mode_with_shards() {
    writes_merge(PARTITIONED, "eventual");
}

/// A copy of the directory has the same writes, unmerged, as a node that crashed before it recorded the outcome.
#[test]
fn returning_twice_changes_nothing() {
    let mut fleet = left_out(&[], SHARED, |node| drop(send(node, ALONE)));
    let (folder, copy) = (fleet.nodes[2].folder(), tempfile::tempdir().unwrap());
    let copy_files = |from: &Path, to: &Path| {
        succeed(Command::new("cp").arg("-aT").arg(from).arg(to));
    };
    copy_files(&folder, copy.path());
    for _ in 0..2 {
        rejoin(&mut fleet, "strong");
        run(&fleet.nodes[2], &["status", "--wait-converged=50s"]);
        assert_no_orphans(&fleet);
        expect(&fleet.nodes[0], &[("GET count", "5"), ("LRANGE list 0 -1", "b c d")]);
        // While the voter set is growing, it has no majority without n2's records.
        fleet.nodes[..2].iter().for_each(|node| await_voters(node, 3));
        fleet.nodes[2].end();
        std::fs::remove_dir_all(&folder).unwrap();
        copy_files(copy.path(), &folder);
    }
}

fn large_keys_merge(flags: &[&str]) {
    let mut fleet = left_out(flags, "SET shared 1", write_large_keys);
    rejoin(&mut fleet, "strong");
    expect(&fleet.nodes[0], &[("HLEN large", "3"), ("HLEN huge", "17"), ("DBSIZE", "3003")]);
    assert_no_orphans(&fleet);
}

#[test]
fn large_keys() {
    large_keys_merge(&[]);
}

#[test]
fn large_keys_with_shards() {
    large_keys_merge(PARTITIONED);
}

#[test]
fn a_replica_that_has_moved_away_hands_over_its_writes() {
    let mut fleet = left_out(PARTITIONED, "SET shared 1", |node| load(node, 0..30));
    send(&fleet.nodes[0], "SET key:0 newer");
    move_replicas(&mut fleet);
    rejoin(&mut fleet, "strong");
    expect(&fleet.nodes[3], &[("DBSIZE", "31"), ("GET key:0", "newer")]);
    assert_loaded(&fleet.nodes[3], 1..30);
    fleet.await_rest();
    assert_no_orphans(&fleet);
    eventually("the old copy to go", || {
        (!shards(&fleet.nodes[2]).to_string().contains("keeps its old copy")).then_some(())
    });
}

#[test]
fn a_new_stream_wins_against_a_late_string() {
    let alone = "SET events text; SET other 1";
    let mut fleet = left_out(&[], "SET shared 1", |node| drop(send(node, alone)));
    send(&fleet.nodes[0], "XADD events 1-1 f v");
    rejoin(&mut fleet, "strong");
    for node in &fleet.nodes {
        expect(node, &[("GET other", "1"), ("XRANGE events - +", "1-1 f v")]);
    }
    assert!(fleet.nodes.iter().any(|node| node.status()["conflicts"].as_u64() > Some(0)));
}
