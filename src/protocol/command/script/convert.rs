//! Conversions between Lua values and replies, by Redis' rules.
//!
//! Replies without a counterpart in Lua are tables with one field: `{ok = text}` for a status, `{err = text}` for an
//! error (`Answer::Misread` or `Answer::Refused`), and `{double = n}`, `{map = t}` and `{set = t}` for the types of
//! RESP3.

use mlua::{Error, Lua, Table, Value};

use super::budget::{Abort, Budget, CodedError, MEMORY_BYTES_MAX};
use super::lazy;
use crate::protocol::command::operation::{Answer, score};

/// The maximum nesting depth of a script's reply. A deeper reply could not be forwarded between nodes.
const REPLY_DEPTH_MAX: usize = 16;

/// The significant digits with which Lua converts a number to a string.
pub(super) const LUA_DIGITS: i32 = 14;

/// The units of work that a script's budget is charged for finding out which kind of reply a table represents.
const TABLE_WORK: u64 = 50;

/// Returns a value as an `f64`, if it is a number.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Returns the name of a value's type, for error messages.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Boolean(_) => "boolean",
        Value::Integer(_) | Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Table(_) => "table",
        Value::Function(_) => "function",
        Value::LightUserData(_) => "lightuserdata",
        _ => "userdata",
    }
}

/// Formats a number like C's `%.*g`, with `digits` significant digits.
pub(super) fn format_number(number: f64, digits: i32) -> String {
    // Rust prints integers of up to 14 digits as C does, and in lower case also `inf` and `nan`.
    if number.fract() == 0.0 && number.abs() < 1e14 || !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    let trim_zeros = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    let scientific = format!("{number:.*e}", digits as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse().unwrap_or(0) {
        exponent if (-4..digits).contains(&exponent) => {
            trim_zeros(&format!("{number:.*}", (digits - 1 - exponent) as usize))
        }
        exponent => format!("{}e{exponent:+03}", trim_zeros(mantissa)),
    }
}

/// Returns the text of a value that a script has raised, and whether that text begins with its own error code, as in
/// `{err = text}`.
pub(super) fn error_text(error: &Value) -> (Vec<u8>, bool) {
    match error {
        Value::Table(table) => match table.raw_get("err") {
            Ok(Value::String(text)) => (text.as_bytes().to_vec(), true),
            _ => (b"unknown error".to_vec(), false),
        },
        Value::String(text) => (text.as_bytes().to_vec(), false),
        Value::Boolean(boolean) => (boolean.to_string().into_bytes(), false),
        other => {
            let text = as_number(other)
                .map_or(type_name(other).to_owned(), |number| format_number(number, LUA_DIGITS));
            (text.into_bytes(), false)
        }
    }
}

/// Appends a string, or a number with `digits` significant digits. Returns false for any other value.
pub(super) fn append_as_text(value: &Value, digits: i32, bytes: &mut Vec<u8>) -> bool {
    match (value, as_number(value)) {
        (Value::String(text), _) => bytes.extend_from_slice(&text.as_bytes()),
        (_, Some(number)) => bytes.extend_from_slice(format_number(number, digits).as_bytes()),
        (_, None) => return false,
    }
    true
}

/// Returns the length of the longest string in a reply.
pub(super) fn longest_string_len(answer: &Answer) -> usize {
    match answer {
        Answer::Bulk(bytes) => bytes.len(),
        Answer::Array(all) | Answer::Set(all) | Answer::Map(all) | Answer::Pairs(all) => {
            all.iter().map(longest_string_len).max().unwrap_or(0)
        }
        _ => 0,
    }
}

/// Converts a command's reply to a Lua value.
pub(super) fn to_lua(lua: &Lua, answer: &Answer, is_resp3: bool) -> mlua::Result<Value> {
    let text = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    let convert = |answer: &Answer| to_lua(lua, answer, is_resp3);
    let build_table =
        |array_capacity: usize, entries: &mut dyn Iterator<Item = mlua::Result<(Value, Value)>>| {
            let table = lua.create_table_with_capacity(array_capacity, 0)?;
            for entry in entries {
                let (key, value) = entry?;
                table.raw_set(key, value)?;
            }
            Ok::<_, Error>(Value::Table(table))
        };
    let list = |all: &[Answer]| {
        build_table(
            all.len(),
            &mut (1..)
                .zip(all)
                .map(|(index, element)| Ok((Value::Integer(index), convert(element)?))),
        )
    };
    match answer {
        Answer::Ok => tagged("ok", text(b"OK")?),
        Answer::Status(status) => tagged("ok", text(status.as_bytes())?),
        Answer::Refused(refused) => tagged("err", text(refused.to_string().as_bytes())?),
        Answer::Misread(error) => tagged("err", text(error)?),
        Answer::Nil | Answer::NilArray => {
            Ok(if is_resp3 { Value::Nil } else { Value::Boolean(false) })
        }
        Answer::Integer(number) => Ok(Value::Number(*number as f64)),
        Answer::Bulk(bytes) => text(bytes),
        Answer::Double(number) if is_resp3 => tagged("double", Value::Number(*number)),
        // `score` formats a double as Redis does.
        Answer::Double(number) => text(score(*number).as_bytes()),
        Answer::Map(flat) if is_resp3 => tagged(
            "map",
            build_table(
                0,
                &mut flat.chunks_exact(2).map(|pair| Ok((convert(&pair[0])?, convert(&pair[1])?))),
            )?,
        ),
        Answer::Set(all) if is_resp3 => tagged(
            "set",
            build_table(
                0,
                &mut all.iter().map(|member| Ok((convert(member)?, Value::Boolean(true)))),
            )?,
        ),
        Answer::Pairs(flat) if is_resp3 => build_table(
            0,
            &mut (1..)
                .zip(flat.chunks(2))
                .map(|(index, pair)| Ok((Value::Integer(index), list(pair)?))),
        ),
        Answer::Array(all) | Answer::Set(all) | Answer::Map(all) | Answer::Pairs(all) => list(all),
    }
}

/// Converts a script's return value to a reply.
pub(super) fn to_answer(lua: &Lua, value: &Value, budget: &Budget) -> mlua::Result<Answer> {
    ScriptReplyBuilder { lua, budget, bytes: 0 }.convert(value, 0)
}

/// Builds a reply and limits its size. A small table may refer to another one many times, so a reply can be far larger
/// than the script's memory.
struct ScriptReplyBuilder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    bytes: usize,
}

impl ScriptReplyBuilder<'_> {
    fn convert(&mut self, value: &Value, depth: usize) -> mlua::Result<Answer> {
        let answer = match value {
            Value::String(text) => Answer::bulk(text.as_bytes()),
            Value::Boolean(true) => Answer::Integer(1),
            Value::Table(_) if depth == REPLY_DEPTH_MAX => {
                let text = format!(
                    "ERR the script's reply is nested more than {REPLY_DEPTH_MAX} levels deep"
                );
                return Err(Error::external(CodedError(text.into_bytes())));
            }
            Value::Table(table) => self.convert_table(table, depth + 1)?,
            other => as_number(other).map_or(Answer::Nil, |number| Answer::Integer(number as i64)),
        };
        self.bytes += size_of::<Answer>()
            + match &answer {
                Answer::Bulk(bytes) | Answer::Misread(bytes) => bytes.len(),
                Answer::Status(text) => text.len(),
                _ => 0,
            };
        if self.bytes > MEMORY_BYTES_MAX {
            Err(self.budget.abort(Abort::Memory))
        } else {
            Ok(answer)
        }
    }

    /// Fills `table` with its elements if it is a lazy list (see `lazy`), and charges the script's budget for
    /// traversing it.
    fn prepare_traversal(&self, table: &Table) -> mlua::Result<()> {
        lazy::materialize(self.lua, self.budget, table)?;
        self.budget.charge_traversal()
    }

    /// Converts a table to the reply that its special field selects, or else to an array that ends at the first nil.
    fn convert_table(&mut self, table: &Table, depth: usize) -> mlua::Result<Answer> {
        let mut all = Vec::new();
        self.budget.charge_metered(|_| TABLE_WORK)?;
        // A lazy list is an empty table that stands for a command's array reply, whose elements Lua fetches on demand.
        // Return those elements as if they had passed through Lua, where a double becomes a string.
        if let Some(elements) = self.budget.lazy.elements(table) {
            self.bytes += elements.iter().map(Answer::bytes).sum::<usize>();
            let as_in_lua = |element: &Answer| match element {
                Answer::Double(number) => Answer::bulk(score(*number)),
                other => other.clone(),
            };
            return Ok(Answer::Array(elements.iter().map(as_in_lua).collect()));
        } else if let Value::String(text) = table.raw_get("err")? {
            return Ok(Answer::Misread(text.as_bytes().to_vec()));
        } else if let Value::String(text) = table.raw_get("ok")? {
            return Ok(Answer::Status(text.to_string_lossy().replace(['\r', '\n'], " ")));
        } else if let Some(number) = as_number(&table.raw_get("double")?) {
            return Ok(Answer::Double(number));
        } else if let Value::Table(map) = table.raw_get("map")? {
            self.prepare_traversal(&map)?;
            map.for_each(|key: Value, value: Value| {
                all.extend([self.convert(&key, depth)?, self.convert(&value, depth)?]);
                Ok(())
            })?;
            return Ok(Answer::Map(all));
        } else if let Value::Table(set) = table.raw_get("set")? {
            self.prepare_traversal(&set)?;
            set.for_each(|key: Value, _: Value| {
                self.convert(&key, depth).map(|member| all.push(member))
            })?;
            return Ok(Answer::Set(all));
        }
        for value in table.sequence_values::<Value>() {
            all.push(self.convert(&value?, depth)?);
        }
        Ok(Answer::Array(all))
    }
}
