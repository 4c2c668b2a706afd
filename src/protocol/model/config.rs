//! The configuration of a shard, and its defaults.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cell::VALUE_BYTES_MAX;
use super::id::{NodeId, Origin, ShardId};

/// The direction in which an anti-entropy round moves writes, seen from the node that initiates it.
///
/// The names are those of Demers et al. 1987, "Epidemic Algorithms for Replicated Database Maintenance", section 1.3.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// The initiator sends the writes that its peer lacks.
    Push,
    /// The initiator fetches the writes that it lacks.
    Pull,
    /// The initiator both sends and fetches.
    #[default]
    PushPull,
}

/// The error for a string that names no [`Strategy`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a strategy: expected push, pull or push-pull")]
pub struct ParseStrategyError {
    text: String,
}

/// The most peers that receive a write directly from its writer.
///
/// With more live peers than this, the writer pushes to only a few peers, the *relays*. Each relay forwards the write
/// to the peers in one range of node ids, and batches the writes that arrive within `Config::relay_window`.
pub(crate) const FANOUT_DEFAULT: usize = 16;

/// The interval between the rounds that a node initiates.
pub(crate) const INTERVAL_DEFAULT: Duration = Duration::from_secs(1);

/// How far a peer's Lamport counter may be ahead of this node's before it is rejected.
///
/// The limit lets an empty node join a shard that has seen 17 trillion writes, yet it takes a million such jumps to
/// exhaust 64 bits.
pub(crate) const LAMPORT_JUMP_MAX_DEFAULT: u64 = 1 << 44;

/// The bytes of one chunk of a delta, give or take one write: enough to amortise a message, few
/// enough that applying it does not hold up clients for more than about a millisecond.
pub(crate) const DELTA_BYTES_MAX_DEFAULT: usize = 256 * 1024;

/// How long a member may be away before it is retired: longer than a long weekend.
pub(crate) const RETIRE_AFTER_DEFAULT: Duration = Duration::from_secs(72 * 60 * 60);

/// The start-up wait: how long a starting node with configured peers holds client requests while it waits for a peer to
/// report the mode. This is many times what a LAN needs, yet short enough for an operator who starts the only remaining
/// machine.
pub(crate) const HESITATION: Duration = Duration::from_secs(1);

/// The target number of voters, if there are enough members. Any two of them may fail.
pub(crate) const VOTERS_DEFAULT: usize = 5;

/// When a node's writes become durable.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Durability {
    /// Before they are acknowledged. No crash loses an acknowledged write.
    #[default]
    Always,
    /// Within an interval. In eventual mode, a crash may lose the latest writes, unless peers have them.
    Interval,
    /// Never. The data is only in memory and is lost when the process exits.
    None,
}

/// The error for a string that names no [`Durability`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a durability: expected always, interval or none")]
pub struct ParseDurabilityError {
    text: String,
}

/// The parameters of one shard at one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// This incarnation of this node as a writer.
    pub origin: Origin,
    /// The number of this incarnation. It exceeds the numbers of all earlier incarnations of this node.
    pub incarnation: u64,
    /// This node's human-readable name.
    pub name: String,
    /// Whether the shard keeps a roster. Without one, peers need no handshake, and tombstones are never collected.
    pub roster: bool,
    /// How long a member may be absent, holding up tombstone collection, before this node retires it.
    pub retire_after: Duration,
    /// When the shard's writes become durable. With [`Durability::None`] it writes no records.
    pub durability: Durability,
    /// Which shard this is.
    pub shard: ShardId,
    /// The direction of rounds.
    pub strategy: Strategy,
    /// Whether local writes are pushed at once, before any round.
    pub eager: bool,
    /// The interval between the rounds that this node initiates.
    pub interval: Duration,
    /// The most peers that receive a push directly from this node; see `FANOUT_DEFAULT`.
    pub fanout: usize,
    /// How long a relay batches writes before it forwards them. `None` means half of this node's shortest measured
    /// round trip, so that batching at most doubles the time of a hop. That default is capped at 100 ms, and is zero if
    /// it would be less than 1 ms.
    pub relay_window: Option<Duration>,
    /// The approximate size of one chunk of a delta; see `DELTA_BYTES_MAX_DEFAULT`.
    pub delta_bytes_max: usize,
    /// How far a peer's Lamport counter may be ahead of this node's; see `LAMPORT_JUMP_MAX_DEFAULT`.
    pub lamport_jump_max: u64,
    /// The longest value that clients may write here; at most [`VALUE_BYTES_MAX`].
    pub value_bytes_max: usize,
    /// The approximate memory limit for the cells and orphans of all the node's replicas together. A full node refuses
    /// clients' writes that add data (`Replicated::is_full`).
    pub memory_bytes_max: Option<usize>,
    /// Whether a new cluster starts in strong mode. This does not override a mode that a switch has set.
    pub starts_strong: bool,
    /// How long a member that starts in strong mode looks for peers before it bootstraps alone. `None` means forever.
    pub alone_after: Option<Duration>,
    /// The start-up wait: how long client requests are held after a start, because the cluster may be in strong mode.
    /// The wait ends early when a peer reports that it serves requests locally. `None` disables the wait.
    pub hesitates: Option<Duration>,
    /// The target number of voters, if this node bootstraps the voter group. It is capped at
    /// `VOTERS_MAX`, and an even number is reduced by one.
    pub voters: usize,
    /// Whether to emit an event for each write that becomes visible here, and for each round that this node opens.
    pub trace: bool,
    /// Seeds the hash maps against hash flooding. It has no visible effect.
    pub hash_seed: u64,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Config {
    /// The defaults for shard 0 of `node`, writing as `origin`, with everything random drawn from
    /// `seed`.
    pub fn new(node: NodeId, origin: Origin, seed: u64) -> Self {
        Self {
            node,
            origin,
            incarnation: 1,
            name: String::new(),
            roster: true,
            retire_after: RETIRE_AFTER_DEFAULT,
            durability: Durability::None,
            shard: ShardId(0),
            strategy: Strategy::PushPull,
            eager: true,
            interval: INTERVAL_DEFAULT,
            fanout: FANOUT_DEFAULT,
            relay_window: None,
            delta_bytes_max: DELTA_BYTES_MAX_DEFAULT,
            lamport_jump_max: LAMPORT_JUMP_MAX_DEFAULT,
            value_bytes_max: VALUE_BYTES_MAX,
            memory_bytes_max: None,
            starts_strong: false,
            alone_after: Some(Duration::ZERO),
            hesitates: None,
            voters: VOTERS_DEFAULT,
            trace: false,
            hash_seed: seed,
            seed,
        }
    }
}

impl Strategy {
    /// Whether the initiator of a round sends the writes that its peer lacks.
    pub fn gives(self) -> bool {
        self != Self::Pull
    }

    /// Whether the initiator of a round fetches the writes that it lacks.
    pub fn takes(self) -> bool {
        self != Self::Push
    }
}

impl FromStr for Durability {
    type Err = ParseDurabilityError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "always" => Ok(Self::Always),
            "interval" => Ok(Self::Interval),
            "none" => Ok(Self::None),
            _ => Err(ParseDurabilityError { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Always => "always",
            Self::Interval => "interval",
            Self::None => "none",
        })
    }
}

impl FromStr for Strategy {
    type Err = ParseStrategyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "push" => Ok(Self::Push),
            "pull" => Ok(Self::Pull),
            "push-pull" => Ok(Self::PushPull),
            _ => Err(ParseStrategyError { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Push => "push",
            Self::Pull => "pull",
            Self::PushPull => "push-pull",
        })
    }
}

/// The fields of a [`Config`] that an experiment of `quorumor compare` may change while the shard runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tuning {
    pub(crate) strategy: Strategy,
    pub(crate) eager: bool,
    pub(crate) interval: Duration,
    pub(crate) fanout: usize,
    pub(crate) trace: bool,
}
