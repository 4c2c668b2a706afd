//! A compact encoding of the writes in a message, which omits whatever follows from the previous write.
//!
//! A delta consists mostly of consecutive writes of one origin: each has the next sequence number and a slightly
//! greater Lamport counter. So a write names its *writer*, the epoch and origin, only if that differs from the previous
//! write's. Counters are encoded as differences, and a repeated key is omitted. That cuts the overhead beside a cell's
//! field and value from about 33 bytes to 6, or 7 with a new key.
//!
//! In a message the writes are one byte string in this custom format. A busy node decodes hundreds of thousands per
//! second, and MessagePack, which tags every part with its type, accounted for a third of that cost.
//!
//! `Packer` and `Unpacker` also provide the format's numbers and strings to other encodings in `protocol`.
//!
//! # Format
//! Numbers are in LEB128: 7 bits per byte, least significant first, with the high bit set while more follow. A string
//! is prefixed with its length. The number of writes comes first. Each write then has:
//! - a flags byte. Three flags say whether these are present: the writer, the number of *covered* dots, and the number
//!   of cells (1 if absent). Covered dots are those directly before the write's own, whose writes it has replaced
//!   (`Write::covers`). A fourth flag says that the cells came from separate requests (`Write::apart`);
//! - if flagged, the writer: the epoch, and the origin in 8 bytes;
//! - its Lamport counter and sequence number, as differences from the values expected after the previous write;
//! - if flagged, the number of covered dots and the number of cells;
//! - its cells, each with a flags byte, the key unless it equals the previous cell's, the field, the value unless it is
//!   a tombstone, and any dots that its writer had seen.
//!
//! Invariant: any writes within `UNPACKED_BYTES_MAX` round-trip unchanged. Differences wrap around, so every number can
//! be encoded, and no input overflows.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use serde_bytes::Bytes;

use super::cell::{
    CellWrite, Cells, Content, Field, Key, Seen, WRITE_BYTES_MAX, WRITE_OVERHEAD_BYTES, Write,
};
use super::id::Origin;
use super::stamp::{Dot, Epoch, Lamport, Stamp};

/// The most writes to preallocate for on the basis of the untrusted count: 60 KiB.
const PREALLOCATED_WRITES_MAX: usize = 512;

/// The most bytes that one message may decode to, as counted by [`Write::bytes`]. It is twice the longest write, and a
/// delta chunk is not much longer than one such write. Without the limit, a small message could repeat a long key a
/// million times.
const UNPACKED_BYTES_MAX: usize = 2 * WRITE_BYTES_MAX;

/// The flags of a write.
const HAS_WRITER: u8 = 1;
const HAS_COVERS: u8 = 1 << 1;
const HAS_CELL_COUNT: u8 = 1 << 2;
const IS_APART: u8 = 1 << 3;

/// The flags of a cell.
const HAS_KEY: u8 = 1;
const HAS_VALUE: u8 = 1 << 1;
const HAS_SEEN: u8 = 1 << 2;

/// The values against which the next write is encoded.
#[derive(Clone, Copy, Default)]
struct Expected {
    writer: Option<(Epoch, Origin)>,
    lamport: u64,
    seq: u64,
}

impl Expected {
    /// Returns the base for the write that follows `write`: the same writer and counter, and the next sequence number.
    fn after(write: &Write) -> Self {
        let Stamp { epoch, lamport, origin } = write.stamp;
        let seq = write.seq.wrapping_add(write.cells.len() as u64);
        Self { writer: Some((epoch, origin)), lamport: lamport.0, seq }
    }

    /// Returns the base for a write whose writer differs from the previous write's. Its counters are encoded in full.
    fn for_new_writer(epoch: Epoch, origin: Origin) -> Self {
        Self { writer: Some((epoch, origin)), lamport: 0, seq: 0 }
    }
}

/// Packs writes.
pub(crate) fn serialize<S: Serializer>(writes: &[Write], serializer: S) -> Result<S::Ok, S::Error> {
    let mut packer = Packer(Vec::with_capacity(writes.iter().map(Write::bytes).sum()));
    packer.number(writes.len() as u64);
    let (mut expected, mut last_key) = (Expected::default(), None);
    for write in writes {
        packer.write(write, expected, &mut last_key);
        expected = Expected::after(write);
    }
    serializer.serialize_bytes(&packer.0)
}

/// Unpacks writes.
///
/// # Errors
/// If the bytes are malformed, the first write names no origin, or the decoded writes exceed the size limit.
pub(crate) fn deserialize<'a, D: Deserializer<'a>>(
    deserializer: D,
) -> Result<Vec<Write>, D::Error> {
    let mut packed = Unpacker::new(<&Bytes>::deserialize(deserializer)?);
    packed.writes().ok_or_else(|| D::Error::custom("invalid packed writes"))
}

/// Returns the bit `flag` if `is_set`, and otherwise 0.
pub(in crate::protocol) fn flag(flag: u8, is_set: bool) -> u8 {
    if is_set { flag } else { 0 }
}

/// An encoder that appends to a buffer.
#[derive(Default)]
pub(in crate::protocol) struct Packer(pub(in crate::protocol) Vec<u8>);

impl Packer {
    /// Appends a number in LEB128.
    #[inline(always)]
    pub(in crate::protocol) fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    /// Appends the length of `bytes`, and then the bytes.
    #[inline]
    pub(in crate::protocol) fn string(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    /// Appends a causal context: the number of its entries, and each entry's origin and sequence number.
    pub(in crate::protocol) fn seen(&mut self, seen: &Seen) {
        self.number(seen.entries().len() as u64);
        for Dot { origin, seq } in seen.entries() {
            self.0.extend(origin.0.to_le_bytes());
            self.number(*seq);
        }
    }

    /// Appends one write, relative to `expected`. `last_key` is the key of the preceding cell, and is updated.
    fn write<'a>(&mut self, write: &'a Write, expected: Expected, last_key: &mut Option<&'a Key>) {
        let Stamp { epoch, lamport, origin } = write.stamp;
        let writer = (epoch, origin);
        let is_new_writer = expected.writer != Some(writer);
        let base = if is_new_writer { Expected::for_new_writer(epoch, origin) } else { expected };
        let has_covers = write.covers > 0;
        let has_count = write.cells.len() != 1;
        let apart = flag(IS_APART, write.apart);
        self.0.push(
            flag(HAS_WRITER, is_new_writer)
                | flag(HAS_COVERS, has_covers)
                | flag(HAS_CELL_COUNT, has_count)
                | apart,
        );
        if is_new_writer {
            self.number(epoch.0.into());
            self.0.extend(origin.0.to_le_bytes());
        }
        self.number(lamport.0.wrapping_sub(base.lamport));
        self.number(write.seq.wrapping_sub(base.seq));
        if has_covers {
            self.number(write.covers.into());
        }
        if has_count {
            self.number(write.cells.len() as u64);
        }
        for CellWrite { key, field, content, seen } in &write.cells {
            let (is_new_key, value) = (last_key.replace(key) != Some(key), content.value());
            let has_seen = !seen.entries().is_empty();
            self.0.push(
                flag(HAS_KEY, is_new_key)
                    | flag(HAS_VALUE, value.is_some())
                    | flag(HAS_SEEN, has_seen),
            );
            if is_new_key {
                self.string(key);
            }
            self.string(field.as_bytes());
            if let Some(value) = value {
                self.string(value);
            }
            if has_seen {
                self.seen(seen);
            }
        }
    }
}

/// A decoder. Each method that reads returns `None` if the input is malformed or ends early.
pub(in crate::protocol) struct Unpacker<'a> {
    /// The input that is not decoded yet.
    rest: &'a [u8],
    /// How many more bytes of writes the input may decode to.
    decoded_bytes_left: usize,
}

impl<'a> Unpacker<'a> {
    #[inline]
    pub(in crate::protocol) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, decoded_bytes_left: UNPACKED_BYTES_MAX }
    }

    /// How many bytes are left.
    pub(super) fn len(&self) -> usize {
        self.rest.len()
    }

    /// The bytes that are left.
    #[inline]
    pub(in crate::protocol) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(in crate::protocol) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    /// Reads a number in LEB128.
    #[inline(always)]
    pub(in crate::protocol) fn number(&mut self) -> Option<u64> {
        let (mut number, mut shift) = (0, 0);
        loop {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f).checked_shl(shift)?;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
    }

    /// Reads a length, and then that many bytes.
    #[inline]
    pub(in crate::protocol) fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        let (bytes, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(bytes)
    }

    #[inline]
    pub(in crate::protocol) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*bytes)
    }

    #[inline]
    pub(in crate::protocol) fn origin(&mut self) -> Option<Origin> {
        self.array().map(|bytes| Origin(u64::from_le_bytes(bytes)))
    }

    pub(in crate::protocol) fn seen(&mut self) -> Option<Seen> {
        let mut dots = Vec::new();
        for _ in 0..self.number()? {
            dots.push(Dot { origin: self.origin()?, seq: self.number()? });
        }
        Seen::from_entries(dots)
    }

    /// Decodes all writes. Returns `None` if the input is malformed.
    fn writes(&mut self) -> Option<Vec<Write>> {
        let count = self.number()?;
        let mut writes =
            Vec::with_capacity(PREALLOCATED_WRITES_MAX.min(usize::try_from(count).ok()?));
        let (mut expected, mut last_key) = (Expected::default(), None);
        for _ in 0..count {
            let write = self.write(expected, &mut last_key)?;
            expected = Expected::after(&write);
            writes.push(write);
        }
        self.rest.is_empty().then_some(writes)
    }

    /// Reads one write, relative to `expected`. `last_key` is the key of the preceding cell, and is updated.
    fn write(&mut self, mut expected: Expected, last_key: &mut Option<Key>) -> Option<Write> {
        self.decoded_bytes_left = self.decoded_bytes_left.checked_sub(WRITE_OVERHEAD_BYTES)?;
        let flags = self.byte()?;
        if flags & HAS_WRITER != 0 {
            let epoch = Epoch(self.number()?.try_into().ok()?);
            expected = Expected::for_new_writer(epoch, self.origin()?);
        }
        let (epoch, origin) = expected.writer?;
        let lamport = Lamport(expected.lamport.wrapping_add(self.number()?));
        let seq = expected.seq.wrapping_add(self.number()?);
        let covers = if flags & HAS_COVERS == 0 { 0 } else { self.number()?.try_into().ok()? };
        let count = if flags & HAS_CELL_COUNT == 0 { 1 } else { self.number()? };
        let cells = match count {
            1 => Cells::from_buf([self.cell(last_key)?]),
            _ => (0..count).map(|_| self.cell(last_key)).collect::<Option<_>>()?,
        };
        let apart = flags & IS_APART != 0;
        Some(Write { stamp: Stamp { epoch, lamport, origin }, seq, cells, covers, apart })
    }

    #[inline(always)]
    fn cell(&mut self, last_key: &mut Option<Key>) -> Option<CellWrite> {
        let flags = self.byte()?;
        if flags & HAS_KEY != 0 {
            *last_key = Some(self.string()?.into());
        }
        let (key, field) = (last_key.clone()?, Field::new(self.string()?));
        let content =
            if flags & HAS_VALUE == 0 { Content::Tombstone } else { Content::from(self.string()?) };
        let seen = if flags & HAS_SEEN == 0 { Seen::default() } else { self.seen()? };
        let cell = CellWrite { key, field, content, seen };
        self.decoded_bytes_left = self.decoded_bytes_left.checked_sub(cell.bytes())?;
        Some(cell)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::Serialize;

    use super::*;

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Message(#[serde(with = "super")] Vec<Write>);

    /// Builds a write. `covers` and `apart` are derived from the counters, so that they vary too.
    fn write(epoch: u32, lamport: u64, origin: u64, seq: u64, cells: Vec<CellWrite>) -> Write {
        let stamp =
            Stamp { epoch: Epoch(epoch), lamport: Lamport(lamport), origin: Origin(origin) };
        Write { covers: seq as u32 % 3, apart: lamport % 2 == 1, ..Write::new(stamp, seq, cells) }
    }

    fn cell() -> CellWrite {
        CellWrite::whole_key("key", Content::from(&b"value"[..]))
    }

    fn packed(writes: Vec<Write>) -> Vec<u8> {
        rmp_serde::to_vec(&Message(writes)).unwrap()
    }

    /// Each of consecutive writes to one key takes 6 bytes, besides its field, its value and any count of covered dots.
    #[test]
    fn consecutive_writes_omit_repeated_parts() {
        let origin = u64::MAX / 3;
        // The sequence numbers are multiples of 3, so that `write` sets `covers` to 0.
        let consecutive_writes = |count: u64| {
            (0..count).map(|n| write(0, (1 << 22) + n, origin, 3 * (1 << 20) + 3 * n, vec![cell()]))
        };
        let bytes = |count| packed(consecutive_writes(count).collect()).len();
        assert_eq!((bytes(12) - bytes(2)) / 10, 6 + "value".len());
    }

    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![any::<u64>(), 0u64..5, u64::MAX - 5..=u64::MAX]
    }

    prop_compose! {
        fn any_cell()(
            key in 0u8..3,
            field in proptest::collection::vec(any::<u8>(), 0..30),
            value in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..200)),
            seen in proptest::collection::vec((number(), number()), 0..3),
        ) -> CellWrite {
            let mut cell = CellWrite {
                key: Key::from(&[key][..]),
                field: Field::from(field),
                content: value.map_or(Content::Tombstone, Content::from),
                seen: Seen::default(),
            };
            seen.into_iter().for_each(|(origin, seq)| {
                cell.seen.insert(Dot { origin: Origin(origin), seq });
            });
            cell
        }
    }

    proptest! {
        /// Any writes round-trip, whatever their counters.
        #[test]
        fn writes_round_trip(writes in proptest::collection::vec((
            0u32..2, number(), 0u64..3, number(), proptest::collection::vec(any_cell(), 0..3),
        ), 0..12)) {
            let writes = writes.into_iter().map(|(epoch, lamport, origin, seq, cells)| {
                write(epoch, lamport, origin, seq, cells)
            });
            let writes: Vec<Write> = writes.collect();
            let bytes = packed(writes.clone());
            prop_assert_eq!(rmp_serde::from_slice::<Message>(&bytes).unwrap(), Message(writes));
        }

        /// Arbitrary bytes decode to writes or to an error, without a panic.
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = rmp_serde::to_vec(Bytes::new(&bytes)).unwrap();
            if let Ok(Message(writes)) = rmp_serde::from_slice::<Message>(&bytes) {
                prop_assert!(writes.len() <= bytes.len());
            }
        }

        #[test]
        fn truncated_or_padded_input_is_refused(cells in proptest::collection::vec(any_cell(), 1..3), position: u16) {
            let mut packer = Packer(Vec::new());
            packer.number(2);
            let (first, mut key) = (write(1, 7, 2, 5, cells), None);
            packer.write(&first, Expected::default(), &mut key);
            packer.write(&first, Expected::after(&first), &mut key);
            let whole = &packer.0;
            let cut = usize::from(position) % whole.len();
            prop_assert_eq!(Unpacker::new(whole).writes().map(|writes| writes.len()), Some(2));
            prop_assert_eq!(Unpacker::new(&whole[..cut]).writes(), None);
            prop_assert_eq!(Unpacker::new(&[whole, &[0][..]].concat()).writes(), None);
        }
    }

    /// Rejects a reference to a previous writer or key where there is none, a huge count of writes, and an overlong
    /// number.
    #[test]
    fn malformed_input_is_refused() {
        let refused = |bytes: &[u8]| Unpacker::new(bytes).writes().is_none();
        // A write's flags, epoch, origin (8 bytes), Lamport counter and sequence number.
        let writer = [HAS_WRITER, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 1];
        assert!(!refused(&[&[1], &writer[..], &[HAS_KEY, 1, b'k', 0]].concat()));
        assert!(refused(&[&[1], &writer[..], &[0, 0]].concat()));
        assert!(refused(&[1, 0, 1, 1, HAS_KEY, 1, b'k', 0]));
        assert!(refused(&[[0xff; 9].as_slice(), &[1]].concat()));
        assert!(refused(&[[0x80; 10].as_slice(), &[0]].concat()));
    }

    /// A long key that is sent once must not fill memory through writes that repeat it.
    #[test]
    fn input_that_expands_beyond_the_limit_is_refused() {
        let key = Key::from(&vec![7; 64 * 1024][..]);
        let tombstone = CellWrite { key, content: Content::Tombstone, ..cell() };
        let writes = |count| vec![write(0, 9, 1, 3, vec![tombstone.clone()]); count];
        let unpacked = |count| rmp_serde::from_slice::<Message>(&packed(writes(count)));
        assert_eq!(unpacked(1_000).unwrap().0.len(), 1_000);
        assert!(unpacked(3_000).is_err());
    }
}
