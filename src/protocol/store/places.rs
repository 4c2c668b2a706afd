//! Places where things stay until they are taken out, as the cells of a large key do.
//!
//! They lie in blocks, so that one more never moves those that are there: a vector of a million cells
//! would be copied as a whole when it grows, while everybody waits, and take up to twice the memory.

/// How many places share a block.
pub(super) const BLOCK: usize = 64;

/// Things in numbered places.
#[derive(Clone, Debug)]
pub(super) struct Places<T> {
    blocks: Vec<Vec<Option<T>>>,
    /// Those where there is nothing.
    free: Vec<u32>,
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

    /// Where the next thing will be put.
    pub(super) fn next(&self) -> u32 {
        let next = || u32::try_from(self.len).expect("4 billion cells of a key");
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

    /// Puts something into the next place, and returns that.
    pub(super) fn put(&mut self, thing: T) -> u32 {
        let next = self.next();
        if self.free.pop().is_none() {
            if self.len.is_multiple_of(BLOCK) {
                // The first block grows with its use: a small store has many of them.
                self.blocks.push(Vec::with_capacity(if self.len == 0 { 1 } else { BLOCK }));
            }
            self.blocks[self.len / BLOCK].push(Some(thing));
            self.len += 1;
            return next;
        }
        self.blocks[next as usize / BLOCK][next as usize % BLOCK] = Some(thing);
        next
    }

    /// Takes out what is in a place, which is free then.
    pub(super) fn take(&mut self, place: u32) -> Option<T> {
        let thing = self.place_mut(place)?.take()?;
        self.free.push(place);
        Some(thing)
    }

    /// Drops the last block, on the way to dropping everything. False if none was left.
    pub(super) fn shed(&mut self) -> bool {
        self.blocks.pop().is_some()
    }

    /// All things and their places, in the order of these.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.iter_from(0)
    }

    /// The same from a place on.
    pub(super) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &T)> {
        let blocks = self.blocks.get(first as usize / BLOCK..).unwrap_or_default();
        let places = (first..).zip(blocks.iter().flatten().skip(first as usize % BLOCK));
        places.filter_map(|(place, thing)| Some((place, thing.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Whatever is put in and taken out, everything stays where it was put.
        #[test]
        fn things_stay_in_their_places(steps in proptest::collection::vec((0..4u8, 0..200u32), 0..600)) {
            let (mut places, mut model) = (Places::default(), BTreeMap::new());
            for (number, (step, place)) in steps.into_iter().enumerate() {
                if step == 0 {
                    prop_assert_eq!(places.take(place), model.remove(&place));
                } else {
                    prop_assert!(model.insert(places.next(), number).is_none());
                    places.put(number);
                }
            }
            let all: Vec<_> = places.iter().map(|(place, thing)| (place, *thing)).collect();
            prop_assert!(all.iter().all(|(place, thing)| places.get(*place) == Some(thing)));
            prop_assert_eq!(all, model.into_iter().collect::<Vec<_>>());
        }
    }
}
