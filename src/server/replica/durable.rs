//! What a node makes durable, what waits for that, and what it refuses while it cannot.
//!
//! A shard's records go to the journal before anything else of its output is done. With
//! [`Durability::Always`] clients are answered when the journal has synced so far: the answer waits,
//! not the connection's reader, and also the answer to a request that had been held for a while. With
//! [`Durability::Interval`] nobody waits, unless the disk falls behind what clients send (`lag`).
//!
//! What peers have written is synced within the interval in any case. Messages do not wait: what a peer
//! gets to know of a write that is then lost here comes back from that peer, as the next incarnation of this
//! node is another origin.
//!
//! # When the journal takes nothing
//! Before the disk is full, only writes that add data are refused (`space`). On a full disk, and after a failed write or sync, clients' writes are refused with the reason;
//! reads and gossip go on, in memory. When there is room again a snapshot is written, and then writes
//! are taken again. A failed sync is never tried again: that lasts until a restart.
//!
//! # Snapshots
//! When the journal since the last snapshot is longer than the state (than half of it where nobody
//! writes), or has reached a bound, the state is streamed to a new one in slices, each copied under the
//! shard's lock for less than a millisecond, unless a single value is longer than a slice. What is there
//! of the log's own records is shared, not copied.
//!
//! # A substitute for an identity
//! A node whose identity was lost goes on under another, if it is told to salvage the directory: it shows
//! what the records say, doubts them, resyncs and votes as a new voter. The identity is written
//! once a snapshot has all that: a crash before leaves a directory that is refused as before.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_io::Timer;
use event_listener::Event;
use futures_lite::future;
use parking_lot::RwLock;

use self::compact::{SNAPSHOT_INTERVAL, snapshot};
use super::Replica;
use crate::lock::Mutex;
use crate::protocol::config::Durability;
use crate::protocol::id::ShardId;
use crate::protocol::model::share::Share;
use crate::protocol::record::PIECE_BYTES_MAX;
use crate::protocol::strong::is_consensus;
use crate::protocol::wire::message::Message;
use crate::server::host::identity::Unkept;
use crate::storage::{Journal, PAYLOAD_BYTES_MAX, PENDING_BYTES_CROWDED, Position, State, Stopped};

pub(crate) mod compact;
mod lag;
pub(crate) mod layout;
pub(crate) mod open;
mod replay;
mod space;
mod tag;
pub(crate) mod unsynced;

pub(crate) use open::rise;

const _: () = assert!(PIECE_BYTES_MAX <= PAYLOAD_BYTES_MAX, "the journal takes every piece");

/// What may wait for the disk under a memory limit. The minimum is a segment, as the next one may have to be made first.
const QUEUE_SHARE: Share = Share { divisor: 16, bytes_min: 8 << 20 };

/// The durable side of a node: one journal for all its replicas, so that one sync serves them all.
pub(crate) struct Durable {
    pub(crate) journal: Journal,
    pub(crate) durability: Durability,
    pub(crate) sync_interval: Duration,
    /// Who waits for which place in the journal; one entry per batch of a client's requests.
    waiting: Mutex<BTreeMap<Position, Vec<Waker>>>,
    /// Told by the syncing thread after every sync.
    synced: Event,
    /// The replicas that write to it; told by the syncing thread.
    replicas: Arc<Replicas>,
    pub(crate) recovered: Recovered,
    snapshotting: AtomicBool,
    sizes: space::Sizes,
    /// Why the last snapshot was given up, if it was.
    hindered: Mutex<Option<String>>,
    /// The identity in place of one that was lost, until the directory has it.
    unkept: Unkept,
    /// Who is told after every sync, and when the state changes.
    told: Mutex<Vec<Weak<Journaled>>>,
}

type Replicas = RwLock<BTreeMap<ShardId, Weak<Replica>>>;

/// The replicas that still exist.
fn alive(replicas: &Replicas) -> Vec<Arc<Replica>> {
    replicas.read().values().filter_map(Weak::upgrade).collect()
}

/// Told after every sync, and when the journal stops or goes on, for as long as it is kept.
pub struct Journaled(Box<dyn Fn() + Send + std::marker::Sync>);

impl fmt::Debug for Journaled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Journaled")
    }
}

/// What a start found.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Recovered {
    pub(crate) cells: usize,
    pub(crate) took: Duration,
}

impl Durable {
    /// Adds a replica to those that write to this journal.
    pub(crate) fn attach(&self, shard: ShardId, replica: Weak<Replica>) {
        self.replicas.write().insert(shard, replica);
    }

    /// Records that a data shard's replica is deleted. The next snapshot frees its space.
    pub(crate) fn detach(&self, shard: ShardId) {
        self.replicas.write().remove(&shard);
        self.journal.append(&tag::deletion(shard));
    }

    /// Waits until the journal is durable up to a place.
    ///
    /// Who waits is woken when its own place has come, and by a task on the executor: the syncing
    /// thread wakes one task per sync, whatever the number of clients.
    fn poll_synced(
        &self,
        position: Position,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Stopped>> {
        let is_synced = || match self.journal.durable() >= position {
            true => Some(Ok(())),
            false if self.is_open() => None,
            // It may have come so far before it stopped.
            false => self.journal.is_synced(position),
        };
        if let Some(result) = is_synced() {
            return Poll::Ready(result);
        }
        self.waiting.lock().entry(position).or_default().push(context.waker().clone());
        // Looked at again: what came in between has woken nobody.
        is_synced().map_or(Poll::Pending, Poll::Ready)
    }

    /// Ends the task that wakes clients, as there is no node any more.
    pub(crate) fn let_go(&self) {
        self.synced.notify(usize::MAX);
    }

    /// Wakes those who wait for what is durable now; all of them if nothing will be any more.
    fn wake(&self) {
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

    /// Whether clients' writes are taken.
    pub(crate) fn is_open(&self) -> bool {
        self.journal.is_open()
    }

    /// Tells all that wait that the journal can do something else now.
    fn changed(&self) {
        self.wake();
        self.tell();
        alive(&self.replicas).iter().for_each(|replica| replica.answer_durable());
    }

    /// The journal has been synced; called by its syncing thread.
    fn released(&self) {
        self.tell();
        // Looked at after the place was made known: who comes later sees it.
        if !self.waiting.lock().is_empty() {
            self.synced.notify(1);
        }
    }

    /// Why clients' writes are refused now.
    pub(crate) fn refusal(&self) -> Option<String> {
        match self.journal.state() {
            State::Open => None,
            State::Full { reason } => Some(format!(
                "no space in the data directory: {}, or delete keys at a peer that has space ({reason})",
                self.space_advice()
            )),
            State::CatchingUp => Some(match &*self.hindered.lock() {
                None => "the data directory is being brought up to date, try again soon".to_owned(),
                Some(why) if self.is_short() => format!(
                    "the data directory cannot be brought up to date: {} ({why})",
                    self.space_advice()
                ),
                Some(why) => format!("the data directory cannot be brought up to date: {why}"),
            }),
            State::Failed { reason } => {
                Some(format!("the data directory failed, restart the node: {reason}"))
            }
            State::Closed => Some("the node has been closed".to_owned()),
        }
    }

    /// Tells those who want to be told that the journal has changed.
    fn tell(&self) {
        self.told.lock().retain(|told| match told.upgrade() {
            Some(told) => {
                (told.0)();
                true
            }
            None => false,
        });
    }
}

impl Replica {
    /// Waits until all that was written so far is durable.
    pub(crate) async fn synced(&self) -> Result<(), Stopped> {
        let Some(durable) = &self.durable else { return Ok(()) };
        durable.journal.sync_now();
        durable.journal.synced(durable.journal.appended()).await
    }

    /// Waits until the journal is durable up to a position.
    pub(crate) async fn durable(&self, position: Position) -> Result<(), Stopped> {
        let Some(durable) = &self.durable else { return Ok(()) };
        future::poll_fn(|context| durable.poll_synced(position, context)).await
    }

    pub(crate) fn durable_position(&self) -> Position {
        self.durable.as_ref().map_or(Position(u64::MAX), |it| it.journal.durable())
    }

    pub(crate) fn is_durable(&self, position: Position) -> Option<Result<(), Stopped>> {
        let Some(durable) = &self.durable else { return Some(Ok(())) };
        durable.journal.is_synced(position)
    }

    pub(crate) fn when_journaled(
        &self,
        tell: impl Fn() + Send + std::marker::Sync + 'static,
    ) -> Arc<Journaled> {
        let told = Arc::new(Journaled(Box::new(tell)));
        if let Some(durable) = &self.durable {
            durable.told.lock().push(Arc::downgrade(&told));
        }
        told
    }

    /// Whether so much waits for the disk that writes which add data should wait as well.
    pub(crate) fn is_crowded(&self) -> bool {
        self.fills_queue(1)
    }

    /// Whether a peer's message is dropped because the disk is behind. Rounds and the log's repair bring it again.
    /// A voter that the majority needs never gets that far behind, because each slot waits for its sync.
    pub(super) fn sheds(&self, message: &Message) -> bool {
        let is_paced = matches!(message, Message::Delta { chunk, .. } if chunk.number > 0);
        message.brings_writes() && !is_paced && self.is_crowded()
            || is_consensus(message) && self.fills_queue(2)
    }

    /// Whether what waits for the disk fills its share so many `times`.
    fn fills_queue(&self, times: usize) -> bool {
        let bytes_max =
            || times * QUEUE_SHARE.of(self.host.memory.limit()).min(PENDING_BYTES_CROWDED);
        let is_crowded = |it: &Durable| it.journal.pending_bytes() >= bytes_max() && it.is_open();
        self.durable.as_deref().is_some_and(is_crowded)
    }

    pub(crate) async fn uncrowded(&self) {
        while self.is_crowded() && self.synced().await.is_ok() {}
    }

    /// Why clients' writes are refused now.
    pub(crate) fn refuses_writes(&self) -> Option<String> {
        self.host.stopping.refusal().or_else(|| self.durable.as_ref()?.refusal())
    }
}

/// Wakes the clients whose writes have become durable.
pub(crate) async fn keep_answering(weak: Weak<Replica>) {
    loop {
        let listener = {
            let replica = weak.upgrade();
            let Some(durable) = replica.as_ref().and_then(|replica| replica.durable.as_ref())
            else {
                return;
            };
            let listener = durable.synced.listen();
            durable.wake();
            listener
        };
        listener.await;
    }
}

/// Follows what the journal can do, and tells it.
pub(crate) async fn keep_state(weak: Weak<Replica>, journal: Journal) {
    let mut seen = journal.state();
    loop {
        let Some(replica) = weak.upgrade() else { return };
        if let Some(durable) = &replica.durable {
            durable.changed();
        }
        drop(replica);
        match &seen {
            State::Open => {}
            State::Closed => return,
            State::CatchingUp => {
                log::info!("the data directory is being brought up to date");
                while journal.state() == State::CatchingUp {
                    snapshot(&weak).await;
                    Timer::after(SNAPSHOT_INTERVAL).await;
                }
            }
            State::Full { reason } => log::error!(
                "writes are refused, reads and gossip continue: no space in the data directory: \
                 {reason}"
            ),
            State::Failed { reason } => log::error!(
                "writes are refused until a restart, reads and gossip continue: {reason}; repair \
                 the disk and restart"
            ),
        }
        let next = journal.state_changed(&seen).await;
        if next == State::Open && journal.shortfall() == 0 {
            log::info!("writes are accepted again");
        }
        seen = next;
    }
}
