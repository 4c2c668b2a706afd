//! Maps a stream to the cells of its key, and gives the stream commands typed access to them through `Stream`.
//!
//! The table is a storage format. A field begins with the byte `x` (`STREAM`) and a tag letter. Values are MessagePack,
//! and a struct is an array of its fields in their declared order.
//!
//! | Field | Value |
//! |---|---|
//! | `xm` | [`Meta`], which keeps even an empty stream in existence |
//! | `xe` ID | The entry's field names and values, alternating |
//! | `xg` group | [`Group`] |
//! | `xc` length group `00` consumer | When the consumer was last seen, in milliseconds since 1970 |
//! | `xp` length group ID | [`Pending`] |
//!
//! An ID takes 16 bytes, and the length of a group's name 2. Both are big-endian, so fields sort by ID.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::id::Id;
use crate::msgpack;
use crate::protocol::command::operation::{Answer, Argument, Execution, Refused, check_names};
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::role::STREAM;
use crate::protocol::store::Kind;

const META_FIELD: [u8; 2] = [STREAM, b'm'];

/// A stream's metadata.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Meta {
    pub(super) length: u64,
    /// The highest ID that was ever assigned, even if that entry was removed.
    pub(super) last: Id,
    /// The highest ID that `XDEL` has removed.
    pub(super) max_deleted: Id,
    /// How many entries were ever added.
    pub(super) added: u64,
}

/// The state of a consumer group.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Group {
    pub(super) last_delivered: Id,
    /// How many of all entries ever added the group has read, if that is known.
    pub(super) entries_read: Option<u64>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) consumer: ByteBuf,
    /// The time of the last delivery, in milliseconds since 1970.
    pub(super) delivered_at: u64,
    pub(super) deliveries: u64,
}

/// A handle on a stream that exists or is being created.
#[derive(Clone, Copy)]
pub(super) struct Stream<'k> {
    pub(super) key: &'k [u8],
    pub(super) meta: Meta,
}

/// The order in which a range of entries is read.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    OldestFirst,
    NewestFirst,
}

fn entry_field(id: Id) -> Vec<u8> {
    [&[STREAM, b'e'][..], &id.to_bytes()].concat()
}

fn group_field(group: &[u8]) -> Vec<u8> {
    [&[STREAM, b'g'], group].concat()
}

/// Builds the field `x`, `tag`, length of `group`, `group`, `rest`.
fn field_within_group(tag: u8, group: &[u8], rest: &[u8]) -> Vec<u8> {
    [&[STREAM, tag][..], &u16::try_from(group.len()).unwrap_or(u16::MAX).to_be_bytes(), group, rest]
        .concat()
}

/// Builds a consumer's field. Its name is preceded by a zero byte, so that `Stream::consumers` can read all of a
/// group's consumers as one range: from the field that ends in that byte 0 to the one that ends in 1.
fn consumer_field(group: &[u8], consumer: &[u8]) -> Vec<u8> {
    field_within_group(b'c', group, &[&[0], consumer].concat())
}

fn pending_field(group: &[u8], id: Id) -> Vec<u8> {
    field_within_group(b'p', group, &id.to_bytes())
}

/// Decodes a cell's value. A malformed value yields the default.
fn decode<T: DeserializeOwned + Default>(value: &[u8]) -> T {
    msgpack::decode(value).unwrap_or_default()
}

/// Builds the reply `[id, [field, value, ...]]`.
fn entry_answer(id: Id, value: &[u8]) -> Answer {
    Answer::Array(vec![
        id.into(),
        Answer::bulks(msgpack::decode::<Vec<Argument<'_>>>(value).unwrap_or_default()),
    ])
}

/// Refuses a group and consumer whose names together do not fit a field.
pub(super) fn check_name_lengths(group: &[u8], consumer: &[u8]) -> Result<(), Refused> {
    check_names([pending_field(group, Id::MIN), consumer_field(group, consumer)])
}

impl<'k> Stream<'k> {
    /// Returns `None` if the key does not exist, and fails if it is not a stream. The store's kind for streams is
    /// `Kind::Other`.
    pub(super) fn open(cx: &Execution<'_>, key: &'k [u8]) -> Result<Option<Self>, Refused> {
        cx.read_as(key, Kind::Other, |view| {
            view.kind().map(|_| Self {
                key,
                meta: view.value(&Field::new(&META_FIELD)).map(decode).unwrap_or_default(),
            })
        })
    }

    /// Writes the stream's [`Meta`], which creates the stream if it is new.
    pub(super) fn save(&self, cx: &mut Execution<'_>) {
        self.put(cx, &META_FIELD, &self.meta);
    }

    /// Prepares an absent key for a new stream. Streams do not merge, so this writes a tombstone that supersedes any
    /// older cells of the key.
    pub(super) fn create(cx: &mut Execution<'_>, key: &'k [u8]) -> Self {
        cx.replace_absent_key(key);
        Self { key, meta: Meta::default() }
    }

    fn put(&self, cx: &mut Execution<'_>, field: &[u8], value: &impl Serialize) {
        let bytes = msgpack::encode(value);
        cx.put(self.key, Field::new(field), bytes.into());
    }

    fn get<T>(&self, cx: &Execution<'_>, field: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        cx.read(self.key, |view| view.value(&Field::new(field)).map(read))
    }

    /// Deletes a cell. Returns whether it existed.
    fn remove(&self, cx: &mut Execution<'_>, field: &[u8]) -> bool {
        self.get(cx, field, |_| ())
            .map(|()| cx.put(self.key, Field::new(field), Content::Tombstone))
            .is_some()
    }

    /// Reads the cells with fields from `prefix` to `end`. Returns the rest of each field after `prefix`, with its
    /// decoded value.
    fn read_range<T: DeserializeOwned + Default>(
        &self,
        cx: &Execution<'_>,
        prefix: &[u8],
        end: &[u8],
    ) -> Vec<(Vec<u8>, T)> {
        let decode_entry = |(field, value): (&[u8], &[u8])| {
            (field.get(prefix.len()..).unwrap_or_default().to_vec(), decode(value))
        };
        cx.read(self.key, |view| view.stream_range(prefix, end).map(decode_entry).collect())
    }

    pub(super) fn add_entry(&self, cx: &mut Execution<'_>, id: Id, fields: &[Argument<'_>]) {
        self.put(cx, &entry_field(id), &fields);
    }

    pub(super) fn remove_entry(&self, cx: &mut Execution<'_>, id: Id) -> bool {
        self.remove(cx, &entry_field(id))
    }

    pub(super) fn entry(&self, cx: &Execution<'_>, id: Id) -> Option<Answer> {
        self.get(cx, &entry_field(id), |value| entry_answer(id, value))
    }

    /// Calls `read` with the IDs and values of the entries from `first` to `last`.
    fn scan<T>(
        &self,
        cx: &Execution<'_>,
        (first, last): (Id, Id),
        direction: Direction,
        read: impl FnOnce(&mut dyn Iterator<Item = (Id, &[u8])>) -> T,
    ) -> T {
        cx.read(self.key, |view| {
            let mut entries = view
                .stream_range(&entry_field(first), &entry_field(last))
                .map(|(field, value)| (Id::from_field_suffix(field), value));
            match direction {
                Direction::OldestFirst => read(&mut entries),
                Direction::NewestFirst => read(&mut entries.rev()),
            }
        })
    }

    /// Returns up to `count` entries of a range, as replies. Fails if they are too large for one answer.
    pub(super) fn entries(
        &self,
        cx: &Execution<'_>,
        range: (Id, Id),
        direction: Direction,
        count: usize,
    ) -> Result<Vec<Answer>, Refused> {
        let answers = |entries: &mut dyn Iterator<Item = (Id, &[u8])>| {
            Answer::collect_bounded(
                Answer::Array,
                entries.take(count).map(|(id, value)| entry_answer(id, value)),
            )
        };
        match self.scan(cx, range, direction, answers) {
            Answer::Array(entries) => Ok(entries),
            _ => Err(Refused::TooMuch),
        }
    }

    /// Returns the IDs of up to `count` entries of a range.
    pub(super) fn ids(
        &self,
        cx: &Execution<'_>,
        range: (Id, Id),
        direction: Direction,
        count: usize,
    ) -> Vec<Id> {
        self.scan(cx, range, direction, |entries| entries.take(count).map(|(id, _)| id).collect())
    }

    /// Returns the ID of the first entry, or `0-0` if the stream is empty.
    pub(super) fn first_id(&self, cx: &Execution<'_>) -> Id {
        self.ids(cx, (Id::MIN, Id::MAX), Direction::OldestFirst, 1).pop().unwrap_or_default()
    }

    pub(super) fn group(&self, cx: &Execution<'_>, name: &[u8]) -> Option<Group> {
        self.get(cx, &group_field(name), decode)
    }

    /// Returns all groups with their names. The range ends at `h`, the byte after their tag.
    pub(super) fn groups(&self, cx: &Execution<'_>) -> Vec<(Vec<u8>, Group)> {
        self.read_range(cx, &[STREAM, b'g'], &[STREAM, b'h'])
    }

    pub(super) fn save_group(&self, cx: &mut Execution<'_>, name: &[u8], group: Group) {
        self.put(cx, &group_field(name), &group);
    }

    /// Deletes a group with its consumers and pending entries. Returns whether it existed.
    pub(super) fn remove_group(&self, cx: &mut Execution<'_>, name: &[u8]) -> bool {
        for (consumer, _) in self.consumers(cx, name) {
            self.remove_consumer(cx, name, &consumer);
        }
        for (id, _) in self.all_pending(cx, name) {
            self.acknowledge(cx, name, id);
        }
        self.remove(cx, &group_field(name))
    }

    /// Returns the consumers of a group, and when each was last seen.
    pub(super) fn consumers(&self, cx: &Execution<'_>, group: &[u8]) -> Vec<(Vec<u8>, u64)> {
        self.read_range(
            cx,
            &field_within_group(b'c', group, &[0]),
            &field_within_group(b'c', group, &[1]),
        )
    }

    pub(super) fn has_consumer(&self, cx: &Execution<'_>, group: &[u8], consumer: &[u8]) -> bool {
        self.get(cx, &consumer_field(group, consumer), |_| ()).is_some()
    }

    /// Creates a consumer, or updates its last-seen time.
    pub(super) fn touch_consumer(&self, cx: &mut Execution<'_>, group: &[u8], consumer: &[u8]) {
        let is_new = !self.has_consumer(cx, group, consumer);
        // Only a new consumer causes a keyspace event, and the caller's later writes must not repeat it. `set_events`
        // takes one event for values and one for tombstones, and an empty name adds none.
        cx.set_events(if is_new { "xgroup-createconsumer" } else { "" }, "");
        self.put(cx, &consumer_field(group, consumer), &cx.now().0);
        cx.set_events("", "");
    }

    pub(super) fn remove_consumer(&self, cx: &mut Execution<'_>, group: &[u8], consumer: &[u8]) {
        self.remove(cx, &consumer_field(group, consumer));
    }

    pub(super) fn pending(&self, cx: &Execution<'_>, group: &[u8], id: Id) -> Option<Pending> {
        self.get(cx, &pending_field(group, id), decode)
    }

    /// Returns up to `count` pending entries of a range that `is_wanted` accepts.
    pub(super) fn pending_in(
        &self,
        cx: &Execution<'_>,
        group: &[u8],
        (first, last): (Id, Id),
        count: usize,
        is_wanted: impl Fn(&Pending) -> bool,
    ) -> Vec<(Id, Pending)> {
        cx.read(self.key, |view| {
            let cells =
                view.stream_range(&pending_field(group, first), &pending_field(group, last));
            let cells = cells.map(|(field, value)| (Id::from_field_suffix(field), decode(value)));
            cells.filter(|(_, pending)| is_wanted(pending)).take(count).collect()
        })
    }

    pub(super) fn all_pending(&self, cx: &Execution<'_>, group: &[u8]) -> Vec<(Id, Pending)> {
        self.pending_in(cx, group, (Id::MIN, Id::MAX), usize::MAX, |_| true)
    }

    pub(super) fn save_pending(
        &self,
        cx: &mut Execution<'_>,
        group: &[u8],
        id: Id,
        pending: &Pending,
    ) {
        self.put(cx, &pending_field(group, id), pending);
    }

    /// Removes an entry from a group's pending entries. Returns whether it was pending.
    pub(super) fn acknowledge(&self, cx: &mut Execution<'_>, group: &[u8], id: Id) -> bool {
        self.remove(cx, &pending_field(group, id))
    }
}
