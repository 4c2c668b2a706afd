//! A connection's output buffer, which keeps replies in request order while some of them wait.
//!
//! Replies are encoded as requests execute. Two things delay them: a write that must be durable before it is
//! acknowledged, and a *deferred* reply, whose outcome the shard delivers later. Each puts a [`ReplyBarrier`] among the
//! replies. Only the bytes before the first barrier are *released* for sending. Replies therefore keep their order
//! whichever is ready first, and later requests can execute in the meantime.

use std::collections::VecDeque;
use std::io::{self, Write};

use super::reply::{Acknowledgements, DeferredReply, Replies};
use super::retry::{PipelineRemainder, RetryGuard};
use crate::protocol::wire::outcome::{Outcome, Refusal, Token};
use crate::storage::Position;

/// With this many barriers, no more of the client's requests are executed.
const BARRIERS_MAX: usize = 1_024;

/// A buffer is compacted once this many bytes at its front have been released or sent.
const COMPACTION_BYTES: usize = 16 * 1024;

/// The largest buffer that is returned to the pool for reuse.
const BUFFER_BYTES_MAX: usize = 128 * 1024;

/// A point in the output past which nothing may be sent yet.
#[derive(Debug)]
struct ReplyBarrier {
    /// The barrier's byte offset in `unreleased`.
    offset: usize,
    state: BarrierState,
}

#[derive(Debug)]
enum BarrierState {
    /// Waits until the journal is durable up to this position. The acknowledgements' offsets count from the barrier.
    AwaitingSync(Position, Acknowledgements),
    /// Waits for the shard's outcome.
    AwaitingOutcome(DeferredReply),
    /// The outcome has arrived, and this is its encoded reply.
    Answered(Vec<u8>),
}

/// The unsent replies of one connection.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    /// The released bytes, of which the first `sent_bytes` have been sent.
    released: Vec<u8>,
    sent_bytes: usize,
    /// The encoded replies, except deferred ones. The first `copied_bytes` bytes have already been copied to
    /// `released`.
    unreleased: Replies,
    copied_bytes: usize,
    barriers: VecDeque<ReplyBarrier>,
    /// How many barriers `fill_deferred` has removed since the last `release`.
    answered_count: usize,
    retry_guard: RetryGuard,
}

impl Outgoing {
    /// Returns the buffer to write replies into, and takes one from the pool `buffers` if necessary. Call
    /// [`Outgoing::add_deferred_barriers`] afterwards.
    pub(super) fn replies(&mut self, buffers: &mut Vec<Vec<u8>>) -> &mut Replies {
        self.unreleased.borrow_buffer(|| buffers.pop().unwrap_or_default());
        &mut self.unreleased
    }

    /// Returns the position of the next reply.
    pub(super) fn cursor(&self) -> OutputCursor {
        OutputCursor { offset: self.unreleased.len(), barrier_index: self.barriers.len() }
    }

    /// Adds a barrier for each newly deferred reply, and passes its token to `on_deferred`.
    pub(super) fn add_deferred_barriers(&mut self, mut on_deferred: impl FnMut(Token)) {
        for deferred in self.unreleased.take_deferred() {
            on_deferred(deferred.token);
            self.barriers.push_back(ReplyBarrier {
                offset: deferred.offset,
                state: BarrierState::AwaitingOutcome(deferred),
            });
        }
    }

    /// Passes the released replies through the [`RetryGuard`], which keeps a client from resending a pipeline that has
    /// written. `has_effect` says whether a command wrote or published since the last call, and `input_remainder`
    /// describes the requests that are not executed yet.
    #[inline]
    pub(super) fn guard_retries(&mut self, has_effect: bool, input_remainder: PipelineRemainder) {
        // While a reply waits at a barrier, the pipeline has not ended, whatever the input holds.
        let remainder =
            if self.barriers.is_empty() { input_remainder } else { PipelineRemainder::Running };
        self.retry_guard.filter(&mut self.released, has_effect, remainder);
    }

    /// Delays the replies written since `cursor` until the journal is durable up to `position`, if there is one.
    #[inline]
    pub(super) fn add_sync_barrier(&mut self, cursor: OutputCursor, position: Option<Position>) {
        let mut acknowledgements = self.unreleased.take_acknowledgements();
        let Some(position) = position else { return };
        for (run, _) in &mut acknowledgements {
            *run = run.start - cursor.offset..run.end - cursor.offset;
        }
        let state = BarrierState::AwaitingSync(position, acknowledgements);
        let barrier = ReplyBarrier { offset: cursor.offset, state };
        self.barriers.insert(cursor.barrier_index.min(self.barriers.len()), barrier);
    }

    /// Ends the first barrier that waits for `position`, and replaces its acknowledgements with `UNKNOWN`.
    pub(super) fn give_up_sync(&mut self, position: Position) {
        let mut later = self.barriers.make_contiguous().iter_mut();
        let found = later.find_map(|barrier| match &mut barrier.state {
            BarrierState::AwaitingSync(awaited, runs) if *awaited == position => {
                let runs = std::mem::take(runs);
                barrier.state = BarrierState::Answered(Vec::new());
                Some((barrier.offset, runs))
            }
            _ => None,
        });
        let Some((offset, runs)) = found else { return };
        let (later, mut unknown) = (later.into_slice(), Replies::default());
        Outcome::failed(Refusal::Unknown).write(&mut unknown);
        for (run, count) in runs.into_iter().rev() {
            let (run, errors) =
                (offset + run.start..offset + run.end, unknown.as_bytes().repeat(count));
            for barrier in later.iter_mut().filter(|it| it.offset >= run.end) {
                barrier.offset = barrier.offset - run.len() + errors.len();
            }
            self.unreleased.replace(run, &errors);
        }
    }

    /// Fills in a deferred reply with its outcome. Returns the encoded reply, or nothing if no reply awaits this token.
    /// `buffers` is the pool of buffers.
    pub(super) fn fill_deferred(
        &mut self,
        token: Token,
        outcome: Outcome,
        buffers: &mut Vec<Vec<u8>>,
    ) -> &[u8] {
        let awaits_token = |barrier: &mut ReplyBarrier| match &barrier.state {
            BarrierState::AwaitingOutcome(deferred) => deferred.token == token,
            _ => false,
        };
        // Outcomes mostly arrive in the order of their requests. Such a reply is released at once, without a copy.
        if let Some(ReplyBarrier { offset, state: BarrierState::AwaitingOutcome(deferred) }) =
            self.barriers.pop_front_if(awaits_token)
        {
            if self.released.capacity() == 0 {
                self.released = buffers.pop().unwrap_or_default();
            }
            self.answered_count += 1;
            self.release_up_to(offset);
            return deferred.encode(outcome, &mut self.released);
        }
        let Some(index) = self.barriers.iter_mut().position(awaits_token) else { return &[] };
        let state = &mut self.barriers[index].state;
        match (std::mem::replace(state, BarrierState::Answered(Vec::new())), state) {
            (BarrierState::AwaitingOutcome(deferred), BarrierState::Answered(reply)) => {
                deferred.encode(outcome, reply)
            }
            _ => &[],
        }
    }

    /// Releases the replies before the first barrier that still waits, given that the journal is durable up to
    /// `durable_position`.
    ///
    /// Returns how many barriers have ended since the last call.
    pub(super) fn release(&mut self, durable_position: Position) -> usize {
        let barrier_count = self.barriers.len() + std::mem::take(&mut self.answered_count);
        while let Some(barrier) = self.barriers.front_mut() {
            let reply = match &mut barrier.state {
                BarrierState::AwaitingSync(position, _) if *position <= durable_position => {
                    Vec::new()
                }
                BarrierState::Answered(bytes) => std::mem::take(bytes),
                _ => break,
            };
            let offset = barrier.offset;
            self.barriers.pop_front();
            self.release_up_to(offset);
            self.released.extend_from_slice(&reply);
        }
        match self.barriers.front() {
            Some(barrier) => {
                let offset = barrier.offset;
                self.release_up_to(offset);
                self.compact_unreleased();
            }
            // Nothing waits and nothing is unsent, so release the whole buffer without copying it.
            None if self.released.is_empty() && self.copied_bytes == 0 => {
                self.unreleased.swap_buffer(&mut self.released);
            }
            None => {
                self.release_up_to(self.unreleased.len());
                self.unreleased.clear();
                self.copied_bytes = 0;
            }
        }
        barrier_count - self.barriers.len()
    }

    /// Copies the unreleased bytes before offset `end` to `released`.
    fn release_up_to(&mut self, end: usize) {
        self.released.extend_from_slice(
            self.unreleased.as_bytes().get(self.copied_bytes..end).unwrap_or_default(),
        );
        self.copied_bytes = end;
    }

    /// Drops the prefix of `unreleased` that has been copied to `released`, once it is large.
    fn compact_unreleased(&mut self) {
        if self.copied_bytes >= COMPACTION_BYTES {
            self.unreleased.remove_front(self.copied_bytes);
            self.barriers.iter_mut().for_each(|barrier| barrier.offset -= self.copied_bytes);
            self.copied_bytes = 0;
        }
    }

    /// Writes as many of the released bytes as the socket accepts.
    ///
    /// # Errors
    /// The connection has failed and must be dropped.
    pub(super) fn send(&mut self, mut stream: impl Write) -> io::Result<Sent> {
        let mut made_progress = false;
        while let Some(rest) = self.released.get(self.sent_bytes..).filter(|rest| !rest.is_empty())
        {
            match stream.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.sent_bytes += count;
                    made_progress = true;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.compact_sent();
                    return Ok(Sent::Part { made_progress });
                }
                Err(error) => return Err(error),
            }
        }
        self.released.clear();
        self.sent_bytes = 0;
        Ok(Sent::All)
    }

    /// Drops the sent prefix once it is large. Otherwise the buffer of a client that is always slightly behind, as a
    /// subscriber may be, would grow without bound.
    fn compact_sent(&mut self) {
        // Wait until at least half is sent, so that moving the rest costs no more than the bytes dropped.
        if self.sent_bytes >= COMPACTION_BYTES && 2 * self.sent_bytes >= self.released.len() {
            self.released.drain(..self.sent_bytes);
            self.sent_bytes = 0;
        }
    }

    /// Returns the number of unsent bytes.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.released.len() - self.sent_bytes + self.unreleased.len() - self.copied_bytes
    }

    /// Whether no replies are unsent or deferred.
    pub(super) fn is_empty(&self) -> bool {
        self.released.is_empty() && self.barriers.is_empty() && self.unreleased.is_empty()
    }

    /// Whether more requests may execute: all released bytes are sent, and the replies behind barriers are within their
    /// limits.
    pub(super) fn has_room(&self, bytes_max: usize) -> bool {
        self.released.is_empty()
            && self.unreleased.len() < bytes_max
            && self.barriers.len() < BARRIERS_MAX
    }

    /// Returns the number of barriers, whether they wait for the journal or for outcomes.
    pub(super) fn barrier_count(&self) -> usize {
        self.barriers.len()
    }

    /// Whether any deferred reply still lacks its outcome.
    pub(super) fn has_deferred(&self) -> bool {
        self.deferred_tokens().next().is_some()
    }

    /// Returns the tokens of the deferred replies that still lack their outcomes.
    pub(super) fn deferred_tokens(&self) -> impl Iterator<Item = Token> {
        self.barriers.iter().filter_map(|barrier| match &barrier.state {
            BarrierState::AwaitingOutcome(deferred) => Some(deferred.token),
            _ => None,
        })
    }

    /// Returns the empty buffers to the pool `buffers`, as long as it has fewer than `kept_max`.
    pub(super) fn recycle_buffers(&mut self, buffers: &mut Vec<Vec<u8>>, kept_max: usize) {
        let mut give_back = |buffer: Vec<u8>| {
            let is_reusable = (1..=BUFFER_BYTES_MAX).contains(&buffer.capacity());
            if is_reusable && buffers.len() < kept_max {
                buffers.push(buffer);
            }
        };
        if self.released.is_empty() {
            give_back(std::mem::take(&mut self.released));
        }
        if self.unreleased.is_empty() {
            give_back(self.unreleased.take_buffer());
            if self.barriers.capacity() > 0 && self.barriers.is_empty() {
                self.barriers = VecDeque::new();
            }
        }
    }
}

/// A position among a connection's replies: a byte offset and a barrier index.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OutputCursor {
    offset: usize,
    barrier_index: usize,
}

/// The result of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// All released bytes were sent.
    All,
    /// The socket's send buffer is full.
    Part {
        /// Whether any bytes were sent.
        made_progress: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the replies that are sent when the journal is durable up to `durable`.
    fn release_and_send(outgoing: &mut Outgoing, durable: u64) -> String {
        let mut bytes = Vec::new();
        outgoing.release(Position(durable));
        assert_eq!(outgoing.send(&mut bytes).unwrap(), Sent::All);
        String::from_utf8(bytes).unwrap()
    }

    fn write_outcome(outcome: Outcome, replies: &mut Replies) {
        outcome.write(replies);
    }

    fn count_outcome(count: usize) -> Outcome {
        Outcome::answered(crate::protocol::command::operation::Answer::count(count))
    }

    /// Replies are sent in request order, whichever becomes ready first.
    #[test]
    fn replies_keep_their_order() {
        let (mut outgoing, mut buffers) = (Outgoing::default(), Vec::new());
        let mut awaited = Vec::new();
        outgoing.replies(&mut buffers).simple("a");
        let cursor = outgoing.cursor();
        let replies = outgoing.replies(&mut buffers);
        replies.simple("b");
        replies.defer(Token(1), write_outcome);
        replies.defer(Token(2), write_outcome);
        replies.simple("c");
        outgoing.add_deferred_barriers(|token| awaited.push(token));
        outgoing.add_sync_barrier(cursor, Some(Position(7)));
        assert_eq!(awaited, [Token(1), Token(2)]);
        assert_eq!(release_and_send(&mut outgoing, 6), "+a\r\n");
        outgoing.fill_deferred(Token(2), count_outcome(0), &mut Vec::new());
        assert_eq!(release_and_send(&mut outgoing, 6), "");
        assert_eq!(release_and_send(&mut outgoing, 7), "+b\r\n");
        outgoing.replies(&mut buffers).simple("d");
        outgoing.add_deferred_barriers(|_| panic!("nothing more is awaited"));
        assert_eq!(outgoing.deferred_tokens().collect::<Vec<_>>(), [Token(1)]);
        outgoing.fill_deferred(Token(9), count_outcome(0), &mut Vec::new());
        assert_eq!(release_and_send(&mut outgoing, 7), "");
        outgoing.fill_deferred(Token(1), count_outcome(1), &mut Vec::new());
        assert!(!outgoing.is_empty());
        assert_eq!(release_and_send(&mut outgoing, 7), ":1\r\n:0\r\n+c\r\n+d\r\n");
        assert!(outgoing.is_empty());
    }

    #[test]
    fn only_the_acknowledgements_of_an_overdue_sync_become_unknown() {
        let (mut outgoing, mut buffers) = (Outgoing::default(), Vec::new());
        for (position, tick) in [(1, "r w w d w r e"), (2, "w r"), (3, "w")] {
            let cursor = outgoing.cursor();
            let replies = outgoing.replies(&mut buffers);
            for reply in tick.split(' ') {
                let start = replies.len();
                match reply {
                    "d" => replies.defer(Token(1), write_outcome),
                    "e" => replies.error(reply),
                    _ => replies.simple(reply),
                }
                if reply != "r" {
                    replies.mark_acknowledgement(start);
                }
            }
            outgoing.add_deferred_barriers(drop);
            outgoing.add_sync_barrier(cursor, Some(Position(position)));
        }
        outgoing.give_up_sync(Position(1));
        outgoing.give_up_sync(Position(2));
        outgoing.fill_deferred(Token(1), count_outcome(7), &mut buffers);
        let sent = release_and_send(&mut outgoing, 0).replace(&Refusal::Unknown.to_string(), "?");
        assert_eq!(sent.replace("\r\n", " "), "+r -? -? :7 -? +r -e -? +r ");
        assert_eq!(release_and_send(&mut outgoing, 3), "+w\r\n");
    }

    /// Each reply waits for a sync that lags three replies behind, so there is always a barrier. The buffer of
    /// unreleased replies must still stay small, and lose no bytes.
    #[test]
    fn compaction_loses_no_replies() {
        let (mut outgoing, mut buffers) = (Outgoing::default(), Vec::new());
        let (mut received, mut expected) = (String::new(), String::new());
        for number in 0..200_u64 {
            let text = "x".repeat(500);
            let cursor = outgoing.cursor();
            outgoing.replies(&mut buffers).simple(&text);
            outgoing.add_sync_barrier(cursor, Some(Position(number)));
            expected += &format!("+{text}\r\n");
            if number >= 3 {
                received += &release_and_send(&mut outgoing, number - 3);
            }
        }
        assert!(outgoing.unreleased.len() < 2 * COMPACTION_BYTES);
        received += &release_and_send(&mut outgoing, 200);
        assert!(received == expected);
    }
}
