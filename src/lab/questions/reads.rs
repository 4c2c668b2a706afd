//! `compare reads`: the cost of a read at each kind of node (`--read-at`) or in each mode, and whether it can be stale.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study, Subject};
use crate::lab::format::listed;
use crate::lab::summary::criteria::{AVAILABLE, OPERATION_MESSAGES, READER, STALE, WRITER};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::Row;

/// Runs at a fixed request rate, and compares modes and read locations. It can also measure a running cluster
/// (`--attach`) without the user's help.
pub(super) const QUESTION: Question = Question {
    name: "reads",
    defaults: "--read-at=primary,backup,non-voter,local --consistency=strong --profiles=wifi",
    attach: Attach::With {
        defaults: "--read-at=primary,backup,non-voter,local --runs=1",
        is_unattended: true,
    },
    subject: Subject::Load(Study { topic: TOPIC, lists: &[List::Mode, List::ReadAt], answer }),
};

/// The report's table and chart, for the rows that measure reads.
const TOPIC: Topic = Topic {
    title: "Where do reads go, and what do they cost?",
    selects: |row, _| row.totals.conditions.counts_reads(),
    columns: |rows| match rows[0].totals.conditions.read_at {
        Some(_) => &[READER, STALE, OPERATION_MESSAGES, AVAILABLE],
        None => &[READER, WRITER, STALE, OPERATION_MESSAGES],
    },
    plot: Plot::Bars,
    note: "In strong mode even the primary checks with a majority, a non-voter forwards the read, and a local read \
        asks nobody. A read is stale if it misses a write acknowledged before it began. Without --workload, each \
        client reads its key right after its write. Messages include those of writes and idle rounds.",
};

/// Returns the sentences of the report's answer: the read latency of each row, and where reads were stale.
fn answer(all: &[&Row]) -> Option<Vec<String>> {
    let has_places = List::ReadAt.values(all).len() > 1;
    // Eventual mode always reads locally, so only strong-mode rows can compare locations.
    let rows = Vec::from_iter(all.iter().copied().filter(|it| it.is_strong() || !has_places));
    let name = |row: &Row| match row.totals.conditions.read_at.filter(|_| row.is_strong()) {
        Some(place) => place.phrase().to_owned(),
        None => format!("in {} mode", row.level()),
    };
    let waits = rows.iter().map(|row| match (READER.of)(row).median {
        Some(_) => format!("{} {}{}", READER.figure(row), name(row), row.incomplete_suffix()),
        None => format!("without an answer {}", name(row)),
    });
    let subject = if has_places { "in strong mode, a read" } else { "a read" };
    let mut sentences = vec![format!("{subject} waited {}.", listed(waits, "and"))];
    let stale = rows.iter().filter(|row| STALE.value(row) > Some(0.0));
    let stale = Vec::from_iter(stale.map(|row| format!("{} ({})", name(row), STALE.figure(row))));
    if !stale.is_empty() {
        let only = if stale.len() < rows.len() { "only " } else { "" };
        sentences.push(format!("reads were stale {only}{}.", listed(stale, "and")));
    } else if rows.iter().any(|row| row.summary.samples > 0 && STALE.value(row).is_some()) {
        // This needs acknowledged writes and a measured share. Otherwise no read could have been found stale.
        sentences.push("no read was stale.".to_owned());
    }
    Some(sentences)
}
