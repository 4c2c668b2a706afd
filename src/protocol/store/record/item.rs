//! The encoding of one cell within a *packed record*, the byte string in which the store keeps a small key in memory.
//!
//! A cell leaves out what its record can store once for several cells. That includes the cell's role (the first byte of
//! its field, such as "hash field" or "list element") and most of its stamp. For the stamps, the record has a list of
//! *writers*. Each has an origin and an epoch, and a Lamport counter and a sequence number that serve as bases for its
//! cells.
//!
//! A cell begins with a byte of flags. They say which of the following parts are present, in this order. A part that is
//! empty or zero is omitted.
//! 1. The *stem*, which is the field without its role, owner and list index (see `SplitField`). Then the value.
//! 2. The offset of the cell's writer in the list of writers. Cells refer to their writer by offset, so each can be
//!    read and replaced without the others.
//! 3. The *owner*, if it is not the writer's origin. The owner is the origin that is part of the field of a count, a
//!    set member, a list element or a deadline.
//! 4. The index of a list element. It has no flag, because every list element has one.
//! 5. The differences of the cell's Lamport counter and sequence number from the writer's bases.
//! 6. The causal context.

use std::cmp::Ordering;

use super::INTACT;
use crate::protocol::model::cell::{Content, Field, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::packed::{Packer, Unpacker, flag};
use crate::protocol::model::role::{self, ListPosition, Role};
use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
use crate::protocol::store::version::{Cell, CellRef};

// The flags of a cell. `LIVE` is clear for a tombstone, and each other flag says that a part is present.
const LIVE: u8 = 1;
const STEM: u8 = 1 << 1;
const VALUE: u8 = 1 << 2;
const WRITER: u8 = 1 << 3;
const OWNER: u8 = 1 << 4;
const LAMPORT: u8 = 1 << 5;
const SEQ: u8 = 1 << 6;
const CONTEXT: u8 = 1 << 7;

/// The stems of the shared deadline and of an origin's. They sort as their fields do.
const SHARED_DEADLINE_STEM: &[u8] = b"D";
const OWNED_DEADLINE_STEM: &[u8] = b"d";

/// Returns the role of the control with this stem. Except for a deadline, that is its whole field.
#[inline(always)]
pub(super) fn control_role(stem: &[u8]) -> Role {
    match stem.len() {
        0 => Role::Other,
        1 => Role::Deadline,
        _ => Role::EndMarker,
    }
}

/// A cell's causal context, in two parts. The first has the dots that its writer had seen. The second has the dots of
/// further versions that lost to this one when they were merged at this replica.
pub(in crate::protocol::store) type CausalContext<'a> = [&'a Seen; 2];

/// A cell's field, split so that a record need not repeat its role or its owner.
#[derive(Clone, Copy)]
pub(in crate::protocol::store) struct SplitField<'a> {
    pub(in crate::protocol::store) role: Role,
    /// The name of a hash field or a member, the number of a list element, one byte for a deadline, or else the
    /// whole field.
    pub(in crate::protocol::store) stem: &'a [u8],
    /// The origin in the field of a count, a set member, a list element or a deadline.
    owner: Option<Origin>,
    /// For a list element, its index among the elements of one push. Otherwise 0.
    push_index: u32,
}

/// A partly decoded cell. The stem and value are ready, and the rest is decoded on demand.
#[derive(Clone, Copy)]
pub(in crate::protocol::store) struct PackedCell<'a> {
    flags: u8,
    pub(in crate::protocol::store) role: Role,
    pub(in crate::protocol::store) stem: &'a [u8],
    pub(in crate::protocol::store) value: Option<&'a [u8]>,
    /// The bytes after the value: the cell's remaining parts, and whatever follows the cell.
    rest: &'a [u8],
    /// The record's list of writers.
    writers: &'a [u8],
}

/// An entry in a record's list of writers. `stamp` and `seq` are the bases for its cells.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    /// Where the entry begins in that list.
    pub(super) offset: usize,
    stamp: Stamp,
    seq: u64,
}

impl<'a> SplitField<'a> {
    #[inline(always)]
    pub(in crate::protocol::store) fn of(field: &'a [u8]) -> Self {
        let role = Role::of(field);
        let origin = |bytes: Option<&[u8; 8]>| bytes.map(|it| Origin(u64::from_be_bytes(*it)));
        let (stem, owner, index) = match role {
            Role::Hash | Role::Sorted => (role::name(field), None, 0),
            Role::Count => (&[][..], origin(field.last_chunk()), 0),
            Role::Set => {
                (role::member_of_prefix(role::set_prefix_of(field)), origin(field.last_chunk()), 0)
            }
            Role::List => {
                // A list element's field is the role's byte, a number of 8 bytes, an origin of 8 and an index of 4.
                let index = field.last_chunk().map_or(0, |it| u32::from_be_bytes(*it));
                (&field[1..9], origin(field[9..].first_chunk()), index)
            }
            Role::Deadline => match origin(field.last_chunk()) {
                None => (SHARED_DEADLINE_STEM, None, 0),
                owner => (OWNED_DEADLINE_STEM, owner, 0),
            },
            Role::EndMarker | Role::Other => (field, None, 0),
        };
        Self { role, stem, owner, push_index: index }
    }

    /// Returns a field that sorts just before all cells of a set member. A member has one cell for each origin that has
    /// added it.
    pub(super) fn before_member(member: &'a [u8]) -> Self {
        Self { role: Role::Set, stem: member, owner: None, push_index: 0 }
    }

    /// Whether the cell is a part of a collection or counter. The other cells apply to the key as a whole: the
    /// whole-key cell (a string, or the key's tombstone), the deadlines, and the markers of past expiries.
    #[inline]
    pub(in crate::protocol::store) fn is_element(&self) -> bool {
        match self.role {
            Role::Deadline | Role::EndMarker => false,
            // This is the role both of a stream's cells and of the whole-key cell, whose field is empty.
            Role::Other => !self.stem.is_empty(),
            _ => true,
        }
    }

    /// Puts the field together again.
    pub(in crate::protocol::store) fn field(&self) -> Field {
        let owner = self.owner.unwrap_or(Origin(0));
        match self.role {
            Role::Hash => role::hash_field(self.stem),
            Role::Sorted => role::sorted_field(self.stem),
            Role::Count => role::count_field(owner),
            Role::Set => role::set_field(self.stem, owner),
            Role::List => role::list_field(self.list_position()),
            Role::Deadline => {
                self.owner.map_or_else(role::shared_deadline_field, role::deadline_field)
            }
            Role::EndMarker | Role::Other => Field::new(self.stem),
        }
    }

    #[inline]
    pub(in crate::protocol::store) fn list_position(&self) -> ListPosition {
        // The number is stored with its sign bit flipped, so that the bytes sort numerically.
        let number = self.stem.first_chunk().map_or(0, |it| i64::from_be_bytes(*it) ^ i64::MIN);
        ListPosition { number, origin: self.owner.unwrap_or(Origin(0)), index: self.push_index }
    }
}

impl Writer {
    /// Creates a writer entry whose bases are the stamp and sequence number of its first cell.
    pub(super) fn of(first: CellRef<'_>, offset: usize) -> Self {
        Self { offset, stamp: first.stamp, seq: first.seq }
    }

    /// Finds the entry with the origin and epoch of `stamp`.
    #[inline]
    pub(super) fn find(writers: &[u8], stamp: Stamp) -> Option<Self> {
        let mut rest = Unpacker::new(writers);
        std::iter::from_fn(|| Self::read(writers.len() - rest.rest().len(), &mut rest))
            .find(|it| (it.stamp.origin, it.stamp.epoch) == (stamp.origin, stamp.epoch))
    }

    #[inline(always)]
    fn read(offset: usize, rest: &mut Unpacker<'_>) -> Option<Self> {
        let (origin, epoch) = (rest.origin()?, Epoch(rest.number()? as u32));
        let stamp = Stamp { epoch, lamport: Lamport(rest.number()?), origin };
        Some(Self { offset, stamp, seq: rest.number()? })
    }

    #[inline]
    pub(super) fn write(self, out: &mut Packer) {
        out.0.extend_from_slice(&self.stamp.origin.0.to_le_bytes());
        out.number(self.stamp.epoch.0.into());
        out.number(self.stamp.lamport.0);
        out.number(self.seq);
    }
}

impl<'a> PackedCell<'a> {
    /// Decodes the cell at the start of `bytes`.
    #[inline(always)]
    pub(super) fn new(bytes: &'a [u8], role: Role, writers: &'a [u8]) -> Self {
        let mut rest = Unpacker::new(bytes);
        let flags = rest.byte().expect(INTACT);
        let stem = if flags & STEM == 0 { &[] } else { rest.string().expect(INTACT) };
        let value = if flags & VALUE == 0 { &[] } else { rest.string().expect(INTACT) };
        let value = (flags & LIVE != 0).then_some(value);
        Self { flags, role, stem, value, rest: rest.rest(), writers }
    }

    /// Encodes a cell.
    #[inline(always)]
    pub(super) fn write(
        out: &mut Packer,
        split_field: &SplitField<'_>,
        cell: CellRef<'_>,
        causal_context: CausalContext<'_>,
        writer: Writer,
    ) {
        let value = cell.value.unwrap_or_default();
        let owner = split_field.owner.filter(|it| *it != cell.stamp.origin);
        let lamport_difference = encode_difference(writer.stamp.lamport.0, cell.stamp.lamport.0);
        let seq_difference = encode_difference(writer.seq, cell.seq);
        let has_causal_context = causal_context.iter().any(|it| !it.entries().is_empty());
        out.0.push(
            flag(LIVE, cell.value.is_some())
                | flag(STEM, !split_field.stem.is_empty())
                | flag(VALUE, !value.is_empty())
                | flag(WRITER, writer.offset > 0)
                | flag(OWNER, owner.is_some())
                | flag(LAMPORT, lamport_difference > 0)
                | flag(SEQ, seq_difference > 0)
                | flag(CONTEXT, has_causal_context),
        );
        for bytes in [split_field.stem, value] {
            if !bytes.is_empty() {
                out.string(bytes);
            }
        }
        if writer.offset > 0 {
            out.number(writer.offset as u64);
        }
        if let Some(owner) = owner {
            out.0.extend_from_slice(&owner.0.to_le_bytes());
        }
        if split_field.role == Role::List {
            out.0.extend_from_slice(&split_field.push_index.to_le_bytes());
        }
        for difference in [lamport_difference, seq_difference] {
            if difference > 0 {
                out.number(difference);
            }
        }
        if has_causal_context {
            causal_context.into_iter().for_each(|it| out.seen(it));
        }
    }

    /// Compares this cell's field with another of its role, in the order of the fields' bytes.
    #[inline(always)]
    pub(super) fn compare(&self, other: &SplitField<'_>) -> Ordering {
        // A set member's field has the member's length before the member, so shorter members sort first.
        let length = |stem: &[u8]| if other.role == Role::Set { stem.len() } else { 0 };
        (length(self.stem), self.stem).cmp(&(length(other.stem), other.stem)).then_with(|| {
            let split_field = self.split_field();
            (split_field.owner, split_field.push_index).cmp(&(other.owner, other.push_index))
        })
    }

    #[inline(always)]
    pub(in crate::protocol::store) fn split_field(&self) -> SplitField<'a> {
        self.read_split_field(&mut Unpacker::new(self.rest)).expect(INTACT).0
    }

    #[inline(always)]
    pub(in crate::protocol::store) fn as_cell_ref(&self) -> CellRef<'a> {
        self.read_cell_ref(&mut Unpacker::new(self.rest)).expect(INTACT)
    }

    /// Whether this deadline cell is the one without an owner.
    #[inline]
    pub(in crate::protocol::store) fn is_shared_deadline(&self) -> bool {
        self.stem == SHARED_DEADLINE_STEM
    }

    #[inline]
    pub(in crate::protocol::store) fn has_causal_context(&self) -> bool {
        self.flags & CONTEXT != 0
    }

    /// Decodes both parts of the cell's causal context.
    #[inline]
    pub(in crate::protocol::store) fn causal_context(&self) -> (Seen, Seen) {
        if !self.has_causal_context() {
            return Default::default();
        }
        let rest = &mut Unpacker::new(self.rest);
        self.read_cell_ref(rest).and_then(|_| rest.seen().zip(rest.seen())).expect(INTACT)
    }

    /// Unpacks the cell. If `neighbour`, an already unpacked cell, has the same origin, epoch and causal context, the
    /// two normally use one allocation for those.
    #[inline]
    pub(in crate::protocol::store) fn unpack(&self, neighbour: Option<&Cell>) -> Cell {
        let CellRef { stamp, seq, value } = self.as_cell_ref();
        let content = value.map_or(Content::Tombstone, Content::from);
        Cell::with_causal_context(neighbour, (stamp, seq), content, self.causal_context())
    }

    /// Returns how many of the bytes that were passed to `new` follow this cell. The caller finds the cell's end from
    /// that.
    #[inline]
    pub(super) fn bytes_after(&self) -> usize {
        let rest = &mut Unpacker::new(self.rest);
        self.read_cell_ref(rest).expect(INTACT);
        if self.has_causal_context() {
            rest.seen().and(rest.seen()).expect(INTACT);
        }
        rest.rest().len()
    }

    /// Reads a number if its `flag` is set, and otherwise returns 0.
    #[inline(always)]
    fn number_if(&self, flag: u8, rest: &mut Unpacker<'_>) -> Option<u64> {
        if self.flags & flag == 0 { Some(0) } else { rest.number() }
    }

    /// Reads the writer's offset, the owner and the list index from `rest`. Returns the complete field, and that
    /// offset.
    #[inline(always)]
    fn read_split_field(&self, rest: &mut Unpacker<'_>) -> Option<(SplitField<'a>, usize)> {
        let writer_offset = self.number_if(WRITER, rest)? as usize;
        let owner = match self.role {
            _ if self.flags & OWNER != 0 => rest.origin(),
            Role::Deadline if self.is_shared_deadline() => None,
            // The owner is the writer, whose entry begins with its origin.
            Role::Count | Role::Set | Role::List | Role::Deadline => {
                Unpacker::new(self.writers.get(writer_offset..)?).origin()
            }
            _ => None,
        };
        let index = if self.role == Role::List { u32::from_le_bytes(rest.array()?) } else { 0 };
        Some((
            SplitField { role: self.role, stem: self.stem, owner, push_index: index },
            writer_offset,
        ))
    }

    /// Reads everything but the causal context from `rest`.
    #[inline(always)]
    fn read_cell_ref(&self, rest: &mut Unpacker<'_>) -> Option<CellRef<'a>> {
        let (_, offset) = self.read_split_field(rest)?;
        let writer = Writer::read(offset, &mut Unpacker::new(self.writers.get(offset..)?))?;
        let lamport =
            Lamport(add_difference(writer.stamp.lamport.0, self.number_if(LAMPORT, rest)?));
        let seq = add_difference(writer.seq, self.number_if(SEQ, rest)?);
        Some(CellRef { stamp: Stamp { lamport, ..writer.stamp }, seq, value: self.value })
    }
}

/// Returns `to - from` in zigzag encoding, which has the sign in the lowest bit.
fn encode_difference(from: u64, to: u64) -> u64 {
    let difference = to.wrapping_sub(from).cast_signed();
    (difference << 1 ^ difference >> 63).cast_unsigned()
}

/// Adds a zigzag-encoded difference to `from`.
fn add_difference(from: u64, difference: u64) -> u64 {
    from.wrapping_add(difference >> 1 ^ (difference & 1).wrapping_neg())
}
