//! Answers and errors for clients.
//!
//! An [`Answer`] is independent of any wire format: the listener encodes it in either version of the Redis protocol, an
//! embedding program matches on it, and the replicated log may carry it. [`Refused`] uses Redis' own text wherever
//! Redis has the same error, because clients match on that text.

use serde::{Deserialize, Serialize};

/// The maximum size of an answer. An operation whose answer would be larger is refused and has no effect.
pub(crate) const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The maximum number of elements that a random choice with repetition returns, such as `SRANDMEMBER` with a negative
/// count.
pub(super) const RANDOM_CHOICES_MAX: i64 = 1 << 20;

/// The size that `Answer::bytes` assumes for each answer, in addition to its contents.
const OVERHEAD_BYTES: usize = 16;

/// The answer to an operation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The status reply `OK`.
    Ok,
    /// A null in place of a string.
    Nil,
    /// A null in place of an array.
    NilArray,
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Double(f64),
    /// A simple string, such as a type's name.
    Status(String),
    /// A bulk string.
    Bulk(#[serde(with = "serde_bytes")] Vec<u8>),
    /// An ordered list of answers.
    Array(Vec<Answer>),
    /// A map, flattened into alternating keys and values.
    Map(Vec<Answer>),
    /// A list of pairs, flattened into one sequence.
    Pairs(Vec<Answer>),
    /// An unordered set of answers.
    Set(Vec<Answer>),
    /// The operation was refused and changed nothing.
    Refused(Refused),
    /// Despite its name, any error reply that `Refused` has no variant for, as the text that Redis clients get: for
    /// example an invalid argument or a script's error.
    Misread(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// Why an operation was refused. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// The key holds another type of value.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongKind,
    /// The value is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// The hash field is not a 64-bit integer.
    #[error("ERR hash value is not an integer")]
    HashNotInteger,
    /// The value is not a floating-point number.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The hash field is not a floating-point number.
    #[error("ERR hash value is not a float")]
    HashNotFloat,
    /// The result would overflow 64 bits.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// The result would be NaN or infinite.
    #[error("ERR increment would produce NaN or Infinity")]
    NotFinite,
    /// The resulting score would be NaN.
    #[error("ERR resulting score is not a number (NaN)")]
    NotScore,
    /// There is no such key.
    #[error("ERR no such key")]
    NoKey,
    /// There is no such element.
    #[error("ERR index out of range")]
    NoIndex,
    /// A string, an offset into it or a cell exceeds the maximum size, or a transaction has already written too much.
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    TooLong,
    /// A negative offset.
    #[error("ERR offset is out of range")]
    BadOffset,
    /// `GETEX` was given an invalid expiry time.
    #[error("ERR invalid expire time in 'getex' command")]
    BadTime,
    /// The source and the destination are the same key.
    #[error("ERR source and destination objects are the same")]
    SameKey,
    /// The command has a syntax error.
    #[error("ERR syntax error")]
    Syntax,
    /// A key is reserved for the store's internal use.
    #[error("ERR reserved: keys that begin with \\0quorumor belong to the store itself")]
    Reserved,
    /// A field or member name exceeds the size limit.
    #[error("ERR too large: a field or member is limited to about 65,500 bytes")]
    NameTooLong,
    /// A key exceeds the size limit.
    #[error("ERR too large: a key is limited to 65,536 bytes")]
    KeyTooLong,
    /// A key that was watched has changed.
    #[error("EXECABORT Transaction discarded because a watched key has changed.")]
    Changed,
    /// The command needs the total order of strong mode.
    #[error("{}", .0.refusal("this command"))]
    NeedsOrder(Why),
    /// The answer would be longer than `ANSWER_BYTES_MAX`.
    #[error("ERR the reply would be longer than {ANSWER_BYTES_MAX} bytes; ask for less at a time")]
    TooMuch,
    /// A random choice with repetition asks for more members than the limit.
    #[error(
        "ERR at most {RANDOM_CHOICES_MAX} members are chosen at random; ask for fewer at a time"
    )]
    TooMany,
    /// Access frequencies are not tracked.
    #[error(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
         switching between policies at runtime LRU and LFU data will take some time to adjust."
    )]
    NoFrequency,
    /// Access times are not tracked.
    #[error("ERR idle time not tracked: access times are not recorded")]
    NoIdleTime,
}

/// Why a command needs the total order of strong mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Why {
    /// The outcome depends on the key's current value.
    Condition,
    /// The command adds to a number by writing back the sum.
    Count,
    /// The command must give an element to exactly one client.
    Take,
    /// The command makes several commands atomic: it is `WATCH`, or a transaction with watched keys.
    Together,
    /// The command addresses elements by index.
    Position,
}

impl Answer {
    /// Returns the answer's approximate size in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Bulk(bytes) | Self::Misread(bytes) => bytes.len() + OVERHEAD_BYTES,
            Self::Array(all) | Self::Set(all) | Self::Map(all) | Self::Pairs(all) => {
                OVERHEAD_BYTES + all.iter().map(Self::bytes).sum::<usize>()
            }
            _ => OVERHEAD_BYTES,
        }
    }
}

impl Answer {
    /// Creates an integer answer from a count.
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Creates an integer answer: 1 for true, 0 for false.
    pub fn flag(value: bool) -> Self {
        Self::Integer(value.into())
    }

    /// Creates a bulk string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().to_vec())
    }

    /// Creates a bulk string, or nil for `None`.
    pub fn bulk_or_nil(bytes: Option<impl AsRef<[u8]>>) -> Self {
        bytes.map_or(Self::Nil, Self::bulk)
    }

    /// Creates an array of bulk strings.
    pub fn bulks<T: AsRef<[u8]>>(all: impl IntoIterator<Item = T>) -> Self {
        Self::collect_bounded(Self::Array, all.into_iter().map(Self::bulk))
    }

    /// Collects answers into the aggregate that `wrap` builds, such as `Answer::Array`. Returns `Refused::TooMuch` if
    /// they are too large together. A request that repeats a key or field could otherwise produce a reply larger than
    /// the whole store.
    pub(in crate::protocol::command) fn collect_bounded(
        wrap: fn(Vec<Self>) -> Self,
        items: impl IntoIterator<Item = Self>,
    ) -> Self {
        let (items, mut bytes) = (items.into_iter(), 0);
        let mut all = Vec::with_capacity(items.size_hint().0);
        for answer in items {
            bytes += answer.bytes();
            if bytes > ANSWER_BYTES_MAX {
                return Refused::TooMuch.into();
            }
            all.push(answer);
        }
        wrap(all)
    }
}

impl From<Refused> for Answer {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}
