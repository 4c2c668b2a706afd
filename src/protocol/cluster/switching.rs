//! Validates and starts a mode switch in a partitioned cluster.
//!
//! The node that gets the request checks that every shard can switch, and changes the placement table. One replica of
//! each shard then drives that shard's switch (`mover`), so a switch outlives the node that began it.

use std::collections::BTreeSet;

use super::overview::Overview;
use super::planner;
use super::report::Reports;
use super::table::Table;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::wire::switch::{SwitchOrder, Switched};

/// Returns a reason to refuse the switch, if this node can find one without reports from its peers: a node that `order`
/// leaves out is up, or an earlier switch must finish first.
pub(crate) fn refusal(overview: &Overview, order: &SwitchOrder) -> Option<Switched> {
    if let Some(node) = order.without.iter().find(|node| overview.up.contains(node)) {
        return Some(Switched::CannotLeaveOut { node: *node });
    }
    (!overview.table().clone().switch_to(order.to)).then_some(Switched::Underway)
}

/// Returns the members that a switch to strong mode would wait for. Those are the nodes that have a replica but sent no
/// report, and the serving replicas that another serving replica of their shard cannot reach. Nodes that `order` leaves
/// out, or that have left or were retired (`departed`), do not count.
pub(crate) fn unreachable(
    overview: &Overview,
    reports: &Reports,
    order: &SwitchOrder,
) -> Vec<NodeId> {
    let mut nodes = BTreeSet::new();
    for (shard, placement) in overview.table().placements().filter(|_| order.to == Mode::Strong) {
        nodes.extend(placement.nodes().filter(|node| !reports.0.contains_key(node)));
        for (from, report) in reports.serving(shard, placement) {
            let is_unlinked = |node: &NodeId| *node != from && !report.peers.contains(node);
            nodes.extend(placement.serving().filter(is_unlinked));
        }
    }
    let is_awaited =
        |node: &NodeId| !order.without.contains(node) && !overview.departed.contains(node);
    nodes.into_iter().filter(is_awaited).collect()
}

/// Returns the shards that have too few live replicas to switch.
pub(crate) fn stuck_shards(overview: &Overview, reports: &Reports, to: Mode) -> Vec<ShardId> {
    overview.shards_where(|shard, placement| {
        let is_done = placement.is_settled && overview.table().mode == to;
        // A shard needs no quorum if it is already in the target mode. Nor does it need one in eventual mode,
        // because it can then replace its lost voters.
        let can_switch = reports.serving(shard, placement).iter().any(|(_, report)| {
            report.has_quorum || report.mode == to || report.mode == Mode::Eventual
        });
        !is_done && (placement.is_lost(&overview.departed) || !can_switch)
    })
}

/// Asks all shards to switch, and removes the nodes that `order` leaves out. Returns the outcome instead if there is
/// nothing to begin.
pub(crate) fn begin(table: &mut Table, order: &SwitchOrder) -> Option<Switched> {
    if table.settled_mode() == Some(order.to) {
        return Some(Switched::Already { epoch: last_epoch(table) });
    }
    if !table.switch_to(order.to) {
        return Some(Switched::Underway);
    }
    planner::remove_departed(table, &order.without.iter().copied().collect());
    None
}

/// Whether the switch is complete. `settled_in` is the first version of the table in which all shards had switched.
/// Every node that has reported must have at least that version, and this node's serving replicas must be in the new
/// mode.
pub(crate) fn is_complete(overview: &Overview, reports: &Reports, settled_in: u64) -> bool {
    let table = overview.table();
    let has_switched = |(shard, placement)| {
        let serving = reports.serving(shard, placement);
        serving.iter().all(|(node, it)| *node != overview.me || it.mode == table.mode)
    };
    reports.0.values().all(|report| report.version >= settled_in)
        && table.placements().all(has_switched)
}

/// Returns the latest epoch of any shard.
pub(crate) fn last_epoch(table: &Table) -> Epoch {
    table.shards.iter().map(|placement| placement.epoch).max().unwrap_or_default()
}
