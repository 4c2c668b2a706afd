//! An arena whose items keep their index until they are removed. It stores the cells of a large key, for example.
//!
//! Items are stored in blocks, so an insert never moves the others. A single vector of a million cells would be copied
//! whole when it grows, which blocks all clients, and would take up to twice the memory.

/// How many items share a block.
pub(super) const BLOCK_LEN: usize = 64;

/// An arena of items with stable indexes.
#[derive(Clone, Debug)]
pub(super) struct Arena<T> {
    blocks: Vec<Vec<Option<T>>>,
    /// The indexes without an item. The one that was freed last is reused first.
    vacant: Vec<u32>,
    /// The number of indexes, vacant ones included.
    len: usize,
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Self { blocks: Vec::new(), vacant: Vec::new(), len: 0 }
    }
}

impl<T> Arena<T> {
    /// How many indexes there are, vacant ones too.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the index that the next item will get.
    pub(super) fn next_index(&self) -> u32 {
        let next = || u32::try_from(self.len).expect("an arena has fewer than 2^32 places");
        self.vacant.last().copied().unwrap_or_else(next)
    }

    #[inline]
    pub(super) fn get(&self, index: u32) -> Option<&T> {
        self.blocks.get(index as usize / BLOCK_LEN)?.get(index as usize % BLOCK_LEN)?.as_ref()
    }

    #[inline]
    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.entry_mut(index)?.as_mut()
    }

    fn entry_mut(&mut self, index: u32) -> Option<&mut Option<T>> {
        self.blocks.get_mut(index as usize / BLOCK_LEN)?.get_mut(index as usize % BLOCK_LEN)
    }

    /// Inserts an item and returns its index.
    pub(super) fn put(&mut self, item: T) -> u32 {
        let next = self.next_index();
        if self.vacant.pop().is_none() {
            if self.len.is_multiple_of(BLOCK_LEN) {
                // The first block grows on demand, because even a small store has many arenas.
                self.blocks.push(Vec::with_capacity(if self.len == 0 { 1 } else { BLOCK_LEN }));
            }
            self.blocks[self.len / BLOCK_LEN].push(Some(item));
            self.len += 1;
            return next;
        }
        self.blocks[next as usize / BLOCK_LEN][next as usize % BLOCK_LEN] = Some(item);
        next
    }

    /// Removes and returns the item at `index`, which becomes vacant.
    pub(super) fn take(&mut self, index: u32) -> Option<T> {
        let item = self.entry_mut(index)?.take()?;
        self.vacant.push(index);
        Some(item)
    }

    /// Frees the last block, so that a large arena can be dropped a little at a time. Returns false if none was left.
    pub(super) fn free_last_block(&mut self) -> bool {
        self.blocks.pop().is_some()
    }

    /// Iterates over all items with their indexes, in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.iter_from(0)
    }

    /// Like `iter`, starting at the index `first`.
    pub(super) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &T)> {
        let blocks = self.blocks.get(first as usize / BLOCK_LEN..).unwrap_or_default();
        let entries = (first..).zip(blocks.iter().flatten().skip(first as usize % BLOCK_LEN));
        entries.filter_map(|(index, item)| Some((index, item.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// After any inserts and removals, every item is still at the index that it was given.
        #[test]
        fn items_keep_their_indexes(steps in proptest::collection::vec((0..4u8, 0..200u32), 0..600)) {
            let (mut entries, mut model) = (Arena::default(), BTreeMap::new());
            for (number, (step, index)) in steps.into_iter().enumerate() {
                if step == 0 {
                    prop_assert_eq!(entries.take(index), model.remove(&index));
                } else {
                    prop_assert!(model.insert(entries.next_index(), number).is_none());
                    entries.put(number);
                }
            }
            let all: Vec<_> = entries.iter().map(|(index, item)| (index, *item)).collect();
            prop_assert!(all.iter().all(|(index, item)| entries.get(*index) == Some(item)));
            prop_assert_eq!(all, model.into_iter().collect::<Vec<_>>());
        }
    }
}
