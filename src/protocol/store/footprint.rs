//! An estimate of the memory that keys take, for `--max-memory` and the backlog.
//!
//! The figures are measured resident bytes on x86-64 with mimalloc, indexes included.

use super::record::Record;
use super::version::Brief;
use super::view::View;
use crate::protocol::model::role::Role;

/// What a packed key takes beside its name, and each of its fields beside name and value.
const PACKED_KEY: usize = 54;
const PACKED_FIELD: usize = 14;
/// What a packed key with fields adds.
const TABLE: usize = 28;
/// What the name of a count, set member or list element saves, as it omits its origin.
const OWNER: usize = 12;

/// The same for a key that is not packed.
const UNPACKED_KEY: usize = 128;
const UNPACKED_FIELD: usize = 108;

/// The same for a key with many fields, which has hash tables.
const LARGE_KEY: usize = 2_000;
const LARGE_KEY_FIELD: usize = 80;
pub(super) const LARGE_FIELDS: usize = 64;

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
pub(super) fn content(field: &[u8], cell: Brief<'_>) -> usize {
    cell.value.map_or(0, |value| field.len() + value.len())
}

/// The [`structure`] of a packed string.
#[inline]
pub(super) fn plain(key: &[u8]) -> usize {
    PACKED_KEY + key.len()
}

/// What the live cells of a key take beside their [`content`]. Its cost does not grow with the key.
#[inline]
pub(super) fn structure(view: &View<'_>) -> usize {
    if let View::Packed(record) = view {
        return packed(record);
    }
    let live = |role| view.fields().map_or(0, |it| it.live(role));
    let (fields, cells) = view.fields().map_or((0, 0), |it| (it.shown(), it.cells.len()));
    let layout = if fields == 0 && view.string().is_none() {
        return 0;
    } else if cells > LARGE_FIELDS {
        // A member has no value, and an element's name is also in an order.
        LARGE_KEY + fields * LARGE_KEY_FIELD - 30 * live(Role::Set) + 25 * live(Role::List)
    } else {
        UNPACKED_KEY + fields * UNPACKED_FIELD
    };
    view.key().len() + layout + live(Role::Deadline) * DEADLINE
}

/// The same of a packed key.
#[inline(always)]
pub(super) fn packed(record: &Record<'_>) -> usize {
    let has = |role| record.control(role).is_some_and(|it| it.value.is_some());
    let (elements, deadlines) = (usize::from(record.header.live), usize::from(has(Role::Deadline)));
    if elements + deadlines == 0 {
        return if has(Role::Other) { plain(record.key) } else { 0 };
    }
    let has_owners = matches!(record.header.role, Role::Count | Role::Set | Role::List);
    let element = if has_owners { PACKED_FIELD - OWNER } else { PACKED_FIELD };
    plain(record.key) + TABLE + elements * element + deadlines * (PACKED_FIELD + DEADLINE)
}

/// What the live cells of a key take.
pub(super) fn key(view: &View<'_>) -> usize {
    structure(view) + view.cells().filter_map(|cell| cell.content_bytes()).sum::<usize>()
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
            let live: usize = store.keys().map(|it| key(&store.map.get(&it).unwrap().view())).sum();
            assert_eq!(store.memory_bytes(), live + store.tombstone_bytes(), "{seq}");
        }
    }
}
