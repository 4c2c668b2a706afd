//! The typed events that a shard emits.
//!
//! The protocol does not log. The server prints these events, the simulator stores them, and checkers and the lab read
//! them. Per-write events are emitted only if the configuration enables them.
//! "Only with `trace`" refers to `Config::trace`.

use super::chunk::Progress;
use super::member::State;
use super::message::RoundId;
use super::strong_message::StrongEvent;
use crate::protocol::command::change::Change;
use crate::protocol::model::cell::Key;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Lamport, Stamp};

/// Something that happened in a shard.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// The version of `key` with `stamp` has become visible on this node (only with `trace`).
    Visible {
        /// The key.
        key: Key,
        /// The stamp of the write.
        stamp: Stamp,
        /// Its dot.
        dot: Dot,
    },
    /// A key has changed on this node (only if enabled by `Shard::tell_changes`).
    Changed {
        /// The key.
        key: Key,
        /// What happened to it.
        change: Change,
    },
    /// One of two concurrent writes was dropped.
    Conflict(Conflict),
    /// This node opened a round with a peer (only with `trace`).
    RoundOpened {
        /// The partner.
        peer: NodeId,
        /// The round.
        round: RoundId,
    },
    /// A delta has arrived completely, and the sender's vector was merged.
    DeltaReceived {
        /// The sender.
        peer: NodeId,
        /// The round.
        round: RoundId,
        /// How many of its writes were new to this node.
        writes: usize,
    },
    /// Another chunk of a multi-chunk delta has arrived. If several such deltas are arriving, this is the progress of
    /// the largest.
    DeltaProgress(Progress),
    /// A delta was abandoned before its last chunk. A later round transfers the rest.
    DeltaAbandoned {
        /// The peer at the other end.
        peer: NodeId,
        /// The round.
        round: RoundId,
    },
    /// A peer has the same version vector but different cells, so one of the two copies is corrupt.
    Damage {
        /// The peer.
        peer: NodeId,
        /// The hash of the common version vector.
        hash: DigestHash,
    },
    /// This node wrote a roster entry: its own, or one that retires another member.
    Enrolled {
        /// The member.
        node: NodeId,
        /// The member's new state.
        state: State,
        /// The dot of the entry's cell.
        dot: Dot,
    },
    /// The roster is full, so this member and all later ones are refused. Emitted once.
    Unlisted {
        /// The member.
        node: NodeId,
    },
    /// Tombstones were collected, because every member holds them or newer versions.
    Collected {
        /// The number of tombstones.
        count: usize,
    },
    /// This node wrote its expiry watermark: the time up to which it treats TTLs as expired.
    WatermarkWritten {
        /// The dot of the watermark's cell.
        dot: Dot,
    },
    /// Keys were purged, because they have expired on all members.
    Expired {
        /// The number of keys.
        count: usize,
    },
    /// This node continues under a new origin, and keeps its data.
    Renewed {
        /// The new origin.
        origin: Origin,
    },
    /// This node has begun to fetch a peer's full copy, to join it with its own data. That may be part of a resync or
    /// not.
    FullCopyRequested {
        /// Why the node needs the copy.
        why: Distrust,
    },
    /// A resync has stopped fetching the full copy from its current peer, and looks for another.
    SourceAbandoned,
    /// This node has joined a peer's full copy with its own data.
    Joined {
        /// How many cells of clients' keys this node has kept that the peer had not seen.
        kept: usize,
    },
    /// A repair has finished comparing all cells with a peer's.
    Repaired {
        /// The peer.
        peer: NodeId,
        /// How many cells were repaired here.
        cells: usize,
    },
    /// An event of the replicated log or of a mode switch.
    Strong(Box<StrongEvent>),
    /// A peer violated the protocol, and its further messages are refused. The offending writes or version vector were
    /// not applied.
    Quarantined {
        /// The peer.
        peer: NodeId,
        /// The violation.
        why: ProtocolViolation,
    },
    /// A line for the operator.
    Notice(Notice),
}

/// A line for the operator, with its severity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// Normal operation.
    Info(String),
    /// An automatic decision that affects performance. It is shown even where routine events are hidden.
    Decision(String),
    /// The operator may have to act.
    Warning(String),
    /// The node cannot continue without the operator.
    Error(String),
}

/// Why a node distrusts its data, and fetches a peer's full copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Distrust {
    /// This node lacks tombstones that its peers have collected, or cannot apply a fold that it has missed. Or it has
    /// collected tombstones while it was alone, and now meets a cluster.
    #[error("this node is new, or was away for longer than the backlog lasts (--backlog-size)")]
    Behind,
    /// Its peers hold writes of this node's origin that it lacks. The data directory was rolled back or duplicated.
    #[error("its peers hold writes by this node that it has lost")]
    Amnesia,
    /// This node missed a switch to strong mode, and has data that cannot merge as late writes (`strong::late`).
    #[error("the cluster continued without some of this node's writes")]
    LeftOut,
    /// Voters hold different cells than this node does, under the same dots.
    #[error("its data differs from that of the voters: memory may be damaged")]
    Differs,
    /// An operator requested the resync.
    #[error("it was requested")]
    Asked,
}

/// The way in which a peer violated the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolViolation {
    /// A stamp too far ahead of ours.
    #[error("it sent Lamport counter {} while ours is {}: more than the allowed jump", theirs.0, ours.0)]
    Runaway {
        /// The peer's counter.
        theirs: Lamport,
        /// Our counter.
        ours: Lamport,
    },
    /// The peer sent, or claims to hold, a dot of our origin that we never issued. A node with a roster concludes that
    /// it has lost its own writes, and resyncs (`Distrust::Amnesia`) instead of quarantining the peer.
    #[error("it holds our sequence number {}, but we issued only {made}", dot.seq)]
    Impostor {
        /// The offending dot.
        dot: Dot,
        /// How many cells we have written.
        made: u64,
    },
    /// A write with a size or number out of bounds.
    #[error("it sent a malformed write")]
    Malformed,
    /// A version vector with a dot that no node can have issued yet.
    #[error("it claims to hold {dot}, an impossible sequence number")]
    Overclaim {
        /// The offending dot.
        dot: Dot,
    },
    /// A version vector with more origins than a correct one can have.
    #[error("it claims to hold writes of {origins} origins")]
    Crowd {
        /// The number of origins in the peer's vector and ours together.
        origins: usize,
    },
}

/// A write that lost to a concurrent one: neither writer had seen the other's write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The key.
    pub key: Key,
    /// The version that was kept.
    pub winner: Stamp,
    /// The version that was dropped.
    pub loser: Stamp,
}
