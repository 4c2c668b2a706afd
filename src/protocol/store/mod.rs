//! The cells of one shard, with the indexes that find them by name and by dot.
//!
//! The shard is the only writer. Any thread may hold a [`Reader`], which reads the same concurrent map without taking
//! the shard's lock. The map's order is random, so code that needs an order sorts (`scan`) or uses an index.
//!
//! Terms used throughout the store:
//! - A *key ID* is the number that a key gets when it first appears. An iteration over all keys uses it as its cursor,
//!   and the dot index (`index`) stores it instead of the longer name.
//! - A *cell index* is a cell's position within its key (`cells`).
//! - A cell is *live* if it has a value, that is, if it is not a tombstone.
//! - The *whole-key cell* has the empty field, and stores a string or the deletion of the key. It *covers*, that is,
//!   supersedes, the key's older cells. So does an *end marker*, which records that the key expired (`ends`).
//! - A *reserved* key (`Key::is_reserved`) stores the shard's own metadata. Its cells are like any others, but clients
//!   never see it: key counts and scans leave it out.
//! - A *version* is one write to a cell. Its *causal context* (`version`) has two parts. `seen` is the dots of the
//!   versions that its writer had seen. `beaten_dots` is those of the versions that it has beaten at this replica. Two
//!   versions *conflict* if neither writer had seen the other.
//! - A cell is *displaced* when a merge replaces or covers it. A tombstone is *collected* when it is removed for good,
//!   and an expired key is *purged* when its cells are.
//! - A key with little data is normally *packed* into one byte string (`record`). Any other key is *unpacked*
//!   (`entry`), and so is a reserved key or one with values of several types. An unpacked key is either *small*, with
//!   its cells in one sorted vector, or *large*, with so many cells that it has its own hash table (`cells`).
//!
//! Invariants:
//! - A cell with a field is stored only while its stamp is not below that of the whole-key cell.
//! - The dot index lists exactly the stored cells, tombstones included.
//! - The fingerprint is the sum of the hashes of the live cells, so it does not depend on their order of arrival. It
//!   excludes keys that have expired at all members, because one node may have purged them before another.
//! - The tombstone index lists exactly the stored tombstones.
//! - A key keeps its ID as long as any of its cells is stored. Afterwards the ID may be reused.
//!
//! `lifecycle::stability` decides when a tombstone may be collected, and `lifecycle::expiry` when an expired key may be
//! purged.

mod cells;
mod changes;
pub(crate) mod claim;
mod concurrent;
pub(super) mod deadlines;
mod draft;
mod ends;
mod entry;
mod expiring;
pub(in crate::protocol) mod flushed;
mod folding;
mod footprint;
mod hidden;
mod in_place;
pub(crate) mod index;
pub(crate) mod last_use;
mod limit;
mod loan;
mod locations;
mod locked;
mod losses;
mod map;
mod named;
mod names;
mod ordered;
mod orders;
mod partition;
mod places;
pub(crate) mod prefetch;
mod reader;
mod readings;
mod record;
mod removal;
pub(in crate::protocol) mod scan;
mod slab;
mod tables;
pub(in crate::protocol) mod usage;
mod version;
mod view;
mod visible;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use either::Either::{Left, Right};
use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};
use twox_hash::{XxHash3_64, XxHash3_128};

use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen, StoredCell};
use crate::protocol::model::database::{DATABASE_INDEXES, DATABASES};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use cells::{Bookmark, Cells};
use claim::Purgeable;
use concurrent::{ConflictSearch, LocalCausality};
use deadlines::Deadlines;
use entry::Fields;
use expiring::KeyStateBefore;
use flushed::FlushMarks;
use index::{CellLocation, DotIndex, KeyId};
use locked::KeyIds;
use losses::Losses;
use map::{Map, ReadGuard};
use version::{Cell, CellRef, Provenances};
use view::{CellView, View};

pub(super) use changes::MultiCellWrite;
pub(super) use draft::Draft;
pub(super) use limit::Extent;
pub(crate) use limit::Limit;
pub(super) use loan::Loan;
pub(crate) use losses::LossReport;
pub(super) use ordered::Ordered;
pub(super) use orders::{Order, ScoreEdge, scan_hash};
pub use reader::{Reader, Version};
#[cfg(test)]
pub(crate) use removal::wins_tie_break;
pub(super) use visible::VisibleKey;
pub use visible::{Kind, Text};

/// How many key IDs without a visible key, such as those of deleted keys, one scan call may skip. That takes a fraction
/// of a millisecond.
const SKIPPED_KEYS_MAX: usize = 1_000;

/// How many blocks of `Indexes::garbage`, each of a few dozen cells, `Store::free_garbage` frees in one call. That
/// takes a fraction of a millisecond.
const GARBAGE_BLOCKS_PER_CALL: usize = 64;

/// The capacity that the list of displaced dots keeps between writes.
const DISPLACED_CAPACITY: usize = 4_096;

/// A position in an iteration over all stored cells, in the order of the key IDs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The key ID.
    slot: u64,
    /// The last cell returned of that key. It is not serialized, because a cursor that points into the middle of a key
    /// never leaves its node.
    #[serde(skip)]
    after: Option<Bookmark>,
}

/// A hash of all live cells of a shard that does not depend on the order of their arrival.
///
/// It is the sum modulo 2¹²⁸ of one XXH3 hash per cell. It detects accidental corruption, but not tampering.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Fingerprint(u128);

/// A stored version that conflicts with a new version, because the new version's causal context does not include it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loser {
    /// The version's position in the total order of writes.
    pub stamp: Stamp,
    /// The dot that identifies the version.
    pub dot: Dot,
    /// Whether the version is a tombstone. The conflict may then be only apparent: a writer that had seen the tombstone
    /// and collected it can no longer list it in a causal context.
    pub is_deletion: bool,
}

/// The result of merging one cell of a write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Merged {
    /// The new version is now stored.
    Won {
        /// The versions that conflict with the new one. Normally they have lost: it replaced them although its writer
        /// had not seen them. If there are none of those, this may instead have one conflicting cell that has not lost
        /// and remains stored, such as a concurrent TTL.
        lost: Vec<Loser>,
    },
    /// The new version is stored, but as a tombstone, because the key has expired and its end marker covers the
    /// version.
    Ended {
        /// The end marker's stamp, if its writer had not seen the new version.
        concurrent_with: Option<Stamp>,
    },
    /// A greater version was already stored.
    Lost {
        /// The winner's stamp, if its writer had not seen the new version.
        concurrent_with: Option<Stamp>,
    },
    /// The same version was already stored.
    Known,
}

/// The cells of one shard. See the module's documentation.
pub struct Store {
    map: Arc<Map>,
    reader: Reader,
    key_ids: KeyIds,
    /// A cache through which the cells of one writer share their origin and epoch.
    provenances: Provenances,
    indexes: Indexes,
    /// The expired keys that all members have declared purgeable.
    purgeable_everywhere: Purgeable,
}

/// The indexes and totals over all cells. Every merge updates them.
#[derive(Default)]
struct Indexes {
    /// Protects the hash tables of large keys against hash flooding. The seed has no visible effect.
    hasher: FixedState,
    /// The location of each stored cell, by dot.
    dot_index: DotIndex,
    /// The dots of the stored tombstones.
    tombstones: BTreeSet<Dot>,
    /// The fingerprint of all live cells, including those of expired keys.
    fingerprint: Fingerprint,
    /// The fingerprint of the reserved keys alone.
    reserved_fingerprint: Fingerprint,
    /// The TTL index.
    deadlines: Deadlines,
    /// Each member's *expiry watermark*: that member has declared that every member has expired all keys due by then. A
    /// member publishes it in its cell of `WATERMARKS_KEY`. This map caches the watermarks by the fields of those
    /// cells.
    expiry_watermarks: BTreeMap<Field, WallTime>,
    /// The asynchronous flushes in progress.
    flush_marks: FlushMarks,
    /// The greatest stamp of a client's cell that was merged.
    greatest_stamp: Option<Stamp>,
    /// The dots of this replica's late writes that the cluster still lacks.
    ///
    /// Conflict detection normally assumes that a writer had seen all writes of earlier epochs. Late writes are the
    /// exception: they are from an earlier epoch, but the cluster wrote on without them.
    withheld_late_dots: Option<VersionVector>,
    /// The dots of this replica's late writes that gossip is now spreading in eventual mode. They move here from
    /// `withheld_late_dots` when the replica releases them. Peers get them only gradually, so they remain an exception:
    /// a write of this epoch has seen them only if its causal context lists them.
    released_late_dots: Option<VersionVector>,
    /// What this replica knows about concurrency beyond the causal contexts, such as which cells it wrote itself.
    causality: LocalCausality,
    /// Copies of the conflicting cells that merges have found. They later become conflict records, which tell the
    /// operator about lost writes.
    losses: Losses,
    /// The number of keys with a value, by database.
    live_key_counts: [usize; DATABASE_INDEXES],
    /// The estimated memory of the tombstones.
    tombstone_bytes: usize,
    /// The bytes of the live cells' fields and values.
    content_bytes: usize,
    cell_count: usize,
    /// The bytes of the keys, fields and values of all cells. A key counts once for each of its cells.
    bytes: usize,
    /// The dots of the cells that recent merges have replaced or covered.
    displaced: Vec<Dot>,
    /// Keys that a fold could shrink by merging the cells of several origins. A counter has one count for each origin
    /// that incremented it, and a set member has one add for each origin that added it.
    foldable_keys: BTreeSet<KeyId>,
    /// The cells of large keys that were replaced or deleted. Freeing them at once would block the shard, so they are
    /// freed a little at a time.
    garbage: Vec<Cells>,
}

/// A cell to merge, without its key and field. Its dot is (`stamp.origin`, `seq`).
pub(super) struct NewCell {
    pub(super) stamp: Stamp,
    pub(super) seq: u64,
    pub(super) content: Content,
    pub(super) seen: Seen,
}

impl NewCell {
    #[inline]
    fn as_cell_ref(&self) -> CellRef<'_> {
        CellRef { stamp: self.stamp, seq: self.seq, value: self.content.value() }
    }
}

impl Store {
    /// Creates an empty store. `hash_seed` protects its map against hash flooding and has no visible effect.
    pub fn new(hash_seed: u64) -> Self {
        let hasher = FixedState::with_seed(hash_seed);
        let map = Arc::new(Map::new(hasher.clone()));
        Self {
            reader: Reader::new(Arc::clone(&map)),
            map,
            key_ids: KeyIds::default(),
            provenances: Provenances::default(),
            indexes: Indexes::new(hasher),
            purgeable_everywhere: Purgeable::default(),
        }
    }

    /// Returns a handle for reading this store from any thread.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Returns the hash of all live cells, excluding keys that have expired at all members.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let mut fingerprint = self.indexes.fingerprint;
        fingerprint.remove(self.indexes.deadlines.excluded_sum().0);
        fingerprint
    }

    /// Returns the fingerprint without the reserved keys.
    pub(super) fn clients_fingerprint(&self) -> Fingerprint {
        let mut clients = self.fingerprint();
        clients.remove(self.indexes.reserved_fingerprint.0);
        clients
    }

    /// Returns the fingerprint without the reserved keys, and without keys that expire by `wall`. The TTL index groups
    /// expiry times into buckets, so `wall` is rounded down to a bucket's boundary.
    pub(super) fn clients_fingerprint_at(&self, wall: WallTime) -> Fingerprint {
        let mut clients = self.indexes.fingerprint;
        clients.remove(self.indexes.deadlines.hash_sum_until(deadlines::bucket_floor(wall)).0);
        clients.remove(self.indexes.reserved_fingerprint.0);
        clients
    }

    /// The greatest stamp of a client's cell that was merged.
    pub(super) fn greatest_client_stamp(&self) -> Option<Stamp> {
        self.indexes.greatest_stamp
    }

    /// Returns the dots of this replica's late writes that the cluster still lacks, or `None` unless the replica is
    /// withholding late writes from its peers.
    pub(super) fn withheld_late_dots(&self) -> Option<&VersionVector> {
        self.indexes.withheld_late_dots.as_ref()
    }

    pub(super) fn set_late(&mut self, late: Option<VersionVector>) {
        (self.indexes.withheld_late_dots, self.indexes.released_late_dots) = (late, None);
    }

    /// Stops withholding the late writes, so that gossip spreads them.
    pub(super) fn release_late(&mut self) {
        self.indexes.released_late_dots = self.indexes.withheld_late_dots.take();
    }

    /// Records that the cluster now has the `merged` dots, so they are no longer late.
    pub(super) fn remove_late(&mut self, merged: &VersionVector) {
        self.indexes.withheld_late_dots =
            self.withheld_late_dots().map(|late| late.without(merged));
    }

    /// The dots of the live cells of a key.
    pub(super) fn live_dots(&self, key: &[u8]) -> Vec<Dot> {
        let Some(entry) = self.map.get(key) else { return Vec::new() };
        entry.view().cells().filter(CellView::is_live).map(|cell| cell.dot()).collect()
    }

    /// Returns the number of clients' keys that have a value. It includes expired keys that are not purged yet, and
    /// keys that an asynchronous flush has hidden but not deleted yet (`flushed`).
    pub fn keys_live(&self) -> usize {
        self.indexes.live_key_counts[..DATABASES].iter().sum()
    }

    /// Returns the number of stored cells, tombstones included.
    pub fn cells(&self) -> usize {
        self.indexes.cell_count
    }

    /// Returns the number of stored tombstones.
    pub fn tombstones(&self) -> usize {
        self.indexes.tombstones.len()
    }

    /// About how much memory the tombstones take.
    pub(super) fn tombstone_bytes(&self) -> usize {
        self.indexes.tombstone_bytes
    }

    /// Whether the store has a client's key or a tombstone.
    pub(super) fn has_data(&self) -> bool {
        self.keys_live() + self.tombstones() > 0
    }

    /// Returns the total bytes of the keys, fields and values of all stored cells.
    pub fn bytes(&self) -> usize {
        self.indexes.bytes
    }

    /// Estimates the memory that the cells and their indexes take, excluding the sort orders that reads build for large
    /// keys.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.key_ids.structure_bytes() + self.indexes.content_bytes + self.indexes.tombstone_bytes
    }

    /// Prepares a local write to a cell by `origin`. Returns the key, and the write's causal context.
    pub(super) fn prepare_write(&self, key: &[u8], field: &Field, origin: Origin) -> (Key, Seen) {
        self.reader.prepare_write(key, field, origin)
    }

    /// Returns the causal context for a local write to a cell: the stored version, and the cells that it covers or is
    /// covered by.
    ///
    /// The context is exact for a single cell. For a whole key with fields it has only one dot per origin, so it may
    /// include an older write to a field that this replica has not seen.
    pub fn seen(&self, key: &[u8], field: &Field, origin: Origin) -> Seen {
        self.prepare_write(key, field, origin).1
    }

    /// Merges one cell of the write with `stamp`. The cell's dot is (`stamp.origin`, `seq`).
    ///
    /// The dots of the cells that it replaces or covers are added to `Store::displaced`.
    pub(crate) fn merge(&mut self, stamp: Stamp, seq: u64, cell: CellWrite) -> Merged {
        let CellWrite { key, field, content, seen } = cell;
        let is_last_of_key = true;
        self.merge_cell(&key, &field, NewCell { stamp, seq, content, seen }, is_last_of_key)
    }

    /// Merges one cell. `is_last_of_key` is false if another cell of the same key follows at once. The key then need
    /// not be packed again in between.
    pub(super) fn merge_cell(
        &mut self,
        key: &Key,
        field: &Field,
        new: NewCell,
        is_last_of_key: bool,
    ) -> Merged {
        let may_merge_in_place = true;
        self.merge_with_beaten_dots(
            key,
            field,
            (new, &Seen::default()),
            is_last_of_key,
            may_merge_in_place,
        )
    }

    /// Merges one cell. If it wins, adds `beaten_dots` to its causal context. Those are the versions that the cell had
    /// beaten at this replica before a snapshot stored it, so they are empty unless the cell comes from a snapshot.
    /// Only tests turn off `may_merge_in_place`.
    fn merge_with_beaten_dots(
        &mut self,
        key: &Key,
        field: &Field,
        (new, beaten_dots): (NewCell, &Seen),
        is_last_of_key: bool,
        may_merge_in_place: bool,
    ) -> Merged {
        let may_merge_in_place = may_merge_in_place && !key.is_reserved() && !self.is_flushing();
        let Self { map, key_ids, indexes, reader, provenances, .. } = self;
        let mut locked = map.lock(key_ids, key);
        reader.usage.record_write(|| locked.last_use());
        // The fast path, for a cell that wins, conflicts with nothing and covers no other cell.
        if may_merge_in_place
            && indexes.merge_in_place(
                &mut locked,
                (key, field),
                (&new, beaten_dots),
                is_last_of_key,
            )
        {
            indexes.greatest_stamp = indexes.greatest_stamp.max(Some(new.stamp));
            return Merged::Won { lost: Vec::new() };
        }

        // The general merge. First note what the indexes and the conflict records need to know about the key before it.
        // This merge appends its conflicts to `captured_pairs`, from `first_new_pair` on.
        let NewCell { stamp, seq, content, seen } = new;
        let mut guard = locked.unpack();
        guard.stays_unpacked = !is_last_of_key;
        let entry = &mut *guard;
        let before = KeyStateBefore::capture(&entry.view(), entry.key_id, indexes);
        let (first_new_pair, old_deadline) =
            (indexes.losses.captured_pairs.len(), before.deadline());
        let records_conflicts = indexes.losses.is_recording && !key.is_reserved();
        let is_removal = content.value().is_none() && !field.is_empty();
        let kind_visible_before =
            (records_conflicts && is_removal).then(|| entry.visible_kind_at_risk(field)).flatten();
        let mut merged =
            entry.merge(key, field, provenances.cell(stamp, seq, content, seen), indexes);

        // Concurrent writes can leave values of several types in a key. Clients see only one type, and each hidden
        // value needs a conflict record. So list the cells that this merge may have hidden:
        // - A removal can make another type visible, and so hide the values of `kind_visible_before`.
        // - A new value can itself be hidden by a value of another type.
        if let Some(visible_kind) = kind_visible_before {
            indexes.losses.possibly_hidden.add_hidden_by_removal(entry, visible_kind);
        } else if records_conflicts
            && !is_removal
            && matches!(merged, Merged::Won { .. })
            && indexes.may_conflict(stamp)
            && entry.has_other_type(field)
        {
            indexes.losses.possibly_hidden.add_new_cell(key, field, stamp);
        }
        if !beaten_dots.entries().is_empty() && matches!(merged, Merged::Won { .. }) {
            entry.cell_mut(field).into_iter().for_each(|cell| cell.add_beaten_dots(beaten_dots));
        }

        // A cell that has replaced no concurrent version may still conflict with one that stays stored, such as a TTL.
        // Search the key for such a cell.
        let won_without_conflict = matches!(&merged, Merged::Won { lost } if lost.is_empty());
        let search = if won_without_conflict && indexes.may_conflict(stamp) && !key.is_reserved() {
            entry.find_conflict(field, indexes)
        } else {
            ConflictSearch::Done(Vec::new())
        };

        // Update the indexes. If the key is the reserved one with the members' watermarks, or the one with the flush
        // marks, also update the cached copy of its content.
        indexes.reindex_key(entry, before);
        if !key.is_reserved() {
            indexes.greatest_stamp = indexes.greatest_stamp.max(Some(stamp));
        } else if claim::is_watermarks_key(key) {
            let cell = entry.cell(field).and_then(|cell| cell.content.value());
            indexes.set_member_watermark(field.clone(), cell);
        }
        drop(guard);
        if flushed::is_marks_key(key) {
            self.reload_marks();
        }

        // In a large key, `find_conflict` leaves the search to `find_conflict_with_local_writes`. That call and
        // `capture_stored_pair` look the key up again, so they can run only now that it is unlocked.
        let conflicting = match search {
            ConflictSearch::Done(conflicting) => conflicting,
            ConflictSearch::SearchLocalWrites => {
                self.find_conflict_with_local_writes(key, field, stamp)
            }
        };
        conflicting.iter().for_each(|it| self.capture_stored_pair(key, field, it.dot));
        if let Some(oldest) = conflicting.into_iter().next() {
            merged = Merged::Won { lost: vec![oldest] };
        }
        self.indexes.losses.end_merge(
            first_new_pair,
            Dot { origin: stamp.origin, seq },
            old_deadline,
        );
        merged
    }

    /// Replays a version that lost its merge when it first arrived. Merging it again puts its dot back into the
    /// winner's causal context. The journal does not have the value of such a version, so it must not win now. It is
    /// therefore skipped if no stored cell beats it any more.
    pub(super) fn replay_loser(&mut self, stamp: Stamp, seq: u64, cell: CellWrite) {
        if self.would_lose(stamp, seq, &cell) {
            self.merge(stamp, seq, cell);
        }
    }

    /// Whether this version of a cell would lose to a stored cell.
    pub(super) fn would_lose(&self, stamp: Stamp, seq: u64, cell: &CellWrite) -> bool {
        let Some(entry) = self.map.get(&cell.key) else { return false };
        let (content, seen) = (cell.content.clone(), cell.seen.clone());
        entry.view().competitors(&cell.field).would_beat(
            &cell.key,
            &cell.field,
            &Cell::new(stamp, seq, content, seen),
        )
    }

    /// Whether the given version is outranked by a stored cell. For a cell with a field, this is the same as
    /// `would_lose`. A whole-key write is outranked if any cell of the key has a greater stamp.
    pub(super) fn is_outranked(&self, stamp: Stamp, seq: u64, cell: &CellWrite) -> bool {
        if cell.field.is_whole_key() {
            self.greatest_stamp(&cell.key) > Some(stamp)
        } else {
            self.would_lose(stamp, seq, cell)
        }
    }

    fn greatest_stamp(&self, key: &[u8]) -> Option<Stamp> {
        self.map.get(key)?.view().cells().map(|cell| cell.stamp()).max()
    }

    /// Stores a cell that [`Store::export_cells`] has returned. `is_last_of_key` is as for `merge_cell`.
    pub(super) fn import_cell(&mut self, stored: StoredCell, is_last_of_key: bool) {
        let StoredCell { stamp, seq, cell: CellWrite { key, field, content, seen }, beaten } =
            stored;
        let (new, may_merge_in_place) = (NewCell { stamp, seq, content, seen }, true);
        self.merge_with_beaten_dots(
            &key,
            &field,
            (new, &beaten),
            is_last_of_key,
            may_merge_in_place,
        );
    }

    /// Returns about `bytes_max` bytes of cells from `cursor` on, and the next cursor, which is `None` at the end.
    /// Unless `splits_keys` is set, all cells of a key are returned together, however many there are.
    pub(super) fn export_cells(
        &self,
        cursor: &Cursor,
        bytes_max: usize,
        splits_keys: bool,
    ) -> (Vec<StoredCell>, Option<Cursor>) {
        let from = usize::try_from(cursor.slot).unwrap_or(usize::MAX);
        let (mut cells, mut bytes) = (Vec::new(), 0);
        for key_id in from..self.key_id_count() {
            if key_id.is_multiple_of(prefetch::GROUP) {
                self.prefetch_by_id(key_id);
            }
            let (Some(entry), key_id) = (self.entry_by_id(key_id), key_id as u64) else { continue };
            let (view, key_start) = (entry.view(), cells.len());
            let resumed = cursor.after.as_ref().filter(|_| key_id == cursor.slot);
            let (mut after, key) = (resumed.cloned(), view.owned_key());
            // The key's remaining cells, each with the bookmark from which the next call can resume after it. The cells
            // of a packed key have no bookmarks, so such a key is never split across calls.
            let remaining = match view.fields().map(|fields| &fields.cells) {
                None => Left(view.cells().map(|cell| (None, cell))),
                Some(fields) => {
                    let whole_key_cell = view.whole_key_cell().filter(|_| resumed.is_none());
                    let whole_key_cell = whole_key_cell
                        .map(|cell| (Some(Bookmark::AfterName(Field::whole_key())), cell));
                    let fields = fields.iter_after(resumed).map(|(bookmark, field, cell)| {
                        (Some(bookmark), CellView::Unpacked(field, cell))
                    });
                    Right(whole_key_cell.into_iter().chain(fields))
                }
            };
            for (bookmark, cell) in remaining {
                // This call may stop before a key's first cell. If `splits_keys` is set, it may also stop after any
                // cell that has a bookmark.
                let may_end_page =
                    if after.is_some() { splits_keys } else { cells.len() == key_start };
                if bytes >= bytes_max && may_end_page {
                    return (cells, Some(Cursor { slot: key_id, after }));
                }
                after = bookmark;
                let CellRef { stamp, seq, .. } = cell.as_cell_ref();
                let (_, beaten) = cell.causal_context();
                let cell = cell.to_write(key.clone());
                bytes += cell.bytes();
                cells.push(StoredCell { stamp, seq, cell, beaten: beaten.into_owned() });
            }
            if !splits_keys {
                cells[key_start..]
                    .sort_unstable_by(|one, other| one.cell.field.cmp(&other.cell.field));
            }
        }
        (cells, None)
    }

    /// Returns the dots of the cells that were replaced or covered since the list was last cleared.
    pub(super) fn displaced(&self) -> &[Dot] {
        &self.indexes.displaced
    }

    /// Clears the list of displaced dots.
    pub(crate) fn clear_displaced(&mut self) {
        self.indexes.displaced.clear();
        self.indexes.displaced.shrink_to(DISPLACED_CAPACITY);
    }

    /// Returns the first sequence number at or after `from` for which a cell of `origin` is stored.
    pub(super) fn next_seq(&self, origin: Origin, from: u64) -> Option<u64> {
        self.indexes.dot_index.next(origin, from)
    }

    /// Returns the stamp of the last stored cell of `dot`'s origin, up to and including `dot`.
    pub(super) fn last_stamp_up_to(&self, dot: Dot) -> Option<Stamp> {
        self.stamp(Dot {
            seq: self.indexes.dot_index.previous(dot.origin, dot.seq.checked_add(1)?)?,
            ..dot
        })
    }

    /// Returns the dots of all stored cells of the write with `stamp`. `dot` must belong to that write.
    pub(super) fn dots_of_write(&self, stamp: Stamp, dot: Dot) -> impl Iterator<Item = Dot> {
        let Dot { origin, seq } = dot;
        let dot_of = move |seq| Dot { origin, seq };
        let is_same_write = move |seq: &u64| self.stamp(dot_of(*seq)) == Some(stamp);
        let previous = move |seq: &u64| self.indexes.dot_index.previous(origin, *seq);
        let before = std::iter::successors(previous(&seq), previous).take_while(is_same_write);
        let next = move |seq: &u64| self.next_seq(origin, seq.checked_add(1)?);
        let after = std::iter::successors(Some(seq), next).take_while(is_same_write);
        before.chain(after).map(dot_of)
    }

    /// Returns the dot of the end marker that covers the cell at `dot`, if that cell remains stored as a tombstone.
    pub(super) fn covering_end_marker(&self, dot: Dot) -> Option<Dot> {
        self.read_by_dot(dot, |view, cell| {
            let field = (!cell.is_live() && view.has_end_markers()).then(|| cell.field())?;
            view.competitors(&field).covering_end_marker(&field, &cell.unpack())
        })?
    }

    /// Returns the stamp of the cell at `dot`, if it is stored.
    pub(crate) fn stamp(&self, dot: Dot) -> Option<Stamp> {
        self.read_by_dot(dot, |_, cell| cell.stamp())
    }

    /// Returns the cell at `dot` and its stamp, if it is stored.
    pub(super) fn cell(&self, dot: Dot) -> Option<(Stamp, CellWrite)> {
        self.read_by_dot(dot, |view, cell| (cell.stamp(), cell.to_write(view.owned_key())))
    }

    /// Calls `read` with the cell at `dot` and the view of its key, if that cell is stored.
    fn read_by_dot<T>(
        &self,
        dot: Dot,
        read: impl FnOnce(&View<'_>, CellView<'_>) -> T,
    ) -> Option<T> {
        let CellLocation { key_id, cell_index } = self.indexes.dot_index.location(dot)?;
        let entry =
            self.entry_by_id(key_id.0 as usize).expect("the index names only keys that are kept");
        let view = entry.view();
        view.find_by_dot(dot, cell_index).map(|cell| read(&view, cell))
    }

    /// Finds the cell of `key` with the greatest stamp among the fields that `is_wanted` accepts. Returns its stamp,
    /// its dot and the size of its value, which is `None` for a tombstone.
    pub(super) fn newest_cell(
        &self,
        key: &[u8],
        is_wanted: impl Fn(&Field) -> bool,
    ) -> Option<(Stamp, Dot, Option<usize>)> {
        let entry = self.map.get_unless_flushed(key)?;
        let view = entry.view();
        let cell = view
            .cells()
            .filter(|cell| is_wanted(&cell.field()))
            .max_by_key(|cell| (cell.stamp(), cell.dot()))?;
        Some((cell.stamp(), cell.dot(), cell.value().map(<[u8]>::len)))
    }

    /// Returns the number of key IDs that a full scan visits, free ones included.
    pub(super) fn key_id_count(&self) -> usize {
        self.key_ids.len()
    }

    fn entry_by_id(&self, key_id: usize) -> Option<ReadGuard<'_>> {
        self.map.get_by_id(&self.key_ids, key_id)
    }

    /// Iterates over all keys that have a stored cell, in the order of their IDs.
    fn keys(&self) -> impl Iterator<Item = Key> {
        (0..self.key_id_count() as u32).filter_map(|key_id| self.key_by_id(KeyId(key_id)))
    }

    /// Frees a bounded number of the cells of replaced or deleted large keys.
    pub(super) fn free_garbage(&mut self) {
        self.indexes.free_garbage(GARBAGE_BLOCKS_PER_CALL);
    }

    pub(super) fn has_garbage(&self) -> bool {
        !self.indexes.garbage.is_empty()
    }

    /// Returns the key with this ID and its type, if clients can see it at `now`.
    pub(super) fn visible_key_by_id(&self, key_id: usize, now: WallTime) -> Option<(Key, Kind)> {
        self.visible_key(&self.entry_by_id(key_id)?.view(), now)
    }

    /// Returns the key of `view` and its type, if clients can see it at `now`.
    fn visible_key(&self, view: &View<'_>, now: WallTime) -> Option<(Key, Kind)> {
        let (kind, key) = (view.kind(now)?, view.owned_key());
        (!key.is_internal() && !self.indexes.flush_marks.hides(view)).then_some((key, kind))
    }

    /// Calls `on_key` with the stored names of `count` keys that are visible at `now`, from `cursor` on. It finds fewer
    /// if it has to skip many key IDs without a visible key.
    ///
    /// Returns the next cursor, or 0 at the end. A key that exists throughout the scan is reported exactly once. The
    /// cursor is valid only for this store.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now: WallTime,
        mut on_key: impl FnMut(&Key, Kind),
    ) -> u64 {
        let from = usize::try_from(cursor).unwrap_or(usize::MAX).min(self.key_id_count());
        let key_id_limit =
            from.saturating_add(count).saturating_add(SKIPPED_KEYS_MAX).min(self.key_id_count());
        let (mut key_id, mut keys_left) = (from, count.max(1));
        while key_id < key_id_limit && keys_left > 0 {
            if let Some((key, kind)) = self.visible_key_by_id(key_id, now) {
                on_key(&key, kind);
                keys_left -= 1;
            }
            key_id += 1;
        }
        if key_id == self.key_id_count() { 0 } else { key_id as u64 }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("keys_live", &self.keys_live())
            .field("cells", &self.indexes.cell_count)
            .field("fingerprint", &self.indexes.fingerprint)
            .finish_non_exhaustive()
    }
}

impl Indexes {
    fn new(hasher: FixedState) -> Self {
        Self { hasher, ..Self::default() }
    }

    /// Adds a newly stored cell to the indexes and totals.
    fn add_cell(&mut self, key: &Key, field: &[u8], new: CellRef<'_>, location: CellLocation) {
        if new.value.is_some() {
            let hash = hash_cell(key, field, new);
            self.fingerprint.add(hash);
            if key.is_reserved() {
                self.reserved_fingerprint.add(hash);
            }
        } else {
            self.tombstones.insert(new.dot());
            self.tombstone_bytes += footprint::tombstone_bytes(key, field);
        }
        self.dot_index.insert(new.dot(), location);
        self.cell_count += 1;
        self.content_bytes += footprint::content_bytes(field, new);
        self.bytes += bytes_of(key, field, new);
        // Free one block of garbage for each added cell, so that garbage cannot pile up under a steady load of writes.
        self.free_garbage(1);
    }

    /// Frees up to `blocks` blocks of garbage, each of a few dozen cells.
    #[inline]
    fn free_garbage(&mut self, blocks: usize) {
        for _ in 0..blocks {
            let Some(cells) = self.garbage.last_mut() else { return };
            if !cells.free_step() {
                self.garbage.pop();
            }
        }
    }

    /// Removes a replaced cell from the indexes and totals, and records its dot as displaced.
    fn displace(&mut self, key: &Key, field: &[u8], old: CellRef<'_>) {
        self.remove_cell(key, field, old);
        self.displaced.push(old.dot());
    }

    /// Displaces all `fields` of a client's key, but not its `whole_key_cell`. Calls `on_displaced` for each displaced
    /// cell.
    fn displace_all(
        &mut self,
        key: &Key,
        fields: Fields,
        whole_key_cell: Option<&Cell>,
        mut on_displaced: impl FnMut(&mut Losses, &[u8], &Cell),
    ) {
        // Subtract `hash_sum`, the sum of the hashes of all the key's live cells, instead of hashing each cell again.
        // That sum includes the whole-key cell, which stays, so add its hash back.
        self.fingerprint.remove(fields.hash_sum.0);
        self.fingerprint.add(
            whole_key_cell
                .map_or(0, |whole_key_cell| hash_cell(key, &[], whole_key_cell.as_cell_ref())),
        );
        let first = self.displaced.len();
        self.displaced.reserve(fields.cells.len());
        fields.cells.unordered().for_each(|(field, old)| {
            on_displaced(&mut self.losses, field, old);
            self.subtract_from_totals(key, field, old.as_cell_ref());
            self.displaced.push(old.dot());
        });
        self.dot_index.remove_all(&self.displaced[first..]);
        self.garbage.extend(Some(fields.cells).filter(Cells::is_large));
    }

    /// Removes a cell from the counts, the sizes and the tombstone index.
    #[inline]
    fn subtract_from_totals(&mut self, key: &Key, field: &[u8], old: CellRef<'_>) {
        if old.value.is_none() {
            self.tombstones.remove(&old.dot());
            self.tombstone_bytes -= footprint::tombstone_bytes(key, field);
        }
        self.cell_count -= 1;
        self.content_bytes -= footprint::content_bytes(field, old);
        self.bytes -= bytes_of(key, field, old);
    }

    /// Removes a cell that is no longer stored from the indexes and totals.
    fn remove_cell(&mut self, key: &Key, field: &[u8], old: CellRef<'_>) {
        self.subtract_from_totals(key, field, old);
        if old.value.is_some() {
            let hash = hash_cell(key, field, old);
            self.fingerprint.remove(hash);
            if key.is_reserved() {
                self.reserved_fingerprint.remove(hash);
            }
        }
        self.dot_index.remove(old.dot());
    }
}

fn bytes_of(key: &Key, field: &[u8], cell: CellRef<'_>) -> usize {
    key.len() + field.len() + cell.value_bytes()
}

/// Hashes a cell's key, its field, its stamp and dot, and its value, seeding each hash with the previous one. A
/// tombstone's hash is zero.
fn hash_cell(key: &[u8], field: &[u8], cell: CellRef<'_>) -> u128 {
    hash_version(hash_key_and_field(key, field), cell)
}

/// Hashes a cell's key and field: the part of `hash_cell` that all its versions share.
#[inline]
fn hash_key_and_field(key: &[u8], field: &[u8]) -> u64 {
    if field.is_empty() {
        XxHash3_64::oneshot(key)
    } else {
        XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(key), field)
    }
}

/// Finishes `hash_cell` for one version, from the result of `hash_key_and_field`.
fn hash_version(name: u64, CellRef { stamp, seq, value }: CellRef<'_>) -> u128 {
    let Some(value) = value else { return 0 };
    let mut numbers = [0; 32];
    let parts = [u64::from(stamp.epoch.0), stamp.lamport.0, stamp.origin.0, seq];
    for (bytes, number) in numbers.chunks_exact_mut(8).zip(parts) {
        bytes.copy_from_slice(&number.to_le_bytes());
    }
    XxHash3_128::oneshot_with_seed(XxHash3_64::oneshot_with_seed(name, &numbers), value)
}

impl Fingerprint {
    /// The fingerprint of the cells of two shards together.
    pub(crate) fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    fn add(&mut self, hash: u128) {
        self.0 = self.0.wrapping_add(hash);
    }

    fn remove(&mut self, hash: u128) {
        self.0 = self.0.wrapping_sub(hash);
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fingerprint {self}")
    }
}

#[cfg(test)]
mod large_tests;
#[cfg(test)]
mod packed_tests;
#[cfg(test)]
pub(super) mod tests;
