//! A compact list of the cell locations in one block of the dot index.
//!
//! A location is a key's slot and the cell's place within that key. Only cells of large keys have a place, so most
//! blocks store just slots.

use super::index::{Home, Slot};

#[derive(Debug, Default)]
pub(super) struct Homes {
    /// The slot of each location, followed by its place if `has_places` is set.
    words: Vec<u32>,
    has_places: bool,
}

impl Homes {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.words.len() >> u8::from(self.has_places)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Returns the location at index `count - 1`, if there is one.
    #[inline]
    pub(super) fn last_of(&self, count: usize) -> Option<Home> {
        let at = self.start(count.checked_sub(1)?);
        let slot = Slot(*self.words.get(at)?);
        Some(slot.home(if self.has_places { self.words[at + 1] } else { 0 }))
    }

    #[inline]
    pub(super) fn insert(&mut self, at: usize, home: Home) {
        if home.place > 0 && !self.has_places {
            let mut words = Vec::with_capacity(2 * self.words.capacity());
            words.extend(self.words.iter().flat_map(|slot| [*slot, 0]));
            *self = Self { words, has_places: true };
        }
        let at = self.start(at);
        self.words.insert(at, home.slot.0);
        if self.has_places {
            self.words.insert(at + 1, home.place);
        }
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.words.drain(self.start(at)..self.start(at + 1));
    }

    #[inline]
    pub(super) fn copy(&mut self, from: usize, to: usize) {
        let (from, to, last) = (self.start(from), self.start(to), usize::from(self.has_places));
        (self.words[to], self.words[to + last]) = (self.words[from], self.words[from + last]);
    }

    /// Keeps the first `count` locations, and shrinks the capacity to no less than `room`.
    pub(super) fn truncate(&mut self, count: usize, room: usize) {
        self.words.truncate(self.start(count));
        self.words.shrink_to(self.start(room));
    }

    #[inline]
    fn start(&self, at: usize) -> usize {
        at << u8::from(self.has_places)
    }
}
