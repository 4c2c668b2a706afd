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
pub(crate) struct Remote {
    pub(crate) peer: NodeId,
    pub(crate) origin: Origin,
    pub(crate) epoch: Epoch,
}

/// An event or request for strong mode to handle.
pub(crate) enum StrongInput<'a> {
    /// A task that the shard does not answer locally.
    Task(Submission<'a>),
    /// An encoded operation.
    Call(Requester, Call),
    /// An operator asks for a mode.
    Switch(Token, &'a SwitchOrder),

    Message(Remote, StrongMessage),
    /// The first step of a handshake: compare the generations.
    PeerGeneration(Remote, &'a Handshake),
    /// The second step, within one generation: compare the voter sets and ledgers.
    PeerLedger(Remote, &'a Handshake),
    /// The last step: the link is open.
    PeerData(Remote, &'a Handshake),
    /// A delta has shown that a peer is further in the log.
    PeerAhead,
    /// A digest has shown that a voter lacks only writes that the log will bring it.
    PeerBehind(NodeId),
    /// A link has come up, or has a new round-trip time.
    LinkUp(NodeId),
    LinkDown(NodeId),

    /// Follows each input of the shard, or each batch of requests: runs the log and releases held requests.
    Settle,
    /// The poll timer is due.
    Poll,
    /// Makes the poll timer due now, because the members may have changed.
    PollSoon,
    /// Proposes or forwards the queued requests, just before the caller processes the output.
    Flush,
    /// Sends the decisions that batching holds back.
    SendDecisions,
    /// The records up to this token are durable.
    Durable(u64),
    Disk(Disk),
    /// This node's wall clock was set, or its machine has slept.
    ClockSet,
    /// A slot to apply as if the log had decided it.
    #[cfg(test)]
    Decided(u64, Vec<bytes::Bytes>),

    /// The node's start-up flags are now known.
    Launched,
    /// A new node has the roster, and knows which member it replaces.
    Replaces(Option<NodeId>),
    /// The cells are about to be replaced, so this voter can no longer apply the log to them.
    StopFollowing,
    /// A join has ended, and has set these cells aside as orphans.
    Joined(Vec<Stamped>),
    OrphansApplied(&'a [Dot]),
    DismissOrphans,
    /// The members of the backed-up cluster have been retired.
    RosterRenewed,
    /// A data shard needs this many voters for its copies.
    RequireVoters(usize),
    /// A data shard's replicas, the preferred primary first. Empty while they move.
    Prefer(&'a [NodeId]),

    /// An operator begins a quorum-loss recovery.
    Recover(&'a RecoveryPlan),
    /// Continues a recovery after the effects that it needed.
    Resume(RecoveryStep),
}

/// The part of a recovery step that runs after the shard has carried out its effects.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum RecoveryStep {
    EnterGeneration,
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
    /// Begin a resync, from this peer if possible.
    Resync(Distrust, Option<NodeId>),
    /// End a resync without a peer, keeping the local data.
    JoinAlone,
    /// The named voter holds different cells under the same dots.
    DiffersFrom(NodeId),
    Retire {
        node: NodeId,
        may_return: bool,
    },
    /// Bring the flag in this node's roster entry up to date.
    DeclareFlag,
    /// Pass [`StrongInput::Resume`].
    Resume(RecoveryStep),
}

/// A client's task.
#[derive(Clone, Copy)]
pub(crate) struct Submission<'a> {
    pub(crate) token: Token,
    pub(crate) task: &'a Task<'a>,
    pub(crate) moment: Moment,
    /// Whether a read in strong mode may be served from the replica's possibly stale data.
    pub(crate) accepts_stale: bool,
    /// Whether a read must follow the writes before it.
    pub(crate) in_order: bool,
    /// Set by the router of another node, which may send the task to a second replica.
    pub(crate) ticket: Option<Ticket>,
    /// Set by a router, which then resubmits the task in its new term if the log voids it.
    pub(crate) author: Option<Author>,
    /// Set by a router: how long ago the task reached its client's node.
    pub(crate) age: Duration,
}

impl<'a> Submission<'a> {
    #[inline]
    pub(crate) fn new(token: Token, task: &'a Task<'a>, moment: Moment) -> Self {
        Self {
            token,
            task,
            moment,
            accepts_stale: false,
            in_order: false,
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
    Unwritable,
}
