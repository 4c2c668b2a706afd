//! The journal's statistics, for metrics and status output.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::lock::Mutex;

/// The journal's statistics since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JournalCounts {
    /// Syncs of segments.
    pub syncs: u64,
    /// Bytes handed to the operating system.
    pub bytes_written: u64,
    /// Records written.
    pub records_written: u64,
    /// Records discarded because the journal was full, failed or closed.
    pub records_discarded: u64,
    /// How long the last sync took.
    pub sync_last: Duration,
    /// How long the longest sync took.
    pub sync_longest: Duration,
    /// Segments on disk, excluding the preallocated next one.
    pub segments: u64,
}

/// Counters behind [`JournalCounts`], and the lengths of files.
#[derive(Debug, Default)]
pub(super) struct Counters {
    counts: Mutex<JournalCounts>,
    /// The total time of all syncs. It changes under the lock of `counts`.
    sync_time: Mutex<Duration>,
    files: Mutex<Files>,
}

/// The length of each file, by its number.
#[derive(Debug, Default)]
struct Files {
    segments: BTreeMap<u64, u64>,
    snapshots: BTreeMap<u64, u64>,
}

impl Counters {
    pub(super) fn new(segments: BTreeMap<u64, u64>, snapshots: BTreeMap<u64, u64>) -> Self {
        Self { files: Mutex::new(Files { segments, snapshots }), ..Self::default() }
    }

    pub(super) fn record_write(&self, records: u64, bytes: usize) {
        let mut counts = self.counts.lock();
        counts.records_written += records;
        counts.bytes_written += bytes as u64;
    }

    pub(super) fn record_sync(&self, took: Duration) {
        let mut counts = self.counts.lock();
        counts.syncs += 1;
        counts.sync_last = took;
        counts.sync_longest = counts.sync_longest.max(took);
        *self.sync_time.lock() += took;
    }

    /// Returns the number of syncs and their total time.
    pub(super) fn syncs(&self) -> (u64, Duration) {
        let counts = self.counts.lock();
        (counts.syncs, *self.sync_time.lock())
    }

    pub(super) fn record_discard(&self, records: u64) {
        self.counts.lock().records_discarded += records;
    }

    /// Records a segment's current length.
    pub(super) fn set_segment_length(&self, number: u64, bytes: usize) {
        self.files.lock().segments.insert(number, bytes as u64);
    }

    /// Records that a segment was removed.
    pub(super) fn remove_segment(&self, number: u64) {
        self.files.lock().segments.remove(&number);
    }

    /// Records a snapshot that has replaced all earlier ones.
    pub(super) fn set_snapshot(&self, number: u64, bytes: u64) {
        self.files.lock().snapshots = BTreeMap::from([(number, bytes)]);
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        let files = self.files.lock();
        files.segments.values().chain(files.snapshots.values()).sum()
    }

    pub(super) fn counts(&self) -> JournalCounts {
        let segments = self.files.lock().segments.len() as u64;
        JournalCounts { segments, ..*self.counts.lock() }
    }
}
