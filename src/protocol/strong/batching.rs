//! A busy primary contacts only a majority, and delays decisions that no client awaits.
//!
//! The library asks every voter to record each slot, and broadcasts each decision. With 3 voters that takes 6 packets
//! and 3 syncs, although a write needs only 2 of each. So while slots run back to back:
//! - The primary asks only the backups whose replies decided the previous slot, called the *quorum* in this file. It
//!   delays its requests to the other backups, and drops them once the slot is decided. Every `ASK_ALL_INTERVAL_SLOTS`
//!   slots it asks all backups.
//! - It sends a decision at once to backups with recently active clients. The others get it with their next message.
//!
//! Invariants:
//! - Messages are only delayed or dropped, as by a network, so safety is unaffected.
//! - No delay exceeds [`DELAY_MAX`]. If a backup in the quorum fails, one slot takes that much longer, and the primary
//!   asks all backups for the slot after such a slow one. Where links or disks make every slot that slow, it therefore
//!   always asks all.
//! - No decision is dropped. If the primary dies with unsent decisions, the voters recover them from the quorum.
//!
//! Source: Moraru, Andersen and Kaminsky 2013, "There Is More Consensus in Egalitarian Parliaments", on thriftiness.

use std::collections::BTreeMap;
use std::time::Duration;

use super::StrongMessage;
use super::group::Purpose;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// The longest delay of a message: more than a slot takes on a LAN, and well below the takeover timeout.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(5);

/// The most bytes of delayed decisions per backup. Beyond this, an extra packet costs comparatively little.
const DELAYED_BYTES_MAX: usize = 16 << 10;

/// The longest gap between back-to-back slots: time for a LAN client to get its reply and write again.
const PAUSE_MAX: Duration = Duration::from_millis(1);

/// How many back-to-back slots make a primary busy. Random arrivals rarely reach this below thousands per second.
pub(super) const BUSY_SLOTS: u32 = 16;

/// The interval, in slots, at which all backups are asked, because another one may have become faster.
pub(super) const ASK_ALL_INTERVAL_SLOTS: u64 = 128;

/// How long a backup counts as having waiting clients, after it last forwarded a write or asked for a read.
const CLIENT_WAIT_TIME: Duration = Duration::from_millis(100);

/// The primary's delayed messages, and the timing of recent slots.
#[derive(Debug, Default)]
pub(super) struct Batching {
    /// The slot's number, and when it began.
    slot_in_flight: Option<(u64, Time)>,
    /// When the previous slot was decided.
    last_decided_at: Option<Time>,
    /// Whether the previous slot took `DELAY_MAX` or longer.
    was_last_slot_slow: bool,
    back_to_back_slots: u32,
    /// The backups of the latest slot, and briefly those of earlier slots.
    backups: BTreeMap<NodeId, Backup>,
}

/// What the primary knows about one backup, and the messages that it has delayed for it.
#[derive(Debug, Default)]
struct Backup {
    /// The last slot for which this backup's reply arrived before the decision.
    last_replied_slot: Option<u64>,
    clients_wait_until: Time,
    /// The delayed request for the slot in flight, and when it is due.
    delayed_request: Option<(Time, StrongMessage)>,
    /// The delayed decisions, and when each is due.
    delayed_decisions: Vec<(Time, StrongMessage)>,
}

impl Backup {
    /// When the first delayed message for this backup is due.
    fn deadline(&self) -> Option<Time> {
        self.delayed_decisions
            .first()
            .into_iter()
            .chain(&self.delayed_request)
            .map(|(due, _)| *due)
            .min()
    }

    /// Whether this backup's reply helped to decide the slot before `slot`.
    fn is_in_quorum(&self, slot: u64) -> bool {
        self.last_replied_slot == slot.checked_sub(1)
    }

    /// Whether clients of this backup may be waiting for delayed decisions.
    fn has_waiting_clients(&self, now: Time) -> bool {
        now < self.clients_wait_until
    }

    fn has_room(&self, decision: &StrongMessage) -> bool {
        let delayed_bytes: usize =
            self.delayed_decisions.iter().map(|(_, message)| message.bytes()).sum();
        delayed_bytes + decision.bytes() <= DELAYED_BYTES_MAX
    }
}

impl Batching {
    /// Records an incoming consensus message.
    pub(super) fn on_message(&mut self, now: Time, from: NodeId, purpose: Purpose) {
        match purpose {
            Purpose::Reply(slot) if self.is_in_flight(slot) => {
                self.backups.entry(from).and_modify(|backup| backup.last_replied_slot = Some(slot));
            }
            // The backup passes on its clients' entries.
            Purpose::Forward => self.record_waiting_client(now, from),
            _ => {}
        }
    }

    /// Records that a client waits for this backup to apply decisions.
    pub(super) fn record_waiting_client(&mut self, now: Time, backup: NodeId) {
        self.backups
            .entry(backup)
            .and_modify(|backup| backup.clients_wait_until = now + CLIENT_WAIT_TIME);
    }

    /// Treats all backups as having waiting clients, so that no decision is delayed for a while.
    pub(super) fn record_waiting_clients_everywhere(&mut self, now: Time) {
        for backup in self.backups.values_mut() {
            backup.clients_wait_until = now + CLIENT_WAIT_TIME;
        }
    }

    /// Records a decision, and drops the delayed requests for its slot.
    pub(super) fn on_decided(&mut self, now: Time, slot: u64) {
        if let Some((_, began_at)) =
            self.slot_in_flight.take_if(|(in_flight, _)| *in_flight <= slot)
        {
            (self.last_decided_at, self.was_last_slot_slow) =
                (Some(now), now.since(began_at) >= DELAY_MAX);
            self.backups.values_mut().for_each(|backup| backup.delayed_request = None);
        }
    }

    /// Takes the decisions that were delayed for a member.
    pub(super) fn take_decisions(
        &mut self,
        to: NodeId,
    ) -> impl Iterator<Item = StrongMessage> + use<> {
        let delayed =
            self.backups.get_mut(&to).map(|backup| std::mem::take(&mut backup.delayed_decisions));
        delayed.into_iter().flatten().map(|(_, message)| message)
    }

    /// When the first delayed message is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.backups.values().filter_map(Backup::deadline).min()
    }

    /// Delays the request to record `slot`, or returns the messages to send now: the request, and then the latest
    /// delayed decision. `Log::send_message` sends any older decisions before both.
    ///
    /// The request overtakes the latest decision so that the backup applies that decision while its disk syncs the
    /// request. If the request overtook more decisions, the library would consider the backup behind, and fetch
    /// decisions that are already in transit.
    pub(super) fn delay_or_send_request(
        &mut self,
        now: Time,
        to: NodeId,
        slot: u64,
        message: StrongMessage,
    ) -> [Option<StrongMessage>; 2] {
        if !self.is_in_flight(slot) {
            self.begin_slot(now, slot);
        }
        let may_delay =
            self.may_delay_messages(now, slot) && !slot.is_multiple_of(ASK_ALL_INTERVAL_SLOTS);
        let backup = self.backups.entry(to).or_default();
        if may_delay && !backup.is_in_quorum(slot) {
            backup.delayed_request = Some((now + DELAY_MAX, message));
            return [None, None];
        }
        [Some(message), backup.delayed_decisions.pop().map(|(_, decision)| decision)]
    }

    /// Delays a decision, or returns it to be sent now.
    pub(super) fn delay_or_send_decision(
        &mut self,
        now: Time,
        to: NodeId,
        slot: u64,
        message: StrongMessage,
    ) -> Option<StrongMessage> {
        let may_delay = self.may_delay_messages(now, slot);
        let Some(backup) = self.backups.get_mut(&to) else { return Some(message) };
        if !may_delay || backup.has_waiting_clients(now) || !backup.has_room(&message) {
            return Some(message);
        }
        backup.delayed_decisions.push((now + DELAY_MAX, message));
        None
    }

    /// Records the start of a slot, and forgets the backups whose state no longer matters.
    fn begin_slot(&mut self, now: Time, slot: u64) {
        let is_back_to_back = self
            .last_decided_at
            .take()
            .is_some_and(|decided_at| now.since(decided_at) <= PAUSE_MAX);
        self.back_to_back_slots =
            if is_back_to_back { self.back_to_back_slots.saturating_add(1) } else { 0 };
        self.slot_in_flight = Some((slot, now));
        self.backups.retain(|_, backup| {
            backup.is_in_quorum(slot)
                || backup.deadline().is_some()
                || now < backup.clients_wait_until
        });
    }

    /// Takes the due requests, and the decisions of each backup that has a due message or waiting clients.
    pub(super) fn take_due_messages(&mut self, now: Time) -> Vec<(NodeId, StrongMessage)> {
        let mut due_messages = Vec::new();
        for (to, backup) in &mut self.backups {
            if backup.deadline().is_some_and(|due| due <= now || backup.has_waiting_clients(now)) {
                let request = backup.delayed_request.take_if(|(due, _)| *due <= now);
                let messages = backup.delayed_decisions.drain(..).chain(request);
                due_messages.extend(messages.map(|(_, message)| (*to, message)));
            }
        }
        due_messages
    }

    fn is_in_flight(&self, slot: u64) -> bool {
        self.slot_in_flight.is_some_and(|(in_flight, _)| in_flight == slot)
    }

    /// Whether messages about this slot may be delayed: the primary is busy, and neither this slot nor the last is
    /// slow.
    fn may_delay_messages(&self, now: Time, slot: u64) -> bool {
        let is_quick = |(in_flight, began_at)| in_flight == slot && now.since(began_at) < DELAY_MAX;
        let is_busy = self.back_to_back_slots >= BUSY_SLOTS;
        is_busy && !self.was_last_slot_slow && self.slot_in_flight.is_some_and(is_quick)
    }
}
