//! Makes a backup propose entries by itself at once, if waiting for the primary is pointless.
//!
//! A backup forwards its entries to the primary, and *hedges* an entry, that is, proposes it itself, when the entry's
//! timer fires. The library has no call to do that sooner, so these methods advance its clock. That is safe, because
//! the library's safety never depends on timing.

use std::time::Duration;

use bytes::Bytes;

use super::format::parse_configurations;
use super::{FUTURE_REQUESTS_MAX, Group, timing};
use crate::protocol::model::time::Time;
use crate::protocol::wire::ledger::Voter;

/// Tracks the messages in which this voter has forwarded entries, for [`Group::hedge_stranded`].
#[derive(Debug, Default)]
pub(super) struct Forwards {
    /// The library's count of such messages, when all their entries were last known to be decided or hedged.
    settled_count: u64,
    /// The primary that got the first of the later messages.
    receiver: Option<Voter>,
}

impl Group {
    /// Hedges this voter's entries if they are *stranded*: they were forwarded to a voter that is no longer the primary
    /// and drops them, or to a primary without a link. Returns whether they were. Call it after each step of the library.
    pub(crate) fn hedge_stranded(&mut self, now: Time, is_linked: impl Fn(Voter) -> bool) -> bool {
        let count = self.library.metrics().forwarded;
        // An undecided entry that was hedged earlier has no timer, and must not be waited for.
        let waiting =
            self.proposals.undecided_count().min(count.saturating_sub(self.forwards.settled_count));
        if waiting > 0 {
            let Some(primary) = self.primary() else { return false };
            if *self.forwards.receiver.get_or_insert(primary) == primary && is_linked(primary) {
                return false;
            }
            self.fire_hedge_timers(now, waiting, |entries| entries);
        }
        self.forwards = Forwards { settled_count: count, receiver: None };
        waiting > 0
    }

    /// Fills slots with copies of `entry` without waiting for the primary, one copy per slot. The library replaces a
    /// dead primary only after a number of slots, and `log::takeover` calls this to get through them quickly. It fills
    /// the window, or stops at the slot at which the next primary takes over. Returns false, and does nothing, if too
    /// few slots are free.
    ///
    /// The library gives each entry a slot of its own if their hedge timers fire one by one.
    pub(crate) fn pad_slots(&mut self, now: Time, entry: &Bytes) -> bool {
        let (next_slot, window) = (self.decided_slot_count(), u64::from(self.window_slots()));
        let next_configuration_start = parse_configurations(&self.core_state())
            .into_iter()
            .flatten()
            .map(|(first_slot, _)| first_slot)
            .find(|first_slot| *first_slot > next_slot);
        let end = next_configuration_start.unwrap_or(u64::MAX).min(next_slot + window);
        let free_slots = end.saturating_sub(self.recorded_end());
        // Advancing the clock also makes the library retransmit its undecided slots early. To do that rarely, wait
        // until half a window is free, unless these are the last slots before the next configuration.
        if free_slots == 0 || free_slots < window / 2 && Some(end) != next_configuration_start {
            return false;
        }
        let mut slots_to_start = 0;
        for _ in 0..free_slots {
            // Propose each entry at its own instant, so that their hedge timers differ.
            self.clock_lead += Duration::from_nanos(1);
            slots_to_start += u64::from(self.propose(now, entry.clone()).is_ok());
        }
        // If several entries' timers fire together, as those of older, overdue entries do, they all go into one slot.
        self.fire_hedge_timers(now, slots_to_start, |entries| entries.min(1));
        true
    }

    /// Fires the library's timers in their order, until `wanted` hedges have begun or no hedge timer can be left.
    /// `count` turns the number of entries whose timers fire together into a number of hedges.
    fn fire_hedge_timers(&mut self, now: Time, mut wanted: u64, count: fn(u64) -> u64) {
        let last_hedge_at = self.library_time(now).0 + timing::HEDGE_MAX.as_nanos() as u64;
        // Other timers may be due in between, so allow more wake-ups than there are hedges.
        let wakes_max = wanted + 2 * FUTURE_REQUESTS_MAX as u64;
        for _ in 0..wakes_max {
            let Some(due) =
                self.library.next_deadline().filter(|due| wanted > 0 && due.0 <= last_hedge_at)
            else {
                break;
            };
            self.clock_lead = self.clock_lead.max(Time::from_nanos(due.0).since(self.now));
            let hedged_before = self.library.metrics().hedged;
            self.wake(now);
            wanted = wanted.saturating_sub(count(self.library.metrics().hedged - hedged_before));
        }
    }
}
