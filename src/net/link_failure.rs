//! Diagnoses why a peer is not linked, and suggests a remedy.
//!
//! The log, `/status`, the dashboard and `quorumor doctor` all take their texts from here.
//!
//! If a peer refuses the connection, its reason is the cause. If it is silent, `LinkFailure::diagnose` tries its
//! address from separate UDP and TCP sockets, and derives the cause from the errors that they report.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use async_io::Async;
use futures_lite::future;
use serde::Serialize;

use super::RefusedReason;
use super::cluster_id::{FOREIGN_DATA_PREFIX, MISSING_GUARD_PREFIX};
use super::socket::pause;
use crate::system::advice::{LAN_DENIED_CAUSE, LAN_DENIED_REMEDY, is_lan_denial};

/// How long `LinkFailure::diagnose` waits for an ICMP error. Linux gives up on ARP after 3 seconds.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the result of the TCP attempt is delayed. To TCP, a firewall's rejection looks like a missing host. The UDP
/// attempts recognize the rejection, and this delay lets their result come first.
const TCP_RESULT_DELAY: Duration = Duration::from_secs(2);

/// Why a peer is not linked, and the remedy. The cause may quote the peer, without control characters.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct LinkFailure {
    /// A stable name for the cause, such as `wrong_secret`.
    pub(crate) kind: String,
    pub(crate) cause: String,
    pub(crate) remedy: &'static str,
}

impl LinkFailure {
    pub(super) const OTHER_CLUSTER: &str = "other_cluster";
    pub(super) const NO_ANSWER: &str = "no_answer";

    /// The failure when one end refused the other.
    pub(super) fn refusal(reason: RefusedReason, cause: &str) -> Self {
        let remedy = match reason {
            RefusedReason::WrongSecret => {
                "give every machine one secret: with `quorumor invite` and --join, or as a copy with --secret-file. \
                 Nodes without a secret need the same password, and release 0.12 or later if they have one"
            }
            RefusedReason::Cluster if cause.contains(FOREIGN_DATA_PREFIX) => {
                "restart that node with its former secret and name, or start it empty with a new \
                 --data directory. To merge on purpose, restart one of the two once with --merge; \
                 each side can then overwrite and delete the other's keys"
            }
            RefusedReason::Cluster if cause.contains(MISSING_GUARD_PREFIX) => {
                "restart that node with those flags. A program that embeds it sets `password` or `unguarded`"
            }
            RefusedReason::Cluster => "give every node the same --cluster, --shards and --replicas",
            RefusedReason::Clone => {
                "stop the copy and start it with an empty --data directory; it syncs from its peers"
            }
            RefusedReason::Version => {
                // Advice follows the facts, and that of an earlier release is wrong.
                let facts = cause.split_once("; ").map_or(cause, |(facts, _)| facts);
                return Self::new(reason, facts, super::hello::UPGRADE_ADVICE);
            }
            RefusedReason::NoCertificate | RefusedReason::Malformed => {
                "check that the program at this address is a Quorumor node"
            }
            RefusedReason::Silent => {
                "check that both firewalls let the nodes' UDP ports through, in both directions"
            }
            RefusedReason::Quarantined | RefusedReason::Busy => {
                "wait for the next attempt; if it fails too, read the logs of both nodes"
            }
        };
        Self::new(reason, cause, remedy)
    }

    /// The failure when a node on the LAN announces the discovery tag of another cluster.
    pub(super) fn other_cluster() -> Self {
        Self::new(
            Self::OTHER_CLUSTER,
            "it is announced on the LAN with another secret or cluster name",
            "if it should be in this cluster, start it with --join, or give both nodes the same --secret-file and --cluster",
        )
    }

    /// The failure when a name does not resolve, or an address cannot be dialled.
    pub(super) fn bad_address(error: impl Display) -> Self {
        Self::new(
            "bad_address",
            format_args!("the address cannot be used: {error}"),
            "correct --peer or its DNS record; an IPv6 peer needs --listen [::]:PORT",
        )
    }

    /// Returns a failure if this machine refuses to send from `local` to `address`, as macOS does without its Local
    /// Network permission. Sends a test datagram, which nodes ignore.
    pub(super) fn lan_denial(local: IpAddr, address: SocketAddr) -> Option<Self> {
        // A new socket has received no ICMP error yet, so an error of its first send comes from this machine.
        let error = bind_towards(local, address).ok()?.send_to(&[0], address).err()?;
        is_lan_denial(&error).then(|| Self::new("denied", LAN_DENIED_CAUSE, LAN_DENIED_REMEDY))
    }

    /// Finds out why `address` does not answer a node that listens on `local`. The UDP probe is repeated every
    /// `interval`, because a host sends only about one ICMP error per second and may not answer the first.
    pub(super) async fn diagnose(local: IpAddr, address: SocketAddr, interval: Duration) -> Self {
        if let Some(lan_denial) = Self::lan_denial(local, address) {
            return lan_denial;
        }
        let timeout = async {
            pause(DIAGNOSIS_TIMEOUT).await;
            Self::new(
                Self::NO_ANSWER,
                "no answer: a firewall drops the packets, or the host is off",
                "open this UDP port in the peer's firewall; `quorumor doctor` there shows how",
            )
        };
        let rejection =
            async { Self::from_udp_error(&await_udp_error(local, address, interval).await, local) };
        future::or(rejection, future::or(await_missing_host(address), timeout)).await
    }

    fn from_udp_error(error: &io::Error, local: IpAddr) -> Self {
        match error.kind() {
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Self::new(
                "no_listener",
                "the host is up, but nothing listens on this UDP port, or its firewall rejects it",
                "start the node there and check its --listen; without a secret it listens on \
                 loopback only",
            ),
            ErrorKind::HostUnreachable | ErrorKind::PermissionDenied => Self::new(
                "rejected",
                "a firewall or router rejects the packets",
                "open this UDP port in both firewalls; `quorumor doctor` on each machine shows how",
            ),
            _ if local.is_loopback() => Self::new(
                "no_route",
                format_args!(
                    "this node listens on {local}, from where it reaches only this machine"
                ),
                "start it with a secret, as with --join, and without --listen",
            ),
            _ => Self::new(
                "no_route",
                format_args!("no route to this address: {error}"),
                "check the address, this machine's network and its --listen",
            ),
        }
    }

    fn new(kind: impl Display, cause: impl Display, remedy: &'static str) -> Self {
        Self { kind: kind.to_string(), cause: cause.to_string(), remedy }
    }
}

/// Binds a free port from which a node that listens on `local` would reach `address`.
pub(super) fn bind_towards(local: IpAddr, address: SocketAddr) -> io::Result<UdpSocket> {
    let ip = match address {
        _ if !local.is_unspecified() => local,
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    UdpSocket::bind((ip, 0))
}

/// Sends one-byte datagrams, which a node ignores, until the connected socket reports an error.
async fn await_udp_error(local: IpAddr, address: SocketAddr, interval: Duration) -> io::Error {
    let connect = |socket: UdpSocket| {
        socket.connect(address)?;
        socket.set_nonblocking(true).map(|()| socket)
    };
    let socket = match bind_towards(local, address).and_then(connect) {
        Ok(socket) => socket,
        Err(error) => return error,
    };
    loop {
        let error_of = |result: io::Result<usize>| {
            result.err().filter(|error| error.kind() != ErrorKind::WouldBlock)
        };
        let send_error = error_of(socket.send(&[0]));
        pause(interval).await;
        // Also try a read, because Windows reports an ICMP error only there.
        if let Some(error) = send_error.or_else(|| error_of(socket.recv(&mut [0; 2048]))) {
            return error;
        }
    }
}

/// Completes only if a TCP connection fails with "host unreachable", which is taken to mean that no host has the
/// address. Linux reports a missing host to TCP sockets but not to UDP sockets.
async fn await_missing_host(address: SocketAddr) -> LinkFailure {
    let connected = async { Async::<TcpStream>::connect(address).await.map(drop) };
    let (result, ()) = future::zip(connected, pause(TCP_RESULT_DELAY)).await;
    match result {
        Err(error) if error.kind() == ErrorKind::HostUnreachable => LinkFailure::new(
            "no_host",
            "no host has this address",
            "check the address, and that the machine is on and in this network",
        ),
        _ => future::pending().await,
    }
}
