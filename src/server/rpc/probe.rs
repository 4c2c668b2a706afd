//! The commands of a measurement session for `compare --attach`, and their results.
//!
//! `lab::attached` opens a session at every node and runs phases in it. In a phase each node issues its
//! share of the operations and records, on its own monotonic clock, when probe writes become visible.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::clock::Clock;
use crate::protocol::config::Strategy;
use crate::protocol::digest::DigestHash;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::operation::Mode;
use crate::protocol::overlay::{Arrival, Overlay};
use crate::protocol::profile::topology::Topology;
use crate::protocol::stamp::{Dot, Stamp};
use crate::protocol::store::Fingerprint;

/// A session ends this long after its last command: twice the wait for a silent peer.
pub(crate) const LEASE: Duration = Duration::from_secs(10);

/// The most operations of a phase and keys of a session. A node's records then fit one frame.
pub(crate) const OPERATIONS_MAX: usize = 20_000;

/// The most bytes of values that a phase writes, and that a session's keys hold.
pub(crate) const VALUES_BYTES_MAX: usize = 64 << 20;

/// Returns the prefix of a session's keys. The random session id keeps them apart from user keys.
pub(crate) fn key_prefix(session: u64) -> String {
    format!("__probe:{session:016x}:")
}

pub(crate) fn key_name(prefix: &str, number: usize) -> Vec<u8> {
    format!("{prefix}{number:05}").into_bytes()
}

/// Returns the value of a workload's write: its number in 16 hexadecimal digits, then random characters. Values must
/// differ, because a repeated value would be transferred only once.
pub(crate) fn value(seed: u64, write: usize, bytes: usize) -> Vec<u8> {
    // 2⁶⁴ divided by the golden ratio gives neighbouring writes unrelated seeds.
    let mut random =
        fastrand::Rng::with_seed(seed ^ (write as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut value = format!("{write:016x}").into_bytes();
    value.resize_with(bytes, || random.u8(b'!'..=b'~'));
    value
}

/// The length of the prefix that distinguishes a value from those of other writes and phases.
pub(crate) const VALUE_HEAD_BYTES: usize = 32;

/// A step of a session. Each one renews the lease.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Returns [`Outcome::Described`]; needs no session.
    Describe,
    Open(SessionTerms),
    Renew,
    /// Switches the cluster away from the mode in [`SessionTerms::restore`].
    Switch,
    /// Leaves the mode as it is when the session ends.
    KeepMode,
    /// Replaces the previous phase and starts recording.
    Prepare(Plan),
    /// Starts the prepared operations at this time on the node's clock.
    Start(Duration),
    /// Returns [`Outcome::Progress`].
    Poll,
    /// Returns [`Outcome::Records`].
    Collect,
    /// Ends the lease. Refused with [`Refusal::NoSession`] once everything is undone.
    Close,
    /// Returns [`Outcome::Level`]; needs no session. A node below wire level 26 may not know this command, and the
    /// following ones need that level.
    Level,
    /// Like [`Command::Open`], with the keys in the database of probes.
    OpenHidden(SessionTerms),
    /// Returns [`Outcome::Writes`].
    Writes,
    /// Returns [`Outcome::Received`] for these writes.
    Received(Vec<ProbeWrite>),
    /// Returns [`Outcome::Syncs`]; needs no session.
    Syncs,
    /// Returns [`Outcome::Waits`]. This and the following commands need wire level 28.
    Waits,
    /// Returns [`Outcome::Levels`]. This and the following commands need no session.
    Levels,
    /// Sends `count` packets to each peer in turn, with a pause after each. Returns [`Outcome::Echoes`].
    Ping {
        peers: Vec<NodeId>,
        count: u16,
        pause: Duration,
    },
    /// Downloads padding from a peer for the given time. Returns [`Outcome::Rate`].
    Fetch(NodeId, Duration),
    /// Refused unless the lease still runs. Does not renew it.
    Check,
    /// Reserves the node against other link tests and comparisons for the given time, at most a [`LEASE`]. Zero
    /// releases the reservation, which then cannot be renewed.
    Reserve(Duration),
}

/// The longest that a node sends packets for one [`Command::Ping`].
pub(crate) const PING_TIME_MAX: Duration = Duration::from_secs(120);

/// The result of pinging one peer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Echoes {
    NoLink,
    Relayed,
    /// The round trip of each packet that returned.
    Direct(Vec<Duration>),
}

/// The syncs of a node's journal since its start. A node without a directory has none.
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
    /// The key number and stamp of each write that the node saw lose a conflict. Stamps alone are not unique across
    /// shards.
    pub(crate) losers: Vec<(usize, Stamp)>,
}

impl Command {
    pub(super) fn time_limit(&self) -> Duration {
        match self {
            Self::Switch => Duration::from_secs(65),
            Self::Open(_) | Self::OpenHidden(_) | Self::Collect => 2 * LEASE,
            Self::Ping { peers, count, pause } => {
                pause
                    .saturating_mul(u32::from(*count))
                    .saturating_mul(peers.len() as u32)
                    .min(PING_TIME_MAX)
                    + 2 * LEASE
            }
            Self::Fetch(..) => 2 * LEASE,
            _ => LEASE / 2,
        }
    }
}

/// A session's parameters, with which a node can undo the session by itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SessionTerms {
    /// The member that relays the commands.
    pub(crate) coordinator: NodeId,
    /// The number of probe keys.
    pub(crate) keys: usize,
    /// The original mode and its epoch, if the session switches the mode.
    pub(crate) restore: Option<(Mode, u32)>,
    /// The members that a switch to strong mode leaves out if they are still down. Needs wire level 22.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) absent: Vec<NodeId>,
}

/// One node's share of a phase.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// Overrides the strategy and eager push.
    pub(crate) spreading: Option<(Strategy, bool)>,
    /// Seeds the values.
    pub(crate) seed: u64,
    pub(crate) value_bytes: usize,
    /// In order of time.
    pub(crate) steps: Vec<Step>,
    /// Needs wire level 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) variation: Option<Variation>,
}

/// The settings that a phase overrides besides the strategy. With `None`, each node keeps its own.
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
    /// Identifies the write, or the write that a read looks for.
    pub(crate) write: usize,
    /// From the start of the phase.
    pub(crate) at: Duration,
    pub(crate) key: usize,
    pub(crate) is_read: bool,
    /// Whether a read accepts the replica's own data. Needs wire level 28.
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
    /// The number of each write in a shard that the node serves, and when its dot arrived.
    Received(Vec<(usize, Option<Duration>)>),
    Syncs(Syncs),
    /// How long each answered read of the phase took.
    Waits(Vec<Duration>),
    /// The wire level of each link, and the node's own highest.
    Levels(Vec<(NodeId, u8)>),
    Echoes(Vec<Echoes>),
    /// In bytes per second; `None` if the link is gone.
    Rate(Option<f32>),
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
    /// Why it cannot serve clients now.
    pub(crate) unready: Option<String>,
    pub(crate) spreading: (Strategy, bool),
    pub(crate) interval: Duration,
    pub(crate) fanout: usize,
    pub(crate) clock: Clock,
    /// The active members, up or down, with their names.
    pub(crate) members: Vec<(NodeId, String)>,
    /// Absent in a replicated mesh, which is all that wire level 21 can measure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) structure: Option<Structure>,
}

/// How a cluster differs from a replicated mesh.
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
    /// In a partitioned cluster, the state of each shard that the node serves. `state` is then 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shards: Vec<(ShardId, u64)>,
}

/// What a node recorded in a phase. Times are on its own clock.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Records {
    /// Write number and time.
    pub(crate) issued: Vec<(usize, Duration)>,
    /// Write number, stamp and time.
    pub(crate) acked: Vec<(usize, Stamp, Duration)>,
    /// Key number, stamp and time.
    pub(crate) seen: Vec<(usize, Stamp, Duration)>,
    /// Write number, start of the read, and whether it missed the write.
    pub(crate) reads: Vec<(usize, Duration, bool)>,
    /// Writes that lost to a concurrent one.
    pub(crate) losers: Vec<Stamp>,
    /// The final stamp of each key.
    pub(crate) stamps: Vec<Option<Stamp>>,
    pub(crate) summary: (DigestHash, Fingerprint),
    /// Filled in a partitioned cluster, and after a [`Variation`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shards: Vec<ShardRecords>,
}

/// One replica's state at the end of a phase.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShardRecords {
    pub(crate) shard: ShardId,
    pub(crate) summary: (DigestHash, Fingerprint),
    pub(crate) arrivals: Vec<Arrival>,
}
