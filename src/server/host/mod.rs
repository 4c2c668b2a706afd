//! The host: the state that exists once per node, however many shards the node holds.
//!
//! It owns the identity, the configuration, the memory budget, the clock, the links, failure detection, calls to other
//! servers, pub/sub listeners, the queues of watches, the conflict records and the counters. It holds no replica and
//! takes no shard's lock.

pub(crate) mod addresses;
pub(crate) mod calls;
pub(crate) mod change_queues;
mod conflicts;
pub(crate) mod counters;
pub(crate) mod detect;
pub(crate) mod identity;
mod in_flight;
pub(crate) mod listeners;
mod memory;
pub(super) mod offload;
pub(crate) mod pending;
pub(crate) mod recorder;
mod send;
pub(crate) mod stopping;
mod tracer;
pub(crate) mod wakeup;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use self::addresses::Addresses;
use self::calls::Calls;
use self::change_queues::ChangeQueues;
use self::conflicts::Conflicts;
use self::counters::{SentCounters, UndecodableFrames};
use self::detect::Detector;
use self::listeners::Listeners;
use self::memory::Memory;
use self::offload::Offload;
use self::pending::Pending;
use self::stopping::Stopping;
use self::wakeup::NEVER;
use super::config::NodeConfig;
use crate::lock::Mutex;
use crate::net::Net;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Moment;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::database::is_probe;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
use crate::protocol::transfer::Transfers;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::level::Levels;

/// Observes a node's data replicas for `compare`. Called with the shard locked.
pub(crate) trait Recording: Send + Sync {
    /// Receives each event of a shard.
    fn event(&self, now: Time, event: &Event);

    /// Receives a shard's version vector after each input.
    fn vector(&self, now: Time, shard: ShardId, vector: &VersionVector);
}

/// The state that all replicas of a node share.
pub(crate) struct Host {
    pub(crate) config: NodeConfig,
    pub(crate) id: NodeId,
    /// How the cluster is partitioned, if it is.
    pub(crate) layout: Option<Layout>,
    /// The gossip overlay, unless an attached comparison overrides it.
    pub(crate) overlay: Overlay,
    /// The wire levels that this node speaks.
    pub(crate) levels: Levels,
    /// The instant that the node's clock counts from.
    pub(crate) clock_zero: Instant,
    /// The links. Set once the socket is bound. Messages sent before that are dropped; gossip rounds repair that.
    pub(crate) net: OnceLock<Net>,
    pub(crate) detector: Detector,
    pub(crate) addresses: Addresses,
    /// The tasks that await their outcomes.
    pub(crate) pending: Pending,
    pub(crate) listeners: Listeners,
    pub(crate) change_queues: ChangeQueues,
    pub(crate) conflicts: Mutex<Conflicts>,
    pub(crate) memory: Memory,
    pub(crate) stopping: Stopping,
    pub(crate) sent: SentCounters,
    /// The large writes that are on their way to peers.
    pub(crate) in_flight: in_flight::InFlight,
    pub(crate) transfers: Transfers,
    pub(crate) tracer: recorder::Recorder,
    calls: Calls,
    /// Receives the events while `compare` measures.
    recorder: Mutex<Option<Arc<dyn Recording>>>,
    /// Whether `recorder` is set, so that the hot path needs no lock.
    is_recording: AtomicBool,
    undecodable_frames: UndecodableFrames,
    offload: Offload,
    closed: AtomicBool,
}

impl Host {
    /// Creates a host without links, whose clock counts from `clock_zero`.
    pub(crate) fn new(
        config: NodeConfig,
        layout: Option<Layout>,
        overlay: Overlay,
        levels: Levels,
        clock_zero: Instant,
    ) -> Result<Self, getrandom::Error> {
        let id = config.identity.node_id();
        let host = Self {
            config,
            id,
            layout,
            overlay,
            levels,
            clock_zero,
            net: OnceLock::new(),
            detector: Detector::new(id, time_since(clock_zero))?,
            addresses: Addresses::default(),
            transfers: Transfers::default(),
            calls: Calls::default(),
            listeners: Listeners::default(),
            change_queues: ChangeQueues::default(),
            conflicts: Mutex::default(),
            pending: Pending::default(),
            memory: Memory::default(),
            stopping: Stopping::default(),
            tracer: recorder::Recorder::default(),
            recorder: Mutex::default(),
            is_recording: AtomicBool::new(false),
            sent: SentCounters::default(),
            in_flight: in_flight::InFlight::default(),
            undecodable_frames: UndecodableFrames::default(),
            offload: Offload::default(),
            closed: AtomicBool::new(false),
        };
        host.limit_memory(host.config.memory_bytes_max);
        Ok(host)
    }

    /// Sets `--max-memory`. Each replica picks it up when it is next locked.
    pub(crate) fn limit_memory(&self, limit: Option<usize>) {
        self.memory.change(|budget| budget.limit = limit);
        self.transfers.limit_memory(limit);
    }

    /// Returns the links. Panics before the socket is bound, when only the node's start-up code runs.
    pub(crate) fn net(&self) -> &Net {
        self.net.get().expect("set before the node is handed out")
    }

    /// Returns how keys map to shards. An unpartitioned cluster has one shard.
    #[inline]
    pub(crate) fn effective_layout(&self) -> Layout {
        self.layout.unwrap_or(Layout::ONE)
    }

    /// Returns the node's clock as a duration, which can be sent to peers.
    pub(crate) fn uptime(&self) -> Duration {
        self.now().since(Time::START)
    }

    #[inline]
    pub(crate) fn now(&self) -> Time {
        time_since(self.clock_zero)
    }

    /// Converts `nanos` on the node's clock to an instant. Returns `None` for [`NEVER`].
    pub(crate) fn instant(&self, nanos: u64) -> Option<Instant> {
        self.clock_zero.checked_add(Duration::from_nanos(nanos)).filter(|_| nanos != NEVER)
    }

    /// Whether the node is in service: it is not closed, not leaving, and not stopping because another node has its
    /// identity. Otherwise it refuses clients' writes.
    #[inline]
    pub(crate) fn is_serving(&self) -> bool {
        !self.stopping.has_begun() && !self.is_closed()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Marks the node as closed and stops failure detection. Returns false if it was closed already.
    pub(crate) fn close(&self) -> bool {
        let was_open = !self.closed.swap(true, Ordering::AcqRel);
        self.detector.interrupt();
        was_open
    }

    /// Starts or stops passing events to a recorder of `compare`.
    pub(crate) fn record_with(&self, recorder: Option<Arc<dyn Recording>>) {
        self.is_recording.store(recorder.is_some(), Ordering::Relaxed);
        *self.recorder.lock() = recorder;
    }

    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.is_recording.load(Ordering::Relaxed)
    }

    /// Passes a replica's version vector to the recorder, if there is one.
    #[inline]
    pub(crate) fn observe_vector(&self, now: Time, shard: ShardId, vector: &VersionVector) {
        if self.is_recording() {
            self.recorder.lock().iter().for_each(|recorder| recorder.vector(now, shard, vector));
        }
    }

    /// Passes a replica's event to the recorder and to the configured observer. The observer does not see conflicts on
    /// the probe keys of `compare --attach`.
    pub(crate) fn observe(&self, now: Time, event: &Event) {
        if self.is_recording() {
            self.recorder.lock().iter().for_each(|recorder| recorder.event(now, event));
        }
        // `compare --attach` turns these events on for its own use. The observer gets them only if the node itself was
        // configured with `trace`.
        let is_trace = matches!(event, Event::Visible { .. } | Event::RoundOpened { .. });
        if let Some(observer) = &self.config.observer
            && (self.config.trace || !is_trace)
            && !matches!(event, Event::Conflict(conflict) if is_probe(&conflict.key))
        {
            observer(now, event);
        }
    }

    /// Counts a frame that cannot be used, and logs it at a limited rate.
    pub(crate) fn drop_frame(&self, peer: NodeId, why: impl std::fmt::Display) {
        if let Some(count) = self.undecodable_frames.count(self.now()) {
            log::warn!("dropped a frame from {peer:?} ({count} in total): {why}");
        }
    }

    /// Returns how many frames `drop_frame` has counted.
    pub(crate) fn frames_damaged(&self) -> u64 {
        self.undecodable_frames.frames()
    }
}

/// Returns the time on a clock that started at `clock_zero`.
fn time_since(clock_zero: Instant) -> Time {
    Time::from_nanos(u64::try_from(clock_zero.elapsed().as_nanos()).unwrap_or(NEVER))
}

/// Returns the wall-clock time against which TTLs are checked.
pub(crate) fn wall() -> WallTime {
    let since_unix_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since_unix_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// Returns the current time and a random seed, for a task.
pub(crate) fn moment() -> Moment {
    Moment { wall: wall(), seed: fastrand::u64(..) }
}
