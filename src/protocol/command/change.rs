//! Derives Redis keyspace events (`Change`) from written cells, and decodes cells for display (`Told`).
//!
//! Every replica must report a write's event, but only the writer knows the command. So each kind of cell has a
//! *default event*, such as `hset` for a hash field. Where several commands write the same cells, as `RPOP` and `LREM`
//! do, the writer attaches the event's code to the cell as a *hint*. Hints travel with pushes and are never stored, so
//! a write that arrives by anti-entropy is reported under the cell's default event.

use crate::protocol::model::cell::{CellWrite, Content, Field, Key};
use crate::protocol::model::role;
use crate::protocol::model::role::Role;

/// The event of a key that was deleted to free memory.
pub(crate) const EVICTED: &str = "evicted";

/// The hint for a tombstone that clears the destination of a command such as `SUNIONSTORE`. It is not a real event:
/// nothing is reported if the same write fills the key again, and `del` is reported otherwise.
pub(crate) const REPLACED: &str = "replaced";

/// The events that hints can name, each with its class letter in Redis' `notify-keyspace-events`. A hint's code is its
/// index in this list, so new events must be appended.
#[rustfmt::skip]
const HINT_EVENTS: &[(&str, char)] = &[
    (REPLACED, 'g'), (EVICTED, 'e'), ("rename_from", 'g'), ("rename_to", 'g'), ("move_from", 'g'), ("move_to", 'g'),
    ("copy_to", 'g'), ("set", '$'), ("incrby", '$'), ("incrbyfloat", '$'), ("append", '$'), ("setrange", '$'),
    ("setbit", '$'), ("pfadd", '$'), ("hincrby", 'h'), ("hincrbyfloat", 'h'), ("spop", 's'), ("sinterstore", 's'),
    ("sunionstore", 's'), ("sdiffstore", 's'), ("lpush", 'l'), ("rpush", 'l'), ("lpop", 'l'), ("rpop", 'l'),
    ("lset", 'l'), ("linsert", 'l'), ("ltrim", 'l'), ("sortstore", 'l'), ("zincr", 'z'), ("zpopmin", 'z'),
    ("zpopmax", 'z'), ("zremrangebyrank", 'z'), ("zremrangebyscore", 'z'), ("zremrangebylex", 'z'),
    ("zrangestore", 'z'), ("zunionstore", 'z'), ("zinterstore", 'z'), ("zdiffstore", 'z'), ("xadd", 't'),
    ("xtrim", 't'), ("xdel", 't'), ("xsetid", 't'), ("xgroup-create", 't'), ("xgroup-setid", 't'),
    ("xgroup-destroy", 't'), ("xgroup-createconsumer", 't'), ("xgroup-delconsumer", 't'),
];

/// Attaches a hint to a cell: `value_event` if the cell has a value, and otherwise `tombstone_event`. Attaches none if
/// that name is empty or is the cell's default event.
#[inline]
pub(crate) fn attach_hint(cell: &mut CellWrite, value_event: &str, tombstone_event: &str) {
    let name = if cell.content.value().is_some() { value_event } else { tombstone_event };
    if name.is_empty()
        || Change::default_for(&cell.field, &cell.content)
            .is_some_and(|default| default.name == name)
    {
        return;
    }
    let code = HINT_EVENTS.iter().position(|(event, _)| *event == name);
    debug_assert!(code.is_some(), "the event {name} has no code");
    // The hint travels as a special entry in the cell's causal context.
    code.into_iter().for_each(|code| cell.seen.insert_event(code as u64));
}

/// A keyspace event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change {
    /// The event's name in Redis.
    pub name: &'static str,
    /// The letter of the event's class in Redis' `notify-keyspace-events`.
    pub class: char,
}

/// Keys with their events, in the order in which the events occurred.
pub(crate) type Changes = Vec<(Key, Change)>;

impl Change {
    /// The key was deleted.
    pub const DELETED: Self = Self { name: "del", class: 'g' };
    /// The key has expired, by the clock of the node that reports the event.
    pub const EXPIRED: Self = Self { name: "expired", class: 'x' };

    /// Returns the event of a cell that arrived with the hint code `hint`. `is_last_cell_of_key` is false if the
    /// write's next cell belongs to the same key.
    pub(crate) fn from_hint(
        hint: Option<u64>,
        field: &Field,
        content: &Content,
        is_last_cell_of_key: bool,
    ) -> Option<Self> {
        match hint.and_then(|code| HINT_EVENTS.get(usize::try_from(code).ok()?)) {
            Some((REPLACED, _)) if !is_last_cell_of_key => Some(Self::SILENT),
            Some((REPLACED, _)) | None => Self::default_for(field, content),
            Some(&(name, class)) => Some(Self { name, class }),
        }
    }

    /// Whether the event already implies that the key is gone, so that no `del` follows.
    pub(crate) fn is_removal(self) -> bool {
        matches!(self.name, "del" | EVICTED | "rename_from" | "move_from")
    }

    /// A placeholder for a cell that causes no event: it clears a key that the same write fills again.
    pub(crate) const SILENT: Self = Self { name: REPLACED, class: 'g' };

    /// Returns the default event for writing `content` to `field`, or `None` for a cell that is internal.
    pub(crate) fn default_for(field: &Field, content: &Content) -> Option<Self> {
        let bytes = field.as_bytes();
        let has_value = content.value().is_some();
        let (name, class) = match (field.is_whole_key(), Role::of(bytes), has_value) {
            (true, _, true) => ("set", '$'),
            (true, _, false) => return Some(Self::DELETED),
            (_, Role::Count, true) => ("incrby", '$'),
            (_, Role::Deadline, _) => match content.value().map(role::deadline) {
                Some(Some(_)) => ("expire", 'g'),
                // The removal of one origin's deadline is part of another change.
                None if bytes != role::SHARED_DEADLINE => return None,
                _ => ("persist", 'g'),
            },
            (_, Role::Hash, true) => ("hset", 'h'),
            (_, Role::Hash, false) => ("hdel", 'h'),
            (_, Role::Set, true) => ("sadd", 's'),
            (_, Role::Set, false) => ("srem", 's'),
            // `LPUSH` gives a new list's elements negative position numbers, and counts down from there.
            (_, Role::List, true) => match role::list_position(bytes) {
                Some(position) if position.number < 0 => ("lpush", 'l'),
                _ => ("rpush", 'l'),
            },
            (_, Role::List, false) => ("lrem", 'l'),
            (_, Role::Sorted, true) => ("zadd", 'z'),
            (_, Role::Sorted, false) => ("zrem", 'z'),
            (_, Role::Count, false) | (_, Role::EndMarker | Role::Other, _) => return None,
        };
        Some(Self { name, class })
    }
}

/// A decoded cell: the event, name and value that a client would recognize, without internal metadata. Reports of
/// orphans and conflicts show cells in this form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Told {
    /// The Redis keyspace event for the cell, or `none` for an internal cell.
    pub change: &'static str,
    /// The hash field or member that the cell belongs to, if any.
    pub name: Option<Vec<u8>>,
    /// The cell's value, if it has one. For a counter this is the amount that its writer has added. For a TTL it is the
    /// expiry time in milliseconds since 1970.
    pub value: Option<Vec<u8>>,
}

impl Told {
    /// Decodes a cell.
    pub(crate) fn of(field: &Field, content: &Content) -> Self {
        let bytes = field.as_bytes();
        let role = if field.is_whole_key() { Role::Other } else { Role::of(bytes) };
        let name = match role {
            Role::Hash | Role::Sorted => Some(role::name(bytes)),
            Role::Set => role::split_set_field(bytes).map(|(member, _)| member),
            Role::Deadline | Role::EndMarker | Role::Count | Role::List | Role::Other => None,
        };
        let value = content.value().and_then(|value| match role {
            Role::Set => None,
            Role::Deadline => role::deadline(value).map(|it| it.to_string().into_bytes()),
            Role::Count => Some(role::count_total(value).to_string().into_bytes()),
            Role::Sorted => Some(role::score(value).to_string().into_bytes()),
            Role::EndMarker | Role::Hash | Role::List | Role::Other => Some(value.to_vec()),
        });
        let change = Change::default_for(field, content).map_or("none", |change| change.name);
        Self { change, name: name.map(<[u8]>::to_vec), value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::id::Origin;

    /// Every kind of cell decodes to its event, name and value, without internal metadata.
    #[test]
    fn cells_decode_to_their_client_visible_form() {
        let decode = |field: Field, value: Option<&[u8]>| {
            let content = value.map_or(Content::Tombstone, |value| Content::Value(value.into()));
            let Told { change, name, value } = Told::of(&field, &content);
            let text =
                |bytes: Option<Vec<u8>>| bytes.map(|bytes| String::from_utf8(bytes).unwrap());
            (change, text(name), text(value))
        };
        let some = |text: &str| Some(text.to_owned());
        let origin = Origin(7);
        let place = role::ListPosition { number: 1, origin, index: 0 };
        let counts = role::count_value(-3, None);
        let count = counts.value().unwrap();
        assert_eq!(decode(Field::whole_key(), Some(b"v")), ("set", None, some("v")));
        assert_eq!(decode(Field::whole_key(), None), ("del", None, None));
        assert_eq!(decode(role::hash_field(b"f"), Some(b"v")), ("hset", some("f"), some("v")));
        assert_eq!(decode(role::hash_field(b"f"), None), ("hdel", some("f"), None));
        assert_eq!(decode(role::set_field(b"m", origin), Some(b"")), ("sadd", some("m"), None));
        assert_eq!(decode(role::count_field(origin), Some(count)), ("incrby", None, some("-3")));
        assert_eq!(decode(role::list_field(place), Some(b"e")), ("rpush", None, some("e")));
        let score = role::score_value(1.5);
        assert_eq!(
            decode(role::sorted_field(b"m"), Some(&score)),
            ("zadd", some("m"), some("1.5"))
        );
        let (deadline, own) = (12u64.to_be_bytes(), role::deadline_field(Origin(1)));
        assert_eq!(decode(own.clone(), Some(&deadline)), ("expire", None, some("12")));
        assert_eq!(decode(own, Some(b"")), ("persist", None, None));
    }
}
