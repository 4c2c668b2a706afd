//! Diagnoses *troubles*: problems that reduce a shard's fault tolerance or block its move. A cluster without troubles,
//! moves or switches is *at rest*.
//!
//! The server's status shows each trouble with its remedy. The simulator checks that a cluster at rest tolerates
//! failures, and that every stalled move is explained by a trouble.

use std::collections::BTreeMap;

use super::overview::Overview;
use super::report::Reports;
use super::table::{Placement, Role};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};

/// A problem with a shard. The variants are ordered from most to least serious.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Trouble {
    /// No member has a copy.
    Lost,
    /// The shard's last copy was in memory, and the shard is about to restart empty.
    Emptied,
    /// All serving replicas are down.
    Unavailable,
    /// The shard is in strong mode and has no quorum.
    NoQuorum,
    /// The shard is in strong mode, at least half its replicas are down, and the others have not reported.
    QuorumInDoubt,
    /// The given node has a replica and cannot store writes.
    Unwritable(NodeId),
    /// The given node has a replica and is down.
    Down(NodeId),
    /// These nodes have replicas and are up, but have no link to each other.
    Unlinked(NodeId, NodeId),
    /// The given node's serving replica is catching up or has halted.
    Loading(NodeId),
    /// The shard has too few copies.
    UnderReplicated,
    /// The shard is in eventual mode with all replicas up, but too many of its voters are lost for its log to have a
    /// quorum.
    LostVoters,
    /// A replica is becoming a voter.
    AwaitingVoter,
}

/// Returns each current trouble with the shards that have it.
pub(crate) fn troubles(overview: &Overview, reports: &Reports) -> BTreeMap<Trouble, Vec<ShardId>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (shard, placement) in overview.table().placements() {
        for trouble in shard_troubles(overview, reports, shard, placement) {
            all.entry(trouble).or_default().push(shard);
        }
    }
    let awaiting_voters = reports.awaiting_voters(overview);
    if !awaiting_voters.is_empty() {
        all.insert(Trouble::AwaitingVoter, awaiting_voters);
    }
    all
}

/// Whether no move or switch is running or due, every live node has this version of the table and the replicas that it
/// assigns, and no shard has a trouble.
pub(crate) fn is_at_rest(overview: &Overview, reports: &Reports) -> bool {
    overview.is_stable()
        && overview
            .members()
            .intersection(&overview.up)
            .all(|it| matches_table(overview, reports, *it))
        && troubles(overview, reports).is_empty()
}

/// Returns the troubles of one shard, except `AwaitingVoter`.
fn shard_troubles(
    overview: &Overview,
    reports: &Reports,
    shard: ShardId,
    placement: &Placement,
) -> Vec<Trouble> {
    // Departed nodes have left or were retired. A node in neither set is down.
    let (up, departed) = (&overview.up, &overview.departed);
    let is_lost = placement.is_lost(departed);
    // The planner's next step would restart the shard without data, which closes it to requests at first.
    let is_emptied =
        is_lost && overview.planned_table(up).placement(shard).is_some_and(|it| !it.is_open);
    let copy_count = placement.serving().filter(|node| !departed.contains(node)).count();
    let serving_reports = reports.serving(shard, placement);
    let has_lost_voters = overview.are_replicas_up(placement)
        && serving_reports.len() == placement.serving().count()
        && serving_reports.iter().any(|(_, report)| report.mode == Mode::Eventual)
        && serving_reports.iter().all(|(_, report)| !report.has_quorum);
    let live_copy_count = placement.serving().filter(|node| up.contains(node)).count();
    let is_quorum_in_doubt = serving_reports.is_empty()
        && overview.mode() == Some(Mode::Strong)
        && (1..=copy_count / 2).contains(&live_copy_count);
    let shard_wide = [
        (Trouble::Lost, is_lost && !is_emptied),
        (Trouble::Emptied, is_emptied),
        (
            Trouble::Unavailable,
            placement.is_open && !is_lost && placement.serving().all(|it| !up.contains(&it)),
        ),
        (Trouble::NoQuorum, reports.lacks_quorum(shard, placement)),
        (Trouble::QuorumInDoubt, is_quorum_in_doubt),
        (Trouble::UnderReplicated, (1..overview.layout.replicas()).contains(&copy_count)),
        (Trouble::LostVoters, has_lost_voters),
    ];
    let mut all: Vec<_> = shard_wide
        .into_iter()
        .filter_map(|(trouble, applies)| applies.then_some(trouble))
        .collect();
    let replica_nodes = || placement.nodes().filter(|node| !departed.contains(node));
    let lacks_link = |from, to| reports.condition(from).is_some_and(|it| !it.links.contains(&to));
    for node in replica_nodes() {
        if !up.contains(&node) {
            all.push(Trouble::Down(node));
            continue;
        }
        // A node's `condition` is the part of its report on its links, its disk and its loading replicas.
        if reports.condition(node).is_some_and(|it| it.unwritable.is_some()) {
            all.push(Trouble::Unwritable(node));
        }
        if placement.role(node) == Some(Role::Serving)
            && reports.condition(node).is_some_and(|it| it.loading.contains(&shard))
        {
            all.push(Trouble::Loading(node));
        }
        // Visit each pair of nodes once.
        let others = replica_nodes().filter(|other| node < *other && up.contains(other));
        let unlinked = others.filter(|it| lacks_link(node, *it) || lacks_link(*it, node));
        all.extend(unlinked.map(|other| Trouble::Unlinked(node, other)));
    }
    all
}

/// Whether `node` has this version of the table, and exactly the replicas that the table assigns to it, apart from any
/// that it keeps for their orphans.
fn matches_table(overview: &Overview, reports: &Reports, node: NodeId) -> bool {
    let table = overview.table();
    reports.0.get(&node).is_some_and(|report| report.version == table.version)
        && table.placements().all(|(shard, placement)| {
            match (placement.role(node), reports.replica(node, shard)) {
                (Some(_), replica) => replica.is_some(),
                (None, replica) => replica.is_none_or(|it| it.orphans > 0),
            }
        })
}
