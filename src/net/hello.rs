//! The *hello*, which is the first message on a link, and the reasons for closing a link.
//!
//! The TLS certificate identifies the node. The hello adds its wire levels, cluster name, node name and *run id* (a
//! random number drawn at each start), whether it already has a link to the receiver, and opaque data of the layers
//! above. The hello is the first frame of the push stream, the long-lived stream that later carries live writes. It
//! begins with 4 magic bytes, the hello's version and the lowest wire level that the sender accepts. Those 6 bytes
//! never move, so any two releases can report why they do not link. A later release may append values after the hello,
//! which older ones ignore. The first such value is the sender's cluster information (`cluster_id.rs`).
//!
//! **One link per pair.** Two nodes may dial each other at the same time, and must then keep the same connection. So
//! the node with the larger id sends its hello first. The other node checks for an existing link, and answers only on
//! the connection that it keeps. A connection becomes a link only with that answer, so one side decides, and links do
//! not flap.
//!
//! The deciding node keeps its existing link unless that is dead. It is dead if the peer has restarted (its hello has
//! another `run_id`). It is also dead if the peer reports no link, although the link is so old that the deciding node's
//! hello on it must have arrived. `paths.rs` has the other reasons for a replacement.
//!
//! **One process per identity.** `duplicate_identity.rs` decides between two nodes with the same key. For that, the
//! hello carries the sender's uptime.
//!
//! A node that closes a link puts the reason in QUIC's close frame, as text that both sides can print.

use std::fmt;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{ConnectionError, RecvStream, TransportErrorCode, VarInt};
use serde::{Deserialize, Serialize};

use super::frame::FrameReader;
use super::guards::Guards;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::level::Levels;

/// The version of the hello and link format. The messages sent over a link are versioned separately, by wire level.
const HELLO_VERSION: u8 = 1;
/// What to do when two nodes have no wire level in common.
pub(super) const UPGRADE_ADVICE: &str = "stop the older node, and start it with the newer release, without \
    --wire-level. Its data directory opens as it is";
/// The first bytes of every hello.
const MAGIC: [u8; 4] = *b"qrmr";
/// The maximum size of a whole hello, including the data of the layers above.
pub(super) const HELLO_BYTES_MAX: usize = 8 << 10;
/// The maximum size of the data that the layers above add to a hello.
pub(super) const HELLO_EXTRA_BYTES_MAX: usize = 4 << 10;
/// The maximum length of a cluster or node name, in bytes: about one line of text.
pub(super) const NAME_BYTES_MAX: usize = 128;
/// The nesting limit for decoding. A `Hello` and a `ClusterInfo` nest two levels deep.
const DEPTH_MAX: usize = 4;
/// How many characters of a peer's close reason are shown.
const REASON_CHARS_MAX: usize = 300;

/// The first message on a connection. Each side sends one, and only then does the connection become a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The cluster's name. Nodes of different clusters disconnect at once.
    pub(super) cluster: String,
    /// The node's human-readable name.
    pub(super) name: String,
    /// A random number drawn at every start, by which peers detect a restart.
    pub(super) run_id: u64,
    /// Whether the sender already has a link to the receiver. A link that has stalled (gone silent) does not count.
    pub(super) linked: bool,
    /// Opaque data of the layers above.
    #[serde(with = "serde_bytes")]
    pub(super) extra: Vec<u8>,
    /// The sender's uptime.
    pub(super) uptime_ms: u64,
    /// The highest wire level that the sender supports; 0.1.0 sends none.
    #[serde(default)]
    pub(super) level_max: Option<u8>,
    /// How the sender's cluster is partitioned, if it is.
    #[serde(default)]
    pub(super) layout: Option<Layout>,
    /// Encoded as a separate value after the hello, because the hello is a MessagePack array of its fields in order,
    /// and older releases cannot decode a longer one; 0.2.0 sends none.
    #[serde(skip)]
    pub(super) cluster_info: Option<ClusterInfo>,
}

/// Why this node refused a peer, or was refused. Refusals are counted by these categories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RefusedReason {
    /// The two nodes' certificates derive from different cluster secrets.
    WrongSecret,
    /// The peer presented no certificate.
    NoCertificate,
    /// The peer speaks another version of the protocol, or another protocol.
    Version,
    /// The peer belongs to another cluster: its cluster name, shard layout or data directory does not match.
    Cluster,
    /// The peer's hello or a later frame violated the protocol.
    Malformed,
    /// The peer connected, but the handshake timed out.
    Silent,
    /// The peer was disconnected earlier, and its quarantine has not expired.
    Quarantined,
    /// The peer has the identity of another running node, because a data directory was copied.
    Clone,
    /// There are too many linked peers, or too many handshakes in progress.
    Busy,
}

/// Why a node closes a connection or link: the code and text of QUIC's close frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CloseReason {
    pub(super) code: CloseCode,
    pub(super) message: String,
}

/// The application error codes of QUIC's close frame. The discriminants are the wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseCode {
    /// The node shuts down.
    ShuttingDown = 1,
    /// There is a link already.
    AlreadyLinked = 2,
    /// The node has dialled itself.
    SelfConnection = 3,
    /// The node that sends this code has the receiver's identity. Unlike `YoungerDuplicate`, it does not tell the
    /// receiver to shut down.
    DuplicateIdentity = 4,
    /// No common wire level.
    Version = 5,
    /// The peer belongs to another cluster.
    Cluster = 6,
    /// The peer speaks another protocol, or sent an invalid frame.
    Malformed = 7,
    /// The peer's hello did not arrive in time.
    HelloTimeout = 8,
    /// The peer is temporarily banned.
    Quarantined = 9,
    /// The sender has as many linked peers as it allows.
    Busy = 10,
    /// A newer link replaces this one, as after the peer has restarted. Also asks the peer to reconnect after the
    /// sender has adopted a cluster ID (`cluster_id.rs`).
    Replaced = 11,
    /// The sender ends the connection without refusing the peer, which may reconnect. Usually the peer has not answered
    /// for a while. Other causes are an injected cut, the loss of the link's relay, a non-member at a remembered
    /// address, and the end of a trial handshake (`trial.rs`).
    MayReconnect = 12,
    /// Another node has the receiver's identity and has been running longer, so the receiver must shut down.
    YoungerDuplicate = 13,
}

impl CloseCode {
    const ALL: [Self; 13] = [
        Self::ShuttingDown,
        Self::AlreadyLinked,
        Self::SelfConnection,
        Self::DuplicateIdentity,
        Self::Version,
        Self::Cluster,
        Self::Malformed,
        Self::HelloTimeout,
        Self::Quarantined,
        Self::Busy,
        Self::Replaced,
        Self::MayReconnect,
        Self::YoungerDuplicate,
    ];

    /// The number on the wire.
    pub(super) fn number(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }

    fn from_number(number: VarInt) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.number() == number)
    }

    /// Returns the refusal category of this code, or `None` if it is not a refusal.
    pub(super) fn refused_reason(self) -> Option<RefusedReason> {
        match self {
            Self::ShuttingDown
            | Self::AlreadyLinked
            | Self::SelfConnection
            | Self::Replaced
            | Self::MayReconnect => None,
            Self::DuplicateIdentity | Self::YoungerDuplicate => Some(RefusedReason::Clone),
            Self::Version => Some(RefusedReason::Version),
            Self::Cluster => Some(RefusedReason::Cluster),
            Self::Malformed => Some(RefusedReason::Malformed),
            Self::HelloTimeout => Some(RefusedReason::Silent),
            Self::Quarantined => Some(RefusedReason::Quarantined),
            Self::Busy => Some(RefusedReason::Busy),
        }
    }
}

impl CloseReason {
    pub(super) fn new(code: CloseCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns the reason for closing a connection whose hello timed out.
    pub(super) fn no_hello() -> Self {
        Self::new(CloseCode::HelloTimeout, "timed out waiting for the peer's hello")
    }

    /// Returns the reason for refusing a link: one end needs at least wire level `needed`, and the other speaks at most
    /// `supported`. `name` is that of the older end, if it is the peer. The text has advice for that peer's log.
    pub(super) fn level_too_low(needed: u8, name: Option<&str>, supported: u8) -> Self {
        let node = name.map_or("one end".to_owned(), |name| format!("node '{name}'"));
        let facts = format!("wire level {needed} is in use, but {node} speaks at most {supported}");
        Self::new(CloseCode::Version, format!("{facts}; {UPGRADE_ADVICE}"))
    }
}

impl Hello {
    /// Encodes the hello as a frame, with the lowest wire level that the sender accepts.
    pub(super) fn to_bytes(&self, level_min: u8) -> Bytes {
        let mut bytes = BytesMut::with_capacity(HELLO_BYTES_MAX).writer();
        bytes.get_mut().put_slice(&MAGIC);
        bytes.get_mut().put_slice(&[HELLO_VERSION, level_min]);
        rmp_serde::encode::write(&mut bytes, self)
            .and_then(|()| {
                self.cluster_info
                    .iter()
                    .try_for_each(|info| rmp_serde::encode::write_named(&mut bytes, info))
            })
            .expect("writing numbers and texts to memory cannot fail");
        bytes.into_inner().freeze()
    }

    /// Decodes a peer's hello, and returns it with the highest common wire level.
    ///
    /// # Errors
    /// Returns the close reason to send if there is no common level or the hello is malformed.
    pub(super) fn from_bytes(bytes: &[u8], our_levels: Levels) -> Result<(Self, u8), CloseReason> {
        let malformed =
            |what: &str| CloseReason::new(CloseCode::Malformed, format!("invalid hello: {what}"));
        let (magic, rest) = bytes.split_first_chunk().ok_or_else(|| malformed("too short"))?;
        if *magic != MAGIC {
            return Err(malformed("unrecognized header"));
        }
        let (version, rest) = rest.split_first_chunk().ok_or_else(|| malformed("too short"))?;
        let [peer_hello_version, peer_level_min] = *version;
        if peer_hello_version != HELLO_VERSION {
            let reason = format!(
                "handshake version is {HELLO_VERSION} here, peer speaks {peer_hello_version}"
            );
            return Err(CloseReason::new(CloseCode::Version, reason));
        }
        // Check the level before decoding, because the rest of a much newer hello may be unreadable.
        if peer_level_min > our_levels.max {
            return Err(CloseReason::level_too_low(peer_level_min, None, our_levels.max));
        }
        let mut reader = rmp_serde::Deserializer::from_read_ref(rest);
        reader.set_max_depth(DEPTH_MAX);
        let mut hello = Self::deserialize(&mut reader)
            .map_err(|error| malformed(&printable(&error.to_string())))?;
        hello.cluster_info = ClusterInfo::deserialize(&mut reader).ok();
        let is_valid_name = |name: &str| !name.is_empty() && check_name(name).is_ok();
        if !is_valid_name(&hello.cluster) || !is_valid_name(&hello.name) {
            return Err(malformed("a name is empty, too long or not printable"));
        }
        if hello.extra.len() > HELLO_EXTRA_BYTES_MAX {
            return Err(malformed("its extra data is too long"));
        }
        let peer_level_max = hello.level_max.unwrap_or(peer_level_min);
        match our_levels.agree(Levels { min: peer_level_min, max: peer_level_max }) {
            Some(level) => Ok((hello, level)),
            None => Err(CloseReason::level_too_low(
                our_levels.min.max(peer_level_min),
                Some(&hello.name),
                peer_level_max,
            )),
        }
    }

    /// Returns the sender's uptime and run id.
    pub(super) fn run_info(&self) -> RunInfo {
        RunInfo { uptime: Duration::from_millis(self.uptime_ms), run_id: self.run_id }
    }

    /// Refuses a peer whose cluster name or shard layout differs from the local node's `cluster` and `layout`.
    pub(super) fn check_compatible(
        &self,
        cluster: &str,
        own_name: &str,
        layout: Option<Layout>,
    ) -> Result<(), CloseReason> {
        self.check_cluster_name(cluster)?;
        self.check_layout(own_name, layout)
    }

    /// Refuses a peer with other numbers of shards or replicas, and names both nodes.
    fn check_layout(&self, own_name: &str, ours: Option<Layout>) -> Result<(), CloseReason> {
        if self.layout == ours {
            return Ok(());
        }
        let flags =
            |layout: Option<Layout>| layout.map_or("no --shards".to_owned(), |it| it.to_string());
        let reason = format!(
            "node '{own_name}' has {}, but node '{}' has {}: start all nodes of a cluster with the same numbers",
            flags(ours),
            self.name,
            flags(self.layout)
        );
        Err(CloseReason::new(CloseCode::Cluster, reason))
    }

    /// Refuses a peer with another cluster name. The message has both names, so either end can log it.
    fn check_cluster_name(&self, ours: &str) -> Result<(), CloseReason> {
        if self.cluster == ours {
            return Ok(());
        }
        Err(CloseReason::new(
            CloseCode::Cluster,
            format!("cluster is '{ours}' here, peer says '{}'", self.cluster),
        ))
    }
}

/// Checks that a cluster or node name is short and has no control characters, which could garble a terminal.
pub(crate) fn check_name(name: &str) -> Result<(), &'static str> {
    if name.len() > NAME_BYTES_MAX {
        return Err("it is longer than 128 bytes");
    }
    if name.chars().any(char::is_control) {
        return Err("it contains control characters");
    }
    Ok(())
}

/// Makes untrusted text safe for a terminal: truncates it and escapes control characters.
fn printable(text: &str) -> String {
    crate::text::printable(&String::from_iter(text.chars().take(REASON_CHARS_MAX)))
}

/// How a connection ended, as far as this side can tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConnectionEnd {
    /// We closed it.
    ClosedLocally,
    /// The peer closed it with this reason.
    ClosedByPeer(CloseReason),
    /// One side refused the other's certificate or protocol.
    Refused(RefusedReason, String),
    /// The connection was lost, as by an idle timeout or because the peer no longer knows it.
    Lost(&'static str),
}

impl ConnectionEnd {
    /// Classifies a QUIC connection error.
    pub(super) fn of(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::LocallyClosed => Self::ClosedLocally,
            ConnectionError::TimedOut => Self::Lost("idle timeout"),
            ConnectionError::Reset => Self::Lost("the peer has restarted"),
            ConnectionError::CidsExhausted => Self::Lost("too many connections"),
            ConnectionError::VersionMismatch => {
                let message = "the peer speaks another version of QUIC";
                Self::Refused(RefusedReason::Version, message.to_owned())
            }
            ConnectionError::ApplicationClosed(close) => {
                let reason = printable(&String::from_utf8_lossy(&close.reason));
                match CloseCode::from_number(close.error_code) {
                    Some(code) => Self::ClosedByPeer(CloseReason::new(code, reason)),
                    // A connection that is just dropped closes with code 0 and an empty reason.
                    None => Self::Lost("closed by the peer without a reason"),
                }
            }
            ConnectionError::TransportError(error) => {
                let raised_by_us = true;
                Self::from_transport_code(error.code, raised_by_us).unwrap_or_else(|| {
                    Self::Refused(RefusedReason::Malformed, printable(&error.to_string()))
                })
            }
            ConnectionError::ConnectionClosed(close) => {
                let raised_by_us = false;
                Self::from_transport_code(close.error_code, raised_by_us).unwrap_or_else(|| {
                    Self::Refused(RefusedReason::Malformed, printable(&close.to_string()))
                })
            }
        }
    }

    /// Classifies a TLS alert or a QUIC transport error code. Returns `None` for a code that has no class of its own.
    fn from_transport_code(code: TransportErrorCode, raised_by_us: bool) -> Option<Self> {
        // The alerts of RFC 8446, section 6. These are bad_certificate, unsupported_certificate, certificate_unknown,
        // unknown_ca, access_denied and decrypt_error.
        const CERTIFICATE_ALERTS: [u8; 6] = [42, 43, 46, 48, 49, 51];
        const CERTIFICATE_REQUIRED_ALERT: u8 = 116;
        // protocol_version and no_application_protocol.
        const OTHER_PROTOCOL_ALERTS: [u8; 2] = [70, 120];
        let is_alert = |alert: &u8| TransportErrorCode::crypto(*alert) == code;
        let (reason, our_message, their_message) = if CERTIFICATE_ALERTS.iter().any(is_alert) {
            let our_message = "the peer presented a certificate of another cluster secret";
            let their_message = "the peer says that our certificate is of another cluster secret";
            (RefusedReason::WrongSecret, our_message, their_message)
        } else if is_alert(&CERTIFICATE_REQUIRED_ALERT) {
            let our_message = "the peer presented no certificate";
            (
                RefusedReason::NoCertificate,
                our_message,
                "the peer says that we presented no certificate",
            )
        } else if OTHER_PROTOCOL_ALERTS.iter().any(is_alert) {
            let message = "the peer does not speak this version of Quorumor's protocol";
            (RefusedReason::Version, message, message)
        } else if code == TransportErrorCode::APPLICATION_ERROR {
            return Some(Self::Lost("the handshake was abandoned"));
        } else if code == TransportErrorCode::CONNECTION_REFUSED {
            // This is not counted as a refusal, because a node that is shutting down also sends this code.
            return Some(Self::Lost("the peer is not accepting connections"));
        } else {
            return None;
        };
        Some(Self::Refused(
            reason,
            if raised_by_us { our_message } else { their_message }.to_owned(),
        ))
    }

    /// Returns the refusal category, if this is a refusal.
    pub(super) fn refused_reason(&self) -> Option<RefusedReason> {
        match self {
            Self::ClosedLocally | Self::Lost(_) => None,
            Self::ClosedByPeer(close_reason) => close_reason.code.refused_reason(),
            Self::Refused(reason, _) => Some(*reason),
        }
    }
}

impl fmt::Display for ConnectionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClosedLocally => f.write_str("closed by this node"),
            Self::ClosedByPeer(close_reason) => {
                write!(f, "the peer said: {}", close_reason.message)
            }
            Self::Refused(_, message) => f.write_str(message),
            Self::Lost(message) => f.write_str(message),
        }
    }
}

impl fmt::Display for RefusedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WrongSecret => "wrong_secret",
            Self::NoCertificate => "no_certificate",
            Self::Version => "version",
            Self::Cluster => "cluster",
            Self::Malformed => "malformed",
            Self::Silent => "silent",
            Self::Quarantined => "quarantined",
            Self::Clone => "clone",
            Self::Busy => "busy",
        })
    }
}

/// A node's input to the cluster ID check (`cluster_id.rs`), which keeps a data directory from joining another cluster.
/// Sent after the hello, and encoded with field names, so that it can grow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ClusterInfo {
    /// The node's original cluster ID: the one under which its data was first stored.
    pub(super) home: Option<OriginalClusterId>,
    /// Whether the node now runs with another secret or cluster name than its data was first stored under.
    pub(super) changed: bool,
    /// Whether the node has no data and has not joined a cluster yet.
    pub(super) empty: bool,
    /// Whether the node runs with `--merge`, and so accepts a peer of any cluster.
    pub(super) merges: bool,
    /// The lowest ids among the other members that the node knows of.
    pub(super) members: Vec<NodeId>,
    /// What guards the node's data.
    pub(super) guards: Guards,
    /// See `GuardPolicy::undecided`.
    pub(super) undecided_guards: Guards,
    /// Whether the node was referred to no other, and so has a cluster of its own even while it is empty.
    pub(super) is_founder: bool,
}

/// The values that decide which of two nodes with the same key keeps running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunInfo {
    /// How long the node has been running.
    pub(super) uptime: Duration,
    /// The node's random run id, which breaks ties.
    pub(super) run_id: u64,
}

impl RunInfo {
    /// Whether this node must shut down in favour of `other`.
    pub(super) fn yields_to(self, other: Self) -> bool {
        if self.uptime.abs_diff(other.uptime) < UPTIME_TOLERANCE {
            self.run_id > other.run_id
        } else {
            self.uptime < other.uptime
        }
    }
}

/// A peer's hello, with the push stream that it was read from.
pub(super) struct PeerHello {
    pub(super) stream: RecvStream,
    /// The stream's reader, which may already hold bytes that followed the hello.
    pub(super) reader: FrameReader,
    pub(super) hello: Hello,
    /// The agreed wire level.
    pub(super) level: u8,
}

/// A cluster ID: the discovery tag, which is a hash of a secret and a cluster name. A node keeps the ID under which its
/// data was first stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct OriginalClusterId {
    #[serde(with = "serde_bytes")]
    pub(super) tag: [u8; 8],
    /// Whether the node had no secret of its own. Unrelated clusters can then have the same tag.
    pub(crate) is_public: bool,
}

/// Uptimes that differ by less than this count as equal. It is far more than the error that link latencies cause in a
/// peer's measurement of an uptime.
pub(super) const UPTIME_TOLERANCE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ONLY_LEVEL_7: Levels = Levels { min: 7, max: 7 };

    fn hello() -> Hello {
        Hello {
            cluster: "blue".into(),
            name: "alpha".into(),
            run_id: 7,
            linked: false,
            extra: vec![1, 2, 3],
            layout: None,
            cluster_info: Some(ClusterInfo::default()),
            uptime_ms: 70_000,
            level_max: Some(7),
        }
    }

    #[test]
    fn a_hello_round_trips() {
        assert_eq!(Hello::from_bytes(&hello().to_bytes(7), ONLY_LEVEL_7).unwrap(), (hello(), 7));
    }

    #[test]
    fn version_and_cluster_mismatches_have_readable_reasons() {
        let mut bytes = hello().to_bytes(7).to_vec();
        // Byte 5 is the sender's lowest wire level.
        bytes[5] = 9;
        let close_reason = Hello::from_bytes(&bytes, ONLY_LEVEL_7).unwrap_err();
        assert_eq!(close_reason.code, CloseCode::Version);
        assert_eq!(close_reason, CloseReason::level_too_low(9, None, 7));
        let close_reason = hello().check_cluster_name("red").unwrap_err();
        assert_eq!(close_reason.message, "cluster is 'red' here, peer says 'blue'");
    }

    #[test]
    fn the_highest_common_level_is_agreed() {
        let bytes = Hello { level_max: Some(23), ..hello() }.to_bytes(22);
        let agreed =
            |min, max| Hello::from_bytes(&bytes, Levels { min, max }).map(|(_, level)| level);
        assert_eq!((agreed(21, 22), agreed(23, 24), agreed(21, 25)), (Ok(22), Ok(23), Ok(23)));
        assert_eq!(agreed(21, 21), Err(CloseReason::level_too_low(22, None, 21)));
        assert_eq!(agreed(24, 25), Err(CloseReason::level_too_low(24, Some("alpha"), 23)));
    }

    /// The advice is the same whether this node refuses the old peer's hello, or the old peer refuses ours.
    #[test]
    fn a_peer_that_is_too_old_is_told_to_start_with_the_newer_release() {
        // The hello of 0.1.0, with wire level 20 (0x14).
        let theirs = b"qrmr\x01\x14\x96\xa4blue\xa5alpha\x07\xc2\xc4\x00\x00";
        let facts = "wire level 31 is in use, but node 'alpha' speaks at most 20";
        let ours = Hello::from_bytes(theirs, Levels::BUILD).unwrap_err().message;
        assert_eq!(ours, format!("{facts}; {UPGRADE_ADVICE}"));
        for message in [ours, format!("{facts}; upgrade the older node, one release at a time")] {
            let failure =
                crate::net::link_failure::LinkFailure::refusal(RefusedReason::Version, &message);
            assert_eq!((&*failure.cause, failure.remedy), (facts, UPGRADE_ADVICE));
        }
    }

    #[test]
    fn names_that_would_garble_a_terminal_are_refused() {
        for name in ["\u{1b}[2J", "", &"x".repeat(NAME_BYTES_MAX + 1)] {
            let bytes = Hello { name: name.to_owned(), ..hello() }.to_bytes(7);
            assert_eq!(
                Hello::from_bytes(&bytes, ONLY_LEVEL_7).unwrap_err().code,
                CloseCode::Malformed
            );
        }
    }

    #[test]
    fn codes_have_distinct_numbers_that_read_back() {
        for code in CloseCode::ALL {
            assert_eq!(CloseCode::from_number(code.number()), Some(code));
        }
    }

    proptest! {
        /// A hello with any byte changed is decoded or refused, and never causes a panic.
        #[test]
        fn corrupted_hellos_do_not_panic(index in 0usize..40, byte in any::<u8>()) {
            let mut bytes = hello().to_bytes(7).to_vec();
            let index = index % bytes.len();
            bytes[index] = byte;
            if let Err(close_reason) = Hello::from_bytes(&bytes, ONLY_LEVEL_7) {
                prop_assert!(close_reason.code.refused_reason().is_some());
            }
        }

        #[test]
        fn random_bytes_are_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Hello::from_bytes(&bytes, ONLY_LEVEL_7).is_err());
        }
    }
}
