//! The model of a cluster: one `redis-server` that gets every acknowledged write.
//!
//! It is exact for histories whose merged result is that of the order in which the test sends the writes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use crate::common::servers::RedisServer;
use crate::common::{Client, NodeProcess, PATIENCE, Reply, eventually};

/// The errors after which a command has certainly not run.
const REFUSALS: [&str; 4] = ["NOQUORUM", "SWITCHING", "BUSY", "TRYAGAIN"];

const DATABASES: [&str; 2] = ["0", "3"];

pub(super) struct Model(RedisServer);

impl Model {
    pub(super) fn start() -> Self {
        Self(RedisServer::start(&[]))
    }

    pub(super) fn client(&self) -> Client {
        Client::connect(self.0.address)
    }

    /// Sends commands, separated by semicolons, to the node and to the model.
    pub(super) fn write(&self, node: &NodeProcess, commands: &str) {
        for mut client in [node.client(), self.client()] {
            for command in commands.split(';') {
                ask(&mut client, command);
            }
        }
    }

    /// Waits until each node has the model's keys, values and expiry times.
    pub(super) fn await_equal(&self, nodes: &[NodeProcess]) {
        for node in nodes {
            let deadline = Instant::now() + PATIENCE * 3 / 4;
            eventually("the model's data", || {
                let (held, wanted) = (dump(node.resp)?, dump(self.0.address)?);
                assert!(
                    held == wanted || Instant::now() < deadline,
                    "{} has {:#?}\nand the model has {:#?}",
                    node.name(),
                    &held - &wanted,
                    &wanted - &held,
                );
                (held == wanted).then_some(())
            });
        }
    }
}

/// Repeats a command while it is refused. Panics on any other error.
pub(super) fn ask(client: &mut Client, command: &str) -> Reply {
    let words: Vec<_> = command.split_whitespace().collect();
    eventually(command, || match client.ask(&words) {
        Reply::Error(error) if REFUSALS.iter().any(|it| error.starts_with(it)) => None,
        Reply::Error(error) => panic!("{command}: {error}"),
        reply => Some(reply),
    })
}

/// The elements of an array reply.
pub(super) fn texts(reply: Reply) -> Option<Vec<String>> {
    let Reply::List(all) = reply else { return None };
    Some(all.into_iter().map(Reply::text).collect())
}

/// One line per key, or `None` if a read fails.
fn dump(server: SocketAddr) -> Option<BTreeSet<String>> {
    let (mut client, mut lines) = (Client::connect(server), BTreeSet::new());
    for database in DATABASES {
        client.ask(&["SELECT", database]);
        for key in texts(client.ask(&["KEYS", "*"]))? {
            let [kind, expiry] = ["TYPE", "PEXPIRETIME"].map(|it| client.ask(&[it, &key]).text());
            let value = value(&mut client, &key, &kind)?.join(" ");
            lines.insert(format!("{database} {kind} {key} = {value}, expiry {expiry}"));
        }
    }
    Some(lines)
}

fn value(client: &mut Client, key: &str, kind: &str) -> Option<Vec<String>> {
    let request: &[&str] = match kind {
        // The bytes of a HyperLogLog are not text.
        "string" if key.starts_with("hll") => {
            return Some(vec![client.ask(&["PFCOUNT", key]).text()]);
        }
        "string" => &["MGET", key],
        "hash" => &["HGETALL", key],
        "set" => &["SMEMBERS", key],
        "list" => &["LRANGE", key, "0", "-1"],
        "zset" => &["ZRANGE", key, "0", "-1", "WITHSCORES"],
        _ => &["XRANGE", key, "-", "+"],
    };
    let mut items = texts(client.ask(request))?;
    match kind {
        "hash" => {
            items = items.chunks(2).map(|pair| pair.join("=")).collect();
            items.sort();
        }
        "set" => items.sort(),
        // Concurrent pushes may interleave, so elements named `WRITER:...` keep only their writer's order.
        "list" => items.sort_by_key(|it| it.split_once(':').map(|(writer, _)| writer.to_owned())),
        _ => {}
    }
    Some(items)
}
