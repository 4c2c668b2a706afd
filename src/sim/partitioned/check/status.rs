//! Compares what `quorumor shards` would report with the simulated nodes' real state. There are two checks:
//! - `tolerance`: if the report says *at rest* (no move or mode switch is running or due, and no shard has a problem),
//!   every shard really has all its copies and voters.
//! - `explained`: if a shard's move or switch stalls, the report names a cause, which is a `Trouble`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Finding;
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::overview::Overview;
use crate::protocol::cluster::report::{NodeReport, ReplicaReport, Reports};
use crate::protocol::cluster::table::Placement;
use crate::protocol::cluster::trouble::{Trouble, is_at_rest, troubles};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::sim::defect::Defect;
use crate::sim::plan::{id_of, wall_at};
use crate::sim::world::{World, index_of};

/// How long a move or switch may stall without a reported cause: longer than its retries and a resync's pause.
const STALL_TIME: Duration = Duration::from_secs(30);

/// Polls one node's status, as an operator would.
#[derive(Debug, Default)]
pub(in crate::sim::partitioned) struct StatusChecker {
    /// The shards that have a pending move or switch, and no reported cause for a delay.
    unexplained_stalls: BTreeMap<ShardId, Stall>,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    /// The table version that last changed the shard's placement. A new version counts as progress.
    table_version: u64,
    since: Time,
}

impl StatusChecker {
    /// Runs both checks on the status that the node `observer` reports now.
    pub(in crate::sim::partitioned) fn check(
        &mut self,
        world: &World,
        observer: usize,
    ) -> Result<(), Finding> {
        let Some((overview, reports)) = collect_status(world, observer) else { return Ok(()) };
        if is_at_rest(&overview, &reports) {
            for (id, placement) in overview.table().placements() {
                check_redundancy(world, overview.layout.replicas(), id, placement)
                    .map_err(|reason| ("tolerance", format!("at rest, but shard {id} {reason}")))?;
            }
        }
        let mut troubles = troubles(&overview, &reports);
        // These troubles only report work in progress, and do not explain a stall.
        troubles.retain(|trouble, _| {
            !matches!(
                trouble,
                Trouble::Loading(_)
                    | Trouble::UnderReplicated
                    | Trouble::LostVoters
                    | Trouble::AwaitingVoter
            )
        });
        // If the control shard has no quorum, the table cannot change, which explains every stall.
        let is_explained = |id: ShardId| {
            !overview.has_quorum || troubles.values().any(|shards| shards.contains(&id))
        };
        let waiting = overview.table().placements();
        let waiting =
            waiting.filter(|(id, placement)| !placement.is_at_rest() && !is_explained(*id));
        let stall_of = |(id, placement): (ShardId, &Placement)| {
            let table_version = placement.changed_in;
            let ongoing_stall =
                self.unexplained_stalls.get(&id).filter(|it| it.table_version == table_version);
            (id, ongoing_stall.copied().unwrap_or(Stall { table_version, since: world.now() }))
        };
        self.unexplained_stalls = waiting.map(stall_of).collect();
        match self
            .unexplained_stalls
            .iter()
            .find(|(_, stall)| world.now().since(stall.since) > STALL_TIME)
        {
            Some((id, _)) => {
                Err(("explained", format!("shard {id} stands still without a notice")))
            }
            None => Ok(()),
        }
    }
}

/// Returns the overview of the cluster that the node `observer` has, and the reports of the nodes that it reaches.
pub(in crate::sim::partitioned) fn collect_status(
    world: &World,
    observer: usize,
) -> Option<(Overview, Reports)> {
    let (host, plan) = (world.host(observer)?, &world.plan);
    let (stored, consistency_flag) =
        (host.stored_table(), plan.consistency_flag.unwrap_or_default());
    let overview = Overview::of(host.shard(CONTROL)?, stored, plan.layout?, consistency_flag);
    let report = |id: &NodeId| {
        let host = world.host(index_of(*id)).filter(|_| world.is_responsive(index_of(*id)))?;
        let now = world.monotonic_time(index_of(*id));
        let replica = |(id, shard)| {
            let mut report = ReplicaReport::of(shard, now, wall_at(now));
            // `owes_vote` says that the replica has yet to become a voter. This injected bug hides that, to test the
            // checker.
            report.owes_vote &= !plan.has_defect(Defect::HidesVoters);
            (id, report)
        };
        let (version, replicas) =
            (host.stored_table().table.version, host.data_shards().map(replica));
        Some((*id, NodeReport::new(host.shard(CONTROL)?, version, replicas.collect(), None)))
    };
    let mut reports = Reports(overview.up.iter().filter_map(report).collect());
    // This injected bug drops the other nodes' reports, and with them the news of their missing links.
    reports.0.retain(|node, _| *node == id_of(observer) || !plan.has_defect(Defect::HidesLinks));
    Some((overview, reports))
}

/// Checks that a shard has `copies_wanted` copies, not counting resyncing ones, and enough voters.
fn check_redundancy(
    world: &World,
    copies_wanted: usize,
    id: ShardId,
    placement: &Placement,
) -> Result<(), String> {
    let replica = |node: NodeId| world.host(index_of(node))?.shard(id);
    let copies: Vec<&Shard> =
        placement.serving().filter_map(replica).filter(|shard| !shard.is_resyncing()).collect();
    if copies.len() < copies_wanted {
        return Err(format!("has {} of {copies_wanted} copies", copies.len()));
    }
    let statuses = || copies.iter().map(|shard| shard.strong_status());
    let has_replica = |node: NodeId| placement.role(node).is_some();
    if statuses().any(|status| status.mode == Mode::Strong) {
        let voter_count = copies.iter().filter(|shard| shard.is_voter(shard.config().node)).count();
        // A log's number of voters is the largest odd number up to the number of copies.
        let voters_wanted = (copies_wanted - 1) | 1;
        if voter_count < voters_wanted {
            return Err(format!("has {voter_count} voters"));
        }
    } else if statuses().all(|status| {
        // A shard that has been in strong mode keeps its voters in eventual mode. The next switch needs a majority of
        // them, so most must still have a replica.
        let remaining = status.voters.iter().filter(|voter| has_replica(voter.node)).count();
        !status.voters.is_empty() && 2 * remaining <= status.voters.len()
    }) {
        return Err("has lost most voters".to_owned());
    }
    Ok(())
}
