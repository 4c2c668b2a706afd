//! The queries and events of a watch: within a node, between nodes, and between a node and `quorumor watch`.
//!
//! A *watch* follows the keys with a prefix. A *feed* is its source of events at one node. A *mirror* is a watch that
//! first lists the existing keys, and then follows their current values. A feed delivers its events in a `Batch`.
//! Between nodes, an encoded batch is split into *pieces*.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::msgpack;
use crate::protocol::command::operation::{ANSWER_BYTES_MAX, Answer};
use crate::protocol::model::cell::is_reserved;
use crate::protocol::model::database::Database;
use crate::protocol::model::id::ShardId;
use crate::protocol::store::Kind;

/// How long a peer may take to answer. The slowest supported links have a round trip of 4 s.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of a [`Piece`]. It fits a socket's buffer, and crosses a slow link well within [`PEER_TIMEOUT`].
pub(crate) const PIECE_BYTES: usize = 64 << 10;

/// The longest message that is sent in pieces: the largest value with its encoding.
const MESSAGE_BYTES_MAX: usize = 2 * ANSWER_BYTES_MAX;

/// The keys that a watch follows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Query {
    pub(crate) database: Database,
    pub(crate) prefix: ByteBuf,
    pub(crate) detail: Detail,
}

/// What a watch reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Detail {
    /// An [`Event::Change`] per write, without values.
    Keys,
    /// Like `Keys`, with the values of short strings.
    Changes,
    /// An [`Event::Value`] for each present key, and again after it has changed.
    Mirror,
}

/// One item of a watch.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    /// A write or an expiry. `remains` says whether the key still has a stored value, as it does after a delete that
    /// lost to a concurrent write.
    Change { change: KeyChange, remains: bool },
    /// A key with its type and whole value (see `listing::read_whole`), or with `None` if it does not exist.
    Value(ByteBuf, Option<(Kind, Answer)>),
    /// Some earlier changes were not reported: the feed has dropped them, or began later than the watch.
    Lost,
    /// The watch may be incomplete, for this reason, until the next [`Event::Current`].
    Gap(String),
    /// A mirror starts over: the reader must discard earlier values.
    Reset,
    /// The watch is complete: every shard reports its changes, and a mirror has delivered all present values.
    Current,
}

/// What happened to a key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeyChange {
    pub(crate) key: ByteBuf,
    /// The event's name, as in keyspace notifications.
    pub(crate) event: String,
    /// The new value of a short string.
    pub(crate) value: Option<ByteBuf>,
}

/// The next events of one feed, and its status after them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) events: Vec<Event>,
    pub(crate) status: Status,
}

/// The state of a feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Status {
    /// It has not reported yet.
    Opening,
    /// The feed is still listing the existing values.
    Listing,
    Live,
    /// A replica may be missing writes, for example without a quorum.
    Stalled(String),
    /// The feed has ended for this reason, and the watch must open another feed for its shards.
    Ended(String),
}

/// A watch's request to a feed at a peer. If the request or its response is lost, the watch abandons the feed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Opens the feed for these shards, and reads from it.
    Open(Query, Vec<ShardId>),
    /// Asks for the next piece of a [`Batch`].
    Read,
    /// Keeps the feed open for a slow reader.
    Renew,
    Close,
}

/// A part of an encoded message. The receiver asks for each piece, so a large value neither fills a link's queue nor
/// times out.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Piece {
    bytes: Bytes,
    is_last: bool,
}

/// Splits an encoded message into pieces. It stores the bytes that are not sent yet.
#[derive(Default)]
pub(crate) struct PieceSplitter(Bytes);

/// Reassembles a message from its pieces. It stores the bytes that have arrived.
#[derive(Default)]
pub(crate) struct PieceAssembler(Vec<u8>);

/// The pieces do not decode to a message, or exceed `MESSAGE_BYTES_MAX`.
#[derive(Debug)]
pub(crate) struct MalformedPieces;

impl Query {
    /// A query in database 0.
    pub(crate) fn new(prefix: &[u8], detail: Detail) -> Self {
        Self { database: Database::DEFAULT, prefix: ByteBuf::from(prefix), detail }
    }

    pub(crate) fn is_mirror(&self) -> bool {
        self.detail == Detail::Mirror
    }

    /// Returns a stored key without its database prefix, if the key matches the query.
    pub(crate) fn matching_name<'a>(&self, stored_key: &'a [u8]) -> Option<&'a [u8]> {
        let (database, name) = Database::split(stored_key);
        (database == self.database && name.starts_with(&self.prefix) && !is_reserved(stored_key))
            .then_some(name)
    }
}

impl Event {
    /// Estimates the event's memory, including its allocations.
    pub(crate) fn bytes(&self) -> usize {
        2 * size_of::<Self>()
            + match self {
                Self::Change { change, .. } => {
                    change.key.len() + change.value.as_ref().map_or(0, |it| it.len())
                }
                Self::Value(key, value) => {
                    key.len() + value.as_ref().map_or(0, |(_, it)| it.bytes())
                }
                _ => 0,
            }
    }
}

impl Batch {
    pub(crate) fn ended(reason: impl Into<String>) -> Self {
        Self { events: Vec::new(), status: Status::Ended(reason.into()) }
    }

    /// Whether the batch has anything new for a reader that last saw `status`. A batch of a listing always counts,
    /// because the listing advances even when it finds no matching key.
    pub(crate) fn has_update(&self, status: &Status) -> bool {
        !self.events.is_empty() || self.status != *status || self.status == Status::Listing
    }

    /// Whether the feed has dropped changes.
    pub(crate) fn has_lost_changes(&self) -> bool {
        self.events.iter().any(|event| matches!(event, Event::Lost))
    }
}

impl PieceSplitter {
    pub(crate) fn of(message: &impl Serialize) -> Self {
        Self(msgpack::encode(message).into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and returns the next piece.
    pub(crate) fn take_piece(&mut self) -> Piece {
        let bytes = self.0.split_to(self.0.len().min(PIECE_BYTES));
        Piece { bytes, is_last: self.0.is_empty() }
    }
}

impl PieceAssembler {
    /// Appends a piece. Returns the decoded message if that was the last piece.
    pub(crate) fn add<T: DeserializeOwned>(
        &mut self,
        piece: Piece,
    ) -> Result<Option<T>, MalformedPieces> {
        if self.0.len() > MESSAGE_BYTES_MAX {
            return Err(MalformedPieces);
        }
        self.0.extend_from_slice(&piece.bytes);
        let message = piece.is_last.then(|| msgpack::decode(&std::mem::take(&mut self.0)));
        message.transpose().map_err(|_| MalformedPieces)
    }
}
