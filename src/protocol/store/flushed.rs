//! Keys that a flush has hidden and that are not deleted yet.
//!
//! Deleting a million keys takes seconds. An asynchronous flush in strong mode therefore writes only one *mark* for
//! each database, a cell of the reserved key `MARKS_KEY`. From then on, a key of that database whose cells are older
//! than the mark is *hidden*: it is invisible and is not counted. The *sweep* (`lifecycle::sweep`) deletes those keys a
//! few at a time, and then the mark.
//!
//! The store's own key counts include hidden keys, so `DBSIZE` and the like cannot use them during a flush. Instead,
//! this module counts the keys that were written after each mark.
//!
//! The first write to a hidden key replaces all its cells, so any one cell shows whether a key is older than the mark.
//! Marks do not outlast strong mode: a switch or a recovery deletes the remaining keys at once.

use std::collections::BTreeSet;

use super::index::KeyId;
use super::map::{Map, ReadGuard};
use super::view::View;
use super::{Indexes, Store};
use crate::protocol::model::cell::{Field, Key, is_reserved};
use crate::protocol::model::database::{DATABASE_INDEXES, Database};
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;

/// The reserved key that stores the flush marks.
pub(in crate::protocol) const MARKS_KEY: &[u8] = b"\0quorumor/flushed";

/// Returns the field that stores a database's mark.
pub(in crate::protocol) fn mark_field(database: Database) -> Field {
    Field::new(&[database.index() as u8])
}

/// Whether `key` is the key that stores the flush marks.
pub(in crate::protocol) fn is_marks_key(key: &[u8]) -> bool {
    key == MARKS_KEY
}

/// The current flush marks, by database.
#[derive(Default)]
pub(super) struct FlushMarks {
    /// `None` if no database has a mark.
    by_database: Option<Box<[Option<FlushMark>; DATABASE_INDEXES]>>,
}

/// A mark's stamp, with the number and the deadlines of the live keys that are newer.
struct FlushMark {
    stamp: Stamp,
    live_count: usize,
    deadlines: BTreeSet<(u64, KeyId)>,
}

/// A live key that is newer than its database's mark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PostFlushKey {
    database: Database,
    deadline: Option<(u64, KeyId)>,
}

impl View<'_> {
    /// Whether this is a client's key that was last written before the mark with this stamp.
    fn is_older_than(&self, mark: Stamp) -> bool {
        !is_reserved(self.key()) && self.cells().next().is_some_and(|cell| cell.stamp() < mark)
    }
}

impl Map {
    /// The entry of a key, unless a flush hides it.
    #[inline]
    pub(super) fn get_unless_flushed(&self, key: &[u8]) -> Option<ReadGuard<'_>> {
        let mark = if self.has_flush_marks() { self.read_mark(Database::of(key)) } else { None };
        self.get(key).filter(|entry| mark.is_none_or(|mark| !entry.view().is_older_than(mark)))
    }

    /// Reads the stamp of a database's mark from its cell.
    #[cold]
    fn read_mark(&self, database: Database) -> Option<Stamp> {
        self.get(MARKS_KEY)?
            .view()
            .cell(&mark_field(database))
            .filter(|cell| cell.is_live())
            .map(|cell| cell.stamp())
    }
}

impl FlushMarks {
    fn of(&self, database: Database) -> Option<&FlushMark> {
        self.by_database.as_ref()?[database.index()].as_ref()
    }

    /// Whether a flush hides this key.
    #[inline]
    pub(super) fn hides(&self, entry: &View<'_>) -> bool {
        self.by_database.is_some()
            && self
                .of(Database::of(entry.key()))
                .is_some_and(|mark| entry.is_older_than(mark.stamp))
    }

    /// Returns the key's contribution to its mark's totals, or `None` unless the key is live and newer than a mark.
    #[inline]
    pub(super) fn contribution(&self, entry: &View<'_>, key_id: KeyId) -> Option<PostFlushKey> {
        self.by_database.as_ref()?;
        let database = Database::of(entry.key());
        let is_newer = !entry.is_older_than(self.of(database)?.stamp);
        (is_newer && entry.is_live() && !is_reserved(entry.key())).then(|| PostFlushKey {
            database,
            deadline: entry.deadline().map(|deadline| (deadline, key_id)),
        })
    }

    /// Updates the mark's totals after a key has changed. `before` is the key's contribution before the change.
    #[inline]
    pub(super) fn recount(
        &mut self,
        before: Option<PostFlushKey>,
        entry: &View<'_>,
        key_id: KeyId,
    ) {
        let after = self.contribution(entry, key_id);
        let Some(all) = self.by_database.as_mut().filter(|_| before != after) else { return };
        if let Some(PostFlushKey { database, deadline }) = before
            && let Some(mark) = &mut all[database.index()]
        {
            mark.live_count -= 1;
            deadline.iter().for_each(|it| _ = mark.deadlines.remove(it));
        }
        if let Some(PostFlushKey { database, deadline }) = after
            && let Some(mark) = &mut all[database.index()]
        {
            mark.live_count += 1;
            mark.deadlines.extend(deadline);
        }
    }

    /// Sets a database's mark, with empty totals, or removes it if `stamp` is `None`.
    fn set(&mut self, database: Database, stamp: Option<Stamp>) {
        let mark =
            stamp.map(|stamp| FlushMark { stamp, live_count: 0, deadlines: BTreeSet::new() });
        self.by_database.get_or_insert_default()[database.index()] = mark;
        self.by_database.take_if(|all| all.iter().all(Option::is_none));
    }
}

impl Indexes {
    /// Returns how many keys of a database have not expired at `now`, hidden ones included, and how many of those have
    /// a deadline.
    fn unexpired_counts_in(&self, database: Database, now: WallTime) -> (usize, usize) {
        let (with_deadline, expired) = self.deadlines.count_in(database, now);
        (self.live_key_counts[database.index()].saturating_sub(expired), with_deadline - expired)
    }
}

impl Store {
    /// Reloads the marks from the cells of `MARKS_KEY`, after one of these cells has changed.
    pub(super) fn reload_marks(&mut self) {
        for database in Database::all() {
            let stamp = self.map.read_mark(database);
            if stamp == self.indexes.flush_marks.of(database).map(|mark| mark.stamp) {
                continue;
            }
            self.indexes.flush_marks.set(database, stamp);
            // A mark that comes from the log is newer than every key, so its totals start at zero. One from a snapshot
            // or a full copy may arrive after newer keys, which must then be counted.
            if stamp.is_some_and(|stamp| Some(stamp) <= self.indexes.greatest_stamp) {
                let entries = (0..self.key_id_count())
                    .filter_map(|key_id| self.map.get_by_id(&self.key_ids, key_id));
                for entry in entries.filter(|entry| Database::of(entry.stored().key()) == database)
                {
                    self.indexes.flush_marks.recount(None, &entry.view(), entry.stored().key_id());
                }
            }
        }
        self.map.set_has_flush_marks(self.is_flushing());
    }

    /// Whether any database has a mark.
    #[inline]
    pub(in crate::protocol) fn is_flushing(&self) -> bool {
        self.indexes.flush_marks.by_database.is_some()
    }

    /// Whether a database has a mark.
    pub(in crate::protocol) fn is_flushing_database(&self, database: Database) -> bool {
        self.indexes.flush_marks.of(database).is_some()
    }

    /// Whether a flush hides a key.
    pub(in crate::protocol) fn is_hidden_by_flush(&self, key: &[u8]) -> bool {
        self.is_flushing()
            && self.map.get(key).is_some_and(|entry| self.indexes.flush_marks.hides(&entry.view()))
    }

    /// Whether a flush hides a key that would otherwise be visible at `now`. An expired key does not count, so that the
    /// answer is the same at replicas that have purged it and at those that have not.
    pub(in crate::protocol) fn awaits_sweep(&self, key: &[u8], now: WallTime) -> bool {
        self.map.get(key).is_some_and(|entry| {
            self.indexes.flush_marks.hides(&entry.view()) && entry.view().kind(now).is_some()
        })
    }

    /// Returns the key with this ID and about how many cells it has, if it awaits the sweep.
    pub(in crate::protocol) fn key_awaiting_sweep(
        &self,
        key_id: usize,
        now: WallTime,
    ) -> Option<(Key, usize)> {
        let entry = self.entry_by_id(key_id)?;
        let entry = entry.view();
        (self.indexes.flush_marks.hides(&entry) && entry.kind(now).is_some())
            .then(|| (entry.owned_key(), 1 + entry.field_count()))
    }

    /// The databases that have a mark, each with how many of its keys await the sweep.
    pub(in crate::protocol) fn counts_awaiting_sweep(
        &self,
        now: WallTime,
    ) -> impl Iterator<Item = (Database, usize)> {
        let marked =
            Database::all().filter(|database| self.indexes.flush_marks.of(*database).is_some());
        marked.map(move |database| {
            let (unexpired, _) = self.indexes.unexpired_counts_in(database, now);
            let (visible, _) = self.key_counts_in(database, now);
            (database, unexpired.saturating_sub(visible))
        })
    }

    /// How many keys of a database exist at `now`, and how many of those have a deadline.
    pub(crate) fn key_counts_in(&self, database: Database, now: WallTime) -> (usize, usize) {
        let Some(mark) = self.indexes.flush_marks.of(database) else {
            return self.indexes.unexpired_counts_in(database, now);
        };
        let expired = mark.deadlines.range(..=(now.0, KeyId(u32::MAX))).count();
        (mark.live_count - expired, mark.deadlines.len() - expired)
    }
}
