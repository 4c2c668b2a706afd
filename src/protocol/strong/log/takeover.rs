//! Replaces a primary that is down or silent, even if clients write too little to make the library replace it.
//!
//! The library demotes a primary once 8 slots were decided without it, and the demotion takes effect 64 slots later.
//! Until then every write first waits for that primary in vain, and with few writes those slots take a long time. A
//! change of the voter set is delayed in the same way, even in eventual mode.
//!
//! So one backup uses up those slots by proposing empty entries, in as many slots at a time as the library allows. That
//! is a *takeover*.
//!
//! The library's choice of the next primary ignores who is reachable. If that voter is lost too, the one that takes
//! over names another (`voters::primary`).

use std::time::Duration;

use super::Log;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Entry, Voter};

/// The most slots that one attempt fills. Demoting one primary takes under 80. Its successors may be down too, so this
/// is enough for four demotions in a row.
const ATTEMPT_SLOTS_MAX: u64 = 4 * 80;

/// The pause after an attempt has filled `ATTEMPT_SLOTS_MAX` slots and the primary must still be replaced. That can
/// happen if every candidate for primary is unreachable from some other voter.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// An attempt to replace the primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Takeover {
    /// The first undecided slot when the attempt began.
    first_slot: u64,
    /// The first undecided slot when this voter last tried to propose empty entries.
    last_tried_at_slot: Option<u64>,
    /// The attempt fills no slot before this time.
    begins_at: Time,
}

impl Log {
    /// When `voter` counts as silent, if it leaves this voter's request unanswered. A dead voter's link stays up for
    /// seconds, so this notices the failure sooner.
    fn silence_deadline(&self, voter: Voter) -> Option<Time> {
        let voting = self.role.voting()?;
        let request = voting.unanswered_requests.get(&voter)?;
        // Until the others have decided a slot without that voter, the network may merely be slow.
        (voting.group.decided_slot_count() > request.first_undecided_slot)
            .then(|| voting.group.silence_deadline(request.since))
    }

    /// Whether `voter` has left this voter's request unanswered for too long.
    pub(super) fn is_silent(&self, voter: Voter, now: Time) -> bool {
        self.silence_deadline(voter).is_some_and(|at| at <= now)
    }

    /// Whether this voter is taking over, and `voter` is silent.
    pub(crate) fn is_silent_in_takeover(&self, voter: Voter, now: Time) -> bool {
        self.is_taking_over() && self.is_silent(voter, now)
    }

    /// Whether the primary is silent. If it is too early to tell, schedules a poll.
    fn is_primary_silent(&mut self, now: Time) -> bool {
        let Some(deadline) = self.progress.primary.and_then(|it| self.silence_deadline(it)) else {
            return false;
        };
        if now < deadline {
            self.poll_by(now, deadline);
        }
        deadline <= now
    }

    /// If this voter is taking over, returns the voter to which the library will pass the primary's role.
    pub(crate) fn successor_in_takeover(&self) -> Option<Voter> {
        let group = self.group().filter(|_| self.is_taking_over())?;
        // If the library has chosen already, the latest configuration begins with the successor.
        group.latest_voters().into_iter().find(|it| Some(*it) != self.progress.primary)
    }

    /// Postpones this voter's takeover by restarting its wait for the primary's answer. Called when a voter with a
    /// lower id is already proposing without the primary, because two such voters would compete for every slot.
    pub(super) fn defer_takeover(&mut self, now: Time) {
        if let Some((voting, primary)) = self.role.voting_mut().zip(self.progress.primary)
            && let Some(request) = voting.unanswered_requests.get_mut(&primary)
        {
            request.since = now;
        }
    }

    pub(crate) fn is_taking_over(&self) -> bool {
        self.role.voting().is_some_and(|it| it.takeover.is_some())
    }

    /// Fills slots with empty entries if this voter must replace the primary. Returns whether it proposed any.
    ///
    /// If the primary's link is down, that is the task of the voter with the lowest id among those that are up. If the
    /// link is up, it is the task of any voter to which the primary is silent.
    pub(crate) fn take_over(
        &mut self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
    ) -> bool {
        self.refresh_primary();
        let is_silent = self.is_primary_silent(now);
        let (own_node, ledger) = (state.config().node, &hard_state.ledger);
        let is_up = |node: &NodeId| *node == own_node || peers.live(*node).is_some();
        let mut configurations =
            self.group().into_iter().flat_map(|group| group.configurations(ledger.slot));
        let current_voters = configurations.next().unwrap_or_default();
        let is_voter_set_changing = configurations.next().is_some();
        drop(configurations);
        // A joining voter is in the ledger's voter set but not yet in `current_voters`. It cannot propose, so skip it.
        let first_voter_up = ledger
            .voter_set
            .iter()
            .find(|(voter, node)| current_voters.contains(voter) && is_up(node));
        let must_replace = |primary: NodeId| {
            if is_up(&primary) {
                is_silent
            } else {
                first_voter_up.is_some_and(|(_, node)| *node == own_node)
            }
        };
        let is_log_needed = hard_state.is_strong_mode() || is_voter_set_changing;
        let is_due = is_log_needed
            && self.primary_node(hard_state).is_some_and(must_replace)
            && self.follows(hard_state)
            && self.learns_own_outcomes(hard_state)
            && self.has_quorum(state, peers, hard_state);
        let Some(voting) = self.role.voting_mut() else { return false };
        // A voter that the ledger has removed stays the library's primary for many slots.
        voting.unanswered_requests.retain(|voter, _| hard_state.node_of(*voter).is_some());
        if !is_due {
            voting.takeover = None;
            return false;
        }
        let new_attempt =
            Takeover { first_slot: ledger.slot, last_tried_at_slot: None, begins_at: now };
        let takeover = voting.takeover.get_or_insert(new_attempt);
        if ledger.slot >= takeover.first_slot + ATTEMPT_SLOTS_MAX {
            *takeover = Takeover { begins_at: now + RETRY_PAUSE, ..new_attempt };
        }
        // Having tried once, wait until a further slot is decided.
        if now < takeover.begins_at
            || takeover.last_tried_at_slot.replace(ledger.slot) == Some(ledger.slot)
        {
            return false;
        }
        // An entry's `by` and `number` tell its proposer which clients to answer. With this voter's real incarnation as
        // `by`, the voter would mistake the empty entry for its own entry number 0, which clients may be waiting for.
        // So use the bitwise complement.
        let (by, epoch, rewinds) = (!voting.incarnation, ledger.epoch, ledger.rewinds);
        let entry = Entry::Calls { by, number: 0, epoch, calls: Vec::new(), rewinds, header: None };
        voting.group.pad_slots(now, &entry.encode().into())
    }
}
