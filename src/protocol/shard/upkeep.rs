//! Background work: clocks, tombstone collection, expiry, folding and the backlog.
//!
//! An *expiry claim* is a member's replicated statement of the times up to which expired keys may be purged
//! (`lifecycle::expiry`). A *report* is a member's version vector, which shows the writes that all members hold
//! (`lifecycle::stability`).

use super::Shard;
use crate::protocol::gossip::Partner;
use crate::protocol::lifecycle::expiry::ClusterView;
use crate::protocol::lifecycle::folding::LogDependencies;
use crate::protocol::lifecycle::folding::Step;
use crate::protocol::lifecycle::stability::{Collection, CollectionStatus};
use crate::protocol::model::fold::Fold;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::clock::Clock;
use crate::protocol::store::claim::GRACE;
use crate::protocol::store::deadlines::bucket_floor;
use crate::protocol::strong::STEP_MILLISECONDS_MIN;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::requests::Requester;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::notice::Notice;

impl Shard {
    /// Records a wall-clock reading, and reacts if the clock has jumped.
    pub(crate) fn on_wall_time(&mut self, now: Time, wall: WallTime, output: &mut Output) {
        let expected = self.state.wall();
        self.state.set_wall(now, wall);
        // A time of zero means that there was no reading yet.
        if expected > WallTime(0) && expected.0.abs_diff(wall.0) > STEP_MILLISECONDS_MIN {
            if wall < expected {
                self.expiry.rewind(now, wall);
            }
            self.run_strong(now, StrongInput::ClockSet, output);
        }
    }

    /// Uses a request's timestamp to detect that the clock was set or the machine has slept, which the next wake-up
    /// would show too late. A timestamp up to `GRACE` in the past is ignored, because the request may have been queued.
    /// A timestamp in the future is adopted, except while this replica executes requests on its own copy.
    pub(crate) fn check_time(&mut self, now: Time, wall: WallTime, output: &mut Output) {
        let millis_behind = self.state.last_wall_reading().0.saturating_sub(wall.0);
        let is_ahead = || !self.is_local() && (WallTime(1)..wall).contains(&self.state.wall());
        if wall > WallTime(0) && (millis_behind > GRACE.as_millis() as u64 || is_ahead()) {
            self.on_wall_time(now, wall, output);
        }
    }

    /// Stamps client writes with `clock` from now on.
    pub fn use_clock(&mut self, clock: Clock) {
        self.state.use_clock(clock);
        self.read_clocks(self.state.now());
    }

    /// Updates a hybrid clock from this node's wall clock and those that the members have last reported. A Lamport
    /// clock needs no update.
    pub(crate) fn read_clocks(&mut self, now: Time) {
        if self.state.clock() == Clock::Lamport || self.state.wall() == WallTime(0) {
            return;
        }
        let own = self.state.wall();
        // A reading that came over a slow link is behind by up to the link's latency, half a round trip. So move each
        // reading towards this node's clock by up to that much.
        let latency_millis = self.gossip.peers().slack.times(1, now).as_millis() as u64 / 2;
        let readings =
            self.roster.actives().filter_map(|(node, _)| self.strong.log().clock_of(now, node));
        let others = readings
            .map(|reading| own.clamp(reading, WallTime(reading.0.saturating_add(latency_millis))))
            .collect();
        self.state.update_hybrid(now, others);
    }

    /// Runs with each round, whose peer is `partner`. Exchanges reports for tombstone collection, and repeats
    /// handshakes that were lost.
    pub(super) fn maintain_links(&mut self, now: Time, partner: Partner, output: &mut Output) {
        let Self { collection, state, gossip, roster, expiry, .. } = self;
        if partner.has_round {
            let expiry_waits = expiry.awaits_reports(state);
            collection.exchange_reports(state, gossip, roster, partner.peer, expiry_waits, output);
        }
        // A clock may look skewed only because its readings are old, and a handshake renews them.
        if partner.needs_handshake || state.is_clock_skewed() {
            self.exchange_handshakes(now, partner.peer, output);
        }
        if self.state.config().roster {
            // `peers_due_for_handshake` lists the peers whose links are not open both ways.
            for peer in self.gossip.peers_due_for_handshake(&self.state, now) {
                self.exchange_handshakes(now, peer, output);
            }
        }
    }

    /// Returns the dots up to which tombstones have been collected.
    pub fn horizon(&self) -> &VersionVector {
        self.state.horizon()
    }

    /// Returns the progress of tombstone collection.
    pub fn collection(&self) -> CollectionStatus {
        self.collection.status(
            &self.state,
            &self.gossip,
            &self.roster,
            self.expiry.has_expired_keys(&self.state),
        )
    }

    /// Collects the tombstones that all members hold, if a collection step is due.
    pub(crate) fn collect_tombstones(&mut self, now: Time, output: &mut Output) {
        if !self.collection.begin_step(&self.state, now) {
            return;
        }
        if !self.collection.is_scanning() {
            self.retire_absent_members(now, output);
        }
        let Self { collection, state, gossip, roster, .. } = self;
        collection.collect_slice(state, gossip, roster, now, output);
        if Collection::is_urgent(state) {
            // Under memory pressure, do not wait for rounds to bring the reports.
            let expiry_waits = false;
            for peer in gossip.peers().ids().collect::<Vec<_>>() {
                collection.exchange_reports(state, gossip, roster, peer, expiry_waits, output);
            }
        }
    }

    /// Retires members that have been absent too long or that hold up freeing memory, and drops the backlog of retired
    /// ones once it is full.
    ///
    /// Both need links to a majority (`lifecycle::roster::majority`), so that at most one side of a partition acts
    /// automatically.
    ///
    /// The length of an absence is not persisted, so a restart resets it. The first member whose timer runs out retires
    /// the absent one for the whole cluster.
    pub(crate) fn retire_absent_members(&mut self, now: Time, output: &mut Output) {
        let has_majority = self.roster.is_linked_to_majority(&self.state, &self.gossip, &[]);
        let others = self.roster.actives().map(|(node, _)| node);
        let others: Vec<_> = others.filter(|node| *node != self.state.config().node).collect();
        for node in others {
            if self.gossip.peers().live(node).is_some() {
                self.roster.on_link_up(node);
                continue;
            }
            let Some(since) = self.roster.on_link_down(node, now) else { continue };
            let absence = now.since(since);
            if has_majority
                && (absence >= self.state.config().retire_after
                    || self.collection.should_retire_for_memory(
                        &mut self.state,
                        &self.roster,
                        node,
                        absence,
                    ))
            {
                let may_return = true;
                self.retire(now, node, may_return, output);
            }
        }
        // Drop all backlogs if memory is full, or if the clocks were set back. In the latter case this node must lower
        // its expiry claim, which would have to wait for every retired member that has a backlog.
        let must_drop_all = self.state.is_full() || self.expiry.claim_is_ahead(&self.state);
        for node in self.backlog.step(&self.state, &self.roster, must_drop_all) {
            if let Some(member) = self.roster.member(node).filter(|_| has_majority).cloned() {
                let has_backlog = false;
                self.enroll(now, node, member, has_backlog, output);
                self.state.notify(Notice::Warning(format!(
                    "the backlog is full (--backlog-size): forgetting deleted and expired keys that were kept for {}. \
                     It can still return, with its own writes",
                    self.roster.describe_member(node)
                )));
            }
        }
    }

    /// If an expiry step is due, purges the keys that all members agree are purgeable, and advances this node's expiry
    /// claim.
    pub(crate) fn expire(&mut self, now: Time, output: &mut Output) {
        let Some(has_expired_keys) =
            self.expiry.begin_step(&mut self.state, &self.gossip, now, output)
        else {
            return;
        };
        if has_expired_keys {
            // Without tombstones, `collect_tombstones` would not retire the absent members that hold up purging.
            self.retire_absent_members(now, output);
        }
        // The log's clock advances only with its entries, and no key is purgeable beyond that clock. So propose an
        // empty entry until it has passed the first expiry time. Otherwise an idle node that is out of memory would
        // never purge a key.
        let first_deadline = self.state.store().first_deadline();
        let log_time = self.strong.log().wall(self.strong.hard_state());
        if log_time
            .zip(first_deadline)
            .is_some_and(|(log_time, deadline)| bucket_floor(log_time) < deadline)
            && self.service() == ServiceState::Propose
        {
            self.run_strong(
                now,
                StrongInput::Call(Requester::Internal, Call::tick(self.state.wall())),
                output,
            );
        }
        self.state.request_durability(output);
        let Some(stable) = self.collection.stable_dots(&self.state, &self.roster) else { return };
        let log = self.log_view(now);
        let cluster = ClusterView { gossip: &self.gossip, roster: &self.roster, log: &log };
        if let Some(claim) =
            self.expiry.advance(&mut self.state, cluster, stable, has_expired_keys, output)
        {
            self.writer().write_watermark(now, claim, output);
        }
    }

    /// Continues pruning after the last fold. If a check is due and this node is the leader, also takes the next step
    /// of a new fold.
    pub(crate) fn advance_fold(&mut self, now: Time, output: &mut Output) {
        self.folding.prune(&mut self.state, now);
        if !self.folding.begin_step(now) {
            return;
        }
        if self.state.may(Duty::Membership) {
            self.retire_absent_members(now, output);
        }
        if !self.leads_folds() {
            return self.folding.pause(now);
        }
        let ledger = self.ledger();
        let log_dependencies = LogDependencies {
            voters: ledger.voter_set.values().copied().collect(),
            log_origin: ledger.opened.as_ref().map(|it| it.origin),
        };
        let Self { folding, collection, state, gossip, roster, .. } = self;
        if !folding.ensure_attempt(state, roster, &log_dependencies) {
            return;
        }
        state.request_durability(output);
        let stable = collection.stable_dots(state, roster);
        match stable
            .map_or(Step::Wait, |stable| folding.advance(state, roster, &log_dependencies, &stable))
        {
            Step::Wait => {
                let fold_waits = true;
                for peer in gossip.peers().ids().collect::<Vec<_>>() {
                    collection.exchange_reports(state, gossip, roster, peer, fold_waits, output);
                }
            }
            Step::Write(cell) => match self.writer().write_internal(now, [cell], output) {
                Some((stamp, _)) => self.folding.record_written(&self.state, stamp),
                None => self.folding.give_up(),
            },
            Step::Apply(fold) => self.apply_fold(now, fold, None, output),
        }
    }

    /// Applies a fold, and suspends all links until the peers have it too. Sends a handshake to every peer except
    /// `answered_peer`, whose own handshake the caller is answering.
    pub(super) fn apply_fold(
        &mut self,
        now: Time,
        fold: Fold,
        answered_peer: Option<NodeId>,
        output: &mut Output,
    ) {
        self.state.apply_fold(fold, output);
        self.roster.forget_past(&self.state, &self.gossip);
        self.collection.forget_reports(&self.roster);
        self.folding.restart_pruning(now);
        self.gossip.give_up_repair();
        for peer in self.gossip.peers().ids().collect::<Vec<_>>() {
            let is_peer_stale = false;
            self.gossip.suspend(&mut self.state, peer, is_peer_stale, output);
            if Some(peer) != answered_peer {
                self.exchange_handshakes(now, peer, output);
            }
        }
    }
}
