//! Records when writes arrived at this node, to about a second, so that `QUORUMOR.WHY` can report the age of a key's
//! value.
//!
//! A timestamp in every cell would cost too much. Instead the version vector is sampled every second, and one entry
//! stands for all of an origin's new writes. The entries are kept in a bounded ring buffer, in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;

/// The interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// How many entries are kept: over an hour with one writer, a minute with seventy.
const ARRIVALS_MAX: usize = 4_096;

/// The arrival times of the most recent writes.
#[derive(Debug)]
pub(crate) struct Arrivals {
    /// When the next sample is due.
    next_sample: Time,
    /// Each origin's highest gap-free sequence number at the last sample.
    sampled_seqs: BTreeMap<Origin, u64>,
    /// The oldest first.
    ring: VecDeque<Arrival>,
}

/// The writes of one origin that were new in the sample at `sampled_at`: those after `previous_seq`, up to and
/// including `last_seq`.
#[derive(Debug)]
struct Arrival {
    sampled_at: Time,
    origin: Origin,
    previous_seq: u64,
    last_seq: u64,
}

impl Arrivals {
    /// Starts from `vector`, whose dots have no known arrival time.
    pub(crate) fn starting_from(vector: &VersionVector) -> Self {
        let sampled_seqs = vector.iter().map(|(origin, held)| (origin, held.dense())).collect();
        Self { next_sample: Time::START, sampled_seqs, ring: VecDeque::new() }
    }

    /// If a sample is due, adds an entry for each origin that has new dots in `vector` since the last sample.
    pub(crate) fn sample(&mut self, now: Time, vector: &VersionVector) {
        if now < self.next_sample {
            return;
        }
        self.next_sample = now + SAMPLE_INTERVAL;
        for (origin, held) in vector.iter() {
            let last_seq = held.dense();
            let previous_seq =
                std::mem::replace(self.sampled_seqs.entry(origin).or_default(), last_seq);
            if last_seq > previous_seq {
                if self.ring.len() == ARRIVALS_MAX {
                    self.ring.pop_front();
                }
                self.ring.push_back(Arrival { sampled_at: now, origin, previous_seq, last_seq });
            }
        }
        // Forget the origins that have left the vector, as after a fold.
        if self.sampled_seqs.len() > vector.len() {
            self.sampled_seqs.retain(|origin, _| vector.origin(*origin).is_some());
        }
    }

    /// Returns how long ago a dot arrived, or `None` if that is not recorded.
    pub(crate) fn ago(&self, now: Time, dot: Dot) -> Option<Duration> {
        if self.sampled_seqs.get(&dot.origin).is_none_or(|sampled| dot.seq > *sampled) {
            // The dot arrived after the last sample, or lies beyond a gap in its origin's dots.
            return Some(Duration::ZERO);
        }
        let contains_dot = |arrival: &&Arrival| {
            arrival.origin == dot.origin
                && arrival.previous_seq < dot.seq
                && dot.seq <= arrival.last_seq
        };
        self.ring.iter().rev().find(contains_dot).map(|arrival| now.since(arrival.sampled_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(origin: u64, seq: u64) -> Dot {
        Dot { origin: Origin(origin), seq }
    }

    /// A node starts with three writes, then receives more from the same origin and from another.
    #[test]
    fn arrivals_are_known_to_a_second() {
        let second = |number: u64| Time::from_nanos(number * 1_000_000_000);
        let mut vector = VersionVector::default();
        vector.insert_all(Origin(1), 1, 3);
        let mut arrivals = Arrivals::starting_from(&vector);
        arrivals.sample(second(1), &vector);
        vector.insert(dot(1, 4));
        assert_eq!(arrivals.ago(second(1), dot(1, 4)), Some(Duration::ZERO));
        arrivals.sample(second(2), &vector);
        vector.insert_all(Origin(1), 5, 6);
        vector.insert(dot(2, 1));
        arrivals.sample(second(5), &vector);
        let ago = |dot| arrivals.ago(second(7), dot).map(|ago| ago.as_secs());
        assert_eq!(
            [dot(1, 3), dot(1, 4), dot(1, 5), dot(1, 6)].map(ago),
            [None, Some(5), Some(2), Some(2)]
        );
        assert_eq!([dot(2, 1), dot(2, 2)].map(ago), [Some(2), Some(0)]);
    }

    /// The ring drops its oldest entries, here 904 of 5,000. An origin that leaves the vector is removed.
    #[test]
    fn the_memory_is_bounded() {
        let mut vector = VersionVector::default();
        let mut arrivals = Arrivals::starting_from(&vector);
        for seq in 1..=5_000 {
            vector.insert(dot(1, seq));
            arrivals.sample(Time::from_nanos(seq * 1_000_000_000), &vector);
        }
        let now = Time::from_nanos(5_001_000_000_000);
        assert_eq!(arrivals.ring.len(), ARRIVALS_MAX);
        assert_eq!(arrivals.ago(now, dot(1, 904)), None);
        assert_eq!(arrivals.ago(now, dot(1, 905)), Some(Duration::from_secs(4_096)));
        arrivals.sample(now, &VersionVector::default());
        assert!(arrivals.sampled_seqs.is_empty());
    }
}
