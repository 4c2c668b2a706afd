//! Replaces the Lua library functions whose results depend on the processor or the C library, so that all replicas
//! compute the same. An interpreter with these replacements is *portable*. They apply from wire level 22.
//!
//! | Functions | What differs |
//! |---|---|
//! | `math.*` | The last digit of the result |
//! | `string.format`, `tonumber` with a base | C's `long` has 32 bits on Windows |
//! | Functions that take an integer | The conversion of a number beyond 64 bits. The replacements follow x86-64. |
//! | Functions that build a string | The size of their buffer, and so the garbage that counts towards the limits |
//! | Functions that take a string | Whether a NaN is printed with a sign. The replacements never print one. |
//!
//! `portable.lua` does the same for the operators, and wraps the functions that remain implemented in C.

use std::ops::Deref;
use std::rc::Rc;

use mlua::{FromLua, FromLuaMulti, Lua, LuaString, MultiValue, Table, Value, Variadic};

use super::budget::{Abort, Budget, MEMORY_BYTES_MAX, build_within_limit, library_error};
use super::{convert, format};

/// The work charged to the script's budget for each element of `table.concat`.
const ELEMENT_WORK: u64 = 12;

/// 2⁶³, the first number that does not fit a 64-bit `long`.
pub(super) const LONG_LIMIT: f64 = 9_223_372_036_854_775_808.0;

type Unary = fn(f64) -> f64;
type Binary = fn(f64, f64) -> f64;
type Edit = fn(&mut [u8]);

/// Marks an interpreter as portable, by being stored in it as mlua's "app data".
struct Portable;

/// A string argument, which may be given as a number. In a portable interpreter, a NaN becomes `nan` without a sign.
pub(super) struct StringArgument(LuaString);

impl FromLua for StringArgument {
    fn from_lua(value: Value, lua: &Lua) -> mlua::Result<Self> {
        LuaString::from_lua(nan_to_string(lua, value)?, lua).map(Self)
    }
}

impl Deref for StringArgument {
    type Target = LuaString;

    fn deref(&self) -> &LuaString {
        &self.0
    }
}

/// Converts a NaN to the string `nan` in a portable interpreter. Returns other values unchanged.
pub(super) fn nan_to_string(lua: &Lua, value: Value) -> mlua::Result<Value> {
    match value {
        Value::Number(number) if number.is_nan() && lua.app_data_ref::<Portable>().is_some() => {
            lua.create_string("nan").map(Value::String)
        }
        other => Ok(other),
    }
}

/// Converts a number to a 64-bit integer as x86-64 does: NaN and numbers out of range become `i64::MIN`.
pub(super) fn long(number: f64) -> i64 {
    if number < LONG_LIMIT { number as i64 } else { i64::MIN }
}

/// Replaces the functions in the standard libraries, before the sandbox wraps them. Also adds `in_base`, which is
/// `tonumber` with a base, to `native`, the table of Rust functions for the sandbox.
pub(super) fn register(lua: &Lua, native: &Table, budget: &Rc<Budget>) -> mlua::Result<()> {
    lua.set_app_data(Portable);
    register_math(lua, &lua.globals().get("math")?)?;
    let in_base = |lua: &Lua, (text, base): (StringArgument, f64)| match long(base) {
        base @ 2..=36 => {
            Ok(parse_unsigned(&text.as_bytes(), base as u32).map(|number| number as f64))
        }
        _ => Err(library_error(lua, "bad argument #2 to 'tonumber' (base out of range)")),
    };
    native.set("in_base", lua.create_function(in_base)?)?;
    let (string, table) = (lua.globals().get("string")?, lua.globals().get("table")?);
    let edits: [(_, Edit); 3] = [
        ("lower", <[u8]>::make_ascii_lowercase),
        ("upper", <[u8]>::make_ascii_uppercase),
        ("reverse", <[u8]>::reverse),
    ];
    for (name, edit) in edits {
        register_string_builder(lua, &string, name, budget, move |_, _, text: StringArgument| {
            let mut bytes = text.as_bytes().to_vec();
            edit(&mut bytes);
            Ok(bytes)
        })?;
    }
    register_string_builder(
        lua,
        &string,
        "rep",
        budget,
        |_, budget, (text, times): (StringArgument, f64)| {
            let length = text.as_bytes().len().saturating_mul(times as usize);
            if length > MEMORY_BYTES_MAX {
                return Err(budget.abort(Abort::Memory));
            }
            Ok(text.as_bytes().repeat(times as usize))
        },
    )?;
    register_string_builder(lua, &string, "char", budget, |lua, _, codes: Variadic<f64>| {
        let invalid = |position| {
            library_error(lua, format!("bad argument #{position} to 'char' (invalid value)"))
        };
        (1..)
            .zip(codes)
            .map(|(position, code)| u8::try_from(long(code) as i32).map_err(|_| invalid(position)))
            .collect()
    })?;
    register_string_builder(
        lua,
        &string,
        "format",
        budget,
        |lua, budget, (template, values): (StringArgument, MultiValue)| {
            format::format(lua, budget, &template.as_bytes(), values)
        },
    )?;
    register_string_builder(lua, &table, "concat", budget, concat)
}

/// Adds the function `name` to `library`. The function returns the bytes from `build` as a Lua string.
fn register_string_builder<A: FromLuaMulti>(
    lua: &Lua,
    library: &Table,
    name: &str,
    budget: &Rc<Budget>,
    build: impl Fn(&Lua, &Budget, A) -> mlua::Result<Vec<u8>> + 'static,
) -> mlua::Result<()> {
    let budget = Rc::clone(budget);
    let function = move |lua: &Lua, arguments: A| {
        let bytes = build(lua, &budget, arguments)?;
        build_within_limit(lua, bytes.len(), || lua.create_string(&bytes))
    };
    library.set(name, lua.create_function(function)?)
}

fn register_math(lua: &Lua, math: &Table) -> mlua::Result<()> {
    let unary: [(_, Unary); 13] = [
        ("acos", libm::acos),
        ("asin", libm::asin),
        ("atan", libm::atan),
        ("cos", libm::cos),
        ("cosh", libm::cosh),
        ("exp", libm::exp),
        ("log", libm::log),
        ("log10", libm::log10),
        ("sin", libm::sin),
        ("sinh", libm::sinh),
        ("sqrt", libm::sqrt),
        ("tan", libm::tan),
        ("tanh", libm::tanh),
    ];
    for (name, apply) in unary {
        math.set(name, lua.create_function(move |_, number: f64| Ok(apply(number)))?)?;
    }
    let binary: [(_, Binary); 5] = [
        ("atan2", libm::atan2),
        ("fmod", libm::fmod),
        ("mod", libm::fmod),
        ("ldexp", |number, exponent| libm::ldexp(number, long(exponent) as i32)),
        ("pow", pow),
    ];
    for (name, apply) in binary {
        math.set(
            name,
            lua.create_function(move |_, (left, right): (f64, f64)| Ok(apply(left, right)))?,
        )?;
    }
    math.set("frexp", lua.create_function(|_, number: f64| Ok(libm::frexp(number)))?)?;
    let split =
        |_: &Lua, number: f64| Ok(libm::modf(number)).map(|(fraction, whole)| (whole, fraction));
    math.set("modf", lua.create_function(split)?)
}

/// Raises `base` to `exponent`. For an integer exponent, computes in twice the precision and rounds once, so that
/// `10^-5` equals `1e-5`.
fn pow(base: f64, exponent: f64) -> f64 {
    let approximation = libm::pow(base, exponent);
    // The method below needs a small integer exponent. It also tracks rounding errors, which are far smaller than the
    // result, so the result must not be close to overflow or underflow.
    if exponent.fract() != 0.0
        || exponent.abs() > 1024.0
        || !(1e-280..1e280).contains(&approximation.abs())
    {
        return approximation;
    }
    // Double-double arithmetic: each number is represented as the sum of a (high, low) pair.
    let multiply = |(high, low): (f64, f64), (by_high, by_low): (f64, f64)| {
        let product = high * by_high;
        let error = libm::fma(high, by_high, -product) + (high * by_low + low * by_high);
        (product + error, error - (product + error - product))
    };
    let factor = if exponent < 0.0 {
        (1.0 / base, libm::fma(-1.0 / base, base, 1.0) / base)
    } else {
        (base, 0.0)
    };
    // Square and multiply, from the exponent's highest bit down.
    let exponent_bits = exponent.abs() as u32;
    let apply_bit = |power, bit: u32| match exponent_bits >> bit & 1 {
        0 => multiply(power, power),
        _ => multiply(multiply(power, power), factor),
    };
    let (high, _) =
        (0..u32::BITS - exponent_bits.leading_zeros()).rev().fold((1.0, 0.0), apply_bit);
    high
}

/// Parses `text` as a 64-bit `strtoul` does. Returns `None` unless the whole text is a number.
fn parse_unsigned(text: &[u8], base: u32) -> Option<u64> {
    // A C string ends at its first zero byte.
    let text = text.split(|byte| *byte == 0).next()?;
    let text = str::from_utf8(text).ok()?.trim_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let hex = unsigned.strip_prefix("0x").or(unsigned.strip_prefix("0X")).filter(|_| base == 16);
    let digits = hex.unwrap_or(unsigned);
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return None;
    }
    // `strtoul` wraps a negative number around, and saturates on overflow.
    let signed =
        |magnitude: u64| if text.starts_with('-') { magnitude.wrapping_neg() } else { magnitude };
    Some(u64::from_str_radix(digits, base).map_or(u64::MAX, signed))
}

/// Implements `table.concat`.
fn concat(
    lua: &Lua,
    budget: &Budget,
    (list, separator, first, last): (Value, Option<StringArgument>, Option<f64>, Option<f64>),
) -> mlua::Result<Vec<u8>> {
    let Value::Table(list) = list else {
        let kind = convert::type_name(&list);
        return Err(library_error(
            lua,
            format!("bad argument #1 to 'concat' (table expected, got {kind})"),
        ));
    };
    let first = first.map_or(1, |index| long(index) as i32);
    let last = last.map_or(list.raw_len() as i32, |index| long(index) as i32);
    let mut bytes = Vec::new();
    for index in first..=last {
        budget.charge(ELEMENT_WORK)?;
        if let Some(separator) = separator.as_ref().filter(|_| index > first) {
            bytes.extend_from_slice(&separator.as_bytes());
        }
        let element: Value = list.raw_get(index)?;
        if !convert::append_as_text(&element, convert::LUA_DIGITS, &mut bytes) {
            let kind = convert::type_name(&element);
            return Err(library_error(
                lua,
                format!("invalid value ({kind}) at index {index} in table for 'concat'"),
            ));
        } else if bytes.len() > MEMORY_BYTES_MAX {
            return Err(budget.abort(Abort::Memory));
        }
    }
    Ok(bytes)
}
