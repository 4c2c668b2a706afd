//! A compact list of the cell locations in one block of the dot index.
//!
//! A location is a key's number (its *slot*) and the cell's position within that key (its *place*). Only cells of large
//! keys have a place other than 0, so most blocks store just slots.

use super::index::{CellLocation, Slot};

/// A list of locations, at 4 bytes each, or 8 once any of them has a place.
#[derive(Debug, Default)]
pub(super) struct CellLocations {
    /// The slot of each location, followed by its place if `has_places` is set.
    encoded: Vec<u32>,
    has_places: bool,
}

impl CellLocations {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.encoded.len() >> u8::from(self.has_places)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.encoded.is_empty()
    }

    /// Returns the last of the first `count` locations, or `None` if `count` is 0 or exceeds the length.
    #[inline]
    pub(super) fn last_of(&self, count: usize) -> Option<CellLocation> {
        let at = self.start(count.checked_sub(1)?);
        let slot = Slot(*self.encoded.get(at)?);
        Some(slot.location(if self.has_places { self.encoded[at + 1] } else { 0 }))
    }

    #[inline]
    pub(super) fn insert(&mut self, at: usize, location: CellLocation) {
        if location.place > 0 && !self.has_places {
            let mut encoded = Vec::with_capacity(2 * self.encoded.capacity());
            encoded.extend(self.encoded.iter().flat_map(|slot| [*slot, 0]));
            *self = Self { encoded, has_places: true };
        }
        let at = self.start(at);
        self.encoded.insert(at, location.slot.0);
        if self.has_places {
            self.encoded.insert(at + 1, location.place);
        }
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.encoded.drain(self.start(at)..self.start(at + 1));
    }

    /// Copies the location at index `from` over the one at `to`.
    #[inline]
    pub(super) fn copy(&mut self, from: usize, to: usize) {
        let (from, to, last) = (self.start(from), self.start(to), usize::from(self.has_places));
        (self.encoded[to], self.encoded[to + last]) =
            (self.encoded[from], self.encoded[from + last]);
    }

    /// Keeps the first `count` locations, and shrinks the capacity to no less than `capacity_min`.
    pub(super) fn truncate(&mut self, count: usize, capacity_min: usize) {
        self.encoded.truncate(self.start(count));
        self.encoded.shrink_to(self.start(capacity_min));
    }

    /// Returns where the location with this index begins in `encoded`.
    #[inline]
    fn start(&self, at: usize) -> usize {
        at << u8::from(self.has_places)
    }
}
