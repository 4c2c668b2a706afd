//! The tasks of one turn, of any number of clients, and the decision where each is executed.
//!
//! A local read needs no lock. The first task that does need it enters the shard, and the others use the same
//! stay, so their pushes leave together and one sync serves all. Routed tasks leave when the batch ends.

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
use crate::server::replica::entered::Entered;
use crate::storage::Position;

/// After this many commands a batch leaves the shard for a moment: some tenths of a millisecond.
const BATCH_COMMANDS_MAX: u64 = 512;

/// After this time a batch leaves the shard for a moment, so that gossip gets in.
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
    entered: Option<(Entered<'a>, Instant)>,
    /// Whether pushes may wait for those of the next batch.
    comes_back: bool,
    waits: Option<Position>,
    /// How often the shard was used, and how often it was left.
    uses: u64,
    stays: u64,
    /// How many commands were executed since it was left.
    commands: u64,
    /// The client of the last task that entered the shard.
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
    /// With `comes_back`, the caller sends the pushes that wait, by [`Replica::speak_if_due`].
    pub(crate) fn new(requests: &'a Requests, comes_back: bool) -> Self {
        Self {
            requests,
            now: wall(),
            outbound: requests.router.partition().map(|it| (it, Outbound::new(it.layout))),
            entered: None,
            comes_back,
            waits: None,
            uses: 0,
            stays: 0,
            commands: 0,
            client: 0,
            is_crowded: None,
        }
    }

    /// Where a task would be executed now. A switch of the mode may change that, unless the shard is entered.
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
                return Submitted::Done(task.look(self.enter().shard().store(), moment).into());
            }
        }
        if std::mem::replace(&mut self.client, client.id) != client.id
            && !is_direct
            && let Some((entered, _)) = &mut self.entered
        {
            entered.change(|shard, _, _| shard.next_client());
        }
        let (entered, in_order) = (self.enter(), client.is_writing && !task.step.is_write());
        let token = if entered.answers_at_once(task) { Token::default() } else { token() };
        Submitted::new(token, entered.submit(token, task, moment, in_order))
    }

    /// Reads this node's data at one instant. Only for [`Path::Local`].
    #[inline]
    pub(crate) fn read<T>(&self, mut read: impl FnMut(&Reader) -> T) -> T {
        match self.entered {
            // Nobody else writes.
            Some(_) => read(&self.home().reader),
            None => self.home().read(read),
        }
    }

    /// Enters the home replica's shard, unless the batch is in it already.
    #[inline]
    pub(crate) fn enter(&mut self) -> &mut Entered<'a> {
        self.uses += 1;
        let (home, comes_back) = (self.home(), self.comes_back);
        let enter = || {
            let mut entered = home.enter();
            if comes_back {
                entered.comes_back();
            }
            (entered, Instant::now())
        };
        &mut self.entered.get_or_insert_with(enter).0
    }

    /// How often the shard was used so far: who sees no more than before has nothing to wait for.
    pub(crate) fn uses(&self) -> u64 {
        self.uses
    }

    /// In which stay in the shard the batch is: what is handed to the replicated log in one stays together.
    pub(crate) fn stay(&self) -> u64 {
        self.stays
    }

    /// Counts commands, and leaves the shard for a moment after many; not if the replicated log has to keep them in
    /// their order.
    #[inline]
    pub(crate) fn count(&mut self, commands: u64) {
        self.commands += commands;
        if self.commands >= BATCH_COMMANDS_MAX && self.home().is_direct() {
            self.leave();
        }
    }

    /// Leaves the shard for a moment if it has been held for long.
    pub(crate) fn breathe(&mut self) {
        if self.entered.as_ref().is_some_and(|(_, since)| since.elapsed() >= BATCH_TIME_MAX) {
            self.leave();
        }
    }

    /// Leaves the shard, so that others get in.
    pub(crate) fn leave(&mut self) {
        self.commands = 0;
        if let Some((entered, _)) = self.entered.take() {
            self.stays += 1;
            self.waits = entered.finish().max(self.waits);
        }
    }

    /// Ends the batch. Its outcomes must not be given before the journal is durable up to the result.
    pub(crate) fn finish(mut self) -> Option<Position> {
        self.leave();
        self.outbound.into_iter().for_each(|(partition, outbound)| partition.submit(outbound));
        self.waits
    }

    #[inline]
    fn home(&self) -> &'a Replica {
        &self.requests.home
    }
}
