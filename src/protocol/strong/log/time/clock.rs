//! The log's time, by which keys expire in strong mode.
//!
//! The log's time is the latest time of any entry (but see `rewind`). No single clock may set it, because a clock that
//! is years ahead would expire every key with a TTL. So voters report their clocks to each other, and a proposer uses
//! the latest time that a majority has reached. One wrong clock among three has no effect.
//!
//! Between reports, a node extrapolates with its monotonic clock. It assumes that a report took no time to arrive, so a
//! delayed one makes this time lag. That is harmless for expiry, but not for the start of a TTL, which `lease`
//! therefore chooses.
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

/// The smallest difference that counts as a clock being set, rather than as delay.
pub(crate) const STEP_MILLISECONDS_MIN: u64 = 1_000;

/// Estimates a clock's time at `now`, given that it showed `wall` at the monotonic time `at`.
pub(super) fn extrapolate((wall, at): (WallTime, Time), now: Time) -> WallTime {
    let since = u64::try_from(now.since(at).as_millis()).unwrap_or(u64::MAX);
    WallTime(wall.0.saturating_add(since))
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

    /// Lowers the reported times that are ahead of `wall` to it, because they may be from before the clocks were set
    /// back.
    pub(super) fn cap(&mut self, now: Time, wall: WallTime) {
        for report in self.0.values_mut() {
            *report = (extrapolate(*report, now).min(wall), now);
        }
    }
}

impl Timekeeper {
    /// Handles a member's report of its wall clock. Between voters, it also checks whether a clock has been set.
    pub(crate) fn on_clock_report(
        &mut self,
        state: &Replicated,
        hard_state: &HardState,
        peer: NodeId,
        wall: WallTime,
    ) {
        self.clocks.record(state.now(), peer, wall);
        let has_clocks = wall.min(state.wall()) > WallTime(0);
        if has_clocks && hard_state.votes() && hard_state.ledger.voter_of(peer).is_some() {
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
    fn voters_time(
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
        let majority_time = self.voters_time(state, hard_state, now)?;
        // Entries never move the log's time back. If the clocks are well behind it, proposing their time would leave it
        // standing still, and no TTL would run out. So until a rewind, extrapolate the log's own time instead.
        let behind_threshold = hard_state.ledger.wall.0.saturating_sub(STEP_MILLISECONDS_MIN);
        let are_clocks_behind = majority_time.0 < behind_threshold;
        Some(self.log_time.extrapolated(now).filter(|_| are_clocks_behind).unwrap_or(majority_time))
    }
}

impl Log {
    /// A member's clock, extrapolated to `now`.
    pub(crate) fn clock_of(&self, now: Time, node: NodeId) -> Option<WallTime> {
        self.time.clocks.estimate(now, node)
    }

    /// If this node's clock and those of a majority of the voters are well behind the log's time, returns the latest
    /// time among those clocks.
    pub(crate) fn clocks_behind_log(
        &self,
        state: &Replicated,
        hard_state: &HardState,
        now: Time,
    ) -> Option<WallTime> {
        let behind_threshold =
            WallTime(self.wall(hard_state)?.0.saturating_sub(STEP_MILLISECONDS_MIN));
        let own = Some(state.wall()).filter(|own| WallTime(0) < *own && *own < behind_threshold)?;
        // The earliest time that a majority of the clocks does not exceed.
        let majority_time = self
            .time
            .voters_clocks(state, hard_state, now)
            .into_iter()
            .nth_back(hard_state.ledger.majority() - 1)?;
        (majority_time < behind_threshold).then_some(majority_time.max(own))
    }

    /// Handles a jump of this node's clock: schedules a report to the voters and a reading of their clocks, even if the
    /// log is idle.
    pub(crate) fn on_clock_set(&mut self, now: Time) {
        // Pretend that the last progress report had an impossible slot count. The next poll then sees a change and
        // sends a new report, which carries the time.
        self.progress.last_sent = (u64::MAX, None);
        if self.group().is_some() {
            self.time.readings.schedule_recheck(now);
        }
    }
}
