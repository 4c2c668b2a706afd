//! Operations: clients' commands on keys, and the single function that turns them into cells.
//!
//! [`execute`] takes an operation and the store, and returns the cells to write and the client's answer. Both modes use
//! the same code. In eventual mode each node executes its own clients' operations. In strong mode a write enters the
//! replicated log as an encoded operation ([`Operation::encode`]) with its [`Moment`], and every voter that follows the
//! log executes it. Other members receive the resulting cells by gossip.
//!
//! Invariants:
//! - The cells that an operation writes depend only on its arguments, the visible cells and the wire level. They never
//!   depend on tombstones, which a replica may have collected already. In strong mode they do not depend on the
//!   executing node either. There are two exceptions:
//!   - When a write creates a key, one of its cells depends on whether the replica has already purged an expired key of
//!     that name (`Execution::prepare_new_key`).
//!   - Eventual mode uses the replica's own history for causal contexts and list positions.
//! - Answers follow the same rule, except for those that show how a replica stores its keys: `SCAN`, `KEYS`,
//!   `RANDOMKEY` and `MEMORY USAGE`. Scripts, which could write such an answer into a key, get reproducible versions of
//!   them.
//! - The proposer fixes the inputs that would differ between voters: the time and the random seed are in the
//!   [`Moment`].
//! - In strong mode a command has Redis' semantics. Eventual mode refuses the commands for which
//!   [`Operation::needs_order`] gives a reason, unless the task sets `Context::decides_locally`. The other commands
//!   write cells that merge without any avoidable lost update.
//! - Each mode can read the other's data: the modes differ in which cells they write, not in what cells mean. For
//!   example, a counter is a string plus each origin's *count* of later increments. Strong mode writes a count too, or
//!   the string if a count would overflow or an older wire level requires it.
//! - A refused operation changes nothing.
//!
//! Each data type has a file with its operations, which read and write through `execution`. Command names and options
//! are parsed elsewhere, in `parse`.
//!
//! These are the less obvious names:
//!
//! | Name | Meaning |
//! |---|---|
//! | `Text` | An operation on Redis strings |
//! | `Why` | The reason why a command needs strong mode; `Together` is that of `WATCH` |
//! | `Expiry`, `Ends` | What a write does to a key's TTL; an expiry time |
//! | `When`, `Only`, `Toward` | The conditions of `SET` and `ZADD` (`NX`, `XX`), of `EXPIRE`, and of `ZADD` (`GT`, `LT`) |
//! | `End`, `By` | An end of a list; a range of a sorted set |
//! | `Part` | The cursor and options of one page of `HSCAN`, `SSCAN` or `ZSCAN` |
//! | `Inside` | A subcommand of `OBJECT` |
//! | `Refused::TooLong`, `Refused::TooMuch` | A write is too large; a reply is too large |
//! | `Answer::Misread` | An error reply with any text |
//! | `Version` | The hash of a key's visible cells, by which `WATCH` detects changes |
//! | `look` | A dry run of an operation |

mod answer;
mod clock_doubt;
mod events;
mod execution;
mod extent;
mod hashes;
mod keys;
mod lists;
mod part;
#[cfg(test)]
pub(crate) mod property_tests;
mod random;
mod risk;
mod rules;
mod sets;
mod sorted;
mod staging;
mod text;

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::msgpack;
use crate::protocol::model::cell::Cells;
use crate::protocol::model::id::Origin;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::{Reader, Store};

pub(in crate::protocol::command) use clock_doubt::ClockDoubt;
pub(in crate::protocol::command) use execution::{Execution, check_names};
pub(in crate::protocol::command) use keys::KeyCopy;
pub(in crate::protocol::command) use random::StableRng;
pub(crate) use rules::MergeRules;
pub(in crate::protocol::command) use text::write as write_text;

pub(crate) use crate::protocol::model::number::{exact_score, float, integer, range_end, score};
pub use crate::protocol::store::Version;
pub(crate) use answer::ANSWER_BYTES_MAX;
pub use answer::{Answer, Refused, Why};
pub(crate) use execution::SCANNED_MAX;
pub use hashes::Hash;
pub use keys::{Ends, Inside, Keys, Only};
pub use lists::{End, Lists};
pub use part::Part;
pub use sets::{Combine, Sets};
pub use sorted::{By, Name, Score, Sorted, Toward};
pub use text::{Expiry, Text, When};

/// The longest string that an operation may create. It is a cell's size limit, whereas Redis allows half a gigabyte.
pub(crate) const TEXT_BYTES_MAX: usize = crate::protocol::model::cell::VALUE_BYTES_MAX;

/// The maximum number of operations in one batch: far more than clients usually send between `MULTI` and `EXEC`.
pub(crate) const BATCH_MAX: usize = 65_536;

/// The initial buffer size for an encoded operation. Most operations fit, and so need only one allocation.
const INITIAL_CAPACITY: usize = 192;

/// The first byte of the short encoding of a `SET` that has no options and a key of up to 255 bytes. It is the one byte
/// that MessagePack never uses, and is followed by the key's length in one byte, the key and the value. In MessagePack,
/// the names of four enum variants would take a fifth of a typical entry, and every voter would have to parse them.
const PLAIN_SET_TAG: u8 = 0xc1;

/// One argument of an operation, as borrowed bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Argument<'a>(#[serde(borrow, with = "serde_bytes")] pub &'a [u8]);

/// A client's command on keys.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Operation<'a> {
    /// An operation on keys of any type.
    Keys(#[serde(borrow)] Keys<'a>),
    /// An operation on strings.
    Text(#[serde(borrow)] Text<'a>),
    /// An operation on hashes.
    Hash(#[serde(borrow)] Hash<'a>),
    /// An operation on sets.
    Sets(#[serde(borrow)] Sets<'a>),
    /// An operation on lists.
    Lists(#[serde(borrow)] Lists<'a>),
    /// An operation on sorted sets.
    Sorted(#[serde(borrow)] Sorted<'a>),
    /// A transaction: several operations that execute without others in between.
    Batch {
        /// The keys that must be unchanged, with their `WATCH` hashes from when the client began to watch them.
        #[serde(borrow)]
        watched: Vec<(Argument<'a>, Version)>,
        /// The operations, none of them a batch.
        #[serde(borrow)]
        operations: Vec<Operation<'a>>,
    },
}

/// The time and random seed of an operation. Its proposer chooses them, so that all voters compute the same result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Moment {
    /// The wall-clock time at which the operation executes.
    pub wall: WallTime,
    /// The random seed, from which all random choices derive.
    pub seed: u64,
}

/// The consistency mode, which decides how writes are ordered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Every peer accepts writes; they are merged.
    #[default]
    Eventual,
    /// One replicated log orders all writes.
    Strong,
}

/// The error for a string that is not the name of a [`Mode`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a consistency mode: expected eventual or strong")]
pub struct ParseModeError {
    text: String,
}

impl FromStr for Mode {
    type Err = ParseModeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "eventual" => Ok(Self::Eventual),
            "strong" => Ok(Self::Strong),
            _ => Err(ParseModeError { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Eventual => "eventual",
            Self::Strong => "strong",
        })
    }
}

/// The result of an operation.
#[derive(Clone, PartialEq, Debug)]
pub struct Executed {
    /// The cells to be written as one write; none if nothing changes.
    pub cells: Cells,
    /// The answer to send to the client once the cells are written.
    pub answer: Answer,
}

/// An error in decoding an operation.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a valid encoding.
    #[error("an operation cannot be decoded: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// Extra bytes follow the operation.
    #[error("an operation is followed by bytes that do not belong to it")]
    Surplus,
    /// A batch contains another batch, or has more than `BATCH_MAX` operations.
    #[error("a batch of operations that no client can have asked for")]
    Batch,
}

impl Deref for Argument<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0
    }
}

impl Borrow<[u8]> for Argument<'_> {
    fn borrow(&self) -> &[u8] {
        self.0
    }
}

impl AsRef<[u8]> for Argument<'_> {
    fn as_ref(&self) -> &[u8] {
        self.0
    }
}

impl<'a> From<&'a [u8]> for Argument<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }
}

impl<'a> From<&'a str> for Argument<'a> {
    fn from(text: &'a str) -> Self {
        Self(text.as_bytes())
    }
}

impl<'a> Operation<'a> {
    /// Whether the operation may change keys.
    #[inline]
    pub fn is_write(&self) -> bool {
        match self {
            Self::Keys(operation) => operation.is_write(),
            Self::Text(operation) => operation.is_write(),
            Self::Hash(operation) => operation.is_write(),
            Self::Sets(operation) => operation.is_write(),
            Self::Lists(operation) => operation.is_write(),
            Self::Sorted(operation) => operation.is_write(),
            Self::Batch { operations, .. } => operations.iter().any(Self::is_write),
        }
    }

    /// Whether the operation may use more memory, and so is refused at the memory limit. Like Redis' `denyoom` flag, it
    /// is false for reads, removals, changes of a TTL, `RENAME` and `SMOVE`.
    #[inline]
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Keys(operation) => operation.may_grow(),
            Self::Text(operation) => operation.may_grow(),
            Self::Hash(operation) => operation.may_grow(),
            Self::Sets(operation) => operation.may_grow(),
            Self::Lists(operation) => operation.may_grow(),
            Self::Sorted(operation) => operation.may_grow(),
            Self::Batch { operations, .. } => operations.iter().any(Self::may_grow),
        }
    }

    /// Returns the reason why the operation needs the total order of strong mode, if it does. Eventual mode refuses
    /// such an operation, unless its task sets `Context::decides_locally`.
    #[inline]
    pub fn needs_order(&self) -> Option<Why> {
        match self {
            Self::Keys(operation) => operation.needs_order(),
            Self::Text(operation) => operation.needs_order(),
            Self::Hash(operation) => operation.needs_order(),
            Self::Sets(operation) => operation.needs_order(),
            Self::Lists(operation) => operation.needs_order(),
            Self::Sorted(operation) => operation.needs_order(),
            Self::Batch { watched, operations } => {
                if watched.is_empty() {
                    operations.iter().find_map(Self::needs_order)
                } else {
                    Some(Why::Together)
                }
            }
        }
    }

    /// Returns the keys that the operation names.
    pub fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::Keys(operation) => operation.keys(),
            Self::Text(operation) => operation.keys(),
            Self::Hash(operation) => vec![operation.key()],
            Self::Sets(operation) => operation.keys(),
            Self::Lists(operation) => operation.keys(),
            Self::Sorted(operation) => operation.keys(),
            Self::Batch { watched, operations } => {
                let watched = watched.iter().map(|(key, _)| *key);
                watched.chain(operations.iter().flat_map(Self::keys)).collect()
            }
        }
    }

    /// Creates an unconditional `SET` that does not return the old value.
    pub(crate) fn set(
        key: impl Into<Argument<'a>>,
        value: impl Into<Argument<'a>>,
        expiry: Expiry,
    ) -> Self {
        let (key, value) = (key.into(), value.into());
        Self::Text(Text::Set { key, value, expiry, when: When::Always, get: false })
    }

    /// Whether the operation reads keys that it does not name, as `SCAN` and `DBSIZE` do.
    pub(crate) fn needs_whole_store(&self) -> bool {
        match self {
            Self::Keys(operation) => operation.needs_whole_store(),
            Self::Batch { operations, .. } => operations.iter().any(Self::needs_whole_store),
            _ => false,
        }
    }

    /// Whether the operation increments a counter.
    pub(super) fn increments(&self) -> bool {
        match self {
            Self::Batch { operations, .. } => operations.iter().any(Self::increments),
            operation => matches!(operation, Self::Text(Text::Add { .. })),
        }
    }

    /// Encodes the operation as it appears in a log entry.
    pub fn encode(&self) -> Vec<u8> {
        if let Self::Text(Text::Set { key, value, expiry, when, get }) = self
            && matches!((expiry, when, get), (Expiry::None, When::Always, false))
            && let Ok(length) = u8::try_from(key.len())
        {
            return [&[PLAIN_SET_TAG, length], key.0, value.0].concat();
        }
        let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
        msgpack::append(&mut bytes, self);
        bytes
    }

    /// Returns the key and value of a `SET` in its short encoding (`PLAIN_SET_TAG`), the only one that is not
    /// MessagePack.
    #[inline]
    pub(crate) fn decode_plain_set(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let [PLAIN_SET_TAG, length, rest @ ..] = bytes else { return None };
        rest.split_at_checked(usize::from(*length))
    }

    /// Decodes an operation, which borrows from `bytes`.
    ///
    /// # Errors
    /// If the bytes are not exactly one operation. Memory is allocated only for data that is actually present.
    #[doc(hidden)]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        if let Some((key, value)) = Self::decode_plain_set(bytes) {
            return Ok(Self::set(key, value, Expiry::None));
        }
        let mut rest = bytes;
        let operation: Self = msgpack::take(&mut rest)?;
        if !rest.is_empty() {
            return Err(DecodeError::Surplus);
        }
        if operation.is_well_formed() { Ok(operation) } else { Err(DecodeError::Batch) }
    }

    /// Returns false for a batch that is too long or contains another batch.
    pub(super) fn is_well_formed(&self) -> bool {
        let Self::Batch { operations, .. } = self else { return true };
        operations.len() <= BATCH_MAX
            && !operations.iter().any(|operation| matches!(operation, Self::Batch { .. }))
    }
}

/// Executes an operation, and returns the cells to write and the client's answer.
///
/// A write that changes nothing or is refused has no cells.
pub fn execute(
    store: &Store,
    operation: &Operation<'_>,
    moment: Moment,
    mode: Mode,
    writer: Origin,
) -> Executed {
    let mut cx = Execution::new(store.reader(), Some(store), moment, mode, writer);
    let answer = perform(&mut cx, operation);
    let (cells, answer) = cx.finish(answer);
    Executed { cells, answer }
}

/// Executes a read without the shard's lock. Returns [`None`] for a write, and for a read that needs more than the keys
/// that it names, such as a scan. Those must go through [`execute`].
pub fn read(reader: &Reader, operation: &Operation<'_>, moment: Moment) -> Option<Answer> {
    if operation.is_write() || operation.needs_whole_store() {
        return None;
    }
    // Pass `Mode::Strong` to skip the `needs_order` check. The origin is never used, because nothing is written.
    let mut cx = Execution::new(reader, None, moment, Mode::Strong, Origin(0));
    Some(perform(&mut cx, operation))
}

/// Executes an operation as a dry run: returns the answer that it would get in strong mode, and discards its cells.
pub(crate) fn look(store: &Store, operation: &Operation<'_>, moment: Moment) -> Answer {
    let read = read(store.reader(), operation, moment);
    read.unwrap_or_else(|| execute(store, operation, moment, Mode::Strong, Origin(0)).answer)
}

/// Executes an operation, unless it needs strong mode and the mode is eventual.
fn perform(cx: &mut Execution<'_>, operation: &Operation<'_>) -> Answer {
    if cx.mode() == Mode::Eventual
        && let Some(why) = operation.needs_order()
    {
        return Refused::NeedsOrder(why).into();
    }
    perform_in_any_mode(cx, operation).unwrap_or_else(Answer::Refused)
}

/// Executes an operation, without checking whether the consistency mode allows it.
pub(super) fn perform_in_any_mode(
    cx: &mut Execution<'_>,
    operation: &Operation<'_>,
) -> Result<Answer, Refused> {
    // Name the keyspace events for the cells that the operation will write.
    let (value_event, tombstone_event) = operation.events();
    cx.set_events(value_event, tombstone_event);
    match operation {
        Operation::Keys(operation) => operation.perform(cx),
        Operation::Text(operation) => operation.perform(cx),
        Operation::Hash(operation) => operation.perform(cx),
        Operation::Sets(operation) => operation.perform(cx),
        Operation::Lists(operation) => operation.perform(cx),
        Operation::Sorted(operation) => operation.perform(cx),
        Operation::Batch { watched, operations } => {
            let is_unchanged =
                |(key, watch_hash): &(Argument<'_>, Version)| cx.watch_hash(key) == *watch_hash;
            if !watched.iter().all(is_unchanged) {
                return Ok(Answer::NilArray);
            }
            // Let each operation read the writes of the earlier ones.
            cx.start_staging();
            let commands = operations.iter().map(|operation| {
                let perform = move |cx: &mut Execution<'_>| {
                    perform_in_any_mode(cx, operation).unwrap_or_else(Answer::Refused)
                };
                (Some(operation), operation.is_write(), perform)
            });
            perform_transaction(cx, commands)
        }
    }
}

/// Executes the commands of a transaction in order. As in Redis, a refused command changes nothing and the others still
/// run. Once the transaction has written too much, its further writes are refused (`TooLong`). If one answer or all of
/// them together are too large, the whole transaction is refused (`TooMuch`).
///
/// Each item is the command's operation (if it has one), whether it writes, and the function that executes it.
pub(super) fn perform_transaction<'s>(
    cx: &mut Execution<'_>,
    commands: impl ExactSizeIterator<
        Item = (Option<&'s Operation<'s>>, bool, impl FnOnce(&mut Execution<'_>) -> Answer),
    >,
) -> Result<Answer, Refused> {
    let (mut answers, mut answer_bytes, mut scan_bytes) =
        (Vec::with_capacity(commands.len()), 0, 0);
    for (operation, is_write, perform) in commands {
        let answer = match operation {
            // The keys of a `SCAN` page differ between replicas. If their size counted towards the limit on answers,
            // one voter could refuse a transaction that another applies. Scans therefore have a separate limit, past
            // which they return an empty page with the same cursor.
            Some(Operation::Keys(Keys::Scan { cursor, .. }))
                if scan_bytes > ANSWER_BYTES_MAX / 2 =>
            {
                Answer::Array(vec![Answer::bulk(cursor.to_string()), Answer::Array(Vec::new())])
            }
            _ if cx.exceeds_write_limit() && is_write => Refused::TooLong.into(),
            _ => perform(cx),
        };
        match operation {
            Some(Operation::Keys(Keys::Scan { .. })) => scan_bytes += answer.bytes(),
            _ if answer == Answer::Refused(Refused::TooMuch) => return Err(Refused::TooMuch),
            _ => answer_bytes += answer.bytes(),
        }
        if answer_bytes > ANSWER_BYTES_MAX {
            return Err(Refused::TooMuch);
        }
        answers.push(answer);
    }
    Ok(Answer::Array(answers))
}

#[cfg(test)]
mod tests;
