//! The cells of one key, other than its whole-key cell, with lookup by name, by dot and in sorted order.
//!
//! A cell's *name* is its field, and a cell is *live* unless it is a tombstone. An unpacked key, one that is not
//! encoded as a single byte string (`record`), stores its cells in one of two forms:
//!
//! - A *small* key has one vector, sorted by name. Most unpacked keys are small.
//! - A *large* key keeps its cells in an arena. Each has a *cell index* there, which stays the same when other cells
//!   are inserted or removed. A hash table maps names to cell indexes, and the store's dot index (`index`) maps dots to
//!   them. A write therefore has no sort order to update, unless a read has built one (`orders`). List elements are the
//!   exception. They are read in order and rarely overwritten, so a sorted list of names finds them instead of the hash
//!   table.
//!
//! A set member has one cell, an *add*, for each origin that added it. The names of one member's cells begin with the
//! same *prefix*.
//!
//! Invariants: every cell can be found by its name, and in a large key also at the cell index that the dot index has
//! for it. Nothing depends on the hash table's order, and no reply depends on the order of the cell indexes.

use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::named::CellArena;
use super::names;
use super::names::SortedNames;
use super::orders::{Order, Orders};
use super::tables::NameIndex;
use super::version::Cell;
use crate::protocol::model::cell::Field;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Dot;

/// The most cells of a small key, unless it still fits into a packed record (see `Cells::insert`). With 64 cells, a
/// lookup by name takes six comparisons, and a lookup by dot is a linear scan. The limit is low in tests, so that the
/// property tests exercise both forms.
const SMALL_CELLS_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// A large key is compacted when its arena has more than this many entries per cell, because removals have left most of
/// them vacant.
const INDEXES_PER_CELL_MAX: usize = 4;

/// The counter from which large keys take their layout IDs. A *layout* here is one assignment of a key's cells to cell
/// indexes. A key gets a new ID whenever its cells move, so a `Bookmark` with another ID is no longer valid.
static NEXT_LAYOUT_ID: AtomicU64 = AtomicU64::new(0);

/// All cells of one key, except its whole-key cell.
#[derive(Clone)]
pub(super) struct Cells(Form);

type FieldAndCell = (Field, Cell);

#[derive(Clone)]
enum Form {
    /// Sorted by name.
    Small(Vec<FieldAndCell>),
    Large(Box<LargeKey>),
}

/// The cells of a large key.
#[derive(Clone)]
struct LargeKey {
    arena: CellArena,
    /// The sum of the cells' `Cell::watch_hash` hashes, kept so that `WATCH` need not read all cells.
    watch_hash: u64,
    /// Changes when cells move to other cell indexes.
    layout_id: u64,
    /// The cell indexes of the list elements.
    list_elements: SortedNames,
    /// The cell indexes of all other cells. All adds of one set member have the same hash.
    by_name: NameIndex,
    /// The sort orders that reads have built.
    orders: Orders,
}

/// The position of a cell: its index in a small key's sorted vector, or its cell index in a large key. In a small key,
/// adding or removing a cell shifts the indexes, so rely on a position only until then.
#[derive(Clone, Copy)]
pub(super) struct CellPosition(usize);

impl CellPosition {
    /// Returns the cell index to record in the dot index. For a small key the number is meaningless there, and
    /// `find_by_dot` ignores it.
    #[inline]
    pub(super) fn cell_index(self) -> u32 {
        self.0 as u32
    }
}

/// The last cell of a key that an iteration has returned, from which it can resume.
#[derive(Clone, Debug)]
pub(super) enum Bookmark {
    /// For the sorted vector.
    AfterName(Field),
    /// For a large key.
    AfterIndex { layout_id: u64, cell_index: u32 },
}

impl Default for Cells {
    fn default() -> Self {
        Self(Form::Small(Vec::new()))
    }
}

impl Cells {
    /// Creates the sorted-vector form from cells that are already sorted by name.
    pub(super) fn from_sorted(all: Vec<FieldAndCell>) -> Self {
        Self(Form::Small(all))
    }

    pub(super) fn len(&self) -> usize {
        match &self.0 {
            Form::Small(small) => small.len(),
            Form::Large(large) => large.list_elements.len() + large.by_name.len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the cells are in the form for large keys, in which inserts and removals do not move other cells.
    pub(super) fn is_large(&self) -> bool {
        matches!(self.0, Form::Large(_))
    }

    /// Returns the position of the cell with this name.
    pub(super) fn position_of(&self, name: &[u8]) -> Option<CellPosition> {
        match &self.0 {
            Form::Small(small) => search(small, name).ok().map(CellPosition),
            Form::Large(large) => {
                large.cell_index_of(name).map(|cell_index| CellPosition(cell_index as usize))
            }
        }
    }

    /// Returns the hash under which a large key indexes `name`, or `None` for a small key.
    #[inline]
    pub(super) fn hash(&self, name: &[u8]) -> Option<u64> {
        let Form::Large(large) = &self.0 else { return None };
        Some(large.by_name.hash(name))
    }

    /// Returns the probable cell index of a name with this hash in a large key, without comparing names.
    #[inline]
    pub(super) fn guess_cell_index(&self, hash: u64) -> Option<u32> {
        let Form::Large(large) = &self.0 else { return None };
        large.by_name.find(hash, |_| true)
    }

    #[inline]
    pub(super) fn at_mut(&mut self, CellPosition(cell_index): CellPosition) -> Option<&mut Cell> {
        match &mut self.0 {
            Form::Small(small) => small.get_mut(cell_index).map(|(_, cell)| cell),
            Form::Large(large) => large.arena.get_mut(cell_index as u32).map(|(_, cell)| cell),
        }
    }

    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<&Cell> {
        self.at_index(self.position_of(name)?.cell_index()).map(|(_, cell)| cell)
    }

    /// Returns the cell with this name. The caller must not change its dot.
    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Cell> {
        let position = self.position_of(name)?;
        self.at_mut(position)
    }

    /// Returns the name and cell with this dot. `cell_index` comes from the dot index, and matters only for a large
    /// key.
    pub(super) fn find_by_dot(&self, dot: Dot, cell_index: u32) -> Option<(&[u8], &Cell)> {
        let is_match = |(_, cell): &(&[u8], &Cell)| cell.dot() == dot;
        match &self.0 {
            Form::Small(small) => small.iter().map(borrowed).find(is_match),
            Form::Large(large) => large.arena.get(cell_index).filter(is_match),
        }
    }

    /// Returns the cell index to record in the dot index for the next inserted cell. It is 0 in a small key, whose
    /// cells have no stable indexes. If that insert makes the key large, the caller must write the new indexes of all
    /// cells to the dot index.
    pub(super) fn next_cell_index(&self) -> u32 {
        match &self.0 {
            Form::Small(_) => 0,
            Form::Large(large) => large.arena.next_index(),
        }
    }

    /// Iterates over the cell indexes and cells of a large key. It yields nothing for a small key.
    pub(super) fn indexed_cells(&self) -> impl Iterator<Item = (u32, &Cell)> {
        self.iter_with_indexes()
            .take_while(|_| self.is_large())
            .map(|(cell_index, _, cell)| (cell_index, cell))
    }

    /// Iterates over all cells, with their indexes and names.
    pub(super) fn iter_with_indexes(&self) -> impl Iterator<Item = (u32, &[u8], &Cell)> {
        let (small, large) = match &self.0 {
            Form::Small(small) => (&small[..], None),
            Form::Large(large) => (&[][..], Some(&large.arena)),
        };
        let small = (0..)
            .zip(small)
            .map(|(cell_index, (field, cell))| (cell_index, field.as_bytes(), cell));
        small.chain(large.into_iter().flat_map(|it| it.iter_from(0)))
    }

    /// All cells, in an order that may differ between replicas.
    pub(super) fn unordered(&self) -> impl Iterator<Item = (&[u8], &Cell)> {
        self.iter_with_indexes().map(|(_, field, cell)| (field, cell))
    }

    /// Returns the sum of the cells' `Cell::watch_hash` hashes, which changes whenever the live cells do.
    pub(super) fn watch_hash(&self) -> u64 {
        match &self.0 {
            Form::Small(small) => {
                small.iter().fold(0, |sum, (_, cell)| sum.wrapping_add(cell.watch_hash()))
            }
            Form::Large(large) => large.watch_hash,
        }
    }

    /// Iterates over the cells after `bookmark`, each with its own bookmark. It starts over if the cells have moved
    /// since.
    pub(super) fn iter_after(
        &self,
        bookmark: Option<&Bookmark>,
    ) -> impl Iterator<Item = (Bookmark, &[u8], &Cell)> {
        // Only one of the two is not empty: the rest of the sorted vector, or a large key with the cell index to start
        // at.
        let (small, large) = match (&self.0, bookmark) {
            (Form::Small(small), Some(Bookmark::AfterName(name))) => {
                (&small[small.partition_point(|(field, _)| field <= name)..], None)
            }
            (Form::Small(small), _) => (&small[..], None),
            (Form::Large(large), Some(Bookmark::AfterIndex { layout_id, cell_index }))
                if *layout_id == large.layout_id =>
            {
                (&[][..], Some((large, cell_index + 1)))
            }
            (Form::Large(large), _) => (&[][..], Some((large, 0))),
        };
        let large = large.into_iter().flat_map(|(large, first)| {
            large.arena.iter_from(first).map(|(cell_index, field, cell)| {
                (Bookmark::AfterIndex { layout_id: large.layout_id, cell_index }, field, cell)
            })
        });
        small
            .iter()
            .map(|(field, cell)| (Bookmark::AfterName(field.clone()), field.as_bytes(), cell))
            .chain(large)
    }

    /// Returns the adds and removals of the set member with this prefix, in the order of their names.
    pub(super) fn set_member_cells(&self, prefix: &[u8]) -> SmallVec<[(&[u8], &Cell); 2]> {
        self.with_prefix(prefix, |field| role::has_set_prefix(field, prefix))
    }

    /// Returns the deadline cells, tombstones included, in the order of their names.
    pub(super) fn deadline_cells(&self) -> SmallVec<[(&[u8], &Cell); 2]> {
        self.with_prefix(&role::SHARED_DEADLINE, |field| Role::of(field) == Role::Deadline)
    }

    /// Returns the cells that `NameIndex` hashes by this prefix, which are those that `belongs` accepts.
    #[inline]
    fn with_prefix(
        &self,
        prefix: &[u8],
        belongs: impl Fn(&[u8]) -> bool,
    ) -> SmallVec<[(&[u8], &Cell); 2]> {
        match &self.0 {
            Form::Small(small) => {
                let from = small[search(small, prefix).unwrap_or_else(|index| index)..].iter();
                // Filter again, because a peer may have written a malformed field that sorts between them.
                let with_prefix = from.take_while(|(field, _)| field.starts_with(prefix));
                with_prefix.map(borrowed).filter(|(field, _)| belongs(field)).collect()
            }
            Form::Large(large) => {
                let mut found = SmallVec::<[_; 2]>::new();
                // A search that accepts nothing visits every entry with this hash.
                large.by_name.find(large.by_name.hash_of_prefix(prefix), |cell_index| {
                    found.extend(large.arena.get(cell_index).filter(|(field, _)| belongs(field)));
                    false
                });
                found.sort_unstable_by_key(|(field, _)| *field);
                found.dedup_by_key(|(field, _)| *field);
                found
            }
        }
    }

    /// Frees a few dozen cells, as one step of an incremental drop. Returns false if nothing was left.
    pub(super) fn free_step(&mut self) -> bool {
        let Form::Large(large) = &mut self.0 else { return false };
        large.orders.free_some()
            || large.list_elements.free_last_leaf()
            || large.arena.free_last_block()
    }

    /// Returns the name and cell at `cell_index`. In a small key, that is an index into the sorted vector.
    #[inline]
    pub(super) fn at_index(&self, cell_index: u32) -> Option<(&[u8], &Cell)> {
        match &self.0 {
            Form::Small(small) => small.get(cell_index as usize).map(borrowed),
            Form::Large(large) => large.arena.get(cell_index),
        }
    }

    /// Returns a sort order of a large key's live cells, building it if needed. Returns `None` for a small key.
    pub(super) fn order(&self, by: Order) -> Option<&SortedNames> {
        match &self.0 {
            Form::Small(_) => None,
            Form::Large(large) => Some(large.orders.get(by, self.iter_with_indexes())),
        }
    }

    /// Whether a read can use this order without building it first. `live_element_count` counts list elements.
    pub(super) fn has_order(&self, by: Order, live_element_count: usize) -> bool {
        let Form::Large(large) = &self.0 else { return true };
        // `Order::List` is the order of list elements. If none is a tombstone, `list_elements` already has that order.
        (by == Order::List && large.list_elements.len() == live_element_count)
            || large.orders.has(by)
    }

    /// Iterates in order over the live list elements. The caller passes their number as `live_count`. If it equals the
    /// number of stored elements, there are no tombstones to skip, and no further order has to be built. Returns `None`
    /// for a small key that also has tombstones or other cells.
    pub(super) fn list_elements(&self, live_count: usize) -> Option<Range<'_>> {
        let (order, arena) = match &self.0 {
            Form::Small(small) => {
                return (small.len() == live_count).then(|| Range::Small(small.iter()));
            }
            Form::Large(large) if large.list_elements.len() == live_count => {
                (&large.list_elements, &large.arena)
            }
            Form::Large(large) => {
                (large.orders.get(Order::List, self.iter_with_indexes()), &large.arena)
            }
        };
        Some(Range::Large(order.range(Bound::Unbounded, Bound::Unbounded), arena))
    }

    /// Inserts a cell under a new name. Returns true if that has made the key large, so that all its cells have new
    /// cell indexes.
    ///
    /// `hasher` protects large keys against hash flooding. `may_pack` says that the key still fits into a *packed
    /// record*, the compact encoding in `record`. Only the sorted vector can be packed, so the key then keeps that form
    /// even above `SMALL_CELLS_MAX`.
    pub(super) fn insert(
        &mut self,
        field: Field,
        cell: Cell,
        hasher: &FixedState,
        may_pack: bool,
    ) -> bool {
        match &mut self.0 {
            Form::Small(small) => {
                let index = search(small, &field).unwrap_or_else(|index| index);
                // Grow by a quarter instead of doubling, to waste little memory in each of many small keys.
                if small.len() == small.capacity() {
                    small.reserve_exact(1 + small.len() / 4);
                }
                small.insert(index, (field, cell));
                let is_large = small.len() > SMALL_CELLS_MAX && !may_pack;
                if is_large {
                    let small = std::mem::take(small);
                    self.0 = Form::Large(Box::new(LargeKey::of(small, hasher.clone())));
                }
                is_large
            }
            Form::Large(large) => {
                large.insert(&field, cell);
                false
            }
        }
    }

    /// Replaces a cell by another version with the same name, and returns the old version.
    pub(super) fn replace(
        &mut self,
        CellPosition(cell_index): CellPosition,
        cell: Cell,
    ) -> Option<Cell> {
        match &mut self.0 {
            Form::Small(small) => Some(std::mem::replace(&mut small.get_mut(cell_index)?.1, cell)),
            Form::Large(large) => {
                let (field, stored) = large.arena.get_mut(cell_index as u32)?;
                large.orders.replace(field, stored, &cell, cell_index as u32);
                large.watch_hash = large
                    .watch_hash
                    .wrapping_sub(stored.watch_hash())
                    .wrapping_add(cell.watch_hash());
                Some(std::mem::replace(stored, cell))
            }
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Cell> {
        match &mut self.0 {
            Form::Small(small) => Some(small.remove(search(small, name).ok()?).1),
            Form::Large(large) => large.remove(name),
        }
    }

    /// Keeps only the cells for which `keep` returns true. It is called once for each cell.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&[u8], &Cell) -> bool) {
        match &mut self.0 {
            Form::Small(small) => small.retain(|(field, cell)| keep(field, cell)),
            Form::Large(_) => {
                let removed = self.unordered().filter(|(field, cell)| !keep(field, cell));
                let removed: Vec<Field> = removed.map(|(field, _)| Field::new(field)).collect();
                if removed.len() == self.len() {
                    *self = Self::default();
                }
                for field in removed {
                    self.remove(&field);
                }
            }
        }
    }

    /// Iterates in order over the cells with names between `from` and `to`. A large key yields only the cells that
    /// [`Order::Name`] includes.
    pub(super) fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Range<'_> {
        match &self.0 {
            Form::Small(small) => {
                // Returns the indexes just before and just after a name. They are equal if no cell has the name.
                let around = |name: &[u8]| {
                    search(small, name)
                        .map_or_else(|index| (index, index), |index| (index, index + 1))
                };
                let from = match from {
                    Bound::Unbounded => 0,
                    Bound::Included(name) => around(name).0,
                    Bound::Excluded(name) => around(name).1,
                };
                let to = match to {
                    Bound::Unbounded => small.len(),
                    Bound::Included(name) => around(name).1,
                    Bound::Excluded(name) => around(name).0,
                };
                Range::Small(small.get(from..to).unwrap_or_default().iter())
            }
            Form::Large(large) => Range::Large(
                large.orders.get(Order::Name, self.iter_with_indexes()).range(from, to),
                &large.arena,
            ),
        }
    }

    /// Frees memory after removals. A large key returns to the sorted-vector form if it has few cells left, or if
    /// `may_pack` says that it is small enough for a packed record.
    ///
    /// Returns true if the key stays large and its cells have new cell indexes, which the caller must write to the dot
    /// index. Returns false for a key that has become small, because a small key has no stable indexes.
    pub(super) fn compact(&mut self, may_pack: bool) -> bool {
        let cell_count = self.len();
        let Form::Large(large) = &mut self.0 else { return false };
        if cell_count <= SMALL_CELLS_MAX / 2 || may_pack {
            let mut small = large.take_all();
            small.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            self.0 = Form::Small(small);
            return false;
        }
        let is_sparse = cell_count * INDEXES_PER_CELL_MAX < large.arena.len();
        if is_sparse {
            let hasher = large.by_name.hasher.clone();
            **large = LargeKey::of(large.take_all(), hasher);
        }
        is_sparse
    }
}

/// Returns the index of the name in a sorted vector, or else the index at which to insert it.
#[inline]
fn search(small: &[FieldAndCell], name: &[u8]) -> Result<usize, usize> {
    small.binary_search_by(|(field, _)| field.as_bytes().cmp(name))
}

#[inline]
fn borrowed((field, cell): &FieldAndCell) -> (&[u8], &Cell) {
    (field, cell)
}

impl LargeKey {
    /// Builds a large key, with a new layout.
    fn of(cells: Vec<FieldAndCell>, hasher: FixedState) -> Self {
        let layout_id = NEXT_LAYOUT_ID.fetch_add(1, Ordering::Relaxed);
        let (arena, list) = (CellArena::default(), SortedNames::default());
        let (by_name, orders) = (NameIndex::new(hasher), Orders::default());
        let mut large =
            Self { arena, watch_hash: 0, layout_id, list_elements: list, by_name, orders };
        cells.into_iter().for_each(|(field, cell)| large.insert(&field, cell));
        large
    }

    fn cell_index_of(&self, name: &[u8]) -> Option<u32> {
        if !is_hashed(name) {
            return self.list_elements.get(name);
        }
        let is_match =
            |cell_index| self.arena.get(cell_index).is_some_and(|(field, _)| field == name);
        self.by_name.find(self.by_name.hash(name), is_match)
    }

    fn insert(&mut self, field: &Field, cell: Cell) {
        let cell_index = self.arena.next_index();
        if is_hashed(field) {
            self.by_name.insert(field, cell_index, &self.arena);
        } else {
            self.list_elements.insert(field.clone(), cell_index);
        }
        self.orders.insert(field, &cell, cell_index);
        self.watch_hash = self.watch_hash.wrapping_add(cell.watch_hash());
        self.arena.put(field, cell);
    }

    fn remove(&mut self, name: &[u8]) -> Option<Cell> {
        let cell_index = self.cell_index_of(name)?;
        if is_hashed(name) {
            self.by_name.remove(name, cell_index);
        } else {
            self.list_elements.remove(name);
        }
        let cell = self.arena.take(cell_index)?;
        self.orders.remove(name, &cell);
        self.watch_hash = self.watch_hash.wrapping_sub(cell.watch_hash());
        Some(cell)
    }

    /// Removes and returns all cells. List elements come in order, which makes them cheap to insert again.
    fn take_all(&mut self) -> Vec<FieldAndCell> {
        let (list, count) = (std::mem::take(&mut self.list_elements), self.arena.len() as u32);
        // Visit the list elements' cell indexes first, and then all indexes. The former are vacant by then, so no cell
        // is taken twice.
        let cell_indexes = list.range(Bound::Unbounded, Bound::Unbounded).chain(0..count);
        cell_indexes
            .filter_map(|cell_index| {
                Some((Field::new(self.arena.get(cell_index)?.0), self.arena.take(cell_index)?))
            })
            .collect()
    }
}

/// Whether a name belongs in the hash table. The names of list elements do not.
fn is_hashed(name: &[u8]) -> bool {
    Role::of(name) != Role::List
}

/// An iterator over cells in the order of their names.
pub(super) enum Range<'a> {
    Small(std::slice::Iter<'a, FieldAndCell>),
    /// The cell indexes in the order of the names, and the cells that they refer to.
    Large(names::Range<'a>, &'a CellArena),
}

impl Default for Range<'_> {
    fn default() -> Self {
        Self::Small([].iter())
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = (&'a [u8], &'a Cell);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Small(small) => small.next().map(borrowed),
            Self::Large(names, arena) => arena.get(names.next()?),
        }
    }

    fn nth(&mut self, number: usize) -> Option<Self::Item> {
        match self {
            Self::Small(small) => small.nth(number).map(borrowed),
            Self::Large(names, arena) => arena.get(names.nth(number)?),
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Small(small) => small.next_back().map(borrowed),
            Self::Large(names, arena) => arena.get(names.next_back()?),
        }
    }

    fn nth_back(&mut self, number: usize) -> Option<Self::Item> {
        match self {
            Self::Small(small) => small.nth_back(number).map(borrowed),
            Self::Large(names, arena) => arena.get(names.nth_back(number)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::{Content, Seen};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};

    fn cell(seq: u64) -> Cell {
        let origin = Origin(seq % 3);
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin };
        Cell::new(stamp, seq, Content::from(&seq.to_le_bytes()[..]), Seen::default())
    }

    /// A key's cells, with a model of the dot index.
    #[derive(Default)]
    struct IndexedCells {
        cells: Cells,
        places: BTreeMap<Dot, u32>,
    }

    impl IndexedCells {
        fn put(&mut self, field: &Field, new: Cell) {
            let dot = new.dot();
            match self.cells.position_of(field.as_bytes()) {
                Some(position) => {
                    self.places.insert(dot, position.cell_index());
                    self.cells.replace(position, new).unwrap();
                }
                None => {
                    self.places.insert(dot, self.cells.next_cell_index());
                    if self.cells.insert(field.clone(), new, &FixedState::with_seed(7), false) {
                        self.reindex();
                    }
                }
            }
        }

        fn reindex(&mut self) {
            self.places.extend(self.cells.indexed_cells().map(|(place, cell)| (cell.dot(), place)));
        }

        fn compact(&mut self) {
            if self.cells.compact(false) {
                self.reindex();
            }
        }

        fn find(&self, dot: Dot) -> Option<&[u8]> {
            let place = self.places.get(&dot).copied().unwrap_or_default();
            self.cells.find_by_dot(dot, place).map(|(field, _)| field)
        }
    }

    /// Builds a field from a role's first byte and a one-byte name. It is padded to 21 bytes, the length of a list
    /// element's field.
    fn padded_field(role: u8, name: u8) -> Field {
        Field::new(&[&[role][..], &[0; 19], &[name]].concat())
    }

    proptest! {
        /// After any inserts and removals, lookups by name and by dot match a `BTreeMap`, and so do ranges between any
        /// two names, in both directions.
        #[test]
        fn cells_are_found_by_name_by_dot_and_in_order(
            steps in proptest::collection::vec((0..12u8, 0..10u8), 0..60),
            role in prop_oneof![Just(b'h'), Just(b'l')],
            range_ends in (0..12u8, 0..12u8),
        ) {
            let (mut indexed, mut model) = (IndexedCells::default(), BTreeMap::<Field, u64>::new());
            for (seq, (name, action)) in (1..).zip(steps) {
                let field = padded_field(role, name);
                // Six steps in ten write a cell, three remove one, and one removes a third of all names.
                match action {
                    0..6 => {
                        indexed.put(&field, cell(seq));
                        model.insert(field, seq);
                    }
                    6..9 => {
                        let removed = indexed.cells.remove(field.as_bytes()).map(|cell| cell.dot().seq);
                        prop_assert_eq!(removed, model.remove(&field));
                    }
                    _ => {
                        let keep = |field: &[u8]| field[20] % 3 != name % 3;
                        indexed.cells.retain(|field, _| keep(field));
                        model.retain(|field, _| keep(field));
                    }
                }
                indexed.compact();
                let cells = &indexed.cells;
                prop_assert_eq!(cells.len(), model.len());
                prop_assert_eq!(cells.watch_hash(), model.values().fold(0u64, |sum, it| sum.wrapping_add(cell(*it).watch_hash())));
                for (field, seq) in &model {
                    prop_assert_eq!(cells.get(field.as_bytes()).unwrap().dot(), cell(*seq).dot());
                    prop_assert_eq!(indexed.find(cell(*seq).dot()), Some(field.as_bytes()));
                }
                for seq in (1..=seq).filter(|seq| !model.values().any(|kept| kept == seq)) {
                    prop_assert!(indexed.find(cell(seq).dot()).is_none());
                }
                let (from, to) = (range_ends.0.min(range_ends.1), range_ends.0.max(range_ends.1));
                let (from, to) = (padded_field(role, from), padded_field(role, to));
                let bounds = [
                    (Bound::Unbounded, Bound::Unbounded),
                    (Bound::Included(from.as_bytes()), Bound::Included(to.as_bytes())),
                    (Bound::Included(from.as_bytes()), Bound::Excluded(to.as_bytes())),
                    (Bound::Excluded(from.as_bytes()), Bound::Unbounded),
                ];
                let elements = cells.list_elements(model.len()).filter(|_| role == b'l');
                prop_assert!(elements.is_none_or(|all| all.map(|it| it.0).eq(model.keys().map(Field::as_bytes))));
                for (from, to) in bounds.into_iter().filter(|_| role != b'l') {
                    let wanted: Vec<_> = model.range::<[u8], _>((from, to)).map(|it| it.0.as_bytes()).collect();
                    let found: Vec<_> = cells.range(from, to).map(|it| it.0).collect();
                    prop_assert_eq!(&found, &wanted);
                    let mut back: Vec<_> = cells.range(from, to).rev().map(|it| it.0).collect();
                    back.reverse();
                    prop_assert_eq!(back, wanted);
                }
            }
        }
    }

    /// A large key frees its arena's vacant entries once most of its cells are removed.
    #[test]
    fn removals_free_unused_places() {
        let mut indexed = IndexedCells::default();
        let field = |number: u64| Field::new(&number.to_be_bytes());
        (1..=1_000).for_each(|seq| indexed.put(&field(seq), cell(seq)));
        for seq in 1..=990 {
            indexed.cells.remove(field(seq).as_bytes()).unwrap();
            indexed.compact();
        }
        let cells = &indexed.cells;
        let Form::Large(large) = &cells.0 else { panic!("ten are many here") };
        assert!(large.arena.len() <= 10 * INDEXES_PER_CELL_MAX, "{}", large.arena.len());
        let left: Vec<u64> = cells
            .range(Bound::Unbounded, Bound::Unbounded)
            .map(|(_, cell)| cell.dot().seq)
            .collect();
        assert_eq!(left, (991..=1_000).collect::<Vec<_>>());
    }
}
