//! Recovery after the majority is lost, on the operator's request (compare etcd's
//! `--force-new-cluster`).
//!
//! 1. The node that is asked, the *coordinator*, starts a new generation. It and the peers that it reaches are the
//!    *survivors*. Each of them drops the old log, and delays its clients' requests.
//! 2. The coordinator fetches the other survivors' writes, so it does not matter which survivor was asked.
//! 3. It retires the members that are not linked to it in the new generation, and starts a new log as the only voter.
//!    Voters are then added as in any cluster.
//!
//! Steps 1 and 3 are journalled, so the recovery continues after a restart. Between them, the hard state has a
//! `Merging` with the coordinator and the survivors. If the coordinator is lost, the operator asks another survivor.
//! Log entries that no survivor had applied are lost.
//!
//! A member that was left behind is *superseded* once it learns of the new generation. A peer of another generation is
//! *foreign*.

use std::time::Duration;

use super::{Generations, Relation};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::context::{Context, FollowUp, View};
use crate::protocol::strong::event::Effect;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::lineage::{Lineage, Merging};

/// How long the coordinator waits for a survivor that does not answer: long enough for a restart.
const SURVIVOR_TIMEOUT: Duration = Duration::from_secs(10);

/// The parameters of a quorum-loss recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecoveryPlan {
    pub(crate) generation: u32,
    pub(crate) mode: Mode,
    /// The nodes that continue, this one included.
    pub(crate) survivors: Vec<NodeId>,
    /// The members and voters that do not continue.
    pub(crate) left_behind: Vec<NodeId>,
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

/// Returns the epoch in which a new generation begins. It is an eventual epoch that is later than `epoch`, and than any
/// epoch that a switch begun in `epoch` could have reached.
pub(super) fn epoch_after(epoch: Epoch) -> Epoch {
    // An aborted switch advances the epoch by 2. Clearing the lowest bit makes the result even, and so eventual.
    Epoch(epoch.0.saturating_add(4) & !1)
}

impl Generations {
    /// Plans a recovery that ends in `requested_mode`. Without one, it ends in the mode of an interrupted recovery, or
    /// else in `current_mode`.
    ///
    /// It is refused while the cluster still has a majority, unless `is_forced` is set, or this node takes over a
    /// recovery whose coordinator is gone.
    pub(crate) fn plan_recovery(
        &self,
        view: View<'_>,
        requested_mode: Option<Mode>,
        current_mode: Mode,
        is_forced: bool,
    ) -> Result<RecoveryPlan, RecoveryRefused> {
        let survivors: Vec<_> =
            [view.state.config().node].into_iter().chain(self.non_foreign_peers(view)).collect();
        let recovery = view.hard_state.lineage.merging.as_ref();
        let lacks_handshake = |peer| !self.peers.contains_key(&peer);
        let serves_other_generation = |peer| {
            self.is_foreign(peer)
                && self.peers.get(&peer).is_some_and(|peer_state| !peer_state.is_superseded)
        };
        let can_resync_us =
            |peer| view.state.integrity().is_resyncing() && !view.is_peer_resyncing(peer);
        if view.roster.is_leaving() {
            return Err(RecoveryRefused::Leaving);
        } else if view.hard_state.is_superseded()
            && view.gossip.peers().ids().any(serves_other_generation)
        {
            return Err(RecoveryRefused::Superseded);
        } else if recovery.is_some_and(|it| survivors.contains(&it.coordinator)) {
            return Err(RecoveryRefused::Underway);
        } else if self
            .non_foreign_peers(view)
            .any(|peer| lacks_handshake(peer) || can_resync_us(peer))
        {
            return Err(RecoveryRefused::Syncing);
        } else if recovery.is_none() && !is_forced && self.has_working_majority(view) {
            return Err(RecoveryRefused::HasQuorum);
        }
        let mut left_behind = view.members_without(&survivors);
        left_behind.extend(
            view.hard_state.ledger.voter_set.values().filter(|node| !survivors.contains(node)),
        );
        left_behind.sort_unstable();
        left_behind.dedup();
        let mode = requested_mode.or(recovery.map(|it| it.mode)).unwrap_or(current_mode);
        Ok(RecoveryPlan {
            generation: view.generation().saturating_add(1),
            mode,
            survivors,
            left_behind,
        })
    }

    /// Whether a majority of the voters is reachable and able to vote. If the cluster has no voters yet, it counts the
    /// members instead.
    pub(crate) fn has_working_majority(&self, view: View<'_>) -> bool {
        let is_up = |node: NodeId| {
            node == view.state.config().node || self.non_foreign_peers(view).any(|it| it == node)
        };
        if !view.hard_state.has_group() {
            return view.tally(is_up).missing() == 0 && !view.hard_state.is_superseded();
        }
        // A voter that has lost its records is up, but cannot vote.
        let can_vote = |(voter, node): &(&Voter, &NodeId)| {
            let peer_state = self.peers.get(node);
            let lost_voter_ids =
                [view.lost_voter_id(), peer_state.and_then(|peer_state| peer_state.lost_voter_id)];
            is_up(**node) && !lost_voter_ids.contains(&Some(**voter))
        };
        let ledger = &view.hard_state.ledger;
        view.has_quorum() && ledger.voter_set.iter().filter(can_vote).count() >= ledger.majority()
    }

    /// Whether this node or a peer is still listed as a voter, but has lost that voter's consensus records.
    pub(crate) fn knows_lost_voter_ids(&self, view: View<'_>) -> bool {
        let mut lost =
            self.peers.values().filter_map(|it| it.lost_voter_id).chain(view.lost_voter_id());
        lost.any(|voter| view.hard_state.ledger.voter_set.contains_key(&voter))
    }

    /// Creates the new generation for `plan`, and the `Merging` that names this node as the coordinator.
    pub(crate) fn fork(&self, cx: &mut Context<'_>, plan: &RecoveryPlan) -> Lineage {
        let survivor_states = plan.survivors.iter().filter_map(|node| self.peers.get(node));
        let latest_epoch =
            survivor_states.map(|peer_state| peer_state.epoch).fold(cx.state.epoch(), Epoch::max);
        // The ledger's target number of voters is 0 if the cluster has never had any.
        let voter_target = match cx.hard_state.ledger.wanted {
            0 => u32::try_from(cx.state.config().voters).unwrap_or(u32::MAX),
            voter_target => voter_target,
        };
        let (coordinator, survivors) = (cx.state.config().node, plan.survivors.clone());
        let recovery = Merging { coordinator, survivors, mode: plan.mode, wanted: voter_target };
        let old = &cx.hard_state.lineage.generation;
        let generation =
            old.recovered(cx.state.rng().u64(..), epoch_after(latest_epoch), cx.state.vector());
        Lineage::new(generation, Some(recovery))
    }

    /// Step 1: drops the old log's ledger and enters the epoch of the new generation.
    pub(crate) fn reset_ledger(&mut self, cx: &mut Context<'_>, voter_target: u32) {
        self.fetching_since = None;
        cx.log.poll_now(cx.now);
        let epoch = cx.hard_state.begin_generation(voter_target);
        cx.state.begin_epoch(epoch);
    }

    /// Step 2, at the coordinator: fetches the survivors' writes. Returns the mode to continue in, once this node has
    /// all of them.
    ///
    /// It does not wait for a survivor that is resyncing. For one that has no link, or has not sent its version vector
    /// in a handshake, it waits at most `SURVIVOR_TIMEOUT`.
    pub(crate) fn merge_survivors(&mut self, cx: &mut Context<'_>) -> Option<Mode> {
        let recovery = cx.hard_state.lineage.merging.clone();
        let recovery = recovery.filter(|it| it.coordinator == cx.state.config().node)?;
        let since = *self.fetching_since.get_or_insert(cx.now);
        let (mut silent_survivors, mut survivors_ahead) = (Vec::new(), Vec::new());
        for node in
            recovery.survivors.iter().copied().filter(|node| *node != cx.state.config().node)
        {
            let peer_state = cx.gossip.peers().live(node).and(self.peers.get(&node));
            match peer_state.and_then(|peer_state| peer_state.vector.as_ref()) {
                None => silent_survivors.push(node),
                Some(vector) if cx.view().is_peer_resyncing(node) || cx.state.has_all(vector) => {}
                Some(_) => survivors_ahead.push(node),
            }
        }
        silent_survivors
            .iter()
            .chain(&survivors_ahead)
            .for_each(|node| cx.emit(Effect::RequestHandshake(*node)));
        if !cx.state.may(Duty::Consensus) {
            return None;
        }
        let is_done = survivors_ahead.is_empty()
            && (silent_survivors.is_empty() || cx.now.since(since) >= SURVIVOR_TIMEOUT);
        cx.defer(FollowUp::Fetch(survivors_ahead));
        is_done.then_some(recovery.mode)
    }

    /// The members that step 3 retires: those that have no link, or are not in this generation.
    pub(crate) fn members_to_retire(&self, view: View<'_>) -> Vec<NodeId> {
        let mut members = view.members_without(&[view.state.config().node]);
        members.retain(|node| {
            let peer_state = view.gossip.peers().live(*node).and(self.peers.get(node));
            peer_state.is_none_or(|peer_state| peer_state.relation != Relation::Same)
        });
        members
    }
}
