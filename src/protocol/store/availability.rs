//! Whether the local copy is fit to answer clients, in a form that is read without the shard's lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// The state of the local copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Availability {
    /// It is current as far as this node knows.
    Serving,
    /// The node waits, for a bounded time, for its first handshake.
    Starting,
    /// The node is catching up with a reachable peer that is far ahead.
    Loading,
    /// The node cannot read the replicated log and has stopped.
    Halted,
}

/// An [`Availability`] that the shard writes and its readers share.
#[derive(Clone, Default, Debug)]
pub(crate) struct SharedAvailability(Arc<AtomicU8>);

impl SharedAvailability {
    #[inline]
    pub(crate) fn load(&self) -> Availability {
        match self.0.load(Ordering::Acquire) {
            0 => Availability::Serving,
            1 => Availability::Starting,
            2 => Availability::Loading,
            _ => Availability::Halted,
        }
    }
}

impl SharedAvailability {
    pub(crate) fn set(&self, state: Availability) {
        if self.load() != state {
            self.0.store(state as u8, Ordering::Release);
        }
    }
}
