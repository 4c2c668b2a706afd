//! A node says the same true sentence in `status`, its log, errors, `/ready` and `doctor`.

use crate::common::fleet::{Fleet, await_highest_level, await_voters, command, run};
use crate::common::{Finished, NodeProcess, cluster, eventually, finish, free_port, quorumor};

fn doctor(node: &NodeProcess) -> Finished {
    let arguments = ["doctor", "--discovery=off", &format!("--http={}", node.http)];
    finish(quorumor().args(arguments).current_dir(node.folder()))
}

/// The health of each finding of `doctor --json` that has this name.
fn findings(node: &NodeProcess, check: &str) -> Vec<serde_json::Value> {
    let report = command(node, &["doctor", "--json", "--discovery=off"]).stdout;
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    let all = report["findings"].as_array().into_iter().flatten();
    all.filter(|it| it["check"] == check).map(|it| it["health"].clone()).collect()
}

fn await_status(node: &NodeProcess, sentence: &str) {
    eventually(sentence, || (node.status()["verdict"]["text"] == sentence).then_some(()));
    assert_eq!(run(node, &["status"]).lines().next(), Some(sentence));
}

fn await_verdict(node: &NodeProcess, sentence: &str) {
    await_status(node, sentence);
    eventually("the log to say it", || node.output().contains(sentence).then_some(()));
}

fn assert_refuses(node: &NodeProcess, code: &str, situation: &str, advice: &str) {
    let sentence = format!("{situation} {advice}");
    await_verdict(node, &sentence);
    assert_eq!(
        node.ask(&["SET", "k", "v"]).text(),
        format!("{code} nothing was changed. {sentence}")
    );
    assert!(node.get("/ready").contains(&sentence), "{}", node.get("/ready"));
    let Finished { status, stdout, .. } = doctor(node);
    assert!(
        status.code() == Some(1) && stdout.contains(situation) && stdout.contains(advice),
        "{stdout}"
    );
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn a_flag_on_one_healthy_node_asks_for_a_second_restart() {
    let mut fleet = Fleet::start(3, &[]);
    await_verdict(&fleet.nodes[0], "In sync with 2 peers, eventual mode.");
    assert_eq!(findings(&fleet.nodes[0], "service"), ["ok"]);
    assert!(findings(&fleet.nodes[0], "consistency").is_empty());
    for mode in ["strong", "eventual"] {
        crate::common::fleet::switch(&fleet.nodes[0], &[mode]);
        await_verdict(&fleet.nodes[1], &format!("In sync with 2 peers, {mode} mode."));
    }
    assert!(
        !fleet.nodes.iter().any(|it| it
            .output()
            .lines()
            .any(|it| it.contains("WARN") && it.contains("has begun")))
    );
    fleet.nodes[0].end();
    await_verdict(&fleet.nodes[1], "In sync with 1 of 2 peers, eventual mode: n0 is unreachable.");
    fleet.nodes[0].start_again(&["--mode=strong"]);
    assert_refuses(
        &fleet.nodes[0],
        "NOQUORUM",
        "Not serving: 1 of 3 members restarted with `--consistency strong`, and a switch takes 2.",
        "Restart n1 or n2 with `--consistency strong`, or run `quorumor mode strong`.",
    );
    assert_eq!(fleet.nodes[0].status()["holding"][0]["reason"], "strong-start");
    assert_eq!(findings(&fleet.nodes[0], "service"), ["fail"]);
    fleet.nodes[2].end();
    fleet.nodes[2].start_again(&["--consistency=strong"]);
    await_verdict(&fleet.nodes[0], "In sync with 2 peers, strong mode.");
}

/// The log does not follow this difference, which comes and goes with every write.
#[test]
#[ignore = "slow, so tests/full runs it"]
fn without_eager_push_a_node_is_in_sync_only_after_a_round() {
    for layout in [&[][..], &["--shards=2", "--replicas=2"]] {
        let start = |interval| Fleet::start(2, &[&["--eager=off", interval], layout].concat());
        let fleet = start("--interval=1h");
        fleet.await_ready();
        run(&fleet.nodes[0], &["set", "k", "v"]);
        let waits = "Linked with 1 peer, eventual mode: recent writes may wait for a round.";
        await_status(&fleet.nodes[0], waits);

        let fleet = start("--interval=100ms");
        run(&fleet.nodes[0], &["set", "k", "v"]);
        await_status(&fleet.nodes[0], "In sync with 1 peer, eventual mode.");
    }
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn the_first_voter_to_restart_names_the_others() {
    for layout in [&[][..], &["--shards=2", "--replicas=3"]] {
        let mut fleet = Fleet::start(3, &[layout, &["--consistency=strong"]].concat());
        fleet.await_ready();
        if layout.is_empty() {
            await_voters(&fleet.nodes[0], 3)
        } else {
            fleet.await_rest()
        }
        fleet.nodes.iter_mut().for_each(NodeProcess::kill);
        fleet.nodes[0].start_again(&[]);
        let code = if layout.is_empty() { "NOQUORUM" } else { "CLUSTERDOWN NOQUORUM" };
        assert_refuses(
            &fleet.nodes[0],
            code,
            "Not serving: 1 of 3 voters is reachable.",
            "Check this node's network, or start n1 or n2.",
        );
        assert_eq!(fleet.nodes[0].status()["holding"][0]["reason"], "own-vote");
        fleet.nodes[2].start_again(&[]);
        await_verdict(
            &fleet.nodes[0],
            "In sync with 1 of 2 peers, strong mode: n1 is unreachable.",
        );
        assert_eq!(fleet.nodes[0].ask(&["SET", "k", "v"]).text(), "OK");
    }
}

#[test]
fn a_voter_that_loses_its_quorum_refuses_with_the_verdict() {
    let mut fleet = Fleet::start(3, &["--consistency=strong"]);
    await_voters(&fleet.nodes[0], 3);
    fleet.await_ready();
    fleet.nodes[1..].iter_mut().for_each(NodeProcess::kill);
    assert_refuses(
        &fleet.nodes[0],
        "NOQUORUM",
        "Not serving: 1 of 3 voters is reachable.",
        "Check this node's network, or start n1 or n2.",
    );
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn the_first_replica_of_a_shard_to_restart_names_the_others() {
    let mut fleet = Fleet::start(3, &["--shards=1", "--replicas=3", "--consistency=strong"]);
    await_highest_level(&fleet.nodes[0]);
    fleet.nodes.iter_mut().for_each(NodeProcess::kill);
    fleet.nodes[0].start_again(&[]);
    let node = &fleet.nodes[0];
    eventually("the reason", || {
        (node.status()["holding"][0]["reason"] == "own-vote").then_some(())
    });
    assert_refuses(
        node,
        "CLUSTERDOWN NOQUORUM",
        "Not serving: 1 of 3 voters is reachable.",
        "Check this node's network, or start n1 or n2.",
    );
}

#[test]
fn the_first_node_with_shards_says_how_many_it_needs() {
    let node = NodeProcess::start_with("first", &[], &["--shards=4"]);
    let situation =
        "Not serving: a cluster with --shards 4 --replicas 3 needs 3 nodes, and 1 is reachable.";
    assert_refuses(&node, "CLUSTERDOWN", situation, "Start 2 more nodes.");
}

#[test]
fn without_a_node_commands_name_the_cure() {
    let (folder, http) = (tempfile::tempdir().unwrap(), format!("--http={}", free_port()));
    let said =
        |words: &[&str]| finish(quorumor().args(words).arg(&http).current_dir(folder.path()));
    for words in [&["status"][..], &["get", "k"], &["members", "--instance=2"]] {
        let Finished { status, stderr, .. } = said(words);
        assert!(
            status.code() == Some(3)
                && stderr.contains("`quorumor node")
                && !stderr.contains("os error"),
            "{stderr}"
        );
    }
    let report = said(&["doctor", "--discovery=off"]).stdout;
    assert!(report.starts_with("warn  service        no node is running"), "{report}");
}

#[test]
#[cfg(unix)]
fn doctor_fails_on_a_frozen_node() {
    let node = NodeProcess::start("frozen", &[]);
    node.signal(rustix::process::Signal::STOP);
    let Finished { status, stdout, .. } = doctor(&node);
    assert!(
        status.code() == Some(1)
            && stdout.contains(&format!("process {} does not answer", node.id())),
        "{stdout}"
    );
}

#[test]
fn commands_accept_what_people_type() {
    let nodes = cluster(2);
    assert!(run(&nodes[0], &["set", "--wait", "key", "value"]).starts_with("OK on 2 of 2"));
    assert!(
        run(&nodes[0], &["set", "--wait", "30s", "other", "value"]).starts_with("OK on 2 of 2")
    );
    assert_eq!(command(&nodes[0], &["set", "key", "--wait", "5"]).status.code(), Some(2));
    let url = format!("http://{}/status", nodes[1].http);
    assert_eq!(
        finish(quorumor().args(["get", "key", "--instance=2", "--http", &url])).stdout,
        "value"
    );
    // The Redis listener closes the connection on an HTTP request.
    let failed = finish(quorumor().arg("members").arg(nodes[0].resp.to_string()));
    assert!(!failed.status.success() && !failed.stderr.contains("may have"), "{}", failed.stderr);
}
