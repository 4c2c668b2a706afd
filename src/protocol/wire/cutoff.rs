//! Terms and cutoffs, by which the log voids writes that nobody waits for any more. Wire level 28.
//!
//! The consensus library cannot withdraw an entry, so it may decide one minutes after its client was told `UNKNOWN`.
//! Each request therefore carries the [`Term`] of its client's node, and each entry that of its proposer. The ledger
//! keeps the highest term of every node, its *cutoff*. Whatever is decided with a lower term is void.
//!
//! A node raises its own term when it gives up a write, and the voters raise it when the node goes down.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ticket::Ticket;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;

/// How many nodes one epoch remembers. Beyond that, the lowest cutoff applies to all nodes.
pub(crate) const CUTOFFS_MAX: usize = 256;

/// A node's term. Fields are compared in order, so a raise by the voters outranks any raise by the node itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Term {
    /// The epoch and slot at which a voter last saw the node go down.
    pub(crate) down: (Epoch, u64),
    /// How often the node has given up writes since.
    pub(crate) give_ups: u32,
}

/// The node that issued a request or an entry, with its term at that time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Author {
    /// The node's id, folded into 64 bits.
    pub(crate) node: u64,
    #[serde(default, skip_serializing_if = "Term::is_first")]
    pub(crate) term: Term,
}

/// The cutoffs of one strong epoch. They only rise.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cutoffs {
    floor: Term,
    by_node: BTreeMap<u64, Term>,
}

impl Term {
    /// Moves past the term in which a write was sent that has now been given up.
    pub(crate) fn give_up(&mut self, sent_in: Self) {
        self.advance_to(Self { give_ups: sent_in.give_ups.saturating_add(1), ..sent_in });
    }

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
            self.floor = self.by_node.values().copied().min().unwrap_or(term);
            self.by_node.retain(|_, it| *it > self.floor);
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
            assert!(
                model
                    .iter()
                    .all(|(node, it)| cutoffs.of(*node) == *it
                        || !is_exact && cutoffs.of(*node) > *it)
            );
            assert!(cutoffs.by_node.len() <= CUTOFFS_MAX);
        }
    }
}
