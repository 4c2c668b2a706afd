//! The unpacked form of a key, and the general merge of a new cell version into it. Most small keys are instead
//! *packed* into one byte string (`record`).
//!
//! A cell's *role* says what it is for, such as a hash field or the deadline. Its *name* is its field. A cell is *live*
//! unless it is a tombstone.
//!
//! A new version of a cell can lose to three kinds of stored cells:
//! - The stored version of the same field.
//! - The *whole-key cell*, which has the empty field and stores a string or the key's deletion. It supersedes
//!   (*covers*) every cell whose *start stamp* is below its own stamp. A cell's start stamp is simply its stamp, except
//!   for a count, where it is the stamp of the first increment, or of the TTL under which that was made.
//! - An *end marker*, which records that the key expired. It covers older cells in the same way, but only if their
//!   writers did not know of that expiry (see `ends`).
//!
//! The winner *absorbs* the loser: it adds the loser's dot to its `beaten_dots`, a part of its causal context. If the
//! winner's writer had not seen the loser, the two are *concurrent*, which is a conflict. The merge then also
//! *captures* both cells, from which `losses` may build a conflict record for the operator.
//!
//! Invariant: which of two competing cells survives depends only on those two cells. `model::role` lists the roles that
//! have special rules.

use foldhash::fast::FixedState;

use super::cells::{CellPosition, Cells};
use super::index::{DotIndex, KeyId};
use super::version::{Cell, CellRef};
use super::view::View;
use super::{Fingerprint, Indexes, Loser, Merged, ends, record};
use crate::protocol::model::cell::{Content, Field, Key, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::role::{ROLES, Role, role_of};
use crate::protocol::model::stamp::{Dot, Stamp};

/// The stored cells of one key, of which there is at least one. The whole-key cell is separate because most keys have
/// no other.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) key_id: KeyId,
    pub(super) whole_key_cell: Option<Cell>,
    pub(super) fields: Option<Box<Fields>>,
}

/// All cells of a key except the whole-key cell, with totals over them.
#[derive(Clone, Default)]
pub(super) struct Fields {
    pub(super) cells: Cells,
    /// The number of live cells of each role. End markers are tombstones, but are counted too.
    live_counts: [u32; ROLES],
    /// A set member has one cell, an *add*, for each origin that added it. This counts the live adds beyond the first
    /// of each member.
    duplicate_adds: u32,
    /// The bytes of all names and values.
    pub(super) bytes: usize,
    /// The part of `bytes` that is the names of tombstones.
    tombstone_bytes: usize,
    /// No cell's name and value have ever had more than `1 << largest_cell_bits` bytes together. It never decreases.
    largest_cell_bits: u8,

    /// Whether the key is in the store's list of keys whose counts or set adds a fold could merge.
    pub(super) is_fold_candidate: bool,
    /// The sum of the hashes of all live cells of the key, including the whole-key cell. It is what the key adds to the
    /// store's fingerprint. It is not maintained for reserved keys, which store the shard's own metadata.
    pub(super) hash_sum: Fingerprint,
}

fn bytes_of(field: &[u8], cell: &Cell) -> usize {
    field.len() + cell.content.value().map_or(0, <[u8]>::len)
}

fn tombstone_bytes_of(field: &[u8], cell: &Cell) -> usize {
    if cell.is_live() { 0 } else { field.len() }
}

impl Fields {
    /// Returns the bytes of the live cells' names and values.
    pub(super) fn live_bytes(&self) -> usize {
        self.bytes - self.tombstone_bytes
    }

    /// Builds the fields from cells that are already sorted by name.
    pub(super) fn sorted(all: Vec<(Field, Cell)>) -> Self {
        let (mut fields, mut previous_member) = (Self::default(), None);
        for (field, cell) in &all {
            let role = Role::of(field);
            fields.live_counts[role.index()] += u32::from(Self::is_counted(field, cell));
            fields.add_bytes(bytes_of(field, cell));
            fields.tombstone_bytes += tombstone_bytes_of(field, cell);
            if role == Role::Set && cell.is_live() {
                // The adds of one member are adjacent, because their names share a prefix.
                let member = role::set_prefix_of(field);
                fields.duplicate_adds += u32::from(previous_member.replace(member) == Some(member));
            }
        }
        Self { cells: Cells::from_sorted(all), ..fields }
    }

    /// Adds the size of one cell's name and value to the totals.
    #[inline]
    pub(super) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.largest_cell_bits =
            self.largest_cell_bits.max((usize::BITS - bytes.leading_zeros()) as u8);
    }

    /// Returns an upper bound for the size of any one cell's name and value.
    pub(super) fn cell_bytes_max(&self) -> usize {
        self.bytes.min(1 << self.largest_cell_bits)
    }

    fn recount_duplicate_adds(&mut self) {
        let is_duplicate = |(field, cell): &(&[u8], &Cell)| {
            let first = || self.live_adds(role::set_prefix_of(field)).next();
            cell.is_live()
                && Role::of(field) == Role::Set
                && first().is_some_and(|(first, _)| first != *field)
        };
        self.duplicate_adds = self.cells.unordered().filter(is_duplicate).count() as u32;
    }

    /// Returns the number of live cells of a role. End markers have no value, but all of them count.
    pub(super) fn live_count(&self, role: Role) -> usize {
        self.live_counts[role.index()] as usize
    }

    /// Returns the number of cells that have a value.
    #[inline]
    pub(super) fn live_cell_count(&self) -> usize {
        self.live_counts.iter().sum::<u32>() as usize - self.live_count(Role::EndMarker)
    }

    /// How many members a set has.
    pub(super) fn member_count(&self) -> usize {
        self.live_count(Role::Set) - self.duplicate_adds as usize
    }

    /// Iterates over the live adds of one set member. `prefix` is the part that their names have in common.
    pub(super) fn live_adds<'a, 'p>(
        &'a self,
        prefix: &'p [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Cell)> + use<'a, 'p> {
        self.cells.set_member_cells(prefix).into_iter().filter(|(_, cell)| cell.is_live())
    }

    /// Whether a cell is included in the per-role counts.
    fn is_counted(field: &[u8], cell: &Cell) -> bool {
        cell.is_live() || Role::of(field) == Role::EndMarker
    }

    /// Updates the per-role counts when the cell at `field` starts or stops being counted.
    fn update_counts(&mut self, field: &[u8], was_counted: bool, is_counted: bool) {
        let role = Role::of(field);
        if was_counted == is_counted {
            return;
        }
        let live_count = &mut self.live_counts[role.index()];
        *live_count = *live_count + u32::from(is_counted) - u32::from(was_counted);
        // This add changes `duplicate_adds` only if its member has another live add. When an add is removed and the set
        // has no duplicates, there is no other, so the search is skipped.
        if role == Role::Set && (is_counted || self.duplicate_adds > 0) {
            let mut adds = self.live_adds(role::set_prefix_of(field));
            let has_another = adds.any(|(other, _)| other != field);
            drop(adds);
            if has_another {
                self.duplicate_adds =
                    self.duplicate_adds + u32::from(is_counted) - u32::from(was_counted);
            }
        }
    }

    /// Inserts a cell under a new name. Returns whether that has moved the other cells, in which case the caller must
    /// call `update_dot_index`.
    pub(super) fn insert(&mut self, field: Field, cell: Cell, hasher: &FixedState) -> bool {
        let was_counted = false;
        self.update_counts(&field, was_counted, Self::is_counted(&field, &cell));

        self.add_bytes(bytes_of(&field, &cell));
        self.tombstone_bytes += tombstone_bytes_of(&field, &cell);
        let may_pack = record::is_small_enough_to_pack(self.cells.len() + 1, self.bytes);
        self.cells.insert(field, cell, hasher, may_pack)
    }

    /// Writes each cell's current index within the key to the dot index.
    pub(super) fn update_dot_index(&self, dot_index: &mut DotIndex) {
        self.cells
            .indexed_cells()
            .for_each(|(cell_index, cell)| dot_index.set_cell_index(cell.dot(), cell_index));
    }

    /// Frees memory after removals, and updates the dot index if cells have moved.
    pub(super) fn compact(&mut self, dot_index: &mut DotIndex) {
        // `Cells::compact` may return to the form of a small key. Overstate the size, so that it does so only well
        // below the limit. Otherwise a key near the limit would change its form back and forth.
        let (cells, bytes) = (self.cells.len() * 4 / 3, self.bytes * 2);
        if self.cells.compact(record::is_small_enough_to_pack(cells, bytes)) {
            self.update_dot_index(dot_index);
        }
    }

    /// Replaces a cell by another version with the same name.
    pub(super) fn replace(&mut self, field: &[u8], position: CellPosition, cell: Cell) {
        let (is_counted, bytes) = (Self::is_counted(field, &cell), bytes_of(field, &cell));
        let tombstone_bytes = tombstone_bytes_of(field, &cell);
        if let Some(old) = self.cells.replace(position, cell) {
            self.tombstone_bytes =
                self.tombstone_bytes + tombstone_bytes - tombstone_bytes_of(field, &old);
            self.add_bytes(bytes);
            self.bytes -= bytes_of(field, &old);
            self.update_counts(field, Self::is_counted(field, &old), is_counted);
        }
    }

    pub(super) fn remove(&mut self, field: &[u8]) -> Option<Cell> {
        let old = self.cells.remove(field)?;
        self.tombstone_bytes -= tombstone_bytes_of(field, &old);
        self.bytes -= bytes_of(field, &old);
        let is_counted = false;
        self.update_counts(field, Self::is_counted(field, &old), is_counted);
        Some(old)
    }

    /// Whether a delete may drop all cells at once, and subtract `hash_sum` from the fingerprint instead of hashing
    /// each cell again. That requires more than two cells, and that `is_old` accepts the stamp of each.
    pub(super) fn can_drop_in_bulk(
        &self,
        key: &Key,
        indexes: &Indexes,
        is_old: impl Fn(Stamp) -> bool,
    ) -> bool {
        // - Reserved keys are excluded, because they have no hash sum.
        // - If `is_old` accepts even the newest stamp in the store, no cell has to be read.
        // - A count's start stamp needs no check of its own, because it is never above the count's stamp.
        self.cells.len() > 2
            && !key.is_reserved()
            && (indexes.greatest_stamp.is_none_or(&is_old)
                || self.cells.unordered().all(|(_, cell)| is_old(cell.stamp())))
    }

    /// Removes the cells for which `is_covered` returns true.
    pub(super) fn remove_where(&mut self, mut is_covered: impl FnMut(&[u8], &Cell) -> bool) {
        let Self { cells, live_counts, bytes, tombstone_bytes, .. } = self;
        cells.retain(|field, cell| {
            let is_removed = is_covered(field, cell);
            if is_removed {
                *bytes -= bytes_of(field, cell);
                *tombstone_bytes -= tombstone_bytes_of(field, cell);
                live_counts[Role::of(field).index()] -= u32::from(Self::is_counted(field, cell));
            }
            !is_removed
        });
        // The removed cells may have included duplicate adds.
        if self.duplicate_adds > 0 {
            self.recount_duplicate_adds();
        }
    }
}

impl Default for Entry {
    /// An entry outside any store.
    fn default() -> Self {
        Self::new(Key::from(""), KeyId(0))
    }
}

impl Entry {
    pub(super) fn new(key: Key, key_id: KeyId) -> Self {
        Self { key, key_id, whole_key_cell: None, fields: None }
    }

    #[inline]
    pub(super) fn view(&self) -> View<'_> {
        View::Unpacked(self)
    }

    /// Merges a new version of the cell at `field`, and updates the store's `indexes` for each cell that comes or goes.
    pub(super) fn merge(
        &mut self,
        key: &Key,
        field: &Field,
        new: Cell,
        indexes: &mut Indexes,
    ) -> Merged {
        let role = role_of(key, field);
        let incoming = IncomingCell {
            key,
            field,
            key_id: self.key_id,
            role,
            new,
            indexes,
            conflicts: Vec::new(),
        };
        if field.is_empty() {
            self.merge_whole_key_cell(field, incoming)
        } else {
            self.merge_field(field, incoming)
        }
    }

    /// Merges a cell that has a field. It competes with the whole-key cell, then with the end markers of expiries that
    /// its writer had not seen, and then with its stored version.
    fn merge_field(&mut self, field: &Field, mut incoming: IncomingCell<'_>) -> Merged {
        let IncomingCell { role, ref new, .. } = incoming;
        if let Some(whole) = &mut self.whole_key_cell
            && whole.stamp() > new.start_stamp(role)
        {
            let concurrent_with = whole.absorb_loser(new, &incoming.indexes.causality);
            return incoming.finish_as_loser(Merged::Lost { concurrent_with }, (&[], whole));
        }
        if self.has_end_markers()
            && let Some(marker) = self
                .covering_end_marker_mut(new.last_known_expiry(role, field), new.start_stamp(role))
        {
            let concurrent_with = marker.absorb_loser(new, &incoming.indexes.causality);
            if !ends::remains_as_tombstone(role, field) {
                return Merged::Lost { concurrent_with };
            }
            // The marker covers the new version, but that version must still beat older versions of its field. So merge
            // it as a tombstone. If the tombstone is stored, the result is `Merged::Ended` instead of `Won`.
            if new.is_live() {
                incoming.new.content = Content::Tombstone;
                return match self.merge_field(field, incoming) {
                    Merged::Won { .. } => Merged::Ended { concurrent_with },
                    other => other,
                };
            }
        }
        if role == Role::EndMarker {
            return self.merge_end_marker(field, incoming);
        }
        let new = &incoming.new;
        let fields = self.fields.get_or_insert_default();
        let position = fields.cells.position_of(field);
        let Some((position, stored)) =
            position.and_then(|position| Some((position, fields.cells.at_mut(position)?)))
        else {
            // The field is new.
            incoming.indexes.add_cell(
                incoming.key,
                field,
                new.as_cell_ref(),
                incoming.key_id.location(fields.cells.next_cell_index()),
            );
            if fields.insert(field.clone(), incoming.new, &incoming.indexes.hasher) {
                fields.update_dot_index(&mut incoming.indexes.dot_index);
            }
            return Merged::Won { lost: incoming.conflicts };
        };
        if let Some(result) =
            stored.merge_if_stored_wins(new, role, field, &incoming.indexes.causality)
        {
            return incoming.finish_as_loser(result, (field, stored));
        }
        incoming.supersede(field, stored);
        incoming.indexes.add_cell(
            incoming.key,
            field,
            incoming.new.as_cell_ref(),
            incoming.key_id.location(position.cell_index()),
        );
        let IncomingCell { new, conflicts, .. } = incoming;
        fields.replace(field, position, new);
        Merged::Won { lost: conflicts }
    }

    /// Merges a string or the delete of a key. It competes with the stored whole-key cell, and if it wins, drops the
    /// fields that it covers.
    fn merge_whole_key_cell(&mut self, field: &[u8], mut incoming: IncomingCell<'_>) -> Merged {
        if let Some(stored) = &mut self.whole_key_cell
            && let Some(result) = stored.merge_if_stored_wins(
                &incoming.new,
                incoming.role,
                field,
                &incoming.indexes.causality,
            )
        {
            return incoming.finish_as_loser(result, (field, stored));
        }
        let stamp = incoming.new.stamp();
        if let Some(fields) = self.fields.take_if(|fields| {
            fields.can_drop_in_bulk(incoming.key, incoming.indexes, |old| old < stamp)
        }) {
            incoming.supersede_all(*fields, self.whole_key_cell.as_ref());
        }
        if let Some(fields) = &mut self.fields {
            fields.remove_where(|field, old| {
                let covered = old.start_stamp(role_of(incoming.key, field)) < stamp;
                if covered {
                    incoming.supersede(field, old);
                }
                covered
            });
            if fields.cells.is_empty() {
                self.fields = None;
            } else {
                fields.compact(&mut incoming.indexes.dot_index)
            }
        }
        if let Some(old) = &self.whole_key_cell {
            incoming.supersede(field, old);
        }
        // The new string has won, but an end marker may still cover it, if its writer did not know that the key had
        // expired. It is then stored as a tombstone, and the result is `Ended`.
        let is_live = incoming.new.is_live();
        let covering_marker = self
            .covering_end_marker_mut(incoming.new.seen().expired_until(), stamp)
            .filter(|_| is_live);
        let marker_conflict = covering_marker
            .map(|marker| marker.absorb_loser(&incoming.new, &incoming.indexes.causality));
        if marker_conflict.is_some() {
            incoming.new.content = Content::Tombstone;
        }
        incoming.indexes.add_cell(
            incoming.key,
            field,
            incoming.new.as_cell_ref(),
            incoming.key_id.location(0),
        );
        self.whole_key_cell = Some(incoming.new);
        match marker_conflict {
            Some(concurrent_with) => Merged::Ended { concurrent_with },
            None => Merged::Won { lost: incoming.conflicts },
        }
    }

    /// Whether `new` would lose to a stored cell.
    pub(super) fn would_beat(&self, key: &Key, field: &[u8], new: &Cell) -> bool {
        self.has_cell_that_beats(key, field, new, |_| true)
    }

    /// Whether the stored cell at `dot` would beat `new`, or turn it into a tombstone.
    pub(super) fn cell_would_cover(&self, key: &Key, field: &[u8], new: &Cell, dot: Dot) -> bool {
        let is_match = |other| other == dot;
        self.has_cell_that_beats(key, field, new, is_match)
            || (field.is_empty()
                && self.has_covering_end_marker(new.seen().expired_until(), new.stamp(), is_match))
    }

    /// Whether `new` would lose to one of the stored cells whose dots `is_eligible` accepts.
    fn has_cell_that_beats(
        &self,
        key: &Key,
        field: &[u8],
        new: &Cell,
        is_eligible: impl Fn(Dot) -> bool,
    ) -> bool {
        let role = role_of(key, field);
        let mut whole = self.whole_key_cell.iter().filter(|whole| is_eligible(whole.dot()));
        let start_stamp = new.start_stamp(role);
        // A field can also lose to the whole-key cell or to an end marker.
        if !field.is_empty()
            && (whole.any(|whole| whole.stamp() > start_stamp)
                || self.has_covering_end_marker(
                    new.last_known_expiry(role, field),
                    start_stamp,
                    &is_eligible,
                ))
        {
            return true;
        }
        let stored = self.cell(field).filter(|stored| is_eligible(stored.dot()));
        stored.is_some_and(|stored| {
            stored.stamp() != new.stamp() && stored.wins_over(new, role, field)
        })
    }

    /// Removes and returns one cell. The caller must remove its dot from the index.
    pub(super) fn take_cell(&mut self, field: &[u8], dot_index: &mut DotIndex) -> Option<Cell> {
        if field.is_empty() {
            return self.whole_key_cell.take();
        }
        let fields = self.fields.as_mut()?;
        let cell = fields.remove(field);
        if fields.cells.is_empty() {
            self.fields = None;
        } else {
            fields.compact(dot_index)
        }
        cell
    }

    /// Iterates over all cells: the whole-key cell first, then the others in an order that may differ between replicas.
    pub(super) fn cells(&self) -> impl Iterator<Item = (&[u8], &Cell)> {
        let fields = self.fields.iter().flat_map(|fields| fields.cells.unordered());
        self.whole_key_cell.iter().map(|cell| (&[][..], cell)).chain(fields)
    }

    /// Returns the field and cell with this dot. `cell_index` comes from the dot index.
    pub(super) fn find_by_dot(&self, dot: Dot, cell_index: u32) -> Option<(&[u8], &Cell)> {
        match self.whole_key_cell.as_ref().filter(|whole| whole.dot() == dot) {
            Some(whole) => Some((&[], whole)),
            None => self.fields.as_ref()?.cells.find_by_dot(dot, cell_index),
        }
    }

    /// Returns the cell at `field`. The empty field selects the whole-key cell.
    pub(super) fn cell(&self, field: &[u8]) -> Option<&Cell> {
        if field.is_empty() {
            self.whole_key_cell.as_ref()
        } else {
            self.fields.as_ref()?.cells.get(field)
        }
    }

    /// Returns the cell at `field`. The caller must not change its content.
    pub(super) fn cell_mut(&mut self, field: &[u8]) -> Option<&mut Cell> {
        if field.is_empty() {
            self.whole_key_cell.as_mut()
        } else {
            self.fields.as_mut()?.cells.get_mut(field)
        }
    }

    /// Applies an uncommitted change, so that later commands of the same transaction or script can read it.
    pub(super) fn stage(&mut self, field: Field, content: Content, origin: Origin) {
        let CellRef { stamp, seq, .. } = CellRef::staged(&content, origin);
        let new = Cell::new(stamp, seq, content, Seen::default());
        if field.is_empty() {
            self.fields = None;
            self.whole_key_cell = Some(new);
        } else {
            let fields = self.fields.get_or_insert_default();
            match fields.cells.position_of(&field) {
                Some(position) => fields.replace(&field, position, new),
                None => drop(fields.insert(field, new, &FixedState::default())),
            }
        }
    }
}

/// The state of one merge. `new` is the incoming version. `conflicts` lists the stored versions that it has replaced so
/// far although its writer had not seen them.
pub(super) struct IncomingCell<'a> {
    pub(super) key: &'a Key,
    field: &'a [u8],
    pub(super) key_id: KeyId,
    role: Role,
    pub(super) new: Cell,
    pub(super) indexes: &'a mut Indexes,
    pub(super) conflicts: Vec<Loser>,
}

impl IncomingCell<'_> {
    /// Does the bookkeeping for the new version replacing `old`: records any conflict, removes `old` from the indexes,
    /// and adds its dot to the new version's causal context. The caller removes the cell itself.
    pub(super) fn supersede(&mut self, field: &[u8], old: &Cell) {
        self.capture_if_concurrent(field, old);
        self.indexes.displace(self.key, field, old.as_cell_ref());
        self.new.absorb(old);
    }

    /// Like `supersede` for all of `fields`, but faster: it hashes no names and values, and leaves a large key's cells
    /// to be freed later. It does not supersede `whole_key_cell`.
    fn supersede_all(&mut self, fields: Fields, whole_key_cell: Option<&Cell>) {
        let Self { key, field, new, indexes, conflicts, .. } = self;
        let late = indexes.late_dots().cloned();
        indexes.displace_all(key, fields, whole_key_cell, |losses, old_field, old| {
            if let Some(loser) = new.conflict_with(old, late.as_ref()) {
                conflicts.push(loser);
                losses.capture_replaced(key, (field, new), (old_field, old));
            }
            new.absorb(old);
        });
    }

    /// Ends a merge in which the new version has not won, and returns `merged`. If the new version and the stored
    /// `winner` were concurrent, it first captures them for a conflict record.
    fn finish_as_loser(self, merged: Merged, winner: (&[u8], &Cell)) -> Merged {
        if matches!(merged, Merged::Lost { concurrent_with: Some(_) }) {
            self.indexes.losses.capture_replaced(self.key, winner, (self.field, &self.new));
        }
        merged
    }

    /// Reports a replaced version as the loser of a conflict, unless the new version's writer had seen it.
    pub(super) fn capture_if_concurrent(&mut self, field: &[u8], old: &Cell) {
        // An add or its removal reports no conflict. A removal applies only to the adds that its writer had seen, so it
        // loses nothing when a concurrent add replaces it.
        if role::owner_of_add(self.role, self.field).is_none() {
            // A writer counts as having seen all writes of earlier epochs, except the late ones (`late`). Lists need no
            // such exception: to overwrite an element, a writer needs its position, and so must have seen it.
            let late = self.indexes.late_dots().filter(|_| self.role != Role::List);
            if let Some(loser) = self.new.conflict_with(old, late) {
                self.conflicts.push(loser);
                self.indexes.losses.capture_replaced(
                    self.key,
                    (self.field, &self.new),
                    (field, old),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::stamp::{Epoch, Lamport};

    fn cell(seq: u64) -> Cell {
        let (lamport, origin) = (Lamport(seq), Origin(1));
        let stamp = Stamp { epoch: Epoch(0), lamport, origin };
        Cell::new(stamp, seq, Content::from(&b""[..]), Seen::default())
    }

    /// A peer may send malformed fields that start with a set member's prefix. They hide no add and are not counted,
    /// even after removals.
    #[test]
    fn malformed_member_fields_do_not_affect_a_set() {
        let (first, second) = (role::set_field(b"m", Origin(1)), role::set_field(b"m", Origin(3)));
        let prefix = role::set_prefix(b"m");
        // A field with the member's prefix that sorts between its two adds, and is one byte too long.
        let malformed =
            |last: u8| Field::new(&[&prefix[..], &[0, 0, 0, 0, 0, 0, 0, 2, last]].concat());
        let removed = role::set_field(b"n", Origin(1));
        let mut fields = Fields::default();
        let all = [&first, &malformed(1), &malformed(2), &second, &removed];
        for (seq, field) in (1..).zip(all) {
            fields.insert(field.clone(), cell(seq), &FixedState::default());
        }
        assert_eq!((fields.member_count(), fields.live_adds(&prefix).count()), (2, 2));
        fields.remove_where(|field, _| field == &*removed);
        assert_eq!((fields.member_count(), fields.live_adds(&prefix).count()), (1, 2));
    }
}
