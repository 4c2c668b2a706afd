//! The queue of inputs that found the shard locked. Whoever unlocks the shard handles them.
//!
//! A command on a million keys holds the lock for seconds. Clients wait for that. Links, timers and the journal do not:
//! they queue their input. The QUIC event loop always queues it, and handles it in a job ([`net::spawn_job`]), because
//! any input may apply a long command and the loop must go on answering probes.
//!
//! Invariants:
//! - Inputs are handled in their order.
//! - Nobody unlocks the shard without looking at the queue.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};

use super::{Replica, Slot};
use crate::lock::Mutex;
use crate::net::{self, Cork, WATCH_INTERVAL};
use crate::protocol::boundary::Input;
use crate::protocol::cluster::replica::Event;
use crate::server::host::wall;
use crate::task;

/// The most bytes of peers' messages that wait: a few of the largest. Further ones are dropped, as by a full link.
const BYTES_MAX: usize = 256 << 20;

/// How long somebody who comes out of the shard takes in what others bring, before a thread of its own does that.
const ERRAND_MAX: Duration = Duration::from_millis(1);

/// An input of the shard, or of its agent in a partitioned cluster.
enum Work {
    Shard(Input<'static>),
    Agent(Event),
}

/// What waits to be taken in.
#[derive(Default)]
pub(super) struct Line {
    inputs: Mutex<VecDeque<(usize, Work)>>,
    count: AtomicUsize,
    bytes: AtomicUsize,
    /// How many inputs have ever left the queue.
    taken: AtomicUsize,
    /// Whether a job of the event loop is about to handle the queue.
    has_job: AtomicBool,
}

impl Line {
    /// Whether an input has been waiting since the last call. `queued` is the caller's memory of that call.
    pub(super) fn is_held_up(&self, queued: &mut usize) -> bool {
        let (inputs, taken) = (self.inputs.lock(), self.taken.load(Ordering::Relaxed));
        taken < std::mem::replace(queued, taken + inputs.len())
    }

    fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    fn push(&self, bytes: usize, input: Work) {
        let mut inputs = self.inputs.lock();
        inputs.push_back((bytes, input));
        self.bytes.fetch_add(bytes, Ordering::SeqCst);
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    fn pop(&self) -> Option<Work> {
        let mut inputs = self.inputs.lock();
        let (bytes, input) = inputs.pop_front()?;
        self.bytes.fetch_sub(bytes, Ordering::SeqCst);
        self.count.fetch_sub(1, Ordering::SeqCst);
        self.taken.fetch_add(1, Ordering::Relaxed);
        Some(input)
    }
}

/// The inside of the shard. Whoever drops it works off the line.
pub(crate) struct Inside<'a> {
    slot: MutexGuard<'a, Slot>,
    /// These are dropped after the lock, in this order.
    _cork: Cork,
    _errand: Errand<'a>,
}

struct Errand<'a>(&'a Replica);

impl Drop for Errand<'_> {
    fn drop(&mut self) {
        self.0.work_off();
    }
}

impl Deref for Inside<'_> {
    type Target = Slot;

    fn deref(&self) -> &Slot {
        &self.slot
    }
}

impl DerefMut for Inside<'_> {
    fn deref_mut(&mut self) -> &mut Slot {
        &mut self.slot
    }
}

impl Replica {
    /// Enters the shard; waits until it is free.
    pub(crate) fn inside(&self) -> Inside<'_> {
        self.entered(self.shard.lock())
    }

    /// The same, once all that stands in the line has been taken in.
    pub(crate) fn inside_after_all(&self) -> Inside<'_> {
        let mut inside = self.inside();
        while let Some(input) = self.line.pop() {
            self.take_in(&mut inside, input);
        }
        inside
    }

    /// The same, if nobody is in it.
    pub(crate) fn inside_if_free(&self) -> Option<Inside<'_>> {
        Some(self.entered(self.shard.try_lock()?))
    }

    #[inline]
    fn entered<'a>(&'a self, mut slot: MutexGuard<'a, Slot>) -> Inside<'a> {
        self.read_budget(&mut slot);
        Inside { slot, _cork: Cork::new(), _errand: Errand(self) }
    }

    /// The same, unless a long command keeps the shard.
    pub(crate) fn inside_briefly(&self) -> Option<Inside<'_>> {
        let began = Instant::now();
        loop {
            match self.inside_if_free() {
                None if began.elapsed() < ERRAND_MAX => std::thread::yield_now(),
                inside => return inside,
            }
        }
    }

    /// Takes one input into the shard and carries out what comes of it: at once, or when whoever is in the shard comes
    /// out.
    pub(crate) fn handle(&self, input: Input<'static>) {
        self.enqueue(Work::Shard(input));
    }

    /// The same for an input of a data shard's agent.
    pub(crate) fn handle_event(&self, event: Event) {
        self.enqueue(Work::Agent(event));
    }

    fn enqueue(&self, input: Work) {
        if self.line.is_empty()
            && !net::is_event_loop()
            && let Some(mut inside) = self.inside_if_free()
        {
            return self.take_in(&mut inside, input);
        }
        // Routed batches are not counted: nothing repeats them, and their senders bound them.
        let bytes = match &input {
            Work::Shard(Input::Message(_, envelope)) => envelope.message.bytes(),
            _ => 0,
        };
        if bytes > 0 && self.line.bytes.load(Ordering::SeqCst) + bytes > BYTES_MAX {
            return self.host.sent.count_dropped();
        }
        self.line.push(bytes, input);
        self.work_off();
    }

    /// Handles the queue, unless another thread has the lock and will do that.
    fn work_off(&self) {
        if !net::is_event_loop() {
            return self.drain(0);
        }
        if !self.line.has_job.swap(true, Ordering::SeqCst)
            && let Some(replica) = self.this.upgrade()
        {
            net::spawn_job(move || {
                replica.line.has_job.store(false, Ordering::SeqCst);
                // Handling all that it has read slows the event loop to the shard's pace, and so its peers.
                replica.drain(replica.line.count.load(Ordering::SeqCst));
            });
        }
    }

    /// Handles `own` inputs, and others for [`ERRAND_MAX`]. Another thread gets the rest.
    fn drain(&self, mut own: usize) {
        let mut began = None;
        loop {
            // Either the lock's holder sees the queued input, or this thread sees that the lock is free.
            fence(Ordering::SeqCst);
            if self.line.is_empty() {
                return self.relieve_memory();
            }
            let Some(mut slot) = self.shard.try_lock() else { return };
            self.read_budget(&mut slot);
            let cork = Cork::new();
            let began = *began.get_or_insert_with(Instant::now);
            while let Some(input) = self.line.pop() {
                self.take_in(&mut slot, input);
                own = own.saturating_sub(1);
                if self.line.is_empty() || began.elapsed() >= ERRAND_MAX {
                    break;
                }
            }
            drop(slot);
            drop(cork);
            if !self.line.is_empty()
                && began.elapsed() >= if own > 0 { WATCH_INTERVAL } else { ERRAND_MAX }
                && let Some(replica) = self.this.upgrade()
            {
                drop(task::spawn_blocking(move || replica.work_off()));
                return self.relieve_memory();
            }
        }
    }

    fn take_in(&self, slot: &mut Slot, work: Work) {
        let now = self.host.now();
        let input = match work {
            Work::Shard(input) => input,
            Work::Agent(event) => return self.take_event(slot, now, event),
        };
        let is_message = matches!(input, Input::Message(..));
        // It may have waited.
        let input = if let Input::Wake(_) = input { Input::Wake(wall()) } else { input };
        let Slot { shard, output, .. } = &mut *slot;
        shard.handle(now, input, output);
        self.carry_out(slot, now);
        if is_message {
            self.heard.notify(usize::MAX);
        }
    }
}
