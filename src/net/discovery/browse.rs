//! A one-off mDNS search for nodes on the LAN, for `quorumor doctor` and for joining by invitation. It announces
//! nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use async_io::Async;
use futures_lite::future;

use super::message::{self, MdnsPacket, PACKET_BYTES_MAX, Tag};
use super::sockets::{self, IpFamily};
use super::{FOUND_NODES_MAX, best_address, interfaces, is_own_address};
use crate::net::socket::pause;
use crate::task;

/// How long to wait for answers after each query. A node ignores queries for 1 s after it has answered one, so the
/// first and the last query are more than 1 s apart.
const QUERY_INTERVAL: Duration = Duration::from_millis(600);
const QUERIES: usize = 3;

/// Returns the addresses of the other nodes that a node listening at `listen` can see on the LAN, whichever cluster
/// they belong to. Each maps to whether the node there announces one of `tags`, the hashes that identify our cluster.
pub(in crate::net) async fn browse(listen: SocketAddr, tags: &[Tag]) -> BTreeMap<SocketAddr, bool> {
    let mut local_interfaces = interfaces().unwrap_or_default();
    local_interfaces.retain(|interface| {
        listen.ip().is_unspecified() || interface.addresses.contains(&listen.ip())
    });
    let families_by_interface = local_interfaces.iter().flat_map(|interface| {
        interface.families().into_iter().map(|family| (interface.index, family))
    });
    let spawn_query =
        |(index, family)| task::spawn(query_interface(index, family, listen, tags.to_vec()));
    let mut found = BTreeMap::new();
    // Collect the tasks first, so that all interfaces are queried concurrently.
    for query in families_by_interface.map(spawn_query).collect::<Vec<_>>() {
        for (address, is_ours) in query.await {
            *found.entry(address).or_default() |= is_ours;
        }
    }
    found.retain(|address, _| !is_own_address(*address, listen, &local_interfaces));
    found
}

/// Queries on one interface, and returns the addresses found as `browse` does. An interface that cannot multicast
/// yields nothing; `Interface::probe` reports why.
async fn query_interface(
    interface_index: u32,
    family: IpFamily,
    listen: SocketAddr,
    tags: Vec<Tag>,
) -> BTreeMap<SocketAddr, bool> {
    let mut found = BTreeMap::new();
    let Ok(socket) = sockets::open(interface_index, family).and_then(Async::new) else {
        return found;
    };
    let send_queries = async {
        for _ in 0..QUERIES {
            socket
                .get_ref()
                .send_to(&message::encode_query(), sockets::group_address(interface_index, family))
                .ok();
            pause(QUERY_INTERVAL).await;
        }
    };
    let collect_answers = async {
        let mut buffer = [0; PACKET_BYTES_MAX];
        loop {
            // Errors are ignored, because Windows reports one for a packet that is merely longer than the buffer.
            if let Ok((length, from)) = socket.recv_from(&mut buffer).await
                && let Some(MdnsPacket::Nodes(nodes)) =
                    buffer.get(..length).and_then(message::parse_packet)
            {
                for node in nodes {
                    let address = best_address(&node, from, interface_index, listen);
                    if let Some(address) = address.filter(|_| found.len() < FOUND_NODES_MAX) {
                        *found.entry(address).or_default() |= tags.contains(&node.tag);
                    }
                }
            }
            // Yield, so that a packet flood cannot starve the future that ends the search.
            future::yield_now().await;
        }
    };
    future::or(send_queries, collect_answers).await;
    found
}
