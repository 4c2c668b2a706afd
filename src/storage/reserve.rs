//! Decides how far the journal may grow, so that disk space remains for the next snapshot.
//!
//! Only a snapshot frees the journal's space, but the snapshot must be written before the journal is deleted. If the
//! journal filled the disk, the node could never free any space. So the journal leaves a *reserve* free: the snapshot's
//! estimated size plus an eighth. A *margin* is a sixteenth of the disk, at most 32 MiB.
//!
//! As free space shrinks, the following limits apply, so that deleting data still works when adding data no longer
//! does. The journal's own growth normally ends at the second row. The last two rows apply if free space falls further
//! anyway, as when another program fills the disk.
//!
//! | Free space | What happens |
//! |---|---|
//! | Below the reserve plus 2 margins | [`Reserve::shortfall`] is positive, and the caller stops adding data |
//! | Below the reserve plus 1 margin | The journal stops until a snapshot has replaced it |
//! | Below the reserve | A snapshot may not fit, so the journal goes on, to record deletes that shrink the data |
//! | Below 1 margin | The journal stops. The margin has room for the snapshot of an emptied store. |
//!
//! The journal grows by whole preallocated files, its *segments*. A usual segment might not fit between two of these
//! limits, so near them the journal uses short segments.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use super::segment::SEGMENT_BYTES;

/// A margin is the disk's size divided by this, up to `MARGIN_BYTES_MAX`.
const MARGIN_DIVISOR: u64 = 16;
const MARGIN_BYTES_MAX: u64 = 4 * SEGMENT_BYTES as u64;

/// A short segment is shorter than a usual one by this factor.
pub(super) const SHORT_SEGMENT_DIVISOR: usize = 16;

/// The reserve exceeds the snapshot's estimated size by that size divided by this.
const ESTIMATE_SLACK_DIVISOR: u64 = 8;

/// One measurement of a disk: its free space and the size of one margin, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    pub(crate) free: u64,
    pub(crate) margin: u64,
}

/// What a new segment is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Ordinary records, which are durable once they are synced.
    Records,
    /// Records after a *gap*: the journal has discarded earlier records, as on a full disk. Recovery cannot use records
    /// after a gap, so they count as durable only once a snapshot is complete.
    AfterGap,
    /// The new segment that the journal begins when a snapshot starts. It is never refused, because the snapshot frees
    /// space.
    Snapshot,
}

/// The accounting of the disk space that the next snapshot needs.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// The snapshot's estimated size, or 0 without an estimate.
    estimated_snapshot_bytes: AtomicU64,
    /// The bytes that the running snapshot has written so far.
    snapshot_written_bytes: AtomicU64,
    /// The size of the files that the running snapshot will replace.
    replaced_bytes: AtomicU64,
    is_snapshot_running: AtomicBool,
    /// The total bytes of the records that were appended to the journal, whether or not they are on disk yet.
    appended_bytes: AtomicU64,
    /// There is a shortfall if `appended_bytes + reserve > space_budget`. Each measurement of the disk sets
    /// `space_budget = free + appended_on_disk - 2 * margin`, where `free` includes what a running snapshot has
    /// written.
    ///
    /// `appended_on_disk` is the part of `appended_bytes` that was on disk at the measurement. Those bytes have already
    /// reduced `free`, so without this term they would count twice.
    space_budget: SpaceBudget,
}

/// A number of bytes that may be negative. It is unlimited until the first measurement.
#[derive(Debug)]
struct SpaceBudget(AtomicI64);

impl Default for SpaceBudget {
    fn default() -> Self {
        Self(AtomicI64::new(i64::MAX))
    }
}

impl Space {
    /// Measures the disk. Returns `None` if the operating system does not report its space, in which case only a failed
    /// write reveals a full disk.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let disk = fs4::statvfs(path).ok().filter(|it| it.total_space() > 0)?;
        let margin = (disk.total_space() / MARGIN_DIVISOR).min(MARGIN_BYTES_MAX);
        Some(Self { free: disk.available_space(), margin })
    }
}

impl Reserve {
    /// Sets the estimated size of a snapshot.
    pub(super) fn set_estimate(&self, bytes: u64) {
        self.estimated_snapshot_bytes.store(bytes, Relaxed);
    }

    /// Records the start of a snapshot. Until `set_replaced` is called, the snapshot is assumed to free plenty of
    /// space.
    pub(super) fn begin_snapshot(&self) {
        self.replaced_bytes.store(u64::MAX / 2, Relaxed);
        self.is_snapshot_running.store(true, Relaxed);
    }

    /// Records how many bytes the running snapshot will free when it is complete.
    pub(super) fn set_replaced(&self, bytes: u64) {
        self.replaced_bytes.store(bytes, Relaxed);
    }

    /// Records that the running snapshot has written `bytes` more.
    pub(super) fn add_written(&self, bytes: u64) {
        self.snapshot_written_bytes.fetch_add(bytes, Relaxed);
    }

    /// Records that the snapshot is complete or abandoned, so the next one needs the full reserve again.
    pub(super) fn end_snapshot(&self) {
        self.is_snapshot_running.store(false, Relaxed);
        self.snapshot_written_bytes.store(0, Relaxed);
    }

    /// Counts an appended record. Callers hold the journal's lock, so this needs no atomic addition.
    #[inline]
    pub(super) fn count_appended(&self, bytes: u64) {
        self.appended_bytes.store(self.appended_bytes() + bytes, Relaxed);
    }

    #[inline]
    pub(super) fn appended_bytes(&self) -> u64 {
        self.appended_bytes.load(Relaxed)
    }

    /// Updates the budget from a measurement. `appended_on_disk` counts the appended bytes that were written before it.
    pub(super) fn update_budget(&self, space: Space, appended_on_disk: u64) {
        let budget = signed(self.free_for_snapshot(space).saturating_add(appended_on_disk));
        self.space_budget.0.store(budget - signed(2 * space.margin), Relaxed);
    }

    /// Returns how many more bytes must be free before data may be added. It needs no system call, because it counts
    /// the bytes appended since the last measurement. Other uses of the disk show only at the next measurement.
    #[inline]
    pub(super) fn shortfall(&self) -> u64 {
        let needed = signed(self.reserved_bytes().saturating_add(self.appended_bytes()));
        u64::try_from(needed.saturating_sub(self.space_budget.0.load(Relaxed))).unwrap_or(0)
    }

    /// Returns the length of the next segment: `usual_bytes` while space is ample, and otherwise a short length, but at
    /// least `bytes_min`. Fails if the journal may not grow even by a short segment.
    pub(super) fn segment_bytes(
        &self,
        space: Option<Space>,
        purpose: Purpose,
        bytes_min: usize,
        usual_bytes: usize,
    ) -> io::Result<usize> {
        let (long_bytes, short_bytes) =
            (bytes_min.max(usual_bytes), bytes_min.max(usual_bytes / SHORT_SEGMENT_DIVISOR));
        let Some(space) = space else { return Ok(long_bytes) };
        // After a gap, a long segment must leave room for two snapshots. The first may be much larger than the files
        // that it replaces, and so free little space for the second.
        let next_reserve = if purpose == Purpose::AfterGap { self.reserved_bytes() } else { 0 };
        // Space is ample if the journal could grow by this segment, a usual one after it, `next_reserve` and two
        // margins. These margins come on top of what `may_grow_by` itself keeps free.
        let ample_bytes =
            ((long_bytes + usual_bytes) as u64 + 2 * space.margin).saturating_add(next_reserve);
        if self.may_grow_by(space, purpose, ample_bytes) {
            Ok(long_bytes)
        } else if purpose == Purpose::Snapshot
            || self.may_grow_by(space, purpose, short_bytes as u64)
        {
            Ok(short_bytes)
        } else {
            let reason =
                "the remaining space is reserved for the snapshot that compacts the journal";
            Err(io::Error::new(io::ErrorKind::StorageFull, reason))
        }
    }

    /// Whether the journal may grow by `bytes`.
    pub(super) fn may_grow_by(&self, space: Space, purpose: Purpose, bytes: u64) -> bool {
        let (estimate, reserved_bytes) =
            (self.estimated_snapshot_bytes.load(Relaxed), self.reserved_bytes());
        let (free, bytes_with_margin) = (self.free_for_snapshot(space), space.margin + bytes);
        if estimate == 0 {
            // Without an estimate there is nothing to reserve.
            true
        } else if purpose == Purpose::AfterGap {
            // Only a snapshot makes these records durable, so it must still fit after the journal has grown. The bare
            // estimate suffices, without the extra eighth or a margin.
            free >= estimate.saturating_add(bytes)
        } else if free < reserved_bytes {
            // Less than the reserve is free already, so leave only the last margin free.
            free >= bytes_with_margin
        } else if self.is_snapshot_running.load(Relaxed) {
            // While a snapshot runs, the new segment must leave room for two snapshots:
            //
            // 1. The running one: `free - bytes >= reserve`.
            // 2. The next one: `free_after_snapshot - bytes >= reserve + margin`. The running snapshot deletes only the
            //    older files, so the new segment still takes up space afterwards.
            //
            // The second condition is waived if `free_after_snapshot < reserve`, because the next snapshot would then
            // lack its reserve even without the new segment.
            let free_after_snapshot =
                (free - reserved_bytes).saturating_add(self.replaced_bytes.load(Relaxed));
            free - reserved_bytes >= bytes
                && (free_after_snapshot < reserved_bytes
                    || free_after_snapshot - reserved_bytes >= bytes_with_margin)
        } else {
            free - reserved_bytes >= bytes_with_margin
        }
    }

    /// Returns the size of the reserve: an eighth more than the snapshot's estimate.
    #[inline]
    fn reserved_bytes(&self) -> u64 {
        let estimate = self.estimated_snapshot_bytes.load(Relaxed);
        estimate.saturating_add(estimate / ESTIMATE_SLACK_DIVISOR)
    }

    /// Returns the free space plus the bytes that a running snapshot has already written.
    fn free_for_snapshot(&self, space: Space) -> u64 {
        space.free.saturating_add(self.snapshot_written_bytes.load(Relaxed))
    }
}

#[inline]
fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a reserve of 360 bytes: an estimate of 320, plus an eighth.
    fn reserve() -> Reserve {
        let reserve = Reserve::default();
        reserve.set_estimate(320);
        reserve
    }

    /// Returns the space that remains of `free` once the journal has grown as far as it may, 10 bytes at a time. The
    /// margin is 50.
    fn left_by_journal(reserve: &Reserve, purpose: Purpose, mut free: u64) -> u64 {
        while reserve.may_grow_by(Space { free, margin: 50 }, purpose, 10) {
            free -= 10;
        }
        free
    }

    /// The journal normally leaves 410 bytes: the reserve and a margin. If less than the reserve is free already, it
    /// leaves only the margin. After a gap, it leaves the bare estimate of 320, and cannot grow if less is free.
    #[test]
    fn the_journal_leaves_a_margin_and_the_space_of_a_snapshot_that_fits() {
        let left = |purpose, free| left_by_journal(&reserve(), purpose, free);
        assert_eq!(left(Purpose::Records, 1_000), 410);
        assert_eq!(left(Purpose::Records, 350), 50);
        assert_eq!(left(Purpose::AfterGap, 1_000), 320);
        assert_eq!(left(Purpose::AfterGap, 310), 310);
    }

    /// While a snapshot replaces 200 bytes, the journal leaves space for both this snapshot and the next.
    #[test]
    fn the_journal_leaves_space_to_the_next_snapshot_as_well() {
        let reserve = reserve();
        reserve.begin_snapshot();
        assert_eq!(left_by_journal(&reserve, Purpose::Records, 800), 360);
        reserve.set_replaced(200);
        // Of 570 bytes, the running snapshot takes 360 and frees 200. That leaves 410: the next reserve and a margin.
        assert_eq!(left_by_journal(&reserve, Purpose::Records, 800), 570);
        reserve.add_written(300);
        assert_eq!(left_by_journal(&reserve, Purpose::Records, 500), 270);
    }

    #[test]
    fn segments_get_short_before_they_are_refused() {
        let bytes = |purpose, free| {
            reserve().segment_bytes(Some(Space { free, margin: 50 }), purpose, 1, 160).ok()
        };
        // A usual segment needs 830 bytes: the reserve, 3 margins and two segments. A short one needs 420: the reserve,
        // a margin and its own 10.
        assert_eq!(
            [830, 829, 420, 419].map(|it| bytes(Purpose::Records, it)),
            [Some(160), Some(10), Some(10), None]
        );
        assert_eq!(bytes(Purpose::Snapshot, 419), Some(10));
        // After a gap, a usual segment needs 1,100 bytes: the estimate, the reserve, 2 margins and two segments.
        assert_eq!([1_100, 1_099].map(|it| bytes(Purpose::AfterGap, it)), [Some(160), Some(10)]);
    }

    proptest! {
        /// Appends records until there is a shortfall. Some are new data, which raises the estimate, and the disk is
        /// measured only rarely. The journal must then still have room for almost one margin, which is what deletes can
        /// use.
        #[test]
        fn a_shortfall_comes_a_margin_before_the_journal_stops(
            steps in prop::collection::vec((1..100_u64, any::<bool>(), prop::bool::weighted(0.05)), 1..50),
        ) {
            let (reserve, mut space, mut data) = (Reserve::default(), Space { free: 16_000, margin: 1_000 }, 1);
            reserve.set_estimate(data);
            reserve.update_budget(space, 0);
            for &(bytes, is_new, measures) in steps.iter().cycle() {
                if reserve.shortfall() > 0 {
                    break;
                }
                data += if is_new { bytes } else { 0 };
                reserve.set_estimate(data);
                reserve.count_appended(bytes);
                space.free -= bytes;
                if measures {
                    reserve.update_budget(space, reserve.appended_bytes());
                }
            }
            // The last record takes under 100 bytes, and adds under 115 to the reserve.
            prop_assert!(reserve.may_grow_by(space, Purpose::Records, 1_000 - 215));
            prop_assert!(!reserve.may_grow_by(space, Purpose::Records, 1_000));
            space.free += reserve.shortfall();
            reserve.update_budget(space, reserve.appended_bytes());
            prop_assert_eq!(reserve.shortfall(), 0);
        }
    }
}
