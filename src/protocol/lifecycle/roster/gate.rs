//! Decides in the handshake whether this replica gossips with a peer, joins its data or refuses it.
//!
//! When a link comes up, each side sends its incarnation, its digest and the other's [`Clearance`]. Nothing is sent or taken
//! until the sender is cleared. A peer is cleared when
//! - its incarnation is current: it has not been retired, and no later one is known;
//! - it holds everything up to this node's *horizon*, where tombstones were collected, or it asks for a full copy;
//! - its entry, with its present origin, is in the roster.
//!
//! So a node gives writes only to members. A node that asks for a full copy gives nothing on that link, and joins the copy
//! with its data (`join`). If neither node holds the other's horizon, each joins the other's data, and the lesser rank begins.
//!
//! A message counts only under the sender's present origin. One of an earlier incarnation is ignored.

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
    /// How a peer that has greeted stands here. `covered`: whether it holds all that was collected here.
    pub(crate) fn clearance(
        &self,
        peer: NodeId,
        origin: Origin,
        handshake: &Handshake,
        covered: bool,
    ) -> Clearance {
        match () {
            () if self.is_over(peer, handshake.incarnation) => Clearance::Retired,
            () if !covered && !handshake.filling => Clearance::Behind,
            () if self.active(peer) == Some(origin) => Clearance::Active,
            () => Clearance::Unknown,
        }
    }

    /// Whether a peer has greeted under an origin other than this one.
    pub(crate) fn is_other_incarnation(&self, peer: NodeId, origin: Origin) -> bool {
        self.incarnations
            .get(&peer)
            .and_then(|instance| instance.origin)
            .is_some_and(|known| known != origin)
    }

    /// The next handshake for a live peer, without what concerns the consistency mode.
    pub(crate) fn handshake_for(
        &mut self,
        state: &Replicated,
        gossip: &mut Gossip,
        now: Time,
        peer: NodeId,
        asks: bool,
    ) -> Option<Handshake> {
        let instance = self.incarnations.get(&peer);
        let (origin, yours) = (
            instance.and_then(|instance| instance.origin),
            instance.map_or(0, |instance| instance.incarnation.max(instance.over)),
        );
        let clearance = gossip.note_handshake(state, now, peer, origin, asks)?;
        self.handshakes += 1;
        let entry = self.own.and_then(|dot| Some((dot, state.store().cell(dot)?)));
        Some(Handshake {
            number: self.handshakes,
            incarnation: state.config().incarnation,
            digest: Digest(state.vector().to_send()),
            lamport: state.lamport(),
            filling: gossip.is_filling(state, peer),
            rank: self.rank(state),
            entry: entry.map(|(dot, (stamp, cell))| Write::new(stamp, dot.seq, vec![cell])),
            you: origin.map(|origin| (origin, clearance)),
            yours,
            knows: None,
            direct: false,
            start: Start::Untold,
            asks,
        })
    }

    /// Whether the roster does not list this incarnation yet.
    pub(crate) fn lacks_own_entry(&self, state: &Replicated) -> bool {
        self.own.is_none() && self.active(state.config().node) != Some(state.config().origin)
    }

    /// Whether this node must write its entry again for a peer that does not know it, and whose counter is `theirs`.
    pub(crate) fn must_enroll(
        &self,
        state: &Replicated,
        gossip: &mut Gossip,
        peer: NodeId,
        theirs: Lamport,
    ) -> bool {
        let own = self.own.and_then(|dot| state.store().stamp(dot));
        // One of an earlier epoch loses to what others have written of this node since.
        let is_late = |stamp: Stamp| (stamp.epoch, stamp.lamport) < (state.epoch(), theirs);
        // And so may one with the same counter as theirs.
        let is_even = own.is_some_and(|it| (it.epoch, it.lamport) == (state.epoch(), theirs));
        let tries = is_even && gossip.count_tie(peer);
        // Who leaves is unknown to all who have heard of it: to say it again each time would leave gaps, as
        // they take nothing else, and nobody could confirm that they have all of it.
        let leaves = self.leaving && own.is_some();
        !leaves && (own.is_none_or(is_late) || tries)
    }
}
