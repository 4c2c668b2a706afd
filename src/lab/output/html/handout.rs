//! The HTML page of `compare lecture` and `compare --peak`, meant as a handout for a class.
//!
//! It has a section for each *question* (a named experiment such as `compare failover`), with a heading, the answer in
//! prose and one chart.

use askama::Template;

use super::answer::Answer;
use super::chart::Pen;
use crate::lab::output::peak::{COLUMNS, cells};
use crate::lab::questions::choice::Findings;
use crate::lab::results::network::Network;
use crate::lab::summary::lecture::Lecture;
use crate::lab::summary::peak::{Report, Row};
use crate::lab::summary::row::all_caveats;
use crate::lab::summary::saved::{Comparison, SavedReport};
use crate::lab::summary::warnings::FEW_WRITES;
use crate::lab::summary::{method, row};
use crate::text::counted;

#[derive(Template)]
#[template(path = "handout.html", config = "src/lab/output/html/askama.toml")]
struct Page<'a> {
    title: &'static str,
    machine: String,
    notes: &'a [String],
    /// With `--attach`: the cluster's measured network.
    network: Option<&'a Network>,
    /// With `--attach`: the title of each question that was left out, and the command that runs it without the cluster.
    replays: &'a [(String, String)],
    sections: Vec<Section>,
    /// The table of `--peak`, with its rows grouped by workload and mode.
    loads: Vec<&'a [Row]>,
}

struct Section {
    answer: Answer,
    notes: Vec<String>,
    /// How the figures were measured.
    method: String,
    command: String,
}

/// Renders the page of `compare lecture`, from the report of each finished question.
pub(crate) fn lecture(lecture: &Lecture, reports: &[SavedReport]) -> String {
    let sections = reports.iter().filter_map(|report| match report {
        SavedReport::FixedRate(comparison) => Section::of_fixed_rate(comparison),
        SavedReport::Peak(report) => Some(Section::of_peak(report)),
    });
    let page = Page {
        title: "Replication, measured",
        machine: lecture.network.as_ref().map_or_else(
            || describe_machine(&lecture.version, lecture.cores),
            |_| format!("Quorumor {} on a running cluster", lecture.version),
        ),
        notes: &lecture.notes,
        network: lecture.network.as_ref(),
        replays: &lecture.replays,
        sections: sections.collect(),
        loads: Vec::new(),
    };
    page.to_string()
}

/// Renders the page of `compare --peak`.
pub(crate) fn peak(report: &Report) -> String {
    let rows = report.rows();
    let page = Page {
        title: "Peak throughput",
        machine: describe_machine(&report.version, report.cores),
        notes: &[],
        network: None,
        replays: &[],
        sections: vec![Section::of_peak(report)],
        loads: rows.chunk_by(Row::has_same_load).collect(),
    };
    page.to_string()
}

fn describe_machine(version: &str, cores: usize) -> String {
    format!("Quorumor {version} on a machine with {}", counted(cores, "core"))
}

impl Section {
    /// Builds the section of a comparison at a fixed request rate. Returns `None` if the comparison has no rows.
    fn of_fixed_rate(comparison: &Comparison) -> Option<Self> {
        let Findings { text, views } =
            Findings::of(&comparison.rows, comparison.question.as_deref());
        let view = views.first()?;
        // A row's colour and marker follow from its position in the view.
        let pen = |row: &row::Row| {
            Pen(view.rows.iter().take_while(|it| !std::ptr::eq(**it, row)).count())
        };
        let mut notes = [comparison.notes.clone(), all_caveats(&comparison.rows)].concat();
        notes.extend(method::clock_error_note(&comparison.rows));
        // The caveat that a p99 rests on too few writes matters only if the chart shows a p99.
        let has_p99 = view.metrics().iter().any(|it| it.title.contains("p99"));
        notes.retain(|it| has_p99 || !it.contains(FEW_WRITES));
        Some(Self {
            answer: Answer::new("", view, &text, pen).with_one_chart(),
            notes,
            method: method::description(&comparison.rows)?,
            command: comparison.command.clone(),
        })
    }

    fn of_peak(report: &Report) -> Self {
        Self {
            answer: Answer::of_peak(report),
            notes: report.all_notes(),
            method: report.legend(),
            command: report.command.clone(),
        }
    }
}
