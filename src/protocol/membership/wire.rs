//! Encodes and decodes the failure detector's datagrams.
//!
//! A datagram is either a packet of foca, the SWIM library (probes, acks and gossip), or one of our own two: a
//! `DecodedDatagram::Ping`, which checks that a peer is alive, and its `DecodedDatagram::Pong`. All numbers are
//! big-endian and of fixed length, so a SWIM ping is 22 bytes. The sender's and receiver's ids are not sent, because
//! the link has authenticated both. foca needs them in its packets, so `decode_datagram` prepends them and `to_wire`
//! strips them.
//!
//! ```text
//! foca  kind 0..=10 · renewal u64 · incarnation u16 · receiver's renewal u64 · by kind
//!       · count u16 · count × (node 16 bytes · renewal u64 · incarnation u16 · state u8)
//! ping  0x20 · 0                       liveness check
//!       0x20 · 1 · renewal · inc.      the same, naming the receiver's suspected incarnation
//! pong  0x21 · renewal · incarnation   the sender's current incarnation
//! ```
//!
//! `by kind` stands for a probe's number and, in an indirect probe, the third member's id and renewal. Kind 9 is not
//! used. A foca datagram may end before its `count`.
//!
//! Invariant: no length in a received datagram is trusted. A datagram with missing or trailing bytes, or with an
//! unknown value, is rejected as a whole and changes nothing.

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, State};

use crate::protocol::model::id::NodeId;

/// The longest datagram that is sent or accepted. It fits one packet on every path that QUIC uses.
pub(super) const DATAGRAM_BYTES_MAX: usize = 1_100;
/// The size of the sender's and receiver's ids, which start each foca packet but are not sent.
pub(super) const NODE_IDS_BYTES: usize = 32;
/// The longest header of a foca packet: 51 bytes for the kind and both identities, 1 for the probe number, and 24 for
/// the third member of an indirect probe.
const HEADER_BYTES_MAX: usize = 76;
/// The size of one update: a member's id, renewal, incarnation and state.
const UPDATE_BYTES: usize = 27;
/// Where a foca datagram has its sender's incarnation: after the kind and the renewal.
const SENDER_INCARNATION_RANGE: std::ops::Range<usize> = 9..11;
/// The kinds up to this one are parts of a probe, and carry its number.
const LAST_PROBE_KIND: u8 = 5;
const PING: u8 = 0x20;
const PONG: u8 = 0x21;

/// A member's identity in SWIM. A member that was declared down, rightly or not, rejoins with a greater `renewal`
/// number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    pub(super) renewal: u64,
}

impl foca::Identity for Identity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        self.renewal.checked_add(1).map(|renewal| Self { renewal, ..*self })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.renewal > adversary.renewal
    }
}

/// A member's renewal and SWIM incarnation numbers, as carried by a ping or pong. The member raises its incarnation to
/// refute a suspicion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Incarnation {
    pub(super) renewal: u64,
    pub(super) incarnation: u16,
}

/// A decoded, well-formed datagram.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum DecodedDatagram {
    /// The sender has received nothing from this node lately. If it suspects this node, it names the suspected
    /// incarnation.
    Ping(Option<Incarnation>),
    /// The sender is alive, with this incarnation.
    Pong(Incarnation),
    /// A foca packet, with its sender, receiver and membership updates decoded.
    Swim {
        sender: Incarnation,
        receiver_renewal: u64,
        updates: Vec<Member<Identity>>,
        packet: PacketHeader,
    },
}

/// The header of a foca packet, without its updates.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct PacketHeader {
    bytes: Vec<u8>,
    /// Whether a count of updates, which may be zero, followed the header.
    has_updates: bool,
}

/// Why a datagram is malformed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MalformedDatagram {
    /// It ends too early.
    #[error("too short")]
    Short,
    /// It has trailing bytes, or exceeds the maximum length.
    #[error("too long")]
    Long,
    /// It has an unknown tag.
    #[error("unknown value {0}")]
    Unknown(u8),
}

/// Decodes a datagram that `from` sent to `to`.
pub(super) fn decode_datagram(
    from: NodeId,
    to: NodeId,
    datagram: &[u8],
) -> Result<DecodedDatagram, MalformedDatagram> {
    if datagram.len() > DATAGRAM_BYTES_MAX {
        return Err(MalformedDatagram::Long);
    }
    let mut rest = datagram;
    match take_u8(&mut rest)? {
        PING => {
            let suspected = match take_u8(&mut rest)? {
                0 => None,
                1 => Some(take_incarnation(&mut rest)?),
                other => return Err(MalformedDatagram::Unknown(other)),
            };
            expect_end(rest).map(|()| DecodedDatagram::Ping(suspected))
        }
        PONG => {
            let member_incarnation = take_incarnation(&mut rest)?;
            expect_end(rest).map(|()| DecodedDatagram::Pong(member_incarnation))
        }
        _ => decode_swim(from, to, datagram),
    }
}

fn decode_swim(
    from: NodeId,
    to: NodeId,
    datagram: &[u8],
) -> Result<DecodedDatagram, MalformedDatagram> {
    let mut bytes = Vec::with_capacity(NODE_IDS_BYTES + datagram.len());
    bytes.put_u128(from.0);
    bytes.put_u128(to.0);
    bytes.extend_from_slice(datagram);
    let mut rest = bytes.as_slice();
    let header = SwimCodec.decode_header(&mut rest)?;
    let header_bytes = bytes.len() - rest.len();
    let has_updates = !rest.is_empty();
    let mut updates = Vec::new();
    if has_updates {
        let count = take_u16(&mut rest)?;
        for _ in 0..count {
            // `count` is untrusted, so the vector grows only as updates are actually decoded.
            updates.push(SwimCodec.decode_member(&mut rest)?);
        }
        expect_end(rest)?;
    }
    bytes.truncate(header_bytes);
    Ok(DecodedDatagram::Swim {
        sender: Incarnation { renewal: header.src.renewal, incarnation: header.src_incarnation },
        receiver_renewal: header.dst.renewal,
        updates,
        packet: PacketHeader { bytes, has_updates },
    })
}

impl PacketHeader {
    /// Rebuilds the packet for foca, with only the given updates.
    pub(super) fn with_updates(
        mut self,
        updates: &[Member<Identity>],
    ) -> Result<Vec<u8>, MalformedDatagram> {
        if self.has_updates {
            self.bytes.put_u16(u16::try_from(updates.len()).map_err(|_| MalformedDatagram::Long)?);
            for update in updates {
                SwimCodec.encode_member(update, &mut self.bytes)?;
            }
        }
        Ok(self.bytes)
    }
}

/// Converts a foca packet to a datagram. Also returns the sender's incarnation from its header.
pub(super) fn to_wire(packet: &[u8]) -> Option<(Vec<u8>, u16)> {
    let datagram = packet.get(NODE_IDS_BYTES..)?;
    let incarnation = datagram.get(SENDER_INCARNATION_RANGE)?.try_into().ok()?;
    Some((datagram.to_vec(), u16::from_be_bytes(incarnation)))
}

/// Encodes a ping.
pub(super) fn encode_ping(suspected: Option<Incarnation>) -> Vec<u8> {
    let mut bytes = vec![PING, u8::from(suspected.is_some())];
    if let Some(member_incarnation) = suspected {
        put_incarnation(&mut bytes, member_incarnation);
    }
    bytes
}

/// Encodes a pong.
pub(super) fn encode_pong(member_incarnation: Incarnation) -> Vec<u8> {
    let mut bytes = vec![PONG];
    put_incarnation(&mut bytes, member_incarnation);
    bytes
}

fn put_incarnation(bytes: &mut Vec<u8>, member_incarnation: Incarnation) {
    bytes.put_u64(member_incarnation.renewal);
    bytes.put_u16(member_incarnation.incarnation);
}

fn take_incarnation(rest: &mut &[u8]) -> Result<Incarnation, MalformedDatagram> {
    Ok(Incarnation { renewal: take_u64(rest)?, incarnation: take_u16(rest)? })
}

fn take_u8(rest: &mut impl Buf) -> Result<u8, MalformedDatagram> {
    rest.try_get_u8().map_err(|_| MalformedDatagram::Short)
}

fn take_u16(rest: &mut impl Buf) -> Result<u16, MalformedDatagram> {
    rest.try_get_u16().map_err(|_| MalformedDatagram::Short)
}

fn take_u64(rest: &mut impl Buf) -> Result<u64, MalformedDatagram> {
    rest.try_get_u64().map_err(|_| MalformedDatagram::Short)
}

fn take_node(rest: &mut impl Buf) -> Result<NodeId, MalformedDatagram> {
    rest.try_get_u128().map(NodeId).map_err(|_| MalformedDatagram::Short)
}

fn take_identity(rest: &mut impl Buf) -> Result<Identity, MalformedDatagram> {
    Ok(Identity { node: take_node(rest)?, renewal: take_u64(rest)? })
}

fn expect_end(rest: &[u8]) -> Result<(), MalformedDatagram> {
    if rest.is_empty() { Ok(()) } else { Err(MalformedDatagram::Long) }
}

/// The codec of foca's packets. The module documentation has the layout.
#[derive(Clone, Copy, Debug)]
pub(super) struct SwimCodec;

impl Codec<Identity> for SwimCodec {
    type Error = MalformedDatagram;

    fn encode_header(
        &mut self,
        header: &Header<Identity>,
        mut buf: impl BufMut,
    ) -> Result<(), MalformedDatagram> {
        let (kind, probe_number, third_member) = match &header.message {
            Message::Ping(number) => (0, Some(*number), None),
            Message::Ack(number) => (1, Some(*number), None),
            Message::PingReq { target, probe_number } => (2, Some(*probe_number), Some(target)),
            Message::IndirectPing { origin, probe_number } => {
                (3, Some(*probe_number), Some(origin))
            }
            Message::IndirectAck { target, probe_number } => (4, Some(*probe_number), Some(target)),
            Message::ForwardedAck { origin, probe_number } => {
                (5, Some(*probe_number), Some(origin))
            }
            Message::Announce => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::Broadcast => (9, None, None),
            Message::TurnUndead => (10, None, None),
        };
        if buf.remaining_mut() < HEADER_BYTES_MAX {
            return Err(MalformedDatagram::Long);
        }
        buf.put_u128(header.src.node.0);
        buf.put_u128(header.dst.node.0);
        buf.put_u8(kind);
        buf.put_u64(header.src.renewal);
        buf.put_u16(header.src_incarnation);
        buf.put_u64(header.dst.renewal);
        if let Some(number) = probe_number {
            buf.put_u8(number);
        }
        if let Some(third_member) = third_member {
            buf.put_u128(third_member.node.0);
            buf.put_u64(third_member.renewal);
        }
        Ok(())
    }

    fn decode_header(&mut self, mut buf: impl Buf) -> Result<Header<Identity>, MalformedDatagram> {
        let (src, dst) = (take_node(&mut buf)?, take_node(&mut buf)?);
        let kind = take_u8(&mut buf)?;
        let src = Identity { node: src, renewal: take_u64(&mut buf)? };
        let src_incarnation = take_u16(&mut buf)?;
        let dst = Identity { node: dst, renewal: take_u64(&mut buf)? };
        let probe_number = if kind <= LAST_PROBE_KIND { take_u8(&mut buf)? } else { 0 };
        let message = match kind {
            0 => Message::Ping(probe_number),
            1 => Message::Ack(probe_number),
            2 => Message::PingReq { target: take_identity(&mut buf)?, probe_number },
            3 => Message::IndirectPing { origin: take_identity(&mut buf)?, probe_number },
            4 => Message::IndirectAck { target: take_identity(&mut buf)?, probe_number },
            5 => Message::ForwardedAck { origin: take_identity(&mut buf)?, probe_number },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            10 => Message::TurnUndead,
            // 9 would be foca's custom broadcasts, which we do not use.
            other => return Err(MalformedDatagram::Unknown(other)),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(
        &mut self,
        member: &Member<Identity>,
        mut buf: impl BufMut,
    ) -> Result<(), MalformedDatagram> {
        if buf.remaining_mut() < UPDATE_BYTES {
            return Err(MalformedDatagram::Long);
        }
        buf.put_u128(member.id().node.0);
        buf.put_u64(member.id().renewal);
        buf.put_u16(member.incarnation());
        buf.put_u8(match member.state() {
            State::Alive => 0,
            State::Suspect => 1,
            State::Down => 2,
        });
        Ok(())
    }

    fn decode_member(&mut self, mut buf: impl Buf) -> Result<Member<Identity>, MalformedDatagram> {
        let identity = take_identity(&mut buf)?;
        let incarnation = take_u16(&mut buf)?;
        let state = match take_u8(&mut buf)? {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Down,
            other => return Err(MalformedDatagram::Unknown(other)),
        };
        Ok(Member::new(identity, incarnation, state))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FROM: NodeId = NodeId(7);
    const TO: NodeId = NodeId(9);

    fn identity() -> impl Strategy<Value = Identity> {
        (any::<u128>(), any::<u64>())
            .prop_map(|(node, renewal)| Identity { node: NodeId(node), renewal })
    }

    fn message() -> impl Strategy<Value = Message<Identity>> {
        (0..10, any::<u8>(), identity()).prop_map(|(kind, probe_number, other)| match kind {
            0 => Message::Ping(probe_number),
            1 => Message::Ack(probe_number),
            2 => Message::PingReq { target: other, probe_number },
            3 => Message::IndirectPing { origin: other, probe_number },
            4 => Message::IndirectAck { target: other, probe_number },
            5 => Message::ForwardedAck { origin: other, probe_number },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            _ => Message::TurnUndead,
        })
    }

    fn member() -> impl Strategy<Value = Member<Identity>> {
        let state = prop_oneof![Just(State::Alive), Just(State::Suspect), Just(State::Down)];
        (identity(), any::<u16>(), state).prop_map(|(id, inc, state)| Member::new(id, inc, state))
    }

    /// Generates an encoded foca packet, and the updates in it.
    fn packet() -> impl Strategy<Value = (Vec<u8>, Vec<Member<Identity>>)> {
        let incarnations = (any::<u64>(), any::<u16>(), any::<u64>());
        let members = prop::collection::vec(member(), 0..30);
        (incarnations, message(), members).prop_map(
            |((ours, incarnation, theirs), message, members)| {
                let src = Identity { node: FROM, renewal: ours };
                let dst = Identity { node: TO, renewal: theirs };
                let header = Header { src, src_incarnation: incarnation, dst, message };
                let mut bytes = Vec::new();
                SwimCodec.encode_header(&header, &mut bytes).unwrap();
                bytes.put_u16(members.len() as u16);
                for member in &members {
                    SwimCodec.encode_member(member, &mut bytes).unwrap();
                }
                (bytes, members)
            },
        )
    }

    proptest! {
        #[test]
        fn foca_packets_round_trip((encoded, members) in packet()) {
            let (datagram, _) = to_wire(&encoded).unwrap();
            let Ok(DecodedDatagram::Swim { updates, packet, .. }) = decode_datagram(FROM, TO, &datagram) else {
                panic!("{datagram:?}");
            };
            prop_assert_eq!(&updates, &members);
            prop_assert_eq!(packet.with_updates(&updates).unwrap(), encoded);
        }

        #[test]
        fn truncated_or_padded_datagrams_are_rejected((encoded, _) in packet(), length in any::<usize>()) {
            let (datagram, _) = to_wire(&encoded).unwrap();
            for bytes in [&datagram[..length % datagram.len()], &[&datagram[..], &[0]].concat()] {
                // Only one truncation is still valid: a header without any updates.
                let decoded = decode_datagram(FROM, TO, bytes);
                let is_header_only = matches!(&decoded, Ok(DecodedDatagram::Swim { packet, .. }) if !packet.has_updates);
                prop_assert!(decoded.is_err() || is_header_only, "{decoded:?}");
            }
        }

        #[test]
        fn arbitrary_bytes_decode_to_a_bounded_result(bytes in prop::collection::vec(any::<u8>(), 0..1_200)) {
            if let Ok(DecodedDatagram::Swim { updates, .. }) = decode_datagram(FROM, TO, &bytes) {
                prop_assert!(updates.len() <= DATAGRAM_BYTES_MAX / UPDATE_BYTES);
            }
        }

        #[test]
        fn pings_and_pongs_round_trip(renewal in any::<u64>(), incarnation in any::<u16>()) {
            let member_incarnation = Incarnation { renewal, incarnation };
            for suspected in [None, Some(member_incarnation)] {
                let decoded = decode_datagram(FROM, TO, &encode_ping(suspected));
                prop_assert_eq!(decoded, Ok(DecodedDatagram::Ping(suspected)));
            }
            prop_assert_eq!(decode_datagram(FROM, TO, &encode_pong(member_incarnation)), Ok(DecodedDatagram::Pong(member_incarnation)));
        }
    }
}
