//! Estimates the memory that keys take, for `--max-memory` and the backlog. The functions return bytes.
//!
//! The constants are measured resident bytes on x86-64 with mimalloc, indexes included. They depend on how the key is
//! stored. A small key is *packed* into one byte string, a `Record`. Any other key is *unpacked*, and an unpacked key
//! with many fields is *large*.
//!
//! A key's memory has two parts. Its *content* is the field names and values of its live cells. Its *structure* is the
//! rest: the key's name and the store's overhead. Tombstones are counted separately.

use super::record::Record;
use super::version::CellRef;
use super::view::View;
use crate::protocol::model::role::Role;

/// The overhead of a packed key, and of each of its fields, beyond names and values.
const PACKED_KEY_BYTES: usize = 54;
const PACKED_FIELD_BYTES: usize = 14;
/// The extra overhead of a packed key that has fields.
const PACKED_FIELDS_EXTRA_BYTES: usize = 28;
/// The fields of counts, set members and list elements contain an origin. A packed key omits it from each field name,
/// so each such cell takes this much less.
const PACKED_ORIGIN_SAVING_BYTES: usize = 12;

/// The overhead of an unpacked key, and of each of its fields.
const UNPACKED_KEY_BYTES: usize = 128;
const UNPACKED_FIELD_BYTES: usize = 108;

/// The overhead of a large key, which has hash tables, and of each of its fields.
const LARGE_KEY_BYTES: usize = 2_000;
const LARGE_KEY_FIELD_BYTES: usize = 80;
/// A set member in a large key takes this much less, because it has no value.
const LARGE_SET_MEMBER_SAVING_BYTES: usize = 30;
/// A list element in a large key takes this much more, because the sorted index stores its name a second time.
const LARGE_LIST_ELEMENT_EXTRA_BYTES: usize = 25;
/// A key with more fields than this is estimated as large.
pub(super) const LARGE_FIELDS: usize = 64;

/// The size of an entry in the TTL index.
const TTL_INDEX_ENTRY_BYTES: usize = 48;

/// The overhead of a tombstone, beyond its key and field.
const TOMBSTONE_BYTES: usize = 88;

/// The approximate size of one origin's cell in a counter or a set member. A fold frees this much for each cell that it
/// merges into another.
pub(super) const PER_ORIGIN_CELL_BYTES: usize = 112;

/// The minimum size of a key with a TTL.
pub(super) const EXPIRING_KEY_BYTES_MIN: usize =
    PACKED_KEY_BYTES + PACKED_FIELD_BYTES + TTL_INDEX_ENTRY_BYTES;

/// Returns the memory that one tombstone takes.
pub(super) fn tombstone_bytes(key: &[u8], field: &[u8]) -> usize {
    TOMBSTONE_BYTES + key.len() + field.len()
}

/// Returns the bytes of a live cell's field and value, or 0 for a tombstone.
#[inline]
pub(super) fn content_bytes(field: &[u8], cell: CellRef<'_>) -> usize {
    cell.value.map_or(0, |value| field.len() + value.len())
}

/// Like `structure_bytes`, for a packed key that holds only a string.
#[inline]
pub(super) fn string_structure_bytes(key: &[u8]) -> usize {
    PACKED_KEY_BYTES + key.len()
}

/// Returns the memory that a key's live cells take beyond their content. It runs in constant time.
#[inline]
pub(super) fn structure_bytes(view: &View<'_>) -> usize {
    if let View::Packed(record) = view {
        return packed_structure_bytes(record);
    }
    let live = |role| view.fields().map_or(0, |it| it.live_count(role));
    let (live_fields, all_fields) =
        view.fields().map_or((0, 0), |fields| (fields.live_cell_count(), fields.cells.len()));
    let overhead = if live_fields == 0 && view.string().is_none() {
        return 0;
    } else if all_fields > LARGE_FIELDS {
        LARGE_KEY_BYTES + live_fields * LARGE_KEY_FIELD_BYTES
            - LARGE_SET_MEMBER_SAVING_BYTES * live(Role::Set)
            + LARGE_LIST_ELEMENT_EXTRA_BYTES * live(Role::List)
    } else {
        UNPACKED_KEY_BYTES + live_fields * UNPACKED_FIELD_BYTES
    };
    view.key().len() + overhead + live(Role::Deadline).min(1) * TTL_INDEX_ENTRY_BYTES
}

/// Like `structure_bytes`, for a packed key.
#[inline(always)]
pub(super) fn packed_structure_bytes(record: &Record<'_>) -> usize {
    // A record's *control* cells apply to the whole key, such as its deadline. The one with `Role::Other` stores the
    // string. All other cells are *elements*, such as a hash's fields.
    let (mut has_string, mut deadline_bytes) = (false, 0);
    for control in record.controls().filter(|it| it.value.is_some()) {
        if control.role == Role::Deadline {
            // The name of an origin's deadline counts as content, but the record omits the origin.
            let omitted_bytes = if control.is_shared_deadline() { 0 } else { size_of::<u64>() };
            deadline_bytes += PACKED_FIELD_BYTES - omitted_bytes;
        } else {
            has_string = true;
        }
    }
    let elements = usize::from(record.header.live_count);
    if elements + deadline_bytes == 0 {
        return if has_string { string_structure_bytes(record.key) } else { 0 };
    }
    let fields_name_origins = matches!(record.header.role, Role::Count | Role::Set | Role::List);
    let element_overhead = if fields_name_origins {
        PACKED_FIELD_BYTES - PACKED_ORIGIN_SAVING_BYTES
    } else {
        PACKED_FIELD_BYTES
    };
    string_structure_bytes(record.key)
        + PACKED_FIELDS_EXTRA_BYTES
        + elements * element_overhead
        + deadline_bytes
        + usize::from(deadline_bytes > 0) * TTL_INDEX_ENTRY_BYTES
}

/// Returns the total memory of a key's live cells. It visits only the cells of a packed key, which are few.
pub(super) fn key_bytes(view: &View<'_>) -> usize {
    let content_bytes = match view.fields() {
        Some(fields) => fields.live_bytes() + view.string().map_or(0, <[u8]>::len),
        None => view.cells().filter_map(|cell| cell.content_bytes()).sum(),
    };
    structure_bytes(view) + content_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::role;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
    use crate::protocol::store::Store;

    #[test]
    fn the_total_is_the_sum_over_all_keys() {
        let (mut rng, mut store) = (fastrand::Rng::with_seed(1), Store::new(1));
        for seq in 1..4_000 {
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin: Origin(1) };
            // Four keys, which have up to `size` cells each, so that all forms occur.
            let size = rng.choice([1, 3, 20, 300]).unwrap();
            let field = match rng.u16(..size) {
                0 => Field::whole_key(),
                name => role::hash_field_buf(&name.to_le_bytes()).field(),
            };
            let length = rng.choice([None, Some(1), Some(20), Some(600)]).unwrap();
            let content = length.map_or(Content::Tombstone, |it| Content::from(&vec![0; it][..]));
            let name = Key::from(&size.to_le_bytes()[..]);
            if rng.u8(..) == 0 {
                store.purge(&name, stamp);
            }
            store.merge(stamp, seq, CellWrite { key: name, field, content, seen: Seen::default() });
            let live: usize =
                store.keys().map(|it| key_bytes(&store.map.get(&it).unwrap().view())).sum();
            assert_eq!(store.memory_bytes(), live + store.tombstone_bytes(), "{seq}");
        }
    }
}
