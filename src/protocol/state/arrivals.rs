//! When writes came here, to about a second.
//!
//! A time in every cell would cost more than the question is worth. Instead it is looked every second how far the
//! writes of each origin have come, and what is new is remembered: one entry for all that an origin wrote in
//! a second. The memory is a ring of bounded size, lost with the process.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;

/// How long between two looks.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How many entries are kept: over an hour with one writer, a minute with seventy.
const ARRIVALS_MAX: usize = 4_096;

/// The latest arrivals.
#[derive(Debug)]
pub(crate) struct Arrivals {
    next_look: Time,
    /// Up to where each origin's writes had come at the last look.
    seen: BTreeMap<Origin, u64>,
    /// The oldest first.
    ring: VecDeque<Arrival>,
}

/// The writes of an origin after `before` and up to `last` had come at that time, and not a look earlier.
#[derive(Debug)]
struct Arrival {
    at: Time,
    origin: Origin,
    before: u64,
    last: u64,
}

impl Arrivals {
    /// For a node that begins with what `vector` names; nobody knows when that came.
    pub(crate) fn of(vector: &VersionVector) -> Self {
        let seen = vector.iter().map(|(origin, held)| (origin, held.dense())).collect();
        Self { next_look: Time::START, seen, ring: VecDeque::new() }
    }

    /// Looks at what has come, if it is time to.
    pub(crate) fn look(&mut self, now: Time, vector: &VersionVector) {
        if now < self.next_look {
            return;
        }
        self.next_look = now + LOOK_INTERVAL;
        for (origin, held) in vector.iter() {
            let last = held.dense();
            let before = std::mem::replace(self.seen.entry(origin).or_default(), last);
            if last > before {
                if self.ring.len() == ARRIVALS_MAX {
                    self.ring.pop_front();
                }
                self.ring.push_back(Arrival { at: now, origin, before, last });
            }
        }
        if self.seen.len() > vector.len() {
            self.seen.retain(|origin, _| vector.origin(*origin).is_some());
        }
    }

    /// How long a write has been here; `None` if that is not remembered.
    pub(crate) fn ago(&self, now: Time, dot: Dot) -> Option<Duration> {
        if self.seen.get(&dot.origin).is_none_or(|seen| dot.seq > *seen) {
            // It came after the last look.
            return Some(Duration::ZERO);
        }
        let brought =
            |it: &&Arrival| it.origin == dot.origin && it.before < dot.seq && dot.seq <= it.last;
        self.ring.iter().rev().find(brought).map(|it| now.since(it.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(origin: u64, seq: u64) -> Dot {
        Dot { origin: Origin(origin), seq }
    }

    /// Story: a node starts with three writes, and hears of two more and of another writer.
    #[test]
    fn arrivals_are_known_to_a_second() {
        let second = |number: u64| Time::from_nanos(number * 1_000_000_000);
        let mut vector = VersionVector::default();
        vector.insert_all(Origin(1), 1, 3);
        let mut arrivals = Arrivals::of(&vector);
        arrivals.look(second(1), &vector);
        vector.insert(dot(1, 4));
        assert_eq!(arrivals.ago(second(1), dot(1, 4)), Some(Duration::ZERO));
        arrivals.look(second(2), &vector);
        vector.insert_all(Origin(1), 5, 6);
        vector.insert(dot(2, 1));
        arrivals.look(second(5), &vector);
        let ago = |dot| arrivals.ago(second(7), dot).map(|ago| ago.as_secs());
        assert_eq!(
            [dot(1, 3), dot(1, 4), dot(1, 5), dot(1, 6)].map(ago),
            [None, Some(5), Some(2), Some(2)]
        );
        assert_eq!([dot(2, 1), dot(2, 2)].map(ago), [Some(2), Some(0)]);
    }

    /// Story: the ring forgets the oldest, and an origin that is gone is not kept.
    #[test]
    fn the_memory_is_bounded() {
        let mut vector = VersionVector::default();
        let mut arrivals = Arrivals::of(&vector);
        for seq in 1..=5_000 {
            vector.insert(dot(1, seq));
            arrivals.look(Time::from_nanos(seq * 1_000_000_000), &vector);
        }
        let now = Time::from_nanos(5_001_000_000_000);
        assert_eq!(arrivals.ring.len(), ARRIVALS_MAX);
        assert_eq!(arrivals.ago(now, dot(1, 904)), None);
        assert_eq!(arrivals.ago(now, dot(1, 905)), Some(Duration::from_secs(4_096)));
        arrivals.look(now, &VersionVector::default());
        assert!(arrivals.seen.is_empty());
    }
}
