//! The concurrent map of a store's entries. Any thread can look up an entry by key. The writer can also do so by
//! `KeyId`.
//!
//! Keys are spread by hash over 256 *partitions*, each with its own hash table, so a table that grows rehashes only
//! 1/256 of the keys. These have nothing to do with the shards of a partitioned cluster. A `DashMap` stores the
//! partitions by number, and locks them. The store's one writer changes a key through a [`LockedKey`].
//!
//! `DashMap` lets new readers overtake a waiting writer, so overlapping reads could starve it. A writer that has to
//! wait therefore locks a mutex, the *gate*, until it has the partition. `Reader::undivided` and `Reader::snapshot`
//! wait for the gate before they lock any partition, so the running reads end and no new ones begin.
//!
//! A key is in the same partition at every node, which lets `SCAN` work without an index (see `scan`). Only the hash
//! tables within the partitions use the store's hash seed.
//!
//! A small key is stored *packed*, as one byte string. Any other key is stored *unpacked*, as an `Entry`.

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dashmap::DashMap;
use dashmap::mapref::entry::Entry as MapEntry;
use dashmap::mapref::one::{MappedRefMut, Ref, RefMut};
use foldhash::fast::FixedState;

use super::changes::Changes;
use super::entry::Entry;
use super::flushed::is_marks_key;
use super::locked::{KeyIds, LockedKey, UnpackedGuard};
use super::partition::{Handle, Partition, Stored};
use super::scan::Position;
use super::view::View;
use crate::lock::Mutex;

/// The number of locks in the `DashMap`, each for several partitions. With the default of four per core, a few readers
/// would often have the lock that the writer needs.
const LOCKS: usize = 32;

/// How often the writer tries a partition's lock before it locks the gate. That takes a few microseconds, in which most
/// reads end.
const TRIES_MAX: usize = 100;

pub(super) struct Map {
    partitions: DashMap<u8, Partition, FixedState>,
    hasher: FixedState,
    /// Whether an asynchronous flush is in progress. A lookup must then check whether the flush hides its key; see
    /// `flushed`.
    has_flush_marks: AtomicBool,
    /// The write counters, with which readers detect concurrent changes.
    pub(super) changes: Arc<Changes>,
    /// While the writer waits for readers, it keeps the gate locked and `is_writer_waiting` set.
    gate: Mutex<()>,
    is_writer_waiting: AtomicBool,
}

/// An entry, with its partition locked for reading.
pub(super) struct ReadGuard<'a> {
    partition: Ref<'a, u8, Partition>,
    handle: Handle,
}

impl Map {
    pub(super) fn new(hasher: FixedState) -> Self {
        let partitions = DashMap::with_hasher_and_shard_amount(hasher.clone(), LOCKS);
        let (has_flush_marks, changes, gate, is_writer_waiting) = Default::default();
        Self { partitions, hasher, has_flush_marks, changes, gate, is_writer_waiting }
    }

    /// Waits while the writer waits for other readers. The caller must have no partition locked, because the writer may
    /// be waiting for that one.
    #[inline]
    pub(super) fn yield_to_writer(&self) {
        if self.is_writer_waiting.load(Ordering::Relaxed) {
            drop(self.gate.lock());
        }
    }

    #[inline]
    pub(super) fn has_flush_marks(&self) -> bool {
        self.has_flush_marks.load(Ordering::Acquire)
    }

    pub(super) fn set_has_flush_marks(&self, has_flush_marks: bool) {
        self.has_flush_marks.store(has_flush_marks, Ordering::Release);
    }

    /// Returns the number of a key's partition, and the key's hash in that partition's table.
    #[inline]
    fn locate(&self, key: &[u8]) -> (u8, u64) {
        (Position::of(key).partition(), self.hasher.hash_one(key))
    }

    /// Locks a partition for reading. Returns `None` if it has not been created yet, which the first write to it does.
    pub(super) fn partition_by_number(&self, number: u8) -> Option<Ref<'_, u8, Partition>> {
        self.partitions.get(&number)
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<ReadGuard<'_>> {
        let (number, hash) = self.locate(key);
        let partition = self.partitions.get(&number)?;
        Some(ReadGuard { handle: partition.find(hash, key)?, partition })
    }

    /// Returns a key's partition, locked for reading, and the key's hash. Returns `None` if that would wait for the
    /// writer or delay it.
    pub(super) fn try_partition(&self, key: &[u8]) -> Option<(Ref<'_, u8, Partition>, u64)> {
        if self.is_writer_waiting.load(Ordering::Relaxed) {
            return None;
        }
        let (number, hash) = self.locate(key);
        Some((self.partitions.try_get(&number).try_unwrap()?, hash))
    }

    /// The entry with this key ID, unless the ID is free.
    pub(super) fn get_by_id(&self, key_ids: &KeyIds, key_id: usize) -> Option<ReadGuard<'_>> {
        let (partition, handle) = key_ids.locate(key_id)?;
        Some(ReadGuard { partition: self.partitions.get(&partition)?, handle })
    }

    /// Locks the entry of an unpacked key, such as one with many cells, for writing. Returns `None` if the key is
    /// packed or missing.
    pub(super) fn unpacked_mut(
        &self,
        key: &[u8],
    ) -> Option<MappedRefMut<'_, u8, Partition, Entry>> {
        let (number, hash) = self.locate(key);
        self.lock_partition(number, key)
            .try_map(|partition| partition.unpacked_mut(partition.find(hash, key)?))
            .ok()
    }

    /// Locks a partition for a change of `key`, and updates the write counters by which readers detect the change.
    #[inline]
    fn lock_partition(&self, number: u8, key: &[u8]) -> RefMut<'_, u8, Partition> {
        let entry = self.partitions.try_entry(number).unwrap_or_else(|| self.await_readers(number));
        let mut partition = entry.or_default();
        // One reserved key records the asynchronous flushes. A change of it can hide keys in all partitions.
        partition.changed_at = self.changes.record_change(is_marks_key(key));
        partition
    }

    /// Locks a partition that readers have locked: first by spinning, and then by waiting with the gate locked.
    #[cold]
    fn await_readers(&self, number: u8) -> MapEntry<'_, u8, Partition> {
        let try_again = |_| {
            std::hint::spin_loop();
            self.partitions.try_entry(number)
        };
        (0..TRIES_MAX).find_map(try_again).unwrap_or_else(|| {
            let _gate = self.gate.lock();
            self.is_writer_waiting.store(true, Ordering::Relaxed);
            let entry = self.partitions.entry(number);
            self.is_writer_waiting.store(false, Ordering::Relaxed);
            entry
        })
    }

    /// Returns the value that the store's write counter has once the last change in the key's partition is complete
    /// (see `changes`). `key` has not changed after that.
    pub(super) fn changed_at(&self, key: &[u8]) -> u64 {
        self.partition_by_number(Position::of(key).partition()).map_or(0, |it| it.changed_at)
    }

    /// Locks a key, which need not exist, for writing.
    #[inline]
    pub(super) fn lock<'a>(&'a self, key_ids: &'a mut KeyIds, key: &'a [u8]) -> LockedKey<'a> {
        let (number, hash) = self.locate(key);
        LockedKey::new(self.lock_partition(number, key), (hash, &self.hasher), key_ids, key)
    }

    /// Locks and unpacks a key.
    pub(super) fn lock_unpacked<'a>(
        &'a self,
        key_ids: &'a mut KeyIds,
        key: &'a [u8],
    ) -> UnpackedGuard<'a> {
        self.lock(key_ids, key).unpack()
    }
}

impl ReadGuard<'_> {
    /// Returns the entry in its stored form, without unpacking it.
    #[inline]
    pub(super) fn stored(&self) -> Stored<'_> {
        self.partition.get(self.handle)
    }

    #[inline]
    pub(super) fn view(&self) -> View<'_> {
        self.stored().view()
    }

    /// Returns the unpacked entry. For a packed key this costs an allocation per cell.
    pub(super) fn unpacked(&self) -> Cow<'_, Entry> {
        match self.stored() {
            Stored::Packed(raw, meta) => Cow::Owned(raw.open().unpack(meta.key_id)),
            Stored::Unpacked(entry, _) => Cow::Borrowed(entry),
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
        /// Keys of one partition grow, shrink and are removed, which moves them between slabs and the unpacked form.
        /// Each step writes a value of some length to one of 60 keys, or removes the key if the length is 0. The long
        /// values fill several blocks of a slab, or lie around the limit for packing.
        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn a_key_keeps_its_id_and_value_wherever_it_moves(
            steps in proptest::collection::vec((0..60usize, prop_oneof![Just(0), 1..30usize, 440..445usize, 470..520usize]), 0..300),
        ) {
            let names = (0u32..).map(u32::to_be_bytes).filter(|it| Position::of(it).partition() == 0);
            let (names, map, mut key_ids): (Vec<_>, _, _) = (names.take(60).collect(), Map::new(<_>::default()), KeyIds::default());
            let mut model = BTreeMap::new();
            for (step, (name, length)) in steps.into_iter().enumerate() {
                let (mut entry, value) = (map.lock_unpacked(&mut key_ids, &names[name]), vec![step as u8; length]);
                prop_assert!(model.remove(&name).is_none_or(|(key_id, _)| key_id == entry.key_id));
                entry.whole_key_cell = None;
                if length > 0 {
                    entry.stage(Field::whole_key(), Content::from(&value[..]), Origin(1));
                    model.insert(name, (entry.key_id, value));
                }
            }
            for (index, name) in names.iter().enumerate() {
                let read = |entry: ReadGuard<'_>| (entry.stored().key_id(), entry.view().string().unwrap().to_vec());
                let expected = model.get(&index);
                prop_assert_eq!(map.get(name).map(read), expected.cloned());
                let by_id = expected.and_then(|(key_id, _)| map.get_by_id(&key_ids, key_id.0 as usize));
                prop_assert_eq!(by_id.map(read), expected.cloned());
            }
            prop_assert_eq!(map.partition_by_number(0).map_or(0, |it| it.handles().count()), model.len());
        }
    }
}
