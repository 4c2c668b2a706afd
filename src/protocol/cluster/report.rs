//! The status reports that the nodes of a partitioned cluster give about themselves and their replicas.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::overview::Overview;
use super::table::Placement;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::startup::Unready;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::shard::Shard;
use crate::protocol::store::Fingerprint;

/// The status of one node and its replicas.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The version of the placement table that the node follows.
    pub(crate) version: u64,
    pub(crate) replicas: BTreeMap<ShardId, ReplicaReport>,
    condition: Condition,
}

/// Facts that can keep a live node from taking part in shard moves.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Condition {
    /// The peers that the node has a link to.
    pub(super) links: BTreeSet<NodeId>,
    /// Why the node cannot store writes, if it cannot.
    pub(crate) unwritable: Option<String>,
    /// The node's replicas that are catching up or have halted.
    pub(super) loading: BTreeSet<ShardId>,
}

/// The status of one replica.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) keys: usize,
    pub(crate) cells: usize,
    /// Not a `usize`, because a 32-bit node must be able to decode values above 4 GiB.
    pub(crate) memory_bytes: u64,
    pub(crate) orphans: usize,
    /// The hashes of the replica's version vector and of its data, for comparing replicas.
    pub(crate) summary: (DigestHash, Fingerprint),
    /// How much of a large incoming delta has arrived, if the replica is receiving one.
    pub(crate) percent: Option<u8>,
    pub(crate) mode: Mode,
    pub(crate) is_primary: bool,
    /// Whether the replica reaches a majority of the shard's voters, or the shard has no voters.
    pub(crate) has_quorum: bool,
    /// Whether the replica has yet to become an up-to-date voter after its start, or its shard has fewer voters than it
    /// could have.
    pub(crate) owes_vote: bool,
    /// The other replicas that this replica has a link to.
    pub(crate) peers: Vec<NodeId>,
    /// Whether the replica is catching up or has halted. Serialized as part of [`Condition::loading`].
    #[serde(skip)]
    is_loading: bool,
}

/// The reports of the nodes that have answered.
pub(crate) struct Reports(pub(crate) BTreeMap<NodeId, NodeReport>);

impl NodeReport {
    /// Creates the report of a node that follows placement table `version`. `control` is its replica of the control
    /// shard.
    pub(crate) fn new(
        control: &Shard,
        version: u64,
        replicas: BTreeMap<ShardId, ReplicaReport>,
        unwritable: Option<String>,
    ) -> Self {
        let loading = replicas.iter().filter(|(_, it)| it.is_loading).map(|(id, _)| *id).collect();
        let condition = Condition { links: control.peers().collect(), unwritable, loading };
        Self { version, replicas, condition }
    }
}

impl ReplicaReport {
    pub(crate) fn of(shard: &Shard, now: Time, wall: WallTime) -> Self {
        let strong = shard.strong_status();
        Self {
            keys: shard.store().keys_shown(wall),
            cells: shard.store().cells(),
            memory_bytes: shard.memory_bytes() as u64,
            orphans: strong.orphans,
            summary: shard.summary(),
            percent: shard.progress().map(|it| it.percent()),
            mode: strong.mode,
            is_primary: strong.mode == Mode::Strong && shard.is_primary(),
            has_quorum: strong.voters.is_empty() || shard.has_working_majority(),
            owes_vote: shard.unready_reason(now) == Some(Unready::NotVoting)
                || shard.is_short_of_voters(),
            peers: shard.peers().collect(),
            is_loading: !shard.replica_state().is_current(),
        }
    }
}

impl Reports {
    /// Returns the shards whose nodes are all up, but whose voter set is not complete yet (`ReplicaReport::owes_vote`).
    pub(crate) fn awaiting_voters(&self, overview: &Overview) -> Vec<ShardId> {
        overview.shards_where(|shard, placement| {
            overview.are_replicas_up(placement)
                && self.serving(shard, placement).iter().any(|(_, it)| it.owes_vote)
        })
    }

    /// Returns a node's `Condition`, or `None` if the node has not answered.
    pub(crate) fn condition(&self, node: NodeId) -> Option<&Condition> {
        self.0.get(&node).map(|report| &report.condition)
    }

    pub(crate) fn replica(&self, node: NodeId, shard: ShardId) -> Option<&ReplicaReport> {
        self.0.get(&node)?.replicas.get(&shard)
    }

    /// Returns the reports of a shard's serving replicas, the preferred primary first.
    pub(crate) fn serving(
        &self,
        shard: ShardId,
        placement: &Placement,
    ) -> Vec<(NodeId, &ReplicaReport)> {
        placement.serving().filter_map(|node| Some((node, self.replica(node, shard)?))).collect()
    }

    /// Whether a shard is in strong mode and none of its reporting replicas has a quorum.
    pub(crate) fn lacks_quorum(&self, shard: ShardId, placement: &Placement) -> bool {
        let serving = self.serving(shard, placement);
        !serving.is_empty()
            && serving.iter().all(|(_, it)| it.mode == Mode::Strong && !it.has_quorum)
    }
}
