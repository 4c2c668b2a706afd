//! Decides whether this node is *cut off*: whether the members that it cannot reach (the *absent* ones) may be serving
//! clients without it. If so, its Redis listeners send clients to other nodes.
//!
//! A lost link may mean a dead peer or a network partition. A refused connection to the peer's Redis port means a dead
//! peer: its machine is reachable and its process is gone. So each node learns its peers' Redis addresses while it
//! still has its links, and *probes* them once the links are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_std::io;
use async_std::net::TcpStream;
use futures_util::future::join_all;

use super::Redis;
use super::topology::PeerAddresses;
use crate::lock::Mutex;
use crate::net::wait::cancel_on;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::outcome::{Failure, Outcome};
use crate::server::admin::{diagnosis, ready};
use crate::server::rpc::redis::{Request, Response};
use crate::task;

/// How many peers are asked for their listeners at a time, so that a large cluster forms undisturbed.
const CONCURRENT_QUERIES_MAX: usize = 4;

/// How many times a peer is asked while its link stays up. Its listener may open after the link does, or never.
const QUERIES_PER_LINK_MAX: u8 = 8;

/// How long `recent_listeners` still lists a peer after its link went down.
const RECENT_TIME: Duration = Duration::from_secs(2);

/// How long a client waits while this node probes the Redis ports of absent peers.
const PROBE_TIME: Duration = Duration::from_millis(200);
/// The least time between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a probe continues in the background, and how long a refusal stays valid. Windows reports a refusal only
/// after 2 s.
const REFUSAL_TIME: Duration = Duration::from_secs(3);

/// The last known listeners of the members.
#[derive(Default)]
pub(super) struct KnownListeners {
    peers: Mutex<BTreeMap<NodeId, KnownPeer>>,
    /// When absent peers were last probed.
    probed_at: async_lock::Mutex<Option<Instant>>,
    /// When each peer's Redis port last refused a connection.
    refused_at: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    /// The result of the last `update_sends_clients_away`.
    sends_clients_away: AtomicBool,
}

#[derive(Default)]
struct KnownPeer {
    listener: ListenerAddress,
    /// When the peer was last seen with a link.
    linked_at: Option<Instant>,
    /// How many times the peer was asked on its current link.
    query_count: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum ListenerAddress {
    #[default]
    Unknown,
    /// The peer has no listener, or one that only its own machine can reach.
    Private,
    At(SocketAddr),
}

impl Redis {
    /// Whether this node is cut off, so that its clients are better off elsewhere. That is the case:
    ///
    /// - if it refuses all keys, as while it waits for its first peer;
    /// - in strong mode without partitioning, if this node does not reach the voters that it needs;
    /// - in strong mode in a partitioned cluster, if the absent members are a majority;
    /// - in eventual mode, if the absent members that may be alive are a majority, and one of them may have a listener
    ///   that clients can reach.
    pub(crate) async fn is_cut_off(&self) -> bool {
        if ready::refuses_keys(&self.admin) {
            return true;
        }
        let is_strong = self.admin.requests.router.mode() == Mode::Strong;
        if is_strong && self.host.layout.is_none() {
            return !self.admin.replicas.home.lock().shard().reaches_voters();
        }
        let links = self.host.net().peer_addresses();
        let mut absent = self.active_members();
        absent.retain(|node| *node != self.host.id && !links.contains_key(node));
        let is_majority = |nodes: &BTreeSet<NodeId>| {
            self.admin.replicas.home.lock().shard().is_majority(|it| nodes.contains(&it))
        };
        let is_absent_majority = is_majority(&absent);
        if !is_absent_majority || is_strong {
            return is_absent_majority;
        }
        let known_listeners = &self.known_listeners;
        let maybe_alive = &absent - &known_listeners.probe_for_refusals(&absent).await;
        maybe_alive.iter().any(|node| known_listeners.listener(*node) != ListenerAddress::Private)
            && is_majority(&maybe_alive)
    }

    /// Records whether cluster clients should move to another node, because this one is cut off and cannot serve every
    /// shard.
    pub(crate) async fn update_sends_clients_away(&self) {
        let (stored, layout) = (self.admin.requests.router.table(), self.host.effective_layout());
        let up = self.host.net().peer_addresses().into_keys().chain([self.host.id]).collect();
        let serves_all =
            stored.table.shards.iter().all(|it| it.is_served_by(&up, stored.table.mode, layout));
        let should_send_away = !serves_all && self.is_cut_off().await;
        self.known_listeners.sends_clients_away.store(should_send_away, Ordering::Relaxed);
    }

    /// The result of the last `update_sends_clients_away`.
    pub(super) fn sends_clients_away(&self) -> bool {
        self.known_listeners.sends_clients_away.load(Ordering::Relaxed)
    }

    /// Adds the node's diagnosis to a refusal. If clients should move to another node, a lack of quorum also gets the
    /// code `CLUSTERDOWN`, the only one on which all cluster clients reload their slot map.
    #[inline]
    pub(crate) fn explain(&self, outcome: Outcome) -> Outcome {
        let lacks_quorum = outcome.answer.as_ref().is_err_and(Failure::lacks_quorum);
        let outcome = diagnosis::explain(&self.admin, outcome);
        match &outcome.answer {
            Err(why) if lacks_quorum && self.sends_clients_away() => {
                Outcome::failed(Failure::Text(format!("CLUSTERDOWN {why}")))
            }
            _ => outcome,
        }
    }

    /// Asks some newly linked peers where they listen. Call it about twice a second.
    pub(crate) async fn learn_listeners(&self) {
        let (links, members, now) =
            (self.host.net().peer_addresses(), self.active_members(), Instant::now());
        let mut queried = Vec::new();
        {
            let mut peers = self.known_listeners.peers.lock();
            peers.retain(|node, _| members.contains(node) || links.contains_key(node));
            for node in links.keys() {
                peers.entry(*node).or_default().linked_at = Some(now);
            }
            for (node, peer) in peers.iter_mut() {
                if !links.contains_key(node) {
                    peer.query_count = 0;
                } else if peer.query_count < QUERIES_PER_LINK_MAX
                    && queried.len() < CONCURRENT_QUERIES_MAX
                {
                    peer.query_count += 1;
                    queried.push(*node);
                }
            }
        }
        self.remember_listeners(&self.query_peers(queried, Request::Health).await);
    }

    /// Returns the listeners of the peers that are linked or were a moment ago.
    pub(crate) fn recent_listeners(&self) -> Vec<(NodeId, SocketAddr)> {
        let recent = |(node, peer): (&NodeId, &KnownPeer)| match peer.listener {
            ListenerAddress::At(address) if peer.linked_at?.elapsed() < RECENT_TIME => {
                Some((*node, address))
            }
            _ => None,
        };
        self.known_listeners.peers.lock().iter().filter_map(recent).collect()
    }

    /// Records the listeners in peers' responses to `Request::Health`. A peer whose listener is known is not asked
    /// again on this link.
    pub(super) fn remember_listeners(&self, responses: &[(NodeId, Response)]) {
        if responses.is_empty() {
            return;
        }
        // Translate the addresses as for a client on this machine, since this node does the probing.
        let addresses = PeerAddresses::new(&self.host, (Ipv4Addr::LOCALHOST, 0).into());
        let mut peers = self.known_listeners.peers.lock();
        for (node, response) in responses.iter().filter(|(node, _)| addresses.is_linked(*node)) {
            let Response::Health { bound, .. } = response else { continue };
            let peer = peers.entry(*node).or_default();
            peer.linked_at = Some(Instant::now());
            peer.listener = match bound.map(|it| (it, addresses.listener_address(*node, it))) {
                Some((_, Some(address))) => ListenerAddress::At(address),
                // The listener is public, but no known address of its machine fits yet.
                Some((bound, None)) if !bound.ip().is_loopback() => ListenerAddress::Unknown,
                _ => ListenerAddress::Private,
            };
            let has_final_answer = bound.is_some() && peer.listener != ListenerAddress::Unknown;
            if has_final_answer {
                peer.query_count = QUERIES_PER_LINK_MAX;
            }
        }
    }

    fn active_members(&self) -> BTreeSet<NodeId> {
        let guard = self.admin.replicas.home.lock();
        let members = guard.shard().members();
        members.filter(|(_, member)| member.state == State::Active).map(|(node, _)| node).collect()
    }
}

impl KnownListeners {
    fn listener(&self, node: NodeId) -> ListenerAddress {
        self.peers.lock().get(&node).map(|it| it.listener).unwrap_or_default()
    }

    /// Probes the Redis ports of `nodes`, unless that was done within `PROBE_INTERVAL`. Returns the peers whose port
    /// has recently refused a connection.
    async fn probe_for_refusals(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut probed_at = self.probed_at.lock().await;
        if probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL) {
            let probe = |&node: &NodeId| {
                let ListenerAddress::At(address) = self.listener(node) else { return None };
                let refused_at = Arc::clone(&self.refused_at);
                Some(task::spawn(async move {
                    match io::timeout(REFUSAL_TIME, TcpStream::connect(address)).await {
                        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                            _ = refused_at.lock().insert(node, Instant::now())
                        }
                        _ => _ = refused_at.lock().remove(&node),
                    }
                }))
            };
            let probes: Vec<_> = nodes.iter().filter_map(probe).collect();
            // Wait for at most `PROBE_TIME`. Slower probes continue in the background.
            cancel_on(task::sleep(PROBE_TIME), join_all(probes)).await;
            *probed_at = Some(Instant::now());
        }
        let mut refused_at = self.refused_at.lock();
        refused_at.retain(|_, at| at.elapsed() < REFUSAL_TIME);
        refused_at.keys().copied().collect()
    }
}
