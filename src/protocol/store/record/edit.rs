//! Decides which keys are packed, and writes and edits their records.
//!
//! A small key is packed into one byte string, its *record*. The record of a key with fields, such as a hash, is called
//! a *table* in this module:
//!
//! ```text
//! key | header | hash sum | cells | writers | directory
//! ```
//!
//! - The *hash sum* is the sum of the cells' hashes: what this key adds to the store's fingerprint.
//! - The cells lie in the order of their arrival. A cell is *live* unless it is a tombstone.
//! - A *writer* entry has an origin and an epoch, with a base Lamport counter and a base sequence number. A cell refers
//!   to such an entry, and stores only its differences from the two bases.
//! - The *directory* has one entry per cell, with its offset. First come the *controls*, the cells that apply to the
//!   whole key, such as its expiry time. The *elements* follow, sorted by name. They are the cells of the value, such
//!   as a hash's fields.
//!
//! A cell's `Role` says what it is for, for example a hash field or one origin's count of a counter. A `Packer` is a
//! byte buffer with methods for encoding.

use std::ops::Range;

use super::item::{CausalContext, PackedCell, SplitField, Writer};
use super::{
    DirectoryEntry, Header, INTACT, LIVE, RawRecord, Record, cell_offset, dot_tag, is_live,
};
use crate::protocol::model::packed::{Packer, Unpacker};
use crate::protocol::model::role::Role;
use crate::protocol::store::Fingerprint;
use crate::protocol::store::entry::Entry;
use crate::protocol::store::hash_cell;
use crate::protocol::store::version::CellRef;

/// The longest record that is stored in a slab, an array of records of one size. A longer one gets its own allocation.
/// This is also the limit for the record of a key without fields.
pub(in crate::protocol::store) const SHORT_BYTES_MAX: usize = 512;
/// The most cells in a table: 128 elements, and room for controls and tombstones. It is smaller in unit tests, so that
/// they exceed it.
const CELLS_MAX: usize = if cfg!(test) { 6 } else { 144 };
/// The bytes of name and value that a packed key may have for each cell beyond the first. Longer values gain little
/// from packing, and an unpacked key can share their buffers instead of copying them.
const CONTENT_BYTES_PER_CELL: usize = 96;
/// The bytes that a table may take for each cell, overhead included. This limit keeps offsets within 15 bits.
const TABLE_BYTES_PER_CELL: usize = CONTENT_BYTES_PER_CELL + 48;
/// The approximate size of a writer entry. Edits other than `put_only_cell` leave unused entries in place, so
/// `Editor::admits` refuses a table that has more entries than cells. The key is then packed anew, which drops the
/// unused ones.
const WRITER_BYTES: usize = 20;

/// Edits a table in place. It maintains the counts in the header, and the caller maintains the hash sum.
pub(in crate::protocol::store) struct Editor<'a> {
    bytes: &'a mut Vec<u8>,
    /// A buffer in which a cell or a writer entry is encoded before it is spliced in.
    scratch: &'a mut Packer,
    header: Header,
    /// The offset in `bytes` at which the cells section begins.
    cells_start: usize,
}

/// Whether a key with this many cells may be packed. `bytes` is the total size of the key and of its cells' names and
/// values.
#[inline]
pub(in crate::protocol::store) fn is_small_enough_to_pack(cells: usize, bytes: usize) -> bool {
    cells <= CELLS_MAX
        && bytes <= SHORT_BYTES_MAX + cells.saturating_sub(1) * CONTENT_BYTES_PER_CELL
}

/// Returns the capacity to allocate for a record that is too long for a slab. Allocators round a request up to one of
/// four sizes per doubling, such as 640, 768, 896 and 1,024. Requesting that size gives room to grow at no cost.
#[inline]
pub(in crate::protocol::store) fn capacity_for(bytes: usize) -> usize {
    let bytes = bytes.max(SHORT_BYTES_MAX + 1);
    bytes.next_multiple_of(1 << (bytes.ilog2() - 2))
}

/// Writes the record of a key without fields. Returns false if it is too long.
#[inline]
pub(in crate::protocol::store) fn pack_single(
    key: &[u8],
    cell: CellRef<'_>,
    causal_context: CausalContext<'_>,
    record: &mut Packer,
) -> bool {
    if key.len() + cell.value_bytes() > SHORT_BYTES_MAX {
        return false;
    }
    record.0.clear();
    record.string(key);
    // The byte after the key is the length of the writer entry, and is filled in once that is written.
    record.0.push(0);
    let (writer_start, writer) = (record.0.len(), Writer::of(cell, 0));
    writer.write(record);
    record.0[writer_start - 1] = (record.0.len() - writer_start) as u8;
    PackedCell::write(record, &SplitField::of(&[]), cell, causal_context, writer);
    record.0.len() <= SHORT_BYTES_MAX
}

/// Packs an `Entry`, the unpacked form of a key, into `record`. Returns false if it must stay unpacked, because the key
/// is reserved, is too large or has several types.
pub(in crate::protocol::store) fn pack(
    entry: &Entry,
    record: &mut Packer,
    scratch: &mut Packer,
) -> bool {
    // Keys that are reserved for internal use stay unpacked, because other components of the node keep references to
    // their value buffers.
    if entry.key.is_reserved() {
        return false;
    }
    // The whole-key cell has the empty field: it is a string, or the tombstone of a deleted key.
    let whole_key_cell = entry.whole_key_cell.as_ref();
    let Some(fields) = &entry.fields else {
        return whole_key_cell.is_some_and(|it| {
            pack_single(&entry.key, it.as_cell_ref(), it.causal_context(), record)
        });
    };
    let cells = fields.cells.len() + usize::from(whole_key_cell.is_some());
    let bytes = entry.key.len()
        + fields.bytes
        + whole_key_cell.map_or(0, |it| it.as_cell_ref().value_bytes());
    if fields.cells.is_large() || !is_small_enough_to_pack(cells, bytes) {
        return false;
    }
    let mut table = Editor::create(&entry.key, record, scratch);
    for (field, cell) in entry.cells() {
        let split_field = SplitField::of(field);
        // The cells come sorted, so each goes at the end of the controls or of the elements. `Err(index)` tells `put`
        // to insert.
        let index = if split_field.is_element() {
            table.header.cell_count
        } else {
            table.header.control_count
        };
        if !table.keeps_single_type(&split_field) || table.bytes.len() > table_bytes_max(cells) {
            return false;
        }
        table.add_hash_sum_if_needed(split_field.role);
        table.put(Err(index.into()), &split_field, cell.as_cell_ref(), cell.causal_context());
    }
    table.set_hash_sum(fields.hash_sum);
    if fields.is_fold_candidate {
        table.set_fold_candidate();
    }
    true
}

/// Returns the most bytes that a table with this many cells may take.
fn table_bytes_max(cells: usize) -> usize {
    SHORT_BYTES_MAX + cells * TABLE_BYTES_PER_CELL
}

/// Encodes the directory entry of a cell that begins at `offset` in the cells section: 15 bits of offset, one bit that
/// says whether the cell is live, and a one-byte hash of its sequence number.
#[inline]
fn directory_entry(offset: usize, cell: CellRef<'_>) -> DirectoryEntry {
    assert!(offset < LIVE.into(), "a table stays far below 32 KiB");
    let [low, high] = (offset as u16 | cell.value.map_or(0, |_| LIVE)).to_le_bytes();
    [low, high, dot_tag(cell.seq)]
}

impl<'a> Editor<'a> {
    /// Starts a table without cells.
    #[inline]
    pub(in crate::protocol::store) fn create(
        key: &[u8],
        record: &'a mut Packer,
        scratch: &'a mut Packer,
    ) -> Self {
        record.0.clear();
        record.string(key);
        record.0.extend_from_slice(&Header::EMPTY.bytes());

        Self { cells_start: record.0.len(), bytes: &mut record.0, scratch, header: Header::EMPTY }
    }

    /// Opens a copy of a record, in `record`. The record of a string or a deleted key becomes a table with one control.
    #[inline]
    pub(in crate::protocol::store) fn copy(
        original: RawRecord<'_>,
        record: &'a mut Packer,
        scratch: &'a mut Packer,
    ) -> Self {
        let Some(cell) = original.single_cell() else {
            original.0.clone_into(&mut record.0);
            return Self::open(&mut record.0, scratch);
        };
        let (key, (seen, beaten_dots)) = (original.key(), cell.causal_context());
        let mut table = Self::create(key, record, scratch);
        table.add_hash_sum_if_needed(cell.role);
        table.put_only_cell(&SplitField::of(&[]), cell.as_cell_ref(), [&seen, &beaten_dots]);
        table.set_hash_sum(Fingerprint(hash_cell(key, &[], cell.as_cell_ref())));
        table
    }

    /// Opens a table for editing, and drops any padding after its directory.
    #[inline]
    pub(in crate::protocol::store) fn open(
        bytes: &'a mut Vec<u8>,
        scratch: &'a mut Packer,
    ) -> Self {
        let mut rest = Unpacker::new(bytes);
        let header = Header::read(rest.string().and(rest.array()).expect(INTACT));
        let cells_start = bytes.len() - rest.rest().len() + header.hash_sum_bytes();
        let table = Self { bytes, scratch, header, cells_start };
        let end = table.directory_entry_offset(header.cell_count.into());
        table.bytes.truncate(end);
        table
    }

    #[inline(always)]
    pub(in crate::protocol::store) fn record(&self) -> Record<'_> {
        RawRecord(self.bytes).open()
    }

    /// Whether the table can take this cell and stay within its limits. `search_result` comes from `Record::search` for
    /// the cell's field: `Ok` if the cell replaces another, and `Err` if it is new.
    #[inline]
    pub(in crate::protocol::store) fn admits(
        &self,
        search_result: Result<usize, usize>,
        split_field: &SplitField<'_>,
        cell: CellRef<'_>,
    ) -> bool {
        let cells = usize::from(self.header.cell_count) + usize::from(search_result.is_err());
        cells <= CELLS_MAX
            && self.bytes.len() + split_field.stem.len() + cell.value_bytes()
                <= table_bytes_max(cells)
            && usize::from(self.header.writer_bytes) <= (cells + 1) * WRITER_BYTES
            && self.keeps_single_type(split_field)
    }

    /// Whether the key would still have a single type with this field. A string and the cells of a counter are the same
    /// type.
    #[inline]
    fn keeps_single_type(&self, split_field: &SplitField<'_>) -> bool {
        // Among the controls, `Role::Other` is the cell with the empty field.
        let has_string = || self.record().control(Role::Other).is_some_and(|it| it.value.is_some());
        let has_elements = self.header.cell_count > self.header.control_count;
        if !split_field.is_element() {
            true
        } else if has_elements {
            split_field.role == self.header.role
        } else {
            split_field.role == Role::Count || !has_string()
        }
    }

    /// Replaces or adds a cell that the table admits. `search_result` is `Ok` with the directory index of the cell to
    /// replace, or `Err` with the index at which to insert.
    pub(in crate::protocol::store) fn put(
        &mut self,
        search_result: Result<usize, usize>,
        split_field: &SplitField<'_>,
        cell: CellRef<'_>,
        causal_context: CausalContext<'_>,
    ) {
        let has_other_cells =
            usize::from(self.header.cell_count) != usize::from(search_result.is_ok());
        if !has_other_cells {
            return self.put_only_cell(split_field, cell, causal_context);
        }
        let record = self.record();
        let (writer, end) = (Writer::find(record.writers, cell.stamp), record.cell_section.len());
        // A new cell is appended to the cells section, and a new version takes the old one's bytes.
        let span = search_result.map_or(end..end, |index| record.cell_span(index));
        self.header = record.header_after(search_result, split_field, cell.value.is_some());
        let writer = writer.unwrap_or_else(|| self.add_writer(cell));

        let (Ok(index) | Err(index)) = search_result;
        let entry_span = self.directory_entry_offset(index)
            ..self.directory_entry_offset(index + usize::from(search_result.is_ok()));
        splice(self.bytes, entry_span, &directory_entry(span.start, cell));

        self.scratch.0.clear();
        PackedCell::write(self.scratch, split_field, cell, causal_context, writer);
        self.splice_cell_section(span);
    }

    /// Makes `cell` the table's only cell, with a new writer entry whose bases are this cell's own counters. With the
    /// old bases, the cell's differences from them would grow with each increment of a counter, and so would its
    /// record.
    #[inline]
    fn put_only_cell(
        &mut self,
        split_field: &SplitField<'_>,
        cell: CellRef<'_>,
        causal_context: CausalContext<'_>,
    ) {
        let (mut out, writer) = (Packer(std::mem::take(self.bytes)), Writer::of(cell, 0));
        out.0.truncate(self.cells_start);
        PackedCell::write(&mut out, split_field, cell, causal_context, writer);
        let cell_bytes = (out.0.len() - self.cells_start) as u16;
        writer.write(&mut out);
        let writer_bytes = (out.0.len() - self.cells_start) as u16 - cell_bytes;
        out.0.extend_from_slice(&directory_entry(0, cell));
        *self.bytes = out.0;

        let (controls, live) = (
            u8::from(!split_field.is_element()),
            u8::from(split_field.is_element() && cell.value.is_some()),
        );
        self.header = Header {
            role: split_field.role,
            control_count: controls,
            cell_count: 1,
            live_count: live,
            cell_bytes,
            writer_bytes,
            ..self.header
        };
        self.write_header();
    }

    /// Removes the tombstone with this directory index.
    pub(in crate::protocol::store) fn remove(&mut self, index: usize) {
        let (span, directory_entry) = (
            self.record().cell_span(index),
            self.directory_entry_offset(index)..self.directory_entry_offset(index + 1),
        );
        self.header.control_count -= u8::from(index < self.header.control_count.into());
        self.header.cell_count -= 1;
        splice(self.bytes, directory_entry, &[]);
        self.scratch.0.clear();
        self.splice_cell_section(span);
    }

    /// Stores the hash sum, if the table has room for one; see `add_hash_sum_if_needed`.
    #[inline]
    pub(in crate::protocol::store) fn set_hash_sum(&mut self, hash_sum: Fingerprint) {
        if self.header.has_hash_sum {
            self.bytes[self.cells_start - size_of::<u128>()..self.cells_start]
                .copy_from_slice(&hash_sum.0.to_le_bytes());
        }
    }

    /// Adds the hash sum to a table that lacks it, before a cell of this role is added. A table that has nothing but a
    /// counter's cells omits the sum to save memory, and needs it from its first other cell on.
    #[inline]
    pub(in crate::protocol::store) fn add_hash_sum_if_needed(&mut self, role: Role) {
        if !self.header.has_hash_sum && role != Role::Count {
            let hash_sum = self.record().compute_hash_sum().0.to_le_bytes();
            splice(self.bytes, self.cells_start..self.cells_start, &hash_sum);
            (self.cells_start, self.header.has_hash_sum) =
                (self.cells_start + hash_sum.len(), true);
            self.write_header();
        }
    }

    /// Sets the header's flag that says that the store has this key in its list of candidates for a fold.
    pub(in crate::protocol::store) fn set_fold_candidate(&mut self) {
        self.header.is_fold_candidate = true;
        self.write_header();
    }

    /// Returns the byte offset of a directory entry.
    #[inline]
    fn directory_entry_offset(&self, index: usize) -> usize {
        let Header { cell_bytes, writer_bytes, .. } = self.header;
        self.cells_start
            + usize::from(cell_bytes + writer_bytes)
            + index * size_of::<DirectoryEntry>()
    }

    /// Appends a writer entry for the origin of the cell `first`, with that cell's counters as its bases.
    fn add_writer(&mut self, first: CellRef<'_>) -> Writer {
        let (writer, end) =
            (Writer::of(first, self.header.writer_bytes.into()), self.directory_entry_offset(0));
        self.scratch.0.clear();
        writer.write(self.scratch);
        splice(self.bytes, end..end, &self.scratch.0);
        self.header.writer_bytes += self.scratch.0.len() as u16;
        writer
    }

    /// Replaces a byte range of the cells section by the scratch buffer, and corrects the directory's offsets of the
    /// cells after it.
    #[inline]
    fn splice_cell_section(&mut self, span: Range<usize>) {
        // If the range shrinks, `growth` wraps around, and the wrapping additions below subtract.
        let growth = self.scratch.0.len().wrapping_sub(span.len()) as u16;
        if growth != 0 && span.end < self.header.cell_bytes.into() {
            let directory = self.directory_entry_offset(0);
            for directory_entry in self.bytes[directory..].as_chunks_mut().0 {
                // Only cells behind the range move. The offset's 15 bits cannot overflow into the `LIVE` bit.
                let shift = growth * u16::from(cell_offset(*directory_entry) > span.start);
                [directory_entry[0], directory_entry[1]] =
                    u16::from_le_bytes([directory_entry[0], directory_entry[1]])
                        .wrapping_add(shift)
                        .to_le_bytes();
            }
        }
        splice(
            self.bytes,
            self.cells_start + span.start..self.cells_start + span.end,
            &self.scratch.0,
        );
        self.header.cell_bytes = self.header.cell_bytes.wrapping_add(growth);
        self.write_header();
    }

    #[inline]
    fn write_header(&mut self) {
        let end = self.cells_start - self.header.hash_sum_bytes();
        self.bytes[end - Header::BYTES..end].copy_from_slice(&self.header.bytes());
    }
}

impl Record<'_> {
    /// Returns a cell's byte range within the cells section.
    #[inline]
    fn cell_span(&self, index: usize) -> Range<usize> {
        cell_offset(self.directory[index])
            ..self.cell_section.len() - self.cell_at(index).bytes_after()
    }

    /// Returns the header as it will be after a cell is replaced or added. `search_result` is as in `Editor::put`.
    #[inline]
    fn header_after(
        &self,
        search_result: Result<usize, usize>,
        split_field: &SplitField<'_>,
        will_be_live: bool,
    ) -> Header {
        let mut header = self.header;
        header.cell_count += u8::from(search_result.is_err());
        if !split_field.is_element() {
            header.control_count += u8::from(search_result.is_err());
            return header;
        }
        let was_live = search_result.is_ok_and(|index| is_live(self.directory[index]));
        let live_change = i8::from(will_be_live) - i8::from(was_live);
        (header.role, header.live_count) =
            (split_field.role, header.live_count.wrapping_add_signed(live_change));
        if split_field.role == Role::Set && live_change != 0 {
            // A set member has one cell for each origin that added it, and these cells are neighbours in the directory.
            // `duplicate_adds` counts the live ones beyond each member's first. It changes only if the member has
            // another live cell. `stem` is the member's name without the origin.
            let (Ok(index) | Err(index)) = search_result;
            let is_same_member =
                |entry: &&DirectoryEntry| self.element(**entry).stem == split_field.stem;
            let before = self.directory[header.control_count.into()..index].iter().rev();
            let after = self.directory[index + usize::from(search_result.is_ok())..].iter();
            let mut other_adds =
                before.take_while(is_same_member).chain(after.take_while(is_same_member));
            if other_adds.any(|entry| is_live(*entry)) {
                header.duplicate_adds = header.duplicate_adds.wrapping_add_signed(live_change);
            }
        }
        header
    }
}

/// Replaces the range `old` of `bytes` by `new`. Unlike `Vec::splice`, it grows the vector only to `capacity_for` its
/// new length.
#[inline(always)]
fn splice(bytes: &mut Vec<u8>, old: Range<usize>, new: &[u8]) {
    if old.len() != new.len() {
        let (before, after) = (bytes.len(), bytes.len() + new.len() - old.len());
        if after > bytes.capacity() {
            bytes.reserve_exact(capacity_for(after) - before);
        }
        bytes.resize(before.max(after), 0);
        bytes.copy_within(old.end..before, old.start + new.len());
        bytes.truncate(after);
    }
    bytes[old.start..old.start + new.len()].copy_from_slice(new);
}
