//! Which keys were used least recently, and samples of keys for eviction.
//!
//! Recency is a logical clock that advances with every merged cell. It is local to a replica and affects only
//! which keys that replica proposes to evict.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::index::Slot;
use super::{Shown, Store};
use crate::protocol::model::cell::Key;
use crate::protocol::model::time::WallTime;

/// The clock of one store. It stands at zero while recency is not tracked.
#[derive(Clone, Default)]
pub(super) struct UsageClock(Arc<AtomicU32>);

/// When a key was last read or written.
#[derive(Default)]
pub(super) struct LastUse(AtomicU32);

/// A key that could be evicted.
pub(in crate::protocol) struct Candidate {
    pub(in crate::protocol) key: Key,
    /// How many cells were merged since its last use.
    pub(in crate::protocol) idle: u32,
    pub(in crate::protocol) has_deadline: bool,
}

impl Clone for LastUse {
    fn clone(&self) -> Self {
        Self(self.0.load(Relaxed).into())
    }
}

impl UsageClock {
    #[inline]
    pub(super) fn touch(&self, last: &LastUse) {
        if let now @ 1.. = self.0.load(Relaxed) {
            last.0.store(now, Relaxed);
        }
    }

    /// Counts a write. Only the store's writer calls it.
    #[inline]
    pub(super) fn advance(&self, last: &LastUse) {
        if let now @ 1.. = self.0.load(Relaxed) {
            self.0.store(now.wrapping_add(1).max(1), Relaxed);
            last.0.store(now, Relaxed);
        }
    }
}

impl Store {
    /// Starts or stops tracking when keys are used.
    pub(in crate::protocol) fn track_usage(&self, tracks: bool) {
        let clock = &self.reader.usage.0;
        clock.store(if tracks { clock.load(Relaxed).max(1) } else { 0 }, Relaxed);
    }

    /// The client's key in a slot, if it exists at `now`.
    pub(in crate::protocol) fn candidate(&self, slot: usize, now: WallTime) -> Option<Candidate> {
        let entry = self.entry_in(slot).filter(|it| self.kind_of(it, now).is_some())?;
        let idle = self.reader.usage.0.load(Relaxed).wrapping_sub(entry.last_use.0.load(Relaxed));
        Some(Candidate { key: entry.key.clone(), idle, has_deadline: entry.deadline().is_some() })
    }

    /// The slots of the keys that expire after `now`, the next one first.
    pub(in crate::protocol) fn expiring(&self, now: WallTime) -> impl Iterator<Item = usize> {
        let from = (now.0.saturating_add(1), Slot(0));
        self.ended_from(from, WallTime(u64::MAX)).map(|(_, slot)| slot.0 as usize)
    }

    /// About how much memory deleting a key frees, once its tombstone is collected.
    pub(in crate::protocol) fn bytes_at(&self, key: &[u8], now: WallTime) -> usize {
        self.map.get(key).map_or(0, |entry| key.len() + Shown::of(Some(&entry), now).bytes())
    }

    /// About how much memory the keys take that exist at `now`.
    pub(in crate::protocol) fn live_bytes(&self, now: WallTime) -> usize {
        let bytes = self.memory_bytes().saturating_sub(self.books.tombstone_bytes);
        let expired = self.keys_live() - self.keys_shown(now);
        bytes.saturating_sub(bytes / self.keys_live().max(1) * expired)
    }
}
