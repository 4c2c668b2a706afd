//! `doctor`'s checks of ports, network interfaces and multicast.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use listeners::{Listener, Process, Protocol, SocketState};

use super::{Finding, Health};
use crate::net::discovery::{
    Interface, interfaces, is_lan_denied, lan_indexes, receives_own_packet,
};
use crate::system::{self, advice};

/// The port of multicast DNS.
pub(super) const MDNS_PORT: u16 = 5353;
/// The smallest MTU that passes. It is IPv6's minimum, and has room for QUIC's packets of 1,200 bytes with their IP and
/// UDP headers.
const MTU_MIN: u32 = 1280;

/// `None` if no node is running; otherwise its process id, if that is visible.
type NodeProcess = Option<Option<u32>>;

/// Checks that the UDP port for peers is free or held by a node.
pub(super) fn check_udp_port(listen: SocketAddr, node_process: NodeProcess) -> Finding {
    let bound = UdpSocket::bind(listen).map(drop);
    port_finding("peer port", "UDP", "--listen", listen, bound, node_process)
}

/// Checks that a TCP port is free or held by a node. `flag` is the setting that selects the port.
pub(super) fn check_tcp_port(
    check: &'static str,
    flag: &str,
    address: SocketAddr,
    node_process: NodeProcess,
) -> Finding {
    let bound = TcpListener::bind(address).map(drop);
    port_finding(check, "TCP", flag, address, bound, node_process)
}

/// Turns the result of binding `address` into a finding. A port in use is no problem if a Quorumor process holds it.
fn port_finding(
    check: &'static str,
    protocol: &str,
    flag: &str,
    address: SocketAddr,
    bound: io::Result<()>,
    node_process: NodeProcess,
) -> Finding {
    let error = match bound {
        Ok(()) => return Finding::ok(check, format!("{address} ({protocol}) is free")),
        Err(error) => error,
    };
    match error.kind() {
        io::ErrorKind::AddrInUse => match port_holder(protocol, address.port()) {
            Some(process)
                if node_process == Some(Some(process.pid)) || is_this_program(&process) =>
            {
                Finding::ok(
                    check,
                    format!("{address} ({protocol}): in use by a node (process {})", process.pid),
                )
            }
            Some(Process { pid, name, .. }) => Finding::fail(
                check,
                format!("{address} ({protocol}) is taken by {name} (process {pid})"),
                format!("stop that program, or choose another address with {flag}"),
            ),
            // The holder is hidden, as when it belongs to another account.
            None if node_process.is_some() => Finding::skipped(
                check,
                format!("{address} ({protocol}): in use, probably by the running node"),
            ),
            None => Finding::fail(
                check,
                format!("{address} ({protocol}) is taken by another program"),
                format!(
                    "{} shows which; stop it, or choose another address with {flag}",
                    advice::SHOW_LISTENERS
                ),
            ),
        },
        io::ErrorKind::AddrNotAvailable => Finding::fail(
            check,
            format!("no network interface of this machine has the address {}", address.ip()),
            format!("choose a local address with {flag}, or 0.0.0.0 for all"),
        ),
        io::ErrorKind::PermissionDenied => Finding::fail(
            check,
            format!("{address} ({protocol}) is a privileged port"),
            format!("choose a port of 1024 or higher with {flag}"),
        ),
        _ => Finding::fail(
            check,
            format!("{address} ({protocol}): {error}"),
            format!("choose another address with {flag}"),
        ),
    }
}

/// Returns the id of the process that listens on a TCP port, if it is visible.
pub(super) fn tcp_holder_pid(port: u16) -> Option<u32> {
    port_holder("TCP", port).map(|it| it.pid)
}

/// Whether `process` runs Quorumor, such as a node or `quorumor invite`.
fn is_this_program(process: &Process) -> bool {
    let is_own_file = std::env::current_exe().is_ok_and(|it| it.as_os_str() == &*process.path);
    process.name.trim_end_matches(".exe") == "quorumor"
        || (is_own_file && process.pid != std::process::id())
}

/// Returns the process that holds a port. Processes of other accounts may be hidden.
fn port_holder(protocol: &str, port: u16) -> Option<Process> {
    let protocol = if protocol == "UDP" { Protocol::UDP } else { Protocol::TCP };
    let is_on_port = |listener: &Listener| {
        listener.protocol == protocol
            && listener.socket.port() == port
            && (protocol == Protocol::UDP || listener.state == SocketState::Listen)
    };
    Some(listeners::get_all().ok()?.into_iter().find(is_on_port)?.process)
}

/// Reports a failure or a warning if the system denies LAN access to a node at `listen`.
pub(super) fn check_lan_permission(listen: SocketAddr, is_denial_fatal: bool) -> Option<Finding> {
    let report = if is_denial_fatal { Finding::fail } else { Finding::warn };
    is_lan_denied(listen)
        .then(|| report("permission", advice::LAN_DENIED_CAUSE, advice::LAN_DENIED_REMEDY))
}

/// Checks the addresses, MTU, multicast and UDP delivery of each network interface.
pub(super) fn check_interfaces(listen: SocketAddr) -> Vec<Finding> {
    if listen.ip().is_loopback() {
        let description = format!("only this machine can reach {listen}");
        return vec![Finding::skipped("network", description)];
    }
    let local_interfaces = match interfaces() {
        Ok(local_interfaces) => local_interfaces,
        Err(error) => {
            return vec![Finding::warn(
                "network",
                format!("cannot list network interfaces: {error}"),
                "name the other peers with --peer ADDR",
            )];
        }
    };
    let local_interfaces: Vec<_> = local_interfaces
        .into_iter()
        .filter(|interface| {
            listen.ip().is_unspecified() || interface.addresses.contains(&listen.ip())
        })
        .collect();
    if local_interfaces.is_empty() {
        return vec![Finding::fail(
            "network",
            "no external network interface is up",
            advice::NO_NETWORK_REMEDY,
        )];
    }
    let multicast_findings = Vec::from_iter(local_interfaces.iter().map(check_multicast));
    // Every Mac has interfaces that refuse multicast. Discovery needs only one LAN interface on which it works. If
    // there is one, the warnings about the other interfaces become `ok` findings.
    let lan_interface_indexes = lan_indexes(&local_interfaces);
    let on_lan = local_interfaces
        .iter()
        .zip(&multicast_findings)
        .filter(|(interface, _)| lan_interface_indexes.contains(&interface.index));
    let multicast_works = on_lan
        .flat_map(|(_, multicast_findings)| multicast_findings)
        .any(|finding| finding.health == Health::Ok);
    let downgrade = |finding: Finding| {
        if multicast_works && finding.health != Health::Ok {
            Finding::ok(
                finding.check,
                format!("{}; discovery uses another interface", finding.what),
            )
        } else {
            finding
        }
    };
    let findings = local_interfaces.iter().zip(multicast_findings).flat_map(
        |(interface, multicast_findings)| {
            [
                vec![check_mtu(interface)],
                multicast_findings.into_iter().map(downgrade).collect(),
                check_self_delivery(interface),
            ]
            .concat()
        },
    );
    findings.collect()
}

fn check_mtu(interface: &Interface) -> Finding {
    let addresses: Vec<_> = interface.addresses.iter().map(ToString::to_string).collect();
    let description = format!("{} has {}", interface.name, addresses.join(", "));
    match system::mtu(&interface.name) {
        Some(mtu) if mtu < MTU_MIN => Finding::fail(
            "network",
            format!("{description}; MTU {mtu} is too small for QUIC"),
            format!("`ip link set {} mtu {MTU_MIN}` or more", interface.name),
        ),
        Some(mtu) => Finding::ok("network", format!("{description}; MTU {mtu}")),
        None => Finding::ok("network", description),
    }
}

/// Checks that multicast discovery could work on this interface. One working IP version is enough.
fn check_multicast(interface: &Interface) -> Vec<Finding> {
    let name = &interface.name;
    let loopback_results = interface.probe();
    let fix = |description: &str| {
        format!(
            "{description}; until then name the other peers with --peer ADDR, or stay with --discovery off"
        )
    };
    let working_ip_versions: Vec<_> = loopback_results
        .iter()
        .filter(|(_, result)| matches!(result, Ok(true)))
        .map(|(ip_version, _)| *ip_version)
        .collect();
    if !working_ip_versions.is_empty() {
        let description =
            format!("{name}: multicast loopback works ({})", working_ip_versions.join(", "));
        return vec![Finding::ok("multicast", description)];
    }
    let to_finding = |(ip_version, result): (&str, io::Result<bool>)| match result {
        Err(error) => Finding::warn(
            "multicast",
            format!("{name} ({ip_version}): {error}"),
            fix(&format!(
                "{}, turn on multicast for {name}, and look for 224.0.0.0/4 in {}",
                advice::remedy_for_send_error(&error),
                advice::SHOW_ROUTES
            )),
        ),
        Ok(_) => Finding::warn(
            "multicast",
            format!("{name} ({ip_version}): a multicast probe was not received"),
            fix(&format!("let UDP port {MDNS_PORT} through the firewall")),
        ),
    };
    loopback_results.into_iter().map(to_finding).collect()
}

/// Checks that a UDP packet to this interface's own address arrives.
fn check_self_delivery(interface: &Interface) -> Vec<Finding> {
    // Skip link-local IPv6 addresses, which would need a zone.
    let own_address = interface.addresses.iter().filter(|address| match address {
        IpAddr::V4(_) => true,
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    });
    // Prefer IPv4.
    let Some(own_address) = own_address.min_by_key(|address| address.is_ipv6()) else {
        return Vec::new();
    };
    vec![match packet_arrives(*own_address) {
        Ok(true) => Finding::ok("udp", format!("a packet to {own_address} arrives")),
        Ok(false) => Finding::warn(
            "udp",
            format!(
                "a packet to {own_address} does not arrive, although it is this machine's own address"
            ),
            "let UDP through the firewall",
        ),
        Err(error) => Finding::warn(
            "udp",
            format!("no packet can be sent to {own_address}: {error}"),
            format!("{} shows the routes", advice::SHOW_ROUTES),
        ),
    }]
}

/// Whether a UDP packet that a socket at `own_address` sends to itself is received.
fn packet_arrives(own_address: IpAddr) -> io::Result<bool> {
    let socket = UdpSocket::bind((own_address, 0))?;
    let payload = fastrand::u64(..).to_be_bytes();
    socket.send_to(&payload, socket.local_addr()?)?;
    receives_own_packet(&socket, &payload)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_port_in_use_is_reported_with_its_process() {
        let taken = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = taken.local_addr().unwrap();
        let finding = check_udp_port(address, Some(None));
        assert_eq!(finding.health, Health::Fail, "{finding:?}");
        let process = std::process::id().to_string();
        assert!(finding.what.contains(&process), "{finding:?} does not name {process}");
        let any = check_udp_port((Ipv4Addr::LOCALHOST, 0).into(), None);
        assert_eq!(any.health, Health::Ok, "{any:?}");

        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let finding = check_tcp_port("redis port", "--resp", taken.local_addr().unwrap(), None);
        assert!(finding.what.contains(&process), "{finding:?}");
        assert!(finding.fix.unwrap().contains("--resp"));
        let nowhere = check_udp_port("198.51.100.77:7400".parse().unwrap(), None);
        assert!(nowhere.what.contains("no network interface"), "{nowhere:?}");
    }
}
