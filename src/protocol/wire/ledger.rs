//! The ledger, which is the replicated log's state apart from the cells, and the log entries that change it.
//!
//! The ledger records the cluster's epoch and mode, which writes of earlier epochs are valid, and the voters. Every
//! voter applies the same entries in the same order, so all reach the same ledger. Non-voters copy a voter's.
//!
//! A *group* is one log with its voters. A cluster begins a new group if its voters are lost.
//!
//! # Epochs
//! Even epochs are eventual, and odd ones strong. An aborted switch advances to the next eventual epoch: epochs never
//! go back.
//!
//! In a strong epoch the log has an origin of its own, and numbers its cells from 1. A write's Lamport counter is the
//! counter at the epoch's start plus the number of the write's last cell. If the epoch starts at 100 and its first
//! write has two cells, that write gets the counter 102.
//!
//! The *base* is the set of writes that the strong epoch began with. A write from before the last strong epoch is
//! *late* if that epoch's base lacks its dot, for example because its node was offline during the switch.
//!
//! Below wire level 24, commands write cells in a form with which late writes cannot merge. A strong epoch that began
//! below that level is called a *legacy* epoch.
//!
//! # Time
//! All voters must expire keys at the same point in the log. So the log has a time of its own, which the entries carry
//! and which normally only advances. If the members' clocks are set back, a *rewind* entry sets the log's time back
//! too.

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
use crate::protocol::model::skew::Skew;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Fingerprint;
use crate::protocol::wire::cutoff::{Author, Cutoffs, Term};
use crate::protocol::wire::ticket::{Sessions, Ticket};

/// The maximum number of voters. More would make writes slower, for little gain in safety.
pub(crate) const VOTERS_MAX: usize = 9;

/// The approximate encoding overhead of a call beyond its operation, and of an entry beyond its calls.
const CALL_BYTES_EXTRA: usize = 32;

/// The configuration that a group of voters was bootstrapped with.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InitialConfig {
    /// The group's id.
    pub id: [u8; 16],
    /// The first voters, and the node of each.
    pub voters: BTreeMap<Voter, NodeId>,
    /// The target number of voters.
    pub wanted: u32,
    /// The ids of the earlier groups that lost all their voters and that this group continues, oldest first. Groups
    /// that only lost their majority in eventual mode are in `Ledger::replaced` instead.
    #[serde(default)]
    pub succeeds: Vec<[u8; 16]>,
}

/// Whether a switch to strong mode is in progress.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// No switch is in progress.
    #[default]
    Settled,
    /// Eventual mode is about to end, and the members stop writing.
    Preparing {
        /// The members that take part in the switch.
        members: Vec<NodeId>,
        /// The voter that proposed the switch.
        by: Voter,
        /// The members that are explicitly left out, each with its current incarnation in the roster.
        #[serde(default)]
        without: Vec<(NodeId, u64)>,
    },
}

/// The last strong epoch, which may be the present one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct StrongEpoch {
    pub(crate) epoch: Epoch,
    /// The writes that the epoch began with.
    pub(crate) base: Digest,
    /// The Lamport counter from which the log's stamps count up.
    pub(crate) lamport: Lamport,
    /// The origin that the log writes under.
    pub(crate) origin: Origin,
    /// How many cells the log has written.
    pub(crate) count: u64,
    /// The fields that later wire levels have added.
    #[serde(default, skip_serializing_if = "Extension::is_empty")]
    pub(crate) extension: Extension,
}

/// The fields that wire levels from 24 on add to [`StrongEpoch`]. Empty at lower levels.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Extension {
    /// The wire level at which the epoch began, or `None` for a legacy epoch (below level 24).
    pub(crate) level: Option<u8>,
    /// The last legacy epoch before this one. A write that missed it never merges, even after the wire level has risen.
    pub(crate) legacy: Option<Epoch>,
    /// The tickets of the forwarded writes that the log has applied in this epoch.
    pub(crate) sessions: Sessions,
    /// For each node, the lowest term whose writes the log still applies.
    #[serde(default, skip_serializing_if = "Cutoffs::is_empty")]
    pub(crate) cutoffs: Cutoffs,
}

impl Extension {
    /// Returns the extension for an epoch that begins at `level` and follows the ledger `previous`.
    pub(crate) fn new(level: Option<u8>, previous: &Ledger) -> Self {
        // Below level 24 the extension must stay empty, so `legacy` is set only if there is a `level`.
        Self { level, legacy: level.and(previous.legacy_epoch()), ..Self::default() }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The state that the log has decided, apart from the cells.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The present epoch.
    pub(crate) epoch: Epoch,
    pub(crate) phase: Phase,
    /// The strong epoch that was opened last, which may be the present one. `None` if the cluster was never strong.
    pub(crate) opened: Option<StrongEpoch>,
    /// The voters, and the node of each.
    #[serde(rename = "seats")]
    pub(crate) voter_set: BTreeMap<Voter, NodeId>,
    /// The target number of voters.
    pub(crate) wanted: u32,
    /// The number of log slots applied.
    pub(crate) slot: u64,
    /// The log's time: the latest wall time in any entry since the last rewind.
    pub(crate) wall: WallTime,
    /// How often the voter set has changed.
    #[serde(default)]
    #[serde(rename = "seatings")]
    pub(crate) reconfigurations: u64,
    /// How often the log's time was set back.
    #[serde(default)]
    pub(crate) rewinds: u32,
    /// The earlier groups that lost their majority in eventual mode and were replaced, oldest first. Each is listed
    /// with its id and the epoch of its replacement.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<([u8; 16], Epoch)>,
}

/// A client's operation on its way to the log.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Call {
    /// The operation, encoded.
    #[serde(with = "serde_bytes")]
    pub(crate) operation: Vec<u8>,
    /// The time and random seed with which every voter executes the operation.
    pub(crate) moment: Moment,
    /// Set for a read that its connection sent behind a write. The read then goes through the log too, so that it
    /// cannot overtake that write.
    #[serde(default)]
    pub(crate) in_order: bool,
    /// The id of a forwarded write, by which the log skips duplicates.
    #[serde(default)]
    pub(crate) ticket: Option<Ticket>,
    /// The client's node and its term, if that node has forwarded or routed the call.
    #[serde(default)]
    pub(crate) author: Option<Author>,
    /// How long ago the client's node received the call. That node sets it when it sends the call again to another
    /// voter. Never in the log.
    ///
    /// A TTL must not start before its request arrived, or a lock would expire while its holder relies on it. It can if
    /// the first voter was paused with its clocks. With the age, the second voter detects that before it repeats the
    /// cached reply, and answers `UNKNOWN` instead; see `strong::requests::leases`.
    #[serde(default)]
    pub(crate) age: Option<Duration>,
    /// Set when a voter returns the call unexecuted because it has no disk space for it. Never in the log.
    #[serde(default)]
    pub(crate) lacks_space: bool,
    /// The number of the call's [run](crate::protocol::order) at this member. A run is the tasks that one connection
    /// has started together.
    #[serde(skip)]
    pub(crate) run: u64,
}

/// A [`Call`] that borrows from an encoded entry. This saves a copy, since every voter decodes every call.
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

/// Encodes the fields as a tuple, and omits those at its end that have their default values. Earlier releases do not
/// know these fields, and could not decode the longer tuple.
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

/// Encodes the call like a `CallRef`, unless `age` or `lacks_space` is set.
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

    /// Returns a call that only advances the log's time: it deletes an empty list of keys.
    pub(crate) fn time_only(wall: WallTime) -> Self {
        let operation = Operation::Keys(Keys::Delete(Vec::new())).encode();
        Self::new(operation, Moment { wall, seed: 0 })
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
        /// The proposing voter's incarnation, the random number that it drew when it started to vote. With `number`, it
        /// lets the proposer match the entry to its waiting clients.
        by: u64,
        /// Counts the entries of that incarnation.
        number: u64,
        /// The calls apply only in this epoch.
        epoch: Epoch,
        #[serde(borrow)]
        calls: Vec<CallRef<'a>>,
        /// How many rewinds the proposer had applied. If the log has applied another since, the times in the calls
        /// would undo that rewind, so voters use the log's time instead. The start of the TTLs in a `header` cannot be
        /// corrected like that. Voters skip such an entry, and its proposer proposes the calls again.
        #[serde(default)]
        rewinds: u32,
        /// The proposer's term, the cutoffs that the entry raises, and the start of its TTLs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        header: Option<Header>,
    },
    /// Begins a switch from eventual mode to the strong epoch `epoch`. The other fields become `Phase::Preparing`.
    Prepare {
        epoch: Epoch,
        members: Vec<NodeId>,
        by: Voter,
        #[serde(default)]
        without: Vec<(NodeId, u64)>,
    },
    /// Begins the strong epoch `epoch`. `base`, `lamport` and `level` go into the ledger's `StrongEpoch`. `fingerprint`
    /// is the one that every voter must have once it stores the base.
    Open {
        epoch: Epoch,
        base: Digest,
        lamport: Lamport,
        fingerprint: Fingerprint,
        /// See [`Extension::level`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        level: Option<u8>,
    },
    /// Aborts the switch to the strong epoch `epoch`.
    Abort { epoch: Epoch },
    /// Ends strong mode, and begins the eventual epoch `epoch`.
    Relax { epoch: Epoch },
    /// Changes the voter set: adds a voter at a node (`Some`) or removes it (`None`).
    ///
    /// `after` is the proposer's `Ledger::reconfigurations`, and the entry is ignored if the voter set has changed
    /// since. An entry may be decided long after it was proposed, and the same change may be proposed repeatedly.
    #[serde(rename = "Seats")]
    ChangeVoters { changes: Vec<(Voter, Option<NodeId>)>, after: u64 },
    /// Applies an orphan: a write of an earlier epoch that no other member had. It takes effect only if its writer had
    /// seen the key's current value. Only releases before 0.4.0 propose this entry.
    Adopt { stamp: Stamp, dot: Dot, cell: CellWrite },
    /// Sets the target number of voters to `wanted`. Ignored unless the target still is `before`.
    Voters { wanted: u32, before: u32 },
    /// The clocks were set back, and the log follows them.
    Rewind(Rewind),
}

/// The header of an [`Entry::Calls`]. Entries that were stored below wire level 28 have none.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The proposing node and its term. If that term is below the node's cutoff, the log ignores the whole entry.
    pub(crate) proposer: Author,
    /// The nodes whose cutoffs this entry raises, each with its new cutoff.
    pub(crate) cutoffs: Vec<Author>,
    /// Relative TTLs count from this time, or from the log's if that is later.
    pub(crate) ttl_start: WallTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limits: Option<Box<Limits>>,
}

/// What only an entry's proposer knows, and for which every voter discards some of the entry's calls.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// Set if `Header::ttl_start` was capped because these clocks disagree, and so may be too early. A call that would set
    /// a TTL from it is discarded.
    pub(crate) capped_by: Option<Skew>,
    /// Set if the proposer's disk is small. The entry's large writes may add this many bytes in all.
    pub(crate) write_bytes_max: Option<u64>,
}

impl Ledger {
    /// Returns the lowest term in which a node's writes are still applied. `node` is the node's id shortened to 64
    /// bits, as in `Author::node`.
    pub(crate) fn cutoff(&self, node: u64) -> Term {
        self.opened.as_ref().map(|it| it.extension.cutoffs.of(node)).unwrap_or_default()
    }

    /// Returns the current epoch's consistency mode.
    pub(crate) fn mode(&self) -> Mode {
        if self.epoch.is_strong() { Mode::Strong } else { Mode::Eventual }
    }

    /// Whether a write with this stamp and dot can merge in the ordinary way, because it is not late: it is from the
    /// last strong epoch or a later one, or is part of that epoch's base.
    pub(crate) fn is_on_time(&self, stamp: Stamp, dot: Dot) -> bool {
        self.opened.as_ref().is_none_or(|strong_epoch| {
            stamp.epoch >= strong_epoch.epoch || strong_epoch.base.0.contains(dot)
        })
    }

    /// Whether late writes can merge, which requires that the last strong epoch began at wire level 24 or later.
    pub(crate) fn allows_late_writes(&self) -> bool {
        self.opened.as_ref().is_some_and(|strong_epoch| strong_epoch.extension.level.is_some())
    }

    /// Whether this late cell can merge. It cannot in these cases:
    /// - The last strong epoch is a legacy epoch, or the cell missed an earlier legacy epoch.
    /// - The cell is from a strong epoch. It can be late only if that epoch's log was lost, because otherwise it is in
    ///   the next strong epoch's base.
    /// - The mode is strong, so the cell must go through the log, but it is too large for an entry.
    pub(crate) fn can_merge_late_cell(&self, stamp: Stamp, cell: &CellWrite) -> bool {
        let fits = self.mode() == Mode::Eventual || cell.bytes() <= LATE_CELL_BYTES_MAX;
        let missed_legacy_epoch = self.legacy_epoch().is_some_and(|legacy| stamp.epoch <= legacy);
        self.allows_late_writes() && fits && !stamp.epoch.is_strong() && !missed_legacy_epoch
    }

    /// Returns the last legacy epoch: the last strong epoch that began below level 24.
    pub(crate) fn legacy_epoch(&self) -> Option<Epoch> {
        let strong_epoch = self.opened.as_ref()?;
        if strong_epoch.extension.level.is_none() {
            Some(strong_epoch.epoch)
        } else {
            strong_epoch.extension.legacy
        }
    }

    /// Whether a member with this version vector has all data of the last strong epoch: its base and all of the log's
    /// writes. After a switch to eventual mode, a member needs that before it serves. Always true in strong mode.
    pub(crate) fn has_last_strong_data(&self, vector: &VersionVector) -> bool {
        let Some(strong_epoch) = &self.opened else { return true };
        if self.mode() == Mode::Strong {
            return true;
        }
        let log_cells_without_gap =
            vector.origin(strong_epoch.origin).map_or(0, |dots| dots.dense());
        log_cells_without_gap >= strong_epoch.count
            && vector.covers_across_folds(&strong_epoch.base.0)
    }

    /// Returns a node's voter id, if it votes.
    pub(crate) fn voter_of(&self, node: NodeId) -> Option<Voter> {
        self.voter_set.iter().find(|(_, voter_node)| **voter_node == node).map(|(voter, _)| *voter)
    }

    /// Returns the maximum size of the voter set: the target, rounded down to an odd number.
    pub(crate) fn voters_max(&self) -> usize {
        let wanted = (self.wanted as usize).clamp(1, VOTERS_MAX);
        if wanted.is_multiple_of(2) { wanted - 1 } else { wanted }
    }

    /// Returns the size of a majority of the voters.
    pub(crate) fn majority(&self) -> usize {
        majority_of(self.voter_set.len())
    }
}

/// Returns the origin that the log of an epoch writes under.
pub(crate) fn log_origin(group_id: &[u8; 16], epoch: Epoch) -> Origin {
    let mut bytes = [0; 20];
    bytes[..16].copy_from_slice(group_id);
    bytes[16..].copy_from_slice(&epoch.0.to_be_bytes());
    Origin(XxHash3_64::oneshot(&bytes))
}

impl<'a> Entry<'a> {
    /// Encodes the entry for the log.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let calls = if let Self::Calls { calls, .. } = self { &calls[..] } else { &[] };
        let calls_bytes: usize =
            calls.iter().map(|call| call.operation.len() + CALL_BYTES_EXTRA).sum();
        let mut bytes = Vec::with_capacity(calls_bytes + CALL_BYTES_EXTRA);
        msgpack::append(&mut bytes, self);
        bytes
    }

    /// Decodes an entry, or returns `None` if `bytes` are malformed.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        msgpack::decode(bytes).ok()
    }
}

/// A voter id. It is never reused.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize,
)]
pub struct Voter(pub u32);

/// A log entry that sets the log's time back.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Rewind {
    /// The entry applies only in this epoch.
    pub(crate) epoch: Epoch,
    /// The entry applies only after exactly this many earlier rewinds, because several voters may propose it.
    pub(crate) rewinds: u32,
    /// The log's time at the instant when the members' clocks showed `to`. The log's time goes back by `from - to`.
    pub(crate) from: WallTime,
    pub(crate) to: WallTime,
    /// The log's Lamport counter when the proposer saw the log's time jump forward, or first saw the wrong time. Expiry
    /// times with a later counter were computed from the wrong time, so they go back by `from - to` too.
    pub(crate) since: Lamport,
}

/// The maximum size of a log entry, and of a slot. A batch of several requests is far smaller, so only a single large
/// request comes near it.
pub(crate) const ENTRY_BYTES_MAX: usize = 16 << 20;

/// The maximum size of a client's request or an orphan in one entry. The rest is reserved for identifiers and the time.
pub(crate) const CALL_BYTES_MAX: usize = ENTRY_BYTES_MAX - 4096;

/// The largest late cell that an entry can hold. It leaves 1 MiB for the version vector that travels with the cell.
const LATE_CELL_BYTES_MAX: usize = ENTRY_BYTES_MAX - (1 << 20);
