//! The commands with which `compare --attach` and `link test` measure a running cluster, and their results.
//!
//! The measuring process (`lab::run::attached`) opens a *session* at every node. The session's workload uses only its
//! own keys, the *probe keys*. Each node keeps the session alive for a limited time, the *lease*, which most commands
//! renew. When the lease ends, for example because the measuring process has died, the node deletes the probe keys and
//! undoes the session's other changes. `server::measure::probes` carries out the commands.
//!
//! A session runs *phases*, each a planned workload of reads and writes. In a phase each node issues the operations
//! that were planned for it, and records on its own monotonic clock when the writes become visible. Writes and keys are
//! identified by their numbers in the plan.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::net::Silence;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::overlay::{Arrival, Overlay};
use crate::protocol::model::config::Strategy;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::profile::topology::Topology;
use crate::protocol::shard::narration::recording::Timeline;
use crate::protocol::state::clock::Clock;
use crate::protocol::store::Fingerprint;

/// A session's lease ends this long after its last renewal. That is twice the time limit of most commands.
pub(crate) const LEASE: Duration = Duration::from_secs(10);

/// The longest that a node keeps a session without its lease, in a phase with an outage.
pub(crate) const OUTAGE_PHASE_MAX: Duration = Duration::from_secs(30 * 60);

/// The most operations in a phase, and also the most keys in a session. Within this limit, a node's `Records` fit into
/// one frame.
pub(crate) const OPERATIONS_MAX: usize = 20_000;

/// The most bytes of values that a phase writes, and that a session's keys hold.
pub(crate) const VALUES_BYTES_MAX: usize = 64 << 20;

/// Returns the prefix of a session's keys. The random session id keeps them apart from user keys.
pub(crate) fn key_prefix(session: u64) -> String {
    format!("__probe:{session:016x}:")
}

pub(crate) fn key_name(prefix: &str, key_number: usize) -> Vec<u8> {
    format!("{prefix}{key_number:05}").into_bytes()
}

/// Returns the value of a workload's write: its number in 16 hexadecimal digits, then random characters. Values must
/// differ, because a large value that is repeated would be transferred only once, and distort the measurement.
pub(crate) fn value_of_write(seed: u64, write_number: usize, bytes: usize) -> Vec<u8> {
    // 2⁶⁴ divided by the golden ratio gives neighbouring writes unrelated seeds.
    let mut random =
        fastrand::Rng::with_seed(seed ^ (write_number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut value = format!("{write_number:016x}").into_bytes();
    value.resize_with(bytes, || random.u8(b'!'..=b'~'));
    value
}

/// Returns the number of the write that made a value, if it was made with `seed`.
pub(crate) fn write_of_value(seed: u64, value: &[u8]) -> Option<usize> {
    let number = usize::from_str_radix(str::from_utf8(value.get(..16)?).ok()?, 16).ok()?;
    let head = value_of_write(seed, number, value.len().min(VALUE_HEAD_BYTES));
    value.starts_with(&head).then_some(number)
}

/// How many leading bytes suffice to tell a write's value from those of other writes and phases.
pub(crate) const VALUE_HEAD_BYTES: usize = 32;

/// A command to one node. Those that prepare, run or read a phase also renew the lease.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Returns [`Outcome::Described`]; needs no session.
    Describe,
    /// Only renews the lease.
    Renew,
    /// Switches the cluster away from its original mode, which [`SessionTerms::restore`] records. It leaves strong
    /// mode only if `CheckClients` would pass.
    Switch,
    /// Tells the node not to switch back when the session ends, because someone else has switched the mode meanwhile.
    KeepMode,
    /// Replaces the previous phase by one with this plan, and starts recording.
    Prepare(Plan),
    /// Starts the prepared operations at this time on the node's clock.
    Start(Duration),
    /// Returns [`Outcome::Progress`].
    Poll,
    /// Returns [`Outcome::Records`].
    Collect,
    /// Ends the lease, so that the node cleans up. Refused with [`Refusal::NoSession`] once the node has finished that.
    Close,
    /// Asks for the cluster's wire level; needs no session.
    Level,
    /// Opens the session, with its keys in a database that clients cannot see.
    OpenHidden(SessionTerms),
    /// Asks for the writes that the node has issued in the phase, and those that it saw lose a conflict.
    Writes,
    /// Asks when these writes arrived at the node.
    Received(Vec<ProbeWrite>),
    /// Asks for the statistics of the journal's syncs; needs no session.
    Syncs,
    /// Asks for the latencies of the phase's reads.
    Waits,
    /// Asks for the wire level of each of the node's links. This, `Ping`, `Fetch` and `Reserve` need no session.
    Levels,
    /// Sends `count` packets to each peer in turn, with a pause after each. Returns [`Outcome::Echoes`].
    Ping { peers: Vec<NodeId>, count: u16, pause: Duration },
    /// Downloads padding from a peer for the given time. Returns [`Outcome::Rate`].
    Fetch(NodeId, Duration),
    /// Sent by a peer before it cleans up, to learn whether the session still runs at this node. It is refused once the
    /// lease has ended here, and does not renew the lease.
    Check,
    /// Reserves the node for a link test, so that no other test or comparison runs at the same time. The reservation
    /// lasts for the given time, at most a [`LEASE`]. Zero releases it, and the same test then cannot renew it.
    Reserve(Duration),
    /// Ends the node's trace, and returns [`Outcome::Notes`].
    Notes,
    /// Drops the phase's operations that have not been issued yet.
    Stop,
    /// Records a trace of the whole node for this long.
    Trace(Duration),
    /// Returns [`Outcome::Capacity`]; needs no session.
    Capacity,
    /// Like `Start`, for a phase during which machines are cut off.
    StartOutage(Duration, OutageTerms),
    /// Returns [`Outcome::Outage`].
    Outage,
    /// Returns [`Outcome::Reads`].
    Reads,
    /// Returns [`Outcome::Clients`]. This and the following command need no session.
    Clients,
    /// Asks all members for their clients. Refused if one has any, or cannot answer.
    CheckClients,
    /// Returns [`Outcome::Refusals`].
    Refusals,
}

/// The clients of one node.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Clients {
    /// The number of open Redis connections, and where the oldest comes from.
    pub(crate) connections: usize,
    pub(crate) oldest: Option<SocketAddr>,
    /// Whether a program holds a `Db` or a `Client` of the node.
    pub(crate) is_embedded: bool,
    /// A number that changes whenever a client has come and gone with a request.
    pub(crate) activity: u64,
}

/// What a node does in a phase with an outage. Times count from the phase's start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct OutageTerms {
    /// How long a node that cannot reach the coordinator keeps the session and its records.
    pub(crate) length: Duration,
    /// The peers to which the node cuts its links during `cut_period`, if it allows faults.
    pub(crate) cut_peers: Vec<NodeId>,
    pub(crate) cut_period: Range<Duration>,
}

/// What a node has seen of an outage, on its own clock.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct OutageRecords {
    pub(crate) silences: Vec<Silence<Duration>>,
    /// Each change of the primary of the node's first shard.
    pub(crate) primaries: Vec<(Duration, Option<NodeId>)>,
    /// That shard's voters at the start.
    pub(crate) voters: Vec<NodeId>,
}

/// What a node can take without harm to its clients. `None` is no limit.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Capacity {
    /// The data that it can add before it evicts keys or refuses writes.
    pub(crate) memory_bytes: Option<usize>,
    pub(crate) disk_bytes: Option<usize>,
    pub(crate) allows_faults: bool,
}

/// A read of a phase, on the node's clock.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct AnsweredRead {
    /// As in its `Step`.
    pub(crate) write: usize,
    pub(crate) key: usize,
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    /// The number of the write whose value it returned, if that write belongs to the phase.
    pub(crate) found: Option<usize>,
}

/// The longest that a node sends packets for one [`Command::Ping`].
pub(crate) const PING_TIME_MAX: Duration = Duration::from_secs(120);

/// The result of pinging one peer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Echoes {
    /// There is no link to the peer.
    NoLink,
    /// The link goes through a third member, so it is not measured.
    Relayed,
    /// The round trip of each packet that returned.
    Direct(Vec<Duration>),
}

/// How often and how long a node has synced its journal since its start. Zero without a data directory.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Syncs {
    pub(crate) count: u64,
    pub(crate) time: Duration,
    /// Whether writes wait for a sync in eventual mode too.
    pub(crate) is_always: bool,
}

/// A write of a phase: its number, its shard and its dot.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ProbeWrite {
    pub(crate) write: usize,
    pub(crate) shard: ShardId,
    pub(crate) dot: Dot,
}

/// The writes that a node knows of in a phase.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Writes {
    /// The writes that the node has issued.
    pub(crate) own: Vec<ProbeWrite>,
    /// The key number and stamp of each write that the node saw lose a conflict. The key is needed, because stamps are
    /// not unique across shards.
    pub(crate) losers: Vec<(usize, Stamp)>,
}

impl Command {
    /// How long a caller waits for the result. Most commands must answer well within the lease.
    pub(super) fn time_limit(&self) -> Duration {
        match self {
            // A switch takes up to a minute, after a check for clients.
            Self::Switch => Duration::from_secs(80),
            Self::OpenHidden(_) | Self::Collect | Self::Notes => 2 * LEASE,
            Self::Ping { peers, count, pause } => {
                pause
                    .saturating_mul(u32::from(*count))
                    .saturating_mul(peers.len() as u32)
                    .min(PING_TIME_MAX)
                    + 2 * LEASE
            }
            Self::Fetch(..) | Self::CheckClients => 2 * LEASE,
            _ => LEASE / 2,
        }
    }
}

/// A session's parameters. They tell a node all that it needs to undo the session by itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SessionTerms {
    /// The member to which the measuring process is connected. It relays the commands to the others.
    pub(crate) coordinator: NodeId,
    /// The number of probe keys.
    pub(crate) keys: usize,
    /// The original mode and its epoch, if the session switches the mode. The end of the session restores this mode.
    pub(crate) restore: Option<(Mode, u32)>,
    /// The members that a switch to strong mode leaves out if they are still down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) absent: Vec<NodeId>,
}

/// The operations and settings of a phase at one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// Overrides the node's settings for the direction of rounds, and for whether writes are pushed at once.
    pub(crate) spreading: Option<(Strategy, bool)>,
    /// Seeds the values.
    pub(crate) seed: u64,
    pub(crate) value_bytes: usize,
    /// The reads and writes, in order of time.
    pub(crate) steps: Vec<Step>,
    /// Further overrides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) variation: Option<Variation>,
}

/// The settings that a phase overrides besides `Plan::spreading`. Where a field is `None`, each node keeps its own.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Variation {
    pub(crate) interval: Option<Duration>,
    pub(crate) fanout: Option<usize>,
    pub(crate) overlay: Option<Overlay>,
    /// How many copies on peers a write waits for.
    pub(crate) copies: usize,
}

/// A planned GET or SET.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Step {
    /// The number of this write, or for a read, of the write whose value it expects.
    pub(crate) write: usize,
    /// When to issue it, from the start of the phase.
    pub(crate) at: Duration,
    /// The key's number.
    pub(crate) key: usize,
    pub(crate) is_read: bool,
    /// Whether a read may be answered from the replica's own data, which may be stale.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_local: bool,
}

/// The result of a [`Command`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done,
    Described(Description),
    Progress(Progress),
    Records(Box<Records>),
    /// The cluster's wire level.
    Level(u8),
    Writes(Writes),
    /// The numbers of the requested writes, each with the time at which it arrived at the node, if it has. Writes to
    /// shards that the node does not serve are left out.
    Received(Vec<(usize, Option<Duration>)>),
    Syncs(Syncs),
    /// How long each answered read of the phase took.
    Waits(Vec<Duration>),
    /// The wire level of the link to each peer and, under the node's own id, the highest level that it supports.
    Levels(Vec<(NodeId, u8)>),
    /// One result for each peer of a `Ping`.
    Echoes(Vec<Echoes>),
    /// The rate of a `Fetch`, in bytes per second; `None` if the link is gone.
    Rate(Option<f32>),
    /// `None` if the recording had ended already.
    Notes(Option<Timeline>),
    Capacity(Capacity),
    Outage(OutageRecords),
    Reads(Vec<AnsweredRead>),
    Clients(Clients),
    /// The numbers of the phase's writes that the node has refused, and that therefore changed nothing.
    Refusals(Vec<usize>),
}

/// Why a [`Command`] was not carried out.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "another comparison is running or still restoring the cluster; try again when the node's \
         log says that it has ended"
    )]
    Busy,
    #[error("it restarted or its lease expired")]
    NoSession,
    #[error("the workload exceeds the limits of an attached run")]
    OutOfBounds,
    #[error("{0}")]
    Failed(String),
}

/// A node's settings and its view of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) mode: Mode,
    pub(crate) epoch: u32,
    /// Why the node cannot serve clients now, if it cannot.
    pub(crate) unready: Option<String>,
    /// The direction of rounds, and whether writes are pushed at once.
    pub(crate) spreading: (Strategy, bool),
    pub(crate) interval: Duration,
    pub(crate) fanout: usize,
    pub(crate) clock: Clock,
    /// The active members, up or down, with their names.
    pub(crate) members: Vec<(NodeId, String)>,
    /// `None` for an unpartitioned cluster in which all nodes gossip with each other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) structure: Option<Structure>,
}

/// How a cluster differs from the default, in which every node holds all keys and gossips with all others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Structure {
    pub(crate) topology: Topology,
    /// The numbers of shards and of replicas per shard.
    pub(crate) layout: Option<(usize, usize)>,
    /// The lowest number of live replicas of any shard.
    pub(crate) fewest_replicas: Option<usize>,
}

/// A phase's progress at one node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Operations that have no reply yet.
    pub(crate) pending: usize,
    /// A hash that is equal at nodes that hold the same versions of all probe keys.
    pub(crate) state: u64,
    /// Protocol messages and bytes sent since the start of the phase.
    pub(crate) sent: (u64, u64),
    /// In a partitioned cluster, a hash like `state` for each shard that the node serves. `state` is then 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shards: Vec<(ShardId, u64)>,
}

/// What a node recorded in a phase. Times are on its own clock.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Records {
    /// The number of each write that the node issued, and when.
    pub(crate) issued: Vec<(usize, Duration)>,
    /// The number and stamp of each acknowledged write, and when it was acknowledged.
    pub(crate) acked: Vec<(usize, Stamp, Duration)>,
    /// The key number and stamp of each write that became visible at the node, and when.
    pub(crate) seen: Vec<(usize, Stamp, Duration)>,
    /// For each answered read: the number of the write that it expected, when it began, and whether it missed that
    /// write.
    pub(crate) reads: Vec<(usize, Duration, bool)>,
    /// Writes that lost to a concurrent one.
    pub(crate) losers: Vec<Stamp>,
    /// The final stamp of each key.
    pub(crate) stamps: Vec<Option<Stamp>>,
    /// The hashes of the home replica's version vector and of its data.
    pub(crate) summary: (DigestHash, Fingerprint),
    /// One entry for each serving replica. Empty unless the cluster is partitioned or the plan had a [`Variation`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shards: Vec<ShardRecords>,
}

/// One replica's state at the end of a phase.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShardRecords {
    pub(crate) shard: ShardId,
    pub(crate) summary: (DigestHash, Fingerprint),
    /// From which peer and by which kind of message each write first came.
    pub(crate) arrivals: Vec<Arrival>,
}
