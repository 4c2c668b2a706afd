//! A cluster in either layout on fixed loopback ports, so that nodes can restart.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{
    Client, Finished, Launch, NodeProcess, PROGRAM, Reply, eventually, finish, free_port, quorumor,
};

pub(crate) struct Fleet {
    pub(crate) nodes: Vec<NodeProcess>,
    flags: Vec<String>,
    environment: Vec<(String, String)>,
    program: PathBuf,
}

impl Fleet {
    /// Starts `size` nodes named `n0`, `n1`, … with the same flags, and waits until all shards serve.
    pub(crate) fn start(size: usize, flags: &[&str]) -> Self {
        Self::start_program(PROGRAM.as_ref(), size, flags)
    }

    /// The same with another build of the program.
    pub(crate) fn start_program(program: &Path, size: usize, flags: &[&str]) -> Self {
        Self::launch(program, size, flags, &[])
    }

    /// The same with environment variables.
    pub(crate) fn launch(
        program: &Path,
        size: usize,
        flags: &[&str],
        environment: &[(&str, &str)],
    ) -> Self {
        let environment =
            environment.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let mut fleet = Self { nodes: Vec::new(), flags, environment, program: program.to_owned() };
        (0..size).for_each(|_| fleet.add());
        fleet.await_serving();
        fleet
    }

    /// Starts one more node, which is told of all earlier ones.
    pub(crate) fn add(&mut self) {
        let name = format!("n{}", self.nodes.len());
        let own = |flag| format!("--{flag}=127.0.0.1:{}", free_port());
        let mut arguments = vec![own("listen"), own("resp"), own("http")];
        arguments.extend(self.nodes.iter().map(|node| format!("--peer={}", node.listen)));
        arguments.extend(self.flags.clone());
        let environment = self.environment.clone();
        let mut node =
            NodeProcess::prepare(Launch { name, arguments, environment, ..Launch::default() });
        node.program.clone_from(&self.program);
        node.start_again(&[]);
        self.nodes.push(node);
    }

    /// Waits until the cluster consists of these nodes, no move is running or due, and all shards serve.
    pub(crate) fn await_rest(&self) {
        let asked = format!("{}/shards", self.nodes[0].http);
        eventually(&format!("{asked} to be at rest"), || {
            let status = get_json(&self.nodes[0], "/shards?within=1s");
            let all = |list: &str, field: &str| {
                status[list].as_array().unwrap().iter().all(|it| it[field] == true)
            };
            let is_complete = status["nodes"].as_array().unwrap().len() == self.nodes.len();
            let is_serving = all("nodes", "up") && all("shards", "available");
            (status["at_rest"] == true && is_complete && is_serving).then_some(())
        });
    }

    /// Waits until `/ready` succeeds at every node.
    pub(crate) fn await_ready(&self) {
        for node in &self.nodes {
            let what = format!("{} to be ready", node.name());
            eventually(&what, || node.get("/ready").starts_with("HTTP/1.1 200").then_some(()));
        }
    }

    /// The index of another node that shares a shard with the node at index `at`.
    pub(crate) fn partner_of(&self, at: usize) -> usize {
        let status = shards(&self.nodes[at]);
        let holds = |shard: &Value, at: usize| {
            let mut replicas = shard["replicas"].as_array().unwrap().iter();
            replicas.any(|replica| replica["name"] == self.nodes[at].name())
        };
        let own = status["shards"].as_array().unwrap().iter().find(|it| holds(it, at)).unwrap();
        (0..self.nodes.len()).rfind(|other| *other != at && holds(own, *other)).unwrap()
    }

    /// Waits until every node reaches every shard.
    pub(crate) fn await_serving(&self) {
        for node in &self.nodes {
            eventually("all shards to serve", || {
                matches!(node.ask(&["DBSIZE"]), Reply::Integer(_)).then_some(())
            });
        }
    }
}

/// Runs a client command against a node.
pub(crate) fn command(node: &NodeProcess, arguments: &[&str]) -> Finished {
    finish(quorumor().args(arguments).arg(format!("--http={}", node.http)))
}

/// Runs a client command that must succeed, and returns its output.
pub(crate) fn run(node: &NodeProcess, arguments: &[&str]) -> String {
    let finished = command(node, arguments);
    assert!(finished.status.success(), "{arguments:?}: {}{}", finished.stdout, finished.stderr);
    finished.stdout
}

/// Repeats `quorumor mode` until it succeeds. It fails while the members disagree on who is up.
pub(crate) fn switch(node: &NodeProcess, arguments: &[&str]) {
    eventually(&format!("mode {arguments:?}"), || {
        command(node, &[&["mode"], arguments].concat()).status.success().then_some(())
    });
}

/// Waits until the node is in `mode` and serves all shards.
pub(crate) fn await_mode(node: &NodeProcess, mode: &str) {
    eventually(&format!("{} to serve in {mode} mode", node.name()), || {
        let serves = || matches!(node.ask(&["DBSIZE"]), Reply::Integer(_));
        (node.status()["consistency"] == mode && serves()).then_some(())
    });
}

/// Waits until the node and all its replicas use the highest wire level that it speaks.
pub(crate) fn await_highest_level(node: &NodeProcess) {
    eventually(&format!("the highest wire level at {}", node.name()), || {
        let wire = &node.status()["wire"];
        let mut all = wire["shards"].as_array().into_iter().flatten().chain([wire]);
        all.all(|it| it["level"] == wire["max"]).then_some(())
    });
}

/// Runs `quorumor leave` on another thread, and returns once the node is draining.
pub(crate) fn start_leave(node: &NodeProcess) -> std::thread::JoinHandle<Finished> {
    let address = node.http.to_string();
    let leave = std::thread::spawn(move || finish(quorumor().args(["leave", &address])));
    let has_begun = eventually("the drain to begin", || {
        let has_begun = shards(node)["nodes"].as_array()?.iter().any(|it| it["leaving"] == true);
        (has_begun || leave.is_finished()).then_some(has_begun)
    });
    assert!(has_begun, "leave has ended: {}", leave.join().unwrap().stderr);
    leave
}

/// Checks that `node` returns what [`load`] has set.
pub(crate) fn assert_loaded(node: &NodeProcess, numbers: std::ops::Range<usize>) {
    let keys: Vec<_> = numbers.clone().map(|n| format!("key:{n}")).collect();
    let request: Vec<_> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let values = numbers.map(|n| Reply::Bulk(n.to_string())).collect();
    assert_eq!(node.ask(&request), Reply::List(values), "at {}", node.name());
}

/// The node's `/shards`.
pub(crate) fn shards(node: &NodeProcess) -> Value {
    get_json(node, "/shards")
}

fn get_json(node: &NodeProcess, path: &str) -> Value {
    let response = node.get(path);
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    serde_json::from_str(body).unwrap_or_else(|error| panic!("{response}: {error}"))
}

/// Sets `key:N` to `N` for each number, in pipelines.
pub(crate) fn load(node: &NodeProcess, numbers: std::ops::Range<usize>) {
    pipeline(node, numbers.map(|n| format!("SET key:{n} {n}")));
}

/// Sends commands that must succeed, in pipelines.
pub(crate) fn pipeline(node: &NodeProcess, commands: impl Iterator<Item = String>) {
    let mut client = Client::connect(node.resp);
    for chunk in commands.collect::<Vec<_>>().chunks(500) {
        let requests: String = chunk.iter().map(|command| format!("{command}\r\n")).collect();
        client.send(requests.as_bytes());
        for _ in chunk {
            let reply = client.reply().unwrap();
            assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        }
    }
}

/// Waits until the node has `count` voters, all of them up.
pub(crate) fn await_voters(node: &NodeProcess, count: usize) {
    eventually(&format!("{count} voters"), || {
        let status = node.status();
        let voters = status["strong"]["voters"].as_array()?;
        let all_vote = voters.iter().all(|it| it["up"] == true && it["joins"] == false);
        (voters.len() == count && all_vote).then_some(())
    });
}
