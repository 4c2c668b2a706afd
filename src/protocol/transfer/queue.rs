//! The send queue of one link: the byte ranges of message parts that the peer has requested, in sending order.
//!
//! A node does not send the large sections of a message, its *parts*, right away. It *offers* the message, and the peer
//! requests a byte *range* of each part that it lacks. The queue has one entry per range, and a range is sent in
//! *pieces*, one per frame. There are three kinds of range:
//!
//! - All that the peer lacks of one of this node's own parts.
//! - One *stripe* of an own part. If A sends the same large part to B and C, it divides the part into two stripes,
//!   and sends one to each (`stripes`).
//! - A *forwarded* stripe. B passes its stripe on to C while it is still receiving it from A, the part's *source*.
//!   Whenever B has sent all that has arrived so far, the range is *suspended* until more arrives.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::cache::{Part, PartName};

/// A range may overtake the first in the sending order if its part is at least this many times shorter.
const OVERTAKING_RATIO: usize = 4;

/// The `SendRank::offer_id` of a forwarded stripe, which puts it behind all of this node's own parts.
pub(super) const FORWARDED_OFFER_ID: u64 = u64::MAX;

/// Identifies a range by its part's name and its end offset.
pub(super) type RangeKey = (PartName, usize);

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The ranges that are not suspended. A `PartName` sorts by the part's length, so the first entry belongs to the
    /// shortest part.
    ready: BTreeMap<RangeKey, QueuedRange>,
    /// The keys of `ready`, in sending order.
    order: BTreeMap<SendRank, RangeKey>,
    /// The forwarded stripes whose next bytes have yet to arrive here.
    suspended: BTreeMap<RangeKey, QueuedRange>,
    /// Whether the last piece sent overtook the first range in `order`. The next piece then must not.
    last_piece_overtook: bool,
}

/// A range's position in the sending order, lowest first.
///
/// The link numbers its own offers and the peer's requests with one counter, so the IDs of both kinds tell which came
/// first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct SendRank {
    /// The main sort key, which depends on the kind of range:
    /// - For a part without stripes it equals `request_id`, so such parts go in the order of their requests.
    /// - For a stripe of an own part it is the ID of the part's offer. Even a stripe that is requested late then goes
    ///   ahead of the values that were offered after it.
    /// - For a forwarded stripe it is `FORWARDED_OFFER_ID`.
    pub(super) offer_id: u64,
    /// The ID that the peer's request got when it arrived.
    pub(super) request_id: u64,
}

#[derive(Debug)]
pub(super) struct QueuedRange {
    pub(super) rank: SendRank,
    /// The offset of the first byte that is not sent yet.
    pub(super) next_offset: usize,
    pub(super) is_stripe: bool,
    /// Keeps the part from being evicted from the cache. `None` for a forwarded stripe: if this node loses that part,
    /// the peer can still fetch it from the source.
    pub(super) part: Option<Arc<Part>>,
}

/// Returns the bounds of the keys of all ranges of one part.
fn keys_of(name: PartName) -> RangeInclusive<RangeKey> {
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
    pub(super) fn insert(&mut self, key: RangeKey, mut queued: QueuedRange) {
        queued.rank = self.remove(key).map_or(queued.rank, |it| it.rank.min(queued.rank));
        self.order.insert(queued.rank, key);
        self.ready.insert(key, queued);
    }

    pub(super) fn remove(&mut self, key: RangeKey) -> Option<QueuedRange> {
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

    /// Returns the range to send the next piece from. That is normally the first in the sending order. But if a much
    /// shorter part is queued, it gets every second piece, so that a small value does not wait for a huge one.
    pub(super) fn next_range(&self) -> Option<(RangeKey, &QueuedRange)> {
        let (first, shortest) = (self.order.values().next()?, self.ready.keys().next()?);
        let ((first_name, _), (shortest_name, _)) = (first, shortest);
        let overtakes =
            !self.last_piece_overtook && shortest_name.bytes <= first_name.bytes / OVERTAKING_RATIO;
        let key = *if overtakes { shortest } else { first };
        Some((key, self.ready.get(&key)?))
    }

    /// Records that a range was sent up to `next_offset`, and removes it if it is complete.
    pub(super) fn advance(&mut self, key @ (_, end): RangeKey, next_offset: usize) {
        self.last_piece_overtook = self.order.values().next() != Some(&key);
        match self.ready.get_mut(&key) {
            Some(queued) if next_offset < end => queued.next_offset = next_offset,
            _ => drop(self.remove(key)),
        }
    }

    /// Sets a stripe aside until [`Self::resume`].
    pub(super) fn suspend(&mut self, key: RangeKey) {
        if let Some(queued) = self.remove(key) {
            self.suspended.insert(key, queued);
        }
    }

    /// Requeues the suspended stripes of a part after more of it has arrived. Returns whether there were any.
    pub(super) fn resume(&mut self, name: PartName) -> bool {
        let suspended_count_before = self.suspended.len();
        for (key, queued) in self.suspended.extract_if(keys_of(name), |_, _| true) {
            self.order.insert(queued.rank, key);
            self.ready.insert(key, queued);
        }
        self.suspended.len() < suspended_count_before
    }

    /// Drops the suspended stripes whose part this node is not receiving, because nothing would ever resume them.
    ///
    /// A peer may ask for a stripe before the source has told this node of the part. So a stripe is kept if it was
    /// requested after the last tick, when the link's counter stood at `id_at_last_tick`.
    pub(super) fn drop_stale_stripes(
        &mut self,
        id_at_last_tick: u64,
        is_arriving: impl Fn(PartName) -> bool,
    ) {
        self.suspended.retain(|(name, _), queued| {
            queued.rank.request_id > id_at_last_tick || is_arriving(*name)
        });
    }
}
