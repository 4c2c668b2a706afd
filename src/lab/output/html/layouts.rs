//! The part of the HTML report that compares *layouts* (replicated, partitioned, or both): placement diagrams, tables
//! and availability charts. The template `layouts.html` renders it.
//!
//! A `Panel` is the table of one mode, with a column for each layout. A column holds the layout's `Row` (its runs) and
//! its `Footprint` (its costs and fault tolerance). A footprint's `shape` is the numbers of shards and replicas.

use super::axis::{Axis, tick};
use super::chart::{Chart, HALF_WIDTH, Mark, Pen};
use super::{Figure, Series};
use crate::lab::results::availability::Availability;
use crate::lab::summary::panel::Panel;
use crate::lab::summary::row::{Row, split_by};

/// The diagrams and tables of one network profile and cluster size.
pub(super) struct LayoutComparison<'a> {
    pub(super) title: String,
    pub(super) maps: Vec<PlacementMap>,
    pub(super) modes: Vec<ModePanel<'a>>,
}

/// One mode's table and chart.
pub(super) struct ModePanel<'a> {
    pub(super) name: String,
    pub(super) panel: Panel<'a>,
    /// The legend: the name and pen of each column.
    pub(super) keys: Vec<(String, Pen)>,
    pub(super) figure: Option<Figure>,
}

/// A placement diagram: a grid with a row per node and a column per shard.
pub(super) struct PlacementMap {
    pub(super) name: String,
    pub(super) pen: Pen,
    pub(super) shards: usize,
    pub(super) nodes: usize,
    /// The shard and node of each replica.
    pub(super) replicas: Vec<(u16, usize)>,
}

/// Groups the rows that compare layouts by network profile and cluster size. `title_prefix` is empty unless the page
/// shows two comparisons, and `series` supplies each row's pen (colour and marker).
pub(super) fn by_profile_and_size<'a>(
    title_prefix: &str,
    rows: &'a [Row],
    series: &[Series<'_>],
) -> Vec<LayoutComparison<'a>> {
    let pen_of = |row: &Row| {
        series.iter().find(|one| std::ptr::eq(one.row, row)).map_or(Pen::BLACK, |one| one.pen)
    };
    let mode_panel = |panel: Panel<'a>| {
        let keys: Vec<_> = panel
            .columns
            .iter()
            .map(|(row, footprint)| (footprint.shape.to_string(), pen_of(row)))
            .collect();
        let figure = availability_figure(&panel, &keys);
        let (first_row, _) = panel.columns[0];
        ModePanel { name: first_row.label_without_layout(None), panel, keys, figure }
    };
    let to_comparison = |(name, panels): (String, Vec<Panel<'a>>)| LayoutComparison {
        title: format!("{title_prefix}{name}"),
        maps: panels[0]
            .columns
            .iter()
            .filter_map(|(row, _)| placement_map(row, pen_of(row)))
            .collect(),
        modes: panels.into_iter().map(&mode_panel).collect(),
    };
    split_by(Panel::all(rows), Panel::profile_and_size).into_iter().map(to_comparison).collect()
}

/// Returns the placement of the row's first run.
fn placement_map(row: &Row, pen: Pen) -> Option<PlacementMap> {
    let footprint = row.runs[0].layout.as_ref()?;
    let replicas = footprint.placement.iter();
    let replicas = replicas.flat_map(|it| it.replicas.iter().map(|node| (it.shard, *node)));
    Some(PlacementMap {
        name: footprint.shape.to_string(),
        pen,
        shards: footprint.shape.shards,
        nodes: row.nodes,
        replicas: replicas.collect(),
    })
}

/// Plots the share of keys that each layout still serves against the number of failed nodes. Returns `None` if no key
/// was written.
fn availability_figure(panel: &Panel<'_>, legend: &[(String, Pen)]) -> Option<Figure> {
    let mut chart = Chart::default();
    for ((_, footprint), (_, pen)) in panel.columns.iter().zip(legend) {
        let curve = |share: fn(&Availability) -> f64| {
            let points = footprint.availability.iter().map(|it| (it.failures as f64, share(it)));
            std::iter::once((0.0, 100.0)).chain(points).collect::<Vec<_>>()
        };
        chart.add(Mark::Dashed(*pen), curve(|it| it.worst_percent));
        chart.add(Mark::Line(*pen), curve(|it| it.mean_percent));
        chart.add(Mark::Markers(*pen), curve(|it| it.mean_percent));
    }
    let (failures, _) = chart.values();
    let failures_max = failures.into_iter().reduce(f64::max).filter(|it| *it > 0.0)?;
    let mut x = Axis::linear("Nodes that fail at once", failures_max);
    // Failures are whole numbers, so a short axis gets one tick for each.
    if failures_max <= 10.0 {
        x.ticks = (0..=failures_max as u32).map(f64::from).map(tick).collect();
    }
    let (first_row, _) = panel.columns[0];
    let rule = if first_row.is_strong() {
        "A shard needs a majority of its voters."
    } else {
        "A shard needs one live replica."
    };
    Some(Figure {
        title: "Keys available after failures",
        caption: format!(
            "{rule} Solid: mean over all sets of failed nodes. Dashed: the worst set."
        ),
        svg: chart.svg(HALF_WIDTH, x, Axis::linear("Keys available (%)", 100.0)),
    })
}
