//! The entries (*notes*) that a replica records for the dashboard's timeline. From wire level 22.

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
    /// Whether something was left out to bound the work.
    pub(crate) has_gaps: bool,
    pub(crate) notes: Vec<(Duration, Note)>,
}

/// One timeline entry. `identity` matches a sent message with its receipt.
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
    /// The replica reached a new position. Lists the slots that may have changed since the previous one.
    Reached(Position, Vec<Slot>),
}
