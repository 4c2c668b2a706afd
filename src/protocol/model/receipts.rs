//! Records when each dot entered a node's version vectors, so that `quorumor compare` can measure how fast writes
//! spread.
//!
//! A write has reached a node when the node's vector contains its dot. The write's cell need not have arrived: a delta
//! carries only surviving cells. Comparing vectors covers every way in which a dot can arrive.

use std::collections::BTreeMap;
use std::time::Duration;

use super::id::{Origin, ShardId};
use super::stamp::Dot;
use super::version::VersionVector;

/// The initial time resolution. When the list of entries is full, `Receipts` merges entries that arrived at nearly the
/// same time, and doubles the resolution up to `RESOLUTION_MAX` until that frees enough of them.
const RESOLUTION_MIN: Duration = Duration::from_micros(100);
const RESOLUTION_MAX: Duration = Duration::from_secs(1);

/// The arrival times at one node. Any clock will do, as long as all times come from it.
#[derive(Debug)]
pub(crate) struct Receipts {
    /// The dots of each shard that have been recorded.
    recorded_dots: BTreeMap<ShardId, VersionVector>,
    entries: Vec<Entry>,
    entries_max: usize,
    /// The most by which a recorded time may be late, once entries have been merged to save space.
    resolution: Duration,
}

/// The dots of `origin` from `first` to `last` arrived at the time `at`.
#[derive(Debug)]
struct Entry {
    shard: ShardId,
    origin: Origin,
    first: u64,
    last: u64,
    at: Duration,
}

impl Receipts {
    /// Creates an empty list with room for `entries_max` entries. If even the coarsest resolution leaves no room,
    /// further dots get no time.
    pub(crate) fn new(entries_max: usize) -> Self {
        let (recorded_dots, entries) = Default::default();
        Self { recorded_dots, entries, entries_max, resolution: RESOLUTION_MIN }
    }

    /// Records the dots that a shard's vector has gained since the last call.
    pub(crate) fn record(&mut self, shard: ShardId, vector: &VersionVector, at: Duration) {
        for (origin, ranges) in vector.minus(self.recorded_dots.entry(shard).or_default()) {
            for (first, last) in ranges {
                self.push(Entry { shard, origin, first, last, at });
            }
        }
    }

    /// Records a single dot, unless it has arrived before.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn add(&mut self, shard: ShardId, dot: Dot, at: Duration) {
        if !self.recorded_dots.entry(shard).or_default().contains(dot) {
            self.push(Entry { shard, origin: dot.origin, first: dot.seq, last: dot.seq, at });
        }
    }

    /// Returns a function that tells when a dot arrived, or `None` if no time was recorded for it.
    pub(crate) fn arrival_lookup(&mut self) -> impl Fn(ShardId, Dot) -> Option<Duration> + '_ {
        self.sort();
        let entries = &self.entries;
        move |shard, Dot { origin, seq }| {
            let index = entries.partition_point(|entry| {
                (entry.shard, entry.origin, entry.last) < (shard, origin, seq)
            });
            let has_dot = |entry: &&Entry| {
                (entry.shard, entry.origin) == (shard, origin) && entry.first <= seq
            };
            entries.get(index).filter(has_dot).map(|entry| entry.at)
        }
    }

    /// Adds an entry. If the list is full, first merges entries at ever coarser resolutions until half of it is free.
    fn push(&mut self, entry: Entry) {
        let recorded_dots = self.recorded_dots.entry(entry.shard).or_default();
        recorded_dots.insert_all(entry.origin, entry.first, entry.last);
        if self.entries.len() == self.entries_max {
            while self.resolution < RESOLUTION_MAX {
                self.coalesce();
                if self.entries.len() <= self.entries_max / 2 {
                    break;
                }
                self.resolution *= 2;
            }
        }
        if self.entries.len() < self.entries_max {
            self.entries.push(entry);
        }
    }

    /// Merges adjacent ranges of one origin that arrived in the same interval of the resolution. The merged entry takes
    /// the later time.
    fn coalesce(&mut self) {
        self.sort();
        let resolution = self.resolution.as_nanos();
        let group = |entry: &Entry| (entry.shard, entry.origin, entry.at.as_nanos() / resolution);
        self.entries.dedup_by(|next, kept| {
            let merges = group(next) == group(kept) && next.first - 1 == kept.last;
            if merges {
                (kept.last, kept.at) = (next.last, kept.at.max(next.at));
            }
            merges
        });
    }

    fn sort(&mut self) {
        self.entries.sort_unstable_by_key(|it| (it.shard, it.origin, it.first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(0);

    fn dot(seq: u64) -> Dot {
        Dot { origin: Origin(1), seq }
    }

    /// Dot 3 arrives before the dots 1 and 2, and counts at once. It then leaves the vector and returns, and keeps its
    /// first time.
    #[test]
    fn a_dot_has_the_time_at_which_the_vector_first_contained_it() {
        let (mut receipts, mut vector) = (Receipts::new(100), VersionVector::default());
        vector.insert(dot(3));
        receipts.record(SHARD, &vector, Duration::from_secs(1));
        receipts.record(SHARD, &VersionVector::default(), Duration::from_secs(2));
        vector.insert_all(Origin(1), 1, 4);
        receipts.record(SHARD, &vector, Duration::from_secs(3));
        receipts.add(ShardId(1), dot(2), Duration::from_secs(4));
        receipts.add(ShardId(1), dot(2), Duration::from_secs(5));
        let time = receipts.arrival_lookup();
        let seconds = |shard| [1, 2, 3, 4, 5].map(|seq| Some(time(shard, dot(seq))?.as_secs()));
        assert_eq!(seconds(SHARD), [Some(3), Some(3), Some(1), Some(3), None]);
        assert_eq!(seconds(ShardId(1)), [None, Some(4), None, None, None]);
    }

    /// 1,000 dots arrive 10 µs apart, and must fit into 64 entries. The resolution that this needs is at most 400 µs.
    #[test]
    fn merging_entries_makes_times_only_slightly_late() {
        let (mut receipts, arrival) = (Receipts::new(64), |seq| Duration::from_micros(10 * seq));
        (1..=1_000).for_each(|seq| receipts.add(SHARD, dot(seq), arrival(seq)));
        assert!(receipts.entries.len() <= 64);
        let time = receipts.arrival_lookup();
        for seq in 1..=1_000 {
            let late = time(SHARD, dot(seq)).unwrap().checked_sub(arrival(seq)).unwrap();
            assert!(late < Duration::from_micros(400), "{seq}: {late:?}");
        }
    }
}
