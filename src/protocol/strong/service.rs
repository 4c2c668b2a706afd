//! Derives a replica's [`ServiceState`], which says whether requests run locally, are proposed, are forwarded or wait.
//! In each function, the first condition that holds decides.

use super::mode::Switch;
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::protocol::strong::context::View;
use crate::protocol::wire::ledger::Phase;

/// How requests are answered now: the service state, without the reason for a wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Posture {
    /// Requests run on the local copy.
    Direct,
    /// Requests are held or refused.
    Held,
    /// Requests go through this voter's log.
    Log,
    /// Requests are forwarded to a voter.
    Forward,
}

/// [`Posture`] is the state without its reason, as `INFO` and `/status` print it.
impl From<ServiceState> for Posture {
    fn from(service: ServiceState) -> Self {
        match service {
            ServiceState::Local => Self::Direct,
            ServiceState::Propose => Self::Log,
            ServiceState::Forward => Self::Forward,
            ServiceState::Wait(_) | ServiceState::Halted => Self::Held,
        }
    }
}

/// Whether requests run here, are proposed, are forwarded or wait.
pub(super) fn state(view: View<'_>, switch: &Switch) -> ServiceState {
    let View { hard_state, log, .. } = view;
    let ledger = &hard_state.ledger;
    let wait = if log.halted().is_some() {
        return ServiceState::Halted;
    } else if hard_state.is_superseded() {
        Wait::Superseded
    } else if switch.pending_referral().is_some() {
        Wait::FirstPeer
    } else if switch.is_mode_unknown()
        && !hard_state.is_strong_mode()
        && !switch.awaits_strong(view)
    {
        Wait::UnknownMode
    } else if hard_state.fenced > ledger.epoch || ledger.phase != Phase::Settled {
        // This member is fenced, or the log has begun a switch.
        Wait::Switch
    } else if hard_state.has_late_writes {
        Wait::LateWrites
    } else if hard_state.is_strong_mode() {
        return in_strong_mode(view);
    } else {
        return in_eventual_mode(view, switch);
    };
    ServiceState::Wait(wait)
}

/// Returns the state of a member in strong mode.
///
/// - A voter of a data shard waits while the shard has too few voters to give a write enough copies.
/// - A voter proposes if it follows the log, and is neither joining nor leaving the voter set.
/// - A voter that cannot propose waits if it is the only one, and so has nobody to forward to. It also waits if it has
///   just restarted, because it is about to vote again.
/// - Any other member forwards its requests to a voter.
fn in_strong_mode(View { hard_state, log, .. }: View<'_>) -> ServiceState {
    let is_voter = hard_state.is_voter_in(&hard_state.ledger);
    let is_only_voter = is_voter && hard_state.ledger.voter_set.len() == 1;
    // After a restart, a voter does not start the consensus library (`log.group()`) until it has the handshakes of a
    // majority, which show whether it has lost records. `is_confirmed` means that it has been in the voter set, and is
    // not merely a candidate.
    let has_restarted = log.group().is_none() && hard_state.is_confirmed && hard_state.following;
    if is_voter && log.lacks_voters(hard_state) {
        ServiceState::Wait(Wait::MoreVoters)
    } else if hard_state.following && log.learns_own_outcomes(hard_state) {
        ServiceState::Propose
    } else if is_only_voter || has_restarted {
        ServiceState::Wait(Wait::OwnVote)
    } else {
        ServiceState::Forward
    }
}

/// A member serves locally, unless it lacks writes of the last strong epoch, strong mode may have begun again, or it
/// waits for strong mode to start.
fn in_eventual_mode(view: View<'_>, switch: &Switch) -> ServiceState {
    let View { state, hard_state, log, .. } = view;
    // After a switch from strong mode, wait until this member has all of the log's writes. They include the deletes
    // that finish an asynchronous flush. If such a delete arrived after a new write to its key, it could undo that
    // write.
    if !hard_state.ledger.has_last_strong_data(state.vector()) || state.store().is_flushing() {
        ServiceState::Wait(Wait::StrongWrites)
    } else if state.integrity().is_damaged()
        && hard_state.initial_config.is_some()
        && !log.follows(hard_state)
    {
        // This member has consented to a voter group (`initial_config`), so its cluster may have switched to strong
        // mode. The lost part of the journal may have recorded that, so the mode is uncertain until the repair.
        ServiceState::Wait(Wait::Repair)
    } else if log.is_in_past_epoch(view.gossip.peers(), hard_state) {
        // This voter is still applying old slots of the log, and a peer is in a later epoch, which may be strong.
        ServiceState::Wait(Wait::Switch)
    } else if switch.awaits_strong(view) {
        ServiceState::Wait(Wait::StrongStart)
    } else {
        ServiceState::Local
    }
}
