//! Finds out whether a write depends on the clock, at a node whose clock is in doubt (`state::peer_clocks`).
//!
//! A write does so if it sets or removes a TTL, or reads a key that has expired by any of the clocks in question. The
//! caller then discards the whole task. Commands reach keys only through `Execution`, which reports both here, so the
//! rule needs no list of commands. A plain `SET` reads nothing. `DEL` and flushes need no refusal either: they also
//! delete the keys that only look expired, and so have the same effect by every clock.

use std::cell::Cell;

use crate::protocol::model::time::WallTime;
use crate::protocol::store::VisibleKey;

/// The check of one task.
pub(in crate::protocol::command) struct ClockDoubt {
    /// The latest time on any of the clocks. A key with a later deadline is live by all of them.
    latest: WallTime,
    affects_task: Cell<bool>,
}

impl ClockDoubt {
    pub(in crate::protocol::command) fn new(latest: WallTime) -> Self {
        Self { latest, affects_task: Cell::new(false) }
    }

    pub(in crate::protocol::command) fn affects_task(&self) -> bool {
        self.affects_task.get()
    }

    pub(super) fn record_ttl_change(&self) {
        self.affects_task.set(true);
    }

    #[cold]
    pub(super) fn record_read(&self, key: &VisibleKey<'_>) {
        let deadline = key.deadline().map(WallTime).or_else(|| key.invisible_deadline());
        if deadline.is_some_and(|deadline| deadline <= self.latest) {
            self.affects_task.set(true);
        }
    }
}
