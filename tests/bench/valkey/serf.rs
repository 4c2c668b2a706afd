//! Serf agents on loopback, and as much of their MessagePack RPC as sends and streams user events.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::common::bench::Server;
use crate::common::{PATIENCE, eventually};

pub(crate) struct Rpc {
    stream: BufReader<TcpStream>,
    sequence: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Event {
    name: String,
}

/// Starts agents with the LAN profile, and waits until all know each other and have gossiped their joins.
/// An agent's RPC listens at the client address.
pub(crate) fn start(binary: &str, size: usize) -> Vec<Server> {
    let mut agents: Vec<Server> = Vec::new();
    for at in 0..size {
        agents.push(Server::start(|rpc, _, peers| {
            let mut command = Command::new(binary);
            let flags = format!("agent -profile=lan -node=n{at} -bind={peers} -rpc-addr={rpc}");
            command.args(flags.split(' '));
            command.args(agents.first().map(|first| format!("-join={}", first.peers)));
            command
        }));
    }
    for agent in &agents {
        let mut rpc = Rpc::connect(agent);
        eventually("Serf's agents to settle", || {
            rpc.call("stats", None);
            let stats = &rpc.read::<Value>().expect("statistics")["serf"];
            let members: usize = stats["members"].as_str()?.parse().ok()?;
            (members == size && stats["intent_queue"] == "0").then_some(())
        });
    }
    agents
}

impl Rpc {
    pub(crate) fn connect(agent: &Server) -> Self {
        let stream = TcpStream::connect(agent.redis).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut rpc = Self { stream: BufReader::new(stream), sequence: 0 };
        rpc.call("handshake", Some(json!({ "Version": 1 })));
        rpc
    }

    pub(crate) fn publish(&mut self, name: &str) {
        self.call("event", Some(json!({ "Name": name, "Payload": "1", "Coalesce": false })));
    }

    pub(crate) fn subscribe(&mut self) {
        self.call("stream", Some(json!({ "Type": "user" })));
    }

    /// The name of the next user event, or `None` once the agent is gone.
    pub(crate) fn next_event(&mut self) -> Option<String> {
        let _header: Value = self.read()?;
        self.read().map(|event: Event| event.name)
    }

    /// Sends a request, and reads the header of its reply.
    fn call(&mut self, command: &str, body: Option<Value>) {
        self.sequence += 1;
        let header = json!({ "Command": command, "Seq": self.sequence });
        let parts = [header].into_iter().chain(body);
        let bytes: Vec<_> = parts.flat_map(|part| rmp_serde::to_vec(&part).unwrap()).collect();
        self.stream.get_mut().write_all(&bytes).unwrap();
        assert_eq!(self.read::<Value>().expect("a reply")["Error"], "", "Serf refused {command}");
    }

    fn read<T: DeserializeOwned>(&mut self) -> Option<T> {
        rmp_serde::from_read(&mut self.stream).ok()
    }
}
