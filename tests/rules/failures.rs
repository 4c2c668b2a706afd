//! Service goes on when voters or in-memory copies are lost.

use rustix::process::Signal;

use crate::common::fleet::{Fleet, assert_loaded, command, index_of, load, shards};

use crate::common::{NodeProcess, Reply, eventually, finish, quorumor};
use crate::harness::Setup;

everywhere!(lost_voters_block_nothing_in_eventual_mode);

fn lost_voters_block_nothing_in_eventual_mode(setup: Setup) {
    let mut fleet = setup.start(6, &[]);
    if !setup.is_strong {
        order(&fleet.nodes[0], &["mode", "strong"]);
        Setup { is_strong: true, ..setup }.await_rest(&fleet);
    }
    load(&fleet.nodes[0], 0..100);
    order(&fleet.nodes[0], &["mode", "eventual"]);
    Setup { is_strong: false, ..setup }.await_rest(&fleet);
    let voters = match setup.is_partitioned {
        true => shards(&fleet.nodes[0])["shards"][0]["replicas"].clone(),
        false => fleet.nodes[0].status()["strong"]["voters"].clone(),
    };
    let mut take = |at: usize| fleet.nodes.remove(index_of(&fleet, &voters[at]["node"]));
    let (lost, mut third) = ([take(0), take(1)], take(2));
    drop(lost);
    let ids = [0, 1].map(|at| voters[at]["node"].as_str().unwrap());
    eventually("the lost nodes to be retired", || {
        command(&fleet.nodes[0], &["retire", ids[0], ids[1]]).status.success().then_some(())
    });
    // On a busy machine one attempt may time out.
    eventually("the third node to leave", || {
        third.ended().or_else(|| {
            finish(quorumor().args(["leave", &third.http.to_string()]));
            None
        })
    });
    order(&fleet.nodes[0], &["mode", "strong"]);
    fleet.await_ready();
    fleet.nodes.iter().for_each(|node| assert_loaded(node, 0..100));
}

#[test]
fn a_shard_whose_only_copy_was_in_memory_starts_empty() {
    for mode in ["--consistency=eventual", "--consistency=strong"] {
        let mut fleet = in_memory(mode);
        fleet.nodes[2].kill();
        fleet.nodes[2].start_again(&[]);
        fleet.await_rest();
        assert_restarted_empty(&fleet);
        fleet.await_ready();
    }
}

#[test]
fn an_in_memory_node_that_was_retired_by_mistake_rejoins() {
    for mode in ["--consistency=eventual", "--consistency=strong"] {
        let fleet = in_memory(mode);
        let id = fleet.nodes[2].status()["node"].clone();
        fleet.nodes[2].signal(Signal::STOP);
        eventually("the frozen node to be retired", || {
            let done = command(&fleet.nodes[0], &["retire", id.as_str()?]);
            assert!(!done.stderr.contains("data directory"), "{}", done.stderr);
            done.status.success().then_some(())
        });
        eventually("rest without it", || {
            (shards(&fleet.nodes[0])["at_rest"] == true).then_some(())
        });
        assert_restarted_empty(&fleet);
        fleet.nodes[2].signal(Signal::CONT);
        fleet.await_rest();
        fleet.nodes.iter().for_each(|node| assert_loaded(node, 0..300));
    }
}

/// Three in-memory nodes with one copy of each of 300 keys.
fn in_memory(mode: &str) -> Fleet {
    let fleet = Fleet::start(3, &["--shards=6", "--replicas=1", "--durability=none", mode]);
    fleet.await_rest();
    fleet.await_ready();
    load(&fleet.nodes[0], 0..300);
    fleet
}

/// Checks that some keys are gone, that the log says so, and that all can be written again.
fn assert_restarted_empty(fleet: &Fleet) {
    let node = &fleet.nodes[0];
    let left = node.ask(&["DBSIZE"]);
    assert!(matches!(left, Reply::Integer(150..=250)), "{left:?}");
    assert_eq!(node.output().matches("starts empty").count(), 2);
    load(node, 0..300);
    assert_loaded(node, 0..300);
}

fn order(node: &NodeProcess, arguments: &[&str]) {
    let done = command(node, arguments);
    assert!(done.status.success(), "{arguments:?}: {}{}", done.stdout, done.stderr);
}
