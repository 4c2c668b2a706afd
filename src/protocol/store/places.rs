//! An arena whose items keep their index, called a *place*, until they are removed. It stores the cells of a large key,
//! for example.
//!
//! Items are stored in blocks, so an insert never moves the others. A single vector of a million cells would be copied
//! whole when it grows, which blocks all clients, and would take up to twice the memory.

/// How many places share a block.
pub(super) const BLOCK: usize = 64;

/// An arena of items with stable indexes.
#[derive(Clone, Debug)]
pub(super) struct Places<T> {
    blocks: Vec<Vec<Option<T>>>,
    /// The vacant places. The one that was freed last is reused first.
    free: Vec<u32>,
    /// The number of places, vacant ones included.
    len: usize,
}

impl<T> Default for Places<T> {
    fn default() -> Self {
        Self { blocks: Vec::new(), free: Vec::new(), len: 0 }
    }
}

impl<T> Places<T> {
    /// How many places there are, free ones too.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the place that the next item will get.
    pub(super) fn next(&self) -> u32 {
        let next = || u32::try_from(self.len).expect("an arena has fewer than 2^32 places");
        self.free.last().copied().unwrap_or_else(next)
    }

    #[inline]
    pub(super) fn get(&self, place: u32) -> Option<&T> {
        self.blocks.get(place as usize / BLOCK)?.get(place as usize % BLOCK)?.as_ref()
    }

    #[inline]
    pub(super) fn get_mut(&mut self, place: u32) -> Option<&mut T> {
        self.place_mut(place)?.as_mut()
    }

    fn place_mut(&mut self, place: u32) -> Option<&mut Option<T>> {
        self.blocks.get_mut(place as usize / BLOCK)?.get_mut(place as usize % BLOCK)
    }

    /// Inserts an item and returns its place.
    pub(super) fn put(&mut self, item: T) -> u32 {
        let next = self.next();
        if self.free.pop().is_none() {
            if self.len.is_multiple_of(BLOCK) {
                // The first block grows on demand, because even a small store has many arenas.
                self.blocks.push(Vec::with_capacity(if self.len == 0 { 1 } else { BLOCK }));
            }
            self.blocks[self.len / BLOCK].push(Some(item));
            self.len += 1;
            return next;
        }
        self.blocks[next as usize / BLOCK][next as usize % BLOCK] = Some(item);
        next
    }

    /// Removes and returns the item at `place`, which becomes free.
    pub(super) fn take(&mut self, place: u32) -> Option<T> {
        let item = self.place_mut(place)?.take()?;
        self.free.push(place);
        Some(item)
    }

    /// Frees the last block, so that a large arena can be dropped a little at a time. Returns false if none was left.
    pub(super) fn free_step(&mut self) -> bool {
        self.blocks.pop().is_some()
    }

    /// Iterates over all items with their places, in ascending order of place.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.iter_from(0)
    }

    /// Like `iter`, starting at the place `first`.
    pub(super) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &T)> {
        let blocks = self.blocks.get(first as usize / BLOCK..).unwrap_or_default();
        let places = (first..).zip(blocks.iter().flatten().skip(first as usize % BLOCK));
        places.filter_map(|(place, item)| Some((place, item.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// After any inserts and removals, every item is still at the place that it was given.
        #[test]
        fn items_keep_their_places(steps in proptest::collection::vec((0..4u8, 0..200u32), 0..600)) {
            let (mut places, mut model) = (Places::default(), BTreeMap::new());
            for (number, (step, place)) in steps.into_iter().enumerate() {
                if step == 0 {
                    prop_assert_eq!(places.take(place), model.remove(&place));
                } else {
                    prop_assert!(model.insert(places.next(), number).is_none());
                    places.put(number);
                }
            }
            let all: Vec<_> = places.iter().map(|(place, item)| (place, *item)).collect();
            prop_assert!(all.iter().all(|(place, item)| places.get(*place) == Some(item)));
            prop_assert_eq!(all, model.into_iter().collect::<Vec<_>>());
        }
    }
}
