//! The time of one large value by the number of peers, beside two times that follow from the rate of a port.

use super::view::{Plot, Topic};
use super::{Question, Study, Subject};
use crate::lab::format::{bytes, listed, times};
use crate::lab::results::statistics::Spread;
use crate::lab::summary::criteria::{BYTES, Metric, TO_ALL, metric};
use crate::lab::summary::lists::SIZE;
use crate::lab::summary::row::Row;
use crate::text::counted;

/// The writes are so far apart that each has the ports to itself.
pub(super) const QUESTION: Question = Question {
    name: "pictures",
    defaults: "--simulate --profiles=narrow --nodes=2,4,8,12,20 --values=1mb --consistency=eventual \
        --strategies=eager+push-pull --writes=3 --rate=0.1 --even",
    subject: Subject::Load(Study { topic: TOPIC, lists: &[SIZE], answer }),
};

/// The time of a smaller value is mostly latency.
const PICTURE_BYTES_MIN: usize = 10_000;

const TOPIC: Topic = Topic {
    title: "How soon do all peers have a picture?",
    selects: |row, _| {
        let conditions = &row.totals.conditions;
        row.runs[0].result.value_bytes >= PICTURE_BYTES_MIN
            && conditions.workload.is_none()
            && conditions.joiner.is_none()
            && row.shape().is_none()
    },
    columns: |_| &[TO_ALL, LIMIT, ALONE, BYTES],
    plot: Plot::Bounded(TO_ALL, &[LIMIT, ALONE]),
    note: "The limit is the time of one copy through a port. One sender that serves everybody takes that time for \
        each receiver. On a switch, Quorumor's receivers pass the pieces of a large value on to each other.",
};

const LIMIT: Metric = metric("Limit (calculated)", "ms", |row| sending(row, receivers(row).min(1)));
const ALONE: Metric = metric("One sender (calculated)", "ms", |row| sending(row, receivers(row)));

fn receivers(row: &Row) -> usize {
    row.summary.nodes.saturating_sub(row.totals.conditions.down).saturating_sub(1)
}

fn sending(row: &Row, copies: usize) -> Spread {
    let bits = 8.0 * row.runs[0].result.value_bytes as f64 * copies as f64;
    Spread::of(&[row.totals.measures.port_mbit.map(|rate| bits / rate / 1e3)])
}

fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let mut rows = Vec::from_iter(rows.iter().copied().filter(|it| it.totals.complete));
    rows.sort_by_key(|row| row.summary.nodes);
    let (large, smaller) = rows.split_last()?;
    let peers = |row: &Row| counted(receivers(row) + 1, "peer");
    let ends = smaller.first().into_iter().chain([large]);
    let reached = ends.map(|row| format!("{} after {}", peers(row), TO_ALL.figure(row)));
    let size = bytes(large.runs[0].result.value_bytes as f64);
    let mut sentences = vec![format!("a picture of {size} was on {}.", listed(reached, "and"))];
    if LIMIT.value(large) > Some(0.0) {
        let time = TO_ALL.value(large)?;
        let verdict = match ALONE.value(large)? / time {
            factor @ 1.1.. => format!("{} as long", times(factor)),
            _ => "so nothing was gained here".to_owned(),
        };
        let [limit, alone] = [LIMIT, ALONE].map(|it| it.figure(large));
        sentences.push(format!("one copy alone takes {limit}, by calculation."));
        sentences.push(format!(
            "with {}, a sender that served everybody itself would need {alone}, {verdict}.",
            peers(large)
        ));
    }
    Some(sentences)
}
