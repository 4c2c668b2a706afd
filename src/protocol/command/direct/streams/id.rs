//! Stream entry IDs, and their text form in commands.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::protocol::command::operation::Answer;
use crate::protocol::command::parse::CommandError;

pub(super) const INVALID: CommandError =
    CommandError::Text("ERR Invalid stream ID specified as stream command argument");

/// The ID of a stream entry: a time in milliseconds, and a sequence number within that millisecond.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(super) struct Id(pub(super) u64, pub(super) u64);

impl Id {
    pub(super) const MIN: Self = Self(0, 0);
    pub(super) const MAX: Self = Self(u64::MAX, u64::MAX);

    /// Parses `ms-seq`, or `ms` with the sequence number 0.
    pub(super) fn parse(text: &[u8]) -> Result<Self, CommandError> {
        Self::parse_with_default_seq(text, 0)
    }

    /// Parses `ms-seq`, `ms` with `default_seq`, `-` or `+`.
    pub(super) fn parse_bound(text: &[u8], default_seq: u64) -> Result<Self, CommandError> {
        match text {
            b"-" => Ok(Self::MIN),
            b"+" => Ok(Self::MAX),
            text => Self::parse_with_default_seq(text, default_seq),
        }
    }

    /// Parses the first ID of a range. A leading `(` excludes the given ID.
    pub(super) fn parse_start(text: &[u8]) -> Result<Self, CommandError> {
        let Some(text) = text.strip_prefix(b"(") else { return Self::parse_bound(text, 0) };
        Self::parse(text)?.next().ok_or(CommandError::Text("ERR invalid start ID for the interval"))
    }

    /// Parses the last ID of a range. A leading `(` excludes the given ID.
    pub(super) fn parse_end(text: &[u8]) -> Result<Self, CommandError> {
        let Some(text) = text.strip_prefix(b"(") else { return Self::parse_bound(text, u64::MAX) };
        let previous = Self::parse_with_default_seq(text, u64::MAX)?.to_u128().checked_sub(1);
        previous.map(Self::from).ok_or(CommandError::Text("ERR invalid end ID for the interval"))
    }

    /// Parses `ms-seq`, or `ms` with `default_seq`.
    fn parse_with_default_seq(text: &[u8], default_seq: u64) -> Result<Self, CommandError> {
        let text = str::from_utf8(text).map_err(|_| INVALID)?;
        let number = |text: &str| text.trim_ascii_start().parse().map_err(|_| INVALID);
        match text.split_once('-') {
            Some((milliseconds, seq)) => Ok(Self(number(milliseconds)?, number(seq)?)),
            None => Ok(Self(number(text)?, default_seq)),
        }
    }

    pub(super) fn next(self) -> Option<Self> {
        self.to_u128().checked_add(1).map(Self::from)
    }

    fn to_u128(self) -> u128 {
        u128::from(self.0) << 64 | u128::from(self.1)
    }

    /// Encodes the ID as bytes that sort in ID order.
    pub(super) fn to_bytes(self) -> [u8; 16] {
        self.to_u128().to_be_bytes()
    }

    /// Decodes the ID at the end of a field's name.
    pub(super) fn from_field_suffix(name: &[u8]) -> Self {
        name.last_chunk().map_or(Self::MIN, |bytes| u128::from_be_bytes(*bytes).into())
    }
}

impl From<u128> for Id {
    fn from(number: u128) -> Self {
        Self((number >> 64) as u64, number as u64)
    }
}

impl From<Id> for Answer {
    fn from(id: Id) -> Self {
        Self::Bulk(id.to_string().into_bytes())
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}
