//! Links members that reach each other only through others, as on Wi-Fi with client isolation.
//!
//! If A and C cannot reach each other but both are linked to B, then B acts as a *relay*: it forwards the packets of a
//! QUIC connection between A and C. That connection is a relayed link. The way from A through B to C is a *route*, and
//! its hops are the direct links on that way, here 2.
//!
//! The packets travel in B's links to A and C. Where possible they use a link's *sideband*: authenticated UDP packets
//! beside QUIC. Otherwise they use its *relay exchange*, a QUIC stream that carries the `Frame`s of this file.
//!
//! # Finding a route
//!
//! After its links have changed, A asks its peers, one by one, for their peer lists. If B's list has C, and A has no
//! link to C, then A dials C through B (`tunnels.rs`). If C is a new member, A first tries C's direct address. A link
//! that has stalled (gone silent) counts as missing. The layers above therefore see a full mesh on any connected
//! network whose paths have at most `HOPS_MAX` hops.
//!
//! # Changing to a better route
//!
//! A relayed link is replaced if another route *beats* it: that route has fewer hops, or as many and a much shorter
//! round trip (`paths.rs`). To measure a route, A sends small probe packets along it, which C echoes.
//!
//! A route through D cannot be faster than A's link to D, so A's round trip to D is the route's best case. A probes the
//! route only if that best case would beat the current link. D is then a *promising* relay. If there is only one relay,
//! or all relays are about equally far, no probes are sent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future;
use serde::{Deserialize, Serialize};

use super::fallback::should_use_sideband;
use super::hello::{CloseCode, CloseReason};
use super::link::Link;
use super::listener::{ConnectOutcome, hello_timeout};
use super::paths::{PROBE_SERIES_INTERVAL, PathCost};
use super::sideband::{Kind, Packet};
use super::tuning::{IDLE_TIMEOUT, LOOPBACK_PACKET_BYTES};
use super::tunnels::{Carrier, RelayRoute, Remote, Tunnels};
use super::wait::cancel_on;
use super::{Net, driver};
use crate::lock::Mutex;
use crate::msgpack;
use crate::protocol::model::id::NodeId;

/// The interval between two peer list queries.
const QUERY_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before a dial attempt, per relay on its route, so that shorter routes are tried first.
const HOP_PAUSE: Duration = Duration::from_secs(1);
/// The pause after an attempt that failed, and after one that was refused.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
/// The maximum length of a route, in direct links. It is limited because each further relay nests the route in another
/// QUIC connection.
const HOPS_MAX: u8 = 8;
/// The limit on concurrent dial attempts, and separately on concurrent route comparisons: enough for a classroom.
const CONCURRENT_TASKS_MAX: usize = 64;
/// How many series of probes a route gets each time that it appears in its relay's peer list. One slow probe ends a
/// series. After the last series, the route has to wait for the relay's next list, and the query for that list is
/// queued behind the queries to all other peers.
const PROBE_SERIES_PER_PEER_LIST: usize = 3;
/// A sum of ids that matches no node's, which forces an answer to a `Frame::Ask`.
const FORCE_ANSWER_ID_SUM: u128 = 0;
/// The bit of a packet's first byte that marks a QUIC long header. Handshake packets and sideband packets have it.
const LONG_HEADER_BIT: u8 = 0x80;

/// A message in a link's relay exchange.
#[derive(Serialize, Deserialize)]
enum Frame<'a> {
    /// A peer list query, with the sum of the ids of the sender and its peers. In a full mesh all nodes have the same
    /// sum, so the receiver answers with `Peers` only if its own sum differs.
    Ask(u128),
    /// The answer: the sender's peers.
    Peers(Vec<Remote>),
    /// A packet for the relay to forward to this node. If the frame is lost, QUIC retransmits it. The packet may also be a probe or an echo.
    To(NodeId, #[serde(with = "serde_bytes")] &'a [u8]),
    /// A packet that the relay forwards from this node.
    From(Remote, #[serde(with = "serde_bytes")] &'a [u8]),
}

/// A node's search for relayed links.
#[derive(Default)]
pub(super) struct Relays {
    is_enabled: AtomicBool,
    /// The peers to ask for their peer lists, in order.
    query_queue: Mutex<VecDeque<NodeId>>,
    /// The nodes that are being dialled, each with its route's hop count.
    dial_attempts: Mutex<BTreeSet<(NodeId, u8)>>,
    /// The routes that are being probed to replace an existing link, as (that link's peer, relay). They do not count
    /// against the limit on dial attempts.
    route_comparisons: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// The peers whose relayed link recently closed because the link to its relay ended, and when. They are redialled
    /// sooner than new members.
    relay_lost_at: Mutex<BTreeMap<NodeId, Instant>>,
}

/// A peer that is linked through another.
#[derive(Debug, Serialize)]
pub(crate) struct RelayedPeer {
    node: String,
    /// The name of the first relay.
    through: String,
}

impl Relays {
    /// Moves `peer` to the front of the query queue.
    fn query_next(&self, peer: NodeId) {
        let mut query_queue = self.query_queue.lock();
        query_queue.retain(|it| *it != peer);
        query_queue.push_front(peer);
    }

    /// Appends `peer` to the query queue, unless it is already queued.
    fn query_later(&self, peer: NodeId) {
        let mut query_queue = self.query_queue.lock();
        if !query_queue.contains(&peer) {
            query_queue.push_back(peer);
        }
    }
}

impl Carrier for Link {
    fn carry(self: Arc<Self>, to: NodeId, packet: &[u8]) {
        send_relayed_packet(
            &self,
            Packet { kind: Kind::To, node: to, body: packet },
            &Frame::To(to, packet),
        );
    }
}

impl Net {
    /// Starts to link through peers, and to relay for them.
    pub(crate) fn start_relaying(&self) {
        self.inner.relays.is_enabled.store(true, Ordering::Relaxed);
        driver::spawn(self.non_owning().run_peer_queries());
    }

    /// Returns the peers whose links are relayed, for the status page.
    pub(crate) fn relayed_peers(&self) -> Vec<RelayedPeer> {
        let to_relayed_peer = |link: &Arc<Link>| {
            let through = self.relay_capable_link(link.first_relay()?)?.name.clone();
            Some(RelayedPeer { node: link.peer.to_string(), through })
        };
        self.links().iter().filter_map(to_relayed_peer).collect()
    }

    /// Handles a frame of the relay exchange.
    pub(super) fn on_relay_exchange_frame(&self, from: NodeId, bytes: &[u8]) {
        let Some(link) = self.relay_capable_link(from) else { return };
        match msgpack::decode(bytes) {
            Ok(Frame::Ask(id_sum)) if id_sum == self.sum_of_ids() => {}
            Ok(Frame::Ask(_)) => {
                let peers =
                    self.usable_relay_links().map(|peer_link| describe_peer(&peer_link)).collect();
                send_frame(&link, &Frame::Peers(peers));
            }
            Ok(Frame::Peers(peers)) => {
                for route in peers.into_iter().map(|peer| route_through(&link, peer)) {
                    match self.link(route.to.node).filter(|it| !it.outage.is_stalled()) {
                        Some(current) => self.compare_route(current, &link, route),
                        None => self.spawn_dial_attempt(route),
                    }
                }
            }
            // Drop a packet that is larger than any that a node sends.
            Ok(Frame::To(_, packet) | Frame::From(_, packet))
                if packet.len() > LOOPBACK_PACKET_BYTES.into() => {}
            Ok(Frame::To(node, packet)) => self.forward_relayed(&link, node, packet),
            Ok(Frame::From(sender, packet)) => {
                self.deliver_from_exchange(route_through(&link, sender), packet)
            }
            Err(error) => link.close(&CloseReason::new(CloseCode::Malformed, error.to_string())),
        }
    }

    /// As the relay, forwards a packet that came on the link `from` to the node `to`.
    pub(super) fn forward_relayed(&self, from: &Link, to: NodeId, body: &[u8]) {
        if let Some(next) = self.relay_capable_link(to) {
            send_relayed_packet(
                &next,
                Packet { kind: Kind::From, node: from.peer, body },
                &Frame::From(describe_peer(from), body),
            );
        }
    }

    /// Delivers a packet that `relay` forwarded from `sender` in its sideband. The packet is dropped unless a tunnel
    /// for that route is already open; see `open_tunnel`.
    pub(super) fn deliver_from_sideband(&self, relay: &Arc<Link>, sender: NodeId, packet: &[u8]) {
        let (tunnels, carrier) = (&self.inner.tunnels, Arc::<Link>::downgrade(relay) as _);
        if let Some(route) = tunnels.route_via(&carrier, sender) {
            tunnels.deliver(route, packet);
        }
    }

    /// Closes the relayed links that ran over `closed_link`.
    pub(super) fn close_links_relayed_over(&self, closed_link: &Arc<Link>) {
        let is_carried =
            |it: &RelayRoute| std::ptr::addr_eq(it.carrier.as_ptr(), Arc::as_ptr(closed_link));
        for link in self.links().iter().filter(|link| link.route.as_ref().is_some_and(is_carried)) {
            link.close(&CloseReason::new(
                CloseCode::MayReconnect,
                "the link to its relay has ended",
            ));
            self.inner.relays.relay_lost_at.lock().insert(link.peer, self.now());
        }
    }

    /// Handles a packet that came by `route`, in the relay exchange. A QUIC packet goes to the route's tunnel, which is
    /// opened if necessary. A probe or an echo is handled without opening a tunnel.
    fn deliver_from_exchange(&self, route: RelayRoute, bytes: &[u8]) {
        let Some(packet) = Packet::parse(bytes) else {
            return self.inner.tunnels.deliver(route, bytes);
        };
        if let Some(link) = self.link(route.to.node).filter(|link| link.verify_sideband(bytes))
            && let Some(echo) = link.pending_probes.receive(packet)
        {
            link.send_sideband_via(&route, echo);
        }
    }

    /// Asks one queued peer per interval for its peer list, until the node closes. All peers are queued whenever the
    /// set of links has changed. A peer goes to the front of the queue when it becomes one of the `promising_relays`.
    async fn run_peer_queries(self) {
        let mut promising = BTreeSet::new();
        let (relays, mut previous_sum_and_count) = (&self.inner.relays, (0, 0));
        while !self.is_closing() {
            let id_sum = self.sum_of_ids();
            let links_up_count = self.inner.links_up_count.load(Ordering::Relaxed);
            relays.relay_lost_at.lock().retain(|_, since| since.elapsed() < IDLE_TIMEOUT);
            // The sum shows a change in the set of peers. The count also shows a new link to the same peer.
            let has_changed = previous_sum_and_count != (id_sum, links_up_count);
            previous_sum_and_count = (id_sum, links_up_count);
            for link in self.usable_relay_links() {
                if has_changed {
                    relays.query_later(link.peer);
                }
                // Keep trying the direct path to a peer whose link is relayed: `hint` adds an address to those that are
                // dialled.
                if link.route.is_some() {
                    self.hint(link.address);
                }
            }
            let were_promising = std::mem::replace(&mut promising, self.promising_relays());
            promising.difference(&were_promising).for_each(|peer| relays.query_next(*peer));
            self.query_one_peer(id_sum, &promising);
            driver::tick(QUERY_INTERVAL).await;
        }
    }

    /// Asks the first reachable peer in the queue for its peer list, and queues it again if the query cannot be sent.
    ///
    /// A peer normally answers only if its own sum of ids differs from `id_sum`, that is, if it has other peers than
    /// this node. A `promising` relay must answer in any case, because it is the arrival of its list that starts the
    /// probing of routes through it. So it is sent [`FORCE_ANSWER_ID_SUM`].
    fn query_one_peer(&self, id_sum: u128, promising: &BTreeSet<NodeId>) {
        let relays = &self.inner.relays;
        let mut queued = std::iter::from_fn(|| relays.query_queue.lock().pop_front());
        let Some(peer) = queued.find(|peer| self.has_working_link(*peer)) else { return };
        let Some(link) = self.relay_capable_link(peer) else { return };
        let sum_to_send = if promising.contains(&link.peer) { FORCE_ANSWER_ID_SUM } else { id_sum };
        if !send_frame(&link, &Frame::Ask(sum_to_send)) {
            relays.query_later(link.peer);
        }
    }

    /// Returns the peers that are near enough for a route through them to beat this node's worst relayed link.
    fn promising_relays(&self) -> BTreeSet<NodeId> {
        let relayed_links = self.usable_relay_links().filter(|link| link.hop_count() > 1);
        let worst_cost = relayed_links.map(|link| link.path_cost()).max();
        let Some(worst_cost) = worst_cost else { return BTreeSet::new() };
        self.usable_relay_links()
            .filter(|relay| {
                best_case_path(relay, relay.hop_count().saturating_add(1)).beats(worst_cost)
            })
            .map(|relay| relay.peer)
            .collect()
    }

    /// Probes `route`, a new way to the peer of `link`, and dials it if it beats `link`. A route that cannot win even
    /// in the best case is not probed. Afterwards the relay is queried again, so the comparison repeats for as long as
    /// the route could win.
    fn compare_route(&self, link: Arc<Link>, relay: &Arc<Link>, route: RelayRoute) {
        let (key, hops) = ((link.peer, relay.peer), route.to.hops);
        let is_other_relay = link.hop_count() > 1 && link.first_relay() != Some(relay.peer);
        if !is_other_relay || !best_case_path(relay, hops).beats(link.path_cost()) {
            return;
        }
        let mut comparisons = self.inner.relays.route_comparisons.lock();
        if comparisons.len() >= CONCURRENT_TASKS_MAX {
            return self.inner.relays.query_later(relay.peer);
        }
        if !comparisons.insert(key) {
            return;
        }
        let (net, relay) = (self.non_owning(), Arc::clone(relay));
        driver::spawn(async move {
            let ended = future::or(link.connection.closed(), relay.connection.closed());
            let ended = async { drop(ended.await) };
            if cancel_on(ended, net.route_wins(&route, &link)).await == Some(true)
                && let Some(tunnel_address) = net.open_tunnel(&route)
            {
                net.connect_once(tunnel_address).await;
            }
            net.inner.relays.route_comparisons.lock().remove(&key);
            net.inner.relays.query_later(route.relay);
        });
    }

    /// Whether `route` beats `link` in one of a few series of probes.
    async fn route_wins(&self, route: &RelayRoute, link: &Link) -> bool {
        if route.to.hops == link.hop_count() {
            // With equal hops, only the round trip can make the new link better. But `admit_unless_linked` does not
            // compare round trips until the old link is older than the handshake's timeout, and would refuse the new
            // link. So wait until then.
            self.pause(hello_timeout(link.round_trip()).saturating_sub(link.up_since.elapsed()))
                .await;
        }
        // Start at a random time. If all links changed their routes at once, their handshakes would slow down each
        // other's probes.
        self.pause(PROBE_SERIES_INTERVAL.mul_f64(fastrand::f64())).await;
        for _ in 0..PROBE_SERIES_PER_PEER_LIST {
            if self
                .is_better_path(link, route.to.hops, |probe| link.send_sideband_via(route, probe))
                .await
            {
                return true;
            }
            self.pause(PROBE_SERIES_INTERVAL).await;
        }
        false
    }

    /// Spawns an attempt to link to a node over `route`. The relay is queried again after each attempt, until the node
    /// is reached.
    fn spawn_dial_attempt(&self, route: RelayRoute) {
        let Remote { node, hops, .. } = route.to;
        if node == self.node_id() || hops > HOPS_MAX {
            return;
        }
        let mut attempts = self.inner.relays.dial_attempts.lock();
        if attempts.len() >= CONCURRENT_TASKS_MAX || !attempts.insert((node, hops)) {
            return self.inner.relays.query_later(route.relay);
        }
        let net = self.non_owning();
        driver::spawn(async move {
            // Wait one `HOP_PAUSE` per relay on the route. For a new member, that leaves time for a direct link to come
            // up. A peer whose link has stalled or has just lost its relay is dialled one pause sooner.
            let is_new_member =
                !net.is_linked(node) && !net.inner.relays.relay_lost_at.lock().contains_key(&node);
            let relay_count = u32::from(hops - 1);
            let pause_count =
                if is_new_member { relay_count } else { relay_count.saturating_sub(1) };
            net.pause(HOP_PAUSE * pause_count).await;
            let retry_pause = net.dial_via_relay(&route, is_new_member).await;
            net.pause(retry_pause).await;
            net.inner.relays.dial_attempts.lock().remove(&(node, hops));
            net.inner.relays.query_later(route.relay);
        });
    }

    /// Dials a node through its relay, after trying its direct address if it `is_new_member`. Returns the pause before
    /// the next attempt.
    async fn dial_via_relay(&self, route: &RelayRoute, is_new_member: bool) -> Duration {
        let tunnel_address = self.open_tunnel(route);
        let direct = is_new_member.then_some(route.to.address);
        for address in direct.into_iter().chain(tunnel_address) {
            if self.has_working_link(route.to.node) {
                break;
            }
            match self.connect_once(address).await {
                // Only a refusal through the relay counts. The direct address is the one that the relay sees, and in
                // this node's network it may belong to another node.
                Some(ConnectOutcome::Refused) if Some(address) == tunnel_address => {
                    return REFUSED_PAUSE;
                }
                Some(ConnectOutcome::AlreadyLinked(node)) if node == route.to.node => break,
                _ => {}
            }
        }
        if self.has_working_link(route.to.node) { Duration::ZERO } else { RETRY_PAUSE }
    }

    /// Makes one connection attempt that accepts any node, with the standard timeout.
    async fn connect_once(&self, address: SocketAddr) -> Option<ConnectOutcome> {
        // `connect` gives up early when `healed` completes, which here is never.
        let (members_only, extra_timeout, healed) =
            (false, Duration::ZERO, future::pending::<()>());
        self.connect(address, members_only, extra_timeout, healed).await
    }

    /// Opens a tunnel for `route`, and returns its address. That is a made-up address: the packets that QUIC sends to
    /// it are diverted to the relay.
    fn open_tunnel(&self, route: &RelayRoute) -> Option<SocketAddr> {
        self.inner.tunnels.open(route.clone()).map(|ip| (ip, Tunnels::PORT).into())
    }

    /// Returns the links that can carry relayed packets at present: those that have not stalled.
    fn usable_relay_links(&self) -> impl Iterator<Item = Arc<Link>> {
        self.links().into_iter().filter(|link| !link.outage.is_stalled())
    }

    /// Returns the link to `peer`, if relaying is enabled.
    fn relay_capable_link(&self, peer: NodeId) -> Option<Arc<Link>> {
        let is_enabled = self.inner.relays.is_enabled.load(Ordering::Relaxed);
        self.link(peer).filter(|_| is_enabled)
    }

    /// Returns the sum of the ids of this node and its usable peers, a cheap hash of that set.
    fn sum_of_ids(&self) -> u128 {
        self.usable_relay_links().fold(self.node_id().0, |sum, link| sum.wrapping_add(link.peer.0))
    }
}

/// Returns a lower bound on the cost of a path with `hops` hops through `relay`. Its round trip is at least that to the
/// relay.
fn best_case_path(relay: &Link, hops: u8) -> PathCost {
    PathCost { hops, ..relay.path_cost() }
}

/// Queues a frame in the link's relay exchange, and returns whether there was room.
fn send_frame(link: &Arc<Link>, frame: &Frame<'_>) -> bool {
    link.send_in_relay_exchange(msgpack::encode(frame).into())
}

/// Sends a relayed packet in the link's sideband if possible, and otherwise as `frame` in the relay exchange.
///
/// Handshake packets and probes, which both have long headers, always use the exchange. They may be the first packets
/// on a route, so the receiver must build the route back. For that it needs the sender's address and hop count, which
/// only a `Frame::From` carries.
fn send_relayed_packet(link: &Arc<Link>, packet: Packet<'_>, frame: &Frame<'_>) {
    let has_short_header = packet.body.first().is_some_and(|byte| *byte < LONG_HEADER_BIT);
    if should_use_sideband(link, packet.body.len()) && has_short_header {
        link.send_sideband(link.sideband_addresses, packet);
    } else {
        send_frame(link, frame);
    }
}

fn describe_peer(link: &Link) -> Remote {
    Remote { node: link.peer, address: link.address, hops: link.hop_count() }
}

/// Builds the route through `relay` to a node that the relay has described.
fn route_through(relay: &Arc<Link>, mut to: Remote) -> RelayRoute {
    to.hops = to.hops.saturating_add(relay.hop_count());
    // A node that the relay reaches on loopback runs on the relay's machine.
    if to.address.ip().is_loopback() && !relay.address.ip().is_loopback() {
        to.address.set_ip(relay.address.ip());
    }
    RelayRoute { relay: relay.peer, to, carrier: Arc::<Link>::downgrade(relay) }
}
