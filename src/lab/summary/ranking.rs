//! Decides which of two rows of a `compare` report did better in a metric, where lower is better. A row is the repeated
//! runs of one configuration. A difference counts only if the ranges of the runs do not overlap.
//!
//! A value is *not reached* if it is a percentile that falls on an operation that was never served. It counts as
//! infinite.

use crate::lab::summary::criteria::Metric;
use crate::lab::summary::row::Row;

/// A time from a single run has no range, so it gets this relative margin on both sides. Two runs of one configuration
/// can differ by about 20 %.
const SINGLE_RUN_MARGIN: f64 = 0.1;

/// Whether every run of `one` had a lower value than every run of `other`, by enough to show in the table. The time of
/// a single run counts as the range within `SINGLE_RUN_MARGIN` of it.
pub(in crate::lab) fn beats(metric: Metric, one: &Row, other: &Row) -> bool {
    let ranges = value_range(metric, one).zip(value_range(metric, other));
    metric.formatted(one) != metric.formatted(other)
        && ranges.is_some_and(|([_, one_high], [other_low, _])| one_high < other_low)
}

/// Returns the winner and the loser, if one row clearly beats the other.
pub(in crate::lab) fn winner_and_loser<'a>(
    metric: Metric,
    one: &'a Row,
    other: &'a Row,
) -> Option<[&'a Row; 2]> {
    [[one, other], [other, one]].into_iter().find(|[one, other]| beats(metric, one, other))
}

/// Formats both rows' values, as in "200 against 700 ms".
pub(in crate::lab) fn format_against(metric: Metric, one: &Row, other: &Row) -> String {
    format_both(metric, one, "against", other)
}

/// Formats both rows' values with a word between them. Two times share their unit.
pub(in crate::lab) fn format_both(metric: Metric, one: &Row, word: &str, other: &Row) -> String {
    let other_has_unit = metric.value(other).is_some_and(f64::is_finite);
    let (one, other) = (metric.formatted(one), metric.formatted(other));
    format!("{} {word} {other}", if other_has_unit { one.trim_end_matches(" ms") } else { &one })
}

/// Returns the value of `one` divided by that of `other`. Returns `None` if either is 0 or not reached, or if either
/// row has operations that did not complete.
pub(in crate::lab) fn ratio(metric: Metric, one: &Row, other: &Row) -> Option<f64> {
    let ratio = metric.value(one)? / metric.value(other)?;
    (ratio.is_normal() && one.complete && other.complete).then_some(ratio)
}

/// Returns the lowest and the highest value of the row's runs. A value that was not reached is infinite.
pub(super) fn value_range(metric: Metric, row: &Row) -> Option<[f64; 2]> {
    let (value, spread) = (metric.value(row)?, (metric.spread_of)(row));
    let is_time = metric.quantity.is_time();
    let margin = if row.runs.len() == 1 && is_time { SINGLE_RUN_MARGIN } else { 0.0 };
    let [low, high] = [spread.min, spread.max].map(|end| end.unwrap_or(f64::INFINITY));
    Some([low.min(value) * (1.0 - margin), high.max(value) * (1.0 + margin)])
}
