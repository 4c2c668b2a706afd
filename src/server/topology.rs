//! A partitioned cluster as its clients see it: where a shard is served, and in which mode.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::node::Node;
use crate::net::discovery::interfaces;
use crate::protocol::cluster::table::{NodeEntry, Role};
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::operation::Mode;
use crate::protocol::store::Reader;

/// The cluster as seen from one Redis connection.
#[derive(Debug)]
pub(crate) struct Topology {
    /// The version of the placement table.
    pub(crate) version: u64,
    /// The node that the client is connected to.
    pub(crate) this: Endpoint,
    /// All nodes by id, this one included.
    pub(crate) nodes: BTreeMap<NodeId, Endpoint>,
    /// By shard id.
    pub(crate) shards: Vec<ShardView>,
}

/// A node's Redis listener.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoint {
    pub(crate) node: NodeId,
    /// `None` if the node is down, has no listener, or has one that this client cannot reach.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) is_up: bool,
}

/// One shard of a [`Topology`].
#[derive(Debug)]
pub(crate) struct ShardView {
    pub(crate) slots: RangeInclusive<u16>,
    /// The serving replicas, the preferred one first.
    pub(crate) replicas: Vec<Endpoint>,
}

impl ShardView {
    /// Whether some replica is up.
    pub(crate) fn is_up(&self) -> bool {
        self.replicas.iter().any(|replica| replica.is_up)
    }

    /// The replicas that the client can connect to.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = Endpoint> {
        self.replicas.iter().copied().filter(|replica| replica.address.is_some())
    }
}

impl Topology {
    /// Where the client should send a shard's requests. If it can reach no replica, that is this node,
    /// which forwards them or gives the error. So every slot is always covered.
    pub(crate) fn master(&self, shard: &ShardView) -> Endpoint {
        shard.reachable().next().unwrap_or(self.this)
    }
}

impl Node {
    /// The cluster for a client that has connected to `local`; `None` unless it is partitioned.
    pub(crate) fn topology(&self, local: SocketAddr) -> Option<Topology> {
        let (layout, stored) = (self.layout()?, self.placement()?);
        let local = SocketAddr::new(local.ip().to_canonical(), local.port());
        let addresses = PeerAddresses::new(self, local);
        let endpoint = |(&node, entry): (&NodeId, &NodeEntry)| {
            let address = entry.redis.and_then(|bound| addresses.of(node, bound));
            (node, Endpoint { node, address, is_up: addresses.links.contains_key(&node) })
        };
        let this = Endpoint { node: self.id(), address: Some(local), is_up: true };
        let mut nodes: BTreeMap<_, _> = stored.table.nodes.iter().map(endpoint).collect();
        nodes.insert(this.node, this);
        let view = |shard| {
            let placement = stored.table.placement(shard).filter(|placement| placement.is_open);
            let serving = placement.into_iter().flat_map(|placement| placement.serving());
            let replicas = serving.filter_map(|node| nodes.get(&node).copied()).collect();
            ShardView { slots: layout.slots(shard), replicas }
        };
        let shards = layout.ids().map(view).collect();
        Some(Topology { version: stored.table.version, this, nodes, shards })
    }

    /// Whether the cluster has placed and opened all its shards. An unpartitioned one always has.
    pub(crate) fn has_open_shards(&self) -> bool {
        self.placement().is_none_or(|stored| stored.table.is_formed())
    }

    /// The mode that all data shards are in; `None` while a partitioned cluster switches.
    pub(crate) fn common_mode(&self) -> Option<Mode> {
        match self.placement() {
            None => Some(self.mode()),
            Some(stored) if stored.table.shards.is_empty() => Some(self.config().consistency),
            Some(stored) => stored.table.settled_mode(),
        }
    }

    /// A handle on this node's replica of a data shard, unless that is still copied or already leaving.
    pub(crate) fn serving_replica(&self, shard: ShardId) -> Option<Self> {
        let role = self.placement()?.table.placement(shard)?.role(self.id());
        self.at_shard(shard).filter(|_| role == Some(Role::Serving))
    }

    /// The reader of this node's replica of `key`. It takes no shard lock.
    pub(crate) fn reader_of(&self, key: &[u8]) -> Option<Reader> {
        match self.partition().zip(self.layout()) {
            Some((partition, layout)) => {
                Some(partition.replica(layout.shard_of(key))?.reader.clone())
            }
            None => Some(self.replica().reader.clone()),
        }
    }
}

/// Translates the addresses that peers listen on for one client.
pub(super) struct PeerAddresses {
    links: BTreeMap<NodeId, SocketAddr>,
    /// The addresses of this machine.
    own: Vec<IpAddr>,
    /// The address that the client has connected to.
    local: IpAddr,
}

impl PeerAddresses {
    pub(super) fn new(node: &Node, local: SocketAddr) -> Self {
        let own = interfaces().into_iter().flatten().flat_map(|card| card.addresses).collect();
        Self { links: node.net().addresses(), own, local: local.ip().to_canonical() }
    }

    /// Where the client reaches a linked peer's listener, if it can.
    pub(super) fn of(&self, peer: NodeId, bound: SocketAddr) -> Option<SocketAddr> {
        let link = self.links.get(&peer)?.ip().to_canonical();
        let elsewhere = Some(link).filter(|ip| !ip.is_loopback() && !self.own.contains(ip));
        client_address(bound, elsewhere, self.local)
    }
}

/// Where a client that reached this node at `local` finds a peer's listener. `elsewhere` is the IP address of
/// the peer's link, if the peer runs on another machine.
fn client_address(
    bound: SocketAddr,
    elsewhere: Option<IpAddr>,
    local: IpAddr,
) -> Option<SocketAddr> {
    match bound.ip().to_canonical() {
        ip if ip.is_unspecified() => {
            Some(SocketAddr::new(elsewhere.unwrap_or(local), bound.port()))
        }
        ip if ip.is_loopback() && (elsewhere.is_some() || !local.is_loopback()) => None,
        _ => Some(bound),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_only_sent_to_addresses_that_it_can_reach() {
        for (bound, elsewhere, local, expected) in [
            ("0.0.0.0:1", Some("192.0.2.2"), "127.0.0.1", Some("192.0.2.2:1")),
            ("0.0.0.0:1", None, "192.0.2.1", Some("192.0.2.1:1")),
            ("192.0.2.9:1", Some("192.0.2.2"), "192.0.2.1", Some("192.0.2.9:1")),
            ("127.0.0.1:1", None, "127.0.0.1", Some("127.0.0.1:1")),
            ("127.0.0.1:1", None, "192.0.2.1", None),
            ("127.0.0.1:1", Some("192.0.2.2"), "127.0.0.1", None),
        ] {
            let elsewhere = elsewhere.map(|ip| ip.parse().unwrap());
            let found = client_address(bound.parse().unwrap(), elsewhere, local.parse().unwrap());
            assert_eq!(found.map(|it| it.to_string()).as_deref(), expected, "{bound} {local}");
        }
    }
}
