//! Lets a reader without the shard's lock check that it has read a consistent snapshot, much as a seqlock does.
//!
//! The writer keeps a *write count* that grows by two with each write, and is odd while a write of several cells is in
//! progress. The store's map is divided into partitions, each with its own lock. When the writer changes a key, it
//! stamps the key's partition with the count at which the current write will be complete (`Partition::changed_at`).
//!
//! A reader loads the write count first, say 10, and then reads its keys. If none of their partitions has a
//! `changed_at` above 10, the reader has seen exactly the writes that were complete at 10.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// The write counters of a store. Only the store's writer changes them.
#[derive(Default)]
pub(super) struct Changes {
    /// Twice the number of complete writes, and odd during a write of several cells.
    write_count: AtomicU64,
    /// The write count at which the last write of several cells is complete.
    last_multi_cell_write: AtomicU64,
    /// The write count at which the last write that may have affected every key, such as a flush, is complete.
    last_global_change: AtomicU64,
}

/// A guard that makes all changes count as one write until it is dropped. A guard that is nested in another holds
/// `None`.
pub(in crate::protocol) struct MultiCellWrite(Option<Arc<Changes>>);

impl Changes {
    /// Counts a change, and returns the new `changed_at` of its partition, whose lock the caller holds. `affects_all`
    /// is set for a change that may affect the keys of other partitions too.
    #[inline]
    pub(super) fn record_change(&self, affects_all: bool) -> u64 {
        let write_count = self.write_count.load(Relaxed);
        // The next even count.
        let completed_at = (write_count | 1) + 1;
        if affects_all {
            self.last_global_change.store(completed_at, Release);
        }
        // Outside a write of several cells, the change is a write of its own. It can be counted at once, because the
        // partition's lock keeps readers out until it is complete.
        if write_count.is_multiple_of(2) {
            self.write_count.store(completed_at, Release);
        }
        completed_at
    }

    /// Begins a write of several cells. If one is already in progress, the returned guard does nothing.
    pub(super) fn begin_multi_cell_write(self: &Arc<Self>) -> MultiCellWrite {
        let write_count = self.write_count.load(Relaxed);
        MultiCellWrite(write_count.is_multiple_of(2).then(|| {
            self.last_multi_cell_write.store(write_count + 2, Release);
            self.write_count.store(write_count + 1, Release);
            Arc::clone(self)
        }))
    }

    /// Returns the current write count. A read of the map between two calls cannot be reordered around them, because it
    /// takes a partition's lock.
    #[inline]
    pub(super) fn write_count(&self) -> u64 {
        self.write_count.load(Acquire)
    }

    /// Whether a write of several cells was in progress at `write_count`, or has begun since.
    pub(super) fn has_multi_cell_write_after(&self, write_count: u64) -> bool {
        self.last_multi_cell_write.load(Acquire) > write_count
    }

    /// Whether a change that may affect every key is newer than `write_count`.
    pub(super) fn has_global_change_after(&self, write_count: u64) -> bool {
        self.last_global_change.load(Acquire) > write_count
    }
}

impl Drop for MultiCellWrite {
    fn drop(&mut self) {
        if let Some(changes) = &self.0 {
            changes.write_count.store(changes.write_count.load(Relaxed) + 1, Release);
        }
    }
}
