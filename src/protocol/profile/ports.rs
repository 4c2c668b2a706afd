//! The total rate at which each node of a network profile sends or receives, over all its links. A *port* is a node's
//! uplink, not a UDP port. A profile has one `Ports` for the send rates, and another for the receive rates.

use std::num::NonZeroU64;

use super::Nodes;

/// The rates of one direction, in bytes per second. `None` is unlimited.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ports {
    /// The rate of the nodes that no entry of `named` lists.
    pub(super) default: Option<NonZeroU64>,
    /// The sets of nodes that have a rate of their own.
    pub(super) named: Vec<(Nodes, Option<NonZeroU64>)>,
}

impl Ports {
    /// Returns a node's rate. A TOML table has no order, so a node that is named twice gets the lower rate.
    pub(crate) fn rate(&self, node: usize) -> Option<NonZeroU64> {
        let entries = self.named.iter().filter(|(nodes, _)| nodes.contains(node));
        let rates = entries.map(|(_, rate)| *rate);
        rates.min_by_key(|rate| rate.unwrap_or(NonZeroU64::MAX)).unwrap_or(self.default)
    }

    /// Returns the lowest rate of any entry, or `None` if all are unlimited.
    pub(crate) fn lowest(&self) -> Option<NonZeroU64> {
        self.named.iter().filter_map(|(_, rate)| *rate).chain(self.default).min()
    }

    /// Returns the highest node number that an entry names.
    pub(super) fn highest_node(&self) -> Option<usize> {
        self.named.iter().filter_map(|(nodes, _)| nodes.highest_node()).max()
    }
}
