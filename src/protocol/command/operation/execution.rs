//! `Execution`, through which one task reads keys as they are at the task's time, and collects the cells that it
//! writes. The task's caller merges those cells into the store afterwards.
//!
//! - **Names.** Commands use clients' key names. `Execution` maps them to *stored names*, which also encode the
//!   selected database.
//! - **Whole-key cells.** A key's *whole-key* cell is its string value, or the tombstone of a `DEL`. Either supersedes
//!   all older cells of the key, whatever their field.
//! - **Staging.** A single operation reads only the store. A transaction or script must also see its own earlier
//!   writes. After `Execution::start_staging`, its reads see the store with those writes applied (`staging`).
//! - **Causal context.** In eventual mode, each cell records which versions of it the writer had seen
//!   (`CellWrite::seen`).
//! - **Expired keys.** A key's *deadline* is its expiry time. An expired key's cells stay in the store until they are
//!   purged, so a write that recreates the key must supersede them, or they would reappear. `SET` does that with its
//!   whole-key cell. A write such as `HSET` includes an *end marker* instead. That cell supersedes the expired content,
//!   but spares the writes of other nodes that recreate the key concurrently (`store::ends`).

mod ttl;

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::clock_doubt::ClockDoubt;
use super::random::StableRng;
use super::staging::Staging;
use super::{Answer, MergeRules, Mode, Moment, Refused};
use crate::protocol::command::change;
use crate::protocol::command::context::{Context, Effects};
use crate::protocol::model::cell::{CellWrite, Cells, Content, Field, Key, RESERVED_PREFIX, Seen};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::{LEVEL_FLUSH_PER_DATABASE, LEVEL_LATE_WRITES};
use crate::protocol::model::role;
use crate::protocol::model::role::NAME_BYTES_MAX;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Version;
use crate::protocol::store::scan::Position;
use crate::protocol::store::{Extent, Kind, Limit, Reader, Store, VisibleKey};

/// The limit on the total size of the values that a transaction or script writes. Past it, a transaction's further
/// writes are refused and a script is aborted. A command of a few dozen bytes can create a value of the maximum size,
/// so even a short transaction could exhaust memory.
const WRITTEN_BYTES_MAX: usize = 256 << 20;

/// The handle through which one task reads and writes keys.
pub(in crate::protocol::command) struct Execution<'a> {
    /// What the task needs to know besides its arguments, such as the selected database and the wire level.
    pub(in crate::protocol::command) context: Context,
    pub(in crate::protocol::command) effects: Effects,
    /// The work that the task's scripts have used so far, in units of about one Lua instruction.
    pub(in crate::protocol::command) script_work: u64,
    /// For a read without the shard's lock: the limit on the data that it may touch, and how much of each key it needs
    /// (`Extent`).
    pub(in crate::protocol::command) read_limit: Option<(&'a Limit, Extent)>,
    /// Set for a write at a node whose clock is in doubt.
    pub(in crate::protocol::command) clock_doubt: Option<&'a ClockDoubt>,
    pub(in crate::protocol::command) rules: MergeRules,
    reader: &'a Reader,
    /// `None` for a read without the shard's lock, which has only `reader`.
    store: Option<&'a Store>,
    now: WallTime,
    random: StableRng,
    mode: Mode,
    writer: Origin,
    /// The cells that the task has written so far, in order.
    cells: Cells,
    /// The total size of the values in `cells`, and of the names in `missed_deletes`.
    written_bytes: usize,
    /// The latest time among the end markers that this task has written; see `causal_context`.
    end_marker_time_max: WallTime,
    staging: Option<Staging<'a>>,
    /// While staging, cells get their causal context only in `finish`. This lists each such cell's index in `cells`,
    /// with the value that `end_marker_time_max` had when the cell was written.
    awaiting_causal_context: Vec<(usize, WallTime)>,
    /// The stored names of the keys that a `DEL` of this transaction or script has not found, numbered in order.
    missed_deletes: BTreeMap<Key, usize>,
    /// The names of the keyspace events to attach to the next values, and to the next tombstones. `None` if this
    /// execution attaches none.
    event_hints: Option<(&'static str, &'static str)>,
    /// Whether the task has written a key that is reserved for the store itself. `finish` then refuses the task.
    has_written_reserved: bool,
}

/// A point that an [`Execution`] can return to.
pub(in crate::protocol::command) struct Savepoint {
    cell_count: usize,
    random: StableRng,
    end_marker_time_max: WallTime,
    published_count: usize,
    missed_delete_count: usize,
    has_written_reserved: bool,
}

impl<'a> Execution<'a> {
    pub(in crate::protocol::command) fn new(
        reader: &'a Reader,
        store: Option<&'a Store>,
        moment: Moment,
        mode: Mode,
        writer: Origin,
    ) -> Self {
        Self {
            context: Context::default(),
            effects: Effects::default(),
            script_work: 0,
            read_limit: None,
            clock_doubt: None,
            rules: MergeRules::default(),
            reader,
            store,
            now: moment.wall,
            random: StableRng::new(moment.seed),
            mode,
            writer,
            cells: Cells::new(),
            written_bytes: 0,
            end_marker_time_max: WallTime(0),
            staging: None,
            awaiting_causal_context: Vec::new(),
            missed_deletes: BTreeMap::new(),
            event_hints: None,
            has_written_reserved: false,
        }
    }

    /// Returns the cells to write, without those that the task has itself overwritten, and the final answer. A refused
    /// task writes no cells.
    #[inline]
    pub(in crate::protocol::command) fn finish(mut self, answer: Answer) -> (Cells, Answer) {
        if matches!(answer, Answer::Refused(_)) {
            return (Cells::new(), answer);
        } else if self.has_written_reserved {
            return (Cells::new(), Refused::Reserved.into());
        }
        // Staging applies the task's writes to large keys directly in the store, and undoes them when it is dropped.
        // Drop it first, so that the causal contexts below describe the store as it was before the task.
        let Some(surviving_indexes) =
            self.staging.take().map(|staging| staging.surviving_indexes())
        else {
            return (self.cells, answer);
        };
        for (index, end_marker_time_max) in std::mem::take(&mut self.awaiting_causal_context) {
            if surviving_indexes.binary_search(&index).is_ok() {
                let cell = &self.cells[index];
                let (key, mut seen) =
                    self.causal_context(&cell.key, &cell.field, &cell.content, end_marker_time_max);
                seen.merge(&cell.seen);
                cell.seen.iter().for_each(|dot| seen.insert_replaced(dot));
                (self.cells[index].key, self.cells[index].seen) = (key, seen);
            }
        }
        let mut indexes = 0..;
        self.cells.retain(|_| {
            indexes.next().is_some_and(|index| surviving_indexes.binary_search(&index).is_ok())
        });
        (self.cells, answer)
    }

    /// Returns the time from which relative TTLs are set and reported. In strong mode a task runs at the log's time
    /// (`now`), which may lag behind real time, so the log entry's proposer can name a later one.
    pub(super) fn ttl_start(&self) -> WallTime {
        self.now.max(self.context.ttl_start)
    }

    /// Records that a command sets or removes a TTL.
    #[inline]
    pub(super) fn record_ttl_change(&self) {
        self.clock_doubt.inspect(|doubt| doubt.record_ttl_change());
    }

    pub(in crate::protocol::command) fn mode(&self) -> Mode {
        self.mode
    }

    /// Whether another node may write the same keys concurrently, so that a command must choose cells that merge well
    /// with such writes.
    ///
    /// That is always so in eventual mode. From wire level 24 it is also so in strong mode, because late writes are
    /// then merged with the log's writes. Log entries of older levels assume that no concurrent write exists.
    pub(in crate::protocol::command) fn may_have_concurrent_writes(&self) -> bool {
        self.mode == Mode::Eventual || self.context.level >= Some(LEVEL_LATE_WRITES)
    }

    /// Returns the origin under which the task writes.
    pub(in crate::protocol::command) fn origin(&self) -> Origin {
        self.writer
    }

    /// Returns the time at which the task executes.
    pub(in crate::protocol::command) fn now(&self) -> WallTime {
        self.now
    }

    /// Returns a random number below `end`, which must not be zero.
    pub(in crate::protocol::command) fn random_below(&mut self, end: usize) -> usize {
        // Use `u64` on every platform, because all replicas must draw the same numbers.
        self.random.below(end as u64) as usize
    }

    /// Returns the store, for access beyond single keys. It is `None` for a read without the shard's lock, so a read
    /// may rely on it only if it declares `needs_whole_store`.
    pub(in crate::protocol::command) fn store(&self) -> Option<&'a Store> {
        self.store
    }

    /// Runs `run` with another database selected.
    pub(in crate::protocol::command) fn with_database<T>(
        &mut self,
        database: Database,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let selected = std::mem::replace(&mut self.context.database, database);
        let result = run(self);
        self.context.database = selected;
        result
    }

    /// Starts staging, so that later reads see this task's earlier writes. Call it before the first write.
    pub(in crate::protocol::command) fn start_staging(&mut self) {
        let (reader, origin) = (self.reader, self.origin());
        self.staging.get_or_insert_with(|| Staging::new(reader, origin));
    }

    /// Returns a savepoint for `roll_back`. Staging must have started. Until `release_savepoint`, the cells written so
    /// far keep their values even if they are overwritten, because a rollback needs them.
    pub(in crate::protocol::command) fn savepoint(&mut self) -> Savepoint {
        self.staging.iter_mut().for_each(|staging| staging.pin(self.cells.len()));
        Savepoint {
            cell_count: self.cells.len(),
            random: self.random.clone(),
            end_marker_time_max: self.end_marker_time_max,
            published_count: self.effects.published.len(),
            missed_delete_count: self.missed_deletes.len(),
            has_written_reserved: self.has_written_reserved,
        }
    }

    /// Undoes the writes, published messages and random draws since a savepoint.
    pub(in crate::protocol::command) fn roll_back(&mut self, savepoint: &Savepoint) {
        self.staging = None;
        self.cells.truncate(savepoint.cell_count);
        self.awaiting_causal_context.retain(|(index, _)| *index < savepoint.cell_count);
        self.effects.published.truncate(savepoint.published_count);
        self.missed_deletes.retain(|_, number| *number < savepoint.missed_delete_count);
        (self.random, self.end_marker_time_max, self.has_written_reserved) = (
            savepoint.random.clone(),
            savepoint.end_marker_time_max,
            savepoint.has_written_reserved,
        );
        // Rebuild the staging area from the cells that remain.
        let mut staging = Staging::new(self.reader, self.origin());
        self.cells
            .iter()
            .enumerate()
            .for_each(|(index, cell)| drop(staging.add(cell, index, self.now)));
        staging.pin(savepoint.cell_count);
        self.staging = Some(staging);
        let name_bytes = self.missed_deletes.keys().map(|name| name.len());
        self.written_bytes = self.cells.iter().map(value_bytes).chain(name_bytes).sum();
    }

    /// Ends the savepoint, after which the values of overwritten cells may be freed again.
    pub(in crate::protocol::command) fn release_savepoint(&mut self) {
        self.staging.iter_mut().for_each(Staging::unpin);
    }

    /// Returns how many cells were written so far, including overwritten ones.
    pub(in crate::protocol::command) fn cells_written(&self) -> usize {
        self.cells.len()
    }

    /// Whether the task's values have exceeded `WRITTEN_BYTES_MAX`.
    pub(in crate::protocol::command) fn exceeds_write_limit(&self) -> bool {
        self.written_bytes > WRITTEN_BYTES_MAX
    }

    /// Whether reads see this task's earlier writes.
    pub(in crate::protocol::command) fn is_staging(&self) -> bool {
        self.staging.is_some()
    }

    /// Turns on event hints: a written cell then carries the name of its keyspace event, where that cannot be derived
    /// from the cell itself. Without this call, `set_events` has no effect.
    pub(in crate::protocol::command) fn enable_event_hints(&mut self) {
        self.event_hints = Some(("", ""));
    }

    /// Sets the keyspace events for the cells written from here on: one for values, and one for tombstones. An empty
    /// name means the default event for that kind of cell.
    #[inline]
    pub(in crate::protocol::command) fn set_events(
        &mut self,
        value_event: &'static str,
        tombstone_event: &'static str,
    ) {
        self.event_hints = self.event_hints.and(Some((value_event, tombstone_event)));
    }

    /// Calls `visit` with the stored name of every key in all databases, taking staged writes into account.
    fn each_stored_key(&self, mut visit: impl FnMut(&Key, Kind)) {
        let Some(store) = self.store else { return };
        store
            .scan(0, usize::MAX, self.now, |key, kind| self.visit_key(key, Some(kind), &mut visit));
        self.new_keys().for_each(|key| self.visit_key(key, None, &mut visit));
    }

    /// Calls `visit` with the client's name of every key in the selected database.
    pub(in crate::protocol::command) fn each_key(&self, visit: impl FnMut(&[u8], Kind)) {
        self.each_stored_key(self.in_selected_database(visit));
    }

    /// Calls `visit` with the keys of one `SCAN` page of the selected database. Returns the next cursor.
    pub(super) fn scan(&self, cursor: u64, count: usize, visit: impl FnMut(&[u8], Kind)) -> u64 {
        let Some(store) = self.store else { return 0 };
        let page = store.scan_page(Position::from_cursor(cursor), count, SCANNED_MAX, self.now);
        let mut visit = self.in_selected_database(visit);
        page.keys.iter().for_each(|(key, kind)| self.visit_key(key, Some(*kind), &mut visit));
        // Add the keys that this task has created and that fall into the page.
        let new = self.new_keys().filter(|key| page.range.contains(&Position::of(key)));
        new.for_each(|key| self.visit_key(key, None, &mut visit));
        page.range.end.cursor()
    }

    /// Returns the staged keys that do not exist in the store.
    fn new_keys(&self) -> impl Iterator<Item = &Key> {
        let staged = self.staging.iter().flat_map(Staging::keys).map(|(key, _)| key);
        staged.filter(|key| !self.reader.contains(key, self.now))
    }

    /// Calls `visit` with a key and its type after staged writes, if it still exists. `kind` is its type in the store.
    fn visit_key(&self, key: &Key, kind: Option<Kind>, visit: &mut impl FnMut(&Key, Kind)) {
        let kind = match self.staging {
            Some(_) => self.read_stored(key, |view| view.kind()),
            None => kind,
        };
        kind.into_iter().for_each(|kind| visit(key, kind));
    }

    /// Adapts `visit` to take stored names: it skips the keys of other databases, and gets the client's name of the
    /// rest.
    fn in_selected_database(&self, mut visit: impl FnMut(&[u8], Kind)) -> impl FnMut(&Key, Kind) {
        let selected = self.context.database;
        move |key, kind| {
            let (database, name) = Database::split(key);
            if database == selected {
                visit(name, kind);
            }
        }
    }

    /// Counts the keys in the selected database. It adjusts the store's own count by the staged keys, so it needs no
    /// scan.
    pub(in crate::protocol::command) fn key_count(&self) -> usize {
        let Some(store) = self.store else { return 0 };
        let database = self.context.database;
        let staged = || {
            self.staging
                .iter()
                .flat_map(Staging::keys)
                .filter(|(key, _)| Database::of(key) == database)
        };
        let existed_count = staged().filter(|(_, existed)| *existed).count();
        let existing_count =
            staged().filter(|(key, _)| self.read_stored(key, |view| view.kind().is_some())).count();
        let (keys_in_store, _) = store.key_counts_in(database, self.now);
        (keys_in_store + existing_count).saturating_sub(existed_count)
    }

    /// Counts the keys of all databases, which is how many a full scan visits.
    pub(in crate::protocol::command) fn key_count_in_all_databases(&mut self) -> usize {
        Database::all().map(|database| self.with_database(database, |cx| cx.key_count())).sum()
    }

    /// Deletes the keys whose stored names `should_delete` accepts, as for `FLUSHDB` or `FLUSHALL`.
    pub(in crate::protocol::command) fn flush(&mut self, should_delete: impl Fn(&[u8]) -> bool) {
        let mut keys = Vec::new();
        // If the clock is in doubt, a key that looks expired may be live at the other nodes. So list the keys as of 1970.
        let (doubt, now) = (self.clock_doubt.take(), self.now);
        self.now = doubt.map_or(now, |_| WallTime(0));
        self.each_stored_key(|key, _| keys.extend(should_delete(key).then(|| key.clone())));
        (self.clock_doubt, self.now) = (doubt, now);
        // The order in which the keys were found differs between replicas. Sort them, so that all replicas write the
        // same cells under the same dots.
        keys.sort_unstable();
        keys.iter()
            .for_each(|key| self.put_stored(key, Field::whole_key(), Content::Tombstone, None));
    }

    #[inline]
    fn stored_name<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        self.context.database.stored_key(key)
    }

    #[inline]
    fn read_stored<T>(&self, key: &[u8], read: impl FnOnce(VisibleKey<'_>) -> T) -> T {
        let read = |view: VisibleKey<'_>| {
            self.clock_doubt.inspect(|doubt| doubt.record_read(&view));
            read(view)
        };
        match self.staging.as_ref().and_then(|staging| staging.copy_of(key, &self.cells)) {
            Some(draft) => draft.read_key(self.now, read),
            None => self.reader.read_key_limited(self.read_limit, key, self.now, read),
        }
    }

    /// Calls `read` with a key's visible content. `read` must not call back into this `Execution`.
    #[inline]
    pub(in crate::protocol::command) fn read<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(VisibleKey<'_>) -> T,
    ) -> T {
        self.read_stored(&self.stored_name(key), read)
    }

    /// Like [`Execution::read`], but fails with `WRONGTYPE` if the key has a type other than `kind`.
    pub(in crate::protocol::command) fn read_as<T>(
        &self,
        key: &[u8],
        kind: Kind,
        read: impl FnOnce(VisibleKey<'_>) -> T,
    ) -> Result<T, Refused> {
        self.read(key, |view| match view.kind() {
            Some(other) if other != kind => Err(Refused::WrongKind),
            _ => Ok(read(view)),
        })
    }

    /// Returns a key's type, or `None` if the key is absent or expired.
    pub(in crate::protocol::command) fn kind(&self, key: &[u8]) -> Option<Kind> {
        self.read(key, |view| view.kind())
    }

    /// Returns the hash of a key's visible cells that `WATCH` uses to detect changes.
    pub(in crate::protocol::command) fn watch_hash(&self, key: &[u8]) -> Version {
        self.read(key, |view| Version(view.watch_hash()))
    }

    /// Writes one cell.
    pub(in crate::protocol::command) fn put(&mut self, key: &[u8], field: Field, content: Content) {
        self.put_replacing(key, field, content, None);
    }

    /// Writes one cell, and adds `replaced_dot`, the dot of the value that it replaces, to its causal context. A dot of
    /// this task's own origin is left out, as in any value's causal context.
    #[inline]
    pub(in crate::protocol::command) fn put_replacing(
        &mut self,
        key: &[u8],
        field: Field,
        content: Content,
        replaced_dot: Option<Dot>,
    ) {
        self.has_written_reserved |=
            self.context.database == Database::DEFAULT && key.starts_with(RESERVED_PREFIX);
        self.put_stored(&self.stored_name(key), field, content, replaced_dot);
    }

    /// Runs `write`, which applies an orphan by writing its content anew. `source` is the orphan's dot. It is added to
    /// the causal context of each cell that `write` produces, to record what the cell was made from. A dot of this
    /// task's own origin is left out.
    pub(in crate::protocol::command) fn with_source_orphan<T>(
        &mut self,
        source: Option<Dot>,
        write: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let (first_index, own_origin) = (self.cells.len(), self.origin());
        let result = write(self);
        if let Some(source) = source.filter(|source| source.origin != own_origin) {
            self.cells[first_index..].iter_mut().for_each(|cell| cell.seen.insert(source));
        }
        result
    }

    /// Writes one cell under a stored name, which may be reserved.
    pub(in crate::protocol::command) fn put_stored(
        &mut self,
        key: &[u8],
        field: Field,
        content: Content,
        replaced_dot: Option<Dot>,
    ) {
        let index = self.cells.len();
        let (key, mut seen) = match self.mode {
            Mode::Eventual if !self.is_staging() => {
                self.causal_context(key, &field, &content, self.end_marker_time_max)
            }
            // Staging changes large keys directly in the store, so the store may show this task's own writes now. The
            // causal context must not include those. So leave it empty here, and let `finish` fill it in after staging
            // has undone them.
            Mode::Eventual => {
                self.awaiting_causal_context.push((index, self.end_marker_time_max));
                (Key::from(key), Seen::default())
            }
            // All voters execute the task and must write identical cells, but their stores may differ in tombstones and
            // old versions. So strong writes take no causal context from the store.
            Mode::Strong => (Key::from(key), Seen::default()),
        };
        if let Some(replaced_dot) =
            replaced_dot.filter(|replaced_dot| replaced_dot.origin != self.origin())
        {
            seen.insert_replaced(replaced_dot);
        }
        let mut cell = CellWrite { key, field, content, seen };
        if let Some((value_event, tombstone_event)) = self.event_hints {
            change::attach_hint(&mut cell, value_event, tombstone_event);
        }
        self.written_bytes += value_bytes(&cell);
        for overwritten_index in
            self.staging.iter_mut().flat_map(|staging| staging.add(&cell, index, self.now))
        {
            // Free the overwritten value now: it may be large, and every operation of the transaction may write
            // another. `finish` drops the cell itself.
            self.written_bytes -= value_bytes(&self.cells[overwritten_index]);
            self.cells[overwritten_index].content = Content::Tombstone;
        }
        self.cells.push(cell);
    }

    /// Returns the key, sharing the store's allocation where possible, and the causal context for writing a cell in
    /// eventual mode.
    #[inline]
    fn causal_context(
        &self,
        key: &[u8],
        field: &Field,
        content: &Content,
        end_marker_time_max: WallTime,
    ) -> (Key, Seen) {
        let (key, mut seen) =
            self.reader.prepare_write_at(key, field, content, self.origin(), self.now);
        // `expired_until` is the time up to which a cell's writer knew of the key's expiries. For an expired key,
        // `prepare_write_at` has set it to `self.now`. An end marker supersedes the cells whose `expired_until` is
        // below the marker's time, and the marker's time can be later than `self.now` if the clocks of the key's
        // earlier writers were ahead.
        //
        // Suppose that `self.now` is 100 and this task's marker has the time 105. Another node that recreates the key
        // from the same cells also writes a marker for 105, which could supersede this cell. So raise `expired_until`
        // to 105.
        if seen.expired_until() > WallTime(0) {
            seen.insert_expired_until(end_marker_time_max);
        }
        (key, seen)
    }

    /// Deletes a key. Returns whether it existed.
    pub(in crate::protocol::command) fn delete(&mut self, key: &[u8]) -> bool {
        // A key that looks expired may be live at another node, by a renewal or by its clock, and is deleted too. The
        // effect then does not depend on the clock, so keep this read from refusing the task. Voters cannot do that,
        // because they purge expired keys at different times.
        let doubt = self.clock_doubt.take();
        let deletes_expired =
            doubt.is_some() || self.rules.replaces_missed_keys && self.mode == Mode::Eventual;
        let (exists, leftover) =
            self.read(key, |view| (view.kind().is_some(), view.invisible_deadline()));
        let is_expired = leftover.is_some_and(|it| it <= self.now || doubt.is_some());
        if exists || deletes_expired && is_expired {
            self.put(key, Field::whole_key(), Content::Tombstone);
        } else if self.rules.replaces_missed_keys && self.is_staging() {
            let (name, number) = (Key::from(&*self.stored_name(key)), self.missed_deletes.len());
            self.missed_deletes.entry(name).or_insert_with(|| {
                self.written_bytes += key.len();
                number
            });
        }
        self.clock_doubt = doubt;
        exists
    }

    /// Empties the destination key of a command, before the command stores its result there. If the result
    /// `has_elements`, this writes a tombstone even for an absent key, so that the result replaces expired content and
    /// older concurrent writes.
    pub(in crate::protocol::command) fn clear_destination(
        &mut self,
        key: &[u8],
        has_elements: bool,
    ) {
        if has_elements || self.kind(key).is_some() {
            self.put(key, Field::whole_key(), Content::Tombstone);
        }
    }

    /// Prepares an absent or expired key for its first write, so that neither expired content nor an old TTL returns.
    /// Does nothing if the key exists.
    ///
    /// In strong mode, all voters must write the same number of cells, so that the following cells get the same dots
    /// everywhere. But voters purge expired keys at different times. If voter A still stores the expired key and voter
    /// B has purged it, only A needs an end marker. So B writes a *filler* instead, a cell that only uses up a dot.
    pub(in crate::protocol::command) fn prepare_new_key(&mut self, key: &[u8]) {
        // `FLUSHALL ASYNC` and `FLUSHDB ASYNC` hide keys before they delete them, so a key that looks absent may still
        // have old cells. Only a whole-key cell replaces those. So while such a command is in progress, a new key
        // begins with a whole-key tombstone. From wire level 25 that applies only to the database being flushed, and
        // below that level to all databases.
        let is_flushing = |store: &Store| {
            if self.context.level >= Some(LEVEL_FLUSH_PER_DATABASE) {
                store.is_flushing_database(self.context.database)
            } else {
                store.is_flushing()
            }
        };
        // After a `DEL` in the same task, the new key must also replace what other nodes have written meanwhile.
        let was_deleted = !self.missed_deletes.is_empty()
            && self.missed_deletes.contains_key(&*self.stored_name(key));
        if was_deleted || !self.may_have_concurrent_writes() || self.store.is_some_and(is_flushing)
        {
            return self.replace_absent_key(key);
        }
        // A key that looks absent may still have deadlines in the store. If it has expired, this also reads the time
        // that an end marker for the key would get.
        let now = self.now;
        let read_leftover_ttl = |view: VisibleKey<'_>| {
            let is_expired = view.invisible_deadline().is_some_and(|deadline| deadline <= now);
            view.all_deadlines().next().map(|_| is_expired.then(|| view.end_marker_time()))
        };
        let Some(leftover_ttl) =
            self.read(key, |view| view.kind().is_none().then(|| read_leftover_ttl(view)))
        else {
            // The key exists.
            return;
        };
        let stored_name = self.stored_name(key);
        let is_first_write =
            self.staging.as_ref().is_none_or(|staging| !staging.has_written(&stored_name));
        match leftover_ttl {
            // The key has not expired, but it is empty and only its TTL is left. Remove that TTL.
            Some(None) => return self.with_events(("", ""), |cx| cx.remove_deadlines(key)),
            Some(Some(marker_time)) => {
                self.end_marker_time_max = self.end_marker_time_max.max(marker_time);
                // The key has expired, and needs an end marker. But suppose that all members have agreed that the key
                // may be purged, and that member B has purged it and then written it anew. B no longer knew of the
                // expiry, so a normal marker would supersede B's write. So after such an agreement write a *blank*
                // marker, which supersedes nothing. The agreement already makes each member drop the key's old cells.
                let is_agreed_purgeable =
                    self.store.is_some_and(|store| store.is_agreed_purgeable(&stored_name));
                return self.put_unhinted_tombstone(
                    key,
                    role::end_marker_field(if is_agreed_purgeable {
                        role::BLANK_END_DEADLINE
                    } else {
                        marker_time
                    }),
                );
            }
            None => {}
        }
        // This replica stores no deadline for the key, but another voter may. Use up the dot of that voter's end
        // marker.
        if self.mode == Mode::Strong && is_first_write {
            self.put_unhinted_tombstone(key, role::filler_field());
        }
    }

    /// Like `prepare_new_key`, but writes a whole-key tombstone. That also supersedes other nodes' concurrent writes to
    /// the key, if their stamps are lower. Use it for values that cannot or need not merge with such writes.
    pub(in crate::protocol::command) fn replace_absent_key(&mut self, key: &[u8]) {
        if self.kind(key).is_none() {
            self.put_unhinted_tombstone(key, Field::whole_key());
        }
    }

    /// Writes a tombstone without a keyspace event hint.
    fn put_unhinted_tombstone(&mut self, key: &[u8], field: Field) {
        self.with_events(("", ""), |cx| cx.put(key, field, Content::Tombstone));
    }

    /// Runs `write` with other keyspace events; see `set_events`.
    fn with_events(&mut self, events: (&'static str, &'static str), write: impl FnOnce(&mut Self)) {
        let usual_events = self.event_hints;
        self.event_hints = usual_events.and(Some(events));
        write(self);
        self.event_hints = usual_events;
    }

    /// Removes the TTL of a collection of `kind` that has lost its last element. Concurrent writes can leave a key with
    /// cells of two types, such as a set and a hash, of which clients see only one. Emptying the visible one would
    /// reveal the other, so in that case this deletes the whole key instead.
    pub(in crate::protocol::command) fn on_collection_emptied(&mut self, key: &[u8], kind: Kind) {
        if self.may_have_concurrent_writes()
            && self.read(key, |view| view.has_other_type_than(kind))
        {
            self.put_unhinted_tombstone(key, Field::whole_key())
        } else {
            self.remove_any_ttl(key)
        }
    }
}

fn value_bytes(cell: &CellWrite) -> usize {
    cell.content.value().map_or(0, <[u8]>::len)
}

/// Checks that field or member names are within a cell's size limit.
pub(in crate::protocol::command) fn check_names<T: AsRef<[u8]>>(
    names: impl IntoIterator<Item = T>,
) -> Result<(), Refused> {
    if names.into_iter().any(|name| name.as_ref().len() > NAME_BYTES_MAX) {
        Err(Refused::NameTooLong)
    } else {
        Ok(())
    }
}

/// The maximum number of keys in one `SCAN` page before filtering, whatever its `COUNT` hint. `KEYS` in the listener
/// also releases the shard's lock after this many. Visiting that many keys takes under a millisecond.
pub(crate) const SCANNED_MAX: usize = 1_000;
