//! A pool of read buffers, shared by the connections of one event loop.
//!
//! A connection needs a buffer only from the moment its socket is readable until the requests in it have executed. One
//! thread can therefore serve 10,000 connections with a handful of cache-hot buffers. One buffer per connection would
//! take hundreds of megabytes, mostly cold.
//!
//! Invariant: a pooled buffer may still hold another client's bytes, so a borrower must read only what it has written
//! itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::lock::Mutex;

/// The standard size of a buffer. One read returns at most this much, unless the buffer has grown for a long request.
///
/// Larger reads would save few system calls (a pipeline of 16 `SET`s of 100 bytes is 2.3 kB), and a batch of this size
/// executes in well under a millisecond.
pub(crate) const BUFFER_BYTES: usize = 32 * 1024;

/// How many buffers the pool keeps: one for each connection that an iteration of the event loop serves. At the standard
/// size that is 2 MiB.
const BUFFERS_KEPT_MAX: usize = 64;

/// How far the read buffers of all connections of a listener may together grow beyond the standard size: 1 GiB, which
/// Redis allows a single client. Without this limit, a few thousand connections could exhaust memory while each stays
/// within its own limits, even before they authenticate.
pub(crate) const GROWTH_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// A stack of unused buffers, and the total by which borrowed buffers have grown.
#[derive(Debug, Default)]
pub struct Buffers {
    free: Mutex<Vec<Vec<u8>>>,
    grown_bytes: Arc<AtomicUsize>,
}

impl Buffers {
    /// Creates an empty pool.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a pool for another event loop. Growth in both pools counts against one `GROWTH_BYTES_MAX`.
    pub(super) fn sibling(&self) -> Self {
        Self { free: Mutex::default(), grown_bytes: Arc::clone(&self.grown_bytes) }
    }

    /// Takes a buffer with arbitrary content, or an empty one if the pool has none.
    pub fn take(&self) -> Vec<u8> {
        self.free.lock().pop().unwrap_or_default()
    }

    /// Returns a buffer to the pool. Drops it if it is too small or too large, or if the pool is full.
    pub(crate) fn give_back(&self, buffer: Vec<u8>) {
        if buffer.capacity() < BUFFER_BYTES || buffer.capacity() > 2 * BUFFER_BYTES {
            return;
        }
        let mut free = self.free.lock();
        if free.len() < BUFFERS_KEPT_MAX {
            free.push(buffer);
        }
    }

    /// Reserves `bytes` of the growth limit, and returns whether that succeeded. Release them with [`Buffers::shrunk`].
    pub(crate) fn may_grow(&self, bytes: usize) -> bool {
        let before = self.grown_bytes.fetch_add(bytes, Ordering::Relaxed);
        let granted = before.saturating_add(bytes) <= GROWTH_BYTES_MAX;
        if !granted {
            self.shrunk(bytes);
        }
        granted
    }

    /// Releases bytes that [`Buffers::may_grow`] reserved.
    pub(crate) fn shrunk(&self, bytes: usize) {
        self.grown_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bounded_number_of_standard_size_buffers_is_reused() {
        let buffers = Buffers::new();
        for capacity in [0, BUFFER_BYTES - 1, 3 * BUFFER_BYTES] {
            buffers.give_back(Vec::with_capacity(capacity));
            assert_eq!(buffers.take().capacity(), 0);
        }
        for _ in 0..2 * BUFFERS_KEPT_MAX {
            buffers.give_back(Vec::with_capacity(BUFFER_BYTES));
        }
        let reused = std::iter::from_fn(|| Some(buffers.take())).take_while(|it| it.capacity() > 0);
        assert_eq!(reused.count(), BUFFERS_KEPT_MAX);
    }

    /// Total growth stops at the limit, and released bytes can be reserved again.
    #[test]
    fn total_growth_is_bounded() {
        let buffers = Buffers::new();
        assert!(buffers.may_grow(GROWTH_BYTES_MAX - 10));
        assert!(!buffers.may_grow(11));
        assert!(buffers.may_grow(10));
        assert!(!buffers.may_grow(1));
        buffers.shrunk(10);
        assert!(buffers.may_grow(10));
    }
}
