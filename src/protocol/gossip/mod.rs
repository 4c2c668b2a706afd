//! Gossip: spreads writes by eager push, and makes up for lost pushes by anti-entropy rounds.
//!
//! [`Gossip`] owns the links and the deltas in transit on them. The shard merges the writes that arrive, except that a
//! repair merges its cells itself.
//!
//! - `peers`, `link`: which peers are up, and in which directions the handshakes allow gossip with each.
//! - `push`: eager pushes, their batching and relays.
//! - `overlay`: other ways to spread writes, for experiments.
//! - `schedule`: when a round starts, and with which peer.
//! - `round`, `delta`: digests and the deltas that answer them. An *exchange* is the transfer of one delta.
//! - `pacing`: decides when a delta is offered and requested, so that rounds do not repeat what is on its way.
//! - `source`: switching to a faster peer when fetching all data (a *full sync*) from the first one is slow.
//! - `repair`: a full comparison when vectors are equal but cells differ.
//! - `queries`: queries about whether a peer holds a write.
//! - `lag`: how far this node is behind its peers.

pub(crate) mod delta;
mod lag;
mod link;
pub(crate) mod overlay;
mod pacing;
mod peers;
mod push;
pub(crate) mod queries;
mod repair;
mod round;
mod schedule;
mod source;

pub(crate) use peers::Peers;
pub(crate) use round::{INLINE_RANGES_MAX, Opening, PeerRound, load_of};
pub(crate) use schedule::Partner;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::Chunk;
use crate::protocol::wire::message::RoundId;
use delta::Exchanges;
use lag::Lag;
use overlay::{Arrival, Overlay};
use push::Pushes;
use repair::Repair;

/// The links to peers, with the pushes and deltas in flight on them.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    peers: Peers,
    /// Peers that have violated the protocol. Their data is rejected until their link goes down.
    quarantined: BTreeSet<NodeId>,
    pushes: Pushes,
    /// When the next timed round is due; `None` while this node has no peers.
    next_round_at: Option<Time>,
    exchanges: Exchanges,
    /// The peer whose full copy this node is fetching for a join. Closing the link cancels the fetch.
    full_copy_source: Option<NodeId>,
    pub(crate) dot_queries: queries::DotQueries,
    /// Decides whether a slow full sync should switch to another peer.
    sync_monitor: Option<source::SyncMonitor>,
    repair: Repair,
    lag: Lag,
    overlay: Overlay,
    /// How each write first reached this replica, if an experiment records that.
    arrivals: Vec<Arrival>,
}

impl Gossip {
    /// Returns the live peers.
    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Sets the longest round trip among the links that clients' requests need.
    pub(crate) fn update_request_slack(&mut self, now: Time, round_trip: Duration) {
        self.peers.request_slack.update(now, round_trip);
    }

    pub(crate) fn is_quarantined(&self, peer: NodeId) -> bool {
        self.quarantined.contains(&peer)
    }

    /// Returns the next time at which a delta times out, a push or a request is due, a round begins or a full
    /// sync's speed is checked. Slow links extend a delta's timeout by `exchange_slack`.
    pub(crate) fn deadline(&self, now: Time) -> Option<Time> {
        let delta_deadline =
            self.exchanges.deadline().map(|deadline| deadline + self.exchange_slack(now));
        [
            delta_deadline,
            self.pushes.deadline(),
            self.next_round_at,
            self.exchanges.pacing.check_at,
            self.sync_monitor.as_ref().map(|it| it.check_at),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Moves the pushes that `hold_back_pushes` has delayed into `output` again, so that later writes can be added to
    /// the same messages.
    pub(crate) fn restore_held_pushes(&mut self, output: &mut Output) {
        self.pushes.restore_held_back(output);
    }

    /// Takes the pushes out of `output` and delays them, if other pushes were sent very recently. Several writes then
    /// travel in one message.
    pub(crate) fn hold_back_pushes(&mut self, now: Time, output: &mut Output) {
        self.pushes.hold_back(now, &self.peers, output);
    }

    /// Runs the timers of pushes. A node that relays writes for others collects them for a short time, and sends them
    /// here once that time is over. Pushes that are still queued for sending are withdrawn if their values have been
    /// overwritten.
    pub(crate) fn wake_pushes(&mut self, state: &mut Replicated, now: Time, output: &mut Output) {
        self.pushes.wake(now, state.sender(), output);
        self.pushes.withdraw_overwritten(state, now);
    }

    /// Returns the numbers of outgoing and incoming deltas.
    pub(crate) fn exchange_counts(&self) -> (usize, usize) {
        (self.exchanges.outgoing.len(), self.exchanges.incoming.len())
    }

    /// Tells the outgoing deltas which cells the write with `dots` has overwritten. The store lists those cells' dots
    /// as `displaced`, and that list is cleared here.
    pub(crate) fn on_displaced(&mut self, state: &mut Replicated, dots: RangeInclusive<Dot>) {
        self.exchanges.on_displaced(state.store().displaced(), dots);
        state.store_mut().clear_displaced();
    }

    /// Whether a chunk belongs to a delta that this node has requested.
    pub(crate) fn expects_chunk(&self, peer: NodeId, round: RoundId, chunk: &Chunk) -> bool {
        self.exchanges.expects_chunk(peer, round, chunk)
    }

    pub(crate) fn is_receiving_from(&self, peer: NodeId) -> bool {
        self.exchanges.incoming.iter().any(|(from, _)| *from == peer)
    }

    /// Returns the peer whose full copy this node is fetching, if any.
    pub(crate) fn full_copy_source(&self) -> Option<NodeId> {
        self.full_copy_source
    }

    pub(crate) fn set_full_copy_source(&mut self, source: Option<NodeId>) {
        self.full_copy_source = source;
    }

    /// Whether this node is resyncing, or is fetching the full copy of `peer`. It then accepts no other data from
    /// `peer`, and sends it none.
    pub(crate) fn awaits_full_copy(&self, state: &Replicated, peer: NodeId) -> bool {
        state.integrity().is_resyncing() || self.full_copy_source == Some(peer)
    }

    /// Whether this node is receiving a delta of this round.
    pub(crate) fn is_receiving_round(&self, round: RoundId) -> bool {
        self.exchanges.incoming.iter().any(|(_, delta)| delta.round == round)
    }

    /// Whether a peer is being sent a full copy.
    pub(crate) fn is_sending_full_copy(&self) -> bool {
        self.exchanges.is_sending_full_copy()
    }

    /// Whether an outgoing delta has yet to send any of the cells with these dots.
    pub(crate) fn has_unsent(&self, dots: &[Dot]) -> bool {
        self.exchanges.has_unsent(dots)
    }

    /// Aborts the deltas that have yet to send any of these dots. Returns the number of aborted deltas.
    pub(crate) fn abort_deltas_with_unsent(&mut self, dots: &[Dot]) -> u64 {
        self.exchanges.abort_with_unsent(dots)
    }

    /// Drops all deltas in flight, without a message or an event. A join and a new epoch both make them obsolete.
    pub(crate) fn drop_exchanges(&mut self) {
        self.exchanges = Exchanges::default();
    }

    /// Stops counting this node as behind a peer once it has the dots from that peer's handshake, or has stopped making
    /// progress towards them.
    pub(crate) fn advance_lag(&mut self, state: &Replicated, now: Time) {
        self.lag.advance(now, state.vector(), || self.exchanges.progress().is_some());
    }

    /// Whether this node lacks too much to serve reads.
    pub(crate) fn is_far_behind(&self) -> bool {
        self.lag.is_far_behind()
    }
}

#[cfg(test)]
impl Gossip {
    pub(crate) fn exchanges(&self) -> &Exchanges {
        &self.exchanges
    }

    pub(crate) fn exchanges_mut(&mut self) -> &mut Exchanges {
        &mut self.exchanges
    }
}
