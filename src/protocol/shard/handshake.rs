//! Decides how to sync with a peer when a link comes up, as when a laptop reconnects. Both replicas send a handshake,
//! and each passes the other's to [`Shard::receive_handshake`]:
//!
//! | The handshake shows that | This replica |
//! |---|---|
//! | the peer has another history (`strong::history`) | exchanges no data with it |
//! | this replica has late writes (`strong::late`) | receives data, but sends none until those writes have merged |
//! | some of its late writes cannot merge | resyncs: it sends no data until it has joined a peer's copy |
//! | this replica is damaged, or has lost writes that it made | resyncs |
//! | this replica ran alone and collected tombstones, and now meets a cluster | resyncs |
//! | the peer's Lamport counter is implausibly high | quarantines the peer |
//! | this replica missed a fold | applies the fold if it can, and otherwise joins the peer's copy |
//! | this node was retired, or its data directory is an old copy | takes a new origin and repeats the handshake |
//! | this replica missed tombstones that the peer has since collected | joins the peer's copy, and serves meanwhile |
//! | none of these applies | starts gossip on the link, and ordinary rounds merge both sides' writes |
//!
//! A replica keeps its data when it takes a new origin. A replica without data resyncs wherever the table says that it
//! joins. [`Shard::join`] applies a join atomically, and `lifecycle::join` decides which cells it keeps.
//!
//! Each node gives each peer a `Clearance`, which says whether it accepts that peer's data, and reports it in the
//! handshake. To open or close a link here means to start or stop gossip on it; the connection stays up. The source is
//! the peer whose full copy this replica fetches.

use super::Shard;
use crate::protocol::lifecycle::folding::can_apply;
use crate::protocol::lifecycle::join::{Peer, Plan};
use crate::protocol::lifecycle::roster::INCARNATION_MAX;
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::cell::{Key, Write};
use crate::protocol::model::digest::Digest;
use crate::protocol::model::fold::{CausalContext, Fold};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::integrity::Integrity;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::stamp::{Epoch, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::event::{Sender, StrongInput};
use crate::protocol::strong::{late, voters};
use crate::protocol::wire::boundary::{Lane, Output};
use crate::protocol::wire::event::{Distrust, Event, ProtocolViolation};
use crate::protocol::wire::member::{Clearance, Handshake, Rank};
use crate::protocol::wire::message::Message;

impl Shard {
    /// Sends a handshake that needs no reply.
    pub(super) fn send_handshake(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        let wants_reply = false;
        self.send_handshake_with(now, peer, wants_reply, output);
    }

    /// Sends a handshake, to which the peer must reply with its own.
    pub(super) fn exchange_handshakes(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        let wants_reply = true;
        self.send_handshake_with(now, peer, wants_reply, output);
    }

    /// Sends a handshake, unless the last join's orphans are not durable yet, or this node was invited and waits for its
    /// first peer (`strong::mode::first_peer`).
    fn send_handshake_with(
        &mut self,
        now: Time,
        peer: NodeId,
        wants_reply: bool,
        output: &mut Output,
    ) {
        if self.resync.is_awaiting_durable()
            || self.pending_referral() == Some(Referral::Invitation)
        {
            return;
        }
        let Some(handshake) =
            self.roster.handshake_for(&self.state, &mut self.gossip, now, peer, wants_reply)
        else {
            return;
        };
        // Add what the peer must know about the consistency mode: this node's view of the voters, whether it
        // serves requests in eventual mode (`direct`), and the mode in which a new cluster should start (`start`).
        let (view, is_local) = (self.view(), self.service() == ServiceState::Local);
        let (group_info, start) =
            (voters::group_info(view, peer), self.strong.switch().announced_start(view));
        let mut handshake =
            Handshake { group_info: Some(group_info), direct: is_local, start, ..handshake };
        if self.state.fold().is_some()
            && self.gossip.peers().live(peer).is_some_and(|link| link.must_adopt_fold)
        {
            // The peer has missed a fold. When two nodes each need the other's copy, the one with the lower `Rank`
            // joins first, and the rank normally depends on the number of members. Report the highest possible number,
            // so that the peer adopts this node's fold whatever its roster says.
            handshake.rank.members = Rank::SUCCESSOR;
        }
        self.state.sender().send(peer, Lane::Push, Message::Handshake(Box::new(handshake)), output);
    }

    /// Exchanges handshakes with all peers.
    pub(crate) fn handshake_all(&mut self, now: Time, output: &mut Output) {
        let peers: Vec<_> = self.gossip.peers().ids().collect();
        peers.into_iter().for_each(|peer| self.exchange_handshakes(now, peer, output));
    }

    /// Asks a peer for a handshake, unless that has just been done.
    pub(crate) fn request_handshake(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        if self.gossip.is_handshake_due(&self.state, now, peer) {
            self.exchange_handshakes(now, peer, output);
        }
    }

    /// Handles a peer's handshake, as the table in the module's documentation describes.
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
            || self.resync.is_awaiting_durable()
        {
            return;
        }
        let from = Sender { peer, origin, epoch };
        self.run_strong(now, StrongInput::PeerGeneration(from, &handshake), output);
        if !self.strong.generations().has_same_history(peer) {
            return self.suspend_other_generation(now, peer, &handshake, output);
        }
        if handshake.yours > self.state.config().incarnation && handshake.yours <= INCARNATION_MAX {
            // The peer knows a later incarnation of this node, so the data directory is an old copy. Peers would reject
            // the current incarnation, so begin one with a higher number than they know.
            self.renew_origin(now, handshake.yours, output);
            return;
        }
        self.run_strong(now, StrongInput::PeerLedger(from, &handshake), output);
        if self.has_forgotten_mode() {
            // The peer is no member of this replica's cluster, so its copy would repair nothing.
            return;
        }
        if handshake.wants_full_copy {
            // The peer is about to join a full copy, which may change its cells. So forget that they differed from
            // ours.
            self.gossip.forget_difference(peer);
        }

        let Some(is_new_incarnation) = self.roster.record_handshake(peer, origin, &handshake)
        else {
            // The handshake is outdated, or there is no room for the peer. Count it as a rejected message.
            self.state.counters_mut().messages_gated += 1;
            if self.roster.is_old_incarnation(peer, handshake.incarnation) {
                self.request_handshake(now, peer, output);
            }
            return;
        };
        self.gossip.record_known_as(peer, &handshake);
        self.record_peer_clock(now, peer, &handshake);
        if !self.adopt_lamport(peer, &handshake, output) {
            return;
        }
        if is_new_incarnation {
            self.gossip.close(&mut self.state, peer, output);
        }
        // Suppose that this node has only ever run alone, and now meets a cluster. No member has the dots whose
        // tombstones this node has collected, so all of them would have to join this node's copy. This node resyncs
        // instead.
        if self.has_unrelated_history(&handshake)
            && self.begin_resync(now, Distrust::Behind, Some(peer), output)
        {
            return self.resync.mark_never_had_peer();
        }
        if handshake.wants_full_copy && self.gossip.full_copy_source() == Some(peer) {
            // This node's source is itself waiting for a full copy, so it cannot send one.
            self.gossip.close(&mut self.state, peer, output);
        }
        if self.reconcile_folds(now, peer, epoch, &mut handshake, output) {
            self.decide_clearance_and_open(now, from, handshake, is_new_incarnation, output);
        }
    }

    /// Stops gossip with a peer of another generation, and answers its handshake if necessary.
    fn suspend_other_generation(
        &mut self,
        now: Time,
        peer: NodeId,
        handshake: &Handshake,
        output: &mut Output,
    ) {
        self.gossip.close(&mut self.state, peer, output);
        self.state.peer_clocks_mut().forget(peer);
        // The peer may have been started from a backup that is older than this cluster's last fold. Only this node can
        // detect that, by comparing the fold with the peer's vector. It then marks the link as stale, so that its reply
        // tells the peer to adopt the fold (`Rank::SUCCESSOR`).
        let has_peer_missed_fold =
            self.state.fold().is_some_and(|it| it.was_missed_by(&handshake.digest.0));
        let has_link_changed =
            self.gossip.suspend(&mut self.state, peer, has_peer_missed_fold, output);
        if has_link_changed || handshake.asks {
            self.send_handshake(now, peer, output);
        }
    }

    /// Raises the Lamport counter to the peer's. If that is implausibly high, quarantines the peer and returns false.
    fn adopt_lamport(&mut self, peer: NodeId, handshake: &Handshake, output: &mut Output) -> bool {
        let (theirs, ours) = (handshake.lamport, self.state.lamport());
        if self.state.is_runaway(theirs) {
            self.gossip.quarantine(
                &mut self.state,
                peer,
                ProtocolViolation::Runaway { theirs, ours },
                output,
            );
            return false;
        }
        self.state.raise_lamport(theirs);
        true
    }

    /// The last stage of a handshake: checks the peer's vector, merges the peer's roster entry, and decides the peer's
    /// clearance. Then acts on the clearance that the peer has given this node, and opens the link.
    fn decide_clearance_and_open(
        &mut self,
        now: Time,
        from: Sender,
        mut handshake: Handshake,
        is_new_incarnation: bool,
        output: &mut Output,
    ) {
        let Sender { peer, origin, epoch } = from;
        let Digest(peer_vector) = &handshake.digest;
        if self.state.validate_peer_vector(peer_vector).is_err() {
            // The peer has dots of this node's origin that this node does not remember writing.
            self.begin_resync(now, Distrust::Amnesia, None, output);
            return;
        }
        // The peer must have every dot whose tombstone this node may have collected (the horizon), because rounds can
        // no longer deliver those deletes. It must also still have every dot that it has reported earlier. Otherwise
        // its clearance is `Behind`, and it has to join a full copy. A node that waits for a full copy itself skips
        // this check.
        let has_required_dots = self.gossip.awaits_full_copy(&self.state, peer)
            || self.collection.is_covered_by(&self.state, peer, origin, peer_vector);
        // Merge the peer's own roster entry, unless the roster shows that this incarnation has ended. The peer must
        // have passed the check above, or be waiting for a full copy.
        if !self.roster.has_ended(peer, handshake.incarnation)
            && (has_required_dots || handshake.wants_full_copy)
            && let Some(entry) = handshake.entry.take()
        {
            self.writer().merge_roster_entry(peer, origin, entry, output);
        }
        self.update_hybrid_clock(now);
        let clearance = self.roster.clearance(peer, origin, &handshake, has_required_dots);
        // Note the peer's vector as the state that this node has to catch up with.
        self.gossip.record_target(&self.state, peer, &handshake, clearance);
        if let Some(has_rewritten_entry) =
            self.act_on_own_clearance(now, peer, epoch, &handshake, output)
        {
            handshake.asks |= has_rewritten_entry;
            let vector = &handshake.digest.0;
            // The two vectors can be compared dot by dot only in the same epoch and after the same fold, which a
            // vector's `marker` identifies.
            let is_comparable =
                epoch == self.state.epoch() && vector.marker() == self.state.vector().marker();
            if self.hard_state().has_late_writes && handshake.shares_writes() && is_comparable {
                self.expire_late_keys(vector, self.state.fold().cloned(), output);
            }
            self.open_link(now, from, &handshake, clearance, is_new_incarnation, output);
            if epoch == self.state.epoch() {
                self.run_strong(now, StrongInput::PeerData(from, &handshake), output);
            }
        }
    }

    /// Deletes the keys that consist of this node's late writes and have expired while it was offline. This must happen
    /// before any of the peer's data is merged, or the expired content and its TTL could mix with a newer key of the
    /// same name.
    fn expire_late_keys(
        &mut self,
        peer_vector: &VersionVector,
        peer_fold: Option<Fold>,
        output: &mut Output,
    ) {
        let (ledger, peer_context) = (
            self.ledger().clone(),
            CausalContext { vector: peer_vector, fold: peer_fold.as_ref() },
        );
        late::delete_expired(&mut self.writer(), &ledger, peer_context, output);
    }

    /// Compares the two replicas' last folds. If the peer's is later, this node applies it or requests a full copy.
    /// While the folds differ, the link carries no gossip. Returns whether to continue processing the handshake.
    fn reconcile_folds(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        handshake: &mut Handshake,
        output: &mut Output,
    ) -> bool {
        let (theirs, ours) = (handshake.digest.0.fold_order(), self.state.vector().fold_order());
        if handshake.wants_full_copy
            || self.gossip.awaits_full_copy(&self.state, peer)
            || theirs == ours
        {
            return true;
        }
        // While this node is fenced for a mode switch, it takes a fold only from a member that takes part in the same
        // switch. Another member's fold would not be among the writes with which the strong epoch starts.
        if theirs > ours && self.fence_allows_writes_from(peer) {
            // A fold from before the last switch to strong mode is not applied directly. It takes a full copy.
            let last_strong_epoch = self.ledger().opened.as_ref().map(|opened| opened.epoch);
            let fold = self.state.store().fold_record(handshake.digest.0.marker());
            if let Some(fold) = fold.filter(|fold| {
                Some(fold.parameters.epoch) >= last_strong_epoch && can_apply(&self.state, fold)
            }) {
                self.apply_fold(now, fold, Some(peer), output);
                handshake.asks = true;
                return true;
            }
            if self.request_full_copy(now, peer, epoch, handshake, output) {
                return false;
            }
        }
        let has_peer_missed_fold = theirs < ours;
        let has_link_changed =
            self.gossip.suspend(&mut self.state, peer, has_peer_missed_fold, output);
        if has_link_changed || handshake.asks {
            self.send_handshake(now, peer, output);
        }
        false
    }

    /// Acts on the clearance that the peer has given this node. Returns whether this node has rewritten its own roster
    /// entry, which the peer then needs in another handshake. Returns `None` if the caller must stop here, because this
    /// node takes a new origin or has requested a full copy.
    fn act_on_own_clearance(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        handshake: &Handshake,
        output: &mut Output,
    ) -> Option<bool> {
        match handshake.clearance_of(self.state.config().origin) {
            // The peer's roster has no entry for this node's origin. Write the entry again if it may have lost to
            // another.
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
                self.renew_origin(now, 0, output);
                None
            }
            // This node has missed tombstones that the peer has collected, so it must join the peer's copy. The peer
            // may likewise have missed tombstones that this node has collected. Then only the one with the lower rank
            // begins.
            Some(Clearance::Behind)
                if !self.gossip.awaits_full_copy(&self.state, peer)
                    && (handshake.digest.0.covers(self.state.horizon())
                        || self.roster.rank(&self.state) < handshake.rank) =>
            {
                let has_requested = self.request_full_copy(now, peer, epoch, handshake, output);
                if has_requested { None } else { Some(false) }
            }
            _ => Some(false),
        }
    }

    /// Completes a handshake: allows gossip in the directions that both sides' clearances permit, and replies if
    /// needed. Then starts a resync, the fetch of a full copy, or the first round.
    fn open_link(
        &mut self,
        now: Time,
        Sender { peer, origin, .. }: Sender,
        handshake: &Handshake,
        clearance: Clearance,
        is_new_incarnation: bool,
        output: &mut Output,
    ) {
        let awaits_full_copy = self.gossip.awaits_full_copy(&self.state, peer);
        let Some(link_change) = self.gossip.on_handshake(
            &self.state,
            peer,
            origin,
            handshake,
            clearance,
            is_new_incarnation,
        ) else {
            return;
        };
        // Note how many dots the peer has, in case this node has to choose a source for a full copy.
        self.gossip.record_possible_source(&self.state, peer, handshake.digest.0.dots());
        if handshake.asks || link_change.must_send_clearance {
            self.send_handshake(now, peer, output);
        }
        if self.state.integrity() == Integrity::Damaged && clearance == Clearance::Active {
            // A damaged replica resyncs as soon as it meets a member.
            self.begin_resync(now, Distrust::Asked, None, output);
        } else if awaits_full_copy {
            self.resync.fetch(&mut self.state, &mut self.gossip, now, output);
        } else if link_change.is_newly_open {
            self.gossip.open_first_round(&mut self.state, now, peer, output);
        }
    }

    /// Switches to a new origin and keeps all data. The old origin's messages that are still in flight are ignored from
    /// now on. The new incarnation's number is greater than this node's current one, and than `known_incarnation`,
    /// which is the highest that a peer has reported for this node, or 0.
    ///
    /// Returns `false`, and changes nothing, if it is too soon for another incarnation or this node is leaving the
    /// cluster.
    pub(crate) fn renew_origin(
        &mut self,
        now: Time,
        known_incarnation: u64,
        output: &mut Output,
    ) -> bool {
        if self.roster.is_leaving() || !self.resync.try_renew_origin(now) {
            return false;
        }
        self.writer().begin_incarnation(known_incarnation, output);
        output.events.push(Event::Renewed { origin: self.state.config().origin });
        self.gossip.close_all(&mut self.state, output);
        self.enroll_self(now, output);
        self.handshake_all(now, output);
        true
    }

    /// Begins to fetch a peer's copy for a join, unless another is being fetched. A replica without data resyncs
    /// instead. Returns whether either began.
    fn request_full_copy(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        handshake: &Handshake,
        output: &mut Output,
    ) -> bool {
        // Take no copy from a peer in another epoch, which may have been left out of a mode switch.
        if self.gossip.full_copy_source().is_some()
            || handshake.wants_full_copy
            || epoch != self.state.epoch()
            || self.roster.is_leaving()
        {
            return false;
        }
        if !self.state.store().has_data() {
            return self.begin_resync(now, Distrust::Behind, Some(peer), output);
        }
        if !self.resync.try_request_join(now) {
            return false;
        }
        self.gossip.close(&mut self.state, peer, output);
        self.resync.choose_source(&mut self.gossip, now, peer);
        output.events.push(Event::FullCopyRequested { why: Distrust::Behind });
        self.exchange_handshakes(now, peer, output);
        true
    }

    /// Whether this node is resyncing: it sends no data to its peers until it has joined a peer's full copy.
    pub fn is_resyncing(&self) -> bool {
        self.state.integrity().is_resyncing()
    }

    /// Whether a live peer has reported that it waits for a full copy: it is resyncing, or fetches this node's copy for
    /// a join.
    pub(crate) fn peer_wants_full_copy(&self, peer: NodeId) -> bool {
        self.view().is_peer_resyncing(peer)
    }

    /// Begins a resync under a new origin. Returns false if this node is leaving, or a resync is running or began very
    /// recently.
    pub(crate) fn begin_resync(
        &mut self,
        now: Time,
        reason: Distrust,
        preferred_source: Option<NodeId>,
        output: &mut Output,
    ) -> bool {
        if self.roster.is_leaving() || !self.resync.begin(now, reason, preferred_source) {
            return false;
        }
        self.run_strong(now, StrongInput::StopFollowing, output);
        self.state.begin_resync();
        self.state.counters_mut().rebuilds += 1;
        self.writer().begin_incarnation(0, output);
        self.gossip.close_all(&mut self.state, output);
        // `Differs` means that this node has other cells than the voters under the same dots.
        if reason == Distrust::Differs {
            // The resync replaces the cells, so the differences found so far are obsolete.
            self.gossip.give_up_repair();
        }
        output.events.push(Event::FullCopyRequested { why: reason });
        self.enroll_self(now, output);
        self.handshake_all(now, output);
        true
    }

    /// Looks for a peer that can send a full copy. A resyncing node without a source calls this instead of starting a
    /// round. If all its peers are resyncing too, none can send a copy. After a waiting time, the node then ends the
    /// resync with its own data.
    pub(crate) fn seek_source(&mut self, now: Time, output: &mut Output) {
        if self.gossip.full_copy_source().is_some() {
            return;
        }
        let peers: Vec<_> = self.gossip.peers().ids().collect();
        // A node that was left out of a switch to strong mode needs the writes with which the strong epoch started. An
        // unreachable member may have them, so such a node does not give up until it has links to all members.
        let has_all_links =
            self.roster.active_members().all(|(node, _)| self.gossip.is_linked(&self.state, node));
        let has_no_source = peers.iter().all(|peer| self.peer_wants_full_copy(*peer))
            && (!self.strong.hard_state().left_out || has_all_links);
        if has_no_source && !peers.is_empty() && self.resync.has_waited_enough(now) {
            return self.join(now, None, output);
        }
        peers.into_iter().for_each(|peer| self.request_handshake(now, peer, output));
    }

    /// Joins the source's copy with this replica's data. Without a copy, it ends the resync with the local data alone.
    pub(crate) fn join(&mut self, now: Time, peer: Option<Peer<'_>>, output: &mut Output) {
        if let Some(peer) = peer.as_ref().filter(|_| self.hard_state().has_late_writes)
            && let Ok(fold) = peer.fold(&self.state)
        {
            self.expire_late_keys(peer.vector, fold, output);
        }
        let (running_resync, source) = (self.resync.running(), self.gossip.full_copy_source());
        let ledger_if_left_out =
            self.strong.hard_state().left_out.then_some(&self.strong.hard_state().ledger);
        let Some(plan) =
            self.resync.plan(&mut self.state, &mut self.gossip, ledger_if_left_out, peer)
        else {
            return;
        };
        let Plan {
            removed,
            to_merge,
            orphans,
            kept_dots: unseen_by_peer,
            vector,
            horizon,
            loses_dots: drops_dots,
        } = plan;
        if self.is_strong_mode() {
            self.run_strong(now, StrongInput::StopFollowing, output);
        }
        self.gossip.close_all(&mut self.state, output);
        self.gossip.drop_exchanges();
        self.gossip.give_up_repair();
        // Apply the plan atomically, both in the journal and for readers that do not take the shard's lock.
        output.append.begin_unit();
        let multi_key_guard = self.state.store().reader().begin_multi_cell_write();
        let removed_stamps = self.highest_live_stamps(&removed);
        removed.iter().for_each(|(key, dots)| self.state.remove_cells(key, dots, output));
        let is_join = true;
        for (stamp, dot, cell) in to_merge {
            self.state.raise_lamport(stamp.lamport);
            self.writer().merge_cells(Write::new(stamp, dot.seq, [cell]), is_join, output);
        }
        // The peer may have deleted a key, or let it expire, while this node wrote to it. If the key survives through
        // those writes, record a conflict.
        self.state.record_surviving_keys(removed_stamps, &unseen_by_peer, output);
        // Replaying the old journal would bring back any dots that the join has dropped.
        let rewrites_journal = drops_dots || running_resync.is_some_and(|resync| resync.is_resumed);
        self.state.end_join(vector, horizon, rewrites_journal, output);
        drop(multi_key_guard);
        if !orphans.is_empty() && self.state.has_journal() {
            // Send no handshake until the orphans are durable. Suppose that a peer learned their dots, and this node
            // crashed before the join was on disk. At the next join the peer would have those dots but not their cells.
            // That looks like a delete, so this node would remove the cells.
            self.resync.await_durable(self.state.request_sync_token(output));
            output.append.urgent = true;
        }
        self.run_strong(now, StrongInput::Joined(orphans), output);
        output.append.end_unit();
        self.resync.end();

        self.reset_after_join(now, source, running_resync.is_some(), output);
        output.events.push(Event::Joined {
            kept: usize::try_from(unseen_by_peer.dots()).unwrap_or(usize::MAX),
        });
        self.handshake_all(now, output);
    }

    /// For each key, the highest stamp of its live cells among the given dots. Keys without such a cell are left out.
    fn highest_live_stamps(&self, keys: &[(Key, VersionVector)]) -> Vec<(Key, Stamp)> {
        let store = self.state.store();
        let highest = |(key, dots): &(Key, VersionVector)| {
            let live = store.live_dots(key).into_iter().filter(|dot| dots.contains(*dot));
            Some((key.clone(), live.filter_map(|dot| store.stamp(dot)).max()?))
        };
        keys.iter().filter_map(highest).collect()
    }

    /// Resets the state that a join makes obsolete. It forgets the vectors that members have reported. As needed, it
    /// also renews this node's origin, its roster entry, and its expiry watermark, which says which expired keys may be
    /// purged (see `lifecycle::expiry`).
    fn reset_after_join(
        &mut self,
        now: Time,
        source: Option<NodeId>,
        was_resync: bool,
        output: &mut Output,
    ) {
        // A resync was counted when it began.
        self.state.counters_mut().rebuilds += u64::from(!was_resync);
        self.roster.forget_past(&self.state, &self.gossip);
        self.collection.forget_reports(&self.roster);
        self.gossip.forget_reports();
        self.folding.restart_pruning(now);
        // Take a new origin, for two reasons. Peers remember the vectors that the old origin has reported, and the join
        // may have dropped some of those dots. And an origin's count includes all its earlier increments, of which some
        // may now be orphans. A resync took a new origin when it began, and needs another only if the joined fold has
        // dropped that origin.
        let origin = self.state.config().origin;
        if !was_resync || self.state.fold().is_some_and(|it| it.drops(origin)) {
            self.writer().begin_incarnation(0, output);
        }
        if self.roster.active_origin(self.state.config().node) != Some(self.state.config().origin) {
            self.enroll_self(now, output);
        }
        let is_watermark_relied_on = !was_resync;
        if let Some(watermark) =
            self.expiry.adopt_watermarks(&self.state, source, is_watermark_relied_on)
        {
            self.writer().write_watermark(now, watermark, output);
        }
        self.expiry.restore_agreed(&mut self.state);
    }
}
