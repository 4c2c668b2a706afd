//! Numbers and durations as reports print them.

use crate::lab::summary::statistics::Spread;

pub(in crate::lab) fn number(number: Option<f64>) -> String {
    number.map_or("-".to_owned(), short)
}

/// A value that the user chose, without padding zeros.
pub(in crate::lab) fn plain(number: f64) -> String {
    ((number * 1e6).round() / 1e6).to_string()
}

/// A number with three significant digits, never in powers of ten.
pub(in crate::lab) fn short(number: f64) -> String {
    let places = match number.abs() {
        size if size >= 99.95 => 0,
        size if size >= 9.995 => 1,
        size if size >= 0.9995 => 2,
        _ => 3,
    };
    format!("{number:.places$}")
}

/// A percentage that reads as 0 or 100 only if it is.
pub(in crate::lab) fn share(percent: f64) -> String {
    match percent {
        ..=0.0 | 100.0.. => plain(percent),
        _ => short(percent.clamp(0.001, 99.9)),
    }
}

pub(in crate::lab) fn median(spread: Spread) -> String {
    number(spread.median)
}

pub(in crate::lab) fn range(spread: Spread) -> String {
    format!("{}..{}", number(spread.min), number(spread.max))
}
