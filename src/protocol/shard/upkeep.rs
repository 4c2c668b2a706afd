//! Background work: clocks, tombstone collection, expiry, folding and resync.

use super::Shard;
use crate::protocol::lifecycle::expiry::{LogView, claim_cell};
use crate::protocol::lifecycle::folding::{Needed, Step, can_apply};
use crate::protocol::lifecycle::stability::{Collection, CollectionStatus};
use crate::protocol::model::cell::{CellWrite, Content, Key};
use crate::protocol::model::fold::Fold;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::level::LEVEL_0_3;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::clock::Clock;
use crate::protocol::store::claim::{Claim, GRACE};
use crate::protocol::store::deadlines::bound_before;
use crate::protocol::strong::STEP_MILLISECONDS_MIN;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::Captured;
use crate::protocol::wire::event::{Distrust, Event};
use crate::protocol::wire::member::{Greet, Rank, State};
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

    /// Explains an out-of-memory error that an absent member causes, with the command that ends it.
    pub(crate) fn memory_advice(&self) -> Option<String> {
        let waits = self.state.store().tombstones() > 0 || self.expiry.has_ended_keys(&self.state);
        waits.then(|| self.roster.absence_advice(&self.state, &self.gossip)).flatten()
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

    /// Retires members that have been away too long.
    ///
    /// Only where a majority is linked (`roster/majority`): of two sides of a partition that retired
    /// each other, one has to begin anew, and deletions that it has collected meanwhile are lost. So
    /// at the most one side does it by itself; where neither can, a person decides.
    ///
    /// For how long somebody has been away is not recorded: it counts anew after a start, and whichever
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
                self.retire(now, node, output);
            }
        }
    }

    /// Forgets what is ripe for everybody, and claims what can be claimed, if the time has come.
    pub(crate) fn expire(&mut self, now: Time, output: &mut Output) {
        let Some(ended) = self.expiry.begin_step(&mut self.state, &self.gossip, now, output) else {
            return;
        };
        if ended {
            // There may be no deletion that would see to it.
            self.retire_the_lost(now, output);
        }
        self.move_the_log(now, output);
        self.state.make_reportable(output);
        let Some(stable) = self.collection.stable(&self.state, &self.roster) else { return };
        let log = self.log_view(now);
        if let Some(claim) = self.expiry.advance(
            &mut self.state,
            &self.gossip,
            &self.roster,
            (stable, ended),
            &log,
            output,
        ) {
            self.make_claim(now, claim, output);
        }
    }

    pub(crate) fn log_view(&self, now: Time) -> LogView {
        let others = self
            .roster
            .actives()
            .map(|(node, _)| node)
            .filter(|node| *node != self.state.config().node);
        LogView {
            other_voters: self.has_log().then(|| others.filter(|node| self.votes(*node)).collect()),
            wall: self.strong.log.wall(&self.strong.standing),
            rewinds: self
                .strong
                .log
                .clocks_behind_log(&self.state, &self.strong.standing, now)
                .is_some(),
            is_fenced: self.is_fenced(),
        }
    }

    /// Writes what this node claims from now on.
    pub(crate) fn make_claim(&mut self, now: Time, claim: Claim, output: &mut Output) {
        let Some((claim, cell)) = claim_cell(&mut self.state, claim, output) else { return };
        if let Some((stamp, dot)) = self.write_own(now, [cell], output) {
            output.events.push(Event::Claimed { dot });
            self.expiry.note_claim(&mut self.state, now, claim, stamp);
        }
    }

    /// Sees to it that the log's time goes on where nothing is asked of it while keys have ended: else
    /// nothing would be forgotten, and who refuses writes for lack of memory would refuse them for ever.
    pub(crate) fn move_the_log(&mut self, now: Time, output: &mut Output) {
        let wall = self.state.wall();
        let behind = |log: WallTime| {
            self.state.store().first_deadline().is_some_and(|deadline| bound_before(log) < deadline)
        };
        if self.strong.log.wall(&self.strong.standing).is_some_and(behind) {
            self.propose_time(now, wall, output);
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
        if !self.leads_folds() {
            return self.folding.pause(now);
        }
        let ledger = self.strong.ledger();
        let needed = Needed {
            voters: ledger.seats.values().copied().collect(),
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
            Step::Write(cell) => match self.write_own(now, [cell], output) {
                Some((stamp, _)) => self.folding.note_written(&self.state, stamp),
                None => self.folding.give_up(),
            },
            Step::Apply(fold) => self.apply_fold(now, fold, None, output),
        }
    }

    fn leads_folds(&self) -> bool {
        let (own, ledger) = (self.state.config().node, self.strong.ledger());
        // A member that has left is still handing over its writes.
        let has_left = |peer| self.roster.member(peer).is_some_and(|it| it.state == State::Left);
        self.wire_level() >= LEVEL_0_3
            && self.roster.actives().all(|(node, _)| node >= own && self.is_open_to(node))
            && !self.peers().any(|peer| has_left(peer) || self.fills_itself(peer))
            && ledger.opened.as_ref().is_none_or(|it| self.state.vector().spans(&it.base.0))
            && ledger.is_ready(self.state.vector())
            && !(self.state.is_resyncing() || self.roster.is_leaving() || self.has_void_fold())
            && !(self.is_switching()
                || self.is_recovering()
                || self.strong.standing.is_superseded())
    }

    /// Applies a fold, and greets every peer but the one whose handshake is being answered.
    fn apply_fold(&mut self, now: Time, fold: Fold, answered: Option<NodeId>, output: &mut Output) {
        self.state.apply_fold(fold, output);
        self.roster.forget_past(&self.state, &self.gossip);
        self.collection.forget_reports(&self.roster);
        self.folding.prune_anew(now);
        self.gossip.give_up_repair();
        for peer in self.gossip.peers().ids().collect::<Vec<_>>() {
            self.gossip.suspend(&mut self.state, (peer, false), output);
            if Some(peer) != answered {
                self.greet(now, peer, true, output);
            }
        }
    }

    /// Whether strong mode began without the fold that this node has applied.
    pub(crate) fn has_void_fold(&self) -> bool {
        let (Some(fold), Some(opened)) = (self.state.fold(), &self.strong.ledger().opened) else {
            return false;
        };
        fold.terms.epoch < opened.epoch
            && opened.base.0.floor() <= fold.floor().0
            && !opened.base.0.contains(fold.terms.marker)
    }

    /// The part of a handshake that concerns folds. Returns whether the handshake goes on.
    pub(crate) fn meet_fold(
        &mut self,
        now: Time,
        peer: NodeId,
        greet: &mut Greet,
        output: &mut Output,
    ) -> bool {
        let theirs = &greet.digest.0;
        if greet.filling
            || self.state.is_resyncing()
            || theirs.marker() == self.state.vector().marker()
        {
            return true;
        }
        let is_stale = self.state.fold().is_some_and(|it| it.succeeds(theirs));
        // A fold from outside the fence would not be part of the switch's base.
        if is_stale || !self.fence_admits(peer) {
            let is_stale = is_stale && !self.has_void_fold();
            if self.gossip.suspend(&mut self.state, (peer, is_stale), output) || greet.asks {
                self.greet(now, peer, false, output);
            }
            return false;
        }
        let opened = self.strong.ledger().opened.as_ref().map(|it| it.epoch);
        let fold = self.state.store().fold_record(theirs.marker());
        if let Some(fold) =
            fold.filter(|it| Some(it.terms.epoch) >= opened && can_apply(&self.state, it))
        {
            self.apply_fold(now, fold, Some(peer), output);
            greet.asks = true;
        } else if greet.rank.members == Rank::SUCCESSOR {
            self.gossip.close(&mut self.state, peer, output);
            self.resync_for_fold(now, Some((peer, greet.rank.collected)), output);
            return false;
        }
        true
    }

    /// Resyncs under a new origin, as the present one may have been dropped.
    pub(crate) fn resync_for_fold(
        &mut self,
        now: Time,
        donor: Option<(NodeId, u64)>,
        output: &mut Output,
    ) {
        self.state.expose_origin();
        self.rebuild(now, Distrust::Behind, output);
        donor.into_iter().for_each(|(donor, collected)| self.resync.prefer(donor, collected));
    }

    /// Whether this node fills itself anew: reads show only what has come so far.
    pub fn is_filling(&self) -> bool {
        self.state.is_resyncing()
    }

    /// Whether a live peer fills itself anew, as far as it has said so.
    pub fn fills_itself(&self, peer: NodeId) -> bool {
        self.gossip.peers().live(peer).is_some_and(|peer| peer.filling)
    }

    /// Puts away what is here and begins to fill itself, unless it is about to leave.
    pub(crate) fn rebuild(&mut self, now: Time, why: Distrust, output: &mut Output) {
        if self.roster.is_leaving() || !self.resync.admits(now, why) {
            return;
        }
        self.strong.log.stop_following(&self.state, &mut self.strong.standing, output);
        let keeps_origin = self.resync.begin(&mut self.state, now, why);
        self.roster.forget_own_entry();
        // Under its old origin, a new replica would take a slow peer's verdict on its empty state for news.
        // It would resync again, and restamp other members' writes over their later ones.
        let is_new_replica = || {
            self.launched().is_some_and(|launch| launch.is_placed)
                && self.state.store().all().all(|(_, _, cell)| cell.key.is_reserved())
        };
        if !keeps_origin || is_new_replica() {
            self.begin_life(0, output);
        }
        self.resync.empty(&mut self.state, &mut self.gossip, output);
        self.gossip.close_all(&mut self.state, output);
        self.collection = Collection::default();
        output.events.push(Event::Rebuilding { why });
        self.enroll_self(now, output);
        self.greet_all(now, output);
    }

    /// What a node that fills itself does from time to time, instead of a round.
    pub(crate) fn go_on_filling(&mut self, now: Time, output: &mut Output) {
        self.resync.seek_donor(&mut self.state, &mut self.gossip, now, output);
        if let Some(donor) = self.resync.donor() {
            if !self.gossip.is_receiving_from(donor) {
                self.gossip.open_round(&mut self.state, now, donor, output);
            }
            return;
        }
        let peers: Vec<_> = self.gossip.peers().ids().collect();
        let all_fill = peers.iter().all(|peer| self.fills_itself(*peer));
        if all_fill && !peers.is_empty() && self.resync.has_waited_enough(now) {
            return self.finish_alone(now, output);
        }
        peers.into_iter().for_each(|peer| self.ask_greeting(now, peer, output));
    }

    /// Goes on with what this node had, without a donor.
    pub(crate) fn finish_alone(&mut self, now: Time, output: &mut Output) {
        let (lamport, horizon) = (self.state.lamport(), Some(VersionVector::default()));
        let nothing = Captured { vector: VersionVector::default(), lamport, horizon };
        self.finish_filling(now, nothing, output);
    }

    /// Takes over what a donor held when it began to answer, now that all of it has come.
    pub(crate) fn finish_filling(&mut self, now: Time, captured: Captured, output: &mut Output) {
        let Some(horizon) = captured.horizon else { return };
        // A node that has promised to write nothing makes nothing anew before the switch has ended: what it has
        // put away counts or not by what that comes to. Not for long, and not if the switch waits for it.
        if !self.resync.has_waited_enough(now) && self.is_fenced() && !self.is_bereft() {
            return;
        }
        let Some(fill) = self.resync.end(&mut self.state, (&captured.vector, horizon), output)
        else {
            return;
        };
        if self.state.fold().is_some() {
            self.roster.forget_past(&self.state, &self.gossip);
            self.folding.prune_anew(now);
        }
        if let Some(claim) =
            self.expiry.take_over_claim(&self.state, fill.donor(), &captured.vector)
        {
            self.make_claim(now, claim, output);
        }
        let is_last = self.is_surely_bereft();
        self.gossip.close_all(&mut self.state, output);
        let known = (&self.roster, self.strong.ledger(), &captured.vector);
        let mut merge = fill.merge_plan(&self.state, known, |stamp, dot| {
            Orphans::fate(&self.state, &self.strong.standing, stamp, dot, is_last)
        });
        if merge.uncounted > 0 {
            self.state.notify(Notice::Warning(format!(
                "increments that this node made or received while it was cut off are lost for {} counters: the \
                 cluster has folded their writers meanwhile, and adding them could double a count",
                merge.uncounted
            )));
        }
        for write in std::mem::take(&mut merge.stay) {
            self.merge(write, output);
        }
        self.strong.orphans.keep_all(&mut self.state, std::mem::take(&mut merge.orphans), output);
        let (mut kept, mut exhausted) = (0, false);
        let mut rewrites = fill.rewrites(&self.state, merge.again);
        while let Some((of, writes)) =
            rewrites.next(&self.state, self.expiry.judged_at(&self.state, self.state.wall()))
        {
            for cells in writes {
                let keys: Vec<Key> = cells.iter().map(|cell| cell.key.clone()).collect();
                let Some((stamp, dot)) = self.write_own(now, cells, output) else {
                    exhausted = true;
                    continue;
                };
                kept += 1;
                output.events.push(Event::Rewritten { of, stamp, dot, keys });
            }
        }
        for (of, dot, cell) in merge.deleted {
            // What replaced it here has done so again, if it was not a deletion.
            if self.state.store().shows(dot) {
                kept += usize::from(self.delete_anew(now, of, cell, output));
            }
        }
        // What could not be made anew stays in the attic on disk.
        if !exhausted {
            if self.state.keeps_records() {
                output.append.filled();
            }
            if let Some(member) =
                self.roster.entry_after_resync(&self.state, fill.had(), &captured.vector)
            {
                self.enroll(now, self.state.config().node, member, output);
            }
        }
        output.events.push(Event::Rebuilt { kept });
        self.greet_all(now, output);
    }

    /// Deletes a version once more, of which the deletion has been collected; says whether it did.
    pub(crate) fn delete_anew(
        &mut self,
        now: Time,
        of: Stamp,
        cell: CellWrite,
        output: &mut Output,
    ) -> bool {
        let (key, seen) =
            self.state.store().prepare(&cell.key, &cell.field, self.state.config().origin);
        let cell = CellWrite { key: key.clone(), content: Content::Tombstone, seen, ..cell };
        let Some((stamp, dot)) = self.write_own(now, [cell], output) else { return false };
        output.events.push(Event::Redeleted { key, of, stamp, dot });
        true
    }
}
