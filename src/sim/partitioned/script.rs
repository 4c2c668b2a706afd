//! The description of one simulated run of a partitioned cluster, as plain data.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Durability;
use crate::protocol::profile::Link;
use crate::sim::plan::{Act, Plan, Settings, Wires};

/// A run. Its times count from the start of the clients' load.
#[derive(Clone, Debug)]
pub(super) struct Script {
    /// The links, joins and faults. Its `nodes` includes those that join later.
    pub(super) plan: Plan,
    pub(super) layout: Layout,
    /// The operator's goals, each with the time at which it is given.
    pub(super) orders: Vec<(Duration, OperatorOrder)>,
    /// The probability that one of a shard's nodes crashes right after a move of that shard has advanced.
    pub(super) move_crash_probability: f64,
    /// Whether the load and the faults begin before the cluster has formed.
    pub(super) starts_unformed: bool,
}

/// A goal for the simulated operator. A plan's `Act` is a single event, whereas reaching a goal may take many commands.
#[derive(Clone, Copy, Debug)]
pub(super) enum OperatorOrder {
    /// Drains a node and then stops it.
    Leave(usize),
    /// Retires a node that may return.
    Retire(usize),
    /// Retires a node that is lost with its disk at this instant.
    Destroy(usize),
    Switch(Mode),
}

impl Script {
    /// A run with default settings in which nothing happens.
    pub(super) fn new(name: &str, seed: u64, nodes: usize, layout: Layout, link: Link) -> Self {
        let settings =
            Settings { roster: true, durability: Durability::Interval, ..Settings::default() };
        let plan = Plan::without_acts(name, seed, nodes, settings, Wires::Uniform(Arc::new(link)));
        // Even seeds keep no backlog, so that a retired member has to resync when it returns.
        let backlog_size = seed.is_multiple_of(2).then_some(0);
        let plan = Plan { layout: Some(layout), has_startup: true, backlog_size, ..plan };
        Self {
            plan,
            layout,
            orders: Vec::new(),
            move_crash_probability: 0.0,
            starts_unformed: false,
        }
    }

    /// Whether only joins, leaves and switches happen. A join is an `Act::Restart` of a node that has never run.
    pub(super) fn is_fault_free(&self) -> bool {
        self.move_crash_probability == 0.0
            && !self.starts_unformed
            && self.plan.acts.iter().all(|(_, act)| matches!(act, Act::Restart(_)))
            && self
                .orders
                .iter()
                .all(|(_, it)| matches!(it, OperatorOrder::Leave(_) | OperatorOrder::Switch(_)))
    }
}
