//! Decides which rows did better. A difference counts only if the ranges of the runs do not overlap.

use crate::lab::summary::criteria::Metric;
use crate::lab::summary::row::Row;

/// The range around a time from a single run. Two runs of one configuration can differ by about 20 %.
const SINGLE_RUN_MARGIN: f64 = 0.1;

/// Whether every run of `one` had a lower value than every run of `other`, by enough to show in the table.
pub(in crate::lab) fn beats(metric: Metric, one: &Row, other: &Row) -> bool {
    let ranges = range(metric, one).zip(range(metric, other));
    metric.figure(one) != metric.figure(other)
        && ranges.is_some_and(|(one, other)| one[1] < other[0])
}

/// Returns the winner and the loser, if one row clearly beats the other.
pub(in crate::lab) fn winner<'a>(
    metric: Metric,
    one: &'a Row,
    other: &'a Row,
) -> Option<[&'a Row; 2]> {
    [[one, other], [other, one]].into_iter().find(|[one, other]| beats(metric, one, other))
}

/// Both figures, as in `200 against 700 ms`.
pub(in crate::lab) fn against(metric: Metric, one: &Row, other: &Row) -> String {
    let (one, other) = (metric.figure(one), metric.figure(other));
    let bare = one.strip_suffix(" ms").filter(|_| other.ends_with(" ms"));
    format!("{} against {other}", bare.unwrap_or(&one))
}

/// Returns `one` divided by `other`, unless either is 0 or incomplete.
pub(in crate::lab) fn ratio(metric: Metric, one: &Row, other: &Row) -> Option<f64> {
    let ratio = metric.value(one)? / metric.value(other)?;
    (ratio.is_normal() && one.totals.complete && other.totals.complete).then_some(ratio)
}

fn range(metric: Metric, row: &Row) -> Option<[f64; 2]> {
    let (value, spread) = (metric.value(row)?, (metric.of)(row));
    let margin = if row.runs.len() == 1 && metric.unit == "ms" { SINGLE_RUN_MARGIN } else { 0.0 };
    let [low, high] = [spread.min, spread.max].map(|end| end.unwrap_or(f64::INFINITY));
    Some([low.min(value) * (1.0 - margin), high.max(value) * (1.0 + margin)])
}
