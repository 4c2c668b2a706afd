//! String and counter operations.
//!
//! A string is stored in its key's *whole-key* cell, which supersedes the key's older cells. `INCR` does not usually
//! write that cell. Instead each origin has a *count*: a cell with the sum of its increments since the string was set.
//! The visible value is the string plus all counts. So increments at different nodes add up, and a `SET` resets them.
//!
//! For example, after `SET n 10`, two `INCR n` at node A and one at node B, the key has the string 10 and the counts 2
//! and 1. It reads as 13.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::execution::Execution;
use super::keys::Ends;
use super::{Answer, Argument, Mode, Refused, TEXT_BYTES_MAX, Why};
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::LEVEL_LOGGED_COUNTS;
use crate::protocol::model::number;
use crate::protocol::model::number::{FloatSumError, clamp_counter, integer};
use crate::protocol::model::role::{self, Count};
use crate::protocol::model::stamp::{Lamport, Stamp};
use crate::protocol::store::{Kind, VisibleKey};

/// The effect of a write on the key's TTL.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Expiry {
    /// Removes the TTL.
    #[default]
    None,
    /// Keeps the current TTL.
    Keep,
    /// Sets a new expiry time, absolute or relative.
    Ends(Ends),
}

/// The condition under which a key or member is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum When {
    /// Unconditionally.
    #[default]
    Always,
    /// `NX`: only if it does not exist.
    Absent,
    /// `XX`: only if it exists.
    Present,
}

/// An operation on strings.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is the command of that name, its fields are its arguments")]
pub enum Text<'a> {
    Get(#[serde(borrow)] Argument<'a>),
    GetMany(#[serde(borrow)] Vec<Argument<'a>>),
    Set {
        #[serde(borrow)]
        key: Argument<'a>,
        value: Argument<'a>,
        expiry: Expiry,
        /// NX or XX.
        when: When,
        /// GET: returns the old value.
        get: bool,
    },
    /// SETNX: like SET with NX, but returns an integer.
    SetAbsent {
        #[serde(borrow)]
        key: Argument<'a>,
        value: Argument<'a>,
    },
    SetMany(#[serde(borrow)] Vec<(Argument<'a>, Argument<'a>)>),
    /// MSETNX.
    SetManyAbsent(#[serde(borrow)] Vec<(Argument<'a>, Argument<'a>)>),
    /// GETDEL.
    Take(#[serde(borrow)] Argument<'a>),
    /// GETEX; [`Expiry::None`] is PERSIST, [`Expiry::Keep`] changes nothing.
    GetExpire {
        #[serde(borrow)]
        key: Argument<'a>,
        expiry: Expiry,
    },
    Append {
        #[serde(borrow)]
        key: Argument<'a>,
        value: Argument<'a>,
    },
    /// STRLEN.
    Length(#[serde(borrow)] Argument<'a>),
    GetRange {
        #[serde(borrow)]
        key: Argument<'a>,
        start: i64,
        end: i64,
    },
    SetRange {
        #[serde(borrow)]
        key: Argument<'a>,
        offset: i64,
        value: Argument<'a>,
    },
    /// INCR, DECR, INCRBY and DECRBY.
    Add {
        #[serde(borrow)]
        key: Argument<'a>,
        by: i64,
    },
    /// INCRBYFLOAT.
    AddFloat {
        #[serde(borrow)]
        key: Argument<'a>,
        by: Argument<'a>,
    },
    /// GETBIT. `at` is the bit offset, and bit 0 is the most significant bit of the first byte.
    GetBit {
        #[serde(borrow)]
        key: Argument<'a>,
        at: u64,
    },
    SetBit {
        #[serde(borrow)]
        key: Argument<'a>,
        at: u64,
        on: bool,
    },
    /// BITCOUNT.
    CountBits {
        #[serde(borrow)]
        key: Argument<'a>,
        range: Option<(i64, i64)>,
        /// Whether the range counts bits instead of bytes.
        by_bits: bool,
    },
}

impl<'a> Text<'a> {
    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Get(_) | Self::GetMany(_) | Self::Length(_) | Self::GetRange { .. } => false,
            Self::GetBit { .. } | Self::CountBits { .. } => false,
            Self::GetExpire { expiry, .. } => *expiry != Expiry::Keep,
            _ => true,
        }
    }

    /// Whether the operation may use more memory; see [`super::Operation::may_grow`].
    pub(super) fn may_grow(&self) -> bool {
        self.is_write() && !matches!(self, Self::Take(_) | Self::GetExpire { .. })
    }

    /// Returns the reason why the operation needs the total order of strong mode, if it does.
    pub(super) fn needs_order(&self) -> Option<Why> {
        match self {
            Self::Set { when, get, .. } if *when != When::Always || *get => Some(Why::Condition),
            Self::SetAbsent { .. }
            | Self::SetManyAbsent(_)
            | Self::Take(_)
            | Self::Append { .. }
            | Self::SetRange { .. }
            | Self::SetBit { .. } => Some(Why::Condition),
            Self::AddFloat { .. } => Some(Why::Count),
            _ => None,
        }
    }

    pub(super) fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::GetMany(keys) => keys.clone(),
            Self::SetMany(pairs) | Self::SetManyAbsent(pairs) => {
                pairs.iter().map(|(key, _)| *key).collect()
            }
            Self::Get(key)
            | Self::Take(key)
            | Self::Length(key)
            | Self::Set { key, .. }
            | Self::SetAbsent { key, .. }
            | Self::GetExpire { key, .. }
            | Self::Append { key, .. }
            | Self::GetRange { key, .. }
            | Self::SetRange { key, .. }
            | Self::Add { key, .. }
            | Self::AddFloat { key, .. }
            | Self::GetBit { key, .. }
            | Self::SetBit { key, .. }
            | Self::CountBits { key, .. } => vec![*key],
        }
    }

    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Result<Answer, Refused> {
        match self {
            Self::Get(key) => get(cx, key),
            Self::GetMany(keys) => {
                // `MGET` returns nil for a key of another type.
                let get_or_nil = |key: &Argument<'_>| get(cx, key).unwrap_or(Answer::Nil);
                Ok(Answer::collect_bounded(Answer::Array, keys.iter().map(get_or_nil)))
            }
            Self::Set { key, value, expiry, when, get } => {
                self::set(cx, key, value, *expiry, *when, *get)
            }
            Self::SetAbsent { key, value } => {
                let is_absent = cx.kind(key).is_none();
                if is_absent {
                    write(cx, key, value, Expiry::None);
                }
                Ok(Answer::flag(is_absent))
            }
            Self::SetMany(pairs) => {
                set_many(cx, pairs);
                Ok(Answer::Ok)
            }
            Self::SetManyAbsent(pairs) => {
                let are_all_absent = pairs.iter().all(|(key, _)| cx.kind(key).is_none());
                if are_all_absent {
                    set_many(cx, pairs);
                }
                Ok(Answer::flag(are_all_absent))
            }
            Self::Take(key) => {
                let answer = get(cx, key)?;
                cx.delete(key);
                Ok(answer)
            }
            Self::GetExpire { key, expiry } => {
                let answer = get(cx, key)?;
                match (&answer, *expiry) {
                    (Answer::Nil, _) | (_, Expiry::Keep) => {}
                    (_, Expiry::None) => drop(cx.persist(key)),
                    (_, Expiry::Ends(expires)) => {
                        let deadline = expires.deadline(cx);
                        cx.expire(key, deadline);
                    }
                }
                Ok(answer)
            }
            Self::Append { key, value } => {
                let mut text = copy_text(cx, key)?.unwrap_or_default();
                check_length(text.len(), value.len())?;
                text.extend_from_slice(value);
                let length = text.len();
                write(cx, key, &text, Expiry::Keep);
                Ok(Answer::count(length))
            }
            Self::Length(key) => cx.read_as(key, Kind::Text, |view| {
                Answer::count(view.text().map_or(0, |text| text.len()))
            }),
            Self::GetRange { key, start, end } => cx.read_as(key, Kind::Text, |view| {
                let text = view.text().unwrap_or_default();
                Answer::bulk(
                    number::string_index_range(*start, *end, text.len())
                        .map_or(&[][..], |span| &text[span]),
                )
            }),
            Self::SetRange { key, offset, value } => set_range(cx, key, *offset, value),
            Self::Add { key, by } => add(cx, key, *by),
            Self::AddFloat { key, by } => add_float(cx, key, by),
            Self::GetBit { key, at } => cx.read_as(key, Kind::Text, |view| {
                let text = view.text().unwrap_or_default();
                let byte = usize::try_from(at / 8).ok().and_then(|index| text.get(index));
                Answer::flag(byte.is_some_and(|byte| byte & mask(*at) != 0))
            }),
            Self::SetBit { key, at, on } => set_bit(cx, key, *at, *on),
            Self::CountBits { key, range, by_bits } => cx.read_as(key, Kind::Text, |view| {
                let text = view.text().unwrap_or_default();
                let (start, end) = range.unwrap_or((0, -1));
                let bits_per_unit = if *by_bits { 1 } else { 8 };
                let span = number::string_index_range(start, end, text.len() * 8 / bits_per_unit)
                    .unwrap_or(0..0);
                Answer::count(count_bits(
                    &text,
                    span.start * bits_per_unit..span.end * bits_per_unit,
                ))
            }),
        }
    }
}

fn get(cx: &Execution<'_>, key: &[u8]) -> Result<Answer, Refused> {
    cx.read_as(key, Kind::Text, |view| match view.kind() {
        Some(_) => Answer::bulk_or_nil(view.text()),
        None => Answer::Nil,
    })
}

/// Returns a copy of the string at `key`.
fn copy_text(cx: &Execution<'_>, key: &[u8]) -> Result<Option<Vec<u8>>, Refused> {
    cx.read_as(key, Kind::Text, |view| {
        view.kind().and_then(|_| view.text()).map(|text| text.into_owned())
    })
}

/// Refuses a string of `length + more` bytes if it would be too long.
fn check_length(length: usize, more: usize) -> Result<(), Refused> {
    if length.checked_add(more).is_some_and(|sum| sum <= TEXT_BYTES_MAX) {
        Ok(())
    } else {
        Err(Refused::TooLong)
    }
}

/// Sets a string, replacing a value of any type.
pub(in crate::protocol::command) fn write(
    cx: &mut Execution<'_>,
    key: &[u8],
    value: &[u8],
    expiry: Expiry,
) {
    // A new string supersedes the key's TTL, so a TTL that is to be kept must be written again.
    let kept_deadline = match expiry {
        Expiry::Keep => cx.read(key, |view| view.kind().and_then(|_| view.deadline())),
        _ => None,
    };
    let new_deadline = match expiry {
        Expiry::Ends(expires) => Some(expires.deadline(cx)),
        _ => None,
    };
    if new_deadline.is_some_and(|deadline| deadline <= cx.now().0) {
        return cx.put(key, Field::whole_key(), Content::Tombstone);
    }
    cx.put(key, Field::whole_key(), Content::from(value));
    if let Some(deadline) = new_deadline {
        cx.expire_new_key(key, deadline);
    } else if let Some(deadline) = kept_deadline {
        cx.keep_ttl_of_string(key, deadline);
    }
}

fn set(
    cx: &mut Execution<'_>,
    key: &[u8],
    value: &[u8],
    expiry: Expiry,
    when: When,
    returns_old: bool,
) -> Result<Answer, Refused> {
    let before = if returns_old { get(cx, key)? } else { Answer::Nil };
    let is_allowed = match when {
        When::Always => true,
        When::Absent => cx.kind(key).is_none(),
        When::Present => cx.kind(key).is_some(),
    };
    if is_allowed {
        write(cx, key, value, expiry);
    }
    Ok(if returns_old || !is_allowed { before } else { Answer::Ok })
}

/// Sets several strings. If a key is given twice, its last value wins.
fn set_many(cx: &mut Execution<'_>, pairs: &[(Argument<'_>, Argument<'_>)]) {
    let last: std::collections::BTreeMap<_, _> = pairs.iter().copied().collect();
    for (key, value) in last {
        write(cx, &key, &value, Expiry::None);
    }
}

fn set_range(
    cx: &mut Execution<'_>,
    key: &[u8],
    offset: i64,
    value: &[u8],
) -> Result<Answer, Refused> {
    let offset = usize::try_from(offset).map_err(|_| Refused::BadOffset)?;
    let mut text = copy_text(cx, key)?.unwrap_or_default();
    if value.is_empty() {
        return Ok(Answer::count(text.len()));
    }
    check_length(offset, value.len())?;
    let end = offset + value.len();
    if text.len() < end {
        text.resize(end, 0);
    }
    text[offset..end].copy_from_slice(value);
    write(cx, key, &text, Expiry::Keep);
    Ok(Answer::count(text.len()))
}

/// Returns the mask of bit `offset` within its byte.
fn mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

fn set_bit(cx: &mut Execution<'_>, key: &[u8], offset: u64, on: bool) -> Result<Answer, Refused> {
    let mut text = copy_text(cx, key)?.unwrap_or_default();
    let byte_index = usize::try_from(offset / 8).map_err(|_| Refused::BadOffset)?;
    check_length(byte_index, 1)?;
    let grows = text.len() <= byte_index;
    if grows {
        text.resize(byte_index + 1, 0);
    }
    let was_on = text[byte_index] & mask(offset) != 0;
    if was_on != on {
        text[byte_index] ^= mask(offset);
    }
    if grows || was_on != on {
        write(cx, key, &text, Expiry::Keep);
    }
    Ok(Answer::flag(was_on))
}

/// Counts the set bits in a range.
fn count_bits(text: &[u8], bits: Range<usize>) -> usize {
    let bytes = &text[bits.start / 8..bits.end.div_ceil(8)];
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else { return 0 };
    let all: usize = bytes.iter().map(|byte| byte.count_ones() as usize).sum();
    // Subtract the bits of the first and last byte that lie outside the range.
    let before = u32::from(*first) >> (8 - bits.start % 8);
    let after = u32::from(*last) & ((1 << (bits.end.next_multiple_of(8) - bits.end)) - 1);
    all - (before.count_ones() + after.count_ones()) as usize
}

/// Executes `INCRBY`: adds `by` to this origin's count, or in some cases of strong mode writes the result as a string.
fn add(cx: &mut Execution<'_>, key: &[u8], by: i64) -> Result<Answer, Refused> {
    let (before, own_count, is_absent, old_total_fits) = cx.read_as(key, Kind::Text, |view| {
        // The exact total of the string and all counts. It is `None` if the key has no counts, and so is
        // `old_total_fits`.
        let old_total = view.counter_total();
        let before = match (old_total, cx.mode()) {
            // Concurrent increments may have pushed the exact total beyond 64 bits, where clients see a clamped value.
            // Eventual mode continues from the exact total, and strong mode from the clamped value.
            (Some(total), Mode::Eventual) => Some(total),
            (Some(total), Mode::Strong) => Some(clamp_counter(total).into()),
            (None, _) => view.text().map_or(Some(0), |text| integer(&text)).map(i128::from),
        };
        let before = before.ok_or(Refused::NotInteger);
        let is_absent = view.kind().is_none();
        let old_total_fits = old_total.map(|total| i64::try_from(total).is_ok());
        let own_count = view.count_of_origin(cx.origin()).unwrap_or_else(|| new_count(cx, view));
        (before, own_count, is_absent, old_total_fits)
    })?;
    let new_total = before? + i128::from(by);
    let after = clamp_counter(new_total);
    // A total beyond 64 bits is an error only if this increment points away from zero. So once concurrent increments
    // have pushed a counter past the maximum, `INCR` fails but `DECR` can bring it back.
    let moves_away_from_zero = new_total.signum() == i128::from(by).signum();
    if new_total != after.into() && moves_away_from_zero {
        return Err(Refused::Overflow);
    }
    // This origin's new count, or `None` if it would overflow.
    let new_count = own_count.total.checked_add(by).map(|total| Count { total, ..own_count });
    // Strong mode writes the result as a string instead of a count if the old total or the new count does not fit 64
    // bits, or if the wire level requires it:
    // - Below level 23, the log never writes counts.
    // - At level 23, it writes them only to a key that already has some, so that `old_total_fits` is not `None`.
    // - From level 24, where concurrent writes are possible, it writes a key's first count too.
    let may_write_count = old_total_fits.unwrap_or(cx.may_have_concurrent_writes())
        && new_count.is_some()
        && cx.context.level >= Some(LEVEL_LOGGED_COUNTS);
    if cx.mode() == Mode::Strong && !may_write_count {
        write(cx, key, after.to_string().as_bytes(), Expiry::Keep);
    } else {
        let new_count = new_count.ok_or(Refused::Overflow)?;
        if is_absent {
            cx.prepare_new_key(key);
        }
        cx.put(key, role::count_field(cx.origin()), new_count.encode());
    }
    Ok(Answer::Integer(after))
}

/// Returns the empty count with which this origin begins to increment a key. Under a TTL it is dated, so that a
/// concurrent `SET` or `DEL` which removes the TTL cannot leave a counter that never expires.
fn new_count(cx: &Execution<'_>, key: VisibleKey<'_>) -> Count {
    let dated = cx.rules.dates_counts_in.and_then(|epoch| {
        let (_, stamp) =
            key.deadline_cell().filter(|(value, _)| role::deadline(value).is_some())?;
        // A TTL that this task has set has a placeholder for its stamp, and will be as old as the count anyway. One of
        // an earlier epoch must not expose the count to late writes.
        (stamp.epoch <= epoch)
            .then(|| stamp.max(Stamp { epoch, lamport: Lamport(0), origin: Origin(0) }))
    });
    Count { dated, ..Count::default() }
}

fn add_float(cx: &mut Execution<'_>, key: &[u8], by: &[u8]) -> Result<Answer, Refused> {
    let before = copy_text(cx, key)?.unwrap_or_else(|| b"0".to_vec());
    let after = number::add_floats(&before, by).map_err(|error| match error {
        FloatSumError::NotFloat => Refused::NotFloat,
        FloatSumError::NotFinite => Refused::NotFinite,
    })?;
    write(cx, key, after.as_bytes(), Expiry::Keep);
    Ok(Answer::bulk(after))
}
