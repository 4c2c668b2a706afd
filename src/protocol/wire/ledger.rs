//! The ledger: what the replicated log decides beside the cells, and the entries that decide it.
//!
//! Every voter applies the same entries in the same order to the same state, so all come to the same
//! ledger. Members that do not vote take over a voter's. It says in which epoch the cluster is, how
//! writes are ordered in it, which writes of earlier epochs count, and who votes.
//!
//! # Epochs
//! An even epoch is an eventual one, an odd one strong. The log of a strong epoch writes under an
//! origin of its own; its n-th cell has the dot n and a counter n above the *base*, the greatest
//! counter of the epoch before. A write of an epoch before the last strong one is *late* if the base
//! of that one lacks its dot. A switch that is given up goes on to the next eventual epoch, never back.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::msgpack;
use crate::protocol::command::operation::{Keys, Operation};
use crate::protocol::command::operation::{Mode, Moment};
use crate::protocol::model::cell::CellWrite;
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Fingerprint;
use crate::protocol::wire::cutoff::{Author, Cutoffs, Term};
use crate::protocol::wire::ticket::{Sessions, Ticket};

/// The most voters: beyond this each more makes writes slower and none safer.
pub const VOTERS_MAX: usize = 9;

/// What a call takes in an encoded entry beside its operation, and the entry itself beside its calls.
const CALL_BYTES_EXTRA: usize = 32;

/// How a group began.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InitialConfig {
    /// Names the group.
    pub id: [u8; 16],
    /// The first voters, and where they sit.
    pub voters: BTreeMap<Voter, NodeId>,
    /// How many there should be in the end.
    pub wanted: u32,
    /// The groups that this one comes after, the last one last: their voters were all lost.
    #[serde(default)]
    pub succeeds: Vec<[u8; 16]>,
}

/// What is going on in an epoch.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// What the epoch says.
    #[default]
    Settled,
    /// Eventual mode is about to end: these members do not write any more.
    Preparing {
        /// Everybody who takes part.
        members: Vec<NodeId>,
        /// The voter that asked for it.
        by: Voter,
        /// The members that are left out by name, and the incarnation that each is in.
        #[serde(default)]
        without: Vec<(NodeId, u64)>,
    },
}

/// The last strong epoch, which may be the present one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Opened {
    /// Its number.
    pub(crate) epoch: Epoch,
    /// The writes that it began with.
    pub(crate) base: Digest,
    /// The counter that stamps of the log count from.
    pub(crate) lamport: Lamport,
    /// The origin that the log writes under.
    pub(crate) origin: Origin,
    /// How many cells the log has written.
    pub(crate) count: u64,
    #[serde(default, skip_serializing_if = "Extension::is_empty")]
    pub(crate) extension: Extension,
}

/// What level 24 adds to [`Opened`]. It is empty at lower levels.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Extension {
    /// The wire level at which the epoch began; `None` below 24, where its commands ignore late writes.
    pub(crate) level: Option<u8>,
    /// The last strong epoch that began below 24. Writes that missed that epoch never merge.
    pub(crate) legacy: Option<Epoch>,
    pub(crate) sessions: Sessions,
    /// Level 28.
    #[serde(default, skip_serializing_if = "Cutoffs::is_empty")]
    pub(crate) cutoffs: Cutoffs,
}

impl Extension {
    /// For an epoch that begins at `level`, after those of `previous`.
    pub(crate) fn new(level: Option<u8>, previous: &Ledger) -> Self {
        Self { level, legacy: level.and(previous.legacy_epoch()), ..Self::default() }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What the log has decided beside the cells.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The present epoch.
    pub(crate) epoch: Epoch,
    pub(crate) phase: Phase,
    pub(crate) opened: Option<Opened>,
    /// Who votes, and where.
    #[serde(rename = "seats")]
    pub(crate) voter_set: BTreeMap<Voter, NodeId>,
    /// How many voters there should be.
    pub(crate) wanted: u32,
    /// The number of slots applied.
    pub(crate) slot: u64,
    /// The greatest time that an entry has named since the last rewind.
    pub(crate) wall: WallTime,
    /// How often seats were taken or left.
    #[serde(default)]
    #[serde(rename = "seatings")]
    pub(crate) reconfigurations: u64,
    /// How often the time was set back.
    #[serde(default)]
    pub(crate) rewinds: u32,
    /// The groups that this one replaced in eventual mode, oldest first, each with the epoch then. Level 22.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<([u8; 16], Epoch)>,
}

/// A client's operation on its way to the log.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Call {
    /// The operation, encoded.
    #[serde(with = "serde_bytes")]
    pub(crate) operation: Vec<u8>,
    pub(crate) moment: Moment,
    /// Whether it comes behind the writes before it although it only reads.
    #[serde(default)]
    pub(crate) in_order: bool,
    #[serde(default)]
    pub(crate) ticket: Option<Ticket>,
    /// The client's node, if it has forwarded or routed the call. Level 28.
    #[serde(default)]
    pub(crate) author: Option<Author>,
    /// In a copy for a second voter, how long ago the call reached its client's node. Never in the log. Level 29.
    #[serde(default)]
    pub(crate) age: Option<Duration>,
    /// In a returned call, whether the voter has no disk space for it. Never in the log. Level 29.
    #[serde(default)]
    pub(crate) lacks_space: bool,
    /// The number of its [run](crate::protocol::order) at this member.
    #[serde(skip)]
    pub(crate) run: u64,
}

/// A [`Call`] as it stands in an entry, whose bytes it borrows: every voter reads every one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
pub(crate) struct CallRef<'a> {
    #[serde(with = "serde_bytes")]
    pub(crate) operation: &'a [u8],
    pub(crate) moment: Moment,
    #[serde(default)]
    pub(crate) in_order: bool,
    #[serde(default)]
    pub(crate) ticket: Option<Ticket>,
    #[serde(default)]
    pub(crate) author: Option<Author>,
}

/// Leaves out trailing defaults, which earlier releases could not decode.
impl Serialize for CallRef<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (operation, moment) = (serde_bytes::Bytes::new(self.operation), self.moment);
        match (self.in_order, self.ticket) {
            (in_order, ticket) if self.author.is_some() => {
                (operation, moment, in_order, ticket, self.author).serialize(serializer)
            }
            (false, None) => (operation, moment).serialize(serializer),
            (true, None) => (operation, moment, true).serialize(serializer),
            (in_order, ticket) => (operation, moment, in_order, ticket).serialize(serializer),
        }
    }
}

impl Serialize for Call {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { operation, moment, in_order, ticket, author, age, lacks_space, .. } = self;
        if age.is_none() && !lacks_space {
            return CallRef::from(self).serialize(serializer);
        }
        let operation = serde_bytes::Bytes::new(operation);
        (operation, moment, in_order, ticket, author, age, lacks_space).serialize(serializer)
    }
}

impl Call {
    pub(crate) fn new(operation: Vec<u8>, moment: Moment) -> Self {
        Self {
            operation,
            moment,
            in_order: false,
            ticket: None,
            author: None,
            age: None,
            lacks_space: false,
            run: 0,
        }
    }

    /// A call that only advances the log's time.
    pub(crate) fn tick(wall: WallTime) -> Self {
        let operation = Operation::Keys(Keys::Delete(Vec::new())).encode();
        Self::new(operation, Moment { wall, dice: 0 })
    }
}

impl<'a> From<&'a Call> for CallRef<'a> {
    fn from(call: &'a Call) -> Self {
        Self {
            operation: &call.operation,
            moment: call.moment,
            in_order: call.in_order,
            ticket: call.ticket,
            author: call.author,
        }
    }
}

impl From<CallRef<'_>> for Call {
    fn from(call: CallRef<'_>) -> Self {
        Self {
            lacks_space: false,
            operation: call.operation.to_vec(),
            moment: call.moment,
            in_order: call.in_order,
            ticket: call.ticket,
            author: call.author,
            age: None,
            run: 0,
        }
    }
}

/// An entry of the replicated log.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Entry<'a> {
    /// Clients' operations, in this order.
    Calls {
        /// The incarnation of a voter that proposes it, and its number in that incarnation: whoever waits for the
        /// answers knows it by these.
        by: u64,
        number: u64,
        /// Only in this epoch.
        epoch: Epoch,
        #[serde(borrow)]
        calls: Vec<CallRef<'a>>,
        /// How many rewinds the proposer had applied. After another one the calls' times are void.
        #[serde(default)]
        rewinds: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        header: Option<Header>,
    },
    /// Eventual mode is to end: `epoch` is to be the next one.
    Prepare {
        epoch: Epoch,
        members: Vec<NodeId>,
        by: Voter,
        #[serde(default)]
        without: Vec<(NodeId, u64)>,
    },
    /// The strong epoch `epoch` begins. All voters that hold the base have this fingerprint.
    Open {
        epoch: Epoch,
        base: Digest,
        lamport: Lamport,
        fingerprint: Fingerprint,
        /// See [`Extension::level`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        level: Option<u8>,
    },
    /// The strong epoch `epoch` is not to be.
    Abort { epoch: Epoch },
    /// The strong epoch before `epoch` ends.
    Relax { epoch: Epoch },
    /// Voters take their seats, or leave them, after so many such changes. It is passed over if there have been
    /// others: an entry may be decided long after it was proposed, and several to the same end.
    Seats { changes: Vec<(Voter, Option<NodeId>)>, after: u64 },
    /// A write of an earlier epoch that nobody else had: written now if its writer had seen all that its
    /// key shows. Only releases before 0.4.0 propose it.
    Adopt { stamp: Stamp, dot: Dot, cell: CellWrite },
    /// There should be so many voters from now on. It is passed over unless there should be so many `before`.
    Voters { wanted: u32, before: u32 },
    /// The clocks were set back, and the log follows them.
    Rewind(Rewind),
}

/// What level 28 adds to [`Entry::Calls`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    /// If its term has ended, the whole entry is void.
    pub(crate) proposer: Author,
    /// The cutoffs to raise.
    pub(crate) cutoffs: Vec<Author>,
    /// Relative TTLs count from this time, or from the log's if that is later.
    pub(crate) ttl_start: WallTime,
}

impl Ledger {
    /// The lowest term in which a node's writes still count.
    pub(crate) fn cutoff(&self, node: u64) -> Term {
        self.opened.as_ref().map(|it| it.extension.cutoffs.of(node)).unwrap_or_default()
    }

    /// How writes are ordered.
    pub(crate) fn mode(&self) -> Mode {
        if self.epoch.is_strong() { Mode::Strong } else { Mode::Eventual }
    }

    /// Whether a write with this stamp and dot is not late.
    pub(crate) fn admits(&self, stamp: Stamp, dot: Dot) -> bool {
        self.opened
            .as_ref()
            .is_none_or(|opened| stamp.epoch >= opened.epoch || opened.base.0.contains(dot))
    }

    /// Whether the commands of the last strong epoch were made to merge with late writes.
    pub(crate) fn merges_late_writes(&self) -> bool {
        self.opened.as_ref().is_some_and(|opened| opened.extension.level.is_some())
    }

    /// Whether a late cell can merge. One of a strong epoch cannot, as it is late only if its log was lost.
    pub(crate) fn can_merge(&self, stamp: Stamp, cell: &CellWrite) -> bool {
        let fits = self.mode() == Mode::Eventual || cell.bytes() <= LATE_CELL_BYTES_MAX;
        self.merges_late_writes()
            && fits
            && !stamp.epoch.is_strong()
            && Some(stamp.epoch) > self.legacy_epoch()
    }

    /// The last strong epoch that began below level 24.
    pub(crate) fn legacy_epoch(&self) -> Option<Epoch> {
        let opened = self.opened.as_ref()?;
        if opened.extension.level.is_none() { Some(opened.epoch) } else { opened.extension.legacy }
    }

    /// Whether who holds this has all that happened before the present epoch.
    pub(crate) fn is_ready(&self, held: &VersionVector) -> bool {
        let Some(opened) = &self.opened else { return true };
        if self.mode() == Mode::Strong {
            return true;
        }
        let log = held.origin(opened.origin).map_or(0, |log| log.dense());
        log >= opened.count && held.spans(&opened.base.0)
    }

    /// The seat of a node.
    pub(crate) fn voter_of(&self, node: NodeId) -> Option<Voter> {
        self.voter_set.iter().find(|(_, at)| **at == node).map(|(voter, _)| *voter)
    }

    /// How many voters there may be: as many as are wanted, an odd number.
    pub(crate) fn voters_max(&self) -> usize {
        let wanted = (self.wanted as usize).clamp(1, VOTERS_MAX);
        if wanted.is_multiple_of(2) { wanted - 1 } else { wanted }
    }

    /// How many voters are a majority.
    pub(crate) fn majority(&self) -> usize {
        majority_of(self.voter_set.len())
    }
}

/// The origin that the log of an epoch writes under.
pub(crate) fn log_origin(group: &[u8; 16], epoch: Epoch) -> Origin {
    let mut bytes = [0; 20];
    bytes[..16].copy_from_slice(group);
    bytes[16..].copy_from_slice(&epoch.0.to_be_bytes());
    Origin(XxHash3_64::oneshot(&bytes))
}

impl<'a> Entry<'a> {
    /// The bytes that the log keeps.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let calls = if let Self::Calls { calls, .. } = self { &calls[..] } else { &[] };
        let room: usize = calls.iter().map(|call| call.operation.len() + CALL_BYTES_EXTRA).sum();
        let mut bytes = Vec::with_capacity(room + CALL_BYTES_EXTRA);
        msgpack::append(&mut bytes, self);
        bytes
    }

    /// The entry that `bytes` are; none if they are not.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        msgpack::decode(bytes).ok()
    }
}

/// A voter, by a number that is never used again.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize,
)]
pub struct Voter(pub u32);

/// A log entry that sets the log's time back.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Rewind {
    /// It applies only in this epoch and after exactly so many rewinds: several voters propose it.
    pub(crate) epoch: Epoch,
    pub(crate) rewinds: u32,
    /// One instant, by the log's time and by the clocks.
    pub(crate) from: WallTime,
    pub(crate) to: WallTime,
    /// Deadlines with a greater counter move back too.
    pub(crate) since: Lamport,
}

/// The most bytes of one entry of the log, and of one slot: eight times the longest batch of requests
/// that is made of several, so that only a single large request comes near it.
pub(crate) const ENTRY_BYTES_MAX: usize = 16 << 20;

/// The most bytes of what a client asks for, or of an orphan, in one entry: beside it are the names of what
/// it is, and the time.
pub(crate) const CALL_BYTES_MAX: usize = ENTRY_BYTES_MAX - 4096;

/// The largest late cell that an entry can hold beside a version vector.
const LATE_CELL_BYTES_MAX: usize = ENTRY_BYTES_MAX - (1 << 20);
