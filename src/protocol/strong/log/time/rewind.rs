//! Sets the log's time back after the clocks of a majority were set back.
//!
//! Entries only move the log's time forward, so TTLs would stand still until the clocks caught up. While the log is
//! ahead, proposers advance it by their monotonic clocks instead. Then a [`Rewind`] entry sets it back. At every voter
//! alike, that entry
//! - deletes the keys that had expired and would otherwise reappear;
//! - moves back the deadlines that were set by the wrong time, so their TTLs keep running. These are the ones written
//!   since the proposer saw the time jump forward, or since it started.
//!
//! A rewind waits while any member has declared keys purgeable that expire after the new time (`lifecycle::expiry`).
//! Otherwise one voter could still store a key that another has purged, and they would delete different keys.

use std::time::Duration;

use super::Timekeeper;
use super::clock::{STEP_MILLISECONDS_MIN, extrapolate};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::model::cell::{CellWrite, Content, Field, Seen};
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::role;
use crate::protocol::model::stamp::Lamport;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::store::index::Slot;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Entry, Rewind};
use crate::protocol::wire::notice::Notice;

/// The least time for which the log must be ahead before a rewind, so that a delayed message cannot cause one.
const CONFIRMATION_MIN: Duration = Duration::from_secs(2);

/// Before a rewind, the clocks must keep their new time for as long as they kept the old one, but at most for this
/// time. If the log followed a brief error, it would move deadlines back, and those keys would expire early when the
/// clocks are corrected.
const CONFIRMATION_MAX: Duration = Duration::from_secs(600);

/// One voter's observations of the log's time.
#[derive(Debug, Default)]
pub(super) struct LogTime {
    /// A recent time of the log, and when it was seen.
    anchor: Option<(WallTime, Time)>,
    /// The log's Lamport counter when its time last jumped forward, or was first seen. A rewind moves the deadlines
    /// that were written after it.
    counter_at_jump: Lamport,
    /// When `counter_at_jump` was set, or `None` once a rewind has been proposed.
    jumped_at: Option<Time>,
    /// Since when the log is ahead of the clocks, or when a rewind was last proposed.
    ahead_since: Option<Time>,
}

impl LogTime {
    /// The log's time if it had kept running since `anchor`.
    pub(super) fn extrapolated(&self, now: Time) -> Option<WallTime> {
        self.anchor.map(|anchor| extrapolate(anchor, now))
    }

    pub(super) fn is_ahead(&self) -> bool {
        self.ahead_since.is_some()
    }
}

impl Timekeeper {
    /// Moves the log's time forward to `wall`, if that is later, and notes whether it has jumped.
    pub(crate) fn advance_log_time(
        &mut self,
        hard_state: &mut HardState,
        now: Time,
        wall: WallTime,
    ) {
        let (ledger, time) = (&mut hard_state.ledger, &mut self.log_time);
        if wall <= ledger.wall && time.anchor.is_some() {
            return;
        }
        ledger.wall = ledger.wall.max(wall);
        let is_steady =
            |expected: WallTime| ledger.wall.0.saturating_sub(expected.0) <= STEP_MILLISECONDS_MIN;
        let jumped = !time.extrapolated(now).is_some_and(is_steady);
        if jumped && let Some(strong_epoch) = &ledger.opened {
            time.jumped_at = Some(now);
            time.counter_at_jump =
                Lamport(strong_epoch.lamport.0.saturating_add(strong_epoch.count));
        }
        // While the log is ahead, proposers extrapolate its time from `anchor`. An entry's time is already old when the
        // entry is applied, so moving the anchor to it would lose the latency of each commit.
        if jumped || !time.is_ahead() {
            time.anchor = Some((ledger.wall, now));
        }
    }
}

impl Log {
    /// Proposes a rewind if the log has stayed ahead of the clocks. When it first notices that, it returns the clocks'
    /// time instead, and the caller proposes an empty call with that time.
    pub(crate) fn poll_rewind(
        &mut self,
        state: &Replicated,
        roster: &Roster,
        hard_state: &mut HardState,
        now: Time,
        service: ServiceState,
    ) -> Option<WallTime> {
        let Some(to) = self
            .clocks_behind_log(state, hard_state, now)
            .filter(|_| service == ServiceState::Propose)
        else {
            self.time.log_time.ahead_since = None;
            return None;
        };
        // This cannot advance the log's time, but sets `anchor` if there is none.
        self.time.advance_log_time(hard_state, now, to);
        let time = &self.time.log_time;
        let (Some(ahead_since), Some(from)) = (time.ahead_since, time.extrapolated(now)) else {
            self.time.log_time.ahead_since = Some(now);
            // The voters report their clocks again when they have applied the empty call.
            return Some(to);
        };
        let old_time_kept_for = time.jumped_at.map_or(Duration::ZERO, |at| ahead_since.since(at));
        let confirmation = old_time_kept_for.clamp(CONFIRMATION_MIN, CONFIRMATION_MAX);
        if now.since(ahead_since) >= confirmation && roster.purgeable_until(state) <= to {
            let ledger = &hard_state.ledger;
            let (epoch, rewinds, since) = (ledger.epoch, ledger.rewinds, time.counter_at_jump);
            self.time.log_time.ahead_since = Some(now);
            self.time.log_time.jumped_at = None;
            self.propose_entry(now, &Entry::Rewind(Rewind { epoch, rewinds, from, to, since }));
        }
        None
    }

    /// Applies a `Rewind` entry, unless it is stale. Returns the cells to write, and a notice for the operator.
    pub(crate) fn rewind(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        now: Time,
        rewind: Rewind,
    ) -> Option<(Vec<CellWrite>, Notice)> {
        let ledger = &mut hard_state.ledger;
        if (ledger.mode(), ledger.epoch, ledger.rewinds)
            != (Mode::Strong, rewind.epoch, rewind.rewinds)
        {
            return None;
        }
        let step_milliseconds = rewind.from.0.saturating_sub(rewind.to.0);
        let old_time = ledger.wall.max(rewind.from);
        let new_time = WallTime(old_time.0 - step_milliseconds);
        (ledger.wall, ledger.rewinds) = (new_time, ledger.rewinds.wrapping_add(1));
        self.mark_hard_state_changed();
        self.time.reset_log_time();
        self.time.clocks.cap(now, new_time);
        // Returns the cell that deletes an expired key, or that moves back a deadline which was computed from the wrong
        // time. A `Slot` is a key's index in the store.
        let adjust = |(deadline, slot): (u64, Slot)| {
            let key = state.store().key_at(slot)?;
            let stamp = state.store().deadline_stamp(&key)?;
            let (field, content) = if deadline <= old_time.0 || state.store().is_flushed(&key) {
                (Field::whole_key(), Content::Tombstone)
            } else if (stamp.epoch, stamp.lamport) > (rewind.epoch, rewind.since) {
                (
                    role::deadline_field(),
                    Content::from(&role::deadline_value(deadline - step_milliseconds)[..]),
                )
            } else {
                return None;
            };
            Some(CellWrite { key, field, content, seen: Seen::default() })
        };
        let later_deadlines = state
            .store()
            .expiring_from((new_time.0.saturating_add(1), Slot(0)), WallTime(u64::MAX));
        let mut cells: Vec<_> = later_deadlines.filter_map(adjust).collect();
        // The store's order differs between voters, so sort the cells to give each the same dot everywhere.
        cells.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let notice = Notice::Warning(format!(
            "the clocks of most voters were set back by {:.1} s: the replicated log follows them, \
             and keys that had expired stay deleted",
            Duration::from_millis(step_milliseconds).as_secs_f64()
        ));
        Some((cells, notice))
    }
}
