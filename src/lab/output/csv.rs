//! The CSV report of `compare`: one line per run.
//!
//! Scripts select columns by position, so new columns go last. A line has the `BASE_COLUMNS`, the format's version, the
//! figures of a layout if layouts are compared, and the `OPTIONAL_COLUMNS`. Any further measure follows by itself.

use std::io;

use serde_json::{Value, json};

use crate::lab::results::run::Run;
use crate::lab::results::statistics::Summary;
use crate::lab::summary::saved::FORMAT_VERSION;
use crate::text::spreadsheet_cell;

/// Writes the header and one line per run.
pub(in crate::lab) fn write(runs: &[Run], to: impl io::Write) -> io::Result<()> {
    let mut csv = csv::Writer::from_writer(to);
    let nodes_max = runs.iter().map(|run| run.nodes).max().unwrap_or(0);
    let first = cells(runs.first().unwrap_or(&Run::default()), nodes_max);
    csv.write_record(first.iter().map(|(name, _)| name))?;
    for run in runs {
        csv.write_record(cells(run, nodes_max).iter().map(|(_, value)| value))?;
    }
    csv.flush()
}

/// Returns the name and value of each column. The names are the JSON keys, with nested keys joined by a dot. A run that
/// compares layouts has availability columns for up to `nodes_max` failed nodes.
fn cells(run: &Run, nodes_max: usize) -> Vec<(String, String)> {
    let mut cells = Vec::new();
    for (name, column) in BASE_COLUMNS {
        match column {
            Column::Plain(value) => cells.push(((*name).to_owned(), value(run))),
            Column::Optional(value) => {
                cells.push(((*name).to_owned(), value(run).unwrap_or_default()))
            }
            Column::Times(times) => cells.extend(time_cells(name, times(run))),
        }
    }
    cells.push(("format_version".to_owned(), FORMAT_VERSION.to_string()));
    cells.extend(run.layout.iter().flat_map(|layout| layout.csv(nodes_max)));
    cells.extend(optional_cells(run));
    cells
}

/// Returns the cells of the run's conditions and measures, and the percentiles of `issue_to_all_ms`.
fn optional_cells(run: &Run) -> Vec<(String, String)> {
    let objects = [json!(run.conditions), json!(run.measures)];
    let fields = objects.iter().filter_map(Value::as_object).flatten();
    // This JSON key is absent unless it is true, but every line must have the same columns.
    let fields = fields.filter(|(name, _)| *name != "writer_port_unlimited");
    let mut cells = Vec::from_iter(fields.map(|(name, value)| (name.clone(), json_cell(value))));
    cells.extend(time_cells("issue_to_all_ms", run.issue_to_all_ms.times).into_iter().take(4));
    // Unlike a `Value`, JSON text has the fields in the order of their declaration.
    let declared = serde_json::to_string(&run.measures).expect("numbers only");
    cells.sort_by_cached_key(|(name, _)| {
        let listed = OPTIONAL_COLUMNS.split(' ').position(|it| it == name);
        (listed.unwrap_or(usize::MAX), declared.find(&format!("\"{name}\"")))
    });
    cells
}

/// Returns the four percentiles, the number of samples, and the number of those that never finished.
fn time_cells(name: &str, times: Summary) -> [(String, String); 6] {
    let Summary { p50, p90, p99, max, n, censored } = times;
    let time = |ms: Option<f64>| ms.map_or(String::new(), number_cell);
    [
        ("p50", time(p50)),
        ("p90", time(p90)),
        ("p99", time(p99)),
        ("max", time(max)),
        ("n", n.to_string()),
        ("censored", censored.to_string()),
    ]
    .map(|(field, value)| (format!("{name}.{field}"), value))
}

fn json_cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => spreadsheet_cell(text),
        other => other.to_string(),
    }
}

fn number_cell(number: f64) -> String {
    if number.is_nan() { String::new() } else { number.to_string() }
}

/// The order of the columns of `optional_cells`.
const OPTIONAL_COLUMNS: &str = "\
    down guarantee joiner loss_percent reads_back rumor store topology catch_up_bytes catch_up_ms hops_max_ms \
    hops_p50_ms pairs_available_percent read_p50_ms read_p99_ms repair_p50_ms resolution_p50_ms resolution_p99_ms \
    rumor_missed_percent rumor_theory_percent classic faults latency_ms medium_percent queued_percent program \
    voters_wanted voters voters_down issue_to_all_ms.p50 issue_to_all_ms.p90 issue_to_all_ms.p99 \
    issue_to_all_ms.max workload read_at reads reads_unanswered messages_per_operation delay_planned_ms \
    delay_measured_ms sync_ms port_mbit zipf_ranks";

/// Where the value of a CSV column comes from.
enum Column {
    Plain(fn(&Run) -> String),
    /// Stands for the columns of `time_cells`.
    Times(fn(&Run) -> Summary),
    /// A field that may not have been measured. Its cell is then empty.
    Optional(fn(&Run) -> Option<String>),
}

const BASE_COLUMNS: &[(&str, Column)] = &[
    ("consistency", Column::Plain(|run| run.consistency.to_string())),
    ("strategy", Column::Plain(|run| run.strategy.to_string())),
    ("eager", Column::Plain(|run| run.eager.to_string())),
    ("profile", Column::Plain(|run| spreadsheet_cell(&run.profile))),
    ("nodes", Column::Plain(|run| run.nodes.to_string())),
    ("interval_ms", Column::Plain(|run| run.interval_ms.to_string())),
    ("fanout", Column::Plain(|run| run.fanout.to_string())),
    ("writes", Column::Plain(|run| run.writes.to_string())),
    ("acked", Column::Plain(|run| run.acked.to_string())),
    ("converged", Column::Plain(|run| run.converged.to_string())),
    ("lost", Column::Plain(|run| run.lost.to_string())),
    ("diverged", Column::Plain(|run| run.diverged.to_string())),
    ("unfinished", Column::Plain(|run| run.unfinished.to_string())),
    ("conflicts", Column::Plain(|run| run.conflicts.to_string())),
    ("ack_ms", Column::Times(|run| run.ack_ms)),
    ("converge_ms", Column::Times(|run| run.converge_ms)),
    ("messages_per_write", Column::Plain(|run| number_cell(run.messages_per_write))),
    ("bytes_per_write", Column::Plain(|run| number_cell(run.bytes_per_write))),
    ("seconds", Column::Plain(|run| run.seconds.to_string())),
    ("verdict", Column::Plain(|run| run.verdict.word().to_owned())),
    ("run", Column::Plain(|run| run.run.to_string())),
    ("seed", Column::Plain(|run| run.seed.to_string())),
    ("simulated", Column::Plain(|run| run.simulated.to_string())),
    ("rate", Column::Plain(|run| run.rate.to_string())),
    ("keys", Column::Plain(|run| run.keys.to_string())),
    ("value_bytes", Column::Plain(|run| run.value_bytes.to_string())),
    ("converge_from_issue_ms", Column::Times(|run| run.converge_from_issue_ms)),
    ("issue_lag_ms", Column::Times(|run| run.issue_lag_ms)),
    ("available_percent", Column::Plain(|run| run.available_percent.to_string())),
    ("gap_ms", Column::Plain(|run| run.gap_ms.to_string())),
    ("acked_per_second", Column::Plain(|run| run.acked_per_second.to_string())),
    ("clock", Column::Optional(|it| Some(it.clock.to_string()))),
    ("clock_error_ms", Column::Optional(|it| Some(it.clock_error_ms?.to_string()))),
    ("busy_percent", Column::Optional(|it| Some(it.busy_percent?.to_string()))),
    ("stale_reads.reads", Column::Optional(|it| Some(it.stale_reads?.reads.to_string()))),
    ("stale_reads.stale", Column::Optional(|it| Some(it.stale_reads?.stale.to_string()))),
    ("inversions.overwrites", Column::Optional(|it| Some(it.inversions?.overwrites.to_string()))),
    ("inversions.older_won", Column::Optional(|it| Some(it.inversions?.older_won.to_string()))),
];
