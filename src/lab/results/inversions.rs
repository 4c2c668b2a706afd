//! Counts *inversions* in a `compare` run: a write begins after another write to its key was acknowledged, but gets the
//! lower stamp, so that the older write wins.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::results::record::Trace;

/// How many overwrites lost to a write that they should have replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::lab) struct Inversions {
    /// Acknowledged writes issued after another write to their key had been acknowledged.
    pub(in crate::lab) overwrites: u64,
    /// The overwrites for which such an earlier write has the higher stamp.
    pub(in crate::lab) older_won: u64,
}

impl Inversions {
    /// Counts the inversions. Writes that overlap, or are at most `margin` apart, have no known order and do not count.
    pub(in crate::lab) fn count(writes: &[Trace], margin: Duration) -> Self {
        // Each write has two events: its issue and its acknowledgement. An event is (key, time, is_ack, stamp), so at
        // equal times an issue sorts first. Acknowledgements are moved later by `margin`.
        let mut events = Vec::new();
        for write in writes {
            if let (Some(issued), Some((acked, stamp))) = (write.issued_at, write.ack) {
                events.push((write.planned.key, issued, false, stamp));
                events.push((write.planned.key, acked.max(issued) + margin, true, stamp));
            }
        }
        events.sort_unstable();
        let mut count = Self::default();
        for of_key in events.chunk_by(|(one_key, ..), (other_key, ..)| one_key == other_key) {
            let mut highest_acked = None;
            for &(_, _, is_ack, stamp) in of_key {
                if is_ack {
                    highest_acked = highest_acked.max(Some(stamp));
                } else if let Some(highest_acked) = highest_acked {
                    count.overwrites += 1;
                    count.older_won += u64::from(highest_acked > stamp);
                }
            }
        }
        count
    }

    pub(in crate::lab) fn plus(self, other: Self) -> Self {
        Self {
            overwrites: self.overwrites.saturating_add(other.overwrites),
            older_won: self.older_won.saturating_add(other.older_won),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::record::tests::{ms, trace};

    /// The second write overlaps the first, the third loses to the first, the fourth wins, and the fifth has another
    /// key. With a margin of 3 ms, the third is too close to the earlier ones to count.
    #[test]
    fn only_writes_with_a_known_order_count() {
        // (key, issue in ms, acknowledgement in ms, Lamport counter)
        let writes = [(0, 0, 5, 9), (0, 4, 6, 1), (0, 8, 9, 2), (0, 20, 21, 10), (1, 30, 31, 1)];
        let writes = writes.map(|(key, issued, acked, stamp)| trace(key, issued, acked, stamp));
        assert_eq!(Inversions::count(&writes, ms(0)), Inversions { overwrites: 2, older_won: 1 });
        assert_eq!(Inversions::count(&writes, ms(3)), Inversions { overwrites: 1, older_won: 0 });
    }
}
