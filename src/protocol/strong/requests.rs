//! Clients' requests that are not answered at once: through the log, by a voter, or later.
//!
//! Requests that come while one output is shared gather, and are proposed together: one entry of the
//! log carries them all, and one question to a majority serves all reads but those behind writes of the
//! same client. A member that does not vote passes them to a voter, once: if the answer does not come, the
//! outcome is unknown, and that is what the client is told. What waits is bounded in number, bytes and time.
//!
//! What an entry, or a word to a voter, has no room for waits until it is decided, so that it is done behind
//! it. If that takes too long it is refused, as nothing was done of it: what went before may still be decided.
//!
//! A request that comes while a switch is under way is held, and goes on in whatever mode follows. One
//! that the log decides after its epoch has ended is not applied, and goes on likewise.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::reads::Question;
use super::{LOOK_INTERVAL, Posture, group};
#[cfg(test)]
use crate::protocol::command::operation;
use crate::protocol::command::operation::{
    Answer, Expiry, Keys, Moment, Operation, Refused as Declined, Text, When, Word,
};
use crate::protocol::model::id::{NodeId, Origin};
#[cfg(test)]
use crate::protocol::model::stamp::Dot;
#[cfg(test)]
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::shard::Careless;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::{Output, Reply, Request, Token};
use crate::protocol::wire::ledger::{CALL_BYTES_MAX, Call, CallRef, Entry, Phase};
use crate::protocol::wire::outcome::{Outcome, Refusal};

mod passing;

/// How long a request waits until the client is told that its outcome is not known, or that there is
/// no quorum: longer than any failure of a minority takes.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);

/// How many round trips that may take on slow links: forwarding, the wait for a takeover, and a contested slot.
const ROUND_TRIPS_MAX: u32 = 10;

/// How long a request waits for the end of a switch.
const HELD_PATIENCE: Duration = Duration::from_secs(20);

/// The most bytes of one entry that is made of several requests: enough to make a sync cheap, few
/// enough that the next entry need not wait for it.
const ENTRY_BYTES: usize = 1 << 20;

/// How many entries of one voter may be under way before what comes gathers for the next one: enough that a write
/// reaches the primary before the next slot begins, and few messages.
const ENTRIES_IN_FLIGHT_MAX: usize = 16;

/// The same once they have [`ENTRY_BYTES`] together: so many of the longest fit into the queue of a link.
const LARGE_ENTRIES_IN_FLIGHT_MAX: usize = 4;

/// The most requests that wait at one member.
pub(crate) const WAITING_MAX: usize = 262_144;

/// The most bytes of requests that wait at one member.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// How many numbers of requests are remembered of each member: more than are ever under way.
const TAKEN_MAX: usize = 8_192;

/// Who waits for an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Asker {
    /// A client here.
    Client(Token, Shape),
    /// A member that has passed it on, under its number.
    Peer(NodeId, u64),
    /// Nobody: it was proposed for the sake of its time.
    Nobody,
}

/// What a client's answer looks like.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    /// As that of an operation.
    Operated,
    /// As that of a plain write.
    Written,
}

/// Requests that wait for the same thing.
pub(crate) type Waiting = Vec<(Asker, Call)>;

/// About how many bytes each of these takes.
fn sizes(waiting: &[(Asker, Call)]) -> impl Iterator<Item = usize> {
    waiting.iter().map(|(_, call)| call.operation.len() + 32)
}

/// How many of such sizes fit into one entry, or one word: all that came together, if they can.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fit = sizes.take_while(|size| {
        bytes += size;
        bytes <= ENTRY_BYTES
    });
    fit.count().max(1)
}

/// What waits.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    writes: Waiting,
    /// Whether they are what an entry had no room for.
    writes_left: bool,
    pub(crate) reads: Waiting,
    passing: Waiting,
    /// Whether they are what a word to a voter had no room for.
    passing_left: bool,
    held: VecDeque<(Time, Asker, Call)>,
    /// Entries of this voter that are not decided.
    proposed: BTreeMap<u64, Proposed>,
    pub(crate) question: Option<Question>,
    /// What was passed to voters.
    passed: BTreeMap<u64, Passed>,
    /// What was given back, and who has done so since the last of it went out.
    returned: BTreeMap<u64, (Asker, Call)>,
    returned_by: BTreeSet<NodeId>,
    /// Since when all that voters were asked for was given back.
    returned_since: Option<Time>,
    /// Voters that had too much to do, or are not so far yet, and until when others are asked rather.
    refusing: BTreeMap<NodeId, Time>,
    outcomes: BTreeMap<NodeId, Vec<(u64, Outcome)>>,
    /// What members have passed on lately: none of it is done twice.
    taken: BTreeMap<NodeId, (Origin, Taken)>,
    next_entry: u64,
    next_passed: u64,
    waiting: usize,
    waiting_bytes: usize,
    /// When that was last counted, and how often it was.
    counted: Option<Time>,
    #[cfg(test)]
    pub(crate) counts: usize,
}

/// The numbers of requests that one member has passed on.
#[derive(Debug, Default)]
struct Taken {
    numbers: BTreeSet<u64>,
    /// All up to this one are forgotten, and not taken any more.
    forgotten: u64,
    /// Whether what comes is given back until the member has heard of that.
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

#[derive(Debug)]
struct Passed {
    to: NodeId,
    deadline: Time,
    asker: Asker,
    writes: bool,
}

impl Requests {
    /// Whether nothing has gathered.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty()
            && self.reads.is_empty()
            && self.passing.is_empty()
            && self.returned.is_empty()
            && self.outcomes.is_empty()
    }

    /// How many writes have gathered.
    pub(crate) fn writes_gathered(&self) -> usize {
        self.writes.len()
    }

    /// Whether no entry of this voter is under way.
    pub(crate) fn is_answered(&self) -> bool {
        self.proposed.is_empty()
    }

    /// Whether anybody waits.
    pub(crate) fn waits(&self) -> bool {
        !self.writes.is_empty()
            || !self.reads.is_empty()
            || !self.held.is_empty()
            || !self.proposed.is_empty()
            || self.question.is_some()
            || !self.passed.is_empty()
            || !self.returned.is_empty()
    }

    /// Whether a request of a member's life was not taken before.
    fn takes(&mut self, peer: NodeId, life: Origin, number: u64) -> bool {
        let (of, taken) = self.taken.entry(peer).or_insert((life, Taken::default()));
        if *of != life {
            (*of, *taken) = (life, Taken::default());
        }
        taken.take(number)
    }

    /// Whether what a member passes on is given back.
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

    /// Asks anew for the reads that wait: what was answered to a former voter counts for nobody else.
    pub(crate) fn reopen_question(&mut self) {
        self.reads.extend(self.question.take().into_iter().flat_map(|it| it.reads));
    }

    /// Who waits for this entry.
    pub(crate) fn decided(&mut self, number: u64) -> Option<Vec<Asker>> {
        self.proposed.remove(&number).map(|entry| entry.askers)
    }
}

impl Shard {
    /// Takes in a client's request if it is not to be answered at once; says whether it did.
    pub(crate) fn defer(
        &mut self,
        now: Time,
        token: Token,
        request: &Request<'_>,
        output: &mut Output,
    ) -> bool {
        if self.posture() == Posture::Direct {
            return false;
        }
        let text = |text| (Operation::Text(text), Moment::default(), Shape::Written);
        let made;
        let in_order = matches!(request, Request::OperateInOrder { .. });
        let (operation, moment, shape) = match request {
            Request::Operate { operation, moment }
            | Request::OperateInOrder { operation, moment } => {
                (*operation, *moment, Shape::Operated)
            }
            Request::Push { .. } => {
                output.reply.push((token, Reply::Refused(Refusal::Later)));
                return true;
            }
            Request::Set { key, value } => {
                let (key, value) = (Word(key), Word(value));
                let (expiry, when) = (Expiry::None, When::Always);
                made = text(Text::Set { key, value, expiry, when, get: false });
                (&made.0, made.1, made.2)
            }
            Request::SetAll(pairs) => {
                let pairs = pairs.iter().map(|(key, value)| (Word(key), Word(value)));
                made = text(Text::SetMany(pairs.collect()));
                (&made.0, made.1, made.2)
            }
            Request::Delete(keys) => {
                let keys = keys.iter().map(|key| Word(key)).collect();
                made = (Operation::Keys(Keys::Delete(keys)), Moment::default(), Shape::Written);
                (&made.0, made.1, made.2)
            }
            _ => return false,
        };
        let asker = Asker::Client(token, shape);
        if self.state.is_full() && operation.may_grow() {
            self.answer(asker, Outcome::Refused(Refusal::OutOfMemory), output);
            return true;
        }
        let call = Call { operation: operation.encode(), moment, in_order };
        self.dispatch(now, asker, call, output);
        true
    }

    /// Sends a request on its way, by what holds now.
    pub(crate) fn dispatch(&mut self, now: Time, asker: Asker, call: Call, output: &mut Output) {
        let requests = &mut self.strong.requests;
        if let Asker::Peer(peer, _) = asker
            && requests.returns(peer)
        {
            return self.send_elsewhere(asker, call, output);
        }
        let (most, most_bytes) = (WAITING_MAX, WAITING_BYTES_MAX);
        if call.operation.len() > CALL_BYTES_MAX {
            return self.answer(asker, Outcome::Refused(Refusal::TooLarge), output);
        }
        if requests.waiting >= most || requests.waiting_bytes >= most_bytes {
            // Not for each that is refused: there may be very many of both.
            if requests.counted.is_none_or(|at| now.since(at) >= LOOK_INTERVAL) {
                self.count_waiting(now);
            }
            let requests = &self.strong.requests;
            if requests.waiting >= most || requests.waiting_bytes >= most_bytes {
                return self.answer(asker, Outcome::Refused(Refusal::Busy), output);
            }
        }
        self.strong.requests.waiting += 1;
        self.strong.requests.waiting_bytes += call.operation.len();
        match self.posture() {
            Posture::Direct => self.execute_here(now, asker, &call, output),
            Posture::Held if self.is_superseded() => {
                self.answer(asker, Outcome::Refused(Refusal::NoQuorum), output);
            }
            Posture::Held => {
                self.strong.requests.held.push_back((now + HELD_PATIENCE, asker, call));
            }
            Posture::Forward => self.send_elsewhere(asker, call, output),
            Posture::Log if !self.has_quorum() => {
                self.answer(asker, Outcome::Refused(Refusal::NoQuorum), output);
            }
            Posture::Log if self.goes_through_the_log(&call) => {
                self.strong.requests.writes.push((asker, call));
            }
            Posture::Log => self.strong.requests.reads.push((asker, call)),
        }
        if self.strong.log.next.is_none() {
            self.strong.log.next = Some(now + LOOK_INTERVAL);
        }
    }

    /// Sends requests on their way that were in an entry and not done, before those that came after them.
    pub(crate) fn go_on_anew(
        &mut self,
        now: Time,
        undone: impl Iterator<Item = (Asker, Call)>,
        output: &mut Output,
    ) {
        let later = std::mem::take(&mut self.strong.requests.writes);
        undone.for_each(|(asker, call)| self.dispatch(now, asker, call, output));
        self.strong.requests.writes.extend(later);
    }

    /// Counts anew what waits, as answers are not counted one by one.
    fn count_waiting(&mut self, now: Time) {
        let requests = &mut self.strong.requests;
        requests.counted = Some(now);
        #[cfg(test)]
        {
            requests.counts += 1;
        }
        let proposed: usize = requests.proposed.values().map(|entry| entry.askers.len()).sum();
        let asked = requests.question.as_ref().map_or(&[][..], |question| &question.reads);
        let gathered = requests.writes.len() + requests.reads.len() + requests.passing.len();
        let gathered = gathered + requests.returned.len();
        requests.waiting =
            proposed + asked.len() + gathered + requests.held.len() + requests.passed.len();
        let bytes = |calls: &[(Asker, Call)]| -> usize {
            calls.iter().map(|(_, call)| call.operation.len()).sum()
        };
        let held: usize = requests.held.iter().map(|(.., call)| call.operation.len()).sum();
        let returned: usize =
            requests.returned.values().map(|(_, call)| call.operation.len()).sum();
        requests.waiting_bytes = bytes(&requests.writes)
            + bytes(&requests.reads)
            + bytes(&requests.passing)
            + bytes(asked)
            + returned
            + held;
    }

    /// Whether a majority of the voters can be reached, as far as links tell.
    pub(crate) fn has_quorum(&self) -> bool {
        self.strong.log.has_quorum(&self.state, self.gossip.peers(), &self.strong.standing)
    }

    /// Whether what clients ask can be done, as far as links tell: who does not vote needs one voter only.
    pub fn reaches_voters(&self) -> bool {
        match self.posture() {
            _ if self.is_superseded() || self.is_recovering() => false,
            Posture::Direct => true,
            Posture::Forward => self.voter_for_requests().is_some(),
            Posture::Held | Posture::Log => {
                self.strong.ledger().seats.is_empty() || self.has_quorum()
            }
        }
    }

    /// Executes a request as eventual mode does.
    fn execute_here(&mut self, now: Time, asker: Asker, call: &Call, output: &mut Output) {
        let Ok(operation) = Operation::decode(&call.operation) else {
            let answer = Answer::Refused(Declined::Syntax);
            return self.answer(asker, Outcome::Executed { answer, written: None }, output);
        };
        self.state.tick(now);
        let outcome = match self.operate(now, &operation, call.moment, output) {
            Reply::Operated { answer, written } => Outcome::Executed { answer, written },
            Reply::OutOfMemory => Outcome::Refused(Refusal::OutOfMemory),
            _ => Outcome::Refused(Refusal::TooLarge),
        };
        self.answer(asker, outcome, output);
    }

    /// Answers whoever waits.
    pub(crate) fn answer(&mut self, asker: Asker, outcome: Outcome, output: &mut Output) {
        let (token, shape) = match asker {
            Asker::Client(token, shape) => (token, shape),
            Asker::Nobody => return,
            Asker::Peer(peer, number) => {
                self.strong.requests.outcomes.entry(peer).or_default().push((number, outcome));
                return;
            }
        };
        let reply = match (shape, outcome) {
            (_, Outcome::Refused(refusal)) => Reply::Refused(refusal),
            (_, Outcome::Returned(_)) => Reply::Refused(Refusal::Busy),
            (Shape::Operated, Outcome::Executed { answer, written }) => {
                Reply::Operated { answer, written }
            }
            (Shape::Written, Outcome::Executed { answer, written }) => match (answer, written) {
                (Answer::Refused(Declined::Reserved), _) => Reply::Reserved,
                (Answer::Refused(_), _) => Reply::TooLarge,
                (answer, Some((stamp, dot))) => {
                    let changed = match answer {
                        Answer::Integer(changed) => usize::try_from(changed).unwrap_or(0),
                        _ => 0,
                    };
                    Reply::Written { stamp, dot, changed }
                }
                (_, None) => Reply::Nothing,
            },
        };
        output.reply.push((token, reply));
    }

    /// Lets go on what was held, in its order, once it may.
    pub(crate) fn settle_posture(&mut self, now: Time, output: &mut Output) {
        if self.strong.requests.held.is_empty() || self.posture() == Posture::Held {
            return;
        }
        let held = std::mem::take(&mut self.strong.requests.held);
        // They are counted once more as they go on.
        self.count_waiting(now);
        for (_, asker, call) in held {
            self.dispatch(now, asker, call, output);
        }
        self.propose_gathered(now, output);
    }

    /// Proposes what has gathered.
    pub(crate) fn propose_gathered(&mut self, now: Time, output: &mut Output) {
        let depth = self.pipeline_depth();
        // What comes while entries are under way gathers: the fewer they are, the less each costs. Two of
        // them may be decided in any order, so what one leaves over waits until it is decided: a client
        // that sends many writes at once sees them done in their order.
        let requests = &mut self.strong.requests;
        if !requests.writes.is_empty() && requests.proposed.len() < requests.in_flight_max(depth) {
            let count = fitting(sizes(&requests.writes));
            let rest = requests.writes.split_off(count);
            requests.writes_left = !rest.is_empty();
            let writes = std::mem::replace(&mut requests.writes, rest);
            let (askers, calls) = writes.into_iter().unzip();
            self.propose_calls(now, askers, calls, output);
        }
        #[cfg(test)]
        if self.state.is_careless(Careless::ReadsAlone) {
            let reads = std::mem::take(&mut self.strong.requests.reads);
            self.answer_reads(reads, output);
        }
        self.ask_marks(now, output);
        self.pass_on(now, output);
    }

    pub(crate) fn propose_calls(
        &mut self,
        now: Time,
        askers: Vec<Asker>,
        calls: Vec<Call>,
        output: &mut Output,
    ) {
        #[cfg(test)]
        let askers = match self.state.is_careless(Careless::AnswersEarly) {
            true => self.answer_early(askers, &calls, output),
            false => askers,
        };
        let requests = &mut self.strong.requests;
        let number = requests.next_entry;
        requests.next_entry += 1;
        let calls = self.timed(now, calls);
        let (by, epoch) = (self.strong.log.life, self.strong.standing.ledger.epoch);
        let entry = Entry::Calls {
            by,
            number,
            epoch,
            calls: calls.iter().map(CallRef::from).collect(),
            rewinds: self.strong.ledger().rewinds,
        };
        let entry = entry.encode();
        let bytes = entry.len();
        let proposed = match &mut self.strong.log.group {
            Some(group) => group.propose(now, entry.into()),
            None => Err(group::Refused::Stopped),
        };
        let refusal = match proposed {
            Ok(()) => {
                self.strong
                    .requests
                    .proposed
                    .insert(number, Proposed { deadline: now + PATIENCE, bytes, askers });
                return;
            }
            // It votes no longer.
            Err(group::Refused::Stopped) => {
                let calls = askers.into_iter().zip(calls);
                let requests = &mut self.strong.requests;
                if requests.proposed.is_empty() {
                    return calls
                        .for_each(|(asker, call)| self.send_elsewhere(asker, call, output));
                }
                // What went before may still be decided.
                requests.writes.splice(..0, calls);
                requests.writes_left = true;
                return;
            }
            Err(group::Refused::TooLarge) => Refusal::TooLarge,
            Err(group::Refused::Busy) => Refusal::Busy,
        };
        for asker in askers {
            self.answer(asker, Outcome::Refused(refusal), output);
        }
    }

    /// Answers writes by what they would do now, which is wrong.
    #[cfg(test)]
    fn answer_early(
        &mut self,
        askers: Vec<Asker>,
        calls: &[Call],
        output: &mut Output,
    ) -> Vec<Asker> {
        for (asker, call) in askers.into_iter().zip(calls) {
            let operation = Operation::decode(&call.operation).expect("it was encoded here");
            let origin = self.state.config.origin;
            let (store, mode) = (&self.state.store, operation::Mode::Strong);
            let executed = operation::execute(store, &operation, call.moment, mode, origin.into());
            let (epoch, lamport) = (self.state.epoch, self.state.lamport);
            let written = (Stamp { epoch, lamport, origin }, Dot { origin, seq: 1 });
            let written = (!executed.cells.is_empty()).then_some(written);
            let answer = executed.answer;
            self.answer(asker, Outcome::Executed { answer, written }, output);
        }
        Vec::new()
    }

    pub(crate) fn refuse_all(&mut self, calls: Waiting, refusal: Refusal, output: &mut Output) {
        for (asker, _) in calls {
            self.answer(asker, Outcome::Refused(refusal), output);
        }
    }

    // What takes too long.

    /// Answers those who have waited too long.
    pub(crate) fn give_up_requests(&mut self, now: Time, output: &mut Output) {
        let has_quorum = self.has_quorum();
        let is_awaited = self.awaits_strong() && !self.is_switching();
        let is_switching = self.strong.ledger().phase != Phase::Settled;
        let slack = self.gossip.peers().slack.times(ROUND_TRIPS_MAX, now);
        let requests = &mut self.strong.requests;
        let mut refused: Vec<(Asker, Refusal)> = Vec::new();
        if !has_quorum {
            let gathered = requests.writes.drain(..).chain(requests.reads.drain(..));
            refused.extend(gathered.map(|(asker, _)| (asker, Refusal::NoQuorum)));
        }
        // A switch ends by itself; a member that is missing has perhaps not been started.
        let (early, refusal) = match (is_awaited, has_quorum || is_switching) {
            (false, true) => (Duration::ZERO, Refusal::Switching),
            (false, false) => (HELD_PATIENCE - PATIENCE, Refusal::NoQuorum),
            (true, _) => (HELD_PATIENCE - PATIENCE, Refusal::NotBegun),
        };
        let late = requests.held.partition_point(|(deadline, ..)| *deadline + slack <= now + early);
        let held = requests.held.drain(..late);
        refused.extend(held.map(|(_, asker, _)| (asker, refusal)));
        let late: Vec<u64> = requests
            .proposed
            .iter()
            .filter(|(_, entry)| entry.deadline + slack <= now)
            .map(|(number, _)| *number)
            .collect();
        if requests.writes_left && !late.is_empty() {
            let behind = requests.writes.drain(..);
            refused.extend(behind.map(|(asker, _)| (asker, Refusal::Busy)));
            requests.writes_left = false;
        }
        for number in late {
            let askers = requests.decided(number).unwrap_or_default();
            refused.extend(askers.into_iter().map(|asker| (asker, Refusal::Unknown)));
        }
        let question = requests.question.take_if(|question| question.deadline + slack <= now);
        let reads = question.into_iter().flat_map(|question| question.reads);
        refused.extend(reads.map(|(asker, _)| (asker, Refusal::NoQuorum)));
        for (asker, refusal) in refused {
            self.answer(asker, Outcome::Refused(refusal), output);
        }
        self.give_up_passed(|passed| passed.deadline + slack <= now, output);
    }
}
