//! Decides whether a replica, and a node of a partitioned cluster, is ready for client traffic.
//!
//! In a rolling restart, an orchestrator stops the next node as soon as this one is ready. So a node is not ready
//! during its *start-up*, which lasts until the cluster can tolerate losing another node. Once it has ended, the
//! start-up never begins again. Otherwise a later rebalance, or a failure elsewhere, would take healthy nodes out of a
//! load balancer.
//!
//! `server::admin::ready` runs these steps in order. They are separate functions because each needs a different lock,
//! or the answers of other nodes. A function named `..._startup_wait` returns what the start-up still waits for, or
//! `None`.
//!
//! 1. `of_node`.
//! 2. Only until the start-up has ended once with a quorum: `replica_startup_wait` for each serving replica, and then,
//!    if [`expects_quorum`], `cluster_startup_wait` and `voters_startup_wait`.
//! 3. `of_replica` for each serving replica.

use super::overview::Overview;
use super::report::Reports;
use super::table::Role;
use crate::protocol::lifecycle::startup::Unready;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;

/// The fewest voters whose majority survives a failure.
const FAULT_TOLERANT_VOTERS_MIN: usize = 3;

/// The result of one step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Readiness {
    Ready,
    /// Not ready, for this reason.
    Unready(String),
    /// The next step decides.
    Undecided,
}

/// Checks a node's readiness by its replica of the control shard.
///
/// A new cluster *forms*, that is, assigns its shards to nodes, only when enough nodes have started. A node that waits
/// only for further nodes to start is ready, because an orchestrator would otherwise never start them.
pub(crate) fn of_node(overview: &Overview, control: &Shard, now: Time) -> Readiness {
    // A node cannot become a voter without a quorum, so that reason counts only if a quorum can be expected.
    let is_relevant = |reason: &Unready| expects_quorum(overview) || *reason != Unready::NotVoting;
    if overview.is_draining(overview.me) {
        Readiness::Unready("is leaving the cluster".to_owned())
    } else if let Some(reason) = control.unready_reason(now).filter(is_relevant) {
        Readiness::Unready(reason.to_string())
    } else if overview.is_formed() {
        Readiness::Undecided
    } else if overview.missing_node_count == 0 {
        Readiness::Unready("starting: the cluster is forming".to_owned())
    } else {
        Readiness::Ready
    }
}

/// Whether a starting node should wait for the steps that need the control shard's quorum. It should if there is a
/// quorum, or if all members are up, so that one can form.
///
/// Otherwise the quorum may need a node that the orchestrator starts only after this one is ready, and each would wait
/// for the other. Client traffic does not need the control shard, so the node can serve meanwhile.
pub(crate) fn expects_quorum(overview: &Overview) -> bool {
    overview.has_quorum || overview.members().is_subset(&overview.up)
}

/// Returns why a serving replica has not finished its own start-up. Returns `None` if it has, or if it is its shard's
/// only replica.
pub(crate) fn replica_startup_wait(
    overview: &Overview,
    replica: &Shard,
    now: Time,
) -> Option<String> {
    let shard = replica.config().shard;
    overview.table().placement(shard).filter(|it| it.members.len() > 1)?;
    let reason = replica.unready_reason(now)?.to_string();
    Some(format!("shard {}: {}", shard.0, reason.trim_start_matches("starting: ")))
}

/// Returns what a starting node still waits for in the control shard: its own vote there, or a change of the placement
/// table.
pub(crate) fn cluster_startup_wait(overview: &Overview, control: &Shard) -> Option<String> {
    // `of_node` has checked the start-up of the control replica, which includes its vote. But that start-up may have
    // ended before the control shard had a log, so check the vote again.
    if must_wait_for_control_vote(control, overview) {
        return Some("not yet an up-to-date voter of the control shard".to_owned());
    }
    awaited_table_change(overview)
}

/// Names a shard with a replica that does not vote yet, if any. Replicas on other nodes count too: when this node
/// replaces a lost one, some of the lost replicas may be recreated on other nodes, and the cluster cannot tolerate
/// another failure until those vote.
pub(crate) fn voters_startup_wait(overview: &Overview, reports: &Reports) -> Option<String> {
    let waiting = reports.awaiting_voters(overview);
    waiting.first().map(|shard| format!("a replica of shard {} does not vote yet", shard.0))
}

/// Whether a serving replica can answer requests now. On `Undecided`, the caller finds out with a linearizable read.
pub(crate) fn replica(of_replica: &Shard) -> Readiness {
    let is_data_shard = of_replica.launch_options().is_some_and(|launch| launch.is_data_shard);
    let reason = match of_replica.halt_reason() {
        Some(reason) => reason,
        None if of_replica.replica_state().is_behind() => "catching up with a peer",
        None if of_replica.is_local() => return Readiness::Ready,
        None if is_data_shard && of_replica.is_short_of_voters() => "not all its replicas vote yet",
        None => return Readiness::Undecided,
    };
    Readiness::Unready(reason.to_owned())
}

/// Whether this node's start-up must wait for a vote in the control shard.
///
/// It can wait only while the voter setup is pending: the node has yet to become a working voter, or the voter set is
/// changing.
/// - A node whose vote the log needs (`Shard::has_vote`) waits for that whole time.
/// - A non-voter could then wait for ever, because after its replica's start-up it is not told when a change of the
///   voters is complete. So it waits only while the shard has too few voters to survive a failure, although it could
///   have enough.
fn must_wait_for_control_vote(control: &Shard, overview: &Overview) -> bool {
    let has_too_few_voters = overview.up.len().min(control.config().voters)
        >= FAULT_TOLERANT_VOTERS_MIN
        && control.strong_status().voters.len() < FAULT_TOLERANT_VOTERS_MIN;
    control.is_voter_setup_pending() && (control.has_vote() || has_too_few_voters)
}

/// Describes the first change of the placement table that a starting node waits for. That includes the changes that the
/// planner is about to make. Shards with a replica on a node that is down are skipped, and so are those without a
/// serving replica.
fn awaited_table_change(overview: &Overview) -> Option<String> {
    if !overview.table().nodes.contains_key(&overview.me) {
        return Some("registering with the cluster".to_owned());
    }
    let planned_table = overview.planned_table(&overview.up);
    let mut placements_with_nodes_up = planned_table.placements().filter(|(_, placement)| {
        overview.are_replicas_up(placement) && placement.serving().next().is_some()
    });
    placements_with_nodes_up.find_map(|(shard, placement)| {
        let lacks_copies = placement.serving().count() < overview.layout.replicas();
        if matches!(placement.role(overview.me), Some(Role::Joining { .. })) {
            Some(format!("copying shard {} to this node", shard.0))
        } else if lacks_copies && placement.is_moving() {
            Some(format!("restoring the copies of shard {}", shard.0))
        } else {
            (!placement.is_settled).then(|| "the consistency mode is being switched".to_owned())
        }
    })
}
