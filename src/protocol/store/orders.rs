//! Cached sort orders over the live cells of a large key: fields by name, list elements by position, sorted-set members
//! by score, and scanned members by hash.
//!
//! Two kinds of reads would be slow without them. Tombstones remain until every member of the cluster has received
//! them, so pops from a list would have to skip more and more of them. And sorting all members to get the first ten, or
//! hashing all for the next page of a scan, takes milliseconds at 50,000 members. So a large key builds each order on
//! the first read that needs it, and maintains it from then on.
//!
//! An order maps each cell's sort key to its *cell index*, which says where the key stores it.
//!
//! Invariant: an order depends only on the live values, and not on cell indexes or on the order in which cells arrived.
//! Commands that choose random members rely on that, because all replicas must choose the same ones from the same seed.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use twox_hash::XxHash3_64;

use super::names::SortedNames;

use super::version::Cell;
use crate::protocol::model::cell::Field;
use crate::protocol::model::role;
use crate::protocol::model::role::Role;

/// The criterion by which cells are sorted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::protocol) enum Order {
    /// List elements, by their position in the list.
    List,
    /// Members of a sorted set, by their scores, and those of one score by name.
    Score,
    /// Fields of a hash and members of sets, by the hashes of their names.
    Hash,
    /// One of [`SLICES`] consecutive ranges of the order by hash. A scan of a very large key sorts each slice only when
    /// it reaches it.
    Slice(u8),
    /// All live cells except list elements, by name. It also includes the *end markers*, the cells that record the
    /// key's past expiries, although they have no value.
    Name,
}

/// The orders other than slices, in the order of `Orders::unsliced`.
const UNSLICED_ORDERS: [Order; 4] = [Order::List, Order::Score, Order::Hash, Order::Name];

/// Into how many slices the order by hash is divided.
const SLICES: u8 = 64;

/// From this many cells on, a scan uses slices, because sorting all cells would block other clients for over 20 ms.
const SLICED_MIN: usize = if cfg!(test) { 100 } else { 65_536 };

/// The width of `scan_hash`.
const HASH_BITS: u32 = 53;

impl Order {
    /// Returns the orders that a scan visits from `cursor` on, for a page of `count` members in a key of `cells` cells.
    pub(in crate::protocol) fn of_scan(
        cells: usize,
        count: usize,
        cursor: u64,
    ) -> impl Iterator<Item = Self> {
        // Each slice costs a pass over all cells, so the whole order is cheaper for a page of an eighth of the key or
        // more.
        let is_sliced = cells >= SLICED_MIN && count < cells / 8;
        let slices = (slice_of(cursor)..SLICES).take_while(move |_| is_sliced).map(Self::Slice);
        (!is_sliced).then_some(Self::Hash).into_iter().chain(slices)
    }
}

/// Returns the slice of a hash: its top bits. A cursor beyond all hashes gives `SLICES`.
fn slice_of(hash: u64) -> u8 {
    (hash >> (HASH_BITS - SLICES.ilog2())).min(SLICES.into()) as u8
}

/// An order is dropped if the key changes too often without a read of that order. The limit is this many changes, plus
/// the number of cells that rebuilding the order would visit.
const UNREAD_CHANGES_MAX: usize = 4_096;

/// A built order, with the number of cell changes since it was last read.
struct CachedOrder {
    names: SortedNames,
    changes_since_read: AtomicUsize,
    /// How many cells were visited to build it, tombstones included.
    cells_visited: usize,
}

/// The cached orders of a large key. A clone starts empty.
#[derive(Default)]
pub(super) struct Orders {
    unsliced: [OnceLock<CachedOrder>; UNSLICED_ORDERS.len()],
    slices: OnceLock<Box<[OnceLock<CachedOrder>]>>,
}

impl Clone for Orders {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Orders {
    /// Returns the order `by`. If it is not cached, builds it from `cells`, which yields (cell index, field, cell).
    pub(super) fn get<'a>(
        &self,
        by: Order,
        cells: impl Iterator<Item = (u32, &'a [u8], &'a Cell)>,
    ) -> &SortedNames {
        let build = || {
            let mut cells_visited = 0;
            let names = build(by, cells.inspect(|_| cells_visited += 1));
            CachedOrder { names, changes_since_read: AtomicUsize::new(0), cells_visited }
        };
        let order = match by {
            Order::Slice(slice) => {
                let slices =
                    self.slices.get_or_init(|| (0..SLICES).map(|_| OnceLock::new()).collect());
                &slices[usize::from(slice)]
            }
            _ => &self.unsliced[UNSLICED_ORDERS.iter().take_while(|order| **order != by).count()],
        };
        let cached = order.get_or_init(build);
        cached.changes_since_read.store(0, Relaxed);
        &cached.names
    }

    /// Whether the order `by` is cached. It is always false for a slice.
    pub(super) fn has(&self, by: Order) -> bool {
        UNSLICED_ORDERS
            .iter()
            .zip(&self.unsliced)
            .any(|(it, order)| *it == by && order.get().is_some())
    }

    /// Iterates over the cached orders that may contain `field`, and counts a change in each. Drops orders that have
    /// gone unread for so long that maintaining them costs more than rebuilding them.
    #[inline]
    fn orders_to_update(
        &mut self,
        field: &[u8],
    ) -> impl Iterator<Item = (Order, &mut SortedNames)> {
        let slice = self.slices.get_mut().and_then(|all| {
            let number = slice_of(scan_hash_of_field(field)?);
            Some((Order::Slice(number), &mut all[usize::from(number)]))
        });
        UNSLICED_ORDERS.into_iter().zip(&mut self.unsliced).chain(slice).filter_map(
            |(by, order)| {
                let cached = order.get_mut()?;
                let changes_since_read = cached.changes_since_read.get_mut();
                // A slice is updated for only one in `SLICES` changes of the key, so count each of those that many
                // times.
                *changes_since_read +=
                    if matches!(by, Order::Slice(_)) { SLICES.into() } else { 1 };
                if *changes_since_read
                    > cached.names.len().max(cached.cells_visited) + UNREAD_CHANGES_MAX
                {
                    order.take();
                }
                Some((by, &mut order.get_mut()?.names))
            },
        )
    }

    /// Frees part of one order, as one step of an incremental drop. Returns false if nothing was left.
    pub(super) fn free_some(&mut self) -> bool {
        self.unsliced
            .iter_mut()
            .chain(self.slices.get_mut().into_iter().flatten())
            .filter_map(OnceLock::get_mut)
            .any(|cached| cached.names.free_last_leaf())
    }

    pub(super) fn insert(&mut self, field: &[u8], cell: &Cell, cell_index: u32) {
        for (by, order) in self.orders_to_update(field) {
            if let Some(sort_key) = sort_key(by, field, cell) {
                order.insert(sort_key, cell_index);
            }
        }
    }

    pub(super) fn remove(&mut self, field: &[u8], cell: &Cell) {
        for (by, order) in self.orders_to_update(field) {
            if let Some(sort_key) = sort_key(by, field, cell) {
                order.remove(sort_key.as_bytes());
            }
        }
    }

    /// Updates the orders after `new` has replaced `old` at `field`.
    pub(super) fn replace(&mut self, field: &[u8], old: &Cell, new: &Cell, cell_index: u32) {
        for (by, order) in self.orders_to_update(field) {
            // Only the order by score depends on a live cell's value.
            let same_liveness = old.is_live() == new.is_live();
            if same_liveness && (by != Order::Score || old.content == new.content) {
                continue;
            }
            if let Some(old) = sort_key(by, field, old) {
                order.remove(old.as_bytes());
            }
            if let Some(new) = sort_key(by, field, new) {
                order.insert(new, cell_index);
            }
        }
    }
}

/// Builds the order `by` from these cells.
fn build<'a>(by: Order, cells: impl Iterator<Item = (u32, &'a [u8], &'a Cell)>) -> SortedNames {
    let entries = cells
        .filter_map(|(cell_index, field, cell)| Some((sort_key(by, field, cell)?, cell_index)));
    let mut entries: Vec<(Field, u32)> = entries.collect();
    entries.sort_unstable_by(|one, other| one.0.as_bytes().cmp(other.0.as_bytes()));
    let mut order = SortedNames::default();
    entries.into_iter().for_each(|(sort_key, cell_index)| order.insert(sort_key, cell_index));
    order
}

/// Returns a cell's sort key in the order `by`, or `None` if that order excludes the cell.
fn sort_key(by: Order, field: &[u8], cell: &Cell) -> Option<Field> {
    let role = Role::of(field);
    if by == Order::Name {
        let is_included = role == Role::EndMarker || (cell.is_live() && role != Role::List);
        return is_included.then(|| Field::new(field));
    }
    let value = cell.content.value()?;
    match (by, role) {
        (Order::List, Role::List) => Some(Field::new(field)),
        (Order::Score, Role::Sorted) => {
            Some(Field::new(&ScoreEdge::At(role::name(field)).sort_key(role::score(value))))
        }
        (Order::Hash | Order::Slice(_), _) => {
            let is_included = |hash: &u64| by == Order::Hash || by == Order::Slice(slice_of(*hash));
            let hash = scan_hash_of_field(field).filter(is_included)?;
            Some(Field::new(&[&hash_sort_prefix(role, hash)[..], role::name(field)].concat()))
        }
        _ => None,
    }
}

/// Returns the scan hash of a field, or `None` for a cell that no scan returns.
fn scan_hash_of_field(field: &[u8]) -> Option<u64> {
    match Role::of(field) {
        Role::Set => Some(scan_hash(
            role::split_set_field(field).map_or_else(|| role::name(field), |(member, _)| member),
        )),
        Role::Hash | Role::Sorted => Some(scan_hash(role::name(field))),
        _ => None,
    }
}

/// Returns the hash that orders a scan. It serves as the cursor, and has 53 bits because some clients store cursors as
/// doubles.
pub(in crate::protocol) fn scan_hash(name: &[u8]) -> u64 {
    XxHash3_64::oneshot(name) >> (64 - HASH_BITS)
}

/// Returns the common prefix of the sort keys of cells with this role and hash: the role's first byte, and then the
/// hash.
pub(super) fn hash_sort_prefix(role: Role, hash: u64) -> [u8; 9] {
    let mut sort_key = [0; 9];
    let ([role_byte], _) = role.range();
    sort_key[0] = role_byte;
    sort_key[1..].copy_from_slice(&hash.to_be_bytes());
    sort_key
}

/// Returns an integer that sorts as the score does. The sign of zero is ignored.
#[inline]
pub(super) fn score_sort_number(score: f64) -> u64 {
    // Adding zero turns -0.0 into 0.0. Setting the sign bit puts positive scores above negative ones, and inverting a
    // negative score reverses its order.
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// A point among the members that have one score.
#[derive(Clone, Copy, Debug)]
pub(in crate::protocol) enum ScoreEdge<'a> {
    /// Before all of them.
    First,
    /// Just before the member with this name.
    At(&'a [u8]),
    /// Just after the member with this name.
    After(&'a [u8]),
    /// After all of them.
    Last,
}

impl ScoreEdge<'_> {
    /// Returns the sort key of this point in the order by score.
    pub(super) fn sort_key(self, score: f64) -> Vec<u8> {
        let bits = score_sort_number(score);
        match self {
            Self::First => bits.to_be_bytes().to_vec(),
            Self::At(name) => [&bits.to_be_bytes()[..], name].concat(),
            Self::After(name) => [&bits.to_be_bytes()[..], name, &[0]].concat(),
            Self::Last => bits.saturating_add(1).to_be_bytes().to_vec(),
        }
    }
}
