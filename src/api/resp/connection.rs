//! One connection: what came from its client, what goes to it, and what happens next.
//!
//! A connection never waits by itself. It is read from when its socket has something and nothing
//! keeps it from being answered; what was read is executed in a batch with that of others; then
//! [`Connection::go_on`] sends what may leave and says what the listener's thread has to do.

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

/// For how many bytes a connection that is closed after an error is read from, so that the error
/// reaches the client: closing with bytes unread makes the kernel throw it away.
const LINGER_BYTES_MAX: usize = 1024 * 1024;

/// How much may wait for a subscriber that does not read before it is closed: at once, or if it stays
/// beyond the second for the time. Redis' bounds for such clients.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
const WAITING_BYTES_SOFT: usize = 8 * 1024 * 1024;
const WAITING_SOFT_MAX: Duration = Duration::from_secs(60);

/// How many buffers for replies are kept: as many connections as one turn serves, and again as many
/// whose replies wait. 16 MiB at the very most, a hundredth of that in practice.
const OUTPUTS_KEPT_MAX: usize = 128;

/// What follows when all replies have left.
#[derive(Debug, PartialEq)]
enum Next {
    /// Read, and execute that.
    Read,
    /// Execute what is there already.
    Execute,
    /// Execute it after a pause: the node is catching up, its shard is locked, or blocked clients come first.
    Held,
    /// Find out where a write is.
    Ask(Wait),
    /// Run the session's blocking command.
    Block,
    /// One of those two is under way.
    Asked,
    /// Say no more, and read on for a moment so that the last reply arrives.
    Close,
    /// That is what happens: so many bytes are still read.
    Linger(usize),
    /// The client has said all that it wanted.
    Leave,
}

/// What the listener's thread has to do for a connection.
#[derive(Debug, PartialEq)]
pub(super) enum Turn {
    /// Nothing: something will happen to its socket, or a completion will come.
    Rest,
    /// Give it a turn: it has something to read or to execute.
    Serve,
    /// Call [`Connection::resume`] after a pause.
    Hold,
    /// See to it that the client takes more of its replies in time. Whether it took some just now.
    Blocked(bool),
    /// Ask where a write is.
    Ask(Wait),
    /// Run its blocking command.
    Block,
    /// Limit how long it lingers.
    Linger,
    /// Forget it.
    Drop,
}

/// One connection.
pub(super) struct Connection {
    pub(super) card: Arc<Card>,
    session: Session,
    requests: Requests,
    pub(super) outgoing: Outgoing,
    next: Next,
    /// Whether the socket may have something to read.
    readable: bool,
    /// Whether the client, or the network, has ended the connection in its direction.
    hung_up: bool,
    /// Whether it stands in the line of those that get a turn.
    pub(super) queued: bool,
    /// When something ends that must not last: what depends on the state.
    pub(super) until: Option<Instant>,
    /// The earliest time at which the timers look at this connection.
    pub(super) timer_at: Option<Instant>,
    /// Where the replies of this turn begin, if they wait for the batch.
    began: Option<Place>,
    asking: Option<JoinHandle<()>>,
    /// Whether it waits for a flush. That ends by itself, so the commands after it run even if the client half-closes.
    is_flushing: bool,
    /// Since when much has been waiting for its client.
    behind_since: Option<Instant>,
    /// Whether it has published since replies were last released.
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
            // Nothing is missed if the first requests came before the socket was registered.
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

    /// Whether its next command waits for a shard's lock. Says so once.
    pub(super) fn take_locked_out(&mut self) -> bool {
        std::mem::take(&mut self.session.is_locked_out)
    }

    /// Notes what happened to the socket; whether the connection should get a turn.
    pub(super) fn stirred(&mut self, readable: bool, hung_up: bool) -> bool {
        self.readable |= readable || hung_up;
        self.hung_up |= hung_up;
        if hung_up {
            self.card.hang_up();
        }
        self.wants_turn()
    }

    /// Whether there is something to read or to execute, and nothing keeps it.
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

    /// Whether it was waiting for peers when its client went.
    pub(super) fn is_left_asking(&self) -> bool {
        self.next == Next::Asked && self.hung_up && !self.is_flushing
    }

    /// Whether one of its requests may still take effect.
    pub(super) fn has_requests_under_way(&self) -> bool {
        self.asking.is_some() || self.outgoing.is_awaited()
    }

    /// Reads once, if it is time to read; whether there is something to execute.
    ///
    /// # Errors
    /// The connection is of no use any more.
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
                // What comes from now on is told of; an end that has come already is not told again.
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

    /// Reads and forgets.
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

    /// Takes the writes that its [`Wait`] is about.
    pub(super) fn take_awaited(&mut self) -> Awaited {
        std::mem::take(&mut self.session.awaited)
    }

    /// The shard has answered a request.
    pub(super) fn answer(&mut self, shared: &Shared, token: Token, outcome: Outcome) {
        self.session.writes.note(&outcome);
        let bytes = self.outgoing.answer(token, shared.node().redis().explain(outcome));
        self.session.ahead.note(bytes.len());
        self.session.recorder.answered(shared, &self.card, token, bytes);
    }

    /// Executes what has been read, in a batch with others; hands on the tokens of answers that come
    /// later. Returns whether it has published.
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
        // Otherwise its messages would pile up at a loop that is busy.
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

    /// The batch has ended: the replies of this turn wait for that place in the journal, if they used
    /// the shard at all. Whether they do.
    pub(super) fn hold(&mut self, position: Option<Position>) -> bool {
        match (self.began.take(), position) {
            (Some(place), Some(position)) => {
                self.outgoing.hold(place, position);
                true
            }
            _ => false,
        }
    }

    /// Starts timing what it executed in the turn that `began` then. Call it after [`Connection::hold`].
    pub(super) fn time(&mut self, began: Instant) {
        if let Some(class) = self.session.executed.take() {
            self.stopwatch.start(began, class, self.outgoing.waits());
        }
    }

    /// The version in which its client wants what it is told.
    pub(super) fn protocol(&self) -> Protocol {
        self.session.protocol()
    }

    /// Adds a message for a subscriber; whether it is to be closed, because it does not keep up.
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

    /// Answers what its client waited for.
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

    /// Answers its blocking command.
    pub(super) fn unblocked(&mut self, outcome: &Outcome, outputs: &mut Vec<Vec<u8>>) {
        if self.next == Next::Asked {
            (self.asking, self.until, self.next) = (None, None, Next::Execute);
            self.is_flushing = false;
            self.session.unblocked(outcome, self.outgoing.replies(outputs));
        }
    }

    /// Lets a held request be tried again; whether there was one.
    pub(super) fn resume(&mut self) -> bool {
        let is_held = self.next == Next::Held;
        if is_held {
            (self.next, self.until) = (Next::Execute, None);
        }
        is_held
    }

    /// Notes the task that finds out where a write is.
    pub(super) fn asks(&mut self, asking: JoinHandle<()>) {
        self.asking = Some(asking);
        self.next = Next::Asked;
    }

    /// Sends what may leave, with the journal durable up to `durable`, and says what is to be done.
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

    /// What is left to execute of the input that was read.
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

    /// Sends the replies that may leave, and what TLS has buffered.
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

    /// Ends the server's direction of the connection.
    fn shut_down(&mut self) -> io::Result<()> {
        if let Some(mut tls) = self.tls.take() {
            tls.close(self.card.stream());
        }
        self.card.stream().shutdown(Shutdown::Write)
    }

    /// Whether it has said all and waits for its client, or for peers: it can be closed now.
    pub(super) fn is_at_rest(&self) -> bool {
        self.tls.as_ref().is_none_or(|tls| !tls.has_unsent())
            && self.outgoing.is_empty()
            && matches!(self.next, Next::Read | Next::Asked | Next::Ask(_))
    }

    /// Lets go of everything it has borrowed.
    pub(super) fn end(&mut self, shared: &Shared) {
        let inputs = &shared.inputs;
        self.session.end(shared);
        self.session.precedence.end_writes(&shared.waiting);
        if let Some(tls) = &mut self.tls {
            tls.close(self.card.stream());
        }
        self.requests.release(inputs);
        if let Some(asking) = self.asking.take() {
            // Nobody waits for its end.
            task::spawn(asking.cancel());
        }
    }

    /// Says why a connection is given up.
    pub(super) fn fail(&self, error: &io::Error) -> Turn {
        log::debug!("client {}: {error}", self.card.id());
        Turn::Drop
    }
}
