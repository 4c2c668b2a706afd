//! Decides which rows did better. A difference counts only if the ranges of the runs do not overlap.

use crate::lab::summary::criteria::{AVAILABLE, EVERYWHERE, Metric};
use crate::lab::summary::row::Row;

/// The range around a time from a single run. Two runs of one configuration can differ by about 20 %.
const SINGLE_RUN_MARGIN: f64 = 0.1;

/// Whether every run of `one` did better than every run of `other`, by enough to show in the table.
pub(in crate::lab) fn beats(metric: Metric, one: &Row, other: &Row) -> bool {
    let ranges = range(metric, one).zip(range(metric, other));
    metric.figure(one) != metric.figure(other)
        && ranges.is_some_and(|(one, other)| match is_higher_better(metric) {
            true => one[0] > other[1],
            false => one[1] < other[0],
        })
}

/// The best row with all that it does not beat, and the worst row that each of those beats.
pub(super) fn winners_and_loser<'a>(
    metric: Metric,
    rows: &[&'a Row],
) -> Option<(Vec<&'a Row>, &'a Row)> {
    let sign = if is_higher_better(metric) { -1.0 } else { 1.0 };
    let key = |row: &Row| metric.value(row).map_or(f64::INFINITY, |it| sign * it);
    let best = rows.iter().min_by(|one, other| key(one).total_cmp(&key(other)))?;
    let winners: Vec<_> = rows.iter().copied().filter(|row| !beats(metric, best, row)).collect();
    let losers = rows.iter().filter(|row| winners.iter().all(|it| beats(metric, it, row)));
    let loser = *losers.min_by(|one, other| key(other).total_cmp(&key(one)))?;
    Some((winners, loser))
}

/// `one` divided by `other`, unless either is 0 or left work undone.
pub(super) fn ratio(metric: Metric, one: &Row, other: &Row) -> Option<f64> {
    let ratio = metric.value(one)? / metric.value(other)?;
    (ratio.is_normal() && one.totals.complete && other.totals.complete).then_some(ratio)
}

fn is_higher_better(metric: Metric) -> bool {
    [AVAILABLE.title, EVERYWHERE.title].contains(&metric.title)
}

fn range(metric: Metric, row: &Row) -> Option<[f64; 2]> {
    let (value, spread) = (metric.value(row)?, (metric.of)(row));
    let margin = if row.runs.len() == 1 && metric.unit == "ms" { SINGLE_RUN_MARGIN } else { 0.0 };
    let [low, high] = [spread.min, spread.max].map(|end| end.unwrap_or(f64::INFINITY));
    Some([low.min(value) * (1.0 - margin), high.max(value) * (1.0 + margin)])
}
