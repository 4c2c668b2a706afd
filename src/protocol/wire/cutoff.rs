//! Terms and cutoffs, which make the log ignore writes that no client waits for any more.
//!
//! The consensus library cannot withdraw an entry, so it may decide one minutes after the client was told `UNKNOWN`.
//! For example, a client of node A sends `SET x 1` and gets `UNKNOWN`. It reads `x` and finds the old value. Only then
//! is the `SET` decided, and changes `x` after all.
//!
//! To prevent that, each request carries the [`Term`] of its client's node, and each entry carries the term of the node
//! that proposed it. For every node, the ledger keeps the highest term that the log has seen: the node's *cutoff*. A
//! request or entry whose term is below its node's cutoff is *void*, and the log does not apply it.
//!
//! A node raises its own term when it *gives up* a write, by answering `UNKNOWN`. The voters raise a node's term when
//! that node goes down. In the example, the `SET` has term 0, and A sends the read in term 1. The read waits until A's
//! cutoff is 1, and from then on the `SET` is void.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ticket::Ticket;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;

/// The most nodes that have a cutoff of their own in one epoch. If there are more, the lowest of their cutoffs becomes
/// `Cutoffs::floor`, which applies to all other nodes.
pub(crate) const CUTOFFS_MAX: usize = 256;

/// A node's term. Terms are compared by `down` first. So the term that the voters set when a node goes down is above
/// every term that the node had reached by giving up writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Term {
    /// The epoch and log slot at which a voter last saw the node go down.
    pub(crate) down: (Epoch, u64),
    /// How often the node has given up writes since it last went down.
    pub(crate) give_ups: u32,
}

/// The node that issued a request or an entry, with its term at that time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Author {
    /// The node's id, XORed down to 64 bits by `Ticket::sender_of`.
    pub(crate) node: u64,
    #[serde(default, skip_serializing_if = "Term::is_first")]
    pub(crate) term: Term,
}

/// The cutoffs of one strong epoch. They only rise.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cutoffs {
    /// The cutoff of every node that is not in `by_node`.
    floor: Term,
    /// The cutoffs above `floor`, by `Author::node`.
    by_node: BTreeMap<u64, Term>,
}

impl Term {
    /// Raises this term above `sent_in`, the term of a write that the node has given up, so that the log can void the
    /// write.
    pub(crate) fn give_up(&mut self, sent_in: Self) {
        self.advance_to(Self { give_ups: sent_in.give_ups.saturating_add(1), ..sent_in });
    }

    /// Raises this term to `other`, if that is higher.
    pub(crate) fn advance_to(&mut self, other: Self) {
        *self = other.max(*self);
    }

    fn is_first(&self) -> bool {
        *self == Self::default()
    }
}

impl Author {
    pub(crate) fn new(node: NodeId, term: Term) -> Self {
        Self { node: Ticket::sender_of(node), term }
    }
}

impl Cutoffs {
    /// Returns the cutoff of `node`, an id as in `Author::node`.
    pub(crate) fn of(&self, node: u64) -> Term {
        self.by_node.get(&node).copied().unwrap_or(self.floor)
    }

    /// Raises a node's cutoff to the given term. Returns whether it rose.
    pub(crate) fn raise(&mut self, Author { node, term }: Author) -> bool {
        if term <= self.of(node) {
            return false;
        }
        self.by_node.insert(node, term);
        if self.by_node.len() > CUTOFFS_MAX {
            // Make room by raising the floor to the lowest listed cutoff, whose entries are then redundant. That raises
            // the cutoffs of unlisted nodes too, but lowers none.
            self.floor = self.by_node.values().copied().min().unwrap_or(term);
            self.by_node.retain(|_, cutoff| *cutoff > self.floor);
        }
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_bounded_and_no_cutoff_falls() {
        let (mut cutoffs, mut model) = (Cutoffs::default(), BTreeMap::<u64, Term>::new());
        let mut rng = fastrand::Rng::with_seed(1);
        for slot in 0..1_000 {
            let term = Term { down: (Epoch(1), rng.u64(..=slot)), give_ups: rng.u32(..3) };
            let node = rng.u64(..600);
            cutoffs.raise(Author { node, term });
            model.entry(node).or_default().advance_to(term);
            let is_exact = model.len() <= CUTOFFS_MAX;
            for (node, expected) in &model {
                let cutoff = cutoffs.of(*node);
                assert!(cutoff == *expected || (!is_exact && cutoff > *expected));
            }
            assert!(cutoffs.by_node.len() <= CUTOFFS_MAX);
        }
    }
}
