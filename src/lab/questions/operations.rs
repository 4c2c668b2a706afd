//! `compare operations`: the traffic of a small append to a large value. Strong mode replicates the operation, and
//! eventual mode the whole value.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study, Subject, by_mode};
use crate::lab::format::{bytes, listed, times};
use crate::lab::plan::mix::{APPENDED, Mix};
use crate::lab::summary::criteria::{BYTES, MESSAGES, TO_ALL, WRITER};
use crate::lab::summary::lists::List;
use crate::lab::summary::ranking::{ratio, winner};
use crate::lab::summary::row::Row;

/// Runs at a fixed request rate, and compares the modes. It cannot measure a running cluster (`--attach`).
pub(super) const QUESTION: Question = Question {
    name: "operations",
    defaults: "--workload=append --values=1mb",
    attach: Attach::Never {
        why: "eventual mode refuses APPEND unless the nodes were started for it",
        flags: "--rate 0.25 --writes 10",
    },
    subject: Subject::Load(Study { topic: TOPIC, lists: &[List::Mode], answer }),
};

/// The report's table and chart.
const TOPIC: Topic = Topic {
    title: "Replicate the operation or the data?",
    selects: |row, _| row.totals.conditions.workload == Some(Mix::Append),
    columns: |_| &[BYTES, MESSAGES, WRITER, TO_ALL],
    plot: Plot::Bars,
    note: "Eventual mode sends the data: the whole new value. Strong mode sends the operation, which each voter \
        executes; non-voters get the data. Bytes are those of all nodes.",
};

/// Returns the sentences of the report's answer: the bytes that each mode sent per append, and which was cheaper.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let rows = Vec::from_iter(rows.iter().copied().filter(|it| BYTES.value(it).is_some()));
    let size = bytes(rows.first()?.runs[0].result.value_bytes as f64);
    let sent = rows.iter().map(|it| {
        let what = if it.is_strong() { "operation" } else { "data" };
        format!(
            "{} in {} mode (the {what}){}",
            BYTES.figure(it),
            it.level(),
            it.incomplete_suffix()
        )
    });
    let first =
        format!("appending {} bytes to {size} sent {}.", APPENDED.len(), listed(sent, "and"));
    Some([first].into_iter().chain(cheaper(&rows, &size)).collect())
}

/// Compares the bytes of both modes, for a value of the formatted `size`. Returns `None` unless both modes were
/// measured and completed their writes.
fn cheaper(rows: &[&Row], size: &str) -> Option<String> {
    let [Some(data), Some(operation)] = by_mode(rows) else { return None };
    let factor = ratio(BYTES, data, operation)?;
    let replicas = operation.shape().map_or(operation.summary.nodes, |it| it.replicas);
    // Non-voters get the data in strong mode too, so the ratio would not compare the two approaches.
    if operation.totals.measures.voters.is_some_and(|voters| voters < replicas) {
        return Some("only voters get the operation; non-voters get the data.".to_owned());
    }
    let conclusion = match winner(BYTES, data, operation) {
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
