//! Diagnoses a partitioned cluster from its placement table.

use super::{Action, Finding, Members, Service, replica};
use crate::protocol::cluster::overview::Overview;
use crate::protocol::cluster::table::Placement;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::majority::{Tally, majority_of};
use crate::protocol::shard::Shard;

/// Returns each finding with its shard, or with `None` if it concerns the whole node. `control` is this node's replica
/// of the control shard.
pub(super) fn diagnose(
    overview: &Overview,
    control: &Shard,
    members: &Members,
) -> Vec<(Option<ShardId>, Finding)> {
    let unformed =
        || overview.table().shards.is_empty().then(|| explain_forming(overview, control, members));
    if let Some(finding) = replica::check_stopped(control)
        .or_else(|| replica::check_first_peer(control))
        .or_else(unformed)
    {
        return vec![(None, finding)];
    }
    let placements = overview.table().placements();
    let findings = placements.filter_map(|(shard, placement)| {
        Some((Some(shard), check_shard(overview, members, placement)?))
    });
    findings.chain(check_switch(overview, members).map(|finding| (None, finding))).collect()
}

/// Explains why the table has no shards yet: there are fewer nodes than replicas per shard, the control shard has no
/// quorum, or the cluster just needs more time.
fn explain_forming(overview: &Overview, control: &Shard, members: &Members) -> Finding {
    let absent = || members.absent.clone();
    match overview.layout.replicas().saturating_sub(members.up.len()) {
        0 => replica::check_quorum(control, members)
            .unwrap_or(Finding::waiting("the cluster is forming")),
        missing => {
            let what = format!("a cluster with {}", overview.layout);
            let finding = Finding::too_few_nodes(&what, members.up.len(), missing);
            Finding { action: Action::start(missing, absent()).or(finding.action), ..finding }
        }
    }
}

/// Returns a finding if a shard is lost, has not opened yet, or has too few reachable replicas.
fn check_shard(overview: &Overview, members: &Members, placement: &Placement) -> Option<Finding> {
    if placement.is_lost(&overview.departed) {
        let step = Action::Other("See `quorumor shards`");
        return Some(Finding::blocked("no member has a copy", Some(step)));
    }
    let (all, absent) = (placement.serving().count(), members.absent_among(placement.serving()));
    if !placement.is_open {
        // A new shard opens only when all its replicas have connected.
        let absent = members.absent_among(placement.nodes());
        let all = placement.nodes().count();
        return Some(if absent.is_empty() {
            Finding::waiting("the cluster is forming")
        } else {
            Finding::too_few_reachable("replica", all, all, absent)
        });
    }
    // A shard has an odd number of voters, so of 4 replicas only 3 vote. The table does not say which ones, so assume
    // the best case, in which the reachable replicas are the voters.
    let voters = all.saturating_sub(1) | 1;
    let needed = if placement.epoch.is_strong() { majority_of(voters) } else { 1 };
    (all - absent.len() < needed)
        .then(|| Finding::too_few_reachable("replica", all, needed, absent))
}

/// Returns a finding if a mode switch is blocked while the shards still serve.
fn check_switch(overview: &Overview, members: &Members) -> Option<Finding> {
    let table = overview.table();
    if overview.mode().is_none() {
        // A switch is running. It waits for the absent replicas of the shards that have not switched yet.
        let unsettled = table.shards.iter().filter(|it| !it.is_settled);
        let has_unsettled_replica = |node: &_| unsettled.clone().any(|it| it.role(*node).is_some());
        let absent = Vec::from_iter(members.absent.iter().copied().filter(has_unsettled_replica));
        let description = format!("the switch waits for {}", members.format_list(&absent, "and"));
        let step = Action::start(absent.len(), absent)?;
        return Some(Finding { service: Service::Degraded, description, action: Some(step) });
    }
    // No switch is running. This node's `--consistency` flag asks for one if it differs both from the mode and from
    // `table.flag`, the flag that the cluster applied last. That switch begins only once enough nodes have been
    // restarted with the same flag.
    let is_change = |to: &Mode| *to != table.mode && table.flag != Some(*to);
    let to = table.nodes.get(&overview.me)?.flag.filter(is_change)?;
    let has_flag = |node: &_| table.nodes[node].flag == Some(to);
    let tally = Tally::of(table.nodes.keys(), |node| overview.resting.contains(node), has_flag);
    let others = Vec::from_iter(table.nodes.keys().copied().filter(|node| !has_flag(node)));
    let restarted = table.nodes.len() - others.len();
    (!tally.can_switch_mode())
        .then(|| Finding::too_few_restarts(to, restarted, tally.missing(), others))
}
