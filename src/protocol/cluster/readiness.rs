//! Decides whether a replica, and a node of a partitioned cluster, is ready for client traffic.
//!
//! A node is not ready during its *start-up*, which ends once the cluster can tolerate losing the next node. That makes
//! a rolling restart safe. The start-up never begins again, so a rebalance or a failure elsewhere does not take healthy
//! nodes out of a load balancer.
//!
//! The caller runs these steps in order. They are separate because each needs a different lock, or the answers of other
//! nodes.
//!
//! 1. [`node`].
//! 2. Only until the start-up has ended once with a quorum: [`replica_starting`] for each serving replica, and then, if
//!    [`expects_quorum`], [`cluster_starting`] and [`voters_starting`].
//! 3. [`replica`] for each serving replica.

use super::overview::Overview;
use super::report::Reports;
use super::table::Role;
use crate::protocol::lifecycle::startup::Unready;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;

/// The fewest voters whose majority survives a failure.
const VOTERS_TOLERANT_MIN: usize = 3;

/// The result of one step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Readiness {
    Ready,
    /// Not ready, for this reason.
    Unready(String),
    /// The next step decides.
    Undecided,
}

/// Checks a node's readiness by its control shard. A node that only waits for more nodes to start is ready, so that an
/// orchestrator goes on to start them.
pub(crate) fn node(overview: &Overview, control: &Shard, now: Time) -> Readiness {
    let is_relevant = |reason: &Unready| expects_quorum(overview) || *reason != Unready::NotVoting;
    if overview.is_draining(overview.me) {
        Readiness::Unready("is leaving the cluster".to_owned())
    } else if let Some(reason) = control.unready(now).filter(is_relevant) {
        Readiness::Unready(reason.to_string())
    } else if overview.is_formed() {
        Readiness::Undecided
    } else if overview.missing == 0 {
        Readiness::Unready("starting: the cluster is forming".to_owned())
    } else {
        Readiness::Ready
    }
}

/// Whether readiness should depend on the control shard's quorum: it has one, or all members are up. Otherwise the
/// quorum may be waiting for the next node to start, and client traffic does not need the control shard.
pub(crate) fn expects_quorum(overview: &Overview) -> bool {
    overview.has_quorum || overview.members().is_subset(&overview.up)
}

/// Returns why a serving replica has not finished its own start-up. Returns `None` if it has, or if it is its shard's
/// only replica.
pub(crate) fn replica_starting(overview: &Overview, replica: &Shard, now: Time) -> Option<String> {
    let shard = replica.config().shard;
    overview.table().placement(shard).filter(|it| it.members.len() > 1)?;
    let reason = replica.unready(now)?.to_string();
    Some(format!("shard {}: {}", shard.0, reason.trim_start_matches("starting: ")))
}

/// Describes the control shard vote or the table change that a starting node is waiting for, if any.
pub(crate) fn cluster_starting(overview: &Overview, control: &Shard) -> Option<String> {
    // The control shard's own start-up may have ended before that shard had a log, so check the vote here too.
    if owes_control_vote(control, overview) {
        return Some("not yet an up-to-date voter of the control shard".to_owned());
    }
    awaited_change(overview)
}

/// Names a shard with a replica that does not vote yet, if any. Replicas on other nodes count too: if this node
/// replaces a lost one, the lost node's replicas may have been recreated on other nodes.
pub(crate) fn voters_starting(overview: &Overview, reports: &Reports) -> Option<String> {
    let waiting = reports.awaiting_voters(overview);
    waiting.first().map(|shard| format!("a replica of shard {} does not vote yet", shard.0))
}

/// Whether a serving replica can answer requests now. On `Undecided`, the caller finds out with a linearizable read.
pub(crate) fn replica(replica: &Shard) -> Readiness {
    // `is_placed` holds for the data replicas of a partitioned cluster, whose members the placement table decides.
    let is_placed = replica.launched().is_some_and(|launch| launch.is_placed);
    let reason = match replica.halted() {
        Some(reason) => reason,
        None if replica.replica_state().is_behind() => "catching up with a peer",
        None if replica.is_local() => return Readiness::Ready,
        None if is_placed && replica.is_short_of_voters() => "not all its replicas vote yet",
        None => return Readiness::Undecided,
    };
    Readiness::Unready(reason.to_owned())
}

/// Whether the control shard needs this node's vote to survive a failure, and lacks it.
///
/// After its start-up, a non-voter is not notified that a voter change is complete, so its `Shard::owes_vote` may stay
/// true. A non-voter therefore waits only while the shard has too few voters to survive a failure.
fn owes_control_vote(control: &Shard, overview: &Overview) -> bool {
    let lacks_voters = overview.up.len().min(control.config().voters) >= VOTERS_TOLERANT_MIN
        && control.strong_status().voters.len() < VOTERS_TOLERANT_MIN;
    control.owes_vote() && (control.has_vote() || lacks_voters)
}

/// Describes the first change of the table that a starting node waits for. Changes that need an absent node do not
/// count.
fn awaited_change(overview: &Overview) -> Option<String> {
    if !overview.table().nodes.contains_key(&overview.me) {
        return Some("registering with the cluster".to_owned());
    }
    let planned_table = overview.planned_table(&overview.up);
    let mut reachable = planned_table.placements().filter(|(_, placement)| {
        overview.are_up(placement) && placement.serving().next().is_some()
    });
    reachable.find_map(|(shard, placement)| {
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
