//! Durations and dates as people type and read them.

use std::time::Duration;

use jiff::fmt::friendly::{SpanParser, SpanPrinter};
use jiff::{SignedDuration, Span, SpanRound, Timestamp, Unit};

const EXPECTED: &str = "expected a time with its unit, such as 250us, 1.5s, 1h30m or 7d; larger units come first, and only \
    the last may have a fraction, if it is hours or less";

/// Parses a duration such as `250us`, `1.5s` or `1h 30m`. Only 0 needs no unit.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let span = match text.trim() {
        "0" => Some(Span::new()),
        // The parser takes a comma for a decimal point, and would read `1,000ms` as 1 ms.
        text if text.contains(',') => None,
        text => SpanParser::new().parse_span(text).ok(),
    };
    // Months and years need a date from which to count.
    span.and_then(|span| span.to_duration(jiff::civil::date(1970, 1, 1)).ok()?.try_into().ok())
        .ok_or_else(|| EXPECTED.to_owned())
}

/// Formats a duration exactly, in ASCII, as in `1m 30s` or `1ms 250us`. It shows at most 10,000 years.
pub(crate) fn format_duration(duration: Duration) -> String {
    const LONGEST: Duration = Duration::from_hours(10_000 * 365 * 24);
    let in_days = SpanRound::new().largest(Unit::Day).days_are_24_hours();
    let span = SignedDuration::try_from(duration.min(LONGEST))
        .and_then(Span::try_from)
        .and_then(|span| span.round(in_days))
        .expect("a span holds 10,000 years");
    SpanPrinter::new().span_to_string(&span).replace('µ', "u")
}

/// Formats a time in milliseconds since 1970, as in `2026-03-01T12:00:00Z`. The format ends with the year 9999.
pub(crate) fn utc_time(milliseconds: u64) -> String {
    let time = i64::try_from(milliseconds).ok().and_then(|it| Timestamp::from_millisecond(it).ok());
    format!("{:.0}", time.unwrap_or(Timestamp::MAX))
}

/// Formats the system's time, as in `2026-03-01T12:00:00.250Z` with 3 `decimals`.
#[cfg(feature = "cli")]
pub(crate) fn format_system_time(time: std::time::SystemTime, decimals: usize) -> String {
    format!("{:.decimals$}", Timestamp::try_from(time).unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_read_as_people_type_them() {
        for (text, microseconds) in [
            ("0", 0),
            ("0s", 0),
            ("250us", 250),
            ("250µs", 250),
            ("1.5ms", 1_500),
            ("1ms 250us", 1_250),
            ("1ms250us", 1_250),
            (" 100 ms ", 100_000),
            ("5sec", 5_000_000),
            ("0.5s", 500_000),
            ("1m30s", 90_000_000),
            ("10 minutes", 600_000_000),
            ("1h", 3_600_000_000),
            ("2days 1h", 49 * 3_600_000_000),
            ("1w", 7 * 86_400_000_000),
            ("1year", 365 * 86_400_000_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_micros(microseconds)), "{text}");
        }
    }

    #[test]
    fn a_duration_that_could_be_misread_is_refused() {
        for text in ["", "5", "ms", "5S", "5M", "-1s", "1s ago", "1,000ms", "1e3s", "99999years"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_written_in_their_largest_units() {
        for (duration, text) in [
            (Duration::ZERO, "0s"),
            (Duration::from_micros(1_250), "1ms 250us"),
            (Duration::from_secs(90), "1m 30s"),
            (Duration::from_hours(49), "2d 1h"),
            (Duration::MAX, "3650000d"),
        ] {
            assert_eq!(format_duration(duration), text);
        }
    }

    #[test]
    fn a_date_has_whole_seconds_and_ends_with_the_year_9999() {
        assert_eq!(utc_time(1_772_366_400_999), "2026-03-01T12:00:00Z");
        assert!(utc_time(u64::MAX).starts_with("9999-12-"));
    }

    proptest! {
        #[test]
        fn a_written_duration_reads_back(nanoseconds in 0..1u64 << 56, shift in 0..56u32) {
            let duration = Duration::from_nanos(nanoseconds >> shift);
            let text = format_duration(duration);
            prop_assert_eq!(parse_duration(&text), Ok(duration));
            prop_assert_eq!(parse_duration(&text.replace(' ', "")), Ok(duration));
        }
    }
}
