//! Settles the mode of a salvaged replica that has cells of a strong epoch, but has lost the record of its voters.
//!
//! Its cluster may still be in that epoch. If the replica began the eventual epoch after it, it would be ahead of its
//! peers, and neither side would ever accept the other's data. So it starts in the epoch before, like a member that
//! has missed the switch, and serves nothing. The first peer with a voter group tells it the mode.
//!
//! The replica may also have been the only member. So it begins the later epoch if it has met no group after
//! `PEER_WAIT`, unless it has a referral, with which it waits as an empty node does (`first_peer`).

use std::time::Duration;

use super::{ModeKnowledge, Switch};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::voters::adopt_epoch;

/// This exceeds a peer's longest pause between two attempts to connect.
const PEER_WAIT: Duration = Duration::from_secs(8);

impl Switch {
    /// Begins the wait. `epoch` is the eventual one after the replica's latest cell.
    pub(crate) fn forget_mode(&mut self, epoch: Epoch) {
        (self.epoch_if_alone, self.knowledge) = (Some(epoch), ModeKnowledge::Unknown(PEER_WAIT));
    }

    /// Whether the replica has yet to learn the mode, or to begin the later epoch.
    pub(crate) fn has_forgotten_mode(&self, view: View<'_>) -> bool {
        self.epoch_if_alone.is_some_and(|epoch| view.state.epoch() < epoch)
            && !view.hard_state.has_initial_config()
    }

    /// Begins the later epoch, once no peer is expected to tell the mode.
    pub(crate) fn go_on_alone(&self, cx: &mut Context<'_>) {
        let is_waiting = self.is_mode_unknown()
            || self.pending_referral.is_some()
            || cx.state.integrity().is_resyncing();
        if let Some(epoch) = self.epoch_if_alone.filter(|_| !is_waiting) {
            adopt_epoch(cx, epoch);
        }
    }
}
