//! A small key as one run of bytes, which `slab` keeps. The format never leaves memory.
//!
//! A record has the key, a count of its fields, the cell of the whole key if there is one, and then the fields in the
//! order of their names. A cell has a byte of flags, its name and value, and its numbers as steps from the cell before.

use super::Fingerprint;
use super::entry::{Entry, Fields};
use super::index::Slot;
use super::version::Cell;
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::packed::{Packed, Packer, flag};
use crate::protocol::model::role::Role;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};

/// The longest record.
pub(super) const BYTES_MAX: usize = 512;

/// The most fields in a record. Each access but a read of a plain string unpacks all of them.
pub(super) const FIELDS_MAX: usize = 16;

/// The flags of a key, above the count of its fields.
const WHOLE: u8 = 1 << 5;
const LISTED: u8 = 1 << 7;
const COUNT: u8 = WHOLE - 1;

/// What a cell has.
const VALUE: u8 = 1;
const WRITER: u8 = 1 << 1;
const EPOCH: u8 = 1 << 2;
const SEEN: u8 = 1 << 3;
const KNOWN: u8 = 1 << 4;

/// The numbers that the first cell is counted from.
const START: (Stamp, u64) = (Stamp { epoch: Epoch(0), lamport: Lamport(0), origin: Origin(0) }, 0);

/// The distance between two numbers, with its sign in the lowest bit.
fn step(from: u64, to: u64) -> u64 {
    let step = to.wrapping_sub(from).cast_signed();
    (step << 1 ^ step >> 63).cast_unsigned()
}

fn after(from: u64, step: u64) -> u64 {
    from.wrapping_add(step >> 1 ^ (step & 1).wrapping_neg())
}

/// A key that has nothing but a string, whose writer had seen no other's version.
#[derive(Clone, Copy)]
pub(super) struct Plain<'a> {
    pub(super) stamp: Stamp,
    pub(super) seq: u64,
    pub(super) value: &'a [u8],
}

impl Plain<'_> {
    pub(super) fn dot(self) -> Dot {
        Dot { origin: self.stamp.origin, seq: self.seq }
    }

    /// As [`pack`].
    #[inline]
    pub(super) fn pack(self, key: &[u8], record: &mut Packer) -> bool {
        if key.len() + self.value.len() > BYTES_MAX {
            return false;
        }
        record.0.clear();
        record.string(key);
        record.0.push(WHOLE);
        pack_head(record, 0, &[], Some(self.value), [START, (self.stamp, self.seq)]);
        record.0.len() <= BYTES_MAX
    }
}

/// Writes a cell but for its dots of other writers. `numbers` are those of the cell before, and its own.
#[inline]
fn pack_head(
    record: &mut Packer,
    flags: u8,
    name: &[u8],
    value: Option<&[u8]>,
    numbers: [(Stamp, u64); 2],
) {
    let [(last, last_seq), (stamp, seq)] = numbers;
    let (has_writer, has_epoch) = (stamp.origin != last.origin, stamp.epoch != last.epoch);
    record.0.push(
        flags | flag(VALUE, value.is_some()) | flag(WRITER, has_writer) | flag(EPOCH, has_epoch),
    );
    if !name.is_empty() {
        record.string(name);
    }
    value.into_iter().for_each(|value| record.string(value));
    if has_writer {
        record.0.extend(stamp.origin.0.to_le_bytes());
    }
    if has_epoch {
        record.number(stamp.epoch.0.into());
    }
    record.number(step(last.lamport.0, stamp.lamport.0));
    record.number(step(last_seq, seq));
}

/// Writes an entry's record. Returns false if the entry is to stay unpacked.
#[inline]
pub(super) fn pack(entry: &Entry, record: &mut Packer) -> bool {
    let fields = entry.fields.as_deref();
    let count = fields.map_or(0, |it| it.cells.len());
    // Counters are rewritten all the time. The node's own keys share their values with its components.
    let is_busy = fields.is_some_and(|it| it.cells.are_many() || it.live(Role::Count) > 0);
    if is_busy || count > FIELDS_MAX || entry.key.is_reserved() {
        return false;
    }
    record.0.clear();
    record.string(&entry.key);
    let flags = fields.map_or(0, |it| flag(LISTED, it.is_listed));
    record.0.push(count as u8 | flag(WHOLE, entry.whole.is_some()) | flags);
    let mut last = START;
    for (name, cell) in entry.cells() {
        let (numbers, value) = ((cell.stamp(), cell.dot().seq), cell.content.value());
        if record.0.len() + name.len() + value.map_or(0, <[u8]>::len) > BYTES_MAX {
            return false;
        }
        let dots = [(SEEN, cell.seen()), (KNOWN, cell.known())]
            .into_iter()
            .filter(|(_, it)| !it.entries().is_empty());
        pack_head(record, dots.clone().map(|(flag, _)| flag).sum(), name, value, [last, numbers]);
        dots.for_each(|(_, dots)| record.seen(dots));
        last = numbers;
    }
    fields.into_iter().for_each(|it| record.0.extend(it.sum.0.to_le_bytes()));
    record.0.len() <= BYTES_MAX
}

/// A record, perhaps with padding behind it.
#[derive(Clone, Copy)]
pub(super) struct Record<'a>(pub(super) &'a [u8]);

/// The flags, name and value of a cell.
type Head<'a> = (u8, &'a [u8], Option<&'a [u8]>);

/// Reads the cells of a record one by one.
struct Reading<'a> {
    rest: Packed<'a>,
    last: (Stamp, u64),
}

impl<'a> Reading<'a> {
    /// The next cell. Its numbers are in `last` afterwards.
    #[inline]
    fn head(&mut self, has_name: bool) -> Option<Head<'a>> {
        let Self { rest, last: (stamp, seq) } = self;
        let flags = rest.byte()?;
        let name = if has_name { rest.string()? } else { &[] };
        let value = if flags & VALUE == 0 { None } else { Some(rest.string()?) };
        if flags & WRITER != 0 {
            stamp.origin = rest.origin()?;
        }
        if flags & EPOCH != 0 {
            stamp.epoch = Epoch(rest.number()? as u32);
        }
        stamp.lamport.0 = after(stamp.lamport.0, rest.number()?);
        *seq = after(*seq, rest.number()?);
        Some((flags, name, value))
    }

    /// What follows a head: the dots that are seen, and those that are known.
    #[inline]
    fn context(&mut self, flags: u8) -> Option<(Seen, Seen)> {
        let mut dots =
            |flag| if flags & flag == 0 { Some(Seen::default()) } else { self.rest.seen() };
        Some((dots(SEEN)?, dots(KNOWN)?))
    }

    #[inline]
    fn cell(&mut self, has_name: bool, before: Option<&Cell>) -> Option<(&'a [u8], Cell)> {
        let (flags, name, value) = self.head(has_name)?;
        let (context, content) =
            (self.context(flags)?, value.map_or(Content::Tombstone, Content::from));
        Some((name, Cell::beside(before, self.last, content, context)))
    }
}

impl<'a> Record<'a> {
    /// The key, its flags and its cells.
    #[inline]
    fn open(self) -> Option<(&'a [u8], u8, Reading<'a>)> {
        let mut rest = Packed::new(self.0);
        Some((rest.string()?, rest.byte()?, Reading { rest, last: START }))
    }

    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        Packed::new(self.0).string().unwrap_or_default()
    }

    /// The value, if the key has nothing but a string.
    #[inline]
    pub(super) fn string(self) -> Option<&'a [u8]> {
        let (_, flags, Reading { mut rest, .. }) = self.open()?;
        (flags == WHOLE && rest.byte()? & VALUE != 0).then(|| rest.string())?
    }

    /// Whether the key has nothing but a tombstone.
    #[inline]
    pub(super) fn is_deleted(self) -> bool {
        self.open().is_some_and(|(_, flags, Reading { mut rest, .. })| {
            flags == WHOLE && rest.byte().is_some_and(|cell| cell & VALUE == 0)
        })
    }

    #[inline]
    pub(super) fn plain(self) -> Option<Plain<'a>> {
        let (_, _, mut cells) = self.open().filter(|(_, flags, _)| *flags == WHOLE)?;
        let (_, _, value) = cells.head(false).filter(|(flags, ..)| flags & (SEEN | KNOWN) == 0)?;
        Some(Plain { stamp: cells.last.0, seq: cells.last.1, value: value? })
    }

    /// The dot of the first cell.
    #[inline]
    pub(super) fn first_dot(self) -> Option<Dot> {
        let (_, flags, mut cells) = self.open()?;
        cells.head(flags & WHOLE == 0)?;
        Some(Dot { origin: cells.last.0.origin, seq: cells.last.1 })
    }

    /// The cell with this dot, without unpacking the others.
    pub(super) fn cell(self, dot: Dot) -> Option<(Stamp, CellWrite)> {
        let (key, flags, mut cells) = self.open()?;
        for at in u8::from(flags & WHOLE == 0)..=flags & COUNT {
            let (flags, name, value) = cells.head(at > 0)?;
            let ((seen, _), (stamp, seq)) = (cells.context(flags)?, cells.last);
            if dot == (Dot { origin: stamp.origin, seq }) {
                let content = value.map_or(Content::Tombstone, Content::from);
                return Some((
                    stamp,
                    CellWrite { key: key.into(), field: Field::new(name), content, seen },
                ));
            }
        }
        None
    }

    pub(super) fn unpack(self, slot: Slot) -> Entry {
        let read = || {
            let (key, flags, mut cells) = self.open()?;
            let mut entry = Entry::new(Key::from(key), slot);
            if flags & WHOLE != 0 {
                entry.whole = Some(cells.cell(false, None)?.1);
            }
            if flags & COUNT > 0 {
                let mut fields = Box::new(Fields::sorted((flags & COUNT).into(), |before| {
                    let (name, cell) = cells.cell(true, before.or(entry.whole.as_ref()))?;
                    Some((Field::new(name), cell))
                })?);
                fields.sum = Fingerprint(u128::from_le_bytes(cells.rest.array()?));
                fields.is_listed = flags & LISTED != 0;
                entry.fields = Some(fields);
            }
            Some(entry)
        };
        read().expect("a record is read as it was written")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::role;

    fn numbers() -> impl Strategy<Value = u64> {
        prop_oneof![0..3u64, any::<u64>(), u64::MAX - 3..]
    }

    fn seen() -> impl Strategy<Value = Seen> {
        proptest::collection::vec((0..4u64, numbers()), 0..3).prop_map(|dots| {
            let mut seen = Seen::default();
            dots.into_iter()
                .for_each(|(origin, seq)| seen.insert(Dot { origin: Origin(origin), seq }));
            seen
        })
    }

    fn cell() -> impl Strategy<Value = Cell> {
        let value = proptest::option::of(proptest::collection::vec(any::<u8>(), 0..200));
        ((0..2u32, numbers(), numbers(), numbers()), value, seen(), seen()).prop_map(
            |(numbers, value, seen, known)| {
                let stamp = Stamp {
                    epoch: Epoch(numbers.0),
                    lamport: Lamport(numbers.1),
                    origin: Origin(numbers.2),
                };
                Cell::beside(
                    None,
                    (stamp, numbers.3),
                    value.map_or(Content::Tombstone, Content::from),
                    (seen, known),
                )
            },
        )
    }

    fn describe(entry: &Entry) -> String {
        let cells = entry.cells().map(|(name, it)| {
            (name, it.stamp(), it.dot(), it.content.value(), it.seen(), it.known())
        });
        let fields = entry
            .fields
            .as_ref()
            .map(|it| (it.sum, it.members(), it.live(Role::Set), it.is_listed));
        format!("{:?} {:?} {fields:?}", entry.key, cells.collect::<Vec<_>>())
    }

    proptest! {
        #[test]
        fn an_entry_comes_back_as_it_was(
            whole in proptest::option::of(cell()),
            adds in proptest::collection::btree_map((0..2u8, 0..2u64), cell(), 1..3),
            has_fields in any::<bool>(),
            sum in any::<u128>(),
        ) {
            let mut entry = Entry { whole, ..Entry::default() };
            for ((member, origin), cell) in adds.into_iter().filter(|_| has_fields) {
                let fields = entry.fields.get_or_insert_default();
                fields.insert(role::set_field(&[member], Origin(origin)), cell, &<_>::default());
                (fields.sum, fields.is_listed) = (Fingerprint(sum), sum % 2 == 0);
            }
            let mut bytes = Packer(Vec::new());
            prop_assume!(entry.cells().count() > 0 && pack(&entry, &mut bytes));
            bytes.0.extend([0xff; 7]);
            let record = Record(&bytes.0);
            prop_assert_eq!(describe(&record.unpack(Slot(0))), describe(&entry));
            prop_assert_eq!(record.first_dot(), entry.cells().next().map(|(_, cell)| cell.dot()));
            for dot in entry.cells().map(|(_, cell)| cell.dot()) {
                let (name, cell) = entry.find(dot, 0).unwrap();
                let (key, content, seen) = (entry.key.clone(), cell.content.clone(), cell.seen().clone());
                prop_assert_eq!(record.cell(dot), Some((cell.stamp(), CellWrite { key, field: Field::new(name), content, seen })));
            }
            let plain = entry.whole.as_ref().filter(|_| !has_fields).and_then(|it| it.content.value());
            prop_assert_eq!(record.string(), plain);
        }
    }
}
