//! Tells a disk that hangs from one that is only slow.
//!
//! The syncing thread notes when it begins each step. A watcher *declares* a stall if one step lasts too long, and the
//! thread's next step ends it. So asking for the verdict, as every write does, reads no clock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use crate::lock::Mutex;

/// Whether the syncing thread makes progress.
#[derive(Debug, Default)]
pub(crate) struct Stall {
    /// Since when the thread has waited for the disk.
    busy_since: Mutex<Option<Instant>>,
    /// Changed only under the lock of `busy_since`.
    is_declared: AtomicBool,
}

impl Stall {
    /// Records that the thread has finished a step, and whether it now waits for the disk again.
    pub(super) fn record_step(&self, is_busy: bool) {
        let mut busy_since = self.busy_since.lock();
        *busy_since = is_busy.then(Instant::now);
        self.is_declared.store(false, Ordering::Relaxed);
    }

    /// Returns since when the thread has waited for the disk, if it does.
    pub(crate) fn busy_since(&self) -> Option<Instant> {
        *self.busy_since.lock()
    }

    /// Declares a stall, unless the step that began at `since` has ended.
    pub(crate) fn declare(&self, since: Instant) {
        let busy_since = self.busy_since.lock();
        self.is_declared.store(*busy_since == Some(since), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn is_declared(&self) -> bool {
        self.is_declared.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_lasts_only_as_long_as_its_step() {
        let stall = Stall::default();
        stall.record_step(true);
        let since = stall.busy_since().unwrap();
        stall.declare(since);
        assert!(stall.is_declared());
        stall.record_step(false);
        assert!(!stall.is_declared());
        stall.declare(since);
        assert!(!stall.is_declared(), "the watcher came too late");
    }
}
