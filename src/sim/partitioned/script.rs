//! What one run consists of, as plain data.

use std::sync::Arc;
use std::time::Duration;

use super::defect::Defect;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::config::Durability;
use crate::protocol::operation::Mode;
use crate::protocol::profile::Link;
use crate::sim::plan::{DETECTION_DEFAULT, Delivery, Plan, Settings, Wires};

/// A run. Its times count from the start of the load.
#[derive(Clone, Debug)]
pub(super) struct Script {
    /// The links and the end of the faults. Its `nodes` includes those that join later; it has no acts.
    pub(super) plan: Plan,
    pub(super) setup: Setup,
    pub(super) acts: Vec<(Duration, Act)>,
    /// The probability that a change of a moving shard is followed by a crash of one of its nodes.
    pub(super) move_crashes: f64,
    /// Whether the load and the faults begin before the cluster has formed.
    pub(super) starts_unformed: bool,
}

/// What all nodes are started with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) layout: Layout,
    /// How many nodes start together.
    pub(super) founders: usize,
    pub(super) settings: Settings,
    /// `--consistency`.
    pub(super) flag: Option<Mode>,
    /// The longest that a sync takes.
    pub(super) sync_time_max: Duration,
    pub(super) defect: Option<Defect>,
}

/// What happens to the cluster from outside. Nodes are numbered from 0.
#[derive(Clone, Debug)]
pub(super) enum Act {
    /// A node starts, for the first time or after a crash.
    Start(usize),
    Crash(usize),
    /// A node handles nothing for a while; its links stay.
    Freeze(usize, Duration),
    /// These nodes lose their links to all others.
    Isolate(Vec<usize>),
    /// Two nodes lose their link.
    Cut(usize, usize),
    Heal,
    /// The operator drains a node and then stops it.
    Leave(usize),
    /// The operator retires a node that may return.
    Retire(usize),
    /// A node is lost with its disk, and the operator retires it.
    Destroy(usize),
    Switch(Mode),
}

impl Script {
    /// A run with default settings in which nothing happens.
    pub(super) fn new(name: &str, seed: u64, nodes: usize, layout: Layout, link: Link) -> Self {
        let settings =
            Settings { roster: true, durability: Durability::Interval, ..Settings::default() };
        let plan = Plan {
            name: name.to_owned(),
            seed,
            nodes,
            settings,
            wires: Wires::Uniform(Arc::new(link)),
            delivery: Delivery::Reliable,
            detection: DETECTION_DEFAULT,
            encode: true,
            warm_up: Duration::ZERO,
            acts: Vec::new(),
            turns: Vec::new(),
            faults_end: Duration::ZERO,
        };
        let sync_time_max = Duration::from_millis(3);
        let setup =
            Setup { layout, founders: nodes, settings, flag: None, sync_time_max, defect: None };
        Self { plan, setup, acts: Vec::new(), move_crashes: 0.0, starts_unformed: false }
    }

    /// How many nodes all others are given with `--peer`. With faults during the bootstrap, two seeds on
    /// different sides of a cut could each start a cluster.
    pub(super) fn seeds(&self) -> usize {
        if self.starts_unformed { 1 } else { self.setup.founders }
    }

    /// Whether only joins, leaves and switches happen.
    pub(super) fn is_fault_free(&self) -> bool {
        let is_planned = |act: &Act| matches!(act, Act::Start(_) | Act::Leave(_) | Act::Switch(_));
        self.move_crashes == 0.0
            && !self.starts_unformed
            && self.acts.iter().all(|(_, act)| is_planned(act))
    }

    pub(super) fn is_always_strong(&self) -> bool {
        self.setup.flag == Some(Mode::Strong)
            && !self.acts.iter().any(|(_, act)| matches!(act, Act::Switch(_)))
    }
}

impl Setup {
    pub(super) fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }
}
