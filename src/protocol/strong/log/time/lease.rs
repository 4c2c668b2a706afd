//! Chooses the *start* of a relative TTL: the wall time from which the TTL counts. The voter that
//! proposes a log entry puts this start into the entry.
//!
//! Keys expire by the log's time, which comes from lower bounds of the voters' clocks (`clock`). The log's time lags
//! behind the real time if a voter's report was delayed, or if the majority has to include a slow clock. Later it jumps
//! forward. Suppose that it lags by 3 s when a client takes a lock for 10 s. If the TTL counted from the log's time,
//! the lock could expire after 7 s, and a second client could take it while the first still relies on it.
//!
//! So the proposer uses upper bounds of the voters' clocks instead. It takes the earliest time that the bounds of a
//! majority do not exceed: with three voters, the second lowest bound. If most clocks are correct, that majority
//! includes a correct one, so the start is not before the real time.
//!
//! The bounds come from *readings*, the voters' replies to requests for their clocks (`readings`). If a voter has no
//! valid reading, for example because it is down, the proposer may *estimate* its clock from how far that clock was
//! ahead of its own when it was last read. Clocks that differ by at most `SKEW_MILLISECONDS_MAX`, the allowed *skew*,
//! count as equal.
//!
//! With one of three voters unknown, a slow clock beside a correct one looks like a correct clock beside a fast one.
//! Counting from the earlier would end a lock too soon, and counting from the later could keep keys for years. So the
//! start is *capped* at `DIFFERENCE_MILLISECONDS_MAX` past the log's time. The entry says so, and the
//! voters discard each of its calls that would set a TTL (`applier`).
//!
//! A reading may be seconds old, so the proposer adds the time that has passed since on its own monotonic clock. If its
//! virtual machine was paused meanwhile, that clock has missed the pause, and the start is too early. The proposer therefore checks the start against new readings before it replies to the client
//! (`requests::leases`).

use std::cmp;
use std::time::Duration;

use smallvec::SmallVec;

use super::Timekeeper;
use super::readings::{RETRY_INTERVAL, Reading, SKEW_MILLISECONDS_MAX, linked_voters};
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::skew::{DIFFERENCE_MILLISECONDS_MAX, Skew};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::VOTERS_MAX;

/// The time between two requests for readings, while this voter has enough valid ones.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// If a majority has replied but its clocks disagree, a write waits this long for the readings of the remaining voters.
/// Slow links extend the wait.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);

/// The current time according to a majority of the voters' clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MajorityTime {
    /// The earliest time that the clocks of a majority do not exceed. Voters without a reading count with their
    /// estimates.
    with_estimates: WallTime,
    /// The same without the estimates. It is never before `with_estimates`.
    without_estimates: WallTime,
    /// The time of the slowest clock, including the estimates.
    slowest_clock: WallTime,
    /// Whether a linked voter has no usable reading yet, and `STRAGGLER_TIMEOUT` has not passed. If that voter's clock
    /// is among the slower ones, its reading will lower the majority's time.
    pub(crate) expects_more_readings: bool,
}

impl MajorityTime {
    /// Whether `start`, which this voter chose `age` ago, was not too early. The majority's time may have advanced by
    /// `age` since then, plus the allowed skew. If it is further ahead, the TTL would end early.
    pub(crate) fn confirms(&self, start: WallTime, age: Duration) -> bool {
        self.with_estimates.0.saturating_sub(start.0)
            <= age.as_millis() as u64 + SKEW_MILLISECONDS_MAX
    }

    /// Like [`Self::confirms`], for a request that was sent again after a first voter had already chosen its `start`.
    /// Here `age` is the time since the client's node received the request.
    ///
    /// If the first voter was paused, `start` is the time at which its pause began. Suppose that the client sent the
    /// request 20 ms into the pause. The TTL is then 20 ms too short, which the usual allowance for skew would hide. So
    /// this check has no such allowance. Instead, if the clocks agree within the skew, it compares `start` with the
    /// slowest of them, and so tolerates only the difference that they really show.
    pub(crate) fn confirms_repeat(&self, start: WallTime, age: Duration) -> bool {
        let clocks_agree =
            self.with_estimates.0.saturating_sub(self.slowest_clock.0) <= SKEW_MILLISECONDS_MAX;
        let now = if clocks_agree { self.slowest_clock } else { self.with_estimates };
        now.0.saturating_sub(start.0) <= age.as_micros().div_ceil(1_000) as u64
    }
}

impl Timekeeper {
    /// Returns the start of the relative TTLs in an entry that is proposed now, or `None` if too few clocks are known.
    /// If the start is capped, also returns the clocks that disagree.
    pub(crate) fn ttl_start(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
    ) -> Option<(WallTime, Option<Skew>)> {
        #[cfg(test)]
        if state.has_injected_bug(crate::protocol::state::InjectedBug::StartsTtlsEarly) {
            return None;
        }
        let bound = |_, reading: &Reading| reading.upper_bound(state, peers);
        let majority = self.majority_time(state, peers, hard_state, state.now(), bound)?;
        // An estimate may have drifted by up to the allowed skew, so prefer the real readings. But suppose that A's
        // clock is correct, C's is an hour ahead, and B is down. The readings alone give C's time, and with B's
        // estimate the majority's time is A's. So if the estimates lower the time by more than the skew, use them.
        let do_estimates_exclude_fast_clock =
            majority.without_estimates.0 - majority.with_estimates.0 > SKEW_MILLISECONDS_MAX;
        let start = if do_estimates_exclude_fast_clock {
            majority.with_estimates
        } else {
            majority.without_estimates
        };
        let limit = self.latest_allowed_start(state, hard_state)?;
        let is_capped = start > limit;
        let had_warned = std::mem::replace(&mut self.has_warned_of_clocks, is_capped);
        if is_capped && !had_warned {
            state.notify(Notice::Warning(
                "the voters' clocks differ by over 60 s, and too few are known to tell which is right, so no TTL can \
                 be set safely: correct the clocks (NTP), and start the missing voters".to_owned(),
            ));
        }
        Some((start.min(limit), is_capped.then(|| self.widest_skew(state, peers, hard_state))))
    }

    /// Returns the slowest and the fastest clock among this voter's and those that it has read from linked voters.
    fn widest_skew(&self, state: &Replicated, peers: &Peers, hard_state: &HardState) -> Skew {
        let own = (state.config().node, state.wall());
        let others = linked_voters(peers, hard_state)
            .filter_map(|node| Some((node, self.readings.of(node)?.lower_bound(state.now()))));
        Skew(others.fold([own; 2], |[slowest, fastest], clock| {
            [cmp::min_by_key(slowest, clock, |it| it.1), cmp::max_by_key(fastest, clock, |it| it.1)]
        }))
    }

    /// Returns the majority's time against which an entry's TTL start is checked, or `None` if too few readings are
    /// usable. `proposed_at` and `applied_at` say when this voter proposed and applied the entry. Only readings that
    /// were requested since the proposal are used, with their lower bounds.
    pub(crate) fn majority_time_for_check(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        (proposed_at, applied_at): (Time, Time),
    ) -> Option<MajorityTime> {
        let (now, delay) = (state.now(), state.transfers().queue_delay(state.now()));
        let bound = |node, reading: &Reading| {
            let round_trip = peers.live(node).map(|link| link.round_trip).unwrap_or_default();
            // A reading that was requested together with the entry is usable only if the voter's clock is no further
            // ahead of this node's than usual. If it is, the request may have been slow, or this node may have been
            // paused, and the reading cannot tell which. This node then needs a second reading, which it requests after
            // it has applied the entry.
            let is_usable = reading.requested_at >= applied_at
                || reading.requested_at >= proposed_at
                    && reading.matches_known_offset(round_trip + delay);
            is_usable.then(|| reading.lower_bound(now))
        };
        let majority = self.majority_time(state, peers, hard_state, applied_at, bound)?;
        let limit = self.latest_allowed_start(state, hard_state).unwrap_or(majority.with_estimates);
        Some(MajorityTime { with_estimates: majority.with_estimates.min(limit), ..majority })
    }

    /// The log's present time plus `DIFFERENCE_MILLISECONDS_MAX`.
    fn latest_allowed_start(&self, state: &Replicated, hard_state: &HardState) -> Option<WallTime> {
        let log_time =
            self.proposal_time(state, hard_state, state.now())?.max(hard_state.ledger.wall);
        Some(WallTime(log_time.0.saturating_add(DIFFERENCE_MILLISECONDS_MAX)))
    }

    /// Computes the majority's time from this node's clock and from the readings for which `clock_bound` returns a
    /// time. Returns `None` if those clocks are fewer than a majority; estimates do not count towards that.
    /// `waiting_since` is when the caller began to wait for the readings.
    fn majority_time(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        waiting_since: Time,
        clock_bound: impl Fn(NodeId, &Reading) -> Option<WallTime>,
    ) -> Option<MajorityTime> {
        let (now, own_wall, ledger) = (state.now(), state.wall(), &hard_state.ledger);
        let clock_of = |node: NodeId| {
            if node == state.config().node {
                Some(own_wall)
            } else {
                clock_bound(node, self.readings.of(node)?)
            }
        };
        let [mut clocks, mut estimates]: [SmallVec<[WallTime; VOTERS_MAX]>; 2] = Default::default();
        for node in ledger.voter_set.values() {
            match clock_of(*node) {
                Some(wall) => clocks.push(wall),
                None => estimates.extend(self.readings.estimate(*node, own_wall)),
            }
        }
        // `clocks` includes this node's, and `linked_voters` does not.
        let is_reading_missing = clocks.len() <= linked_voters(peers, hard_state).count();
        let expects_more_readings = is_reading_missing
            && now.since(waiting_since) < STRAGGLER_TIMEOUT + peers.slack.times(1, now);
        clocks.sort_unstable();
        let without_estimates = *clocks.get(ledger.majority() - 1)?;
        clocks.append(&mut estimates);
        clocks.sort_unstable();
        let (slowest_clock, with_estimates) =
            (*clocks.first()?, *clocks.get(ledger.majority() - 1)?);
        Some(MajorityTime {
            with_estimates,
            without_estimates,
            slowest_clock,
            expects_more_readings,
        })
    }
}

impl Log {
    /// Requests readings if that is due, and returns whether there are enough for [`Timekeeper::ttl_start`].
    /// `waiting_since` is when the caller began to wait for them.
    pub(crate) fn read_clocks(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        waiting_since: Time,
        output: &mut Output,
    ) -> bool {
        let upper_bound = |_, reading: &Reading| reading.upper_bound(state, peers);
        let time = self.time.majority_time(state, peers, hard_state, waiting_since, upper_bound);
        // If the clocks disagree, one of them may be fast. Wait for the remaining voters, so that a majority can form
        // without that clock.
        let has_enough_readings = time.is_some_and(|time| {
            !time.expects_more_readings
                || time.with_estimates.0 - time.slowest_clock.0 <= SKEW_MILLISECONDS_MAX
        });
        let interval = if has_enough_readings { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        self.request_readings(state, peers, hard_state, interval, output);
        has_enough_readings
    }

    /// Requests new readings from all linked voters. Call it while an entry that was applied at `applied_at` lacks the
    /// readings to confirm its TTL start. The first request after `applied_at` goes out at once, and later ones every
    /// `RETRY_INTERVAL`.
    pub(crate) fn repeat_reading_requests(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        applied_at: Time,
        output: &mut Output,
    ) {
        let has_requested = self.time.readings.all_requested_at >= Some(applied_at);
        let interval = if has_requested { RETRY_INTERVAL } else { Duration::ZERO };
        self.request_readings(state, peers, hard_state, interval, output);
    }
}
