//! The page of `compare --peak`: throughput over nodes or threads, with a chart for each workload.

use askama::Template;

use super::Figure;
use super::axis::Axis;
use super::chart::{Chart, HALF, Mark, Pen, THIRD};
use crate::lab::run::peak::PROBES;
use crate::lab::summary::peak::{COLUMNS, Report, Row};
use crate::lab::summary::row::split_by;
use crate::lab::summary::sentence::peak::varies;
use crate::text::counted;

#[derive(Template)]
#[template(path = "peak.html", config = "src/lab/output/html/askama.toml")]
struct Page<'a> {
    title: &'static str,
    report: &'a Report,
    keys: Vec<(String, Pen)>,
    figures: Vec<Figure>,
    loads: Vec<&'a [Row]>,
}

pub(crate) fn render(report: &Report) -> String {
    let rows = report.rows();
    let (has_nodes, has_threads) = (varies(&rows, |it| it.nodes), varies(&rows, |it| it.threads));
    let (title, axis, position): (_, _, fn(&Row) -> usize) = match (has_nodes, has_threads) {
        (true, _) => ("Do more nodes serve more requests?", "Nodes", |it| it.setup.nodes),
        (_, true) => ("Do more threads serve more requests?", "Threads", |it| it.setup.threads),
        _ => ("How many requests does the cluster serve?", "Nodes", |it| it.setup.nodes),
    };
    let series = split_by(&rows, |Row { setup, .. }| {
        let threads =
            (has_nodes && has_threads).then(|| format!(", {}", counted(setup.threads, "thread")));
        format!("{}, {}{}", setup.layout, setup.consistency, threads.unwrap_or_default())
    });
    let workloads = split_by(&rows, |it| it.setup.workload.to_string());
    let size = if workloads.len() == 3 { THIRD } else { HALF };
    let figures = workloads.iter().map(|(_, own)| {
        let (workload, mut chart) = (own[0].setup.workload, Chart::default());
        for ((_, rows), pen) in series.iter().zip((0..).map(Pen)) {
            let points = |rate: fn(&Row) -> Option<f64>| {
                let rows = rows.iter().filter(|it| it.setup.workload == workload);
                Vec::from_iter(rows.filter_map(|it| Some((position(it) as f64, rate(it)? / 1e3))))
            };
            let (measured, projected) =
                (points(|it| it.measured.median), points(|it| it.projected.median));
            chart.add(Mark::Line(pen), measured.clone());
            chart.add(Mark::Dashed(pen), projected.clone());
            chart.add(Mark::Outlines(pen), projected);
            chart.add(Mark::Markers(pen), measured);
        }
        let (positions, rates) = chart.values();
        let most = |values: &[f64]| values.iter().copied().fold(0.0, f64::max);
        let x = Axis::linear(axis, most(&positions)).ticked_at(positions);
        let projected = if report.has_projection() { " Dashed and hollow: projected." } else { "" };
        Figure {
            title: if workload.read_share() < 1.0 { "Reads and writes" } else { "Reads" },
            caption: format!(
                "{workload}, {:.0} % reads. Solid: measured.{projected}",
                100.0 * workload.read_share()
            ),
            svg: chart.svg(size, x, Axis::linear("Thousand ops/s", most(&rates))),
        }
    });
    let keys = series.iter().map(|it| it.0.clone()).zip((0..).map(Pen)).collect();
    let loads = rows.chunk_by(Row::has_same_load).collect();
    Page { title, report, keys, figures: figures.collect(), loads }.to_string()
}
