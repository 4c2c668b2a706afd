//! How batches of clients share a shard's lock.
//!
//! A batch may unlock the shard between two commands without a flush, and so without a message and a journal append for
//! each. Other batches then add to the same output, and one flush serves all. Any other holder of the lock flushes first.
//!
//! An event loop does not wait for the lock. It leaves a waker, and serves its other connections.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::task::Waker;

use super::{Guarded, Replica};
use crate::lock::Mutex;
use crate::storage::Position;

/// The counters change only under the shard's lock.
#[derive(Default)]
pub(super) struct Sharing {
    /// How many batches have left output that is not flushed.
    unflushed: AtomicUsize,
    /// How often such output was flushed, and the last journal position that its replies had to wait for.
    flushes: AtomicU64,
    position: AtomicU64,
    wakers: Mutex<Vec<Waker>>,
    has_wakers: AtomicBool,
}

/// Stands for the output that a batch has left in a shard.
#[derive(Clone, Copy)]
pub(crate) struct Unflushed(u64);

impl Sharing {
    /// Counts a batch that leaves output. `earlier` is what it has left before.
    #[inline]
    pub(super) fn leave(&self, earlier: Option<Unflushed>) -> Unflushed {
        if !self.is_pending(earlier) {
            self.unflushed.fetch_add(1, Ordering::Relaxed);
        }
        Unflushed(self.flushes.load(Ordering::Relaxed))
    }

    #[inline]
    fn is_pending(&self, output: Option<Unflushed>) -> bool {
        output.is_some_and(|it| it.0 == self.flushes.load(Ordering::Acquire))
    }

    #[inline]
    pub(super) fn note_flush(&self, waits: Option<Position>) {
        if self.unflushed.load(Ordering::Relaxed) > 0 {
            self.unflushed.store(0, Ordering::Relaxed);
            self.position.fetch_max(waits.unwrap_or_default().0, Ordering::Relaxed);
            self.flushes.fetch_add(1, Ordering::Release);
        }
    }

    /// Call it after unlocking and a fence.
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
    /// Flushes what batches have left, unless that is only the caller's `own` output. Call it before any work that may
    /// take long, because their replies wait for it.
    #[inline]
    pub(crate) fn flush_others(
        &self,
        data: &mut Guarded,
        own: Option<Unflushed>,
    ) -> Option<Position> {
        let own = usize::from(self.sharing.is_pending(own));
        let has_others = self.sharing.unflushed.load(Ordering::Relaxed) > own;
        has_others.then(|| self.flush(data, data.shard.state().now()))?
    }

    /// Flushes a batch's output, unless another thread does. Returns the journal position that its replies wait for.
    pub(crate) fn ensure_flushed(
        &self,
        output: Unflushed,
        batches_pushes: bool,
    ) -> Option<Position> {
        while self.sharing.is_pending(Some(output)) {
            match self.try_share(self.host.now()) {
                Some(guard) => _ = guard.finish_batch(batches_pushes, true),
                None => std::thread::yield_now(),
            }
        }
        Some(Position(self.sharing.position.load(Ordering::Relaxed)))
            .filter(|it| *it > self.durable_position())
    }

    /// Has `waker` woken when the shard is next unlocked. Try the lock once more afterwards.
    pub(crate) fn wake_when_unlocked(&self, waker: &Waker) {
        let mut wakers = self.sharing.wakers.lock();
        if !wakers.iter().any(|it| it.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        self.sharing.has_wakers.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }
}
