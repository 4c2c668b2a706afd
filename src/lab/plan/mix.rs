//! The named workloads, and the skewed choice of their keys.
//!
//! `ycsb-a`, `ycsb-b` and `ycsb-c` follow Cooper et al. 2010, "Benchmarking Cloud Serving Systems with YCSB", table 2.
//! A record here is one string, not 10 fields.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::lab::plan::workload::{PlannedWrite, Workload};

/// What each operation of [`Mix::Append`] adds.
pub(in crate::lab) const APPENDED: &[u8] = b"0123456789";

/// YCSB's skew.
const ZIPF_EXPONENT: f64 = 0.99;

/// A value of `--workload`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mix {
    /// 50 % reads, of Zipfian keys.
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

    /// Turns the planned `SET`s of a workload into this mix's writes and reads, each numbered from 0. The share of
    /// reads is exact, so that all runs have the same number of writes.
    pub(in crate::lab) fn divide(self, workload: &Workload) -> [Vec<PlannedWrite>; 2] {
        let mut random = fastrand::Rng::with_seed(workload.seed).fork();
        let (zipf, mut writes) = (Zipf::new(workload.keys), workload.plan());
        for operation in &mut writes {
            match self {
                Self::Append => (operation.node, operation.key) = (0, 0),
                _ => operation.key = zipf.sample(&mut random),
            }
        }
        random.shuffle(&mut writes);
        let count = (self.read_share() * writes.len() as f64).round() as usize;
        let reads = writes.drain(..count).collect();
        [writes, reads].map(|mut all| {
            all.sort_unstable_by_key(|it| it.index);
            all.into_iter().enumerate().map(|(index, it)| PlannedWrite { index, ..it }).collect()
        })
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

/// Draws key number k, from 0, with a probability proportional to 1 / (k + 1)^0.99.
#[derive(Debug, Clone)]
pub(crate) struct Zipf {
    /// The weight of each key plus those of all before it.
    sums: Vec<f64>,
}

impl Zipf {
    pub(crate) fn new(keys: usize) -> Self {
        let sums = (1..=keys).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-ZIPF_EXPONENT);
            Some(*sum)
        });
        Self { sums: sums.collect() }
    }

    pub(crate) fn sample(&self, random: &mut fastrand::Rng) -> usize {
        let drawn = random.f64() * self.sums.last().unwrap_or(&0.0);
        self.sums.partition_point(|sum| *sum < drawn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The weights 1, 0.5035, 0.3370 and 0.2535 add up to 2.094. 600 is about 4 standard deviations.
    #[test]
    fn keys_are_drawn_by_rank() {
        let (zipf, mut random, mut counts) = (Zipf::new(4), fastrand::Rng::with_seed(1), [0u32; 4]);
        (0..100_000).for_each(|_| counts[zipf.sample(&mut random)] += 1);
        for (count, expected) in counts.into_iter().zip([47_756, 24_044, 16_094, 12_106]) {
            assert!(count.abs_diff(expected) < 600, "{counts:?}");
        }
    }
}
