//! The state machine of one Redis connection: its input, its pending replies and its next step.
//!
//! A connection never waits for its socket. In each *tick* (iteration), the event loop reads from the connections that
//! are readable and able to reply, and executes their requests in one batch. [`Connection::send_and_advance`] then
//! sends the replies that are ready and returns the event loop's next action.
//!
//! - A request is *held* if it cannot execute yet. It stays in the input buffer and is retried later.
//! - A reply is *deferred* if the shard delivers its outcome later. Replies must be sent in request order, so
//!   `Outgoing` marks its position with a *barrier*, and sends nothing after that until the outcome arrives. Replies
//!   that wait for a journal sync are behind a barrier too.
//! - A *replication wait* is `WAIT`, `QUORUMOR.WAITFOR` or `QUORUMOR.TRACE`. Like a blocking command (`BLPOP`), it runs
//!   in a spawned task while the connection executes nothing else.
//!
//! The `Session` executes the requests, and has the client's own state, such as its transaction and subscriptions.

use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::task::JoinHandle;

use super::buffers::{BUFFER_BYTES, Buffers};
use super::clients::ClientHandle;
use super::completions::{ConnectionId, Found};
use super::outgoing::{Outgoing, OutputCursor, Sent};
use super::parse::{Requests, Trust};
use super::read_ahead::ReadAhead;
use super::reply::{Protocol, Replies};
use super::retry::PipelineRemainder;
use super::session::{Pause, REPLIES_BYTES_MAX, Session, Wait};
use super::shared::Shared;
use super::timing::Stopwatch;
use super::tls::TlsSession;
use super::waiting::BlockingCommand;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::requests::batch::Batch;
use crate::storage::Position;
use crate::system::ClientFile;
use crate::task;

/// The most bytes that are discarded while a connection *lingers*.
///
/// Closing a socket with unread input resets the connection, and the client may then lose the last reply, such as a
/// protocol error or the reply to `QUIT`. So after that reply the listener lingers: it reads and discards input before
/// it closes the socket.
const LINGER_BYTES_MAX: usize = 1024 * 1024;

/// Redis' output buffer limits for subscribers. A subscriber is disconnected as soon as it exceeds this hard limit, or
/// when it stays above `OUTPUT_BYTES_SOFT` for `OUTPUT_SOFT_TIME_MAX`.
const OUTPUT_BYTES_MAX: usize = 32 * 1024 * 1024;
const OUTPUT_BYTES_SOFT: usize = 8 * 1024 * 1024;
const OUTPUT_SOFT_TIME_MAX: Duration = Duration::from_secs(60);

/// How long a client may read none of its replies before it is disconnected: long enough for a laptop to change
/// networks, but finite so that its buffers are freed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a client whose input finds no room to be read ahead is checked again.
const READ_AHEAD_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How many reply buffers are pooled: one for each connection that a tick serves, and as many again for connections
/// whose replies wait at a barrier. That is 16 MiB at most, and about 1% of that in practice.
const REPLY_BUFFERS_KEPT_MAX: usize = 128;

/// What the connection does once its pending replies are sent.
#[derive(Debug, PartialEq)]
enum ConnectionState {
    /// Read more requests and execute them.
    Read,
    /// Execute the requests that are already buffered.
    Execute,
    /// Retry the buffered requests after a pause. The reason is one of these:
    /// - The node is catching up, or its disk is behind.
    /// - The shard is locked.
    /// - A script is being fetched from the peers.
    /// - The client produces messages faster than the event loops deliver them.
    /// - The request names a key on which other clients are blocked, and they go first (see `waiting`).
    Held,
    /// Start waiting for a write to replicate, as for `WAIT`.
    StartWait(Wait),
    /// Run the session's blocking command.
    StartBlocking,
    /// A replication wait or a blocking command is running.
    Waiting,
    /// Shut down the write side, then linger so that the last reply reaches the client.
    Close,
    /// Discard up to this many more bytes of input before closing.
    Linger(usize),
    /// The client's input has ended, so drop the connection.
    InputEnded,
}

/// The event loop's next action for a connection.
#[derive(Debug, PartialEq)]
pub(super) enum NextAction {
    /// Do nothing until a socket event or a completion arrives, or [`Connection::next_deadline`] passes.
    Idle,
    /// Add the connection to the ready queue, because it has input to read or execute.
    Serve,
    /// A request is held, so call [`Connection::resume`] after a pause.
    Hold,
    /// Start waiting for a write to replicate.
    StartWait(Wait),
    /// Run the session's blocking command.
    StartBlocking,
    /// Start the linger timeout.
    Linger,
    /// Drop the connection.
    Drop,
}

/// One client connection, owned by an event loop.
pub(super) struct Connection {
    pub(super) handle: Arc<ClientHandle>,
    session: Session,
    requests: Requests,
    read_ahead: ReadAhead,
    pub(super) outgoing: Outgoing,
    state: ConnectionState,
    /// Whether the socket may have something to read.
    is_readable: bool,
    /// Whether the client has closed its side, or the socket has failed.
    has_hung_up: bool,
    /// Since when the socket has taken no bytes, if it did not take all bytes of the last send.
    pub(super) write_blocked_since: Option<Instant>,
    /// Whether the connection is in the event loop's ready queue.
    pub(super) is_in_ready_queue: bool,
    /// The deadline of the current state. When it passes, a held request is retried; in any other state the connection
    /// is dropped. The limits on output apply in every state, so they are kept apart (see `output_deadline`).
    pub(super) deadline: Option<Instant>,
    /// The time of this connection's earliest entry in the event loop's timer heap. A later deadline needs no new
    /// entry.
    pub(super) timer_at: Option<Instant>,
    /// Where this tick's replies begin in `outgoing`. It is set only if the tick's requests may have written, because
    /// `delay_until_durable` may then have to delay the replies.
    replies_start: Option<OutputCursor>,
    /// The task that runs a replication wait or a blocking command.
    wait_task: Option<JoinHandle<()>>,
    /// Whether the running blocking command is an asynchronous `FLUSHDB` or `FLUSHALL`. A client that half-closes
    /// during a blocking pop is dropped, because the pop may never end. A flush always ends, so a client that
    /// half-closes during one stays connected, and its later commands run.
    awaits_async_flush: bool,
    /// Since when the output buffer has exceeded the soft limit.
    over_soft_limit_since: Option<Instant>,
    /// Whether the client has published a message since `send_and_advance` last ran.
    has_published: bool,
    /// Counts this connection against the process's limit on open files, until it is dropped.
    _file: ClientFile,
    stopwatch: Stopwatch,
    tls: Option<Box<TlsSession>>,
}

impl Connection {
    pub(super) fn new(
        shared: &Shared,
        handle: Arc<ClientHandle>,
        index: usize,
        file: ClientFile,
        tls: Option<Box<TlsSession>>,
    ) -> Self {
        let connection_id =
            ConnectionId { loop_index: shared.loop_index, index, client_id: handle.id() };
        Self {
            session: Session::new(shared, Arc::clone(&handle), connection_id),
            handle,
            requests: Requests::new(shared.settings().bulk_bytes_max),
            read_ahead: ReadAhead::new(Arc::clone(&shared.read_ahead_bytes)),
            outgoing: Outgoing::default(),
            state: ConnectionState::Read,
            // Start as readable, in case requests arrived before the socket was registered.
            is_readable: true,
            has_hung_up: false,
            write_blocked_since: None,
            is_in_ready_queue: false,
            deadline: None,
            timer_at: None,
            replies_start: None,
            wait_task: None,
            awaits_async_flush: false,
            over_soft_limit_since: None,
            has_published: false,
            _file: file,
            stopwatch: Stopwatch::default(),
            tls,
        }
    }

    pub(super) fn id(&self) -> ConnectionId {
        self.session.connection_id
    }

    /// Returns whether the next command is waiting for a shard's lock, and clears that flag.
    pub(super) fn take_waits_for_lock(&mut self) -> bool {
        std::mem::take(&mut self.session.waits_for_lock)
    }

    /// Records a socket event. Returns whether the connection should join the ready queue.
    pub(super) fn on_socket_event(&mut self, is_readable: bool, has_hung_up: bool) -> bool {
        self.is_readable |= is_readable || has_hung_up;
        self.has_hung_up |= has_hung_up;
        if has_hung_up {
            self.handle.mark_hung_up();
        }
        self.is_ready() || self.needs_read_ahead()
    }

    /// Whether the client may be stuck in sending: its socket has input, and takes no more replies.
    pub(super) fn needs_read_ahead(&self) -> bool {
        self.write_blocked_since.is_some()
            && self.is_readable
            && !self.has_hung_up
            && self.session.trust() == Trust::Authenticated
    }

    fn may_read_ahead(&self, shared: &Shared) -> bool {
        self.needs_read_ahead() && self.read_ahead.has_room(shared.read_ahead_bytes_max())
    }

    /// Whether the connection has input to read or execute, and no pending replies prevent that.
    fn is_ready(&self) -> bool {
        match self.state {
            ConnectionState::Read => {
                let has_deferred = self.outgoing.has_deferred();
                let has_input = self.is_readable || !self.read_ahead.is_empty();
                has_input && !has_deferred && self.outgoing.has_room(REPLIES_BYTES_MAX)
            }
            ConnectionState::Execute => self.outgoing.is_empty(),
            ConnectionState::Linger(_) => self.is_readable,
            ConnectionState::Held
            | ConnectionState::StartBlocking
            | ConnectionState::StartWait(_)
            | ConnectionState::Waiting
            | ConnectionState::Close
            | ConnectionState::InputEnded => false,
        }
    }

    /// Whether the client hung up during a replication wait or a blocking command other than a flush.
    pub(super) fn hung_up_while_waiting(&self) -> bool {
        self.state == ConnectionState::Waiting && self.has_hung_up && !self.awaits_async_flush
    }

    /// Whether one of the connection's requests may still take effect.
    pub(super) fn has_requests_in_flight(&self) -> bool {
        self.wait_task.is_some() || self.outgoing.has_deferred()
    }

    /// Reads from the socket once, if the state allows it. Returns whether there is input to execute.
    ///
    /// # Errors
    /// The connection has failed and must be dropped.
    pub(super) fn read(&mut self, shared: &Shared) -> io::Result<bool> {
        let read_buffers = &shared.read_buffers;
        match self.state {
            _ if self.handle.is_closing() => return Ok(false),
            _ if self.may_read_ahead(shared) => {
                return self.read_ahead(read_buffers).map(|()| false);
            }
            _ if !self.is_ready() => return Ok(false),
            ConnectionState::Execute => return Ok(true),
            ConnectionState::Linger(remaining) => {
                self.linger(remaining, read_buffers)?;
                return Ok(false);
            }
            _ => {}
        }
        let space = match self.requests.space(read_buffers) {
            Ok(space) => space,
            Err(error) => {
                self.outgoing.replies(&mut Vec::new()).error(format!("ERR {error}"));
                self.state = ConnectionState::Close;
                return Ok(false);
            }
        };
        let count = if self.read_ahead.is_empty() {
            let (count, has_more) = receive(&self.handle, self.tls.as_deref_mut(), space)?;
            // After a hang-up, the end of the input is still to be read.
            self.is_readable = has_more || self.has_hung_up && count.is_some();
            count
        } else {
            Some(self.read_ahead.read(space)?)
        };
        match count {
            Some(0) => self.state = ConnectionState::InputEnded,
            Some(count) => self.requests.filled(count),
            None => {}
        }
        Ok(count > Some(0))
    }

    /// Reads from the socket once, and keeps the input for later.
    fn read_ahead(&mut self, read_buffers: &Buffers) -> io::Result<()> {
        let mut buffer = read_buffers.take();
        buffer.resize(BUFFER_BYTES, 0);
        let (count, has_more) = receive(&self.handle, self.tls.as_deref_mut(), &mut buffer)?;
        self.has_hung_up = count == Some(0);
        self.is_readable = has_more || self.has_hung_up;
        // A client that is still sending its pipeline is not stuck.
        if self.read_ahead.push(&buffer[..count.unwrap_or(0)]) {
            self.write_blocked_since = Some(Instant::now());
        }
        read_buffers.give_back(buffer);
        Ok(())
    }

    /// Reads and discards input, so that the last reply is not lost (see `LINGER_BYTES_MAX`). `remaining` is how many
    /// more bytes to accept before closing.
    fn linger(&mut self, remaining: usize, read_buffers: &Buffers) -> io::Result<()> {
        let mut buffer = read_buffers.take();
        buffer.resize(BUFFER_BYTES, 0);
        let read_result = self.handle.stream().read(&mut buffer);
        read_buffers.give_back(buffer);
        match read_result {
            Ok(0) => self.state = ConnectionState::InputEnded,
            Ok(count) if count >= remaining => self.state = ConnectionState::InputEnded,
            Ok(count) => self.state = ConnectionState::Linger(remaining - count),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Fills in a deferred reply with the shard's outcome.
    pub(super) fn on_outcome(
        &mut self,
        shared: &Shared,
        token: Token,
        outcome: Outcome,
        reply_buffers: &mut Vec<Vec<u8>>,
    ) {
        self.session.writes.record(&outcome);
        // If the request failed because of the cluster's state, add the node's diagnosis to the error.
        let outcome = shared.node().redis().explain(outcome);
        let reply = self.outgoing.fill_deferred(token, outcome, reply_buffers);
        self.session.reply_window.record(reply.len());
        self.session.recorder.record_deferred(shared, &self.handle, token, reply);
    }

    /// Executes the buffered requests as part of `batch`, and calls `on_deferred` with the token of each deferred
    /// reply. Returns whether the client published a message.
    pub(super) fn execute(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        reply_buffers: &mut Vec<Vec<u8>>,
        on_deferred: impl FnMut(Token),
    ) -> bool {
        let replies_start = self.outgoing.cursor();
        let possible_writes_before = batch.possible_writes();
        let replies = self.outgoing.replies(reply_buffers);
        let pause = self.session.run(shared, batch, &mut self.requests, replies);
        self.outgoing.add_deferred_barriers(on_deferred);
        let has_published = std::mem::take(&mut self.session.has_published);
        self.has_published |= has_published;
        // Throttle a client that produces messages for subscribers or monitors while an event loop is behind with
        // delivering them. Otherwise the messages would pile up there.
        let is_throttled =
            (has_published || shared.monitors.is_active()) && shared.threads.is_behind();

        // The batch counts the tasks that may have written, so a higher count means that this client's may have.
        let may_have_written = batch.possible_writes() != possible_writes_before;
        self.replies_start = may_have_written.then_some(replies_start);
        // `Pause::Full` is any early stop of the session: its reply buffer is full, the next request must wait, or a
        // blocking command must run first.
        let has_buffered_requests = pause == Pause::Full && self.session.blocking_command.is_none();
        // `precedence` makes this client wait while other clients that are blocked on the same keys are served first.
        let yields_to_blocked_clients = self.session.precedence.end_tick(has_buffered_requests);
        self.state = match pause {
            Pause::Full if yields_to_blocked_clients => ConnectionState::Held,
            Pause::Drained if is_throttled => ConnectionState::Held,
            Pause::Drained => ConnectionState::Read,
            Pause::Full if self.session.blocking_command.is_some() => {
                ConnectionState::StartBlocking
            }
            Pause::Full if self.session.is_request_held() => ConnectionState::Held,
            Pause::Full => ConnectionState::Execute,
            Pause::Wait(wait) => ConnectionState::StartWait(wait),
            Pause::Close => {
                self.session.end_subscriptions_and_monitoring(shared);
                ConnectionState::Close
            }
        };
        has_published
    }

    /// If this tick's requests may have written, delays their replies until the journal is durable up to `position`.
    /// Call it with the position that `Batch::finish` returns. Returns whether replies are delayed.
    pub(super) fn delay_until_durable(&mut self, position: Option<Position>) -> bool {
        let Some(replies_start) = self.replies_start.take() else { return false };
        self.outgoing.add_sync_barrier(replies_start, position);
        position.is_some()
    }

    /// Starts timing the commands of the current tick. Call it after [`Connection::delay_until_durable`].
    pub(super) fn start_timing(&mut self, tick_began_at: Instant) {
        if let Some(class) = self.session.latency_class.take() {
            self.stopwatch.start(tick_began_at, class, self.outgoing.barrier_count());
        }
    }

    /// Returns the client's protocol version.
    pub(super) fn protocol(&self) -> Protocol {
        self.session.protocol()
    }

    /// Queues a message for a subscriber or monitor. Returns whether the client has exceeded the hard limit on its
    /// output and must be disconnected.
    pub(super) fn deliver(&mut self, message: &Replies, reply_buffers: &mut Vec<Vec<u8>>) -> bool {
        if matches!(
            self.state,
            ConnectionState::Close | ConnectionState::Linger(_) | ConnectionState::InputEnded
        ) || self.handle.is_closing()
        {
            return false;
        }
        self.outgoing.replies(reply_buffers).append(message);
        let unsent_bytes = self.outgoing.unsent_bytes();
        if unsent_bytes > OUTPUT_BYTES_SOFT {
            self.over_soft_limit_since.get_or_insert_with(Instant::now);
        }
        unsent_bytes > OUTPUT_BYTES_MAX
    }

    /// Returns when the client must be disconnected unless it reads more of its output. Every send updates this.
    pub(super) fn output_deadline(&self) -> Option<Instant> {
        let write_deadline = self.write_blocked_since.map(|since| since + WRITE_TIMEOUT);
        let soft_deadline = self.over_soft_limit_since.map(|since| since + OUTPUT_SOFT_TIME_MAX);
        write_deadline.into_iter().chain(soft_deadline).min().filter(|_| !self.handle.is_closing())
    }

    /// Returns when the connection next needs attention without an event.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let retry_at = self.needs_read_ahead().then(|| Instant::now() + READ_AHEAD_RETRY_INTERVAL);
        [self.deadline, self.output_deadline(), retry_at].into_iter().flatten().min()
    }

    /// Writes the reply to a finished replication wait.
    pub(super) fn on_wait_finished(&mut self, result: &Found, reply_buffers: &mut Vec<Vec<u8>>) {
        if matches!(self.state, ConnectionState::StartWait(_) | ConnectionState::Waiting) {
            self.wait_task = None;
            self.deadline = None;
            self.session.on_wait_finished(result, self.outgoing.replies(reply_buffers));
            self.state = ConnectionState::Execute;
        }
    }

    /// Takes the blocking command that the session has prepared, and records whether it is a flush.
    pub(super) fn take_blocking_command(&mut self) -> Option<Box<BlockingCommand>> {
        self.session
            .blocking_command
            .take()
            .inspect(|blocking| self.awaits_async_flush = blocking.is_flush())
    }

    /// Writes the reply to a finished blocking command.
    pub(super) fn on_blocking_finished(
        &mut self,
        outcome: &Outcome,
        reply_buffers: &mut Vec<Vec<u8>>,
    ) {
        if self.state == ConnectionState::Waiting {
            (self.wait_task, self.deadline, self.state) = (None, None, ConnectionState::Execute);
            self.awaits_async_flush = false;
            self.session.on_blocking_finished(outcome, self.outgoing.replies(reply_buffers));
        }
    }

    /// Allows a held request to be retried. Returns whether a request was held.
    pub(super) fn resume(&mut self) -> bool {
        let is_held = self.state == ConnectionState::Held;
        if is_held {
            (self.state, self.deadline) = (ConnectionState::Execute, None);
        }
        is_held
    }

    /// Stores the task that runs a replication wait or a blocking command.
    pub(super) fn set_wait_task(&mut self, wait_task: JoinHandle<()>) {
        self.wait_task = Some(wait_task);
        self.state = ConnectionState::Waiting;
    }

    /// Sends the replies that are ready, given that the journal is durable up to `durable_position`. Returns the event
    /// loop's next action.
    pub(super) fn send_and_advance(
        &mut self,
        durable_position: Position,
        shared: &Shared,
        reply_buffers: &mut Vec<Vec<u8>>,
    ) -> NextAction {
        // This client's writes, such as an `LPUSH`, may have added data for which other clients are blocked. Once those
        // writes are answered, let the blocked clients try again.
        if self.session.precedence.has_feeding_writes() && !self.outgoing.has_deferred() {
            self.session.precedence.end_feeding_writes(&shared.blocked_clients);
        }
        if self.handle.is_closing() {
            return NextAction::Drop;
        }
        let ended_barriers = self.outgoing.release(durable_position);
        // Some clients resend a whole pipeline if its first reply is an error like `-LOADING`. `guard_retries` prevents
        // that if the pipeline has written or published (see `retry`). `|` does not short-circuit, so both flags are
        // cleared.
        let has_effect =
            self.session.writes.take_has_effect() | std::mem::take(&mut self.has_published);
        self.outgoing.guard_retries(has_effect, self.pipeline_remainder());
        self.stopwatch.advance(ended_barriers, &shared.node().redis().latency);
        self.write_blocked_since = match self.send() {
            Ok(Sent::All) => None,
            Ok(Sent::Part { made_progress }) => {
                self.write_blocked_since.filter(|_| !made_progress).or_else(|| Some(Instant::now()))
            }
            Err(error) => return self.log_and_drop(&error),
        };
        if self.outgoing.unsent_bytes() <= OUTPUT_BYTES_SOFT {
            self.over_soft_limit_since = None;
        }
        if self.write_blocked_since.is_some() {
            return if self.may_read_ahead(shared) { NextAction::Serve } else { NextAction::Idle };
        }
        let is_all_sent = self.outgoing.is_empty();
        if is_all_sent {
            self.outgoing.recycle_buffers(reply_buffers, REPLY_BUFFERS_KEPT_MAX);
        }
        if self.state == ConnectionState::Read {
            // Give the read buffer back to the pool while the connection waits for input.
            self.requests.rest(&shared.read_buffers);
        }
        if self.is_ready() {
            return NextAction::Serve;
        }
        if !is_all_sent {
            return NextAction::Idle;
        }
        match self.state {
            ConnectionState::InputEnded => NextAction::Drop,
            ConnectionState::Held => NextAction::Hold,
            ConnectionState::StartWait(ref wait) => NextAction::StartWait(wait.clone()),
            ConnectionState::StartBlocking => NextAction::StartBlocking,
            ConnectionState::Close => match self.shut_down() {
                Ok(()) => {
                    self.requests.release(&shared.read_buffers);
                    self.state = ConnectionState::Linger(LINGER_BYTES_MAX);
                    self.is_readable = true;
                    NextAction::Linger
                }
                Err(error) => self.log_and_drop(&error),
            },
            ConnectionState::Read
            | ConnectionState::Execute
            | ConnectionState::Waiting
            | ConnectionState::Linger(_) => NextAction::Idle,
        }
    }

    /// Classifies the input that has been received but not executed. `RetryGuard` needs to know whether the client's
    /// pipeline has ended, is still running, or may block.
    fn pipeline_remainder(&self) -> PipelineRemainder {
        match self.state {
            ConnectionState::Close | ConnectionState::Linger(_) | ConnectionState::InputEnded => {
                PipelineRemainder::Nothing
            }
            ConnectionState::Read | ConnectionState::Execute | ConnectionState::StartWait(_)
                if !self.has_input() =>
            {
                PipelineRemainder::Nothing
            }
            ConnectionState::Read | ConnectionState::Execute | ConnectionState::Held => {
                PipelineRemainder::Running
            }
            ConnectionState::StartWait(_)
            | ConnectionState::StartBlocking
            | ConnectionState::Waiting => PipelineRemainder::Blocked,
        }
    }

    /// Whether requests have arrived that are not executed yet. It peeks at the socket, because `is_readable` may still
    /// be set when the socket is empty. With the flag alone, `RetryGuard` could miss the end of a pipeline, and treat
    /// the client's next one as part of it.
    fn has_input(&self) -> bool {
        let has_unread_input = || {
            self.tls.as_ref().is_some_and(|tls| !tls.is_drained())
                || self.handle.stream().peek(&mut [0]).is_ok_and(|count| count > 0)
        };
        self.requests.outstanding() > 0
            || !self.read_ahead.is_empty()
            || (self.is_readable && has_unread_input())
    }

    /// Sends the replies before the first barrier, and flushes the TLS buffer.
    fn send(&mut self) -> io::Result<Sent> {
        let socket = self.handle.stream();
        let Some(tls) = &mut self.tls else { return self.outgoing.send(socket) };
        let unsent_bytes = self.outgoing.unsent_bytes();
        let sent = self.outgoing.send(tls.writer(socket))?;
        if sent != Sent::All {
            return Ok(sent);
        }
        match tls.flush(socket) {
            Ok(()) => Ok(Sent::All),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Ok(Sent::Part { made_progress: self.outgoing.unsent_bytes() < unsent_bytes })
            }
            Err(error) => Err(error),
        }
    }

    /// Shuts down the write side of the connection.
    fn shut_down(&mut self) -> io::Result<()> {
        if let Some(mut tls) = self.tls.take() {
            tls.close(self.handle.stream());
        }
        self.handle.stream().shutdown(Shutdown::Write)
    }

    /// Whether all replies are sent and the connection only waits for its client or for peers, so that a closing
    /// listener can drop it.
    pub(super) fn is_idle(&self) -> bool {
        self.tls.as_ref().is_none_or(|tls| !tls.has_unsent())
            && self.outgoing.is_empty()
            && matches!(
                self.state,
                ConnectionState::Read | ConnectionState::Waiting | ConnectionState::StartWait(_)
            )
    }

    /// Releases the connection's subscriptions, buffer and task.
    pub(super) fn end(&mut self, shared: &Shared) {
        self.session.end_subscriptions_and_monitoring(shared);
        self.session.precedence.end_feeding_writes(&shared.blocked_clients);
        if let Some(tls) = &mut self.tls {
            tls.close(self.handle.stream());
        }
        self.requests.release(&shared.read_buffers);
        if let Some(wait_task) = self.wait_task.take() {
            // Cancel in the background, because the event loop must not wait.
            task::spawn(wait_task.cancel());
        }
    }

    /// Logs an I/O error, and returns the action that drops the connection.
    pub(super) fn log_and_drop(&self, error: &io::Error) -> NextAction {
        log::debug!("client {}: {error}", self.handle.id());
        NextAction::Drop
    }
}

/// Reads from a client's socket once. Returns the number of bytes unless none have arrived, and whether more may be
/// waiting. The poll is edge-triggered, so it does not report again what a read has left in the socket.
#[inline]
fn receive(
    handle: &ClientHandle,
    tls: Option<&mut TlsSession>,
    space: &mut [u8],
) -> io::Result<(Option<usize>, bool)> {
    let capacity = space.len();
    let result = match tls {
        None => (handle.stream().read(space))
            .map(|count| (count, count == capacity || crate::system::READS_UNTIL_BLOCKED)),
        Some(tls) => tls.read(handle.stream(), space).map(|count| (count, !tls.is_drained())),
    };
    match result {
        Ok((count, has_more)) => Ok((Some(count), has_more)),
        Err(error) if error.kind() == ErrorKind::Interrupted => Ok((None, true)),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok((None, false)),
        Err(error) => Err(error),
    }
}
