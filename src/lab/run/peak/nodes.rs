//! Starts and queries the cluster of a `compare --peak` run: `quorumor node` processes on loopback, without disks. They
//! end with this process, however it ends.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::clients::{connect, describe_error, node_name};
use crate::lab::error::LINKING_TIME_MAX;
use crate::lab::plan::config::Consistency;
use crate::lab::plan::peak::{DURABILITY, Routes, Setup};
use crate::protocol::model::config::VOTERS_DEFAULT;
use crate::server::ShardsStatus;
use crate::system::ProcessGroup;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The nodes' processes and addresses, by node number.
pub(super) struct Nodes {
    group: ProcessGroup,
    folder: PathBuf,
    processes: Vec<Child>,
    addresses: Vec<Addresses>,
}

/// The contents of a node's `--ready-file`, which the node writes once it listens.
#[derive(Deserialize)]
struct Addresses {
    listen: SocketAddr,
    resp: SocketAddr,
    http: SocketAddr,
}

impl Nodes {
    /// Creates an empty cluster. Its nodes will keep their ready files and error output in `folder`.
    pub(super) fn new(folder: &Path) -> io::Result<Self> {
        let (group, folder) = (ProcessGroup::with_folder(folder)?, folder.to_owned());
        Ok(Self { group, folder, processes: Vec::new(), addresses: Vec::new() })
    }

    /// Starts the nodes, and waits until all serve and no shard moves. Returns which nodes hold each shard.
    pub(super) fn start(&mut self, setup: &Setup) -> Result<Routes, String> {
        // Start one node at a time, because each is given the addresses of those before it.
        for node in 0..setup.nodes {
            self.spawn(setup, &node_name(node))
                .map_err(|error| format!("cannot start a node: {error}"))?;
            let file = self.folder.join(node_name(node)).with_extension("json");
            let ready =
                self.poll_during_start(|_| serde_json::from_slice(&fs::read(&file).ok()?).ok())?;
            self.addresses.push(ready);
        }
        for node in 0..setup.nodes {
            self.poll_during_start(|nodes| {
                let status: Value = nodes.http_get(node, "/status").ok()?;
                let is_ready = status["peers"].as_array()?.len() + 1 == setup.nodes
                    && status["consistency"] == setup.consistency.to_string().as_str()
                    && status["verdict"]["service"] == "normal";
                is_ready.then_some(())
            })?;
        }
        let layout = setup.layout.layout();
        let replicas = match layout {
            Some(_) => self.poll_during_start(Self::settled_replicas)?,
            None => vec![(0..setup.nodes).collect()],
        };
        Ok(Routes { layout, replicas })
    }

    pub(super) fn redis_addresses(&self) -> Vec<SocketAddr> {
        self.addresses.iter().map(|it| it.resp).collect()
    }

    /// Waits until each node agrees with all other replicas of its shards. Returns `false` if `deadline` passes first.
    pub(super) fn await_agreement(&self, deadline: Instant) -> Result<bool, String> {
        // A node without peers never reports agreement.
        if self.addresses.len() == 1 {
            return Ok(true);
        }
        for node in 0..self.addresses.len() {
            while !is_unanimous(
                &self.http_get(node, "/agreement?within=250ms").map_err(describe_error(node))?,
            ) {
                if Instant::now() >= deadline {
                    return Ok(false);
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(true)
    }

    pub(super) fn process_ids(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().map(Child::id)
    }

    /// Fails if a node's process has ended. The error includes the last line of that node's error output.
    pub(super) fn check_running(&mut self) -> Result<(), String> {
        for (node, process) in self.processes.iter_mut().enumerate() {
            if let Ok(Some(status)) = process.try_wait() {
                let output =
                    fs::read_to_string(self.folder.join(node_name(node))).unwrap_or_default();
                let last = output.lines().last().map(|it| format!("\n{it}")).unwrap_or_default();
                return Err(format!("{} ended with {status}{last}", node_name(node)));
            }
        }
        Ok(())
    }

    fn spawn(&mut self, setup: &Setup, name: &str) -> io::Result<()> {
        let Setup { consistency, threads, nodes, .. } = *setup;
        let mut flags = format!(
            "node --name {name} --ready-file {name}.json --discovery off --durability {DURABILITY} --listen 127.0.0.1:0 \
             --resp 127.0.0.1:0 --http 127.0.0.1:0 --consistency {consistency} --threads {threads}"
        );
        flags.extend(self.addresses.iter().map(|it| format!(" --peer {}", it.listen)));
        if let Some(layout) = setup.layout.layout() {
            flags += &format!(" --shards {} --replicas {}", layout.shards(), layout.replicas());
        } else if consistency == Consistency::Strong {
            flags += &format!(" --voters {}", nodes.min(VOTERS_DEFAULT));
        }
        let mut command = self.group.command(env::current_exe()?);
        // Settings in the user's environment could make the node join a real cluster, so remove them.
        for (variable, _) in env::vars_os() {
            if variable.to_string_lossy().to_uppercase().starts_with("QUORUMOR_") {
                command.env_remove(variable);
            }
        }
        command.args(flags.split(' ')).current_dir(&self.folder).env("RUST_LOG", "error");
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let process = command.stderr(File::create(self.folder.join(name))?).spawn()?;
        // Keep the process even if it cannot join the group, so that `drop` kills it.
        let adopted = self.group.adopt(process.id());
        self.processes.push(process);
        adopted
    }

    /// Polls until `poll` returns a value. Fails if a node ends first, or if that takes too long.
    fn poll_during_start<T>(&mut self, poll: impl Fn(&Self) -> Option<T>) -> Result<T, String> {
        let start = Instant::now();
        while start.elapsed() < LINKING_TIME_MAX {
            self.check_running()?;
            if let Some(answer) = poll(self) {
                return Ok(answer);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(format!(
            "the cluster did not form within {LINKING_TIME_MAX:?}: lower --nodes or --shards"
        ))
    }

    /// Returns the node numbers of each shard's replicas, or `None` until all nodes have joined and no shard moves.
    fn settled_replicas(&self) -> Option<Vec<Vec<usize>>> {
        let size = self.addresses.len();
        let status = self.http_get(0, "/shards").ok().filter(ShardsStatus::is_settled)?;
        let replicas: Vec<Vec<usize>> = Vec::from_iter(status.shards.iter().map(|shard| {
            let has_replica = |node: &usize| {
                shard.replicas.iter().any(|replica| replica.name == node_name(*node))
            };
            (0..size).filter(has_replica).collect()
        }));
        let is_complete = status.nodes.len() == size && !replicas.iter().any(Vec::is_empty);
        is_complete.then_some(replicas)
    }

    /// Requests `path` from a node's HTTP listener, and parses the body as JSON.
    fn http_get<T: DeserializeOwned>(&self, node: usize, path: &str) -> io::Result<T> {
        let address = self.addresses[node].http;
        let (mut stream, mut response) = (connect(address)?, String::new());
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut response)?;
        Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?)
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // Ignore errors, because the process may have ended already.
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}

/// Whether all peers are reachable and agree. `converged` alone covers only the peers that are up.
fn is_unanimous(agreement: &Value) -> bool {
    agreement["converged"] == true && agreement["unreachable"].as_array().is_some_and(Vec::is_empty)
}
