//! Keeps rounds from sending writes that are already on their way.
//!
//! A digest lists the writes that have arrived. Suppose that a node's link is slow, and a second of pushes is queued on
//! it. If each partner that gets the node's digest sent that second again, the queue would grow with every round.
//! Partners cannot see each other's queues, so the receiver must decide.
//!
//! A node therefore sends only a small delta at once. In place of a larger one it sends its own digest, as an *offer*,
//! and the delta follows if the peer asks again in that round. The time that the offer took tells the peer whether it
//! has met a queue:
//!
//! | The offer is | The peer requests it |
//! |---|---|
//! | Prompt | At once, unless it has requested the same dots from two others |
//! | Late | Once pushes have stopped delivering its dots, and no other delta is on its way |
//!
//! A handshake counts as a prompt offer. Digests and deltas mean the same as in any round, so a peer of any release
//! takes part.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::delta::{PATIENCE, STALL};
use super::{Gossip, PeerRound};
use crate::protocol::model::cell::{CellWrite, Write};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::transfer::LARGE_BYTES;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::message::{Interest, RoundId};

/// A *small* delta has at most one packet, plus what a link of 2 Mbit/s carries in the round trip that an offer costs.
const PACKET_BYTES: usize = 1_200;
const SLOW_BYTES_PER_SECOND: f32 = 250e3;

/// Without pushes, a delta repeats only other deltas, and most are needed. So a small one may be this much larger.
const SMALL_FACTOR_WITHOUT_PUSHES: usize = 4;
/// Without pushes, a link gets offers only if so many of its round trips fit into the interval.
const ROUND_TRIPS_PER_INTERVAL_MIN: u32 = 12;

/// The limit of a small delta on any link.
const SMALL_BYTES_MAX: usize = 32 << 10;

/// An offer is *late* if it has taken this much longer than 1.25 round trips.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(10);

/// A late offer waits for the next of its pushes, which may take much longer than the offer did, because they also
/// wait at their senders. But a trickle of pushes fills no queue. So each pushed byte earns this much waiting, up to a
/// limit. Lost writes need not wait once any offer is prompt.
const WAIT_PER_PUSHED_BYTE: Duration = Duration::from_micros(500);
const PUSH_WAIT_MAX: Duration = Duration::from_secs(5);

/// How many rounds are remembered in each list. A round that is forgotten goes on without pacing.
const ROUNDS_MAX: usize = 64;

/// A node's part in the offers of both directions.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The latest rounds whose next request may get an offer. A round leaves this list with its offer, so the request
    /// that follows always gets the delta.
    undecided_rounds: VecDeque<PeerRound>,
    /// The latest rounds in which it has asked for writes, and when.
    questions: VecDeque<(PeerRound, Time)>,
    /// The peers' offers that are not requested yet.
    offers: BTreeMap<NodeId, Offer>,
    /// The offers that are requested, and whose deltas are not complete.
    requests: Vec<Request>,
    /// Whether the last offer was late. A silent request is then probably in the same queue, and not lost.
    is_queueing: bool,
    /// Until when the pushes so far justify a wait. A voter, for example, gets none, and so never waits.
    expects_pushes_until: Time,
    /// When `Gossip::request_offers` is due.
    pub(super) check_at: Option<Time>,
}

#[derive(Debug)]
struct Offer {
    round: RoundId,
    /// The dots that this node lacked when it last looked.
    dots: VersionVector,
    is_late: bool,
    /// Whether it waits for pushes, and until when for the next of them.
    awaits_pushes: bool,
    due_at: Time,
}

#[derive(Debug)]
struct Request {
    of: PeerRound,
    dots: VersionVector,
    /// When the request was sent, or a chunk of its delta last arrived.
    active_at: Time,
}

fn remember<T>(list: &mut VecDeque<T>, item: T) {
    list.drain(..list.len().saturating_sub(ROUNDS_MAX - 1));
    list.push_back(item);
}

impl Pacing {
    /// Records a message that opens a round or carries a digest, with its `interest`.
    pub(super) fn on_sent(&mut self, now: Time, of: PeerRound, interest: Interest) {
        if interest.take {
            remember(&mut self.questions, (of, now));
        }
    }

    /// Records that a round has begun, in which the peer will ask for writes without having timed an offer.
    pub(super) fn on_opened(&mut self, of: PeerRound) {
        remember(&mut self.undecided_rounds, of);
    }

    /// Records that a chunk of a round's delta has arrived. `is_last` says that no more will come.
    pub(super) fn on_chunk(&mut self, now: Time, of: PeerRound, is_last: bool) {
        self.requests.retain(|it| !(it.of == of && is_last));
        self.requests.iter_mut().filter(|it| it.of == of).for_each(|it| it.active_at = now);
    }

    /// Forgets the requests to `peer`, and its offer.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.requests.retain(|it| it.of.peer != peer);
        self.offers.remove(&peer);
    }

    /// Returns whether to request an offer now. Otherwise keeps it for `Gossip::request_offers`.
    fn decide(&mut self, state: &Replicated, now: Time, peer: NodeId, offer: Offer) -> bool {
        // In strong mode the log carries the writes. Rounds only help a node to catch up, while its clients wait.
        if state.epoch().is_strong() {
            return true;
        }
        // A request may have been lost, or ignored by a peer that is busy with other deltas.
        let timeout = if self.is_queueing { PATIENCE } else { STALL };
        self.requests.retain(|it| now.since(it.active_at) < timeout);
        // A prompt offer in the round of a request is its answer. Behind a queue, the request keeps others from being sent.
        let of = PeerRound { peer, round: offer.round };
        self.requests
            .retain(|it| (it.of != of || offer.is_late) && !state.vector().covers(&it.dots));
        // Without a queue, a second request costs little, and a slow or silent peer then holds up nothing.
        let overlaps = self.requests.iter().map(|it| it.dots.intersection(&offer.dots).dots());
        let has_room = self.requests.is_empty()
            || !offer.is_late && overlaps.fold(0, u64::saturating_add) <= offer.dots.dots();
        if offer.due_at <= now && has_room && self.requests.len() < ROUNDS_MAX {
            self.offers.remove(&peer);
            self.requests.push(Request { of, dots: offer.dots, active_at: now });
            return true;
        }
        // An older offer stays, or newer dots would put off the request for a lost one for ever.
        let offer = self.offers.entry(peer).or_insert(offer);
        let check_at = if now < offer.due_at { offer.due_at } else { now + STALL };
        self.check_at = Some(self.check_at.map_or(check_at, |at| at.min(check_at)));
        false
    }
}

impl Gossip {
    #[inline]
    pub(crate) fn on_push(&mut self, now: Time, writes: &[Write]) {
        let bytes =
            u32::try_from(writes.iter().map(Write::bytes).sum::<usize>()).unwrap_or(u32::MAX);
        let until = &mut self.exchanges.pacing.expects_pushes_until;
        *until = now + (until.since(now) + WAIT_PER_PUSHED_BYTE * bytes).min(PUSH_WAIT_MAX);
    }

    /// Whether a delta must be offered first, instead of beginning with these `writes`.
    pub(super) fn must_offer(
        &mut self,
        state: &Replicated,
        of: PeerRound,
        writes: &[Write],
    ) -> bool {
        let undecided_rounds = &mut self.exchanges.pacing.undecided_rounds;
        let Some(index) = undecided_rounds.iter().rposition(|it| *it == of) else { return false };
        undecided_rounds.remove(index);
        let Some(link) = self.peers.live(of.peer) else { return false };
        let (config, round_trip) = (state.config(), link.base_round_trip(state.now()));
        // The first round on a link follows the handshake.
        let follows_handshake =
            link.handshake_at.is_some_and(|at| state.now().since(at) < STALL + 2 * link.round_trip);
        // Without pushes every write would wait for the offer's round trip, so that must be short beside the interval.
        if follows_handshake
            || state.epoch().is_strong()
            || !config.eager
                && link.shortest_round_trip() * ROUND_TRIPS_PER_INTERVAL_MIN > config.interval
        {
            return false;
        }
        let bytes = PACKET_BYTES + (SLOW_BYTES_PER_SECOND * round_trip.as_secs_f32()) as usize;
        let factor = if config.eager { 1 } else { SMALL_FACTOR_WITHOUT_PUSHES };
        // A large value does not count. Messages only name it, and the peer fetches it once.
        let sizes = writes.iter().flat_map(|it| &it.cells).map(CellWrite::bytes);
        sizes.filter(|it| *it < LARGE_BYTES).sum::<usize>()
            > bytes.saturating_mul(factor).min(SMALL_BYTES_MAX)
    }

    /// Whether to send a peer a digest that asks for writes, before it has shown its own digest in this round. That
    /// needs a decision only while dots from its handshake are missing.
    pub(super) fn may_pull(&mut self, state: &Replicated, now: Time, of: PeerRound) -> bool {
        self.lag.missing_from(of.peer, state.vector()).is_none_or(|dots| {
            let offer =
                Offer { round: of.round, dots, is_late: false, awaits_pushes: false, due_at: now };
            self.exchanges.pacing.decide(state, now, of.peer, offer)
        })
    }

    /// Whether to request the writes that a peer's digest shows to be missing here, if any.
    pub(super) fn accepts_offer(
        &mut self,
        state: &Replicated,
        now: Time,
        of: PeerRound,
        theirs: &VersionVector,
    ) -> bool {
        let round_trip =
            self.peers.live(of.peer).map_or(Duration::ZERO, |it| it.base_round_trip(now));
        let pacing = &mut self.exchanges.pacing;
        let asked_at = pacing.questions.iter().rfind(|(it, _)| *it == of).map(|(_, at)| *at);
        let delay = asked_at.map(|at| now.since(at).saturating_sub(round_trip));
        let is_late = delay.is_some_and(|delay| delay > round_trip / 4 + QUEUE_TIME_MAX);
        if delay.is_some() {
            pacing.is_queueing = is_late;
        }
        if state.vector().covers(theirs) || !self.may_request(state, of.peer, now) {
            return false;
        }
        if delay.is_none() {
            // The peer has opened this round with its digest, so it will offer a large delta again.
            return self.may_pull(state, now, of);
        }
        let awaits_pushes = is_late && state.config().eager;
        let due_at = if awaits_pushes { self.exchanges.pacing.expects_pushes_until } else { now };
        let offer = Offer {
            round: of.round,
            dots: theirs.without(state.vector()),
            is_late,
            awaits_pushes,
            due_at,
        };
        self.exchanges.pacing.decide(state, now, of.peer, offer)
    }

    /// Requests the offers that need not wait any longer, and drops those whose dots have arrived.
    pub(crate) fn request_offers(&mut self, state: &Replicated, now: Time, output: &mut Output) {
        self.exchanges.pacing.check_at = None;
        for (peer, mut offer) in std::mem::take(&mut self.exchanges.pacing.offers) {
            if offer.due_at <= now {
                let dots = offer.dots.without(state.vector());
                if dots.is_empty() || !self.may_request(state, peer, now) {
                    continue;
                }
                if offer.awaits_pushes && dots.dots() < offer.dots.dots() {
                    offer.due_at = self.exchanges.pacing.expects_pushes_until;
                }
                offer.dots = dots;
            }
            let round = offer.round;
            if self.exchanges.pacing.decide(state, now, peer, offer) {
                self.send_digest(state, peer, round, Interest { take: true, give: false }, output);
            }
        }
    }
}
