//! `compare pictures`: how long one large value (a "picture") takes to reach all peers, by cluster size. The result is
//! shown beside two times calculated from the writer's uplink (its *port*): for one copy, and for one copy per
//! receiver.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study};
use crate::lab::format::{bytes, listed, times};
use crate::lab::results::statistics::Spread;
use crate::lab::summary::criteria::Quantity::OtherTime;
use crate::lab::summary::criteria::{
    BYTES_PER_WRITE, Metric, TIME_TO_ALL, TIME_TO_ALL_MAX, WRITE_LATENCY, metric,
};
use crate::lab::summary::difference::Difference;
use crate::lab::summary::lists::{CLUSTER_SIZE, Parameter};
use crate::lab::summary::reasons;
use crate::lab::summary::row::Row;
use crate::text::counted;

/// The rate is so low that the writes do not compete for bandwidth.
pub(super) const QUESTION: Question = Question {
    name: "pictures",
    default_flags: "--simulate --profiles=narrow --nodes=2,4,8,12,20 --values=1mb --consistency=eventual \
        --strategies=eager+push-pull --writes=3 --rate=0.1 --even",
    attach: Attach::WithFlags("--values=1mb --writes=5 --rate=0.25 --even --runs=1 --deadline=1m"),
    attached_study: Some(ATTACHED),
    ..Question::fixed_rate(TOPIC, &[CLUSTER_SIZE], answer)
};

/// The smallest value that counts as a picture. A smaller one's time is mostly latency.
const PICTURE_BYTES_MIN: usize = 10_000;

/// The report's table and chart. The calculated times appear only if the writer's port or a downlink has a known limit.
const TOPIC: Topic = Topic {
    title: "How soon do all peers have a picture?",
    includes_row: |row, _| {
        let conditions = &row.conditions;
        row.runs[0].value_bytes >= PICTURE_BYTES_MIN
            && conditions.workload.is_none()
            && conditions.joiner.is_none()
            && row.shape().is_none()
    },
    columns: |rows| {
        if (ONE_COPY_TIME.spread_of)(rows[0]).median.is_some() {
            &[TIME_TO_ALL, ONE_COPY_TIME, SINGLE_SENDER_TIME, BYTES_PER_WRITE]
        } else {
            &[TIME_TO_ALL, TIME_TO_ALL_MAX, WRITE_LATENCY, BYTES_PER_WRITE]
        }
    },
    plot: Plot::VersusCalculated(TIME_TO_ALL, &[ONE_COPY_TIME, SINGLE_SENDER_TIME]),
    note: "The limit is the time of one copy through the writer's port or the slowest downlink. One sender that serves \
        everybody needs its port for each receiver. On a switch, Quorumor's receivers pass the pieces of a large value on to each other.",
};

/// The variant for `--attach`. A running cluster has one size, and its port rates are unknown.
const ATTACHED: Study = Study {
    topic: Topic {
        plot: Plot::BarsWithAccounts,
        note: "Each picture has other bytes, and is written at a random peer. Receivers pass its pieces on to each other \
            where that is faster.",
        ..TOPIC
    },
    compared_parameters: &[Parameter::Mode],
    answer: attached_answer,
};

/// The time to send the value once, which is the lower limit for any protocol.
const ONE_COPY_TIME: Metric =
    metric("Limit (calculated)", OtherTime, |row| transmit_time(row, receiver_count(row).min(1)));
/// The time that the writer would need to send the value to each receiver itself.
const SINGLE_SENDER_TIME: Metric =
    metric("One sender (calculated)", OtherTime, |row| transmit_time(row, receiver_count(row)));

/// Returns the number of live nodes other than the writer.
fn receiver_count(row: &Row) -> usize {
    row.nodes.saturating_sub(row.conditions.down).saturating_sub(1)
}

/// Returns the time in ms to send this many copies of the value through the writer's port, or one copy through the
/// slowest downlink if that takes longer.
fn transmit_time(row: &Row, copies: usize) -> Spread {
    let copy_ms = |mbit: f64| 8.0 * row.runs[0].value_bytes as f64 / mbit / 1e3;
    let times = row.runs.iter().map(|run| {
        let measures = &run.measures;
        let port_mbit = measures.port_mbit.filter(|_| !measures.writer_port_unlimited);
        let sending = port_mbit.map(|mbit| copies as f64 * copy_ms(mbit));
        let receiving = run.downlink_mbit.map(|mbit| copies.min(1) as f64 * copy_ms(mbit));
        // On a shared medium, the ports are not the limit.
        sending
            .into_iter()
            .chain(receiving)
            .reduce(f64::max)
            .filter(|_| measures.medium_percent.is_none())
    });
    Spread::of(&Vec::from_iter(times))
}

/// Returns the time of each mode, and what it was spent on.
fn attached_answer(rows: &[&Row]) -> Option<Vec<String>> {
    let times = rows.iter().map(|row| {
        format!(
            "{} in {} mode{}",
            TIME_TO_ALL.formatted(row),
            row.mode_name(),
            row.incomplete_suffix()
        )
    });
    let mut sentences = vec![format!(
        "a picture of {} was on all its replicas after {}{}.",
        bytes(rows[0].runs[0].value_bytes as f64),
        listed(times, "and"),
        if let [row] = rows { reasons::of(row) } else { String::new() }
    )];
    let difference = Difference::of_modes(rows.iter().copied());
    sentences.extend(difference.map(|it| it.sentence(&format!("{} mode", it.rows[1].mode_name()))));
    sentences.extend(reasons::of_other_causes(rows));
    Some(sentences)
}

/// Returns the sentences of the report's answer: the times of the smallest and the largest cluster that completed its
/// writes, and the calculated times of the largest.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let mut rows = Vec::from_iter(rows.iter().copied().filter(|it| it.complete));
    rows.sort_by_key(|row| row.nodes);
    let (largest, smaller) = rows.split_last()?;
    let peers_phrase = |row: &Row| counted(receiver_count(row) + 1, "peer");
    let extremes = smaller.first().into_iter().chain([largest]);
    let time_phrases =
        extremes.map(|row| format!("{} after {}", peers_phrase(row), TIME_TO_ALL.formatted(row)));
    let size = bytes(largest.runs[0].value_bytes as f64);
    let mut sentences = vec![format!(
        "a picture of {size} was on {}{}.",
        listed(time_phrases, "and"),
        reasons::of(largest)
    )];
    if ONE_COPY_TIME.value(largest) > Some(0.0) {
        let time = TIME_TO_ALL.value(largest)?;
        let comparison = match SINGLE_SENDER_TIME.value(largest)? / time {
            // A gain of less than 10 % counts as none.
            factor @ 1.1.. => format!("{} as long", times(factor)),
            _ => "so nothing was gained here".to_owned(),
        };
        let [limit, single_sender] =
            [ONE_COPY_TIME, SINGLE_SENDER_TIME].map(|it| it.formatted(largest));
        sentences.push(format!("one copy alone takes {limit}, by calculation."));
        sentences.push(format!(
            "with {}, a sender that served everybody itself would need {single_sender}, {comparison}.",
            peers_phrase(largest)
        ));
    }
    Some(sentences)
}
