//! Discovers members on the LAN through multicast DNS (mDNS), so that no address has to be configured.
//!
//! Every node announces its addresses on each network interface and queries for other nodes. A discovered address is
//! only a hint to dial: the handshake decides whether the node belongs to the cluster. Announcements carry a *tag*
//! derived from the secret and the cluster name. It keeps the clusters on one LAN from dialling each other, without
//! revealing which cluster it stands for.
//!
//! Discovery is part of `net` rather than of the server because it deals only with addresses and sockets, and needs the
//! secret, which does not leave `net`.
//!
//! Invariants:
//! - No failure here stops a node. A failing interface is retried, and the others keep working.
//! - Incoming traffic has a bounded cost. The packets read per second and interface are limited (the kernel drops the
//!   rest, at no cost to this process), as are the nodes remembered. `candidates` bounds and rate-limits the hints.
//! - Outgoing traffic is bounded too: one answer per second and interface, and queries with exponential backoff.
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
use super::obstacle::Obstacle;
use super::socket::pause;
use super::unlinked::OTHER_CLUSTERS_MAX;
use super::{Net, NodeId};
use crate::lock::Mutex;
use crate::system::advice::allow_lan;
use crate::task;
pub(super) use browse::browse;
use message::{ADDRESSES_MAX, Announcement, Heard, PACKET_BYTES_MAX, Tag};
use sockets::Via;
pub use sockets::{Interface, interfaces};
pub(crate) use sockets::{comes_back, is_lan_denied, lan_indexes};

/// How often the list of network interfaces is refreshed.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between the first two queries. It doubles after each query.
const QUESTION_INTERVAL_FIRST: Duration = Duration::from_secs(1);
/// The maximum interval between queries while the node has no peer.
const QUESTION_INTERVAL_ALONE: Duration = Duration::from_secs(10);
/// The maximum interval while the node has a peer. Members report each other's addresses, so these queries only heal
/// long partitions. In a cluster of 100 nodes they cause at most 83 answers per second.
const QUESTION_INTERVAL_MAX: Duration = Duration::from_secs(120);
/// How many of the first queries are accompanied by an unsolicited announcement, in case one is lost.
const ANNOUNCEMENTS: u32 = 3;
/// The range of an answer's random delay, so that not all nodes answer at once (RFC 6762, section 6).
const ANSWER_DELAY_MS: std::ops::Range<u64> = 20..120;
/// The minimum interval between two answers on an interface (RFC 6762, section 6).
const ANSWER_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of packets read per second and interface. A busy LAN has a few dozen.
const PACKETS_PER_SECOND: u32 = 256;
/// The maximum number of discovered nodes that are remembered for the status count.
const FOUND_MAX: usize = 256;
/// How long a node counts as found after its last announcement: a few times the maximum query interval.
const FOUND_LIFETIME: Duration = Duration::from_secs(600);

/// A node with two secrets announces both of its tags within this time.
const TAGS_APART_MAX: Duration = Duration::from_secs(1);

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
    /// The addresses being dialled that were discovered on the LAN or reported by a member.
    pub candidates: usize,
    /// The nodes that announced this cluster's tag in the last 10 minutes.
    pub found: usize,
    /// The announcements received from nodes of other clusters. Those nodes are not dialled.
    pub strangers: u64,
    /// The error message, if discovery is failing.
    pub trouble: Option<String>,
}

/// A node's discovery state.
pub(super) struct Discovery(Mutex<State>);

impl Discovery {
    pub(super) fn new(second_secret: Option<&Secret>, cluster: &str) -> Self {
        let tags = second_secret.iter().map(|secret| secret.discovery_tag(cluster)).collect();
        Self(Mutex::new(State { tags, ..State::default() }))
    }
}

#[derive(Default)]
struct State {
    state: DiscoveryState,
    /// One per secret; the node announces and accepts each.
    tags: Vec<Tag>,
    left: bool,
    channels: Vec<Arc<Channel>>,
    interfaces: Vec<Interface>,
    found: HashMap<NodeId, Instant>,
    strangers: u64,
    /// Nodes that announced another cluster's tag. They are not reported yet, since they may also announce one of ours.
    unreported: HashMap<NodeId, (SocketAddr, Instant)>,
    trouble: Option<String>,
}

/// The mDNS socket for one interface and IP version.
struct Channel {
    index: u32,
    name: String,
    via: Via,
    socket: Async<UdpSocket>,
    /// When this node last sent an announcement on this socket.
    said: Mutex<Option<Instant>>,
    /// How many sends in a row have failed, and the last error.
    failures: Mutex<Option<(u32, io::Error)>>,
}

/// Schedules queries with exponential backoff.
struct Questions {
    due: Instant,
    interval: Duration,
    asked: u32,
    alone: bool,
}

impl Questions {
    fn new(now: Instant) -> Self {
        Self { due: now, interval: QUESTION_INTERVAL_FIRST, asked: 0, alone: true }
    }

    /// If a query is due, schedules the next one and returns the number of earlier queries. `alone` means that the node
    /// has no peer.
    fn next(&mut self, now: Instant, alone: bool) -> Option<u32> {
        if alone && !self.alone {
            *self = Self::new(now);
        }
        self.alone = alone;
        let longest = if alone { QUESTION_INTERVAL_ALONE } else { QUESTION_INTERVAL_MAX };
        // A node that has just lost its last peer must not wait out the long interval.
        self.due = self.due.min(now + longest.mul_f64(1.25));
        if self.due > now {
            return None;
        }
        let asked = self.asked;
        self.asked = self.asked.saturating_add(1);
        self.due = now + self.interval.min(longest).mul_f64(0.75 + fastrand::f64() / 2.0);
        self.interval = (self.interval * 2).min(longest);
        Some(asked)
    }
}

/// Limits the number of packets read per second.
struct Meter {
    began: Instant,
    packets: u32,
}

impl Meter {
    fn new(now: Instant) -> Self {
        Self { began: now, packets: 0 }
    }

    /// Counts a packet, and returns how long to wait before reading the next.
    fn count(&mut self, now: Instant) -> Duration {
        let second = Duration::from_secs(1);
        if now >= self.began + second {
            *self = Self::new(now);
        }
        self.packets += 1;
        if self.packets < PACKETS_PER_SECOND {
            return Duration::ZERO;
        }
        self.began + second - now
    }
}

impl Net {
    /// Starts to discover other members on the LAN and to announce this node, until the node closes. `secret` must be
    /// the one that the node was configured with. A second call has no effect.
    pub fn discover(&self, secret: &Secret) {
        let mut state = self.inner.discovery.0.lock();
        if state.state != DiscoveryState::Off || state.left {
            return;
        }
        state.state = DiscoveryState::On;
        state.tags.push(secret.discovery_tag(self.cluster()));
        drop(state);
        task::spawn(self.unguarded().look_around());
    }

    /// Returns the state and counters of LAN discovery.
    pub fn discovery(&self) -> DiscoveryStatus {
        let now = self.now();
        let mut state = self.inner.discovery.0.lock();
        state.found.retain(|_, heard| now.duration_since(*heard) < FOUND_LIFETIME);
        DiscoveryStatus {
            state: state.state,
            channels: state.channels.len(),
            candidates: self.inner.candidates.lock().hints(),
            found: state.found.len(),
            strangers: state.strangers,
            trouble: state.trouble.clone(),
        }
    }

    /// Sends mDNS goodbye packets and stops announcing this node.
    pub(super) fn say_goodbye(&self) {
        let channels = {
            let mut state = self.inner.discovery.0.lock();
            state.left = true;
            std::mem::take(&mut state.channels)
        };
        for channel in channels {
            self.send_records(&channel, true);
        }
    }

    /// Tracks the network interfaces and sends queries, until the node closes.
    async fn look_around(self) {
        let mut ears: Vec<(Arc<Channel>, JoinHandle<()>)> = Vec::new();
        let mut questions = Questions::new(self.now());
        while !self.is_closing() {
            let seen = task::spawn_blocking(sockets::interfaces).await;
            if self.follow(seen, &mut ears).await {
                questions = Questions::new(self.now());
            }
            self.report_strangers();
            let alone = self.links().is_empty();
            if let Some(asked) = questions.next(self.now(), alone) {
                for (channel, _) in &ears {
                    channel.say(&message::question());
                    if asked < ANNOUNCEMENTS {
                        self.announce(channel);
                    }
                }
            }
            let due = questions.due.saturating_duration_since(self.now());
            self.pause(due.min(LOOK_INTERVAL)).await;
        }
        self.say_goodbye();
        for (_, ear) in ears {
            ear.cancel().await;
        }
    }

    /// Opens a socket with a receive task for each new interface, and closes those of removed interfaces. Returns
    /// whether a socket was opened or an address has changed.
    async fn follow(
        &self,
        seen: io::Result<Vec<Interface>>,
        ears: &mut Vec<(Arc<Channel>, JoinHandle<()>)>,
    ) -> bool {
        let mut trouble = None;
        let mut seen = seen.unwrap_or_else(|error| {
            trouble = Some(format!("cannot list network interfaces: {error}"));
            Vec::new()
        });
        let own = self.local_address().ip();
        if !own.is_unspecified() {
            seen.retain(|interface| interface.addresses.contains(&own));
        }
        let wanted: Vec<_> = seen
            .iter()
            .flat_map(|it| it.ways().into_iter().map(|via| (it.index, it.name.clone(), via)))
            .collect();
        let mut kept = Vec::new();
        for (channel, ear) in ears.drain(..) {
            if wanted.iter().any(|(index, _, via)| (channel.index, channel.via) == (*index, *via)) {
                kept.push((channel, ear));
            } else {
                log::debug!("{} is gone ({:?})", channel.name, channel.via);
                ear.cancel().await;
            }
        }
        *ears = kept;
        let before = ears.len();
        for (index, name, via) in wanted {
            if ears.iter().any(|(it, _)| (it.index, it.via) == (index, via)) {
                continue;
            }
            let opened = sockets::open(index, via).and_then(Async::new);
            match opened {
                Ok(socket) => {
                    log::debug!("looking for peers on {name} ({via:?})");
                    let said = Mutex::new(None);
                    let channel = Arc::new(Channel {
                        index,
                        name,
                        via,
                        socket,
                        said,
                        failures: Mutex::new(None),
                    });
                    let ear = self.unguarded().listen_on(Arc::clone(&channel));
                    ears.push((channel, task::spawn(ear)));
                }
                Err(error) => {
                    trouble = Some(format!("{name}: {error}"));
                }
            }
        }
        let new = ears.len() > before;
        if seen.is_empty() && trouble.is_none() {
            trouble = Some("no network interface is up".to_owned());
        }
        self.note(ears, seen, trouble) || new
    }

    /// Stores the current sockets and interfaces, and updates whether discovery is failing. Returns whether the
    /// interfaces or their addresses have changed.
    fn note(
        &self,
        ears: &[(Arc<Channel>, JoinHandle<()>)],
        seen: Vec<Interface>,
        trouble: Option<String>,
    ) -> bool {
        let lans = lan_indexes(&seen);
        let mut state = self.inner.discovery.0.lock();
        if state.left {
            return false;
        }
        state.channels = ears.iter().map(|(channel, _)| Arc::clone(channel)).collect();
        let renumbered = state.interfaces != seen;
        state.interfaces = seen;
        // One working LAN is enough: every Mac has interfaces that refuse multicast.
        let on_lan = || state.channels.iter().filter(|it| lans.contains(&it.index));
        let failing = on_lan().all(|it| it.trouble().is_some());
        let trouble = on_lan().find_map(|it| it.trouble()).or(trouble);
        let new = failing && state.state != DiscoveryState::Failing;
        state.state = if failing { DiscoveryState::Failing } else { DiscoveryState::On };
        state.trouble = trouble.filter(|_| failing);
        let why = state.trouble.clone().unwrap_or_default();
        drop(state);
        if new {
            log::warn!(
                "cannot look for peers on the LAN: {why}; `quorumor doctor` says what to do, and \
                 --peer ADDR works without it"
            );
        }
        renumbered
    }

    async fn listen_on(self, channel: Arc<Channel>) {
        let tags = self.inner.discovery.0.lock().tags.clone();
        let mut meter = Meter::new(self.now());
        let mut buffer = [0; PACKET_BYTES_MAX];
        loop {
            match channel.socket.recv_from(&mut buffer).await {
                Ok((length, from)) => match message::read(buffer.get(..length).unwrap_or_default())
                {
                    Some(Heard::Question) if channel.may_answer(self.now()) => {
                        pause(Duration::from_millis(fastrand::u64(ANSWER_DELAY_MS))).await;
                        self.announce(&channel);
                    }
                    // Only this node has these records, so the answer needs no random delay.
                    Some(Heard::Lookup(nodes))
                        if nodes.contains(&self.node_id()) && channel.may_answer(self.now()) =>
                    {
                        self.announce(&channel);
                    }
                    Some(Heard::Nodes(nodes)) => {
                        let (ours, others): (Vec<_>, Vec<_>) =
                            nodes.into_iter().partition(|node| tags.contains(&node.tag));
                        for node in &others {
                            self.note_stranger(node, from, channel.index);
                        }
                        for node in &ours {
                            self.take_in(node, from, channel.index);
                        }
                    }
                    Some(Heard::Question | Heard::Lookup(_) | Heard::Other) | None => {}
                },
                Err(error) => log::debug!("{}: {error}", channel.name),
            }
            // Errors count too, so that a persistent error does not cause a busy loop.
            let rest = meter.count(self.now());
            if !rest.is_zero() {
                pause(rest).await;
            }
        }
    }

    fn note_stranger(&self, node: &Announcement, from: SocketAddr, index: u32) {
        let mut state = self.inner.discovery.0.lock();
        state.strangers += 1;
        if let Some(address) = address_of(node, from, index, self.local_address())
            && state.unreported.len() < OTHER_CLUSTERS_MAX
        {
            state.unreported.entry(node.node).or_insert((address, self.now()));
        }
    }

    /// Reports the nodes that have announced none of our tags.
    fn report_strangers(&self) {
        let now = self.now();
        let mut state = self.inner.discovery.0.lock();
        let mut due: Vec<_> =
            state.unreported.extract_if(|_, (_, heard)| *heard + TAGS_APART_MAX <= now).collect();
        due.retain(|(node, (_, heard))| {
            state.found.get(node).is_none_or(|found| *found + TAGS_APART_MAX < *heard)
        });
        drop(state);
        for (node, (address, _)) in due.into_iter().filter(|(node, _)| !self.is_linked(*node)) {
            self.report(log::Level::Info, address, Some(node), &Obstacle::other_cluster());
        }
    }

    /// Handles an announcement with one of our tags: adds the node's addresses as dial candidates.
    fn take_in(&self, node: &Announcement, from: SocketAddr, index: u32) {
        if node.port == 0 {
            return;
        }
        let mut state = self.inner.discovery.0.lock();
        if node.node == self.node_id() {
            // Our id at another address means a copy of our data directory. The handshake decides which node stays.
            let local = self.local_address();
            let address = address_of(node, from, index, local);
            let copy = address.filter(|it| !is_own(*it, local, &state.interfaces));
            drop(state);
            if let Some(copy) = copy {
                self.consider(copy, Source::Heard(from.ip()));
            }
            return;
        }
        if state.found.contains_key(&node.node) || state.found.len() < FOUND_MAX {
            state.found.insert(node.node, self.now());
        }
        drop(state);
        if self.link(node.node).is_some_and(|link| !link.path().can_be_beaten()) {
            return;
        }
        let said = node.addresses.iter().filter(|it| is_of_a_lan(**it));
        let sender = from.ip();
        let others = said.copied().filter(|address| *address != sender);
        for address in std::iter::once(sender).chain(others) {
            let fits = match self.local_address().ip() {
                IpAddr::V4(_) => address.is_ipv4(),
                IpAddr::V6(_) => true,
            };
            if fits && !address.is_loopback() {
                let address = scoped(address, node.port, index);
                self.consider_node(node.node, address, Source::Heard(sender));
            }
        }
    }

    fn announce(&self, channel: &Channel) {
        if self.inner.discovery.0.lock().left {
            return;
        }
        *channel.said.lock() = Some(self.now());
        self.send_records(channel, false);
    }

    fn send_records(&self, channel: &Channel, leaving: bool) {
        let tags = self.inner.discovery.0.lock().tags.clone();
        for tag in tags {
            channel.say(&self.announcement(channel, tag).to_bytes(leaving));
        }
    }

    /// This node's addresses on the channel's interface, and no others (RFC 6762, section 6.2).
    fn announcement(&self, channel: &Channel, tag: Tag) -> Announcement {
        let local = self.local_address();
        let state = self.inner.discovery.0.lock();
        let interface = state.interfaces.iter().filter(|it| it.index == channel.index);
        let all = interface.flat_map(|it| &it.addresses).copied();
        let fits = |address: &IpAddr| local.is_ipv6() || address.is_ipv4();
        let addresses = match local.ip().is_unspecified() {
            true => all.filter(fits).take(ADDRESSES_MAX).collect(),
            false => vec![local.ip()],
        };
        Announcement { node: self.node_id(), tag, port: local.port(), addresses }
    }
}

impl Channel {
    /// Sends without blocking, and records any failure. A later query or announcement makes up for an unsent packet.
    fn say(&self, packet: &[u8]) {
        let sent = self.socket.get_ref().send_to(packet, sockets::group(self.index, self.via));
        if let Err(error) = &sent {
            log::debug!("cannot send mDNS on {}: {error}", self.name);
        }
        let mut failures = self.failures.lock();
        let before = failures.as_ref().map_or(0, |(count, _)| *count);
        *failures = sent.err().map(|error| (before.saturating_add(1), error));
    }

    /// Returns an error message if sending has failed several times in a row.
    fn trouble(&self) -> Option<String> {
        /// An address that has just been assigned may be unusable for a moment.
        const FAILURES_MIN: u32 = 6;
        let failures = self.failures.lock();
        let (_, error) = failures.as_ref().filter(|(count, _)| *count >= FAILURES_MIN)?;
        Some(format!("cannot send mDNS on {}: {error}; {}", self.name, allow_lan(error)))
    }

    fn may_answer(&self, now: Instant) -> bool {
        self.said.lock().is_none_or(|said| now.duration_since(said) >= ANSWER_INTERVAL)
    }
}

/// Whether `address` leads to the socket bound to `listen`, on a machine with these interfaces.
pub(super) fn is_own(address: SocketAddr, listen: SocketAddr, interfaces: &[Interface]) -> bool {
    let ip = address.ip();
    let is_local = ip.is_loopback() || interfaces.iter().any(|it| it.addresses.contains(&ip));
    address.port() == listen.port()
        && (ip == listen.ip() || (listen.ip().is_unspecified() && is_local))
}

/// The best address of an announced node for a socket bound to `local`: the sender's, if it listens there.
fn address_of(
    node: &Announcement,
    from: SocketAddr,
    index: u32,
    local: SocketAddr,
) -> Option<SocketAddr> {
    let usable =
        node.addresses.iter().copied().filter(|ip| {
            (local.is_ipv6() || ip.is_ipv4()) && (*ip == from.ip() || is_of_a_lan(*ip))
        });
    Some(scoped(usable.min_by_key(|ip| *ip != from.ip())?, node.port, index))
}

/// Whether an address is in a private, shared or link-local range. Only those are taken from records, so that a forged
/// record cannot make this node dial the internet. On a LAN with public addresses, the packet's source address is used.
fn is_of_a_lan(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(ip) => {
            let shared = ip.octets()[0] == 100 && ip.octets()[1] & 0b1100_0000 == 64;
            ip.is_private() || ip.is_link_local() || shared
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// Builds a socket address. A link-local IPv6 address gets the interface `index` as its scope id.
fn scoped(address: IpAddr, port: u16, index: u32) -> SocketAddr {
    match address {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            SocketAddrV6::new(ip, port, 0, index).into()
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

    /// The tag differs between secrets and between the clusters of one secret, and is the same for
    /// all nodes of a cluster.
    #[test]
    fn a_tag_belongs_to_one_cluster() {
        let (one, other) = (Secret::generate().unwrap(), Secret::generate().unwrap());
        assert_eq!(one.discovery_tag("a"), one.clone().discovery_tag("a"));
        assert_ne!(one.discovery_tag("a"), one.discovery_tag("b"));
        assert_ne!(one.discovery_tag("a"), other.discovery_tag("a"));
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
            net.take_in(&node, (IpAddr::V4((0xc0a8_0000 + number).into()), 5353).into(), 1);
        }
        let status = net.discovery();
        assert_eq!(status.found, FOUND_MAX);
        assert!(status.candidates <= 256, "{status:?}");
        let public = "8.8.8.8:9".parse().unwrap();
        assert!(!net.inner.candidates.lock().knows(public));
        async_std::task::block_on(net.close());
    }

    /// Queries back off, and restart at once when the last peer is lost.
    #[test]
    fn questions_grow_rare() {
        let mut now = Instant::now();
        let began = now;
        let mut questions = Questions::new(now);
        let mut asked = 0;
        while now < began + Duration::from_secs(3600) {
            asked += usize::from(questions.next(now, false).is_some());
            now += Duration::from_secs(1);
        }
        assert!((20..60).contains(&asked), "{asked} in an hour");
        assert_eq!(questions.next(now, true), Some(0));
        assert_eq!(questions.next(now, true), None);
    }

    #[test]
    fn only_so_much_is_read_in_a_second() {
        let began = Instant::now();
        let mut meter = Meter::new(began);
        for _ in 1..PACKETS_PER_SECOND {
            assert_eq!(meter.count(began), Duration::ZERO);
        }
        assert_eq!(meter.count(began), Duration::from_secs(1));
        assert_eq!(meter.count(began + Duration::from_secs(1)), Duration::ZERO);
    }
}
