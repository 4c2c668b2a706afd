//! Keys of any kind: deleting, renaming, deadlines, and looking through all of them.
//!
//! A deadline is a cell of its own beside the value, because it holds for the whole key: EXPIRE on a
//! hash of a million fields is one cell. SET and DEL cover it as they cover everything older; of an
//! EXPIRE and a SET that did not know of each other the one with the greater stamp decides: if it is
//! the EXPIRE, the new value has the deadline, if it is the SET, it has none.
//!
//! A key whose deadline has passed shows nothing, by the time of the moment, without any further
//! write. The first write to it begins with an end, or in strong mode with a deletion, so nothing of it comes back.

use serde::{Deserialize, Serialize};

use super::execution::Execution;
use super::{ANSWER_BYTES_MAX, Answer, Argument, Refused, Why};
use crate::protocol::command::change::REPLACED;
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::database::Database;
use crate::protocol::model::{glob, role};
use crate::protocol::store::Kind;

use super::Mode;
use super::execution::SCANNED_MAX;

/// How many slots are tried when a random key is wanted, before the next that has one will do.
const TRIES_MAX: usize = 1_000;

/// On which condition a deadline is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Only {
    /// On none.
    #[default]
    Always,
    /// If there is none.
    Absent,
    /// If there is one.
    Present,
    /// If it is later than the one there is.
    Later,
    /// If it is earlier than the one there is, or there is none.
    Earlier,
    /// If there is one, and it is earlier than that.
    PresentEarlier,
}

/// When a key is to end, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ends {
    /// Since 1970; what lies before that has passed.
    At(i64),
    /// From the operation's moment on.
    After(i64),
}

impl Ends {
    /// In milliseconds since 1970.
    pub(super) fn at(self, cx: &Execution<'_>) -> u64 {
        match self {
            Self::At(at) => u64::try_from(at).unwrap_or(0),
            Self::After(after @ ..=0) => cx.now().0.saturating_add_signed(after),
            Self::After(after) => cx.ttl_start().0.saturating_add_signed(after),
        }
    }
}

/// An operation on keys of any kind.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is the command of that name, its fields are its arguments")]
pub enum Keys<'a> {
    Delete(#[serde(borrow)] Vec<Argument<'a>>),
    /// EXISTS and TOUCH; a key that is named twice counts twice.
    Exists(#[serde(borrow)] Vec<Argument<'a>>),
    Type(#[serde(borrow)] Argument<'a>),
    Rename {
        #[serde(borrow)]
        from: Argument<'a>,
        to: Argument<'a>,
        /// RENAMENX.
        absent: bool,
    },
    Copy {
        #[serde(borrow)]
        from: Argument<'a>,
        to: Argument<'a>,
        replace: bool,
    },
    /// EXPIRE and its relatives.
    Expire {
        #[serde(borrow)]
        key: Argument<'a>,
        ends: Ends,
        only: Only,
    },
    Persist(#[serde(borrow)] Argument<'a>),
    /// TTL and PTTL.
    TimeToLive {
        #[serde(borrow)]
        key: Argument<'a>,
        milliseconds: bool,
    },
    /// EXPIRETIME and PEXPIRETIME.
    ExpireTime {
        #[serde(borrow)]
        key: Argument<'a>,
        milliseconds: bool,
    },
    Encoding(#[serde(borrow)] Argument<'a>),
    Memory(#[serde(borrow)] Argument<'a>),
    /// DBSIZE.
    Size,
    Random,
    /// KEYS.
    All {
        #[serde(borrow)]
        pattern: Argument<'a>,
    },
    Scan {
        cursor: u64,
        count: u64,
        #[serde(borrow)]
        pattern: Option<Argument<'a>>,
        /// The only kind that is wanted; an unknown word finds nothing.
        #[serde(borrow)]
        kind: Option<Argument<'a>>,
    },
    /// FLUSHALL.
    Flush,
    /// OBJECT with what there is nothing to tell of.
    Inside {
        #[serde(borrow)]
        key: Argument<'a>,
        wanted: Inside,
    },
    /// A command that looks at its key before it reads its other arguments, with which something is wrong.
    Faulty {
        #[serde(borrow)]
        key: Argument<'a>,
        /// The kind of value that it is for.
        kind: Kind,
        /// What it answers without the key.
        absent: Answer,
        /// What it answers with it.
        fault: Refused,
    },
    /// WATCH: the [`Version`](super::Version) of each.
    Versions(#[serde(borrow)] Vec<Argument<'a>>),
}

/// What OBJECT tells about the inside of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Inside {
    /// How many share it: each value is its key's own.
    References,
    /// How often it is used, which is not noted.
    Frequency,
    /// For how long it has not been used, which is not noted.
    IdleTime,
}

impl<'a> Keys<'a> {
    pub(super) fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Delete(_)
                | Self::Rename { .. }
                | Self::Copy { .. }
                | Self::Expire { .. }
                | Self::Persist(_)
                | Self::Flush
        )
    }

    /// Whether it may take more memory; see [`super::Operation::may_grow`].
    pub(super) fn may_grow(&self) -> bool {
        matches!(self, Self::Copy { .. })
    }

    /// Whether it reads more than the keys that it names.
    pub(super) fn needs_store(&self) -> bool {
        matches!(self, Self::Size | Self::Random | Self::All { .. } | Self::Scan { .. })
    }

    pub(super) fn needs_order(&self) -> Option<Why> {
        match self {
            Self::Rename { .. } | Self::Copy { .. } => Some(Why::Condition),
            Self::Expire { only, .. } if *only != Only::Always => Some(Why::Condition),
            _ => None,
        }
    }

    pub(super) fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::Delete(keys) | Self::Exists(keys) | Self::Versions(keys) => keys.clone(),
            Self::Rename { from, to, .. } | Self::Copy { from, to, .. } => vec![*from, *to],
            Self::Type(key)
            | Self::Persist(key)
            | Self::Encoding(key)
            | Self::Memory(key)
            | Self::Inside { key, .. }
            | Self::Faulty { key, .. }
            | Self::Expire { key, .. }
            | Self::TimeToLive { key, .. }
            | Self::ExpireTime { key, .. } => vec![*key],
            Self::Size | Self::Random | Self::All { .. } | Self::Scan { .. } | Self::Flush => {
                Vec::new()
            }
        }
    }

    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Result<Answer, Refused> {
        Ok(match self {
            Self::Delete(keys) => {
                let mut keys = keys.clone();
                keys.sort_unstable();
                keys.dedup();
                Answer::count(keys.iter().filter(|key| cx.delete(key)).count())
            }
            Self::Exists(keys) => {
                Answer::count(keys.iter().filter(|key| cx.kind(key).is_some()).count())
            }
            Self::Type(key) => Answer::Status(cx.kind(key).map_or("none", Kind::name).to_owned()),
            Self::Rename { from, to, absent } => return rename(cx, from, to, *absent),
            Self::Copy { from, to, replace } => {
                if from == to {
                    return Err(Refused::SameKey);
                }
                let copied = cx.kind(from).is_some() && (*replace || cx.kind(to).is_none());
                if copied {
                    Snapshot::of(cx, from).write(cx, to, "copy_to");
                }
                Answer::flag(copied)
            }
            Self::Expire { key, ends, only } => expire(cx, key, *ends, *only),
            Self::Persist(key) => Answer::flag(cx.persist(key)),
            Self::TimeToLive { key, milliseconds } => {
                let now = cx.ttl_start().0;
                time_of(cx, key, |deadline| told(deadline.saturating_sub(now), *milliseconds))
            }
            Self::ExpireTime { key, milliseconds } => {
                time_of(cx, key, |deadline| told(deadline, *milliseconds))
            }
            Self::Encoding(key) => cx.look(key, |shown| match shown.kind() {
                None => Answer::Nil,
                Some(_) => Answer::bulk(shown.encoding()),
            }),
            Self::Memory(key) => cx.look(key, |shown| match shown.kind() {
                None => Answer::Nil,
                // A script may store the answer.
                Some(_) if cx.mode() == Mode::Strong && cx.is_staged() => {
                    Answer::count(key.len() + shown.bytes_max())
                }
                Some(_) => Answer::count(shown.footprint()),
            }),
            Self::Inside { key, wanted } => match (cx.kind(key), wanted) {
                (None, _) => Answer::Nil,
                (_, Inside::References) => Answer::Integer(1),
                (_, Inside::Frequency) => return Err(Refused::NoFrequency),
                (_, Inside::IdleTime) => return Err(Refused::NoIdleTime),
            },
            Self::Faulty { key, kind, absent, fault } => {
                match cx.look_for(key, *kind, |shown| shown.kind().is_some())? {
                    true => return Err(*fault),
                    false => absent.clone(),
                }
            }
            Self::Versions(keys) => {
                let version = |key: &Argument<'_>| Answer::Integer(cx.version(key).0.cast_signed());
                Answer::Array(keys.iter().map(version).collect())
            }
            Self::Size => Answer::count(cx.keys_shown()),
            Self::Random => random(cx),
            Self::All { pattern } => matching(Some(*pattern), None, |found| cx.each_key(found))?.1,
            Self::Scan { cursor, count, pattern, kind } => {
                let count = usize::try_from(*count).unwrap_or(SCANNED_MAX);
                let (next, names) =
                    matching(*pattern, *kind, |found| cx.scan(*cursor, count, found))?;
                Answer::Array(vec![Answer::bulk(next.to_string()), names])
            }
            Self::Flush => {
                cx.flush(|_| true);
                Answer::Ok
            }
        })
    }
}

/// A time in milliseconds as it is told, seconds to the nearest.
fn told(time: u64, milliseconds: bool) -> u64 {
    if milliseconds { time } else { time.saturating_add(500) / 1_000 }
}

/// A time in a key's deadline: -2 if there is no key, -1 if it has no deadline.
fn time_of(cx: &Execution<'_>, key: &[u8], time: impl FnOnce(u64) -> u64) -> Answer {
    cx.look(key, |shown| match (shown.kind(), shown.deadline()) {
        (None, _) => Answer::Integer(-2),
        (_, None) => Answer::Integer(-1),
        (_, Some(deadline)) => Answer::Integer(i64::try_from(time(deadline)).unwrap_or(i64::MAX)),
    })
}

fn expire(cx: &mut Execution<'_>, key: &[u8], ends: Ends, only: Only) -> Answer {
    if cx.kind(key).is_none() {
        return Answer::Integer(0);
    }
    let at = ends.at(cx);
    let old = cx.look(key, |shown| shown.deadline());
    let done = match (only, old) {
        (Only::Always, _) => true,
        (Only::Absent, old) => old.is_none(),
        (Only::Present, old) => old.is_some(),
        (Only::Later, old) => old.is_some_and(|old| at > old),
        (Only::Earlier, old) => old.is_none_or(|old| at < old),
        (Only::PresentEarlier, old) => old.is_some_and(|old| at < old),
    };
    if done {
        cx.expire(key, at);
    }
    Answer::flag(done)
}

fn rename(cx: &mut Execution<'_>, from: &[u8], to: &[u8], absent: bool) -> Result<Answer, Refused> {
    if cx.kind(from).is_none() {
        return Err(Refused::NoKey);
    }
    let done = !absent || cx.kind(to).is_none();
    if done && from != to {
        let value = Snapshot::of(cx, from);
        cx.name_events("", "rename_from");
        cx.delete(from);
        value.write(cx, to, "rename_to");
    }
    Ok(if absent { Answer::flag(done) } else { Answer::Ok })
}

/// A copy of a key's value and deadline.
pub(in crate::protocol::command) struct Snapshot {
    cells: Vec<(Field, Vec<u8>)>,
    deadline: Option<u64>,
}

impl Snapshot {
    pub(in crate::protocol::command) fn of(cx: &Execution<'_>, key: &[u8]) -> Self {
        cx.look(key, |shown| Self { cells: shown.copied(cx.origin()), deadline: shown.deadline() })
    }

    /// Replaces a key with the copy, as the keyspace event `event`.
    pub(in crate::protocol::command) fn write(
        self,
        cx: &mut Execution<'_>,
        key: &[u8],
        event: &'static str,
    ) {
        cx.name_events(event, REPLACED);
        // What the other name had goes, so the whole key is written. An import leaves what it has not seen.
        if cx.context.is_copy && cx.kind(key).is_none() {
            cx.begin(key);
        } else if !self.cells.iter().any(|(field, _)| field.is_whole_key()) {
            cx.put(key, Field::whole_key(), Content::Tombstone);
        }
        for (field, value) in self.cells {
            cx.put(key, field, Content::from(value));
        }
        if let Some(deadline) = self.deadline {
            cx.put(key, role::deadline_field(), Content::from(&role::deadline_value(deadline)[..]));
        }
    }
}

fn random(cx: &mut Execution<'_>) -> Answer {
    if !cx.is_staged()
        && let Some(store) = cx.store()
    {
        if cx.keys_shown() == 0 {
            return Answer::Nil;
        }
        let (database, now) = (cx.context.database, cx.now());
        let name_in = |slot| {
            let (stored, _) = store.shown_in(slot, now)?;
            let (of, name) = Database::split(&stored);
            (of == database).then(|| name.to_vec())
        };
        for _ in 0..TRIES_MAX {
            if let Some(name) = name_in(cx.below(store.slots())) {
                return Answer::bulk(name);
            }
        }
        // Hardly any slot has a key that shows: the next one will do.
        let from = cx.below(store.slots());
        return Answer::bulk_or_nil((from..store.slots()).chain(0..from).find_map(name_in));
    }
    // Some are a batch's own. One random draw decides among the names in their order, and not in that of the
    // slots: what later operations of the batch throw must be the same at every replica.
    let mut keys = Vec::new();
    cx.each_key(|key, _| keys.push(key.to_vec()));
    if keys.is_empty() {
        return Answer::Nil;
    }
    let at = cx.below(keys.len());
    let (_, key, _) = keys.select_nth_unstable(at);
    Answer::bulk(&**key)
}

/// The result of `walk`, and the names that match among those that it finds.
fn matching<T>(
    pattern: Option<Argument<'_>>,
    kind: Option<Argument<'_>>,
    walk: impl FnOnce(&mut dyn FnMut(&[u8], Kind)) -> T,
) -> Result<(T, Answer), Refused> {
    let (mut names, mut bytes) = (Vec::new(), 0);
    // A pattern that matches everything need not be tried.
    let pattern = pattern.filter(|pattern| pattern.0 != b"*");
    let next = walk(&mut |key, of_kind| {
        let wanted = kind.is_none_or(|kind| of_kind.name().as_bytes().eq_ignore_ascii_case(&kind));
        if wanted && pattern.is_none_or(|pattern| glob::matches(&pattern, key)) {
            bytes += key.len();
            if bytes <= ANSWER_BYTES_MAX {
                names.push(Answer::bulk(key));
            }
        }
    });
    if bytes > ANSWER_BYTES_MAX { Err(Refused::TooMuch) } else { Ok((next, Answer::Array(names))) }
}
