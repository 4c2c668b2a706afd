//! Background work: clocks, tombstone collection, expiry, folding and the backlog.
//!
//! Collection, expiry and folding must all know which writes every member has. For that the members exchange *reports*,
//! which are their durable version vectors (`lifecycle::stability`). Expiry also needs each member's *watermark*: a
//! replicated cell that says up to which expiry time keys may be purged (`lifecycle::expiry`).

use super::Shard;
use crate::protocol::gossip::Partner;
use crate::protocol::lifecycle::expiry::ClusterView;
use crate::protocol::lifecycle::folding::LeaderAction;
use crate::protocol::lifecycle::folding::LogDependencies;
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
use crate::protocol::strong::CLOCK_JUMP_MILLISECONDS_MIN;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::requests::Requester;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::ledger::Call;

impl Shard {
    /// Records a wall-clock reading. If it is far from the time that the previous reading predicts, the clock has
    /// jumped. Strong mode and the peers are then told of that, and after a jump backwards so is expiry.
    pub(crate) fn on_wall_time(&mut self, now: Time, wall: WallTime, output: &mut Output) {
        let expected = self.state.wall();
        self.state.set_wall(now, wall);
        // A time of zero means that there was no reading yet.
        if expected > WallTime(0) && expected.0.abs_diff(wall.0) > CLOCK_JUMP_MILLISECONDS_MIN {
            if wall < expected {
                self.expiry.rewind(now, wall);
            }
            self.run_strong(now, StrongInput::ClockSet, output);
            self.report_clock_step(now, output);
        }
    }

    /// Checks the wall time `wall` at which a client's request was made. If the clock was set or the machine has slept,
    /// the shard would otherwise learn of that only at its next wake-up, after it has handled the request.
    ///
    /// `wall` is recorded as a new clock reading in two cases:
    /// - It is more than `GRACE` behind the last reading. A smaller difference may just mean that the request was
    ///   queued.
    /// - It is ahead of the shard's time, and this replica does not execute requests locally, as in strong mode.
    pub(crate) fn check_request_time(&mut self, now: Time, wall: WallTime, output: &mut Output) {
        let millis_behind = self.state.last_wall_reading().0.saturating_sub(wall.0);
        // The range starts at 1, because a shard's time of zero means that there was no reading yet.
        let is_ahead = || !self.is_local() && (WallTime(1)..wall).contains(&self.state.wall());
        if wall > WallTime(0) && (millis_behind > GRACE.as_millis() as u64 || is_ahead()) {
            self.on_wall_time(now, wall, output);
        }
    }

    /// Stamps client writes with `clock` from now on.
    pub(crate) fn use_clock(&mut self, clock: Clock) {
        self.state.use_clock(clock);
        self.update_hybrid_clock(self.state.now());
    }

    /// Updates a hybrid clock from this node's wall clock and those that the members have last reported. A Lamport
    /// clock needs no update.
    pub(crate) fn update_hybrid_clock(&mut self, now: Time) {
        if self.state.clock() == Clock::Lamport || self.state.wall() == WallTime(0) {
            return;
        }
        let own_wall = self.state.wall();
        // A reading that came over a slow link looks older than the peer's clock really is, because of its time in
        // transit. So a reading that is behind this node's clock is moved towards it, by at most half the `slack`. The
        // slack is the part of the slowest link's round trip above 250 ms.
        let correction_max_millis = self.gossip.peers().slack.times(1, now).as_millis() as u64 / 2;
        let readings = self
            .roster
            .active_members()
            .filter_map(|(node, _)| self.strong.log().clock_of(now, node));
        let others = readings
            .map(|reading| {
                own_wall.clamp(reading, WallTime(reading.0.saturating_add(correction_max_millis)))
            })
            .collect();
        self.state.update_hybrid(now, others);
    }

    /// Runs whenever gossip has picked a `partner` for a round. Exchanges reports with that peer, and repeats
    /// handshakes that were lost.
    pub(super) fn maintain_links(&mut self, now: Time, partner: Partner, output: &mut Output) {
        let Self { collection, state, gossip, roster, expiry, .. } = self;
        if partner.has_round {
            let expiry_waits = expiry.awaits_reports(state);
            collection.exchange_reports(state, gossip, roster, partner.peer, expiry_waits, output);
        }
        // The hybrid clock may take this node's clock for skewed only because the readings of the peers' clocks are
        // old. A handshake brings a new reading.
        if partner.needs_handshake
            || state.is_clock_skewed()
            || self.needs_clock_of(now, partner.peer)
        {
            self.exchange_handshakes(now, partner.peer, output);
        }
        if self.state.config().roster {
            // Also retry the other peers whose links do not yet carry writes in both directions.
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

    /// If collection is due, collects the next few of the tombstones that all members have. Before each pass over the
    /// tombstones, it retires the members that are absent for too long.
    pub(crate) fn collect_tombstones(&mut self, now: Time, output: &mut Output) {
        if !self.collection.begin_slice(&self.state, now) {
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

    /// Retires the members that have been absent too long, or whose absence keeps this node from freeing memory that it
    /// needs. Also gives up the backlog of retired members once it is full.
    ///
    /// This node does either only while it has links to a majority (`lifecycle::roster::majority`), so that at most one
    /// side of a partition acts automatically.
    ///
    /// Each member times an absence by itself, in memory, and so starts again from zero after a restart. The first
    /// member whose timer runs out retires the absent one for the whole cluster.
    pub(crate) fn retire_absent_members(&mut self, now: Time, output: &mut Output) {
        let has_majority = self.roster.is_linked_to_majority(&self.state, &self.gossip, &[]);
        let others = self.roster.active_members().map(|(node, _)| node);
        let others: Vec<_> = others.filter(|node| *node != self.state.config().node).collect();
        for node in others {
            if self.gossip.peers().live(node).is_some() {
                self.roster.on_link_up(node);
                continue;
            }
            let Some(absent_since) = self.roster.on_link_down(node, now) else { continue };
            let absence = now.since(absent_since);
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
        // Give up the backlog of all retired members at once if memory is full, or if the clocks were set back. In
        // the latter case this node must lower its expiry watermark. Every member with a backlog would have to take part in
        // that, and a retired one is not there to do so.
        let must_drop_all = self.state.is_full() || self.expiry.watermarks_are_ahead(&self.state);
        for node in self.backlog.advance(&self.state, &self.roster, must_drop_all) {
            if let Some(member) = self.roster.member(node).filter(|_| has_majority).cloned() {
                // Write the member's roster entry again, now without a backlog.
                let has_backlog = false;
                self.write_roster_entry(now, node, member, has_backlog, output);
                self.state.notify(Notice::Warning(format!(
                    "the backlog is full (--backlog-size): forgetting deleted and expired keys that were kept for {}. \
                     It can still return, with its own writes",
                    self.roster.describe_member(node)
                )));
            }
        }
    }

    /// If an expiry check is due, purges the expired keys that all members have agreed to purge, and advances this
    /// node's expiry watermark.
    pub(crate) fn expire(&mut self, now: Time, output: &mut Output) {
        let Some(has_expired_keys) =
            self.expiry.begin_check(&mut self.state, &self.gossip, now, output)
        else {
            return;
        };
        if has_expired_keys {
            // An absent member blocks purging until it is retired. `collect_tombstones` retires members too, but does
            // not run unless there are tombstones.
            self.retire_absent_members(now, output);
        }
        // In strong mode a key can be purged only once the log's clock has passed its expiry time, and that clock
        // advances only with new entries. In an idle cluster it stands still, so a node that is out of memory would
        // never purge a key. Therefore propose an entry that carries only the time, while the log's clock is behind the
        // earliest expiry time.
        let first_deadline = self.state.store().first_deadline();
        let log_time = self.strong.log().wall(self.strong.hard_state());
        if log_time
            .zip(first_deadline)
            .is_some_and(|(log_time, deadline)| bucket_floor(log_time) < deadline)
            && self.service() == ServiceState::Propose
        {
            self.run_strong(
                now,
                StrongInput::Call(Requester::Internal, Call::time_only(self.state.wall())),
                output,
            );
        }
        self.state.request_durability(output);
        let Some(stable) = self.collection.stable_dots(&self.state, &self.roster) else { return };
        let log = self.log_view(now);
        let cluster = ClusterView { gossip: &self.gossip, roster: &self.roster, log: &log };
        if let Some(watermark) =
            self.expiry.advance(&mut self.state, cluster, stable, has_expired_keys, output)
        {
            self.writer().write_watermark(now, watermark, output);
        }
    }

    /// Does the background work of folding. Every node continues to remove the last fold's dropped origins from its
    /// cells (`prune`). If a check is due, the member that leads folds also takes the next step of a new one.
    pub(crate) fn advance_fold(&mut self, now: Time, output: &mut Output) {
        self.folding.prune(&mut self.state, now);
        if !self.folding.begin_check(now) {
            return;
        }
        if self.state.may(Duty::Membership) {
            self.retire_absent_members(now, output);
        }
        if !self.may_lead_fold() {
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
        match stable.map_or(LeaderAction::Wait, |stable| {
            folding.advance(state, roster, &log_dependencies, &stable)
        }) {
            LeaderAction::Wait => {
                // The next step needs all members to have the previous step's writes, so ask for their reports.
                let fold_waits = true;
                for peer in gossip.peers().ids().collect::<Vec<_>>() {
                    collection.exchange_reports(state, gossip, roster, peer, fold_waits, output);
                }
            }
            LeaderAction::Write(cell) => match self.writer().write_internal(now, [cell], output) {
                Some((stamp, _)) => self.folding.record_written(&self.state, stamp),
                None => self.folding.give_up(),
            },
            LeaderAction::Apply(fold) => self.apply_fold(now, fold, None, output),
        }
    }

    /// Applies a fold. Replicas exchange writes only while they have the same fold, so this suspends gossip with every
    /// peer, and sends it a handshake from which it learns of the fold. `answered_peer` gets none here, because the
    /// caller is about to answer that peer's own handshake.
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
            let has_peer_missed_fold = false;
            self.gossip.suspend(&mut self.state, peer, has_peer_missed_fold, output);
            if Some(peer) != answered_peer {
                self.exchange_handshakes(now, peer, output);
            }
        }
    }
}
