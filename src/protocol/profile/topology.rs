//! Gossip topologies for experiments: which nodes gossip with each other. Links exist between all nodes whatever the
//! topology.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Profile;

/// The shape of a [`Graph`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Topology {
    /// Every node gossips with every other.
    #[default]
    Mesh,
    Line,
    Ring,
    /// Node 0 is the centre.
    Star,
    /// As square as the size allows.
    Grid,
    /// Binary, with node 0 as its root.
    Tree,
    /// The `edges` of the profile.
    Profile,
    /// Trees with 3 and 4 children for each node.
    Tree3,
    Tree4,
}

/// The accepted names. Each topology is displayed with its first name. `tree2` and `total` are Maelstrom's names.
const NAMES: [(&str, Topology); 11] = [
    ("mesh", Topology::Mesh),
    ("line", Topology::Line),
    ("ring", Topology::Ring),
    ("star", Topology::Star),
    ("grid", Topology::Grid),
    ("tree", Topology::Tree),
    ("tree2", Topology::Tree),
    ("tree3", Topology::Tree3),
    ("tree4", Topology::Tree4),
    ("total", Topology::Mesh),
    ("profile", Topology::Profile),
];

/// The neighbours of each node, by number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Graph {
    pub(crate) topology: Topology,
    neighbours: Vec<Vec<usize>>,
}

impl Topology {
    /// Returns the default topology of `profile`.
    pub(crate) fn of(profile: &Profile) -> Self {
        if profile.edges.is_empty() { Self::Mesh } else { Self::Profile }
    }

    /// How many children a node has, if this is a tree.
    pub(crate) fn child_count(self) -> Option<usize> {
        match self {
            Self::Tree => Some(2),
            Self::Tree3 => Some(3),
            Self::Tree4 => Some(4),
            _ => None,
        }
    }

    /// Builds the graph for this many nodes. Returns `None` for the mesh.
    pub(crate) fn graph(self, nodes: usize, profile: &Profile) -> Option<Graph> {
        let width = grid_width(nodes);
        // Whether two nodes are neighbours, given their numbers in ascending order.
        let is_edge = |low: usize, high: usize| match self {
            Self::Mesh => true,
            Self::Line => low + 1 == high,
            Self::Ring => low + 1 == high || high - low == nodes - 1,
            Self::Star => low == 0,
            Self::Grid => {
                let is_below = low + width == high;
                let is_next_in_row = low + 1 == high && !high.is_multiple_of(width);
                is_below || is_next_in_row
            }
            Self::Tree | Self::Tree3 | Self::Tree4 => {
                // Nodes are numbered level by level, as in a heap, so this tests whether `low` is the parent.
                self.child_count().is_some_and(|children| low == (high - 1) / children)
            }
            Self::Profile => profile.edges.iter().any(|ends| ends.contains(low, high)),
        };
        let neighbours = |node: usize| {
            (0..nodes)
                .filter(|other| *other != node && is_edge(node.min(*other), node.max(*other)))
                .collect()
        };
        (self != Self::Mesh)
            .then(|| Graph { topology: self, neighbours: (0..nodes).map(neighbours).collect() })
    }

    /// Rejects a disconnected graph, in which some node would never get a write, and an edge to a node that does not
    /// exist.
    pub(crate) fn check(self, nodes: usize, profile: &Profile) -> Result<(), String> {
        // A profile may be run with fewer nodes than it is written for.
        let size = nodes.max(profile.nodes.unwrap_or(0));
        let highest_node = profile.edges.iter().filter_map(|ends| ends.highest_node()).max();
        if let Some(node) = highest_node.filter(|node| self == Self::Profile && *node >= size) {
            return Err(format!(
                "the profile {:?} has an edge to node {node}, but the nodes are 0 to {}: correct its `edges`, or \
                 set its `nodes`",
                profile.name(),
                size - 1
            ));
        }
        let hops = self.graph(nodes, profile).map(|graph| graph.hops(0)).unwrap_or_default();
        hops.iter().position(Option::is_none).map_or(Ok(()), |node| {
            Err(format!(
                "the edges of the profile {:?} do not connect node {node} with node 0: add to its `edges`, or \
                 change --nodes or --topology",
                profile.name()
            ))
        })
    }
}

/// Returns the number of nodes in a row of the grid.
pub(crate) fn grid_width(nodes: usize) -> usize {
    nodes.saturating_sub(1).isqrt() + 1
}

impl Graph {
    pub(crate) fn neighbours(&self, node: usize) -> &[usize] {
        self.neighbours.get(node).map_or(&[], Vec::as_slice)
    }

    /// Iterates over the edges, each in one direction only.
    pub(crate) fn edges(&self) -> impl Iterator<Item = (usize, usize)> {
        (0..).zip(&self.neighbours).flat_map(|(low, neighbours)| {
            neighbours.iter().filter(move |high| **high > low).map(move |high| (low, *high))
        })
    }

    /// Returns the length of the shortest path from one node to each, or `None` for a node that it cannot reach.
    pub(crate) fn hops(&self, from: usize) -> Vec<Option<usize>> {
        let (mut hops, mut queue) =
            (vec![None; self.neighbours.len()], VecDeque::from([(from, 0)]));
        while let Some((node, count)) = queue.pop_front() {
            if let Some(unseen @ None) = hops.get_mut(node) {
                *unseen = Some(count);
                queue.extend(self.neighbours(node).iter().map(|next| (*next, count + 1)));
            }
        }
        hops
    }
}

impl FromStr for Topology {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(text.trim()));
        let names = || NAMES.map(|(name, _)| name).join(", ");
        found
            .map(|(_, topology)| *topology)
            .ok_or_else(|| format!("{text:?} is not a topology: expected {}", names()))
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first_entry = NAMES.iter().find(|(_, topology)| topology == self);
        f.write_str(first_entry.map_or("", |(name, _)| *name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shape_is_connected_and_has_its_diameter() {
        let profile =
            Profile::parse("p", "description = ''\nedges = [[0, '1-3'], [3, '4-']]").unwrap();
        for (name, edges, diameter) in [
            ("line", 8, 8),
            ("ring", 9, 4),
            ("star", 8, 2),
            ("grid", 12, 4),
            ("tree", 8, 5),
            ("tree2", 8, 5),
            ("tree3", 8, 4),
            ("tree4", 8, 3),
            ("profile", 8, 3),
        ] {
            let topology: Topology = name.parse().unwrap();
            let graph = topology.graph(9, &profile).unwrap();
            let longest = (0..9).flat_map(|from| graph.hops(from)).max().unwrap();
            assert_eq!((graph.edges().count(), longest), (edges, Some(diameter)), "{name}");
            let least = if topology == Topology::Profile { 5 } else { 1 };
            (least..40).for_each(|nodes| topology.check(nodes, &profile).unwrap());
        }
        let disconnected = Profile::parse("p", "description = ''\nedges = [[0, 1]]").unwrap();
        assert!(
            Topology::of(&disconnected).check(3, &disconnected).unwrap_err().contains("node 2")
        );
    }
}
