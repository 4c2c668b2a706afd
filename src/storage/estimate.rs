//! Predicts the size of the next snapshot.
//!
//! The caller estimates it from its state, and is somewhat wrong. Each snapshot shows by how much, and that error is
//! added to the later estimates.

/// The caller's estimate of its state, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Estimate {
    pub(crate) snapshot: i64,
    /// What tombstones would add to `snapshot` if all keys were deleted.
    pub(crate) tombstones: i64,
    /// The part of `snapshot` that deletes can free.
    pub(crate) deletable: i64,
    /// The records that deleting all keys would append.
    pub(crate) flush: i64,
    /// The part of `snapshot` that is the replicated log.
    pub(crate) log: i64,
}

impl Estimate {
    /// Replaces one part of this sum.
    pub(crate) fn replace(&mut self, old: Self, new: Self) {
        self.snapshot += new.snapshot - old.snapshot;
        self.tombstones += new.tombstones - old.tombstones;
        self.deletable += new.deletable - old.deletable;
        self.flush += new.flush - old.flush;
        self.log += new.log - old.log;
    }
}

/// The caller's estimate, and what the last snapshot has shown about it.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    pub(super) estimate: Estimate,
    /// The estimate when the last snapshot began.
    initial: i64,
    /// The data that was deleted since then. The snapshot may have copied it before.
    deleted: i64,
    /// The most that this snapshot can have copied: the greatest estimate since it began, including `deleted`.
    peak: i64,
    /// A snapshot took `error` more than its estimate of `error_at`.
    error: i64,
    error_at: i64,
}

impl Forecast {
    pub(super) fn update(&mut self, update: impl FnOnce(&mut Estimate)) {
        let was_deletable = self.estimate.deletable;
        update(&mut self.estimate);
        self.deleted += (was_deletable - self.estimate.deletable).max(0);
        self.peak = self.peak.max(self.estimate.snapshot + self.deleted);
    }

    /// Returns the corrected size of the next snapshot. The error shrinks with the state.
    pub(super) fn snapshot_bytes(&self) -> i64 {
        let part = self.estimate.snapshot.min(self.error_at) as f64 / self.error_at.max(1) as f64;
        self.estimate.snapshot + (self.error as f64 * part) as i64
    }

    pub(super) fn begin_snapshot(&mut self) {
        let estimate = self.estimate.snapshot;
        (self.initial, self.deleted, self.peak) = (estimate, 0, estimate);
    }

    /// Whether data was added or deleted since the snapshot began.
    pub(super) fn has_changed(&self) -> bool {
        self.deleted > 0 || self.peak > self.initial
    }

    /// Learns from a snapshot that has written `bytes`. An unfinished one can only show that the error is greater.
    pub(super) fn end_snapshot(&mut self, bytes: i64, is_complete: bool) {
        if is_complete || bytes > self.peak + self.error {
            (self.error, self.error_at) = ((bytes - self.peak).max(0), self.peak);
        }
    }
}
