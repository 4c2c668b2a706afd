//! The cells of one key, other than its whole-key cell, with lookup by name, by dot and in sorted order.
//!
//! A cell's *name* is its field, and a cell is *live* unless it is a tombstone. An unpacked key, one that is not
//! encoded as a single byte string (`record`), stores its cells in one of two forms:
//!
//! - A *small* key (`Form::Few`) has one vector, sorted by name. Most unpacked keys are small.
//! - A *large* key (`Form::Many`) gives each cell a *place*: an index that stays the same when other cells are inserted
//!   or removed. A hash table maps names to places, and the store's dot index (`index`) maps dots to places. A write
//!   therefore has no sort order to update, unless a read has built one (`orders`). List elements are the exception.
//!   They are read in order and rarely overwritten, so a sorted list of names indexes them instead of the hash table.
//!
//! A set member has one cell, an *add*, for each origin that added it. The names of one member's cells begin with the
//! same *prefix*.
//!
//! Invariants: every cell can be found by its name, and in a large key also at the place that the dot index has for it.
//! Nothing depends on the hash table's order, and no reply depends on the order of the places.

use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::named::NamedPlaces;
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
const FEW_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// A large key is compacted when it has more than this many places per cell, because removals have left most places
/// vacant.
const PLACES_PER_CELL_MAX: usize = 4;

/// The counter from which large keys take their layout IDs. A *layout* here is one assignment of a key's cells to
/// places. A key gets a new ID whenever its cells move, so a `Bookmark` with another ID is no longer valid.
static LAYOUTS: AtomicU64 = AtomicU64::new(0);

/// All cells of one key, except its whole-key cell.
#[derive(Clone)]
pub(super) struct Cells(Form);

type FieldAndCell = (Field, Cell);

#[derive(Clone)]
enum Form {
    /// Sorted by name.
    Few(Vec<FieldAndCell>),
    Many(Box<Many>),
}

/// The cells of a large key.
#[derive(Clone)]
struct Many {
    places: NamedPlaces,
    /// The sum of the cells' `Cell::watch_hash` hashes, kept so that `WATCH` need not read all cells.
    watch_hash: u64,
    /// The layout ID, which changes when cells move to other places.
    layout: u64,
    /// The places of the list elements.
    list: SortedNames,
    /// The places of all other cells. All adds of one set member have the same hash.
    by_name: NameIndex,
    /// The sort orders that reads have built.
    orders: Orders,
}

/// The position of a cell: its index in a small key's sorted vector, or its place in a large key. In a small key,
/// adding or removing a cell shifts the indexes, so rely on a position only until then.
#[derive(Clone, Copy)]
pub(super) struct CellPosition(usize);

impl CellPosition {
    /// Returns the place to record in the dot index. For a small key the number is meaningless there, and `find`
    /// ignores it.
    #[inline]
    pub(super) fn place(self) -> u32 {
        self.0 as u32
    }
}

/// The last cell of a key that an iteration has returned, from which it can resume.
#[derive(Clone, Debug)]
pub(super) enum Bookmark {
    /// For the sorted vector.
    AfterName(Field),
    /// For a large key.
    AfterPlace { layout: u64, place: u32 },
}

impl Default for Cells {
    fn default() -> Self {
        Self(Form::Few(Vec::new()))
    }
}

impl Cells {
    /// Creates the sorted-vector form from cells that are already sorted by name.
    pub(super) fn sorted(all: Vec<FieldAndCell>) -> Self {
        Self(Form::Few(all))
    }

    pub(super) fn len(&self) -> usize {
        match &self.0 {
            Form::Few(few) => few.len(),
            Form::Many(many) => many.list.len() + many.by_name.len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the cells are in the form for large keys, in which inserts and removals do not move other cells.
    pub(super) fn is_large(&self) -> bool {
        matches!(self.0, Form::Many(_))
    }

    /// Returns the position of the cell with this name.
    pub(super) fn position_of(&self, name: &[u8]) -> Option<CellPosition> {
        match &self.0 {
            Form::Few(few) => search(few, name).ok().map(CellPosition),
            Form::Many(many) => many.place(name).map(|place| CellPosition(place as usize)),
        }
    }

    /// Returns the hash under which a large key indexes `name`, or `None` for a small key.
    #[inline]
    pub(super) fn hash(&self, name: &[u8]) -> Option<u64> {
        let Form::Many(many) = &self.0 else { return None };
        Some(many.by_name.hash(name))
    }

    /// Returns the probable place of a name with this hash in a large key, without comparing names.
    #[inline]
    pub(super) fn guess_place(&self, hash: u64) -> Option<u32> {
        let Form::Many(many) = &self.0 else { return None };
        many.by_name.find(hash, |_| true)
    }

    #[inline]
    pub(super) fn at_mut(&mut self, CellPosition(place): CellPosition) -> Option<&mut Cell> {
        match &mut self.0 {
            Form::Few(few) => few.get_mut(place).map(|(_, cell)| cell),
            Form::Many(many) => many.places.get_mut(place as u32).map(|(_, cell)| cell),
        }
    }

    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<&Cell> {
        self.at_place(self.position_of(name)?.place()).map(|(_, cell)| cell)
    }

    /// Returns the cell with this name. The caller must not change its dot.
    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Cell> {
        let position = self.position_of(name)?;
        self.at_mut(position)
    }

    /// Returns the name and cell with this dot. `place` comes from the dot index, and matters only for a large key.
    pub(super) fn find(&self, dot: Dot, place: u32) -> Option<(&[u8], &Cell)> {
        let is_match = |(_, cell): &(&[u8], &Cell)| cell.dot() == dot;
        match &self.0 {
            Form::Few(few) => few.iter().map(borrowed).find(is_match),
            Form::Many(many) => many.places.get(place).filter(is_match),
        }
    }

    /// Returns the place to record in the dot index for the next inserted cell. It is 0 in a small key, whose cells
    /// have no stable places. If that insert makes the key large, the caller must write the new places of all cells to
    /// the dot index.
    pub(super) fn next_place(&self) -> u32 {
        match &self.0 {
            Form::Few(_) => 0,
            Form::Many(many) => many.places.next(),
        }
    }

    /// Iterates over the places and cells of a large key. It yields nothing for a small key.
    pub(super) fn places(&self) -> impl Iterator<Item = (u32, &Cell)> {
        self.iter_with_places()
            .take_while(|_| self.is_large())
            .map(|(place, _, cell)| (place, cell))
    }

    /// Iterates over all cells, with their places and names.
    pub(super) fn iter_with_places(&self) -> impl Iterator<Item = (u32, &[u8], &Cell)> {
        let (few, many) = match &self.0 {
            Form::Few(few) => (&few[..], None),
            Form::Many(many) => (&[][..], Some(&many.places)),
        };
        let few = (0..).zip(few).map(|(place, (field, cell))| (place, field.as_bytes(), cell));
        few.chain(many.into_iter().flat_map(|it| it.iter_from(0)))
    }

    /// All cells, in an order that may differ between replicas.
    pub(super) fn unordered(&self) -> impl Iterator<Item = (&[u8], &Cell)> {
        self.iter_with_places().map(|(_, field, cell)| (field, cell))
    }

    /// Returns the sum of the cells' `Cell::watch_hash` hashes, which changes whenever the live cells do.
    pub(super) fn watch_hash(&self) -> u64 {
        match &self.0 {
            Form::Few(few) => {
                few.iter().fold(0, |sum, (_, cell)| sum.wrapping_add(cell.watch_hash()))
            }
            Form::Many(many) => many.watch_hash,
        }
    }

    /// Iterates over the cells after `bookmark`, each with its own bookmark. It starts over if the cells have moved
    /// since.
    pub(super) fn iter_after(
        &self,
        bookmark: Option<&Bookmark>,
    ) -> impl Iterator<Item = (Bookmark, &[u8], &Cell)> {
        // Only one of the two is not empty: the rest of the sorted vector, or a large key with the place to start at.
        let (few, many) = match (&self.0, bookmark) {
            (Form::Few(few), Some(Bookmark::AfterName(name))) => {
                (&few[few.partition_point(|(field, _)| field <= name)..], None)
            }
            (Form::Few(few), _) => (&few[..], None),
            (Form::Many(many), Some(Bookmark::AfterPlace { layout, place }))
                if *layout == many.layout =>
            {
                (&[][..], Some((many, place + 1)))
            }
            (Form::Many(many), _) => (&[][..], Some((many, 0))),
        };
        let many = many.into_iter().flat_map(|(many, first)| {
            many.places.iter_from(first).map(|(place, field, cell)| {
                (Bookmark::AfterPlace { layout: many.layout, place }, field, cell)
            })
        });
        few.iter()
            .map(|(field, cell)| (Bookmark::AfterName(field.clone()), field.as_bytes(), cell))
            .chain(many)
    }

    /// Returns the adds and removals of the set member with this prefix, in the order of their names.
    pub(super) fn of_member(&self, prefix: &[u8]) -> SmallVec<[(&[u8], &Cell); 2]> {
        let is_of_member = |field: &[u8]| role::has_set_prefix(field, prefix);
        match &self.0 {
            Form::Few(few) => {
                let from = few[search(few, prefix).unwrap_or_else(|index| index)..].iter();
                // Filter again, because a peer may have written a malformed field that sorts between the member's
                // fields.
                let with_prefix = from.take_while(|(field, _)| field.starts_with(prefix));
                with_prefix.map(borrowed).filter(|(field, _)| is_of_member(field)).collect()
            }
            Form::Many(many) => {
                let mut found = SmallVec::<[_; 2]>::new();
                // A search that accepts nothing visits every entry with this hash.
                many.by_name.find(many.by_name.hash_of_prefix(prefix), |place| {
                    found.extend(many.places.get(place).filter(|(field, _)| is_of_member(field)));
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
        let Form::Many(many) = &mut self.0 else { return false };
        many.orders.free_step() || many.list.free_step() || many.places.free_step()
    }

    /// Returns the name and cell at `place`. In a small key, `place` is an index into the sorted vector.
    #[inline]
    pub(super) fn at_place(&self, place: u32) -> Option<(&[u8], &Cell)> {
        match &self.0 {
            Form::Few(few) => few.get(place as usize).map(borrowed),
            Form::Many(many) => many.places.get(place),
        }
    }

    /// Returns a sort order of a large key's live cells, building it if needed. Returns `None` for a small key.
    pub(super) fn order(&self, by: Order) -> Option<&SortedNames> {
        match &self.0 {
            Form::Few(_) => None,
            Form::Many(many) => Some(many.orders.get(by, self.iter_with_places())),
        }
    }

    /// Whether a read can use this order without building it first. `elements` is the number of live list elements.
    pub(super) fn has_order(&self, by: Order, elements: usize) -> bool {
        let Form::Many(many) = &self.0 else { return true };
        // `Order::List` is the order of list elements. If none is a tombstone, `list` already has that order.
        (by == Order::List && many.list.len() == elements) || many.orders.has(by)
    }

    /// Iterates in order over the live list elements. The caller passes their number as `live_count`. If it equals the
    /// number of stored elements, there are no tombstones to skip, and no further order has to be built. Returns `None`
    /// for a small key that also has tombstones or other cells.
    pub(super) fn elements(&self, live_count: usize) -> Option<Range<'_>> {
        let (order, places) = match &self.0 {
            Form::Few(few) => return (few.len() == live_count).then(|| Range::Few(few.iter())),
            Form::Many(many) if many.list.len() == live_count => (&many.list, &many.places),
            Form::Many(many) => {
                (many.orders.get(Order::List, self.iter_with_places()), &many.places)
            }
        };
        Some(Range::Many(order.range(Bound::Unbounded, Bound::Unbounded), places))
    }

    /// Inserts a cell under a new name. Returns true if that has made the key large, so that all its cells have new
    /// places.
    ///
    /// `hasher` protects large keys against hash flooding. `may_pack` says that the key still fits into a *packed
    /// record*, the compact encoding in `record`. Only the sorted vector can be packed, so the key then keeps that form
    /// even above `FEW_MAX`.
    pub(super) fn insert(
        &mut self,
        field: Field,
        cell: Cell,
        hasher: &FixedState,
        may_pack: bool,
    ) -> bool {
        match &mut self.0 {
            Form::Few(few) => {
                let index = search(few, &field).unwrap_or_else(|index| index);
                // Grow by a quarter instead of doubling, to waste little memory in each of many small keys.
                if few.len() == few.capacity() {
                    few.reserve_exact(1 + few.len() / 4);
                }
                few.insert(index, (field, cell));
                let is_large = few.len() > FEW_MAX && !may_pack;
                if is_large {
                    let few = std::mem::take(few);
                    self.0 = Form::Many(Box::new(Many::of(few, hasher.clone())));
                }
                is_large
            }
            Form::Many(many) => {
                many.insert(&field, cell);
                false
            }
        }
    }

    /// Replaces a cell by another version with the same name, and returns the old version.
    pub(super) fn replace(
        &mut self,
        CellPosition(place): CellPosition,
        cell: Cell,
    ) -> Option<Cell> {
        match &mut self.0 {
            Form::Few(few) => Some(std::mem::replace(&mut few.get_mut(place)?.1, cell)),
            Form::Many(many) => {
                let (field, stored) = many.places.get_mut(place as u32)?;
                many.orders.replace(field, stored, &cell, place as u32);
                many.watch_hash = many
                    .watch_hash
                    .wrapping_sub(stored.watch_hash())
                    .wrapping_add(cell.watch_hash());
                Some(std::mem::replace(stored, cell))
            }
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Cell> {
        match &mut self.0 {
            Form::Few(few) => Some(few.remove(search(few, name).ok()?).1),
            Form::Many(many) => many.remove(name),
        }
    }

    /// Keeps only the cells for which `keep` returns true. It is called once for each cell.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&[u8], &Cell) -> bool) {
        match &mut self.0 {
            Form::Few(few) => few.retain(|(field, cell)| keep(field, cell)),
            Form::Many(_) => {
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
            Form::Few(few) => {
                // Returns the indexes just before and just after a name. They are equal if no cell has the name.
                let around = |name: &[u8]| {
                    search(few, name)
                        .map_or_else(|index| (index, index), |index| (index, index + 1))
                };
                let from = match from {
                    Bound::Unbounded => 0,
                    Bound::Included(name) => around(name).0,
                    Bound::Excluded(name) => around(name).1,
                };
                let to = match to {
                    Bound::Unbounded => few.len(),
                    Bound::Included(name) => around(name).1,
                    Bound::Excluded(name) => around(name).0,
                };
                Range::Few(few.get(from..to).unwrap_or_default().iter())
            }
            Form::Many(many) => Range::Many(
                many.orders.get(Order::Name, self.iter_with_places()).range(from, to),
                &many.places,
            ),
        }
    }

    /// Frees memory after removals. A large key returns to the sorted-vector form if it has few cells left, or if
    /// `may_pack` says that it is small enough for a packed record.
    ///
    /// Returns true if the key stays large and its cells have new places, which the caller must write to the dot index.
    /// Returns false for a key that has become small, because a small key has no places.
    pub(super) fn compact(&mut self, may_pack: bool) -> bool {
        let cells = self.len();
        let Form::Many(many) = &mut self.0 else { return false };
        if cells <= FEW_MAX / 2 || may_pack {
            let mut few = many.take_all();
            few.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            self.0 = Form::Few(few);
            return false;
        }
        let is_sparse = cells * PLACES_PER_CELL_MAX < many.places.len();
        if is_sparse {
            let hasher = many.by_name.hasher.clone();
            **many = Many::of(many.take_all(), hasher);
        }
        is_sparse
    }
}

/// Returns the index of the name in a sorted vector, or else the index at which to insert it.
#[inline]
fn search(few: &[FieldAndCell], name: &[u8]) -> Result<usize, usize> {
    few.binary_search_by(|(field, _)| field.as_bytes().cmp(name))
}

#[inline]
fn borrowed((field, cell): &FieldAndCell) -> (&[u8], &Cell) {
    (field, cell)
}

impl Many {
    /// Builds a large key, with a new layout.
    fn of(cells: Vec<FieldAndCell>, hasher: FixedState) -> Self {
        let layout = LAYOUTS.fetch_add(1, Ordering::Relaxed);
        let (places, list) = (NamedPlaces::default(), SortedNames::default());
        let (by_name, orders) = (NameIndex::new(hasher), Orders::default());
        let mut many = Self { places, watch_hash: 0, layout, list, by_name, orders };
        cells.into_iter().for_each(|(field, cell)| many.insert(&field, cell));
        many
    }

    fn place(&self, name: &[u8]) -> Option<u32> {
        if !is_hashed(name) {
            return self.list.get(name);
        }
        let is_match = |place| self.places.get(place).is_some_and(|(field, _)| field == name);
        self.by_name.find(self.by_name.hash(name), is_match)
    }

    fn insert(&mut self, field: &Field, cell: Cell) {
        let place = self.places.next();
        if is_hashed(field) {
            self.by_name.insert(field, place, &self.places);
        } else {
            self.list.insert(field.clone(), place);
        }
        self.orders.insert(field, &cell, place);
        self.watch_hash = self.watch_hash.wrapping_add(cell.watch_hash());
        self.places.put(field, cell);
    }

    fn remove(&mut self, name: &[u8]) -> Option<Cell> {
        let place = self.place(name)?;
        if is_hashed(name) {
            self.by_name.remove(name, place);
        } else {
            self.list.remove(name);
        }
        let cell = self.places.take(place)?;
        self.orders.remove(name, &cell);
        self.watch_hash = self.watch_hash.wrapping_sub(cell.watch_hash());
        Some(cell)
    }

    /// Removes and returns all cells. List elements come in order, which makes them cheap to insert again.
    fn take_all(&mut self) -> Vec<FieldAndCell> {
        let (list, count) = (std::mem::take(&mut self.list), self.places.len() as u32);
        // Visit the list's places first, and then all places. The list's are vacant by then, so no cell is taken twice.
        let places = list.range(Bound::Unbounded, Bound::Unbounded).chain(0..count);
        places
            .filter_map(|place| {
                Some((Field::new(self.places.get(place)?.0), self.places.take(place)?))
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
    Few(std::slice::Iter<'a, FieldAndCell>),
    /// The places in the order of the names, and the cells that they refer to.
    Many(names::Range<'a>, &'a NamedPlaces),
}

impl Default for Range<'_> {
    fn default() -> Self {
        Self::Few([].iter())
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = (&'a [u8], &'a Cell);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(few) => few.next().map(borrowed),
            Self::Many(names, places) => places.get(names.next()?),
        }
    }

    fn nth(&mut self, number: usize) -> Option<Self::Item> {
        match self {
            Self::Few(few) => few.nth(number).map(borrowed),
            Self::Many(names, places) => places.get(names.nth(number)?),
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(few) => few.next_back().map(borrowed),
            Self::Many(names, places) => places.get(names.next_back()?),
        }
    }

    fn nth_back(&mut self, number: usize) -> Option<Self::Item> {
        match self {
            Self::Few(few) => few.nth_back(number).map(borrowed),
            Self::Many(names, places) => places.get(names.nth_back(number)?),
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
                    self.places.insert(dot, position.place());
                    self.cells.replace(position, new).unwrap();
                }
                None => {
                    self.places.insert(dot, self.cells.next_place());
                    if self.cells.insert(field.clone(), new, &FixedState::with_seed(7), false) {
                        self.reindex();
                    }
                }
            }
        }

        fn reindex(&mut self) {
            self.places.extend(self.cells.places().map(|(place, cell)| (cell.dot(), place)));
        }

        fn compact(&mut self) {
            if self.cells.compact(false) {
                self.reindex();
            }
        }

        fn find(&self, dot: Dot) -> Option<&[u8]> {
            let place = self.places.get(&dot).copied().unwrap_or_default();
            self.cells.find(dot, place).map(|(field, _)| field)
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
                let elements = cells.elements(model.len()).filter(|_| role == b'l');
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

    /// A large key frees its places once most of its cells are removed.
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
        let Form::Many(many) = &cells.0 else { panic!("ten are many here") };
        assert!(many.places.len() <= 10 * PLACES_PER_CELL_MAX, "{}", many.places.len());
        let left: Vec<u64> = cells
            .range(Bound::Unbounded, Bound::Unbounded)
            .map(|(_, cell)| cell.dot().seq)
            .collect();
        assert_eq!(left, (991..=1_000).collect::<Vec<_>>());
    }
}
