//! The interface of [`Strong`](super::Strong): its inputs, the components that it borrows, and its effects.

use std::time::Duration;

use super::generation::RecoveryPlan;
use crate::protocol::command::operation::{Mode, Moment};
use crate::protocol::command::task::Task;
use crate::protocol::lifecycle::startup::Startup;
use crate::protocol::model::cell::Stamped;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::model::time::Time;
use crate::protocol::strong::requests::Requester;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::member::Handshake;
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::strong_message::StrongMessage;
use crate::protocol::wire::switch::SwitchOrder;
use crate::protocol::wire::ticket::Ticket;
use crate::protocol::write::WritePath;

/// The replica's other components, borrowed for one input.
pub(crate) struct Env<'a> {
    pub(crate) now: Time,
    pub(crate) writer: WritePath<'a>,
    pub(crate) startup: Option<&'a Startup>,
    pub(crate) output: &'a mut Output,
}

/// A peer that has sent a message, with its origin and epoch at that time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) peer: NodeId,
    pub(crate) origin: Origin,
    pub(crate) epoch: Epoch,
}

/// An event or request for strong mode to handle.
pub(crate) enum StrongInput<'a> {
    /// A task that the shard does not answer locally.
    Task(Submission<'a>),
    /// A request that is already encoded for the log, with the recipient of its outcome.
    Call(Requester, Call),
    /// An operator asks for a mode.
    Switch(Token, &'a SwitchOrder),
    /// An operator ends a control shard's wait for its first peer.
    BeginAlone,

    /// A peer's strong-mode message.
    Message(Sender, StrongMessage),
    /// The first step of a handshake: compare the generations.
    PeerGeneration(Sender, &'a Handshake),
    /// The second step, within one generation: compare the voter sets and ledgers.
    PeerLedger(Sender, &'a Handshake),
    /// The last step of a handshake, within one epoch: compare the version vectors, to track late writes.
    PeerData(Sender, &'a Handshake),
    /// A peer's delta has shown that it has writes of the log that this node has not applied yet.
    PeerAhead,
    /// The named voter's digest lacks writes, but only ones that the log will bring it.
    PeerBehind(NodeId),
    /// A link has come up, or has a new round-trip time.
    LinkUp(NodeId),
    LinkDown(NodeId),

    /// Lets the log make progress, and runs the requests that no longer have to wait. The shard sends this after each
    /// of its inputs or batches of requests.
    Advance,
    /// The poll timer is due.
    Poll,
    /// Makes the poll timer due now, if the cluster has voters. The shard sends this when a gossip round is due, and
    /// when the set of members that should not vote has changed.
    PollSoon,
    /// Proposes or forwards the queued requests, just before the caller processes the output.
    Flush,
    /// Sends the log's decisions that were delayed in order to send several together.
    SendDecisions,
    /// The journal records up to this sync token are durable.
    Durable(u64),
    /// The state of this node's disk has changed.
    Disk(Disk),
    /// This node's wall clock was set, or its machine has slept.
    ClockSet,
    /// A slot to apply as if the log had decided it.
    #[cfg(test)]
    Decided(u64, Vec<bytes::Bytes>),

    /// The node's start-up flags are now known.
    Launched,
    /// Start-up has linked this node with its cluster. The value is the former member whose place this node takes, if
    /// any. A new node compares that member's `--consistency` flag with its own.
    Replaces(Option<NodeId>),
    /// The store's cells are about to be replaced, so this voter must stop applying the log to them.
    StopFollowing,
    /// A join has ended, and has set these cells aside as orphans.
    Joined(Vec<Stamped>),
    /// An operator has applied the orphans with these dots.
    OrphansApplied(&'a [Dot]),
    /// An operator discards all orphans.
    DismissOrphans,
    /// After a backup was restored, the members of the cluster that it came from have been retired.
    OldMembersRetired,
    /// This data shard needs at least this many voters, to store the number of copies that it promises.
    RequireVoters(usize),
    /// The serving replicas of this data shard, in the order in which they are preferred as its primary. The list is
    /// empty unless the shard is at rest.
    PreferPrimaries(&'a [NodeId]),

    /// An operator begins a quorum-loss recovery.
    Recover(&'a RecoveryPlan),
    /// Continues a recovery, now that the shard has carried out the effects before `Effect::Resume`.
    Resume(RecoveryStep),
}

/// The part of a recovery step that runs after the shard has carried out its effects.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum RecoveryStep {
    /// Fence this node, and enter the first epoch of the new generation.
    EnterGeneration,
    /// Begin the new generation's log, in this mode.
    BeginLog(Mode),
}

/// Work for the shard, which does it in order after the input.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Effect {
    /// Send a handshake.
    Handshake(NodeId),
    /// Ask for a handshake, unless that has just been done.
    RequestHandshake(NodeId),
    /// Exchange handshakes with all peers, which tells them the ledger.
    HandshakeAll,
    /// Begin a resync for this reason, from this peer if possible.
    Resync(Distrust, Option<NodeId>),
    /// End a resync without a peer, keeping the local data.
    FinishResyncWithOwnData,
    /// The named voter stores other cells than this node does, under the same dots.
    DataDiffersFrom(NodeId),
    /// Retire a member from the roster.
    Retire { node: NodeId, may_return: bool },
    /// Rewrite this node's roster entry if it is out of date. The entry publishes the node's `--consistency` flag.
    UpdateRosterEntry,
    /// Pass [`StrongInput::Resume`] back to strong mode, now that the earlier effects are done.
    Resume(RecoveryStep),
}

/// A client's task. In a partitioned cluster it may come from a *router*, the part of the client's node that picks a
/// replica for it.
#[derive(Clone, Copy)]
pub struct Submission<'a> {
    /// Identifies the task's outcome.
    pub(crate) token: Token,
    pub(crate) task: &'a Task<'a>,
    /// The wall time and random seed with which the task runs.
    pub(crate) moment: Moment,
    /// Whether a read in strong mode may be served from the replica's possibly stale data.
    pub(crate) accepts_stale: bool,
    /// Whether a read must see the writes that were submitted before it. It then goes through the log like a write.
    pub(crate) is_behind_write: bool,
    /// The id by which the log skips duplicates. A router sets it if it may send the task to a second replica as well.
    pub(crate) ticket: Option<Ticket>,
    /// The client's node and its current term, set by a router. If that term ends before the task is applied, the log
    /// ignores the task, and the router submits it again in a new term.
    pub(crate) author: Option<Author>,
    /// Set by a router: how long ago the task reached its client's node.
    pub(crate) age: Duration,
}

impl<'a> Submission<'a> {
    /// Returns the submission of a task that a client of this node has sent.
    #[inline]
    pub fn new(token: Token, task: &'a Task<'a>, moment: Moment) -> Self {
        Self {
            token,
            task,
            moment,
            accepts_stale: false,
            is_behind_write: false,
            ticket: None,
            author: None,
            age: Duration::ZERO,
        }
    }
}

/// Which writes this node's disk accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Disk {
    #[default]
    Writable,
    /// The disk is low on space, and accepts only writes that add no data.
    LowSpace,
    /// The same, but the space may return in a moment. Other writes are sent again instead of being refused.
    AwaitsSpace,
    Unwritable,
}
