//! A primary that is busy asks no more voters than it needs, and tells decisions to those who wait for them.
//!
//! The log's library asks all voters to record each slot, and tells each decision to all at once. Among three that is
//! six packets and three syncs, of which a write waits for two each. So while one slot follows right upon the other:
//! - only the *quorum* is asked: the backups whose replies decided the slot before. The requests to the others are held
//!   back, and dropped once the slot is decided;
//! - a decision leaves at once for backups whose clients have lately written or read. For the others it goes along
//!   with whatever they are told next.
//!
//! What must stay true:
//! - Messages are only delayed or dropped, as a network may do: nothing here bears on what is decided.
//! - Nothing is held back for longer than [`HELD_MAX`]. That is what a backup of the quorum costs when it fails, once:
//!   after a slot that took so long all are asked again, and so always where links or disks are that slow.
//! - No decision is dropped. Those that die with the primary are recorded at the quorum, and are learned from there.
//!
//! Source: Moraru, Andersen and Kaminsky 2013, "There Is More Consensus in Egalitarian Parliaments", on thriftiness.

use std::collections::BTreeMap;
use std::time::Duration;

use super::StrongMessage;
use super::group::Purpose;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// How long a message is held back at the most: longer than a slot takes on a LAN, and a fraction of the time after
/// which a backup takes over.
pub(super) const HELD_MAX: Duration = Duration::from_millis(5);

/// How many bytes of decisions are held back for one backup: with more, a packet of their own costs little beside them.
const HELD_BYTES_MAX: usize = 16 << 10;

/// A slot follows right upon another if it begins so soon after that is decided: a client on a LAN has been answered
/// by then, and has written again.
const PAUSE_MAX: Duration = Duration::from_millis(1);

/// So many slots in a row make a primary busy: writes that come at random hardly ever do, unless they are thousands a
/// second.
pub(super) const BUSY_SLOTS: u32 = 16;

/// For one in so many slots all are asked: another backup may have become the faster one.
pub(super) const PROBE_SLOTS: u64 = 128;

/// For how long a backup is taken to have clients that wait, after it has asked for anything on their behalf.
const AWAITED_TIME: Duration = Duration::from_millis(100);

/// What a primary holds back, and what it judges that by.
#[derive(Debug, Default)]
pub(super) struct Batching {
    /// The slot that is under way, and when it began.
    slot: Option<(u64, Time)>,
    /// When the one before was decided.
    decided: Option<Time>,
    /// Whether that took longer than anything is held back.
    was_slow: bool,
    /// How many slots have followed right upon each other.
    streak: u32,
    /// Those that vote on the last slot, and for a moment those that did before.
    backups: BTreeMap<NodeId, Backup>,
}

#[derive(Debug, Default)]
struct Backup {
    /// The last slot that it has replied to before that was decided.
    replied: Option<u64>,
    /// Until when somebody is taken to wait for it to apply what is decided.
    awaited_until: Time,
    /// The request for the slot that is under way, and when it is due.
    request: Option<(Time, StrongMessage)>,
    /// The same of decisions.
    decisions: Vec<(Time, StrongMessage)>,
}

impl Backup {
    fn deadline(&self) -> Option<Time> {
        self.decisions.first().into_iter().chain(&self.request).map(|(due, _)| *due).min()
    }

    /// Whether it is of the quorum for this slot.
    fn is_needed(&self, slot: u64) -> bool {
        self.replied == slot.checked_sub(1)
    }

    /// Whether anybody waits for decisions that are held back.
    fn misses_decisions(&self, now: Time) -> bool {
        now < self.awaited_until
    }

    fn has_room(&self, decision: &StrongMessage) -> bool {
        let held: usize = self.decisions.iter().map(|(_, message)| message.bytes()).sum();
        held + decision.bytes() <= HELD_BYTES_MAX
    }
}

impl Batching {
    /// Takes note of a message of the log that has come.
    pub(super) fn hear(&mut self, now: Time, from: NodeId, purpose: Purpose) {
        match purpose {
            Purpose::Reply(slot) if self.is_under_way(slot) => {
                self.backups.entry(from).and_modify(|backup| backup.replied = Some(slot));
            }
            Purpose::Forward => self.attend(now, from),
            _ => {}
        }
    }

    /// Somebody waits for a backup to apply what is decided.
    pub(super) fn attend(&mut self, now: Time, backup: NodeId) {
        self.backups.entry(backup).and_modify(|backup| backup.awaited_until = now + AWAITED_TIME);
    }

    /// Somebody waits for all backups.
    pub(super) fn attend_all(&mut self, now: Time) {
        for backup in self.backups.values_mut() {
            backup.awaited_until = now + AWAITED_TIME;
        }
    }

    /// A slot is decided: nobody has to be asked for it any more.
    pub(super) fn decide(&mut self, now: Time, slot: u64) {
        if let Some((_, began)) = self.slot.take_if(|(under_way, _)| *under_way <= slot) {
            (self.decided, self.was_slow) = (Some(now), now.since(began) >= HELD_MAX);
            self.backups.values_mut().for_each(|backup| backup.request = None);
        }
    }

    /// Takes the decisions that were held back for a member.
    pub(super) fn take_decisions(
        &mut self,
        to: NodeId,
    ) -> impl Iterator<Item = StrongMessage> + use<> {
        let held = self.backups.get_mut(&to).map(|backup| std::mem::take(&mut backup.decisions));
        held.into_iter().flatten().map(|(_, message)| message)
    }

    /// When something has been held back for long enough.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.backups.values().filter_map(Backup::deadline).min()
    }

    /// Takes a request, and hands back what is to be said now; `Log::say` sends older decisions before it.
    ///
    /// It overtakes the decision right before it, which the backup then applies while its disk syncs. No more than
    /// that one: the library would take the backup to be behind, and fetch what is already on its way.
    pub(super) fn request(
        &mut self,
        now: Time,
        to: NodeId,
        slot: u64,
        message: StrongMessage,
    ) -> [Option<StrongMessage>; 2] {
        if !self.is_under_way(slot) {
            self.begin(now, slot);
        }
        let may_hold = self.is_thrifty(now, slot) && !slot.is_multiple_of(PROBE_SLOTS);
        let backup = self.backups.entry(to).or_default();
        if may_hold && !backup.is_needed(slot) {
            backup.request = Some((now + HELD_MAX, message));
            return [None, None];
        }
        [Some(message), backup.decisions.pop().map(|(_, decision)| decision)]
    }

    /// Takes a decision, and hands it back if it is to be sent now.
    pub(super) fn decision(
        &mut self,
        now: Time,
        to: NodeId,
        slot: u64,
        message: StrongMessage,
    ) -> Option<StrongMessage> {
        let may_hold = self.is_thrifty(now, slot);
        let Some(backup) = self.backups.get_mut(&to) else { return Some(message) };
        if !may_hold || backup.misses_decisions(now) || !backup.has_room(&message) {
            return Some(message);
        }
        backup.decisions.push((now + HELD_MAX, message));
        None
    }

    fn begin(&mut self, now: Time, slot: u64) {
        let follows = self.decided.take().is_some_and(|at| now.since(at) <= PAUSE_MAX);
        self.streak = if follows { self.streak.saturating_add(1) } else { 0 };
        self.slot = Some((slot, now));
        self.backups.retain(|_, backup| {
            backup.is_needed(slot) || backup.deadline().is_some() || now < backup.awaited_until
        });
    }

    /// Takes the requests that are due, and all decisions for whom anything is due or somebody waits.
    pub(super) fn release(&mut self, now: Time) -> Vec<(NodeId, StrongMessage)> {
        let mut released = Vec::new();
        for (to, backup) in &mut self.backups {
            if backup.deadline().is_some_and(|due| due <= now || backup.misses_decisions(now)) {
                let request = backup.request.take_if(|(due, _)| *due <= now);
                let words = backup.decisions.drain(..).chain(request);
                released.extend(words.map(|(_, message)| (*to, message)));
            }
        }
        released
    }

    fn is_under_way(&self, slot: u64) -> bool {
        self.slot.is_some_and(|(under_way, _)| under_way == slot)
    }

    /// Whether anything about this slot may be held back.
    fn is_thrifty(&self, now: Time, slot: u64) -> bool {
        let is_quick = |(under_way, began)| under_way == slot && now.since(began) < HELD_MAX;
        self.streak >= BUSY_SLOTS && !self.was_slow && self.slot.is_some_and(is_quick)
    }
}
