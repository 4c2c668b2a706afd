//! Builds the part of the HTML report on the runs' histories: the verdict in prose, each row's counts, and the operations
//! of its witness. The template `history.html` renders it.

use crate::lab::format::{grouped, short};
use crate::lab::questions::choice::Findings;
use crate::lab::questions::history::{self, Checks};
use crate::lab::results::linearizability::{Linearizability, Witness};
use crate::lab::summary::row::Row;
use crate::lab::summary::saved::Comparison;
use crate::text::printable;

/// The most witnesses that are listed. Faults come first.
const WITNESSES_MAX: usize = 3;

pub(super) struct Histories {
    /// Each with its heading.
    pub(super) paragraphs: Vec<(&'static str, String)>,
    pub(super) tables: Vec<Table>,
}

pub(super) struct Table {
    pub(super) heading: String,
    pub(super) titles: &'static [&'static str],
    /// A label, and a cell for each title.
    pub(super) lines: Vec<(String, Vec<String>)>,
}

impl Histories {
    pub(super) fn of(Comparison { rows, question, .. }: &Comparison) -> Self {
        let subject = Findings::of(rows, question.as_deref()).subject;
        let has_several_settings =
            rows.iter().any(|row| row.profile_and_size() != rows[0].profile_and_size());
        let label = |row: &Row| match has_several_settings {
            true => format!("{}, {}", row.variant_label(), row.profile_and_size()),
            false => row.variant_label(),
        };
        let mut checked = Vec::from_iter(rows.iter().map(|row| (row, Checks::of(&[row]))));
        checked.retain(|(_, checks)| !checks.is_empty());
        let counts = Table {
            heading: "The histories of all runs".to_owned(),
            titles: &[
                "Finding",
                "Operations",
                "Stale reads",
                "Refused writes",
                "Unknown outcome",
                "Clock error, ms",
            ],
            lines: checked.iter().map(|(row, checks)| (label(row), cells(checks))).collect(),
        };
        let mut witnesses = Vec::from_iter(checked.iter().filter_map(|(_, it)| it.witness()));
        witnesses.sort_by_key(|(row, _)| {
            (std::cmp::Reverse(row.verdict), !subject.iter().any(|it| std::ptr::eq(*it, *row)))
        });
        let witnesses = witnesses.iter().take(WITNESSES_MAX);
        let witnesses = witnesses.map(|(row, witness)| witness_table(&label(row), witness));
        Self {
            paragraphs: history::paragraphs(rows, &subject),
            tables: [counts].into_iter().chain(witnesses).collect(),
        }
    }
}

fn cells(checks: &Checks<'_>) -> Vec<String> {
    let sum = |count: fn(&Linearizability) -> usize| grouped(Some(checks.sum(count) as f64));
    vec![
        checks.label().to_owned(),
        sum(|it| it.operations),
        sum(|it| it.stale_reads),
        sum(|it| it.refused_writes),
        sum(|it| it.unknown_writes),
        short(checks.clock_error_ms()),
    ]
}

fn witness_table(label: &str, witness: &Witness) -> Table {
    let time = |ms: f64| format!("{ms:.3}");
    let lines = witness.operations.iter().map(|it| {
        let ended = it.ended_ms.map_or("unknown".to_owned(), time);
        let action = format!("{} {}", printable(&it.peer), history::action(it.access));
        (action, vec![time(it.began_ms), ended, time(it.clock_error_ms)])
    });
    Table {
        heading: format!("A witness on key {} ({label})", witness.key),
        titles: &["Began, ms", "Ended, ms", "Clock error, ms"],
        lines: lines.collect(),
    }
}
