//! Reads the cells of a key, whichever of its two forms it has. A small key is *packed* into one byte string
//! (`record`), and any other is unpacked, as structs (`entry`).
//!
//! A key can have three kinds of cells that apply to all of it, which `record` calls *controls*:
//! - the *whole-key cell*, with the empty field, which stores a string or a delete of the key;
//! - *deadlines*, of which the longest says when the key expires;
//! - *end markers*, which record that the key has expired in the past.
//!
//! Its other cells are *elements*: the parts of its value, such as hash fields. An element's `Role` gives its type. A
//! counter has one `Count` for each origin that incremented it, and a set member one *add* for each origin that added
//! it. A stream's cells have the role `Other`. A cell is *live* unless it is a tombstone.

use std::borrow::Cow;
use std::ops::Bound;

use either::Either::{Left, Right};

use super::Fingerprint;
use super::cells::Range;
use super::entry::{Entry, Fields};
use super::record::{PackedCell, Record, SplitField};
use super::version::{Cell, CellRef};
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;

/// All cells of a key.
pub(super) enum View<'a> {
    Packed(Record<'a>),
    Unpacked(&'a Entry),
}

/// One cell with its field.
#[derive(Clone, Copy)]
pub(super) enum CellView<'a> {
    Packed(PackedCell<'a>),
    Unpacked(&'a [u8], &'a Cell),
}

fn unpacked<'a>((field, cell): (&'a [u8], &'a Cell)) -> CellView<'a> {
    CellView::Unpacked(field, cell)
}

impl<'a> View<'a> {
    #[inline]
    pub(super) fn key(&self) -> &'a [u8] {
        match self {
            Self::Packed(record) => record.key,
            Self::Unpacked(entry) => &entry.key,
        }
    }

    /// Returns an owned key, which shares the store's allocation if the key is unpacked.
    #[inline]
    pub(super) fn owned_key(&self) -> Key {
        match self {
            Self::Packed(record) => record.key.into(),
            Self::Unpacked(entry) => entry.key.clone(),
        }
    }

    /// Returns the cells of an unpacked key other than its whole-key cell. `None` if there are none, or the key is
    /// packed.
    #[inline]
    pub(super) fn fields(&self) -> Option<&'a Fields> {
        if let Self::Unpacked(entry) = self { entry.fields.as_deref() } else { None }
    }

    /// How many cells the key has besides its whole-key cell, tombstones included.
    pub(super) fn field_count(&self) -> usize {
        match self {
            Self::Packed(record) => record.len() - usize::from(self.whole_key_cell().is_some()),
            Self::Unpacked(_) => self.fields().map_or(0, |it| it.cells.len()),
        }
    }

    /// How many elements of a role are live.
    #[inline]
    pub(super) fn live_count(&self, role: Role) -> usize {
        match self {
            Self::Packed(record) if record.header.role == role => record.header.live_count.into(),
            _ => self.fields().map_or(0, |it| it.live_count(role)),
        }
    }

    /// How many elements of any role are live.
    #[inline]
    pub(super) fn live_element_count(&self) -> usize {
        match self {
            Self::Packed(record) => record.header.live_count.into(),
            Self::Unpacked(_) => {
                self.fields().map_or(0, |it| it.live_cell_count() - it.live_count(Role::Deadline))
            }
        }
    }

    /// How many members a set has. A member that several origins have added counts once.
    #[inline]
    pub(super) fn member_count(&self) -> usize {
        match self {
            Self::Packed(record) => {
                self.live_count(Role::Set) - usize::from(record.header.duplicate_adds)
            }
            Self::Unpacked(_) => self.fields().map_or(0, Fields::member_count),
        }
    }

    /// Whether a fold could shrink the key: it has counts from several origins, or several adds of one set member.
    #[inline]
    pub(super) fn is_foldable(&self) -> bool {
        self.live_count(Role::Count) > 1 || self.live_count(Role::Set) > self.member_count()
    }

    /// Whether the key has a value, even if its deadline has passed.
    #[inline]
    pub(super) fn is_live(&self) -> bool {
        self.live_element_count() > 0 || self.string().is_some()
    }

    /// Returns the sum of the hashes of the live cells, which is what the key adds to the store's fingerprint. `None`
    /// if the key does not store that sum.
    #[inline]
    pub(super) fn hash_sum(&self) -> Option<Fingerprint> {
        match self {
            Self::Packed(record) => record.hash_sum(),
            Self::Unpacked(_) => self.fields().map(|it| it.hash_sum),
        }
    }

    /// Returns the whole-key cell.
    #[inline]
    pub(super) fn whole_key_cell(&self) -> Option<CellView<'a>> {
        match self {
            // Among the controls, `Role::Other` selects the whole-key cell.
            Self::Packed(record) => record.control(Role::Other).map(CellView::Packed),
            Self::Unpacked(entry) => Some(CellView::Unpacked(&[], entry.whole_key_cell.as_ref()?)),
        }
    }

    /// Returns the value of the whole-key cell.
    #[inline]
    pub(super) fn string(&self) -> Option<&'a [u8]> {
        self.whole_key_cell()?.value()
    }

    /// When the key expires, in milliseconds since 1970.
    #[inline]
    pub(super) fn deadline(&self) -> Option<u64> {
        role::deadline(self.visible_deadline_cell()?.value()?)
    }

    /// Returns the live deadline cell that decides when the key expires.
    #[inline(always)]
    pub(super) fn visible_deadline_cell(&self) -> Option<CellView<'a>> {
        #[cold]
        fn longer<'a>(one: CellView<'a>, other: CellView<'a>) -> CellView<'a> {
            std::cmp::max_by_key(one, other, |it| {
                role::deadline_rank(it.stamp(), it.value().unwrap_or_default())
            })
        }
        match self {
            Self::Packed(record) => {
                let live =
                    record.controls().filter(|it| it.role == Role::Deadline && it.value.is_some());
                live.map(CellView::Packed).reduce(longer)
            }
            Self::Unpacked(_) => {
                let fields = self.fields().filter(|it| it.live_count(Role::Deadline) > 0)?;
                let cells = fields.cells.deadline_cells().into_iter().map(unpacked);
                cells.filter(CellView::is_live).reduce(longer)
            }
        }
    }

    /// Iterates over the deadline cells, tombstones included, in the order of their fields.
    #[inline]
    pub(super) fn deadline_cells(&self) -> impl Iterator<Item = CellView<'a>> {
        match self {
            Self::Packed(record) => {
                Left(record.controls().filter(|it| it.role == Role::Deadline).map(CellView::Packed))
            }
            Self::Unpacked(_) => Right(
                self.fields().into_iter().flat_map(|it| it.cells.deadline_cells()).map(unpacked),
            ),
        }
    }

    /// Adds to `seen` the expiries that the writers of the deadline cells knew of. A cell that takes over from those
    /// must survive each end marker that they survive, also where the marker itself has been collected.
    #[inline]
    pub(super) fn inherit_expiries(&self, seen: &mut Seen) {
        for cell in self.deadline_cells() {
            let (writer_seen, _) = cell.causal_context();
            seen.insert_expired_until(writer_seen.expired_until());
        }
    }

    /// Returns the cell with this field. The empty field selects the whole-key cell.
    #[inline]
    pub(super) fn cell(&self, field: &[u8]) -> Option<CellView<'a>> {
        match self {
            Self::Packed(record) => {
                Some(CellView::Packed(record.cell_at(record.search(&SplitField::of(field)).ok()?)))
            }
            Self::Unpacked(_) if field.is_empty() => self.whole_key_cell(),
            Self::Unpacked(_) => {
                let cells = &self.fields()?.cells;
                let position = cells.position_of(field)?;
                cells.at_index(position.cell_index()).map(unpacked)
            }
        }
    }

    /// Returns the cell with this dot. `cell_index` comes from the dot index. Only an unpacked key whose cells are in
    /// the large form uses it.
    #[inline]
    pub(super) fn find_by_dot(&self, dot: Dot, cell_index: u32) -> Option<CellView<'a>> {
        match self {
            Self::Packed(record) => {
                Some(CellView::Packed(record.cell_at(record.index_of_dot(dot)?)))
            }
            Self::Unpacked(entry) => entry.find_by_dot(dot, cell_index).map(unpacked),
        }
    }

    /// Iterates over all cells: the whole-key cell first, then the others in an order that may differ between replicas.
    pub(super) fn cells(&self) -> impl Iterator<Item = CellView<'a>> {
        match self {
            Self::Packed(record) => Left(record.iter_cells().map(CellView::Packed)),
            Self::Unpacked(entry) => Right(entry.cells().map(unpacked)),
        }
    }

    /// The live elements of a role, in the order of their fields.
    #[inline]
    pub(super) fn elements(&self, role: Role) -> impl DoubleEndedIterator<Item = CellView<'a>> {
        if let Self::Packed(record) = self {
            return Left(record.iter_live(role).map(CellView::Packed));
        }
        Right(self.unpacked_range(role).filter(|(_, cell)| cell.is_live()).map(unpacked))
    }

    /// The names and values of the live fields of a hash, or of the members of a set or sorted set. A set member
    /// appears once for each of its adds.
    #[inline]
    pub(super) fn names_and_values(
        &self,
        role: Role,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> {
        if let Self::Packed(record) = self {
            return Left(record.iter_live(role).map(|it| (it.stem, it.value.unwrap_or_default())));
        }
        // A cell's field also has a byte for the role and, in a set, the origin that added the member. The `stem` is
        // the name without these, as the client knows it.
        let stem = move |field| {
            if role == Role::Set { SplitField::of(field).stem } else { role::name(field) }
        };
        Right(
            self.unpacked_range(role)
                .filter_map(move |(field, cell)| Some((stem(field), cell.content.value()?))),
        )
    }

    /// Iterates in order over an unpacked key's cells of one role. The result may include tombstones.
    fn unpacked_range(&self, role: Role) -> Range<'a> {
        let (from, to) = role.range();
        let cells = self.fields().filter(|it| it.live_count(role) > 0).map(|fields| {
            // A list keeps its elements in order, so read them directly. That fails for a small key that also has
            // tombstones or other cells. Such a list, like every other role, is read as a range of fields.
            let list_elements =
                (role == Role::List).then(|| fields.cells.list_elements(fields.live_count(role)));
            let by_name = || fields.cells.range(Bound::Included(&from), Bound::Excluded(&to));
            list_elements.flatten().unwrap_or_else(by_name)
        });
        cells.unwrap_or_default()
    }

    /// Iterates over the end markers, which record the key's past expiries, each with its deadline.
    #[inline]
    pub(super) fn end_markers(&self) -> impl Iterator<Item = (WallTime, CellView<'a>)> {
        match self {
            Self::Packed(record) => {
                let end_markers = record.controls().filter(|it| it.role == Role::EndMarker);
                Left(
                    end_markers
                        .map(|it| (role::end_marker_deadline(it.stem), CellView::Packed(it))),
                )
            }
            Self::Unpacked(_) => {
                let end_markers = self.fields().into_iter().flat_map(Fields::end_markers);
                Right(
                    end_markers
                        .map(|(deadline, field, cell)| (deadline, CellView::Unpacked(field, cell))),
                )
            }
        }
    }

    #[inline]
    pub(super) fn has_end_markers(&self) -> bool {
        match self {
            Self::Packed(record) => record.control(Role::EndMarker).is_some(),
            Self::Unpacked(entry) => entry.has_end_markers(),
        }
    }

    /// Returns an unpacked entry with at least the cells that could beat a new write to `field`: the stored cell of
    /// that field, and the controls. For a packed key, only these are unpacked.
    pub(super) fn competitors(&self, field: &[u8]) -> Cow<'a, Entry> {
        match self {
            Self::Packed(record) => Cow::Owned(record.unpack_competitors(field)),
            Self::Unpacked(entry) => Cow::Borrowed(entry),
        }
    }

    /// Returns the causal context for a new write by `origin` to `field`. Other replicas use it to tell the cells that
    /// the writer had seen from concurrent ones.
    ///
    /// It has the dots of the cells that the write competes with, and the contexts of those cells. A write that
    /// supersedes the key's older cells, such as a `SET` or `DEL`, competes with all cells. Any other competes with the
    /// stored cell of its field, and with the whole-key cell.
    pub(super) fn causal_context_for(&self, field: &Field, origin: Origin) -> Seen {
        let mut seen = Seen::default();
        if role::supersedes_older_cells(field) {
            self.cells().for_each(|cell| cell.add_to_causal_context(&mut seen, origin));
        } else {
            self.whole_key_cell().inspect(|cell| cell.add_to_causal_context(&mut seen, origin));
            self.cell(field).inspect(|cell| cell.add_to_causal_context(&mut seen, origin));
        }
        if Role::of(field) == Role::Deadline {
            self.inherit_expiries(&mut seen);
        }
        if self.has_end_markers() {
            // The key has expired before, so record the latest expiry that the writer knows of. An end marker
            // supersedes older cells, but not those whose writer knew of its expiry. For example, the key expires at T,
            // a client sets it again here, and another node's marker for T arrives later with a higher stamp. The new
            // value survives, because its context has T. The write thus has the same effect at a replica that still has
            // the marker as at one that has collected it.
            for (deadline, cell) in self.end_markers() {
                let (writer_seen, beaten_dots) = cell.causal_context();
                seen.insert_expired_until(
                    deadline.max(writer_seen.expired_until()).max(beaten_dots.expired_until()),
                );
            }
        }
        // A writer has always seen its own earlier writes, so the context need not list them. This removes the entry of
        // `origin`, whatever its `seq`.
        seen.forget(Dot { origin, seq: 0 }, &Seen::default());
        seen
    }
}

impl<'a> CellView<'a> {
    pub(super) fn field(&self) -> Field {
        match self {
            Self::Packed(packed) => packed.split_field().field(),
            Self::Unpacked(field, _) => Field::new(field),
        }
    }

    /// `None` for a tombstone.
    #[inline]
    pub(super) fn value(&self) -> Option<&'a [u8]> {
        match self {
            Self::Packed(packed) => packed.value,
            Self::Unpacked(_, cell) => cell.content.value(),
        }
    }

    #[inline]
    pub(super) fn is_live(&self) -> bool {
        self.value().is_some()
    }

    /// The bytes of its field and value, if it is live.
    pub(super) fn content_bytes(&self) -> Option<usize> {
        self.value().map(|value| match self {
            Self::Packed(_) => self.field().len() + value.len(),
            Self::Unpacked(field, _) => field.len() + value.len(),
        })
    }

    #[inline]
    pub(super) fn as_cell_ref(&self) -> CellRef<'a> {
        match self {
            Self::Packed(packed) => packed.as_cell_ref(),
            Self::Unpacked(_, cell) => cell.as_cell_ref(),
        }
    }

    pub(super) fn stamp(&self) -> Stamp {
        self.as_cell_ref().stamp
    }

    pub(super) fn dot(&self) -> Dot {
        self.as_cell_ref().dot()
    }

    /// Returns both parts of the causal context: the dots that the cell's writer had seen, and `beaten_dots`, the dots
    /// of the other versions that this cell has beaten in merges at this replica.
    #[inline]
    pub(super) fn causal_context(&self) -> (Cow<'a, Seen>, Cow<'a, Seen>) {
        match self {
            Self::Packed(packed) => {
                let (seen, beaten_dots) = packed.causal_context();
                (Cow::Owned(seen), Cow::Owned(beaten_dots))
            }
            Self::Unpacked(_, cell) => {
                (Cow::Borrowed(cell.seen()), Cow::Borrowed(cell.beaten_dots()))
            }
        }
    }

    pub(super) fn unpack(&self) -> Cell {
        match self {
            Self::Packed(packed) => packed.unpack(None),
            Self::Unpacked(_, cell) => Cell::clone(cell),
        }
    }

    /// Returns the cell as it is sent and journaled, with only the context that its writer had seen.
    #[inline]
    pub(super) fn to_write(self, key: Key) -> CellWrite {
        let content = match self {
            Self::Packed(packed) => packed.value.map_or(Content::Tombstone, Content::from),
            Self::Unpacked(_, cell) => cell.content.clone(),
        };
        let (seen, _) = self.causal_context();
        CellWrite { key, field: self.field(), content, seen: seen.into_owned() }
    }

    /// Adds this version's causal context to `seen`, and also its dot unless `origin` wrote it.
    #[inline(always)]
    fn add_to_causal_context(&self, seen: &mut Seen, origin: Origin) {
        let dot = match self {
            Self::Packed(packed) if !packed.has_causal_context() => packed.as_cell_ref().dot(),
            Self::Packed(packed) => {
                let (writer_seen, beaten_dots) = packed.causal_context();
                seen.merge(&writer_seen);
                seen.merge(&beaten_dots);
                packed.as_cell_ref().dot()
            }
            Self::Unpacked(_, cell) => {
                cell.causal_context().into_iter().for_each(|it| seen.merge(it));
                cell.dot()
            }
        };
        if dot.origin != origin {
            seen.insert(dot);
        }
    }
}
