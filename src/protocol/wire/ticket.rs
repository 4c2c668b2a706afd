//! Tickets, which identify forwarded or routed writes, and the log's record of the tickets that it has applied.
//!
//! A member may send one write through several voters, and a voter that wakes from sleep may propose it days later. So
//! the log *redeems* a write's ticket when it applies the write, and skips a write whose ticket it cannot redeem. The
//! used tickets are recorded in one *session* per sender. Sessions are part of the ledger, so all voters skip the same
//! duplicates, also after a restart.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;

/// How many senders one epoch remembers. Beyond that, the one that has been idle longest is forgotten.
const SENDERS_MAX: usize = 2_048;

/// XORed with a sender id to give the separate id for that sender's large writes.
const LARGE_SENDER_MASK: u64 = 0x5555_5555_5555_5555;

/// Identifies one forwarded write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// Only the log of this epoch may apply the write.
    pub(crate) epoch: Epoch,
    /// The sender's id, which is derived from its node id by `sender_of`.
    pub(crate) sender: u64,
    /// The sender's incarnation. Once the log has seen a later one, it refuses this ticket.
    pub(crate) incarnation: u64,
    /// Counts the sender's writes, from 1.
    pub(crate) number: u64,
    /// The sender no longer waits for any write below this number.
    pub(crate) oldest: u64,
}

/// The tickets of one sender that are used or abandoned, and whose writes must therefore not be applied any more.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Session {
    incarnation: u64,
    /// All tickets below this number are used or abandoned.
    next: u64,
    /// The used tickets above `next`, sorted. They have overtaken an earlier write.
    ahead: Vec<u64>,
    /// The log slot of the session's last change.
    slot: u64,
}

/// The sessions of one strong epoch, by sender.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sessions(BTreeMap<u64, Session>);

impl Ticket {
    /// Returns the sender id of a node's replica: the XOR of the two halves of the node id. In a partitioned cluster
    /// the node's router issues tickets too, and numbers them separately. So it needs another sender id, and uses the
    /// bitwise NOT of this one.
    pub(crate) fn sender_of(node: NodeId) -> u64 {
        (node.0 ^ (node.0 >> 64)) as u64
    }
}

/// Numbers a sender's tickets.
///
/// Large writes are counted separately, under a sender id of their own. Otherwise every small write that overtakes a
/// slow large one would stay in `Session::ahead`.
#[derive(Debug, Default)]
pub(crate) struct Issuer {
    last_small_number: u64,
    last_large_number: u64,
}

impl Issuer {
    /// Returns a generator of tickets for one message. `pending` yields the tickets that the sender still waits for.
    /// Among those of one sender id, the oldest must come first.
    pub(crate) fn issue(
        &mut self,
        (epoch, sender, incarnation): (Epoch, u64, u64),
        is_large: bool,
        pending: &mut dyn Iterator<Item = Ticket>,
    ) -> impl FnMut() -> Ticket + use<'_> {
        let (last_number, sender) = if is_large {
            (&mut self.last_large_number, sender ^ LARGE_SENDER_MASK)
        } else {
            (&mut self.last_small_number, sender)
        };
        let mut pending_of_sender = pending.filter(|ticket| ticket.sender == sender);
        let oldest = pending_of_sender.next().map_or(*last_number + 1, |ticket| ticket.number);
        move || {
            *last_number += 1;
            Ticket { epoch, sender, incarnation, number: *last_number, oldest }
        }
    }
}

impl Sessions {
    /// Uses up a ticket at `slot`. Returns false if the write was applied before, or its sender has given it up or
    /// restarted.
    pub(crate) fn redeem(&mut self, ticket: Ticket, slot: u64) -> bool {
        let session = self.0.entry(ticket.sender).or_default();
        if ticket.incarnation > session.incarnation {
            *session = Session { incarnation: ticket.incarnation, ..Session::default() };
        }
        if ticket.incarnation != session.incarnation || ticket.number < session.next {
            return false;
        }
        let Err(index) = session.ahead.binary_search(&ticket.number) else {
            return false;
        };
        session.ahead.insert(index, ticket.number);
        session.next = session.next.max(ticket.oldest);
        session.slot = slot;
        // Advance `next` over the used tickets that it has reached. They then need no entry in `ahead`.
        let mut reached_count = 0;
        while let Some(number) =
            session.ahead.get(reached_count).filter(|number| **number <= session.next)
        {
            session.next = session.next.max(number.saturating_add(1));
            reached_count += 1;
        }
        session.ahead.drain(..reached_count);
        self.forget_idle_senders();
        true
    }

    /// Whether [`Self::redeem`] would accept the ticket.
    pub(crate) fn is_unused(&self, ticket: Ticket) -> bool {
        // Redeem the ticket in a copy of the sender's session, where the slot does not matter.
        let session = self.0.get(&ticket.sender).map(|session| (ticket.sender, session.clone()));
        Self(session.into_iter().collect()).redeem(ticket, 0)
    }

    /// Returns the sessions that `slot` has changed, for the journal.
    pub(crate) fn changed_at(&self, slot: u64) -> Self {
        Self(
            self.0
                .iter()
                .filter(|(_, session)| session.slot == slot)
                .map(|(sender, session)| (*sender, session.clone()))
                .collect(),
        )
    }

    /// Replays the changes that `changed_at` returned.
    pub(crate) fn update(&mut self, changed: Self) {
        self.0.extend(changed.0);
        self.forget_idle_senders();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the sessions that have been idle longest, until at most `SENDERS_MAX` remain.
    fn forget_idle_senders(&mut self) {
        while self.0.len() > SENDERS_MAX
            && let Some((&idlest_sender, _)) = self.0.iter().min_by_key(|(_, session)| session.slot)
        {
            self.0.remove(&idlest_sender);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_redeemed_at_most_once_and_replay_restores_the_sessions() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut sessions, mut replayed, mut applied) =
                (Sessions::default(), Sessions::default(), Vec::<Ticket>::new());
            for slot in 1..80 {
                let number = slot / 4 + rng.u64(1..8);
                let (sender, incarnation) = (rng.u64(..2), (slot + rng.u64(..10)) / 40);
                let ticket = Ticket {
                    epoch: Epoch(1),
                    sender,
                    incarnation,
                    number,
                    oldest: number.saturating_sub(rng.u64(..9)),
                };
                // The model: an applied ticket excludes its duplicates, and the writes that its sender had abandoned by
                // then.
                let excludes = |earlier: &Ticket| {
                    earlier.sender == sender
                        && (earlier.incarnation > incarnation
                            || earlier.incarnation == incarnation
                                && (earlier.number == number || earlier.oldest > number))
                };
                let is_new = !applied.iter().any(excludes);
                assert_eq!(sessions.is_unused(ticket), is_new, "seed {seed}");
                assert_eq!(sessions.redeem(ticket, slot), is_new, "seed {seed}");
                applied.extend(is_new.then_some(ticket));
                replayed.update(sessions.changed_at(slot));
                assert_eq!(replayed, sessions);
            }
        }
    }
}
