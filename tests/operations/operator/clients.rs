//! `compare --attach` does not take a cluster with clients out of strong mode.

#![allow(clippy::unwrap_used, reason = "the helpers of a test fail it")]

use std::io::BufRead;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use async_std::task::block_on;
use quorumor::{Db, Mode};
use serde_json::{Value, json};

use super::attach::{COMPARE, assert_measured, await_links, compare};
use crate::common::fleet::Fleet;
use crate::common::{Finished, NodeProcess, PATIENCE, eventually, finish, quorumor};
use crate::dashboard::{post, request};
use crate::harness::Setup;

fn strong(is_partitioned: bool, flags: &[&str]) -> Fleet {
    Setup { is_partitioned, is_strong: true }.start(3, flags)
}

#[track_caller]
fn assert_refused(done: &Finished, clients: &str) {
    assert_eq!(done.status.code(), Some(7), "{}", done.stderr);
    for words in [clients, "`quorumor mode eventual`"] {
        assert!(done.stderr.contains(words), "{words}: {}", done.stderr);
    }
}

#[track_caller]
fn assert_never_switched(node: &NodeProcess) {
    assert_eq!(node.status()["consistency"], "strong");
    assert!(!node.output().contains("eventual mode has begun"), "{}", node.output());
}

/// The clients are not at the attached node.
#[test]
fn connections_and_single_requests_keep_the_mode_until_they_end() {
    for is_partitioned in [false, true] {
        let fleet = strong(is_partitioned, &[]);
        let node = &fleet.nodes[0];
        let mut idle = fleet.nodes[1].client();
        idle.ask(&["PING"]);
        assert_refused(&compare(node), "n1 has 1 connection from 127.0.0.1:");
        drop(idle);

        let is_done = AtomicBool::new(false);
        let done = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    fleet.nodes[2].ask(&["INCR", "id"]);
                    thread::sleep(Duration::from_millis(200));
                }
            });
            let done = compare(node);
            is_done.store(true, Ordering::Relaxed);
            done
        });
        assert_refused(&done, "n2 has ");
        assert_never_switched(node);

        let done = compare(node);
        assert_measured(&done, 3);
        let (before, _) = done.stderr.split_once("Switching the cluster").unwrap();
        assert!(before.contains("One that connects"), "{before}");
    }
}

#[test]
fn a_client_that_connects_while_strong_mode_is_measured_stops_the_switch() {
    let fleet = strong(false, &[]);
    let (node, cells) = (&fleet.nodes[0], || fleet.nodes[0].status()["cells"].as_u64());
    let line = COMPARE.replace("--writes 20", "--writes 200");
    let (mut command, cells_before) = (quorumor(), cells());
    command.args(line.split(' ')).arg(node.http.to_string());
    let comparison = thread::spawn(move || finish(&mut command));
    eventually("probes", || (cells() > cells_before.map(|it| it + 5)).then_some(()));
    let _client = fleet.nodes[1].client();
    assert_refused(&comparison.join().unwrap(), "n1 has 1 connection");
    assert_never_switched(node);
}

#[test]
fn a_member_that_cannot_answer_counts_as_having_clients() {
    let mut fleet = strong(false, &[]);
    fleet.nodes[2].kill();
    await_links(&fleet.nodes[..2]);
    assert_refused(&compare(&fleet.nodes[0]), "n2 does not answer");
    assert_never_switched(&fleet.nodes[0]);
}

#[test]
fn an_embedded_member_is_a_client() {
    let fleet = strong(false, &[]);
    let node = &fleet.nodes[0];
    let builder = Db::builder("app").peer(node.listen).consistency(Mode::Strong);
    let db = block_on(builder.start()).unwrap();
    block_on(db.wait_ready(PATIENCE)).unwrap();
    eventually("the member", || node.get("/members").contains("\"app\"").then_some(()));
    assert_refused(&compare(node), "app is embedded in a program");
    assert_never_switched(node);
    block_on(db.close());
}

#[test]
fn questions_and_the_dashboard_are_refused_too() {
    let fleet = strong(false, &[]);
    let (node, client) = (&fleet.nodes[0], fleet.nodes[1].client());
    for question in ["modes", "gossip", "partition", "lecture"] {
        let modes = if question == "gossip" { "eventual" } else { "eventual,strong" };
        let line = format!("compare {question} --consistency {modes} --attach {}", node.http);
        assert_refused(&finish(quorumor().args(line.split(' '))), "n1 has 1 connection");
    }

    // The page stays open meanwhile.
    let compare_in_dashboard = |state: &str| {
        post(node, "/dashboard/compare", &json!({}));
        let lines = request(node, "GET /dashboard/events", "", "").lines().map(Result::unwrap);
        let views = lines.filter_map(|it| serde_json::from_str(it.strip_prefix("data: ")?).ok());
        let mut comparisons = views.map(|view: Value| view["comparison"].clone());
        comparisons.find(|it| it["state"] == state).expect(state)
    };
    let refusal = compare_in_dashboard("failed").to_string();
    assert!(refusal.contains("n1 has 1 connection"), "{refusal}");
    assert_never_switched(node);
    drop(client);
    compare_in_dashboard("done");
}
