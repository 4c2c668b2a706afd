//! Stores the cells of a large key and their names (fields) at stable indexes.
//!
//! The cells are grouped into blocks of `BLOCK_LEN`. The names in a block share one buffer, which saves an allocation
//! per name.

use super::places::{Arena, BLOCK_LEN};
use super::version::Cell;

/// An arena of cells, each with its name.
#[derive(Clone, Default)]
pub(super) struct CellArena {
    cells: Arena<Cell>,
    #[allow(clippy::vec_box, reason = "growth must not copy megabytes")]
    names: Vec<Box<NameBlock>>,
}

/// The concatenated names of `BLOCK_LEN` cells. A removed cell's name remains until its index is reused.
#[derive(Clone)]
struct NameBlock {
    bytes: Vec<u8>,
    /// Where each name begins, and where the last one ends.
    starts: [u32; BLOCK_LEN + 1],
}

impl NameBlock {
    /// Returns the byte range of the name at this offset in the block.
    #[inline]
    fn span(&self, offset: usize) -> std::ops::Range<usize> {
        self.starts[offset] as usize..self.starts[offset + 1] as usize
    }

    #[inline]
    fn name(&self, cell_index: u32) -> &[u8] {
        &self.bytes[self.span(cell_index as usize % BLOCK_LEN)]
    }

    /// Adds a name at `offset`, which must be the block's first unused one.
    fn append(&mut self, offset: usize, name: &[u8]) {
        self.bytes.extend_from_slice(name);
        self.starts[offset + 1] = self.bytes.len() as u32;
        if offset + 1 == BLOCK_LEN {
            // The block is full, so drop the spare capacity. `shrink_to_fit` would not free it, because allocators
            // leave an allocation as it is if it shrinks by less than half. So clone the buffer.
            self.bytes = self.bytes.clone();
        }
    }

    /// Replaces the name at `offset`, and shifts the later names. `count` is the number of names in the block.
    fn replace(&mut self, offset: usize, count: usize, name: &[u8]) {
        let span = self.span(offset);
        let growth = name.len() as i32 - span.len() as i32;
        self.bytes.reserve_exact(name.len().saturating_sub(span.len()));
        self.bytes.splice(span, name.iter().copied());
        self.starts[offset + 1..=count]
            .iter_mut()
            .for_each(|start| *start = start.wrapping_add_signed(growth));
    }
}

impl CellArena {
    /// How many indexes there are, vacant ones too.
    pub(super) fn len(&self) -> usize {
        self.cells.len()
    }

    /// Returns the index that the next cell will get.
    pub(super) fn next_index(&self) -> u32 {
        self.cells.next_index()
    }

    #[inline]
    pub(super) fn get(&self, cell_index: u32) -> Option<(&[u8], &Cell)> {
        self.cells
            .get(cell_index)
            .map(|cell| (self.names[cell_index as usize / BLOCK_LEN].name(cell_index), cell))
    }

    #[inline]
    pub(super) fn get_mut(&mut self, cell_index: u32) -> Option<(&[u8], &mut Cell)> {
        self.cells
            .get_mut(cell_index)
            .map(|cell| (self.names[cell_index as usize / BLOCK_LEN].name(cell_index), cell))
    }

    /// Stores a cell and its name at `next_index`.
    pub(super) fn put(&mut self, name: &[u8], cell: Cell) {
        let (len_before, cell_index) = (self.len(), self.cells.put(cell) as usize);
        let (block, offset) = (cell_index / BLOCK_LEN, cell_index % BLOCK_LEN);
        if block == self.names.len() {
            self.names.push(Box::new(NameBlock { bytes: Vec::new(), starts: [0; BLOCK_LEN + 1] }));
        }
        let is_appended = cell_index == len_before;
        if is_appended {
            self.names[block].append(offset, name)
        } else {
            let names_in_block = BLOCK_LEN.min(len_before - block * BLOCK_LEN);
            self.names[block].replace(offset, names_in_block, name)
        }
    }

    pub(super) fn take(&mut self, cell_index: u32) -> Option<Cell> {
        self.cells.take(cell_index)
    }

    /// Frees the last block, as one step of an incremental drop. Returns false if none was left.
    pub(super) fn free_last_block(&mut self) -> bool {
        self.names.pop();
        self.cells.free_last_block()
    }

    /// The cells from the index `first` on, with their indexes and names.
    pub(super) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &[u8], &Cell)> {
        self.cells.iter_from(first).map(|(cell_index, cell)| {
            (cell_index, self.names[cell_index as usize / BLOCK_LEN].name(cell_index), cell)
        })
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
            let (mut arena, mut model) = (CellArena::default(), BTreeMap::new());
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(1), origin: Origin(1) };
            for (seq, (step, number)) in (1..).zip(steps) {
                if step == 0 {
                    prop_assert_eq!(arena.take(number).is_some(), model.remove(&number).is_some());
                } else {
                    let name = vec![seq as u8; number as usize];
                    model.insert(arena.next_index(), (name.clone(), seq));
                    arena.put(&name, Cell::new(stamp, seq, Content::Tombstone, Seen::default()));
                }
            }
            let all = arena.iter_from(0).map(|(cell_index, name, cell)| (cell_index, (name.to_vec(), cell.dot().seq)));
            prop_assert_eq!(all.collect::<BTreeMap<_, _>>(), model);
        }
    }
}
