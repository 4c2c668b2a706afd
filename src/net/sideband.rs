//! The *sideband*: UDP packets that linked nodes exchange outside QUIC, on the same socket. It
//! carries the packets that a node relays for others (`relay.rs`), and probes that measure a path (`probes.rs`).
//!
//! These packets bypass the link's queues and congestion control, and are never acknowledged. A packet consists of a
//! byte for its kind, [`SIDEBAND_VERSION`], a node id, a body, and an HMAC tag under a key from the link's TLS session.
//! These 29 bytes of overhead and QUIC's smallest full packet fit an IPv6 MTU of 1280. A replay does no harm: QUIC
//! drops a duplicate of a relayed packet, a replayed probe only causes another echo, and an echo counts only once.

use std::io::IoSliceMut;
use std::net::{IpAddr, SocketAddr};

use async_std::channel::{self, Receiver, Sender};
use quinn::Connection;
use quinn::udp::RecvMeta;
use ring::hmac;

use super::tuning::LOOPBACK_PACKET_BYTES;
use crate::protocol::model::id::NodeId;

/// Occupies the version field of a QUIC long header, so that no QUIC packet is mistaken for a sideband packet.
const SIDEBAND_VERSION: [u8; 4] = *b"QRMR";
const TAG_BYTES: usize = 8;
/// The size of a packet without its body.
pub(super) const OVERHEAD_BYTES: usize = 1 + SIDEBAND_VERSION.len() + size_of::<u128>() + TAG_BYTES;
/// The maximum number of packets that wait to be handled. Further ones are dropped, as by a socket.
const INBOX_MAX: usize = 1024;

/// A packet's type, which also determines the meaning of its `node` field. Each value is a valid first byte of a QUIC
/// long header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Asks a relay to forward the body to `node`.
    To = 0xc0,
    /// A relay forwards a body that came from `node`.
    From = 0xc1,
    /// The sender, `node`, asks for an echo of the body.
    Probe = 0xc2,
    /// The sender, `node`, answers a probe.
    Echo = 0xc3,
    /// The sender, `node`, can be heard (`heartbeats.rs`).
    Heartbeat = 0xc4,
}

/// A sideband packet without its tag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Packet<'a> {
    pub(super) kind: Kind,
    pub(super) node: NodeId,
    pub(super) body: &'a [u8],
}

/// The peer's address on a path, and the local source address if the system must not choose it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addresses {
    pub(super) remote: SocketAddr,
    pub(super) local: Option<IpAddr>,
}

/// A link's key for each direction.
pub(super) struct Keys {
    ours: hmac::Key,
    theirs: hmac::Key,
}

/// The sideband packets that a socket has received.
pub(super) struct Inbox {
    sender: Sender<(Addresses, Vec<u8>)>,
    pub(super) receiver: Receiver<(Addresses, Vec<u8>)>,
}

impl<'a> Packet<'a> {
    /// Returns `None` if `bytes` is not a sideband packet. Does not check the tag: see [`Keys::verify`].
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (first, rest) = bytes.split_first()?;
        let (node, rest) = rest.strip_prefix(&SIDEBAND_VERSION)?.split_first_chunk()?;
        let kinds = [Kind::To, Kind::From, Kind::Probe, Kind::Echo, Kind::Heartbeat];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == *first)?;
        let (body, _) = rest.split_last_chunk::<TAG_BYTES>()?;
        Some(Self { kind, node: NodeId(u128::from_be_bytes(*node)), body })
    }
}

impl Keys {
    /// Derives the keys from the connection's TLS session. Each direction's key depends on its sender's id.
    pub(super) fn derive(connection: &Connection, me: NodeId, peer: NodeId) -> Option<Self> {
        let key = |sender: NodeId| {
            let (mut key, label) = ([0; 32], b"EXPORTER-quorumor-sideband");
            connection.export_keying_material(&mut key, label, &sender.0.to_be_bytes()).ok()?;
            Some(hmac::Key::new(hmac::HMAC_SHA256, &key))
        };
        Some(Self { ours: key(me)?, theirs: key(peer)? })
    }

    /// Returns keys that need no link, for all nodes that know `token`.
    pub(super) fn shared(token: u64) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &token.to_be_bytes());
        Self { ours: key.clone(), theirs: key }
    }

    /// Encodes a packet and appends its tag.
    pub(super) fn seal(&self, Packet { kind, node, body }: Packet<'_>) -> Vec<u8> {
        let mut bytes =
            [&[kind as u8][..], &SIDEBAND_VERSION, &node.0.to_be_bytes(), body].concat();
        bytes.extend(compute_tag(&self.ours, &bytes).to_be_bytes());
        bytes
    }

    /// Whether the packet has the peer's valid tag. The tags are compared as one `u64`, and thus in constant time.
    pub(super) fn verify(&self, bytes: &[u8]) -> bool {
        let parts = bytes.split_last_chunk();
        parts.is_some_and(|(message, received_tag)| {
            compute_tag(&self.theirs, message) == u64::from_be_bytes(*received_tag)
        })
    }
}

fn compute_tag(key: &hmac::Key, message: &[u8]) -> u64 {
    u64::from_be_bytes(
        *hmac::sign(key, message).as_ref().first_chunk().expect("SHA-256 has 32 bytes"),
    )
}

impl Inbox {
    pub(super) fn new() -> Self {
        let (sender, receiver) = channel::unbounded();
        Self { sender, receiver }
    }

    /// Moves sideband packets from the receive buffers to the inbox. The kernel may have coalesced them with QUIC
    /// packets (GRO), which stay in the buffers.
    pub(super) fn extract(&self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) {
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            // `meta.len` restarts at 0, and counts the bytes of the QUIC packets that are kept.
            let (end, stride) = (std::mem::take(&mut meta.len), meta.stride.max(1));
            for range in (0..end).step_by(stride).map(|start| start..end.min(start + stride)) {
                let is_quic = Packet::parse(&buffer[range.clone()]).is_none();
                if is_quic {
                    // Close the gap that earlier sideband packets have left.
                    if range.start > meta.len {
                        buffer.copy_within(range.clone(), meta.len);
                    }
                    meta.len += range.len();
                } else if self.sender.len() < INBOX_MAX
                    && range.len() <= LOOPBACK_PACKET_BYTES.into()
                {
                    let from = Addresses { remote: meta.addr, local: meta.dst_ip };
                    self.sender.try_send((from, buffer[range].to_vec())).ok();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(ours: u8, theirs: u8) -> Keys {
        let key = |byte| hmac::Key::new(hmac::HMAC_SHA256, &[byte]);
        Keys { ours: key(ours), theirs: key(theirs) }
    }

    const PACKET: Packet<'_> = Packet { kind: Kind::To, node: NodeId(7), body: &[9; 1200] };

    #[test]
    fn only_the_peers_unchanged_packet_passes() {
        let (bytes, peer) = (keys(1, 2).seal(PACKET), keys(2, 1));
        // With the 48 bytes of IPv6 and UDP headers, the packet fits IPv6's minimum MTU.
        assert!(bytes.len() + 48 <= 1280);
        assert_eq!(Packet::parse(&bytes), Some(PACKET));
        assert!(peer.verify(&bytes) && !keys(1, 2).verify(&bytes));
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert!(!peer.verify(&changed) && !peer.verify(&bytes[..index]), "{index}");
            assert_eq!(Packet::parse(&bytes[..index]).is_some(), index >= 29);
        }
    }

    #[test]
    fn coalesced_packets_are_separated_and_the_inbox_is_bounded() {
        let (inbox, ours) = (Inbox::new(), keys(1, 2).seal(PACKET));
        let (full, short) = (vec![0x41; ours.len()], vec![0x42; 50]);
        for round in 1..=INBOX_MAX {
            let mut buffer = [&ours[..], &full, &ours, &short].concat();
            let mut metas =
                [RecvMeta { len: buffer.len(), stride: ours.len(), ..RecvMeta::default() }];
            inbox.extract(&mut [IoSliceMut::new(&mut buffer)], &mut metas);
            assert_eq!(buffer[..metas[0].len], [&full[..], &short].concat());
            assert_eq!(inbox.receiver.len(), INBOX_MAX.min(2 * round));
        }
        assert_eq!(inbox.receiver.try_recv().unwrap().1, ours);
    }
}
