//! The addresses by which other machines reach a listener of this one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use crate::net::discovery::{interfaces, lan_indexes};
use crate::server::host::addresses::is_link_local;

/// The most likely address, for a URL.
pub(super) fn reachable(listen: SocketAddr) -> String {
    all(listen).swap_remove(0)
}

/// Every LAN address, as a value of `--peer`. The default route may lead to a NAT or a VPN that no peer can enter.
pub(super) fn as_peers(listen: SocketAddr) -> String {
    all(listen).join(",")
}

/// At least one address. Without a network, others are on this machine.
fn all(listen: SocketAddr) -> Vec<String> {
    let mut ips = if listen.ip().is_unspecified() { lan_ips() } else { vec![listen.ip()] };
    // A node dials IPv6 only if it was told to listen on it.
    if listen.is_ipv4() || ips.iter().any(IpAddr::is_ipv4) {
        ips.retain(IpAddr::is_ipv4);
    }
    if ips.is_empty() {
        ips.push(Ipv4Addr::LOCALHOST.into());
    }
    ips.into_iter().map(|ip| SocketAddr::new(ip, listen.port()).to_string()).collect()
}

/// The default route's address, and then the others that need no zone.
fn lan_ips() -> Vec<IpAddr> {
    let (cards, first) = (interfaces().unwrap_or_default(), default_route_ip());
    let lans = lan_indexes(&cards);
    let ips = cards.into_iter().filter(|it| lans.contains(&it.index)).flat_map(|it| it.addresses);
    let others = ips.filter(|ip| Some(*ip) != first && (ip.is_ipv4() || !is_link_local(*ip)));
    first.into_iter().chain(others).collect()
}

/// Connecting a UDP socket sends nothing; it only looks up the route. The target is a documentation address (RFC 5737).
fn default_route_ip() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}
