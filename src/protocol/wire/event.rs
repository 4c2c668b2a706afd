//! The story of a shard, as typed events.
//!
//! The protocol does not log. The server prints these, the simulator stores them, checkers and the
//! lab read them. Events that come once per write are told only where the configuration asks.

use super::chunk::Progress;
use super::member::State;
use super::message::RoundId;
use super::strong_message::StrongEvent;
use crate::protocol::command::change::Change;
use crate::protocol::model::cell::Key;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Lamport, Stamp};

#[deprecated(note = "renamed to `ProtocolViolation`")]
pub use ProtocolViolation as Misdeed;

/// Something that happened in a shard.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// The version of `key` with `stamp` shows here from now on (only with `trace`).
    Visible {
        /// The key.
        key: Key,
        /// The stamp of the write.
        stamp: Stamp,
        /// Its dot.
        dot: Dot,
    },
    /// A key has changed here (only where it was asked for, see `Shard::tell_changes`).
    Changed {
        /// The key.
        key: Key,
        /// What happened to it.
        change: Change,
    },
    /// Of two writes made without knowledge of each other, one was dropped.
    Conflict(Conflict),
    /// This node opened a round with a peer (only with `trace`).
    RoundOpened {
        /// The partner.
        peer: NodeId,
        /// The round.
        round: RoundId,
    },
    /// A delta has arrived whole, and the sender's vector was merged.
    Filled {
        /// The sender.
        peer: NodeId,
        /// The round.
        round: RoundId,
        /// How many writes it brought that were missing.
        writes: usize,
    },
    /// One more part has come of a delta of several.
    Filling(Progress),
    /// A delta was given up before its end; another round makes good for it.
    GivenUp {
        /// The peer at the other end.
        peer: NodeId,
        /// The round.
        round: RoundId,
    },
    /// A peer holds the same dots but other cells: one of the two is damaged.
    Damage {
        /// The peer.
        peer: NodeId,
        /// The vector both have.
        hash: DigestHash,
    },
    /// This node wrote an entry of the roster: of itself, or the retirement of another.
    Enrolled {
        /// The member.
        node: NodeId,
        /// What it is from now on.
        state: State,
        /// The name of the cell.
        dot: Dot,
    },
    /// There is no room in the roster for this member, so it is not let in, nor is any that comes after it. Told
    /// once.
    Unlisted {
        /// The member.
        node: NodeId,
    },
    /// Everybody holds these tombstones or something greater: they are kept no longer.
    Collected {
        /// How many.
        count: usize,
    },
    /// This node has written by which time it judges deadlines.
    Claimed {
        /// The name of that cell.
        dot: Dot,
    },
    /// The deadlines of these keys have passed for everybody: they are kept no longer.
    Expired {
        /// How many.
        count: usize,
    },
    /// This node goes on as a new origin, with all it has.
    Renewed {
        /// The new origin.
        origin: Origin,
    },
    /// This node fetches a copy of a peer's data, to join it with its own.
    Rebuilding {
        /// Why.
        why: Distrust,
    },
    /// A resync goes on with another peer.
    Refilling,
    /// No longer emitted: a join keeps the stamps.
    Rewritten {
        /// The stamp that it had.
        of: Stamp,
        /// The stamp that it has now.
        stamp: Stamp,
        /// The name of its last cell now.
        dot: Dot,
        /// The keys of its cells, in their order.
        keys: Vec<Key>,
    },
    /// No longer emitted: a join repeats no deletes.
    Redeleted {
        /// The key.
        key: Key,
        /// The stamp of the version that it deletes.
        of: Stamp,
        /// The stamp of the deletion.
        stamp: Stamp,
        /// The name of its cell.
        dot: Dot,
    },
    /// This node has joined a peer's data with its own.
    Rebuilt {
        /// How many cells of its own the peer had not seen.
        kept: usize,
    },
    /// Everything has been compared with what a peer has, and repaired.
    Repaired {
        /// The peer.
        peer: NodeId,
        /// How many cells were repaired here.
        cells: usize,
    },
    /// Something about the replicated log or the mode.
    Strong(Box<StrongEvent>),
    /// A peer sent what no correct peer sends; nothing of it was applied.
    Quarantined {
        /// The peer.
        peer: NodeId,
        /// What it did.
        why: ProtocolViolation,
    },
}

/// Why a node does not trust what it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Distrust {
    /// The others have collected tombstones that never came here.
    #[error("this node is new, or was away for longer than the backlog lasts (--backlog-size)")]
    Behind,
    /// Others hold writes of this origin that it does not know: the directory was rolled back, or
    /// there is a second one.
    #[error("its peers hold writes by this node that it has lost")]
    Amnesia,
    /// It was left out of a switch of the mode, or a switch did not wait for all that it has.
    #[error("the cluster continued without some of this node's writes")]
    LeftOut,
    /// Most voters hold other cells under the same names.
    #[error("its data differs from that of the voters: memory may be damaged")]
    Differs,
    /// Somebody asked for it.
    #[error("it was requested")]
    Asked,
}

/// What a peer did that no correct peer does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolViolation {
    /// A stamp too far ahead of ours.
    #[error("it sent Lamport counter {} while ours is {}: more than the allowed jump", theirs.0, ours.0)]
    Runaway {
        /// The foreign counter.
        theirs: Lamport,
        /// Our counter.
        ours: Lamport,
    },
    /// A cell of ours that we never wrote, or the claim to hold one.
    #[error("it holds our sequence number {}, but we issued only {made}", dot.seq)]
    Impostor {
        /// The name of the cell.
        dot: Dot,
        /// How many cells we have written.
        made: u64,
    },
    /// A write with a size or number out of bounds.
    #[error("it sent a malformed write")]
    Malformed,
    /// A version vector that names a cell which nobody can have written yet.
    #[error("it claims to hold {dot}, an impossible sequence number")]
    Overclaim {
        /// The name of the cell.
        dot: Dot,
    },
    /// It belongs to another group of voters, and both have been in use. No longer emitted: such a peer stays linked,
    /// and exchanges only handshakes.
    #[error(
        "two clusters that have both been in strong mode cannot merge; give one of the two \
         another name, or empty data directories"
    )]
    Stranger,
    /// A version vector with more origins than a correct one can have.
    #[error("it claims to hold writes of {origins} origins")]
    Crowd {
        /// How many there were together with ours.
        origins: usize,
    },
}

/// One write that lost to another although neither writer knew of the other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The key.
    pub key: Key,
    /// The version that stands.
    pub winner: Stamp,
    /// The version that was dropped.
    pub loser: Stamp,
}
