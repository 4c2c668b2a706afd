//! Roster entries, and the handshake that members exchange.
//!
//! An *incarnation* is the time during which a node writes under one origin. A node numbers its incarnations in rising
//! order.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::strong_message::GroupInfo;
use super::switch::Start;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Lamport};

/// The maximum number of nodes in the roster. It exceeds any real cluster, yet limits a bogus roster to a few hundred
/// kilobytes.
pub const MEMBERS_MAX: usize = 4_096;

/// A member's state in the roster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum State {
    /// The member takes part, and tombstone collection waits for it.
    Active,
    /// The member was away too long, or an operator retired it. It counts in no majority until it returns.
    Retired,
    /// The member has left permanently.
    Left,
}

/// An entry of the roster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The member's state.
    pub state: State,
    /// The origin that the member writes under.
    pub origin: Origin,
    /// The incarnation number of that origin.
    pub incarnation: u64,
    /// The member's display name.
    pub name: String,
    /// The member's most recent earlier origins.
    #[serde(default)]
    pub former: Vec<Former>,
}

/// An earlier origin of a member.
///
/// This release uses only `origin`, and keeps the other fields for the format's sake. In releases before 0.4.0, a
/// returning member took a new origin, and repeated under it those of its old writes that the cluster had not seen. The
/// other fields recorded how far it had got.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Former {
    /// The origin.
    pub origin: Origin,
    /// The first sequence number of the old origin's writes that the member has repeated or discarded.
    pub first: u64,
    /// The last such sequence number, or 0 if there are none.
    pub last: u64,
    /// The new dot of the last repeated write. A node could rely on `first` and `last` only if it had all dots up to
    /// this one.
    pub by: Dot,
}

/// Whether a node accepts a peer's data, and if not, why.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Clearance {
    /// The peer is admitted, and its messages are accepted.
    Active,
    /// The roster has no entry for the peer with its current origin.
    Unknown,
    /// The peer's incarnation has been retired.
    Retired,
    /// The peer lacks writes whose tombstones may have been collected, so it must join a full copy.
    Behind,
}

/// Decides which side of a healed network partition goes first, if each must join a full copy of the other's data. The
/// side with the lower rank begins. Ranks compare by their fields in order, and each node computes its side's rank from
/// its own roster and horizon.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Rank {
    /// The number of active members.
    pub(crate) members: u32,
    /// The lowest id among the active members. The side with the lower id ranks higher.
    pub(crate) first: Reverse<NodeId>,
    /// How many dots are in the node's horizon, which shows how far it has collected tombstones. A fold removes dots
    /// from the horizon, and should not lower the rank. So each fold adds a number that exceeds any count of dots.
    pub(crate) collected: u64,
    /// The hash of the horizon, as a last tie-breaker.
    pub(crate) horizon: DigestHash,
}

impl Rank {
    /// A special value of `members`, sent to a peer that has missed the sender's fold. It makes that peer rank lower,
    /// whatever its roster says, so that the peer adopts the fold.
    pub(crate) const SUCCESSOR: u32 = u32::MAX;
}

/// The message that both ends of a new link send before they gossip.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Handshake {
    /// Counts the handshakes of the sender's incarnation, so that a delayed one is recognized as stale.
    pub number: u32,
    /// The number of the sender's incarnation.
    pub incarnation: u64,
    /// The sender's version vector.
    pub digest: Digest,
    /// The sender's Lamport counter.
    pub lamport: Lamport,
    /// Whether the sender wants a full copy from the receiver, to join it with its own data. It sends the receiver no
    /// data meanwhile.
    pub wants_full_copy: bool,
    /// The rank of the sender's side, in case the two nodes meet after a partition.
    pub rank: Rank,
    /// The sender's own roster entry.
    pub entry: Option<Write>,
    /// The receiver's origin as the sender knows it, and whether the sender accepts that origin's data.
    pub you: Option<(Origin, Clearance)>,
    /// The highest incarnation number of the receiver that the sender knows. If it exceeds the receiver's own number,
    /// the receiver has lost part of its journal, or was started from an old copy of its directory.
    pub yours: u64,
    /// What the sender knows about the voters and the consistency mode, and its time.
    pub group_info: Option<Box<GroupInfo>>,
    /// Whether the sender executes clients' writes locally, which means that the cluster is running in eventual mode.
    pub direct: bool,
    /// The mode in which a new cluster should start, as far as the sender knows.
    pub start: Start,
    /// Whether the sender requests a handshake in reply.
    pub asks: bool,
}

impl Handshake {
    /// Whether the sender is willing to send its writes to the receiver. It is not while it waits for a full copy, or
    /// has late writes.
    pub(crate) fn shares_writes(&self) -> bool {
        !self.wants_full_copy
            && self.group_info.as_ref().is_none_or(|group_info| !group_info.has_late_writes)
    }

    /// Returns the receiver's clearance at the sender, if it refers to the receiver's current `origin`.
    pub(crate) fn clearance_of(&self, origin: Origin) -> Option<Clearance> {
        self.you.filter(|(you, _)| *you == origin).map(|(_, clearance)| clearance)
    }
}
