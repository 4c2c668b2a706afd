//! The visible value of a key: its cells interpreted as one Redis value.
//!
//! The value depends on the *live* cells, those with a value, and on the time. It never depends on tombstones, so
//! collecting a tombstone changes nothing. If concurrent writes have left live cells of several types, the type of the
//! cell with the greatest stamp is visible, and the others stay hidden.
//!
//! The *whole-key cell*, whose field is empty, stores a string. The other values consist of *elements*, which are cells
//! with a field. An element's `Role` gives its type, and `model::role` describes the encodings.
//!
//! - A counter is an optional *base* string plus one *count* for each origin that has incremented it.
//! - A set member has one *add* for each origin that added it.
//! - A key's TTL is the longest of its *deadline* cells.
//!
//! `Kind::Text` is a string or a counter, and `Kind::Other` a stream. A `View` is all cells of a key, which the store
//! keeps either *packed* into one byte string, or unpacked.

use std::borrow::Cow;
use std::ops::Bound;

use either::Either::{Left, Right};

use super::footprint;
use super::ordered::Ordered;
use super::orders::Order;
use super::record::PackedCell;
use super::version::Cell;
use super::view::{CellView, View};
use crate::protocol::model::cell::Field;
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{Count, ListPosition, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::{number, role};

/// The Redis type of a key.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize,
)]
pub enum Kind {
    /// A string, or a counter that peers increment.
    Text,
    /// A hash.
    Hash,
    /// A set.
    Set,
    /// A list.
    List,
    /// A sorted set.
    Sorted,
    /// A stream.
    Other,
}

pub(super) const KINDS: [Kind; 6] =
    [Kind::Text, Kind::Hash, Kind::Set, Kind::List, Kind::Sorted, Kind::Other];

impl Kind {
    /// Returns the name that Redis' `TYPE` uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Text => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::Sorted => "zset",
            Self::Other => "stream",
        }
    }

    /// Returns the role of this type's elements. For `Text`, those are a counter's counts.
    pub(super) fn role(self) -> Role {
        match self {
            Self::Text => Role::Count,
            Self::Hash => Role::Hash,
            Self::Set => Role::Set,
            Self::List => Role::List,
            Self::Sorted => Role::Sorted,
            Self::Other => Role::Other,
        }
    }
}

/// The result of reading a key as a string, at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Text<'a> {
    /// The key does not exist.
    Nothing,
    /// The key holds this string.
    Is(&'a [u8]),
    /// The key holds a value of another type.
    Another,
}

impl<'a> Text<'a> {
    /// Returns the string, or `None` if the key is missing or has another type.
    #[inline]
    pub(crate) fn string(self) -> Option<&'a [u8]> {
        if let Self::Is(string) = self { Some(string) } else { None }
    }
}

/// One key as a command sees it at the time of its execution.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct VisibleKey<'a> {
    /// The key's cells, if the key is visible. Commands never see expired cells.
    view: Option<&'a View<'a>>,
    kind: Option<Kind>,
    /// The key's remaining cells, if it is not visible because it has expired or has no value.
    invisible: Option<&'a View<'a>>,
}

impl View<'_> {
    /// Returns the type that is visible at `now`, if any.
    pub(super) fn kind(&self, now: WallTime) -> Option<Kind> {
        use Kind::Text;
        let has_string = self.string().is_some();
        if self.deadline().is_some_and(|deadline| deadline <= now.0) {
            return None;
        } else if self.live_element_count() == 0 {
            return has_string.then_some(Text);
        }
        let has_live_cells =
            |kind: &Kind| self.live_count(kind.role()) > 0 || *kind == Text && has_string;
        let mut live_kinds = KINDS.into_iter().filter(has_live_cells);
        // A packed key never has several types.
        match live_kinds.next() {
            only_kind if matches!(self, Self::Packed(_)) || live_kinds.next().is_none() => {
                only_kind
            }
            _ => KINDS
                .into_iter()
                .filter(has_live_cells)
                .max_by_key(|kind| self.greatest_stamp(*kind)),
        }
    }

    /// Returns the greatest stamp among the live cells of a type.
    fn greatest_stamp(&self, kind: Kind) -> Option<Stamp> {
        let stamps = self.cells().filter(CellView::is_live).filter_map(|cell| match cell.field() {
            field if field.is_whole_key() => (kind == Kind::Text).then(|| cell.stamp()),
            field if Role::of(&field) != kind.role() => None,
            // A fold rewrites the counts that it merges under a higher stamp. That must not change which type is
            // visible, so use the stamp of the last increment by a client.
            _ if kind == Kind::Text => {
                Some(role::last_increment_stamp(&cell.unpack().content, cell.stamp()))
            }
            _ => Some(cell.stamp()),
        });
        stamps.max()
    }
}

impl<'a> VisibleKey<'a> {
    #[inline]
    pub(super) fn of(view: Option<&'a View<'a>>, now: WallTime) -> Self {
        let kind = view.and_then(|entry| entry.kind(now));
        let (view, invisible) = if kind.is_some() { (view, None) } else { (None, view) };
        Self { view, kind, invisible }
    }

    /// Calls `read` with the key's value as a string.
    #[inline]
    pub(super) fn read_text<T>(&self, read: impl FnOnce(Text<'_>) -> T) -> T {
        read(match (self.kind, &self.text()) {
            (Some(Kind::Text), Some(text)) => Text::Is(text),
            (None | Some(Kind::Text), _) => Text::Nothing,
            (Some(_), _) => Text::Another,
        })
    }

    /// Returns the key's type, or `None` if the key does not exist.
    pub(in crate::protocol) fn kind(&self) -> Option<Kind> {
        self.kind
    }

    /// Returns the deadline of a key that is not visible. Either the deadline has passed, or the key has no value.
    pub(in crate::protocol) fn invisible_deadline(&self) -> Option<WallTime> {
        self.invisible?.deadline().map(WallTime)
    }

    /// Returns the time to record in the *end marker* when a write recreates this expired key.
    ///
    /// An end marker is a cell that says that the key expired at that time. It must supersede the key's old cells, but
    /// not the writes of other nodes that recreate the key concurrently. To tell them apart, each cell records the
    /// latest expiry of this key that its writer knew of (`expired_until`). A marker supersedes only the cells whose
    /// `expired_until` is below the marker's time, because their writers did not know of this expiry.
    ///
    /// Normally the marker's time is the key's deadline, say 100. But if a writer's clock was ahead, an old cell may
    /// have an `expired_until` of 100 or more, say 120, and would survive that marker. So the marker's time is raised
    /// just above the greatest `expired_until`, here to 121. Tombstones are ignored in this, because replicas collect
    /// them at different times.
    pub(in crate::protocol) fn end_marker_time(&self) -> WallTime {
        let cells = self.invisible.into_iter().flat_map(View::cells).filter(CellView::is_live);
        let known_expiries = cells.map(|cell| {
            let (seen, _) = cell.causal_context();
            seen.expired_until()
        });
        let latest_known = known_expiries.max().filter(|known| known.0 > 0);
        let after_known = latest_known.map(|known| WallTime(known.0.saturating_add(1)));
        after_known.max(self.invisible_deadline()).unwrap_or_default()
    }

    /// Returns the hash that `WATCH` compares, or 0 if the key is not visible. It changes whenever the visible cells
    /// do.
    pub(in crate::protocol) fn watch_hash(&self) -> u64 {
        let Some(entry) = self.view else { return 0 };
        let add = |sum: u64, cell: CellView<'_>| sum.wrapping_add(cell.as_cell_ref().watch_hash());
        match entry.fields() {
            Some(fields) => entry.whole_key_cell().into_iter().fold(fields.cells.watch_hash(), add),
            None => entry.cells().fold(0, add),
        }
    }

    /// Returns the `OBJECT ENCODING` that Redis would report for this value, with its default size limits.
    pub(in crate::protocol) fn encoding(&self) -> &'static str {
        const EMBSTR_BYTES_MAX: usize = 44;
        const LISTPACK_VALUE_BYTES_MAX: usize = 64;
        const HASH_LISTPACK_ENTRIES_MAX: usize = 512;
        const ZSET_LISTPACK_ENTRIES_MAX: usize = 128;
        const INTSET_ENTRIES_MAX: usize = 512;
        let fits_listpack = |kind, count_max| {
            let is_short = |(name, value): (&[u8], &[u8])| {
                name.len().max(value.len()) <= LISTPACK_VALUE_BYTES_MAX
            };
            self.live_count(kind) <= count_max && self.names_and_values(kind).all(is_short)
        };
        let is_integer = |text: &[u8]| number::integer(text).is_some();
        match self.kind {
            Some(Kind::Text) => match self.text() {
                Some(text) if is_integer(&text) => "int",
                Some(text) if text.len() <= EMBSTR_BYTES_MAX => "embstr",
                _ => "raw",
            },
            Some(Kind::Hash) if fits_listpack(Kind::Hash, HASH_LISTPACK_ENTRIES_MAX) => "listpack",
            Some(Kind::Set)
                if self.set_size() <= INTSET_ENTRIES_MAX && self.members().all(is_integer) =>
            {
                "intset"
            }
            Some(Kind::Hash | Kind::Set) => "hashtable",
            Some(Kind::List) => "quicklist",
            Some(Kind::Sorted) if fits_listpack(Kind::Sorted, ZSET_LISTPACK_ENTRIES_MAX) => {
                "listpack"
            }
            Some(Kind::Sorted) => "skiplist",
            Some(Kind::Other) => "stream",
            None => "unknown",
        }
    }

    /// About how many bytes the key takes at this replica.
    pub(in crate::protocol) fn footprint(&self) -> usize {
        self.view.map_or(0, footprint::key_bytes)
    }

    /// Returns an upper bound for the size of the live cells, which `MEMORY USAGE` reports to scripts and transactions
    /// in strong mode. A script may write that number into a key, so voters of all releases must compute the same one.
    /// It therefore allows a fixed overhead per cell, and does not use `footprint`, which differs between replicas.
    pub(in crate::protocol) fn portable_memory_usage(&self) -> usize {
        const CELL_BYTES_EXTRA: usize = 216;
        let cells = self.view.into_iter().flat_map(View::cells);
        cells.filter_map(|cell| Some(CELL_BYTES_EXTRA + cell.content_bytes()?)).sum()
    }

    /// Returns the fields and values that `origin` must write to copy this key.
    pub(in crate::protocol) fn cells_for_copy(&self, origin: Origin) -> Vec<(Field, Vec<u8>)> {
        let Some(kind) = self.kind else { return Vec::new() };
        match kind {
            Kind::Text => {
                let text = self.text().unwrap_or_default().into_owned();
                vec![(Field::whole_key(), text)]
            }
            Kind::Set => {
                let members = self.members();
                members.map(|member| (role::set_field(member, origin), Vec::new())).collect()
            }
            Kind::Hash | Kind::List | Kind::Sorted | Kind::Other => {
                let cells = self.view.into_iter().flat_map(|entry| entry.elements(kind.role()));
                cells.filter_map(|cell| Some((cell.field(), cell.value()?.to_vec()))).collect()
            }
        }
    }

    /// Returns when the key expires, in milliseconds since 1970.
    pub(in crate::protocol) fn deadline(&self) -> Option<u64> {
        self.view?.deadline()
    }

    /// Returns the value and stamp of the deadline cell that decides when the key expires.
    pub(in crate::protocol) fn deadline_cell(&self) -> Option<(&'a [u8], Stamp)> {
        let cell = self.view?.visible_deadline_cell()?;
        Some((cell.value()?, cell.stamp()))
    }

    /// Iterates over the field, dot and deadline of each live deadline cell, also of a key that is not visible.
    #[inline]
    pub(in crate::protocol) fn all_deadlines(
        &self,
    ) -> impl Iterator<Item = (Field, Dot, Option<u64>)> + use<'a> {
        let cells = self.view.or(self.invisible).into_iter().flat_map(View::deadline_cells);
        cells.filter_map(|it| Some((it.field(), it.dot(), role::deadline(it.value()?))))
    }

    /// Returns the string or, for a counter, the total of the base string and all counts.
    pub(in crate::protocol) fn text(&self) -> Option<Cow<'a, [u8]>> {
        match self.counter_total() {
            Some(total) => Some(Cow::Owned(number::clamp_counter(total).to_string().into_bytes())),
            None => self.view?.string().map(Cow::Borrowed),
        }
    }

    /// Returns the total of the base string and all counts, or `None` if there are no counts. Concurrent increments may
    /// take it beyond the range that clients see.
    pub(in crate::protocol) fn counter_total(&self) -> Option<i128> {
        let entry = self.view.filter(|it| it.live_count(Role::Count) > 0)?;
        // If a concurrent write has set a non-numeric string, only the counts are visible.
        let base = entry.string().and_then(number::integer).unwrap_or(0);
        let counts = entry.elements(Role::Count).filter_map(|cell| cell.value());
        Some(
            counts.map(|value| i128::from(role::count_total(value))).sum::<i128>()
                + i128::from(base),
        )
    }

    /// Returns an origin's count, as the basis of its next version.
    pub(in crate::protocol) fn count_of_origin(&self, origin: Origin) -> Option<Count> {
        let (value, stamp) = self.cell(&role::count_field_bytes(origin))?;
        Some(Count::continuing(value, stamp))
    }

    /// The value of the live cell with this field, in a key of any type: for example a hash field's value, the bytes of
    /// a score, or a part of a stream.
    pub(in crate::protocol) fn value(&self, field: &[u8]) -> Option<&'a [u8]> {
        self.view?.cell(field)?.value()
    }

    /// The value and stamp of a visible cell, which may be the whole key's.
    pub(in crate::protocol) fn cell(&self, field: &[u8]) -> Option<(&'a [u8], Stamp)> {
        let cell = self.view?.cell(field)?.as_cell_ref();
        Some((cell.value?, cell.stamp))
    }

    /// The dot of a visible cell.
    pub(in crate::protocol) fn dot(&self, field: &[u8]) -> Option<Dot> {
        self.view?.cell(field).filter(CellView::is_live).map(|cell| cell.dot())
    }

    /// Returns the dot of the orphan from which the visible cell at `field` was copied, if any.
    ///
    /// In strong mode, an orphan is applied by writing its value again through the log, under a new dot. The new cell
    /// lists the orphan's dot as the only one in its causal context. Every other value that the log writes has an empty
    /// context.
    pub(in crate::protocol) fn source_orphan(&self, field: &[u8]) -> Option<Dot> {
        let is_logged = |cell: &CellView<'_>| cell.is_live() && cell.stamp().epoch.is_strong();
        let (seen, _) = self.view?.cell(field).filter(is_logged)?.causal_context();
        seen.iter().next()
    }

    /// Whether the counter already includes the increment with this dot. That is so if the count of the dot's origin
    /// was written by that increment or a later one, or by a writer that had seen one of those.
    pub(in crate::protocol) fn has_counted(&self, dot: Dot) -> bool {
        let count = self.view.and_then(|entry| entry.cell(&role::count_field(dot.origin)));
        count.is_some_and(|cell| {
            cell.is_live() && cell.unpack().latest_seq_of(dot.origin) >= dot.seq
        })
    }

    /// All live cells of a visible key, including its deadline and values that another type hides. Their order differs
    /// between replicas.
    pub(in crate::protocol) fn cells(
        &self,
    ) -> impl Iterator<Item = (Field, &'a [u8], Stamp)> + use<'a> {
        let cells = self.view.into_iter().flat_map(View::cells);
        cells.filter_map(|cell| Some((cell.field(), cell.value()?, cell.stamp())))
    }

    /// Whether the cell with this field has a value.
    pub(in crate::protocol) fn has_field(&self, field: &[u8]) -> bool {
        self.value(field).is_some()
    }

    /// Returns the number of hash fields, list elements or sorted-set members. For a set it counts cells, and a member
    /// has one for each origin that added it.
    pub(in crate::protocol) fn live_count(&self, kind: Kind) -> usize {
        self.view.map_or(0, |entry| entry.live_count(kind.role()))
    }

    /// The names and values of a hash, set or sorted set, in the order of the names. A set member appears once for each
    /// add.
    pub(in crate::protocol) fn names_and_values(
        &self,
        kind: Kind,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.view
            .map_or(Right(std::iter::empty()), |entry| Left(entry.names_and_values(kind.role())))
    }

    /// The members of a set, each once.
    pub(in crate::protocol) fn members(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        // The adds of one member are adjacent, so skip repetitions.
        let mut last = None;
        let members = self.names_and_values(Kind::Set).map(|(member, _)| member);
        members.filter(move |member| last.replace(*member) != Some(*member))
    }

    /// How many members a set has.
    pub(in crate::protocol) fn set_size(&self) -> usize {
        self.view.map_or(0, View::member_count)
    }

    /// The fields and dots of a set member's live adds. The member is given by the [prefix](role::set_prefix) that the
    /// fields of all its adds have in common.
    pub(in crate::protocol) fn add_dots(
        &self,
        prefix: &[u8],
    ) -> impl Iterator<Item = (Field, Dot)> {
        self.live_adds(prefix).map(|cell| (cell.field(), cell.dot()))
    }

    /// Whether the set member with this prefix has a live add.
    pub(in crate::protocol) fn has_member(&self, prefix: &[u8]) -> bool {
        self.live_adds(prefix).next().is_some()
    }

    #[inline]
    fn live_adds(&self, prefix: &[u8]) -> impl Iterator<Item = CellView<'a>> {
        match self.view {
            Some(View::Packed(record)) => {
                Left(record.live_adds(role::member_of_prefix(prefix)).map(CellView::Packed))
            }
            entry => {
                let cells =
                    entry.and_then(View::fields).into_iter().flat_map(|it| it.live_adds(prefix));
                Right(cells.map(|(field, cell)| CellView::Unpacked(field, cell)))
            }
        }
    }

    /// Returns the members of a key of type `kind` in the order `by`, or `None` if the key has another type. Any hash,
    /// set or sorted set can be ordered by the hashes of its members' names, and a sorted set also by score.
    pub(in crate::protocol) fn ordered(&self, kind: Kind, by: Order) -> Option<Ordered<'a>> {
        Some(Ordered::new(self.view.filter(|_| self.kind == Some(kind))?, by, kind.role()))
    }

    /// The fields and values of a stream's cells, for the fields from `from` to `to`, inclusive.
    pub(in crate::protocol) fn stream_range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        if let Some(View::Packed(record)) = self.view {
            return Left(record.stream_range(from, to).filter_map(|it| Some((it.stem, it.value?))));
        }
        let fields = self.view.and_then(View::fields).filter(|_| from <= to);
        let cells = fields.map(|it| it.cells.range(Bound::Included(from), Bound::Included(to)));
        Right(
            cells
                .unwrap_or_default()
                .filter_map(|(field, cell)| Some((field, cell.content.value()?))),
        )
    }

    /// Whether the key holds a string, or elements of another type than `kind`, even hidden ones.
    pub(in crate::protocol) fn has_other_type_than(&self, kind: Kind) -> bool {
        self.view.is_some_and(|it| {
            it.string().is_some() || it.live_element_count() > it.live_count(kind.role())
        })
    }

    /// Whether the key holds a part of a stream that was written after `stamp`.
    pub(in crate::protocol) fn has_stream_after(&self, stamp: Stamp) -> bool {
        self.live_count(Kind::Other) > 0
            && self.view.and_then(|it| it.greatest_stamp(Kind::Other)) > Some(stamp)
    }

    /// Iterates over a list's elements in order, without the elements of other types. Skipping from either end is
    /// cheap.
    pub(in crate::protocol) fn list_elements(
        &self,
    ) -> impl DoubleEndedIterator<Item = (ListPosition, &'a [u8])> + use<'a> {
        if let Some(View::Packed(record)) = self.view {
            let element = |it: PackedCell<'a>| {
                (it.split_field().list_position(), it.value.unwrap_or_default())
            };
            return Left(Left(SkippingMap(record.iter_live(Role::List), element)));
        }
        let fields = self.view.and_then(View::fields);
        // `Ok` iterates over exactly the live elements, and can skip cheaply. That is not possible for a small key that
        // also has tombstones or other cells. `Err` then has all its cells, which are filtered one by one.
        let elements = fields.map(|fields| {
            fields.cells.list_elements(fields.live_count(Role::List)).ok_or(&fields.cells)
        });
        match elements.transpose() {
            Ok(live) => Left(Right(SkippingMap(live.unwrap_or_default(), |cell| {
                decode_element(cell).expect("these are live elements")
            }))),
            Err(all_cells) => Right(
                all_cells.range(Bound::Unbounded, Bound::Unbounded).filter_map(decode_element),
            ),
        }
    }
}

/// Like [`Iterator::map`], but `nth` and `nth_back` do not call the function for the items that they skip.
struct SkippingMap<I, F>(I, F);

/// Returns a cell's position and value, if it is a live list element.
fn decode_element<'a>((field, cell): (&'a [u8], &'a Cell)) -> Option<(ListPosition, &'a [u8])> {
    let value = cell.content.value()?;
    let is_element = Role::of(field) == Role::List;
    Some((role::list_position(field).filter(|_| is_element)?, value))
}

impl<T, I: Iterator, F: Fn(I::Item) -> T> Iterator for SkippingMap<I, F> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.0.next().map(&self.1)
    }

    fn nth(&mut self, number: usize) -> Option<T> {
        self.0.nth(number).map(&self.1)
    }
}

impl<T, I: DoubleEndedIterator, F: Fn(I::Item) -> T> DoubleEndedIterator for SkippingMap<I, F> {
    fn next_back(&mut self) -> Option<T> {
        self.0.next_back().map(&self.1)
    }

    fn nth_back(&mut self, number: usize) -> Option<T> {
        self.0.nth_back(number).map(&self.1)
    }
}
