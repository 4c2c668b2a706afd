//! Queues the inputs that arrive while their shard is locked, so that their threads need not wait. The thread that
//! unlocks the shard handles them in order; see `guard`.
//!
//! "The event loop" here is the QUIC event loop, whose tasks keep the links alive and so must stay short. These tasks
//! never handle an input themselves. They queue it, and schedule a *job* (`net::spawn_job`) to handle the queue. A job
//! runs on the loop's thread but outside any task, and may take long: if it does, `net::watchdog` moves the loop to a
//! new thread.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::time::{Duration, Instant};

use super::guard::ShardGuard;
use super::{Guarded, Replica};
use crate::lock::Mutex;
use crate::net::{self, Cork, WATCH_INTERVAL};
use crate::protocol::cluster::replica::Event;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::wire::boundary::Input;
use crate::protocol::wire::message::{Envelope, Message, Published};
use crate::protocol::wire::strong_message::StrongMessage;
use crate::server::host::wall;
use crate::task;

/// The limit on the queued bytes of peers' messages and pub/sub messages. It leaves room for a few of the largest.
/// Further ones are dropped, as a link with a full queue would drop them.
const BYTES_MAX: usize = 256 << 20;

/// How long a thread handles queued inputs before it leaves the rest to a thread of the blocking pool.
const DRAIN_TIME_MAX: Duration = Duration::from_millis(1);

/// An entry of the inbox. `Agent` is an input of the `ReplicaAgent`, which a data shard has in a partitioned cluster.
enum Work {
    Shard(Input<'static>),
    Agent(Event),
    /// Clients' pub/sub messages, to be sent to the peers.
    Publish(Vec<Published>),
    /// The batched pushes to fast links are to be sent.
    SendFastPushes,
}

#[derive(Default)]
pub(super) struct Inbox {
    /// The queue. Each input comes with the number of bytes that it counts towards `BYTES_MAX`.
    inputs: Mutex<VecDeque<(usize, Work)>>,
    /// The length of `inputs`, readable without its lock.
    count: AtomicUsize,
    /// The sum of the bytes in `inputs`.
    bytes: AtomicUsize,
    /// How many inputs have ever left the queue.
    dequeued_count: AtomicUsize,
    /// Whether a job of the event loop is about to handle the queue.
    has_job: AtomicBool,
}

impl Inbox {
    /// Whether an input that was already queued at the previous call is still waiting. A timer calls this to notice a
    /// busy shard. The caller keeps `enqueued_before` between calls; it stores how many inputs had ever been queued.
    pub(super) fn has_stalled_input(&self, enqueued_before: &mut usize) -> bool {
        let (inputs, dequeued_count) =
            (self.inputs.lock(), self.dequeued_count.load(Ordering::Relaxed));
        let enqueued_at_last_call =
            std::mem::replace(enqueued_before, dequeued_count + inputs.len());
        dequeued_count < enqueued_at_last_call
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
        self.dequeued_count.fetch_add(1, Ordering::Relaxed);
        Some(input)
    }
}

impl Replica {
    /// Locks the shard, and first handles the whole inbox.
    pub(super) fn lock_after_inbox(&self) -> ShardGuard<'_> {
        let _cork = Cork::new();
        let mut guarded = self.shard.lock();
        self.flush_other_batches(&mut guarded, None);
        self.update_memory_budget(&mut guarded);
        while let Some(input) = self.inbox.pop() {
            self.process(&mut guarded, input);
        }
        ShardGuard::new(self, guarded)
    }

    /// Handles the inputs that are in the inbox now. A thread calls this before it runs clients' commands directly on a
    /// data shard. The inbox may contain earlier requests that came through the shard's route, and the commands must
    /// not overtake them.
    #[inline]
    pub(super) fn handle_queued(&self, guarded: &mut Guarded) {
        for _ in 0..self.inbox.count.load(Ordering::SeqCst) {
            let Some(input) = self.inbox.pop() else { return };
            self.flush_other_batches(guarded, None);
            self.process(guarded, input);
        }
    }

    /// Handles an input and flushes its output, or queues it in the inbox. Never waits for the lock.
    pub(crate) fn handle(&self, input: Input<'static>) {
        self.handle_or_enqueue(Work::Shard(input));
    }

    /// Like `handle`, for an input of a data shard's agent.
    pub(crate) fn handle_event(&self, event: Event) {
        self.handle_or_enqueue(Work::Agent(event));
    }

    /// Sends pub/sub messages to all peers, after the writes that were made before them. Never waits for the lock.
    pub(crate) fn publish(&self, messages: Vec<Published>) {
        self.handle_or_enqueue(Work::Publish(messages));
    }

    /// Sends the batched pushes to fast links. Never waits for the lock.
    pub(super) fn send_fast_pushes(&self) {
        self.handle_or_enqueue(Work::SendFastPushes);
    }

    /// Handles an input at once if nothing is ahead of it, the lock is free and this thread is not the event loop.
    /// Otherwise queues it.
    fn handle_or_enqueue(&self, input: Work) {
        if self.inbox.is_empty()
            && !net::is_event_loop()
            && let Some(mut guard) = self.try_lock()
        {
            return self.process(&mut guard.guarded, input);
        }
        // Only peers' messages and pub/sub messages count towards the limit. Other inputs count as 0 bytes, and are
        // never dropped. That includes batches of routed requests: nothing would resend them, and their senders bound
        // their size.
        let bytes = match &input {
            Work::Shard(Input::Message(_, envelope)) => envelope.message.bytes(),
            Work::Publish(messages) => messages.iter().map(Published::bytes).sum(),
            _ => 0,
        };
        if bytes > 0 && self.inbox.bytes.load(Ordering::SeqCst) + bytes > BYTES_MAX {
            return self.host.sent.count_dropped();
        }
        self.inbox.push(bytes, input);
        self.drain_inbox();
    }

    /// Handles the queue, unless another thread has the lock and will do that when it unlocks. On the event loop, this
    /// only schedules a job for it.
    pub(super) fn drain_inbox(&self) {
        if !net::is_event_loop() {
            return self.drain(0);
        }
        if !self.inbox.has_job.swap(true, Ordering::SeqCst)
            && let Some(replica) = self.this.upgrade()
        {
            net::spawn_job(move || {
                replica.inbox.has_job.store(false, Ordering::SeqCst);
                // Try to handle all inputs that are queued by now on this thread. Meanwhile the event loop reads no
                // packets, so peers cannot send faster than the shard works.
                replica.drain(replica.inbox.count.load(Ordering::SeqCst));
            });
        }
    }

    /// Handles the queued inputs for up to `DRAIN_TIME_MAX`, and then passes the rest to a thread of the blocking pool.
    /// Returns early if another thread has the lock.
    ///
    /// `event_loop_inputs` is how many inputs the event loop's job should handle itself, and 0 for other callers. Until
    /// that many are done, the time limit is the longer `WATCH_INTERVAL`. Going on beyond that could make the watchdog
    /// replace the event loop's thread.
    fn drain(&self, mut event_loop_inputs: usize) {
        let mut began_at = None;
        loop {
            // One thread queues an input and then tries the lock, while another unlocks and then checks the queue. The
            // fence ensures that at least one of them sees the other's change, so no input is left behind.
            fence(Ordering::SeqCst);
            if self.inbox.is_empty() {
                // Nothing is left to handle, so wake the Redis event loops that wait for the lock.
                self.sharing.wake_all();
                return self.evict_if_due();
            }
            let Some(mut guarded) = self.shard.try_lock() else { return };
            Cork::hand_over();
            // The `Cork` defers wake-ups of other threads until it is dropped, after the unlock.
            let cork = Cork::new();
            // Clients' replies may be waiting for output that was left unflushed (see `sharing`). Flush it before any
            // work that may take long.
            self.flush_other_batches(&mut guarded, None);
            self.update_memory_budget(&mut guarded);
            let began_at = *began_at.get_or_insert_with(Instant::now);
            while let Some(input) = self.inbox.pop() {
                self.process(&mut guarded, input);
                event_loop_inputs = event_loop_inputs.saturating_sub(1);
                if self.inbox.is_empty() || began_at.elapsed() >= DRAIN_TIME_MAX {
                    break;
                }
            }
            drop(guarded);
            drop(cork);
            let time_max = if event_loop_inputs > 0 { WATCH_INTERVAL } else { DRAIN_TIME_MAX };
            if !self.inbox.is_empty()
                && began_at.elapsed() >= time_max
                && let Some(replica) = self.this.upgrade()
            {
                drop(task::spawn_blocking(move || replica.drain_inbox()));
                self.sharing.wake_all();
                return self.evict_if_due();
            }
        }
    }

    /// Handles one input and flushes its output.
    fn process(&self, guarded: &mut Guarded, work: Work) {
        let now = self.host.now();
        let input = match work {
            Work::Shard(Input::Message(_, envelope)) if self.should_drop(&envelope.message) => {
                return self.host.sent.count_dropped();
            }
            Work::Shard(input) => input,
            Work::Publish(messages) => return self.send_published(guarded, now, messages),
            Work::SendFastPushes => {
                // Whoever has batched pushes to slow links still sends them when they are due.
                let expects_input = false;
                guarded.shard.allow_held_pushes(expects_input, &mut guarded.output);
                self.flush(guarded, now);
                return;
            }
            Work::Agent(event) => return self.handle_agent_event(guarded, now, event),
        };
        let is_message = matches!(input, Input::Message(..));
        if let Input::Message(peer, envelope) = &input {
            self.recorder.record(now, |it| it.record_received(now, *peer, &envelope.message));
            self.host.tracer.record(now, |it| it.record_received(now, *peer, &envelope.message));
        }
        // A timer's input carries the wall-clock time. Read that again, since the input may have waited in the inbox.
        let input = if let Input::Wake(_) = input { Input::Wake(wall()) } else { input };
        let Guarded { shard, output, .. } = &mut *guarded;
        // The disk may have filled since the last flush.
        if let Input::Message(_, Envelope { message: Message::Strong(message), .. }) = &input
            && matches!(**message, StrongMessage::Forward { .. })
        {
            shard.run_strong(now, StrongInput::Disk(self.disk()), output);
        }
        shard.handle(now, input, output);
        self.flush(guarded, now);
        if is_message {
            self.message_received.notify(usize::MAX);
        }
    }
}
