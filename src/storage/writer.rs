//! The journal's syncing thread, which alone writes records to segments and changes the journal's state.
//!
//! It takes all pending records, writes them in one call, syncs, and notifies the waiters. When idle, it sleeps without
//! a timer. With [`Sync::Interval`] it waits briefly after the first record and after each write, so that a stream of
//! records costs a hundred writes per second rather than one each.
//!
//! A *segment* is a preallocated file of the journal, and is finished by an *end marker*. A *frame* is one record with
//! its header. To *rotate* is to finish the current segment and continue in the next.
//!
//! A *gap* consists of consecutive records that were discarded, as on a full disk. Recovery cannot use the records
//! after a gap. They count as durable only once a snapshot that began after the gap is complete, because that snapshot
//! contains the effects of the discarded records. `journal` has a diagram of the states.
//!
//! What must stay true:
//! - Every record up to [`Journal::durable`](super::Journal::durable) is synced, and recovery will find it.
//! - At a rotation, a segment is synced and gets its end marker before any record goes into the next one, and the next
//!   one exists before that marker is written. Recovery can therefore tell whether each segment is complete. A segment
//!   that ran out of space in the middle of a write gets no marker, and the next one starts after a gap.
//! - A failed sync is never retried: the operating system may have dropped the pages that it could not write, and
//!   report success for the next sync.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fs, io};

use super::directory::{JournalLease, write_required_segment};
use super::error::{Stopped, StorageError, is_out_of_space};
use super::frame::{self, Kind};
use super::group_commit::Group;
use super::journal::{
    JournalOptions, OnDurable, Position, Queue, Shared, State, Sync, WRITE_BATCH_BYTES, WriterSleep,
};
use super::prepare::{Preparer, Purpose};
use super::recovery::SEGMENT_BYTES_MAX;
use super::segment::{SEGMENT_OVERHEAD_BYTES, Segment, segment_path, snapshot_path};

/// The greatest length of the first segment of a journal, or after a gap. It is short, so that preallocation delays neither.
const FIRST_SEGMENT_BYTES: usize = 1 << 20;
/// The length of the first segment after a restart.
const RESTART_SEGMENT_BYTES: usize = 16 << 10;
/// With [`Sync::Interval`], how long records are batched before they are written to the operating system.
const WRITE_BATCH_WINDOW: Duration = Duration::from_millis(10);
/// How often a full disk is checked for free space.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 1_000 });
/// The next segment is preallocated once this fraction of the current one is used, early enough to be ready in time.
const PREALLOCATE_AT_FILL: f64 = 0.25;
/// A written buffer up to this size goes back to the queue, which reuses it for new records.
const SPARE_BYTES_MAX: usize = 2 << 20;

/// Why records could not be written.
enum JournalWriteFailure {
    NoRoom(String),
    Failed(String),
}

impl From<StorageError> for JournalWriteFailure {
    fn from(error: StorageError) -> Self {
        let text = error.to_string();
        if error.is_no_room() { Self::NoRoom(text) } else { Self::Failed(text) }
    }
}

/// The records and requests that the thread has taken from the queue, to handle them without its lock.
#[derive(Default)]
struct Work {
    /// Buffers of encoded records.
    chunks: Vec<Vec<u8>>,
    /// The size of `chunks`. It is subtracted from `Queue::pending_bytes` once they have been handled.
    bytes: usize,
    must_sync: bool,
    must_rotate: bool,
    /// Set if a snapshot has been completed. The number is the value that `Queue::gap_count` had when that snapshot
    /// began.
    snapshot_done_at_gap_count: Option<u64>,
    must_close: bool,
}

struct Writer {
    shared: Arc<Shared>,
    /// Keeps a second journal from being opened in the directory while this thread runs.
    _lease: JournalLease,
    sync_policy: Sync,
    segment_bytes: usize,
    on_durable: OnDurable,
    /// Preallocates the next segment in the background.
    preparer: Preparer,
    segment: Option<Segment>,
    /// The number of the segment to create while `segment` is `None`.
    next_segment_number: u64,
    /// The number to write into the file `journal.blob` once a segment exists. Recovery requires that segment or a later
    /// one to exist.
    required_segment: Option<u64>,
    /// The first segment that follows a gap, while no snapshot has been completed since.
    first_segment_after_gap: Option<u64>,
    /// Whether there is a gap, and no snapshot that began after it is complete.
    has_gap: bool,
    /// The position (sequence number) of the last record that was written to a segment or is known to be discarded.
    written_position: u64,
    /// The position of the last record that was synced.
    synced_position: u64,
    /// The time of the oldest write that is not synced.
    unsynced_since: Option<Instant>,
    /// With `Sync::Interval`, until when the thread collects records before it writes them.
    batch_until: Option<Instant>,
    /// When to check for free space again.
    space_check_at: Option<Instant>,
    /// The size of the records in the present work that clients wait for.
    awaited_bytes: usize,
    /// The clients whose next writes the next sync expects.
    group: Option<Group>,
    /// Whether to poll for their writes before sleeping.
    polls: bool,
}

/// Creates the first segment and starts the thread.
pub(super) fn start(
    shared: Arc<Shared>,
    options: JournalOptions,
    next_segment_number: u64,
    lease: JournalLease,
) -> Result<JoinHandle<()>, StorageError> {
    let segment_bytes = options.segment_bytes.clamp(SEGMENT_OVERHEAD_BYTES, SEGMENT_BYTES_MAX);
    let directory = shared.directory.clone();
    let mut writer = Writer {
        preparer: Preparer::start(directory.clone(), segment_bytes)?,
        shared,
        _lease: lease,
        sync_policy: options.sync,
        segment_bytes,
        on_durable: options.on_durable,
        segment: None,
        next_segment_number,
        // A salvage recovers what is readable from damaged files. It leaves `journal.blob` unchanged: until a snapshot
        // is complete, recovery must still depend on the old files, and not on the new segment.
        required_segment: (!options.salvage).then_some(next_segment_number),
        first_segment_after_gap: None,
        has_gap: options.salvage,
        written_position: 0,
        synced_position: 0,
        unsynced_since: None,
        batch_until: None,
        space_check_at: None,
        awaited_bytes: 0,
        group: None,
        polls: false,
    };
    // The records that a salvage has skipped are a gap before the first segment.
    match writer.open_segment(options.salvage) {
        Ok(()) if options.salvage => writer.shared.queue.lock().state = State::CatchingUp,
        Ok(()) => {}
        Err(error) if error.is_no_room() => {
            writer.shared.queue.lock().state = State::Full { reason: error.to_string() };
            writer.space_check_at = Some(Instant::now() + SPACE_RETRY_INTERVAL);
        }
        Err(error) => return Err(error),
    }
    directory.space().set_state(&writer.shared.queue.lock().state);
    thread::Builder::new().name("journal-sync".to_owned()).spawn(move || writer.run()).map_err(
        |source| StorageError::Io {
            action: "start a thread for",
            path: directory.path().to_owned(),
            source,
        },
    )
}

/// Marks the journal as failed if the thread panics, so that no caller waits for ever.
struct FailOnPanic(Arc<Shared>);

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            let reason = "the syncing thread ended by a fault of this program".to_owned();
            self.0.queue.lock().state = State::Failed { reason };
            self.0.notify_state();
        }
    }
}

impl Writer {
    fn run(mut self) {
        let _guard = FailOnPanic(Arc::clone(&self.shared));
        loop {
            let work = self.wait_for_work();
            let must_close = work.must_close;
            self.shared.stall.record_step(true);
            self.perform(work);
            self.shared.stall.record_step(false);
            if must_close {
                return;
            }
        }
    }

    // --- waiting --------------------------------------------------------------------------------

    /// Sleeps until there is something to do.
    fn wait_for_work(&mut self) -> Work {
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.queue.lock();
        loop {
            let now = Instant::now();
            if let Some(work) = self.take_due_work(&mut queue, now) {
                return work;
            }
            if self.polls && self.group.is_some_and(|it| it.is_worth_polling(now)) {
                drop(queue);
                thread::yield_now();
                queue = shared.queue.lock();
                continue;
            }
            queue.sleep = if queue.chunks.is_empty() && self.batch_until.is_none() {
                WriterSleep::UntilRecord
            } else {
                WriterSleep::UntilBatch
            };
            let sync_at = self.next_sync_at();
            let group_until = self.group.filter(|_| queue.awaited_bytes > 0).map(|it| it.until);
            let deadlines = [self.batch_until, sync_at, group_until, self.space_check_at];
            match deadlines.into_iter().flatten().min() {
                Some(until) => queue = shared.work_arrived.wait_until(queue, until),
                None => queue = shared.work_arrived.wait(queue),
            }
            queue.sleep = WriterSleep::Awake;
        }
    }

    /// Returns when the unsynced records must be synced, if there are any.
    fn next_sync_at(&self) -> Option<Instant> {
        match self.sync_policy {
            Sync::Always => self.unsynced_since,
            Sync::Interval(interval) => self.unsynced_since.map(|since| since + interval),
        }
    }

    /// Takes the work that is due now, if any.
    fn take_due_work(&mut self, queue: &mut Queue, now: Instant) -> Option<Work> {
        let is_sync_due = self.next_sync_at().is_some_and(|at| now >= at);
        if queue.chunks.is_empty() {
            self.batch_until = self.batch_until.filter(|until| now < *until);
        }
        let is_write_due = match self.sync_policy {
            _ if queue.chunks.is_empty() => false,
            Sync::Always => true,
            Sync::Interval(_) => {
                let until = *self.batch_until.get_or_insert(now + WRITE_BATCH_WINDOW);
                now >= until || queue.pending_bytes >= WRITE_BATCH_BYTES
            }
        };
        let is_requested = queue.must_close
            || queue.must_rotate
            || queue.must_sync
            || queue.snapshot_done_at_gap_count.is_some();
        let is_awaited = queue.awaited_bytes > 0
            && !self.group.is_some_and(|it| it.is_gathering(queue.awaited_bytes, now));
        let is_retry_due = self.space_check_at.is_some_and(|at| now >= at);
        if !(is_sync_due || is_write_due || is_requested || is_awaited || is_retry_due) {
            return None;
        }
        // Set the next `batch_until` now. The thread then wakes up by its own timer, so that under steady load no
        // append has to wake it.
        self.batch_until =
            matches!(self.sync_policy, Sync::Interval(_)).then(|| now + WRITE_BATCH_WINDOW);
        self.awaited_bytes = std::mem::take(&mut queue.awaited_bytes);
        self.polls =
            self.awaited_bytes > 0 && self.group.is_some_and(|it| it.is_in_tight_loop(now));
        let sync_now = std::mem::take(&mut queue.must_sync) || self.awaited_bytes > 0;
        Some(Work {
            chunks: std::mem::take(&mut queue.chunks),
            bytes: queue.pending_bytes,
            must_sync: is_sync_due || sync_now || self.sync_policy == Sync::Always,
            must_rotate: std::mem::take(&mut queue.must_rotate),
            snapshot_done_at_gap_count: queue.snapshot_done_at_gap_count,
            must_close: queue.must_close,
        })
    }

    // --- working --------------------------------------------------------------------------------

    fn perform(&mut self, mut work: Work) {
        if self.space_check_at.is_some_and(|at| Instant::now() >= at) {
            self.retry_after_full();
        }
        if self.segment.is_some() {
            let written = self.write(&mut work.chunks);
            let done = match written {
                Ok(()) if work.must_sync || work.must_close => self.sync(),
                other => other,
            };
            if let Err(failure) = done {
                self.stop_accepting(failure);
                // That has emptied the queue, which may have new records by now.
                work.bytes = 0;
            }
        }
        if let Some(gap_count) = work.snapshot_done_at_gap_count {
            self.on_snapshot_finished(gap_count);
        }
        if work.must_rotate {
            self.rotate_for_snapshot();
        }
        if work.must_close {
            self.close();
        }
        let mut queue = self.shared.queue.lock();
        queue.pending_bytes = queue.pending_bytes.saturating_sub(work.bytes);
        if let Some(mut spare) = work.chunks.pop().filter(|it| it.capacity() <= SPARE_BYTES_MAX) {
            spare.clear();
            queue.spare_chunk = spare;
        }
    }

    /// Writes the chunks, and rotates to a new segment whenever the next record does not fit.
    fn write(&mut self, chunks: &mut [Vec<u8>]) -> Result<(), JournalWriteFailure> {
        for chunk in chunks {
            let mut rest = chunk.as_mut_slice();
            while !rest.is_empty() {
                let Some(segment) = &mut self.segment else { return Ok(()) };
                let (frames, bytes) = match segment.write(rest) {
                    Ok(done) => done,
                    Err(error) => return Err(self.on_write_error(&error)),
                };
                if frames > 0 {
                    self.written_position += frames;
                    self.unsynced_since.get_or_insert_with(Instant::now);
                    self.shared.counters.record_write(frames, bytes);
                    let fill = segment.write_offset() as f64 / segment.file_length as f64;
                    if fill >= PREALLOCATE_AT_FILL && !self.has_gap {
                        self.preparer.request(segment.number + 1);
                    }
                }
                rest = rest.get_mut(bytes..).unwrap_or_default();
                if !rest.is_empty() {
                    let purpose = if self.has_gap { Purpose::AfterGap } else { Purpose::Records };
                    self.rotate(frame::first_frame_bytes(rest), purpose)?;
                }
            }
        }
        Ok(())
    }

    /// Handles a failed write to a segment. A preallocated file can run out of space only on a copy-on-write file
    /// system.
    fn on_write_error(&mut self, error: &io::Error) -> JournalWriteFailure {
        let Some(mut segment) = self.segment.take() else {
            return JournalWriteFailure::Failed(error.to_string());
        };
        let text = format!("cannot write {}: {error}", segment.path.display());
        if !is_out_of_space(error.kind()) {
            return JournalWriteFailure::Failed(text);
        }
        self.shared.directory.space().record_error(error, WRITE_BATCH_BYTES);
        // The failed call may have written some of its records, which `written_position` does not count. So the segment
        // gets no end marker, and the next one starts after a gap. The records of earlier calls are still synced.
        self.next_segment_number = segment.number + 1;
        if self.unsynced_since.take().is_some() {
            if let Err(error) = segment.sync() {
                return JournalWriteFailure::Failed(format!(
                    "cannot sync {}: {error}",
                    segment.path.display()
                ));
            }
            self.publish_synced();
        }
        JournalWriteFailure::NoRoom(text)
    }

    fn sync(&mut self) -> Result<(), JournalWriteFailure> {
        let Some(segment) = &mut self.segment else { return Ok(()) };
        if self.unsynced_since.take().is_none() {
            return Ok(());
        }
        let began = Instant::now();
        segment.sync().map_err(|error| {
            JournalWriteFailure::Failed(format!("cannot sync {}: {error}", segment.path.display()))
        })?;
        let ended = Instant::now();
        self.shared.counters.record_sync(ended - began);
        // Count before any reply leaves, or a client's next write would count as another client's.
        let bytes = self.awaited_bytes + self.shared.queue.lock().awaited_bytes;
        self.group = Some(Group::after_sync(bytes, began, ended));
        self.publish_synced();
        Ok(())
    }

    /// Publishes the synced position, which counts as durable unless there is a gap.
    fn publish_synced(&mut self) {
        self.synced_position = self.written_position;
        // Unlike the durable position, the synced position advances even after a gap. The snapshot that ends the gap
        // waits for it.
        self.shared.synced_position.store(self.synced_position, Ordering::Release);
        if !self.has_gap {
            self.shared.durable_position.store(self.synced_position, Ordering::Release);
        }
        self.shared.progress_changed.notify(usize::MAX);
        self.report_progress();
    }

    /// Tells the caller what is durable. The time of its callback is not the disk's.
    fn report_progress(&self) {
        self.shared.stall.record_step(false);
        if !self.has_gap {
            (self.on_durable)(Position(self.synced_position));
        }
        self.shared.stall.record_step(true);
    }

    /// Rotates to the next segment, which must have room for a frame of `frame_bytes`.
    fn rotate(&mut self, frame_bytes: usize, purpose: Purpose) -> Result<(), JournalWriteFailure> {
        self.sync()?;
        let Some(segment) = &mut self.segment else { return Ok(()) };
        let bytes = frame_bytes + SEGMENT_OVERHEAD_BYTES;
        let next = self.preparer.take(segment.number + 1, bytes, purpose)?;
        let final_length = segment.finalize(Kind::Rotated).map_err(|error| {
            JournalWriteFailure::Failed(format!(
                "cannot finalize {}: {error}",
                segment.path.display()
            ))
        })?;
        self.shared.counters.set_segment_length(segment.number, final_length);
        self.shared.counters.set_segment_length(next.number, next.file_length);
        self.segment = Some(next);
        self.shared.segment_begun.notify(usize::MAX);
        Ok(())
    }

    /// Answers a snapshot's request for a new segment. A segment that is still empty serves as the new one.
    fn rotate_for_snapshot(&mut self) {
        let rotated = match &self.segment {
            Some(segment) if segment.is_empty() => Ok(()),
            _ => self.rotate(0, Purpose::Snapshot),
        };
        let refusal = match rotated {
            Ok(()) => None,
            // Only the snapshot fails, because the current segment still has room.
            Err(JournalWriteFailure::NoRoom(reason)) => Some(Stopped::Full { reason }),
            Err(JournalWriteFailure::Failed(reason)) => {
                self.stop_accepting(JournalWriteFailure::Failed(reason.clone()));
                Some(Stopped::Failed { reason })
            }
        };
        let number = self.segment.as_ref().map(|segment| segment.number);
        let mut queue = self.shared.queue.lock();
        let answer = match (&queue.state, refusal, number) {
            (State::Full { reason }, ..) => Err(Stopped::Full { reason: reason.clone() }),
            (State::Failed { reason }, ..) => Err(Stopped::Failed { reason: reason.clone() }),
            (_, Some(stopped), _) => Err(stopped),
            (_, None, Some(number)) => Ok((number, queue.gap_count)),
            (_, None, None) => Err(Stopped::Closed),
        };
        queue.rotation_result = Some(answer);
        drop(queue);
        self.shared.notify_state();
    }

    // --- states ---------------------------------------------------------------------------------

    /// Creates a segment when none is open. `after_gap` says that records were discarded before it.
    fn open_segment(&mut self, after_gap: bool) -> Result<(), StorageError> {
        let directory = &self.shared.directory;
        // Recovery takes a snapshot to cover the gap before its own segment, so that segment must not follow a new gap.
        if after_gap && snapshot_path(directory.path(), self.next_segment_number).exists() {
            self.next_segment_number += 1;
        }
        // At a start no quota is known yet. A long segment could take the snapshot's space, and more at each restart.
        let is_restart = !directory.space().has_estimate() && self.next_segment_number > 1;
        let usual_bytes = if is_restart { RESTART_SEGMENT_BYTES } else { FIRST_SEGMENT_BYTES };
        let bytes_max = usual_bytes.min(self.segment_bytes) as i64;
        let bytes = directory.space().measure().first_segment_bytes().min(bytes_max) as usize;
        let segment = Segment::create(directory, self.next_segment_number, bytes, after_gap)?;
        self.shared.counters.set_segment_length(segment.number, segment.file_length);
        if let Some(number) = self.required_segment {
            write_required_segment(directory.path(), number)?;
            self.required_segment = None;
        }
        if after_gap {
            self.first_segment_after_gap.get_or_insert(segment.number);
        }
        self.segment = Some(segment);
        Ok(())
    }

    /// Creates a segment if the snapshot that closes a gap fits. Returns whether it did.
    fn reopen(&mut self, after_gap: bool) -> Result<bool, StorageError> {
        self.remove_segments_after_gap();
        let space = self.shared.directory.space();
        space.probe();
        if after_gap && space.has_estimate() && !space.measure().fits_snapshot() {
            return Ok(false);
        }
        match self.open_segment(after_gap) {
            Err(error) if error.is_no_room() => Ok(false),
            opened => opened.map(|()| true),
        }
    }

    /// Frees the segments between an earlier gap and the present one. Only a snapshot could have made use of them.
    fn remove_segments_after_gap(&mut self) {
        let Some(first) = self.first_segment_after_gap else { return };
        let (path, numbers) = (self.shared.directory.path(), first..=self.next_segment_number);
        if self.shared.queue.lock().is_snapshot_running
            || numbers.clone().any(|number| snapshot_path(path, number).exists())
        {
            return;
        }
        // From the last one backwards, so that the numbers stay consecutive. The first one is overwritten instead.
        for number in numbers.rev() {
            self.next_segment_number = number;
            let is_kept = number == first
                || fs::remove_file(segment_path(path, number))
                    .is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
            if is_kept {
                return;
            }
            self.shared.counters.remove_segment(number);
        }
    }

    /// Discards the pending records. Enters `CatchingUp` if a snapshot fits, and otherwise `Full` or `Failed`.
    fn stop_accepting(&mut self, mut failure: JournalWriteFailure) {
        if let Some(mut segment) = self.segment.take() {
            self.next_segment_number = segment.number + 1;
            // `NoRoom` with an open segment comes from `rotate`, which has synced the segment, so it is safe to
            // finalize.
            if matches!(failure, JournalWriteFailure::NoRoom(_)) {
                match segment.finalize(Kind::Closed) {
                    Ok(bytes) => self.shared.counters.set_segment_length(segment.number, bytes),
                    Err(error) if is_out_of_space(error.kind()) => {}
                    Err(error) => {
                        let path = segment.path.display();
                        failure =
                            JournalWriteFailure::Failed(format!("cannot finalize {path}: {error}"));
                    }
                }
            }
        }
        self.unsynced_since = None;
        self.batch_until = None;
        self.preparer.discard();
        let has_estimate = self.shared.directory.space().has_estimate();
        let (state, space_check_at) = match failure {
            JournalWriteFailure::NoRoom(_)
                if has_estimate && self.reopen(true).unwrap_or(false) =>
            {
                (State::CatchingUp, None)
            }
            JournalWriteFailure::NoRoom(reason) => {
                (State::Full { reason }, Some(Instant::now() + SPACE_RETRY_INTERVAL))
            }
            JournalWriteFailure::Failed(reason) => (State::Failed { reason }, None),
        };
        self.has_gap = true;
        self.space_check_at = space_check_at;
        let shared = Arc::clone(&self.shared);
        let mut queue = shared.queue.lock();
        queue.chunks.clear();
        queue.pending_bytes = 0;
        queue.gap_count += 1;
        // Count all records after the last written one as discarded. The queue's lock keeps new ones out meanwhile.
        self.shared.counters.record_discard(queue.appended_count - self.written_position);
        self.enter(state, &mut queue);
    }

    /// Changes the state. All records up to now are synced or discarded.
    fn enter(&mut self, state: State, queue: &mut Queue) {
        self.written_position = queue.appended_count;
        if self.segment.is_some() {
            self.synced_position = self.written_position;
            self.shared.synced_position.store(self.synced_position, Ordering::Release);
        }
        self.shared.directory.space().set_state(&state);
        queue.state = state;
        self.shared.notify_state();
        self.shared.segment_begun.notify(usize::MAX);
    }

    /// Checks whether a full disk has room again. If there is space for a segment and for a snapshot, creates the
    /// segment and accepts records again.
    fn retry_after_full(&mut self) {
        let shared = Arc::clone(&self.shared);
        // While the disk is full, an append advances `appended_count`, but its record is discarded.
        let has_discarded_since = |written: u64| shared.queue.lock().appended_count != written;
        let after_gap = self.has_gap || has_discarded_since(self.written_position);
        match self.reopen(after_gap) {
            Ok(true) => {}
            Ok(false) => {
                self.space_check_at = Some(Instant::now() + SPACE_RETRY_INTERVAL);
                return;
            }
            Err(error) => {
                self.stop_accepting(error.into());
                return;
            }
        }
        let mut queue = shared.queue.lock();
        if !after_gap && queue.appended_count != self.written_position {
            // The segment was created as having no gap before it, but a record was discarded meanwhile. Retry at once,
            // which creates it again with `after_gap` set.
            drop(queue);
            self.segment = None;
            self.has_gap = true;
            self.space_check_at = Some(Instant::now());
            return;
        }
        self.space_check_at = None;
        self.has_gap = after_gap;
        self.enter(if after_gap { State::CatchingUp } else { State::Open }, &mut queue);
    }

    /// Handles a completed snapshot. `gap_count` is the number of gaps that had occurred when it began. If there has
    /// been no further gap, the snapshot contains the effects of all discarded records. A journal in `CatchingUp` then
    /// returns to `Open`, and its synced records count as durable.
    fn on_snapshot_finished(&mut self, gap_count: u64) {
        let mut queue = self.shared.queue.lock();
        queue.snapshot_done_at_gap_count = None;
        self.first_segment_after_gap = None;
        let has_closed_gap = queue.state == State::CatchingUp && queue.gap_count == gap_count;
        if has_closed_gap {
            queue.state = State::Open;
            self.shared.directory.space().set_state(&State::Open);
            self.has_gap = false;
            self.shared.durable_position.store(self.synced_position, Ordering::Release);
        }
        drop(queue);
        self.shared.notify_state();
        if has_closed_gap {
            self.report_progress();
        }
    }

    fn close(&mut self) {
        let finalized = self.segment.take().map(|mut segment| {
            let finalized = segment.finalize(Kind::Closed);
            if let Ok(bytes) = finalized {
                self.shared.counters.set_segment_length(segment.number, bytes);
            }
            finalized
                .map_err(|error| format!("cannot finalize {}: {error}", segment.path.display()))
        });
        let mut queue = self.shared.queue.lock();
        match finalized {
            Some(Err(reason)) => queue.state = State::Failed { reason },
            _ if matches!(queue.state, State::Failed { .. }) => {}
            _ => queue.state = State::Closed,
        }
        self.shared.directory.space().set_state(&queue.state);
        // Also fail the records and the rotation request that arrived after the last batch was taken.
        let dropped_record_count: usize =
            queue.chunks.drain(..).map(|chunk| frames_in(&chunk)).sum();
        self.shared.counters.record_discard(dropped_record_count as u64);
        queue.pending_bytes = 0;
        queue.rotation_result = Some(Err(Stopped::Closed));
        drop(queue);
        self.shared.notify_state();
        self.shared.segment_begun.notify(usize::MAX);
    }
}

/// Counts the frames in a buffer of encoded records.
fn frames_in(chunk: &[u8]) -> usize {
    let mut rest = chunk;
    let mut frames = 0;
    while !rest.is_empty() {
        rest = rest.get(frame::first_frame_bytes(rest)..).unwrap_or_default();
        frames += 1;
    }
    frames
}
