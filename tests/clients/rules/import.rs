//! `quorumor import`, with a cluster as its target and as its source.

use std::net::SocketAddr;

use redis::{Connection, cmd};
use serde_json::Value;

use crate::common::servers::RedisServer;
use crate::common::{NodeProcess, Reply, eventually, finish, quorumor};
use crate::harness::Setup;

everywhere!(keys_that_another_node_evicts_fail, a_cluster_is_copied_once_through_any_node);

fn connect(server: SocketAddr, database: u32) -> Connection {
    redis::Client::open(format!("redis://{server}/{database}")).unwrap().get_connection().unwrap()
}

fn fill(server: &mut Connection, keys: u64, value: &str) {
    let mut writes = redis::pipe();
    for number in 0..keys {
        writes.set(format!("key:{number}"), value);
    }
    writes.exec(server).unwrap();
}

/// Imports, checks the exit code, and returns the summary.
fn import(source: SocketAddr, target: SocketAddr, code: i32) -> Value {
    let (source, target) = (format!("redis://{source}"), target.to_string());
    let arguments = ["import", &source, &target, "--json", "--existing", "replace"];
    let finished = finish(quorumor().args(arguments));
    assert_eq!(finished.status.code(), Some(code), "{}{}", finished.stdout, finished.stderr);
    serde_json::from_str(&finished.stdout).unwrap()
}

fn keys_that_another_node_evicts_fail(setup: Setup) {
    let redis = RedisServer::start(&[]);
    fill(&mut connect(redis.address, 0), 1500, &"v".repeat(2000));
    let fleet = setup.start(3, &["--maxmemory-policy=allkeys-lru"]);
    let limit = ["CONFIG", "SET", "maxmemory", "2000000"];
    assert_eq!(fleet.nodes[2].ask(&limit), Reply::Simple("OK".into()));

    let summary = import(redis.address, fleet.nodes[0].resp, 1);
    let count = |field: &str| summary[field].as_i64().unwrap();
    assert!(count("evicted") > 0 && summary["complete"] == false, "{summary}");
    assert_eq!(count("copied") + count("failed"), 1500);
    let Reply::Integer(held) = fleet.nodes[0].ask(&["DBSIZE"]) else { panic!("no count") };
    assert!(held <= count("copied"), "{held} keys are there: {summary}");
    let named = summary["failures"][0]["key"].as_str().unwrap();
    assert_eq!(fleet.nodes[0].ask(&["EXISTS", named]), Reply::Integer(0));
}

fn a_cluster_is_copied_once_through_any_node(setup: Setup) {
    let mut fleet = setup.start(4, &[]);
    let (first, last) = (fleet.nodes[0].resp, fleet.nodes[3].resp);
    fill(&mut connect(first, 0), 1200, "v");
    let elements: Vec<u32> = (0..700).collect();
    cmd("RPUSH").arg(("list", &elements)).exec(&mut connect(first, 0)).unwrap();
    cmd("HSET").arg(("hash", "a", 1)).exec(&mut connect(first, 9)).unwrap();
    let await_keys = |node: &NodeProcess| {
        for (database, keys) in [(0, 1201), (9, 1)] {
            let count = || cmd("DBSIZE").query::<u64>(&mut connect(node.resp, database)).ok();
            eventually("all keys", || (count() == Some(keys)).then_some(()));
        }
    };
    let list = |server| cmd("LRANGE").arg(("list", 0, -1)).query(&mut connect(server, 0)).ok();
    for node in &fleet.nodes {
        await_keys(node);
        eventually("the list", || (list(node.resp).as_ref() == Some(&elements)).then_some(()));
    }

    let error = &import(last, first, 2)["error"];
    assert_eq!(error, "the source and the target are the same cluster");

    fleet.nodes[1].end();
    await_keys(&fleet.nodes[3]);
    let target = NodeProcess::start("target", &[]);
    target.await_ready();
    let summary = import(last, target.resp, 0);
    assert!(summary["copied"] == 1202 && summary["complete"] == true, "{summary}");
    await_keys(&target);
    assert_eq!(list(target.resp), Some(elements));
}
