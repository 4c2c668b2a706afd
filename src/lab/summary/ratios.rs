//! Computes how the rows of one `compare` report differ from those of another: for `--baseline`, and for `quorumor
//! report` with two files, which calls them A and B.
//!
//! A row is the repeated runs of one configuration. Reports time a write's arrival at a node either *by dot* (the
//! node's version vector contains it) or, before format version 7, *by stamp* (the node has its stamp or a higher one
//! for the key). Newer reports store both, so that they can be compared with older ones.

use std::collections::BTreeSet;

use crate::lab::plan::point::Conditions;
use crate::lab::summary::baseline::Change;
use crate::lab::summary::criteria::{
    BYTES_PER_WRITE, CATCH_UP_BYTES, CATCH_UP_TIME, Metric, TIME_TO_ALL, TIME_TO_ALL_P99,
    WRITE_LATENCY,
};
use crate::lab::summary::row::Row;
use crate::lab::table;

/// The note for a pair of reports of which only one times arrivals by dot.
const BY_STAMP_NOTE: &str = "The ratios use the definition of reports before version 7 on both sides: a \
    write counts as present wherever its key has a higher stamp. Save a new report to compare the corrected times.";

/// Two rows of one configuration, whose times have the same definition.
#[derive(Debug, Clone)]
pub(in crate::lab) struct Pair {
    pub(in crate::lab) now: Row,
    pub(in crate::lab) before: Row,
    /// Whether one row uses its stamp-based times, to match the other's definition.
    is_by_stamp: bool,
}

impl Pair {
    /// Pairs two rows. If their definitions of arrival differ, the row that has both kinds of times uses those by
    /// stamp.
    pub(in crate::lab) fn new(now: &Row, before: &Row) -> Self {
        let definitions_differ = now.runs[0].detail.reached_by != before.runs[0].detail.reached_by;
        let [now_by_stamp, before_by_stamp] =
            [now, before].map(|it| definitions_differ.then(|| it.with_times_by_stamp()).flatten());
        Self {
            is_by_stamp: now_by_stamp.is_some() || before_by_stamp.is_some(),
            now: now_by_stamp.unwrap_or_else(|| now.clone()),
            before: before_by_stamp.unwrap_or_else(|| before.clone()),
        }
    }

    /// Returns the caveats on this pair's ratios.
    pub(in crate::lab) fn notes(&self) -> impl Iterator<Item = String> {
        let mismatches = super::comparability::differences(&self.now.runs[0], &self.before.runs[0]);
        mismatches.into_iter().chain(self.is_by_stamp.then(|| BY_STAMP_NOTE.to_owned()))
    }

    /// Formats the ratio of one metric. An incomplete row would look faster and cheaper, so it has no ratio.
    pub(in crate::lab) fn cell(&self, metric: &Metric) -> String {
        if self.is_complete() {
            format_change(Change::between(
                (metric.spread_of)(&self.now),
                (metric.spread_of)(&self.before),
            ))
        } else {
            "-".to_owned()
        }
    }

    pub(in crate::lab) fn is_complete(&self) -> bool {
        self.now.totals.complete && self.before.totals.complete
    }
}

/// The table of the ratios of B to A, for the configurations that both have.
pub(crate) struct Ratios {
    pub(in crate::lab) columns: &'static [Metric],
    /// A row's name, and a cell for each column.
    pub(in crate::lab) lines: Vec<Vec<String>>,
    notes: BTreeSet<String>,
}

impl Ratios {
    pub(crate) fn new(a: &[Row], b: &[Row]) -> Self {
        // A run with a `joiner` measures how an absent node catches up.
        let columns: &[Metric] = if b.iter().any(|row| row.totals.conditions.joiner.is_some()) {
            &[CATCH_UP_TIME, CATCH_UP_BYTES]
        } else {
            &[WRITE_LATENCY, TIME_TO_ALL, TIME_TO_ALL_P99, BYTES_PER_WRITE]
        };
        // The numeric parameters that vary in either file.
        let axes: Vec<_> =
            a.first().into_iter().chain(b.first()).flat_map(|row| &row.swept_axes).collect();
        // If each file has exactly one program, treat them as two versions of it, whatever their commands.
        let program_count = |rows: &[Row]| {
            BTreeSet::from_iter(rows.iter().flat_map(|it| &it.totals.conditions.program)).len()
        };
        let is_same_program = (program_count(a), program_count(b)) == (1, 1);
        let match_key = |row: &Row, mut conditions: Conditions| {
            if is_same_program && let Some(command) = &mut conditions.program {
                command.clear();
            }
            (row.totals.clock, row.shape(), conditions)
        };
        let is_match = |one: &Row, other: &Row, normalize: fn(&Conditions) -> Conditions| {
            one.summary.name() == other.summary.name()
                && match_key(one, normalize(&one.totals.conditions))
                    == match_key(other, normalize(&other.totals.conditions))
                && axes.iter().all(|axis| one.swept_value(**axis) == other.swept_value(**axis))
        };
        let mut notes = BTreeSet::new();
        let line = |row: &Row| {
            // Prefer an exact match, and else allow the notation in which release 0.4.0 wrote faults.
            let find = |normalize| a.iter().find(|it| is_match(it, row, normalize));
            let earlier = find(Conditions::clone).or_else(|| find(Conditions::as_stored_by_0_4))?;
            let name = format!(
                "{}: {}{}",
                row.profile_and_size(),
                row.variant_label(),
                // The suffix is empty for a complete row, so `max` marks the name if either row is incomplete.
                row.incomplete_suffix().max(earlier.incomplete_suffix())
            );
            let pair = Pair::new(row, earlier);
            notes.extend(pair.notes());
            Some([name].into_iter().chain(columns.iter().map(|it| pair.cell(it))).collect())
        };
        let lines = b.iter().filter_map(line).collect();
        Self { columns, lines, notes }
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
            "How does B differ from A?\n{}\n{}\n",
            if self.lines.is_empty() {
                String::new()
            } else {
                table::fitted(&names, &self.lines, 1, None)
            },
            self.note()
        )
    }
}

/// Formats a ratio. A `!` marks a clear difference, where the ranges of enough runs do not overlap.
pub(in crate::lab) fn format_change(change: Change) -> String {
    let sign = if change.clear { "!" } else { "" };
    change.ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.2}{sign}"))
}
