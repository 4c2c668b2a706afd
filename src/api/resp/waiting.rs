//! Orders one listener's blocked clients (*waiters*, as in `BLPOP`) among themselves and against its other commands.
//!
//! A write *feeds* a key if it may give a waiter something to pop or read. Redis serves a key's waiters right after the
//! command that fed it: if A waits in `BLPOP k`, and B sends `RPUSH k x` and `LPOP k`, then A gets `x`. Here, each
//! *attempt* to execute a waiter's command is a separate request, whose reply may come later or from another node, so
//! B's `LPOP` could overtake it. The listener therefore keeps the order itself:
//!
//! - Attempts are sent in *rounds* (unrelated to gossip rounds): the first waiters of a key together, oldest first. A
//!   round follows each write that may feed the key, each new waiter and each wake-up by a replica.
//! - From such a write until its rounds have ended, commands that name the key are *held*: they stay in their
//!   connection's input buffer and are retried. Blocking commands and stale reads are exempt.
//! - A held pipeline waits only for the clients that blocked before it was first held. Suppose that B pipelines many
//!   pushes, and that A blocks again as soon as it is served. If A's new wait counted too, B would be held again after
//!   each of its pushes.
//! - A push is normally not held if all waiters pop from the other end of the list, nor is an append to a stream. The
//!   waiters get the same elements whether they are served before or after it. If it were held, producers and consumers
//!   would have to take turns, and each turn would cost a round trip.
//! - Only one event loop at a time, the *owner*, executes commands on keys with waiters. Otherwise one loop could admit
//!   an `LPOP`, and another loop could execute an `RPUSH` before that pop runs. The pop would then take the element
//!   that belongs to a waiter.
//!
//! The order is not kept for keys that a script does not declare, nor between listeners.
//!
//! `BlockedClients` is the state that all event loops share, and `Precedence` is one connection's part. `table` has the
//! queues, and `blocked` drives one waiter's command. A *batch* here is the commands that an event loop admits and
//! submits in one iteration.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_std::channel::{self, Receiver};
use foldhash::fast::RandomState;

pub(super) use self::blocked::{BlockingCommand, UNBLOCKED};
use self::table::{Append, ArrivalNumber, AttemptRound, StoredKeyName, WaitTable, WaiterClass};
use super::command::{Command, Flags, Verb};
use super::completions::ConnectionId;
use super::parse::Arguments;
use super::threads::Threads;
use crate::lock::Mutex;
use crate::protocol::command::parse::{Call, Run};
use crate::protocol::model::database::Database;
use crate::protocol::wire::outcome::Outcome;
use crate::server::Node;
use crate::task;

mod blocked;
mod table;

/// The number of counters in `BlockedClients::filter_counts`.
const BUCKETS: usize = 4096;
/// The value of `owner_loop` when no event loop is the owner.
const NO_OWNER: usize = usize::MAX;

/// The blocked clients of one listener.
pub(super) struct BlockedClients {
    node: Node,
    threads: Arc<Threads>,
    table: Mutex<WaitTable>,
    waiter_count: AtomicUsize,
    /// The index of the event loop whose current batch has commands on keys with waiters. It changes only while
    /// `awaiting_owner` is locked.
    owner_loop: AtomicUsize,
    /// The connections of other loops that wait for the owner's batch to end.
    awaiting_owner: Mutex<Vec<ConnectionId>>,
    /// A counting filter: for each bucket of key hashes, how many waiters wait on such a key, in any database. If the
    /// buckets of all of a command's keys are empty, no waiter is affected, and the command skips the table's lock.
    filter_counts: Box<[AtomicUsize]>,
    hasher: RandomState,
}

/// The result of one attempt.
#[derive(Debug)]
pub(super) enum AttemptResult {
    /// The command has its reply, which may be an error.
    Done(Outcome),
    /// The attempt found nothing. The fields are the command that the client should wait with, and its timeout.
    Blocked(Arc<BlockingCommand>, Duration),
}

/// A client's entry in the wait queues. Dropping it removes the client.
pub(super) struct WaitQueueEntry {
    blocked_clients: Arc<BlockedClients>,
    arrival: ArrivalNumber,
    /// The filter buckets in which this client is counted.
    bucket_indexes: Vec<usize>,
    results: Receiver<AttemptResult>,
}

/// Decides when one connection's commands may run, so that waiters take precedence over them.
#[derive(Debug, Default)]
pub(super) struct Precedence {
    /// Set when this connection's pipeline is first held, to the arrival number that the next waiter will get. The
    /// pipeline then waits only for the waiters with lower numbers, which had blocked before.
    arrival_cutoff: Option<ArrivalNumber>,
    /// The keys that this connection's unanswered writes may feed.
    keys_being_fed: Vec<StoredKeyName>,
    /// Whether the last command is held.
    is_held: bool,
}

impl BlockedClients {
    pub(super) fn new(node: Node, threads: Arc<Threads>) -> Arc<Self> {
        let filter_counts = (0..BUCKETS).map(|_| AtomicUsize::new(0)).collect();
        let (table, waiter_count, hasher, awaiting_owner) = Default::default();
        Arc::new(Self {
            node,
            threads,
            owner_loop: NO_OWNER.into(),
            awaiting_owner,
            table,
            waiter_count,
            filter_counts,
            hasher,
        })
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiter_count.load(Ordering::Relaxed) == 0
    }

    /// Adds a client behind the other waiters and schedules its first attempt.
    pub(super) fn add_waiter(self: &Arc<Self>, command: BlockingCommand) -> WaitQueueEntry {
        let (arguments, database) =
            (command.argument_list().to_owned_arguments(), command.database());
        let mut key_classes =
            Call::new(arguments.arguments()).map(awaited_keys).unwrap_or_default();
        if key_classes.is_empty() {
            // The arguments are invalid. Queue the client under a dummy key, so that its attempt reports the error.
            key_classes.push((b"", WaiterClass::StreamReader));
        }
        let bucket_indexes: Vec<_> =
            key_classes.iter().map(|(key, _)| self.bucket_index(key)).collect();
        for counter in bucket_indexes
            .iter()
            .map(|index| &self.filter_counts[*index])
            .chain([&self.waiter_count])
        {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        let keys =
            key_classes.into_iter().map(|(key, class)| (database.stored_key(key).into(), class));
        let (sender, results) = channel::unbounded();
        let arrival =
            self.update(|table| table.add_waiter(Arc::new(command), keys.collect(), sender));
        WaitQueueEntry { blocked_clients: Arc::clone(self), arrival, bucket_indexes, results }
    }

    #[inline]
    fn bucket_index(&self, key: &[u8]) -> usize {
        self.hasher.hash_one(key) as usize % BUCKETS
    }

    /// Tries to make the client's event loop the owner. If another loop is the owner, returns `false`, and the client
    /// is resumed when that loop's batch ends.
    fn try_become_owner(&self, connection_id: ConnectionId) -> bool {
        let mut awaiting_owner = self.awaiting_owner.lock();
        let is_free =
            [NO_OWNER, connection_id.loop_index].contains(&self.owner_loop.load(Ordering::Relaxed));
        if is_free {
            self.owner_loop.store(connection_id.loop_index, Ordering::Relaxed);
        } else if !awaiting_owner.contains(&connection_id) {
            awaiting_owner.push(connection_id);
        }
        is_free
    }

    /// Releases ownership, once an event loop has submitted all commands that were admitted.
    #[inline]
    pub(super) fn end_batch(&self, loop_index: usize) {
        if self.owner_loop.load(Ordering::Relaxed) == loop_index {
            let mut awaiting_owner = self.awaiting_owner.lock();
            self.owner_loop.store(NO_OWNER, Ordering::Relaxed);
            self.threads.resume(&std::mem::take(&mut *awaiting_owner));
        }
    }

    /// Applies a change to the table. Then, outside the lock, starts the rounds and resumes the connections that the
    /// change has made ready.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut WaitTable) -> T) -> T {
        let mut table = self.table.lock();
        let result = change(&mut table);
        let (rounds, resumed_connections) =
            (table.begin_rounds(), std::mem::take(&mut table.connections_to_resume));
        drop(table);
        rounds.into_iter().for_each(|round| self.spawn_round(round));
        self.threads.resume(&resumed_connections);
        result
    }

    /// Submits a round's attempts together in a background task, and applies their outcomes to the table.
    fn spawn_round(self: &Arc<Self>, mut round: AttemptRound) {
        let this = Arc::clone(self);
        task::spawn(async move {
            round.drop_disconnected();
            let attempts: Vec<_> = round.commands().map(BlockingCommand::attempt_task).collect();
            let tasks: Vec<_> = attempts.iter().map(|(client, task)| (*client, task)).collect();
            let outcomes = this.node.requests().submit_all(&tasks).await;
            drop(attempts);
            this.update(|table| table.end_round(round, outcomes));
        });
    }
}

impl WaitQueueEntry {
    /// Waits for the next result for this client. It always gets the result of its first attempt, and of an attempt
    /// that it has requested with `wake`. Other attempts send a result only if they complete its command. Returns
    /// `None` once the client has been removed.
    pub(super) async fn next_result(&self) -> Option<AttemptResult> {
        self.results.recv().await.ok()
    }

    /// Requests another attempt.
    pub(super) fn wake(&self) {
        self.blocked_clients.update(|table| table.wake(self.arrival));
    }

    /// Stops waiting. Returns the outcome if an attempt already in flight serves the client.
    pub(super) async fn stop_waiting(&self) -> Option<Outcome> {
        self.blocked_clients.update(|table| table.remove_after_attempt(self.arrival));
        loop {
            if let AttemptResult::Done(outcome) = self.next_result().await? {
                return Some(outcome);
            }
        }
    }
}

impl Drop for WaitQueueEntry {
    fn drop(&mut self) {
        let blocked_clients = &self.blocked_clients;
        blocked_clients.update(|table| table.remove_after_attempt(self.arrival));
        let bucket_counters =
            self.bucket_indexes.iter().map(|index| &blocked_clients.filter_counts[*index]);
        for counter in bucket_counters.chain([&blocked_clients.waiter_count]) {
            counter.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Precedence {
    /// Whether the connection may execute a command now. If not, it is resumed after the waiters' attempts, or when the
    /// owner's batch ends. `transaction_calls` are the queued commands that an `EXEC` would execute.
    pub(super) fn admit<'a>(
        &mut self,
        blocked_clients: &BlockedClients,
        connection_id: ConnectionId,
        database: Database,
        call: Call<'_, 'a>,
        transaction_calls: impl Iterator<Item = Call<'static, 'a>>,
    ) -> bool {
        let mut touched_keys = TouchedKeys::default();
        match call.command.verb {
            Verb::Exec => {
                transaction_calls.for_each(|call| touched_keys.add(blocked_clients, call))
            }
            _ => touched_keys.add(blocked_clients, call),
        }
        if touched_keys.keys.is_empty() && !touched_keys.affects_all_keys {
            return true;
        }
        let mut table = blocked_clients.table.lock();
        let databases = || {
            Database::all()
                .filter(|candidate| touched_keys.spans_databases || *candidate == database)
        };
        let stored_names = |key| databases().map(move |it| StoredKeyName::from(it.stored_key(key)));
        let names: Vec<StoredKeyName> = if touched_keys.affects_all_keys {
            table.key_names()
        } else {
            touched_keys.keys.iter().copied().flat_map(stored_names).collect()
        };
        // If this pipeline has not been held before, it waits for all current waiters.
        let (arrival_cutoff, append) =
            (self.arrival_cutoff.unwrap_or(table.next_arrival()), append_of(call));
        self.is_held = !blocked_clients.try_become_owner(connection_id)
            || names
                .iter()
                .any(|name| table.hold_if_needed(name, arrival_cutoff, connection_id, append));
        if self.is_held {
            self.arrival_cutoff = Some(arrival_cutoff);
        } else if touched_keys.may_feed {
            let newly_fed =
                names.into_iter().filter(|name| !self.keys_being_fed.contains(name)).collect();
            self.keys_being_fed.extend(table.begin_write(newly_fed));
        }
        !self.is_held
    }

    /// Ends the connection's part in an iteration of the event loop, and returns whether its last command was held.
    /// `has_buffered_requests` says whether the same pipeline continues in the next iteration. If it does not,
    /// `arrival_cutoff` is cleared, so that the client's next pipeline waits for all clients that have blocked by then.
    pub(super) fn end_tick(&mut self, has_buffered_requests: bool) -> bool {
        self.arrival_cutoff = self.arrival_cutoff.filter(|_| has_buffered_requests);
        std::mem::take(&mut self.is_held)
    }

    /// Whether the connection has unanswered writes that may feed a key with waiters.
    #[inline]
    pub(super) fn has_feeding_writes(&self) -> bool {
        !self.keys_being_fed.is_empty()
    }

    /// Schedules rounds for the keys that the connection may have fed. Call it when its writes are answered or it
    /// closes.
    pub(super) fn end_feeding_writes(&mut self, blocked_clients: &Arc<BlockedClients>) {
        if self.has_feeding_writes() {
            blocked_clients
                .update(|table| table.end_write(std::mem::take(&mut self.keys_being_fed)));
        }
    }
}

/// What a command or transaction does to keys that may have waiters.
#[derive(Default)]
struct TouchedKeys<'a> {
    /// The named keys that may have waiters, according to the filter.
    keys: Vec<&'a [u8]>,
    /// Whether the command may feed one of `keys`.
    may_feed: bool,
    /// Whether the keys may be in another database than the selected one.
    spans_databases: bool,
    /// Whether the command names no keys, but must be ordered after the waiters of every key, as `FLUSHALL` must.
    affects_all_keys: bool,
}

impl<'a> TouchedKeys<'a> {
    #[inline]
    fn add(&mut self, blocked_clients: &BlockedClients, call: Call<'_, 'a>) {
        let (command, count_before) = (call.command, self.keys.len());
        for key in call.keys().into_iter().flatten() {
            if blocked_clients.filter_counts[blocked_clients.bucket_index(key)]
                .load(Ordering::Relaxed)
                > 0
            {
                self.keys.push(key);
            }
        }
        if self.keys.len() > count_before {
            self.may_feed |= may_feed(command);
            self.spans_databases |= matches!(command.name, "move" | "copy");
        }
        // Within a transaction, a `SELECT` changes the database of the commands after it.
        self.spans_databases |= command.verb == Verb::Select;
        self.affects_all_keys |= matches!(command.name, "flushall" | "flushdb" | "client|unblock");
    }
}

/// Whether a command may give a waiter something to pop or read. Redis flags the commands that add data `DENYOOM`.
fn may_feed(command: &Command) -> bool {
    command.flags.has(Flags::DENYOOM)
        || matches!(command.name, "rename" | "renamenx" | "move" | "xgroup|setid")
        || matches!(command.run, Some(Run::Eval { .. })) && command.may_write()
}

/// Returns where a command appends, if that is all it does. An `XADD` that trims exactly (without `~`) does not count,
/// because it may remove entries that a waiter should have got first.
fn append_of(call: Call<'_, '_>) -> Option<Append> {
    let argument = |index| call.arguments.get(index).unwrap_or_default();
    let trims_exactly = |index| {
        (argument(index).eq_ignore_ascii_case(b"maxlen")
            || argument(index).eq_ignore_ascii_case(b"minid"))
            && argument(index + 1) != b"~"
    };
    match call.command.name {
        "lpush" => Some(Append::ListHead),
        "rpush" => Some(Append::ListTail),
        // The trimming option follows the key, or `NOMKSTREAM` after the key.
        "xadd" if !trims_exactly(2) && !trims_exactly(3) => Some(Append::Stream),
        _ => None,
    }
}

/// Returns the keys of a blocking command, each with the way in which the command uses it.
fn awaited_keys<'a>(call: Call<'_, 'a>) -> Vec<(&'a [u8], WaiterClass)> {
    let Call { command, arguments } = call;
    let keys: Vec<_> = call.keys().into_iter().flatten().collect();
    let list_end_named_at = |index| {
        if arguments.get(index).is_some_and(|it| it.eq_ignore_ascii_case(b"left")) {
            WaiterClass::ListHead
        } else {
            WaiterClass::ListTail
        }
    };
    let class = match command.name {
        "blpop" => WaiterClass::ListHead,
        "brpop" | "brpoplpush" => WaiterClass::ListTail,
        // `BLMOVE source destination LEFT|RIGHT …`
        "blmove" => list_end_named_at(3),
        // `BLMPOP timeout numkeys key… LEFT|RIGHT …`
        "blmpop" => list_end_named_at(3 + keys.len()),
        "xread" => WaiterClass::StreamReader,
        "xreadgroup" => WaiterClass::Group(consumer_group_of(arguments).into()),
        // `BZPOPMIN`, `BZPOPMAX` and `BZMPOP`.
        _ => WaiterClass::SortedSet,
    };
    let has_destination = matches!(command.name, "blmove" | "brpoplpush");
    let class_of_key = |index| {
        if has_destination && index == 1 { WaiterClass::Destination } else { class.clone() }
    };
    keys.into_iter().enumerate().map(|(index, key)| (key, class_of_key(index))).collect()
}

/// Returns the consumer group that an `XREADGROUP` names.
fn consumer_group_of(arguments: Arguments<'_>) -> &[u8] {
    arguments.iter().skip_while(|it| !it.eq_ignore_ascii_case(b"group")).nth(1).unwrap_or_default()
}
