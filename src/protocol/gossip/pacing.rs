//! Keeps rounds from sending writes that are already on their way.
//!
//! A digest lists the writes that have arrived. Suppose that a node's link is slow, and a second of pushes or deltas is
//! queued on it. If each partner that gets the node's digest sent that second again, the queue would grow with every
//! round. Partners cannot see each other's queues, so the receiver must decide.
//!
//! The rule is the same in both modes, with or without pushes: **while answers come late, a node awaits one delta at a
//! time.** An answer is *late* if it takes clearly longer than the round trip. One late peer may have a slow link of
//! its own, so the rule then holds for that peer alone. With two, this node's link is *narrow* until a delta is prompt.
//!
//! A peer's digest that shows missing writes is an *offer*, and so is its handshake. A *request* is the digest with
//! which this node asks for those writes. It stays open until its delta, another offer or a refusal has arrived, or the
//! peer has fallen silent. A node that expects a late answer opens its rounds without a digest, to get an offer first.
//!
//! | The offer is | The node requests it |
//! |---|---|
//! | Late, or the link is narrow | Once pushes have stopped delivering its dots, and no request is open |
//! | Prompt | At once, unless two requests are overdue, or two others are asked for the same dots |
//!
//! A queue of pushes can form before any delta has been late. So a sender, too, offers a large delta first, and sends
//! it if the peer asks again in that round.
//!
//! In strong mode, a voter is not paced. While it follows the log, its peers send it no delta of the log's writes, so its
//! requests would only seem late. While it does not, a delayed round would make the state transfer send the same cells.
//!
//! Digests and deltas mean the same as in any round, so a peer of any release takes part.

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

/// The limit of a small delta on any link, if writes are pushed.
const SMALL_BYTES_MAX: usize = 32 << 10;

/// Without pushes, most deltas are needed, and every write would wait for the offer. So a small one may be this much
/// larger.
const SMALL_FACTOR_WITHOUT_PUSHES: usize = 16;

/// An answer is *late* if it has taken this much longer than 1.25 round trips.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(10);

/// A late offer waits for the next of its pushes, which may take much longer than the offer did, because they also
/// wait at their senders. But a trickle of pushes fills no queue. So each pushed byte earns this much waiting, up to a
/// limit. Lost writes need not wait once any offer is prompt.
const WAIT_PER_PUSHED_BYTE: Duration = Duration::from_micros(500);
const PUSH_WAIT_MAX: Duration = Duration::from_secs(5);

/// A peer that sends more bytes per second than this is sending data. Idle links carry less.
const DATA_RATE_MIN: f32 = 5e3;

/// A request counts as lost once its peer has sent no data for this long. The transport reads a link's rate twice a
/// second, and the first reading of a new link tells nothing.
const SILENCE_MAX: Duration = Duration::from_millis(1_200);

/// How long a request may go without a chunk on a narrow link, and how long a late answer counts. At 1 Mbit/s, the
/// pushes and a few shards may leave a chunk only 10 kB per second.
const NARROW_PATIENCE: Duration = Duration::from_secs(30);

/// How many rounds are remembered in each list. A round that is forgotten goes on without pacing.
const ROUNDS_MAX: usize = 64;

/// A node's part in the offers of both directions.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The latest rounds whose next request may get an offer. A round leaves this list with its offer, so the request
    /// that follows always gets the delta.
    undecided_rounds: VecDeque<PeerRound>,
    /// The latest rounds in which it has asked for writes, and when. The first answer takes a round off this list.
    questions: VecDeque<(PeerRound, Time)>,
    /// The peers' offers that are not requested yet.
    offers: BTreeMap<NodeId, Offer>,
    /// The offers that are requested, and whose deltas are not complete.
    requests: Vec<Request>,
    /// Whether the last offer was late. A silent request is then probably in the same queue, and not lost.
    is_queueing: bool,
    /// The peers whose delta was late or still is, or whose offer was late while a request was open.
    late_peers: BTreeMap<NodeId, Lateness>,
    /// Until when the pushes so far justify a wait. A voter, for example, gets none, and so never waits.
    expects_pushes_until: Time,
    /// Whether this replica is a voter in strong mode.
    is_voter: bool,
    /// When `Gossip::request_offers` is due.
    pub(super) check_at: Option<Time>,
}

/// A peer's late answer.
#[derive(Debug)]
struct Lateness {
    delay: Duration,
    /// Whether another peer's delta has been prompt since, so that the bottleneck is not at this node's end.
    is_remote: bool,
    expires_at: Time,
}

/// How this node has learned that a peer has writes for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The peer has opened a round with its digest.
    Opening,
    /// By a handshake, or an answer that has met no queue.
    Prompt,
    /// By an answer that has met a queue, or an offer that has had to wait.
    Late,
}

#[derive(Debug)]
struct Offer {
    round: RoundId,
    /// The dots that this node lacked when it last looked.
    dots: VersionVector,
    source: Source,
    /// How long it waits at most for the next of its pushes, and until when.
    push_wait_max: Duration,
    due_at: Time,
}

#[derive(Debug)]
struct Request {
    of: PeerRound,
    dots: VersionVector,
    /// When the request was sent, or a chunk of its delta last arrived.
    active_at: Time,
    /// The same, or when the peer was last seen to send data.
    heard_at: Time,
    /// The longest time that a prompt answer takes.
    prompt_time: Duration,
}

impl Request {
    fn is_overdue(&self, now: Time) -> bool {
        now.since(self.active_at) > self.prompt_time
    }
}

/// Returns the longest time that a prompt answer takes.
fn prompt_time_max(round_trip: Duration) -> Duration {
    round_trip + round_trip / 4 + QUEUE_TIME_MAX
}

/// Returns the bytes of `writes` that a round could send again. Messages only name a large value, and a peer fetches it
/// once.
fn repeatable_bytes(writes: &[Write]) -> usize {
    let sizes = writes.iter().flat_map(|it| &it.cells).map(CellWrite::bytes);
    sizes.filter(|it| *it < LARGE_BYTES).sum()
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

    /// Records that the peer will send no more of this round's delta.
    pub(super) fn end_request(&mut self, of: PeerRound) {
        self.requests.retain(|it| it.of != of);
    }

    /// Forgets the requests to `peer`, and its offer.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.requests.retain(|it| it.of.peer != peer);
        self.offers.remove(&peer);
        self.late_peers.remove(&peer);
    }

    /// Whether this node's own link is narrow, because several peers are late.
    fn is_narrow(&self) -> bool {
        self.late_peers.values().filter(|it| !it.is_remote).count() > 1
    }

    /// Returns how late a delta from `peer` is expected to be, if at all.
    fn expected_delay(&self, peer: NodeId) -> Option<Duration> {
        let of_any = || self.late_peers.values().map(|it| it.delay).min();
        let of_peer = self.late_peers.get(&peer).map(|it| it.delay);
        of_peer.or_else(|| of_any().filter(|_| self.is_narrow()))
    }

    fn on_late(&mut self, now: Time, peer: NodeId, delay: Duration) {
        let lateness = Lateness { delay, is_remote: false, expires_at: now + NARROW_PATIENCE };
        self.late_peers.insert(peer, lateness);
    }

    fn on_prompt_delta(&mut self, peer: NodeId) {
        self.late_peers.remove(&peer);
        self.late_peers.values_mut().for_each(|it| it.is_remote = true);
    }

    /// Drops old lateness, and the requests that are probably lost.
    fn prune(&mut self, state: &Replicated, now: Time) {
        self.late_peers.retain(|_, it| now < it.expires_at);
        let silence_max = if self.is_queueing { PATIENCE } else { SILENCE_MAX };
        let is_narrow = self.is_narrow();
        let wait_max = if is_narrow { NARROW_PATIENCE } else { PATIENCE };
        self.requests.retain_mut(|it| {
            // A chunk may take seconds, and only the transport sees it arrive. The bytes may also be pushes.
            if state.transfers().incoming_rate(it.of.peer) > DATA_RATE_MIN {
                it.heard_at = now;
                let delay = now.since(it.active_at);
                if delay > STALL + it.prompt_time {
                    let expires_at = now + NARROW_PATIENCE;
                    let lateness = Lateness { delay, is_remote: false, expires_at };
                    self.late_peers.entry(it.of.peer).or_insert(lateness).expires_at = expires_at;
                }
            }
            // A delta that has become needless still fills a narrow link.
            let is_slow = is_narrow || self.late_peers.contains_key(&it.of.peer);
            now.since(it.heard_at) < silence_max
                && now.since(it.active_at) < wait_max
                && (is_slow || !state.vector().covers(&it.dots))
        });
    }

    /// Returns until when an offer waits for the next of its pushes.
    fn push_deadline(&self, now: Time, wait_max: Duration) -> Time {
        self.expects_pushes_until.clamp(now, now + wait_max)
    }

    /// Whether the open requests leave room for this one.
    fn has_room(&self, now: Time, peer: NodeId, offer: &Offer) -> bool {
        if offer.source == Source::Late || self.is_narrow() {
            return self.requests.is_empty();
        }
        // On a far link, timed rounds overlap although each is prompt.
        let is_timed = offer.source == Source::Opening && !self.late_peers.contains_key(&peer);
        let open = || self.requests.iter().filter(|it| !is_timed || it.is_overdue(now));
        // Without a queue, a request to a second peer costs little, and a slow or silent peer then holds up nothing.
        let overlaps = open().map(|it| it.dots.intersection(&offer.dots).dots());
        open().all(|it| it.of.peer != peer)
            && open().filter(|it| it.is_overdue(now)).count() < 2
            && overlaps.fold(0, u64::saturating_add) <= offer.dots.dots()
    }
}

impl Gossip {
    #[inline]
    pub(crate) fn on_push(&mut self, now: Time, writes: &[Write]) {
        let bytes = u32::try_from(repeatable_bytes(writes)).unwrap_or(u32::MAX);
        let until = &mut self.exchanges.pacing.expects_pushes_until;
        *until = now + (until.since(now) + WAIT_PER_PUSHED_BYTE * bytes).min(PUSH_WAIT_MAX);
    }

    /// Records whether this replica is a voter in strong mode.
    #[inline]
    pub(crate) fn set_is_voter(&mut self, is_voter: bool) {
        self.exchanges.pacing.is_voter = is_voter;
    }

    fn base_round_trip(&self, now: Time, peer: NodeId) -> Duration {
        self.peers.live(peer).map_or(Duration::ZERO, |it| it.base_round_trip(now))
    }

    /// Records an answer in a round. If it is the first to a question, returns how late it is, which may be zero.
    fn time_answer(&mut self, now: Time, of: PeerRound) -> Option<Duration> {
        let questions = &mut self.exchanges.pacing.questions;
        let (_, asked_at) = questions.remove(questions.iter().rposition(|(it, _)| *it == of)?)?;
        questions.retain(|(it, _)| *it != of);
        let (time, round_trip) = (now.since(asked_at), self.base_round_trip(now, of.peer));
        Some(if time > prompt_time_max(round_trip) { time - round_trip } else { Duration::ZERO })
    }

    /// Records that a chunk of a round's delta has arrived, with this many bytes of cells. `is_last` says that no more
    /// will come.
    pub(super) fn on_chunk(&mut self, now: Time, of: PeerRound, bytes: u64, is_last: bool) {
        let delay = self.time_answer(now, of);
        let pacing = &mut self.exchanges.pacing;
        if is_last {
            pacing.end_request(of);
        }
        for request in pacing.requests.iter_mut().filter(|it| it.of == of) {
            (request.active_at, request.heard_at) = (now, now);
        }
        match delay {
            Some(Duration::ZERO) => pacing.on_prompt_delta(of.peer),
            // A single packet fills no link.
            Some(delay) if bytes > PACKET_BYTES as u64 => pacing.on_late(now, of.peer, delay),
            _ => {}
        }
    }

    /// Whether this node must see what `peer` has before it asks for a delta. The peer answers a needless request with
    /// silence, so only one for known dots can be awaited.
    pub(super) fn needs_offer(&mut self, state: &Replicated, now: Time, peer: NodeId) -> bool {
        let pacing = &mut self.exchanges.pacing;
        if pacing.is_voter {
            return false;
        }
        pacing.prune(state, now);
        pacing.expected_delay(peer).is_some() || pacing.requests.iter().any(|it| it.is_overdue(now))
    }

    /// Returns whether to request an offer now. Otherwise keeps it for [`Self::request_offers`].
    fn decide(&mut self, state: &Replicated, now: Time, peer: NodeId, offer: Offer) -> bool {
        if self.exchanges.pacing.is_voter {
            return true;
        }
        let prompt_time = prompt_time_max(self.base_round_trip(now, peer));
        let pacing = &mut self.exchanges.pacing;
        pacing.prune(state, now);
        if offer.due_at <= now
            && pacing.has_room(now, peer, &offer)
            && pacing.requests.len() < ROUNDS_MAX
        {
            pacing.offers.remove(&peer);
            let of = PeerRound { peer, round: offer.round };
            let dots = offer.dots;
            pacing.requests.push(Request { of, dots, active_at: now, heard_at: now, prompt_time });
            return true;
        }
        // An older offer stays, or newer dots would put off the request for a lost one for ever.
        let offer = pacing.offers.entry(peer).or_insert(offer);
        // The peer goes on gaining dots, so nothing tells later how much this delta overlaps with others.
        offer.source = Source::Late;
        let check_at = if now < offer.due_at { offer.due_at } else { now + STALL };
        pacing.check_at = Some(pacing.check_at.map_or(check_at, |at| at.min(check_at)));
        false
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
        if follows_handshake {
            return false;
        }
        let bytes = PACKET_BYTES + (SLOW_BYTES_PER_SECOND * round_trip.as_secs_f32()) as usize;
        let bytes_max = if config.eager {
            bytes.min(SMALL_BYTES_MAX)
        } else {
            bytes.saturating_mul(SMALL_FACTOR_WITHOUT_PUSHES)
        };
        repeatable_bytes(writes) > bytes_max
    }

    /// Whether to send a peer a digest that asks for writes, before it has shown its own digest in this round. That
    /// needs a decision only while dots from its handshake are missing.
    pub(super) fn may_pull(&mut self, state: &Replicated, now: Time, of: PeerRound) -> bool {
        self.lag.missing_from(of.peer, state.vector()).is_none_or(|dots| {
            let (source, push_wait_max) = (Source::Prompt, Duration::ZERO);
            let offer = Offer { round: of.round, dots, source, push_wait_max, due_at: now };
            self.decide(state, now, of.peer, offer)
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
        let delay = self.time_answer(now, of);
        let source = match delay {
            None => Source::Opening,
            Some(Duration::ZERO) => Source::Prompt,
            Some(_) => Source::Late,
        };
        let pacing = &mut self.exchanges.pacing;
        if let Some(delay) = delay {
            pacing.is_queueing = source == Source::Late;
            // An offer in the round of a request is its answer.
            pacing.end_request(of);
            if pacing.is_queueing && !pacing.requests.is_empty() {
                pacing.on_late(now, of.peer, delay);
            }
        }
        if state.vector().covers(theirs) || !self.may_request(state, of.peer, now) {
            return false;
        }
        // After a return, all peers open rounds at once, and make no offers.
        let is_catching_up = self.lag.missing_from(of.peer, state.vector()).is_some();
        let source =
            if is_catching_up && source == Source::Opening { Source::Prompt } else { source };
        let pacing = &self.exchanges.pacing;
        let push_wait_max = match source {
            Source::Late => PUSH_WAIT_MAX,
            _ => pacing.expected_delay(of.peer).unwrap_or_default(),
        };
        let due_at = pacing.push_deadline(now, push_wait_max);
        let dots = theirs.without(state.vector());
        let offer = Offer { round: of.round, dots, source, push_wait_max, due_at };
        self.decide(state, now, of.peer, offer)
    }

    /// Requests the offers that need not wait any longer, and drops those whose dots have arrived.
    pub(crate) fn request_offers(&mut self, state: &Replicated, now: Time, output: &mut Output) {
        self.exchanges.pacing.check_at = None;
        // The one that has waited longest goes first, so that each peer gets its turn.
        let mut offers = Vec::from_iter(std::mem::take(&mut self.exchanges.pacing.offers));
        offers.sort_by_key(|(_, offer)| offer.due_at);
        for (peer, mut offer) in offers {
            if offer.due_at <= now {
                let dots = offer.dots.without(state.vector());
                if dots.is_empty() || !self.may_request(state, peer, now) {
                    continue;
                }
                let due_at = self.exchanges.pacing.push_deadline(now, offer.push_wait_max);
                if now < due_at && dots.dots() < offer.dots.dots() {
                    offer.due_at = due_at;
                }
                offer.dots = dots;
            }
            let round = offer.round;
            if self.decide(state, now, peer, offer) {
                self.send_digest(state, peer, round, Interest { take: true, give: false }, output);
            }
        }
    }
}
