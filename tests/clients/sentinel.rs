//! Sentinel clients find a node, and another one after it is killed.

use std::process::Command;

use super::strong_cluster;
use crate::common::needs::{node_js, python};
use crate::common::{NodeProcess, Reply, eventually, succeed};

/// Arguments: `port:pid` of three nodes.
const REDIS_PY: &str = r#"
import os, signal, sys, time
from redis.exceptions import RedisError
from redis.sentinel import Sentinel

pids = dict(tuple(map(int, it.split(":"))) for it in sys.argv[1:])

def retry(call):
    deadline = time.monotonic() + 40
    while True:
        try:
            return call()
        except RedisError:
            assert time.monotonic() < deadline
            time.sleep(0.05)

for protocol in (2, 3):
    options = {"protocol": protocol}
    sentinel = Sentinel([("127.0.0.1", port) for port in pids], 2, options, **options)
    master = sentinel.master_for("mymaster")
    assert retry(lambda: master.set("k", protocol))
    assert int(retry(lambda: sentinel.slave_for("quorumor").get("k"))) == protocol
_, port = sentinel.discover_master("mymaster")
os.kill(pids[master.info("server")["tcp_port"]], signal.SIGKILL)
assert retry(lambda: master.get("k")) == b"3"
assert retry(lambda: master.set("k", "after"))
"#;

/// The same arguments. The client knows one node and learns of the others from it.
const IOREDIS: &str = r#"
const assert = require("assert");
const Redis = require("ioredis");
const pids = new Map(process.argv.slice(-3).map((it) => it.split(":").map(Number)));
const [first] = pids.keys();
const client = new Redis({
  sentinels: [{ host: "127.0.0.1", port: first }], name: "quorumor", maxRetriesPerRequest: null,
});
client.on("error", () => {});
const port = async () => Number(/tcp_port:(\d+)/.exec(await client.info("server"))[1]);
// Node.js would exit with 0 if a promise never settled.
process.exitCode = 1;
(async () => {
  await client.set("k", "before");
  const killed = await port();
  const closed = new Promise((resolve) => client.once("close", resolve));
  process.kill(pids.get(killed), "SIGKILL");
  await closed;
  let value;
  while (value === undefined) value = await client.get("k").catch(() => undefined);
  assert.equal(value, "before");
  assert.notEqual(await port(), killed);
  client.disconnect();
  process.exitCode = 0;
})();
"#;

/// The port that `asked` names as the master's.
fn master_port(asked: &NodeProcess) -> Reply {
    match asked.ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "quorumor"]) {
        Reply::List(mut address) => address.remove(1),
        other => panic!("not an address: {other:?}"),
    }
}

fn port(node: &NodeProcess) -> Reply {
    Reply::Bulk(node.resp.port().to_string())
}

fn await_sentinels(node: &NodeProcess, count: usize) {
    eventually("the other sentinels", || {
        let others = node.ask(&["SENTINEL", "SENTINELS", "mymaster"]);
        matches!(others, Reply::List(others) if others.len() == count).then_some(())
    });
}

fn fail_over(client: &mut Command) {
    let mut nodes = strong_cluster();
    for node in &nodes {
        await_sentinels(node, 2);
        eventually("readiness", || node.get("/ready").starts_with("HTTP/1.1 200").then_some(()));
    }
    succeed(client.args(nodes.iter().map(|node| format!("{}:{}", node.resp.port(), node.id()))));
    eventually("one node to have ended", || {
        (nodes.iter_mut().filter_map(NodeProcess::ended).count() == 1).then_some(())
    });
}

#[test]
fn redis_py_fails_over() {
    fail_over(python().args(["-c", REDIS_PY]));
}

#[test]
fn ioredis_fails_over() {
    fail_over(node_js().args(["-e", IOREDIS, "--"]));
}

/// A non-voter that is cut off from the only voter still has a link to a node that is not.
#[test]
fn a_node_without_a_quorum_names_a_ready_peer() {
    // With a profile, nothing is relayed.
    let flags = ["--consistency=strong", "--voters=1", "--allow-faults", "--profile=loopback"];
    let voter = NodeProcess::start_with("voter", &[], &flags);
    super::await_strong(&voter);
    let [ready, cut] =
        ["ready", "cut"].map(|name| NodeProcess::start_with(name, &[voter.listen], &flags));
    await_sentinels(&cut, 2);
    eventually("a ready node to name itself", || (master_port(&cut) == port(&cut)).then_some(()));
    let mut subscriber = cut.client();
    subscriber.ask(&["SUBSCRIBE", "+switch-master"]);
    let http = cut.http.to_string();
    succeed(super::quorumor().args(["link", "cut", "cut", "voter", "--http", &http]));
    let (old, new) = (cut.resp.port(), ready.resp.port());
    let switch = format!("message +switch-master quorumor 127.0.0.1 {old} 127.0.0.1 {new}");
    // The loss of the voter is announced too.
    while subscriber.reply().unwrap().text() != switch {}
    eventually("the other node to be named", || (master_port(&cut) == port(&ready)).then_some(()));
    let unknown = cut.ask(&["SENTINEL", "MASTER", "other"]);
    assert_eq!(unknown, Reply::Error("ERR No such master with that name".into()));
    assert_eq!(cut.ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other"]), Reply::Nothing);
    let quorum = ready.ask(&["SENTINEL", "CKQUORUM", "quorumor"]);
    assert!(matches!(&quorum, Reply::Simple(text) if text.starts_with("OK")), "{quorum:?}");
}
