//! The state machine of one Redis connection: its input, its pending replies and its next step.
//!
//! A connection never blocks. In each *tick*, the event loop reads from the connections that are readable and able to
//! reply, and executes their requests in one batch. [`Connection::go_on`] then sends the replies that are ready and
//! returns the event loop's next action.
//!
//! A request is *held* if it cannot execute yet. It stays in the input buffer and is retried later.

use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::task::JoinHandle;

use super::blocked::Blocking;
use super::buffers::{BUFFER_BYTES, Buffers};
use super::clients::Card;
use super::completions::{Key, Learned};
use super::outgoing::{Outgoing, Place, Sent};
use super::own::Awaited;
use super::parse::Requests;
use super::reply::{Protocol, Replies};
use super::retry::Rest;
use super::session::{Pause, REPLIES_BYTES_MAX, Session, Wait};
use super::shared::Shared;
use super::timing::Stopwatch;
use super::tls::TlsSession;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::Position;
use crate::server::requests::batch::Batch;
use crate::system::ClientFile;
use crate::task;

/// How many bytes are drained from a connection that is closing after an error. Closing a socket with unread input
/// makes the kernel discard the error reply.
const LINGER_BYTES_MAX: usize = 1024 * 1024;

/// Redis' output buffer limits for subscribers. A subscriber is disconnected as soon as it exceeds this hard limit, or
/// when it stays above `WAITING_BYTES_SOFT` for `WAITING_SOFT_MAX`.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
const WAITING_BYTES_SOFT: usize = 8 * 1024 * 1024;
const WAITING_SOFT_MAX: Duration = Duration::from_secs(60);

/// How many reply buffers are pooled: one for each connection that a tick serves, and as many again for connections
/// whose replies are held back. That is 16 MiB at most, and about 1% of that in practice.
const OUTPUTS_KEPT_MAX: usize = 128;

/// What the connection does once its pending replies are sent.
#[derive(Debug, PartialEq)]
enum Next {
    /// Read more requests and execute them.
    Read,
    /// Execute the requests that are already buffered.
    Execute,
    /// Retry the buffered requests after a pause: the node is catching up, the shard is locked, or blocked clients come
    /// first.
    Held,
    /// Start waiting for a write to replicate, as for `WAIT`.
    Ask(Wait),
    /// Run the session's blocking command.
    Block,
    /// A replication wait or a blocking command is running.
    Asked,
    /// Shut down the write side, then linger so that the last reply reaches the client.
    Close,
    /// Discard up to this many more bytes of input before closing.
    Linger(usize),
    /// The client's input has ended, so drop the connection.
    Leave,
}

/// The event loop's next action for a connection.
#[derive(Debug, PartialEq)]
pub(super) enum Turn {
    /// Do nothing until a socket event or a completion arrives.
    Rest,
    /// Add the connection to the ready queue, because it has input to read or execute.
    Serve,
    /// Call [`Connection::resume`] after a pause.
    Hold,
    /// The socket's send buffer is full, so enforce the write timeout. The flag says whether any bytes were just sent.
    Blocked(bool),
    /// Start waiting for a write to replicate.
    Ask(Wait),
    /// Run the session's blocking command.
    Block,
    /// Start the linger timeout.
    Linger,
    /// Drop the connection.
    Drop,
}

/// One client connection, owned by an event loop.
pub(super) struct Connection {
    pub(super) card: Arc<Card>,
    session: Session,
    requests: Requests,
    pub(super) outgoing: Outgoing,
    next: Next,
    /// Whether the socket may have something to read.
    readable: bool,
    /// Whether the client has closed its side, or the socket has failed.
    hung_up: bool,
    /// Whether the connection is in the event loop's ready queue.
    pub(super) queued: bool,
    /// The deadline of the current state. When it passes, a held request is retried; in any other state the connection
    /// is dropped.
    pub(super) until: Option<Instant>,
    /// The time of this connection's earliest entry in the timer heap.
    pub(super) timer_at: Option<Instant>,
    /// Where this tick's replies begin, if they used the shard and may have to wait for the batch to be durable.
    began: Option<Place>,
    /// The task that runs a replication wait or a blocking command.
    asking: Option<JoinHandle<()>>,
    /// Whether the blocking command is a flush. A flush always finishes, so the commands after it run even if the
    /// client half-closes.
    is_flushing: bool,
    /// Since when the output buffer has exceeded the soft limit.
    behind_since: Option<Instant>,
    /// Whether the client has published since replies were last released.
    has_published: bool,
    _file: ClientFile,
    stopwatch: Stopwatch,
    tls: Option<Box<TlsSession>>,
}

impl Connection {
    pub(super) fn new(
        shared: &Shared,
        card: Arc<Card>,
        place: usize,
        file: ClientFile,
        tls: Option<Box<TlsSession>>,
    ) -> Self {
        let key = Key { thread: shared.number, place, id: card.id() };
        Self {
            session: Session::new(shared, Arc::clone(&card), key),
            card,
            requests: Requests::new(shared.settings().bulk_bytes_max),
            outgoing: Outgoing::default(),
            next: Next::Read,
            // Start as readable, in case requests arrived before the socket was registered.
            readable: true,
            hung_up: false,
            queued: false,
            until: None,
            timer_at: None,
            began: None,
            asking: None,
            is_flushing: false,
            behind_since: None,
            has_published: false,
            _file: file,
            stopwatch: Stopwatch::default(),
            tls,
        }
    }

    pub(super) fn key(&self) -> Key {
        self.session.key
    }

    /// Returns and clears the flag that the next command is waiting for a shard's lock.
    pub(super) fn take_locked_out(&mut self) -> bool {
        std::mem::take(&mut self.session.is_locked_out)
    }

    /// Records a socket event. Returns whether the connection should join the ready queue.
    pub(super) fn stirred(&mut self, readable: bool, hung_up: bool) -> bool {
        self.readable |= readable || hung_up;
        self.hung_up |= hung_up;
        if hung_up {
            self.card.hang_up();
        }
        self.wants_turn()
    }

    /// Whether the connection has input to read or execute, and no pending replies prevent that.
    fn wants_turn(&self) -> bool {
        match self.next {
            Next::Read => {
                let waits = self.outgoing.is_awaited();
                self.readable && !waits && self.outgoing.has_room(REPLIES_BYTES_MAX)
            }
            Next::Execute => self.outgoing.is_empty(),
            Next::Linger(_) => self.readable,
            Next::Held | Next::Block | Next::Ask(_) | Next::Asked | Next::Close | Next::Leave => {
                false
            }
        }
    }

    /// Whether the client hung up during a replication wait or a blocking command other than a flush.
    pub(super) fn is_left_asking(&self) -> bool {
        self.next == Next::Asked && self.hung_up && !self.is_flushing
    }

    /// Whether one of the connection's requests may still take effect.
    pub(super) fn has_requests_under_way(&self) -> bool {
        self.asking.is_some() || self.outgoing.is_awaited()
    }

    /// Reads from the socket once, if the state allows it. Returns whether there is input to execute.
    ///
    /// # Errors
    /// The connection has failed and must be dropped.
    pub(super) fn read(&mut self, inputs: &Buffers) -> io::Result<bool> {
        match self.next {
            _ if self.card.is_closing() => return Ok(false),
            Next::Execute => return Ok(true),
            Next::Linger(left) => {
                self.linger(left, inputs)?;
                return Ok(false);
            }
            _ if !self.wants_turn() => return Ok(false),
            _ => {}
        }
        let space = match self.requests.space(inputs) {
            Ok(space) => space,
            Err(error) => {
                self.outgoing.replies(&mut Vec::new()).error(format!("ERR {error}"));
                self.next = Next::Close;
                return Ok(false);
            }
        };
        let room = space.len();
        let read = match &mut self.tls {
            None => self.card.stream().read(space),
            Some(tls) => tls.read(self.card.stream(), space),
        };
        match read {
            Ok(0) => {
                self.next = Next::Leave;
                Ok(false)
            }
            Ok(count) => {
                self.requests.filled(count);
                // The edge-triggered poll reports new data, but does not report an earlier hang-up again.
                let is_full = count == room || crate::system::READS_UNTIL_BLOCKED;
                let has_more = self.tls.as_ref().map_or(is_full, |tls| !tls.is_drained());
                self.readable = has_more || self.hung_up;
                Ok(true)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(false),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.readable = false;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads and discards input. `left` is how many more bytes to accept before closing.
    fn linger(&mut self, left: usize, inputs: &Buffers) -> io::Result<()> {
        let mut buffer = inputs.take();
        buffer.resize(BUFFER_BYTES, 0);
        let read = self.card.stream().read(&mut buffer);
        inputs.give_back(buffer);
        match read {
            Ok(0) => self.next = Next::Leave,
            Ok(count) if count >= left => self.next = Next::Leave,
            Ok(count) => self.next = Next::Linger(left - count),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.readable = false,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Takes the writes that the pending [`Wait`] refers to.
    pub(super) fn take_awaited(&mut self) -> Awaited {
        std::mem::take(&mut self.session.awaited)
    }

    /// Fills in a deferred reply with the shard's outcome.
    pub(super) fn answer(&mut self, shared: &Shared, token: Token, outcome: Outcome) {
        self.session.writes.note(&outcome);
        let bytes = self.outgoing.answer(token, shared.node().redis().explain(outcome));
        self.session.ahead.note(bytes.len());
        self.session.recorder.answered(shared, &self.card, token, bytes);
    }

    /// Executes the buffered requests as part of `batch`, and calls `awaited` with the token of each deferred reply.
    /// Returns whether the client published a message.
    pub(super) fn execute(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        outputs: &mut Vec<Vec<u8>>,
        awaited: impl FnMut(Token),
    ) -> bool {
        let place = self.outgoing.place();
        let uses = batch.uses();
        let replies = self.outgoing.replies(outputs);
        let pause = self.session.run(shared, batch, &mut self.requests, replies);
        self.outgoing.wrote(awaited);
        let has_published = std::mem::take(&mut self.session.has_published);
        self.has_published |= has_published;
        // Throttle the client, or its messages would pile up at a busy event loop.
        let is_throttled =
            (has_published || shared.monitors.is_active()) && shared.threads.is_behind();

        self.began = (batch.uses() != uses).then_some(place);
        let has_more = pause == Pause::Full && self.session.blocking.is_none();
        let is_held = self.session.precedence.end_turn(has_more);
        self.next = match pause {
            Pause::Full if is_held => Next::Held,
            Pause::Drained if is_throttled => Next::Held,
            Pause::Drained => Next::Read,
            Pause::Full if self.session.blocking.is_some() => Next::Block,
            Pause::Full if self.session.is_holding() => Next::Held,
            Pause::Full => Next::Execute,
            Pause::Wait(wait) => Next::Ask(wait),
            Pause::Close => {
                self.session.end(shared);
                Next::Close
            }
        };
        has_published
    }

    /// Holds back this tick's replies until the journal is durable up to `position`, if they used the shard. Call it
    /// after the batch has ended. Returns whether replies are held back.
    pub(super) fn hold(&mut self, position: Option<Position>) -> bool {
        match (self.began.take(), position) {
            (Some(place), Some(position)) => {
                self.outgoing.hold(place, position);
                true
            }
            _ => false,
        }
    }

    /// Starts timing the commands of the tick that started at `began`. Call it after [`Connection::hold`].
    pub(super) fn time(&mut self, began: Instant) {
        if let Some(class) = self.session.executed.take() {
            self.stopwatch.start(began, class, self.outgoing.waits());
        }
    }

    /// Returns the client's protocol version.
    pub(super) fn protocol(&self) -> Protocol {
        self.session.protocol()
    }

    /// Queues a message for a subscriber. Returns whether the subscriber has exceeded its output buffer limits and must
    /// be disconnected.
    pub(super) fn deliver(&mut self, message: &Replies, outputs: &mut Vec<Vec<u8>>) -> bool {
        if matches!(self.next, Next::Close | Next::Linger(_) | Next::Leave)
            || self.card.is_closing()
        {
            return false;
        }
        self.outgoing.replies(outputs).append(message);
        let waiting = self.outgoing.waiting_bytes();
        if waiting <= WAITING_BYTES_SOFT {
            self.behind_since = None;
            return false;
        }
        let since = *self.behind_since.get_or_insert_with(Instant::now);
        waiting > WAITING_BYTES_MAX || since.elapsed() >= WAITING_SOFT_MAX
    }

    /// Writes the reply to a finished replication wait.
    pub(super) fn found(&mut self, found: &Learned, outputs: &mut Vec<Vec<u8>>) {
        if matches!(self.next, Next::Ask(_) | Next::Asked) {
            self.asking = None;
            self.until = None;
            self.session.learn(found, self.outgoing.replies(outputs));
            self.next = Next::Execute;
        }
    }

    pub(super) fn take_blocking(&mut self) -> Option<Box<Blocking>> {
        self.session.blocking.take().inspect(|blocking| self.is_flushing = blocking.is_flush())
    }

    /// Writes the reply to a finished blocking command.
    pub(super) fn unblocked(&mut self, outcome: &Outcome, outputs: &mut Vec<Vec<u8>>) {
        if self.next == Next::Asked {
            (self.asking, self.until, self.next) = (None, None, Next::Execute);
            self.is_flushing = false;
            self.session.unblocked(outcome, self.outgoing.replies(outputs));
        }
    }

    /// Allows a held request to be retried. Returns whether a request was held.
    pub(super) fn resume(&mut self) -> bool {
        let is_held = self.next == Next::Held;
        if is_held {
            (self.next, self.until) = (Next::Execute, None);
        }
        is_held
    }

    /// Stores the task that runs a replication wait or a blocking command.
    pub(super) fn asks(&mut self, asking: JoinHandle<()>) {
        self.asking = Some(asking);
        self.next = Next::Asked;
    }

    /// Sends the replies that are ready, given that the journal is durable up to `durable`. Returns the event loop's
    /// next action.
    pub(super) fn go_on(
        &mut self,
        durable: Position,
        shared: &Shared,
        outputs: &mut Vec<Vec<u8>>,
    ) -> Turn {
        if self.session.precedence.is_feeding() && !self.outgoing.is_awaited() {
            self.session.precedence.end_writes(&shared.waiting);
        }
        if self.card.is_closing() {
            return Turn::Drop;
        }
        let (inputs, waits) = (&shared.inputs, self.outgoing.waits());
        self.outgoing.release(durable);
        let has_effect =
            self.session.writes.take_effect() | std::mem::take(&mut self.has_published);
        self.outgoing.guard_retries(has_effect, self.unexecuted());
        self.stopwatch.advance(waits - self.outgoing.waits(), &shared.node().redis().latency);
        match self.send() {
            Ok(Sent::All) => {}
            Ok(Sent::Part { progress }) => return Turn::Blocked(progress),
            Err(error) => return self.fail(&error),
        }
        if !matches!(self.next, Next::Linger(_) | Next::Asked | Next::Held) {
            self.until = None;
        }
        let said_all = self.outgoing.is_empty();
        if said_all {
            self.outgoing.rest(outputs, OUTPUTS_KEPT_MAX);
        }
        if self.next == Next::Read {
            self.requests.rest(inputs);
        }
        if self.wants_turn() {
            return Turn::Serve;
        }
        if !said_all {
            return Turn::Rest;
        }
        match self.next {
            Next::Leave => Turn::Drop,
            Next::Held => Turn::Hold,
            Next::Ask(wait) => Turn::Ask(wait),
            Next::Block => Turn::Block,
            Next::Close => match self.shut_down() {
                Ok(()) => {
                    self.requests.release(inputs);
                    self.next = Next::Linger(LINGER_BYTES_MAX);
                    self.readable = true;
                    Turn::Linger
                }
                Err(error) => self.fail(&error),
            },
            Next::Read | Next::Execute | Next::Asked | Next::Linger(_) => Turn::Rest,
        }
    }

    /// Classifies the input that has been received but not executed, for the retry guard.
    fn unexecuted(&self) -> Rest {
        match self.next {
            Next::Close | Next::Linger(_) | Next::Leave => Rest::Nothing,
            Next::Read | Next::Execute | Next::Ask(_) if !self.has_input() => Rest::Nothing,
            Next::Read | Next::Execute | Next::Held => Rest::Running,
            Next::Ask(_) | Next::Block | Next::Asked => Rest::Blocked,
        }
    }

    /// Whether requests have arrived that are not executed yet. `readable` alone may be out of date, and would
    /// join the client's next pipeline to this one.
    fn has_input(&self) -> bool {
        self.requests.outstanding() > 0
            || self.readable
                && (self.tls.as_ref().is_some_and(|tls| !tls.is_drained())
                    || self.card.stream().peek(&mut [0]).is_ok_and(|count| count > 0))
    }

    /// Sends the released replies, and flushes the TLS buffer.
    fn send(&mut self) -> io::Result<Sent> {
        let socket = self.card.stream();
        let Some(tls) = &mut self.tls else { return self.outgoing.send(socket) };
        let waiting = self.outgoing.waiting_bytes();
        let sent = self.outgoing.send(tls.writer(socket))?;
        if sent != Sent::All {
            return Ok(sent);
        }
        match tls.flush(socket) {
            Ok(()) => Ok(Sent::All),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Ok(Sent::Part { progress: self.outgoing.waiting_bytes() < waiting })
            }
            Err(error) => Err(error),
        }
    }

    /// Shuts down the write side of the connection.
    fn shut_down(&mut self) -> io::Result<()> {
        if let Some(mut tls) = self.tls.take() {
            tls.close(self.card.stream());
        }
        self.card.stream().shutdown(Shutdown::Write)
    }

    /// Whether all replies are sent and the connection only waits for its client or for peers, so that a closing
    /// listener can drop it.
    pub(super) fn is_at_rest(&self) -> bool {
        self.tls.as_ref().is_none_or(|tls| !tls.has_unsent())
            && self.outgoing.is_empty()
            && matches!(self.next, Next::Read | Next::Asked | Next::Ask(_))
    }

    /// Releases the connection's subscriptions, buffer and task.
    pub(super) fn end(&mut self, shared: &Shared) {
        let inputs = &shared.inputs;
        self.session.end(shared);
        self.session.precedence.end_writes(&shared.waiting);
        if let Some(tls) = &mut self.tls {
            tls.close(self.card.stream());
        }
        self.requests.release(inputs);
        if let Some(asking) = self.asking.take() {
            // Cancel in the background, because the event loop must not wait.
            task::spawn(asking.cancel());
        }
    }

    /// Logs an I/O error, and returns the action that drops the connection.
    pub(super) fn fail(&self, error: &io::Error) -> Turn {
        log::debug!("client {}: {error}", self.card.id());
        Turn::Drop
    }
}
