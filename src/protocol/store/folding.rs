//! Applies a fold to the stored cells.
//!
//! A counter has one cell, a count, for each origin that has incremented it. A set member has one cell, an *add*, for
//! each origin that added it. That origin is the cell's *owner*, and is part of its field. Every start of a node
//! creates an origin, so these cells would pile up.
//!
//! A fold drops the origins that nobody writes under any more (`lifecycle::folding` has the protocol). In the store it
//! has three effects:
//! - `merge_dropped_origins` merges those origins' counts and adds, but only if the fold was made in eventual mode. For
//!   example, their counts 2, 3 and 4 of one counter become one count of 9. Every replica has the same cells of those
//!   origins, so all compute the same result.
//! - `prune_causal_contexts` removes their dots from the cells' causal contexts.
//! - `drop_obsolete_metadata` removes what the reserved keys still say about former members and earlier folds.
//!
//! A `Fold` records which dots all members had when it was made: `Fold::lists` tests those of the dropped origins, and
//! `parameters.cut` has those of the other origins. Its *marker* is the one dot that replaces the dropped origins in
//! version vectors.

use std::collections::BTreeMap;
use std::ops::Range;

use super::claim::{WATERMARKS_KEY, is_watermarks_key};
use super::index::KeyId;
use super::map::ReadGuard;
use super::version::Cell;
use super::view::{CellView, View};
use super::{Provenances, Store, footprint};
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, RESERVED_PREFIX, Stamped};
use crate::protocol::model::fold::{FOLD_KEY, Fold};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::version::{Intervals, VersionVector};

impl Store {
    /// Returns the fold with this marker, decoded from its cell in the store.
    pub(in crate::protocol) fn fold_record(&self, marker: Option<Dot>) -> Option<Fold> {
        let marker = marker?;
        let entry = self.map.get(FOLD_KEY)?;
        let decode = |(_, cell): (_, &Cell)| match &cell.content {
            Content::Value(bytes) => Fold::decode(bytes),
            Content::Tombstone => None,
        };
        entry.unpacked().cells().filter_map(decode).find(|fold| fold.parameters.marker == marker)
    }

    /// Finds the origins that have cells here but are missing from `vector`, and returns a vector with every possible
    /// dot of them. Given the replica's own vector, these are the dropped origins. Given an empty one, they are all
    /// origins in the store.
    pub(in crate::protocol) fn folded_dots(&self, vector: &VersionVector) -> VersionVector {
        let mut dots = VersionVector::default();
        let origins = self.indexes.dot_index.origins().filter(|it| vector.origin(*it).is_none());
        origins.for_each(|origin| dots.insert_all(origin, 1, u64::MAX));
        dots
    }

    pub(in crate::protocol) fn has_cells_by(&self, origin: Origin) -> bool {
        self.next_seq(origin, 1).is_some()
    }

    /// Iterates over the stored cells whose dots are in `dots`.
    pub(in crate::protocol) fn cells_among<'a>(
        &'a self,
        dots: &'a VersionVector,
    ) -> impl Iterator<Item = (Stamp, CellWrite)> {
        dots.iter()
            .flat_map(|(origin, seqs)| self.cells_by(origin, seqs))
            .map(|(stamp, _, cell)| (stamp, cell))
    }

    /// Iterates in order over the stored cells of `origin` whose sequence numbers are in `dots`.
    pub(in crate::protocol) fn cells_by<'a>(
        &'a self,
        origin: Origin,
        dots: &'a Intervals,
    ) -> impl Iterator<Item = Stamped> {
        let seqs = dots.ranges().iter().flat_map(move |&(first, last)| {
            let next = move |from| self.next_seq(origin, from).filter(|seq| *seq <= last);
            std::iter::successors(next(first), move |seq| next(seq.checked_add(1)?))
        });
        let dots = seqs.map(move |seq| Dot { origin, seq });
        dots.filter_map(|dot| self.cell(dot).map(|(stamp, cell)| (stamp, dot, cell)))
    }

    /// Merges the dropped origins' cells into one count per counter and one add per set member. Each change is a new
    /// version of a cell, and is passed to `journal`. As with any version, replaying it over an earlier or later state
    /// is safe.
    pub(in crate::protocol) fn merge_dropped_origins(
        &mut self,
        fold: &Fold,
        mut journal: impl FnMut(Stamp, u64, &CellWrite),
    ) {
        // These merges are not client writes, so turn off conflict records meanwhile.
        let was_recording = std::mem::take(&mut self.indexes.losses.is_recording);
        for key_id in std::mem::take(&mut self.indexes.foldable_keys) {
            let Some(key) = self.key_by_id(key_id) else { continue };
            let mergeable_groups = self.mergeable_groups(&key, fold);
            let _multi_cell_write =
                (!mergeable_groups.is_empty()).then(|| self.reader.begin_multi_cell_write());
            for (stamp, dot, cell) in
                mergeable_groups.into_iter().flat_map(|group| merge_group(group, fold))
            {
                // The fold's floor is a Lamport counter above the old versions and below every future write. With that
                // stamp, the new version replaces the old one, and loses to any later write.
                let stamp = Stamp { epoch: fold.parameters.epoch, lamport: fold.floor(), ..stamp };
                journal(stamp, dot.seq, &cell);
                self.merge(stamp, dot.seq, cell);
                // If the new version is a tombstone, collect it at once. No peer needs it, because each applies the
                // fold itself.
                self.collect_tombstone(dot);
            }
            self.clear_displaced();
            // The key stays a candidate for the next fold if it still has several counts, or several adds of one
            // member.
            let mut entry = self.map.lock_unpacked(&mut self.key_ids, &key);
            let is_foldable = entry.view().is_foldable();
            if let Some(fields) = &mut entry.fields {
                fields.is_fold_candidate = is_foldable;
                self.indexes.foldable_keys.extend(fields.is_fold_candidate.then_some(key_id));
            }
        }
        self.indexes.losses.is_recording = was_recording;
    }

    /// Returns the groups of a key's cells that can each be merged into one cell: the dropped origins' counts, or their
    /// adds of one set member.
    ///
    /// A cell's context records up to which time its writer knew of the key's expiries. Cells that differ in this go
    /// into separate groups. The cell that records an expiry (an end marker) supersedes only cells whose writers did
    /// not know of that expiry, so it might delete one of them and spare the other.
    fn mergeable_groups(&self, key: &Key, fold: &Fold) -> Vec<Vec<Stamped>> {
        let Some(entry) = self.map.get(key) else { return Vec::new() };
        let entry = entry.unpacked();
        let mut mergeable_groups = BTreeMap::<_, Vec<(&[u8], &Cell)>>::new();
        for (field, cell) in entry.cells() {
            let is_dropped = |owner| fold.drops(owner) && fold.drops(cell.dot().origin);
            if cell.is_live() && role::origin_in_field(key, field).is_some_and(is_dropped) {
                // Group by the field without its owner. What remains names the set member, or is the same for all
                // counts.
                let group = (role::set_prefix_of(field), cell.seen().expired_until());
                mergeable_groups.entry(group).or_default().push((field, cell));
            }
        }
        let to_stamped = |(field, cell): (&[u8], &Cell)| {
            let (content, seen) = (cell.content.clone(), cell.seen().clone());
            (
                cell.stamp(),
                cell.dot(),
                CellWrite { key: key.clone(), field: Field::new(field), content, seen },
            )
        };
        let mergeable = mergeable_groups.into_values().filter(|group| group.len() > 1);
        mergeable.map(|group| group.into_iter().map(to_stamped).collect()).collect()
    }

    /// Removes the roster entries and expiry watermarks of former members, and the records of earlier folds. They are
    /// stored under three reserved keys. A cell of those keys is obsolete if all members had it at the time of the
    /// fold, unless the fold lists it as `kept`.
    pub(in crate::protocol) fn drop_obsolete_metadata(&mut self, fold: &Fold) {
        let is_obsolete = |dot: &Dot| {
            (fold.parameters.cut.contains(*dot) || fold.lists(*dot))
                && fold.parameters.kept.binary_search(dot).is_err()
        };
        // The roster's key is the reserved prefix itself.
        for key in [RESERVED_PREFIX, WATERMARKS_KEY, FOLD_KEY] {
            for (_, _, cell) in
                self.cells_of(key).into_iter().filter(|(_, dot, _)| is_obsolete(dot))
            {
                let mut entry = self.map.lock_unpacked(&mut self.key_ids, key);
                if let Some(old) = entry.take_cell(&cell.field, &mut self.indexes.dot_index) {
                    self.indexes.remove_cell(&cell.key, &cell.field, old.as_cell_ref());
                }
                if is_watermarks_key(key) {
                    self.indexes.set_member_watermark(cell.field, None);
                }
            }
        }
        // Clear the cache of the origin data that cells share, so that it keeps nothing of the dropped origins.
        self.provenances = Provenances::default();
    }

    /// Removes the dropped origins' dots from the causal contexts of the live cells of these keys. A causal context has
    /// two parts: `seen`, the versions that the cell's writer had seen, and `beaten_dots`, further versions that the
    /// cell has beaten at this replica.
    ///
    /// A cell that is newer than the fold keeps those dots until the next fold. Some member may not have received that
    /// cell yet, and still store the version that it replaced. If the context no longer listed that version, the member
    /// would take the two for concurrent writes, and report a conflict.
    pub(in crate::protocol) fn prune_causal_contexts(
        &mut self,
        key_ids: Range<usize>,
        fold: &Fold,
    ) {
        for key_id in key_ids {
            let may_have_context = |guard: &ReadGuard<'_>| match guard.view() {
                View::Packed(record) => record.iter_cells().any(|cell| cell.has_causal_context()),
                View::Unpacked(_) => true,
            };
            let Some(guard) = self.entry_by_id(key_id).filter(may_have_context) else { continue };
            let entry = guard.unpacked();
            let (key, provenances) = (entry.key.clone(), &mut Provenances::default());
            let predates_fold = |dot| fold.parameters.cut.contains(dot) || fold.lists(dot);
            let pruned = entry
                .cells()
                .filter(|(_, cell)| cell.is_live() && predates_fold(cell.dot()))
                .filter_map(|(field, cell)| {
                    // Of two versions of a set add, the one that has seen the owner's later write wins. The owner's dot
                    // must therefore stay, even if the owner is dropped.
                    let owner = role::origin_in_field(&key, field);
                    let is_dropped = |origin: Origin| Some(origin) != owner && fold.drops(origin);
                    let (seen, beaten_dots) =
                        (cell.seen().without(is_dropped), cell.beaten_dots().without(is_dropped));
                    // `without` returns `None` if it has nothing to remove. Skip the cell if that is so for both parts.
                    seen.as_ref().or(beaten_dots.as_ref())?;
                    let seen = seen.unwrap_or_else(|| cell.seen().clone());
                    let mut new =
                        provenances.cell(cell.stamp(), cell.dot().seq, cell.content.clone(), seen);
                    let beaten_dots = beaten_dots.as_ref().unwrap_or(cell.beaten_dots());
                    if !beaten_dots.entries().is_empty() {
                        new.add_beaten_dots(beaten_dots);
                    }
                    Some((Field::new(field), new))
                });
            let pruned: Vec<_> = pruned.collect();
            // Release the read lock before taking the write lock.
            drop(entry);
            drop(guard);
            if pruned.is_empty() {
                continue;
            }
            let mut entry = self.map.lock_unpacked(&mut self.key_ids, &key);
            for (field, new) in pruned {
                if let Some(cell) = entry.cell_mut(&field) {
                    *cell = new;
                }
            }
        }
    }

    /// Whether a key has a count that a fold has merged.
    pub(crate) fn has_merged_count(&self, key: &[u8]) -> bool {
        let is_merged = |cell: CellView<'_>| role::is_merged_count(&cell.unpack().content);
        self.map.get(key).is_some_and(|it| it.view().elements(Role::Count).any(is_merged))
    }

    /// Finds the next key with an ID of at least `from` whose cells a fold could merge. Returns its ID, and about how
    /// much memory a fold would free in it if `origin_count` origins remain.
    pub(in crate::protocol) fn next_foldable(
        &self,
        from: KeyId,
        origin_count: usize,
    ) -> Option<(KeyId, usize)> {
        let key_id = *self.indexes.foldable_keys.range(from..).next()?;
        let excess_cells = self.entry_by_id(key_id.0 as usize).map(|entry| {
            let view = entry.view();
            let excess_counts = view.live_count(Role::Count).saturating_sub(origin_count);
            let excess_adds =
                view.live_count(Role::Set).saturating_sub(view.member_count() * origin_count);
            excess_counts + excess_adds
        });
        Some((key_id, footprint::PER_ORIGIN_CELL_BYTES * excess_cells.unwrap_or(0)))
    }
}

/// Returns the new cell versions that merge a group. All cells but the latest become tombstones. The latest gets the
/// total if it is a count, and needs no new version if it is a set add. Counts whose total would overflow stay as they
/// are.
fn merge_group(mut group: Vec<Stamped>, fold: &Fold) -> Vec<Stamped> {
    group.sort_unstable_by_key(|(stamp, dot, _)| (*stamp, *dot));
    let Some((latest_stamp, latest_dot, mut latest)) = group.pop() else { return group };
    let is_count = Role::of(&latest.field) == Role::Count;
    if is_count {
        let earlier = group.iter().map(|(stamp, _, cell)| (*stamp, cell));
        let counts = earlier.chain([(latest_stamp, &latest)]);
        let values = counts.clone().filter_map(|(_, cell)| cell.content.value());
        let total: i128 = values.map(|value| i128::from(role::count_total(value))).sum();
        let Ok(total) = i64::try_from(total) else { return Vec::new() };
        let last_increment =
            counts.map(|(stamp, cell)| role::last_increment_stamp(&cell.content, stamp)).max();
        // From wire level 24 on, a merged count stores the stamp of its last increment. Below that, the fold's `level`
        // is `None`, and no stamp is stored.
        latest.content = role::merged_count_value(total, fold.parameters.level.and(last_increment));
    }
    group.iter_mut().for_each(|(.., cell)| cell.content = Content::Tombstone);
    group.extend(is_count.then_some((latest_stamp, latest_dot, latest)));
    group
}
