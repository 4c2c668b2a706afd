//! Finds out whether a task depends on the clock, at a node whose clock is in doubt (`state::peer_clocks`).
//!
//! A write does so if it sets or removes a TTL, or reads a key that has expired by any of the clocks in question. The
//! caller then discards the whole task. Commands reach keys only through `Execution`, which reports both here, so the
//! rule needs no list of commands. A plain `SET` reads nothing. `DEL` and flushes need no refusal either: they also
//! delete the keys that only look expired, and so have the same effect by every clock.
//!
//! A read does so if this node's clock is outvoted, and the key has expired by only one of this clock and the majority's.

use std::cell::Cell;
use std::ops::RangeInclusive;

use crate::protocol::model::skew::Disagreement;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::VisibleKey;

/// The check of one task.
pub(in crate::protocol::command) struct ClockDoubt {
    /// The task must read no key with one of these deadlines.
    disputed: RangeInclusive<WallTime>,
    affects_task: Cell<bool>,
}

impl ClockDoubt {
    /// Returns `None` for a task that needs no check.
    pub(in crate::protocol::command) fn new(clocks: &Disagreement, is_write: bool) -> Option<Self> {
        let [(_, own), (_, other)] = clocks.skew.0;
        let disputed = if is_write {
            WallTime(0)..=clocks.latest
        } else {
            clocks.is_outvoted.then(|| own.min(other)..=own.max(other))?
        };
        Some(Self { disputed, affects_task: Cell::new(false) })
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
        if deadline.is_some_and(|deadline| self.disputed.contains(&deadline)) {
            self.affects_task.set(true);
        }
    }
}
