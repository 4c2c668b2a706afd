//! What a partitioned cluster says about itself.

use serde_json::Value;

use crate::common::{NodeProcess, eventually};
use crate::fleet::{Fleet, command, load, shards};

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
    assert!(rested.stdout.starts_with("6 shards, 2 replicas each, eventual mode, at rest\n"));

    fleet.nodes[1..].iter_mut().for_each(NodeProcess::end);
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
