//! The packed form of a small key: one byte string, its *record*, which is searched and changed in place. The format
//! never leaves memory, and has nothing to do with the journal's records. It has two variants:
//!
//! ```text
//! a string or a deleted key    key | writer | cell
//! a table: any other key       key | header | hash sum | cells | writers | directory
//! ```
//!
//! A *table* has two kinds of cells:
//! - *Controls* apply to the whole key. They are the whole-key cell (a string or the key's deletion), the deadlines, and
//!   the markers of past expiries.
//! - *Elements* make up the value, such as the fields of a hash. They all have the same `Role`. A key with values of
//!   several types, which only concurrent writes produce, is not packed.
//!
//! The cells are stored in the order of their arrival. The *directory* has one entry per cell, with its offset: first
//! the controls, then the elements, each sorted by name.
//!
//! Cells of one origin have similar stamps and dots. So the origin, a base Lamport counter and a base sequence number
//! are stored once, in a *writer* entry, and a cell stores only its differences from them. The *hash sum* is the sum of
//! the hashes of the live cells, which is what the key adds to the store's fingerprint.
//!
//! The module `item` has the format of a cell, and `edit` writes records.

mod edit;
mod item;

use std::ops::Range;

pub(super) use edit::{
    Editor, SHORT_BYTES_MAX, capacity_for, is_small_enough_to_pack, pack, pack_single,
};
pub(super) use item::{PackedCell, SplitField};

use super::entry::{Entry, Fields};
use super::index::KeyId;
use super::version::CellRef;
use super::{Fingerprint, hash_cell};
use crate::protocol::model::cell::{Field, Key};
use crate::protocol::model::id::Origin;
use crate::protocol::model::packed::{Unpacker, flag};
use crate::protocol::model::role::{ROLES, Role};
use crate::protocol::model::stamp::Dot;

/// The panic message for a record that cannot be decoded. Only this module writes records, so that is a bug.
const INTACT: &str = "a record is read as it was written";

/// The bit that marks a table, in the byte after the key. In a table, that byte is the first of the header. In the
/// other variant it is the length of the writer entry, which leaves this bit clear.
const IS_TABLE: u8 = 1 << 7;
// Further flags in the header's first byte. Its low three bits are the role of the elements.
const IS_FOLD_CANDIDATE: u8 = 1 << 6;
const HAS_HASH_SUM: u8 = 1 << 5;
/// The roles, in the order of `Role::index`.
const ROLES_BY_INDEX: [Role; ROLES] = {
    use Role::{Count, Deadline, EndMarker, Hash, List, Other, Set, Sorted};
    [Deadline, EndMarker, Count, Hash, Set, List, Sorted, Other]
};

/// A directory entry: 15 bits for the cell's offset, one bit that says whether it is live, and its [`dot_tag`].
type DirectoryEntry = [u8; 3];
/// The bit of a directory entry's first two bytes that marks a live cell.
const LIVE: u16 = 1 << 15;

/// The bytes of a record, possibly followed by padding.
#[derive(Clone, Copy)]
pub(super) struct RawRecord<'a>(pub(super) &'a [u8]);

/// A record, divided into its parts.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub(super) key: &'a [u8],
    pub(super) header: Header,
    /// The hash sum of the live cells, unless the record stores none.
    hash_sum: Option<&'a [u8; 16]>,
    cell_section: &'a [u8],
    writers: &'a [u8],
    directory: &'a [DirectoryEntry],
}

/// A table's header: its flags, its cell counts and the sizes of its sections.
#[derive(Clone, Copy)]
pub(super) struct Header {
    /// The role of the elements.
    pub(super) role: Role,
    /// Whether the key is in the store's list of keys whose counts or set adds a fold could merge.
    pub(super) is_fold_candidate: bool,
    /// Whether the table stores its hash sum. A table with nothing but a counter's cells does not, because the hash sum
    /// would be a fifth of the record. It needs one only once it has a TTL, so that the store can take the expired key
    /// out of the fingerprint.
    has_hash_sum: bool,
    /// How many cells are controls.
    control_count: u8,
    /// How many cells there are, controls and tombstones included.
    cell_count: u8,
    /// How many elements are live.
    pub(super) live_count: u8,
    /// A set member has one cell for each origin that added it. This counts the live cells beyond each member's first.
    pub(super) duplicate_adds: u8,
    cell_bytes: u16,
    writer_bytes: u16,
}

/// The live elements of a record, in order. Skipping some does not decode them.
pub(super) struct LiveElements<'r, 'a> {
    record: &'r Record<'a>,
    entries: std::slice::Iter<'a, DirectoryEntry>,
}

/// Returns the *tag* of a dot: a one-byte hash of its sequence number. Most cells of a record have different tags, so a
/// search for a dot decodes few cells.
#[inline]
fn dot_tag(seq: u64) -> u8 {
    (seq.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8
}

/// Returns the offset of an entry's cell within the cells section.
#[inline]
fn cell_offset([low, high, _]: DirectoryEntry) -> usize {
    (u16::from_le_bytes([low, high]) & !LIVE).into()
}

#[inline]
fn is_live([low, high, _]: DirectoryEntry) -> bool {
    u16::from_le_bytes([low, high]) & LIVE != 0
}

impl Header {
    const BYTES: usize = 9;
    const EMPTY: Self = Self::read([Role::Other as u8, 0, 0, 0, 0, 0, 0, 0, 0]);

    #[inline(always)]
    const fn read(bytes: [u8; Self::BYTES]) -> Self {
        let [flags, control_count, cell_count, live_count, duplicate_adds, ..] = bytes;
        let [.., cells_low, cells_high, writers_low, writers_high] = bytes;
        let (role, is_fold_candidate) =
            (ROLES_BY_INDEX[flags as usize % ROLES], flags & IS_FOLD_CANDIDATE != 0);
        let cell_bytes = u16::from_le_bytes([cells_low, cells_high]);
        let writer_bytes = u16::from_le_bytes([writers_low, writers_high]);
        Self {
            role,
            is_fold_candidate,
            has_hash_sum: flags & HAS_HASH_SUM != 0,
            control_count,
            cell_count,
            live_count,
            duplicate_adds,
            cell_bytes,
            writer_bytes,
        }
    }

    #[inline]
    fn bytes(self) -> [u8; Self::BYTES] {
        let flags = IS_TABLE
            | flag(IS_FOLD_CANDIDATE, self.is_fold_candidate)
            | flag(HAS_HASH_SUM, self.has_hash_sum)
            | self.role as u8;
        let [cells_low, cells_high] = self.cell_bytes.to_le_bytes();
        let [writers_low, writers_high] = self.writer_bytes.to_le_bytes();
        let Self { control_count, cell_count, live_count, duplicate_adds, .. } = self;
        [
            flags,
            control_count,
            cell_count,
            live_count,
            duplicate_adds,
            cells_low,
            cells_high,
            writers_low,
            writers_high,
        ]
    }

    #[inline]
    fn hash_sum_bytes(self) -> usize {
        usize::from(self.has_hash_sum) * size_of::<u128>()
    }
}

impl<'a> RawRecord<'a> {
    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        Unpacker::new(self.0).string().unwrap_or_default()
    }

    /// The only cell, unless the record is a table.
    #[inline(always)]
    pub(super) fn single_cell(self) -> Option<PackedCell<'a>> {
        let mut rest = Unpacker::new(self.0);
        let writer_bytes = rest.string().and(rest.byte()).filter(|it| it & IS_TABLE == 0)?;
        let (writer, cell) = rest.rest().split_at(writer_bytes.into());
        Some(PackedCell::new(cell, Role::Other, writer))
    }

    /// Returns the only cell, if it is a *plain* string: one with an empty causal context.
    #[inline]
    pub(super) fn plain_string(self) -> Option<CellRef<'a>> {
        self.single_cell()
            .filter(|cell| cell.value.is_some() && !cell.has_causal_context())
            .map(|cell| cell.as_cell_ref())
    }

    /// Returns the origin that wrote the record's only cell, if that is a whole-key cell or a counter's cell, and has
    /// no causal context.
    #[inline]
    pub(super) fn only_writer(self) -> Option<Origin> {
        let only_count = || {
            Some(self.open())
                .filter(|record| record.len() == 1)
                .map(|record| record.cell_at(0))
                .filter(|cell| cell.role == Role::Count)
        };
        self.single_cell()
            .or_else(only_count)
            .filter(|cell| !cell.has_causal_context())
            .map(|cell| cell.as_cell_ref().stamp.origin)
    }

    /// Divides the record into its parts. The record of a string or a deleted key is presented as a table whose only
    /// cell is a control.
    #[inline(always)]
    pub(super) fn open(self) -> Record<'a> {
        let mut rest = Unpacker::new(self.0);
        let (key, rest) = (rest.string().expect(INTACT), rest.rest());
        if rest[0] & IS_TABLE == 0 {
            let (writers, cells) = rest[1..].split_at(rest[0].into());
            let header = Header { control_count: 1, cell_count: 1, ..Header::EMPTY };
            return Record {
                key,
                header,
                hash_sum: None,
                cell_section: cells,
                writers,
                directory: &[[0; 3]],
            };
        }
        let (header, rest) = rest.split_first_chunk().expect(INTACT);
        let header = Header::read(*header);
        let (hash_sum, rest) = rest.split_at(header.hash_sum_bytes());
        let (cells, rest) = rest.split_at(header.cell_bytes.into());
        let (writers, rest) = rest.split_at(header.writer_bytes.into());
        let (directory, _) =
            rest[..size_of::<DirectoryEntry>() * usize::from(header.cell_count)].as_chunks();
        Record {
            key,
            header,
            hash_sum: hash_sum.first_chunk(),
            cell_section: cells,
            writers,
            directory,
        }
    }
}

impl<'a> Record<'a> {
    /// How many cells it has, tombstones included.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.directory.len()
    }

    /// Returns the hash sum of the live cells, if the record stores it.
    #[inline]
    pub(super) fn hash_sum(&self) -> Option<Fingerprint> {
        self.hash_sum.map(|it| Fingerprint(u128::from_le_bytes(*it)))
    }

    fn compute_hash_sum(&self) -> Fingerprint {
        let hashes = self
            .iter_cells()
            .map(|it| hash_cell(self.key, &it.split_field().field(), it.as_cell_ref()));
        Fingerprint(hashes.fold(0, u128::wrapping_add))
    }

    /// Returns the cell at this directory index.
    #[inline(always)]
    pub(super) fn cell_at(&self, index: usize) -> PackedCell<'a> {
        let mut cell = self.element(self.directory[index]);
        if index < self.header.control_count.into() {
            // The header's role applies only to elements.
            cell.role = item::control_role(cell.stem);
        }
        cell
    }

    /// Decodes the cell of a directory entry, as one with the elements' role.
    #[inline(always)]
    fn element(&self, entry: DirectoryEntry) -> PackedCell<'a> {
        PackedCell::new(&self.cell_section[cell_offset(entry)..], self.header.role, self.writers)
    }

    /// All cells, with the controls first.
    pub(super) fn iter_cells(&self) -> impl Iterator<Item = PackedCell<'a>> {
        (0..self.len()).map(|index| self.cell_at(index))
    }

    #[inline]
    pub(super) fn controls(&self) -> impl Iterator<Item = PackedCell<'a>> {
        (0..self.header.control_count.into()).map(|index| self.cell_at(index))
    }

    /// Returns the first control cell of a role. `Role::Other` selects the whole-key cell.
    #[inline]
    pub(super) fn control(&self, role: Role) -> Option<PackedCell<'a>> {
        if self.header.control_count == 0 {
            None
        } else {
            self.controls().find(|it| it.role == role)
        }
    }

    /// Returns the directory indexes of the elements, or an empty range if their role is not `role`.
    #[inline]
    fn element_indexes(&self, role: Role) -> Range<usize> {
        let first =
            if role == self.header.role { self.header.control_count.into() } else { self.len() };
        first..self.len()
    }

    /// The live elements of a role.
    #[inline]
    pub(super) fn iter_live(&self, role: Role) -> LiveElements<'_, 'a> {
        LiveElements { record: self, entries: self.directory[self.element_indexes(role)].iter() }
    }

    /// Iterates over the live cells of a stream, which have `Role::Other`, with names from `from` to `to`, inclusive.
    pub(super) fn stream_range(&self, from: &[u8], to: &[u8]) -> LiveElements<'_, 'a> {
        let entries = &self.directory[self.element_indexes(Role::Other)];
        let entries = &entries[entries.partition_point(|it| self.element(*it).stem < from)..];
        let entries = &entries[..entries.partition_point(|it| self.element(*it).stem <= to)];
        LiveElements { record: self, entries: entries.iter() }
    }

    /// Returns the directory index of the cell with this name, or else the index at which to insert it.
    pub(super) fn search(&self, split_field: &SplitField<'_>) -> Result<usize, usize> {
        let Range { mut start, mut end } = if split_field.is_element() {
            self.element_indexes(split_field.role)
        } else {
            0..self.header.control_count.into()
        };
        while start < end {
            let middle = start.midpoint(end);
            let bytes = &self.cell_section[cell_offset(self.directory[middle])..];
            match PackedCell::new(bytes, split_field.role, self.writers).compare(split_field) {
                std::cmp::Ordering::Less => start = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => end = middle,
            }
        }
        Err(start)
    }

    /// Iterates over the live cells of a set member, one for each origin that added it.
    pub(super) fn live_adds(&self, member: &[u8]) -> impl Iterator<Item = PackedCell<'a>> {
        let (Ok(first) | Err(first)) = self.search(&SplitField::before_member(member));
        let rest = self.directory[first..].iter().map(|entry| self.element(*entry));
        rest.take_while(move |it| it.stem == member).filter(|it| it.value.is_some())
    }

    /// Returns the directory index of the cell with this dot. It decodes only cells with the dot's tag.
    #[inline]
    pub(super) fn index_of_dot(&self, dot: Dot) -> Option<usize> {
        let is_match = |index: &usize| self.cell_at(*index).as_cell_ref().dot() == dot;
        // The record of a string or a deleted key stores no directory, and so no tag. A single cell needs no search
        // anyway.
        if self.len() == 1 {
            return Some(0).filter(is_match);
        }
        // Search all bytes of the directory, and keep the hits that are a tag, the last byte of an entry.
        const ENTRY_BYTES: usize = size_of::<DirectoryEntry>();
        memchr::memchr_iter(dot_tag(dot.seq), self.directory.as_flattened())
            .filter(|byte| byte % ENTRY_BYTES == ENTRY_BYTES - 1)
            .map(|byte| byte / ENTRY_BYTES)
            .find(is_match)
    }

    pub(super) fn unpack(&self, key_id: KeyId) -> Entry {
        self.unpack_only(key_id, self.iter_cells())
    }

    /// Unpacks only the cells that a new version of `field` competes with: the controls, and the stored version.
    pub(super) fn unpack_competitors(&self, field: &[u8]) -> Entry {
        let split_field = SplitField::of(field);
        let stored_version = self.search(&split_field).ok().filter(|_| split_field.is_element());
        self.unpack_only(
            KeyId(0),
            self.controls().chain(stored_version.map(|index| self.cell_at(index))),
        )
    }

    /// Builds an unpacked entry from these cells of the record.
    fn unpack_only(
        &self,
        key_id: KeyId,
        packed_cells: impl Iterator<Item = PackedCell<'a>>,
    ) -> Entry {
        let mut entry = Entry::new(Key::from(self.key), key_id);
        let mut cells_with_field: Vec<(Field, _)> = Vec::new();
        for packed in packed_cells {
            let field = packed.split_field().field();
            if field.is_whole_key() {
                entry.whole_key_cell = Some(packed.unpack(None));
            } else {
                // Pass the previous cell. If both have the same writer and causal context, they can keep those in one
                // allocation.
                let cell = packed.unpack(
                    cells_with_field.last().map(|(_, cell)| cell).or(entry.whole_key_cell.as_ref()),
                );
                cells_with_field.reserve_exact(self.len() - cells_with_field.len());
                cells_with_field.push((field, cell));
            }
        }
        if !cells_with_field.is_empty() {
            // `Fields` needs all cells sorted by field. The directory has the controls first, but the fields of a
            // counter's cells sort before theirs.
            cells_with_field.sort_by(|one, other| one.0.cmp(&other.0));
            let fields = entry.fields.insert(Box::new(Fields::sorted(cells_with_field)));
            (fields.hash_sum, fields.is_fold_candidate) = (
                self.hash_sum().unwrap_or_else(|| self.compute_hash_sum()),
                self.header.is_fold_candidate,
            );
        }
        entry
    }
}

impl<'a> Iterator for LiveElements<'_, 'a> {
    type Item = PackedCell<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<PackedCell<'a>> {
        Some(self.record.element(*self.entries.find(|it| is_live(**it))?))
    }

    fn nth(&mut self, number: usize) -> Option<PackedCell<'a>> {
        Some(self.record.element(*self.entries.by_ref().filter(|it| is_live(**it)).nth(number)?))
    }
}

impl<'a> DoubleEndedIterator for LiveElements<'_, 'a> {
    fn next_back(&mut self) -> Option<PackedCell<'a>> {
        self.nth_back(0)
    }

    fn nth_back(&mut self, number: usize) -> Option<PackedCell<'a>> {
        Some(
            self.record
                .element(*self.entries.by_ref().filter(|it| is_live(**it)).nth_back(number)?),
        )
    }
}
