//! What a partitioned cluster says about itself.

use serde_json::Value;

use crate::common::fleet::{Fleet, command, load, shards};
use crate::common::{NodeProcess, eventually};

fn total(list: &Value, field: &str) -> u64 {
    list.as_array().unwrap().iter().map(|it| it[field].as_u64().unwrap()).sum()
}

/// `quorumor shards` follows a cluster from its first node to a failure.
#[test]
fn shards_shows_the_placement_and_what_is_missing() {
    let mut fleet = Fleet::start(0, &["--shards=6", "--replicas=2"]);
    fleet.add();
    let alone = command(&fleet.nodes[0], &["shards", "--wait=100ms"]);
    assert_eq!(alone.status.code(), Some(5), "{}", alone.stderr);
    assert!(alone.stdout.contains("waiting for 1 more node to form"), "{}", alone.stdout);

    (0..2).for_each(|_| fleet.add());
    fleet.await_rest();
    load(&fleet.nodes[0], 0..600);
    let status = eventually("both copies of all keys", || {
        Some(shards(&fleet.nodes[1])).filter(|it| total(&it["nodes"], "keys") == 1_200)
    });
    assert_eq!(total(&status["shards"], "keys"), 600);
    assert_eq!(status["shards"][5]["slots"][1], 16_383);
    for node in status["nodes"].as_array().unwrap() {
        assert!(node["replicas"] == 4 && node["primaries"] == 2, "{status:#}");
    }
    let rested = command(&fleet.nodes[2], &["shards", "--wait=30s"]);
    assert!(rested.stdout.starts_with("6 shards, 2 replicas each, eventual mode, all in place\n"));

    fleet.nodes[1..].iter_mut().for_each(NodeProcess::kill);
    eventually("the outage to be explained", || {
        let page = command(&fleet.nodes[0], &["shards"]).stdout;
        let said = ["n1 is down with 4 replicas", "every replica is down", "control shard has no"];
        said.iter().all(|text| page.contains(text)).then_some(())
    });
}

#[test]
fn shards_says_that_a_cluster_is_not_partitioned() {
    let node = NodeProcess::start("plain", &[]);
    let page = command(&node, &["shards", "--wait=30s"]);
    assert!(page.status.success() && page.stdout.contains("not partitioned"), "{}", page.stderr);
    assert_eq!(shards(&node), serde_json::json!({"partitioned": false}));
}

/// `/status` counts a node's own replicas, and shows nothing of the control shard.
#[test]
fn status_covers_the_replicas_of_one_node() {
    let mut fleet = Fleet::start(1, &["--shards=4", "--replicas=1"]);
    eventually("the line", || {
        fleet.nodes[0]
            .output()
            .contains("quorumor node --shards 4 --replicas 1 --instance 2")
            .then_some(())
    });
    let empty = fleet.nodes[0].status();
    assert!(empty["keys"] == 0 && empty["consistency"] == "eventual", "{empty:#}");
    assert!(empty["strong"]["voters"] == Value::Array(Vec::new()), "{empty:#}");
    assert!(empty["strong"]["warning"].is_null(), "{empty:#}");
    load(&fleet.nodes[0], 0..400);
    let written = fleet.nodes[0].status()["writes_local"].as_u64().unwrap();
    assert!(written >= 400);

    fleet.add();
    fleet.await_rest();
    let each = Value::from_iter(fleet.nodes.iter().map(NodeProcess::status));
    assert_eq!(total(&each, "keys"), 400);
    assert_eq!(each[1]["keys"], shards(&fleet.nodes[0])["nodes"][1]["keys"]);
    assert!(each[0]["writes_local"].as_u64().unwrap() >= written, "counters must not fall");

    fleet.nodes[0].end();
    fleet.nodes[0].start_again(&[]);
    eventually("a verdict", || {
        let output = fleet.nodes[0].output();
        output.rsplit_once("(the dashboard")?.1.contains(", eventual mode").then_some(())
    });
}

/// Replicas that a cut link keeps apart are not converged, also as seen from a node without them.
#[test]
fn convergence_covers_the_shards_of_other_nodes() {
    // With a profile, nothing is relayed.
    let fleet =
        Fleet::start(3, &["--shards=3", "--replicas=2", "--allow-faults", "--profile=loopback"]);
    fleet.await_rest();
    fleet.await_ready();
    let converges = |time| command(&fleet.nodes[0], &["status", time]).status.code();
    assert!(command(&fleet.nodes[1], &["link", "cut", "n1", "n2"]).status.success());
    load(&fleet.nodes[0], 0..100);
    assert_eq!(converges("--wait-converged=200ms"), Some(5));
    assert!(command(&fleet.nodes[1], &["link", "heal"]).status.success());
    assert_eq!(converges("--wait-converged=50s"), Some(0));
}

/// An orchestrator starts the next node only when this one is ready.
#[test]
fn a_node_that_waits_for_others_to_form_is_ready() {
    let mut fleet = Fleet::start(0, &["--shards=4"]);
    fleet.add();
    fleet.add();
    fleet.await_ready();
    assert!(fleet.nodes[0].get("/ready").contains("Start 1 more node."));
}
