//! Prefetches into the CPU cache the memory that the next merges or commands will touch.
//!
//! Finding a cell follows up to six pointers, and each is a cache miss that depends on the previous one. This module
//! advances a group of lookups one step at a time, so that their misses overlap. It prefetches by plain reads, which
//! `black_box` keeps the compiler from removing. It changes no data, and a wrong guess costs only time.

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
    pub(crate) next: &'a [u8],
    /// The last argument: a member of a sorted set.
    pub(crate) last: &'a [u8],
}

/// Identifies a cell to prefetch.
trait PrefetchTarget: Copy {
    fn key(&self) -> &[u8];

    /// Returns the hash under which a large key indexes the cell.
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
        let name = if fields.live(Role::Hash) > 0 {
            role::hash_name(self.next)
        } else if fields.live(Role::Sorted) > 0 {
            role::sorted_name(self.last)
        } else {
            // All cells of a set member have one hash, so the origin in the name does not matter.
            role::set_name(self.next, Origin(0))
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

    /// Prepares for reading the `GROUP` keys whose numbers (slots) begin at `first`.
    pub(super) fn prefetch_slots(&self, first: usize) {
        let guards: Group<_> =
            (first..first + GROUP).filter_map(|slot| self.entry_in(slot)).collect();
        let entries: Group<_> = guards.iter().map(|it| it.stored()).collect();
        for entry in entries {
            if let Stored::Packed(record, _) = entry {
                touch(record.0);
            }
        }
    }

    /// Prefetches the targets one group at a time, and the entries of the dot index that overwriting their cells will
    /// touch.
    fn prefetch_all(&self, mut all: impl Iterator<Item: PrefetchTarget>) {
        loop {
            let group: Group<_> = all.by_ref().take(GROUP).map(|it| (&self.reader, it)).collect();
            if group.len() < GROUP_MIN {
                return;
            }
            prefetch_group(&group, Some(|old| self.indexes.index.prefetch(old)));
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
    // Step 1: lock the map's partitions. Taking a lock ends the overlap, so all locks are taken first. A partition that
    // the writer holds is skipped.
    let locked: Group<_> = group
        .iter()
        .filter_map(|(reader, target)| Some((reader.map.try_partition(target.key())?, *target)))
        .collect();
    // Step 2: search the partitions' hash tables, and find the entries.
    let handles: Group<_> =
        locked.iter().map(|((partition, hash), _)| partition.guess(*hash)).collect();
    let entries: Group<_> = locked
        .iter()
        .zip(handles)
        .filter_map(|(((partition, _), target), handle)| Some((partition.get(handle?), *target)))
        .collect();
    // Step 3: read the entries. A packed key is complete after this. An unpacked key may have a string, and fields.
    let (mut records, mut cells, mut keys_with_fields) = (Group::new(), Group::new(), Group::new());
    for (entry, target) in entries {
        match entry {
            Stored::Packed(record, head) => {
                touch(record.0);
                black_box(head.slot);
                records.push(record);
            }
            Stored::Unpacked(entry, _) => {
                touch(&entry.key);
                cells.extend(entry.whole.as_ref());
                keys_with_fields.extend(entry.fields.as_deref().map(|fields| (fields, target)));
            }
        }
    }
    // Step 4: read the headers of the fields.
    for (fields, _) in &keys_with_fields {
        black_box((fields.hash_sum, fields.member_count(), fields.cells.is_large()));
    }
    // Step 5: find the cells. The processor looks only some 200 instructions ahead, so the names are hashed in a pass
    // of their own, and the pass that misses the cache does no other work.
    let hashes: Group<_> = keys_with_fields
        .iter()
        .map(|(fields, target)| {
            (*fields, fields.cells.is_large().then(|| target.hash(fields)).flatten())
        })
        .collect();
    let places: Group<_> = hashes
        .iter()
        .filter_map(|(fields, hash)| match hash {
            Some(hash) => Some((*fields, fields.cells.guess_place(*hash)?)),
            // Without a hash, take the middle cell, where a small key's binary search begins.
            None => Some((*fields, fields.cells.len() as u32 / 2)),
        })
        .collect();
    // Step 6: read the cells' names and values.
    let named: Group<(&[u8], &Cell)> =
        places.iter().filter_map(|(fields, place)| fields.cells.at_place(*place)).collect();
    for (field, cell) in named {
        touch(field);
        cells.push(cell);
    }
    cells.iter().filter_map(|cell| cell.content.value()).for_each(touch);
    let Some(on_dot) = on_dot else { return };
    // For a short packed key, take the dot of its first cell.
    let short = records.into_iter().filter(|it| it.0.len() <= SHORT_BYTES_MAX);
    let dots: Group<_> = short.map(|it| it.open().item(0).as_cell_ref().dot()).collect();
    dots.into_iter().chain(cells.into_iter().map(Cell::dot)).for_each(on_dot);
}

/// Loads all of a short name or value.
#[inline]
fn touch(bytes: &[u8]) {
    black_box((bytes.first().copied(), bytes.get(bytes.len() / 2).copied(), bytes.last().copied()));
}
