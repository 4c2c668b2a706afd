//! Routing to the voter set and the generations, and carrying out the effects that they queue.

use std::collections::BTreeSet;

use super::Shard;
use crate::protocol::command::flush;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::Posture;
use crate::protocol::strong::Strong;
use crate::protocol::strong::context::{Context, Effect, View};
use crate::protocol::strong::generation::{
    self, BackupSource, Generations, RecoveryPlan, RecoveryRefused, Relation,
};
use crate::protocol::strong::mode::{self, Switch};
use crate::protocol::strong::voters::{self, Voters};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::ledger::{Charter, Voter};
use crate::protocol::wire::lineage::Lineage;
use crate::protocol::wire::member::Greet;
use crate::protocol::wire::notice::Notice;
use crate::protocol::wire::switch::Switched;
use crate::protocol::wire::word::{Knows, Proposal, StrongEvent};

impl Shard {
    pub(in crate::protocol) fn view(&self) -> View<'_> {
        let Self { state, gossip, roster, startup, strong: Strong { standing, log, .. }, .. } =
            self;
        View { state, gossip, roster, startup: startup.as_ref(), standing, log }
    }

    /// Runs one step of a component, and then carries out its effects.
    pub(super) fn step<T>(
        &mut self,
        now: Time,
        output: &mut Output,
        step: impl FnOnce(&mut Context<'_>, &mut Voters, &mut Generations, &mut Switch) -> T,
    ) -> T {
        let Self { state, gossip, roster, startup, strong, .. } = self;
        let Strong { standing, log, requests, voters, generations, switch, .. } = strong;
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
        let result = step(&mut cx, voters, generations, switch);
        for effect in cx.effects {
            self.carry_out_effect(now, effect, output);
        }
        result
    }

    pub(super) fn with_context<T>(
        &mut self,
        now: Time,
        output: &mut Output,
        step: impl FnOnce(&mut Context<'_>) -> T,
    ) -> T {
        self.step(now, output, |cx, _, _, _| step(cx))
    }

    pub(super) fn with_voters<T>(
        &mut self,
        now: Time,
        output: &mut Output,
        step: impl FnOnce(&mut Voters, &mut Context<'_>) -> T,
    ) -> T {
        self.step(now, output, |cx, voters, _, _| step(voters, cx))
    }

    fn with_generations<T>(
        &mut self,
        now: Time,
        output: &mut Output,
        step: impl FnOnce(&mut Generations, &mut Context<'_>) -> T,
    ) -> T {
        self.step(now, output, |cx, _, generations, _| step(generations, cx))
    }

    fn carry_out_effect(&mut self, now: Time, effect: Effect, output: &mut Output) {
        match effect {
            Effect::Greet(peer) => self.greet(now, peer, false, output),
            Effect::AskGreeting(peer) => self.ask_greeting(now, peer, output),
            Effect::GreetAll => self.greet_all(now, output),
            Effect::TellLedger => self.tell_ledger(now, output),
            Effect::Say(to, word) => self.say_or_hear(now, to, word, output),
            Effect::SayDurably(to, word) => self.say_durably(now, to, word, output),
            Effect::Fetch(members) => self.with_context(now, output, |cx| cx.fetch_from(members)),
            Effect::EnterEpoch => self.enter(now, output),
            Effect::RecordStanding => self.record_standing(output),
            Effect::AdvanceSwitch => self.look_at_switch(now, output),
            Effect::FailSwitch(nodes) => self.with_switch(now, output, |switch, cx, _| {
                switch.answer_wishes(cx, Switched::Unreachable { nodes })
            }),
        }
    }

    /// How many times this cluster was recovered or restored into a new directory.
    #[cfg(test)]
    pub(crate) fn generation(&self) -> u32 {
        self.view().generation()
    }

    /// Whether the cluster was recovered without this node.
    pub(crate) fn is_superseded(&self) -> bool {
        self.strong.standing.is_superseded()
    }

    /// Whether a recovery is still merging the survivors' data.
    pub(crate) fn is_recovering(&self) -> bool {
        self.view().is_recovering()
    }

    /// What a backup records about this node.
    pub(crate) fn backup_source(&self) -> BackupSource {
        self.strong.generations.backup_source(self.view(), self.posture())
    }

    pub(in crate::protocol) fn is_bereft(&self) -> bool {
        self.view().is_bereft()
    }

    pub(crate) fn is_open_to(&self, node: NodeId) -> bool {
        self.view().is_open_to(node)
    }

    /// These vote from now on.
    pub(in crate::protocol) fn seated(&mut self, voters: &[Voter], output: &mut Output) {
        let nodes =
            voters.iter().filter_map(|voter| self.strong.standing.node_of(*voter)).collect();
        output.tell_strong(StrongEvent::Seated { nodes });
    }

    /// Retires the members of the backed-up cluster at the first start of a restored directory.
    pub(in crate::protocol) fn retire_backed_up_members(&mut self, output: &mut Output) {
        if std::mem::take(&mut self.strong.standing.lineage.has_old_roster) {
            for node in self.view().members_without(&[self.state.config().node]) {
                self.retire(Time::START, node, false, output);
            }
            self.record_standing(output);
        }
    }

    /// The node that runs the recovery, if one is running.
    pub(crate) fn recovery_coordinator(&self) -> Option<NodeId> {
        self.strong.standing.lineage.merging.as_ref().map(|it| it.coordinator)
    }

    pub(in crate::protocol) fn look_at_founding(&mut self, now: Time, output: &mut Output) {
        self.with_voters(now, output, |voters, cx| voters.look_at_founding(cx));
    }

    pub(in crate::protocol) fn receive_found(
        &mut self,
        now: Time,
        peer: NodeId,
        charter: Charter,
        output: &mut Output,
    ) {
        self.with_voters(now, output, |voters, cx| voters.receive_found(cx, peer, charter));
    }

    pub(in crate::protocol) fn receive_founded(
        &mut self,
        now: Time,
        peer: NodeId,
        id: [u8; 16],
        output: &mut Output,
    ) {
        self.with_voters(now, output, |voters, cx| voters.receive_founded(cx, peer, id));
    }

    pub(in crate::protocol) fn receive_unfound(&mut self, id: [u8; 16], output: &mut Output) {
        self.with_voters(self.state.now(), output, |voters, cx| voters.receive_unfound(cx, id));
    }

    /// Has these members hand their votes to others while they still take part in gossip.
    pub(in crate::protocol) fn set_abstaining(&mut self, now: Time, nodes: BTreeSet<NodeId>) {
        if self.roster.abstaining != nodes {
            self.roster.abstaining = nodes;
            self.strong_round(now);
        }
    }

    /// Asks to become the primary of strong mode, unless this node is that. Returns whether it asked.
    pub(in crate::protocol) fn claim_primary(&mut self, now: Time, output: &mut Output) -> bool {
        self.state.set_now(now);
        self.posture() == Posture::Log
            && !self.is_primary()
            && self.with_context(now, output, voters::claim_primary)
    }

    /// Has a data shard serve in strong mode only with enough voters, given that `nodes` could hold it.
    pub(in crate::protocol) fn require_voters(&mut self, nodes: usize) {
        // With one voter less than all, a majority is still as large.
        self.strong.log.require_voters(self.state.config().voters.saturating_sub(1).min(nodes));
    }

    /// Whether strong mode tolerates fewer failures than its members allow.
    pub(crate) fn is_short_of_voters(&self) -> bool {
        voters::is_short_of_voters(self.view())
    }

    /// Whether stopping now would interrupt a change of the voters.
    pub(crate) fn is_changing_voters(&self, now: Time) -> bool {
        self.strong.voters.is_changing_voters(self.view(), now)
    }

    pub(crate) fn owes_vote(&self) -> bool {
        self.strong.voters.owes_vote(self.view())
    }

    pub(in crate::protocol) fn links_most_voters(&self) -> bool {
        voters::links_most_voters(self.view())
    }

    /// The members that have gone for good and whose votes the log counts on all the same, as too few voters are up to
    /// give their seats up.
    pub fn votes_of_gone(&self) -> Vec<NodeId> {
        voters::votes_of_gone(self.view())
    }

    /// Whether two members vote, or are about to: see `seat_too_many`.
    pub fn has_two_voters(&self) -> bool {
        voters::has_two_voters(self.view())
    }

    /// Whether the log still counts on this member's vote.
    pub fn has_vote(&self) -> bool {
        voters::has_vote(self.view())
    }

    /// The other voters that are away, if without this one too few would be up to decide anything.
    pub fn voters_missed(&self) -> Vec<NodeId> {
        voters::voters_missed(self.view())
    }

    pub(in crate::protocol) fn look_at_seats(&mut self, now: Time, output: &mut Output) {
        self.with_voters(now, output, |voters, cx| voters.look_at_seats(cx));
    }

    pub(in crate::protocol) fn receive_seat(
        &mut self,
        now: Time,
        peer: NodeId,
        voter: Voter,
        output: &mut Output,
    ) {
        self.with_voters(now, output, |voters, cx| voters.receive_seat(cx, peer, voter));
    }

    pub(in crate::protocol) fn apply_seats(
        &mut self,
        now: Time,
        changes: &[(Voter, Option<NodeId>)],
        after: u64,
        output: &mut Output,
    ) {
        self.with_voters(now, output, |voters, cx| voters.apply_seats(cx, changes, after));
    }

    pub(in crate::protocol) fn look_at_succession(&mut self, now: Time, output: &mut Output) {
        self.with_voters(now, output, |voters, cx| voters.look_at_succession(cx));
    }

    pub(in crate::protocol) fn receive_succeed(
        &mut self,
        now: Time,
        peer: NodeId,
        proposal: Proposal,
        output: &mut Output,
    ) {
        self.with_context(now, output, |cx| voters::receive_succeed(cx, peer, proposal));
    }

    /// Whether a peer belongs to another generation.
    pub(crate) fn is_foreign(&self, peer: NodeId) -> bool {
        self.strong.generations.is_foreign(peer)
    }

    /// What the operator has to do about nodes of different generations.
    pub(crate) fn generation_warning(&self) -> Option<String> {
        self.strong.generations.generation_warning(self.view())
    }

    pub(in crate::protocol) fn shares_generation(&self, peer: NodeId, epoch: Epoch) -> bool {
        self.strong.generations.shares_generation(self.view(), peer, epoch)
    }

    /// Whether most voters are reachable and able to vote; without voters, most members.
    pub(crate) fn has_working_majority(&self) -> bool {
        self.strong.generations.has_working_majority(self.view())
    }

    pub(in crate::protocol) fn knows(&self, peer: NodeId) -> Option<Box<Knows>> {
        voters::knows(self.view(), peer)
    }

    pub(in crate::protocol) fn reach_epoch(&mut self, epoch: Epoch, output: &mut Output) -> bool {
        self.with_context(self.state.now(), output, |cx| voters::reach_epoch(cx, epoch))
    }

    pub(in crate::protocol) fn receive_consent(
        &mut self,
        now: Time,
        from: (NodeId, u64),
        held: VersionVector,
        lamport: Lamport,
    ) {
        if self.strong.voters.receive_consent(from, held, lamport) {
            self.strong.log.poll_now(now);
        }
    }

    pub(super) fn receive_knows(
        &mut self,
        now: Time,
        (peer, epoch): (NodeId, Epoch),
        knows: Knows,
        output: &mut Output,
    ) -> bool {
        self.strong.log.hear_clock(now, peer, knows.wall);
        self.with_voters(now, output, |voters, cx| voters.receive_knows(cx, (peer, epoch), knows))
    }

    pub(in crate::protocol) fn apply_voters(
        &mut self,
        now: Time,
        wanted: u32,
        before: u32,
        output: &mut Output,
    ) {
        self.strong.switch.voters_decided(wanted);
        self.with_voters(now, output, |voters, cx| voters.apply_wanted(cx, wanted, before));
    }

    /// Compares generations in a handshake, and returns whether the rest of it counts.
    pub(super) fn meet_generation(
        &mut self,
        now: Time,
        (peer, epoch): (NodeId, Epoch),
        greet: &Greet,
        output: &mut Output,
    ) -> bool {
        let knows = greet.knows.as_deref();
        let (mut relation, superseded_by) = generation::compare(self.view(), peer, greet);
        if relation == Relation::Join {
            let theirs = knows.map(|knows| knows.lineage.clone()).unwrap_or_default();
            self.join_generation(now, Lineage::new(theirs.generation, theirs.merging), output);
            relation = Relation::Same;
        } else if superseded_by.is_some() && !self.is_superseded() {
            self.strong.standing.lineage.superseded_by = superseded_by;
            self.record_standing(output);
            output.append.urgent = true;
            self.greet_all(now, output);
        }
        let is_same = relation == Relation::Same;
        if is_same && knows.is_some_and(|knows| knows.ledger.is_some()) {
            self.end_merging();
        }
        self.with_generations(now, output, |generations, cx| {
            generations.note_handshake(cx, (peer, epoch), greet, relation)
        });
        is_same
    }

    fn join_generation(&mut self, now: Time, lineage: Lineage, output: &mut Output) {
        self.with_generations(now, output, |generations, cx| generations.join(cx, lineage));
        output.append.hold();
        self.begin_merging(now, output);
        self.record_standing(output);
        output.append.release();
        output.append.urgent = true;
        self.greet_all(now, output);
    }

    /// What [`Self::recover`] would do now.
    pub(crate) fn plan_recovery(&self, to: Option<Mode>) -> Result<RecoveryPlan, RecoveryRefused> {
        self.strong.generations.plan_recovery(self.view(), to, self.mode(), false)
    }

    /// The same whether or not this shard has a majority, as part of a partitioned cluster's recovery.
    pub(crate) fn plan_forced_recovery(&self, to: Mode) -> Result<RecoveryPlan, RecoveryRefused> {
        self.strong.generations.plan_recovery(self.view(), Some(to), to, true)
    }

    /// The epoch in which this generation began.
    pub(crate) fn generation_epoch(&self) -> Epoch {
        self.strong.standing.lineage.generation.epoch
    }

    /// Continues as a new generation with the reachable peers, in mode `to` or else the current one.
    /// The recovery is complete when [`Self::is_recovering`] turns false.
    pub(crate) fn recover(
        &mut self,
        now: Time,
        to: Option<Mode>,
        output: &mut Output,
    ) -> Result<RecoveryPlan, RecoveryRefused> {
        let plan = self.plan_recovery(to)?;
        self.begin_recovery(now, &plan, output);
        Ok(plan)
    }

    /// Carries out a plan that was just made.
    pub(crate) fn begin_recovery(&mut self, now: Time, plan: &RecoveryPlan, output: &mut Output) {
        let lineage =
            self.with_generations(now, output, |generations, cx| generations.fork(cx, plan));
        self.join_generation(now, lineage, output);
        self.settle(now, output);
    }

    /// Step 1 of a recovery, if the generation that this node has just joined is a running one.
    fn begin_merging(&mut self, now: Time, output: &mut Output) {
        let Some(merging) = self.strong.standing.lineage.merging.clone() else { return };
        let epoch = self.strong.standing.lineage.generation.epoch;
        self.step(now, output, |cx, voters, generations, _| {
            if cx.standing.voter.is_some() {
                cx.forget_voter(StrongEvent::Unseated);
            }
            // A flag that was changed earlier must not undo the mode chosen now.
            mode::cancel_requests(cx);
            voters.reset();
            cx.log.reset();
            generations.reset_ledger(cx, merging.wanted);
        });
        if merging.coordinator == self.state.config().node {
            // No donor is left for a salvaged or resyncing coordinator: what it has is all there is.
            if self.state.is_doubted() {
                self.rebuild(now, Distrust::Asked, None, output);
            }
            self.join(now, None, output);
        }
        self.with_context(now, output, |cx| cx.be_fenced(Epoch(epoch.0 | 1), &merging.survivors));
        self.enter(now, output);
    }

    /// Steps 2 and 3 of a recovery, at the coordinator.
    pub(in crate::protocol) fn look_at_recovery(&mut self, now: Time, output: &mut Output) {
        let merged =
            self.with_generations(now, output, |generations, cx| generations.merge_survivors(cx));
        let Some(mode) = merged else { return };
        output.append.hold();
        self.end_merging();
        // Only a log can delete hidden keys while clients write.
        for cells in flush::remainder(self.state.store(), self.strong.ledger().wall) {
            for slice in cells.chunks(flush::AT_ONCE_MAX) {
                self.write_own(now, slice, output);
            }
        }
        for node in self.strong.generations.left_behind(self.view()) {
            self.retire(now, node, false, output);
        }
        self.with_context(now, output, |cx| voters::begin_recovered_log(cx, mode));
        output.append.release();
    }

    /// Notes that the new log exists. The caller records the standing.
    fn end_merging(&mut self) {
        if self.strong.standing.lineage.merging.take().is_some() {
            // The operator has chosen the mode; `--consistency` does not bootstrap another.
            self.strong.switch.forget_start();
            let number = self.view().generation();
            self.state
                .notify(Notice::Info(format!("recovery complete: this is generation {number}")));
        }
    }
}
