//! Passes inputs to strong mode, and carries out the effects that it returns.
//!
//! `Strong` never sees the shard, so effects are its only way to send handshakes, begin resyncs and write roster
//! entries.

use super::Shard;
use crate::protocol::model::time::Time;
use crate::protocol::strong::event::{Effect, Env, StrongInput};
use crate::protocol::strong::generation::RecoveryPlan;
use crate::protocol::wire::boundary::Output;
use crate::protocol::write::WritePath;

impl Shard {
    /// Passes one input to the `Strong` component, and applies its effects.
    pub(crate) fn run_strong(&mut self, now: Time, input: StrongInput<'_>, output: &mut Output) {
        let Self { strong, state, gossip, roster, expiry, collection, waiters, startup, .. } = self;
        let writer = WritePath { state, gossip, roster, expiry, collection, waiters };
        for effect in strong.handle(Env { now, writer, startup: startup.as_ref(), output }, input) {
            self.apply_effect(now, effect, output);
        }
    }

    fn apply_effect(&mut self, now: Time, effect: Effect, output: &mut Output) {
        match effect {
            Effect::Handshake(peer) => self.send_handshake(now, peer, output),
            Effect::RequestHandshake(peer) => self.request_handshake(now, peer, output),
            Effect::HandshakeAll => self.handshake_all(now, output),
            Effect::Resync(why, source) => _ = self.begin_resync(now, why, source, output),
            // Without a peer's copy, a join ends the resync with the local data.
            Effect::FinishResyncWithOwnData => self.join(now, None, output),
            Effect::DataDiffersFrom(voter) => self.on_mismatch_with_voter(now, voter, output),
            Effect::Retire { node, may_return } => _ = self.retire(now, node, may_return, output),
            Effect::UpdateRosterEntry => {
                // A member's roster entry declares some of its settings to its peers, among them the `--consistency`
                // flag. Rewrite this node's entry if that declaration is out of date.
                let own = self.config().node;
                let is_enrolled = self.roster.active_origin(own) == Some(self.config().origin);
                if is_enrolled && self.roster.declaration(own) != self.declaration().as_ref() {
                    self.enroll_self(now, output);
                }
            }
            Effect::Resume(step) => self.run_strong(now, StrongInput::Resume(step), output),
        }
    }

    /// Starts a quorum-loss recovery: continues as a new generation with the reachable peers. `plan` must have just
    /// been computed.
    pub(crate) fn begin_recovery(&mut self, now: Time, plan: &RecoveryPlan, output: &mut Output) {
        self.run_strong(now, StrongInput::Recover(plan), output);
        self.run_follow_ups(now, output);
    }
}
