//! The convergence time that the tables and charts of `compare` show: from a write's issue until the last live replica
//! has it.
//!
//! A write that was refused, or has not arrived, is *censored*: it counts as slower than all others. The figure
//! `converge_from_issue_ms` leaves refused writes out instead, so a cluster that refuses writes can look fast in it.
//! That figure is in JSON and CSV, and is what `--fail-if issue.p99` and its like check.
//!
//! The p99 of a configuration is taken over the writes of all its runs together. To allow that without storing every
//! time, each run keeps a sample of its slowest ones. A *rank* here counts from the slowest finished write, which has
//! rank 0.

use serde::{Deserialize, Serialize};

use crate::lab::results::record::Measured;
use crate::lab::results::statistics::{Percentiles, Summary, milliseconds};

/// This many of a run's slowest times are kept exactly. Beyond them the times are sampled, with a relative rank error
/// of at most `1 / EXACT_RANKS`.
const EXACT_RANKS: usize = 64;

/// The convergence times of one run: their percentiles, and a sample of the slowest.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Convergence {
    #[serde(flatten)]
    pub(in crate::lab) times: Summary,
    /// The times of the finished writes at [`kept_ranks`], up to the highest rank that can affect the p99 of all runs
    /// together. `None` if a saved report lacks them.
    pub(in crate::lab) slowest: Option<Vec<f64>>,
}

impl Convergence {
    /// Summarizes one run of a configuration that is run `runs` times.
    pub(in crate::lab) fn new(measured: &Measured, runs: usize) -> Self {
        let samples = measured.converge_from_issue.padded_with_censored(measured.writes);
        // The p99 of all runs is the time just below their slowest 1 % of writes. Suppose that 3 runs have 1,000 writes
        // each. The slowest 30 could all belong to this run, so it keeps its times up to rank 30.
        let needed_ranks = kept_ranks().take_while(|rank| *rank <= samples.len() * runs / 100);
        let slowest =
            needed_ranks.map_while(|rank| samples.nth_slowest(rank)).map(milliseconds).collect();
        Self { times: samples.summary(), slowest: Some(slowest) }
    }
}

/// Returns the percentiles of a configuration, as medians over its runs. Only the p99 is that of all writes together,
/// since a median would hide one run's slow writes. Without the samples for that, it is a median too.
pub(in crate::lab) fn of_runs(runs: &[&Convergence]) -> Percentiles {
    let mut times = Percentiles::of(runs, |run| run.times);
    if runs.iter().all(|run| run.slowest.is_some()) {
        times.p99.median = pooled_p99(runs);
    }
    times
}

/// Returns the p99 of all runs' writes together, or `None` if it falls on a censored write.
fn pooled_p99(runs: &[&Convergence]) -> Option<f64> {
    let sum = |count: fn(&Summary) -> usize| {
        runs.iter().map(|it| count(&it.times)).fold(0, usize::saturating_add)
    };
    // The slowest 1 % lie above the p99. Skip that many writes, starting with the censored ones.
    let mut writes_to_skip = (sum(|it| it.n) / 100).checked_sub(sum(|it| it.censored))?;
    let weighted = runs.iter().flat_map(|run| {
        run.slowest.iter().flatten().copied().zip(kept_ranks().map(writes_represented))
    });
    let mut times: Vec<_> = weighted.collect();
    times.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    times.into_iter().find_map(|(time, writes)| {
        let includes_p99 = writes > writes_to_skip;
        writes_to_skip = writes_to_skip.saturating_sub(writes);
        includes_p99.then_some(time)
    })
}

/// Returns the ranks at which times are kept: each of the first `EXACT_RANKS`, and then ever fewer.
fn kept_ranks() -> impl Iterator<Item = usize> {
    std::iter::successors(Some(0), |rank: &usize| rank.checked_add(writes_represented(*rank)))
}

/// Returns how many writes the time kept at `rank` stands for, which is the distance to the next kept rank.
fn writes_represented(rank: usize) -> usize {
    1 + rank / EXACT_RANKS
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lab::results::statistics::Samples;

    /// Builds one of 3 runs. Its acknowledged writes took `times` in ms, and `refused` further writes were refused.
    fn run(times: impl Iterator<Item = u64>, refused: usize) -> Convergence {
        let converge_from_issue = Samples::new(times.map(Duration::from_millis).collect(), 0);
        let writes = converge_from_issue.len() + refused;
        Convergence::new(&Measured { writes, converge_from_issue, ..Measured::default() }, 3)
    }

    #[test]
    fn a_refused_write_is_slower_than_all_others() {
        let times = run(1..=6, 4).times;
        assert_eq!((times.p50, times.p90, times.n, times.censored), (Some(5.0), None, 10, 4));
    }

    /// Three runs have 300 writes, so the p99 is the fourth slowest. With 4 refused writes it falls on one of them.
    #[test]
    fn the_p99_is_that_of_all_writes() {
        let fast = run(1..=100, 0);
        assert_eq!(pooled_p99(&[&fast, &run(901..=1_000, 0), &fast]), Some(997.0));
        assert_eq!(pooled_p99(&[&fast, &run(1..=97, 3), &fast]), Some(100.0));
        assert_eq!(pooled_p99(&[&fast, &run(1..=96, 4), &fast]), None);
    }

    /// Three runs have 300,000 writes, so the exact p99 is at rank 3,000 of the slow run: 97,000 ms. Sampling may be
    /// off by 1/64 of that rank, which is 47 ms here.
    #[test]
    fn a_long_run_keeps_few_times_but_gives_a_close_p99() {
        let (fast, slow) = (run((0..100_000).map(|_| 1), 0), run(1..=100_000, 0));
        let p99 = pooled_p99(&[&fast, &slow, &fast]).unwrap();
        assert!(slow.slowest.unwrap().len() < 300 && (97_000.0..97_047.0).contains(&p99), "{p99}");
    }
}
