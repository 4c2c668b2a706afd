//! Redis Cluster clients, each connected through a `kill -9` of a master.
//!
//! Each script writes and says `written`, waits for a line on its input while a node is killed, and then
//! must read and write every key.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use super::commands::{balanced, slots};
use crate::common::fleet::{Fleet, command};
use crate::common::needs::{node_js, python, tool};
use crate::common::{NodeProcess, Reply, eventually, succeed};

/// A client script, killed when the test ends.
struct Script(&'static str, Child);

impl Script {
    fn start(name: &'static str, command: &mut Command, seed: &NodeProcess) -> Self {
        command.arg(seed.resp.port().to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut script = Self(name, command.spawn().unwrap());
        let mut line = String::new();
        BufReader::new(script.1.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line.trim(), "written", "{name}");
        script
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        // It has ended already unless the test failed.
        let _ = self.1.kill();
        let _ = self.1.wait();
    }
}

fn scripts(seed: &NodeProcess) -> [Script; 2] {
    [
        Script::start("redis-py", python().args(["-c", include_str!("redis_py.py")]), seed),
        Script::start("ioredis", node_js().args(["-e", include_str!("ioredis.js"), "--"]), seed),
    ]
}

/// Runs `redis-benchmark --cluster` and `redis-cli -c`. Neither reconnects, so they run before and after.
fn run_tools(seed: &NodeProcess, masters: usize) {
    let port = seed.resp.port().to_string();
    let mut benchmark = tool("redis-benchmark");
    benchmark.args(["-p", &port, "--cluster", "-q", "-n", "300", "-c", "6", "-t", "set,get,mset"]);
    let said = succeed(&mut benchmark);
    assert!(said.contains(&format!("Cluster has {masters} master nodes")), "{said}");
    assert_eq!(said.matches("requests per second").count(), 3, "{said}");
    let said = succeed(tool("redis-cli").args(["-c", "-p", &port, "SET", "cli", "1"]));
    assert_eq!(said.trim(), "OK");
}

#[test]
fn cluster_clients_go_direct_and_fail_over() {
    let mut fleet = balanced(2, "eventual");
    let masters = |node: &NodeProcess| {
        let mut ports: Vec<_> = slots(node).iter().map(|(_, ports)| ports[0]).collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    };
    eventually("every node to be a master", || (masters(&fleet.nodes[0]).len() == 3).then_some(()));
    run_tools(&fleet.nodes[0], 3);
    assert_eq!(fleet.nodes[0].ask(&["FLUSHALL"]), Reply::Simple("OK".into()));
    let await_replication = |nodes: &[NodeProcess]| {
        eventually("the replicas to agree", || {
            let digests = nodes.iter().flat_map(|node| match node.ask(&["QUORUMOR.DIGEST"]) {
                Reply::List(replicas) => replicas,
                other => panic!("{other:?}"),
            });
            let digests = digests.map(|replica| match replica {
                Reply::List(fields) => format!("{:?}", &fields[..4]),
                other => panic!("{other:?}"),
            });
            (digests.collect::<std::collections::BTreeSet<_>>().len() == 6).then_some(())
        });
    };
    await_replication(&fleet.nodes);
    let mut scripts = scripts(&fleet.nodes[0]);
    await_replication(&fleet.nodes);

    // The node that the clients were given, so that they must rely on what they have learnt.
    fleet.nodes[0].kill();
    for Script(_, child) in &mut scripts {
        child.stdin.take().unwrap().write_all(b"killed\n").unwrap();
    }
    for Script(name, child) in &mut scripts {
        assert!(eventually(name, || child.try_wait().unwrap()).success(), "{name}");
    }
    let dead = fleet.nodes[0].resp.port();
    eventually("the failover", || (!masters(&fleet.nodes[1]).contains(&dead)).then_some(()));
    run_tools(&fleet.nodes[1], 2);
}

#[test]
fn a_cluster_client_leaves_a_node_that_has_lost_its_peers() {
    let fleet = Fleet::start(3, &["--shards=6", "--consistency=strong", "--allow-faults"]);
    fleet.await_rest();
    fleet.await_ready();
    let (lone, source) = (&fleet.nodes[0], include_str!("redis_py_cut_off.py"));
    let mut script = Script::start("redis-py", python().args(["-c", source]), lone);
    for peer in ["n1", "n2"] {
        assert!(command(lone, &["link", "cut", "n0", peer]).status.success());
    }
    eventually("the links to end", || lone.status()["peers"].as_array()?.is_empty().then_some(()));
    script.1.stdin.take().unwrap().write_all(b"cut\n").unwrap();
    assert!(eventually("redis-py", || script.1.try_wait().unwrap()).success());
}

/// go-redis sends a whole pipeline again if its first reply has a code that means "nothing was executed".
#[test]
fn a_pipeline_that_wrote_is_not_invited_to_repeat() {
    let mut fleet = balanced(1, "eventual");
    fleet.await_ready();
    fleet.nodes[2].end();
    let node = &fleet.nodes[0];
    let is_down = |key: &String| node.ask(&["GET", key]).text().starts_with("CLUSTERDOWN");
    let keys = || (0..100).map(|number| format!("key:{number}"));
    let (down, up) = (keys().find(is_down).unwrap(), keys().find(|it| !is_down(it)).unwrap());
    let mut client = node.client();
    for (second, code) in [("INCR", "ERR CLUSTERDOWN "), ("GET", "CLUSTERDOWN ")] {
        client.send(format!("INCR {down}\r\n{second} {up}\r\n").as_bytes());
        let replies = [(); 2].map(|()| client.reply().unwrap().text());
        assert!(replies[0].starts_with(code) && replies[1] == "1", "{replies:?}");
    }
}
