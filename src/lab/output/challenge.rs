//! Prints the grades of `compare --challenge` as a table, JSON or CSV, with one line for each graded program.
//!
//! A challenge is one of the broadcast exercises of Gossip Glomers. The user's programs act as its nodes, as in
//! Maelstrom.

use std::io;

use serde_json::{Value, json};

use crate::lab::output::report::write_wrapped;
use crate::lab::plan::challenge::Challenge;
use crate::lab::results::challenge::Grade;
use crate::lab::table;
use crate::protocol::profile::topology::Topology;
use crate::text::{counted, printable, spreadsheet_cell};

/// The CSV columns, which are JSON keys of a `Grade` or of the `GradeSheet`. New ones go last, because scripts select
/// columns by position.
const CSV_COLUMNS: [&str; 17] = [
    "program",
    "verdict",
    "messages_per_operation",
    "median_ms",
    "max_ms",
    "lost",
    "broadcasts",
    "acknowledged",
    "reads",
    "messages",
    "overloaded",
    "challenge",
    "topology",
    "seed",
    "reasons",
    "lost_with_partitions",
    "warnings",
];

const DEFINITIONS_NOTE: &str = "As in Maelstrom, messages between nodes are divided by broadcasts plus reads, and a \
    latency runs from a value's acknowledgement to the last read that lacks it.";

const OVERLOAD_REMARK: &str = "overloaded: its nodes were slow to answer reads, so the figures depend on this machine. \
    Send fewer messages, log less, or use more cores";

/// A challenge and its results.
pub(crate) struct GradeSheet {
    pub(crate) challenge: Challenge,
    pub(crate) topology: Topology,
    pub(crate) seed: u64,
    pub(crate) grades: Vec<Grade>,
}

impl GradeSheet {
    /// Formats the table of grades with a last line for the challenge's limits, followed by each program's reasons for
    /// failing and its warnings.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        write_wrapped(&mut text, "", &self.challenge_sentence(), "");
        let mut headings = vec!["program", "verdict", "msgs/op", "median ms", "max ms", "lost"];
        let mut rows: Vec<_> = self.grades.iter().map(table_row).collect();
        rows.extend(self.challenge.limits.map(|limits| {
            let bounds = [limits.messages_per_operation, limits.median_ms, limits.max_ms];
            let labels = ["(limits)".to_owned(), String::new()].into_iter();
            let lost_allowed = "0".to_owned();
            labels.chain(bounds.map(|bound| format!("< {bound}"))).chain([lost_allowed]).collect()
        }));
        if self.challenge.run_with_partitions().is_some() {
            // The column for the run with partitions has a cell for each program, and then a 0 for the line of limits.
            headings.push("lost in cuts");
            let lost = self.grades.iter().map(|it| it.lost_with_partitions).chain([Some(0)]);
            rows.iter_mut().zip(lost).for_each(|(row, lost)| row.push(or_dash(lost)));
        }
        text += &format!("\n{}\n\n", table::fitted(&headings, &rows, 1, None));
        for grade in &self.grades {
            let overload = grade.figures.filter(|it| it.overloaded).map(|_| OVERLOAD_REMARK);
            for remark in
                grade.reasons.iter().chain(&grade.warnings).map(String::as_str).chain(overload)
            {
                let lines: Vec<_> = remark.lines().map(printable).collect();
                text += &format!("{}: {}\n", printable(&grade.program), lines.join("\n  "));
            }
        }
        write_wrapped(&mut text, "", DEFINITIONS_NOTE, "");
        text
    }

    pub(crate) fn json(&self) -> String {
        format!("{:#}\n", self.json_value())
    }

    pub(crate) fn write_csv(&self, to: impl io::Write) -> io::Result<()> {
        let (mut csv, sheet) = (csv::Writer::from_writer(to), self.json_value());
        csv.write_record(CSV_COLUMNS)?;
        for grade in sheet["programs"].as_array().into_iter().flatten() {
            csv.write_record(
                CSV_COLUMNS.map(|key| json_cell(grade.get(key).unwrap_or(&sheet[key]))),
            )?;
        }
        csv.flush()
    }

    fn json_value(&self) -> Value {
        json!({
            "challenge": self.challenge.name,
            "verdict": Grade::worst(&self.grades),
            "limits": self.challenge.limits,
            "topology": self.topology,
            "seed": self.seed,
            "version": env!("CARGO_PKG_VERSION"),
            "programs": self.grades,
        })
    }

    fn challenge_sentence(&self) -> String {
        let Challenge {
            name, nodes, rate, latency_ms, has_partitions, load_duration: load, ..
        } = self.challenge;
        format!(
            "Challenge {name}: {}, topology {}, {latency_ms} ms links{}, {rate} operations/s for {load:?}, seed {}.{}",
            counted(nodes, "node"),
            self.topology,
            if has_partitions { " with partitions" } else { "" },
            self.seed,
            self.challenge
                .run_with_partitions()
                .map_or("", |_| " A second run cuts links, and counts only lost values.")
        )
    }
}

fn table_row(grade: &Grade) -> Vec<String> {
    let figure_cells = grade.figures.map_or(["-"; 4].map(str::to_owned), |figures| {
        let cost = format!("{:.1}", figures.messages_per_operation);
        [cost, or_dash(figures.median_ms), or_dash(figures.max_ms), figures.lost.to_string()]
    });
    let labels = [printable(&grade.program), json_cell(&json!(grade.verdict))];
    labels.into_iter().chain(figure_cells).collect()
}

fn or_dash(number: Option<impl ToString>) -> String {
    number.map_or("-".to_owned(), |it| it.to_string())
}

/// Formats a JSON value as a single-line cell. Of each message in a list, only the first line is kept.
fn json_cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => spreadsheet_cell(&printable(text)),
        Value::Array(texts) => {
            let first_lines = texts.iter().filter_map(|it| it.as_str()?.lines().next());
            json_cell(&first_lines.collect::<Vec<_>>().join("; ").into())
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lab::results::challenge::History;

    /// The first program ends early, and its name has a spreadsheet formula and a terminal escape, which must be made
    /// harmless. The second misses the limit on the median latency.
    #[test]
    fn each_program_has_one_line_with_its_own_figures() {
        let (challenge, mut history) = ("3d".parse().unwrap(), History::default());
        let value = history.record_broadcast();
        history.record_ack(value, Duration::ZERO);
        history.record_read_request();
        history.record_read_reply(
            0,
            (Duration::from_millis(450), Duration::from_millis(451)),
            [].into_iter(),
            false,
        );
        history.messages = 47;
        history.warnings.push("remove x".to_owned());
        let mut grades = vec![
            Grade::of(&challenge, "=a\x1b", Err("n0 ended early.\nIts log".to_owned())),
            Grade::of(&challenge, "b.py", Ok(history)),
        ];
        grades[1].add_run_with_partitions(Ok(History::default()));
        let (sheet, mut csv) =
            (GradeSheet { challenge, topology: Topology::Grid, seed: 1, grades }, Vec::new());
        sheet.write_csv(&mut csv).unwrap();
        assert_eq!(
            String::from_utf8(csv).unwrap().lines().skip(1).collect::<Vec<_>>(),
            [
                "'=a\\u{1b},error,,,,,,,,,,3d,grid,1,n0 ended early.,,",
                "b.py,fail,23.5,450,450,0,1,1,1,47,false,3d,grid,1,the median latency of 450 ms is not below 400 ms,0,remove x"
            ]
        );
        let text = sheet.text().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            text.contains("b.py fail 23.5 450 450 0 0 (limits) < 30 < 400 < 600 0 0"),
            "{text}"
        );
        assert!(text.contains("b.py: remove x") && !text.contains('\x1b'), "{text}");
    }
}
