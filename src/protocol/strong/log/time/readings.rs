//! Reads the other voters' clocks by request and reply, which gives a lower and an upper bound for each. These messages
//! exist from wire level 28.
//!
//! The request and the reply are *probes*, and the result is a *reading*. The voter read its clock at some time between
//! the two. So dating the reading by the request gives an upper bound, and dating it by the reply a lower one. A
//! voter's *offset* is how far its clock is ahead of this node's. Offsets within the allowed *skew* count as equal.
//!
//! A voter requests readings while it has commands that need them (`lease`), and when a clock seems to have been set.
//! From level 29, a request and its reply can also be piggybacked on the next consensus message, and then cost no
//! message of their own.
//!
//! The clock of a voter that is down is *estimated* from its last reading, as long as the other clocks have kept their
//! offsets since before that reading was requested. So a wrong clock that a majority has outvoted stays outvoted when
//! one voter of that majority goes down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::Timekeeper;
use super::clock::{STEP_MILLISECONDS_MIN, extrapolate};
use crate::msgpack;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::level::LEVEL_28;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;

/// Distinguishes a probe from the consensus library's messages.
pub(crate) const PROBE_PREFIX: &[u8] = b"QT\x01";

/// How long a reading stays valid. Two clocks drift apart by about 1 ms in that time.
const READING_LIFETIME: Duration = Duration::from_secs(10);

/// The time between two requests while replies are missing.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The allowed skew: the most by which two clocks may differ and still count as equal.
pub(super) const SKEW_MILLISECONDS_MAX: u64 = 50;

/// A request for a voter's clock, or the reply, which repeats the request's fields. The request is sent again if either
/// is lost.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ClockProbe {
    /// The requesting voter's incarnation.
    by: u64,
    /// The requester's monotonic and wall clocks at the time of the request.
    requested_at: Duration,
    requester_wall: WallTime,
    /// The replying voter's wall clock. `None` in a request.
    reading: Option<WallTime>,
    /// Present if the reply may wait for a consensus message, which is possible from wire level 29. In the reply, it
    /// says how long the reply has waited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    held: Option<Duration>,
}

/// A voter's last reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// This node's monotonic and wall clocks at the time of the request.
    pub(super) requested_at: Time,
    requester_wall: WallTime,
    /// The voter's wall clock.
    wall: WallTime,
    round_trip: Duration,
    /// By how many milliseconds the voter's clock has been ahead of this node's, to within the skew.
    offset: i64,
    /// False once the link has ended, or a later reading has shown a change of any offset.
    is_current: bool,
}

/// This voter's readings of the other voters' clocks, and the probes that it has yet to send.
#[derive(Debug, Default)]
pub(super) struct Readings {
    by_voter: BTreeMap<NodeId, Reading>,
    /// When a change of an offset was last seen. Earlier readings give no estimate.
    steady_since: Option<Time>,
    /// When all voters were last asked.
    pub(super) requested_at: Option<Time>,
    /// Since when all clocks need a new reading, even if no command needs one.
    recheck_since: Option<Time>,
    /// The voters for which a request waits to be piggybacked on a consensus message.
    waiting_requests: BTreeSet<NodeId>,
    /// The replies that wait likewise, each with the time at which this node read its clock.
    waiting_replies: BTreeMap<NodeId, (ClockProbe, Time)>,
}

impl ClockProbe {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::decode(bytes.strip_prefix(PROBE_PREFIX)?).ok()
    }

    fn request(by: u64, state: &Replicated, held: Option<Duration>) -> Self {
        let (requested_at, requester_wall) = (state.now().since(Time::START), state.wall());
        Self { by, requested_at, requester_wall, reading: None, held }
    }
}

impl Reading {
    /// Returns the latest time that the voter's clock can show now. Returns `None` if the reading is old or no longer
    /// current, or if this node's clock was set since.
    pub(super) fn upper_bound(&self, state: &Replicated, peers: &Peers) -> Option<WallTime> {
        let (now, own) = (state.now(), state.wall());
        let extrapolated = |wall| extrapolate((wall, self.requested_at), now);
        let is_recent =
            now.since(self.requested_at) <= READING_LIFETIME + peers.slack.times(1, now);
        let is_own_clock_steady =
            own.0.abs_diff(extrapolated(self.requester_wall).0) <= SKEW_MILLISECONDS_MAX;
        let is_valid = self.is_current && is_recent && is_own_clock_steady;
        is_valid.then(|| if self.agrees_with_own_clock() { own } else { extrapolated(self.wall) })
    }

    /// Returns the earliest time that the voter's clock can show now.
    pub(super) fn lower_bound(&self, now: Time) -> WallTime {
        extrapolate((self.wall, self.requested_at + self.round_trip), now)
    }

    /// Whether the reply rules out that the offset has grown by more than the skew plus the expected network `delay`.
    pub(super) fn keeps_offset(&self, delay: Duration) -> bool {
        let growth = difference(self.wall, self.requester_wall).saturating_sub(self.offset);
        growth <= SKEW_MILLISECONDS_MAX as i64 + delay.as_millis() as i64
    }

    /// Whether the two clocks are equal within the measurement's resolution. This node then uses its own clock for the
    /// voter's. Healthy voters thus all start a TTL by their own clocks, and none reports a longer TTL than was set.
    fn agrees_with_own_clock(&self) -> bool {
        // Wall times are whole milliseconds, so rounding can add 1 ms at each clock.
        let resolution = (self.round_trip.as_millis() as u64 + 2).min(SKEW_MILLISECONDS_MAX);
        self.wall.0.abs_diff(self.requester_wall.0) <= resolution
    }
}

impl Readings {
    pub(super) fn of(&self, node: NodeId) -> Option<&Reading> {
        self.by_voter.get(&node)
    }

    /// Estimates the latest time that a voter's clock can show, assuming that it has kept its offset as the reachable
    /// clocks have.
    pub(super) fn estimate(&self, node: NodeId, own: WallTime) -> Option<WallTime> {
        let reading = self.of(node).filter(|it| Some(it.requested_at) >= self.steady_since)?;
        let offset = difference(reading.wall, reading.requester_wall);
        Some(if reading.agrees_with_own_clock() {
            own
        } else {
            WallTime(own.0.saturating_add_signed(offset))
        })
    }

    /// Checks a time that a voter has sent without a request against its known offset. The message may have been
    /// delayed, so a mismatch only triggers new readings. So does a reading from before the last change of an offset.
    pub(super) fn check_reported_time(&mut self, state: &Replicated, node: NodeId, wall: WallTime) {
        let reading = self.of(node);
        let (offset, delay) = reading.map(|it| (it.offset, it.round_trip)).unwrap_or_default();
        let has_other_offset = difference(wall, state.wall()).abs_diff(offset)
            > STEP_MILLISECONDS_MIN + delay.as_millis() as u64;
        let is_outdated = reading.map(|it| it.requested_at) < self.steady_since;
        if has_other_offset || is_outdated {
            self.schedule_recheck(state.now());
        }
    }

    /// Schedules a new reading of all clocks.
    pub(super) fn schedule_recheck(&mut self, now: Time) {
        self.recheck_since.get_or_insert(now);
    }

    pub(super) fn needs_recheck(&self) -> bool {
        self.recheck_since.is_some()
    }

    /// Takes the request and the reply that wait to travel with a consensus message to `to`.
    pub(super) fn take_waiting(
        &mut self,
        state: &Replicated,
        incarnation: Option<u64>,
        to: NodeId,
    ) -> [Option<ClockProbe>; 2] {
        let requester = self.waiting_requests.take(&to).and(incarnation);
        let reply = self.waiting_replies.remove(&to);
        [
            requester.map(|by| ClockProbe::request(by, state, Some(Duration::ZERO))),
            reply.map(|(probe, read_at)| ClockProbe {
                held: Some(state.now().since(read_at)),
                ..probe
            }),
        ]
    }

    /// Stores a reading, unless a later one has overtaken it. If it shows that the voter's offset has changed, all
    /// clocks must be read again.
    fn insert(&mut self, now: Time, node: NodeId, mut reading: Reading) {
        let previous = self.of(node);
        if previous.is_some_and(|previous| previous.requested_at > reading.requested_at) {
            return;
        }
        let known_offset = previous.map_or(0, |previous| previous.offset);
        // The voter read its clock at some point of the round trip, so the reading allows a range of offsets.
        let offset_max = difference(reading.wall, reading.requester_wall);
        let offset_min = offset_max.saturating_sub(reading.round_trip.as_millis() as i64);
        let nearest_offset = known_offset.clamp(offset_min, offset_max);
        reading.offset = known_offset;
        if nearest_offset.abs_diff(known_offset) > SKEW_MILLISECONDS_MAX {
            // The cause may be that this node's clocks stood still. That makes all earlier readings too low.
            let earlier = self
                .by_voter
                .values_mut()
                .filter(|other| other.requested_at < reading.requested_at);
            earlier.for_each(|other| other.is_current = false);
            reading.offset = nearest_offset;
            (self.steady_since, self.recheck_since) = (Some(now), Some(now));
        }
        self.by_voter.insert(node, reading);
    }
}

impl Timekeeper {
    /// Invalidates the reading of a peer whose link has ended. The link may have ended because this machine was paused
    /// with all its clocks, which would make the reading too low.
    pub(crate) fn invalidate_reading(&mut self, hard_state: &HardState, peer: NodeId) {
        let Readings { by_voter, waiting_requests, waiting_replies, .. } = &mut self.readings;
        by_voter.entry(peer).and_modify(|it| it.is_current = false);
        by_voter.retain(|node, _| hard_state.ledger.voter_of(*node).is_some());
        waiting_requests.remove(&peer);
        waiting_replies.remove(&peer);
    }
}

impl Log {
    /// Asks all voters for their clocks, unless that was done within `interval`.
    pub(super) fn request_readings(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        interval: Duration,
        output: &mut Output,
    ) {
        if self.time.readings.requested_at.is_none_or(|at| state.now().since(at) >= interval) {
            self.time.readings.requested_at = Some(state.now());
            for node in linked_voters(peers, hard_state) {
                self.request_reading(state, hard_state, node, output);
            }
        }
    }

    /// Requests readings together with the entry that is being proposed, so that a majority of them arrives no later
    /// than its decision.
    pub(crate) fn piggyback_reading_requests(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        output: &mut Output,
    ) {
        self.time.readings.waiting_requests.extend(linked_voters(peers, hard_state));
        // This voter and the primary are two of the majority.
        let further_voters_needed = hard_state.ledger.majority().saturating_sub(2);
        if further_voters_needed == 0 || self.is_primary(hard_state) {
            return;
        }
        // A backup normally exchanges consensus messages only with the primary. So it sends separate requests to
        // complete the majority, choosing the voters with the most recent and fastest replies.
        let primary = self.primary().and_then(|voter| hard_state.node_of(voter));
        let mut others: SmallVec<[NodeId; 8]> =
            linked_voters(peers, hard_state).filter(|node| Some(*node) != primary).collect();
        let rank =
            |reading: &Reading| (state.now().since(reading.requested_at), reading.round_trip);
        others.sort_by_key(|node| {
            self.time.readings.of(*node).map_or((Duration::MAX, Duration::MAX), rank)
        });
        for node in others.into_iter().take(further_voters_needed) {
            self.request_reading(state, hard_state, node, output);
        }
    }

    /// Reads all clocks while one seems to have been set, so that a majority has checked that clock before a voter goes
    /// down. Gives up after `READING_LIFETIME`.
    pub(crate) fn poll_readings(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        output: &mut Output,
    ) {
        let Some(since) = self.time.readings.recheck_since else { return };
        let is_read = |node| self.time.readings.of(node).is_some_and(|it| it.requested_at >= since);
        if !hard_state.is_strong_mode()
            || !hard_state.votes()
            || state.level().get() < LEVEL_28
            || state.now().since(since) > READING_LIFETIME
            || linked_voters(peers, hard_state).all(is_read)
        {
            self.time.readings.recheck_since = None;
        } else {
            let interval = RETRY_INTERVAL + peers.slack.times(1, state.now());
            self.request_readings(state, peers, hard_state, interval, output);
        }
    }

    /// Replies to a request, at once or with the next consensus message, or stores the reading in a reply.
    pub(crate) fn receive_clock_probe(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        peer: NodeId,
        probe: ClockProbe,
        output: &mut Output,
    ) {
        let now = state.now();
        let Some(wall) = probe.reading else {
            let reply = ClockProbe { reading: Some(state.wall()), ..probe };
            return match probe.held {
                Some(_) => _ = self.time.readings.waiting_replies.insert(peer, (reply, now)),
                None => {
                    self.send_side_message(state, hard_state, peer, (PROBE_PREFIX, &reply), output)
                }
            };
        };
        // Ignore a reply to an earlier incarnation of this voter, and one from a voter without a clock.
        let elapsed = now.since(Time::START).checked_sub(probe.requested_at);
        if let Some(elapsed) = elapsed
            && Some(probe.by) == self.incarnation()
            && wall > WallTime(0)
        {
            let reading = Reading {
                requested_at: Time::START + probe.requested_at,
                requester_wall: probe.requester_wall,
                wall,
                round_trip: elapsed.saturating_sub(probe.held.unwrap_or_default()),
                offset: 0,
                is_current: true,
            };
            self.time.clocks.record(now, peer, reading.lower_bound(now));
            self.time.readings.insert(now, peer, reading);
        }
    }

    /// Sends one voter a request that it must answer at once.
    fn request_reading(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        node: NodeId,
        output: &mut Output,
    ) {
        let Some(by) = self.incarnation() else { return };
        self.time.readings.waiting_requests.remove(&node);
        let request = ClockProbe::request(by, state, None);
        self.send_side_message(state, hard_state, node, (PROBE_PREFIX, &request), output);
    }
}

/// The other voters that have a link.
pub(crate) fn linked_voters(peers: &Peers, hard_state: &HardState) -> impl Iterator<Item = NodeId> {
    hard_state.ledger.voter_set.values().copied().filter(|it| peers.live(*it).is_some())
}

/// By how many milliseconds `one` is later than `other`.
fn difference(one: WallTime, other: WallTime) -> i64 {
    one.0.wrapping_sub(other.0) as i64
}
