//! `compare reads`: the cost of a read at each kind of node (`--read-at`) or in each mode, and whether it can be stale.

use super::view::{Plot, Topic};
use super::{Attach, Question};
use crate::lab::format::{listed, short};
use crate::lab::plan::config::Consistency;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::results::network::median;
use crate::lab::summary::criteria::{
    AVAILABILITY, MESSAGES_PER_OPERATION, READ_LATENCY, STALE_READ_SHARE, WRITE_LATENCY,
};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::reasons;
use crate::lab::summary::row::Row;

pub(super) const QUESTION: Question = Question {
    name: "reads",
    default_flags: "--read-at=primary,backup,non-voter,local --consistency=strong --profiles=wifi",
    attach: Attach::WithFlags("--read-at=primary,backup,non-voter,local --runs=1"),
    hinted_modes: &[Consistency::Strong],
    ..Question::fixed_rate(TOPIC, &[Parameter::Mode, Parameter::ReadAt], answer)
};

/// A role is slow if its reads take this many times as long as those of the fastest one.
const SLOW_FACTOR: f64 = 2.0;

/// The report's table and chart, for the rows that measure reads.
const TOPIC: Topic = Topic {
    title: "Where do reads go, and what do they cost?",
    includes_row: |row, _| row.conditions.reports_read_metrics(),
    columns: |rows| match rows[0].conditions.read_at {
        Some(_) => &[READ_LATENCY, STALE_READ_SHARE, MESSAGES_PER_OPERATION, AVAILABILITY],
        None => &[READ_LATENCY, WRITE_LATENCY, STALE_READ_SHARE, MESSAGES_PER_OPERATION],
    },
    plot: Plot::Bars,
    note: "In strong mode even the primary checks with a majority, a non-voter forwards the read, and a local read \
        asks nobody. A read is stale if it misses a write acknowledged before it began. Without --workload, each \
        client reads its key right after its write. Messages include those of writes and idle rounds.",
};

/// Returns the sentences of the report's answer: the read latency of each row, and where reads were stale.
fn answer(all: &[&Row]) -> Option<Vec<String>> {
    let compares_read_locations = Parameter::ReadAt.values(all).len() > 1;
    // Eventual mode always reads locally, so it has one row, which goes last.
    let mut rows = all.to_vec();
    rows.sort_by_key(|row| compares_read_locations && !row.is_strong());
    let location_or_mode = |row: &Row| match row.conditions.read_at.filter(|_| row.is_strong()) {
        Some(place) => place.phrase().to_owned(),
        None => format!("in {} mode", row.mode_name()),
    };
    let latency_phrases = rows.iter().map(|row| match (READ_LATENCY.spread_of)(row).median {
        Some(_) => format!(
            "{} {}{}",
            READ_LATENCY.formatted(row),
            location_or_mode(row),
            row.incomplete_suffix()
        ),
        None => format!("without an answer {}", location_or_mode(row)),
    });
    let mut latency_phrases = Vec::from_iter(latency_phrases);
    let strong_count =
        rows.iter().filter(|row| row.is_strong() || !compares_read_locations).count();
    let in_eventual_mode = latency_phrases.split_off(strong_count);
    let subject = if compares_read_locations { "in strong mode, a read" } else { "a read" };
    let places = slow_places(&rows).unwrap_or_default();
    let mut sentences =
        vec![format!("{subject} waited {}{places}.", listed(latency_phrases, "and"))];
    sentences.extend(in_eventual_mode.first().map(|phrase| format!("it waited {phrase}.")));
    let stale_rows = rows.iter().filter(|row| STALE_READ_SHARE.value(row) > Some(0.0));
    let stale_phrases = Vec::from_iter(
        stale_rows
            .map(|row| format!("{} ({})", location_or_mode(row), STALE_READ_SHARE.formatted(row))),
    );
    if !stale_phrases.is_empty() {
        let only = if stale_phrases.len() < rows.len() { "only " } else { "" };
        sentences.push(format!("reads were stale {only}{}.", listed(stale_phrases, "and")));
    } else if rows.iter().any(|row| row.samples > 0 && STALE_READ_SHARE.value(row).is_some()) {
        // Claim this only for rows with acknowledged writes (`samples`) and a measured fraction of stale reads. In
        // other rows, no read could have been found stale.
        sentences.push("no read was stale.".to_owned());
    }
    Some(sentences)
}

/// Says so if a role seems slow because slow peers have it, with the time of that role at the other peers.
fn slow_places(rows: &[&Row]) -> Option<String> {
    let asking = || {
        rows.iter().filter(|row| row.is_strong() && row.conditions.read_at != Some(ReadAt::Local))
    };
    let fastest_ms = asking().filter_map(|row| READ_LATENCY.value(row)).reduce(f64::min)?;
    let mut slow_rows =
        asking().filter(|row| READ_LATENCY.value(row) > Some(SLOW_FACTOR * fastest_ms));
    slow_rows.find_map(|row| {
        let causes = row.explanation()?.causes();
        let readers = row.runs.iter().flat_map(|run| &run.read_p50_ms_by_peer);
        let (slow, others): (Vec<_>, Vec<_>) =
            readers.partition(|(name, _)| causes.iter().any(|cause| cause.peers.contains(name)));
        let place = row.conditions.read_at?.phrase();
        let elsewhere = median(others.iter().map(|(_, ms)| **ms))
            .map(|ms| format!("; among the others, it waited {} ms {place}", short(ms)));
        (!slow.is_empty()).then(|| {
            format!(
                ", but that includes {}{}",
                reasons::name_all(causes),
                elsewhere.unwrap_or_default()
            )
        })
    })
}
