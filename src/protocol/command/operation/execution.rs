//! The execution context of a task: what keys show at its moment, and the cells that it writes.
//!
//! Callers use clients' key names; the context maps them into the selected database. A single operation reads the
//! store and gathers cells. Once [`Execution::stage`] is called, later reads also see earlier writes (`staging`).

use std::borrow::Cow;

use super::random::Sequence;
use super::staging::Staging;
use super::{Answer, Mode, Moment, Refused, Writer};
use crate::protocol::command::change;
use crate::protocol::command::context::{Context, Effects};
use crate::protocol::model::cell::{CellWrite, Cells, Content, Field, Key, RESERVED_PREFIX, Seen};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::{LEVEL_0_5, LEVEL_0_6};
use crate::protocol::model::role;
use crate::protocol::model::role::NAME_BYTES_MAX;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Version;
use crate::protocol::store::scan::Position;
use crate::protocol::store::{Extent, Kind, Limit, Reader, Shown, Store};

/// How many bytes of values a batch may write: a few dozen bytes can ask for a value of the longest kind, so a short
/// batch could ask for more than any memory.
const BATCH_BYTES_MAX: usize = 256 << 20;

/// See the module's documentation.
pub(in crate::protocol::command) struct Execution<'a> {
    pub(in crate::protocol::command) context: Context,
    pub(in crate::protocol::command) effects: Effects,
    /// The work of the scripts so far.
    pub(in crate::protocol::command) work: u64,
    /// For a read without the shard's lock.
    pub(in crate::protocol::command) limit: Option<(&'a Limit, Extent)>,
    reader: &'a Reader,
    store: Option<&'a Store>,
    now: WallTime,
    random: Sequence,
    mode: Mode,
    writer: Writer,
    cells: Cells,
    /// Of their values.
    bytes: usize,
    /// The last end of a key that is written again.
    end: WallTime,
    staging: Option<Staging<'a>>,
    /// Staged cells that do not say yet what their writer had seen, each with `end` as it was then.
    unprepared: Vec<(usize, WallTime)>,
    /// The keyspace events for values and for tombstones; `None` if cells carry no hints.
    events: Option<(&'static str, &'static str)>,
    has_written_reserved: bool,
}

/// A point that an [`Execution`] can return to.
pub(in crate::protocol::command) struct Savepoint {
    length: usize,
    random: Sequence,
    end: WallTime,
    published: usize,
    has_written_reserved: bool,
}

impl<'a> Execution<'a> {
    pub(in crate::protocol::command) fn new(
        reader: &'a Reader,
        store: Option<&'a Store>,
        moment: Moment,
        mode: Mode,
        writer: Writer,
    ) -> Self {
        Self {
            context: Context::default(),
            effects: Effects::default(),
            work: 0,
            limit: None,
            reader,
            store,
            now: moment.wall,
            random: Sequence::new(moment.dice),
            mode,
            writer,
            cells: Cells::new(),
            bytes: 0,
            end: WallTime(0),
            staging: None,
            unprepared: Vec::new(),
            events: None,
            has_written_reserved: false,
        }
    }

    /// The cells to be written and the final answer. A refused task writes none.
    #[inline]
    pub(in crate::protocol::command) fn finish(mut self, answer: Answer) -> (Cells, Answer) {
        if matches!(answer, Answer::Refused(_)) {
            return (Cells::new(), answer);
        } else if self.has_written_reserved {
            return (Cells::new(), Refused::Reserved.into());
        }
        // This returns the lent keys, so that the store can tell what the writer had seen.
        let Some(live) = self.staging.take().map(|staging| staging.live_cells()) else {
            return (self.cells, answer);
        };
        for (at, end) in std::mem::take(&mut self.unprepared) {
            if live.binary_search(&at).is_ok() {
                let cell = &self.cells[at];
                let (key, seen) = self.prepare(&cell.key, &cell.field, &cell.content, end);
                self.cells[at].key = key;
                self.cells[at].seen.merge(&seen);
            }
        }
        let mut places = 0..;
        self.cells.retain(|_| places.next().is_some_and(|at| live.binary_search(&at).is_ok()));
        (self.cells, answer)
    }

    /// The time from which relative TTLs are set and reported.
    pub(super) fn ttl_start(&self) -> WallTime {
        self.now.max(self.context.ttl_start)
    }

    pub(in crate::protocol::command) fn mode(&self) -> Mode {
        self.mode
    }

    /// Whether the cells must merge with writes that this task has not seen. Only log entries below level 24 assume
    /// that there are none.
    pub(in crate::protocol::command) fn merges(&self) -> bool {
        self.mode == Mode::Eventual || self.context.level >= Some(LEVEL_0_5)
    }

    /// Who writes.
    pub(in crate::protocol::command) fn origin(&self) -> Origin {
        self.writer.origin
    }

    /// The time that counts.
    pub(in crate::protocol::command) fn now(&self) -> WallTime {
        self.now
    }

    /// A number below `end`, which is not zero.
    pub(in crate::protocol::command) fn below(&mut self, end: usize) -> usize {
        // As many bits on every machine: all replicas have to throw the same.
        self.random.below(end as u64) as usize
    }

    /// The store, for what goes beyond single keys; only operations that say so may use it.
    pub(in crate::protocol::command) fn store(&self) -> Option<&'a Store> {
        self.store
    }

    /// Runs `run` with another database selected.
    pub(in crate::protocol::command) fn within<T>(
        &mut self,
        database: Database,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let selected = std::mem::replace(&mut self.context.database, database);
        let result = run(self);
        self.context.database = selected;
        result
    }

    /// From now on operations see what those before them have done. Call it before the first write.
    pub(in crate::protocol::command) fn stage(&mut self) {
        let (reader, origin) = (self.reader, self.origin());
        self.staging.get_or_insert_with(|| Staging::new(reader, origin));
    }

    /// Marks the present state of a staged context. Until [`Execution::release`], replaced cells keep their values.
    pub(in crate::protocol::command) fn savepoint(&mut self) -> Savepoint {
        self.staging.iter_mut().for_each(|it| it.pin(self.cells.len()));
        Savepoint {
            length: self.cells.len(),
            random: self.random.clone(),
            end: self.end,
            published: self.effects.published.len(),
            has_written_reserved: self.has_written_reserved,
        }
    }

    /// Undoes everything since a savepoint.
    pub(in crate::protocol::command) fn roll_back(&mut self, to: &Savepoint) {
        self.staging = None;
        self.cells.truncate(to.length);
        self.unprepared.retain(|(at, _)| *at < to.length);
        self.effects.published.truncate(to.published);
        (self.random, self.end, self.has_written_reserved) =
            (to.random.clone(), to.end, to.has_written_reserved);
        let mut staging = Staging::new(self.reader, self.origin());
        self.cells.iter().enumerate().for_each(|(at, cell)| drop(staging.add(cell, at, self.now)));
        staging.pin(to.length);
        self.staging = Some(staging);
        self.bytes = self.cells.iter().map(value_bytes).sum();
    }

    /// Ends the savepoint.
    pub(in crate::protocol::command) fn release(&mut self) {
        self.staging.iter_mut().for_each(Staging::unpin);
    }

    /// How many cells were written so far, replaced ones included.
    pub(in crate::protocol::command) fn written(&self) -> usize {
        self.cells.len()
    }

    /// Whether the batch has written as much as one may.
    pub(in crate::protocol::command) fn is_full(&self) -> bool {
        self.bytes > BATCH_BYTES_MAX
    }

    /// Whether operations see what those before them have done.
    pub(in crate::protocol::command) fn is_staged(&self) -> bool {
        self.staging.is_some()
    }

    /// Lets cells carry the name of their keyspace event; see [`change::hint`].
    pub(in crate::protocol::command) fn hint_events(&mut self) {
        self.events = Some(("", ""));
    }

    /// Names the keyspace events of the next values and tombstones. An empty name is derived from the cell.
    #[inline]
    pub(in crate::protocol::command) fn name_events(
        &mut self,
        of_values: &'static str,
        of_tombstones: &'static str,
    ) {
        self.events = self.events.and(Some((of_values, of_tombstones)));
    }

    /// Hands the stored names of all keys of all databases to `found`, with what is staged.
    fn each_stored(&self, mut found: impl FnMut(&Key, Kind)) {
        let Some(store) = self.store else { return };
        store.scan(0, usize::MAX, self.now, |key, kind| self.find(key, Some(kind), &mut found));
        self.new_keys().for_each(|key| self.find(key, None, &mut found));
    }

    /// Hands all keys of the selected database to `found`, by clients' names.
    pub(in crate::protocol::command) fn each_key(&self, found: impl FnMut(&[u8], Kind)) {
        self.each_stored(self.selected(found));
    }

    /// The same for one page of a `SCAN`. Returns the next cursor.
    pub(super) fn scan(&self, cursor: u64, count: usize, found: impl FnMut(&[u8], Kind)) -> u64 {
        let Some(store) = self.store else { return 0 };
        let page = store.page(Position::from_cursor(cursor), count, SCANNED_MAX, self.now);
        let mut found = self.selected(found);
        page.keys.iter().for_each(|(key, kind)| self.find(key, Some(*kind), &mut found));
        let new = self.new_keys().filter(|key| page.range.contains(&Position::of(key)));
        new.for_each(|key| self.find(key, None, &mut found));
        page.range.end.cursor()
    }

    /// The keys that the batch has staged and the store does not show.
    fn new_keys(&self) -> impl Iterator<Item = &Key> {
        let staged = self.staging.iter().flat_map(Staging::keys).map(|(key, _)| key);
        staged.filter(|key| !self.reader.contains(key, self.now))
    }

    /// Hands on a key that has `kind` in the store, as the batch has left it.
    fn find(&self, key: &Key, kind: Option<Kind>, found: &mut impl FnMut(&Key, Kind)) {
        let kind = match self.staging {
            Some(_) => self.look_stored(key, |shown| shown.kind()),
            None => kind,
        };
        kind.into_iter().for_each(|kind| found(key, kind));
    }

    fn selected(&self, mut found: impl FnMut(&[u8], Kind)) -> impl FnMut(&Key, Kind) {
        let selected = self.context.database;
        move |key, kind| {
            let (database, name) = Database::split(key);
            if database == selected {
                found(name, kind);
            }
        }
    }

    /// How many keys the selected database has. What is staged is counted by itself, as the store knows its own
    /// number without looking at its keys.
    pub(in crate::protocol::command) fn keys_shown(&self) -> usize {
        let Some(store) = self.store else { return 0 };
        let database = self.context.database;
        let staged = || {
            self.staging
                .iter()
                .flat_map(Staging::keys)
                .filter(|(key, _)| Database::of(key) == database)
        };
        let before = staged().filter(|(_, existed)| *existed).count();
        let after = staged()
            .filter(|(key, _)| self.look_stored(key, |shown| shown.kind().is_some()))
            .count();
        (store.keys_in(database, self.now).0 + after).saturating_sub(before)
    }

    /// How many keys a scan passes.
    pub(in crate::protocol::command) fn keys_in_all_databases(&mut self) -> usize {
        Database::all().map(|database| self.within(database, |cx| cx.keys_shown())).sum()
    }

    /// Deletes the keys whose stored names `covers` accepts.
    pub(in crate::protocol::command) fn flush(&mut self, covers: impl Fn(&[u8]) -> bool) {
        let mut keys = Vec::new();
        self.each_stored(|key, _| keys.extend(covers(key).then(|| key.clone())));
        // Their order is that of the slots, which differs from replica to replica.
        keys.sort_unstable();
        keys.iter()
            .for_each(|key| self.put_stored(key, Field::whole_key(), Content::Tombstone, None));
    }

    #[inline]
    fn stored<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        self.context.database.stored(key)
    }

    #[inline]
    fn look_stored<T>(&self, key: &[u8], read: impl FnOnce(Shown<'_>) -> T) -> T {
        match self.staging.as_ref().and_then(|staging| staging.copy_of(key, &self.cells)) {
            Some(draft) => draft.look(self.now, read),
            None => self.reader.look_within(self.limit, key, self.now, read),
        }
    }

    /// Hands what a key shows to `read`, which must not come back to the execution context.
    #[inline]
    pub(in crate::protocol::command) fn look<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(Shown<'_>) -> T,
    ) -> T {
        self.look_stored(&self.stored(key), read)
    }

    /// As [`Execution::look`], for an operation on one kind of value: any other kind is refused.
    pub(in crate::protocol::command) fn look_for<T>(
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
    pub(in crate::protocol::command) fn kind(&self, key: &[u8]) -> Option<Kind> {
        self.look(key, |shown| shown.kind())
    }

    /// Names what a key holds.
    pub(in crate::protocol::command) fn version(&self, key: &[u8]) -> Version {
        self.look(key, |shown| Version(shown.version()))
    }

    /// Writes one cell.
    pub(in crate::protocol::command) fn put(&mut self, key: &[u8], field: Field, content: Content) {
        self.put_over(key, field, content, None);
    }

    /// Writes one cell over a version that the operation depends on.
    #[inline]
    pub(in crate::protocol::command) fn put_over(
        &mut self,
        key: &[u8],
        field: Field,
        content: Content,
        over: Option<Dot>,
    ) {
        self.has_written_reserved |=
            self.context.database == Database::DEFAULT && key.starts_with(RESERVED_PREFIX);
        self.put_stored(&self.stored(key), field, content, over);
    }

    /// Runs `write`, whose cells then name the version that they are made from.
    pub(in crate::protocol::command) fn made_from<T>(
        &mut self,
        source: Option<Dot>,
        write: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let (first, own) = (self.cells.len(), self.origin());
        let result = write(self);
        if let Some(source) = source.filter(|it| it.origin != own) {
            self.cells[first..].iter_mut().for_each(|cell| cell.seen.insert(source));
        }
        result
    }

    /// Writes one cell under a stored name, which may be reserved.
    pub(in crate::protocol::command) fn put_stored(
        &mut self,
        key: &[u8],
        field: Field,
        content: Content,
        over: Option<Dot>,
    ) {
        let at = self.cells.len();
        let (key, mut seen) = match self.mode {
            Mode::Eventual if !self.is_staged() => self.prepare(key, &field, &content, self.end),
            Mode::Eventual => {
                self.unprepared.push((at, self.end));
                (Key::from(key), Seen::default())
            }
            // What else a replica has seen of the cell is its own affair.
            Mode::Strong => (Key::from(key), Seen::default()),
        };
        if let Some(over) = over.filter(|over| over.origin != self.origin()) {
            seen.insert(over);
        }
        let mut cell = CellWrite { key, field, content, seen };
        if let Some((of_values, of_tombstones)) = self.events {
            change::hint(&mut cell, of_values, of_tombstones);
        }
        self.bytes += value_bytes(&cell);
        for replaced in self.staging.iter_mut().flat_map(|it| it.add(&cell, at, self.now)) {
            // Its value may be long, and as many may follow as the batch has operations.
            self.bytes -= value_bytes(&self.cells[replaced]);
            self.cells[replaced].content = Content::Tombstone;
        }
        self.cells.push(cell);
    }

    /// The key as the store keeps it, and what this writer has seen of a cell in eventual mode.
    #[inline]
    fn prepare(&self, key: &[u8], field: &Field, content: &Content, end: WallTime) -> (Key, Seen) {
        let (key, mut seen) = self.reader.prepare_for(key, field, content, self.origin(), self.now);
        if seen.ends() > WallTime(0) {
            seen.insert_ends(end);
        }
        (key, seen)
    }

    /// Deletes a key, if it shows; says whether it did.
    pub(in crate::protocol::command) fn delete(&mut self, key: &[u8]) -> bool {
        let shows = self.kind(key).is_some();
        if shows {
            self.put(key, Field::whole_key(), Content::Tombstone);
        }
        shows
    }

    /// Empties a key that gets the result of a command. `is_filled`: whether that result has elements.
    pub(in crate::protocol::command) fn clear(&mut self, key: &[u8], is_filled: bool) {
        if is_filled || self.kind(key).is_some() {
            self.put(key, Field::whole_key(), Content::Tombstone);
        }
    }

    /// Prepares a key that shows nothing for its first write, so that neither expired content nor an old TTL returns.
    ///
    /// Voters purge expired keys at different times, but must use up the same dots. So one that needs no end writes a
    /// filler in its place.
    pub(in crate::protocol::command) fn begin(&mut self, key: &[u8]) {
        // A flush hides a key until all of it is replaced. Voters below level 25 do so in every database.
        let is_flushing = |store: &Store| match self.context.level >= Some(LEVEL_0_6) {
            true => store.is_flushing_database(self.context.database),
            false => store.is_flushing(),
        };
        if !self.merges() || self.store.is_some_and(is_flushing) {
            return self.begin_exclusive(key);
        }
        let left = |shown: Shown<'_>| shown.left_deadline().map(|at| (at, shown.end()));
        let Some(left) = self.look(key, |shown| shown.kind().is_none().then(|| left(shown))) else {
            return;
        };
        let (now, stored) = (self.now, self.stored(key));
        let is_first = self.staging.as_ref().is_none_or(|it| !it.has_written(&stored));
        match left {
            Some((deadline, _)) if deadline > now => {
                return self.put_quietly(key, role::deadline_field());
            }
            Some((_, end)) => {
                self.end = self.end.max(end);
                // Others may have forgotten an agreed key, and an end would cover what they write.
                let is_agreed = self.store.is_some_and(|store| store.is_agreed(&stored));
                return self.put_quietly(
                    key,
                    role::end_field(if is_agreed { role::BLANK_END } else { end }),
                );
            }
            None => {}
        }
        if self.mode == Mode::Strong && is_first {
            self.put_quietly(key, role::filler_field());
        }
    }

    /// As [`Self::begin`], for a value that cannot merge: it defeats concurrent writes to the key.
    pub(in crate::protocol::command) fn begin_exclusive(&mut self, key: &[u8]) {
        if self.kind(key).is_none() {
            self.put_quietly(key, Field::whole_key());
        }
    }

    /// Writes a tombstone that names no keyspace event.
    fn put_quietly(&mut self, key: &[u8], field: Field) {
        let events = self.events.take();
        self.put(key, field, Content::Tombstone);
        self.events = events;
    }

    /// Sets the deadline of a key that shows; one that has passed deletes it.
    pub(in crate::protocol::command) fn expire(&mut self, key: &[u8], at: u64) {
        if at <= self.now.0 {
            self.put(key, Field::whole_key(), Content::Tombstone);
        } else {
            let value = Content::from(&role::deadline_value(at)[..]);
            self.put(key, role::deadline_field(), value);
        }
    }

    /// Takes the deadline of a key away; says whether there was one.
    pub(in crate::protocol::command) fn persist(&mut self, key: &[u8]) -> bool {
        let had = self.look(key, |shown| shown.kind().is_some() && shown.deadline().is_some());
        if had {
            self.put(key, role::deadline_field(), Content::Tombstone);
        }
        had
    }

    /// A key has lost its last element: its deadline goes as well.
    pub(in crate::protocol::command) fn end(&mut self, key: &[u8]) {
        // A transaction sees its own removals, so there the key is empty already.
        let is_left = |shown: Shown<'_>| shown.left_deadline().is_some();
        if !self.persist(key) && self.merges() && self.look(key, is_left) {
            self.put(key, role::deadline_field(), Content::Tombstone);
        }
    }

    /// As [`Self::end`] for a collection of `kind`. A concurrent value of another type, which it has hidden, goes too.
    pub(in crate::protocol::command) fn end_collection(&mut self, key: &[u8], kind: Kind) {
        match self.merges() && self.look(key, |shown| shown.has_other_than(kind)) {
            true => self.put_quietly(key, Field::whole_key()),
            false => self.end(key),
        }
    }
}

fn value_bytes(cell: &CellWrite) -> usize {
    cell.content.value().map_or(0, <[u8]>::len)
}

/// Refuses names that no cell can have.
pub(in crate::protocol::command) fn fits<T: AsRef<[u8]>>(
    names: impl IntoIterator<Item = T>,
) -> Result<(), Refused> {
    match names.into_iter().any(|name| name.as_ref().len() > NAME_BYTES_MAX) {
        true => Err(Refused::NameTooLong),
        false => Ok(()),
    }
}

/// Most keys that one `SCAN` looks at, whatever its `COUNT`, which is a hint, and that `KEYS` looks at between two
/// breaths: under a millisecond with the shard locked.
pub const SCANNED_MAX: usize = 1_000;
