//! `string.format`, as Lua 5.1 computes it on Linux x86-64.
//!
//! Lua's own version calls C's `sprintf`, whose results differ between platforms, and all replicas must get the same
//! text. This one keeps C's quirks, such as ending a string at a NUL byte.

use fish_printf::{ToArg, printf_c_locale};
use mlua::{Lua, MultiValue, Value};

use super::budget::{Abort, Budget, MEMORY_BYTES_MAX, library_error};
use super::convert;
use super::portable::{LONG_LIMIT, long};

/// The work charged to the script's budget for one conversion.
const CONVERSION_WORK: u64 = 40;

/// The precision if none is given: the digits after the point, or for `%g` the significant digits.
const DEFAULT_PRECISION: usize = 6;

const FLAGS: &[u8] = b"-+ #0";

/// `%s` without a precision copies a string of at least this length whole, NUL bytes included.
const COPY_WHOLE_BYTES_MIN: usize = 100;

/// The flags, width and precision between a `%` and its conversion letter.
struct FormatSpec<'a> {
    flags: &'a [u8],
    width: usize,
    precision: Option<usize>,
}

/// Formats `values` by `template`, and charges the budget for it.
pub(super) fn format(
    lua: &Lua,
    budget: &Budget,
    mut template: &[u8],
    values: MultiValue,
) -> mlua::Result<Vec<u8>> {
    let mut output = Vec::new();
    // Each value with its argument number for error messages, followed by a `None` for a missing value.
    let mut values = (2..).zip(values.iter().map(Some).chain([None]));
    budget.charge_bytes(template.len())?;
    while let Some(percent) = memchr::memchr(b'%', template) {
        output.extend_from_slice(&template[..percent]);
        if let Some(rest) = template[percent + 1..].strip_prefix(b"%") {
            template = rest;
            output.push(b'%');
            continue;
        }
        budget.charge(CONVERSION_WORK)?;
        let (position, value) = values.next().unwrap_or_default();
        let bad_argument = |reason: &str| {
            library_error(lua, format!("bad argument #{position} to 'format' ({reason})"))
        };
        let value = value.ok_or_else(|| bad_argument("no value"))?;
        let (spec, rest) = FormatSpec::parse(&template[percent + 1..])
            .map_err(|reason| library_error(lua, reason))?;
        let letter = rest.first().copied().unwrap_or_default();
        template = rest.get(1..).unwrap_or_default();
        let wrong_type =
            |kind| bad_argument(&format!("{kind} expected, got {}", convert::type_name(value)));
        match letter {
            b's' | b'q' => {
                let mut text = Vec::new();
                if !convert::append_as_text(value, convert::LUA_DIGITS, &mut text) {
                    return Err(wrong_type("string"));
                }
                if letter == b'q' {
                    quote(&text, &mut output)
                } else {
                    spec.write_text(&text, &mut output)
                }
            }
            b'c' | b'd' | b'i' | b'o' | b'u' | b'x' | b'X' | b'e' | b'E' | b'f' | b'g' | b'G' => {
                let number =
                    coerce_to_number(lua, budget, value)?.ok_or_else(|| wrong_type("number"))?;
                spec.write_number(letter, number, &mut output);
            }
            _ => {
                let letter = letter.escape_ascii();
                return Err(library_error(lua, format!("invalid option '%{letter}' to 'format'")));
            }
        }
        if output.len() > MEMORY_BYTES_MAX {
            return Err(budget.abort(Abort::Memory));
        }
    }
    output.extend_from_slice(template);
    Ok(output)
}

/// Converts a number or a numeric string to a number. Returns `None` for any other value.
fn coerce_to_number(lua: &Lua, budget: &Budget, value: &Value) -> mlua::Result<Option<f64>> {
    let Value::String(text) = value else { return Ok(convert::as_number(value)) };
    budget.charge(text.as_bytes().len() as u64)?;
    lua.coerce_number(value.clone())
}

impl<'a> FormatSpec<'a> {
    /// Parses the specification at the start of `text`, and returns it with the remaining text.
    fn parse(text: &'a [u8]) -> Result<(Self, &'a [u8]), &'static str> {
        let (flags, rest) =
            text.split_at(text.iter().take_while(|byte| FLAGS.contains(byte)).count());
        if flags.len() > FLAGS.len() {
            return Err("invalid format (repeated flags)");
        }
        // Splits off a number of at most two digits, which is 0 if there are none.
        let split_number =
            |text: &'a [u8]| match text.iter().take_while(|byte| byte.is_ascii_digit()).count() {
                3.. => Err("invalid format (width or precision too long)"),
                count => Ok((
                    text[..count].iter().fold(0, |sum, digit| 10 * sum + usize::from(digit - b'0')),
                    &text[count..],
                )),
            };
        let (width, rest) = split_number(rest)?;
        let parsed_precision = rest.strip_prefix(b".").map(split_number).transpose()?;
        let precision = parsed_precision.map(|(precision, _)| precision);
        Ok((Self { flags, width, precision }, parsed_precision.map_or(rest, |(_, rest)| rest)))
    }

    /// Implements `%s`.
    fn write_text(&self, text: &[u8], output: &mut Vec<u8>) {
        if self.precision.is_none() && text.len() >= COPY_WHOLE_BYTES_MIN {
            return output.extend_from_slice(text);
        }
        let text = before_nul(text);
        output.extend(self.padded(&text[..text.len().min(self.precision.unwrap_or(usize::MAX))]));
    }

    fn padded(&self, text: &[u8]) -> Vec<u8> {
        let padding = vec![b' '; self.width.saturating_sub(text.len())];
        if self.flags.contains(&b'-') {
            [text, &padding].concat()
        } else {
            [&padding, text].concat()
        }
    }

    /// Implements the numeric conversion `letter`.
    fn write_number(&self, letter: u8, number: f64, output: &mut Vec<u8>) {
        let argument = match letter {
            b'c' => return output.extend_from_slice(before_nul(&self.padded(&[low_byte(number)]))),
            b'd' | b'i' => long(number).to_arg(),
            b'o' | b'u' | b'x' | b'X' => unsigned_long(number).to_arg(),
            // A NaN's sign depends on the processor, so drop it.
            _ if number.is_nan() => f64::NAN.to_arg(),
            b'e' | b'E' | b'g' | b'G' if number.is_finite() => {
                return output.extend(self.format_scientific(letter, number));
            }
            _ => number.to_arg(),
        };
        let flags = String::from_utf8_lossy(self.flags);
        let width = if self.width > 0 { self.width.to_string() } else { String::new() };
        let precision = self.precision.map(|digits| format!(".{digits}")).unwrap_or_default();
        let (template, mut text) =
            (format!("%{flags}{width}{precision}{}", char::from(letter)), String::new());
        // The call fails only on a bad template or argument type, and both were checked.
        let _ = printf_c_locale(&mut text, template.as_str(), &mut [argument]);
        output.extend(text.bytes());
    }

    /// Formats a finite number for `%e` or `%g`. `fish_printf` is not used here, because it can get the last digit
    /// wrong.
    fn format_scientific(&self, letter: u8, number: f64) -> Vec<u8> {
        let is_general = letter.eq_ignore_ascii_case(&b'g');
        let has_flag = |flag| self.flags.contains(&flag);
        // For `%g`, the precision includes the digit before the point.
        let places = self.precision.unwrap_or(DEFAULT_PRECISION).saturating_sub(is_general.into());
        let text = format!("{:.places$e}", number.abs());
        let (digits, exponent) = text.split_once('e').unwrap_or_default();
        let exponent: isize = exponent.parse().unwrap_or_default();
        // `%g` uses fixed notation if the exponent is at least -4 and below the precision.
        let fixed_places =
            places.checked_add_signed(-exponent).filter(|_| is_general && exponent >= -4);
        let mut body =
            fixed_places.map_or(digits.to_owned(), |places| format!("{:.places$}", number.abs()));
        // The flag `#` forces a point, and keeps the trailing zeros that `%g` otherwise drops.
        match (has_flag(b'#'), body.contains('.')) {
            (true, false) => body.push('.'),
            (false, true) if is_general => {
                body.truncate(body.trim_end_matches('0').trim_end_matches('.').len());
            }
            _ => {}
        }
        if fixed_places.is_none() {
            body +=
                &format!("{}{exponent:+03}", if letter.is_ascii_uppercase() { 'E' } else { 'e' });
        }
        let signs =
            [(number.is_sign_negative(), "-"), (has_flag(b'+'), "+"), (has_flag(b' '), " ")];
        let sign = signs.iter().find(|(applies, _)| *applies).map_or("", |(_, sign)| *sign);
        let zero_padded_width = if has_flag(b'0') && !has_flag(b'-') {
            self.width.saturating_sub(sign.len())
        } else {
            0
        };
        self.padded(format!("{sign}{body:0>zero_padded_width$}").as_bytes())
    }
}

fn before_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// Converts a number for `%c` as x86-64 does, where a number that does not fit an `int` yields a zero byte.
fn low_byte(number: f64) -> u8 {
    i32::try_from(long(number)).unwrap_or(0) as u8
}

/// Converts a number to C's `unsigned long` as x86-64 does, by way of the signed conversion.
fn unsigned_long(number: f64) -> u64 {
    if number >= LONG_LIMIT {
        long(number - LONG_LIMIT).cast_unsigned() ^ (1 << 63)
    } else {
        long(number).cast_unsigned()
    }
}

/// Implements `%q`: appends `text` as a Lua string literal.
fn quote(text: &[u8], output: &mut Vec<u8>) {
    output.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => output.extend([b'\\', *byte]),
            b'\r' => output.extend(b"\\r"),
            0 => output.extend(b"\\000"),
            _ => output.push(*byte),
        }
    }
    output.push(b'"');
}
