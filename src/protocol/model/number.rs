//! Parses, adds and formats numbers, and resolves index ranges, as Redis does.
//!
//! Users expect `INCRBYFLOAT` to add 0.1 and 0.2 to 0.3. So `add_floats` uses a decimal *fixed-point* format where it
//! can: an `i128` that counts units of 10⁻¹⁷.

use std::ops::Range;

/// The number of digits after the decimal point in a fixed-point number.
const FRACTION_DIGITS: usize = 17;

/// The most digits before the decimal point in a fixed-point number.
const WHOLE_DIGITS: usize = 20;

/// The number 1 in fixed point.
const ONE: i128 = 10i128.pow(FRACTION_DIGITS as u32);

/// The longest hexadecimal number that is parsed.
const HEXADECIMAL_BYTES_MAX: usize = 64;

/// The most decimal digits of an `i64`.
const INTEGER_DIGITS_MAX: usize = 19;

/// The binary exponent of a hexadecimal float is clamped to this magnitude, so that 2 to the power of half the exponent
/// fits an `f64`.
const BINARY_EXPONENT_MAX: i32 = 2_000;

/// Why two numbers cannot be added.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FloatSumError {
    /// An operand is not a valid float.
    NotFloat,
    /// The sum is not finite.
    NotFinite,
}

/// Parses an integer as strictly as Redis does: no spaces, plus sign or leading zeros.
pub(crate) fn integer(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let is_canonical = match digits {
        [b'0'] => bytes.len() == 1,
        [b'1'..=b'9', rest @ ..] => {
            digits.len() <= INTEGER_DIGITS_MAX && rest.iter().all(u8::is_ascii_digit)
        }
        _ => false,
    };
    if !is_canonical { None } else { std::str::from_utf8(bytes).ok()?.parse().ok() }
}

/// Returns the value that clients see for a counter whose increments from all nodes total `sum`. It saturates at 64
/// bits.
pub(crate) fn clamp_counter(sum: i128) -> i64 {
    sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// Parses a float, including a literal infinity. Rejects NaN and numbers that overflow.
pub(crate) fn float(bytes: &[u8]) -> Option<f64> {
    let number = parse_nearest_float(bytes)?;
    let overflows = number.is_infinite() && bytes.iter().any(u8::is_ascii_digit);
    (!overflows).then_some(number)
}

/// Parses a score or weight for a sorted set. Like `float`, but also rejects a number that would underflow to zero.
pub(crate) fn exact_score(bytes: &[u8]) -> Option<f64> {
    let mut mantissa = bytes.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_zero = !mantissa.any(|digit| matches!(digit, b'1'..=b'9'));
    float(bytes).filter(|number| *number != 0.0 || is_zero)
}

/// Parses a bound of a score range, or a weight for `SORT`. Overflow gives infinity, and underflow or an empty string
/// gives zero.
pub(crate) fn range_end(bytes: &[u8]) -> Option<f64> {
    if bytes.is_empty() { Some(0.0) } else { parse_nearest_float(bytes.trim_ascii_start()) }
}

/// Parses a decimal or hexadecimal float, rounding to infinity or zero if it is out of range. Rejects NaN.
fn parse_nearest_float(bytes: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let number = text.parse().ok().or_else(|| parse_hexadecimal(text))?;
    (!number.is_nan()).then_some(number)
}

/// Parses a hexadecimal float in C syntax: `-0x1.8p3` is -12. Rejects one longer than `HEXADECIMAL_BYTES_MAX`.
fn parse_hexadecimal(text: &str) -> Option<f64> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X"))?;
    if digits.len() > HEXADECIMAL_BYTES_MAX {
        return None;
    }
    let (digits, power) = digits.split_once(['p', 'P']).unwrap_or((digits, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    // The digits are read below as one integer, so lower the power of two by 4 for each digit after the point.
    let power = power.parse::<i32>().ok()?.checked_sub(4 * i32::try_from(fraction.len()).ok()?)?;
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut number = 0.0;
    for digit in whole.chars().chain(fraction.chars()) {
        number = number * 16.0 + f64::from(digit.to_digit(16)?);
    }
    // Scale in two steps, because the power alone may be out of range although the result is not.
    let power = power.clamp(-BINARY_EXPONENT_MAX, BINARY_EXPONENT_MAX);
    let number = number * 2f64.powi(power / 2) * 2f64.powi(power - power / 2);
    Some(if negative { -number } else { number })
}

/// Adds two numbers given as text. If both fit the fixed-point format, they are rounded to `FRACTION_DIGITS` and added
/// exactly in decimal. That is what users expect, and it matches Redis where `long double` has 128 bits.
pub(crate) fn add_floats(one: &[u8], other: &[u8]) -> Result<String, FloatSumError> {
    let (first, second) = (float(one), float(other));
    let (Some(first), Some(second)) = (first, second) else { return Err(FloatSumError::NotFloat) };
    if let (Some(one), Some(other)) = (parse_fixed_point(one), parse_fixed_point(other)) {
        let sum = one + other;
        let (sign, sum) = (if sum < 0 { "-" } else { "" }, sum.abs());
        let text = format!("{sign}{}.{:0FRACTION_DIGITS$}", sum / ONE, sum % ONE);
        return Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned());
    }
    let sum = first + second;
    if sum.is_finite() { Ok(sum.to_string()) } else { Err(FloatSumError::NotFinite) }
}

/// Formats a score as Redis does.
pub(crate) fn score(number: f64) -> String {
    match number {
        _ if number.is_nan() => "nan".to_owned(),
        f64::INFINITY => "inf".to_owned(),
        f64::NEG_INFINITY => "-inf".to_owned(),
        0.0 => if number.is_sign_negative() { "-0" } else { "0" }.to_owned(),
        // Like C's `%.17g`, use an exponent only outside this range, and give it a sign and at least two digits.
        _ if (1e-4..1e17).contains(&number.abs()) => number.to_string(),
        _ => {
            let text = format!("{number:e}");
            match text.split_once("e-") {
                Some((digits, power)) => format!("{digits}e-{power:0>2}"),
                None => text.replace('e', "e+"),
            }
        }
    }
}

/// Parses a decimal number into fixed point, rounded to `FRACTION_DIGITS`. Returns `None` if it has more than
/// `WHOLE_DIGITS` before the point.
fn parse_fixed_point(bytes: &[u8]) -> Option<i128> {
    let (negative, bytes) = match bytes {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    let mut parts = bytes.splitn(2, |byte| matches!(byte, b'e' | b'E'));
    let (digits, exponent) = (parts.next()?, parts.next().unwrap_or(b"0"));
    let exponent: i32 = std::str::from_utf8(exponent).ok()?.parse().ok()?;
    let mut parts = digits.splitn(2, |byte| *byte == b'.');
    let (whole, fraction) = (parts.next()?, parts.next().unwrap_or_default());
    // The power of ten of the first digit, in fixed-point units.
    let first_power = i64::try_from(whole.len() + FRACTION_DIGITS).ok()? + i64::from(exponent) - 1;
    let mut sum = 0;
    for (index, byte) in (0..).zip(whole.iter().chain(fraction)) {
        let digit = byte.checked_sub(b'0').filter(|digit| *digit <= 9)?;
        sum += match first_power - index {
            // The first digit that does not fit rounds the number half up. Later digits are dropped.
            -1 => i128::from(digit >= 5),
            power if power < 0 || digit == 0 => 0,
            power if power < (WHOLE_DIGITS + FRACTION_DIGITS) as i64 => {
                i128::from(digit) * 10i128.pow(power as u32)
            }
            _ => return None,
        };
    }
    Some(if negative { -sum } else { sum })
}

/// Resolves the inclusive indexes `start` and `end` in a sequence of `length` elements. Negative indexes count from the
/// end. Returns `None` for an empty range.
pub(crate) fn index_range(start: i64, end: i64, length: usize) -> Option<Range<usize>> {
    let size = i64::try_from(length).ok()?;
    let from = if start < 0 { (size.saturating_add(start)).max(0) } else { start };
    let to = if end < 0 { size.saturating_add(end) } else { end.min(size - 1) };
    (from <= to && from < size).then(|| from as usize..to as usize + 1)
}

/// Like [`index_range`], for the bytes of a string. If `end` lies before the string, Redis clamps it to the first byte.
/// As in Redis, two negative indexes in reverse order select nothing, even if both would be clamped to 0.
pub(crate) fn string_index_range(start: i64, end: i64, length: usize) -> Option<Range<usize>> {
    if start < 0 && end < 0 && start > end {
        return None;
    }
    let size = i64::try_from(length).ok()?;
    let end = if end < 0 { size.saturating_add(end).max(0) } else { end };
    index_range(start, end, length)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sums of short decimals are exact, others as exact as a float.
    #[test]
    fn decimal_sums_are_exact() {
        let sum = |one: &str, other: &str| add_floats(one.as_bytes(), other.as_bytes());
        assert_eq!(sum("0.1", "0.2").unwrap(), "0.3");
        assert_eq!(sum("10.50", "0.1").unwrap(), "10.6");
        assert_eq!(sum("5.0e3", "2.0e2").unwrap(), "5200");
        assert_eq!(sum("3", "-1.5").unwrap(), "1.5");
        assert_eq!(sum("-1", "0.25").unwrap(), "-0.75");
        assert_eq!(sum("0.00001", "1e-10").unwrap(), "0.0000100001");
        assert_eq!(sum("0", "1e-18").unwrap(), "0");
        assert_eq!(sum("1.5E+2", "-.5").unwrap(), "149.5");
        assert_eq!(sum("1e20", "1").unwrap(), "100000000000000000000");
        assert_eq!(sum("x", "1"), Err(FloatSumError::NotFloat));
        assert_eq!(sum("inf", "1"), Err(FloatSumError::NotFinite));
        assert_eq!(sum("nan", "1"), Err(FloatSumError::NotFloat));
    }

    /// Only a literal infinity parses as infinite. Overflow is an error.
    #[test]
    fn floats_are_read_as_in_redis() {
        assert_eq!(float(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!(float(b"Infinity"), Some(f64::INFINITY));
        assert_eq!(float(b"1e308"), Some(1e308));
        for text in ["1e400", "-1e400", "nan", "", " 1", "1 ", "1e"] {
            assert_eq!(float(text.as_bytes()), None, "{text}");
        }
        assert_eq!((range_end(b"1e400"), range_end(b"nan")), (Some(f64::INFINITY), None));
        assert_eq!(
            (range_end(b""), range_end(b" 1"), range_end(b" ")),
            (Some(0.0), Some(1.0), None)
        );
        assert_eq!((float(b"0x0p2000"), float(b"0x1p-1074")), (Some(0.0), Some(5e-324)));
        let hexadecimals = ["0x10", "-0x1.8p3", "+0X.8P-1", "0x", "0x1.", "0x1p", "0xg"];
        let read = hexadecimals.map(|text| float(text.as_bytes()));
        let numbers = [Some(16.0), Some(-12.0), Some(0.25), None, Some(1.0), None, None];
        assert_eq!(read, numbers);
        assert_eq!((exact_score(b"0e5"), exact_score(b"1e-400")), (Some(0.0), None));
    }

    #[test]
    fn ranges_are_clamped_to_the_length() {
        assert_eq!(index_range(0, -1, 3), Some(0..3));
        assert_eq!(index_range(-100, 100, 3), Some(0..3));
        assert_eq!(index_range(1, 0, 3), None);
        assert_eq!(index_range(3, 9, 3), None);
        assert_eq!(index_range(0, -4, 3), None);
        assert_eq!(index_range(i64::MIN, i64::MAX, 0), None);
        assert_eq!(string_index_range(0, -4, 3), Some(0..1));
        assert_eq!(string_index_range(-1, -2, 3), None);
    }
}
