//! The `bit` library: LuaBitOp's operations on signed 32-bit integers.

use mlua::{Lua, Table, Variadic};

type Unary = fn(i32) -> i32;
type Binary = fn(i32, i32) -> i32;

/// Rounds a number to an integer, with ties to even, and reduces it modulo 2³².
fn to_bits(number: f64) -> i32 {
    number.round_ties_even().rem_euclid(4_294_967_296.0) as u32 as i32
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    let unary: [(_, Unary); 3] =
        [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", i32::swap_bytes)];
    for (name, apply) in unary {
        bit.set(name, lua.create_function(move |_, number: f64| Ok(apply(to_bits(number))))?)?;
    }
    let folds: [(_, Binary); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, apply) in folds {
        let fold = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            Ok(rest.into_iter().map(to_bits).fold(to_bits(first), apply))
        };
        bit.set(name, lua.create_function(fold)?)?;
    }
    // As in LuaBitOp, only the low five bits of a shift count are used.
    let shifts: [(_, Binary); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| (bits.cast_unsigned() >> by).cast_signed()),
        ("arshift", |bits, by| bits >> by),
        ("rol", |bits, by| bits.rotate_left(by.cast_unsigned())),
        ("ror", |bits, by| bits.rotate_right(by.cast_unsigned())),
    ];
    for (name, apply) in shifts {
        bit.set(
            name,
            lua.create_function(move |_, (number, by): (f64, f64)| {
                Ok(apply(to_bits(number), to_bits(by) & 31))
            })?,
        )?;
    }
    // `tohex` returns the last `digits` hex digits, in upper case if `digits` is negative.
    let to_hex = |_: &Lua, (number, digits): (f64, Option<f64>)| {
        let (all, digits) = (format!("{:08x}", to_bits(number)), digits.map_or(8, to_bits));
        let hex = &all[8 - digits.unsigned_abs().min(8) as usize..];
        Ok(if digits < 0 { hex.to_ascii_uppercase() } else { hex.to_owned() })
    };
    bit.set("tohex", lua.create_function(to_hex)?)?;
    Ok(bit)
}
