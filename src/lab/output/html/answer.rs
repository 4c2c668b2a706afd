//! Builds the part of an HTML page that answers a report's question, such as "What happens when a node fails?": the
//! answer in prose, one picture, and the further figures that a report shows below them.
//!
//! A `Row` is the repeated runs of one configuration. A `View` selects the rows and metrics to show, a `Curve` lists
//! rows with their values of the swept parameter, and a `Pen` is the colour and marker of one series. The template
//! `answer.html` renders the result.

use super::accounts::{AccountView, Subtraction};
use super::axis::Axis;
use super::chart::{Chart, FULL_WIDTH, HALF_WIDTH, Mark, Pen, Pens};
use super::graph::Drawing;
use super::{Figure, faults, one_write};
use crate::lab::questions::choice::Findings;
use crate::lab::questions::notes::Notes;
use crate::lab::questions::view::{Curve, Plot, View};
use crate::lab::results::plots::outages;
use crate::lab::summary::criteria::Quantity::{Bytes, Rounds, Share};
use crate::lab::summary::criteria::{self, Metric};
use crate::lab::summary::method;
use crate::lab::summary::row::Row;
use crate::lab::summary::saved::Comparison;
use crate::lab::summary::sweep::Swept;

/// The data of `answer.html`.
#[derive(Default)]
pub(super) struct Answer {
    pub(super) title: String,
    pub(super) is_simulated: bool,
    /// The answer in prose. It is empty in all but the first view of a comparison.
    pub(super) text: String,
    /// A sentence on the cluster, its load and its links. It is empty without `text`, and if an external system was
    /// measured.
    pub(super) set_up: String,
    /// How to read the chart.
    pub(super) note: String,
    pub(super) notes: Notes,
    /// The figure beside the answer. Without one, the bars stand there.
    pub(super) picture: Option<Picture>,
    pub(super) accounts: Vec<AccountView>,
    pub(super) subtraction: Option<Subtraction>,
    /// The bar chart. `bars` is empty if the view is plotted as curves.
    pub(super) columns: Vec<Column>,
    pub(super) bars: Vec<BarRow>,
    /// The legend of `figures`: a label and a pen for each series.
    pub(super) keys: Vec<(String, Pen)>,
    /// The other charts: further curves, or a latency timeline.
    pub(super) figures: Vec<Figure>,
}

/// A figure with its legend.
pub(super) struct Picture {
    pub(super) figure: Figure,
    /// Whether it draws a recorded write or fault, and not a metric.
    pub(super) is_recording: bool,
    pub(super) keys: Vec<(String, Pen)>,
}

/// How to read the bars.
pub(super) const BARS_NOTE: &str = "Bars: times are medians unless a title says otherwise, and thin lines span the runs. Each \
    column has its own scale. A dash: not measured. Refused or not reached: that request failed, or was unfinished at the deadline.";

/// The most rows in a picture of recorded runs.
const PANELS_MAX: usize = 4;

/// One configuration in a bar chart, with a bar for each column.
pub(super) struct BarRow {
    pub(super) label: String,
    pub(super) pen: Pen,
    /// A thumbnail of the row's topology.
    pub(super) graph: Option<Drawing>,
    pub(super) bars: Vec<Bar>,
}

/// One bar. Its lengths are percentages of the column's width.
pub(super) struct Bar {
    pub(super) text: String,
    pub(super) median: f64,
    /// `low` and `high` are the ends of the range over the runs.
    pub(super) low: f64,
    pub(super) high: f64,
}

/// A column gets a log scale if its largest value exceeds its smallest by this factor. Otherwise the shortest bar would
/// be a sliver. Percentages always have a linear scale.
const LINEAR_RATIO_MAX: f64 = 20.0;

/// A log scale starts below the smallest value, by this fraction of the values' range in decades. That keeps the
/// shortest bar visible.
const LOG_SCALE_MARGIN: f64 = 0.2;

/// A metric with the scale of its bars.
pub(super) struct Column {
    pub(super) metric: Metric,
    /// The lower end of the log scale, or `None` for a linear scale.
    log_scale_start: Option<f64>,
    scale_end: f64,
}

impl Answer {
    /// Builds the answer of a comparison, followed by one without text for each further view. `title_prefix` is empty
    /// unless the page shows two comparisons. `pens` are the page's, and `pen_of` colours the bars.
    pub(super) fn all(
        title_prefix: &str,
        comparison: &Comparison,
        pens: &Pens,
        pen_of: impl Fn(&Row) -> Pen,
    ) -> Vec<Self> {
        let findings = Findings::of(&comparison.rows, comparison.question.as_deref());
        let answers = findings.views.iter().enumerate().map(|(index, view)| {
            let is_subject = |row: &&Row| findings.subject.iter().any(|it| std::ptr::eq(*it, *row));
            let has_subject = index == 0 && view.rows.iter().any(is_subject);
            let mut pictured = view.rows.clone();
            pictured.retain(|row| !has_subject || is_subject(row));
            Self::of_view(title_prefix, view, &pictured, pens, &pen_of)
        });
        let mut answers = Vec::from_iter(answers);
        if let Some((answer, view)) = answers.first_mut().zip(findings.views.first()) {
            // A no-break space keeps each unit on the line of its number.
            answer.text = findings.text.replace(" %", "\u{a0}%");
            answer.notes = findings.notes(&comparison.rows, &comparison.notes);
            if view.rows.iter().all(|it| it.conditions.external_system().is_none()) {
                answer.set_up = method::set_up_sentence(&view.rows);
            }
        }
        answers
    }

    /// `pictured` are the rows whose recordings the picture may show.
    fn of_view(
        title_prefix: &str,
        view: &View<'_>,
        pictured: &[&Row],
        pens: &Pens,
        pen_of: impl Fn(&Row) -> Pen,
    ) -> Self {
        let columns: Vec<_> =
            view.metrics().into_iter().map(|it| Column::new(it, &view.rows)).collect();
        let curves = view.topic.axis().into_iter().flat_map(|parameter| view.curves(parameter));
        let (labels, curves): (Vec<_>, Vec<_>) = curves.unzip();
        let pen_for = |label: &str| pens.of(&format!("{title_prefix}{label}"));
        let key = |label: String| (label.clone(), pen_for(&label));
        let mut legend = Vec::from_iter(labels.into_iter().map(key));
        let curves = Vec::from_iter(curves.into_iter().zip(legend.iter().map(|(_, pen)| *pen)));
        // A timeline has the rows of all profiles and sizes in one chart, so there each needs its own pen.
        let pen_of = |row: &Row| match view.topic.plot {
            Plot::BarsWithLatencyTimeline => pen_for(&view.series_label(row)),
            _ => pen_of(row),
        };
        let mut figures = match view.topic.plot {
            Plot::Bars | Plot::BarsWithAccounts | Plot::Layouts | Plot::Modes | Plot::Faults => {
                Vec::new()
            }
            Plot::BarsWithLatencyTimeline => {
                // The legend names the rows in which a node fails. These have a scheduled fault, or come from a running
                // cluster (`--attach`), where the user causes the failure by hand.
                let rows_with_faults = view
                    .rows
                    .iter()
                    .filter(|row| row.conditions.faults.is_some() || row.runs[0].is_attached());
                legend.extend(rows_with_faults.map(|row| (view.row_label(row), pen_of(row))));
                vec![latency_timeline(&view.rows, pen_of)]
            }
            Plot::Curves(parameter, metrics) => sweep_figures(parameter, &curves, metrics),
            Plot::VersusCalculated(metric, calculated_metrics) => {
                let calculated = calculated_metrics.iter().map(|it| (*it, pen_for(it.title)));
                vec![measured_and_calculated_figure(&curves, metric, calculated, &mut legend)]
            }
        };
        let measures_user_program = view.rows.iter().any(|it| it.conditions.program.is_some());
        let bar_row = |row: &&Row| BarRow {
            label: view.row_label(row),
            pen: pen_of(row),
            graph: Drawing::of(row).filter(|_| !measures_user_program),
            bars: columns.iter().map(|column| column.bar(row)).collect(),
        };
        let bars = view.rows.iter().filter(|_| curves.is_empty()).map(bar_row).collect();
        let is_simulated = view.rows.iter().any(|row| row.is_simulated());
        let title = title_prefix.to_owned() + &view.title_with(is_simulated.then_some("simulated"));
        let picture = Picture::of_recordings(view, pictured).or_else(|| {
            (!figures.is_empty()).then(|| Picture {
                figure: figures.remove(0),
                is_recording: false,
                keys: legend.clone(),
            })
        });
        let note = view.note();
        let keys = legend;
        let shows_accounts = matches!(
            view.topic.plot,
            Plot::Modes | Plot::VersusCalculated(..) | Plot::BarsWithAccounts
        );
        let accounted = if shows_accounts { Self::labelled(view, pictured) } else { Vec::new() };
        Self {
            title,
            is_simulated,
            note,
            picture,
            accounts: AccountView::all(&accounted),
            subtraction: Subtraction::of(&accounted),
            columns,
            bars,
            keys,
            figures,
            ..Self::default()
        }
    }

    /// Returns the last few of the `rows` with their labels, eventual mode first and rounds alone last.
    fn labelled<'a>(view: &View<'_>, rows: &[&'a Row]) -> Vec<(&'a Row, String)> {
        let mut rows = rows[rows.len().saturating_sub(PANELS_MAX)..].to_vec();
        rows.sort_by_key(|row| (row.runs[0].relies_on_rounds(), row.is_strong()));
        rows.into_iter().map(|row| (row, super::capitalized(&view.row_label(row)))).collect()
    }

    /// Returns what follows the title of each of its figures.
    pub(super) fn figure_suffix(&self) -> &'static str {
        if self.is_simulated { " Simulated." } else { "" }
    }

    /// Whether a report has more to show than the picture.
    pub(super) fn has_more(&self) -> bool {
        !self.figures.is_empty()
            || !self.accounts.is_empty()
            || self.picture.is_some() && !self.bars.is_empty()
    }
}

impl Picture {
    /// Draws a write in each of the `rows`, or else their faults, if the view asks for that and they were recorded.
    fn of_recordings(view: &View<'_>, rows: &[&Row]) -> Option<Self> {
        if !matches!(view.topic.plot, Plot::Modes | Plot::Faults | Plot::BarsWithLatencyTimeline) {
            return None;
        }
        let mut rows = rows.to_vec();
        rows.retain(|row| row.explanation().is_some() || row.runs[0].fault_timeline.is_some());
        if rows.iter().any(|row| row.runs[0].fault_timeline.is_some()) {
            rows.retain(|row| row.runs[0].fault_timeline.is_some());
        }
        rows.truncate(PANELS_MAX);
        rows.sort_by_key(|row| (row.runs[0].relies_on_rounds(), row.is_strong()));
        let rows = Vec::from_iter(rows.into_iter().map(|row| (row, row.variant_label())));
        let (figure, keys) =
            faults::figure(&rows).or_else(|| Some((one_write::figure(&rows)?, Vec::new())))?;
        Some(Self { figure, is_recording: true, keys })
    }
}

impl Column {
    fn new(metric: Metric, rows: &[&Row]) -> Self {
        let spreads = || rows.iter().map(|row| (metric.spread_of)(row));
        let scale_end =
            spreads().filter_map(|it| it.max.or(it.median)).fold(f64::MIN_POSITIVE, f64::max);
        let smallest =
            spreads().filter_map(|it| it.median).filter(|it| *it > 0.0).fold(scale_end, f64::min);
        let is_log = metric.quantity != Share && scale_end / smallest > LINEAR_RATIO_MAX;
        let log_scale_start =
            is_log.then(|| smallest / (scale_end / smallest).powf(LOG_SCALE_MARGIN));
        Self { metric, log_scale_start, scale_end }
    }

    /// Returns the suffix of the column's title that marks a log scale.
    pub(super) fn scale(&self) -> &'static str {
        if self.log_scale_start.is_some() { " (log scale)" } else { "" }
    }

    fn bar(&self, row: &Row) -> Bar {
        let length = |value: Option<f64>| {
            let value = value.unwrap_or(0.0);
            let fraction = self.log_scale_start.map_or(value / self.scale_end, |start| {
                (value / start).log(self.scale_end / start)
            });
            // A percentage with one decimal place.
            (1e3 * fraction).clamp(0.0, 1e3).round() / 10.0
        };
        let spread = (self.metric.spread_of)(row);
        Bar {
            text: self.metric.table_cell(row),
            median: length(self.metric.value(row)),
            low: length(spread.min),
            high: length(spread.max.or(spread.min)),
        }
    }
}

/// Returns a figure for each measured metric, such as time or cost, against the swept `parameter`.
///
/// Dashed lines show the theoretical values. If the metric is the time to all nodes and has no theoretical value, they
/// show its p99. Crosses mark rows in which some operations did not complete.
fn sweep_figures(parameter: Swept, curves: &[(Curve<'_>, Pen)], metrics: &[Metric]) -> Vec<Figure> {
    let values: Vec<_> =
        curves.iter().flat_map(|(curve, _)| curve).map(|(value, _)| *value).collect();
    let highest = |values: &[f64]| values.iter().copied().fold(0.0, f64::max);
    let x = match parameter {
        Swept::Loss | Swept::Down => Axis::linear(parameter.titles().chart_axis, highest(&values)),
        _ => Axis::log(parameter.titles().chart_axis, &values),
    };
    let x = x.with_ticks_at(values);
    let rows = || curves.iter().flat_map(|(curve, _)| curve).map(|(_, row)| *row);
    let figure = |metric: Metric, y_title: &'static str, is_log: bool| {
        let (mut chart, mut caption) =
            (median_curves(curves, metric), "Vertical lines span the runs.".to_owned());
        let has_theory = rows().any(|row| (metric.theory)(row).is_some());
        let shows_p99 = metric.quantity == criteria::TIME_TO_ALL.quantity && !has_theory;
        for &(ref curve, pen) in curves {
            let dashed_value = |row: &Row| {
                if shows_p99 {
                    (criteria::TIME_TO_ALL_P99.spread_of)(row).median
                } else {
                    (metric.theory)(row)
                }
            };
            chart.add(
                Mark::Dashed(if shows_p99 { pen } else { Pen::BLACK }),
                points(curve, dashed_value),
            );
            chart.add(
                Mark::Crosses,
                points(curve, |row| (metric.spread_of)(row).median.filter(|_| !row.complete)),
            );
        }
        let caption_parts = [
            (has_theory, " Dashed: theory."),
            (shows_p99, " Dashed: p99."),
            (
                rows().any(|row| !row.complete),
                " × or no point: requests were refused or unfinished.",
            ),
        ];
        caption.extend(caption_parts.iter().filter(|(applies, _)| *applies).map(|(_, text)| *text));
        let (_, y_values) = chart.values();
        let y = if is_log {
            Axis::log(y_title, &y_values)
        } else {
            Axis::linear(y_title, highest(&y_values))
        };
        Figure { title: metric.title, caption, svg: chart.svg(HALF_WIDTH, x.clone(), y) }
    };
    let measured = metrics.iter().filter(|it| rows().any(|row| it.value(row).is_some()));
    let plots_costs_on_log_scale = matches!(parameter, Swept::Nodes | Swept::MissedWrites);
    let figures = measured.map(|&metric| {
        let (y_title, is_log) = match metric.quantity {
            Share => ("%", false),
            Bytes if plots_costs_on_log_scale => ("Bytes (log scale)", true),
            Bytes => ("Bytes", false),
            Rounds => ("Rounds", false),
            // Against the logarithm of the size, logarithmic growth is then a straight line.
            it if it.is_time() && parameter == Swept::Nodes => ("ms", false),
            it if it.is_time() => ("ms (log scale)", true),
            _ if plots_costs_on_log_scale => ("Messages (log scale)", true),
            _ => ("Messages", false),
        };
        figure(metric, y_title, is_log)
    });
    figures.collect()
}

/// Plots a time against the number of peers, with each of the `calculated_metrics` as dashed lines and with an entry in
/// `legend`.
fn measured_and_calculated_figure(
    curves: &[(Curve<'_>, Pen)],
    metric: Metric,
    calculated_metrics: impl Iterator<Item = (Metric, Pen)>,
    legend: &mut Vec<(String, Pen)>,
) -> Figure {
    let mut chart = median_curves(curves, metric);
    for (calculated, pen) in calculated_metrics {
        let lines =
            curves.iter().map(|(it, _)| points(it, |row| (calculated.spread_of)(row).median));
        let lines = Vec::from_iter(lines.filter(|it| !it.is_empty()));
        legend.extend(lines.first().map(|_| (calculated.title.to_owned(), pen)));
        for line in lines {
            chart.add(Mark::Markers(pen), line.last().copied().into_iter().collect());
            chart.add(Mark::Dashed(pen), line);
        }
    }
    let (peers, times) = chart.values();
    let x = Axis::linear("Peers, with the writer", peers.iter().copied().fold(0.0, f64::max));
    let svg = chart.svg(
        HALF_WIDTH,
        x.with_ticks_at(peers),
        Axis::linear("ms", times.into_iter().fold(0.0, f64::max)),
    );
    Figure { title: metric.title, caption: "Dashed: calculated.".to_owned(), svg }
}

/// Plots the write latency over the course of each row's first run, and shades the periods in which a node is down.
fn latency_timeline(rows: &[&Row], pen_of: impl Fn(&Row) -> Pen) -> Figure {
    // A run is divided into short periods. Returns each period's time and its longest write latency, or `None` if a
    // write got no acknowledgement.
    let longest_waits =
        |row: &&Row| row.runs[0].plots.as_ref().map(|it| it.waits.clone()).unwrap_or_default();
    let (times, waits): (Vec<_>, Vec<_>) = rows.iter().flat_map(longest_waits).unzip();
    let x = Axis::linear("Time of issue (s)", times.into_iter().fold(0.0, f64::max));
    let y = Axis::log("ms (log scale)", &waits.into_iter().flatten().collect::<Vec<_>>());
    let (mut chart, mut shaded) = (Chart::default(), Vec::new());
    for period in rows.iter().flat_map(|row| outages(&row.conditions, x.span.end)) {
        if !shaded.contains(&period) {
            shaded.push(period);
            chart.shade(period, &y);
        }
    }
    for row in rows {
        let longest_waits = longest_waits(row);
        let acknowledged = longest_waits.iter().filter_map(|(time, wait)| Some((*time, (*wait)?)));
        chart.add(Mark::Markers(pen_of(row)), acknowledged.collect());
        let unacknowledged = longest_waits.iter().filter(|(_, wait)| wait.is_none());
        chart.add(Mark::Crosses, unacknowledged.map(|(time, _)| (*time, y.span.end)).collect());
    }
    let grey = if shaded.is_empty() { "" } else { " Grey: a node is down." };
    let caption =
        format!("The longest in each time slot of the first run.{grey} ×: not acknowledged.");
    Figure { title: "Writer's wait", caption, svg: chart.svg(FULL_WIDTH, x, y) }
}

/// Plots each curve's medians of a metric, with their ranges over the runs.
fn median_curves(curves: &[(Curve<'_>, Pen)], metric: Metric) -> Chart {
    let mut chart = Chart::default();
    for &(ref curve, pen) in curves {
        for (value, spread) in curve.iter().map(|(value, row)| (*value, (metric.spread_of)(row))) {
            let ends = [spread.min, spread.max].into_iter().flatten();
            chart.add(Mark::Line(pen), ends.map(|end| (value, end)).collect());
        }
        let medians = points(curve, |row| (metric.spread_of)(row).median);
        chart.add(Mark::Line(pen), medians.clone());
        chart.add(Mark::Markers(pen), medians);
    }
    chart
}

/// Returns the points (swept value, `number`) of a curve. Rows that lack the number are skipped.
fn points(curve: &Curve<'_>, number: impl Fn(&Row) -> Option<f64>) -> Vec<(f64, f64)> {
    curve.iter().filter_map(|(value, row)| Some((*value, number(row)?))).collect()
}
