//! `compare --baseline`: compares the results with those of an earlier report.
//!
//! A configuration is matched with the baseline's runs that have the same parameters (see
//! [`RunResult::same_configuration`]). The seeds may differ. So may the number of writes, except in experiments that
//! time how a node catches up on them.
//!
//! The report shows the median over the current runs divided by the baseline's: 2.00 is twice as much. Timings from two
//! invocations on a busy machine differ by 15 to 25 % without any cause. So a ratio is called *clear* only if both
//! sides have at least [`RUNS_CLEAR`] runs, and the two sides' ranges do not overlap.
//!
//! A configuration with fewer than [`SAMPLES_MIN`] writes gets no verdict, because their p99 is only their maximum. In
//! that case, or if the baseline lacks a configuration that it should have, the comparison says so, shows what it has
//! and exits with code 8.
//!
//! Releases have changed what some flags and built-in profiles mean, but the ratios should show changes of the software
//! and not of the experiment. So `Baseline::align` runs the experiment as the baseline's release did, and `adopt_load`
//! copies the baseline's load parameters.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::lab::plan::axes::Axes;
use crate::lab::plan::config::{CompareConfig, Consistency};
use crate::lab::plan::mix::Mix;
use crate::lab::plan::point::{Joiner, Point};
use crate::lab::results::finished::{Detail, Measurements, Run};
use crate::lab::results::result::{RunResult, Summarised, grouped, summarised};
use crate::lab::results::statistics::{Spread, ratio};
use crate::protocol::profile::{Ports, Profile};
use crate::text;

/// The fewest writes, over all runs of a configuration, for a verdict. With fewer, the p99 by nearest rank is the
/// maximum.
pub const SAMPLES_MIN: usize = 100;

/// The fewest runs on each side for a difference to be clear. By chance alone, the ranges are disjoint one time in
/// three with two runs each, and one time in ten with three.
pub const RUNS_CLEAR: usize = 3;

/// The largest baseline file that is read: a run takes about 2 kB, or up to 40 kB with plot data.
pub(in crate::lab) const FILE_BYTES_MAX: u64 = 64 << 20;

/// An earlier comparison.
#[derive(Debug, Clone, PartialEq)]
pub struct Baseline {
    runs: Vec<Run>,
}

/// One configuration's current and baseline results.
#[derive(Debug, Clone, PartialEq)]
pub struct Match {
    /// The current results.
    pub now: Summarised,
    /// The baseline's results.
    pub before: Summarised,
}

/// The change of one metric relative to the baseline.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Change {
    /// The current value divided by the baseline's. `None` if either has no value, as when its runs did not converge,
    /// or if only the baseline's is zero.
    pub ratio: Option<f64>,
    /// Whether both sides have enough runs, and their ranges do not overlap.
    pub clear: bool,
}

/// Why a baseline cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BaselineError {
    /// The file cannot be read.
    #[error("cannot read the baseline {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The file is too large to be a comparison.
    #[error("the baseline {} is too large ({bytes} bytes): the limit is 64 MiB", path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
        /// Its length.
        bytes: u64,
    },
    /// The file is not the JSON of a comparison.
    #[error("the baseline {} is not the JSON of an earlier comparison (--json)", path.display())]
    Format {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: serde_json::Error,
    },
}

impl Baseline {
    /// Reads what `--json` wrote.
    ///
    /// # Errors
    /// When the file cannot be read, is too large, or is not a comparison.
    pub fn read(path: &Path) -> Result<Self, BaselineError> {
        let read_error = |source| BaselineError::Read { path: path.to_owned(), source };
        let bytes = std::fs::metadata(path).map_err(read_error)?.len();
        if bytes > FILE_BYTES_MAX {
            return Err(BaselineError::TooLarge { path: path.to_owned(), bytes });
        }
        let text = text::read(path, FILE_BYTES_MAX).map_err(read_error)?;
        let Measurements { runs, .. } = super::saved::check_version(&text)
            .and_then(|()| serde_json::from_str(&text))
            .map_err(|source| BaselineError::Format { path: path.to_owned(), source })?;
        Ok(Self { runs })
    }

    /// Creates a baseline from runs in memory.
    pub fn of(runs: Vec<RunResult>) -> Self {
        Self { runs: runs.into_iter().map(Run::from).collect() }
    }

    /// Matches each configuration of `runs` with the baseline's results for it, in the order of `runs`. A configuration
    /// that the baseline lacks gives `None`.
    pub fn matches(&self, runs: &[RunResult]) -> Vec<Option<Match>> {
        let detail = &Detail::default();
        let pair = |(group, now): (Vec<&RunResult>, _)| {
            let same: Vec<_> =
                self.matching_runs(group[0], detail).into_iter().map(|old| old.result).collect();
            Some(Match { now, before: summarised(&same).into_iter().next()? })
        };
        grouped(runs).into_iter().zip(summarised(runs)).map(pair).collect()
    }

    /// Adjusts run number `run` of the experiment `point` to match the baseline's, where an earlier release gave the
    /// same flags another meaning. Returns a note for each adjustment.
    ///
    /// Each adjustment recognizes such an old baseline by its runs, mostly because they lack a field that was added
    /// with the change.
    pub(crate) fn align(&self, point: &mut Point, run: usize) -> Vec<&'static str> {
        let mut notes = Vec::new();
        self.align_seed(point, run, &mut notes);
        self.align_network(point, &mut notes);
        self.align_load(point, &mut notes);
        self.align_joiner(point, &mut notes);
        notes
    }

    /// Earlier releases derived the runs' seeds from the base seed differently. If the baseline has the same base seed,
    /// this shifts the base seed of `point`, so that this run gets the seed that it had in the baseline.
    fn align_seed(&self, point: &mut Point, run: usize, notes: &mut Vec<&'static str>) {
        let config = &mut point.config;
        let baseline_seed =
            |run| self.runs.iter().find(|it| it.result.run == run).map(|it| it.result.seed);
        if baseline_seed(0) == Some(config.seed)
            && let Some(earlier_seed) = baseline_seed(run).filter(|it| *it != config.run_seed(run))
        {
            let shift = earlier_seed.wrapping_sub(config.run_seed(run));
            config.seed = config.seed.wrapping_add(shift);
            notes.push(
                "The runs use the baseline's seeds. Pass the same --baseline to repeat them.",
            );
        }
    }

    /// Removes the shared bandwidth limits that a built-in profile lacked in the baseline: the *medium* that all links
    /// share, and the *port* that the links of one node share.
    fn align_network(&self, point: &mut Point, notes: &mut Vec<&'static str>) {
        let profile = &mut point.configuration.profile;
        let lacks_medium = |old: &Run| {
            old.result.profile == profile.name() && old.detail.measures.medium_percent.is_none()
        };
        if profile.name() == "wifi" && self.runs.iter().any(lacks_medium) {
            Arc::make_mut(profile).medium = None;
            notes.push("As in the baseline, each wifi link has its own 50 Mbit/s. Without --baseline, all links share them.");
        }
        let lacks_port = |old: &Run| {
            old.result.profile == profile.name() && old.detail.measures.port_mbit.is_none()
        };
        let is_builtin = Profile::builtin_names().any(|it| it == profile.name());
        if is_builtin && profile.ports.lowest().is_some() && self.runs.iter().any(lacks_port) {
            Arc::make_mut(profile).ports = Ports::default();
            notes.push("As in the baseline, each link has its own 1 Gbit/s. Without --baseline, a node's links share one port.");
        }
    }

    /// Undoes two changes to the load, if the baseline predates them. One is that YCSB workloads now put less load on
    /// their hottest keys; an older baseline lacks `zipf_ranks`. The other is that a node that is going to fail now
    /// serves clients until it does; an older baseline lacks the count `stranded`.
    fn align_load(&self, point: &mut Point, notes: &mut Vec<&'static str>) {
        let details = || self.runs.iter().map(|it| &it.detail);
        // Here and below, `take` switches the newer behaviour off, and tells whether it was on.
        if details().any(|it| it.conditions.has_readers() && it.measures.zipf_ranks.is_none())
            && point.zipf_ranks.take().is_some()
        {
            notes.push("As in the baseline, the hottest keys get more of the load than in YCSB. Without --baseline, they get the same.");
        }
        if details().any(|it| it.conditions.faults.is_some() && it.stranded.is_none())
            && std::mem::take(&mut point.failing_node_has_clients)
        {
            notes.push("As in the baseline, the failing node has no clients. Without --baseline, it keeps them until it fails.");
        }
    }

    /// In a catch-up experiment, the node that returns after missing writes (`Joiner::Returning`) is normally not a
    /// voter. Makes it one, if it was one in the baseline.
    fn align_joiner(&self, point: &mut Point, notes: &mut Vec<&'static str>) {
        let had_voting_joiner = |Run { result, detail, .. }: &Run| {
            (result.consistency, result.nodes) == (Consistency::Strong, point.configuration.nodes)
                && detail.conditions.joiner == Some(Joiner::Returning)
                && detail.measures.voters.is_none_or(|it| it > point.voter_count())
        };
        if point.conditions.joiner == Some(Joiner::Returning)
            && self.runs.iter().any(had_voting_joiner)
            && std::mem::take(&mut point.starts_after_forming)
        {
            notes.push("As in the baseline, the returning node votes. Without --baseline it does not, like the new node.");
        }
    }

    pub(crate) fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// Returns the baseline's runs with the same parameters. `detail` has those that were added to reports after
    /// `RunResult`.
    pub(in crate::lab) fn matching_runs(&self, run: &RunResult, detail: &Detail) -> Vec<Run> {
        let same = self.runs_with(run, detail);
        if !same.is_empty() {
            return same;
        }
        // Release 0.4.0 wrote faults in another notation.
        self.runs_with(
            run,
            &Detail { conditions: detail.conditions.as_stored_by_0_4(), ..detail.clone() },
        )
    }

    /// Returns the baseline's runs whose parameters equal those of `run` and `detail`. Two profile names are equal if
    /// they are paths to one file, and the returned runs then get the profile name of `run`.
    fn runs_with(&self, run: &RunResult, detail: &Detail) -> Vec<Run> {
        // If a node catches up, the number of writes that it missed is a parameter too.
        let missed_writes = |run: &RunResult| detail.conditions.joiner.map(|_| run.writes);
        let candidates = || {
            self.runs.iter().filter(|old| {
                old.detail.has_same_settings(detail)
                    && missed_writes(run) == missed_writes(&old.result)
            })
        };
        // The baseline may have measured one file under two names, such as `a.toml` and `./a.toml`. Those are separate
        // rows, so if the exact name occurs, take only its runs.
        let has_exact_name = candidates().any(|old| old.result.profile == run.profile);
        let is_same_profile =
            |name: &str| name == run.profile || (!has_exact_name && same_file(name, &run.profile));
        let mut same: Vec<_> =
            candidates().filter(|old| is_same_profile(&old.result.profile)).cloned().collect();
        same.iter_mut().for_each(|old| old.result.profile.clone_from(&run.profile));
        same.retain(|old| old.result.same_configuration(run));
        same
    }
}

/// Copies the load parameters (`--writes`, `--rate`, `--keys`, `--values`) from the baseline to `config`. Returns the
/// flags that changed, with their values.
///
/// Only the baseline's runs of the same kind of experiment count. They must have one of the current workloads
/// (`axes.workloads`), and have a node that catches up exactly if the current experiment has one
/// (`axes.missed_write_counts`). A parameter is left alone if the user has set it, or if one of those runs already has
/// its current value.
pub(crate) fn adopt_load(
    config: &mut CompareConfig,
    axes: &Axes,
    baseline: &[Run],
    is_set_by_user: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_same_kind = |run: &&Run| {
        let conditions = &run.detail.conditions;
        conditions.joiner.is_none() == axes.missed_write_counts.is_empty()
            && conditions
                .workload
                .map_or(axes.workloads.is_empty(), |it| axes.workloads.contains(&it))
    };
    let mut changed = Vec::new();
    // Returns the value to use for one flag.
    let mut adopt = |flag: &str, current: f64, value_of: &dyn Fn(&Run) -> Option<f64>| {
        // A report may omit the fields that are not part of its stable format. They read as 0, so skip such values.
        let recorded =
            || baseline.iter().filter(is_same_kind).filter_map(value_of).filter(|it| *it > 0.0);
        let adopted = recorded()
            .next()
            .filter(|_| !is_set_by_user(flag) && recorded().all(|it| it != current));
        changed.extend(adopted.map(|it| format!("--{flag} {it}")));
        adopted.unwrap_or(current)
    };
    // With `--missed`, that flag sets the number of writes.
    let writes =
        |run: &Run| axes.missed_write_counts.is_empty().then(|| run.operation_count() as f64);
    let keys = |run: &Run| {
        let conditions = &run.detail.conditions;
        // With a user's program, an external store or the append workload, the experiment itself sets the number of
        // keys.
        let uses_keys_flag = axes.programs.is_empty()
            && conditions.store.is_none()
            && conditions.workload != Some(Mix::Append);
        uses_keys_flag.then_some(run.result.keys as f64)
    };
    let values = |run: &Run| Some(run.result.value_bytes as f64);
    config.writes = adopt("writes", config.writes as f64, &writes) as usize;
    config.rate = adopt("rate", config.rate, &|run| Some(run.result.rate));
    config.keys = adopt("keys", config.keys as f64, &keys) as usize;
    config.value_bytes = adopt("values", config.value_bytes as f64, &values) as usize;
    changed
}

/// Whether two profile names are paths to the same file.
fn same_file(one: &str, other: &str) -> bool {
    let resolve = |name: &str| text::expand_home(name.into()).canonicalize().ok();
    resolve(one).is_some_and(|one| Some(one) == resolve(other))
}

impl Match {
    /// Whether there are enough samples on both sides to say anything about p99.
    pub fn enough(&self) -> bool {
        self.now.samples >= SAMPLES_MIN && self.before.samples >= SAMPLES_MIN
    }

    /// How one number changed.
    pub fn change(&self, number: fn(&Summarised) -> Spread) -> Change {
        Change::between(number(&self.now), number(&self.before))
    }
}

impl Change {
    /// Compares the spread of one number over the current runs with that over the baseline's.
    pub(in crate::lab) fn between(now: Spread, before: Spread) -> Self {
        // `None` means that the run never got there, as when it did not converge. That counts as above every number.
        let is_below = |low: Spread, high: Spread| match (low.max, high.min) {
            (Some(low), Some(high)) => low < high,
            (Some(_), None) => true,
            (None, _) => false,
        };
        let runs = now.n.min(before.n);
        Change {
            ratio: ratio(now.median, before.median),
            clear: runs >= RUNS_CLEAR && (is_below(now, before) || is_below(before, now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::result::tests::sample_run;

    fn p50(summary: &Summarised) -> Spread {
        summary.converge_ms.p50
    }

    /// Three runs at 100, 200 and 300 ms against three at 400, 500 and 600: the ratio of medians is
    /// 2.5 and clear. Against 300, 500 and 600 it is as large but not clear, since both have a run
    /// at 300.
    #[test]
    fn a_difference_is_clear_if_the_ranges_do_not_overlap() {
        let runs = |factors: [u64; 3]| -> Vec<RunResult> {
            factors.iter().enumerate().map(|(run, factor)| sample_run(run, *factor)).collect()
        };
        let baseline = Baseline::of(runs([1, 2, 3]));
        let change = |now: Vec<RunResult>| baseline.matches(&now)[0].as_ref().unwrap().change(p50);
        assert_eq!(change(runs([6, 4, 5])), Change { ratio: Some(2.5), clear: true });
        assert_eq!(change(runs([3, 5, 6])), Change { ratio: Some(2.5), clear: false });
    }

    /// Two single runs have a ratio, but it is never marked as clear.
    #[test]
    fn single_runs_are_never_clearly_different() {
        let found = Baseline::of(vec![sample_run(0, 1)]).matches(&[sample_run(0, 3)]);
        let found = found[0].as_ref().unwrap();
        assert_eq!(found.change(p50), Change { ratio: Some(3.0), clear: false });
        assert!(found.enough());
    }

    /// A configuration that the baseline does not have has no match; ninety-nine samples are too
    /// few, one hundred enough.
    #[test]
    fn missing_configurations_and_small_samples_are_reported() {
        let baseline = Baseline::of(vec![sample_run(0, 1)]);
        let larger = RunResult { nodes: 5, ..sample_run(0, 1) };
        assert_eq!(baseline.matches(&[larger]), [None]);
        for (acked, enough) in [(99, false), (100, true)] {
            let now = RunResult { acked, ..sample_run(0, 1) };
            assert_eq!(baseline.matches(&[now])[0].as_ref().unwrap().enough(), enough);
        }
    }

    #[test]
    fn a_missing_and_a_malformed_baseline_give_different_errors() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("baseline.json");
        assert!(matches!(Baseline::read(&path), Err(BaselineError::Read { .. })));
        std::fs::write(&path, "{\"runs\": 3}").unwrap();
        assert!(matches!(Baseline::read(&path), Err(BaselineError::Format { .. })));
    }
}
