//! Lets one flush of a shard serve the commands of several threads, and lets Redis event loops wait for the shard's
//! lock without blocking.
//!
//! Normally each unlock *flushes* the shard's output: it appends the records to the journal and sends the messages.
//! That would cost an append and a message per command. So a thread that executes a series of clients' commands (a
//! `requests::Batch`) may unlock between two of them without a flush. If another batch then takes the lock, it adds to
//! the same output, and the next flush serves both. The lock is always exclusive; "sharing" refers to that output. A
//! thread that takes the lock for anything else flushes first.
//!
//! A Redis event loop that finds the shard locked normally does not block. It registers a waker for the next unlock,
//! and serves its other connections meanwhile.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::task::Waker;

use super::{Guarded, Replica};
use crate::lock::Mutex;
use crate::storage::Position;

/// Tracks a shard's unflushed output, and the event loops that wait for its lock. The counters change only under that
/// lock.
#[derive(Default)]
pub(super) struct Sharing {
    /// How many batches have left output that is not flushed.
    unflushed_batches: AtomicUsize,
    /// How many flushes have included output that a batch had left.
    flush_count: AtomicU64,
    /// The highest journal position that any of those flushes has returned. A batch's replies wait until the journal is
    /// durable up to there, because another thread may have flushed its output.
    wait_position: AtomicU64,
    wakers: Mutex<Vec<Waker>>,
    has_wakers: AtomicBool,
}

/// A handle on the output that a batch has left unflushed: the value of `Sharing::flush_count` at that time. Once the
/// counter has risen, the output has been flushed.
#[derive(Clone, Copy)]
pub(crate) struct Unflushed(u64);

impl Sharing {
    /// Records that a batch leaves unflushed output. `earlier` is the batch's previous handle, if any, so that it is
    /// not counted twice.
    #[inline]
    pub(super) fn record_unflushed(&self, earlier: Option<Unflushed>) -> Unflushed {
        if !self.is_pending(earlier) {
            self.unflushed_batches.fetch_add(1, Ordering::Relaxed);
        }
        Unflushed(self.flush_count.load(Ordering::Relaxed))
    }

    /// Whether `output` still awaits its flush.
    #[inline]
    fn is_pending(&self, output: Option<Unflushed>) -> bool {
        output.is_some_and(|Unflushed(flush_count)| {
            flush_count == self.flush_count.load(Ordering::Acquire)
        })
    }

    /// Records a flush of the shard, which includes the output of all batches. `wait_for` is the journal position that
    /// must be durable before their replies are sent.
    #[inline]
    pub(super) fn record_flush(&self, wait_for: Option<Position>) {
        if self.unflushed_batches.load(Ordering::Relaxed) > 0 {
            self.unflushed_batches.store(0, Ordering::Relaxed);
            self.wait_position.fetch_max(wait_for.unwrap_or_default().0, Ordering::Relaxed);
            self.flush_count.fetch_add(1, Ordering::Release);
        }
    }

    /// Wakes the event loops that wait for the lock. Call it after unlocking and a memory fence.
    #[inline]
    pub(super) fn wake_all(&self) {
        if self.has_wakers.load(Ordering::Relaxed) && self.has_wakers.swap(false, Ordering::SeqCst)
        {
            let wakers = std::mem::take(&mut *self.wakers.lock());
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

impl Replica {
    /// Flushes the shard if any other batch has left output in it. `own` is the handle on the caller's own unflushed
    /// output, which does not count. Call it before any work that may take long, because the other batches'
    /// replies wait for the flush. If it flushes, returns the journal position that replies must wait for.
    #[inline]
    pub(crate) fn flush_other_batches(
        &self,
        guarded: &mut Guarded,
        own: Option<Unflushed>,
    ) -> Option<Position> {
        let own_count = usize::from(self.sharing.is_pending(own));
        let has_others = self.sharing.unflushed_batches.load(Ordering::Relaxed) > own_count;
        has_others.then(|| self.flush(guarded, guarded.shard.state().now()))?
    }

    /// Flushes a batch's output, or waits until another thread has done so. Returns the journal position that the
    /// batch's replies must wait for, unless it is durable already. With `may_delay_pushes`, the shard may delay its
    /// pushes to combine them with later ones (see `ShardGuard::finish_batch`).
    pub(crate) fn ensure_flushed(
        &self,
        output: Unflushed,
        may_delay_pushes: bool,
    ) -> Option<Position> {
        let has_unflushed = true;
        while self.sharing.is_pending(Some(output)) {
            match self.try_lock_for_batch(self.host.now()) {
                Some(guard) => _ = guard.finish_batch(may_delay_pushes, has_unflushed),
                None => std::thread::yield_now(),
            }
        }
        Some(Position(self.sharing.wait_position.load(Ordering::Relaxed)))
            .filter(|it| *it > self.durable_position())
    }

    /// Registers `waker` for the shard's next unlock. The caller must try the lock once more afterwards, because the
    /// shard may have been unlocked just before the registration.
    pub(crate) fn wake_when_unlocked(&self, waker: &Waker) {
        let mut wakers = self.sharing.wakers.lock();
        if !wakers.iter().any(|it| it.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        self.sharing.has_wakers.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }
}
