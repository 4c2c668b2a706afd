//! Measures a node's disk `budget`, and keeps the numbers from which writes are admitted without a system call.
//!
//! The operating system's report of the free space does not show a quota. So a write that fails for lack of space is a
//! measurement too: the budget is then what the files take. That would come too late to make room, so the spare file is
//! briefly grown to the space that the node will need next, whenever that is more than it has ever had.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{Duration, Instant};

use super::budget::{Budget, Pressure, SPARE_BYTES, Shortage};
use super::directory::{SPARE_FILE, TEMPORARY_SUFFIX, file_names};
use super::error::is_out_of_space;
use super::journal::State;
use super::segment::SEGMENT_BYTES;
use crate::lock::Mutex;
use crate::system;

/// The budget while none is known.
const UNLIMITED: i64 = i64::MAX / 64;

/// The space that the spare file leaves for blobs, and for the rounding of files to blocks.
const SLACK_BYTES: i64 = 64 << 10;

/// The most space that the spare file holds for the records of a flush.
const FLUSH_BYTES_MAX: i64 = 64 << 20;

/// The spare file grows in this many steps. The step that meets a quota is divided into as many again.
const PROBE_STEPS: i64 = 32;

/// For this long after files were removed, a smaller budget is not believed unless a write fails.
const REMOVAL_TIME: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 1_000 });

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
}

impl Estimate {
    /// Replaces one part of this sum.
    pub(crate) fn replace(&mut self, old: Self, new: Self) {
        self.snapshot += new.snapshot - old.snapshot;
        self.tombstones += new.tombstones - old.tombstones;
        self.deletable += new.deletable - old.deletable;
        self.flush += new.flush - old.flush;
    }
}

/// The disk space of one directory. Without an [`Estimate`], it keeps nothing free and limits nothing.
#[derive(Debug)]
pub(crate) struct Space {
    path: PathBuf,
    sizes: Mutex<Sizes>,
    /// The fields of the [`Budget`], from the last measurement or estimate.
    total: AtomicI64,
    measured_files: AtomicI64,
    snapshot: AtomicI64,
    state: AtomicI64,
    /// The last snapshot plus the records appended since it began. Unlike `measured_files`, it includes the records that
    /// wait for the disk, and no preallocated space.
    files: AtomicI64,
    /// The budget at which the file system has refused a write although it reported free space, or `UNLIMITED`.
    quota: AtomicI64,
    is_catching_up: AtomicBool,
    is_snapshot_running: AtomicBool,
    is_snapshot_blocked: AtomicBool,
    /// The greatest budget that the file system has granted. The lock is held while the spare file changes.
    granted: Mutex<i64>,
    /// The time of the last removal of files, and the budget before it.
    before_removal: Mutex<Option<(Instant, i64)>>,
    /// Set while the snapshot does not fit.
    shortage: Mutex<Option<Shortage>>,
}

/// The caller's estimate, and its error at the last snapshot.
#[derive(Debug, Default)]
struct Sizes {
    estimate: Estimate,
    /// The estimate when the last snapshot began.
    initial: i64,
    /// The data that was deleted since then. That may have been copied before.
    deleted: i64,
    /// The greatest estimate since then, including `deleted`.
    peak: i64,
    /// The last snapshot took `error` more than its estimate of `error_at`.
    error: i64,
    error_at: i64,
    /// The value of `Space::files` when the last snapshot began.
    replaced: i64,
}

/// The lengths of a directory's files, except its blobs.
#[derive(Default)]
struct Lengths {
    all: i64,
    spare: i64,
    running_snapshot: i64,
}

impl Space {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            sizes: Mutex::default(),
            total: UNLIMITED.into(),
            measured_files: 0.into(),
            snapshot: 0.into(),
            state: 0.into(),
            files: 0.into(),
            quota: UNLIMITED.into(),
            is_catching_up: false.into(),
            is_snapshot_running: false.into(),
            is_snapshot_blocked: false.into(),
            granted: Mutex::default(),
            before_removal: Mutex::default(),
            shortage: Mutex::default(),
        }
    }

    /// Changes the estimate. Call it before the records that change the state are appended.
    pub(crate) fn update_estimate(&self, update: impl FnOnce(&mut Estimate)) {
        let mut sizes = self.sizes.lock();
        let old = sizes.estimate;
        update(&mut sizes.estimate);
        let Estimate { snapshot, tombstones, deletable, .. } = sizes.estimate;
        sizes.deleted += (old.deletable - deletable).max(0);
        sizes.peak = sizes.peak.max(snapshot + sizes.deleted);
        // The error shrinks with the state.
        let part = snapshot.min(sizes.error_at) as f64 / sizes.error_at.max(1) as f64;
        let snapshot = snapshot + (sizes.error as f64 * part) as i64;
        self.snapshot.store(snapshot, Relaxed);
        self.state.store(snapshot + tombstones, Relaxed);
    }

    pub(crate) fn estimate(&self) -> Estimate {
        self.sizes.lock().estimate
    }

    /// Returns the budget as last measured, with the current state.
    #[inline]
    pub(crate) fn budget(&self) -> Budget {
        Budget {
            total: self.total.load(Relaxed),
            files: self.measured_files.load(Relaxed),
            snapshot: self.snapshot.load(Relaxed),
            state: self.state.load(Relaxed),
        }
    }

    /// Whether writes that add data must be refused: the state is too large, or they would wait for a snapshot that
    /// cannot run.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        let budget = self.expected();
        budget.is_exceeded() || self.is_blocked() && budget.pressure() > Pressure::None
    }

    /// Returns which writes must wait for a snapshot.
    #[inline]
    pub(crate) fn pressure(&self) -> Pressure {
        match (self.is_blocked(), self.is_catching_up.load(Relaxed)) {
            (true, _) => Pressure::None,
            (false, true) => Pressure::All,
            (false, false) => self.expected().pressure(),
        }
    }

    /// Whether the journal may have to discard the records that are appended now.
    #[inline]
    pub(crate) fn may_discard(&self) -> bool {
        self.pressure() == Pressure::All || !self.expected().fits_snapshot()
    }

    /// Records the journal's new state.
    pub(super) fn set_state(&self, state: &State) {
        self.is_catching_up.store(*state == State::CatchingUp, Relaxed);
        self.set_snapshot_blocked(!matches!(state, State::Open | State::CatchingUp));
    }

    /// Records whether something keeps snapshots from being written.
    pub(crate) fn set_snapshot_blocked(&self, is_blocked: bool) {
        self.is_snapshot_blocked.store(is_blocked, Relaxed);
    }

    /// Whether the file system grants less than it reports as free.
    pub(crate) fn has_quota(&self) -> bool {
        self.quota.load(Relaxed) != UNLIMITED
    }

    /// Measures the budget. A running snapshot's file counts as free.
    pub(crate) fn measure(&self) -> Budget {
        let (lengths, free) = self.read_disk();
        let held = self.before_removal.lock().filter(|(at, _)| at.elapsed() < REMOVAL_TIME);
        let total = free.map_or(UNLIMITED, |free| free + lengths.all);
        let total = total.max(held.map_or(0, |(_, total)| total)).min(self.quota.load(Relaxed));
        let files = lengths.all - lengths.spare - lengths.running_snapshot;
        self.total.store(total, Relaxed);
        self.measured_files.store(files, Relaxed);
        let budget = self.budget();
        Budget { total, files, snapshot: budget.snapshot.max(lengths.running_snapshot), ..budget }
    }

    /// Whether a quota limits the node now, so that it is worth asking whether that has been raised.
    pub(crate) fn needs_probe(&self) -> bool {
        self.has_quota() && (self.is_short() || self.is_snapshot_due())
    }

    /// Finds a quota and sizes the spare file, once the recovered state's estimate is known. Otherwise the first segment
    /// could be filled with more than a quota leaves beside the next snapshot. Blocks.
    pub(crate) fn prepare(&self) {
        self.probe();
        self.make_room(0);
    }

    /// Finds out whether the file system grants the space that the node may need next. Blocks.
    pub(crate) fn probe(&self) {
        let mut granted = self.granted.lock();
        let Budget { files, state, .. } = self.measure();
        // This covers a snapshot, the margins beside it, and the segments until the next probe.
        let needed = files.max(state) + state / 8 * 11 + 3 * SEGMENT_BYTES as i64;
        // A probe that fails takes all the space for a moment, which would stop a running snapshot.
        let would_disturb = self.has_quota() && self.is_snapshot_running.load(Relaxed);
        let known = if self.has_quota() { self.quota.load(Relaxed) } else { *granted };
        if needed <= known || would_disturb || state == 0 {
            return;
        }
        let ((lengths, free), bytes) = (self.read_disk(), needed + state / 4 - files);
        // On a disk that is nearly full, the reported space is the limit, and other programs need it too.
        if !self.has_quota() && free.is_some_and(|free| bytes > free / 2) {
            return;
        }
        let (mut length, step) = (lengths.spare, bytes / PROBE_STEPS);
        // At a known quota, first ask for a little more than it in one call. Growing in steps would use it up, and fail
        // the journal's writes meanwhile.
        if self.has_quota() {
            let beyond = lengths.spare + (known - lengths.all).max(0) + step / 8;
            let grown = self.resize_spare(beyond);
            let _ = self.resize_spare(lengths.spare);
            if grown.is_err_and(|error| is_out_of_space(error.kind())) {
                return;
            }
        }
        let mut grow = |step| {
            (0..PROBE_STEPS)
                .try_for_each(|_| self.resize_spare(length + step).map(|()| length += step))
        };
        match grow(step) {
            Err(error) if is_out_of_space(error.kind()) => {
                let _ = grow(step / PROBE_STEPS);
                self.record_error(&error, step as usize)
            }
            // A file system that cannot preallocate tells nothing.
            _ => {
                *granted = files + bytes;
                self.quota.store(UNLIMITED, Relaxed);
            }
        }
        // If this fails, `make_room` shortens the file.
        let _ = self.resize_spare(lengths.spare);
        self.measure();
    }

    /// Learns from a failed write of `bytes`. Call it before the unfinished file is removed.
    pub(super) fn record_error(&self, error: &io::Error, bytes: usize) {
        if !is_out_of_space(error.kind()) {
            return;
        }
        let ((lengths, free), bytes) = (self.read_disk(), bytes as i64);
        *self.before_removal.lock() = None;
        let is_reported = free.is_some_and(|free| free < bytes + SPARE_BYTES);
        self.quota.store(if is_reported { UNLIMITED } else { lengths.all }, Relaxed);
    }

    /// Returns the length of the next segment, of `bytes_min` up to `usual_bytes`, or `None` if the journal must not
    /// grow by that much.
    pub(super) fn next_segment_bytes(
        &self,
        bytes_min: usize,
        usual_bytes: usize,
        has_gap: bool,
    ) -> Option<usize> {
        if !self.has_estimate() {
            return Some(usual_bytes.max(bytes_min));
        }
        if !self.has_quota() {
            self.probe();
        }
        let (budget, estimate, expected) = (self.measure(), self.estimate(), self.expected());
        let shortage = &mut self.shortage.lock();
        let bytes =
            budget.segment_bytes(bytes_min as i64, has_gap, estimate, expected.files, shortage);
        // If the waiting records cannot all be written, the snapshot that covers the gap has more use for the space.
        let is_futile = !has_gap && budget.fits_snapshot() && expected.room() < 0;
        Some(bytes.filter(|_| !is_futile)?.min(usual_bytes.max(bytes_min) as i64) as usize)
    }

    /// Resizes the spare file so that `bytes` can be written: it gives up what is lacking, and takes back what is left.
    /// No probe takes that space while the result is held.
    pub(crate) fn make_room(&self, bytes: i64) -> impl Sized {
        let guard = self.granted.lock();
        let (budget, spare) = (self.measure(), self.lengths().spare);
        let free = if self.is_snapshot_running.load(Relaxed) {
            budget.room() - budget.snapshot / 8
        } else {
            budget.total - budget.files
        };
        let for_flush = self.estimate().flush.min(FLUSH_BYTES_MAX);
        let bytes_max = if self.has_estimate() { SPARE_BYTES + for_flush } else { spare };
        let wanted = (free - bytes - SLACK_BYTES).clamp(0, bytes_max);
        if wanted != spare {
            // The node works without the spare file, and tries again with the next segment.
            let _ = self.resize_spare(wanted);
        }
        guard
    }

    /// Whether the journal has used so much of its space that a snapshot is due.
    pub(super) fn is_snapshot_due(&self) -> bool {
        self.expected().is_snapshot_due()
    }

    pub(super) fn has_estimate(&self) -> bool {
        self.snapshot.load(Relaxed) > 0
    }

    /// Sets the size of the files that a journal has found at its start.
    pub(super) fn set_files(&self, bytes: u64) {
        self.files.store(bytes as i64, Relaxed);
    }

    #[inline]
    pub(super) fn count_appended(&self, bytes: usize) {
        self.files.fetch_add(bytes as i64, Relaxed);
    }

    pub(super) fn begin_snapshot(&self) {
        let mut sizes = self.sizes.lock();
        (sizes.initial, sizes.deleted, sizes.peak) =
            (sizes.estimate.snapshot, 0, sizes.estimate.snapshot);
        // After a gap the files can be smaller than the state. The records from now on must fit beside two snapshots.
        let snapshot = self.snapshot.load(Relaxed);
        sizes.replaced = self.files.fetch_max(snapshot, Relaxed).max(snapshot);
        self.is_snapshot_running.store(true, Relaxed);
    }

    /// Whether the running snapshot was given space for another state than the present one.
    pub(super) fn is_snapshot_outdated(&self) -> bool {
        let sizes = self.sizes.lock();
        sizes.deleted > 0 || sizes.peak > sizes.initial
    }

    /// Call it before the files that a snapshot replaces are removed. Their space does not show as free at once.
    pub(super) fn begin_removal(&self) {
        *self.before_removal.lock() = None;
        let total = self.measure().total;
        *self.before_removal.lock() = Some((Instant::now(), total));
    }

    /// Records the end of a snapshot that has written `bytes`, which corrects the estimate.
    pub(super) fn end_snapshot(&self, bytes: u64, is_complete: bool) {
        let (mut sizes, bytes) = (self.sizes.lock(), bytes as i64);
        if is_complete || bytes > sizes.peak + sizes.error {
            (sizes.error, sizes.error_at) = ((bytes - sizes.peak).max(0), sizes.peak);
        }
        if is_complete {
            self.files.fetch_add(bytes - sizes.replaced, Relaxed);
            self.set_snapshot_blocked(false);
        }
        drop(sizes);
        self.update_estimate(|_| {});
        self.is_snapshot_running.store(false, Relaxed);
        self.make_room(0);
    }

    /// Returns the budget as it will be once all appended records are written.
    #[inline]
    pub(super) fn expected(&self) -> Budget {
        Budget { files: self.files.load(Relaxed), ..self.budget() }
    }

    #[inline]
    fn is_blocked(&self) -> bool {
        self.is_snapshot_blocked.load(Relaxed) && !self.is_snapshot_running.load(Relaxed)
    }

    /// Returns the files' lengths and the free space, if the operating system reports that. Files that change meanwhile
    /// count with their greater size, so that the budget never seems to shrink.
    fn read_disk(&self) -> (Lengths, Option<i64>) {
        let (before, free, after) = (self.lengths(), free_bytes(&self.path), self.lengths());
        (if before.all > after.all { before } else { after }, free)
    }

    fn lengths(&self) -> Lengths {
        let mut lengths = Lengths::default();
        for name in file_names(&self.path).unwrap_or_default() {
            let length = || fs::metadata(self.path.join(&name)).map_or(0, |it| it.len() as i64);
            if name == SPARE_FILE {
                lengths.spare = length();
            } else if name.starts_with("snapshot-") && name.ends_with(TEMPORARY_SUFFIX) {
                lengths.running_snapshot = length();
            } else if name.starts_with("snapshot-") || name.starts_with("segment-") {
                lengths.all += length();
            }
        }
        lengths.all += lengths.spare + lengths.running_snapshot;
        lengths
    }

    fn resize_spare(&self, bytes: i64) -> io::Result<()> {
        // The system would end the process with a signal.
        if system::file_bytes_max().is_some_and(|limit| bytes as u64 > limit) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let path = self.path.join(SPARE_FILE);
        let file = system::open_private(OpenOptions::new().write(true).create(true), &path)?;
        let growth = bytes - file.metadata()?.len() as i64;
        if growth <= 0 {
            let shorten = || {
                #[cfg(test)]
                super::modelled_disk::truncate(&self.path)?;
                file.set_len(bytes as u64)
            };
            return match shorten() {
                // At a quota that is used up, btrfs can remove a file, but not shorten it.
                Err(error) if is_out_of_space(error.kind()) && growth < 0 => {
                    drop(file);
                    fs::remove_file(&path)?;
                    self.resize_spare(bytes)
                }
                result => result,
            };
        }
        #[cfg(test)]
        super::modelled_disk::claim(&self.path, growth)?;
        fs4::FileExt::allocate(&file, bytes as u64)
    }
}

fn free_bytes(path: &Path) -> Option<i64> {
    #[cfg(test)]
    if let Some(free) = super::modelled_disk::free_bytes(path) {
        return Some(free);
    }
    let disk = fs4::statvfs(path).ok().filter(|it| it.total_space() > 0)?;
    Some(disk.available_space().min(UNLIMITED as u64) as i64)
}
