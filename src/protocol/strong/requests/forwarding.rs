//! Forwards requests to a voter from a member that cannot propose them, usually a non-voter, and carries the replies
//! back.
//!
//! A member that cannot take a forwarded request, as when it no longer votes, *returns* it unexecuted. Suppose that A
//! has forwarded requests 1 and 2 to B, and B returns 1. B then returns 2 and all later requests of A as well, or they
//! would overtake 1. A waits until it has nothing in flight, and sends the returned requests again, to the best voter.
//! A's next message to B has the flag `anew`, after which B accepts A's requests again.
//!
//! A forwarded write carries a ticket, so that the log applies it at most once. It also carries its *author*: the
//! client's node, with that node's term (see `terms`). Normally this member adds both, and does the retries. But in a
//! partitioned cluster a request may come from a *router*, the part of the client's node that picks a replica. The
//! router then sets the ticket and the author, and does the retries itself.

use std::collections::BTreeSet;
use std::time::Duration;

use super::in_flight::ForwardedRequest;
use super::queue::count_fitting;
use super::{
    Outcome, REQUEST_TIMEOUT, ROUND_TRIPS_MAX, Refusal, Relayed, RequestContext, RequestList,
    Requester, Requests,
};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::gossip::Peers;
use crate::protocol::model::config::Durability;
use crate::protocol::model::estimate::is_clearly_longer;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::state::Replicated;
use crate::protocol::strong::event::Disk;
use crate::protocol::strong::log::Log;
use crate::protocol::transfer::{Kind, REPORT_INTERVAL};
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Call, Voter};
use crate::protocol::wire::outcome::Failure;
use crate::protocol::wire::strong_message::StrongMessage;

/// After a voter has refused a request or stayed silent, new requests prefer other voters for this long.
const AVOID_DURATION: Duration = Duration::from_secs(1);

/// The reason that a client gets for a write that was returned for lack of space, and that no other voter takes.
const NO_SPACE: &str = "no reachable voter has space for more data; as an exception, deletes work: delete keys, or free the \
    space that `quorumor status` names at the voters";

impl Requests {
    /// Handles a request that this member cannot propose. It forwards its own client's request to a voter, and returns
    /// a forwarded request to its sender.
    pub(super) fn forward_or_return(&mut self, requester: Requester, call: Call) {
        match requester {
            // A client's call has a ticket only if a router has sent it. Tell the router that this replica has not used
            // the ticket. The router then sends the write again as a new one, unless another replica, whose reply was
            // lost, may have applied it.
            Requester::Client(token, _) if call.ticket.is_some() => {
                self.completed_outcomes.push((token, Outcome::failed(Failure::TicketNotApplied)))
            }
            Requester::Client(..) | Requester::Late => self.to_forward.push((requester, call)),
            Requester::Peer(peer, number, _) => {
                if let Some((_, received)) = self.received_numbers.get_mut(&peer) {
                    received.is_returning = true;
                }
                self.peer_outcomes
                    .entry(peer)
                    .or_default()
                    .push((number, Relayed::Returned(Box::new(call))));
            }
            Requester::GivenUp => {}
            // Evictions are forwarded, as a non-voter has a memory limit too. Other internal calls are left to voters.
            Requester::Internal => {
                let is_eviction = Task::decode(&call.operation)
                    .is_ok_and(|task| matches!(task.step, Step::Evict { .. }));
                if is_eviction {
                    self.to_forward.push((requester, call));
                }
            }
        }
    }

    /// Tells the requester that the log has ignored its call, because the call's term had ended. `current_author` is
    /// the call's node with its present term. A forwarded call is returned with that term and without its ticket, so
    /// that its sender can send it as a new one.
    pub(crate) fn return_ignored_call(
        &mut self,
        requester: Requester,
        call: Call,
        current_author: Author,
    ) {
        let Requester::Peer(peer, number, _) = requester else {
            return self
                .answer(requester, Outcome::failed(Failure::TermEnded(current_author.term)));
        };
        let call = Call { ticket: None, author: Some(current_author), ..call };
        self.peer_outcomes
            .entry(peer)
            .or_default()
            .push((number, Relayed::Returned(Box::new(call))));
    }

    /// Handles a repeated write whose ticket is from the strong epoch that has just ended, and returns `None`. Gives
    /// any other call back to the caller.
    ///
    /// The log applies a ticket only in the ticket's epoch. So the ledger now says for certain whether the write was
    /// applied, even if the voter that first got it is lost.
    pub(crate) fn resolve_expired_ticket(
        &mut self,
        cx: &mut RequestContext<'_>,
        requester: Requester,
        call: Call,
    ) -> Option<Call> {
        let ledger = &cx.hard_state.ledger;
        // `opened` describes the last strong epoch.
        let ended_epoch = ledger
            .opened
            .as_ref()
            .filter(|opened| opened.epoch.0.checked_add(1) == Some(ledger.epoch.0));
        let Some((ticket, ended_epoch)) = call
            .ticket
            .zip(ended_epoch)
            .filter(|(ticket, ended_epoch)| ticket.epoch == ended_epoch.epoch)
        else {
            return Some(call);
        };
        match requester {
            // The log has applied the write, or its sender has abandoned the ticket.
            _ if !ended_epoch.extension.sessions.is_unused(ticket) => {
                let (outcome, _) = self.reply_cache.cached_reply(ticket);
                self.answer(requester, outcome)
            }
            // The write was not applied, and no copy of it can be any more. So its sender may send it as a new one.
            Requester::Peer(..) => self.forward_or_return(requester, Call { ticket: None, ..call }),
            _ => self.answer(requester, Outcome::failed(Failure::TicketExpired)),
        }
        None
    }

    /// Returns the linked voters to which this member may forward requests, the best one first.
    pub(crate) fn ranked_voters(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        log: &Log,
    ) -> Vec<NodeId> {
        let links = hard_state.ledger.voter_set.values().filter_map(|node| peers.live(*node));
        let shortest_round_trip = links.map(|link| link.round_trip).min().unwrap_or_default();
        let rank = |(voter, node): (&Voter, &NodeId)| {
            // Skip a voter that withholds its data because it is resyncing or has late writes.
            let link = peers.live(*node).filter(|link| !link.withholds_data)?;
            // A voter drops this node's requests until a handshake has told it this node's current origin.
            let may_drop_requests = !peers.knows_us_as(*node, state.config().origin);
            // Late writes have no ticket, so they cannot be repeated at a second voter. They must not go to one that
            // may drop them.
            if hard_state.has_late_writes && may_drop_requests {
                return None;
            }
            let is_avoided = self.avoided_voters.contains(*node, state.now());
            // Prefer the voter that already has this member's requests in flight. Requests to another voter could
            // overtake those.
            let is_not_target = is_avoided || self.forwarded.target() != Some(*node);
            // A voter that has never reported progress may not follow the log yet.
            let has_not_reported = log.progress_of(*voter).is_none();
            let is_far = is_clearly_longer(link.round_trip, shortest_round_trip);
            // Voters are sorted by this tuple, and `false` sorts before `true`. So the most serious drawback is listed
            // first.
            let drawbacks = (
                may_drop_requests,
                is_avoided,
                is_not_target,
                !link.accepts_writes,
                !link.sends_writes,
                has_not_reported,
                is_far,
            );
            Some((drawbacks, *node))
        };
        let mut voters = Vec::from_iter(hard_state.ledger.voter_set.iter().filter_map(rank));
        voters.sort_by_key(|(rank, _)| *rank);
        // If several voters are equally good, choose by this node's id. Different members then use different voters,
        // and each keeps its choice.
        let best_count = voters.iter().take_while(|(rank, _)| *rank == voters[0].0).count();
        let own_choice = (state.config().node.0 % best_count.max(1) as u128) as usize;
        voters[..best_count].rotate_left(own_choice);
        voters.into_iter().map(|(_, node)| node).collect()
    }

    /// Puts the returned requests back into the queue, ahead of newer ones. Returns false if they must still wait, and
    /// so nothing may be forwarded. They wait while other requests are in flight, or while even the best voter is
    /// avoided after a refusal.
    fn requeue_returned(&mut self, cx: &mut RequestContext<'_>) -> bool {
        if self.returned.is_empty() {
            if self.forwarded.is_empty() {
                self.all_returned_since = None;
            }
            return true;
        }
        let is_best_voter_avoided = || {
            let voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            voters
                .first()
                .is_some_and(|best| self.avoided_voters.needs_backoff(*best, cx.state.now()))
        };
        if !self.forwarded.is_empty() || cx.hard_state.is_strong_mode() && is_best_voter_avoided() {
            return false;
        }
        let returned = std::mem::take(&mut self.returned).into_values();
        self.to_forward.put_back(returned.map(|(_, request)| request).collect());
        true
    }

    /// Forwards the queued requests to the best voter. If this member's service state no longer calls for forwarding,
    /// the requests are the result instead, and the caller dispatches them again.
    pub(crate) fn forward_queued(
        &mut self,
        cx: &mut RequestContext<'_>,
        service: ServiceState,
    ) -> RequestList {
        self.end_run();
        if !self.requeue_returned(cx) || self.to_forward.is_empty() {
            return Vec::new();
        }
        let sends_late_writes = cx.hard_state.has_late_writes && cx.hard_state.is_strong_mode();
        let should_forward = service == ServiceState::Forward && !cx.awaits_handshakes(service);
        if self.forwarded.is_empty() && !should_forward && !sends_late_writes {
            // The service state has changed since these requests were queued.
            return self.to_forward.take_all();
        }
        let Some(to) =
            self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log).first().copied()
        else {
            let queued = self.to_forward.take_all();
            self.refuse_all(queued, Refusal::NoQuorum);
            return Vec::new();
        };
        let number = self.forwarded.next_number(cx.state);
        // Send at most one batch of large requests, and then all small ones.
        let mut large_batch =
            self.to_forward.take_large(number, |message| self.forwarded.has_message(message));
        while let Some(batch) = large_batch.take().or_else(|| self.to_forward.take_small()) {
            let author = self.terms.author(cx);
            let calls = self.forwarded.send(cx.state, cx.now, to, author, batch);
            self.send_calls(cx, to, calls);
        }
        Vec::new()
    }

    /// Sends one message of numbered calls. If that voter has been returning this member's requests, `anew` tells it to
    /// accept them again.
    fn send_calls(&mut self, cx: &mut RequestContext<'_>, to: NodeId, calls: Vec<(u64, Call)>) {
        let anew = self.returning_voters.remove(&to);
        cx.log.send_message(cx.state, to, StrongMessage::Forward { calls, anew }, cx.output);
    }

    /// Handles the outcome of the forwarded request `number`. Returns true if `peer` has just begun to return requests.
    pub(crate) fn receive_outcome(
        &mut self,
        cx: &mut RequestContext<'_>,
        peer: NodeId,
        number: u64,
        outcome: Relayed,
    ) -> bool {
        // This voter has no quorum, but another may have one. If the request can go there, poll at once, so that
        // `fail_over` resends it.
        if outcome == Relayed::Refused(Refusal::NoQuorum) {
            let voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            if self.forwarded.close_for_retry_elsewhere(cx, peer, number, &voters) {
                cx.log.poll_now(cx.now);
            }
        }
        // This is `None` while the request still waits for another voter.
        let finished_request = self.forwarded.receive(cx.now, peer, number, &outcome);
        if let Relayed::Executed { written: Some((stamp, _)), .. } = &outcome
            && !cx.state.is_runaway(stamp.lamport)
        {
            // If the cluster switches to eventual mode, this client's next write runs locally, and must get a higher
            // stamp than this one. So raise the Lamport counter, unless the stamp is implausibly far ahead
            // (`is_runaway`).
            cx.state.raise_lamport(stamp.lamport);
        }
        // If a call comes back with another term, the log has ignored it because its term had ended (see
        // `return_ignored_call`). It must be sent again in the new term. A router does that for its own requests, and
        // this member for all others.
        if let (Some(request), Relayed::Returned(call)) = (&finished_request, &outcome)
            && let Some(current_author) =
                call.author.filter(|author| Some(*author) != request.author())
        {
            if request.is_routed {
                self.answer(
                    request.requester,
                    Outcome::failed(Failure::TermEnded(current_author.term)),
                );
            } else {
                self.terms.raise_own_term(cx.state, current_author.term);
                self.keep_returned(number, request, (**call).clone());
            }
            return false;
        }
        let is_returned = matches!(outcome, Relayed::Returned(_));
        // On slow links, allow for one more round trip.
        let avoid_until = cx.now + AVOID_DURATION + cx.peers.request_slack.times(1, cx.now);
        if is_returned || matches!(outcome, Relayed::Refused(Refusal::Busy | Refusal::NoQuorum)) {
            self.avoided_voters.record_refusal(peer, avoid_until);
        }
        if !is_returned {
            self.all_returned_since = None;
        }
        let is_first_return = is_returned && self.returning_voters.insert(peer);
        let Some(request) = finished_request else { return is_first_return };
        // The voter has no disk space for this write.
        if matches!(&outcome, Relayed::Returned(call) if call.lacks_space) {
            let voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            // The write now goes to the other voters in turn. Each attempt may take as long as this one, so avoid this
            // voter for that many attempts. Otherwise a large write could come back to it before it has tried all.
            let time_to_try_all = cx.now.since(request.sent_at) * voters.len() as u32;
            self.avoided_voters.record_lack_of_space(peer, avoid_until + time_to_try_all);
            // Voters that are not avoided rank first. So if the best one is avoided, no other is left to try.
            if voters.first().is_none_or(|best| self.avoided_voters.contains(*best, cx.now)) {
                self.all_returned_since = None;
                self.answer(
                    request.requester,
                    Outcome::failed(Failure::Unwritable(NO_SPACE.to_owned())),
                );
                return is_first_return;
            }
        }
        let timeout = REQUEST_TIMEOUT + cx.peers.request_slack.times(ROUND_TRIPS_MAX, cx.now);
        // Keep a returned request to send it again. But if the voters have done nothing but return requests for a whole
        // timeout, give the client an error.
        match outcome {
            Relayed::Returned(call)
                if cx.now.since(*self.all_returned_since.get_or_insert(cx.now)) < timeout =>
            {
                self.keep_returned(number, &request, *call);
            }
            outcome => {
                self.answer(request.requester, outcome.into_outcome(cx.state.config().shard))
            }
        }
        is_first_return
    }

    /// Keeps a returned call, which has had no effect, to be sent as a new request. Its ticket is removed. So is its
    /// author, unless a router has set it: this member's own calls get its current term when they are sent.
    fn keep_returned(&mut self, number: u64, request: &ForwardedRequest, call: Call) {
        let author = request.author().filter(|_| request.is_routed);
        let call = Call { ticket: None, author, lacks_space: false, ..call };
        self.returned.insert(number, (request.sent_at, (request.requester, call)));
    }

    /// Sends the outcomes of forwarded requests to their senders.
    pub(crate) fn send_outcomes_to_peers(&mut self, cx: &mut RequestContext<'_>) {
        // A write from the log is already durable at a majority. But a write that ran locally, in eventual mode, still
        // needs this node's sync before its reply.
        let awaits_sync = (cx.output.append.awaited || cx.output.append.has_empty_write)
            && cx.state.config().durability == Durability::Always;
        // Tell the sender which calls were returned for lack of space.
        if self.disk == Disk::LowSpace {
            for (_, outcome) in self.peer_outcomes.values_mut().flatten() {
                if let Relayed::Returned(call) = outcome {
                    call.lacks_space = Task::needs_disk_space(&call.operation);
                }
            }
        }
        for (peer, mut outcomes) in std::mem::take(&mut self.peer_outcomes) {
            while !outcomes.is_empty() {
                let sizes = outcomes.iter().map(|(_, outcome)| outcome.bytes());
                let rest = outcomes.split_off(count_fitting(sizes));
                let message =
                    StrongMessage::Forwarded { outcomes: std::mem::replace(&mut outcomes, rest) };
                if awaits_sync {
                    cx.log.send_durably(cx.state, peer, message, cx.output)
                } else {
                    cx.log.send_message(cx.state, peer, message, cx.output)
                }
            }
        }
    }

    /// Tells other members which of their forwarded requests are still waiting at this voter, so that they extend their
    /// timeouts.
    pub(super) fn report_pending(&mut self, cx: &mut RequestContext<'_>) {
        if cx.now.since(self.pending_reported_at) < REPORT_INTERVAL {
            return;
        }
        self.pending_reported_at = cx.now;
        let queried = self.read_query.iter().flat_map(|query| &query.reads);
        let queued =
            self.writes.iter().chain(&self.reads).chain(queried).map(|(requester, _)| requester);
        let requesters = queued
            .chain(self.proposed.values().flat_map(|entry| &entry.requesters))
            .chain(self.held.iter().map(|(_, requester, _)| requester));
        let forwarded = requesters.filter_map(|requester| match requester {
            Requester::Peer(peer, number, _) => Some((*peer, *number)),
            _ => None,
        });
        cx.state.transfers_mut().report_pending(cx.now, forwarded);
    }

    /// Handles the end of the link to a member.
    pub(crate) fn on_link_down(&mut self, cx: &mut RequestContext<'_>, peer: NodeId) {
        self.terms.link_down(cx, peer);
        self.peer_outcomes.remove(&peer);
        self.avoided_voters.remove(peer);
        self.forwarded.on_voter_lost(peer);
        self.fail_over(cx);
    }

    /// Resends requests to another voter if theirs is silent or lost. Then fails the requests that no voter has
    /// answered in time.
    pub(super) fn fail_over(&mut self, cx: &mut RequestContext<'_>) {
        if self.forwarded.is_empty() {
            return;
        }
        // A large reply is arriving, so do not count this time as silence.
        if cx.state.transfers().is_receiving(&[Kind::Reply], cx.now) {
            self.forwarded.reset_silence(cx.now);
        }
        // The target is the voter that was asked last.
        let is_target_silent = self.forwarded.silence_deadline(cx).is_some_and(|at| at <= cx.now);
        let silent_voter = self.forwarded.target().filter(|_| is_target_silent);
        let mut is_resend_due = is_target_silent || self.forwarded.is_oldest_stalled_elsewhere(cx);
        // If a voter is slow, resend once. Then keep resending while any request is *stranded*, which means that no
        // voter could still answer it.
        while std::mem::take(&mut is_resend_due) || self.forwarded.has_stranded() {
            let mut voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            // Each voter gets a request only once. A voter that has not had this node's handshake would probably drop
            // the request and waste that attempt, so it is asked only for stranded requests.
            let is_last_resort = self.forwarded.has_stranded();
            voters.retain(|voter| {
                is_last_resort || cx.peers.knows_us_as(*voter, cx.state.config().origin)
            });
            voters.sort_by_key(|voter| Some(*voter) == silent_voter);
            let Some((to, messages)) = self.forwarded.resend(cx, &voters) else { break };
            if let Some(voter) = silent_voter {
                self.avoided_voters.record_refusal(voter, cx.now + AVOID_DURATION);
            }
            messages.for_each(|calls| self.send_calls(cx, to, calls));
        }
        if let Some(at) = self.forwarded.silence_deadline(cx) {
            cx.log.poll_by(cx.now, at);
        }
        let failed = self.forwarded.take_failed(cx, self.transfer_progress_at);
        // A failed write may still be applied by a voter that did not answer. The client's later requests must not
        // overtake it, so refuse those that would be sent next: the returned requests that were first sent at the same
        // instant as the write, and the requests that did not fit into its message (the *overflow*).
        let in_doubt = failed.iter().filter(|request| request.may_have_written());
        let messages =
            BTreeSet::from_iter(in_doubt.map(|request| (request.message_id, request.sent_at)));
        for (message_id, message_sent_at) in messages {
            let returned =
                self.returned.extract_if(.., |_, (sent_at, _)| *sent_at == message_sent_at);
            let mut later_requests: RequestList =
                returned.map(|(_, (_, request))| request).collect();
            later_requests.extend(self.to_forward.take_overflow(message_id));
            self.refuse_all(later_requests, Refusal::Busy);
        }
        for request in failed {
            // If the write may still be applied, raise this node's term. The log ignores the write once it has seen the
            // new term. A router does the same for its own requests.
            self.terms.give_up(
                request.author().filter(|_| request.may_have_written() && !request.is_routed),
            );
            let refusal =
                if request.may_have_written() { Refusal::Unknown } else { Refusal::NoQuorum };
            self.answer(request.requester, Outcome::failed(refusal));
        }
    }

    /// Accepts a member's requests again, after it has shown with `anew` that it knows of the returned ones.
    pub(crate) fn stop_returning(&mut self, peer: NodeId) {
        if let Some((_, received)) = self.received_numbers.get_mut(&peer) {
            received.is_returning = false;
        }
    }
}
