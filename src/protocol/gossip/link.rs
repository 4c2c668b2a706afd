//! Decides, from the handshakes on a link, whether this node accepts writes from the peer and sends writes to it. Each
//! of these two directions is open or closed by itself. A link can be up, as a connection, while both are closed.
//!
//! Each end decides whether to gossip with the other, and reports that decision, a `Clearance`, in its handshake. A
//! peer is *cleared* if the decision is `Clearance::Active`. This node accepts writes only from a peer that it has
//! cleared, and sends writes only if the peer has cleared it too. A *quarantined* peer has violated the protocol, and
//! is ignored until its link goes down.
//!
//! A sender whose handshake has `wants_full_copy` sends no data until it has that copy. The `floor` of
//! a version vector is a number that identifies the latest fold that its node has applied.

use std::sync::Arc;
use std::time::Duration;

use super::{Gossip, Peers};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::{Event, ProtocolViolation};
use crate::protocol::wire::member::{Clearance, Handshake};

/// The maximum number of peers that are asked for a handshake in one round interval, because their link is not open
/// both ways. It matches the default fan-out of a push.
const HANDSHAKE_REQUESTS_MAX: usize = 16;

/// How many times the backoff between handshake requests to one peer doubles. It reaches about a minute if rounds run
/// every second.
const BACKOFF_DOUBLINGS_MAX: u32 = 6;

/// How far the pause between handshake requests grows where rounds are more frequent than this. A handshake that is
/// late waits in an ordered stream, so a repeat cannot overtake it, and only adds to the queue of a narrow link.
const REQUEST_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How many times this node rewrites its roster entry for one peer after a tie of their Lamport counters.
///
/// Suppose that a peer does not know this node's entry. If the peer's counter is above the entry's, another member's
/// write may have replaced the entry, so this node writes it again. In a *tie*, the two counters are equal. The entry
/// may then have lost to a write with the same counter, so it is rewritten too.
///
/// One retry is not enough, because the rewritten entry may also lose, if a member retires this node meanwhile. The
/// retries are limited because a peer with a full roster accepts none of them.
const COUNTER_TIES_MAX: u8 = 4;

/// What a handshake has changed on a link.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HandshakeEffect {
    /// Whether this node must send a handshake, because its last one to the peer is out of date.
    pub(crate) must_send_clearance: bool,
    /// Whether the link has just become open both ways. It is also set if the link is open both ways, and the peer has
    /// just become willing to send its writes again.
    pub(crate) is_newly_open: bool,
}

fn backoff(interval: Duration, doublings: u32) -> Duration {
    interval * (1 << doublings.min(BACKOFF_DOUBLINGS_MAX))
}

impl Gossip {
    /// Handles a peer's handshake: opens or closes each direction of its link. `origin` is the peer's, and `clearance`
    /// is this node's decision about it. A handshake from a later incarnation of the peer resets the backoff of
    /// handshake requests. Returns `None` if the peer is down.
    pub(crate) fn on_handshake(
        &mut self,
        state: &Replicated,
        peer: NodeId,
        origin: Origin,
        handshake: &Handshake,
        clearance: Clearance,
        is_later_incarnation: bool,
    ) -> Option<HandshakeEffect> {
        let we_await_full_copy = self.awaits_full_copy(state, peer);
        let link = self.peers.live_mut(peer)?;
        (link.clearance, link.awaits_full_copy, link.start_mode) =
            (clearance, handshake.wants_full_copy, handshake.start);
        // A changed floor shows that the peer has applied a fold. It has then aborted the deltas that it was sending,
        // so this node drops its side of them below.
        let their_vector = &handshake.digest.0;
        let has_peer_folded = link.floor != their_vector.floor();
        (link.floor, link.must_adopt_fold) = (their_vector.floor(), false);
        let (was_accepting, was_sending) = (link.accepts_writes, link.sends_writes);
        let was_withholding =
            std::mem::replace(&mut link.withholds_data, !handshake.shares_writes());
        let has_resumed_sending = was_withholding && handshake.shares_writes();
        let is_peer_cleared = clearance == Clearance::Active;
        let has_cleared_us =
            handshake.clearance_of(state.config().origin) == Some(Clearance::Active);
        link.accepts_writes = is_peer_cleared && !handshake.wants_full_copy;
        // A damaged replica lacks `Duty::Vouch`: part of its journal is lost, so its vector may list writes that it no
        // longer has, and it must send no data. A replica with late writes sends none either.
        let may_send = state.may(Duty::Vouch) && state.store().withheld_late_dots().is_none();
        link.sends_writes = is_peer_cleared && !we_await_full_copy && may_send && has_cleared_us;
        let (accepts_writes, sends_writes) = (link.accepts_writes, link.sends_writes);
        if accepts_writes && sends_writes || is_later_incarnation {
            link.handshake_request_count = 0;
        }
        let must_send_clearance =
            link.sent_clearance != Some((origin, clearance, we_await_full_copy));
        let has_changed = (was_accepting, was_sending) != (accepts_writes, sends_writes);
        // Remember the peer's vector as the incoming direction opens. Every later delta from the peer is built from a
        // state at least this recent. It serves only to judge whether a delete has lost a conflict
        // (`Peers::any_had_both`), so it is not needed without tombstones.
        if accepts_writes && !was_accepting && state.store().tombstones() > 0 {
            link.vector_at_open.clone_from(their_vector);
        }
        if has_changed {
            link.handshake_at = Some(state.now());
        }
        if has_changed || has_peer_folded {
            self.pushes.invalidate_route();
            self.exchanges.drop_directions(peer, !accepts_writes || has_peer_folded, !sends_writes);
        }
        if !has_cleared_us {
            // The peer has closed its side of the link, and will not finish the deltas that it was sending.
            let (drops_incoming, drops_outgoing) = (true, false);
            self.exchanges.drop_directions(peer, drops_incoming, drops_outgoing);
        }
        Some(HandshakeEffect {
            must_send_clearance,
            is_newly_open: (has_changed || has_resumed_sending) && accepts_writes && sends_writes,
        })
    }

    /// Records which dots the peer's handshake lists and this node lacks. `lag` uses that target to tell when this node
    /// has caught up. A peer that is not cleared, or sends no writes, has no target.
    pub(crate) fn record_target(
        &mut self,
        state: &Replicated,
        peer: NodeId,
        handshake: &Handshake,
        clearance: Clearance,
    ) {
        // If the peer has applied a fold since its last handshake, the old target may have dots of origins that the
        // fold has dropped. This node could never reach it.
        if self.peers.live(peer).is_some_and(|link| link.floor != handshake.digest.0.floor()) {
            self.lag.forget(peer);
        }
        if clearance == Clearance::Active && handshake.shares_writes() {
            self.lag.on_handshake(peer, &handshake.digest.0, state.vector())
        } else {
            self.lag.forget(peer)
        }
    }

    /// Records the origin under which a peer knows this node.
    pub(crate) fn record_known_as(&mut self, peer: NodeId, handshake: &Handshake) {
        if let Some(link) = self.peers.live_mut(peer) {
            link.knows_us_as = handshake.you.map(|(origin, _)| origin);
        }
    }

    /// Records the hash of the vector that was reported to a peer for tombstone collection.
    pub(crate) fn record_report(&mut self, peer: NodeId, hash: DigestHash) {
        if let Some(link) = self.peers.live_mut(peer) {
            link.reported_hash = Some(hash);
        }
    }

    /// Forgets the reports that this node sent under an earlier origin.
    pub(crate) fn forget_reports(&mut self) {
        self.peers.all_mut().for_each(|link| link.reported_hash = None);
    }

    /// Records a new link, or an existing link's latest round trip. Returns whether the link is new, or `None` if the
    /// peer is this node or is quarantined.
    pub(crate) fn link_up(
        &mut self,
        state: &Replicated,
        now: Time,
        peer: NodeId,
        round_trip: Duration,
    ) -> Option<bool> {
        if peer == state.config().node || self.quarantined.contains(&peer) {
            return None;
        }
        if self.peers.is_empty() {
            self.lag.on_first_link(now);
        }
        // Without a roster, peers need no handshake.
        let is_open_at_once = !state.config().roster;
        if let Some(link) = self.peers.live_mut(peer) {
            link.remember_round_trip(now);
        }
        let is_new = self.peers.add_or_update(peer, round_trip, is_open_at_once);
        self.peers.last_link_up_at = self.peers.last_link_up_at.max(is_new.then_some(now));
        self.peers.update_slack(now);
        self.pushes.invalidate_route();
        Some(is_new)
    }

    /// For the simulator: starts with open links to all of the sorted `ids`, without connecting each pair. This replica
    /// and those peers must be empty and keep no roster.
    pub(crate) fn assume_links(
        &mut self,
        state: &mut Replicated,
        ids: Arc<Vec<NodeId>>,
        round_trip: Duration,
    ) {
        self.peers = Peers::assume(ids, state.config().node, round_trip);
        self.peers.update_slack(state.now());
        self.start_rounds(state, state.now());
    }

    /// Removes a link that went down, and lifts the peer's quarantine.
    pub(crate) fn link_down(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        output: &mut Output,
    ) {
        self.quarantined.remove(&peer);
        self.remove_peer(state, peer, output);
        self.peers.update_slack(now);
    }

    /// Rejects everything from a peer until its link has gone down.
    pub(crate) fn quarantine(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        violation: ProtocolViolation,
        output: &mut Output,
    ) {
        state.counters_mut().quarantined += 1;
        self.remove_peer(state, peer, output);
        self.quarantined.insert(peer);
        output.events.push(Event::Quarantined { peer, why: violation });
    }

    /// Removes a peer, and drops everything in flight with it.
    fn remove_peer(&mut self, state: &mut Replicated, peer: NodeId, output: &mut Output) {
        self.abort_exchanges(state, |other, _| other == peer, output);
        self.exchanges.forget(peer);
        // Cancel the fetch of a full copy, if it came from this peer.
        self.full_copy_source.take_if(|source| *source == peer);
        self.lag.forget(peer);
        self.dot_queries.forget(peer);
        if !self.peers.remove(peer) {
            return;
        }
        self.pushes.invalidate_route();
        if self.peers.is_empty() {
            self.next_round_at = None;
        }
    }

    /// Stops exchanging data with a peer in both directions, until it is cleared again.
    pub(crate) fn close(&mut self, state: &mut Replicated, peer: NodeId, output: &mut Output) {
        self.abort_exchanges(state, |other, _| other == peer, output);
        self.exchanges.forget(peer);
        self.full_copy_source.take_if(|source| *source == peer);
        self.pushes.invalidate_route();
        if let Some(link) = self.peers.live_mut(peer) {
            (link.accepts_writes, link.sends_writes) = (false, false);
            (link.clearance, link.reported_hash) = (Clearance::Unknown, None);
            link.vector_at_open = VersionVector::default();
        }
    }

    /// Like `close`, but the peer keeps its clearance, so it need not rewrite its roster entry. It is mainly used while
    /// the two ends have applied different folds. `must_adopt_fold` says whether the peer must adopt this node's fold.
    /// Returns whether that flag has changed.
    pub(crate) fn suspend(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        must_adopt_fold: bool,
        output: &mut Output,
    ) -> bool {
        let Some(clearance) = self.peers.live(peer).map(|link| link.clearance) else {
            return false;
        };
        self.close(state, peer, output);
        self.lag.forget(peer);
        self.peers.live_mut(peer).is_some_and(|link| {
            link.clearance = clearance;
            std::mem::replace(&mut link.must_adopt_fold, must_adopt_fold) != must_adopt_fold
        })
    }

    /// Stops sending data to each peer until its next handshake.
    pub(crate) fn stop_sending(&mut self) {
        self.peers.all_mut().for_each(|link| link.sends_writes = false);
        self.pushes.invalidate_route();
    }

    /// Closes all links until they are cleared again.
    pub(crate) fn close_all(&mut self, state: &mut Replicated, output: &mut Output) {
        let peers: Vec<_> = self.peers.ids().collect();
        peers.into_iter().for_each(|peer| self.close(state, peer, output));
    }

    /// Records that a handshake is being sent to a live peer, which this node knows under `origin`. Returns the peer's
    /// clearance.
    pub(crate) fn record_sent_handshake(
        &mut self,
        state: &Replicated,
        now: Time,
        peer: NodeId,
        origin: Option<Origin>,
        requests_reply: bool,
    ) -> Option<Clearance> {
        let we_await_full_copy = self.awaits_full_copy(state, peer);
        let link = self.peers.live_mut(peer)?;
        link.sent_clearance = origin.map(|origin| (origin, link.clearance, we_await_full_copy));
        if requests_reply {
            (link.handshake_requested_at, link.handshake_request_count) =
                (Some(now), link.handshake_request_count.saturating_add(1));
        }
        Some(link.clearance)
    }

    /// Whether the peer is linked, and may be asked for a handshake again. The pause is one round interval, and doubles
    /// with each request that has not opened the link, up to [`REQUEST_PAUSE_MAX`].
    pub(crate) fn is_handshake_due(&self, state: &Replicated, now: Time, peer: NodeId) -> bool {
        let interval = state.config().interval;
        self.peers.live(peer).is_some_and(|link| {
            let backoff = backoff(interval, link.handshake_request_count.saturating_sub(1));
            let pause = backoff.min(REQUEST_PAUSE_MAX).max(interval);
            link.handshake_requested_at.is_none_or(|at| now.since(at) >= pause)
        })
    }

    /// Returns the peers whose links are not open both ways and that are due for another handshake request. Those that
    /// were asked longest ago come first.
    pub(crate) fn peers_due_for_handshake(&self, state: &Replicated, now: Time) -> Vec<NodeId> {
        let interval = state.config().interval;
        let is_due = |peer: &NodeId| {
            self.peers.live(*peer).is_some_and(|link| {
                let backoff = backoff(interval, link.handshake_request_count);
                !(link.accepts_writes && link.sends_writes)
                    && link.handshake_requested_at.is_none_or(|at| now.since(at) >= backoff)
            })
        };
        let mut peers: Vec<_> = self.peers.ids().filter(is_due).collect();
        peers.sort_by_key(|peer| {
            self.peers.live(*peer).and_then(|link| link.handshake_requested_at)
        });
        peers.truncate(HANDSHAKE_REQUESTS_MAX);
        peers
    }

    /// Counts a tie between the Lamport counters of this node's roster entry and of a peer. Returns whether to write
    /// the entry again; see `COUNTER_TIES_MAX`.
    pub(crate) fn record_counter_tie(&mut self, peer: NodeId) -> bool {
        self.peers.live_mut(peer).is_some_and(|link| {
            link.counter_tie_count = link.counter_tie_count.saturating_add(1);
            link.counter_tie_count <= COUNTER_TIES_MAX
        })
    }

    /// Whether `node` is this node or has a link to it.
    pub(crate) fn is_linked(&self, state: &Replicated, node: NodeId) -> bool {
        node == state.config().node || self.peers.live(node).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;

    const PEER: NodeId = NodeId(2);

    fn linked_node() -> (Replicated, Gossip) {
        let config = Config { roster: false, ..Config::new(NodeId(1), Origin(1), 1) };
        let (state, mut gossip) = (Replicated::empty(config), Gossip::default());
        assert_eq!(gossip.link_up(&state, Time::START, PEER, Duration::ZERO), Some(true));
        (state, gossip)
    }

    #[test]
    fn a_quarantine_lasts_until_the_link_is_down() {
        let ((mut state, mut gossip), mut output) = (linked_node(), Output::default());
        gossip.quarantine(&mut state, PEER, ProtocolViolation::Malformed, &mut output);
        assert_eq!(gossip.link_up(&state, Time::START, PEER, Duration::ZERO), None);
        assert!(!gossip.is_linked(&state, PEER));
        gossip.link_down(&mut state, Time::START, PEER, &mut output);
        assert_eq!(gossip.link_up(&state, Time::START, PEER, Duration::ZERO), Some(true));
    }
}
