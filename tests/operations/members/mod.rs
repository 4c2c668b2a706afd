//! Real nodes as processes: one is killed, one is stopped, the machine is busy. Who says what of whom?
//!
//! Times are printed, and judged only against a deadline that a loaded machine keeps as well; the
//! promise of three seconds is shown in virtual time (`detection.rs`).

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod absent;
mod late_writes;
mod left_out;
mod orphans;
mod split;

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{self, NodeProcess, Reply, eventually};

/// What a node thinks of the peer of that name, and for how many seconds.
fn opinion(node: &NodeProcess, of: &str) -> Option<(String, f64)> {
    let status = node.status();
    let peers = status["liveness"].as_array()?.iter().cloned();
    let peer = peers.into_iter().find(|peer| peer["name"] == of)?;
    Some((peer["state"].as_str()?.to_owned(), peer["state_seconds"].as_f64()?))
}

fn links(node: &NodeProcess) -> usize {
    node.status()["peers"].as_array().unwrap().len()
}

fn counted(node: &NodeProcess, what: &str) -> u64 {
    node.status()["detector"][what].as_u64().unwrap()
}

/// Five nodes, each linked with each other.
fn five() -> Vec<NodeProcess> {
    five_with(&[])
}

fn five_with(more: &[&str]) -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for index in 0..5 {
        let peers: Vec<SocketAddr> = nodes.first().map(|first| first.listen).into_iter().collect();
        nodes.push(NodeProcess::start_with(&format!("node-{index}"), &peers, more));
    }
    for node in &nodes {
        eventually("all links", || (links(node) == 4).then_some(()));
    }
    nodes
}

fn signal(node: &NodeProcess, name: &str) {
    let sent = Command::new("kill").args([name, &node.id().to_string()]).status().unwrap();
    assert!(sent.success(), "kill {name}");
}

#[test]
fn a_killed_node_is_down_for_all_others_soon() {
    let mut nodes = five();
    let mut killed = nodes.remove(2);
    let at = Instant::now();
    killed.kill();
    let mut times = Vec::new();
    for node in &nodes {
        eventually("the dead to be missed", || {
            let (state, since) = opinion(node, "node-2")?;
            (state == "down").then(|| times.push(at.elapsed() - Duration::from_secs_f64(since)))
        });
        eventually("its link to end", || (links(node) == 3).then_some(()));
        for other in [0, 1, 3, 4].map(|other| format!("node-{other}")) {
            if let Some((state, _)) = opinion(node, &other) {
                assert_eq!(state, "up", "{other}");
            }
        }
    }
    let mut command = common::quorumor();
    let text = common::succeed(command.args(["status", &nodes[0].http.to_string()]));
    let named = text.lines().any(|line| line.contains("node-2") && line.contains("down for"));
    assert!(named, "{text}");
    println!("5 processes: the killed one was down for the others after {times:?}");
}

#[test]
fn a_stopped_node_accuses_nobody_and_comes_back_by_itself() {
    let nodes = five();
    // Long enough to be given up by all, and too short for QUIC to notice.
    signal(&nodes[3], "-STOP");
    for other in [0, 1, 2, 4] {
        eventually("the stopped node to be missed", || {
            (opinion(&nodes[other], "node-3")?.0 == "down").then_some(())
        });
    }
    signal(&nodes[3], "-CONT");
    let at = Instant::now();
    for other in [0, 1, 2, 4] {
        eventually("both to see each other", || {
            let there = opinion(&nodes[other], "node-3")?.0 == "up";
            let back = opinion(&nodes[3], &format!("node-{other}"))?.0 == "up";
            (there && back && links(&nodes[other]) == 4 && links(&nodes[3]) == 4).then_some(())
        });
    }
    println!("5 processes: the stopped one was back after {:?}", at.elapsed());
    assert_eq!(counted(&nodes[3], "downs"), 0, "it accused somebody");
    assert!(counted(&nodes[3], "late") > 0, "it noticed that it was stopped");
}

#[test]
fn a_busy_machine_makes_nobody_accuse_anybody() {
    let nodes = five();
    let before: u64 = nodes.iter().map(|node| counted(node, "datagrams")).sum();
    let done = Arc::new(AtomicBool::new(false));
    let cores = thread::available_parallelism().map_or(2, usize::from);
    let busy: Vec<_> = (0..4 * cores)
        .map(|_| {
            let done = Arc::clone(&done);
            thread::spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })
        })
        .collect();
    // Work enough for some seconds of watching: each node asks its neighbour more than once a second.
    eventually("the detectors to have worked", || {
        let sent: u64 = nodes.iter().map(|node| counted(node, "datagrams")).sum();
        (sent >= before + 200).then_some(())
    });
    done.store(true, Ordering::Relaxed);
    for busy in busy {
        busy.join().unwrap();
    }
    for node in &nodes {
        assert_eq!((counted(node, "downs"), links(node)), (0, 4));
    }
}

/// Three voters in strong mode, that take writes.
fn three_voters() -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for index in 0..3 {
        let peers: Vec<SocketAddr> = nodes.iter().map(|node| node.listen).collect();
        let strong = ["--consistency", "strong", "--voters", "3"];
        nodes.push(NodeProcess::start_with(&format!("node-{index}"), &peers, &strong));
    }
    eventually("strong mode to begin", || takes_writes(&nodes[0]));
    nodes
}

fn takes_writes(node: &NodeProcess) -> Option<()> {
    let status = node.status();
    let is_strong = status["strong"]["epoch"] == 1;
    (is_strong && node.ask(&["SET", "key", "value"]) == Reply::Simple("OK".into())).then_some(())
}

/// Who leaves hands over its vote: in the end one of three voters decides alone, and has everything.
#[test]
fn voters_leave_until_one_is_left() {
    let mut nodes = three_voters();
    while nodes.len() > 1 {
        let leaver = nodes.remove(0);
        let mut command = common::quorumor();
        common::succeed(command.args(["leave", "--http", &leaver.http.to_string()]));
        drop(leaver);
        let left = &nodes[0];
        assert_eq!(left.ask(&["GET", "key"]), Reply::Bulk("value".into()));
        assert_eq!(left.ask(&["INCR", "left"]), Reply::Integer(3 - nodes.len() as i64));
    }
}

/// A voter that is gone for good is retired in strong mode as well, and does not count as down any more;
/// while it counts, nobody else leaves, since the last voter could decide nothing.
#[test]
fn a_dead_voter_is_retired() {
    let mut nodes = three_voters();
    let id = nodes[2].status()["node"].as_str().unwrap().to_owned();
    nodes[2].kill();
    eventually("the dead to be missed", || {
        (opinion(&nodes[0], "node-2")?.0 == "down").then_some(())
    });
    let http = nodes[0].http.to_string();
    let refused = common::finish(common::quorumor().args(["leave", "--http", &http]));
    assert!(!refused.status.success() && refused.stderr.contains(&id), "{}", refused.stderr);
    let retire = |id: &str| {
        let finished = common::finish(common::quorumor().args(["retire", id, "--http", &http]));
        (finished.status.code(), finished.stderr)
    };
    let (code, warning) = retire(&id);
    assert!(code == Some(0) && warning.contains("two voters tolerate no failure"), "{warning}");
    assert_eq!(opinion(&nodes[0], "node-2"), None);
    assert_eq!(nodes[0].status()["gone"][0]["state"], "retired");
    assert_eq!(takes_writes(&nodes[1]), Some(()));
    eventually("its seat to be given up", || {
        (nodes[0].status()["strong"]["voters"].as_array()?.len() == 2).then_some(())
    });
    assert!(
        nodes[0].status()["strong"]["warning"]
            .as_str()
            .unwrap()
            .contains("two voters tolerate no failure")
    );
    // Neither of the two that are left may fail, and to retire the one that did helps nobody.
    let id = nodes[1].status()["node"].as_str().unwrap().to_owned();
    nodes[1].kill();
    eventually("the other to be missed", || {
        (opinion(&nodes[0], "node-1")?.0 == "down").then_some(())
    });
    let (code, warning) = retire(&id);
    assert!(code == Some(6) && warning.contains("no client is served"), "{code:?} {warning}");
}

/// The first client of a node that comes to a strong cluster is answered as the cluster does: it reads what was written
/// before, and what it writes counts everywhere.
#[test]
fn who_comes_to_a_strong_cluster_answers_as_it_does() {
    let cluster = common::cluster(3);
    common::succeed(
        common::quorumor().args(["mode", "strong"]).arg("--http").arg(cluster[0].http.to_string()),
    );
    assert_eq!(cluster[0].ask(&["SET", "old", "1"]), Reply::Simple("OK".into()));
    for number in 0..5 {
        let comes = NodeProcess::start(&format!("comes-{number}"), &[cluster[1].listen]);
        assert_eq!(comes.ask(&["GET", "old"]), Reply::Bulk("1".into()));
        assert_eq!(comes.ask(&["INCR", "count"]), Reply::Integer(number + 1));
        assert_eq!(comes.status()["strong"]["orphans"], 0);
    }
}

/// Who was retired while it was away joins anew when it comes back: what was deleted and forgotten meanwhile does not
/// come back with it.
#[test]
fn who_was_retired_joins_anew() {
    let stays = NodeProcess::start_with("stays", &[], &["--backlog-size=0"]);
    let mut away = NodeProcess::start("away", &[stays.listen]);
    let value = |node: &NodeProcess, key: &str| node.ask(&["GET", key]);
    for key in ["deleted", "kept"] {
        assert_eq!(stays.ask(&["SET", key, "v"]), common::Reply::Simple("OK".into()));
    }
    eventually("both to hold it", || {
        (value(&away, "kept") == common::Reply::Bulk("v".into())).then_some(())
    });
    let id = away.status()["node"].as_str().unwrap().to_owned();
    // In order, so that its disk has what will be deleted.
    away.end();
    eventually("it to be missed", || (opinion(&stays, "away")?.0 == "down").then_some(()));
    common::succeed(common::quorumor().args(["retire", &id, "--http", &stays.http.to_string()]));
    assert_eq!(stays.ask(&["DEL", "deleted"]), common::Reply::Integer(1));
    eventually("the deletion to be forgotten", || {
        (stays.status()["tombstones_collected"] == 1).then_some(())
    });
    let status = common::succeed(common::quorumor().args(["status", &stays.http.to_string()]));
    assert!(status.contains("away         past the backlog"), "{status}");
    away.start_again(&[]);
    eventually("it to have joined anew", || {
        let is_gone = value(&away, "deleted") == common::Reply::Nothing;
        (is_gone && value(&away, "kept") == common::Reply::Bulk("v".into())).then_some(())
    });
    assert_eq!(away.ask(&["SET", "after", "v"]), common::Reply::Simple("OK".into()));
    eventually("it to be a member again", || {
        (value(&stays, "after") == common::Reply::Bulk("v".into())).then_some(())
    });
    assert_eq!(value(&stays, "deleted"), common::Reply::Nothing);
}

/// Who was down when a node started is missed by that node as well. It holds up the collection of deletions,
/// and is named at every door.
#[test]
fn who_was_down_before_a_start_is_named() {
    let mut nodes = common::cluster(3);
    nodes[2].kill();
    eventually("the dead to be missed", || {
        (opinion(&nodes[1], "node-2")?.0 == "down").then_some(())
    });
    nodes[1].end();
    nodes[1].start_again(&[]);
    assert_eq!(nodes[0].ask(&["SET", "key", "value"]), Reply::Simple("OK".into()));
    assert_eq!(nodes[0].ask(&["DEL", "key"]), Reply::Integer(1));
    let node = &nodes[1];
    let blocker = eventually("the deletion to wait for the dead only", || {
        let status = node.status();
        let blocked_by = status["collection"]["blocked_by"].as_array()?;
        let is_away = blocked_by.len() == 1 && blocked_by[0]["since_seconds"].is_number();
        is_away.then(|| blocked_by[0].clone())
    });
    assert_eq!((&blocker["name"], &blocker["reason"]), (&"node-2".into(), &"down".into()));
    assert_eq!(opinion(node, "node-2").unwrap().0, "down");
    let metrics = node.get("/metrics");
    let blocked = format!("quorumor_collection_blocked_seconds{{peer={}}} ", blocker["node"]);
    assert_eq!(metrics.matches("quorumor_collection_blocked_seconds{").count(), 1, "{metrics}");
    assert!(
        metrics.contains(&blocked) && metrics.contains("\nquorumor_peers_down 1\n"),
        "{metrics}"
    );
    let mut command = common::quorumor();
    let text = common::succeed(command.args(["status", &node.http.to_string()]));
    let named = text.lines().any(|line| line.starts_with("  node-2 ") && line.contains("down for"));
    assert!(named && text.contains("collection blocked by node-2 "), "{text}");
}

/// Nodes that keep nothing on disk come back as new members. Who ends in order leaves: else nobody could forget
/// a deletion once each has been restarted.
#[test]
fn a_rolling_restart_without_disks_leaves_nobody_behind() {
    let start = |index: usize, peers: &[SocketAddr]| {
        NodeProcess::start_with(&format!("node-{index}"), peers, &["--durability", "none"])
    };
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for index in 0..3 {
        let peers: Vec<SocketAddr> = nodes.iter().map(|node| node.listen).collect();
        nodes.push(start(index, &peers));
    }
    assert_eq!(nodes[0].ask(&["SET", "key", "value"]), Reply::Simple("OK".into()));
    for index in 0..3 {
        let all_have_it = || {
            let has_it =
                |node: &NodeProcess| node.ask(&["GET", "key"]) == Reply::Bulk("value".into());
            nodes.iter().all(|node| links(node) == 2 && has_it(node)).then_some(())
        };
        eventually("all to be linked and to have the key", all_have_it);
        nodes.remove(0).end();
        let peers: Vec<SocketAddr> = nodes.iter().map(|node| node.listen).collect();
        nodes.push(start(index, &peers));
    }
    assert_eq!(nodes[0].ask(&["DEL", "key"]), Reply::Integer(1));
    for node in &nodes {
        eventually("the deletion to be forgotten", || {
            (node.status()["tombstones_collected"] == 1).then_some(())
        });
    }
}

/// `cargo test --test operations idle_traffic -- --ignored --nocapture`: what an idle cluster costs on the wire.
#[test]
#[ignore = "measures for a minute and judges nothing"]
fn idle_traffic() {
    for rounds in ["250ms", "1h"] {
        let nodes = five_with(&["--interval", rounds]);
        // Links look for the largest packet that arrives when they are new.
        thread::sleep(Duration::from_secs(10));
        let sent = |node: &NodeProcess| -> u64 {
            let status = node.status();
            let peers = status["peers"].as_array().unwrap().clone();
            peers.iter().map(|peer| peer["sent_bytes"].as_u64().unwrap()).sum()
        };
        let count = || -> (u64, u64) {
            let payload = nodes.iter().map(|node| counted(node, "datagram_bytes")).sum();
            (nodes.iter().map(sent).sum(), payload)
        };
        let (at, before) = (Instant::now(), count());
        thread::sleep(Duration::from_secs(20));
        let (after, seconds) = (count(), at.elapsed().as_secs_f64() * 5.0);
        let sent = (after.0 - before.0) as f64 / seconds;
        let detector = (after.1 - before.1) as f64 / seconds;
        println!(
            "5 processes, rounds every {rounds}: {sent:.0} UDP bytes per second and node, of them \
             {detector:.0} the detector's own"
        );
    }
}
