//! A *point*: the full description of one experiment, with one value for each parameter of a comparison. The drivers
//! for real, simulated and attached (already running) clusters all take it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::format::plain;
use crate::lab::plan::config::{CompareConfig, Configuration, Consistency};
use crate::lab::plan::mix::Mix;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::plan::shape::Shape;
use crate::protocol::clock::Clock;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::config::VOTERS_DEFAULT;
use crate::protocol::id::NodeId;
use crate::protocol::overlay::Overlay;
use crate::protocol::profile::Fault;
use crate::protocol::profile::topology::{Graph, Topology};
use crate::text::printable;

/// The profile name that stands for an attached cluster's own network.
pub(in crate::lab) const ATTACHED: &str = "attached";

/// One experiment: a value for every axis.
#[derive(Debug, Clone)]
pub(crate) struct Point {
    /// The workload, interval and fan-out. Its lists of modes, strategies and links are not used.
    pub(crate) config: CompareConfig,
    pub(crate) configuration: Configuration,
    pub(crate) clock: Clock,
    /// Present only if layouts are compared.
    pub(crate) shape: Option<Shape>,
    pub(crate) conditions: Conditions,
    /// Whether each write has its own key. Some experiments need that, because an overwritten write need not spread or
    /// be fetched by a joiner.
    pub(in crate::lab) has_distinct_keys: bool,
    /// Whether an extra node was added to serve as a non-voter.
    pub(in crate::lab) has_non_voter: bool,
    /// Whether the last node joins after the others have formed the cluster, and so does not vote.
    pub(in crate::lab) has_late_joiner: bool,
    /// Whether a node that is going to fail has clients until it does. In an attached run, the user causes the failure.
    pub(in crate::lab) keeps_clients: bool,
    /// The number of Zipf ranks that a YCSB workload hashes onto its keys.
    pub(in crate::lab) zipf_ranks: Option<f64>,
}

/// The parameters that [`Configuration`] lacks, in the form that the JSON report stores.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Conditions {
    pub(crate) topology: Topology,
    /// Replaces the loss of the profile's links.
    pub(crate) loss_percent: Option<f64>,
    /// How many nodes crash as the load begins.
    pub(crate) down: usize,
    /// The K of `rumor:K`, if writes spread by rumor mongering.
    pub(crate) rumor: Option<u8>,
    pub(crate) guarantee: Option<Guarantee>,
    /// Whether each client reads its write at another peer.
    pub(crate) reads_back: bool,
    /// The node that is absent during the load, and then catches up.
    pub(crate) joiner: Option<Joiner>,
    /// The name of an external store that is measured in place of Quorumor's nodes.
    pub(crate) store: Option<String>,
    /// Whether rounds are synchronous: all nodes start them together, each with as many random partners as the fan-out.
    pub(crate) classic: bool,
    /// The explicit faults in the syntax of `--down`, separated by spaces.
    pub(crate) faults: Option<String>,
    /// The value of `--voters`, in strong mode.
    pub(crate) voters_wanted: Option<usize>,
    /// The shell command that runs in place of each node.
    pub(crate) program: Option<String>,
    pub(crate) workload: Option<Mix>,
    /// Always [`ReadAt::Local`] in eventual mode.
    pub(crate) read_at: Option<ReadAt>,
}

impl Conditions {
    /// Returns these conditions in the notation of 0.4.0, which called node 0 `primary`.
    pub(in crate::lab) fn as_of_0_4(&self) -> Self {
        let named = |it: Fault| Fault { node: it.node.filter(|node| *node > 0), ..it }.to_string();
        let faults: Vec<_> = self.chosen_faults().into_iter().map(named).collect();
        Self { faults: self.faults.as_ref().map(|_| faults.join(" ")), ..self.clone() }
    }

    /// The store or program that is measured in place of Quorumor's nodes.
    pub(in crate::lab) fn external_system(&self) -> Option<&str> {
        self.store.as_deref().or(self.program.as_deref())
    }

    /// Whether some operations of the load are reads by clients that do not write.
    pub(in crate::lab) fn has_readers(&self) -> bool {
        self.workload.is_some_and(|it| it.read_share() > 0.0)
    }

    /// Whether the experiment measures reads, so that unanswered reads make its row incomplete.
    pub(in crate::lab) fn counts_reads(&self) -> bool {
        self.has_readers() || self.read_at.is_some()
    }

    /// Whether gossip depends on the fan-out.
    pub(in crate::lab) fn has_fanout(&self, is_eager: bool) -> bool {
        self.classic || is_eager && self.rumor.is_none() && self.topology == Topology::Mesh
    }

    pub(crate) fn chosen_faults(&self) -> Vec<Fault> {
        self.faults.iter().flat_map(|all| all.split(' ')).filter_map(|it| it.parse().ok()).collect()
    }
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
        let mut point = Self {
            config: config.clone(),
            configuration: configuration.clone(),
            clock: Clock::default(),
            shape: None,
            has_distinct_keys: false,
            has_non_voter: false,
            has_late_joiner: false,
            keeps_clients: false,
            zipf_ranks: None,
            conditions: Conditions { topology, ..Conditions::default() },
        };
        configuration.profile.faults.iter().for_each(|fault| point.add_fault(*fault));
        point
    }

    pub(in crate::lab) fn add_fault(&mut self, fault: Fault) {
        let earlier = self.conditions.faults.take();
        self.conditions.faults =
            Some(earlier.map_or(fault.to_string(), |it| format!("{it} {fault}")));
    }

    /// Whether any node fails or any link is cut during the load.
    pub(in crate::lab) fn has_disruptions(&self) -> bool {
        self.configuration.profile.first_cut().is_some_and(|at| at < self.config.issuing())
            || self.conditions.down > 0
            || self.conditions.faults.is_some()
            || self.conditions.joiner.is_some()
            || self.has_manual_failure()
    }

    /// Whether it is an attached run in which the user makes a node fail.
    pub(in crate::lab) fn has_manual_failure(&self) -> bool {
        self.keeps_clients && self.configuration.profile.name() == ATTACHED
    }

    pub(crate) fn is_strong(&self) -> bool {
        self.configuration.consistency == Consistency::Strong
    }

    pub(in crate::lab) fn layout(&self) -> Option<Layout> {
        self.shape.and_then(Shape::layout)
    }

    /// Returns the number of nodes that bootstrap the cluster, which excludes a late joiner.
    pub(in crate::lab) fn initial_nodes(&self) -> usize {
        self.configuration.nodes - usize::from(self.has_late_joiner)
    }

    pub(in crate::lab) fn voters(&self) -> usize {
        self.voter_candidates().min(self.conditions.voters_wanted.unwrap_or(VOTERS_DEFAULT))
    }

    /// Returns how many of the initial nodes may vote.
    pub(crate) fn voter_candidates(&self) -> usize {
        self.initial_nodes() - usize::from(self.has_non_voter)
    }

    /// Whether the experiment reads at a backup but has none. An even number of voters is rounded down.
    pub(crate) fn lacks_backup(&self) -> bool {
        self.conditions.read_at == Some(ReadAt::Backup)
            && self.layout().map_or(self.voters(), Layout::replicas) < 3
    }

    pub(in crate::lab) fn graph(&self) -> Option<Graph> {
        self.conditions.topology.graph(self.configuration.nodes, &self.configuration.profile)
    }

    /// The overlay for the nodes with these `ids`, by number.
    pub(in crate::lab) fn overlay(&self, ids: Arc<[NodeId]>) -> Overlay {
        let (graph, rumor) = (self.graph().map(Arc::new), self.conditions.rumor);
        Overlay {
            graph,
            ids,
            rumor,
            keeps_arrivals: !self.is_strong(),
            is_classic: self.conditions.classic,
        }
    }

    /// Whether unacknowledged writes are expected, because writes need other nodes and some nodes become unreachable.
    pub(in crate::lab) fn may_refuse(&self) -> bool {
        (self.is_strong()
            || self.layout().is_some()
            || self.conditions.guarantee == Some(Guarantee::Majority))
            && self.has_disruptions()
    }

    /// Estimates a simulation's overhead besides the writes, as (node pairs with their own state, roster entries in
    /// their handshakes).
    fn pairwise_overhead(&self) -> (f64, f64) {
        let (nodes, profile) = (self.configuration.nodes as f64, &self.configuration.profile);
        let has_roster =
            self.is_strong() || self.shape.is_some() || self.conditions.joiner.is_some();
        let has_pairs =
            has_roster || profile.common_latency().is_none() || profile.first_cut().is_some();
        (
            nodes * if has_pairs { nodes } else { self.conditions.down as f64 },
            if has_roster { nodes.powi(3) } else { 0.0 },
        )
    }

    /// Roughly estimates the duration of one run on two cores.
    pub(crate) fn expected_duration(&self) -> Duration {
        let (nodes, writes) = (self.configuration.nodes as f64, self.config.writes as f64);
        let (pairs, entries) = self.pairwise_overhead();
        let seconds = if self.config.simulate {
            nodes * writes * 1e-5 + pairs * 1e-5 + entries * 1.3e-6
        } else {
            self.config.issuing().as_secs_f64() + 0.6 + nodes * (0.04 + nodes * 0.005)
        };
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }

    /// A rough estimate of the memory that one run takes.
    pub(crate) fn expected_bytes(&self) -> u64 {
        let (CompareConfig { writes, keys, value_bytes, .. }, (pairs, entries)) =
            (&self.config, self.pairwise_overhead());
        let stored =
            if self.conditions.joiner.is_some() { writes + keys } else { *writes.min(keys) };
        let origins = self.configuration.nodes.min(*writes);
        let per_node = 30e3
            + 32.0 * *keys as f64
            + 100.0 * *writes as f64
            + 600.0 * origins as f64
            + stored as f64 * (300 + value_bytes) as f64;
        (self.configuration.nodes as f64 * per_node + pairs * 1e3 + entries * 140.0) as u64
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conditions { topology, loss_percent, down, rumor, guarantee, joiner, .. } =
            &self.conditions;
        if let Some(name) = self.conditions.external_system() {
            return f.write_str(&printable(name));
        }
        let details = [
            guarantee.map(|it| it.to_string()),
            rumor.map(|k| format!("rumor:{k}")),
            (*topology != Topology::Mesh).then(|| topology.to_string()),
            loss_percent.map(|loss| format!("{} % loss", plain(loss))),
            (*down > 0).then(|| format!("{down} down")),
            self.conditions.classic.then(|| "classic".to_owned()),
            self.conditions.faults.clone(),
            joiner.map(|it| it.to_string()),
            self.conditions.workload.map(|it| it.to_string()),
            self.conditions.read_at.map(|it| format!("read {}", it.phrase())),
            self.shape.map(|shape| shape.to_string()),
        ];
        write!(f, "{}", self.configuration)?;
        details.iter().flatten().try_for_each(|part| write!(f, ", {part}"))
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
