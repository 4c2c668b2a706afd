//! Clusters of either store, with their replication lag and their memory.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use quorumor::types::Durability;

use crate::common::bench::{Quorumor, Server};
use crate::common::servers::{STRONG, await_replication, primary};
use crate::common::{Client, Reply, eventually};

/// How long a node may take to catch up, restart or join.
const CATCH_UP_MAX: Duration = Duration::from_secs(1800);
const LAG_POLL: Duration = Duration::from_micros(200);
/// How long new nodes take to finish telling each other who is there.
pub(crate) const SETTLING: Duration = Duration::from_secs(3);

/// A store in one of its modes, with the path of its program.
#[derive(Clone, Copy)]
pub(crate) enum System<'a> {
    Eventual(&'a str),
    /// Another build, in eventual mode.
    Beside(&'a str),
    Strong(&'a str),
    Valkey(&'a str),
    /// With TLS between the nodes.
    ValkeyTls(&'a str),
}

pub(crate) struct Cluster {
    /// The first takes the writes, and is the primary if there is one.
    pub(crate) servers: Vec<Server>,
    /// Whether a write can become visible before earlier ones.
    reorders: bool,
}

impl System<'_> {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Eventual(_) => "Quorumor",
            Self::Beside(_) => "Other build",
            Self::Strong(_) => "Quorumor, strong mode",
            Self::Valkey(_) => "Valkey",
            Self::ValkeyTls(_) => "Valkey, TLS",
        }
    }

    /// Starts nodes in memory, and waits until they replicate.
    pub(crate) fn start(self, size: usize) -> Cluster {
        self.start_with(size, Durability::None)
    }

    pub(crate) fn start_with(self, size: usize, durability: Durability) -> Cluster {
        let servers = match self {
            Self::Eventual(binary) | Self::Beside(binary) => {
                let flags = format!("--durability {durability} --conditional-writes local");
                Quorumor::start(binary, size, &flags).servers
            }
            Self::Strong(binary) => {
                let flags = format!("--durability {durability} {}", STRONG.join(" "));
                let mut servers = Quorumor::start(binary, size, &flags).servers;
                await_replication(&servers.iter().map(|it| it.redis).collect::<Vec<_>>());
                let primary = primary(&servers, |server| server.json("/status"));
                servers.swap(0, primary);
                servers
            }
            Self::Valkey(binary) => valkey(binary, size, false, durability),
            Self::ValkeyTls(binary) => valkey(binary, size, true, durability),
        };
        let cluster =
            Cluster { servers, reorders: matches!(self, Self::Eventual(_) | Self::Beside(_)) };
        cluster.lag_after(|_| ());
        cluster
    }
}

/// A primary and its replicas. Without a limit on their buffers, a replica that lags is not made to resync.
fn valkey(binary: &str, size: usize, has_tls: bool, durability: Durability) -> Vec<Server> {
    let (folder, tls_port) = (tempfile::tempdir().unwrap(), crate::common::free_port());
    let (pem, made) =
        (folder.path().join("tls.pem"), rcgen::generate_simple_self_signed([]).unwrap());
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let mut servers: Vec<Server> = Vec::new();
    for _ in 0..size {
        servers.push(Server::start(|redis, _, _| {
            let mut command = Command::new(binary);
            command.args(["--bind", "127.0.0.1", "--port", &redis.port().to_string()]);
            command.args(["--save", "", "--repl-diskless-sync-delay", "0"]);
            command.args(["--client-output-buffer-limit", "replica", "0", "0", "0"]);
            if let Some(first) = servers.first() {
                let port = if has_tls { tls_port } else { first.redis.port() };
                command.args(["--replicaof", "127.0.0.1", &port.to_string()]);
            } else if has_tls {
                command.args(["--tls-port", &tls_port.to_string()]);
            }
            if durability != Durability::None {
                // Like Quorumor's peers, the replicas sync once a second.
                let syncs_first = durability == Durability::Always && servers.is_empty();
                let when = if syncs_first { "always" } else { "everysec" };
                command.args(["--appendonly", "yes", "--appendfsync", when]);
            }
            if has_tls {
                command.args(["--tls-replication", "yes"]);
                for flag in ["--tls-cert-file", "--tls-key-file", "--tls-ca-cert-file"] {
                    command.arg(flag).arg(&pem);
                }
            }
            command
        }));
    }
    let (mut client, replicas) = (Client::connect(servers[0].redis), size - 1);
    eventually("all replicas", || {
        client.ask(&["SET", "marker", "ready"]);
        let reply = client.ask(&["WAIT", &replicas.to_string(), "100"]);
        (reply == Reply::Integer(replicas as i64)).then_some(())
    });
    servers
}

impl Cluster {
    pub(crate) fn written(&self) -> &Server {
        &self.servers[0]
    }

    /// Runs a load, and returns how long every node then takes to hold its writes.
    pub(crate) fn lag_after<T>(&self, load: impl FnOnce(&Server) -> T) -> (T, Duration) {
        let connect = |it: &Server| Client::connect_within(it.redis, CATCH_UP_MAX).unwrap();
        let mut clients: Vec<_> = self.servers.iter().map(connect).collect();
        let (writer, readers) = clients.split_first_mut().unwrap();
        let value = fastrand::u64(..).to_string();
        let result = load(self.written());

        let start = Instant::now();
        poll("a marker to be accepted", LAG_POLL, || {
            matches!(writer.ask(&["SET", "marker", &value]), Reply::Simple(_))
        });
        let expected = Reply::Bulk(value);
        for reader in readers.iter_mut() {
            poll("a marker to arrive", LAG_POLL, || reader.ask(&["GET", "marker"]) == expected);
        }

        if !self.reorders {
            return (result, start.elapsed());
        }
        // A marker overtakes pushes that were dropped.
        let Reply::Bulk(stamp) = writer.ask(&["QUORUMOR.STAMP"]) else {
            panic!("the marker has no stamp");
        };
        for reader in readers {
            poll("the writes before a marker", LAG_POLL, || {
                reader.ask(&["QUORUMOR.WAITFOR", &stamp, "1000"]) == Reply::Integer(1)
            });
        }
        (result, start.elapsed())
    }

    /// The node with the most resident memory.
    pub(crate) fn fullest(&self) -> &Server {
        self.servers.iter().max_by_key(|server| resident(server)).unwrap()
    }
}

/// Like `eventually`, for waits that are timed and may be long.
pub(crate) fn poll(what: &str, interval: Duration, mut is_done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < CATCH_UP_MAX, "waited {CATCH_UP_MAX:?} in vain for {what}");
        thread::sleep(interval);
    }
}

/// Resident memory in bytes.
pub(crate) fn resident(server: &Server) -> u64 {
    kernel_bytes(&format!("/proc/{}/status", server.id()), "VmRSS:")
}

/// What the server counts against its memory limit, in bytes.
pub(crate) fn used_memory(server: &Server) -> u64 {
    match server.ask("INFO memory") {
        Reply::Bulk(text) => field(&text, "used_memory:"),
        other => panic!("INFO memory: {other:?}"),
    }
}

/// A size that a file in `/proc` gives in KiB.
pub(crate) fn kernel_bytes(file: &str, name: &str) -> u64 {
    1024 * field(&fs::read_to_string(file).unwrap_or_else(|error| panic!("{file}: {error}")), name)
}

fn field(text: &str, name: &str) -> u64 {
    let number = |line: &str| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok();
    text.lines().find_map(number).unwrap_or_else(|| panic!("no {name} in {text}"))
}

pub(crate) fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

pub(crate) fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

pub(crate) fn microseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}
