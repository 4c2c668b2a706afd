//! Clients of blocking commands, parked until a write makes their command worth trying again.
//!
//! A *waiter* is one parked client. It is local to this replica and changes no data. It is woken as soon as its command
//! would succeed on this replica's cells, whichever node the write came from; its client then sends the command again.
//! A waiter has a *lease*, the longest time that it stays parked. The client renews it by waiting again, so a client
//! that has gone leaves nothing behind.
//!
//! Waiters are tried oldest first in one *dry run*, which executes their commands on a scratch copy. A later waiter
//! thus finds an element gone that an earlier one would pop, and one pushed element wakes one client.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::protocol::command::direct::blocking::{DryRun, Readiness};
use crate::protocol::command::operation::Answer;
use crate::protocol::command::parse::OwnedArguments;
use crate::protocol::command::task::Wait;
use crate::protocol::model::cell::Key;
use crate::protocol::model::database::Database;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::store::Store;
use crate::protocol::wire::outcome::{Answered, Outcome, Refusal, Token};

/// The longest lease: well below the time after which a route gives up on a replica.
const LEASE_MAX: Duration = Duration::from_secs(3);

/// The delay after which a key's remaining waiters are tried again, in case a woken client never came for its element.
const RECHECK_DELAY: Duration = Duration::from_millis(50);

/// The most bytes of commands that wait at one replica.
const BYTES_MAX: usize = 64 << 20;

/// The answer to a waiter whose client should send its command again.
const RETRY: bool = true;

/// The answer to a waiter whose lease has ended or was cancelled.
const LEASE_ENDED: bool = false;

/// A waiter's position in the wait queue: the time at which the client began to wait, then a serial number.
type ArrivalOrder = (u64, u64);

/// A parked client.
#[derive(Debug)]
struct Waiter {
    token: Token,
    database: Database,
    command: OwnedArguments,
    /// The stored names of the command's keys.
    keys: Vec<Key>,
    lease_ends_at: Time,
}

/// The waiters of one replica.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    all: BTreeMap<ArrivalOrder, Waiter>,
    by_key: BTreeMap<Key, BTreeSet<ArrivalOrder>>,
    by_lease: BTreeSet<(Time, ArrivalOrder)>,
    /// Keys that have waiters and were written since the waiters were last polled.
    changed_keys: BTreeSet<Key>,
    /// When to retry the remaining waiters, and of which keys.
    recheck: Option<(Time, BTreeSet<Key>)>,
    /// The serial number of the latest waiter.
    serial: u64,
    /// The memory of all waiters, which `BYTES_MAX` limits.
    bytes: usize,
}

impl Waiters {
    /// Parks a client, whose command is tried at the next [`Self::poll`]. A lease of zero cancels the client's
    /// earlier wait instead, which is identified by its start time and its command.
    pub(crate) fn add(
        &mut self,
        now: Time,
        token: Token,
        database: Database,
        wait: &Wait<'_>,
        outcomes: &mut Answered,
    ) {
        if wait.lease.is_zero() {
            let arguments = || wait.command.0.iter().map(|argument| argument.0);
            let has_same_command =
                |waiter: &Waiter| waiter.command.arguments().iter().eq(arguments());
            let mut same_start = self.all.range((wait.since, 0)..=(wait.since, u64::MAX));
            if let Some((arrival, _)) = same_start.find(|(_, waiter)| has_same_command(waiter)) {
                self.answer(*arrival, LEASE_ENDED, outcomes);
            }
            return outcomes.push((token, Outcome::answered(Answer::flag(LEASE_ENDED))));
        }
        if self.bytes > BYTES_MAX {
            return outcomes.push((token, Outcome::failed(Refusal::Busy)));
        }
        let keys: Vec<Key> =
            wait.command.keys().iter().map(|key| Key::from(&*database.stored_key(key))).collect();
        self.serial += 1;
        let (arrival, lease_ends_at) = ((wait.since, self.serial), now + wait.lease.min(LEASE_MAX));
        for key in &keys {
            self.by_key.entry(key.clone()).or_default().insert(arrival);
            self.changed_keys.insert(key.clone());
        }
        let command = wait.command.to_owned_arguments();
        self.bytes += command.bytes() + size_of::<Waiter>();
        self.by_lease.insert((lease_ends_at, arrival));
        self.all.insert(arrival, Waiter { token, database, command, keys, lease_ends_at });
    }

    /// Records that a cell of `key` was merged.
    #[inline]
    pub(crate) fn record_write(&mut self, key: &Key) {
        if !self.by_key.is_empty() && self.by_key.contains_key(key) {
            self.changed_keys.insert(key.clone());
        }
    }

    /// Whether [`Self::poll`] has changed keys to check.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changed_keys.is_empty()
    }

    /// Returns when `poll` is next due: at the end of a lease, or for a recheck.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let lease = self.by_lease.first().map(|(lease_end, _)| *lease_end);
        lease.into_iter().chain(self.recheck.as_ref().map(|(at, _)| *at)).min()
    }

    /// Wakes the waiters whose commands would now succeed, and answers those whose lease has ended.
    pub(crate) fn poll(
        &mut self,
        store: &Store,
        now: Time,
        wall: WallTime,
        outcomes: &mut Answered,
    ) {
        if let Some((_, keys)) = self.recheck.take_if(|(at, _)| *at <= now) {
            self.changed_keys.extend(keys);
        }
        if self.has_changes() {
            self.wake_ready(store, now, wall, outcomes);
        }
        while let Some((_, arrival)) =
            self.by_lease.first().copied().filter(|(lease_end, _)| *lease_end <= now)
        {
            self.answer(arrival, LEASE_ENDED, outcomes);
        }
    }

    /// Wakes every waiter after the replica has halted. The clients get the error when they retry.
    pub(crate) fn release_all(&mut self, outcomes: &mut Answered) {
        while let Some(arrival) = self.all.keys().next().copied() {
            self.answer(arrival, RETRY, outcomes);
        }
    }

    /// Tries the waiters of the changed keys in a dry run, and wakes those whose commands succeed.
    fn wake_ready(&mut self, store: &Store, now: Time, wall: WallTime, outcomes: &mut Answered) {
        let mut dry_run = DryRun::new(store, wall);
        for key in std::mem::take(&mut self.changed_keys) {
            let mut ready = Vec::new();
            for arrival in self.by_key.get(&key).into_iter().flatten() {
                let waiter = &self.all[arrival];
                match dry_run.try_command(waiter.database, &waiter.command) {
                    Readiness::Ready => ready.push(*arrival),
                    // A stream read has nothing new, but a later waiter may read from another position.
                    Readiness::Blocked => {}
                    // The key is gone, so it cannot satisfy any later waiter.
                    Readiness::Empty if dry_run.is_absent(&key) => break,
                    Readiness::Empty => {}
                }
            }
            ready.into_iter().for_each(|arrival| self.answer(arrival, RETRY, outcomes));
            // The dry run may have given this key's element to a woken client, even to a waiter of another key. That
            // client may never take it, so try the remaining waiters again later.
            if dry_run.has_written() && self.by_key.contains_key(&key) {
                let (_, keys_to_recheck) =
                    self.recheck.get_or_insert_with(|| (now + RECHECK_DELAY, BTreeSet::new()));
                keys_to_recheck.insert(key);
            }
        }
    }

    /// Removes a waiter, and answers it with `RETRY` or `LEASE_ENDED`.
    fn answer(&mut self, arrival: ArrivalOrder, should_retry: bool, outcomes: &mut Answered) {
        let Some(waiter) = self.all.remove(&arrival) else { return };
        self.by_lease.remove(&(waiter.lease_ends_at, arrival));
        self.bytes -= waiter.command.bytes() + size_of::<Waiter>();
        for key in &waiter.keys {
            let was_last_waiter = self
                .by_key
                .get_mut(key)
                .is_some_and(|arrivals| arrivals.remove(&arrival) && arrivals.is_empty());
            if was_last_waiter {
                self.by_key.remove(key);
            }
        }
        outcomes.push((waiter.token, Outcome::answered(Answer::flag(should_retry))));
    }
}
