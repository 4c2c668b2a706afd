//! A link: one connection to one peer, its queues, and the tasks that write and read it.
//!
//! Each link has one *push* stream in each direction, for live writes, which lives as long as the link. Each *exchange*
//! (a sequence of related frames) has its own stream per direction, so that a bulk transfer never blocks a pushed
//! write. A sender only puts a frame into a bounded queue and never waits. One *writer* task per stream writes the
//! queued frames in batches. The task that reads a stream passes each frame directly to the *handler*, the callback of
//! the layers above.
//!
//! A link is *direct*, or *relayed* through other members (`relay.rs`). Beside QUIC, the two nodes also exchange
//! authenticated UDP packets, called the link's *sideband* (`sideband.rs`). It carries the packets that one node relays
//! for others, and echo requests that test a path.
//!
//! Invariants:
//! - For each link the handler receives `Up` once, then frames, then `Down` once, in this order and never concurrently
//!   ([`LinkPhase`]).
//! - A full queue refuses the newest frame. A slow peer blocks only its own writer tasks.
//! - A QUIC datagram of one byte never reaches the handler. It either only makes the peer acknowledge it, to revive a
//!   silent link (`outage.rs`), or announces the latency that an injected fault adds (`announcement.rs`). A longer
//!   datagram is a frame, or a count of packets by which the two ends measure loss (`loss.rs`).
//! - A peer's input is bounded before it is buffered: each frame by its size limit, and all incomplete frames together
//!   by [`Limits::receive_bytes_max`](super::Limits).

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future;
use quinn::{Connection, ReadError, RecvStream, SendStream};

use super::announcement::{ANNOUNCEMENT_INTERVAL, AnnouncedDelays};
use super::congestion::CongestionMonitor;
use super::driver::{self, Alarm, Portable};
use super::fallback::Fallback;
use super::frame::{self, Frame, FrameReader, STREAM_EXCHANGE, STREAM_PUSH};
use super::hello::{CloseCode, CloseReason, ConnectionEnd, PeerHello, RunInfo};
use super::loss::{PacketCount, Suspects};
use super::outage::Outage;
use super::paths::PathCost;
use super::probes::Probes;
use super::sideband::{Addresses, Keys, Packet};
use super::socket::Socket;
use super::tuning::{EXCHANGES_MAX, LONG_LIVED_EXCHANGE_COUNT};
use super::tunnels::RelayRoute;
use super::{Handler, Lane, Net, NetEvent, PeerInfo, Sent, URGENT_EXCHANGE};
use crate::lock::Mutex;
use crate::protocol::model::estimate::Reading;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::framing::{PIECE_EXCHANGE, RELAY_EXCHANGE, TALK_EXCHANGE};

/// The most writer tasks of a link's exchanges, whether they are writing or still wait for a stream. It is a few times
/// what a healthy peer needs, and is reached if a peer never reads.
const WRITERS_MAX: usize = 4 * EXCHANGES_MAX;

/// The size limit of one batch of frames. A larger batch gains nothing, and only delays its first frame.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// How many chunks are read from a stream at a time.
const CHUNKS_PER_READ: usize = 32;
/// After reading this much without a pause, a reader lets other tasks run.
const READ_BYTES_PER_YIELD: usize = 1 << 20;
/// An exchange that sends nothing for this long counts as abandoned, and its stream is finished.
const EXCHANGE_IDLE_MAX: Duration = Duration::from_secs(30);
/// The shortest datagram that is a frame.
const DATAGRAM_BYTES_MIN: usize = 2;
/// The size of the header of an exchange's stream: the stream's type and the exchange's id.
const EXCHANGE_HEADER_BYTES: usize = 1 + size_of::<u64>();
/// Live writes have priority over ordinary exchanges, which have QUIC's default priority of 0.
const PUSH_PRIORITY: i32 = 1;
/// The frames that a client's write waits for have the highest priority.
const URGENT_PRIORITY: i32 = 2;
/// Pub/sub messages (`Lane::Talk`) have the lowest priority.
const TALK_PRIORITY: i32 = -1;
/// The queue capacity of the relay exchange: 80 ms at 50 Mbit/s. A full queue drops packets, which the relayed QUIC
/// connections take as congestion, and slow down.
const RELAY_QUEUE_BYTES_MAX: usize = 512 << 10;

/// The exchanges whose streams open with the link and never time out. Opening one later could have to wait until bulk
/// transfers have ended, since QUIC limits the number of open streams.
const LONG_LIVED_EXCHANGES: [u64; LONG_LIVED_EXCHANGE_COUNT] =
    [URGENT_EXCHANGE, RELAY_EXCHANGE, PIECE_EXCHANGE];

/// One connection to one peer.
pub(super) struct Link {
    pub(super) peer: NodeId,
    pub(super) name: String,
    /// The peer's run id, which changes when it restarts.
    pub(super) run_id: u64,
    /// The wire level agreed in the handshake.
    pub(super) level: u8,
    /// When the link came up.
    pub(super) up_since: Instant,
    peer_uptime_at_handshake: Duration,
    pub(super) connection: Connection,
    /// The peer's own address, even if the link is relayed.
    pub(super) address: SocketAddr,
    /// The route through a relay; `None` for a direct link.
    pub(super) route: Option<RelayRoute>,
    /// The connection's remote and local address, as the socket reports them. Sideband packets use the same two.
    pub(super) sideband_addresses: Addresses,
    /// The keys that authenticate sideband packets; `None` if TLS could not derive them.
    sideband_keys: Option<Keys>,
    /// The echo requests that were sent in the sideband and await their reply.
    pub(super) pending_probes: Probes,
    /// Whether the network blocks the sideband, so that relayed packets must use the relay exchange instead.
    pub(super) sideband_fallback: Fallback,
    socket: Weak<Socket>,
    handler: Handler,
    phase: Mutex<LinkPhase>,
    push_queue: Queue,
    /// The queues of the open exchanges, by exchange id.
    exchange_queues: Mutex<HashMap<u64, Arc<Queue>>>,
    /// Bytes in all exchange queues together.
    exchange_queue_bytes: AtomicUsize,
    /// Bytes of incomplete frames on all streams together.
    partial_frame_bytes: AtomicUsize,
    /// The reason that this node gave, if it closed the link.
    local_close_reason: OnceLock<String>,
    frames_sent: AtomicU64,
    /// The number of running exchange writers, including those of single-frame exchanges.
    writer_count: AtomicUsize,
    frames_received: AtomicU64,
    /// When something was last read from the peer, in nanoseconds since the link came up.
    last_received_nanos: AtomicU64,
    /// Detects that the link has stalled: the peer has not responded for more than a second plus two round trips.
    pub(super) outage: Outage,
    /// The delays that injected faults at either end add to the round trip.
    pub(super) fault_delays: AnnouncedDelays,
    /// The measurements of the connection's congestion controller.
    congestion_monitor: Arc<CongestionMonitor>,
    /// The connection's counters at the last `take_reading`: packets sent, packets lost, bytes sent, bytes received.
    last_counters: Mutex<[u64; 4]>,
    /// The packets that QUIC has declared lost, but that may only have been reordered.
    suspect_packets: Mutex<Suspects>,
    /// The server's estimate of the link's round trip, once the server has supplied one.
    pub(super) round_trip_estimate: Mutex<Option<Duration>>,
}

/// The link's state as reported to the handler. Its mutex is held during handler calls, which serializes them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LinkPhase {
    New,
    Up,
    Down,
}

/// How reading a stream ended, if there was no protocol error.
enum ReadEnd {
    /// The peer finished the stream.
    Finished,
    /// The link closed, or the peer reset the stream.
    Interrupted,
}

/// The frames waiting to be written to one stream, and the waker of its writer task.
#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// Whether the queue is closed to new frames. The stream is finished once the queue has drained.
    is_closed: bool,
    writer_waker: Option<Waker>,
}

impl Queue {
    fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Queues a frame, and returns whether it did. Refuses the frame if the queue is closed or would exceed
    /// `bytes_max`, except that an empty queue takes a frame of any size. An exchange's last frame closes the queue.
    fn try_push(&self, frame: Frame, bytes_max: usize) -> bool {
        let mut state = self.state.lock();
        let bytes_after = state.bytes + frame.bytes.len();
        if state.is_closed || (bytes_after > bytes_max && state.bytes > 0) {
            return false;
        }
        state.bytes = bytes_after;
        state.is_closed = frame.is_last;
        state.frames.push_back(frame);
        let writer_waker = state.writer_waker.take();
        drop(state);
        if let Some(writer) = writer_waker {
            writer.wake();
        }
        true
    }

    /// Closes the queue to new frames.
    fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let writer_waker = state.writer_waker.take();
        drop(state);
        if let Some(writer) = writer_waker {
            writer.wake();
        }
    }

    /// Waits for frames, moves a batch of them to `batch`, and returns their size in bytes. Leaves `batch` empty if the
    /// queue is closed and drained.
    async fn take_batch(&self, batch: &mut Vec<Frame>) -> usize {
        poll_fn(|cx| {
            let mut state = self.state.lock();
            if state.frames.is_empty() && !state.is_closed {
                state.writer_waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
            let mut batch_bytes = 0;
            while batch_bytes < BATCH_BYTES_MAX {
                let Some(frame) = state.frames.pop_front() else { break };
                batch_bytes += frame.bytes.len();
                batch.push(frame);
            }
            state.bytes -= batch_bytes;
            Poll::Ready(batch_bytes)
        })
        .await
    }
}

impl Link {
    /// Creates a link over `connection`, after the peer's hello was accepted. The handler is not notified until
    /// `start`.
    pub(super) fn new(
        net: &Net,
        handler: Handler,
        connection: Connection,
        peer: NodeId,
        peer_hello: &PeerHello,
    ) -> Arc<Self> {
        let RunInfo { uptime, run_id } = peer_hello.hello.run_info();
        Arc::new(Self {
            peer,
            name: peer_hello.hello.name.clone(),
            run_id,
            level: peer_hello.level,
            up_since: net.now(),
            peer_uptime_at_handshake: uptime,
            address: net.peer_address_behind(connection.remote_address()),
            route: net.inner.tunnels.route(connection.remote_address()),
            sideband_addresses: Addresses {
                remote: connection.remote_address(),
                local: connection.local_ip(),
            },
            sideband_keys: Keys::derive(&connection, net.node_id(), peer),
            pending_probes: Probes::new(net.node_id()),
            sideband_fallback: Fallback::default(),
            socket: net.inner.socket.clone(),
            outage: Outage::default(),
            fault_delays: AnnouncedDelays::default(),
            congestion_monitor: CongestionMonitor::of(&connection),
            last_counters: Mutex::default(),
            suspect_packets: Mutex::default(),
            round_trip_estimate: Mutex::default(),
            connection,
            handler,
            phase: Mutex::new(LinkPhase::New),
            push_queue: Queue::default(),
            exchange_queues: Mutex::new(HashMap::new()),
            exchange_queue_bytes: AtomicUsize::new(0),
            partial_frame_bytes: AtomicUsize::new(0),
            local_close_reason: OnceLock::new(),
            frames_sent: AtomicU64::new(0),
            writer_count: AtomicUsize::new(0),
            frames_received: AtomicU64::new(0),
            last_received_nanos: AtomicU64::new(0),
        })
    }

    /// Returns the number of direct links on the path to the peer.
    pub(super) fn hop_count(&self) -> u8 {
        self.route.as_ref().map_or(1, |route| route.to.hops)
    }

    /// Returns the first relay on the path, or `None` if the link is direct.
    pub(super) fn first_relay(&self) -> Option<NodeId> {
        self.route.as_ref().map(|route| route.relay)
    }

    /// Returns the hops and the round trip by which this link is compared with other paths to the peer.
    pub(super) fn path_cost(&self) -> PathCost {
        let estimate = *self.round_trip_estimate.lock();
        // Until there is an estimate, use QUIC's minimum round trip, which the handshake has measured.
        PathCost {
            hops: self.hop_count(),
            round_trip: estimate.unwrap_or_else(|| self.connection.min_rtt()),
        }
    }

    /// Sends a sideband packet to one of the peer's addresses. Does nothing if the link has no sideband.
    pub(super) fn send_sideband(&self, to: Addresses, packet: Packet<'_>) {
        if let (Some(keys), Some(socket)) = (&self.sideband_keys, self.socket.upgrade()) {
            socket.send_sideband(to, &keys.seal(packet));
        }
    }

    /// Sends a sideband packet to the peer through a relay.
    pub(super) fn send_sideband_via(&self, route: &RelayRoute, packet: Packet<'_>) {
        if let (Some(keys), Some(carrier)) = (&self.sideband_keys, route.carrier.upgrade()) {
            carrier.carry(self.peer, &keys.seal(packet));
        }
    }

    /// Whether a sideband packet has the peer's authentication tag.
    pub(super) fn verify_sideband(&self, bytes: &[u8]) -> bool {
        self.sideband_keys.as_ref().is_some_and(|keys| keys.verify(bytes))
    }

    /// Returns the round trip for this layer's timeouts: the larger of QUIC's estimate and the delay announced for
    /// faults.
    pub(super) fn round_trip(&self) -> Duration {
        self.connection.rtt().max(self.fault_delays.delay(Instant::now()))
    }

    /// Returns the traffic, loss and round-trip measurements since the last call.
    ///
    /// QUIC also declares a packet lost if it was merely reordered. Such packets are therefore
    /// reported only as `suspect_packets`, and the peer is asked how many are really missing (`loss.rs`). A later call
    /// reports its answer as `confirmed_lost_share`, the fraction of the suspects that was lost.
    pub(super) fn take_reading(&self) -> Reading {
        let stats = self.connection.stats();
        let counters = [
            stats.path.sent_packets,
            stats.path.lost_packets,
            stats.udp_tx.bytes,
            stats.udp_rx.bytes,
        ];
        let before = std::mem::replace(&mut *self.last_counters.lock(), counters);
        let [sent_packets, lost_packets, sent_bytes, received_bytes] =
            [0, 1, 2, 3].map(|index| counters[index].saturating_sub(before[index]));
        let min_round_trip = self.congestion_monitor.take_min_round_trip();
        let reading = Reading {
            sample: min_round_trip,
            sent_packets,
            sent_bytes,
            received_bytes,
            ..Reading::default()
        };
        let mut suspects = self.suspect_packets.lock();
        let confirmed_lost_share = suspects.resolve();
        suspects.add(lost_packets);
        if !suspects.is_empty() {
            // Tell the peer how many packets it should have received. Leave out the lost packets of QUIC's MTU
            // discovery, which occur on a healthy link too.
            let sent = stats.udp_tx.datagrams.saturating_sub(stats.path.lost_plpmtud_probes);
            self.send_datagram(PacketCount::Sent(sent.cast_signed()).encode());
        }
        Reading { suspect_packets: lost_packets, confirmed_lost_share, ..reading }
    }

    /// Answers the peer's query about missing packets, or records its answer to ours.
    fn on_packet_count(&self, count: PacketCount) {
        match count {
            PacketCount::Sent(sent) => {
                let missing =
                    sent.saturating_sub_unsigned(self.connection.stats().udp_rx.datagrams);
                self.send_datagram(PacketCount::Missing(missing).encode());
            }
            PacketCount::Missing(missing) => self.suspect_packets.lock().on_answer(missing),
        }
    }

    /// Returns the peer's current uptime and its run id.
    pub(super) fn run_info(&self) -> RunInfo {
        RunInfo {
            uptime: self.peer_uptime_at_handshake.saturating_add(self.up_since.elapsed()),
            run_id: self.run_id,
        }
    }

    /// Emits `Up` and spawns the link's tasks. `to_peer` and `from_peer` are the push streams, on which the hellos
    /// (handshake messages) were exchanged. `hello_extra` is the data that the peer's upper layers put into its hello.
    pub(super) fn start(
        self: &Arc<Self>,
        net: &Net,
        hello_extra: Bytes,
        to_peer: SendStream,
        mut from_peer: RecvStream,
        mut reader: FrameReader,
    ) {
        {
            let mut phase = self.phase.lock();
            if *phase != LinkPhase::New {
                return;
            }
            *phase = LinkPhase::Up;
            for id in LONG_LIVED_EXCHANGES {
                let mut exchanges = self.exchange_queues.lock();
                exchanges.entry(id).or_insert_with(|| self.start_writer(id, Queue::default()));
            }
            let via = if self.route.is_some() { ", through another member" } else { "" };
            log::info!("link up: {} at {}, {:?}{via}", self.name, self.address, self.peer);
            let event = NetEvent::Up {
                peer: self.peer,
                name: self.name.clone(),
                address: self.address,
                round_trip: self.connection.min_rtt(),
                hello: hello_extra,
            };
            (self.handler)(net, event);
        }
        if let Err(error) = to_peer.set_priority(PUSH_PRIORITY) {
            log::debug!("no priority for pushes to {}: {error}", self.name);
        }
        reader.set_frame_bytes_max(net.limits().push_frame_bytes_max);
        let (link, task_net) = (Arc::clone(self), net.non_owning());
        driver::spawn(async move {
            // The push stream lives as long as the link. A peer that finishes it is shutting down, and waits for this
            // node to read the rest and close the connection.
            match link.read_frames(&task_net, &mut from_peer, &mut reader, None).await {
                Ok(ReadEnd::Finished) => link
                    .close(&CloseReason::new(CloseCode::ShuttingDown, "the peer is shutting down")),
                Ok(ReadEnd::Interrupted) => {}
                Err(close_reason) => link.close(&close_reason),
            }
        });
        let link = Arc::clone(self);
        driver::spawn_task(Box::pin(link.write_pushes(to_peer)), Portable::UnlessBusy);
        let (link, task_net) = (Arc::clone(self), net.non_owning());
        driver::spawn(async move { link.read_datagrams(&task_net).await });
        let (link, net) = (Arc::clone(self), net.non_owning());
        driver::spawn(async move {
            let upkeep =
                future::or(net.monitor_outages(&link), link.keep_announcing_fault_delay(&net));
            future::or(Arc::clone(&link).accept_exchanges(&net), upkeep).await;
        });
    }

    /// If an injected fault at this node adds latency, keeps telling the peer how much it adds to the round trip, so
    /// that the peer lengthens its timeouts. Never returns.
    async fn keep_announcing_fault_delay(&self, net: &Net) {
        let Some(faults) = &net.inner.faults else { return future::pending().await };
        loop {
            self.fault_delays
                .announce_again(&self.connection, 2 * faults.fault_at(self.address).latency);
            driver::tick(ANNOUNCEMENT_INTERVAL).await;
        }
    }

    /// Closes the connection and sends the reason to the peer. The task in `accept_exchanges` then notifies the
    /// handler.
    pub(super) fn close(&self, close_reason: &CloseReason) {
        if close_reason.code == CloseCode::Malformed {
            log::warn!(
                "link to {} at {} broken: {}",
                self.name,
                self.address,
                close_reason.message
            );
        }
        // Only the first reason is kept.
        self.local_close_reason.set(close_reason.message.clone()).ok();
        self.connection.close(close_reason.code.number(), close_reason.message.as_bytes());
    }

    /// Emits `Down` if the link was ever up, and closes its queues.
    pub(super) fn mark_down(&self, net: &Net, connection_end: &ConnectionEnd) {
        let reason = match self.local_close_reason.get() {
            Some(reason) if *connection_end == ConnectionEnd::ClosedLocally => reason.clone(),
            _ => connection_end.to_string(),
        };
        let mut phase = self.phase.lock();
        if std::mem::replace(&mut *phase, LinkPhase::Down) == LinkPhase::Up {
            // If the peer has refused this node, warn, because the cause may appear only in the peer's own log.
            let level = match connection_end.refused_reason() {
                Some(_) => log::Level::Warn,
                None => log::Level::Info,
            };
            log::log!(level, "link down: {} at {}: {reason}", self.name, self.address);
            (self.handler)(net, NetEvent::Down { peer: self.peer, reason });
        }
        drop(phase);
        self.push_queue.close();
        for queue in self.exchange_queues.lock().drain().map(|(_, queue)| queue) {
            queue.close();
        }
    }

    /// Puts a frame into its queue.
    pub(super) fn send(self: &Arc<Self>, net: &Net, lane: Lane, bytes: Bytes) -> Sent {
        let limits = net.limits();
        let is_queued = match lane {
            Lane::Push => {
                bytes.len() <= limits.push_frame_bytes_max
                    && self
                        .push_queue
                        .try_push(Frame { bytes, is_last: false }, limits.push_queue_bytes_max)
            }
            Lane::Exchange { id, last } => {
                let this_exchange_bytes_max = usize::MAX;
                bytes.len() <= limits.exchange_frame_bytes_max
                    && self.enqueue_within_limits(
                        limits.exchange_queue_bytes_max,
                        id,
                        Frame { bytes, is_last: last },
                        this_exchange_bytes_max,
                    )
            }
            Lane::Talk => {
                let frame = Frame { bytes, is_last: false };
                frame.bytes.len() <= limits.push_frame_bytes_max
                    && self.enqueue_within_limits(
                        limits.exchange_queue_bytes_max,
                        TALK_EXCHANGE,
                        frame,
                        limits.talk_queue_bytes_max,
                    )
            }
            Lane::Datagram => self.send_datagram(bytes),
        };
        if !is_queued {
            return Sent::QueueFull;
        }
        self.frames_sent.fetch_add(1, Ordering::Relaxed);
        Sent::Queued
    }

    /// Queues a frame in the relay exchange, and returns whether there was room. Only `RELAY_QUEUE_BYTES_MAX` applies,
    /// and not the limit for all exchanges together.
    pub(super) fn send_in_relay_exchange(self: &Arc<Self>, bytes: Bytes) -> bool {
        self.enqueue_within_limits(
            usize::MAX,
            RELAY_EXCHANGE,
            Frame { bytes, is_last: false },
            RELAY_QUEUE_BYTES_MAX,
        )
    }

    /// Passes a datagram to QUIC. Returns `false` if its size does not suit the path or the send buffer is full.
    fn send_datagram(&self, bytes: Bytes) -> bool {
        let longest = self.connection.max_datagram_size().unwrap_or(0);
        (DATAGRAM_BYTES_MIN..=longest).contains(&bytes.len())
            && bytes.len() <= self.connection.datagram_send_buffer_space()
            && self.connection.send_datagram(bytes).is_ok()
    }

    /// Queues a frame in the exchange `id`, within a limit for all exchanges together and one for this exchange. Each
    /// limit is waived while the queues that it covers are empty, so a single larger frame passes. Returns whether the
    /// frame was queued.
    fn enqueue_within_limits(
        self: &Arc<Self>,
        all_exchanges_bytes_max: usize,
        id: u64,
        frame: Frame,
        this_exchange_bytes_max: usize,
    ) -> bool {
        let length = frame.bytes.len();
        // Count the bytes before queueing, because the writer may subtract them immediately afterwards.
        let queued_bytes = self.exchange_queue_bytes.fetch_add(length, Ordering::Relaxed);
        let fits = queued_bytes == 0 || queued_bytes + length <= all_exchanges_bytes_max;
        let is_queued = fits && self.enqueue_in_exchange(id, frame, this_exchange_bytes_max);
        if !is_queued {
            self.exchange_queue_bytes.fetch_sub(length, Ordering::Relaxed);
        }
        is_queued
    }

    /// Adds a frame to its exchange. The first frame opens the exchange, and the last one ends it. Returns `false` if
    /// the queue would exceed `bytes_max` or too many exchanges are open.
    fn enqueue_in_exchange(self: &Arc<Self>, id: u64, frame: Frame, bytes_max: usize) -> bool {
        let is_last = frame.is_last;
        let mut exchanges = self.exchange_queues.lock();
        if let Some(queue) = exchanges.get(&id) {
            let is_queued = queue.try_push(frame, bytes_max);
            if is_last {
                exchanges.remove(&id);
            }
            return is_queued;
        }
        let writer_count = self.writer_count.load(Ordering::Relaxed);
        let is_at_limit = exchanges.len() >= EXCHANGES_MAX + LONG_LIVED_EXCHANGES.len()
            || writer_count >= WRITERS_MAX;
        if is_at_limit && !LONG_LIVED_EXCHANGES.contains(&id) {
            return false;
        }
        let queue = Queue::default();
        queue.try_push(frame, usize::MAX);
        let queue = self.start_writer(id, queue);
        if !is_last {
            exchanges.insert(id, queue);
        }
        true
    }

    /// Starts the task that opens an exchange's stream and writes `queue` to it.
    fn start_writer(self: &Arc<Self>, id: u64, queue: Queue) -> Arc<Queue> {
        self.writer_count.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::new(queue);
        let (link, writer_queue) = (Arc::clone(self), Arc::clone(&queue));
        let writer = async move {
            Arc::clone(&link).write_exchange(id, &writer_queue).await;
            link.writer_count.fetch_sub(1, Ordering::Relaxed);
        };
        // Any thread may run a *portable* task. So a thread that sends an urgent frame may run its writer itself,
        // without waking the QUIC thread.
        match id {
            URGENT_EXCHANGE => driver::spawn_portable(writer),
            _ => driver::spawn(writer),
        }
        queue
    }

    /// Writes pushes until the queue ends or the connection does.
    async fn write_pushes(self: Arc<Self>, mut stream: SendStream) {
        let (mut frames, mut chunks) = (Vec::new(), Vec::new());
        loop {
            self.push_queue.take_batch(&mut frames).await;
            if frames.is_empty() {
                break;
            }
            frame::encode_frames(&[], &mut frames, &mut chunks);
            if stream.write_all_chunks(&mut chunks).await.is_err() {
                return;
            }
            chunks.clear();
        }
        // Finish the stream instead of closing the connection. The peer reads to the end of the stream before it closes
        // the link, so our last writes arrive.
        stream.finish().ok();
    }

    /// Writes one exchange on a stream of its own, until its queue is closed and drained, or has been idle for too
    /// long.
    async fn write_exchange(self: Arc<Self>, id: u64, queue: &Arc<Queue>) {
        let mut header = [STREAM_EXCHANGE; EXCHANGE_HEADER_BYTES];
        header[1..].copy_from_slice(&id.to_be_bytes());
        let mut header = header.as_slice();
        let (mut frames, mut chunks) = (Vec::new(), Vec::new());
        let Ok(mut stream) = self.connection.open_uni().await else { return };
        let priority = match id {
            URGENT_EXCHANGE => URGENT_PRIORITY,
            TALK_EXCHANGE => TALK_PRIORITY,
            _ => 0,
        };
        if priority != 0 {
            // The stream is new, so this cannot fail.
            stream.set_priority(priority).ok();
        }
        let mut idle_timer = Alarm::new(Instant::now());
        loop {
            idle_timer.set_deadline(Instant::now() + EXCHANGE_IDLE_MAX);
            // On a timeout this yields a batch of 0 bytes, which ends the loop as a closed queue does.
            let idle = async {
                if LONG_LIVED_EXCHANGES.contains(&id) {
                    future::pending::<()>().await;
                }
                (&mut idle_timer).await;
                0
            };
            let batch_bytes = future::or(queue.take_batch(&mut frames), idle).await;
            if frames.is_empty() {
                break;
            }
            // `take` leaves the header empty, so only the first batch has it.
            frame::encode_frames(std::mem::take(&mut header), &mut frames, &mut chunks);
            let written = stream.write_all_chunks(&mut chunks).await;
            self.exchange_queue_bytes.fetch_sub(batch_bytes, Ordering::Relaxed);
            if written.is_err() {
                break;
            }
            chunks.clear();
        }
        self.remove_exchange(id, queue);
        // Finishing a stream that the peer or the connection has ended already changes nothing.
        stream.finish().ok();
    }

    /// Removes an exchange whose writer has stopped, and subtracts its unwritten bytes from the link's total.
    fn remove_exchange(&self, id: u64, queue: &Arc<Queue>) {
        queue.close();
        let mut exchanges = self.exchange_queues.lock();
        if exchanges.get(&id).is_some_and(|known| Arc::ptr_eq(known, queue)) {
            exchanges.remove(&id);
        }
        self.exchange_queue_bytes.fetch_sub(queue.bytes(), Ordering::Relaxed);
    }

    /// Spawns a reader for each exchange that the peer opens. When the connection ends, reports the link as lost.
    async fn accept_exchanges(self: Arc<Self>, net: &Net) {
        let error = loop {
            match self.connection.accept_uni().await {
                Ok(stream) => {
                    let (link, net) = (Arc::clone(&self), net.non_owning());
                    driver::spawn(async move { link.read_exchange(&net, stream).await });
                }
                Err(error) => break error,
            }
        };
        net.on_link_closed(&self, &ConnectionEnd::of(&error));
    }

    /// Reads datagrams until the connection ends. Handles announcements and packet counts itself, and passes frames to
    /// the handler.
    async fn read_datagrams(self: Arc<Self>, net: &Net) {
        while let Ok(bytes) = self.connection.read_datagram().await {
            self.record_receive();
            if let [byte] = *bytes {
                self.fault_delays.receive(net.now(), byte);
            }
            if bytes.len() < DATAGRAM_BYTES_MIN {
                continue;
            }
            if let Some(count) = PacketCount::decode(&bytes) {
                self.on_packet_count(count);
                continue;
            }
            let phase = self.phase.lock();
            if *phase != LinkPhase::Up {
                return;
            }
            self.frames_received.fetch_add(1, Ordering::Relaxed);
            let event = NetEvent::Frame { peer: self.peer, lane: Lane::Datagram, bytes };
            (self.handler)(net, event);
        }
    }

    fn record_receive(&self) {
        let nanos = u64::try_from(self.up_since.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.last_received_nanos.store(nanos, Ordering::Relaxed);
    }

    /// When something was last read from the peer.
    pub(super) fn last_received_at(&self) -> Instant {
        self.up_since + Duration::from_nanos(self.last_received_nanos.load(Ordering::Relaxed))
    }

    /// Reads the stream of an exchange that the peer has opened. Closes the link if the peer violates the protocol.
    async fn read_exchange(self: Arc<Self>, net: &Net, mut stream: RecvStream) {
        let mut header = [0; EXCHANGE_HEADER_BYTES];
        if stream.read_exact(&mut header).await.is_err() {
            return;
        }
        let [STREAM_EXCHANGE, id @ ..] = header else {
            let message = format!("a stream of unknown kind {}", header[0]);
            return self.close(&CloseReason::new(CloseCode::Malformed, message));
        };
        let mut reader = FrameReader::new(net.limits().exchange_frame_bytes_max);
        let result =
            self.read_frames(net, &mut stream, &mut reader, Some(u64::from_be_bytes(id))).await;
        if let Err(close_reason) = result {
            self.close(&close_reason);
        }
    }

    /// Reads frames and hands them to the handler until the stream or the connection ends. `exchange_id` is `None` for
    /// the push stream.
    ///
    /// # Errors
    /// Returns the close reason to send if the peer violated the protocol.
    async fn read_frames(
        &self,
        net: &Net,
        stream: &mut RecvStream,
        reader: &mut FrameReader,
        exchange_id: Option<u64>,
    ) -> Result<ReadEnd, CloseReason> {
        let mut chunks: [Bytes; CHUNKS_PER_READ] = std::array::from_fn(|_| Bytes::new());
        let mut partial = PartialFrameGuard { link_total: &self.partial_frame_bytes, bytes: 0 };
        let mut bytes_since_yield = 0;
        loop {
            if !self.dispatch_frames(net, reader, exchange_id)? {
                return Ok(ReadEnd::Interrupted);
            }
            partial.update(reader.partial_bytes(), net.limits().receive_bytes_max)?;
            let count = match stream.read_chunks(&mut chunks).await {
                Ok(Some(count)) => count,
                Ok(None) => return Ok(ReadEnd::Finished),
                Err(ReadError::Reset(_) | ReadError::ConnectionLost(_)) => {
                    return Ok(ReadEnd::Interrupted);
                }
                Err(error) => {
                    return Err(CloseReason::new(CloseCode::Malformed, error.to_string()));
                }
            };
            self.record_receive();
            for chunk in chunks.iter_mut().take(count) {
                bytes_since_yield += chunk.len();
                reader.feed(std::mem::take(chunk));
                if !self.dispatch_frames(net, reader, exchange_id)? {
                    return Ok(ReadEnd::Interrupted);
                }
            }
            if bytes_since_yield >= READ_BYTES_PER_YIELD {
                bytes_since_yield = 0;
                future::yield_now().await;
            }
        }
    }

    /// Hands every complete frame to the handler. Returns `false` if the link is no longer open.
    fn dispatch_frames(
        &self,
        net: &Net,
        reader: &mut FrameReader,
        exchange_id: Option<u64>,
    ) -> Result<bool, CloseReason> {
        loop {
            let frame = reader
                .next()
                .map_err(|error| CloseReason::new(CloseCode::Malformed, error.to_string()))?;
            let Some(frame) = frame else { return Ok(true) };
            let lane = match exchange_id {
                None => Lane::Push,
                // This exchange belongs to `relay.rs`, and the handler does not see it.
                Some(RELAY_EXCHANGE) => {
                    net.on_relay_exchange_frame(self.peer, &frame.bytes);
                    continue;
                }
                Some(id) => Lane::Exchange { id, last: frame.is_last },
            };
            let phase = self.phase.lock();
            if *phase != LinkPhase::Up {
                return Ok(false);
            }
            self.frames_received.fetch_add(1, Ordering::Relaxed);
            (self.handler)(net, NetEvent::Frame { peer: self.peer, lane, bytes: frame.bytes });
        }
    }

    /// Starts a graceful close: the push queue drains, and the peer then closes the connection.
    pub(super) fn begin_graceful_close(&self) {
        self.push_queue.close();
    }

    /// Opens our push stream and writes our hello to it as its first frame.
    pub(super) async fn open_push_stream(
        connection: &Connection,
        hello: Bytes,
    ) -> Result<SendStream, quinn::ConnectionError> {
        let mut stream = connection.open_uni().await?;
        let mut chunks = Vec::new();
        frame::encode_frames(
            &[STREAM_PUSH],
            &mut vec![Frame { bytes: hello, is_last: false }],
            &mut chunks,
        );
        match stream.write_all_chunks(&mut chunks).await {
            Ok(()) => Ok(stream),
            Err(_) => Err(connection.closed().await),
        }
    }

    /// Returns the link's current statistics.
    pub(super) fn info(&self) -> PeerInfo {
        let stats = self.connection.stats();
        PeerInfo {
            id: self.peer,
            name: self.name.clone(),
            address: self.address,
            round_trip: stats.path.rtt,
            since: self.up_since,
            sent: super::DatagramCount {
                datagrams: stats.udp_tx.datagrams,
                bytes: stats.udp_tx.bytes,
            },
            received: super::DatagramCount {
                datagrams: stats.udp_rx.datagrams,
                bytes: stats.udp_rx.bytes,
            },
            lost_datagrams: stats.path.lost_packets,
            frames_sent: self.frames_sent.load(Ordering::Relaxed),
            frames_received: self.frames_received.load(Ordering::Relaxed),
            push_queue_bytes: self.push_queue.bytes(),
            exchange_queue_bytes: self.exchange_queue_bytes.load(Ordering::Relaxed),
        }
    }
}

/// Counts one stream's incomplete frame towards the link's total, until it is dropped.
struct PartialFrameGuard<'a> {
    link_total: &'a AtomicUsize,
    bytes: usize,
}

impl PartialFrameGuard<'_> {
    /// Sets the size of this stream's incomplete frame to `bytes`. Fails if the link's total then exceeds `bytes_max`.
    fn update(&mut self, bytes: usize, bytes_max: usize) -> Result<(), CloseReason> {
        self.link_total.fetch_add(bytes, Ordering::Relaxed);
        let total = self.link_total.fetch_sub(self.bytes, Ordering::Relaxed) - self.bytes;
        self.bytes = bytes;
        if total > bytes_max {
            let message =
                format!("{total} bytes of incomplete frames, at most {bytes_max} allowed");
            return Err(CloseReason::new(CloseCode::Malformed, message));
        }
        Ok(())
    }
}

impl Drop for PartialFrameGuard<'_> {
    fn drop(&mut self) {
        self.link_total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
