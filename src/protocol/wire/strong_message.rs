//! The messages and events of the replicated log and of mode switches.
//!
//! A *group* is one log with its voters. A voter journals its consensus state as numbered *records*. Its peers remember
//! the highest number that they have seen from it. If that exceeds the voter's own after a restart, the voter knows
//! that it has lost records.
//!
//! To *succeed* a group is to replace it after its only voter has lost its records.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::chunk::Chunk;
use super::ledger::{Call, InitialConfig, Ledger, Voter};
use super::lineage::Lineage;
use super::relayed::Relayed;
use super::switch::{SwitchOrder, Switched};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Fingerprint;

/// The approximate encoded size of a node id.
const ID_BYTES: usize = 20;

/// The approximate encoded size of a `Fence` or `Succeed`, excluding its members.
const FENCE_OVERHEAD_BYTES: usize = 60;

/// The approximate encoded size of a forwarded call, excluding its operation.
const CALL_OVERHEAD_BYTES: usize = 80;

/// The size that is allowed for the ledger and the other small parts of a state transfer.
const INSTALL_OVERHEAD_BYTES: usize = 4_096;

/// The size that is allowed for any message without a large part.
const SMALL_MESSAGE_BYTES: usize = 500;

/// A message between members about the log or the mode.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum StrongMessage {
    /// A message from one voter to another. Usually it belongs to the consensus library, which resends it if lost. It
    /// may also be one of this crate's side messages, such as a clock probe, or a bundle of several messages.
    Core {
        /// The receiving voter.
        to: Voter,
        /// The sender, and the number of the last record that it has made durable.
        from: (Voter, u64),
        /// How many slots the sender has applied.
        applied: u64,
        /// The opaque payload.
        bytes: Bytes,
    },
    /// Reports the sender's progress, periodically while it changes. Resent if lost.
    Applied {
        /// The sender, and the number of the last record that it has made durable.
        from: (Voter, u64),
        /// How many slots it has applied.
        slot: u64,
        /// The sender's wall-clock time.
        wall: WallTime,
        /// The primary, as far as the sender knows.
        primary: Option<Voter>,
    },
    /// Queries a voter's log position, for a quorum read. Resent if lost.
    Ask {
        /// The receiving voter.
        to: Voter,
        /// The query's id, which the sender picks at random.
        number: u64,
    },
    /// Answers `Ask` with the voter's log position.
    Mark {
        /// The sender.
        from: Voter,
        /// The query's id.
        number: u64,
        /// One past the highest slot for which the sender has any record.
        mark: u64,
    },
    /// Proposes to bootstrap a group, and requests the receiver's consent. Resent if lost.
    #[serde(rename = "Found")]
    Bootstrap {
        /// The group's initial configuration.
        initial_config: InitialConfig,
    },
    /// Answers `Bootstrap` by naming the group that the sender has consented to. If the sender had already consented to
    /// a different group, it names that one, and also sends this message to the member that proposed it. If the answer
    /// is lost, `Bootstrap` is resent.
    #[serde(rename = "Founded")]
    BootstrapConsent {
        /// The group's id.
        id: [u8; 16],
    },
    /// Cancels a `Bootstrap`, because members have consented to another group or not all have answered in time. If it
    /// is lost, it is sent again in reply to the next `BootstrapConsent`.
    #[serde(rename = "Unfound")]
    CancelBootstrap {
        /// The cancelled group's id.
        id: [u8; 16],
    },
    /// Asks the receiver to stop writing, because eventual mode is ending. Resent if lost.
    Fence {
        /// The upcoming epoch.
        epoch: Epoch,
        /// The members that take part in the switch.
        members: Vec<NodeId>,
    },
    /// Sent by the only voter after it has lost its records. Asks the receiver to stop writing and to consent to a
    /// successor group. Resent if lost.
    Succeed(Proposal),
    /// Answers `Fence`, once the fence is durable.
    Fenced {
        /// The upcoming epoch.
        epoch: Epoch,
        /// The sender's version vector. The sender makes no further writes.
        held: Digest,
        /// Its Lamport counter.
        lamport: Lamport,
    },
    /// Answers `Succeed`, once the fence is durable.
    Consent {
        /// The proposal's number.
        number: u64,
        /// The sender's version vector. The sender makes no further writes.
        held: Digest,
        /// Its Lamport counter.
        lamport: Lamport,
    },
    /// Asks a voter to fetch the *base*, the writes that the strong epoch begins with, and make it durable. Resent if
    /// lost.
    Drain {
        /// The upcoming epoch.
        epoch: Epoch,
        /// The union of the fenced members' version vectors.
        base: Digest,
    },
    /// Answers `Drain`, once the voter holds the base durably.
    Drained {
        /// The upcoming epoch.
        epoch: Epoch,
        /// The hash of the requested base.
        base: DigestHash,
        /// The fingerprint of clients' cells.
        fingerprint: Fingerprint,
    },
    /// Requests a state transfer, for a voter that cannot catch up from the log. Resent if lost.
    #[serde(rename = "Catch")]
    RequestState {
        /// The sender's version vector.
        held: Digest,
    },
    /// Answers `RequestState` with a state transfer.
    Install(Box<Install>),
    /// Forwards clients' operations to a voter. If it is lost, reads and writes with a ticket can be sent again. The
    /// outcome of any other write is unknown.
    Forward {
        /// The calls, each with a number that the sender has not used before.
        calls: Vec<(u64, Call)>,
        /// Tells the receiver to execute this sender's calls again.
        ///
        /// Once a member has returned one call unexecuted, it also returns all later calls of that sender. Otherwise
        /// they would overtake the returned call. The sender sets this flag when all those calls have come back, and it
        /// has none in flight to the receiver.
        anew: bool,
    },
    /// Answers `Forward`.
    Forwarded {
        /// The outcomes, each with its call's number.
        outcomes: Vec<(u64, Relayed)>,
    },
    /// Forwards a switch request to a voter. The requesting member resends it if lost.
    Switch {
        /// The request's id.
        id: u64,
        /// The request.
        order: SwitchOrder,
    },
    /// Answers `Switch`.
    Switched {
        /// The request's id.
        id: u64,
        /// The request's outcome.
        outcome: Switched,
    },
    /// Asks to add the sender to the voter set under a new voter id. Resent if lost.
    #[serde(rename = "Seat")]
    AddVoter {
        /// The new voter id.
        voter: Voter,
    },
}

impl StrongMessage {
    /// Returns the approximate encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Core { bytes, .. } => bytes.len(),
            Self::Fence { members, .. } | Self::Succeed(Proposal { members, .. }) => {
                ID_BYTES * members.len() + FENCE_OVERHEAD_BYTES
            }
            Self::Fenced { held, .. }
            | Self::RequestState { held }
            | Self::Consent { held, .. } => held.0.wire_bytes(),
            Self::Drain { base, .. } => base.0.wire_bytes(),
            Self::Install(install) => install.bytes(),
            Self::Forward { calls, .. } => {
                calls.iter().map(|(_, call)| call.operation.len() + CALL_OVERHEAD_BYTES).sum()
            }
            Self::Forwarded { outcomes } => {
                outcomes.iter().map(|(_, outcome)| outcome.bytes()).sum()
            }
            Self::Bootstrap { .. }
            | Self::BootstrapConsent { .. }
            | Self::Applied { .. }
            | Self::Ask { .. }
            | Self::Mark { .. }
            | Self::CancelBootstrap { .. }
            | Self::Drained { .. }
            | Self::Switch { .. }
            | Self::Switched { .. }
            | Self::AddVoter { .. } => SMALL_MESSAGE_BYTES,
        }
    }
}

impl fmt::Display for StrongMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Core { from: (voter, _), applied, bytes, .. } => write!(
                f,
                "{} bytes of the log from voter {}, which has applied {applied} slots",
                bytes.len(),
                voter.0
            ),
            Self::Forward { calls, .. } => write!(f, "{} operations for a voter", calls.len()),
            Self::Forwarded { outcomes } => write!(f, "outcomes of {} operations", outcomes.len()),
            Self::Install(_) => f.write_str("a voter's state"),
            message => write!(f, "{message:?}"),
        }
    }
}

/// An event of the replicated log or of a mode switch.
#[derive(Clone, PartialEq, Debug)]
pub enum StrongEvent {
    /// This member was started for strong mode, and holds clients' requests until that mode begins.
    Awaits {
        /// How many members are missing.
        missing: usize,
        /// Members that cannot be reached.
        nodes: Vec<NodeId>,
    },
    /// This member was started for strong mode, but an operator has told the cluster to stay in eventual mode.
    StaysEventual {
        /// The peer that reported it.
        peer: NodeId,
    },
    /// The group that this member consented to has been bootstrapped.
    Bootstrapped,
    /// This member makes no local writes until the epoch begins or the switch is aborted.
    Fenced {
        /// The upcoming epoch.
        epoch: Epoch,
    },
    /// An epoch has begun here.
    Entered {
        /// The epoch.
        epoch: Epoch,
        /// The epoch's consistency mode.
        mode: Mode,
    },
    /// A switch was aborted.
    Aborted {
        /// The epoch that began instead.
        epoch: Epoch,
    },
    /// This voter has stopped following the log, for example because it lacks entries that the others have truncated.
    Lagging,
    /// This voter has caught up by a state transfer.
    CaughtUp {
        /// The slot from which it follows the log.
        slot: u64,
    },
    /// This voter has lost records that others have seen, and never uses its voter id again.
    Forgot,
    /// This member has given up its voter id, for example because it was removed from the voter set or its group has
    /// ended.
    VoteGivenUp,
    /// This member was the only voter, has lost its records, and cannot propose a successor group until it has heard
    /// from `nodes`.
    RecoveryAwaits {
        /// The members that are unreachable, or have not yet reported their version vectors.
        nodes: Vec<NodeId>,
    },
    /// This member has begun a group that succeeds the old one, and votes in it.
    Succeeded {
        /// The epoch that begins.
        epoch: Epoch,
    },
    /// The voter set has changed.
    VotersChanged {
        /// The nodes that vote from now on.
        nodes: Vec<NodeId>,
    },
    /// A peer belongs to another group, and neither group can adopt the other: one of them would have to discard a
    /// strong epoch, or return to an earlier epoch.
    SeparateCluster {
        /// A member of the other group.
        peer: NodeId,
        /// The voters of this member's group.
        ours: Vec<NodeId>,
        /// The voters of the peer's group.
        theirs: Vec<NodeId>,
    },
    /// A join has set aside writes that could not merge by their stamps. They are kept, but hidden.
    Orphaned {
        /// The number of cells.
        count: usize,
    },
    /// The switch is aborted, because the voters have equal version vectors but different cells.
    Differing,
    /// The switch is aborted, because members became unreachable before they answered.
    Away {
        /// The unreachable members.
        nodes: Vec<NodeId>,
    },
    /// The switch is aborted, because members have joined since it began, and their writes would miss it.
    Joined {
        /// The new members.
        nodes: Vec<NodeId>,
    },
}

/// The strong-mode part of a handshake: the sender's view of its group, the mode and its generation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct GroupInfo {
    /// The group that the sender has consented to.
    pub(crate) initial_config: Option<InitialConfig>,
    /// The group's ledger, if its log has begun.
    pub(crate) ledger: Option<Ledger>,
    /// The receiver's voter id, and the number of the last consensus record that the sender has seen from it.
    pub(crate) last_seen: Option<(Voter, u64)>,
    /// The sender's wall-clock time.
    pub(crate) wall: WallTime,
    /// The primary, as far as the sender knows.
    pub(crate) primary: Option<Voter>,
    /// The voters that decide the next slot and all later ones. Empty while an earlier slot may still need a voter that
    /// has since been removed. Also empty if the sender does not follow the log.
    pub(crate) settled_voters: BTreeSet<Voter>,
    /// The sender's generation.
    pub(crate) lineage: Lineage,
    /// The sender's id in the voter set, if it has lost that voter's records.
    pub(crate) lost_vote: Option<Voter>,
    /// Whether the sender has writes that missed a switch, and so sends no data until they can merge.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_late_writes: bool,
}

/// A state transfer: a voter's state at one instant, for another voter that already holds nearly all of the cells.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Install {
    pub(crate) ledger: Ledger,
    /// The consensus library's opaque state.
    pub(crate) core: Bytes,
    /// All cells that the receiver lacks.
    pub(crate) chunk: Chunk,
    /// In strong mode, the fingerprint of clients' cells. The receiver's must match it after the transfer.
    pub(crate) fingerprint: Option<Fingerprint>,
}

impl Install {
    /// Returns the approximate encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let writes_bytes: usize = self.chunk.writes.iter().map(Write::bytes).sum();
        writes_bytes + self.core.len() + INSTALL_OVERHEAD_BYTES
    }
}

/// A proposal to replace a group whose only voter has lost its records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// The proposal's random id.
    pub(crate) number: u64,
    /// The id of the group to replace.
    pub(crate) group: [u8; 16],
    /// That group's last epoch and slot, as far as the sender knows.
    pub(crate) after: (Epoch, u64),
    /// The upcoming epoch.
    pub(crate) epoch: Epoch,
    /// The members that take part.
    pub(crate) members: Vec<NodeId>,
}
