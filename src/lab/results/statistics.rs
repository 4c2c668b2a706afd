//! Percentiles of censored samples, and the spread over repeated runs.
//!
//! Two kinds of number come out of an experiment. Within one run there are many *samples*, one per write; among
//! repeated runs there are a few *observations*, one per run. They are summarised differently:
//!
//! - A **percentile** of samples is by *nearest rank*: the p-th percentile of n samples is the one at rank ⌈p·n/100⌉ of
//!   the sorted samples (Hyndman and Fan 1996, their definition 1). It is always a sample that really occurred, never
//!   an interpolation between two.
//! - A write that never finished is **censored**: we know that it took longer than we waited, and nothing more. It is
//!   not dropped, which would make a system that loses its slowest writes look fast. It sorts above every finished
//!   sample, so a percentile whose rank falls among the censored ones is *not reached*: `None` here, `null` in JSON, a
//!   dash in tables. With nothing censored, and only then, the maximum is reached.
//! - The **median over runs** is the usual one (the mean of the middle two if their number is even), since with two
//!   runs the nearest rank would always be the lower one. It is stored with the range and the quartiles, the latter by
//!   nearest rank.
//!
//! Invariants: ranks are computed in whole numbers, so that 99 % of 100 samples is rank 99 on every machine. A value
//! that was not reached is greater than every number, everywhere.
//!
//! There are no confidence intervals. Writes of one run are not independent (they share timers and queues), so an
//! interval computed from their number would be too narrow. The spread over runs is reported instead.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Measured durations, some of which may be censored because the operation never finished.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Samples {
    finished: Vec<Duration>,
    censored: usize,
}

/// The percentiles of some samples in milliseconds. A percentile that was not reached is `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The median.
    pub(crate) p50: Option<f64>,
    /// The 90th percentile.
    pub(crate) p90: Option<f64>,
    /// The 99th percentile; with fewer than 100 samples it is their maximum.
    pub(crate) p99: Option<f64>,
    /// The slowest; not reached as soon as one sample is censored.
    pub(crate) max: Option<f64>,
    /// How many samples there are, the censored ones included.
    #[serde(default)]
    pub(crate) n: usize,
    /// How many of them never finished.
    #[serde(default)]
    pub(crate) censored: usize,
}

/// How the same number differs over repeated runs; `None` is "not reached", above every number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Spread {
    /// The median. It is not reached if a middle run did not reach the value. Tables show this field, so some spreads
    /// of a report hold a weighted mean or the maximum here instead.
    pub(crate) median: Option<f64>,
    /// The smallest.
    pub(crate) min: Option<f64>,
    /// The greatest.
    pub(crate) max: Option<f64>,
    /// The first quartile, by nearest rank.
    pub(crate) quartile_low: Option<f64>,
    /// The third quartile, by nearest rank.
    pub(crate) quartile_high: Option<f64>,
    /// How many runs there are.
    pub(crate) n: usize,
}

impl Samples {
    /// The samples that finished, in any order, and the number of those that did not.
    pub(crate) fn new(mut finished: Vec<Duration>, censored: usize) -> Self {
        finished.sort_unstable();
        Self { finished, censored }
    }

    /// How many samples there are, the censored ones included.
    pub(crate) fn len(&self) -> usize {
        self.finished.len() + self.censored
    }

    /// Whether there is no sample at all.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many samples never finished.
    pub(crate) fn censored(&self) -> usize {
        self.censored
    }

    /// The percentile `percent` by nearest rank, or `None` if it falls among the censored samples
    /// or there are no samples. Zero percent is the smallest sample.
    pub(crate) fn percentile(&self, percent: u32) -> Option<Duration> {
        let rank = nearest_rank(self.len(), percent)?;
        self.finished.get(rank).copied()
    }

    /// How many samples exceed `limit`, including the censored ones.
    pub(in crate::lab) fn count_above(&self, limit: Duration) -> usize {
        self.len() - self.finished.partition_point(|sample| *sample <= limit)
    }

    /// The summary that tables and reports show.
    pub(crate) fn summary(&self) -> Summary {
        let percentile_ms = |percent| self.percentile(percent).map(milliseconds);
        Summary {
            p50: percentile_ms(50),
            p90: percentile_ms(90),
            p99: percentile_ms(99),
            max: percentile_ms(100),
            n: self.len(),
            censored: self.censored,
        }
    }

    /// Returns a copy that has as many censored samples as it takes to make `total` samples.
    pub(in crate::lab) fn padded_with_censored(&self, total: usize) -> Self {
        Self {
            finished: self.finished.clone(),
            censored: total.saturating_sub(self.finished.len()),
        }
    }

    /// Returns the finished sample at `rank`, where the slowest has rank 0.
    pub(in crate::lab) fn nth_slowest(&self, rank: usize) -> Option<Duration> {
        self.finished.iter().nth_back(rank).copied()
    }

    /// Merges the samples of several parts, such as the shards of one run.
    pub(in crate::lab) fn pooled<'a>(parts: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let finished = parts.clone().flat_map(|part| &part.finished).copied().collect();
        Self::new(finished, parts.map(|part| part.censored).sum())
    }
}

impl Spread {
    /// The spread of one number per run; `None` stands for a run that did not reach it.
    pub(crate) fn of(observations: &[Option<f64>]) -> Self {
        let mut reached: Vec<f64> =
            observations.iter().flatten().copied().filter(|it| !it.is_nan()).collect();
        reached.sort_unstable_by(f64::total_cmp);
        // "Not reached" is above every number.
        let sorted: Vec<_> =
            (0..observations.len()).map(|index| reached.get(index).copied()).collect();
        let percentile =
            |percent| nearest_rank(sorted.len(), percent).and_then(|rank| sorted[rank]);
        Self {
            median: median_of_sorted(&sorted),
            min: percentile(0),
            max: percentile(100),
            quartile_low: percentile(25),
            quartile_high: percentile(75),
            n: sorted.len(),
        }
    }

    /// Returns the spread of a share or rate over runs, given each run's value and weight, such as its number of
    /// writes. Despite its name, `median` then holds the weighted mean, because that is the field that tables show.
    pub(in crate::lab) fn pooled(runs: impl Iterator<Item = (Option<f64>, usize)>) -> Self {
        let runs: Vec<_> =
            runs.filter_map(|(value, weight)| Some((value?, weight as f64))).collect();
        let (weighted_sum, total_weight) =
            runs.iter().fold((0.0, 0.0), |(sum, total_weight), &(value, weight)| {
                (sum + value * weight, total_weight + weight)
            });
        Self {
            median: Some(weighted_sum / total_weight).filter(|it: &f64| it.is_finite()),
            ..Self::of_numbers(runs.iter().map(|(value, _)| *value))
        }
    }

    /// Returns the same spread with the maximum in place of the median, so that tables show the worst run.
    pub(in crate::lab) fn worst(self) -> Self {
        Self { median: self.max, ..self }
    }

    /// The spread of numbers that every run reached.
    pub(crate) fn of_numbers(numbers: impl IntoIterator<Item = f64>) -> Self {
        Self::of(&numbers.into_iter().map(Some).collect::<Vec<_>>())
    }
}

/// How many times greater the median `now` is than the median `before`, or `None` if either was
/// not reached, or only `before` is zero. Zero to zero is 1.
pub(crate) fn ratio(now: Option<f64>, before: Option<f64>) -> Option<f64> {
    match (now, before) {
        (Some(now), Some(before)) if before > 0.0 => Some(now / before),
        (Some(0.0), Some(0.0)) => Some(1.0),
        _ => None,
    }
}

/// A duration in milliseconds, to the nearest tenth of a microsecond: finer would print the noise
/// of the clock.
pub(crate) fn milliseconds(duration: Duration) -> f64 {
    (duration.as_nanos() as f64 / 100.0).round() / 10_000.0
}

/// The position (from 0) of the percentile `percent` among `count` sorted samples.
fn nearest_rank(count: usize, percent: u32) -> Option<usize> {
    assert!(percent <= 100, "a percentile must be at most 100");
    let rank = (count as u128 * u128::from(percent)).div_ceil(100).max(1);
    (count > 0).then(|| usize::try_from(rank).expect("at most count") - 1)
}

/// Returns a percentile of `numbers` by nearest rank, or `None` if there are none.
pub(super) fn percentile(numbers: impl IntoIterator<Item = f64>, percent: u32) -> Option<f64> {
    let mut numbers = Vec::from_iter(numbers);
    let rank = nearest_rank(numbers.len(), percent)?;
    Some(*numbers.select_nth_unstable_by(rank, f64::total_cmp).1)
}

/// The usual median; not reached as soon as one of the middle two was not.
fn median_of_sorted(sorted: &[Option<f64>]) -> Option<f64> {
    let high = *sorted.get(sorted.len() / 2)?;
    if sorted.len() % 2 == 1 {
        return high;
    }
    let low = sorted[sorted.len() / 2 - 1];
    Some((low? + high?) / 2.0)
}

/// How each percentile differs over runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Percentiles {
    /// The spread of the runs' medians.
    pub(crate) p50: Spread,
    /// The spread of the runs' 90th percentiles.
    pub(crate) p90: Spread,
    /// The spread of the runs' 99th percentiles.
    pub(crate) p99: Spread,
    /// The spread of the runs' maximums.
    pub(crate) max: Spread,
}

impl Percentiles {
    /// Returns the spread of each percentile over `runs`. `summary` gives the percentiles of one run.
    pub(in crate::lab) fn of<T>(runs: &[T], summary: fn(&T) -> Summary) -> Self {
        let spread = |percentile: fn(Summary) -> Option<f64>| {
            let observations: Vec<_> = runs.iter().map(|run| percentile(summary(run))).collect();
            Spread::of(&observations)
        };
        Self {
            p50: spread(|summary| summary.p50),
            p90: spread(|summary| summary.p90),
            p99: spread(|summary| summary.p99),
            max: spread(|summary| summary.max),
        }
    }
}

/// Rounds to three decimal places, which is enough for counts per write and for seconds.
pub(in crate::lab) fn rounded(number: f64) -> f64 {
    (number * 1_000.0).round() / 1_000.0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn samples(milliseconds: &[u64], censored: usize) -> Samples {
        Samples::new(milliseconds.iter().map(|ms| Duration::from_millis(*ms)).collect(), censored)
    }

    /// The worked example of nearest rank: 15, 20, 35, 40, 50 at 5, 30, 40, 50 and 100 percent is
    /// 15, 20, 20, 35 and 50.
    #[test]
    fn nearest_rank_gives_the_textbook_answers() {
        let samples = samples(&[40, 15, 50, 20, 35], 0);
        let found: Vec<u128> = [5, 30, 40, 50, 100]
            .map(|percent| samples.percentile(percent).unwrap().as_millis())
            .into();
        assert_eq!(found, [15, 20, 20, 35, 50]);
    }

    /// 1 to 100 ms: the p-th percentile is p ms, exactly; with 1 to 200 it is 2p.
    #[test]
    fn ranks_are_exact_at_round_numbers() {
        let hundred = samples(&(1..=100).collect::<Vec<_>>(), 0).summary();
        assert_eq!(
            (hundred.p50, hundred.p90, hundred.p99, hundred.max),
            (Some(50.0), Some(90.0), Some(99.0), Some(100.0))
        );
        let two_hundred = samples(&(1..=200).collect::<Vec<_>>(), 0).summary();
        assert_eq!((two_hundred.p50, two_hundred.p99), (Some(100.0), Some(198.0)));
    }

    /// Ten samples of which two are censored: rank 5 and rank 8 are reached, rank 9 (p90) is not.
    #[test]
    fn censored_samples_sort_above_all_others() {
        let samples = samples(&[1, 2, 3, 4, 5, 6, 7, 8], 2);
        assert_eq!(samples.percentile(80), Some(Duration::from_millis(8)));
        let summary = samples.summary();
        assert_eq!(summary.p50, Some(5.0));
        assert_eq!((summary.p90, summary.p99, summary.max), (None, None, None));
        assert_eq!((summary.n, summary.censored), (10, 2));
    }

    /// Without samples no percentile is reached. A single sample is every percentile.
    #[test]
    fn the_smallest_cases_are_defined() {
        assert_eq!(Samples::default().summary(), Summary::default());
        let one = samples(&[7], 0).summary();
        assert_eq!((one.p50, one.p99, one.max), (Some(7.0), Some(7.0), Some(7.0)));
        assert_eq!(samples(&[], 1).percentile(0), None);
    }

    /// 2, 4, 8, 16 over four runs: median (4+8)/2 = 6, quartiles at ranks 1 and 3: 2 and 8.
    #[test]
    fn a_spread_of_four_runs_is_computed_by_hand() {
        let spread = Spread::of_numbers([16.0, 2.0, 8.0, 4.0]);
        assert_eq!(spread.median, Some(6.0));
        assert_eq!((spread.min, spread.max), (Some(2.0), Some(16.0)));
        assert_eq!((spread.quartile_low, spread.quartile_high), (Some(2.0), Some(8.0)));
        assert_eq!(spread.n, 4);
    }

    /// For 5, 1 and "not reached", the median is 5 and the maximum is not reached. For 5 and "not reached", the median
    /// is not reached either.
    #[test]
    fn an_unreached_value_counts_as_the_slowest() {
        let three = Spread::of(&[Some(5.0), None, Some(1.0)]);
        assert_eq!((three.median, three.min, three.max), (Some(5.0), Some(1.0), None));
        assert_eq!(Spread::of(&[None, Some(5.0)]).median, None);
        assert_eq!(Spread::of(&[]), Spread::default());
    }

    /// The ratio of 3 to 2 is 1.5. There is no ratio with a missing value, or of a positive number to zero.
    #[test]
    fn ratios_of_medians_need_both() {
        assert_eq!(ratio(Some(3.0), Some(2.0)), Some(1.5));
        assert_eq!(ratio(None, Some(2.0)), None);
        assert_eq!(ratio(Some(3.0), None), None);
        assert_eq!(ratio(Some(3.0), Some(0.0)), None);
    }

    /// 1,234,567 ns is 1.2346 ms.
    #[test]
    fn milliseconds_are_rounded_to_a_tenth_of_a_microsecond() {
        assert_eq!(milliseconds(Duration::from_nanos(1_234_567)), 1.2346);
    }

    proptest! {
        /// By definition, at least p percent of the samples are at or below the p-th percentile,
        /// and fewer than p percent lie strictly below it.
        #[test]
        fn a_percentile_splits_the_samples(
            finished in prop::collection::vec(0u64..1_000, 1..200),
            censored in 0usize..20,
            percent in 1u32..=100,
        ) {
            let samples = samples(&finished, censored);
            let n = samples.len() as u64;
            if let Some(value) = samples.percentile(percent) {
                let value = value.as_millis() as u64;
                let at_or_below = finished.iter().filter(|ms| **ms <= value).count() as u64;
                let below = finished.iter().filter(|ms| **ms < value).count() as u64;
                prop_assert!(at_or_below * 100 >= n * u64::from(percent));
                prop_assert!(below * 100 < n * u64::from(percent));
            } else {
                prop_assert!((finished.len() as u64) * 100 < n * u64::from(percent));
            }
        }
    }
}
