//! The time from which a relative TTL counts. Wire level 28.
//!
//! Keys expire by lower bounds of the voters' clocks (`clock`). That time lags when a reading was delayed, or a slow clock
//! is needed for a majority, and later jumps forward. A TTL that counted from it would end early.
//!
//! So a TTL counts from the earliest time that a majority's *upper* bounds do not exceed. Any majority includes a right
//! clock. A reading is an upper bound if it is dated by its request, and a voter requests readings only while it has
//! commands that need them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Log;
use super::clock::extrapolate;
use crate::msgpack;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::notice::Notice;
use crate::protocol::wire::standing::Standing;

const PREFIX: &[u8] = b"QT\x01";

/// How long a reading counts. Two clocks drift apart by about 1 ms in that time.
const READING_TIME: Duration = Duration::from_secs(10);

/// The time between two requests while there are enough readings, and while there are not.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long writes wait for the remaining voters if the clocks of a majority disagree.
const STRAGGLER_TIME: Duration = Duration::from_millis(250);

/// The most by which two clocks may differ and still count as equal, where the measurement cannot tell them apart.
const SKEW_MILLISECONDS_MAX: u64 = 50;

/// How far the start may lie ahead of the log's time. With a voter down, one fast clock could otherwise keep keys for years.
const LEAD_MILLISECONDS_MAX: u64 = 60_000;

/// A request for a voter's clock, which the reply repeats. It is sent again if either is lost.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ClockProbe {
    /// The asking voter's incarnation, and its monotonic and wall clocks when it asked.
    by: u64,
    asked_at: Duration,
    asker_wall: WallTime,
    reading: Option<WallTime>,
}

/// The last reply of each linked voter, with its round trip.
#[derive(Debug, Default)]
pub(super) struct Bounds {
    replies: BTreeMap<NodeId, (ClockProbe, Duration)>,
    asked_at: Option<Time>,
    has_warned: bool,
}

impl ClockProbe {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::decode(bytes.strip_prefix(PREFIX)?).ok()
    }

    /// The latest that the voter's clock can show now; `None` if this node has slept or its clock was set since it asked.
    fn upper_bound(&self, round_trip: Duration, state: &Replicated) -> Option<WallTime> {
        let run_on = |wall| extrapolate((wall, Time::START + self.asked_at), state.now());
        let (own, reading) = (state.wall(), self.reading?);
        let resolution = (round_trip.as_millis() as u64 + 2).min(SKEW_MILLISECONDS_MAX);
        // Healthy voters thus all start a TTL by their own clocks, and none reports more than was set.
        let agrees = reading.0.abs_diff(self.asker_wall.0) <= resolution;
        let is_steady = own.0.abs_diff(run_on(self.asker_wall).0) <= SKEW_MILLISECONDS_MAX;
        is_steady.then(|| if agrees { own } else { run_on(reading) })
    }
}

impl Log {
    /// Requests readings if that is due. Returns whether there are enough for [`Self::ttl_start`], after a wait since `since`.
    pub(crate) fn read_clocks(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        standing: &Standing,
        since: Time,
        output: &mut Output,
    ) -> bool {
        let (now, ledger, bounds) =
            (state.now(), &standing.ledger, self.upper_bounds(state, peers, standing));
        let linked = || ledger.voter_set.values().filter(|it| peers.live(**it).is_some());
        // The first majority to answer may include a fast clock, which a further reading would outvote.
        let expects_more = bounds.len() <= linked().count()
            && now.since(since) < STRAGGLER_TIME + peers.slack.times(1, now);
        let is_known = bounds
            .get(ledger.majority() - 1)
            .is_some_and(|it| !expects_more || it.0 - bounds[0].0 <= SKEW_MILLISECONDS_MAX);
        let interval = if is_known { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        if let Some(by) = self.incarnation()
            && self.bounds.asked_at.is_none_or(|at| now.since(at) >= interval)
        {
            self.bounds.asked_at = Some(now);
            let probe = ClockProbe {
                by,
                asked_at: now.since(Time::START),
                asker_wall: state.wall(),
                reading: None,
            };
            for node in linked() {
                self.say_aside(state, standing, *node, (PREFIX, &probe), output);
            }
        }
        is_known
    }

    pub(crate) fn receive_probe(
        &mut self,
        state: &mut Replicated,
        standing: &Standing,
        peer: NodeId,
        probe: ClockProbe,
        output: &mut Output,
    ) {
        let Some(reading) = probe.reading else {
            let reply = ClockProbe { reading: Some(state.wall()), ..probe };
            return self.say_aside(state, standing, peer, (PREFIX, &reply), output);
        };
        if let Some(round_trip) = state.now().since(Time::START).checked_sub(probe.asked_at)
            && Some(probe.by) == self.incarnation()
            && reading > WallTime(0)
        {
            self.hear_clock(state.now(), peer, reading);
            self.bounds.replies.insert(peer, (probe, round_trip));
        }
    }

    /// A link has ended, perhaps because all of this machine's clocks stood still.
    pub(crate) fn forget_bound(&mut self, peer: NodeId) {
        self.bounds.replies.remove(&peer);
    }

    /// The time from which the TTLs of an entry count that is proposed now.
    pub(crate) fn ttl_start(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        standing: &Standing,
    ) -> Option<WallTime> {
        #[cfg(test)]
        if state.is_careless(crate::protocol::state::Careless::StartsTtlsEarly) {
            return None;
        }
        let latest =
            *self.upper_bounds(state, peers, standing).get(standing.ledger.majority() - 1)?;
        let expiry = self.proposal_time(state, standing, state.now())?.max(standing.ledger.wall);
        let limit = WallTime(expiry.0.saturating_add(LEAD_MILLISECONDS_MAX));
        if !std::mem::replace(&mut self.bounds.has_warned, latest > limit) && latest > limit {
            state.notify(Notice::Warning(
                "the voters' clocks differ by over 60 s, and too few are known to tell which is right. If one is slow, \
                 TTLs and locks can end early: correct the clocks (NTP), and start the missing voters".to_owned(),
            ));
        }
        Some(latest.min(limit))
    }

    /// The known upper bounds of the voters' clocks, earliest first.
    fn upper_bounds(
        &self,
        state: &Replicated,
        peers: &Peers,
        standing: &Standing,
    ) -> Vec<WallTime> {
        let (now, ledger) = (state.now(), &standing.ledger);
        let oldest =
            now.since(Time::START).saturating_sub(READING_TIME + peers.slack.times(1, now));
        let bound = |node: &NodeId| {
            if *node == state.config().node {
                return Some(state.wall());
            }
            let (probe, round_trip) =
                self.bounds.replies.get(node).filter(|(it, _)| it.asked_at >= oldest)?;
            probe.upper_bound(*round_trip, state)
        };
        let mut bounds = Vec::from_iter(ledger.voter_set.values().filter_map(bound));
        bounds.sort_unstable();
        bounds
    }
}
