//! The first words on a link: who speaks, of which cluster, in which version; and why a link ends.
//!
//! The certificate has said which node it is; the hello says the rest: the wire levels, the
//! cluster's name, the node's name, which run of the node it is, whether it already has a link to
//! us, and some bytes that the layers above want to tell each other. It is the first frame of the
//! push stream, after four bytes of magic, the version of the hello and the lowest wire level that the
//! speaker accepts. Those six bytes never move, so any two releases can say why they do not link. A
//! later release may append values after the hello, which older ones ignore. The first is the
//! speaker's claim (`affiliation.rs`).
//!
//! **One link per pair.** Of two nodes, the one with the larger id speaks first; the other looks
//! whether it already has a link to it and answers only on the connection that it keeps, so there
//! is one decider and no flapping. A connection without an answer is no link. The decider keeps what
//! it has, unless the other has started again (another `run`), or says that it has no link while
//! ours is older than a handshake takes: then ours is dead and is replaced. `paths.rs` has the other reasons.
//!
//! **One run per node.** Two nodes with one key are settled in `twins.rs`; for that the hello says for
//! how long its speaker has been running.
//!
//! A link that ends says why in QUIC's close frame, in words that both sides can print.

use std::fmt;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{ConnectionError, RecvStream, TransportErrorCode, VarInt};
use serde::{Deserialize, Serialize};

use super::frame::FrameReader;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::level::Levels;

/// The version of hellos and links spoken by this program; what is said over the links has its own.
const VERSION: u8 = 1;
/// The wire level of 0.1.0, which links only with its own.
const LEVEL_0_1_0: u8 = 20;
/// What to do when a peer runs 0.1.0.
const RESTART_ALL: &str =
    "Quorumor 0.1.0 cannot link with later releases: stop all nodes, upgrade, start them again";
/// What to do when two later releases have no level in common.
const UPGRADE_OLDER: &str =
    "upgrade the older node, one release at a time, or start it without --wire-level";
/// What a hello begins with.
const MAGIC: [u8; 4] = *b"qrmr";
/// A whole hello: names, numbers, and what the layers above add.
pub(super) const HELLO_BYTES_MAX: usize = 8 << 10;
/// What the layers above may add to a hello.
pub(super) const HELLO_EXTRA_BYTES_MAX: usize = 4 << 10;
/// Names of clusters and nodes, in bytes: a line of text.
pub(super) const NAME_BYTES_MAX: usize = 128;
/// A hello and a claim nest two levels deep.
const DEPTH_MAX: usize = 4;
/// How much of a peer's reason is shown.
const REASON_CHARS_MAX: usize = 300;

/// What a node tells a peer first. Sent once by each side; without it a connection is no link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The cluster's name; nodes of different clusters part at once.
    pub(super) cluster: String,
    /// The node's name, for people.
    pub(super) name: String,
    /// A number drawn at every start, so that a restart is seen.
    pub(super) run: u64,
    /// Whether the speaker has a link to the listener that has not stalled.
    pub(super) linked: bool,
    /// What the layers above tell each other.
    #[serde(with = "serde_bytes")]
    pub(super) extra: Vec<u8>,
    /// For how long the speaker has been running.
    pub(super) age_ms: u64,
    /// The highest wire level that the speaker supports; 0.1.0 sends none.
    #[serde(default)]
    pub(super) level_max: Option<u8>,
    /// How the speaker's cluster is partitioned, if it is.
    #[serde(default)]
    pub(super) layout: Option<Layout>,
    /// Follows the hello as a value of its own, because the array cannot grow; 0.2.0 sends none.
    #[serde(skip)]
    pub(super) claim: Option<Claim>,
}

/// Why a peer was refused, or refused us: the kinds that are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RefusedReason {
    /// Its certificate is not of our cluster's secret, or ours not of its.
    WrongSecret,
    /// It showed no certificate.
    NoCertificate,
    /// It speaks another version of the protocol, or another protocol.
    Version,
    /// It belongs to a cluster of another name.
    Cluster,
    /// Its first words or a later frame were not of our protocol.
    Malformed,
    /// It connected and then said nothing in time.
    Silent,
    /// It was sent away a while ago and may not come back yet.
    Quarantined,
    /// It has the identity of another running node: a copied data directory.
    Clone,
    /// There are too many peers, or too many at the listener at once.
    Busy,
}

/// Why a connection did not become a link, or a link ended: a code on the wire, and words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Farewell {
    pub(super) code: FarewellCode,
    pub(super) reason: String,
}

/// The kinds of farewell, with their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FarewellCode {
    /// The node shuts down.
    ShuttingDown = 1,
    /// There is a link already.
    Duplicate = 2,
    /// The node has reached itself.
    Myself = 3,
    /// Another node has our identity.
    Clone = 4,
    /// No common wire level.
    Version = 5,
    /// Another cluster's name.
    Cluster = 6,
    /// Not our protocol, or a frame that breaks it.
    Malformed = 7,
    /// No hello in time.
    Silent = 8,
    /// Sent away for a while.
    Quarantined = 9,
    /// Too many peers.
    Busy = 10,
    /// The peer has started again, and this link is of its former run.
    Replaced = 11,
    /// The peer did not answer for a while and is taken for dead; it may come back.
    Unanswered = 12,
    /// Another node has the same identity and has been running longer: the peer gives way.
    Twin = 13,
}

impl FarewellCode {
    const ALL: [Self; 13] = [
        Self::ShuttingDown,
        Self::Duplicate,
        Self::Myself,
        Self::Clone,
        Self::Version,
        Self::Cluster,
        Self::Malformed,
        Self::Silent,
        Self::Quarantined,
        Self::Busy,
        Self::Replaced,
        Self::Unanswered,
        Self::Twin,
    ];

    /// The number on the wire.
    pub(super) fn number(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }

    fn from_number(number: VarInt) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.number() == number)
    }

    /// What is counted when a peer is refused with this code; `None` if it is no refusal.
    pub(super) fn refused(self) -> Option<RefusedReason> {
        match self {
            Self::ShuttingDown
            | Self::Duplicate
            | Self::Myself
            | Self::Replaced
            | Self::Unanswered => None,
            Self::Clone | Self::Twin => Some(RefusedReason::Clone),
            Self::Version => Some(RefusedReason::Version),
            Self::Cluster => Some(RefusedReason::Cluster),
            Self::Malformed => Some(RefusedReason::Malformed),
            Self::Silent => Some(RefusedReason::Silent),
            Self::Quarantined => Some(RefusedReason::Quarantined),
            Self::Busy => Some(RefusedReason::Busy),
        }
    }
}

impl Farewell {
    pub(super) fn new(code: FarewellCode, reason: impl Into<String>) -> Self {
        Self { code, reason: reason.into() }
    }

    /// Gives up on a peer that sends no hello.
    pub(super) fn no_hello() -> Self {
        Self::new(FarewellCode::Silent, "timed out waiting for the peer's hello")
    }

    /// Refuses a link that reaches only level `reached` where `needed` is in use.
    pub(super) fn level_too_low(needed: u8, reached: u8) -> Self {
        let advice = if reached == LEVEL_0_1_0 { RESTART_ALL } else { UPGRADE_OLDER };
        let facts = format!("wire level {needed} is in use, but one end speaks at most {reached}");
        Self::new(FarewellCode::Version, format!("{facts}; {advice}"))
    }

    /// Whether 0.1.0 sent this to refuse our level. It gives no advice itself.
    fn is_from_0_1_0(&self) -> bool {
        self.code == FarewellCode::Version && self.reason.starts_with("wire version is 1.20 here")
    }
}

impl Hello {
    /// The hello as a frame, with the lowest wire level that the speaker accepts.
    pub(super) fn to_bytes(&self, level_min: u8) -> Bytes {
        let mut bytes = BytesMut::with_capacity(HELLO_BYTES_MAX).writer();
        bytes.get_mut().put_slice(&MAGIC);
        bytes.get_mut().put_slice(&[VERSION, level_min]);
        rmp_serde::encode::write(&mut bytes, self)
            .and_then(|()| {
                self.claim.iter().try_for_each(|it| rmp_serde::encode::write_named(&mut bytes, it))
            })
            .expect("writing numbers and texts to memory cannot fail");
        bytes.into_inner().freeze()
    }

    /// Reads a hello as it came from a peer, and agrees on the highest common wire level.
    ///
    /// # Errors
    /// A farewell to send: no common level, or bytes that are no hello.
    pub(super) fn from_bytes(bytes: &[u8], ours: Levels) -> Result<(Self, u8), Farewell> {
        let malformed =
            |what: &str| Farewell::new(FarewellCode::Malformed, format!("invalid hello: {what}"));
        let (magic, rest) = bytes.split_first_chunk().ok_or_else(|| malformed("too short"))?;
        if *magic != MAGIC {
            return Err(malformed("unrecognized header"));
        }
        let (version, rest) = rest.split_first_chunk().ok_or_else(|| malformed("too short"))?;
        let [links, min] = *version;
        if links != VERSION {
            let reason = format!("handshake version is {VERSION} here, peer speaks {links}");
            return Err(Farewell::new(FarewellCode::Version, format!("{reason}: {UPGRADE_OLDER}")));
        }
        // The rest of a much newer hello may be unreadable.
        if min > ours.max {
            return Err(Farewell::level_too_low(min, ours.max));
        }
        let mut reader = rmp_serde::Deserializer::from_read_ref(rest);
        reader.set_max_depth(DEPTH_MAX);
        let mut hello = Self::deserialize(&mut reader)
            .map_err(|error| malformed(&printable(&error.to_string())))?;
        hello.claim = Claim::deserialize(&mut reader).ok();
        let name_fits = |name: &str| !name.is_empty() && check_name(name).is_ok();
        if !name_fits(&hello.cluster) || !name_fits(&hello.name) {
            return Err(malformed("a name is empty, too long or not printable"));
        }
        if hello.extra.len() > HELLO_EXTRA_BYTES_MAX {
            return Err(malformed("its extra data is too long"));
        }
        let max = hello.level_max.unwrap_or(min);
        match ours.agree(Levels { min, max }) {
            Some(level) => Ok((hello, level)),
            None => Err(Farewell::level_too_low(ours.min.max(min), ours.max.min(max))),
        }
    }

    /// For how long its speaker has been running, and in which run.
    pub(super) fn seniority(&self) -> Seniority {
        Seniority { age: Duration::from_millis(self.age_ms), run: self.run }
    }

    /// Refuses a peer of another cluster or layout than that of the node `name`.
    pub(super) fn check_fits(
        &self,
        cluster: &str,
        name: &str,
        layout: Option<Layout>,
    ) -> Result<(), Farewell> {
        self.check_cluster(cluster)?;
        self.check_layout(name, layout)
    }

    /// Refuses a peer with other numbers of shards or replicas, and names both nodes.
    fn check_layout(&self, name: &str, ours: Option<Layout>) -> Result<(), Farewell> {
        if self.layout == ours {
            return Ok(());
        }
        let flags =
            |layout: Option<Layout>| layout.map_or("no --shards".to_owned(), |it| it.to_string());
        let reason = format!(
            "node '{name}' has {}, but node '{}' has {}: start all nodes of a cluster with the same numbers",
            flags(ours),
            self.name,
            flags(self.layout)
        );
        Err(Farewell::new(FarewellCode::Cluster, reason))
    }

    /// Refuses a peer of another cluster, in words that make sense on both sides.
    fn check_cluster(&self, ours: &str) -> Result<(), Farewell> {
        if self.cluster == ours {
            return Ok(());
        }
        Err(Farewell::new(
            FarewellCode::Cluster,
            format!("cluster is '{ours}' here, peer says '{}'", self.cluster),
        ))
    }
}

/// Whether this may be the name of a cluster or a node: short, and nothing that garbles a terminal.
pub(crate) fn check_name(name: &str) -> Result<(), &'static str> {
    if name.len() > NAME_BYTES_MAX {
        return Err("it is longer than 128 bytes");
    }
    if name.chars().any(char::is_control) {
        return Err("it contains control characters");
    }
    Ok(())
}

/// Words from the network, fit for a terminal: bounded, and without control characters.
fn printable(text: &str) -> String {
    text.chars()
        .take(REASON_CHARS_MAX)
        .map(|char| if char.is_control() { '\u{fffd}' } else { char })
        .collect()
}

/// How a connection ended, as far as this side can tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// We closed it.
    Ours,
    /// The peer said farewell.
    Theirs(Farewell),
    /// One side refused the other's certificate or protocol.
    Refused(RefusedReason, String),
    /// Nothing was heard for too long, or the peer lost its memory of the connection.
    Lost(&'static str),
}

impl Ending {
    /// What QUIC's error means to us.
    pub(super) fn of(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::LocallyClosed => Self::Ours,
            ConnectionError::TimedOut => Self::Lost("idle timeout"),
            ConnectionError::Reset => Self::Lost("the peer has restarted"),
            ConnectionError::CidsExhausted => Self::Lost("too many connections"),
            ConnectionError::VersionMismatch => {
                let words = "the peer speaks another version of QUIC";
                Self::Refused(RefusedReason::Version, words.to_owned())
            }
            ConnectionError::ApplicationClosed(close) => {
                let reason = printable(&String::from_utf8_lossy(&close.reason));
                match FarewellCode::from_number(close.error_code) {
                    Some(code) => Self::Theirs(Farewell::new(code, reason)),
                    // A connection that is just dropped closes with 0 and no words.
                    None => Self::Lost("closed by the peer without a reason"),
                }
            }
            ConnectionError::TransportError(error) => Self::of_code(error.code, true)
                .unwrap_or_else(|| {
                    Self::Refused(RefusedReason::Malformed, printable(&error.to_string()))
                }),
            ConnectionError::ConnectionClosed(close) => Self::of_code(close.error_code, false)
                .unwrap_or_else(|| {
                    Self::Refused(RefusedReason::Malformed, printable(&close.to_string()))
                }),
        }
    }

    /// What a TLS alert means: raised by us about the peer, or by the peer about us.
    fn of_code(code: TransportErrorCode, by_us: bool) -> Option<Self> {
        // RFC 8446, section 6: bad_certificate, unsupported_certificate, certificate_unknown,
        // unknown_ca, access_denied, decrypt_error; certificate_required; no_application_protocol.
        const CERTIFICATE_ALERTS: [u8; 6] = [42, 43, 46, 48, 49, 51];
        const CERTIFICATE_REQUIRED: u8 = 116;
        const OTHER_PROTOCOL: [u8; 2] = [70, 120];
        let is = |alert: &u8| TransportErrorCode::crypto(*alert) == code;
        let (reason, ours, theirs) = if CERTIFICATE_ALERTS.iter().any(is) {
            let ours = "the peer presented a certificate of another cluster secret";
            let theirs = "the peer says that our certificate is of another cluster secret";
            (RefusedReason::WrongSecret, ours, theirs)
        } else if is(&CERTIFICATE_REQUIRED) {
            let ours = "the peer presented no certificate";
            (RefusedReason::NoCertificate, ours, "the peer says that we presented no certificate")
        } else if OTHER_PROTOCOL.iter().any(is) {
            let words = "the peer does not speak this version of Quorumor's protocol";
            (RefusedReason::Version, words, words)
        } else if code == TransportErrorCode::APPLICATION_ERROR {
            return Some(Self::Lost("the handshake was abandoned"));
        } else if code == TransportErrorCode::CONNECTION_REFUSED {
            // A node that shuts down says this too.
            return Some(Self::Lost("the peer is not accepting connections"));
        } else {
            return None;
        };
        Some(Self::Refused(reason, if by_us { ours } else { theirs }.to_owned()))
    }

    /// What is counted, if this is a refusal.
    pub(super) fn refused(&self) -> Option<RefusedReason> {
        match self {
            Self::Ours | Self::Lost(_) => None,
            Self::Theirs(farewell) => farewell.code.refused(),
            Self::Refused(reason, _) => Some(*reason),
        }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ours => f.write_str("closed by this node"),
            Self::Theirs(farewell) if farewell.is_from_0_1_0() => {
                write!(f, "the peer said: {}; {RESTART_ALL}", farewell.reason)
            }
            Self::Theirs(farewell) => write!(f, "the peer said: {}", farewell.reason),
            Self::Refused(_, words) => f.write_str(words),
            Self::Lost(words) => f.write_str(words),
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

/// What a node says about its cluster in a handshake. Encoded with field names, so that it can grow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claim {
    pub(super) home: Option<Home>,
    pub(super) changed: bool,
    pub(super) empty: bool,
    /// The node runs with `--merge`.
    pub(super) merges: bool,
    pub(super) members: Vec<NodeId>,
}

/// What decides between two nodes with one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seniority {
    /// For how long it has been running.
    pub(super) age: Duration,
    /// The number of its run.
    pub(super) run: u64,
}

impl Seniority {
    /// Whether this node gives way to the other.
    pub(super) fn gives_way_to(self, other: Self) -> bool {
        match self.age.abs_diff(other.age) < CLOSE_CALL {
            true => self.run > other.run,
            false => self.age < other.age,
        }
    }
}

/// The push stream from a peer, after its hello was read from it.
pub(super) struct PeerHello {
    pub(super) stream: RecvStream,
    pub(super) reader: FrameReader,
    pub(super) hello: Hello,
    /// The agreed wire level.
    pub(super) level: u8,
}

/// The secret and cluster name under which a node's data was first stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Home {
    #[serde(with = "serde_bytes")]
    pub(super) tag: [u8; 8],
    /// There was no secret, so unrelated clusters have the same tag.
    pub(crate) is_public: bool,
}

/// Ages that differ by less are taken for equal: far more than the packets of two links differ.
pub(super) const CLOSE_CALL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SEVEN: Levels = Levels { min: 7, max: 7 };

    fn hello() -> Hello {
        Hello {
            cluster: "blue".into(),
            name: "alpha".into(),
            run: 7,
            linked: false,
            extra: vec![1, 2, 3],
            layout: None,
            claim: Some(Claim::default()),
            age_ms: 70_000,
            level_max: Some(7),
        }
    }

    #[test]
    fn a_hello_comes_back_as_it_went() {
        assert_eq!(Hello::from_bytes(&hello().to_bytes(7), SEVEN).unwrap(), (hello(), 7));
    }

    #[test]
    fn another_version_and_another_cluster_are_told_in_words() {
        let mut bytes = hello().to_bytes(7).to_vec();
        bytes[5] = 9;
        let farewell = Hello::from_bytes(&bytes, SEVEN).unwrap_err();
        assert_eq!(farewell.code, FarewellCode::Version);
        assert_eq!(farewell, Farewell::level_too_low(9, 7));
        let farewell = hello().check_cluster("red").unwrap_err();
        assert_eq!(farewell.reason, "cluster is 'red' here, peer says 'blue'");
    }

    #[test]
    fn the_highest_common_level_is_agreed() {
        let bytes = Hello { level_max: Some(23), ..hello() }.to_bytes(22);
        let agreed = |min, max| Hello::from_bytes(&bytes, Levels { min, max }).map(|it| it.1);
        assert_eq!((agreed(21, 22), agreed(23, 24), agreed(21, 25)), (Ok(22), Ok(23), Ok(23)));
        assert_eq!(agreed(21, 21), Err(Farewell::level_too_low(22, 21)));
        assert_eq!(agreed(24, 25), Err(Farewell::level_too_low(24, 23)));
    }

    /// The advice is logged whichever end speaks first.
    #[test]
    fn a_peer_of_0_1_0_calls_for_a_restart_of_all_nodes() {
        let theirs = b"qrmr\x01\x14\x96\xa4blue\xa5alpha\x07\xc2\xc4\x00\x00";
        assert_eq!(Hello::from_bytes(theirs, Levels { min: 20, max: 21 }).unwrap().1, 20);
        let ours = Hello::from_bytes(theirs, Levels::BUILD).unwrap_err();
        let theirs = "wire version is 1.20 here, peer speaks 1.21";
        let theirs = Ending::Theirs(Farewell::new(FarewellCode::Version, theirs));
        for text in [ours.reason, theirs.to_string()] {
            assert!(text.ends_with("stop all nodes, upgrade, start them again"), "{text}");
        }
    }

    #[test]
    fn names_that_would_garble_a_terminal_are_refused() {
        for name in ["\u{1b}[2J", "", &"x".repeat(NAME_BYTES_MAX + 1)] {
            let bytes = Hello { name: name.to_owned(), ..hello() }.to_bytes(7);
            assert_eq!(Hello::from_bytes(&bytes, SEVEN).unwrap_err().code, FarewellCode::Malformed);
        }
    }

    #[test]
    fn codes_have_distinct_numbers_that_read_back() {
        for code in FarewellCode::ALL {
            assert_eq!(FarewellCode::from_number(code.number()), Some(code));
        }
    }

    proptest! {
        /// A hello with any byte changed is read or refused, never a panic.
        #[test]
        fn changed_hellos_are_survived(at in 0usize..40, byte in any::<u8>()) {
            let mut bytes = hello().to_bytes(7).to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            if let Err(farewell) = Hello::from_bytes(&bytes, SEVEN) {
                prop_assert!(farewell.code.refused().is_some());
            }
        }

        #[test]
        fn noise_is_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Hello::from_bytes(&bytes, SEVEN).is_err());
        }
    }
}
