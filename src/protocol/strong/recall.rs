//! Lets a voter fetch the outcomes of its own log entries from other voters, when it will never apply those entries
//! itself.
//!
//! Suppose that voter A proposes an entry for its clients, and then falls behind. B and C decide the entry in slot 100,
//! apply it, and later truncate their logs beyond that slot. A now no longer follows the log, and will skip slot 100 by
//! a state transfer. But its clients still wait for their outcomes.
//!
//! Every voter computes the same outcomes. So each caches those of the other voters' latest entries, and A asks for
//! them with a `Recall`. If an outcome is no longer cached, or the answer is lost, the client never learns it.
//!
//! An entry's *proposer* is the voter whose clients wait for it, here A. The proposer is identified by its
//! *incarnation*, a random number that it draws whenever it starts to vote, and it numbers its entries.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::requests::{RequestContext, Requests};
use crate::msgpack;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::framing::RECALL_PREFIX;
use crate::protocol::wire::message::Message;
use crate::protocol::wire::outcome::Outcome;
use crate::protocol::wire::relayed::Relayed;
use crate::protocol::wire::strong_message::StrongMessage;

/// The most entries that are cached per proposer: more than it can have undecided.
const ENTRIES_MAX: usize = 72;

/// The most bytes of outcomes per proposer: about 2,000 short replies.
const BYTES_MAX: usize = 256 << 10;

/// The most proposers whose outcomes are cached. The largest voter set has 9 voters, including this one.
const PROPOSERS_MAX: usize = 8;

/// A request for the outcomes of one proposer's entries, or its answer. `by` is the proposer's incarnation.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Recall {
    /// Asks for the outcomes of the entries with these numbers. A voter that does not follow the log sends this to all
    /// voters, each time that it is polled.
    Ask { by: u64, numbers: Vec<u64> },
    /// The outcomes of those requested entries that the sender has cached, by entry number. The sender then removes
    /// them from its cache, so it sends each only once.
    Answer { by: u64, entries: Vec<(u64, Vec<Relayed>)> },
}

/// Whether this is a `Core` message other than a `Recall`. The voters recover from the loss of such a message, so a
/// node whose disk is behind may drop it.
pub(crate) fn is_consensus(message: &Message) -> bool {
    let Message::Strong(message) = message else { return false };
    matches!(&**message, StrongMessage::Core { bytes, .. } if !bytes.starts_with(RECALL_PREFIX))
}

/// The outcomes of other voters' entries, by proposer, with the most recently active proposer last.
#[derive(Debug, Default)]
pub(crate) struct OutcomeCache(Vec<ProposerCache>);

/// The outcomes of one proposer's latest entries, oldest first, each with the entry's number.
#[derive(Debug, Default)]
struct ProposerCache {
    incarnation: u64,
    entries: VecDeque<(u64, Vec<Outcome>)>,
    bytes: usize,
}

impl OutcomeCache {
    /// Caches the outcomes of all calls of one entry, and evicts the oldest entries beyond the limits.
    pub(super) fn insert(&mut self, incarnation: u64, entry_number: u64, outcomes: Vec<Outcome>) {
        let bytes = memory_bytes(&outcomes);
        if bytes > BYTES_MAX {
            return;
        }
        let existing = self
            .0
            .iter()
            .position(|it| it.incarnation == incarnation)
            .map(|index| self.0.remove(index));
        let mut proposer =
            existing.unwrap_or_else(|| ProposerCache { incarnation, ..ProposerCache::default() });
        proposer.bytes += bytes;
        while (proposer.entries.len() >= ENTRIES_MAX || proposer.bytes > BYTES_MAX)
            && let Some((_, oldest)) = proposer.entries.pop_front()
        {
            proposer.bytes -= memory_bytes(&oldest);
        }
        proposer.entries.push_back((entry_number, outcomes));
        if self.0.len() >= PROPOSERS_MAX {
            self.0.remove(0);
        }
        self.0.push(proposer);
    }

    /// Removes and returns the cached outcomes of these entries.
    fn take(&mut self, incarnation: u64, numbers: &[u64]) -> Vec<(u64, Vec<Relayed>)> {
        let Some(proposer) = self.0.iter_mut().find(|it| it.incarnation == incarnation) else {
            return Vec::new();
        };
        let (wanted, rest): (VecDeque<_>, _) =
            proposer.entries.drain(..).partition(|(number, _)| numbers.contains(number));
        proposer.entries = rest;
        proposer.bytes -= wanted.iter().map(|(_, it)| memory_bytes(it)).sum::<usize>();
        let relayed = |outcomes: Vec<Outcome>| outcomes.into_iter().map(Relayed::from).collect();
        wanted.into_iter().map(|(number, outcomes)| (number, relayed(outcomes))).collect()
    }
}

impl Recall {
    /// Returns `None` for the library's messages, and for malformed ones, which the library then rejects.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::decode(bytes.strip_prefix(RECALL_PREFIX)?).ok()
    }

    /// If this voter no longer follows the log, asks all voters for the outcomes of the entries that it still waits
    /// for.
    pub(super) fn request(requests: &Requests, cx: &mut RequestContext<'_>) {
        let is_due = !cx.hard_state.following && !requests.has_no_proposals();
        let Some(by) = cx.log.incarnation().filter(|_| is_due) else { return };
        let (request, hard_state) =
            (Self::Ask { by, numbers: requests.undecided_entry_numbers() }, cx.hard_state);
        hard_state.ledger.voter_set.values().for_each(|node| request.send(cx, *node));
    }

    /// Answers an `Ask` from the cache, or passes the outcomes in an `Answer` to the clients that wait for them.
    pub(super) fn receive(
        self,
        requests: &mut Requests,
        cx: &mut RequestContext<'_>,
        peer: NodeId,
    ) {
        match self {
            Self::Ask { by, numbers } => {
                let entries = cx.log.outcome_cache.take(by, &numbers);
                if !entries.is_empty() {
                    Self::Answer { by, entries }.send(cx, peer);
                }
            }
            Self::Answer { by, entries } if Some(by) == cx.log.incarnation() => {
                for (number, outcomes) in entries {
                    let (requesters, ttl_check) = requests.remove_proposed(number);
                    for (requester, outcome) in requesters.into_iter().zip(outcomes) {
                        let outcome = outcome.into_outcome(cx.state.config().shard);
                        // If the cluster switches to eventual mode, this client's next write runs locally, and must get
                        // a higher stamp than this one. So raise the Lamport counter, unless the stamp is implausibly
                        // far ahead.
                        if let Some((stamp, _)) = outcome.last_write()
                            && !cx.state.is_runaway(stamp.lamport)
                        {
                            cx.state.raise_lamport(stamp.lamport);
                        }
                        // The reply to a write with a relative TTL must wait until the voters' clocks confirm the time
                        // from which the TTL counts (see `requests::leases`). An outcome does not say whether its write
                        // has set a TTL, so if the entry has a `ttl_check`, all of its writes wait.
                        let ttl_check = ttl_check.filter(|_| outcome.may_have_written());
                        requests.answer_applied(cx.state.now(), requester, outcome, ttl_check);
                    }
                }
            }
            // An answer for an earlier incarnation of this voter.
            Self::Answer { .. } => {}
        }
    }

    fn send(&self, cx: &mut RequestContext<'_>, node: NodeId) {
        if cx.peers.live(node).is_some() {
            cx.log.send_side_message(
                cx.state,
                cx.hard_state,
                node,
                (RECALL_PREFIX, self),
                cx.output,
            );
        }
    }
}

/// Estimates the memory that the outcomes take.
fn memory_bytes(outcomes: &[Outcome]) -> usize {
    let size_of_one = |outcome: &Outcome| {
        let published = outcome.effects.iter().flat_map(|effects| &effects.published);
        let published = published.map(|(channel, message, _)| channel.len() + message.len());
        size_of::<Outcome>()
            + outcome.answer.as_ref().map_or(0, |answer| answer.bytes())
            + published.sum::<usize>()
    };
    outcomes.iter().map(size_of_one).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::Answer;

    #[test]
    fn a_busy_proposer_displaces_only_its_own_outcomes() {
        let (mut cache, all) = (OutcomeCache::default(), Vec::from_iter(0..200));
        let reply = |bytes| vec![Outcome::answered(Answer::Bulk(vec![0; bytes]))];
        cache.insert(1, 0, reply(1));
        for number in 0..200 {
            cache.insert(2, number, reply(1));
            cache.insert(3, number, reply(BYTES_MAX / 3));
        }
        cache.insert(1, 1, reply(BYTES_MAX));
        // Proposer 1 keeps its small entry, 2 is limited by count and 3 by bytes. A second request finds nothing.
        assert_eq!([1, 2, 3, 3].map(|by| cache.take(by, &all).len()), [1, ENTRIES_MAX, 2, 0]);
        (0..100).for_each(|by| cache.insert(by, 0, reply(1)));
        assert_eq!(cache.0.len(), PROPOSERS_MAX);
    }
}
