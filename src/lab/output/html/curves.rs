//! The HTML report's figures that compare configurations: latency distributions, stale reads, and convergence time
//! against cluster size and traffic.
//!
//! A `Series` is the runs of one configuration (its `row`), with a label and a `Pen` (colour and marker). A write is
//! *issued* when its client sends it. Each figure's function returns `None` if there is nothing to plot.

use super::axis::Axis;
use super::chart::{Chart, HALF_WIDTH, Mark, Pen};
use super::{Figure, Series};
use crate::lab::results::statistics::Percentiles;
use crate::lab::summary::distributions;
use crate::lab::summary::row::split_by;

const SINCE_ISSUE_TITLE: &str = "Time since issue (ms, log scale)";
pub(super) const TO_ALL_TITLE: &str = "Issue to all (ms, log scale)";

/// The distribution of the time to acknowledgement.
pub(super) fn ack_latency(all_series: &[&Series<'_>]) -> Option<Figure> {
    let mut chart = Chart::default();
    for series in all_series {
        add_curve(&mut chart, series.pen, distributions::acknowledged(series.row));
    }
    Some(Figure {
        title: "How long the writer waits",
        caption: "Further left is faster. A curve that ends below 100 % has writes that were never acknowledged.".into(),
        svg: percent_over_time_svg(&chart, SINCE_ISSUE_TITLE, "Writes acknowledged (%)")?,
    })
}

/// The distribution of the time from a write's issue until all nodes have it.
pub(super) fn convergence_time(all_series: &[&Series<'_>]) -> Option<Figure> {
    let mut chart = Chart::default();
    for series in all_series {
        add_curve(&mut chart, series.pen, distributions::converged(series.row));
    }
    Some(Figure {
        title: "How long until every node has the write",
        caption: "Refused and unfinished writes keep a curve below 100 %.".into(),
        svg: percent_over_time_svg(&chart, SINCE_ISSUE_TITLE, "Writes on every node (%)")?,
    })
}

/// The share of peers reached over time. Where the theory of epidemics applies, its prediction is drawn too, once for
/// each distinct model.
pub(super) fn peers_reached(all_series: &[&Series<'_>]) -> Option<Figure> {
    let (mut chart, mut drawn_models) = (Chart::default(), Vec::new());
    for series in all_series {
        let curve = distributions::reached(series.row);
        let run = &series.row.runs[0];
        let undrawn_model = series.row.runs[0].epidemic_model().filter(|model| {
            model.nodes > 1
                && !curve.is_empty()
                && !drawn_models.contains(&(*model, run.interval_ms))
        });
        add_curve(&mut chart, series.pen, curve);
        if let Some(model) = undrawn_model {
            drawn_models.push((model, run.interval_ms));
            let percentiles = model.arrival_percentiles(run.seed);
            let points = percentiles
                .iter()
                .zip(1..)
                .map(|(rounds, percent)| (rounds * run.interval_ms, f64::from(percent)));
            chart.add(Mark::Dashed(Pen::BLACK), points.collect());
        }
    }
    let theory = if drawn_models.is_empty() {
        "The epidemic model applies only to rounds alone, in an undisturbed mesh."
    } else {
        "Dashed: the epidemic model of rounds alone."
    };
    Some(Figure {
        title: "How a write spreads",
        caption: format!("Mean over acknowledged writes. {theory}"),
        svg: percent_over_time_svg(&chart, SINCE_ISSUE_TITLE, "Other peers reached (%)")?,
    })
}

/// The probability of a stale read, averaged over runs.
pub(super) fn stale_reads(all_series: &[&Series<'_>]) -> Option<Figure> {
    let mut chart = Chart::default();
    for series in all_series {
        add_curve(&mut chart, series.pen, distributions::stale(series.row));
    }
    Some(Figure {
        title: "How likely a read is stale",
        caption: "The share of reads at another peer that miss the write, by when the read starts."
            .into(),
        svg: percent_over_time_svg(
            &chart,
            "Time since acknowledgement (ms, log scale)",
            "Stale reads (%)",
        )?,
    })
}

/// Convergence against cluster size, if there are several sizes.
pub(super) fn convergence_by_size(all_series: &[&Series<'_>]) -> Option<Figure> {
    let mut chart = Chart::default();
    for (_, mut series_by_size) in split_by(all_series, |series| series.label.clone()) {
        series_by_size.sort_by_key(|series| series.row.nodes);
        let points = |pick: fn(Percentiles) -> Option<f64>| -> Vec<_> {
            series_by_size
                .iter()
                .filter_map(|Series { row, .. }| {
                    Some((row.nodes as f64, pick(row.issue_to_all_ms)?))
                })
                .collect()
        };
        chart.add(Mark::Dashed(series_by_size[0].pen), points(|it| it.p99.median));
        chart.add(Mark::Line(series_by_size[0].pen), points(|it| it.p50.median));
        chart.add(Mark::Markers(series_by_size[0].pen), points(|it| it.p50.median));
    }
    let (sizes, times) = chart.values();
    let has_several_sizes = sizes.iter().any(|size| *size != sizes[0]);
    let x = Axis::log("Cluster size (nodes, log scale)", &sizes).with_ticks_at(sizes);
    has_several_sizes.then(|| Figure {
        title: "Convergence against cluster size",
        caption: "Solid: median. Dashed: 99th percentile.".into(),
        svg: chart.svg(HALF_WIDTH, x, Axis::log(TO_ALL_TITLE, &times)),
    })
}

/// Convergence against traffic, if there is something to compare.
pub(super) fn convergence_by_traffic(all_series: &[&Series<'_>]) -> Option<Figure> {
    let mut chart = Chart::default();
    for series in all_series.iter().filter(|series| series.row.complete) {
        let (bytes, time) = (series.row.pooled_bytes().median, series.row.issue_to_all_ms);
        let (median, p99) = (bytes.zip(time.p50.median), bytes.zip(time.p99.median));
        chart.add(Mark::Line(series.pen), median.into_iter().chain(p99).collect());
        chart.add(Mark::Markers(series.pen), median.into_iter().collect());
    }
    let (bytes, times) = chart.values();
    let x = Axis::linear(
        "Traffic of all nodes (bytes per write)",
        1.1 * bytes.into_iter().reduce(f64::max)?,
    );
    (all_series.len() > 1).then(|| Figure {
        title: "Convergence against traffic",
        caption: "Complete rows; lower left is better. Each line runs from the median up to p99."
            .into(),
        svg: chart.svg(HALF_WIDTH, x, Axis::log(TO_ALL_TITLE, &times)),
    })
}

/// Renders percentages over a logarithmic time axis as SVG.
fn percent_over_time_svg(
    chart: &Chart,
    x_title: &'static str,
    y_title: &'static str,
) -> Option<String> {
    (!chart.is_empty()).then(|| {
        chart.svg(HALF_WIDTH, Axis::log(x_title, &chart.values().0), Axis::linear(y_title, 100.0))
    })
}

/// Adds a line with a few markers, staggered so that equal curves both stay visible.
fn add_curve(chart: &mut Chart, pen: Pen, points: Vec<(f64, f64)>) {
    let marker_spacing = (points.len() / 4).max(1);
    // The 7 colours start their markers at 1, 3, 5, 7, 2, 4 and 6 eighths of the spacing.
    let offset = marker_spacing * (1 + pen.0 * 2 % 7) / 8;
    let markers = points.iter().copied().skip(offset).step_by(marker_spacing).collect();
    chart.add(Mark::Line(pen), points);
    chart.add(Mark::Markers(pen), markers);
}
