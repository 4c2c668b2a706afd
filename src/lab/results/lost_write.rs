//! Finds one write that a partition has cost: it was acknowledged on one side, and discarded for a write on another.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::faults::FaultTimeline;
use super::record::{History, Trace};
use super::statistics::milliseconds;

/// Two writes of one key, of which neither writer had seen the other.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct LostWrite {
    /// The key's number, as in `--export`.
    pub(in crate::lab) key: usize,
    pub(in crate::lab) loser: StampedWrite,
    pub(in crate::lab) winner: StampedWrite,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct StampedWrite {
    pub(in crate::lab) peer: String,
    /// The write's number, as in `--export`. Its value begins with that.
    pub(in crate::lab) value: usize,
    /// The whole stamp, and its Lamport counter.
    pub(in crate::lab) stamp: String,
    pub(in crate::lab) lamport: u64,
    /// When it was acknowledged, from the start of the load.
    pub(in crate::lab) acked_ms: f64,
}

impl LostWrite {
    /// Returns the first write of the longest cut that has lost a conflict. Its winner is the write with the highest
    /// stamp among those whose writers did not have it. `names` is by node number.
    pub(in crate::lab) fn find(
        timeline: &FaultTimeline,
        history: &History,
        names: &[String],
        has_lost_conflict: impl Fn(&Trace) -> bool,
    ) -> Option<Self> {
        let (from, to) = timeline.outage().filter(|_| timeline.has_cut())?;
        let is_in_cut = |at: Duration| (from..to).contains(&at.as_secs_f64());
        let stamp = |write: &Trace| write.ack.map(|(_, stamp)| stamp);
        let shown = |write: &Trace| {
            let (acked_at, stamp) = write.ack?;
            Some(StampedWrite {
                peer: names.get(write.planned.node)?.clone(),
                value: write.planned.index,
                stamp: stamp.to_string(),
                lamport: stamp.lamport.0,
                acked_ms: milliseconds(acked_at),
            })
        };
        let mut losers = history.writes.iter().enumerate().filter(|(_, write)| {
            write.ack.is_some_and(|(at, _)| is_in_cut(at)) && has_lost_conflict(write)
        });
        losers.find_map(|(index, loser)| {
            // Both times are from the clock of the other write's node.
            let is_unaware = |other: &Trace| {
                let mut by_node = history.arrivals_by_node.iter();
                let arrivals = by_node.find(|(node, _)| *node == other.planned.node);
                arrivals.is_some_and(|(_, at)| at[index].is_none() || at[index] > other.issued_at)
            };
            let rivals = history.writes.iter().filter(|other| {
                other.planned.key == loser.planned.key && stamp(other) > stamp(loser)
            });
            let winner = rivals.filter(|it| is_unaware(it)).max_by_key(|it| stamp(it))?;
            Some(Self { key: loser.planned.key, loser: shown(loser)?, winner: shown(winner)? })
        })
    }
}
