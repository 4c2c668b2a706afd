//! Chooses the notes that stand beside an answer: at most two, and only such as could change it. All others go into a
//! page's appendix, and into the `--wide` report.

use super::choice::Findings;
use crate::lab::results::note::{Note, NoteKind};
use crate::lab::summary::criteria::{Quantity, TIME_TO_ALL, Wait};
use crate::lab::summary::difference::Difference;
use crate::lab::summary::method;
use crate::lab::summary::row::{Row, all_caveats};

const NOTES_MAX: usize = 2;

/// The clocks' error matters if it is at least this fraction of the shortest time that is shown.
const CLOCK_ERROR_SHARE_MIN: f64 = 1.0 / 3.0;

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
    pub(in crate::lab) fn notes(&self, rows: &[Row], stored: &[Note]) -> Notes {
        let metrics = self.views.first().map(|view| view.metrics()).unwrap_or_default();
        let shows =
            |is_wanted: fn(Quantity) -> bool| metrics.iter().any(|it| is_wanted(it.quantity));
        let could_change_answer = |note: &Note| match note.kind {
            NoteKind::Failure | NoteKind::Warning => true,
            NoteKind::Background => false,
            NoteKind::FewWrites => shows(|it| matches!(it, Quantity::P99(_))),
            NoteKind::Saturated => shows(Quantity::is_time),
            NoteKind::SlowDisk => shows(|it| it == Quantity::Median(Wait::Writer)),
        };
        let remarks = self.remarks.iter().map(|it| NoteKind::Warning.note(it));
        let mut all = Vec::from_iter(remarks.chain(stored.to_vec()).chain(all_caveats(rows)));
        all.sort_by_key(|note| note.kind != NoteKind::Failure);
        let (mut relevant, mut background) = (Vec::new(), Vec::new());
        for note in all {
            if could_change_answer(&note) { &mut relevant } else { &mut background }
                .push(note.text);
        }
        let is_within_clock_error = |row: &&Row| {
            let shortest = TIME_TO_ALL.value(row).map(|ms| CLOCK_ERROR_SHARE_MIN * ms);
            shortest.is_some() && row.clock_error_ms >= shortest
        };
        let is_order_open =
            Difference::of_modes(rows).is_some_and(|it| it.is_clear && it.certain_ms() <= 0.0);
        let clock_error_matters = shows(|it| it == TIME_TO_ALL.quantity)
            && (is_order_open || self.views[0].rows.iter().any(is_within_clock_error));
        if clock_error_matters { &mut relevant } else { &mut background }
            .extend(method::clock_error_note(rows));
        let mut notes = Notes::first_of(relevant);
        notes.others.append(&mut background);
        notes
    }
}
