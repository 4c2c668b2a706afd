//! Splits an encoded message into an *outline*: inline segments and *parts*, the large sections that are cached and
//! transferred by hash.
//!
//! Any split is correct, because the receiver only concatenates the segments. But the same value may cross a link in
//! several messages: a request, a log entry, a push, a delta and a reply. A good split cuts exactly at the value's ends
//! in each of them. The part then has the same hash every time, and is sent only once.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use memchr::memmem;
use rmp::Marker;

use super::activity::RequestIds;
use super::cache::{Part, PartName};
use super::frame::Kind;
use crate::protocol::command::operation::Operation;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::Dot;
use crate::protocol::wire::boundary::Lane;

/// A value of at least this size becomes a separate part. Sending this much takes 3 ms at 20 Mbit/s.
pub(crate) const VALUE_BYTES_MIN: usize = 8 << 10;

/// A request or message above this size is *large*: others must not wait behind it.
pub(crate) const LARGE_BYTES: usize = 64 << 10;

/// The minimum size of a part of a log entry. Replacing fewer bytes with their hash would not save a packet.
const ENTRY_PART_BYTES_MIN: usize = 768;

/// A value is first searched for by this many leading bytes, which is cheaper than a search for all of it.
const SEARCH_PREFIX_BYTES: usize = 32;

/// Which requests or cells a queued message carries, so that the sender can report the requests as pending, or withdraw
/// a push of the cells.
#[derive(Clone, Debug, Default)]
pub(crate) enum Subject {
    #[default]
    Other,
    /// The message carries these requests, or their replies.
    Requests(RequestIds),
    /// The message pushes the cells with these dots.
    Cells(Arc<[Dot]>),
}

/// A message that has been split into inline bytes and parts. A part's *name* is derived from its hash.
#[derive(Debug)]
pub(crate) struct Outline {
    pub(super) shard: ShardId,
    pub(super) kind: Kind,
    pub(super) subject: Subject,
    /// The length of the whole message.
    pub(super) bytes: usize,
    /// Pairs of inline bytes and the part that follows them.
    pub(super) parts: Vec<(Bytes, Arc<Part>)>,
    /// The inline bytes after the last part.
    pub(super) tail: Bytes,
    /// The receivers that each fetch only a stripe of the message's large parts, and forward it to the others.
    pub(super) forwarders: Vec<NodeId>,
}

/// Chooses the parts of a message, from front to back.
///
/// The methods find a slice's position from its address. So a slice that is passed to them must point into the message,
/// unless stated otherwise.
pub(crate) struct MessageSplitter<'a> {
    shard: ShardId,
    kind: Kind,
    subject: Subject,
    message: &'a Bytes,
    part_ranges: Vec<Range<usize>>,
    /// Everything before this offset has been processed.
    position: usize,
}

impl Outline {
    pub(super) fn part_names(&self) -> impl Iterator<Item = PartName> {
        self.parts.iter().map(|(_, part)| part.name)
    }

    /// Sets the receivers that forward stripes of the large parts to each other; see
    /// [`super::ShardTransfers::forwarders`].
    pub(crate) fn with_forwarders(self, forwarders: &[NodeId]) -> Self {
        Self { forwarders: forwarders.to_vec(), ..self }
    }

    /// Returns the lane (the stream) on which to send the offer, the frame that carries this outline.
    ///
    /// A push or a delta stays on `original_lane`, the lane of the unsplit message. The message may be the last on its
    /// stream, and must then close that stream. Other offers use `Lane::Vote`, which does not queue behind bulk data.
    pub(crate) fn offer_lane(&self, original_lane: Lane) -> Lane {
        if matches!(self.kind, Kind::Push | Kind::Delta) { original_lane } else { Lane::Vote }
    }
}

impl<'a> MessageSplitter<'a> {
    pub(crate) fn new(shard: ShardId, kind: Kind, message: &'a Bytes) -> Self {
        Self { shard, kind, subject: Subject::Other, message, part_ranges: Vec::new(), position: 0 }
    }

    pub(crate) fn with_subject(self, subject: Subject) -> Self {
        Self { subject, ..self }
    }

    /// Whether a consensus message of this size can have parts.
    pub(crate) fn may_have_entry_parts(bytes: usize) -> bool {
        bytes >= ENTRY_PART_BYTES_MIN
    }

    /// Splits `batch`, the encoded entries of one log slot. Consecutive small entries form one part if they reach
    /// `ENTRY_PART_BYTES_MIN` together.
    pub(crate) fn split_batch<'b>(
        &mut self,
        batch: &'b [u8],
        entries: impl Iterator<Item = &'b [u8]>,
    ) {
        if batch.len() >= ENTRY_PART_BYTES_MIN {
            let start = self.offset_of(batch);
            self.advance_to(start, LARGE_BYTES);
            entries.for_each(|entry| self.split_entry(entry));
            self.advance_to(start + batch.len(), ENTRY_PART_BYTES_MIN);
        }
    }

    /// Splits a log entry. The parts are the same in every message that contains the entry.
    pub(super) fn split_entry(&mut self, entry: &[u8]) {
        if entry.len() >= ENTRY_PART_BYTES_MIN {
            let start = self.offset_of(entry);
            self.advance_to(start, ENTRY_PART_BYTES_MIN);
            large_arguments(entry).for_each(|value| self.split_value(value, ENTRY_PART_BYTES_MIN));
            self.advance_to(start + entry.len(), ENTRY_PART_BYTES_MIN);
        }
    }

    /// Splits MessagePack that holds encoded operations, making each large argument a part.
    pub(crate) fn split_requests(&mut self, bytes: &[u8]) {
        large_arguments(bytes).for_each(|value| self.split_value(value, LARGE_BYTES));
    }

    /// Splits MessagePack that holds answers, making each large string a part.
    pub(crate) fn split_replies(&mut self, bytes: &[u8]) {
        large_strings(bytes).for_each(|value| self.split_value(value, LARGE_BYTES));
    }

    /// Makes the next occurrence of `value` in the message a part. `value` itself points outside the message.
    pub(crate) fn split_occurrence(&mut self, value: &[u8]) {
        let rest = &self.message[self.position..];
        let prefix_offset = memmem::find(rest, &value[..value.len().min(SEARCH_PREFIX_BYTES)]);
        let found = prefix_offset
            .filter(|offset| rest[*offset..].starts_with(value))
            .or_else(|| memmem::find(rest, value));
        if let Some(offset) = found {
            self.split_value(&rest[offset..offset + value.len()], LARGE_BYTES);
        }
    }

    /// Processes the rest of the message. Returns `None` if the message has no parts, and so is sent unchanged.
    pub(crate) fn split_rest(mut self) -> Option<Self> {
        self.advance_to(self.message.len(), LARGE_BYTES);
        (!self.part_ranges.is_empty()).then_some(self)
    }

    /// Builds the outline. `make_part` creates each part from its bytes. Its second argument returns those bytes as
    /// owned `Bytes`, so that a part that is already cached needs no copy.
    pub(super) fn finish(
        self,
        make_part: impl Fn(&[u8], &dyn Fn() -> Bytes) -> Arc<Part>,
    ) -> Outline {
        let (Self { shard, kind, message, .. }, mut position) = (&self, 0);
        let parts = Vec::from_iter(self.part_ranges.iter().map(|range| {
            let bytes = &message[range.clone()];
            // Copy the part unless it is most of the message, because a slice keeps the whole message in memory.
            let to_owned = || {
                if bytes.len() > message.len() / 8 * 7 {
                    message.slice_ref(bytes)
                } else {
                    Bytes::copy_from_slice(bytes)
                }
            };
            let inline_start = std::mem::replace(&mut position, range.end);
            (message.slice(inline_start..range.start), make_part(bytes, &to_owned))
        }));
        Outline {
            shard: *shard,
            kind: *kind,
            subject: self.subject.clone(),
            bytes: message.len(),
            parts,
            tail: message.slice(position..),
            forwarders: Vec::new(),
        }
    }

    /// Makes `value` a part. The unprocessed bytes before it become another part if there are at least `gap_bytes_min`
    /// of them, and otherwise stay inline.
    fn split_value(&mut self, value: &[u8], gap_bytes_min: usize) {
        let start = self.offset_of(value);
        self.advance_to(start, gap_bytes_min);
        self.advance_to(start + value.len(), 1);
    }

    /// Advances to `end`. The bytes passed become a part if there are at least `bytes_min`, and otherwise stay inline.
    fn advance_to(&mut self, end: usize, bytes_min: usize) {
        let range = std::mem::replace(&mut self.position, end)..end;
        self.part_ranges.extend((range.len() >= bytes_min).then_some(range));
    }

    /// Returns where `slice` begins in the message.
    fn offset_of(&self, slice: &[u8]) -> usize {
        slice.as_ptr().addr() - self.message.as_ptr().addr()
    }
}

/// Returns the large arguments of the encoded operations in MessagePack data.
fn large_arguments(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    large_strings(bytes).flat_map(|operation| {
        // A plain `SET` has its own compact encoding. Other operations are MessagePack again.
        let plain_set_value = Operation::decode_plain_set(operation).map(|(_, value)| value);
        plain_set_value.into_iter().chain(large_strings(if plain_set_value.is_some() {
            &[]
        } else {
            operation
        }))
    })
}

/// Returns the large strings in MessagePack data, at any depth.
fn large_strings(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        while bytes.len() >= VALUE_BYTES_MIN {
            // Each value starts with a marker byte, and `prefix_bytes` more bytes follow. If `has_body`, those give the
            // length of a string that comes next. Otherwise they are the whole value, or a container's element count,
            // and are skipped. A container's elements follow as ordinary values, so nesting needs no stack.
            let (prefix_bytes, has_body) = match Marker::from_u8(*bytes.split_off_first()?) {
                Marker::Bin8 | Marker::Str8 => (1, true),
                Marker::Bin16 | Marker::Str16 => (2, true),
                Marker::Bin32 | Marker::Str32 => (4, true),
                Marker::FixStr(length) => (length.into(), false),
                Marker::U8 | Marker::I8 => (1, false),
                Marker::U16 | Marker::I16 | Marker::Array16 | Marker::Map16 => (2, false),
                Marker::U32 | Marker::I32 | Marker::F32 | Marker::Array32 | Marker::Map32 => {
                    (4, false)
                }
                Marker::U64 | Marker::I64 | Marker::F64 => (8, false),
                _ => (0, false),
            };
            let prefix = bytes.split_off(..prefix_bytes)?;
            if has_body {
                let length = prefix.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
                let body = bytes.split_off(..length)?;
                if body.len() >= VALUE_BYTES_MIN {
                    return Some(body);
                }
            }
        }
        None
    })
}
