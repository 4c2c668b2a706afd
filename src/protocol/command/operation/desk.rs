//! Where operations read and write: what keys show at the moment, and the cells to be written.
//!
//! An operation by itself reads the store and gathers cells. Within a batch an operation sees what
//! those before it have done, which is not in the store yet: from the first write on, a key is read
//! from a copy. Of two writes to one cell the later one stays, and a write to a whole key drops what
//! the batch has written to its fields before: all cells of a batch have one stamp, so one would not
//! cover the other.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::random::Sequence;
use super::{Mode, Moment, Refused, Writer};
use crate::protocol::model::cell::{CellWrite, Cells, Content, Field, Key, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::role::{NAME_BYTES_MAX, Role};
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Version;
use crate::protocol::store::{Entry, Kind, Reader, Shown, Store};

/// How many bytes of values a batch may write: a few dozen bytes can ask for a value of the longest kind, so a short
/// batch could ask for more than any memory.
const BATCH_BYTES_MAX: usize = 256 << 20;

/// See the module's documentation.
pub(super) struct Desk<'a> {
    reader: &'a Reader,
    store: Option<&'a Store>,
    now: WallTime,
    dice: Sequence,
    mode: Mode,
    writer: Writer,
    cells: Cells,
    /// Of their values.
    bytes: usize,
    /// The last end of a key that is written anew.
    end: WallTime,
    /// The keys that were written, within a batch.
    staged: Option<BTreeMap<Key, Staged>>,
}

/// What a batch has done to a key so far.
#[derive(Default)]
struct Staged {
    /// What it shows, once somebody has looked: a copy of much that few look at.
    entry: OnceCell<Entry>,
    /// Where the cells are that write it.
    cells: BTreeMap<Field, usize>,
    /// Whether it had ended, and is written anew without saying so.
    begun: bool,
}

impl<'a> Desk<'a> {
    pub(super) fn new(
        reader: &'a Reader,
        store: Option<&'a Store>,
        moment: Moment,
        mode: Mode,
        writer: Writer,
    ) -> Self {
        let dice = Sequence::new(moment.dice);
        let (now, cells, end) = (moment.wall, Cells::new(), WallTime(0));
        Self { reader, store, now, dice, mode, writer, cells, bytes: 0, end, staged: None }
    }

    pub(super) fn into_cells(mut self) -> Cells {
        if let Some(staged) = &self.staged {
            // Others were replaced by later ones.
            let stay = staged.values().flat_map(|of_key| of_key.cells.values().copied());
            let (stay, mut places) = (stay.collect::<BTreeSet<usize>>(), 0..);
            self.cells.retain(|_| places.next().is_some_and(|at| stay.contains(&at)));
        }
        self.cells
    }

    pub(super) fn mode(&self) -> Mode {
        self.mode
    }

    /// Who writes.
    pub(super) fn origin(&self) -> Origin {
        self.writer.origin
    }

    /// The time that counts.
    pub(super) fn now(&self) -> WallTime {
        self.now
    }

    /// A number below `end`, which is not zero.
    pub(super) fn below(&mut self, end: usize) -> usize {
        // As many bits on every machine: all replicas have to throw the same.
        self.dice.below(end as u64) as usize
    }

    /// The store, for what goes beyond single keys; only operations that say so may use it.
    pub(super) fn store(&self) -> Option<&'a Store> {
        self.store
    }

    /// From now on operations see what those before them have done.
    pub(super) fn stage(&mut self) {
        self.staged = Some(BTreeMap::new());
    }

    /// Whether the batch has written as much as one may.
    pub(super) fn is_full(&self) -> bool {
        self.bytes > BATCH_BYTES_MAX
    }

    /// Whether operations see what those before them have done.
    pub(super) fn is_staged(&self) -> bool {
        self.staged.is_some()
    }

    /// Names keys that show something, as [`Store::scan`] does, with what is staged laid over the store.
    ///
    /// Keys that only the batch has made have no place in the store yet. They come at the end, so that a
    /// scan that is continued after the batch names everything it should.
    pub(super) fn scan(&self, cursor: u64, count: usize, mut found: impl FnMut(&Key, Kind)) -> u64 {
        let Some(store) = self.store else { return 0 };
        let Some(staged) = &self.staged else { return store.scan(cursor, count, self.now, found) };
        let mut find = |key: &Key| {
            if let Some(kind) = self.kind(key) {
                found(key, kind);
            }
        };
        let next = store.scan(cursor, count, self.now, |key, _| find(key));
        if next == 0 {
            staged.keys().filter(|key| !self.reader.contains(key, self.now)).for_each(find);
        }
        next
    }

    /// How many keys show something. What is staged is counted by itself, as the store knows its own number
    /// without looking at its keys.
    pub(super) fn keys_shown(&self) -> usize {
        let Some(store) = self.store else { return 0 };
        let staged = || self.staged.iter().flat_map(BTreeMap::keys);
        let before = staged().filter(|key| self.reader.contains(key, self.now)).count();
        let after = staged().filter(|key| self.kind(key).is_some()).count();
        (store.keys_shown(self.now) + after).saturating_sub(before)
    }

    /// What a key shows with what the batch has written, the cell of the whole key before all others.
    fn staged_entry(&self, key: &[u8], staged: &Staged) -> Entry {
        let is_new = staged.begun || staged.cells.keys().any(role::begins);
        let mut entry = if is_new { Entry::default() } else { self.reader.copy(key) };
        for (field, at) in &staged.cells {
            if let Some(cell) = self.cells.get(*at) {
                entry.stage(field.clone(), cell.content.clone(), self.writer.origin);
            }
        }
        entry
    }

    /// Hands what a key shows to `read`, which must not come back to the desk.
    pub(super) fn look<T>(&self, key: &[u8], read: impl FnOnce(Shown<'_>) -> T) -> T {
        match self.staged.as_ref().and_then(|staged| staged.get(key)) {
            Some(staged) => {
                let entry = staged.entry.get_or_init(|| self.staged_entry(key, staged));
                read(Shown::of(Some(entry), self.now))
            }
            None => self.reader.look(key, self.now, read),
        }
    }

    /// As [`Desk::look`], for an operation on one kind of value: any other kind is refused.
    pub(super) fn look_for<T>(
        &self,
        key: &[u8],
        kind: Kind,
        read: impl FnOnce(Shown<'_>) -> T,
    ) -> Result<T, Refused> {
        self.look(key, |shown| match shown.kind() {
            Some(other) if other != kind => Err(Refused::WrongKind),
            _ => Ok(read(shown)),
        })
    }

    /// What kind of value a key shows.
    pub(super) fn kind(&self, key: &[u8]) -> Option<Kind> {
        self.look(key, |shown| shown.kind())
    }

    /// Names what a key holds.
    pub(super) fn version(&self, key: &[u8]) -> Version {
        self.look(key, |shown| Version(shown.version()))
    }

    /// Writes one cell.
    pub(super) fn put(&mut self, key: &[u8], field: Field, content: Content) {
        self.put_over(key, field, content, None);
    }

    /// Writes one cell over a version that the operation depends on.
    pub(super) fn put_over(
        &mut self,
        key: &[u8],
        field: Field,
        content: Content,
        over: Option<Dot>,
    ) {
        let (kept, mut seen) = match self.mode {
            Mode::Eventual => {
                self.reader.prepare_for(key, &field, &content, self.origin(), self.now)
            }
            // What else a replica has seen of the cell is its own affair.
            Mode::Strong => (Key::from(key), Seen::default()),
        };
        if seen.ends() > WallTime(0) {
            seen.insert_ends(self.end);
        }
        if let Some(over) = over.filter(|over| over.origin != self.origin()) {
            seen.insert(over);
        }
        if let Some(staged) = &mut self.staged {
            let at = self.cells.len();
            if !staged.contains_key(key) {
                staged.insert(kept.clone(), Staged::default());
            }
            if let Some(of_key) = staged.get_mut(key) {
                if let Some(entry) = of_key.entry.get_mut() {
                    if role::begins(&field) {
                        *entry = Entry::default();
                    }
                    entry.stage(field.clone(), content.clone(), self.writer.origin);
                }
                let covered = match field.is_whole_key() {
                    true => std::mem::take(&mut of_key.cells),
                    false => BTreeMap::new(),
                };
                let own = of_key.cells.insert(field.clone(), at);
                for place in covered.into_values().chain(own) {
                    if let Some(cell) = self.cells.get_mut(place) {
                        // Its value may be long, and as many may follow as the batch has operations.
                        self.bytes -= cell.content.value().map_or(0, <[u8]>::len);
                        cell.content = Content::Tombstone;
                    }
                }
            }
        }
        self.bytes += content.value().map_or(0, <[u8]>::len);
        self.cells.push(CellWrite { key: kept, field, content, seen });
    }

    /// Deletes a key, if it shows; says whether it did.
    pub(super) fn delete(&mut self, key: &[u8]) -> bool {
        let shows = self.kind(key).is_some();
        if shows {
            self.put(key, Field::whole_key(), Content::Tombstone);
        }
        shows
    }

    /// Makes sure that what is written next begins anew, if the key shows nothing: what has expired
    /// must not come back, nor a deadline that is left behind hold for it. In strong mode one replica may
    /// have forgotten what another still has, and all must write the same.
    pub(super) fn begin(&mut self, key: &[u8]) {
        let (mode, now) = (self.mode, self.now);
        let field = self.look(key, |shown| match (mode, shown.left_deadline()) {
            _ if shown.kind().is_some() => None,
            (Mode::Strong, _) => Some(Field::whole_key()),
            (Mode::Eventual, Some(at)) if at <= now => Some(role::end_field(shown.end())),
            (Mode::Eventual, left) => left.map(|_| role::deadline_field()),
        });
        let Some(field) = field else { return };
        if Role::of(field.as_bytes()) == Role::End {
            self.end = self.end.max(role::end(field.as_bytes()));
            if self.store.is_some_and(|store| store.is_agreed(key)) {
                if let Some(staged) = &mut self.staged {
                    let of_key = staged.entry(Key::from(key)).or_default();
                    (of_key.begun, of_key.entry) = (true, OnceCell::new());
                }
                return;
            }
        }
        self.put(key, field, Content::Tombstone);
    }

    /// Sets the deadline of a key that shows; one that has passed deletes it.
    pub(super) fn expire(&mut self, key: &[u8], at: u64) {
        if at <= self.now.0 {
            self.put(key, Field::whole_key(), Content::Tombstone);
        } else {
            let value = Content::from(&role::deadline_value(at)[..]);
            self.put(key, role::deadline_field(), value);
        }
    }

    /// Takes the deadline of a key away; says whether there was one.
    pub(super) fn persist(&mut self, key: &[u8]) -> bool {
        let had = self.look(key, |shown| shown.kind().is_some() && shown.deadline().is_some());
        if had {
            self.put(key, role::deadline_field(), Content::Tombstone);
        }
        had
    }

    /// A key has lost its last element: its deadline goes as well.
    pub(super) fn end(&mut self, key: &[u8]) {
        self.persist(key);
    }
}

/// Refuses names that no cell can have.
pub(super) fn fits<T: AsRef<[u8]>>(names: impl IntoIterator<Item = T>) -> Result<(), Refused> {
    match names.into_iter().any(|name| name.as_ref().len() > NAME_BYTES_MAX) {
        true => Err(Refused::NameTooLong),
        false => Ok(()),
    }
}
