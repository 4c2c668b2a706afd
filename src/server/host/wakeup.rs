//! Lets any thread cut short the sleep of a timer task.

use std::sync::atomic::{AtomicU64, Ordering};

use event_listener::{Event, EventListener};

/// No deadline, in nanoseconds of the host's clock.
pub(crate) const NEVER: u64 = u64::MAX;

/// The deadline of a sleeping timer task. Dropping it wakes the task, which then ends.
///
/// The task calls [`Self::listen`], reads its deadline, calls [`Self::arm`] and reads the deadline
/// again. It sleeps only if that is unchanged, so no [`Self::request`] is missed.
pub(crate) struct Wakeup {
    armed_at: AtomicU64,
    interrupted: Event,
}

impl Wakeup {
    pub(crate) fn new() -> Self {
        Self { armed_at: AtomicU64::new(NEVER), interrupted: Event::new() }
    }

    pub(crate) fn listen(&self) -> EventListener {
        self.interrupted.listen()
    }

    /// Records until when the task is about to sleep.
    pub(crate) fn arm(&self, at: u64) {
        self.armed_at.store(at, Ordering::SeqCst);
    }

    /// Wakes the task if it would sleep past `at`.
    #[inline]
    pub(crate) fn request(&self, at: u64) {
        if at < self.armed_at.load(Ordering::SeqCst) {
            self.interrupt();
        }
    }

    /// Wakes the task now.
    pub(crate) fn interrupt(&self) {
        self.interrupted.notify(usize::MAX);
    }
}

impl Drop for Wakeup {
    fn drop(&mut self) {
        self.interrupt();
    }
}
