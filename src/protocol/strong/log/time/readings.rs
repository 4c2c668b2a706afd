//! Reads the other voters' clocks by request and reply, which gives a lower and an upper bound for each.
//!
//! A request or its reply is a `ClockProbe`, and the result is a `Reading`. The other voter reads its clock at an
//! unknown moment of the round trip. For example, A sends a request when its clock shows 1000 ms, and gets B's reply
//! "1030" at 1020. If B read its clock just before the reply arrived, that clock now shows 1030: the lower bound. If B
//! read it just after the request left, it now shows 1050: the upper bound.
//!
//! A voter's offset is how far its clock is ahead of this node's, here between 10 and 30 ms. Clocks count as equal if
//! they differ by at most the allowed skew, `SKEW_MILLISECONDS_MAX`.
//!
//! A voter requests readings when it has to choose the time from which a TTL counts (`lease`), and when some clock
//! seems to have been set. A request and its reply can also be piggybacked on the next consensus
//! message, and then cost no message of their own.
//!
//! A voter that is down gives no readings, so its clock is estimated from its last known offset. Suppose that A and B
//! have correct clocks, and C's is an hour ahead. If B goes down, the estimate of B's clock still lets A outvote C.
//! There is an estimate only if no offset has been seen to change since B's last reading was requested.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::Timekeeper;
use super::clock::{CLOCK_JUMP_MILLISECONDS_MIN, extrapolate};
use crate::msgpack;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::framing::CLOCK_PROBE_PREFIX;
use crate::protocol::wire::hard_state::HardState;

/// How long a reading stays valid. Two clocks drift apart by about 1 ms in that time.
const READING_LIFETIME: Duration = Duration::from_secs(10);

/// The time after which requests are repeated, while replies are missing.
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
    /// In a request, `Some` allows the voter to delay its reply until its next consensus message.
    /// In the reply, it says how long the voter has delayed it.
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
    voter_wall: WallTime,
    /// The time from the request to the reply, without any time for which the voter delayed the reply.
    round_trip: Duration,
    /// The voter's known offset in milliseconds. It starts at 0, and is carried over from reading to reading until one
    /// contradicts it by more than the allowed skew.
    known_offset: i64,
    /// False once the link to the voter has ended, or a later reading has shown that any voter's offset has changed.
    is_trusted: bool,
}

/// This voter's readings of the other voters' clocks, and the probes that it has yet to send.
#[derive(Debug, Default)]
pub(super) struct Readings {
    by_voter: BTreeMap<NodeId, Reading>,
    /// When a reading last showed that a voter's offset had changed. Earlier readings give no estimate.
    offset_changed_at: Option<Time>,
    /// When all voters were last asked.
    pub(super) all_requested_at: Option<Time>,
    /// If set, every linked voter must be asked for a reading from this time or later, even if no command needs one.
    recheck_since: Option<Time>,
    /// The voters for which a request waits to be piggybacked on a consensus message.
    waiting_requests: BTreeSet<NodeId>,
    /// The replies that wait likewise, each with the time at which this node read its clock.
    waiting_replies: BTreeMap<NodeId, (ClockProbe, Time)>,
}

impl ClockProbe {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::decode(bytes.strip_prefix(CLOCK_PROBE_PREFIX)?).ok()
    }

    fn request(by: u64, state: &Replicated, reply_delay: Option<Duration>) -> Self {
        let (requested_at, requester_wall) = (state.now().since(Time::START), state.wall());
        Self { by, requested_at, requester_wall, reading: None, held: reply_delay }
    }
}

impl Reading {
    /// Returns the latest time that the voter's clock can show now. Returns `None` if the reading is old or no longer
    /// trusted, or if this node's clock was set since.
    pub(super) fn upper_bound(&self, state: &Replicated, peers: &Peers) -> Option<WallTime> {
        let (now, own_wall) = (state.now(), state.wall());
        let extrapolated = |wall| extrapolate((wall, self.requested_at), now);
        // `peers.slack` is the extra time that slow links get, here for one round trip.
        let is_recent =
            now.since(self.requested_at) <= READING_LIFETIME + peers.slack.times(1, now);
        let is_own_clock_steady =
            own_wall.0.abs_diff(extrapolated(self.requester_wall).0) <= SKEW_MILLISECONDS_MAX;
        let is_valid = self.is_trusted && is_recent && is_own_clock_steady;
        is_valid.then(|| {
            if self.agrees_with_own_clock() { own_wall } else { extrapolated(self.voter_wall) }
        })
    }

    /// Returns the earliest time that the voter's clock can show now.
    pub(super) fn lower_bound(&self, now: Time) -> WallTime {
        extrapolate((self.voter_wall, self.requested_at + self.round_trip), now)
    }

    /// Whether this reading shows the voter's known offset. It may exceed that offset by the allowed skew plus
    /// `expected_transit`, the time that the request should have spent in the network.
    pub(super) fn matches_known_offset(&self, expected_transit: Duration) -> bool {
        let offset_increase = milliseconds_ahead(self.voter_wall, self.requester_wall)
            .saturating_sub(self.known_offset);
        offset_increase <= SKEW_MILLISECONDS_MAX as i64 + expected_transit.as_millis() as i64
    }

    /// Whether the voter's clock and this node's are equal, as far as this reading can tell. This node then uses its
    /// own clock in place of the voter's. If it used the slightly later upper bound, a TTL would start in its future,
    /// and it could report a longer TTL than the client has set.
    fn agrees_with_own_clock(&self) -> bool {
        // Wall times are whole milliseconds, so rounding can add 1 ms at each clock.
        let resolution = (self.round_trip.as_millis() as u64 + 2).min(SKEW_MILLISECONDS_MAX);
        self.voter_wall.0.abs_diff(self.requester_wall.0) <= resolution
    }
}

impl Readings {
    pub(super) fn of(&self, node: NodeId) -> Option<&Reading> {
        self.by_voter.get(&node)
    }

    /// Estimates the latest time that a voter's clock can show when this node's shows `own_wall`. It assumes that the
    /// voter has kept the offset of its last reading. Returns `None` if any offset has changed since that reading.
    pub(super) fn estimate(&self, node: NodeId, own_wall: WallTime) -> Option<WallTime> {
        let reading = self.of(node).filter(|it| Some(it.requested_at) >= self.offset_changed_at)?;
        let offset = milliseconds_ahead(reading.voter_wall, reading.requester_wall);
        Some(if reading.agrees_with_own_clock() {
            own_wall
        } else {
            WallTime(own_wall.0.saturating_add_signed(offset))
        })
    }

    /// Checks whether a time that the voter at `node` has reported without a request fits that voter's known offset. A
    /// mismatch does not prove that a clock was set, because the message may have been delayed. So it only schedules
    /// new readings. They are also scheduled if that voter has not been read since an offset last changed.
    pub(super) fn check_reported_time(
        &mut self,
        state: &Replicated,
        node: NodeId,
        reported_wall: WallTime,
    ) {
        let reading = self.of(node);
        let (offset, delay) =
            reading.map(|it| (it.known_offset, it.round_trip)).unwrap_or_default();
        let has_other_offset = milliseconds_ahead(reported_wall, state.wall()).abs_diff(offset)
            > CLOCK_JUMP_MILLISECONDS_MIN + delay.as_millis() as u64;
        let is_outdated = reading.map(|it| it.requested_at) < self.offset_changed_at;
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

    /// Stores a reading, unless the reply to a later request has already arrived. If the reading shows that the voter's
    /// offset has changed, all clocks must be read again.
    fn insert(&mut self, now: Time, node: NodeId, mut reading: Reading) {
        let previous = self.of(node);
        if previous.is_some_and(|previous| previous.requested_at > reading.requested_at) {
            return;
        }
        let known_offset = previous.map_or(0, |previous| previous.known_offset);
        // The voter read its clock at some point of the round trip, so the reading allows a range of offsets.
        let offset_max = milliseconds_ahead(reading.voter_wall, reading.requester_wall);
        let offset_min = offset_max.saturating_sub(reading.round_trip.as_millis() as i64);
        let nearest_offset = known_offset.clamp(offset_min, offset_max);
        reading.known_offset = known_offset;
        if nearest_offset.abs_diff(known_offset) > SKEW_MILLISECONDS_MAX {
            // The offset has changed. Perhaps the voter's clock is fine, and this node's machine was paused with all
            // its clocks. Extrapolating any earlier reading would then give too low a time, so invalidate them all.
            let earlier = self
                .by_voter
                .values_mut()
                .filter(|other| other.requested_at < reading.requested_at);
            earlier.for_each(|other| other.is_trusted = false);
            reading.known_offset = nearest_offset;
            (self.offset_changed_at, self.recheck_since) = (Some(now), Some(now));
        }
        self.by_voter.insert(node, reading);
    }
}

impl Timekeeper {
    /// Invalidates the reading of a peer whose link has ended. The link may have ended because this machine was paused
    /// with all its clocks, and extrapolating the reading would then give too low a time. Also forgets the readings of
    /// nodes that are no longer voters.
    pub(crate) fn invalidate_reading(&mut self, hard_state: &HardState, peer: NodeId) {
        let Readings { by_voter, waiting_requests, waiting_replies, .. } = &mut self.readings;
        by_voter.entry(peer).and_modify(|it| it.is_trusted = false);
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
        if self.time.readings.all_requested_at.is_none_or(|at| state.now().since(at) >= interval) {
            self.time.readings.all_requested_at = Some(state.now());
            for node in linked_voters(peers, hard_state) {
                self.request_reading(state, hard_state, node, output);
            }
        }
    }

    /// Requests readings together with the entry that this voter is proposing, so that a majority has replied by the
    /// time that the entry is decided.
    pub(crate) fn piggyback_reading_requests(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        output: &mut Output,
    ) {
        self.time.readings.waiting_requests.extend(linked_voters(peers, hard_state));
        // The primary sends the entry to all voters, so all its requests get sent. A backup normally exchanges
        // consensus messages only with the primary, which gives it two clocks: its own and the primary's.
        let further_voters_needed = hard_state.ledger.majority().saturating_sub(2);
        if further_voters_needed == 0 || self.is_primary(hard_state) {
            return;
        }
        // Send separate requests to complete the majority. Prefer the voters with the most recent and fastest replies.
        let primary = self.primary().and_then(|voter| hard_state.node_of(voter));
        let mut others: SmallVec<[NodeId; 8]> =
            linked_voters(peers, hard_state).filter(|node| Some(*node) != primary).collect();
        let age_and_round_trip =
            |reading: &Reading| (state.now().since(reading.requested_at), reading.round_trip);
        others.sort_by_key(|node| {
            self.time.readings.of(*node).map_or((Duration::MAX, Duration::MAX), age_and_round_trip)
        });
        for node in others.into_iter().take(further_voters_needed) {
            self.request_reading(state, hard_state, node, output);
        }
    }

    /// While a recheck is scheduled, repeats the requests until all linked voters have replied. Gives up after
    /// `READING_LIFETIME`.
    ///
    /// The recheck does not wait for a command that needs readings. If a voter went down in the meantime, its last
    /// reading would be from before the clock was set, and would give no estimate.
    pub(crate) fn poll_readings(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        output: &mut Output,
    ) {
        let Some(since) = self.time.readings.recheck_since else { return };
        let has_new_reading =
            |node| self.time.readings.of(node).is_some_and(|it| it.requested_at >= since);
        if !hard_state.is_strong_mode()
            || !hard_state.has_voter_id()
            || state.now().since(since) > READING_LIFETIME
            || linked_voters(peers, hard_state).all(has_new_reading)
        {
            self.time.readings.recheck_since = None;
        } else {
            let interval = RETRY_INTERVAL + peers.slack.times(1, state.now());
            self.request_readings(state, peers, hard_state, interval, output);
        }
    }

    /// Handles a request or a reply. A request is answered at once, or with the next consensus message if it allows
    /// that. A reply is stored as a reading.
    pub(crate) fn receive_clock_probe(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        peer: NodeId,
        probe: ClockProbe,
        output: &mut Output,
    ) {
        let now = state.now();
        let Some(voter_wall) = probe.reading else {
            let reply = ClockProbe { reading: Some(state.wall()), ..probe };
            return match probe.held {
                Some(_) => _ = self.time.readings.waiting_replies.insert(peer, (reply, now)),
                None => self.send_side_message(
                    state,
                    hard_state,
                    peer,
                    (CLOCK_PROBE_PREFIX, &reply),
                    output,
                ),
            };
        };
        // Ignore a reply to an earlier incarnation of this voter, and one from a voter without a clock.
        let elapsed = now.since(Time::START).checked_sub(probe.requested_at);
        if let Some(elapsed) = elapsed
            && Some(probe.by) == self.incarnation()
            && voter_wall > WallTime(0)
        {
            let reading = Reading {
                requested_at: Time::START + probe.requested_at,
                requester_wall: probe.requester_wall,
                voter_wall,
                round_trip: elapsed.saturating_sub(probe.held.unwrap_or_default()),
                known_offset: 0,
                is_trusted: true,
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
        self.send_side_message(state, hard_state, node, (CLOCK_PROBE_PREFIX, &request), output);
    }
}

/// The other voters that have a link.
pub(crate) fn linked_voters(peers: &Peers, hard_state: &HardState) -> impl Iterator<Item = NodeId> {
    hard_state.ledger.voter_set.values().copied().filter(|it| peers.live(*it).is_some())
}

/// By how many milliseconds `one` is later than `other`.
fn milliseconds_ahead(one: WallTime, other: WallTime) -> i64 {
    one.0.wrapping_sub(other.0) as i64
}
