//! The HTML report of `compare`: one file with inline SVG, no scripts and no external resources.
//!
//! It is built only from what the JSON report holds, so `compare --html` and `quorumor report` give the
//! same page. The template escapes all text; only the SVG from [`chart`] is inserted as it is.
//!
//! A `Row` is the repeated runs of one configuration, a `Figure` is a rendered chart, and a `Pen` is the colour and
//! marker that identify a row in all charts.

mod accounts;
mod answer;
mod axis;
mod chart;
mod curves;
mod faults;
mod graph;
pub(crate) mod handout;
mod history;
mod lanes;
mod layouts;
mod one_write;
mod panel;
mod scaling;
mod standalone;

use askama::Template;

use self::answer::Answer;
use self::chart::{Pen, Pens};
use crate::lab::output::report::definitions;
use crate::lab::results::footprint::PLOTTED_RUNS_MAX;
use crate::lab::results::plots::Plots;
use crate::lab::summary::criteria::{format_median, format_range};
use crate::lab::summary::method;
use crate::lab::summary::ratios::Ratios;
use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::saved::Comparison;
use crate::text::printable;

/// The report of one comparison, or of two side by side.
pub(crate) fn render(comparisons: &[Comparison]) -> String {
    with_page(comparisons, |page| page.to_string())
}

/// Each chart of the report as an SVG file, with its name.
pub(crate) fn charts(comparison: &Comparison) -> Vec<(String, String)> {
    with_page(std::slice::from_ref(comparison), |page| standalone::files(page, comparison))
}

/// Builds the page's data and passes it to `use_page`. The page borrows from local variables, so it cannot be returned.
fn with_page<T>(comparisons: &[Comparison], use_page: impl FnOnce(&Page<'_>) -> T) -> T {
    let mut comparisons = comparisons.to_vec();
    Row::shorten_labels(comparisons.iter_mut().flat_map(|it| &mut it.rows));
    let comparisons = &comparisons[..];
    let tags = if comparisons.len() > 1 { ["A: ", "B: "] } else { ["", ""] };
    let sources: Vec<_> =
        comparisons.iter().zip(tags).map(|(it, tag)| Source::new(it, tag)).collect();
    // The answers choose their pens first, so that their curves differ in colour.
    let pens = Pens::default();
    let answers = Vec::from_iter(sources.iter().flat_map(|Source { tag, comparison, .. }| {
        Answer::all(tag, comparison, &pens, |row| pens.of(&format!("{tag}{}", row.variant_label())))
    }));
    // Rows with the same label share a pen, so a configuration has one colour in all profiles and cluster sizes.
    let mut series = Vec::new();
    for source in &sources {
        for row in &source.comparison.rows {
            let label = format!("{}{}", source.tag, row.variant_label());
            series.push(Series { row, pen: pens.of(&label), label });
        }
    }
    let profiles = split_by(&series, |one| printable(&one.row.profile));
    let layouts = sources
        .iter()
        .flat_map(|it| layouts::by_profile_and_size(it.tag, &it.comparison.rows, &series));
    let mut definitions = definitions(comparisons.iter().flat_map(|it| &it.rows));
    definitions.retain(|(term, _)| !WIDE_TABLE_TERMS.contains(term));
    let suffix = match Vec::from_iter(comparisons.iter().map(is_simulated))[..] {
        [true] | [true, true] => SIMULATED_SUFFIX,
        [true, false] => " (A is simulated)",
        [false, true] => " (B is simulated)",
        _ => "",
    };
    let page = Page {
        title: format!("Quorumor convergence report{suffix}"),
        answers,
        layouts: layouts.collect(),
        sources,
        settings: split_by(&series, |one| one.row.profile_and_size()),
        ratios: match comparisons {
            [before, now] => Some(Ratios::new(&before.rows, &now.rows)),
            _ => None,
        },
        sections: profiles.iter().map(|(name, series)| Section::new(name, series)).collect(),
        definitions,
        plotted_runs: PLOTTED_RUNS_MAX,
    };
    use_page(&page)
}

fn is_simulated(comparison: &Comparison) -> bool {
    comparison.rows.iter().any(Row::is_simulated)
}

/// Ends the title of a page or picture whose figures come from the simulator.
const SIMULATED_SUFFIX: &str = " (simulated)";

const NO_PLOTS_NOTE: &str = "This file has no plot data, so its distributions show only p50, p90, p99 and \
    the maximum. Repeat the command for all charts.";

/// The terms that only the terminal's wide table uses. The page omits their definitions.
const WIDE_TABLE_TERMS: [&str; 3] = ["to all", "acked/s", "available, gap"];

/// The data of the template `report.html`.
#[derive(Template)]
#[template(path = "report.html", config = "src/lab/output/html/askama.toml")]
struct Page<'a> {
    title: String,
    sources: Vec<Source<'a>>,
    /// The charts that answer questions. They are collapsed, except for the first if the page shows one comparison.
    answers: Vec<Answer>,
    /// The comparison of replicated and partitioned layouts, if the rows have them.
    layouts: Vec<layouts::LayoutComparison<'a>>,
    /// The result tables: a heading and the rows for each network profile and cluster size.
    settings: Vec<(String, Vec<&'a Series<'a>>)>,
    /// With two comparisons, how the second differs from the first.
    ratios: Option<Ratios>,
    sections: Vec<Section<'a>>,
    definitions: Vec<(&'static str, &'static str)>,
    /// The most runs of a configuration that have plot data.
    plotted_runs: usize,
}

/// One comparison on the page, with its method description.
struct Source<'a> {
    comparison: &'a Comparison,
    /// The prefix `A: ` or `B: ` if the page shows two comparisons, or else empty.
    tag: &'static str,
    method: String,
    histories: history::Histories,
}

/// A result row, with the label and the pen (colour and marker) that it has throughout the page.
struct Series<'a> {
    row: &'a Row,
    label: String,
    pen: Pen,
}

/// The figures of one network profile. All but the size chart show its largest cluster.
struct Section<'a> {
    title: String,
    legend: Vec<&'a Series<'a>>,
    figures: Vec<Figure>,
    /// For each row, the figures that show its peers one by one.
    per_peer: Vec<(&'a Series<'a>, Vec<Figure>)>,
}

struct Figure {
    title: &'static str,
    caption: String,
    /// One `<svg>` element, or one for each panel.
    svg: String,
}

/// Returns a row's label as a heading.
fn capitalized(label: &str) -> String {
    let mut text = label.to_owned();
    text.get_mut(..1).map(str::make_ascii_uppercase);
    text
}

impl<'a> Source<'a> {
    fn new(comparison: &'a Comparison, tag: &'static str) -> Self {
        let rows = &comparison.rows;
        let mut method = method::description(rows).unwrap_or_default();
        if rows.iter().all(|row| row.runs[0].plots.is_none()) {
            method = format!("{method} {NO_PLOTS_NOTE}");
        }
        Self { comparison, tag, method, histories: history::Histories::of(comparison) }
    }
}

impl Series<'_> {
    fn plots(&self) -> impl Iterator<Item = &Plots> {
        self.row.runs.iter().filter_map(|run| run.plots.as_ref())
    }

    /// Returns the row's table cells, each with the title that labels it on a narrow screen.
    fn cells(&self) -> [(&'static str, String); 11] {
        let row = self.row;
        let to_all = row.issue_to_all_ms;
        let p50_range = if row.runs.len() == 1 {
            "-".to_owned()
        } else {
            format_range(to_all.p50).replace("..", "–")
        };
        [
            ("Ack p50, ms", format_median(row.ack_ms.p50)),
            ("Ack p99, ms", format_median(row.ack_ms.p99)),
            ("To all p50, ms", format_median(to_all.p50)),
            ("p50 range", p50_range),
            ("To all p99, ms", format_median(to_all.p99)),
            ("Stale reads, %", row.stale_reads_cell()),
            ("Acked in 1 s, %", row.served_cell()),
            ("Older won", row.older_won_cell()),
            ("Messages", format_median(row.pooled_messages())),
            ("Bytes", format_median(row.pooled_bytes())),
            ("Verdict", row.verdict_label().to_owned()),
        ]
    }
}

impl<'a> Section<'a> {
    fn new(profile: &str, all_series: &[&'a Series<'a>]) -> Self {
        let nodes = all_series.iter().map(|one| one.row.nodes).max().unwrap_or(0);
        let largest_series: Vec<_> =
            all_series.iter().copied().filter(|one| one.row.nodes == nodes).collect();
        let figures = [
            curves::ack_latency(&largest_series),
            curves::convergence_time(&largest_series),
            curves::peers_reached(&largest_series),
            curves::stale_reads(&largest_series),
            curves::convergence_by_traffic(&largest_series),
            curves::convergence_by_size(all_series),
        ];
        let per_peer = largest_series.iter().map(|one| (*one, lanes::figures(one)));
        let by_label = split_by(all_series, |one| one.label.clone());
        Self {
            title: largest_series
                .first()
                .map_or(profile.to_owned(), |one| one.row.profile_and_size()),
            legend: by_label.iter().map(|(_, same_label)| *same_label[0]).collect(),
            figures: figures.into_iter().flatten().collect(),
            per_peer: per_peer.filter(|(_, figures)| nodes > 1 && !figures.is_empty()).collect(),
        }
    }
}
