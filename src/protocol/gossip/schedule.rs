//! The timer of anti-entropy: once per interval, a node picks a peer and opens a round with it.

use super::Gossip;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;

/// The peer that was picked for a round.
pub(crate) struct Partner {
    pub(crate) peer: NodeId,
    /// Whether a round was opened. It is not if the link is closed to writes in both directions.
    pub(crate) has_round: bool,
    /// Whether the link does not yet carry writes in both directions, which only a handshake can change, and a
    /// request for one is due by the next round.
    pub(crate) needs_handshake: bool,
}

impl Gossip {
    /// Schedules the first round at a random time within the interval, so that nodes that started together do not
    /// gossip at the same instants. Experiments with *classic* rounds want exactly that, and use the next multiple of
    /// the interval.
    pub(crate) fn start_rounds(&mut self, state: &mut Replicated, now: Time) {
        if self.next_round_at.is_none() {
            let interval = state.config().interval;
            let random_start = now + interval.mul_f64(state.rng().f64());
            self.next_round_at =
                Some(self.overlay.next_classic_round(now, interval).unwrap_or(random_start));
        }
    }

    pub(crate) fn is_round_due(&self, now: Time) -> bool {
        self.next_round_at.is_some_and(|at| at <= now)
    }

    /// Opens the round that is due, and schedules the next. A node that is alone or resyncing has no partner.
    pub(crate) fn run_round(
        &mut self,
        state: &mut Replicated,
        now: Time,
        output: &mut Output,
    ) -> Option<Partner> {
        let interval = state.config().interval;
        self.next_round_at =
            Some(self.overlay.next_classic_round(now, interval).unwrap_or(now + interval));
        if state.integrity().is_resyncing() {
            return None;
        }
        let peer = self.peers.next_partner(state.rng())?;
        let link = self.peers.live(peer);
        let is_closed = link.is_some_and(|link| !link.accepts_writes && !link.sends_writes);
        let is_open_both_ways = link.is_some_and(|link| link.accepts_writes && link.sends_writes);
        if !is_closed {
            self.open_timed_rounds(state, now, peer, output);
        }
        let needs_handshake =
            !is_open_both_ways && self.is_handshake_due(state, now + interval, peer);
        Some(Partner { peer, has_round: !is_closed, needs_handshake })
    }

    /// Applies a changed interval and fan-out from the configuration: chooses the push targets anew, and reschedules
    /// the next round.
    pub(crate) fn retune(&mut self, state: &mut Replicated) {
        self.pushes.invalidate_route();
        if self.next_round_at.take().is_some() {
            self.start_rounds(state, state.now());
        }
    }
}
