//! The tasks of one turn, of any number of clients, and the decision where each is executed.
//!
//! A local read needs no lock. The first task that does need it locks the shard, and the others use the same
//! guard, so their pushes leave together and one sync serves all. Routed tasks leave when the batch ends.

use std::time::{Duration, Instant};

use super::{Client, Requests};
use crate::protocol::cluster::outbound::Outbound;
use crate::protocol::command::task::Task;
use crate::protocol::operation::Moment;
use crate::protocol::store::Reader;
use crate::protocol::time::WallTime;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::host::wall;
use crate::server::placement::partition::Partition;
use crate::server::replica::Replica;
use crate::server::replica::guard::ShardGuard;
use crate::storage::Position;

/// After this many commands a batch unlocks the shard for a moment: some tenths of a millisecond.
const BATCH_COMMANDS_MAX: u64 = 512;

/// After this time a batch unlocks the shard for a moment, so that gossip gets in.
const BATCH_TIME_MAX: Duration = Duration::from_micros(500);

/// Where a task is executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Path {
    /// By this node alone, at once.
    Local,
    /// Through the replicated log, or by a voter.
    Logged,
    /// By the replicas of its shards, which may be this node's.
    Routed,
}

/// What became of a task so far.
pub(crate) enum Submitted {
    Done(Outcome),
    /// Its outcome goes to whoever waits for this token.
    Later(Token),
}

/// Tasks that are submitted together.
pub(crate) struct Batch<'a> {
    pub(crate) requests: &'a Requests,
    /// The time of the batch, by which TTLs are judged.
    pub(crate) now: WallTime,
    outbound: Option<(&'a Partition, Outbound)>,
    guard: Option<(ShardGuard<'a>, Instant)>,
    /// Whether pushes may wait for those of the next batch.
    batches_pushes: bool,
    waits: Option<Position>,
    /// How often the shard was used, and how often it was unlocked.
    uses: u64,
    unlocks: u64,
    /// How many commands were executed since it was unlocked.
    commands: u64,
    /// The client of the last task that needed the lock.
    client: u64,
    is_crowded: Option<bool>,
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
    /// With `batches_pushes`, the caller sends the pushes that wait, by [`Replica::flush_pushes_if_due`].
    pub(crate) fn new(requests: &'a Requests, batches_pushes: bool) -> Self {
        Self {
            requests,
            now: wall(),
            outbound: requests.router.partition().map(|it| (it, Outbound::new(it.layout))),
            guard: None,
            batches_pushes,
            waits: None,
            uses: 0,
            unlocks: 0,
            commands: 0,
            client: 0,
            is_crowded: None,
        }
    }

    /// Where a task would be executed now. A switch of the mode may change that, unless the shard is locked.
    #[inline]
    pub(crate) fn path(&self, is_stale_read: bool) -> Path {
        match self.outbound {
            Some(_) => Path::Routed,
            None if is_stale_read || self.home().is_direct() => Path::Local,
            None => Path::Logged,
        }
    }

    /// Whether writes that add data should wait for the disk. The journal is asked once per batch.
    #[inline]
    pub(crate) fn is_crowded(&mut self) -> bool {
        let home = self.home();
        *self.is_crowded.get_or_insert_with(|| home.is_crowded())
    }

    /// Submits a task. `token` is called if the outcome may come later.
    #[inline]
    pub(crate) fn submit(
        &mut self,
        client: Client,
        task: &Task<'_>,
        token: impl FnOnce() -> Token,
    ) -> Submitted {
        if let Some((_, outbound)) = &mut self.outbound {
            let token = token();
            return Submitted::new(
                token,
                outbound.add(client.id, client.accepts_stale, token, task, fastrand::u64(..)),
            );
        }
        let (moment, is_direct) =
            (Moment { wall: self.now, dice: fastrand::u64(..) }, self.home().is_direct());
        if task.is_local_read(is_direct, client.accepts_stale) {
            if let Some(performed) = self.read(|reader| task.read(reader, moment)) {
                return Submitted::Done(performed.into());
            } else if !is_direct {
                return Submitted::Done(task.look(self.lock().shard().store(), moment).into());
            }
        }
        if std::mem::replace(&mut self.client, client.id) != client.id
            && !is_direct
            && let Some((guard, _)) = &mut self.guard
        {
            guard.change(|shard, _, _| shard.next_client());
        }
        let (guard, in_order) = (self.lock(), client.is_writing && !task.step.is_write());
        let token = if guard.answers_at_once(task) { Token::default() } else { token() };
        Submitted::new(token, guard.submit(token, task, moment, in_order))
    }

    /// Reads this node's data at one instant. Only for [`Path::Local`].
    #[inline]
    pub(crate) fn read<T>(&self, mut read: impl FnMut(&Reader) -> T) -> T {
        match self.guard {
            // Nobody else writes.
            Some(_) => read(&self.home().reader),
            None => self.home().read(read),
        }
    }

    /// Locks the home replica's shard, unless the batch already holds that lock.
    #[inline]
    pub(crate) fn lock(&mut self) -> &mut ShardGuard<'a> {
        self.uses += 1;
        let (home, batches_pushes) = (self.home(), self.batches_pushes);
        let lock = || {
            let mut guard = home.lock();
            if batches_pushes {
                guard.batch_pushes();
            }
            (guard, Instant::now())
        };
        &mut self.guard.get_or_insert_with(lock).0
    }

    /// How often the lock was needed so far. A client whose commands did not need it waits for no sync.
    pub(crate) fn uses(&self) -> u64 {
        self.uses
    }

    /// Identifies the present hold of the lock. Tasks of one hold keep their order in the log.
    pub(crate) fn lock_number(&self) -> u64 {
        self.unlocks
    }

    /// Counts commands, and unlocks after many, unless the log must keep them in order.
    #[inline]
    pub(crate) fn count(&mut self, commands: u64) {
        self.commands += commands;
        if self.commands >= BATCH_COMMANDS_MAX && self.home().is_direct() {
            self.unlock();
        }
    }

    /// Unlocks the shard after [`BATCH_TIME_MAX`].
    pub(crate) fn unlock_if_slow(&mut self) {
        if self.guard.as_ref().is_some_and(|(_, since)| since.elapsed() >= BATCH_TIME_MAX) {
            self.unlock();
        }
    }

    /// Flushes and unlocks the shard. The next task locks it again.
    pub(crate) fn unlock(&mut self) {
        self.commands = 0;
        if let Some((guard, _)) = self.guard.take() {
            self.unlocks += 1;
            self.waits = guard.finish().max(self.waits);
        }
    }

    /// Ends the batch. Its outcomes must not be given before the journal is durable up to the result.
    pub(crate) fn finish(mut self) -> Option<Position> {
        self.unlock();
        self.outbound.into_iter().for_each(|(partition, outbound)| partition.submit(outbound));
        self.waits
    }

    #[inline]
    fn home(&self) -> &'a Replica {
        &self.requests.home
    }
}
