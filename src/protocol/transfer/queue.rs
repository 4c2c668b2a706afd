//! The ranges of parts that one peer has asked for, in the order in which they are sent.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::cache::{Name, Part};

/// A part and the end of a range in it.
pub(super) type Key = (Name, usize);

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The ranges to send, the shortest part first.
    ready: BTreeMap<Key, Queued>,
    /// Their keys by rank.
    order: BTreeMap<(u64, u64), Key>,
    /// The stripes whose next bytes have yet to arrive here.
    waiting: BTreeMap<Key, Queued>,
    /// Whether the last piece passed an older part.
    has_passed: bool,
}

#[derive(Debug)]
pub(super) struct Queued {
    /// The number of its offer or request, or the greatest if it is forwarded; then that of its request.
    pub(super) rank: (u64, u64),
    pub(super) next: usize,
    pub(super) is_stripe: bool,
    /// Keeps the part in the cache. A forwarder keeps nothing for its receivers, as they can ask the source.
    pub(super) part: Option<Arc<Part>>,
}

fn keys_of(name: Name) -> RangeInclusive<Key> {
    (name, 0)..=(name, usize::MAX)
}

impl Queue {
    /// Whether no part of this node waits. Those come before all forwarded stripes.
    pub(super) fn is_idle(&self) -> bool {
        self.order.values().next().and_then(|key| self.ready.get(key)?.part.as_ref()).is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.ready.len() + self.waiting.len()
    }

    pub(super) fn contains(&self, name: Name) -> bool {
        self.ready.range(keys_of(name)).next().is_some()
    }

    /// A range that is asked for again keeps its better rank.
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

    /// The oldest range, or in turn with it, one of a much shorter part.
    pub(super) fn front(&self) -> Option<(Key, &Queued)> {
        let (oldest, shortest) = (self.order.values().next()?, self.ready.keys().next()?);
        let passes = !self.has_passed && shortest.0.bytes <= oldest.0.bytes / 4;
        let key = *if passes { shortest } else { oldest };
        Some((key, self.ready.get(&key)?))
    }

    /// Notes that a range was sent up to `next`.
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

    /// Notes that more of a part has arrived. Returns whether a stripe waited for it.
    pub(super) fn resume(&mut self, name: Name) -> bool {
        let before = self.waiting.len();
        for (key, queued) in self.waiting.extract_if(keys_of(name), |_, _| true) {
            self.order.insert(queued.rank, key);
            self.ready.insert(key, queued);
        }
        self.waiting.len() < before
    }

    /// Drops the stripes that wait in vain. Those after request number `recent` may have overtaken their offer.
    pub(super) fn sweep(&mut self, recent: u64, is_arriving: impl Fn(Name) -> bool) {
        self.waiting.retain(|(name, _), it| it.rank.1 > recent || is_arriving(*name));
    }
}
