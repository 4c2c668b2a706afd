//! Defines a *point*: one configuration that `compare` measures, with one value for each parameter that it can vary.
//! Runs on real, simulated and attached (already running) clusters all take a `Point`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::format::plain;
use crate::lab::plan::config::{CompareConfig, Consistency, INTERVAL_DEFAULT, Spreading};
use crate::lab::plan::mix::Mix;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::plan::shape::Shape;
use crate::lab::plan::workload::{Arrivals, Workload};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::config::{Durability, Strategy, VOTERS_DEFAULT};
use crate::protocol::model::id::NodeId;
use crate::protocol::profile::topology::{Graph, Topology};
use crate::protocol::profile::{Fault, Profile};
use crate::protocol::state::clock::Clock;
use crate::text::printable;

/// The largest cluster whose runs are explained. All pairs of nodes ping each other for that.
const DRAWN_NODES_MAX: usize = 50;

/// The profile name that stands for an attached cluster's own network.
pub(in crate::lab) const ATTACHED_PROFILE_NAME: &str = "attached";

/// The difference between the seeds of consecutive runs. Comparisons whose base seeds differ by less share no run.
const RUN_SEED_STEP: u64 = 1_000_000_007;

/// One measured configuration. `CompareConfig` describes the parameters.
#[derive(Debug, Clone)]
pub(crate) struct Point {
    pub(crate) consistency: Consistency,
    pub(crate) spreading: Spreading,
    pub(crate) profile: Arc<Profile>,
    pub(crate) nodes: usize,
    pub(crate) interval: Duration,
    /// `None` stands for the nodes' default.
    pub(crate) fanout: Option<usize>,
    pub(crate) writes: usize,
    pub(crate) rate: f64,
    pub(crate) arrivals: Arrivals,
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
    pub(crate) runs: usize,
    pub(crate) seed: u64,
    pub(crate) deadline: Duration,
    pub(crate) simulate: bool,
    /// The kind of clock that stamps writes.
    pub(crate) clock: Clock,
    /// The point's scheme, with its numbers of shards and replicas: replicated, partitioned, or both (several shards,
    /// with several copies each). Present only if the experiment compares layouts. `Point::layout` gives the setting
    /// that the nodes need for it.
    pub(crate) shape: Option<Shape>,
    pub(crate) conditions: Conditions,
    /// Whether each write has its own key, as with `--missed` and `--program`. If writes shared keys, an overwritten
    /// one would not have to spread, and a node that catches up would fetch fewer writes than it had missed.
    pub(in crate::lab) has_distinct_keys: bool,
    /// Whether an extra node was added to serve as a non-voter.
    pub(in crate::lab) has_non_voter: bool,
    /// Whether a node that is going to fail serves clients until it does. Otherwise its clients use other nodes from
    /// the start. In an attached run, the user causes the failure.
    pub(in crate::lab) failing_node_has_clients: bool,
    /// Whether the experiment cuts the network in two. A running cluster has no profile that would say so.
    pub(in crate::lab) cuts_network: bool,
}

/// The optional parameters of a point. Its runs and its row in the report carry them along, and JSON and CSV show them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Conditions {
    /// Which nodes gossip with each other.
    pub(crate) topology: Topology,
    /// Replaces the loss of the profile's links.
    pub(crate) loss_percent: Option<f64>,
    /// The N of `--down N`: how many nodes fail as the load begins.
    pub(crate) down: usize,
    /// The K of `rumor:K`, if writes spread by rumor mongering.
    pub(crate) rumor: Option<u8>,
    /// In eventual mode, what a client waits for beyond the local reply.
    pub(crate) guarantee: Option<Guarantee>,
    /// Whether each client reads its write at another peer.
    pub(crate) reads_back: bool,
    /// The node that is absent during the load, and then catches up.
    pub(crate) joiner: Option<Joiner>,
    /// The name of an external store that is measured in place of Quorumor's nodes.
    pub(crate) store: Option<String>,
    /// Whether rounds are synchronous: all nodes start them together, each with as many random partners as the fan-out.
    pub(crate) classic: bool,
    /// The scheduled node failures in the syntax of `--down`, separated by spaces, such as `primary@1s 2@500ms+2s`.
    pub(crate) faults: Option<String>,
    /// The value of `--voters`, in strong mode.
    pub(crate) voters_wanted: Option<usize>,
    /// The shell command that runs in place of each node.
    pub(crate) program: Option<String>,
    /// The value of `--workload`. Without it, every operation is a `SET` of a uniformly chosen key.
    pub(crate) workload: Option<Mix>,
    /// The value of `--read-at`: the role of the node that serves reads. In eventual mode any value becomes
    /// [`ReadAt::Local`].
    pub(crate) read_at: Option<ReadAt>,
}

impl Conditions {
    /// The store or program that is measured in place of Quorumor's nodes.
    pub(in crate::lab) fn external_system(&self) -> Option<&str> {
        self.store.as_deref().or(self.program.as_deref())
    }

    /// Whether some operations of the load are reads by clients that do not write.
    pub(in crate::lab) fn has_readers(&self) -> bool {
        self.workload.is_some_and(|it| it.read_share() > 0.0)
    }

    /// Whether the experiment measures reads, so that unanswered reads make its row incomplete.
    pub(in crate::lab) fn reports_read_metrics(&self) -> bool {
        self.has_readers() || self.read_at.is_some()
    }

    /// Whether the fan-out has any effect. It sets the number of partners in `classic` rounds, and the number of
    /// recipients of an eager push in a full mesh without rumors.
    pub(in crate::lab) fn has_fanout(&self, is_eager: bool) -> bool {
        self.classic || (is_eager && self.rumor.is_none() && self.topology == Topology::Mesh)
    }

    /// Parses the scheduled node failures in `faults`.
    pub(crate) fn scheduled_faults(&self) -> Vec<Fault> {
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

/// The kind of node that misses the load and then catches up, with `--missed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Joiner {
    /// A member that restarts with its data directory.
    Returning,
    /// A node that joins without any data.
    New,
}

impl Point {
    /// Creates a point with the first interval, fan-out and rate of `config`. It has the default conditions, except for
    /// the topology and node failures that the profile sets.
    pub(crate) fn new(
        config: &CompareConfig,
        consistency: Consistency,
        spreading: Spreading,
        profile: Arc<Profile>,
        nodes: usize,
    ) -> Self {
        let topology = match consistency {
            Consistency::Eventual => Topology::of(&profile),
            Consistency::Strong => Topology::Mesh,
        };
        let mut point = Self {
            consistency,
            spreading,
            profile: Arc::clone(&profile),
            nodes,
            interval: config.intervals.first().copied().unwrap_or(INTERVAL_DEFAULT),
            fanout: config.fanouts.first().copied(),
            writes: config.writes,
            rate: config.rates[0],
            arrivals: config.arrivals,
            keys: config.keys,
            value_bytes: config.value_bytes,
            runs: config.runs,
            seed: config.seed,
            deadline: config.deadline,
            simulate: config.simulate,
            clock: Clock::default(),
            shape: None,
            has_distinct_keys: false,
            has_non_voter: false,
            failing_node_has_clients: config.failing_node_has_clients,
            cuts_network: config.cuts_network,
            conditions: Conditions { topology, ..Conditions::default() },
        };
        profile.faults.iter().for_each(|fault| point.add_fault(*fault));
        point
    }

    /// Creates a point for another store or a user's program. Its mode and strategy are placeholders.
    pub(in crate::lab) fn external(
        config: &CompareConfig,
        profile: Arc<Profile>,
        nodes: usize,
    ) -> Self {
        let spreading = Spreading { eager: true, strategy: Strategy::PushPull };
        Self::new(config, Consistency::Eventual, spreading, profile, nodes)
    }

    /// How long a run issues writes.
    pub(crate) fn issuing(&self) -> Duration {
        Duration::from_secs_f64(self.writes as f64 / self.rate)
    }

    /// The load of run `run` (from 0), spread over `nodes` writers.
    pub(in crate::lab) fn workload(&self, nodes: usize, run: usize) -> Workload {
        let Self { writes, rate, arrivals, keys, value_bytes, .. } = *self;
        Workload { writes, rate, arrivals, nodes, keys, value_bytes, seed: self.run_seed(run) }
    }

    /// Returns the seed of run `run` (from 0). All points share these seeds, so that run 2 of one faces the same load
    /// as run 2 of another.
    ///
    /// Run 0 uses the base seed itself. To repeat one run of a long comparison alone, pass its seed as `--seed`, with
    /// `--runs 1`.
    pub(in crate::lab) fn run_seed(&self, run: usize) -> u64 {
        self.seed.wrapping_add(RUN_SEED_STEP.wrapping_mul(run as u64))
    }

    pub(in crate::lab) fn add_fault(&mut self, fault: Fault) {
        let existing = self.conditions.faults.take();
        self.conditions.faults =
            Some(existing.map_or(fault.to_string(), |existing| format!("{existing} {fault}")));
    }

    /// Whether each run gets an `Explanation`: its load is plain writes, perhaps with `--read-at`, and nothing fails during it.
    pub(in crate::lab) fn is_explained(&self) -> bool {
        let Conditions { topology, loss_percent, down, voters_wanted, read_at, .. } =
            self.conditions;
        let reads_back = self.conditions.reads_back && read_at.is_some();
        let plain = Conditions {
            topology,
            loss_percent,
            down,
            voters_wanted,
            read_at,
            reads_back,
            ..Conditions::default()
        };
        self.is_drawn()
            && self.conditions == plain
            && self.profile.first_cut().is_none()
            && !self.has_attached_outage()
    }

    /// Whether run number `run` gets a `FaultTimeline`: a node fails or the network is cut during its load.
    pub(in crate::lab) fn has_fault_timeline(&self, run: usize) -> bool {
        let has_fault = self.conditions.faults.is_some() || self.has_attached_outage();
        run == 0 && (has_fault || self.has_cut()) && self.conditions.joiner.is_none()
    }

    fn is_drawn(&self) -> bool {
        let live_nodes = self.nodes.saturating_sub(self.conditions.down);
        (2..=DRAWN_NODES_MAX).contains(&live_nodes)
    }

    fn has_cut(&self) -> bool {
        self.profile.first_cut().is_some_and(|at| at < self.issuing())
    }

    /// Whether any node fails or is absent, or any link is cut, during the load.
    pub(in crate::lab) fn has_disruptions(&self) -> bool {
        self.has_cut()
            || self.conditions.down > 0
            || self.conditions.faults.is_some()
            || self.conditions.joiner.is_some()
            || self.has_attached_outage()
    }

    /// Whether this is a run on an attached cluster during which machines fail or are cut off.
    pub(in crate::lab) fn has_attached_outage(&self) -> bool {
        (self.failing_node_has_clients || self.cuts_network)
            && self.profile.name() == ATTACHED_PROFILE_NAME
    }

    pub(crate) fn is_strong(&self) -> bool {
        self.consistency == Consistency::Strong
    }

    /// Whether the point's reads are linearizable: those of strong mode, unless they are local.
    pub(in crate::lab) fn promises_linearizability(&self) -> bool {
        self.is_strong() && self.conditions.read_at != Some(ReadAt::Local)
    }

    /// Returns the shards and replicas of a partitioned cluster, or `None` for an unpartitioned one.
    pub(in crate::lab) fn layout(&self) -> Option<Layout> {
        self.shape.and_then(Shape::layout)
    }

    /// Whether the last node joins after the others have formed the cluster. In an unpartitioned cluster it then does
    /// not vote.
    ///
    /// A new node always does. In strong mode, unless layouts are compared, so does a returning node at its first
    /// join. Both kinds then catch up as non-voters from the same voters, so their times can be compared.
    pub(in crate::lab) fn starts_after_forming(&self) -> bool {
        self.conditions
            .joiner
            .is_some_and(|it| it == Joiner::New || self.is_strong() && self.shape.is_none())
    }

    /// Returns the number of nodes that bootstrap the cluster, which excludes a node that starts after it has formed.
    pub(in crate::lab) fn initial_node_count(&self) -> usize {
        self.nodes - usize::from(self.starts_after_forming())
    }

    /// Returns the number of voters that the cluster is asked to have in strong mode.
    pub(in crate::lab) fn voter_count(&self) -> usize {
        self.voter_candidate_count().min(self.conditions.voters_wanted.unwrap_or(VOTERS_DEFAULT))
    }

    /// Returns how many of the initial nodes may vote.
    pub(crate) fn voter_candidate_count(&self) -> usize {
        self.initial_node_count() - usize::from(self.has_non_voter)
    }

    /// Whether the point reads at a backup but has none. An even number of voters is rounded down, so two voters become
    /// one, and a backup needs three.
    pub(crate) fn lacks_backup(&self) -> bool {
        self.conditions.read_at == Some(ReadAt::Backup)
            && self.layout().map_or(self.voter_count(), Layout::replicas) < 3
    }

    /// Whether the point reads at a member without a vote, or without a replica, but has none.
    pub(crate) fn lacks_non_voter(&self) -> bool {
        let odd_voter_count = (self.voter_count().max(1) - 1) | 1;
        self.conditions.read_at == Some(ReadAt::NonVoter)
            && self.layout().map_or(odd_voter_count, Layout::replicas) >= self.nodes
    }

    /// Returns which nodes gossip with each other, or `None` for a full mesh.
    pub(in crate::lab) fn graph(&self) -> Option<Graph> {
        self.conditions.topology.graph(self.nodes, &self.profile)
    }

    /// Returns the nodes' settings for experimental gossip: along a graph, by rumor or in classic rounds. `ids` has
    /// each node's id, by node number.
    pub(in crate::lab) fn overlay(&self, ids: Arc<[NodeId]>) -> Overlay {
        let (graph, rumor) = (self.graph().map(Arc::new), self.conditions.rumor);
        Overlay {
            graph,
            ids,
            rumor,
            // In eventual mode the nodes record which peer delivered each write, for the report.
            keeps_arrivals: !self.is_strong(),
            is_classic: self.conditions.classic,
        }
    }

    /// The durability of the nodes that the lab starts or simulates. They need a data directory only if one of them
    /// joins or returns after the load.
    pub(in crate::lab) fn durability(&self) -> Durability {
        self.conditions.joiner.map_or(Durability::None, |_| Durability::Interval)
    }

    /// Whether unacknowledged writes are expected, because writes need other nodes and some nodes become unreachable.
    pub(in crate::lab) fn expects_refusals(&self) -> bool {
        let writes_need_other_nodes = self.is_strong()
            || self.layout().is_some()
            || self.conditions.guarantee == Some(Guarantee::Majority);
        writes_need_other_nodes && self.has_disruptions()
    }

    /// Estimates the work of a simulation that does not depend on the writes. Returns the number of node pairs for
    /// which it keeps state, and the number of roster entries in all handshakes.
    fn pairwise_overhead(&self) -> (f64, f64) {
        let (nodes, profile) = (self.nodes as f64, &self.profile);
        let has_roster =
            self.is_strong() || self.shape.is_some() || self.conditions.joiner.is_some();
        let all_pairs_have_state =
            has_roster || profile.common_latency().is_none() || profile.first_cut().is_some();
        // Otherwise only the pairs that include a crashed node count.
        let pairs = nodes * if all_pairs_have_state { nodes } else { self.conditions.down as f64 };
        // Each node sends the whole roster to every other node.
        let roster_entries = if has_roster { nodes.powi(3) } else { 0.0 };
        (pairs, roster_entries)
    }

    /// Roughly estimates the duration of one run on two cores.
    pub(crate) fn expected_duration(&self) -> Duration {
        // The CPU time of a simulation, in seconds.
        const PER_WRITE_AND_NODE: f64 = 1e-5;
        const PER_PAIR: f64 = 1e-5;
        const PER_ROSTER_ENTRY: f64 = 1.3e-6;
        // The time that real nodes take besides the load, in seconds.
        const PER_REAL_RUN: f64 = 0.6;
        const PER_REAL_NODE: f64 = 0.04;
        const PER_REAL_LINK: f64 = 0.005;

        let (nodes, writes) = (self.nodes as f64, self.writes as f64);
        let (pairs, roster_entries) = self.pairwise_overhead();
        let seconds = if self.simulate {
            nodes * writes * PER_WRITE_AND_NODE
                + pairs * PER_PAIR
                + roster_entries * PER_ROSTER_ENTRY
        } else {
            self.issuing().as_secs_f64()
                + PER_REAL_RUN
                + nodes * (PER_REAL_NODE + nodes * PER_REAL_LINK)
        };
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }

    /// Roughly estimates the memory that one run takes.
    pub(crate) fn expected_bytes(&self) -> u64 {
        // The bytes at each node.
        const EMPTY_NODE: f64 = 30e3;
        const PER_KEY: f64 = 32.0;
        const PER_WRITE: f64 = 100.0;
        const PER_ORIGIN: f64 = 600.0;
        const PER_STORED_VALUE: usize = 300;
        // The bytes in the cluster as a whole.
        const PER_PAIR: f64 = 1e3;
        const PER_ROSTER_ENTRY: f64 = 140.0;

        let Self { writes, keys, value_bytes, .. } = self;
        let (pairs, roster_entries) = self.pairwise_overhead();
        // If a node misses the load (`joiner`), `keys` values are preloaded, and each write then adds a key of its own.
        let stored_values =
            if self.conditions.joiner.is_some() { writes + keys } else { *writes.min(keys) };
        let origins = self.nodes.min(*writes);
        let node_bytes = EMPTY_NODE
            + PER_KEY * *keys as f64
            + PER_WRITE * *writes as f64
            + PER_ORIGIN * origins as f64
            + stored_values as f64 * (PER_STORED_VALUE + value_bytes) as f64;
        let nodes = self.nodes as f64;
        (nodes * node_bytes + pairs * PER_PAIR + roster_entries * PER_ROSTER_ENTRY) as u64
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
        let Self { consistency, spreading, profile, nodes, .. } = self;
        write!(f, "{consistency} {spreading}, {}, {nodes} nodes", printable(profile.name()))?;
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
