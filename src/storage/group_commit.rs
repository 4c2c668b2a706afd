//! Decides when to sync the records that clients wait for.
//!
//! A client sends its next write soon after its reply. If each sync began as soon as the last had ended, the clients
//! would form two groups that take turns, and every write would wait for two syncs. So after a sync the journal waits
//! until as many bytes are awaited as were under way at its end, but only for a part of that sync's time. A lone client
//! is the whole group, and so waits for nobody. Votes never wait.
//!
//! Waking the journal's thread can take a third as long as a sync. So while clients write in a tight loop, the thread
//! polls for their next records instead of sleeping.

use std::time::{Duration, Instant};

/// A sync is delayed by at most the time of the previous one, divided by this.
const DELAY_DIVISOR: u32 = 4;

/// The delay after a sync that took unusually long.
const DELAY_MAX: Duration = Duration::from_millis(5);

/// How long the thread polls after a sync: about the time in which a nearby client turns a reply into its next write.
const POLL_TIME: Duration = Duration::from_micros(150);

/// The clients that the next sync waits for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Group {
    bytes: usize,
    /// When their last sync ended.
    ended: Instant,
    pub(super) until: Instant,
}

impl Group {
    /// The group after a sync from `began` to `ended`. `bytes` is what it has synced for clients, plus what they have
    /// written meanwhile.
    pub(super) fn after_sync(bytes: usize, began: Instant, ended: Instant) -> Self {
        let delay = ((ended - began) / DELAY_DIVISOR).min(DELAY_MAX);
        // Records differ in size, so the group counts as complete a little early.
        Self { bytes: bytes - bytes / 16, ended, until: ended + delay }
    }

    /// Whether a sync of `awaited_bytes` must still wait for more clients.
    pub(super) fn is_gathering(self, awaited_bytes: usize, now: Instant) -> bool {
        awaited_bytes < self.bytes && now < self.until
    }

    /// Whether a sync that begins `now` has followed so closely that polling for the next one pays. The limit allows for
    /// the time that it took to wake the thread.
    pub(super) fn is_in_tight_loop(self, now: Instant) -> bool {
        now < self.ended + 2 * POLL_TIME
    }

    pub(super) fn is_worth_polling(self, now: Instant) -> bool {
        now < self.ended + POLL_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_waits_for_the_last_one_s_clients_but_not_for_long() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let group = Group::after_sync(5_000, began, at(8));
        assert!(group.is_gathering(2_500, at(9)));
        assert!(!group.is_gathering(5_000, at(9)), "all are back");
        assert!(!group.is_gathering(2_500, at(10)), "the others have stopped");
        assert!(!Group::after_sync(100, began, at(8)).is_gathering(99, at(8)), "a lone client");
        assert!(!Group::after_sync(5_000, began, at(9_000)).is_gathering(1, at(9_005)));
    }
}
