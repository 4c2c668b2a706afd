//! The `cjson` library for Lua scripts, with lua-cjson's default settings.

use std::borrow::Cow;
use std::rc::Rc;

use mlua::{Integer, Lua, LuaString, Table, Value};

use super::budget::{Abort, Budget, MEMORY_BYTES_MAX, library_error};
use super::convert::{LUA_DIGITS, as_number, format_number, type_name};
use super::document::{DEPTH_MAX, Decoder, VALUE_WORK, count_keys};

/// cjson passes invalid UTF-8 through, but `serde_json` rejects it. So for parsing, each invalid byte is mapped to a
/// character of the private-use range that starts here, and afterwards back.
const ESCAPED_BYTES_START: u32 = 0x10_fe00;

/// Scanning this many bytes of text costs one unit of the script's budget.
const SCANNED_BYTES_PER_UNIT: u64 = 4;

/// As in lua-cjson, an array is refused as too sparse if its highest index exceeds `SPARSE_SAFE`, and also exceeds
/// `SPARSE_RATIO` times its number of elements.
const SPARSE_SAFE: Integer = 10;
const SPARSE_RATIO: Integer = 2;

/// The bytes that have a short escape, and the letter after the backslash for each.
const SPECIAL_BYTES: &[u8] = b"\"\\/\x08\x0c\n\r\t";
const ESCAPE_LETTERS: &[u8] = b"\"\\/bfnrt";

const INVALID_TEXT_ERROR: &str = "the text is not valid JSON";

pub(super) fn library(lua: &Lua, budget: &Rc<Budget>) -> mlua::Result<Table> {
    let (cjson, shared_budget) = (lua.create_table()?, Rc::clone(budget));
    let encode = move |lua: &Lua, value: Value| {
        let mut encoder = Encoder { lua, budget: &shared_budget, text: Vec::new() };
        encoder.write_value(&value, 0)?;
        shared_budget.charge_metered(|_| encoder.text.len() as u64 / 2)?;
        shared_budget.create_string(lua, &encoder.text)
    };
    cjson.set("encode", lua.create_function(encode)?)?;
    let shared_budget = Rc::clone(budget);
    cjson.set(
        "decode",
        lua.create_function(move |lua, text: LuaString| {
            decode(lua, &shared_budget, &text.as_bytes())
        })?,
    )?;
    cjson.set("null", Value::NULL)?;
    Ok(cjson)
}

fn decode(lua: &Lua, budget: &Budget, bytes: &[u8]) -> mlua::Result<Value> {
    budget.charge(bytes.len() as u64 / SCANNED_BYTES_PER_UNIT)?;
    let (text, decoder) = match str::from_utf8(bytes) {
        Ok(text) => (
            Cow::Borrowed(text),
            Decoder::new(
                lua,
                budget,
                Value::NULL,
                |text| text.as_bytes().into(),
                INVALID_TEXT_ERROR,
            ),
        ),
        Err(_) => (
            Cow::Owned(escape_invalid_utf8(bytes)),
            Decoder::new(lua, budget, Value::NULL, restore_invalid_utf8, INVALID_TEXT_ERROR),
        ),
    };
    let mut source = serde_json::Deserializer::from_str(&text);
    let value =
        budget.build_values(lua, bytes.len(), bytes.len(), || decoder.decode(&mut source))?;
    source.end().map(|()| value).map_err(|error| decoder.parse_error(error))
}

fn escape_invalid_utf8(bytes: &[u8]) -> String {
    let escaped = |byte: &u8| char::from_u32(ESCAPED_BYTES_START + u32::from(*byte));
    bytes
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().filter_map(escaped)))
        .collect()
}

fn restore_invalid_utf8(text: &str) -> Cow<'_, [u8]> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match u32::from(character)
            .checked_sub(ESCAPED_BYTES_START)
            .and_then(|byte| u8::try_from(byte).ok())
        {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes.into()
}

struct Encoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    text: Vec<u8>,
}

impl Encoder<'_> {
    fn encode_error(&self, value: &Value, reason: &str) -> mlua::Error {
        library_error(self.lua, format!("Cannot serialise {}: {reason}", type_name(value)))
    }

    fn write_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.budget.charge(VALUE_WORK)?;
        match (value, as_number(value)) {
            (_, Some(number)) if number.is_finite() => {
                self.text.extend(format_number(number, LUA_DIGITS).bytes())
            }
            (_, Some(_)) => return Err(self.encode_error(value, "must not be NaN or Inf")),
            // `cjson.null` is a light userdata.
            (Value::Nil | Value::LightUserData(_), _) => self.text.extend(b"null"),
            (Value::Boolean(boolean), _) => self.text.extend(boolean.to_string().bytes()),
            (Value::String(text), _) => self.write_string(&text.as_bytes())?,
            (Value::Table(_), _) if depth == DEPTH_MAX => {
                return Err(library_error(
                    self.lua,
                    format!("Cannot serialise, excessive nesting ({})", depth + 1),
                ));
            }
            (Value::Table(table), _) => self.write_table(value, table, depth + 1)?,
            _ => return Err(self.encode_error(value, "type not supported")),
        }
        if self.text.len() > MEMORY_BYTES_MAX {
            Err(self.budget.abort(Abort::Memory))
        } else {
            Ok(())
        }
    }

    fn write_string(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.budget.charge(bytes.len() as u64 / SCANNED_BYTES_PER_UNIT)?;
        self.text.push(b'"');
        for &byte in bytes {
            match SPECIAL_BYTES.iter().position(|special| *special == byte) {
                Some(index) => self.text.extend([b'\\', ESCAPE_LETTERS[index]]),
                None if byte.is_ascii_control() => {
                    self.text.extend(format!("\\u{byte:04x}").bytes())
                }
                None => self.text.push(byte),
            }
        }
        self.text.push(b'"');
        Ok(())
    }

    /// Encodes a table as an array if all its keys are positive integers. Any other table, including an empty one,
    /// becomes an object.
    fn write_table(&mut self, value: &Value, table: &Table, depth: usize) -> mlua::Result<()> {
        let (key_count, highest_key) = count_keys(self.lua, self.budget, table)?;
        let start = self.text.len();
        let [opening, closing] = match highest_key.filter(|last| *last > 0) {
            Some(last) if last > SPARSE_SAFE && last > SPARSE_RATIO * key_count => {
                return Err(self.encode_error(value, "excessively sparse array"));
            }
            Some(last) => {
                for index in 1..=last {
                    self.text.push(b',');
                    self.write_value(&table.raw_get(index)?, depth)?;
                }
                *b"[]"
            }
            None => {
                table
                    .for_each(|key: Value, value: Value| self.write_member(&key, &value, depth))?;
                *b"{}"
            }
        };
        // Every element was written after a comma. The first comma becomes the opening bracket.
        match self.text.get_mut(start) {
            Some(comma) => *comma = opening,
            None => self.text.push(opening),
        }
        self.text.push(closing);
        Ok(())
    }

    fn write_member(&mut self, key: &Value, value: &Value, depth: usize) -> mlua::Result<()> {
        self.text.push(b',');
        match (key, as_number(key)) {
            (Value::String(name), _) => self.write_string(&name.as_bytes())?,
            (_, Some(number)) => self.write_string(format_number(number, LUA_DIGITS).as_bytes())?,
            _ => return Err(self.encode_error(key, "table key must be a number or string")),
        }
        self.text.push(b':');
        self.write_value(value, depth)
    }
}
