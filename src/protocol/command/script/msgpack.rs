//! The `cmsgpack` library for Lua scripts.

use std::io::Cursor;
use std::rc::Rc;

use mlua::{Error, Lua, LuaString, MultiValue, Table, Value};
use rmp::encode;

use super::budget::{Abort, Budget, MEMORY_BYTES_MAX, library_error};
use super::convert::as_number;
use super::document::{Decoder, VALUE_WORK, count_keys};
use super::portable::StringArgument;

/// Tables nested deeper are packed as nil, as in lua-cmsgpack.
const NESTING_MAX: usize = 16;

/// The maximum number of values that one call returns, limited by the size of Lua's stack.
const RESULTS_MAX: usize = 7_000;

/// The bits of the NaN that is packed for every NaN: the quiet one without a sign.
const CANONICAL_NAN_BITS: u64 = 0x7ff8 << 48;

const INVALID_TEXT_ERROR: &str = "the text is not valid MessagePack";

pub(super) fn library(lua: &Lua, budget: &Rc<Budget>) -> mlua::Result<Table> {
    let (cmsgpack, shared_budget) = (lua.create_table()?, Rc::clone(budget));
    let pack_all = move |lua: &Lua, values: MultiValue| {
        if values.is_empty() {
            return Err(library_error(
                lua,
                "bad argument #0 to 'pack' (MessagePack pack needs input.)",
            ));
        }
        let mut bytes = Vec::new();
        values.iter().try_for_each(|value| pack(lua, &shared_budget, value, 0, &mut bytes))?;
        shared_budget.create_string(lua, &bytes)
    };
    cmsgpack.set("pack", lua.create_function(pack_all)?)?;
    let shared_budget = Rc::clone(budget);
    let unpack_all = move |lua: &Lua, text: StringArgument| {
        unpack(lua, &shared_budget, &text, usize::MAX, 0).map(|(_, values)| values)
    };
    cmsgpack.set("unpack", lua.create_function(unpack_all)?)?;
    let shared_budget = Rc::clone(budget);
    let unpack_one = move |lua: &Lua, (text, from): (StringArgument, Option<usize>)| {
        unpack(lua, &shared_budget, &text, 1, from.unwrap_or(0))
    };
    cmsgpack.set("unpack_one", lua.create_function(unpack_one)?)?;
    let shared_budget = Rc::clone(budget);
    let unpack_limit =
        move |lua: &Lua, (text, count, from): (StringArgument, usize, Option<usize>)| {
            unpack(lua, &shared_budget, &text, count, from.unwrap_or(0))
        };
    cmsgpack.set("unpack_limit", lua.create_function(unpack_limit)?)?;
    Ok(cmsgpack)
}

/// Decodes up to `count` values, starting at offset `from`. Returns the offset of the next value (-1 at the end of the
/// input) and the values.
fn unpack(
    lua: &Lua,
    budget: &Budget,
    text: &LuaString,
    count: usize,
    from: usize,
) -> mlua::Result<(f64, MultiValue)> {
    let bytes = text.as_bytes();
    let rest = bytes
        .get(from..)
        .ok_or_else(|| library_error(lua, "Start offset greater than input length."))?;
    let (mut source, mut values) =
        (rmp_serde::Deserializer::new(Cursor::new(rest)), MultiValue::new());
    // MessagePack strings have no escapes, so their bytes are used as they are.
    let decoder =
        Decoder::new(lua, budget, Value::Nil, |text| text.as_bytes().into(), INVALID_TEXT_ERROR);
    while values.len() < count && source.position() < rest.len() as u64 {
        if values.len() == RESULTS_MAX {
            return Err(library_error(
                lua,
                "too many return values at once; use unpack_one or unpack_limit instead.",
            ));
        }
        // The budget needs the size of the input and of its longest string, which may be as long as the input.
        values.push_back(
            budget.build_values(lua, rest.len(), rest.len(), || decoder.decode(&mut source))?,
        );
    }
    let bytes_read = source.position() as usize;
    budget.charge_bytes(bytes_read)?;
    Ok((if bytes_read == rest.len() { -1.0 } else { (from + bytes_read) as f64 }, values))
}

/// Appends a value to `bytes`. A number takes the shortest form that keeps its value, and a function becomes nil.
fn pack(
    lua: &Lua,
    budget: &Budget,
    value: &Value,
    depth: usize,
    bytes: &mut Vec<u8>,
) -> mlua::Result<()> {
    budget.charge(VALUE_WORK)?;
    match (value, as_number(value)) {
        (Value::Integer(number), _) => {
            encode::write_sint(bytes, *number).map(|_| ()).map_err(Error::external)?
        }
        // A NaN's bits depend on the processor, so from wire level 22 (a metered run) all NaNs are packed alike.
        (_, Some(number)) if number.is_nan() && budget.is_metered() => {
            encode::write_f64(bytes, f64::from_bits(CANONICAL_NAN_BITS)).map_err(Error::external)?
        }
        (_, Some(number)) if f64::from(number as f32) == number => {
            encode::write_f32(bytes, number as f32).map_err(Error::external)?
        }
        (_, Some(number)) => encode::write_f64(bytes, number).map_err(Error::external)?,
        (Value::Boolean(boolean), _) => {
            encode::write_bool(bytes, *boolean).map_err(Error::external)?
        }
        (Value::String(text), _) => {
            budget.charge_bytes(text.as_bytes().len())?;
            encode::write_str_len(bytes, text.as_bytes().len() as u32).map_err(Error::external)?;
            bytes.extend_from_slice(&text.as_bytes());
        }
        (Value::Table(table), _) if depth < NESTING_MAX => {
            pack_table(lua, budget, table, depth + 1, bytes)?
        }
        _ => encode::write_nil(bytes).map_err(Error::external)?,
    }
    if bytes.len() > MEMORY_BYTES_MAX { Err(budget.abort(Abort::Memory)) } else { Ok(()) }
}

/// Packs a table as an array if its keys are 1 to n, and otherwise as a map.
fn pack_table(
    lua: &Lua,
    budget: &Budget,
    table: &Table,
    depth: usize,
    bytes: &mut Vec<u8>,
) -> mlua::Result<()> {
    let (count, highest_key) = count_keys(lua, budget, table)?;
    if highest_key == Some(count) {
        encode::write_array_len(bytes, count as u32).map_err(Error::external)?;
        return (1..=count)
            .try_for_each(|index| pack(lua, budget, &table.raw_get(index)?, depth, bytes));
    }
    encode::write_map_len(bytes, count as u32).map_err(Error::external)?;
    table.for_each(|key: Value, value: Value| {
        pack(lua, budget, &key, depth, bytes).and_then(|()| pack(lua, budget, &value, depth, bytes))
    })
}
