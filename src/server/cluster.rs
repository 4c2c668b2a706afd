//! A handle on all members of a cluster, for the dashboard, for teaching programs and for queries to every member.
//!
//! A handle has one of two forms. Both send the same commands; only the delivery differs.
//!
//! - [`Cluster::of`] reaches the members over the links of one node, the *observer*. It sees what that node sees.
//! - [`Cluster::start_local`] runs a *local* cluster, with all members in this process. It calls each directly, even
//!   one whose links are cut.

mod conflicts;
mod copies;
mod inspect;
mod links;
mod local;

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use event_listener::Event as Signal;
use serde::Serialize;

use super::admin::members::MemberState;
use super::measure;
use super::node::Node;
use super::rpc::member::{Command, CommandOutput, CommandResult, Outcome, PeerError, TimedResult};
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::command::operation::Operation;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::Dot;
use crate::task;

pub use conflicts::{Conflict, ConflictWrite, Conflicts};
pub(crate) use copies::{KeyCopy, Likeness};
pub use links::Link;
pub use local::LocalOptions;

/// The members of a cluster. Clones are handles to the same one.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<ClusterInner>);

#[derive(Debug)]
struct ClusterInner {
    /// All members of a local cluster. Otherwise only the observer.
    nodes: Vec<Node>,
    is_local: bool,
    /// Notified when a local peer is stopped or started.
    stopped_or_started: Signal,
}

/// A member of a [`Cluster`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Peer {
    /// Its id.
    pub id: NodeId,
    /// Its name, which need not be unique.
    pub name: String,
    /// Whether the handle can reach it.
    pub presence: Presence,
}

/// Whether a [`Cluster`] can reach a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Presence {
    /// It runs in this process, or has a link.
    Up,
    /// It has no link: it is down or cut off.
    Unreachable,
    /// It was stopped with [`Cluster::stop`].
    Stopped,
}

impl Cluster {
    /// Returns a handle that reaches the cluster of `node` over that node's links.
    pub fn of(node: Node) -> Self {
        Self(Arc::new(ClusterInner {
            nodes: vec![node],
            is_local: false,
            stopped_or_started: Signal::new(),
        }))
    }

    /// Returns the nodes in this process.
    pub fn nodes(&self) -> &[Node] {
        &self.0.nodes
    }

    /// Whether all members run in this process.
    pub fn is_local(&self) -> bool {
        self.0.is_local
    }

    /// Returns the members that have neither left nor been retired: in start order if the cluster is local, otherwise
    /// by name.
    pub fn peers(&self) -> Vec<Peer> {
        let Some(observer) = self.observer() else {
            let peer = |node: &Node| Peer {
                id: node.id(),
                name: node.name().to_owned(),
                presence: if node.net().is_offline() { Presence::Stopped } else { Presence::Up },
            };
            return self.nodes().iter().filter(|node| !node.is_closed()).map(peer).collect();
        };
        let members = observer.members().into_iter().filter_map(|member| {
            let presence = match member.state {
                MemberState::Up => Presence::Up,
                MemberState::Down => Presence::Unreachable,
                MemberState::Retired | MemberState::Left => return None,
            };
            Some(Peer { id: member.node.parse().ok()?, name: member.name, presence })
        });
        let mut peers: Vec<_> = members.collect();
        crate::text::make_names_unique(peers.iter_mut().map(|peer| (peer.id, &mut peer.name)));
        peers.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        peers
    }

    /// Finds the member with this name, id or id prefix.
    ///
    /// # Errors
    /// If no member matches, or more than one.
    pub fn find(&self, wanted: &str) -> Result<Peer, PeerError> {
        let (mut found, prefix) = (self.peers(), wanted.to_ascii_lowercase());
        // If several members have one name, `peers` appends 8 digits of the id to it, as in `bob-1a2b3c4d`. Accept
        // that, and also the plain `bob`.
        let is_named =
            |peer: &Peer| peer.name == wanted || peer.name == crate::text::with_id(wanted, peer.id);
        if found.iter().any(is_named) {
            found.retain(is_named)
        } else {
            found.retain(|peer| !prefix.is_empty() && peer.id.to_string().starts_with(&prefix))
        }
        match (found.pop(), found.is_empty()) {
            (Some(peer), true) => Ok(peer),
            (Some(_), false) => Err(PeerError::Invalid(format!(
                "{wanted:?} matches several members: use an id from `quorumor members`"
            ))),
            (None, _) => Err(PeerError::Unknown(wanted.to_owned())),
        }
    }

    /// Executes an operation at one member, as a client of that member would: in strong mode through
    /// the log, otherwise on its own data. The operation and its answer may take up to 16 MiB each.
    ///
    /// # Errors
    /// When the member cannot be reached or refuses, for example without a quorum.
    pub async fn execute_at(
        &self,
        peer: NodeId,
        operation: &Operation<'_>,
    ) -> Result<Outcome, PeerError> {
        Ok(self.execute_timed(peer, operation).await?.0)
    }

    /// Like [`Self::execute_at`], with the times at which the member received and answered the operation.
    pub(crate) async fn execute_timed(
        &self,
        peer: NodeId,
        operation: &Operation<'_>,
    ) -> Result<(Outcome, Range<Instant>), PeerError> {
        let TimedResult { result, served_during: served } =
            self.call_timed(peer, None, Command::execute(operation)?).await;
        match result? {
            CommandOutput::Executed(outcome) => Ok((outcome, served)),
            _ => Err(PeerError::Unreachable),
        }
    }

    /// Returns the instant at which `peer` had received the write `dot` and all earlier ones of its origin. Waits up to
    /// `within` if it lacks them. A partitioned cluster needs the write's `shard`.
    pub(crate) async fn arrival_time(
        &self,
        peer: NodeId,
        shard: Option<ShardId>,
        dot: Dot,
        within: Duration,
    ) -> Option<Instant> {
        // `Hold` waits until the member has the write.
        self.call_timed(peer, shard, Command::Hold(dot, within)).await.arrived_at()
    }

    /// Returns the shard of `key`, if the cluster is partitioned.
    pub(crate) fn shard_of(&self, key: &[u8]) -> Option<ShardId> {
        Some(self.nodes().first()?.layout()?.shard_of(key))
    }

    /// Returns the latest placement table that a node in this process has.
    pub(crate) fn placement(&self) -> Arc<StoredTable> {
        let tables = self.nodes().iter().map(|node| node.router().table());
        tables.max_by_key(|stored| stored.table.version).unwrap_or_default()
    }

    /// Returns the key's [shard](Self::shard_of), and the members that serve the key.
    pub(crate) fn holders(&self, key: &[u8]) -> (Option<ShardId>, Vec<Peer>) {
        let (shard, mut peers) = (self.shard_of(key), self.peers());
        if let Some(shard) = shard {
            let stored = self.placement();
            let serving = || stored.table.placement(shard).into_iter().flat_map(|it| it.serving());
            peers.retain(|peer| serving().any(|node| node == peer.id));
        }
        (shard, peers)
    }

    /// Closes the nodes in this process.
    pub async fn close(&self) {
        for node in self.nodes() {
            node.close().await;
        }
    }

    /// Returns the node whose links reach the others, unless the cluster is local.
    fn observer(&self) -> Option<&Node> {
        self.nodes().first().filter(|_| !self.is_local())
    }

    fn local_node(&self, peer: NodeId) -> Result<&Node, PeerError> {
        let node = self.nodes().iter().find(|node| node.id() == peer && !node.is_closed());
        node.ok_or_else(|| PeerError::Unknown(peer.to_string()))
    }

    /// Sends a command that concerns the whole member, and no particular shard.
    async fn call(&self, peer: NodeId, command: Command) -> CommandResult {
        self.call_replica(peer, None, command).await
    }

    /// Sends a command to a member's replica of `shard`, or else to the whole member.
    async fn call_replica(
        &self,
        peer: NodeId,
        shard: Option<ShardId>,
        command: Command,
    ) -> CommandResult {
        self.call_timed(peer, shard, command).await.result
    }

    /// Delivers a command, directly in a local cluster and otherwise over the observer's link. Also returns when the
    /// member worked on it.
    async fn call_timed(
        &self,
        peer: NodeId,
        shard: Option<ShardId>,
        command: Command,
    ) -> TimedResult {
        let Some(observer) = self.observer() else {
            let began = Instant::now();
            let result = match self.local_node(peer) {
                Ok(node) if node.net().is_offline() && command.needs_running_member() => {
                    Err(PeerError::Stopped)
                }
                Ok(node) => measure::serve(node.admin(), shard, command).await,
                Err(error) => Err(error),
            };
            return TimedResult { result, served_during: began..Instant::now() };
        };
        // Fail at once if a fault has cut the link. The connection stays up for a while after the cut, so a request
        // would be sent and then wait for its whole time limit.
        if observer.net().faults().iter().any(|(other, fault)| *other == peer && fault.cut) {
            return TimedResult::failed(PeerError::Unreachable);
        }
        observer.host().timed_command(peer, shard, command).await
    }

    /// Sends a command to all members concurrently.
    async fn call_all(&self, command: Command) -> Vec<(Peer, CommandResult)> {
        self.call_peers(self.peers(), None, command).await
    }

    /// Like [`Self::call_replica`] for several members, concurrently.
    async fn call_peers(
        &self,
        peers: Vec<Peer>,
        shard: Option<ShardId>,
        command: Command,
    ) -> Vec<(Peer, CommandResult)> {
        let spawn = |peer: Peer| {
            let (cluster, command, id) = (self.clone(), command.clone(), peer.id);
            (peer, task::spawn(async move { cluster.call_replica(id, shard, command).await }))
        };
        let calls: Vec<_> = peers.into_iter().map(spawn).collect();
        let mut results = Vec::new();
        for (peer, call) in calls {
            results.push((peer, call.await));
        }
        results
    }
}
