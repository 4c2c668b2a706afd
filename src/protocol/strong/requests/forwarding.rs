//! Forwards requests to a voter from a member that cannot propose them, usually a non-voter, and carries the replies
//! back.
//!
//! A member that cannot take a forwarded request, as when it no longer votes, *returns* it unexecuted. It then returns
//! all later requests of that sender, so that none overtakes the first. The sender waits until it has nothing in
//! flight, and sends the returned requests again. Its next message to that member has the flag `anew`, which
//! acknowledges the returns.
//!
//! In a partitioned cluster a request may come from a *router*, the part of the client's node that picks a replica. The
//! router then owns the request's ticket and its *author*, the client's node with its term, and does the retries
//! itself.

use std::collections::BTreeSet;
use std::time::Duration;

use super::in_flight::Forwarded;
use super::queue::count_fitting;
use super::{
    Outcome, REQUEST_TIMEOUT, ROUND_TRIPS_MAX, Refusal, Relayed, RequestContext, Requester,
    Requests, Waiting,
};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::gossip::Peers;
use crate::protocol::model::config::Durability;
use crate::protocol::model::estimate::is_clearly_longer;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::level::LEVEL_29;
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

/// How long a voter is avoided after a refusal or silence.
const AVOID_TIME: Duration = Duration::from_secs(1);

/// The reason that a client gets for a write that was returned for lack of space, and that no other voter takes.
const NO_SPACE: &str = "no reachable voter has space for more data; as an exception, deletes work: delete keys, or free the \
    space that `quorumor status` names at the voters";

impl Requests {
    /// Handles a request that this member cannot propose. It forwards its own client's request to a voter, and returns
    /// a forwarded request to its sender.
    pub(super) fn forward_or_return(&mut self, requester: Requester, call: Call) {
        match requester {
            // The ticket is a router's, so tell the router that this copy has not used it. The router retries without a
            // ticket, unless a lost replica may have applied the write.
            Requester::Client(token, _) if call.ticket.is_some() => {
                self.answered.push((token, Outcome::failed(Failure::TicketUnused)))
            }
            Requester::Client(..) | Requester::Late => self.to_forward.push((requester, call)),
            Requester::Peer(peer, number, _) => {
                if let Some((_, received)) = self.received.get_mut(&peer) {
                    received.is_returning = true;
                }
                self.peer_outcomes.entry(peer).or_default().push((number, Relayed::Returned(call)));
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

    /// Reports that the log has ignored a call because its term had ended. `current` has the node's present term. A
    /// forwarded call goes back to its sender, without its ticket and with that term.
    pub(crate) fn return_void(&mut self, requester: Requester, call: Call, current: Author) {
        let Requester::Peer(peer, number, _) = requester else {
            return self.answer(requester, Outcome::failed(Failure::Void(current.term)));
        };
        let call = Call { ticket: None, author: Some(current), ..call };
        self.peer_outcomes.entry(peer).or_default().push((number, Relayed::Returned(call)));
    }

    /// Answers a write whose ticket belongs to the strong epoch that has just ended, and returns `None`. The ledger has
    /// the final record of whether the write was applied, even if its first voter is lost. Gives any other call back.
    pub(crate) fn settle_expired_ticket(
        &mut self,
        cx: &mut RequestContext<'_>,
        requester: Requester,
        call: Call,
    ) -> Option<Call> {
        let ledger = &cx.hard_state.ledger;
        let ended = ledger
            .opened
            .as_ref()
            .filter(|opened| opened.epoch.0.checked_add(1) == Some(ledger.epoch.0));
        let Some((ticket, ended)) =
            call.ticket.zip(ended).filter(|(ticket, ended)| ticket.epoch == ended.epoch)
        else {
            return Some(call);
        };
        match requester {
            // The log has applied the write, or its sender has abandoned the ticket.
            _ if !ended.extension.sessions.is_unused(ticket) => {
                let (outcome, _) = self.replies.cached_reply(ticket);
                self.answer(requester, outcome)
            }
            // No copy can be applied any more, so the write may be sent as a new one.
            Requester::Peer(..) => self.forward_or_return(requester, Call { ticket: None, ..call }),
            _ => self.answer(requester, Outcome::failed(Failure::TicketExpired)),
        }
        None
    }

    /// The linked voters that take requests, the best one for new requests first.
    pub(crate) fn ranked_voters(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        log: &Log,
    ) -> Vec<NodeId> {
        let links = hard_state.ledger.voter_set.values().filter_map(|node| peers.live(*node));
        let nearest = links.map(|link| link.round_trip).min().unwrap_or_default();
        let rank = |(voter, node): (&Voter, &NodeId)| {
            // A voter that withholds its data is resyncing or has late writes.
            let link = peers.live(*node).filter(|link| !link.withholds)?;
            // A voter drops requests from an origin that it has not seen in a handshake.
            let may_drop = !peers.knows(*node, state.config().origin);
            // A batch of late writes is not resent to a second voter, so it must not go to one that may drop it.
            if hard_state.has_late_writes && may_drop {
                return None;
            }
            let is_avoided = self.avoided.contains(*node, state.now());
            // Prefer the voter that has our requests in flight, because requests to another could overtake them.
            let is_not_current = is_avoided || self.forwarded.target() != Some(*node);
            // A voter that has never reported progress may not follow the log yet.
            let has_not_reported = log.progress_of(*voter).is_none();
            let is_far = is_clearly_longer(link.round_trip, nearest);
            // The worst drawback comes first. `false` sorts before `true`.
            let drawbacks = (
                may_drop,
                is_avoided,
                is_not_current,
                !link.accepts_writes,
                !link.sends_writes,
                has_not_reported,
                is_far,
            );
            Some((drawbacks, *node))
        };
        let mut voters = Vec::from_iter(hard_state.ledger.voter_set.iter().filter_map(rank));
        voters.sort_by_key(|(rank, _)| *rank);
        // Spread the members over the equally good voters, with a stable choice for each member.
        let best_count = voters.iter().take_while(|(rank, _)| *rank == voters[0].0).count();
        let own_choice = (state.config().node.0 % best_count.max(1) as u128) as usize;
        voters[..best_count].rotate_left(own_choice);
        voters.into_iter().map(|(_, node)| node).collect()
    }

    /// Requeues returned requests ahead of newer ones. Returns false if they must wait, because requests are still in
    /// flight or the best voter is being avoided.
    fn requeue_returned(&mut self, cx: &mut RequestContext<'_>) -> bool {
        if self.returned.is_empty() {
            if self.forwarded.is_empty() {
                self.returned_since = None;
            }
            return true;
        }
        let is_best_voter_avoided = || {
            let voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            voters.first().is_some_and(|best| self.avoided.needs_backoff(*best, cx.state.now()))
        };
        if !self.forwarded.is_empty() || cx.hard_state.is_strong_mode() && is_best_voter_avoided() {
            return false;
        }
        let returned = std::mem::take(&mut self.returned).into_values();
        self.to_forward.put_back(returned.map(|(_, request)| request).collect());
        true
    }

    /// Forwards the queued requests to the best voter. If this member no longer forwards, it gives them to the caller
    /// instead, which dispatches them again.
    pub(crate) fn forward_queued(
        &mut self,
        cx: &mut RequestContext<'_>,
        service: ServiceState,
    ) -> Waiting {
        self.end_run();
        if !self.requeue_returned(cx) || self.to_forward.is_empty() {
            return Vec::new();
        }
        let sends_late = cx.hard_state.has_late_writes && cx.hard_state.is_strong_mode();
        let forwards = service == ServiceState::Forward && !cx.awaits_handshakes(service);
        if self.forwarded.is_empty() && !forwards && !sends_late {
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
        let mut large =
            self.to_forward.take_large(number, |message| self.forwarded.has_message(message));
        while let Some(batch) = large.take().or_else(|| self.to_forward.take_small()) {
            let author = self.terms.author(cx);
            let calls = self.forwarded.send(cx.state, cx.now, to, author, batch);
            self.send_calls(cx, to, calls);
        }
        Vec::new()
    }

    /// Sends one message of numbered calls, and acknowledges any returns of that voter.
    fn send_calls(&mut self, cx: &mut RequestContext<'_>, to: NodeId, calls: Vec<(u64, Call)>) {
        let anew = self.returned_by.remove(&to);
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
        // This voter has no quorum, but another may. The next poll resends the request.
        if outcome == Relayed::Refused(Refusal::NoQuorum) {
            let voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            if self.forwarded.redirect(cx, peer, number, &voters) {
                cx.log.poll_now(cx.now);
            }
        }
        // This is `None` while the request still waits for another voter.
        let finished_request = self.forwarded.receive(cx.now, peer, number, &outcome);
        if let Relayed::Executed { written: Some((stamp, _)), .. } = &outcome
            && !cx.state.is_runaway(stamp.lamport)
        {
            // After a switch to eventual mode, the client's next write runs locally, and needs a later stamp. An
            // implausibly high stamp is ignored.
            cx.state.raise_lamport(stamp.lamport);
        }
        // A call that comes back with another term was void. It is sent again in that term, by its router if it has
        // one.
        if let (Some(request), Relayed::Returned(call)) = (&finished_request, &outcome)
            && let Some(current) = call.author.filter(|author| Some(*author) != request.author())
        {
            if request.is_routed {
                self.answer(request.requester, Outcome::failed(Failure::Void(current.term)));
            } else {
                self.terms.raise_own_term(cx.state, current.term);
                self.keep_returned(number, request, call.clone());
            }
            return false;
        }
        let is_returned = matches!(outcome, Relayed::Returned(_));
        // On slow links, allow for one more round trip.
        let avoid_until = cx.now + AVOID_TIME + cx.peers.slack.times(1, cx.now);
        if is_returned || matches!(outcome, Relayed::Refused(Refusal::Busy | Refusal::NoQuorum)) {
            self.avoided.record_refusal(peer, avoid_until);
        }
        if !is_returned {
            self.returned_since = None;
        }
        let is_first_return = is_returned && self.returned_by.insert(peer);
        let Some(request) = finished_request else { return is_first_return };
        // The voter has no disk space for this write.
        if matches!(&outcome, Relayed::Returned(call) if call.lacks_space) {
            let voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            // Avoid this voter until the write has tried all the others, however long it takes to send.
            let time_to_try_all = cx.now.since(request.sent_at) * voters.len() as u32;
            self.avoided.record_lack_of_space(peer, avoid_until + time_to_try_all);
            // Voters that are not avoided rank first. So if the best one is avoided, no other is left to try.
            if voters.first().is_none_or(|best| self.avoided.contains(*best, cx.now)) {
                self.returned_since = None;
                self.answer(
                    request.requester,
                    Outcome::failed(Failure::Unwritable(NO_SPACE.to_owned())),
                );
                return is_first_return;
            }
        }
        let timeout = REQUEST_TIMEOUT + cx.peers.slack.times(ROUND_TRIPS_MAX, cx.now);
        // A returned request is sent again, unless voters have returned everything for a whole timeout.
        match outcome {
            Relayed::Returned(call)
                if cx.now.since(*self.returned_since.get_or_insert(cx.now)) < timeout =>
            {
                self.keep_returned(number, &request, call);
            }
            outcome => {
                self.answer(request.requester, outcome.into_outcome(cx.state.config().shard))
            }
        }
        is_first_return
    }

    /// Keeps a returned call, which has had no effect, to be sent as a new request. Only a router's author stays,
    /// because this member's own calls get its current term when they are sent.
    fn keep_returned(&mut self, number: u64, request: &Forwarded, call: Call) {
        let author = request.author().filter(|_| request.is_routed);
        let call = Call { ticket: None, author, lacks_space: false, ..call };
        self.returned.insert(number, (request.sent_at, (request.requester, call)));
    }

    /// Sends the outcomes of forwarded requests to their senders.
    pub(crate) fn send_outcomes_to_peers(&mut self, cx: &mut RequestContext<'_>) {
        // A write from the log is already durable at a majority. But a write that ran locally, in eventual mode, still
        // needs this node's sync before its reply.
        let awaits_sync =
            cx.output.append.awaited && cx.state.config().durability == Durability::Always;
        // From wire level 29, tell the sender which calls were returned for lack of space.
        if self.disk == Disk::LowSpace && cx.state.level().get() >= LEVEL_29 {
            for (_, outcome) in self.peer_outcomes.values_mut().flatten() {
                if let Relayed::Returned(call) = outcome {
                    call.lacks_space = Task::needs_space(&call.operation);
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

    /// Tells members which of their forwarded requests still wait here, so that these do not time out there.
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
        self.avoided.remove(peer);
        self.forwarded.on_voter_lost(peer);
        self.fail_over(cx);
    }

    /// Asks another voter if one is silent or lost, and gives up the requests that none has answered in time.
    pub(super) fn fail_over(&mut self, cx: &mut RequestContext<'_>) {
        if self.forwarded.is_empty() {
            return;
        }
        if cx.state.transfers().is_receiving(&[Kind::Reply], cx.now) {
            self.forwarded.reset_silence(cx.now);
        }
        let is_target_silent = self.forwarded.silent_at(cx).is_some_and(|at| at <= cx.now);
        let silent_voter = self.forwarded.target().filter(|_| is_target_silent);
        let mut is_resend_due = is_target_silent || self.forwarded.is_oldest_stalled_elsewhere(cx);
        // Resend once for a slow voter, and then for as long as a request is *stranded*: no voter could still answer
        // it.
        while std::mem::take(&mut is_resend_due) || self.forwarded.has_stranded() {
            let mut voters = self.ranked_voters(cx.state, cx.peers, cx.hard_state, cx.log);
            // Each voter gets a request only once. A voter that lacks this node's handshake would drop it, and so is
            // asked only as a last resort.
            let is_last_resort = self.forwarded.has_stranded();
            voters
                .retain(|voter| is_last_resort || cx.peers.knows(*voter, cx.state.config().origin));
            voters.sort_by_key(|voter| Some(*voter) == silent_voter);
            let Some((to, messages)) = self.forwarded.resend(cx, &voters) else { break };
            if let Some(voter) = silent_voter {
                self.avoided.record_refusal(voter, cx.now + AVOID_TIME);
            }
            messages.for_each(|calls| self.send_calls(cx, to, calls));
        }
        if let Some(at) = self.forwarded.silent_at(cx) {
            cx.log.poll_by(cx.now, at);
        }
        let failed = self.forwarded.take_failed(cx, self.held_progress_at);
        // A write in doubt may still be applied, and the rest of its pipeline must not overtake it. So refuse the
        // requests that were returned from the same message, or did not fit into it.
        let in_doubt = failed.iter().filter(|request| request.may_have_written());
        let messages =
            BTreeSet::from_iter(in_doubt.map(|request| (request.message_id, request.sent_at)));
        for (message_id, sent) in messages {
            let returned = self.returned.extract_if(.., |_, (sent_at, _)| *sent_at == sent);
            let mut behind: Waiting = returned.map(|(_, (_, request))| request).collect();
            behind.extend(self.to_forward.take_overflow(message_id));
            self.refuse_all(behind, Refusal::Busy);
        }
        for request in failed {
            // End this node's term, so that the write cannot apply later. A router does that for its own requests.
            self.terms.give_up(
                request.author().filter(|_| request.may_have_written() && !request.is_routed),
            );
            let refusal =
                if request.may_have_written() { Refusal::Unknown } else { Refusal::NoQuorum };
            self.answer(request.requester, Outcome::failed(refusal));
        }
    }

    /// Accepts a member's requests again, after it has acknowledged their return.
    pub(crate) fn stop_returning(&mut self, peer: NodeId) {
        if let Some((_, received)) = self.received.get_mut(&peer) {
            received.is_returning = false;
        }
    }
}
