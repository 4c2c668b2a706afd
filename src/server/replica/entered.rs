//! A guard that holds a shard's lock, and carries out its output once, at the end.

use super::line::Inside;
use super::{Replica, Slot};
use crate::protocol::boundary::{Input, Output, Reply, Request};
use crate::protocol::cell::Key;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::operation::Moment;
use crate::protocol::shard::Shard;
use crate::protocol::stamp::Dot;
use crate::protocol::store::Kind;
use crate::protocol::time::{Time, WallTime};
use crate::protocol::wire::outcome::{Failure, Outcome, Token};
use crate::storage::Position;

/// A locked shard, for one batch of requests.
///
/// Keep it briefly, never across an await, and do not call the node's other methods meanwhile: they take the same lock.
/// Pushes and events leave when it is dropped.
pub struct Entered<'a> {
    replica: &'a Replica,
    slot: Inside<'a>,
    now: Time,
    /// Whether there may be output to carry out.
    touched: bool,
    comes_back: bool,
}

impl Replica {
    /// Enters the shard; waits until it is free.
    pub(crate) fn enter(&self) -> Entered<'_> {
        let slot = self.inside();
        Entered { replica: self, slot, now: self.host.now(), touched: false, comes_back: false }
    }
}

impl Entered<'_> {
    /// Hands live keys to `found`; see [`crate::protocol::store::Store::scan`].
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        now: WallTime,
        found: impl FnMut(&Key, Kind),
    ) -> u64 {
        self.slot.shard.store().scan(cursor, count, now, found)
    }

    /// How many keys show something at `now`.
    pub fn keys_shown(&self, now: WallTime) -> usize {
        self.slot.shard.store().keys_shown(now)
    }

    /// The shard.
    pub fn shard(&self) -> &Shard {
        &self.slot.shard
    }

    /// Whether requests are answered at once, by this node alone, as long as the shard is not left.
    pub fn is_direct(&self) -> bool {
        self.slot.shard.is_local()
    }

    /// Lets the cells of the node take so much memory before clients' writes are refused; see [`Shard::limit_memory`].
    pub fn limit_memory(&mut self, bytes_max: Option<usize>) {
        self.replica.limit_memory(&mut self.slot, bytes_max);
    }

    /// Unlocks the shard and carries out its output. Returns the journal position that replies must wait for.
    pub fn finish(mut self) -> Option<Position> {
        self.carry_out()
    }

    /// Changes the shard. Its output is carried out when the stay ends.
    #[inline]
    pub(crate) fn change<T>(
        &mut self,
        change: impl FnOnce(&mut Shard, Time, &mut Output) -> T,
    ) -> T {
        self.touched = true;
        let Slot { shard, output, .. } = &mut *self.slot;
        change(shard, self.now, output)
    }

    /// Makes a request that the shard answers at once, whether or not clients' writes are taken.
    pub(crate) fn request(&mut self, request: Request<'_>) -> Reply {
        self.change(|shard, now, output| {
            shard.handle(now, Input::Request(Token::default(), request), output);
            output.reply.pop().map_or(Reply::Nothing, |(_, reply)| reply)
        })
    }

    /// Submits a task. Returns its outcome, unless that goes to whoever waits for `token` later.
    /// `in_order`: whether a read goes behind the writes of this stay.
    #[inline]
    pub(crate) fn submit(
        &mut self,
        token: Token,
        task: &Task<'_>,
        moment: Moment,
        in_order: bool,
    ) -> Option<Outcome> {
        let writes = task.step.is_write();
        if writes && let Some(why) = self.replica.unwritable() {
            self.replica.sample_refusal(&self.slot.shard, self.now);
            return Some(Outcome::failed(Failure::Unwritable(why)));
        }
        let outcome = self
            .change(|shard, now, output| shard.submit(now, token, task, moment, in_order, output));
        match &outcome {
            Some(Outcome { answer: Err(_), .. }) if writes => {
                self.replica.sample_refusal(&self.slot.shard, self.now);
            }
            Some(outcome) => self.sample(outcome.written.last().map(|it| it.dot)),
            None if writes => self.replica.sample_proposal(&self.slot.shard, self.now, token),
            None => {}
        }
        outcome
    }

    /// Whether a task's outcome is certain to come at once, so that it needs no token.
    #[inline]
    pub(crate) fn answers_at_once(&self, task: &Task<'_>) -> bool {
        self.is_direct() && !matches!(task.step, Step::Wait(_))
    }

    /// See [`Shard::set`].
    #[inline]
    pub(crate) fn set_plain(&mut self, key: &[u8], value: &[u8]) -> Option<Outcome> {
        if !self.takes_writes() {
            return None;
        }
        let outcome = self.change(|shard, now, output| shard.set(now, key, value, output))?;
        self.sample(outcome.written.last().map(|it| it.dot));
        Some(outcome)
    }

    /// Measures the convergence of a client's write, if a sample is due.
    #[inline]
    pub(crate) fn sample(&self, written: Option<Dot>) {
        self.replica.sample_write(&self.slot.shard, self.now, written);
    }

    /// Lets pushes wait for others: whoever enters calls [`Replica::speak_if_due`] later.
    pub(crate) fn comes_back(&mut self) {
        self.comes_back = true;
    }

    /// Sends all batched pushes at the end, because peers are about to be asked for them.
    pub(crate) fn speak(&mut self) {
        (self.touched, self.comes_back) = (true, false);
    }

    /// Whether clients' writes are taken.
    pub(crate) fn takes_writes(&self) -> bool {
        self.replica.takes_writes()
    }

    /// False for a data shard's replica that is moving or catching up.
    pub(crate) fn is_serving(&self) -> bool {
        self.slot
            .placed
            .as_ref()
            .is_none_or(|placed| placed.is_serving() && self.shard().replica_state().is_current())
    }

    fn carry_out(&mut self) -> Option<Position> {
        if !std::mem::take(&mut self.touched) {
            return None;
        }
        self.slot.output.comes_back = self.comes_back;
        self.replica.carry_out(&mut self.slot, self.now)
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        self.carry_out();
    }
}
