//! Membership: roster entries, the handshake on a link, and start-up.

use super::Shard;
use crate::protocol::lifecycle::roster::is_entry_of;
use crate::protocol::lifecycle::roster::{Consequence, INCARNATION_MAX, entry_cell};
use crate::protocol::lifecycle::startup::{Launch, Startup, StartupView, Unready};
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::level::LEVEL_0_3;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::Posture;
use crate::protocol::wire::boundary::{Lane, Output, Reply};
use crate::protocol::wire::declaration::Declaration;
use crate::protocol::wire::event::{Distrust, Event, Misdeed};
use crate::protocol::wire::level::Levels;
use crate::protocol::wire::member::{Greet, Member, Rank, Standing, State};
use crate::protocol::wire::message::Message;
use crate::protocol::wire::notice::Notice;

impl Shard {
    /// The members of the roster.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.roster.members()
    }

    /// Whether `is_in` holds for most of the members that count towards majorities.
    pub(crate) fn is_majority(&self, is_in: impl Fn(NodeId) -> bool) -> bool {
        self.roster.is_majority(&[], is_in)
    }

    /// Whether there was no room for a member, so that it is not let in.
    pub fn is_roster_full(&self) -> bool {
        self.roster.is_full()
    }

    /// Whether what a peer sends is taken, by what is known of it now.
    pub fn admits(&self, peer: NodeId, origin: Origin, message: &Message) -> bool {
        let standing = match message {
            _ if !self.state.config().roster => return true,
            Message::Greet(_)
            | Message::Strong(_)
            | Message::Ask { .. }
            | Message::Answer { .. }
            | Message::Members { .. }
            | Message::Publish { .. } => return true,
            _ if !self.roster.is_life(peer, origin) => return false,
            _ => self.gossip.peers().live(peer),
        };
        let Some(peer_now) = standing else { return false };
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
            true => self.declaration(),
            false => Some(Declaration {
                has_backlog,
                ..self.roster.declaration(node).cloned().unwrap_or_default()
            }),
        };
        let levels = if is_own { self.state.level().declared() } else { self.roster.levels(node) };
        let cell = entry_cell(&self.state, node, &member, declaration.as_ref().zip(Some(levels)));
        let Some((stamp, dot)) = self.write_own(now, [cell], output) else {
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

    /// Takes part again after it was told to leave.
    pub(crate) fn stay(&mut self, now: Time, output: &mut Output) -> Reply {
        if !self.roster.stay() {
            return Reply::Nothing;
        }
        if self.renew(now, 0, output) {
            return Reply::Begun;
        }
        // Whoever knows that it had left says so when it greets, and by then it may begin anew.
        self.enroll_self(now, output)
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
    /// still under way does not count any more. The new life has a greater number than `after`.
    /// Answers whether it may begin now; if not, nothing has changed. A life that has been left is not
    /// followed by another one.
    pub(crate) fn renew(&mut self, now: Time, after: u64, output: &mut Output) -> bool {
        if self.roster.is_leaving() || !self.resync.may_renew(now) {
            return false;
        }
        self.begin_life(after, output);
        output.events.push(Event::Renewed { origin: self.state.config().origin });
        self.gossip.close_all(&mut self.state, output);
        self.enroll_self(now, output);
        self.greet_all(now, output);
        true
    }

    /// Takes the next origin, of a life with a greater number than `after`, and one that no other copy
    /// of this node's directory begins: the number of the present life is part of its dice.
    pub(crate) fn begin_life(&mut self, after: u64, output: &mut Output) {
        self.state.begin_incarnation(after, output);
        self.roster.forget_own_entry();
        self.gossip.forget_reports();
    }

    /// Draws the consequences of entries that have changed.
    pub(crate) fn settle_roster(&mut self, now: Time, output: &mut Output) {
        // Nobody else looks at this node's own entry: what the pause forbids now is still to be done.
        let mut refused = false;
        while let Some(consequence) = self.roster.next_consequence(&self.state, &self.gossip, now) {
            match consequence {
                Consequence::Unlisted(node) => output.events.push(Event::Unlisted { node }),
                Consequence::Regreet(node) => {
                    self.gossip.close(&mut self.state, node, output);
                    self.greet(now, node, true, output);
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
        if self.wire_level() >= LEVEL_0_3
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

    /// The members that have set orphans aside, and how many.
    pub(crate) fn orphans_by_member(&self) -> impl Iterator<Item = (NodeId, usize)> {
        let staying = self.members().filter(|(_, member)| member.state != State::Left);
        staying.filter_map(|(node, _)| Some((node, self.roster.declaration(node)?.orphans?.get())))
    }

    /// The active members that stopped in order and are not linked.
    pub(crate) fn resting(&self) -> impl Iterator<Item = NodeId> {
        let members = self.roster.actives().map(|(node, _)| node);
        members.filter(|it| self.roster.rests(*it) && !self.gossip.is_linked(&self.state, *it))
    }

    /// Meets a peer with which a link has come up.
    pub(crate) fn meet(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        self.roster.linked(peer);
        if self.roster.lacks_own_entry(&self.state) {
            self.enroll_self(now, output);
        }
        self.greet(now, peer, true, output);
    }

    /// Greets a peer.
    pub(crate) fn greet(&mut self, now: Time, peer: NodeId, asks: bool, output: &mut Output) {
        if self.resync.is_unsynced() {
            return;
        }
        let Some(greet) = self.roster.greeting(&self.state, &mut self.gossip, now, peer, asks)
        else {
            return;
        };
        let (knows, direct) = (self.knows(peer), self.posture() == Posture::Direct);
        let mut greet = Greet { knows, direct, start: self.start(), ..greet };
        if self.state.fold().is_some()
            && self.gossip.peers().live(peer).is_some_and(|it| it.is_stale)
        {
            greet.rank.members = Rank::SUCCESSOR;
        }
        self.state.sender().send(peer, Lane::Push, Message::Greet(Box::new(greet)), output);
    }

    /// Greets everybody, and wants to be greeted.
    pub(crate) fn greet_all(&mut self, now: Time, output: &mut Output) {
        let peers: Vec<_> = self.gossip.peers().ids().collect();
        peers.into_iter().for_each(|peer| self.greet(now, peer, true, output));
    }

    /// Asks a peer to greet, unless that has just been done.
    pub(crate) fn ask_greeting(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        if self.gossip.is_greeting_due(&self.state, now, peer) {
            self.greet(now, peer, true, output);
        }
    }

    /// Asks some peers that are not cleared both ways to greet: a greeting was lost.
    pub(crate) fn ask_uncleared(&mut self, now: Time, output: &mut Output) {
        let peers = self.gossip.uncleared(&self.state, now);
        peers.into_iter().for_each(|peer| self.greet(now, peer, true, output));
    }

    /// Takes no notice of a message that does not count.
    pub(crate) fn pass_over(
        &mut self,
        now: Time,
        peer: NodeId,
        origin: Origin,
        output: &mut Output,
    ) {
        self.state.counters_mut().messages_gated += 1;
        let late = self.roster.is_other_life(peer, origin);
        let cleared = self.gossip.peers().live(peer).is_some_and(|link| link.takes && link.gives);
        if !late && !cleared {
            self.ask_greeting(now, peer, output);
        }
    }

    pub(crate) fn receive_greet(
        &mut self,
        now: Time,
        peer: NodeId,
        (origin, epoch): (Origin, Epoch),
        mut greet: Greet,
        output: &mut Output,
    ) {
        if !self.state.config().roster
            || self.gossip.peers().live(peer).is_none()
            || self.resync.is_unsynced()
        {
            return;
        }
        if !self.meet_generation(now, (peer, epoch), &greet, output) {
            self.gossip.close(&mut self.state, peer, output);
            // A node that was seeded from a backup cannot tell by itself that this cluster has folded its writers.
            let is_stale = self.state.fold().is_some_and(|it| it.succeeds(&greet.digest.0));
            if self.gossip.suspend(&mut self.state, (peer, is_stale), output) || greet.asks {
                self.greet(now, peer, false, output);
            }
            return;
        }
        if greet.yours > self.state.config().incarnation && greet.yours <= INCARNATION_MAX {
            // The directory is an old copy: nobody takes this life for the present one.
            self.renew(now, greet.yours, output);
            return;
        }
        let meets = match greet.knows.take() {
            Some(knows) => self.receive_knows(now, (peer, epoch), *knows, output),
            None => self.reach_epoch(epoch, output),
        };
        if !meets {
            return;
        }
        if greet.filling {
            // It will have other cells than those that were compared.
            self.gossip.forget_difference(peer);
        }
        if greet.direct {
            self.state.stop_hesitating();
        }
        self.hear_of_start(peer, greet.start, output);
        let Some(new_life) = self.roster.meet(peer, origin, &greet) else {
            self.state.counters_mut().messages_gated += 1;
            if self.roster.is_older(peer, greet.incarnation) {
                self.ask_greeting(now, peer, output);
            }
            return;
        };
        let (theirs, ours) = (greet.lamport, self.state.lamport());
        if self.state.is_runaway(theirs) {
            return self.gossip.quarantine(
                &mut self.state,
                peer,
                Misdeed::Runaway { theirs, ours },
                output,
            );
        }
        self.state.reach(theirs);
        if new_life {
            self.gossip.close(&mut self.state, peer, output);
        }
        if self.is_stranger_to(&greet) && self.rebuild(now, Distrust::Behind, Some(peer), output) {
            return self.resync.note_stranger();
        }
        if greet.filling && self.gossip.source() == Some(peer) {
            // It has no copy to give.
            self.gossip.close(&mut self.state, peer, output);
        }
        if !self.meet_fold(now, (peer, epoch), &mut greet, output) {
            return;
        }
        let Digest(held) = &greet.digest;
        if self.state.judge_claim(held).is_err() {
            self.rebuild(now, Distrust::Amnesia, None, output);
            return;
        }
        let covered = self.gossip.is_filling(&self.state, peer)
            || self.collection.is_covered_by(&self.state, (peer, origin), held);
        if !self.roster.is_over(peer, greet.incarnation)
            && (covered || greet.filling)
            && let Some(entry) = greet.entry.take()
        {
            self.take_entry(peer, origin, entry, output);
        }
        self.read_clocks(now);
        let standing = self.roster.standing((peer, origin), &greet, covered);
        self.gossip.note_backlog(&self.state, peer, &greet, standing);
        if let Some(enrolled) = self.hear_own_standing(now, (peer, epoch), &greet, output) {
            self.open_link(now, (peer, origin), &greet, (standing, new_life, enrolled), output);
        }
    }

    /// Whether this node has forgotten deletes, has never had a peer, and shares no history with a peer's cluster.
    fn is_stranger_to(&self, greet: &Greet) -> bool {
        !self.state.horizon().is_empty()
            && greet.rank.members > 1
            && !greet.filling
            && self.members().all(|(node, _)| node == self.state.config().node)
            && greet
                .digest
                .0
                .iter()
                .all(|(origin, _)| self.state.context().last(origin, u64::MAX) == 0)
    }

    /// Acts on what a peer says of this node. Returns whether this node has enrolled again; `None` if the
    /// handshake must start over.
    pub(crate) fn hear_own_standing(
        &mut self,
        now: Time,
        (peer, epoch): (NodeId, Epoch),
        greet: &Greet,
        output: &mut Output,
    ) -> Option<bool> {
        match greet.standing_of(self.state.config().origin) {
            Some(Standing::Unknown)
                if self.roster.must_enroll(&self.state, &mut self.gossip, peer, greet.lamport) =>
            {
                self.enroll_self(now, output);
                Some(true)
            }
            Some(Standing::Retired) => {
                self.renew(now, 0, output);
                None
            }
            Some(Standing::Behind)
                if !self.gossip.is_filling(&self.state, peer)
                    && (greet.digest.0.covers(self.state.horizon())
                        || self.roster.rank(&self.state) < greet.rank) =>
            {
                (!self.ask_for_copy(now, (peer, epoch), greet, output)).then_some(false)
            }
            _ => Some(false),
        }
    }

    /// Completes a handshake: opens the link as far as both standings allow, and answers if needed.
    pub(crate) fn open_link(
        &mut self,
        now: Time,
        (peer, origin): (NodeId, Origin),
        greet: &Greet,
        (standing, new_life, enrolled): (Standing, bool, bool),
        output: &mut Output,
    ) {
        let filling = self.gossip.is_filling(&self.state, peer);
        let Some(opened) = self.gossip.open(&self.state, (peer, origin), greet, standing, new_life)
        else {
            return;
        };
        if greet.asks || enrolled || opened.is_untold {
            self.greet(now, peer, false, output);
        }
        if self.state.is_doubted() && standing == Standing::Active && !self.state.is_resyncing() {
            self.rebuild(now, Distrust::Asked, None, output);
        } else if filling {
            self.resync.fetch(&mut self.state, &mut self.gossip, now, output);
        } else if opened.is_newly_open {
            self.gossip.open_first_round(&mut self.state, now, peer, output);
        }
    }

    /// Takes a peer's own entry out of its greeting.
    pub(crate) fn take_entry(
        &mut self,
        peer: NodeId,
        origin: Origin,
        entry: Write,
        output: &mut Output,
    ) {
        if !is_entry_of((peer, origin), &entry) || self.state.judge(&entry).is_err() {
            return;
        }
        self.state.reach(entry.stamp.lamport);
        self.merge(entry, output);
    }

    /// Retires members that this node replaces, if it is linked with a majority of the rest. Returns
    /// whether none of them is left.
    pub(crate) fn replace(&mut self, now: Time, nodes: &[NodeId], output: &mut Output) -> bool {
        let Some(replaced) = self.roster.replaceable(&self.state, &self.gossip, nodes) else {
            return false;
        };
        for node in replaced {
            let may_return = self.launched().is_none_or(|it| self.roster.may_return(node, it.site));
            self.retire(now, node, may_return, output);
            self.state.notify(Notice::Info(format!(
                "this node replaces member {node}, which is now retired"
            )));
        }
        true
    }

    /// Sets the wire levels that this node speaks, before its first input.
    pub(crate) fn support_levels(&mut self, levels: Levels) {
        self.state.support_levels(levels, self.roster.level_in_use());
    }

    /// The cluster's wire level. Use a message or log operation of level N only if this is at least N.
    #[inline]
    pub(crate) fn wire_level(&self) -> u8 {
        self.state.level().get()
    }

    /// The highest wire level of each other active member, whether it is up or down.
    pub(crate) fn member_levels(&self) -> impl Iterator<Item = (NodeId, u8)> {
        let others = self.roster.actives().filter(|(node, _)| *node != self.state.config().node);
        others.map(|(node, _)| (node, self.roster.levels(node).max))
    }

    /// Follows a level that another member has raised, or raises it once all members speak a higher one.
    pub(super) fn settle_level(&mut self, now: Time, output: &mut Output) {
        // A data shard may move to any node, so its own members do not decide.
        if self.launched().is_some_and(|launch| launch.is_placed) {
            return;
        }
        let mut has_risen = self.state.raise_level(self.roster.level_in_use());
        // A peer that is leaving the roster still has to hand over its vote.
        let linked = self.peers().map(|peer| self.roster.levels(peer).max);
        let others = self.member_levels().map(|(_, max)| max).chain(linked);
        if let Some(next) = self.state.level().next(others)
            && self.knows_all_members(now)
        {
            has_risen |= self.state.raise_level(next);
            self.enroll_self(now, output);
        }
        if has_risen {
            let level = self.wire_level();
            self.state.notify(Notice::Info(format!("the cluster now uses wire level {level}")));
        }
    }

    /// Has a data shard rise to the level of the control shard.
    pub(crate) fn follow_level(&mut self, level: u8) {
        self.state.raise_level(level);
    }

    /// Whether the roster is complete: this node has caught up with its cluster, or expects none.
    fn knows_all_members(&self, now: Time) -> bool {
        let expects_none = self.launched().is_some() && self.state.config().alone_after.is_some();
        let has_joined = self.startup.as_ref().is_some_and(Startup::has_joined);
        (has_joined || expects_none && self.unready(now).is_none())
            && !self.state.is_resyncing()
            && !self.roster.is_leaving()
    }

    /// What this node's roster entry declares.
    pub(crate) fn declaration(&self) -> Option<Declaration> {
        let launch = self.launched()?;
        let (site, dialect) = (Some(launch.site), launch.dialect.cloned());
        Some(self.roster.declare(Declaration { site, dialect, ..self.flag_declaration() }))
    }

    /// Tells a shard how it was started, before its first input. Without this call it follows no flag,
    /// replaces no member and is always ready.
    pub(crate) fn launch(&mut self, now: Time, launch: Launch, output: &mut Output) {
        let is_new = self.roster.member(self.state.config().node).is_none();
        self.startup = Some(Startup::new(now, launch, is_new));
        self.folding.start(now, launch.folds);
        self.backlog.set_size(launch.backlog_size);
        self.store_flag(output);
    }

    /// Says why start-up has not finished.
    pub(crate) fn unready(&self, now: Time) -> Option<Unready> {
        let startup = self.startup.as_ref().filter(|startup| !startup.is_ready())?;
        startup.unready(now, &self.startup_view())
    }

    pub(crate) fn launched(&self) -> Option<&Launch> {
        self.startup.as_ref().map(Startup::launch)
    }

    /// Whether [`Self::advance_startup`] has work to do.
    pub(crate) fn is_starting(&self) -> bool {
        self.startup.as_ref().is_some_and(|it| it.is_starting(self.peers().next().is_some()))
    }

    pub(crate) fn advance_startup(&mut self, now: Time, output: &mut Output) {
        let Some(startup) = self.startup.as_ref().filter(|_| self.is_starting()) else { return };
        // The flag and the greetings below must still see the old stage.
        let (mut next, view) = (startup.clone(), self.startup_view());
        if next.advance(now, self.peers(), &view) && !next.launch().is_placed {
            let replaces = self.succeed_predecessors(&next, output);
            next.replace(replaces);
        }
        if self.unready(now) == Some(Unready::NotVoting) {
            // Only a voter's handshake says that a change of the voter set is complete.
            let voters: Vec<_> = self.peers().filter(|peer| self.votes(*peer)).collect();
            voters.into_iter().for_each(|voter| self.ask_greeting(now, voter, output));
        }
        if !self.state.is_resyncing() && self.replace(now, next.replaces(), output) {
            next.replace(Vec::new());
        }
        self.startup = Some(next);
    }

    pub(crate) fn startup_view(&self) -> StartupView {
        let members = self.roster.actives().map(|(node, _)| node);
        StartupView {
            has_peer: self.peers().next().is_some(),
            has_open_link: self.peers().any(|peer| self.is_open_to(peer)),
            has_all_links: members.chain(self.peers()).all(|node| self.is_open_to(node)),
            has_members: self.roster.actives().count() > 1,
            has_data: !self.state.vector().is_empty(),
            is_durable: self.state.keeps_records(),
            is_catching_up: self.state.is_resyncing()
                || self.gossip.source().is_some()
                || self.gossip.backlog(&self.state) > 0,
            owes_vote: self.owes_vote(),
            is_strong: self.has_log(),
            is_switch_due: self.is_switch_due(),
            awaits_strong: self.awaits_strong(),
        }
    }

    /// Takes over the flag of the latest predecessor, and returns the members to retire.
    pub(crate) fn succeed_predecessors(
        &mut self,
        startup: &Startup,
        output: &mut Output,
    ) -> Vec<NodeId> {
        let mut nodes = self.roster.predecessors(
            &self.state,
            &self.gossip,
            startup.launch().site,
            startup.is_new(),
        );
        nodes.retain(|node| !startup.has_met(*node));
        let recency =
            |node: &NodeId| (self.roster.active(*node).is_some(), self.roster.stamp(*node));
        let latest = nodes.iter().copied().max_by_key(recency);
        // A partitioned node that is down may return with data, whatever the control shard's mode is.
        let keeps_absent =
            self.state.config().shard == ShardId::CONTROL && self.state.keeps_records();
        if nodes.is_empty()
            && !keeps_absent
            && startup.is_new()
            && self.has_log()
            && self.links_most_voters()
        {
            // Whatever its name, a newcomer takes the place of a voter that is down. In strong mode that
            // voter accepts no writes on its own.
            let mut members = self.roster.actives().map(|(node, _)| node);
            nodes.extend(members.find(|it| {
                self.votes(*it) && !self.gossip.is_linked(&self.state, *it) && !startup.has_met(*it)
            }));
        }
        self.inherit_flag(latest, output);
        nodes
    }
}
