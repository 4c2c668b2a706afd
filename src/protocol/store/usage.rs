//! Tracks when each key was last used, queues reads to report to the peers, and samples keys for eviction.
//!
//! Eviction should spare keys that are in use. Every replica sees every write, but if clients read key K only at node
//! A, then K looks idle at node B. So A queues K, and reports it to its peers.
//!
//! To keep reports rare, a reported read gives the key a *lease*: A and B record its last use as `LEASE_MILLISECONDS`
//! (1 s) in the future. A queues K again only for a read in the second half of the lease, or later. So a popular key
//! costs two reports a second, and its lease at B is still running while the next report is in flight.
//!
//! Recency affects only which keys a node proposes to evict. It is not persisted, and reports may be lost.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use parking_lot::Mutex;

use super::footprint;
use super::index::KeyId;
use super::last_use::{LEASE_MILLISECONDS, LastUse};
use super::map::ReadGuard;
use super::partition::Stored;
use super::{Reader, Store};
use crate::protocol::model::cell::Key;
use crate::protocol::model::time::{Time, WallTime};

/// The overhead that is counted for each queued key, in addition to its name.
const QUEUED_BYTES_EXTRA: usize = 8;

/// The usage tracking of one store, shared with its readers.
#[derive(Clone, Default)]
pub(super) struct UsageTracker(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// The node's clock in milliseconds, so that the keys of all its shards can be compared. Zero while nothing is
    /// tracked.
    clock: AtomicU64,
    /// The keys that were read since the last report.
    reads: Mutex<Vec<Key>>,
    /// How many more bytes `reads` accepts.
    bytes_left: AtomicUsize,
}

/// A key that could be evicted.
pub(in crate::protocol) struct Candidate {
    pub(in crate::protocol) key: Key,
    /// The milliseconds since its last use, plus one lease, so that the number is not negative while a lease runs.
    pub(in crate::protocol) idle_milliseconds: u32,
    pub(in crate::protocol) deadline: Option<u64>,
}

impl UsageTracker {
    /// Returns the low 32 bits of the clock, or `None` while nothing is tracked.
    #[inline]
    fn now(&self) -> Option<u32> {
        Some(self.0.clock.load(Relaxed)).filter(|now| *now != 0).map(|now| now as u32)
    }

    /// Counts a read as a use. If at most half of a lease remains, queues the key for a report and renews the lease.
    /// While the queue is full, only records the use at this replica.
    #[inline]
    pub(super) fn record_read(&self, entry: &ReadGuard<'_>) {
        let Some(now) = self.now() else { return };
        let entry = entry.stored();
        if self.0.bytes_left.load(Relaxed) == 0 {
            entry.last_use().touch(now);
        // The idle time is 0 at the start of a lease, and reaches `LEASE_MILLISECONDS` at its end.
        } else if entry.last_use().idle_milliseconds(now) > LEASE_MILLISECONDS / 2 {
            self.queue(entry, now);
        }
    }

    /// Counts a write as a use. `last_use` is called only while usage is tracked.
    #[inline]
    pub(super) fn record_write<'a>(&self, last_use: impl FnOnce() -> &'a LastUse) {
        if let Some(now) = self.now() {
            last_use().touch(now);
        }
    }

    /// Queues a key for the next report and gives it a lease. If another thread has filled the queue meanwhile, only
    /// records the use at this replica.
    fn queue(&self, entry: Stored<'_>, now: u32) {
        let mut reads = self.0.reads.lock();
        let bytes_left = self.0.bytes_left.load(Relaxed);
        if bytes_left == 0 {
            return entry.last_use().touch(now);
        }
        self.0
            .bytes_left
            .store(bytes_left.saturating_sub(entry.key().len() + QUEUED_BYTES_EXTRA), Relaxed);
        reads.push(entry.key().into());
        entry.last_use().start_lease(now);
    }
}

impl Reader {
    /// Turns on the tracking of key usage and advances its clock to `now`, or turns it off if `now` is `None`.
    pub(crate) fn track_usage(&self, now: Option<Time>) {
        let clock = &self.usage.0.clock;
        match now {
            // Add one, because zero means that tracking is off.
            Some(now) => _ = clock.fetch_max(now.as_nanos() / 1_000_000 + 1, Relaxed),
            None => clock.store(0, Relaxed),
        }
    }

    #[inline]
    pub(crate) fn tracks_usage(&self) -> bool {
        self.usage.now().is_some()
    }

    /// Takes the queued keys for a report, and lets the queue accept about `bytes_max` bytes of keys until the next
    /// call. A read that finds the queue full is not reported, but the key's next read tries again.
    pub(crate) fn take_reads(&self, bytes_max: usize) -> Vec<Key> {
        let mut reads = self.usage.0.reads.lock();
        self.usage.0.bytes_left.store(bytes_max, Relaxed);
        let mut keys = std::mem::take(&mut *reads);
        drop(reads);
        // A delete reads its key too, so leave out the keys that are gone.
        keys.retain(|key| self.has_stored_value(key));
        keys
    }

    /// Gives a lease to the keys that a peer has reported as read.
    pub(crate) fn record_peer_reads(&self, keys: &[Key]) {
        if let Some(now) = self.usage.now() {
            keys.iter()
                .filter_map(|key| self.map.get(key))
                .for_each(|it| it.stored().last_use().start_lease(now));
        }
    }
}

impl Store {
    /// Returns the key with this ID as a candidate for eviction, if clients can see it at `now`.
    pub(in crate::protocol) fn eviction_candidate(
        &self,
        key_id: usize,
        now: WallTime,
    ) -> Option<Candidate> {
        let entry = self.entry_by_id(key_id)?;
        let (key, _) = self.visible_key(&entry.view(), now)?;
        let idle_milliseconds = self
            .reader
            .usage
            .now()
            .map_or(0, |now| entry.stored().last_use().idle_milliseconds(now));
        Some(Candidate { key, idle_milliseconds, deadline: entry.view().deadline() })
    }

    /// Iterates over the IDs of the keys that expire after `now`, the next to expire first.
    pub(in crate::protocol) fn expiring_key_ids(
        &self,
        now: WallTime,
    ) -> impl Iterator<Item = usize> {
        let from = (now.0.saturating_add(1), KeyId(0));
        self.expiring_from(from, WallTime(u64::MAX)).map(|(_, key_id)| key_id.0 as usize)
    }

    /// About how much memory deleting a key frees, once its tombstone is collected.
    pub(in crate::protocol) fn key_bytes(&self, key: &[u8], now: WallTime) -> usize {
        self.map
            .get(key)
            .as_ref()
            .map(ReadGuard::view)
            .filter(|view| view.kind(now).is_some())
            .map_or(0, |view| footprint::key_bytes(&view))
    }

    /// Estimates the memory of the keys that exist at `now`. Expired keys are assumed to have the average size.
    pub(in crate::protocol) fn live_bytes(&self, now: WallTime) -> usize {
        let bytes = self.memory_bytes().saturating_sub(self.indexes.tombstone_bytes);
        let expired = self.keys_live() - self.keys_shown(now);
        bytes.saturating_sub(bytes / self.keys_live().max(1) * expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{CellWrite, Content};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};

    /// Builds a store with the keys `0` to `99`, written at this time. Each key's ID is its number.
    fn store(milliseconds: u64) -> Store {
        let mut store = Store::new(1);
        set_clock(&store, milliseconds);
        for n in 0..100 {
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(n + 1), origin: Origin(1) };
            let cell = CellWrite::whole_key(n.to_string().as_str(), Content::from(&b"v"[..]));
            store.merge(stamp, n + 1, cell);
        }
        store
    }

    fn set_clock(store: &Store, milliseconds: u64) {
        store.reader().track_usage(Some(Time::from_nanos(milliseconds * 1_000_000)));
    }

    fn read(store: &Store, n: u64) {
        store.reader().text(n.to_string().as_bytes(), WallTime(0), |_| ());
    }

    fn idle_time_of(store: &Store, key_id: usize) -> u32 {
        store.eviction_candidate(key_id, WallTime(0)).unwrap().idle_milliseconds
    }

    /// The second start time makes the 32 stored bits of the clock wrap around.
    #[test]
    fn a_popular_key_is_reported_twice_a_second_and_never_looks_idle_at_a_peer() {
        for start in [0, u64::from(u32::MAX) - 5_000] {
            let (local, peer) = (store(start), store(start));
            let mut reports = local.reader().take_reads(1_000).len();
            for now in (start..start + 10_000).step_by(10) {
                set_clock(&local, now);
                set_clock(&peer, now);
                read(&local, 7);
                let keys = local.reader().take_reads(1_000);
                peer.reader().record_peer_reads(&keys);
                reports += keys.len();
                assert!(idle_time_of(&peer, 7) < LEASE_MILLISECONDS);
                assert_eq!(idle_time_of(&peer, 8), LEASE_MILLISECONDS + (now - start) as u32);
            }
            assert_eq!(reports, 20);
        }
    }

    /// All 100 keys are read ten times, but each report has room for only about ten of them.
    #[test]
    fn reads_that_find_no_room_count_locally_and_are_reported_later() {
        let store = store(0);
        set_clock(&store, 5_000);
        let mut reported = store.reader().take_reads(100);
        for _ in 0..10 {
            (0..100).for_each(|n| read(&store, n));
            assert!((0..100).all(|key_id| idle_time_of(&store, key_id) <= LEASE_MILLISECONDS));
            let keys = store.reader().take_reads(100);
            // A key counts at least 9 bytes, so the twelfth exhausts the 100.
            assert!(keys.len() <= 12);
            reported.extend(keys);
        }
        reported.sort_unstable();
        reported.dedup();
        assert_eq!(reported.len(), 100);
    }
}
