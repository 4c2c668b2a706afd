//! Write access to one locked key.
//!
//! The store's map is divided into *partitions*, each with its own lock. A partition stores a key in one of three
//! forms:
//! - A small key is *packed* into one byte string, its *record* (unrelated to a journal record). A short record lies in
//!   a *slab*, an array of records of one size.
//! - A long record has its own allocation.
//! - Any other key is *unpacked*, as an `Entry`.
//!
//! `LockedKey` edits a record in place, and `UnpackedGuard` unpacks it for the general case. After a change, both move
//! the key to the form that fits its new size.
//!
//! A key has two identifiers. Its `KeyId` stays the same as long as the key exists. Its `Handle` is its address in the
//! partition, and changes when the key moves. `KeyIds` maps the first to the second, and this module keeps it up to
//! date.

use std::ops::{Deref, DerefMut};

use dashmap::mapref::one::RefMut;
use foldhash::fast::FixedState;

use super::entry::Entry;
use super::footprint;
use super::index::KeyId;
use super::last_use::LastUse;
use super::partition::{Form, Handle, Partition, Stored};
use super::places::Arena;
use super::record::{self, Editor, RawRecord, Record, SHORT_BYTES_MAX};
use super::slab::RecordMeta;
use super::version::CellRef;

use crate::protocol::model::cell::{Key, Seen};
use crate::protocol::model::packed::Packer;

/// Maps each key ID to where the key is stored. Only the store's writer uses it, so it also holds the writer's buffers.
#[derive(Default)]
pub(super) struct KeyIds {
    /// Indexed by key ID. The arena allocates the IDs, and reuses the one that was freed last.
    locations: Arena<KeyLocation>,
    /// Reusable buffers: `record` for a record that is being built, and `scratch` for one of its cells.
    record: Packer,
    scratch: Packer,
    /// The estimated memory of all keys beyond their names and values: the sum of `footprint::structure_bytes`.
    structure_bytes: usize,
}

/// Which partition stores a key, and at which address.
#[derive(Clone, Copy)]
#[repr(Rust, packed)]
struct KeyLocation {
    partition: u8,
    handle: Handle,
}

/// A key, with its partition locked for writing.
pub(super) struct LockedKey<'a> {
    storage: KeyStorage<'a>,
    key_ids: &'a mut KeyIds,
    key: &'a [u8],
}

/// The locked partition, and what is needed to find or store the key in it. It is a separate part of `LockedKey`, so
/// that it can be borrowed at the same time as `KeyIds`.
struct KeyStorage<'a> {
    partition: RefMut<'a, u8, Partition>,
    /// The key's hash, and the hasher, with which the partition rehashes other keys.
    hash: (u64, &'a FixedState),
    /// `None` for a new key.
    handle: Option<Handle>,
    key_id: KeyId,
    /// The last-use time of a new key, until the key is stored.
    new_key_last_use: LastUse,
}

/// A locked key, unpacked. Dropping it stores the entry, or removes it if it has no cell.
pub(super) struct UnpackedGuard<'a> {
    locked: LockedKey<'a>,
    /// The entry, or `None` if the partition already stores it unpacked.
    unpacked: Option<Entry>,
    /// Whether another change follows at once, so that the drop need not pack the key.
    pub(super) stays_unpacked: bool,
}

impl KeyIds {
    /// Returns the estimated memory of all keys beyond their names and values.
    pub(super) fn structure_bytes(&self) -> usize {
        self.structure_bytes
    }

    /// How many key IDs there are, free ones too.
    pub(super) fn len(&self) -> usize {
        self.locations.len()
    }

    /// The partition of the key with this ID, and its handle there.
    #[inline]
    pub(super) fn locate(&self, key_id: usize) -> Option<(u8, Handle)> {
        let KeyLocation { partition, handle } = *self.locations.get(key_id.try_into().ok()?)?;
        Some((partition, handle))
    }
}

impl<'a> LockedKey<'a> {
    #[inline]
    pub(super) fn new(
        partition: RefMut<'a, u8, Partition>,
        hash: (u64, &'a FixedState),
        key_ids: &'a mut KeyIds,
        key: &'a [u8],
    ) -> Self {
        let handle = partition.find(hash.0, key);
        let key_id = handle
            .map_or_else(|| KeyId(key_ids.locations.next_index()), |it| partition.get(it).key_id());
        Self {
            storage: KeyStorage {
                partition,
                hash,
                handle,
                key_id,
                new_key_last_use: LastUse::default(),
            },
            key_ids,
            key,
        }
    }

    /// The key's ID, or the one that it will get.
    #[inline]
    pub(super) fn key_id(&self) -> KeyId {
        self.storage.key_id
    }

    /// Returns the key in its stored form, or `None` for a new key.
    #[inline]
    pub(super) fn stored(&self) -> Option<Stored<'_>> {
        self.storage.stored()
    }

    #[inline]
    pub(super) fn last_use(&self) -> &LastUse {
        self.stored().map_or(&self.storage.new_key_last_use, Stored::last_use)
    }

    /// Returns the entry, unless it is packed. This bypasses the memory estimate, so a change must not affect
    /// `footprint::structure_bytes`.
    #[inline]
    pub(super) fn unpacked_mut(&mut self) -> Option<&mut Entry> {
        self.storage.unpacked_mut()
    }

    /// Stores a string under a new key, or over a *plain* string: a packed one with an empty causal context. `admit`
    /// gets the old string, if any, and may refuse. Returns whether the new string was stored, which it is not if it is
    /// too long to pack.
    #[inline]
    pub(super) fn put_plain_string(
        &mut self,
        new: CellRef<'_>,
        admit: impl FnOnce(Option<CellRef<'_>>) -> bool,
    ) -> bool {
        let Self { storage, key_ids: KeyIds { locations, record, structure_bytes, .. }, key } =
            self;
        // `None` for a new key, and `Some(None)` for a key that is not a plain string.
        let old = storage.stored().map(Stored::plain_string);
        // A causal context has two sets of dots: those that the writer had seen, and those that the cell has beaten at
        // this replica. Both are empty here.
        let empty_context = &Seen::default();
        let is_admitted = !matches!(old, Some(None))
            && record::pack_single(key, new, [empty_context; 2], record)
            && admit(old.flatten());
        if is_admitted {
            *structure_bytes += old.map_or(footprint::string_structure_bytes(key), |_| 0);
            let is_last_edit = true;
            storage.store_record(locations, &record.0, is_last_edit);
        }
        is_admitted
    }

    /// Replaces all cells of a packed key by one string, after passing its old record to `on_replaced`. Returns false,
    /// and does neither, if the string is too long to pack. `is_last_edit` is as for `edit`.
    pub(super) fn replace_record(
        &mut self,
        new: CellRef<'_>,
        causal_context: [&Seen; 2],
        is_last_edit: bool,
        on_replaced: impl FnOnce(&Record<'_>),
    ) -> bool {
        let Self { storage, key_ids: KeyIds { locations, record, structure_bytes, .. }, key } =
            self;
        let Some((Stored::Packed(old, _), handle)) = storage.stored().zip(storage.handle) else {
            return false;
        };
        if !record::pack_single(key, new, causal_context, record) {
            return false;
        }
        // The next edit is probably the new TTL, after which the record is as long as before. So leave it in its slab.
        let stays = !is_last_edit && handle.is_in_slab() && record.0.len() <= old.0.len();
        let old = old.open();
        on_replaced(&old);
        *structure_bytes += footprint::string_structure_bytes(key);
        *structure_bytes -= footprint::packed_structure_bytes(&old);
        if stays {
            storage.partition.overwrite(handle, &record.0);
        } else {
            let is_last_edit = true;
            storage.store_record(locations, &record.0, is_last_edit);
        }
        true
    }

    /// Calls `change` to edit the key in place, if the key is new or packed.
    /// Returns false if it is neither, or if `change` returns false. `is_last_edit` is false if another edit of the key
    /// follows at once. The record then gets spare capacity for it.
    #[inline]
    pub(super) fn edit(
        &mut self,
        is_last_edit: bool,
        change: impl FnOnce(&mut Editor<'_>) -> bool,
    ) -> bool {
        let Self { storage, key_ids: KeyIds { locations, record, scratch, structure_bytes }, key } =
            self;
        // A long record is edited where it lies. A short or new one is edited in the buffer `record`, and stored
        // afterwards.
        let mut editor = match storage.long_record_mut() {
            Some(bytes) => Editor::open(bytes, scratch),
            None => match storage.stored() {
                None => Editor::create(key, record, scratch),
                Some(Stored::Packed(raw, _)) => Editor::copy(raw, record, scratch),
                Some(Stored::Unpacked(..)) => return false,
            },
        };
        let before = footprint::packed_structure_bytes(&editor.record());
        if !change(&mut editor) {
            return false;
        }
        *structure_bytes += footprint::packed_structure_bytes(&editor.record());
        *structure_bytes -= before;
        match storage.long_record_mut() {
            None => storage.store_record(locations, &record.0, is_last_edit),
            // Store a long record anew if it now fits a slab, or leaves a third of its allocation unused.
            Some(bytes)
                if is_last_edit && bytes.len() <= SHORT_BYTES_MAX.max(bytes.capacity() * 2 / 3) =>
            {
                let bytes = std::mem::take(bytes);
                storage.store_record(locations, &bytes, is_last_edit);
            }
            Some(_) => {}
        }
        true
    }

    /// Unpacks the key. A new key gets an empty entry.
    pub(super) fn unpack(self) -> UnpackedGuard<'a> {
        let unpacked = match self.stored() {
            None => Some(Entry::new(Key::from(self.key), self.key_id())),
            Some(Stored::Packed(raw, meta)) => Some(raw.open().unpack(meta.key_id)),
            Some(Stored::Unpacked(..)) => None,
        };
        // The guard adds the key's estimate again when it is dropped.
        self.key_ids.structure_bytes -=
            self.stored().map_or(0, |it| footprint::structure_bytes(&it.view()));
        UnpackedGuard { locked: self, unpacked, stays_unpacked: false }
    }
}

impl KeyStorage<'_> {
    #[inline(always)]
    fn stored(&self) -> Option<Stored<'_>> {
        Some(self.partition.get(self.handle?))
    }

    #[inline]
    fn unpacked_mut(&mut self) -> Option<&mut Entry> {
        self.partition.unpacked_mut(self.handle?)
    }

    /// Returns the key's record, if it has its own allocation.
    #[inline]
    fn long_record_mut(&mut self) -> Option<&mut Vec<u8>> {
        self.partition.long_record_mut(self.handle?).map(|(bytes, _)| bytes)
    }

    /// Stores the key's new record. It overwrites the old one if it fits there. Otherwise a short record goes into a
    /// slab, unless another edit follows. Any other record gets its own allocation, with room to grow.
    #[inline]
    fn store_record(
        &mut self,
        locations: &mut Arena<KeyLocation>,
        record: &[u8],
        is_last_edit: bool,
    ) {
        if let Some(handle) = self.handle.filter(|it| self.partition.fits(*it, record)) {
            self.partition.overwrite(handle, record);
        } else if is_last_edit && record.len() <= SHORT_BYTES_MAX {
            self.replace_form(locations, Some(Form::Short(record)));
        } else {
            let mut long = Vec::with_capacity(record::capacity_for(record.len()));
            long.extend_from_slice(record);
            self.replace_form(locations, Some(Form::Long(long)));
        }
    }

    /// Stores the key in a new form, or removes it if `form` is `None`.
    fn replace_form(&mut self, locations: &mut Arena<KeyLocation>, form: Option<Form<'_>>) {
        let mut last_use = std::mem::take(&mut self.new_key_last_use);
        if let Some(handle) = self.handle.take() {
            // A slab fills the hole with another key's record. That key then has this key's old handle, so update its
            // location.
            let moved_key_id;
            (last_use, moved_key_id) = self.partition.remove(self.hash, handle);
            if let Some(location) =
                moved_key_id.and_then(|moved_key_id| locations.get_mut(moved_key_id.0))
            {
                location.handle = handle;
            }
            // Free the key's ID. It is the next to be reused, so `put` below gives the key the same ID again.
            locations.take(self.key_id.0);
        }
        if let Some(form) = form {
            let handle = self.partition.insert(
                self.hash,
                RecordMeta { key_id: self.key_id, last_use },
                form,
            );
            locations.put(KeyLocation { partition: *self.partition.key(), handle });
            self.handle = Some(handle);
        } else if self.partition.len() == 0 {
            // The partition's last key was removed, so free its memory.
            self.partition.free_memory();
        }
    }
}

impl Deref for UnpackedGuard<'_> {
    type Target = Entry;

    #[inline]
    fn deref(&self) -> &Entry {
        self.unpacked.as_ref().unwrap_or_else(|| match self.locked.stored() {
            Some(Stored::Unpacked(entry, _)) => entry,
            _ => unreachable!("either the guard or the partition holds the unpacked entry"),
        })
    }
}

impl DerefMut for UnpackedGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Entry {
        let entry = self.unpacked.as_mut().or_else(|| self.locked.unpacked_mut());
        entry.expect("either the guard or the partition holds the unpacked entry")
    }
}

impl Drop for UnpackedGuard<'_> {
    fn drop(&mut self) {
        let LockedKey {
            storage,
            key_ids: KeyIds { locations, record, scratch, structure_bytes },
            ..
        } = &mut self.locked;
        let Some(entry) = self.unpacked.as_mut().or_else(|| storage.unpacked_mut()) else { return };
        if entry.whole_key_cell.is_none() && entry.fields.is_none() {
            storage.replace_form(locations, None);
        } else if !self.stays_unpacked && record::pack(entry, record, scratch) {
            *structure_bytes += footprint::packed_structure_bytes(&RawRecord(&record.0).open());
            let is_last_edit = true;
            storage.store_record(locations, &record.0, is_last_edit);
        } else {
            *structure_bytes += footprint::structure_bytes(&entry.view());
            if let Some(entry) = self.unpacked.take() {
                storage.replace_form(locations, Some(Form::Unpacked(entry)));
            }
        }
    }
}
