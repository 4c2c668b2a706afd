//! Buffers decided slots until this voter follows the log again and has applied the slots before them.

use std::collections::VecDeque;

use bytes::Bytes;

/// The most decided slots that a voter buffers while it does not follow the log.
const PENDING_SLOTS_MAX: usize = 4_096;

/// The size limit of that buffer.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// Decided slots with their entries, in the order of delivery.
#[derive(Debug, Default)]
pub(super) struct PendingSlots {
    slots: VecDeque<(u64, Vec<Bytes>)>,
    /// The bytes pushed since the buffer was last empty. Popping does not lower this, so it is an upper bound.
    bytes: usize,
}

impl PendingSlots {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The first buffered slot that is not before `slot`.
    pub(super) fn first_from(&self, slot: u64) -> Option<u64> {
        self.slots.iter().map(|(slot, _)| *slot).find(|it| *it >= slot)
    }

    /// Appends a slot. A full buffer is emptied first, and this voter then needs a state transfer that reaches `slot`.
    pub(super) fn push(&mut self, slot: u64, entries: Vec<Bytes>) {
        if self.slots.len() >= PENDING_SLOTS_MAX || self.bytes > PENDING_BYTES_MAX {
            self.clear();
        }
        if self.is_empty() {
            self.bytes = 0;
        }
        self.bytes += entries.iter().map(Bytes::len).sum::<usize>();
        self.slots.push_back((slot, entries));
    }

    /// Takes the oldest slot.
    pub(super) fn pop(&mut self) -> Option<(u64, Vec<Bytes>)> {
        self.slots.pop_front()
    }

    /// Undoes [`Self::pop`].
    pub(super) fn put_back(&mut self, slot: (u64, Vec<Bytes>)) {
        self.slots.push_front(slot);
    }

    pub(super) fn clear(&mut self) {
        self.slots.clear();
    }
}
