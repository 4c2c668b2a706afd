//! A connection's output buffer, which keeps replies in request order while some of them wait.
//!
//! Replies are encoded as requests execute. Two things hold them back: a write that must be durable before it is
//! acknowledged, and a *deferred* reply, whose outcome the shard delivers later. Each puts a barrier ([`Mark`]) among
//! the replies. The bytes before the first barrier are *released* for sending, and the rest wait. Replies therefore
//! keep their order whichever is ready first, and execution continues in the meantime.

use std::collections::VecDeque;
use std::io::{self, Write};

use super::reply::{Later, Replies};
use super::retry::{Rest, RetryGuard};
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::Position;

/// With this many barriers, no more of the client's requests are executed.
const MARKS_MAX: usize = 1_024;

/// A buffer is compacted once this many bytes at its front have been released or sent.
const MOVED_BYTES_MAX: usize = 16 * 1024;

/// The largest buffer that is returned to the pool for reuse.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

/// A point in the output past which nothing may be sent yet.
#[derive(Debug)]
struct Mark {
    /// The barrier's byte offset in `held`.
    at: usize,
    waits: Waits,
}

#[derive(Debug)]
enum Waits {
    /// Waits until the journal is durable up to this position.
    Durable(Position),
    /// Waits for the shard's outcome.
    Answer(Later),
    /// The outcome has arrived, and this is its encoded reply.
    Answered(Vec<u8>),
}

/// The unsent replies of one connection.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    /// The released bytes, of which the first `sent` have been sent.
    bytes: Vec<u8>,
    sent: usize,
    /// The encoded replies, except deferred ones. The first `moved` bytes have already been copied to `bytes`.
    held: Replies,
    moved: usize,
    marks: VecDeque<Mark>,
    retry: RetryGuard,
}

impl Outgoing {
    /// Returns the buffer to write replies into. Call [`Outgoing::wrote`] afterwards.
    pub(super) fn replies(&mut self, buffers: &mut Vec<Vec<u8>>) -> &mut Replies {
        self.held.borrow_buffer(|| buffers.pop().unwrap_or_default());
        &mut self.held
    }

    /// Returns the position of the next reply.
    pub(super) fn place(&self) -> Place {
        Place { at: self.held.len(), mark: self.marks.len() }
    }

    /// Adds a barrier for each newly deferred reply, and passes its token to `awaited`.
    pub(super) fn wrote(&mut self, mut awaited: impl FnMut(Token)) {
        for later in self.held.take_later() {
            awaited(later.token);
            self.marks.push_back(Mark { at: later.at, waits: Waits::Answer(later) });
        }
    }

    /// Passes the released replies through the [`RetryGuard`]. `unexecuted` describes the connection's input.
    #[inline]
    pub(super) fn guard_retries(&mut self, has_effect: bool, unexecuted: Rest) {
        let rest = if self.marks.is_empty() { unexecuted } else { Rest::Running };
        self.retry.filter(&mut self.bytes, has_effect, rest);
    }

    /// Holds back the replies written since `place` until the journal is durable up to `position`.
    pub(super) fn hold(&mut self, place: Place, position: Position) {
        let mark = Mark { at: place.at, waits: Waits::Durable(position) };
        self.marks.insert(place.mark.min(self.marks.len()), mark);
    }

    /// Fills in a deferred reply with its outcome, and returns the encoded reply.
    pub(super) fn answer(&mut self, token: Token, outcome: Outcome) -> &[u8] {
        let waits =
            |mark: &&mut Mark| matches!(&mark.waits, Waits::Answer(later) if later.token == token);
        let Some(mark) = self.marks.iter_mut().find(waits) else { return &[] };
        let waits = std::mem::replace(&mut mark.waits, Waits::Answered(Vec::new()));
        let Waits::Answer(later) = waits else { return &[] };
        mark.waits = Waits::Answered(later.write(outcome));
        match &mark.waits {
            Waits::Answered(reply) => reply,
            _ => &[],
        }
    }

    /// Releases the replies before the first barrier that still waits, given that the journal is durable up to
    /// `durable`.
    pub(super) fn release(&mut self, durable: Position) {
        while let Some(mark) = self.marks.front_mut() {
            let reply = match &mut mark.waits {
                Waits::Durable(position) if *position <= durable => Vec::new(),
                Waits::Answered(bytes) => std::mem::take(bytes),
                _ => break,
            };
            let at = mark.at;
            self.marks.pop_front();
            self.move_on(at);
            self.bytes.extend_from_slice(&reply);
        }
        match self.marks.front() {
            Some(mark) => {
                let at = mark.at;
                self.move_on(at);
                self.cut();
            }
            None if self.bytes.is_empty() && self.moved == 0 => {
                self.held.swap_buffer(&mut self.bytes);
            }
            None => {
                self.move_on(self.held.len());
                self.held.clear();
                self.moved = 0;
            }
        }
    }

    fn move_on(&mut self, to: usize) {
        self.bytes.extend_from_slice(self.held.as_bytes().get(self.moved..to).unwrap_or_default());
        self.moved = to;
    }

    /// Drops the released prefix of `held` once it is large.
    fn cut(&mut self) {
        if self.moved >= MOVED_BYTES_MAX {
            self.held.remove_front(self.moved);
            self.marks.iter_mut().for_each(|mark| mark.at -= self.moved);
            self.moved = 0;
        }
    }

    /// Writes as many of the released bytes as the socket accepts.
    ///
    /// # Errors
    /// The connection has failed and must be dropped.
    pub(super) fn send(&mut self, mut stream: impl Write) -> io::Result<Sent> {
        let mut progress = false;
        while let Some(rest) = self.bytes.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match stream.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.sent += count;
                    progress = true;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.forget_sent();
                    return Ok(Sent::Part { progress });
                }
                Err(error) => return Err(error),
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Ok(Sent::All)
    }

    /// Drops the sent prefix once it is large. Otherwise the buffer of a client that is always slightly behind, as a
    /// subscriber may be, would grow without bound.
    fn forget_sent(&mut self) {
        if self.sent >= MOVED_BYTES_MAX && 2 * self.sent >= self.bytes.len() {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Returns the number of unsent bytes.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes.len() - self.sent + self.held.len() - self.moved
    }

    /// Whether no replies are unsent or deferred.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.marks.is_empty() && self.held.is_empty()
    }

    /// Whether more requests may execute: all released bytes are sent, and the held replies are within their limits.
    pub(super) fn has_room(&self, bytes_max: usize) -> bool {
        self.bytes.is_empty() && self.held.len() < bytes_max && self.marks.len() < MARKS_MAX
    }

    /// Returns the number of barriers, whether they wait for the journal or for outcomes.
    pub(super) fn waits(&self) -> usize {
        self.marks.len()
    }

    /// Whether any deferred reply still lacks its outcome.
    pub(super) fn is_awaited(&self) -> bool {
        self.awaited().next().is_some()
    }

    /// Returns the tokens of the deferred replies that still lack their outcomes.
    pub(super) fn awaited(&self) -> impl Iterator<Item = Token> {
        self.marks.iter().filter_map(|mark| match &mark.waits {
            Waits::Answer(later) => Some(later.token),
            _ => None,
        })
    }

    /// Returns empty buffers to the pool.
    pub(super) fn rest(&mut self, buffers: &mut Vec<Vec<u8>>, kept_max: usize) {
        let mut give_back = |buffer: Vec<u8>| {
            let is_fit = (1..=BUFFER_BYTES_MAX).contains(&buffer.capacity());
            if is_fit && buffers.len() < kept_max {
                buffers.push(buffer);
            }
        };
        if self.bytes.is_empty() {
            give_back(std::mem::take(&mut self.bytes));
        }
        if self.held.is_empty() {
            give_back(self.held.take_buffer());
            if self.marks.capacity() > 0 && self.marks.is_empty() {
                self.marks = VecDeque::new();
            }
        }
    }
}

/// A position among a connection's replies: a byte offset and a barrier index.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Place {
    at: usize,
    mark: usize,
}

/// The result of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// All released bytes were sent.
    All,
    /// The socket's send buffer is full.
    Part {
        /// Whether any bytes were sent.
        progress: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(outgoing: &mut Outgoing, durable: u64) -> String {
        let mut bytes = Vec::new();
        outgoing.release(Position(durable));
        assert_eq!(outgoing.send(&mut bytes).unwrap(), Sent::All);
        String::from_utf8(bytes).unwrap()
    }

    fn count(outcome: Outcome, replies: &mut Replies) {
        outcome.write(replies);
    }

    fn counted(count: usize) -> Outcome {
        Outcome::answered(crate::protocol::operation::Answer::count(count))
    }

    /// Replies are sent in request order, whichever becomes ready first.
    #[test]
    fn replies_keep_their_order() {
        let (mut outgoing, mut buffers) = (Outgoing::default(), Vec::new());
        let mut awaited = Vec::new();
        outgoing.replies(&mut buffers).simple("a");
        let place = outgoing.place();
        let replies = outgoing.replies(&mut buffers);
        replies.simple("b");
        replies.reserve(Token(1), count);
        replies.reserve(Token(2), count);
        replies.simple("c");
        outgoing.wrote(|token| awaited.push(token));
        outgoing.hold(place, Position(7));
        assert_eq!(awaited, [Token(1), Token(2)]);
        assert_eq!(sent(&mut outgoing, 6), "+a\r\n");
        outgoing.answer(Token(2), counted(0));
        assert_eq!(sent(&mut outgoing, 6), "");
        assert_eq!(sent(&mut outgoing, 7), "+b\r\n");
        outgoing.replies(&mut buffers).simple("d");
        outgoing.wrote(|_| panic!("nothing more is awaited"));
        assert_eq!(outgoing.awaited().collect::<Vec<_>>(), [Token(1)]);
        outgoing.answer(Token(9), counted(0));
        assert_eq!(sent(&mut outgoing, 7), "");
        outgoing.answer(Token(1), counted(1));
        assert!(!outgoing.is_empty());
        assert_eq!(sent(&mut outgoing, 7), ":1\r\n:0\r\n+c\r\n+d\r\n");
        assert!(outgoing.is_empty());
    }

    /// The held buffer stays small as replies are released, and no bytes are lost.
    #[test]
    fn a_long_line_stays_whole() {
        let (mut outgoing, mut buffers) = (Outgoing::default(), Vec::new());
        let (mut heard, mut said) = (String::new(), String::new());
        for number in 0..200_u64 {
            let text = "x".repeat(500);
            let place = outgoing.place();
            outgoing.replies(&mut buffers).simple(&text);
            outgoing.hold(place, Position(number));
            said += &format!("+{text}\r\n");
            if number >= 3 {
                heard += &sent(&mut outgoing, number - 3);
            }
        }
        assert!(outgoing.held.len() < 2 * MOVED_BYTES_MAX);
        heard += &sent(&mut outgoing, 200);
        assert!(heard == said);
    }
}
