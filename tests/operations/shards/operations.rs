//! Switching the mode, restarting and removing nodes of a partitioned cluster.

use std::thread;

use crate::common::fleet::{Fleet, assert_loaded, command, load, shards, start_leave};
use crate::common::{Finished, NodeProcess, eventually};

#[track_caller]
fn assert_says(finished: &Finished, code: i32, text: &str) {
    let said = format!("{}{}", finished.stdout, finished.stderr);
    assert!(
        finished.status.code() == Some(code) && said.contains(text),
        "{}: {said}",
        finished.status
    );
}

fn await_down(observer: &NodeProcess, name: &str) {
    let said = format!("{name} is down");
    eventually(&said, || shards(observer)["notices"].to_string().contains(&said).then_some(()));
}

#[test]
fn a_live_switch_needs_every_replica_or_leaves_it_out() {
    let mut fleet = Fleet::start(4, &["--shards=6", "--replicas=3"]);
    fleet.await_rest();
    fleet.await_ready();
    load(&fleet.nodes[0], 0..300);
    assert_says(&command(&fleet.nodes[0], &["status", "--wait-converged=50s"]), 0, "converged");
    let mut absent = fleet.nodes.pop().unwrap();
    absent.end();
    let node = &fleet.nodes[0];
    await_down(node, "n3");
    assert_says(&command(node, &["mode", "strong"]), 3, "cannot reach n3");
    assert_says(&command(node, &["mode", "strong", "--voters=3"]), 2, "follows --replicas");
    assert_says(&command(node, &["mode", "strong", "--without=n1"]), 7, "cannot be left out");
    assert_says(&command(node, &["mode", "strong", "--without=n3", "--dry-run"]), 0, "possible");
    assert_eq!(node.status()["consistency"], "eventual");
    for (arguments, mode) in
        [(&["mode", "strong", "--without=n3"][..], "strong"), (&["mode", "eventual"], "eventual")]
    {
        assert_says(&command(node, arguments), 0, "active in every shard");
        assert_says(&command(node, &["mode", mode]), 0, "active already");
        fleet.nodes.iter().for_each(|node| assert_eq!(node.status()["consistency"], mode));
        fleet.await_rest();
        assert_eq!(shards(node)["shards"][5]["mode"], mode);
        assert_loaded(&fleet.nodes[2], 0..300);
    }
}

#[test]
fn a_rolling_restart_with_a_changed_flag_switches_the_mode() {
    let mut fleet = Fleet::start(3, &["--shards=4", "--replicas=3"]);
    load(&fleet.nodes[0], 0..300);
    fleet.await_ready();
    for mode in ["strong", "eventual"] {
        for at in 0..3 {
            fleet.nodes[at].end();
            fleet.nodes[at].start_again(&["--consistency", mode]);
            fleet.await_ready();
        }
        fleet.await_rest();
        assert_eq!(shards(&fleet.nodes[0])["mode"], mode);
        assert_loaded(&fleet.nodes[1], 0..300);
    }
}

/// Each node comes back empty, so `/ready` alone keeps the data alive.
fn restart_in_memory(flags: &[&str]) {
    let mut fleet = Fleet::start(3, &[&["--shards=4", "--durability=none"], flags].concat());
    load(&fleet.nodes[0], 0..300);
    fleet.await_ready();
    for at in 0..3 {
        fleet.nodes[at].end();
        fleet.nodes[at].start_again(&[]);
        fleet.await_ready();
        let status = shards(&fleet.nodes[at]);
        assert!(!status["notices"].to_string().contains("under-replicated"), "{status:#}");
    }
    assert_loaded(&fleet.nodes[0], 0..300);
}

#[test]
fn in_memory_nodes_restart_one_by_one_in_eventual_mode() {
    restart_in_memory(&["--replicas=3"]);
}

#[test]
fn in_memory_nodes_restart_one_by_one_in_strong_mode() {
    restart_in_memory(&["--replicas=3", "--consistency=strong"]);
}

#[test]
fn an_in_memory_node_hands_over_its_only_copies_and_votes() {
    for flags in
        [["--replicas=1", "--consistency=eventual"], ["--replicas=2", "--consistency=strong"]]
    {
        let mut fleet = Fleet::start(3, &[["--shards=6", "--durability=none"], flags].concat());
        fleet.await_rest();
        fleet.await_ready();
        load(&fleet.nodes[0], 0..300);
        fleet.nodes.pop().unwrap().end();
        assert_loaded(&fleet.nodes[0], 0..300);
        // With nobody left to take anything, both still stop in order.
        thread::scope(|scope| {
            for node in &mut fleet.nodes {
                scope.spawn(|| node.end());
            }
        });
    }
}

#[test]
fn retiring_the_last_copy_warns_and_the_node_may_return() {
    let mut fleet = Fleet::start(3, &["--shards=6", "--replicas=1"]);
    fleet.await_rest();
    fleet.await_ready();
    load(&fleet.nodes[0], 0..300);
    fleet.nodes[2].end();
    await_down(&fleet.nodes[0], "n2");
    assert!(fleet.nodes[0].get("/ready").starts_with("HTTP/1.1 200"));
    assert_says(&command(&fleet.nodes[0], &["retire", "n2"]), 0, "no member has a copy");
    assert_says(&command(&fleet.nodes[0], &["mode", "strong"]), 6, "too few replicas of shards");
    fleet.nodes[2].start_again(&[]);
    fleet.await_rest();
    fleet.await_serving();
    assert_loaded(&fleet.nodes[0], 0..300);
}

#[test]
fn a_leave_is_refused_cancelled_or_completed() {
    let mut fleet = Fleet::start(2, &["--shards=8", "--replicas=2"]);
    load(&fleet.nodes[0], 0..300);
    assert_says(&command(&fleet.nodes[1], &["leave"]), 7, "too few nodes would remain");
    assert_says(&command(&fleet.nodes[1], &["leave", "--cancel"]), 7, "not leaving");
    (0..2).for_each(|_| fleet.add());
    fleet.await_rest();
    fleet.await_ready();

    let partner = fleet.partner_of(3);
    fleet.nodes[partner].end();
    let leave = start_leave(&fleet.nodes[3]);
    await_down(&fleet.nodes[3], fleet.nodes[partner].name());
    assert_says(&command(&fleet.nodes[3], &["shards"]), 0, "blocks a move");
    assert!(fleet.nodes[3].get("/ready").starts_with("HTTP/1.1 503"));
    assert_says(&command(&fleet.nodes[3], &["leave", "--cancel"]), 0, "stays");
    assert_says(&leave.join().unwrap(), 7, "cancelled");
    fleet.nodes[partner].start_again(&[]);
    fleet.await_rest();

    assert_says(&command(&fleet.nodes[3], &["leave"]), 0, "has left");
    assert!(eventually("the node to stop", || fleet.nodes[3].ended()).success());
    let mut left = fleet.nodes.pop().unwrap();
    fleet.await_rest();
    assert_loaded(&fleet.nodes[0], 0..300);

    // Its directory still says that it is draining.
    left.start_again(&[]);
    fleet.nodes.push(left);
    fleet.await_rest();
    assert_eq!(shards(&fleet.nodes[0])["nodes"][3]["replicas"], 4);
}

/// One of four nodes does not vote in the control shard, and forwards its edit to a voter that may be dead.
#[test]
fn an_edit_of_the_placement_outlasts_the_crash_of_any_voter() {
    let mut fleet = Fleet::start(4, &["--shards=2", "--replicas=2"]);
    for _ in 0..4 {
        fleet.await_rest();
        fleet.await_ready();
        let mut crashed = fleet.nodes.remove(0);
        crashed.kill();
        thread::scope(|scope| {
            for node in &fleet.nodes {
                scope.spawn(|| {
                    assert_says(&command(node, &["leave", "--cancel"]), 7, "not leaving")
                });
            }
        });
        crashed.start_again(&[]);
        fleet.nodes.push(crashed);
    }
}
