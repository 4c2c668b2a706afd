//! Executes a `Batch` of tasks: those that one pass of a Redis event loop has read from any number of clients, or those
//! of one call of `Requests::submit_all`. Each task takes the path that `protocol::order` chooses.
//!
//! A task for one of the node's own replicas takes the same path whether or not the cluster is partitioned. A local
//! read normally needs no lock. The other tasks for those replicas lock their shard (`locks`). The batch flushes their
//! output together, so they need only one push to the peers and one sync of the journal.
//!
//! In a partitioned cluster, a task is executed *directly* if the node has a replica of its shard that can answer at
//! once. Any other task is *routed*: the batch collects it, and at its end passes it to the shard's `Route`, which
//! picks a replica. Once one task for a shard has been routed, so are the batch's later tasks for that shard.
//!
//! A listener may run several event loops on different threads. The other loops are this one's *siblings*.

use std::borrow::Cow;
use std::time::Duration;

use super::locks::{BatchReplica, EventThread, Locks, OwnReplicas};
use super::{Client, Requests};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::outbound::Outbound;
use crate::protocol::cluster::split::{self, Split};
use crate::protocol::command::operation::{Keys, Moment, Operation};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::id::ShardId;
use crate::protocol::model::time::WallTime;
use crate::protocol::order::{self, Access, ExecutionSite, Path};
use crate::protocol::store::prefetch::{PrefetchHint, prefetch};
use crate::protocol::store::{Limit, Reader};
use crate::protocol::strong::event::Submission;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::host::wall;
use crate::server::replica::guard::ShardGuard;
use crate::storage::{Position, Pressure};

/// After this many commands, which take some tenths of a millisecond, a batch flushes and unlocks.
const BATCH_COMMANDS_MAX: u64 = 512;
/// A batch also flushes and unlocks after this time, so that gossip gets the lock.
const BATCH_TIME_MAX: Duration = Duration::from_micros(500);
/// How many times a read is tried without the lock.
const READ_ATTEMPTS: usize = 2;

/// The immediate result of submitting a task.
pub(crate) enum Submitted {
    Done(Outcome),
    /// The outcome is delivered later under this token.
    Later(Token),
}

/// Another thread has the shard's lock, and nothing was executed. The event loop is woken when it may try again.
#[derive(Debug)]
pub(crate) struct Busy;

/// Tasks that are submitted together.
pub(crate) struct Batch<'a> {
    pub(crate) requests: &'a Requests,
    /// The time at which the batch began, against which TTLs are checked. With several event loops each task reads the
    /// clock itself instead. Otherwise a command could see an earlier time than one that another loop executed before
    /// it.
    pub(crate) now: WallTime,
    replicas: &'a OwnReplicas<'a>,
    locks: Locks<'a>,
    /// The tasks to route when the batch ends.
    outbound: Outbound,
    /// How many tasks may have written.
    possible_writes: u64,
    /// How many commands were executed since the last flush.
    commands_since_flush: u64,
    /// The id of the client that submitted the last task that needed the lock.
    last_client_id: u64,
    /// The cached result of `disk_pressure`.
    disk_pressure: Option<Pressure>,
}

impl Submitted {
    #[inline]
    fn new(token: Token, outcome: Option<Outcome>) -> Self {
        outcome.map_or(Self::Later(token), Self::Done)
    }

    pub(super) fn outcome(self) -> Option<Outcome> {
        if let Self::Done(outcome) = self { Some(outcome) } else { None }
    }
}

impl<'a> Batch<'a> {
    /// Starts a batch. `event_loop` is the Redis event loop that runs it, if any.
    ///
    /// On an event loop, a task fails with `Busy` if another thread has the lock. Any other batch waits for the lock.
    ///
    /// The shard may delay an event loop's pushes, to send them together with those of the loop's next batch. In case
    /// no batch follows, the loop must call `Replica::flush_pushes_if_due`.
    pub(crate) fn new(replicas: &'a OwnReplicas<'a>, event_loop: Option<&'a EventThread>) -> Self {
        Self {
            requests: replicas.requests,
            now: wall(),
            replicas,
            locks: Locks::new(replicas, event_loop),
            outbound: Outbound::default(),
            possible_writes: 0,
            commands_since_flush: 0,
            last_client_id: 0,
            disk_pressure: None,
        }
    }

    /// Returns where a task would execute, before its keys are known. In a partitioned cluster that is always `Remote`.
    /// Otherwise it is `Local` while the replica serves in eventual mode, and `Queueing` at other times. A mode switch
    /// may change the result, unless the shard is locked.
    #[inline]
    pub(crate) fn execution_target(&self) -> ExecutionSite {
        self.replicas
            .partition
            .map_or_else(|| self.requests.home.execution_target(), |_| ExecutionSite::Remote)
    }

    /// Returns this node's replica of `key`, unless tasks for it have to be routed.
    #[inline]
    pub(crate) fn replica_of(&self, key: &[u8]) -> Option<BatchReplica<'a>> {
        match self.replicas.partition {
            Some(partition) => self.replicas.direct_replica(partition.layout.shard_of(key)),
            None => Some(self.replicas.home()),
        }
    }

    /// Prefetches the keys of `group` into the CPU cache, except those whose tasks have to be routed.
    #[inline]
    pub(crate) fn prefetch(&mut self, group: &[PrefetchHint<'_>]) {
        self.locks.yield_to_siblings();
        prefetch(
            group.iter().filter_map(|it| Some((&self.replica_of(it.key)?.replica.reader, *it))),
        );
    }

    /// Returns which writes should wait for the disk. The journal is asked once per batch, unless the disk is small.
    #[inline]
    pub(crate) fn disk_pressure(&mut self) -> Pressure {
        self.disk_pressure.unwrap_or_else(|| {
            let (home, pressure) = (&self.requests.home, self.requests.home.client_pressure());
            self.disk_pressure = (!home.is_disk_small()).then_some(pressure);
            pressure
        })
    }

    /// Submits a task. `new_token` is called only if the outcome may come later.
    #[inline]
    pub(crate) fn submit(
        &mut self,
        client: Client,
        task: &Task<'_>,
        new_token: impl FnOnce() -> Token,
    ) -> Result<Submitted, Busy> {
        let Requests { home, router, .. } = self.requests;
        let bytes = match home.weigh(task, || router.mode()) {
            Ok(bytes) => bytes,
            Err(failure) => return Ok(Submitted::Done(Outcome::failed(failure))),
        };
        let mut counted = None;
        let submitted = self.dispatch(client, task, || {
            let token = new_token();
            if bytes > 0 {
                home.host.pending.count(*counted.insert(token), bytes);
            }
            token
        });
        if let Some(token) = counted.filter(|_| !matches!(submitted, Ok(Submitted::Later(_)))) {
            home.host.pending.uncount(token);
        }
        submitted
    }

    /// Sends a task on its path.
    #[inline]
    fn dispatch(
        &mut self,
        client: Client,
        task: &Task<'_>,
        new_token: impl FnOnce() -> Token,
    ) -> Result<Submitted, Busy> {
        let Some(layout) = self.replicas.partition.map(|it| it.layout) else {
            let home = self.replicas.home();
            return match path_of(home, client, task) {
                Path::Read => self.read_locally(home, task).map(Submitted::Done),
                Path::Set | Path::Execute | Path::Queue | Path::Route => {
                    self.execute(home, client, task, new_token)
                }
            };
        };
        // In a partitioned cluster, split the task by shard. If it concerns only one shard, try to execute it directly.
        let parts = split::split(layout, task, fastrand::u64(..));
        if let Split::One(shard) = parts
            && let Some(outcome) = self.execute_directly(layout, shard, client, task)?
        {
            return Ok(Submitted::Done(outcome));
        }
        // Otherwise `outbound` offers each part to the closure, and keeps those that get no outcome there for routing.
        let (token, mut outbound) = (new_token(), std::mem::take(&mut self.outbound));
        let outcome =
            outbound.add(client.id, client.accepts_stale, token, (task, parts), |shard, part| {
                let local = self.replicas.direct_replica(shard)?;
                if matches!(part.step, Step::Operation(Operation::Keys(Keys::All { .. }))) {
                    // If the shard is busy, a routed task waits in the replica's inbox, and the thread with the lock
                    // runs it when it unlocks. `KEYS` is slow, and would stall that thread's clients. So wait for the
                    // lock, and run it on this thread.
                    self.locks.lock_blocking(local);
                }
                // Route this part if its shard is busy. Returning `Busy` would make the caller repeat the whole task,
                // of which other parts may already have been executed.
                self.execute_directly(layout, shard, client, part)
                    .inspect_err(|Busy| local.use_route())
                    .ok()?
            });
        self.outbound = outbound;
        Ok(Submitted::new(token, outcome))
    }

    /// In a partitioned cluster, executes a task at this node's replica of `shard`. Returns `None` if the task has to
    /// be routed.
    #[inline]
    fn execute_directly(
        &mut self,
        layout: Layout,
        shard: ShardId,
        client: Client,
        task: &Task<'_>,
    ) -> Result<Option<Outcome>, Busy> {
        let Some(local) = self.replicas.direct_replica(shard) else { return Ok(None) };
        // Restrict the task to the shard's hash slots.
        let task = &*split::confine_to_shard(layout, shard, Cow::Borrowed(task));
        let mut outcome = match path_of(local, client, task) {
            Path::Read => Some(self.read_locally(local, task)?),
            Path::Set | Path::Execute if self.lock_for_direct_write(local)? => {
                self.execute(local, client, task, Token::default)?.outcome()
            }
            _ => None,
        };
        // A `SCAN` cursor must be translated from the shard's to the cluster's. A write is noted for the route, so that
        // clients still read it if the route later picks another replica.
        match &mut outcome {
            Some(outcome) if split::is_scan(task) => {
                split::to_cluster_cursor(layout, shard, outcome)
            }
            Some(outcome) => self.replicas.record_write(local, outcome),
            None => local.use_route(),
        }
        Ok(outcome)
    }

    /// Locks a replica, and returns whether a write may be executed there directly. That is always so in an
    /// unpartitioned cluster, which has no routes. A data shard of a partitioned cluster must still serve directly,
    /// accept writes and have enough disk space. Otherwise the write is routed, so that another replica can take it.
    #[inline]
    fn lock_for_direct_write(&mut self, local: BatchReplica<'a>) -> Result<bool, Busy> {
        let guard = self.locks.lock_for_brief_work(local).ok_or(Busy)?;
        Ok(!local.replica.is_data_shard
            || local.replica.serves_directly()
                && guard.takes_writes()
                && !guard.is_short_of_space())
    }

    /// Answers a read from the replica's own data. A read that does not name its keys, such as `KEYS`, takes the lock.
    #[inline]
    fn read_locally(&mut self, local: BatchReplica<'a>, task: &Task<'_>) -> Result<Outcome, Busy> {
        let read =
            |reader: &Reader, limit: &Limit, now| task.read_unlocked(reader, limit, moment_at(now));
        if !task.step.needs_whole_store()
            && let Some(performed) = self.read(local, || task.stored_keys(), read)?
        {
            return Ok(performed.into());
        }
        let (guard, moment) = self.lock_to_read(local)?;
        Ok(task.read_store(guard.shard().store(), moment).into())
    }

    /// Hands a task to the shard.
    #[inline]
    fn execute(
        &mut self,
        local: BatchReplica<'a>,
        client: Client,
        task: &Task<'_>,
        new_token: impl FnOnce() -> Token,
    ) -> Result<Submitted, Busy> {
        self.locks.lock(local, client.is_brief).ok_or(Busy)?;
        self.possible_writes += u64::from(task.step.is_write());
        let is_new_client = std::mem::replace(&mut self.last_client_id, client.id) != client.id;
        let (guard, moment) = self.lock_with_moment(local)?;
        // In a partitioned cluster, the route first tries the other replicas.
        if guard.must_delete_in_memory(task) && !local.replica.is_data_shard {
            let token = new_token();
            guard.delete_in_memory(Submission::new(token, task, moment));
            return Ok(Submitted::Later(token));
        }
        // A task is queued, and gets its outcome later, if the replica does not serve in eventual mode (`is_direct`) or
        // if the task parks a blocked client (`Step::Wait`). The mode cannot change while the shard is locked.
        let is_queued = !guard.is_direct() || matches!(task.step, Step::Wait(_));
        if is_new_client && is_queued {
            // Only the tasks of one client must stay in order. Tell the shard that the previous client's tasks end
            // here, so that this client's may overtake them.
            guard.change(|shard, _, _| shard.begin_next_client());
        }
        let token = if is_queued { new_token() } else { Token::default() };
        let submission = Submission {
            is_behind_write: client.run_began_with_write,
            ..Submission::new(token, task, moment)
        };
        Ok(Submitted::new(token, guard.submit(submission)))
    }

    /// Executes a plain `SET` without building a task. Returns `None` if the caller must submit it as a task instead.
    #[inline]
    pub(crate) fn set(
        &mut self,
        local: BatchReplica<'a>,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Outcome>, Busy> {
        if !self.lock_for_direct_write(local)? {
            return Ok(None);
        }
        self.possible_writes += 1;
        let outcome = self.locks.lock_for_brief_work(local).ok_or(Busy)?.set_plain(key, value);
        Ok(outcome.inspect(|it| self.replicas.record_write(local, it)))
    }

    /// Calls `read` on a consistent snapshot of the `keys` of a replica. It takes the lock only if the read is slow, if
    /// other threads keep changing the keys, or if it finds an expired key while the listener has other event loops.
    #[inline]
    pub(crate) fn read<T, K>(
        &mut self,
        local: BatchReplica<'a>,
        keys: impl Fn() -> K,
        mut read: impl FnMut(&Reader, &Limit, WallTime) -> T,
    ) -> Result<T, Busy>
    where
        K: IntoIterator<Item: AsRef<[u8]>>,
    {
        self.locks.yield_to_siblings();
        let (reader, has_siblings) = (&local.replica.reader, self.locks.has_siblings());
        // A read without the shard's lock still locks a part of the map, so a slow one would block writers on other
        // threads. `limit` aborts such a read, which is then repeated under the shard's lock. A listener's only event
        // loop needs no limit, because its clients wait for each other anyway.
        let limit = Limit::new(!self.locks.is_only_loop());
        for _ in 0..READ_ATTEMPTS {
            let expired_reads_before = reader.expired_reads();
            let attempt = reader.snapshot(&keys, |snapshot| {
                read(snapshot, &limit, if has_siblings { wall() } else { self.now })
            });
            match attempt {
                _ if limit.is_exceeded() => break,
                // The read found an expired key. Another loop may be extending that key's TTL, in a command that began
                // before the key expired. The key would then seem to vanish and come back, so repeat the read under the
                // lock.
                Some(_) if has_siblings && reader.expired_reads() != expired_reads_before => break,
                Some(found) => return Ok(found),
                None => {}
            }
        }
        let (_, moment) = self.lock_to_read(local)?;
        Ok(read(reader, &Limit::new(false), moment.wall))
    }

    /// Like `lock_with_moment`, but lets a waiting writer take the lock first.
    fn lock_to_read(
        &mut self,
        local: BatchReplica<'a>,
    ) -> Result<(&mut ShardGuard<'a>, Moment), Busy> {
        let has_siblings = self.locks.has_siblings();
        let guard = self.locks.lock_to_read(local).ok_or(Busy)?;
        Ok((guard, moment_at(if has_siblings { wall() } else { self.now })))
    }

    /// Whether other event loops serve the same listener.
    pub(crate) fn has_siblings(&self) -> bool {
        self.locks.has_siblings()
    }

    /// Waits for the home replica's lock, unless the batch already has it.
    pub(crate) fn lock_home(&mut self) -> &mut ShardGuard<'a> {
        self.locks.lock_blocking(self.replicas.home())
    }

    /// Takes the home replica's lock, or fails while another thread has it. Call it before a command that would
    /// otherwise wait for that lock.
    pub(crate) fn try_lock_home(&mut self) -> Result<(), Busy> {
        self.locks.lock_for_brief_work(self.replicas.home()).map(drop).ok_or(Busy)
    }

    /// Returns how many tasks may have written so far. A client without such a task need not wait for a sync.
    pub(crate) fn possible_writes(&self) -> u64 {
        self.possible_writes
    }

    /// Returns how many times the batch has unlocked. If two calls return the same number, the lock was not released in
    /// between, so the tasks submitted in between keep their order in the log.
    pub(crate) fn unlock_count(&self) -> u64 {
        self.locks.unlock_count
    }

    /// Counts executed commands, and unlocks after `BATCH_COMMANDS_MAX`. It does not unlock if the commands go through
    /// the log (`ExecutionSite::Queueing`), because they keep their order there only while the batch keeps the lock.
    #[inline]
    pub(crate) fn count_commands(&mut self, commands: u64) {
        self.commands_since_flush += commands;
        if self.commands_since_flush >= BATCH_COMMANDS_MAX
            && self.execution_target() != ExecutionSite::Queueing
        {
            self.unlock();
        }
    }

    /// Unlocks after [`BATCH_TIME_MAX`].
    pub(crate) fn unlock_if_slow(&mut self) {
        if self.locks.unflushed_age() >= BATCH_TIME_MAX {
            self.unlock();
        }
    }

    /// Flushes and unlocks. The next task locks its shard again.
    pub(crate) fn unlock(&mut self) {
        self.commands_since_flush = 0;
        self.locks.flush();
    }

    /// Ends the batch. Returns the journal position that must be durable before its outcomes are delivered.
    pub(crate) fn finish(mut self) -> Option<Position> {
        let wait_for = self.locks.flush();
        if let Some(partition) = self.replicas.partition {
            partition.submit(self.outbound);
        }
        wait_for
    }

    /// Locks a replica, and then reads the time, so that the shard's commands see times in their order of execution.
    #[inline]
    fn lock_with_moment(
        &mut self,
        local: BatchReplica<'a>,
    ) -> Result<(&mut ShardGuard<'a>, Moment), Busy> {
        let has_siblings = self.locks.has_siblings();
        let guard = self.locks.lock_for_brief_work(local).ok_or(Busy)?;
        Ok((guard, moment_at(if has_siblings { wall() } else { self.now })))
    }
}

#[inline]
fn path_of(local: BatchReplica<'_>, client: Client, task: &Task<'_>) -> Path {
    order::path(Access::of(task), client.accepts_stale, local.replica.execution_target())
}

/// Returns a task's time and random seed.
#[inline]
fn moment_at(wall: WallTime) -> Moment {
    Moment { wall, seed: fastrand::u64(..) }
}
