//! `compare --attach`: what it leaves behind, and members that are switched off.

use std::time::Duration;

use serde_json::Value;

use crate::common::fleet::{Fleet, assert_loaded, await_highest_level, load, run};
use crate::common::watch::Watch;
use crate::common::{Finished, NodeProcess, Reply, eventually, finish, quorumor, succeed};
use crate::harness::Setup;

/// A short comparison of both modes. The node's address follows.
pub(crate) const COMPARE: &str =
    "compare --consistency eventual,strong --runs 1 --writes 20 --rate 50 --json - --attach";

pub(crate) fn compare(node: &NodeProcess) -> Finished {
    finish(quorumor().args(COMPARE.split(' ')).arg(node.http.to_string()))
}

/// Checks that a comparison measured both modes on `nodes` peers, and returns the report's notes.
pub(crate) fn assert_measured(done: &Finished, nodes: usize) -> String {
    assert!(done.status.success(), "{}", done.stderr);
    let report: Value = serde_json::from_str(&done.stdout).expect("JSON");
    for run in [&report["runs"][0], &report["runs"][1]] {
        assert!(run["nodes"] == nodes && run["acked"] == 20 && run["lost"] == 0, "{run}");
        let check = &run["linearizability"];
        assert!(
            check["operations"] == 8 && check["clock_error_ms"].as_f64() > Some(0.0),
            "{check}"
        );
        assert_eq!(check["is_promised"], run["consistency"] == "strong");
    }
    assert_ne!(report["runs"][0]["consistency"], report["runs"][1]["consistency"]);
    report["notes"].to_string()
}

#[test]
fn the_sync_time_is_reported_and_the_advice_names_a_flag_of_compare() {
    let fleet = with_two_up(3, "eventual");
    let done = compare(&fleet.nodes[0]);
    assert_measured(&done, 2);
    let longest = |node: usize| fleet.nodes[node].status()["storage"]["sync_longest_ms"].as_f64();
    let report: Value = serde_json::from_str(&done.stdout).unwrap();
    for row in [0, 1] {
        let sync = report["configurations"][row]["sync_ms"].as_f64();
        assert!(sync > Some(0.0) && (sync <= longest(0) || sync <= longest(1)), "{sync:?}");
    }
    let Finished { status, stderr, .. } = compare(&fleet.nodes[2]);
    assert_eq!(status.code(), Some(3), "{stderr}");
    assert!(stderr.contains("--attach PORT") && !stderr.contains("--http"), "{stderr}");
}

#[test]
fn the_report_has_each_durability_of_the_peers() {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    let mut expected = Vec::new();
    for durability in ["always", "interval", "none"] {
        let peers = Vec::from_iter(nodes.iter().map(|it| it.listen));
        nodes.push(NodeProcess::start_with(durability, &peers, &["--durability", durability]));
        expected.push(durability);
        if nodes.len() > 1 {
            await_links(&nodes);
            nodes.iter().for_each(await_highest_level);
            let line = format!("compare --runs 1 --writes 5 --json - --attach {}", nodes[0].http);
            let done = finish(quorumor().args(line.split(' ')));
            let report: Value = serde_json::from_str(&done.stdout).expect("JSON");
            assert_eq!(report["runs"][0]["durability"], Value::from(expected.clone()));
            assert!(done.stderr.contains("Durability: always"), "{}", done.stderr);
        }
    }
}

/// Waits until each node is linked with exactly as many peers as there are other nodes.
pub(crate) fn await_links(nodes: &[NodeProcess]) {
    for node in nodes {
        eventually(&format!("{} links at {}", nodes.len() - 1, node.name()), || {
            (node.status()["peers"].as_array()?.len() == nodes.len() - 1).then_some(())
        });
    }
}

/// A cluster of `size` members in `mode` that holds 10 keys. All but the first two are then killed.
fn with_two_up(size: usize, mode: &str) -> Fleet {
    let mut fleet = Fleet::start(size, &["--consistency", mode, "--durability=always"]);
    await_links(&fleet.nodes);
    fleet.await_ready();
    load(&fleet.nodes[0], 0..10);
    for node in &fleet.nodes {
        eventually("all keys and members", || {
            let status = node.status();
            (status["keys"] == 10 && status["wire"]["level"] == status["wire"]["max"]).then_some(())
        });
    }
    fleet.nodes[2..].iter_mut().for_each(NodeProcess::kill);
    await_links(&fleet.nodes[..2]);
    fleet
}

#[test]
fn a_partitioned_cluster_is_measured_in_both_modes_and_restored() {
    for mode in ["eventual", "strong"] {
        let mut fleet = Fleet::start(4, &["--shards=4", "--consistency", mode]);
        await_links(&fleet.nodes);
        fleet.await_ready();
        load(&fleet.nodes[0], 0..10);
        assert!(assert_measured(&compare(&fleet.nodes[1]), 4).contains("--shards 4"));
        fleet.nodes[3].kill();
        await_links(&fleet.nodes[..3]);
        let done = compare(&fleet.nodes[1]);
        if mode == "strong" {
            assert!(done.stderr.contains("n3 does not answer"), "{}", done.stderr);
        } else {
            assert_measured(&done, 3);
        }
        assert_eq!(fleet.nodes[0].status()["consistency"], mode);
        eventually("the probes to be gone", || {
            (fleet.nodes[0].ask(&["DBSIZE"]) == Reply::Integer(10)).then_some(())
        });
        assert_loaded(&fleet.nodes[0], 0..10);
    }
}

everywhere!(probes_are_timed_by_their_dots_and_leave_no_traces);

/// Rounds alone carry the writes, so most of them lose a conflict in eventual mode.
fn probes_are_timed_by_their_dots_and_leave_no_traces(setup: Setup) {
    let fleet = setup.start(3, &[]);
    fleet.nodes.iter().for_each(await_highest_level);
    let node = &fleet.nodes[0];
    let live_cells = || {
        let status = node.status();
        Some(status["cells"].as_u64()? - status["collection"]["tombstones"].as_u64()?)
    };
    let timeline = || node.get("/dashboard/timeline");
    let (watch, cells_before, _) = (Watch::start(node, &[]), live_cells(), timeline());
    let mut subscriber = node.client();
    subscriber.ask(&["CONFIG", "SET", "notify-keyspace-events", "KA"]);
    subscriber.ask(&["PSUBSCRIBE", "__keyspace@*"]);
    let backup = |name: &str| {
        let file = node.folder().join(name).display().to_string();
        run(node, &["backup", &file]);
        file
    };
    let restore = |file: &str| run(node, &["restore", file]);

    let flags = "--strategies push-pull --interval 500ms --keys 2 --writes 100 --rate 50 --runs 1";
    let words = format!("compare {flags} --json - --attach {}", node.http);
    let comparison = std::thread::spawn(move || succeed(quorumor().args(words.split(' '))));
    eventually("probes", || (live_cells() > cells_before).then_some(()));
    let during = backup("during");
    while !comparison.is_finished() {
        assert_eq!(node.ask(&["KEYS", "*"]), Reply::List(Vec::new()));
        assert!(node.ask(&["DBSIZE"]) == Reply::Integer(0) && node.status()["keys"] == 0);
        assert!(!timeline().contains("__probe"));
        std::thread::sleep(Duration::from_millis(300));
    }
    let report: Value = serde_json::from_str(&comparison.join().expect("a report")).expect("JSON");
    let measured = &report["runs"][0];
    assert!(measured["reached_by"] == "dot" && measured["converged"] == 100, "{measured}");
    if !setup.is_strong {
        assert!(measured["conflicts"].as_u64() > Some(0), "{measured}");
    }
    let finding = if setup.is_strong { "no-violation" } else { "violation" };
    assert_eq!(measured["linearizability"]["finding"], finding, "{}", measured["linearizability"]);

    assert!(
        fleet
            .nodes
            .iter()
            .all(|it| it.status()["conflicts"] == 0 && it.status()["conflict_records"] == 0)
    );
    eventually("the probes to be gone", || (live_cells() == cells_before).then_some(()));
    for summary in [restore(&during), restore(&backup("after"))] {
        // The set-up has deleted one key for each node.
        let deletions = summary.split(' ').filter_map(|word| word.parse::<usize>().ok()).max();
        assert!(summary.starts_with("restored 0 keys") && deletions <= Some(3), "{summary}");
    }
    node.ask(&["SET", "last", "1"]);
    assert_eq!(watch.read_until("out", "last", 1).lines().count(), 1);
    assert!(format!("{:?}", subscriber.reply()).contains("@0__:last"));
}

#[test]
fn a_cluster_that_is_not_upgraded_is_refused() {
    let node = NodeProcess::start_with("old", &[], &["--simulated-wire-level=30"]);
    let refused = compare(&node);
    assert_eq!(refused.status.code(), Some(7), "{}", refused.stderr);
    assert!(refused.stderr.contains("needs wire level 31"), "{}", refused.stderr);
}

#[test]
fn a_cluster_with_a_dead_shard_is_refused_before_anything_changes() {
    let mut fleet = Fleet::start(3, &["--shards=6", "--replicas=1"]);
    await_links(&fleet.nodes);
    fleet.await_ready();
    let holds_shard =
        |node: &NodeProcess| node.ask(&["QUORUMOR.DIGEST"]) != Reply::List(Vec::new());
    eventually("a shard at the last node", || holds_shard(&fleet.nodes[2]).then_some(()));
    fleet.nodes[2].kill();
    await_links(&fleet.nodes[..2]);
    let done = compare(&fleet.nodes[0]);
    assert!(
        done.status.code() == Some(7) && done.stderr.contains("Nothing was changed"),
        "{}",
        done.stderr
    );
}

/// The node still has the session's marker on its disk.
#[test]
fn a_node_that_missed_the_end_of_a_comparison_leaves_a_later_switch_alone() {
    let mut fleet = Fleet::start(3, &["--shards=4", "--durability=always"]);
    await_links(&fleet.nodes);
    fleet.await_ready();
    let http = fleet.nodes[0].http.to_string();
    let words =
        format!("compare --consistency strong --runs 1 --writes 150 --rate 50 --attach {http}");
    let comparison = std::thread::spawn(move || finish(quorumor().args(words.split(' '))));
    eventually("the switch", || (fleet.nodes[2].status()["consistency"] == "strong").then_some(()));
    fleet.nodes[2].kill();
    let said = comparison.join().unwrap().stderr;
    assert!(said.contains("Not restored yet: n2.") && !said.contains("Restored"), "{said}");
    await_links(&fleet.nodes[..2]);
    succeed(quorumor().args(["mode", "strong", "--without", "n2", "--http", &http]));
    fleet.nodes[2].start_again(&[]);
    eventually("its lease to end", || fleet.nodes[2].output().contains("has ended").then_some(()));
    assert_eq!(fleet.nodes[0].status()["consistency"], "strong");
}

#[test]
fn a_running_cluster_is_retuned_for_each_point() {
    // The times that this compares must not depend on the machine's disk.
    let fleet = Fleet::start(4, &["--durability=interval"]);
    await_links(&fleet.nodes);
    let measure = |flags: &str| {
        let words = format!(
            "compare --runs 1 --writes 30 --json - --attach {} {flags}",
            fleet.nodes[0].http
        );
        let done = finish(quorumor().args(words.split(' ')));
        assert!(done.status.success(), "{}", done.stderr);
        serde_json::from_str::<Value>(&done.stdout).expect("JSON")["runs"].take()
    };
    let runs = measure("--strategies push-pull --interval 10ms,600ms");
    let p50 = |run: usize| runs[run]["converge_from_issue_ms"]["p50"].as_f64().expect("a time");
    assert!(p50(0) < p50(1) && runs[1]["interval_ms"] == 600.0, "{runs}");
    let runs = measure("--topology line --consistency majority");
    assert!(
        runs[0]["acked"] == 30 && runs[0]["plots"]["worst_write"]["routes"][3].is_array(),
        "{runs}"
    );
    assert!(measure("--strategies rumor:1")[0]["rumor_missed_percent"].is_number());
    // The node's own strategy sends each write to all three peers again.
    assert!(measure("--rate 20")[0]["messages_per_write"].as_f64() >= Some(2.5));
}

/// The command names the absent member before it switches and in its report, and restores the mode.
#[test]
fn a_comparison_leaves_out_a_minority() {
    let mode = "eventual";
    let mut fleet = with_two_up(3, mode);
    let done = compare(&fleet.nodes[0]);
    let notes = assert_measured(&done, 2);
    let (before, _) = done.stderr.split_once("Switching the cluster").expect("a switch");
    for text in [before, &notes] {
        assert!(text.contains("leaves out n2 (1 of 3 members)"), "{text}");
    }
    assert_eq!(fleet.nodes[0].status()["consistency"], mode);

    fleet.nodes[2].start_again(&[]);
    for node in &fleet.nodes {
        eventually(&format!("{} to be restored", node.name()), || {
            let status = node.status();
            let is_restored = status["consistency"] == mode && status["keys"] == 10;
            (is_restored && status["strong"]["epoch"].as_u64() >= Some(2)).then_some(())
        });
        node.await_ready();
        assert_loaded(node, 0..10);
    }
}

#[test]
fn a_comparison_waits_for_a_member_that_has_lost_its_links_for_a_moment() {
    let fleet = Fleet::start(3, &[]);
    await_links(&fleet.nodes);
    fleet.await_ready();
    fleet.nodes.iter().for_each(await_highest_level);
    let mut command = quorumor();
    command.args(COMPARE.split(' ')).arg(fleet.nodes[0].http.to_string());
    let comparison = fleet.nodes[2].while_paused(|| {
        await_links(&fleet.nodes[..2]);
        let comparison = std::thread::spawn(move || finish(&mut command));
        // The outage goes on while the command looks for the members.
        std::thread::sleep(Duration::from_secs(1));
        comparison
    });
    let done = comparison.join().unwrap();
    assert!(!assert_measured(&done, 3).contains("leaves out"), "{}", done.stderr);
}

#[test]
fn a_comparison_does_not_switch_without_half_of_the_members() {
    let fleet = with_two_up(4, "eventual");
    let Finished { status, stderr, .. } = compare(&fleet.nodes[0]);
    assert!(status.code() == Some(7) && stderr.contains("needs a majority"), "{stderr}");
    assert!(stderr.contains("cannot reach n2, n3"), "{stderr}");
    assert_eq!(fleet.nodes[0].status()["strong"]["epoch"], 0);
}
