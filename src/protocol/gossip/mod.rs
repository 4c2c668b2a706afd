//! Gossip: spreading writes by eager push, and making up for lost pushes by anti-entropy rounds.
//!
//! [`Gossip`] owns the links and their deltas. It reads the replicated state and leaves merging to the shard.
//!
//! - `peers`, `link`: who is up, and which directions of each link are open.
//! - `push`: eager pushes, their batching and relays.
//! - `overlay`: topologies and rumors, for experiments.
//! - `schedule`: when a round starts, and with whom.
//! - `round`, `delta`: digests and the deltas that answer them.
//! - `source`: moving a slow full sync to a faster peer.
//! - `repair`: a full comparison when equal vectors hide different cells.
//! - `questions`: whether a peer holds a write.
//! - `lag`: how far this node is behind its peers.

pub mod delta;
mod lag;
mod link;
pub(crate) mod overlay;
mod peers;
mod push;
pub(crate) mod questions;
mod repair;
mod round;
mod schedule;
mod source;

pub(crate) use peers::Peers;
pub(crate) use round::{INLINE_RANGES_MAX, Opening, PeerRound, load_of};
pub(crate) use schedule::Partner;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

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

/// The links to peers, and all that is under way on them.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    peers: Peers,
    /// Peers from which nothing is taken until they are down.
    quarantined: BTreeSet<NodeId>,
    pushes: Pushes,
    next_round: Option<Time>,
    exchanges: Exchanges,
    /// The peer whose full copy this node fetches. Closing the link ends that.
    source: Option<NodeId>,
    pub(crate) questions: questions::Questions,
    sync: Option<source::SyncWatch>,
    repair: Repair,
    lag: Lag,
    overlay: Overlay,
    arrivals: Vec<Arrival>,
}

impl Gossip {
    /// The live peers.
    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) fn is_quarantined(&self, peer: NodeId) -> bool {
        self.quarantined.contains(&peer)
    }

    /// When a delta stalls, a push is due or the next round begins.
    pub(crate) fn deadline(&self, now: Time) -> Option<Time> {
        let stalls = self.exchanges.deadline().map(|deadline| deadline + self.exchange_slack(now));
        [stalls, self.pushes.deadline(), self.next_round, self.sync.as_ref().map(|it| it.review_at)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Puts pushes that were held back where those that follow can join them.
    pub(crate) fn take_up_pushes(&mut self, output: &mut Output) {
        self.pushes.take_up(output);
    }

    /// Holds an output's pushes back if others have left just now.
    pub(crate) fn hold_back_pushes(&mut self, now: Time, output: &mut Output) {
        self.pushes.hold_back(now, output);
    }

    /// Relays the writes whose window has closed, and withdraws overwritten pushes.
    pub(crate) fn wake_pushes(&mut self, state: &mut Replicated, now: Time, output: &mut Output) {
        self.pushes.wake(now, state.sender(), output);
        self.pushes.review(state, now);
    }

    /// How many deltas are being sent and how many received.
    pub(crate) fn exchange_counts(&self) -> (usize, usize) {
        (self.exchanges.outgoing.len(), self.exchanges.incoming.len())
    }

    /// Tells the outgoing deltas which cells the write of `dots` has displaced.
    pub(crate) fn displaced(&mut self, state: &mut Replicated, dots: RangeInclusive<Dot>) {
        self.exchanges.displaced(state.store().displaced(), dots);
        state.store_mut().forget_displaced();
    }

    /// Whether a chunk belongs to a delta that this node has asked for.
    pub(crate) fn would_follow(&self, peer: NodeId, round: RoundId, chunk: &Chunk) -> bool {
        self.exchanges.would_follow(peer, round, chunk)
    }

    pub(crate) fn is_receiving_from(&self, peer: NodeId) -> bool {
        self.exchanges.incoming.iter().any(|(from, _)| *from == peer)
    }

    pub(crate) fn source(&self) -> Option<NodeId> {
        self.source
    }

    pub(crate) fn set_source(&mut self, source: Option<NodeId>) {
        self.source = source;
    }

    /// Whether this node takes nothing but a full copy from a peer, and gives it nothing.
    pub(crate) fn is_filling(&self, state: &Replicated, peer: NodeId) -> bool {
        state.integrity().is_resyncing() || self.source == Some(peer)
    }

    /// Whether a delta of this round is coming in.
    pub(crate) fn is_receiving(&self, round: RoundId) -> bool {
        self.exchanges.incoming.iter().any(|(_, delta)| delta.round == round)
    }

    /// Whether a peer is being sent a full copy.
    pub(crate) fn is_donor(&self) -> bool {
        self.exchanges.fills()
    }

    /// Whether an outgoing delta has yet to send any of these cells.
    pub(crate) fn owes(&self, dots: &[Dot]) -> bool {
        self.exchanges.owe(dots)
    }

    /// Gives up the deltas that have yet to send any of these cells, and returns their number.
    pub(crate) fn give_up_owing(&mut self, dots: &[Dot]) -> u64 {
        self.exchanges.give_up_owing(dots)
    }

    /// Forgets all deltas, as the store is no longer the one that they were about.
    pub(crate) fn drop_exchanges(&mut self) {
        self.exchanges = Exchanges::default();
    }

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
