//! Lays out the thumbnail of a network topology for the HTML report.

use std::f64::consts::TAU;

use crate::lab::results::plots::GRAPH_NODES_MAX;
use crate::lab::summary::row::Row;
use crate::protocol::profile::topology::{Topology, grid_width};

/// Node positions and edges (`x1, y1, x2, y2`) in a box of 100 by 60.
pub(super) struct Drawing {
    pub(super) nodes: Vec<(i32, i32)>,
    pub(super) edges: Vec<[i32; 4]>,
}

impl Drawing {
    /// Lays out the topology of a row, which is the runs of one configuration. Returns `None` if the row's label does
    /// not name its topology, the row has too many nodes, or its edges were not recorded.
    pub(super) fn of(row: &Row) -> Option<Self> {
        let (count, topology) = (row.nodes, row.conditions.topology);
        if !row.shows_topology || count > GRAPH_NODES_MAX {
            return None;
        }
        let edges: Vec<_> = match topology {
            Topology::Mesh => {
                (0..count).flat_map(|high| (0..high).map(move |low| (low, high))).collect()
            }
            _ => {
                row.runs[0].plots.as_ref().map(|it| it.edges.clone()).filter(|it| !it.is_empty())?
            }
        };
        let nodes: Vec<_> = (0..count).map(|node| position(topology, node, count)).collect();
        let nodes: Vec<_> =
            nodes.iter().map(|(x, y)| ((x * 100.0) as i32, (y * 60.0) as i32)).collect();
        let line = |(from, to): &(usize, usize)| {
            let (&(x1, y1), &(x2, y2)) = (nodes.get(*from)?, nodes.get(*to)?);
            Some([x1, y1, x2, y2])
        };
        Some(Self { edges: edges.iter().filter_map(line).collect(), nodes })
    }
}

/// Returns a node's position in the unit square.
fn position(topology: Topology, node: usize, count: usize) -> (f64, f64) {
    // The centre of one of `parts` equal parts of the unit interval.
    let middle = |index: usize, parts: usize| (index as f64 + 0.5) / parts as f64;
    let on_circle = |index: usize, parts: usize| {
        let (sin, cos) = (TAU * index as f64 / parts as f64).sin_cos();
        // Scaled to the box of 100 by 60, both radii are 27.
        (0.5 + 0.27 * sin, 0.5 - 0.45 * cos)
    };
    let width = grid_width(count);
    match topology {
        Topology::Line => (middle(node, count), 0.5),
        Topology::Star if node == 0 => (0.5, 0.5),
        Topology::Star => on_circle(node, count - 1),
        Topology::Grid => {
            // The grid takes the middle 60 % of the width, which makes it square.
            (0.2 + 0.6 * middle(node % width, width), middle(node / width, count.div_ceil(width)))
        }
        Topology::Tree | Topology::Tree3 | Topology::Tree4 => {
            // Nodes are numbered level by level, from the root.
            let branches = topology.child_count().unwrap_or(2);
            let depth = |node: usize| (node * (branches - 1) + 1).ilog(branches);
            let level_width = branches.pow(depth(node));
            let first_of_level = (level_width - 1) / (branches - 1);
            (
                middle(node - first_of_level, level_width),
                middle(depth(node) as usize, depth(count - 1) as usize + 1),
            )
        }
        Topology::Mesh | Topology::Ring | Topology::Profile => on_circle(node, count),
    }
}
