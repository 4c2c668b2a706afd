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
//! With a smaller state the journal has more space, and the first two steps still come at a quarter and at half of it.
//! Other nodes on the same disk count on the same free space, so no journal may plan to use most of it.
//!
//! Writes that are already under way may take the state up to 15.5 MB, which is the largest whose snapshot fits.
//!
//! This file has no I/O and no state. `space` keeps the current numbers.

const MARGINS: i64 = 32;

/// The margins that the state may take.
const STATE_MARGINS: i64 = 14;

/// The margins of the journal that are kept for deletes, votes and a resync.
pub(super) const SHARE_MARGINS: i64 = 2;

/// The spare file holds space that no other program can take, and counts as free. It has this size, plus that of the
/// records of a flush. Half of this size is kept for the snapshot of the emptied store.
pub(super) const SPARE_BYTES: i64 = 2 << 20;

/// How many records of the log may follow one before any writer notices: three copies of a write from each of three voters.
const LOG_RECORDS_UNDER_WAY: i64 = 9;

/// The shortest segment: one block of most file systems.
pub(super) const SEGMENT_BYTES_MIN: i64 = 4 << 10;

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

    /// Whether a node has more under way than its share among `writer_count` nodes.
    ///
    /// Requests without an outcome share only the space above the limit. So a snapshot fits however late they arrive,
    /// which matters because full voters cannot delete. Writes of eventual mode that the peers have not confirmed also
    /// share the space below the limit, so that a far peer does not slow down a disk with much room.
    #[inline]
    pub(crate) fn is_share_used(
        self,
        writer_count: usize,
        requests: i64,
        unconfirmed: i64,
    ) -> bool {
        let (writers, limit) = (writer_count as i64, self.state_bytes_max());
        let above_limit = Self { state: limit, ..self }.write_bytes_max();
        requests * writers > above_limit
            || (requests + unconfirmed) * writers > self.write_bytes_max()
    }

    pub(crate) fn state_bytes(self) -> i64 {
        self.state
    }

    #[inline]
    pub(super) fn is_exceeded(self) -> bool {
        self.state > self.state_bytes_max()
    }

    /// Whether a snapshot fits, with a quarter of a margin for the records that are written meanwhile.
    /// One of half the budget does not count, because no later one could replace it.
    pub(crate) fn fits_snapshot(self) -> bool {
        self.room() >= self.margin() / 4 && 2 * self.snapshot < self.total
    }

    /// Whether the journal has used a quarter of its space, and a snapshot would free some of that.
    #[inline]
    pub(super) fn is_snapshot_due(self) -> bool {
        let used = self.files - self.snapshot;
        used >= (self.total - 2 * self.snapshot) / 4 && used >= self.margin() / 2
    }

    /// Returns which writes must wait for the snapshot that is due. Writes that add data wait once the journal has used
    /// half of its space, or has only its share for deletes left.
    #[inline]
    pub(super) fn pressure(self) -> Pressure {
        let left = self.total - self.files - self.state;
        let journal = self.total - 2 * self.state;
        if !self.is_snapshot_due() || left >= (journal / 2).max(SHARE_MARGINS * self.margin()) {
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

    /// Returns by how much the files may grow without taking the snapshot's space. Some is kept in case the state grows.
    ///
    /// A voter cannot delete while its journal is full, so it keeps enough for more records like its next one, which has
    /// `log_record_bytes`. After a gap little is kept: the snapshot is running already, and waits for the records.
    pub(super) fn journal_room(self, has_gap: bool, log_record_bytes: i64) -> i64 {
        let for_log = (LOG_RECORDS_UNDER_WAY * log_record_bytes).min(self.write_bytes_max());
        self.room() - if has_gap { self.margin() / 16 } else { for_log.max(self.margin() / 2) }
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
    pub(super) fn margin(self) -> i64 {
        self.total / MARGINS
    }
}
