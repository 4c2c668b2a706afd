//! The messages of a watch in 0.5.0, at wire level 24. Later nodes use those of `watch` among themselves.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::watch::KeyChange;
use crate::protocol::id::ShardId;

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
    /// The requested shards that the node serves.
    pub(crate) shards: Vec<ShardId>,
    pub(crate) changes: Vec<KeyChange>,
    pub(crate) cursor: Cursor,
    /// Whether changes after the request's cursor are lost.
    pub(crate) has_gap: bool,
}

/// A position in one node's changes.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The id of the feed.
    pub(crate) recording: u64,
    /// This and `next` mean something only to a source that runs 0.5.0.
    pub(crate) resyncs: u64,
    pub(crate) next: u64,
}

/// The payload that a listener publishes for `quorumor watch`, following a serial number.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) changes: Vec<KeyChange>,
    /// Whether changes are lost, or a shard has no source now.
    pub(crate) has_gap: bool,
}
