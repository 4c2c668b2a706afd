//! Chooses the notes that stand beside an answer: at most two, and only such as could change it. All others go into a
//! page's appendix, and into the `--wide` report.
//!
//! Reports store their notes as text, so this file tells them apart by their wording, also that of earlier releases.

use super::choice::Findings;
use crate::lab::run::attached::SLOW_DISK;
use crate::lab::summary::criteria::{Metric, TIME_TO_ALL, WRITE_LATENCY};
use crate::lab::summary::method;
use crate::lab::summary::row::{Row, all_caveats};
use crate::lab::summary::warnings::{FEW_WRITES, SATURATED};

const NOTES_MAX: usize = 2;

/// The clocks' error matters if it is at least this fraction of the shortest time that is shown.
const CLOCK_ERROR_SHARE_MIN: f64 = 1.0 / 3.0;

/// Parts of the notes that say that the comparison itself has failed. They come first.
const FAILURES: [&str; 3] = ["is incomplete", "Stopped early", "Failed"];

/// Parts of the notes that describe the method, or repeat what the answer says.
const BACKGROUND: [&str; 9] = [
    "The cluster is partitioned",
    "The switch to strong mode leaves out",
    "Maelstrom divides",
    "A disk sync took",
    "Its writes and reads are left out",
    "writes were not acknowledged",
    "had not reached every replica",
    "are on no live replica",
    "the verdict is",
];

/// A report's notes, divided by where they belong.
#[derive(Default)]
pub(in crate::lab) struct Notes {
    pub(in crate::lab) beside_answer: Vec<String>,
    pub(in crate::lab) others: Vec<String>,
}

impl Notes {
    /// Keeps the first of `notes` beside the answer.
    pub(in crate::lab) fn first_of(mut notes: Vec<String>) -> Self {
        let others = notes.split_off(notes.len().min(NOTES_MAX));
        Self { beside_answer: notes, others }
    }
}

impl Findings<'_> {
    /// Divides the remarks, the comparison's `stored` notes and the caveats of its `rows`.
    pub(in crate::lab) fn notes(&self, rows: &[Row], stored: &[String]) -> Notes {
        let metrics = self.views.first().map(|view| view.metrics()).unwrap_or_default();
        let shows = |is_wanted: fn(&Metric) -> bool| metrics.iter().any(is_wanted);
        let could_change_answer = |note: &String| match note {
            it if it.contains(FEW_WRITES) => shows(|metric| metric.title.contains("p99")),
            it if it.contains(SATURATED) => shows(|metric| metric.unit == "ms"),
            it if it.contains(SLOW_DISK) => shows(|metric| metric.title == WRITE_LATENCY.title),
            it => !BACKGROUND.iter().any(|words| it.contains(words)),
        };
        let all = self.remarks.iter().chain(stored).cloned().chain(all_caveats(rows));
        let (mut relevant, mut background): (Vec<_>, Vec<_>) = all.partition(could_change_answer);
        relevant.sort_by_key(|note| !FAILURES.iter().any(|words| note.contains(words)));
        let is_within_clock_error = |row: &&Row| {
            let shortest = TIME_TO_ALL.value(row).map(|ms| CLOCK_ERROR_SHARE_MIN * ms);
            shortest.is_some() && row.totals.clock_error_ms >= shortest
        };
        let clock_error_matters = shows(|metric| metric.title == TIME_TO_ALL.title)
            && self.views[0].rows.iter().any(is_within_clock_error);
        if clock_error_matters { &mut relevant } else { &mut background }
            .extend(method::clock_error_note(rows));
        let mut notes = Notes::first_of(relevant);
        notes.others.append(&mut background);
        notes
    }
}
