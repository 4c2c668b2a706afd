//! The replies to forwarded writes, which a voter keeps in case their sender repeats them.

use std::collections::BTreeMap;

use crate::protocol::model::time::WallTime;
use crate::protocol::wire::outcome::{Outcome, Refusal};
use crate::protocol::wire::ticket::Ticket;

/// Beyond this size, all replies are dropped. A repeated write is then answered with `UNKNOWN`.
const BYTES_MAX: usize = 32 << 20;

/// A cache of replies, keyed by the ticket's sender, incarnation and number. If the write has set a relative TTL, the
/// time from which that TTL counts is stored too. Before the voter repeats the reply, it checks that this time is not
/// before the request reached the client's node (`leases`).
#[derive(Debug, Default)]
pub(crate) struct Replies {
    by_ticket: BTreeMap<(u64, u64, u64), (Outcome, Option<WallTime>)>,
    bytes: usize,
}

impl Replies {
    /// Keeps a reply, and drops those that its sender no longer waits for.
    pub(crate) fn keep(&mut self, ticket: Ticket, outcome: &Outcome, ttl_start: Option<WallTime>) {
        let Ticket { sender, incarnation, number, oldest, .. } = ticket;
        // These are from the sender's earlier incarnations, or below the oldest ticket that it still waits for.
        let obsolete =
            self.by_ticket.extract_if((sender, 0, 0)..(sender, incarnation, oldest), |_, _| true);
        self.bytes -= obsolete.map(|(_, (outcome, _))| memory_bytes(&outcome)).sum::<usize>();
        self.bytes += memory_bytes(outcome);
        if self.bytes <= BYTES_MAX {
            self.by_ticket.insert((sender, incarnation, number), (outcome.clone(), ttl_start));
        } else {
            *self = Self::default();
        }
    }

    /// The reply to a write that was applied before, with its TTL's start. It is `UNKNOWN` if the cache has lost it,
    /// after a restart, a state transfer or an overflow.
    pub(crate) fn cached_reply(&self, ticket: Ticket) -> (Outcome, Option<WallTime>) {
        let cached = self.by_ticket.get(&(ticket.sender, ticket.incarnation, ticket.number));
        cached.cloned().unwrap_or_else(|| (Outcome::failed(Refusal::Unknown), None))
    }
}

/// Estimates the memory of a cached reply.
fn memory_bytes(outcome: &Outcome) -> usize {
    let effects = outcome.effects.as_ref().map_or(0, |it| crate::msgpack::encode(it).len());
    2 * size_of::<Outcome>() + outcome.answer.as_ref().map_or(0, |it| it.bytes()) + effects
}
