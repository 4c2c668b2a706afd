//! Drives the consensus library, and applies the log slots that it decides.
//!
//! A voter *follows* the log while it applies each decided slot. If it has missed slots that it can no longer fetch, it
//! stops following and buffers the later ones. Another voter then sends it a *state transfer* (an `Install`): the cells
//! that it lacks, and the ledger. After that it applies the buffered slots, and follows again.

use bytes::Bytes;
use std::collections::VecDeque;

use super::InputHandler;
use crate::protocol::model::cell::{CellWrite, Seen};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::group::GroupOutput;
use crate::protocol::strong::late;
use crate::protocol::strong::log::decode_entry;
use crate::protocol::strong::log::{BaseStatus, DecodedCall, InstallResult, Log};
use crate::protocol::strong::requests::Requester;
use crate::protocol::wire::event::{Distrust, Notice};
use crate::protocol::wire::ledger::Entry;
use crate::protocol::wire::strong_message::{Install, StrongEvent};

impl InputHandler<'_> {
    /// Carries out the consensus library's outputs until none is left. Then sends the replies that have become ready:
    /// to writes whose TTL the voters' clocks had to confirm, and to reads that waited for a quorum.
    pub(super) fn advance_log(&mut self) {
        if self.log.group().is_none() {
            return;
        }
        self.log.wake(self.state, self.gossip.peers(), self.hard_state, self.now, self.output);
        let mut pending_outputs = VecDeque::new();
        loop {
            pending_outputs.extend(self.log.take_actions());
            let Some(group_output) = pending_outputs.pop_front() else {
                if self.start_more_log_work() {
                    continue;
                }
                return self.with_requests(|requests, cx| {
                    requests.confirm_ttl_starts(cx);
                    requests.try_finish_read_query(cx)
                });
            };
            self.handle_group_output(group_output, &mut pending_outputs);
        }
    }

    /// Starts the first of these jobs that is due. Returns whether it started one, in which case the library may have
    /// new outputs.
    ///
    /// 1. At the primary, proposing the backups' entries that waited for its last group of slots (a *wave*).
    /// 2. Truncating the log.
    /// 3. Proposing empty entries, because a new voter set takes effect only some slots after its decision.
    /// 4. Continuing to replace the primary.
    /// 5. Proposing entries that went to a former or lost primary.
    /// 6. At a backup, changing the number of slots that may be undecided at once (the *window*).
    fn start_more_log_work(&mut self) -> bool {
        self.log.start_wave(self.now)
            || self.log.truncate(self.state, self.gossip.peers(), self.hard_state, self.now)
            || self.with_requests(|requests, cx| requests.pad_until_reconfigured(cx))
            || self.continue_takeover()
            || self.log.hedge_stranded(
                self.state,
                self.gossip.peers(),
                self.hard_state,
                self.now,
                self.output,
            )
            || self.log.fit_window(self.gossip.peers(), self.hard_state, self.now)
    }

    /// If this voter is replacing a silent or failed primary, proposes more empty entries to do so. Returns whether it
    /// proposed any.
    fn continue_takeover(&mut self) -> bool {
        self.log.is_taking_over()
            && self.log.take_over(self.state, self.gossip.peers(), self.hard_state, self.now)
    }

    /// Carries out one output of the consensus library, and queues any outputs that result from it.
    pub(super) fn handle_group_output(
        &mut self,
        group_output: GroupOutput,
        pending_outputs: &mut VecDeque<GroupOutput>,
    ) {
        // A halted voter applies nothing more, but still stores and sends what the library has already produced.
        if self.log.halted().is_some()
            && !matches!(group_output, GroupOutput::Persist(..) | GroupOutput::Send(..))
        {
            return;
        }
        match group_output {
            GroupOutput::Send(packet) => {
                self.log.send_packet(self.state, self.hard_state, self.now, packet, self.output)
            }
            GroupOutput::Persist(batch) => {
                pending_outputs.extend(self.log.persist(self.state, self.now, batch, self.output));
            }
            // A slot is decided. `commit` returns its entries if this voter can apply them now.
            GroupOutput::Commit { slot, entries } => {
                if let Some(entries) = self.log.commit(self.hard_state, self.now, slot, entries) {
                    self.apply_slot(slot, entries);
                }
            }
            // One of this voter's own proposals is decided.
            GroupOutput::Committed { proposal, slot } => {
                self.requests.record_committed(proposal, slot)
            }
            GroupOutput::NeedsStateTransfer => {
                self.log.stop_following(self.state, self.hard_state, self.output)
            }
            GroupOutput::Reconfigured(voters) => {
                let nodes = voters.iter().filter_map(|voter| self.hard_state.node_of(*voter));
                // Emit the new voter set as an event. A linearizable read may be querying the voters, so ask the new
                // ones too.
                self.output.emit_strong(StrongEvent::VotersChanged { nodes: nodes.collect() });
                self.with_requests(|requests, cx| requests.send_read_query(cx));
            }
        }
    }

    /// Applies a decided slot's entries in order.
    pub(super) fn apply_slot(&mut self, slot: u64, entries: Vec<Bytes>) {
        self.requests.begin_slot(slot);
        let Some(entries) =
            self.log.begin_slot(self.state, self.hard_state, slot, &entries, self.output)
        else {
            return;
        };
        for (entry, mut decoded_calls) in entries {
            self.apply_entry(entry, &mut decoded_calls);
            if !self.log.follows(self.hard_state) {
                break;
            }
        }
        if self.log.follows(self.hard_state) {
            self.requests.end_slot(slot);
        }
        self.log.end_slot(self.state, self.hard_state, slot, self.output);
    }

    /// Applies one log entry. `decoded_calls` is empty unless the entry has calls (encoded requests).
    pub(super) fn apply_entry(&mut self, entry: Entry<'_>, decoded_calls: &mut [DecodedCall<'_>]) {
        match entry {
            // A rewind sets the log's time back, because the members' clocks were set back.
            Entry::Rewind(rewind) => self.applier().apply_rewind(rewind),
            // Entry `number` of the proposer `by`, which had applied `rewinds` rewinds when it proposed it.
            Entry::Calls { by, number, epoch, mut calls, rewinds, header } => {
                Log::retime_calls_after_rewind(self.hard_state, rewinds, &mut calls);
                let mut applier = self.applier();
                // `ttl_start` is `None` if the entry is void, for example because its epoch has ended. Of its own
                // entry, a voter gets back the calls that were void or did not fit into the slot.
                let ttl_start = applier.admit_entry(epoch, rewinds, header);
                let mut unapplied =
                    applier.apply_calls(by, number, ttl_start, calls, decoded_calls);
                unapplied.retain(|(requester, _)| *requester != Requester::GivenUp);
                if !unapplied.is_empty() {
                    // Submit them again, ahead of the writes that were queued after them.
                    let newer_writes = self.requests.begin_requeue();
                    unapplied
                        .into_iter()
                        .for_each(|(requester, call)| self.dispatch(requester, call));
                    self.requests.end_requeue(newer_writes);
                }
            }
            Entry::Open { .. } => self.apply_open(entry),
            // The switch back to eventual mode.
            Entry::Relax { epoch } => {
                if self.applier().apply_relax(epoch) {
                    self.enter_epoch(&[]);
                    // This voter may have proposed entries that are still undecided. They belong to the epoch that has
                    // just ended, so no voter will execute their calls. Their clients must not wait for the decision,
                    // because this voter may be removed before it sees it. So apply the entries here and now: the
                    // `Calls` arm finds them void, and submits their calls again.
                    for bytes in self.requests.certainly_undecided_entries() {
                        if let Ok((entry, mut decoded_calls)) = decode_entry(&bytes) {
                            self.apply_entry(entry, &mut decoded_calls);
                        }
                    }
                }
            }
            // Writes an orphan to the store. Only releases before 0.4.0 propose this entry.
            Entry::Adopt { stamp, dot, cell } => {
                if Log::should_write_orphan(self.state, self.hard_state, stamp, dot, &cell) {
                    self.applier().write_as_log([CellWrite { seen: Seen::default(), ..cell }]);
                }
            }
            // `control` applies the other entries, such as those that prepare a switch or change the voters.
            entry => self.with_control(|control, cx| control.apply(cx, entry)),
        }
    }

    /// Applies the entry that opens a strong epoch, and retires the members that the switch left out.
    ///
    /// The epoch begins with the *base*: the writes that the members had when they were fenced. Every voter must
    /// execute the log on the same data, so this voter stops following unless its data is exactly the base.
    pub(super) fn apply_open(&mut self, entry: Entry<'_>) {
        let Some((base_status, left_out)) =
            self.log.open_strong_epoch(self.state, self.roster, self.hard_state, entry)
        else {
            return;
        };
        if base_status != BaseStatus::Present {
            self.log.stop_following(self.state, self.hard_state, self.output);
        }
        self.enter_epoch(&left_out);
        // `enter_epoch` has looked for writes beyond the base. If they can merge through the log, it has set
        // `has_late_writes`. If they cannot, it has set `hard_state.left_out` and requested a resync. That flag means
        // "must resync", unlike the local `left_out`, which lists the members that the switch left out.
        let has_extra_writes = self.hard_state.has_late_writes || self.hard_state.left_out;
        if has_extra_writes {
            self.log.stop_following(self.state, self.hard_state, self.output);
        }
        // This voter has the base's dots but other cells, and no extra write explains that. Its data is corrupt.
        if base_status == BaseStatus::Differs && !has_extra_writes {
            self.effects.push(Effect::Resync(Distrust::Differs, None));
        }
        // Every voter retires the left-out members, because a single voter with that job could fail before doing it.
        if !self.state.may(Duty::Membership) {
            return;
        }
        if !left_out.is_empty() {
            let names = left_out.iter().map(|(node, _)| self.roster.describe_member(*node));
            self.state.notify(Notice::Warning(format!(
                "strong mode began without {}. A member that was left out rejoins by itself, with \
                 the writes that only it held, unless it has begun strong mode on its own",
                names.collect::<Vec<_>>().join(", ")
            )));
        }
        // A member that has restarted since the switch began has a higher incarnation, and is not retired.
        for (node, incarnation) in &left_out {
            let member = self.roster.member(*node);
            if member.is_some_and(|member| member.incarnation <= *incarnation) {
                self.effects.push(Effect::Retire { node: *node, may_return: true });
            }
        }
    }

    /// Validates and merges a state transfer, which lets this voter skip the slots that it has missed.
    pub(super) fn receive_install(&mut self, peer: NodeId, epoch: Epoch, mut install: Install) {
        // `captured` has the sender's version vector. The sender includes it only if the chunk has all the cells that
        // this voter lacks. A partial transfer is ignored.
        let Some(captured) = install.chunk.captured.take() else { return };
        let (writes, ledger) = (std::mem::take(&mut install.chunk.writes), &install.ledger);
        let is_acceptable =
            self.log.accepts_install(self.state, self.hard_state, epoch, ledger, &captured.vector)
                && self.state.validate_capture(&captured).is_ok();
        // A vector's marker names its latest fold. Both voters must have folded the same origins.
        let has_same_fold = captured.vector.marker() == self.state.vector().marker();
        if !is_acceptable || !has_same_fold {
            return;
        }
        // Journal the cells and the new log position as one atomic unit.
        self.output.append.begin_unit();
        for write in writes {
            if self.state.validate_write(&write).is_err() {
                return self.output.append.end_unit();
            }
            self.state.raise_lamport(write.stamp.lamport);
            self.with_writer(|writer, output| writer.merge(write, output));
        }
        // Add all of the sender's dots to this voter's vector. That includes the dots whose cells were overwritten, and
        // so were not sent.
        self.state.merge_peer_vector(&captured.vector, self.output);
        let result = self.log.install(self.state, self.hard_state, self.now, install, self.output);
        self.output.append.end_unit();
        if result == InstallResult::Diverged {
            return self.effects.push(Effect::DataDiffersFrom(peer));
        }
        self.gossip.forget_difference(peer);
        if result == InstallResult::Resumed {
            self.resume_following();
        }
    }

    /// Applies the slots that were buffered while this voter did not follow the log.
    pub(super) fn resume_following(&mut self) {
        // An operator may be waiting for a mode switch that one of the skipped slots has decided. So the pending switch
        // requests must check the mode again.
        self.control.switch.reset_mode_checks();

        while let Some((slot, entries)) =
            self.log.next_pending(self.state, self.hard_state, self.output)
        {
            self.apply_slot(slot, entries);
        }
        self.advance_log();
    }

    /// Handles a journal sync that has made the records up to `sync_token` durable. Sends the messages, and carries out
    /// the library's outputs, that waited for it.
    pub(super) fn on_durable(&mut self, sync_token: u64) {
        while let Some((to, message)) = self.log.take_synced_message(sync_token) {
            self.send(to, message);
        }
        let mut pending_outputs = VecDeque::from(self.log.on_durable(self.now, sync_token));
        while let Some(group_output) = pending_outputs.pop_front() {
            self.handle_group_output(group_output, &mut pending_outputs);
        }
    }

    /// Enters the epoch that the ledger names: checks for late writes, ends any switch, drops the gossip exchanges of
    /// the old epoch, tells all peers and releases held requests.
    pub(super) fn enter_epoch(&mut self, left_out: &[(NodeId, u64)]) {
        late::detect_late_writes(self.state, self.hard_state);
        self.control.late.begin_catch_up(self.state, self.hard_state);
        if self.hard_state.has_late_writes {
            self.gossip.stop_sending();
        }
        self.log.enter_epoch(self.state, self.hard_state, self.output);
        self.with_control(|control, cx| control.switch.on_new_epoch(cx, left_out));
        self.with_control(|_, cx| late::resync_if_needed(cx));
        self.gossip.drop_exchanges();
        self.gossip.give_up_repair();
        self.effects.push(Effect::HandshakeAll);
        self.release_held();
    }
}
