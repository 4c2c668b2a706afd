//! The gate: who is let in.
//!
//! When a link comes up, both sides greet: each says which life it lives, what it holds, and how the
//! other stands with it. From a peer only what it sends *after* it was told that it is cleared is
//! worth anything; until then it sends nothing, and nothing is taken. A peer is cleared when
//! - its life is not over: it has not been retired, and no later one is known;
//! - it holds all up to where tombstones were collected here (the *horizon*), or asks for a full copy;
//! - its entry, with its present origin, is in the roster.
//!
//! So a node gives writes only to members, and whoever gets any is known to whoever gave them. A
//! node that asks for a full copy gives nothing on that link, and joins the copy with its data (`join`).
//!
//! What a message says counts only under the sender's present origin. A late message of an earlier
//! life is passed over.
//!
//! If neither of two nodes holds the other's horizon, each joins the other's data, and the lesser rank begins.

use super::Roster;
use crate::protocol::gossip::Gossip;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Lamport, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::member::{Greet, Standing};
use crate::protocol::wire::switch::Start;

impl Roster {
    /// How a peer that has greeted stands here. `covered`: whether it holds all that was collected here.
    pub(crate) fn standing(
        &self,
        peer: NodeId,
        origin: Origin,
        greet: &Greet,
        covered: bool,
    ) -> Standing {
        match () {
            () if self.is_over(peer, greet.incarnation) => Standing::Retired,
            () if !covered && !greet.filling => Standing::Behind,
            () if self.active(peer) == Some(origin) => Standing::Active,
            () => Standing::Unknown,
        }
    }

    /// Whether a peer has greeted under an origin other than this one.
    pub(crate) fn is_other_life(&self, peer: NodeId, origin: Origin) -> bool {
        self.lives.get(&peer).and_then(|life| life.origin).is_some_and(|known| known != origin)
    }

    /// The next greeting for a live peer, without what concerns the consistency mode.
    pub(crate) fn greeting(
        &mut self,
        state: &Replicated,
        gossip: &mut Gossip,
        now: Time,
        peer: NodeId,
        asks: bool,
    ) -> Option<Greet> {
        let life = self.lives.get(&peer);
        let (origin, yours) = (
            life.and_then(|life| life.origin),
            life.map_or(0, |life| life.incarnation.max(life.over)),
        );
        let standing = gossip.note_greeting(state, now, peer, origin, asks)?;
        self.greetings += 1;
        let entry = self.own.and_then(|dot| Some((dot, state.store().cell(dot)?)));
        Some(Greet {
            number: self.greetings,
            incarnation: state.config().incarnation,
            digest: Digest(state.vector().to_send()),
            lamport: state.lamport(),
            filling: gossip.is_filling(state, peer),
            rank: self.rank(state),
            entry: entry.map(|(dot, (stamp, cell))| Write::new(stamp, dot.seq, vec![cell])),
            you: origin.map(|origin| (origin, standing)),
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
        // Who leaves is unknown to all who have heard of it: to say it anew each time would leave gaps, as
        // they take nothing else, and nobody could confirm that they have all of it.
        let leaves = self.leaving && own.is_some();
        !leaves && (own.is_none_or(is_late) || tries)
    }
}
