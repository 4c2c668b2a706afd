//! Operations on keys of any type: deleting, renaming, TTLs and scans.
//!
//! A key's expiry time, its *deadline*, is a separate cell, so `EXPIRE` on a hash of a million fields writes one cell.
//! `SET` and `DEL` supersede that cell, as they do all older cells of the key. If an `EXPIRE` and a `SET` are
//! concurrent, the new value has the TTL only if the `EXPIRE` has the greater stamp.
//!
//! Once its deadline has passed, a key is invisible, without any further write. But its cells stay in the store for a
//! while, and must not reappear when a client writes the key again. So that write either replaces the whole key, or
//! begins with an *end marker*, a cell that supersedes the expired content (`store::ends`).

use serde::{Deserialize, Serialize};

use super::execution::Execution;
use super::{ANSWER_BYTES_MAX, Answer, Argument, Refused, Why};
use crate::protocol::command::change::REPLACED;
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::database::Database;
use crate::protocol::model::glob;
use crate::protocol::store::Kind;

use super::Mode;
use super::execution::SCANNED_MAX;

/// How many random key ids `RANDOMKEY` tries before it scans for the next id with a key. A key id is an index into the
/// store's table of keys, and may be unused.
const RANDOM_DRAWS_MAX: usize = 1_000;

/// The condition under which `EXPIRE` sets a TTL.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Only {
    /// Unconditionally.
    #[default]
    Always,
    /// `NX`: if the key has no TTL.
    Absent,
    /// `XX`: if the key has a TTL.
    Present,
    /// `GT`: if the new expiry is later than the current one.
    Later,
    /// `LT`: if the new expiry is earlier than the current one, or the key has no TTL.
    Earlier,
    /// `XX LT`: if the key has a TTL, and the new expiry is earlier.
    PresentEarlier,
}

/// A key's expiry time, absolute or relative, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ends {
    /// An absolute time since 1970. A negative time counts as past.
    At(i64),
    /// A TTL, relative to the operation's time.
    After(i64),
}

impl Ends {
    /// Returns the expiry time in milliseconds since 1970.
    pub(super) fn deadline(self, cx: &Execution<'_>) -> u64 {
        cx.record_ttl_change();
        match self {
            Self::At(time) => u64::try_from(time).unwrap_or(0),
            // In strong mode the task's time (`now`) may lag behind the real time, so TTLs count from `ttl_start`,
            // which may be later. But a TTL of zero or less must remove the key at once, so it counts from `now`.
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
    /// EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT.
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
    /// OBJECT ENCODING.
    Encoding(#[serde(borrow)] Argument<'a>),
    /// MEMORY USAGE.
    Memory(#[serde(borrow)] Argument<'a>),
    /// DBSIZE.
    Size,
    /// RANDOMKEY.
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
        /// The `TYPE` filter. An unknown type name matches no key.
        #[serde(borrow)]
        kind: Option<Argument<'a>>,
    },
    /// FLUSHALL.
    Flush,
    /// OBJECT REFCOUNT, FREQ and IDLETIME, whose figures are not tracked.
    Inside {
        #[serde(borrow)]
        key: Argument<'a>,
        wanted: Inside,
    },
    /// A command with invalid arguments, whose error is deferred because Redis checks the key first. For example,
    /// `LINDEX missing x` returns nil, although `x` is not an index.
    Faulty {
        #[serde(borrow)]
        key: Argument<'a>,
        /// The type that the command expects.
        kind: Kind,
        /// The answer if the key does not exist.
        absent: Answer,
        /// The error if the key exists and has the expected type.
        fault: Refused,
    },
    /// WATCH: returns a hash of each key's visible cells, by which `EXEC` detects changes.
    Versions(#[serde(borrow)] Vec<Argument<'a>>),
}

/// A subcommand of `OBJECT` that inspects a value's internals.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Inside {
    /// `REFCOUNT`, which is always 1 because values are not shared.
    References,
    /// `FREQ`, which is not tracked.
    Frequency,
    /// `IDLETIME`, which is not tracked.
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

    /// Whether the operation may use more memory; see [`super::Operation::may_grow`].
    pub(super) fn may_grow(&self) -> bool {
        matches!(self, Self::Copy { .. })
    }

    /// Whether the operation reads keys that it does not name.
    pub(super) fn needs_whole_store(&self) -> bool {
        matches!(self, Self::Size | Self::Random | Self::All { .. } | Self::Scan { .. })
    }

    /// Returns the reason why the operation needs the total order of strong mode, if it does.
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
                let should_copy = cx.kind(from).is_some() && (*replace || cx.kind(to).is_none());
                if should_copy {
                    KeyCopy::of(cx, from).write(cx, to, "copy_to");
                }
                Answer::flag(should_copy)
            }
            Self::Expire { key, ends: expiry, only } => expire(cx, key, *expiry, *only),
            Self::Persist(key) => Answer::flag(cx.persist(key)),
            Self::TimeToLive { key, milliseconds } => {
                let ttl_start = cx.ttl_start().0;
                expiry_answer(cx, key, |deadline| {
                    in_reply_unit(deadline.saturating_sub(ttl_start), *milliseconds)
                })
            }
            Self::ExpireTime { key, milliseconds } => {
                expiry_answer(cx, key, |deadline| in_reply_unit(deadline, *milliseconds))
            }
            Self::Encoding(key) => cx.read(key, |view| match view.kind() {
                None => Answer::Nil,
                Some(_) => Answer::bulk(view.encoding()),
            }),
            Self::Memory(key) => cx.read(key, |view| match view.kind() {
                None => Answer::Nil,
                // Staging means a script or transaction. A script may write this answer into a key, so in strong mode
                // every voter must get the same one. The real footprint differs between replicas, so use an upper bound
                // that depends only on the visible cells.
                Some(_) if cx.mode() == Mode::Strong && cx.is_staging() => {
                    Answer::count(key.len() + view.portable_memory_usage())
                }
                Some(_) => Answer::count(view.footprint()),
            }),
            Self::Inside { key, wanted } => match (cx.kind(key), wanted) {
                (None, _) => Answer::Nil,
                (_, Inside::References) => Answer::Integer(1),
                (_, Inside::Frequency) => return Err(Refused::NoFrequency),
                (_, Inside::IdleTime) => return Err(Refused::NoIdleTime),
            },
            Self::Faulty { key, kind, absent, fault } => {
                if cx.read_as(key, *kind, |view| view.kind().is_some())? {
                    return Err(*fault);
                } else {
                    absent.clone()
                }
            }
            Self::Versions(keys) => {
                let watch_hash =
                    |key: &Argument<'_>| Answer::Integer(cx.watch_hash(key).0.cast_signed());
                Answer::Array(keys.iter().map(watch_hash).collect())
            }
            Self::Size => Answer::count(cx.key_count()),
            Self::Random => random_key(cx),
            Self::All { pattern } => {
                let ((), names) =
                    collect_matching(Some(*pattern), None, |visit| cx.each_key(visit))?;
                names
            }
            Self::Scan { cursor, count, pattern, kind } => {
                let count = usize::try_from(*count).unwrap_or(SCANNED_MAX);
                let (next, names) =
                    collect_matching(*pattern, *kind, |visit| cx.scan(*cursor, count, visit))?;
                Answer::Array(vec![Answer::bulk(next.to_string()), names])
            }
            Self::Flush => {
                cx.flush(|_| true);
                Answer::Ok
            }
        })
    }
}

/// Converts milliseconds to the reply's unit, rounding seconds to the nearest.
fn in_reply_unit(time_ms: u64, in_milliseconds: bool) -> u64 {
    if in_milliseconds { time_ms } else { time_ms.saturating_add(500) / 1_000 }
}

/// Returns `to_reply` applied to a key's deadline, -2 if the key does not exist, or -1 if it has no TTL.
fn expiry_answer(cx: &Execution<'_>, key: &[u8], to_reply: impl FnOnce(u64) -> u64) -> Answer {
    cx.read(key, |view| match (view.kind(), view.deadline()) {
        (None, _) => Answer::Integer(-2),
        (_, None) => Answer::Integer(-1),
        (_, Some(deadline)) => {
            Answer::Integer(i64::try_from(to_reply(deadline)).unwrap_or(i64::MAX))
        }
    })
}

fn expire(cx: &mut Execution<'_>, key: &[u8], expiry: Ends, only: Only) -> Answer {
    // Finding the deadline takes a pass over the key's cells, so do that only for a condition.
    let has_condition = !matches!(only, Only::Always);
    let found = cx.read(key, |view| view.kind().map(|_| has_condition.then(|| view.deadline())?));
    let Some(old_deadline) = found else { return Answer::Integer(0) };
    let deadline = expiry.deadline(cx);
    let is_allowed = match (only, old_deadline) {
        (Only::Always, _) => true,
        (Only::Absent, old) => old.is_none(),
        (Only::Present, old) => old.is_some(),
        (Only::Later, old) => old.is_some_and(|old| deadline > old),
        (Only::Earlier, old) => old.is_none_or(|old| deadline < old),
        (Only::PresentEarlier, old) => old.is_some_and(|old| deadline < old),
    };
    if is_allowed {
        cx.expire(key, deadline);
    }
    Answer::flag(is_allowed)
}

/// Executes `RENAME`, or with `only_if_absent`, `RENAMENX`.
fn rename(
    cx: &mut Execution<'_>,
    from: &[u8],
    to: &[u8],
    only_if_absent: bool,
) -> Result<Answer, Refused> {
    if cx.kind(from).is_none() {
        return Err(Refused::NoKey);
    }
    let is_allowed = !only_if_absent || cx.kind(to).is_none();
    if is_allowed && from != to {
        let value = KeyCopy::of(cx, from);
        // Report the keyspace events `rename_from` for the source's tombstone, and `rename_to` for the destination.
        cx.set_events("", "rename_from");
        cx.delete(from);
        value.write(cx, to, "rename_to");
    }
    Ok(if only_if_absent { Answer::flag(is_allowed) } else { Answer::Ok })
}

/// A copy of a key's value and deadline, for writing them to another key.
pub(in crate::protocol::command) struct KeyCopy {
    cells: Vec<(Field, Vec<u8>)>,
    deadline: Option<u64>,
}

impl KeyCopy {
    pub(in crate::protocol::command) fn of(cx: &Execution<'_>, key: &[u8]) -> Self {
        cx.read(key, |view| Self {
            cells: view.cells_for_copy(cx.origin()),
            deadline: view.deadline(),
        })
    }

    /// Replaces a key with the copy, and reports the keyspace event `event`.
    pub(in crate::protocol::command) fn write(
        self,
        cx: &mut Execution<'_>,
        key: &[u8],
        event: &'static str,
    ) {
        cx.set_events(event, REPLACED);
        // The destination's old content must go, which normally takes a tombstone for the whole key. A string needs
        // none, because its own cell replaces the whole key. An import or restore (`is_copy`) of an absent key writes
        // none either, because the tombstone would remove concurrent writes to that key at other nodes.
        if cx.context.is_copy && cx.kind(key).is_none() {
            cx.prepare_new_key(key);
        } else if !self.cells.iter().any(|(field, _)| field.is_whole_key()) {
            cx.put(key, Field::whole_key(), Content::Tombstone);
        }
        for (field, value) in self.cells {
            cx.put(key, field, Content::from(value));
        }
        if let Some(deadline) = self.deadline {
            cx.expire_new_key(key, deadline);
        }
    }
}

/// Executes `RANDOMKEY`.
fn random_key(cx: &mut Execution<'_>) -> Answer {
    // Outside a transaction or script, try random key ids until one has a visible key.
    if !cx.is_staging()
        && let Some(store) = cx.store()
    {
        if cx.key_count() == 0 {
            return Answer::Nil;
        }
        let (database, now) = (cx.context.database, cx.now());
        let name_of = |key_id| {
            let (stored, _) = store.visible_key_by_id(key_id, now)?;
            let (key_database, name) = Database::split(&stored);
            (key_database == database).then(|| name.to_vec())
        };
        for _ in 0..RANDOM_DRAWS_MAX {
            if let Some(name) = name_of(cx.random_below(store.key_id_count())) {
                return Answer::bulk(name);
            }
        }
        // Very few ids have a visible key, so take the next one from a random start.
        let first_id = cx.random_below(store.key_id_count());
        return Answer::bulk_or_nil(
            (first_id..store.key_id_count()).chain(0..first_id).find_map(name_of),
        );
    }
    // Key ids cannot be used in a transaction or script. Its own new keys may not be in the store yet. And every voter
    // runs it, but has other ids for its keys, so the voters would pick different keys and use up different amounts of
    // random numbers. Instead, use one random number as an index into the sorted names.
    let mut keys = Vec::new();
    cx.each_key(|key, _| keys.push(key.to_vec()));
    if keys.is_empty() {
        return Answer::Nil;
    }
    let index = cx.random_below(keys.len());
    let (_, key, _) = keys.select_nth_unstable(index);
    Answer::bulk(&**key)
}

/// Runs `walk`, which calls its argument with the name and type of each key. Returns the result of `walk`, and the
/// names that match `pattern` and the type name `kind`.
fn collect_matching<T>(
    pattern: Option<Argument<'_>>,
    kind: Option<Argument<'_>>,
    walk: impl FnOnce(&mut dyn FnMut(&[u8], Kind)) -> T,
) -> Result<(T, Answer), Refused> {
    let (mut names, mut bytes) = (Vec::new(), 0);
    // A pattern that matches everything need not be tried.
    let pattern = pattern.filter(|pattern| pattern.0 != b"*");
    let result = walk(&mut |key, key_kind| {
        let has_wanted_kind =
            kind.is_none_or(|kind| key_kind.name().as_bytes().eq_ignore_ascii_case(&kind));
        if has_wanted_kind && pattern.is_none_or(|pattern| glob::matches(&pattern, key)) {
            bytes += key.len();
            if bytes <= ANSWER_BYTES_MAX {
                names.push(Answer::bulk(key));
            }
        }
    });
    if bytes > ANSWER_BYTES_MAX {
        Err(Refused::TooMuch)
    } else {
        Ok((result, Answer::Array(names)))
    }
}
