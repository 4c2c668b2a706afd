//! The entries (*notes*) that a replica records for the dashboard's timeline, which shows the messages between members
//! and their effects. From wire level 22.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::id::NodeId;
use crate::protocol::shard::narration::{Narration, Position, Slot};

/// The notes after a cursor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// The member's monotonic clock, which also times the notes.
    pub(crate) now: Duration,
    /// The cursor for the next request.
    pub(crate) cursor: u64,
    /// Whether the recorder's rate limit has recently dropped notes.
    pub(crate) has_gaps: bool,
    pub(crate) notes: Vec<(Duration, Note)>,
}

/// One timeline entry. `identity` is a number derived from the message, by which the dashboard pairs a `Sent` note with
/// the `Received` notes of other members. `narration` is the message in plain words.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Note {
    Sent {
        to: Vec<NodeId>,
        identity: u32,
        narration: Narration,
    },
    Received {
        from: NodeId,
        identity: u32,
    },
    /// The replica's position (its version vector, or its progress in the log) has changed. Lists the log slots that
    /// may have changed since the previous position.
    Reached(Position, Vec<Slot>),
}
