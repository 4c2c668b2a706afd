//! The line before the shard: who finds it busy leaves what it brings, and who comes out of the shard takes that in.
//!
//! An operation on hundreds of thousands of members keeps the shard for seconds. The threads of the links, of the
//! timers and of the journal must not wait for that: a link whose thread waits answers no heartbeat, and all peers
//! would take this node for dead. Clients wait; what they ask needs the shard.
//!
//! What must stay true:
//! - what comes is taken in in its order: nobody passes those who stand in the line;
//! - nobody leaves the shard without looking whether somebody has left something meanwhile.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};

use super::{Replica, Slot};
use crate::lock::Mutex;
use crate::net::Cork;
use crate::protocol::boundary::Input;
use crate::protocol::cluster::replica::Event;
use crate::server::host::wall;
use crate::task;

/// So many bytes of messages may stand in the line: a few of the largest. Who brings more waits.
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
}

impl Line {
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
            && let Some(mut inside) = self.inside_if_free()
        {
            return self.take_in(&mut inside, input);
        }
        let bytes = match &input {
            Work::Shard(Input::Message(_, envelope)) => envelope.message.bytes(),
            // A batch of this node's own is bounded by its route, and may come from within the shard.
            Work::Agent(Event::Message(from, message)) if *from != self.host.id => message.bytes(),
            _ => 0,
        };
        if bytes > 0 && self.line.bytes.load(Ordering::SeqCst) + bytes > BYTES_MAX {
            return self.take_in(&mut self.inside_after_all(), input);
        }
        self.line.push(bytes, input);
        self.work_off();
    }

    /// Takes in what stands in the line, unless somebody is in the shard, who does it then.
    fn work_off(&self) {
        let mut began = None;
        loop {
            // Either who is in the shard sees what was left here, or it is seen here that the shard is free.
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
                if began.elapsed() >= ERRAND_MAX {
                    break;
                }
            }
            drop(slot);
            drop(cork);
            if began.elapsed() >= ERRAND_MAX
                && !self.line.is_empty()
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
