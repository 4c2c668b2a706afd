//! The queue through which other threads pass results to an event loop and wake it.
//!
//! A reply may wait for a journal sync, for an outcome that the shard delivers later, or for peers. The thread that
//! finishes such work pushes a [`Completion`], or sets a flag for a sync, and carries on. It wakes the event loop only
//! if the loop is *parked* (asleep in its poll), and only once for everything queued until the loop drains the queue. A
//! sync that releases 100 clients therefore costs one system call, or none if the loop is busy.
//!
//! Invariant: no wake-up is lost between the loop's last check of the queue and its parking. The loop sets `is_parked`
//! before it checks for work, and a producer adds its work before it checks `is_parked`. All flags use one total order
//! (`SeqCst`), so at least one of the two sees the other.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Wake;
use std::time::Instant;

use mio::net::TcpStream;
use mio::{Registry, Token as Source, Waker};

use super::notify::NotifyFlags;
use super::reply::Replies;
use crate::lock::Mutex;
use crate::protocol::command::change::Changes;
use crate::protocol::command::operation::Answer;
use crate::protocol::wire::message::Published;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::rpc::member::Holder;
use crate::system::ClientFile;

/// Identifies a connection by its event loop, its index in that loop, and its client id. Indexes are reused, but client
/// ids are not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConnectionId {
    pub(super) loop_index: usize,
    pub(super) index: usize,
    pub(super) client_id: u64,
}

/// An event that another thread sends to an event loop.
#[derive(Debug)]
pub(super) enum Completion {
    /// The outcome for a deferred reply, from the shard or from `Shared::reply_later`.
    Outcome(Token, Outcome),
    /// The listener's `Outbox` has pub/sub messages for subscribers. The loop must send them before it handles the
    /// `Outcome` that follows in the queue.
    OutboxFilled,
    /// A `WAIT`, `QUORUMOR.WAITFOR` or `QUORUMOR.TRACE` has finished.
    WaitFinished(ConnectionId, Found),
    /// A blocking command has ended.
    BlockingFinished(ConnectionId, Outcome),
    /// These connections may retry a command that was delayed because it names a key on which clients are blocked.
    /// Either those clients have now been served, or another event loop has finished its own commands on such keys (see
    /// `waiting`).
    Resume(Vec<ConnectionId>),
    /// A shard lock that connections were waiting for has been released.
    ShardUnlocked,
    /// The accepting loop has assigned a new connection to this loop.
    Accepted(Box<(TcpStream, SocketAddr, ClientFile)>),
    /// Lines for the clients that run `MONITOR`.
    MonitorLines(Vec<ConnectionId>, Box<Replies>),
    /// Messages for subscribers.
    Published(Arc<[Published]>),
    /// Messages for these subscribers only.
    PublishedTo(Vec<ConnectionId>, Vec<Published>),
    /// Changed keys, with the keyspace notification setting at the time of the change.
    KeysChanged(Arc<Changes>, NotifyFlags),
    /// Connections were closed through their `ClientHandle`s. On Windows the poll does not report that, so the loop
    /// must look for them.
    ConnectionsKilled,
    /// The listener is closing.
    Close {
        /// Whether to close without waiting for pending replies.
        immediately: bool,
    },
}

/// The approximate memory of one key change in a `Completion::KeysChanged`, beyond the key itself.
const CHANGE_OVERHEAD_BYTES: usize = 64;

impl Completion {
    /// Returns the size of the messages in a *broadcast*: a completion for all subscribers or monitors. It is 0 for any
    /// other completion, including `PublishedTo`.
    fn broadcast_bytes(&self) -> usize {
        match self {
            Self::Published(messages) => messages.iter().map(Published::bytes).sum(),
            Self::KeysChanged(changes, _) => {
                changes.iter().map(|(key, _)| key.len() + CHANGE_OVERHEAD_BYTES).sum()
            }
            Self::MonitorLines(_, lines) => lines.len(),
            _ => 0,
        }
    }
}

/// How many bytes of subscriber messages may be queued for an event loop: the same as one subscriber's output limit.
/// `push_lossy` drops further messages, because pub/sub does not guarantee delivery.
const BROADCAST_BYTES_MAX: usize = 32 * 1024 * 1024;

/// An answer or message up to this length can be encoded and sent in less time than it takes to wake a thread.
const SHORT_BYTES_MAX: usize = 4096;

/// The completion queue of one event loop.
pub(super) struct Completions {
    queue: Mutex<Vec<Completion>>,
    /// The total size of the broadcasts in the queue.
    broadcast_bytes: AtomicUsize,
    /// Whether the journal has synced or stopped since the event loop last drained the queue.
    has_synced: AtomicBool,
    /// Whether a journal sync should wake the parked event loop.
    wakes_on_sync: AtomicBool,
    is_parked: AtomicBool,
    waker: Waker,
}

impl Completions {
    /// Creates a queue that wakes the poll with an event from `source`.
    pub(super) fn new(registry: &Registry, source: Source) -> io::Result<Self> {
        Ok(Self {
            queue: Mutex::default(),
            broadcast_bytes: AtomicUsize::new(0),
            has_synced: AtomicBool::new(false),
            wakes_on_sync: AtomicBool::new(false),
            is_parked: AtomicBool::new(false),
            waker: Waker::new(registry, source)?,
        })
    }

    /// Queues a completion and wakes the event loop.
    pub(super) fn push(&self, completion: Completion) {
        self.push_without_wake(completion);
        self.unpark();
    }

    /// Queues a completion without waking the event loop. The caller [wakes](Self::unpark) it after the last one.
    pub(super) fn push_without_wake(&self, completion: Completion) {
        self.queue.lock().push(completion);
    }

    /// Queues messages for subscribers, or drops them if too many are queued already. The caller wakes the event loop.
    pub(super) fn push_lossy(&self, completion: Completion) {
        let bytes = completion.broadcast_bytes();
        if self.broadcast_bytes.load(Ordering::Relaxed) + bytes > BROADCAST_BYTES_MAX {
            log::debug!(
                "the listener's thread is behind; {bytes} bytes for subscribers are dropped"
            );
            return;
        }
        self.broadcast_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.push_without_wake(completion);
    }

    /// Queues a completion, and counts its messages for subscribers without ever dropping them. The caller must bound
    /// their volume.
    pub(super) fn push_lossless(&self, completion: Completion) {
        self.broadcast_bytes.fetch_add(completion.broadcast_bytes(), Ordering::Relaxed);
        self.push(completion);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.lock().is_empty()
    }

    /// Whether so many messages are queued that publishers should be throttled.
    pub(super) fn is_behind(&self) -> bool {
        self.broadcast_bytes.load(Ordering::Relaxed) > BROADCAST_BYTES_MAX / 2
    }

    /// Takes the broadcasts out of the queue. All other completions stay queued. The event loop uses this to deliver
    /// messages before it executes further commands.
    pub(super) fn take_broadcasts(&self) -> Vec<Completion> {
        if self.broadcast_bytes.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        let taken: Vec<_> =
            self.queue.lock().extract_if(.., |it| it.broadcast_bytes() > 0).collect();
        self.broadcast_bytes
            .fetch_sub(taken.iter().map(Completion::broadcast_bytes).sum(), Ordering::Relaxed);
        taken
    }

    /// Signals that the journal's durable position has advanced, or that the journal has stopped.
    pub(super) fn notify_synced(&self) {
        self.has_synced.store(true, Ordering::SeqCst);
        if self.wakes_on_sync.load(Ordering::SeqCst) {
            self.unpark();
        }
    }

    /// Takes the queue's content if it is exactly one short answer or, with `takes_messages`, one short broadcast. The
    /// caller then sends that itself, instead of waking the event loop.
    pub(super) fn take_single_short(
        &self,
        takes_messages: impl Fn() -> bool,
    ) -> Option<Completion> {
        let mut queue = self.queue.lock();
        let [completion] = &queue[..] else { return None };
        let broadcast_bytes = completion.broadcast_bytes();
        let is_short = match completion {
            Completion::Outcome(_, Outcome { answer: Ok(answer), effects: None, .. }) => {
                match answer {
                    Answer::Bulk(bytes) => bytes.len() <= SHORT_BYTES_MAX,
                    _ => matches!(
                        answer,
                        Answer::Ok | Answer::Nil | Answer::Integer(_) | Answer::Double(_)
                    ),
                }
            }
            _ => (1..=SHORT_BYTES_MAX).contains(&broadcast_bytes) && takes_messages(),
        };
        let completion = queue.pop_if(|_| is_short)?;
        self.broadcast_bytes.fetch_sub(broadcast_bytes, Ordering::Relaxed);
        Some(completion)
    }

    /// Wakes the event loop if it is parked.
    pub(super) fn unpark(&self) {
        if self.is_parked.swap(false, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            log::error!("cannot wake the thread that serves Redis clients: {error}");
        }
    }

    /// Marks the event loop as about to park; `wakes_on_sync` says whether a journal sync should wake it. Returns
    /// `false` if work has already arrived, in which case the loop must not park.
    pub(super) fn prepare_to_park(&self, wakes_on_sync: bool) -> bool {
        self.wakes_on_sync.store(wakes_on_sync, Ordering::SeqCst);
        self.is_parked.store(true, Ordering::SeqCst);
        let has_synced = wakes_on_sync && self.has_synced.load(Ordering::SeqCst);
        let is_idle = self.queue.lock().is_empty() && !has_synced;
        if !is_idle {
            self.is_parked.store(false, Ordering::SeqCst);
        }
        is_idle
    }

    /// Marks the event loop as awake and moves the queued completions into `taken`. Returns whether the journal has
    /// synced or stopped.
    pub(super) fn drain_into(&self, taken: &mut Vec<Completion>) -> bool {
        self.is_parked.store(false, Ordering::SeqCst);
        let has_synced = self.has_synced.swap(false, Ordering::SeqCst);
        std::mem::swap(&mut *self.queue.lock(), taken);
        let broadcast_bytes = taken.iter().map(Completion::broadcast_bytes).sum();
        self.broadcast_bytes.fetch_sub(broadcast_bytes, Ordering::Relaxed);
        has_synced
    }
}

/// The queue also serves as a `Waker`. When the event loop cannot get a shard's lock for its clients' commands, it
/// registers this waker, which is woken once the lock is free.
impl Wake for Completions {
    fn wake(self: Arc<Self>) {
        self.push(Completion::ShardUnlocked);
    }
}

/// The result of a wait for replication: `WAIT`, `QUORUMOR.WAITFOR` or `QUORUMOR.TRACE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Found {
    /// For `WAIT`, the number of peers that hold the writes. For `QUORUMOR.WAITFOR`, 1 if this node holds the write,
    /// otherwise 0.
    Count(usize),
    /// For `QUORUMOR.TRACE`, which members hold the write, and when it arrived there if that is known.
    Holders(Vec<(Holder, Option<Instant>)>),
    /// `CLIENT UNBLOCK` ended the wait without a result.
    Unblocked,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use mio::{Events, Poll};

    use super::*;

    /// Completions pushed while the event loop is parking still wake it, and arrive in order.
    #[test]
    fn no_wakeup_is_lost_while_parking() {
        let mut poll = Poll::new().unwrap();
        let completions = Arc::new(Completions::new(poll.registry(), Source(0)).unwrap());
        let producer = Arc::clone(&completions);
        let count = 20_000;
        let thread = std::thread::spawn(move || {
            for number in 0..count {
                producer.push(Completion::Outcome(Token(number), Outcome::answered(Answer::Ok)));
                if number % 7 == 0 {
                    producer.notify_synced();
                    std::thread::yield_now();
                }
            }
        });
        let (mut events, mut taken, mut next) = (Events::with_capacity(4), Vec::new(), 0);
        while next < count {
            let wakes_on_sync = true;
            if completions.prepare_to_park(wakes_on_sync) {
                // A lost wake-up makes this poll time out.
                poll.poll(&mut events, Some(Duration::from_secs(20))).unwrap();
                assert!(!events.is_empty(), "slept although {next} of {count} came");
            }
            completions.drain_into(&mut taken);
            for completion in taken.drain(..) {
                assert!(
                    matches!(completion, Completion::Outcome(Token(token), _) if token == next)
                );
                next += 1;
            }
        }
        thread.join().unwrap();
    }

    /// A long answer, or more than one, stays queued for the event loop.
    #[test]
    fn another_thread_may_take_only_a_single_short_answer() {
        let poll = Poll::new().unwrap();
        let completions = Completions::new(poll.registry(), Source(0)).unwrap();
        let long = Answer::Bulk(vec![0; SHORT_BYTES_MAX + 1]);
        for (answers, remaining) in
            [(vec![Answer::Ok], 0), (vec![long], 1), (vec![Answer::Ok; 2], 2)]
        {
            for answer in answers {
                completions
                    .push_without_wake(Completion::Outcome(Token(0), Outcome::answered(answer)));
            }
            assert_eq!(completions.take_single_short(|| true).is_some(), remaining == 0);
            let mut taken = Vec::new();
            completions.drain_into(&mut taken);
            assert_eq!(taken.len(), remaining);
        }
    }
}
