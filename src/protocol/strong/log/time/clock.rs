//! The log's time, by which keys expire in strong mode.
//!
//! The log's time is the latest time of any applied entry, unless `rewind` has set it back. No single clock may set it,
//! because a clock that is years ahead would expire every key with a TTL. So the voters report their clocks to each
//! other, and a proposer uses the latest time that a majority has reached. If three voters show 12:00:00, 12:00:01 and
//! next year, that is 12:00:01.
//!
//! Between two reports from a peer, a node advances the reported time by its own monotonic clock. It assumes that the
//! report took no time to arrive, so after a delayed report its estimate is too early. Keys then expire a little late,
//! which is harmless. But a TTL that counted from such a time would be too short, so `lease` chooses the starts of TTLs
//! separately.
//!
//! A wall time of 0 means that a node has no clock.

use std::collections::BTreeMap;

use super::Timekeeper;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::strong::log::Log;
use crate::protocol::strong::log::progress::TRACKED_VOTERS_MAX;
use crate::protocol::wire::hard_state::HardState;

/// From this difference on, a clock that is not where it was expected counts as having been set to another time. A
/// smaller difference is put down to delayed messages.
pub(crate) const CLOCK_JUMP_MILLISECONDS_MIN: u64 = 1_000;

/// Estimates a clock's time at `now`, given that it showed `wall` at the monotonic time `at`.
pub(super) fn extrapolate((wall, at): (WallTime, Time), now: Time) -> WallTime {
    let elapsed_millis = u64::try_from(now.since(at).as_millis()).unwrap_or(u64::MAX);
    WallTime(wall.0.saturating_add(elapsed_millis))
}

/// The times that other members last reported, and when each report arrived.
#[derive(Debug, Default)]
pub(super) struct Clocks(BTreeMap<NodeId, (WallTime, Time)>);

impl Clocks {
    /// Stores the time that a member has reported. Zero means unknown.
    pub(super) fn record(&mut self, now: Time, node: NodeId, wall: WallTime) {
        if wall > WallTime(0) && (self.0.len() < TRACKED_VOTERS_MAX || self.0.contains_key(&node)) {
            self.0.insert(node, (wall, now));
        }
    }

    /// A member's clock, extrapolated to `now`.
    fn estimate(&self, now: Time, node: NodeId) -> Option<WallTime> {
        self.0.get(&node).map(|report| extrapolate(*report, now))
    }

    /// Limits every reported time to `wall`. Reports that are ahead of it may be from before the clocks were set back.
    pub(super) fn cap(&mut self, now: Time, wall: WallTime) {
        for report in self.0.values_mut() {
            *report = (extrapolate(*report, now).min(wall), now);
        }
    }
}

impl Timekeeper {
    /// Handles a member's report of its wall clock. If both nodes are voters, it also checks whether the difference
    /// between their clocks has changed, and then schedules new readings (`readings`).
    pub(crate) fn on_clock_report(
        &mut self,
        state: &Replicated,
        hard_state: &HardState,
        peer: NodeId,
        wall: WallTime,
    ) {
        self.clocks.record(state.now(), peer, wall);
        let has_clocks = wall.min(state.wall()) > WallTime(0);
        if has_clocks && hard_state.has_voter_id() && hard_state.ledger.voter_of(peer).is_some() {
            self.readings.check_reported_time(state, peer, wall);
        }
    }

    /// The known clocks of the voters, latest first.
    fn voters_clocks(
        &self,
        state: &Replicated,
        hard_state: &HardState,
        now: Time,
    ) -> Vec<WallTime> {
        let ledger = &hard_state.ledger;
        let clock = |node: &NodeId| {
            if *node == state.config().node {
                Some(state.wall()).filter(|wall| *wall > WallTime(0))
            } else {
                self.clocks.estimate(now, *node)
            }
        };
        let mut clocks: Vec<WallTime> = ledger.voter_set.values().filter_map(clock).collect();
        clocks.sort_unstable_by(|one, other| other.cmp(one));
        clocks
    }

    /// The latest time that a majority of the voters' clocks is known to have reached.
    fn time_reached_by_majority(
        &self,
        state: &Replicated,
        hard_state: &HardState,
        now: Time,
    ) -> Option<WallTime> {
        self.voters_clocks(state, hard_state, now).get(hard_state.ledger.majority() - 1).copied()
    }

    /// The time that a proposal would get now; `None` if too few clocks are known.
    pub(crate) fn proposal_time(
        &self,
        state: &Replicated,
        hard_state: &HardState,
        now: Time,
    ) -> Option<WallTime> {
        let majority_time = self.time_reached_by_majority(state, hard_state, now)?;
        // Ordinary entries never move the log's time back. If the clocks are well behind it, entries with their time
        // would leave it standing still, and no TTL would run out. So until a `Rewind` entry sets it back, advance the
        // log's own time by the monotonic clock instead.
        let behind_threshold = hard_state.ledger.wall.0.saturating_sub(CLOCK_JUMP_MILLISECONDS_MIN);
        let are_clocks_behind = majority_time.0 < behind_threshold;
        Some(self.log_time.extrapolated(now).filter(|_| are_clocks_behind).unwrap_or(majority_time))
    }
}

impl Log {
    /// A member's clock, extrapolated to `now`.
    pub(crate) fn clock_of(&self, now: Time, node: NodeId) -> Option<WallTime> {
        self.time.clocks.estimate(now, node)
    }

    /// Checks whether this node's clock and those of a majority of the voters are more than
    /// `CLOCK_JUMP_MILLISECONDS_MIN` behind the log's time. If so, returns the latest time among this node's clock and
    /// the slowest majority's.
    pub(crate) fn clocks_behind_log(
        &self,
        state: &Replicated,
        hard_state: &HardState,
        now: Time,
    ) -> Option<WallTime> {
        let behind_threshold =
            WallTime(self.wall(hard_state)?.0.saturating_sub(CLOCK_JUMP_MILLISECONDS_MIN));
        let own_wall = Some(state.wall())
            .filter(|own_wall| WallTime(0) < *own_wall && *own_wall < behind_threshold)?;
        // The latest clock of the slowest majority: with three voters, the second slowest.
        let majority_time = self
            .time
            .voters_clocks(state, hard_state, now)
            .into_iter()
            .nth_back(hard_state.ledger.majority() - 1)?;
        (majority_time < behind_threshold).then_some(majority_time.max(own_wall))
    }

    /// Handles a jump of this node's clock. Even if the log is idle, this node must report its new time to the voters
    /// and, if it votes, read their clocks again. This schedules both.
    pub(crate) fn on_clock_set(&mut self, now: Time) {
        // The time travels in progress reports, which the poll sends when the progress has changed. Force one by
        // pretending that the last report had an impossible slot count.
        self.progress.last_report = (u64::MAX, None);
        if self.group().is_some() {
            self.time.readings.schedule_recheck(now);
        }
    }
}
