//! Enters a new generation, either by a quorum-loss recovery on this node or on the handshake of a peer that is in that
//! generation already.
//!
//! The node that runs the recovery is its *coordinator*, and the nodes that continue are the *survivors*. In step 1
//! each survivor leaves the old log. In step 2 the coordinator merges their data, and in step 3 it begins a new log.
//!
//! A step that needs the shard to carry out an effect is split into two functions, and `Effect::Resume` leads from the
//! first to the second. The first begins a journal *unit* and the second ends it, so their records are atomic.

use super::InputHandler;
use crate::protocol::command::flush;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::control::Control;
use crate::protocol::strong::event::{Effect, RecoveryStep, Remote};
use crate::protocol::strong::history::{GroupAction, History, Relation};
use crate::protocol::strong::voters;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::lineage::Lineage;
use crate::protocol::wire::member::Handshake;
use crate::protocol::wire::strong_message::StrongEvent;

impl InputHandler<'_> {
    /// Compares the histories in a handshake: the generations, and whether the voter groups can merge. As a result,
    /// this node may join the peer's generation, learn that it is superseded, or report a split.
    pub(super) fn on_peer_generation(
        &mut self,
        Remote { peer, epoch, .. }: Remote,
        handshake: &Handshake,
    ) {
        // `knows` is the peer's view of the voters and of its generation.
        let group_info = handshake.knows.as_deref();
        let (ours, theirs) = History::pair(self.view(), peer, handshake);
        let (mut relation, superseded_by) =
            (ours.compare_generations(&theirs), ours.superseded_by(&theirs));
        if relation == Relation::Join {
            let their_lineage =
                group_info.map(|group_info| group_info.lineage.clone()).unwrap_or_default();
            self.join_generation(Lineage::new(their_lineage.generation, their_lineage.merging));
            relation = Relation::Same;
        } else if let Some(successor) = superseded_by.filter(|_| !self.hard_state.is_superseded()) {
            self.hard_state.supersede(successor);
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
                self.output.emit_strong(StrongEvent::Strangers { peer, ours, theirs });
                self.state.counters_mut().quarantined += 1;
                // The peer may have seen only an earlier handshake. Send another, so that both sides know of the split.
                self.effects.push(Effect::Handshake(peer));
            }
        }
        if relation == Relation::Same
            && group_info.is_some_and(|group_info| group_info.ledger.is_some())
        {
            // The peer has a log in this generation, so any recovery has finished.
            self.step(Control::end_merging);
        }
        self.step(|control, cx| {
            control.generations.on_handshake(cx, peer, epoch, handshake, relation)
        });
    }

    /// Moves this node to the generation in `lineage`. If its recovery is still running, this is step 1: the node
    /// leaves the old log.
    pub(super) fn join_generation(&mut self, lineage: Lineage) {
        self.step(|control, cx| control.generations.move_to_generation(cx, lineage));
        let Some(merging) = self.hard_state.lineage.merging.clone() else {
            return self.announce_hard_state();
        };
        self.output.append.begin_unit();
        self.step(|control, cx| control.reset(cx, merging.wanted));
        if merging.coordinator != self.state.config().node {
            return self.enter_generation();
        }
        // A damaged or resyncing coordinator has no peer left to copy from. So it ends the resync with its own data,
        // and a damaged one first begins a resync for that purpose.
        if self.state.integrity().is_damaged() {
            self.effects.push(Effect::Resync(Distrust::Asked, None));
        }
        self.effects.extend([Effect::JoinAlone, Effect::Resume(RecoveryStep::EnterGeneration)]);
    }

    /// The rest of step 1: takes no more writes until the new log begins.
    pub(super) fn enter_generation(&mut self) {
        let Lineage { generation, merging, .. } = self.hard_state.lineage.clone();
        if let Some(merging) = merging {
            // The generation begins in an eventual epoch, and the odd epoch after it is strong.
            let next_strong_epoch = Epoch(generation.epoch.0 | 1);
            self.step(|_, cx| cx.fence(next_strong_epoch, &merging.survivors));
            self.enter_epoch();
        }
        self.announce_hard_state();
        self.output.append.end_unit();
    }

    /// Step 2, at the coordinator: merges the survivors' data. Once that is done, it begins step 3 by retiring the
    /// members that did not survive.
    pub(super) fn poll_recovery(&mut self) {
        let Some(mode) = self.step(|control, cx| control.generations.merge_survivors(cx)) else {
            return;
        };
        self.output.append.begin_unit();
        // Delete the keys of an unfinished flush now. Once clients write again in eventual mode, such a delete could
        // undo a new write to its key.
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

    /// The rest of step 3: begins the new log.
    pub(super) fn begin_recovered_log(&mut self, mode: Mode) {
        self.step(Control::end_merging);
        self.step(|_, cx| voters::begin_recovered_log(cx, mode));
        self.output.append.end_unit();
    }

    /// Journals the hard state urgently, and sends a handshake to every peer.
    fn announce_hard_state(&mut self) {
        self.state.record_hard_state(self.hard_state, self.output);
        self.output.append.urgent = true;
        self.effects.push(Effect::HandshakeAll);
    }
}
