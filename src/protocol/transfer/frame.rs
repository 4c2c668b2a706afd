//! The wire format of large-value transfers: a fixed prefix, then a `Frame` in MessagePack.
//!
//! A sender *offers* a message whose large *parts* are replaced by their names, and the receiver fetches the missing
//! parts in *pieces*. For flow control, the sender attaches a number, a *mark*, to some frames. The receiver returns it
//! in an `Ack`, which tells the sender that the bytes up to that frame have left the network.
//!
//! Several receivers can divide the work. Each fetches one *stripe* of a part from its *source*, the offer's sender,
//! and is that stripe's *forwarder* for the others (see `stripes`). *Padding* is filler that measures a link's rate.
//!
//! In the comments on `Frame`, "the sender" and "the receiver" usually mean those of that frame, and "if it is lost"
//! refers to that frame.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::activity::RequestIds;
use super::cache::PartName;
use super::padding::PaddingBudget;
use super::stripes::Striping;
use crate::msgpack;
use crate::protocol::model::id::ShardId;
use crate::protocol::wire::framing::TRANSFER_PREFIX;

/// The purpose of a message. It determines which requests get longer deadlines while the message is in transit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A log entry that is sent to a voter before it is proposed. The receiver only caches it.
    Stage,
    /// A consensus message about a slot.
    Log,
    /// Requests for a voter or a replica, or entries for the primary.
    Request,
    /// Replies to forwarded or routed requests.
    Reply,
    /// An eager push of writes.
    Push,
    /// A chunk of a delta, or a state transfer.
    Delta,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Frame {
    /// Announces a message. If this frame is lost, so is the message.
    Offer(Offer),
    /// Requests parts, each starting at an offset. Repeated after a stall.
    Want(Vec<(PartName, usize)>),
    /// Carries bytes of a requested part. If it is lost, the receiver requests them again.
    Piece(Piece),
    /// Answers `Want` for parts that the sender no longer has. The receiver drops that sender's messages that need
    /// them.
    Gone(Vec<PartName>),
    /// Acknowledges `mark`, which frees its bytes in the sender's window, and cancels the part `unwanted`, if any. If
    /// it is lost, the mark expires.
    Ack {
        mark: u64,
        unwanted: Option<PartName>,
        /// The total bytes of the acknowledged peer's own parts that have arrived at this frame's sender, directly or
        /// through forwarders.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        arrived: Option<u64>,
    },
    /// Confirms that the receiver has all parts of the offer with this ID. If it is lost, the offer expires.
    Done(u64),
    /// Reports that the sender's transfers for these shards are making progress. Repeated as long as they are.
    Moving(BTreeSet<ShardId>),
    /// Reports that these requests of the receiver are waiting at the sender, or that their replies are in transit.
    /// Repeated periodically.
    Pending(RequestIds),
    /// Reports that a long command is blocking the sender. Repeated periodically.
    Busy,
    /// The sender will not send the parts of these offers. If it is lost, the receiver requests them again.
    Withdrawn(BTreeSet<u64>),
    /// An offer whose receivers exchange its large parts as stripes.
    Striped(Offer, Striping),
    /// Requests a range of a part from the sender of the offer with this ID. Repeated after a stall.
    WantRange(u64, PartName, Range<usize>),
    /// Requests a stripe from its forwarder. An empty range cancels the request. If it is lost, the stripe lags and is
    /// fetched from the source.
    Forward(PartName, Range<usize>),
    /// Requests an `Echo` of this time, in nanoseconds on the sender's clock. Sent repeatedly.
    Ping(u64),
    /// Answers `Ping` with the same time.
    Echo(u64),
    /// Reports the fraction of the sender's packets that this link loses, when that has changed.
    Loss(f32),
    /// Requests `Padding` frames with this request number, to measure the link's rate. If it is lost, the measured rate
    /// is 0.
    WantPadding(u8, PaddingBudget),
    /// Filler bytes for the `WantPadding` with the number `request`.
    Padding { request: u8, mark: Option<u64>, is_last: bool, bytes: Bytes },
}

/// A message in which each part is either included or only named.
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

/// A section of an offered message. The message is the concatenation of its segments.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Segment {
    /// Bytes that are too few to be a part.
    Inline(Bytes),
    /// A part that the receiver takes from its cache, or else fetches.
    Named(PartName),
    /// A part whose bytes are included in the offer.
    Carried(PartName, Bytes),
}

/// The bytes of the part `name`, from `offset`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) name: PartName,
    pub(super) offset: usize,
    /// Set if the sender wants an `Ack`.
    pub(super) mark: Option<u64>,
    pub(super) bytes: Bytes,
    /// Whether to fetch all stripes from the source. Only meaningful in a piece from the part's source; see
    /// [`Striping::is_source_only`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_source_only: bool,
}

/// Whether a received frame belongs to a transfer.
pub(crate) fn is_frame(frame: &[u8]) -> bool {
    frame.starts_with(&TRANSFER_PREFIX)
}

impl Frame {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend(TRANSFER_PREFIX);
        msgpack::append(&mut bytes, self);
        bytes.into()
    }

    pub(super) fn decode(frame: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        msgpack::decode(frame.strip_prefix(&TRANSFER_PREFIX).unwrap_or_default())
    }
}

impl Segment {
    /// Returns the segment's length in the restored message.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Named(name) | Self::Carried(name, _) => name.bytes,
        }
    }
}
