//! QUIC links between peers: authentication, dialling and reconnecting, and the transport of frames.
//!
//! A [`Net`] is one node's network endpoint. It has one UDP socket and one QUIC connection (a *link*) to each peer,
//! dialled or accepted, under mutual TLS derived from the cluster secret. The layers above supply addresses
//! ([`Net::dial`]) and send frames ([`Net::send`]). One callback, the *handler*, receives their link events and
//! incoming frames. A *frame* is one message, and is opaque bytes to this module.
//!
//! The task that reads from a connection calls the handler directly, without a channel or another thread. The handler
//! must therefore be short and must not block. In return, it gets a frame a few microseconds after the socket does. For
//! each link it receives [`NetEvent::Up`], then frames, then [`NetEvent::Down`], never concurrently. Calls for
//! different links may overlap if the executor has several threads.
//!
//! Sending never blocks either. A frame goes into a bounded queue or is refused ([`Sent`]), so a slow peer fills only
//! its own queue. Frames travel on four kinds of *lane*. *Push* is one ordered stream per direction for live writes. An
//! *exchange* is a sequence of related frames with its own stream, so that a bulk transfer and a live write never block
//! each other. *Talk* is a stream for pub/sub, with the lowest priority. A *datagram* is a single packet that is never
//! retransmitted, for data that is useless when late.
//!
//! In this module, the *handshake* of a connection is the TLS handshake followed by one *hello* message from each end.
//! It precedes the gossip handshake of the layers above. A *task* is an async task. A link's *sideband* consists of
//! authenticated UDP packets that the two peers exchange beside QUIC.
//!
//! The files:
//! - `identity`: the secret, keys, certificates and ids; `tuning`: QUIC's settings and their reasons.
//! - `driver`, `watchdog`: the QUIC thread; `pressure`: whether a thread sends by itself or leaves it to that one.
//! - `socket`: UDP under quinn; `datagrams`: the socket's system calls.
//! - `emulation`: the emulated network of a profile; `faults`: cuts, latency and loss set at run time.
//! - `announcement`: warns peers of latency that faults add; `loss`: distinguishes lost packets from late ones.
//! - `hello`: the handshake message and close reasons; `listener`: accepts connections and runs the handshake.
//! - `duplicate_identity`: two nodes with the same key; `cluster_id`: rejects data directories of other clusters;
//!   `quarantine`: peers that are banned for a time; `refusals`: counts refused connections.
//! - `invitation`: hands the secret to a machine that knows a short code.
//! - `link_failure`: why a peer is not linked; `unlinked`: the table of such peers; `trial`: tests whether a peer would
//!   link, for `quorumor doctor`.
//! - `candidates`: the table of addresses to dial; `dial`: dials and redials them; `dial_budget`: limits the packets of
//!   unanswered dials; `discovery`: finds addresses on the LAN.
//! - `outage` and `congestion`: let a link survive a network cut and resume as soon as it heals; `heartbeats`: times
//!   a cut, for a measurement.
//! - `relay`, `tunnels`: links through a third node; `paths`, `probes`: which path a link takes; `sideband`: the
//!   packets for relaying and for measuring paths; `fallback`: detects that those packets are blocked.
//! - `resolve`: peers given by host name.
//! - `boundary`: the types shared with the layers above; `links`: the table of linked peers.
//! - `frame`: frames on a stream; `link`: one connection with its queues and tasks.
//! - `wait`: waiting for a condition, or until an interruption.
//!
//! Invariants: no input from a peer or an unauthenticated host can panic or block a node, or exhaust its memory. A
//! link's node id comes from the peer's certificate. Secrets never appear in logs or errors.
//!
//! Hole punching and multiple sockets are not supported, because the module targets a LAN.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use event_listener::Event;
use futures_lite::future;
use parking_lot::RwLock;

use crate::lock::Mutex;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::estimate::Reading;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::level::Levels;

mod announcement;
mod boundary;
mod candidates;
mod cluster_id;
mod congestion;
mod datagrams;
mod dial;
mod dial_budget;
pub mod discovery;
mod driver;
mod duplicate_identity;
mod emulation;
mod fallback;
mod faults;
mod frame;
mod guards;
mod heartbeats;
mod hello;
mod identity;
pub(crate) mod invitation;
mod link;
mod link_failure;
mod links;
mod listener;
mod loss;
mod outage;
mod paths;
pub(crate) mod pressure;
mod probes;
mod quarantine;
mod refusals;
mod relay;
mod resolve;
mod sideband;
mod socket;
mod trial;
mod tuning;
mod tunnels;
mod unlinked;
pub(crate) mod wait;
mod watchdog;

pub use crate::protocol::wire::framing::URGENT_EXCHANGE;
pub use boundary::{
    DATAGRAM_BYTES_MAX, Handler, Lane, Limits, NetConfig, NetError, NetEvent, NetStats, PeerInfo,
    Sent,
};
pub(crate) use cluster_id::Membership;
pub(crate) use cluster_id::lacks_guard;
pub(crate) use driver::{
    Alarm, Cork, is_event_loop, spawn, spawn_job, spawn_portable, stalled_for, tick,
};
pub use emulation::{Emulation, EmulationCount, load_profile};
pub use faults::LinkFault;
pub(crate) use guards::{GuardPolicy, Guards};
pub(crate) use heartbeats::{Heartbeats, Silence};
pub use hello::RefusedReason;
pub(crate) use hello::check_name;
pub(crate) use identity::read_private;
pub use identity::{IdentityError, NodeIdentity, Secret};
pub(crate) use link_failure::LinkFailure;
pub(crate) use relay::RelayedPeer;
pub(crate) use resolve::lookup;
pub use socket::DatagramCount;
pub(crate) use trial::Trial;
pub(crate) use unlinked::UnlinkedPeer;
pub(crate) use watchdog::WATCH_INTERVAL;

use candidates::{AddOutcome, Candidates, Source};
use cluster_id::{ClusterIdCheck, SharedClusterIdCheck};
use discovery::Discovery;
use duplicate_identity::Run;
use faults::Faults;
use hello::{CloseCode, CloseReason, ConnectionEnd};
use link::Link;
use quarantine::Quarantine;
use refusals::Refusals;
use socket::{DriverRuntime, Socket, Traffic, pause};
use unlinked::UnlinkedTable;

/// The timeout for each phase of [`Net::close`], such as draining queued pushes or delivering close frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum time that close frames are given to arrive.
const CLOSE_LINGER_MIN: Duration = Duration::from_millis(20);
/// How often [`Net::close`] checks whether the port is free.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// One node's network endpoint. Clones are handles to the same node. The node leaves the network when the handle that
/// [`Net::bind`] returned and all of its clones have been dropped.
#[derive(Clone)]
pub struct Net {
    inner: Arc<Inner>,
    /// Closes the node when the owner's last handle is dropped. `None` in the handles of the node's own tasks and of
    /// the handler, so that they do not keep the node open.
    _close_on_drop: Option<Arc<CloseOnDrop>>,
}

struct Inner {
    node_id: NodeId,
    cluster: String,
    name: String,
    /// The lowest wire level that a link may have. It only rises.
    level_min: AtomicU8,
    level_max: u8,
    /// The shard layout, if the cluster is partitioned. A peer must have the same layout, and the same cluster name.
    layout: Option<Layout>,
    /// The opaque data that the layers above add to this node's hello, its handshake message.
    hello_extra: Vec<u8>,
    /// The random id and the time of this start of the node, which tell it from other processes with the same identity.
    run: Run,
    limits: Limits,
    local_address: SocketAddr,
    connection_configs: tuning::ConnectionConfigs,
    endpoint: Mutex<Option<quinn::Endpoint>>,
    /// Lets `close` detect that the socket has been dropped and the port is free.
    socket: Weak<Socket>,
    /// Cleared when the node closes, which breaks the reference cycle if the handler holds a `Net`.
    handler: RwLock<Option<Handler>>,
    links: RwLock<HashMap<NodeId, Arc<Link>>>,
    /// Notified when a link goes up or down, stalls or recovers, or becomes slow enough for another path to be worth
    /// probing. Also notified when a host name's addresses change, and when the node closes.
    links_changed: Event,
    /// The addresses to dial.
    candidates: Mutex<Candidates>,
    dial_budget: Arc<dial_budget::DialBudget>,
    discovery: Discovery,
    quarantine: Quarantine,
    refusals: Mutex<Refusals>,
    cluster_check: SharedClusterIdCheck,
    /// The peers that were seen but are not linked, each with the reason.
    unlinked: UnlinkedTable,
    relays: relay::Relays,
    tunnels: Arc<tunnels::Tunnels>,
    traffic: Arc<Traffic>,
    emulation: Option<Emulation>,
    /// `None` if the node does not allow faults.
    faults: Option<Arc<Faults>>,
    heartbeats: heartbeats::Arrivals,
    frames_sent: AtomicU64,
    frames_dropped: AtomicU64,
    /// How many links have come up since the start.
    links_up_count: AtomicU64,
    is_closing: AtomicBool,
}

struct CloseOnDrop(Weak<Inner>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(inner) = self.0.upgrade() {
            inner.shut_down();
        }
    }
}

/// Which peers a node links with.
pub(crate) struct PeerPolicy<'a> {
    /// The lowest wire level. The highest is [`NetConfig::version`].
    pub(crate) level_min: u8,
    pub(crate) layout: Option<Layout>,
    /// The other secret that is accepted while the secret is being rotated.
    pub(crate) second_secret: Option<&'a Secret>,
    /// What the data directory records about its cluster. A peer with another cluster's data is refused.
    pub(crate) membership: Membership,
    /// Whether to accept peers regardless of `membership` (`--merge`).
    pub(crate) accepts_any_cluster: bool,
    /// The node's guards, if it serves clients.
    pub(crate) guards: Option<GuardPolicy>,
    /// Whether the operator has referred the node to no other.
    pub(crate) is_founder: bool,
}

impl Net {
    /// Opens the socket and starts to accept peers. `handler` receives all events from then on.
    ///
    /// # Errors
    /// When the address is in use or cannot be bound, when a name is invalid, or when the keys cannot be created. No
    /// task is left running in that case.
    pub async fn bind(config: NetConfig, handler: Handler) -> Result<Self, NetError> {
        Self::bind_with(config, None, handler).await
    }

    /// Like [`Net::bind`], but also links with and discovers peers that hold `second_secret`.
    ///
    /// # Errors
    /// As [`Net::bind`].
    pub async fn bind_with(
        config: NetConfig,
        second_secret: Option<&Secret>,
        handler: Handler,
    ) -> Result<Self, NetError> {
        let level_min = config.version;
        // A node without data adopts its peers' cluster ID (see `cluster_id`). There is no data directory to check
        // here, so claim to have data, which keeps this node's own ID.
        let membership = Membership { has_data: true, ..Membership::default() };
        let policy = PeerPolicy {
            level_min,
            layout: None,
            second_secret,
            membership,
            accepts_any_cluster: false,
            guards: None,
            is_founder: false,
        };
        let allow_faults = false;
        Self::open(config, policy, allow_faults, handler)
    }

    /// Like [`Net::bind_with`], for the peers that `policy` allows. With `allow_faults`, link
    /// faults can be set later.
    pub(crate) fn open(
        config: NetConfig,
        policy: PeerPolicy<'_>,
        allow_faults: bool,
        handler: Handler,
    ) -> Result<Self, NetError> {
        let PeerPolicy {
            level_min,
            layout,
            second_secret,
            membership,
            accepts_any_cluster,
            guards,
            is_founder,
        } = policy;
        boundary::check_config(&config)?;
        let address = config.listen;
        let listen_error = |source| listen_error(address, source);
        // Skip emulation entirely if the profile has no effect.
        let emulation = config.emulation.filter(|it| !it.profile().is_transparent());
        let is_emulated = emulation.is_some();
        let quic =
            tuning::quic_configs(&config.secret, second_secret, &config.identity, is_emulated)?;
        let socket = crate::system::bind_udp(address).map_err(listen_error)?;
        let local_address = socket.local_addr().map_err(listen_error)?;
        let traffic = Arc::new(Traffic::default());
        let faults = allow_faults.then(Arc::<Faults>::default);
        let socket = Socket::new(socket, emulation.clone(), faults.clone(), Arc::clone(&traffic))
            .map_err(listen_error)?;
        let (weak_socket, tunnels) = (Arc::downgrade(&socket), Arc::clone(&socket.tunnels));
        let dial_budget = Arc::clone(&socket.dial_budget);
        let sideband = socket.sideband_inbox.receiver.clone();
        let endpoint = new_endpoint(quic.endpoint, &quic.connections, address, socket)
            .map_err(listen_error)?;
        let run_id = getrandom::u64().map_err(IdentityError::from)?;
        let discovery = Discovery::new(second_secret, &config.cluster);
        let cluster_check = ClusterIdCheck::new(
            config.identity.node_id(),
            &config.secret,
            second_secret,
            config.cluster.as_str(),
            membership,
            accepts_any_cluster,
        )
        .with_guards(guards, is_founder);
        let inner = Arc::new(Inner {
            node_id: config.identity.node_id(),
            cluster: config.cluster,
            name: config.name,
            level_min: AtomicU8::new(level_min),
            level_max: config.version,
            layout,
            hello_extra: config.hello,
            run: Run::start(run_id),
            limits: config.limits,
            local_address,
            connection_configs: quic.connections,
            endpoint: Mutex::new(Some(endpoint.clone())),
            socket: weak_socket,
            handler: RwLock::new(Some(handler)),
            links: RwLock::default(),
            links_changed: Event::new(),
            candidates: Mutex::default(),
            dial_budget,
            discovery,
            quarantine: Quarantine::default(),
            refusals: Mutex::default(),
            cluster_check: SharedClusterIdCheck::new(cluster_check),
            unlinked: UnlinkedTable::new(),
            relays: relay::Relays::default(),
            tunnels,
            traffic,
            emulation,
            faults,
            heartbeats: heartbeats::Arrivals::default(),
            frames_sent: AtomicU64::new(0),
            frames_dropped: AtomicU64::new(0),
            links_up_count: AtomicU64::new(0),
            is_closing: AtomicBool::new(false),
        });
        let close_on_drop = Arc::new(CloseOnDrop(Arc::downgrade(&inner)));
        let net = Self { inner, _close_on_drop: Some(close_on_drop) };
        driver::spawn(net.non_owning().accept(endpoint));
        driver::spawn(net.non_owning().read_sideband(sideband));
        Ok(net)
    }

    /// Returns the address that this node listens on.
    pub fn local_address(&self) -> SocketAddr {
        self.inner.local_address
    }

    /// Returns this node's id.
    pub fn node_id(&self) -> NodeId {
        self.inner.node_id
    }

    /// Adds `address` as a permanent seed. It is dialled until a link is up, and again whenever the link is lost. An
    /// address of this node itself, or a second address of a peer, is detected and does no harm. Returns `false`, and
    /// changes nothing, if there are too many seeds already or the node is closing.
    pub fn dial(&self, address: SocketAddr) -> bool {
        self.add_candidate(address, Source::Seed)
    }

    /// Dials a *hint*: an address learned from a member. The address is forgotten if it stays unanswered for a while.
    /// Hints are limited in number and in dials per second, and never displace or delay the seeds of [`Net::dial`].
    /// Returns `false`, and changes nothing, if there are too many hints already or the node is closing.
    pub fn hint(&self, address: SocketAddr) -> bool {
        self.add_candidate(address, Source::Reported)
    }

    /// Like [`Net::hint`], and also records that `node` is reported to be running at `address`.
    pub(crate) fn hint_node(&self, node: NodeId, address: SocketAddr) {
        self.add_node_candidate(node, address, Source::Reported);
    }

    /// Dials the address that `member` had before this node restarted. Only a member is accepted there.
    pub(crate) fn dial_remembered(&self, member: NodeId, address: SocketAddr) {
        self.add_candidate(address, Source::Remembered(member));
    }

    /// Adds a candidate address at which `node` is reported to be running. Until that node links, an unanswered dial is
    /// reported to the operator.
    fn add_node_candidate(&self, node: NodeId, address: SocketAddr, source: Source) {
        if self.add_candidate(address, source) && !self.is_linked(node) {
            self.inner.candidates.lock().expect_node(dialable(address), node, self.now());
        }
    }

    /// Adds a candidate address, and spawns its dial task if it is new. Returns `false` if the table is full or the
    /// node is closing.
    fn add_candidate(&self, address: SocketAddr, source: Source) -> bool {
        let address = dialable(address);
        if self.is_closing() {
            return false;
        }
        let outcome = self.inner.candidates.lock().add(address, source, self.now());
        match outcome {
            AddOutcome::New(task_id) => {
                driver::spawn(self.non_owning().keep_dialled(address, task_id));
                true
            }
            AddOutcome::Known => true,
            AddOutcome::Full => false,
        }
    }

    /// Queues a frame for a peer. Never waits.
    pub fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Sent {
        let links = self.inner.links.read();
        let sent = links.get(&to).map_or(Sent::NotConnected, |link| link.send(self, lane, frame));
        drop(links);
        match sent {
            Sent::Queued => self.inner.frames_sent.fetch_add(1, Ordering::Relaxed),
            Sent::QueueFull => self.inner.frames_dropped.fetch_add(1, Ordering::Relaxed),
            Sent::NotConnected => 0,
        };
        sent
    }

    /// Returns all linked peers, sorted by id.
    pub fn peers(&self) -> Vec<PeerInfo> {
        let mut peers: Vec<PeerInfo> = self.links().iter().map(|link| link.info()).collect();
        peers.sort_by_key(|peer| peer.id);
        peers
    }

    /// The address of each linked peer; much cheaper than [`Self::peers`].
    pub(crate) fn peer_addresses(&self) -> std::collections::BTreeMap<NodeId, SocketAddr> {
        self.inner.links.read().values().map(|link| (link.peer, link.address)).collect()
    }

    /// Like `peer_addresses`, with the scope ids that dialling a link-local address needs.
    pub(crate) fn dialable_addresses(&self) -> Vec<(NodeId, SocketAddr)> {
        let address = |link: &Link| match link.route {
            // A relayed link has a `route`. Its connection's remote address is made up, and cannot be dialled.
            Some(_) => link.address,
            None => dialable(link.connection.remote_address()),
        };
        self.links().iter().map(|link| (link.peer, address(link))).collect()
    }

    /// Returns each link's traffic, loss and round-trip measurements since the last call.
    pub(crate) fn take_readings(&self) -> Vec<(NodeId, Reading)> {
        self.links().iter().map(|link| (link.peer, link.take_reading())).collect()
    }

    /// Returns the delay that injected faults at both ends add to the round trip to `peer`, or `None` if it is not
    /// linked.
    pub(crate) fn announced_fault_delay(&self, peer: NodeId) -> Option<Duration> {
        Some(self.inner.links.read().get(&peer)?.fault_delays.delay(self.now()))
    }

    /// Returns, for each linked peer, when data was last received from it.
    pub fn heard(&self) -> Vec<(NodeId, Instant)> {
        self.inner.links.read().values().map(|link| (link.peer, link.last_received_at())).collect()
    }

    /// Closes the link to an unresponsive peer, and sends it `reason` in case it still receives. The peer is dialled as
    /// before, and may reconnect at once.
    pub fn give_up(&self, peer: NodeId, reason: &str) {
        if let Some(link) = self.link(peer) {
            link.close(&CloseReason::new(CloseCode::MayReconnect, reason));
        }
    }

    /// Closes the link to a peer with `reason`, and refuses the peer for the duration of `quarantine`.
    pub fn disconnect(&self, peer: NodeId, reason: &str, quarantine: Duration) {
        self.inner.quarantine.add(peer, quarantine);
        if let Some(link) = self.link(peer) {
            link.close(&CloseReason::new(CloseCode::Quarantined, reason));
        }
    }

    /// Returns the network counters since the node started.
    pub fn stats(&self) -> NetStats {
        NetStats {
            sent: self.inner.traffic.sent(),
            received: self.inner.traffic.received(),
            frames_sent: self.inner.frames_sent.load(Ordering::Relaxed),
            frames_dropped: self.inner.frames_dropped.load(Ordering::Relaxed),
            links_up: self.inner.links_up_count.load(Ordering::Relaxed),
            refused: self.inner.refusals.lock().counts(),
            emulation: self.inner.emulation.as_ref().map(Emulation::count),
        }
    }

    /// Leaves the network: lets queued pushes drain for up to 1 s, notifies every peer, and frees the port. The handler
    /// receives `Down` for each peer and no events after that.
    pub async fn close(&self) {
        self.send_goodbye();
        let links = self.links();
        // Each peer reads our push stream to its end and then closes the link. A relayed link needs the link to its
        // relay for that, so the links with the most hops are closed first.
        let hops_max = links.iter().map(|link| link.hop_count()).max().unwrap_or(0);
        for hops in (1..=hops_max).rev() {
            let links_at_distance = || links.iter().filter(|link| link.hop_count() == hops);
            links_at_distance().for_each(|link| link.begin_graceful_close());
            let drained = async {
                for link in links_at_distance() {
                    link.connection.closed().await;
                }
            };
            future::or(drained, pause(CLOSE_TIMEOUT)).await;
        }
        let round_trip = links.iter().map(|link| link.connection.rtt()).max().unwrap_or_default();
        drop(links);
        let endpoint = self.inner.endpoint.lock().clone();
        self.inner.shut_down();
        if let Some(endpoint) = endpoint {
            // Linger for three round trips. If a packet from a peer arrives during this time, a lost close frame is
            // sent again.
            let linger = (round_trip * 3).clamp(CLOSE_LINGER_MIN, CLOSE_TIMEOUT);
            future::or(endpoint.wait_idle(), pause(linger)).await;
        }
        for link in self.links() {
            self.on_link_closed(&link, &ConnectionEnd::ClosedLocally);
        }
        self.inner.handler.write().take();
        // Wait for the port to be free. quinn's tasks drop the socket when they next run.
        let freed = async {
            while self.inner.socket.strong_count() > 0 {
                pause(CLOSE_POLL_INTERVAL).await;
            }
        };
        future::or(freed, pause(CLOSE_TIMEOUT)).await;
    }
}

/// Helpers for the other files of this module.
impl Net {
    /// Returns a handle that does not keep the node open, for its own tasks.
    fn non_owning(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), _close_on_drop: None }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn cluster(&self) -> &str {
        &self.inner.cluster
    }

    fn name(&self) -> &str {
        &self.inner.name
    }

    /// The wire levels that links may have. The lowest follows the cluster's level.
    pub(crate) fn levels(&self) -> Levels {
        Levels { min: self.inner.level_min.load(Ordering::SeqCst), max: self.inner.level_max }
    }

    fn limits(&self) -> &Limits {
        &self.inner.limits
    }

    fn handler(&self) -> Option<Handler> {
        self.inner.handler.read().clone()
    }

    fn is_closing(&self) -> bool {
        self.inner.is_closing.load(Ordering::Acquire)
    }

    /// The endpoint, unless the node is closing.
    fn endpoint(&self) -> Option<quinn::Endpoint> {
        self.inner.endpoint.lock().clone()
    }

    /// Returns the QUIC configuration for a new connection with `address`.
    fn connection_config(&self, address: SocketAddr) -> &tuning::ConnectionConfig {
        self.inner.connection_configs.select(address, self.inner.links.read().len())
    }

    /// Returns the round trip that this node's emulated network and injected faults add to the link to `address`.
    fn emulated_round_trip(&self, address: SocketAddr) -> Duration {
        let profile = self.inner.emulation.as_ref().map(|it| it.round_trip(address));
        let fault = self.inner.faults.as_ref().map(|it| 2 * it.fault_at(address).latency);
        profile.into_iter().chain(fault).sum()
    }

    fn is_seed(&self, address: SocketAddr) -> bool {
        self.inner.candidates.lock().is_seed(address)
    }

    fn links(&self) -> Vec<Arc<Link>> {
        self.inner.links.read().values().cloned().collect()
    }

    fn is_linked(&self, peer: NodeId) -> bool {
        self.inner.links.read().contains_key(&peer)
    }

    fn link(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.inner.links.read().get(&peer).cloned()
    }

    fn direct_link_at(&self, address: SocketAddr) -> Option<Arc<Link>> {
        self.inner
            .links
            .read()
            .values()
            .find(|it| it.address == address && it.hop_count() == 1)
            .cloned()
    }

    /// Returns the peer's own address, given a connection's remote address. The two differ for a relayed connection,
    /// whose remote address is made up (`tunnels.rs`).
    fn peer_address_behind(&self, address: SocketAddr) -> SocketAddr {
        self.inner
            .tunnels
            .route(address)
            .map_or(emulation::canonical_address(address), |route| route.to.address)
    }

    /// Returns the peer that is linked at `address`.
    fn peer_linked_at(&self, address: SocketAddr) -> Option<NodeId> {
        let links = self.inner.links.read();
        links.values().find(|link| link.address == address).map(|link| link.peer)
    }

    fn on_link_up(&self) {
        self.inner.links_up_count.fetch_add(1, Ordering::Relaxed);
        self.inner.links_changed.notify(usize::MAX);
    }

    /// Sleeps for `duration`, or until the node closes.
    async fn pause(&self, duration: Duration) {
        let closing = wait::until(&self.inner.links_changed, || self.is_closing());
        future::or(Alarm::new(Instant::now() + duration), closing).await;
    }
}

fn listen_error(address: SocketAddr, source: io::Error) -> NetError {
    match source.kind() {
        io::ErrorKind::AddrInUse => NetError::PortInUse { address },
        _ => NetError::Listen { address, source },
    }
}

/// Starts QUIC on `socket`, which listens on `address`.
fn new_endpoint(
    config: quinn::EndpointConfig,
    connections: &tuning::ConnectionConfigs,
    address: SocketAddr,
    socket: Arc<Socket>,
) -> io::Result<quinn::Endpoint> {
    // This default only sets the limits on pending connections. Each connection is accepted with the configuration
    // for its remote address.
    let link_count = 0;
    let server = quinn::ServerConfig::clone(&connections.select(address, link_count).server);
    quinn::Endpoint::new_with_abstract_socket(config, Some(server), socket, Arc::new(DriverRuntime))
}

/// Returns the form in which an address is dialled: an IPv4-mapped address becomes plain IPv4, and a link-local one
/// keeps its scope id.
fn dialable(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V6(scoped) if scoped.scope_id() != 0 => address,
        _ => emulation::canonical_address(address),
    }
}

impl Inner {
    /// Closes the endpoint, and with it every link, and ends all tasks.
    fn shut_down(&self) {
        self.is_closing.store(true, Ordering::Release);
        if let Some(endpoint) = self.endpoint.lock().take() {
            endpoint.close(CloseCode::ShuttingDown.number(), b"shutting down");
        }
        self.links_changed.notify(usize::MAX);
    }
}

impl std::fmt::Debug for Net {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Net({} at {})", self.inner.name, self.inner.local_address)
    }
}
