//! Decides in the handshake whether this replica gossips with a peer, joins its data or refuses it.
//!
//! When a link comes up, each side sends its incarnation, its digest and the other's [`Clearance`], which says whether
//! it accepts the other's data. No data is sent or accepted until the peer is *cleared*, which requires that
//! - its incarnation is current: it has not been retired, and no later one is known;
//! - it holds everything up to this node's *horizon*, where tombstones were collected, or it requests a full copy;
//! - its entry, with its current origin, is in the roster.
//!
//! So a node sends writes only to members. A node that requests a full copy (`Handshake::filling`) sends no data on
//! that link, and joins the copy with its own data (`join`). If neither node holds the other's horizon, each joins the
//! other's data, and the node with the lower `Roster::rank` begins.
//!
//! A gossip message is accepted only under the sender's current origin. Those of earlier incarnations are ignored.

use super::Roster;
use crate::protocol::gossip::Gossip;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Lamport, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::member::{Clearance, Handshake};
use crate::protocol::wire::switch::Start;

impl Roster {
    /// Decides a peer's clearance from its handshake. `holds_horizon` says whether the peer holds this node's horizon.
    pub(crate) fn clearance(
        &self,
        peer: NodeId,
        origin: Origin,
        handshake: &Handshake,
        holds_horizon: bool,
    ) -> Clearance {
        match () {
            () if self.has_ended(peer, handshake.incarnation) => Clearance::Retired,
            () if !holds_horizon && !handshake.filling => Clearance::Behind,
            () if self.active(peer) == Some(origin) => Clearance::Active,
            () => Clearance::Unknown,
        }
    }

    /// Whether the peer's last handshake came from an origin other than `origin`.
    pub(crate) fn is_other_incarnation(&self, peer: NodeId, origin: Origin) -> bool {
        self.incarnations
            .get(&peer)
            .and_then(|incarnation| incarnation.origin)
            .is_some_and(|latest| latest != origin)
    }

    /// Builds the next handshake for a live peer. The caller fills in the fields about the consistency mode.
    pub(crate) fn handshake_for(
        &mut self,
        state: &Replicated,
        gossip: &mut Gossip,
        now: Time,
        peer: NodeId,
        requests_reply: bool,
    ) -> Option<Handshake> {
        let latest = self.incarnations.get(&peer);
        let (origin, peer_incarnation) = (
            latest.and_then(|latest| latest.origin),
            latest.map_or(0, |latest| latest.incarnation.max(latest.ended_up_to)),
        );
        let clearance = gossip.record_sent_handshake(state, now, peer, origin, requests_reply)?;
        self.handshakes_sent += 1;
        let entry = self.own_entry_dot.and_then(|dot| Some((dot, state.store().cell(dot)?)));
        Some(Handshake {
            number: self.handshakes_sent,
            incarnation: state.config().incarnation,
            digest: Digest(state.vector().to_send()),
            lamport: state.lamport(),
            filling: gossip.awaits_full_copy(state, peer),
            rank: self.rank(state),
            entry: entry.map(|(dot, (stamp, cell))| Write::new(stamp, dot.seq, vec![cell])),
            // What this node knows of the peer: its origin with its clearance, and its highest incarnation number.
            you: origin.map(|origin| (origin, clearance)),
            yours: peer_incarnation,
            // Placeholders for the fields about the consistency mode.
            knows: None,
            direct: false,
            start: Start::Untold,
            asks: requests_reply,
        })
    }

    /// Whether the roster does not list this incarnation yet.
    pub(crate) fn lacks_own_entry(&self, state: &Replicated) -> bool {
        self.own_entry_dot.is_none()
            && self.active(state.config().node) != Some(state.config().origin)
    }

    /// Whether this node must rewrite its entry for a peer that does not know it. `peer_lamport` is the peer's Lamport
    /// counter.
    pub(crate) fn must_enroll(
        &self,
        state: &Replicated,
        gossip: &mut Gossip,
        peer: NodeId,
        peer_lamport: Lamport,
    ) -> bool {
        let own_stamp = self.own_entry_dot.and_then(|dot| state.store().stamp(dot));
        // An entry with an earlier epoch or counter than the peer's may lose to an entry that another member has
        // written for this node since.
        let is_outdated =
            |stamp: Stamp| (stamp.epoch, stamp.lamport) < (state.epoch(), peer_lamport);
        // An entry with the same counter as the peer's may lose too, so it is rewritten a limited number of times.
        let is_tie = own_stamp
            .is_some_and(|stamp| (stamp.epoch, stamp.lamport) == (state.epoch(), peer_lamport));
        let retries_tie = is_tie && gossip.count_tie(peer);
        // A leaving node is `Unknown` to every peer that has learned of its leaving, and must not rewrite its entry for
        // them. Such a peer accepts nothing from it but the entry in its handshake. Each rewrite uses a new dot, so a
        // peer that missed one would be left with a gap, and could never confirm that it holds all of this node's
        // writes.
        let has_announced_leave = self.leaving && own_stamp.is_some();
        !has_announced_leave && (own_stamp.is_none_or(is_outdated) || retries_tie)
    }
}
