//! An incremental decoder for the requests of Redis clients.
//!
//! A request is an array of bulk strings (`*2\r\n$3\r\nGET\r\n$1\r\nk\r\n`) or an *inline* command: one line of
//! arguments, as typed at a terminal. Nothing else is valid, so the decoder needs no recursion. A nested array is a
//! protocol error at its first byte.
//!
//! [`Requests`] owns the input buffer of one connection. The connection reads into `Requests::space`, reports the
//! byte count with `Requests::filled`, and calls [`Requests::next`] until it returns `None`. [`Arguments`] are ranges
//! into the buffer. The vector of ranges is reused, so a request costs no allocation. A partial request stays buffered,
//! and decoding resumes at the incomplete argument.
//!
//! Invariants:
//!
//! - Memory grows with the bytes received, never with a length that a client declares.
//! - How the bytes are split into reads does not matter: the requests, the error and its position are the same. (Redis
//!   is laxer: it accepts a 100 kB line if one read happens to include its end.)
//! - After an error the stream cannot be decoded further, so the connection replies and closes.
//!
//! Limits and error texts are those of Redis 7 (`networking.c`: `processInlineBuffer`, `processMultibulkBuffer`;
//! quoting from `sds.c`: `sdssplitargs`), with four differences:
//!
//! - A request has at most 1,048,576 arguments, as in Redis before 7.
//! - A bulk string is at most 64 MiB, not 512.
//! - A whole request is at most 128 MiB. Redis lets a client's buffer grow to 1 GiB and then disconnects without an
//!   error.
//! - The CRLF after a bulk string is checked, whereas Redis skips those two bytes. A client that miscounts gets an
//!   error instead of storing garbage.

use memchr::memchr;

use super::buffers::{BUFFER_BYTES, Buffers};
pub use crate::protocol::command::parse::Arguments;
pub(super) use crate::protocol::command::parse::OwnedArguments;
use crate::protocol::command::parse::Span;
pub(crate) use crate::protocol::command::parse::integer;
use crate::protocol::model::cell::VALUE_BYTES_MAX;
use crate::protocol::store::prefetch::PrefetchHint;

mod inline;

/// Longest inline request, and longest line that states a length: 64 KiB, as in Redis.
pub(crate) const LINE_BYTES_MAX: usize = 64 * 1024;

/// Most arguments in one request, as in Redis before 7.
pub(crate) const ARGUMENTS_MAX: i64 = 1_048_576;

/// Most arguments in one request of a *stranger*, a client that has not authenticated, as in Redis.
pub(crate) const ARGUMENTS_STRANGER_MAX: i64 = 10;

/// Longest argument, equal to the longest value. It is below Redis' 512 MiB because a value is sent to every peer.
pub(crate) const BULK_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// Longest argument of a client that has not authenticated: 16 KiB, as in Redis.
pub(crate) const BULK_BYTES_STRANGER_MAX: usize = 16 * 1024;

/// Longest request, including its framing: twice the longest argument.
pub(crate) const REQUEST_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Buffer space beyond the longest request, so that an overlong line still fits and can be detected.
const REQUEST_BYTES_SLACK: usize = 2 * LINE_BYTES_MAX;

/// Below this much free room the buffer is compacted or grown before the next read.
const SPACE_BYTES_MIN: usize = 4 * 1024;

/// A partial request up to this size moves to an exactly sized buffer while the connection waits for the rest, so that
/// 10,000 slow clients do not hold 32 KiB each.
const PARTIAL_BYTES_MAX: usize = BUFFER_BYTES / 4;

/// The capacity that an idle connection may keep in `Requests::spans` and `Requests::inline_arguments`: 512 bytes each.
const SPANS_KEPT_MAX: usize = 64;
const INLINE_KEPT_BYTES_MAX: usize = 512;

/// Look-ahead for prefetching stops at a request with more arguments, which is not worth parsing twice.
const LOOKAHEAD_ARGUMENTS_MAX: u32 = 32;

/// The most digits of a count or length that the fast path parses. Any such number fits a `u32`.
const SHORT_NUMBER_DIGITS_MAX: usize = 9;

/// Why a client's bytes are not a valid request. The texts match Redis'.
///
/// All variants but the last are the client's fault, and all end the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An inline request has no line end within `LINE_BYTES_MAX`.
    #[error("Protocol error: too big inline request")]
    InlineTooBig,
    /// An inline request has a quote that never closes, or that closes in the middle of an argument.
    #[error("Protocol error: unbalanced quotes in request")]
    QuotesUnbalanced,
    /// The line that states the number of arguments does not end within `LINE_BYTES_MAX`.
    #[error("Protocol error: too big mbulk count string")]
    CountTooBig,
    /// The argument count is not a number or exceeds `ARGUMENTS_MAX`.
    #[error("Protocol error: invalid multibulk length")]
    CountInvalid,
    /// More than `ARGUMENTS_STRANGER_MAX` arguments before authentication.
    #[error("Protocol error: unauthenticated multibulk length")]
    CountUnauthenticated,
    /// The line that states the length of an argument does not end within `LINE_BYTES_MAX`.
    #[error("Protocol error: too big bulk count string")]
    LengthTooBig,
    /// An argument is not a bulk string. Holds the byte that was found instead of `$`.
    #[error("Protocol error: expected '$', got '{}'", DisplayByte(*.0))]
    ExpectedBulk(u8),
    /// The length of an argument is not a number, is negative, or exceeds the configured limit.
    #[error("Protocol error: invalid bulk length")]
    LengthInvalid,
    /// An argument above `BULK_BYTES_STRANGER_MAX` before authentication.
    #[error("Protocol error: unauthenticated bulk length")]
    LengthUnauthenticated,
    /// The two bytes after an argument are not CRLF. Redis does not check this.
    #[error("Protocol error: expected CRLF after a bulk string")]
    LineEndMissing,
    /// The arguments together are longer than a request may be.
    #[error("Protocol error: request is too big")]
    RequestTooBig,
    /// The input buffers of all clients together have reached their memory limit. This is not this client's fault.
    #[error("too many long requests at a time, try again later")]
    Crowded,
}

/// Displays a client's byte in a one-line error: a printable byte as it is, CR or LF as a space (as Redis does), and
/// anything else escaped.
struct DisplayByte(u8);

impl std::fmt::Display for DisplayByte {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            b'\r' | b'\n' => f.write_str(" "),
            byte @ b' '..=b'~' => write!(f, "{}", char::from(byte)),
            byte => write!(f, "{}", byte.escape_ascii()),
        }
    }
}

/// Whether a client has authenticated, which determines its request size limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// A password is required and has not been given.
    Stranger,
    /// No password is required, or it was given.
    Authenticated,
}

/// The input buffer of one connection, and the state of its decoder.
#[derive(Debug)]
pub struct Requests {
    buffer: Vec<u8>,
    /// `buffer[start..end]` has arrived and is not consumed; `start` is where a request begins.
    start: usize,
    end: usize,
    /// Where decoding resumes: the first byte of a request or of an argument's length line.
    offset: usize,
    /// How many arguments of the request are still to come; 0 between requests.
    arguments_remaining: usize,
    /// Whether the request that was returned last is still at the front of the buffer.
    has_returned_request: bool,
    /// Whether the spans point into `inline_arguments` rather than into `buffer`.
    is_inline: bool,
    /// The byte ranges of the request's arguments, as far as they are decoded.
    spans: Vec<Span>,
    /// The unquoted arguments of an inline request.
    inline_arguments: Vec<u8>,
    bulk_bytes_max: usize,
    request_bytes_max: usize,
    /// How far the buffer has grown beyond the standard size. These bytes count against the pool's limit on growth.
    grown_bytes: usize,
}

impl Requests {
    /// Creates a decoder, which allocates nothing until the first read. An argument may have `bulk_bytes_max` bytes,
    /// but never more than [`BULK_BYTES_MAX`].
    pub fn new(bulk_bytes_max: usize) -> Self {
        Self {
            buffer: Vec::new(),
            start: 0,
            end: 0,
            offset: 0,
            arguments_remaining: 0,
            has_returned_request: false,
            is_inline: false,
            spans: Vec::new(),
            inline_arguments: Vec::new(),
            bulk_bytes_max: bulk_bytes_max.min(BULK_BYTES_MAX),
            request_bytes_max: REQUEST_BYTES_MAX,
            grown_bytes: 0,
        }
    }

    /// Returns at least one byte of space for the next read, taking a buffer from `pool` if necessary.
    ///
    /// The buffer doubles when it is nearly full of received bytes. It never grows to a declared length.
    ///
    /// # Errors
    /// [`ProtocolError::Crowded`] when the pool refuses growth because other connections hold too much. Send the error
    /// and close the connection.
    pub(crate) fn space(&mut self, pool: &Buffers) -> Result<&mut [u8], ProtocolError> {
        self.drop_consumed();
        if self.buffer.len() < BUFFER_BYTES {
            // There is no buffer, or only a small one with a partial request. Move to a buffer of the standard size.
            let mut buffer = pool.take();
            buffer.resize(BUFFER_BYTES, 0);
            let unconsumed = self.buffer.get(self.start..self.end).unwrap_or_default();
            buffer[..unconsumed.len()].copy_from_slice(unconsumed);
            self.buffer = buffer;
            self.rebase();
        } else if self.buffer.len() - self.end < SPACE_BYTES_MIN {
            self.buffer.copy_within(self.start..self.end, 0);
            self.rebase();
            if self.buffer.len() - self.end < SPACE_BYTES_MIN {
                self.grow(pool)?;
            }
        }
        Ok(&mut self.buffer[self.end..])
    }

    /// Doubles the buffer, up to the size that the longest request needs.
    #[cold]
    fn grow(&mut self, pool: &Buffers) -> Result<(), ProtocolError> {
        let buffer_bytes_max = self.request_bytes_max + REQUEST_BYTES_SLACK;
        let growth = self.buffer.len().min(buffer_bytes_max - self.buffer.len());
        if !pool.may_grow(growth) {
            return Err(ProtocolError::Crowded);
        }
        self.grown_bytes += growth;
        self.buffer.reserve_exact(growth);
        self.buffer.resize(self.buffer.len() + growth, 0);
        Ok(())
    }

    /// Returns the buffer and its reserved growth to the pool. The decoder must not be used afterwards.
    pub fn release(&mut self, pool: &Buffers) {
        pool.shrunk(std::mem::take(&mut self.grown_bytes));
        pool.give_back(std::mem::take(&mut self.buffer));
        (self.start, self.offset, self.end) = (0, 0, 0);
    }

    /// Reports that a read put `count` bytes into [`Requests::space`].
    ///
    /// # Panics
    /// When `count` is more than the space was.
    pub(crate) fn filled(&mut self, count: usize) {
        assert!(count <= self.buffer.len() - self.end, "more bytes read than there was room for");
        self.end += count;
    }

    /// Discards the previous request and returns the next one, if it has arrived completely.
    ///
    /// # Errors
    /// [`ProtocolError`] when the bytes cannot form a valid request. Send the error and close the connection.
    #[inline]
    pub fn next(&mut self, trust: Trust) -> Result<Option<Arguments<'_>>, ProtocolError> {
        self.drop_consumed();
        self.has_returned_request = self.decode_request(trust)?;
        if !self.has_returned_request {
            return Ok(None);
        }
        let source = if self.is_inline {
            &self.inline_arguments[..]
        } else {
            &self.buffer[self.start..self.offset]
        };
        Ok(Some(Arguments { source, spans: &self.spans }))
    }

    /// Previews the complete requests that [`Requests::next`] has not returned yet, for prefetching their keys. Stops
    /// at an inline request, or at one with more than `LOOKAHEAD_ARGUMENTS_MAX` arguments.
    #[inline]
    pub(super) fn peek_upcoming(&self) -> impl Iterator<Item = PrefetchHint<'_>> {
        let input = &self.buffer[..self.end];
        let mut offset = if self.has_returned_request { self.offset } else { self.start };
        std::iter::from_fn(move || {
            let (count, mut next) = parse_short_number_line(input, offset + 1)
                .filter(|(count, _)| input[offset] == b'*' && *count <= LOOKAHEAD_ARGUMENTS_MAX)?;
            let mut hint = PrefetchHint::default();
            for index in 0..count {
                let (length, body_offset) = parse_short_number_line(input, next + 1)?;
                hint.last_argument = input.get(body_offset..body_offset + length as usize)?;
                // The first argument after the name is usually a key. The next or the last one may be a field or member
                // of it.
                match index {
                    1 => hint.key = hint.last_argument,
                    2 => hint.after_key = hint.last_argument,
                    _ => {}
                }
                // Skip the argument and its CRLF.
                next = body_offset + length as usize + 2;
            }
            offset = next;
            Some(hint)
        })
    }

    /// Makes [`Requests::next`] return the last request again.
    pub(crate) fn put_back(&mut self) {
        if std::mem::take(&mut self.has_returned_request) {
            self.offset = self.start;
            self.arguments_remaining = 0;
            self.spans.clear();
        }
    }

    /// Gives the buffer back to the pool while the connection waits for more input.
    ///
    /// A short partial request moves to a buffer of its own size, and a longer one keeps the buffer that it is in. An
    /// idle connection without a partial request has no buffer at all.
    pub fn rest(&mut self, pool: &Buffers) {
        self.drop_consumed();
        let outstanding = self.end - self.start;
        if self.buffer.len() < BUFFER_BYTES || outstanding > PARTIAL_BYTES_MAX {
            return;
        }
        let partial = self.buffer[self.start..self.end].to_vec();
        pool.shrunk(std::mem::take(&mut self.grown_bytes));
        pool.give_back(std::mem::replace(&mut self.buffer, partial));
        self.rebase();
        if outstanding == 0 && self.spans.capacity() > SPANS_KEPT_MAX {
            self.spans = Vec::new();
        }
        if outstanding == 0 && self.inline_arguments.capacity() > INLINE_KEPT_BYTES_MAX {
            self.inline_arguments = Vec::new();
        }
    }

    /// Returns the number of received bytes that have not been returned as a request yet.
    pub(crate) fn outstanding(&self) -> usize {
        self.end - if self.has_returned_request { self.offset } else { self.start }
    }

    /// Returns the memory that the decoder holds, including its vectors.
    #[cfg(test)]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
            + self.spans.capacity() * size_of::<Span>()
            + self.inline_arguments.capacity()
    }

    /// Adjusts the offsets after the unconsumed bytes have moved to the start of the buffer.
    fn rebase(&mut self) {
        self.offset -= self.start;
        self.end -= self.start;
        self.start = 0;
    }

    /// Discards the request that `next` returned last.
    #[inline]
    fn drop_consumed(&mut self) {
        if self.has_returned_request {
            self.has_returned_request = false;
            self.start = self.offset;
            self.spans.clear();
        }
    }

    /// Decodes until a request is complete (`true`) or the input runs out (`false`).
    #[inline]
    fn decode_request(&mut self, trust: Trust) -> Result<bool, ProtocolError> {
        while self.arguments_remaining == 0 {
            let input = &self.buffer[..self.end];
            match input.get(self.offset) {
                None => return Ok(false),
                Some(b'*') => {
                    let Some((count, next)) = parse_count_line(input, self.offset)? else {
                        return Ok(false);
                    };
                    if count > ARGUMENTS_STRANGER_MAX && trust == Trust::Stranger {
                        return Err(ProtocolError::CountUnauthenticated);
                    }
                    self.offset = next;
                    self.is_inline = false;
                    // Like Redis, ignore an array that is empty or has a negative count.
                    match usize::try_from(count) {
                        Ok(count) if count > 0 => self.arguments_remaining = count,
                        _ => self.start = next,
                    }
                }
                Some(_) => match self.read_inline_request()? {
                    Some(true) => return Ok(true),
                    // Skip a blank line.
                    Some(false) => self.start = self.offset,
                    None => return Ok(false),
                },
            }
        }
        self.read_bulk_strings(trust)
    }

    /// Reads the arguments that are still missing, as far as they have arrived.
    #[inline]
    fn read_bulk_strings(&mut self, trust: Trust) -> Result<bool, ProtocolError> {
        let input = &self.buffer[..self.end];
        while self.arguments_remaining > 0 {
            let Some((length, body_offset)) = parse_length_line(input, self.offset)? else {
                return Ok(false);
            };
            if length > self.bulk_bytes_max {
                return Err(ProtocolError::LengthInvalid);
            }
            if length > BULK_BYTES_STRANGER_MAX && trust == Trust::Stranger {
                return Err(ProtocolError::LengthUnauthenticated);
            }
            let end = body_offset + length;
            if end - self.start > self.request_bytes_max {
                return Err(ProtocolError::RequestTooBig);
            }
            match input.get(end..end + 2) {
                Some(b"\r\n") => {}
                Some(_) => return Err(ProtocolError::LineEndMissing),
                None => return Ok(false),
            }
            // Both offsets fit a `u32`: a request is at most `REQUEST_BYTES_MAX`, far below 4 GiB.
            let (start, end) = ((body_offset - self.start) as u32, (end - self.start) as u32);
            self.spans.push(Span { start, end });
            self.offset = body_offset + length + 2;
            self.arguments_remaining -= 1;
        }
        Ok(true)
    }

    /// Decodes one inline request. Returns whether the line had any arguments, or `None` if it is incomplete.
    fn read_inline_request(&mut self) -> Result<Option<bool>, ProtocolError> {
        let input = &self.buffer[self.offset..self.end];
        let window = &input[..input.len().min(LINE_BYTES_MAX + 1)];
        let Some(length) = memchr(b'\n', window) else {
            let too_big = window.len() > LINE_BYTES_MAX;
            return if too_big { Err(ProtocolError::InlineTooBig) } else { Ok(None) };
        };
        let line = &window[..length];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        self.inline_arguments.clear();
        let mut rest = line;
        while let Some(after) = inline::next_argument(rest, &mut self.inline_arguments)? {
            // Both offsets fit a `u32`: unquoting never lengthens the text, and a line has at most `LINE_BYTES_MAX`
            // bytes.
            let start = self.spans.last().map_or(0, |span| span.end);
            self.spans.push(Span { start, end: self.inline_arguments.len() as u32 });
            rest = after;
        }
        self.offset += length + 1;
        self.is_inline = true;
        Ok(Some(!self.spans.is_empty()))
    }
}

/// Parses the `*count` line at `offset`. Returns the count and the offset of the next line, or `None` if the line is
/// incomplete.
#[inline]
fn parse_count_line(input: &[u8], offset: usize) -> Result<Option<(i64, usize)>, ProtocolError> {
    if let Some((count, next)) = parse_short_number_line(input, offset + 1)
        && i64::from(count) <= ARGUMENTS_MAX
    {
        return Ok(Some((i64::from(count), next)));
    }
    let line = full_line(input, offset, ProtocolError::CountTooBig)?;
    let Some((digits, next)) = line else { return Ok(None) };
    match integer(digits) {
        Some(count) if count <= ARGUMENTS_MAX => Ok(Some((count, next))),
        _ => Err(ProtocolError::CountInvalid),
    }
}

/// Parses the `$length` line at `offset`. Returns the length and the offset of the argument, or `None` if the line is
/// incomplete.
#[inline]
fn parse_length_line(input: &[u8], offset: usize) -> Result<Option<(usize, usize)>, ProtocolError> {
    if input.get(offset) == Some(&b'$')
        && let Some((length, next)) = parse_short_number_line(input, offset + 1)
    {
        return Ok(Some((length as usize, next)));
    }
    parse_length_line_slow(input, offset)
}

/// The slow path of `parse_length_line`, for lines that are incomplete, very long or invalid.
#[cold]
fn parse_length_line_slow(
    input: &[u8],
    offset: usize,
) -> Result<Option<(usize, usize)>, ProtocolError> {
    let line = full_line(input, offset, ProtocolError::LengthTooBig)?;
    let Some((digits, next)) = line else { return Ok(None) };
    match input.get(offset) {
        Some(b'$') => {}
        Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
        None => return Ok(None),
    }
    let length = integer(digits).and_then(|length| usize::try_from(length).ok());
    length.map(|length| Some((length, next))).ok_or(ProtocolError::LengthInvalid)
}

/// Parses a number of 1 to 9 digits, which cannot overflow, and its CRLF. Returns the number and the offset of the next
/// line, or `None` for anything unusual, which the slow path handles.
#[inline(always)]
fn parse_short_number_line(input: &[u8], offset: usize) -> Option<(u32, usize)> {
    let rest = input.get(offset..)?;
    match *rest {
        [ones @ b'0'..=b'9', b'\r', b'\n', ..] => Some((u32::from(ones - b'0'), offset + 3)),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((u32::from(10 * (tens - b'0') + (ones - b'0')), offset + 4))
        }
        _ => parse_longer_number_line(rest, offset),
    }
}

/// The general case of `parse_short_number_line`. `rest` is the input from `offset` on.
fn parse_longer_number_line(rest: &[u8], offset: usize) -> Option<(u32, usize)> {
    let mut number = 0_u32;
    // Look at one byte more than the longest number, which must be the CR.
    for (index, &byte) in rest.iter().take(SHORT_NUMBER_DIGITS_MAX + 1).enumerate() {
        let digit = byte.wrapping_sub(b'0');
        if digit <= 9 && index < SHORT_NUMBER_DIGITS_MAX {
            number = number * 10 + u32::from(digit);
            continue;
        }
        let ends_line = byte == b'\r' && rest.get(index + 1) == Some(&b'\n');
        // There is at least one digit, and no leading zero.
        let is_canonical = index == 1 || (index > 1 && rest[0] != b'0');
        return (ends_line && is_canonical).then_some((number, offset + index + 2));
    }
    None
}

/// Returns the content of the line at `offset`, without its type byte and CRLF, and the offset of the next line.
/// Returns `None` if the line is incomplete, and the error `too_big` if it exceeds `LINE_BYTES_MAX`.
///
/// A `\r` without `\n` yields empty content, which every caller rejects as an invalid number.
fn full_line(
    input: &[u8],
    offset: usize,
    too_big: ProtocolError,
) -> Result<Option<(&[u8], usize)>, ProtocolError> {
    let rest = input.get(offset..).unwrap_or_default();
    let window = &rest[..rest.len().min(LINE_BYTES_MAX + 1)];
    let Some(length) = memchr(b'\r', window) else {
        return if window.len() > LINE_BYTES_MAX { Err(too_big) } else { Ok(None) };
    };
    let digits = match rest.get(length + 1) {
        None => return Ok(None),
        Some(b'\n') => window.get(1..length).unwrap_or_default(),
        Some(_) => &[],
    };
    Ok(Some((digits, offset + length + 2)))
}

#[cfg(test)]
pub(super) mod tests;
