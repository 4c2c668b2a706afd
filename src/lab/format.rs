//! Formats numbers, lists and paragraphs for reports.

/// Formats a number as `short` does, and a missing number as `-`.
pub(in crate::lab) fn number(number: Option<f64>) -> String {
    number.map_or("-".to_owned(), short)
}

/// Formats a value that the user chose, with at most six decimal places and without trailing zeros.
pub(in crate::lab) fn plain(number: f64) -> String {
    ((number * 1e6).round() / 1e6).to_string()
}

/// Formats a number with as many decimal places, up to three, as give it three significant digits: `1234`, `12.3`,
/// `0.012`.
pub(in crate::lab) fn short(number: f64) -> String {
    format!("{number:.*}", places_of(number))
}

/// Returns the decimal places with which `short` formats a number.
pub(in crate::lab) fn places_of(number: f64) -> usize {
    // Each bound is the smallest value that rounds up to 100, 10 or 1.
    match number.abs() {
        size if size >= 99.95 => 0,
        size if size >= 9.995 => 1,
        size if size >= 0.9995 => 2,
        _ => 3,
    }
}

/// Formats a percentage. A value between 0 and 100 is never rounded to either, which would read as "none" or "all".
pub(in crate::lab) fn share(percent: f64) -> String {
    match percent {
        ..=0.0 | 100.0.. => plain(percent),
        _ => short(percent.clamp(0.001, 99.9)),
    }
}

/// Formats a whole number with thousands separators, and a missing number as `-`.
pub(in crate::lab) fn grouped(number: Option<f64>) -> String {
    let mut text = number.map_or("-".to_owned(), |it| format!("{it:.0}"));
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// Formats a size with a decimal unit, such as `1.5 kB`.
pub(in crate::lab) fn bytes(count: f64) -> String {
    bytesize::ByteSize(count as u64).display().si().to_string()
}

/// Formats a factor above 1: `1.04 times`, `3.6 times`, `455 times`.
pub(in crate::lab) fn times(factor: f64) -> String {
    // A factor near 1 gets more places, so that it does not read as `1.0 times`.
    let places = match factor {
        ..1.005 => 3,
        ..1.095 => 2,
        ..9.95 => 1,
        _ => 0,
    };
    format!("{factor:.places$} times")
}

/// Joins items as in `a, b and c`.
pub(in crate::lab) fn listed(items: impl IntoIterator<Item = String>, conjunction: &str) -> String {
    let mut items = Vec::from_iter(items);
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} {conjunction} {last}", items.join(", ")) }
}

/// Wraps a paragraph between words at `columns`, and ends it with a line break. The first line keeps the paragraph's
/// own indentation, and later lines begin with `indent`.
pub(crate) fn wrapped(paragraph: &str, indent: &str, columns: usize) -> String {
    let mut text = paragraph[..paragraph.len() - paragraph.trim_start().len()].to_owned();
    // `separator` precedes the next word: nothing at the start, `indent` after a line break, and otherwise a space.
    let (mut column, mut separator) = (text.len(), "");
    let mut words = paragraph.split_whitespace().peekable();
    while let Some(word) = words.next() {
        // A unit stays with its number.
        let unit = words.next_if(|next| {
            matches!(next.trim_end_matches([')', ',', ';', '.']), "%" | "ms" | "s")
        });
        let word = unit.map_or(word.to_owned(), |unit| format!("{word} {unit}"));
        let length = word.chars().count();
        if !separator.is_empty() && column + 1 + length > columns {
            text.push('\n');
            (column, separator) = (0, indent);
        }
        text.extend([separator, &word]);
        (column, separator) = (column + separator.len() + length, " ");
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_factor_near_one_gets_more_places() {
        assert_eq!([1.04, 3.57, 9.96].map(times), ["1.04 times", "3.6 times", "10 times"]);
    }

    #[test]
    fn a_line_never_breaks_before_a_unit() {
        assert_eq!(wrapped(" it took 13 ms, or so", "  ", 11), " it took\n  13 ms, or\n  so\n");
    }
}
