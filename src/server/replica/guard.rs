//! The lock of a replica's shard, and who may hold it.
//!
//! A `ShardGuard` holds the lock, which is exclusive. Changes to the shard collect in its output. Dropping the guard
//! does three things in order:
//! 1. It flushes the output: appends the records to the journal, sends the messages and replies (see `flush`).
//! 2. It unlocks.
//! 3. It handles the inbox: the inputs that other threads have queued because the shard was locked (see `inbox`).
//!
//! A flush per command would be slow. So a batch of clients' commands (`requests::Batch`) may unlock without a flush.
//! The next batch then adds to the same output, and one later flush serves them all (see `sharing`).
//!
//! | Thread | If the shard is locked | Holds the lock for |
//! |---|---|---|
//! | Redis event loop | Parks the connection (`sharing`) | Consecutive commands for this shard; it unlocks between two clients once 0.5 ms have passed |
//! | Callers of `Db` | Back off, then wait | One command |
//! | Status, backup, snapshots, watches, the placement table | Wait: [`Replica::lock`] | One query, or one slice of a long job |
//! | Links, timers, the journal | Use the inbox: `Replica::handle` | Their own input, and up to 1 ms of queued inputs |
//! | QUIC event loop | Always queues its inputs, and handles them after its ready tasks | The inputs that it has read; `net::watchdog` moves the loop to a new thread if that takes long |
//! | A pass of eviction, or a step of a move | Tries for up to 1 ms, then later | That pass or step |
//!
//! A command is never interrupted, so a `FLUSHALL` can hold the lock for seconds. That is why nothing that keeps a link
//! alive waits for the lock. No thread holds it across an `.await` or a disk sync. Eviction locks several shards at
//! once, but cannot deadlock, because it gives up on a busy one.
//!
//! A local read of named keys normally needs no lock. It takes the lock only if it is slow or races with a write, and
//! then takes turns with the writers (see `turns`).
//!
//! As an exception to the table, a Redis event loop waits for the lock in a few commands, such as `KEYS`.

use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use super::sharing::Unflushed;
use super::{Guarded, Replica};
use crate::net::Cork;
use crate::protocol::model::cell::Key;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::shard::Shard;
use crate::protocol::store::Kind;
use crate::protocol::strong::event::{StrongInput, Submission};
use crate::protocol::wire::boundary::{Input, Output, Reply, Request};
use crate::protocol::wire::outcome::{Failure, Outcome, Token};
use crate::storage::Position;

/// How long [`Replica::try_lock_briefly`] tries: longer than a batch of ordinary commands.
const BRIEF_WAIT: Duration = Duration::from_millis(1);

/// A locked shard.
///
/// Keep it briefly, never across an await, and do not call the node's other methods meanwhile: they take the same lock.
/// Pushes and events leave when it is dropped.
pub struct ShardGuard<'a> {
    replica: &'a Replica,
    /// The time that all changes under this lock see.
    now: Time,
    needs_flush: bool,
    /// Whether the shard may delay its pushes at the flush, to send them in one message with later ones.
    may_delay_pushes: bool,
    /// The locked state. Change it directly only if that produces no output. Otherwise call `change`, which requests a
    /// flush.
    pub(crate) guarded: MutexGuard<'a, Guarded>,
    /// Fields are dropped in order, so these two are dropped after the unlock. A send normally wakes another thread,
    /// which would find the lock still held. The `Cork` postpones those wake-ups until it is dropped.
    _cork: Cork,
    _drain: DrainOnDrop<'a>,
}

/// Handles the replica's inbox when it is dropped.
struct DrainOnDrop<'a>(&'a Replica);

impl Replica {
    /// Waits for the shard's lock.
    pub(crate) fn lock(&self) -> ShardGuard<'_> {
        ShardGuard::new(self, self.shard.lock())
    }

    pub(crate) fn try_lock(&self) -> Option<ShardGuard<'_>> {
        Some(ShardGuard::new(self, self.shard.try_lock()?))
    }

    /// Like `try_lock`, for a batch of clients' commands. The output that earlier batches have left stays unflushed,
    /// and this batch adds to it. `now` may be slightly old.
    #[inline]
    pub(crate) fn try_lock_for_batch(&self, now: Time) -> Option<ShardGuard<'_>> {
        Some(self.batch_guard(self.shard.try_lock()?, now))
    }

    /// Like `try_lock_for_batch`, but waits for the lock.
    pub(crate) fn lock_for_batch(&self) -> ShardGuard<'_> {
        self.batch_guard(self.shard.lock(), self.host.now())
    }

    /// Builds the guard for a batch of clients' commands. If `now` is before the shard's latest time, it uses that time
    /// instead.
    #[inline]
    fn batch_guard<'a>(&'a self, guarded: MutexGuard<'a, Guarded>, now: Time) -> ShardGuard<'a> {
        let mut guard = ShardGuard::without_flush(self, guarded, now);
        // A data shard's inbox may contain routed requests, which this batch must not overtake.
        if self.is_data_shard {
            self.handle_queued(&mut guard.guarded);
        }
        guard.now = now.max(guard.shard().state().now());
        guard
    }

    /// Takes the lock, unless it stays busy for `BRIEF_WAIT`, as it does during a long command.
    pub(crate) fn try_lock_briefly(&self) -> Option<ShardGuard<'_>> {
        let began = Instant::now();
        loop {
            match self.try_lock() {
                None if began.elapsed() < BRIEF_WAIT => std::thread::yield_now(),
                guard => return guard,
            }
        }
    }
}

impl<'a> ShardGuard<'a> {
    /// Builds a guard, and first flushes any output that batches of clients' commands have left.
    #[inline]
    pub(super) fn new(replica: &'a Replica, guarded: MutexGuard<'a, Guarded>) -> Self {
        let mut guard = Self::without_flush(replica, guarded, replica.host.now());
        replica.flush_other_batches(&mut guard.guarded, None);
        guard
    }

    #[inline]
    fn without_flush(
        replica: &'a Replica,
        mut guarded: MutexGuard<'a, Guarded>,
        now: Time,
    ) -> Self {
        // Update the shard's copy of the node's memory limit and usage.
        replica.update_memory_budget(&mut guarded);
        let (_cork, _drain) = (Cork::new(), DrainOnDrop(replica));
        Self { replica, now, needs_flush: false, may_delay_pushes: false, guarded, _cork, _drain }
    }

    /// Hands live keys to `found`; see [`crate::protocol::store::Store::scan`].
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now: WallTime,
        found: impl FnMut(&Key, Kind),
    ) -> u64 {
        self.guarded.shard.store().scan(cursor, count, now, found)
    }

    /// Returns the number of live keys at `now`.
    pub fn keys_shown(&self, now: WallTime) -> usize {
        self.guarded.shard.store().keys_shown(now)
    }

    pub(super) fn replica(&self) -> &'a Replica {
        self.replica
    }

    /// Returns the shard.
    pub fn shard(&self) -> &Shard {
        &self.guarded.shard
    }

    /// Whether this node answers requests locally and at once, as `Shard::is_local` says. That cannot change while the
    /// lock is held.
    pub fn is_direct(&self) -> bool {
        self.guarded.shard.is_local()
    }

    /// Sets the node's memory limit, above which clients' writes are refused.
    pub fn limit_memory(&mut self, bytes_max: Option<usize>) {
        self.replica.limit_memory(&mut self.guarded, bytes_max);
    }

    /// Flushes and unlocks. Returns the journal position that replies must wait for.
    pub fn finish(mut self) -> Option<Position> {
        self.flush()
    }

    /// Changes the shard. Its output is flushed when the guard is dropped.
    #[inline]
    pub(crate) fn change<T>(
        &mut self,
        change: impl FnOnce(&mut Shard, Time, &mut Output) -> T,
    ) -> T {
        self.needs_flush = true;
        let Guarded { shard, output, .. } = &mut *self.guarded;
        change(shard, self.now, output)
    }

    /// Makes a request that the shard answers at once, even while clients' writes are refused.
    pub(crate) fn request(&mut self, request: Request<'_>) -> Reply {
        self.change(|shard, now, output| {
            shard.handle(now, Input::Request(Token::default(), request), output);
            output.reply.pop().map_or(Reply::Nothing, |(_, reply)| reply)
        })
    }

    /// Submits a task. Returns its outcome, or `None` if that is delivered later under its token.
    #[inline]
    pub(crate) fn submit(&mut self, submission: Submission<'_>) -> Option<Outcome> {
        let (token, is_write) = (submission.token, submission.task.step.is_write());
        if is_write && let Some(why) = self.replica.refusal_of(&submission.task.step) {
            self.replica.sample_refusal(&self.guarded.shard, self.now);
            return Some(Outcome::failed(Failure::Unwritable(why)));
        }
        let outcome = self.change(|shard, now, output| shard.submit(now, submission, output));
        if is_write {
            self.count_on_small_disk();
        }
        // Some writes are sampled, to measure how long they take to reach all members.
        match &outcome {
            Some(Outcome { answer: Err(_), .. }) if is_write => {
                self.replica.sample_refusal(&self.guarded.shard, self.now);
            }
            Some(outcome) => self.sample_write(outcome.written.last().map(|it| it.dot)),
            None if is_write => self.replica.sample_proposal(&self.guarded.shard, self.now, token),
            None => {}
        }
        outcome
    }

    /// Executes a plain `SET` without a task. Returns `None` if writes are refused, disk space is short or the mode has
    /// changed. The caller then submits the command as a task.
    #[inline]
    pub(crate) fn set_plain(&mut self, key: &[u8], value: &[u8]) -> Option<Outcome> {
        if !self.takes_writes() || self.is_short_of_space() {
            return None;
        }
        let outcome = self.change(|shard, now, output| shard.set(now, key, value, output))?;
        self.count_on_small_disk();
        self.sample_write(outcome.written.last().map(|it| it.dot));
        Some(outcome)
    }

    /// Updates the node's size at once, because the rest of a batch could overfill a small disk before the flush.
    #[inline]
    fn count_on_small_disk(&mut self) {
        if self.shard().state().disk_use().is_some_and(|it| it.write_bytes_max.is_some()) {
            self.replica.publish_snapshot_size(&mut self.guarded);
        }
    }

    /// Starts to measure how long a client's write takes to reach all members, if a sample is due.
    #[inline]
    pub(crate) fn sample_write(&self, written: Option<Dot>) {
        self.replica.sample_write(&self.guarded.shard, self.now, written);
    }

    /// Unlocks without a flush. Returns a handle with which the batch can make sure later that its output was flushed,
    /// or `None` if it has no output. `earlier` is the result of the batch's previous call.
    #[inline]
    pub(crate) fn unlock_unflushed(mut self, earlier: Option<Unflushed>) -> Option<Unflushed> {
        std::mem::take(&mut self.needs_flush)
            .then(|| self.replica.sharing.record_unflushed(earlier))
            .or(earlier)
    }

    /// Like `finish`, for a batch of clients' commands. `has_unflushed` says that the batch left unflushed output at an
    /// earlier unlock.
    ///
    /// With `may_delay_pushes`, the shard may delay its pushes, to send them together with later ones. The caller must
    /// then call `Replica::flush_pushes_if_due`. A data shard of a partitioned cluster may always delay them, because
    /// its timer sends them.
    pub(crate) fn finish_batch(
        mut self,
        may_delay_pushes: bool,
        has_unflushed: bool,
    ) -> Option<Position> {
        self.may_delay_pushes = may_delay_pushes || self.replica.is_data_shard;
        self.needs_flush |= has_unflushed;
        self.flush()
    }

    /// Makes the flush send all delayed pushes and log decisions.
    pub(crate) fn send_pushes(&mut self) {
        self.change(|shard, now, output| shard.run_strong(now, StrongInput::SendDecisions, output));
    }

    /// Whether clients' writes are accepted.
    pub(crate) fn takes_writes(&self) -> bool {
        self.replica.takes_writes()
    }

    /// Whether writes that add data are refused for lack of disk space.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.replica.is_short_of_space()
    }

    /// Whether the replica serves requests. In a partitioned cluster, a data shard's replica does not while it is
    /// moving or catching up.
    pub(crate) fn is_serving(&self) -> bool {
        self.guarded.data_shard.as_ref().is_none_or(|data_shard| {
            data_shard.is_serving() && self.shard().replica_state().is_current()
        })
    }

    fn flush(&mut self) -> Option<Position> {
        if !std::mem::take(&mut self.needs_flush) {
            return None;
        }
        if self.may_delay_pushes {
            self.guarded.allow_held_pushes();
        }
        self.replica.flush(&mut self.guarded, self.now)
    }
}

impl Drop for ShardGuard<'_> {
    fn drop(&mut self) {
        self.flush();
    }
}

impl Drop for DrainOnDrop<'_> {
    fn drop(&mut self) {
        self.0.drain_inbox();
    }
}
