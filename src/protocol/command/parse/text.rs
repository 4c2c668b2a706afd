//! Parses the string commands into operations.

use super::reader::{Asked, Misread, Read, Unit};
use crate::protocol::command::operation::{
    Answer, Expiry, Operation, Refused, TEXT_BYTES_MAX, Text, When,
};
use crate::protocol::store::Kind;

pub(super) fn get<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::Get(it.word(1))))
}

pub(super) fn mget<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::GetMany(it.words(1))))
}

/// The expiry options of `SET` and `GETEX`. The time is parsed only after all options have been read. If an option is
/// repeated, its last value wins.
#[derive(Default)]
struct Deadline {
    /// The unit of the time, and the position of its argument.
    time: Option<(Unit, usize)>,
    /// Whether `KEEPTTL` or `PERSIST` was given.
    word: bool,
}

impl Deadline {
    /// Consumes the option at argument `at`, and returns the position of the next option. Returns `None` if it is not
    /// an expiry option, or conflicts with an earlier one.
    fn take(&mut self, it: &Asked<'_>, at: usize, word: &str) -> Option<usize> {
        if it.is(at, word) && self.time.is_none() {
            self.word = true;
            return Some(at + 1);
        }
        let unit = Unit::of(it.arguments.at(at)).filter(|_| !self.word && at + 1 < it.len())?;
        let is_same = self.time.as_ref().is_none_or(|(before, _)| *before == unit);
        is_same.then(|| self.time = Some((unit, at + 1)))?;
        Some(at + 2)
    }

    /// Returns the resulting expiry: the given time, `word` for `KEEPTTL` or `PERSIST`, or `nothing` without any
    /// option.
    fn read(self, it: &Asked<'_>, word: Expiry, nothing: Expiry) -> Result<Expiry, Misread> {
        match self.time {
            Some((unit, at)) => it.deadline(at, &unit),
            None if self.word => Ok(word),
            None => Ok(nothing),
        }
    }
}

pub(super) fn set<'a>(it: &Asked<'a>) -> Read<'a> {
    let (mut deadline, mut when, mut get) = (Deadline::default(), When::Always, false);
    let mut at = 3;
    while at < it.len() {
        if it.is(at, "nx") && when != When::Present {
            when = When::Absent;
        } else if it.is(at, "xx") && when != When::Absent {
            when = When::Present;
        } else if it.is(at, "get") {
            get = true;
        } else {
            at = deadline.take(it, at, "keepttl").ok_or(Refused::Syntax)?;
            continue;
        }
        at += 1;
    }
    let expiry = deadline.read(it, Expiry::Keep, Expiry::None)?;
    Ok(Operation::Text(Text::Set { key: it.word(1), value: it.word(2), expiry, when, get }))
}

pub(super) fn setex<'a>(it: &Asked<'a>) -> Read<'a> {
    set_until(it, true)
}

pub(super) fn psetex<'a>(it: &Asked<'a>) -> Read<'a> {
    set_until(it, false)
}

fn set_until<'a>(it: &Asked<'a>, seconds: bool) -> Read<'a> {
    let expiry = it.deadline(2, &Unit { seconds, absolute: false })?;
    let (key, value, when, get) = (it.word(1), it.word(3), When::Always, false);
    Ok(Operation::Text(Text::Set { key, value, expiry, when, get }))
}

pub(super) fn setnx<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::SetAbsent { key: it.word(1), value: it.word(2) }))
}

pub(super) fn getset<'a>(it: &Asked<'a>) -> Read<'a> {
    let (key, value, when) = (it.word(1), it.word(2), When::Always);
    Ok(Operation::Text(Text::Set { key, value, expiry: Expiry::None, when, get: true }))
}

pub(super) fn getdel<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::Take(it.word(1))))
}

pub(super) fn getex<'a>(it: &Asked<'a>) -> Read<'a> {
    let (mut deadline, mut at) = (Deadline::default(), 2);
    while at < it.len() {
        at = deadline.take(it, at, "persist").ok_or(Refused::Syntax)?;
    }
    let get = match deadline.read(it, Expiry::None, Expiry::Keep) {
        Err(Misread::BadTime) => Err(Refused::BadTime.into()),
        expiry => expiry.map(|expiry| Operation::Text(Text::GetExpire { key: it.word(1), expiry })),
    };
    it.behind_key(Kind::Text, || Answer::Nil, get)
}

pub(super) fn mset<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::SetMany(it.pairs(1)?)))
}

pub(super) fn msetnx<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::SetManyAbsent(it.pairs(1)?)))
}

pub(super) fn append<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::Append { key: it.word(1), value: it.word(2) }))
}

pub(super) fn strlen<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::Length(it.word(1))))
}

pub(super) fn getrange<'a>(it: &Asked<'a>) -> Read<'a> {
    let (start, end) = (it.integer(2)?, it.integer(3)?);
    Ok(Operation::Text(Text::GetRange { key: it.word(1), start, end }))
}

pub(super) fn setrange<'a>(it: &Asked<'a>) -> Read<'a> {
    let offset = it.integer(2)?;
    if offset < 0 {
        return Err(Refused::BadOffset.into());
    }
    Ok(Operation::Text(Text::SetRange { key: it.word(1), offset, value: it.word(3) }))
}

pub(super) fn incr<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::Add { key: it.word(1), by: 1 }))
}

pub(super) fn decr<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::Add { key: it.word(1), by: -1 }))
}

pub(super) fn incrby<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::Add { key: it.word(1), by: it.integer(2)? }))
}

pub(super) fn decrby<'a>(it: &Asked<'a>) -> Read<'a> {
    let by = it.integer(2)?.checked_neg();
    let by = by.ok_or(Misread::Text("ERR decrement would overflow"))?;
    Ok(Operation::Text(Text::Add { key: it.word(1), by }))
}

pub(super) fn incrbyfloat<'a>(it: &Asked<'a>) -> Read<'a> {
    let sum = Operation::Text(Text::AddFloat { key: it.word(1), by: it.word(2) });
    it.behind_key(Kind::Text, || Refused::NotFloat.into(), it.float(2).map(|_| sum))
}

/// Redis' maximum string size. `GETBIT` accepts any offset within it, regardless of the actual length.
const READ_BYTES_MAX: usize = 512 << 20;

/// Parses a bit offset, which must lie within a string of `bytes_max` bytes.
fn bit(it: &Asked<'_>, bytes_max: usize) -> Result<u64, Misread> {
    let text = "ERR bit offset is not an integer or out of range";
    let at = it.at_least(0, 2, text)?;
    if at / 8 < bytes_max as u64 { Ok(at) } else { Err(Misread::Text(text)) }
}

pub(super) fn getbit<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Text(Text::GetBit { key: it.word(1), at: bit(it, READ_BYTES_MAX)? }))
}

pub(super) fn setbit<'a>(it: &Asked<'a>) -> Read<'a> {
    let at = bit(it, TEXT_BYTES_MAX)?;
    let on = match it.arguments.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(Misread::Text("ERR bit is not an integer or out of range")),
    };
    Ok(Operation::Text(Text::SetBit { key: it.word(1), at, on }))
}

pub(super) fn bitcount<'a>(it: &Asked<'a>) -> Read<'a> {
    it.behind_key(Kind::Text, || Answer::Integer(0), bits(it))
}

fn bits<'a>(it: &Asked<'a>) -> Read<'a> {
    let range = match it.len() {
        2 => None,
        4 | 5 => Some((it.integer(2)?, it.integer(3)?)),
        _ => return Err(Refused::Syntax.into()),
    };
    let by_bits = it.is(4, "bit");
    if it.len() == 5 && !by_bits && !it.is(4, "byte") {
        return Err(Refused::Syntax.into());
    }
    Ok(Operation::Text(Text::CountBits { key: it.word(1), range, by_bits }))
}
