//! `BITOP`, `BITPOS` and `BITFIELD`. Bit 0 is the most significant bit of the first byte.

use std::borrow::Cow;

use crate::protocol::command::operation::{
    Answer, Execution, Expiry, Refused, TEXT_BYTES_MAX, integer, write_text,
};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};
use crate::protocol::store::Kind;

const BAD_OFFSET: CommandError =
    CommandError::Text("ERR bit offset is not an integer or out of range");
const BAD_TYPE: CommandError = CommandError::Text(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
);

/// The exclusive upper bound on bit offsets. As in Redis, it is the number of bits in a 512 MiB string.
const OFFSET_END: u64 = 1 << 32;

/// The position and type of an integer inside a string. `offset` and `width` count bits.
#[derive(Clone, Copy)]
struct Bitfield {
    offset: usize,
    width: usize,
    is_signed: bool,
}

/// What a write does if its result does not fit the bitfield: the `OVERFLOW` option.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// A subcommand of `BITFIELD`: `GET`, `SET` or `INCRBY`.
#[derive(Clone, Copy, PartialEq)]
enum Subcommand {
    Get,
    Set(i64),
    Add(i64),
}

/// Bits beyond the end of `text` count as 0.
fn is_bit_set(text: &[u8], offset: usize) -> bool {
    text.get(offset / 8).is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0)
}

/// `BITOP AND|OR|XOR|NOT destination key [key ...]`.
pub(in crate::protocol::command) fn bitop(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let combine: fn(u8, u8) -> u8 = match &request.argument(1).to_ascii_lowercase()[..] {
        b"and" => |one, other| one & other,
        b"or" => |one, other| one | other,
        b"xor" => |one, other| one ^ other,
        // `NOT` has a single source, so this function is never called. The bytes are inverted below.
        b"not" if request.len() == 4 => |one, _| one,
        b"not" => {
            return Err(CommandError::Text(
                "ERR BITOP NOT must be called with a single source key.",
            ));
        }
        _ => return Err(Refused::Syntax.into()),
    };
    let mut result = cx.read_as(&request.argument(3), Kind::Text, |view| {
        view.text().unwrap_or_default().into_owned()
    })?;
    for key in request.arguments_from(4) {
        cx.read_as(&key, Kind::Text, |view| {
            let text = view.text().unwrap_or_default();
            result.resize(result.len().max(text.len()), 0);
            let padded = text.iter().copied().chain(std::iter::repeat(0));
            result.iter_mut().zip(padded).for_each(|(byte, other)| *byte = combine(*byte, other));
        })?;
    }
    if request.is(1, "not") {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    if result.is_empty() {
        cx.delete(&request.argument(2));
    } else {
        write_text(cx, &request.argument(2), &result, Expiry::None);
    }
    Ok(Answer::count(result.len()))
}

/// `BITPOS key 0|1 [start [end [BYTE|BIT]]]`.
pub(in crate::protocol::command) fn bitpos(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let wanted_bit = match request.integer(2)? {
        number @ (0 | 1) => number == 1,
        _ => return Err(CommandError::Text("ERR The bit argument must be 1 or 0.")),
    };
    cx.read_as(&request.argument(1), Kind::Text, |view| {
        // A missing key counts as all zeros: it has no 1, and its first 0 is at position 0.
        let Some(text) = view.text() else {
            return Ok(Answer::Integer(if wanted_bit { -1 } else { 0 }));
        };
        if request.len() > 6 {
            return Err(Refused::Syntax.into());
        }
        let start = if request.len() > 3 { request.integer(3)? } else { 0 };
        if request.len() == 6 && !request.is(5, "bit") && !request.is(5, "byte") {
            return Err(Refused::Syntax.into());
        }
        let end = if request.len() > 4 { Some(request.integer(4)?) } else { None };
        let bits_per_unit = if request.is(5, "bit") { 1 } else { 8 };
        let length = (text.len() * 8 / bits_per_unit) as i64;
        let resolve = |index: i64| if index < 0 { (index + length).max(0) } else { index };
        let (first, last) = (resolve(start), end.map_or(length - 1, resolve).min(length - 1));
        if first > last {
            return Ok(Answer::Integer(-1));
        }
        let (mut position, stop) =
            (first as usize * bits_per_unit, (last as usize + 1) * bits_per_unit);
        // A byte without the wanted bit is skipped in one step.
        let skippable_byte = if wanted_bit { 0 } else { 0xff };
        while position < stop && is_bit_set(&text, position) != wanted_bit {
            position +=
                if position % 8 == 0 && text[position / 8] == skippable_byte { 8 } else { 1 };
        }
        // Without an `end` argument, the string counts as padded with zeros.
        let is_in_padding = !wanted_bit && end.is_none();
        Ok(if position < stop || is_in_padding {
            Answer::count(position)
        } else {
            Answer::Integer(-1)
        })
    })?
}

impl Bitfield {
    /// Parses `type offset`, starting at argument `index`.
    fn parse(request: &CommandRequest<'_>, index: usize) -> Result<Self, CommandError> {
        let (is_signed, width) = match request.argument(index).split_first() {
            Some((b'i', bits)) => (true, integer(bits).filter(|bits| (1..=64).contains(bits))),
            Some((b'u', bits)) => (false, integer(bits).filter(|bits| (1..=63).contains(bits))),
            _ => (false, None),
        };
        let (width, argument) = (width.ok_or(BAD_TYPE)?, request.argument(index + 1));
        // `#n` means the nth bitfield of this width.
        let offset = match argument.strip_prefix(b"#") {
            Some(nth) => integer(nth).and_then(|nth| nth.checked_mul(width)),
            None => integer(&argument),
        };
        let offset = offset
            .and_then(|offset| u64::try_from(offset).ok())
            .filter(|offset| *offset < OFFSET_END)
            .ok_or(BAD_OFFSET)?;
        Ok(Self { offset: offset as usize, width: width as usize, is_signed })
    }

    /// Returns the smallest and the greatest value that the bitfield can hold.
    fn bounds(self) -> (i128, i128) {
        let min = if self.is_signed { -(1 << (self.width - 1)) } else { 0 };
        (min, min + (1 << self.width) - 1)
    }

    /// Wraps `value` around into the bitfield's bounds.
    fn wrap(self, value: i128) -> i128 {
        let (min, _) = self.bounds();
        min + (value - min).rem_euclid(1 << self.width)
    }

    fn get(self, text: &[u8]) -> i128 {
        self.wrap(
            (0..self.width).fold(0, |value, index| {
                value << 1 | i128::from(is_bit_set(text, self.offset + index))
            }),
        )
    }

    fn set(self, text: &mut [u8], value: i128) {
        for (position, shift) in (self.offset..).zip((0..self.width).rev()) {
            let mask = 0x80 >> (position % 8);
            text[position / 8] = if value >> shift & 1 == 1 {
                text[position / 8] | mask
            } else {
                text[position / 8] & !mask
            };
        }
    }

    /// Executes one `GET`, `SET` or `INCRBY`. For a write, `text` must be long enough.
    fn access(
        self,
        text: &mut Cow<'_, [u8]>,
        subcommand: Subcommand,
        overflow: Overflow,
    ) -> Answer {
        let (old, (min, max)) = (self.get(text), self.bounds());
        let unbounded = match subcommand {
            Subcommand::Get => return Answer::Integer(old as i64),
            Subcommand::Set(value) if self.is_signed => value.into(),
            Subcommand::Set(value) => value.cast_unsigned().into(),
            Subcommand::Add(amount) => old + i128::from(amount),
        };
        let new = match overflow {
            Overflow::Wrap => self.wrap(unbounded),
            Overflow::Fail if !(min..=max).contains(&unbounded) => return Answer::Nil,
            Overflow::Saturate | Overflow::Fail => unbounded.clamp(min, max),
        };
        self.set(text.to_mut(), new);
        // `SET` returns the old value, and `INCRBY` the new one.
        Answer::Integer(if matches!(subcommand, Subcommand::Set(_)) { old } else { new } as i64)
    }
}

/// Parses the subcommands of `BITFIELD`. Each gets the `OVERFLOW` option that was last given before it.
fn parse_subcommands(
    request: &CommandRequest<'_>,
) -> Result<Vec<(Bitfield, Subcommand, Overflow)>, CommandError> {
    let (mut subcommands, mut overflow, mut index) = (Vec::new(), Overflow::Wrap, 2);
    while index < request.len() {
        // Match on the subcommand and the number of arguments after it. Each arm yields how many arguments it has used.
        index +=
            match (&request.argument(index).to_ascii_lowercase()[..], request.len() - index - 1) {
                (b"get", 2..) => {
                    subcommands.push((
                        Bitfield::parse(request, index + 1)?,
                        Subcommand::Get,
                        overflow,
                    ));
                    3
                }
                (name @ (b"set" | b"incrby"), 3..) => {
                    let (field, value) =
                        (Bitfield::parse(request, index + 1)?, request.integer(index + 3)?);
                    subcommands.push((
                        field,
                        if name == b"set" {
                            Subcommand::Set(value)
                        } else {
                            Subcommand::Add(value)
                        },
                        overflow,
                    ));
                    4
                }
                (b"overflow", 1..) => {
                    overflow = match &request.argument(index + 1).to_ascii_lowercase()[..] {
                        b"wrap" => Overflow::Wrap,
                        b"sat" => Overflow::Saturate,
                        b"fail" => Overflow::Fail,
                        _ => return Err(CommandError::Text("ERR Invalid OVERFLOW type specified")),
                    };
                    2
                }
                _ => return Err(Refused::Syntax.into()),
            };
    }
    Ok(subcommands)
}

/// `BITFIELD` and `BITFIELD_RO`.
pub(in crate::protocol::command) fn bitfield(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (key, subcommands) = (request.argument(1), parse_subcommands(request)?);
    let writes = subcommands.iter().filter(|(_, subcommand, _)| *subcommand != Subcommand::Get);
    // The string length that the writes need; 0 if there are only reads.
    let required_length =
        writes.map(|(field, ..)| (field.offset + field.width).div_ceil(8)).max().unwrap_or(0);
    if required_length > 0 && request.is(0, "bitfield_ro") {
        return Err(CommandError::Text("ERR BITFIELD_RO only supports the GET subcommand"));
    } else if required_length > TEXT_BYTES_MAX {
        return Err(Refused::TooLong.into());
    }
    let (answers, new_text) = cx.read_as(&key, Kind::Text, |view| {
        let before = view.text().unwrap_or_default();
        let mut text = Cow::Borrowed(&*before);
        if text.len() < required_length {
            text.to_mut().resize(required_length, 0);
        }
        let answers = subcommands
            .iter()
            .map(|(field, subcommand, overflow)| field.access(&mut text, *subcommand, *overflow))
            .collect();
        (answers, (required_length > 0 && *text != *before).then(|| text.into_owned()))
    })?;
    if let Some(text) = new_text {
        // Report the keyspace event `setbit` for the new value. The empty name keeps the default event for tombstones.
        cx.set_events("setbit", "");
        write_text(cx, &key, &text, Expiry::Keep);
    }
    Ok(Answer::Array(answers))
}
