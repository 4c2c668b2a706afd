//! One member's state at an instant, without keys or values.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Cluster;
use super::command::{Command, Done};
use crate::protocol::digest::DigestHash;
use crate::protocol::id::NodeId;
use crate::protocol::operation::Mode;
use crate::protocol::stability::Reason;
use crate::protocol::store::Fingerprint;
use crate::protocol::version::VersionVector;
use crate::server::{LinkFault, Node, advice};

/// What the dashboard needs to know about a member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// The member's monotonic clock.
    pub(crate) uptime: Duration,
    pub(crate) vector: VersionVector,
    pub(crate) summary: (DigestHash, Fingerprint),
    pub(crate) keys: usize,
    pub(crate) mode: Mode,
    pub(crate) epoch: u32,
    pub(crate) switching: bool,
    pub(crate) primary: Option<NodeId>,
    pub(crate) voters: Vec<NodeId>,
    pub(crate) has_quorum: bool,
    /// For whom a switch or the start of strong mode waits, and what to do.
    pub(crate) waits: Option<String>,
    /// Members that are down and keep deleted or expired keys from being collected.
    pub(crate) blockers: Vec<NodeId>,
    pub(crate) writes_refused: Option<String>,
    pub(crate) orphans: usize,
    pub(crate) conflicts: u64,
    /// The linked peers, with the UDP bytes sent to each.
    pub(crate) sent: Vec<(NodeId, u64)>,
    pub(crate) faults: Vec<(NodeId, LinkFault)>,
    /// The convergence times of the writes sampled here in the last minute.
    pub(crate) convergence: Vec<Duration>,
}

impl Snapshot {
    pub(super) fn of(node: &Node) -> Self {
        let sent = node.net().peers().into_iter().map(|it| (it.id, it.sent.bytes)).collect();
        let (faults, convergence) = (node.link_faults(), node.recent_convergence());
        let (writes_refused, wall) = (node.refuses_writes(), node.wall());
        let entered = node.enter();
        let shard = entered.shard();
        let strong = shard.strong_status();
        let blockers = shard.collection().blocked_by.into_iter();
        Self {
            uptime: node.uptime(),
            vector: shard.vector().to_send(),
            summary: shard.summary(),
            keys: shard.store().keys_shown(wall),
            mode: strong.mode,
            epoch: strong.epoch,
            switching: strong.switching,
            primary: strong.primary,
            voters: strong.voters.iter().map(|voter| voter.node).collect(),
            has_quorum: shard.reaches_voters(),
            waits: advice::waits(shard),
            blockers: blockers.filter(|it| it.2 == Reason::Down).map(|it| it.0).collect(),
            writes_refused,
            orphans: strong.orphans,
            conflicts: shard.counters().conflicts,
            sent,
            faults,
            convergence,
        }
    }
}

impl Cluster {
    /// The state of a member, if it responds.
    pub(crate) async fn snapshot(&self, peer: NodeId) -> Option<Snapshot> {
        match self.call(peer, Command::Snapshot).await {
            Ok(Done::Snapshot(snapshot)) => Some(*snapshot),
            _ => None,
        }
    }
}
