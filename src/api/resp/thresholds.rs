//! Redis' encoding thresholds, such as `hash-max-listpack-entries`.
//!
//! Set-up scripts and test suites set them. They are validated and remembered as in Redis 7, and change nothing,
//! because every type has one representation here.

use std::sync::atomic::{AtomicI64, Ordering};

use super::parse::integer;

/// The values that a threshold accepts.
#[derive(Clone, Copy)]
enum Range {
    /// A size with an optional unit.
    Bytes,
    /// An integer within these inclusive bounds.
    Between(i64, i64),
}

const ANY_COUNT: Range = Range::Between(0, i64::MAX);

/// Each threshold's names, the current one first, with its default and range.
const THRESHOLDS: [(&[&str], i64, Range); 10] = [
    (&["hash-max-listpack-entries", "hash-max-ziplist-entries"], 512, ANY_COUNT),
    (&["hash-max-listpack-value", "hash-max-ziplist-value"], 64, Range::Bytes),
    (&["hll-sparse-max-bytes"], 3000, Range::Bytes),
    (&["list-compress-depth"], 0, Range::Between(0, i32::MAX as i64)),
    (
        &["list-max-listpack-size", "list-max-ziplist-size"],
        -2,
        Range::Between(i32::MIN as i64, i32::MAX as i64),
    ),
    (&["set-max-intset-entries"], 512, ANY_COUNT),
    (&["stream-node-max-bytes"], 4096, Range::Bytes),
    (&["stream-node-max-entries"], 100, ANY_COUNT),
    (&["zset-max-listpack-entries", "zset-max-ziplist-entries"], 128, ANY_COUNT),
    (&["zset-max-listpack-value", "zset-max-ziplist-value"], 64, Range::Bytes),
];

/// The current values, in the order of [`THRESHOLDS`].
#[derive(Debug)]
pub(super) struct Thresholds([AtomicI64; THRESHOLDS.len()]);

impl Default for Thresholds {
    fn default() -> Self {
        Self(THRESHOLDS.map(|(_, default, _)| AtomicI64::new(default)))
    }
}

impl Thresholds {
    /// Every name, aliases included, with its value.
    pub(super) fn all(&self) -> impl Iterator<Item = (&'static str, String)> {
        THRESHOLDS.into_iter().zip(&self.0).flat_map(|((names, ..), value)| {
            names.iter().map(move |name| (*name, value.load(Ordering::Relaxed).to_string()))
        })
    }

    pub(super) fn set(&self, threshold: Threshold, value: i64) {
        self.0[threshold.0].store(value, Ordering::Relaxed);
    }
}

/// One of the thresholds, as its index in `THRESHOLDS`.
#[derive(Clone, Copy)]
pub(super) struct Threshold(usize);

impl Threshold {
    pub(super) fn named(name: &str) -> Option<Self> {
        THRESHOLDS.iter().position(|(names, ..)| names.contains(&name)).map(Self)
    }

    /// Parses a new value, or returns Redis' error text.
    pub(super) fn parse(self, value: &[u8]) -> Result<i64, String> {
        let (_, _, range) = THRESHOLDS[self.0];
        match range {
            Range::Between(min, max) => parse_bounded(value, min, max),
            Range::Bytes => parse_memory(value)
                .and_then(|bytes| i64::try_from(bytes).ok())
                .ok_or_else(|| "argument must be a memory value".to_owned()),
        }
    }
}

/// Parses an integer in an inclusive range, or returns Redis' error text.
pub(super) fn parse_bounded(text: &[u8], min: i64, max: i64) -> Result<i64, String> {
    match integer(text) {
        Some(number) if (min..=max).contains(&number) => Ok(number),
        Some(_) => Err(format!("argument must be between {min} and {max} inclusive")),
        None => Err("argument couldn't be parsed into an integer".to_owned()),
    }
}

/// Parses a memory size as Redis does: a number with an optional unit suffix.
pub(super) fn parse_memory(text: &[u8]) -> Option<usize> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (number, unit) = text.split_at(digits);
    let unit: usize = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1_000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    std::str::from_utf8(number).ok()?.parse::<usize>().ok()?.checked_mul(unit)
}
