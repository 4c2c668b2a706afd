//! Finds out whether the operator has referred a node to other nodes. An empty node then waits for one of them.
//!
//! All nodes of a cluster may share one list of peers, and the list of a one-node cluster has only that node. So the
//! node's own addresses do not count.

use std::net::SocketAddr;
use std::time::Duration;

use async_std::future::timeout;

use super::NodeConfig;
use crate::net::discovery::{interfaces, is_own_address};
use crate::net::lookup;
use crate::protocol::lifecycle::startup::Referral;
use crate::task;

/// How long the lookups of the peers' names may delay a start. Without a network, one can take many seconds.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

/// Returns the node's referral. A name that cannot be resolved in time counts as another node's.
pub(crate) async fn find(config: &NodeConfig) -> Option<Referral> {
    if config.referral.is_some() {
        return config.referral;
    }
    let addresses = config.peers.iter().map(|peer| (peer.ip().to_string(), peer.port()));
    let mut peers: Vec<_> = addresses.chain(config.peer_hosts.iter().cloned()).collect();
    peers.retain(|peer| Some(peer) != config.advertise.as_ref());
    let listen = config.listen;
    if peers.is_empty() {
        return None;
    } else if peers.iter().any(|(_, port)| *port != listen.port()) {
        return Some(Referral::Peer);
    }
    let check = task::spawn_blocking(move || peers.iter().all(|(host, _)| is_own(host, listen)));
    let are_all_own = timeout(LOOKUP_TIME_MAX, check).await.unwrap_or(false);
    (!are_all_own).then_some(Referral::Peer)
}

/// Whether all addresses of `host`, at the port of `listen`, lead to the socket that is bound there. Blocks.
fn is_own(host: &str, listen: SocketAddr) -> bool {
    let interfaces = interfaces().unwrap_or_default();
    lookup(host, listen.port(), listen)
        .is_ok_and(|found| found.into_iter().all(|it| is_own_address(it, listen, &interfaces)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::NodeIdentity;

    #[test]
    fn a_nodes_own_addresses_are_no_referral() {
        for (listen, peers, is_referred) in [
            ("127.0.0.1:7400", &[][..], false),
            ("127.0.0.1:7400", &[("127.0.0.1", 7400), ("localhost", 7400)], false),
            ("0.0.0.0:7400", &[("127.0.1.1", 7400), ("mapped", 17400)], false),
            ("127.0.0.1:7400", &[("127.0.0.1", 7400), ("127.0.0.2", 7400)], true),
            ("0.0.0.0:7400", &[("localhost", 7400), ("localhost", 7410)], true),
            ("0.0.0.0:7400", &[("192.0.2.77", 7400)], true),
            // The socket cannot use an IPv6 address, so this lookup fails.
            ("0.0.0.0:7400", &[("::1", 7400)], true),
        ] {
            let mut config = NodeConfig::new("ada", NodeIdentity::fresh().unwrap());
            config.listen = listen.parse().unwrap();
            config.peer_hosts = peers.iter().map(|&(host, port)| (host.to_owned(), port)).collect();
            config.advertise = Some(("mapped".to_owned(), 17400));
            let referral = task::block_on(find(&config));
            assert_eq!(referral, is_referred.then_some(Referral::Peer), "{listen} {peers:?}");
        }
    }
}
