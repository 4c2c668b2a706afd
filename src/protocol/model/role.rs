//! Encodes the Redis types in the fields and values of a key's cells.
//!
//! The first byte of a field is the cell's *role*, which says what the cell is for. The rest is a name within that
//! role. The whole-key cell, with the empty field, holds a string, or a tombstone that deletes all older cells.
//!
//! | field | value | role |
//! |---|---|---|
//! | (empty) | bytes | the string |
//! | `d` origin | milliseconds since 1970, 8 bytes, or empty | the deadline (expiry time) that an origin has set |
//! | `d` | milliseconds since 1970, 8 bytes | the *shared* deadline, which belongs to no origin |
//! | `e` milliseconds since 1970 | none | an *end marker*: the key expired at that deadline |
//! | `c` origin | total, 8 bytes; start stamp, see `count` | a *count*: one origin's increments to a counter |
//! | `h` name | bytes | a field of a hash |
//! | `s` length (2 bytes) member origin | empty | a member of a set, as added by an origin |
//! | `l` number (8) origin (8) index (4) | bytes | an element of a list |
//! | `z` member | score, 8 bytes | a member of a sorted set |
//! | `x` … | see `command::direct::streams::layout` | a part of a stream |
//!
//! Numbers are big-endian, so that fields sort numerically. The number of a list element is signed, and has its sign
//! bit flipped, so that a list is stored in order.
//!
//! # Merge rules
//! Normally the version with the greater stamp wins, and a write to the whole-key cell supersedes the key's cells with
//! lower stamps. Four roles have rules of their own.
//!
//! **Counts.** A count stores the running total of one origin's increments, and its *start stamp*: the stamp of the
//! first increment in that total. A total cannot be split. So a string or deletion supersedes the whole count if its
//! stamp is above the start stamp. For example, node A increments at stamps 5 and 9, and node B concurrently sets the
//! key at stamp 7. B's `SET` supersedes both increments, although the cell of A's count has stamp 9. A count that
//! begins under a TTL takes that TTL's stamp as its start, so that it cannot outlive the TTL.
//!
//! **Set members.** A member has one cell for each origin that added it, and a removal is a tombstone in that cell. The
//! removal's [`crate::protocol::model::cell::Seen`] says which add its writer had seen. Of two versions, the one that
//! is, or has seen, the origin's later add wins. Ties go to the removal, then to the greater stamp. For example, A adds
//! a member twice, and B removes it after seeing only the first add. The member stays, whatever the stamps.
//!
//! **Deadlines.** Each origin has its own deadline cell, which merges like a set member. The longest is visible (see
//! `deadline`).
//!
//! **End markers.** A node that recreates an expired key writes an end marker. The marker supersedes older cells, but
//! only if their writers did not know that the key had expired at this deadline or a later one. If A and B recreate the
//! key concurrently, both know of the expiry, so neither marker removes the other node's write (see `store::ends`).
//!
//! # Other cells
//! When a fold drops origins in eventual mode, it replaces their counts by one *merged count* with their total.
//! ARCHITECTURE.md calls that a sum. In strong mode a fold merges no cells (`Fold::merges_cells`).
//!
//! Reserved keys, which belong to the store and not to clients, have their own field formats, and no roles.
//!
//! Journals and messages contain these bytes, so a change to the table needs new versions of both.

mod count;
mod deadline;

pub(crate) use count::*;
pub(crate) use deadline::*;

use super::cell::{CellWrite, Content, EXPIRED_UNTIL_MAX, Field, KEY_BYTES_MAX, Key};
use super::id::Origin;
use super::stamp::Stamp;
use super::time::WallTime;

const DEADLINE: u8 = b'd';
const END_MARKER: u8 = b'e';
const COUNT: u8 = b'c';
const HASH: u8 = b'h';
const SET: u8 = b's';
const LIST: u8 = b'l';
const SORTED: u8 = b'z';

/// The first byte of a stream's fields.
pub(crate) const STREAM: u8 = b'x';

/// The bytes of an origin in a field.
const ORIGIN_BYTES: usize = 8;

/// The length of an end marker's field: the role and the deadline.
const END_MARKER_FIELD_BYTES: usize = 1 + 8;

/// The length of a field that has only the role and an origin.
const ORIGIN_FIELD_BYTES: usize = 1 + ORIGIN_BYTES;

/// The length of a list element's field: the role, number, origin and index.
const LIST_FIELD_BYTES: usize = 1 + 8 + ORIGIN_BYTES + 4;

/// The bytes before the member in a set's field: the role and the member's length.
const SET_HEADER_BYTES: usize = 1 + 2;

/// Flipping this bit makes signed numbers sort in numerical order as unsigned bytes.
const SIGN_BIT: u64 = 1 << 63;

/// The longest member or hash field name. It leaves room in the field for the role, length and origin.
pub(crate) const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - 16;

/// What a cell with a field is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Role {
    /// Holds a deadline of the key.
    Deadline,
    /// Marks that the key expired at a deadline. It never has a value.
    EndMarker,
    /// Holds one origin's increments to the number in the string.
    Count,
    /// Is a field of a hash.
    Hash,
    /// Is a member of a set.
    Set,
    /// Is an element of a list.
    List,
    /// Is a member of a sorted set.
    Sorted,
    /// Is a part of a stream, or has no role that this version knows.
    Other,
}

/// How many roles there are.
pub(crate) const ROLES: usize = 8;

/// The position of a list element.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ListPosition {
    /// Orders successive pushes.
    pub(crate) number: i64,
    /// The origin that pushed the element. It orders concurrent pushes.
    pub(crate) origin: Origin,
    /// Orders the elements of one push.
    pub(crate) index: u32,
}

impl Role {
    /// The role of a field of a client's key.
    #[inline(always)]
    pub(crate) fn of(field: &[u8]) -> Self {
        match (field.first(), field.len()) {
            (Some(&DEADLINE), 1 | ORIGIN_FIELD_BYTES) => Self::Deadline,
            (Some(&END_MARKER), END_MARKER_FIELD_BYTES)
                if end_marker_deadline(field) <= EXPIRED_UNTIL_MAX =>
            {
                Self::EndMarker
            }
            (Some(&COUNT), ORIGIN_FIELD_BYTES) => Self::Count,
            (Some(&HASH), _) => Self::Hash,
            (Some(&SET), _) if split_set_field(field).is_some() => Self::Set,
            (Some(&LIST), LIST_FIELD_BYTES) => Self::List,
            (Some(&SORTED), _) => Self::Sorted,
            _ => Self::Other,
        }
    }

    /// Returns the role's index in an array of length `ROLES`.
    pub(crate) fn index(self) -> usize {
        self as usize
    }

    /// Returns the first byte of this role's fields.
    fn prefix_byte(self) -> u8 {
        match self {
            Self::Deadline => DEADLINE,
            Self::EndMarker => END_MARKER,
            Self::Count => COUNT,
            Self::Hash => HASH,
            Self::Set => SET,
            Self::List => LIST,
            Self::Sorted => SORTED,
            Self::Other => STREAM,
        }
    }

    /// Returns the inclusive lower and exclusive upper bound of this role's fields.
    pub(crate) fn range(self) -> ([u8; 1], [u8; 1]) {
        ([self.prefix_byte()], [self.prefix_byte() + 1])
    }
}

/// Fields up to this length, which is nearly all of them, are built without an allocation.
const INLINE_BYTES_MAX: usize = 64;

/// The bytes of a field, built for a lookup. Unlike a `Field`, it needs no allocation for up to `INLINE_BYTES_MAX`.
pub(crate) struct FieldBuf {
    /// Holds the bytes if they fit.
    short: [u8; INLINE_BYTES_MAX],
    length: usize,
    /// Holds the bytes otherwise.
    long: Vec<u8>,
}

impl FieldBuf {
    /// Concatenates the role's byte and the parts.
    #[inline(always)]
    fn from_parts<const N: usize>(role: u8, parts: [&[u8]; N]) -> Self {
        let length = 1 + parts.iter().map(|part| part.len()).sum::<usize>();
        let mut buffer = Self { short: [0; INLINE_BYTES_MAX], length, long: Vec::new() };
        let name = match buffer.short.get_mut(..length) {
            Some(name) => name,
            None => {
                buffer.long.resize(length, 0);
                &mut buffer.long[..]
            }
        };
        name[0] = role;
        let mut offset = 1;
        for part in parts {
            name[offset..offset + part.len()].copy_from_slice(part);
            offset += part.len();
        }
        buffer
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.short.get(..self.length).unwrap_or(&self.long)
    }

    pub(crate) fn field(&self) -> Field {
        Field::new(self.as_bytes())
    }
}

fn field_from_parts<const N: usize>(role: u8, parts: [&[u8]; N]) -> Field {
    FieldBuf::from_parts(role, parts).field()
}

/// The deadline of a *blank* end marker, which supersedes nothing, and only records when its key was recreated.
///
/// A node writes a blank marker if it recreates an expired key that the members have agreed to purge. Suppose that node
/// A has already purged the key, and writes it anew. A no longer knows of the expiry, so a real marker from node B
/// would supersede A's write. See `lifecycle::expiry`.
pub(crate) const BLANK_END_DEADLINE: WallTime = WallTime(0);

/// Whether a write to this field of a client's key leaves the key empty at the writer, by removing the cells that the
/// writer stored for it. That is true of the whole-key cell and of any end marker.
pub(crate) fn clears_stored_cells(field: &Field) -> bool {
    field.is_whole_key() || Role::of(field.as_bytes()) == Role::EndMarker
}

/// Whether a write to this field also supersedes older cells that the writer had never received. That is true of the
/// whole-key cell and of an end marker, but not of a blank one.
pub(crate) fn supersedes_older_cells(field: &Field) -> bool {
    field.is_whole_key()
        || clears_stored_cells(field) && end_marker_deadline(field) != BLANK_END_DEADLINE
}

/// Returns the field of the end marker for this deadline.
pub(crate) fn end_marker_field(deadline: WallTime) -> Field {
    field_from_parts(END_MARKER, [&deadline.0.to_be_bytes()])
}

/// Returns the deadline in an end marker's field.
pub(crate) fn end_marker_deadline(field: &[u8]) -> WallTime {
    let bytes = field.get(1..).and_then(|bytes| bytes.try_into().ok());
    WallTime(bytes.map_or(0, u64::from_be_bytes))
}

/// Returns the field of an origin's count.
#[inline]
pub(crate) fn count_field(origin: Origin) -> Field {
    Field::new(&count_field_bytes(origin))
}

/// Like `count_field`, as bytes for a lookup.
#[inline]
pub(crate) fn count_field_bytes(origin: Origin) -> [u8; 1 + ORIGIN_BYTES] {
    let mut name = [COUNT; 1 + ORIGIN_BYTES];
    name[1..].copy_from_slice(&origin.0.to_be_bytes());
    name
}

/// The field of a *filler*: a tombstone that only uses up a dot, and is never stored. In strong mode, for example, a
/// write that creates a key begins with a filler if it needs no end marker. The field looks like the count of origin 0,
/// and no writer has that origin.
const FILLER: [u8; 1 + ORIGIN_BYTES] = [COUNT, 0, 0, 0, 0, 0, 0, 0, 0];

/// Returns the field of a filler. It is as long as an end marker's field, so a write takes the same room in a log slot
/// with either cell.
pub(crate) fn filler_field() -> Field {
    Field::new(&FILLER)
}

#[inline]
pub(crate) fn is_filler(cell: &CellWrite) -> bool {
    cell.content == Content::Tombstone && cell.field.as_bytes() == FILLER
}

/// The field of a hash with this name.
pub(crate) fn hash_field(name: &[u8]) -> Field {
    hash_field_buf(name).field()
}

/// Like `hash_field`, for a lookup.
pub(crate) fn hash_field_buf(name: &[u8]) -> FieldBuf {
    FieldBuf::from_parts(HASH, [name])
}

/// Returns the field of a sorted set's member.
pub(crate) fn sorted_field(member: &[u8]) -> Field {
    sorted_field_buf(member).field()
}

/// Like `sorted_field`, for a lookup.
pub(crate) fn sorted_field_buf(member: &[u8]) -> FieldBuf {
    FieldBuf::from_parts(SORTED, [member])
}

/// Returns a hash's or sorted set's field without its role byte: the hash field's name, or the member.
pub(crate) fn name(field: &[u8]) -> &[u8] {
    field.get(1..).unwrap_or_default()
}

/// Returns the field of a set member, as added by `origin`. No member is longer than [`NAME_BYTES_MAX`].
pub(crate) fn set_field(member: &[u8], origin: Origin) -> Field {
    set_field_buf(member, origin).field()
}

/// Like `set_field`, for a lookup.
pub(crate) fn set_field_buf(member: &[u8], origin: Origin) -> FieldBuf {
    let length = u16::try_from(member.len()).unwrap_or(u16::MAX);
    FieldBuf::from_parts(SET, [&length.to_be_bytes(), member, &origin.0.to_be_bytes()])
}

/// Returns the common prefix of a set member's fields. Each field is this prefix followed by an origin.
pub(crate) fn set_prefix(member: &[u8]) -> Vec<u8> {
    let length = u16::try_from(member.len()).unwrap_or(u16::MAX);
    [&[SET], &length.to_be_bytes()[..], member].concat()
}

/// Returns a set member's field without its origin.
pub(crate) fn set_prefix_of(field: &[u8]) -> &[u8] {
    field.get(..field.len().saturating_sub(ORIGIN_BYTES)).unwrap_or_default()
}

/// Returns the member in a prefix from `set_prefix`.
#[inline]
pub(crate) fn member_of_prefix(prefix: &[u8]) -> &[u8] {
    prefix.get(SET_HEADER_BYTES..).unwrap_or_default()
}

/// Whether `field` belongs to the set member with this prefix.
pub(crate) fn has_set_prefix(field: &[u8], prefix: &[u8]) -> bool {
    field.len() == prefix.len() + ORIGIN_BYTES && field.starts_with(prefix)
}

/// Decodes a set's field into the member and the origin that added it. Returns `None` if the field is malformed.
#[inline]
pub(crate) fn split_set_field(field: &[u8]) -> Option<(&[u8], Origin)> {
    let (length, rest) = field.get(1..)?.split_first_chunk::<2>()?;
    let length = usize::from(u16::from_be_bytes(*length));
    let (member, origin) = rest.split_at_checked(length)?;
    Some((member, Origin(u64::from_be_bytes(origin.try_into().ok()?))))
}

/// The field of an element of a list.
pub(crate) fn list_field(position: ListPosition) -> Field {
    let number = (position.number as u64) ^ SIGN_BIT;
    let ListPosition { origin, index, .. } = position;
    field_from_parts(LIST, [&number.to_be_bytes(), &origin.0.to_be_bytes(), &index.to_be_bytes()])
}

/// Decodes the position from a list element's field.
pub(crate) fn list_position(field: &[u8]) -> Option<ListPosition> {
    let (number, rest) = field.get(1..)?.split_first_chunk::<8>()?;
    let (origin, rest) = rest.split_first_chunk::<ORIGIN_BYTES>()?;
    Some(ListPosition {
        number: (u64::from_be_bytes(*number) ^ SIGN_BIT) as i64,
        origin: Origin(u64::from_be_bytes(*origin)),
        index: u32::from_be_bytes(rest.try_into().ok()?),
    })
}

/// Returns the role of a cell. It is `Other` for a whole-key cell and for the cells of reserved keys.
#[inline]
pub(crate) fn role_of(key: &Key, field: &[u8]) -> Role {
    if field.is_empty() || key.is_reserved() { Role::Other } else { Role::of(field) }
}

/// Returns the stamp that a whole-key write or an end marker must exceed to supersede a cell with this role, stamp and
/// content. For a count that is its start stamp, and for any other cell its own stamp.
#[inline]
pub(crate) fn superseding_threshold(role: Role, stamp: Stamp, content: &Content) -> Stamp {
    match (role, content) {
        (Role::Count, Content::Value(value)) => count_start(value, stamp),
        _ => stamp,
    }
}

/// Encodes a score. Adding 0.0 turns negative zero into zero.
pub(crate) fn score_value(score: f64) -> [u8; 8] {
    (score + 0.0).to_bits().to_be_bytes()
}

/// The score in the bytes of a cell.
pub(crate) fn score(value: &[u8]) -> f64 {
    value.try_into().map_or(0.0, |bytes| f64::from_bits(u64::from_be_bytes(bytes)))
}

/// Returns the *owner* of a cell that only one origin sets, and that others can only remove: a set member's add, or an
/// origin's deadline. Of its versions, the one that is or has seen the owner's later write wins.
#[inline]
pub(crate) fn owner_of_add(role: Role, field: &[u8]) -> Option<Origin> {
    let bytes = field.last_chunk().filter(|_| matches!(role, Role::Set | Role::Deadline))?;
    Some(Origin(u64::from_be_bytes(*bytes)))
}

/// Returns the origin in the field of a count or a set member: the one that incremented or added. Returns `None` for
/// other roles.
pub(crate) fn origin_in_field(key: &Key, field: &[u8]) -> Option<Origin> {
    let bytes =
        field.last_chunk().filter(|_| matches!(role_of(key, field), Role::Count | Role::Set))?;
    Some(Origin(u64::from_be_bytes(*bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fields decode to what was encoded, and list fields sort numerically.
    #[test]
    fn fields_round_trip_and_sort_numerically() {
        let position = |number, index| ListPosition { number, origin: Origin(7), index };
        let numbers = [i64::MIN, -3, -1, 0, 1, 500, i64::MAX];
        let fields = numbers.map(|number| list_field(position(number, 2)));
        assert!(fields.is_sorted());
        for (number, field) in numbers.into_iter().zip(&fields) {
            assert_eq!(list_position(field.as_bytes()), Some(position(number, 2)));
            assert_eq!(Role::of(field.as_bytes()), Role::List);
        }
        let field = set_field(b"", Origin(3));
        assert_eq!(split_set_field(field.as_bytes()), Some((&b""[..], Origin(3))));
        let field = set_field(b"xyz", Origin(u64::MAX));
        assert_eq!(split_set_field(field.as_bytes()), Some((&b"xyz"[..], Origin(u64::MAX))));
        assert_eq!(Role::of(field.as_bytes()), Role::Set);
        assert_eq!(Role::of(hash_field(b"").as_bytes()), Role::Hash);
        for (field, owner) in
            [(shared_deadline_field(), None), (deadline_field(Origin(5)), Some(Origin(5)))]
        {
            assert_eq!(
                (Role::of(&field), owner_of_add(Role::Deadline, &field)),
                (Role::Deadline, owner)
            );
        }
        assert_eq!(Role::of(count_field(Origin(1)).as_bytes()), Role::Count);
        let field = end_marker_field(WallTime(1_700_000_000_000));
        assert_eq!(Role::of(field.as_bytes()), Role::EndMarker);
        assert_eq!(end_marker_deadline(field.as_bytes()), WallTime(1_700_000_000_000));
    }
}
