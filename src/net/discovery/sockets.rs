//! Lists network interfaces and opens multicast DNS sockets on them.
//!
//! There is one socket per interface and IP version. All are bound to the mDNS port, which they share with other
//! programs on the machine (Avahi, systemd-resolved, a second node). A socket joins the multicast group only on its own
//! interface, so the receiving socket identifies the sender's network.

use std::io;
use std::io::ErrorKind::{TimedOut, WouldBlock};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

use super::message;
use crate::system::advice::is_lan_denial;

/// The port of multicast DNS (RFC 6762).
const PORT: u16 = 5353;
/// The mDNS multicast groups.
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);
/// The IP TTL, which lets a receiver check that a packet has passed no router (RFC 6762, section 11).
const MULTICAST_TTL: u32 = 255;
/// The maximum number of interfaces in use, each with up to two sockets. A machine with more interfaces, as for its
/// containers, uses those with the lowest indexes.
const INTERFACES_MAX: usize = 64;
/// How long a test of a socket waits for its own packet to loop back.
const LOOPBACK_TIMEOUT: Duration = Duration::from_secs(1);

/// The name prefixes of tunnels, and of the bridges of containers and virtual machines.
const VIRTUAL_NAME_PREFIXES: &str = "utun tun tap wg ppp ipsec tailscale zt awdl llw anpi bridge1 docker br- veth cni cali \
    flannel podman lxc lxd incus virbr vmnet vboxnet vEthernet VMware VirtualBox";

/// A network interface that is up, with its addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Interface {
    /// Its name, like `eth0`.
    pub name: String,
    /// The operating system's interface index.
    pub index: u32,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
}

/// A socket's IP version. For IPv4 it includes the interface's address, by which the socket options select an
/// interface.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IpFamily {
    V4(Ipv4Addr),
    V6,
}

/// Returns the network interfaces that are up and lead to other machines.
///
/// # Errors
/// When the operating system fails to list them.
pub fn interfaces() -> io::Result<Vec<Interface>> {
    let mut found: Vec<Interface> = Vec::new();
    let mut entries = if_addrs::get_if_addrs()?;
    entries.sort_by_key(|entry| (entry.index, entry.ip()));
    let loopbacks = Vec::from_iter(entries.iter().filter(|it| it.is_loopback()).map(|it| it.index));
    for entry in entries {
        // macOS has the link-local `fe80::1` on its loopback interface. That address leads to no other machine either.
        let is_internal =
            entry.is_loopback() || (entry.is_link_local() && loopbacks.contains(&entry.index));
        let is_usable = !is_internal && entry.is_oper_up();
        let Some(index) = entry.index.filter(|_| is_usable) else { continue };
        // The system lists one entry per address. After sorting, the entries of an interface are adjacent.
        if let Some(last) = found.last_mut().filter(|last| last.index == index) {
            last.addresses.push(entry.ip());
        } else if found.len() < INTERFACES_MAX {
            found.push(Interface { index, addresses: vec![entry.ip()], name: entry.name });
        }
    }
    Ok(found)
}

/// Returns the indexes of the interfaces that most likely lead to the LAN. Multicast has to work only on those.
///
/// Physical interfaces are preferred to virtual ones, and among equals those that have more than a link-local address.
pub(crate) fn lan_indexes(local_interfaces: &[Interface]) -> Vec<u32> {
    let system_entries = if_addrs::get_if_addrs().unwrap_or_default();
    // The lowest rank is the best, and `false` sorts before `true`.
    let rank_as_lan = |interface: &Interface| {
        let is_link_local = |address: &IpAddr| match address {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        (interface.is_virtual(&system_entries), interface.addresses.iter().all(is_link_local))
    };
    let best = local_interfaces.iter().map(rank_as_lan).min();
    local_interfaces
        .iter()
        .filter(|interface| Some(rank_as_lan(interface)) == best)
        .map(|interface| interface.index)
        .collect()
}

/// Whether the operating system denies LAN access to a node at `listen`, as macOS does without its Local Network
/// permission. That is assumed if sending an mDNS query fails on every physical interface, and on at least one with the
/// error of such a denial. Virtual interfaces are ignored, since every Mac has some that refuse multicast.
pub(crate) fn is_lan_denied(listen: SocketAddr) -> bool {
    let (system_entries, mut local_interfaces) =
        (if_addrs::get_if_addrs().unwrap_or_default(), interfaces().unwrap_or_default());
    local_interfaces.retain(|interface| {
        listen.ip().is_unspecified() || interface.addresses.contains(&listen.ip())
    });
    let send_query = |index, family| {
        open(index, family)?.send_to(&message::encode_query(), group_address(index, family))
    };
    let lans = lan_indexes(&local_interfaces);
    let physical = local_interfaces.iter().filter(|interface| {
        lans.contains(&interface.index) && !interface.is_virtual(&system_entries)
    });
    let send_results = Vec::from_iter(physical.flat_map(|interface| {
        interface.families().into_iter().map(|family| send_query(interface.index, family))
    }));
    send_results.iter().all(Result::is_err)
        && send_results.iter().any(|it| it.as_ref().is_err_and(is_lan_denial))
}

impl Interface {
    /// Whether this is a tunnel, a bridge for containers or virtual machines, or a loopback interface with a further
    /// address, as in WSL. `system_entries` is the system's list of all addresses.
    fn is_virtual(&self, system_entries: &[if_addrs::Interface]) -> bool {
        let is_tunnel_or_loopback = |entry: &if_addrs::Interface| {
            entry.index == Some(self.index) && (entry.is_p2p() || entry.is_loopback())
        };
        VIRTUAL_NAME_PREFIXES.split(' ').any(|prefix| self.name.starts_with(prefix))
            || system_entries.iter().any(is_tunnel_or_loopback)
    }

    /// Returns the IP versions for which the interface has an address.
    pub(super) fn families(&self) -> Vec<IpFamily> {
        let v4 = self.addresses.iter().find_map(|address| match address {
            IpAddr::V4(ip) => Some(IpFamily::V4(*ip)),
            IpAddr::V6(_) => None,
        });
        let v6 = self.addresses.iter().any(IpAddr::is_ipv6).then_some(IpFamily::V6);
        v4.into_iter().chain(v6).collect()
    }

    /// Tests multicast on this interface by sending a query and waiting for it to loop back. Returns one result per IP
    /// version, which is `Ok(false)` if nothing came back within 1 s.
    pub fn probe(&self) -> Vec<(&'static str, io::Result<bool>)> {
        let version_name = |family| if matches!(family, IpFamily::V6) { "IPv6" } else { "IPv4" };
        self.families()
            .into_iter()
            .map(|family| (version_name(family), self.probe_family(family)))
            .collect()
    }

    fn probe_family(&self, family: IpFamily) -> io::Result<bool> {
        let socket = open(self.index, family)?;
        let mut query = message::encode_query();
        // A random nonzero query id makes the packet recognizable, since nodes always send id 0.
        query.splice(..2, fastrand::u16(1..).to_be_bytes());
        socket.set_nonblocking(false)?;
        socket.send_to(&query, group_address(self.index, family))?;
        receives_own_packet(&socket, &query)
    }
}

/// Whether a blocking socket receives the packet that it has `sent` to itself, within `LOOPBACK_TIMEOUT`.
pub(crate) fn receives_own_packet(socket: &UdpSocket, sent: &[u8]) -> io::Result<bool> {
    let deadline = Instant::now() + LOOPBACK_TIMEOUT;
    let mut buffer = [0; message::PACKET_BYTES_MAX];
    loop {
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() {
            return Ok(false);
        }
        socket.set_read_timeout(Some(time_left))?;
        match socket.recv_from(&mut buffer) {
            Ok((length, _)) if buffer.get(..length) == Some(sent) => return Ok(true),
            Ok(_) => {}
            Err(error) if matches!(error.kind(), WouldBlock | TimedOut) => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns the address of the mDNS multicast group on an interface.
pub(super) fn group_address(index: u32, family: IpFamily) -> SocketAddr {
    match family {
        IpFamily::V4(_) => (GROUP_V4, PORT).into(),
        IpFamily::V6 => SocketAddrV6::new(GROUP_V6, PORT, 0, index).into(),
    }
}

/// Opens a non-blocking mDNS socket that sends and receives on one interface.
pub(super) fn open(index: u32, family: IpFamily) -> io::Result<UdpSocket> {
    let domain = if matches!(family, IpFamily::V6) { Domain::IPV6 } else { Domain::IPV4 };
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    if family == IpFamily::V6 {
        socket.set_only_v6(true)?;
    }
    // Bind before joining the group, as Microsoft recommends.
    crate::system::bind_to_group(&socket, group_address(index, family), index)?;
    match family {
        IpFamily::V4(address) => {
            socket.join_multicast_v4(&GROUP_V4, &address)?;
            socket.set_multicast_if_v4(&address)?;
            socket.set_multicast_ttl_v4(MULTICAST_TTL)?;
            // Two nodes of one machine should find each other as well.
            socket.set_multicast_loop_v4(true)?;
        }
        IpFamily::V6 => {
            socket.join_multicast_v6(&GROUP_V6, index)?;
            socket.set_multicast_if_v6(index)?;
            socket.set_multicast_hops_v6(MULTICAST_TTL)?;
            socket.set_multicast_loop_v6(true)?;
        }
    }
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}
