//! `compare operations`: the traffic of a small append to a large value. Strong mode replicates the operation, and
//! eventual mode the whole value.

use super::view::{Plot, Topic};
use super::{Attach, Question, first_row_per_mode};
use crate::lab::format::{bytes, listed, times};
use crate::lab::plan::mix::{APPENDED_BYTES, Mix};
use crate::lab::summary::criteria::{
    BYTES_PER_WRITE, MESSAGES_PER_WRITE, TIME_TO_ALL, WRITE_LATENCY,
};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ranking::{ratio, winner_and_loser};
use crate::lab::summary::row::Row;

pub(super) const QUESTION: Question = Question {
    name: "operations",
    default_flags: "--workload=append --values=1mb",
    attach: Attach::Refused("eventual mode refuses APPEND unless the nodes were started for it"),
    replay_flags: "--rate 0.25 --writes 10",
    ends_metric: Some((BYTES_PER_WRITE, "the traffic per append")),
    ..Question::fixed_rate(TOPIC, &[Parameter::Mode], answer)
};

/// The report's table and chart.
const TOPIC: Topic = Topic {
    title: "Replicate the operation or the data?",
    includes_row: |row, _| row.conditions.workload == Some(Mix::Append),
    columns: |_| &[BYTES_PER_WRITE, MESSAGES_PER_WRITE, WRITE_LATENCY, TIME_TO_ALL],
    plot: Plot::Bars,
    note: "Eventual mode sends the data: the whole new value. Strong mode sends the operation, which each voter \
        executes; non-voters get the data. Bytes are those of all nodes.",
};

/// Returns the sentences of the report's answer: the bytes that each mode sent per append, and which was cheaper.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let rows =
        Vec::from_iter(rows.iter().copied().filter(|it| BYTES_PER_WRITE.value(it).is_some()));
    let size = bytes(rows.first()?.runs[0].value_bytes as f64);
    let sent = rows.iter().map(|row| {
        let what = if row.is_strong() { "operation" } else { "data" };
        format!(
            "{} in {} mode (the {what}){}",
            BYTES_PER_WRITE.formatted(row),
            row.mode_name(),
            row.incomplete_suffix()
        )
    });
    let first =
        format!("appending {} bytes to {size} sent {}.", APPENDED_BYTES.len(), listed(sent, "and"));
    Some([first].into_iter().chain(describe_cheaper_mode(&rows, &size)).collect())
}

/// Compares the bytes of both modes, for a value of the formatted `size`. Returns `None` unless both modes were
/// measured and completed their writes.
fn describe_cheaper_mode(rows: &[&Row], size: &str) -> Option<String> {
    let [Some(eventual_row), Some(strong_row)] = first_row_per_mode(rows) else { return None };
    let factor = ratio(BYTES_PER_WRITE, eventual_row, strong_row)?;
    let replicas = strong_row.shape().map_or(strong_row.nodes, |it| it.replicas);
    // Non-voters get the data in strong mode too, so the ratio would not compare the two approaches.
    if strong_row.measures.voters.is_some_and(|voters| voters < replicas) {
        return Some("only voters get the operation; non-voters get the data.".to_owned());
    }
    let conclusion = match winner_and_loser(BYTES_PER_WRITE, eventual_row, strong_row) {
        None => "neither the operation nor the data was clearly cheaper".to_owned(),
        Some([cheap, _]) if cheap.is_strong() => {
            format!("replicating the data took {} the bytes of the operation", times(factor))
        }
        Some(_) => format!(
            "replicating the operation took {} the bytes of the data; try larger --values",
            times(factor.recip())
        ),
    };
    Some(format!("for a value of {size}, {conclusion}."))
}
