//! A replica: one node's copy of one shard, with its lock, journal and timer. `list` has all replicas of a node.
//!
//! Every input enters the shard once, and its output is carried out before the lock is released. The
//! replica uses its host for the clock, for sending to peers and listeners, and to learn that the node
//! is stopping.

pub(crate) mod advice;
pub(crate) mod ask;
pub(crate) mod convergence;
pub(crate) mod durable;
pub(crate) mod entered;
pub(crate) mod eviction;
pub(crate) mod line;
pub(crate) mod list;
mod memory;
pub(crate) mod placed;
pub(crate) mod progress;
pub(crate) mod reads;
mod recorder;
mod tell;
mod timers;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use event_listener::Event as Signal;

use self::convergence::{Convergence, Sampler};
use self::durable::Durable;
use self::durable::unsynced::Unsynced;
use self::line::Line;
use self::placed::Placed;
use self::progress::SyncLog;
use self::recorder::Recorder;
use super::host::pending::Mailboxes;
use super::host::wakeup::{NEVER, Wakeup};
use super::host::{Host, wall};
use super::rpc::timeline::Timeline;
use crate::lock::Mutex;
use crate::net;
use crate::protocol::boundary::{Input, Output, Reply};
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::lifecycle::budget::Usage;
use crate::protocol::message::Envelope;
use crate::protocol::model::replica_state::ReplicaState;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::shard::Shard;
use crate::protocol::store::Reader;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::is_consensus;
use crate::protocol::time::Time;
use crate::storage::Position;
use crate::task;

/// How often a read is tried past the shard while writes of several cells are merged.
const READ_ATTEMPTS: usize = 8;

/// When pushes that wait are tried again if somebody is in the shard.
const SPEAK_PAUSE: Duration = Duration::from_millis(1);

/// The state that a node has for each shard that it holds.
pub(crate) struct Replica {
    pub(crate) id: ShardId,
    pub(crate) reader: Reader,
    pub(crate) durable: Option<Arc<Durable>>,
    unsynced: Unsynced,
    pub(crate) host: Arc<Host>,
    /// Who waits for the reply to a request that is no task.
    replies: Mailboxes<Reply>,
    /// Notified after each message of a peer, which may have brought writes.
    heard: Signal,
    /// Whether it is a data shard of a partitioned cluster.
    pub(crate) is_placed: bool,
    /// To be entered by [`Replica::inside`] or [`Replica::handle`].
    shard: Mutex<Slot>,
    line: Line,
    /// Its part of the node's memory budget; `None` in the control shard.
    account: Option<Mutex<Usage>>,
    /// When the shard wants to be woken, in nanoseconds of the host's clock.
    wake_at: AtomicU64,
    /// When its batched pushes are due.
    speaks_at: AtomicU64,
    wakeup: Wakeup,

    sync_log: SyncLog,
    /// The nodes that were logged as members. A member rewrites its entry whenever a detail changes.
    logged_members: Mutex<BTreeSet<NodeId>>,
    convergence: Convergence,
    recorder: Recorder,
    /// The replica itself, for work on other threads.
    this: Weak<Self>,
}

/// The shard and the output that its inputs share.
pub(crate) struct Slot {
    pub(crate) shard: Shard,
    pub(crate) output: Output,
    /// Present in a data shard of a partitioned cluster.
    pub(crate) placed: Option<Placed>,
}

impl Replica {
    /// Wraps a launched shard. The output in `slot` is carried out with the first input.
    pub(crate) fn new(
        host: Arc<Host>,
        mut slot: Slot,
        durable: Option<Arc<Durable>>,
        sampler: &Sampler,
    ) -> Arc<Self> {
        let has_data = slot.shard.config().shard != CONTROL;
        if has_data {
            slot.shard.use_overlay(host.overlay.clone());
            slot.shard.record_losses();
        }
        slot.shard.always_push_upkeep();
        slot.shard.use_transfers(&host.transfers);
        let convergence = Convergence::new(&host, sampler, has_data);
        let replica = Arc::new_cyclic(|this| Self {
            id: slot.shard.config().shard,
            reader: slot.shard.reader(),
            durable,
            unsynced: Unsynced::default(),
            replies: Mailboxes::default(),
            is_placed: slot.placed.is_some(),
            heard: Signal::new(),
            host,
            line: Line::default(),
            account: has_data.then(Mutex::default),
            wake_at: AtomicU64::new(NEVER),
            speaks_at: AtomicU64::new(NEVER),
            wakeup: Wakeup::new(),

            sync_log: SyncLog::default(),
            logged_members: Mutex::default(),
            convergence,
            recorder: Recorder::default(),
            shard: Mutex::new(slot),
            this: this.clone(),
        });
        if let Some(durable) = &replica.durable {
            durable.attach(replica.id, Arc::downgrade(&replica));
        }
        replica
    }

    /// Starts the tasks of the journal, which end with this replica. For the home replica only.
    pub(crate) fn start_journal(&self) {
        if let Some(durable) = &self.durable {
            let weak = || self.this.clone();
            // The replica is dropped with the node's last handle, whatever this task waits for.
            let journal = durable.journal.unguarded();
            task::spawn(durable::keep_answering(weak()));
            task::spawn(durable::keep_state(weak(), journal));
            task::spawn(durable::compact::keep_compact(weak()));
        }
    }

    /// Starts the timers, once the host has its links.
    pub(crate) fn start(&self) {
        // So that the shard says when it wants to be woken.
        self.handle(Input::Wake(wall()));
        net::spawn(timers::keep_time(self.this.clone()));
        net::spawn(timers::keep_transfers(self.this.clone()));
        task::spawn(timers::keep_round_trips(self.this.clone()));
    }

    /// Ends the timer and sends what is still batched, once the host is closed.
    pub(crate) fn stop(&self) {
        self.wakeup.interrupt();
        self.speak();
    }

    /// Records that this replica ends in order.
    pub(crate) fn record_end(&self) {
        if self.durable.is_some() {
            let mut slot = self.inside_after_all();
            let Slot { shard, output, .. } = &mut *slot;
            shard.end(output);
            self.carry_out(&mut slot, self.host.now());
        }
    }

    /// Records that this node ends in order, and closes its journal. Blocks.
    pub(crate) fn end(&self) {
        let Some(durable) = &self.durable else { return };
        self.record_end();
        if !durable.is_open() {
            log::error!(
                "the data directory lacks some of this node's writes: they are recovered from \
                 peers that hold them"
            );
        }
        durable.close();
    }

    /// Unlocks the data directory after a failed start.
    pub(crate) fn abandon(&self) {
        if let Some(durable) = &self.durable {
            durable.close();
        }
    }

    /// Takes in a peer's message for this shard.
    pub(crate) fn receive(&self, peer: NodeId, envelope: Envelope) {
        // Writes and slots would queue up behind a slow disk. Rounds and the log's own repair bring them later.
        // A voter that the majority needs never gets that far behind, because each slot waits for its sync.
        if envelope.message.brings_writes() && self.is_crowded()
            || is_consensus(&envelope.message) && self.fills_queue(2)
        {
            return self.host.sent.count_dropped();
        }
        if self.recorder.is_on() {
            self.recorder.received(self.host.now(), peer, &envelope.message);
        }
        self.handle(Input::Message(peer, envelope));
    }

    /// Keeps recording for a while, and returns the latest notes after `cursor`.
    pub(crate) fn timeline(&self, cursor: Option<u64>, notes_max: usize) -> Timeline {
        let entered = self.enter();
        self.recorder.read(self.host.now(), entered.shard(), cursor, notes_max)
    }

    pub(crate) fn peer_down(&self, peer: NodeId) {
        self.handle(Input::PeerDown(peer));
        self.convergence.peer_lost(peer);
    }

    /// Whether clients' writes are taken.
    #[inline]
    pub(crate) fn takes_writes(&self) -> bool {
        self.durable.as_ref().is_none_or(|it| it.is_open()) && self.host.is_serving()
    }

    /// Why they are not.
    #[inline]
    pub(crate) fn unwritable(&self) -> Option<String> {
        (!self.takes_writes())
            .then(|| self.refuses_writes().unwrap_or_else(|| "the node is stopping".to_owned()))
    }

    /// Reads at one instant: without the lock, or with it if writes of several cells keep coming in between.
    #[inline]
    pub(crate) fn read<T>(&self, mut read: impl FnMut(&Reader) -> T) -> T {
        for _ in 0..READ_ATTEMPTS {
            if let Some(found) = self.reader.undivided(&mut read) {
                return found;
            }
            // Whoever merges may need this processor.
            std::thread::yield_now();
        }
        let _inside = self.inside();
        read(&self.reader)
    }

    #[inline]
    pub(crate) fn state(&self) -> ReplicaState {
        self.reader.replica_state().get()
    }

    pub(crate) fn is_resyncing(&self) -> bool {
        self.state().is_resyncing
    }

    /// Whether it answers requests at once, by itself: in eventual mode, unless a switch is under way.
    #[inline]
    pub(crate) fn is_direct(&self) -> bool {
        self.state().service == ServiceState::Local
    }

    /// Sends the batched pushes if they are due; otherwise returns when they are.
    pub(crate) fn speak_if_due(&self) -> Option<Instant> {
        let speaks_at = self.speaks_at.load(Ordering::Acquire);
        if speaks_at == NEVER {
            return None;
        }
        if speaks_at > self.host.now().as_nanos() {
            return self.host.instant(speaks_at);
        }
        let Some(mut inside) = self.inside_if_free() else {
            // Whoever is in the shard sends them as well, if it has anything to be carried out.
            return Some(Instant::now() + SPEAK_PAUSE);
        };
        self.carry_out(&mut inside, self.host.now());
        None
    }

    /// Sends the pushes and decisions that wait for others now.
    pub(crate) fn speak(&self) {
        let (mut slot, now) = (self.inside(), self.host.now());
        let Slot { shard, output, .. } = &mut *slot;
        shard.feed(now, StrongInput::SendDecisions, output);
        self.carry_out(&mut slot, now);
    }

    /// Whether pushes wait for others.
    pub(crate) fn holds_back(&self) -> bool {
        self.speaks_at.load(Ordering::Acquire) != NEVER
    }

    /// Carries out what a shard has put into its output, in the order of its fields, and empties it.
    ///
    /// Answers the place in the journal that answers to clients wait for, if they do.
    pub(crate) fn carry_out(&self, slot: &mut Slot, now: Time) -> Option<Position> {
        let routed = self.finish(slot, now);
        self.publish_memory(slot);
        let Slot { shard, output, placed } = slot;

        let waits = self.append(&mut output.append);
        let is_unwritable = self.durable.as_ref().is_some_and(|it| !it.is_open());
        shard.feed(now, StrongInput::Unwritable(is_unwritable), output);
        if placed.is_none() {
            self.host.require_level(shard.wire_level());
            // Before a client or peer hears of the first write.
            if let Some(net) = self.host.net.get() {
                net.note_data(|| has_data(shard));
            }
        }
        if self.recorder.is_on() {
            // A stopped `dev` peer still runs, and its packets are dropped.
            let sends = if self.host.net().is_offline() { &[][..] } else { &output.send };
            self.recorder.handled(now, shard, sends);
        }
        output.send.drain(..).for_each(|send| self.host.send_aside(send));
        self.host.send_packets(shard.take_packets());
        self.advance_samples(shard);
        self.answer(waits, &mut output.reply, shard.answered());
        if let Some(placed) = placed {
            self.send_routed(placed, shard, waits, routed);
        }
        self.tell_all(shard, now, output.events.drain(..));
        if let Some(lost) = shard.take_losses() {
            self.host.record_losses(lost);
        }
        shard.take_notices().into_iter().for_each(|notice| self.log_notice(notice));
        let speaks_at = shard.speaks_at().map_or(NEVER, Time::as_nanos);
        self.speaks_at.store(speaks_at, Ordering::Release);
        let wake_at = output.wake.take().map_or(NEVER, Time::as_nanos);
        // No listener looks after the batched pushes of a data shard.
        let wake_at = if placed.is_some() { wake_at.min(speaks_at) } else { wake_at };
        self.wake_at.store(wake_at, Ordering::SeqCst);
        self.wakeup.request(wake_at);
        waits
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        if let Some(durable) = &self.durable {
            durable.let_go();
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
