//! The cells of one shard, with the indexes that find them by name and by dot.
//!
//! The shard is the only writer. Anybody may hold a [`Reader`], which answers reads from the same
//! concurrent map without entering the shard. The order of that map is random:
//! whatever needs an order sorts (`scan`) or has an index. Keys get a number when they first appear (their *slot*),
//! which makes the cursor of local sweeps and keeps the index of dots (`index`) small.
//!
//! What must stay true:
//! - a cell with a field is kept only while its stamp is not below its key's whole-key cell's;
//! - the dot index names exactly the cells that are kept, tombstones included;
//! - the fingerprint is the sum of the hashes of the live cells, so it depends on which cells are
//!   live and not on the order in which they came; keys whose deadline has passed for everybody
//!   (`expiry`) are left out of it, as one node may have forgotten them and another not yet;
//! - the list of tombstones names exactly the tombstones that are kept;
//! - a slot belongs to one key as long as anything of that key is kept, and to nobody or another key
//!   afterwards.
//!
//! Keys of the store's owner ([`Key::is_reserved`]) are cells like all others, but no client ever
//! sees them: neither counts nor scans name them.
//!
//! When a tombstone may be collected is not decided here but in `stability`.

mod cells;
mod changes;
pub(crate) mod claim;
pub(super) mod deadlines;
mod draft;
mod ending;
mod ends;
mod entry;
pub(in crate::protocol) mod flushed;
mod folding;
mod footprint;
mod hidden;
mod homes;
mod in_place;
pub(crate) mod index;
pub(crate) mod last_use;
mod limit;
mod loan;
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
mod rivals;
pub(in crate::protocol) mod scan;
mod shown;
mod slab;
mod tables;
pub(in crate::protocol) mod usage;
mod version;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use either::Either::{Left, Right};
use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};
use twox_hash::{XxHash3_64, XxHash3_128};

use crate::protocol::model::cell::{CellWrite, Content, Field, KeptCell, Key, Seen};
use crate::protocol::model::database::{DATABASE_INDEXES, DATABASES};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use cells::{Bookmark, Cells};
use claim::Purgeable;
use deadlines::Deadlines;
use ending::Before;
use entry::Fields;
use flushed::Marks;
use index::{Home, Index, Slot};
use locked::Slots;
use losses::Losses;
use map::{Guard, Map};
use rivals::{Search, Witness};
use version::{Brief, Cell, Provenances};
use view::{CellView, View};

pub(super) use changes::Several;
pub(super) use draft::Draft;
pub(super) use limit::Extent;
pub(crate) use limit::Limit;
pub(super) use loan::Loan;
pub(crate) use losses::Lost;
pub(super) use ordered::Ordered;
pub(super) use orders::{Edge, Order, hash};
pub use reader::{Reader, Version};
#[cfg(test)]
pub(crate) use removal::prevails;
pub(super) use shown::Shown;
pub use shown::{Kind, Text};

/// How many slots a scan passes in one go that show nothing, such as those of keys that were deleted: it takes a
/// fraction of a millisecond.
const PASSED_MAX: usize = 1_000;

/// How many blocks of a few dozen cells are freed in one go: a fraction of a millisecond.
const GARBAGE_SLICE: usize = 64;

/// How many displaced dots there is room for between writes.
const DISPLACED_ROOM: usize = 4_096;

/// A place among all cells that are kept: in the order of the slots.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    slot: u64,
    /// The last cell of that slot's key that was handed out. A cursor that cuts a key never leaves its node.
    #[serde(skip)]
    after: Option<Bookmark>,
}

/// A hash of all live cells of a shard that does not depend on the order of their arrival.
///
/// The sum modulo 2¹²⁸ of one XXH3 hash per cell. It finds damage, not malice.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Fingerprint(u128);

/// A version that conflicts with a new one, whose writer does not say that it had seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loser {
    /// Its place in the order.
    pub stamp: Stamp,
    /// Its name.
    pub dot: Dot,
    /// Whether it is a tombstone: of one that was collected, nobody can say that it was seen.
    pub is_deletion: bool,
}

/// What became of one cell of a write.
#[derive(Debug, PartialEq, Eq)]
pub enum Merged {
    /// It is now what the cell holds.
    Won {
        /// Versions that it replaced although its writer had not seen them, or else one that stays and conflicts with it.
        lost: Vec<Loser>,
    },
    /// It is what the cell holds, but as a deletion: an end of the key covers it.
    Ended {
        /// The end, where it was written without having seen this one.
        concurrent_with: Option<Stamp>,
    },
    /// A greater version stood already.
    Lost {
        /// The winner, where it was written without having seen this one.
        concurrent_with: Option<Stamp>,
    },
    /// This very version stood already.
    Known,
}

/// The cells of one shard. See the module's documentation.
pub struct Store {
    map: Arc<Map>,
    reader: Reader,
    slots: Slots,
    provenances: Provenances,
    books: Books,
    agreed: Purgeable,
}

/// What is known of all cells together; changes with every merge.
#[derive(Default)]
struct Books {
    /// Guards the tables of large keys against chosen names; changes nothing visible.
    hasher: FixedState,
    /// The cells that are kept, by their dots.
    index: Index,
    /// The tombstones among them.
    tombstones: BTreeSet<Dot>,
    /// Of all live cells, those of keys that have passed included.
    fingerprint: Fingerprint,
    /// That of the cells of the store's owner.
    reserved: Fingerprint,
    deadlines: Deadlines,
    /// Up to where deadlines have passed for everybody, by each member that says so.
    bounds: BTreeMap<Field, WallTime>,
    marks: Marks,
    /// The greatest stamp of a client's cell that was merged.
    newest: Option<Stamp>,
    /// The dots that missed a switch and that the cluster still lacks. No write of a later epoch has seen them.
    late: Option<VersionVector>,
    /// The late dots that were left to gossip in this epoch. Its writes have seen them only if they say so.
    released: Option<VersionVector>,
    witness: Witness,
    losses: Losses,
    /// By database.
    keys_live: [usize; DATABASE_INDEXES],
    tombstone_bytes: usize,
    /// The sum of [`footprint::content`].
    content_bytes: usize,
    cells: usize,
    bytes: usize,
    /// Dots whose cells were replaced or covered lately.
    displaced: Vec<Dot>,
    /// Keys that may have several counts, or several adds of one member.
    shared: BTreeSet<Slot>,
    /// The cells of large keys that were replaced, until they are freed slice by slice.
    garbage: Vec<Cells>,
}

/// A cell to merge, without its name. It is the `seq`-th of its origin.
pub(super) struct NewCell {
    pub(super) stamp: Stamp,
    pub(super) seq: u64,
    pub(super) content: Content,
    pub(super) seen: Seen,
}

impl NewCell {
    #[inline]
    fn brief(&self) -> Brief<'_> {
        Brief { stamp: self.stamp, seq: self.seq, value: self.content.value() }
    }
}

impl Store {
    /// An empty store; `hash_seed` guards its map against chosen keys and changes nothing visible.
    pub fn new(hash_seed: u64) -> Self {
        let hasher = FixedState::with_seed(hash_seed);
        let map = Arc::new(Map::new(hasher.clone()));
        Self {
            reader: Reader::new(Arc::clone(&map)),
            map,
            slots: Slots::default(),
            provenances: Provenances::default(),
            books: Books::new(hasher),
            agreed: Purgeable::default(),
        }
    }

    /// Answers reads from the same cells.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// The hash of all live cells, but for keys whose deadlines have passed for everybody.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut fingerprint = self.books.fingerprint;
        fingerprint.remove(self.books.deadlines.hidden().0);
        fingerprint
    }

    /// The same of the cells of clients.
    pub(super) fn clients_fingerprint(&self) -> Fingerprint {
        let mut clients = self.fingerprint();
        clients.remove(self.books.reserved.0);
        clients
    }

    /// The same, leaving out keys with deadlines up to `wall`, give or take what is between two bounds.
    pub(super) fn clients_fingerprint_at(&self, wall: WallTime) -> Fingerprint {
        let mut clients = self.books.fingerprint;
        clients.remove(self.books.deadlines.sum_until(deadlines::bound_before(wall)).0);
        clients.remove(self.books.reserved.0);
        clients
    }

    /// The greatest stamp of a client's cell that was merged.
    pub(super) fn newest(&self) -> Option<Stamp> {
        self.books.newest
    }

    /// The dots that missed a switch and that the cluster still lacks; `None` unless this replica withholds such writes.
    pub(super) fn late(&self) -> Option<&VersionVector> {
        self.books.late.as_ref()
    }

    pub(super) fn set_late(&mut self, late: Option<VersionVector>) {
        (self.books.late, self.books.released) = (late, None);
    }

    /// Leaves the late dots to gossip.
    pub(super) fn release_late(&mut self) {
        self.books.released = self.books.late.take();
    }

    /// Notes that the cluster has these dots.
    pub(super) fn remove_late(&mut self, merged: &VersionVector) {
        self.books.late = self.late().map(|late| late.without(merged));
    }

    /// The dots of the live cells of a key.
    pub(super) fn live_dots(&self, key: &[u8]) -> Vec<Dot> {
        let Some(entry) = self.map.get(key) else { return Vec::new() };
        entry.view().cells().filter(CellView::shows).map(|cell| cell.dot()).collect()
    }

    /// How many keys show something, be it past its deadline.
    pub fn keys_live(&self) -> usize {
        self.books.keys_live[..DATABASES].iter().sum()
    }

    /// How many cells are kept, tombstones included.
    pub fn cells(&self) -> usize {
        self.books.cells
    }

    /// How many tombstones are kept.
    pub fn tombstones(&self) -> usize {
        self.books.tombstones.len()
    }

    /// About how much memory the tombstones take.
    pub(super) fn tombstone_bytes(&self) -> usize {
        self.books.tombstone_bytes
    }

    /// Whether any cell of a client's key is kept.
    pub(super) fn has_data(&self) -> bool {
        self.keys_live() + self.tombstones() > 0
    }

    /// Bytes of the keys and values of all cells kept.
    pub fn bytes(&self) -> usize {
        self.books.bytes
    }

    /// About how much memory the cells and their indexes take, but for the orders in which large keys are read.
    pub fn memory_bytes(&self) -> usize {
        self.slots.structure_bytes() + self.books.content_bytes + self.books.tombstone_bytes
    }

    /// As [`Reader::prepare`].
    pub(super) fn prepare(&self, key: &[u8], field: &Field, origin: Origin) -> (Key, Seen) {
        self.reader.prepare(key, field, origin)
    }

    /// What a writer here would have seen of a cell: it, and what it covers or is covered by.
    ///
    /// Exact for a cell. What is seen of a whole key with fields names one dot per origin for all of
    /// them, and so may pass over an older write to one field that had not been seen.
    pub fn seen(&self, key: &[u8], field: &Field, origin: Origin) -> Seen {
        self.prepare(key, field, origin).1
    }

    /// Merges one cell of a write that has `stamp`; it is the `seq`-th of its origin.
    ///
    /// What it displaces is added to `Store::displaced`.
    pub fn merge(&mut self, stamp: Stamp, seq: u64, cell: CellWrite) -> Merged {
        let CellWrite { key, field, content, seen } = cell;
        self.merge_cell(&key, &field, NewCell { stamp, seq, content, seen }, true)
    }

    /// Merges one cell, and returns whether it won. `is_last`: no cell of the same key follows at once.
    pub(super) fn merge_cell(
        &mut self,
        key: &Key,
        field: &Field,
        new: NewCell,
        is_last: bool,
    ) -> Merged {
        self.merge_known(key, field, (new, &Seen::default()), is_last, true)
    }

    /// The same with what a snapshot says is known beyond the cell. Only tests refuse to merge `in_place`.
    fn merge_known(
        &mut self,
        key: &Key,
        field: &Field,
        (new, known): (NewCell, &Seen),
        is_last: bool,
        in_place: bool,
    ) -> Merged {
        let in_place = in_place && !key.is_reserved() && !self.is_flushing();
        let Self { map, slots, books, reader, provenances, .. } = self;
        let mut locked = map.lock(slots, key);
        reader.usage.advance(|| locked.last_use());
        if in_place && books.merge_in_place(&mut locked, (key, field), (&new, known), is_last) {
            books.newest = books.newest.max(Some(new.stamp));
            return Merged::Won { lost: Vec::new() };
        }

        let NewCell { stamp, seq, content, seen } = new;
        let mut guard = locked.unpack();
        guard.stays_unpacked = !is_last;
        let entry = &mut *guard;
        let before = Before::of(&entry.view(), entry.slot, books);
        let (first_loss, deadline) = (books.losses.records.len(), before.deadline());
        let is_recorded = books.losses.is_on && !key.is_reserved();
        let is_removal = content.value().is_none() && !field.is_empty();
        let contested = (is_recorded && is_removal).then(|| entry.contested_kind(field)).flatten();
        let mut merged =
            entry.merge(key, field, provenances.cell(stamp, seq, content, seen), books);
        if let Some(shown) = contested {
            books.losses.hidden.add_overturned(entry, shown);
        } else if is_recorded
            && !is_removal
            && matches!(merged, Merged::Won { .. })
            && books.may_have_rival(stamp)
            && entry.has_other_type(field)
        {
            books.losses.hidden.add_arrival(key, field, stamp);
        }
        if !known.entries().is_empty() && matches!(merged, Merged::Won { .. }) {
            entry.cell_mut(field).into_iter().for_each(|cell| cell.learn(known));
        }
        let is_quiet = matches!(&merged, Merged::Won { lost } if lost.is_empty());
        let search = match is_quiet && books.may_have_rival(stamp) && !key.is_reserved() {
            true => entry.rival(field, books),
            false => Search::Done(None),
        };
        books.settle(entry, before);
        if !key.is_reserved() {
            books.newest = books.newest.max(Some(stamp));
        } else if claim::is_claim(key) {
            let cell = entry.cell(field).and_then(|cell| cell.content.value());
            books.take_bound(field.clone(), cell);
        }
        drop(guard);
        if flushed::is_mark(key) {
            self.read_marks();
        }
        let rival = match search {
            Search::Done(rival) => rival,
            Search::AmongOwn => self.own_rival(key, field, stamp),
        };
        if let Some(rival) = rival {
            self.note_rival(key, field, rival.dot);
            merged = Merged::Won { lost: vec![rival] };
        }
        self.books.losses.end_merge(first_loss, Dot { origin: stamp.origin, seq }, deadline);
        merged
    }

    /// Merges a cell that is known to have lost, if what it lost to is still kept.
    pub(super) fn lose(&mut self, stamp: Stamp, seq: u64, cell: CellWrite) {
        if self.would_lose(stamp, seq, &cell) {
            self.merge(stamp, seq, cell);
        }
    }

    /// Whether something greater stands where this version of a cell is to go.
    pub(super) fn would_lose(&self, stamp: Stamp, seq: u64, cell: &CellWrite) -> bool {
        let Some(entry) = self.map.get(&cell.key) else { return false };
        let (content, seen) = (cell.content.clone(), cell.seen.clone());
        entry.view().around(&cell.field).beats(
            &cell.key,
            &cell.field,
            &Cell::new(stamp, seq, content, seen),
        )
    }

    /// Whether anything with a greater stamp stands that a later version of this cell would lose to, replace or cover.
    pub(super) fn outranks(&self, stamp: Stamp, seq: u64, cell: &CellWrite) -> bool {
        match cell.field.is_whole_key() {
            true => self.greatest_stamp(&cell.key) > Some(stamp),
            false => self.would_lose(stamp, seq, cell),
        }
    }

    fn greatest_stamp(&self, key: &[u8]) -> Option<Stamp> {
        self.map.get(key)?.view().cells().map(|cell| cell.stamp()).max()
    }

    /// Puts a cell back as [`Store::kept`] handed it out.
    pub(super) fn restore(&mut self, kept: KeptCell, is_last: bool) {
        let KeptCell { stamp, seq, cell: CellWrite { key, field, content, seen }, known } = kept;
        self.merge_known(
            &key,
            &field,
            (NewCell { stamp, seq, content, seen }, &known),
            is_last,
            true,
        );
    }

    /// The cells from `cursor` on, about `bytes_max` bytes of them, and where to go on; `None` at the
    /// end. Unless `cuts_keys`, all cells of a key come together, however many they are.
    pub(super) fn kept(
        &self,
        cursor: &Cursor,
        bytes_max: usize,
        cuts_keys: bool,
    ) -> (Vec<KeptCell>, Option<Cursor>) {
        let from = usize::try_from(cursor.slot).unwrap_or(usize::MAX);
        let (mut cells, mut bytes) = (Vec::new(), 0);
        for slot in from..self.slots() {
            if slot.is_multiple_of(prefetch::GROUP) {
                self.prefetch_slots(slot);
            }
            let (Some(entry), slot) = (self.entry_in(slot), slot as u64) else { continue };
            let (view, first) = (entry.view(), cells.len());
            let resumed = cursor.after.as_ref().filter(|_| slot == cursor.slot);
            let (mut after, key) = (resumed.cloned(), view.owned_key());
            // A packed key is never cut.
            let all = match view.fields().map(|it| &it.cells) {
                None => Left(view.cells().map(|cell| (None, cell))),
                Some(fields) => {
                    let whole = view.whole().filter(|_| resumed.is_none());
                    let whole = whole.map(|cell| (Some(Bookmark::Name(Field::whole_key())), cell));
                    let fields = fields
                        .after(resumed)
                        .map(|it| (Some(it.0), CellView::Unpacked(it.1, it.2)));
                    Right(whole.into_iter().chain(fields))
                }
            };
            for (bookmark, cell) in all {
                let may_cut = if after.is_some() { cuts_keys } else { cells.len() == first };
                if bytes >= bytes_max && may_cut {
                    return (cells, Some(Cursor { slot, after }));
                }
                after = bookmark;
                let (Brief { stamp, seq, .. }, known) =
                    (cell.brief(), cell.context().1.into_owned());
                let cell = cell.to_write(key.clone());
                bytes += cell.bytes();
                cells.push(KeptCell { stamp, seq, cell, known });
            }
            if !cuts_keys {
                cells[first..].sort_unstable_by(|one, other| one.cell.field.cmp(&other.cell.field));
            }
        }
        (cells, None)
    }

    /// The dots whose cells were replaced or covered since they were last forgotten.
    pub(super) fn displaced(&self) -> &[Dot] {
        &self.books.displaced
    }

    /// Forgets what was displaced so far.
    pub(crate) fn forget_displaced(&mut self) {
        self.books.displaced.clear();
        self.books.displaced.shrink_to(DISPLACED_ROOM);
    }

    /// The first number at or after `from` of `origin` that a kept cell has.
    pub(super) fn next_seq(&self, origin: Origin, from: u64) -> Option<u64> {
        self.books.index.next(origin, from)
    }

    /// The stamp of an origin's last cell that is kept, up to this dot.
    pub(super) fn latest_up_to(&self, dot: Dot) -> Option<Stamp> {
        self.stamp(Dot {
            seq: self.books.index.previous(dot.origin, dot.seq.checked_add(1)?)?,
            ..dot
        })
    }

    /// The dots of all cells that are kept of the write with `stamp`, of which `dot` is one.
    pub(super) fn dots_of(&self, stamp: Stamp, dot: Dot) -> impl Iterator<Item = Dot> {
        let Dot { origin, seq } = dot;
        let at = move |seq| Dot { origin, seq };
        let is_of = move |seq: &u64| self.stamp(at(*seq)) == Some(stamp);
        let step = move |seq: &u64| self.books.index.previous(origin, *seq);
        let before = std::iter::successors(step(&seq), step).take_while(is_of);
        let step = move |seq: &u64| self.next_seq(origin, seq.checked_add(1)?);
        let after = std::iter::successors(Some(seq), step).take_while(is_of);
        before.chain(after).map(at)
    }

    /// The end that covers the cell that `dot` names, if that is kept all the same.
    pub(super) fn end_over(&self, dot: Dot) -> Option<Dot> {
        self.find(dot, |view, cell| {
            let field = (!cell.shows() && view.has_ends()).then(|| cell.field())?;
            view.around(&field).end_of(&field, &cell.unpack())
        })?
    }

    /// The stamp of the cell that `dot` names, if it is kept.
    pub(crate) fn stamp(&self, dot: Dot) -> Option<Stamp> {
        self.find(dot, |_, cell| cell.stamp())
    }

    /// The cell that `dot` names with its stamp, if it is kept.
    pub(super) fn cell(&self, dot: Dot) -> Option<(Stamp, CellWrite)> {
        self.find(dot, |view, cell| (cell.stamp(), cell.to_write(view.owned_key())))
    }

    fn find<T>(&self, dot: Dot, read: impl FnOnce(&View<'_>, CellView<'_>) -> T) -> Option<T> {
        let Home { slot, place } = self.books.index.home(dot)?;
        let entry =
            self.entry_in(slot.0 as usize).expect("the index names only keys that are kept");
        let view = entry.view();
        view.find(dot, place).map(|cell| read(&view, cell))
    }

    /// Of the cells of `key` whose fields `wanted` names, the one with the greatest stamp: its numbers,
    /// and the bytes of its value unless it is a tombstone.
    pub(super) fn greatest(
        &self,
        key: &[u8],
        wanted: impl Fn(&Field) -> bool,
    ) -> Option<(Stamp, Dot, Option<usize>)> {
        let entry = self.map.unflushed(key)?;
        let view = entry.view();
        let cell = view
            .cells()
            .filter(|cell| wanted(&cell.field()))
            .max_by_key(|cell| (cell.stamp(), cell.dot()))?;
        Some((cell.stamp(), cell.dot(), cell.value().map(<[u8]>::len)))
    }

    /// How many keys a scan over everything looks at.
    pub(super) fn slots(&self) -> usize {
        self.slots.len()
    }

    fn entry_in(&self, slot: usize) -> Option<Guard<'_>> {
        self.map.at(&self.slots, slot)
    }

    /// Every key of which anything is kept, in the order of the slots.
    fn keys(&self) -> impl Iterator<Item = Key> {
        (0..self.slots() as u32).filter_map(|slot| self.key_at(Slot(slot)))
    }

    /// Frees a slice of the cells that large keys have left behind.
    pub(super) fn free_garbage(&mut self) {
        self.books.free_garbage(GARBAGE_SLICE);
    }

    pub(super) fn has_garbage(&self) -> bool {
        !self.books.garbage.is_empty()
    }

    /// The key in a slot and its kind, if it shows something at `now`.
    pub(super) fn shown_in(&self, slot: usize, now: WallTime) -> Option<(Key, Kind)> {
        self.listed(&self.entry_in(slot)?.view(), now)
    }

    /// A key and its kind, if clients see it at `now`.
    fn listed(&self, view: &View<'_>, now: WallTime) -> Option<(Key, Kind)> {
        let (kind, key) = (view.kind(now)?, view.owned_key());
        (!key.is_internal() && !self.books.marks.hide(view)).then_some((key, kind))
    }

    /// Hands the stored names of keys that show something at `now` to `found`, from `cursor` on: `count` of them, or fewer if many
    /// slots are passed that show nothing.
    ///
    /// Returns the cursor to go on with, or 0 at the end. A key that lives through the whole scan
    /// is handed out exactly once. The cursor is valid only for this store.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now: WallTime,
        mut found: impl FnMut(&Key, Kind),
    ) -> u64 {
        let from = usize::try_from(cursor).unwrap_or(usize::MAX).min(self.slots());
        let most = from.saturating_add(count).saturating_add(PASSED_MAX).min(self.slots());
        let (mut at, mut left) = (from, count.max(1));
        while at < most && left > 0 {
            if let Some((key, kind)) = self.shown_in(at, now) {
                found(&key, kind);
                left -= 1;
            }
            at += 1;
        }
        if at == self.slots() { 0 } else { at as u64 }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("keys_live", &self.keys_live())
            .field("cells", &self.books.cells)
            .field("fingerprint", &self.books.fingerprint)
            .finish_non_exhaustive()
    }
}

impl Books {
    fn new(hasher: FixedState) -> Self {
        Self { hasher, ..Self::default() }
    }

    /// Enters a cell that is kept from now on, in this place among those of its key.
    fn keep(&mut self, key: &Key, field: &[u8], new: Brief<'_>, home: Home) {
        if new.value.is_some() {
            let hash = hash_cell(key, field, new);
            self.fingerprint.add(hash);
            if key.is_reserved() {
                self.reserved.add(hash);
            }
        } else {
            self.tombstones.insert(new.dot());
            self.tombstone_bytes += footprint::tombstone(key, field);
        }
        self.index.insert(new.dot(), home);
        self.cells += 1;
        self.content_bytes += footprint::content(field, new);
        self.bytes += bytes_of(key, field, new);
        // Writes free faster than they allocate, so garbage cannot pile up.
        self.free_garbage(1);
    }

    /// Frees so many blocks of a few dozen cells.
    #[inline]
    fn free_garbage(&mut self, blocks: usize) {
        for _ in 0..blocks {
            let Some(cells) = self.garbage.last_mut() else { return };
            if !cells.shed() {
                self.garbage.pop();
            }
        }
    }

    /// Strikes out a cell whose place another takes.
    fn displace(&mut self, key: &Key, field: &[u8], old: Brief<'_>) {
        self.strike(key, field, old);
        self.displaced.push(old.dot());
    }

    /// The same for all cells of a client's key but `whole`. Their sum spares hashing them again. `meet` sees each.
    fn displace_all(
        &mut self,
        key: &Key,
        fields: Fields,
        whole: Option<&Cell>,
        mut meet: impl FnMut(&mut Losses, &[u8], &Cell),
    ) {
        self.fingerprint.remove(fields.sum.0);
        self.fingerprint.add(whole.map_or(0, |whole| hash_cell(key, &[], whole.brief())));
        let first = self.displaced.len();
        self.displaced.reserve(fields.cells.len());
        fields.cells.unordered().for_each(|(field, old)| {
            meet(&mut self.losses, field, old);
            self.uncount(key, field, old.brief());
            self.displaced.push(old.dot());
        });
        self.index.remove_all(&self.displaced[first..]);
        self.garbage.extend(Some(fields.cells).filter(Cells::are_many));
    }

    #[inline]
    fn uncount(&mut self, key: &Key, field: &[u8], old: Brief<'_>) {
        if old.value.is_none() {
            self.tombstones.remove(&old.dot());
            self.tombstone_bytes -= footprint::tombstone(key, field);
        }
        self.cells -= 1;
        self.content_bytes -= footprint::content(field, old);
        self.bytes -= bytes_of(key, field, old);
    }

    /// Strikes out a cell that is kept no longer.
    fn strike(&mut self, key: &Key, field: &[u8], old: Brief<'_>) {
        self.uncount(key, field, old);
        if old.value.is_some() {
            let hash = hash_cell(key, field, old);
            self.fingerprint.remove(hash);
            if key.is_reserved() {
                self.reserved.remove(hash);
            }
        }
        self.index.remove(old.dot());
    }
}

fn bytes_of(key: &Key, field: &[u8], cell: Brief<'_>) -> usize {
    key.len() + field.len() + cell.value_bytes()
}

/// The hash of a cell's name, numbers and value, each seeded with the one before. A tombstone's is zero.
fn hash_cell(key: &[u8], field: &[u8], cell: Brief<'_>) -> u128 {
    hash_version(hash_name(key, field), cell)
}

#[inline]
fn hash_name(key: &[u8], field: &[u8]) -> u64 {
    match field.is_empty() {
        true => XxHash3_64::oneshot(key),
        false => XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(key), field),
    }
}

fn hash_version(name: u64, Brief { stamp, seq, value }: Brief<'_>) -> u128 {
    let Some(value) = value else { return 0 };
    let mut numbers = [0; 32];
    let parts = [u64::from(stamp.epoch.0), stamp.lamport.0, stamp.origin.0, seq];
    for (at, number) in numbers.chunks_exact_mut(8).zip(parts) {
        at.copy_from_slice(&number.to_le_bytes());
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
