//! The send queue of one link: the byte ranges of message parts that the peer has requested, in sending order.
//!
//! A sender *offers* a message, and the peer requests the message's *parts* (large sections) that it lacks. A request
//! names a *range* of a part: all that is missing, or one *stripe* if several receivers share the part. A range is sent
//! in *pieces*, one per frame.
//!
//! A range belongs to one of this node's own parts, or is a stripe of another node's part that this node forwards as it
//! arrives. That other node is the part's *source*.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::cache::{Part, PartName};

/// A part may overtake the oldest range if it is at least this many times shorter than that range's part.
const OVERTAKING_RATIO: usize = 4;

/// The `Rank::offer_id` of a forwarded stripe, which puts it behind all of this node's own parts.
pub(super) const FORWARDED_OFFER_ID: u64 = u64::MAX;

/// Identifies a range by its part's name and its end offset.
pub(super) type Key = (PartName, usize);

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The ranges that can be sent, sorted by their parts' lengths. `order` has the sending order.
    ready: BTreeMap<Key, QueuedRange>,
    /// The keys of `ready`, ordered by rank.
    order: BTreeMap<Rank, Key>,
    /// The stripes whose next bytes have yet to arrive here.
    suspended: BTreeMap<Key, QueuedRange>,
    /// Whether the last piece sent overtook an older range.
    has_overtaken: bool,
}

/// A range's place in the sending order, lowest first. A link numbers offers and requests with one counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    /// For a stripe of this node's own part, the ID of the offer, so that the stripe goes ahead of later values. For an
    /// unstriped part it equals `request_id`, and for a forwarded stripe it is `FORWARDED_OFFER_ID`.
    pub(super) offer_id: u64,
    /// The ID that the peer's request got when it arrived.
    pub(super) request_id: u64,
}

#[derive(Debug)]
pub(super) struct QueuedRange {
    pub(super) rank: Rank,
    /// The offset of the first byte that is not sent yet.
    pub(super) next_offset: usize,
    pub(super) is_stripe: bool,
    /// Pins the part in the cache. `None` for a forwarded stripe, because its receiver can fall back on the source.
    pub(super) part: Option<Arc<Part>>,
}

fn keys_of(name: PartName) -> RangeInclusive<Key> {
    (name, 0)..=(name, usize::MAX)
}

impl Queue {
    /// Whether none of this node's own parts is queued. Own parts rank before all forwarded stripes, so checking the
    /// first range is enough.
    pub(super) fn has_no_own_parts(&self) -> bool {
        self.order.values().next().and_then(|key| self.ready.get(key)?.part.as_ref()).is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.ready.len() + self.suspended.len()
    }

    /// Whether a range of this part is queued and not suspended.
    pub(super) fn has_ready_range(&self, name: PartName) -> bool {
        self.ready.range(keys_of(name)).next().is_some()
    }

    /// Queues a range. If it is already queued, it keeps the earlier of the two ranks.
    pub(super) fn insert(&mut self, key: Key, mut queued: QueuedRange) {
        queued.rank = self.remove(key).map_or(queued.rank, |it| it.rank.min(queued.rank));
        self.order.insert(queued.rank, key);
        self.ready.insert(key, queued);
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<QueuedRange> {
        let queued = self.ready.remove(&key).or_else(|| self.suspended.remove(&key))?;
        self.order.remove(&queued.rank);
        Some(queued)
    }

    /// Removes all ranges of a part, including suspended ones.
    pub(super) fn remove_part(&mut self, name: PartName) {
        self.resume(name);
        for (_, queued) in self.ready.extract_if(keys_of(name), |_, _| true) {
            self.order.remove(&queued.rank);
        }
    }

    /// Returns the range to send from next. The oldest range alternates with a range of the shortest part, if that part
    /// is much shorter, so that a small value does not wait for a huge one.
    pub(super) fn front(&self) -> Option<(Key, &QueuedRange)> {
        let (oldest, shortest) = (self.order.values().next()?, self.ready.keys().next()?);
        let ((oldest_name, _), (shortest_name, _)) = (oldest, shortest);
        let overtakes =
            !self.has_overtaken && shortest_name.bytes <= oldest_name.bytes / OVERTAKING_RATIO;
        let key = *if overtakes { shortest } else { oldest };
        Some((key, self.ready.get(&key)?))
    }

    /// Records that a range was sent up to `next_offset`, and removes it if it is complete.
    pub(super) fn advance(&mut self, key @ (_, end): Key, next_offset: usize) {
        self.has_overtaken = self.order.values().next() != Some(&key);
        match self.ready.get_mut(&key) {
            Some(queued) if next_offset < end => queued.next_offset = next_offset,
            _ => drop(self.remove(key)),
        }
    }

    /// Sets a stripe aside until [`Self::resume`].
    pub(super) fn suspend(&mut self, key: Key) {
        if let Some(queued) = self.remove(key) {
            self.suspended.insert(key, queued);
        }
    }

    /// Requeues the suspended stripes of a part after more of it has arrived. Returns whether there were any.
    pub(super) fn resume(&mut self, name: PartName) -> bool {
        let before = self.suspended.len();
        for (key, queued) in self.suspended.extract_if(keys_of(name), |_, _| true) {
            self.order.insert(queued.rank, key);
            self.ready.insert(key, queued);
        }
        self.suspended.len() < before
    }

    /// Drops the suspended stripes whose part is not arriving here. Requests since the last tick are kept, because a
    /// peer may ask for a stripe before the source has told this node of the part.
    pub(super) fn sweep(&mut self, id_at_last_tick: u64, is_arriving: impl Fn(PartName) -> bool) {
        self.suspended.retain(|(name, _), queued| {
            queued.rank.request_id > id_at_last_tick || is_arriving(*name)
        });
    }
}
