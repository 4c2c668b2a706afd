//! Lets batches of clients' commands share a shard's lock and its flushes.
//!
//! Normally each unlock *flushes* the shard's output: it appends the records to the journal and sends the messages. A
//! batch may instead unlock between two commands without a flush, which saves a message and a journal append per
//! command. Other batches then add to the same output, and one flush serves all. Any other holder of the lock flushes
//! first.
//!
//! A Redis event loop normally does not wait for the lock. It registers a waker, and serves its other connections.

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
    /// How often such output was flushed.
    flushes: AtomicU64,
    /// The highest journal position that the replies of such output had to wait for.
    wait_position: AtomicU64,
    wakers: Mutex<Vec<Waker>>,
    has_wakers: AtomicBool,
}

/// A handle on a batch's unflushed output: the count of flushes when the batch left it. Once the count has risen, that
/// output is flushed.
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
        Unflushed(self.flushes.load(Ordering::Relaxed))
    }

    /// Whether `output` still awaits its flush.
    #[inline]
    fn is_pending(&self, output: Option<Unflushed>) -> bool {
        output.is_some_and(|Unflushed(flushes)| flushes == self.flushes.load(Ordering::Acquire))
    }

    /// Records a flush of the shard, which covers the output of all batches.
    #[inline]
    pub(super) fn record_flush(&self, wait_for: Option<Position>) {
        if self.unflushed_batches.load(Ordering::Relaxed) > 0 {
            self.unflushed_batches.store(0, Ordering::Relaxed);
            self.wait_position.fetch_max(wait_for.unwrap_or_default().0, Ordering::Relaxed);
            self.flushes.fetch_add(1, Ordering::Release);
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
    /// Flushes the unflushed output of all batches, unless the caller's `own` is the only one. Call it before any work
    /// that may take long, because the other batches' replies wait for the flush. Returns the journal position that
    /// replies must wait for.
    #[inline]
    pub(crate) fn flush_others(
        &self,
        data: &mut Guarded,
        own: Option<Unflushed>,
    ) -> Option<Position> {
        let own_count = usize::from(self.sharing.is_pending(own));
        let has_others = self.sharing.unflushed_batches.load(Ordering::Relaxed) > own_count;
        has_others.then(|| self.flush(data, data.shard.state().now()))?
    }

    /// Flushes a batch's output, or waits until another thread has done so. Returns the journal position that the
    /// batch's replies must wait for, unless it is durable already.
    pub(crate) fn ensure_flushed(
        &self,
        output: Unflushed,
        batches_pushes: bool,
    ) -> Option<Position> {
        let has_unflushed = true;
        while self.sharing.is_pending(Some(output)) {
            match self.try_share(self.host.now()) {
                Some(guard) => _ = guard.finish_batch(batches_pushes, has_unflushed),
                None => std::thread::yield_now(),
            }
        }
        Some(Position(self.sharing.wait_position.load(Ordering::Relaxed)))
            .filter(|it| *it > self.durable_position())
    }

    /// Registers `waker` for the shard's next unlock. The caller must try the lock once more afterwards.
    pub(crate) fn wake_when_unlocked(&self, waker: &Waker) {
        let mut wakers = self.sharing.wakers.lock();
        if !wakers.iter().any(|it| it.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        self.sharing.has_wakers.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }
}
