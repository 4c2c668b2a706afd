//! Whether a member runs a consensus replica, and where its consensus records are while it does not.

use bytes::Bytes;

use crate::protocol::strong::group::Group;

/// Each variant has the consensus records, with the number of the last one.
#[derive(Debug)]
pub(super) enum Role {
    /// It does not vote, or waits for handshakes before it votes again.
    Idle((u64, Vec<Bytes>)),
    Voting(Box<Group>),
    /// It has stopped for this reason; see `halt`.
    Halted((u64, Vec<Bytes>), String),
}

impl Default for Role {
    fn default() -> Self {
        Self::Idle((0, Vec::new()))
    }
}

impl Role {
    pub(super) fn group_mut(&mut self) -> Option<&mut Group> {
        match self {
            Self::Voting(group) => Some(group),
            Self::Idle(_) | Self::Halted(..) => None,
        }
    }

    pub(super) fn records(&self) -> (u64, &[Bytes]) {
        match self {
            Self::Voting(group) => group.records(),
            Self::Idle((number, records)) | Self::Halted((number, records), _) => {
                (*number, records)
            }
        }
    }

    /// Stops voting, and keeps these records in place of its own. A halt stays.
    pub(super) fn stop(&mut self, records: (u64, Vec<Bytes>)) {
        match self {
            Self::Halted(kept, _) => *kept = records,
            _ => *self = Self::Idle(records),
        }
    }
}
