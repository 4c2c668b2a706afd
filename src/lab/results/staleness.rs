//! Measures stale reads in a `compare` run: the share of reads at another peer that miss a write, if they start a time
//! t after its acknowledgement.
//!
//! This is the t-visibility of Bailis et al. 2012, "Probabilistically Bounded Staleness for Practical Partial Quorums".
//! In eventual mode without shards, a read returns the local replica, so the curve follows from when each write reached
//! each peer. Elsewhere a read may wait for the log or go to another node, so real reads have to be issued; see
//! [`crate::lab::run::clients`].

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::results::record::History;
use crate::lab::results::statistics::milliseconds;

/// An answered read, which was checked for whether it missed an acknowledged write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Read {
    /// From the acknowledgement to the start of the read. It is zero for a workload's reads, which do not measure it.
    pub(crate) after: Duration,
    /// Whether the read missed the write.
    pub(crate) stale: bool,
}

/// How many reads missed their write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::lab) struct StaleReads {
    pub(in crate::lab) reads: u64,
    pub(in crate::lab) stale: u64,
}

/// The stale reads of one run.
pub(in crate::lab) struct Staleness {
    /// The counts that tables show. They are for t = 0 with `from_arrival_times`, for the first millisecond with
    /// `of_reads_at_once`, and for all reads with `of_reads`.
    pub(in crate::lab) total: StaleReads,
    /// Pairs of t in ms and the percentage of stale reads, by ascending t.
    pub(in crate::lab) curve: Vec<(f64, f64)>,
}

impl StaleReads {
    /// Returns the percentage of stale reads, rounded to three decimal places.
    pub(in crate::lab) fn percent(self) -> f64 {
        (1e5 * self.stale as f64 / self.reads.max(1) as f64).round() / 1e3
    }

    pub(in crate::lab) fn plus(self, other: Self) -> Self {
        Self {
            reads: self.reads.saturating_add(other.reads),
            stale: self.stale.saturating_add(other.stale),
        }
    }
}

impl Staleness {
    /// Computes, for every acknowledged write at every other live peer, whether a local read would miss it.
    pub(in crate::lab) fn from_arrival_times(history: &History) -> Self {
        // For each write and peer, the time from the acknowledgement to the arrival.
        let delays = history.arrival_delays(|write| Some(write.ack?.0));
        let stale_after =
            |t| StaleReads { reads: delays.len() as u64, stale: delays.count_above(t) as u64 };
        // 12 steps per decade, from 10 µs to 10,000 s.
        let log_steps = (0..=108).map(|step| 1e-5 * 10f64.powf(f64::from(step) / 12.0));
        let mut curve = Vec::new();
        for t in [0.0].into_iter().chain(log_steps).map(Duration::from_secs_f64) {
            curve.extend((!delays.is_empty()).then(|| (milliseconds(t), stale_after(t).percent())));
            // `censored` counts the writes that never arrive. Once only those are missing, the curve stays flat.
            if delays.count_above(t) == delays.censored() {
                break;
            }
        }
        Self { total: stale_after(Duration::ZERO), curve }
    }

    /// Like `Self::of_reads`, but the total counts only the reads issued within 1 ms of the acknowledgement, so that it
    /// is comparable with that of `Self::from_arrival_times`.
    pub(in crate::lab) fn of_reads_at_once(reads: &[Read]) -> Self {
        let at_once: Vec<_> =
            reads.iter().copied().filter(|it| it.after < Duration::from_millis(1)).collect();
        Self { total: Self::of_reads(&at_once).total, ..Self::of_reads(reads) }
    }

    /// Evaluates reads that were really issued. The curve groups them by their delay, rounded down to 0, 0.1, 1, 10 ms
    /// and so on.
    pub(in crate::lab) fn of_reads(reads: &[Read]) -> Self {
        // The key is `None` below 0.1 ms, 0 from 0.1 ms, 1 from 1 ms, and so on.
        let mut decades: BTreeMap<Option<u32>, StaleReads> = BTreeMap::new();
        for read in reads {
            let count = decades.entry((read.after.as_micros() / 100).checked_ilog10()).or_default();
            *count = count.plus(StaleReads { reads: 1, stale: read.stale.into() });
        }
        let start_ms = |decade: Option<u32>| decade.map_or(0.0, |it| 10f64.powf(it.into()) / 10.0);
        Self {
            total: decades.values().copied().fold(StaleReads::default(), StaleReads::plus),
            curve: decades
                .iter()
                .map(|(decade, count)| (start_ms(*decade), count.percent()))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::record::tests::{ms, trace};

    /// Of four other peers, one has the write before the acknowledgement, one 2 ms after it, one
    /// 20 ms after it, and one never.
    #[test]
    fn a_replica_is_stale_until_it_applies_the_write() {
        let visible = [Some(0), Some(4), Some(7), Some(25), None].map(|at| vec![at.map(ms)]);
        let visible = visible.into_iter().enumerate().collect();
        let found = Staleness::from_arrival_times(&History {
            writes: vec![trace(0, 0, 5, 1)],
            arrivals_by_node: visible,
        });
        assert_eq!(found.total, StaleReads { reads: 4, stale: 3 });
        assert!(found.curve.contains(&(1.0, 75.0)) && found.curve.contains(&(10.0, 50.0)));
        assert_eq!(found.curve.last().unwrap().1, 25.0);
    }

    #[test]
    fn issued_reads_are_grouped_by_delay() {
        let reads = [(0, true), (0, false), (12, false)];
        let found = Staleness::of_reads(&reads.map(|(at, stale)| Read { after: ms(at), stale }));
        assert_eq!(found.curve, [(0.0, 50.0), (10.0, 0.0)]);
        assert_eq!(found.total, StaleReads { reads: 3, stale: 1 });
    }
}
