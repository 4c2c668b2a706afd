//! Refuses commands that add data while the next snapshot barely fits on the disk, so that deletes keep working.
//!
//! Only a snapshot frees the journal's disk space, and it needs space of its own first. So before a replica appends
//! records, it estimates how many bytes it would take in a snapshot, and adds the change to a total for the node
//! (`publish_snapshot_size`). `storage::reserve` compares that total with the free space, which `compact` measures.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::Durable;
use crate::lock::Mutex;
use crate::protocol::command::task::Step;
use crate::protocol::shard::Shard;
use crate::server::replica::{Guarded, Replica};

/// The approximate overhead of a cell on disk, beyond its key and value.
const CELL_BYTES_EXTRA: u64 = 24;

/// A replica updates the node's total only when its own size has changed by this much, so that small writes need not
/// touch a counter that all replicas use.
const PUBLISHED_CHANGE_BYTES_MIN: u64 = 16 << 10;

/// The estimated size of the next snapshot, and of the files that it would replace.
#[derive(Debug)]
pub(super) struct Sizes {
    /// The estimated size of the next snapshot: the sum of the sizes that the replicas have published.
    live_bytes: AtomicU64,
    /// The size of the files at the start or the last snapshot, minus the journal's running count of appended bytes at
    /// that time. Adding the present count gives the estimated size of the files now.
    files_offset: Mutex<i128>,
}

/// Estimates the size of a shard in a snapshot.
#[inline]
pub(super) fn live_bytes(shard: &Shard) -> u64 {
    let store = shard.store();
    (store.bytes() + shard.orphan_bytes() + shard.log_bytes()) as u64
        + CELL_BYTES_EXTRA * store.cells() as u64
}

impl Sizes {
    pub(super) fn new(disk_bytes: u64, appended_bytes: u64) -> Self {
        let sizes = Self { live_bytes: AtomicU64::new(0), files_offset: Mutex::default() };
        sizes.record_compaction(disk_bytes, appended_bytes);
        sizes
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed)
    }

    /// Records that the files take `bytes`, not counting what was appended after the journal's count was
    /// `appended_bytes`.
    ///
    /// After a snapshot, the caller passes the estimate `live_bytes`, and not the snapshot's real size. Suppose that
    /// `live_bytes` is 80 MB and the snapshot takes 100 MB. With the real size, `garbage` would at once report 20 MB to
    /// be freed, and one snapshot would follow another for ever.
    pub(super) fn record_compaction(&self, bytes: u64, appended_bytes: u64) {
        *self.files_offset.lock() = i128::from(bytes) - i128::from(appended_bytes);
    }

    /// Estimates the bytes that a snapshot would free: the size of the present files minus that of the snapshot.
    /// `appended_bytes` is the journal's present count.
    pub(super) fn garbage(&self, appended_bytes: u64) -> u64 {
        let files = *self.files_offset.lock() + i128::from(appended_bytes);
        u64::try_from(files - i128::from(self.live_bytes())).unwrap_or(0)
    }
}

impl Durable {
    /// Whether the disk is short of space, so that commands that add data are refused.
    #[inline]
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.journal.shortfall() > 0
    }

    /// Returns advice on how much space to free to end the refusal. If the journal has stopped accepting records, some
    /// data may be only in memory, and the advice includes room for that.
    pub(super) fn space_advice(&self) -> String {
        let only_in_memory = if self.is_open() {
            0
        } else {
            self.sizes.live_bytes().saturating_sub(self.journal.disk_bytes())
        };
        // Add 1 MiB, because the journal grows by whole segments. Those are short while the disk is nearly full.
        let mebibytes = (self.journal.shortfall() + only_in_memory).div_ceil(1 << 20) + 1;
        let directory = self.journal.directory().path().display();
        format!("free {mebibytes} MiB on the disk of {directory}")
    }
}

impl Replica {
    /// Whether commands that add data are refused for lack of disk space.
    #[inline]
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.durable.as_ref().is_some_and(|it| it.is_short_of_space())
    }

    /// Returns the error text for commands that add data, if disk space is short.
    #[inline]
    pub(crate) fn shortage_refusal(&self) -> Option<String> {
        let advice = self.durable.as_ref().filter(|it| it.is_short_of_space())?.space_advice();
        Some(format!(
            "no space for more data; as an exception, deletes work: delete keys, or {advice}"
        ))
    }

    /// Returns the reason why a write that adds data would be refused now, if it would: all writes are refused, or disk
    /// space is short.
    pub(crate) fn growth_refusal(&self) -> Option<String> {
        self.write_refusal().or_else(|| self.shortage_refusal())
    }

    /// Returns the reason why this command, script or transaction is refused, if it is. A shortage of space refuses it
    /// only if it adds data.
    #[inline]
    pub(crate) fn refusal_of(&self, write: &Step<'_>) -> Option<String> {
        self.unwritable_reason()
            .or_else(|| self.shortage_refusal().filter(|_| write.needs_disk_space()))
    }

    /// Updates this replica's part of the next snapshot's estimated size, and the disk space that is reserved for that
    /// snapshot. Call it before the replica's records are appended. Otherwise the journal would judge the free space by
    /// an outdated estimate, and could stop to wait for a snapshot that no longer fits.
    #[inline]
    pub(in crate::server::replica) fn publish_snapshot_size(&self, guarded: &Guarded) {
        let Some(durable) = &self.durable else { return };
        // In a partitioned cluster, a replica that this node has deleted is left out of the snapshot.
        let is_deleted = guarded.data_shard.as_ref().is_some_and(|it| it.is_deleted());
        let new_bytes = if is_deleted { 0 } else { live_bytes(&guarded.shard) };
        let old_bytes = self.snapshot_bytes.load(Relaxed);
        let has_emptied_or_filled = (new_bytes == 0) != (old_bytes == 0);
        if new_bytes.abs_diff(old_bytes) >= PUBLISHED_CHANGE_BYTES_MIN || has_emptied_or_filled {
            self.snapshot_bytes.store(new_bytes, Relaxed);
            // Wrapping arithmetic also subtracts a decrease.
            durable.sizes.live_bytes.fetch_add(new_bytes.wrapping_sub(old_bytes), Relaxed);
            durable.journal.directory().reserve(durable.sizes.live_bytes());
        }
    }
}
