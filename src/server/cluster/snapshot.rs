//! One member's state at an instant, without keys or values.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Cluster;
use super::command::{Command, Done};
use crate::protocol::digest::DigestHash;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::operation::Mode;
use crate::protocol::stability::Reason;
use crate::protocol::store::Fingerprint;
use crate::protocol::version::VersionVector;
use crate::server::{FillStatus, LinkFault, Node, advice};

/// What the dashboard needs to know about a member.
///
/// A member of a partitioned cluster has no vector, summary, mode or voters of its own: see `replicas`.
/// Its `has_quorum` says whether it can change the placement.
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
    /// The data replicas of a partitioned node. Omitted if empty, because older peers refuse the field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) replicas: BTreeMap<ShardId, ReplicaSnapshot>,
}

/// What the dashboard needs to know about one replica in a partitioned cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaSnapshot {
    pub(crate) vector: VersionVector,
    pub(crate) summary: (DigestHash, Fingerprint),
    pub(crate) keys: usize,
    pub(crate) mode: Mode,
    pub(crate) epoch: u32,
    pub(crate) primary: Option<NodeId>,
    pub(crate) has_quorum: bool,
    /// How much of a long transfer has arrived, while there is one.
    pub(crate) copied_percent: Option<u8>,
}

impl Snapshot {
    pub(super) fn of(node: &Node) -> Self {
        let sent = node.net().peers().into_iter().map(|it| (it.id, it.sent.bytes)).collect();
        let (faults, convergence) = (node.link_faults(), node.recent_convergence());
        let data = match node.partition() {
            Some(_) => Self::of_partition(node),
            None => Self::of_replica(node),
        };
        let (uptime, writes_refused) = (node.uptime(), node.refuses_writes());
        Self { uptime, writes_refused, sent, faults, convergence, ..data }
    }

    /// The summary of each copy of data that the member holds, with its shard if it is partitioned.
    pub(crate) fn summaries(
        &self,
    ) -> impl Iterator<Item = (Option<ShardId>, (DigestHash, Fingerprint))> {
        let replicas = self.replicas.iter().map(|(shard, it)| (Some(*shard), it.summary));
        replicas.chain([(None, self.summary)])
    }

    fn of_partition(node: &Node) -> Self {
        let has_quorum = node.enter().shard().has_working_majority();
        let mut total = Self { has_quorum, ..Self::default() };
        for replica in node.data_replicas() {
            let part = Self::of_replica(&replica);
            total.keys += part.keys;
            total.orphans += part.orphans;
            total.conflicts += part.conflicts;
            total.waits = total.waits.or(part.waits);
            total.blockers.extend(part.blockers);
            let Self { vector, summary, keys, mode, epoch, primary, has_quorum, .. } = part;
            let copied_percent = copied_percent(&replica);
            total.replicas.insert(
                replica.replica().id,
                ReplicaSnapshot {
                    vector,
                    summary,
                    keys,
                    mode,
                    epoch,
                    primary,
                    has_quorum,
                    copied_percent,
                },
            );
        }
        total.blockers.sort_unstable();
        total.blockers.dedup();
        total
    }

    fn of_replica(node: &Node) -> Self {
        let wall = node.wall();
        let entered = node.enter();
        let shard = entered.shard();
        let strong = shard.strong_status();
        let blockers = shard.collection().blocked_by.into_iter();
        Self {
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
            orphans: strong.orphans,
            conflicts: shard.counters().conflicts,
            ..Self::default()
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

fn copied_percent(replica: &Node) -> Option<u8> {
    let (now, entered) = (replica.now(), replica.enter());
    let shard = entered.shard();
    shard.progress().map(|progress| FillStatus::of(shard, &progress, now).percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding is positional, and a peer of an older release takes exactly 18 fields.
    #[test]
    fn only_a_partitioned_node_sends_its_replicas() {
        let fields = |snapshot: &Snapshot| {
            let bytes = rmp_serde::to_vec(snapshot).unwrap();
            let decoded: Snapshot = rmp_serde::from_slice(&bytes).unwrap();
            assert_eq!(decoded.replicas.len(), snapshot.replicas.len());
            rmp_serde::from_slice::<Vec<serde::de::IgnoredAny>>(&bytes).unwrap().len()
        };
        assert_eq!(fields(&Snapshot::default()), 18);
        let replicas = [(ShardId(3), ReplicaSnapshot::default())].into();
        assert_eq!(fields(&Snapshot { replicas, ..Snapshot::default() }), 19);
    }
}
