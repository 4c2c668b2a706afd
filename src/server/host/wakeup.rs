//! Lets any thread cut short the sleep of a timer task.

use std::sync::atomic::{AtomicU64, Ordering};

use event_listener::{Event, EventListener};

/// No deadline, in nanoseconds of the host's clock.
pub(crate) const NEVER: u64 = u64::MAX;

/// Wakes a sleeping timer task when its deadline moves earlier. Dropping it wakes the task too, which then ends.
///
/// The task calls `listen`, reads its deadline, calls `arm` and reads the deadline again. It sleeps only if the
/// deadline is unchanged. A thread that changes the deadline calls `request` afterwards, so either the task sees the
/// change or the thread sees that the task is asleep.
pub(crate) struct Wakeup {
    /// Until when the task sleeps, in nanoseconds of the host's clock.
    sleeps_until: AtomicU64,
    interrupted: Event,
}

impl Wakeup {
    pub(crate) fn new() -> Self {
        Self { sleeps_until: AtomicU64::new(NEVER), interrupted: Event::new() }
    }

    /// Returns a future that completes at the next interruption.
    pub(crate) fn listen(&self) -> EventListener {
        self.interrupted.listen()
    }

    /// Records until when the task is about to sleep.
    pub(crate) fn arm(&self, at: u64) {
        self.sleeps_until.store(at, Ordering::SeqCst);
    }

    /// Wakes the task if it would sleep past `at`.
    #[inline]
    pub(crate) fn request(&self, at: u64) {
        if at < self.sleeps_until.load(Ordering::SeqCst) {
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
