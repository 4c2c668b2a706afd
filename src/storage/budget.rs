//! The rules that divide a node's disk space between its state, its journal and its next snapshot.
//!
//! One number decides: the *budget*, which is the size of the node's own files plus the free space. A snapshot is
//! written beside the files that it replaces, so the state may take a little under half of it. All other amounts are
//! counted in *margins*, of which the budget has 32.
//!
//! Take a budget of 32 MB and a state at its limit of 14 MB. Its files and the next snapshot leave 4 MB for the journal.
//! A snapshot starts when the journal has used 1 MB. If it is still running at 2 MB, writes that add data wait for it,
//! and at 3 MB all writes do. At 3.5 MB the journal discards records rather than take the snapshot's space.
//!
//! This file has no I/O. `space` measures the disk.

use super::space::Estimate;

const MARGINS: i64 = 32;

/// The margins that the state may take.
const STATE_MARGINS: i64 = 14;

/// The margins of the journal that are kept for deletes, votes and a resync.
const SHARE_MARGINS: i64 = 2;

/// The spare file holds space that no other program can take, and counts as free. It has this size, plus that of the
/// records of a flush. Half of this size is kept for the snapshot of the emptied store.
pub(super) const SPARE_BYTES: i64 = 2 << 20;

/// The shortest segment: one block of most file systems.
const SEGMENT_BYTES_MIN: i64 = 4 << 10;

/// A budget and its use, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    pub(super) total: i64,
    /// The segments and the last snapshot.
    pub(super) files: i64,
    /// The size of the next snapshot.
    pub(super) snapshot: i64,
    /// `snapshot`, plus what deleting all keys would add to it.
    pub(super) state: i64,
}

/// The sizes at the time when the snapshot ceased to fit.
#[derive(Debug)]
pub(super) struct Shortage {
    budget: Budget,
    estimate: Estimate,
    /// The longest record since then, which may be the write that began the shortage.
    record: i64,
}

/// Which writes must wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    None,
    /// Clients' writes that add data, and peers' writes.
    Growth,
    /// Also deletes and votes.
    All,
}

impl Budget {
    /// Returns the size above which the state must not grow.
    #[inline]
    pub(crate) fn state_bytes_max(self) -> i64 {
        STATE_MARGINS * self.margin()
    }

    /// Returns the most that one write may add to the state, so that a snapshot still fits after it.
    #[inline]
    pub(crate) fn write_bytes_max(self) -> i64 {
        (self.total - self.margin()) / 2 - self.state.min(self.state_bytes_max())
    }

    pub(crate) fn state_bytes(self) -> i64 {
        self.state
    }

    #[inline]
    pub(super) fn is_exceeded(self) -> bool {
        self.state > self.state_bytes_max()
    }

    /// Whether a snapshot fits. One of half the budget does not count, because no later one could replace it.
    pub(super) fn fits_snapshot(self) -> bool {
        self.room() >= self.margin() / 4 && 2 * self.snapshot < self.total
    }

    /// Whether the files take almost half of the budget, and a snapshot would free some of that.
    #[inline]
    pub(super) fn is_snapshot_due(self) -> bool {
        self.files >= self.state_bytes_max() + self.margin()
            && self.files >= self.snapshot + self.margin() / 2
    }

    /// Returns which writes must wait for the snapshot that is due. Writes that add data wait once the journal has used
    /// three quarters of its space, or has only its share for deletes left.
    #[inline]
    pub(super) fn pressure(self) -> Pressure {
        let left = self.total - self.files - self.state;
        let journal = self.total - 2 * self.state;
        if !self.is_snapshot_due() || left >= (journal / 4).max(SHARE_MARGINS * self.margin()) {
            Pressure::None
        } else if left >= self.margin() {
            Pressure::Growth
        } else {
            Pressure::All
        }
    }

    /// Returns by how much the budget must grow before all writes work.
    pub(crate) fn lacking_bytes(self) -> i64 {
        let for_state = self.state / STATE_MARGINS * MARGINS - self.total;
        // The margins grow with the budget.
        let for_snapshot = (self.files + self.snapshot) / (MARGINS - 1) * MARGINS - self.total;
        for_state.max(for_snapshot).max(0)
    }

    /// Returns the greatest state with which all writes work, given the files that exist.
    #[inline]
    pub(crate) fn usable_bytes(self) -> i64 {
        self.state_bytes_max().min(self.state + self.room() - self.margin() / 4).max(0)
    }

    /// Returns the length of the next segment, or `None` if the journal must not grow by `bytes_min`.
    ///
    /// The journal leaves space for the snapshot. If that does not fit anyway, only deletes can help, and the journal
    /// grows by [`Self::bytes_for_deletes`], unless peers go on adding data. The write that has made the state too large
    /// is kept too, or nobody could delete it. A voter has it twice.
    ///
    /// `expected_files` includes the records that wait for the disk.
    pub(super) fn segment_bytes(
        self,
        bytes_min: i64,
        has_gap: bool,
        estimate: Estimate,
        expected_files: i64,
        shortage: &mut Option<Shortage>,
    ) -> Option<i64> {
        let margin = self.margin();
        // Segments are preallocated, so they must be short beside the margins.
        let (wanted, available) = if has_gap || self.fits_snapshot() {
            *shortage = None;
            // After a gap the snapshot is running already, and waits for these records.
            let kept = if has_gap { margin / 16 } else { margin / 2 };
            ((self.room() / 16).max(margin / 2), self.room() - kept)
        } else {
            let began = shortage.get_or_insert(Shortage { budget: self, estimate, record: 0 });
            began.record = began.record.max(bytes_min);
            let share = if estimate.deletable > began.estimate.deletable + began.record + margin / 8
            {
                0
            } else {
                let granted = self.bytes_for_deletes(began, estimate.flush, expected_files);
                began.budget.files + granted + 2 * began.record - self.files
            };
            (margin / 8, share.min(self.total - self.files - SPARE_BYTES / 2))
        };
        let bytes_min = bytes_min.max(SEGMENT_BYTES_MIN);
        (available >= bytes_min).then(|| wanted.clamp(bytes_min, available))
    }

    /// Returns by how much the journal may grow during a shortage.
    ///
    /// If the records of a flush fit, deleting is sure to end the shortage. The journal then gets its share, the deletes'
    /// own records, and as much as the state shrinks. Otherwise it takes only deletes that free far more than they cost.
    /// Those of small keys would take the snapshot's space as fast as they shrink the state. Its advance for them is
    /// reduced by what the snapshot lacked from the start, or each restart would grant it again.
    fn bytes_for_deletes(self, began: &Shortage, flush: i64, expected_files: i64) -> i64 {
        let freed = began.budget.state - self.state;
        if expected_files + flush + SPARE_BYTES / 2 <= self.total {
            SHARE_MARGINS * self.margin() + (began.estimate.flush - flush).max(0) + freed
        } else {
            let advance = self.margin() / 2 + began.budget.room().min(0);
            advance.max(self.margin() / 16) + freed / 4
        }
    }

    /// Returns the length of the segment that a start or a snapshot begins, which is never refused.
    pub(super) fn first_segment_bytes(self) -> i64 {
        (self.margin() / 16).max(SEGMENT_BYTES_MIN)
    }

    /// Returns the space that is free beside the next snapshot. It is negative if that does not fit.
    #[inline]
    pub(super) fn room(self) -> i64 {
        self.total - self.files - self.snapshot
    }

    #[inline]
    fn margin(self) -> i64 {
        self.total / MARGINS
    }
}
