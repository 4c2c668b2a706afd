//! Enters a new generation, either by a quorum-loss recovery on this node or on the handshake of a peer that is in that
//! generation already.
//!
//! The node on which the operator runs the recovery is its *coordinator*, and the nodes that continue are the
//! *survivors*. A recovery has three steps:
//!
//! 1. Each survivor leaves the old log and stops taking writes (`join_generation`, then `enter_generation`).
//! 2. The coordinator fetches and merges the survivors' data (`poll_recovery`).
//! 3. The coordinator retires the other members and begins a new log (`poll_recovery`, then `begin_recovered_log`).
//!
//! Steps 1 and 3 take two functions each, because the shard may have to carry out effects in between. The first
//! function then queues `Effect::Resume` behind those effects, and that calls the second. All journal records from
//! `begin_unit` in the first function to `end_unit` in the second become durable together, so a crash cannot leave
//! either step half done.

use super::InputHandler;
use crate::protocol::command::flush;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::control::Control;
use crate::protocol::strong::event::{Effect, RecoveryStep, Sender};
use crate::protocol::strong::history::{GroupAction, History, Relation};
use crate::protocol::strong::voters;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::lineage::Lineage;
use crate::protocol::wire::member::Handshake;
use crate::protocol::wire::strong_message::StrongEvent;

impl InputHandler<'_> {
    /// Compares this node's generation and voter group with those in a peer's handshake. As a result, this node may:
    ///
    /// - move to the peer's generation;
    /// - learn that it is *superseded*, which means that its cluster was recovered without it;
    /// - report a *split*: both are in one generation, but each has its own voter group, and neither can adopt the
    ///   other's.
    pub(super) fn on_peer_generation(
        &mut self,
        Sender { peer, epoch, .. }: Sender,
        handshake: &Handshake,
    ) {
        // The peer's view of the voters and of its generation.
        let group_info = handshake.group_info.as_deref();
        let (ours, theirs) = History::pair(self.view(), peer, handshake);
        let (mut relation, superseded_by) =
            (ours.compare_generations(&theirs), ours.superseded_by(&theirs));
        if relation == Relation::AdoptPeerGeneration {
            let their_lineage =
                group_info.map(|group_info| group_info.lineage.clone()).unwrap_or_default();
            self.join_generation(Lineage::new(their_lineage.generation, their_lineage.merging));
            relation = Relation::Same;
        } else if let Some(successor) = superseded_by.filter(|_| !self.hard_state.is_superseded()) {
            self.hard_state.mark_superseded(successor);
            self.announce_hard_state();
        }
        // Compare again, because this node's history may have just changed.
        let (ours, theirs) = History::pair(self.view(), peer, handshake);
        if relation == Relation::Same
            && ours.compare_voter_groups(&theirs, self.state.epoch())
                == Some(GroupAction::StaySeparate)
        {
            relation = Relation::Split;
            if !self.control.generations.is_foreign(peer) {
                let (ours, theirs) = (ours.voters(), theirs.voters());
                // This split is new, so report it. It counts as a quarantine.
                self.output.emit_strong(StrongEvent::SeparateCluster { peer, ours, theirs });
                self.state.counters_mut().quarantined += 1;
                // The peer may have seen only an earlier handshake. Send another, so that both sides know of the split.
                self.effects.push(Effect::Handshake(peer));
            }
        }
        if relation == Relation::Same
            && group_info.is_some_and(|group_info| group_info.ledger.is_some())
        {
            // The peer already has this generation's log, which only step 3 begins. So any recovery has finished.
            self.with_control(Control::end_recovery);
        }
        self.with_control(|control, cx| {
            control.generations.on_handshake(cx, peer, epoch, handshake, relation)
        });
    }

    /// Moves this node to the generation in `lineage`. While the recovery that created that generation is still
    /// running, `lineage.merging` describes it: its coordinator, its survivors, and the target number of voters
    /// (`wanted`). In that case this begins step 1: the node leaves the old log.
    pub(super) fn join_generation(&mut self, lineage: Lineage) {
        self.with_control(|control, cx| control.generations.move_to_generation(cx, lineage));
        let Some(recovery) = self.hard_state.lineage.merging.clone() else {
            return self.announce_hard_state();
        };
        self.output.append.begin_unit();
        self.with_control(|control, cx| control.reset(cx, recovery.wanted));
        if recovery.coordinator != self.state.config().node {
            return self.enter_generation();
        }
        // A damaged or resyncing node normally waits for a peer's full copy, but a coordinator may have no such peer
        // left. It therefore ends its resync with only its own data. A damaged coordinator first begins a resync, so
        // that there is one to end.
        if self.state.integrity().is_damaged() {
            self.effects.push(Effect::Resync(Distrust::Asked, None));
        }
        self.effects.extend([
            Effect::FinishResyncWithOwnData,
            Effect::Resume(RecoveryStep::EnterGeneration),
        ]);
    }

    /// Completes step 1: fences this node, so that it takes no writes until the new log begins, and enters the new
    /// generation's first epoch.
    pub(super) fn enter_generation(&mut self) {
        let Lineage { generation, merging: recovery, .. } = self.hard_state.lineage.clone();
        if let Some(recovery) = recovery {
            // The generation begins in an eventual epoch, and the odd epoch after it is strong.
            let next_strong_epoch = Epoch(generation.epoch.0 | 1);
            self.with_control(|_, cx| cx.fence(next_strong_epoch, &recovery.survivors));
            self.enter_epoch(&[]);
        }
        self.announce_hard_state();
        self.output.append.end_unit();
    }

    /// Step 2, at the coordinator: merges the survivors' data. Once that is done, it begins step 3 by retiring the
    /// members that did not survive.
    pub(super) fn poll_recovery(&mut self) {
        let Some(mode) = self.with_control(|control, cx| control.generations.merge_survivors(cx))
        else {
            return;
        };
        self.output.append.begin_unit();
        // An asynchronous flush hides its keys at once, and a sweep deletes them later. If a flush is unfinished,
        // delete its keys now. Otherwise, in eventual mode, the sweep's delete could remove a key that a client has
        // written again.
        let now = self.now;
        for cells in flush::remainder(self.state.store(), self.hard_state.ledger.wall) {
            for slice in cells.chunks(flush::AT_ONCE_MAX) {
                self.with_writer(|writer, output| writer.write_internal(now, slice, output));
            }
        }
        for node in self.control.generations.members_to_retire(self.view()) {
            self.effects.push(Effect::Retire { node, may_return: false });
        }
        self.effects.push(Effect::Resume(RecoveryStep::BeginLog(mode)));
    }

    /// Completes step 3: begins the new log.
    pub(super) fn begin_recovered_log(&mut self, mode: Mode) {
        self.with_control(Control::end_recovery);
        self.with_control(|_, cx| voters::begin_recovered_log(cx, mode));
        self.output.append.end_unit();
    }

    /// Journals the hard state with an immediate sync, and sends a handshake to every peer.
    fn announce_hard_state(&mut self) {
        self.state.record_hard_state(self.hard_state, self.output);
        self.output.append.urgent = true;
        self.effects.push(Effect::HandshakeAll);
    }
}
