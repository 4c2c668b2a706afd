//! Whether the local copy is fit to answer clients, in a form that is read without the shard's lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The state of the local copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Availability {
    /// It is current as far as this node knows.
    Serving,
    /// The node waits, for a bounded time, for its first handshake.
    Starting,
    /// The node is catching up with a reachable peer that is far ahead, or has only part of its first copy.
    Loading,
    /// The node cannot read the replicated log and has stopped.
    Halted,
}

/// The availability at one instant, and whether a resync is under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Condition(u64);

impl Condition {
    /// The bit for a resync. The [`Availability`] is below it.
    const RESYNC: u64 = 4;

    #[inline]
    pub(crate) fn availability(self) -> Availability {
        match self.0 % Self::RESYNC {
            0 => Availability::Serving,
            1 => Availability::Starting,
            2 => Availability::Loading,
            _ => Availability::Halted,
        }
    }

    #[inline]
    pub(crate) fn is_resyncing(self) -> bool {
        self.0 & Self::RESYNC != 0
    }
}

/// A [`Condition`] that the shard writes and its readers share.
#[derive(Clone, Default, Debug)]
pub(crate) struct SharedAvailability(Arc<AtomicU64>);

impl SharedAvailability {
    #[inline]
    pub(crate) fn condition(&self) -> Condition {
        Condition(self.0.load(Ordering::Acquire))
    }

    #[inline]
    pub(crate) fn load(&self) -> Availability {
        self.condition().availability()
    }

    pub(crate) fn set(&self, state: Availability, is_resyncing: bool) {
        let new = u64::from(is_resyncing) * Condition::RESYNC + state as u64;
        if new != self.condition().0 {
            self.0.store(new, Ordering::Release);
        }
    }
}
