//! Sets the log's time back after the clocks of a majority were set back.
//!
//! Keys expire by the log's time, which ordinary entries only move forward. Suppose that the clocks wrongly show 13:00
//! and are corrected to 12:00. The log's time would then stand at 13:00 for an hour, and no TTL would run out. To
//! prevent that, proposers first keep advancing the log's time by their monotonic clocks. Once the correction has
//! lasted long enough, a voter proposes a `Rewind` entry, which sets the log's time back by the hour.
//!
//! Every voter applies that entry in the same way:
//! - It deletes the keys with a deadline between the new time and the old. They had expired, and would reappear.
//! - It moves later deadlines back by the hour if they were computed from the wrong time, so that their TTLs keep their
//!   length. These are taken to be the deadlines written since the proposer last saw the log's time jump forward, or
//!   else since it started. Older deadlines stay.
//!
//! Each voter purges expired keys at its own pace (`lifecycle::expiry`). If one had purged a key that the rewind is to
//! delete and another had not, they would write different cells for the same entry. So no rewind is proposed while any
//! member has declared keys purgeable whose deadline is after the new time.

use std::time::Duration;

use super::Timekeeper;
use super::clock::{CLOCK_JUMP_MILLISECONDS_MIN, extrapolate};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::model::cell::{CellWrite, Content, Field, Seen};
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::role;
use crate::protocol::model::stamp::Lamport;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::store::index::KeyId;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Entry, Rewind};

/// The least time for which the log must be ahead before a rewind, so that a delayed message cannot cause one.
const CONFIRMATION_MIN: Duration = Duration::from_secs(2);

/// The longest time for which the log must be ahead before a rewind.
///
/// It may be the new time that is wrong. A rewind to it would move deadlines back, and those keys would expire early
/// once the clocks are corrected. So the clocks must keep their new time for as long as they had kept the old one,
/// within `CONFIRMATION_MIN` and this limit.
const CONFIRMATION_MAX: Duration = Duration::from_secs(600);

/// One voter's observations of the log's time.
#[derive(Debug, Default)]
pub(super) struct LogTime {
    /// A recent time of the log, and the monotonic time at which this voter saw it.
    anchor: Option<(WallTime, Time)>,
    /// The log's Lamport counter when its time last jumped forward, or was first seen. A rewind moves the deadlines
    /// that were written after it.
    lamport_at_jump: Lamport,
    /// When `lamport_at_jump` was set. A proposed rewind resets this to `None`, so that a retry waits only for
    /// `CONFIRMATION_MIN`.
    jumped_at: Option<Time>,
    /// Since when the log's time has been ahead of the clocks, or when a rewind was last proposed. `None` if it is not
    /// ahead.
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
        let is_no_jump = |expected: WallTime| {
            ledger.wall.0.saturating_sub(expected.0) <= CLOCK_JUMP_MILLISECONDS_MIN
        };
        let has_jumped = !time.extrapolated(now).is_some_and(is_no_jump);
        // The log has used one Lamport counter for each of the `count` cells that it has written in this strong epoch.
        if has_jumped && let Some(strong_epoch) = &ledger.opened {
            time.jumped_at = Some(now);
            time.lamport_at_jump =
                Lamport(strong_epoch.lamport.0.saturating_add(strong_epoch.count));
        }
        // While the log is ahead of the clocks, proposers compute each entry's time from `anchor`. That time is already
        // one commit latency old when the entry is applied. If `anchor` moved to it, the log's time would fall behind
        // by that latency with every entry. So keep the old `anchor` then, unless the time has jumped.
        if has_jumped || !time.is_ahead() {
            time.anchor = Some((ledger.wall, now));
        }
    }
}

impl Log {
    /// Proposes a rewind if the log's time has been ahead of the clocks for long enough. Only a voter that can propose
    /// does this.
    ///
    /// When it first finds the log ahead, it returns the clocks' time, and otherwise `None`. The caller then proposes
    /// an entry that writes nothing, which makes the voters report their clocks again.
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
        // `to` is before the log's time, so this does not advance it. It only sets `anchor`, if there is none yet.
        self.time.advance_log_time(hard_state, now, to);
        let time = &self.time.log_time;
        let (Some(ahead_since), Some(from)) = (time.ahead_since, time.extrapolated(now)) else {
            self.time.log_time.ahead_since = Some(now);
            return Some(to);
        };
        let old_time_kept_for = time.jumped_at.map_or(Duration::ZERO, |at| ahead_since.since(at));
        let confirmation_time = old_time_kept_for.clamp(CONFIRMATION_MIN, CONFIRMATION_MAX);
        if now.since(ahead_since) >= confirmation_time && roster.purgeable_until(state) <= to {
            let ledger = &hard_state.ledger;
            let (epoch, rewinds, since) = (ledger.epoch, ledger.rewinds, time.lamport_at_jump);
            self.time.log_time.ahead_since = Some(now);
            self.time.log_time.jumped_at = None;
            self.propose_entry(now, &Entry::Rewind(Rewind { epoch, rewinds, from, to, since }));
        }
        None
    }

    /// Applies a `Rewind` entry. Returns the cells to write, and a notice for the operator. Returns `None` if the entry
    /// is stale: the epoch has ended, or another rewind was applied after this one was proposed.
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
        // The log's time may have advanced since the proposal, so set it back by the difference, and not to
        // `rewind.to`.
        let rewind_milliseconds = rewind.from.0.saturating_sub(rewind.to.0);
        let old_time = ledger.wall.max(rewind.from);
        let new_time = WallTime(old_time.0 - rewind_milliseconds);
        (ledger.wall, ledger.rewinds) = (new_time, ledger.rewinds.wrapping_add(1));
        self.mark_hard_state_changed();
        self.time.reset_log_time();
        // The other voters' clock reports may still show the old time.
        self.time.clocks.cap(now, new_time);
        // Returns the cell to write for one key with a deadline, if any. It deletes a key that had expired or that a
        // flush hides, and moves back a deadline that was computed from the wrong time.
        let cell_for_deadline = |(deadline, key_id): (u64, KeyId)| {
            let key = state.store().key_by_id(key_id)?;
            let (deadline_field, stamp) = state.store().visible_deadline_cell(&key)?;
            let (field, content) =
                if deadline <= old_time.0 || state.store().is_hidden_by_flush(&key) {
                    (Field::whole_key(), Content::Tombstone)
                } else if (stamp.epoch, stamp.lamport) > (rewind.epoch, rewind.since) {
                    (deadline_field, role::deadline_value(Some(deadline - rewind_milliseconds)))
                } else {
                    return None;
                };
            Some(CellWrite { key, field, content, seen: Seen::default() })
        };
        let later_deadlines = state
            .store()
            .expiring_from((new_time.0.saturating_add(1), KeyId(0)), WallTime(u64::MAX));
        let mut cells: Vec<_> = later_deadlines.filter_map(cell_for_deadline).collect();
        // The store's order differs between voters, so sort the cells to give each the same dot everywhere.
        cells.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let notice = Notice::Warning(format!(
            "the clocks of most voters were set back by {:.1} s: the replicated log follows them, \
             and keys that had expired stay deleted",
            Duration::from_millis(rewind_milliseconds).as_secs_f64()
        ));
        Some((cells, notice))
    }
}
