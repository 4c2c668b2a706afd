//! `compare failover`: how long writers wait, and which writes are lost, when a node fails under load.
//!
//! A `Row` is the repeated runs of one configuration. A write is *stranded* if it was acknowledged, but exists only on
//! the failed node.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study, losses};
use crate::lab::format::{listed, short};
use crate::lab::results::faults::{Fate, FaultTimeline};
use crate::lab::results::statistics::Spread;
use crate::lab::summary::criteria::{
    AVAILABILITY, LONGEST_WAIT, Metric, Quantity, TIME_TO_ALL_MAX, WRITE_LATENCY, metric,
};
use crate::lab::summary::lists::{NODES_DOWN, Parameter};
use crate::lab::summary::ranking::beats;
use crate::lab::summary::row::Row;
use crate::text::{counted, printable};

pub(super) const QUESTION: Question = Question {
    name: "failover",
    default_flags: "--down=0,primary@1s --strategies=eager+push-pull,push-pull",
    attach: Attach::WithFlags("--writes=2000 --rate=50 --runs=1"),
    attached_study: Some(ATTACHED),
    fails_node: true,
    ..Question::fixed_rate(TOPIC, &[Parameter::Mode, Parameter::Strategy, NODES_DOWN], answer)
};

/// The report's table and chart.
const TOPIC: Topic = Topic {
    title: "What happens when a node fails?",
    includes_row: |row, all| row.writes > 0 && all.iter().any(|it| it.conditions.faults.is_some()),
    // Stranded writes are counted only if the failing node had clients.
    columns: |rows| match rows[0].runs[0].stranded {
        Some(_) => &[WRITE_LATENCY, LONGEST_WAIT, AVAILABILITY, STRANDED_WRITES],
        None => &[WRITE_LATENCY, LONGEST_WAIT, AVAILABILITY, TIME_TO_ALL_MAX],
    },
    plot: Plot::BarsWithLatencyTimeline,
    note: "The node falls silent at the time after @, and clients then use the others. Eventual mode has no primary, so \
        there the first replica fails. A run waits for a node that returns.",
};

/// The variant for a running cluster. A *dropout* is a peer whose link went down during the run.
const ATTACHED: Study = Study {
    topic: Topic {
        includes_row: |row, _| !row.runs[0].dropouts.is_empty(),
        note: "A machine that is unplugged goes on writing, and its writes are counted. Those of one that is stopped are not.",
        ..TOPIC
    },
    compared_parameters: &[],
    answer: attached_answer,
};

const STRANDED_WRITES: Metric = metric("Only at the dead node", Quantity::Count("write"), |row| {
    Spread::of(&[stranded_writes(row).map(|it| it as f64)])
});

/// Returns the stranded writes of all runs. Returns `None` if the failing node had no clients, and for a running
/// cluster, where they are not counted.
fn stranded_writes(row: &Row) -> Option<usize> {
    row.runs.iter().filter_map(|it| it.stranded).reduce(usize::saturating_add)
}

/// Returns the report's answer: a sentence each for strong mode, for eventual mode with eager push, and for eventual
/// mode with anti-entropy rounds alone.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let (strong, eventual): (Vec<&Row>, Vec<_>) = rows.iter().partition(|it| it.is_strong());
    let (eager, rounds_only): (Vec<_>, Vec<_>) = eventual.iter().partition(|it| it.eager);
    Some([strong, eager, rounds_only].iter().filter_map(|it| describe_worst_fault(it)).collect())
}

/// Returns the answer for a running cluster: how long the failed nodes were away, what became of the writes, and whether
/// those nodes caught up.
fn attached_answer(rows: &[&Row]) -> Option<Vec<String>> {
    let (row, dropouts) = (rows[0], &rows[0].runs[0].dropouts);
    let timeline = row.runs[0].fault_timeline.as_ref();
    let failed_nodes = dropouts.iter().map(|dropout| {
        printable(&dropout.name) + if dropout.was_primary { " (a primary)" } else { "" }
    });
    let length = timeline.and_then(FaultTimeline::outage);
    let length = length.map(|(from, to)| format!(" for {:.1} s", to - from)).unwrap_or_default();
    let mut effect = match (row.unacknowledged_writes(), timeline) {
        (0, _) => format!("made writers wait {} at most", LONGEST_WAIT.formatted(row)),
        (count, None) => format!("left {} unacknowledged", counted(count, "write")),
        (count, Some(it)) => format!(
            "left {} unacknowledged, and made the others wait {} ms at most",
            counted(count, "write"),
            short(it.longest_wait_ms)
        ),
    };
    if let Some(count @ 1..) = timeline.map(|it| it.count(Fate::Discarded)) {
        effect += &format!("; conflicts discarded {}", counted(count, "acknowledged write"));
    }
    let recoveries = dropouts.iter().map(|dropout| {
        printable(&dropout.name)
            + &match dropout.catch_up_ms {
                Some(ms) => format!(" caught up within {} ms of its new link", short(ms)),
                None if dropout.returned => " returned, but did not catch up in time".to_owned(),
                None => " did not return in time".to_owned(),
            }
    });
    let (mode, failed_nodes) = (row.mode_name(), listed(failed_nodes, "and"));
    let mut sentences = vec![
        format!("in {mode} mode, losing {failed_nodes}{length} {effect}."),
        format!("then {}.", listed(recoveries, "and")),
    ];
    sentences.extend(timeline.and_then(losses::missing_records));
    Some(sentences)
}

/// Describes the effect of the most harmful fault among `rows`, in one sentence.
fn describe_worst_fault(rows: &[&Row]) -> Option<String> {
    let (rows_with_faults, other_rows): (Vec<&Row>, Vec<_>) =
        rows.iter().partition(|it| it.conditions.faults.is_some());
    // The tuples compare in this order: a lost write is worse than any wait.
    let severity = |row: &Row| {
        (
            row.sum_over_runs(|it| it.lost),
            stranded_writes(row),
            row.unacknowledged_writes(),
            LONGEST_WAIT.value(row),
        )
    };
    let row = rows_with_faults
        .into_iter()
        .reduce(|a, b| if severity(b) > severity(a) { b } else { a })?;
    let failed_nodes =
        row.conditions.scheduled_faults().into_iter().map(|fault| match fault.node {
            Some(node) => format!("n{}", node.saturating_add(1)),
            None if row.is_strong() => "the primary".to_owned(),
            None => "a node".to_owned(),
        });
    let wait = LONGEST_WAIT.formatted(row);
    // A row without any failure shows how long writers usually wait.
    let effect = match other_rows.iter().find(|it| it.conditions.down == 0) {
        _ if row.unacknowledged_writes() > 0 => {
            format!("left {} unacknowledged", counted(row.unacknowledged_writes(), "write"))
        }
        Some(fault_free) if beats(LONGEST_WAIT, fault_free, row) => {
            format!("paused writes for up to {wait}")
        }
        Some(_) => "made no writer wait longer than usual".to_owned(),
        None => format!("left writes waiting {wait} at most"),
    };
    let loss_clause = match (row.sum_over_runs(|it| it.lost), stranded_writes(row)) {
        (0, Some(count @ 1..)) => {
            format!(", but left {} only at the dead node", counted(count, "acknowledged write"))
        }
        // In eventual mode, a failure loses only writes that the node had accepted itself. If it had no clients, "lost
        // no write" would prove nothing.
        (0, None) if !row.is_strong() => "; it had no clients".to_owned(),
        (0, _) => ", and lost no write".to_owned(),
        (count, _) => format!(", and lost {}", counted(count, "acknowledged write")),
    };
    // The writes that were under way at the failing node are in no other count.
    let drawn = row.runs[0]
        .fault_timeline
        .as_ref()
        .map_or(0, |it| it.count(Fate::Refused).saturating_add(it.count(Fate::Unknown)));
    let first = &row.runs[0];
    let refusals = match drawn.saturating_sub(first.writes.saturating_sub(first.acked)) {
        0 => String::new(),
        count if row.runs.len() > 1 => format!("; {count} failed with it in the first run"),
        count => format!("; {count} failed with it"),
    };
    let mode = if row.is_strong() || row.eager {
        format!("in {} mode", row.mode_name())
    } else {
        "with rounds alone".to_owned()
    };
    Some(format!("{mode}, losing {} {effect}{loss_clause}{refusals}.", listed(failed_nodes, "and")))
}
