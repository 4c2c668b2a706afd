//! MessagePack with structs as arrays, as in messages, log entries and journal records.
//!
//! Serde compiles a type's code once for each serializer and deserializer that it is used with. To keep the program
//! small, these formats share one serializer and one deserializer (`reader.rs`). That deserializer cannot read structs
//! with named fields, so formats that name their fields use `rmp_serde`'s, as in [`decode_named`].

mod reader;
#[cfg(test)]
mod tests;

use rmp_serde::decode::Error;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// The limit on nested arrays and maps: enough for any message, with the deepest reply of a script.
pub(crate) const DEPTH_MAX: usize = 48;

/// The limit on nested enum variants. Variants can nest with no array between them, so `DEPTH_MAX` does not bound them.
/// A script's reply nests one variant for each of its arrays.
const VARIANTS_MAX: usize = 2 * DEPTH_MAX;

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
    let mut reader =
        reader::Reader { rest: bytes, depth_left: DEPTH_MAX, variants_left: VARIANTS_MAX };
    let value = T::deserialize(&mut reader).map_err(|error| *error.0)?;
    *bytes = reader.rest;
    Ok(value)
}

/// Decodes the first value of a format that names its fields.
pub(crate) fn decode_named<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    check_depth(bytes, DEPTH_MAX)?;
    rmp_serde::from_slice(bytes)
}

/// Fails unless the first value is nested less than `depth_max` deep.
///
/// The depth limit of `rmp_serde` does not count enum variants when it decodes a typed value. This check therefore
/// reads the value without a type first. A variant with content then appears as a map, and is counted.
pub(crate) fn check_depth(bytes: &[u8], depth_max: usize) -> Result<(), Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    reader.set_max_depth(depth_max);
    IgnoredAny::deserialize(&mut reader).map(drop)
}
