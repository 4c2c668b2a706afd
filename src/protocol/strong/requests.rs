//! Client requests that wait for the log, for a voter, or for the replica to serve again.
//!
//! Here a request is a *call* (an encoded task) together with its `Requester`, who gets the outcome.
//! `Requests::enqueue` does one of three things with it:
//! - **A voter proposes a write** (`proposing`). Unless the voter is the primary, the consensus library forwards the
//!   entry there. The writes that arrive while the shard fills one `Output` are batched into entries. The reads that
//!   arrive meanwhile share one query to a majority (`reads`).
//! - **A non-voter forwards a request** to any voter (`forwarding`, `in_flight`, `replies`). A receiver that cannot
//!   take the request *returns* it unexecuted. It then returns that sender's later requests too, so that none overtakes
//!   the first.
//! - **A request is *held***, that is, delayed, while the replica does not serve, as during a switch or while links
//!   come up (`linking`). It then runs in the mode that follows. If the log decides a request only after the request's
//!   epoch has ended, the log ignores it, and it too runs in the mode that follows.
//!
//! # Order
//! A *run* is the requests that one client has submitted together, which must keep their order. A small run may
//! overtake another client's large one (`queue`). A large run may need several entries. If one of them times out, the
//! requests that were waiting behind it are refused without effect, because they might otherwise overtake it.
//!
//! An entry that is too large for the links to take at once is *staged*: sent to the voters before it is proposed, so
//! that no slot waits for its bytes (`staging`).
//!
//! # Timeouts and limits
//! A write is *in doubt* from when it is proposed or forwarded until its outcome arrives. If the node stops waiting for
//! that outcome, it *gives up* the write, and the client gets `UNKNOWN`. Such a write cannot take
//! effect after a later request of the same node (`terms`). The reply to a write that sets a relative
//! TTL waits until the voters' clocks confirm that the TTL did not start too early (`leases`).
//!
//! The queues are bounded in count, bytes and time. A request's deadline is extended only for work that the request
//! must wait for: the transfer of its own bytes, earlier slots (`log_wait`) or a long command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::POLL_INTERVAL;
use super::event::Disk;
use super::log::Log;
#[cfg(test)]
use crate::protocol::command::operation;

use crate::protocol::command::task::Task;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::replica_state::{ServiceState, Wait};
#[cfg(test)]
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::Intervals;
use crate::protocol::model::{doubt, slack};
use crate::protocol::state::Replicated;
use crate::protocol::strong::late::LateBatch;
use crate::protocol::wire::boundary::{Output, move_all};
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{CALL_BYTES_MAX, Call, Phase};
use crate::protocol::wire::outcome::Failure;
use crate::protocol::wire::outcome::{Answered, Outcome, Refusal, Token};
use crate::protocol::wire::relayed::Relayed;
pub(crate) use leases::TtlStartCheck;
use log_wait::LogDelay;
use proposing::{EntryDraft, ProposedEntry};
use queue::Queue;
use reads::ReadQuery;
use staging::{Staging, Stragglers};
pub(crate) use terms::CutoffRequest;

mod avoided;
mod forwarding;
mod in_flight;
mod leases;
mod linking;
mod log_wait;
mod proposing;
mod queue;
mod reads;
mod replies;
mod room;
mod staging;
mod terms;
#[cfg(test)]
mod tests;

/// The timeout after which a request fails with an unknown outcome or no quorum. It leaves the voters time to get past
/// the failure of a minority. A client's write in doubt is answered sooner (`model::doubt`).
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How many round trips a slow link adds to a timeout. They allow for forwarding, for replacing a silent primary, and
/// for a slot in which several voters propose.
pub(crate) const ROUND_TRIPS_MAX: u32 = 10;

/// How long a request is held while a switch is running or a quorum is reachable; see `fail_overdue_held`.
pub(crate) const HELD_TIMEOUT: Duration = Duration::from_secs(20);

/// The most requests that wait at one member.
pub(crate) const WAITING_MAX: usize = 262_144;

/// The most bytes of requests that wait at one member.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// The most gaps that are tracked in a member's request numbers. Numbers in older gaps count as duplicates.
const GAPS_MAX: usize = 1_024;

/// The recipient of a request's outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Requester {
    /// A client, and when its request reached the client's node. In a partitioned cluster that may be another node,
    /// which has routed the request here.
    Client(Token, Time),
    /// This member's own batch of late writes, which missed a switch. See [`Requests::take_late_outcome`].
    Late,
    /// The member that forwarded the request, its request number, and when the request reached the client's node.
    Peer(NodeId, u64, Time),
    /// An internal request, such as a clock tick or an eviction.
    Internal,
    /// A client that was told `UNKNOWN`, while other clients still wait for the same log entry. Its call is never
    /// proposed again.
    GivenUp,
}

impl Requester {
    fn arrived_at(self) -> Option<Time> {
        match self {
            Self::Client(_, at) | Self::Peer(.., at) => Some(at),
            Self::Late | Self::Internal | Self::GivenUp => None,
        }
    }

    /// Returns when to reply `UNKNOWN` to a client whose write was proposed or forwarded at `sent_at`, and has no
    /// outcome yet. Common clients time out after 5 s and silently repeat the write, which could apply it twice. So
    /// this deadline is earlier than the ordinary timeout, and counts from the write's arrival.
    ///
    /// Returns `None` if the ordinary timeout applies instead:
    /// - The requester is not a client.
    /// - The write was held for so long that a client that still waits must have a longer timeout (`doubt::deadline`).
    /// - The write was held for a transfer, whose last progress came more than `REQUEST_TIMEOUT / 2` after the write
    ///   arrived. Too little time would remain for the write itself.
    fn unknown_outcome_deadline(
        self,
        sent_at: Time,
        transfer_progress_at: Option<Time>,
    ) -> Option<Time> {
        let Self::Client(_, arrived_at) = self else { return None };
        let halfway = arrived_at + REQUEST_TIMEOUT / 2;
        let was_delayed_by_transfer =
            transfer_progress_at.is_some_and(|at| halfway < at && at <= sent_at);
        doubt::deadline(arrived_at, sent_at).filter(|_| !was_delayed_by_transfer)
    }
}

/// The components that `Requests` borrows.
pub(crate) struct RequestContext<'a> {
    pub(crate) state: &'a mut Replicated,
    pub(crate) peers: &'a Peers,
    pub(crate) hard_state: &'a HardState,
    pub(crate) log: &'a mut Log,
    pub(crate) now: Time,
    pub(crate) output: &'a mut Output,
}

/// A list of waiting requests, each with the recipient of its outcome.
pub(crate) type RequestList = Vec<(Requester, Call)>;

/// The pending requests at one member.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// The outcome of this member's last batch of late writes.
    late_outcome: Option<Outcome>,
    /// The calls that wait to be proposed, including reads that go through the log.
    writes: Queue,
    /// The reads that wait for the next query.
    reads: RequestList,
    /// The number of the run that is being submitted.
    run_number: u64,
    /// Whether the reads of that run go through the log instead of a query to a majority.
    is_run_in_log: bool,
    /// Requests that wait to be forwarded to a voter.
    to_forward: Queue,
    /// The requests that wait for the replica to serve again, each with the time at which it was held.
    held: VecDeque<(Time, Requester, Call)>,
    /// When the transfer that the held requests wait for last made progress, which extends their deadline.
    transfer_progress_at: Option<Time>,
    /// This voter's undecided entries, by their number.
    proposed: BTreeMap<u64, ProposedEntry>,
    /// The entries among `proposed` that are still being transferred to the voters, and that the library has not seen.
    staged: BTreeMap<u64, (Staging, EntryDraft)>,
    /// The voters that staged entries no longer wait for, because they were too slow to receive earlier ones.
    stragglers: Stragglers,
    /// The read query that is in flight to a majority.
    read_query: Option<ReadQuery>,
    pub(super) terms: terms::Terms,
    /// Whether a queued write may use a relative TTL.
    may_have_queued_ttls: bool,
    /// Since when the queued writes have waited for readings of the voters' clocks.
    awaits_clocks_since: Option<Time>,
    /// The replies that wait for the voters' clocks to confirm the start of a TTL (`leases`).
    unconfirmed_replies: leases::UnconfirmedReplies,
    /// Forwarded requests that await a reply.
    forwarded: in_flight::InFlight,
    /// At a voter, the replies to forwarded writes, in case they are repeated.
    pub(super) reply_cache: replies::Replies,
    /// Requests that voters have returned unexecuted, by request number, and when each was sent.
    returned: BTreeMap<u64, (Time, (Requester, Call))>,
    /// The voters that have returned one of this member's requests. Each keeps returning all later ones, until this
    /// member acknowledges the returns by setting the flag `anew` in a `Forward` message.
    returning_voters: BTreeSet<NodeId>,
    /// Since when voters have returned every request.
    all_returned_since: Option<Time>,
    avoided_voters: avoided::AvoidedVoters,
    /// The outcomes to send to the members that forwarded the requests, each with its request number.
    peer_outcomes: BTreeMap<NodeId, Vec<(u64, Relayed)>>,
    /// When this voter last told the forwarding members which of their requests are still waiting here.
    pending_reported_at: Time,
    /// The outcomes for this node's own clients, until the current input has been handled.
    completed_outcomes: Answered,
    /// The numbers of the requests that each member has forwarded under its present origin, to drop duplicates.
    received_numbers: BTreeMap<NodeId, (Origin, ReceivedNumbers)>,
    disk: Disk,
    /// The number of this voter's next entry.
    next_entry_number: u64,
    /// The slot after the last one that this voter has applied completely. If the next slot to be applied is another,
    /// this voter has skipped slots, which may have decided some of its `proposed` entries.
    next_slot: Option<u64>,

    /// Upper bounds on the number and the bytes of all waiting requests; see `recount_waiting`.
    waiting_count: usize,
    waiting_bytes: usize,
    /// When `waiting_count` and `waiting_bytes` were last recounted.
    counted_at: Option<Time>,
    #[cfg(test)]
    pub(crate) recount_count: usize,
}

/// The numbers of the requests that one member has forwarded.
#[derive(Debug, Default)]
struct ReceivedNumbers {
    numbers: Intervals,
    /// Whether this node has returned one of the member's requests. It then returns all later ones, until the member
    /// acknowledges that.
    is_returning: bool,
}

impl ReceivedNumbers {
    /// Records a request number, and returns whether it is new.
    fn insert(&mut self, number: u64) -> bool {
        // With too many gaps, close the oldest: all numbers below the second range count as received.
        if let [_, (second_start, _), rest @ ..] = self.numbers.ranges()
            && rest.len() >= GAPS_MAX
        {
            self.numbers.merge(&Intervals::up_to(*second_start));
        }
        number > 0 && self.numbers.insert(number)
    }
}

impl Requests {
    /// Whether no request or reply is queued for sending.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty()
            && self.reads.is_empty()
            && self.to_forward.is_empty()
            && self.returned.is_empty()
            && self.peer_outcomes.is_empty()
    }

    pub(crate) fn queued_write_count(&self) -> usize {
        self.writes.len()
    }

    /// Ends the current run, so that later requests may overtake those queued so far.
    pub(crate) fn end_run(&mut self) {
        (self.run_number, self.is_run_in_log) = (self.run_number + 1, false);
        self.writes.end_run();
        self.to_forward.end_run();
    }

    /// Whether any request needs the poll timer.
    pub(crate) fn needs_poll(&self) -> bool {
        !self.writes.is_empty()
            || !self.reads.is_empty()
            || !self.held.is_empty()
            || !self.proposed.is_empty()
            || !self.unconfirmed_replies.is_empty()
            || self.read_query.is_some()
            || !self.forwarded.is_empty()
            || !self.returned.is_empty()
    }

    /// Records a forwarded request. Returns false for a duplicate.
    pub(crate) fn record_forwarded(&mut self, peer: NodeId, origin: Origin, number: u64) -> bool {
        let (known_origin, received) =
            self.received_numbers.entry(peer).or_insert((origin, ReceivedNumbers::default()));
        if *known_origin != origin {
            (*known_origin, *received) = (origin, ReceivedNumbers::default());
        }
        received.insert(number)
    }

    /// Whether this member currently returns the requests of `peer`.
    fn is_returning_to(&self, peer: NodeId) -> bool {
        self.received_numbers.get(&peer).is_some_and(|(_, received)| received.is_returning)
    }

    /// Moves the reads of the query in flight back to the queue. Called when this member gives up its voter id, because
    /// replies to that id no longer count.
    pub(crate) fn requeue_reads(&mut self) {
        self.reads.extend(self.read_query.take().into_iter().flat_map(|it| it.reads));
    }

    /// Sets the disk's state. Forwarded writes that the disk cannot accept are returned, so that another voter handles
    /// them.
    pub(crate) fn set_disk(&mut self, disk: Disk) {
        self.disk = disk;
    }

    /// Checks the limits, and counts a call as waiting. Returns the call, marked with the current run, or `None` if it
    /// is refused or returned to its sender.
    pub(crate) fn admit(&mut self, now: Time, requester: Requester, call: Call) -> Option<Call> {
        let disk_refuses = || match self.disk {
            Disk::Writable => false,
            Disk::LowSpace | Disk::AwaitsSpace => Task::needs_disk_space(&call.operation),
            Disk::Unwritable => may_write(&call),
        };
        if let Requester::Peer(peer, ..) = requester
            && (self.is_returning_to(peer) || disk_refuses())
        {
            self.forward_or_return(requester, call);
            return None;
        }
        if call.operation.len() > CALL_BYTES_MAX {
            self.answer(requester, Outcome::failed(Refusal::TooLarge));
            return None;
        }
        if self.waiting_count >= WAITING_MAX || self.waiting_bytes >= WAITING_BYTES_MAX {
            // The counters are only upper bounds, so recount. Doing that for every refusal would be too slow with full
            // queues.
            if self.counted_at.is_none_or(|at| now.since(at) >= POLL_INTERVAL) {
                self.recount_waiting(now);
            }
            if self.waiting_count >= WAITING_MAX || self.waiting_bytes >= WAITING_BYTES_MAX {
                self.answer(requester, Outcome::failed(Refusal::Busy));
                return None;
            }
        }
        self.waiting_count += 1;
        self.waiting_bytes += call.operation.len();
        Some(Call { run: self.run_number, ..call })
    }

    /// Queues a call as the service state requires. Returns the call if it is to run locally now. `task` is the
    /// decoded call, if the caller has it.
    pub(crate) fn enqueue(
        &mut self,
        cx: &mut RequestContext<'_>,
        service: ServiceState,
        requester: Requester,
        call: Call,
        task: Option<&Task<'_>>,
    ) -> Option<Call> {
        match service {
            // The call has a ticket from another epoch, so another copy of it may have been applied then. Only that
            // epoch's log could tell. Running the call now might apply it twice, so it goes back to its sender.
            ServiceState::Local | ServiceState::Propose
                if call.ticket.is_some_and(|it| it.epoch != cx.state.epoch()) =>
            {
                self.forward_or_return(requester, call)
            }
            ServiceState::Local => return Some(call),
            ServiceState::Wait(wait @ Wait::Superseded) => {
                self.answer(
                    requester,
                    Outcome::failed(Failure::WaitTimedOut(Refusal::NoQuorum, wait)),
                );
            }
            ServiceState::Halted => self.answer(requester, Outcome::failed(Refusal::NoQuorum)),
            // This member has yet to send its late writes through the log. Only its own clients are held for that. The
            // batches of late writes themselves are forwarded to a voter, and a peer's requests are returned to that
            // peer.
            ServiceState::Wait(Wait::LateWrites)
                if cx.hard_state.is_strong_mode()
                    && matches!(requester, Requester::Peer(..) | Requester::Late) =>
            {
                self.forward_or_return(requester, call)
            }
            // Requests wait until there are more voters, but a batch of late writes must be proposed anyway. Its sender
            // may be the member that is needed as a voter, and it can vote only after its late writes have merged.
            ServiceState::Wait(Wait::MoreVoters)
                if cx.log.follows(cx.hard_state)
                    && LateBatch::decode(&call.operation).is_some() =>
            {
                self.writes.push((requester, call))
            }
            // Refuse this member's own batch of late writes instead of holding it. `late::LateWrites` sends it again
            // after a pause.
            ServiceState::Wait(_) if matches!(requester, Requester::Late) => {
                self.answer(requester, Outcome::failed(Refusal::Switching))
            }
            ServiceState::Wait(_) => {
                self.held.push_back((cx.now, requester, call));
            }
            _ if matches!(requester, Requester::Client(..) | Requester::Late)
                && cx.awaits_handshakes(service) =>
            {
                self.held.push_back((cx.now, requester, call));
            }
            ServiceState::Forward => self.forward_or_return(requester, call),
            ServiceState::Propose if !cx.log.has_quorum(cx.state, cx.peers, cx.hard_state) => {
                self.answer(requester, Outcome::failed(Refusal::NoQuorum));
            }
            ServiceState::Propose => self.queue_at_voter(cx, requester, call, task),
        }
        None
    }

    /// Recounts the waiting requests, because replies do not decrement the counters. The bytes of proposed entries are
    /// not counted.
    fn recount_waiting(&mut self, now: Time) {
        self.counted_at = Some(now);
        #[cfg(test)]
        {
            self.recount_count += 1;
        }
        let proposed_count: usize =
            self.proposed.values().map(|entry| entry.requesters.len()).sum();
        let queried = self.read_query.as_ref().map_or(&[][..], |read_query| &read_query.reads);
        let (forwarded_count, forwarded_bytes) = self.forwarded.size();
        let queued_count = self.writes.len() + self.reads.len() + self.to_forward.len();
        let deferred_count = self.held.len() + self.returned.len() + self.unconfirmed_replies.len();
        self.waiting_count =
            proposed_count + queried.len() + forwarded_count + queued_count + deferred_count;

        let queued_calls =
            self.writes.iter().chain(&self.reads).chain(self.to_forward.iter()).chain(queried);
        let queued_bytes: usize = queued_calls.map(|(_, call)| call.operation.len()).sum();
        let held_bytes: usize = self.held.iter().map(|(.., call)| call.operation.len()).sum();
        let returned_bytes: usize =
            self.returned.values().map(|(_, (_, call))| call.operation.len()).sum();
        self.waiting_bytes = queued_bytes + returned_bytes + held_bytes + forwarded_bytes;
    }

    /// Delivers an outcome to its requester.
    pub(crate) fn answer(&mut self, requester: Requester, outcome: Outcome) {
        match requester {
            Requester::Client(token, _) => self.completed_outcomes.push((token, outcome)),
            Requester::Late => self.late_outcome = Some(outcome),
            Requester::Peer(peer, number, _) => {
                self.peer_outcomes.entry(peer).or_default().push((number, outcome.into()));
            }
            Requester::Internal | Requester::GivenUp => {}
        }
    }

    /// Takes the outcome of this member's last batch of late writes, if it has arrived.
    pub(crate) fn take_late_outcome(&mut self) -> Option<Outcome> {
        self.late_outcome.take()
    }

    /// Moves the outcomes for this node's own clients to `output`.
    #[inline]
    pub(crate) fn drain_outcomes(&mut self, output: &mut Output) {
        move_all(&mut self.completed_outcomes, &mut output.outcomes);
    }

    /// A deliberate bug for tests: replies to writes before they are decided.
    #[cfg(test)]
    fn answer_early(
        &mut self,
        state: &Replicated,
        requesters: Vec<Requester>,
        calls: &[Call],
    ) -> Vec<Requester> {
        for (requester, call) in requesters.into_iter().zip(calls) {
            let task = Task::decode(&call.operation).expect("it was encoded here");
            let origin = state.config().origin;
            let (store, mode) = (state.store(), operation::Mode::Strong);
            let executed = task.execute(store, call.moment, mode, origin, false);
            let (epoch, lamport) = (state.epoch(), state.lamport());
            let written = state.write_id(Stamp { epoch, lamport, origin }, Dot { origin, seq: 1 });
            let written = (!executed.cells.is_empty()).then_some(written);
            self.answer(requester, Outcome::answered(executed.answer).with_writes(written));
        }
        Vec::new()
    }

    fn refuse_all(&mut self, calls: RequestList, refusal: Refusal) {
        for (requester, _) in calls {
            self.answer(requester, Outcome::failed(refusal));
        }
    }

    /// Returns the longest round trip among the links that a request needs: those to the nearest majority and to the
    /// primary. A far voter that is tried as a last resort does not count. Until strong mode serves, it may wait for any member.
    pub(crate) fn needed_round_trip(&self, cx: &RequestContext<'_>) -> Duration {
        let (ledger, slowest) = (&cx.hard_state.ledger, cx.peers.slowest_round_trip());
        let is_serving = cx.hard_state.is_strong_mode() && ledger.phase == Phase::Settled;
        if !is_serving || slack::of(slowest).is_zero() {
            return slowest;
        }
        let round_trip = |node: NodeId| {
            let own = (node == cx.state.config().node).then_some(Duration::ZERO);
            own.or_else(|| Some(cx.peers.live(node)?.round_trip))
        };
        let voters = ledger.voter_set.values().copied().filter_map(round_trip);
        let to_primary = cx.log.primary_node(cx.hard_state).and_then(round_trip);
        slack::round_trip_to_nearest(ledger.majority(), voters).max(to_primary.unwrap_or_default())
    }

    /// Fails the requests that have timed out, wherever they wait. It also repeats forwarded requests at other voters,
    /// and tells peers which of theirs still wait here.
    ///
    /// `awaits_strong_start` says that strong mode was requested, but the switch to it has not begun.
    pub(crate) fn fail_overdue(
        &mut self,
        cx: &mut RequestContext<'_>,
        service: ServiceState,
        awaits_strong_start: bool,
    ) {
        let has_quorum = cx.log.has_quorum(cx.state, cx.peers, cx.hard_state);
        // The extra time for slow links.
        let slack = cx.peers.request_slack.times(ROUND_TRIPS_MAX, cx.now);
        let mut refused: Vec<(Requester, Refusal)> = Vec::new();
        let has_clock_wait_timed_out = self
            .awaits_clocks_since
            .take_if(|it| cx.now.since(*it) > REQUEST_TIMEOUT + slack)
            .is_some();
        // Queued requests have had no effect yet, so they can be refused. Do that at once without a quorum, unless
        // links are just coming up. Do it too if the queued writes have waited too long for readings of the voters'
        // clocks.
        if !has_quorum && !cx.is_linking() || has_clock_wait_timed_out {
            self.awaits_clocks_since = None;
            let queued = self.writes.take_all().into_iter().chain(self.reads.drain(..));
            refused.extend(queued.map(|(requester, _)| (requester, Refusal::NoQuorum)));
        }
        self.fail_overdue_held(cx, service, awaits_strong_start, has_quorum, slack);
        let delay = LogDelay::current(cx);
        self.give_up_entries(cx, &delay, &mut refused);
        let read_query =
            self.read_query.take_if(|read_query| read_query.wait.has_timed_out(cx, &delay));
        let reads = read_query.into_iter().flat_map(|read_query| read_query.reads);
        refused.extend(reads.map(|(requester, _)| (requester, Refusal::NoQuorum)));
        for (requester, refusal) in refused {
            self.answer(requester, Outcome::failed(refusal));
        }
        self.confirm_ttl_starts(cx);
        self.fail_over(cx);
        self.report_pending(cx);
    }

    /// Fails the held requests that have timed out. `slack` is the extra time for slow links.
    fn fail_overdue_held(
        &mut self,
        cx: &RequestContext<'_>,
        service: ServiceState,
        awaits_strong_start: bool,
        has_quorum: bool,
        slack: Duration,
    ) {
        let is_switching = cx.hard_state.ledger.phase != Phase::Settled;
        let (timeout, refusal) = if awaits_strong_start {
            (REQUEST_TIMEOUT, Refusal::NotBegun)
        } else if !has_quorum && !is_switching {
            // The long timeout needs a quorum or a running switch. Otherwise the wait may never end.
            (REQUEST_TIMEOUT, Refusal::NoQuorum)
        } else if cx.hard_state.has_late_writes {
            (REQUEST_TIMEOUT, Refusal::Switching)
        } else {
            (HELD_TIMEOUT, Refusal::Switching)
        };
        let transfers = cx.state.transfers();
        // A transfer that the held requests depend on extends their deadline for as long as it makes progress.
        self.transfer_progress_at = self.transfer_progress_at.max(match service {
            // No node takes writes in these states, so every transfer of the shard is work that the requests wait for.
            ServiceState::Wait(Wait::Switch | Wait::MoreVoters) => transfers.progressed_at(),
            // In other states, they depend only on the data that this node is fetching and on the late writes that it
            // is sending.
            ServiceState::Wait(_) => {
                transfers.fetched_at().max(self.forwarded.late_batch_progress_at(cx))
            }
            _ => None,
        });
        let overdue_count = self.held.partition_point(|(since, ..)| {
            transfers.is_overdue(*since + timeout + slack, self.transfer_progress_at, cx.now)
        });
        let failure = match service {
            ServiceState::Wait(wait) => Failure::WaitTimedOut(refusal, wait),
            _ => refusal.into(),
        };
        for (_, requester, _) in Vec::from_iter(self.held.drain(..overdue_count)) {
            self.answer(requester, Outcome::failed(failure.clone()));
        }
    }

    /// Prepares to queue again the calls that a decided entry left unapplied. They must come before all newer writes,
    /// and [`Self::end_requeue`] moves them there.
    ///
    /// Sets aside the writes of the run that is being submitted, and returns them. The caller passes them to
    /// `end_requeue`.
    pub(crate) fn begin_requeue(&mut self) -> RequestList {
        self.writes.swap_run(Vec::new())
    }

    /// Moves the writes that were queued since `begin_requeue` to the front, and restores the interrupted run.
    pub(crate) fn end_requeue(&mut self, interrupted_run: RequestList) {
        let requeued = self.writes.swap_run(interrupted_run);
        self.writes.put_back(requeued);
    }

    /// Whether any request is held.
    pub(crate) fn has_held_requests(&self) -> bool {
        !self.held.is_empty()
    }

    /// Takes the held requests, in their order.
    pub(crate) fn release_held(&mut self, now: Time) -> VecDeque<(Time, Requester, Call)> {
        let held = std::mem::take(&mut self.held);
        // Recount without them, because dispatching will count them again.
        self.recount_waiting(now);
        held
    }
}

/// Whether a call may change anything. One that is not a task, such as a batch of late writes, counts as a write.
fn may_write(call: &Call) -> bool {
    Task::decode(&call.operation).map_or(true, |task| task.step.is_write())
}
