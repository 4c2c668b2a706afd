//! Encodes replies in RESP2 or RESP3.
//!
//! [`Replies`] is a growing buffer with one method per reply type. Types that RESP2 lacks (maps, sets, doubles,
//! booleans, a distinct null, verbatim text, pushes) fall back to the encoding that Redis uses, so a command never has
//! to check the version.
//!
//! An aggregate is written as a header followed by its elements: `map(2)` must be followed by two keys and two values.
//! Nothing enforces that count, except each command's tests. The replies to a connection's pipeline accumulate here, so
//! that they can be sent in one write. A *deferred* reply, whose outcome the shard delivers later, reserves its
//! position with `Replies::defer`.
//!
//! Source: the RESP3 specification (antirez, 2018) and Redis 7's `networking.c` (`addReply…`).

use std::ops::Range;

use smallvec::SmallVec;

use crate::protocol::command::operation::{Answer, score};
use crate::protocol::wire::outcome::{Outcome, Token};

/// Enough bytes for a bulk string's length line and its final CRLF.
const BULK_FRAMING_BYTES: usize = 24;

/// The version of the protocol that a connection has agreed on with `HELLO`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// The version that every connection starts with.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// Encoded replies for one client, in order, that are not sent yet.
#[derive(Debug, Default)]
pub struct Replies {
    bytes: Vec<u8>,
    protocol: Protocol,
    deferred: Vec<DeferredReply>,
    acknowledgements: Acknowledgements,
}

/// The replies that tell a client that its write has succeeded, as runs: each has its bytes, and its number of replies.
pub(super) type Acknowledgements = SmallVec<[(Range<usize>, usize); 1]>;

/// Encodes a deferred reply from its outcome.
type EncodeDeferred = Box<dyn FnOnce(Outcome, &mut Replies) + Send>;

/// A placeholder for a reply whose outcome has not arrived.
pub(super) struct DeferredReply {
    /// The byte offset at which the reply will be inserted.
    pub(super) offset: usize,
    /// The request that it answers.
    pub(super) token: Token,
    protocol: Protocol,
    encode: EncodeDeferred,
    /// Whether `CLIENT REPLY` has suppressed this reply.
    is_suppressed: bool,
}

impl DeferredReply {
    /// Encodes the reply at the end of `buffer`, unless it is suppressed. Returns the added bytes.
    pub(super) fn encode(self, outcome: Outcome, buffer: &mut Vec<u8>) -> &[u8] {
        let (start, bytes) = (buffer.len(), std::mem::take(buffer));
        let mut replies = Replies { bytes, protocol: self.protocol, ..Replies::default() };
        // Run the callback even for a suppressed reply, because it may have side effects.
        (self.encode)(outcome, &mut replies);
        *buffer = replies.bytes;
        if self.is_suppressed {
            buffer.truncate(start);
        }
        buffer.get(start..).unwrap_or_default()
    }
}

impl std::fmt::Debug for DeferredReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Later({:?} before byte {})", self.token, self.offset)
    }
}

impl Replies {
    /// Creates an empty reply buffer that reuses the allocation of `buffer`.
    pub fn new(mut buffer: Vec<u8>, protocol: Protocol) -> Self {
        buffer.clear();
        Self { bytes: buffer, protocol, ..Self::default() }
    }

    /// Reserves the position of a deferred reply to the request with this token. `encode` writes the reply once the
    /// shard answers. Only this reply and the ones after it wait.
    pub(super) fn defer(
        &mut self,
        token: Token,
        encode: impl FnOnce(Outcome, &mut Self) + Send + 'static,
    ) {
        let (offset, protocol) = (self.bytes.len(), self.protocol);
        let encode = Box::new(encode);
        self.deferred.push(DeferredReply { offset, token, protocol, encode, is_suppressed: false });
    }

    /// Drains the deferred replies, in order.
    pub(super) fn take_deferred(&mut self) -> impl Iterator<Item = DeferredReply> + '_ {
        self.deferred.drain(..)
    }

    /// Notes that the bytes from `start` on are the reply to a write, unless that is deferred, suppressed or an error.
    #[inline]
    pub(super) fn mark_acknowledgement(&mut self, start: usize) {
        if self.bytes.get(start).is_none_or(|first| *first == b'-') {
            return;
        }
        let follows_deferred = self.deferred.last().is_some_and(|it| it.offset == start);
        match self.acknowledgements.last_mut() {
            Some((run, count)) if run.end == start && !follows_deferred => {
                (run.end, *count) = (self.bytes.len(), *count + 1);
            }
            _ => self.acknowledgements.push((start..self.bytes.len(), 1)),
        }
    }

    /// Takes the marks that were made since the last call.
    #[inline]
    pub(super) fn take_acknowledgements(&mut self) -> Acknowledgements {
        std::mem::take(&mut self.acknowledgements)
    }

    /// Replaces a range of the written bytes.
    pub(super) fn replace(&mut self, range: Range<usize>, replacement: &[u8]) {
        self.bytes.splice(range, replacement.iter().copied());
    }

    /// Returns the protocol version in which replies are encoded.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Sets the protocol version for subsequent replies.
    pub(crate) fn speak(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// Returns the bytes written so far.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the number of bytes written.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether nothing has been written.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Discards everything after the first `length` bytes.
    pub fn truncate(&mut self, length: usize) {
        self.bytes.truncate(length);
    }

    /// Returns the number of deferred replies.
    pub(super) fn deferred_count(&self) -> usize {
        self.deferred.len()
    }

    /// Returns the token of the deferred reply at `index`.
    #[inline]
    pub(super) fn deferred_token(&self, index: usize) -> Option<Token> {
        self.deferred.get(index).map(|deferred| deferred.token)
    }

    /// Returns the position of the next reply as (byte offset, number of deferred replies), for [`Replies::suppress`].
    pub(super) fn position(&self) -> (usize, usize) {
        (self.bytes.len(), self.deferred.len())
    }

    /// Suppresses all replies written since the given position. A suppressed deferred reply is still awaited, so that
    /// the client's next request stays ordered after it.
    pub(super) fn suppress(&mut self, (length, deferred_count): (usize, usize)) {
        self.bytes.truncate(length);
        for deferred in self.deferred.iter_mut().skip(deferred_count) {
            (deferred.offset, deferred.is_suppressed) = (length, true);
        }
    }

    /// Removes the first `length` bytes.
    pub(super) fn remove_front(&mut self, length: usize) {
        self.bytes.drain(..length.min(self.bytes.len()));
    }

    /// Takes a buffer from `lend`, unless one is already allocated.
    pub(super) fn borrow_buffer(&mut self, lend: impl FnOnce() -> Vec<u8>) {
        if self.bytes.capacity() == 0 {
            self.bytes = lend();
            self.bytes.clear();
        }
    }

    /// Swaps the written bytes with `buffer`.
    pub(super) fn swap_buffer(&mut self, buffer: &mut Vec<u8>) {
        std::mem::swap(&mut self.bytes, buffer);
    }

    /// Takes the buffer, leaving an unallocated one.
    pub(super) fn take_buffer(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    /// Adds replies that were written elsewhere.
    pub fn append(&mut self, others: &Replies) {
        self.bytes.extend_from_slice(&others.bytes);
    }

    /// Discards the written bytes, but keeps the allocation.
    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Returns the buffer with the written bytes.
    #[cfg(test)]
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }

    /// Writes `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }

    /// Writes a simple string.
    pub(crate) fn simple(&mut self, text: &str) {
        self.bytes.push(b'+');
        self.line(text.as_bytes());
    }

    /// Writes an error. The text begins with its code (`ERR …`) and may contain a client's bytes. CR and LF become
    /// spaces, as in Redis.
    pub fn error(&mut self, text: impl AsRef<[u8]>) {
        self.bytes.push(b'-');
        self.line(text.as_ref());
    }

    /// Writes an integer.
    #[inline]
    pub(crate) fn integer(&mut self, number: i64) {
        self.header(b':', number);
    }

    /// Writes a count as an integer, saturating at `i64::MAX`.
    #[inline]
    pub fn count(&mut self, count: usize) {
        self.integer(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Writes a bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        // Reserve space for the framing too, so that the buffer grows at most once.
        self.bytes.reserve(bytes.len() + BULK_FRAMING_BYTES);
        self.length_header(b'$', bytes.len());
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string, or null for `None`.
    #[inline]
    pub(crate) fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// Writes null; in RESP2, a null bulk string.
    #[inline]
    pub(crate) fn null(&mut self) {
        self.bytes.extend_from_slice(match self.protocol {
            Protocol::Resp2 => b"$-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// Writes null; in RESP2, a null array.
    pub(crate) fn null_array(&mut self) {
        self.bytes.extend_from_slice(match self.protocol {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// Writes the header of an array of `length` elements.
    #[inline]
    pub(crate) fn array(&mut self, length: usize) {
        self.length_header(b'*', length);
    }

    /// Writes the header of a map of `pairs` entries; in RESP2, of a flat array of keys and values.
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.array(pairs * 2),
            Protocol::Resp3 => self.length_header(b'%', pairs),
        }
    }

    /// Writes the header of an array of `length` pairs, which is flattened in RESP2.
    pub fn pairs(&mut self, length: usize) {
        match self.protocol {
            Protocol::Resp2 => self.array(length * 2),
            Protocol::Resp3 => self.array(length),
        }
    }

    /// Writes the header of one pair in an array begun with `pairs`.
    pub fn pair(&mut self) {
        if self.protocol == Protocol::Resp3 {
            self.array(2);
        }
    }

    /// Writes the header of a set of `length` elements; in RESP2, of an array.
    pub fn set(&mut self, length: usize) {
        match self.protocol {
            Protocol::Resp2 => self.array(length),
            Protocol::Resp3 => self.length_header(b'~', length),
        }
    }

    /// Writes the header of an out-of-band push of `length` elements; in RESP2, of an array.
    pub fn push(&mut self, length: usize) {
        match self.protocol {
            Protocol::Resp2 => self.array(length),
            Protocol::Resp3 => self.length_header(b'>', length),
        }
    }

    /// Writes a double as the shortest text that parses back to the same value; in RESP2, as a bulk string.
    ///
    /// Exponents appear in the same cases and form as in Redis 7.0 (C's `%.17g`). The digits are those of Redis 7.2 and
    /// later (0.1, not 0.10000000000000001). Negative zero keeps its sign here, whereas Redis reports a score of zero
    /// without a sign, except in large sorted sets.
    pub(crate) fn double(&mut self, number: f64) {
        let text = score(number);
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.bytes.push(b',');
                self.line(text.as_bytes());
            }
        }
    }

    /// Writes a boolean; in RESP2, 1 or 0.
    pub(crate) fn boolean(&mut self, value: bool) {
        match (self.protocol, value) {
            (Protocol::Resp2, _) => self.integer(i64::from(value)),
            (Protocol::Resp3, true) => self.bytes.extend_from_slice(b"#t\r\n"),
            (Protocol::Resp3, false) => self.bytes.extend_from_slice(b"#f\r\n"),
        }
    }

    /// Writes a verbatim string, for display to people; in RESP2, a bulk string.
    pub(crate) fn verbatim(&mut self, text: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.length_header(b'=', text.len() + 4);
                self.bytes.extend_from_slice(b"txt:");
                self.bytes.extend_from_slice(text.as_bytes());
                self.bytes.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Writes an integer as a bulk string, for the few commands that return numbers as strings.
    pub(crate) fn bulk_integer(&mut self, number: u64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(number));
    }

    /// Writes lines as an array of simple strings, the format of every `HELP` reply.
    pub(crate) fn help(&mut self, lines: &[&str]) {
        self.array(lines.len());
        for line in lines {
            self.simple(line);
        }
    }

    /// Writes `text` and a CRLF, replacing any CR or LF in the text with a space.
    fn line(&mut self, text: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(text);
        for byte in &mut self.bytes[start..] {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        self.bytes.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn length_header(&mut self, type_byte: u8, length: usize) {
        self.header(type_byte, i64::try_from(length).unwrap_or(i64::MAX));
    }

    /// Writes a line with a type byte and a number, such as `*3` or `:-1`.
    #[inline]
    fn header(&mut self, type_byte: u8, number: i64) {
        let mut digits = itoa::Buffer::new();
        self.bytes.push(type_byte);
        self.bytes.extend_from_slice(digits.format(number).as_bytes());
        self.bytes.extend_from_slice(b"\r\n");
    }
}

impl Outcome {
    /// Writes the answer, or the failure as an error.
    #[inline]
    pub(super) fn write(&self, replies: &mut Replies) {
        match &self.answer {
            Ok(answer) => answer.write(replies),
            Err(failure) => replies.error(failure.to_string()),
        }
    }
}

impl Answer {
    /// Writes the answer as a reply.
    pub(super) fn write(&self, replies: &mut Replies) {
        match self {
            Self::Ok => replies.ok(),
            Self::Nil => replies.null(),
            Self::NilArray => replies.null_array(),
            Self::Integer(number) => replies.integer(*number),
            Self::Double(number) => replies.double(*number),
            Self::Status(status) => replies.simple(status),
            Self::Bulk(bytes) => replies.bulk(bytes),
            Self::Array(items) => {
                replies.array(items.len());
                items.iter().for_each(|item| item.write(replies));
            }
            Self::Set(items) => {
                replies.set(items.len());
                items.iter().for_each(|item| item.write(replies));
            }
            Self::Map(items) => {
                replies.map(items.len() / 2);
                items.iter().for_each(|item| item.write(replies));
            }
            Self::Pairs(items) => {
                replies.pairs(items.len() / 2);
                for pair in items.chunks_exact(2) {
                    replies.pair();
                    pair.iter().for_each(|item| item.write(replies));
                }
            }
            Self::Refused(refused) => replies.error(refused.to_string()),
            // Any other error, with the text for the client.
            Self::Misread(text) => replies.error(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the output of `write` in RESP2 and in RESP3.
    fn encode_in_both_versions(write: impl Fn(&mut Replies)) -> [String; 2] {
        [Protocol::Resp2, Protocol::Resp3].map(|protocol| {
            let mut replies = Replies::new(b"left over".to_vec(), protocol);
            write(&mut replies);
            String::from_utf8(replies.into_buffer()).unwrap()
        })
    }

    #[test]
    fn common_types_are_encoded_alike_in_both_versions() {
        let assert_same = |write: fn(&mut Replies), expected: &str| {
            assert_eq!(encode_in_both_versions(write), [expected, expected]);
        };
        assert_same(Replies::ok, "+OK\r\n");
        assert_same(|it| it.simple("PONG"), "+PONG\r\n");
        assert_same(|it| it.error("ERR two\r\nlines"), "-ERR two  lines\r\n");
        assert_same(|it| it.integer(i64::MIN), ":-9223372036854775808\r\n");
        assert_same(|it| it.count(usize::MAX), ":9223372036854775807\r\n");
        assert_same(|it| it.bulk(""), "$0\r\n\r\n");
        assert_same(|it| it.bulk("a\r\nb"), "$4\r\na\r\nb\r\n");
        assert_same(|it| it.bulk_integer(u64::MAX), "$20\r\n18446744073709551615\r\n");
        assert_same(|it| it.array(3), "*3\r\n");
    }

    #[test]
    fn resp3_types_fall_back_to_resp2_as_in_redis() {
        let assert_encodings = |write: fn(&mut Replies), expected: [&str; 2]| {
            assert_eq!(encode_in_both_versions(write), expected)
        };
        assert_encodings(Replies::null, ["$-1\r\n", "_\r\n"]);
        assert_encodings(Replies::null_array, ["*-1\r\n", "_\r\n"]);
        assert_encodings(|it| it.bulk_or_null(None), ["$-1\r\n", "_\r\n"]);
        assert_encodings(|it| it.map(2), ["*4\r\n", "%2\r\n"]);
        assert_encodings(|it| it.set(2), ["*2\r\n", "~2\r\n"]);
        assert_encodings(|it| it.push(2), ["*2\r\n", ">2\r\n"]);
        assert_encodings(|it| it.boolean(true), [":1\r\n", "#t\r\n"]);
        assert_encodings(|it| it.boolean(false), [":0\r\n", "#f\r\n"]);
        assert_encodings(|it| it.verbatim("a b"), ["$3\r\na b\r\n", "=7\r\ntxt:a b\r\n"]);
        assert_encodings(|it| it.double(1.5), ["$3\r\n1.5\r\n", ",1.5\r\n"]);
        assert_encodings(|it| it.double(-3.0), ["$2\r\n-3\r\n", ",-3\r\n"]);
        assert_encodings(|it| it.double(0.1), ["$3\r\n0.1\r\n", ",0.1\r\n"]);
        assert_encodings(|it| it.double(-0.0), ["$2\r\n-0\r\n", ",-0\r\n"]);
        assert_encodings(
            |it| it.double(1e16),
            ["$17\r\n10000000000000000\r\n", ",10000000000000000\r\n"],
        );
        assert_encodings(|it| it.double(-1e17), ["$6\r\n-1e+17\r\n", ",-1e+17\r\n"]);
        assert_encodings(|it| it.double(1e300), ["$6\r\n1e+300\r\n", ",1e+300\r\n"]);
        assert_encodings(|it| it.double(0.0001), ["$6\r\n0.0001\r\n", ",0.0001\r\n"]);
        assert_encodings(|it| it.double(1.2345e-5), ["$10\r\n1.2345e-05\r\n", ",1.2345e-05\r\n"]);
        assert_encodings(|it| it.double(1e-300), ["$6\r\n1e-300\r\n", ",1e-300\r\n"]);
        assert_encodings(|it| it.double(f64::INFINITY), ["$3\r\ninf\r\n", ",inf\r\n"]);
        assert_encodings(|it| it.double(f64::NEG_INFINITY), ["$4\r\n-inf\r\n", ",-inf\r\n"]);
        assert_encodings(|it| it.double(f64::NAN), ["$3\r\nnan\r\n", ",nan\r\n"]);
    }
}
