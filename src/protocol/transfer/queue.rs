//! The send queue of one link: the byte ranges of message parts that the peer has requested, in sending order.
//!
//! A range belongs to one of this node's own parts, or is a *stripe* of another node's part that this node forwards as
//! it arrives.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::cache::{Name, Part};

/// Identifies a range by its part's name and its end offset.
pub(super) type Key = (Name, usize);

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The ranges to send, the shortest part first.
    ready: BTreeMap<Key, Queued>,
    /// The keys of `ready`, ordered by rank.
    order: BTreeMap<(u64, u64), Key>,
    /// The stripes whose next bytes have yet to arrive here.
    waiting: BTreeMap<Key, Queued>,
    /// Whether the last piece sent overtook an older range.
    has_passed: bool,
}

#[derive(Debug)]
pub(super) struct Queued {
    /// The sending order, lowest first. The first number is the ID of the range's offer or request, or `u64::MAX` for a
    /// forwarded stripe. The second is the ID of its request.
    pub(super) rank: (u64, u64),
    pub(super) next: usize,
    pub(super) is_stripe: bool,
    /// Pins the part in the cache. `None` for a forwarded stripe, because its receiver can fall back on the source.
    pub(super) part: Option<Arc<Part>>,
}

fn keys_of(name: Name) -> RangeInclusive<Key> {
    (name, 0)..=(name, usize::MAX)
}

impl Queue {
    /// Whether none of this node's own parts is queued. They rank before all forwarded stripes, so checking the first
    /// range is enough.
    pub(super) fn is_idle(&self) -> bool {
        self.order.values().next().and_then(|key| self.ready.get(key)?.part.as_ref()).is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.ready.len() + self.waiting.len()
    }

    pub(super) fn contains(&self, name: Name) -> bool {
        self.ready.range(keys_of(name)).next().is_some()
    }

    /// Queues a range. If it is already queued, it keeps the earlier of the two ranks.
    pub(super) fn insert(&mut self, key: Key, mut queued: Queued) {
        queued.rank = self.remove(key).map_or(queued.rank, |it| it.rank.min(queued.rank));
        self.order.insert(queued.rank, key);
        self.ready.insert(key, queued);
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Queued> {
        let queued = self.ready.remove(&key).or_else(|| self.waiting.remove(&key))?;
        self.order.remove(&queued.rank);
        Some(queued)
    }

    pub(super) fn remove_part(&mut self, name: Name) {
        self.resume(name);
        for (_, queued) in self.ready.extract_if(keys_of(name), |_, _| true) {
            self.order.remove(&queued.rank);
        }
    }

    /// Returns the range to send from next. The oldest range alternates with a range of the shortest part, if that part
    /// is much shorter.
    pub(super) fn front(&self) -> Option<(Key, &Queued)> {
        let (oldest, shortest) = (self.order.values().next()?, self.ready.keys().next()?);
        let passes = !self.has_passed && shortest.0.bytes <= oldest.0.bytes / 4;
        let key = *if passes { shortest } else { oldest };
        Some((key, self.ready.get(&key)?))
    }

    /// Records that a range was sent up to offset `next`, and removes it if it is complete.
    pub(super) fn advance(&mut self, key @ (_, end): Key, next: usize) {
        self.has_passed = self.order.values().next() != Some(&key);
        match self.ready.get_mut(&key) {
            Some(queued) if next < end => queued.next = next,
            _ => drop(self.remove(key)),
        }
    }

    /// Sets a stripe aside until [`Self::resume`].
    pub(super) fn suspend(&mut self, key: Key) {
        if let Some(queued) = self.remove(key) {
            self.waiting.insert(key, queued);
        }
    }

    /// Requeues the suspended stripes of a part after more of it has arrived. Returns whether there were any.
    pub(super) fn resume(&mut self, name: Name) -> bool {
        let before = self.waiting.len();
        for (key, queued) in self.waiting.extract_if(keys_of(name), |_, _| true) {
            self.order.insert(queued.rank, key);
            self.ready.insert(key, queued);
        }
        self.waiting.len() < before
    }

    /// Drops the suspended stripes whose part is not arriving. Requests with an ID above `recent` are kept, because
    /// they may have overtaken the source's offer to this node.
    pub(super) fn sweep(&mut self, recent: u64, is_arriving: impl Fn(Name) -> bool) {
        self.waiting.retain(|(name, _), it| it.rank.1 > recent || is_arriving(*name));
    }
}
