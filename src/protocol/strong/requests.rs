//! Client requests that wait for the log, for a voter, or for the replica to serve again.
//!
//! Requests that share an output are batched. One log entry carries the writes, and one query to a majority serves the
//! reads, except reads that follow a write of the same client. A non-voter forwards requests to a voter (`passing`,
//! `in_flight`, `replies`). The queues are bounded in count, bytes and time.
//!
//! Requests that overflow an entry or a forwarded message wait for its outcome, to keep their order. If it times out,
//! they are refused without effect, because the earlier requests may still be decided.
//!
//! A request that arrives during a switch is held, and runs in the mode that follows. So does a request that the log
//! decides after its epoch has ended.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::log::Log;
use super::restoring::Batch;
use super::{LOOK_INTERVAL, group};
#[cfg(test)]
use crate::protocol::command::operation;
use crate::protocol::command::operation::{Argument, Expiry, Keys, Moment, Operation, Text};
use crate::protocol::command::script::SharedCode;
use crate::protocol::command::task::Task;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::replica_state::{ServiceState, Wait};
#[cfg(test)]
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::{Time, WallTime};
#[cfg(test)]
use crate::protocol::state::Careless;
use crate::protocol::state::Replicated;
use crate::protocol::strong::late::LateBatch;
use crate::protocol::wire::boundary::{Output, Reply, Request};
use crate::protocol::wire::compat::Relayed;
use crate::protocol::wire::ledger::{CALL_BYTES_MAX, Call, CallRef, Entry, Phase};
use crate::protocol::wire::outcome::Failure;
use crate::protocol::wire::outcome::{Answered, Outcome, Refusal, Token};
use crate::protocol::wire::standing::Standing;
use reads::Question;

mod in_flight;
mod passing;
mod reads;
mod replies;
#[cfg(test)]
mod tests;

/// The timeout after which a request fails with an unknown outcome or no quorum. It outlasts any minority failure.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// The round trips added to timeouts on slow links: for forwarding, a takeover and a contested slot.
const ROUND_TRIPS_MAX: u32 = 10;

/// How long a request waits for the end of a switch.
const HELD_PATIENCE: Duration = Duration::from_secs(20);

/// The size limit of a batched entry: large enough to amortise a sync, small enough not to delay the next entry.
const ENTRY_BYTES: usize = 1 << 20;

/// The most entries in flight per voter; further requests are batched. With fewer, a write could miss the next slot.
/// More would only add messages.
const ENTRIES_IN_FLIGHT_MAX: usize = 16;

/// The limit once the entries total [`ENTRY_BYTES`]. A link's queue holds this many maximal entries.
const LARGE_ENTRIES_IN_FLIGHT_MAX: usize = 4;

/// The most requests that wait at one member.
pub(crate) const WAITING_MAX: usize = 262_144;

/// The most bytes of requests that wait at one member.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// The request numbers remembered per member: more than are ever in flight.
const TAKEN_MAX: usize = 8_192;

/// The recipient of a request's outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Asker {
    /// A client here.
    Client(Token, Shape),
    /// The member that forwarded the request, and its request number.
    Peer(NodeId, u64),
    /// An internal request, such as a clock tick or an eviction.
    Nobody,
}

/// The form of a client's reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    /// An outcome, for [`Requests::answered`].
    Task,
    /// The reply to an operation.
    Operated,
    /// The reply to a plain write.
    Written,
    /// The outcome of this member's late writes, for [`Requests::take_late`].
    Late,
}

/// The components that `Requests` borrows.
pub(crate) struct RequestContext<'a> {
    pub(crate) state: &'a mut Replicated,
    pub(crate) peers: &'a Peers,
    pub(crate) standing: &'a Standing,
    pub(crate) log: &'a mut Log,
    pub(crate) now: Time,
    pub(crate) output: &'a mut Output,
}

/// Requests that wait for the same thing.
pub(crate) type Waiting = Vec<(Asker, Call)>;

/// The approximate encoded size of each call.
fn sizes(waiting: &[(Asker, Call)]) -> impl Iterator<Item = usize> {
    waiting
        .iter()
        .map(|(_, call)| call.operation.len() + if call.ticket.is_some() { 72 } else { 32 })
}

/// How many leading items fit into one entry or message; at least 1.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fit = sizes.take_while(|size| {
        bytes += size;
        bytes <= ENTRY_BYTES
    });
    fit.count().max(1)
}

/// The pending requests at one member.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    late: Option<Outcome>,
    writes: Waiting,
    /// Whether `writes` overflowed the previous entry.
    writes_left: bool,
    reads: Waiting,
    passing: Waiting,
    /// Whether `passing` overflowed the previous forwarded message.
    passing_left: bool,
    held: VecDeque<(Time, Asker, Call)>,
    /// Entries of this voter that are not decided.
    proposed: BTreeMap<u64, Proposed>,
    question: Option<Question>,
    /// Forwarded requests that await a reply.
    passed: in_flight::InFlight,
    pub(super) replies: replies::Replies,
    /// Requests that voters returned unexecuted. Those in `returned_by` return all others until they get `anew`.
    returned: BTreeMap<u64, (Asker, Call)>,
    returned_by: BTreeSet<NodeId>,
    /// Since when voters have returned every request.
    returned_since: Option<Time>,
    /// Busy, lagging or silent voters, and until when to avoid each.
    refusing: BTreeMap<NodeId, Time>,
    outcomes: BTreeMap<NodeId, Vec<(u64, Relayed)>>,
    answered: Answered,
    /// Each member's recently forwarded requests, to drop duplicates.
    taken: BTreeMap<NodeId, (Origin, Taken)>,
    /// Whether this node's disk refuses writes. It then returns forwarded writes to their senders.
    is_unwritable: bool,
    next_entry: u64,

    waiting: usize,
    waiting_bytes: usize,
    /// When `waiting` and `waiting_bytes` were last recounted.
    counted: Option<Time>,
    #[cfg(test)]
    pub(crate) counts: usize,
}

/// The numbers of the requests that one member has forwarded.
#[derive(Debug, Default)]
struct Taken {
    numbers: BTreeSet<u64>,
    /// Numbers up to this one are forgotten, and count as duplicates.
    forgotten: u64,
    /// Whether the member's requests are returned until it acknowledges the first return.
    returns: bool,
}

impl Taken {
    /// Whether a number is new.
    fn take(&mut self, number: u64) -> bool {
        if number <= self.forgotten || !self.numbers.insert(number) {
            return false;
        }
        if self.numbers.len() > TAKEN_MAX
            && let Some(least) = self.numbers.pop_first()
        {
            self.forgotten = least;
        }
        true
    }
}

#[derive(Debug)]
struct Proposed {
    deadline: Time,
    bytes: usize,
    askers: Vec<Asker>,
}

impl Requests {
    /// Whether no request or reply is queued for sending.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty()
            && self.reads.is_empty()
            && self.passing.is_empty()
            && self.returned.is_empty()
            && self.outcomes.is_empty()
    }

    pub(crate) fn writes_gathered(&self) -> usize {
        self.writes.len()
    }

    /// Whether no entry of this voter is under way.
    pub(crate) fn is_answered(&self) -> bool {
        self.proposed.is_empty()
    }

    /// Whether any request needs the poll timer.
    pub(crate) fn waits(&self) -> bool {
        !self.writes.is_empty()
            || !self.reads.is_empty()
            || !self.held.is_empty()
            || !self.proposed.is_empty()
            || self.question.is_some()
            || !self.passed.is_empty()
            || !self.returned.is_empty()
    }

    /// Notes a forwarded request. Returns false for a duplicate.
    pub(crate) fn takes(&mut self, peer: NodeId, incarnation: Origin, number: u64) -> bool {
        let (of, taken) = self.taken.entry(peer).or_insert((incarnation, Taken::default()));
        if *of != incarnation {
            (*of, *taken) = (incarnation, Taken::default());
        }
        taken.take(number)
    }

    /// Whether this member currently returns the requests of `peer`.
    fn returns(&self, peer: NodeId) -> bool {
        self.taken.get(&peer).is_some_and(|(_, taken)| taken.returns)
    }

    /// How many entries may be under way.
    fn in_flight_max(&self, depth: Option<usize>) -> usize {
        match self.proposed.values().map(|entry| entry.bytes).sum() {
            _ if self.writes_left => 1,
            ..ENTRY_BYTES => depth.unwrap_or(ENTRIES_IN_FLIGHT_MAX),
            _ => LARGE_ENTRIES_IN_FLIGHT_MAX,
        }
    }

    /// Requeues the waiting reads, because replies to a former voter id no longer count.
    pub(crate) fn reopen_question(&mut self) {
        self.reads.extend(self.question.take().into_iter().flat_map(|it| it.reads));
    }

    /// Removes a proposed entry, and returns its askers.
    pub(crate) fn decided(&mut self, number: u64) -> Option<Vec<Asker>> {
        self.proposed.remove(&number).map(|entry| entry.askers)
    }

    /// Turns a client's request into a call.
    pub(crate) fn intake(
        &mut self,
        state: &Replicated,
        token: Token,
        request: &Request<'_>,
        output: &mut Output,
    ) -> Option<(Asker, Call)> {
        let written = |operation| (operation, Moment::default(), Shape::Written);
        let made;
        let in_order = matches!(request, Request::OperateInOrder { .. });
        let (operation, moment, shape) = match request {
            Request::Operate { operation, moment }
            | Request::OperateInOrder { operation, moment } => {
                (*operation, *moment, Shape::Operated)
            }
            Request::Push { .. } => {
                output.reply.push((token, Reply::Refused(Refusal::Later)));
                return None;
            }
            Request::Set { key, value } => {
                made = written(Operation::set(Argument(key), Argument(value), Expiry::None));
                (&made.0, made.1, made.2)
            }
            Request::SetAll(pairs) => {
                let pairs = pairs.iter().map(|(key, value)| (Argument(key), Argument(value)));
                made = written(Operation::Text(Text::SetMany(pairs.collect())));
                (&made.0, made.1, made.2)
            }
            Request::Delete(keys) => {
                let keys = keys.iter().map(|key| Argument(key)).collect();
                made = (Operation::Keys(Keys::Delete(keys)), Moment::default(), Shape::Written);
                (&made.0, made.1, made.2)
            }
            _ => return None,
        };
        let asker = Asker::Client(token, shape);
        let call =
            self.call_of(state, asker, &Task::from(operation.clone()), moment, in_order, output);
        Some((asker, call?))
    }

    /// Turns a task into a call, unless it is refused for lack of memory.
    pub(crate) fn call_of(
        &mut self,
        state: &Replicated,
        asker: Asker,
        task: &Task<'_>,
        moment: Moment,
        in_order: bool,
        output: &mut Output,
    ) -> Option<Call> {
        let is_full = state.is_full();
        if is_full && task.step.may_grow() {
            self.answer(asker, Outcome::failed(Refusal::OutOfMemory), output);
            return None;
        }
        Some(Call {
            operation: task.encode_at(state.level().get(), is_full),
            moment,
            in_order,
            ticket: None,
        })
    }

    /// While set, forwarded writes are returned, so that a voter with a working disk takes them.
    pub(crate) fn set_unwritable(&mut self, is_unwritable: bool) {
        self.is_unwritable = is_unwritable;
    }

    /// Counts a call as waiting. Returns `None` if it is refused or sent back.
    pub(crate) fn admit(
        &mut self,
        now: Time,
        asker: Asker,
        call: Call,
        output: &mut Output,
    ) -> Option<Call> {
        if let Asker::Peer(peer, _) = asker
            && (self.returns(peer) || self.is_unwritable && writes(&call))
        {
            self.send_elsewhere(asker, call);
            return None;
        }
        let (most, most_bytes) = (WAITING_MAX, WAITING_BYTES_MAX);
        if call.operation.len() > CALL_BYTES_MAX {
            self.answer(asker, Outcome::failed(Refusal::TooLarge), output);
            return None;
        }
        if self.waiting >= most || self.waiting_bytes >= most_bytes {
            // Recounting for every refusal would be too slow with full queues.
            if self.counted.is_none_or(|at| now.since(at) >= LOOK_INTERVAL) {
                self.count_waiting(now);
            }
            if self.waiting >= most || self.waiting_bytes >= most_bytes {
                self.answer(asker, Outcome::failed(Refusal::Busy), output);
                return None;
            }
        }
        self.waiting += 1;
        self.waiting_bytes += call.operation.len();
        Some(call)
    }

    /// Queues a call as the service state requires. Returns the call if it is to run locally now.
    pub(crate) fn enqueue(
        &mut self,
        cx: &mut RequestContext<'_>,

        service: ServiceState,
        asker: Asker,
        call: Call,
    ) -> Option<Call> {
        match service {
            // Only the log of its own epoch knows whether another copy was applied.
            ServiceState::Local | ServiceState::Propose
                if call.ticket.is_some_and(|it| it.epoch != cx.state.epoch()) =>
            {
                self.send_elsewhere(asker, call)
            }
            ServiceState::Local => return Some(call),
            ServiceState::Wait(wait @ Wait::Superseded) => {
                self.answer(
                    asker,
                    Outcome::failed(Failure::Waited(Refusal::NoQuorum, wait)),
                    cx.output,
                );
            }
            ServiceState::Halted => {
                self.answer(asker, Outcome::failed(Refusal::NoQuorum), cx.output)
            }
            // Only this member's own clients wait for its late writes.
            ServiceState::Wait(Wait::LateWrites)
                if cx.standing.has_log()
                    && matches!(asker, Asker::Peer(..) | Asker::Client(_, Shape::Late)) =>
            {
                self.send_elsewhere(asker, call)
            }
            // The sender may be the missing voter, and can vote only after its late writes have merged.
            ServiceState::Wait(Wait::MoreVoters)
                if cx.log.follows(cx.standing) && LateBatch::decode(&call.operation).is_some() =>
            {
                self.writes.push((asker, call))
            }
            ServiceState::Wait(_) if matches!(asker, Asker::Client(_, Shape::Late)) => {
                self.answer(asker, Outcome::failed(Refusal::Switching), cx.output)
            }
            ServiceState::Wait(_) => {
                self.held.push_back((cx.now + HELD_PATIENCE, asker, call));
            }
            ServiceState::Forward => self.send_elsewhere(asker, call),
            ServiceState::Propose if !cx.log.has_quorum(cx.state, cx.peers, cx.standing) => {
                self.answer(asker, Outcome::failed(Refusal::NoQuorum), cx.output);
            }
            ServiceState::Propose if goes_through_the_log(cx.state, &call) => {
                self.writes.push((asker, call));
            }
            ServiceState::Propose => self.reads.push((asker, call)),
        }
        None
    }

    /// Recounts the waiting requests, because replies do not decrement the counters.
    fn count_waiting(&mut self, now: Time) {
        self.counted = Some(now);
        #[cfg(test)]
        {
            self.counts += 1;
        }
        let proposed: usize = self.proposed.values().map(|entry| entry.askers.len()).sum();
        let asked = self.question.as_ref().map_or(&[][..], |question| &question.reads);
        let gathered = self.writes.len() + self.reads.len() + self.passing.len();
        let gathered = gathered + self.returned.len();
        self.waiting = proposed + asked.len() + gathered + self.held.len() + self.passed.size().0;
        let bytes = |calls: &[(Asker, Call)]| -> usize {
            calls.iter().map(|(_, call)| call.operation.len()).sum()
        };
        let held: usize = self.held.iter().map(|(.., call)| call.operation.len()).sum();
        let returned: usize = self.returned.values().map(|(_, call)| call.operation.len()).sum();
        self.waiting_bytes = bytes(&self.writes)
            + bytes(&self.reads)
            + bytes(&self.passing)
            + bytes(asked)
            + returned
            + held
            + self.passed.size().1;
    }

    /// Delivers an outcome to its asker.
    pub(crate) fn answer(&mut self, asker: Asker, outcome: Outcome, output: &mut Output) {
        match asker {
            Asker::Client(token, Shape::Task) => self.answered.push((token, outcome)),
            Asker::Client(token, Shape::Operated) => output.reply.push((token, outcome.into())),
            Asker::Client(token, Shape::Written) => {
                output.reply.push((token, Reply::of_write(outcome)));
            }
            Asker::Client(_, Shape::Late) => self.late = Some(outcome),
            Asker::Peer(peer, number) => {
                self.outcomes.entry(peer).or_default().push((number, outcome.into()));
            }
            Asker::Nobody => {}
        }
    }

    pub(crate) fn take_late(&mut self) -> Option<Outcome> {
        self.late.take()
    }

    /// The outcomes that the shard's caller has yet to take.
    pub(crate) fn answered(&mut self) -> &mut Answered {
        &mut self.answered
    }

    /// Proposes the queued writes, and starts a query for the queued reads.
    pub(crate) fn propose(&mut self, cx: &mut RequestContext<'_>) {
        let depth = cx.log.pipeline_depth(cx.peers, cx.standing);
        // Limiting the entries in flight makes batches larger. Entries may be decided in any order, so one entry's
        // overflow waits for its decision. That keeps a client's pipelined writes in order.
        if !self.writes.is_empty() && self.proposed.len() < self.in_flight_max(depth) {
            let count = fitting(sizes(&self.writes));
            let rest = self.writes.split_off(count);
            self.writes_left = !rest.is_empty();
            let writes = std::mem::replace(&mut self.writes, rest);
            let (askers, calls) = writes.into_iter().unzip();
            self.propose_calls(cx, askers, calls);
        }
        #[cfg(test)]
        if cx.state.is_careless(Careless::ReadsAlone) {
            let reads = std::mem::take(&mut self.reads);
            self.answer_reads(cx, reads);
        }
        self.ask_marks(cx);
    }

    /// Proposes an empty entry, one at a time, until a reconfiguration takes effect. Returns whether it proposed one.
    pub(crate) fn hasten_reconfiguration(&mut self, cx: &mut RequestContext<'_>) -> bool {
        let is_due = cx.log.awaits_reconfiguration(cx.standing) && self.is_answered();
        if is_due {
            self.propose_calls(cx, Vec::new(), Vec::new());
        }
        is_due && !self.is_answered()
    }

    /// Proposes an empty entry if other voters are ahead and nothing more arrives. The answers bring what is missing.
    pub(crate) fn catch_up(&mut self, cx: &mut RequestContext<'_>) {
        if cx.log.is_stuck(cx.peers, cx.standing, cx.now, self.is_answered()) {
            self.propose_calls(cx, Vec::new(), Vec::new());
        }
    }

    fn propose_calls(&mut self, cx: &mut RequestContext<'_>, askers: Vec<Asker>, calls: Vec<Call>) {
        #[cfg(test)]
        let askers = match cx.state.is_careless(Careless::AnswersEarly) {
            true => self.answer_early(cx.state, askers, &calls, cx.output),
            false => askers,
        };
        let number = self.next_entry;
        self.next_entry += 1;
        let calls = cx.log.timed(cx.state, cx.standing, cx.now, calls);
        let (by, epoch) = (cx.log.incarnation().unwrap_or_default(), cx.standing.ledger.epoch);
        let mut code = SharedCode::default();
        let shortened: Vec<_> = calls.iter().map(|call| code.omit(&call.operation)).collect();
        let refs = calls.iter().zip(&shortened).map(|(call, shortened)| CallRef {
            operation: shortened.as_ref().unwrap_or(&call.operation),
            ..call.into()
        });
        let entry = Entry::Calls {
            by,
            number,
            epoch,
            calls: refs.collect(),
            rewinds: cx.standing.ledger.rewinds,
        };
        let entry = entry.encode();
        let bytes = entry.len();
        let refusal = match cx.log.propose(cx.now, entry) {
            Ok(()) => {
                self.proposed
                    .insert(number, Proposed { deadline: cx.now + PATIENCE, bytes, askers });
                return;
            }
            // This member no longer votes.
            Err(group::Refused::Stopped) => {
                let calls = askers.into_iter().zip(calls);
                if self.proposed.is_empty() {
                    return calls.for_each(|(asker, call)| self.send_elsewhere(asker, call));
                }
                // Earlier entries may still be decided, so these calls wait.
                self.writes.splice(..0, calls);
                self.writes_left = true;
                return;
            }
            Err(group::Refused::TooLarge) => Refusal::TooLarge,
            Err(group::Refused::Busy) => Refusal::Busy,
        };
        for asker in askers {
            self.answer(asker, Outcome::failed(refusal), cx.output);
        }
        // Another voter may still propose the refused calls, and their overflow must not overtake them.
        if calls.iter().any(|call| call.ticket.is_some()) && std::mem::take(&mut self.writes_left) {
            let overflow = self.take_writes();
            self.refuse_all(overflow, Refusal::Busy, cx.output);
        }
    }

    /// A deliberate bug for tests: replies to writes before they are decided.
    #[cfg(test)]
    fn answer_early(
        &mut self,
        state: &Replicated,
        askers: Vec<Asker>,
        calls: &[Call],
        output: &mut Output,
    ) -> Vec<Asker> {
        for (asker, call) in askers.into_iter().zip(calls) {
            let task = Task::decode(&call.operation).expect("it was encoded here");
            let origin = state.config().origin;
            let (store, mode) = (state.store(), operation::Mode::Strong);
            let executed = task.execute(store, call.moment, mode, origin, false);
            let (epoch, lamport) = (state.epoch(), state.lamport());
            let written = state.name(Stamp { epoch, lamport, origin }, Dot { origin, seq: 1 });
            let written = (!executed.cells.is_empty()).then_some(written);
            self.answer(asker, Outcome::answered(executed.answer).with(written), output);
        }
        Vec::new()
    }

    fn refuse_all(&mut self, calls: Waiting, refusal: Refusal, output: &mut Output) {
        for (asker, _) in calls {
            self.answer(asker, Outcome::failed(refusal), output);
        }
    }

    /// Fails the requests that have timed out. `is_awaited`: strong mode is pending, and no switch has begun.
    pub(crate) fn give_up(
        &mut self,
        cx: &mut RequestContext<'_>,

        service: ServiceState,
        is_awaited: bool,
    ) {
        let has_quorum = cx.log.has_quorum(cx.state, cx.peers, cx.standing);
        let is_switching = cx.standing.ledger.phase != Phase::Settled;
        let slack = cx.peers.slack.times(ROUND_TRIPS_MAX, cx.now);
        let mut refused: Vec<(Asker, Refusal)> = Vec::new();
        if !has_quorum {
            let gathered = self.writes.drain(..).chain(self.reads.drain(..));
            refused.extend(gathered.map(|(asker, _)| (asker, Refusal::NoQuorum)));
        }
        // The long timeout needs a quorum or a running switch. Otherwise the wait may never end.
        let (early, refusal) = match (is_awaited, has_quorum || is_switching) {
            (false, true) if cx.standing.has_late_writes => {
                (HELD_PATIENCE - PATIENCE, Refusal::Switching)
            }
            (false, true) => (Duration::ZERO, Refusal::Switching),
            (false, false) => (HELD_PATIENCE - PATIENCE, Refusal::NoQuorum),
            (true, _) => (HELD_PATIENCE - PATIENCE, Refusal::NotBegun),
        };
        let late = self.held.partition_point(|(deadline, ..)| *deadline + slack <= cx.now + early);
        let failure = match service {
            ServiceState::Wait(wait) => Failure::Waited(refusal, wait),
            _ => refusal.into(),
        };
        for (_, asker, _) in Vec::from_iter(self.held.drain(..late)) {
            self.answer(asker, Outcome::failed(failure.clone()), cx.output);
        }
        let late: Vec<u64> = self
            .proposed
            .iter()
            .filter(|(_, entry)| entry.deadline + slack <= cx.now)
            .map(|(number, _)| *number)
            .collect();
        if self.writes_left && !late.is_empty() {
            let behind = self.writes.drain(..);
            refused.extend(behind.map(|(asker, _)| (asker, Refusal::Busy)));
            self.writes_left = false;
        }
        for number in late {
            let askers = self.decided(number).unwrap_or_default();
            refused.extend(askers.into_iter().map(|asker| (asker, Refusal::Unknown)));
        }
        let question = self.question.take_if(|question| question.deadline + slack <= cx.now);
        let reads = question.into_iter().flat_map(|question| question.reads);
        refused.extend(reads.map(|(asker, _)| (asker, Refusal::NoQuorum)));
        for (asker, refusal) in refused {
            self.answer(asker, Outcome::failed(refusal), cx.output);
        }
        self.fail_over(cx);
    }

    /// Takes the gathered writes, so that earlier ones can be queued before them.
    pub(crate) fn take_writes(&mut self) -> Waiting {
        std::mem::take(&mut self.writes)
    }

    pub(crate) fn put_back_writes(&mut self, writes: Waiting) {
        self.writes.extend(writes);
    }

    /// Whether any request is held by a `Wait` state.
    pub(crate) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Takes the held requests, in their order.
    pub(crate) fn release_held(&mut self, now: Time) -> VecDeque<(Time, Asker, Call)> {
        let held = std::mem::take(&mut self.held);
        // Dispatching will count them again.
        self.count_waiting(now);
        held
    }
}

/// Whether a call may change anything.
fn writes(call: &Call) -> bool {
    Task::decode(&call.operation).map_or(true, |task| task.step.is_write())
}

/// Whether a call needs a log entry: it writes, must follow earlier writes, or depends on the log's time.
fn goes_through_the_log(state: &Replicated, call: &Call) -> bool {
    // In the log an undecodable call would halt every voter. The read path refuses it.
    let Ok(Task { context, step }) = Task::decode(&call.operation) else {
        return Batch::decode(&call.operation).is_some()
            || LateBatch::decode(&call.operation).is_some();
    };
    let ends = |key: &Argument<'_>| {
        state
            .store()
            .reader()
            .look(&context.database.stored(key), WallTime(0), |shown| shown.deadline().is_some())
    };
    call.in_order
        || step.is_write()
        || step.reads_clock()
        || step.needs_store() && state.store().first_deadline().is_some()
        || step.keys().iter().any(ends)
}
