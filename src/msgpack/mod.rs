//! MessagePack with structs as arrays, as in messages, log entries and journal records.
//!
//! Serde compiles a type's code once for each serializer and deserializer, so the crate uses one of each. Formats
//! that name their fields call `rmp_serde` directly.

mod reader;
#[cfg(test)]
mod tests;

use rmp_serde::decode::Error;
use serde::{Deserialize, Serialize};

/// The limit on nested arrays and maps: enough for any message, with the deepest reply of a script.
pub(crate) const DEPTH_MAX: usize = 48;

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(&mut bytes, value);
    bytes
}

pub(crate) fn append(bytes: &mut Vec<u8>, value: &impl Serialize) {
    let mut serializer = rmp_serde::Serializer::new(std::mem::take(bytes));
    value.serialize(&mut serializer).expect("a value in memory can be encoded");
    *bytes = serializer.into_inner();
}

/// Decodes the first value, and ignores what follows it.
pub(crate) fn decode<'de, T: Deserialize<'de>>(mut bytes: &'de [u8]) -> Result<T, Error> {
    take(&mut bytes)
}

/// Decodes the first value, and leaves what follows it in `bytes`.
pub(crate) fn take<'de, T: Deserialize<'de>>(bytes: &mut &'de [u8]) -> Result<T, Error> {
    let mut reader = reader::Reader { rest: bytes, depth_left: DEPTH_MAX };
    let value = T::deserialize(&mut reader).map_err(|error| *error.0)?;
    *bytes = reader.rest;
    Ok(value)
}
