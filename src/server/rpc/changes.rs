//! How a node reads the recent changes of keys at a replica, for `quorumor watch`. From wire level 24.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::protocol::id::ShardId;

/// How long a peer may take. The slowest supported links have a round trip of 4 s.
pub(crate) const PEER_TIME: Duration = Duration::from_secs(5);

/// Asks for the changes after a cursor. If it or its response is lost, the watch reports a gap.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) prefix: ByteBuf,
    pub(crate) shards: Vec<ShardId>,
    /// `None` starts at the present.
    pub(crate) cursor: Option<Cursor>,
}

/// The answer to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Response {
    /// Those of the requested shards that the node serves.
    pub(crate) shards: Vec<ShardId>,
    pub(crate) changes: Vec<KeyChange>,
    pub(crate) cursor: Cursor,
    /// Whether changes after the request's cursor are lost.
    pub(crate) has_gap: bool,
}

/// A position in one node's changes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The random id of the recording.
    pub(crate) recording: u64,
    /// The node's resyncs, which replace data without reporting changes.
    pub(crate) resyncs: u64,
    pub(crate) next: u64,
}

/// What happened to a key of database 0.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeyChange {
    pub(crate) key: ByteBuf,
    /// As in keyspace notifications.
    pub(crate) event: String,
    /// The new value of a short string.
    pub(crate) value: Option<ByteBuf>,
}
