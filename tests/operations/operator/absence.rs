//! Members that are away, and visitors that leave with Ctrl-C, in both layouts.

use std::time::{Duration, Instant};

use super::attach::{assert_measured, await_links, compare};
use crate::common::fleet::{Fleet, assert_loaded, await_voters, command, shards};
use crate::common::{NodeProcess, Reply, eventually};

const PARTITIONED: &[&str] = &["--shards=6", "--replicas=3"];

/// Enough keys to reach each shard.
const KEYS: usize = 100;

/// A switch by flag takes about 10 s; the rest is for busy machines.
const SWITCH_TIME_MAX: Duration = Duration::from_secs(30);

fn start(size: usize, flags: &[&str], layout: &[&str]) -> Fleet {
    let fleet = Fleet::start(size, &[flags, layout].concat());
    await_settled(&fleet, layout);
    (0..KEYS).for_each(|n| set(&fleet.nodes[0], &format!("key:{n}"), &n.to_string()));
    await_converged(&fleet.nodes[0]);
    fleet
}

/// Repeats a write until it is acknowledged.
fn set(node: &NodeProcess, key: &str, value: &str) {
    eventually(&format!("a write of {key:.20}"), || {
        (node.ask(&["SET", key, value]).text() == "OK").then_some(())
    });
}

fn await_settled(fleet: &Fleet, layout: &[&str]) {
    await_links(&fleet.nodes);
    fleet.await_ready();
    if !layout.is_empty() {
        eventually("every node to hold shards, with no move due", || {
            let holders = holders(&fleet.nodes[0])?;
            fleet.nodes.iter().all(|node| holders.iter().any(|it| it == node.name())).then_some(())
        });
    }
}

/// The node's name for each replica, unless a move is running or due.
fn holders(node: &NodeProcess) -> Option<Vec<String>> {
    let status = Some(shards(node)).filter(|it| it["at_rest"] == true)?;
    let replicas = status["shards"].as_array()?.iter().filter_map(|it| it["replicas"].as_array());
    replicas.flatten().map(|it| it["name"].as_str().map(str::to_owned)).collect()
}

fn await_converged(node: &NodeProcess) {
    let done = command(node, &["status", "--wait-converged=50s"]);
    assert!(done.status.success(), "{}{}", done.stdout, done.stderr);
}

fn await_strong(node: &NodeProcess) {
    eventually(&format!("strong mode at {}", node.name()), || {
        let strong = &node.status()["strong"];
        (strong["mode"] == "strong" && strong["posture"] != "held").then_some(())
    });
}

/// Writes to every shard at `writer`. Once a write is acknowledged, `reader` must not miss it.
fn assert_linearizable(writer: &NodeProcess, reader: &NodeProcess) {
    for key in (0..KEYS).map(|number| format!("strong:{number}")) {
        set(writer, &key, "new");
        let read = eventually(&format!("a read of {key}"), || {
            Some(reader.ask(&["GET", &key])).filter(|it| !matches!(it, Reply::Error(_)))
        });
        assert_eq!(read.text(), "new", "{key}");
    }
}

/// Two of three members switch by flag and name the third, which rejoins by itself.
fn toggle_with_one_away(layout: &[&str]) {
    let mut fleet = start(3, &[], layout);
    let (present, away) = fleet.nodes.split_at_mut(2);
    away[0].end();
    for node in &mut *present {
        node.end();
        node.start_again(&["--consistency=strong"]);
    }
    let began = Instant::now();
    present.iter().for_each(await_strong);
    assert_linearizable(&present[0], &present[1]);
    assert!(began.elapsed() < SWITCH_TIME_MAX, "the switch took {:?}", began.elapsed());
    let said: String =
        present.iter().map(|it| format!("{}{:#}", it.output(), it.status())).collect();
    let leaves_out = |line: &str| ["without", "left out"].iter().any(|it| line.contains(it));
    assert!(said.lines().any(|line| line.contains("n2") && leaves_out(line)), "{said}");

    fleet.nodes[2].start_again(&[]);
    await_strong(&fleet.nodes[2]);
    await_settled(&fleet, layout);
    assert_loaded(&fleet.nodes[2], 0..KEYS);
    assert_eq!(fleet.nodes[2].ask(&["GET", "strong:0"]).text(), "new");
}

#[test]
fn the_flag_toggles_with_one_away() {
    toggle_with_one_away(&[]);
}

#[test]
fn the_flag_toggles_shards_with_one_away() {
    toggle_with_one_away(PARTITIONED);
}

/// After two visitors have left, three servers survive the loss of one again.
fn visit_in_strong_mode(layout: &[&str]) {
    let mut fleet = start(3, &["--consistency=strong"], layout);
    (0..2).for_each(|_| fleet.add());
    await_settled(&fleet, layout);
    if layout.is_empty() {
        await_voters(&fleet.nodes[0], 5);
    }
    fleet.nodes.drain(3..).for_each(|mut visitor| visitor.interrupt());
    if layout.is_empty() {
        await_voters(&fleet.nodes[0], 3);
    }
    fleet.nodes[2].end();
    assert_linearizable(&fleet.nodes[0], &fleet.nodes[1]);
    assert_loaded(&fleet.nodes[1], 0..KEYS);
}

#[test]
fn visitors_give_their_votes_back() {
    visit_in_strong_mode(&[]);
}

#[test]
fn visitors_give_their_shards_back() {
    visit_in_strong_mode(PARTITIONED);
}

/// After three visitors have left, three servers still collect tombstones: 16 MB of them fit into 8 MiB.
fn visit_in_eventual_mode(layout: &[&str]) {
    let mut fleet = start(3, &["--max-memory=8MiB", "--interval=100ms"], layout);
    (0..3).for_each(|_| fleet.add());
    await_settled(&fleet, layout);
    await_converged(&fleet.nodes[0]);
    fleet.nodes.drain(3..).for_each(|mut visitor| visitor.interrupt());
    for number in 0..1_000 {
        let key = format!("{number:<16000}");
        set(&fleet.nodes[0], &key, "v");
        eventually("a deletion", || {
            matches!(fleet.nodes[0].ask(&["DEL", &key]), Reply::Integer(_)).then_some(())
        });
    }
    assert_loaded(&fleet.nodes[0], 0..KEYS);
}

#[test]
fn visitors_do_not_pin_tombstones() {
    visit_in_eventual_mode(&[]);
}

#[test]
fn visitors_do_not_pin_the_tombstones_of_shards() {
    visit_in_eventual_mode(PARTITIONED);
}

/// Two of five members can switch to strong mode, although the other three voted in a comparison.
#[test]
fn a_comparison_leaves_no_need_for_its_voters() {
    let mut fleet = start(5, &[], &[]);
    assert_measured(&compare(&fleet.nodes[0]), 5);
    fleet.nodes.truncate(2);
    await_links(&fleet.nodes);
    let switch = ["mode", "strong", "--without=n2", "--without=n3", "--without=n4"];
    let done = command(&fleet.nodes[0], &switch);
    assert!(done.status.success(), "{}{}", done.stdout, done.stderr);
    await_strong(&fleet.nodes[1]);
    assert_linearizable(&fleet.nodes[0], &fleet.nodes[1]);
    assert_loaded(&fleet.nodes[1], 0..KEYS);
}

/// A node that has not met its cluster again cannot tell that it has no orphans.
#[test]
fn applying_orphans_too_early_fails() {
    let mut fleet = start(2, &[], &[]);
    fleet.nodes.iter_mut().for_each(NodeProcess::kill);
    fleet.nodes[0].start_again(&[]);
    let early = command(&fleet.nodes[0], &["orphans", "--apply"]);
    assert!(!early.status.success() && early.stderr.contains("caught up"), "{}", early.stderr);
    fleet.nodes[1].start_again(&[]);
    eventually("success", || {
        command(&fleet.nodes[0], &["orphans", "--apply"]).status.success().then_some(())
    });
}
