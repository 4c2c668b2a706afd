//! Messages of the log: sending them, now or after a sync, and checking those that arrive.
//!
//! Voters exchange `StrongMessage::Core` messages. Each names the receiving voter (`to`), the sending voter with the
//! number of its last durable record (`from`), and how many slots the sender has `applied`. Its payload is one of:
//! - a message of the consensus library;
//! - a *side message*, which is this crate's own. An example is a *clock probe*, which asks another voter for its wall
//!   clock or answers that question;
//! - a *bundle* of several of these.
//!
//! To save packets, two kinds of message may be delayed and then sent with the next message to the same member: clock
//! probes, and the primary's announcements that a slot is decided (*decisions*; see `batching`).

use bytes::Bytes;

use super::Log;
use super::role::UnansweredRequest;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::strong::group::{Bundle, Group, Head, Packet, Purpose, has_reconfiguration};
use crate::protocol::transfer::Kind;
use crate::protocol::wire::boundary::{Lane, Output, PUSH_BYTES_MAX};
use crate::protocol::wire::framing::CLOCK_PROBE_PREFIX;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::message::{Message, RoundId};
use crate::protocol::wire::strong_message::StrongMessage;

/// The most messages that wait for a sync. Further ones are dropped, as the network might drop them, and the peers
/// repeat their requests.
const WAITING_MESSAGES_MAX: usize = 1_024;

impl Log {
    /// Sends a message to a member, after the clock probes and decisions that were delayed for it.
    pub(crate) fn send_message(
        &mut self,
        state: &mut Replicated,
        to: NodeId,
        strong_message: StrongMessage,
        output: &mut Output,
    ) {
        let clock_probes = self.take_clock_probes(state, to, &strong_message);
        // A delayed clock probe shares a bundle with the message. Without one, only a pipelined log bundles: it has
        // several slots in flight, and so sends many short messages at once.
        let may_bundle = clock_probes.iter().any(Option::is_some)
            || self.group().is_some_and(Group::is_pipelined);
        let delayed = clock_probes.into_iter().flatten().chain(self.batching.take_decisions(to));
        for strong_message in delayed.chain([strong_message]) {
            if may_bundle && append_to_bundle(state, to, &strong_message, output).is_some() {
                continue;
            }
            let message = Message::Strong(Box::new(strong_message));
            // A long message gets a stream of its own, so that votes do not queue behind it.
            let lane = if message.bytes() > PUSH_BYTES_MAX {
                Lane::Exchange { round: RoundId(state.rng().u64(..)), last: true }
            } else {
                Lane::Vote
            };
            state.sender().send(to, lane, message, output);
        }
    }

    /// If `next` is a `Core` message, takes the clock probes that were delayed for `node`: at most a request and a
    /// reply. Each is returned as a `Core` message with the same `to`, `from` and `applied` as `next`.
    fn take_clock_probes(
        &mut self,
        state: &Replicated,
        node: NodeId,
        next: &StrongMessage,
    ) -> [Option<StrongMessage>; 2] {
        let &StrongMessage::Core { to, from, applied, .. } = next else { return [None, None] };
        self.time.take_waiting_probes(state, self.incarnation(), node).map(|probe| {
            Some(StrongMessage::Core {
                to,
                from,
                applied,
                bytes: encode_side_message(CLOCK_PROBE_PREFIX, &probe?),
            })
        })
    }

    /// Sends the voter at `node` a side message. `prefix` distinguishes it from the library's messages.
    pub(crate) fn send_side_message(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        node: NodeId,
        (prefix, message): (&[u8], &impl serde::Serialize),
        output: &mut Output,
    ) {
        let Some((to, from)) = hard_state.ledger.voter_of(node).zip(self.sender_info(node)) else {
            return;
        };
        let (bytes, applied) =
            (encode_side_message(prefix, message), self.slots_applied(hard_state));
        self.send_message(state, node, StrongMessage::Core { to, from, applied, bytes }, output);
    }

    /// Sends a message once all records so far are durable.
    pub(crate) fn send_durably(
        &mut self,
        state: &mut Replicated,
        to: NodeId,
        strong_message: StrongMessage,
        output: &mut Output,
    ) {
        if !state.has_journal() {
            return self.send_message(state, to, strong_message, output);
        }
        if self.syncs.waiting_messages.len() >= WAITING_MESSAGES_MAX {
            return;
        }
        output.append.urgent = true;
        let token = state.request_sync_token(output);
        self.syncs.waiting_messages.push_back((token, to, strong_message));
    }

    /// Checks the sender of a `Core` message and records its progress. Returns false if the voter id `sender` is not
    /// the one in the payload, or belongs to another node than `peer`.
    pub(crate) fn check_sender(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        peer: NodeId,
        (sender, last_durable_record): (Voter, u64),
        applied_slots: u64,
        bytes: &[u8],
    ) -> bool {
        let node = hard_state.node_of(sender);
        if Head::of(bytes).is_some_and(|head| head.from != sender)
            || node.is_some_and(|node| node != peer)
        {
            state.counters_mut().messages_refused += 1;
            return false;
        }
        // Accept an unknown sender without recording it. It may be a new voter, which a later slot will announce.
        if node.is_some() {
            self.record_progress(hard_state, sender, last_durable_record, applied_slots);
        }
        true
    }

    /// Passes a consensus message for the voter id `to` to the library.
    pub(crate) fn receive(
        &mut self,
        state: &Replicated,
        hard_state: &HardState,
        now: Time,
        peer: NodeId,
        to: Voter,
        bytes: Bytes,
    ) {
        let purpose = Purpose::of(&bytes);
        self.batching.on_message(now, peer, purpose);
        // The sender of a slow-path request proposes without the primary. If its id is lower than ours, leave it to the
        // sender to replace the primary (see `takeover`), so that the two of us do not contest every slot.
        let sender_has_lower_id =
            || hard_state.ledger.voter_of(peer).is_some_and(|sender| sender < to);
        if matches!(purpose, Purpose::SlowRequest(_)) && sender_has_lower_id() {
            self.defer_takeover(now);
        }
        let has_too_many_records = !self.follows(hard_state) && self.is_tail_overfull(state);
        match self.role.group_mut() {
            // A voter that does not follow the log cannot truncate its consensus records, and this one has reached
            // their size limit. It drops the message as the network might. The others wait for this voter or continue
            // without it.
            Some(_) if has_too_many_records => {}
            Some(group) if may_restore_old_voters(group, hard_state.ledger.slot, &bytes) => {}
            Some(group) if group.voter() == to => group.receive(now, bytes),
            _ => {}
        }
    }

    /// Sends all delayed decisions, and delays none for a while. Used when a client waits for copies of a write, the
    /// ledger has changed, or this node is stopping.
    pub(crate) fn send_decisions(
        &mut self,
        state: &mut Replicated,
        now: Time,
        output: &mut Output,
    ) {
        self.batching.record_waiting_clients_everywhere(now);
        self.send_due_messages(state, now, output);
    }

    /// Sends a message of the library to a voter. A request to record a slot, or a decision, may be delayed (see
    /// `batching`). A request for missed slots is dropped if it is redundant.
    pub(crate) fn send_packet(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        now: Time,
        Packet { to, bytes }: Packet,
        output: &mut Output,
    ) {
        let Some(node) = hard_state.node_of(to) else { return };
        let Some(from) = self.sender_info(node) else { return };
        let purpose = Purpose::of(&bytes);
        // Do not ask for missed slots while they are already arriving or were requested, or they would be sent twice.
        if purpose == Purpose::CatchUp
            && (state.transfers().is_receiving(&[Kind::Log], now)
                || !self.admit_catch_up_request(hard_state, now, node, &bytes))
        {
            return;
        }
        // This voter has stopped waiting for the primary, and proposes by itself. Remember when the request was sent,
        // so that `takeover` can detect which voters do not answer.
        if let Purpose::SlowRequest(slot) = purpose
            && let Some(voting) = self.role.voting_mut()
        {
            voting.group.on_slow_request_sent(now, slot);
            let first_undecided_slot = voting.group.decided_slot_count();
            let request = UnansweredRequest { since: now, first_undecided_slot };
            voting.unanswered_requests.entry(to).or_insert(request);
            if self.progress.primary == Some(to) {
                self.poll_later(now);
            }
        }
        if let Purpose::Request(slot) = purpose
            && let Some(group) = self.role.group_mut()
        {
            group.on_request_sent(now, slot);
        }
        let strong_message =
            StrongMessage::Core { to, from, applied: self.slots_applied(hard_state), bytes };
        let due_messages = match purpose {
            Purpose::Request(slot) => {
                self.batching.delay_or_send_request(now, node, slot, strong_message)
            }
            Purpose::Decision(slot) => {
                [self.batching.delay_or_send_decision(now, node, slot, strong_message), None]
            }
            _ => [Some(strong_message), None],
        };
        due_messages
            .into_iter()
            .flatten()
            .for_each(|strong_message| self.send_message(state, node, strong_message, output));
    }

    /// Sends the delayed messages that are due.
    pub(crate) fn send_due_messages(
        &mut self,
        state: &mut Replicated,
        now: Time,
        output: &mut Output,
    ) {
        for (to, strong_message) in self.batching.take_due_messages(now) {
            self.send_message(state, to, strong_message, output);
        }
    }

    /// Answers a peer that asks how long the log is before it serves a read. The answer is this voter's *mark*: one
    /// past the highest slot that it has recorded.
    pub(crate) fn send_mark(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        to: Voter,
        query_id: u64,
        output: &mut Output,
    ) {
        if let Some(group) = self.group().filter(|group| group.voter() == to) {
            let mark = group.recorded_end();
            self.batching.record_waiting_client(now, peer);
            self.send_message(
                state,
                peer,
                StrongMessage::Mark { from: to, number: query_id, mark },
                output,
            );
        }
    }
}

/// Whether a message may bring a former voter's delayed reconfiguration into the log, and so must be dropped.
///
/// A voter first forwards its entries to the primary, and then proposes them itself. The library accepts both from
/// anyone. A former voter's other proposals pass, because it needs one to learn that it may delete its records.
fn may_restore_old_voters(group: &Group, next_slot: u64, message: &[u8]) -> bool {
    let Some(Head { from, purpose }) = Head::of(message) else { return false };
    let is_former_at = |slot| group.configurations(slot).all(|voters| !voters.contains(&from));
    match purpose {
        // The primary chooses the slot, which may be one from which a pending removal is in effect.
        Purpose::Forward => {
            is_former_at(next_slot) || is_former_at(u64::MAX) && has_reconfiguration(message)
        }
        Purpose::Request(slot) | Purpose::SlowRequest(slot) => {
            is_former_at(slot) && has_reconfiguration(message)
        }
        _ => false,
    }
}

fn encode_side_message(prefix: &[u8], message: &impl serde::Serialize) -> Bytes {
    let mut bytes = prefix.to_vec();
    crate::msgpack::append(&mut bytes, message);
    bytes.into()
}

/// Appends a `Core` message to the last message for `peer` in `output`, if that is also a `Core` message and both are
/// short. Returns `Some` if it did.
fn append_to_bundle(
    state: &Replicated,
    peer: NodeId,
    next: &StrongMessage,
    output: &mut Output,
) -> Option<()> {
    let StrongMessage::Core { to, from, applied, bytes } = next else { return None };
    let last_send = output.send.iter_mut().rfind(|send| send.to.contains(&peer))?;
    let is_same_epoch_and_origin = (last_send.envelope.epoch, last_send.envelope.origin)
        == (state.epoch(), state.config().origin);
    let Message::Strong(last) = &mut last_send.envelope.message else { return None };
    match &**last {
        StrongMessage::Core { to: last_to, from: (last_sender, _), bytes: earlier, .. }
            if is_same_epoch_and_origin && (last_to, last_sender) == (to, &from.0) =>
        {
            let bytes = Bundle::join(earlier, bytes)?;
            **last = StrongMessage::Core { to: *to, from: *from, applied: *applied, bytes };
            Some(())
        }
        _ => None,
    }
}
