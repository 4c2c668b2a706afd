//! The generic answer of a `compare` report that fits no named experiment: for one varied parameter, the ratio between
//! its worst and best rows. A named experiment gets a sentence on the two ends of a list that it does not compare itself.
//!
//! A `Row` is the repeated runs of one configuration. It is *incomplete* if some operations were not answered, or some
//! writes did not reach all live replicas.

use crate::lab::format::{listed, times};
use crate::lab::summary::criteria::{
    CATCH_UP_TIME, LONGEST_WAIT, MESSAGES_PER_OPERATION, Metric, READ_LATENCY, ROUNDS,
    RUMOR_MISSED_SHARE, STALE_READ_SHARE, TIME_TO_ALL, TIME_TO_ALL_P99,
};
use crate::lab::summary::difference::Difference;
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ranking::{beats, format_against, format_both, ratio};
use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;
use crate::text::counted;

/// Returns the answer's sentences. An incomplete row could look fast, so it is mentioned but not ranked.
pub(super) fn answer(parameter: Parameter, rows: &[&Row]) -> Vec<String> {
    let incomplete_rows = Vec::from_iter(rows.iter().filter(|row| !row.complete));
    let has_only_refusals = incomplete_rows.iter().all(|row| row.has_correct_refusals());
    let (what, conjunction) = if has_only_refusals {
        ("refused requests", "and")
    } else {
        ("did not finish its work", "nor")
    };
    let mut phrases = incomplete_rows.iter().filter_map(|row| value_phrase(parameter, row));
    let incomplete = phrases.next().map(|first| match phrases.count() {
        0 => format!("the cluster {what} {first}."),
        more => {
            format!("the cluster {what} {first}, {conjunction} in {}.", counted(more, "other row"))
        }
    });
    let (extremes, reason) = compare_extremes(parameter, rows).unzip();
    extremes.into_iter().chain(incomplete.or(reason.flatten())).collect()
}

/// Says how a metric changed from the first value of `parameter` to the last, in each mode.
///
/// If a mode has several rows at the last value, the one with the highest figure stands for it. Rows that rely on
/// rounds alone, and figures that neither end reached, are chosen last.
pub(super) fn compare_ends(
    parameter: Parameter,
    rows: &[&Row],
    metric: Option<(Metric, &str)>,
) -> Option<String> {
    let (metric, noun) = metric.unwrap_or_else(|| choose_metric(parameter, rows));
    let values = parameter.values(rows);
    let [first_rows, last_rows] = [values.first()?, values.last()?].map(|end| {
        let is_at_end = |row: &&Row| parameter.value(row).as_ref() == Some(end);
        Vec::from_iter(
            rows.iter().copied().filter(is_at_end).filter(|it| metric.value(it).is_some()),
        )
    });
    let rank = |(first, last): (&Row, &Row)| {
        let is_reached =
            [first, last].iter().any(|it| metric.value(it).is_some_and(f64::is_finite));
        (!last.runs[0].relies_on_rounds(), is_reached, metric.value(last))
    };
    let mut verb = "went ";
    let change = |(mode, rows): (String, Vec<&Row>)| {
        let others = Parameter::varied_in(&rows);
        let pairs = rows.iter().filter_map(|last| {
            let is_like = |it: &&&Row| {
                it.mode_name() == mode && others.iter().all(|by| by.value(it) == by.value(last))
            };
            Some((*first_rows.iter().find(is_like)?, *last))
        });
        let (first, last) = pairs.reduce(|a, b| if rank(b) >= rank(a) { b } else { a })?;
        // The default strategy goes without saying.
        let named = others.iter().filter(|it| **it != Parameter::Strategy || !last.eager);
        let labels = Vec::from_iter(named.filter_map(|it| it.label(&[last]))).join(", ");
        let figures = if metric.formatted(first) == metric.formatted(last) {
            format!("stayed at {}", metric.formatted(last))
        } else {
            format!("{}from {}", std::mem::take(&mut verb), format_both(metric, first, "to", last))
        };
        Some(format!(
            "{figures} in {mode} mode{}{}",
            if labels.is_empty() { labels } else { format!(" ({labels})") },
            first.incomplete_suffix().max(last.incomplete_suffix())
        ))
    };
    let modes = split_by(last_rows.iter().copied(), |row| row.mode_name());
    let changes = listed(modes.into_iter().filter_map(change), "and");
    let [first, last] = [parameter.label(&first_rows)?, parameter.label(&last_rows)?];
    (values.len() > 1 && !changes.is_empty())
        .then(|| format!("From {first} to {last}, {noun} {changes}."))
}

/// Returns the row's value of the parameter as a phrase, such as "on wan" or "with 8 nodes".
fn value_phrase(parameter: Parameter, row: &Row) -> Option<String> {
    Some(format!(
        "{} {}",
        if parameter == Parameter::Profile { "on" } else { "with" },
        parameter.label(&[row])?
    ))
}

/// Compares the complete rows with the lowest and the highest value of the metric. A second sentence says what makes
/// the difference, if that is known.
fn compare_extremes(parameter: Parameter, all: &[&Row]) -> Option<(String, Option<String>)> {
    let (metric, noun) = choose_metric(parameter, all);
    let complete = all.iter().filter(|it| it.complete);
    let mut rows = Vec::from_iter(
        complete.filter_map(|row| Some((metric.value(row)?, value_phrase(parameter, row)?, *row))),
    );
    rows.sort_by(|(one, ..), (other, ..)| one.total_cmp(other));
    let ((_, low_phrase, low), (_, high_phrase, high)) = (rows.first()?, rows.last()?);
    let low_text = format!("{} {low_phrase}", metric.formatted(low));
    let both = format!("{low_text} and {} {high_phrase}", metric.formatted(high));
    let reason = Difference::between(low, high)
        .filter(|it| metric.quantity == TIME_TO_ALL.quantity && it.is_clear && !it.terms.is_empty())
        .map(|it| it.sentence("the slower one"));
    let comparison = match ratio(metric, high, low).map(times) {
        _ if rows.len() == 1 => format!("{noun} was {low_text}."),
        // A difference is clear only if the ranges of the runs do not overlap.
        _ if !beats(metric, low, high) => format!("{noun} showed no clear difference: {both}."),
        None => format!("{noun} was {both}."),
        Some(factor) => {
            let figures = format_against(metric, high, low);
            format!("{noun} was {factor} as high {high_phrase} as {low_phrase} ({figures}).")
        }
    };
    Some((comparison, reason))
}

/// Chooses the metric that suits the kind of experiment, and returns it with its name in a sentence.
fn choose_metric(parameter: Parameter, rows: &[&Row]) -> (Metric, &'static str) {
    let conditions = || rows.iter().map(|it| &it.conditions);
    match parameter {
        Parameter::Workload => (MESSAGES_PER_OPERATION, "the number of messages per operation"),
        // A `joiner` is a node that is absent during the load, and then catches up.
        _ if conditions().all(|it| it.joiner.is_some()) => (CATCH_UP_TIME, "the time to catch up"),
        _ if conditions().all(|it| it.reports_read_metrics()) => (READ_LATENCY, "a reader's wait"),
        _ if conditions().any(|it| it.faults.is_some()) => {
            (LONGEST_WAIT, "a writer's longest wait")
        }
        _ if conditions().all(|it| it.rumor.is_some()) => {
            (RUMOR_MISSED_SHARE, "the share of nodes missed")
        }
        // `classic` rounds are synchronous: all nodes start them together.
        _ if conditions().all(|it| it.classic) => (ROUNDS, "the number of rounds"),
        Parameter::Mode if conditions().any(|it| it.guarantee.is_some()) => {
            (STALE_READ_SHARE, "the share of stale reads")
        }
        Parameter::Number(Swept::Loss) => (TIME_TO_ALL_P99, "the p99 time to reach all nodes"),
        _ => (TIME_TO_ALL, "the time to reach all nodes"),
    }
}
