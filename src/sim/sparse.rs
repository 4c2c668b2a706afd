//! A table whose entries take memory only once they are changed: most pairs of a large cluster never talk.

use std::ops::{Index, IndexMut};

use foldhash::fast::FixedState;
use hashbrown::HashMap;

/// An array without a length, in which every entry that was never changed has one shared value.
#[derive(Debug, Default)]
pub(super) struct Sparse<T> {
    changed: HashMap<usize, T, FixedState>,
    default_value: T,
}

impl<T> Sparse<T> {
    /// Sets all entries.
    pub(super) fn fill(&mut self, value: T) {
        self.changed.clear();
        self.default_value = value;
    }
}

impl<T> Index<usize> for Sparse<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        self.changed.get(&index).unwrap_or(&self.default_value)
    }
}

impl<T: Clone> IndexMut<usize> for Sparse<T> {
    fn index_mut(&mut self, index: usize) -> &mut T {
        self.changed.entry(index).or_insert_with(|| self.default_value.clone())
    }
}
