//! Background work: clocks, tombstone collection, expiry, folding, the backlog and joins.

use super::Shard;
use crate::protocol::lifecycle::folding::Step;
use crate::protocol::lifecycle::folding::{Needed, can_apply};
use crate::protocol::lifecycle::join::{Peer, Plan};
use crate::protocol::lifecycle::stability::{Collection, CollectionStatus};
use crate::protocol::model::cell::Write;
use crate::protocol::model::fold::Fold;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::clock::Clock;
use crate::protocol::store::claim::GRACE;
use crate::protocol::store::deadlines::bound_before;
use crate::protocol::strong::STEP_MILLISECONDS_MIN;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::{Distrust, Event};
use crate::protocol::wire::member::Handshake;
use crate::protocol::wire::notice::Notice;

impl Shard {
    /// Takes note of the time as people count it.
    pub(crate) fn hear_time(&mut self, now: Time, wall: WallTime) {
        let is_set_back = self.state.wall().0.saturating_sub(wall.0) > STEP_MILLISECONDS_MIN;
        self.state.set_wall(now, wall);
        if is_set_back {
            self.expiry.rewind(now, wall);
            self.strong.log.report_clock();
        }
    }

    /// Learns from a request that the clock was set back, which the next wake-up would show too late.
    /// A smaller difference may be the time that the request has waited.
    pub(crate) fn check_time(&mut self, now: Time, wall: WallTime) {
        let behind = self.state.wall_heard().0.saturating_sub(wall.0);
        if wall > WallTime(0) && behind > GRACE.as_millis() as u64 {
            self.hear_time(now, wall);
        }
    }

    /// Stamps client writes with `clock` from now on.
    pub fn use_clock(&mut self, clock: Clock) {
        self.state.use_clock(clock);
        self.read_clocks(self.state.now());
    }

    /// Refreshes the physical time from this node's clock and the members' last handshakes.
    pub(crate) fn read_clocks(&mut self, now: Time) {
        if self.state.clock() == Clock::Lamport || self.state.wall() == WallTime(0) {
            return;
        }
        let own = self.state.wall();
        // A reading that came over a slow link is behind by up to the link's latency.
        let delay = self.gossip.peers().slack.times(1, now).as_millis() as u64 / 2;
        let others =
            self.roster.actives().filter_map(|(node, _)| self.strong.log.clock_of(now, node));
        let others =
            others.map(|read| own.clamp(read, WallTime(read.0.saturating_add(delay)))).collect();
        self.state.update_hybrid(now, others);
    }

    /// Up to where tombstones were collected.
    pub fn horizon(&self) -> &VersionVector {
        self.state.horizon()
    }

    /// How the collection of tombstones gets on.
    pub fn collection(&self) -> CollectionStatus {
        self.collection.status(
            &self.state,
            &self.gossip,
            &self.roster,
            self.expiry.has_ended_keys(&self.state),
        )
    }

    /// Collects tombstones, if the time has come and everybody has them.
    pub(crate) fn collect(&mut self, now: Time, output: &mut Output) {
        if !self.collection.begin_step(&self.state, now) {
            return;
        }
        if !self.collection.is_sweeping() {
            self.retire_the_lost(now, output);
        }
        let Self { collection, state, gossip, roster, .. } = self;
        collection.sweep(state, gossip, roster, now, output);
        if Collection::is_hurried(state) {
            for peer in gossip.peers().ids().collect::<Vec<_>>() {
                collection.exchange_reports(state, gossip, roster, peer, false, output);
            }
        }
    }

    /// Retires members that have been away too long, and gives up the backlog of retired ones once it is full.
    ///
    /// Only where a majority is linked (`roster/majority`), so that at most one side of a partition does it by itself.
    ///
    /// For how long somebody has been away is not recorded: it counts again after a start, and whichever
    /// member has counted long enough retires it for all.
    pub(crate) fn retire_the_lost(&mut self, now: Time, output: &mut Output) {
        let retires = self.roster.is_with_most(&self.state, &self.gossip, &[]);
        let others = self.roster.actives().map(|(node, _)| node);
        let others: Vec<_> = others.filter(|node| *node != self.state.config().node).collect();
        for node in others {
            if self.gossip.peers().live(node).is_some() {
                self.roster.linked(node);
                continue;
            }
            let Some(since) = self.roster.unlinked(node, now) else { continue };
            let absence = now.since(since);
            if retires
                && (absence >= self.state.config().retire_after
                    || self.collection.evicts(&mut self.state, &self.roster, node, absence))
            {
                self.retire(now, node, true, output);
            }
        }
        // Taking back a claim after the clocks were set back needs every awaited member.
        let must_forget = self.state.is_full() || self.expiry.claim_is_ahead(&self.state);
        for node in self.backlog.step(&self.state, &self.roster, must_forget) {
            if let Some(member) = self.roster.member(node).filter(|_| retires).cloned() {
                self.enroll(now, node, member, false, output);
                self.state.notify(Notice::Warning(format!(
                    "the backlog is full (--backlog-size): forgetting deleted and expired keys that were kept for {}. \
                     It can still return, with its own writes",
                    self.roster.describe_member(node)
                )));
            }
        }
    }

    /// Forgets what is purgeable for everybody, and claims what can be claimed, if the time has come.
    pub(crate) fn expire(&mut self, now: Time, output: &mut Output) {
        let Some(ended) = self.expiry.begin_step(&mut self.state, &self.gossip, now, output) else {
            return;
        };
        if ended {
            // There may be no deletion that would see to it.
            self.retire_the_lost(now, output);
        }
        // An idle log must pass the deadlines too, or a node that is out of memory would never purge a key.
        let first = self.state.store().first_deadline();
        let log = self.strong.log.wall(&self.strong.standing);
        if log.zip(first).is_some_and(|(log, deadline)| bound_before(log) < deadline) {
            self.propose_time(now, self.state.wall(), output);
        }
        self.state.make_reportable(output);
        let Some(stable) = self.collection.stable(&self.state, &self.roster) else { return };
        let log = self.view().log_view(now);
        if let Some(claim) = self.expiry.advance(
            &mut self.state,
            &self.gossip,
            &self.roster,
            stable,
            ended,
            &log,
            output,
        ) {
            self.writer().make_claim(now, claim, output);
        }
    }

    /// Leads a fold, if it is this node's turn.
    pub(crate) fn fold(&mut self, now: Time, output: &mut Output) {
        self.folding.prune(&mut self.state, now);
        if !self.folding.begin_step(now) {
            return;
        }
        if !self.state.is_resyncing() {
            self.retire_the_lost(now, output);
        }
        if !self.view().leads_folds() {
            return self.folding.pause(now);
        }
        let ledger = self.strong.ledger();
        let needed = Needed {
            voters: ledger.voter_set.values().copied().collect(),
            log: ledger.opened.as_ref().map(|it| it.origin),
        };
        let Self { folding, collection, state, gossip, roster, .. } = self;
        if !folding.pick(state, roster, &needed) {
            return;
        }
        state.make_reportable(output);
        let stable = collection.stable(state, roster);
        match stable.map_or(Step::Wait, |it| folding.advance(state, roster, &needed, &it)) {
            Step::Wait => {
                for peer in gossip.peers().ids().collect::<Vec<_>>() {
                    collection.exchange_reports(state, gossip, roster, peer, true, output);
                }
            }
            Step::Write(cell) => match self.writer().write_own(now, [cell], output) {
                Some((stamp, _)) => self.folding.note_written(&self.state, stamp),
                None => self.folding.give_up(),
            },
            Step::Apply(fold) => self.apply_fold(now, fold, None, output),
        }
    }

    /// Applies a fold, and greets every peer but the one whose handshake is being answered.
    fn apply_fold(&mut self, now: Time, fold: Fold, answered: Option<NodeId>, output: &mut Output) {
        self.state.apply_fold(fold, output);
        self.roster.forget_past(&self.state, &self.gossip);
        self.collection.forget_reports(&self.roster);
        self.folding.restart_pruning(now);
        self.gossip.give_up_repair();
        for peer in self.gossip.peers().ids().collect::<Vec<_>>() {
            self.gossip.suspend(&mut self.state, peer, false, output);
            if Some(peer) != answered {
                self.handshake(now, peer, true, output);
            }
        }
    }

    /// The part of a handshake that concerns folds. Returns whether the handshake goes on.
    pub(crate) fn meet_fold(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        handshake: &mut Handshake,
        output: &mut Output,
    ) -> bool {
        let (theirs, ours) = (handshake.digest.0.fold_order(), self.state.vector().fold_order());
        if handshake.filling || self.gossip.is_filling(&self.state, peer) || theirs == ours {
            return true;
        }
        // A fold from outside the fence would not be part of the switch's base.
        if theirs > ours && self.view().fence_admits(peer) {
            let opened = self.strong.ledger().opened.as_ref().map(|it| it.epoch);
            let fold = self.state.store().fold_record(handshake.digest.0.marker());
            if let Some(fold) =
                fold.filter(|it| Some(it.terms.epoch) >= opened && can_apply(&self.state, it))
            {
                self.apply_fold(now, fold, Some(peer), output);
                handshake.asks = true;
                return true;
            }
            if self.ask_for_copy(now, peer, epoch, handshake, output) {
                return false;
            }
        }
        if self.gossip.suspend(&mut self.state, peer, theirs < ours, output) || handshake.asks {
            self.handshake(now, peer, false, output);
        }
        false
    }

    /// Begins to fetch a peer's copy for a join, unless another is being fetched. Returns whether it did.
    pub(crate) fn ask_for_copy(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        handshake: &Handshake,
        output: &mut Output,
    ) -> bool {
        // A peer in an earlier epoch may have been left out.
        if self.gossip.source().is_some()
            || handshake.filling
            || epoch != self.state.epoch()
            || self.roster.is_leaving()
        {
            return false;
        }
        if !self.state.store().has_data() {
            return self.rebuild(now, Distrust::Behind, Some(peer), output);
        }
        if !self.resync.may_ask(now) {
            return false;
        }
        self.gossip.close(&mut self.state, peer, output);
        self.resync.choose(&mut self.gossip, now, peer);
        output.events.push(Event::Rebuilding { why: Distrust::Behind });
        self.handshake(now, peer, true, output);
        true
    }

    /// Whether this node resyncs: it gives nothing to its peers until it has joined the data of one.
    pub fn is_filling(&self) -> bool {
        self.state.is_resyncing()
    }

    /// Whether a live peer wants a full copy, as far as it has said so.
    pub fn fills_itself(&self, peer: NodeId) -> bool {
        self.view().fills_itself(peer)
    }

    /// Begins a resync under a new origin, unless this node is about to leave. Returns whether it did.
    pub(crate) fn rebuild(
        &mut self,
        now: Time,
        why: Distrust,
        preferred: Option<NodeId>,
        output: &mut Output,
    ) -> bool {
        if self.roster.is_leaving() || !self.resync.begin(now, why, preferred) {
            return false;
        }
        self.strong.log.stop_following(&self.state, &mut self.strong.standing, output);
        self.state.begin_resync();
        self.state.counters_mut().rebuilds += 1;
        self.writer().begin_incarnation(0, output);
        self.gossip.close_all(&mut self.state, output);
        if why == Distrust::Differs {
            // What differed from the cells that were here says nothing of those to come.
            self.gossip.give_up_repair();
        }
        output.events.push(Event::Rebuilding { why });
        self.enroll_self(now, output);
        self.handshake_all(now, output);
        true
    }

    /// Resyncs if a switch has gone on without this member's writes, or without its fold.
    pub(crate) fn resync_if_left_out(&mut self, now: Time, output: &mut Output) {
        if !self.strong.standing.left_out && self.view().has_void_fold() {
            self.strong.standing.leave_out();
            self.state.record_standing(&self.strong.standing, output);
        }
        if self.strong.standing.left_out {
            self.rebuild(now, Distrust::LeftOut, None, output);
        }
    }

    /// What a resyncing node does instead of a round, while it has no source.
    pub(crate) fn seek_source(&mut self, now: Time, output: &mut Output) {
        if self.gossip.source().is_some() {
            return;
        }
        let peers: Vec<_> = self.gossip.peers().ids().collect();
        // Any member may have the base that a left-out one needs.
        let has_all_links =
            self.roster.actives().all(|(node, _)| self.gossip.is_linked(&self.state, node));
        let is_hopeless = peers.iter().all(|peer| self.fills_itself(*peer))
            && (!self.strong.standing.left_out || has_all_links);
        if is_hopeless && !peers.is_empty() && self.resync.has_waited_enough(now) {
            return self.join(now, None, output);
        }
        peers.into_iter().for_each(|peer| self.request_handshake(now, peer, output));
    }

    /// Joins the source's copy with this replica's data. Without one, a resync goes on with what is here.
    pub(crate) fn join(&mut self, now: Time, peer: Option<Peer<'_>>, output: &mut Output) {
        let (need, source) = (self.resync.need(), self.gossip.source());
        let left_out = self.strong.standing.left_out.then_some(&self.strong.standing.ledger);
        let Some(plan) = self.resync.plan(&mut self.state, &mut self.gossip, left_out, peer) else {
            return;
        };
        let Plan { removed, taken, orphans, kept, vector, horizon, shrinks } = plan;
        if self.view().has_log() {
            self.strong.log.stop_following(&self.state, &mut self.strong.standing, output);
        }
        self.gossip.close_all(&mut self.state, output);
        self.gossip.drop_exchanges();
        self.gossip.give_up_repair();
        output.append.hold();
        let several = self.state.store().reader().several();
        removed.iter().for_each(|(key, dots)| self.state.remove_cells(key, dots, output));
        for (stamp, dot, cell) in taken {
            self.writer().merge_cells(Write::new(stamp, dot.seq, [cell]), true, output);
        }
        self.state.end_join(
            vector,
            horizon,
            shrinks || need.is_some_and(|it| it.is_resumed),
            output,
        );
        drop(several);
        if !orphans.is_empty() && self.state.keeps_records() {
            self.resync.await_sync(self.state.be_told(output));
            output.append.urgent = true;
        }
        self.strong.orphans.keep_all(&mut self.state, orphans, output);
        if self.strong.standing.rejoin() {
            self.state.record_standing(&self.strong.standing, output);
        }
        output.append.release();
        self.resync.end();
        self.state.counters_mut().rebuilds += u64::from(need.is_none());
        self.roster.forget_past(&self.state, &self.gossip);
        self.collection.forget_reports(&self.roster);
        self.gossip.forget_reports();
        self.folding.restart_pruning(now);
        // What the old origin has reported may no longer hold, and its counts may be orphans. A resync began a new one.
        let origin = self.state.config().origin;
        if need.is_none() || self.state.fold().is_some_and(|it| it.drops(origin)) {
            self.writer().begin_incarnation(0, output);
        }
        if self.roster.active(self.state.config().node) != Some(self.state.config().origin) {
            self.enroll_self(now, output);
        }
        if let Some(claim) = self.expiry.take_over_claim(&self.state, source, need.is_none()) {
            self.writer().make_claim(now, claim, output);
        }
        self.expiry.go_on_claiming(&mut self.state);
        output
            .events
            .push(Event::Rebuilt { kept: usize::try_from(kept.dots()).unwrap_or(usize::MAX) });
        self.handshake_all(now, output);
    }
}
