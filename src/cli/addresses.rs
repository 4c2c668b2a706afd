//! Finds the addresses at which other machines can reach a local listener.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use crate::net::discovery::{interfaces, lan_indexes};
use crate::server::host::addresses::is_link_local;

/// Returns the address that is most likely to be reachable, for use in a URL.
pub(super) fn reachable(listen: SocketAddr) -> String {
    all_reachable(listen).swap_remove(0)
}

/// Returns every address of `all_reachable` as one value of `--peer`. The default route's address is not enough,
/// because it may belong to a NAT or VPN that no peer can reach.
pub(super) fn as_peers(listen: SocketAddr) -> String {
    all_reachable(listen).join(",")
}

/// Returns the addresses at which other machines may reach `listen`, the most likely one first. There is always at
/// least one: without a network it is the loopback address, since any peer must then be local.
fn all_reachable(listen: SocketAddr) -> Vec<String> {
    let mut ips = if listen.ip().is_unspecified() { lan_ips() } else { vec![listen.ip()] };
    // Prefer IPv4, because a node dials IPv6 only if it listens on IPv6 itself.
    if listen.is_ipv4() || ips.iter().any(IpAddr::is_ipv4) {
        ips.retain(IpAddr::is_ipv4);
    }
    if ips.is_empty() {
        ips.push(Ipv4Addr::LOCALHOST.into());
    }
    ips.into_iter().map(|ip| SocketAddr::new(ip, listen.port()).to_string()).collect()
}

/// Returns the default route's address, followed by the other LAN addresses that need no IPv6 zone.
fn lan_ips() -> Vec<IpAddr> {
    let (all_interfaces, default_ip) = (interfaces().unwrap_or_default(), default_route_ip());
    let lans = lan_indexes(&all_interfaces);
    let ips = all_interfaces
        .into_iter()
        .filter(|it| lans.contains(&it.index))
        .flat_map(|it| it.addresses);
    let others = ips.filter(|ip| Some(*ip) != default_ip && (ip.is_ipv4() || !is_link_local(*ip)));
    default_ip.into_iter().chain(others).collect()
}

/// Returns the local address of the default route. Connecting a UDP socket sends nothing; it only looks up the route.
/// The target is a documentation address (RFC 5737).
fn default_route_ip() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}
