//! One partition of the store's map, which holds the entries of 1/256 of the keys.
//!
//! A small key is *packed* into one byte string, its *record*. A short record is stored in a *slab*, an array of
//! records of one size, and a long one has its own allocation. Other keys are stored unpacked. A hash table maps each
//! key to a `Handle`, which says where its entry is.
//!
//! Each record is stored with a `RecordMeta`: the key's ID, and the time of its last use.

use std::hash::BuildHasher;
use std::num::NonZeroU32;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::entry::Entry;
use super::index::KeyId;
use super::last_use::LastUse;
use super::places::Arena;
use super::record::RawRecord;
use super::slab::{RecordMeta, Slab};
use super::version::CellRef;
use super::view::View;

/// The record sizes of slabs are multiples of this.
const SIZE_STEP: usize = 8;

/// The number of low bits of a handle that select the slab. There is at most one slab per record size.
const SLAB_BITS: u32 = 7;
// The two highest slab numbers name no slab. `UNPACKED_TAG` marks an unpacked entry, and `LONG_TAG` a record with its
// own allocation. `UNPACKED_TAG` has all slab bits set, so it also serves as their mask.
const UNPACKED_TAG: u32 = (1 << SLAB_BITS) - 1;
const LONG_TAG: u32 = UNPACKED_TAG - 1;

/// The address of an entry within its partition. The low bits are its slab number. The high bits are its index plus
/// one, so that a handle is never zero. A handle is valid until any entry of the partition changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handle(NonZeroU32);

/// A reference to an entry in its stored form.
#[derive(Clone, Copy)]
pub(super) enum Stored<'a> {
    Packed(RawRecord<'a>, &'a RecordMeta),
    Unpacked(&'a Entry, &'a LastUse),
}

/// An entry that is about to be stored.
pub(super) enum Form<'a> {
    Short(&'a [u8]),
    Long(Vec<u8>),
    Unpacked(Entry),
}

#[derive(Default)]
pub(super) struct Partition {
    by_key: HashTable<Handle>,
    entries: Entries,
    /// The value that the store's write count has once this partition's last change is complete. A reader without the
    /// shard's lock uses it to detect a write that overlapped with its read (see `changes`).
    pub(super) changed_at: u64,
}

/// The entries of a partition, in their three forms.
#[derive(Default)]
struct Entries {
    slabs: Vec<Slab>,
    long: Arena<(Vec<u8>, RecordMeta)>,
    unpacked: Arena<(Entry, LastUse)>,
}

impl Handle {
    fn new(slab: u32, index: u32) -> Self {
        let number = (index + 1).checked_mul(1 << SLAB_BITS).and_then(NonZeroU32::new);
        Self(number.expect("4 billion keys in a shard") | slab)
    }

    /// Returns the slab number, or `None` for an entry that is in no slab.
    #[inline]
    fn slab(self) -> Option<usize> {
        Some(self.0.get() & UNPACKED_TAG).filter(|slab| *slab < LONG_TAG).map(|slab| slab as usize)
    }

    #[inline]
    pub(super) fn is_in_slab(self) -> bool {
        self.slab().is_some()
    }

    /// Returns the entry's index if the handle's slab number is `tag`, which is `LONG_TAG` or `UNPACKED_TAG`.
    #[inline]
    fn index_if(self, tag: u32) -> Option<u32> {
        (self.0.get() & UNPACKED_TAG == tag).then(|| self.index())
    }

    #[inline]
    fn index(self) -> u32 {
        (self.0.get() >> SLAB_BITS) - 1
    }
}

impl<'a> Stored<'a> {
    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        match self {
            Self::Packed(record, _) => record.key(),
            Self::Unpacked(entry, _) => &entry.key,
        }
    }

    #[inline]
    pub(super) fn last_use(self) -> &'a LastUse {
        match self {
            Self::Packed(_, RecordMeta { last_use, .. }) | Self::Unpacked(_, last_use) => last_use,
        }
    }

    /// Returns the key's only cell, if it is a packed string with an empty causal context.
    #[inline]
    pub(super) fn plain_string(self) -> Option<CellRef<'a>> {
        if let Self::Packed(record, _) = self { record.plain_string() } else { None }
    }

    #[inline]
    pub(super) fn key_id(self) -> KeyId {
        match self {
            Self::Packed(_, meta) => meta.key_id,
            Self::Unpacked(entry, _) => entry.key_id,
        }
    }

    #[inline]
    pub(super) fn view(self) -> View<'a> {
        match self {
            Self::Packed(raw, _) => View::Packed(raw.open()),
            Self::Unpacked(entry, _) => View::Unpacked(entry),
        }
    }
}

impl Entries {
    #[inline(always)]
    fn get(&self, handle: Handle) -> Stored<'_> {
        let index = handle.index();
        match handle.slab().map(|slab| &self.slabs[slab]) {
            Some(slab) => Stored::Packed(RawRecord(slab.bytes(index)), slab.meta(index)),
            None if handle.index_if(LONG_TAG).is_some() => {
                let (record, meta) = self.long.get(index).expect("a handle names an entry");
                Stored::Packed(RawRecord(record), meta)
            }
            None => {
                let (entry, last_use) = self.unpacked.get(index).expect("a handle names an entry");
                Stored::Unpacked(entry, last_use)
            }
        }
    }

    fn handles(&self) -> impl Iterator<Item = Handle> {
        let packed = (0..)
            .zip(&self.slabs)
            .flat_map(|(number, slab)| (0..slab.len()).map(move |index| (number, index)));
        let unpacked = self.unpacked.iter().map(|(arena_index, _)| (UNPACKED_TAG, arena_index));
        let long = self.long.iter().map(|(arena_index, _)| (LONG_TAG, arena_index));
        packed.chain(long).chain(unpacked).map(|(slab, index)| Handle::new(slab, index))
    }

    /// Appends a short record to the slab of its size, which is created if needed.
    fn put_record(&mut self, meta: RecordMeta, record: &[u8]) -> Handle {
        let size = record.len().next_multiple_of(SIZE_STEP) as u32;
        let slab =
            self.slabs.iter().position(|slab| slab.record_bytes == size).unwrap_or_else(|| {
                self.slabs.reserve_exact(1);
                self.slabs.push(Slab::new(size));
                self.slabs.len() - 1
            });
        self.slabs[slab].push(meta, record);
        Handle::new(slab as u32, self.slabs[slab].len() - 1)
    }
}

impl Partition {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Frees the memory of an empty partition.
    pub(super) fn free_memory(&mut self) {
        *self = Self { changed_at: self.changed_at, ..Self::default() };
    }

    /// Iterates over the handles of all entries, in an order that differs from node to node.
    pub(super) fn handles(&self) -> impl Iterator<Item = Handle> {
        self.entries.handles()
    }

    #[inline(always)]
    pub(super) fn get(&self, handle: Handle) -> Stored<'_> {
        self.entries.get(handle)
    }

    /// The entry, unless it is packed.
    #[inline]
    pub(super) fn unpacked_mut(&mut self, handle: Handle) -> Option<&mut Entry> {
        self.entries.unpacked.get_mut(handle.index_if(UNPACKED_TAG)?).map(|(entry, _)| entry)
    }

    /// The record, if it has its own allocation.
    #[inline]
    pub(super) fn long_record_mut(&mut self, handle: Handle) -> Option<&mut (Vec<u8>, RecordMeta)> {
        self.entries.long.get_mut(handle.index_if(LONG_TAG)?)
    }

    /// Returns the probable handle of a key with this hash, without comparing keys. It is for prefetching.
    #[inline]
    pub(super) fn guess_handle(&self, hash: u64) -> Option<Handle> {
        self.by_key.find(hash, |_| true).copied()
    }

    #[inline]
    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<Handle> {
        self.by_key.find(hash, |handle| self.get(*handle).key() == key).copied()
    }

    /// Whether `record` can overwrite the record at `handle` in place.
    #[inline]
    pub(super) fn fits(&self, handle: Handle, record: &[u8]) -> bool {
        // Also accept a slab whose record size is one `SIZE_STEP` larger than needed. A record's numbers have a
        // variable-length encoding, so it may grow and shrink slightly with each write, and would otherwise move back
        // and forth between two slabs.
        let sizes = record.len()..record.len() + 2 * SIZE_STEP;
        handle
            .slab()
            .is_some_and(|slab| sizes.contains(&(self.entries.slabs[slab].record_bytes as usize)))
    }

    /// Replaces a record by one that fits.
    #[inline]
    pub(super) fn overwrite(&mut self, handle: Handle, record: &[u8]) {
        if let Some(slab) = handle.slab() {
            self.entries.slabs[slab].overwrite(handle.index(), record);
        }
    }

    /// Adds a key that is not here yet, and returns its handle. `hash` is the key's hash, with the hasher that is
    /// needed to hash other keys again.
    pub(super) fn insert(
        &mut self,
        hash: (u64, &FixedState),
        meta: RecordMeta,
        form: Form<'_>,
    ) -> Handle {
        let entries = &mut self.entries;
        let handle = match form {
            Form::Short(record) => entries.put_record(meta, record),
            Form::Long(record) => Handle::new(LONG_TAG, entries.long.put((record, meta))),
            Form::Unpacked(entry) => {
                Handle::new(UNPACKED_TAG, entries.unpacked.put((entry, meta.last_use)))
            }
        };
        self.index_handle(hash, handle)
    }

    /// Adds the handle of an entry that has just been stored to the hash table.
    #[inline]
    fn index_handle(&mut self, (hash, hasher): (u64, &FixedState), handle: Handle) -> Handle {
        let Self { by_key, entries, .. } = self;
        let hash_of = |it: &Handle| hasher.hash_one(entries.get(*it).key());
        if by_key.len() < by_key.capacity() {
            by_key.insert_unique(hash, handle, hash_of);
        } else {
            // The table is full, so build a larger one from the entries, which already include the new one. If the
            // table grew by itself, it would rehash the keys in its own order, with a cache miss for each. Slab order
            // reads memory sequentially.
            *by_key = HashTable::with_capacity(2 * by_key.len());
            entries.handles().for_each(|it| _ = by_key.insert_unique(hash_of(&it), it, hash_of));
        }
        handle
    }

    /// Removes a key. A slab fills the hole with its last record, whose key thus gets the freed handle. Returns the
    /// removed key's last-use time, and the ID of the moved key, if any.
    pub(super) fn remove(
        &mut self,
        (hash, hasher): (u64, &FixedState),
        handle: Handle,
    ) -> (LastUse, Option<KeyId>) {
        if let Ok(entry) = self.by_key.find_entry(hash, |it| *it == handle) {
            entry.remove();
        }
        let Some(number) = handle.slab() else {
            let last_use = match handle.index_if(LONG_TAG) {
                Some(index) => self.entries.long.take(index).map(|(_, meta)| meta.last_use),
                None => self.entries.unpacked.take(handle.index()).map(|(_, last_use)| last_use),
            };
            return (last_use.expect("a handle names an entry"), None);
        };
        let slab = &mut self.entries.slabs[number];
        let RecordMeta { last_use, .. } = slab.swap_remove(handle.index());
        let last_handle = Handle::new(number as u32, slab.len());
        let moved_key_id = (last_handle != handle).then(|| {
            let hash = hasher.hash_one(RawRecord(slab.bytes(handle.index())).key());
            *self
                .by_key
                .find_mut(hash, |it| *it == last_handle)
                .expect("a record is in the table") = handle;
            slab.meta(handle.index()).key_id
        });
        (last_use, moved_key_id)
    }
}
