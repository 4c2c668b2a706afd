//! The fast path of a merge: updates a key in place if the new cell wins, conflicts with nothing and removes no cell of
//! another field.
//!
//! Nearly all merges are of this kind. The result equals that of the general merge in `entry`, which has to unpack the
//! key. Each merge function here returns false, and changes nothing, if the general merge is needed.
//!
//! A small key is packed into one byte string, its `Record`. A large key is an unpacked `Entry`. There are four cases:
//!
//! - A plain value for a small string. A value is *plain* if its causal context is empty, as it is when only one origin
//!   writes the cell.
//! - Any other small string, over a string that may have a TTL.
//! - A field of a packed key, such as a small hash. An `Editor` changes the record in place.
//! - A plain value for an existing field of a large key.
//!
//! Each case also updates the store's indexes and totals. In the dot index, a cell of a packed key has the `cell_index`
//! 0.

use super::entry::Entry;
use super::expiring::KeyStateBefore;
use super::index::{CellLocation, KeyId};
use super::locked::LockedKey;
use super::partition::Stored;
use super::record::{Editor, PackedCell, Record, SplitField};
use super::version::{Cell, CellRef};
use super::view::View;
use super::{Indexes, NewCell, hash_key_and_field, hash_version};
use crate::protocol::model::cell::{Key, Seen};
use crate::protocol::model::database::Database;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Dot;

impl Indexes {
    /// Merges a cell of a client's key, which the caller has `locked`. An empty `field` means the whole-key cell, here
    /// a string.
    ///
    /// `beaten_dots` are added to the cell's causal context. They are empty unless the cell comes from a snapshot,
    /// which records the versions that the cell had beaten. `is_last_of_key` is false if another cell of the same key
    /// follows at once.
    #[inline]
    pub(super) fn merge_in_place(
        &mut self,
        locked: &mut LockedKey<'_>,
        (key, field): (&Key, &[u8]),
        (new, beaten_dots): (&NewCell, &Seen),
        is_last_of_key: bool,
    ) -> bool {
        let key_id = locked.key_id();
        let is_plain = new.content.value().is_some()
            && new.seen.entries().is_empty()
            && beaten_dots.entries().is_empty();
        if field.is_empty() {
            is_plain
                && locked.put_plain_string(new.as_cell_ref(), |old| {
                    self.index_plain_string(key, key_id, old, new.as_cell_ref())
                })
                || beaten_dots.entries().is_empty()
                    && self.replace_string(locked, key, new, is_last_of_key)
        } else if let Some(entry) = locked.unpacked_mut() {
            is_plain && self.overwrite_in_large_key(entry, field, new)
        } else {
            locked.edit(is_last_of_key, |editor| {
                self.merge_packed(editor, key_id, (key, field), (new, beaten_dots))
            })
        }
    }

    /// Updates the indexes for a plain string that creates a key, or that replaces an earlier string of the same
    /// origin. Returns false for any other `old` string.
    #[inline]
    fn index_plain_string(
        &mut self,
        key: &Key,
        key_id: KeyId,
        old: Option<CellRef<'_>>,
        new: CellRef<'_>,
    ) -> bool {
        match old {
            None => {
                self.live_key_counts[Database::of(key).index()] += 1;
                self.add_cell(key, &[], new, key_id.location(0));
            }
            Some(old) if old.precedes(new) => {
                _ = self.index_overwrite(key, &[], [old, new], key_id.location(0))
            }
            Some(_) => return false,
        }
        true
    }

    /// Merges a string over a packed key that has at most a string and deadlines, if its writer had seen them all.
    fn replace_string(
        &mut self,
        locked: &mut LockedKey<'_>,
        key: &Key,
        new: &NewCell,
        is_last_of_key: bool,
    ) -> bool {
        let (key_id, new_ref) = (locked.key_id(), new.as_cell_ref());
        let Some(Stored::Packed(record, _)) = locked.stored() else { return false };
        let (record, mut beaten_dots) = (record.open(), Seen::default());
        if new_ref.value.is_none() || record.controls().count() < record.len() {
            return false;
        }
        for old in record.controls() {
            let old_ref = old.as_cell_ref();
            let is_late = || self.late_dots().is_some_and(|late| late.contains(old_ref.dot()));
            if old.role == Role::EndMarker
                || old_ref.stamp >= new.stamp
                || !new_ref.has_seen(&new.seen, old_ref, is_late)
            {
                return false;
            }
            let (seen, beaten) = old.causal_context();
            new_ref.absorb(&new.seen, &mut beaten_dots, old_ref.dot(), [&seen, &beaten]);
        }
        let state_before = KeyStateBefore::capture(&View::Packed(record), key_id, self);
        let context = [&new.seen, &beaten_dots];
        let is_stored = locked.replace_record(new_ref, context, is_last_of_key, |record| {
            for old in record.controls() {
                self.displace(key, &old.split_field().field(), old.as_cell_ref());
            }
            self.add_cell(key, &[], new_ref, key_id.location(0));
        });
        if let Some(stored) = locked.stored().filter(|_| is_stored) {
            self.update_key_counts(&stored.view(), key_id, state_before);
        }
        is_stored
    }

    /// Updates the indexes for a live value that replaces another. Returns the change of the fingerprint. The caller
    /// adds it to the key's hash sum, which is the key's part of the fingerprint.
    #[inline]
    fn index_overwrite(
        &mut self,
        key: &Key,
        field: &[u8],
        [old, new]: [CellRef<'_>; 2],
        location: CellLocation,
    ) -> u128 {
        let name_hash = hash_key_and_field(key, field);
        let change = hash_version(name_hash, new).wrapping_sub(hash_version(name_hash, old));
        self.fingerprint.add(change);
        self.bytes = self.bytes + new.value_bytes() - old.value_bytes();
        self.content_bytes = self.content_bytes + new.value_bytes() - old.value_bytes();
        self.displaced.push(old.dot());
        self.dot_index.remove(old.dot());
        self.dot_index.insert(new.dot(), location);
        // The cells of deleted large keys are freed gradually. Every write frees a few, and so does this one.
        self.free_garbage(1);
        change
    }

    /// Merges a cell into a packed key with fields. The cell is either a part of the value, such as a hash field, or
    /// the key's deadline.
    #[inline]
    fn merge_packed(
        &mut self,
        editor: &mut Editor<'_>,
        key_id: KeyId,
        (key, field): (&Key, &[u8]),
        (new, beaten_dots): (&NewCell, &Seen),
    ) -> bool {
        let (split_field, new_ref) = (SplitField::of(field), new.as_cell_ref());
        editor.add_hash_sum_if_needed(split_field.role);
        let record = editor.record();
        let search_result = record.search(&split_field);
        // `admits` checks that the key stays small enough to be packed, and keeps a single type.
        if !editor.admits(search_result, &split_field, new_ref)
            || !self.is_conflict_free(&record, split_field.role, new)
        {
            return false;
        }
        let old = search_result.ok().map(|index| record.cell_at(index));
        // A value that replaces a value in a key without a TTL changes only the key's hash sum. Any other write needs
        // the key's earlier state, to update the key counts and the TTL index.
        let is_simple_overwrite = old.and_then(|it| it.value).and(new_ref.value).is_some()
            && record.control(Role::Deadline).is_none();
        let state_before = (!is_simple_overwrite)
            .then(|| KeyStateBefore::capture(&View::Packed(record), key_id, self));
        let (mut merged_cell, mut hash_sum) = (None, record.hash_sum().unwrap_or_default());
        match old.map(|packed| (packed, packed.as_cell_ref())) {
            None => self.add_cell(key, field, new_ref, key_id.location(0)),
            Some((packed, old)) => {
                // If a writer overwrites its own plain value, the new one simply wins. In any other case, compare the
                // two versions in full. The new one then inherits the old one's causal context.
                if packed.has_causal_context() || old.value.is_none() || !old.precedes(new_ref) {
                    merged_cell =
                        self.replacement_without_conflict(&packed.unpack(None), new, field);
                    let Some(merged_cell) = &mut merged_cell else { return false };
                    merged_cell.add_beaten_dots(beaten_dots);
                }
                let are_both_live = old.value.and(new_ref.value).is_some();
                if are_both_live {
                    hash_sum.add(self.index_overwrite(
                        key,
                        field,
                        [old, new_ref],
                        key_id.location(0),
                    ));
                } else {
                    self.displace(key, field, old);
                    self.add_cell(key, field, new_ref, key_id.location(0));
                }
            }
        }
        let causal_context =
            merged_cell.as_ref().map_or([&new.seen, beaten_dots], Cell::causal_context);
        editor.put(search_result, &split_field, new_ref, causal_context);
        match state_before {
            Some(state_before) => self.reindex_packed_key(editor, key_id, state_before),
            None => editor.set_hash_sum(hash_sum),
        }
        true
    }

    /// Whether `new` can be merged without regard to the key's other fields. Only the cells that apply to the whole key
    /// can delete a cell of another field or conflict with it: the whole-key cell, the deadline and the end markers of
    /// expiries. `Record` calls these its controls. So none of them may have a greater stamp than `new`. If `new` is
    /// itself the deadline, no cell at all may have a greater stamp.
    ///
    /// A new end marker always takes the general merge. So does any cell while this replica has late writes that the
    /// cluster lacks, because other writers have not seen those, whatever their stamps.
    #[inline]
    fn is_conflict_free(&self, record: &Record<'_>, role: Role, new: &NewCell) -> bool {
        let is_older = |control: PackedCell<'_>| match control.role {
            Role::Deadline => control.as_cell_ref().stamp <= new.stamp,
            // The threshold of a count is its start stamp. For other cells it is their own stamp.
            _ => {
                control.as_cell_ref().stamp
                    <= role::superseding_threshold(role, new.stamp, &new.content)
            }
        };
        let is_newest = || {
            !self.may_conflict(new.stamp)
                || record.iter_cells().all(|it| it.as_cell_ref().stamp <= new.stamp)
        };
        self.withheld_late_dots.is_none()
            && role != Role::EndMarker
            && record.controls().all(is_older)
            && (role != Role::Deadline || is_newest())
    }

    /// Returns the cell to store, whose causal context includes that of `old`. Returns `None` unless `new` wins over
    /// `old` and its writer had seen `old`, so that there is no conflict to record.
    fn replacement_without_conflict(
        &self,
        old: &Cell,
        new: &NewCell,
        field: &[u8],
    ) -> Option<Cell> {
        let mut new = Cell::new(new.stamp, new.seq, new.content.clone(), new.seen.clone());
        let wins = old.stamp() != new.stamp() && !old.wins_over(&new, Role::of(field), field);
        (wins && new.conflict_with(old, self.late_dots()).is_none()).then(|| {
            new.absorb(old);
            new
        })
    }

    /// Merges a plain value into a large key, if it overwrites a plain value of the same origin.
    #[inline]
    fn overwrite_in_large_key(&mut self, entry: &mut Entry, field: &[u8], new: &NewCell) -> bool {
        // If the key also has a value of another type, a concurrent write may hide the new value. The general merge
        // records that as a conflict.
        let may_be_hidden = self.may_conflict(new.stamp) && entry.has_other_type(field);
        let Entry { key, key_id, whole_key_cell, fields: Some(fields) } = entry else {
            return false;
        };
        let role = Role::of(field);
        // The key must have no TTL and no end marker, and must not have been deleted or replaced after `new`.
        let is_simple_overwrite = matches!(role, Role::Hash | Role::Set | Role::Sorted)
            && fields.cells.is_large()
            && fields.live_count(Role::Deadline) + fields.live_count(Role::EndMarker) == 0
            && !may_be_hidden
            && whole_key_cell.as_ref().is_none_or(|it| it.stamp() <= new.stamp);
        let Some(position) = is_simple_overwrite.then(|| fields.cells.position_of(field)).flatten()
        else {
            return false;
        };
        let old = fields.cells.at_index(position.cell_index()).map(|(_, old)| old);
        // A cell's provenance is its origin, epoch and causal context. If `new` can reuse that of `old`, both are plain
        // values of one writer, and `new` is the later one.
        let Some(old) = old.filter(|old| old.is_live() && old.can_share_provenance_with(new))
        else {
            return false;
        };

        fields.hash_sum.add(self.index_overwrite(
            key,
            field,
            [old.as_cell_ref(), new.as_cell_ref()],
            key_id.location(position.cell_index()),
        ));
        let (next, old_bytes) = (old.next_version(new), old.as_cell_ref().value_bytes());
        fields.add_bytes(field.len() + new.as_cell_ref().value_bytes());
        fields.bytes -= field.len() + old_bytes;
        if let Some((old, next)) =
            fields.cells.replace(position, next).zip(fields.cells.at_mut(position))
        {
            next.reuse_buffer(old.content);
        }
        true
    }

    /// Collects the tombstone at `dot` in a packed key. Returns false, and changes nothing, if it is the tombstone of a
    /// cell that applies to the whole key, or if fewer than two cells would remain. A single remaining cell might be
    /// the whole-key cell, and a key without fields is packed in another form.
    pub(super) fn collect_packed(&mut self, editor: &mut Editor<'_>, key: &Key, dot: Dot) -> bool {
        let record = editor.record();
        let index = record.index_of_dot(dot).expect("the index names only cells that are kept");
        let old = record.cell_at(index);
        let is_simple = record.len() > 2 && old.split_field().is_element();
        if is_simple {
            self.remove_cell(key, &old.split_field().field(), old.as_cell_ref());
            editor.remove(index);
        }
        is_simple
    }
}
