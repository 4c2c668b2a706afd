//! Bounds how far the disk lags behind acknowledged writes.
//!
//! With [`Durability::Interval`](crate::protocol::model::config::Durability::Interval) clients are answered before
//! their writes are synced. If the disk is slower than the clients, the writes that a power failure would lose would
//! grow without bound. So the journal's end is sampled regularly, and replies wait once a sample has stayed unsynced
//! for too long.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::storage::Position;

/// New replies wait once the oldest unsynced sample is this old: twice the default time between two syncs.
const LAG_MAX: Duration = Duration::from_secs(2);

/// How often the journal's end position is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// The sampled journal positions that are not synced yet, each with its time, oldest first.
#[derive(Debug, Default)]
pub(super) struct Lag(VecDeque<(Position, Instant)>);

impl Lag {
    /// Whether the reply to a write that ends at `last` must wait until that position is durable. If not, it records
    /// `last` as a sample when one is due. `durable` is the position that is synced already.
    pub(super) fn must_wait(&mut self, durable: Position, last: Position, now: Instant) -> bool {
        let synced = self.0.partition_point(|(position, _)| *position <= durable);
        self.0.drain(..synced);
        if self.0.front().is_some_and(|(_, at)| now.duration_since(*at) >= LAG_MAX) {
            return true;
        }
        if self.0.back().is_none_or(|(_, at)| now.duration_since(*at) >= SAMPLE_INTERVAL) {
            self.0.push_back((last, now));
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A write comes every 100 ms, and the disk stalls after the tenth.
    #[test]
    fn answers_wait_for_a_disk_that_is_too_far_behind() {
        let (mut lag, begin) = (Lag::default(), Instant::now());
        let at = |number: u64| begin + Duration::from_millis(100 * number);
        for number in 1..=10 {
            assert!(!lag.must_wait(Position(number), Position(number), at(number)));
        }
        let waits = |number: &u64| lag.must_wait(Position(10), Position(*number), at(*number));
        let waiting: Vec<_> = (11..=60).filter(waits).collect();
        // Replies wait from 2 s after the first sampled write that is not synced.
        assert_eq!(waiting, Vec::from_iter(31..=60));
        assert!(lag.0.len() <= 8, "{lag:?}");
        assert!(!lag.must_wait(Position(60), Position(61), at(61)), "the disk has caught up");
    }
}
