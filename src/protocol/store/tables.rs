//! The hash index of a large key, which maps the name (field) of each cell to the cell's index within the key.
//!
//! A set member has one cell, an *add*, for each origin that added it. Only the *prefix* of their names, without the
//! origin, is hashed, so one lookup finds them all. The same goes for the key's deadline cells.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::named::CellArena;
use crate::protocol::model::role::{self, Role};

/// At this many names the table is split into `PARTS` tables, so that growth rehashes a small part at a time.
const SPLIT_AT: usize = if cfg!(test) { 8 } else { 7_168 };
/// A power of two, so that a mask selects the part.
const PARTS: usize = if cfg!(test) { 4 } else { 256 };

/// A hash table of cell indexes. It stores no names, so a lookup must compare the name of each candidate cell.
#[derive(Clone)]
pub(super) struct NameIndex {
    /// One table, or `PARTS` after the split.
    parts: Vec<HashTable<u32>>,
    len: usize,
    pub(super) hasher: FixedState,
}

fn hash(hasher: &FixedState, name: &[u8]) -> u64 {
    hasher.hash_one(match Role::of(name) {
        Role::Set => role::set_prefix_of(name),
        Role::Deadline => &role::SHARED_DEADLINE,
        _ => name,
    })
}

impl NameIndex {
    pub(super) fn new(hasher: FixedState) -> Self {
        Self { parts: vec![HashTable::new()], len: 0, hasher }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn hash(&self, name: &[u8]) -> u64 {
        hash(&self.hasher, name)
    }

    /// The hash of the cells with this prefix.
    pub(super) fn hash_of_prefix(&self, prefix: &[u8]) -> u64 {
        self.hasher.hash_one(prefix)
    }

    /// Selects a part by the middle bits of the hash, because `HashTable` uses the lowest and the highest.
    #[inline]
    fn part(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.parts.len() - 1)
    }

    /// Returns the first cell index with this hash that `is_match` accepts.
    #[inline]
    pub(super) fn find(&self, hash: u64, mut is_match: impl FnMut(u32) -> bool) -> Option<u32> {
        self.parts[self.part(hash)].find(hash, |cell_index| is_match(*cell_index)).copied()
    }

    /// Inserts a new name. `arena` supplies the existing names for rehashing.
    pub(super) fn insert(&mut self, name: &[u8], cell_index: u32, arena: &CellArena) {
        let hasher = self.hasher.clone();
        let hash_at =
            |cell_index: &u32| arena.get(*cell_index).map_or(0, |(name, _)| hash(&hasher, name));
        let must_split = self.len == SPLIT_AT && self.parts.len() == 1;
        let old_tables =
            must_split.then(|| std::mem::replace(&mut self.parts, vec![HashTable::new(); PARTS]));
        // After a split, all old entries are inserted again, before the new one.
        let old_entries = old_tables
            .into_iter()
            .flatten()
            .flatten()
            .map(|cell_index| (hash_at(&cell_index), cell_index));
        for (hash, cell_index) in old_entries.chain([(self.hash(name), cell_index)]) {
            let part = self.part(hash);
            self.parts[part].insert_unique(hash, cell_index, hash_at);
        }
        self.len += 1;
    }

    pub(super) fn remove(&mut self, name: &[u8], cell_index: u32) {
        let hash = self.hash(name);
        let part = self.part(hash);
        if let Ok(entry) = self.parts[part].find_entry(hash, |other| *other == cell_index) {
            entry.remove();
            self.len -= 1;
        }
    }
}
