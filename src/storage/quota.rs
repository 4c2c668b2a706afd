//! Finds a *quota*: a limit that the operating system's report of the free space does not show.
//!
//! A write that fails for lack of space reveals the quota: it is what the files then take. That alone would come too late
//! to make room. So a *probe* briefly grows the spare file to the space that the node will need next, whenever that is
//! more than it has ever been granted.
//!
//! A probe that meets the quota takes all of it for a moment, in which other programs under that quota cannot write. So
//! a known quota is probed again only while it is too small for the node, and ever more rarely.

use std::io;
use std::path::Path;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::budget::{Budget, SPARE_BYTES};
use super::error::is_out_of_space;
use super::segment::SEGMENT_BYTES;
use super::usage::{UNLIMITED, Usage, resize_spare};

/// The spare file grows in this many steps. The step that meets a quota is divided into as many again.
const PROBE_STEPS: i64 = 32;

/// The pause between two probes of a known quota doubles from the first of these times to the second.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// What is known about a directory's quota.
#[derive(Debug)]
pub(super) struct Quota {
    /// `UNLIMITED` while none is known.
    bytes: AtomicI64,
    /// The greatest budget that a probe was granted.
    granted: AtomicI64,
    /// The greatest state that would fit under any quota that the probes may have missed.
    safe_state: AtomicI64,
    /// When the known quota was last probed again, and the pause after that.
    last_retry: Mutex<Option<(Instant, Duration)>>,
}

impl Quota {
    pub(super) fn new() -> Self {
        Self {
            bytes: UNLIMITED.into(),
            granted: 0.into(),
            safe_state: UNLIMITED.into(),
            last_retry: Mutex::default(),
        }
    }

    pub(super) fn bytes(&self) -> i64 {
        self.bytes.load(Relaxed)
    }

    pub(super) fn is_known(&self) -> bool {
        self.bytes() != UNLIMITED
    }

    /// Whether the state has grown further than the last probe has looked.
    #[inline]
    pub(super) fn is_outrun_by(&self, state: i64) -> bool {
        state > self.safe_state.load(Relaxed)
    }

    /// Whether the pause since the last probe of the known quota is over. If so, the next one begins.
    pub(super) fn take_retry(&self, now: Instant) -> bool {
        let mut last_retry = self.last_retry.lock();
        let pause = match *last_retry {
            Some((at, pause)) if now < at + pause => return false,
            Some((at, pause)) if now < at + 2 * RETRY_PAUSE_MAX => (2 * pause).min(RETRY_PAUSE_MAX),
            _ => RETRY_PAUSE_MIN,
        };
        *last_retry = Some((now, pause));
        true
    }

    /// Learns from a write of `bytes` that has failed for lack of space, and whose file is still there.
    pub(super) fn record_refusal(&self, path: &Path, bytes: i64) {
        let usage = Usage::read(path);
        let is_disk_full = usage.free < bytes + SPARE_BYTES;
        self.bytes.store(if is_disk_full { UNLIMITED } else { usage.taken() }, Relaxed);
    }

    /// Finds out whether the file system grants the space that the node may need next. The caller must keep others from
    /// resizing the spare file. Blocks.
    pub(super) fn probe(&self, path: &Path, budget: Budget) {
        let Budget { files, state, .. } = budget;
        // This covers a snapshot, the margins beside it, and the segments until the next probe.
        let needed = files.max(state) + state / 8 * 11 + 3 * SEGMENT_BYTES as i64;
        let known = if self.is_known() { self.bytes() } else { self.granted.load(Relaxed) };
        let mut is_disk_the_limit = false;
        if needed > known {
            // Asking for more than is needed makes probes rare.
            let (usage, bytes) = (Usage::read(path), needed + state / 4 - files);
            // A disk that is nearly full is not probed, because other programs need its space too.
            is_disk_the_limit = !self.is_known() && bytes > usage.free / 2;
            if !is_disk_the_limit && self.is_granted(path, &usage, bytes) {
                self.granted.store(files + bytes, Relaxed);
                self.bytes.store(UNLIMITED, Relaxed);
            }
        }
        let granted = Budget { total: self.granted.load(Relaxed), ..budget };
        let is_limit_known = self.is_known() || is_disk_the_limit;
        let safe_state = if is_limit_known { UNLIMITED } else { granted.state_bytes_max() };
        self.safe_state.store(safe_state, Relaxed);
    }

    /// Grows the spare file by `bytes` for a moment. Returns false if space runs out, and records where. Any other
    /// error counts as granted: a file system that cannot preallocate tells nothing.
    fn is_granted(&self, path: &Path, usage: &Usage, bytes: i64) -> bool {
        let is_refused = |bytes| resize_spare(path, bytes).is_err_and(|it| is_no_space(&it));
        let (mut length, step) = (usage.spare, bytes / PROBE_STEPS);
        let mut grow = |step| {
            (0..PROBE_STEPS)
                .try_for_each(|_| resize_spare(path, length + step).map(|()| length += step))
        };
        // At a known quota, first ask for a little more than it in one call. Growing in steps would use it up, and fail
        // the journal's writes meanwhile.
        let mut is_granted = !self.is_known()
            || !is_refused(usage.spare + (self.bytes() - usage.taken()).max(0) + step / 8);
        if is_granted && grow(step).is_err_and(|it| is_no_space(&it)) {
            let _ = grow(step / PROBE_STEPS);
            self.record_refusal(path, step);
            is_granted = false;
        }
        // If this fails, `Space::make_room` shortens the file.
        let _ = resize_spare(path, usage.spare);
        is_granted
    }
}

fn is_no_space(error: &io::Error) -> bool {
    is_out_of_space(error.kind())
}
