//! Carries out the chosen faults of a run.

use std::collections::BTreeSet;

use super::point::Point;
use super::testbed::Testbed;
use crate::protocol::profile::Fault;

/// Faults, with the node numbers of the testbed.
pub(super) struct Outages(Vec<Fault>);

impl Outages {
    /// `first` is the node that the profile calls 0. Nodes that are `down` throughout stay so.
    pub(super) fn new(point: &Point, first: usize, down: &[usize]) -> Self {
        let mut nodes: Vec<_> = (0..point.configuration.nodes).collect();
        nodes.swap(0, first);
        let placed = |it: Fault| Some(Fault { node: *nodes.get(it.node)?, ..it });
        let faults = point.conditions.chosen_faults().into_iter().filter_map(placed);
        Self(faults.filter(|it| !down.contains(&it.node)).collect())
    }

    pub(super) fn spares(&self, node: usize) -> bool {
        self.0.iter().all(|fault| fault.node != node)
    }

    /// Returns after the last failure or return.
    pub(super) async fn apply(&self, bed: &impl Testbed) {
        let began = bed.now();
        let changes = |it: &Fault| [(it.start, it.node), (it.end().unwrap_or(it.start), it.node)];
        for (at, node) in self.0.iter().flat_map(changes).collect::<BTreeSet<_>>() {
            bed.sleep_until(began + at).await;
            bed.silence(node, self.0.iter().any(|it| it.node == node && it.covers(at)));
        }
    }
}
