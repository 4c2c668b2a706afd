//! Input that is read from a client whose socket takes no more replies.
//!
//! Many clients send a whole pipeline before they read its first reply. If the node stopped reading then, both sides
//! would wait for ever. So it reads on, and keeps the commands unexecuted until the client reads again. Redis executes
//! them and keeps their replies instead, which can be far larger.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::buffers::{BUFFER_BYTES, GROWTH_BYTES_MAX};
use crate::protocol::model::share::Share;

/// The part of `--max-memory` that all connections may read ahead.
const SHARE: Share = Share { divisor: 8, bytes_min: 16 << 20 };

/// Returns how many bytes a listener's connections may together have read ahead, under the node's memory limit.
pub(super) fn bytes_max(memory_limit: Option<usize>) -> usize {
    SHARE.of(memory_limit).min(GROWTH_BYTES_MAX)
}

/// One connection's input that has left the socket, and has not reached the decoder.
#[derive(Debug)]
pub(super) struct ReadAhead {
    /// All but the last have been filled to `BUFFER_BYTES`.
    chunks: VecDeque<VecDeque<u8>>,
    /// The memory of the chunks of all connections.
    total_bytes: Arc<AtomicUsize>,
}

impl ReadAhead {
    pub(super) fn new(total_bytes: Arc<AtomicUsize>) -> Self {
        Self { chunks: VecDeque::new(), total_bytes }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether all connections together hold less than `bytes_max`.
    pub(super) fn has_room(&self, bytes_max: usize) -> bool {
        self.total_bytes.load(Ordering::Relaxed) < bytes_max
    }

    /// Appends input. Returns whether that has begun a chunk.
    pub(super) fn push(&mut self, mut input: &[u8]) -> bool {
        let chunk_count = self.chunks.len();
        while !input.is_empty() {
            if let Some(last) = self.chunks.back_mut().filter(|it| it.len() < BUFFER_BYTES) {
                let (fitting, rest) = input.split_at(input.len().min(BUFFER_BYTES - last.len()));
                last.extend(fitting);
                input = rest;
            } else {
                self.total_bytes.fetch_add(BUFFER_BYTES, Ordering::Relaxed);
                self.chunks.push_back(VecDeque::with_capacity(BUFFER_BYTES));
            }
        }
        self.chunks.len() > chunk_count
    }
}

impl Read for ReadAhead {
    fn read(&mut self, space: &mut [u8]) -> io::Result<usize> {
        let count = self.chunks.front_mut().map_or(Ok(0), |first| first.read(space))?;
        if self.chunks.pop_front_if(|first| first.is_empty()).is_some() {
            self.total_bytes.fetch_sub(BUFFER_BYTES, Ordering::Relaxed);
        }
        Ok(count)
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.chunks.len() * BUFFER_BYTES, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_comes_back_in_order_and_frees_its_memory() {
        let (total_bytes, mut rng) = (Arc::<AtomicUsize>::default(), fastrand::Rng::with_seed(1));
        let (mut ahead, mut model) = (ReadAhead::new(Arc::clone(&total_bytes)), VecDeque::new());
        for _ in 0..200 {
            let mut bytes = vec![0; rng.usize(1..2 * BUFFER_BYTES)];
            if rng.u8(..3) == 0 {
                rng.fill(&mut bytes);
                ahead.push(&bytes);
                model.extend(bytes);
            } else {
                let count = ahead.read(&mut bytes).unwrap();
                assert_eq!(count == 0, model.is_empty());
                assert!(model.drain(..count).eq(bytes[..count].iter().copied()));
            }
            let counted = total_bytes.load(Ordering::Relaxed);
            assert!((model.len()..model.len() + 2 * BUFFER_BYTES).contains(&counted));
        }
        ahead.push(b"left");
        drop(ahead);
        assert_eq!(total_bytes.load(Ordering::Relaxed), 0);
    }
}
