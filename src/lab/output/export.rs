//! Implements `compare --export`, which writes results for other tools into a directory:
//!
//! - `writes.csv`, with a line for each write of each run;
//! - `rows.csv`, which names the configurations (the report's *rows*) that `writes.csv` refers to by number;
//! - an SVG file for each chart.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::lab::output::html;
use crate::lab::results::run::Run;
use crate::lab::results::statistics::milliseconds;
use crate::lab::summary::saved::Comparison;
use crate::text::spreadsheet_cell;

const WRITES_FILE: &str = "writes.csv";
const ROWS_FILE: &str = "rows.csv";
const WRITE_COLUMNS: [&str; 9] =
    ["row", "run", "write", "node", "key", "issued_ms", "ack_ms", "to_all_ms", "read_ms"];

/// A directory that is filled run by run, so that memory does not grow with the writes of all runs.
pub(crate) struct Export {
    directory: PathBuf,
    writes: csv::Writer<File>,
    /// The first run of each row so far. A row's number is its index here.
    rows: Vec<Run>,
}

impl Export {
    /// The names of the CSV files.
    pub(crate) const TABLES: [&str; 2] = [WRITES_FILE, ROWS_FILE];

    /// Creates the export directory. Refuses one that already has files, because they could be overwritten or mistaken
    /// for results. Files that the operating system adds, such as `.DS_Store`, do not count.
    pub(crate) fn create(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        if !crate::system::has_only_clutter(directory)? {
            return Err(io::Error::other("it is not empty; name a new directory"));
        }
        let mut writes = csv::Writer::from_path(directory.join(WRITES_FILE))?;
        writes.write_record(WRITE_COLUMNS)?;
        Ok(Self { directory: directory.to_owned(), writes, rows: Vec::new() })
    }

    /// Removes the per-write traces from a run, and writes them to the export if there is one.
    pub(crate) fn take(export: Option<&mut Self>, run: &mut Run) -> io::Result<()> {
        let traces = std::mem::take(&mut run.traces);
        let Some(Self { writes, rows, .. }) = export else { return Ok(()) };
        let row = rows.iter().position(|first| first.is_same_row(run)).unwrap_or(rows.len());
        if row == rows.len() {
            rows.push(run.clone());
        }
        for trace in traces {
            let Some(issued) = trace.issued_at else { continue };
            let since_issue = |at: Option<Duration>| Some(at?.saturating_sub(issued));
            let numbers =
                [row, run.run, trace.planned.index, trace.planned.node, trace.planned.key];
            let times = [
                Some(issued),
                since_issue(trace.ack.map(|(acked_at, _stamp)| acked_at)),
                since_issue(trace.reached_all_at),
                trace.read_back_latency,
            ];
            let times =
                times.map(|time| time.map_or(String::new(), |it| milliseconds(it).to_string()));
            writes.write_record(numbers.map(|it| it.to_string()).iter().chain(&times))?;
        }
        writes.flush()
    }

    /// Writes `rows.csv` and the charts, once all runs have finished.
    pub(crate) fn finish(self, comparison: &Comparison) -> io::Result<()> {
        let mut rows = csv::Writer::from_path(self.directory.join(ROWS_FILE))?;
        rows.write_record(["row", "setting", "name"])?;
        for (number, row) in comparison.rows.iter().enumerate() {
            rows.write_record([
                number.to_string(),
                spreadsheet_cell(&row.profile_and_size()),
                spreadsheet_cell(&row.variant_label()),
            ])?;
        }
        rows.flush()?;
        html::charts(comparison)
            .iter()
            .try_for_each(|(name, svg)| fs::write(self.directory.join(name), svg))
    }
}
