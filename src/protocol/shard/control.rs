//! Runs the steps of the mode switch, the voter set and quorum-loss recovery, and carries out their effects.

use super::Shard;
use crate::protocol::command::flush;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, Effect};
use crate::protocol::strong::control::Control;
use crate::protocol::strong::generation::RecoveryPlan;
use crate::protocol::strong::history::{History, Relation};
use crate::protocol::strong::{Posture, Strong, mode, voters};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::lineage::Lineage;
use crate::protocol::wire::member::Handshake;
use crate::protocol::wire::switch::Switched;

impl Shard {
    /// Runs one step of a component, and then carries out its effects.
    pub(crate) fn step<T>(
        &mut self,
        now: Time,
        output: &mut Output,
        step: impl FnOnce(&mut Control, &mut Context<'_>) -> T,
    ) -> T {
        let Self { state, gossip, roster, startup, strong, .. } = self;
        let Strong { standing, log, requests, control, .. } = strong;
        let (startup, effects) = (startup.as_ref(), Vec::new());
        let mut cx = Context {
            now,
            state,
            gossip,
            roster,
            startup,
            standing,
            log,
            requests,
            output,
            effects,
        };
        let result = step(control, &mut cx);
        for effect in cx.effects {
            self.carry_out_effect(now, effect, output);
        }
        result
    }

    pub(super) fn carry_out_effect(&mut self, now: Time, effect: Effect, output: &mut Output) {
        match effect {
            Effect::Handshake(peer) => self.handshake(now, peer, false, output),
            Effect::RequestHandshake(peer) => self.request_handshake(now, peer, output),
            // A peer that took over the ledger between two entries of a slot would ignore the rest of that slot.
            Effect::TellLedger if self.strong.log.defer_announcement() => {}
            Effect::HandshakeAll | Effect::TellLedger => self.handshake_all(now, output),
            Effect::SayDurably(to, word) if self.state.keeps_records() => {
                self.strong.log.say_durably(&mut self.state, to, word, output)
            }
            Effect::Say(to, word) | Effect::SayDurably(to, word) => {
                self.say_or_hear(now, to, word, output)
            }
            Effect::Fetch(members) => self.step(now, output, |_, cx| cx.fetch_from(members)),
            Effect::EnterEpoch => self.enter(now, output),
            Effect::RecordStanding => self.state.record_standing(&self.strong.standing, output),
            Effect::AdvanceSwitch => self.look_at_switch(now, output),
            Effect::FailSwitch(nodes) => self.step(now, output, |it, cx| {
                it.switch.answer_requests(cx, Switched::Unreachable { nodes })
            }),
        }
    }

    /// Asks to become the primary of strong mode, unless this node is that. Returns whether it asked.
    pub(in crate::protocol) fn claim_primary(&mut self, now: Time, output: &mut Output) -> bool {
        self.state.set_now(now);
        self.posture() == Posture::Log
            && !self.view().is_primary()
            && self.step(now, output, |_, cx| voters::claim_primary(cx))
    }

    /// The members that have gone for good and whose votes the log counts on all the same, as too few voters are up to
    /// give their seats up.
    pub fn votes_of_gone(&self) -> Vec<NodeId> {
        voters::votes_of_gone(*self.view())
    }

    /// Whether two members vote, or are about to: see `surplus_voter`.
    pub fn has_two_voters(&self) -> bool {
        voters::has_two_voters(*self.view())
    }

    /// Whether the log still counts on this member's vote.
    pub fn has_vote(&self) -> bool {
        voters::has_vote(*self.view())
    }

    /// The other voters that are away, if without this one too few would be up to decide anything.
    pub fn voters_missed(&self) -> Vec<NodeId> {
        voters::voters_missed(*self.view())
    }

    /// Compares generations in a handshake, and returns whether the rest of it counts.
    pub(super) fn meet_generation(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        handshake: &Handshake,
        output: &mut Output,
    ) -> bool {
        let knows = handshake.knows.as_deref();
        let (ours, theirs) = History::pair(*self.view(), peer, handshake);
        let (mut relation, superseded_by) = (ours.relate(&theirs), ours.superseded_by(&theirs));
        if relation == Relation::Join {
            let theirs = knows.map(|knows| knows.lineage.clone()).unwrap_or_default();
            self.join_generation(now, Lineage::new(theirs.generation, theirs.merging), output);
            relation = Relation::Same;
        } else if let Some(by) = superseded_by.filter(|_| !self.view().is_superseded()) {
            self.strong.standing.supersede(by);
            self.state.record_standing(&self.strong.standing, output);
            output.append.urgent = true;
            self.handshake_all(now, output);
        }
        let is_same = relation == Relation::Same;
        if is_same && knows.is_some_and(|knows| knows.ledger.is_some()) {
            self.step(now, output, Control::end_merging);
        }
        self.step(now, output, |it, cx| {
            it.generations.note_handshake(cx, peer, epoch, handshake, relation)
        });
        is_same
    }

    fn join_generation(&mut self, now: Time, lineage: Lineage, output: &mut Output) {
        self.step(now, output, |it, cx| it.generations.join(cx, lineage));
        output.append.hold();
        // Step 1 of a recovery, if the generation is a running one.
        if let Some(merging) = self.strong.standing.lineage.merging.clone() {
            let epoch = self.strong.standing.lineage.generation.epoch;
            self.step(now, output, |it, cx| it.reset(cx, merging.wanted));
            if merging.coordinator == self.state.config().node {
                // No donor is left for a salvaged or resyncing coordinator: what it has is all there is.
                if self.state.integrity().is_damaged() {
                    self.begin_resync(now, Distrust::Asked, None, output);
                }
                self.join(now, None, output);
            }
            self.step(now, output, |_, cx| cx.be_fenced(Epoch(epoch.0 | 1), &merging.survivors));
            self.enter(now, output);
        }
        self.state.record_standing(&self.strong.standing, output);
        output.append.release();
        output.append.urgent = true;
        self.handshake_all(now, output);
    }

    /// Continues as a new generation with the reachable peers, by a plan that was just made.
    pub(crate) fn begin_recovery(&mut self, now: Time, plan: &RecoveryPlan, output: &mut Output) {
        let lineage = self.step(now, output, |it, cx| it.generations.fork(cx, plan));
        self.join_generation(now, lineage, output);
        self.settle(now, output);
    }

    /// Steps 2 and 3 of a recovery, at the coordinator.
    pub(super) fn look_at_recovery(&mut self, now: Time, output: &mut Output) {
        let merged = self.step(now, output, |it, cx| it.generations.merge_survivors(cx));
        let Some(mode) = merged else { return };
        output.append.hold();
        self.step(now, output, Control::end_merging);
        // Only a log can delete hidden keys while clients write.
        for cells in flush::remainder(self.state.store(), self.strong.ledger().wall) {
            for slice in cells.chunks(flush::AT_ONCE_MAX) {
                self.writer().write_own(now, slice, output);
            }
        }
        for node in self.strong.control.generations.left_behind(*self.view()) {
            self.retire(now, node, false, output);
        }
        self.step(now, output, |_, cx| voters::begin_recovered_log(cx, mode));
        output.append.release();
    }

    /// Goes on with switch requests, and with a switch that is under way.
    pub(super) fn look_at_switch(&mut self, now: Time, output: &mut Output) {
        self.step(now, output, |it, cx| it.switch.begin_strong(cx, &it.voters));
        let mut stays = Vec::new();
        for mut request in self.strong.control.switch.take_requests() {
            let reaches_voters = self.reaches_voters();
            let outcome = self.step(now, output, |it, cx| {
                it.switch.consider(cx, &mut it.voters, &mut request, reaches_voters)
            });
            stays.extend(self.step(now, output, |_, cx| mode::conclude(cx, request, outcome)));
        }
        self.strong.control.switch.put_back(stays);
        // Each step must see this node's own answer to the one before.
        if let Some(members) = self.step(now, output, |it, cx| it.switch.drive(cx)) {
            self.step(now, output, |it, cx| it.switch.drain(cx, &members));
            self.step(now, output, |it, cx| it.switch.open(cx));
        }
    }

    /// Publishes or ends this node's request by flag, and asks for the switch when it is this node's turn.
    pub(super) fn follow_flag(&mut self, now: Time, output: &mut Output) {
        if !self.step(now, output, |it, cx| it.switch.update_request(cx)) {
            return;
        }
        let own = self.state.config().node;
        let is_enrolled = self.roster.active(own) == Some(self.state.config().origin);
        if is_enrolled && self.roster.declaration(own) != self.view().declaration().as_ref() {
            self.enroll_self(now, output);
        }
        self.step(now, output, |it, cx| it.switch.request_switch(cx));
    }

    /// Whether this member answers nobody until strong mode begins.
    pub fn awaits_strong(&self) -> bool {
        self.view().awaits_strong()
    }
}
