//! Lets any thread cut short the sleep of a timer task.

use std::sync::atomic::{AtomicU64, Ordering};

use event_listener::{Event, EventListener};

/// No deadline, in nanoseconds of the host's clock.
pub(super) const NEVER: u64 = u64::MAX;

/// The deadline of a sleeping timer task. Dropping it wakes the task, which then ends.
///
/// The task calls [`Self::listen`], reads its deadline, calls [`Self::arm`] and reads the deadline
/// again. It sleeps only if that is unchanged, so no [`Self::request`] is missed.
pub(super) struct Wakeup {
    armed_at: AtomicU64,
    sooner: Event,
}

impl Wakeup {
    pub(super) fn new() -> Self {
        Self { armed_at: AtomicU64::new(NEVER), sooner: Event::new() }
    }

    pub(super) fn listen(&self) -> EventListener {
        self.sooner.listen()
    }

    /// Records until when the task is about to sleep.
    pub(super) fn arm(&self, at: u64) {
        self.armed_at.store(at, Ordering::SeqCst);
    }

    /// Wakes the task if it would sleep past `at`.
    #[inline]
    pub(super) fn request(&self, at: u64) {
        if at < self.armed_at.load(Ordering::SeqCst) {
            self.interrupt();
        }
    }

    /// Wakes the task now.
    pub(super) fn interrupt(&self) {
        self.sooner.notify(usize::MAX);
    }
}

impl Drop for Wakeup {
    fn drop(&mut self) {
        self.interrupt();
    }
}
