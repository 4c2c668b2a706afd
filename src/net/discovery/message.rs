//! Encodes and parses discovery's multicast DNS packets: one query, and one response with all of a node's records.
//!
//! This is a small subset of RFC 6762 and RFC 6763, enough for other tools (`avahi-browse`, `dns-sd -B _quorumor._udp`)
//! to list the nodes. Packets are untrusted input: `simple_dns` checks their lengths and limits the compression pointers
//! that it follows, and this file limits what a node takes from one packet.
//!
//! The service instance name consists of the node's id and the cluster's *tag*, and the TXT record repeats both. The
//! tag is a hash of the secret and the cluster's name, and reveals neither.
//!
//! A response that spans several packets is not put together. Nodes never send one.

use std::net::IpAddr;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use simple_dns::rdata::{RData, SRV, TXT};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, ParsingOptions, QTYPE, Question, ResourceRecord, TYPE,
    WritingOptions,
};

use crate::protocol::model::id::NodeId;

const SERVICE: &str = "_quorumor._udp.local";
/// The maximum number of addresses per node in a sent or received response. Further ones are left out.
pub(super) const ADDRESSES_MAX: usize = 16;
/// The maximum number of questions or records used per packet. A node sends at most 19, and a busy printer fewer than 40.
const RECORDS_MAX: usize = 64;
/// The maximum number of nodes accepted from one packet. A node's own response lists one.
const NODES_MAX: usize = 4;
/// The largest packet that is read. Nodes send less than 1,000 bytes.
pub(super) const PACKET_BYTES_MAX: usize = 1500;
/// The TTL of a response's records, in seconds (RFC 6762, section 10).
const TTL_SECONDS: u32 = 120;

/// Identifies a cluster in announcements. It is derived from the secret and the cluster name.
pub(super) type Tag = [u8; 8];

/// A node's id, cluster tag, port and addresses, as announced in a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Announcement {
    pub(super) node: NodeId,
    pub(super) tag: Tag,
    pub(super) port: u16,
    pub(super) addresses: Vec<IpAddr>,
}

/// The parts of a received packet that matter to a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum MdnsPacket {
    /// A query for all nodes.
    Query,
    /// A query for the SRV, TXT or address records of these nodes.
    Lookup(Vec<NodeId>),
    /// A response that announces these nodes.
    Nodes(Vec<Announcement>),
    /// An unrelated packet.
    Other,
}

/// Encodes the PTR query for all nodes.
pub(super) fn encode_query() -> Vec<u8> {
    encode_question(SERVICE, TYPE::PTR.into())
}

fn encode_question(name: &str, kind: QTYPE) -> Vec<u8> {
    let (mut packet, wants_unicast) = (Packet::new_query(0), false);
    packet.questions.push(Question::new(
        Name::new_unchecked(name),
        kind,
        CLASS::IN.into(),
        wants_unicast,
    ));
    encode(&packet)
}

impl Announcement {
    /// Encodes the response. In a goodbye, which a node sends when it closes, all TTLs are 0.
    pub(super) fn to_bytes(&self, is_goodbye: bool) -> Vec<u8> {
        let ttl = if is_goodbye { 0 } else { TTL_SECONDS };
        let (id, tag) = (HEX.encode(&self.node.0.to_be_bytes()), HEX.encode(&self.tag));
        let (instance, host) = (format!("{id}-{tag}.{SERVICE}"), format!("{id}.local"));
        let [service, instance, host] = [SERVICE, &instance, &host].map(Name::new_unchecked);
        let entries = ["v=1".to_owned(), format!("node={id}"), format!("tag={tag}")];
        let text = entries.iter().try_fold(TXT::new(), |text, entry| text.with_string(entry));
        let server = SRV { priority: 0, weight: 0, port: self.port, target: host.clone() };
        let addresses = self.addresses.iter().take(ADDRESSES_MAX).map(|address| match *address {
            IpAddr::V4(ip) => (&host, RData::A(ip.into())),
            IpAddr::V6(ip) => (&host, RData::AAAA(ip.into())),
        });
        let records = [
            (&service, RData::PTR(instance.clone().into())),
            (&instance, RData::SRV(server)),
            (&instance, RData::TXT(text.expect("short entries"))),
        ];
        let mut packet = Packet::new_reply(0);
        // In mDNS, every host is the authority for its own names.
        packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        // Every record is in the answer section, so the same packet answers a question for any of them.
        packet.answers.extend(records.into_iter().chain(addresses).map(|(name, data)| {
            // A record that is unique to this node replaces cached ones (RFC 6762, section 10.2).
            ResourceRecord::new(name.clone(), CLASS::IN, ttl, data)
                .with_cache_flush(*name != service)
        }));
        encode(&packet)
    }
}

fn encode(packet: &Packet<'_>) -> Vec<u8> {
    let options = WritingOptions::new().mdns(true).compression(true);
    packet.build_bytes_vec_with(options).expect("short labels and few records")
}

/// Parses an untrusted packet. Returns `None` if it is malformed.
pub(super) fn parse_packet(bytes: &[u8]) -> Option<MdnsPacket> {
    let options = ParsingOptions::new().mdns(true).with_derived_budget(bytes.len());
    let packet = Packet::parse_with(bytes, options).ok()?;
    Some(if packet.has_flags(PacketFlag::RESPONSE) {
        read_response(&packet)
    } else {
        read_query(&packet)
    })
}

/// Reads a query, which may ask for the whole service or for particular nodes.
fn read_query(packet: &Packet<'_>) -> MdnsPacket {
    let mut nodes = Vec::new();
    for Question { qname, qtype, .. } in packet.questions.iter().take(RECORDS_MAX) {
        let asks_for = |kind: TYPE| [QTYPE::ANY, kind.into()].contains(qtype);
        if asks_for(TYPE::PTR) && *qname == Name::new_unchecked(SERVICE) {
            return MdnsPacket::Query;
        }
        if asks_for(TYPE::SRV) || asks_for(TYPE::TXT) {
            nodes.extend(parse_instance_name(qname).map(|(node, _)| node));
        }
        if asks_for(TYPE::A) || asks_for(TYPE::AAAA) {
            nodes.extend(label_in(qname, "local").and_then(parse_id));
        }
    }
    if nodes.is_empty() { MdnsPacket::Other } else { MdnsPacket::Lookup(nodes) }
}

/// Pairs each node that a response announces with its host's addresses.
fn read_response(packet: &Packet<'_>) -> MdnsPacket {
    let sections = [&packet.answers, &packet.name_servers, &packet.additional_records];
    // Skip goodbye records (TTL 0). Nothing has to be removed for them, because a node that has left stops answering.
    let records = || sections.into_iter().flatten().take(RECORDS_MAX).filter(|it| it.ttl > 0);
    let nodes = records().filter_map(|record| {
        let RData::SRV(server) = &record.rdata else { return None };
        let (node, tag) = parse_instance_name(&record.name)?;
        let addresses =
            records().filter(|it| it.name == server.target).filter_map(|it| match &it.rdata {
                RData::A(ip) => Some(IpAddr::V4(ip.address.into())),
                RData::AAAA(ip) => Some(IpAddr::V6(ip.address.into())),
                _ => None,
            });
        let addresses = addresses.take(ADDRESSES_MAX).collect();
        Some(Announcement { node, tag, port: server.port, addresses })
    });
    let nodes = Vec::from_iter(nodes.take(NODES_MAX));
    if nodes.is_empty() { MdnsPacket::Other } else { MdnsPacket::Nodes(nodes) }
}

/// Returns the first label of a name, if the rest of it is `domain`.
fn label_in<'a>(name: &'a Name<'_>, domain: &str) -> Option<&'a [u8]> {
    let (first, rest) = name.get_labels().split_first()?;
    (rest == Name::new_unchecked(domain).get_labels()).then(|| first.as_ref())
}

/// Parses the node id and the tag from a service instance name.
fn parse_instance_name(name: &Name<'_>) -> Option<(NodeId, Tag)> {
    let (id, tag) = str::from_utf8(label_in(name, SERVICE)?).ok()?.split_once('-')?;
    Some((parse_id(id.as_bytes())?, HEX.decode(tag.as_bytes()).ok()?.try_into().ok()?))
}

/// Parses the 32 hexadecimal digits of a node id.
fn parse_id(digits: &[u8]) -> Option<NodeId> {
    Some(NodeId(u128::from_be_bytes(HEX.decode(digits).ok()?.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement() -> Announcement {
        Announcement {
            node: NodeId(0x0123_4567_89ab_cdef_0011_2233_4455_6677),
            tag: [9, 8, 7, 6, 5, 4, 3, 2],
            port: 7400,
            addresses: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
        }
    }

    /// A header with these flags and counts of questions and additional records.
    fn header(flags: u16, questions: u16, additional: u16) -> Vec<u8> {
        [0, flags, questions, 0, 0, additional].map(u16::to_be_bytes).concat()
    }

    /// Only the names of the address records are compressed.
    #[test]
    fn packets_that_are_written_out_by_hand_are_understood() {
        let service = "\x09_quorumor\x04_udp\x05local\0";
        assert_eq!(encode_query(), [&header(0, 1, 0), service.as_bytes(), &[0, 12, 0, 1]].concat());
        let response = b"\
            000084000000000500000000095f71756f72756d6f72045f756470056c6f63616c00000c0001000000780048313031323334\
            3536373839616263646566303031313232333334343535363637372d30393038303730363035303430333032095f71756f72\
            756d6f72045f756470056c6f63616c003130313233343536373839616263646566303031313232333334343535363637372d\
            30393038303730363035303430333032095f71756f72756d6f72045f756470056c6f63616c000021800100000078002e0000\
            00001ce8203031323334353637383961626364656630303131323233333434353536363737056c6f63616c00313031323334\
            3536373839616263646566303031313232333334343535363637372d30393038303730363035303430333032095f71756f72\
            756d6f72045f756470056c6f63616c000010800100000078003f03763d31256e6f64653d3031323334353637383961626364\
            656630303131323233333434353536363737147461673d30393038303730363035303430333032c0cc000180010000007800\
            040a000001c0cc001c8001000000780010fd000000000000000000000000000001";
        let response = HEX.decode(response).unwrap();
        assert_eq!(parse_packet(&response), Some(MdnsPacket::Nodes(vec![announcement()])));
        let records = |bytes: &[u8]| {
            let packet = Packet::parse_with(bytes, ParsingOptions::new().mdns(true)).unwrap();
            format!("{packet:?}")
        };
        assert_eq!(records(&announcement().to_bytes(false)), records(&response));
    }

    #[test]
    fn packets_round_trip() {
        assert_eq!(parse_packet(&encode_query()), Some(MdnsPacket::Query));
        let sent = announcement();
        assert_eq!(
            parse_packet(&sent.to_bytes(false)),
            Some(MdnsPacket::Nodes(vec![sent.clone()]))
        );
        assert_eq!(
            parse_packet(&sent.to_bytes(true)),
            Some(MdnsPacket::Other),
            "a goodbye announces no node"
        );
        let many_addresses = vec![sent.addresses[0]; 50];
        let bytes =
            Announcement { addresses: many_addresses.clone(), ..sent.clone() }.to_bytes(false);
        assert!(bytes.len() < 1232, "{} bytes fit into any packet", bytes.len());
        let expected = Announcement { addresses: many_addresses[..ADDRESSES_MAX].to_vec(), ..sent };
        assert_eq!(parse_packet(&bytes), Some(MdnsPacket::Nodes(vec![expected])));
    }

    #[test]
    fn questions_for_single_records_name_their_node() {
        let id = "0123456789ABCDEF0011223344556677";
        let [a, aaaa, ptr, srv, txt] =
            [TYPE::A, TYPE::AAAA, TYPE::PTR, TYPE::SRV, TYPE::TXT].map(QTYPE::from);
        for (name, answered) in [
            (format!("{id}-0908070605040302.{SERVICE}"), &[srv, txt, QTYPE::ANY][..]),
            (format!("{id}.local"), &[a, aaaa, QTYPE::ANY]),
            ("printer.local".to_owned(), &[]),
        ] {
            for kind in [a, aaaa, ptr, srv, txt, QTYPE::ANY] {
                let packet = encode_question(&name, kind);
                let expected = if answered.contains(&kind) {
                    MdnsPacket::Lookup(vec![announcement().node])
                } else {
                    MdnsPacket::Other
                };
                assert_eq!(parse_packet(&packet), Some(expected), "type {kind:?}");
            }
        }
    }

    /// Other programs use compression pointers and uppercase names, and put several questions in one packet.
    #[test]
    fn compression_pointers_and_uppercase_names_are_parsed() {
        let mut packet = header(0, 2, 0);
        packet.extend(b"\x04_ipp\x04_tcp\x05LOCAL\0");
        // Type PTR, class IN.
        packet.extend([0, 12, 0, 1]);
        // The first name's label `LOCAL` follows the header and two labels of 5 bytes.
        let local_offset = 12 + 5 + 5;
        packet.extend(b"\x09_Quorumor\x04_UDP");
        // A pointer to that label, then type PTR, and class IN with the bit that asks for a unicast answer.
        packet.extend([0xc0, local_offset, 0, 12, 0x80, 1]);
        assert_eq!(parse_packet(&packet), Some(MdnsPacket::Query));
        // Change a letter of the first question.
        packet[15] = b'x';
        assert_eq!(parse_packet(&packet), Some(MdnsPacket::Query), "the other question is ignored");
    }

    /// Truncating a packet at any byte or flipping any bit causes no panic, and the result stays within the limits.
    /// Self-referencing, forward and circular pointers are rejected.
    #[test]
    fn malformed_packets_are_rejected_or_bounded() {
        let good = announcement().to_bytes(false);
        for length in 0..good.len() {
            assert_eq!(parse_packet(&good[..length]), None, "cut at {length}");
        }
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            if let Some(MdnsPacket::Nodes(nodes)) = parse_packet(&bad) {
                assert!(nodes.len() <= NODES_MAX);
                assert!(nodes.iter().all(|node| node.addresses.len() <= ADDRESSES_MAX));
            }
        }
        // The name at offset 12 is a pointer: to itself, to the next pointer, which leads back, or beyond the packet.
        for target in [12, 14, 200] {
            let mut circle = header(0, 1, 0);
            circle.extend([0xc0, target, 0xc0, 12, 0, 12, 0, 1]);
            assert_eq!(parse_packet(&circle), None, "pointer to {target}");
        }
        // 100 copies of a node's 5 records, without their header of 12 bytes.
        let mut many = header(0x8400, 0, 500);
        let one = announcement().to_bytes(false);
        (0..100).for_each(|_| many.extend(&one[12..]));
        let Some(MdnsPacket::Nodes(nodes)) = parse_packet(&many) else {
            panic!("it is long, but well formed")
        };
        assert_eq!(nodes.len(), NODES_MAX);
        assert_eq!(nodes[0].addresses.len(), ADDRESSES_MAX);
        many.splice(..12, header(0x8400, 0, 65_535));
        assert_eq!(parse_packet(&many), None, "it has fewer records than it claims");
    }
}
