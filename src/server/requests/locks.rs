//! The replicas that a batch of tasks uses directly, and its hold on their locks.
//!
//! A batch holds one lock at a time, so batches cannot deadlock, and those that write to different shards run in
//! parallel. When it moves on to another shard, it leaves its output unflushed, and flushes each shard once, at its end
//! (`replica::sharing`).
//!
//! In a partitioned cluster, a batch may use one of the node's own replicas *directly*, bypassing the shard's route. It
//! then reports its last write to the route, so that another replica waits for that write after a move.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use super::Requests;
use crate::protocol::id::ShardId;
use crate::protocol::time::Time;
use crate::protocol::wire::outcome::{Outcome, Written};
use crate::server::placement::partition::Partition;
use crate::server::replica::Replica;
use crate::server::replica::guard::ShardGuard;
use crate::server::replica::sharing::Unflushed;
use crate::server::replica::turns::Turns;
use crate::storage::Position;

/// How long an event loop spins for a lock that another loop may hold: less than it costs to sleep and be woken.
const SPIN_TIME: Duration = Duration::from_micros(20);

/// The pauses in µs between the attempts of a thread that is not an event loop, before it sleeps on the lock. The
/// backoff lets a busy holder run many commands in a row: moving the shard's state to another core's cache can cost as
/// much as a write.
const BACKOFF_MICROS: [u64; 7] = [2, 4, 8, 16, 32, 64, 128];

/// An event loop, which must not wait for a lock.
pub(crate) struct EventThread {
    /// Woken when a lock that it could not get is free.
    pub(crate) waker: Waker,
    /// Whether other loops serve the same listener.
    pub(crate) has_siblings: bool,
}

/// The node's replicas that one batch uses, each with the batch's state for it. It keeps them alive while the batch
/// borrows them.
pub(crate) struct OwnReplicas<'a> {
    pub(super) requests: &'a Requests,
    pub(super) partition: Option<&'a Partition>,
    home: Usage,
    /// The data replicas by shard id, each looked up on first use.
    placed: Box<[OnceCell<Option<Placed>>]>,
}

type Placed = (Arc<Replica>, Usage);

/// A batch's state for one replica.
#[derive(Default)]
struct Usage {
    /// The output that the batch has left at this replica without a flush.
    unflushed: Cell<Option<Unflushed>>,
    /// The last write that has not been reported to the shard's route.
    written: Cell<Option<Written>>,
    /// Whether a task has gone through the route. Later tasks must follow it, so that they do not overtake it.
    is_routed: Cell<bool>,
    /// Whether the batch has already failed to get this lock. It then does not spin for it again.
    was_busy: Cell<bool>,
}

/// A replica that a batch uses directly.
#[derive(Clone, Copy)]
pub(crate) struct BatchReplica<'a> {
    pub(crate) replica: &'a Replica,
    usage: &'a Usage,
}

/// Why a batch wants a lock. Everything except a local read counts as a write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Read,
    Write,
}

/// A batch's lock, and what it has yet to flush.
pub(super) struct Locks<'a> {
    replicas: &'a OwnReplicas<'a>,
    thread: Option<&'a EventThread>,
    held: Option<(BatchReplica<'a>, ShardGuard<'a>)>,
    /// Whether the held lock has served a read.
    has_read: bool,
    /// When the first lock was taken since the last flush.
    since: Option<Time>,
    /// How often a lock was released.
    pub(super) unlocks: u64,
    /// The journal position that replies wait for.
    wait_position: Option<Position>,
}

impl<'a> OwnReplicas<'a> {
    pub(crate) fn new(requests: &'a Requests) -> Self {
        let partition = requests.router.partition();
        let placed = (0..partition.map_or(0, |it| it.layout.shards())).map(|_| OnceCell::new());
        Self { requests, partition, home: Usage::default(), placed: placed.collect() }
    }

    #[inline]
    pub(super) fn home(&self) -> BatchReplica<'_> {
        BatchReplica { replica: &self.requests.home, usage: &self.home }
    }

    /// Returns the replica of a data shard, unless tasks for it have to be routed.
    #[inline]
    pub(super) fn placed(&self, shard: ShardId) -> Option<BatchReplica<'_>> {
        let find = || Some((self.partition?.direct_replica(shard)?, Usage::default()));
        let (replica, usage) = self.placed[usize::from(shard.0)].get_or_init(find).as_ref()?;
        usage.is_routed.set(usage.is_routed.get() || !replica.serves_directly());
        (!usage.is_routed.get()).then_some(BatchReplica { replica, usage })
    }

    /// Remembers a task's write, to report it to the shard's route at the next flush. A write covers the earlier ones
    /// of its origin, so only an earlier write of another origin is reported at once.
    #[inline]
    pub(super) fn record_write(&self, own: BatchReplica<'_>, outcome: &Outcome) {
        if let Some((partition, new)) = self.partition.zip(outcome.written.last())
            && let Some(old) = own.usage.written.replace(Some(*new))
            && old.dot.origin != new.dot.origin
        {
            partition.wrote_directly(old);
        }
    }

    fn used(&self) -> impl Iterator<Item = BatchReplica<'_>> {
        let placed = self.placed.iter().filter_map(|it| it.get()?.as_ref());
        placed.map(|(replica, usage)| BatchReplica { replica, usage }).chain([self.home()])
    }
}

impl BatchReplica<'_> {
    /// Sends the batch's further tasks for this shard through its route.
    pub(super) fn route(self) {
        self.usage.is_routed.set(true);
    }
}

impl<'a> Locks<'a> {
    pub(super) fn new(replicas: &'a OwnReplicas<'a>, thread: Option<&'a EventThread>) -> Self {
        Self {
            replicas,
            thread,
            held: None,
            has_read: false,
            since: None,
            unlocks: 0,
            wait_position: None,
        }
    }

    #[inline]
    pub(super) fn has_siblings(&self) -> bool {
        self.thread.is_some_and(|it| it.has_siblings)
    }

    /// Whether the batch runs on a listener's only event loop, whose clients wait for each other anyway.
    #[inline]
    pub(super) fn is_only_loop(&self) -> bool {
        self.thread.is_some_and(|it| !it.has_siblings)
    }

    /// Locks a replica. Returns `None` if an event loop would have to wait; the loop is then woken when the lock is
    /// free. Unless the work `is_brief`, other batches' output is flushed first.
    #[inline]
    pub(super) fn lock(
        &mut self,
        own: BatchReplica<'a>,
        is_brief: bool,
    ) -> Option<&mut ShardGuard<'a>> {
        self.lock_as(self.thread, own, is_brief, Purpose::Write)
    }

    /// Like `lock`, for a read that may be slow. A writer that waited during the previous read goes first.
    pub(super) fn lock_to_read(&mut self, own: BatchReplica<'a>) -> Option<&mut ShardGuard<'a>> {
        let Replica { turns, host, .. } = own.replica;
        while !self.holds(own) {
            if !turns.is_for_writers(host) {
                self.lock_as(self.thread, own, true, Purpose::Read)?;
                // The lock may have been reserved for writers while this thread waited.
                if !turns.is_for_writers(host) {
                    break;
                }
            }
            self.unlock_unflushed();
            match self.thread {
                // Retry on the next tick instead of blocking: the writer may be a client of this loop, or be gone.
                Some(thread) => {
                    thread.waker.wake_by_ref();
                    std::thread::yield_now();
                    return None;
                }
                None => turns.await_writers(host),
            }
        }
        self.has_read = true;
        self.lock_as(self.thread, own, false, Purpose::Read)
    }

    #[inline]
    fn holds(&self, own: BatchReplica<'a>) -> bool {
        self.held.as_ref().is_some_and(|(held, _)| std::ptr::eq(held.replica, own.replica))
    }

    /// Takes the guard out, for the caller to unlock it. If the lock served a read, waiting writers go next.
    #[inline]
    fn take(&mut self) -> Option<(BatchReplica<'a>, ShardGuard<'a>)> {
        let (own, guard) = self.held.take()?;
        self.unlocks += 1;
        if std::mem::take(&mut self.has_read) {
            own.replica.turns.end_read(own.replica.host.now());
        }
        Some((own, guard))
    }

    /// Waits for the lock, even on an event loop.
    pub(super) fn wait_for(&mut self, own: BatchReplica<'a>) -> &mut ShardGuard<'a> {
        self.lock_as(None, own, false, Purpose::Write).expect("it has waited")
    }

    /// Takes the lock of `local` unless the batch holds it, and releases any other. Without a `thread` it waits.
    #[inline]
    fn lock_as(
        &mut self,
        thread: Option<&EventThread>,
        own: BatchReplica<'a>,
        is_brief: bool,
        purpose: Purpose,
    ) -> Option<&mut ShardGuard<'a>> {
        if !self.holds(own) {
            self.unlock_unflushed();
            let now = *self.since.get_or_insert_with(|| own.replica.host.now());
            let guard =
                own.replica.try_share(now).or_else(|| contend(thread, own, now, purpose))?;
            if purpose == Purpose::Write {
                own.replica.turns.begin_write();
            }
            self.held = Some((own, guard));
        }
        let (_, guard) = self.held.as_mut()?;
        if !is_brief {
            self.wait_position = self
                .wait_position
                .max(own.replica.flush_others(&mut guard.data, own.usage.unflushed.get()));
        }
        Some(guard)
    }

    /// Releases the lock to the other event loops, during work that does not need it. It does so only in eventual mode
    /// (`is_direct`), because otherwise the batch's tasks must stay in order in the log.
    #[inline]
    pub(super) fn yield_to_siblings(&mut self) {
        if self.has_siblings() && self.held.as_ref().is_some_and(|(_, guard)| guard.is_direct()) {
            self.unlock_unflushed();
        }
    }

    /// Unlocks, and leaves the flush for later.
    #[inline]
    fn unlock_unflushed(&mut self) {
        if let Some((BatchReplica { usage, .. }, guard)) = self.take() {
            usage.unflushed.set(guard.unlock_unflushed(usage.unflushed.get()));
        }
    }

    /// Returns how long the first unflushed change may have waited.
    pub(super) fn age(&self) -> Duration {
        self.since
            .map_or(Duration::ZERO, |since| self.replicas.requests.home.host.now().since(since))
    }

    /// Unlocks, and flushes all shards. Returns the journal position that the batch's replies wait for.
    pub(super) fn flush(&mut self) -> Option<Position> {
        if self.since.take().is_none() {
            return self.wait_position;
        }
        let batches_pushes = self.thread.is_some();
        if let Some((own, guard)) = self.take() {
            let has_unflushed = own.usage.unflushed.get().is_some();
            self.wait_position =
                self.wait_position.max(guard.finish_batch(batches_pushes, has_unflushed));
        }
        for BatchReplica { replica, usage } in self.replicas.used() {
            if let Some(output) = usage.unflushed.take() {
                self.wait_position =
                    self.wait_position.max(replica.ensure_flushed(output, batches_pushes));
            }
            if let Some((partition, written)) = self.replicas.partition.zip(usage.written.take()) {
                partition.wrote_directly(written);
            }
        }
        self.wait_position
    }
}

/// Acquires a contended lock. An event loop that fails gets `None`, and is woken when the lock is free.
#[cold]
fn contend<'a>(
    thread: Option<&EventThread>,
    own: BatchReplica<'a>,
    now: Time,
    purpose: Purpose,
) -> Option<ShardGuard<'a>> {
    // Only writers register with `Turns`.
    let turns = Some(&own.replica.turns).filter(|_| purpose == Purpose::Write);
    let Some(thread) = thread else { return Some(lock_with_backoff(own.replica, now, turns)) };
    let began = Instant::now();
    while thread.has_siblings && !own.usage.was_busy.get() && began.elapsed() < SPIN_TIME {
        (0..8).for_each(|_| std::hint::spin_loop());
        if let Some(guard) = own.replica.try_share(now) {
            return Some(guard);
        }
    }

    own.usage.was_busy.set(true);
    turns.inspect(|it| it.record_parked());
    own.replica.wake_when_unlocked(&thread.waker);
    // Try once more, since the lock may have been released before the waker was registered.
    own.replica.try_share(now)
}

/// Retries the lock after each pause of `BACKOFF_MICROS`, and then sleeps on it. A writer passes `turns`, to be counted
/// as waiting.
fn lock_with_backoff<'a>(replica: &'a Replica, now: Time, turns: Option<&Turns>) -> ShardGuard<'a> {
    let try_after = |pause| {
        let until = Instant::now() + Duration::from_micros(pause);
        while Instant::now() < until {
            std::hint::spin_loop();
        }
        replica.try_share(now)
    };
    BACKOFF_MICROS.into_iter().find_map(try_after).unwrap_or_else(|| match turns {
        Some(turns) => turns.while_blocked(|| replica.share()),
        None => replica.share(),
    })
}
