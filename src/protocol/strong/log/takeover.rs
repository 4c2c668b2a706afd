//! Replacing a primary that is down or silent, whatever the write rate.
//!
//! The library demotes a primary after 8 slots without it, with effect 64 slots later. Until then every write waits for
//! it in vain, and so does a change of the voters, in either mode. One backup therefore fills those slots with empty
//! entries.

use std::time::Duration;

use super::Log;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::ledger::Entry;
use crate::protocol::wire::standing::Standing;

/// The slots of one attempt: enough to pass over four voters that are down.
const SLOTS_MAX: u64 = 4 * 80;

/// The pause after an attempt that found no primary, as when each voter misses a different link.
const PAUSE: Duration = Duration::from_secs(30);

/// How many entries may be proposed while no slot is decided.
const UNDECIDED_MAX: u32 = 100;

/// An attempt to replace the primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Takeover {
    first_slot: u64,
    /// The slot when the last entry was proposed, and how many were proposed at it.
    last: (u64, u32),
    next_at: Time,
}

impl Log {
    /// Whether the primary has left this voter's request unanswered for too long. A dead node's links last for seconds.
    fn is_primary_silent(&mut self, now: Time) -> bool {
        let Some(voting) = self.role.voting_mut() else { return false };
        voting.unanswered.take_if(|(voter, _)| Some(*voter) != self.progress.primary);
        let Some((_, since)) = voting.unanswered else { return false };
        let due = since + voting.group.patience();
        let is_silent = self.after_large(due) <= now;
        if !is_silent {
            self.poll_later(now);
        }
        is_silent
    }

    /// Proposes the next empty entry, if the primary is silent, or is down and this is the first voter that is up.
    pub(crate) fn take_over(
        &mut self,
        state: &Replicated,
        peers: &Peers,
        standing: &Standing,
        now: Time,
    ) {
        let is_silent = self.is_primary_silent(now);
        let (own, ledger) = (state.config().node, &standing.ledger);
        let is_up = |node: &NodeId| *node == own || peers.live(*node).is_some();
        let mut orders = self.group().into_iter().flat_map(|group| group.orders(ledger.slot));
        let (voting, is_changing) = (orders.next().unwrap_or_default(), orders.next().is_some());
        drop(orders);
        // A joining voter cannot propose.
        let first_up =
            ledger.voter_set.iter().find(|(voter, node)| voting.contains(voter) && is_up(node));
        let is_due = (standing.has_log() || is_changing)
            && self.primary_node(standing).is_some_and(|primary| match is_up(&primary) {
                true => is_silent,
                false => first_up.is_some_and(|(_, node)| *node == own),
            })
            && self.follows(standing)
            && self.hears_what_it_puts(standing)
            && self.has_quorum(state, peers, standing);
        let Some(voting) = self.role.voting_mut() else { return };
        if !is_due {
            return voting.takeover = None;
        }
        let (timing, incarnation) = (voting.group.timing, voting.incarnation);
        let fresh = Takeover { first_slot: ledger.slot, last: (ledger.slot, 0), next_at: now };
        let takeover = voting.takeover.get_or_insert(fresh);
        if ledger.slot >= takeover.first_slot + SLOTS_MAX {
            *takeover = Takeover { next_at: now + PAUSE, ..fresh };
        }
        let undecided = if takeover.last.0 == ledger.slot { takeover.last.1 } else { 0 };
        if undecided >= UNDECIDED_MAX {
            return;
        }
        let is_time = takeover.next_at <= now;
        if is_time {
            takeover.last = (ledger.slot, undecided + 1);
            takeover.next_at = now + timing.slot_interval(Self::link_timing(peers, standing));
        }
        let next_at = takeover.next_at;
        self.poll_by(now, next_at);
        if is_time {
            // The inverted incarnation keeps this entry from matching a waiting request.
            let (by, epoch, rewinds) = (!incarnation, ledger.epoch, ledger.rewinds);
            self.propose_entry(
                now,
                &Entry::Calls { by, number: 0, epoch, calls: Vec::new(), rewinds },
            );
        }
    }
}
