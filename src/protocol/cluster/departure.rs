//! Decides how a node hands over its replicas when it leaves a partitioned cluster or stops.
//!
//! The node marks itself as draining in the table, and the planner moves its replicas away. Once it holds none, it
//! leaves the control shard. The mark is the only state, so a restart resumes the drain.
//!
//! A node without a data directory loses its replicas when it stops, so it *evacuates* first. Unlike a full drain, an
//! evacuation only waits until the node has handed over any shard's last copy, and the votes without which a shard
//! would lose its quorum.

use super::overview::Overview;
use super::table::{Placement, Role, Table};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;

/// A drain would leave fewer nodes than a shard has replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TooFewNodes {
    /// The other nodes that are up and can take replicas.
    pub(crate) remaining: usize,
    /// The configured number of replicas per shard.
    pub(crate) wanted: usize,
}

/// Marks this node as draining, if enough others are up to take its replicas.
pub(crate) fn begin(table: &mut Table, overview: &Overview) -> Result<(), TooFewNodes> {
    let remaining = overview.eligible_nodes(table).filter(|node| *node != overview.me).count();
    let wanted = overview.layout.replicas();
    if remaining < wanted {
        return Err(TooFewNodes { remaining, wanted });
    }
    mark_draining(table, overview.me);
    Ok(())
}

/// Marks a node as draining.
pub(crate) fn mark_draining(table: &mut Table, node: NodeId) {
    table.nodes.entry(node).or_default().is_draining = true;
}

/// Cancels a drain. Returns whether the node was draining.
pub(crate) fn cancel(table: &mut Table, node: NodeId) -> bool {
    table.nodes.get_mut(&node).is_some_and(|entry| std::mem::take(&mut entry.is_draining))
}

/// Whether a draining node has no replica left in the table.
pub(crate) fn is_drained(table: &Table, node: NodeId) -> bool {
    table.nodes.get(&node).is_some_and(|entry| entry.is_draining)
        && table.shards.iter().all(|placement| placement.role(node).is_none())
}

/// Whether a stopping in-memory node holds a last copy or a needed vote, and the cluster is able to take over from it.
/// `shards_needing_vote` lists the shards that have no quorum without this node.
pub(crate) fn must_evacuate(overview: &Overview, shards_needing_vote: &[ShardId]) -> bool {
    let has_last_copy =
        overview.table().shards.iter().any(|placement| is_last_copy(overview, placement));
    (!shards_needing_vote.is_empty() || has_last_copy)
        && overview.has_quorum
        && overview.up.len() > 1
}

/// Begins an evacuation. Returns false, and changes nothing, if no other node can take replicas.
pub(crate) fn evacuate(
    table: &mut Table,
    overview: &Overview,
    shards_needing_vote: &[ShardId],
) -> bool {
    let me = overview.me;
    if overview.eligible_nodes(table).all(|node| node == me) {
        return false;
    }
    mark_draining(table, me);
    // To free a vote, leave at once without waiting for a replacement. A last copy must wait for the planner's move.
    for shard in shards_needing_vote {
        if let Some(placement) = table.shards.get_mut(usize::from(shard.0))
            && placement.role(me) == Some(Role::Serving)
            && !is_last_copy(overview, placement)
            && overview.are_up(placement)
        {
            placement.set_role(me, Role::Leaving);
        }
    }
    true
}

/// Whether the evacuation that was begun with `overview` still waits for this shard.
pub(crate) fn is_evacuating(overview: &Overview, placement: &Placement) -> bool {
    is_last_copy(overview, placement) || placement.role(overview.me) == Some(Role::Leaving)
}

/// Whether this node should delay its stop for a shard: the shard cannot serve without the node, but will be able to
/// once a new replica or voter is in place. `is_vote_needed` returns [`is_needed_for_voter_change`] for this node's
/// replica.
pub(crate) fn is_temporarily_needed(
    overview: &Overview,
    placement: &Placement,
    is_vote_needed: impl FnOnce() -> bool,
) -> bool {
    let (table, layout) = (overview.table(), overview.layout);
    let mut others = overview.up.clone();
    others.remove(&overview.me);
    if placement.is_served_by(&others, table.mode, layout) {
        return is_vote_needed();
    }
    // The planner adds a replica if the shard lacks one, or to replace that of a *resting* (cleanly stopped) node.
    let can_add_replica = placement.lacks_copies(layout)
        || placement.nodes().any(|node| overview.resting.contains(&node));
    let gets_copy = placement.joining().any(|(node, _)| others.contains(&node))
        || can_add_replica && table.spare_nodes(placement).any(|node| others.contains(&node));
    gets_copy && placement.is_served_by(&overview.up, table.mode, layout)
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
    let serving = placement.serving().filter(|node| !overview.gone.contains(node));
    placement.is_open && serving.eq([overview.me])
}
