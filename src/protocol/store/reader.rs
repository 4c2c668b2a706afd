//! Reads a shard's map from any thread, without the shard's lock.
//!
//! The cells of a write are merged one by one, so a reader could see a partial write. `Reader::undivided` and
//! `Reader::snapshot` detect that as a seqlock does. The store's write count (`changes.rs`) is odd while a write of
//! several cells is in progress. They check it before and after the read, and return `None` if the caller must try
//! again.
//!
//! An asynchronous flush hides keys at once, and deletes them later. `Map::get_unless_flushed` skips such keys, while
//! `Map::get` still finds them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::map::ReadGuard;
use super::partition::Stored;
use super::usage::UsageTracker;
use super::view::View;
use super::{Extent, Kind, Limit, Map, MultiCellWrite, Text, VisibleKey};
use crate::protocol::model::cell::{Content, Field, Key, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::replica_state::SharedState;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;

/// A handle that reads a shard's cells without taking the shard's lock. It is cheap to clone.
#[derive(Clone)]
pub struct Reader {
    pub(super) map: Arc<Map>,
    /// Records the use of keys, for eviction.
    pub(super) usage: UsageTracker,
    /// How many reads have found an expired key.
    expired_reads: Arc<AtomicU64>,

    replica_state: SharedState,
}

impl Reader {
    pub(super) fn new(map: Arc<Map>) -> Self {
        Self {
            map,
            usage: UsageTracker::default(),
            expired_reads: Arc::default(),
            replica_state: SharedState::default(),
        }
    }

    /// Returns the replica's published state, which says whether it may serve clients.
    #[inline]
    pub(crate) fn replica_state(&self) -> &SharedState {
        &self.replica_state
    }

    /// Marks a write of several cells as in progress until the returned guard is dropped.
    pub(in crate::protocol) fn begin_multi_cell_write(&self) -> MultiCellWrite {
        self.map.changes.begin_multi_cell_write()
    }

    /// Runs `read` so that it sees each write of another thread either completely or not at all. Returns [`None`] if a
    /// write of several cells overlapped with it.
    #[inline]
    pub(crate) fn undivided<T>(&self, read: impl FnOnce(&Self) -> T) -> Option<T> {
        self.map.yield_to_writer();
        let before = self.map.changes.write_count();
        let result = before.is_multiple_of(2).then(|| read(self));
        result.filter(|_| !self.map.changes.has_multi_cell_write_after(before))
    }

    /// Runs `read` so that it sees a set of keys as they all were at one instant. Returns `None` if another thread may
    /// have changed one of them meanwhile. `keys` returns those keys as the store names them, and is called only if a
    /// write has overlapped with the read.
    #[inline]
    pub(crate) fn snapshot<T, K>(
        &self,
        keys: impl FnOnce() -> K,
        read: impl FnOnce(&Self) -> T,
    ) -> Option<T>
    where
        K: IntoIterator<Item: AsRef<[u8]>>,
    {
        let (changes, map) = (&self.map.changes, &self.map);
        map.yield_to_writer();
        let before = changes.write_count();
        let result = read(self);
        let is_store_unchanged = before.is_multiple_of(2) && changes.write_count() == before;
        let is_intact = is_store_unchanged
            || (!changes.has_global_change_after(before)
                && keys().into_iter().all(|key| map.changed_at(key.as_ref()) <= before));
        is_intact.then_some(result)
    }

    /// Calls `read` with the string at `key`. TTLs are evaluated at `now`.
    ///
    /// `read` runs while part of the map is locked, so it should only copy the bytes, and must not call the store. A
    /// write may happen between two calls.
    #[inline]
    pub(crate) fn text<T>(&self, key: &[u8], now: WallTime, read: impl FnOnce(Text<'_>) -> T) -> T {
        let is_limited = false;
        self.text_limited(&Limit::new(is_limited), key, now, read)
    }

    /// Like `text`, but with a limit on the work, because a slow read would block the writer. A read that would exceed
    /// `limit` finds nothing and sets a flag in it. The caller then repeats the read under the shard's lock.
    #[inline]
    pub(crate) fn text_limited<T>(
        &self,
        limit: &Limit,
        key: &[u8],
        now: WallTime,
        read: impl FnOnce(Text<'_>) -> T,
    ) -> T {
        match self.map.get_unless_flushed(key) {
            Some(entry) => {
                self.usage.record_read(&entry);
                // Fast path for a packed key with a single cell. It is a plain string without a TTL, and short enough
                // for any limit.
                if let Stored::Packed(record, _) = entry.stored()
                    && let Some(value) = record.single_cell().and_then(|it| it.value)
                {
                    return read(Text::Is(value));
                }
                let view = limit.admits(entry.stored(), Extent::STRING).then(|| entry.view());
                self.visible(view.as_ref(), now).read_text(read)
            }
            None => read(Text::Nothing),
        }
    }

    /// Passes the string at `key` to `read`. A missing or expired key, or one of another type, reads as `None`.
    #[inline]
    pub fn string<T>(&self, key: &[u8], now: WallTime, read: impl FnOnce(Option<&[u8]>) -> T) -> T {
        self.text(key, now, |text| read(text.string()))
    }

    /// Whether `key` exists at `now`.
    pub fn contains(&self, key: &[u8], now: WallTime) -> bool {
        self.kind(key, now).is_some()
    }

    /// Whether `key` has a stored value, even if it has expired or a flush hides it.
    pub(crate) fn has_stored_value(&self, key: &[u8]) -> bool {
        self.map.get(key).is_some_and(|entry| entry.view().is_live())
    }

    /// The end of a key's TTL, even if it has passed.
    pub(crate) fn deadline(&self, key: &[u8]) -> Option<WallTime> {
        self.map.get(key)?.view().deadline().map(WallTime)
    }

    /// Whether `key` has many fields, live or deleted.
    pub(crate) fn is_large(&self, key: &[u8]) -> bool {
        let entry = self.map.get(key);
        entry.is_some_and(|it| it.view().field_count() > super::footprint::LARGE_FIELDS)
    }

    /// Returns the type of `key`, or `None` if it does not exist at `now`.
    pub fn kind(&self, key: &[u8], now: WallTime) -> Option<Kind> {
        self.map.get_unless_flushed(key)?.view().kind(now)
    }

    /// Returns the `WATCH` hash of `key` at this replica, which changes whenever its visible cells do. In strong mode
    /// this replica may be behind the log. To get the log's hash, use
    /// [`Keys::Versions`](crate::protocol::command::operation::Keys::Versions).
    pub(crate) fn version(&self, key: &[u8], now: WallTime) -> Version {
        Version(
            VisibleKey::of(
                self.map.get_unless_flushed(key).as_ref().map(ReadGuard::view).as_ref(),
                now,
            )
            .watch_hash(),
        )
    }

    /// Calls `read` with the visible value of `key`. `read` must not call the store.
    pub(in crate::protocol) fn read_key<T>(
        &self,
        key: &[u8],
        now: WallTime,
        read: impl FnOnce(VisibleKey<'_>) -> T,
    ) -> T {
        self.read_key_limited(None, key, now, read)
    }

    /// Like `read_key`, but with a limit as in `text_limited`. The `Extent` says how much of the key `read` touches.
    #[inline]
    pub(in crate::protocol) fn read_key_limited<T>(
        &self,
        limit: Option<(&Limit, Extent)>,
        key: &[u8],
        now: WallTime,
        read: impl FnOnce(VisibleKey<'_>) -> T,
    ) -> T {
        let entry = self.map.get_unless_flushed(key).inspect(|entry| self.usage.record_read(entry));
        let entry = entry
            .filter(|it| limit.is_none_or(|(limit, extent)| limit.admits(it.stored(), extent)));
        read(self.visible(entry.as_ref().map(ReadGuard::view).as_ref(), now))
    }

    /// Interprets a key's cells at `now`, and counts the read if it finds the key expired.
    #[inline]
    fn visible<'a>(&self, view: Option<&'a View<'a>>, now: WallTime) -> VisibleKey<'a> {
        let visible = VisibleKey::of(view, now);
        if visible.invisible_deadline().is_some() {
            self.expired_reads.fetch_add(1, Ordering::Relaxed);
        }
        visible
    }

    /// Returns how many reads have found an expired key.
    #[inline]
    pub(crate) fn expired_reads(&self) -> u64 {
        self.expired_reads.load(Ordering::Relaxed)
    }

    /// Returns what a local write by `origin` to a cell needs: an owned key, taken from the stored entry if there is
    /// one, and the causal context, which lists the stored versions that the writer has seen.
    pub(in crate::protocol) fn prepare_write(
        &self,
        key: &[u8],
        field: &Field,
        origin: Origin,
    ) -> (Key, Seen) {
        match self.map.get(key).as_ref().map(ReadGuard::view) {
            Some(entry) => (entry.owned_key(), entry.causal_context_for(field, origin)),
            None => (Key::from(key), Seen::default()),
        }
    }

    /// Like `prepare_write`, for `content` that `writer` is about to write at `now`. There are three differences:
    /// - A count that begins under a TTL knows of the same expiries as that TTL.
    /// - If the key has expired by `now`, the context records that the writer knew it.
    /// - The context of a deletion also lists the writer's own previous version, which a context normally leaves out. A
    ///   replica may receive the tombstone without ever receiving that version. When it collects the tombstone, it adds
    ///   the context's dots to its vector. If that version's dot were not among them, the replica would later accept
    ///   the version as a new write, and undo the delete.
    pub(in crate::protocol) fn prepare_write_at(
        &self,
        key: &[u8],
        field: &Field,
        content: &Content,
        writer: Origin,
        now: WallTime,
    ) -> (Key, Seen) {
        // `causal_context_for` leaves out the dots of the origin that it is given. For a deletion pass the origin 0,
        // which no node has, so that it leaves out nothing.
        let omitted_origin = if content.value().is_some() { writer } else { Origin(0) };
        // Fast path: the context is empty if only the omitted origin has written the key.
        let has_no_other_writer = |entry: &ReadGuard<'_>| match entry.stored() {
            Stored::Packed(record, _) => record.only_writer() == Some(omitted_origin),
            Stored::Unpacked(..) => false,
        };
        let Some(entry) = self.map.get(key).filter(|entry| !has_no_other_writer(entry)) else {
            return (Key::from(key), Seen::default());
        };
        let entry = entry.view();
        let mut seen = entry.causal_context_for(field, omitted_origin);
        if Role::of(field) == Role::Count
            && role::is_dated(content)
            && role::is_first_version(content)
        {
            entry.inherit_expiries(&mut seen);
        }
        let is_expired = |deadline| deadline <= now.0;
        if entry.deadline().is_some_and(is_expired) {
            seen.insert_expired_until(now);
        }
        (entry.owned_key(), seen)
    }

    /// The stamp of the string or tombstone at `key`, and whether it is a string.
    pub fn stamp(&self, key: &[u8]) -> Option<(Stamp, bool)> {
        let entry = self.map.get(key)?;
        entry.view().whole_key_cell().map(|cell| (cell.stamp(), cell.is_live()))
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}

/// A hash of a key's live cells at some time, which shows whether the key has changed, as for `WATCH`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Version(pub u64);
