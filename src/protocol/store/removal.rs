//! Removes cells from the store: collected tombstones, and corrupt cells that a repair replaces. It also lists the
//! stored cells.
//!
//! Removals update the indexes and totals as merges do; see the invariants in `store`. An *end marker* is a tombstone
//! that records a key's expiry. Like the delete of a whole key, it supersedes the key's older cells.

use twox_hash::XxHash3_64;

use super::expiring::KeyStateBefore;
use super::index::KeyId;
use super::partition::Stored;
use super::version::Cell;
use super::{Fingerprint, Merged, Store};
#[cfg(test)]
use crate::protocol::model::cell::Content;
use crate::protocol::model::cell::{CellWrite, Field, Key, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{Role, role_of};
use crate::protocol::model::stamp::{Dot, Stamp};

impl Store {
    /// Removes the tombstone at `dot`, or returns `None` if it is not stored.
    ///
    /// If the tombstone deletes a whole key or is an end marker, returns the dots of the versions that it had beaten,
    /// so that the caller can remember them as superseded. They are taken from its causal context, and from the
    /// versions that have lost to it here. For any other tombstone the result is empty. The context of a hash field's
    /// tombstone, for example, also lists the key's whole-key cell, which it has not beaten.
    ///
    /// When a merge overwrites a cell, it adds the dot to `displaced`, which running deltas consult. This function does
    /// not, because the caller guarantees that no peer still needs the tombstone.
    pub(in crate::protocol) fn collect_tombstone(&mut self, dot: Dot) -> Option<Seen> {
        if !self.indexes.tombstones.contains(&dot) {
            return None;
        }
        let mut superseded = Seen::default();
        let location =
            self.indexes.dot_index.location(dot).expect("a tombstone that is kept is in the index");
        let key = self.key_by_id(location.key_id).expect("the index names only kept keys");
        // Fast path: remove the tombstone of a single element from a packed key, without unpacking the key. It is not
        // used while a flush is in progress, because it does not update the flush's key counts.
        let may_edit_packed = !self.is_flushing();
        let mut locked = self.map.lock(&mut self.key_ids, &key);
        let is_last_edit = true;
        let has_fields = matches!(locked.stored(), Some(Stored::Packed(record, _)) if record.single_cell().is_none());
        if may_edit_packed
            && has_fields
            && locked.edit(is_last_edit, |table| self.indexes.collect_packed(table, &key, dot))
        {
            return Some(superseded);
        }
        let mut entry = locked.unpack();
        let field = entry.find_by_dot(dot, location.cell_index).map(|(field, _)| Field::new(field));
        let field = field.expect("the index names only cells that are kept");
        // Removing a tombstone changes no value. The only key counts that it can change are those of a flush in
        // progress, which counts the live keys that are newer than the flush.
        let flush_contribution = self.indexes.flush_marks.contribution(&entry.view(), entry.key_id);
        if let Some(old) = entry.take_cell(&field, &mut self.indexes.dot_index) {
            self.indexes.remove_cell(&key, &field, old.as_cell_ref());
            self.indexes.flush_marks.recount(flush_contribution, &entry.view(), entry.key_id);
            if field.is_empty() || role_of(&key, &field) == Role::EndMarker {
                superseded.merge(old.seen());
                superseded.merge(old.beaten_dots());
            }
        }
        Some(superseded)
    }

    /// Returns the dots of the key's tombstones that would beat this version of a cell, if it were merged.
    pub(in crate::protocol) fn covering_tombstones(
        &self,
        stamp: Stamp,
        seq: u64,
        cell: &CellWrite,
    ) -> Vec<Dot> {
        let Some(entry) = self.map.get(&cell.key) else { return Vec::new() };
        let entry = entry.view().competitors(&cell.field);
        let new = Cell::new(stamp, seq, cell.content.clone(), cell.seen.clone());
        let competitors = entry
            .whole_key_cell
            .iter()
            .chain(entry.cell(&cell.field))
            .chain(entry.end_marker_cells());
        let tombstones = competitors.filter(|it| !it.is_live()).map(Cell::dot);
        let beats = |dot: &Dot| entry.cell_would_cover(&cell.key, &cell.field, &new, *dot);
        tombstones.filter(beats).collect()
    }

    /// Iterates in order, from `from` on, over the dots of the tombstones within a set of dots. `ranges_of` gives that
    /// set, as each origin's sorted, inclusive ranges of sequence numbers.
    pub(in crate::protocol) fn tombstones_among<'a>(
        &'a self,
        ranges_of: impl Fn(Origin) -> &'a [(u64, u64)] + 'a,
        mut from: Dot,
    ) -> impl Iterator<Item = Dot> + 'a {
        std::iter::from_fn(move || {
            loop {
                let dot = *self.indexes.tombstones.range(from..).next()?;
                let ranges = ranges_of(dot.origin);
                // Take the first range that does not end before the dot.
                match ranges.get(ranges.partition_point(|(_, last)| *last < dot.seq)) {
                    // The dot lies before that range, so skip to its start.
                    Some((first, _)) if *first > dot.seq => from = Dot { seq: *first, ..dot },
                    Some(_) => {
                        from = Dot { seq: dot.seq.checked_add(1)?, ..dot };
                        return Some(dot);
                    }
                    // The origin has no more ranges, so skip to the next origin.
                    None => from = Dot { origin: Origin(dot.origin.0.checked_add(1)?), seq: 0 },
                }
            }
        })
    }

    /// Merges a peer's copy of a cell that the store should already have, and returns whether anything changed. The
    /// cell is stored if it is missing, or if the stored version is older. If both have the same stamp but different
    /// bytes, one of them is corrupt, and `wins_tie_break` decides.
    pub(in crate::protocol) fn repair(&mut self, stamp: Stamp, seq: u64, cell: &CellWrite) -> bool {
        // A dot identifies one cell, so reject a cell whose dot is stored under another key or field.
        let dot = Dot { origin: stamp.origin, seq };
        let is_other_cell =
            |(_, stored): (Stamp, CellWrite)| stored.key != cell.key || stored.field != cell.field;
        if self.cell(dot).is_some_and(is_other_cell) {
            return false;
        }
        if self.would_lose(stamp, seq, cell) {
            return false;
        }
        if self.read_by_dot(dot, |_, stored| stored.stamp()) == Some(stamp) {
            let mut entry = self.map.lock_unpacked(&mut self.key_ids, &cell.key);
            let Some(stored) = entry.cell_mut(&cell.field) else { return false };
            let theirs = cell.content.value().unwrap_or_default();
            let ours = stored.content.value().unwrap_or_default();
            if stored.content == cell.content || !wins_tie_break(theirs, ours) {
                return false;
            }
            // A merge would skip a version with the same stamp, so remove the stored one first.
            let before = KeyStateBefore::capture(&entry.view(), entry.key_id, &self.indexes);
            let Some(old) = entry.take_cell(&cell.field, &mut self.indexes.dot_index) else {
                return false;
            };
            self.indexes.remove_cell(&cell.key, &cell.field, old.as_cell_ref());
            self.indexes.reindex_key(&mut entry, before);
        }
        let merged = self.merge(stamp, seq, cell.clone());
        matches!(merged, Merged::Won { .. } | Merged::Ended { .. })
    }

    /// Recomputes the fingerprint, and each key's part of it, from the stored cells.
    pub(in crate::protocol) fn recompute_fingerprint(&mut self) {
        let (mut fingerprint, mut reserved) = (Fingerprint::default(), Fingerprint::default());
        for key_id in 0..self.key_id_count() {
            let Some(key) = &self.key_by_id(KeyId(key_id as u32)) else { continue };
            let mut entry = self.map.lock_unpacked(&mut self.key_ids, key);
            let hash_sum = entry.compute_hash_sum();
            fingerprint.add(hash_sum.0);
            if key.is_reserved() {
                reserved.add(hash_sum.0);
                continue;
            }
            let before = KeyStateBefore::capture(&entry.view(), entry.key_id, &self.indexes);
            if let Some(fields) = &mut entry.fields {
                fields.hash_sum = hash_sum;
            }
            self.indexes.update_ttl_index(&entry, before);
        }
        (self.indexes.fingerprint, self.indexes.reserved_fingerprint) = (fingerprint, reserved);
    }

    /// Removes every tombstone.
    #[cfg(test)]
    pub(crate) fn collect_everything(&mut self) {
        let dots: Vec<Dot> = self.indexes.tombstones.iter().copied().collect();
        dots.into_iter().for_each(|dot| drop(self.collect_tombstone(dot)));
    }

    /// Simulates memory corruption: overwrites a string without a write, or removes it if `content` is `None`.
    #[cfg(test)]
    pub(in crate::protocol) fn corrupt(&mut self, key: &[u8], content: Option<&[u8]>) {
        let mut entry = self.map.lock_unpacked(&mut self.key_ids, key);
        match content {
            Some(content) => {
                entry.whole_key_cell.as_mut().unwrap().content = Content::from(content);
                drop(entry);
            }
            None => {
                let old =
                    entry.take_cell(&Field::whole_key(), &mut self.indexes.dot_index).unwrap();
                self.indexes.remove_cell(&Key::from(key), &Field::whole_key(), old.as_cell_ref());
                self.indexes.live_key_counts[0] -= 1;
                drop(entry);
            }
        }
        self.recompute_fingerprint();
    }

    /// Removes all tombstones whose dots `is_stable` accepts, and returns the versions that each had beaten.
    pub(in crate::protocol) fn collect_all(
        &mut self,
        is_stable: impl Fn(Dot) -> bool,
    ) -> Vec<Seen> {
        let dots = self.indexes.tombstones.iter().filter(|dot| is_stable(**dot));
        let dots: Vec<Dot> = dots.copied().collect();
        dots.into_iter().filter_map(|dot| self.collect_tombstone(dot)).collect()
    }

    /// Iterates over all stored cells, ordered by key ID and then by field.
    pub(crate) fn all_cells(&self) -> impl Iterator<Item = (Stamp, Dot, CellWrite)> {
        self.keys().flat_map(|key| self.cells_of(&key))
    }

    /// Returns the dots of the cells of reserved keys.
    pub(in crate::protocol) fn reserved_dots(&self) -> Vec<Dot> {
        self.keys().filter(Key::is_reserved).flat_map(|key| self.dots_of_key(&key)).collect()
    }

    /// Returns the stored cells of a key, ordered by field.
    pub(crate) fn cells_of(&self, key: &[u8]) -> Vec<(Stamp, Dot, CellWrite)> {
        let Some(entry) = self.map.get(key) else { return Vec::new() };
        let (view, key) = (entry.view(), entry.view().owned_key());
        let cells = view.cells().map(|it| (it.stamp(), it.dot(), it.to_write(key.clone())));
        let mut cells: Vec<_> = cells.collect();
        cells.sort_unstable_by(|(.., one), (.., other)| one.field.cmp(&other.field));
        cells
    }
}

/// Whether the value `one` wins over `other` when both have the same stamp. The rule is arbitrary but the same at every
/// replica, so that they converge.
pub(crate) fn wins_tie_break(one: &[u8], other: &[u8]) -> bool {
    (XxHash3_64::oneshot(one), one) > (XxHash3_64::oneshot(other), other)
}
