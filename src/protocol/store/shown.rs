//! What a key shows: its cells read as one value.
//!
//! It depends on the cells that have a value and on the time, never on tombstones, so a collected
//! tombstone changes nothing. Where cells of several kinds show, because they were written
//! concurrently, the kind of the cell with the greatest stamp counts, and the others stay hidden.

use std::borrow::Cow;
use std::ops::Bound;

use super::cells::Range;
use super::entry::Entry;
use super::entry::Fields;
use super::footprint;
use super::orders::{Order, Ordered};
use super::version::Cell;
use crate::protocol::model::cell::Field;
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{Place, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::{number, role};

/// What kind of value a key shows, in Redis' words.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize,
)]
pub enum Kind {
    /// A string, or a number that peers add to.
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

impl Kind {
    /// Redis' word for it.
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

/// What a key shows to whoever wants a string, all of it at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Text<'a> {
    /// Nothing.
    Nothing,
    /// A string.
    Is(&'a [u8]),
    /// A value of another kind.
    Another,
}

/// One key as a command sees it at its moment.
#[derive(Clone, Copy)]
pub(in crate::protocol) struct Shown<'a> {
    /// Its cells, unless it shows nothing: no command sees what has expired.
    entry: Option<&'a Entry>,
    kind: Option<Kind>,
    /// Its cells, if it shows nothing.
    left: Option<&'a Entry>,
}

impl Entry {
    /// Hands the string to `read`.
    #[inline]
    pub(super) fn text<T>(&self, now: WallTime, read: impl FnOnce(Text<'_>) -> T) -> T {
        if self.fields.is_none() {
            let whole = self.whole.as_ref().and_then(|cell| cell.content.value());
            return read(whole.map_or(Text::Nothing, Text::Is));
        }
        let shown = Shown::of(Some(self), now);
        match (shown.kind, shown.text()) {
            (Some(Kind::Text), Some(text)) => read(Text::Is(&text)),
            (None | Some(Kind::Text), _) => read(Text::Nothing),
            (Some(_), _) => read(Text::Another),
        }
    }

    /// When the key ends, in milliseconds since 1970.
    #[inline]
    pub(super) fn deadline(&self) -> Option<u64> {
        let fields = self.fields.as_ref()?;
        if fields.live(Role::Deadline) == 0 {
            return None;
        }
        let value = fields.cells().get(&role::DEADLINE_NAME[..])?.content.value()?;
        Some(role::deadline(value))
    }

    /// What it shows at `now`.
    pub(super) fn kind(&self, now: WallTime) -> Option<Kind> {
        let whole = self.whole.as_ref().is_some_and(Cell::shows);
        let Some(fields) = &self.fields else { return whole.then_some(Kind::Text) };
        if self.deadline().is_some_and(|deadline| deadline <= now.0) {
            return None;
        }
        let shows = |kind: &Kind| fields.live(kind.role()) > 0 || *kind == Kind::Text && whole;
        use Kind::{Hash, List, Other, Set, Sorted, Text};
        let kinds = [Text, Hash, Set, List, Sorted, Other];
        let mut shown = kinds.into_iter().filter(shows);
        match (shown.next(), shown.next()) {
            (one, None) => one,
            _ => {
                let kinds = kinds.into_iter().filter(shows);
                kinds.max_by_key(|kind| self.greatest(*kind))
            }
        }
    }

    /// The greatest stamp of the cells of a kind that show.
    fn greatest(&self, kind: Kind) -> Option<Stamp> {
        let whole = self.whole.iter().filter(|_| kind == Kind::Text);
        let fields = self.fields.iter().flat_map(|fields| fields.cells().unordered());
        let of_role = |it: &(&[u8], &Cell)| Role::of(it.0) == kind.role();
        let cells = fields.filter(of_role).map(|(_, cell)| cell);
        let stamps = cells.filter(|cell| cell.shows()).map(|cell| match kind {
            Kind::Text => role::counted_at(&cell.content, cell.stamp()),
            _ => cell.stamp(),
        });
        whole.filter(|cell| cell.shows()).map(Cell::stamp).chain(stamps).max()
    }

    /// The cells of a role that show, in the order of their names.
    fn live(&self, role: Role) -> impl DoubleEndedIterator<Item = (&[u8], &Cell)> {
        let (from, to) = role.range();
        let cells = self.fields.as_ref().filter(|fields| fields.live(role) > 0).map(|fields| {
            let elements = (role == Role::List).then(|| fields.cells().elements(fields.live(role)));
            let named =
                || fields.cells().range(Bound::Included(&from[..]), Bound::Excluded(&to[..]));
            elements.flatten().unwrap_or_else(named)
        });
        cells.unwrap_or_default().filter(|(_, cell)| cell.shows())
    }
}

impl<'a> Shown<'a> {
    #[inline]
    pub(in crate::protocol) fn of(entry: Option<&'a Entry>, now: WallTime) -> Self {
        let kind = entry.and_then(|entry| entry.kind(now));
        let (entry, left) = if kind.is_some() { (entry, None) } else { (None, entry) };
        Self { entry, kind, left }
    }

    /// What kind of value shows, if any.
    pub(in crate::protocol) fn kind(&self) -> Option<Kind> {
        self.kind
    }

    /// The deadline of what shows nothing: it has passed, or is all that is left.
    pub(in crate::protocol) fn left_deadline(&self) -> Option<WallTime> {
        self.left?.deadline().map(WallTime)
    }

    /// When what is left has ended, for whoever writes the key again: at its deadline, but after all that anybody knew
    /// who wrote it, whose clock may have been ahead. Tombstones do not count, as replicas collect them at different times.
    pub(in crate::protocol) fn end(&self) -> WallTime {
        let cells = self.left.into_iter().flat_map(Entry::cells).filter(|(_, cell)| cell.shows());
        let known = cells.map(|(_, cell)| cell.seen().ends()).max().filter(|known| known.0 > 0);
        let after = known.map(|known| WallTime(known.0.saturating_add(1)));
        after.max(self.left_deadline()).unwrap_or_default()
    }

    /// Names what shows: other cells, another number.
    pub(in crate::protocol) fn version(&self) -> u64 {
        let Some(entry) = self.entry else { return 0 };
        let fields = entry.fields.as_ref().map_or(0, |fields| fields.cells().version());
        fields.wrapping_add(entry.whole.as_ref().map_or(0, Cell::version))
    }

    /// Redis' word for how a value like this one lies in its memory, with the bounds that it has by itself.
    pub(in crate::protocol) fn encoding(&self) -> &'static str {
        let is_small = |kind, most| {
            let is_short = |(name, value): (&[u8], &[u8])| name.len().max(value.len()) <= 64;
            self.count_of(kind) <= most && self.named(kind).all(is_short)
        };
        let is_integer = |text: &[u8]| number::integer(text).is_some();
        match self.kind {
            Some(Kind::Text) => match self.text() {
                Some(text) if is_integer(&text) => "int",
                Some(text) if text.len() <= 44 => "embstr",
                _ => "raw",
            },
            Some(Kind::Hash) if is_small(Kind::Hash, 512) => "listpack",
            Some(Kind::Set) if self.set_size() <= 512 && self.members().all(is_integer) => "intset",
            Some(Kind::Hash | Kind::Set) => "hashtable",
            Some(Kind::List) => "quicklist",
            Some(Kind::Sorted) if is_small(Kind::Sorted, 128) => "listpack",
            Some(Kind::Sorted) => "skiplist",
            Some(Kind::Other) => "stream",
            None => "unknown",
        }
    }

    /// About how many bytes the key takes at this replica.
    pub(in crate::protocol) fn footprint(&self) -> usize {
        self.entry.map_or(0, footprint::key)
    }

    /// An upper bound for the cells that show, which the voters of all releases agree on.
    pub(in crate::protocol) fn bytes_max(&self) -> usize {
        const CELL_BYTES_EXTRA: usize = 216;
        let cells = self.entry.into_iter().flat_map(Entry::cells).filter(|(_, cell)| cell.shows());
        let bytes = cells.map(|(field, cell)| {
            CELL_BYTES_EXTRA + field.len() + cell.content.value().map_or(0, <[u8]>::len)
        });
        bytes.sum()
    }

    /// The cells of a copy that `origin` writes.
    pub(in crate::protocol) fn copied(&self, origin: Origin) -> Vec<(Field, Vec<u8>)> {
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
                let cells = self.entry.into_iter().flat_map(|entry| entry.live(kind.role()));
                let copied = cells.filter_map(|(field, cell)| {
                    Some((Field::new(field), cell.content.value()?.to_vec()))
                });
                copied.collect()
            }
        }
    }

    /// When the key ends, in milliseconds since 1970.
    pub(in crate::protocol) fn deadline(&self) -> Option<u64> {
        self.entry?.deadline()
    }

    /// The string, or the number that it and the counts come to.
    pub(in crate::protocol) fn text(&self) -> Option<Cow<'a, [u8]>> {
        match self.sum() {
            Some(sum) => Some(Cow::Owned(number::count_shown(sum).to_string().into_bytes())),
            None => self.entry?.whole.as_ref()?.content.value().map(Cow::Borrowed),
        }
    }

    /// What a string and the counts come to, if anybody has counted: several peers may have gone beyond what shows.
    pub(in crate::protocol) fn sum(&self) -> Option<i128> {
        let entry = self.entry?;
        if entry.fields.as_ref().is_none_or(|fields| fields.live(Role::Count) == 0) {
            return None;
        }
        // A string that is no number, and a number from which others counted concurrently: what they
        // counted shows.
        let whole = entry.whole.as_ref().and_then(|cell| cell.content.value());
        let base = whole.and_then(number::integer).unwrap_or(0);
        let counts = entry.live(Role::Count).filter_map(|(_, cell)| cell.content.value());
        let sum = counts.map(|value| i128::from(role::count_sum(value))).sum::<i128>();
        Some(sum + i128::from(base))
    }

    /// What an origin has added, and from which stamp on.
    pub(in crate::protocol) fn count(&self, origin: Origin) -> Option<(i64, Stamp)> {
        let fields = self.entry?.fields.as_ref()?;
        let cell = fields.cells().get(&role::count_name(origin))?;
        let value = cell.content.value()?;
        Some((role::count_sum(value), role::count_from(value, cell.stamp())))
    }

    /// The value of a field of a hash, or the bytes of a score.
    pub(in crate::protocol) fn value(&self, field: &[u8]) -> Option<&'a [u8]> {
        self.entry?.fields.as_ref()?.cells().get(field)?.content.value()
    }

    /// The value and stamp of a visible cell, which may be the whole key's.
    pub(in crate::protocol) fn cell(&self, field: &[u8]) -> Option<(&'a [u8], Stamp)> {
        let cell = self.entry?.cell(field)?;
        Some((cell.content.value()?, cell.stamp()))
    }

    /// The dot of a visible cell.
    pub(in crate::protocol) fn dot(&self, field: &[u8]) -> Option<Dot> {
        self.entry?.cell(field).filter(|cell| cell.shows()).map(Cell::dot)
    }

    /// The orphan that the log has made a visible cell from. Its other values name nothing that they replace.
    pub(in crate::protocol) fn source(&self, field: &[u8]) -> Option<Dot> {
        let is_logged = |cell: &&Cell| cell.shows() && cell.stamp().epoch.is_strong();
        self.entry?.cell(field).filter(is_logged)?.seen().iter().next()
    }

    /// Whether the visible count of a dot's origin includes the increment with that dot.
    pub(in crate::protocol) fn has_counted(&self, dot: Dot) -> bool {
        let count = self.entry.and_then(|entry| entry.cell(&role::count_field(dot.origin)));
        count.is_some_and(|cell| cell.shows() && cell.latest_of(dot.origin) >= dot.seq)
    }

    /// All visible cells, in an order that differs between replicas.
    pub(in crate::protocol) fn cells(
        &self,
    ) -> impl Iterator<Item = (Field, &'a [u8], Stamp)> + use<'a> {
        self.entry.into_iter().flat_map(Entry::cells).filter_map(|(field, cell)| {
            Some((Field::new(field), cell.content.value()?, cell.stamp()))
        })
    }

    /// Whether the cell of this name has a value.
    pub(in crate::protocol) fn has(&self, name: &[u8]) -> bool {
        let fields = self.entry.and_then(|entry| entry.fields.as_ref());
        fields.and_then(|fields| fields.cells().get(name)).is_some_and(|cell| cell.shows())
    }

    /// How many fields a hash has, elements a list, or members a sorted set; of a set how many cells, of
    /// which a member has one for each who added it.
    pub(in crate::protocol) fn count_of(&self, kind: Kind) -> usize {
        let fields = self.entry.and_then(|entry| entry.fields.as_ref());
        fields.map_or(0, |fields| fields.live(kind.role()))
    }

    /// The names and values of a hash or sorted set, in the order of the names.
    pub(in crate::protocol) fn named(
        &self,
        kind: Kind,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let cells = self.entry.into_iter().flat_map(move |entry| entry.live(kind.role()));
        cells.filter_map(|(field, cell)| Some((role::name(field), cell.content.value()?)))
    }

    /// The members of a set, each once.
    pub(in crate::protocol) fn members(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let cells = self.entry.into_iter().flat_map(|entry| entry.live(Role::Set));
        let mut last = None;
        cells.filter_map(move |(field, _)| {
            let (member, _) = role::member(field)?;
            (last.replace(member) != Some(member)).then_some(member)
        })
    }

    /// How many members a set has.
    pub(in crate::protocol) fn set_size(&self) -> usize {
        let fields = self.entry.and_then(|entry| entry.fields.as_ref());
        fields.map_or(0, |fields| fields.members())
    }

    /// By whom a member of a set was added, as far as that shows, with the dots of the adds. The member
    /// is the one with these fields; see [`role::set_prefix`].
    pub(in crate::protocol) fn adds<'p>(
        &self,
        prefix: &'p [u8],
    ) -> impl Iterator<Item = (&'a [u8], Dot)> + use<'a, 'p> {
        let fields = self.entry.and_then(|entry| entry.fields.as_deref());
        let adds = fields.into_iter().flat_map(|fields| fields.adds(prefix));
        adds.map(|(field, cell)| (field, cell.dot()))
    }

    /// The cells that show of a hash or a set, by hash, or of a sorted set, by hash or score.
    pub(in crate::protocol) fn ordered(&self, kind: Kind, by: Order) -> Option<Ordered<'a>> {
        let fields = self.entry.filter(|_| self.kind == Some(kind))?.fields.as_ref()?;
        Some(Ordered::new(fields.cells(), by, kind.role()))
    }

    /// The fields and values of a stream with names from `from` to `to`, inclusive.
    pub(in crate::protocol) fn stream_range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let fields = self.entry.and_then(|entry| entry.fields.as_ref());
        let (within, bounds) =
            (fields.filter(|_| from <= to), (Bound::Included(from), Bound::Included(to)));
        let cells =
            within.map(|fields| fields.cells().range(bounds.0, bounds.1)).unwrap_or_default();
        cells.filter_map(|(field, cell)| Some((field, cell.content.value()?)))
    }

    /// Whether the key holds a value of another type, be it hidden.
    pub(in crate::protocol) fn has_other_than(&self, kind: Kind) -> bool {
        let Some(entry) = self.entry else { return false };
        let of_others = |it: &Fields| it.shown() > it.live(kind.role()) + it.live(Role::Deadline);
        entry.whole.as_ref().is_some_and(Cell::shows)
            || entry.fields.as_deref().is_some_and(of_others)
    }

    /// Whether the key holds a part of a stream that was written after `stamp`.
    pub(in crate::protocol) fn has_stream_after(&self, stamp: Stamp) -> bool {
        self.count_of(Kind::Other) > 0
            && self.entry.and_then(|it| it.greatest(Kind::Other)) > Some(stamp)
    }

    /// The elements of a list, in their order; from either end it is near to any of them.
    pub(in crate::protocol) fn elements(&self) -> Elements<'a> {
        let fields = self.entry.and_then(|entry| entry.fields.as_ref());
        let all = |cells| Elements { cells, has_others: false };
        let Some(fields) = fields else { return all(Range::default()) };
        let mixed = || Elements {
            cells: fields.cells().range(Bound::Unbounded, Bound::Unbounded),
            has_others: true,
        };
        fields.cells().elements(fields.live(Role::List)).map_or_else(mixed, all)
    }
}

/// The elements of a list.
pub(in crate::protocol) struct Elements<'a> {
    cells: Range<'a>,
    /// Whether there are other cells between them.
    has_others: bool,
}

fn element<'a>((field, cell): (&'a [u8], &'a Cell)) -> Option<(Place, &'a [u8])> {
    let value = cell.content.value()?;
    let is_element = Role::of(field) == Role::List;
    Some((role::place(field).filter(|_| is_element)?, value))
}

impl<'a> Iterator for Elements<'a> {
    type Item = (Place, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.cells.find_map(element)
    }

    fn nth(&mut self, number: usize) -> Option<Self::Item> {
        match self.has_others {
            true => self.cells.by_ref().filter_map(element).nth(number),
            false => self.cells.nth(number).and_then(element),
        }
    }
}

impl DoubleEndedIterator for Elements<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.cells.by_ref().rev().find_map(element)
    }

    fn nth_back(&mut self, number: usize) -> Option<Self::Item> {
        match self.has_others {
            true => self.cells.by_ref().rev().filter_map(element).nth(number),
            false => self.cells.nth_back(number).and_then(element),
        }
    }
}
