//! The shard's entry points for clients' tasks, and for eviction, backup and restore.
//!
//! [`Shard::submit`] follows the path that `protocol::order` names. In eventual mode it executes the task at once
//! (`protocol::write`). Otherwise it hands the task to `strong`, and the outcome comes later. A read that may be stale
//! is answered at once in both modes, and a blocked client is parked.
//!
//! A `Moment` is the wall time and the random seed with which a task executes.
//!
//! The shard may delay pushes in order to batch them. So `write_locally`, `queue` and `evict` first call
//! `restore_held_pushes`, which moves the delayed pushes back into the output, where a new write's push can join them.
//!
//! `write_locally` and `evict` also set `needs_follow_up`. `Shard::finish` then calls `run_follow_ups`, which does the
//! work that follows a write: for example, it schedules tombstone collection and expiry, and wakes blocked clients.
//!
//! `Shard::restore`, which writes the keys of a backup, neither moves the delayed pushes back nor sets
//! `needs_follow_up`. It sets the output's next wake time itself.

use std::collections::VecDeque;

use super::Shard;
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{Argument, Moment, Operation, Text};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::lifecycle::budget::{Budget, Usage};
use crate::protocol::lifecycle::restore::{BackedUp, RestoreRefused, Restored, skip_known};
use crate::protocol::lifecycle::sweep::Sweep;
use crate::protocol::model::cell::Key;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::order::{self, Access, ExecutionSite, Path};
use crate::protocol::state::why::Why;
use crate::protocol::store::Cursor;
use crate::protocol::store::flushed::is_marks_key;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::event::Submission;
use crate::protocol::strong::requests::Requester;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::outcome::{Failure, Outcome, Refusal};
use crate::protocol::write::WritePath;

impl Shard {
    /// Whether this replica executes requests on its own copy, as in eventual mode. The answer is as of the last input.
    #[inline]
    pub(crate) fn is_local(&self) -> bool {
        self.replica_state().service == ServiceState::Local
    }

    /// Submits a task. Returns its outcome, or `None` if the outcome comes later. It then appears in
    /// [`Output::outcomes`], under the submission's token.
    #[inline]
    pub fn submit(
        &mut self,
        now: Time,
        submission: Submission<'_>,
        output: &mut Output,
    ) -> Option<Outcome> {
        let Submission { token, task, moment, accepts_stale, ticket, .. } = submission;
        self.state.set_now(now);
        // A halted replica serves no task, not even a stale read. It refuses them as if it had no quorum.
        if self.halt_reason().is_some() {
            return Some(Outcome::failed(Refusal::NoQuorum));
        }
        // The task's wall time may show that the clock was set, or that the machine has slept.
        self.check_request_time(now, moment.wall, output);
        // A task with a ticket may have been sent to another replica before. Only the log knows whether that attempt
        // was applied, so the task is never executed locally.
        let site = ticket.map_or(self.replica_state().into(), |_| ExecutionSite::Queueing);
        // Before its first peer, a node has no copy from which to answer a stale read.
        let accepts_stale = accepts_stale && self.pending_referral().is_none();
        match (order::path(Access::of(task), accepts_stale, site), &task.step) {
            (Path::Read, _) => {
                let wall = self.expiry.evaluation_time(&self.state, moment.wall);
                Some(task.read_store(self.store(), Moment { wall, ..moment }).into())
            }
            (Path::Set, Step::Operation(Operation::Text(Text::Set { key, value, .. }))) => {
                Some(self.write_locally(now, output, |writer, output| {
                    writer.set(now, key, value, moment.wall, output)
                }))
            }
            (Path::Set | Path::Execute, _) => {
                Some(self.write_locally(now, output, |writer, output| {
                    writer.execute(now, task, moment, output)
                }))
            }
            (Path::Queue | Path::Route, _) => {
                self.queue(now, submission, output);
                // The task may have been answered at once.
                let (_, outcome) =
                    output.outcomes.pop_if(|(answered_token, _)| *answered_token == token)?;
                Some(self.with_advice(outcome))
            }
        }
    }

    /// Executes a plain `SET` on `Path::Set` without building a task. The key must not be reserved.
    /// Returns `None` if the replica no longer
    /// executes requests on its own copy: call [`Self::submit`] then.
    #[inline]
    pub fn set(
        &mut self,
        now: Time,
        key: &[u8],
        value: &[u8],
        output: &mut Output,
    ) -> Option<Outcome> {
        self.state.set_now(now);
        let wall = self.state.wall();
        self.is_local().then(|| {
            self.write_locally(now, output, |writer, output| {
                writer.set(now, key, value, wall, output)
            })
        })
    }

    /// Executes a client's task at this replica alone.
    #[inline]
    fn write_locally(
        &mut self,
        now: Time,
        output: &mut Output,
        write: impl FnOnce(&mut WritePath<'_>, &mut Output) -> Outcome,
    ) -> Outcome {
        self.gossip.restore_held_pushes(output);
        self.state.advance_to_physical_time(now);
        self.needs_follow_up = true;
        let outcome = write(&mut self.writer(), output);
        self.with_advice(outcome)
    }

    /// Parks a blocked client, or hands a task to strong mode.
    fn queue(&mut self, now: Time, submission: Submission<'_>, output: &mut Output) {
        let Submission { token, task, ticket, .. } = submission;
        self.gossip.restore_held_pushes(output);
        if let Step::Wait(wait) = &task.step {
            self.waiters.add(now, token, task.context.database, wait, &mut output.outcomes);
        } else if task.step.has_script()
            && task.step.is_write()
            && let Some(conflict) = self.roster.script_dialect_conflict()
        {
            // Two members' builds might compute different results for this script, so do not run it. A task with a
            // ticket may be a retry, whose first attempt another replica has run. Its client must then not be told that
            // it was refused. So answer `TicketNotApplied`, which says only that this attempt did not run. The node
            // that forwarded the task knows whether there was an earlier one.
            let failure =
                ticket.map_or(Failure::ScriptConflict(conflict), |_| Failure::TicketNotApplied);
            output.outcomes.push((token, Outcome::failed(failure)));
        } else {
            self.run_strong(now, StrongInput::Task(submission), output);
        }
    }

    /// Adds advice to an out-of-memory error if this replica has tombstones or expired keys, and a member is down. That
    /// member may be what keeps them from being freed.
    #[inline]
    fn with_advice(&self, outcome: Outcome) -> Outcome {
        if let Err(full @ Failure::Refused(Refusal::OutOfMemory)) = &outcome.answer
            && (self.state.store().tombstones() > 0 || self.expiry.has_expired_keys(&self.state))
            && let Some(advice) = self.roster.absence_advice(&self.state, &self.gossip)
        {
            return Outcome::failed(Failure::WithAdvice(Box::new(full.clone()), advice));
        }
        outcome
    }

    /// Wakes the blocked clients whose commands can succeed now.
    pub(super) fn wake_ready_waiters(&mut self, now: Time, output: &mut Output) {
        self.waiters.poll(self.state.store(), now, self.state.wall(), &mut output.outcomes);
    }

    /// Updates this replica with the node's memory limit, eviction policy and usage. `own_usage` is this replica's part
    /// of the usage, so the node's other replicas use `budget.usage` minus `own_usage`.
    pub(crate) fn apply_memory_budget(&mut self, budget: &Budget, own_usage: Usage) {
        self.state.apply_budget(
            budget.limit,
            budget.usage.bytes - own_usage.bytes,
            budget.can_evict(),
        );
        self.state.set_other_logs(budget.usage.other_logs(own_usage));
        self.eviction.set_policy(budget.policy);
    }

    /// Returns this replica's part of the node's memory usage. `is_serving` is false for a replica that is moving in or
    /// out, which evicts nothing.
    #[inline]
    pub(crate) fn memory_usage(&mut self, is_serving: bool) -> Usage {
        self.eviction.forget_changed(&self.state);
        let usage = self.eviction.usage(&self.state, || is_serving && self.may_evict());
        usage.with_log(self.log_bytes())
    }

    /// The bytes of the log's tail: the recent part of the log that this voter keeps, and that a snapshot includes.
    #[inline]
    pub(crate) fn log_bytes(&self) -> usize {
        self.strong.log().tail_bytes()
    }

    /// Deletes keys that the node has chosen to evict.
    pub(crate) fn evict(&mut self, now: Time, keys: &[Key], output: &mut Output) {
        self.state.set_now(now);
        self.gossip.restore_held_pushes(output);
        self.eviction.record_victims(&self.state, now, keys);
        self.propose_eviction(now, keys, output);
        self.needs_follow_up = true;
    }

    /// Proposes again the evictions that have not taken effect.
    #[inline]
    pub(super) fn retry_evictions(&mut self, now: Time, output: &mut Output) {
        if self.eviction.deadline().is_some_and(|at| at <= now) {
            let may_write = self.may_evict();
            let keys = self.eviction.victims_to_retry(&self.state, now, may_write);
            self.propose_eviction(now, &keys, output);
        }
    }

    fn propose_eviction(&mut self, now: Time, keys: &[Key], output: &mut Output) {
        if !keys.is_empty() {
            let keys = keys.iter().map(|key| Argument(key)).collect();
            let step = Step::Evict { keys, is_volatile: self.eviction.policy().is_volatile() };
            self.submit_internal(now, step, output);
        }
    }

    /// At the primary, proposes to delete the next batch of the keys that an asynchronous flush has hidden.
    #[inline]
    pub(super) fn sweep_flushed_keys(&mut self, now: Time, output: &mut Output) {
        if !self.state.store().is_flushing()
            || self.service() != ServiceState::Propose
            || !self.is_primary()
        {
            self.sweep = Sweep::default();
            return;
        }
        let wall = self.ledger().wall;
        if let Some(keys) = self.sweep.next_slice(self.state.store(), now, wall) {
            self.submit_internal(
                now,
                Step::Sweep(keys.iter().map(|key| Argument(key)).collect()),
                output,
            );
        }
    }

    /// Submits an internal step, for which no client waits. It goes to `strong` in both modes, because `strong` routes
    /// a call by the service state. If this replica executes requests on its own copy, as in eventual mode, `strong`
    /// runs the step there at once.
    fn submit_internal(&mut self, now: Time, step: Step<'_>, output: &mut Output) {
        // The step only frees memory, so it must run even if the node is full.
        let is_full = false;
        let operation = Task::new(Context::default(), step).encode(is_full);
        let moment = Moment { wall: self.state.wall(), seed: 0 };
        self.run_strong(
            now,
            StrongInput::Call(Requester::Internal, Call::new(operation, moment)),
            output,
        );
    }

    /// Sets the memory limit for cells and orphans, above which clients' writes are refused. `None` removes the limit.
    #[cfg(test)]
    pub(crate) fn limit_memory(&mut self, bytes_max: Option<usize>) {
        self.state.limit_memory(bytes_max);
    }

    /// Copies about `bytes_max` bytes of cells for a backup, starting at `cursor`. Also returns the next cursor, or
    /// `None` at the end.
    ///
    /// This is like `Shard::export_cells`, for a caller that encodes the cells itself. A key is never split across
    /// calls, because restoring it depends on all its cells.
    pub(crate) fn back_up(
        &self,
        cursor: &Cursor,
        bytes_max: usize,
    ) -> (Vec<BackedUp>, Option<Cursor>) {
        let splits_keys = false;
        let (cells, next) = self.state.store().export_cells(cursor, bytes_max, splits_keys);
        // Leave out the keys that a flush has hidden, and the reserved key that records the flush.
        let is_flushed =
            |key: &[u8]| is_marks_key(key) || self.state.store().is_hidden_by_flush(key);
        let cells = cells.into_iter().filter(|stored| !is_flushed(&stored.cell.key));
        (cells.map(BackedUp).collect(), next)
    }

    /// Restores about `bytes_max` bytes from the front of a backup, key by key. Removes those cells from the queue, and
    /// adds the results to `counts`. The queue must be in the order of
    /// [`cells`](crate::protocol::lifecycle::restore::cells).
    ///
    /// # Errors
    /// `RestoreRefused::Strong` if the replica does not execute writes by itself now. That is so in strong mode, but
    /// also while the replica makes requests wait in eventual mode.
    ///
    /// Another error if it cannot write a cell that it lacks. Earlier keys are then restored and counted. The failing
    /// key is removed from the queue, and may be partly restored if it has many cells.
    pub(crate) fn restore(
        &mut self,
        now: Time,
        cells: &mut VecDeque<BackedUp>,
        bytes_max: usize,
        counts: &mut Restored,
        output: &mut Output,
    ) -> Result<(), RestoreRefused> {
        // Drop the cells that this cluster is known to have received already.
        skip_known(&self.state, cells, counts);
        if !self.is_local() {
            return Err(RestoreRefused::Strong);
        }
        let mut result = Ok(());
        let mut bytes = 0;
        while let Some(first) = cells.front()
            && bytes < bytes_max
            && result.is_ok()
        {
            let key = first.0.cell.key.clone();
            let key_end = cells.iter().position(|other| other.0.cell.key != key);
            let key_cells: Vec<_> = cells.drain(..key_end.unwrap_or(cells.len())).collect();
            bytes += key_cells.iter().map(BackedUp::bytes).sum::<usize>();
            result = self.writer().restore_key(now, key_cells, counts, output);
        }
        output.wake = self.next_wake();
        result
    }

    /// Sets whether the shard emits an event for each change of a key.
    pub(crate) fn tell_changes(&mut self, enabled: bool) {
        if self.state.watch_changes(enabled) {
            self.expiry.start_expiry_events(&self.state);
        }
    }

    /// Sets whether to list keys in [`Output::touched`].
    pub(crate) fn track_touched(&mut self, is_enabled: bool) {
        self.state.track_touched(is_enabled);
    }

    /// Every key that the shard has reported as expired had a deadline at or before the returned time, which is the
    /// shard's wall time.
    pub(crate) fn expired_until(&self) -> WallTime {
        self.state.wall()
    }
}

impl Shard {
    /// Explains the visible value of `key`, or of the hash field or member `name` in it.
    pub fn why(&self, now: Time, wall: WallTime, key: &[u8], name: Option<&[u8]>) -> Why {
        self.state.explain_value(now, wall, key, name, |origin| self.writer_of(origin))
    }
}
