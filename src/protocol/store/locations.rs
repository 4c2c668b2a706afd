//! A compact list of the cell locations in one block of the dot index.
//!
//! A location is a key's ID and the cell's index within that key. Only large keys need cell indexes, and cells of other
//! keys usually have the cell index 0, so most blocks store just key IDs.

use super::index::{CellLocation, KeyId};

/// A list of locations, at 4 bytes each, or 8 once any of them has a cell index above 0.
#[derive(Debug, Default)]
pub(super) struct CellLocations {
    /// The key ID of each location, followed by its cell index if `has_cell_indexes` is set.
    encoded: Vec<u32>,
    has_cell_indexes: bool,
}

impl CellLocations {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.encoded.len() >> u8::from(self.has_cell_indexes)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.encoded.is_empty()
    }

    /// Returns the last of the first `count` locations, or `None` if `count` is 0 or exceeds the length.
    #[inline]
    pub(super) fn last_of_first(&self, count: usize) -> Option<CellLocation> {
        let offset = self.offset_of(count.checked_sub(1)?);
        let key_id = KeyId(*self.encoded.get(offset)?);
        Some(key_id.location(if self.has_cell_indexes { self.encoded[offset + 1] } else { 0 }))
    }

    #[inline]
    pub(super) fn insert(&mut self, index: usize, location: CellLocation) {
        if location.cell_index > 0 && !self.has_cell_indexes {
            let mut encoded = Vec::with_capacity(2 * self.encoded.capacity());
            encoded.extend(self.encoded.iter().flat_map(|key_id| [*key_id, 0]));
            *self = Self { encoded, has_cell_indexes: true };
        }
        let offset = self.offset_of(index);
        self.encoded.insert(offset, location.key_id.0);
        if self.has_cell_indexes {
            self.encoded.insert(offset + 1, location.cell_index);
        }
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.encoded.drain(self.offset_of(index)..self.offset_of(index + 1));
    }

    /// Copies the location at index `from` over the one at `to`.
    #[inline]
    pub(super) fn copy(&mut self, from: usize, to: usize) {
        // Without cell indexes, this copies the key ID twice, which avoids a branch.
        let (from, to, cell_index_offset) =
            (self.offset_of(from), self.offset_of(to), usize::from(self.has_cell_indexes));
        (self.encoded[to], self.encoded[to + cell_index_offset]) =
            (self.encoded[from], self.encoded[from + cell_index_offset]);
    }

    /// Keeps the first `count` locations, and shrinks the capacity to no less than `capacity_min`.
    pub(super) fn truncate(&mut self, count: usize, capacity_min: usize) {
        self.encoded.truncate(self.offset_of(count));
        self.encoded.shrink_to(self.offset_of(capacity_min));
    }

    /// Returns where the location with this index begins in `encoded`.
    #[inline]
    fn offset_of(&self, index: usize) -> usize {
        index << u8::from(self.has_cell_indexes)
    }
}
