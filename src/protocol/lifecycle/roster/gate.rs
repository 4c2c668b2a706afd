//! Decides in the handshake whether this replica gossips with a peer, joins its data or refuses it.
//!
//! When a link comes up, each side sends its incarnation, its digest, and the [`Clearance`] that it gives the other:
//! whether it accepts the other's data, and if not, why. A node sends no data to a peer, and accepts none from it,
//! until all of these are true:
//! - The peer's incarnation is current: it has not been retired, and no later one is known.
//! - The peer has all dots up to this node's horizon, or requests a full copy. Otherwise it may have missed a delete
//!   whose tombstone this node has collected, and would bring the deleted value back.
//! - The roster has the peer's entry, with its current origin.
//!
//! So a node sends writes only to members. A node that requests a full copy (`Handshake::wants_full_copy`) sends no
//! data on that link, and joins the copy with its own data (`join`). If each node lacks part of the other's horizon,
//! each joins the other's data, and the node with the lower `Roster::rank` begins.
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
    /// Decides a peer's clearance from its handshake. `peer_covers_horizon` says whether the peer has all dots up to
    /// this node's horizon.
    pub(crate) fn clearance(
        &self,
        peer: NodeId,
        origin: Origin,
        handshake: &Handshake,
        peer_covers_horizon: bool,
    ) -> Clearance {
        match () {
            () if self.has_ended(peer, handshake.incarnation) => Clearance::Retired,
            () if !peer_covers_horizon && !handshake.wants_full_copy => Clearance::Behind,
            () if self.active_origin(peer) == Some(origin) => Clearance::Active,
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

    /// Builds the next handshake for a peer, or returns `None` if there is no link to it. The caller fills in the
    /// fields about the consistency mode.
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
        self.sent_handshake_count += 1;
        let entry = self.own_entry_dot.and_then(|dot| Some((dot, state.store().cell(dot)?)));
        Some(Handshake {
            number: self.sent_handshake_count,
            incarnation: state.config().incarnation,
            digest: Digest(state.vector().to_send()),
            lamport: state.lamport(),
            wants_full_copy: gossip.awaits_full_copy(state, peer),
            rank: self.rank(state),
            entry: entry.map(|(dot, (stamp, cell))| Write::new(stamp, dot.seq, vec![cell])),
            // What this node knows of the peer: its origin with its clearance, and its highest incarnation number.
            you: origin.map(|origin| (origin, clearance)),
            yours: peer_incarnation,
            // Placeholders for the fields about the consistency mode.
            group_info: None,
            direct: false,
            start: Start::Untold,
            asks: requests_reply,
        })
    }

    /// Whether the roster does not list this node's current incarnation yet.
    pub(crate) fn lacks_own_entry(&self, state: &Replicated) -> bool {
        self.own_entry_dot.is_none()
            && self.active_origin(state.config().node) != Some(state.config().origin)
    }

    /// Whether this node must write its entry again, after a peer has given it the clearance `Unknown`. `peer_lamport`
    /// is the peer's Lamport counter.
    ///
    /// The peer may simply not have received the entry yet, and then no rewrite is needed. But the entry may also have
    /// lost there to one with a higher stamp, which another member wrote to retire this node. Only a new entry can win
    /// against that.
    pub(crate) fn must_enroll(
        &self,
        state: &Replicated,
        gossip: &mut Gossip,
        peer: NodeId,
        peer_lamport: Lamport,
    ) -> bool {
        let own_stamp = self.own_entry_dot.and_then(|dot| state.store().stamp(dot));
        // The peer may have a higher stamp for this node if its epoch or counter is ahead of our entry's.
        let is_outdated =
            |stamp: Stamp| (stamp.epoch, stamp.lamport) < (state.epoch(), peer_lamport);
        // With equal counters it may too, because the origin then decides. Rewrite only a few times per link in that
        // case: a peer with a full roster would answer `Unknown` forever.
        let is_tie = own_stamp
            .is_some_and(|stamp| (stamp.epoch, stamp.lamport) == (state.epoch(), peer_lamport));
        let retries_tie = is_tie && gossip.record_counter_tie(peer);
        // Once this node's entry says that it has left, every peer that has the entry answers `Unknown`. That is
        // expected, and a rewrite would do harm. Such a peer accepts nothing from this node but the entry in its
        // handshake, and each rewrite takes a new dot. If the peer missed one of those dots, the gap would never be
        // filled, and the peer could never confirm that it has all of this node's writes.
        let has_announced_leave = self.is_leaving && own_stamp.is_some();
        !has_announced_leave && (own_stamp.is_none_or(is_outdated) || retries_tie)
    }
}
