//! Sends one shard's requests to a replica, and to another replica if the first declines or is lost.
//!
//! All clients of a node use the same replica of a shard: the node's own, or else the best serving one that has a link
//! (`usable_replicas`). Clients must still read their own writes when that choice changes, as after a move. The route
//! therefore remembers the node's recent writes and lists them in its batches, and the new replica executes a batch
//! only once it has them.
//!
//! A *call* is one encoded task, and calls are sent in batches. The calls of one client in a batch are a *run*. Order
//! is kept within a batch; a caller that needs order between batches waits for the first to finish. The caller attaches
//! a value of its own to each call, the *requester*, and gets it back with the call's outcome.
//!
//! # Retries
//! A replica *declines* a batch if it executes none of it, so a declined batch can go to any other replica. If the link
//! to a replica is lost instead, the route cannot tell which calls were executed. It then resends only those that are
//! harmless to execute twice:
//!
//! - *Independent* reads, whose run has no write.
//! - Calls with a ticket, an id that the log applies at most once. In strong mode the other calls get one when their
//!   batch is first sent to another node.
//!
//! The same calls may be *hedged*: sent to a second replica while the first is silent (see `hedge`).
//!
//! # Writes with an unknown outcome
//! Suppose that replica A gets a write and its link is lost, and replica B then refuses the retry. The client must not
//! get B's refusal, because A may have proposed the write. Such a write is *in doubt*. It either succeeds or fails with
//! `UNKNOWN`, unless the log proves that it was never applied.
//!
//! A write that has failed with `UNKNOWN` must not take effect after this node's later requests. To prevent that, each
//! batch carries a number, this node's *term*, which the route raises after such a failure. Once the log has seen the
//! new term, it *voids* (skips) the node's writes of earlier terms.
//!
//! A replica *returns* a call if it did not execute it because the call's ticket or term is out of date. The route then
//! sends the call again.

mod hedge;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::hedge::Hedge;
use super::message::{Batch, Call, CallKind, Decline, Message, Outgoing};
use super::table::Placement;
use crate::protocol::command::task::Task;
use crate::protocol::model::estimate::is_clearly_longer;
use crate::protocol::model::hedge_delay::HedgeDelay;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::{Dot, Epoch, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::{doubt, slack};
use crate::protocol::strong::requests::{HELD_TIMEOUT, ROUND_TRIPS_MAX};
use crate::protocol::transfer::{LARGE_BYTES, ShardTransfers, Transfers};
use crate::protocol::wire::cutoff::Term;
use crate::protocol::wire::outcome::{Failure, Outcome, Refusal};
use crate::protocol::wire::relayed::Relayed;
use crate::protocol::wire::ticket::{Issuer, Ticket};

/// How long the route searches for a replica that accepts a batch.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long requests wait for a replica once none of the shard's replicas is reachable. After that, they fail at once.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a replica may take to answer. It exceeds the time for which a shard delays requests during a mode switch.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a replica gets no requests after it has declined a batch.
const DECLINE_PAUSE: Duration = Duration::from_millis(20);

/// How long other replicas are preferred to one that cannot store writes.
const AVOID_UNWRITABLE_TIME: Duration = Duration::from_secs(5);

/// How long recent writes are remembered, and for how many origins at most. After this time, several gossip rounds have
/// spread a write to the other replicas.
const RECENT_WRITE_TIME: Duration = Duration::from_secs(10);
const RECENT_WRITES_MAX: usize = 8;

/// New requests are refused while more than this many bytes of requests are in flight.
const PENDING_BYTES_MAX: usize = 256 << 20;

/// Calls for one shard, each with the requester that waits for its reply.
#[derive(Debug)]
pub(crate) struct Calls<T> {
    calls: Vec<Call>,
    /// One for each call. An entry becomes `None` once its call is answered.
    requesters: Vec<Option<T>>,
    bytes: usize,
    /// The run that was added last: its client's id, the index of its first call, and whether any of its calls writes.
    last_run: Option<(u64, usize, bool)>,
}

/// The output of a [`Route`]: messages to send, and outcomes to deliver.
#[derive(Debug)]
pub(crate) struct RouteOutput<T> {
    pub(crate) messages: Vec<Outgoing>,
    pub(crate) outcomes: Vec<(T, Outcome)>,
}

/// The state of the node's own replica that routing depends on, if that replica has data.
#[derive(Debug)]
pub(crate) struct OwnReplica {
    /// The replica's epoch. `None` while the replica does not know the cluster's epoch, or while it has late writes
    /// that it does not send to its peers yet.
    pub(super) epoch: Option<Epoch>,
    /// Set once, when a replica that had late writes resumes serving: the last dot of each origin of those writes. The
    /// route adds them to its recent writes, so that another replica waits for them before it serves this node's
    /// clients.
    pub(super) resumed_late_dots: Vec<Dot>,
}

/// Routes one node's requests to one shard.
#[derive(Debug)]
pub(crate) struct Route<T> {
    me: NodeId,
    shard: ShardId,
    /// Whether the shard takes requests. A new shard takes none until its replicas have connected to each other.
    is_open: bool,
    /// The epoch that the shard's last mode switch has reached, according to the placement table.
    epoch: Epoch,
    /// Whether a mode switch is running, during which the replicas delay requests.
    is_switching: bool,
    own_replica: Option<OwnReplica>,
    /// The reachable serving replicas, the preferred one first, and when that list last changed.
    replicas: Vec<NodeId>,
    replicas_changed_at: Time,
    /// A majority of the serving replicas, reachable or not.
    majority: usize,
    /// The replicas whose round trip is clearly longer than the shortest. Other replicas are preferred to them.
    far_replicas: Vec<NodeId>,
    /// The replicas that get no requests for a while, because they have declined or refused a batch or were silent.
    paused_until: BTreeMap<NodeId, Time>,
    /// The replicas that recently could not store writes, and when. Other replicas are preferred to them.
    unwritable_at: BTreeMap<NodeId, Time>,
    /// Set when a replica declines a batch because it lacks this node's recent writes: another replica, which has such
    /// a write and now gets all requests. It is cleared when no recent write is left, or when the list of replicas
    /// changes.
    pinned_replica: Option<NodeId>,
    recent_writes: Vec<RecentWrite>,
    /// The unfinished batches by id, and their total size. A batch gets a new id whenever it is sent again, except as a
    /// hedge.
    pending_batches: BTreeMap<u64, PendingBatch<T>>,
    pending_bytes: usize,
    last_batch_id: u64,
    /// The node's incarnation number, for this route's tickets. `None` until `enable_tickets`.
    incarnation: Option<u64>,
    ticket_issuer: Issuer,
    /// This node's term in the shard; `None` until `enable_tickets`.
    term: Option<Term>,
    hedge_delay: HedgeDelay,
    transfers: ShardTransfers,
    /// Whether, at the last tick, a batch had gone unanswered for half the hedge delay.
    hedges_soon: bool,
}

/// The last write of one origin that this node's clients have made, and a replica (`holder`) that is known to have it.
#[derive(Debug)]
struct RecentWrite {
    dot: Dot,
    epoch: Epoch,
    holder: NodeId,
    recorded_at: Time,
}

/// A batch that is looking for a replica or waiting for replies.
#[derive(Debug)]
struct PendingBatch<T> {
    calls: Arc<Vec<Call>>,
    requesters: Vec<Option<T>>,
    unanswered_count: usize,
    bytes: usize,
    /// When the calls reached this node.
    received_at: Time,
    /// When the batch was last sent, from which the deadline for `UNKNOWN` is derived. Once the batch is in doubt,
    /// retries no longer update this, because an earlier attempt may have been executed.
    maybe_executed_since: Time,
    /// When the batch began to look for a replica.
    search_began_at: Time,
    /// The replica that has the batch, and when it was sent there. `None` while no replica is usable.
    target: Option<(NodeId, Time)>,
    /// The recent writes that the target must have before it executes the batch.
    required_dots: Vec<Dot>,
    /// The batch's oldest ticket, if it has tickets.
    first_ticket: Option<Ticket>,
    /// Whether the batch has been sent to another node.
    was_forwarded: bool,
    /// Whether a replica may have proposed the calls that have tickets, without reporting their outcome.
    is_in_doubt: bool,
    /// How many calls came back unexecuted because of an outdated ticket or term. They are sent again once all other
    /// calls are answered.
    returned_count: usize,
    /// The term that every attempt of the batch carries.
    term: Option<Term>,
    /// The indexes of the calls that the log has skipped because their term had ended.
    voided_calls: BTreeSet<u32>,
    hedge: Hedge,
    /// For each run of reads that is answered in several messages, by the index of its first call: the replica that
    /// answered first, and the highest index that this replica has answered. See `enforce_read_order`.
    read_progress_by_run: BTreeMap<u32, (NodeId, u32)>,
    /// The replicas that have refused the whole batch for lack of a quorum or of space, or cannot tell its outcome.
    refused_by: Vec<NodeId>,
    /// Whether a replica has declined the batch as `Loading` or `Behind`, so that the batch may be waiting for data to
    /// reach that replica.
    awaits_catch_up: bool,
    /// When the work that the batch waits for last made progress; see `record_progress`.
    progress_at: Option<Time>,
}

impl<T> Default for Calls<T> {
    fn default() -> Self {
        Self { calls: Vec::new(), requesters: Vec::new(), bytes: 0, last_run: None }
    }
}

impl<T> Default for RouteOutput<T> {
    fn default() -> Self {
        Self { messages: Vec::new(), outcomes: Vec::new() }
    }
}

impl<T> Calls<T> {
    /// Whether `call` should begin a new batch, so that no client waits behind another's large requests. One client's
    /// calls are never split.
    pub(crate) fn is_full_for(&self, client: u64, call: &Call) -> bool {
        self.bytes + call.estimated_bytes() > LARGE_BYTES / 2
            && self.last_run.is_some_and(|(last, ..)| last != client)
    }

    /// Adds a call. The calls of one client must be added consecutively. If they include a write, that client's reads
    /// become `OrderedRead`s, which keep their place among the writes.
    #[inline]
    pub(crate) fn push(&mut self, client: u64, mut call: Call, requester: T) {
        let current_run = self.last_run.filter(|(last, ..)| *last == client);
        let (_, run_start, had_write) = current_run.unwrap_or((client, self.calls.len(), false));
        let is_write = call.kind == CallKind::Write;
        if is_write && !had_write {
            self.calls[run_start..].iter_mut().for_each(|read| read.kind = CallKind::OrderedRead);
        } else if had_write && !is_write {
            call.kind = CallKind::OrderedRead;
        }
        self.last_run = Some((client, run_start, had_write || is_write));
        self.bytes += call.estimated_bytes();
        self.calls.push(Call { run: run_start as u32, ..call });
        self.requesters.push(Some(requester));
    }
}

impl<T> PendingBatch<T> {
    /// Processes the reply to call `index`. If that finishes the call, returns its requester and the reply for the
    /// client. Returns `None` if the call was already answered, will be sent again, or still waits for the other
    /// replica of a hedged batch.
    fn resolve_call(&mut self, from: NodeId, index: u32, reply: Relayed) -> Option<(T, Relayed)> {
        let mut reply = self.final_reply(from, index, reply)?;
        if !reply.is_executed() && self.calls[index as usize].ticket.is_some() {
            // This replica has not executed the write, but if the write is in doubt, another replica may have. Only
            // `TicketExpired` proves that none has.
            if self.is_in_doubt && reply != Relayed::TicketExpired {
                reply = Relayed::Refused(Refusal::Unknown);
            } else if matches!(reply, Relayed::TicketUnused | Relayed::TicketExpired) {
                self.returned_count += 1;
                return None;
            }
        }
        let requester = self.requesters.get_mut(index as usize)?.take()?;
        self.unanswered_count -= 1;
        Some((requester, reply))
    }

    fn new(now: Time, Calls { calls, requesters, bytes, .. }: Calls<T>) -> Self {
        Self {
            unanswered_count: calls.len(),
            first_ticket: first_ticket(&calls),
            calls: Arc::new(calls),
            requesters,
            bytes,
            received_at: now,
            maybe_executed_since: now,
            search_began_at: now,
            target: None,
            required_dots: Vec::new(),
            was_forwarded: false,
            is_in_doubt: false,
            returned_count: 0,
            term: None,
            voided_calls: BTreeSet::new(),
            hedge: Hedge::default(),
            read_progress_by_run: BTreeMap::new(),
            refused_by: Vec::new(),
            awaits_catch_up: false,
            progress_at: None,
        }
    }

    /// Keeps a client's reads from going back in time when both replicas of a hedged batch answer. If replica A has
    /// answered the first read of a run, replica B might answer the second from an older state. So only the replica
    /// that answered first may answer the rest of the run, and the other's replies are turned into refusals.
    fn enforce_read_order(&mut self, from: NodeId, index: u32, reply: Relayed) -> Relayed {
        let call = self.calls.get(index as usize).filter(|it| it.kind == CallKind::Read);
        let Some(call) = call.filter(|_| reply.is_executed()) else { return reply };
        let (first_replica, last_answered) =
            self.read_progress_by_run.entry(call.run).or_insert((from, index));
        if *first_replica != from {
            return Relayed::Refused(Refusal::NoQuorum);
        }
        *last_answered = index.max(*last_answered);
        reply
    }
}

impl<T> Route<T> {
    /// Creates a route. `first_id` must be random, so that a late answer from before this node's restart matches no
    /// batch.
    pub(crate) fn new(me: NodeId, shard: ShardId, first_id: u32, transfers: &Transfers) -> Self {
        Self {
            me,
            shard,
            is_open: false,
            epoch: Epoch(0),
            is_switching: false,
            own_replica: None,
            replicas: Vec::new(),
            replicas_changed_at: Time::START,
            majority: 1,
            paused_until: BTreeMap::new(),
            unwritable_at: BTreeMap::new(),
            far_replicas: Vec::new(),
            pinned_replica: None,
            recent_writes: Vec::new(),
            pending_batches: BTreeMap::new(),
            pending_bytes: 0,
            incarnation: None,
            ticket_issuer: Issuer::default(),
            term: None,
            hedge_delay: HedgeDelay::default(),
            transfers: ShardTransfers::new(transfers, shard),
            hedges_soon: false,
            // The shift gives each `first_id` its own range of ids, and leaves room to count up.
            last_batch_id: u64::from(first_id) << 31,
        }
    }

    /// Returns the replica that requests go to now.
    pub(crate) fn target(&self, now: Time) -> Option<NodeId> {
        self.usable_replicas(now).next()
    }

    /// Whether requests go to the node's own replica, and that replica has all of the node's recent writes. Callers may
    /// then bypass the route, but must report each write to [`Self::record_direct_write`] before they acknowledge it.
    pub(crate) fn is_local(&self, now: Time) -> bool {
        self.target(now) == Some(self.me)
            && self.recent_writes.iter().all(|it| it.holder == self.me)
    }

    /// Records a write that bypassed the route, so that another replica waits for it after a move.
    pub(crate) fn record_direct_write(&mut self, now: Time, (stamp, dot): (Stamp, Dot)) {
        self.record_write(now, self.me, stamp.epoch, dot);
    }

    /// Returns the replicas that may get requests now, the best first: the pinned one, then near writable ones, then
    /// other writable ones, then the rest. A replica can appear more than once.
    fn usable_replicas(&self, now: Time) -> impl Iterator<Item = NodeId> {
        let may_have_late_writes = self.may_have_late_writes();
        let is_usable = move |node: &NodeId| {
            (*node == self.me || !may_have_late_writes)
                && self.paused_until.get(node).is_none_or(|until| *until <= now)
        };
        let near = self.writable_replicas().filter(|it| !self.far_replicas.contains(it));
        self.pinned_replica
            .iter()
            .chain(near)
            .chain(self.writable_replicas())
            .chain(&self.replicas)
            .copied()
            .filter(is_usable)
    }

    /// Whether the node's own replica has yet to catch up with the last mode switch. If it missed that switch, it may
    /// have writes of this node's clients that no other replica has. Requests then go only to the node's own replica,
    /// so that the clients see those writes.
    fn may_have_late_writes(&self) -> bool {
        self.own_replica.as_ref().is_some_and(|own_replica| own_replica.epoch < Some(self.epoch))
    }

    /// Whether a batch is waiting for a replica or is about to be hedged, so that [`Self::tick`] should be called soon.
    pub(crate) fn needs_early_tick(&self) -> bool {
        self.hedges_soon || self.pending_batches.values().any(|pending| pending.target.is_none())
    }

    /// Updates the route after a change of the placement or of the links.
    pub(crate) fn update(
        &mut self,
        now: Time,
        placement: Option<&Placement>,
        is_linked: impl Fn(NodeId) -> bool,
        out: &mut RouteOutput<T>,
    ) {
        let (me, placement) = (self.me, placement.filter(|placement| placement.is_open));
        self.epoch = placement.map_or(self.epoch, |it| it.epoch);
        self.is_switching = placement.is_some_and(|it| !it.is_settled);
        // Forget the writes whose holder has left the placement. Either that replica has passed them on to the others,
        // or they are lost. In both cases no batch should wait for them.
        self.recent_writes
            .retain(|write| placement.is_some_and(|it| it.role(write.holder).is_some()));
        self.majority = placement.map_or(0, |it| it.serving().count()) / 2 + 1;
        let serving = placement.into_iter().flat_map(Placement::serving);
        let mut replicas: Vec<_> = serving.filter(|node| *node == me || is_linked(*node)).collect();
        // The node's own replica goes first.
        replicas.sort_by_key(|node| *node != me);
        if replicas != self.replicas || placement.is_some() != self.is_open {
            (self.replicas, self.replicas_changed_at, self.is_open) =
                (replicas, now, placement.is_some());
            self.pinned_replica = None;
            self.paused_until.clear();
        }
        self.tick(now, out);
    }

    /// Updates the route's view of the node's own replica.
    pub(super) fn update_own_replica(&mut self, now: Time, own_replica: Option<OwnReplica>) {
        if let Some(OwnReplica { epoch: Some(epoch), resumed_late_dots }) = &own_replica {
            resumed_late_dots.iter().for_each(|dot| self.record_write(now, self.me, *epoch, *dot));
        }
        self.own_replica = own_replica;
    }

    /// Sends new calls as one batch, or refuses them if too many bytes are in flight.
    pub(crate) fn submit(&mut self, now: Time, calls: Calls<T>, out: &mut RouteOutput<T>) {
        if self.pending_bytes > PENDING_BYTES_MAX {
            let refused = calls
                .requesters
                .into_iter()
                .flatten()
                .map(|it| (it, Outcome::failed(Refusal::Busy)));
            return out.outcomes.extend(refused);
        }
        self.add_pending(
            now,
            PendingBatch { term: self.term, ..PendingBatch::new(now, calls) },
            out,
        );
    }

    /// From now on, gives tickets to strong writes that go to other nodes, so that they can be retried if their replica
    /// is lost. Batches then also carry a term.
    pub(crate) fn enable_tickets(&mut self, incarnation: u64) {
        self.term.get_or_insert_default();
        self.incarnation = Some(incarnation);
    }

    /// Counts a batch as in flight, and sends it.
    fn add_pending(&mut self, now: Time, pending: PendingBatch<T>, out: &mut RouteOutput<T>) {
        self.pending_bytes += pending.bytes;
        self.send_batch(now, pending, out);
    }

    /// Gives a ticket to each call but the independent reads, if the shard is in strong mode and has another replica at
    /// which to retry.
    ///
    /// This happens when the batch is first sent to another node, and not when it is submitted. A ticket is valid in
    /// only one epoch, and at submission this node's placement table may still have shown an older one.
    fn issue_tickets(&mut self, pending: &mut PendingBatch<T>) {
        let can_retry_elsewhere = self.epoch.is_strong() && self.replicas.len() > 1;
        let Some(incarnation) = self.incarnation.filter(|_| can_retry_elsewhere) else { return };
        let mut unanswered_tickets =
            Vec::from_iter(self.pending_batches.values().filter_map(|it| it.first_ticket));
        unanswered_tickets.sort_unstable_by_key(|it| it.number);
        // A ticket names its sender. The node's own replica numbers its tickets separately, under the sender id
        // `Ticket::sender_of`. The route needs a different sender id, and uses the bitwise NOT of the replica's.
        let sender = (self.epoch, !Ticket::sender_of(self.me), incarnation);
        let mut next_ticket = self.ticket_issuer.issue(
            sender,
            pending.bytes > LARGE_BYTES,
            &mut unanswered_tickets.into_iter(),
        );
        let calls = Arc::make_mut(&mut pending.calls);
        for call in calls.iter_mut().filter(|it| !is_independent_read(it)) {
            call.ticket = Some(Box::new(next_ticket()));
        }
        pending.first_ticket = first_ticket(calls);
    }

    /// Handles a replica's replies to a batch. If the replica has refused the whole batch and another might do better,
    /// tries that other replica. Otherwise delivers the outcomes, and sends the returned calls again.
    pub(crate) fn on_replies(
        &mut self,
        now: Time,
        from: NodeId,
        batch_id: u64,
        replies: Vec<(u32, Relayed)>,
        out: &mut RouteOutput<T>,
    ) {
        let Some(mut pending) = self.take_pending(from, batch_id) else { return };
        let answers_whole_batch = replies.len() == pending.calls.len()
            && (pending.unanswered_count, pending.returned_count) == (replies.len(), 0);
        let are_all_refused_as =
            |refusal| replies.iter().all(|(_, it)| *it == Relayed::Refused(refusal));
        // Whether the writes' outcome is still unknown after these replies, and every call is safe to repeat elsewhere.
        let stays_in_doubt = (pending.is_in_doubt || are_all_refused_as(Refusal::Unknown))
            && replies.iter().all(|(_, it)| {
                !it.is_executed() && !matches!(it, Relayed::TicketExpired | Relayed::Void(_))
            })
            && pending.calls.iter().all(is_repeatable);
        if answers_whole_batch && (are_all_refused_as(Refusal::NoQuorum) || stays_in_doubt) {
            // Another replica may do better: it may have a quorum or a vote, or still have the outcome that this one
            // has lost in a restart.
            pending.is_in_doubt |= stays_in_doubt;
            pending.refused_by.push(from);
            let has_untried = self.replicas.iter().any(|it| !pending.refused_by.contains(it));
            if has_untried && self.search_failure(now, &pending).is_none() {
                self.paused_until.insert(from, now + DECLINE_PAUSE);
                if let Some(pending) = self.end_attempt(now, from, batch_id, pending, out) {
                    self.send_batch(now, pending, out);
                }
                return;
            }
        }
        // The replica has accepted the batch, which proves that it has the recent writes that the batch listed.
        for write in
            self.recent_writes.iter_mut().filter(|write| pending.required_dots.contains(&write.dot))
        {
            write.holder = from;
        }
        self.record_reply(now, from, &pending, &replies);
        out.outcomes.reserve(replies.len());
        // If the only replica that has the batch answers all of it in this message, its reads cannot be out of order.
        let is_sole_reply = answers_whole_batch && pending.hedge.second_replica.is_none();
        for (index, reply) in replies {
            // A voided call counts as returned, and is sent again under the term that the reply carries.
            if let Relayed::Void(term) = reply
                && pending.requesters.get(index as usize).is_some_and(Option::is_some)
            {
                self.term = self.term.max(Some(term));
                pending.returned_count += usize::from(pending.voided_calls.insert(index));
            }
            if pending.voided_calls.contains(&index) {
                continue;
            }
            let reply =
                if is_sole_reply { reply } else { pending.enforce_read_order(from, index, reply) };
            if let Some((requester, reply)) = pending.resolve_call(from, index, reply) {
                if reply == Relayed::Refused(Refusal::Unknown) {
                    self.end_term(pending.term);
                }
                out.outcomes.push((requester, self.record_outcome(now, from, reply)));
            }
        }
        match pending.unanswered_count {
            0 => self.pending_bytes -= pending.bytes,
            unanswered if unanswered == pending.returned_count => {
                self.resend_returned(now, pending, out)
            }
            _ => drop(self.pending_batches.insert(batch_id, pending)),
        }
    }

    /// Converts a final reply to its outcome. If the call has written, records that `from` has that write.
    fn record_outcome(&mut self, now: Time, from: NodeId, reply: Relayed) -> Outcome {
        let outcome = reply.into_outcome(self.shard);
        if let Some((stamp, dot)) = outcome.last_write() {
            self.record_write(now, from, stamp.epoch, dot);
        }
        outcome
    }

    /// Resends the returned calls without their old tickets. All other calls of the batch must have been answered.
    fn resend_returned(
        &mut self,
        now: Time,
        mut pending: PendingBatch<T>,
        out: &mut RouteOutput<T>,
    ) {
        Arc::make_mut(&mut pending.calls).iter_mut().for_each(|call| call.ticket = None);
        if !pending.voided_calls.is_empty() {
            // The old term has ended, so the log can no longer apply any earlier attempt. The calls are no longer in
            // doubt, and get the current term and new tickets.
            (pending.term, pending.was_forwarded, pending.is_in_doubt) = (self.term, false, false);
        }
        self.resend_or_fail(now, pending, |_| true, Refusal::Busy.into(), out);
    }

    /// Tries another replica for a batch that was not executed.
    pub(crate) fn on_declined(
        &mut self,
        now: Time,
        from: NodeId,
        batch_id: u64,
        decline: Decline,
        out: &mut RouteOutput<T>,
    ) {
        let Some(pending) = self.take_pending(from, batch_id) else { return };
        let Some(mut pending) = self.end_attempt(now, from, batch_id, pending, out) else { return };
        pending.awaits_catch_up |= matches!(decline, Decline::Behind | Decline::Loading);
        match decline {
            Decline::Behind => {
                // The replica lacks recent writes. Send requests to one that has them instead.
                let mut holders = self.recent_writes.iter().rev().map(|write| write.holder);
                self.pinned_replica =
                    holders.find(|node| *node != from && self.replicas.contains(node));
            }
            Decline::Unwritable(reason) => {
                self.unwritable_at.insert(from, now);
                self.pinned_replica.take_if(|pinned_replica| *pinned_replica == from);
                pending.refused_by.push(from);
                let needs_space =
                    pending.calls.iter().any(|it| Task::needs_disk_space(&it.operation));
                // `unwritable_at` also lists a replica that is only short of space, and so still accepts deletes. A
                // batch that needs no space therefore ignores `unwritable_at`, and gives up only once every replica has
                // refused this very batch.
                let has_no_replica_left = if needs_space {
                    self.writable_replicas().next().is_none()
                } else {
                    self.replicas.iter().all(|it| pending.refused_by.contains(it))
                };
                if has_no_replica_left {
                    if !needs_space {
                        let may_repeat = !pending.is_in_doubt;
                        let calls = Arc::make_mut(&mut pending.calls);
                        calls.iter_mut().for_each(|call| mark_urgent_once(call, may_repeat));
                    }
                    // Normally only the writes that need space fail, and the other calls, such as deletes, are sent
                    // again. But all writes fail in two cases: no call needs space, so it was the deletes that were
                    // refused; or the batch is in doubt, so a delete could overtake an earlier write. Then only the
                    // reads and the urgent deletes are sent again.
                    let should_resend: fn(&Call) -> bool = if needs_space && !pending.is_in_doubt {
                        |call| !Task::needs_disk_space(&call.operation)
                    } else {
                        |call| call.kind != CallKind::Write
                    };
                    let failure = Failure::Unwritable(reason);
                    return self.resend_or_fail(now, pending, should_resend, failure, out);
                }
            }
            Decline::Moved | Decline::Loading => {}
        }
        self.paused_until.insert(from, now + DECLINE_PAUSE);
        self.send_batch(now, pending, out);
    }

    /// Retries or fails the calls at a replica whose link has closed. Call [`Self::update`] first.
    pub(crate) fn on_link_down(&mut self, now: Time, peer: NodeId, out: &mut RouteOutput<T>) {
        // Writes that the peer had not replicated may never arrive, so stop waiting for them.
        self.recent_writes.retain(|write| write.holder != peer);
        let is_at_peer = |_: &u64, it: &mut PendingBatch<T>| it.is_at(peer);
        let lost: Vec<_> = self.pending_batches.extract_if(.., is_at_peer).collect();
        for (batch_id, mut pending) in lost {
            pending.is_in_doubt = true;
            let Some(pending) = self.end_attempt(now, peer, batch_id, pending, out) else {
                continue;
            };
            self.resend_or_fail(now, pending, is_repeatable, Refusal::Unknown.into(), out);
        }
    }

    /// Retries, hedges and times out pending batches.
    pub(crate) fn tick(&mut self, now: Time, out: &mut RouteOutput<T>) {
        self.recent_writes.retain(|write| now.since(write.recorded_at) < RECENT_WRITE_TIME);
        self.pinned_replica.take_if(|_| self.recent_writes.is_empty());
        self.unwritable_at.retain(|_, at| now.since(*at) < AVOID_UNWRITABLE_TIME);
        let round_trips = self
            .replicas
            .iter()
            .filter_map(|node| Some((self.transfers.round_trip(*node)?, *node)));
        let shortest =
            round_trips.clone().min().map(|(round_trip, _)| round_trip).unwrap_or_default();
        let far_replicas =
            round_trips.filter(|(round_trip, _)| is_clearly_longer(*round_trip, shortest));
        self.far_replicas = far_replicas.map(|(_, node)| node).collect();
        self.record_progress(now);
        self.fail_overdue_writes(now, out);
        // A batch needs attention if it has no replica yet, or if its replica's answer is overdue.
        let is_due = |(_, pending): &(&u64, &PendingBatch<T>)| {
            pending.target.is_none_or(|(_, sent_at)| {
                self.transfers.is_overdue(sent_at + REPLY_TIMEOUT, pending.progress_at, now)
            })
        };
        // Take only one batch out of `self.pending_batches` at a time, because sending it may issue tickets. Each new
        // ticket names the oldest ticket in `self.pending_batches`, and the log rejects all older ones from then on. If
        // other batches were taken out as well, the log could reject their tickets.
        for id in Vec::from_iter(self.pending_batches.iter().filter(is_due).map(|(id, _)| *id)) {
            let Some(pending) = self.pending_batches.remove(&id) else { continue };
            match pending.target {
                Some(_) => self.fail(now, pending, Refusal::Unknown.into(), out),
                None => self.send_batch(now, pending, out),
            }
        }
        self.hedge(now, out);
    }

    /// Fails the writes that have been in doubt for too long with `UNKNOWN`, and repeats the independent reads of their
    /// batches. Writes that went only to the node's own replica are left to that replica's timeouts.
    fn fail_overdue_writes(&mut self, now: Time, out: &mut RouteOutput<T>) {
        let is_overdue = |(_, pending): &(&u64, &PendingBatch<T>)| {
            let Some(deadline) = doubt::deadline(pending.received_at, pending.maybe_executed_since)
                .filter(|at| *at <= now)
            else {
                return false;
            };
            // The node's own replica has no link, and so a round trip of zero.
            let round_trip = |node: NodeId| self.transfers.round_trip(node).unwrap_or_default();
            let needed_round_trip = match pending.target {
                Some((to, _)) if !self.epoch.is_strong() => round_trip(to),
                _ => {
                    let round_trips = self.replicas.iter().copied().map(round_trip);
                    slack::round_trip_to_nearest(self.majority, round_trips)
                }
            };
            let slow_link_allowance = ROUND_TRIPS_MAX * slack::of(needed_round_trip);
            let mut unanswered_calls = pending
                .calls
                .iter()
                .zip(&pending.requesters)
                .filter(|(_, requester)| requester.is_some());
            (pending.is_in_doubt || pending.target.is_some_and(|(to, _)| to != self.me))
                && unanswered_calls.any(|(call, _)| call.kind.is_write())
                && self.transfers.is_overdue(
                    deadline + slow_link_allowance,
                    pending.progress_at,
                    now,
                )
        };
        for id in Vec::from_iter(self.pending_batches.iter().filter(is_overdue).map(|(id, _)| *id))
        {
            let Some(pending) = self.pending_batches.remove(&id) else { continue };
            self.resend_or_fail(now, pending, is_independent_read, Refusal::Unknown.into(), out);
        }
    }

    /// Updates `progress_at` of the batches that have waited for half of `SEARCH_TIMEOUT`. A batch may wait for its
    /// execution at a peer, or for data that a replica needs before it accepts the batch. While that work progresses,
    /// `ShardTransfers::is_overdue` extends the batch's timeouts.
    fn record_progress(&mut self, now: Time) {
        let may_have_late_writes = self.may_have_late_writes();
        let old_batches = self
            .pending_batches
            .iter_mut()
            .filter(|(_, it)| now.since(it.received_at) >= SEARCH_TIMEOUT / 2);
        for (id, pending) in old_batches {
            pending.progress_at = pending.progress_at.max(match pending.target {
                // During a mode switch the replica delays the batch, and refuses it by itself after `HELD_TIMEOUT`.
                // Until then, the wait counts as progress.
                Some((_, at)) if self.is_switching && now < at + HELD_TIMEOUT => Some(now),
                // The batch is at a peer, or at two if it was hedged. They report the batches that they still work on.
                Some((to, _)) if to != self.me => {
                    let second =
                        pending.hedge.second_replica.map(|it| self.transfers.pending_at(it, *id));
                    self.transfers.pending_at(to, *id).max(second.flatten())
                }
                // In strong mode the node's own replica ends every wait by its own deadlines.
                Some(_) if self.epoch.is_strong() && self.own_replica.is_some() => Some(now),
                // The batch waits for a replica and not for data, so no transfer extends its timeouts.
                None if !pending.awaits_catch_up && !may_have_late_writes => None,
                // The batch waits for a replica to catch up, or is at the node's own replica.
                // Any transfer of the shard counts.
                _ => self.transfers.progressed_at(),
            });
        }
    }

    /// Returns the best usable replica that has not refused this batch.
    fn untried_replica(&self, now: Time, pending: &PendingBatch<T>) -> Option<NodeId> {
        self.usable_replicas(now).find(|node| !pending.refused_by.contains(node))
    }

    fn writable_replicas(&self) -> impl Iterator<Item = &NodeId> {
        self.replicas.iter().filter(|node| !self.unwritable_at.contains_key(node))
    }

    /// Resends the unanswered calls that `should_resend` selects, as a new batch. The other calls fail with `failure`,
    /// or with `UNKNOWN` if they have a ticket and are in doubt.
    fn resend_or_fail(
        &mut self,
        now: Time,
        pending: PendingBatch<T>,
        should_resend: fn(&Call) -> bool,
        failure: Failure,
        out: &mut RouteOutput<T>,
    ) {
        self.pending_bytes -= pending.bytes;
        let (mut resent, first_new_outcome) = (Calls::default(), out.outcomes.len());
        for ((index, call), requester) in (0..).zip(pending.calls.iter()).zip(pending.requesters) {
            match requester {
                // A later read of the same client is already answered. A retry of this earlier read could see a newer
                // state than the later one did, so fail it.
                Some(requester)
                    if pending
                        .read_progress_by_run
                        .get(&call.run)
                        .is_some_and(|(_, last_answered)| *last_answered > index) =>
                {
                    out.outcomes.push((requester, Outcome::failed(Refusal::NoQuorum)))
                }
                Some(requester) if should_resend(call) => {
                    resent.bytes += call.estimated_bytes();
                    resent.calls.push(call.clone());
                    resent.requesters.push(Some(requester));
                }
                Some(requester) if pending.is_in_doubt && call.ticket.is_some() => {
                    out.outcomes.push((requester, Outcome::failed(Refusal::Unknown)))
                }
                requester => {
                    out.outcomes.extend(requester.map(|it| (it, Outcome::failed(failure.clone()))))
                }
            }
        }
        if out.outcomes[first_new_outcome..].iter().any(|(_, it)| it.may_have_written()) {
            self.end_term(pending.term);
        }
        if !resent.calls.is_empty() {
            let PendingBatch {
                received_at,
                maybe_executed_since,
                was_forwarded,
                is_in_doubt,
                term,
                ..
            } = pending;
            let fresh = PendingBatch::new(now, resent);
            self.add_pending(
                now,
                PendingBatch {
                    received_at,
                    maybe_executed_since,
                    was_forwarded,
                    is_in_doubt,
                    term,
                    ..fresh
                },
                out,
            );
        }
    }

    /// Raises this node's term above `failed_term`, the term of a call that has failed with `UNKNOWN`. The next batch
    /// carries the new term to the log, which then skips writes of the old one.
    fn end_term(&mut self, failed_term: Option<Term>) {
        if let Some((term, failed_term)) = self.term.as_mut().zip(failed_term) {
            term.give_up(failed_term);
        }
    }

    /// Removes and returns a pending batch, unless `from` is not one of the replicas that have it.
    fn take_pending(&mut self, from: NodeId, batch_id: u64) -> Option<PendingBatch<T>> {
        self.pending_batches.get(&batch_id).filter(|it| it.is_at(from))?;
        self.pending_batches.remove(&batch_id)
    }

    /// Sends a batch to the best replica under a new id. Without a usable replica, the batch waits for the next tick.
    /// It fails once the search has timed out.
    fn send_batch(&mut self, now: Time, mut pending: PendingBatch<T>, out: &mut RouteOutput<T>) {
        if let Some(failure) = self.search_failure(now, &pending) {
            return self.fail(now, pending, failure, out);
        }
        self.last_batch_id += 1;
        pending.target =
            self.untried_replica(now, &pending).or_else(|| self.target(now)).map(|to| (to, now));
        if let Some((to, _)) = pending.target {
            if to != self.me && !std::mem::replace(&mut pending.was_forwarded, true) {
                self.issue_tickets(&mut pending);
            }
            if !pending.is_in_doubt {
                pending.maybe_executed_since = now;
            }
            let batch = self.build_batch(now, self.last_batch_id, to, &pending);
            pending.required_dots.clone_from(&batch.after);
            out.messages.push(Outgoing { to, message: Message::Batch(batch) });
        }
        self.pending_batches.insert(self.last_batch_id, pending);
    }

    /// Builds the message for `to`. Its field `after` lists the recent writes that `to` is not known to have.
    fn build_batch(&self, now: Time, id: u64, to: NodeId, pending: &PendingBatch<T>) -> Batch {
        let writes_elsewhere = self.recent_writes.iter().filter(|write| write.holder != to);
        let epoch = writes_elsewhere.clone().map(|write| write.epoch).max().unwrap_or_default();
        // A batch that has waited at this node tells the replica how long, plus one round trip.
        let reports_age = pending.term.is_some() && now > pending.received_at;
        Batch {
            id,
            after: writes_elsewhere.map(|write| write.dot).collect(),
            epoch,
            calls: Arc::clone(&pending.calls),
            term: pending.term,
            age: reports_age.then(|| {
                now.since(pending.received_at) + self.transfers.round_trip(to).unwrap_or_default()
            }),
        }
    }

    /// Returns the failure to report if the search for a replica has timed out.
    fn search_failure(&self, now: Time, pending: &PendingBatch<T>) -> Option<Failure> {
        if self.is_open
            && self.replicas.is_empty()
            && now.since(self.replicas_changed_at) >= OUTAGE_TIMEOUT
        {
            return Some(Failure::ShardDown(self.shard));
        }
        let failure =
            if self.is_open { Failure::ShardBusy(self.shard) } else { Failure::NotFormed };
        self.transfers
            .is_overdue(pending.search_began_at + SEARCH_TIMEOUT, pending.progress_at, now)
            .then_some(failure)
    }

    fn fail(
        &mut self,
        now: Time,
        pending: PendingBatch<T>,
        failure: Failure,
        out: &mut RouteOutput<T>,
    ) {
        self.resend_or_fail(now, pending, |_| false, failure, out);
    }

    /// Remembers that `holder` has this write, unless a later write of the same origin is remembered. If the list is
    /// full, drops its first entry.
    fn record_write(&mut self, now: Time, holder: NodeId, epoch: Epoch, dot: Dot) {
        let new = RecentWrite { dot, epoch, holder, recorded_at: now };
        match self.recent_writes.iter_mut().find(|write| write.dot.origin == dot.origin) {
            Some(write) if write.dot.seq > dot.seq => {}
            Some(write) => *write = new,
            None => {
                self.recent_writes
                    .drain(..self.recent_writes.len().saturating_sub(RECENT_WRITES_MAX - 1));
                self.recent_writes.push(new);
            }
        }
    }
}

fn first_ticket(calls: &[Call]) -> Option<Ticket> {
    calls.iter().find_map(|it| it.ticket.as_deref().copied())
}

/// Handles a call that every replica has declined: a delete of keys becomes urgent, and one that was urgent already
/// becomes an ordinary write, which fails.
fn mark_urgent_once(call: &mut Call, may_repeat: bool) {
    let deletes_keys = || Task::decode(&call.operation).is_ok_and(|task| task.deletes_keys());
    call.kind = match call.kind {
        CallKind::Write if may_repeat && deletes_keys() => CallKind::UrgentDelete,
        CallKind::UrgentDelete => CallKind::Write,
        kind => kind,
    };
}

/// Whether a call may be sent again although it may have been executed.
fn is_repeatable(call: &Call) -> bool {
    is_independent_read(call) || call.ticket.is_some()
}

/// Whether a call is a read that need not keep its order among writes.
fn is_independent_read(call: &Call) -> bool {
    matches!(call.kind, CallKind::Read | CallKind::StaleRead)
}

#[cfg(test)]
mod tests;
