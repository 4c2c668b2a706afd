//! The benchmarks' clusters of Quorumor and Valkey processes, which run until dropped and keep no output.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use super::{Client, Reply, eventually, free_port, http_get};

pub(crate) struct Server {
    child: Child,
    command: Command,
    pub(crate) redis: SocketAddr,
    pub(crate) http: SocketAddr,
    /// Where its peers connect.
    pub(crate) peers: SocketAddr,
    _folder: tempfile::TempDir,
}

pub(crate) struct Quorumor {
    pub(crate) servers: Vec<Server>,
    binary: String,
    flags: String,
}

impl Server {
    /// Runs the command made for three free addresses: of clients, of HTTP and of peers.
    pub(crate) fn start(
        command: impl FnOnce(SocketAddr, SocketAddr, SocketAddr) -> Command,
    ) -> Self {
        let [redis, http, peers] =
            [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let (folder, mut command) =
            (tempfile::tempdir().expect("a temporary folder"), command(redis, http, peers));
        command
            .current_dir(&folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let server = Self { child, command, redis, http, peers, _folder: folder };
        eventually("a server to listen", || Client::try_connect(redis).ok());
        server
    }

    pub(crate) fn kill(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Starts it in the same folder after a kill, and does not wait for it to listen.
    pub(crate) fn start_again(&mut self) {
        self.child = self.command.spawn().expect("it has started before");
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Requests per second in one test of redis-benchmark.
    pub(crate) fn rate(&self, load: &str, flags: &[&str]) -> f64 {
        let mut command = Command::new("redis-benchmark");
        command.args(["--csv", "-p", &self.redis.port().to_string()]);
        command.args(load.split(' ')).args(flags).stderr(Stdio::inherit());
        let output = command.output().expect("redis-benchmark is installed");
        let text = String::from_utf8(output.stdout).expect("text");
        let rate = |row: &str| row.split(',').nth(1)?.trim_matches('"').parse().ok();
        text.lines().find_map(rate).unwrap_or_else(|| panic!("{load}: {text}"))
    }

    pub(crate) fn ask(&self, request: &str) -> Reply {
        Client::connect(self.redis).ask(&request.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn json(&self, path: &str) -> Value {
        eventually("the HTTP listener", || std::net::TcpStream::connect(self.http).ok());
        let response = http_get(self.http, path);
        serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Quorumor {
    /// Starts nodes and waits until they are linked and no shard moves.
    pub(crate) fn start(binary: &str, size: usize, flags: &str) -> Self {
        let mut cluster =
            Self { servers: Vec::new(), binary: binary.to_owned(), flags: flags.to_owned() };
        (0..size).for_each(|_| cluster.add());
        cluster.settle();
        cluster
    }

    pub(crate) fn add(&mut self) {
        self.servers.push(Server::start(|redis, http, peers| {
            let mut command = Command::new(&self.binary);
            let own = format!(
                "node --name n{} --resp {redis} --http {http} --listen {peers}",
                self.servers.len()
            );
            command.args(own.split(' ').chain(self.flags.split(' ')));
            command.args(self.servers.first().map(|first| format!("--peer={}", first.peers)));
            command
        }));
    }

    pub(crate) fn settle(&self) {
        let size = self.servers.len();
        for server in &self.servers {
            eventually("a full mesh", || {
                (server.json("/status")["peers"].as_array()?.len() == size - 1).then_some(())
            });
            if self.flags.contains("--shards") {
                eventually("the shards to come to rest", || {
                    let shards = server.json("/shards");
                    (shards["at_rest"] == true && shards["nodes"].as_array()?.len() == size)
                        .then_some(())
                });
            }
        }
    }

    /// A figure of each node's status.
    pub(crate) fn each(&self, figure: impl Fn(&Value) -> Option<f64>) -> Vec<f64> {
        self.servers
            .iter()
            .map(|server| figure(&server.json("/status")).expect("a figure"))
            .collect()
    }

    /// The `messages` or `bytes` of one kind that all nodes have sent.
    pub(crate) fn sent(&self, kind: &str, unit: &str) -> f64 {
        let of = |status: &Value| {
            status["sent"].as_array()?.iter().find(|it| it["kind"] == kind)?[unit].as_f64()
        };
        self.each(of).iter().sum()
    }
}

/// A Valkey Cluster in memory, with three copies of each primary's slots.
pub(crate) fn valkey(binary: &str, primaries: usize) -> Vec<Server> {
    let start = |_| {
        Server::start(|redis, _, bus| {
            let mut command = Command::new(binary);
            let ports = format!("--port {} --cluster-port {}", redis.port(), bus.port());
            command.args(ports.split(' ')).args(["--bind", "127.0.0.1", "--save", ""]);
            command.args(["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"]);
            command
        })
    };
    let servers: Vec<_> = (0..3 * primaries).map(start).collect();
    let text = |server: &Server, request| match server.ask(request) {
        Reply::Bulk(text) => text,
        other => panic!("{request}: {other:?}"),
    };
    for (at, server) in servers.iter().enumerate() {
        servers[0].ask(&format!(
            "CLUSTER MEET 127.0.0.1 {} {}",
            server.redis.port(),
            server.peers.port()
        ));
        if at < primaries {
            let first = |at: usize| at * 16_384 / primaries;
            server.ask(&format!("CLUSTER ADDSLOTSRANGE {} {}", first(at), first(at + 1) - 1));
        }
    }
    for (at, server) in servers.iter().enumerate().skip(primaries) {
        let follow =
            format!("CLUSTER REPLICATE {}", text(&servers[at % primaries], "CLUSTER MYID"));
        eventually("a replica", || (!matches!(server.ask(&follow), Reply::Error(_))).then_some(()));
        eventually("its link", || {
            text(server, "INFO replication").contains("link_status:up").then_some(())
        });
    }
    for server in &servers {
        let has_replicas =
            || text(server, "CLUSTER NODES").matches("slave").count() == 2 * primaries;
        eventually("the cluster", || {
            (text(server, "CLUSTER INFO").contains("state:ok") && has_replicas()).then_some(())
        });
    }
    servers
}
