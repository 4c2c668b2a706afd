//! The wire format of transfers: a mark, then MessagePack.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::activity::RequestIds;
use super::cache::Name;
use super::padding::Budget;
use super::stripes::Striping;
use crate::msgpack;
use crate::protocol::model::id::ShardId;

/// Begins a frame. MessagePack never uses the fifth byte, and a routed message has 0 as its fourth.
const MARK: [u8; 5] = [0, 0, 0, 1, 0xc1];

/// What a message is for, and so who waits while it is in transit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A log entry ahead of its votes. The receiver only caches it.
    Stage,
    /// A consensus message about a slot.
    Log,
    /// Requests for a voter or a replica, or entries for the primary.
    Request,
    Reply,
    Push,
    /// A chunk of a delta, or a state transfer.
    Delta,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Frame {
    /// Lost: so is its message.
    Offer(Offer),
    /// Asks for parts, each from an offset on. Repeated after a stall.
    Want(Vec<(Name, usize)>),
    /// Lost: the receiver asks again.
    Piece(Piece),
    /// Answers `Want` for parts that the sender no longer has. Its messages that name them are lost.
    Gone(Vec<Name>),
    /// Frees a part of the window, and may cancel a part. Lost: the mark expires.
    Ack {
        mark: u64,
        unwanted: Option<Name>,
        /// All bytes of the peer's parts that have come over this link or from forwarders. Level 28.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        arrived: Option<u64>,
    },
    /// The receiver has all parts of this offer. Lost: the offer expires.
    Done(u64),
    /// The sender's bytes for these shards are moving. Repeated while they are.
    Moving(BTreeSet<ShardId>),
    /// These requests of the receiver are waiting at the sender, or their replies are on their way. Repeated. Level 26.
    Pending(RequestIds),
    /// A long command holds up the sender. Repeated. Level 26.
    Busy,
    /// The sender will not send the parts of these offers. Lost: the receiver asks for them again. Level 26.
    Withdrawn(BTreeSet<u64>),
    /// An offer whose receivers exchange its large parts. Level 27.
    Striped(Offer, Striping),
    /// Asks the sender of this offer for a range of a part. Repeated after a stall. Level 27.
    WantRange(u64, Name, Range<usize>),
    /// Asks a forwarder for its stripe, or cancels that with an empty range. Lost: the stripe lags. Level 27.
    Forward(Name, Range<usize>),
    /// Asks for an `Echo` of this time, in nanoseconds on the sender's clock. Repeated. Level 27.
    Ping(u64),
    Echo(u64),
    /// The share of the sender's packets that this link loses, when it has changed. Level 28.
    Loss(f32),
    /// Asks for `Padding`, under a number. Lost: the measured rate is 0. Level 28.
    WantPadding(u8, Budget),
    Padding {
        request: u8,
        mark: Option<u64>,
        is_last: bool,
        bytes: Bytes,
    },
}

/// A message with some of its parts.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    /// Set if the sender keeps the parts until it gets `Done`.
    pub(super) id: Option<u64>,
    /// Set if the sender wants an `Ack`.
    pub(super) mark: Option<u64>,
    pub(super) shard: ShardId,
    pub(super) kind: Kind,
    pub(super) segments: Vec<Segment>,
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Segment {
    Inline(Bytes),
    Named(Name),
    Carried(Name, Bytes),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) name: Name,
    pub(super) offset: usize,
    pub(super) mark: Option<u64>,
    pub(super) bytes: Bytes,
    /// If from the part's source: see [`Striping::is_alone`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_alone: bool,
}

/// Whether a received frame belongs to a transfer.
pub(crate) fn is_frame(frame: &[u8]) -> bool {
    frame.starts_with(&MARK)
}

impl Frame {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend(MARK);
        msgpack::append(&mut bytes, self);
        bytes.into()
    }

    pub(super) fn decode(frame: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        msgpack::decode(frame.strip_prefix(&MARK).unwrap_or_default())
    }
}

impl Segment {
    /// Its length in the restored message.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Named(name) | Self::Carried(name, _) => name.bytes,
        }
    }
}
