//! Handles to all event loops of one listener. Other threads use them to queue results (`Completion`s) for a loop, and
//! to read its statistics.
//!
//! The first loop accepts connections. Unless it is the only loop, it serves none, so that no command delays new
//! clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::completions::{Completion, Completions, ConnectionId};
use super::stats::{Counter, Stats};
use crate::lock::Mutex;

/// The most event loops that serve a listener's clients.
pub(crate) const THREADS_MAX: usize = 128;

/// The part of one event loop that other threads can access.
pub(super) struct Thread {
    pub(super) completions: Arc<Completions>,
    pub(super) stats: Stats,
    /// How many connections are assigned to this loop.
    pub(super) connections: AtomicUsize,
}

/// All event loops of one listener.
pub(super) struct Threads {
    all: Box<[Arc<Thread>]>,
    /// Held during a broadcast, so that all subscribers see the messages in one order.
    broadcast_order: Mutex<()>,
}

impl Threads {
    pub(super) fn new(queues: impl Iterator<Item = Completions>) -> Self {
        let thread = |queue| {
            Arc::new(Thread {
                completions: Arc::new(queue),
                stats: Stats::default(),
                connections: 0.into(),
            })
        };
        Self { all: queues.map(thread).collect(), broadcast_order: Mutex::default() }
    }

    pub(super) fn all(&self) -> &[Arc<Thread>] {
        &self.all
    }

    /// The loops that serve connections.
    pub(super) fn serving(&self) -> &[Arc<Thread>] {
        &self.all[usize::from(self.all.len() > 1)..]
    }

    /// Tells every loop to close, either at once or after it has sent its pending replies.
    pub(super) fn close(&self, immediately: bool) {
        self.all.iter().for_each(|it| it.completions.push(Completion::Close { immediately }));
    }

    /// Returns the index of the serving loop with the fewest connections.
    pub(super) fn least_loaded(&self) -> usize {
        let load = |index: &usize| self.all[*index].connections.load(Ordering::Relaxed);
        let first_serving = self.all.len() - self.serving().len();
        (first_serving..self.all.len()).min_by_key(load).unwrap_or_default()
    }

    /// The sum of a counter over all loops.
    pub(super) fn sum(&self, counter: fn(&Stats) -> &Counter) -> u64 {
        self.all.iter().map(|it| counter(&it.stats).get()).sum()
    }

    /// The counts per command and per error of all loops together.
    pub(super) fn stats(&self) -> Stats {
        let sum = Stats::default();
        self.all.iter().for_each(|it| sum.add(&it.stats));
        sum
    }

    /// Makes these connections retry the commands that they have delayed. Each was waiting either for blocked clients
    /// to be served, or for another event loop to finish its batch of commands (see `waiting`).
    pub(super) fn resume(&self, connection_ids: &[ConnectionId]) {
        for same_loop in connection_ids.chunk_by(|one, next| one.loop_index == next.loop_index) {
            let thread = &self.all[same_loop[0].loop_index];
            thread.completions.push(Completion::Resume(same_loop.to_vec()));
        }
    }

    /// Sends a completion to every serving loop. Nothing is dropped, so the caller must bound the volume of pub/sub
    /// messages.
    pub(super) fn broadcast(&self, completion: impl Fn() -> Completion) {
        let _order = self.broadcast_order.lock();
        self.serving().iter().for_each(|it| it.completions.push_lossless(completion()));
    }

    /// Like `broadcast`, but a loop that is far behind drops the messages. The caller wakes the loops.
    pub(super) fn queue_lossy(&self, completion: impl Fn() -> Completion) {
        let _order = self.broadcast_order.lock();
        self.serving().iter().for_each(|it| it.completions.push_lossy(completion()));
    }

    /// Whether publishers should be throttled, because a loop has many undelivered messages.
    pub(super) fn is_behind(&self) -> bool {
        self.all.iter().any(|it| it.completions.is_behind())
    }
}
