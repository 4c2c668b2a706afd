//! One key's cells: what is kept of it, and what prevails when a version comes.
//!
//! What must stay true: of two versions of a cell, and of a cell and what covers it, it depends on
//! nothing but the two which one stays. `role` has the roles with rules of their own, and `ends` what an end covers.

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

/// All that is kept of one key: at least one cell. That of the whole key stands apart because most
/// keys have no other.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) slot: Slot,
    pub(super) whole: Option<Cell>,
    pub(super) fields: Option<Box<Fields>>,
}

/// The cells of a key that have a field, and how many of them show in each role.
#[derive(Clone, Default)]
pub(super) struct Fields {
    pub(super) cells: Cells,
    live: [u32; ROLES],
    /// How many of the adds that show are of members that others have added as well and are not the
    /// first of these.
    adds_again: u32,
    /// The bytes of all names and values.
    pub(super) bytes: usize,
    /// No name and value have had more than 2 to the power of this many bytes.
    longest_bits: u8,

    /// Whether the books list the key as shared.
    pub(super) is_listed: bool,
    /// The sum of the hashes of all live cells of the key, that of the whole key included; kept up to
    /// date by `ending`.
    pub(super) sum: Fingerprint,
}

fn bytes_of(field: &[u8], cell: &Cell) -> usize {
    field.len() + cell.content.value().map_or(0, <[u8]>::len)
}

impl Fields {
    /// As [`Cells::sorted`].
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

    /// How many cells of a role show; of those that say that the key has ended, how many there are.
    pub(super) fn live(&self, role: Role) -> usize {
        self.live[role.index()] as usize
    }

    /// How many cells show.
    #[inline]
    pub(super) fn shown(&self) -> usize {
        self.live.iter().sum::<u32>() as usize - self.live(Role::End)
    }

    /// How many members a set has.
    pub(super) fn members(&self) -> usize {
        self.live(Role::Set) - self.adds_again as usize
    }

    /// The adds of a member of a set that show.
    pub(super) fn adds<'a, 'p>(
        &'a self,
        prefix: &'p [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Cell)> + use<'a, 'p> {
        self.cells.of_member(prefix).into_iter().filter(|(_, cell)| cell.shows())
    }

    /// Whether a cell is counted.
    fn counts(field: &[u8], cell: &Cell) -> bool {
        cell.shows() || Role::of(field) == Role::End
    }

    /// A cell that is there counts from now on, or no longer.
    fn turn(&mut self, field: &[u8], shown: bool, shows: bool) {
        let of_role = Role::of(field);
        if shown == shows {
            return;
        }
        let live = &mut self.live[of_role.index()];
        *live = *live + u32::from(shows) - u32::from(shown);
        // If no member has several adds, none of them is another one of this member.
        if of_role == Role::Set && (shows || self.adds_again > 0) {
            let mut adds = self.adds(role::set_prefix_of(field));
            let has_another = adds.any(|(other, _)| other != field);
            drop(adds);
            if has_another {
                self.adds_again = self.adds_again + u32::from(shows) - u32::from(shown);
            }
        }
    }

    /// Adds a cell of a name that none has; whether all cells lie in other places now.
    pub(super) fn insert(&mut self, field: Field, cell: Cell, hasher: &FixedState) -> bool {
        self.turn(&field, false, Self::counts(&field, &cell));

        self.add_bytes(bytes_of(&field, &cell));
        self.cells.insert(field, cell, hasher, record::is_small(self.cells.len() + 1, self.bytes))
    }

    /// Tells the index where all cells lie.
    pub(super) fn list(&self, index: &mut Index) {
        self.cells.places().for_each(|(place, cell)| index.place(cell.dot(), place));
    }

    /// Gives memory back after cells have gone.
    pub(super) fn tighten(&mut self, index: &mut Index) {
        // The margin keeps a key near the limit from changing its form back and forth.
        let (cells, bytes) = (self.cells.len() * 4 / 3, self.bytes * 2);
        if self.cells.tighten(record::is_small(cells, bytes)) {
            self.list(index);
        }
    }

    /// Puts a cell in the place of another of the same name.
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

    /// Whether there are several cells and all of their stamps are `old`, so that they can go at once.
    pub(super) fn can_go_at_once(
        &self,
        key: &Key,
        books: &Books,
        old: impl Fn(Stamp) -> bool,
    ) -> bool {
        // A count is covered from its floor, which is never above its stamp. Reserved keys keep no sum.
        self.cells.len() > 2
            && !key.is_reserved()
            && (books.newest.is_none_or(&old)
                || self.cells.unordered().all(|(_, cell)| old(cell.stamp())))
    }

    /// Takes out what `covered` names.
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
        // What goes may have been all adds of a member but one.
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
        if of_role == Role::End {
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
        let end = self.end_over(winner.new.seen().ends(), stamp).filter(|_| shows);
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

    /// Whether something stands that this version would lose to.
    pub(super) fn beats(&self, key: &Key, field: &[u8], new: &Cell) -> bool {
        self.beats_by(key, field, new, |_| true)
    }

    /// Whether the cell with this dot would beat a version, or take its value.
    pub(super) fn covers(&self, key: &Key, field: &[u8], new: &Cell, dot: Dot) -> bool {
        let is_it = |other| other == dot;
        self.beats_by(key, field, new, is_it)
            || field.is_empty() && self.has_end_over(new.seen().ends(), new.stamp(), is_it)
    }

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

    /// Takes one cell out, whose dot is still in the index.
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

    /// All cells: that of the whole key first, the others in an order that may differ between replicas.
    pub(super) fn cells(&self) -> impl Iterator<Item = (&[u8], &Cell)> {
        let fields = self.fields.iter().flat_map(|fields| fields.cells.unordered());
        self.whole.iter().map(|cell| (&[][..], cell)).chain(fields)
    }

    /// The cell with this dot and the place that the index names, and its name.
    pub(super) fn find(&self, dot: Dot, place: u32) -> Option<(&[u8], &Cell)> {
        match self.whole.as_ref().filter(|whole| whole.dot() == dot) {
            Some(whole) => Some((&[], whole)),
            None => self.fields.as_ref()?.cells.find(dot, place),
        }
    }

    /// The cell of this name.
    pub(super) fn cell(&self, field: &[u8]) -> Option<&Cell> {
        match field.is_empty() {
            true => self.whole.as_ref(),
            false => self.fields.as_ref()?.cells.get(field),
        }
    }

    /// The cell of this name, whose content stays as it is.
    pub(super) fn cell_mut(&mut self, field: &[u8]) -> Option<&mut Cell> {
        match field.is_empty() {
            true => self.whole.as_mut(),
            false => self.fields.as_mut()?.cells.get_mut(field),
        }
    }

    /// Changes a copy of an entry, as a command that is to be followed by others of the same write.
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

/// A version that takes its place, and what it replaces.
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
        // A removal that an add outlives took what it had seen: nothing is lost.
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

    /// Fields that begin like those of a member but are none, as a peer may send them, hide no add and
    /// are not counted, whatever goes.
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
