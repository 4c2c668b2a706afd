//! Code shared by the Lua libraries `cjson` and `cmsgpack`. `Decoder` builds Lua values from a *document* in either
//! format, through serde. `count_keys` lets the encoders distinguish arrays from maps.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::fmt;

use mlua::{Integer, Lua, Table, Value};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::budget::{Budget, library_error};
use super::{convert, lazy};

/// The maximum nesting depth of a document that is encoded or decoded.
pub(super) const DEPTH_MAX: usize = 100;

/// The work charged to the script's budget for encoding or decoding one value.
pub(super) const VALUE_WORK: u64 = 20;

/// Returns the number of keys in a table, and the highest key if all keys are positive integers. Charges the budget for
/// the traversal.
pub(super) fn count_keys(
    lua: &Lua,
    budget: &Budget,
    table: &Table,
) -> mlua::Result<(Integer, Option<Integer>)> {
    // A lazy list looks empty until its elements are created.
    lazy::materialize(lua, budget, table)?;
    budget.charge_traversal()?;
    let (mut count, mut highest_key) = (0, Some(0));
    table.for_each(|key: Value, _: Value| {
        count += 1;
        highest_key = highest_key
            .zip(key.as_integer().filter(|key| *key > 0))
            .map(|(highest_key, key)| key.max(highest_key));
        budget.charge_metered(|meter| meter.lookup_work(&key))?;
        budget.charge(VALUE_WORK)
    })?;
    Ok((count, highest_key))
}

/// Decodes one document.
pub(super) struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    /// The Lua value for the document's null.
    null: Value,
    /// Turns a decoded string into its bytes.
    unescape: fn(&str) -> Cow<'_, [u8]>,
    /// An error of Lua or of the budget, which serde's errors cannot carry.
    lua_error: RefCell<Option<mlua::Error>>,
    /// The error text for invalid input. From wire level 22 (a *metered* run) scripts get this text and not the
    /// parser's own, which may change with the parser's version.
    invalid_input_text: Cell<&'static str>,
}

/// Deserializes one Lua value.
#[derive(Clone, Copy)]
struct Seed<'a> {
    decoder: &'a Decoder<'a>,
    depth: usize,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(
        lua: &'a Lua,
        budget: &'a Budget,
        null: Value,
        unescape: fn(&str) -> Cow<'_, [u8]>,
        invalid_input_text: &'static str,
    ) -> Self {
        Self {
            lua,
            budget,
            null,
            unescape,
            lua_error: RefCell::default(),
            invalid_input_text: invalid_input_text.into(),
        }
    }

    pub(super) fn decode<'de>(&self, source: impl Deserializer<'de>) -> mlua::Result<Value> {
        let value = Seed { decoder: self, depth: 0 }.deserialize(source);
        value.map_err(|error| self.lua_error.take().unwrap_or_else(|| self.parse_error(error)))
    }

    /// Returns the script error for input that the parser rejected.
    pub(super) fn parse_error(&self, error: impl fmt::Display) -> mlua::Error {
        if self.budget.is_metered() {
            library_error(self.lua, self.invalid_input_text.get())
        } else {
            library_error(self.lua, error.to_string())
        }
    }

    /// Returns a serde error for input that is well-formed, but that Lua cannot hold.
    fn reject<E: de::Error>(&self, text: &'static str) -> E {
        self.invalid_input_text.set(text);
        E::custom(text)
    }

    /// Converts a Lua error to a serde error, and saves the original in `lua_error`.
    fn to_serde_result<T, E: de::Error>(&self, result: mlua::Result<T>) -> Result<T, E> {
        result.map_err(|error| {
            self.lua_error.replace(Some(error));
            E::custom("failed")
        })
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        let Self { decoder, depth } = self;
        if depth > DEPTH_MAX {
            return Err(decoder.reject("Found too many nested data structures"));
        }
        decoder.to_serde_result::<_, D::Error>(decoder.budget.charge(VALUE_WORK))?;
        source.deserialize_any(Self { decoder, depth: depth + 1 })
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that Lua can hold")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(self.decoder.null.clone())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        self.visit_bytes(&(self.decoder.unescape)(text))
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Value, E> {
        let decoder = self.decoder;
        decoder.to_serde_result(decoder.budget.create_string(decoder.lua, bytes).map(Value::String))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let decoder = self.decoder;
        let (table, mut index) =
            (decoder.to_serde_result::<_, A::Error>(decoder.lua.create_table())?, 0);
        while let Some(value) = elements.next_element_seed(self)? {
            index += 1;
            decoder.to_serde_result::<_, A::Error>(table.raw_set(index, value))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let decoder = self.decoder;
        let table = decoder.to_serde_result::<_, A::Error>(decoder.lua.create_table())?;
        while let Some((key, value)) = entries.next_entry_seed(self, self)? {
            if key.is_table() || key.is_nil() || key.as_number().is_some_and(f64::is_nan) {
                return Err(decoder.reject("a map's key must be a string, a number or a boolean"));
            }
            if let Some(number) = convert::as_number(&key) {
                // Charge for the key's hash collisions.
                decoder.to_serde_result::<_, A::Error>(
                    decoder.budget.charge_metered(|meter| meter.record_number_key(number)),
                )?;
            }
            decoder.to_serde_result::<_, A::Error>(table.raw_set(key, value))?;
        }
        Ok(Value::Table(table))
    }
}
