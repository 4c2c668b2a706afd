//! A node's durability: its journal, the replies that wait for syncs, and refusing writes when the disk fails.
//!
//! A shard's records go to the journal before the rest of its output is processed. With [`Durability::Always`] a reply
//! waits until the journal has synced its write. That also applies to a request that is executed late, for example
//! after waiting for a mode switch. The connection keeps reading meanwhile. A write that changes nothing waits for the
//! clients' writes before it, on which its reply may rest. With `Durability::Interval` replies do not wait, unless the
//! disk falls behind the clients (`lag`). A reply whose sync fails or is overdue (`model::doubt`) is `UNKNOWN`.
//!
//! Peers' writes are synced at the regular interval. Pushes do not wait for a sync, so a peer may receive a write that
//! this node then loses in a crash. That is safe: this node restarts under a new origin, so it does not reuse the
//! write's dot, and gossip brings the write back.
//!
//! # When the journal is unwritable
//! While the state is too large for the disk, only writes that add data are refused (`space`). On a full disk, after
//! a failed write or sync, and while one hangs, all clients' writes are refused with the reason, before they are
//! applied. A full disk still allows deletes of keys (`full`). Reads and gossip continue in memory. When a snapshot fits
//! again, the node writes one and then accepts writes. A failed sync is never retried, so that refusal lasts until a
//! restart.
//!
//! # Snapshots
//! A snapshot is due when the journal has grown, since the last one, by more than the size of the data (half that on an
//! idle node). That threshold has a minimum and a maximum, and a shortage of disk space can make a snapshot due sooner
//! (`compact`). The data is streamed in slices. Each is copied under the shard's lock in less than a millisecond,
//! unless a single value is longer than a slice. The consensus records are reference-counted, and need no copy.
//!
//! # Replacing a lost identity
//! A node refuses to start on a data directory that has records but has lost its identity. With `--salvage` it
//! continues under a new identity: it loads its records, marks them as damaged, resyncs and votes as a new voter. The
//! new identity is saved only once a snapshot has recorded all that. After an earlier crash, the directory still has no
//! identity, and is refused as before.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_io::Timer;
use async_std::future::timeout;
use event_listener::Event;
use futures_lite::future;
use parking_lot::RwLock;

use super::Replica;
use crate::lock::Mutex;
use crate::net::tick;
use crate::protocol::model::config::Durability;
use crate::protocol::model::doubt::IN_DOUBT_TIMEOUT;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::share::Share;
use crate::protocol::strong::is_consensus;
use crate::protocol::wire::message::Message;
use crate::protocol::wire::record::PIECE_BYTES_MAX;
use crate::server::host::identity::UnsavedIdentity;
use crate::storage::{
    Estimate, Journal, PAYLOAD_BYTES_MAX, PENDING_BYTES_CROWDED, Position, Pressure, State, Stopped,
};

pub(crate) mod compact;
pub(super) mod full;
mod lag;
pub(crate) mod layout;
pub(crate) mod open;
mod replay;
mod space;
mod tag;
pub(super) mod under_way;
pub(crate) mod unsynced;

pub(crate) use open::recover_node;

const _: () = assert!(PIECE_BYTES_MAX <= PAYLOAD_BYTES_MAX, "the journal takes every piece");

/// The limit on the records that are queued for the disk, as a fraction of the memory limit. `PENDING_BYTES_CROWDED`
/// caps it. The minimum is one segment's worth, because records pile up while the journal creates its next segment.
const DISK_QUEUE_FRACTION: Share = Share { divisor: 16, bytes_min: 8 << 20 };

/// How often a write that waits for a snapshot checks whether it may go on.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A write or sync that has taken this long counts as an error of the disk, until it ends. That is sooner than a
/// forwarded write times out, so that its client's next one is refused here and goes to another replica.
const STALL_MAX: Duration = Duration::from_secs(4);

/// How often the disk is checked for a stall.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time that the syncing thread gets to finish after the whole process was paused.
const STALL_GRACE: Duration = Duration::from_millis(250);

/// The durable side of a node: one journal for all its replicas, so that one sync serves them all.
pub(crate) struct Durable {
    pub(crate) journal: Journal,
    pub(crate) durability: Durability,
    pub(crate) sync_interval: Duration,
    /// The wakers of the futures that wait for each journal position.
    waiting: Mutex<BTreeMap<Position, Vec<Waker>>>,
    /// Wakes the task `wake_synced_clients`.
    sync_completed: Event,
    /// The replicas that write to this journal. The sync thread notifies them.
    replicas: Arc<AttachedReplicas>,
    pub(crate) recovery_stats: RecoveryStats,
    /// Set while a snapshot is being written, and for good once the journal is closed.
    is_snapshotting: AtomicBool,
    /// The sizes of the recovered shards that have no replica yet.
    recovered_estimates: Mutex<BTreeMap<ShardId, Estimate>>,
    /// The length of `replicas`, for reading without a lock.
    replica_count: AtomicUsize,
    /// This node and its linked peers, all of whose clients may write. It is kept up to date only on a small disk.
    writer_count: AtomicUsize,
    /// The sum of the replicas' `Unconfirmed` bytes.
    unconfirmed_bytes: AtomicI64,
    /// Why the last snapshot failed, if it did.
    snapshot_error: Mutex<Option<String>>,
    /// The replacement for a lost identity, until it is saved.
    unsaved_identity: UnsavedIdentity,
    /// The callbacks to run after every sync, and when the journal's state changes.
    callbacks: Mutex<Vec<Weak<Journaled>>>,
}

type AttachedReplicas = RwLock<BTreeMap<ShardId, Weak<Replica>>>;

/// Returns the replicas that still exist.
fn live_replicas(replicas: &AttachedReplicas) -> Vec<Arc<Replica>> {
    replicas.read().values().filter_map(Weak::upgrade).collect()
}

/// A callback that runs after every sync, and when the journal stops or resumes, until this handle is dropped.
pub(crate) struct Journaled(Box<dyn Fn() + Send + std::marker::Sync>);

impl fmt::Debug for Journaled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Journaled")
    }
}

/// Statistics of the recovery at start-up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecoveryStats {
    pub(crate) cells: usize,
    pub(crate) took: Duration,
}

impl Durable {
    /// Adds a replica to those that write to this journal.
    pub(crate) fn attach(&self, shard: ShardId, replica: Weak<Replica>) {
        let mut replicas = self.replicas.write();
        replicas.insert(shard, replica);
        self.replica_count.store(replicas.len(), Ordering::Relaxed);
    }

    /// Records that a data shard's replica is deleted. The next snapshot frees its space.
    pub(crate) fn detach(&self, shard: ShardId) {
        if self.replicas.write().remove(&shard).is_some() {
            self.replica_count.fetch_sub(1, Ordering::Relaxed);
        }
        self.journal.append(&tag::deletion(shard));
    }

    /// Polls whether the journal is durable up to `position`.
    ///
    /// A waiter is woken only once its own position is durable. The sync thread does not wake waiters itself: it wakes
    /// the one task `wake_synced_clients`, however many clients wait, and that task wakes them.
    fn poll_synced(
        &self,
        position: Position,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Stopped>> {
        let sync_result = || {
            if self.journal.durable() >= position {
                Some(Ok(()))
            } else if self.is_open() {
                None
            } else {
                // The journal may have synced this position before it stopped.
                self.journal.is_synced(position)
            }
        };
        if let Some(result) = sync_result() {
            return Poll::Ready(result);
        }
        self.waiting.lock().entry(position).or_default().push(context.waker().clone());
        // Check again: a sync just before the waker was registered has not woken it.
        sync_result().map_or(Poll::Pending, Poll::Ready)
    }

    /// Wakes `wake_synced_clients`, so that it notices that the node is gone and ends.
    pub(crate) fn stop_waking(&self) {
        self.sync_completed.notify(usize::MAX);
    }

    /// Wakes the waiters whose positions are durable, or all waiters if the journal is not open.
    fn wake_waiters(&self) {
        let ready = {
            let mut waiting = self.waiting.lock();
            if self.is_open() {
                let rest = waiting.split_off(&Position(self.journal.durable().0 + 1));
                std::mem::replace(&mut *waiting, rest)
            } else {
                std::mem::take(&mut *waiting)
            }
        };
        ready.into_values().flatten().for_each(Waker::wake);
    }

    /// Whether the journal's records become durable with the next sync.
    pub(crate) fn is_open(&self) -> bool {
        self.journal.is_open()
    }

    /// Whether the disk hangs.
    #[inline]
    pub(super) fn is_stalled(&self) -> bool {
        self.journal.stall().is_declared()
    }

    /// Whether clients' writes are accepted. After a gap their replies wait for the snapshot, unless that has failed.
    #[inline]
    pub(super) fn takes_writes(&self) -> bool {
        match self.journal.state() {
            _ if self.is_stalled() => false,
            State::Open => true,
            State::CatchingUp => self.snapshot_error.lock().is_none(),
            _ => false,
        }
    }

    /// Notifies everything that waits for the journal that its state has changed, for example from open to full.
    fn on_state_change(&self) {
        self.wake_waiters();
        self.run_callbacks();
        live_replicas(&self.replicas).iter().for_each(|replica| replica.run_continuations());
    }

    /// Handles a completed sync. Called by the journal's sync thread.
    fn on_synced(&self) {
        self.run_callbacks();
        // The new position is already published, so a waiter that registers after this check sees it.
        if !self.waiting.lock().is_empty() {
            self.sync_completed.notify(1);
        }
    }

    /// Returns why the journal takes no writes of clients, if it does not. `deletes` returns the advice to delete
    /// keys, if that is possible.
    fn refusal(&self, deletes: impl FnOnce() -> Option<&'static str>) -> Option<String> {
        match self.journal.state() {
            State::Open | State::CatchingUp if self.is_stalled() => Some(format!(
                "the disk of {} has not finished a write for {} s; check the disk",
                self.journal.directory().path().display(),
                self.journal.stall().busy_since()?.elapsed().as_secs()
            )),
            State::Open => None,
            State::Full { reason } => Some(format!(
                "no space in the data directory: {} ({reason})",
                self.space_advice(deletes())
            )),
            // The journal lacks records, because it has discarded some or has salvaged a damaged file. It resumes once
            // a snapshot has been written.
            State::CatchingUp => self.snapshot_error.lock().as_ref().map(|why| {
                let cause = match self.journal.space().budget().lacking_bytes() {
                    0 => why.clone(),
                    _ => format!("{} ({why})", self.space_advice(None)),
                };
                format!("the data directory cannot be brought up to date: {cause}")
            }),
            State::Failed { reason } => {
                Some(format!("the data directory failed, restart the node: {reason}"))
            }
            State::Closed => Some("the node has been closed".to_owned()),
        }
    }

    /// Runs the registered callbacks, and removes those whose handles were dropped.
    fn run_callbacks(&self) {
        self.callbacks.lock().retain(|callback| match callback.upgrade() {
            Some(callback) => {
                (callback.0)();
                true
            }
            None => false,
        });
    }
}

impl Replica {
    /// Starts a sync, and waits until all that was written so far is durable.
    pub(crate) async fn sync_and_wait(&self) -> Result<(), Stopped> {
        let Some(durable) = &self.durable else { return Ok(()) };
        durable.journal.sync_now();
        durable.journal.synced(durable.journal.appended()).await
    }

    /// Waits for the sync of a client's write, if there is a `position`. Returns whether it came in time for the reply.
    pub(crate) async fn await_sync(&self, position: Option<Position>) -> bool {
        let Some((durable, position)) = self.durable.as_ref().zip(position) else { return true };
        let synced = future::poll_fn(|context| durable.poll_synced(position, context));
        matches!(timeout(IN_DOUBT_TIMEOUT, synced).await, Ok(Ok(())))
    }

    /// Returns the position up to which the journal is durable. Without a journal, every position counts as durable.
    pub(crate) fn durable_position(&self) -> Position {
        self.durable.as_ref().map_or(Position(u64::MAX), |it| it.journal.durable())
    }

    /// Returns `Ok` if `position` is durable, an error if the journal has stopped before that, and `None` while it is
    /// pending.
    pub(crate) fn is_durable(&self, position: Position) -> Option<Result<(), Stopped>> {
        let Some(durable) = &self.durable else { return Some(Ok(())) };
        durable.journal.is_synced(position)
    }

    /// Registers a callback to run after every sync and when the journal stops or resumes, until the returned handle is
    /// dropped.
    pub(crate) fn when_journaled(
        &self,
        callback: impl Fn() + Send + std::marker::Sync + 'static,
    ) -> Arc<Journaled> {
        let handle = Arc::new(Journaled(Box::new(callback)));
        if let Some(durable) = &self.durable {
            durable.callbacks.lock().push(Arc::downgrade(&handle));
        }
        handle
    }

    /// Returns which of the clients' writes must wait: for the disk, for a probe of it, or for the writes under way.
    pub(crate) fn client_pressure(&self) -> Pressure {
        let awaits_probe =
            self.durable.as_ref().is_some_and(|it| it.journal.space().awaits_probe());
        let must_wait = awaits_probe || self.is_share_used();
        self.disk_pressure().max(if must_wait { Pressure::Growth } else { Pressure::None })
    }

    /// Returns which writes must wait, because the disk's queue is long or a snapshot has to make room.
    fn disk_pressure(&self) -> Pressure {
        let of_queue = if self.is_queue_over(1) { Pressure::Growth } else { Pressure::None };
        of_queue.max(self.space_pressure())
    }

    /// Whether writes that add data must wait for the disk.
    pub(crate) fn is_disk_behind(&self) -> bool {
        self.disk_pressure() >= Pressure::Growth
    }

    fn space_pressure(&self) -> Pressure {
        self.durable.as_ref().map_or(Pressure::None, |it| it.journal.space().pressure())
    }

    /// Whether a peer's message must be dropped because the disk is behind. Gossip rounds and the log's repair bring
    /// its contents again.
    ///
    /// Messages with writes are dropped while clients' writes would wait. A delta's chunks after the first are
    /// exempt, because flow control slows their sender instead (`credits.rs`).
    ///
    /// Consensus messages are dropped only at twice the queue's limit. That does not stall the log: if a majority needs
    /// this voter, each slot waits for this voter's sync, so its queue never gets that long. They are also dropped once
    /// they have used up their share of the journal, until the running snapshot ends.
    pub(super) fn should_drop(&self, message: &Message) -> bool {
        let is_later_chunk = matches!(message, Message::Delta { chunk, .. } if chunk.number > 0);
        message.brings_writes() && !is_later_chunk && self.is_disk_behind()
            || is_consensus(message)
                && (self.is_queue_over(2) || self.space_pressure() == Pressure::All)
    }

    /// Whether the journal accepts writes, and the disk's queue has reached `factor` times its limit.
    fn is_queue_over(&self, factor: usize) -> bool {
        let bytes_max =
            || factor * DISK_QUEUE_FRACTION.of(self.host.memory.limit()).min(PENDING_BYTES_CROWDED);
        let is_over =
            |durable: &Durable| durable.journal.pending_bytes() >= bytes_max() && durable.is_open();
        self.durable.as_deref().is_some_and(is_over)
    }

    /// Waits until writes that add data may go on, or the journal has stopped.
    pub(crate) async fn wait_for_disk(&self) {
        self.wait_while(Self::disk_pressure, Pressure::Growth).await;
    }

    /// Waits while the result of `measure` is at least `pressure`.
    pub(crate) async fn wait_while(&self, measure: fn(&Self) -> Pressure, pressure: Pressure) {
        while measure(self) >= pressure {
            if self.space_pressure() >= pressure || !self.is_queue_over(1) {
                Timer::after(SNAPSHOT_POLL_INTERVAL).await;
            } else if self.sync_and_wait().await.is_err() {
                return;
            }
        }
    }

    /// Returns why no write of a client succeeds, if none does.
    pub(crate) fn write_refusal(&self) -> Option<String> {
        let has_peers = || self.host.net.get().is_some_and(|net| !net.peers().is_empty());
        let deletes = || match self.is_local() {
            true => Some("delete keys"),
            false => has_peers().then_some("delete keys at a peer that has space"),
        };
        self.host.stopping.refusal().or_else(|| self.durable.as_ref()?.refusal(deletes))
    }
}

/// A task that wakes the clients whose writes have become durable, after each sync.
pub(crate) async fn wake_synced_clients(weak: Weak<Replica>) {
    loop {
        let listener = {
            let replica = weak.upgrade();
            let Some(durable) = replica.as_ref().and_then(|replica| replica.durable.as_ref())
            else {
                return;
            };
            let listener = durable.sync_completed.listen();
            durable.wake_waiters();
            listener
        };
        listener.await;
    }
}

/// A task that declares a stall once a write or sync has taken `STALL_MAX`.
pub(crate) async fn watch_for_stalls(weak: Weak<Replica>, journal: Journal) {
    while weak.strong_count() > 0 && journal.state() != State::Closed {
        tick(STALL_CHECK_INTERVAL).await;
        if let Some(since) = journal.stall().busy_since().filter(|it| it.elapsed() >= STALL_MAX / 2)
        {
            Timer::after(STALL_MAX.saturating_sub(since.elapsed()).max(STALL_GRACE)).await;
            journal.stall().declare(since);
        }
    }
}

/// Watches the journal's state. On each change it notifies waiters and logs the change.
pub(crate) async fn watch_journal_state(weak: Weak<Replica>, journal: Journal) {
    let mut state = journal.state();
    loop {
        let Some(replica) = weak.upgrade() else { return };
        if let Some(durable) = &replica.durable {
            durable.on_state_change();
        }
        drop(replica);
        match &state {
            State::Open => {}
            State::Closed => return,
            State::CatchingUp => log::info!("the data directory is being brought up to date"),
            State::Full { reason } => log::error!(
                "writes are refused, reads and gossip continue: no space in the data directory: \
                 {reason}"
            ),
            State::Failed { reason } => log::error!(
                "writes are refused until a restart, reads and gossip continue: {reason}; repair \
                 the disk and restart"
            ),
        }
        let next = journal.state_changed(&state).await;
        if next == State::Open && !journal.space().is_short() {
            log::info!("writes are accepted again");
        }
        state = next;
    }
}
