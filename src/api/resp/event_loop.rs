//! The event loop that each listener thread runs to serve its connections.
//!
//! Each iteration, or *tick*, handles the socket events, reads from the ready connections, executes their requests in
//! one batch, and sends the replies. The requests of many clients thus lock the shard once. Their pushes travel as one
//! message, their records are appended together, and one sync covers them all. No async task, timer or channel is
//! created per request.
//!
//! Sockets are read before the shard is locked and written after it is unlocked, so no system call is made under the
//! lock. A tick serves a bounded number of connections and reads once from each, so a client that never stops sending
//! cannot starve the others. A batch releases the lock briefly after many commands or a long time.
//!
//! The loop blocks only in the poll, or briefly on a sync that many clients are waiting for. Writes that arrive during
//! that sync would need the next one anyway, and so form a larger batch. A connection whose replies are pending is left
//! alone until a [`Completion`] arrives for it. Connections that wait for the journal are queued by journal position,
//! and deferred replies are looked up by token.
//!
//! The poll is `mio`'s and edge-triggered, so a socket costs no system calls other than reads and writes. Each edge is
//! reported only once, so a connection must remember that it may have more to read.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use async_std::task::JoinHandle;
use futures_lite::future;
use mio::net::TcpListener;
use mio::{Events, Interest, Registry, Token as Source};

use super::completions::{Completion, Found, Key};
use super::connection::{Connection, Turn};
use super::failover;
use super::interrupt::Interruptions;
use super::loading::RETRY_INTERVAL;
use super::session::Wait;
use super::shared::Shared;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::requests::batch::Batch;
use crate::server::requests::locks::{EventThread, OwnReplicas};
use crate::server::{Journaled, Position};
use crate::task;

mod accepting;
mod messages;
pub(super) mod post;

/// How long a client may read none of its replies before it is disconnected: long enough for a laptop to change
/// networks, but finite so that its buffers are freed.
const WRITE_PATIENCE: Duration = Duration::from_secs(60);

/// How long input is drained from a connection that is closing after an error.
const LINGER: Duration = Duration::from_secs(1);

/// How long a closing listener waits for replies in flight.
const CLOSE_PATIENCE: Duration = Duration::from_secs(5);

/// How long a waiting client is kept after it has closed its side. It may have only half-closed, and still expect the
/// reply.
const WAIT_LOOK: Duration = Duration::from_secs(1);

/// How long peers are still queried after `CLIENT UNBLOCK` ends a replication wait, so that the reply reflects their
/// current state. This is many round trips on a LAN.
const LAST_LOOK: Duration = Duration::from_millis(100);

/// How many connections must be waiting for a sync before the whole event loop waits for it.
const REST_FROM: usize = 8;

/// How long the event loop waits for a sync. The bound keeps a slow disk from delaying clients that only read.
const REST_MAX: Duration = Duration::from_millis(1);

/// How many connections one tick serves. More would not make a batch cheaper, and each holds a 32 KiB buffer during the
/// tick.
const SERVED_MAX: usize = 64;

/// The poll tokens of the listening socket and the completion queue. A connection's token is its index.
const LISTENER: Source = Source(usize::MAX - 1);
pub(super) const COMPLETIONS: Source = Source(usize::MAX - 2);

/// The state of one listener thread. While it is parked, the thread leaves this state in a [shared cell](post::Post).
pub(super) struct EventLoop {
    shared: Arc<Shared>,
    registry: Registry,
    listener: Option<TcpListener>,
    /// Whether the listening socket may have connections to accept.
    knocking: bool,
    /// When accepting is tried again after an error.
    accept_at: Option<Instant>,
    /// Whether accepting is currently failing and the error has been logged.
    accepting_fails: bool,
    connections: Vec<Option<Box<Connection>>>,
    /// The unused indexes of `connections`.
    free: Vec<usize>,
    /// The indexes of the connections that have input to read or execute, in serving order.
    line: VecDeque<usize>,
    /// The connections served in the current tick.
    served: Vec<usize>,
    /// The connections whose replies wait for a sync, ordered by journal position.
    parked: VecDeque<(Position, Key)>,
    /// The connections whose next command waits for a shard's lock.
    locked_out: BTreeSet<usize>,
    /// The connections that have been given pub/sub or monitor messages and have not sent them yet.
    notified: BTreeSet<usize>,
    thread: EventThread,
    /// Whether most connections of the last tick are waiting for a sync.
    mostly_writes: bool,
    /// The connection that each deferred reply belongs to.
    awaited: foldhash::HashMap<Token, Key>,
    /// Connection deadlines as (time, index, client id), earliest first.
    timers: BinaryHeap<Reverse<(Instant, usize, u64)>>,
    /// A stack of free reply buffers, with the most recently used on top.
    outputs: Vec<Vec<u8>>,
    taken: Vec<Completion>,
    /// The deadline of a graceful shutdown, once it has begun.
    closing: Option<Instant>,
    /// Keeps the subscription to journal syncs alive.
    _journaled: Arc<Journaled>,
    failover: Option<JoinHandle<()>>,
}

impl EventLoop {
    /// Creates an event loop. The loop that gets the `listener` accepts connections for all loops.
    pub(super) fn new(
        shared: Arc<Shared>,
        registry: Registry,
        mut listener: Option<TcpListener>,
    ) -> io::Result<Self> {
        if let Some(listener) = &mut listener {
            registry.register(listener, LISTENER, Interest::READABLE)?;
        }
        let synced = Arc::clone(&shared.thread.completions);
        let journaled = shared.node().home().when_journaled(move || synced.synced());
        let failover = || task::spawn(Box::pin(failover::watch(Arc::clone(&shared))));
        let waker = Arc::clone(&shared.thread.completions).into();
        Ok(Self {
            failover: listener.is_some().then(failover),
            thread: EventThread { waker, has_siblings: shared.threads.all().len() > 1 },
            shared,
            registry,
            listener,
            knocking: true,
            accept_at: None,
            accepting_fails: false,
            connections: Vec::new(),
            free: Vec::new(),
            line: VecDeque::new(),
            served: Vec::new(),
            parked: VecDeque::new(),
            locked_out: BTreeSet::new(),
            notified: BTreeSet::new(),
            mostly_writes: false,
            awaited: foldhash::HashMap::default(),
            timers: BinaryHeap::new(),
            outputs: Vec::new(),
            taken: Vec::new(),
            closing: None,
            _journaled: journaled,
        })
    }

    /// Runs one tick after the poll has returned. Returns whether the listener is still open.
    fn turn(&mut self, events: &Events) -> bool {
        if self.look_at_completions() {
            return false;
        }
        self.look_at_sockets(events);
        self.look_at_timers();
        self.accept();
        self.serve();
        // The local replicas of a partitioned node have answered by now.
        !self.look_at_completions() && !self.is_closed()
    }

    /// Prepares to park and returns the poll's timeout, which is zero if work is pending.
    fn doze(&mut self) -> Option<Duration> {
        if self.mostly_writes && self.parked.len() >= REST_FROM {
            self.mostly_writes = self.shared.thread.completions.await_sync(REST_MAX);
        }
        let pushes_due = self.shared.node().home().flush_pushes_if_due();
        let busy = self.knocking || !self.line.is_empty();
        if busy || !self.shared.thread.completions.doze(!self.parked.is_empty()) {
            Some(Duration::ZERO)
        } else {
            let timer = self.timers.peek().map(|Reverse((at, ..))| *at);
            let next = [timer, self.accept_at, self.closing, pushes_due];
            let next = next.into_iter().flatten().min();
            next.map(|at| at.saturating_duration_since(Instant::now()))
        }
    }

    // --- events ---------------------------------------------------------------------------------

    /// Drains the completion queue. Returns whether the listener must close immediately.
    fn look_at_completions(&mut self) -> bool {
        let mut taken = std::mem::take(&mut self.taken);
        let synced = self.shared.thread.completions.take(&mut taken);
        let (mut at_once, mut answered) = (false, Vec::new());
        for completion in taken.drain(..) {
            match completion {
                Completion::Answer(token, outcome) => answered.extend(self.fill_in(token, outcome)),
                Completion::Publish => self.shared.outbox.send(&self.shared),
                Completion::Found(key, found) => {
                    if let Some(connection) = find(&mut self.connections, key) {
                        connection.found(&found, &mut self.outputs);
                        self.go_on(key.place);
                    }
                }
                Completion::Unblocked(key, outcome) => {
                    if let Some(connection) = find(&mut self.connections, key) {
                        connection.unblocked(&outcome, &mut self.outputs);
                        self.go_on(key.place);
                    }
                }
                Completion::Resumed(keys) => {
                    for key in keys {
                        if find(&mut self.connections, key).is_some_and(Connection::resume) {
                            self.go_on(key.place);
                        }
                    }
                }
                Completion::Unlocked => {
                    for place in std::mem::take(&mut self.locked_out) {
                        if at_place(&mut self.connections, place).is_some_and(Connection::resume) {
                            self.go_on(place);
                        }
                    }
                }
                Completion::Accepted(accepted) => {
                    let (stream, peer, file) = *accepted;
                    self.welcome(stream, peer, file);
                }
                Completion::Killed => {
                    for place in 0..self.connections.len() {
                        if self.connections[place].as_ref().is_some_and(|it| it.card.is_closing()) {
                            self.go_on(place);
                        }
                    }
                }
                Completion::Close { at_once: true } => at_once = true,
                Completion::Close { at_once: false } => self.close(),
                messages => self.deliver(messages),
            }
        }
        self.taken = taken;
        // Deduplicate the connections, so that all answers of a pipeline go out in one socket write.
        answered.extend(std::mem::take(&mut self.notified));
        answered.sort_unstable();
        answered.dedup();
        answered.into_iter().for_each(|place| self.go_on(place));
        if synced {
            self.look_at_journal();
        }
        at_once
    }

    /// Fills in a deferred reply and sends what is ready.
    fn answer(&mut self, token: Token, outcome: Outcome) {
        if let Some(place) = self.fill_in(token, outcome) {
            self.go_on(place);
        }
    }

    /// Fills in a deferred reply without sending it. Returns the connection's index.
    fn fill_in(&mut self, token: Token, outcome: Outcome) -> Option<usize> {
        let key = self.awaited.remove(&token)?;
        find(&mut self.connections, key)?.answer(&self.shared, token, outcome);
        Some(key.place)
    }

    /// Advances the connections whose writes have become durable.
    fn look_at_journal(&mut self) {
        let durable = self.shared.node().home().durable_position();
        while let Some((position, key)) = self.parked.front().copied() {
            if position > durable {
                match self.shared.node().home().is_durable(position) {
                    None => break,
                    Some(Ok(())) => {}
                    Some(Err(stopped)) => {
                        // The write may or may not be durable, so disconnect instead of replying.
                        if find(&mut self.connections, key).is_some() {
                            log::warn!("closing a client whose write may be lost: {stopped}");
                            self.drop_connection(key.place);
                        }
                    }
                }
            }
            self.parked.pop_front();
            if find(&mut self.connections, key).is_some() {
                self.go_on(key.place);
            }
        }
    }

    fn look_at_sockets(&mut self, events: &Events) {
        for event in events {
            match event.token() {
                LISTENER => self.knocking = true,
                COMPLETIONS => {}
                Source(place) => {
                    self.stir(
                        place,
                        event.is_readable(),
                        event.is_read_closed() || event.is_error(),
                    );
                    if event.is_writable() {
                        self.go_on(place);
                    }
                }
            }
        }
    }

    /// Passes a socket event to its connection.
    fn stir(&mut self, place: usize, readable: bool, hung_up: bool) {
        let Some(connection) = at_place(&mut self.connections, place) else { return };
        if connection.stirred(readable, hung_up) {
            self.queue(place);
        } else if connection.is_left_asking() {
            self.limit(place, Instant::now() + WAIT_LOOK);
        }
    }

    /// Handles expired deadlines: retries accepts and held requests, and drops connections that have timed out.
    fn look_at_timers(&mut self) {
        if self.timers.is_empty() && self.accept_at.is_none() {
            return;
        }
        let now = Instant::now();
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept_at = None;
            self.knocking = true;
        }
        while let Some(Reverse((at, place, id))) = self.timers.peek().copied() {
            if at > now {
                return;
            }
            self.timers.pop();
            let Some(connection) =
                find(&mut self.connections, Key { thread: self.shared.number, place, id })
            else {
                continue;
            };
            if connection.timer_at == Some(at) {
                connection.timer_at = None;
            }
            match connection.until {
                Some(until) if until <= now => match connection.resume() {
                    true => self.queue(place),
                    false => self.drop_connection(place),
                },
                Some(until) => self.limit(place, until),
                None => {}
            }
        }
    }

    // --- serving --------------------------------------------------------------------------------

    /// Reads from the ready connections, executes their requests in one batch, and sends the replies.
    fn serve(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut served = std::mem::take(&mut self.served);
        let count = self.line.len().min(SERVED_MAX);
        for place in self.line.drain(..count) {
            let Some(connection) = at_place(&mut self.connections, place) else {
                continue;
            };
            connection.queued = false;
            served.push(place);
        }
        if served.is_empty() {
            self.served = served;
            return;
        }
        let began = Instant::now();

        let (mut failed, mut has_published) = (Vec::new(), false);
        let mut executes = [false; SERVED_MAX];
        for (place, executes) in served.iter().zip(&mut executes) {
            let Some(connection) = at_place(&mut self.connections, *place) else {
                continue;
            };
            match connection.read(&shared.inputs) {
                Ok(something) => *executes = something,
                Err(error) => {
                    connection.fail(&error);
                    failed.push(*place);
                }
            }
        }
        // Deliver queued messages first: once a publisher has its reply, its message must precede the replies to any
        // commands sent afterwards.
        shared.thread.completions.take_messages().into_iter().for_each(|it| self.deliver(it));
        let replicas = OwnReplicas::new(shared.node().requests());
        let mut batch = Batch::new(&replicas, Some(&self.thread));
        for (place, _) in served.iter().zip(&executes).filter(|(_, executes)| **executes) {
            let Some(connection) = at_place(&mut self.connections, *place) else {
                continue;
            };
            let key = connection.key();
            let awaited = &mut self.awaited;
            has_published |= connection.execute(&shared, &mut batch, &mut self.outputs, |token| {
                awaited.insert(token, key);
            });
            if connection.take_locked_out() {
                self.locked_out.insert(*place);
            }
            batch.unlock_if_slow();
        }
        let position = batch.finish();
        shared.waiting.end_batch(shared.number);
        if has_published {
            shared.outbox.send(&shared);
        }
        shared.monitors.send(&shared.threads);
        for place in failed {
            self.drop_connection(place);
        }
        let (count, mut writes) = (served.len(), 0);
        for place in served.drain(..) {
            let Some(connection) = at_place(&mut self.connections, place) else {
                continue;
            };
            if connection.hold(position)
                && let Some(position) = position
            {
                self.parked.push_back((position, connection.key()));
                writes += 1;
            }
            connection.time(began);
            self.go_on(place);
        }
        self.mostly_writes = 2 * writes > count;
        self.served = served;

        if position.is_some() {
            // The journal may have synced or stopped before these connections were queued to wait for it.
            self.look_at_journal();
        }
    }

    /// Advances a connection and carries out the action that it returns.
    fn go_on(&mut self, place: usize) {
        let durable = self.shared.node().home().durable_position();
        let Some(connection) = at_place(&mut self.connections, place) else { return };
        match connection.go_on(durable, &self.shared, &mut self.outputs) {
            Turn::Rest => {}
            Turn::Serve => self.queue(place),
            Turn::Blocked(progress) => {
                if progress || connection.until.is_none() {
                    self.limit(place, Instant::now() + WRITE_PATIENCE);
                }
            }
            Turn::Hold => {
                let retry = Instant::now() + RETRY_INTERVAL;
                let retry = connection.until.map_or(retry, |until| until.min(retry));
                self.limit(place, retry);
            }
            Turn::Linger => {
                self.limit(place, Instant::now() + LINGER);
                self.queue(place);
            }
            Turn::Ask(wait) => self.ask(place, wait),
            Turn::Block => self.block(place),
            Turn::Drop => self.drop_connection(place),
        }
    }

    /// Spawns the task that waits for a write to replicate (`WAIT`, `QUORUMOR.WAITFOR` or `QUORUMOR.TRACE`).
    fn ask(&mut self, place: usize, wait: Wait) {
        let Some(connection) = at_place(&mut self.connections, place) else { return };
        let node = self.shared.node().clone();
        let deadline = wait.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let (key, completions) = (connection.key(), Arc::clone(&self.shared.thread.completions));
        let mut interruptions = Interruptions::of(&connection.card);
        let writes = connection.take_awaited();
        connection.card.waits(true);
        connection.asks(task::spawn(async move {
            let find_out =
                |deadline| Box::pin(writes.find_out(node.requests(), wait.until, deadline));
            let unblocked = async {
                match interruptions.next().await {
                    true => Found::Unblocked.into(),
                    false => find_out(Instant::now().checked_add(LAST_LOOK)).await,
                }
            };
            let found = future::or(find_out(deadline), unblocked).await;
            interruptions.confirm();
            completions.push(Completion::Found(key, found));
        }));
        if connection.is_left_asking() {
            self.limit(place, Instant::now() + WAIT_LOOK);
        }
    }

    /// Runs a client's blocking command.
    fn block(&mut self, place: usize) {
        let Some(connection) = at_place(&mut self.connections, place) else {
            return;
        };
        let Some(blocking) = connection.take_blocking() else { return };
        let (key, completions) = (connection.key(), Arc::clone(&self.shared.thread.completions));
        let finished = blocking.start(self.shared.node().clone(), &self.shared.waiting);
        connection.asks(task::spawn(async move {
            completions.push(Completion::Unblocked(key, finished.await))
        }));
        if connection.is_left_asking() {
            self.limit(place, Instant::now() + WAIT_LOOK);
        }
    }

    // --- connection table -----------------------------------------------------------------------

    /// Adds a connection to the ready queue, unless it is already queued.
    fn queue(&mut self, place: usize) {
        if let Some(connection) = at_place(&mut self.connections, place)
            && !std::mem::replace(&mut connection.queued, true)
        {
            self.line.push_back(place);
        }
    }

    /// Sets the deadline of a connection's current state, and schedules a timer if necessary.
    fn limit(&mut self, place: usize, until: Instant) {
        if let Some(connection) = at_place(&mut self.connections, place) {
            connection.until = Some(until);
            if connection.timer_at.is_none_or(|at| at > until) {
                connection.timer_at = Some(until);
                self.timers.push(Reverse((until, place, connection.card.id())));
            }
        }
    }

    /// Closes a connection. It stays registered until its requests in flight have ended, which `CLIENT KILL` waits for.
    fn drop_connection(&mut self, place: usize) {
        match at_place(&mut self.connections, place) {
            Some(connection) if connection.has_requests_under_way() => connection.card.close(),
            _ => self.forget(place),
        }
    }

    fn forget(&mut self, place: usize) {
        let Some(mut connection) = self.connections.get_mut(place).and_then(Option::take) else {
            return;
        };
        for token in connection.outgoing.awaited() {
            self.awaited.remove(&token);
        }
        if connection.queued {
            // The index may be reused for another connection before it is dequeued.
            self.line.retain(|queued| *queued != place);
        }
        connection.end(&self.shared);
        self.shared.clients().leave(&connection.card);
        self.shared.thread.connections.fetch_sub(1, Ordering::Relaxed);
        self.free.push(place);
    }

    // --- shutdown -------------------------------------------------------------------------------

    /// Starts a graceful shutdown: stops accepting, so that each connection can be closed once its replies are sent.
    fn close(&mut self) {
        self.listener = None;
        self.closing.get_or_insert_with(|| Instant::now() + CLOSE_PATIENCE);
    }

    /// During a shutdown, removes the idle connections. Returns whether none is left or the deadline has passed.
    fn is_closed(&mut self) -> bool {
        let Some(until) = self.closing else { return false };
        for place in 0..self.connections.len() {
            let at_rest = self.connections.get(place).and_then(Option::as_ref);
            if at_rest.is_some_and(|connection| connection.is_at_rest()) {
                self.forget(place);
            }
        }
        self.free.len() == self.connections.len() || until <= Instant::now()
    }
}

impl Drop for EventLoop {
    fn drop(&mut self) {
        // This loop has failed. Close the others too, or new connections would still be assigned to it.
        if self.closing.is_none() {
            self.shared.threads.close(true);
        }
        if let Some(failover) = self.failover.take() {
            task::spawn(failover.cancel());
        }
        for place in 0..self.connections.len() {
            self.forget(place);
        }
    }
}

fn at_place(connections: &mut [Option<Box<Connection>>], place: usize) -> Option<&mut Connection> {
    connections.get_mut(place)?.as_deref_mut()
}

fn find(connections: &mut [Option<Box<Connection>>], key: Key) -> Option<&mut Connection> {
    at_place(connections, key.place).filter(|connection| connection.card.id() == key.id)
}
