//! Prefetches into the CPU cache the memory that the next merges or commands will touch.
//!
//! Finding a cell follows up to six pointers. Each is a cache miss, and the CPU cannot start it before the previous one
//! has finished. Misses of different lookups can overlap, though. So this module takes a group of lookups, follows the
//! first pointer of all of them, then the second pointer of all of them, and so on.
//!
//! It prefetches by plain reads, which `black_box` keeps the compiler from removing. It changes no data, so it may
//! guess: if it loads the wrong key or cell, that costs only time.

use std::hint::black_box;

use smallvec::SmallVec;

use super::entry::Fields;

use super::partition::Stored;
use super::record::SHORT_BYTES_MAX;
use super::version::Cell;
use super::{Reader, Store};
use crate::protocol::model::cell::CellWrite;
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Dot;

/// The number of lookups in a group: about as many misses as a core can have outstanding.
pub(crate) const GROUP: usize = 32;

/// Smaller groups are not prefetched, because they have too few misses to overlap.
pub(crate) const GROUP_MIN: usize = 4;

type Group<T> = SmallVec<[T; GROUP]>;

/// The arguments of a request that probably name a key and one of its cells. They are picked by position, whatever the
/// command.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct PrefetchHint<'a> {
    pub(crate) key: &'a [u8],
    /// The argument after the key: a hash field or a set member.
    pub(crate) after_key: &'a [u8],
    /// The last argument: a member of a sorted set.
    pub(crate) last_argument: &'a [u8],
}

/// Identifies a cell to prefetch.
trait PrefetchTarget: Copy {
    fn key(&self) -> &[u8];

    /// Returns the hash of the cell's name in the hash index of a large key, or `None` if the key has no such index.
    fn hash(&self, fields: &Fields) -> Option<u64>;
}

impl PrefetchTarget for &CellWrite {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn hash(&self, fields: &Fields) -> Option<u64> {
        fields.cells.hash(self.field.as_bytes())
    }
}

impl PrefetchTarget for PrefetchHint<'_> {
    fn key(&self) -> &[u8] {
        self.key
    }

    fn hash(&self, fields: &Fields) -> Option<u64> {
        let name = if fields.live_count(Role::Hash) > 0 {
            role::hash_field_buf(self.after_key)
        } else if fields.live_count(Role::Sorted) > 0 {
            role::sorted_field_buf(self.last_argument)
        } else {
            // A set member has one cell for each origin that added it. The hash ignores the origin, so any will do.
            role::set_field_buf(self.after_key, Origin(0))
        };
        fields.cells.hash(name.as_bytes())
    }
}

impl Store {
    /// Prepares for merging these cells.
    pub(in crate::protocol) fn prefetch<'a>(&self, cells: impl Iterator<Item = &'a CellWrite>) {
        self.prefetch_all(cells);
    }

    /// Prepares for executing requests for these keys.
    pub(in crate::protocol) fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.prefetch_all(keys.map(|key| PrefetchHint { key, ..PrefetchHint::default() }));
    }

    /// Prepares for reading the `GROUP` keys whose IDs begin at `first`.
    pub(super) fn prefetch_by_id(&self, first: usize) {
        let guards: Group<_> =
            (first..first + GROUP).filter_map(|key_id| self.entry_by_id(key_id)).collect();
        let entries: Group<_> = guards.iter().map(|it| it.stored()).collect();
        for entry in entries {
            if let Stored::Packed(record, _) = entry {
                touch(record.0);
            }
        }
    }

    /// Prefetches the targets, one group at a time. Overwriting a cell also updates the store's index from dots to
    /// cells, so this prefetches the entry of each cell's present dot there too.
    fn prefetch_all(&self, mut all: impl Iterator<Item: PrefetchTarget>) {
        loop {
            let group: Group<_> = all.by_ref().take(GROUP).map(|it| (&self.reader, it)).collect();
            if group.len() < GROUP_MIN {
                return;
            }
            prefetch_group(&group, Some(|old| self.indexes.dot_index.prefetch(old)));
        }
    }
}

/// Prepares for up to [`GROUP`] requests, which may be for different shards.
pub(crate) fn prefetch<'a>(group: impl Iterator<Item = (&'a Reader, PrefetchHint<'a>)>) {
    let group: Group<_> = group.collect();
    if group.len() >= GROUP_MIN {
        prefetch_group(&group, None::<fn(Dot)>);
    }
}

/// Prefetches the cells that `group` identifies, and calls `on_dot` with the dot of each.
fn prefetch_group(group: &[(&Reader, impl PrefetchTarget)], on_dot: Option<impl Fn(Dot)>) {
    // Pass 1: lock the keys' partitions of the map for reading. Taking a lock makes the CPU wait for earlier reads, so
    // take all locks before the reads that should overlap. Skip a key rather than wait for the writer or delay it.
    let locked: Group<_> = group
        .iter()
        .filter_map(|(reader, target)| Some((reader.map.try_partition(target.key())?, *target)))
        .collect();
    // Pass 2: find the keys' entries in the partitions' hash tables. `guess_handle` goes by the hash, and compares no
    // keys.
    let handles: Group<_> =
        locked.iter().map(|((partition, hash), _)| partition.guess_handle(*hash)).collect();
    let entries: Group<_> = locked
        .iter()
        .zip(handles)
        .filter_map(|(((partition, _), target), handle)| Some((partition.get(handle?), *target)))
        .collect();
    // Pass 3: read the entries. A packed key is one byte string, so nothing more is loaded for it. An unpacked key
    // points to its string (`whole_key_cell`) and to its other cells (`fields`).
    let (mut records, mut cells, mut keys_with_fields) = (Group::new(), Group::new(), Group::new());
    for (entry, target) in entries {
        match entry {
            Stored::Packed(record, meta) => {
                touch(record.0);
                black_box(meta.key_id);
                records.push(record);
            }
            Stored::Unpacked(entry, _) => {
                touch(&entry.key);
                cells.extend(entry.whole_key_cell.as_ref());
                keys_with_fields.extend(entry.fields.as_deref().map(|fields| (fields, target)));
            }
        }
    }
    // Pass 4: load each key's `Fields` struct, by reading some of its members.
    for (fields, _) in &keys_with_fields {
        black_box((fields.hash_sum, fields.member_count(), fields.cells.is_large()));
    }
    // Pass 5: find the cells' indexes in their keys. The CPU looks only some 200 instructions ahead, so misses overlap
    // only if little work lies between them. Therefore hash all names first, and look them up in a second loop.
    let hashes: Group<_> = keys_with_fields
        .iter()
        .map(|(fields, target)| {
            (*fields, fields.cells.is_large().then(|| target.hash(fields)).flatten())
        })
        .collect();
    let cell_indexes: Group<_> = hashes
        .iter()
        .filter_map(|(fields, hash)| match hash {
            Some(hash) => Some((*fields, fields.cells.guess_cell_index(*hash)?)),
            // Without a hash, take the middle cell, where a small key's binary search begins.
            None => Some((*fields, fields.cells.len() as u32 / 2)),
        })
        .collect();
    // Pass 6: read the cells' names and values.
    let found_cells: Group<(&[u8], &Cell)> = cell_indexes
        .iter()
        .filter_map(|(fields, cell_index)| fields.cells.at_index(*cell_index))
        .collect();
    for (field, cell) in found_cells {
        touch(field);
        cells.push(cell);
    }
    cells.iter().filter_map(|cell| cell.content.value()).for_each(touch);
    let Some(on_dot) = on_dot else { return };
    // Packed keys were not searched for the cell. For a short one, guess the first cell, and skip the long ones.
    let short = records.into_iter().filter(|it| it.0.len() <= SHORT_BYTES_MAX);
    let dots: Group<_> = short.map(|it| it.open().cell_at(0).as_cell_ref().dot()).collect();
    dots.into_iter().chain(cells.into_iter().map(Cell::dot)).for_each(on_dot);
}

/// Reads the first, middle and last byte, which brings all of a short name or value into the cache.
#[inline]
fn touch(bytes: &[u8]) {
    black_box((bytes.first().copied(), bytes.get(bytes.len() / 2).copied(), bytes.last().copied()));
}
