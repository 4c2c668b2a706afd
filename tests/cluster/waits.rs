//! A node that holds requests gives the same reason everywhere.

use crate::common::fleet::{Fleet, await_highest_level, run};
use crate::common::{NodeProcess, eventually, finish, quorumor};

/// Waits for `reason`, and checks that every report and a write's error contain `words`.
fn assert_explained(node: &NodeProcess, reason: &str, words: &str) {
    eventually(reason, || (node.status()["holding"][0]["reason"] == reason).then_some(()));
    let error = node.ask(&["SET", "k", "v"]).text();
    assert!(error.contains("NOQUORUM "), "{error}");
    let arguments = ["doctor", "--discovery=off", &format!("--http={}", node.http)];
    let doctor = finish(quorumor().args(arguments).current_dir(node.folder())).stdout;
    for said in [error, run(node, &["status"]), node.get("/ready"), doctor] {
        assert!(said.contains(words), "{said}");
    }
}

#[test]
fn a_switch_by_flag_is_explained() {
    let mut first = NodeProcess::start("first", &[]);
    let mut second = NodeProcess::start("second", &[first.listen]);
    eventually("a link", || first.status()["peers"].get(0).map(drop));
    first.ask(&["SET", "k", "v"]);
    run(&first, &["status", "--wait-converged=30s"]);
    second.await_ready();
    assert_eq!(second.status()["holding"], serde_json::json!([]));
    first.end();
    second.end();
    second.start_again(&["--consistency=strong"]);
    let (banner, words) = (second.output(), "waits for strong mode to begin");
    assert!(banner.contains("· switching to strong consistency"), "{banner}");
    assert!(banner.contains(words), "{banner}");
    assert_explained(&second, "strong-start", words);
}

#[test]
fn a_shard_gives_its_reason() {
    let mut fleet = Fleet::start(3, &["--shards=1", "--replicas=3", "--consistency=strong"]);
    fleet.await_ready();
    await_highest_level(&fleet.nodes[0]);
    fleet.nodes.iter_mut().for_each(NodeProcess::kill);
    fleet.nodes[0].start_again(&[]);
    assert_explained(&fleet.nodes[0], "own-vote", "waits for its vote to count again");
}
