//! Roster entries, and the handshake that members exchange.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::strong_message::Knows;
use super::switch::Start;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Lamport};

/// The most nodes of which anything is remembered here: more than a cluster has, small enough that
/// an absurd roster costs a few hundred kilobytes.
pub const MEMBERS_MAX: usize = 4_096;

/// What a member is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum State {
    /// It takes part: no tombstone is collected without it.
    Active,
    /// It was away too long, or somebody said so: it counts in no majority until it returns.
    Retired,
    /// It has left for good.
    Left,
}

/// An entry of the roster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// What it is.
    pub state: State,
    /// The origin that it writes under.
    pub origin: Origin,
    /// The number of that incarnation.
    pub incarnation: u64,
    /// What people call it.
    pub name: String,
    /// The latest of the origins that it wrote under before.
    #[serde(default)]
    pub former: Vec<Former>,
}

/// A former origin of a member. Only releases before 0.4.0 use the other fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Former {
    /// The origin.
    pub origin: Origin,
    /// The first of the writes that are seen to.
    pub first: u64,
    /// The last of them; 0 if there are none.
    pub last: u64,
    /// The write with which the last of them was made again: only who holds all up to it may rely on that.
    pub by: Dot,
}

/// How a peer stands with the node that says so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Clearance {
    /// It is cleared: what it sends is taken.
    Active,
    /// Its entry, with its present origin, is not in the roster.
    Unknown,
    /// Its life is over.
    Retired,
    /// It lacks something up to the horizon.
    Behind,
}

/// How strong the side is that a node belongs to. Of two that must join each other's data, the lesser begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Rank {
    pub(crate) members: u32,
    pub(crate) first: Reverse<NodeId>,
    /// How many dots its horizon has.
    pub(crate) collected: u64,
    pub(crate) horizon: DigestHash,
}

impl Rank {
    /// In place of the number of members: the receiver has missed a fold, and gives way whatever its roster says.
    pub(crate) const SUCCESSOR: u32 = u32::MAX;
}

/// What both sides of a new link say. See the module's documentation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Handshake {
    /// Counts the handshakes of the sender's life, so that a late one is told from a later one.
    pub number: u32,
    /// The number of the sender's incarnation.
    pub incarnation: u64,
    /// What it holds.
    pub digest: Digest,
    /// Its Lamport counter.
    pub lamport: Lamport,
    /// Whether it wants a full copy from the receiver, and gives it nothing meanwhile.
    pub filling: bool,
    /// How strong its side is.
    pub rank: Rank,
    /// Its own entry of the roster.
    pub entry: Option<Write>,
    /// How the receiver stands with it, under the origin that it knows of it.
    pub you: Option<(Origin, Clearance)>,
    /// The greatest number of an incarnation of the receiver that the sender knows of. One that is
    /// greater than the receiver's own is of an incarnation that it does not remember.
    pub yours: u64,
    /// What it knows of the group of voters and of the mode.
    pub knows: Option<Box<Knows>>,
    /// Whether it makes clients' writes by itself: the cluster runs, in eventual mode.
    pub direct: bool,
    /// How the cluster is to begin, as far as it knows.
    pub start: Start,
    /// Whether it wants to be greeted in return.
    pub asks: bool,
}

impl Handshake {
    /// Whether the sender gives its writes to the receiver.
    pub(crate) fn gives(&self) -> bool {
        !self.filling && self.knows.as_ref().is_none_or(|knows| !knows.has_late_writes)
    }

    /// How the sender says that the receiver stands, if it speaks of the receiver's present `origin`.
    pub(crate) fn standing_of(&self, origin: Origin) -> Option<Clearance> {
        self.you.filter(|(you, _)| *you == origin).map(|(_, clearance)| clearance)
    }
}
