//! The generic answer of a `compare` report that fits no named experiment: for one varied parameter, the ratio between
//! its worst and best rows.
//!
//! A `Row` is the repeated runs of one configuration. It is *incomplete* if some operations were not answered, or some
//! writes did not reach all live replicas.

use crate::lab::format::times;
use crate::lab::summary::criteria::{
    CATCH_UP, LONGEST_WAIT, MISSED, Metric, OPERATION_MESSAGES, READER, ROUNDS, STALE, TAIL, TO_ALL,
};
use crate::lab::summary::lists::List;
use crate::lab::summary::ranking::{against, beats, ratio};
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;
use crate::text::counted;

/// Returns the answer's sentences. An incomplete row could look fast, so it is mentioned but not ranked.
pub(super) fn answer(list: List, rows: &[&Row]) -> Vec<String> {
    let mut incomplete =
        rows.iter().filter(|it| !it.totals.complete).filter_map(|it| name(list, it));
    let incomplete = incomplete.next().map(|first| match incomplete.count() {
        0 => format!("the cluster did not finish its work {first}."),
        more => format!(
            "the cluster did not finish its work {first}, nor in {}.",
            counted(more, "other row")
        ),
    });
    extremes(list, rows).into_iter().chain(incomplete).collect()
}

/// Returns the row's value of the parameter as a phrase, such as "on wan" or "with 8 nodes".
fn name(list: List, row: &Row) -> Option<String> {
    Some(format!("{} {}", if list == List::Profile { "on" } else { "with" }, list.value(row)?))
}

/// Compares the complete rows with the lowest and the highest value of the metric.
fn extremes(list: List, all: &[&Row]) -> Option<String> {
    let (metric, noun) = choose_metric(list, all);
    let named = all.iter().filter(|it| it.totals.complete);
    let mut rows =
        Vec::from_iter(named.filter_map(|row| Some((metric.value(row)?, name(list, row)?, *row))));
    rows.sort_by(|one, other| one.0.total_cmp(&other.0));
    let ((_, lowest, low), (_, highest, high)) = (rows.first()?, rows.last()?);
    let first = format!("{} {lowest}", metric.figure(low));
    let both = format!("{first} and {} {highest}", metric.figure(high));
    Some(match ratio(metric, high, low).map(times) {
        _ if rows.len() == 1 => format!("{noun} was {first}."),
        // A difference is clear only if the ranges of the runs do not overlap.
        _ if !beats(metric, low, high) => format!("{noun} showed no clear difference: {both}."),
        None => format!("{noun} was {both}."),
        Some(factor) => {
            let figures = against(metric, high, low);
            format!("{noun} was {factor} as high {highest} as {lowest} ({figures}).")
        }
    })
}

/// Chooses the metric that suits the kind of experiment, and returns it with its name in a sentence.
fn choose_metric(list: List, rows: &[&Row]) -> (Metric, &'static str) {
    let all = || rows.iter().map(|it| &it.totals.conditions);
    match list {
        List::Workload => (OPERATION_MESSAGES, "the number of messages per operation"),
        _ if all().all(|it| it.joiner.is_some()) => (CATCH_UP, "the time to catch up"),
        _ if all().all(|it| it.counts_reads()) => (READER, "a reader's wait"),
        _ if all().any(|it| it.faults.is_some()) => (LONGEST_WAIT, "a writer's longest wait"),
        _ if all().all(|it| it.rumor.is_some()) => (MISSED, "the share of nodes missed"),
        _ if all().all(|it| it.classic) => (ROUNDS, "the number of rounds"),
        List::Mode if all().any(|it| it.guarantee.is_some()) => (STALE, "the share of stale reads"),
        List::Number(Swept::Loss) => (TAIL, "the p99 time to reach all nodes"),
        _ => (TO_ALL, "the time to reach all nodes"),
    }
}
