//! A node fails under load: how long writers wait, and what is lost.

use super::view::{Plot, Topic};
use super::{Question, Study, Subject};
use crate::lab::format::listed;
use crate::lab::summary::criteria::{AVAILABLE, LONGEST_WAIT, WORST, WRITER};
use crate::lab::summary::lists::{DOWN, List};
use crate::lab::summary::ranking::beats;
use crate::lab::summary::row::Row;
use crate::text::counted;

pub(super) const QUESTION: Question = Question {
    name: "failover",
    defaults: "--down=0,primary@1s",
    subject: Subject::Load(Study { topic: TOPIC, lists: &[List::Mode, DOWN], answer }),
};

const TOPIC: Topic = Topic {
    title: "What happens when a node fails?",
    selects: |row, all| {
        row.summary.writes > 0 && all.iter().any(|it| it.totals.conditions.faults.is_some())
    },
    columns: |_| &[WRITER, LONGEST_WAIT, AVAILABLE, WORST],
    plot: Plot::Waits,
    note: "The node falls silent at the time after @, and clients use the others. Eventual mode has no primary, so \
        there the first replica fails. A run waits for a node that returns.",
};

fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let (strong, eventual): (Vec<_>, Vec<_>) = rows.iter().partition(|it| it.is_strong());
    Some([strong, eventual].iter().filter_map(|it| worst_fault(it)).collect())
}

fn worst_fault(rows: &[&Row]) -> Option<String> {
    let (faulty, others): (Vec<&Row>, Vec<_>) =
        rows.iter().partition(|it| it.totals.conditions.faults.is_some());
    let harm = |row: &Row| (row.total(|it| it.lost), row.refused(), LONGEST_WAIT.value(row));
    let row = faulty.into_iter().reduce(|a, b| if harm(b) > harm(a) { b } else { a })?;
    let victims = row.totals.conditions.chosen_faults().into_iter().map(|it| match it.node {
        Some(node) => format!("n{}", node.saturating_add(1)),
        None if row.is_strong() => "the primary".to_owned(),
        None => "a node".to_owned(),
    });
    let wait = LONGEST_WAIT.figure(row);
    let effect = match others.iter().find(|it| it.totals.conditions.down == 0) {
        _ if row.refused() > 0 => {
            format!("left {} unacknowledged", counted(row.refused(), "write"))
        }
        Some(calm) if beats(LONGEST_WAIT, calm, row) => format!("paused writes for up to {wait}"),
        Some(_) => format!("caused no clear pause ({wait} at most)"),
        None => format!("left writes waiting {wait} at most"),
    };
    let lost = match row.total(|it| it.lost) {
        0 => "none".to_owned(),
        count => counted(count, "acknowledged write"),
    };
    let (mode, victims) = (row.level(), listed(victims, "and"));
    Some(format!("in {mode} mode, losing {victims} {effect}, and lost {lost}."))
}
