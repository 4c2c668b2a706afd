//! Chooses the *start* of a relative TTL, the time from which it counts. Entries carry a start from wire level 28.
//!
//! Keys expire by lower bounds of the voters' clocks (`clock`). That time lags when a reading was delayed, or a slow
//! clock is needed for a majority, and later jumps forward. A TTL that counted from it would end early, and a lock
//! could be taken twice.
//!
//! So a TTL counts from the earliest time that a majority's *upper* bounds do not exceed: with three voters, from the
//! second lowest bound. If most clocks are correct, any majority includes a correct one, so that time is not too early.
//!
//! The upper bounds come from *readings*, the voters' replies to requests for their clocks (`readings`). For a voter
//! without a current reading, an *estimate* from its last known offset may be used. Clocks that differ by at most the
//! allowed *skew* count as equal.
//!
//! The proposer extrapolates earlier readings, which makes them too low if its virtual machine was paused since. From
//! wire level 29, before it replies, it therefore *confirms* the start against readings from after the command arrived.

use std::time::Duration;

use smallvec::SmallVec;

use super::Timekeeper;
use super::readings::{RETRY_INTERVAL, Reading, SKEW_MILLISECONDS_MAX, linked_voters};
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::VOTERS_MAX;
use crate::protocol::wire::notice::Notice;

/// The time between two requests while there are enough readings.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How long writes wait for the remaining voters if the clocks of a majority disagree.
const STRAGGLER_TIME: Duration = Duration::from_millis(250);

/// How far the start may lie ahead of the log's time. With a voter down, one fast clock could otherwise keep keys for
/// years.
const LEAD_MILLISECONDS_MAX: u64 = 60_000;

/// The current time according to a majority of the voters' clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MajorityTime {
    /// The earliest time that a majority does not exceed, counting the estimates for missing readings.
    wall: WallTime,
    /// The same, counting only real readings. It is never before `wall`.
    without_estimates: WallTime,
    /// The time of the slowest clock.
    earliest: WallTime,
    /// Whether a further reading may still outvote a fast clock.
    pub(crate) expects_more: bool,
}

impl MajorityTime {
    /// Whether a TTL that counts from `start` lasts its full length for a request that was sent `age` ago. That is so
    /// if `start` is at most `age`, plus the allowed skew, before the present time.
    pub(crate) fn confirms(&self, start: WallTime, age: Duration) -> bool {
        self.wall.0.saturating_sub(start.0) <= age.as_millis() as u64 + SKEW_MILLISECONDS_MAX
    }

    /// Like [`Self::confirms`], for a repeated request whose start another voter chose.
    ///
    /// If that voter was paused, its start is the time at which the pause began. The request may have been sent at any
    /// point of the pause, so the start can be too early by even a tiny amount. So this does not allow the usual skew.
    /// If the clocks agree, it uses the slowest, and so allows only the difference that they really show.
    pub(crate) fn confirms_repeat(&self, start: WallTime, age: Duration) -> bool {
        let clocks_agree = self.wall.0.saturating_sub(self.earliest.0) <= SKEW_MILLISECONDS_MAX;
        let now = if clocks_agree { self.earliest } else { self.wall };
        now.0.saturating_sub(start.0) <= age.as_micros().div_ceil(1_000) as u64
    }
}

impl Timekeeper {
    /// Returns the start of the relative TTLs in an entry that is proposed now, or `None` if too few clocks are known.
    pub(crate) fn ttl_start(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
    ) -> Option<WallTime> {
        #[cfg(test)]
        if state.has_injected_bug(crate::protocol::state::InjectedBug::StartsTtlsEarly) {
            return None;
        }
        let bound = |_, reading: &Reading| reading.upper_bound(state, peers);
        let time = self.majority_time(state, peers, hard_state, state.now(), bound)?;
        // An estimate may have drifted by the allowed skew. So use the estimates only if they lower the time by more
        // than that, which means that they outvote a fast clock.
        let is_outvoted = time.without_estimates.0 - time.wall.0 > SKEW_MILLISECONDS_MAX;
        let start = if is_outvoted { time.wall } else { time.without_estimates };
        let limit = self.latest_allowed_start(state, hard_state)?;
        let is_capped = start > limit;
        let had_warned = std::mem::replace(&mut self.has_warned_of_clocks, is_capped);
        if is_capped && !had_warned {
            state.notify(Notice::Warning(
                "the voters' clocks differ by over 60 s, and too few are known to tell which is right. If one is slow, \
                 TTLs and locks can end early: correct the clocks (NTP), and start the missing voters".to_owned(),
            ));
        }
        Some(start.min(limit))
    }

    /// Returns the majority's time for confirming an entry, given when it was proposed and applied. It uses the lower
    /// bounds of the readings that were requested since the proposal.
    pub(crate) fn majority_time_after(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        (proposed_at, applied_at): (Time, Time),
    ) -> Option<MajorityTime> {
        let (now, delay) = (state.now(), state.transfers().queue_delay(state.now()));
        let bound = |node, reading: &Reading| {
            let round_trip = peers.live(node).map(|link| link.round_trip).unwrap_or_default();
            // A reading that was requested with the entry counts only if it shows the voter's usual offset. A larger
            // offset may come from a slow network or from a pause of this node. In that case only a second reading
            // counts, which was requested after the entry was applied.
            let is_usable = reading.requested_at >= applied_at
                || reading.requested_at >= proposed_at && reading.keeps_offset(round_trip + delay);
            is_usable.then(|| reading.lower_bound(now))
        };
        let time = self.majority_time(state, peers, hard_state, applied_at, bound)?;
        let limit = self.latest_allowed_start(state, hard_state).unwrap_or(time.wall);
        Some(MajorityTime { wall: time.wall.min(limit), ..time })
    }

    /// The log's present time plus `LEAD_MILLISECONDS_MAX`.
    fn latest_allowed_start(&self, state: &Replicated, hard_state: &HardState) -> Option<WallTime> {
        let log_time =
            self.proposal_time(state, hard_state, state.now())?.max(hard_state.ledger.wall);
        Some(WallTime(log_time.0.saturating_add(LEAD_MILLISECONDS_MAX)))
    }

    /// Combines this node's clock with the readings for which `bound` returns a time. Returns `None` if they are not a
    /// majority. `since` is when the wait for the readings began.
    fn majority_time(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        since: Time,
        bound: impl Fn(NodeId, &Reading) -> Option<WallTime>,
    ) -> Option<MajorityTime> {
        let (now, own, ledger) = (state.now(), state.wall(), &hard_state.ledger);
        let clock_of = |node: NodeId| {
            if node == state.config().node {
                Some(own)
            } else {
                bound(node, self.readings.of(node)?)
            }
        };
        let [mut clocks, mut estimates]: [SmallVec<[WallTime; VOTERS_MAX]>; 2] = Default::default();
        for node in ledger.voter_set.values() {
            match clock_of(*node) {
                Some(wall) => clocks.push(wall),
                None => estimates.extend(self.readings.estimate(*node, own)),
            }
        }
        // `clocks` includes this node's, and `linked_voters` does not.
        let is_reading_missing = clocks.len() <= linked_voters(peers, hard_state).count();
        let expects_more =
            is_reading_missing && now.since(since) < STRAGGLER_TIME + peers.slack.times(1, now);
        clocks.sort_unstable();
        let without_estimates = *clocks.get(ledger.majority() - 1)?;
        clocks.append(&mut estimates);
        clocks.sort_unstable();
        let (earliest, wall) = (*clocks.first()?, *clocks.get(ledger.majority() - 1)?);
        Some(MajorityTime { wall, without_estimates, earliest, expects_more })
    }
}

impl Log {
    /// Requests readings if that is due, and returns whether there are enough for [`Timekeeper::ttl_start`]. `since` is
    /// when the caller began to wait for them.
    pub(crate) fn read_clocks(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        since: Time,
        output: &mut Output,
    ) -> bool {
        let upper_bound = |_, reading: &Reading| reading.upper_bound(state, peers);
        let time = self.time.majority_time(state, peers, hard_state, since, upper_bound);
        // If the clocks disagree, wait for the remaining voters, which may outvote a fast one.
        let has_enough_readings = time.is_some_and(|time| {
            !time.expects_more || time.wall.0 - time.earliest.0 <= SKEW_MILLISECONDS_MAX
        });
        let interval = if has_enough_readings { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        self.request_readings(state, peers, hard_state, interval, output);
        has_enough_readings
    }

    /// Requests readings from all voters, because those requested with an entry were not enough when it was applied.
    /// The first such request goes out at once, and repeats at `RETRY_INTERVAL`.
    pub(crate) fn repeat_reading_requests(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        applied_at: Time,
        output: &mut Output,
    ) {
        let has_requested = self.time.readings.requested_at >= Some(applied_at);
        let interval = if has_requested { RETRY_INTERVAL } else { Duration::ZERO };
        self.request_readings(state, peers, hard_state, interval, output);
    }
}
