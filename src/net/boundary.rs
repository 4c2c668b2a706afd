//! The types that `net` shares with the layers above: configuration, events, statistics and errors.
//!
//! Invariants: these types are plain values, apart from the `Handler` callback and the `Emulation` handle in
//! `NetConfig`. Every bound in [`Limits`] has a default that suits a LAN of ordinary machines.
//!
//! A *link* is the QUIC connection to one peer, and a *frame* is one message on a link. Each frame travels on a *lane*
//! (`Lane`): a *push* carries a live write, an *exchange* is a sequence of related frames, and *talk* is pub/sub.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Net;
use super::emulation::{Emulation, EmulationCount};
use super::hello::{self, RefusedReason};
use super::identity::{IdentityError, NodeIdentity, Secret};
use super::socket::DatagramCount;
use crate::protocol::model::id::NodeId;
use crate::protocol::profile::ProfileError;

/// The callback for all network events. The tasks that serve the connections call it, so it must be short and must not
/// block.
pub type Handler = Arc<dyn Fn(&Net, NetEvent) + Send + Sync>;

/// A node's network configuration.
#[derive(Debug)]
pub struct NetConfig {
    /// The address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// This node's key pair and id.
    pub identity: NodeIdentity,
    /// The cluster's shared secret.
    pub secret: Secret,
    /// The cluster's name, which keeps two clusters with the same secret from merging by accident. Up to 128 bytes.
    pub cluster: String,
    /// The node's human-readable name. Up to 128 bytes.
    pub name: String,
    /// The highest wire level (protocol version) that this node speaks. A peer with no level in common is refused.
    /// With `Net::bind` and `Net::bind_with` it is also the lowest level, so the node links only at this one.
    pub version: u8,
    /// Opaque data of the layers above, sent to each peer in the handshake. Up to 4 KiB.
    pub hello: Vec<u8>,
    /// A network to emulate around this node.
    pub emulation: Option<Emulation>,
    /// Limits on peers, frames and queues.
    pub limits: Limits,
}

/// Limits on the resources that peers may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of linked peers.
    pub peers_max: usize,
    /// The maximum size of a pushed frame or a pub/sub frame, in bytes. A larger write is sent in an exchange.
    pub push_frame_bytes_max: usize,
    /// The maximum size of an exchange's frame, in bytes: the largest value that may be written, plus a margin.
    pub exchange_frame_bytes_max: usize,
    /// The capacity of one peer's push queue, in bytes. A push that does not fit is dropped, and the next anti-entropy
    /// round delivers its write.
    pub push_queue_bytes_max: usize,
    /// The total capacity of all exchange queues to one peer, including the pub/sub queue, in bytes.
    pub exchange_queue_bytes_max: usize,
    /// The capacity of one peer's pub/sub queue, in bytes. Messages that do not fit are lost.
    pub talk_queue_bytes_max: usize,
    /// The maximum total size of incomplete frames from one peer, in bytes. A peer that exceeds it is disconnected.
    pub receive_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            peers_max: 256,
            push_frame_bytes_max: 1 << 20,
            exchange_frame_bytes_max: 72 << 20,
            push_queue_bytes_max: 4 << 20,
            exchange_queue_bytes_max: 80 << 20,
            talk_queue_bytes_max: 4 << 20,
            receive_bytes_max: 96 << 20,
        }
    }
}

/// How a frame is transported within a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// One long-lived stream in each direction. Frames arrive in order, and are dropped when the queue is full.
    Push,
    /// A separate stream for each exchange (a sequence of related frames) and direction. Frames arrive in order within
    /// their exchange.
    Exchange {
        /// Identifies the exchange on this link. The side that opens it chooses the id. The two sides' ids must not
        /// collide: draw them at random, or give one side the odd numbers and the other the even ones.
        id: u64,
        /// Whether this is the sender's last frame in the exchange.
        last: bool,
    },
    /// One stream in each direction for pub/sub messages, with the lowest priority. Frames arrive in order, and are
    /// dropped when the queue is full. The receiver sees them as an exchange.
    Talk,
    /// A single packet, which is unordered and never retransmitted. It is refused if a small send buffer is full. The
    /// minimum size is 2 bytes, because the link uses one-byte datagrams itself. The maximum depends on the path, and
    /// is at least [`DATAGRAM_BYTES_MAX`]. Any other size is refused as if the queue were full.
    Datagram,
}

/// The largest [`Lane::Datagram`] frame that every path carries, in bytes: QUIC's minimum packet size of 1,200 minus
/// QUIC's own overhead.
pub const DATAGRAM_BYTES_MAX: usize = 1_100;

/// The result of sending a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a frame that was not queued is gone"]
pub enum Sent {
    /// The frame was queued. It is still lost if the link breaks.
    Queued,
    /// The peer's queue is full, too many exchanges are open, or the frame's size is invalid for its lane.
    QueueFull,
    /// There is no link to that peer.
    NotConnected,
}

/// An event passed to the handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetEvent {
    /// A link to a peer has come up.
    Up {
        /// The peer's id, from its certificate.
        peer: NodeId,
        /// The name that the peer reported.
        name: String,
        /// The peer's address.
        address: SocketAddr,
        /// The round trip measured during the handshake.
        round_trip: Duration,
        /// The peer's opaque handshake data ([`NetConfig::hello`]).
        hello: Bytes,
    },
    /// The link to a peer is gone; the addresses given to [`Net::dial`] are tried again.
    Down {
        /// The peer's id.
        peer: NodeId,
        /// A human-readable reason.
        reason: String,
    },
    /// A frame arrived.
    Frame {
        /// The sender.
        peer: NodeId,
        /// The lane that the frame arrived on.
        lane: Lane,
        /// The contents. They may share a buffer with other frames, so copy any part that is retained.
        bytes: Bytes,
    },
    /// This node is a duplicate and must shut down: another running node has the same identity, and has been running
    /// longer. Several peers may report this.
    GivesWay {
        /// A human-readable explanation that names the other node.
        why: String,
    },
    /// This node refused a new connection, or a peer refused this node's. If a link that was already up is closed for
    /// such a reason, the event is `Down` instead.
    Refused {
        /// The remote address.
        address: SocketAddr,
        /// The category under which the refusal is counted.
        reason: RefusedReason,
        /// A human-readable explanation.
        why: String,
    },
}

/// A snapshot of the link to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's id.
    pub id: NodeId,
    /// The name that the peer reported.
    pub name: String,
    /// The peer's address.
    pub address: SocketAddr,
    /// The smoothed round trip.
    pub round_trip: Duration,
    /// When the link came up.
    pub since: Instant,
    /// UDP packets and bytes sent on this link.
    pub sent: DatagramCount,
    /// UDP packets and bytes received on this link.
    pub received: DatagramCount,
    /// Sent UDP packets that QUIC has declared lost.
    pub lost_datagrams: u64,
    /// Frames queued for the peer so far.
    pub frames_sent: u64,
    /// Frames received from the peer so far.
    pub frames_received: u64,
    /// Bytes in the push queue.
    pub push_queue_bytes: usize,
    /// Bytes in all exchange queues.
    pub exchange_queue_bytes: usize,
}

/// A node's network counters since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetStats {
    /// UDP packets handed to the socket, handshakes and keep-alives included.
    pub sent: DatagramCount,
    /// UDP packets received.
    pub received: DatagramCount,
    /// Frames queued for peers.
    pub frames_sent: u64,
    /// Frames that were refused with `Sent::QueueFull`.
    pub frames_dropped: u64,
    /// Links that came up.
    pub links_up: u64,
    /// Refusals by reason.
    pub refused: BTreeMap<RefusedReason, u64>,
    /// The counters of the emulated network, if there is one.
    pub emulation: Option<EmulationCount>,
}

/// An error in setting up a node's network.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// Another program or node is listening on the address.
    #[error("{address} is in use: another node or program listens there; choose another port")]
    PortInUse {
        /// The requested listen address.
        address: SocketAddr,
    },
    /// The socket could not be opened.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The requested listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A name or the handshake data is invalid.
    #[error("the {what} {value:?} cannot be used: {problem}")]
    Name {
        /// The invalid setting: "cluster name", "node name" or "hello".
        what: &'static str,
        /// The rejected value.
        value: String,
        /// Why the value is invalid.
        problem: &'static str,
    },
    /// The keys or certificates could not be set up.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The profile does not exist or is invalid.
    #[error(transparent)]
    Profile(#[from] ProfileError),
    /// The profile's file could not be read.
    #[error("cannot read the profile {}: {source}", path.display())]
    ProfileFile {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// Fails if peers would refuse this configuration's cluster name, node name or handshake data.
pub(super) fn check_config(config: &NetConfig) -> Result<(), NetError> {
    for (what, name) in [("cluster name", &config.cluster), ("node name", &config.name)] {
        let problem = match hello::check_name(name) {
            Ok(()) if name.is_empty() => "it is empty",
            Ok(()) => continue,
            Err(problem) => problem,
        };
        return Err(NetError::Name { what, value: name.clone(), problem });
    }
    if config.hello.len() > hello::HELLO_EXTRA_BYTES_MAX {
        let value = format!("{} bytes", config.hello.len());
        return Err(NetError::Name { what: "hello", value, problem: "at most 4 KiB are allowed" });
    }
    Ok(())
}
