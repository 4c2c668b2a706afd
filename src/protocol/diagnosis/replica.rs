//! Diagnoses why one replica does not serve. The first reason that applies is reported.
//!
//! A `Finding` is the description of a problem, what clients get meanwhile (`Service`), and possibly an `Action`:
//! advice to the operator, such as which nodes to start. `Action::start` returns `None` if there is no node to start.

use super::{Action, Finding, Members, Service, is_or_are};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::replica_state::{Need, ServiceState, Wait};
use crate::protocol::shard::Shard;
use crate::protocol::strong::mode::SwitchBlocker;

const RECOVER: Action = Action::Other("Run `quorumor recover --dry-run`");

/// Returns the replica's most important problem, or `None` if it serves normally.
pub(super) fn diagnose(shard: &Shard, members: &Members) -> Option<Finding> {
    if let Some(finding) = check_stopped(shard).or_else(|| check_first_peer(shard)) {
        return Some(finding);
    }
    // Find out whether an ordinary request would have to wait, and why.
    let wait = match shard.replica_state().admit(Need::Value) {
        ServiceState::Wait(wait) => Some(wait),
        _ => None,
    };
    let needs_voters = shard.is_strong_mode() || wait == Some(Wait::Switch);
    let lost_quorum = needs_voters.then(|| check_quorum(shard, members)).flatten();
    lost_quorum.or_else(|| match wait {
        None => check_flag_switch(shard, members, Service::Degraded),
        Some(wait) => Some(explain_wait(shard, members, wait)),
    })
}

/// Returns a finding if the replica will not serve again before its next start.
pub(super) fn check_stopped(shard: &Shard) -> Option<Finding> {
    let superseded = || {
        let action = Action::Other("Move its data directory aside and start it empty");
        shard
            .is_superseded()
            .then(|| Finding::blocked("the cluster was recovered without this node", Some(action)))
    };
    shard.halt_reason().map(|reason| Finding::blocked(reason, None)).or_else(superseded)
}

/// Returns a finding if the node waits for its first peer. A node that may be the first of a new strong or
/// partitioned cluster gets none, because the number of nodes that it needs says more.
pub(super) fn check_first_peer(shard: &Shard) -> Option<Finding> {
    let (description, advice) = match shard.pending_referral()? {
        _ if shard.has_forgotten_mode() => (
            "this node has lost the record of its voters, and has reached no member that knows them",
            "Start another member. If there is none, `quorumor mode eventual` goes on with the salvaged data",
        ),
        Referral::Peer if shard.awaits_strong() && shard.strong_status().missing_to_start > 0 => {
            return None;
        }
        Referral::Peer => (
            "this node is empty, and has reached none of its peers",
            "Check this node's network, or start a peer. If the cluster is new, `quorumor mode eventual` \
             begins it with this node alone",
        ),
        Referral::Invitation => (
            "this node has joined a cluster, but has reached none of its members",
            "Start a member, or run `quorumor doctor` to see whether UDP is blocked. If the cluster is \
             gone, `quorumor mode eventual` goes on without it",
        ),
    };
    Some(Finding::blocked(description, Some(Action::Other(advice))))
}

/// Returns a finding if the node doubts its clock. It leaves out the times, which would change the text every second.
pub(super) fn check_clock(shard: &Shard) -> Option<Finding> {
    shard.clock_doubt().map(|_| Finding {
        service: Service::Degraded,
        description:
            "this node's clock disagrees with its peers', so it refuses commands that depend on a TTL"
                .to_owned(),
        action: Some(Action::Other("Correct the wrong clock (NTP)")),
    })
}

/// Returns a finding if too few voters are reachable and able to vote to form a majority.
pub(super) fn check_quorum(shard: &Shard, members: &Members) -> Option<Finding> {
    if shard.has_working_majority() || shard.ledger().voter_set.is_empty() || shard.is_recovering()
    {
        return None;
    }
    // During a change of the voters there are several sets, and a decision needs a majority of each.
    let unreachable_majority = shard.voter_sets().find_map(|voters| {
        let (voter_count, absent) = (voters.len(), members.absent_among(voters));
        (voter_count - absent.len() < majority_of(voter_count)).then(|| {
            Finding::too_few_reachable("voter", voter_count, majority_of(voter_count), absent)
        })
    });
    unreachable_majority.or_else(|| {
        // Enough voters are linked, but too few of them can vote. If a voter has lost its consensus records, and with
        // them its vote, that is reported here. Otherwise a voter has only not completed its handshake with this
        // replica yet, which needs no operator.
        let voters = || shard.ledger().voter_set.values().copied();
        let (absent, has_lost_votes) = (members.absent_among(voters()), shard.knows_lost_votes());
        let description = "too few of the reachable voters still have their votes";
        let action = Action::start(absent.len(), absent).unwrap_or(RECOVER);
        // A sole voter that has lost its vote starts a new log by itself. `explain_wait` reports what it waits for.
        (has_lost_votes && voters().count() > 1)
            .then(|| Finding::blocked(description, Some(action)))
    })
}

/// Explains why the replica delays requests. The finding is `Blocked` if an operator has to start, add or restart
/// nodes, and otherwise `Waiting`.
fn explain_wait(shard: &Shard, members: &Members, wait: Wait) -> Finding {
    let status = shard.strong_status();
    let absent = members.absent_among(status.waiting_for);
    let blocked_by_absent = |what: &str, absent: Vec<_>| {
        let names = members.format_list(&absent, "and");
        let action = Action::start(absent.len(), absent)?;
        Some(Finding::blocked(format!("{what} waits for {names}"), Some(action)))
    };
    let specific_finding = match wait {
        Wait::StrongStart | Wait::FirstPeer => check_flag_switch(shard, members, Service::Blocked)
            .or_else(|| blocked_by_absent("strong mode", absent))
            .or_else(|| {
                let missing_count = status.missing_to_start;
                // `missing_count` also counts linked peers whose handshake is incomplete. Advise adding nodes only when
                // no peer is in that state or otherwise out of sync.
                (missing_count > 0 && members.syncing.is_empty())
                    .then(|| Finding::too_few_nodes("strong mode", members.up.len(), missing_count))
            }),
        Wait::Switch => blocked_by_absent("the mode switch", absent),
        Wait::OwnVote if shard.has_lost_only_vote() => {
            blocked_by_absent("the only voter has lost its log, and", members.absent.clone())
        }
        Wait::MoreVoters => {
            blocked_by_absent("a write needs more copies, and", members.absent.clone())
        }
        // This node lacks writes and reaches no peer. Any member may have them, so advise starting one.
        Wait::StrongWrites | Wait::Repair | Wait::LateWrites if members.up.len() == 1 => {
            let action = Action::start(1, members.absent.clone());
            Some(Finding::blocked(
                format!("this node reaches no peer, and waits for {wait}"),
                action,
            ))
        }
        _ => None,
    };
    specific_finding.unwrap_or_else(|| Finding::waiting(format!("this node waits for {wait}")))
}

/// Returns a finding if a changed `--consistency` flag requests a mode switch that cannot proceed. `service` is what
/// clients get meanwhile.
fn check_flag_switch(shard: &Shard, members: &Members, service: Service) -> Option<Finding> {
    let (to, blocker): (Mode, _) = shard.flag_blocker()?;
    let finding = match blocker {
        // This node has not reached enough members to know the cluster's present mode.
        SwitchBlocker::UnknownMode => {
            let (member_count, up_count) =
                (members.up.len() + members.absent.len(), members.up.len());
            let too_few = Finding::too_few_reachable(
                "member",
                member_count,
                majority_of(member_count),
                members.absent.clone(),
            );
            (up_count < majority_of(member_count)).then(|| Finding {
                description: format!("{}, too few for a switch to {to} mode", too_few.description),
                ..too_few
            })?
        }
        // More members must be restarted with the changed flag.
        SwitchBlocker::TooFewRestarts {
            requester_count: requesting,
            missing_count: missing,
            others,
        } => Finding::too_few_restarts(to, requesting, missing, others),
        SwitchBlocker::UnreachableMembers(nodes) => {
            let absent = members.absent_among(nodes);
            let (names, verb) = (members.format_list(&absent, "and"), is_or_are(absent.len()));
            let action = Action::start(absent.len(), absent)?;
            Finding::blocked(
                format!("the switch to {to} mode waits for {names}, which {verb} unreachable"),
                Some(action),
            )
        }
        SwitchBlocker::NoQuorum => check_quorum(shard, members)?,
    };
    Some(Finding { service, ..finding })
}
