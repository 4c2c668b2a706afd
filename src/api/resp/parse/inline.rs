//! Splits an inline request, as typed at a terminal, into unquoted arguments.
//!
//! The rules are Redis' (`sds.c`: `sdssplitargs`). Double quotes support `\n \r \t \b \a`, `\xHH` and a backslash
//! before any other character; single quotes support only `\'`. A quote may open in the middle of an argument, but the
//! argument must end where the quote closes.

use super::ProtocolError;

/// Unquotes the next argument of `line` and appends it to `scratch`. Returns the rest of the line, or `None` if no
/// argument is left.
///
/// # Errors
/// [`ProtocolError::QuotesUnbalanced`] when a quote never closes, or closes in the middle of an argument.
pub(super) fn next_argument<'a>(
    line: &'a [u8],
    scratch: &mut Vec<u8>,
) -> Result<Option<&'a [u8]>, ProtocolError> {
    let mut rest = line;
    // Skip what C's `isspace` accepts, which includes vertical tab and form feed.
    while let [b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c, tail @ ..] = rest {
        rest = tail;
    }
    if rest.is_empty() { Ok(None) } else { unquote_argument(rest, scratch).map(Some) }
}

/// Unquotes the argument at the start of `rest` into `scratch`, and returns the remaining input.
fn unquote_argument<'a>(
    mut rest: &'a [u8],
    scratch: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    while let [byte, tail @ ..] = rest {
        match byte {
            b' ' | b'\n' | b'\r' | b'\t' => return Ok(rest),
            b'"' => return end_of_quotes(double_quoted(tail, scratch)?),
            b'\'' => return end_of_quotes(single_quoted(tail, scratch)?),
            _ => scratch.push(*byte),
        }
        rest = tail;
    }
    Ok(rest)
}

/// Unquotes through the closing double quote, and returns the remaining input.
fn double_quoted<'a>(mut rest: &'a [u8], scratch: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [] => return Err(ProtocolError::QuotesUnbalanced),
            [b'"', tail @ ..] => return Ok(tail),
            [b'\\', b'x', high, low, tail @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                scratch.push(hex_digit(*high) << 4 | hex_digit(*low));
                tail
            }
            [b'\\', escaped, tail @ ..] => {
                scratch.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 0x08,
                    b'a' => 0x07,
                    other => *other,
                });
                tail
            }
            [byte, tail @ ..] => {
                scratch.push(*byte);
                tail
            }
        };
    }
}

/// Unquotes through the closing single quote, and returns the remaining input.
fn single_quoted<'a>(mut rest: &'a [u8], scratch: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [] => return Err(ProtocolError::QuotesUnbalanced),
            [b'\'', tail @ ..] => return Ok(tail),
            [b'\\', b'\'', tail @ ..] => {
                scratch.push(b'\'');
                tail
            }
            [byte, tail @ ..] => {
                scratch.push(*byte);
                tail
            }
        };
    }
}

/// Checks that the argument ends at its closing quote.
fn end_of_quotes(rest: &[u8]) -> Result<&[u8], ProtocolError> {
    match rest {
        [] | [b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c, ..] => Ok(rest),
        _ => Err(ProtocolError::QuotesUnbalanced),
    }
}

/// The value of a hexadecimal digit.
fn hex_digit(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => digit.to_ascii_lowercase().wrapping_sub(b'a') + 10,
    }
}
