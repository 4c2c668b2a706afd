//! Fault tolerance of a partitioned cluster that has switched to strong mode without a node.

use super::operator::run;
use crate::common::fleet::{Fleet, assert_loaded, command, load, shards};
use crate::common::{NodeProcess, Reply, eventually};

/// Kills the last of `size` nodes, and switches to strong mode without it.
fn switched_without_one(size: usize) -> Fleet {
    let mut fleet = Fleet::start(size, &["--shards=6", "--replicas=3"]);
    fleet.await_rest();
    load(&fleet.nodes[0], 0..100);
    run(&fleet.nodes[0], &["status", "--wait-converged=30s"]);
    let lost = fleet.nodes.pop().unwrap().name().to_owned();
    eventually("the switch", || {
        let switch = command(&fleet.nodes[0], &["mode", "strong", "--without", &lost]);
        switch.status.success().then_some(())
    });
    fleet
}

/// Sends writes to all shards at once.
fn write_everywhere(node: &NodeProcess) -> Vec<Reply> {
    let mut client = node.client();
    client.send((0..60).map(|n| format!("SET key:{n} {n}\r\n")).collect::<String>().as_bytes());
    (0..60).map(|_| client.reply().unwrap()).collect()
}

#[test]
fn no_write_is_acknowledged_with_a_single_copy() {
    let mut fleet = switched_without_one(3);
    load(&fleet.nodes[0], 0..60);
    fleet.nodes[1].kill();
    let replies = write_everywhere(&fleet.nodes[0]);
    assert!(replies.iter().all(|it| matches!(it, Reply::Error(_))), "{replies:?}");
}

#[test]
fn at_rest_the_cluster_tolerates_a_failure_again() {
    let mut fleet = switched_without_one(4);
    run(&fleet.nodes[0], &["shards", "--wait=50s"]);
    fleet.nodes[1].kill();
    eventually("writes to all shards", || {
        let replies = write_everywhere(&fleet.nodes[0]);
        replies.iter().all(|it| matches!(it, Reply::Simple(_))).then_some(())
    });
    assert_loaded(&fleet.nodes[2], 0..100);
}

/// A member that is away and holds nothing blocks no move.
#[test]
fn the_cluster_comes_to_rest_without_a_member_that_was_left_out_by_flag() {
    let mut fleet = Fleet::start(4, &["--shards=6", "--replicas=3"]);
    fleet.await_rest();
    fleet.nodes.iter_mut().for_each(NodeProcess::kill);
    fleet.nodes[..3].iter_mut().for_each(|it| it.start_again(&["--consistency=strong"]));
    eventually("strong mode", || (shards(&fleet.nodes[0])["mode"] == "strong").then_some(()));
    let said = run(&fleet.nodes[0], &["shards", "--wait=30s"]);
    assert!(said.contains("n3 is down with 0 replicas:"), "{said}");
}

#[test]
fn visitors_that_vanish_take_no_shard_with_them() {
    let mut fleet = Fleet::start(3, &["--shards=12", "--consistency=strong"]);
    fleet.await_ready();
    load(&fleet.nodes[0], 0..100);
    (0..2).for_each(|_| fleet.add());
    fleet.await_rest();
    fleet.await_ready();
    fleet.nodes.truncate(3);
    eventually("writes to all shards", || {
        let replies = write_everywhere(&fleet.nodes[0]);
        replies.iter().all(|it| matches!(it, Reply::Simple(_))).then_some(())
    });
    assert_loaded(&fleet.nodes[0], 0..100);
}
