//! The entries of a store, found by key from any thread and by slot from the writer.
//!
//! Keys are spread by hash over 256 partitions, which a `DashMap` locks. A table that grows thus rehashes only 1/256 of
//! the keys. A guard unpacks a small key when it is used, and a writer's guard packs it again when it is dropped.
//!
//! A key has the same partition at every node, so that `SCAN` needs no index (`scan`). Only the tables are seeded.

use std::cell::OnceCell;
use std::hash::BuildHasher;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};

use dashmap::DashMap;
use dashmap::mapref::one::{MappedRefMut, Ref, RefMut};
use foldhash::fast::FixedState;

use super::entry::Entry;
use super::footprint;
use super::index::Slot;
use super::last_use::LastUse;
use super::partition::{Handle, Partition, Stored};
use super::places::Places;
use super::record::{self, Plain};
use super::scan::Position;
use super::slab::Head;
use crate::protocol::model::cell::Key;
use crate::protocol::model::packed::Packer;

pub(super) struct Map {
    partitions: DashMap<u8, Partition, FixedState>,
    hasher: FixedState,
    /// Whether a flush hides keys; see `flushed`.
    has_marks: AtomicBool,
}

/// An entry, with its partition locked for reading.
pub(super) struct Guard<'a> {
    partition: Ref<'a, u8, Partition>,
    handle: Handle,
    unpacked: OnceCell<Entry>,
}

/// An entry, with its partition locked for writing. Dropping it stores the entry, or removes it if it has no cell.
pub(super) struct GuardMut<'a> {
    partition: RefMut<'a, u8, Partition>,
    hash: (u64, &'a FixedState),
    slots: &'a mut Slots,
    /// `None` for a new key.
    handle: Option<Handle>,
    /// `None` if the partition has it unpacked.
    unpacked: Option<Entry>,
    /// The last use of a new key.
    first_use: LastUse,
    /// Whether another change follows at once, so that packing can wait for that.
    pub(super) stays_unpacked: bool,
}

#[derive(Clone, Copy)]
#[repr(Rust, packed)]
struct Location {
    partition: u8,
    handle: Handle,
}

/// Where the entry of each slot is. Only the store's writer has it.
#[derive(Default)]
pub(super) struct Slots {
    locations: Places<Location>,
    /// Where records are written.
    scratch: Packer,
    structure_bytes: usize,
}

impl Slots {
    /// The sum of [`footprint::structure`].
    pub(super) fn structure_bytes(&self) -> usize {
        self.structure_bytes
    }

    /// How many slots there are, free ones too.
    pub(super) fn len(&self) -> usize {
        self.locations.len()
    }
}

impl Map {
    pub(super) fn new(hasher: FixedState) -> Self {
        Self { partitions: DashMap::with_hasher(hasher.clone()), hasher, has_marks: false.into() }
    }

    #[inline]
    pub(super) fn has_marks(&self) -> bool {
        self.has_marks.load(Ordering::Acquire)
    }

    pub(super) fn note_marks(&self, has_marks: bool) {
        self.has_marks.store(has_marks, Ordering::Release);
    }

    /// A key's partition, and its hash in that partition's table.
    #[inline]
    fn locate(&self, key: &[u8]) -> (u8, u64) {
        (Position::of(key).partition(), self.hasher.hash_one(key))
    }

    /// A partition, locked for reading, unless it never had a key.
    pub(super) fn numbered(&self, number: u8) -> Option<Ref<'_, u8, Partition>> {
        self.partitions.get(&number)
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<Guard<'_>> {
        let (number, hash) = self.locate(key);
        let partition = self.partitions.get(&number)?;
        Some(Guard { handle: partition.find(hash, key)?, partition, unpacked: OnceCell::new() })
    }

    /// A key's partition, locked for reading, and its hash; `None` if that would wait.
    pub(super) fn partition(&self, key: &[u8]) -> Option<(Ref<'_, u8, Partition>, u64)> {
        let (number, hash) = self.locate(key);
        Some((self.partitions.try_get(&number).try_unwrap()?, hash))
    }

    /// The entry in a slot, if the slot has one.
    pub(super) fn at(&self, slots: &Slots, slot: usize) -> Option<Guard<'_>> {
        let Location { partition, handle } = *slots.locations.get(slot.try_into().ok()?)?;
        Some(Guard {
            partition: self.partitions.get(&partition)?,
            handle,
            unpacked: OnceCell::new(),
        })
    }

    /// The entry of a key that is not packed, such as one with many cells.
    #[inline]
    pub(super) fn unpacked_mut(
        &self,
        key: &[u8],
    ) -> Option<MappedRefMut<'_, u8, Partition, (Entry, LastUse)>> {
        let (number, hash) = self.locate(key);
        self.partitions.get_mut(&number)?.try_map(|it| it.place_mut(it.find(hash, key)?)).ok()
    }

    /// The same without its last use.
    pub(super) fn large_mut(&self, key: &[u8]) -> Option<MappedRefMut<'_, u8, Partition, Entry>> {
        Some(self.unpacked_mut(key)?.map(|(entry, _)| entry))
    }

    /// The entry of a key; an empty one in the next slot if it has none.
    #[inline]
    pub(super) fn open<'a>(&'a self, slots: &'a mut Slots, key: &[u8]) -> GuardMut<'a> {
        let (number, hash) = self.locate(key);
        let partition = self.partitions.entry(number).or_default();
        let handle = partition.find(hash, key);
        let unpacked = match handle.map(|handle| partition.get(handle)) {
            None => Some(Entry::new(Key::from(key), Slot(slots.locations.next()))),
            Some(Stored::Packed(record, head)) => Some(record.unpack(head.slot)),
            Some(Stored::Unpacked(..)) => None,
        };
        let guard = GuardMut {
            partition,
            hash: (hash, &self.hasher),
            slots,
            handle,
            unpacked,
            first_use: LastUse::default(),
            stays_unpacked: false,
        };
        guard.slots.structure_bytes -= footprint::structure(&guard);
        guard
    }

    /// Stores a string without unpacking, as a new key or in the place of another plain one. `admit` sees that one, and
    /// may refuse. Returns whether it was stored.
    #[inline]
    pub(super) fn put_plain(
        &self,
        Slots { locations, scratch, structure_bytes }: &mut Slots,
        key: &[u8],
        new: Plain<'_>,
        admit: impl FnOnce(Option<Plain<'_>>, &Head) -> bool,
    ) -> bool {
        if !new.pack(key, scratch) {
            return false;
        }
        let (number, hash) = self.locate(key);
        let mut partition = self.partitions.entry(number).or_default();
        let Some(handle) = partition.find(hash, key) else {
            let head = Head { slot: Slot(locations.next()), last_use: LastUse::default() };
            let handle = admit(None, &head)
                .then(|| partition.insert_record((hash, &self.hasher), head, &scratch.0));
            *structure_bytes += handle.map_or(0, |_| footprint::plain(key));
            return handle
                .map(|handle| locations.put(Location { partition: number, handle }))
                .is_some();
        };
        let Stored::Packed(record, head) = partition.get(handle) else { return false };
        let is_admitted = partition.fits(handle, &scratch.0)
            && record.plain().is_some_and(|old| admit(Some(old), head));
        if is_admitted {
            partition.overwrite(handle, &scratch.0);
        }
        is_admitted
    }
}

impl Guard<'_> {
    /// The entry as it is kept, which costs no unpacking.
    #[inline]
    pub(super) fn stored(&self) -> Stored<'_> {
        self.partition.get(self.handle)
    }
}

impl Deref for Guard<'_> {
    type Target = Entry;

    #[inline]
    fn deref(&self) -> &Entry {
        self.unpacked.get().unwrap_or_else(|| match self.stored() {
            Stored::Packed(record, head) => self.unpacked.get_or_init(|| record.unpack(head.slot)),
            Stored::Unpacked(entry, _) => entry,
        })
    }
}

impl GuardMut<'_> {
    pub(super) fn last_use(&self) -> &LastUse {
        self.handle.map_or(&self.first_use, |handle| self.partition.get(handle).last_use())
    }
}

impl Deref for GuardMut<'_> {
    type Target = Entry;

    #[inline]
    fn deref(&self) -> &Entry {
        self.unpacked.as_ref().unwrap_or_else(|| {
            match self.handle.map(|it| self.partition.get(it)) {
                Some(Stored::Unpacked(entry, _)) => entry,
                _ => unreachable!("the guard has what the partition has not"),
            }
        })
    }
}

impl DerefMut for GuardMut<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Entry {
        let Self { partition, handle, unpacked, .. } = self;
        unpacked
            .as_mut()
            .or_else(|| partition.unpacked_mut((*handle)?))
            .expect("the guard has what the partition has not")
    }
}

impl Drop for GuardMut<'_> {
    fn drop(&mut self) {
        let Self {
            partition,
            hash,
            slots: Slots { locations, scratch, structure_bytes },
            handle,
            unpacked,
            first_use,
            stays_unpacked,
        } = self;
        let Some(entry) = unpacked.as_mut().or_else(|| partition.unpacked_mut((*handle)?)) else {
            return;
        };
        *structure_bytes += footprint::structure(entry);
        let is_empty = entry.whole.is_none() && entry.fields.is_none();
        let packs = !is_empty && !*stays_unpacked && record::pack(entry, scratch);
        let record = packs.then_some(&scratch.0[..]);
        let entry = match (unpacked.take(), *handle, record) {
            (None, _, None) if !is_empty => return,
            (_, Some(handle), Some(record)) if partition.fits(handle, record) => {
                return partition.overwrite(handle, record);
            }
            (Some(entry), ..) => entry,
            (None, handle, _) => handle
                .and_then(|it| partition.unpacked_mut(it))
                .map(std::mem::take)
                .unwrap_or_default(),
        };
        let (slot, number, mut last_use) =
            (entry.slot, *partition.key(), std::mem::take(first_use));
        if let Some(handle) = *handle {
            let moved;
            (last_use, moved) = partition.remove(*hash, handle);
            if let Some(location) = moved.and_then(|moved| locations.get_mut(moved.0)) {
                location.handle = handle;
            }
            // It is the next free slot.
            locations.take(slot.0);
        }
        if !is_empty {
            let handle = match record {
                Some(record) => partition.insert_record(*hash, Head { slot, last_use }, record),
                None => partition.insert(*hash, entry, last_use),
            };
            locations.put(Location { partition: number, handle });
        } else if partition.len() == 0 {
            **partition = Partition::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::{Content, Field};
    use crate::protocol::model::id::Origin;

    proptest! {
        /// Keys of one partition grow, shrink and go, in slabs of several chunks and unpacked.
        #[test]
        #[ignore = "needs the optimised build of tests/run"]
        fn a_key_keeps_its_slot_and_value_wherever_it_moves(
            steps in proptest::collection::vec((0..60usize, prop_oneof![Just(0), 1..30usize, 440..445usize, 470..520usize]), 0..300),
        ) {
            let names = (0u32..).map(u32::to_be_bytes).filter(|it| Position::of(it).partition() == 0);
            let (names, map, mut slots): (Vec<_>, _, _) = (names.take(60).collect(), Map::new(<_>::default()), Slots::default());
            let mut model = BTreeMap::new();
            for (step, (name, length)) in steps.into_iter().enumerate() {
                let (mut entry, value) = (map.open(&mut slots, &names[name]), vec![step as u8; length]);
                prop_assert!(model.remove(&name).is_none_or(|(slot, _)| slot == entry.slot));
                entry.whole = None;
                if length > 0 {
                    entry.stage(Field::whole_key(), Content::from(&value[..]), Origin(1));
                    model.insert(name, (entry.slot, value));
                }
            }
            for (at, name) in names.iter().enumerate() {
                let read = |it: Guard<'_>| (it.slot, it.whole.as_ref().unwrap().content.value().unwrap().to_vec());
                prop_assert_eq!(map.get(name).map(read), model.get(&at).cloned());
                prop_assert_eq!(model.get(&at).and_then(|it| map.at(&slots, it.0.0 as usize)).map(read), model.get(&at).cloned());
            }
            prop_assert_eq!(map.numbered(0).map_or(0, |it| it.handles().count()), model.len());
        }
    }
}
