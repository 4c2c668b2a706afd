//! Stores the names and cells of a large key at stable positions, called *places*.
//!
//! Places are grouped into blocks of `BLOCK`. The names in a block share one buffer, which saves an allocation per
//! name.

use super::places::{BLOCK, Places};
use super::version::Cell;

/// An arena of cells, each with its name.
#[derive(Clone, Default)]
pub(super) struct NamedPlaces {
    cells: Places<Cell>,
    #[allow(clippy::vec_box, reason = "growth must not copy megabytes")]
    names: Vec<Box<Block>>,
}

/// The concatenated names of [`BLOCK`] places. The name of a freed place remains until the place is reused.
#[derive(Clone)]
struct Block {
    bytes: Vec<u8>,
    /// Where each name begins, and where the last one ends.
    starts: [u32; BLOCK + 1],
}

impl Block {
    /// Returns the byte range of the name with this index in the block.
    #[inline]
    fn span(&self, index: usize) -> std::ops::Range<usize> {
        self.starts[index] as usize..self.starts[index + 1] as usize
    }

    #[inline]
    fn name(&self, place: u32) -> &[u8] {
        &self.bytes[self.span(place as usize % BLOCK)]
    }

    /// Adds a name at `index`, which must be the block's first unused index.
    fn append(&mut self, index: usize, name: &[u8]) {
        self.bytes.extend_from_slice(name);
        self.starts[index + 1] = self.bytes.len() as u32;
        if index + 1 == BLOCK {
            // The block is full, so drop the spare capacity. `shrink_to_fit` would not free it, because allocators
            // leave an allocation as it is if it shrinks by less than half. So clone the buffer.
            self.bytes = self.bytes.clone();
        }
    }

    /// Replaces the name at `index`, and shifts the later names. `count` is the number of names in the block.
    fn replace(&mut self, index: usize, count: usize, name: &[u8]) {
        let span = self.span(index);
        let growth = name.len() as i32 - span.len() as i32;
        self.bytes.reserve_exact(name.len().saturating_sub(span.len()));
        self.bytes.splice(span, name.iter().copied());
        self.starts[index + 1..=count]
            .iter_mut()
            .for_each(|start| *start = start.wrapping_add_signed(growth));
    }
}

impl NamedPlaces {
    /// How many places there are, free ones too.
    pub(super) fn len(&self) -> usize {
        self.cells.len()
    }

    /// Returns the place that the next cell will get.
    pub(super) fn next(&self) -> u32 {
        self.cells.next()
    }

    #[inline]
    pub(super) fn get(&self, place: u32) -> Option<(&[u8], &Cell)> {
        self.cells.get(place).map(|cell| (self.names[place as usize / BLOCK].name(place), cell))
    }

    #[inline]
    pub(super) fn get_mut(&mut self, place: u32) -> Option<(&[u8], &mut Cell)> {
        self.cells.get_mut(place).map(|cell| (self.names[place as usize / BLOCK].name(place), cell))
    }

    /// Stores a cell and its name at the place that `next` has announced.
    pub(super) fn put(&mut self, name: &[u8], cell: Cell) {
        let (places_before, place) = (self.len(), self.cells.put(cell) as usize);
        let (block, index) = (place / BLOCK, place % BLOCK);
        if block == self.names.len() {
            self.names.push(Box::new(Block { bytes: Vec::new(), starts: [0; BLOCK + 1] }));
        }
        let is_new_place = place == places_before;
        if is_new_place {
            self.names[block].append(index, name)
        } else {
            let names_in_block = BLOCK.min(places_before - block * BLOCK);
            self.names[block].replace(index, names_in_block, name)
        }
    }

    pub(super) fn take(&mut self, place: u32) -> Option<Cell> {
        self.cells.take(place)
    }

    /// Frees the last block, as one step of an incremental drop. Returns false if none was left.
    pub(super) fn free_step(&mut self) -> bool {
        self.names.pop();
        self.cells.free_step()
    }

    /// The cells from a place on, with their places and names.
    pub(super) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &[u8], &Cell)> {
        self.cells
            .iter_from(first)
            .map(|(place, cell)| (place, self.names[place as usize / BLOCK].name(place), cell))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::{Content, Seen};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};

    proptest! {
        #[test]
        fn a_name_stays_with_its_cell(steps in proptest::collection::vec((0..3u8, 0..200u32), 0..500)) {
            let (mut places, mut model) = (NamedPlaces::default(), BTreeMap::new());
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(1), origin: Origin(1) };
            for (seq, (step, number)) in (1..).zip(steps) {
                if step == 0 {
                    prop_assert_eq!(places.take(number).is_some(), model.remove(&number).is_some());
                } else {
                    let name = vec![seq as u8; number as usize];
                    model.insert(places.next(), (name.clone(), seq));
                    places.put(&name, Cell::new(stamp, seq, Content::Tombstone, Seen::default()));
                }
            }
            let all = places.iter_from(0).map(|(place, name, cell)| (place, (name.to_vec(), cell.dot().seq)));
            prop_assert_eq!(all.collect::<BTreeMap<_, _>>(), model);
        }
    }
}
