//! Finds the large values in a shard's encoded message, so that they can be sent apart from the rest of it.
//!
//! `protocol::transfer` sends each such *part* only once per receiver. This file also labels the message for that
//! module: the `Kind` says what the message is for, and the `Subject` lists the cells or requests in it.

use bytes::Bytes;

use crate::protocol::model::cell::Write;
use crate::protocol::model::stamp::Dot;
use crate::protocol::strong::group::{Purpose, batches_in, entries_in};
use crate::protocol::transfer::{Kind, MessageSplitter, Subject, VALUE_BYTES_MIN};
use crate::protocol::wire::codec::CHECKSUM_BYTES;
use crate::protocol::wire::message::{Envelope, Message};
use crate::protocol::wire::strong_message::StrongMessage;

/// Marks the parts to split off from `frame`, the encoding of `envelope`. Returns `None` if the frame is sent
/// unchanged.
pub(crate) fn cut<'a>(envelope: &Envelope, frame: &'a Bytes) -> Option<MessageSplitter<'a>> {
    // A frame that is too short for the smallest kind of part, that of a log entry, has no parts at all.
    if !MessageSplitter::may_have_entry_parts(frame.len()) {
        return None;
    }
    let split = |kind, mark_parts: &dyn Fn(&mut MessageSplitter<'a>)| {
        let mut splitter = MessageSplitter::new(envelope.shard, kind, frame);
        mark_parts(&mut splitter);
        splitter.split_rest()
    };
    let split_values = |kind, writes| {
        split(kind, &|splitter| {
            large_values(writes).for_each(|value| splitter.split_occurrence(value))
        })
    };
    let has_large_values =
        |writes| frame.len() >= VALUE_BYTES_MIN && large_values(writes).next().is_some();
    let body = &frame[CHECKSUM_BYTES..];
    match &envelope.message {
        Message::Push { writes, .. } if has_large_values(writes) => Some(
            split_values(Kind::Push, writes)?.with_subject(Subject::Cells(dots(writes).collect())),
        ),
        Message::Delta { chunk, .. } if has_large_values(&chunk.writes) => {
            split_values(Kind::Delta, &chunk.writes)
        }
        Message::Strong(message) => match &**message {
            StrongMessage::Core { bytes, .. } => {
                // With `Purpose::Forward`, a backup passes its clients' entries to the primary.
                let kind =
                    if Purpose::of(bytes) == Purpose::Forward { Kind::Request } else { Kind::Log };
                // The consensus library's message is the last field of the frame.
                let bytes = &frame[frame.len() - bytes.len()..];
                split(kind, &|splitter| {
                    _ = batches_in(bytes, |batch| splitter.split_batch(batch, entries_in(batch)))
                })
            }
            StrongMessage::Forward { calls, .. } => {
                let splitter = split(Kind::Request, &|splitter| splitter.split_requests(body))?;
                let ids = calls.iter().map(|(id, _)| *id).collect();
                Some(splitter.with_subject(Subject::Requests(ids)))
            }
            StrongMessage::Forwarded { outcomes } => {
                let splitter = split(Kind::Reply, &|splitter| splitter.split_replies(body))?;
                let ids = outcomes.iter().map(|(id, _)| *id).collect();
                Some(splitter.with_subject(Subject::Requests(ids)))
            }
            // A state transfer to a voter that has fallen behind.
            StrongMessage::Install(install) => split_values(Kind::Delta, &install.chunk.writes),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the dots of all cells in `writes`.
fn dots(writes: &[Write]) -> impl Iterator<Item = Dot> {
    writes
        .iter()
        .flat_map(|write| (write.seq..=write.last_dot().seq).map(|seq| Dot { seq, ..write.dot() }))
}

fn large_values(writes: &[Write]) -> impl Iterator<Item = &[u8]> {
    let cells = writes.iter().flat_map(|write| &write.cells);
    cells.filter_map(|cell| cell.content.value()).filter(|it| it.len() >= VALUE_BYTES_MIN)
}
