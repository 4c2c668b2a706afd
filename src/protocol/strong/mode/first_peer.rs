//! Makes an empty node wait for its first peer.
//!
//! A node with a new disk looks like the first node of a new cluster. If it served by itself, it would report the
//! cluster's keys as missing, and acknowledge writes that a strong cluster later drops. So a node that has a
//! [`Referral`], but neither data nor other members, holds all requests for keys. No timer and no flag ends that wait,
//! because flags stay in unit files. Only these do:
//!
//! - **A peer's handshake.** The peer may be waiting too, or new nodes that share one list of peers would never begin.
//! - **An operator's request for eventual mode.** It is stored, like a declined strong start.
//!
//! An invited node knows that its cluster exists, so other invited nodes that still wait must not end its wait. It
//! therefore sends no handshake while it waits. Two such nodes never enter each other's roster, so they also wait after
//! a restart, and need no stored state for that.
//!
//! Caveat: empty nodes with `--peer` that reach only each other cannot tell that they are not a new cluster.

use super::{ModeKnowledge, Switch};
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::event::Effect;

impl Switch {
    /// Returns the node's referral while it waits for its first peer.
    pub(crate) fn pending_referral(&self) -> Option<Referral> {
        self.pending_referral
    }

    /// Begins the wait if it applies. Call it at the launch, after `store_flag`.
    pub(crate) fn await_first_peer(&mut self, view: View<'_>) {
        let (store, own) = (view.state.store(), view.state.config().node);
        let is_blank = store.keys_live() == 0
            && store.tombstones() == 0
            && view.roster.members().all(|(node, _)| node == own)
            && !view.hard_state.has_group()
            && !self.flag_switch.is_declined;
        let must_wait = is_blank || self.has_forgotten_mode(view);
        self.pending_referral = view.launch().and_then(|it| it.referral).filter(|_| must_wait);
    }

    /// Ends the wait, because a peer has sent a handshake.
    pub(crate) fn meet_first_peer(&mut self, cx: &mut Context<'_>) {
        if self.end_first_peer_wait(cx) {
            // This peer may not know the mode either. Give the other links as long to come up as after a start.
            self.knowledge = ModeKnowledge::at_start(cx.state.config());
        }
    }

    /// Ends the wait, and sends the handshakes that it has held back. Returns whether the node was waiting.
    pub(super) fn end_first_peer_wait(&mut self, cx: &mut Context<'_>) -> bool {
        let referral = self.pending_referral.take();
        if referral == Some(Referral::Invitation) {
            cx.emit(Effect::HandshakeAll);
        }
        referral.is_some()
    }
}
