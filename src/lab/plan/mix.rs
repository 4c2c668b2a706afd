//! The workloads of `compare --workload` (*mixes* of reads and writes), and the skewed choice of their keys.
//!
//! `ycsb-a`, `ycsb-b` and `ycsb-c` follow Cooper et al. 2010, "Benchmarking Cloud Serving Systems with YCSB", table 2.
//! A record here is one string of 100 bytes by default, where YCSB's has 10 such fields.
//!
//! Keys are chosen as in YCSB: a popularity *rank* is drawn from a Zipf distribution, and hashed onto a key. There are
//! far more ranks than keys, so each key gets the weight of many ranks.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::lab::plan::workload::{PlannedWrite, Workload};

/// The bytes that each operation of [`Mix::Append`] appends.
pub(in crate::lab) const APPENDED_BYTES: &[u8] = b"0123456789";

/// YCSB's skew.
const ZIPF_EXPONENT: f64 = 0.99;

/// How many ranks YCSB draws from, whatever the number of keys.
pub(in crate::lab) const YCSB_RANKS: f64 = 1e10;

/// `Zipf` assigns at least this many of the most popular ranks to keys one by one. The weight of the other ranks is
/// divided evenly among all keys.
const HASHED_RANKS_MIN: usize = 10_000;

/// A value of `--workload`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mix {
    /// 50 % reads, of Zipfian keys. YCSB's own records are 10 times the default --values.
    YcsbA,
    /// 95 % reads.
    YcsbB,
    /// Only reads.
    YcsbC,
    /// One writer appends 10 bytes at a time to a value of --values bytes.
    Append,
}

impl Mix {
    /// The share of operations that are reads, from 0 to 1.
    pub(crate) fn read_share(self) -> f64 {
        match self {
            Self::YcsbA => 0.5,
            Self::YcsbB => 0.95,
            Self::YcsbC => 1.0,
            Self::Append => 0.0,
        }
    }

    /// Describes the mix for a sentence of the report, such as "for reads".
    pub(in crate::lab) fn phrase(self) -> String {
        match self {
            Self::YcsbC => "for reads".to_owned(),
            _ => format!("at {:.0} % writes", 100.0 * (1.0 - self.read_share())),
        }
    }

    /// Turns the planned `SET`s of a workload into this mix's operations. Returns `[writes, reads]`, each in order of
    /// time and numbered from 0.
    ///
    /// The share of reads is exact, so that all runs have the same number of writes.
    pub(in crate::lab) fn plan_operations(self, workload: &Workload) -> [Vec<PlannedWrite>; 2] {
        let mut rng = fastrand::Rng::with_seed(workload.seed).fork();
        let (zipf, mut writes) = (Zipf::new(workload.keys), workload.plan());
        for operation in &mut writes {
            match self {
                // One node appends to one key.
                Self::Append => (operation.node, operation.key) = (0, 0),
                _ => operation.key = zipf.sample(&mut rng),
            }
        }
        rng.shuffle(&mut writes);
        let read_count = (self.read_share() * writes.len() as f64).round() as usize;
        let reads = writes.drain(..read_count).collect();
        [writes, reads].map(|mut operations| {
            // Undo the shuffle, then close the gaps in the numbering.
            operations.sort_unstable_by_key(|operation| operation.index);
            let numbered = operations.into_iter().enumerate();
            numbered.map(|(index, operation)| PlannedWrite { index, ..operation }).collect()
        })
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

/// Draws rank r with a probability proportional to 1 / r^0.99, and returns its key.
#[derive(Debug, Clone)]
pub(crate) struct Zipf {
    /// The cumulative weights of the keys.
    cumulative_weights: Vec<f64>,
}

impl Zipf {
    /// Creates a distribution that hashes `YCSB_RANKS` ranks onto the keys.
    pub(crate) fn new(keys: usize) -> Self {
        let weight = |rank: usize| (rank as f64).powf(-ZIPF_EXPONENT);
        // Hash only the first ranks. The others are so many and weigh so little that each key gets an equal share of
        // their total, which an integral approximates.
        let hashed_rank_count = keys.max(HASHED_RANKS_MIN);
        let integral = |rank: f64| (rank + 0.5).powf(1.0 - ZIPF_EXPONENT) / (1.0 - ZIPF_EXPONENT);
        let mut weights =
            vec![(integral(YCSB_RANKS) - integral(hashed_rank_count as f64)) / keys as f64; keys];
        // A generator with a fixed seed serves as the hash from ranks to keys.
        let mut hash = fastrand::Rng::with_seed(0);
        (1..=hashed_rank_count).for_each(|rank| weights[hash.usize(..keys)] += weight(rank));
        (1..keys).for_each(|key| weights[key] += weights[key - 1]);
        Self { cumulative_weights: weights }
    }

    /// Draws a key number.
    pub(crate) fn sample(&self, rng: &mut fastrand::Rng) -> usize {
        let drawn = rng.f64() * self.cumulative_weights.last().unwrap_or(&0.0);
        self.cumulative_weights.partition_point(|sum| *sum < drawn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The two hottest ranks have the weights 1 and 0.503. With YCSB's ranks the total weight is 26.47, and each key
    /// gets about 0.1 % more from later ranks.
    #[test]
    fn the_hottest_of_1000_keys_get_the_shares_of_their_ranks() {
        let (zipf, mut rng) = (Zipf::new(1_000), fastrand::Rng::with_seed(1));
        let mut counts = [0u32; 1_000];
        (0..1_000_000).for_each(|_| counts[zipf.sample(&mut rng)] += 1);
        counts.sort_unstable();
        for (count, expected) in counts.into_iter().rev().zip([39_000, 20_000]) {
            assert!(count.abs_diff(expected) < 1_200, "{count}");
        }
    }
}
