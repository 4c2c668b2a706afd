//! The requests that a member has forwarded, until they are answered or given up.
//!
//! If a voter stays silent, the member sends its requests to the next voter as well. Each copy of a request is an
//! *attempt*. Repeating is safe: a read changes nothing, and a write carries a [`Ticket`], by which the log applies it
//! only once. The client gets the first result. A write is refused only if every voter that was asked has refused it,
//! because any other may still commit it.
//!
//! The reads of a run (the requests that one client has submitted together) must not see the data go back in time. A
//! voter answers a run from one state, but long replies travel in several messages. Suppose that reads 1 and 2 went to
//! voters A and B. If the member took read 1 from A and read 2 from B, read 2 could show an older state. So once A has
//! answered one read of the run, the member ignores B's replies to the others (`pin_run_to_voter`). It may still send
//! the later reads to a third voter, because that voter is asked after A's reply and has a state at least as new.
//!
//! A *term* here is not Raft's. It is a number that each request gets from its client's node. When that node gives up a
//! write, its term ends and a higher one begins, so that the log can ignore the writes of the old term (`terms`).

use std::collections::{BTreeMap, BTreeSet};

use smallvec::{SmallVec, smallvec};

use super::queue::request_bytes;
use super::{REQUEST_TIMEOUT, ROUND_TRIPS_MAX, RequestContext, Requester, may_write};
use crate::protocol::model::hedge_delay::{HEDGE_DELAY_MIN, HedgeDelay};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::transfer::LARGE_BYTES;
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::outcome::Refusal;
use crate::protocol::wire::relayed::Relayed;
use crate::protocol::wire::ticket::{Issuer, Ticket};

/// This member's forwarded requests that have no outcome yet.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    /// The requests, by the number under which they were sent.
    requests: BTreeMap<u64, ForwardedRequest>,
    /// The total size of the requests' encoded operations.
    bytes: usize,
    last_number: u64,
    tickets: Issuer,
    /// The voter that was asked last, called the target, and since when it has been silent.
    target: Option<(NodeId, Time)>,
    /// How long replies have recently taken. It determines how long the target may be silent before the next voter is
    /// asked.
    hedge_delay: HedgeDelay,
}

/// One forwarded request.
#[derive(Debug)]
pub(super) struct ForwardedRequest {
    pub(super) requester: Requester,
    call: Call,
    /// Whether the request came from the router of a partitioned cluster. If the request's term ends, the router
    /// retries it, and this member does not.
    pub(super) is_routed: bool,
    is_write: bool,
    /// The number of the first request in its message. Requests keep their order only within one message.
    pub(super) message_id: u64,
    /// Whether its message exceeds `LARGE_BYTES`.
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
    /// The voter has replied, or its reply will be ignored. If the request is a write that is still in flight, this
    /// copy of it was not applied and never will be.
    Closed,
    /// The link has ended, or the voter does not know the outcome.
    Lost,
}

impl ForwardedRequest {
    /// The client's node, with the term in which it sent the request (see `terms`).
    pub(super) fn author(&self) -> Option<Author> {
        self.call.author
    }

    /// Whether the request is a write that some voter may have applied, or may still apply.
    pub(super) fn may_have_written(&self) -> bool {
        self.is_write && (self.has_attempt(Attempt::Open) || self.has_attempt(Attempt::Lost))
    }

    /// When a voter was last known to be working on this request, which was sent under `number`.
    fn last_progress_at(&self, cx: &RequestContext<'_>, number: u64) -> Option<Time> {
        let times =
            self.attempts.iter().map(|(voter, _)| cx.state.transfers().pending_at(*voter, number));
        times.max().flatten()
    }

    /// Whether `deadline` has passed, including any extension because a voter is still working on the request.
    fn is_overdue(&self, cx: &RequestContext<'_>, number: u64, deadline: Time) -> bool {
        deadline <= cx.now
            && cx.state.transfers().is_overdue(deadline, self.last_progress_at(cx, number), cx.now)
    }

    fn has_attempt(&self, attempt: Attempt) -> bool {
        self.attempts.iter().any(|(_, state)| *state == attempt)
    }

    /// Whether this is a read with no earlier write pending in its pipeline. A voter answers such a read by a quorum
    /// query, not through the log.
    fn is_quorum_read(&self) -> bool {
        !self.is_write && !self.call.in_order
    }

    /// If this is a quorum read, closes the open attempts at all voters but `voter`. Returns whether there were any.
    fn await_only(&mut self, voter: NodeId) -> bool {
        if !self.is_quorum_read() {
            return false;
        }
        let mut was_awaited = false;
        for (asked_voter, attempt) in &mut self.attempts {
            if *asked_voter != voter && *attempt == Attempt::Open {
                *attempt = Attempt::Closed;
                was_awaited = true;
            }
        }
        was_awaited
    }

    /// Whether the request is safe to repeat, and has not been sent to `voter` yet. A batch of late writes has no
    /// ticket and is never repeated here, because `LateWrites` retries it.
    fn can_repeat_at(&self, voter: NodeId) -> bool {
        (self.call.ticket.is_some() || self.is_quorum_read() && !self.is_overtaken)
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

    /// Changes the open attempt at `voter` to `end_state`. Returns false if no reply of this voter is awaited.
    fn end_attempt(&mut self, voter: NodeId, end_state: Attempt) -> bool {
        let open = self.attempts.iter_mut().find(|attempt| **attempt == (voter, Attempt::Open));
        let Some((_, state)) = open else { return false };
        *state = end_state;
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

    /// The voter that was asked last, or `None` if no request is in flight.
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

    /// Registers requests as sent to `voter`, gives them tickets as needed, and returns the numbered calls for one
    /// message.
    ///
    /// `author` is this node with its current term. A call from a router already names its client's node and term, and
    /// keeps those. The other calls get `author`.
    pub(super) fn send(
        &mut self,
        state: &mut Replicated,
        now: Time,
        voter: NodeId,
        author: Author,
        requests: Vec<(Requester, Call)>,
    ) -> Vec<(u64, Call)> {
        let message_id = self.next_number(state);
        let is_large = requests.iter().map(request_bytes).sum::<usize>() > LARGE_BYTES;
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
        let has_tickets = state.epoch().is_strong();
        let numbered = (message_id..).zip(requests).map(|(number, (requester, mut call))| {
            let is_write = may_write(&call);
            // A read that is pipelined behind a write needs a ticket too. Otherwise a second copy could run after a
            // later write of the same client.
            let needs_ticket =
                has_tickets && (is_write || call.in_order) && !matches!(requester, Requester::Late);
            call.ticket = needs_ticket.then(&mut next_ticket);
            let is_routed = call.author.is_some();
            // Late writes get no author, because they must apply even after this node's term has ended.
            call.author = call.author.or((!matches!(requester, Requester::Late)).then_some(author));
            self.last_number = number;
            self.bytes += call.operation.len();
            let (sent_at, attempts) = (now, smallvec![(voter, Attempt::Open)]);
            self.requests.insert(
                number,
                ForwardedRequest {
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

    /// The time from which the target counts as silent, unless a reply arrives before.
    pub(super) fn silence_deadline(&self, cx: &RequestContext<'_>) -> Option<Time> {
        let (voter, since) = self.target.filter(|_| !self.is_empty())?;
        let round_trip = cx.peers.live(voter).map(|link| link.round_trip).unwrap_or_default();
        Some(since + self.hedge_delay.limit(round_trip + cx.state.transfers().queue_delay(cx.now)))
    }

    /// Whether any request is stranded, which means that it has no open attempt and so awaits no reply.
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
        // If one request of a message is due, resend all of that message that can be repeated. Requests keep their
        // order only within one message.
        let due_requests =
            self.requests.values().filter(|request| request.can_repeat_now_at(cx, voter));
        let due_messages = BTreeSet::from_iter(due_requests.map(|request| request.message_id));
        let mut messages = BTreeMap::<_, Vec<_>>::new();
        let round_trip = cx.peers.live(voter).map(|link| link.round_trip).unwrap_or_default();
        for (number, request) in self.requests.iter_mut().filter(|(_, request)| {
            due_messages.contains(&request.message_id) && request.can_repeat_at(voter)
        }) {
            request.attempts.push((voter, Attempt::Open));
            // A resent write carries the age that it will have on arrival. From that age, the voter
            // can tell whether a TTL began to count before the request reached the client's node (`leases`).
            //
            // Suppose that voter A has applied `SET k v EX 10`, but counted the 10 s from too early a time, because its
            // machine was paused. The write is resent to voter B, which answers from its reply cache. Without the
            // check, the client would rely on a key that expires early.
            let arrived_at = request.requester.arrived_at().filter(|_| request.is_write);
            let age = arrived_at.map(|at| cx.now.since(at) + round_trip);
            let call = Call { age, ..request.call.clone() };
            messages.entry(request.message_id).or_default().push((*number, call));
        }
        Some((voter, messages.into_values()))
    }

    /// Handles the reply that `voter` has no quorum. Another of `voters` may have one. If the request can go to one of
    /// them, and less than half of its timeout has passed, this closes the attempt and returns true. A later `resend`
    /// then picks the request up.
    pub(super) fn close_for_retry_elsewhere(
        &mut self,
        cx: &RequestContext<'_>,
        voter: NodeId,
        number: u64,
        voters: &[NodeId],
    ) -> bool {
        self.requests.get_mut(&number).is_some_and(|request| {
            !request.is_overdue(cx, number, request.sent_at + REQUEST_TIMEOUT / 2)
                && voters.iter().any(|other| request.can_repeat_at(*other))
                && request.end_attempt(voter, Attempt::Closed)
        })
    }

    /// Handles a voter's reply. If it is the request's final outcome, removes and returns the request, even if other
    /// attempts are still open.
    pub(super) fn receive(
        &mut self,
        now: Time,
        voter: NodeId,
        number: u64,
        reply: &Relayed,
    ) -> Option<ForwardedRequest> {
        let request = self.requests.get_mut(&number)?;
        let end_state = if *reply == Relayed::Refused(Refusal::Unknown) {
            Attempt::Lost
        } else {
            Attempt::Closed
        };
        let was_open = request.end_attempt(voter, end_state);
        let may_still_execute = request.has_attempt(Attempt::Open)
            || request.is_write && request.has_attempt(Attempt::Lost);
        let is_final = match reply {
            // A quorum read's result counts only from a voter that is still awaited; see `pin_run_to_voter`.
            Relayed::Executed { .. } if request.is_quorum_read() => was_open,
            // The log applies a write once, so its result counts from any voter that was asked.
            Relayed::Executed { .. } => request.attempts.iter().any(|(asked, _)| *asked == voter),
            // The voter has handed the call back unexecuted, and without its ticket. It removes the ticket only if the
            // log can no longer apply any copy of the call, so the other attempts do not matter.
            Relayed::Returned(call) if call.ticket != request.call.ticket => was_open,
            // A refusal is final only if no other voter may still apply the request.
            _ => was_open && !may_still_execute,
        };
        if !is_final {
            return None;
        }
        if let Some((_, since)) = self.target.as_mut().filter(|(_, since)| *since < now) {
            // Record how long the reply took. If the request was resent and its first voter answers after all, that
            // voter was merely slow, so measure from the first send.
            let was_slow =
                matches!(request.attempts[..], [(first_voter, _), _, ..] if first_voter == voter);
            let waited = if was_slow { now.since(request.sent_at) } else { now.since(*since) };
            self.hedge_delay.observe(waited);
            *since = now;
        }
        self.bytes -= request.call.operation.len();
        let request = self.requests.remove(&number)?;
        if request.is_quorum_read() && matches!(reply, Relayed::Executed { .. }) {
            self.pin_run_to_voter(voter, number, &request);
        }
        Some(request)
    }

    /// Called when `voter` has answered the read `number`. Closes the other voters' attempts for the rest of that
    /// read's run, so that their replies are ignored.
    ///
    /// The first loop walks back through the run's earlier reads, and stops at one that is already overtaken. The
    /// second walks forward through the later reads, and stops at one that awaits no other voter. In both cases the
    /// reply to another read has already pinned that read and all beyond it.
    fn pin_run_to_voter(&mut self, voter: NodeId, number: u64, read: &ForwardedRequest) {
        let is_of_run = |request: &ForwardedRequest| {
            (request.message_id, request.call.run) == (read.message_id, read.call.run)
        };
        let earlier = self.requests.range_mut(..number).rev().map(|(_, request)| request);
        for request in earlier.take_while(|request| is_of_run(request) && !request.is_overtaken) {
            request.is_overtaken = true;
            request.await_only(voter);
        }
        // If this read was never resent, the later ones need no change. Had they been resent before the run's first
        // reply, this read would have been resent with them. So any other voter was asked after that reply, and has a
        // state at least as new.
        let was_resent = read.attempts.len() > 1;
        let later = self.requests.range_mut(number..).map(|(_, request)| request);
        for request in later.take_while(|request| is_of_run(request) && was_resent) {
            if request.is_quorum_read() && !request.await_only(voter) {
                break;
            }
        }
    }

    /// Marks the open attempts at `voter` as lost, after its link has ended.
    ///
    /// Suppose that voter A refused a request for lack of a quorum, and the request then went to B, which is now lost.
    /// A may have a quorum by now, so a small request without an open attempt may go to A again. It gets a new number
    /// for that, because A would drop the old one as a duplicate.
    pub(super) fn on_voter_lost(&mut self, voter: NodeId) {
        let end_attempt_and_check_resend = |_: &u64, request: &mut ForwardedRequest| {
            request.end_attempt(voter, Attempt::Lost)
                && !request.is_large
                && !request.has_attempt(Attempt::Open)
                && request.has_attempt(Attempt::Closed)
        };
        // Requests that shared a message still share one, under the first of their new numbers.
        let mut new_message_ids = BTreeMap::new();
        for (_, mut request) in
            Vec::from_iter(self.requests.extract_if(.., end_attempt_and_check_resend))
        {
            self.last_number += 1;
            request.message_id =
                *new_message_ids.entry(request.message_id).or_insert(self.last_number);
            // Forget the refusals, so that those voters can be asked again.
            request.attempts.retain(|(_, attempt)| *attempt == Attempt::Lost);
            self.requests.insert(self.last_number, request);
        }
    }

    /// Whether the oldest request has waited at least [`HEDGE_DELAY_MIN`] at another voter than the target, and could
    /// be repeated at the target. `silence_deadline` would miss that, because the target's replies to newer requests
    /// keep restarting its timer.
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

    /// When a voter was last known to be working on this member's batch of late writes.
    pub(super) fn late_batch_progress_at(&self, cx: &RequestContext<'_>) -> Option<Time> {
        let is_late = |request: &ForwardedRequest| matches!(request.requester, Requester::Late);
        let (number, late) = self.requests.iter().find(|(_, request)| is_late(request))?;
        late.last_progress_at(cx, *number)
    }

    /// Removes and returns the requests that have no open attempt, or whose deadline has passed.
    ///
    /// A client's write normally has a shorter deadline than other requests, so that `UNKNOWN` arrives before the
    /// client times out by itself (`Requester::unknown_outcome_deadline`). A write that first had to wait long for a
    /// transfer keeps the ordinary deadline. `transfer_progress_at` is when that transfer last made progress.
    pub(super) fn take_failed(
        &mut self,
        cx: &RequestContext<'_>,
        transfer_progress_at: Option<Time>,
    ) -> Vec<ForwardedRequest> {
        // The extra time for slow links. `slack` is by how much the slowest needed link's round trip exceeds what the
        // fixed timeouts allow for, and a request may need `ROUND_TRIPS_MAX` round trips.
        let slack = cx.peers.request_slack.times(ROUND_TRIPS_MAX, cx.now);
        let failed = self.requests.extract_if(.., |number, request| {
            // A read that is pipelined behind a write gets the write's shorter deadline too, because their client waits
            // for all replies of its pipeline.
            let unknown_outcome_deadline = request
                .requester
                .unknown_outcome_deadline(request.sent_at, transfer_progress_at)
                .filter(|_| !request.is_quorum_read());
            let deadline =
                unknown_outcome_deadline.unwrap_or(request.sent_at + REQUEST_TIMEOUT) + slack;
            !request.has_attempt(Attempt::Open) || request.is_overdue(cx, *number, deadline)
        });
        failed
            .map(|(_, request)| request)
            .inspect(|request| self.bytes -= request.call.operation.len())
            .collect()
    }
}
