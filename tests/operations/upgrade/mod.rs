//! Rolling upgrades of real nodes. Here a release is simulated by the wire levels that a node claims;
//! `released` runs the previous release itself.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod absences;
mod conflicts;
mod cutoffs;
mod deadlines;
mod released;
mod stopped;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_std::task::{block_on, sleep, spawn};
use quorumor::net::NodeIdentity;
use quorumor::protocol::operation::Mode;
use quorumor::server::{Layout, Node, NodeConfig, StartError, StorageConfig};
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(60);
/// The highest levels of the previous release and of this build.
const OLD_LEVEL: u8 = 31;
const NEW_LEVEL: u8 = 32;
const OLD: (u8, u8) = (OLD_LEVEL, OLD_LEVEL);
const NEW: (u8, u8) = (OLD_LEVEL, NEW_LEVEL);

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// The wire levels that a node claims, and its `--wire-level`.
#[derive(Clone, Copy)]
struct Release((u8, u8), Option<u8>);

impl Release {
    async fn start(self, mut config: NodeConfig) -> Result<Node, StartError> {
        (config.simulated_wire_levels, config.wire_level) = (Some(self.0), self.1);
        Node::start(config).await
    }
}

/// Three durable members, and the keys of the writes that they have acknowledged.
struct Cluster {
    mode: Mode,
    folder: TempDir,
    nodes: Mutex<[Option<Node>; 3]>,
    acknowledged: Mutex<Vec<String>>,
}

impl Cluster {
    async fn new(mode: Mode, levels: (u8, u8), held_at: Option<u8>) -> Arc<Self> {
        let (folder, nodes, acknowledged) =
            (tempfile::tempdir().unwrap(), Mutex::default(), Mutex::default());
        let cluster = Self { mode, folder, nodes, acknowledged };
        for at in 0..3 {
            cluster.start(at, Release(levels, held_at)).await.unwrap();
        }
        cluster.settle().await;
        Arc::new(cluster)
    }

    fn running(&self) -> Vec<Node> {
        self.nodes.lock().unwrap().iter().flatten().cloned().collect()
    }

    fn config(&self, name: &str) -> NodeConfig {
        let mut config = NodeConfig::new(name, NodeIdentity::fresh().unwrap());
        config.peers = self.running().iter().map(Node::address).collect();
        (config.consistency, config.voters, config.expects_peers) = (self.mode, 3, true);
        config.interval = Duration::from_millis(100);
        config
    }

    async fn start(&self, at: usize, release: Release) -> Result<(), StartError> {
        let mut config = self.config(&format!("node-{at}"));
        config.storage = Some(StorageConfig::new(self.folder.path().join(&config.name)));
        let deadline = Instant::now() + DEADLINE;
        loop {
            match release.start(config.clone()).await {
                // A write in progress may still hold the closed node, and with it the directory.
                Err(StartError::Storage(_)) if Instant::now() < deadline => {
                    sleep(Duration::from_millis(10)).await;
                }
                started => {
                    self.nodes.lock().unwrap()[at] = Some(started?);
                    return Ok(());
                }
            }
        }
    }

    async fn stop(&self, at: usize) {
        let node = self.nodes.lock().unwrap()[at].take().unwrap();
        node.drain(DEADLINE).await;
        node.close().await;
    }

    async fn restart(&self, at: usize, release: Release) {
        self.stop(at).await;
        self.start(at, release).await.unwrap();
        self.settle().await;
    }

    /// Waits until the running nodes are ready, linked, and know each other's levels.
    async fn settle(&self) {
        let nodes = self.running();
        for node in &nodes {
            until("readiness", async || node.unready().await.is_none()).await;
            for other in nodes.iter().filter(|other| other.id() != node.id()) {
                let max = other.wire_status().max;
                let link = Some(max.min(node.wire_status().max));
                until("a link at the highest common level", async || {
                    let members = node.wire_status().members;
                    members
                        .iter()
                        .any(|it| (&*it.name, it.max, it.link) == (other.name(), max, link))
                })
                .await;
            }
        }
    }

    fn levels(&self) -> Vec<u8> {
        self.running().iter().map(|node| node.wire_status().level).collect()
    }

    /// Writes new keys through one member, whenever it runs, until `is_over`.
    async fn write(self: Arc<Self>, at: usize, is_over: Arc<AtomicBool>) {
        for key in (0_u64..).map(|count| format!("{at}-{count}")) {
            let node = self.nodes.lock().unwrap()[at].clone();
            if is_over.load(Ordering::SeqCst) {
                return;
            } else if let Some(node) = node {
                let client = crate::common::client_of(&node);
                let write =
                    async_std::future::timeout(Duration::from_secs(1), client.set(&key, &key));
                if let Ok(Ok(_)) = write.await {
                    self.acknowledged.lock().unwrap().push(key);
                }
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Waits until every member has acknowledged further writes.
    async fn progress(&self) {
        let before = self.acknowledged.lock().unwrap().len();
        until("writes through every member", async || {
            let keys = self.acknowledged.lock().unwrap();
            let count = |at| keys[before..].iter().filter(|key| key.starts_with(at)).count();
            ['0', '1', '2'].into_iter().all(|at| count(at) >= 20)
        })
        .await;
    }

    async fn close(&self) {
        for node in self.running() {
            node.close().await;
        }
    }
}

async fn upgrade_under_load(mode: Mode) {
    let cluster = Cluster::new(mode, OLD, None).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let writers = [0, 1, 2].map(|at| spawn(Arc::clone(&cluster).write(at, Arc::clone(&is_over))));
    for at in 0..3 {
        cluster.progress().await;
        assert_eq!(cluster.levels(), [OLD_LEVEL; 3], "with {at} upgraded");
        cluster.restart(at, Release(NEW, None)).await;
    }
    until("the new level", async || cluster.levels() == [NEW_LEVEL; 3]).await;
    cluster.progress().await;
    is_over.store(true, Ordering::SeqCst);
    for writer in writers {
        writer.await;
    }
    let keys = cluster.acknowledged.lock().unwrap().clone();
    for node in cluster.running() {
        let holds = |key: &String| node.get(key).as_deref() == Some(key.as_bytes());
        until("every acknowledged write", async || keys.iter().all(holds)).await;
        assert_eq!((node.mode(), node.status().frames_damaged), (mode, 0));
    }
    cluster.close().await;
}

#[test]
fn an_eventual_cluster_upgrades_under_load() {
    block_on(upgrade_under_load(Mode::Eventual));
}

#[test]
fn a_strong_cluster_upgrades_under_load() {
    block_on(upgrade_under_load(Mode::Strong));
}

#[test]
fn a_member_that_is_down_holds_the_level_until_it_is_retired() {
    block_on(async {
        let cluster = Cluster::new(Mode::Eventual, OLD, None).await;
        cluster.restart(0, Release(NEW, None)).await;
        cluster.restart(1, Release(NEW, None)).await;
        let old = cluster.running()[2].id();
        cluster.stop(2).await;
        // A restart reads the absent member's level from disk.
        cluster.restart(1, Release(NEW, None)).await;
        assert_eq!(cluster.levels(), [OLD_LEVEL; 2]);
        cluster.running()[0].retire(&old.to_string()).unwrap();
        until("the new level", async || cluster.levels() == [NEW_LEVEL; 2]).await;
        cluster.close().await;
    });
}

#[test]
fn a_held_level_allows_a_rollback_and_a_risen_one_does_not() {
    block_on(async {
        let cluster = Cluster::new(Mode::Eventual, NEW, Some(OLD_LEVEL)).await;
        cluster.restart(0, Release(OLD, None)).await;
        for at in 0..3 {
            assert_eq!(cluster.levels(), [OLD_LEVEL; 3]);
            cluster.restart(at, Release(NEW, None)).await;
        }
        until("the new level", async || cluster.levels() == [NEW_LEVEL; 3]).await;

        let joiner = Release(OLD, None).start(cluster.config("joiner")).await.unwrap();
        until("three refusals", async || joiner.status().refused >= 3).await;
        assert!(joiner.status().peers.is_empty());
        assert!(cluster.running().iter().all(|node| node.members().len() == 3));
        joiner.close().await;

        cluster.stop(0).await;
        for options in [Release(OLD, None), Release(NEW, Some(OLD_LEVEL))] {
            let error = cluster.start(0, options).await.unwrap_err().to_string();
            assert!(error.contains("already uses a higher one"), "{error}");
        }
        let error =
            cluster.start(0, Release(NEW, Some(OLD_LEVEL - 1))).await.unwrap_err().to_string();
        assert!(error.contains("no longer speaks it"), "{error}");
        cluster.start(0, Release((NEW_LEVEL, NEW_LEVEL + 1), None)).await.unwrap();
        cluster.settle().await;
        assert_eq!(cluster.levels(), [NEW_LEVEL; 3]);
        cluster.close().await;
    });
}

/// A new node's own roster is empty, which must not make it raise the level.
#[test]
fn a_newer_node_joins_at_the_level_in_use() {
    block_on(async {
        let cluster = Cluster::new(Mode::Eventual, OLD, None).await;
        cluster.restart(0, Release(NEW, None)).await;
        let mut config = cluster.config("joiner");
        config.peers.truncate(1);
        let joiner = Release(NEW, None).start(config).await.unwrap();
        until("readiness", async || joiner.unready().await.is_none()).await;
        until("the roster", async || joiner.wire_status().members.len() == 3).await;
        assert_eq!((joiner.wire_status().level, cluster.levels()), (OLD_LEVEL, vec![OLD_LEVEL; 3]));
        joiner.close().await;
        cluster.close().await;
    });
}

/// Shards that only upgraded nodes hold must not rise before the cluster, or they could never move to an older node.
#[test]
fn data_shards_follow_the_level_of_the_cluster() {
    block_on(async {
        let mut nodes: Vec<Node> = Vec::new();
        for (at, levels) in [OLD, NEW, NEW, NEW].into_iter().enumerate() {
            let mut config = NodeConfig::new(format!("node-{at}"), NodeIdentity::fresh().unwrap());
            (config.peers, config.expects_peers) =
                (nodes.iter().map(Node::address).collect(), true);
            config.layout = Some(Layout::new(12, 2).unwrap());
            nodes.push(Release(levels, None).start(config).await.unwrap());
        }
        let levels = |nodes: &[Node]| -> Vec<u8> {
            nodes.iter().flat_map(|node| node.wire_status().shards).map(|it| it.level).collect()
        };
        for node in &nodes {
            until("six replicas each", async || node.wire_status().shards.len() == 6).await;
            until("readiness", async || node.unready().await.is_none()).await;
        }
        assert_eq!(levels(&nodes), [OLD_LEVEL; 24]);
        nodes[0].leave(DEADLINE).await.unwrap();
        nodes.remove(0).close().await;
        until("the new level in every shard", async || levels(&nodes) == [NEW_LEVEL; 24]).await;
        for node in nodes {
            node.close().await;
        }
    });
}
