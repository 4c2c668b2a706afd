//! `compare modes`: the time for a write to reach all nodes in eventual and in strong mode, what makes the difference, and the
//! cost in stale reads.
//!
//! A `Row` is the repeated runs of one configuration. It is *complete* if every write was acknowledged and reached all
//! live replicas. One row `beats` another in a metric if all of its runs had a lower value.

use super::view::{Plot, Topic};
use super::{Attach, Question, first_row_per_mode};
use crate::lab::format::listed;
use crate::lab::plan::config::Consistency;
use crate::lab::summary::criteria::{
    AVAILABILITY, MESSAGES_PER_WRITE, STALE_READ_SHARE, TIME_TO_ALL, WRITE_LATENCY,
};
use crate::lab::summary::difference::Difference;
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ranking::beats;
use crate::lab::summary::reasons;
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
    let mut sentences = describe_both(&modes).unwrap_or_else(|| {
        let described = modes.iter().filter(|it| is_served || has_time(it));
        described.map(|it| describe_alone(it)).collect()
    });
    if sentences.len() < modes.len() {
        let per_mode = modes
            .iter()
            .map(|it| format!("{} in {} mode", AVAILABILITY.formatted(it), it.mode_name()));
        let shares = listed(per_mode, "and");
        sentences.push(format!("the share of clients served within 1 s was {shares}."));
        return Some(sentences);
    }
    sentences.extend(reasons::of_other_causes(&modes));
    let rounds_alone = rows.iter().find(|it| it.runs[0].relies_on_rounds());
    sentences.extend(rounds_alone.filter(|_| first.eager).map(|row| describe_rounds(row, first)));
    Some(sentences)
}

/// Whether the median write reached all nodes.
fn has_time(row: &Row) -> bool {
    TIME_TO_ALL.value(row).is_some_and(f64::is_finite)
}

fn are_all_served_in_time(rows: &[&Row]) -> bool {
    rows.iter().all(|row| AVAILABILITY.value(row) == Some(100.0))
}

/// Returns the start of a sentence with a row's time.
fn describe_time(row: &Row) -> String {
    let means = if row.runs[0].relies_on_rounds() { "with rounds alone, " } else { "" };
    let outcome = match has_time(row) {
        true => format!("reached all nodes in {}", TIME_TO_ALL.formatted(row)),
        false => "did not converge".to_owned(),
    };
    format!("{means}{} mode {outcome}", row.mode_name())
}

fn describe_alone(row: &Row) -> String {
    format!("{}{}.", describe_time(row), reasons::of(row))
}

/// Gives the times of both modes with what strong mode did about stale reads, and then subtracts them.
fn describe_both(modes: &[&Row]) -> Option<Vec<String>> {
    let [eventual, strong] = *modes else { return None };
    let difference = Difference::between(eventual, strong)?;
    let stale_reads = beats(STALE_READ_SHARE, strong, eventual).then(|| {
        let [fewer, more] = [strong, eventual].map(|it| STALE_READ_SHARE.formatted(it));
        match STALE_READ_SHARE.value(strong) {
            Some(0.0) => format!(" with no stale reads (eventual: {more})"),
            _ => format!(" with fewer stale reads ({fewer} against {more})"),
        }
    });
    let times = format!(
        "{}, and strong mode in {}{}.",
        describe_time(eventual),
        TIME_TO_ALL.formatted(strong),
        stale_reads.unwrap_or_default()
    );
    Some(vec![times, difference.sentence(&format!("{} mode", difference.rows[1].mode_name()))])
}

/// Gives the time of rounds alone, and what they add to that of `pushes`.
fn describe_rounds(rounds: &Row, pushes: &Row) -> String {
    if !rounds.complete {
        return "rounds alone did not converge.".to_owned();
    }
    let difference =
        Difference::between(pushes, rounds).filter(|it| std::ptr::eq(it.rows[1], rounds));
    let opening = format!("rounds alone took {}", TIME_TO_ALL.formatted(rounds));
    difference.and_then(|it| it.continue_sentence(&opening)).unwrap_or_else(|| opening + ".")
}
