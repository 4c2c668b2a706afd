//! Deadlines for access control, which must also expire while the machine sleeps.
//!
//! On Linux and macOS the monotonic clock stops while the machine sleeps, and the wall clock can be set back. So the
//! elapsed time is the greater of the two clocks' readings. Setting the wall clock forward makes a deadline expire
//! early.

use std::time::{Duration, Instant, SystemTime};

use async_io::Timer;

/// How often a wait reads the clocks, since timers also stop while the machine sleeps.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A time limit that expires when either clock reaches it. Check it where access is granted, because a timer fires too
/// late after sleep.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    began: (Instant, SystemTime),
    length: Duration,
}

impl Deadline {
    pub(crate) fn after(length: Duration) -> Self {
        Self { began: (Instant::now(), SystemTime::now()), length }
    }

    /// The time since the deadline was set.
    pub(crate) fn elapsed(self) -> Duration {
        let (monotonic, wall) = self.began;
        monotonic.elapsed().max(wall.elapsed().unwrap_or_default())
    }

    pub(crate) fn left(self) -> Duration {
        self.length.saturating_sub(self.elapsed())
    }

    pub(crate) fn has_passed(self) -> bool {
        self.left().is_zero()
    }

    /// Completes when the deadline has passed. If that happens during sleep, it completes up to [`POLL_INTERVAL`] after
    /// the machine wakes.
    pub(crate) async fn wait(self) {
        while !self.has_passed() {
            Timer::after(self.left().min(POLL_INTERVAL)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_clock_ends_a_deadline() {
        let (hour, now) = (Duration::from_secs(3600), SystemTime::now());
        let deadline_since = |wall, length| Deadline { began: (Instant::now(), wall), length };
        assert!(
            !deadline_since(now, hour).has_passed()
                && !deadline_since(now, Duration::MAX).has_passed()
        );
        assert!(deadline_since(now - 12 * hour, hour).has_passed());
        let set_back = deadline_since(now + 12 * hour, Duration::from_millis(5));
        futures_lite::future::block_on(set_back.wait());
        assert!((set_back.length..hour).contains(&set_back.elapsed()));
    }
}
