//! Bounds the log's *tail*: the consensus records since the last truncation, which a voter keeps in memory.
//!
//! There are three thresholds:
//! - A *long* tail is worth truncating, but the truncation waits for live voters that still lack its slots.
//! - A *full* tail is truncated anyway, and those voters then need a state transfer.
//! - A voter that does not *follow* the log, which means that it applies no slots, cannot truncate. Once its tail is
//!   *overfull*, it accepts no more consensus messages.
//!
//! Under a memory limit the thresholds are also *shares* of that limit, and the tails of all shards of a node count
//! together.

use std::time::Duration;

use super::Log;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::share::Share;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::strong::group::Group;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Voter;

/// The slots of a long tail. A voter that misses more while it is down may need a state transfer.
const LONG_TAIL_SLOTS: u64 = 4_096;

/// The bytes of records of a long tail.
pub(crate) const LONG_TAIL_BYTES: usize = 16 << 20;

/// The slots and the bytes of a full tail.
const FULL_TAIL_SLOTS: u64 = 2 * LONG_TAIL_SLOTS;
const FULL_TAIL_BYTES: usize = 4 * LONG_TAIL_BYTES;

/// The bytes of an overfull tail: twice those of a full one.
pub(crate) const OVERFULL_TAIL_BYTES: usize = 2 * FULL_TAIL_BYTES;

/// Under a memory limit, the bytes of all tails when they are long, and when they are full. The consensus library holds
/// about as much again.
const LONG_TAIL_SHARE: Share = Share { divisor: 32, bytes_min: 1 << 20 };
const FULL_TAIL_SHARE: Share = Share { divisor: 8, bytes_min: 4 << 20 };

/// The shards of a node divide the long share, but each gets at least this much, because each truncation costs a sync.
const LONG_TAIL_BYTES_MIN: usize = 16 << 10;

/// The full share grows to make room for this many records of the largest present size. A slot has two records.
const KEPT_RECORDS_MIN: usize = 8;

/// A tail is also long once its size has been at least [`AGED_BYTES_MIN`] for this time, so that a burst's values do
/// not stay in memory.
const AGE_MAX: Duration = Duration::from_secs(10);
const AGED_BYTES_MIN: usize = 256 << 10;

/// Replaces `AGED_BYTES_MIN` while a voter is down, because replaying a tail below this size is faster than a state
/// transfer.
const AGED_BYTES_MIN_FOR_ABSENT: usize = 2 << 20;

impl Log {
    pub(crate) fn tail_bytes(&self) -> usize {
        self.group().map_or(0, Group::records_bytes)
    }

    /// Truncates the log if that is due. Returns whether it did.
    pub(crate) fn truncate(
        &mut self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
    ) -> bool {
        let is_up_to_date = self.follows(hard_state) && self.pending.is_empty();
        let is_large = self.tail_bytes() >= AGED_BYTES_MIN;
        self.tail_aged_at = is_large.then(|| self.tail_aged_at.unwrap_or(now + AGE_MAX));
        let (slot, voter_set) = (hard_state.ledger.slot, &hard_state.ledger.voter_set);
        let is_up = |node: &NodeId| *node == state.config().node || peers.live(*node).is_some();
        let bytes_max_by_age = match self.tail_aged_at {
            Some(at) if at <= now && voter_set.values().all(is_up) => AGED_BYTES_MIN,
            Some(at) if at <= now => AGED_BYTES_MIN_FOR_ABSENT,
            _ => usize::MAX,
        };
        let bytes_max = long_tail_bytes(state).min(bytes_max_by_age);
        let Some(group) = self.role.group_mut() else { return false };
        if !is_up_to_date
            || !group.is_tail_at_least(LONG_TAIL_SLOTS, bytes_max)
            || group.slots_delivered() != slot
        {
            return false;
        }
        let end = group.plan_truncation();
        let still_needs_slots = |(voter, node): (&Voter, &NodeId)| {
            peers.live(*node).is_some()
                && self.progress.reported.get(voter).is_some_and(|(_, applied)| *applied < end)
        };
        let is_full = group.is_tail_at_least(FULL_TAIL_SLOTS, FULL_TAIL_BYTES)
            || full_shares_used(state, group) >= 1;
        // A truncation writes the remaining slots to the journal again, so it also waits while the disk has a long
        // queue.
        let disk_lags =
            || group.unsynced_bytes() >= LONG_TAIL_SHARE.of(state.config().memory_bytes_max);
        if !is_full && (voter_set.iter().any(still_needs_slots) || disk_lags()) {
            return false;
        }
        group.truncate(now, is_full);
        self.tail_aged_at = None;
        true
    }

    /// Whether the tail is large enough to become long by its age, and is not yet that old.
    pub(super) fn is_aging(&self, now: Time) -> bool {
        self.tail_aged_at.is_some_and(|at| now < at)
    }

    /// Whether the tail is twice as large as a full one, in bytes or by its share of the memory limit.
    pub(super) fn is_overfull(&self, state: &Replicated) -> bool {
        let is_beyond_share = |group: &Group| {
            group.records_bytes() >= long_tail_bytes(state) && full_shares_used(state, group) >= 2
        };
        self.tail_bytes() > OVERFULL_TAIL_BYTES || self.group().is_some_and(is_beyond_share)
    }
}

/// Returns the size in bytes at which this replica's tail counts as long.
fn long_tail_bytes(state: &Replicated) -> usize {
    let Some(limit) = state.config().memory_bytes_max else { return LONG_TAIL_BYTES };
    (LONG_TAIL_SHARE.of(Some(limit)) / (1 + state.other_logs().count))
        .clamp(LONG_TAIL_BYTES_MIN, LONG_TAIL_BYTES)
}

/// How many whole times the node's tails fill `FULL_TAIL_SHARE`.
fn full_shares_used(state: &Replicated, group: &Group) -> usize {
    let share = FULL_TAIL_SHARE.of(state.config().memory_bytes_max);
    let node_bytes = group.records_bytes() + state.other_logs().bytes;
    node_bytes / share.max(KEPT_RECORDS_MIN * group.largest_record_bytes())
}
