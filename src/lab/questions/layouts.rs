//! Replicated, partitioned, or both: the memory of a node, and the failures that all keys survive.
//!
//! The answer leaves out the time to all copies, which the layout with one copy wins by replicating nothing.

use super::view::{Plot, Topic};
use super::{Question, Study, Subject};
use crate::lab::format::{listed, plain};
use crate::lab::plan::shape::Scheme;
use crate::lab::summary::criteria::{MEMORY, MESSAGES, SURVIVED, THROUGHPUT};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::{Row, split_by};
use crate::text::counted;

pub(super) const QUESTION: Question = Question {
    name: "layouts",
    defaults: "--shards=12 --quick",
    subject: Subject::Load(Study { topic: TOPIC, lists: &[List::Mode, List::Layout], answer }),
};

const TOPIC: Topic = Topic {
    title: "What does each layout cost, and what does it survive?",
    selects: |row, _| row.shape().is_some(),
    columns: |_| &[MEMORY, THROUGHPUT, SURVIVED, MESSAGES],
    plot: Plot::Bars,
    note: "Replicated: every node holds every key. Partitioned: one copy of each shard. Both: several copies of each \
        shard. Writes per second are those acknowledged at the offered --rate. Failures survived, computed from the \
        placement: any so many nodes can fail at once, and every key is still served.",
};

fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let modes = split_by(rows.iter().copied(), |row| row.level());
    let memory = each(&modes[0].1, |row| Some(MEMORY.figure(row) + row.mark()))?;
    let survived = modes.iter().enumerate().filter_map(|(at, (mode, rows))| {
        let counts = match at {
            0 => each(rows, |row| SURVIVED.value(row).map(|it| counted(it as usize, "failure")))?,
            _ => listed(
                Option::<Vec<_>>::from_iter(rows.iter().map(|it| SURVIVED.value(it).map(plain)))?,
                "and",
            ),
        };
        Some(format!("in {mode} mode, all keys survive {counts}."))
    });
    Some([format!("the fullest node held {memory}.")].into_iter().chain(survived).collect())
}

fn each(rows: &[&Row], figure: fn(&Row) -> Option<String>) -> Option<String> {
    let parts = rows.iter().map(|row| {
        let shape = row.shape()?;
        let word = if shape.scheme == Scheme::Both { "with" } else { "when" };
        Some(format!("{} {word} {shape}", figure(row)?))
    });
    Some(listed(parts.collect::<Option<Vec<_>>>()?, "and"))
}
