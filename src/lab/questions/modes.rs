//! `compare modes`: the time for a write to reach all nodes in eventual and in strong mode, the reasons for it, and the
//! cost in stale reads.
//!
//! A `Row` is the repeated runs of one configuration. It is *complete* if every write was acknowledged and reached all
//! live replicas. One row `beats` another in a metric if all of its runs had a lower value.

use super::view::{Plot, Topic};
use super::{Attach, Question, first_row_per_mode, reasons};
use crate::lab::format::{listed, times};
use crate::lab::plan::config::Consistency;
use crate::lab::summary::criteria::{
    AVAILABILITY, MESSAGES_PER_WRITE, STALE_READ_SHARE, TIME_TO_ALL, WRITE_LATENCY,
};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ranking::{beats, winner_and_loser};
use crate::lab::summary::row::Row;

pub(super) const QUESTION: Question = Question {
    name: "modes",
    default_flags: "--quick --profiles=lan",
    attach: Attach::WithFlags("--quick --writes=100 --rate=50"),
    hinted_modes: &[Consistency::Eventual, Consistency::Strong],
    ..Question::fixed_rate(TOPIC, &[Parameter::Mode, Parameter::Strategy], answer)
};

/// The report's table and chart. Rows with experimental gossip (rumors or synchronous "classic" rounds) have their own.
pub(super) const TOPIC: Topic = Topic {
    title: "How long does a write take, and what does it cost?",
    includes_row: |row, _| {
        let conditions = &row.conditions;
        row.writes > 0 && conditions.rumor.is_none() && !conditions.classic
    },
    columns: |rows| {
        if are_all_served_in_time(rows) {
            &[WRITE_LATENCY, TIME_TO_ALL, STALE_READ_SHARE, MESSAGES_PER_WRITE]
        } else {
            &[AVAILABILITY, WRITE_LATENCY, TIME_TO_ALL, STALE_READ_SHARE]
        }
    },
    plot: Plot::Modes,
    note: "Issue to all is the time until the last node has a write. A stale read is one at another peer that misses \
        a write just acknowledged. One write is drawn only if it was recorded, which needs values under 8 KiB, at most 50 \
        nodes and no shards.",
};

/// Returns the sentences of the report's answer.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let mut rows = rows.to_vec();
    // Rows with eager push go first, so that one of them represents eventual mode.
    rows.sort_by_key(|row| !row.eager);
    let modes = Vec::from_iter(first_row_per_mode(&rows).into_iter().flatten());
    let (first, is_served) = (*modes.first()?, are_all_served_in_time(&modes));
    let mut sentences = match modes[..] {
        [eventual, strong] if has_time(eventual) && has_time(strong) => {
            vec![describe_alone(eventual), describe_difference(strong, eventual)]
        }
        _ => modes
            .iter()
            .filter(|it| is_served || has_time(it))
            .map(|it| describe_alone(it))
            .collect(),
    };
    if sentences.len() < modes.len() {
        let per_mode = modes
            .iter()
            .map(|it| format!("{} in {} mode", AVAILABILITY.formatted(it), it.mode_name()));
        let shares = listed(per_mode, "and");
        sentences.push(format!("the share of clients served within 1 s was {shares}."));
        return Some(sentences);
    }
    let rounds_alone = rows.iter().find(|it| it.runs[0].relies_on_rounds());
    sentences.extend(rounds_alone.filter(|_| first.eager).map(|row| match row.complete {
        true => {
            format!("rounds alone took {}{}.", TIME_TO_ALL.formatted(row), reasons::of(row, None))
        }
        false => "rounds alone did not converge.".to_owned(),
    }));
    Some(sentences)
}

/// Whether the median write reached all nodes.
fn has_time(row: &Row) -> bool {
    TIME_TO_ALL.value(row).is_some_and(f64::is_finite)
}

fn are_all_served_in_time(rows: &[&Row]) -> bool {
    rows.iter().all(|row| AVAILABILITY.value(row) == Some(100.0))
}

fn describe_alone(row: &Row) -> String {
    let means = if row.runs[0].relies_on_rounds() { "with rounds alone, " } else { "" };
    let (mode, time) = (row.mode_name(), TIME_TO_ALL.formatted(row));
    if has_time(row) {
        format!("{means}{mode} mode reached all nodes in {time}{}.", reasons::of(row, None))
    } else {
        format!("{means}{mode} mode did not converge.")
    }
}

/// Says how long strong mode took beside eventual mode, why, and what it did about stale reads.
fn describe_difference(strong: &Row, eventual: &Row) -> String {
    let [strong_ms, eventual_ms] =
        [strong, eventual].map(|it| TIME_TO_ALL.value(it).unwrap_or(0.0));
    let time = TIME_TO_ALL.formatted(strong);
    let (comparison, is_faster) = match winner_and_loser(TIME_TO_ALL, eventual, strong) {
        Some([_, loser]) if loser.is_strong() => {
            (format!("{} as long", times(strong_ms / eventual_ms)), false)
        }
        Some(_) => (format!("only {:.0} % as long", 100.0 * strong_ms / eventual_ms), true),
        None => ("about as long".to_owned(), false),
    };
    let stale_reads = beats(STALE_READ_SHARE, strong, eventual).then(|| {
        let [fewer, more] = [strong, eventual].map(|it| STALE_READ_SHARE.formatted(it));
        let but = if is_faster { "and" } else { "but" };
        match STALE_READ_SHARE.value(strong) {
            Some(0.0) => format!(", {but} had no stale reads (eventual: {more})"),
            _ => format!(", {but} had fewer stale reads ({fewer} against {more})"),
        }
    });
    format!(
        "strong mode took {time}, {comparison}{}{}.",
        reasons::of(strong, Some(eventual)),
        stale_reads.unwrap_or_default()
    )
}
