//! Discovers members on the LAN through multicast DNS (mDNS), so that no address has to be configured.
//!
//! A node announces its addresses on each network interface and queries for other nodes. It has one *channel*, an mDNS
//! socket, per interface and IP version. A discovered address is only a hint to dial: the handshake decides whether the
//! node belongs to the cluster. Announcements carry a *tag* derived from the secret and the cluster name. It keeps the
//! clusters on one LAN from dialling each other, without revealing which cluster it stands for.
//!
//! Discovery is part of `net` rather than of the server because it deals only with addresses and sockets.
//!
//! Invariants:
//! - No failure here stops a node. A failing interface is retried, and the others keep working.
//! - Incoming traffic has a bounded cost. The packets read per second and channel are limited (the kernel drops the
//!   rest, at no cost to this process), as are the nodes remembered. The table in `candidates.rs` limits how many
//!   discovered addresses are dialled, and how often.
//! - Outgoing traffic is bounded too: one answer per second, channel and tag, and queries with exponential backoff.
//!
//! Why not a library: mdns-sd 0.21, the well-maintained one, caches answers without a bound, scans all of them for each
//! new answer, and drains a socket before it checks for shutdown. One machine could permanently consume a node's memory
//! and a core.
//!
//! Not implemented: probing for conflicts (the names contain the node's id), known-answer suppression, unicast answers.
//!
//! Sources: RFC 6762 (multicast DNS), RFC 6763 (DNS service discovery).

mod browse;
mod message;
mod sockets;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_io::Async;
use async_std::task::JoinHandle;
use serde::Serialize;

use super::candidates::Source;
use super::identity::Secret;
use super::link_failure::LinkFailure;
use super::socket::pause;
use super::unlinked::OTHER_CLUSTERS_MAX;
use super::{Net, NodeId};
use crate::lock::Mutex;
use crate::system::advice::remedy_for_send_error;
use crate::task;
pub(super) use browse::browse;
use message::{ADDRESSES_MAX, Announcement, MdnsPacket, PACKET_BYTES_MAX, Tag};
use sockets::IpFamily;
pub use sockets::{Interface, interfaces};
pub(crate) use sockets::{is_lan_denied, lan_indexes, receives_own_packet};

/// How often the list of network interfaces is refreshed.
const INTERFACE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between the first two queries. It doubles after each query.
const QUERY_INTERVAL_INITIAL: Duration = Duration::from_secs(1);
/// The maximum interval between queries while the node has no peer.
const QUERY_INTERVAL_ALONE: Duration = Duration::from_secs(10);
/// The maximum interval while the node has a peer. Members report each other's addresses, so these queries only heal
/// long partitions. In a cluster of 100 nodes they cause about 83 answers per second.
const QUERY_INTERVAL_MAX: Duration = Duration::from_secs(120);
/// How many of the first queries are accompanied by an unsolicited announcement, in case one is lost.
const QUERIES_WITH_ANNOUNCEMENT: u32 = 3;
/// The range of an answer's random delay, so that not all nodes answer at once (RFC 6762, section 6).
const ANSWER_DELAY_MS: std::ops::Range<u64> = 20..120;
/// The minimum interval between two answers on a channel (RFC 6762, section 6).
const ANSWER_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of packets read per second and channel. A busy LAN has a few dozen.
const PACKETS_PER_SECOND: u32 = 256;
/// The maximum number of nodes in `State::found_at`, and of addresses that `browse` collects per socket.
const FOUND_NODES_MAX: usize = 256;
/// How long a node counts as found after its last announcement: a few times the maximum query interval.
const FOUND_LIFETIME: Duration = Duration::from_secs(600);

/// A node with two secrets, as during a rotation, announces both of its tags within this time.
const BOTH_TAGS_WITHIN: Duration = Duration::from_secs(1);

/// Whether LAN discovery is running.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiscoveryState {
    /// Discovery is disabled.
    #[default]
    Off,
    /// Discovery is running.
    On,
    /// Discovery is enabled, but cannot send on any LAN interface.
    Failing,
}

/// The state and counters of LAN discovery.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct DiscoveryStatus {
    /// Whether discovery is running.
    pub state: DiscoveryState,
    /// The network interfaces in use, counted once per IP version.
    pub channels: usize,
    /// The addresses being dialled that the operator did not configure: those discovered on the LAN, reported by a
    /// member or remembered in the data directory.
    pub candidates: usize,
    /// The nodes that announced this cluster's tag in the last 10 minutes.
    pub found: usize,
    /// How many announcements were received from nodes of other clusters. Those nodes are not dialled.
    pub strangers: u64,
    /// The error message, if discovery is failing.
    pub trouble: Option<String>,
}

/// A node's discovery state.
pub(super) struct Discovery(Mutex<State>);

impl Discovery {
    /// Starts with only the tag of the second secret, if there is one. `Net::discover` adds the main secret's tag.
    pub(super) fn new(second_secret: Option<&Secret>, cluster: &str) -> Self {
        let tags = second_secret.iter().map(|secret| secret.discovery_tag(cluster)).collect();
        Self(Mutex::new(State { tags, ..State::default() }))
    }
}

#[derive(Default)]
struct State {
    run_state: DiscoveryState,
    /// This cluster's tags, one per secret. The node announces and accepts each.
    tags: Vec<Tag>,
    /// Set once the node has said goodbye. It announces nothing after that.
    is_stopped: bool,
    channels: Vec<Arc<Channel>>,
    interfaces: Vec<Interface>,
    /// The nodes that announced one of our tags, each with the time of its last such announcement.
    found_at: HashMap<NodeId, Instant>,
    foreign_announcement_count: u64,
    /// Nodes that announced another cluster's tag, each with its address and the time of the first such announcement.
    /// They are reported to the operator only after `BOTH_TAGS_WITHIN`, since they may also announce one of our tags.
    unreported_foreign: HashMap<NodeId, (SocketAddr, Instant)>,
    /// The error message, while discovery is failing.
    failure: Option<String>,
}

/// The mDNS socket for one interface and IP version.
struct Channel {
    interface_index: u32,
    interface_name: String,
    family: IpFamily,
    socket: Async<UdpSocket>,
    /// When this node last sent an announcement on this socket.
    last_announced_at: Mutex<Option<Instant>>,
    /// How many sends in a row have failed, and the last error.
    failures: Mutex<Option<(u32, io::Error)>>,
}

/// Schedules queries with exponential backoff.
struct QuerySchedule {
    next_query_at: Instant,
    interval: Duration,
    queries_sent: u32,
    /// Whether the node had no peer at the last call of `take_due_query`.
    is_alone: bool,
}

impl QuerySchedule {
    fn new(now: Instant) -> Self {
        Self {
            next_query_at: now,
            interval: QUERY_INTERVAL_INITIAL,
            queries_sent: 0,
            is_alone: true,
        }
    }

    /// If a query is due, schedules the next one and returns the number of earlier queries. `is_alone` means that the
    /// node has no peer. Losing the last peer restarts the schedule.
    fn take_due_query(&mut self, now: Instant, is_alone: bool) -> Option<u32> {
        if is_alone && !self.is_alone {
            *self = Self::new(now);
        }
        self.is_alone = is_alone;
        let interval_max = if is_alone { QUERY_INTERVAL_ALONE } else { QUERY_INTERVAL_MAX };
        // Never wait longer than the maximum interval plus its jitter of 25%.
        self.next_query_at = self.next_query_at.min(now + interval_max.mul_f64(1.25));
        if self.next_query_at > now {
            return None;
        }
        let queries_sent = self.queries_sent;
        self.queries_sent = self.queries_sent.saturating_add(1);
        self.next_query_at =
            now + self.interval.min(interval_max).mul_f64(0.75 + fastrand::f64() / 2.0);
        self.interval = (self.interval * 2).min(interval_max);
        Some(queries_sent)
    }
}

/// Limits the number of packets read per second.
struct PacketRateLimiter {
    window_start: Instant,
    packet_count: u32,
}

impl PacketRateLimiter {
    fn new(now: Instant) -> Self {
        Self { window_start: now, packet_count: 0 }
    }

    /// Counts a packet, and returns how long to wait before reading the next.
    fn count_packet(&mut self, now: Instant) -> Duration {
        let second = Duration::from_secs(1);
        if now >= self.window_start + second {
            *self = Self::new(now);
        }
        self.packet_count += 1;
        if self.packet_count < PACKETS_PER_SECOND {
            return Duration::ZERO;
        }
        self.window_start + second - now
    }
}

impl Net {
    /// Starts to discover other members on the LAN and to announce this node, until the node closes. `secret` must be
    /// the one that the node was configured with. A second call has no effect.
    pub fn discover(&self, secret: &Secret) {
        let mut state = self.inner.discovery.0.lock();
        if state.run_state != DiscoveryState::Off || state.is_stopped {
            return;
        }
        state.run_state = DiscoveryState::On;
        state.tags.push(secret.discovery_tag(self.cluster()));
        drop(state);
        task::spawn(self.non_owning().run_discovery());
    }

    /// Returns the state and counters of LAN discovery.
    pub fn discovery(&self) -> DiscoveryStatus {
        let now = self.now();
        let mut state = self.inner.discovery.0.lock();
        state.found_at.retain(|_, last_seen| now.duration_since(*last_seen) < FOUND_LIFETIME);
        DiscoveryStatus {
            state: state.run_state,
            channels: state.channels.len(),
            candidates: self.inner.candidates.lock().hint_count(),
            found: state.found_at.len(),
            strangers: state.foreign_announcement_count,
            trouble: state.failure.clone(),
        }
    }

    /// Sends mDNS goodbye packets and stops announcing this node.
    pub(super) fn send_goodbye(&self) {
        let channels = {
            let mut state = self.inner.discovery.0.lock();
            state.is_stopped = true;
            std::mem::take(&mut state.channels)
        };
        for channel in channels {
            let is_goodbye = true;
            self.send_records(&channel, is_goodbye);
        }
    }

    /// Tracks the network interfaces and sends queries, until the node closes.
    async fn run_discovery(self) {
        let mut receivers: Vec<(Arc<Channel>, JoinHandle<()>)> = Vec::new();
        let mut schedule = QuerySchedule::new(self.now());
        while !self.is_closing() {
            let current_interfaces = task::spawn_blocking(sockets::interfaces).await;
            if self.sync_channels(current_interfaces, &mut receivers).await {
                schedule = QuerySchedule::new(self.now());
            }
            self.report_foreign_nodes();
            let is_alone = self.links().is_empty();
            if let Some(queries_sent) = schedule.take_due_query(self.now(), is_alone) {
                for (channel, _) in &receivers {
                    channel.send(&message::encode_query());
                    if queries_sent < QUERIES_WITH_ANNOUNCEMENT {
                        self.announce(channel);
                    }
                }
            }
            let until_query = schedule.next_query_at.saturating_duration_since(self.now());
            self.pause(until_query.min(INTERFACE_POLL_INTERVAL)).await;
        }
        self.send_goodbye();
        for (_, receiver) in receivers {
            receiver.cancel().await;
        }
    }

    /// Opens a socket with a receive task for each new interface, and closes those of removed interfaces. Returns
    /// whether a socket was opened or an address has changed.
    async fn sync_channels(
        &self,
        current_interfaces: io::Result<Vec<Interface>>,
        receivers: &mut Vec<(Arc<Channel>, JoinHandle<()>)>,
    ) -> bool {
        let mut failure = None;
        let mut current_interfaces = current_interfaces.unwrap_or_else(|error| {
            failure = Some(format!("cannot list network interfaces: {error}"));
            Vec::new()
        });
        let listen_ip = self.local_address().ip();
        if !listen_ip.is_unspecified() {
            current_interfaces.retain(|interface| interface.addresses.contains(&listen_ip));
        }
        let wanted: Vec<_> = current_interfaces
            .iter()
            .flat_map(|interface| {
                interface
                    .families()
                    .into_iter()
                    .map(|family| (interface.index, interface.name.clone(), family))
            })
            .collect();
        let mut kept = Vec::new();
        for (channel, receiver) in receivers.drain(..) {
            let is_wanted = wanted.iter().any(|(index, _, family)| {
                (channel.interface_index, channel.family) == (*index, *family)
            });
            if is_wanted {
                kept.push((channel, receiver));
            } else {
                log::debug!("{} is gone ({:?})", channel.interface_name, channel.family);
                receiver.cancel().await;
            }
        }
        *receivers = kept;
        let kept_count = receivers.len();
        for (index, name, family) in wanted {
            if receivers
                .iter()
                .any(|(open, _)| (open.interface_index, open.family) == (index, family))
            {
                continue;
            }
            let opened = sockets::open(index, family).and_then(Async::new);
            match opened {
                Ok(socket) => {
                    log::debug!("looking for peers on {name} ({family:?})");
                    let last_announced_at = Mutex::new(None);
                    let channel = Arc::new(Channel {
                        interface_index: index,
                        interface_name: name,
                        family,
                        socket,
                        last_announced_at,
                        failures: Mutex::new(None),
                    });
                    let receiver = self.non_owning().receive_packets(Arc::clone(&channel));
                    receivers.push((channel, task::spawn(receiver)));
                }
                Err(error) => {
                    failure = Some(format!("{name}: {error}"));
                }
            }
        }
        let has_new_channel = receivers.len() > kept_count;
        if current_interfaces.is_empty() && failure.is_none() {
            failure = Some("no network interface is up".to_owned());
        }
        self.update_discovery_state(receivers, current_interfaces, failure) || has_new_channel
    }

    /// Stores the current sockets and interfaces, and updates whether discovery is failing. Returns whether the
    /// interfaces or their addresses have changed.
    fn update_discovery_state(
        &self,
        receivers: &[(Arc<Channel>, JoinHandle<()>)],
        current_interfaces: Vec<Interface>,
        failure: Option<String>,
    ) -> bool {
        let lan_interface_indexes = lan_indexes(&current_interfaces);
        let mut state = self.inner.discovery.0.lock();
        if state.is_stopped {
            return false;
        }
        state.channels = receivers.iter().map(|(channel, _)| Arc::clone(channel)).collect();
        let interfaces_changed = state.interfaces != current_interfaces;
        state.interfaces = current_interfaces;
        // Discovery counts as failing only if no LAN interface can send. One that cannot is normal: every Mac has some
        // interfaces that refuse multicast.
        let on_lan = || {
            state.channels.iter().filter(|it| lan_interface_indexes.contains(&it.interface_index))
        };
        let is_failing = on_lan().all(|it| it.send_failure().is_some());
        let failure = on_lan().find_map(|it| it.send_failure()).or(failure);
        let started_failing = is_failing && state.run_state != DiscoveryState::Failing;
        state.run_state = if is_failing { DiscoveryState::Failing } else { DiscoveryState::On };
        state.failure = failure.filter(|_| is_failing);
        let reason = state.failure.clone().unwrap_or_default();
        drop(state);
        if started_failing {
            log::warn!(
                "cannot look for peers on the LAN: {reason}; `quorumor doctor` says what to do, and \
                 --peer ADDR works without it"
            );
        }
        interfaces_changed
    }

    /// Reads a channel's packets until the task is cancelled: answers queries, and handles announcements.
    async fn receive_packets(self, channel: Arc<Channel>) {
        let tags = self.inner.discovery.0.lock().tags.clone();
        let mut limiter = PacketRateLimiter::new(self.now());
        let mut buffer = [0; PACKET_BYTES_MAX];
        loop {
            match channel.socket.recv_from(&mut buffer).await {
                Ok((length, from)) => {
                    match message::parse_packet(buffer.get(..length).unwrap_or_default()) {
                        Some(MdnsPacket::Query) if channel.may_answer(self.now()) => {
                            pause(Duration::from_millis(fastrand::u64(ANSWER_DELAY_MS))).await;
                            self.announce(&channel);
                        }
                        // Only this node has these records, so the answer needs no random delay.
                        Some(MdnsPacket::Lookup(nodes))
                            if nodes.contains(&self.node_id())
                                && channel.may_answer(self.now()) =>
                        {
                            self.announce(&channel);
                        }
                        Some(MdnsPacket::Nodes(nodes)) => {
                            let (ours, foreign): (Vec<_>, Vec<_>) = nodes
                                .into_iter()
                                .partition(|announcement| tags.contains(&announcement.tag));
                            for announcement in &foreign {
                                self.record_foreign_node(
                                    announcement,
                                    from,
                                    channel.interface_index,
                                );
                            }
                            for announcement in &ours {
                                self.on_announcement(announcement, from, channel.interface_index);
                            }
                        }
                        Some(MdnsPacket::Query | MdnsPacket::Lookup(_) | MdnsPacket::Other)
                        | None => {}
                    }
                }
                Err(error) => log::debug!("{}: {error}", channel.interface_name),
            }
            // Errors count too, so that a persistent error does not cause a busy loop.
            let delay = limiter.count_packet(self.now());
            if !delay.is_zero() {
                pause(delay).await;
            }
        }
    }

    /// Counts an announcement with another cluster's tag, and keeps its node for `report_foreign_nodes`.
    fn record_foreign_node(
        &self,
        announcement: &Announcement,
        from: SocketAddr,
        interface_index: u32,
    ) {
        let mut state = self.inner.discovery.0.lock();
        state.foreign_announcement_count += 1;
        if let Some(address) =
            best_address(announcement, from, interface_index, self.local_address())
            && state.unreported_foreign.len() < OTHER_CLUSTERS_MAX
        {
            state.unreported_foreign.entry(announcement.node).or_insert((address, self.now()));
        }
    }

    /// Reports to the operator the nodes that have announced only another cluster's tag, and are not linked.
    fn report_foreign_nodes(&self) {
        let now = self.now();
        let mut state = self.inner.discovery.0.lock();
        let mut foreign: Vec<_> = state
            .unreported_foreign
            .extract_if(|_, (_, first_seen)| *first_seen + BOTH_TAGS_WITHIN <= now)
            .collect();
        // A node that rotates its secret announces two tags, of which we may know only one. So skip a node that
        // announced one of our tags at about the same time, or later.
        foreign.retain(|(node, (_, first_seen))| {
            state
                .found_at
                .get(node)
                .is_none_or(|own_tag_seen_at| *own_tag_seen_at + BOTH_TAGS_WITHIN < *first_seen)
        });
        drop(state);
        for (node, (address, _)) in foreign.into_iter().filter(|(node, _)| !self.is_linked(*node)) {
            self.report_link_failure(
                log::Level::Info,
                address,
                Some(node),
                &LinkFailure::other_cluster(),
            );
        }
    }

    /// Handles an announcement with one of our tags: adds the node's addresses as dial candidates.
    fn on_announcement(&self, announcement: &Announcement, from: SocketAddr, interface_index: u32) {
        if announcement.port == 0 {
            return;
        }
        let mut state = self.inner.discovery.0.lock();
        if announcement.node == self.node_id() {
            // Our id at another address means a duplicate: a node that runs on a copy of our data directory. Dial it,
            // so that the handshake decides which node stays.
            let local = self.local_address();
            let address = best_address(announcement, from, interface_index, local);
            let duplicate_address =
                address.filter(|it| !is_own_address(*it, local, &state.interfaces));
            drop(state);
            if let Some(duplicate_address) = duplicate_address {
                self.add_candidate(duplicate_address, Source::Discovered(from.ip()));
            }
            return;
        }
        if state.found_at.contains_key(&announcement.node) || state.found_at.len() < FOUND_NODES_MAX
        {
            state.found_at.insert(announcement.node, self.now());
        }
        drop(state);
        // A linked node's other addresses are of no use if its link is already direct and fast.
        if self.link(announcement.node).is_some_and(|link| !link.path_cost().can_be_beaten()) {
            return;
        }
        let advertised = announcement.addresses.iter().filter(|it| is_lan_address(**it));
        let sender = from.ip();
        let other_addresses = advertised.copied().filter(|address| *address != sender);
        for address in std::iter::once(sender).chain(other_addresses) {
            let is_reachable = match self.local_address().ip() {
                IpAddr::V4(_) => address.is_ipv4(),
                IpAddr::V6(_) => true,
            };
            if is_reachable && !address.is_loopback() {
                let address = scoped_address(address, announcement.port, interface_index);
                self.add_node_candidate(announcement.node, address, Source::Discovered(sender));
            }
        }
    }

    fn announce(&self, channel: &Channel) {
        if self.inner.discovery.0.lock().is_stopped {
            return;
        }
        *channel.last_announced_at.lock() = Some(self.now());
        let is_goodbye = false;
        self.send_records(channel, is_goodbye);
    }

    fn send_records(&self, channel: &Channel, is_goodbye: bool) {
        let tags = self.inner.discovery.0.lock().tags.clone();
        for tag in tags {
            channel.send(&self.own_announcement(channel, tag).to_bytes(is_goodbye));
        }
    }

    /// Returns this node's announcement for a channel. It lists only the addresses on that channel's interface (RFC
    /// 6762, section 6.2).
    fn own_announcement(&self, channel: &Channel, tag: Tag) -> Announcement {
        let local = self.local_address();
        let state = self.inner.discovery.0.lock();
        let interface = state.interfaces.iter().filter(|it| it.index == channel.interface_index);
        let interface_addresses = interface.flat_map(|it| &it.addresses).copied();
        let is_listened_on = |address: &IpAddr| local.is_ipv6() || address.is_ipv4();
        let addresses = if local.ip().is_unspecified() {
            interface_addresses.filter(is_listened_on).take(ADDRESSES_MAX).collect()
        } else {
            vec![local.ip()]
        };
        Announcement { node: self.node_id(), tag, port: local.port(), addresses }
    }
}

impl Channel {
    /// Sends without blocking, and records any failure. A later query or announcement makes up for an unsent packet.
    fn send(&self, packet: &[u8]) {
        let sent = self
            .socket
            .get_ref()
            .send_to(packet, sockets::group_address(self.interface_index, self.family));
        if let Err(error) = &sent {
            log::debug!("cannot send mDNS on {}: {error}", self.interface_name);
        }
        let mut failures = self.failures.lock();
        let failures_before = failures.as_ref().map_or(0, |(count, _)| *count);
        *failures = sent.err().map(|error| (failures_before.saturating_add(1), error));
    }

    /// Returns an error message if sending has failed several times in a row.
    fn send_failure(&self) -> Option<String> {
        /// A few failures are tolerated, because an address that has just been assigned may be unusable for a moment.
        const FAILURES_MIN: u32 = 6;
        let failures = self.failures.lock();
        let (_, error) = failures.as_ref().filter(|(count, _)| *count >= FAILURES_MIN)?;
        Some(format!(
            "cannot send mDNS on {}: {error}; {}",
            self.interface_name,
            remedy_for_send_error(error)
        ))
    }

    fn may_answer(&self, now: Instant) -> bool {
        self.last_announced_at
            .lock()
            .is_none_or(|announced_at| now.duration_since(announced_at) >= ANSWER_INTERVAL)
    }
}

/// Whether `address` leads to the socket bound to `listen`, on a machine with these interfaces.
pub(crate) fn is_own_address(
    address: SocketAddr,
    listen: SocketAddr,
    interfaces: &[Interface],
) -> bool {
    let ip = address.ip();
    let is_local = ip.is_loopback() || interfaces.iter().any(|it| it.addresses.contains(&ip));
    address.port() == listen.port()
        && (ip == listen.ip() || (listen.ip().is_unspecified() && is_local))
}

/// Returns the address at which a socket bound to `local` should dial an announced node: the packet's source `from` if
/// the node lists it, or else the first usable LAN address.
fn best_address(
    announcement: &Announcement,
    from: SocketAddr,
    interface_index: u32,
    local: SocketAddr,
) -> Option<SocketAddr> {
    let usable = announcement.addresses.iter().copied().filter(|ip| {
        (local.is_ipv6() || ip.is_ipv4()) && (*ip == from.ip() || is_lan_address(*ip))
    });
    Some(scoped_address(
        usable.min_by_key(|ip| *ip != from.ip())?,
        announcement.port,
        interface_index,
    ))
}

/// Whether an address is in a private, shared (100.64.0.0/10) or link-local range. Only such addresses are taken from
/// records, so that a forged record cannot make this node dial the internet. On a LAN with public addresses, the
/// packet's source address is used.
fn is_lan_address(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(ip) => {
            let is_shared = ip.octets()[0] == 100 && ip.octets()[1] & 0b1100_0000 == 64;
            ip.is_private() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// Builds a socket address. A link-local IPv6 address gets the interface `interface_index` as its scope id.
fn scoped_address(address: IpAddr, port: u16, interface_index: u32) -> SocketAddr {
    match address {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            SocketAddrV6::new(ip, port, 0, interface_index).into()
        }
        _ => SocketAddr::new(address, port),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{Limits, NetConfig, NodeIdentity};

    fn net(secret: &Secret, cluster: &str) -> Net {
        let config = NetConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            identity: NodeIdentity::fresh().unwrap(),
            secret: secret.clone(),
            cluster: cluster.to_owned(),
            name: "ada".to_owned(),
            version: 1,
            hello: Vec::new(),
            emulation: None,
            limits: Limits::default(),
        };
        async_std::task::block_on(Net::bind(config, Arc::new(|_: &Net, _| {}))).unwrap()
    }

    /// The tag differs between secrets and between the clusters of one secret, and is the same for all nodes of a
    /// cluster.
    #[test]
    fn a_tag_belongs_to_one_cluster() {
        let (secret, other) = (Secret::generate().unwrap(), Secret::generate().unwrap());
        assert_eq!(secret.discovery_tag("a"), secret.clone().discovery_tag("a"));
        assert_ne!(secret.discovery_tag("a"), secret.discovery_tag("b"));
        assert_ne!(secret.discovery_tag("a"), other.discovery_tag("a"));
    }

    /// After 100,000 fake announcements, the numbers of candidates and found nodes are bounded, which also bounds the
    /// dials. Public addresses in the records are never dialled.
    #[test]
    fn a_flood_of_fake_nodes_is_bounded() {
        let net = net(&Secret::generate().unwrap(), "quorumor");
        for number in 0..100_000_u32 {
            let addresses = vec![
                IpAddr::V4((0x0a00_0000 + number).into()),
                "8.8.8.8".parse().unwrap(),
                "fd00::1".parse().unwrap(),
            ];
            let node = Announcement {
                node: NodeId(u128::from(number) + 1),
                tag: Tag::default(),
                port: 9,
                addresses,
            };
            net.on_announcement(&node, (IpAddr::V4((0xc0a8_0000 + number).into()), 5353).into(), 1);
        }
        let status = net.discovery();
        assert_eq!(status.found, FOUND_NODES_MAX);
        assert!(status.candidates <= 256, "{status:?}");
        let public = "8.8.8.8:9".parse().unwrap();
        assert!(!net.inner.candidates.lock().contains(public));
        async_std::task::block_on(net.close());
    }

    /// Queries back off, and restart at once when the last peer is lost.
    #[test]
    fn queries_back_off_until_the_last_peer_is_lost() {
        let mut now = Instant::now();
        let began = now;
        let mut schedule = QuerySchedule::new(now);
        let mut queries_sent = 0;
        while now < began + Duration::from_secs(3600) {
            // For an hour the node has a peer.
            queries_sent += usize::from(schedule.take_due_query(now, false).is_some());
            now += Duration::from_secs(1);
        }
        assert!((20..60).contains(&queries_sent), "{queries_sent} in an hour");
        assert_eq!(schedule.take_due_query(now, true), Some(0));
        assert_eq!(schedule.take_due_query(now, true), None);
    }

    #[test]
    fn packet_reads_are_rate_limited() {
        let began = Instant::now();
        let mut limiter = PacketRateLimiter::new(began);
        for _ in 1..PACKETS_PER_SECOND {
            assert_eq!(limiter.count_packet(began), Duration::ZERO);
        }
        assert_eq!(limiter.count_packet(began), Duration::from_secs(1));
        assert_eq!(limiter.count_packet(began + Duration::from_secs(1)), Duration::ZERO);
    }
}
