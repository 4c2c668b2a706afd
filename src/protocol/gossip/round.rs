//! Anti-entropy rounds, which deliver every write that a push did not.
//!
//! Every interval a node opens a round with one peer, by sending it an `Open` message. That has the hash of the
//! opener's version vector, and the vector itself if it is short. If the hashes are equal, the peer does not reply,
//! unless the opener is waiting for a full copy. Otherwise the round continues in the directions that the opener's
//! strategy asks for. The table lists the messages in order. The two sides take turns, and `+` joins the contents of
//! one message.
//!
//! | strategy | short vector | long vector |
//! |---|---|---|
//! | push | open, digest, delta | open, digest, delta |
//! | pull | open, delta | open, digest, digest, delta |
//! | push-pull | open, delta + digest, delta | open, digest, delta + digest, delta |
//!
//! A side that has nothing to send omits its message. Any message can be lost without blocking anything, and the next
//! round makes up for it.
//!
//! A large delta costs two more messages, because it is offered first. A node whose answers come late opens its rounds
//! as if its vector were long (`pacing`). A side that has writes for the other, but will not send them, answers with a
//! digest that asks for nothing: a *refusal*.
//!
//! A message's `Interest` (its `wish` field) gives the directions that its sender asks for: `take` to receive the
//! writes that it lacks, and `give` to send those that the peer lacks.
//!
//! The transfer of one delta is an *exchange*; `delta` has its rules. A large delta travels in chunks, and the receiver
//! acknowledges each with a `Credit` message, which allows the sender another chunk. The last chunk carries `Captured`:
//! the sender's version vector and Lamport counter from when the exchange began.

use std::time::Duration;

use super::Gossip;
use super::delta::{ChunkAction, Incoming, Outgoing, PATIENCE};
use crate::protocol::gossip::delta::Deferred;
use crate::protocol::model::cell::{CellWrite, Write};
use crate::protocol::model::config::Strategy;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::Fingerprint;
use crate::protocol::transfer::Kind;
use crate::protocol::wire::boundary::{Lane, Output};
use crate::protocol::wire::chunk::{Captured, Chunk, ExchangeId, Load, Progress};
use crate::protocol::wire::event::{Event, ProtocolViolation};
use crate::protocol::wire::message::{Interest, Message, RoundId};

/// The longest vector, in ranges, that is included in a round's opening message. At about 12 bytes per range it costs
/// less than an extra message.
pub(crate) const INLINE_RANGES_MAX: usize = 16;

/// How many round trips a chunk may take while QUIC's congestion window grows.
const CHUNK_ROUND_TRIPS: u32 = 6;

/// Returns a cell's size as the store counts it: key, field and value.
fn name_and_value_bytes(cell: &CellWrite) -> u64 {
    let value = cell.content.value().map_or(0, <[u8]>::len);
    (cell.key.len() + cell.field.as_bytes().len() + value) as u64
}

/// A round with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerRound {
    pub(crate) peer: NodeId,
    pub(crate) round: RoundId,
}

/// The content of the message that opens a round.
pub(crate) struct Opening {
    pub(crate) hash: DigestHash,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) digest: Option<Digest>,
    pub(crate) interest: Interest,
}

/// A delta whose chunks have all arrived.
pub(crate) struct CompletedDelta {
    peer: NodeId,
    incoming: Incoming,
    /// Whether the delta had several chunks. This node has then opened a stream for its `Credit` messages, and must
    /// close it.
    has_credit_stream: bool,
}

/// Counts the cells and bytes in a chunk's writes.
pub(crate) fn load_of(writes: &[Write]) -> Load {
    let cells = || writes.iter().flat_map(|write| &write.cells);
    Load { cells: cells().count() as u64, bytes: cells().map(name_and_value_bytes).sum() }
}

/// Whether this node is already receiving the large values of a delta or of log entries. A new delta would probably
/// send the same writes again.
fn is_receiving_large_writes(state: &Replicated, now: Time) -> bool {
    state.transfers().is_receiving(&[Kind::Delta, Kind::Log], now)
}

impl Gossip {
    /// Sends `peer` the hash of this node's version vector, and the vector itself if it is short.
    pub(crate) fn open_round(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        output: &mut Output,
    ) {
        let strategy = state.config().strategy;
        self.open_round_with_strategy(strategy, state, now, peer, output);
    }

    /// Like [`Self::open_round`], but with `strategy` instead of the configured one.
    pub(crate) fn open_round_with_strategy(
        &mut self,
        strategy: Strategy,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        output: &mut Output,
    ) {
        if self.awaits_full_copy(state, peer) {
            return;
        }
        let round = RoundId(state.rng().u64(..));
        // Without the digest, the peer answers with an offer instead of a delta.
        let is_short = state.vector().ranges() <= INLINE_RANGES_MAX
            && !(strategy.takes() && self.needs_offer(state, now, peer));
        let digest = is_short.then(|| self.prepare_digest(state, peer, round));
        let take = strategy.takes()
            && self.may_request(state, peer, now)
            && (!is_short || self.may_pull(state, now, PeerRound { peer, round }));
        let interest = Interest { take, give: strategy.gives() };
        self.exchanges.pacing.on_sent(now, PeerRound { peer, round }, interest);
        if interest.give {
            self.exchanges.pacing.on_opened(PeerRound { peer, round });
        }
        let (hash, fingerprint) = state.summary();
        let open = Message::Open { round, hash, fingerprint, digest, wish: interest };
        self.peers.record_round(peer);
        state.counters_mut().rounds_opened += 1;
        if state.config().trace {
            output.events.push(Event::RoundOpened { peer, round });
        }
        state.sender().send(peer, Lane::Exchange { round, last: true }, open, output);
    }

    /// Whether this node may request a delta from `peer` now. It may not while the missing writes may already be
    /// arriving, from the log or in a large delta. The peer is then *postponed*: this node opens a round with it
    /// afterwards.
    pub(super) fn may_request(&mut self, state: &Replicated, peer: NodeId, now: Time) -> bool {
        self.exchanges.is_paused |= is_receiving_large_writes(state, now);
        self.exchanges.may_request(peer, now)
    }

    /// Returns the progress of the largest incoming multi-chunk delta, if there is one.
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.exchanges.progress()
    }

    /// Handles a peer's `Open` by comparing the hash of its vector with ours. Returns true if the peer has the same
    /// dots but other cells, which means that one of the two replicas is damaged.
    pub(crate) fn receive_open(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer_round @ PeerRound { peer, round }: PeerRound,
        Opening { hash, fingerprint, digest, interest }: Opening,
        output: &mut Output,
    ) -> bool {
        let (our_hash, our_fingerprint) = state.summary();
        // A peer that awaits a full copy needs a delta even if that delta is empty.
        let wants_full_copy = self.peers.live(peer).is_some_and(|it| it.awaits_full_copy);
        if our_hash == hash && !wants_full_copy {
            self.record_lag(state, now, peer, 0);
            state.counters_mut().rounds_equal += 1;
            if our_fingerprint == fingerprint {
                self.repair.record_match(peer);
            }
            return our_fingerprint != fingerprint;
        }
        match digest {
            Some(digest) => {
                if interest.take {
                    self.exchanges.pacing.on_opened(peer_round);
                }
                self.receive_digest(state, now, peer_round, digest, interest, output);
            }
            None => {
                // The opener's vector was too long to include, so send ours. Reverse the directions: we take if the
                // opener gives, and give if it takes.
                let may_request = self.may_request(state, peer, now);
                let mut take = interest.give && may_request;
                if take && self.needs_offer(state, now, peer) {
                    // Only the opener of a round can ask for an offer.
                    self.open_round_with_strategy(Strategy::Pull, state, now, peer, output);
                    take = false;
                }
                let take = take && self.may_pull(state, now, peer_round);
                let interest = Interest { take, give: interest.take };
                if interest.take || interest.give {
                    self.send_digest(state, peer, round, interest, output);
                }
            }
        }
        false
    }

    /// Records that `peer` lacks this many of this node's dots.
    fn record_lag(&mut self, state: &Replicated, now: Time, peer: NodeId, lacked_dot_count: u64) {
        if let Some(link) = self.peers.live_mut(peer) {
            link.last_lag = Some((lacked_dot_count, now));
            link.shared_dot_count = state.vector().dots().saturating_sub(lacked_dot_count);
        }
    }

    /// Returns how many of this node's dots a live peer lacked at its last digest, and when that was. Returns `None`
    /// before its first digest.
    pub(crate) fn lag(&self, peer: NodeId) -> Option<(u64, Time)> {
        self.peers.live(peer)?.last_lag
    }

    /// Returns an upper bound on the dots that `peer` lacks: those that it lacked at its last digest, plus all that
    /// this node has gained since.
    pub(crate) fn lag_max(&self, state: &Replicated, peer: NodeId) -> u64 {
        let link = self.peers.live(peer);
        let lacked_dot_count = link.and_then(|it| it.last_lag).map_or(0, |(dots, _)| dots);
        // A fold removes dots from our vector. Its count can then fall below `shared_dot_count`, although the peer has
        // received nothing. So report at least `lacked_dot_count`.
        state
            .vector()
            .dots()
            .saturating_sub(link.map_or(0, |it| it.shared_dot_count))
            .max(lacked_dot_count)
    }

    /// Returns this node's digest, and records that `peer` may answer it with a delta.
    pub(crate) fn prepare_digest(
        &mut self,
        state: &Replicated,
        peer: NodeId,
        round: RoundId,
    ) -> Digest {
        let vector = state.vector().to_send();
        self.exchanges.record_sent_digest(peer, round, DigestHash::of(&vector));
        Digest(vector)
    }

    pub(super) fn send_digest(
        &mut self,
        state: &Replicated,
        peer: NodeId,
        round: RoundId,
        interest: Interest,
        output: &mut Output,
    ) {
        let digest = self.prepare_digest(state, peer, round);
        self.exchanges.pacing.on_sent(state.now(), PeerRound { peer, round }, interest);
        let message = Message::Digest { round, digest, wish: interest };
        state.sender().send(peer, Lane::Exchange { round, last: true }, message, output);
    }

    /// Tells a peer not to wait for the delta that it has requested, by a digest that neither takes nor gives.
    pub(crate) fn refuse_request(
        &mut self,
        state: &Replicated,
        of: PeerRound,
        output: &mut Output,
    ) {
        self.send_digest(state, of.peer, of.round, Interest { take: false, give: false }, output);
    }

    /// Handles a peer's [`Self::refuse_request`].
    pub(crate) fn receive_refusal(&mut self, of: PeerRound) {
        self.exchanges.pacing.end_request(of);
    }

    /// Compares the peer's digest with our version vector. Sends a delta if the peer lacks writes and wants to `take`
    /// them, and our digest if it can `give` us some.
    pub(crate) fn receive_digest(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer_round @ PeerRound { peer, round }: PeerRound,
        Digest(theirs): Digest,
        interest: Interest,
        output: &mut Output,
    ) {
        if let Err(violation) = state.validate_peer_vector(&theirs) {
            return self.on_violation(state, peer, violation, output);
        }
        // A peer that repairs damage sends an empty digest to get all cells (see `repair`). So an empty digest says
        // nothing about the peer's lag.
        if !theirs.is_empty() {
            self.record_lag(state, now, peer, state.vector().without(&theirs).dots());
        }
        // If the peer offers writes that we lack, it needs our digest to select them.
        let sends_digest = interest.give && self.accepts_offer(state, now, peer_round, &theirs);
        if interest.take && self.send_delta(state, now, peer_round, &theirs, sends_digest, output) {
            return;
        }
        if sends_digest {
            self.send_digest(state, peer, round, Interest { take: true, give: false }, output);
        }
    }

    /// Starts sending the cells whose dots are not in `theirs`, with our digest if `sends_digest`. If they are
    /// many, it may only offer them.
    ///
    /// Returns false, and sends no cells, if there are no such cells, if this node may not send writes to the peer, if
    /// it is already sending a delta for this round, or if too many deltas are in flight.
    fn send_delta(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer_round @ PeerRound { peer, round }: PeerRound,
        theirs: &VersionVector,
        sends_digest: bool,
        output: &mut Output,
    ) -> bool {
        let link = self.peers.live(peer);
        let wants_full_copy = link.is_some_and(|link| link.awaits_full_copy);
        let may_send = !state.config().roster || link.is_some_and(|link| link.sends_writes);
        if !may_send {
            self.refuse_request(state, peer_round, output);
        }
        if self.exchanges.outgoing_index(peer, round).is_some() || !may_send {
            return false;
        }
        let captured = state.capture(wants_full_copy);
        let id = ExchangeId(state.rng().u32(..));
        let exchange = Outgoing::new(round, id, captured, theirs, now + PATIENCE);
        let Some(mut exchange) = exchange else { return false };
        // Once this replica has folded (`floor`, which identifies the latest fold, is above 0), its vector no longer
        // lists the folded origins, although it still stores their cells. Comparing vectors misses those cells, so add
        // them for a peer that wants everything.
        if state.vector().floor() > 0 && (wants_full_copy || theirs.is_empty()) {
            exchange.add_dots(&state.store().folded_dots(state.vector()).without(theirs));
        }
        exchange.estimate_size(state.store());
        let Some(chunk) = exchange.next_chunk(state.store(), state.config().delta_bytes_max) else {
            return false;
        };
        // A peer that asks for everything has decided already.
        if !wants_full_copy
            && !theirs.is_empty()
            && self.must_offer(state, peer_round, &chunk.writes)
        {
            self.send_digest(
                state,
                peer,
                round,
                Interest { take: sends_digest, give: true },
                output,
            );
            return true;
        }
        let is_last = chunk.captured.is_some();
        if !is_last && !self.exchanges.may_send_multi_chunk(peer, now) {
            self.refuse_request(state, peer_round, output);
            return false;
        }
        let digest = sends_digest.then(|| self.prepare_digest(state, peer, round));
        self.exchanges.pacing.on_sent(
            now,
            peer_round,
            Interest { take: sends_digest, give: false },
        );
        let message = Message::Delta { round, chunk, digest };
        state.sender().send(peer, Lane::Exchange { round, last: is_last }, message, output);
        if !is_last {
            self.exchanges.outgoing.push((peer, exchange));
            self.send_chunks(state, peer, round, output);
        }
        true
    }

    /// Sends as many chunks of an exchange as its credit allows. Aborts the exchange instead if it is *overrun*: too
    /// many of its unsent cells were overwritten, and their replacements are queued.
    fn send_chunks(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        round: RoundId,
        output: &mut Output,
    ) {
        let sender = state.sender();
        let Some(index) = self.exchanges.outgoing_index(peer, round) else { return };
        loop {
            let (_, exchange) = &mut self.exchanges.outgoing[index];
            if exchange.is_overrun() {
                self.exchanges.outgoing.swap_remove(index);
                state.counters_mut().deltas_given_up += 1;
                output.events.push(Event::DeltaAbandoned { peer, round });
                return;
            }
            let bytes_max = state.config().delta_bytes_max;
            let Some(chunk) = exchange.next_chunk(state.store(), bytes_max) else { return };
            let is_last = chunk.captured.is_some();
            let message = Message::Delta { round, chunk, digest: None };
            sender.send(peer, Lane::Exchange { round, last: is_last }, message, output);
            if is_last {
                self.exchanges.outgoing.swap_remove(index);
                return;
            }
        }
    }

    /// Quarantines a peer for a protocol violation.
    ///
    /// There is one exception, in a cluster with a roster. If the peer has a dot of our origin that we never issued,
    /// this node concludes that it has lost its own writes (*amnesia*), and resyncs instead.
    pub(crate) fn on_violation(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        violation: ProtocolViolation,
        output: &mut Output,
    ) {
        if !state.record_amnesia(&violation) {
            self.quarantine(state, peer, violation, output);
        }
    }

    /// Handles a peer's acknowledgement of a chunk, and sends the chunks that this allows.
    pub(crate) fn receive_credit(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        round: RoundId,
        output: &mut Output,
    ) {
        let Some(index) = self.exchanges.outgoing_index(peer, round) else { return };
        let (_, exchange) = &mut self.exchanges.outgoing[index];
        exchange.add_credit(now + PATIENCE);
        self.send_chunks(state, peer, round, output);
    }

    pub(super) fn send_decline(
        &self,
        state: &Replicated,
        peer: NodeId,
        round: RoundId,
        output: &mut Output,
    ) {
        let lane = Lane::Exchange { round, last: true };
        state.sender().send(peer, lane, Message::Decline { round }, output);
    }

    /// Stops sending a delta that the peer has declined because it is busy with another. This node replies with a
    /// `Decline` of its own, which closes the delta's stream. The peer requests the remainder later.
    pub(crate) fn receive_decline(
        &mut self,
        state: &Replicated,
        peer: NodeId,
        round: RoundId,
        output: &mut Output,
    ) {
        if self.exchanges.on_declined(peer, round) {
            self.send_decline(state, peer, round, output);
        }
    }

    /// Requests no deltas until [`Self::resume_deltas`]. Peers are still served.
    pub(crate) fn pause_deltas(&mut self) {
        self.exchanges.is_paused = true;
    }

    /// Ends a pause, and opens rounds with the peers that were postponed during it.
    pub(crate) fn resume_deltas(&mut self, state: &mut Replicated, now: Time, output: &mut Output) {
        if self.exchanges.is_paused && !is_receiving_large_writes(state, now) {
            self.exchanges.is_paused = false;
            self.open_postponed_rounds(state, now, output);
        }
    }

    /// Opens rounds with the postponed peers, unless a multi-chunk delta is still arriving.
    fn open_postponed_rounds(&mut self, state: &mut Replicated, now: Time, output: &mut Output) {
        if self.exchanges.is_receiving_multi_chunk(now) {
            return;
        }
        for peer in self.exchanges.take_postponed() {
            if self.peers.live(peer).is_some_and(|link| link.accepts_writes) {
                self.open_round(state, now, peer, output);
            }
        }
    }

    /// Returns the time that slow links add to [`PATIENCE`], the time for which an exchange may be silent.
    pub(crate) fn exchange_slack(&self, now: Time) -> Duration {
        self.peers.slack.times(CHUNK_ROUND_TRIPS, now)
    }

    /// Aborts the incoming and outgoing exchanges for whose peer and deadline `should_abort` returns true.
    pub(crate) fn abort_exchanges(
        &mut self,
        state: &mut Replicated,
        should_abort: impl Fn(NodeId, Time) -> bool,
        output: &mut Output,
    ) {
        for (peer, round) in self.exchanges.remove(should_abort) {
            self.exchanges.pacing.end_request(PeerRound { peer, round });
            state.counters_mut().deltas_given_up += 1;
            output.events.push(Event::DeltaAbandoned { peer, round });
        }
    }

    /// Records a received chunk whose writes were applied, and gives the sender credit for another. `load` is the
    /// chunk's size, and `new_write_count` counts its writes that this node lacked.
    ///
    /// Once all chunks have arrived, returns the sender's `Captured` vector and the completed delta.
    pub(crate) fn track_chunk(
        &mut self,
        state: &Replicated,
        PeerRound { peer, round }: PeerRound,
        chunk: Chunk,
        load: Load,
        new_write_count: usize,
        output: &mut Output,
    ) -> Option<(Captured, CompletedDelta)> {
        let now = state.now();
        let action = self.exchanges.track_chunk(peer, round, &chunk, now);
        let is_last = chunk.captured.is_some() || action == ChunkAction::Decline;
        self.on_chunk(now, PeerRound { peer, round }, load.bytes, is_last);
        let index = match action {
            ChunkAction::Track(index) => index,
            ChunkAction::Ignore => return None,
            ChunkAction::Decline => {
                self.send_decline(state, peer, round, output);
                return None;
            }
        };
        let Chunk { number, captured, load: expected, .. } = chunk;
        let (_, incoming) = &mut self.exchanges.incoming[index];
        incoming.new_write_count += new_write_count;
        incoming.record_received(load, expected);
        let Some(captured) = incoming.record_applied(number, captured, now) else {
            output.events.extend(self.exchanges.progress().map(Event::DeltaProgress));
            let lane = Lane::Exchange { round, last: false };
            state.sender().send(peer, lane, Message::Credit { round }, output);
            return None;
        };
        let (_, incoming) = self.exchanges.incoming.remove(index);
        Some((captured, CompletedDelta { peer, incoming, has_credit_stream: number > 0 }))
    }

    /// Records the dots of a chunk's writes that this replica did not merge. A voter that follows the log refuses the
    /// log's writes and late writes when they come by gossip, because it must apply them at their slot.
    pub(crate) fn record_refused(&mut self, peer: NodeId, round: RoundId, refused: &VersionVector) {
        for (from, delta) in &mut self.exchanges.incoming {
            if (*from, delta.round) == (peer, round) {
                delta.refused_dots.merge(refused);
            }
        }
    }

    /// Merges the sender's `vector` at the end of a delta, which marks all its dots as received.
    ///
    /// That must not happen while some of those writes have yet to come through the log, or this node's vector would
    /// list writes that it lacks. So the merge is deferred until this node has the dots in `awaited`, and all that it
    /// refused from the delta.
    pub(crate) fn merge_vector_after(
        &mut self,
        state: &mut Replicated,
        delta: &CompletedDelta,
        mut awaited: VersionVector,
        vector: VersionVector,
        output: &mut Output,
    ) {
        awaited.merge(&delta.incoming.refused_dots);
        self.exchanges.deferred.insert(delta.peer, Deferred { awaited, vector });
        self.merge_deferred_vectors(state, output);
    }

    /// Merges the deferred vectors whose awaited dots have arrived through the log.
    #[inline]
    pub(crate) fn merge_deferred_vectors(&mut self, state: &mut Replicated, output: &mut Output) {
        self.exchanges.deferred.retain(|_, Deferred { awaited, vector }| {
            let is_ready = state.has_all(awaited);
            if is_ready {
                state.merge_peer_vector(vector, output);
            }
            !is_ready
        });
    }

    /// Validates the vector at the end of a delta. If no correct peer could have sent it, handles the protocol
    /// violation and returns false.
    pub(crate) fn validate_delta_vector(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        captured: &Captured,
        output: &mut Output,
    ) -> bool {
        let vector_check = state.validate_peer_vector(&captured.vector);
        let result = vector_check.and_then(|()| state.validate_capture(captured));
        result.map_err(|violation| self.on_violation(state, peer, violation, output)).is_ok()
    }

    /// Ends a complete delta: reports it (`Event::DeltaReceived`), finishes the repair if the delta was part of one,
    /// opens the rounds and requests the offers that have waited for it, and closes the stream of `Credit` messages.
    pub(crate) fn end_delta(
        &mut self,
        state: &mut Replicated,
        now: Time,
        delta: CompletedDelta,
        output: &mut Output,
    ) {
        let CompletedDelta { peer, incoming, has_credit_stream } = delta;
        let round = incoming.round;
        state.counters_mut().deltas_filled += 1;
        output.events.push(Event::DeltaReceived { peer, round, writes: incoming.new_write_count });
        self.finish_repair(state, peer, round, output);
        if incoming.is_multi_chunk() {
            self.open_postponed_rounds(state, now, output);
        }
        self.request_offers(state, now, output);
        if has_credit_stream {
            let lane = Lane::Exchange { round, last: true };
            state.sender().send(peer, lane, Message::Credit { round }, output);
        }
    }

    /// Opens the first round with a new peer. A push-pull round moves writes both ways, so only the node with the lower
    /// id opens it.
    pub(crate) fn open_first_round(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        output: &mut Output,
    ) {
        if state.config().strategy != Strategy::PushPull || state.config().node < peer {
            self.open_round(state, now, peer, output);
        }
    }

    /// Aborts the deltas that have stalled. While a chunk's large values are still in transit, the deadlines are
    /// extended instead.
    pub(crate) fn abort_stalled(&mut self, state: &mut Replicated, now: Time, output: &mut Output) {
        let transfers = state.transfers();
        if self.exchanges.deadline().is_some()
            && (transfers.is_sending(Kind::Delta, now)
                || transfers.is_receiving(&[Kind::Delta], now))
        {
            self.exchanges.extend_deadlines(now + PATIENCE / 2);
        }
        let slack = self.exchange_slack(now);
        let has_stalled = |_, deadline| deadline + slack <= now;
        let stalled =
            self.exchanges.outgoing.iter().filter(|(to, it)| has_stalled(*to, it.deadline));
        for of in Vec::from_iter(stalled.map(|(to, it)| PeerRound { peer: *to, round: it.round })) {
            self.refuse_request(state, of, output);
        }
        self.abort_exchanges(state, has_stalled, output);
    }
}
