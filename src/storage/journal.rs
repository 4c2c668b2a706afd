//! The journal's handle: callers append records, and are notified when the records are durable.
//!
//! [`Journal::append`] copies a record into a buffer under a short lock. The syncing thread in `writer` takes the
//! buffered batch, writes it and syncs it while the next batch accumulates, so one sync serves all waiters. No other
//! thread writes records.
//!
//! # The states
//!
//! ```text
//!            no room for the next segment            room again
//!   Open ──────────────────────────────────▶ Full ───────────────▶ CatchingUp
//!    ▲                                        ▲                       │   │
//!    │                                        └───────────────────────┘   │
//!    │                                           no room again            │
//!    └────────────────────────────────────────────────────────────────────┘
//!                  a snapshot begun after that has been finished
//!
//!   any of these ──▶ Failed   a write or a sync failed: permanent
//!   any of these ──▶ Closed   by the last handle or Journal::close
//! ```
//!
//! In `Full`, `Failed` and `Closed`, appended records are discarded and counted. Consecutive discarded records are a
//! *gap*, and recovery cannot use the records after it. So in `CatchingUp` (unrelated to a replica's `CatchUp`) records
//! are written, but none counts as durable until a snapshot that began after the gap is complete. Then all do,
//! including the discarded ones, because the snapshot contains their effects. A journal that was opened on a full disk
//! and has discarded nothing goes from `Full` straight to `Open`. One that lacks room only for its records, and not for
//! the snapshot, discards those that wait and skips `Full`.
//!
//! The *gap count* rises whenever a journal that was writing records starts to discard them. A snapshot notes it at its
//! start. If the count has changed by the snapshot's end, the snapshot may lack the effects of the newly discarded
//! records, and another one is needed.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crc32c::crc32c;
use event_listener::{Event, Listener};

use super::counts::{Counters, JournalCounts};
use super::directory::Directory;
use super::error::{Rejected, Stopped, StorageError};
use super::frame::{self, FRAME_HEADER_BYTES, Kind, PAYLOAD_BYTES_MAX};
use super::recovery::{self, Progress, RecoveredFrame, Recovery};
use super::space::Space;
use super::stall::Stall;
use super::writer;
use crate::lock::{Condvar, Mutex};

use super::segment::SEGMENT_BYTES;

/// The number of pending bytes at which callers should apply backpressure, so that a slow disk cannot exhaust the
/// memory. A caller's current batch may exceed it.
pub(crate) const PENDING_BYTES_CROWDED: usize = 64 << 20;
/// Borrowed records up to this length share a *chunk*, a buffer in the queue. A longer or owned record gets a chunk of
/// its own, which is built outside the lock.
const SHARED_RECORD_BYTES_MAX: usize = 64 << 10;
/// A shared chunk takes more records up to this length.
const CHUNK_BYTES: usize = 1 << 20;
/// With [`Sync::Interval`], the number of pending bytes that are written without further batching.
pub(super) const WRITE_BATCH_BYTES: usize = 1 << 20;

/// A record's sequence number, counted from 1. It restarts at every [`Journal::open`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// When appended records are made durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sync {
    /// As soon as the previous sync has finished.
    Always,
    /// At this interval. Records reach the operating system within about ten milliseconds, after which they survive a
    /// crash of the process, but not yet a power failure.
    Interval(Duration),
}

/// A callback that gets the durable position whenever it advances.
pub type OnDurable = Box<dyn Fn(Position) + Send>;

/// The settings of a journal.
pub struct JournalOptions {
    /// When records are made durable.
    pub sync: Sync,
    /// The usual length of a segment. It is `SEGMENT_BYTES` except in tests. A segment is longer if a record needs
    /// that, and shorter after a start or on a nearly full disk.
    pub segment_bytes: usize,
    /// Whether to recover all readable records and skip the rest. The journal then starts in [`State::CatchingUp`]. Its
    /// old files stay until a snapshot is complete, and are then moved to a folder `damaged-<n>`.
    pub salvage: bool,
    /// Called by the syncing thread with the new value of [`Journal::durable`]. It must be short and must not wait for
    /// the journal. If it captures a handle, the journal stays open until [`Journal::close`].
    pub on_durable: OnDurable,
}

impl JournalOptions {
    /// Returns the default options with this sync policy, and no callback.
    pub fn new(sync: Sync) -> Self {
        let on_durable = Box::new(|_| {});
        Self { sync, segment_bytes: SEGMENT_BYTES, salvage: false, on_durable }
    }
}

impl std::fmt::Debug for JournalOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "JournalOptions({:?}, {} B)", self.sync, self.segment_bytes)
    }
}

/// The state of a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// Records become durable.
    Open,
    /// The disk is full, and records are discarded. The journal checks for space every second.
    Full {
        /// The operating system's error, with the file.
        reason: String,
    },
    /// Space is free again, or damage was salvaged. Records are written, but count as durable only once a snapshot that
    /// starts from now on is complete.
    CatchingUp,
    /// A write or a sync has failed. All further records are discarded.
    Failed {
        /// The operating system's error, with the file.
        reason: String,
    },
    /// The journal was closed gracefully.
    Closed,
}

impl State {
    fn stop_reason(&self) -> Option<Stopped> {
        match self {
            Self::Open | Self::CatchingUp => None,
            Self::Full { reason } => Some(Stopped::Full { reason: reason.clone() }),
            Self::Failed { reason } => Some(Stopped::Failed { reason: reason.clone() }),
            Self::Closed => Some(Stopped::Closed),
        }
    }
}

/// A handle to the journal of a data directory. Dropping the last clone closes the journal gracefully.
#[derive(Clone)]
pub struct Journal {
    pub(super) shared: Arc<Shared>,
    /// Closes the journal when the last owning handle is dropped. It is `None` in a handle from `Journal::unguarded`.
    closer: Option<Arc<Closer>>,
}

/// The state that the handles share with the syncing thread.
pub(super) struct Shared {
    pub(super) directory: Directory,
    pub(super) queue: Mutex<Queue>,
    /// Wakes the syncing thread.
    pub(super) work_arrived: Condvar,
    /// Notified when positions or the state have changed.
    pub(super) progress_changed: Event,
    /// Notified when the state may have changed, which is far rarer than a sync.
    pub(super) state_changed: Event,
    /// Notified when the journal rotates to a new segment, stops or resumes, and when it closes.
    pub(super) segment_begun: Event,
    /// The position up to which records are durable.
    pub(super) durable_position: AtomicU64,
    /// The position up to which the written records are synced to disk. After a gap it runs ahead of
    /// `durable_position`, because recovery could not use those records yet.
    pub(super) synced_position: AtomicU64,
    pub(super) stall: Stall,
    pub(super) counters: Counters,
}

/// The requests to the syncing thread, and its responses.
pub(super) struct Queue {
    /// The pending frames, as [`frame::push`] encodes them.
    pub(super) chunks: Vec<Vec<u8>>,
    /// The bytes that wait to be written, including those of the batch that the syncing thread has taken.
    pub(super) pending_bytes: usize,
    /// How many records were appended.
    pub(super) appended_count: u64,
    /// An empty buffer, to be reused for the next shared chunk.
    pub(super) spare_chunk: Vec<u8>,
    pub(super) sleep: WriterSleep,
    pub(super) state: State,
    /// How often the journal has gone from writing records to discarding them.
    pub(super) gap_count: u64,
    /// Whether a caller has requested a sync ahead of the interval.
    pub(super) must_sync: bool,
    /// The size of the records that clients wait for, and that no sync has taken yet.
    pub(super) awaited_bytes: usize,
    pub(super) must_close: bool,
    /// Whether a snapshot has requested a new segment.
    pub(super) must_rotate: bool,
    /// The response to `must_rotate`: the new segment's number, and the gap count at that time.
    pub(super) rotation_result: Option<Result<(u64, u64), Stopped>>,
    /// Set when a snapshot is complete, to the gap count at its start. The syncing thread clears it.
    pub(super) snapshot_done_at_gap_count: Option<u64>,
    pub(super) is_snapshot_running: bool,
    /// Whether the journal was opened by a salvage, and no snapshot has replaced the damaged files yet.
    pub(super) has_damaged_files: bool,
}

/// Whether the syncing thread sleeps, which decides whether an append must wake it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriterSleep {
    /// It is running, and checks the queue before it sleeps.
    Awake,
    /// It sleeps until any record arrives.
    UntilRecord,
    /// It sleeps until `WRITE_BATCH_BYTES` are pending, or a short timeout.
    UntilBatch,
}

/// Stops and joins the syncing thread when it is dropped.
struct Closer {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Closer {
    fn close(&self) {
        self.shared.request(|queue| queue.must_close = true);
        let thread = self.thread.lock().take();
        // The `on_durable` callback may drop the last handle on the syncing thread, which cannot join itself.
        if let Some(thread) = thread.filter(|it| it.thread().id() != thread::current().id()) {
            // If the thread failed, it has already reported why.
            let _ = thread.join();
        }
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    /// Notifies all waiters that the state may have changed.
    pub(super) fn notify_state(&self) {
        self.progress_changed.notify(usize::MAX);
        self.state_changed.notify(usize::MAX);
    }

    /// Adds a request to the queue, and wakes the syncing thread.
    fn request<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue.lock();
        let answer = change(&mut queue);
        queue.sleep = WriterSleep::Awake;
        drop(queue);
        self.work_arrived.notify_one();
        answer
    }
}

impl Journal {
    /// Opens the journal of a directory: replays it, cleans up after a crash, and continues in a new segment. Blocks.
    ///
    /// `visit` gets the pieces of the newest snapshot and then the records, in order. On a full disk the journal opens
    /// in [`State::Full`].
    ///
    /// # Errors
    /// When a file is damaged, missing, newer or foreign; when `visit` rejects a record; when the directory is not
    /// writable. Nothing was changed then, except for idempotent clean-up steps.
    pub fn open(
        directory: &Directory,
        options: JournalOptions,
        visit: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<(), Rejected>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(Self, Recovery), StorageError> {
        let lease = directory.lease_journal()?;
        let mut plan = recovery::read(directory, options.salvage, visit, progress)?;
        if !options.salvage {
            plan.apply(directory)?;
        }
        let shared = Arc::new(Shared {
            directory: directory.clone(),
            queue: Mutex::new(Queue::new(options.salvage)),
            work_arrived: Condvar::default(),
            progress_changed: Event::new(),
            state_changed: Event::new(),
            segment_begun: Event::new(),
            durable_position: AtomicU64::new(0),
            synced_position: AtomicU64::new(0),
            stall: Stall::default(),
            counters: Counters::new(
                std::mem::take(&mut plan.segment_lengths),
                std::mem::take(&mut plan.snapshot_lengths),
            ),
        });
        directory.space().set_files(shared.counters.disk_bytes());
        let thread = writer::start(Arc::clone(&shared), options, plan.next_segment, lease)?;
        let closer = Closer { shared: Arc::clone(&shared), thread: Mutex::new(Some(thread)) };
        Ok((Self { shared, closer: Some(Arc::new(closer)) }, plan.report))
    }

    /// Appends a record and returns its position. Never waits for the disk.
    ///
    /// When the journal is full, failed or closed, the record is discarded: see [`state`](Self::state) and
    /// [`synced`](Self::synced).
    ///
    /// # Panics
    /// If the record is longer than [`PAYLOAD_BYTES_MAX`].
    pub fn append(&self, record: &[u8]) -> Position {
        self.append_one(Cow::Borrowed(record), false)
    }

    /// As [`append`](Self::append), but takes ownership to avoid copying a long record. With `sync_now`, the record is
    /// synced as soon as the previous sync has finished.
    ///
    /// # Panics
    /// If the record is longer than [`PAYLOAD_BYTES_MAX`].
    pub(crate) fn append_owned(&self, record: Vec<u8>, sync_now: bool) -> Position {
        self.append_one(Cow::Owned(record), sync_now)
    }

    fn append_one(&self, record: Cow<'_, [u8]>, sync_now: bool) -> Position {
        let bytes = record.len();
        assert!(bytes <= PAYLOAD_BYTES_MAX, "a record of {bytes} bytes");
        let crc = crc32c(&record);
        // An owned or long record becomes a chunk of its own, before the lock is taken. Any other is copied into the
        // shared chunk under the lock.
        let (short_record, own_chunk) = match record {
            Cow::Owned(record) => (&[][..], Some(frame::frame_in_place(record, Kind::Data, crc))),
            Cow::Borrowed(record) if bytes > SHARED_RECORD_BYTES_MAX => {
                let mut chunk = Vec::new();
                frame::push(&mut chunk, Kind::Data, record, crc);
                (record, Some(chunk))
            }
            Cow::Borrowed(record) => (record, None),
        };
        let mut queue = self.shared.queue.lock();
        queue.appended_count += 1;
        let position = Position(queue.appended_count);
        if queue.state.stop_reason().is_some() {
            self.shared.counters.record_discard(1);
            return position;
        }
        queue.pending_bytes += FRAME_HEADER_BYTES + bytes;
        self.space().count_appended(FRAME_HEADER_BYTES + bytes);
        match own_chunk {
            Some(chunk) => queue.chunks.push(chunk),
            None => frame::push(queue.shared_chunk(), Kind::Data, short_record, crc),
        }
        queue.must_sync |= sync_now;
        let must_wake = match queue.sleep {
            WriterSleep::Awake => false,
            WriterSleep::UntilRecord => true,
            WriterSleep::UntilBatch if sync_now => true,
            WriterSleep::UntilBatch => queue.pending_bytes >= WRITE_BATCH_BYTES,
        };
        if must_wake {
            queue.sleep = WriterSleep::Awake;
            drop(queue);
            self.shared.work_arrived.notify_one();
        }
        position
    }

    /// As [`append`](Self::append) for several records, and returns the last position. With `sync_now`, they are synced
    /// as soon as the previous sync has finished.
    ///
    /// # Panics
    /// If a record is longer than [`PAYLOAD_BYTES_MAX`].
    pub(crate) fn append_all<'a>(
        &self,
        records: impl Iterator<Item = &'a [u8]>,
        sync_now: bool,
    ) -> Position {
        let mut position = Position::default();
        let mut records = records.peekable();
        while let Some(record) = records.next() {
            position = self.append_one(Cow::Borrowed(record), sync_now && records.peek().is_none());
        }
        position
    }

    /// Returns the position of the last appended record.
    pub(crate) fn appended(&self) -> Position {
        Position(self.shared.queue.lock().appended_count)
    }

    /// Returns the position up to which records are durable.
    pub fn durable(&self) -> Position {
        Position(self.shared.durable_position.load(Ordering::Acquire))
    }

    /// Waits until a record is durable.
    ///
    /// # Errors
    /// When the journal is or becomes full, failed or closed before that.
    pub async fn synced(&self, position: Position) -> Result<(), Stopped> {
        loop {
            let changed = self.shared.progress_changed.listen();
            if let Some(result) = self.is_synced(position) {
                return result;
            }
            changed.await;
        }
    }

    /// Returns `Ok` if a record is durable, an error if the journal has stopped first, and `None` while it is pending.
    pub(crate) fn is_synced(&self, position: Position) -> Option<Result<(), Stopped>> {
        if self.durable() >= position {
            return Some(Ok(()));
        }
        let queue = self.shared.queue.lock();
        // Check again under the lock: the record may have become durable just before the journal stopped.
        if self.durable() >= position { Some(Ok(())) } else { queue.state.stop_reason().map(Err) }
    }

    /// Requests an immediate sync of all appended records, whatever the interval. Does not wait.
    pub(crate) fn sync_now(&self) {
        self.shared.request(|queue| queue.must_sync = true);
    }

    /// Requests a sync for clients that wait for the last `bytes` of records. It may [wait](super::group_commit) a
    /// moment for other clients.
    pub(crate) fn sync_for_clients(&self, bytes: usize) {
        let mut queue = self.shared.queue.lock();
        queue.awaited_bytes += bytes;
        if std::mem::replace(&mut queue.sleep, WriterSleep::Awake) != WriterSleep::Awake {
            drop(queue);
            self.shared.work_arrived.notify_one();
        }
    }

    /// Returns the journal's current state.
    pub fn state(&self) -> State {
        self.shared.queue.lock().state.clone()
    }

    /// Whether records become durable: the journal is not full, catching up, failed or closed.
    pub fn is_open(&self) -> bool {
        self.shared.queue.lock().state == State::Open
    }

    /// Waits until the state differs from `seen`, and returns it.
    pub async fn state_changed(&self, seen: &State) -> State {
        loop {
            let changed = self.shared.state_changed.listen();
            let state = self.state();
            if state != *seen {
                return state;
            }
            changed.await;
        }
    }

    /// Waits until the journal rotates to a new segment, which usually adds [`SEGMENT_BYTES`] to its size, or is
    /// closed.
    pub(crate) async fn segment_begun(&self) {
        let begun = self.shared.segment_begun.listen();
        if self.state() != State::Closed {
            begun.await;
        }
    }

    /// How many bytes wait to be written.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.shared.queue.lock().pending_bytes
    }

    /// The bytes that segments and snapshots take on disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.shared.counters.disk_bytes()
    }

    /// Returns the disk's budget. The caller admits writes by it; the journal accepts records regardless.
    #[inline]
    pub(crate) fn space(&self) -> &Space {
        self.directory().space()
    }

    /// Measures the disk, and returns whether to write a snapshot now: one fits, and it closes a gap, is due by the
    /// budget, or `is_wanted` by the caller. If none fits, writers soon stop waiting for one.
    pub(crate) fn plan_snapshot(&self, is_wanted: bool, now: Instant) -> bool {
        let (space, state) = (self.space(), self.state());
        // A snapshot first frees the preallocated rest of the current segment.
        let fits = space.measure().fits_snapshot() || space.expected().fits_snapshot();
        let is_possible = state == State::Open && fits;
        let is_due = state == State::CatchingUp
            || is_possible && (is_wanted || space.expected().is_snapshot_due());
        // Only the snapshot itself shows whether the last one's obstacle is gone.
        if !is_due {
            space.set_snapshot_blocked(!is_possible);
        }
        if !matches!(state, State::Failed { .. } | State::Closed) {
            space.check_patience(now);
        }
        is_due
    }

    /// Returns whether, and since when, the disk keeps the syncing thread waiting.
    #[inline]
    pub(crate) fn stall(&self) -> &Stall {
        &self.shared.stall
    }

    /// Returns the journal's statistics.
    pub fn counts(&self) -> JournalCounts {
        self.shared.counters.counts()
    }

    /// The number of syncs so far, and their total time.
    pub(crate) fn syncs(&self) -> (u64, Duration) {
        self.shared.counters.syncs()
    }

    /// Returns the journal's data directory.
    pub fn directory(&self) -> &Directory {
        &self.shared.directory
    }

    /// Syncs all appended records and closes the journal. Blocks. Records appended later are discarded. It does nothing
    /// on a handle from `unguarded`.
    pub fn close(&self) {
        if let Some(closer) = &self.closer {
            closer.close();
        }
    }
}

/// Support for snapshots.
impl Journal {
    /// A handle that does not keep the journal open when all others are gone.
    pub(crate) fn unguarded(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), closer: None }
    }

    /// Fails if a snapshot is running already.
    pub(super) fn mark_snapshot_running(&self) -> Result<(), StorageError> {
        let mut queue = self.shared.queue.lock();
        if std::mem::replace(&mut queue.is_snapshot_running, true) {
            return Err(StorageError::SnapshotRunning);
        }
        self.shared.directory.space().begin_snapshot();
        Ok(())
    }

    pub(super) fn mark_snapshot_ended(&self, bytes: u64, is_complete: bool) {
        self.space().end_snapshot(bytes as i64, is_complete);
        self.shared.queue.lock().is_snapshot_running = false;
    }

    /// Rotates to a new segment, and returns its number and the gap count. Only the running snapshot may call this.
    pub(super) fn rotate(&self) -> Result<(u64, u64), Stopped> {
        self.shared.request(|queue| {
            queue.rotation_result = None;
            queue.must_rotate = true;
        });
        self.wait_for(|queue| {
            // On a full disk the syncing thread still answers. Once failed or closed it may have ended, so do not wait
            // for it.
            let has_ended = matches!(queue.state, State::Failed { .. } | State::Closed);
            let stopped = if has_ended { queue.state.stop_reason() } else { None };
            queue.rotation_result.take().or(stopped.map(Err))
        })
    }

    /// Waits until the records up to `position` are synced, even if they follow a gap. Returns the gap count at that
    /// time.
    pub(super) fn wait_until_synced(&self, position: Position) -> Result<u64, Stopped> {
        self.wait_for(|queue| {
            if self.shared.synced_position.load(Ordering::Acquire) >= position.0 {
                return Some(Ok(queue.gap_count));
            }
            queue.state.stop_reason().map(Err)
        })
    }

    /// Reports a durable snapshot that started at this gap count, and waits until the syncing thread has processed the
    /// report. A journal that was catching up is then open again, unless another gap has occurred.
    pub(super) fn report_snapshot_finished(&self, gap_count: u64) {
        self.shared.request(|queue| queue.snapshot_done_at_gap_count = Some(gap_count));
        self.wait_for(|queue| {
            let is_done =
                queue.snapshot_done_at_gap_count.is_none() || queue.state.stop_reason().is_some();
            is_done.then_some(())
        });
    }

    /// Blocks until `ready` returns a value.
    fn wait_for<T>(&self, mut ready: impl FnMut(&mut Queue) -> Option<T>) -> T {
        loop {
            let changed = self.shared.progress_changed.listen();
            if let Some(found) = ready(&mut self.shared.queue.lock()) {
                return found;
            }
            changed.wait();
        }
    }
}

impl std::fmt::Debug for Journal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Journal({}, {:?})", self.directory().path().display(), self.state())
    }
}

impl Queue {
    fn new(has_damaged_files: bool) -> Self {
        Self {
            chunks: Vec::new(),
            pending_bytes: 0,
            appended_count: 0,
            spare_chunk: Vec::new(),
            sleep: WriterSleep::Awake,
            state: State::Open,
            gap_count: 0,
            must_sync: false,
            awaited_bytes: 0,
            must_close: false,
            must_rotate: false,
            rotation_result: None,
            snapshot_done_at_gap_count: None,
            is_snapshot_running: false,
            has_damaged_files,
        }
    }

    /// The chunk to which short records are added.
    fn shared_chunk(&mut self) -> &mut Vec<u8> {
        if self.chunks.last().is_none_or(|chunk| chunk.len() >= CHUNK_BYTES) {
            let chunk = std::mem::take(&mut self.spare_chunk);
            self.chunks.push(chunk);
        }
        self.chunks.last_mut().expect("one was added if there was none")
    }
}
