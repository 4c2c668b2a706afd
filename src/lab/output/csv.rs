//! The CSV report of `compare`: one line per run.
//!
//! Scripts select columns by position, so each new version of the report format adds its columns at the end. A line has
//! the `BASE_COLUMNS` of the oldest versions, and then those of `later_format_cells`.

use std::io;

use serde_json::Value;

use crate::lab::results::finished::Detail;
use crate::lab::results::result::RunResult;
use crate::lab::results::statistics::Summary;
use crate::text::spreadsheet_cell;

/// Writes the header and one line per run. `details` is parallel to `runs`, and holds the fields that later formats
/// added. `version` is the report's format version.
pub(in crate::lab) fn write(
    runs: &[RunResult],
    details: &[Detail],
    version: u32,
    to: impl io::Write,
) -> io::Result<()> {
    let mut csv = csv::Writer::from_writer(to);
    let (nodes_max, default_detail) =
        (runs.iter().map(|run| run.nodes).max().unwrap_or(0), Detail::default());
    let later_cells = |detail| later_format_cells(detail, version, nodes_max).into_iter();
    csv.write_record(
        base_names()
            .chain(later_cells(details.first().unwrap_or(&default_detail)).map(|(name, _)| name)),
    )?;
    for (index, run) in runs.iter().enumerate() {
        let detail = details.get(index).unwrap_or(&default_detail);
        csv.write_record(
            base_values(run, detail).into_iter().chain(later_cells(detail).map(|(_, value)| value)),
        )?;
    }
    csv.flush()
}

/// Returns the name and value of each column after the base columns, in the order in which the formats added them: the
/// version, the layout's figures, the conditions and measures before format 4, formats 4 and 5, `issue_to_all_ms`, and
/// formats 7 and 8. A run that compares layouts has availability columns for up to `nodes_max` failed nodes.
fn later_format_cells(detail: &Detail, version: u32, nodes_max: usize) -> Vec<(String, String)> {
    let mut cells = vec![("format_version".to_owned(), version.to_string())];
    cells.extend(detail.layout.iter().flat_map(|layout| layout.csv(nodes_max)));
    let objects = [serde_json::json!(detail.conditions), serde_json::json!(detail.measures)];
    let fields = objects.iter().filter_map(Value::as_object).flatten();
    // This JSON key is absent unless it is true, but every line must have the same columns.
    let fields = fields.filter(|(name, _)| *name != "writer_port_unlimited");
    cells.extend(fields.map(|(name, value)| (name.clone(), json_cell(value))));
    // Move the columns of formats 4 and 5 to the end. For all other columns the sort key is `None`, which sorts first,
    // and they keep their order because the sort is stable.
    cells.sort_by_key(|(name, _)| {
        FORMAT_4_AND_5_COLUMNS.iter().position(|of_format| of_format.contains(&name.as_str()))
    });
    let times = detail.issue_to_all_ms.as_ref().map(|it| it.times).unwrap_or_default();
    let times = SUMMARY_FIELDS.iter().zip([times.p50, times.p90, times.p99, times.max]);
    cells.extend(times.map(|(name, time)| {
        (format!("issue_to_all_ms.{name}"), time.map_or(String::new(), number_cell))
    }));
    // In the same way, move the columns of formats 7 and 8 behind those of `issue_to_all_ms`.
    cells.sort_by_key(|(name, _)| FORMAT_7_AND_8_COLUMNS.iter().position(|it| it == name));
    cells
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

/// The columns that formats 4 and 5 add.
const FORMAT_4_AND_5_COLUMNS: [&[&str]; 2] = [
    &["classic", "faults", "latency_ms", "medium_percent", "queued_percent"],
    &["program", "voters_wanted", "voters", "voters_down"],
];

/// The columns that formats 7 and 8 add, after those of `issue_to_all_ms`.
const FORMAT_7_AND_8_COLUMNS: &[&str] = &[
    "workload",
    "read_at",
    "reads",
    "reads_unanswered",
    "messages_per_operation",
    "delay_planned_ms",
    "delay_measured_ms",
    "sync_ms",
    "port_mbit",
    "zipf_ranks",
];

/// The fields of a `Summary`. `n` is the number of samples, and `censored` the number of those that never finished.
const SUMMARY_FIELDS: [&str; 6] = ["p50", "p90", "p99", "max", "n", "censored"];

/// Where the value of a CSV column comes from.
enum Column {
    Plain(fn(&RunResult) -> String),
    /// Stands for one column per name in [`SUMMARY_FIELDS`].
    Times(fn(&RunResult) -> Summary),
    /// A field that may not have been measured. Its cell is then empty.
    Detail(fn(&Detail) -> Option<String>),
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
    ("clock", Column::Detail(|it| Some(it.clock.to_string()))),
    ("clock_error_ms", Column::Detail(|it| Some(it.clock_error_ms?.to_string()))),
    ("busy_percent", Column::Detail(|it| Some(it.busy_percent?.to_string()))),
    ("stale_reads.reads", Column::Detail(|it| Some(it.stale_reads?.reads.to_string()))),
    ("stale_reads.stale", Column::Detail(|it| Some(it.stale_reads?.stale.to_string()))),
    ("inversions.overwrites", Column::Detail(|it| Some(it.inversions?.overwrites.to_string()))),
    ("inversions.older_won", Column::Detail(|it| Some(it.inversions?.older_won.to_string()))),
];

/// Returns the names of the base columns. They match the JSON keys, with nested keys joined by a dot.
fn base_names() -> impl Iterator<Item = String> {
    BASE_COLUMNS.iter().flat_map(|(name, column)| match column {
        Column::Times(_) => SUMMARY_FIELDS.map(|inner| format!("{name}.{inner}")).into(),
        _ => vec![(*name).to_owned()],
    })
}

fn base_values(run: &RunResult, detail: &Detail) -> Vec<String> {
    let time = |time: Option<f64>| time.map_or(String::new(), |ms| ms.to_string());
    let values = BASE_COLUMNS.iter().flat_map(|(_, column)| match column {
        Column::Plain(value) => vec![value(run)],
        Column::Times(summary) => {
            let Summary { p50, p90, p99, max, n, censored } = summary(run);
            vec![time(p50), time(p90), time(p99), time(max), n.to_string(), censored.to_string()]
        }
        Column::Detail(value) => vec![value(detail).unwrap_or_default()],
    });
    values.collect()
}
