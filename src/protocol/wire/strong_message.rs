//! What members say to each other about the log and the mode, and the story that they tell of it.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::chunk::Chunk;
use super::compat::Relayed;
use super::ledger::{Call, InitialConfig, Ledger, Voter};
use super::lineage::Lineage;
use super::orphan::Orphan;
use super::switch::{SwitchOrder, Switched};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Fingerprint;

/// What members say to each other about the log and the mode.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum StrongMessage {
    /// What a voter's log has to say to another's. Lost: it is said again.
    Core {
        /// For which voter.
        to: Voter,
        /// The sender, and the number of the last record that it has made durable.
        from: (Voter, u64),
        /// How many slots the sender has applied.
        applied: u64,
        /// Opaque.
        bytes: Bytes,
    },
    /// Never sent, and refused; kept for programs written against 0.1.0.
    Voted {
        /// The sender, and the number of the last record that it has made durable.
        from: (Voter, u64),
        /// For what.
        vote: Vote,
    },
    /// How far the sender has come; told from time to time while that changes. Lost: told again.
    Applied {
        /// The sender, and the number of the last record that it has made durable.
        from: (Voter, u64),
        /// How many slots it has applied.
        slot: u64,
        /// What its clock shows.
        wall: WallTime,
        /// The primary, as far as the sender knows.
        primary: Option<Voter>,
    },
    /// Asks a voter how far the log is, on behalf of reads. Lost: asked again.
    Ask {
        /// Which voter.
        to: Voter,
        /// Names the question; drawn at random by whoever asks.
        number: u64,
    },
    /// Answers `Ask`.
    Mark {
        /// The sender.
        from: Voter,
        /// The question.
        number: u64,
        /// The first slot after all of which it has recorded anything.
        mark: u64,
    },
    /// Asks for consent to a group. Lost: asked again.
    Found {
        /// The group.
        charter: InitialConfig,
    },
    /// Answers `Found`: the group that the sender has consented to. Its initiator is told as well if that is not
    /// the one that was asked for; whoever asks says so again if it is lost.
    Founded {
        /// It.
        id: [u8; 16],
    },
    /// Takes `Found` back: others have consented to another group, or not all have in time. Answers `Founded`
    /// as well, so it may be lost.
    Unfound {
        /// The group that is not to be.
        id: [u8; 16],
    },
    /// Eventual mode ends: asks for no more writes. Lost: asked again.
    Fence {
        /// The epoch to come.
        epoch: Epoch,
        /// Everybody who takes part.
        members: Vec<NodeId>,
    },
    /// The only voter has lost what it knew: asks for no more writes, and for consent to another group.
    /// Lost: asked again.
    Succeed(Proposal),
    /// Answers `Fence`, durably: what the sender holds.
    Fenced {
        /// The epoch to come.
        epoch: Epoch,
        /// What it holds; it writes nothing more.
        held: Digest,
        /// Its Lamport counter.
        lamport: Lamport,
    },
    /// Answers `Succeed`, durably: what the sender holds.
    Consent {
        /// The number of what was asked.
        number: u64,
        /// What it holds; it writes nothing more.
        held: Digest,
        /// Its Lamport counter.
        lamport: Lamport,
    },
    /// Asks a voter to hold all of this, durably. Lost: asked again.
    Drain {
        /// The epoch to come.
        epoch: Epoch,
        /// All that members had written.
        base: Digest,
    },
    /// Answers `Drain` when it is so.
    Drained {
        /// The epoch to come.
        epoch: Epoch,
        /// The hash of what was asked for.
        base: DigestHash,
        /// The fingerprint of clients' cells.
        fingerprint: Fingerprint,
    },
    /// A voter that cannot follow the log asks for another's state. Lost: asked again.
    Catch {
        /// What it holds.
        held: Digest,
    },
    /// Answers `Catch`.
    Install(Box<Install>),
    /// Passes clients' operations to a voter. Lost: their outcome is unknown.
    Forward {
        /// Each with a number that the sender has not used before.
        calls: Vec<(u64, Call)>,
        /// Whether everything that the receiver has given back has come, and nothing is under way to it: until
        /// then it gives back whatever comes, as that may have to wait for what went before.
        anew: bool,
    },
    /// Answers `Forward`.
    Forwarded {
        /// Each with its number.
        outcomes: Vec<(u64, Relayed)>,
    },
    /// Passes the wish for a switch to a voter. Lost: asked again by whoever wishes.
    Switch {
        /// The wish's number.
        id: u64,
        /// The wish.
        order: SwitchOrder,
    },
    /// Answers `Switch`.
    Switched {
        /// The wish's number.
        id: u64,
        /// What came of it.
        outcome: Switched,
    },
    /// A member wants to vote under a new number. Lost: asked again.
    Seat {
        /// The number.
        voter: Voter,
    },
    /// A member that does not vote offers orphans to the log. Lost: offered again.
    Offer {
        /// They.
        orphans: Vec<Orphan>,
    },
    /// Answers `Offer` when the log has decided. Lost: said again when they are offered again.
    Decided {
        /// Which, and whether the log has made it.
        orphans: Vec<(Dot, bool)>,
    },
}

impl StrongMessage {
    /// About how many bytes it takes on the wire.
    pub(crate) fn bytes(&self) -> usize {
        let of_vector = |vector: &VersionVector| 16 * vector.len() + 8 * vector.ranges();
        match self {
            Self::Core { bytes, .. } => bytes.len(),
            Self::Fence { members, .. } | Self::Succeed(Proposal { members, .. }) => {
                20 * members.len() + 60
            }
            Self::Fenced { held, .. } | Self::Catch { held } | Self::Consent { held, .. } => {
                of_vector(&held.0)
            }
            Self::Drain { base, .. } => of_vector(&base.0),
            Self::Install(install) => install.bytes(),
            Self::Forward { calls, .. } => {
                calls.iter().map(|(_, call)| call.operation.len() + 80).sum()
            }
            Self::Forwarded { outcomes } => {
                outcomes.iter().map(|(_, outcome)| outcome.bytes()).sum()
            }
            Self::Offer { orphans } => orphans.iter().map(Orphan::bytes).sum(),
            Self::Decided { orphans } => 20 * orphans.len(),
            Self::Found { .. }
            | Self::Founded { .. }
            | Self::Applied { .. }
            | Self::Voted { .. }
            | Self::Ask { .. }
            | Self::Mark { .. }
            | Self::Unfound { .. }
            | Self::Drained { .. }
            | Self::Switch { .. }
            | Self::Switched { .. }
            | Self::Seat { .. } => 500,
        }
    }
}

impl fmt::Display for StrongMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Voted { vote, .. } => write!(f, "voted on slot {}", vote.slot),
            Self::Core { from, applied, bytes, .. } => write!(
                f,
                "{} bytes of the log from voter {}, which has applied {applied} slots",
                bytes.len(),
                from.0.0
            ),
            Self::Forward { calls, .. } => write!(f, "{} operations for a voter", calls.len()),
            Self::Forwarded { outcomes } => write!(f, "outcomes of {} operations", outcomes.len()),
            Self::Offer { orphans } => write!(f, "{} orphans for the log", orphans.len()),
            Self::Install(_) => f.write_str("a voter's state"),
            message => write!(f, "{message:?}"),
        }
    }
}

/// What happened about the log and the mode.
#[derive(Clone, PartialEq, Debug)]
pub enum StrongEvent {
    /// This member was started for strong mode, and waits with what clients ask until that begins.
    Awaits {
        /// How many members are missing.
        missing: usize,
        /// Members that cannot be reached.
        nodes: Vec<NodeId>,
    },
    /// This member was started for strong mode, and somebody has asked the cluster to do without.
    StaysEventual {
        /// Who says so.
        peer: NodeId,
    },
    /// This member has consented to a group.
    Founded,
    /// It makes no more writes of its own until the epoch has begun or was given up.
    Fenced {
        /// The epoch to come.
        epoch: Epoch,
    },
    /// An epoch has begun here.
    Entered {
        /// The epoch.
        epoch: Epoch,
        /// How writes are ordered in it.
        mode: Mode,
    },
    /// A switch was given up.
    Aborted {
        /// The epoch that began instead.
        epoch: Epoch,
    },
    /// This voter lacks entries that the others have dropped.
    Lagging,
    /// It goes on from another voter's state.
    CaughtUp {
        /// From which slot on.
        slot: u64,
    },
    /// This voter does not remember what others have heard from it: it never speaks under its number again.
    Forgot,
    /// It has no seat any more, or its group has ended.
    Unseated,
    /// This member was the only voter and cannot go on as that, nor ask for consent to another group: these
    /// members cannot be reached, or have not yet told it what they hold.
    Bereft {
        /// They.
        nodes: Vec<NodeId>,
    },
    /// It votes in another group, which comes after the old one.
    Succeeded {
        /// The epoch that begins.
        epoch: Epoch,
    },
    /// These nodes vote from now on.
    Seated {
        /// They.
        nodes: Vec<NodeId>,
    },
    /// Two groups that have both been in use cannot become one.
    Strangers {
        /// A member of the other group.
        peer: NodeId,
        /// Who votes here.
        ours: Vec<NodeId>,
        /// Who votes there.
        theirs: Vec<NodeId>,
    },
    /// Writes of earlier epochs that nobody else had: kept, and not part of what shows.
    Orphaned {
        /// How many cells they come to.
        count: usize,
    },
    /// The voters' cells differ, although they hold the same: the switch is given up.
    Differing,
    /// Members that had not answered went away: a switch is given up.
    Away {
        /// They.
        nodes: Vec<NodeId>,
    },
    /// Members have joined since the switch began: it is given up, since what they write would not count.
    Joined {
        /// They.
        nodes: Vec<NodeId>,
    },
}

/// The payload of [`StrongMessage::Voted`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vote {
    slot: u64,
    proposal: (Voter, u64, u64),
}

/// What a handshake says of the group.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Knows {
    /// The group that the sender has consented to.
    pub(crate) initial_config: Option<InitialConfig>,
    /// How far it has come, if it has begun.
    pub(crate) ledger: Option<Ledger>,
    /// The number of the last record that the sender has heard of from the receiver, as a voter.
    pub(crate) heard: Option<(Voter, u64)>,
    /// What the sender's clock shows.
    pub(crate) wall: WallTime,
    /// The primary, as far as the sender knows.
    pub(crate) primary: Option<Voter>,
    /// Who votes on the next slot and those after it, if these need no other voter for what went before.
    pub(crate) votes: BTreeSet<Voter>,
    /// The sender's generation.
    pub(crate) lineage: Lineage,
    /// The sender's place among the voters, if it has lost that voter's records.
    pub(crate) lost_vote: Option<Voter>,
    /// Whether the sender withholds writes that missed a switch. Level 24.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_late_writes: bool,
}

/// A voter's state at one instant, for one that holds nearly all of it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Install {
    pub(crate) ledger: Ledger,
    /// The state of the log itself; opaque.
    pub(crate) core: Bytes,
    /// The cells that the receiver lacks, all of them.
    pub(crate) chunk: Chunk,
    /// The fingerprint of clients' cells, in strong mode: the receiver must come to the same.
    pub(crate) fingerprint: Option<Fingerprint>,
}

impl Install {
    /// About how many bytes it takes on the wire.
    pub(crate) fn bytes(&self) -> usize {
        let writes: usize = self.chunk.writes.iter().map(Write::bytes).sum();
        writes + self.core.len() + 4_096
    }
}

/// What a member is asked to consent to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// Names it; drawn at random.
    pub(crate) number: u64,
    /// The group that is to be succeeded.
    pub(crate) group: [u8; 16],
    /// How far the sender knows it to have come.
    pub(crate) after: (Epoch, u64),
    /// The epoch to come.
    pub(crate) epoch: Epoch,
    /// Everybody who takes part.
    pub(crate) members: Vec<NodeId>,
}
