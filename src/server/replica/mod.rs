//! A replica: one node's copy of one shard, with its lock, journal and timer. `list` has all replicas of a node.
//!
//! There are two kinds of replica. Every node has one *home* replica: the only shard, or in a partitioned cluster the
//! control shard. A partitioned node also has replicas of *data shards*, which the placement table assigns to nodes
//! (see the module `placed`).
//!
//! To *flush* a replica is to carry out its shard's output: append the records to the journal, send the messages and
//! deliver the replies.
//!
//! Start with `guard`, which has the rules of the lock, and then read `inbox` and `flush`.

pub(crate) mod advice;
pub(crate) mod convergence;
mod credits;
pub(crate) mod durable;
mod events;
pub(crate) mod eviction;
mod flush;
pub(crate) mod guard;
mod inbox;
pub(crate) mod list;
mod memory;
pub(crate) mod placed;
pub(crate) mod progress;
pub(crate) mod queries;
pub(crate) mod reads;
pub(crate) mod sharing;
mod timers;
pub(crate) mod turns;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use event_listener::Event as Signal;

use self::convergence::{Convergence, Sampler};
use self::durable::Durable;
use self::durable::unsynced::Unsynced;
use self::events::EventLog;
use self::inbox::Inbox;
use self::placed::DataShardState;
use self::sharing::Sharing;
use self::timers::Deadlines;
use super::host::pending::Mailboxes;
use super::host::{Host, wall};
use crate::lock::Mutex;
use crate::net;
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::lifecycle::budget::Usage;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::replica_state::ReplicaState;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::time::Time;
use crate::protocol::order::ExecutionSite;
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::recording::{Note, Timeline};
use crate::protocol::store::{Limit, Reader};
use crate::protocol::wire::boundary::{Input, Output, Reply};
use crate::protocol::wire::message::Envelope;
use crate::server::host::recorder::Recorder;
use crate::storage::Estimate;
use crate::task;

/// One node's copy of one shard, with everything that the server needs to run it.
pub(crate) struct Replica {
    pub(crate) id: ShardId,
    /// Reads the store without the shard's lock.
    pub(crate) reader: Reader,
    /// The node's journal; `None` without a data directory.
    pub(crate) durable: Option<Arc<Durable>>,
    /// The work, such as replies to clients, that waits until this replica's records are durable.
    unsynced: Unsynced,
    unconfirmed: durable::under_way::Unconfirmed,
    pub(crate) host: Arc<Host>,
    /// Delivers the shard's later replies to their callers. It is for requests other than tasks, such as an operator's.
    replies: Mailboxes<Reply>,
    /// Notified after each message of a peer, which may have brought writes.
    message_received: Signal,
    /// Whether it is a data shard of a partitioned cluster.
    pub(crate) is_data_shard: bool,
    /// The shard behind its lock. Access it through `lock` or `handle`, which follow the rules in `guard`.
    shard: Mutex<Guarded>,
    /// The inputs that have arrived while the shard was locked.
    inbox: Inbox,
    /// The credits that this replica delays while its disk is behind. A credit lets a delta's sender send the next
    /// chunk.
    credits: credits::DelayedCredits,
    /// Tracks the output that clients' commands have left for one common flush, and the Redis event loops that wait for
    /// the lock.
    sharing: Sharing,
    /// Decides whether a writer or a slow read gets the lock next.
    pub(crate) turns: turns::Turns,
    /// A copy of [`DataShardState::serves_directly`] as of the last flush, which can be read without the lock.
    serves_directly: AtomicBool,
    /// This replica's part of the node's memory usage; `None` in the control shard.
    published_usage: Option<Mutex<Usage>>,
    /// When the shard's timers are due.
    deadlines: Deadlines,
    /// Sends the batched pushes to fast links; see `flush`.
    input_stopped: Waker,
    /// Writes the log lines about this replica.
    event_log: EventLog,
    /// Samples how long this replica's writes take to reach the peers.
    convergence: Convergence,
    /// Records the dashboard's timeline.
    pub(crate) recorder: Recorder,
    /// The replica itself, for work on other threads.
    this: Weak<Self>,
}

/// The state behind a replica's lock: the shard, and the output that has accumulated since the last flush.
pub(crate) struct Guarded {
    pub(crate) shard: Shard,
    pub(crate) output: Output,
    /// The agent that executes routed requests and moves. Present only in a data shard of a partitioned cluster.
    pub(crate) data_shard: Option<DataShardState>,
    /// This replica's size on disk, as last added to the node's total.
    estimate: Estimate,
}

impl Guarded {
    pub(crate) fn new(shard: Shard, output: Output, data_shard: Option<DataShardState>) -> Self {
        Self { shard, output, data_shard, estimate: Estimate::default() }
    }
}

impl Replica {
    /// Wraps a shard that has just been started. Any output that `guarded` already contains is flushed with the first
    /// input.
    pub(crate) fn new(
        host: Arc<Host>,
        mut guarded: Guarded,
        durable: Option<Arc<Durable>>,
        sampler: &Sampler,
    ) -> Arc<Self> {
        let id = guarded.shard.config().shard;
        let is_data_shard = guarded.data_shard.is_some();
        let holds_user_keys = id != CONTROL;
        if holds_user_keys {
            // The overlay is the gossip topology that an experiment may prescribe. Losses are the writes that lose a
            // conflict.
            guarded.shard.use_overlay(host.overlay.clone());
            guarded.shard.enable_loss_records();
        }
        // Internal writes, such as the roster's, are pushed even if eager pushes are off.
        guarded.shard.always_push_internal_writes();
        guarded.shard.use_transfers(&host.transfers);
        guarded.estimate =
            durable.as_ref().map(|it| it.take_recovered_estimate(id)).unwrap_or_default();
        let convergence = Convergence::new(&host, sampler, holds_user_keys);
        let replica = Arc::new_cyclic(|this| Self {
            id,
            reader: guarded.shard.reader(),
            durable,
            unsynced: Unsynced::default(),
            unconfirmed: Default::default(),
            replies: Mailboxes::default(),
            is_data_shard,
            message_received: Signal::new(),
            host,
            inbox: Inbox::default(),
            credits: credits::DelayedCredits::default(),
            sharing: Sharing::default(),
            turns: turns::Turns::default(),
            serves_directly: AtomicBool::new(false),
            published_usage: holds_user_keys.then(Mutex::default),
            deadlines: Deadlines::new(),
            input_stopped: Arc::new(flush::InputStopped(this.clone())).into(),
            event_log: EventLog::new(id, is_data_shard),
            convergence,
            recorder: Recorder::default(),
            shard: Mutex::new(guarded),
            this: this.clone(),
        });
        if let Some(durable) = &replica.durable {
            durable.attach(replica.id, Arc::downgrade(&replica));
        }
        replica
    }

    /// Starts the journal's background tasks, which end with this replica. Call it only on the home replica, because
    /// all replicas of a node use one journal.
    pub(crate) fn start_journal(&self) {
        if let Some(durable) = &self.durable {
            let weak = || self.this.clone();
            // The tasks hold only weak handles, so the replica is dropped with the node's last handle even while they
            // wait.
            let journal = durable.journal.unguarded();
            task::spawn(durable::wake_synced_clients(weak()));
            task::spawn(durable::watch_for_stalls(weak(), journal.clone()));
            task::spawn(durable::watch_journal_state(weak(), journal));
            task::spawn(durable::compact::compact_periodically(weak()));
        }
    }

    /// Starts the timers, once the host has its links.
    pub(crate) fn start(&self) {
        // A first input makes the shard schedule its next wake-up.
        self.handle(Input::Wake(wall()));
        net::spawn(timers::run_timer(self.this.clone()));
        net::spawn(timers::run_transfers(self.this.clone()));
        task::spawn(timers::update_round_trips(self.this.clone()));
    }

    /// Stops the timer and sends the batched pushes, once the host is closed.
    pub(crate) fn stop(&self) {
        self.deadlines.interrupt_timer();
        self.flush_pushes();
    }

    /// Records a clean shutdown of this replica in the journal.
    pub(crate) fn record_shutdown(&self) {
        if self.durable.is_some() {
            self.lock_after_inbox().change(|shard, _, output| shard.end(output));
        }
    }

    /// Records a clean shutdown of this node, and closes its journal. Blocks.
    pub(crate) fn shut_down_journal(&self) {
        let Some(durable) = &self.durable else { return };
        self.record_shutdown();
        if !durable.is_open() {
            log::error!(
                "the data directory lacks some of this node's writes: they are recovered from \
                 peers that hold them"
            );
        }
        durable.close();
    }

    /// Unlocks the data directory after a failed start.
    pub(crate) fn unlock_directory(&self) {
        if let Some(durable) = &self.durable {
            durable.close();
        }
    }

    /// Handles a peer's message for this shard.
    pub(crate) fn receive(&self, peer: NodeId, envelope: Envelope) {
        self.handle(Input::Message(peer, envelope));
    }

    /// Returns the latest timeline entries after `cursor`, and keeps the recording on for a while longer.
    pub(crate) fn timeline(&self, cursor: Option<u64>, notes_max: usize) -> Timeline {
        let guard = self.lock();
        self.recorder.read(self.host.now(), guard.shard(), cursor, notes_max)
    }

    /// Adds a note to the node's trace, if it has one.
    pub(crate) fn record(&self, now: Time, note: impl Fn() -> Note) {
        self.host.tracer.record(now, |trace| trace.record(now, note));
    }

    pub(crate) fn peer_down(&self, peer: NodeId) {
        self.handle(Input::PeerDown(peer));
        self.convergence.peer_lost(peer);
    }

    /// Whether clients' writes are accepted.
    #[inline]
    pub(crate) fn takes_writes(&self) -> bool {
        self.durable.as_ref().is_none_or(|it| it.takes_writes()) && self.host.is_serving()
    }

    /// Returns the reason why clients' writes are refused, if they are. `write_refusal` supplies that reason, but may
    /// have none for a node that is being closed. This function adds one for that case, and is cheap while writes are
    /// accepted.
    #[inline]
    pub(crate) fn unwritable_reason(&self) -> Option<String> {
        if self.takes_writes() {
            return None;
        }
        let stopping = || (!self.host.is_serving()).then(|| "the node is stopping".to_owned());
        self.write_refusal().or_else(stopping)
    }

    /// Reads a key at one instant. It first tries without the lock, with a `Limit` on the work. It repeats the read
    /// under the lock if that limit is exceeded or the key was written meanwhile.
    #[inline]
    pub(crate) fn read<T>(&self, key: &[u8], read: impl Fn(&Reader, &Limit) -> T) -> T {
        let limit = Limit::new(true);
        let found = self.reader.snapshot(|| [key], |reader| read(reader, &limit));
        found.filter(|_| !limit.is_exceeded()).unwrap_or_else(|| {
            self.turns.await_writers(&self.host);
            let _guard = self.lock();
            let found = read(&self.reader, &Limit::new(false));
            self.turns.end_read(self.host.now());
            found
        })
    }

    /// Whether this node's clients may use a data shard's replica directly, without going through the shard's `Route`.
    #[inline]
    pub(crate) fn serves_directly(&self) -> bool {
        self.is_local() && self.serves_directly.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn state(&self) -> ReplicaState {
        self.reader.replica_state().get()
    }

    pub(crate) fn is_resyncing(&self) -> bool {
        self.state().is_resyncing
    }

    /// Whether the replica is in the service state `Local`, in which it answers requests by itself and at once. That is
    /// its normal state in eventual mode.
    #[inline]
    pub(crate) fn is_local(&self) -> bool {
        self.state().service == ServiceState::Local
    }

    /// Returns where this replica executes tasks now: locally, or through the log.
    #[inline]
    pub(crate) fn execution_target(&self) -> ExecutionSite {
        self.state().into()
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        if let Some(durable) = &self.durable {
            durable.stop_waking();
        }
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Whether the home replica holds keys or deletions. A control shard does once its cluster has formed.
pub(crate) fn has_data(home: &Shard) -> bool {
    home.store().keys_live() > 0 || home.store().tombstones() > 0
}
