//! Keeps a directory's current [`Budget`], so that writes are admitted without a system call.
//!
//! The numbers come from three sources: the caller's `estimate` of its state, the records that the journal appends, and
//! a measurement of the disk (`usage`, `quota`) at each new segment and about once a second. They lead to three answers:
//!
//! | Answer | When | Effect |
//! |---|---|---|
//! | [`Space::pressure`] | A snapshot is about to make room, or a lack of space may pass | Writers wait |
//! | [`Space::is_short`] | Only deletes or more space can help | Writes that add data are refused |
//! | [`Space::next_segment_bytes`] is `None` | The journal would take the snapshot's space | It discards records |
//!
//! A journal that has discarded records has a *gap*, and is *catching up* while it writes the snapshot that covers it. A
//! *flush* is `FLUSHALL` or `FLUSHDB`, which journals a tombstone for each key.
//!
//! A node cannot tell another program's file from another node's snapshot, which is gone in a moment. So if its data
//! fitted before the budget shrank, it refuses writes only after [`PATIENCE`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{Duration, Instant};

use super::budget::{Budget, Pressure, SEGMENT_BYTES_MIN, SPARE_BYTES};
use super::error::is_out_of_space;
use super::estimate::{Estimate, Forecast};
use super::journal::State;
use super::quota::Quota;
use super::shortage::Shortage;
use super::usage::{UNLIMITED, Usage, resize_spare};
use crate::lock::Mutex;

/// How long writers wait for a lack of space to pass. With the time between two checks, it is below the 5 s after which
/// common clients give up.
const PATIENCE: Duration = Duration::from_secs(3);

/// The space that the spare file leaves for blobs, and for the rounding of files to blocks.
const SLACK_BYTES: i64 = 64 << 10;

/// The most space that the spare file holds for the records of a flush.
const FLUSH_BYTES_MAX: i64 = 64 << 20;

/// For this long after files were removed, a smaller budget is not believed unless a write fails.
const REMOVAL_TIME: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 1_000 });

/// The disk space of one directory. Without an [`Estimate`], it keeps nothing free and limits nothing.
#[derive(Debug)]
pub(crate) struct Space {
    path: PathBuf,
    forecast: Mutex<Forecast>,
    /// `Budget::snapshot` and `Budget::state`, from `forecast`.
    snapshot: AtomicI64,
    state: AtomicI64,

    /// `Budget::total` and `Budget::files`, from the last measurement.
    total: AtomicI64,
    measured_files: AtomicI64,
    quota: Quota,
    /// The time of the last removal of files, and the budget before it.
    before_removal: Mutex<Option<(Instant, i64)>>,
    /// Held while the spare file changes.
    spare: Mutex<()>,

    /// The last snapshot plus the records appended since it began. Unlike `measured_files`, it includes the records that
    /// wait for the disk, and no preallocated space.
    expected_files: AtomicI64,
    /// The part of `expected_files` that the running snapshot replaces.
    replaced_files: AtomicI64,
    is_full: AtomicBool,
    is_catching_up: AtomicBool,
    is_snapshot_running: AtomicBool,
    is_snapshot_blocked: AtomicBool,

    /// The greatest state that has fitted since a lack of space last outlasted `PATIENCE`.
    former_limit: AtomicI64,
    lacking_since: Mutex<Option<Instant>>,
    /// Set while the next snapshot does not fit. It gives the journal an allowance for the deletes that end that.
    shortage: Mutex<Option<Shortage>>,
}

/// What the node asks before a write.
impl Space {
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

    /// Returns the budget as it will be once all appended records are written.
    #[inline]
    pub(super) fn expected(&self) -> Budget {
        Budget { files: self.expected_files.load(Relaxed), ..self.budget() }
    }

    /// Whether there is no space for more data now: the state is too large, or writers would wait for a snapshot that
    /// cannot run.
    #[inline]
    pub(crate) fn is_lacking(&self) -> bool {
        let budget = self.expected();
        budget.is_exceeded()
            || self.is_full()
            || self.is_blocked() && budget.pressure() > Pressure::None
    }

    /// Whether writes that add data must be refused.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.is_lacking() && !self.has_fitted()
    }

    /// Returns which writes must wait.
    #[inline]
    pub(crate) fn pressure(&self) -> Pressure {
        let for_snapshot = match (self.is_blocked(), self.is_catching_up.load(Relaxed)) {
            (true, _) => Pressure::None,
            (false, true) => Pressure::All,
            (false, false) => self.expected().pressure(),
        };
        match (self.is_hindered() && self.has_fitted(), self.is_full()) {
            (true, true) => Pressure::All,
            (true, false) => for_snapshot.max(Pressure::Growth),
            (false, _) => for_snapshot,
        }
    }

    /// Whether clients' writes that add data must wait until the next probe for a quota.
    #[inline]
    pub(crate) fn awaits_probe(&self) -> bool {
        self.quota.is_outrun_by(self.state.load(Relaxed))
    }

    /// Whether the journal discards all records, for lack of space.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Whether the journal may have to discard the records that are appended now.
    #[inline]
    pub(crate) fn may_discard(&self) -> bool {
        self.is_full() || self.pressure() == Pressure::All || !self.expected().fits_snapshot()
    }

    /// Whether the file system grants less than it reports as free.
    pub(crate) fn has_quota(&self) -> bool {
        self.quota.is_known()
    }

    /// Whether space is lacking, or a snapshot is due and the last attempt has failed. If writers went on between the
    /// attempts, nodes that share a disk could take the space that all their snapshots need.
    #[inline]
    fn is_hindered(&self) -> bool {
        self.is_lacking()
            || self.is_snapshot_blocked.load(Relaxed) && self.expected().is_snapshot_due()
    }

    /// Whether no snapshot is running, and none can be written now.
    #[inline]
    fn is_blocked(&self) -> bool {
        self.is_snapshot_blocked.load(Relaxed) && !self.is_snapshot_running.load(Relaxed)
    }

    /// Whether the present state fitted a moment ago, so that the space may return.
    #[inline]
    fn has_fitted(&self) -> bool {
        self.state.load(Relaxed) < self.former_limit.load(Relaxed)
    }
}

/// What the node and the journal report.
impl Space {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            forecast: Mutex::default(),
            snapshot: 0.into(),
            state: 0.into(),
            total: UNLIMITED.into(),
            measured_files: 0.into(),
            quota: Quota::new(),
            before_removal: Mutex::default(),
            spare: Mutex::default(),
            expected_files: 0.into(),
            replaced_files: 0.into(),
            is_full: false.into(),
            is_catching_up: false.into(),
            is_snapshot_running: false.into(),
            is_snapshot_blocked: false.into(),
            former_limit: 0.into(),
            lacking_since: Mutex::default(),
            shortage: Mutex::default(),
        }
    }

    /// Changes the estimate. Call it before the records that change the state are appended.
    pub(crate) fn update_estimate(&self, update: impl FnOnce(&mut Estimate)) {
        let mut forecast = self.forecast.lock();
        forecast.update(update);
        let snapshot = forecast.snapshot_bytes();
        self.snapshot.store(snapshot, Relaxed);
        self.state.store(snapshot + forecast.estimate.tombstones, Relaxed);
    }

    pub(crate) fn estimate(&self) -> Estimate {
        self.forecast.lock().estimate
    }

    pub(super) fn has_estimate(&self) -> bool {
        self.snapshot.load(Relaxed) > 0
    }

    /// Counts the files that a journal has found at its start.
    pub(super) fn set_files(&self, bytes: u64) {
        self.expected_files.store(bytes as i64, Relaxed);
    }

    #[inline]
    pub(super) fn count_appended(&self, bytes: usize) {
        self.expected_files.fetch_add(bytes as i64, Relaxed);
    }

    /// Records the journal's new state.
    pub(super) fn set_state(&self, state: &State) {
        self.is_full.store(matches!(state, State::Full { .. }), Relaxed);
        self.is_catching_up.store(*state == State::CatchingUp, Relaxed);
        self.set_snapshot_blocked(!matches!(state, State::Open | State::CatchingUp));
        if matches!(state, State::Failed { .. } | State::Closed) {
            self.former_limit.store(0, Relaxed);
        }
    }

    /// Records whether something keeps snapshots from being written.
    pub(crate) fn set_snapshot_blocked(&self, is_blocked: bool) {
        self.is_snapshot_blocked.store(is_blocked, Relaxed);
    }

    /// Ends the writers' wait if the node has been hindered at each call for `PATIENCE`.
    pub(super) fn check_patience(&self, now: Instant) {
        let mut since = self.lacking_since.lock();
        if !self.is_hindered() {
            *since = None;
            self.former_limit.fetch_max(self.budget().state_bytes_max(), Relaxed);
        } else if now - *since.get_or_insert(now) >= PATIENCE {
            self.former_limit.store(0, Relaxed);
        }
    }

    /// Learns from a failed write of `bytes`. Call it before the unfinished file is removed.
    pub(super) fn record_error(&self, error: &io::Error, bytes: usize) {
        if is_out_of_space(error.kind()) {
            *self.before_removal.lock() = None;
            self.quota.record_refusal(&self.path, bytes as i64);
        }
    }

    pub(super) fn begin_snapshot(&self) {
        self.forecast.lock().begin_snapshot();
        // After a gap the files can be smaller than the state. The records from now on must fit beside two snapshots.
        let snapshot = self.snapshot.load(Relaxed);
        let files = self.expected_files.fetch_max(snapshot, Relaxed).max(snapshot);
        self.replaced_files.store(files, Relaxed);
        self.is_snapshot_running.store(true, Relaxed);
    }

    /// Whether the running snapshot was given space for another state than the present one.
    pub(super) fn is_snapshot_outdated(&self) -> bool {
        self.forecast.lock().has_changed()
    }

    /// Call it before the files that a snapshot replaces are removed. Their space does not show as free at once.
    pub(super) fn begin_removal(&self) {
        *self.before_removal.lock() = None;
        let total = self.measure().total;
        *self.before_removal.lock() = Some((Instant::now(), total));
    }

    /// Records the end of a snapshot that has written `bytes`.
    pub(super) fn end_snapshot(&self, bytes: i64, is_complete: bool) {
        self.forecast.lock().end_snapshot(bytes, is_complete);
        if is_complete {
            self.expected_files.fetch_add(bytes - self.replaced_files.load(Relaxed), Relaxed);
            self.set_snapshot_blocked(false);
        }
        self.update_estimate(|_| {});
        self.is_snapshot_running.store(false, Relaxed);
        self.make_room(0);
    }
}

/// What needs the file system, and so blocks.
impl Space {
    /// Measures the budget. The spare file and a running snapshot's file count as free.
    pub(crate) fn measure(&self) -> Budget {
        let usage = Usage::read(&self.path);
        let held = self.before_removal.lock().filter(|(at, _)| at.elapsed() < REMOVAL_TIME);
        let total = (usage.free + usage.taken()).max(held.map_or(0, |(_, total)| total));
        let (total, files) = (total.min(self.quota.bytes()), usage.files);
        self.total.store(total, Relaxed);
        self.measured_files.store(files, Relaxed);
        let budget = self.budget();
        Budget { total, files, snapshot: budget.snapshot.max(usage.running_snapshot), ..budget }
    }

    /// Finds a quota and sizes the spare file, once the recovered state's estimate is known. Otherwise the first segment
    /// could be filled with more than a quota leaves beside the next snapshot.
    ///
    /// The recovered state counts as having fitted, since another node's snapshot may take its space just now. So
    /// does a sixteenth more, which peers may add meanwhile.
    pub(crate) fn prepare(&self) {
        let state = self.state.load(Relaxed);
        self.former_limit.store(state + state / 16 + 1, Relaxed);
        self.probe();
        self.make_room(0);
        self.check_patience(Instant::now());
    }

    /// Whether to probe now, because writers wait for that, or a quota that is too small may have been raised.
    pub(crate) fn plan_probe(&self, now: Instant) -> bool {
        self.awaits_probe() || self.has_quota() && self.is_lacking() && self.quota.take_retry(now)
    }

    /// Looks for a quota.
    pub(crate) fn probe(&self) {
        let _spare = self.spare.lock();
        // A probe that fails takes all the space for a moment, which would stop a running snapshot.
        let would_disturb = self.has_quota() && self.is_snapshot_running.load(Relaxed);
        if self.has_estimate() && !would_disturb {
            self.quota.probe(&self.path, self.measure());
            self.measure();
        }
    }

    /// Returns the length of the next segment, of `bytes_min` up to `usual_bytes`, or `None` if the journal must not
    /// grow by that much. `has_gap` says that the journal has discarded records, and waits for a snapshot.
    pub(super) fn next_segment_bytes(
        &self,
        bytes_min: usize,
        usual_bytes: usize,
        has_gap: bool,
    ) -> Option<usize> {
        let (bytes_min, bytes_max) = (bytes_min as i64, usual_bytes.max(bytes_min) as i64);
        if !self.has_estimate() {
            return Some(bytes_max as usize);
        }
        if !self.has_quota() {
            self.probe();
        }
        // `budget` has the files as they are, and `expected` as they will be with the records that wait for this segment.
        let (budget, estimate, expected) = (self.measure(), self.estimate(), self.expected());
        let (mut shortage, margin) = (self.shortage.lock(), budget.margin());
        // Segments are preallocated, so they must be short beside the margins: a sixteenth of the room or half a margin,
        // and in a shortage an eighth of a margin, within the allowance for deletes.
        let (wanted, available) = if has_gap || budget.fits_snapshot() {
            *shortage = None;
            let available = budget.journal_room(has_gap, bytes_min.min(estimate.log));
            ((budget.room() / 16).max(margin / 2), available)
        } else {
            let shortage = shortage.get_or_insert(Shortage::begin(budget, estimate));
            (margin / 8, shortage.allowance((budget, estimate), bytes_min, expected.files))
        };
        // If the waiting records cannot all be written, the snapshot that covers the gap has more use for the space.
        let is_futile = !has_gap && budget.fits_snapshot() && expected.room() < 0;
        let bytes_min = bytes_min.max(SEGMENT_BYTES_MIN);
        (available >= bytes_min && !is_futile)
            .then(|| wanted.clamp(bytes_min, available).min(bytes_max) as usize)
    }

    /// Resizes the spare file so that `bytes` can be written: it gives up what is lacking, and takes back what is left.
    /// No probe takes that space while the result is held.
    pub(crate) fn make_room(&self, bytes: i64) -> impl Sized {
        let guard = self.spare.lock();
        let (budget, spare) = (self.measure(), Usage::read(&self.path).spare);
        let free = if self.is_snapshot_running.load(Relaxed) {
            // The snapshot may turn out larger than its estimate.
            budget.room() - budget.snapshot / 8
        } else {
            budget.total - budget.files
        };
        let for_flush = self.estimate().flush.min(FLUSH_BYTES_MAX);
        let bytes_max = if self.has_estimate() { SPARE_BYTES + for_flush } else { spare };
        let wanted = (free - bytes - SLACK_BYTES).clamp(0, bytes_max);
        if wanted != spare {
            // The node works without the spare file, and tries again with the next segment.
            let _ = resize_spare(&self.path, wanted);
        }
        guard
    }
}
