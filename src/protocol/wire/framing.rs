//! Lists every message that crosses a link, and defines the marks by which a receiver tells them apart.
//!
//! A link has datagrams and streams. Each stream but the push stream is an *exchange* with an id. The receiver looks
//! first at where a frame arrived, and then at its first bytes. The transport handles its own messages, and
//! `server::node::dispatch` passes on the others.
//!
//! | Arrives | Mark | Message | Purpose |
//! |---|---|---|---|
//! | First on the push stream | | `net::hello::Hello` | Names, wire levels and the cluster's identity |
//! | As a datagram | A single byte | `net::announcement` | Announces an emulated delay |
//! | As a datagram | [`PACKET_COUNT_PREFIX`] | `net::loss::PacketCount` | Tells lost packets from reordered ones |
//! | As a datagram | Any other | `membership::wire` | Failure detection |
//! | In [`RELAY_EXCHANGE`] | | `net::relay::Frame` | Links through a third member |
//! | In [`CALLS_EXCHANGE`] | | `server::rpc::{Request, Response, Sampling}` | Administration, watches, scripts and measurements |
//! | In [`READS_EXCHANGE`] | | `server::replica::reads::Message` | Recently read keys, for eviction |
//! | On any other stream | [`TRANSFER_PREFIX`] | `transfer::frame::Frame` | Large values. It carries one of the next two in parts. |
//! | On any other stream | [`ROUTED_PREFIX`] | `cluster::message::Message` | Requests to a shard's replica, and their replies |
//! | On any other stream | A checksum | [`Envelope`](super::message::Envelope) | Gossip, pub/sub, addresses and strong mode |
//! | Beside QUIC, on its socket | `QRMR` | `net::sideband::Packet` | Relayed packets, path probes and heartbeats |
//!
//! In strong mode, the bytes of a [`StrongMessage::Core`](super::strong_message::StrongMessage::Core) are one of these
//! messages between voters:
//!
//! | Mark | Message in `strong` | Purpose |
//! |---|---|---|
//! | [`CONSENSUS_PREFIX`] | `group::format` | The consensus library's requests, votes and decisions |
//! | [`COST_REPORT_PREFIX`] | `voters::primary::CostReport` | The choice of the primary |
//! | [`RECALL_PREFIX`] | `recall::Recall` | The outcomes of slots that a voter has skipped |
//! | [`CLOCK_PROBE_PREFIX`] | `log::time::readings::ClockProbe` | The voters' clocks |
//! | [`CUTOFF_REQUEST_PREFIX`] | `requests::terms::CutoffRequest` | The cutoffs that reads wait for |
//! | [`BUNDLE_PREFIX`] | `group::waves::Bundle` | Several of the others |
//!
//! A new message is normally a new variant of one of these types. `docs/formats.md` says when it may be sent.

// The reserved exchanges. Any other has a random id, and belongs to a gossip round or to one long message.

/// The exchange for pub/sub messages, which has the lowest priority.
pub(crate) const TALK_EXCHANGE: u64 = u64::MAX;

/// The id of the exchange with the highest priority, for short frames that a request is waiting for.
pub const URGENT_EXCHANGE: u64 = u64::MAX - 1;

/// The exchange for calls between servers.
pub(crate) const CALLS_EXCHANGE: u64 = u64::MAX - 2;

/// The exchange for reports of recently read keys.
pub(crate) const READS_EXCHANGE: u64 = u64::MAX - 3;

/// The exchange for the messages of relays.
pub(crate) const RELAY_EXCHANGE: u64 = u64::MAX - 4;

/// The exchange for the pieces of large values. Votes and pushes have priority over it.
pub(crate) const PIECE_EXCHANGE: u64 = u64::MAX - 16;

/// Begins a count of packets. No datagram of the failure detector has this first byte.
pub(crate) const PACKET_COUNT_PREFIX: [u8; 4] = *b"\xc1CNT";

/// Begins a routed message. An envelope has a checksum of 4 bytes and then MessagePack, which never uses `0xc1`.
pub(crate) const ROUTED_PREFIX: [u8; 5] = [0, 0, 0, 0, 0xc1];

/// Begins a frame of a transfer. It differs from an envelope as `ROUTED_PREFIX` does.
pub(crate) const TRANSFER_PREFIX: [u8; 5] = [0, 0, 0, 1, 0xc1];

/// Begins a message of the consensus library, which defines it. The message's kind follows, in a byte below `0x80`.
pub(crate) const CONSENSUS_PREFIX: &[u8] = b"QP\x01";

/// Begins a cost report. Only the next byte, the header of a MessagePack array, tells it from the library's messages.
pub(crate) const COST_REPORT_PREFIX: &[u8] = CONSENSUS_PREFIX;

pub(crate) const RECALL_PREFIX: &[u8] = b"QA\x01";
pub(crate) const CLOCK_PROBE_PREFIX: &[u8] = b"QT\x01";
pub(crate) const CUTOFF_REQUEST_PREFIX: &[u8] = b"QC\x01";
pub(crate) const BUNDLE_PREFIX: &[u8] = b"QB";
