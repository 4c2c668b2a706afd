//! Maintains the TTL index and the other per-key totals, and purges expired keys.
//!
//! Code that changes a key's cells first captures a `KeyStateBefore`, and calls `reindex_key` afterwards to update the
//! indexes. Some fast paths update the few affected totals themselves.
//!
//! One of the totals is the key's *hash sum*: the sum of the hashes of its live cells, which is the key's part of the
//! fingerprint. The TTL index stores it too. Once a key has expired at all members, some may have purged it and others
//! not, so the fingerprint that they compare leaves its hash sum out.
//!
//! To *purge* an expired key is to drop its cells without leaving tombstones. That is safe only when no member can
//! still extend the key's TTL. So each member publishes `ExpiryWatermarks` in a reserved key. They say which expired
//! keys the member considers purgeable: those with a deadline up to some time, whose dots are all in some vector
//! (`Purgeable`). That time is the member's *expiry watermark*. `lifecycle::expiry` has the protocol.

use super::claim::{ExpiryWatermarks, Purgeable, WATERMARKS_KEY, is_watermarks_key};
use super::deadlines::TtlEntry;
use super::entry::Entry;
use super::flushed::{PostFlushKey, is_marks_key};
use super::index::KeyId;
use super::record::Editor;
use super::version::Cell;
use super::view::View;
use super::{Fingerprint, Indexes, Store, footprint, hash_cell};
use crate::protocol::model::cell::{Field, Key, is_reserved};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;

/// The state of a key before its cells change, as far as the indexes depend on it.
pub(super) struct KeyStateBefore {
    is_live: bool,
    ttl_entry: Option<TtlEntry>,
    /// The key's hash sum, or `None` if it is not known. A key with only a whole-key cell stores none, for example.
    hash_sum: Option<Fingerprint>,
    /// The whole store's fingerprint.
    fingerprint: Fingerprint,
    /// While an asynchronous flush is in progress, the keys written after it are counted separately (`flushed`). This
    /// is what the key adds to those counts.
    flush_contribution: Option<PostFlushKey>,
}

impl KeyStateBefore {
    #[inline]
    pub(super) fn capture(view: &View<'_>, key_id: KeyId, indexes: &Indexes) -> Self {
        Self {
            is_live: view.is_live(),
            ttl_entry: view.ttl_entry(),
            // A key with neither a stored sum nor a whole-key cell is normally new, so its sum is zero. The exception
            // is a packed counter, which stores no sum. Zero is wrong for it, but harmless, because its new sum is not
            // stored either.
            hash_sum: view
                .hash_sum()
                .or_else(|| view.whole_key_cell().is_none().then(Fingerprint::default)),
            fingerprint: indexes.fingerprint,
            flush_contribution: indexes.flush_marks.contribution(view, key_id),
        }
    }

    /// Returns the key's new hash sum. Only this key has changed, so its sum has changed by as much as the store's
    /// fingerprint, which is now `fingerprint`.
    #[inline]
    fn hash_sum_after(&self, fingerprint: Fingerprint) -> Option<Fingerprint> {
        Some(self.hash_sum?.plus(Fingerprint(fingerprint.0.wrapping_sub(self.fingerprint.0))))
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.ttl_entry.as_ref().map(|it| it.deadline)
    }
}

impl View<'_> {
    /// Returns the key's entry for the TTL index, or `None` if it has no deadline or is a reserved key.
    #[inline]
    fn ttl_entry(&self) -> Option<TtlEntry> {
        Some(TtlEntry {
            deadline: self.deadline().filter(|_| !is_reserved(self.key()))?,
            is_live: self.is_live(),
            hash_sum: self.hash_sum()?,
            database: Database::of(self.key()),
        })
    }

    /// Returns the greatest stamp of the key's cells, or `None` unless the key is in the set `purgeable`.
    fn last_stamp_if_purgeable(&self, purgeable: &Purgeable) -> Option<Stamp> {
        let is_purgeable =
            self.deadline()? <= purgeable.until.0 && self.has_only_dots_in(&purgeable.dots);
        if is_purgeable { self.cells().map(|cell| cell.stamp()).max() } else { None }
    }

    /// Whether `dots` includes all cells of the key.
    fn has_only_dots_in(&self, dots: &VersionVector) -> bool {
        self.cells().map(|cell| cell.as_cell_ref()).all(|it| dots.includes_cell(it.stamp, it.dot()))
    }
}

impl Entry {
    /// Computes the sum of the hashes of the live cells from scratch.
    pub(super) fn compute_hash_sum(&self) -> Fingerprint {
        let mut hash_sum = Fingerprint::default();
        self.cells().for_each(|(field, cell)| {
            hash_sum.add(hash_cell(&self.key, field, cell.as_cell_ref()))
        });
        hash_sum
    }
}

impl Indexes {
    /// Updates the key's hash sum, the key counts and the TTL index after the key's cells have changed.
    pub(super) fn reindex_key(&mut self, entry: &mut Entry, before: KeyStateBefore) {
        if entry.key.is_reserved() {
            return;
        }
        if let Some(fields) = &entry.fields {
            let hash_sum =
                before.hash_sum_after(self.fingerprint).unwrap_or_else(|| entry.compute_hash_sum());
            let is_fold_candidate =
                fields.is_fold_candidate || self.register_if_foldable(&entry.view(), entry.key_id);
            let fields = entry.fields.get_or_insert_default();
            (fields.hash_sum, fields.is_fold_candidate) = (hash_sum, is_fold_candidate);
        }
        self.update_key_counts(&entry.view(), entry.key_id, before);
    }

    /// Like `reindex_key`, for a small key that is packed into one byte string (`record`).
    #[inline]
    pub(super) fn reindex_packed_key(
        &mut self,
        editor: &mut Editor<'_>,
        key_id: KeyId,
        before: KeyStateBefore,
    ) {
        editor.set_hash_sum(before.hash_sum_after(self.fingerprint).unwrap_or_default());
        let record = editor.record();
        self.update_key_counts(&View::Packed(record), key_id, before);
        if !record.header.is_fold_candidate
            && self.register_if_foldable(&View::Packed(record), key_id)
        {
            editor.set_fold_candidate();
        }
    }

    /// Adds the key to those that the next fold visits, if a fold could merge some of its cells. Returns whether it
    /// did.
    #[inline]
    fn register_if_foldable(&mut self, view: &View<'_>, key_id: KeyId) -> bool {
        let is_foldable = view.is_foldable();
        if is_foldable {
            self.foldable_keys.insert(key_id);
        }
        is_foldable
    }

    /// Updates the number of live keys, the TTL index and the key counts of a flush in progress.
    #[inline]
    pub(super) fn update_key_counts(
        &mut self,
        view: &View<'_>,
        key_id: KeyId,
        before: KeyStateBefore,
    ) {
        if view.is_live() != before.is_live {
            let keys_live = &mut self.live_key_counts[Database::of(view.key()).index()];
            *keys_live = if before.is_live { *keys_live - 1 } else { *keys_live + 1 };
        }
        self.deadlines.update(key_id, before.ttl_entry, view.ttl_entry());
        self.flush_marks.recount(before.flush_contribution, view, key_id);
    }

    /// Updates the TTL index after a key's hash sum was recomputed.
    pub(super) fn update_ttl_index(&mut self, entry: &Entry, before: KeyStateBefore) {
        self.deadlines.update(entry.key_id, before.ttl_entry, entry.view().ttl_entry());
    }

    /// Records a member's expiry watermark from its encoded `ExpiryWatermarks`. `None` removes the watermark.
    pub(super) fn set_member_watermark(&mut self, member: Field, encoded: Option<&[u8]>) {
        match encoded.and_then(ExpiryWatermarks::decode_purgeable_until) {
            Some(expiry_watermark) => drop(self.expiry_watermarks.insert(member, expiry_watermark)),
            None => drop(self.expiry_watermarks.remove(&member)),
        }
        let expiry_watermark = self.expiry_watermark();
        self.deadlines.set_watermark(expiry_watermark);
    }

    /// Returns the time up to which keys have expired at all members. A member publishes a watermark only after it has
    /// learned that the clocks of all members have reached that time. So one member's watermark suffices, and this is
    /// the greatest and not the least.
    #[inline]
    pub(super) fn expiry_watermark(&self) -> WallTime {
        self.expiry_watermarks.values().max().copied().unwrap_or_default()
    }
}

impl Store {
    /// The deadline of a key, if it has passed at `now`.
    pub(crate) fn passed_deadline(&self, key: &[u8], now: WallTime) -> Option<u64> {
        self.map.get(key)?.view().deadline().filter(|deadline| *deadline <= now.0)
    }

    /// The field and stamp of a key's visible deadline cell.
    pub(in crate::protocol) fn visible_deadline_cell(&self, key: &[u8]) -> Option<(Field, Stamp)> {
        self.map.get(key)?.view().visible_deadline_cell().map(|cell| (cell.field(), cell.stamp()))
    }

    /// Returns the number of keys that are visible at `now`.
    pub(crate) fn keys_shown(&self, now: WallTime) -> usize {
        // During an asynchronous flush, `keys_live` still includes the flushed keys that are not deleted yet.
        if self.is_flushing() {
            Database::all()
                .map(|database| self.key_counts_in(database, now))
                .map(|(keys, _)| keys)
                .sum()
        } else {
            self.keys_live().saturating_sub(self.indexes.deadlines.expired_count(now))
        }
    }

    /// Returns the number of stored keys that have a deadline, expired or not.
    pub(crate) fn keys_with_deadline(&self) -> usize {
        self.indexes.deadlines.len()
    }

    /// Returns the number of keys that are visible at `now` and have a deadline.
    pub(crate) fn keys_ending(&self, now: WallTime) -> usize {
        let deadlines = &self.indexes.deadlines;
        if self.is_flushing() {
            let counts = Database::all().map(|database| self.key_counts_in(database, now));
            counts.map(|(_, with_deadline)| with_deadline).sum()
        } else {
            deadlines.live_count().saturating_sub(deadlines.expired_count(now))
        }
    }

    /// Returns the expiry watermark: keys that expire by then are no longer visible at any member.
    #[inline]
    pub(crate) fn expiry_watermark(&self) -> WallTime {
        self.indexes.expiry_watermark()
    }

    /// Returns the earliest deadline of any stored key.
    pub(in crate::protocol) fn first_deadline(&self) -> Option<WallTime> {
        self.indexes.deadlines.first().map(|(deadline, _)| WallTime(deadline))
    }

    /// Returns the earliest deadline and its key.
    pub(in crate::protocol) fn first_expiring(&self) -> Option<(WallTime, Key)> {
        let (deadline, key_id) = self.indexes.deadlines.first()?;
        Some((WallTime(deadline), self.key_by_id(key_id)?))
    }

    /// Estimates the mean TTL of a database's keys, in milliseconds.
    pub(crate) fn mean_ttl_in(&self, database: Database, now: WallTime) -> u128 {
        self.indexes.deadlines.mean_ttl_in(database, now)
    }

    /// Iterates over the TTL index in order of expiry, as (deadline, key ID) pairs. It starts at the pair `from`, and
    /// ends with the keys that expire at `until`.
    pub(in crate::protocol) fn expiring_from(
        &self,
        from: (u64, KeyId),
        until: WallTime,
    ) -> impl Iterator<Item = (u64, KeyId)> {
        self.indexes.deadlines.iter_from(from, until)
    }

    pub(in crate::protocol) fn key_by_id(&self, key_id: KeyId) -> Option<Key> {
        self.entry_by_id(key_id.0 as usize).map(|entry| Key::from(entry.stored().key()))
    }

    /// Returns the greatest stamp of a key's cells, or `None` unless the key is in the set `purgeable`.
    pub(in crate::protocol) fn last_stamp_if_purgeable(
        &self,
        key: &[u8],
        purgeable: &Purgeable,
    ) -> Option<Stamp> {
        self.map.get(key)?.view().last_stamp_if_purgeable(purgeable)
    }

    /// Whether `member` has declared the key purgeable. If so, that member drops the key's old cells before it merges a
    /// write to the key.
    pub(crate) fn is_declared_purgeable_by(&self, key: &[u8], member: NodeId) -> bool {
        self.member_watermarks().iter().any(|(node, .., watermarks)| {
            *node == member && self.last_stamp_if_purgeable(key, &watermarks.purgeable).is_some()
        })
    }

    /// Records which keys all members have declared purgeable.
    pub(in crate::protocol) fn set_agreed_purgeable(&mut self, purgeable_everywhere: Purgeable) {
        self.purgeable_everywhere = purgeable_everywhere;
    }

    /// Whether all members have declared the key purgeable, so that each drops its old cells when the key is written.
    pub(in crate::protocol) fn is_agreed_purgeable(&self, key: &[u8]) -> bool {
        self.purgeable_everywhere.until > WallTime(0)
            && self.last_stamp_if_purgeable(key, &self.purgeable_everywhere).is_some()
    }

    /// Whether `dots` includes all cells of the key.
    pub(in crate::protocol) fn has_only_dots_in(&self, key: &[u8], dots: &VersionVector) -> bool {
        self.map.get(key).is_none_or(|entry| entry.view().has_only_dots_in(dots))
    }

    /// The dots of all cells of a key.
    pub(in crate::protocol) fn dots_of_key(&self, key: &[u8]) -> Vec<Dot> {
        let entry = self.map.get(key);
        entry.map(|it| it.view().cells().map(|cell| cell.dot()).collect()).unwrap_or_default()
    }

    /// Whether the key has any cell, even if only a tombstone.
    pub(in crate::protocol) fn has_cells(&self, key: &[u8]) -> bool {
        self.map.get(key).is_some()
    }

    /// Purges the key's cells with stamps up to `last_stamp`. Their dots are added to `Indexes::displaced`, like those
    /// of cells that a merge has replaced.
    pub(in crate::protocol) fn purge(&mut self, key: &Key, last_stamp: Stamp) {
        let mut entry = self.map.lock_unpacked(&mut self.key_ids, key);
        let before = KeyStateBefore::capture(&entry.view(), entry.key_id, &self.indexes);
        let Entry { whole_key_cell: whole, fields, .. } = &mut *entry;
        // If all of the key's fields go, drop them together, which saves hashing each. The loop below drops the rest.
        let all_fields = fields.take_if(|fields| {
            fields.can_drop_in_bulk(key, &self.indexes, |stamp| stamp <= last_stamp)
        });
        if let Some(all_fields) = all_fields {
            self.indexes.displace_all(key, *all_fields, whole.as_ref(), |_, _, _| ());
        }
        let old = entry.cells().filter(|(_, cell)| cell.stamp() <= last_stamp);
        let old: Vec<Field> = old.map(|(field, _)| Field::new(field)).collect();
        for field in old {
            if let Some(cell) = entry.take_cell(&field, &mut self.indexes.dot_index) {
                self.indexes.displace(key, &field, cell.as_cell_ref());
            }
        }
        self.indexes.reindex_key(&mut entry, before);
        drop(entry);
        // The store caches the contents of two reserved keys: the members' watermarks, and the marks of flushes in
        // progress. If this is one of them, rebuild its cache.
        if is_watermarks_key(key) {
            self.indexes.expiry_watermarks.clear();
            for (.., cell) in self.cells_of(key) {
                self.indexes.set_member_watermark(cell.field, cell.content.value());
            }
        } else if is_marks_key(key) {
            self.reload_marks();
        }
    }

    /// How many cells a key has, and about how much memory they take.
    pub(in crate::protocol) fn key_size(&self, key_id: KeyId) -> (usize, usize) {
        let Some(entry) = self.entry_by_id(key_id.0 as usize) else { return (0, 0) };
        (entry.view().cells().count(), footprint::key_bytes(&entry.view()))
    }

    /// Returns a lower bound for the memory of the keys that have expired by `now`. Each has at least a value and a
    /// deadline.
    pub(in crate::protocol) fn expired_bytes_min(&self, now: WallTime) -> usize {
        footprint::EXPIRING_KEY_BYTES_MIN * self.indexes.deadlines.expired_count(now)
    }

    /// Returns each member's watermarks, with the stamp and dot of the cell that stores them, sorted by member.
    pub(in crate::protocol) fn member_watermarks(
        &self,
    ) -> Vec<(NodeId, Stamp, Dot, ExpiryWatermarks)> {
        let Some(entry) = self.map.get(WATERMARKS_KEY) else { return Vec::new() };
        let decode = |(field, cell): (&[u8], &Cell)| {
            let node = <[u8; 16]>::try_from(field).ok().map(NodeId::from_bytes)?;
            Some((node, cell.stamp(), cell.dot(), ExpiryWatermarks::decode(cell.content.value()?)?))
        };
        let mut watermarks: Vec<_> = entry.unpacked().cells().filter_map(decode).collect();
        watermarks.sort_unstable_by_key(|(node, ..)| *node);
        watermarks
    }
}
