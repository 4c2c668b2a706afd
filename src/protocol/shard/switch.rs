//! Routing to the mode switch.

use super::Shard;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::context::Context;
use crate::protocol::strong::mode::{self, Switch};
use crate::protocol::strong::voters::Voters;
use crate::protocol::wire::boundary::{Output, Token};
use crate::protocol::wire::declaration::Declaration;
use crate::protocol::wire::notice::Notice;
use crate::protocol::wire::switch::{Start, SwitchOrder, Switched};

impl Shard {
    pub(super) fn with_switch<T>(
        &mut self,
        now: Time,
        output: &mut Output,
        step: impl FnOnce(&mut Switch, &mut Context<'_>, &mut Voters) -> T,
    ) -> T {
        self.step(now, output, |cx, voters, _, switch| step(switch, cx, voters))
    }

    /// Whether a switch, a bootstrap or a recovery needs polling.
    pub(in crate::protocol) fn switch_waits(&self) -> bool {
        self.strong.voters.is_bootstrapping()
            || self.is_bereft()
            || self.is_recovering()
            || self.strong.switch.waits(self.view())
    }

    /// Goes on with switch requests, and with a switch that is under way.
    pub(in crate::protocol) fn look_at_switch(&mut self, now: Time, output: &mut Output) {
        self.with_switch(now, output, |switch, cx, voters| switch.begin_strong(cx, voters));
        let mut stays = Vec::new();
        for mut wish in self.strong.switch.take_wishes() {
            let reaches_voters = self.reaches_voters();
            let outcome = self.with_switch(now, output, |switch, cx, voters| {
                switch.consider(cx, voters, &mut wish, reaches_voters)
            });
            stays.extend(self.with_context(now, output, |cx| mode::conclude(cx, wish, outcome)));
        }
        self.strong.switch.put_back(stays);
        // Each step must see this node's own answer to the one before.
        if let Some(members) = self.with_switch(now, output, |switch, cx, _| switch.drive(cx)) {
            self.with_switch(now, output, |switch, cx, _| switch.drain(cx, &members));
            self.with_switch(now, output, |switch, cx, _| switch.open(cx));
        }
    }

    /// Publishes or ends this node's request by flag, and asks for the switch when it is this node's turn.
    pub(in crate::protocol) fn follow_flag(&mut self, now: Time, output: &mut Output) {
        if !self.with_switch(now, output, |switch, cx, _| switch.update_request(cx)) {
            return;
        }
        let own = self.state.config().node;
        let is_enrolled = self.roster.active(own) == Some(self.state.config().origin);
        if is_enrolled && self.roster.declaration(own) != self.declaration().as_ref() {
            self.enroll_self(now, output);
        }
        self.with_switch(now, output, |switch, cx, _| switch.request_switch(cx));
    }

    pub(in crate::protocol) fn prepare_begins(&mut self, now: Time) {
        if self.strong.switch.prepare_begins(&self.strong.standing, self.gossip.peers(), now) {
            self.strong.log.poll_now(now);
        }
    }

    /// Takes note of the members for which a switch was given up: if it took too long, those that it waits for.
    pub(in crate::protocol) fn see_who_is_in_the_way(&mut self) {
        let nodes = self.waits_for();
        self.strong.switch.blame(nodes);
    }

    pub(in crate::protocol) fn end_switch(&mut self, output: &mut Output) {
        self.with_switch(self.state.now(), output, |switch, cx, _| switch.end_epoch(cx));
    }

    pub(in crate::protocol) fn receive_fenced(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        held: VersionVector,
        lamport: Lamport,
        output: &mut Output,
    ) {
        self.with_switch(now, output, |switch, cx, _| {
            switch.receive_fenced(cx, peer, epoch, (held, lamport))
        });
    }

    /// Retires the members that a switch has left out, now that its epoch has begun: not before, since it
    /// might have been given up. Every voter does so, since any may fail, and the first one suffices. A
    /// later life of such a member is not meant.
    pub(in crate::protocol) fn retire_left_out(
        &mut self,
        now: Time,
        without: &[(NodeId, u64)],
        output: &mut Output,
    ) {
        if self.state.is_resyncing() {
            return;
        }
        if !without.is_empty() {
            let names = without.iter().map(|(node, _)| self.roster.describe_member(*node));
            self.state.notify(Notice::Warning(format!(
                "strong mode began without {}. A member that was left out rejoins by itself, with \
                 the writes that only it held",
                names.collect::<Vec<_>>().join(", ")
            )));
        }
        for (node, life) in without {
            let member = self.roster.member(*node);
            if member.is_some_and(|member| member.incarnation <= *life) {
                self.retire(now, *node, true, output);
            }
        }
    }

    /// Whether a fenced member takes what a peer sends.
    pub(in crate::protocol) fn fence_admits(&self, peer: NodeId) -> bool {
        let standing = &self.strong.standing;
        standing.fenced <= self.state.epoch() || standing.fenced_with.contains(&peer)
    }

    /// The last epoch in which strong mode began.
    pub(crate) fn last_strong_epoch(&self) -> Option<Epoch> {
        self.view().last_strong_epoch()
    }

    pub(in crate::protocol) fn waits_for(&self) -> Vec<NodeId> {
        self.strong.switch.waits_for(self.view(), &self.strong.voters)
    }

    pub(in crate::protocol) fn receive_drained(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        (base, fingerprint): (DigestHash, Fingerprint),
        output: &mut Output,
    ) {
        self.with_switch(now, output, |switch, cx, _| {
            switch.receive_drained(cx, peer, epoch, (base, fingerprint))
        });
    }

    pub(in crate::protocol) fn receive_fence(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        members: Vec<NodeId>,
        output: &mut Output,
    ) {
        self.with_context(now, output, |cx| mode::receive_fence(cx, peer, epoch, members));
    }

    pub(in crate::protocol) fn receive_drain(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        base: VersionVector,
        output: &mut Output,
    ) {
        self.with_switch(now, output, |switch, cx, _| switch.receive_drain(cx, peer, epoch, base));
    }

    pub(in crate::protocol) fn look_at_fence(&mut self, now: Time, output: &mut Output) {
        self.with_switch(now, output, |switch, cx, _| switch.look_at_fence(cx));
    }

    pub(in crate::protocol) fn wish(
        &mut self,
        now: Time,
        token: Token,
        order: &SwitchOrder,
        output: &mut Output,
    ) {
        if order.voters.is_some() && !order.dry_run {
            self.roster.fix_voters();
            self.strong.log.poll_now(now);
        }
        self.with_switch(now, output, |switch, cx, _| switch.wish(cx, token, order));
    }

    pub(in crate::protocol) fn receive_switch(
        &mut self,
        now: Time,
        peer: NodeId,
        id: u64,
        order: SwitchOrder,
        output: &mut Output,
    ) {
        self.with_switch(now, output, |switch, cx, _| switch.receive_switch(cx, peer, id, order));
    }

    pub(in crate::protocol) fn receive_switched(
        &mut self,
        peer: NodeId,
        id: u64,
        outcome: Switched,
        output: &mut Output,
    ) {
        self.with_switch(self.state.now(), output, |switch, cx, _| {
            switch.receive_switched(cx, peer, id, outcome)
        });
    }

    /// Whether this member answers nobody until strong mode begins.
    pub fn awaits_strong(&self) -> bool {
        self.strong.switch.awaits_strong(self.view())
    }

    pub(in crate::protocol) fn start(&self) -> Start {
        self.strong.switch.start(self.view())
    }

    pub(in crate::protocol) fn hear_of_start(
        &mut self,
        peer: NodeId,
        start: Start,
        output: &mut Output,
    ) {
        self.with_switch(self.state.now(), output, |switch, cx, _| {
            switch.hear_of_start(cx, peer, start)
        });
    }

    pub(in crate::protocol) fn is_awaited(&self) -> bool {
        self.strong.switch.is_awaited(self.view(), &self.strong.voters)
    }

    pub(in crate::protocol) fn missing_to_start(&self) -> usize {
        self.strong.switch.missing_to_start(self.view(), &self.strong.voters)
    }

    /// Says what a switch requested by flag waits for, and what the operator can do.
    pub(crate) fn flag_waits_for(&self) -> Option<String> {
        self.strong.switch.flag_waits_for(self.view())
    }

    /// Whether this node holds requests for a switch that restarting more members would not bring about.
    pub(crate) fn is_flag_blocked(&self) -> bool {
        self.strong.switch.is_flag_blocked(self.view())
    }

    /// Warns of a flag that disagrees with the cluster and will not switch it.
    pub(crate) fn flag_warning(&self) -> Option<String> {
        self.strong.switch.flag_warning(self.view())
    }

    pub(in crate::protocol) fn store_flag(&mut self, output: &mut Output) {
        self.with_switch(self.state.now(), output, |switch, cx, _| switch.store_flag(cx));
    }

    pub(in crate::protocol) fn inherit_flag(
        &mut self,
        predecessor: Option<NodeId>,
        output: &mut Output,
    ) {
        self.with_context(self.state.now(), output, |cx| mode::inherit_flag(cx, predecessor));
    }

    pub(in crate::protocol) fn flag_declaration(&self) -> Declaration {
        mode::flag_declaration(self.view())
    }

    pub(in crate::protocol) fn is_switch_due(&self) -> bool {
        self.strong.switch.is_switch_due(self.view(), &self.strong.voters)
    }

    pub(in crate::protocol) fn is_switching(&self) -> bool {
        mode::is_switching(self.view(), &self.strong.voters)
    }
}
