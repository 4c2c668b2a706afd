//! The unpacked form of a key, and the general merge of a new cell version into it.
//!
//! A new version competes with the stored version of its field, and with the cells that can supersede (*cover*) it: the
//! whole-key cell and the end markers of past expiries.
//!
//! Invariant: which of two competing cells survives depends only on those two cells. `role` lists the roles that have
//! special rules, and `expired_until` explains end markers.

use foldhash::fast::FixedState;

use super::cells::{At, Cells};
use super::index::{Index, Slot};
use super::version::{Brief, Cell};
use super::view::View;
use super::{Books, Fingerprint, Loser, Merged, ends, record};
use crate::protocol::model::cell::{Content, Field, Key, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::role::{ROLES, Role, role_of};
use crate::protocol::model::stamp::{Dot, Stamp};

/// The stored cells of one key, of which there is at least one. The whole-key cell is separate because most keys have
/// no other.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) slot: Slot,
    pub(super) whole: Option<Cell>,
    pub(super) fields: Option<Box<Fields>>,
}

/// The cells of a key that have a field, with the number of live cells in each role.
#[derive(Clone, Default)]
pub(super) struct Fields {
    pub(super) cells: Cells,
    live: [u32; ROLES],
    /// The number of live set adds beyond the first of each member. A member has one add per origin that added it.
    adds_again: u32,
    /// The bytes of all names and values.
    pub(super) bytes: usize,
    /// No cell's name and value together have exceeded 2 to the power of this many bytes.
    longest_bits: u8,

    /// Whether the store lists the key among those that a fold could shrink.
    pub(super) is_listed: bool,
    /// The sum of the hashes of all live cells of the key, including the whole-key cell. `Books::settle` keeps it up to
    /// date.
    pub(super) sum: Fingerprint,
}

fn bytes_of(field: &[u8], cell: &Cell) -> usize {
    field.len() + cell.content.value().map_or(0, <[u8]>::len)
}

impl Fields {
    /// Builds the fields from cells that are sorted by name, as [`Cells::sorted`] does.
    pub(super) fn sorted(all: Vec<(Field, Cell)>) -> Self {
        let (mut fields, mut last_add) = (Self::default(), None);
        for (field, cell) in &all {
            let of_role = Role::of(field);
            fields.live[of_role.index()] += u32::from(Self::counts(field, cell));
            fields.add_bytes(bytes_of(field, cell));
            if of_role == Role::Set && cell.shows() {
                let member = role::set_prefix_of(field);
                fields.adds_again += u32::from(last_add.replace(member) == Some(member));
            }
        }
        Self { cells: Cells::sorted(all), ..fields }
    }

    /// Counts the name and value of one cell.
    #[inline]
    pub(super) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.longest_bits = self.longest_bits.max((usize::BITS - bytes.leading_zeros()) as u8);
    }

    /// An upper bound for the name and value of any one cell.
    pub(super) fn cell_bytes_max(&self) -> usize {
        self.bytes.min(1 << self.longest_bits)
    }

    fn count_adds_again(&mut self) {
        let is_again = |(field, cell): &(&[u8], &Cell)| {
            let first = || self.adds(role::set_prefix_of(field)).next();
            cell.shows()
                && Role::of(field) == Role::Set
                && first().is_some_and(|(first, _)| first != *field)
        };
        self.adds_again = self.cells.unordered().filter(is_again).count() as u32;
    }

    /// Returns the number of live cells of a role. End markers have no value, but all of them count.
    pub(super) fn live(&self, role: Role) -> usize {
        self.live[role.index()] as usize
    }

    /// Returns the number of cells that have a value.
    #[inline]
    pub(super) fn shown(&self) -> usize {
        self.live.iter().sum::<u32>() as usize - self.live(Role::EndMarker)
    }

    /// How many members a set has.
    pub(super) fn members(&self) -> usize {
        self.live(Role::Set) - self.adds_again as usize
    }

    /// Iterates over the live adds of the set member with this prefix.
    pub(super) fn adds<'a, 'p>(
        &'a self,
        prefix: &'p [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Cell)> + use<'a, 'p> {
        self.cells.of_member(prefix).into_iter().filter(|(_, cell)| cell.shows())
    }

    /// Whether a cell is included in the per-role counts.
    fn counts(field: &[u8], cell: &Cell) -> bool {
        cell.shows() || Role::of(field) == Role::EndMarker
    }

    /// Updates the per-role counts when the cell at `field` starts or stops being counted.
    fn turn(&mut self, field: &[u8], shown: bool, shows: bool) {
        let of_role = Role::of(field);
        if shown == shows {
            return;
        }
        let live = &mut self.live[of_role.index()];
        *live = *live + u32::from(shows) - u32::from(shown);
        // A removal can skip the search if no member has several adds.
        if of_role == Role::Set && (shows || self.adds_again > 0) {
            let mut adds = self.adds(role::set_prefix_of(field));
            let has_another = adds.any(|(other, _)| other != field);
            drop(adds);
            if has_another {
                self.adds_again = self.adds_again + u32::from(shows) - u32::from(shown);
            }
        }
    }

    /// Inserts a cell under a new name, and returns whether all cells have moved to new places.
    pub(super) fn insert(&mut self, field: Field, cell: Cell, hasher: &FixedState) -> bool {
        self.turn(&field, false, Self::counts(&field, &cell));

        self.add_bytes(bytes_of(&field, &cell));
        self.cells.insert(field, cell, hasher, record::is_small(self.cells.len() + 1, self.bytes))
    }

    /// Writes the current place of every cell to the dot index.
    pub(super) fn list(&self, index: &mut Index) {
        self.cells.places().for_each(|(place, cell)| index.place(cell.dot(), place));
    }

    /// Frees memory after removals, and updates the dot index if cells have moved.
    pub(super) fn tighten(&mut self, index: &mut Index) {
        // The margin keeps a key near the limit from changing its form back and forth.
        let (cells, bytes) = (self.cells.len() * 4 / 3, self.bytes * 2);
        if self.cells.tighten(record::is_small(cells, bytes)) {
            self.list(index);
        }
    }

    /// Replaces a cell by another version with the same name.
    pub(super) fn replace(&mut self, field: &[u8], at: At, cell: Cell) {
        let (counts, bytes) = (Self::counts(field, &cell), bytes_of(field, &cell));
        if let Some(old) = self.cells.replace(at, cell) {
            self.add_bytes(bytes);
            self.bytes -= bytes_of(field, &old);
            self.turn(field, Self::counts(field, &old), counts);
        }
    }

    pub(super) fn remove(&mut self, field: &[u8]) -> Option<Cell> {
        let old = self.cells.remove(field)?;
        self.bytes -= bytes_of(field, &old);
        self.turn(field, Self::counts(field, &old), false);
        Some(old)
    }

    /// Whether the cells can be dropped in bulk: there are several, and `old` accepts all their stamps.
    pub(super) fn can_go_at_once(
        &self,
        key: &Key,
        books: &Books,
        old: impl Fn(Stamp) -> bool,
    ) -> bool {
        // Checking stamps suffices for counts too, because a count's floor is never above its stamp. The bulk path
        // needs the hash sum, which reserved keys do not keep.
        self.cells.len() > 2
            && !key.is_reserved()
            && (books.newest.is_none_or(&old)
                || self.cells.unordered().all(|(_, cell)| old(cell.stamp())))
    }

    /// Removes the cells for which `covered` returns true.
    pub(super) fn remove_where(&mut self, mut covered: impl FnMut(&[u8], &Cell) -> bool) {
        let Self { cells, live, bytes, .. } = self;
        cells.retain(|field, cell| {
            let goes = covered(field, cell);
            if goes {
                *bytes -= bytes_of(field, cell);
                live[Role::of(field).index()] -= u32::from(Self::counts(field, cell));
            }
            !goes
        });
        // The removed cells may have included duplicate adds.
        if self.adds_again > 0 {
            self.count_adds_again();
        }
    }
}

impl Default for Entry {
    /// An entry outside any store.
    fn default() -> Self {
        Self::new(Key::from(""), Slot(0))
    }
}

impl Entry {
    pub(super) fn new(key: Key, slot: Slot) -> Self {
        Self { key, slot, whole: None, fields: None }
    }

    #[inline]
    pub(super) fn view(&self) -> View<'_> {
        View::Unpacked(self)
    }

    pub(super) fn merge(
        &mut self,
        key: &Key,
        field: &Field,
        new: Cell,
        books: &mut Books,
    ) -> Merged {
        let of_role = role_of(key, field);
        let won = Winner { key, field, slot: self.slot, of_role, new, books, lost: Vec::new() };
        match field.is_empty() {
            true => self.merge_whole(field, won),
            false => self.merge_field(field, won),
        }
    }

    /// Merges a field. It competes with its stored version, with the whole key's cell, and with expiries that its writer had
    /// not seen.
    fn merge_field(&mut self, field: &Field, mut winner: Winner<'_>) -> Merged {
        let Winner { of_role, ref new, .. } = winner;
        if let Some(whole) = &mut self.whole
            && whole.stamp() > new.floor(of_role)
        {
            let concurrent_with = whole.absorb_loser(new, &winner.books.witness);
            return winner.loses(Merged::Lost { concurrent_with }, (&[], whole));
        }
        if self.has_ends()
            && let Some(end) = self.end_over(new.knows_ends(of_role, field), new.floor(of_role))
        {
            let concurrent_with = end.absorb_loser(new, &winner.books.witness);
            if !ends::stays_as_deletion(of_role) {
                return Merged::Lost { concurrent_with };
            }
            if new.shows() {
                winner.new.content = Content::Tombstone;
                return match self.merge_field(field, winner) {
                    Merged::Won { .. } => Merged::Ended { concurrent_with },
                    other => other,
                };
            }
        }
        if of_role == Role::EndMarker {
            return self.merge_end(field, winner);
        }
        let new = &winner.new;
        let fields = self.fields.get_or_insert_default();
        let at = fields.cells.place(field);
        let Some((at, own)) = at.and_then(|at| Some((at, fields.cells.at_mut(at)?))) else {
            winner.books.keep(
                winner.key,
                field,
                new.brief(),
                winner.slot.home(fields.cells.next_place()),
            );
            if fields.insert(field.clone(), winner.new, &winner.books.hasher) {
                fields.list(&mut winner.books.index);
            }
            return Merged::Won { lost: winner.lost };
        };
        if let Some(stays) = own.stays(new, of_role, field, &winner.books.witness) {
            return winner.loses(stays, (field, own));
        }
        winner.replaces(field, own);
        winner.books.keep(winner.key, field, winner.new.brief(), winner.slot.home(at.place()));
        let Winner { new, lost, .. } = winner;
        fields.replace(field, at, new);
        Merged::Won { lost }
    }

    /// Merges a string or the delete of a key. It competes with the stored version, and if it wins, replaces older fields.
    fn merge_whole(&mut self, field: &[u8], mut winner: Winner<'_>) -> Merged {
        if let Some(own) = &mut self.whole
            && let Some(stays) =
                own.stays(&winner.new, winner.of_role, field, &winner.books.witness)
        {
            return winner.loses(stays, (field, own));
        }
        let stamp = winner.new.stamp();
        if let Some(fields) =
            self.fields.take_if(|it| it.can_go_at_once(winner.key, winner.books, |old| old < stamp))
        {
            winner.replaces_all(*fields, self.whole.as_ref());
        }
        if let Some(fields) = &mut self.fields {
            fields.remove_where(|field, old| {
                let covered = old.floor(role_of(winner.key, field)) < stamp;
                if covered {
                    winner.replaces(field, old);
                }
                covered
            });
            match fields.cells.is_empty() {
                true => self.fields = None,
                false => fields.tighten(&mut winner.books.index),
            }
        }
        if let Some(old) = &self.whole {
            winner.replaces(field, old);
        }
        let shows = winner.new.shows();
        let end = self.end_over(winner.new.seen().expired_until(), stamp).filter(|_| shows);
        let ended = end.map(|end| end.absorb_loser(&winner.new, &winner.books.witness));
        if ended.is_some() {
            winner.new.content = Content::Tombstone;
        }
        winner.books.keep(winner.key, field, winner.new.brief(), winner.slot.home(0));
        self.whole = Some(winner.new);
        match ended {
            Some(concurrent_with) => Merged::Ended { concurrent_with },
            None => Merged::Won { lost: winner.lost },
        }
    }

    /// Whether `new` would lose to a stored cell.
    pub(super) fn beats(&self, key: &Key, field: &[u8], new: &Cell) -> bool {
        self.beats_by(key, field, new, |_| true)
    }

    /// Whether the stored cell at `dot` would beat `new`, or turn it into a tombstone.
    pub(super) fn covers(&self, key: &Key, field: &[u8], new: &Cell, dot: Dot) -> bool {
        let is_it = |other| other == dot;
        self.beats_by(key, field, new, is_it)
            || field.is_empty() && self.has_end_over(new.seen().expired_until(), new.stamp(), is_it)
    }

    /// Whether `new` would lose to one of the stored cells whose dots `counts` accepts.
    fn beats_by(&self, key: &Key, field: &[u8], new: &Cell, counts: impl Fn(Dot) -> bool) -> bool {
        let of_role = role_of(key, field);
        let mut whole = self.whole.iter().filter(|whole| counts(whole.dot()));
        let floor = new.floor(of_role);
        if !field.is_empty()
            && (whole.any(|whole| whole.stamp() > floor)
                || self.has_end_over(new.knows_ends(of_role, field), floor, &counts))
        {
            return true;
        }
        let own = self.cell(field).filter(|own| counts(own.dot()));
        own.is_some_and(|own| own.stamp() != new.stamp() && own.prevails(new, of_role, field))
    }

    /// Removes and returns one cell. The caller must remove its dot from the index.
    pub(super) fn take(&mut self, field: &[u8], index: &mut Index) -> Option<Cell> {
        if field.is_empty() {
            return self.whole.take();
        }
        let fields = self.fields.as_mut()?;
        let cell = fields.remove(field);
        match fields.cells.is_empty() {
            true => self.fields = None,
            false => fields.tighten(index),
        }
        cell
    }

    /// Iterates over all cells: the whole-key cell first, then the others in an order that may differ between replicas.
    pub(super) fn cells(&self) -> impl Iterator<Item = (&[u8], &Cell)> {
        let fields = self.fields.iter().flat_map(|fields| fields.cells.unordered());
        self.whole.iter().map(|cell| (&[][..], cell)).chain(fields)
    }

    /// Returns the field and cell with this dot. `place` comes from the dot index.
    pub(super) fn find(&self, dot: Dot, place: u32) -> Option<(&[u8], &Cell)> {
        match self.whole.as_ref().filter(|whole| whole.dot() == dot) {
            Some(whole) => Some((&[], whole)),
            None => self.fields.as_ref()?.cells.find(dot, place),
        }
    }

    /// Returns the cell at `field`. The empty field selects the whole-key cell.
    pub(super) fn cell(&self, field: &[u8]) -> Option<&Cell> {
        match field.is_empty() {
            true => self.whole.as_ref(),
            false => self.fields.as_ref()?.cells.get(field),
        }
    }

    /// Returns the cell at `field`. The caller must not change its content.
    pub(super) fn cell_mut(&mut self, field: &[u8]) -> Option<&mut Cell> {
        match field.is_empty() {
            true => self.whole.as_mut(),
            false => self.fields.as_mut()?.cells.get_mut(field),
        }
    }

    /// Applies an uncommitted change, so that later commands of the same transaction or script can read it.
    pub(super) fn stage(&mut self, field: Field, content: Content, origin: Origin) {
        let Brief { stamp, seq, .. } = Brief::staged(&content, origin);
        let new = Cell::new(stamp, seq, content, Seen::default());
        if field.is_empty() {
            self.fields = None;
            self.whole = Some(new);
        } else {
            let fields = self.fields.get_or_insert_default();
            match fields.cells.place(&field) {
                Some(at) => fields.replace(&field, at, new),
                None => drop(fields.insert(field, new, &FixedState::default())),
            }
        }
    }
}

/// The state of one merge: the incoming version, and the concurrent versions that it has replaced so far.
pub(super) struct Winner<'a> {
    pub(super) key: &'a Key,
    field: &'a [u8],
    pub(super) slot: Slot,
    of_role: Role,
    pub(super) new: Cell,
    pub(super) books: &'a mut Books,
    pub(super) lost: Vec<Loser>,
}

impl Winner<'_> {
    /// Accounts for the replacement of `old`: records any conflict, updates the indexes and absorbs its causal context.
    pub(super) fn replaces(&mut self, field: &[u8], old: &Cell) {
        self.beats(field, old);
        self.books.displace(self.key, field, old.brief());
        self.new.absorb(old);
    }

    /// As [`Winner::replaces`] for each of many cells, without reading their names and values or freeing them.
    fn replaces_all(&mut self, fields: Fields, whole: Option<&Cell>) {
        let Self { key, field, new, books, lost, .. } = self;
        let late = books.missed().cloned();
        books.displace_all(key, fields, whole, |losses, old_field, old| {
            if let Some(loser) = new.unseen(old, late.as_ref()) {
                lost.push(loser);
                losses.note(key, (field, new), (old_field, old));
            }
            new.absorb(old);
        });
    }

    /// Passes on the result of a merge in which `kept` prevails, and records a conflict.
    fn loses(self, merged: Merged, kept: (&[u8], &Cell)) -> Merged {
        if matches!(merged, Merged::Lost { concurrent_with: Some(_) }) {
            self.books.losses.note(self.key, kept, (self.field, &self.new));
        }
        merged
    }

    /// Reports a replaced version as a loser, unless the new one's writer had seen it.
    pub(super) fn beats(&mut self, field: &[u8], old: &Cell) {
        // A set removal that loses to an add has still removed the adds that it had seen, so nothing is lost.
        if self.of_role != Role::Set {
            // Only a writer that has seen an element knows its position.
            let late = self.books.missed().filter(|_| self.of_role != Role::List);
            if let Some(loser) = self.new.unseen(old, late) {
                self.lost.push(loser);
                self.books.losses.note(self.key, (self.field, &self.new), (field, old));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::stamp::{Epoch, Lamport};

    fn cell(seq: u64) -> Cell {
        let (lamport, origin) = (Lamport(seq), Origin(1));
        let stamp = Stamp { epoch: Epoch(0), lamport, origin };
        Cell::new(stamp, seq, Content::from(&b""[..]), Seen::default())
    }

    /// A peer may send malformed fields that start with a set member's prefix. They hide no add and are not counted,
    /// even after removals.
    #[test]
    fn what_is_no_member_changes_nothing_of_a_set() {
        let (first, second) = (role::set_field(b"m", Origin(1)), role::set_field(b"m", Origin(3)));
        let prefix = role::set_prefix(b"m");
        let between =
            |last: u8| Field::new(&[&prefix[..], &[0, 0, 0, 0, 0, 0, 0, 2, last]].concat());
        let goes = role::set_field(b"n", Origin(1));
        let mut fields = Fields::default();
        let all = [&first, &between(1), &between(2), &second, &goes];
        for (seq, field) in (1..).zip(all) {
            fields.insert(field.clone(), cell(seq), &FixedState::default());
        }
        assert_eq!((fields.members(), fields.adds(&prefix).count()), (2, 2));
        fields.remove_where(|field, _| field == &*goes);
        assert_eq!((fields.members(), fields.adds(&prefix).count()), (1, 2));
    }
}
