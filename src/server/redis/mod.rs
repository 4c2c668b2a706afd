//! The node-wide state behind Redis listeners: the `scripts` cache, the `topology` for cluster clients, `latency`
//! histograms, and the subscriptions, addresses and health of the other nodes' listeners.
//!
//! A node does not cache those last three. Whenever a client asks, it queries all its linked peers (a *survey*). An
//! answer therefore includes a subscription that was just confirmed elsewhere, a dead node leaves nothing stale, and an
//! idle cluster sends nothing to refresh them. A peer that does not respond in time is left out.
//!
//! Only the submodule `absent` remembers the peers' addresses. It needs them after their links are lost, to tell a dead
//! peer from a network partition.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_lock::Semaphore;
use async_std::future::timeout;

use self::latency::CommandLatency;
use self::scripts::Scripts;
use self::topology::PeerAddresses;
use super::admin::{Admin, ready};
use super::host::Host;
use super::rpc;
use super::rpc::redis::{NAMES_BYTES_MAX, Request, Response, SubscriptionQuery, Tally};
use crate::lock::Mutex;
use crate::protocol::model::id::NodeId;

mod absent;
pub(crate) mod latency;
pub(crate) mod scripts;
pub(crate) mod topology;

/// How many surveys of each kind a node runs at once. It must stay well below the 64 requests that a peer serves at
/// once.
const SURVEYS_MAX: usize = 8;

/// How long the readiness check may take. Sentinel clients have short timeouts.
const READINESS_TIME: Duration = Duration::from_millis(250);

/// A Redis listener, as its node queries it.
pub(crate) trait RedisListener: Send + Sync {
    /// The address that it is bound to.
    fn bound_address(&self) -> SocketAddr;

    /// Whether its clients must use TLS.
    fn has_tls(&self) -> bool;

    /// Adds its own subscriptions to `tally`.
    fn tally(&self, query: &SubscriptionQuery, tally: &mut Tally);

    /// Adds its own connections and requests to `clients`.
    fn add_clients(&self, clients: &mut rpc::probe::Clients);
}

/// Another node's Redis listener, at an address that the asking client can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerListener {
    pub(crate) node: NodeId,
    pub(crate) address: SocketAddr,
    pub(crate) is_ready: bool,
}

/// The state that a node's Redis listeners share.
pub(crate) struct Redis {
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) latency: CommandLatency,
    host: Arc<Host>,
    admin: Arc<Admin>,
    listeners: Mutex<Vec<Weak<dyn RedisListener>>>,
    subscription_surveys: Semaphore,
    health_surveys: Semaphore,
    known_listeners: absent::KnownListeners,
}

impl Redis {
    pub(crate) fn new(admin: &Arc<Admin>) -> Self {
        Self {
            scripts: Arc::new(Scripts::new(Arc::clone(&admin.replicas.home))),
            latency: CommandLatency::default(),
            host: Arc::clone(&admin.host),
            admin: Arc::clone(admin),
            listeners: Mutex::default(),
            subscription_surveys: Semaphore::new(SURVEYS_MAX),
            health_surveys: Semaphore::new(SURVEYS_MAX),
            known_listeners: absent::KnownListeners::default(),
        }
    }

    /// Includes a listener in this node's answers until it is dropped.
    pub(crate) fn add_listener(&self, listener: Weak<dyn RedisListener>) {
        let mut listeners = self.listeners.lock();
        listeners.retain(|it| it.strong_count() > 0);
        listeners.push(listener);
    }

    /// How many peers this node has a link to.
    pub(crate) fn link_count(&self) -> usize {
        self.host.net().peer_addresses().len()
    }

    pub(crate) fn has_link(&self, peer: NodeId) -> bool {
        self.host.net().link_level(peer).is_some()
    }

    /// Counts the subscriptions at this node.
    pub(crate) fn own_subscriptions(&self, query: &SubscriptionQuery) -> Tally {
        let mut tally = Tally::default();
        self.redis_listeners().iter().for_each(|it| it.tally(query, &mut tally));
        tally
    }

    /// Adds the subscriptions at all linked peers to `tally`.
    pub(crate) async fn add_peer_subscriptions(&self, query: SubscriptionQuery, tally: &mut Tally) {
        let _permit = self.subscription_surveys.acquire().await;
        for (_, response) in self.query_all_peers(Request::Subscriptions(query)).await {
            if let Response::Subscriptions(peer) = response {
                tally.add_counts(peer.counts.into_iter());
                tally.names.extend(peer.names);
                tally.is_too_large |= peer.is_too_large;
            }
        }
    }

    /// Whether clients should be sent to this node: `/ready` would succeed without delay, and the node is not cut off
    /// from members that may be serving without it.
    pub(crate) async fn is_ready_for_clients(&self) -> bool {
        self.host.is_serving()
            && !self.is_cut_off().await
            && timeout(READINESS_TIME, ready::unready_reason(&self.admin)).await == Ok(None)
    }

    /// Returns the address of this node's listener, in the form to give to a client that has connected to `local`.
    pub(crate) fn own_listener(&self, local: SocketAddr) -> SocketAddr {
        let mut bound = self.redis_listeners().into_iter().map(|it| it.bound_address());
        topology::own_address(bound.find(|it| it.port() == local.port()).unwrap_or(local), local)
    }

    /// Returns the peers' listeners for a client that has connected to `local`, ordered by node id.
    pub(crate) async fn peer_listeners(&self, local: SocketAddr) -> Vec<PeerListener> {
        let _permit = self.health_surveys.acquire().await;
        let responses = self.query_all_peers(Request::Health).await;
        self.remember_listeners(&responses);
        let addresses = PeerAddresses::new(&self.host, local);
        let listener = |(node, response)| match response {
            Response::Health { bound, is_ready } => Some(PeerListener {
                node,
                address: addresses.listener_address(node, bound?)?,
                is_ready,
            }),
            Response::Subscriptions(_) => None,
        };
        responses.into_iter().filter_map(listener).collect()
    }

    /// Answers a peer's request.
    pub(crate) async fn serve(&self, request: Request) -> Response {
        match request {
            Request::Subscriptions(query) => {
                let tally = self.own_subscriptions(&query);
                let fits =
                    tally.names.iter().map(|name| name.len()).sum::<usize>() <= NAMES_BYTES_MAX;
                let too_large = Tally { is_too_large: true, ..Tally::default() };
                Response::Subscriptions(if fits { tally } else { too_large })
            }
            Request::Health => {
                let bound = self.redis_listeners().last().map(|it| it.bound_address());
                Response::Health { bound, is_ready: self.is_ready_for_clients().await }
            }
        }
    }

    async fn query_all_peers(&self, request: Request) -> Vec<(NodeId, Response)> {
        self.query_peers(self.host.net().peer_addresses().into_keys().collect(), request).await
    }

    /// Sends `request` to all `peers` at once. Returns the responses that arrive in time.
    async fn query_peers(&self, peers: Vec<NodeId>, request: Request) -> Vec<(NodeId, Response)> {
        let requests = peers.iter().map(|peer| (*peer, rpc::Request::Listeners(request.clone())));
        let responses = self.host.call_all(requests.collect()).await.each;
        let answered = |(peer, response)| match response {
            Some((rpc::Response::Listeners(response), _)) => Some((peer, response)),
            _ => None,
        };
        peers.into_iter().zip(responses).filter_map(answered).collect()
    }

    /// Returns this node's open listeners.
    pub(crate) fn redis_listeners(&self) -> Vec<Arc<dyn RedisListener>> {
        self.listeners.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
