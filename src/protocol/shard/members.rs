//! Membership: roster entries, the handshake on a link, and start-up.

use super::Shard;
use crate::protocol::lifecycle::roster::{Consequence, INCARNATION_MAX, entry_cell};
use crate::protocol::lifecycle::startup::{Launch, Startup, Unready};
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::level::LEVEL_0_3;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::{Posture, mode, voters};
use crate::protocol::wire::boundary::{Lane, Output, Reply};
use crate::protocol::wire::declaration::Declaration;
use crate::protocol::wire::event::{Distrust, Event, ProtocolViolation};
use crate::protocol::wire::level::Levels;
use crate::protocol::wire::member::{Clearance, Handshake, Member, Rank, State};
use crate::protocol::wire::message::Message;
use crate::protocol::wire::notice::Notice;

impl Shard {
    /// The members of the roster.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.roster.members()
    }

    /// Whether there was no room for a member, so that it is not let in.
    pub fn is_roster_full(&self) -> bool {
        self.roster.is_full()
    }

    /// Whether what a peer sends is taken, by what is known of it now.
    pub fn admits(&self, peer: NodeId, origin: Origin, message: &Message) -> bool {
        let clearance = match message {
            _ if !self.state.config().roster => return true,
            Message::Greet(_)
            | Message::Strong(_)
            | Message::Ask { .. }
            | Message::Answer { .. }
            | Message::Members { .. }
            | Message::Publish { .. } => return true,
            _ if !self.roster.is_incarnation(peer, origin) => return false,
            _ => self.gossip.peers().live(peer),
        };
        let Some(peer_now) = clearance else { return false };
        let is_whole = !self.gossip.is_filling(&self.state, peer);
        match message {
            Message::Push { .. } | Message::Report { .. } => peer_now.takes && is_whole,
            Message::Delta { round, chunk, .. } => {
                let is_copy = || {
                    self.gossip.source() == Some(peer)
                        && chunk.against == DigestHash::of(&VersionVector::default())
                        && self.gossip.would_follow(peer, *round, chunk)
                };
                peer_now.takes && (is_whole || is_copy())
            }
            Message::Open { .. } => peer_now.gives || peer_now.takes && is_whole,
            _ => peer_now.gives || peer_now.takes,
        }
    }

    /// Since when a member is away, as far as this node has noticed.
    pub fn away_since(&self, node: NodeId) -> Option<Time> {
        self.roster.away_since(node)
    }

    /// Writes an entry of the roster. A retired member's says whether it `has_backlog`.
    pub(crate) fn enroll(
        &mut self,
        now: Time,
        node: NodeId,
        member: Member,
        has_backlog: bool,
        output: &mut Output,
    ) -> Reply {
        let state = member.state;
        let is_own = node == self.state.config().node;
        let declaration = match is_own {
            true => self.view().declaration(),
            false => Some(Declaration {
                has_backlog,
                ..self.roster.declaration(node).cloned().unwrap_or_default()
            }),
        };
        let levels = if is_own { self.state.level().declared() } else { self.roster.levels(node) };
        let cell = entry_cell(&self.state, node, &member, declaration.as_ref().zip(Some(levels)));
        let Some((stamp, dot)) = self.writer().write_own(now, [cell], output) else {
            return Reply::Exhausted;
        };
        if is_own {
            self.roster.enrolled(dot);
        }
        output.events.push(Event::Enrolled { node, state, dot });
        Reply::Written { stamp, dot, changed: 0 }
    }

    /// Writes this node's own entry.
    pub(crate) fn enroll_self(&mut self, now: Time, output: &mut Output) -> Reply {
        let member = self.roster.own_entry(&self.state);
        self.enroll(now, self.state.config().node, member, false, output)
    }

    /// Retires another member. If it `may_return`, the cluster keeps a backlog for it.
    pub(crate) fn retire(
        &mut self,
        now: Time,
        node: NodeId,
        may_return: bool,
        output: &mut Output,
    ) -> Reply {
        match self.roster.member(node) {
            Some(member) if member.state == State::Active && node != self.state.config().node => {
                let member = Member { state: State::Retired, ..member.clone() };
                self.enroll(
                    now,
                    node,
                    member,
                    may_return && self.backlog.size(&self.state) > 0,
                    output,
                )
            }
            _ => Reply::Unknown,
        }
    }

    /// Goes on as a new origin, with all that is here: the old one is over, and what it said and is
    /// still under way does not count any more. The new incarnation has a greater number than `after`.
    /// Answers whether it may begin now; if not, nothing has changed. An incarnation that has been left is not
    /// followed by another one.
    pub(crate) fn renew(&mut self, now: Time, after: u64, output: &mut Output) -> bool {
        if self.roster.is_leaving() || !self.resync.may_renew(now) {
            return false;
        }
        self.writer().begin_incarnation(after, output);
        output.events.push(Event::Renewed { origin: self.state.config().origin });
        self.gossip.close_all(&mut self.state, output);
        self.enroll_self(now, output);
        self.handshake_all(now, output);
        true
    }

    /// Draws the consequences of entries that have changed.
    pub(crate) fn settle_roster(&mut self, now: Time, output: &mut Output) {
        // Nobody else looks at this node's own entry: what the pause forbids now is still to be done.
        let mut refused = false;
        while let Some(consequence) = self.roster.next_consequence(&self.state, &self.gossip, now) {
            match consequence {
                Consequence::Unlisted(node) => output.events.push(Event::Unlisted { node }),
                Consequence::RepeatHandshake(node) => {
                    self.gossip.close(&mut self.state, node, output);
                    self.handshake(now, node, true, output);
                }
                Consequence::Renew { after } => refused |= !self.renew(now, after, output),
                Consequence::Enroll => drop(self.enroll_self(now, output)),
            }
        }
        if refused {
            self.roster.review(self.state.config().node);
        }
        if self.roster.end_rest(&self.state, &self.gossip) {
            self.enroll_self(now, output);
        }
    }

    /// Tells the members that this node stops in order, so that majorities no longer count it. Call it once
    /// a peer has all that this node holds.
    pub(crate) fn rest(&mut self, now: Time, output: &mut Output) {
        self.state.set_now(now);
        self.gossip.take_up_pushes(output);
        if self.view().wire_level() >= LEVEL_0_3
            && !self.state.is_resyncing()
            && !self.roster.is_leaving()
            && self.roster.begin_rest(&self.state, &self.gossip)
        {
            self.enroll_self(now, output);
        }
    }

    /// Tells the members how many orphans this node has set aside.
    pub(crate) fn declare_orphans(&mut self, now: Time, count: usize, output: &mut Output) {
        let own = self.state.config();
        let is_enrolled = self.roster.active(own.node) == Some(own.origin);
        if self.roster.count_orphans(count) && is_enrolled {
            self.state.set_now(now);
            self.gossip.take_up_pushes(output);
            self.enroll_self(now, output);
        }
    }

    /// Greets a peer.
    pub(crate) fn handshake(&mut self, now: Time, peer: NodeId, asks: bool, output: &mut Output) {
        if self.resync.is_unsynced() {
            return;
        }
        let Some(handshake) =
            self.roster.handshake_for(&self.state, &mut self.gossip, now, peer, asks)
        else {
            return;
        };
        let (view, direct) = (*self.view(), self.posture() == Posture::Direct);
        let (knows, start) = (voters::knows(view, peer), self.strong.control.switch.start(view));
        let mut handshake = Handshake { knows, direct, start, ..handshake };
        if self.state.fold().is_some()
            && self.gossip.peers().live(peer).is_some_and(|it| it.is_stale)
        {
            handshake.rank.members = Rank::SUCCESSOR;
        }
        self.state.sender().send(peer, Lane::Push, Message::Greet(Box::new(handshake)), output);
    }

    /// Greets everybody, and wants to be greeted.
    pub(crate) fn handshake_all(&mut self, now: Time, output: &mut Output) {
        let peers: Vec<_> = self.gossip.peers().ids().collect();
        peers.into_iter().for_each(|peer| self.handshake(now, peer, true, output));
    }

    /// Asks a peer to greet, unless that has just been done.
    pub(crate) fn request_handshake(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        if self.gossip.is_handshake_due(&self.state, now, peer) {
            self.handshake(now, peer, true, output);
        }
    }

    pub(crate) fn receive_handshake(
        &mut self,
        now: Time,
        peer: NodeId,
        origin: Origin,
        epoch: Epoch,
        mut handshake: Handshake,
        output: &mut Output,
    ) {
        if !self.state.config().roster
            || self.gossip.peers().live(peer).is_none()
            || self.resync.is_unsynced()
        {
            return;
        }
        if !self.meet_generation(now, peer, epoch, &handshake, output) {
            self.gossip.close(&mut self.state, peer, output);
            // A node that was seeded from a backup cannot tell by itself that this cluster has folded its writers.
            let is_stale = self.state.fold().is_some_and(|it| it.succeeds(&handshake.digest.0));
            if self.gossip.suspend(&mut self.state, peer, is_stale, output) || handshake.asks {
                self.handshake(now, peer, false, output);
            }
            return;
        }
        if handshake.yours > self.state.config().incarnation && handshake.yours <= INCARNATION_MAX {
            // The directory is an old copy: nobody takes this incarnation for the present one.
            self.renew(now, handshake.yours, output);
            return;
        }
        let meets = match handshake.knows.take() {
            Some(knows) => {
                self.strong.log.hear_clock(now, peer, knows.wall);
                self.step(now, output, |it, cx| it.voters.receive_knows(cx, peer, epoch, *knows))
            }
            None => self.step(now, output, |_, cx| voters::reach_epoch(cx, epoch)),
        };
        if !meets {
            return;
        }
        if handshake.filling {
            // It will have other cells than those that were compared.
            self.gossip.forget_difference(peer);
        }
        if handshake.direct {
            self.state.stop_hesitating();
        }
        self.step(now, output, |it, cx| it.switch.hear_of_start(cx, peer, handshake.start));
        let Some(is_new_incarnation) = self.roster.meet(peer, origin, &handshake) else {
            self.state.counters_mut().messages_gated += 1;
            if self.roster.is_older(peer, handshake.incarnation) {
                self.request_handshake(now, peer, output);
            }
            return;
        };
        let (theirs, ours) = (handshake.lamport, self.state.lamport());
        if self.state.is_runaway(theirs) {
            return self.gossip.quarantine(
                &mut self.state,
                peer,
                ProtocolViolation::Runaway { theirs, ours },
                output,
            );
        }
        self.state.reach(theirs);
        if is_new_incarnation {
            self.gossip.close(&mut self.state, peer, output);
        }
        if self.view().is_stranger_to(&handshake)
            && self.rebuild(now, Distrust::Behind, Some(peer), output)
        {
            return self.resync.note_stranger();
        }
        if handshake.filling && self.gossip.source() == Some(peer) {
            // It has no copy to give.
            self.gossip.close(&mut self.state, peer, output);
        }
        if !self.meet_fold(now, peer, epoch, &mut handshake, output) {
            return;
        }
        let Digest(held) = &handshake.digest;
        if self.state.judge_claim(held).is_err() {
            self.rebuild(now, Distrust::Amnesia, None, output);
            return;
        }
        let covered = self.gossip.is_filling(&self.state, peer)
            || self.collection.is_covered_by(&self.state, peer, origin, held);
        if !self.roster.is_over(peer, handshake.incarnation)
            && (covered || handshake.filling)
            && let Some(entry) = handshake.entry.take()
        {
            self.writer().take_entry(peer, origin, entry, output);
        }
        self.read_clocks(now);
        let clearance = self.roster.clearance(peer, origin, &handshake, covered);
        self.gossip.note_backlog(&self.state, peer, &handshake, clearance);
        if let Some(enrolled) = self.hear_own_clearance(now, peer, epoch, &handshake, output) {
            handshake.asks |= enrolled;
            self.open_link(now, peer, origin, &handshake, clearance, is_new_incarnation, output);
        }
    }

    /// Acts on what a peer says of this node. Returns whether this node has enrolled again; `None` if the
    /// handshake must start over.
    pub(crate) fn hear_own_clearance(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        handshake: &Handshake,
        output: &mut Output,
    ) -> Option<bool> {
        match handshake.standing_of(self.state.config().origin) {
            Some(Clearance::Unknown)
                if self.roster.must_enroll(
                    &self.state,
                    &mut self.gossip,
                    peer,
                    handshake.lamport,
                ) =>
            {
                self.enroll_self(now, output);
                Some(true)
            }
            Some(Clearance::Retired) => {
                self.renew(now, 0, output);
                None
            }
            Some(Clearance::Behind)
                if !self.gossip.is_filling(&self.state, peer)
                    && (handshake.digest.0.covers(self.state.horizon())
                        || self.roster.rank(&self.state) < handshake.rank) =>
            {
                (!self.ask_for_copy(now, peer, epoch, handshake, output)).then_some(false)
            }
            _ => Some(false),
        }
    }

    /// Completes a handshake: opens the link as far as both standings allow, and answers if needed.
    pub(crate) fn open_link(
        &mut self,
        now: Time,
        peer: NodeId,
        origin: Origin,
        handshake: &Handshake,
        clearance: Clearance,
        is_new_incarnation: bool,
        output: &mut Output,
    ) {
        let filling = self.gossip.is_filling(&self.state, peer);
        let Some(opened) =
            self.gossip.open(&self.state, peer, origin, handshake, clearance, is_new_incarnation)
        else {
            return;
        };
        if handshake.asks || opened.is_untold {
            self.handshake(now, peer, false, output);
        }
        if self.state.is_doubted() && clearance == Clearance::Active && !self.state.is_resyncing() {
            self.rebuild(now, Distrust::Asked, None, output);
        } else if filling {
            self.resync.fetch(&mut self.state, &mut self.gossip, now, output);
        } else if opened.is_newly_open {
            self.gossip.open_first_round(&mut self.state, now, peer, output);
        }
    }

    /// Sets the wire levels that this node speaks, before its first input.
    pub(crate) fn support_levels(&mut self, levels: Levels) {
        self.state.support_levels(levels, self.roster.level_in_use());
    }

    /// Follows a level that another member has raised, or raises it once all members speak a higher one.
    pub(super) fn settle_level(&mut self, now: Time, output: &mut Output) {
        // A data shard may move to any node, so its own members do not decide.
        if self.view().launched().is_some_and(|launch| launch.is_placed) {
            return;
        }
        let mut has_risen = self.state.raise_level(self.roster.level_in_use());
        // A peer that is leaving the roster still has to hand over its vote.
        let linked = self.peers().map(|peer| self.roster.levels(peer).max);
        let others = self.view().member_levels().map(|(_, max)| max).chain(linked);
        if let Some(next) = self.state.level().next(others)
            && self.view().knows_all_members(now)
        {
            has_risen |= self.state.raise_level(next);
            self.enroll_self(now, output);
        }
        if has_risen {
            let level = self.view().wire_level();
            self.state.notify(Notice::Info(format!("the cluster now uses wire level {level}")));
        }
    }

    /// Tells a shard how it was started, before its first input. Without this call it follows no flag,
    /// replaces no member and is always ready.
    pub(crate) fn launch(&mut self, now: Time, launch: Launch, output: &mut Output) {
        let is_new = self.roster.member(self.state.config().node).is_none();
        self.startup = Some(Startup::new(now, launch, is_new));
        self.folding.start(now, launch.folds);
        self.backlog.set_size(launch.backlog_size);
        self.step(self.state.now(), output, |it, cx| it.switch.store_flag(cx));
    }

    pub(crate) fn advance_startup(&mut self, now: Time, output: &mut Output) {
        let Some(startup) = self.startup.as_ref().filter(|_| self.view().is_starting()) else {
            return;
        };
        // The flag and the handshakes below must still see the old stage.
        let (mut next, view) = (startup.clone(), self.view().startup_view());
        if next.advance(now, self.peers(), &view) && !next.launch().is_placed {
            let (latest, replaces) = self.view().predecessors(&next);
            self.step(self.state.now(), output, |_, cx| mode::inherit_flag(cx, latest));
            next.replace(replaces);
        }
        if self.view().unready(now) == Some(Unready::NotVoting) {
            // Only a voter's handshake says that a change of the voter set is complete.
            let voters: Vec<_> = self.peers().filter(|peer| self.view().votes(*peer)).collect();
            voters.into_iter().for_each(|voter| self.request_handshake(now, voter, output));
        }
        if !self.state.is_resyncing()
            && let Some(replaced) =
                self.roster.replaceable(&self.state, &self.gossip, next.replaces())
        {
            for node in replaced {
                self.retire(now, node, self.roster.may_return(node, next.launch().site), output);
                self.state.notify(Notice::Info(format!(
                    "this node replaces member {node}, which is now retired"
                )));
            }
            next.replace(Vec::new());
        }
        self.startup = Some(next);
    }
}
