//! Messages for the operator that the protocol queues and the server logs.
//!
//! `Event` is a released, exhaustive enum, so it cannot take new variants.

use super::shard::Shard;

/// How many notices may wait. The server drains them after every input; other callers never do.
const NOTICES_MAX: usize = 64;

/// One line for the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Notice {
    /// Normal operation.
    Info(String),
    /// The operator may have to act.
    Warning(String),
    /// The node cannot continue without the operator.
    Error(String),
}

/// Notices that have not been logged yet.
#[derive(Debug, Default)]
pub(super) struct Notices(Vec<Notice>);

impl Shard {
    /// Queues a notice, unless the queue is full.
    pub(super) fn notify(&mut self, notice: Notice) {
        if self.notices.0.len() < NOTICES_MAX {
            self.notices.0.push(notice);
        }
    }

    /// Takes the queued notices, oldest first.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices.0)
    }
}
