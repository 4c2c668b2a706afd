//! `compare --baseline`: compares the results with those of an earlier report.
//!
//! A configuration is matched with the baseline's runs that have the same parameters (see
//! [`Run::is_same_row`]).
//!
//! A configuration with fewer than [`SAMPLES_MIN`] writes gets no verdict, because their p99 is only their maximum. In
//! that case, or if the baseline lacks a configuration that it should have, the comparison says so, shows what it has
//! and exits with code 8.
//!
//! The ratios should show changes of the software and not of the experiment. So `adopt_load` copies the baseline's load
//! parameters, and `comparability` names the differences that remain.

use std::path::Path;

use super::older;
use super::row::Row;
use super::saved::{File, ReadError, SavedReport};
use crate::lab::plan::config::CompareConfig;
use crate::lab::plan::mix::Mix;
use crate::lab::plan::point::Conditions;
use crate::lab::results::run::Run;
use crate::text;

/// The fewest writes, over all runs of a configuration, for a verdict. With fewer, the p99 by nearest rank is the
/// maximum.
pub(crate) const SAMPLES_MIN: usize = 100;

/// An earlier comparison.
#[derive(Debug, Clone)]
pub(crate) struct Baseline {
    pub(crate) runs: Vec<Run>,
}

impl Baseline {
    /// Reads what `--json` wrote.
    pub(crate) fn read(path: &Path) -> Result<Self, ReadError> {
        let File::Report(SavedReport::FixedRate(comparison)) = File::read(path)? else {
            return Err(ReadError::NoFixedRate);
        };
        Ok(Self { runs: comparison.rows.into_iter().flat_map(|row| row.runs).collect() })
    }

    /// Returns the baseline's results for the configuration of `row`.
    pub(in crate::lab) fn matching_row(&self, row: &Row) -> Option<Row> {
        let find = |conditions: &Conditions| {
            Row::group(&self.runs_like(&row.runs[0], conditions)).into_iter().next()
        };
        find(&row.conditions).or_else(|| find(&older::ambiguous_form(&row.conditions)))
    }

    /// Returns the baseline's runs that have these `conditions`, and otherwise the parameters of `run`. Two profile
    /// names are equal if they are paths to one file, and the returned runs then get the profile name of `run`.
    fn runs_like(&self, run: &Run, conditions: &Conditions) -> Vec<Run> {
        let candidates = || {
            self.runs
                .iter()
                .filter(|old| old.conditions == *conditions && run.has_same_settings(old))
        };
        // The baseline may have measured one file under two names, such as `a.toml` and `./a.toml`. Those are separate
        // rows, so if the exact name occurs, take only its runs.
        let has_exact_name = candidates().any(|old| old.profile == run.profile);
        let is_same_profile =
            |name: &str| name == run.profile || (!has_exact_name && same_file(name, &run.profile));
        let same = candidates().filter(|old| is_same_profile(&old.profile));
        same.map(|old| Run { profile: run.profile.clone(), ..old.clone() }).collect()
    }
}

/// Copies the load parameters (`--writes`, `--rate`, `--keys`, `--values`) from the baseline to `config`. Returns the
/// flags that changed, with their values.
///
/// Only the baseline's runs of the same kind of experiment count. They must have one of the current workloads
/// (`config.workloads`), and have a node that catches up exactly if the current experiment has one
/// (`config.missed_write_counts`). A parameter is left alone if the user has set it, or if one of those runs already has
/// its current value.
pub(crate) fn adopt_load(
    config: &mut CompareConfig,
    baseline: &[Run],
    is_set_by_user: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_same_kind = |run: &&Run| {
        let conditions = &run.conditions;
        conditions.joiner.is_none() == config.missed_write_counts.is_empty()
            && conditions
                .workload
                .map_or(config.workloads.is_empty(), |it| config.workloads.contains(&it))
    };
    let (same_kind, mut changed) =
        (Vec::from_iter(baseline.iter().filter(is_same_kind)), Vec::new());
    // Returns the value to use for one flag.
    let mut adopt = |flag: &str, current: f64, value_of: &dyn Fn(&Run) -> Option<f64>| {
        // A report may omit the fields that are not part of its stable format. They read as 0, so skip such values.
        let recorded = || same_kind.iter().copied().filter_map(value_of).filter(|it| *it > 0.0);
        let adopted = recorded()
            .next()
            .filter(|_| !is_set_by_user(flag) && recorded().all(|it| it != current));
        changed.extend(adopted.map(|it| format!("--{flag} {it}")));
        adopted.unwrap_or(current)
    };
    // With `--missed`, that flag sets the number of writes.
    let writes =
        |run: &Run| config.missed_write_counts.is_empty().then(|| run.operation_count() as f64);
    let keys = |run: &Run| {
        let conditions = &run.conditions;
        // With a user's program, an external store or the append workload, the experiment itself sets the number of
        // keys.
        let uses_keys_flag = config.programs.is_empty()
            && conditions.store.is_none()
            && conditions.workload != Some(Mix::Append);
        uses_keys_flag.then_some(run.keys as f64)
    };
    let values = |run: &Run| Some(run.value_bytes as f64);
    config.writes = adopt("writes", config.writes as f64, &writes) as usize;
    config.rates[0] = adopt("rate", config.rates[0], &|run| Some(run.rate));
    config.keys = adopt("keys", config.keys as f64, &keys) as usize;
    config.value_bytes = adopt("values", config.value_bytes as f64, &values) as usize;
    changed
}

/// Whether two profile names are paths to the same file.
fn same_file(one: &str, other: &str) -> bool {
    let resolve = |name: &str| text::expand_home(name.into()).canonicalize().ok();
    resolve(one).is_some_and(|one| Some(one) == resolve(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::run::tests::sample_run;

    #[test]
    fn only_the_same_configuration_matches() {
        let baseline = Baseline { runs: vec![sample_run(0, 1), sample_run(1, 2)] };
        let matching =
            |run| baseline.matching_row(&Row::group(&[run])[0]).map(|row| row.runs.len());
        assert_eq!(matching(Run { writes: 7, ..sample_run(5, 3) }), Some(2));
        assert_eq!(matching(Run { nodes: 5, ..sample_run(0, 1) }), None);
    }

    #[test]
    fn a_missing_and_a_malformed_baseline_give_different_errors() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("baseline.json");
        assert!(matches!(Baseline::read(&path), Err(ReadError::Io(_))));
        std::fs::write(&path, "{\"runs\": 3}").unwrap();
        assert!(matches!(Baseline::read(&path), Err(ReadError::Format(_))));
    }
}
