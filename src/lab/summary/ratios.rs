//! Computes how the rows of one `compare` report differ from those of another: for `--baseline`, and for `quorumor
//! report` with two files, which calls them A and B.
//!
//! A row is the repeated runs of one configuration. A ratio is the median over the current runs divided by the earlier
//! one: 2.00 is twice as much. Timings from two invocations on a busy machine differ by 15 to 25 % without any cause. So
//! a ratio is called *clear* only if both sides have at least [`RUNS_CLEAR`] runs, and their ranges do not overlap.

use std::collections::BTreeSet;

use crate::lab::plan::point::Conditions;
use crate::lab::results::statistics::{Spread, ratio};
use crate::lab::summary::baseline::SAMPLES_MIN;
use crate::lab::summary::criteria::{
    BYTES_PER_WRITE, CATCH_UP_BYTES, CATCH_UP_TIME, Metric, TIME_TO_ALL, TIME_TO_ALL_P99,
    WRITE_LATENCY,
};
use crate::lab::summary::difference::Difference;
use crate::lab::summary::ranking::format_both;
use crate::lab::summary::row::Row;
use crate::lab::summary::{comparability, older};
use crate::lab::table;

/// The fewest runs on each side for a difference to be clear. By chance alone, the ranges are disjoint one time in
/// three with two runs each, and one time in ten with three.
pub(crate) const RUNS_CLEAR: usize = 3;

/// The current and the earlier row of one configuration.
#[derive(Debug, Clone, Copy)]
pub(in crate::lab) struct Pair<'a> {
    pub(in crate::lab) now: &'a Row,
    pub(in crate::lab) before: &'a Row,
}

impl Pair<'_> {
    /// Returns the caveats on this pair's ratios.
    pub(in crate::lab) fn notes(self) -> Vec<String> {
        comparability::differences(&self.now.runs[0], &self.before.runs[0])
    }

    /// Formats the ratio of one figure, with a `!` if the difference is clear. An incomplete row would look faster and
    /// cheaper, so it has no ratio.
    pub(in crate::lab) fn cell(self, figure: fn(&Row) -> Spread) -> String {
        let (now, before) = (figure(self.now), figure(self.before));
        // `None` means that the run never got there, as when it did not converge. That counts as above every number.
        let is_below = |low: Spread, high: Spread| {
            low.max.is_some_and(|low| high.min.is_none_or(|high| low < high))
        };
        let is_clear =
            now.n.min(before.n) >= RUNS_CLEAR && (is_below(now, before) || is_below(before, now));
        match ratio(now.median, before.median).filter(|_| self.is_complete()) {
            Some(ratio) => format!("{ratio:.2}{}", if is_clear { "!" } else { "" }),
            None => "-".to_owned(),
        }
    }

    /// Says what makes the difference in the time to all nodes, if there is a clear one and both rows have an account.
    /// `names` are those of the earlier and the current report.
    pub(in crate::lab) fn reason(self, names: [&str; 2]) -> Option<String> {
        let difference = Difference::between(self.before, self.now)
            .filter(|it| self.is_complete() && it.is_clear && !it.terms.is_empty())?;
        let slower = names[usize::from(std::ptr::eq(difference.rows[1], self.now))];
        Some(format!(
            "With {}, the time to all nodes went from {}: {}",
            self.now.name(),
            format_both(TIME_TO_ALL, self.before, "to", self.now),
            difference.sentence(slower)
        ))
    }

    pub(in crate::lab) fn is_complete(self) -> bool {
        self.now.complete && self.before.complete
    }

    /// Whether there are enough samples on both sides to say anything about p99.
    pub(in crate::lab) fn has_enough_samples(self) -> bool {
        self.now.samples.min(self.before.samples) >= SAMPLES_MIN
    }
}

/// The table of the ratios of B to A, for the configurations that both have.
pub(crate) struct Ratios {
    pub(in crate::lab) columns: &'static [Metric],
    /// A row's name, and a cell for each column.
    pub(in crate::lab) lines: Vec<Vec<String>>,
    /// A sentence on each configuration whose time to all nodes differs.
    pub(in crate::lab) reasons: Vec<String>,
    notes: BTreeSet<String>,
}

impl Ratios {
    pub(crate) fn new(a: &[Row], b: &[Row]) -> Self {
        // A run with a `joiner` measures how an absent node catches up.
        let columns: &[Metric] = if b.iter().any(|row| row.conditions.joiner.is_some()) {
            &[CATCH_UP_TIME, CATCH_UP_BYTES]
        } else {
            &[WRITE_LATENCY, TIME_TO_ALL, TIME_TO_ALL_P99, BYTES_PER_WRITE]
        };
        // The numeric parameters that vary in either file.
        let axes: Vec<_> =
            a.first().into_iter().chain(b.first()).flat_map(|row| &row.swept_axes).collect();
        // If each file has exactly one program, treat them as two versions of it, whatever their commands.
        let program_count = |rows: &[Row]| {
            BTreeSet::from_iter(rows.iter().flat_map(|it| &it.conditions.program)).len()
        };
        let is_same_program = (program_count(a), program_count(b)) == (1, 1);
        let match_key = |row: &Row, mut conditions: Conditions| {
            if is_same_program && let Some(command) = &mut conditions.program {
                command.clear();
            }
            (row.clock, row.shape(), conditions)
        };
        let is_match = |one: &Row, other: &Row, normalize: fn(&Conditions) -> Conditions| {
            one.base_name() == other.base_name()
                && match_key(one, normalize(&one.conditions))
                    == match_key(other, normalize(&other.conditions))
                && axes.iter().all(|axis| one.swept_value(**axis) == other.swept_value(**axis))
        };
        let (mut notes, mut reasons) = (BTreeSet::new(), Vec::new());
        let line = |row: &Row| {
            let find = |normalize| a.iter().find(|it| is_match(it, row, normalize));
            let earlier = find(Conditions::clone).or_else(|| find(older::ambiguous_form))?;
            let name = format!(
                "{}: {}{}",
                row.profile_and_size(),
                row.variant_label(),
                // The suffix is empty for a complete row, so `max` marks the name if either row is incomplete.
                row.incomplete_suffix().max(earlier.incomplete_suffix())
            );
            let pair = Pair { now: row, before: earlier };
            notes.extend(pair.notes());
            reasons.extend(pair.reason(["A", "B"]));
            Some(
                [name]
                    .into_iter()
                    .chain(columns.iter().map(|it| pair.cell(it.spread_of)))
                    .collect(),
            )
        };
        let lines = b.iter().filter_map(line).collect();
        Self { columns, lines, reasons, notes }
    }

    /// Returns the text below the table: how to read it, and the caveats.
    pub(in crate::lab) fn note(&self) -> String {
        let legend = "Below 1, B is faster or cheaper. A ! marks ranges of at least 3 runs that do not overlap.";
        if self.lines.is_empty() {
            "The two files have no configuration in common.".to_owned()
        } else {
            self.notes.iter().fold(legend.to_owned(), |all, it| format!("{all}\n{it}"))
        }
    }

    pub(crate) fn text(&self) -> String {
        let names: Vec<_> =
            [""].into_iter().chain(self.columns.iter().map(|it| it.title)).collect();
        format!(
            "How does B differ from A?\n{}\n{}{}\n",
            if self.lines.is_empty() {
                String::new()
            } else {
                table::fitted(&names, &self.lines, 1, None)
            },
            String::from_iter(self.reasons.iter().map(|it| format!("{it}\n"))),
            self.note()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::run::Run;
    use crate::lab::results::run::tests::sample_run;

    /// The ratio of the medians. Each run takes 100 ms times its factor.
    fn ratio_of(now: &[u64], before: &[u64]) -> String {
        let [now, before] = [now, before].map(|factors| {
            let runs = factors.iter().enumerate().map(|(run, factor)| sample_run(run, *factor));
            Row::group(&Vec::from_iter(runs)).remove(0)
        });
        Pair { now: &now, before: &before }.cell(|row| row.converge_ms.p50)
    }

    #[test]
    fn a_difference_is_clear_if_the_ranges_do_not_overlap() {
        assert_eq!(ratio_of(&[6, 4, 5], &[1, 2, 3]), "2.50!");
        assert_eq!(ratio_of(&[3, 5, 6], &[1, 2, 3]), "2.50");
    }

    #[test]
    fn single_runs_are_never_clearly_different() {
        assert_eq!(ratio_of(&[3], &[1]), "3.00");
    }

    #[test]
    fn a_verdict_takes_one_hundred_samples() {
        let before = &Row::group(&[sample_run(0, 1)])[0];
        for (acked, is_enough) in [(99, false), (100, true)] {
            let now = &Row::group(&[Run { acked, ..sample_run(0, 1) }])[0];
            assert_eq!(Pair { now, before }.has_enough_samples(), is_enough);
        }
    }
}
