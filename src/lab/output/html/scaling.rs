//! The HTML charts of `compare --peak`: throughput against the number of nodes or threads, one chart for each workload.
//!
//! Each series has two curves. The *measured* rate is that of this machine, whose cores all nodes share. The
//! *projected* rate is extrapolated to a machine per node and a core per thread.

use super::Figure;
use super::answer::Answer;
use super::axis::Axis;
use super::chart::{Chart, HALF_WIDTH, Mark, Pen, THIRD_WIDTH};
use crate::lab::questions::throughput;
use crate::lab::summary::peak::{Report, Row};
use crate::lab::summary::row::split_by;
use crate::text::counted;

const NOTE: &str = "Nodes are processes on loopback, in memory. Replicated: every node holds every key. Partitioned: \
    one copy of each shard. Clients send each request to a random replica of its key, and some keys are much busier \
    than others. The projection leaves out the network, disks and waits for locks.";

impl Answer {
    /// Builds the answer to the question that fits the report, with its charts.
    pub(super) fn of_peak(report: &Report) -> Self {
        let rows = report.rows();
        let (question, text) = throughput::choose_and_answer(report, &rows);
        let (x_title, x_value) = question.axis;
        // A series is the rows that differ only in their workload and their value on the x axis.
        let series = split_by(&rows, |Row { setup, .. }| {
            let other_size = match x_title {
                "Nodes" => counted(setup.threads, "thread"),
                _ => counted(setup.nodes, "node"),
            };
            format!("{}, {}, {other_size}", setup.layout, setup.consistency)
        });
        let workloads = split_by(&rows, |it| it.setup.workload.to_string());
        let size = if workloads.len() == 3 { THIRD_WIDTH } else { HALF_WIDTH };
        let figures = workloads.iter().map(|(_, workload_rows)| {
            let (workload, mut chart) = (workload_rows[0].setup.workload, Chart::default());
            for ((_, rows), pen) in series.iter().zip((0..).map(Pen)) {
                let points = |rate: fn(&Row) -> Option<f64>| {
                    let of_workload = rows.iter().filter(|row| row.setup.workload == workload);
                    // Rates are plotted in thousands.
                    Vec::from_iter(
                        of_workload
                            .filter_map(|row| Some((x_value(&row.setup) as f64, rate(row)? / 1e3))),
                    )
                };
                let (measured, projected) =
                    (points(|it| it.measured.median), points(|it| it.projected.median));
                chart.add(Mark::Line(pen), measured.clone());
                chart.add(Mark::Dashed(pen), projected.clone());
                chart.add(Mark::HollowMarkers(pen), projected);
                chart.add(Mark::Markers(pen), measured);
            }
            let (positions, rates) = chart.values();
            let max_of = |values: &[f64]| values.iter().copied().fold(0.0, f64::max);
            let x = Axis::linear(x_title, max_of(&positions)).with_ticks_at(positions);
            let projected =
                if report.has_projection() { " Dashed and hollow: projected." } else { "" };
            Figure {
                title: if workload.read_share() < 1.0 { "Reads and writes" } else { "Reads" },
                caption: format!(
                    "{workload}, {:.0} % reads. Solid: measured.{projected}",
                    100.0 * workload.read_share()
                ),
                svg: chart.svg(size, x, Axis::linear("Thousand ops/s", max_of(&rates))),
            }
        });
        let legend = series.iter().map(|(label, _)| label.clone()).zip((0..).map(Pen)).collect();
        let (title, note) = (question.title.to_owned(), NOTE.to_owned());
        let set_up = format!(
            "Set-up: in-memory nodes on one machine with {}, whose clients send as fast as they get replies.",
            counted(report.cores, "core")
        );
        Self {
            title,
            text,
            set_up,
            note,
            keys: legend,
            figures: figures.collect(),
            ..Self::default()
        }
    }
}
