//! Parses the string commands into operations. Each public function is named after its command, and runs after the
//! arity check. Argument 0 is the command's name.
//!
//! `check_key_first` defers a parse error for commands in which Redis looks at the key before the arguments. Its second
//! argument gives the answer for a missing key.

use super::reader::{CommandError, CommandRequest, ExpiryUnit, ParsedOperation};
use crate::protocol::command::operation::{
    Answer, Expiry, Operation, Refused, TEXT_BYTES_MAX, Text, When,
};
use crate::protocol::store::Kind;

pub(super) fn get<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::Get(request.argument(1))))
}

pub(super) fn mget<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::GetMany(request.arguments_from(1))))
}

/// The expiry options of `SET` and `GETEX`. The time is parsed only after all options have been read. If an option is
/// repeated, its last value wins.
#[derive(Default)]
struct ExpiryOptions {
    /// The unit of the time, and the index of its argument.
    time: Option<(ExpiryUnit, usize)>,
    /// Whether `KEEPTTL` or `PERSIST` was given.
    has_keyword: bool,
}

impl ExpiryOptions {
    /// Consumes the option at argument `index`, and returns the index of the next option. Returns `None` if it is not
    /// an expiry option, or conflicts with an earlier one. `keyword` is the command's option without a time: `keepttl`
    /// or `persist`.
    fn parse_option(
        &mut self,
        request: &CommandRequest<'_>,
        index: usize,
        keyword: &str,
    ) -> Option<usize> {
        if request.is(index, keyword) && self.time.is_none() {
            self.has_keyword = true;
            return Some(index + 1);
        }
        let unit = ExpiryUnit::of(request.arguments.at(index))
            .filter(|_| !self.has_keyword && index + 1 < request.len())?;
        if self.time.as_ref().is_some_and(|(earlier_unit, _)| *earlier_unit != unit) {
            return None;
        }
        self.time = Some((unit, index + 1));
        Some(index + 2)
    }

    /// Returns the resulting expiry: the given time, `for_keyword` after `KEEPTTL` or `PERSIST`, or `fallback` without
    /// any option.
    fn resolve(
        self,
        request: &CommandRequest<'_>,
        for_keyword: Expiry,
        fallback: Expiry,
    ) -> Result<Expiry, CommandError> {
        match self.time {
            Some((unit, index)) => request.positive_expiry(index, &unit),
            None if self.has_keyword => Ok(for_keyword),
            None => Ok(fallback),
        }
    }
}

pub(super) fn set<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (mut options, mut when, mut get) = (ExpiryOptions::default(), When::Always, false);
    let mut index = 3;
    while index < request.len() {
        if request.is(index, "nx") && when != When::Present {
            when = When::Absent;
        } else if request.is(index, "xx") && when != When::Absent {
            when = When::Present;
        } else if request.is(index, "get") {
            get = true;
        } else {
            index = options.parse_option(request, index, "keepttl").ok_or(Refused::Syntax)?;
            continue;
        }
        index += 1;
    }
    let expiry = options.resolve(request, Expiry::Keep, Expiry::None)?;
    Ok(Operation::Text(Text::Set {
        key: request.argument(1),
        value: request.argument(2),
        expiry,
        when,
        get,
    }))
}

pub(super) fn setex<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    set_with_ttl(request, &ExpiryUnit { is_seconds: true, is_absolute: false })
}

pub(super) fn psetex<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    set_with_ttl(request, &ExpiryUnit { is_seconds: false, is_absolute: false })
}

fn set_with_ttl<'a>(request: &CommandRequest<'a>, unit: &ExpiryUnit) -> ParsedOperation<'a> {
    let expiry = request.positive_expiry(2, unit)?;
    let (key, value, when, get) = (request.argument(1), request.argument(3), When::Always, false);
    Ok(Operation::Text(Text::Set { key, value, expiry, when, get }))
}

pub(super) fn setnx<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::SetAbsent { key: request.argument(1), value: request.argument(2) }))
}

pub(super) fn getset<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (key, value, when) = (request.argument(1), request.argument(2), When::Always);
    Ok(Operation::Text(Text::Set { key, value, expiry: Expiry::None, when, get: true }))
}

pub(super) fn getdel<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::Take(request.argument(1))))
}

pub(super) fn getex<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (mut options, mut index) = (ExpiryOptions::default(), 2);
    while index < request.len() {
        index = options.parse_option(request, index, "persist").ok_or(Refused::Syntax)?;
    }
    let get = match options.resolve(request, Expiry::None, Expiry::Keep) {
        // `check_key_first` defers only `Refused` errors, so convert this one.
        Err(CommandError::BadTime) => Err(Refused::BadTime.into()),
        expiry => expiry
            .map(|expiry| Operation::Text(Text::GetExpire { key: request.argument(1), expiry })),
    };
    request.check_key_first(Kind::Text, || Answer::Nil, get)
}

pub(super) fn mset<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::SetMany(request.pairs(1)?)))
}

pub(super) fn msetnx<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::SetManyAbsent(request.pairs(1)?)))
}

pub(super) fn append<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::Append { key: request.argument(1), value: request.argument(2) }))
}

pub(super) fn strlen<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::Length(request.argument(1))))
}

pub(super) fn getrange<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (start, end) = (request.integer(2)?, request.integer(3)?);
    Ok(Operation::Text(Text::GetRange { key: request.argument(1), start, end }))
}

pub(super) fn setrange<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let offset = request.integer(2)?;
    if offset < 0 {
        return Err(Refused::BadOffset.into());
    }
    Ok(Operation::Text(Text::SetRange {
        key: request.argument(1),
        offset,
        value: request.argument(3),
    }))
}

pub(super) fn incr<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::Add { key: request.argument(1), by: 1 }))
}

pub(super) fn decr<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::Add { key: request.argument(1), by: -1 }))
}

pub(super) fn incrby<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::Add { key: request.argument(1), by: request.integer(2)? }))
}

pub(super) fn decrby<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let by = request.integer(2)?.checked_neg();
    let by = by.ok_or(CommandError::Text("ERR decrement would overflow"))?;
    Ok(Operation::Text(Text::Add { key: request.argument(1), by }))
}

pub(super) fn incrbyfloat<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let increment =
        Operation::Text(Text::AddFloat { key: request.argument(1), by: request.argument(2) });
    request.check_key_first(
        Kind::Text,
        || Refused::NotFloat.into(),
        request.float(2).map(|_| increment),
    )
}

/// Redis' maximum string size. `GETBIT` accepts any offset within it, regardless of the actual length.
const GETBIT_BYTES_MAX: usize = 512 << 20;

/// Parses a bit offset, which must lie within a string of `bytes_max` bytes.
fn bit_offset(request: &CommandRequest<'_>, bytes_max: usize) -> Result<u64, CommandError> {
    let text = "ERR bit offset is not an integer or out of range";
    let offset = request.integer_at_least(0, 2, text)?;
    if offset / 8 < bytes_max as u64 { Ok(offset) } else { Err(CommandError::Text(text)) }
}

pub(super) fn getbit<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Text(Text::GetBit {
        key: request.argument(1),
        at: bit_offset(request, GETBIT_BYTES_MAX)?,
    }))
}

pub(super) fn setbit<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let at = bit_offset(request, TEXT_BYTES_MAX)?;
    let on = match request.arguments.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::Text("ERR bit is not an integer or out of range")),
    };
    Ok(Operation::Text(Text::SetBit { key: request.argument(1), at, on }))
}

pub(super) fn bitcount<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    request.check_key_first(Kind::Text, || Answer::Integer(0), parse_bitcount(request))
}

/// Parses `key [start end [BYTE|BIT]]`.
fn parse_bitcount<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let range = match request.len() {
        2 => None,
        4 | 5 => Some((request.integer(2)?, request.integer(3)?)),
        _ => return Err(Refused::Syntax.into()),
    };
    let by_bits = request.is(4, "bit");
    if request.len() == 5 && !by_bits && !request.is(4, "byte") {
        return Err(Refused::Syntax.into());
    }
    Ok(Operation::Text(Text::CountBits { key: request.argument(1), range, by_bits }))
}
