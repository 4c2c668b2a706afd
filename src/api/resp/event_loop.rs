//! The event loop that each listener thread runs to serve its connections.
//!
//! Each iteration, or *tick*, handles the socket events, reads from the ready connections, executes their requests in
//! one batch, and sends the replies. The requests of many clients thus lock the shard once. Their writes are pushed to
//! the peers in one message and appended to the journal together, and one sync makes them all durable. An ordinary
//! request needs no async task, timer or channel of its own.
//!
//! Clients' sockets are read before the shard is locked and written after it is unlocked. A tick serves a bounded
//! number of connections and fills one read buffer from each, so a client that never stops sending cannot starve the
//! others. A batch releases the lock briefly after many commands or a long time.
//!
//! When it has nothing to do, the loop sleeps in the poll, and is then *parked*. Other threads and tasks pass it work
//! as a [`Completion`] in its *completion queue*, which wakes it. The loop blocks elsewhere only in a few commands,
//! such as `KEYS`, which wait for a shard's lock if another thread has it. Most commands are retried later instead.
//!
//! A reply is *deferred* if the shard delivers its outcome later, in a completion with the request's token. Until then,
//! its connection is not served in further ticks. A reply that only waits for a journal sync is different: its
//! connection is queued in `sync_waiters`, and may be served meanwhile.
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
use bytesize::ByteSize;
use futures_lite::future;
use mio::net::TcpListener;
use mio::{Events, Interest, Registry, Token as PollToken};

use super::completions::{Completion, ConnectionId, Found};
use super::connection::{Connection, NextAction};
use super::failover;
use super::interrupt::Interruptions;
use super::loading::RETRY_INTERVAL;
use super::session::Wait;
use super::shared::Shared;
use crate::net::{Cork, pressure};
use crate::protocol::model::doubt::IN_DOUBT_TIMEOUT;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::requests::batch::Batch;
use crate::server::requests::locks::{EventThread, OwnReplicas};
use crate::storage::Position;
use crate::task;

mod accepting;
mod messages;
pub(super) mod shared_loop;

/// How long input is read and discarded after a connection's last reply, as to a protocol error or `QUIT`.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a closing listener waits for replies in flight.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a waiting client is kept after it has closed its side. It may have only half-closed, and still expect the
/// reply.
const HALF_CLOSE_GRACE: Duration = Duration::from_secs(1);

/// How long peers are still queried after `CLIENT UNBLOCK` ends a replication wait, so that the reply reflects their
/// current state. This is many round trips on a LAN.
const FINAL_QUERY_TIMEOUT: Duration = Duration::from_millis(100);

/// How many connections one tick serves. More would not make a batch cheaper, and each holds a 32 KiB buffer during the
/// tick.
const CONNECTIONS_PER_TICK_MAX: usize = 64;

/// The poll tokens of the listening socket and the completion queue. A connection's token is its index.
const LISTENING_SOCKET: PollToken = PollToken(usize::MAX - 1);
pub(super) const COMPLETIONS: PollToken = PollToken(usize::MAX - 2);

/// The state of one listener thread. While it is parked, the thread leaves this state in its `SharedEventLoop`, so that
/// another thread can send a reply without waking it.
pub(super) struct EventLoop {
    shared: Arc<Shared>,
    registry: Registry,
    /// The listening socket. Only the loop that accepts connections has it.
    listening_socket: Option<TcpListener>,
    /// Whether the listening socket may have connections to accept.
    is_accept_pending: bool,
    /// When accepting is tried again after an error.
    accept_retry_at: Option<Instant>,
    /// Whether accepting is currently failing and the error has been logged.
    is_accept_failing: bool,
    /// The connections by index, which is also their poll token.
    connections: Vec<Option<Box<Connection>>>,
    /// The unused indexes of `connections`.
    free_indexes: Vec<usize>,
    /// The indexes of the connections that have input to read or execute, in serving order.
    ready_queue: VecDeque<usize>,
    /// The connections served in the current tick.
    tick_indexes: Vec<usize>,
    /// The connections whose replies wait for a sync, oldest first, each with the time at which it gives up.
    sync_waiters: VecDeque<(Position, ConnectionId, Instant)>,
    /// The connections whose next command waits for a shard's lock.
    lock_waiters: BTreeSet<usize>,
    /// The connections that have pub/sub or monitor messages to send.
    message_receivers: BTreeSet<usize>,
    /// Passed to each batch. With it, the batch can have this loop woken when a shard's lock is free, instead of
    /// blocking on the lock.
    event_thread: EventThread,
    /// The connection that each deferred reply belongs to.
    connections_by_token: foldhash::HashMap<Token, ConnectionId>,
    /// Connection deadlines as (time, index, client id), earliest first.
    timers: BinaryHeap<Reverse<(Instant, usize, u64)>>,
    /// A stack of free reply buffers, with the most recently used on top.
    reply_buffers: Vec<Vec<u8>>,
    /// A reused buffer for draining the completion queue.
    drained_completions: Vec<Completion>,
    /// The deadline of a graceful shutdown, once it has begun.
    close_deadline: Option<Instant>,
    /// The task that redirects Sentinel clients. Only the accepting loop runs it.
    failover_task: Option<JoinHandle<()>>,
}

impl EventLoop {
    /// Creates an event loop. The loop that gets the `listening_socket` accepts connections for all loops.
    pub(super) fn new(
        shared: Arc<Shared>,
        registry: Registry,
        mut listening_socket: Option<TcpListener>,
    ) -> io::Result<Self> {
        if let Some(listening_socket) = &mut listening_socket {
            registry.register(listening_socket, LISTENING_SOCKET, Interest::READABLE)?;
        }
        let spawn_failover = || task::spawn(Box::pin(failover::run(Arc::clone(&shared))));
        let waker = Arc::clone(&shared.thread.completions).into();
        Ok(Self {
            failover_task: listening_socket.is_some().then(spawn_failover),
            event_thread: EventThread { waker, has_siblings: shared.threads.all().len() > 1 },
            shared,
            registry,
            listening_socket,
            is_accept_pending: true,
            accept_retry_at: None,
            is_accept_failing: false,
            connections: Vec::new(),
            free_indexes: Vec::new(),
            ready_queue: VecDeque::new(),
            tick_indexes: Vec::new(),
            sync_waiters: VecDeque::new(),
            lock_waiters: BTreeSet::new(),
            message_receivers: BTreeSet::new(),
            connections_by_token: foldhash::HashMap::default(),
            timers: BinaryHeap::new(),
            reply_buffers: Vec::new(),
            drained_completions: Vec::new(),
            close_deadline: None,
        })
    }

    /// Runs one tick after the poll has returned. Returns whether the listener is still open.
    fn tick(&mut self, events: &Events) -> bool {
        if self.handle_completions() {
            return false;
        }
        self.handle_socket_events(events);
        if !self.timers.is_empty() || self.accept_retry_at.is_some() {
            self.handle_timers(Instant::now());
        }
        if self.sync_deadline().is_some_and(|at| at <= Instant::now()) {
            self.send_durable_replies();
        }
        self.accept();
        self.serve();
        // Drain the completion queue again. In a partitioned cluster, this node's own replicas may have answered this
        // tick's requests by now.
        let closes_immediately = self.handle_completions();
        !closes_immediately && !self.poll_shutdown()
    }

    /// Prepares to park and returns the poll's timeout, which is zero if work is pending.
    fn prepare_to_park(&mut self) -> Option<Duration> {
        // A batch may delay the push of its writes to the peers, so that they can go out together with the next batch's
        // writes. If no further batch has come in time, push the delayed writes now.
        let pushes_due_at = self.shared.node().home().flush_pushes_if_due();
        let has_work = self.is_accept_pending || !self.ready_queue.is_empty();
        let wakes_on_sync = !self.sync_waiters.is_empty();
        if has_work || !self.shared.thread.completions.prepare_to_park(wakes_on_sync) {
            Some(Duration::ZERO)
        } else {
            let timer_at = self.timers.peek().map(|Reverse((at, ..))| *at);
            let deadlines = [timer_at, self.accept_retry_at, self.close_deadline, pushes_due_at];
            let earliest = deadlines.into_iter().flatten().chain(self.sync_deadline()).min();
            earliest.map(|at| at.saturating_duration_since(Instant::now()))
        }
    }

    // --- events ---------------------------------------------------------------------------------

    /// Drains the completion queue. Returns whether the listener must close immediately.
    fn handle_completions(&mut self) -> bool {
        let mut drained_completions = std::mem::take(&mut self.drained_completions);
        let has_synced = self.shared.thread.completions.drain_into(&mut drained_completions);
        let (mut closes_immediately, mut indexes_to_advance) = (false, Vec::new());
        for completion in drained_completions.drain(..) {
            match completion {
                Completion::Outcome(token, outcome) => {
                    indexes_to_advance.extend(self.fill_deferred(token, outcome))
                }
                Completion::OutboxFilled => self.shared.send_published(),
                Completion::WaitFinished(connection_id, result) => {
                    if let Some(connection) = connection_by_id(&mut self.connections, connection_id)
                    {
                        connection.on_wait_finished(&result, &mut self.reply_buffers);
                        self.advance(connection_id.index);
                    }
                }
                Completion::BlockingFinished(connection_id, outcome) => {
                    if let Some(connection) = connection_by_id(&mut self.connections, connection_id)
                    {
                        connection.on_blocking_finished(&outcome, &mut self.reply_buffers);
                        self.advance(connection_id.index);
                    }
                }
                Completion::Resume(connection_ids) => {
                    for connection_id in connection_ids {
                        if connection_by_id(&mut self.connections, connection_id)
                            .is_some_and(Connection::resume)
                        {
                            self.advance(connection_id.index);
                        }
                    }
                }
                Completion::ShardUnlocked => {
                    for index in std::mem::take(&mut self.lock_waiters) {
                        if connection_at(&mut self.connections, index)
                            .is_some_and(Connection::resume)
                        {
                            self.advance(index);
                        }
                    }
                }
                Completion::Accepted(accepted) => {
                    let (stream, peer, file) = *accepted;
                    self.add_connection(stream, peer, file);
                }
                Completion::ConnectionsKilled => {
                    for index in 0..self.connections.len() {
                        if self.connections[index].as_ref().is_some_and(|it| it.handle.is_closing())
                        {
                            self.advance(index);
                        }
                    }
                }
                Completion::Close { immediately: true } => closes_immediately = true,
                Completion::Close { immediately: false } => self.begin_shutdown(),
                messages => self.deliver(messages),
            }
        }
        self.drained_completions = drained_completions;
        // Deduplicate the connections, so that all answers of a pipeline go out in one socket write.
        indexes_to_advance.extend(std::mem::take(&mut self.message_receivers));
        indexes_to_advance.sort_unstable();
        indexes_to_advance.dedup();
        indexes_to_advance.into_iter().for_each(|index| self.advance(index));
        if has_synced {
            self.send_durable_replies();
        }
        closes_immediately
    }

    /// Fills in a deferred reply and sends what is ready.
    fn on_outcome(&mut self, token: Token, outcome: Outcome) {
        if let Some(index) = self.fill_deferred(token, outcome) {
            self.advance(index);
        }
    }

    /// Fills in a deferred reply without sending it. Returns the connection's index.
    fn fill_deferred(&mut self, token: Token, outcome: Outcome) -> Option<usize> {
        let connection_id = self.connections_by_token.remove(&token)?;
        connection_by_id(&mut self.connections, connection_id)?.on_outcome(
            &self.shared,
            token,
            outcome,
            &mut self.reply_buffers,
        );
        Some(connection_id.index)
    }

    /// Returns when the oldest reply that waits for a sync gives up.
    fn sync_deadline(&self) -> Option<Instant> {
        self.sync_waiters.front().map(|(.., deadline)| *deadline)
    }

    /// Sends the replies in `sync_waiters` whose writes have become durable. A write gets `UNKNOWN` if the journal has
    /// stopped, or its sync is overdue: a client that got nothing would send it again.
    fn send_durable_replies(&mut self) {
        while let Some((position, connection_id, deadline)) = self.sync_waiters.front().copied() {
            let is_durable = match self.shared.node().home().is_durable(position) {
                None if Instant::now() < deadline => break,
                result => result.is_some_and(|it| it.is_ok()),
            };
            self.sync_waiters.pop_front();
            if let Some(connection) = connection_by_id(&mut self.connections, connection_id) {
                if !is_durable {
                    connection.outgoing.give_up_sync(position);
                }
                self.advance(connection_id.index);
            }
        }
    }

    fn handle_socket_events(&mut self, events: &Events) {
        for event in events {
            match event.token() {
                LISTENING_SOCKET => self.is_accept_pending = true,
                COMPLETIONS => {}
                PollToken(index) => {
                    let has_hung_up = event.is_read_closed() || event.is_error();
                    self.on_socket_event(index, event.is_readable(), has_hung_up);
                    // Nearly every event also says that the socket is writable, which matters only after a full one.
                    let is_blocked = connection_at(&mut self.connections, index)
                        .is_some_and(|it| it.write_blocked_since.is_some());
                    if event.is_writable() && is_blocked || has_hung_up {
                        self.advance(index);
                    }
                }
            }
        }
    }

    /// Passes a socket event to its connection.
    fn on_socket_event(&mut self, index: usize, is_readable: bool, has_hung_up: bool) {
        let Some(connection) = connection_at(&mut self.connections, index) else { return };
        if connection.on_socket_event(is_readable, has_hung_up) {
            self.enqueue_ready(index);
        } else if connection.hung_up_while_waiting() {
            self.set_deadline(index, Instant::now() + HALF_CLOSE_GRACE);
        }
    }

    /// Handles expired deadlines: accepts connections again after an error, retries requests that could not run yet,
    /// and drops connections that have timed out.
    fn handle_timers(&mut self, now: Instant) {
        if self.accept_retry_at.is_some_and(|at| at <= now) {
            self.accept_retry_at = None;
            self.is_accept_pending = true;
        }
        while let Some(Reverse((at, index, client_id))) = self.timers.peek().copied() {
            if at > now {
                return;
            }
            self.timers.pop();
            let id = ConnectionId { loop_index: self.shared.loop_index, index, client_id };
            let is_overdue = |it: &Connection| it.output_deadline().is_some_and(|at| at <= now);
            if connection_by_id(&mut self.connections, id)
                .is_some_and(|it| is_overdue(it) || it.needs_read_ahead())
            {
                // The poll reports a full socket as writable only once much of its buffer is free. So only a send
                // shows whether a slow client has read anything.
                self.advance(index);
            }
            let Some(connection) = connection_by_id(&mut self.connections, id) else { continue };
            if connection.timer_at == Some(at) {
                connection.timer_at = None;
            }
            if is_overdue(connection) {
                if connection.needs_read_ahead() {
                    log::warn!(
                        "disconnecting client {client_id}: it sends commands and reads no replies, and the {} that \
                         all clients may send ahead are used up; send shorter pipelines",
                        ByteSize(self.shared.read_ahead_bytes_max() as u64)
                    );
                } else {
                    log::warn!("disconnecting client {client_id}: it reads its output too slowly");
                }
                self.drop_connection(index);
            } else if connection.deadline.is_none_or(|deadline| deadline > now) {
                // The deadline has moved or ended since this timer was set.
                self.set_timer(index);
            } else if connection.resume() {
                self.enqueue_ready(index);
            } else {
                self.drop_connection(index);
            }
        }
    }

    // --- serving --------------------------------------------------------------------------------

    /// Reads from the ready connections, executes their requests in one batch, and sends the replies.
    fn serve(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut tick_indexes = std::mem::take(&mut self.tick_indexes);
        let count = self.ready_queue.len().min(CONNECTIONS_PER_TICK_MAX);
        for index in self.ready_queue.drain(..count) {
            let Some(connection) = connection_at(&mut self.connections, index) else {
                continue;
            };
            connection.is_in_ready_queue = false;
            tick_indexes.push(index);
        }
        if tick_indexes.is_empty() {
            self.tick_indexes = tick_indexes;
            return;
        }
        let tick_began_at = Instant::now();

        let (has_requests, failed_indexes) = self.read_requests(&tick_indexes);
        // Deliver queued messages first. Suppose that a publisher on another loop has got its reply, and a subscriber
        // on this loop then sends a command. The subscriber must get the message before the reply to that command.
        shared.thread.completions.take_broadcasts().into_iter().for_each(|it| self.deliver(it));
        let replicas = OwnReplicas::new(shared.node().requests());
        let (sync_position, cork) = self.execute_batch(&replicas, &tick_indexes, &has_requests);
        for index in failed_indexes {
            self.drop_connection(index);
        }
        self.send_replies(&tick_indexes, sync_position, tick_began_at);
        drop(cork);
        tick_indexes.clear();
        self.tick_indexes = tick_indexes;

        if sync_position.is_some() {
            // The journal may have synced or stopped before these connections were queued to wait for it.
            self.send_durable_replies();
        }
    }

    /// Reads from this tick's connections. Returns a flag for each, which says whether it has requests to execute, and
    /// the indexes of the connections that failed.
    fn read_requests(
        &mut self,
        tick_indexes: &[usize],
    ) -> ([bool; CONNECTIONS_PER_TICK_MAX], Vec<usize>) {
        let mut failed_indexes = Vec::new();
        let mut has_requests = [false; CONNECTIONS_PER_TICK_MAX];
        for (index, has_requests) in tick_indexes.iter().zip(&mut has_requests) {
            let Some(connection) = connection_at(&mut self.connections, *index) else {
                continue;
            };
            match connection.read(&self.shared) {
                Ok(has_input) => *has_requests = has_input,
                Err(error) => {
                    connection.log_and_drop(&error);
                    failed_indexes.push(*index);
                }
            }
        }
        (has_requests, failed_indexes)
    }

    /// Executes the connections' requests in one batch, and sends the messages for subscribers and monitors. Returns
    /// the journal position, if any, that must be durable before the replies are sent.
    ///
    /// A thread that is not busy transmits the batch's pushes itself, which takes longer than a reply. So it also
    /// returns a cork, which holds them back until the caller has sent the replies.
    fn execute_batch(
        &mut self,
        replicas: &OwnReplicas<'_>,
        tick_indexes: &[usize],
        has_requests: &[bool],
    ) -> (Option<Position>, Option<Cork>) {
        let shared = &self.shared;
        let mut has_published = false;
        let mut batch = Batch::new(replicas, Some(&self.event_thread));
        for (index, _) in
            tick_indexes.iter().zip(has_requests).filter(|(_, has_requests)| **has_requests)
        {
            let Some(connection) = connection_at(&mut self.connections, *index) else {
                continue;
            };
            let connection_id = connection.id();
            let connections_by_token = &mut self.connections_by_token;
            has_published |=
                connection.execute(shared, &mut batch, &mut self.reply_buffers, |token| {
                    connections_by_token.insert(token, connection_id);
                });
            if connection.take_waits_for_lock() {
                self.lock_waiters.insert(*index);
            }
            batch.unlock_if_slow();
        }
        let cork = (!pressure::is_busy()).then(Cork::new);
        let sync_position = batch.finish();
        // Only one event loop at a time runs commands on keys that have blocked clients. Let the next one do so.
        shared.blocked_clients.end_batch(shared.loop_index);
        if has_published {
            shared.send_published();
        }
        shared.monitors.send(&shared.threads);
        (sync_position, cork)
    }

    /// Sends each connection's replies, or delays them until the journal is durable up to `sync_position`.
    fn send_replies(
        &mut self,
        tick_indexes: &[usize],
        sync_position: Option<Position>,
        tick_began_at: Instant,
    ) {
        for &index in tick_indexes {
            let Some(connection) = connection_at(&mut self.connections, index) else {
                continue;
            };
            if connection.delay_until_durable(sync_position)
                && let Some(sync_position) = sync_position
            {
                let deadline = tick_began_at + IN_DOUBT_TIMEOUT;
                self.sync_waiters.push_back((sync_position, connection.id(), deadline));
            }
            connection.start_timing(tick_began_at);
            self.advance(index);
        }
    }

    /// Lets a connection send the replies that are ready, and carries out the action that it asks for next.
    fn advance(&mut self, index: usize) {
        let durable_position = self.shared.node().home().durable_position();
        let Some(connection) = connection_at(&mut self.connections, index) else { return };
        match connection.send_and_advance(durable_position, &self.shared, &mut self.reply_buffers) {
            NextAction::Idle => self.set_timer(index),
            NextAction::Serve => self.enqueue_ready(index),
            NextAction::Hold => {
                let retry_at = Instant::now() + RETRY_INTERVAL;
                let retry_at =
                    connection.deadline.map_or(retry_at, |deadline| deadline.min(retry_at));
                self.set_deadline(index, retry_at);
            }
            NextAction::Linger => {
                self.set_deadline(index, Instant::now() + LINGER_TIMEOUT);
                self.enqueue_ready(index);
            }
            NextAction::StartWait(wait) => self.start_wait(index, wait),
            NextAction::StartBlocking => self.start_blocking(index),
            NextAction::Drop => self.drop_connection(index),
        }
    }

    /// Spawns the task that waits for a write to replicate (`WAIT`, `QUORUMOR.WAITFOR` or `QUORUMOR.TRACE`).
    fn start_wait(&mut self, index: usize, wait: Wait) {
        let Some(connection) = connection_at(&mut self.connections, index) else { return };
        let node = self.shared.node().clone();
        let deadline = wait.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let (connection_id, completions) =
            (connection.id(), Arc::clone(&self.shared.thread.completions));
        let mut interruptions = Interruptions::listen(&connection.handle);
        connection.handle.set_blocked(true);
        connection.set_wait_task(task::spawn(async move {
            let wait_until = |deadline| Box::pin(wait.until.wait(node.requests(), deadline));
            // Completes when the wait is interrupted. After `CLIENT UNBLOCK` without `ERROR`, the reply is that of a
            // timeout, so query the current result once more.
            let unblocked = async {
                let ends_with_error = interruptions.next().await;
                if ends_with_error {
                    Found::Unblocked
                } else {
                    wait_until(Instant::now().checked_add(FINAL_QUERY_TIMEOUT)).await
                }
            };
            let result = future::or(wait_until(deadline), unblocked).await;
            interruptions.confirm();
            completions.push(Completion::WaitFinished(connection_id, result));
        }));
        if connection.hung_up_while_waiting() {
            self.set_deadline(index, Instant::now() + HALF_CLOSE_GRACE);
        }
    }

    /// Runs a client's blocking command.
    fn start_blocking(&mut self, index: usize) {
        let Some(connection) = connection_at(&mut self.connections, index) else {
            return;
        };
        let Some(blocking) = connection.take_blocking_command() else { return };
        let (connection_id, completions) =
            (connection.id(), Arc::clone(&self.shared.thread.completions));
        let finished = blocking.start(self.shared.node().clone(), &self.shared.blocked_clients);
        connection.set_wait_task(task::spawn(async move {
            completions.push(Completion::BlockingFinished(connection_id, finished.await))
        }));
        if connection.hung_up_while_waiting() {
            self.set_deadline(index, Instant::now() + HALF_CLOSE_GRACE);
        }
    }

    // --- connection table -----------------------------------------------------------------------

    /// Adds a connection to the ready queue, unless it is already queued.
    fn enqueue_ready(&mut self, index: usize) {
        if let Some(connection) = connection_at(&mut self.connections, index)
            && !std::mem::replace(&mut connection.is_in_ready_queue, true)
        {
            self.ready_queue.push_back(index);
        }
    }

    /// Sets the deadline of a connection's current state.
    fn set_deadline(&mut self, index: usize, deadline: Instant) {
        if let Some(connection) = connection_at(&mut self.connections, index) {
            connection.deadline = Some(deadline);
            self.set_timer(index);
        }
    }

    /// Schedules a timer for a connection's next deadline, unless it has one that is no later.
    fn set_timer(&mut self, index: usize) {
        if let Some(connection) = connection_at(&mut self.connections, index)
            && let Some(deadline) = connection.next_deadline()
            && connection.timer_at.is_none_or(|at| at > deadline)
        {
            connection.timer_at = Some(deadline);
            self.timers.push(Reverse((deadline, index, connection.handle.id())));
        }
    }

    /// Closes a connection. If it has requests in flight, it stays registered until they have ended, because `CLIENT
    /// KILL` must not reply while they can still take effect.
    fn drop_connection(&mut self, index: usize) {
        match connection_at(&mut self.connections, index) {
            Some(connection) if connection.has_requests_in_flight() => connection.handle.close(),
            _ => self.remove_connection(index),
        }
    }

    /// Frees a connection and its index at once, and unregisters its client.
    fn remove_connection(&mut self, index: usize) {
        let Some(mut connection) = self.connections.get_mut(index).and_then(Option::take) else {
            return;
        };
        for token in connection.outgoing.deferred_tokens() {
            self.connections_by_token.remove(&token);
        }
        if connection.is_in_ready_queue {
            // The index may be reused for another connection before it is dequeued.
            self.ready_queue.retain(|queued| *queued != index);
        }
        connection.end(&self.shared);
        self.shared.clients().leave(&connection.handle);
        self.shared.thread.connections.fetch_sub(1, Ordering::Relaxed);
        self.free_indexes.push(index);
    }

    // --- shutdown -------------------------------------------------------------------------------

    /// Starts a graceful shutdown: stops accepting, so that each connection can be closed once its replies are sent.
    fn begin_shutdown(&mut self) {
        self.listening_socket = None;
        self.close_deadline.get_or_insert_with(|| Instant::now() + CLOSE_TIMEOUT);
    }

    /// During a shutdown, removes the idle connections. Returns whether none is left or the deadline has passed.
    fn poll_shutdown(&mut self) -> bool {
        let Some(deadline) = self.close_deadline else { return false };
        for index in 0..self.connections.len() {
            let entry = self.connections.get(index).and_then(Option::as_ref);
            if entry.is_some_and(|connection| connection.is_idle()) {
                self.remove_connection(index);
            }
        }
        self.free_indexes.len() == self.connections.len() || deadline <= Instant::now()
    }
}

impl Drop for EventLoop {
    fn drop(&mut self) {
        // Without a graceful shutdown, this loop has failed or was closed abruptly. Close the other loops too, or new
        // connections would still be assigned to this one.
        if self.close_deadline.is_none() {
            let immediately = true;
            self.shared.threads.close(immediately);
        }
        if let Some(failover_task) = self.failover_task.take() {
            task::spawn(failover_task.cancel());
        }
        for index in 0..self.connections.len() {
            self.remove_connection(index);
        }
    }
}

fn connection_at(
    connections: &mut [Option<Box<Connection>>],
    index: usize,
) -> Option<&mut Connection> {
    connections.get_mut(index)?.as_deref_mut()
}

/// Returns the connection, unless it has ended and its index is unused or belongs to another client.
fn connection_by_id(
    connections: &mut [Option<Box<Connection>>],
    connection_id: ConnectionId,
) -> Option<&mut Connection> {
    connection_at(connections, connection_id.index)
        .filter(|connection| connection.handle.id() == connection_id.client_id)
}
