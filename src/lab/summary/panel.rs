//! Builds the table that shows the layouts (replicated, partitioned, or both) of one mode side by side, for the
//! terminal and the HTML report.

use std::collections::BTreeSet;

use crate::lab::format::bytes;
use crate::lab::results::availability::Availability;
use crate::lab::results::footprint::Footprint;
use crate::lab::results::statistics::Percentiles;
use crate::lab::results::verdict::Verdict;
use crate::lab::summary::criteria::{
    FAILURES_SURVIVED, MESSAGES_PER_OPERATION, MESSAGES_PER_WRITE, format_median,
};
use crate::lab::summary::row::{Row, split_by};
use crate::text::counted;

/// The table ends at this many failures. The chart, JSON and CSV have them all.
const FAILURES_SHOWN_MAX: usize = 5;

/// One table, with a column for each of the rows that differ only in their layout.
pub(in crate::lab) struct Panel<'a> {
    pub(in crate::lab) title: String,
    /// Each layout's runs, and its costs and fault tolerance. Never empty.
    pub(in crate::lab) columns: Vec<(&'a Row, &'a Footprint)>,
}

/// One measure, with a cell for each layout.
pub(in crate::lab) struct Line {
    pub(in crate::lab) label: String,
    pub(in crate::lab) cells: Vec<String>,
    /// Whether this is a sub-item of the preceding top-level line.
    pub(in crate::lab) is_part: bool,
}

impl<'a> Panel<'a> {
    /// Returns one panel for each set of rows that compare layouts and agree in everything else, such as the profile,
    /// cluster size and mode.
    pub(in crate::lab) fn all(rows: &'a [Row]) -> Vec<Self> {
        let columns = rows.iter().filter_map(|row| Some((row, row.layout.as_ref()?)));
        let groups = split_by(columns, |(row, _)| {
            format!("{}: {}", row.profile_and_size(), row.label_without_layout(None))
        });
        groups.into_iter().map(|(title, columns)| Self { title, columns }).collect()
    }

    pub(in crate::lab) fn profile_and_size(&self) -> String {
        let (first_row, _) = self.columns[0];
        first_row.profile_and_size()
    }

    /// Returns the table's lines, one per measure.
    pub(in crate::lab) fn lines(&self) -> Vec<Line> {
        let times =
            |it: Percentiles| format!("{} / {}", format_median(it.p50), format_median(it.p99));
        let sub_item = |line| Line { is_part: true, ..line };
        let (first_row, _) = self.columns[0];
        let has_reads = first_row.conditions.reports_read_metrics();
        let messages = if has_reads { MESSAGES_PER_OPERATION } else { MESSAGES_PER_WRITE };
        let mut lines = vec![
            self.line("Shards × copies", |_, footprint| {
                format!("{} × {}", footprint.shape.shards, footprint.shape.replicas)
            }),
            self.line("Keys on the fullest node (%)", |_, footprint| {
                percent(footprint.mean_costs().keys_percent_max)
            }),
            self.line("Memory, fullest node", |_, footprint| {
                bytes(footprint.mean_costs().memory_bytes_max)
            }),
            self.line("Memory, mean of nodes", |_, footprint| {
                bytes(footprint.mean_costs().memory_bytes_mean)
            }),
            self.line(FAILURES_SURVIVED.title, |row, _| FAILURES_SURVIVED.formatted(row)),
            self.line(messages.title, |row, _| messages.formatted(row)),
            sub_item(self.line("replication", |_, footprint| {
                format!("{:.2}", footprint.mean_costs().replication_per_write)
            })),
            sub_item(self.line("forwarding", |_, footprint| {
                format!("{:.2}", footprint.mean_costs().forwarding_per_write)
            })),
            sub_item(self.line("rounds", |_, footprint| {
                format!("{:.2}", footprint.mean_costs().rounds_per_write)
            })),
            self.line("Writer waits, p50 / p99 (ms)", |row, _| times(row.ack_ms)),
            self.line("On all copies, p50 / p99 (ms)", |row, _| times(row.issue_to_all_ms)),
            self.line("Acknowledged within 1 s (%)", |row, _| row.served_cell()),
            self.line("Stale reads (%)", |row, _| row.stale_reads_cell()),
        ];
        // The sub-items so far (replication, forwarding and rounds) are messages per write. If the load has reads,
        // those figures would include the reads' messages too, so omit them.
        lines.retain(|line| !(has_reads && line.is_part));
        if self.columns.iter().any(|(row, _)| row.has_conflicts()) {
            lines.push(self.line("Conflicts (% of writes)", |row, _| row.conflicts_cell()));
        }
        lines.push(self.line("Verdict", |row, _| row.verdict_label().to_owned()));
        lines.push(self.line("Keys available, mean / worst (%)", |_, _| String::new()));
        let cell =
            |it: &Availability| format!("{} / {}", percent(it.mean_percent), worst_percent(it));
        for failures in (1..first_row.nodes).take(FAILURES_SHOWN_MAX) {
            let label = format!("{} down", counted(failures, "node"));
            lines.push(sub_item(self.line(&label, |_, footprint| {
                footprint.availability.get(failures - 1).map_or("-".to_owned(), cell)
            })));
        }
        lines
    }

    /// Returns a warning for each layout and failing verdict, which names the affected shards.
    pub(in crate::lab) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (row, Footprint { shape, .. }) in &self.columns {
            let runs = row.runs.iter().filter_map(|run| run.layout.as_ref());
            let shards = runs.flat_map(|run| &run.placement).filter(|it| it.verdict != Verdict::Ok);
            let failed: BTreeSet<_> = shards.map(|it| (it.verdict, it.shard)).collect();
            for (verdict, shards) in split_by(failed, |(verdict, _)| verdict.word().to_owned()) {
                let ids: Vec<_> = shards.iter().map(|(_, shard)| shard.to_string()).collect();
                warnings.push(format!("{shape}: {verdict} in shard {}", ids.join(", ")));
            }
        }
        warnings
    }

    /// Builds a line by calling `cell` for each column.
    pub(in crate::lab) fn line(
        &self,
        label: &str,
        cell: impl Fn(&Row, &Footprint) -> String,
    ) -> Line {
        let cells = self.columns.iter().map(|(row, footprint)| cell(row, footprint)).collect();
        Line { label: label.to_owned(), cells, is_part: false }
    }
}

/// Formats the percentage of keys that are still served after the worst set of failures. If that set was found by a
/// greedy search, a worse one may exist, so the figure is marked with `≤`.
fn worst_percent(availability: &Availability) -> String {
    let bound = if availability.worst_is_exact { "" } else { "≤" };
    format!("{bound}{}", percent(availability.worst_percent))
}

/// Formats a percentage with one decimal place, without ever rounding to 0 or 100.
fn percent(share: f64) -> String {
    match share {
        ..=0.0 => "0".to_owned(),
        100.0.. => "100".to_owned(),
        _ => format!("{:.1}", share.clamp(0.1, 99.9)),
    }
}
