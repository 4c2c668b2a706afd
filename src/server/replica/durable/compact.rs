//! Compaction: writes a snapshot of the state when the journal has grown long, which frees the old segments.
//!
//! A task checks whether a snapshot is due every second, and whenever the journal begins a new segment. One is also due
//! after a gap, and when the disk's budget says so. A failed snapshot is retried. If clients' writes are refused
//! meanwhile, the error says why the snapshot failed.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;

use super::{Durable, live_replicas, tag};
use crate::net::tick;
use crate::protocol::model::id::Origin;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Dot;
use crate::protocol::store::Cursor;
use crate::protocol::wire::record::Append;
use crate::server::replica::Replica;
use crate::storage::{Position, SnapshotWriter, StorageError};
use crate::task;

/// The journal size at which a snapshot is due, however large the state is. A start replays this much in half a second.
const JOURNAL_BYTES_MAX: u64 = 256 << 20;

/// A journal shorter than this is not worth a snapshot: a few segments, including preallocated ones.
const JOURNAL_BYTES_MIN: u64 = 40 << 20;

/// Replaces `JOURNAL_BYTES_MIN` on a node that is not idle. With the lower minimum, heavy writing would cause a
/// snapshot every few seconds, which takes CPU time from the writes.
const JOURNAL_BYTES_MIN_BUSY: u64 = 128 << 20;

/// A node that appends at most this many records between two checks counts as idle, because its own housekeeping writes
/// that many.
const IDLE_RECORDS_MAX: u64 = 32;

/// How often the task checks whether a snapshot is due. It also checks with each new segment, because a second of heavy
/// writing may fill a small disk.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);

/// How many bytes of cells are copied out of the shard at a time. That takes under a millisecond.
const SLICE_BYTES: usize = 256 * 1024;

impl Durable {
    /// Closes the journal and unlocks the directory, once no snapshot writes to it. Blocks.
    pub(in crate::server) fn close(&self) {
        self.journal.close();
        // Wait for a running snapshot to end. `is_snapshotting` then stays set, so no further one begins.
        while self.is_snapshotting.swap(true, Ordering::AcqRel) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.journal.directory().unlock();
    }

    /// Whether the journal is long enough for a snapshot. Whatever the files take beyond the state counts as journal.
    ///
    /// A busy node waits until the journal is as large as the state. An idle node waits only for half of that: its
    /// snapshot delays no client, and the next start has less to read. Both are subject to the `JOURNAL_BYTES_` limits.
    fn is_journal_long(&self, is_idle: bool) -> bool {
        let live_bytes = self.journal.space().estimate().snapshot as u64;
        let journal_bytes = self.journal.disk_bytes().saturating_sub(live_bytes);
        let threshold = if is_idle {
            JOURNAL_BYTES_MIN.max(live_bytes / 2)
        } else {
            JOURNAL_BYTES_MIN_BUSY.max(live_bytes)
        };
        journal_bytes >= threshold.min(JOURNAL_BYTES_MAX)
    }
}

/// Writes snapshots as they become due, until the node closes.
pub(in crate::server) async fn compact_periodically(weak: Weak<Replica>) {
    let mut last_position = Position::default();
    // Whether this check and the one before it came sooner than their ticks.
    let (mut is_early, mut was_early) = (true, true);
    loop {
        let Some(replica) = weak.upgrade().filter(|replica| !replica.host.is_closed()) else {
            return;
        };
        let Some(durable) = &replica.durable else { return };
        // An `unguarded` handle does not keep the journal open while this task waits.
        let journal = durable.journal.unguarded();
        let position = journal.appended();
        let new_record_count = position.0 - std::mem::replace(&mut last_position, position).0;
        // Few records in less than an interval do not mean that the node is idle.
        let is_idle = !is_early && !was_early && new_record_count <= IDLE_RECORDS_MAX;
        let is_long = durable.is_journal_long(is_idle);
        drop(replica);
        if journal.space().plan_probe(Instant::now()) {
            let journal = journal.unguarded();
            task::spawn_blocking(move || journal.space().probe()).await;
        }
        was_early = is_early;
        // Writers may be waiting for the next snapshot, so check again at once.
        is_early = journal.plan_snapshot(is_long, Instant::now()) && try_snapshot(&weak).await || {
            let on_new_segment = async {
                journal.segment_begun().await;
                true
            };
            let on_tick = async {
                tick(SNAPSHOT_INTERVAL).await;
                false
            };
            on_new_segment.or(on_tick).await
        };
    }
}

/// Writes a snapshot, and logs the result. Returns whether another one can follow at once.
async fn try_snapshot(weak: &Weak<Replica>) -> bool {
    let weak = weak.clone();
    let snapshot_task = task::spawn_blocking(move || {
        let Some(replica) = weak.upgrade() else { return false };
        let Some(durable) = &replica.durable else { return false };
        if durable.is_snapshotting.swap(true, Ordering::AcqRel) {
            return false;
        }
        let can_go_on = match durable.write_snapshot() {
            Ok(Some(bytes)) => {
                log::info!("wrote a snapshot of {bytes} bytes");
                // If the node has replaced a lost identity but has not saved the new one yet, do that now.
                durable.unsaved_identity.save();
                *durable.snapshot_error.lock() = None;
                true
            }
            Ok(None) => false,
            Err(StorageError::SnapshotOvertaken) => true,
            Err(error) => {
                durable.record_snapshot_error(error.to_string());
                false
            }
        };
        if !can_go_on {
            durable.journal.space().set_snapshot_blocked(true);
        }
        durable.is_snapshotting.store(false, Ordering::Release);
        can_go_on
    });
    snapshot_task.await
}

impl Durable {
    /// Records why a snapshot failed. Logs each reason only once, since the snapshot is retried every second.
    fn record_snapshot_error(&self, why: String) {
        if self.snapshot_error.lock().replace(why.clone()).as_ref() != Some(&why) {
            log::warn!("snapshot aborted: {why}; retrying");
        }
    }

    /// Writes a snapshot of all replicas, and returns its size.
    ///
    /// Returns `None` if the node closes meanwhile, or if a replica is resyncing (`Duty::Export` is then not allowed).
    /// The data that such a replica has set aside for the resync is only in the journal, so a snapshot would lose it.
    fn write_snapshot(&self) -> Result<Option<u64>, StorageError> {
        if let Some(replica) = live_replicas(&self.replicas)
            .iter()
            .find(|it| !it.lock().shard().state().may(Duty::Export))
        {
            // Only a node of a partitioned cluster warns, because its other shards keep adding to the journal
            // meanwhile.
            if replica.host.layout.is_some() {
                self.record_snapshot_error(format!(
                    "{} is resyncing, and the journal grows until that ends; if its other replicas are down, \
                     start or retire them",
                    if replica.is_data_shard { format!("shard {}", replica.id) } else { "the control shard".to_owned() }
                ));
            } else {
                *self.snapshot_error.lock() = Some("this node is resyncing".to_owned());
            }
            return Ok(None);
        }
        let mut writer = self.journal.begin_snapshot()?;
        // List the replicas only after the snapshot has begun, so that the list includes every replica with records in
        // the old segments. A replica that is created later is missing from the snapshot. That is safe: all its records
        // are in new segments, which the snapshot does not replace.
        for replica in live_replicas(&self.replicas) {
            if !replica.export(&mut writer)? {
                return Ok(None);
            }
        }
        // `export` copies a replica's cells later than its log, so the cells may include writes of slots that the
        // copied log lacks. That is safe: those slots are in the journal, and `finish` waits until the journal is
        // durable.
        Ok(Some(writer.finish()?.bytes))
    }
}

impl Replica {
    /// Writes this replica into a snapshot: its metadata and log, then its orphans and cells in slices, with the lock
    /// released between slices. Returns false if it resyncs meanwhile or the node closes.
    fn export(&self, writer: &mut SnapshotWriter) -> Result<bool, StorageError> {
        let (mut append, mut scratch) = (Append::default(), Vec::new());
        // `piece` is a sequence of encoded records, which is stored as one frame. All replicas write to the same file,
        // so the frames of a data shard are tagged with its id.
        let mut write = |piece: &[u8]| {
            if self.is_data_shard {
                writer.write(tag::records(self.id, piece, &mut scratch))
            } else {
                writer.write(piece)
            }
        };
        let (log, resyncs_before) = {
            let guard = self.lock();
            // `export_life` writes the node's incarnations, and `export_head` the Lamport counter, version vector and
            // horizon. `export_strong` writes the hard state, and returns the log, which is written after the unlock.
            guard.shard().export_life(&mut append);
            guard.shard().export_head(&mut append);
            let log = guard.shard().export_strong(&mut append);
            // `rebuilds` counts resyncs.
            (log, guard.shard().counters().rebuilds)
        };
        log.export(&mut append);
        drop(log);
        append.pieces().try_for_each(&mut write)?;
        let mut next_orphan = Some(Dot { origin: Origin(0), seq: 0 });
        while let Some(start_dot) = next_orphan {
            append.reuse();
            next_orphan = self.lock().shard().export_orphans(start_dot, SLICE_BYTES, &mut append);
            append.pieces().try_for_each(&mut write)?;
        }
        let mut cursor = Some(Cursor::default());
        while let Some(start_cursor) = cursor {
            append.reuse();
            let guard = self.lock();
            let has_resynced = guard.shard().counters().rebuilds != resyncs_before;
            if !guard.shard().state().may(Duty::Export) || has_resynced || self.host.is_closed() {
                return Ok(false);
            }
            cursor = guard.shard().export_cells(&start_cursor, SLICE_BYTES, &mut append);
            drop(guard);
            append.pieces().try_for_each(&mut write)?;
        }
        Ok(true)
    }
}
