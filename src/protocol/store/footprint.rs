//! An estimate of the memory that keys take, for `--max-memory` and the backlog.
//!
//! The figures are measured resident bytes on x86-64 with mimalloc, indexes included.

use super::entry::Entry;
use super::record;
use super::version::Cell;
use crate::protocol::model::role::Role;

/// What a packed key takes beside its name, and each of its fields beside name and value.
const PACKED_KEY: usize = 54;
const PACKED_FIELD: usize = 9;

/// The same for a key that is not packed, and for the list of its fields.
const UNPACKED_KEY: usize = 128;
const FIELD_LIST: usize = 32;
const UNPACKED_FIELD: usize = 76;

/// What each field takes in a key of more than [`LARGE_FIELDS`].
const LARGE_KEY_FIELD: usize = 70;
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
    let is_large = entry.fields.as_ref().is_some_and(|it| it.cells.len() > LARGE_FIELDS);
    let layout = if is_large {
        // A member has no value, and an element's name is also in an order.
        UNPACKED_KEY + fields * LARGE_KEY_FIELD - 30 * live(Role::Set) + 10 * live(Role::List)
    } else if fields <= record::FIELDS_MAX && live(Role::Count) == 0 && is_short() {
        PACKED_KEY + fields * PACKED_FIELD + fields.min(1) * size_of::<u128>()
    } else {
        UNPACKED_KEY + fields * UNPACKED_FIELD + fields.min(1) * FIELD_LIST
    };
    entry.key.len() + layout + live(Role::Deadline) * DEADLINE
}

fn contents(entry: &Entry) -> usize {
    entry.cells().map(|(field, cell)| content(field, cell)).sum()
}

/// What the live cells of a key take.
pub(super) fn key(entry: &Entry) -> usize {
    structure(entry) + contents(entry)
}
