//! The rules for both layouts and modes that need other programs or an optimised build. `tests/rules` has the rest.

#![allow(clippy::unwrap_used, reason = "a helper that fails ends its test")]

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::common::fleet::{Fleet, assert_loaded, index_of, load, shards};
use crate::common::needs::{python, tool};
use crate::common::servers::RedisServer;
use crate::common::waiters::{CASES, STREAM_CASES, check};
use crate::common::{NodeProcess, PROGRAM, eventually, succeed};
use crate::harness::Setup;

everywhere!(a_disk_that_takes_no_writes_fails_none_at_other_nodes);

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

#[test]
fn the_blocking_cases_are_those_of_redis() {
    let redis = RedisServer::start(&[]);
    check(redis.address, CASES.iter().chain(STREAM_CASES));
}

const REDIS_CLUSTER_LOCKS: &str = r#"
import sys, redis
cluster = redis.RedisCluster(host="127.0.0.1", port=int(sys.argv[1]))
for round in range(2):
    for number in range(60):
        lock = cluster.lock(f"lock:{number}", timeout=60)
        assert lock.acquire(blocking=False)
        lock.release()
    cluster.script_flush()
print("released")
"#;

#[test]
fn the_cluster_client_of_redis_py_releases_its_locks() {
    let fleet = Setup { is_partitioned: true, is_strong: true }.start(3, &[]);
    let port = fleet.nodes[0].resp.port().to_string();
    let said = succeed(python().args(["-c", REDIS_CLUSTER_LOCKS, &port]));
    assert_eq!(said.trim(), "released");
}

#[test]
fn the_longest_value_is_replicated() {
    let fleet = Setup { is_partitioned: false, is_strong: false }.start(2, &[]);
    let value = "v".repeat(quorumor::protocol::cell::VALUE_BYTES_MAX);
    let mut writer = fleet.nodes[0].client();
    assert_eq!(writer.ask(&["SET", "k", &value]).text(), "OK");
    assert_eq!(writer.ask(&["WAIT", "1", "20000"]).text(), "1");
    assert_eq!(fleet.nodes[1].ask(&["STRLEN", "k"]).text(), value.len().to_string());
}
