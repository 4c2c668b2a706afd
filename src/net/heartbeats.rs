//! Measures when packets stop passing between this node and its peers, and when they pass again.
//!
//! A link cannot tell either time: it ends seconds after its cable is pulled, and returns only with the next dial. So
//! during a measurement each node sends *heartbeats* in the sideband, to the address at which each peer was last linked.
//! Their key comes from a token that all nodes of the measurement know, and so outlasts the links. A heartbeat has no
//! other effect, and does not make a link return sooner.
//!
//! The kernel holds packets to a machine that is gone. So the silent peers take turns, as often as `dial_budget.rs` allows.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Net;
use super::sideband::{Addresses, Keys, Kind, Packet};
use crate::lock::Mutex;
use crate::protocol::model::id::NodeId;

/// A shorter time without packets may be a stall of Wi-Fi or of a busy machine.
const SILENCE_MIN: Duration = Duration::from_millis(1_500);

/// Further heartbeats to a peer that is not heard need the dial budget. That cannot wait for `SILENCE_MIN`, because a
/// machine that loses its own cable forgets its neighbours at once.
const UNANSWERED_MAX: usize = 5;

/// The running measurement's keys, and when each peer's last heartbeat arrived.
#[derive(Default)]
pub(super) struct Arrivals(Mutex<Option<(Keys, BTreeMap<NodeId, Instant>)>>);

/// One measurement. It ends when this is dropped.
pub(crate) struct Heartbeats {
    net: Net,
    packet: Vec<u8>,
    peers: BTreeMap<NodeId, Peer>,
}

struct Peer {
    addresses: Addresses,
    /// How many packets its link had received at the last beat.
    link_packets: u64,
    heard_at: Instant,
    sent_at: Instant,
    /// How many heartbeats it was sent since `heard_at`.
    unanswered_count: usize,
    silences: Vec<Silence<Instant>>,
}

/// A time in which no packet came from a peer.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct Silence<T> {
    pub(crate) peer: NodeId,
    pub(crate) from: T,
    /// `None` while it lasts.
    pub(crate) to: Option<T>,
    /// When the link carried packets again.
    pub(crate) linked_at: Option<T>,
}

impl<T> Silence<T> {
    pub(crate) fn map<U>(self, convert: impl Fn(T) -> U) -> Silence<U> {
        let (to, linked_at) = (self.to.map(&convert), self.linked_at.map(&convert));
        Silence { peer: self.peer, from: convert(self.from), to, linked_at }
    }
}

impl Arrivals {
    pub(super) fn receive(&self, sender: NodeId, packet: &[u8]) {
        if let Some((keys, times)) = &mut *self.0.lock()
            && let Some(at) = times.get_mut(&sender).filter(|_| keys.verify(packet))
        {
            *at = Instant::now();
        }
    }
}

impl Heartbeats {
    /// Begins to observe the peers that are linked now.
    pub(crate) fn start(net: &Net, token: u64) -> Self {
        let (keys, now) = (Keys::shared(token), Instant::now());
        let packet = keys.seal(Packet { kind: Kind::Heartbeat, node: net.node_id(), body: &[] });
        let peers = BTreeMap::from_iter(net.inner.links.read().values().map(|link| {
            let addresses = link.sideband_addresses;
            let (heard_at, sent_at) = (now, now);
            let (link_packets, unanswered_count, silences) = Default::default();
            let peer =
                Peer { addresses, link_packets, heard_at, sent_at, unanswered_count, silences };
            (link.peer, peer)
        }));
        *net.inner.heartbeats.0.lock() = Some((keys, peers.keys().map(|it| (*it, now)).collect()));
        Self { net: net.non_owning(), packet, peers }
    }

    /// Notes which peers were heard since the last call, and sends the heartbeats.
    pub(crate) fn beat(&mut self) {
        let (Some(socket), now) = (self.net.inner.socket.upgrade(), Instant::now()) else { return };
        let arrivals = self.net.inner.heartbeats.0.lock().as_ref().map(|(_, it)| it.clone());
        for (id, peer) in &mut self.peers {
            let mut link_heard_at = None;
            if let Some(link) = self.net.link(*id) {
                let packets = link.connection.stats().udp_rx.datagrams;
                link_heard_at = (packets != peer.link_packets).then_some(now);
                (peer.link_packets, peer.addresses) = (packets, link.sideband_addresses);
            }
            let beat_at = arrivals.as_ref().and_then(|it| it.get(id)).copied();
            peer.observe(*id, beat_at, link_heard_at, now);
        }
        let mut peers = Vec::from_iter(self.peers.values_mut());
        peers.sort_by_key(|peer| peer.sent_at);
        for peer in peers {
            let is_heard = peer.unanswered_count < UNANSWERED_MAX;
            if is_heard || socket.dial_budget.admits_heartbeat(peer.addresses.remote) {
                socket.send_sideband(peer.addresses, &self.packet);
                (peer.sent_at, peer.unanswered_count) = (now, peer.unanswered_count + 1);
            }
        }
    }

    pub(crate) fn silences(&self) -> impl Iterator<Item = Silence<Instant>> {
        self.peers.values().flat_map(|it| &it.silences).copied()
    }
}

impl Drop for Heartbeats {
    fn drop(&mut self) {
        // A later measurement may have begun.
        self.net.inner.heartbeats.0.lock().take_if(|(keys, _)| keys.verify(&self.packet));
    }
}

impl Peer {
    /// A peer that is relayed, or that has restarted, is heard only through its link.
    fn observe(
        &mut self,
        id: NodeId,
        beat_at: Option<Instant>,
        link_heard_at: Option<Instant>,
        now: Instant,
    ) {
        let heard_at = beat_at.filter(|at| *at > self.heard_at).or(link_heard_at);
        let is_silent = self.silences.last().is_some_and(|it| it.to.is_none());
        if !is_silent && now - self.heard_at > SILENCE_MIN {
            let from = self.heard_at;
            self.silences.push(Silence { peer: id, from, to: None, linked_at: None });
        }
        if let Some(last) = self.silences.last_mut() {
            last.to = last.to.or(heard_at);
            last.linked_at = last.linked_at.or(link_heard_at);
        }
        if let Some(at) = heard_at {
            (self.heard_at, self.unanswered_count) = (at, 0);
        }
    }
}
