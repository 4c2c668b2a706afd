//! Executes the batches of requests that a `Route` sends to a replica, and returns their replies.
//!
//! A batch consists of *calls*, each an encoded task. The replica executes all of them or *declines* the batch, which
//! the route then retries, at another replica if it can.
//!
//! Clients must read their own writes. Suppose that a node routes a write to replica A, and the client's next read to
//! replica B, before gossip has brought the write there. The second batch lists the write's dot (`Batch::after`). B
//! lets the batch wait briefly for that write, and declines it if the write does not arrive.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::layout::Layout;
use super::message::{Batch, Call, CallKind, Decline, Message, Outgoing};
use super::replica::ReplicaContext;
use super::split;
use crate::protocol::command::operation::{Moment, Refused};
use crate::protocol::command::task::Task;
use crate::protocol::model::cell::VALUE_BYTES_MAX;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::protocol::store::prefetch::GROUP;
use crate::protocol::strong::event::Submission;
use crate::protocol::wire::relayed::Relayed;

use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::transfer::REPORT_INTERVAL;
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::outcome::{Failure, Outcome, Token};

/// The bit that distinguishes the tokens of routed calls from those of the shard's other callers.
const ROUTED_TOKEN_BIT: u64 = 1 << 63;

/// How long a batch waits for its sender's earlier writes, and how many batches may wait.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(500);
const WAITING_BATCHES_MAX: usize = 1_024;

/// How long an entry of `unreceived_writes` may delay its sender's batches. That is enough for several gossip rounds to
/// bring the write, and ends before the sender's route gives up its search for a replica.
const UNRECEIVED_WRITE_WAIT_MAX: Duration = Duration::from_secs(4);

/// Replies are sent in messages of about this many bytes.
const MESSAGE_BYTES: usize = 256 << 10;

/// The longest reply to another node. It has to fit into one network frame.
const REMOTE_REPLY_BYTES_MAX: usize = VALUE_BYTES_MAX + 1_024;

/// Executes routed batches at one replica, and tracks those in progress.
#[derive(Debug)]
pub(super) struct BatchExecutor {
    layout: Layout,
    /// Whether the placement table lets this replica take requests.
    pub(super) is_serving: bool,
    /// The batches that wait for their senders' earlier writes, each with its arrival time and its sender.
    waiting_batches: VecDeque<(Time, NodeId, Batch)>,
    /// The submitted calls whose outcomes the shard delivers later.
    pending_calls: BTreeMap<Token, Caller>,
    /// For each sending node, its last write that this replica has answered but not yet received, and the time of that
    /// answer.
    ///
    /// This happens during a switch. This replica, still in strong mode, forwards a write to a voter that is already in
    /// eventual mode. The voter executes it locally, and only gossip brings it here. The sender assumes that the
    /// replica that answered has the write, so its next batches must wait until the write arrives.
    unreceived_writes: BTreeMap<NodeId, (Dot, Time)>,
    /// When the senders were last notified that their batches are still in progress.
    pending_reported_at: Time,
    last_token: u64,
    /// The bytes of replies in the last message of the outbox.
    last_message_bytes: usize,
    rng: fastrand::Rng,
}

/// Where a call's reply goes: to the sender's node, for the call at `index` of its batch.
#[derive(Clone, Copy, Debug)]
struct Caller {
    node: NodeId,
    batch_id: u64,
    index: u32,
    is_scan: bool,
}

impl BatchExecutor {
    pub(super) fn new(layout: Layout, seed: u64) -> Self {
        let (waiting_batches, pending_calls, rng) =
            (VecDeque::new(), BTreeMap::new(), fastrand::Rng::with_seed(seed));
        Self {
            layout,
            is_serving: false,
            waiting_batches,
            pending_calls,
            unreceived_writes: BTreeMap::new(),
            pending_reported_at: Time::START,
            last_token: 0,
            last_message_bytes: 0,
            rng,
        }
    }

    /// Whether every accepted call has been answered.
    pub(super) fn is_idle(&self) -> bool {
        self.pending_calls.is_empty()
    }

    /// Executes, queues or declines a batch.
    pub(super) fn receive(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        sender: NodeId,
        batch: Batch,
        outbox: &mut Vec<Outgoing>,
    ) {
        self.admit(cx, cx.now, sender, batch, outbox);
    }

    /// Retries the waiting batches.
    pub(super) fn retry_waiting_batches(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        outbox: &mut Vec<Outgoing>,
    ) {
        self.unreceived_writes.retain(|_, (dot, answered_at)| {
            !cx.shard.holds(*dot) && cx.now.since(*answered_at) < UNRECEIVED_WRITE_WAIT_MAX
        });
        for (arrived_at, sender, batch) in std::mem::take(&mut self.waiting_batches) {
            self.admit(cx, arrived_at, sender, batch, outbox);
        }
    }

    /// Takes the finished outcomes of routed calls from the output, and queues their replies. Now and then it also
    /// tells the senders of unfinished batches that these are still pending, so that they do not time out.
    pub(super) fn collect_outcomes(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        outbox: &mut Vec<Outgoing>,
    ) {
        let ReplicaContext { shard, output, .. } = cx;
        let finished = output.outcomes.extract_if(.., |(token, _)| token.0 & ROUTED_TOKEN_BIT != 0);
        for (token, outcome) in finished {
            if let Some(caller) = self.pending_calls.remove(&token) {
                // The write was made at another replica, in eventual mode; see `unreceived_writes`.
                if let Some((stamp, dot)) = outcome.last_write()
                    && !stamp.epoch.is_strong()
                    && !shard.holds(dot)
                {
                    self.unreceived_writes.insert(caller.node, (dot, shard.state().now()));
                }
                self.queue_reply(shard, caller, outcome, outbox);
            }
        }
        let now = shard.state().now();
        if !self.is_idle() && now.since(self.pending_reported_at) >= REPORT_INTERVAL {
            self.pending_reported_at = now;
            shard.report_pending(
                now,
                self.pending_calls.values().map(|it| (it.node, it.batch_id)),
                output,
            );
        }
    }

    /// Executes or declines a batch, or lets it wait for its sender's earlier writes.
    fn admit(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        arrived_at: Time,
        sender: NodeId,
        batch: Batch,
        outbox: &mut Vec<Outgoing>,
    ) {
        match self
            .decline_reason(cx.shard, sender, Some(&batch))
            .or_else(|| decline_if_unwritable(cx, sender, &batch))
        {
            None => self.execute(cx, sender, &batch, outbox),
            Some(Decline::Behind)
                if cx.now.since(arrived_at) < BATCH_WAIT_MAX
                    && self.waiting_batches.len() < WAITING_BATCHES_MAX =>
            {
                self.waiting_batches.push_back((arrived_at, sender, batch));
            }
            Some(why) => outbox
                .push(Outgoing { to: sender, message: Message::Declined { batch: batch.id, why } }),
        }
    }

    /// Returns the reason why `batch` cannot be executed now. Without a batch, returns a reason that applies to every
    /// batch of `sender`.
    pub(super) fn decline_reason(
        &self,
        shard: &Shard,
        sender: NodeId,
        batch: Option<&Batch>,
    ) -> Option<Decline> {
        let has_stale_read =
            || batch.is_some_and(|it| it.calls.iter().any(|call| call.kind == CallKind::StaleRead));
        let state = shard.replica_state();
        // `Decline::Loading` stands for any reason why this replica cannot answer now, although another one might.
        match state.service {
            _ if !self.is_serving => Some(Decline::Moved),
            ServiceState::Halted | ServiceState::Wait(Wait::UnknownMode) => Some(Decline::Loading),
            // This replica lacks writes, and would answer from its own data: any call in eventual mode (`Local`), or a
            // stale read in any mode. Another replica may be more up to date.
            service
                if state.is_behind() && (has_stale_read() || service == ServiceState::Local) =>
            {
                Some(Decline::Loading)
            }
            _ if is_unknown_to_voters(shard) => Some(Decline::Loading),
            _ if batch.is_some_and(|it| lacks_earlier_writes(shard, it)) => Some(Decline::Behind),
            _ if self.unreceived_writes.get(&sender).is_some_and(|(dot, _)| !shard.holds(*dot)) => {
                Some(Decline::Behind)
            }
            _ => None,
        }
    }

    /// Submits a batch's calls in order. They are decoded in groups, so that the store can prefetch their keys.
    fn execute(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        sender: NodeId,
        batch: &Batch,
        outbox: &mut Vec<Outgoing>,
    ) {
        let (layout, shard_id) = (self.layout, cx.shard.config().shard);
        let (mut index, mut tasks) = (0, Vec::with_capacity(batch.calls.len().min(GROUP)));
        for group in batch.calls.chunks(GROUP) {
            tasks.extend(group.iter().map(|call| Task::decode(&call.operation).ok()));
            if cx.shard.is_local() {
                cx.shard.store().prefetch_keys(tasks.iter().flatten().filter_map(Task::first_key));
            }
            for (call, task) in group.iter().zip(tasks.drain(..)) {
                let is_scan = task.as_ref().is_some_and(split::is_scan);
                let caller = Caller { node: sender, batch_id: batch.id, index, is_scan };
                let outcome = match task
                    .map(|it| split::confine_to_shard(layout, shard_id, Cow::Owned(it)))
                {
                    Some(task) => self.submit(cx, caller, &task, call, batch),
                    None => Some(Outcome::answered(Refused::Syntax.into())),
                };
                if let Some(outcome) = outcome {
                    self.queue_reply(cx.shard, caller, outcome, outbox);
                }
                index += 1;
            }
        }
        // This batch's order is fixed now. Tasks that are submitted after it may overtake it.
        cx.shard.begin_next_client();
    }

    /// Submits a task to the shard. Returns `None` if its outcome comes later.
    fn submit(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        caller: Caller,
        task: &Task<'_>,
        call: &Call,
        batch: &Batch,
    ) -> Option<Outcome> {
        let (kind, ticket) = (call.kind, call.ticket.as_deref().copied());
        let moment = Moment { wall: cx.wall, seed: self.rng.u64(..) };
        // An unwritable node refuses all writes. One that is only short of disk space refuses those that add data.
        let shortage = || cx.shortage_reason.filter(|_| task.step.needs_disk_space());
        let is_urgent = is_exempt(cx, call) && task.deletes_keys();
        // Even if it finds nothing, its reply waits: the earlier delete of its keys may not be durable.
        cx.output.append.awaited |= is_urgent;
        let needs_journal = task.step.is_write() && !is_urgent;
        if let Some(reason) = cx.unwritable_reason.filter(|_| needs_journal).or_else(shortage) {
            return Some(Outcome::failed(Failure::Unwritable(reason.to_owned())));
        }
        self.last_token += 1;
        let (token, in_order) =
            (Token(ROUTED_TOKEN_BIT | self.last_token), kind == CallKind::OrderedRead);
        let accepts_stale = kind == CallKind::StaleRead;
        let author = batch.term.map(|term| Author::new(caller.node, term));
        let age = batch.age.unwrap_or_default();
        let submission = Submission {
            token,
            task,
            moment,
            accepts_stale,
            is_behind_write: in_order,
            ticket,
            author,
            age,
        };
        let outcome = cx.shard.submit(cx.now, submission, cx.output);
        if outcome.is_none() {
            self.pending_calls.insert(token, caller);
        }
        outcome
    }

    /// Queues a call's reply. It joins the outbox's last message if that is for the same batch and has room.
    fn queue_reply(
        &mut self,
        shard: &Shard,
        caller: Caller,
        mut outcome: Outcome,
        outbox: &mut Vec<Outgoing>,
    ) {
        if caller.is_scan {
            split::to_cluster_cursor(self.layout, shard.config().shard, &mut outcome);
        }
        let written = outcome.written.clone();
        let mut reply = Relayed::for_router(outcome);
        let bytes = reply.bytes();
        if bytes > REMOTE_REPLY_BYTES_MAX && caller.node != shard.config().node {
            let too_long = Outcome::failed(Failure::ReplyTooLong).with_writes(written);
            reply = Relayed::for_router(too_long);
        }
        match outbox.last_mut() {
            Some(Outgoing { to, message: Message::Replies { batch, replies } })
                if (*to, *batch) == (caller.node, caller.batch_id)
                    && self.last_message_bytes + bytes <= MESSAGE_BYTES =>
            {
                self.last_message_bytes += bytes;
                replies.push((caller.index, reply));
            }
            _ => {
                self.last_message_bytes = bytes;
                let mut replies = Vec::with_capacity(GROUP);
                replies.push((caller.index, reply));
                let message = Message::Replies { batch: caller.batch_id, replies };
                outbox.push(Outgoing { to: caller.node, message });
            }
        }
    }
}

/// Whether a replica with a full disk takes this call.
fn is_exempt(cx: &ReplicaContext<'_>, call: &Call) -> bool {
    call.kind == CallKind::UrgentDelete && cx.is_disk_full && cx.shard.is_local()
}

/// Declines a batch with writes that the node cannot store, so that another replica takes them.
fn decline_if_unwritable(
    cx: &ReplicaContext<'_>,
    sender: NodeId,
    batch: &Batch,
) -> Option<Decline> {
    let writes = || batch.calls.iter().filter(|it| it.kind.is_write() && !is_exempt(cx, it));
    let shortage =
        || cx.shortage_reason.filter(|_| writes().any(|it| Task::needs_disk_space(&it.operation)));
    let reason = cx.unwritable_reason.filter(|_| writes().next().is_some()).or_else(shortage)?;
    if cx.is_stopping && sender != cx.shard.config().node {
        // The node refuses writes only because it is shutting down, so do not report a storage failure. After `Loading`
        // the sender keeps trying. If no other replica answers, it reports the shard as down once its last link to one
        // has closed.
        return Some(Decline::Loading);
    }
    // The sender tries for longer than a node waits for space, so it gets the reason if the space does not return.
    Some(if cx.awaits_space { Decline::Loading } else { Decline::Unwritable(reason.to_owned()) })
}

/// Whether this replica forwards requests to voters and has links to some, but has completed a handshake with none of
/// them (`is_open_to`). Its forwarded requests would then get no answer.
fn is_unknown_to_voters(shard: &Shard) -> bool {
    let voters = || shard.peers().filter(|peer| shard.is_voter(*peer));
    shard.service() == ServiceState::Forward
        && voters().next().is_some()
        && !voters().any(|voter| shard.is_open_to(voter))
}

/// Whether a read here could miss the sender's earlier writes, which `batch.after` lists.
///
/// A strong read sees all writes of its epoch and of earlier ones, even if this replica has not received them. In any
/// other case the replica must have them: in eventual mode, while it waits for a switch to strong mode, or if they were
/// made in a later epoch than its own.
fn lacks_earlier_writes(shard: &Shard, batch: &Batch) -> bool {
    let (epoch, is_local) = (shard.state().epoch(), shard.is_local());
    let sees_all_writes = !is_local && epoch.is_strong() && epoch >= batch.epoch;
    !sees_all_writes && !batch.after.iter().all(|dot| shard.holds(*dot))
}
