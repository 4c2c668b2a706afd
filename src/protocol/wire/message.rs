//! The messages that the replicas of a shard exchange.
//!
//! Any message may be lost, duplicated or delayed. The variants say what happens after a loss. Incoming messages are
//! untrusted: `codec` checks their encoding, and `state::validation` their writes and version vectors.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::chunk::Chunk;
use super::member::Handshake;
use super::strong_message::StrongMessage;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Fingerprint;

pub use super::chunk::ExchangeId;

/// The highest wire level of this build. A level covers the message format and how voters execute a log entry;
/// `docs/formats.md` says when it changes.
pub const WIRE_VERSION: u8 = crate::protocol::model::level::LEVEL_MAX;

/// Estimates of encoded sizes in bytes: of an envelope without its payload, of a handshake without its vector and
/// roster entry, of a member's address, and of a pub/sub message without its channel and payload.
const ENVELOPE_BYTES: usize = 64;
const HANDSHAKE_BYTES: usize = 100;
const MEMBER_BYTES: usize = 64;
const PUBLISHED_OVERHEAD_BYTES: usize = 32;

/// Identifies one round or query. The initiator picks it at random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct RoundId(pub u64);

/// The subset of a shard's keys that a message concerns. So far the only scope is the whole shard.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Scope(pub u16);

/// A message with its header.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The wire level of the link, at most [`WIRE_VERSION`].
    pub version: u8,
    /// The shard that the message is for.
    pub shard: ShardId,
    /// The part of the shard.
    pub scope: Scope,
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The sender's origin. Messages from its earlier incarnations are ignored.
    pub origin: Origin,
    /// The payload.
    pub message: Message,
}

/// A range of node ids, with inclusive bounds. It names the peers to which a relay forwards a push.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Span {
    /// The least id.
    pub first: NodeId,
    /// The greatest id.
    pub last: NodeId,
}

/// The directions in which the sender of a digest wants deltas to flow. A `Digest` with neither refuses the
/// receiver's request for a delta.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Interest {
    /// Pull: the sender wants the cells that it lacks.
    pub take: bool,
    /// Push: the sender wants the receiver's digest, to send it the cells that it lacks.
    pub give: bool,
}

/// The most members that one message names.
pub const MEMBERS_MAX: usize = 1_024;

/// Where a member can be reached.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The member.
    pub node: NodeId,
    /// The member's address, as the sender sees it.
    pub address: SocketAddr,
}

/// The maximum size of a pub/sub message that is sent to peers, including its channel. It fits into one frame of a
/// long-lived stream, with room to spare.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 1_000_000;

/// A message that a client publishes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Published {
    /// The channel.
    #[serde(with = "serde_bytes")]
    pub channel: Box<[u8]>,
    /// The payload.
    #[serde(with = "serde_bytes")]
    pub message: Box<[u8]>,
}

impl Published {
    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.message.len() + PUBLISHED_OVERHEAD_BYTES
    }
}

/// A message from one node to another about one shard.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// New writes, sent at once by their writer or a relay. If it is lost, a round delivers them.
    Push {
        /// The writes.
        #[serde(with = "crate::protocol::model::packed")]
        writes: Vec<Write>,
        /// The peers to which the receiver should relay the writes, if any.
        relay: Option<Span>,
    },
    /// Opens a round. It gets no answer if nothing differs. If it is lost, another round follows.
    Open {
        /// The round.
        round: RoundId,
        /// The hash of the sender's version vector.
        hash: DigestHash,
        /// The fingerprint of the sender's cells: equal vectors must have equal ones.
        fingerprint: Fingerprint,
        /// The sender's version vector, if including it is cheaper than another message.
        digest: Option<Digest>,
        /// The direction of the round.
        wish: Interest,
    },
    /// Answers an `Open` or a `Digest` with the sender's version vector. If it is lost, the round ends.
    Digest {
        /// The round.
        round: RoundId,
        /// The sender's version vector.
        digest: Digest,
        /// The direction in which the round continues.
        wish: Interest,
    },
    /// One chunk of the cells that the receiver lacks. If it is lost, the exchange is abandoned, and only the writes
    /// that arrived are merged.
    Delta {
        /// The round.
        round: RoundId,
        /// The chunk.
        chunk: Chunk,
        /// In the first chunk of a round's first delta: the sender's version vector, which requests a delta in return.
        digest: Option<Digest>,
    },
    /// Acknowledges that a chunk was applied, so another may be sent. After the last chunk it only closes the stream.
    /// If it is lost, the exchange stalls and times out.
    Credit {
        /// The round.
        round: RoundId,
    },
    /// Declines the rest of a delta, because another long delta is arriving or there are too many exchanges. The
    /// delta's sender replies with its own `Decline`, which closes the stream. If it is lost, the exchange stalls and
    /// times out.
    Decline {
        /// The round.
        round: RoundId,
    },
    /// Requests an immediate `Answer`. If it is lost, the sender retries or gives up.
    Ask {
        /// The query's id, which the answer repeats.
        round: RoundId,
        /// The dot to check for, if any.
        dot: Option<Dot>,
    },
    /// Announces other members' addresses. They are only hints: the node at an address must prove its identity. If it
    /// is lost, another peer sends them, or they are sent again when a link next comes up.
    Members {
        /// The members that the sender is linked with.
        members: Vec<Member>,
    },
    /// Forwards pub/sub messages from the sender's clients to the receiver's subscribers. If it is lost, they are never
    /// delivered, as with a disconnected subscriber.
    Publish {
        /// The messages, in their order.
        messages: Vec<Published>,
    },
    /// A handshake: the sender's identity, its version vector and whether it admits the receiver; see `roster`. Sent
    /// when a link comes up, when that state changes, and on request. If it is lost, either side requests it again with
    /// its next round.
    #[serde(rename = "Greet")]
    Handshake(Box<Handshake>),
    /// Reports the dots that the sender holds durably, for tombstone collection; see `stability`. If it is lost, the
    /// node that needs it requests it again.
    Report {
        /// The sender's durable version vector, if the receiver does not know it yet.
        vector: Option<Digest>,
        /// If set, requests a report in return. The value is the hash of the vector that the sender last got from the
        /// receiver, so that the receiver need not repeat that vector.
        wants: Option<DigestHash>,
    },
    /// A message about the replicated log or the mode; see `strong`.
    Strong(Box<StrongMessage>),
    /// Answers `Ask` with a summary of the sender's data.
    Answer {
        /// The query's id.
        round: RoundId,
        /// Whether the sender holds the queried dot and all earlier dots of its origin.
        covers: bool,
        /// The hash of the sender's version vector.
        hash: DigestHash,
        /// The fingerprint of the sender's cells.
        fingerprint: Fingerprint,
    },
}

impl Message {
    /// Estimates the encoded size in bytes. The estimate is meant to be a little too high rather than too low.
    pub fn bytes(&self) -> usize {
        let writes_bytes = |writes: &[Write]| writes.iter().map(Write::bytes).sum::<usize>();
        let digest_bytes = |digest: &Option<Digest>| {
            digest.as_ref().map_or(0, |Digest(vector)| vector.wire_bytes())
        };
        ENVELOPE_BYTES
            + match self {
                Self::Push { writes, .. } => writes_bytes(writes),
                Self::Open { digest, .. } => digest_bytes(digest),
                Self::Digest { digest, .. } => digest.0.wire_bytes(),
                Self::Delta { chunk, digest, .. } => {
                    let captured_bytes = chunk.captured.as_ref().map_or(0, |captured| {
                        captured.vector.wire_bytes()
                            + captured.horizon.as_ref().map_or(0, VersionVector::wire_bytes)
                    });
                    writes_bytes(&chunk.writes) + captured_bytes + digest_bytes(digest)
                }
                Self::Handshake(handshake) => {
                    HANDSHAKE_BYTES
                        + handshake.digest.0.wire_bytes()
                        + handshake.entry.as_ref().map_or(0, Write::bytes)
                }
                Self::Report { vector, .. } => digest_bytes(vector),
                Self::Strong(message) => message.bytes(),
                Self::Members { members } => MEMBER_BYTES * members.len(),
                Self::Publish { messages } => messages.iter().map(Published::bytes).sum(),
                Self::Credit { .. }
                | Self::Decline { .. }
                | Self::Ask { .. }
                | Self::Answer { .. } => 0,
            }
    }

    /// Whether the message has cells to be applied.
    pub(crate) fn brings_writes(&self) -> bool {
        matches!(self, Self::Push { .. } | Self::Delta { .. })
    }

    /// Returns the label of this kind of message in metrics and traces.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Push { .. } => "push",
            Self::Open { .. } => "open",
            Self::Digest { .. } => "digest",
            Self::Delta { .. } => "delta",
            Self::Credit { .. } => "credit",
            Self::Decline { .. } => "decline",
            Self::Ask { .. } => "ask",
            Self::Members { .. } => "members",
            Self::Publish { .. } => "publish",
            Self::Answer { .. } => "answer",
            Self::Handshake(_) => "greet",
            Self::Report { .. } => "report",
            Self::Strong(_) => "strong",
        }
    }
}

impl Span {
    /// Whether `node` lies within the bounds.
    pub fn contains(&self, node: NodeId) -> bool {
        self.first <= node && node <= self.last
    }
}
