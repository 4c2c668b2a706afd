//! The requests that a member has forwarded, until they are answered or given up.
//!
//! If a voter stays silent, its requests go to the next one as well. Each such copy is an *attempt*. Reads can be
//! repeated, and a write carries a [`Ticket`], so the log applies it once. The first result counts. A write is refused
//! only if every voter that was asked has refused it, because any other may still commit it.
//!
//! A *run* is the requests that one client has submitted together, and its reads must not see the data go back in time.
//! But long replies travel in several messages, so two voters could each answer some reads of one run, from different
//! states. So once one read of a run has a reply, the other voters that were asked so far no longer count for that run.
//! The reads after the answered one may still go to a further voter, whose state is then at least as new.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::{SmallVec, smallvec};

use super::queue::size;
use super::{REQUEST_TIMEOUT, ROUND_TRIPS_MAX, RequestContext, Requester, may_write};
use crate::protocol::model::hedge_delay::{HEDGE_DELAY_MIN, HedgeDelay};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::level::{LEVEL_24, LEVEL_29};
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::transfer::LARGE_BYTES;
use crate::protocol::wire::compat::Relayed;
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::outcome::Refusal;
use crate::protocol::wire::ticket::{Issuer, Ticket};

/// This member's forwarded requests that have no outcome yet.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    /// The requests, by the number under which they were sent.
    requests: BTreeMap<u64, Forwarded>,
    bytes: usize,
    last_number: u64,
    tickets: Issuer,
    /// The *target*, which is the voter that was asked last, and since when it has been silent.
    target: Option<(NodeId, Time)>,
    /// How long replies have recently taken, which sets when the target counts as silent.
    reply_time: HedgeDelay,
}

/// One forwarded request.
#[derive(Debug)]
pub(super) struct Forwarded {
    pub(super) requester: Requester,
    call: Call,
    /// Whether the request came from the router of a partitioned cluster, which then retries it in a new term.
    pub(super) is_routed: bool,
    is_write: bool,
    /// The number of the first request in its message. Requests keep their order only within one message.
    pub(super) message_id: u64,
    /// Whether its message is large.
    is_large: bool,
    /// Whether a later read of its run has been answered. This read is then not repeated, because it could see a newer
    /// state than that later one.
    is_overtaken: bool,
    pub(super) sent_at: Time,
    /// The voters that got this request, and the state of each attempt.
    attempts: SmallVec<[(NodeId, Attempt); 1]>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Attempt {
    /// The voter's reply is awaited.
    Open,
    /// The voter has not applied the request and never will, or its reply no longer counts.
    Refused,
    /// The link has ended, or the voter does not know the outcome.
    Lost,
}

impl Forwarded {
    pub(super) fn author(&self) -> Option<Author> {
        self.call.author
    }

    /// Whether the request is a write that some voter may have applied, or may still apply.
    pub(super) fn may_have_written(&self) -> bool {
        self.is_write && (self.has_attempt(Attempt::Open) || self.has_attempt(Attempt::Lost))
    }

    /// When a voter was last known to be working on this request, which has `number`.
    fn pending_at(&self, cx: &RequestContext<'_>, number: u64) -> Option<Time> {
        let times =
            self.attempts.iter().map(|(voter, _)| cx.state.transfers().pending_at(*voter, number));
        times.max().flatten()
    }

    /// Whether `deadline` has passed, including any extension because a voter is still working on the request.
    fn is_overdue(&self, cx: &RequestContext<'_>, number: u64, deadline: Time) -> bool {
        deadline <= cx.now
            && cx.state.transfers().is_overdue(deadline, self.pending_at(cx, number), cx.now)
    }

    fn has_attempt(&self, attempt: Attempt) -> bool {
        self.attempts.iter().any(|(_, state)| *state == attempt)
    }

    /// Whether this is a read that follows no write. A voter answers such a read by a quorum query, not through the
    /// log.
    fn is_query(&self) -> bool {
        !self.is_write && !self.call.in_order
    }

    /// If this is a query, stops waiting for the replies of all voters but `voter`. Returns whether any was awaited.
    fn await_only(&mut self, voter: NodeId) -> bool {
        if !self.is_query() {
            return false;
        }
        let mut was_awaited = false;
        for (asked, attempt) in &mut self.attempts {
            if *asked != voter && *attempt == Attempt::Open {
                *attempt = Attempt::Refused;
                was_awaited = true;
            }
        }
        was_awaited
    }

    /// Whether the request is safe to repeat and `voter` has not had it. Late writes have no ticket, and are retried by
    /// their own code.
    fn can_repeat_at(&self, voter: NodeId) -> bool {
        (self.call.ticket.is_some() || self.is_query() && !self.is_overtaken)
            && self.attempts.iter().all(|(asked, _)| *asked != voter)
    }

    /// Like `can_repeat_at`, but false for a large request that is still being transferred.
    fn can_repeat_now_at(&self, cx: &RequestContext<'_>, voter: NodeId) -> bool {
        let is_in_transit = || {
            self.is_large
                && self.has_attempt(Attempt::Open)
                && cx.state.transfers().is_likely_in_transit(self.sent_at, cx.now)
        };
        self.can_repeat_at(voter) && !is_in_transit()
    }

    /// Ends the open attempt at `voter` in the state `end`. Returns false if no reply of this voter is awaited.
    fn end_attempt(&mut self, voter: NodeId, end: Attempt) -> bool {
        let open = self.attempts.iter_mut().find(|attempt| **attempt == (voter, Attempt::Open));
        let Some((_, state)) = open else { return false };
        *state = end;
        true
    }
}

impl InFlight {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// The number of requests, and their bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.requests.len(), self.bytes)
    }

    /// The voter that is working on requests now.
    pub(super) fn target(&self) -> Option<NodeId> {
        self.target.filter(|_| !self.is_empty()).map(|(voter, _)| voter)
    }

    /// The number of the next message, which is that of its first request.
    pub(super) fn next_number(&mut self, state: &mut Replicated) -> u64 {
        if self.last_number == 0 {
            // Start at a random number, so that a late reply from before a restart matches no request.
            self.last_number = state.rng().u64(1..1 << 62);
        }
        self.last_number + 1
    }

    /// Whether any request of this message is unanswered.
    pub(super) fn has_message(&self, message_id: u64) -> bool {
        self.requests.range(message_id..).next().is_some_and(|(_, it)| it.message_id == message_id)
    }

    /// Restarts the wait for the target.
    pub(super) fn reset_silence(&mut self, now: Time) {
        self.target.iter_mut().for_each(|(_, since)| *since = now);
    }

    /// Registers requests as sent to `voter`, and returns the numbered calls for one message. It gives them tickets as
    /// needed. Calls without a router's author get `author`, which is this node with its current term.
    pub(super) fn send(
        &mut self,
        state: &mut Replicated,
        now: Time,
        voter: NodeId,
        author: Option<Author>,
        requests: Vec<(Requester, Call)>,
    ) -> Vec<(u64, Call)> {
        let message_id = self.next_number(state);
        let is_large = requests.iter().map(size).sum::<usize>() > LARGE_BYTES;
        if self.target() != Some(voter) {
            self.target = Some((voter, now));
        }
        let config = state.config();
        let sender = (state.epoch(), Ticket::sender_of(config.node), config.incarnation);
        let mut next_ticket = self.tickets.issue(
            sender,
            is_large,
            &mut self.requests.values().filter_map(|it| it.call.ticket),
        );
        // Tickets exist from wire level 24.
        let has_tickets = state.level().get() >= LEVEL_24 && state.epoch().is_strong();
        let numbered = (message_id..).zip(requests).map(|(number, (requester, mut call))| {
            let is_write = may_write(&call);
            // A read that follows a write needs a ticket too. Otherwise a second copy could run after a later write of
            // the same client.
            let needs_ticket =
                has_tickets && (is_write || call.in_order) && !matches!(requester, Requester::Late);
            call.ticket = needs_ticket.then(&mut next_ticket);
            let is_routed = call.author.is_some();
            // Late writes get no author, because they must apply even after this node's term has ended.
            call.author = call.author.or(author.filter(|_| !matches!(requester, Requester::Late)));
            self.last_number = number;
            self.bytes += call.operation.len();
            let (sent_at, attempts) = (now, smallvec![(voter, Attempt::Open)]);
            self.requests.insert(
                number,
                Forwarded {
                    requester,
                    call: call.clone(),
                    is_routed,
                    is_write,
                    message_id,
                    is_large,
                    is_overtaken: false,
                    sent_at,
                    attempts,
                },
            );
            (number, call)
        });
        numbered.collect()
    }

    /// When the target counts as silent.
    pub(super) fn silent_at(&self, cx: &RequestContext<'_>) -> Option<Time> {
        let (voter, since) = self.target.filter(|_| !self.is_empty())?;
        let round_trip = cx.peers.live(voter).map(|link| link.round_trip).unwrap_or_default();
        Some(since + self.reply_time.limit(round_trip + cx.state.transfers().queue_delay(cx.now)))
    }

    /// Whether any request is *stranded*: it has no voter left that could reply.
    pub(super) fn has_stranded(&self) -> bool {
        self.requests.values().any(|it| !it.has_attempt(Attempt::Open))
    }

    /// Picks the first of `voters` at which some request can be repeated, and makes it the target. Returns that voter,
    /// and the calls for it, grouped into messages.
    pub(super) fn resend(
        &mut self,
        cx: &RequestContext<'_>,
        voters: &[NodeId],
    ) -> Option<(NodeId, impl Iterator<Item = Vec<(u64, Call)>> + use<>)> {
        self.reset_silence(cx.now);
        let voter = self.requests.values().find_map(|request| {
            voters.iter().copied().find(|voter| request.can_repeat_now_at(cx, *voter))
        })?;
        self.target = Some((voter, cx.now));
        // All open requests of a message go together, or later ones would overtake.
        let due_requests =
            self.requests.values().filter(|request| request.can_repeat_now_at(cx, voter));
        let due_messages = BTreeSet::from_iter(due_requests.map(|request| request.message_id));
        let mut messages = BTreeMap::<_, Vec<_>>::new();
        let has_ages = cx.state.level().get() >= LEVEL_29;
        let round_trip = cx.peers.live(voter).map(|link| link.round_trip).unwrap_or_default();
        for (number, request) in self.requests.iter_mut().filter(|(_, request)| {
            due_messages.contains(&request.message_id) && request.can_repeat_at(voter)
        }) {
            request.attempts.push((voter, Attempt::Open));
            // The voter may answer from its reply cache, and must then check that a TTL which the first copy has set
            // did not start too early. So from wire level 29 it learns how old the request is when this copy arrives.
            let arrived_at =
                request.requester.arrived_at().filter(|_| has_ages && request.is_write);
            let age = arrived_at.map(|at| cx.now.since(at) + round_trip);
            let call = Call { age, ..request.call.clone() };
            messages.entry(request.message_id).or_default().push((*number, call));
        }
        Some((voter, messages.into_values()))
    }

    /// Handles the reply that `voter` has no quorum. If the request can go to another of `voters`, which may have one,
    /// and less than half of its timeout has passed, this ends the attempt and returns true.
    pub(super) fn redirect(
        &mut self,
        cx: &RequestContext<'_>,
        voter: NodeId,
        number: u64,
        voters: &[NodeId],
    ) -> bool {
        self.requests.get_mut(&number).is_some_and(|request| {
            !request.is_overdue(cx, number, request.sent_at + REQUEST_TIMEOUT / 2)
                && voters.iter().any(|other| request.can_repeat_at(*other))
                && request.end_attempt(voter, Attempt::Refused)
        })
    }

    /// Handles a voter's reply. If the request now waits for no other voter, removes and returns it.
    pub(super) fn receive(
        &mut self,
        now: Time,
        voter: NodeId,
        number: u64,
        reply: &Relayed,
    ) -> Option<Forwarded> {
        let request = self.requests.get_mut(&number)?;
        let end = if *reply == Relayed::Refused(Refusal::Unknown) {
            Attempt::Lost
        } else {
            Attempt::Refused
        };
        let was_open = request.end_attempt(voter, end);
        let may_apply = request.has_attempt(Attempt::Open)
            || request.is_write && request.has_attempt(Attempt::Lost);
        let is_settled = match reply {
            // A query's result counts only from a voter that is still awaited; see `pin_run`.
            Relayed::Executed { .. } if request.is_query() => was_open,
            // The log applies a write once, so its result counts from any voter that was asked.
            Relayed::Executed { .. } => request.attempts.iter().any(|(asked, _)| *asked == voter),
            // A voter removes the ticket from a returned call if no copy can use it any more, so the other attempts do
            // not matter.
            Relayed::Returned(call) if call.ticket != request.call.ticket => was_open,
            // A refusal is final only if no other voter may still apply the request.
            _ => was_open && !may_apply,
        };
        if !is_settled {
            return None;
        }
        if let Some((_, since)) = self.target.as_mut().filter(|(_, since)| *since < now) {
            // A reply from the first voter shows that it was merely slow, so the whole wait counts.
            let was_slow =
                matches!(request.attempts[..], [(first_voter, _), _, ..] if first_voter == voter);
            let waited = if was_slow { now.since(request.sent_at) } else { now.since(*since) };
            self.reply_time.observe(waited);
            *since = now;
        }
        self.bytes -= request.call.operation.len();
        let request = self.requests.remove(&number)?;
        if request.is_query() && matches!(reply, Relayed::Executed { .. }) {
            self.pin_run(voter, number, &request);
        }
        Some(request)
    }

    /// Pins the rest of a run to the voter that has answered its read `number`: only that voter's replies still count.
    /// Both loops stop at requests that an earlier reply has already pinned.
    fn pin_run(&mut self, voter: NodeId, number: u64, read: &Forwarded) {
        let is_of_run = |request: &Forwarded| {
            (request.message_id, request.call.run) == (read.message_id, read.call.run)
        };
        let earlier = self.requests.range_mut(..number).rev().map(|(_, request)| request);
        for request in earlier.take_while(|request| is_of_run(request) && !request.is_overtaken) {
            request.is_overtaken = true;
            request.await_only(voter);
        }
        let was_resent = read.attempts.len() > 1;
        let later = self.requests.range_mut(number..).map(|(_, request)| request);
        for request in later.take_while(|request| is_of_run(request) && was_resent) {
            if request.is_query() && !request.await_only(voter) {
                break;
            }
        }
    }

    /// Marks the attempts at `voter` as lost. A small request that this leaves in doubt may be resent to the voters
    /// that refused it, as they may have a quorum by now. It gets a new number, because a voter accepts each number
    /// only once.
    pub(super) fn on_voter_lost(&mut self, voter: NodeId) {
        let end_attempt_and_select = |_: &u64, request: &mut Forwarded| {
            request.end_attempt(voter, Attempt::Lost)
                && !request.is_large
                && !request.has_attempt(Attempt::Open)
                && request.has_attempt(Attempt::Refused)
        };
        // Requests that shared a message still share one, under the first of their new numbers.
        let mut new_messages = BTreeMap::new();
        for (_, mut request) in Vec::from_iter(self.requests.extract_if(.., end_attempt_and_select))
        {
            self.last_number += 1;
            request.message_id =
                *new_messages.entry(request.message_id).or_insert(self.last_number);
            // Forget the refusals, so that those voters can be asked again.
            request.attempts.retain(|(_, attempt)| *attempt == Attempt::Lost);
            self.requests.insert(self.last_number, request);
        }
    }

    /// Whether the oldest request has waited [`HEDGE_DELAY_MIN`] at an earlier voter, and could go to the target.
    /// `silent_at` would miss that, because it watches only the target.
    pub(super) fn is_oldest_stalled_elsewhere(&self, cx: &RequestContext<'_>) -> bool {
        let oldest = self
            .requests
            .values()
            .next()
            .filter(|request| request.sent_at + HEDGE_DELAY_MIN <= cx.now);
        oldest
            .zip(self.target())
            .is_some_and(|(request, target)| request.can_repeat_now_at(cx, target))
    }

    /// When this member's late writes were last known to be on their way into the log.
    pub(super) fn late_pending_at(&self, cx: &RequestContext<'_>) -> Option<Time> {
        let is_late = |request: &Forwarded| matches!(request.requester, Requester::Late);
        let (number, late) = self.requests.iter().find(|(_, request)| is_late(request))?;
        late.pending_at(cx, *number)
    }

    /// Removes the stranded and overdue requests. `held_progress_at` is for `Requester::doubt_deadline`.
    pub(super) fn take_failed(
        &mut self,
        cx: &RequestContext<'_>,
        held_progress_at: Option<Time>,
    ) -> Vec<Forwarded> {
        // The extra time for slow links.
        let slack = cx.peers.slack.times(ROUND_TRIPS_MAX, cx.now);
        let failed = self.requests.extract_if(.., |number, request| {
            // A read behind a write gets the write's earlier deadline too, because their client waits for all replies
            // of its pipeline.
            let doubt_deadline = request
                .requester
                .doubt_deadline(request.sent_at, held_progress_at)
                .filter(|_| !request.is_query());
            let deadline = doubt_deadline.unwrap_or(request.sent_at + REQUEST_TIMEOUT) + slack;
            !request.has_attempt(Attempt::Open) || request.is_overdue(cx, *number, deadline)
        });
        failed
            .map(|(_, request)| request)
            .inspect(|request| self.bytes -= request.call.operation.len())
            .collect()
    }
}
