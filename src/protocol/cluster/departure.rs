//! Decides how a node hands over its replicas when it leaves a partitioned cluster or stops.
//!
//! To leave, the node marks itself as draining in the placement table, and the planner moves its replicas away. Once it
//! has none, it leaves the control shard. The mark is the only state, so a restart resumes the drain.
//!
//! A node without a data directory loses its replicas when it stops. If it has a shard's last copy, or a vote without
//! which a shard would have no quorum, it therefore *evacuates* first. An evacuation starts a drain, but the node stops
//! as soon as it has handed over those copies and votes.

use super::overview::Overview;
use super::table::{Placement, Role, Table};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;

/// A drain would leave fewer nodes than a shard has replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TooFewNodes {
    /// The other nodes that are up and can take replicas.
    pub(crate) remaining_nodes: usize,
    /// The configured number of replicas per shard.
    pub(crate) replica_count: usize,
}

/// Marks this node as draining, if enough others are up to take its replicas.
pub(crate) fn begin_drain(table: &mut Table, overview: &Overview) -> Result<(), TooFewNodes> {
    let remaining_nodes =
        overview.eligible_nodes(table).filter(|node| *node != overview.me).count();
    let replica_count = overview.layout.replicas();
    if remaining_nodes < replica_count {
        return Err(TooFewNodes { remaining_nodes, replica_count });
    }
    mark_draining(table, overview.me);
    Ok(())
}

/// Marks a node as draining.
pub(crate) fn mark_draining(table: &mut Table, node: NodeId) {
    table.nodes.entry(node).or_default().is_draining = true;
}

/// Cancels a drain. Returns whether the node was draining.
pub(crate) fn cancel_drain(table: &mut Table, node: NodeId) -> bool {
    table.nodes.get_mut(&node).is_some_and(|entry| std::mem::take(&mut entry.is_draining))
}

/// Whether a draining node has no replica left in the table.
pub(crate) fn is_drained(table: &Table, node: NodeId) -> bool {
    table.nodes.get(&node).is_some_and(|entry| entry.is_draining)
        && table.shards.iter().all(|placement| placement.role(node).is_none())
}

/// Whether a stopping node without a data directory must evacuate. That is so if it has a last copy or a needed vote,
/// and a handover is possible: another node is up, and the control shard has the quorum to change the table.
/// `shards_needing_vote` lists the shards that have no quorum without this node.
pub(crate) fn must_evacuate(overview: &Overview, shards_needing_vote: &[ShardId]) -> bool {
    let has_last_copy =
        overview.table().shards.iter().any(|placement| is_last_copy(overview, placement));
    (!shards_needing_vote.is_empty() || has_last_copy)
        && overview.has_quorum
        && overview.up.len() > 1
}

/// Begins an evacuation. Returns false, and changes nothing, if no other node can take replicas.
pub(crate) fn begin_evacuation(
    table: &mut Table,
    overview: &Overview,
    shards_needing_vote: &[ShardId],
) -> bool {
    let me = overview.me;
    if overview.eligible_nodes(table).all(|node| node == me) {
        return false;
    }
    mark_draining(table, me);
    // Where a shard needs only this node's vote, and all its nodes are up, mark the replica as leaving now. It then
    // hands over its vote without waiting for a replacement replica. A last copy must stay until the planner has moved
    // it.
    for shard in shards_needing_vote {
        if let Some(placement) = table.shards.get_mut(usize::from(shard.0))
            && placement.role(me) == Some(Role::Serving)
            && !is_last_copy(overview, placement)
            && overview.are_replicas_up(placement)
        {
            placement.set_role(me, Role::Leaving);
        }
    }
    true
}

/// Whether an evacuation still waits for a shard. `overview` is from the start of the evacuation, and `placement` is
/// the shard's current one.
pub(crate) fn is_evacuating(overview: &Overview, placement: &Placement) -> bool {
    is_last_copy(overview, placement) || placement.role(overview.me) == Some(Role::Leaving)
}

/// Whether this node should delay its stop for a shard. It should if the shard cannot serve without this node now, but
/// will be able to once a new replica or voter is in place. `is_vote_needed` returns [`is_needed_for_voter_change`] for
/// this node's replica.
pub(crate) fn is_temporarily_needed(
    overview: &Overview,
    placement: &Placement,
    is_vote_needed: impl FnOnce() -> bool,
) -> bool {
    let (table, layout) = (overview.table(), overview.layout);
    let mut other_live_nodes = overview.up.clone();
    other_live_nodes.remove(&overview.me);
    if placement.is_served_by(&other_live_nodes, table.mode, layout) {
        // The other nodes have enough replicas, so only this node's vote may be needed.
        return is_vote_needed();
    }
    // Waiting helps only if another live node is getting a replica, or will get one. The planner adds a replica if the
    // shard has too few, or to replace that of a resting (cleanly stopped) node.
    let can_add_replica = placement.lacks_copies(layout)
        || placement.nodes().any(|node| overview.resting.contains(&node));
    let will_get_replica = placement.joining().any(|(node, _)| other_live_nodes.contains(&node))
        || can_add_replica
            && table.spare_nodes(placement).any(|node| other_live_nodes.contains(&node));
    // Nor does it help if the shard cannot serve even with this node.
    will_get_replica && placement.is_served_by(&overview.up, table.mode, layout)
}

/// Whether a shard's log needs this replica until a change of its voters is complete. That is so if the replica votes
/// while the shard has too few voters, if the quorum depends on it because other voters are down, or if a change is
/// running.
pub(crate) fn is_needed_for_voter_change(replica: &Shard, now: Time) -> bool {
    replica.is_short_of_voters() && replica.has_vote()
        || !replica.voters_missed().is_empty()
        || replica.is_changing_voters(now)
}

/// Whether this node has the only serving replica of a shard.
pub(crate) fn is_last_copy(overview: &Overview, placement: &Placement) -> bool {
    let serving = placement.serving().filter(|node| !overview.departed.contains(node));
    placement.is_open && serving.eq([overview.me])
}
