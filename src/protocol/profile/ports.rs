//! The rate at which each node of a profile sends or receives, over all its links.

use std::num::NonZeroU64;

use super::Nodes;

/// Rates in bytes per second. `None` is unlimited.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ports {
    pub(super) default: Option<NonZeroU64>,
    pub(super) named: Vec<(Nodes, Option<NonZeroU64>)>,
}

impl Ports {
    /// Returns a node's rate. A TOML table has no order, so a node that is named twice gets the lower rate.
    pub(crate) fn rate(&self, node: usize) -> Option<NonZeroU64> {
        let rates = self.named.iter().filter(|(nodes, _)| nodes.contains(node)).map(|it| it.1);
        rates.min_by_key(|rate| rate.unwrap_or(NonZeroU64::MAX)).unwrap_or(self.default)
    }

    pub(crate) fn lowest(&self) -> Option<NonZeroU64> {
        self.named.iter().filter_map(|(_, rate)| *rate).chain(self.default).min()
    }

    pub(super) fn highest_node(&self) -> Option<usize> {
        self.named.iter().filter_map(|(nodes, _)| nodes.highest_node()).max()
    }
}
