//! Service goes on when a disk is full, or when voters or in-memory copies are lost.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rustix::process::Signal;

use crate::common::fleet::{Fleet, assert_loaded, command, load, shards};
use crate::common::needs::tool;
use crate::common::{NodeProcess, PROGRAM, Reply, eventually, finish, quorumor, succeed};
use crate::harness::Setup;

everywhere!(
    a_disk_that_takes_no_writes_fails_none_at_other_nodes,
    lost_voters_block_nothing_in_eventual_mode
);

fn a_disk_that_takes_no_writes_fails_none_at_other_nodes(setup: Setup) {
    let mut fleet = setup.start(5, &[]);
    let full = match setup {
        Setup { is_partitioned: true, .. } => {
            index_of(&fleet, &shards(&fleet.nodes[0])["shards"][0]["primary"])
        }
        Setup { is_strong: true, .. } => {
            index_of(&fleet, &fleet.nodes[0].status()["strong"]["primary"])
        }
        _ => 0,
    };
    restart_with_fragile_disk(&mut fleet.nodes[full]);
    setup.await_rest(&fleet);
    break_disk(&fleet.nodes[full]);
    let others = || fleet.nodes.iter().filter(|node| node.name() != fleet.nodes[full].name());
    for (at, node) in others().enumerate() {
        load(node, at * 100..(at + 1) * 100);
        assert_loaded(node, at * 100..(at + 1) * 100);
    }
    if setup.is_partitioned {
        let status = shards(others().next().unwrap());
        assert_eq!(status["at_rest"], false);
        assert_eq!(status["notices"][0]["kind"], "unwritable", "{status}");
    }
}

#[test]
fn a_write_that_no_replica_can_store_is_refused_with_the_reason() {
    let mut fleet = Fleet::start(2, &["--shards=2", "--replicas=1"]);
    fleet.await_rest();
    load(&fleet.nodes[0], 0..50);
    restart_with_fragile_disk(&mut fleet.nodes[1]);
    fleet.await_rest();
    break_disk(&fleet.nodes[1]);
    let mut client = fleet.nodes[0].client();
    let requests: String = (0..50).map(|n| format!("SET new:{n} x\r\nGET key:{n}\r\n")).collect();
    client.send(requests.as_bytes());
    let mut refused = 0;
    for number in 0..50 {
        let written = client.reply().unwrap().text();
        assert!(
            written == "OK" || written.starts_with("MISCONF") && written.contains("data directory"),
            "{written}"
        );
        refused += usize::from(written != "OK");
        assert_eq!(client.reply().unwrap().text(), number.to_string());
    }
    assert!((1..50).contains(&refused), "{refused}");
}

fn lost_voters_block_nothing_in_eventual_mode(setup: Setup) {
    let mut fleet = setup.start(6, &[]);
    if !setup.is_strong {
        order(&fleet.nodes[0], &["mode", "strong"]);
        Setup { is_strong: true, ..setup }.await_rest(&fleet);
    }
    load(&fleet.nodes[0], 0..100);
    order(&fleet.nodes[0], &["mode", "eventual"]);
    Setup { is_strong: false, ..setup }.await_rest(&fleet);
    let voters = if setup.is_partitioned {
        shards(&fleet.nodes[0])["shards"][0]["replicas"].clone()
    } else {
        fleet.nodes[0].status()["strong"]["voters"].clone()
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

fn index_of(fleet: &Fleet, id: &serde_json::Value) -> usize {
    fleet.nodes.iter().position(|node| node.status()["node"] == *id).unwrap()
}

/// Restarts a node so that it survives the signal of a file size limit.
fn restart_with_fragile_disk(node: &mut NodeProcess) {
    node.end();
    node.program = node.folder().join("fragile");
    // Through a pipe, because the limit would cut off the output too.
    let script = format!("#!/bin/bash\ntrap '' XFSZ\nexec '{PROGRAM}' \"$@\" > >(cat) 2>&1\n");
    std::fs::write(node.folder().join("script"), script).unwrap();
    // Another thread's child could inherit a file that this process has open for writing, and block its start.
    succeed(Command::new("cp").arg(node.folder().join("script")).arg(&node.program));
    std::fs::set_permissions(&node.program, PermissionsExt::from_mode(0o755)).unwrap();
    node.start_again(&[]);
}

/// Makes every further write to the node's files fail, and waits until it has noticed.
fn break_disk(node: &NodeProcess) {
    succeed(tool("prlimit").args(["--fsize=1", "--pid", &node.id().to_string()]));
    let mut number = 0;
    eventually("the node to refuse writes", || {
        number += 1;
        let _ = node.client().try_ask(&["SET", &format!("probe:{number}"), "x"]);
        node.status()["writes_refused"].as_str().map(drop)
    });
}
