//! A `compare` report states its result in prose, as its *answer*. If it was measured on a running cluster
//! (`--attach`), these remarks follow: which nodes dropped out, and the longest pause. A note says which mode was not
//! measured. A `Row` is the repeated runs of one configuration.

use std::collections::BTreeSet;

use super::Question;
use crate::lab::format::listed;
use crate::lab::plan::config::ConsistencyChoice;
use crate::lab::results::run::Run;
use crate::lab::summary::criteria::{LONGEST_WAIT, Metric, TIME_TO_ALL, TIME_TO_ALL_MAX};
use crate::lab::summary::row::Row;
use crate::text::printable;

/// If no node dropped out, a pause is reported only when the slowest write exceeds both this time and `PAUSE_FACTOR`
/// times the median.
const PAUSE_MS_MIN: f64 = 500.0;
const PAUSE_FACTOR: f64 = 10.0;

/// Returns the remarks. `question` is the one that the user named.
pub(super) fn remarks(rows: &[&Row], question: Option<&Question>) -> impl Iterator<Item = String> {
    describe_pause(rows).filter(|_| !question.is_some_and(Question::has_outage)).into_iter()
}

impl Question {
    /// Says how to measure a running cluster in a mode that none of the `runs` had, unless the user has `asked` for it.
    pub(crate) fn mode_hint(&self, asked: &[ConsistencyChoice], runs: &[Run]) -> Option<String> {
        let known = || asked.iter().map(|it| it.mode).chain(runs.iter().map(|it| it.consistency));
        let mode = self.hinted_modes.iter().find(|mode| known().all(|it| it != **mode))?;
        Some(format!(
            "To measure {mode} mode too, add --consistency eventual,strong, which switches the cluster and back."
        ))
    }
}

/// Says which nodes dropped out or that writes paused, and how long the slowest writes took. Returns `None` for an
/// undisturbed run.
fn describe_pause(rows: &[&Row]) -> Option<String> {
    let dropouts = rows.iter().flat_map(|it| &it.runs).flat_map(|it| &it.dropouts);
    let longest_dropout_seconds =
        (dropouts.clone().map(|it| it.unlinked_ms).fold(0.0, f64::max) / 1e3).floor();
    let names = listed(BTreeSet::from_iter(dropouts.map(|it| printable(&it.name))), "and");
    let has_pause = |row: &&Row| {
        TIME_TO_ALL_MAX.value(row)
            > TIME_TO_ALL.value(row).map(|median| PAUSE_MS_MIN.max(PAUSE_FACTOR * median))
    };
    let cause = if names.is_empty() {
        rows.iter().any(has_pause).then(|| "there was a pause".to_owned())?
    } else if longest_dropout_seconds >= 1.0 {
        format!("during the run, {names} dropped out for over {longest_dropout_seconds} s")
    } else {
        format!("during the run, {names} dropped out")
    };
    let longest = |metric: Metric| {
        let times = rows.iter().filter_map(|row| Some((metric.value(row)?, row)));
        let (time, row) = times.max_by(|(one, _), (other, _)| one.total_cmp(other))?;
        // The time of a write that never finished is infinite.
        Some(if time.is_finite() {
            format!("up to {}", metric.formatted(row))
        } else {
            "beyond the deadline".to_owned()
        })
    };
    Some(format!(
        "{cause}: writers waited {}, and reaching all measured peers took {}.",
        longest(LONGEST_WAIT)?,
        longest(TIME_TO_ALL_MAX)?
    ))
}
