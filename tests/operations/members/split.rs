//! Two clusters that have each been in strong mode: the warnings before, the verdict after, and the way out.

use serde_json::Value;

use super::absent::await_state;
use super::left_out::{PARTITIONED, expect, send};
use crate::common::fleet::{Fleet, await_mode, command, run, switch};
use crate::common::{Finished, NodeProcess, eventually};

const CAUTION: &str = "makes a separate cluster";

/// Three nodes, of which `n2` has missed a switch to strong mode and now runs alone with `flags`.
fn laptop_away(layout: &[&str], flags: &[&str]) -> Fleet {
    let mut fleet = Fleet::start(3, layout);
    if !layout.is_empty() {
        fleet.await_rest();
    }
    run(&fleet.nodes[2], &["status", "--wait-converged=50s"]);
    fleet.nodes[2].kill();
    await_state(&fleet.nodes[0], "n2", "down");
    let refusal = command(&fleet.nodes[0], &["mode", "strong"]).stderr;
    assert!(!refusal.contains(CAUTION), "a majority is warned: {refusal}");
    switch(&fleet.nodes[0], &["strong", "--without=n2"]);
    send(&fleet.nodes[0], "SET office 1; SET both office");
    await_mode(&fleet.nodes[1], "strong");
    fleet.nodes[0].kill();
    // A non-voter that is killed before it has stored the switch joins the side that it meets first.
    fleet.nodes[1].end();
    fleet.nodes[2].start_again(flags);
    fleet
}

fn assert_warns(Finished { stdout, stderr, .. }: Finished) {
    let text = stdout + &stderr;
    assert!(text.contains(CAUTION) && !text.contains("merge when they return"), "{text}");
}

fn await_verdict(node: &NodeProcess, words: &str) {
    eventually(&format!("{} to say {words:?}", node.name()), || {
        node.status()["verdict"]["text"].as_str()?.contains(words).then_some(())
    });
}

/// `status` and `doctor` name the other side and the way out.
fn assert_names_split(node: &NodeProcess, others: &str) {
    let words = format!("{others} in a separate cluster");
    await_verdict(node, &words);
    let status = run(node, &["status"]);
    let verdict = status.lines().next().unwrap();
    for words in [&words, "quorumor backup", "--join", "--as-new"] {
        assert!(verdict.contains(words), "{status}");
    }
    let flags = ["doctor", "--json", "--listen=127.0.0.1:0", "--discovery=off"];
    let report: Value = serde_json::from_str(&command(node, &flags).stdout).unwrap();
    let service = &report["findings"][0];
    assert_eq!(service["health"], "warn", "{service}");
    assert!(service["what"].as_str().unwrap().contains(&words), "{service}");
    assert!(service["fix"].as_str().unwrap().contains("--as-new"), "{service}");
}

/// Gives up the side `lost`, and carries its keys over to `fleet` through a new node.
fn reunite(fleet: &mut Fleet, mut lost: Vec<NodeProcess>) {
    send(&lost[0], "RPUSH laptop a b; SET both laptop");
    let file = lost[0].folder().join("backup").display().to_string();
    run(&lost[0], &["backup", &file]);
    lost.iter_mut().for_each(NodeProcess::kill);
    fleet.add();
    let new = fleet.nodes.last().unwrap();
    await_mode(new, "strong");
    run(new, &["restore", &file, "--as-new"]);
    for node in &fleet.nodes {
        expect(node, &[("MGET office both", "1 office"), ("LRANGE laptop 0 -1", "a b")]);
        await_verdict(node, "In sync with");
    }
}

/// The servers come back to a laptop that has begun strong mode alone.
fn meet_and_reunite(mut fleet: Fleet) {
    await_mode(&fleet.nodes[2], "strong");
    fleet.nodes[..2].iter_mut().for_each(|node| node.start_again(&[]));
    assert_names_split(&fleet.nodes[2], "n0 and n1 are");
    fleet.nodes[..2].iter().for_each(|node| assert_names_split(node, "n2 is"));
    // A restart does not hide it.
    fleet.nodes[2].kill();
    fleet.nodes[2].start_again(&[]);
    assert_names_split(&fleet.nodes[2], "n0 and n1 are");
    let laptop = fleet.nodes.split_off(2);
    reunite(&mut fleet, laptop);
}

#[test]
fn a_minority_leaves_out_the_others() {
    let fleet = laptop_away(&[], &[]);
    let laptop = &fleet.nodes[2];
    assert_warns(command(laptop, &["mode", "strong"]));
    assert_warns(command(laptop, &["mode", "strong", "--without=n0,n1", "--dry-run"]));
    assert_warns(command(laptop, &["mode", "strong", "--without=n0,n1"]));
    meet_and_reunite(fleet);
}

#[test]
fn a_minority_with_the_flag_retires_the_others() {
    let fleet = laptop_away(&[], &["--consistency=strong"]);
    let laptop = &fleet.nodes[2];
    await_verdict(laptop, CAUTION);
    assert!(laptop.status()["strong"]["waits"].as_str().unwrap().contains(CAUTION));
    assert_warns(command(laptop, &["retire", "n0,n1"]));
    // The node now advises to begin with fewer voters.
    await_verdict(laptop, "Start 2 more nodes");
    await_verdict(laptop, CAUTION);
    assert_warns(command(laptop, &["mode", "strong"]));
    meet_and_reunite(fleet);
}

/// The control shard needs its majority, so no advice leads to a split.
#[test]
fn a_minority_with_shards_cannot_switch() {
    let fleet = laptop_away(PARTITIONED, &["--consistency=strong"]);
    let laptop = &fleet.nodes[2];
    let refused = command(laptop, &["mode", "strong", "--without=n0,n1"]);
    assert_eq!(refused.status.code(), Some(6), "{}", refused.stderr);
    command(laptop, &["retire", "n0,n1"]);
    let refused = command(laptop, &["mode", "strong"]);
    assert_eq!(refused.status.code(), Some(6), "{}", refused.stderr);
}

#[test]
fn clusters_with_shards_that_formed_apart() {
    let flags = ["--shards=2", "--replicas=1", "--consistency=strong"];
    let (mut office, mut laptop) = (Fleet::start(2, &flags), Fleet::start(1, &flags));
    send(&office.nodes[0], "SET office 1; SET both office");
    laptop.nodes[0].end();
    laptop.nodes[0].start_again(&[&format!("--peer={}", office.nodes[1].listen)]);
    await_verdict(&laptop.nodes[0], "n1 are in a separate cluster");
    assert_names_split(&office.nodes[1], "is");
    await_mode(&laptop.nodes[0], "strong");
    reunite(&mut office, laptop.nodes);
}
