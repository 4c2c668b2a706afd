//! Stamps, which order writes, and dots, which identify their cells.
//!
//! A [`Stamp`] is Lamport's clock (Lamport 1978, "Time, Clocks, and the Ordering of Events"): the counter is greater
//! than that of everything its writer had seen, and the writer's [`Origin`] breaks ties, so stamps are totally ordered
//! and the order respects causality. Counters jump when a foreign stamp is seen, so they say nothing about what is
//! missing.
//!
//! A [`Dot`] does reveal gaps (Preguiça et al. 2010, "Dotted Version Vectors"): each origin numbers the cells it writes
//! 1, 2, 3, … per shard, without holes, so a missing number is a missing cell. A write of several cells has one stamp
//! and one consecutive dot per cell. One dot for the whole write would not do: once some of its cells are overwritten,
//! a node forwards only the others, and must be able to say which ones it sent (see `gossip::delta`).
//!
//! The `seq` of a dot is at most the Lamport counter of its stamp. A vector with sequence numbers above all counters
//! seen is therefore invalid.
//!
//! The epoch is the most significant part of a stamp, so a delayed write with a huge counter never beats a write from a
//! later epoch. The epoch grows with every mode switch, even an aborted one.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::id::Origin;

/// The number of a period between mode switches: even for eventual mode, odd for strong mode.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize,
)]
pub struct Epoch(pub u32);

impl Epoch {
    /// Whether this is an epoch of strong mode.
    #[inline]
    pub(crate) fn is_strong(self) -> bool {
        self.0 % 2 == 1
    }
}

/// A Lamport counter: greater than the greatest its writer had seen.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize,
)]
pub struct Lamport(pub u64);

impl Lamport {
    /// Returns the counter for the next write, which has `cells` cells, or `None` on overflow.
    ///
    /// The counter grows by one per cell, so that it never falls behind the dots' sequence numbers.
    pub fn after(self, cells: u64) -> Option<Self> {
        self.0.checked_add(cells).map(Self)
    }
}

/// The place of a write in the total order: the greater stamp wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The mode's epoch in which the write was made.
    pub epoch: Epoch,
    /// The writer's Lamport counter.
    pub lamport: Lamport,
    /// The writer, which breaks ties.
    pub origin: Origin,
}

/// Identifies one cell of a write: the `seq`-th cell that its origin wrote in its shard, counted from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The writer.
    pub origin: Origin,
    /// The number of the cell, dense from 1.
    pub seq: u64,
}

impl Stamp {
    /// Formats the stamp for people: `Lamport 5 at bob`. `Display` gives the exact form, for programs.
    pub(crate) fn written_at(self, writer: &str) -> String {
        format!("Lamport {} at {writer}", self.lamport.0)
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}@{}", self.epoch.0, self.lamport.0, self.origin)
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stamp {self}")
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.origin, self.seq)
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "dot {self}")
    }
}
