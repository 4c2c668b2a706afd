//! What clients ask of a shard, and the writes that come of it.
//!
//! In eventual mode a request is answered at once: its write is stamped above everything seen here,
//! recorded, pushed and applied. In strong mode `strong` takes requests about keys in first.

use crate::protocol::command::flush;
use crate::protocol::lifecycle::restore::skip_folded;
use std::collections::{BTreeMap, VecDeque};

use smallvec::smallvec;

use super::Shard;
use crate::protocol::command::operation::{
    Answer, End, Executed, Keys, Mode, Moment, Operation, Refused, Word, push_elements,
};
use crate::protocol::command::task::{Context, Performed, Step, Task};
use crate::protocol::lifecycle::budget::{Budget, Contender, Usage};
use crate::protocol::lifecycle::restore::{
    BackedUp, RestoreRefused, Restored, missing, next_write,
};
use crate::protocol::lifecycle::sweep::Sweep;
use crate::protocol::model::cell::{
    CellWrite, Cells, Content, KeptCell, Key, RESERVED_PREFIX, Write,
};
use crate::protocol::model::id::Origin;
use crate::protocol::model::replica_state::ReplicaState;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::why::{Why, Writer};
use crate::protocol::store::Cursor;
use crate::protocol::store::flushed::is_mark;
use crate::protocol::strong::requests::{Asker, Intake, RequestContext, Requests, Shape};
use crate::protocol::strong::{Batch, Posture, Strong};
use crate::protocol::wire::boundary::{Output, Reply, Request, Token};
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::outcome::{Answered, Failure, Outcome, Refusal, Written};

impl Shard {
    /// Answers a request, or takes it in to be answered later; says whether it did the latter.
    pub(crate) fn request(
        &mut self,
        now: Time,
        token: Token,
        request: Request<'_>,
        output: &mut Output,
    ) -> bool {
        let reserved = match request {
            Request::Set { key, .. } => key.starts_with(RESERVED_PREFIX),
            Request::SetAll(pairs) => pairs.iter().any(|(key, _)| key.starts_with(RESERVED_PREFIX)),
            Request::Delete(keys) => keys.iter().any(|key| key.starts_with(RESERVED_PREFIX)),
            _ => false,
        };
        if reserved {
            output.reply.push((token, Reply::Reserved));
            return false;
        }
        if let Request::Operate { moment, .. } = request {
            self.check_time(now, moment.wall);
        }
        if self.defer(now, token, &request, output) {
            return true;
        }
        if request.is_about_keys() {
            self.state.tick(now);
        }
        let reply = match request {
            Request::Operate { operation, moment }
            | Request::OperateInOrder { operation, moment } => {
                self.operate(now, &operation.clone().into(), moment, output).into()
            }
            Request::Push { key, elements, end, moment } => {
                self.push_elements(now, (key, elements, end), moment, output)
            }
            Request::Set { key, value } => {
                Reply::of_write(self.write_string(now, key, value, output))
            }
            Request::SetAll(pairs) => {
                let last: BTreeMap<_, _> = pairs.iter().copied().collect();
                let cells = last.into_iter();
                let cells = cells.map(|(key, value)| self.cell_write(key, value.into()));
                let cells = cells.collect();
                Reply::of_write(answered(self.write(now, cells, output), Answer::Ok))
            }
            Request::Delete(keys) => {
                let (reader, wall) = (
                    self.state.store().reader(),
                    self.expiry.judged_at(&self.state, self.state.wall()),
                );
                let mut found: Vec<_> =
                    keys.iter().copied().filter(|key| reader.contains(key, wall)).collect();
                found.sort_unstable();
                found.dedup();
                let tombstone = |key: &&[u8]| self.cell_write(key, Content::Tombstone);
                let cells: Cells = found.iter().map(tombstone).collect();
                let changed = Answer::count(cells.len());
                Reply::of_write(answered(self.write(now, cells, output), changed))
            }
            Request::Retire { node } => self.retire(now, node, true, output),
            Request::Leave => {
                self.roster.leave();
                self.enroll_self(now, output)
            }
            Request::Stay => self.stay(now, output),
            Request::Rebuild => {
                self.rebuild(now, Distrust::Asked, None, output);
                if self.state.is_resyncing() { Reply::Begun } else { Reply::Nothing }
            }
            Request::Ask { peer, dot } => {
                self.tell_decisions(now, output);
                self.gossip.ask(&mut self.state, token, peer, dot, output);
                return false;
            }
            Request::Switch(order) => {
                self.wish(now, token, order, output);
                return false;
            }
        };
        output.reply.push((token, reply));
        false
    }

    /// Takes a task. Returns its outcome, or `None` if that comes later, with `token`, in [`Self::answered`].
    /// `in_order`: whether a read goes behind the writes before it.
    #[inline]
    pub(crate) fn submit(
        &mut self,
        now: Time,
        token: Token,
        task: &Task<'_>,
        (moment, in_order): (Moment, bool),
        output: &mut Output,
    ) -> Option<Outcome> {
        self.state.set_now(now);
        self.gossip.take_up_pushes(output);
        if self.halted().is_some() {
            return Some(Outcome::failed(Refusal::NoQuorum));
        }
        self.check_time(now, moment.wall);
        if let Step::Wait(wait) = &task.step {
            let answered = self.strong.requests.answered();
            self.waiters.add(now, token, task.context.database, wait, answered);
        } else if self.posture() == Posture::Direct {
            self.state.tick(now);
            self.is_unsettled = true;
            let outcome = self.operate(now, task, moment, output);
            return Some(self.advised(outcome));
        } else if task.step.has_script()
            && task.step.is_write()
            && let Some(conflict) = self.roster.script_conflict(self.wire_level())
        {
            return Some(Outcome::failed(Failure::ScriptConflict(conflict)));
        } else {
            let asker = Asker::Client(token, Shape::Task);
            if let Some(call) =
                self.strong.requests.call_of(&self.state, asker, task, (moment, in_order), output)
            {
                self.dispatch(now, asker, call, output);
            }
        }
        let (_, outcome) = self.answered().pop_if(|(of, _)| *of == token)?;
        Some(self.advised(outcome))
    }

    /// A plain `SET`, without the cost of a task. `None` unless the shard answers at once.
    #[inline]
    pub(crate) fn set(
        &mut self,
        now: Time,
        (key, value): (&[u8], &[u8]),
        output: &mut Output,
    ) -> Option<Outcome> {
        if self.posture() != Posture::Direct
            || self.halted().is_some()
            || key.starts_with(RESERVED_PREFIX)
        {
            return None;
        }
        self.state.set_now(now);
        self.gossip.take_up_pushes(output);
        self.state.tick(now);
        self.is_unsettled = true;
        let outcome = self.write_string(now, key, value, output);
        Some(self.advised(outcome))
    }

    /// The outcomes that have come later. The caller takes them after [`Self::finish`], and passes them on when it
    /// does the output's replies.
    pub(crate) fn answered(&mut self) -> &mut Answered {
        self.strong.requests.answered()
    }

    /// Adds the remedy to an out-of-memory error that an absent member causes.
    #[inline]
    fn advised(&self, outcome: Outcome) -> Outcome {
        if let Err(full @ (Failure::OutOfMemory | Failure::Refused(Refusal::OutOfMemory))) =
            &outcome.answer
            && let Some(advice) = self.memory_advice()
        {
            return Outcome::failed(Failure::Advised(Box::new(full.clone()), advice));
        }
        outcome
    }

    /// Wakes the blocked clients whose commands can succeed now.
    pub(super) fn settle_waiters(&mut self, now: Time) {
        let answered = self.strong.requests.answered();
        self.waiters.settle(self.state.store(), (now, self.state.wall()), answered);
    }

    /// Takes the node's limit, policy and usage, of which `own` is this replica's part.
    pub(crate) fn follow_budget(&mut self, budget: &Budget, own: Usage) {
        self.state.follow_budget(budget.limit, budget.usage.bytes - own.bytes, budget.can_evict());
        self.eviction.set_policy(budget.policy);
    }

    /// This replica's part of the node's usage. One that is moving in or out is not serving, and evicts nothing.
    #[inline]
    pub(crate) fn memory_usage(&mut self, is_serving: bool) -> Usage {
        self.eviction.forget_changed(&self.state);
        self.eviction.usage(&self.state, || is_serving && self.may_evict())
    }

    /// This replica as [`Budget::choose`] takes it.
    pub(crate) fn contender(&self, usage: Usage) -> Contender<'_> {
        Contender { eviction: &self.eviction, state: &self.state, usage }
    }

    /// Deletes keys that the node has chosen to evict.
    pub(crate) fn evict(&mut self, now: Time, keys: &[Key], output: &mut Output) {
        self.state.set_now(now);
        self.gossip.take_up_pushes(output);
        self.eviction.begin(&self.state, now, keys);
        self.propose_eviction(now, keys, output);
        self.is_unsettled = true;
    }

    /// Proposes again the evictions that have not taken effect.
    #[inline]
    pub(super) fn retry_evictions(&mut self, now: Time, output: &mut Output) {
        if self.eviction.deadline().is_some_and(|at| at <= now) {
            let may_write = self.may_evict();
            let keys = self.eviction.overdue(&self.state, now, may_write);
            self.propose_eviction(now, &keys, output);
        }
    }

    fn may_evict(&self) -> bool {
        self.replica_state() == ReplicaState::Serving
            && self.posture() != Posture::Held
            && self.reaches_voters()
    }

    fn propose_eviction(&mut self, now: Time, keys: &[Key], output: &mut Output) {
        if !keys.is_empty() {
            let keys = keys.iter().map(|key| Word(key)).collect();
            let step = Step::Evict { keys, is_volatile: self.eviction.policy().is_volatile() };
            self.dispatch_own(now, step, output);
        }
    }

    /// Deletes a slice of the keys that a flush has hidden. That is the primary's job.
    #[inline]
    pub(super) fn sweep(&mut self, now: Time, output: &mut Output) {
        if !self.state.store().is_flushing() || self.posture() != Posture::Log || !self.is_primary()
        {
            self.sweep = Sweep::default();
            return;
        }
        let wall = self.strong.ledger().wall;
        if let Some(keys) = self.sweep.next(self.state.store(), now, wall) {
            self.dispatch_own(now, Step::Sweep(keys.iter().map(|key| Word(key)).collect()), output);
        }
    }

    /// Sends a step on its way that no client waits for.
    fn dispatch_own(&mut self, now: Time, step: Step<'_>, output: &mut Output) {
        let operation = Task::new(Context::default(), step).encode(false);
        let moment = Moment { wall: self.state.wall(), dice: 0 };
        self.dispatch(now, Asker::Nobody, Call { operation, moment, in_order: false }, output);
    }

    pub(crate) fn cell_write(&self, key: &[u8], content: Content) -> CellWrite {
        self.state.cell_write(key, content, self.expiry.judged_at(&self.state, self.state.wall()))
    }

    #[inline]
    fn write_string(
        &mut self,
        now: Time,
        key: &[u8],
        value: &[u8],
        output: &mut Output,
    ) -> Outcome {
        let cell = self.cell_write(key, Content::from(value));
        answered(self.write(now, smallvec![cell], output), Answer::Ok)
    }

    /// Makes one write of a client, unless it asks too much.
    pub(crate) fn write(&mut self, now: Time, cells: Cells, output: &mut Output) -> Writing {
        self.check_memory(&cells)?;
        self.write_though_full(now, cells, false, output)
    }

    fn check_memory(&self, cells: &Cells) -> Result<(), Failure> {
        let grows = || cells.iter().any(|cell| cell.content != Content::Tombstone);
        if self.state.is_full() && grows() { Err(Failure::OutOfMemory) } else { Ok(()) }
    }

    /// The same for a write that takes no more memory than there was, or hardly any. `apart`: whether its cells
    /// were asked for one by one.
    fn write_though_full(
        &mut self,
        now: Time,
        cells: Cells,
        apart: bool,
        output: &mut Output,
    ) -> Writing {
        if cells.is_empty() {
            return Ok(None);
        }
        let write = Write { apart, ..self.state.stamped(cells).ok_or(Failure::Exhausted)? };
        // Whatever is wrong with it, peers would not take it from us.
        if !write.is_well_formed() || !self.state.takes(&write) {
            return Err(Failure::TooLarge { value_bytes_max: self.config().value_bytes_max });
        }
        let (stamp, dot) = self.make(now, write, output);
        Ok(Some(self.state.name(stamp, dot)))
    }

    /// Makes a write that nobody asks for anew: whatever a client may do now, this has been accepted
    /// before, or is the node's own. Answers its stamp and last dot; `None` if the counters are
    /// exhausted.
    ///
    /// # Panics
    /// If peers would not take it: only what they would has ever been accepted.
    pub(crate) fn write_own(
        &mut self,
        now: Time,
        cells: impl Into<Cells>,
        output: &mut Output,
    ) -> Option<(Stamp, Dot)> {
        let write = self.state.stamped(cells.into())?;
        assert!(write.is_well_formed(), "a write of this node's own is not well formed");
        Some(self.make(now, write, output))
    }

    /// Applies a write of this node, records and pushes it.
    pub(crate) fn make(&mut self, now: Time, write: Write, output: &mut Output) -> (Stamp, Dot) {
        let (stamp, dot) = (write.stamp, write.last_dot());
        self.state.issue(&write, output);
        if self.state.config().eager {
            self.gossip.push(&mut self.state, now, &write, output);
        }
        self.merge(write, output);
        (stamp, dot)
    }

    /// Executes a client's task and writes what comes of it.
    fn operate(
        &mut self,
        now: Time,
        task: &Task<'_>,
        moment: Moment,
        output: &mut Output,
    ) -> Outcome {
        let origin = self.state.config().origin;
        let moment = Moment { wall: self.expiry.judged_at(&self.state, moment.wall), ..moment };
        let Performed { cells, answer, effects, .. } =
            task.execute(self.state.store(), moment, Mode::Eventual, origin, self.state.is_full());
        let written = match task.step.may_grow() {
            true => self.write(now, cells, output),
            // One write has a size limit, and a flush has none.
            false if cells.len() > flush::AT_ONCE_MAX && task.flush().is_some() => {
                cells.chunks(flush::AT_ONCE_MAX).try_fold(None, |last, slice| {
                    let written = self.write_though_full(now, slice.into(), false, output);
                    written.map_err(|why| last.map_or(why, |_| Failure::FlushInterrupted))
                })
            }
            false => self.write_though_full(now, cells, false, output),
        };
        let effects = effects.filter(|_| written.is_ok());
        Outcome { effects, ..answered(written, answer) }
    }

    /// Pushes elements to a list that were asked for one by one; see
    /// [`Request::Push`](crate::protocol::wire::boundary::Request::Push).
    pub(crate) fn push_elements(
        &mut self,
        now: Time,
        (key, elements, end): (Word<'_>, &[Word<'_>], End),
        moment: Moment,
        output: &mut Output,
    ) -> Reply {
        let moment = Moment { wall: self.expiry.judged_at(&self.state, moment.wall), ..moment };
        let push = (key, elements, end);
        let executed = push_elements(self.state.store(), push, moment, self.state.config().origin);
        let Some(Executed { cells, answer, .. }) = executed else { return Reply::Nothing };
        let room = self.check_memory(&cells);
        answered(room.and_then(|()| self.write_though_full(now, cells, true, output)), answer)
            .into()
    }

    /// Lets cells and orphans take so much memory, or as much as there is, before clients' writes are refused.
    pub fn limit_memory(&mut self, bytes_max: Option<usize>) {
        self.state.limit_memory(bytes_max);
    }

    /// Copies cells for a backup, about `bytes_max` bytes of them, from `cursor` on; and says where to
    /// go on, or `None` at the end. As `Shard::export_cells`, for a caller that encodes them elsewhere;
    /// but all cells of a key come together, as it depends on all of them what becomes of it when it is
    /// restored.
    pub fn back_up(&self, cursor: &Cursor, bytes_max: usize) -> (Vec<BackedUp>, Option<Cursor>) {
        let (cells, next) = self.state.store().kept(cursor, bytes_max, false);
        let is_flushed = |key: &[u8]| is_mark(key) || self.state.store().is_flushed(key);
        let cells = cells.into_iter().filter(|kept| !is_flushed(&kept.cell.key));
        (cells.map(BackedUp).collect(), next)
    }

    /// Restores the first cells of a backup, which stand in the order of [`cells`](crate::protocol::restore::cells), key by key until
    /// about `bytes_max` bytes are done, takes them out, and counts what became of them.
    ///
    /// # Errors
    /// When a cell that is missing cannot be written. The keys before its own are dealt with and
    /// counted; its own is taken out, and may be restored in part if it has many cells.
    pub fn restore(
        &mut self,
        now: Time,
        cells: &mut VecDeque<BackedUp>,
        bytes_max: usize,
        counts: &mut Restored,
        output: &mut Output,
    ) -> Result<(), RestoreRefused> {
        skip_folded(&self.state, cells, counts);
        if self.posture() != Posture::Direct {
            return Err(RestoreRefused::Strong);
        }
        let mut restored = Ok(());
        let mut bytes = 0;
        while let Some(first) = cells.front()
            && bytes < bytes_max
            && restored.is_ok()
        {
            let key = first.0.cell.key.clone();
            let others = cells.iter().position(|other| other.0.cell.key != key);
            let of_key: Vec<_> = cells.drain(..others.unwrap_or(cells.len())).collect();
            bytes += of_key.iter().map(BackedUp::bytes).sum::<usize>();
            restored = self.restore_key(now, of_key, counts, output);
        }
        output.wake = self.next_wake();
        restored
    }

    /// Restores the cells of one key. All are judged by what stands now, before any is written: a
    /// whole key that is written anew is above fields that were above it.
    pub(crate) fn restore_key(
        &mut self,
        now: Time,
        cells: Vec<BackedUp>,
        counts: &mut Restored,
        output: &mut Output,
    ) -> Result<(), RestoreRefused> {
        let (mut beginning, mut missing) = missing(
            &self.state,
            self.expiry.judged_at(&self.state, self.state.wall()),
            cells,
            counts,
        );
        // Together, so that whoever has the whole key has the fields as well, unless there are many.
        while !missing.is_empty() {
            let together = next_write(&mut missing);
            let beginning = std::mem::take(&mut beginning);
            counts.restored += self.write_anew(now, beginning, together, output)?;
        }
        Ok(())
    }

    /// Writes cells of one key, after what it begins with, as a write of this node; answers how many.
    pub(crate) fn write_anew(
        &mut self,
        now: Time,
        beginning: Vec<CellWrite>,
        cells: Vec<KeptCell>,
        output: &mut Output,
    ) -> Result<u64, RestoreRefused> {
        let Some(greatest) = cells.iter().map(|kept| kept.stamp).max() else { return Ok(0) };
        let key = cells.first().map(|kept| kept.cell.key.clone()).unwrap_or_else(|| "".into());
        let (theirs, ours) = (greatest.lamport.0, self.lamport().0);
        if self.state.is_runaway(greatest.lamport) {
            return Err(RestoreRefused::Runaway { key, theirs, ours });
        }
        self.state.reach(greatest.lamport);
        let count = cells.len() as u64;
        let anew = cells.into_iter().map(|KeptCell { cell, .. }| {
            let CellWrite { key, field, content, .. } = cell;
            let (key, seen) = self.state.store().prepare(&key, &field, self.state.config().origin);
            CellWrite { key, field, content, seen }
        });
        let anew = beginning.into_iter().chain(anew).collect();
        match self.write(now, anew, output) {
            Ok(Some(_)) => Ok(count),
            Err(Failure::OutOfMemory) => Err(RestoreRefused::OutOfMemory),
            Err(Failure::Exhausted) => Err(RestoreRefused::Exhausted),
            _ => Err(RestoreRefused::TooLarge { key }),
        }
    }

    /// Whether to tell an event for each change of a key.
    pub fn tell_changes(&mut self, tells: bool) {
        if self.state.watch_changes(tells) {
            self.expiry.tell_deadlines(&self.state);
        }
    }

    /// Who writes under an origin.
    pub(crate) fn writer(&self, origin: Origin) -> Writer {
        let config = self.config();
        if origin == config.origin {
            return Writer { origin, node: Some((config.node, config.name.clone())) };
        }
        let member = self.members().find(|(_, member)| member.origin == origin);
        Writer { origin, node: member.map(|(node, member)| (node, member.name.clone())) }
    }
}

/// The result of a client's write; `None` if it had no cells.
type Writing = Result<Option<Written>, Failure>;

/// The outcome of a command whose cells were written, or refused.
#[inline]
fn answered(written: Writing, answer: Answer) -> Outcome {
    written.map_or_else(Outcome::failed, |written| Outcome::answered(answer).with(written))
}

impl Shard {
    /// Why `key`, or `name` in it (a field of a hash, a member), shows what it shows.
    pub fn why(&self, now: Time, wall: WallTime, key: &[u8], name: Option<&[u8]>) -> Why {
        self.state.why(now, wall, key, name, |origin| self.writer(origin))
    }
}

// Requests that are not answered at once.
impl Shard {
    /// Lends the requests what they are served with.
    pub(super) fn with_requests<T>(
        &mut self,
        run: impl FnOnce(&mut Requests, &mut RequestContext<'_>) -> T,
    ) -> T {
        let Strong { requests, standing, log, .. } = &mut self.strong;
        run(
            requests,
            &mut RequestContext {
                state: &mut self.state,
                peers: self.gossip.peers(),
                standing,
                log,
            },
        )
    }

    /// Proposes an entry that does nothing but bring the log to this time.
    pub(crate) fn propose_time(&mut self, now: Time, wall: WallTime, output: &mut Output) {
        if self.posture() == Posture::Log {
            let operation = Operation::Keys(Keys::Delete(Vec::new())).encode();
            let call = Call { operation, moment: Moment { wall, dice: 0 }, in_order: false };
            self.dispatch(now, Asker::Nobody, call, output);
        }
    }

    pub(super) fn propose_all(&mut self, now: Time, output: &mut Output) {
        // What was decided at once has made room for what an entry had left over.
        let mut left = usize::MAX;
        while self.strong.requests.writes_gathered() < left {
            left = self.strong.requests.writes_gathered();
            self.propose_gathered(now, output);
            self.advance_log(now, output);
        }
        self.with_requests(|requests, cx| requests.send_forwarded(cx, output));
        self.schedule_look(now);
    }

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
        match self.strong.requests.intake(&self.state, token, request, output) {
            Intake::Local => return false,
            Intake::Answered => {}
            Intake::Call(asker, call) => self.dispatch(now, asker, call, output),
        }
        true
    }

    /// Sends a request on its way, by what holds now.
    pub(crate) fn dispatch(&mut self, now: Time, asker: Asker, call: Call, output: &mut Output) {
        let Some(call) = self.strong.requests.admit(now, asker, call, output) else { return };
        let posture = self.posture();
        if let Some(call) = self
            .with_requests(|requests, cx| requests.enqueue(cx, now, posture, (asker, call), output))
        {
            self.execute_here(now, asker, &call, output);
        }
        self.strong.log.poll_later(now);
    }

    /// Sends requests on their way that were in an entry and not done, before those that came after them.
    pub(crate) fn go_on_anew(
        &mut self,
        now: Time,
        undone: impl Iterator<Item = (Asker, Call)>,
        output: &mut Output,
    ) {
        let later = self.strong.requests.take_writes();
        undone.for_each(|(asker, call)| self.dispatch(now, asker, call, output));
        self.strong.requests.put_back_writes(later);
    }

    /// Whether what clients ask can be done, as far as links tell: who does not vote needs one voter only.
    pub fn reaches_voters(&self) -> bool {
        match self.posture() {
            _ if self.is_superseded() || self.is_recovering() => false,
            Posture::Direct => true,
            Posture::Forward => self
                .strong
                .requests
                .voter_for_requests(
                    &self.state,
                    self.gossip.peers(),
                    &self.strong.standing,
                    &self.strong.log,
                )
                .is_some(),
            Posture::Held | Posture::Log => {
                self.strong.ledger().seats.is_empty() || self.has_quorum()
            }
        }
    }

    /// Executes a request as eventual mode does.
    fn execute_here(&mut self, now: Time, asker: Asker, call: &Call, output: &mut Output) {
        let Ok(task) = Task::decode(&call.operation) else {
            let outcome = Outcome::answered(Refused::Syntax.into());
            return self.strong.requests.answer(asker, outcome, output);
        };
        self.state.tick(now);
        let outcome = self.operate(now, &task, call.moment, output);
        self.strong.requests.answer(asker, outcome, output);
    }

    /// Lets go on what was held, in its order, once it may.
    pub(crate) fn settle_posture(&mut self, now: Time, output: &mut Output) {
        if !self.strong.requests.holds_any() || self.posture() == Posture::Held {
            return;
        }
        for (_, asker, call) in self.strong.requests.release_held(now) {
            self.dispatch(now, asker, call, output);
        }
        self.propose_gathered(now, output);
    }

    /// Proposes what has gathered.
    pub(crate) fn propose_gathered(&mut self, now: Time, output: &mut Output) {
        self.with_requests(|requests, cx| requests.propose(cx, now, output));
        let posture = self.posture();
        for (asker, call) in
            self.with_requests(|requests, cx| requests.pass_on(cx, now, posture, output))
        {
            self.dispatch(now, asker, call, output);
        }
    }

    /// Answers those who have waited too long.
    pub(crate) fn give_up_requests(&mut self, now: Time, output: &mut Output) {
        let is_awaited = self.awaits_strong() && !self.is_switching();
        self.with_requests(|requests, cx| requests.give_up(cx, now, is_awaited, output));
    }

    /// Submits a batch to the log. The answer to `token` is read with [`Batch::outcome`].
    pub(crate) fn propose_restore(
        &mut self,
        now: Time,
        token: Token,
        (batch, moment): (&Batch, Moment),
        output: &mut Output,
    ) {
        self.dispatch(now, Asker::Client(token, Shape::Task), batch.call(moment), output);
    }
}
