//! The log's time, by which keys expire in strong mode.
//!
//! The log's time is the latest time of any entry (but see `rewind`). No single clock may set it, because a clock that
//! is years ahead would expire every key with a TTL. So voters exchange clock readings, and a proposer uses the latest
//! time that a majority has reached. One wrong clock among three has no effect. Between readings, a node extrapolates
//! with its monotonic clock. A reading is dated by its arrival, so this time may lag; see `lease`.

use std::collections::BTreeMap;

use super::Log;
use super::progress::HEARD_MAX;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::wire::standing::Standing;

/// The smallest difference that counts as a clock being set, rather than as delay.
pub(crate) const STEP_MILLISECONDS_MIN: u64 = 1_000;

/// Estimates a clock's time at `now` from an earlier reading.
pub(super) fn extrapolate((wall, at): (WallTime, Time), now: Time) -> WallTime {
    let since = u64::try_from(now.since(at).as_millis()).unwrap_or(u64::MAX);
    WallTime(wall.0.saturating_add(since))
}

/// The other members' last clock readings, and when each arrived.
#[derive(Debug, Default)]
pub(super) struct Clocks(BTreeMap<NodeId, (WallTime, Time)>);

impl Clocks {
    /// Stores a member's clock reading. Zero means unknown.
    pub(super) fn hear(&mut self, now: Time, node: NodeId, wall: WallTime) {
        if wall > WallTime(0) && (self.0.len() < HEARD_MAX || self.0.contains_key(&node)) {
            self.0.insert(node, (wall, now));
        }
    }

    /// A member's clock, extrapolated to `now`.
    fn show(&self, now: Time, node: NodeId) -> Option<WallTime> {
        self.0.get(&node).map(|reading| extrapolate(*reading, now))
    }

    /// Lowers readings that are ahead of `wall`: they may be from before the clocks were set back.
    pub(super) fn cap(&mut self, now: Time, wall: WallTime) {
        for reading in self.0.values_mut() {
            *reading = (extrapolate(*reading, now).min(wall), now);
        }
    }
}

impl Log {
    /// Handles a member's report of its wall clock.
    pub(crate) fn hear_clock(
        &mut self,
        state: &Replicated,
        standing: &Standing,
        peer: NodeId,
        wall: WallTime,
    ) {
        self.clocks.hear(state.now(), peer, wall);
        let has_clocks = wall.min(state.wall()) > WallTime(0);
        if has_clocks && standing.votes() && standing.ledger.voter_of(peer).is_some() {
            self.readings.compare(state, peer, wall);
        }
    }

    /// A member's clock, extrapolated to `now`.
    pub(crate) fn clock_of(&self, now: Time, node: NodeId) -> Option<WallTime> {
        self.clocks.show(now, node)
    }

    /// The known clocks of the voters, latest first.
    fn voters_clocks(&self, state: &Replicated, standing: &Standing, now: Time) -> Vec<WallTime> {
        let ledger = &standing.ledger;
        let clock = |node: &NodeId| match *node == state.config().node {
            true => Some(state.wall()).filter(|wall| *wall > WallTime(0)),
            false => self.clocks.show(now, *node),
        };
        let mut clocks: Vec<WallTime> = ledger.voter_set.values().filter_map(clock).collect();
        clocks.sort_unstable_by(|one, other| other.cmp(one));
        clocks
    }

    /// The latest time that a majority of the voters' clocks is known to have reached.
    fn voters_time(&self, state: &Replicated, standing: &Standing, now: Time) -> Option<WallTime> {
        self.voters_clocks(state, standing, now).get(standing.ledger.majority() - 1).copied()
    }

    /// The clocks' time, if this node's clock and a majority's are well behind the log's time.
    pub(crate) fn clocks_behind_log(
        &self,
        state: &Replicated,
        standing: &Standing,
        now: Time,
    ) -> Option<WallTime> {
        let limit = WallTime(self.wall(standing)?.0.saturating_sub(STEP_MILLISECONDS_MIN));
        let own = Some(state.wall()).filter(|own| WallTime(0) < *own && *own < limit)?;
        let most = self
            .voters_clocks(state, standing, now)
            .into_iter()
            .nth_back(standing.ledger.majority() - 1)?;
        (most < limit).then_some(most.max(own))
    }

    /// Handles a step of this node's clock: schedules a report to the voters and a reading of their clocks, even if the
    /// log is idle.
    pub(crate) fn note_clock_set(&mut self, now: Time) {
        self.progress.told = (u64::MAX, None);
        if self.group().is_some() {
            self.readings.doubt(now);
        }
    }

    /// The time that a proposal would get now; `None` if too few clocks are known.
    pub(crate) fn proposal_time(
        &self,
        state: &Replicated,
        standing: &Standing,
        now: Time,
    ) -> Option<WallTime> {
        let most = self.voters_time(state, standing, now)?;
        let limit = standing.ledger.wall.0.saturating_sub(STEP_MILLISECONDS_MIN);
        Some(self.log_time.running(now).filter(|_| most.0 < limit).unwrap_or(most))
    }
}
