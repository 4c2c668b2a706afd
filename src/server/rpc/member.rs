//! The commands that a node sends to one member, and their results. The dashboard, FaceTwit and queries about a
//! member's replicas use them. The member executes them in `measure::serve`.
//!
//! Fields are encoded by position, and an older peer refuses a message with more fields than it knows. So new data
//! travels in a new variant, or in a last field that is omitted when empty.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::net::LinkFault;
use crate::protocol::cluster::report::NodeReport;
use crate::protocol::command::operation::{Answer, Mode, Operation};
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::cell::Key;
use crate::protocol::model::conflict::Record;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::estimate::Quality;
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::recording::Timeline;
use crate::protocol::store::Fingerprint;
use crate::text::{printable, short_id, with_id};

/// The size limit of an encoded operation, and of its answer. Either fits into one RPC frame.
const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// How long a caller waits for the result of most commands. That is enough for a round trip on the slowest emulated
/// link, with a retransmission.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a caller waits for `Command::Execute`, and for a page of conflict records with untruncated values. That is
/// enough for the several round trips of a strong write on the slowest emulated link.
pub(crate) const EXECUTION_MAX: Duration = Duration::from_secs(60);

/// The value that stands in `Snapshot::convergence` for a write that was refused or has not reached its peers. It sorts
/// after every real time.
pub(crate) const NOT_ARRIVED: Duration = Duration::MAX;

/// A request to one member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Asks for the member's state, as the dashboard shows it.
    Snapshot,
    /// Asks for the member's report on its replicas. The duration is how long the caller waits for it.
    Replicas(Duration),
    /// Executes an encoded [`Operation`] as a client of the member would.
    Execute(ByteBuf),
    /// Asks for the member's own copy of a key, or of one field of it, with its winning and losing versions.
    Inspect(ByteBuf, Option<ByteBuf>),
    /// Makes the member ask its peers whether they have the write `dot`. It answers once `enough` replicas have it, or
    /// after the time `within`.
    Survey { dot: Dot, enough: u64, within: Duration },
    /// Makes the member wait, for at most this long, until it has the write with this dot. It answers `Holds` or
    /// `Arrived`.
    Hold(Dot, Duration),
    /// Asks for the emulated faults, such as a cut, that the member applies to its links.
    Faults,
    /// Replaces the emulated fault on the member's link to this peer.
    SetLink(NodeId, LinkFault),
    /// Removes all of the member's emulated link faults, and returns them.
    Heal,
    /// Requests up to `notes_max` entries of the timeline, the dashboard's record of a replica's messages. A replica
    /// records only for a while after each such request.
    Timeline { cursor: Option<u64>, notes_max: usize },
    /// Requests a page of conflict records.
    Records(RecordsQuery),
    /// Drops the conflict records of one key, or all records.
    ClearRecords(Option<Key>),
}

/// The result of a [`Command`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum CommandOutput {
    Replicas(NodeReport),
    Executed(Outcome),
    Inspected(Inspection),
    Surveyed(Vec<Holder>),
    /// The write of a `Hold` has not arrived in time, or with `true`, it has arrived at such a node.
    Holds(bool),
    Faults(Vec<(NodeId, LinkFault)>),
    Timeline(Timeline),
    /// How long ago the write of a `Hold` arrived.
    Arrived(Duration),
    Records(RecordsPage),
    Cleared,
    /// A snapshot with the measured quality of the link to each peer.
    MeasuredSnapshot(Box<Snapshot>, BTreeMap<NodeId, Quality>),
}

pub(crate) type CommandResult = Result<CommandOutput, PeerError>;

/// The result of a [`Command`], with its timing.
pub(crate) struct TimedResult {
    pub(crate) result: CommandResult,
    /// When the member worked on the command, by this node's clock. For a remote member it is an estimate, which leaves
    /// out the time in transit.
    pub(crate) served_during: Range<Instant>,
}

/// The result of an operation at one member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outcome {
    /// The answer that a client of that member would get.
    pub answer: Answer,
    /// The stamp and last dot of the write, if the operation changed anything.
    pub written: Option<(Stamp, Dot)>,
}

/// Why a command to a member failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// There is no such member.
    #[error("no member has the name or id {0:?}: `quorumor members` lists them")]
    Unknown(String),
    /// The member has no link, or did not respond in time. A write may still have been applied.
    #[error("the peer does not respond: it is down or cut off")]
    Unreachable,
    /// The member was stopped. Nothing was changed.
    #[error("the peer is stopped: start it first")]
    Stopped,
    /// The request is invalid or not allowed, and nothing was changed. Or the answer was too large to send, in which
    /// case the operation has taken effect.
    #[error("{0}")]
    Invalid(String),
    /// The member refused the request. For an operation, the text is the error that its Redis clients get.
    #[error("{0}")]
    Refused(String),
}

/// Whether one member holds a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    /// The member.
    pub(crate) node: NodeId,
    /// Its name.
    pub(crate) name: String,
    /// Whether it holds the write and all earlier ones of the same origin; `None` if it did not answer.
    pub(crate) holds: Option<bool>,
    /// How long its answer took; `None` for the querying node, and without an answer.
    pub(crate) after: Option<Duration>,
}

/// A key as one member stores it. Even in strong mode, it is read locally and not through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Inspection {
    /// The Redis type, or `none`.
    pub kind: String,
    /// The start of the value or field as text; invalid UTF-8 is escaped as `\xNN`.
    pub preview: String,
    /// Whether there is more than the preview.
    pub truncated: bool,
    /// The version with the greatest stamp, which may be a deletion.
    pub winner: Option<Version>,
    /// Versions that lost a conflict at this member, the latest first.
    pub losers: Vec<Version>,
    /// A hash of the writes that make up this whole key and its TTL, not the replica's fingerprint.
    pub(crate) fingerprint: u64,
}

/// One version of a key. It is displayed as `Lamport 5 at bob`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Version {
    /// The stamp of the write.
    pub stamp: Stamp,
    /// The name of the member that wrote it, or a description.
    pub writer: String,
}

/// Selects among a member's records of conflicts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecordsQuery {
    pub(crate) key: Option<Key>,
    /// Selects only records whose `number` is lower than this, to continue after the previous page.
    pub(crate) before: Option<u64>,
    pub(crate) records_max: usize,
    /// Whether values may be truncated.
    pub(crate) shortens: bool,
}

impl RecordsQuery {
    pub(crate) const ALL: Self =
        Self { key: None, before: None, records_max: u32::MAX as usize, shortens: false };
    /// The query of the dashboard.
    pub(crate) const LATEST: Self =
        Self { key: None, before: None, records_max: 50, shortens: true };
}

/// The records that a [`RecordsQuery`] selects, newest first.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RecordsPage {
    pub(crate) records: Vec<Record>,
    pub(crate) has_more: bool,
    /// How many older records the member has dropped for lack of room.
    pub(crate) dropped: u64,
    /// The member's wall clock, from which the caller computes the records' ages.
    pub(crate) now: WallTime,
}

/// What the dashboard needs to know about a member.
///
/// In a partitioned cluster the vector, summary, mode and voters belong to each shard, not to the member, so see
/// `replicas` instead. `has_quorum` then says whether the member has a majority in the control shard, and so can change
/// the placement.
///
/// This is unrelated to the snapshots on disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// The time since the member started, by its monotonic clock.
    pub(crate) uptime: Duration,
    pub(crate) vector: VersionVector,
    /// The hashes of the version vector and of the data.
    pub(crate) summary: (DigestHash, Fingerprint),
    pub(crate) keys: usize,
    pub(crate) mode: Mode,
    pub(crate) epoch: u32,
    pub(crate) switching: bool,
    pub(crate) primary: Option<NodeId>,
    pub(crate) voters: Vec<NodeId>,
    pub(crate) has_quorum: bool,
    /// Text for the user. While a switch or the start of strong mode waits for members, it names them and gives the
    /// remedy. Otherwise it says why clients' requests are being delayed, if they are.
    pub(crate) waits: Option<String>,
    /// Members that are down and keep deleted or expired keys from being collected.
    pub(crate) blockers: Vec<NodeId>,
    /// Why the member refuses clients' writes, if it does.
    pub(crate) writes_refused: Option<String>,
    pub(crate) orphans: usize,
    pub(crate) conflicts: u64,
    /// The linked peers, with the UDP bytes sent to each.
    pub(crate) sent: Vec<(NodeId, u64)>,
    pub(crate) faults: Vec<(NodeId, LinkFault)>,
    /// For each write that this member has sampled in the last minute, how long it took to reach the peers. The
    /// list may include [`NOT_ARRIVED`].
    pub(crate) convergence: Vec<Duration>,
    /// The data replicas of a partitioned node. Omitted if empty, because older peers refuse the field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) replicas: BTreeMap<ShardId, ReplicaSnapshot>,
    /// The quality of the link to each peer. It is not encoded as a field, which older peers would refuse. It travels
    /// beside the snapshot in [`CommandOutput::MeasuredSnapshot`].
    #[serde(skip)]
    pub(crate) links: BTreeMap<NodeId, Quality>,
}

/// What the dashboard needs to know about one replica in a partitioned cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaSnapshot {
    pub(crate) vector: VersionVector,
    pub(crate) summary: (DigestHash, Fingerprint),
    pub(crate) keys: usize,
    pub(crate) mode: Mode,
    pub(crate) epoch: u32,
    pub(crate) primary: Option<NodeId>,
    pub(crate) has_quorum: bool,
    /// How much of a long transfer has arrived, while there is one.
    pub(crate) copied_percent: Option<u8>,
}

impl Command {
    pub(crate) fn execute(operation: &Operation<'_>) -> Result<Self, PeerError> {
        let bytes = operation.encode();
        check_size(bytes.len()).map(|()| Self::Execute(bytes.into()))
    }

    /// Builds a `Survey`. It caps `enough` at 32 bits, so that a 32-bit node of any release can decode it.
    pub(crate) fn survey(dot: Dot, enough: usize, within: Duration) -> Self {
        Self::Survey { dot, enough: u32::try_from(enough).unwrap_or(u32::MAX).into(), within }
    }

    /// How long a caller waits for the result.
    pub(crate) fn time_limit(&self) -> Duration {
        match self {
            Self::Replicas(within) => *within,
            Self::Execute(_) | Self::Records(RecordsQuery { shortens: false, .. }) => EXECUTION_MAX,
            Self::Hold(_, within) => COMMAND_TIMEOUT.saturating_add(*within),
            _ => COMMAND_TIMEOUT,
        }
    }

    /// Whether a stopped member refuses this command. That concerns a cluster whose nodes all run in this process,
    /// where a member that the user has stopped can still be called. It still reports its last state, and lets its
    /// links be changed.
    pub(crate) fn needs_running_member(&self) -> bool {
        matches!(self, Self::Execute(_) | Self::Inspect(..) | Self::Hold(..))
    }
}

impl Version {
    /// Pairs a stamp with its writer's name, if `shard` knows it.
    pub(crate) fn of(shard: &Shard, stamp: Stamp) -> Self {
        Self::with_writer_name(stamp, Self::writer_name(shard, stamp.origin))
    }

    /// Pairs a stamp with its writer's name. Without a name, it describes the writer.
    pub(crate) fn with_writer_name(stamp: Stamp, name: Option<String>) -> Self {
        let writer = name.unwrap_or_else(|| {
            if stamp.epoch.is_strong() {
                "the log".to_owned()
            } else {
                format!("an unknown writer ({})", short_id(stamp.origin))
            }
        });
        Self { stamp, writer }
    }

    /// Returns the name of the member that wrote under `origin`, with its id if another active member has the same
    /// name.
    pub(crate) fn writer_name(shard: &Shard, origin: Origin) -> Option<String> {
        let (node, name) = shard.writer_of(origin).node?;
        let mut others = shard.members().filter(|(other, _)| *other != node);
        let is_name_shared = others.any(|(_, it)| it.state == State::Active && it.name == name);
        Some(if is_name_shared { with_id(&name, node) } else { name })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.stamp.written_at(&printable(&self.writer)))
    }
}

impl TimedResult {
    /// Returns the result of a command that reached no member.
    pub(crate) fn failed(error: PeerError) -> Self {
        let now = Instant::now();
        Self { result: Err(error), served_during: now..now }
    }

    /// Returns when the write of a [`Command::Hold`] arrived, if it has.
    pub(crate) fn arrived_at(&self) -> Option<Instant> {
        match self.result {
            Ok(CommandOutput::Arrived(ago)) => self.served_during.end.checked_sub(ago),
            Ok(CommandOutput::Holds(true)) => Some(self.served_during.end),
            _ => None,
        }
    }
}

impl Snapshot {
    /// Returns the member's pairs of vector hash and fingerprint. First comes one for each data replica of a
    /// partitioned member, with its shard. The last is always the snapshot's own `summary`, without a shard.
    pub(crate) fn summaries(
        &self,
    ) -> impl Iterator<Item = (Option<ShardId>, (DigestHash, Fingerprint))> {
        let replicas = self.replicas.iter().map(|(shard, it)| (Some(*shard), it.summary));
        replicas.chain([(None, self.summary)])
    }
}

/// Fails if an encoded operation or answer of this size would not fit one frame.
pub(crate) fn check_size(bytes: usize) -> Result<(), PeerError> {
    if bytes <= PAYLOAD_BYTES_MAX {
        Ok(())
    } else {
        Err(PeerError::Invalid(format!(
            "the request or its reply exceeds {} MiB: use a Redis client at that peer",
            PAYLOAD_BYTES_MAX >> 20
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding is positional, and a peer of an older release takes exactly 18 fields.
    #[test]
    fn only_a_partitioned_node_sends_its_replicas() {
        let fields = |snapshot: &Snapshot| {
            let bytes = rmp_serde::to_vec(snapshot).unwrap();
            let decoded: Snapshot = rmp_serde::from_slice(&bytes).unwrap();
            assert_eq!(decoded.replicas.len(), snapshot.replicas.len());
            rmp_serde::from_slice::<Vec<serde::de::IgnoredAny>>(&bytes).unwrap().len()
        };
        assert_eq!(fields(&Snapshot::default()), 18);
        let replicas = [(ShardId(3), ReplicaSnapshot::default())].into();
        assert_eq!(fields(&Snapshot { replicas, ..Snapshot::default() }), 19);
    }

    /// A survey of all replicas passes `usize::MAX`. A 32-bit node of an older release must still be able to decode it.
    #[test]
    fn a_survey_of_all_replicas_fits_32_bits() {
        #[derive(Deserialize)]
        enum CommandOf32BitNode {
            Survey(Dot, u32, Duration),
        }
        let dot = Dot { origin: Origin(1), seq: 1 };
        let bytes = rmp_serde::to_vec(&Command::survey(dot, usize::MAX, Duration::ZERO)).unwrap();
        let CommandOf32BitNode::Survey(asked, enough, within) =
            rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!((asked, enough, within), (dot, u32::MAX, Duration::ZERO));
    }
}
