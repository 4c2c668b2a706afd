//! One experiment, as the real, simulated and attached drivers all take it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::config::{CompareConfig, Configuration, Consistency};
use super::format::plain;
use super::layouts::Shape;
use crate::protocol::clock::Clock;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::config::VOTERS_DEFAULT;
use crate::protocol::id::NodeId;
use crate::protocol::overlay::Overlay;
use crate::protocol::profile::topology::{Graph, Topology};
use crate::text::printable;

/// One value of every axis.
#[derive(Debug, Clone)]
pub(crate) struct Point {
    /// The workload, interval and fan-out. Its lists are not used.
    pub(crate) config: CompareConfig,
    pub(crate) configuration: Configuration,
    pub(crate) clock: Clock,
    /// Present only if layouts are compared.
    pub(crate) shape: Option<Shape>,
    pub(crate) conditions: Conditions,
}

/// The axes that [`Configuration`] lacks, as JSON holds them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Conditions {
    pub(crate) topology: Topology,
    /// Replaces the loss of the profile's links.
    pub(crate) loss_percent: Option<f64>,
    /// How many nodes crash as the load begins.
    pub(crate) down: usize,
    /// K, if writes spread as rumors.
    pub(crate) rumor: Option<u8>,
    pub(crate) guarantee: Option<Guarantee>,
    /// Whether each client reads its write at another peer.
    pub(crate) reads_back: bool,
    /// The node that is absent during the load, and then catches up.
    pub(crate) joiner: Option<Joiner>,
    /// The name of a store that is measured from outside.
    pub(crate) store: Option<String>,
}

/// What a client of eventual mode waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Guarantee {
    /// The reader waits for its own write, as with `QUORUMOR.WAITFOR`.
    Session,
    /// The writer waits for a majority of the replicas, as with `WAIT`.
    Majority,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Joiner {
    /// It restarts with its data directory.
    Returning,
    New,
}

impl Point {
    pub(crate) fn new(config: &CompareConfig, configuration: &Configuration) -> Self {
        let topology = match configuration.consistency {
            Consistency::Eventual => Topology::of(&configuration.profile),
            Consistency::Strong => Topology::Mesh,
        };
        Self {
            config: config.clone(),
            configuration: configuration.clone(),
            clock: Clock::default(),
            shape: None,
            conditions: Conditions { topology, ..Conditions::default() },
        }
    }

    pub(crate) fn is_strong(&self) -> bool {
        self.configuration.consistency == Consistency::Strong
    }

    pub(super) fn layout(&self) -> Option<Layout> {
        self.shape.and_then(Shape::layout)
    }

    /// The nodes that form the cluster. A new one comes on top.
    pub(super) fn founders(&self) -> usize {
        self.configuration.nodes - usize::from(self.conditions.joiner == Some(Joiner::New))
    }

    pub(super) fn voters(&self) -> usize {
        self.founders().min(VOTERS_DEFAULT)
    }

    pub(super) fn graph(&self) -> Option<Graph> {
        self.conditions.topology.graph(self.configuration.nodes, &self.configuration.profile)
    }

    /// The overlay for the nodes with these `ids`, by number.
    pub(super) fn overlay(&self, ids: Arc<[NodeId]>) -> Overlay {
        let (graph, rumor) = (self.graph().map(Arc::new), self.conditions.rumor);
        Overlay { graph, ids, rumor, keeps_arrivals: !self.is_strong() }
    }

    /// Whether it is correct to leave writes unacknowledged: they need other nodes, and some are out of reach.
    pub(super) fn may_refuse(&self) -> bool {
        let is_cut =
            self.configuration.profile.first_cut().is_some_and(|at| at < self.config.issuing());
        let Conditions { down, joiner, guarantee, .. } = self.conditions;
        (self.is_strong() || self.layout().is_some() || guarantee == Some(Guarantee::Majority))
            && (is_cut || down > 0 || joiner.is_some())
    }

    /// A rough estimate of one run on two cores.
    pub(crate) fn expected_duration(&self) -> Duration {
        let (nodes, writes) = (self.configuration.nodes as f64, self.config.writes as f64);
        let seconds = match self.config.simulate {
            true => nodes * (writes * 1e-5 + nodes * 5e-5),
            false => self.config.issuing().as_secs_f64() + 0.6 + nodes * (0.04 + nodes * 0.005),
        };
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conditions { topology, loss_percent, down, rumor, guarantee, joiner, store, .. } =
            &self.conditions;
        if let Some(store) = store {
            return f.write_str(&printable(store));
        }
        let more = [
            guarantee.map(|it| it.to_string()),
            rumor.map(|k| format!("rumor:{k}")),
            (*topology != Topology::Mesh).then(|| topology.to_string()),
            loss_percent.map(|loss| format!("{} % loss", plain(loss))),
            (*down > 0).then(|| format!("{down} down")),
            joiner.map(|it| it.to_string()),
            self.shape.map(|shape| shape.to_string()),
        ];
        write!(f, "{}", self.configuration)?;
        more.iter().flatten().try_for_each(|part| write!(f, ", {part}"))
    }
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Session { "session" } else { "majority" })
    }
}

impl fmt::Display for Joiner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::New { "new node" } else { "returning node" })
    }
}
