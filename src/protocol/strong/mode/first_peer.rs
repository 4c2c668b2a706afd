//! Makes a node wait for its first peer if it is empty, or has forgotten its mode.
//!
//! A node with a new disk looks like the first node of a new cluster. If it served by itself, it would report the
//! cluster's keys as missing, and acknowledge writes that a strong cluster later drops. So a node that has a
//! [`Referral`], but neither data nor other members, holds all requests for keys. No timer and no flag ends that wait,
//! because flags stay in unit files. Only these do:
//!
//! - **A peer's handshake.** The peer may be waiting too, or new nodes that share one list of peers would never begin.
//! - **An operator's request for eventual mode.** It is stored, like a declined strong start. A control shard stays
//!   strong, and may then begin alone.
//!
//! An invited node knows that its cluster exists, so other invited nodes that still wait must not end its wait. It
//! therefore sends no handshake while it waits. Two such nodes never enter each other's roster, so they also wait after
//! a restart, and need no stored state for that.
//!
//! A salvaged replica has *forgotten its mode* if it has cells of a strong epoch, but no record of its voters. Its
//! cluster may still be in that epoch. If the replica began the eventual epoch after it, neither side would accept the
//! other's data. So it starts in the epoch before, like a member that has missed the switch, and waits like an invited
//! node. Only a peer that has voters or a later epoch ends that wait. The operator's request begins the later epoch.
//!
//! Caveat: empty nodes with `--peer` that reach only each other cannot tell that they are not a new cluster.

use super::{ModeKnowledge, Switch};
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::voters::adopt_epoch;

impl Switch {
    /// Returns the node's referral while it waits for its first peer.
    pub(crate) fn pending_referral(&self) -> Option<Referral> {
        self.pending_referral
    }

    /// Begins the wait of a replica that has forgotten its mode. `epoch` is the eventual one after its latest cell.
    pub(crate) fn forget_mode(&mut self, epoch: Epoch) {
        (self.epoch_if_alone, self.pending_referral) = (Some(epoch), Some(Referral::Invitation));
    }

    /// Whether the replica has yet to learn its mode.
    pub(crate) fn has_forgotten_mode(&self, view: View<'_>) -> bool {
        self.epoch_if_alone.is_some_and(|epoch| view.state.epoch() < epoch)
            && !view.hard_state.has_initial_config()
    }

    /// Begins the wait if it applies. Call it at the launch, after `store_flag`.
    pub(crate) fn await_first_peer(&mut self, view: View<'_>) {
        let (store, own) = (view.state.store(), view.state.config().node);
        let is_blank = store.keys_live() == 0
            && store.tombstones() == 0
            && view.roster.members().all(|(node, _)| node == own)
            && !view.hard_state.has_group()
            && !self.flag_switch.is_declined;
        let referral = view.launch().and_then(|it| it.referral).filter(|_| is_blank);
        self.pending_referral = self.pending_referral.or(referral);
    }

    /// Ends the wait, because a peer has sent a handshake.
    pub(crate) fn meet_first_peer(&mut self, cx: &mut Context<'_>) {
        if !self.has_forgotten_mode(cx.view()) && self.end_first_peer_wait(cx) {
            // This peer may not know the mode either. Give the other links as long to come up as after a start.
            self.knowledge = ModeKnowledge::at_start(cx.state.config());
        }
    }

    /// Ends the wait of a control shard at an operator's request.
    pub(crate) fn begin_alone(&mut self, cx: &mut Context<'_>) {
        if !self.has_forgotten_mode(cx.view()) && self.end_first_peer_wait(cx) {
            self.flag_switch.may_begin_alone = true;
        }
    }

    /// Ends the wait, and sends the handshakes that it has held back. Returns whether the node was waiting.
    pub(super) fn end_first_peer_wait(&mut self, cx: &mut Context<'_>) -> bool {
        if let Some(epoch) = self.epoch_if_alone.take() {
            adopt_epoch(cx, epoch);
        }
        let referral = self.pending_referral.take();
        if referral == Some(Referral::Invitation) {
            cx.emit(Effect::HandshakeAll);
        }
        referral.is_some()
    }
}
