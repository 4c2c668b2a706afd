//! An estimate of the memory that keys take, for `--max-memory` and the backlog.
//!
//! The figures are measured resident bytes on x86-64 with mimalloc, indexes included.

use super::entry::Entry;
use super::entry::Fields;
use super::record;
use super::version::Cell;
use crate::protocol::model::role::Role;

/// What a packed key takes beside its name, and each of its fields beside name and value.
const PACKED_KEY: usize = 54;
const PACKED_FIELD: usize = 17;

/// The same for a key that is not packed.
const UNPACKED_KEY: usize = 128;
const UNPACKED_FIELD: usize = 108;

/// The same for a key of more than [`LARGE_FIELDS`] fields, which has tables.
const LARGE_KEY: usize = 2_000;
const LARGE_KEY_FIELD: usize = 80;
const LARGE_FIELDS: usize = 64;

/// What a deadline takes in the list of all.
const DEADLINE: usize = 48;

/// What a tombstone takes beside its key and name.
const TOMBSTONE: usize = 88;

/// About what one origin's count or add takes.
pub(super) const SHARE: usize = 112;

/// The least that a key with a deadline takes.
pub(super) const EXPIRING_KEY_MIN: usize = PACKED_KEY + PACKED_FIELD + DEADLINE;

pub(super) fn tombstone(key: &[u8], field: &[u8]) -> usize {
    TOMBSTONE + key.len() + field.len()
}

/// The name and value of a cell that shows.
#[inline]
pub(super) fn content(field: &[u8], cell: &Cell) -> usize {
    cell.content.value().map_or(0, |value| field.len() + value.len())
}

/// The [`structure`] of a packed string.
#[inline]
pub(super) fn plain(key: &[u8]) -> usize {
    PACKED_KEY + key.len()
}

/// What the live cells of a key take beside their [`content`]. Its cost does not grow with the key.
#[inline]
pub(super) fn structure(entry: &Entry) -> usize {
    let live = |role| entry.fields.as_ref().map_or(0, |it| it.live(role));
    let fields = entry.fields.as_ref().map_or(0, |it| it.shown());
    if fields == 0 && !entry.whole.as_ref().is_some_and(Cell::shows) {
        return 0;
    }
    let is_short = || entry.key.len() + contents(entry) <= record::BYTES_MAX;
    let layout = if entry.fields.as_deref().is_some_and(is_large) {
        // A member has no value, and an element's name is also in an order.
        LARGE_KEY + fields * LARGE_KEY_FIELD - 30 * live(Role::Set) + 25 * live(Role::List)
    } else if fields <= record::FIELDS_MAX && live(Role::Count) == 0 && is_short() {
        PACKED_KEY + fields * PACKED_FIELD + fields.min(1) * size_of::<u128>()
    } else {
        UNPACKED_KEY + fields * UNPACKED_FIELD
    };
    entry.key.len() + layout + live(Role::Deadline) * DEADLINE
}

#[inline]
pub(super) fn is_large(fields: &Fields) -> bool {
    fields.cells.len() > LARGE_FIELDS
}

fn contents(entry: &Entry) -> usize {
    entry.cells().map(|(field, cell)| content(field, cell)).sum()
}

/// What the live cells of a key take.
pub(super) fn key(entry: &Entry) -> usize {
    structure(entry) + contents(entry)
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
            let size = rng.choice([1, 3, 20, 300]).unwrap();
            let field = match rng.u16(..size) {
                0 => Field::whole_key(),
                name => role::hash_name(&name.to_le_bytes()).field(),
            };
            let length = rng.choice([None, Some(1), Some(20), Some(600)]).unwrap();
            let content = length.map_or(Content::Tombstone, |it| Content::from(&vec![0; it][..]));
            let name = Key::from(&size.to_le_bytes()[..]);
            if rng.u8(..) == 0 {
                store.forget(&name, stamp);
            }
            store.merge(stamp, seq, CellWrite { key: name, field, content, seen: Seen::default() });
            let live: usize = store.keys().map(|it| key(&store.map.get(&it).unwrap())).sum();
            assert_eq!(store.memory_bytes(), live + store.tombstone_bytes(), "{seq}");
        }
    }
}
