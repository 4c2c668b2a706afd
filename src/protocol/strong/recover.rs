//! Recovery after the majority is lost, on the operator's request (compare etcd's
//! `--force-new-cluster`).
//!
//! 1. The node that is asked, the *coordinator*, starts a new generation and names the peers that it
//!    reaches as *survivors*. Each of them drops the old log and holds client requests.
//! 2. The coordinator fetches whatever any survivor holds, so it does not matter which one was asked.
//! 3. It starts a new log as the only voter and retires all other members. Voters are then added as
//!    in any cluster.
//!
//! Both transitions are recorded, so a restart resumes. If the coordinator is lost, the operator asks
//! another survivor. Log entries that no survivor had applied are lost.

use std::time::Duration;

use super::generation::Relation;
use super::{StrongEvent, Voter};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::lineage::{Lineage, Merging};
use crate::protocol::wire::notice::Notice;

/// How long the coordinator waits for a survivor that does not answer: long enough for a restart.
const SURVIVOR_PATIENCE: Duration = Duration::from_secs(10);

/// What a recovery does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecoveryPlan {
    pub(crate) generation: u32,
    pub(crate) mode: Mode,
    /// The nodes that continue, this one included.
    pub(crate) survivors: Vec<NodeId>,
    /// The members and voters that are left behind.
    pub(crate) lost: Vec<NodeId>,
}

/// Why a recovery does not start. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum RecoveryRefused {
    #[error(
        "the cluster still has a quorum, so there is nothing to recover; `quorumor retire NODE` \
         removes a member that is gone for good"
    )]
    HasQuorum,
    #[error("a recovery is already running; `quorumor status` shows when it has finished")]
    Underway,
    #[error("this node is still connecting to or syncing from a peer; try again shortly")]
    Syncing,
    #[error("this node is leaving the cluster; run the command on another survivor")]
    Leaving,
    #[error(
        "the cluster has already been recovered without this node, and is running. To rejoin, stop this node, \
         move its data directory aside and start it empty. To continue from this node instead, stop the \
         recovered nodes first"
    )]
    Superseded,
}

/// An eventual epoch after `epoch`, and after any that a switch in `epoch` can have led to.
pub(crate) fn epoch_after(epoch: Epoch) -> Epoch {
    Epoch(epoch.0.saturating_add(4) & !1)
}

impl Shard {
    /// What [`Self::recover`] would do now.
    pub(crate) fn plan_recovery(&self, to: Option<Mode>) -> Result<RecoveryPlan, RecoveryRefused> {
        let survivors: Vec<_> = [self.state.config.node].into_iter().chain(self.peers()).collect();
        let merging = self.strong.standing.lineage.merging.as_ref();
        let is_unmet = |peer| !self.strong.voters.generations.peers.contains_key(&peer);
        let is_successor = |peer| {
            self.is_foreign(peer)
                && self
                    .strong
                    .voters
                    .generations
                    .peers
                    .get(&peer)
                    .is_some_and(|it| !it.is_superseded)
        };
        let is_donor = |peer| self.is_filling() && !self.fills_itself(peer);
        if self.roster.is_leaving() {
            return Err(RecoveryRefused::Leaving);
        } else if self.is_superseded() && self.gossip.peers().ids().any(is_successor) {
            return Err(RecoveryRefused::Superseded);
        } else if merging.is_some_and(|it| survivors.contains(&it.coordinator)) {
            return Err(RecoveryRefused::Underway);
        } else if self.peers().any(|peer| is_unmet(peer) || is_donor(peer)) {
            return Err(RecoveryRefused::Syncing);
        } else if merging.is_none() && self.has_working_majority() {
            return Err(RecoveryRefused::HasQuorum);
        }
        let mut lost = self.members_without(&survivors);
        lost.extend(self.strong.ledger().seats.values().filter(|node| !survivors.contains(node)));
        lost.sort_unstable();
        lost.dedup();
        let mode = to.or(merging.map(|it| it.mode)).unwrap_or_else(|| self.mode());
        Ok(RecoveryPlan { generation: self.generation().saturating_add(1), mode, survivors, lost })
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
        let seen =
            plan.survivors.iter().filter_map(|it| self.strong.voters.generations.peers.get(it));
        let latest = seen.map(|seen| seen.epoch).fold(self.state.epoch, Epoch::max);
        let wanted = match self.strong.ledger().wanted {
            0 => u32::try_from(self.state.config.voters).unwrap_or(u32::MAX),
            wanted => wanted,
        };
        let (coordinator, survivors) = (self.state.config.node, plan.survivors.clone());
        let merging = Merging { coordinator, survivors, mode: plan.mode, wanted };
        let old = &self.strong.standing.lineage.generation;
        let generation =
            old.recovered(self.state.rng.u64(..), epoch_after(latest), &self.state.vector);
        self.join_generation(now, Lineage::new(generation, Some(merging)), output);
        self.settle(now, output);
        Ok(plan)
    }

    /// Whether a recovery is still merging the survivors' data.
    pub(crate) fn is_recovering(&self) -> bool {
        self.strong.standing.lineage.merging.is_some()
    }

    /// The node that runs the recovery, if one is running.
    pub(crate) fn recovery_coordinator(&self) -> Option<NodeId> {
        self.strong.standing.lineage.merging.as_ref().map(|it| it.coordinator)
    }

    /// This node's place among the voters, if it has lost that voter's records.
    pub(crate) fn lost_vote(&self) -> Option<Voter> {
        let seat = self.strong.ledger().seat_of(self.state.config.node);
        seat.filter(|seat| Some(*seat) != self.strong.standing.voter)
    }

    /// Whether most voters are reachable and able to vote; without voters, most members.
    pub(crate) fn has_working_majority(&self) -> bool {
        let is_up =
            |node: NodeId| node == self.state.config.node || self.peers().any(|it| it == node);
        if !self.has_group() {
            let members = self.members_without(&[]);
            let up = members.iter().filter(|node| is_up(**node)).count();
            return 2 * up > members.len() && !self.is_superseded();
        }
        let votes = |(voter, node): &(&Voter, &NodeId)| {
            let seen = self.strong.voters.generations.peers.get(node);
            let lost = [self.lost_vote(), seen.and_then(|seen| seen.lost_vote)];
            is_up(**node) && !lost.contains(&Some(**voter))
        };
        let ledger = self.strong.ledger();
        self.has_quorum() && ledger.seats.iter().filter(votes).count() >= ledger.majority()
    }

    /// Step 1, if the generation that this node has just joined is a running recovery.
    pub(crate) fn begin_merging(&mut self, now: Time, output: &mut Output) {
        let lineage = &self.strong.standing.lineage;
        let Some(merging) = lineage.merging.clone() else { return };
        let epoch = lineage.generation.epoch;
        if self.strong.standing.voter.is_some() {
            self.forget_voter(StrongEvent::Unseated, output);
        }
        // A flag that was changed earlier must not undo the mode chosen now.
        self.cancel_requests(now, output);
        let strong = &mut self.strong;
        (strong.voters.founding, strong.voters.succession, strong.voters.seated_at) =
            (None, None, 0);
        strong.log.reset();
        strong.switch.starting.voting.clear();

        strong.voters.generations.merging_since = None;
        strong.log.poll_now(now);
        let standing = &mut strong.standing;
        let (wall, wanted) = (standing.ledger.wall, merging.wanted);
        standing.ledger = Ledger { epoch, wall, wanted, ..Ledger::default() };
        (standing.charter, standing.left_out, standing.fenced) = (None, false, Epoch(0));
        standing.guests.clear();
        self.state.epoch = epoch;
        if merging.coordinator == self.state.config.node {
            // No donor is left for a salvaged or resyncing coordinator: what it has is all there is.
            if self.state.doubted {
                self.rebuild(now, Distrust::Asked, output);
            }
            self.finish_alone(now, output);
        }
        self.be_fenced(Epoch(epoch.0 | 1), &merging.survivors, output);
        self.enter(now, output);
    }

    /// Step 2, at the coordinator.
    pub(crate) fn look_at_recovery(&mut self, now: Time, output: &mut Output) {
        let merging = self.strong.standing.lineage.merging.clone();
        let Some(merging) = merging.filter(|it| it.coordinator == self.state.config.node) else {
            return;
        };
        let since = *self.strong.voters.generations.merging_since.get_or_insert(now);
        let (mut silent, mut ahead) = (Vec::new(), Vec::new());
        for node in merging.survivors.iter().copied().filter(|node| *node != self.state.config.node)
        {
            let seen =
                self.gossip.peers().live(node).and(self.strong.voters.generations.peers.get(&node));
            match seen.and_then(|seen| seen.held.as_ref()) {
                None => silent.push(node),
                Some(held) if self.fills_itself(node) || self.state.vector.covers(held) => {}
                Some(_) => ahead.push(node),
            }
        }
        silent.iter().chain(&ahead).for_each(|node| self.ask_greeting(now, *node, output));
        if self.is_filling() {
            return;
        }
        self.fetch_from(now, &ahead, output);
        if ahead.is_empty() && (silent.is_empty() || now.since(since) >= SURVIVOR_PATIENCE) {
            self.finish_recovery(now, merging.mode, output);
        }
    }

    /// Step 3.
    fn finish_recovery(&mut self, now: Time, mode: Mode, output: &mut Output) {
        let log = Epoch(self.state.epoch.0 | 1);
        let epoch = Epoch(log.0.saturating_add(u32::from(mode == Mode::Eventual)));
        output.append.hold();
        self.end_merging();
        for node in self.members_without(&[self.state.config.node]) {
            let seen =
                self.gossip.peers().live(node).and(self.strong.voters.generations.peers.get(&node));
            if seen.is_none_or(|seen| seen.relation != Relation::Same) {
                self.retire(now, node, output);
            }
        }
        let ledger = &mut self.strong.standing.ledger;
        ledger.wall = ledger.wall.max(self.state.store.bound());
        self.begin_log_alone(now, (log, epoch), output);
        output.append.release();
    }

    /// Notes that the new log exists. The caller records the standing.
    pub(crate) fn end_merging(&mut self) {
        if self.strong.standing.lineage.merging.take().is_some() {
            // The operator has chosen the mode; `--consistency` does not bootstrap another.
            self.strong.switch.wishes.forget_start();
            let number = self.generation();
            self.state
                .notify(Notice::Info(format!("recovery complete: this is generation {number}")));
        }
    }
}
