//! `compare partition`: which nodes accept writes while the network is split in two (the *cut*), and how many writes
//! are lost afterwards.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study, Subject, by_mode};
use crate::lab::format::listed;
use crate::lab::results::statistics::Spread;
use crate::lab::summary::criteria::{AVAILABLE, LONGEST_WAIT, Metric, metric};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::Row;
use crate::text::counted;

/// Runs at a fixed request rate, and compares the modes. It cannot measure a running cluster (`--attach`).
pub(super) const QUESTION: Question = Question {
    name: "partition",
    defaults: "--profiles=split --nodes=5 --keys=50 --rate=100 --strategies=eager+push-pull",
    attach: Attach::Never { why: "it cuts the network in two", flags: "" },
    subject: Subject::Load(Study { topic: TOPIC, lists: &[List::Mode], answer }),
};

/// The report's table and chart. A run has `cut_writers` only if writes were issued during a cut.
const TOPIC: Topic = Topic {
    title: "Who can write during a partition, and what is lost?",
    selects: |row, _| row.runs.iter().all(|it| it.detail.cut_writers.is_some()),
    columns: |_| &[WRITERS, AVAILABLE, LONGEST_WAIT],
    plot: Plot::Bars,
    note: "A node can write if it acknowledges most of its writes while the cut lasts. A profile without a partition gets one \
        between its even and odd nodes, from 1 s to 4 s.",
};

/// How many nodes acknowledged most of their writes during the cut.
const WRITERS: Metric = metric("Writing in the cut", "node", |row| {
    Spread::of(&Vec::from_iter(row.runs.iter().map(|it| Some(it.detail.cut_writers?[0] as f64))))
});

/// Returns the sentences of the report's answer: for each mode, the nodes that could write, and the acknowledged writes
/// that were lost or discarded by conflicts.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let modes = Vec::from_iter(by_mode(rows).into_iter().flatten());
    let writers = modes.iter().filter_map(|row| {
        // The targeted nodes are those to which clients sent writes during the cut.
        let [_, targeted] = row.runs[0].detail.cut_writers?;
        let qualifier = if targeted < row.summary.nodes { " that got writes" } else { "" };
        Some(format!(
            "{} of {targeted} nodes{qualifier} in {} mode",
            WRITERS.value(row)? as usize,
            row.level()
        ))
    });
    let losses = modes.iter().map(|row| {
        match row.total(|it| it.lost.saturating_add(it.conflicts as usize)) {
            0 => format!("{} mode had lost none", row.level()),
            count => format!("{} mode had discarded {count}", row.level()),
        }
    });
    Some(vec![
        format!("during the cut, clients could write at {}.", listed(writers, "and")),
        format!(
            "of the acknowledged writes of {}, {}.",
            counted(modes.first()?.runs.len(), "run"),
            listed(losses, "and")
        ),
    ])
}
