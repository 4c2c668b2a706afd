//! Cells, the unit of the data model, and the writes that carry them.
//!
//! A cell is a `(key, field)` with a value or a tombstone. The cell with the empty field is the *whole-key cell*. It
//! holds the value of a string, and writing or deleting it supersedes every other cell of the key with a lower stamp.
//! Hash fields, set members and the like are cells with a non-empty field.
//!
//! Merging two versions of a cell takes the one with the greater [`Stamp`]. Only the members of sets are ordered by
//! another rule (see `role`). Either way the order is total, so merging is commutative, associative and idempotent.
//!
//! A merge drops the loser of two concurrent writes, and such losses must be detectable. Each write therefore carries
//! the versions of the cell that its writer had [`Seen`]. If the winner's writer had seen the loser, the loser was
//! simply overwritten. Otherwise the two writes were concurrent.
//!
//! A write *covers* the dots directly before its own if they are earlier versions of the same cell: it stands in for
//! them, so that they need not be sent. Of three `SET`s of one key with the dots 7, 8 and 9, a message then carries
//! only the last, with `covers` set to 2.
//!
//! Sources: Lamport 1978 for the order; Preguiça et al. 2010 and Almeida et al. 2014 for detecting concurrency with
//! dots.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use super::database::Database;
use super::id::Origin;
use super::stamp::{Dot, Stamp};
use super::time::WallTime;

/// The longest key or field, in bytes: enough for any name, small enough to repeat in a message.
pub(crate) const KEY_BYTES_MAX: usize = 64 * 1024;

/// The longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The most bytes of a write, which is never split: room for the longest key and value.
pub(crate) const WRITE_BYTES_MAX: usize = VALUE_BYTES_MAX + 1024 * 1024;

/// The prefix of the store's internal keys, such as the roster. Clients' keys in databases other than 0 are also stored
/// under it (see `database`). No client's key in database 0 begins with it.
pub const RESERVED_PREFIX: &[u8] = b"\0quorumor";

/// Whether a key of this name belongs to the store itself and to no client.
pub(crate) fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED_PREFIX) && Database::of(key) == Database::DEFAULT
}

/// The approximate size of a write in a message, excluding its cells.
pub(crate) const WRITE_OVERHEAD_BYTES: usize = 40;

/// The approximate size of a cell in a message, excluding its key, field, value and `Seen`.
const CELL_OVERHEAD_BYTES: usize = 12;

/// The approximate size of one entry of a `Seen` in a message.
const SEEN_ENTRY_BYTES: usize = 19;

/// `Debug` prints only the length of a value that is longer than this.
const DEBUG_VALUE_BYTES_MAX: usize = 64;

/// The most earlier writes that one write may cover: many times what a client sends in one batch.
pub(crate) const COVERS_MAX: u32 = 65_536;

/// The most origins in a [`Seen`].
///
/// Only origins that wrote the same cell count, so the limit is rarely reached. Beyond it the smallest dots are
/// dropped, and a write may wrongly be reported as concurrent.
pub(crate) const SEEN_DOTS_MAX: usize = 64;

/// The name of a key: cheap to clone. Like a [`Field`], a short one needs no allocation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Field);

/// The name of a cell within its key. The empty name denotes the whole-key cell.
///
/// Cheap to clone. Nearly all names are short and stored inline, including those of list elements, counters and TTLs.
#[derive(Clone)]
pub struct Field(Name);

/// The longest inline name: with its length it fits the space of a heap-allocated name. A list element's field takes 21
/// bytes.
const INLINE_BYTES_MAX: usize = 22;

/// The bytes of a key or field: inline if they fit, and otherwise shared on the heap.
#[derive(Clone)]
enum Name {
    Short {
        length: u8,
        bytes: [u8; INLINE_BYTES_MAX],
    },
    /// A name longer than [`INLINE_BYTES_MAX`].
    Long(Arc<[u8]>),
}

/// What a cell holds.
#[derive(Clone, PartialEq, Eq)]
pub enum Content {
    /// A deletion. Reads see nothing, and older versions cannot return.
    Tombstone,
    /// The bytes of the value. They are shared, because a write can be in the store, in a message and in a reply at the
    /// same time.
    Value(Arc<[u8]>),
}

/// The causal context of one cell: per origin, the latest write to that cell that a writer or replica had seen.
///
/// A `Seen` can carry two further values. Each is encoded as the sequence number of a dot with a reserved origin, and
/// sorts after the real dots:
///
/// - The code of the keyspace event that the write causes (`insert_event`). It only travels with the write, and is
///   never stored.
/// - The time up to which the writer knew that the key had expired (`expired_until`).
///
/// A `Seen` takes 8 bytes when empty, as it usually is in a key that only one origin has written.
#[derive(Clone, PartialEq, Eq, Default)]
#[allow(clippy::box_collection, reason = "one word in every cell instead of three")]
pub struct Seen(Option<Box<Vec<Dot>>>);

/// One cell of a write: its name, its content and its writer's causal context.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellWrite {
    /// The key.
    pub key: Key,
    /// The field within the key.
    pub field: Field,
    /// The value or tombstone.
    pub content: Content,
    /// The versions that the writer knew of this cell, and of the cells that it supersedes or could be superseded by.
    ///
    /// A writer always knows its own earlier versions, so a write of a value leaves them out. A deletion may list one,
    /// because the removal of a set member must say which add it removes. Writes from the log of strong mode do not
    /// fill this in from the store.
    pub seen: Seen,
}

/// One version of a cell, with its stamp and dot.
pub(crate) type Stamped = (Stamp, Dot, CellWrite);

/// The cells of a write. Nearly every write has one cell, which is stored inline.
pub type Cells = SmallVec<[CellWrite; 1]>;

/// Deserializes the cells of a write, growing the vector as they are decoded. smallvec's own implementation would
/// preallocate for an untrusted length.
fn deserialize_cells<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Cells, D::Error> {
    struct CellsVisitor;

    impl<'a> Visitor<'a> for CellsVisitor {
        type Value = Cells;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'a>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
            let mut cells = Cells::new();
            while let Some(cell) = sequence.next_element()? {
                cells.push(cell);
            }
            Ok(cells)
        }
    }

    deserializer.deserialize_seq(CellsVisitor)
}

/// One write: a stamp and the cells that it changes atomically. Each cell has its own dot.
///
/// A write shrinks as other nodes pass it on, because they omit cells that have been overwritten. The remaining cells
/// travel in one message, as one `Write` for each stretch of consecutive dots. If a write has the dots 4 to 7 and the
/// cell 5 was overwritten, the message has one `Write` for 4, and one for 6 and 7.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The write's position in the total order. The stamp's origin is the writer.
    pub stamp: Stamp,
    /// The sequence number of the first cell, counted from 1 per origin and shard. The other cells follow
    /// consecutively.
    pub seq: u64,
    /// The cells, each (key, field) at most once.
    #[serde(deserialize_with = "deserialize_cells")]
    pub cells: Cells,
    /// How many dots directly before `seq` were writes to the same cell, which this write replaces. They need not be
    /// sent: a node that holds this write also holds those dots.
    pub covers: u32,
    /// Whether each cell came from a separate request, so that readers may see some cells before the others. This
    /// release honors the flag in the writes that it receives, but never sets it in its own.
    pub apart: bool,
}

impl Write {
    /// A write that covers no earlier one.
    pub fn new(stamp: Stamp, seq: u64, cells: impl Into<Cells>) -> Self {
        Self { stamp, seq, cells: cells.into(), covers: 0, apart: false }
    }

    /// Returns the sequence number of the first dot, including the covered ones.
    pub(crate) fn first_seq(&self) -> u64 {
        self.seq.saturating_sub(u64::from(self.covers))
    }

    /// Absorbs `earlier`, a write in the same message, if it is the same origin's directly preceding write to the same
    /// single cell. Returns whether it did.
    ///
    /// A client that writes one key repeatedly thus costs the peers one cell per message.
    #[inline]
    pub(crate) fn try_cover(&mut self, earlier: &Self) -> bool {
        let directly_follows = match (&self.cells[..], &earlier.cells[..]) {
            ([new], [old]) => {
                self.stamp > earlier.stamp
                    && self.stamp.origin == earlier.stamp.origin
                    && self.first_seq() == earlier.seq.saturating_add(1)
                    && new.key == old.key
                    && new.field == old.field
            }
            _ => false,
        };
        // This write would cover the dots that it covers so far, `earlier` itself, and the dots that `earlier` covers.
        let total = self.covers.checked_add(earlier.covers).and_then(|sum| sum.checked_add(1));
        match total {
            Some(total) if directly_follows && total <= COVERS_MAX => {
                self.covers = total;
                true
            }
            _ => false,
        }
    }

    /// Returns the number of client requests that this write stands for.
    pub(crate) fn request_count(&self) -> usize {
        if self.apart { self.cells.len() } else { 1 }
    }

    /// The dot of the first cell.
    pub fn dot(&self) -> Dot {
        Dot { origin: self.stamp.origin, seq: self.seq }
    }

    /// Returns the dot of the last cell. It saturates on overflow, which no correct peer causes.
    pub(crate) fn last_dot(&self) -> Dot {
        let extra_cells = self.cells.len().saturating_sub(1) as u64;
        Dot { origin: self.stamp.origin, seq: self.seq.saturating_add(extra_cells) }
    }

    /// Returns the sequence number that follows the last cell's, or `None` on overflow.
    pub(crate) fn next_seq(&self) -> Option<u64> {
        self.last_dot().seq.checked_add(1)
    }

    /// About how many bytes the write takes in a message.
    #[inline]
    pub fn bytes(&self) -> usize {
        WRITE_OVERHEAD_BYTES + self.cells.iter().map(CellWrite::bytes).sum::<usize>()
    }

    /// Whether sizes and numbers are within what a correct peer sends.
    pub(crate) fn is_well_formed(&self) -> bool {
        let are_cells_distinct = || {
            let names = self.cells.iter().map(|cell| (&cell.key, &cell.field));
            // Fast path: the cells are usually sorted.
            if names.clone().is_sorted_by(|one, next| one < next) {
                return true;
            }
            let mut names: Vec<_> = names.collect();
            names.sort_unstable();
            names.windows(2).all(|pair| pair[0] != pair[1])
        };
        let extra_cells = (self.cells.len() as u64).checked_sub(1);
        let last_seq = extra_cells.and_then(|extra_cells| self.seq.checked_add(extra_cells));
        let covers_is_valid =
            self.covers == 0 || (self.cells.len() == 1 && self.covers <= COVERS_MAX);
        // Sequence numbers begin at 1, also for covered dots, and never exceed the stamp's Lamport counter.
        self.seq > u64::from(self.covers)
            && self.stamp.origin != EXPIRY_ORIGIN
            && covers_is_valid
            && last_seq.is_some_and(|last_seq| last_seq <= self.stamp.lamport.0)
            && self.cells.iter().all(CellWrite::is_within_limits)
            && self.bytes() <= WRITE_BYTES_MAX
            && (self.cells.len() == 1 || are_cells_distinct())
    }
}

impl CellWrite {
    /// Creates a write to the whole-key cell, with an empty causal context.
    pub(crate) fn whole_key(key: impl Into<Key>, content: Content) -> Self {
        Self { key: key.into(), field: Field::whole_key(), content, seen: Seen::default() }
    }

    /// Whether the key, field, value and expiry time are within the limits that members accept.
    #[inline]
    pub(crate) fn is_within_limits(&self) -> bool {
        self.key.len() <= KEY_BYTES_MAX
            && self.field.as_bytes().len() <= KEY_BYTES_MAX
            && self.content.bytes().len() <= VALUE_BYTES_MAX
            && self.seen.expired_until() < EXPIRED_UNTIL_MAX
    }

    /// About how many bytes the cell takes in a message.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        CELL_OVERHEAD_BYTES
            + self.key.len()
            + self.field.as_bytes().len()
            + self.content.bytes().len()
            + SEEN_ENTRY_BYTES * self.seen.entries().len()
    }
}

impl Key {
    /// Whether this is one of the store's internal keys rather than a client's.
    pub fn is_reserved(&self) -> bool {
        is_reserved(self)
    }

    /// Whether the key holds no client's data: it is reserved, or `compare --attach` writes it for a measurement.
    #[inline]
    pub(crate) fn is_internal(&self) -> bool {
        self.starts_with(RESERVED_PREFIX)
            && matches!(Database::of(self), Database::DEFAULT | Database::PROBES)
    }
}

impl Field {
    /// Returns the empty field, which names the whole-key cell.
    pub fn whole_key() -> Self {
        Self::new(&[])
    }

    /// The field named `bytes`; empty bytes name the whole key.
    #[inline]
    pub fn new(bytes: &[u8]) -> Self {
        let mut short = [0; INLINE_BYTES_MAX];
        Self(match short.get_mut(..bytes.len()) {
            Some(prefix) => {
                prefix.copy_from_slice(bytes);
                Name::Short { length: bytes.len() as u8, bytes: short }
            }
            None => Name::Long(bytes.into()),
        })
    }

    /// Whether this field names the whole-key cell.
    pub(crate) fn is_whole_key(&self) -> bool {
        matches!(self.0, Name::Short { length: 0, .. })
    }

    /// The bytes of the name.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Name::Short { length, bytes } => bytes.get(..usize::from(*length)).unwrap_or_default(),
            Name::Long(bytes) => bytes,
        }
    }
}

impl Content {
    /// The value, or `None` for a tombstone.
    pub fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Value(bytes) => Some(bytes),
            Self::Tombstone => None,
        }
    }

    /// Returns the value, or an empty slice for a tombstone.
    fn bytes(&self) -> &[u8] {
        self.value().unwrap_or_default()
    }
}

/// The time in `Seen::expired_until` must be below this, so that a later time always exists.
pub(crate) const EXPIRED_UNTIL_MAX: WallTime = WallTime(1 << 62);

/// The reserved origin of the entry in a `Seen` that stores `expired_until`. No writer has this origin.
const EXPIRY_ORIGIN: Origin = Origin(u64::MAX);

/// The reserved origin of the entry that tells a writer's peers which keyspace event the write causes. The entry's
/// sequence number is the event's code. The entry is removed before the cell is stored.
const EVENT_ORIGIN: Origin = Origin(u64::MAX - 1);

impl Seen {
    /// Attaches the code of a keyspace event. Does nothing if the context is full, because a real dot would be dropped.
    pub(crate) fn insert_event(&mut self, code: u64) {
        if self.entries().len() < SEEN_DOTS_MAX {
            self.insert(Dot { origin: EVENT_ORIGIN, seq: code });
        }
    }

    /// Removes and returns the code of a keyspace event, if one is attached.
    #[inline]
    pub(crate) fn take_event(&mut self) -> Option<u64> {
        let entries = self.0.as_mut()?;
        let index = entries.iter().position(|entry| entry.origin == EVENT_ORIGIN)?;
        let code = entries.remove(index).seq;
        self.0.take_if(|entries| entries.is_empty());
        Some(code)
    }

    /// Builds a context from its entries. Returns `None` if they are unsorted or too many.
    pub(crate) fn from_entries(entries: Vec<Dot>) -> Option<Self> {
        let is_sorted = entries.windows(2).all(|pair| pair[0].origin < pair[1].origin);
        let dot_count = entries.iter().filter(|entry| entry.origin != EXPIRY_ORIGIN).count();
        let is_within_limits = is_sorted && dot_count <= SEEN_DOTS_MAX;
        is_within_limits.then(|| Self((!entries.is_empty()).then(|| Box::new(entries))))
    }

    /// Returns the raw entries: the dots, followed by the special entries for an event and the expiry time, if any.
    pub(crate) fn entries(&self) -> &[Dot] {
        self.0.as_ref().map_or(&[], |entries| entries)
    }

    /// The dots, at most one per origin, in ascending order of the origins.
    pub fn iter(&self) -> impl Iterator<Item = Dot> {
        self.entries().iter().copied().filter(|entry| entry.origin < EVENT_ORIGIN)
    }

    /// Whether no write had been seen.
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Returns the time up to which the writer knew of the key's expirations, or zero if it knew of none.
    ///
    /// If the key expired at that time or earlier, the write has recreated the key, and must not be dropped with the
    /// key's old cells. See [`crate::protocol::lifecycle::expiry`].
    pub(crate) fn expired_until(&self) -> WallTime {
        let until = self.entries().last().filter(|entry| entry.origin == EXPIRY_ORIGIN);
        WallTime(until.map_or(0, |until| until.seq))
    }

    /// Records that the writer knew of the key's expirations up to `until`.
    pub(crate) fn insert_expired_until(&mut self, until: WallTime) {
        if until > WallTime(0) {
            self.insert(Dot { origin: EXPIRY_ORIGIN, seq: until.0 });
        }
    }

    /// Whether `dot`, or a later one of its origin, had been seen.
    pub fn contains(&self, dot: Dot) -> bool {
        self.entries().iter().any(|seen| seen.origin == dot.origin && seen.seq >= dot.seq)
    }

    /// Adds `dot`, and with it all earlier ones of its origin.
    pub fn insert(&mut self, dot: Dot) {
        self.insert_sparing(dot, None);
    }

    /// Adds the dot of the version that a write removes. The merge depends on it, so a full context drops another.
    pub(crate) fn insert_replaced(&mut self, dot: Dot) {
        self.insert_sparing(dot, Some(dot.origin));
    }

    #[inline]
    fn insert_sparing(&mut self, dot: Dot, spared: Option<Origin>) {
        // There is nearly always just one entry.
        let dots = self.0.get_or_insert_with(|| Box::new(Vec::with_capacity(1)));
        match dots.binary_search_by_key(&dot.origin, |seen| seen.origin) {
            Ok(index) => dots[index].seq = dots[index].seq.max(dot.seq),
            Err(index) => dots.insert(index, dot),
        }
        // Over the limit, drop the dot with the lowest sequence number. The expiry entry is last, and always stays.
        let has_expiry_entry = dots.last().is_some_and(|last| last.origin == EXPIRY_ORIGIN);
        let dot_count = dots.len() - usize::from(has_expiry_entry);
        if dot_count > SEEN_DOTS_MAX
            && let Some(lowest) =
                (0..dot_count).min_by_key(|it| (Some(dots[*it].origin) == spared, dots[*it].seq))
        {
            dots.remove(lowest);
        }
    }

    /// Adds everything in `other`.
    #[inline]
    pub(crate) fn merge(&mut self, other: &Self) {
        other.entries().iter().for_each(|entry| self.insert(*entry));
    }

    /// Returns a copy without the dots of the dropped origins, or `None` if there are no such dots.
    pub(crate) fn without(&self, is_dropped: impl Fn(Origin) -> bool) -> Option<Self> {
        let stays = |entry: &&Dot| entry.origin >= EVENT_ORIGIN || !is_dropped(entry.origin);
        let has_dropped_dot = !self.entries().iter().all(|entry| stays(&entry));
        has_dropped_dot
            .then(|| Self::from_entries(self.entries().iter().filter(stays).copied().collect()))
            .flatten()
    }

    /// Removes the entries that a write with this `dot` and the context `seen` already implies. Those are the entries
    /// that `seen` contains, and the entry of the write's own origin, whatever its sequence number.
    pub(crate) fn forget(&mut self, dot: Dot, seen: &Self) {
        if let Some(dots) = &mut self.0 {
            dots.retain(|ours| ours.origin != dot.origin && !seen.contains(*ours));
            if dots.is_empty() {
                self.0 = None;
            }
        }
    }
}

/// A field compares, orders and hashes as its bytes do. The whole-key field is the empty slice.
impl Borrow<[u8]> for Field {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl Deref for Field {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl Default for Field {
    fn default() -> Self {
        Self::whole_key()
    }
}

impl PartialEq for Field {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Field {}

impl PartialOrd for Field {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Field {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for Field {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl From<Vec<u8>> for Field {
    fn from(bytes: Vec<u8>) -> Self {
        Self::new(&bytes)
    }
}

impl From<Vec<u8>> for Content {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Value(bytes.into())
    }
}

impl From<&[u8]> for Key {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        Self(Field::new(bytes))
    }
}

impl From<&str> for Key {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl From<&[u8]> for Content {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        // Members of sets have no value, and share one static empty slice.
        Self::Value(if bytes.is_empty() { Arc::default() } else { bytes.into() })
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.escape_ascii())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key \"{self}\"")
    }
}

impl fmt::Debug for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_whole_key() {
            return f.write_str("whole key");
        }
        write!(f, "field \"{}\"", self.as_bytes().escape_ascii())
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tombstone => f.write_str("tombstone"),
            Self::Value(bytes) if bytes.len() <= DEBUG_VALUE_BYTES_MAX => {
                write!(f, "\"{}\"", bytes.escape_ascii())
            }
            Self::Value(bytes) => write!(f, "{} bytes", bytes.len()),
        }
    }
}

impl fmt::Debug for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Field::deserialize(deserializer).map(Self)
    }
}

impl Serialize for Field {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Field {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::new(<&serde_bytes::Bytes>::deserialize(deserializer)?))
    }
}

/// On the wire: nil for a tombstone, else the bytes.
impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.value().map(serde_bytes::Bytes::new).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = <Option<&serde_bytes::Bytes>>::deserialize(deserializer)?;
        Ok(bytes.map_or(Self::Tombstone, |bytes| Self::from(&bytes[..])))
    }
}

/// On the wire: a plain list of the entries, in order.
impl Serialize for Seen {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_deref().map_or(&[][..], Vec::as_slice).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Seen {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let dots = Vec::<Dot>::deserialize(deserializer)?;
        Self::from_entries(dots)
            .ok_or_else(|| serde::de::Error::custom("seen dots out of order, or too many"))
    }
}

/// A cell as the store keeps it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct StoredCell {
    pub(crate) stamp: Stamp,
    /// The sequence number of the cell's dot.
    pub(crate) seq: u64,
    pub(crate) cell: CellWrite,
    /// The other versions that this cell has beaten at this replica, beyond those that its writer had seen.
    pub(crate) beaten: Seen,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::stamp::{Epoch, Lamport};

    fn dot(origin: u64, seq: u64) -> Dot {
        Dot { origin: Origin(origin), seq }
    }

    fn write() -> Write {
        let cell = CellWrite::whole_key("k", Content::from(&b"v"[..]));
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(1), origin: Origin(1) };
        Write::new(stamp, 1, vec![cell])
    }

    #[test]
    fn a_write_round_trips() {
        let mut write = write();
        write.cells[0].seen.insert(dot(4, 2));
        write.cells.push(CellWrite { content: Content::Tombstone, ..write.cells[0].clone() });
        let bytes = rmp_serde::to_vec(&write).unwrap();
        assert_eq!(rmp_serde::from_slice::<Write>(&bytes).unwrap(), write);
    }

    #[test]
    fn malformed_writes_are_detected() {
        assert!(write().is_well_formed());
        // In the valid write, the sequence number and the Lamport counter are both 1. So covering a dot would cover dot
        // 0, and the sequence number 2 exceeds the counter.
        let mutations: [fn(&mut Write); 10] = [
            |write| (write.seq, write.stamp.lamport.0, write.covers) = (9, 9, COVERS_MAX + 1),
            |write| write.covers = 1,
            |write| write.seq = 0,
            |write| write.seq = 2,
            |write| write.seq = u64::MAX,
            |write| write.stamp.lamport.0 = 0,
            |write| write.cells.clear(),
            |write| write.cells.push(write.cells[0].clone()),
            |write| write.cells[0].key = Key::from(&vec![0; KEY_BYTES_MAX + 1][..]),
            |write| write.cells[0].field = Field::new(&vec![0; KEY_BYTES_MAX + 1]),
        ];
        for mutate in mutations {
            let mut write = write();
            mutate(&mut write);
            assert!(!write.is_well_formed(), "{write:?}");
        }
    }

    fn seen_of(dots: &[(u64, u64)]) -> Seen {
        let mut seen = Seen::default();
        dots.iter().for_each(|(origin, seq)| seen.insert(dot(*origin, *seq)));
        seen
    }

    fn dots() -> impl Strategy<Value = Vec<(u64, u64)>> {
        proptest::collection::vec((0..6u64, 1..9u64), 0..12)
    }

    proptest! {
        /// Within its bound, a `Seen` holds the greatest sequence number per origin, in any order of inserts and
        /// merges.
        #[test]
        fn seen_is_a_map_to_the_greatest_number(ours in dots(), theirs in dots(), implied in dots()) {
            let mut model = BTreeMap::new();
            for (origin, seq) in ours.iter().chain(&theirs) {
                let greatest = model.entry(*origin).or_insert(0);
                *greatest = (*greatest).max(*seq);
            }
            let mut one = seen_of(&ours);
            let mut other = seen_of(&theirs);
            let bytes = rmp_serde::to_vec(&one).unwrap();
            prop_assert_eq!(&rmp_serde::from_slice::<Seen>(&bytes).unwrap(), &one);
            let before = one.clone();
            one.merge(&other);
            other.merge(&before);
            other.merge(&one);
            prop_assert_eq!(&one, &other);
            prop_assert_eq!(one.is_empty(), model.is_empty());
            let expected: Vec<_> = model.iter().map(|(origin, seq)| dot(*origin, *seq)).collect();
            prop_assert_eq!(one.iter().collect::<Vec<_>>(), expected);
            for (origin, seq) in (0..6).flat_map(|origin| (1..9).map(move |seq| (origin, seq))) {
                let is_contained = model.get(&origin).is_some_and(|greatest| *greatest >= seq);
                prop_assert_eq!(one.contains(dot(origin, seq)), is_contained);
            }
            let implied = seen_of(&implied);
            one.forget(dot(2, 1), &implied);
            let remaining = model.into_iter().map(|(origin, seq)| dot(origin, seq));
            let remaining = remaining.filter(|dot| dot.origin != Origin(2) && !implied.contains(*dot));
            prop_assert_eq!(one.iter().collect::<Vec<_>>(), remaining.collect::<Vec<_>>());
        }
    }

    #[test]
    fn malformed_lists_of_seen_dots_are_refused() {
        let many: Vec<_> = (0..=SEEN_DOTS_MAX as u64).map(|origin| dot(origin, 1)).collect();
        for dots in [vec![dot(2, 1), dot(1, 1)], vec![dot(1, 1), dot(1, 2)], many.clone()] {
            let bytes = rmp_serde::to_vec(&dots).unwrap();
            assert!(rmp_serde::from_slice::<Seen>(&bytes).is_err());
        }
        let bytes = rmp_serde::to_vec(&many[1..]).unwrap();
        assert_eq!(rmp_serde::from_slice::<Seen>(&bytes).unwrap().iter().count(), SEEN_DOTS_MAX);
    }

    #[test]
    fn seen_keeps_the_last_dot_per_origin_and_a_bounded_number() {
        let mut seen = Seen::default();
        assert!(seen.is_empty() && std::mem::size_of::<Seen>() == 8);
        seen.insert(dot(1, 5));
        seen.insert(dot(1, 3));
        assert!(seen.contains(dot(1, 4)) && !seen.contains(dot(1, 6)) && !seen.contains(dot(2, 1)));
        let mut other = Seen::default();
        other.insert(dot(2, 7));
        seen.merge(&other);
        seen.forget(dot(1, 9), &Seen::default());
        assert_eq!(seen, other);
        seen.forget(dot(3, 1), &other);
        assert!(seen.is_empty());
        (0..200).for_each(|origin| seen.insert(dot(origin, origin + 1)));
        assert_eq!(seen.iter().count(), SEEN_DOTS_MAX);
        assert!(seen.contains(dot(199, 200)) && !seen.contains(dot(0, 1)));
    }
}
