//! Refuses commands that add data while the next snapshot barely fits on the disk, so that deletes keep working.
//!
//! Every replica publishes what it would take in a snapshot, with its output. `storage::reserve` holds the sum against
//! the free space, which `compact` measures.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::Durable;
use crate::lock::Mutex;
use crate::protocol::command::task::Step;
use crate::protocol::shard::Shard;
use crate::server::replica::{Guarded, Replica};

/// About what a cell takes on disk beside its key and value.
const CELL_BYTES_EXTRA: u64 = 24;

/// A replica publishes its size when that has changed by so much, which spares small writes a shared counter.
const PUBLISHED_STEP_BYTES: u64 = 16 << 10;

/// The estimated size of the next snapshot, and of the files that it would replace.
#[derive(Debug)]
pub(super) struct Sizes {
    live: AtomicU64,
    /// The size of the files, less the journal's count of appended bytes at that time.
    compacted: Mutex<i128>,
}

/// About how many bytes a snapshot of this takes.
#[inline]
pub(super) fn live_bytes(shard: &Shard) -> u64 {
    let store = shard.store();
    (store.bytes() + shard.orphan_bytes() + shard.log_bytes()) as u64
        + CELL_BYTES_EXTRA * store.cells() as u64
}

impl Sizes {
    pub(super) fn new(disk_bytes: u64, appended_bytes: u64) -> Self {
        let sizes = Self { live: AtomicU64::new(0), compacted: Mutex::default() };
        sizes.note_compaction(disk_bytes, appended_bytes);
        sizes
    }

    pub(super) fn live(&self) -> u64 {
        self.live.load(Relaxed)
    }

    /// Notes that `bytes` now stand for everything up to `appended_bytes`.
    pub(super) fn note_compaction(&self, bytes: u64, appended_bytes: u64) {
        *self.compacted.lock() = i128::from(bytes) - i128::from(appended_bytes);
    }

    /// What a snapshot would free. It compares estimates with each other, so that their error cannot make one snapshot
    /// follow another for ever.
    pub(super) fn garbage(&self, appended_bytes: u64) -> u64 {
        let files = *self.compacted.lock() + i128::from(appended_bytes);
        u64::try_from(files - i128::from(self.live())).unwrap_or(0)
    }
}

impl Durable {
    /// Whether commands that add data are refused.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.journal.shortfall() > 0
    }

    /// Tells the user how many bytes end the refusal. They include what is only in memory.
    pub(super) fn space_advice(&self) -> String {
        let unstored = match self.is_open() {
            true => 0,
            false => self.sizes.live().saturating_sub(self.journal.disk_bytes()),
        };
        // One more, for the short segments that come next.
        let mebibytes = (self.journal.shortfall() + unstored).div_ceil(1 << 20) + 1;
        let directory = self.journal.directory().path().display();
        format!("free {mebibytes} MiB on the disk of {directory}")
    }
}

impl Replica {
    /// Whether commands that add data are refused for lack of disk space.
    #[inline]
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.durable.as_ref().is_some_and(|it| it.is_short())
    }

    /// Why they are.
    #[inline]
    pub(crate) fn shortage(&self) -> Option<String> {
        let advice = self.durable.as_ref().filter(|it| it.is_short())?.space_advice();
        Some(format!(
            "no space for more data; as an exception, deletes work: delete keys, or {advice}"
        ))
    }

    /// Why some or all of the clients' writes are refused now.
    pub(crate) fn refuses_growth(&self) -> Option<String> {
        self.refuses_writes().or_else(|| self.shortage())
    }

    /// Why this write is refused now.
    #[inline]
    pub(crate) fn refuses(&self, write: &Step<'_>) -> Option<String> {
        self.unwritable().or_else(|| self.shortage().filter(|_| write.needs_space()))
    }

    /// Brings this replica's part of the next snapshot up to date. Call it before its records are appended, so that
    /// the journal never stops for a snapshot that no longer fits.
    #[inline]
    pub(in crate::server::replica) fn publish_size(&self, data: &Guarded) {
        let Some(durable) = &self.durable else { return };
        let is_deleted = data.placed.as_ref().is_some_and(|it| it.is_deleted());
        let new = if is_deleted { 0 } else { live_bytes(&data.shard) };
        let old = self.snapshot_bytes.load(Relaxed);
        if new.abs_diff(old) >= PUBLISHED_STEP_BYTES || (new == 0) != (old == 0) {
            self.snapshot_bytes.store(new, Relaxed);
            durable.sizes.live.fetch_add(new.wrapping_sub(old), Relaxed);
            durable.journal.directory().reserve(durable.sizes.live());
        }
    }
}
