//! What a replica has recorded for the dashboard's timeline. From wire level 22.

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

/// One thing that happened at a replica.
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
    /// With the slots that may have changed since the previous position.
    Reached(Position, Vec<Slot>),
}
