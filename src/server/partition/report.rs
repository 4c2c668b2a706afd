//! What a node reports about its replicas, and collecting that from all nodes with one request each.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::overview::Overview;
use crate::protocol::cluster::table::Placement;
use crate::protocol::digest::DigestHash;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::lifecycle::startup::Unready;
use crate::protocol::operation::Mode;
use crate::protocol::store::Fingerprint;
use crate::server::cluster::{Command, Done};
use crate::server::node::Node;
use crate::server::progress::FillStatus;
use crate::server::rpc::{Request, Response};

/// How long a node may take to report, beyond a few round trips.
const REPORT_TIME: Duration = Duration::from_secs(2);

/// One node's replicas.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The version of the placement table that the node follows.
    pub(super) version: u64,
    pub(super) replicas: BTreeMap<ShardId, ReplicaReport>,
}

/// One replica.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    pub(super) keys: usize,
    pub(super) cells: usize,
    pub(super) memory_bytes: usize,
    pub(super) orphans: usize,
    pub(super) summary: (DigestHash, Fingerprint),
    /// The progress of a long transfer to it.
    pub(super) percent: Option<u8>,
    pub(super) mode: Mode,
    pub(super) is_primary: bool,
    /// Whether it reaches a majority of the shard's voters, or the shard has none.
    pub(super) has_quorum: bool,
    /// Whether it has started and is about to become an up-to-date voter.
    pub(super) owes_vote: bool,
    /// The other replicas that it has a link to.
    pub(super) peers: Vec<NodeId>,
}

/// The reports of the nodes that have answered.
pub(super) struct Reports(pub(super) BTreeMap<NodeId, NodeReport>);

impl NodeReport {
    pub(crate) fn of(node: &Node) -> Self {
        let version = node.placement().map_or(0, |stored| stored.table.version);
        let replicas = node.data_replicas();
        let replicas = replicas.iter().map(|it| (it.replica().id, ReplicaReport::of(it)));
        Self { version, replicas: replicas.collect() }
    }
}

impl ReplicaReport {
    fn of(replica: &Node) -> Self {
        let (now, wall, entered) = (replica.now(), replica.wall(), replica.enter());
        let (shard, strong) = (entered.shard(), entered.shard().strong_status());
        Self {
            keys: shard.store().keys_shown(wall),
            cells: shard.store().cells(),
            memory_bytes: shard.memory_bytes(),
            orphans: strong.orphans,
            summary: shard.summary(),
            percent: shard.progress().map(|it| FillStatus::of(shard, &it, now).percent),
            mode: strong.mode,
            is_primary: strong.mode == Mode::Strong && shard.is_primary(),
            has_quorum: strong.voters.is_empty() || shard.has_working_majority(),
            owes_vote: shard.unready(now) == Some(Unready::NotVoting) || shard.is_short_of_voters(),
            peers: shard.peers().collect(),
        }
    }
}

impl Reports {
    /// The shards whose nodes are all up, and of which a replica does not vote yet.
    pub(super) fn awaiting_voters(&self, overview: &Overview) -> Vec<ShardId> {
        overview.shards_where(|shard, placement| {
            overview.are_up(placement)
                && self.serving(shard, placement).iter().any(|(_, it)| it.owes_vote)
        })
    }

    pub(super) fn replica(&self, node: NodeId, shard: ShardId) -> Option<&ReplicaReport> {
        self.0.get(&node)?.replicas.get(&shard)
    }

    /// The reports of a shard's serving replicas, the preferred primary first.
    pub(super) fn serving(
        &self,
        shard: ShardId,
        placement: &Placement,
    ) -> Vec<(NodeId, &ReplicaReport)> {
        placement.serving().filter_map(|node| Some((node, self.replica(node, shard)?))).collect()
    }

    /// Whether a shard is in strong mode and none of its reporting replicas has a quorum.
    pub(super) fn lacks_quorum(&self, shard: ShardId, placement: &Placement) -> bool {
        let serving = self.serving(shard, placement);
        !serving.is_empty()
            && serving.iter().all(|(_, it)| it.mode == Mode::Strong && !it.has_quorum)
    }
}

impl Node {
    /// Asks all nodes that are up, this one included.
    ///
    /// Boxed, because serving another request may lead here, which would make the future's type recursive.
    pub(super) fn reports<'a>(
        &'a self,
        overview: &'a Overview,
    ) -> Pin<Box<dyn Future<Output = Reports> + Send + 'a>> {
        Box::pin(self.collect_reports(overview))
    }

    async fn collect_reports(&self, overview: &Overview) -> Reports {
        let round_trip = self.net().peers().iter().map(|peer| peer.round_trip).max();
        let within = REPORT_TIME + 3 * round_trip.unwrap_or_default();
        let ask = |node: &NodeId| (*node, Request::Cluster(Command::Replicas(within)));
        let responses = self.call_all(overview.up.iter().map(ask).collect()).await;
        let answered = overview.up.iter().zip(responses.each).filter_map(|answer| match answer {
            (node, Some((Response::Cluster(Ok(Done::Replicas(report))), _))) => {
                Some((*node, report))
            }
            _ => None,
        });
        Reports(answered.collect())
    }
}
