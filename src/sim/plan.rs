//! The description of a simulated run, as plain data: the cluster, its links, and its *acts*, which are the client
//! requests, faults and operator commands with their times.
//!
//! A plan is generated from a seed before the run begins (`scenario`) or built directly (`experiment`, tests). It
//! determines the whole run, so it also reproduces it. Nodes are identified by their index.
//!
//! Most acts have a fixed time. The time of a mode switch's steps is not known in advance, so a plan may also have
//! *triggers* (`Turn`): acts that begin when a given message of a switch arrives.

use std::sync::Arc;
use std::time::Duration;

use super::defect::Defect;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::config::{
    DELTA_BYTES_MAX_DEFAULT, Durability, FANOUT_DEFAULT, INTERVAL_DEFAULT, RETIRE_AFTER_DEFAULT,
    Strategy,
};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::level::LEVEL_MAX;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::profile::{Link, Profile};
#[cfg(test)]
use crate::protocol::shard::InjectedBug;
use crate::protocol::state::clock::Clock;
use crate::protocol::strong::StrongMessage;
use crate::protocol::transfer::LinkProperties;

/// The default of `Plan::detection`: how long a connection over a dead link lasts before its ends notice, if they have
/// no failure detector.
pub(crate) const DETECTION_DEFAULT: Duration = Duration::from_secs(8);

/// The complete description of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The name of the scenario or profile.
    pub name: String,
    /// The seed for all randomness in the links and the nodes.
    pub seed: u64,
    /// The number of nodes. They are indexed from 0, and printed as `n1`, `n2`, ….
    pub nodes: usize,
    /// The settings of every node.
    pub settings: Settings,
    /// The links' latency, loss and other properties.
    pub wires: Wires,
    /// Whether lost packets are retransmitted.
    pub delivery: Delivery,
    /// How long a link must be cut, or one of its ends paused, before its connection times out.
    pub detection: Duration,
    /// Whether receivers decode each replication message from its encoding. Otherwise they get a clone, which is
    /// faster, and the encoding only gives the message's size. A message with large values is always decoded.
    pub encode: bool,
    /// How long the cluster runs before time zero of `acts` and `faults_end`. Nothing is cut until then.
    pub warm_up: Duration,
    /// The acts with their times. Acts with equal times run in the order of this list.
    pub acts: Vec<(Duration, Act)>,
    /// The triggers: acts that are started by a step of a mode switch rather than by time.
    pub turns: Vec<Turn>,
    /// When the faults end and all links become healthy. [`Duration::MAX`] is never.
    pub faults_end: Duration,
    /// The numbers of shards and of replicas per shard. `None` is one shard on every node.
    pub(super) layout: Option<Layout>,
    /// A placement that never changes. Nodes then have no control shard.
    pub(super) fixed_table: Option<Arc<StoredTable>>,
    /// How many nodes start at the beginning. The others start later, for example at an `Act::Restart`.
    pub(super) initial_members: usize,
    /// If set, the nodes begin with all links open, without handshakes, and with this round trip. Only for nodes
    /// without a roster.
    pub(super) assumed_round_trip: Option<Duration>,
    /// How many of the first nodes are seed nodes, whose addresses all others get with `--peer`.
    pub(super) seed_nodes: usize,
    /// The `--consistency` with which nodes start.
    pub(super) consistency_flag: Option<Mode>,
    /// The highest wire level that nodes speak; see `Levels::simulated`.
    pub(super) level: u8,
    /// Whether links between machines may carry stripes.
    pub(super) uses_stripes: bool,
    /// Whether nodes go through start-up and negotiate the level, as servers do. Otherwise they begin at `level`.
    pub(super) has_startup: bool,
    /// How often nodes look for origins to fold. With `None` they begin no fold.
    pub(super) fold_interval: Option<Duration>,
    /// `--backlog-size`.
    pub(super) backlog_size: Option<usize>,
    /// Whether eventual mode evaluates conditional writes on local data, as with `--conditional-writes local`.
    pub(super) decides_locally: bool,
    /// Whether some reads are marked as following an unanswered write of the same client. In strong mode such a read
    /// goes through the log, so this exercises that path. It affects the reads whose token is a multiple of 4, if they
    /// are submitted on their own to an unpartitioned node.
    pub(super) logs_some_reads: bool,
    /// Whether some commands are sent as scripts and transactions.
    pub(super) wraps_commands: bool,
    /// Whether the checkers and their clients may assume that every request runs in strong mode.
    pub(super) is_always_strong: bool,
    /// The kind of clock from which writes get their stamps.
    pub(super) clock: Clock,
    /// A node with a wrong wall clock, and its offset in milliseconds. A positive offset is ahead.
    pub(super) wrong_clock: Option<(usize, i64)>,
    /// The node that runs in a virtual machine, whose wall clock and monotonic clock both stand still while it is
    /// paused. After a pause of at least `CLOCK_STOP_MIN` they stay behind by that time. After a shorter one they catch
    /// up.
    pub(super) virtual_machine_node: Option<usize>,
    /// Changes of a node's extra link delay, as (time, node, delay). Extra delays end when the faults end.
    pub(super) delay_changes: Vec<(Duration, usize, Duration)>,
    /// Which peers a node sends its writes to, in an experiment of `quorumor compare`. If it is set, data shards also
    /// emit an event for each write that becomes visible.
    pub(super) overlay: Option<Overlay>,
    /// The longest that a disk sync takes if a reply or a message waits for it, unless the plan has made the disk slow.
    /// The periodic sync takes up to `SYNC_INTERVAL` instead.
    pub(super) sync_time_max: Duration,
    /// A bug that is injected into the simulator's own hosts or clients, as opposed to the protocol.
    pub(super) defect: Option<Defect>,
    /// A bug that is injected into the protocol code of all shards.
    #[cfg(test)]
    pub(super) injected_bug: InjectedBug,
    /// An injected bug: a restarted node keeps writing under its old origin.
    #[cfg(test)]
    pub(super) reuses_origins: bool,
    /// An injected bug: at a start, a disk has lost half of its durable frames.
    #[cfg(test)]
    pub(super) disks_lose_synced_frames: bool,
}

/// The parameters that all nodes of a cluster share.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The direction of gossip rounds: push, pull or both.
    pub strategy: Strategy,
    /// Whether writes are pushed at once.
    pub eager: bool,
    /// The time between two gossip rounds of a node.
    pub interval: Duration,
    /// The maximum number of peers that a writer pushes to directly.
    pub fanout: usize,
    /// How long a node batches the pushes that it forwards to other peers; `None` lets the node choose.
    pub relay_window: Option<Duration>,
    /// The maximum size of a delta chunk.
    pub delta_bytes_max: usize,
    /// Whether there is a roster, and tombstones are collected.
    pub roster: bool,
    /// How long a member may be away before it is retired.
    pub retire_after: Duration,
    /// When a node's writes become durable.
    pub durability: Durability,
    /// The settings for strong mode, if the cluster uses it.
    pub strong: Option<StrongSettings>,
}

/// The settings of a cluster that uses strong mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StrongSettings {
    /// Whether the cluster starts in strong mode.
    pub starts: bool,
    /// How many voters there should be.
    pub voters: usize,
    /// Whether the cluster stays in strong mode for the whole run. The checkers then require the clients' whole history
    /// to be linearizable.
    pub is_judged: bool,
}

/// The properties of the links between nodes: latency, loss, bandwidth and scheduled cuts.
#[derive(Clone, Debug)]
pub enum Wires {
    /// All links are alike.
    Uniform(Arc<Link>),
    /// The links follow a profile, including its timed partitions.
    Profile(Box<Profile>),
}

/// How a message is affected when a link drops, duplicates or delays its packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// A message is a single packet, and may be lost, duplicated or reordered.
    ///
    /// This is harsher than QUIC, which hides all three, so a protocol that tolerates it works over any transport.
    /// Messages even outlive their connection, unless the receiver has restarted.
    Lossy,
    /// As in QUIC: a message is split into packets, and streams keep their order. A lost packet is retransmitted after
    /// a probe timeout, which doubles with every attempt up to a limit. Messages in flight are lost when their
    /// connection closes.
    ///
    /// Left out: congestion windows, acknowledgements as separate packets, and fast loss detection through later
    /// packets on the same connection.
    Reliable,
}

/// An external action on the cluster: a client's requests, a fault, a repair or an operator's command.
#[derive(Clone, PartialEq, Debug)]
pub enum Act {
    /// A client sends a pipeline of requests to a node.
    Ask {
        /// The node.
        node: usize,
        /// The requests.
        requests: Vec<ClientRequest>,
    },
    /// Cuts every link from a node in `from` to a node in `to`.
    Cut {
        /// The senders.
        from: Vec<usize>,
        /// The receivers.
        to: Vec<usize>,
        /// Whether the opposite direction keeps working.
        one_way: bool,
    },
    /// Ends the cuts of all earlier `Cut` acts. Those of the link profile continue.
    Heal,
    /// Freezes a node. Its inputs queue up until it resumes.
    Pause(usize),
    /// Resumes a paused node.
    Resume(usize),
    /// Kills a node, which may lose whatever it had not made durable.
    Crash(usize),
    /// Shuts a node down gracefully.
    End(usize),
    /// Starts a stopped node from its durable state. Without a disk it starts empty, as a new origin.
    Restart(usize),
    /// Makes every later sync of a node's disk slow.
    SlowDisk(usize),
    /// Takes a copy of a node's durable state, which `BringBack` can restore.
    Copy(usize),
    /// Restores a stopped node's disk from its latest copy, if there is one.
    BringBack(usize),
    /// Replaces a stopped node's disk by an empty one.
    Wipe(usize),
    /// Makes a node retire a member.
    Retire {
        /// The node that gets the command.
        node: usize,
        /// The member to retire.
        member: usize,
    },
    /// Makes a node begin to leave the cluster permanently.
    Leave(usize),
    /// Completes a `Leave`: the node shuts down, or cancels its departure if its vote is still needed.
    FinishLeave(usize),
    /// Makes a node resync: it fetches a peer's full copy and joins it with its own data.
    Resync(usize),
    /// Delivers a delayed write to a node. It is the only write of an origin that has long been gone.
    Tell {
        /// The node.
        node: usize,
        /// The Lamport counter of the write.
        counter: u64,
        /// Its value.
        value: Vec<u8>,
    },
    /// Ends all faults: links stop dropping, duplicating and reordering, cuts heal, paused nodes resume, stopped ones
    /// start unless they are gone for good, and slow disks become fast.
    FaultsEnd,
}

/// A simulated client's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientRequest {
    /// Set a string.
    Set(Vec<u8>, Vec<u8>),
    /// Set strings as one write.
    SetAll(Vec<(Vec<u8>, Vec<u8>)>),
    /// Delete keys as one write.
    Delete(Vec<Vec<u8>>),
    /// Ask the peer with this index whether it holds everything that the client's node has written so far, as `WAIT`
    /// does.
    Ask(usize),
    /// Read a string.
    Get(Vec<u8>),
    /// Set a string if the key does not exist (`SET NX`).
    SetAbsent(Vec<u8>, Vec<u8>),
    /// Add one to a number.
    Increment(Vec<u8>),
    /// Set a hash field (`HSET`), given the key and the field. Only for keys that may have a TTL; see `is_ending`.
    Note(Vec<u8>, Vec<u8>),
    /// Set a key's TTL, or remove it with `None`. Only for keys that may have a TTL; see `is_ending`.
    Expire(Vec<u8>, Option<Duration>),
    /// Switch the consistency mode of the cluster.
    Switch {
        /// The target mode.
        to: Mode,
        /// The nodes that the switch leaves out.
        without: Vec<usize>,
    },
}

impl Plan {
    /// Returns a plan without acts, with QUIC-like delivery over links that follow `wires` throughout.
    pub fn without_acts(
        name: &str,
        seed: u64,
        nodes: usize,
        settings: Settings,
        wires: Wires,
    ) -> Self {
        Self {
            name: name.to_owned(),
            seed,
            nodes,
            settings,
            wires,
            delivery: Delivery::Reliable,
            detection: DETECTION_DEFAULT,
            encode: true,
            warm_up: Duration::ZERO,
            acts: Vec::new(),
            turns: Vec::new(),
            faults_end: Duration::MAX,
            layout: None,
            fixed_table: None,
            assumed_round_trip: None,
            initial_members: nodes,
            seed_nodes: nodes,
            consistency_flag: None,
            level: LEVEL_MAX,
            uses_stripes: true,
            has_startup: false,
            fold_interval: None,
            backlog_size: None,
            decides_locally: false,
            logs_some_reads: true,
            wraps_commands: false,
            is_always_strong: settings.strong.is_some_and(|strong| strong.is_judged),
            clock: Clock::default(),
            wrong_clock: None,
            virtual_machine_node: None,
            delay_changes: Vec::new(),
            overlay: None,
            sync_time_max: Duration::from_millis(3),
            defect: None,
            #[cfg(test)]
            injected_bug: InjectedBug::No,
            #[cfg(test)]
            reuses_origins: false,
            #[cfg(test)]
            disks_lose_synced_frames: false,
        }
    }

    /// Returns the properties of a link, as a node's `Transfers` sees them. A *direct* link runs between the network
    /// ports of two machines. A profile that emulates nothing stands for links within one machine, so those are not
    /// direct.
    pub(super) fn link_properties(&self, round_trip: Duration) -> LinkProperties {
        let is_loopback = matches!(&self.wires, Wires::Profile(it) if it.is_transparent());
        LinkProperties { round_trip, is_direct: self.uses_stripes && !is_loopback }
    }

    pub(super) fn has_defect(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    /// Changes the number of nodes, all of which start at the beginning and are seed nodes.
    pub(super) fn set_nodes(&mut self, nodes: usize) {
        (self.nodes, self.initial_members, self.seed_nodes) = (nodes, nodes, nodes);
    }

    pub(super) fn has_disks(&self) -> bool {
        self.settings.durability != Durability::None
    }

    /// Returns all acts, both timed and triggered.
    fn all_acts(&self) -> impl Iterator<Item = &Act> {
        let triggered = self.turns.iter().flat_map(|trigger| &trigger.acts);
        self.acts.iter().chain(triggered).map(|(_, act)| act)
    }

    fn requests(&self) -> impl Iterator<Item = &ClientRequest> {
        let requests = self.all_acts().filter_map(|act| match act {
            Act::Ask { requests, .. } => Some(requests),
            _ => None,
        });
        requests.flatten()
    }

    /// Whether any key gets a TTL.
    pub(crate) fn has_deadlines(&self) -> bool {
        self.requests().any(|request| matches!(request, ClientRequest::Expire(..)))
    }
}

/// The prefix of keys that may have a TTL. Their values depend on clocks, so the checkers' reference model leaves them
/// out. The checkers only require that the nodes agree on these keys, and that the nodes purge them after they expire.
const EXPIRING_PREFIX: &[u8] = b"ending";

/// Whether a key of this name may have a TTL.
pub(crate) fn is_ending(key: &[u8]) -> bool {
    key.starts_with(EXPIRING_PREFIX)
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            strategy: Strategy::PushPull,
            eager: true,
            interval: INTERVAL_DEFAULT,
            fanout: FANOUT_DEFAULT,
            relay_window: None,
            delta_bytes_max: DELTA_BYTES_MAX_DEFAULT,
            roster: false,
            retire_after: RETIRE_AFTER_DEFAULT,
            durability: Durability::None,
            strong: None,
        }
    }
}

impl Wires {
    /// Returns the properties of the link from one node to another.
    pub fn link(&self, from: usize, to: usize) -> Arc<Link> {
        match self {
            Self::Uniform(link) => Arc::clone(link),
            Self::Profile(profile) => profile.link(from, to),
        }
    }

    /// The longest mean delay of any link, in one direction.
    pub(crate) fn latency_max(&self, nodes: usize) -> Duration {
        match self {
            Self::Uniform(link) => link.latency,
            Self::Profile(profile) => profile.common_latency().unwrap_or_else(|| {
                let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
                let latencies = pairs.map(|(from, to)| profile.link(from, to).latency);
                latencies.max().unwrap_or_default()
            }),
        }
    }

    /// Whether any link has a scheduled cut.
    pub(crate) fn have_cuts(&self) -> bool {
        match self {
            Self::Uniform(link) => !link.cuts.is_empty(),
            Self::Profile(profile) => profile.quiet_from() != Some(Duration::ZERO),
        }
    }
}

impl ClientRequest {
    /// The keys that it names.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let (single_key, pairs, key_list) = match self {
            Self::Set(key, _)
            | Self::Get(key)
            | Self::SetAbsent(key, _)
            | Self::Increment(key)
            | Self::Note(key, _)
            | Self::Expire(key, _) => (Some(key), None, None),
            Self::SetAll(pairs) => (None, Some(pairs), None),
            Self::Delete(keys) => (None, None, Some(keys)),
            Self::Ask(_) | Self::Switch { .. } => (None, None, None),
        };
        let paired_keys = pairs.into_iter().flatten().map(|(key, _)| key);
        let listed_keys = key_list.into_iter().flatten();
        single_key.into_iter().chain(paired_keys).chain(listed_keys).map(Vec::as_slice)
    }
}

/// A trigger: acts that run once, when a mode switch reaches a step. For example, with `Step::Fence`, a `count` of 2
/// and `Whom::Member`, `Act::Crash(0)` crashes the member that receives the second `Fence` message.
#[derive(Clone, PartialEq, Debug)]
pub struct Turn {
    /// The step that triggers it.
    pub step: Step,
    /// Which message of that step triggers it: 1 for the first, 2 for the second, and so on.
    pub count: usize,
    /// Whom the `acts` affect. Their node indexes are relative: 0 is this participant of the switch, 1 is the node with
    /// the next index, and so on.
    pub whom: Whom,
    /// The acts, with their delays after that message. None of them runs unless all fit before the faults end.
    pub acts: Vec<(Duration, Act)>,
}

impl Plan {
    /// Adds two absences, each longer than a request's timeout, in which a random node is paused or cut off. One
    /// absence in three begins with a further pause of a random node. The faults end 3 s after the second absence.
    pub(super) fn add_long_absences(&mut self, rng: &mut fastrand::Rng) {
        let (mut at, millis) = (Duration::ZERO, Duration::from_millis);
        for _ in 0..2 {
            at += millis(rng.u64(500..3_000));
            let (node, end) = (rng.usize(..self.nodes), at + millis(rng.u64(5_000..10_000)));
            let peers = Vec::from_iter((0..self.nodes).filter(|peer| *peer != node));
            // One in four is a pause, one a cut of the node's outgoing links, and two a cut in both directions.
            self.acts.extend(match rng.u8(..4) {
                0 => [(at, Act::Pause(node)), (end, Act::Resume(node))],
                kind => {
                    let cut = Act::Cut { from: vec![node], to: peers, one_way: kind == 1 };
                    [(at, cut), (end, Act::Heal)]
                }
            });
            if rng.u8(..3) == 0 {
                let other = rng.usize(..self.nodes);
                self.acts.extend([
                    (at, Act::Pause(other)),
                    (at + millis(rng.u64(500..7_000)), Act::Resume(other)),
                ]);
            }
            at = end;
        }
        self.faults_end = at + millis(3_000);
    }
}

/// Converts virtual time to wall-clock time, in milliseconds since the start of the run.
pub(super) fn wall_at(now: Time) -> WallTime {
    WallTime(now.as_nanos() / 1_000_000)
}

/// Returns the id of the node with this index.
pub(super) fn id_of(node: usize) -> NodeId {
    NodeId((node as u128 + 1) << ID_SHIFT)
}

/// The position of a node's number in its id. It is in the high bits, because ids are printed by their first digits.
pub(super) const ID_SHIFT: u32 = 96;

/// A step of a switch to strong mode, named by the message that arrives with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// A member is asked to stop writing.
    Fence,
    /// The member confirms that it has stopped.
    Fenced,
    /// A voter is asked to fetch the writes that it lacks.
    Drain,
    /// The voter confirms that it has them all.
    Drained,
}

/// The participant of a switch that a trigger's acts call node 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Whom {
    /// The voter that drives the switch.
    Driver,
    /// The member with which the driver exchanges the triggering message.
    Member,
    /// The primary, as the driver knows it. If the driver knows of none, the driver itself.
    Primary,
}

impl Step {
    /// Returns the step that a message belongs to, and whether the switch's driver is its sender.
    pub(super) fn of(message: &StrongMessage) -> Option<(Self, bool)> {
        match message {
            StrongMessage::Fence { .. } => Some((Self::Fence, true)),
            StrongMessage::Fenced { .. } => Some((Self::Fenced, false)),
            StrongMessage::Drain { .. } => Some((Self::Drain, true)),
            StrongMessage::Drained { .. } => Some((Self::Drained, false)),
            _ => None,
        }
    }
}
