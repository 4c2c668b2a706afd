//! Measures *hidden work*: the work inside single Lua instructions, which an instruction count misses. For example, one
//! instruction can compare two strings of a megabyte, or walk a long chain of hash collisions. The unit of work is
//! about one ordinary instruction. Applies from wire level 22.
//!
//! When a script creates a string, it is charged for the string's hash [collisions](super::chains), unless that is one
//! of its first short strings. Comparisons, conversions and table lookups are too frequent to be charged one by one, so
//! a script may run twice:
//!
//! 1. The *estimated* pass assumes that every instruction is the most expensive one possible with the values created so
//!    far. If the total stays small, the hidden work was harmless.
//! 2. Otherwise the script restarts in an *exact* pass, which charges for each operand and lookup. It also collects
//!    garbage early if many strings collide, which shortens their chains.
//!
//! All replicas must charge the same, so nothing here depends on the allocator or on earlier scripts. The exception is
//! which strings an early garbage collection frees. That is safe, because an exact pass always has a fresh interpreter.

use std::rc::Rc;

use mlua::{Lua, LuaString, Table, Value};

use super::budget::{Budget, TICK_INSTRUCTIONS, build_within_limit};
use super::chains::{COMPARED_BYTES_PER_UNIT, Numbers, Strings};
use super::convert;

/// The estimate above which a script restarts in an exact pass.
const ESTIMATE_MAX: u64 = 50_000_000;

/// The work of collisions counts this many times in the estimate, so that a script with many collisions restarts early.
/// An early restart helps the script, because the work of the estimated pass counts against the budget of the exact
/// pass.
const COLLISION_WEIGHT: u64 = 8;

/// The estimate ignores this much hidden work in each instruction.
const HIDDEN_WORK_IGNORED: u64 = 8;

/// The work of measuring a string or number for the meter. A value that is new costs the same again, for adding it to
/// the meter's tables.
const VALUE_WORK: u64 = 20;

/// The first `UNMEASURED_STRINGS_MAX` strings of up to `SHORT_BYTES` in a pass are not measured, which spares most
/// scripts the cost. `meter.lua` has the same two numbers.
const UNMEASURED_STRINGS_MAX: u32 = 64;
const SHORT_BYTES: usize = 64;

/// Recording this many bytes of a string costs one unit of work.
const RECORDED_BYTES_PER_UNIT: u64 = 32;

/// How a run accounts for hidden work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Pass {
    /// Ignores hidden work, as at wire level 21.
    #[default]
    Unmetered,
    /// Charges for new strings and keys, and only estimates the hidden work of using them.
    Estimated,
    /// Also charges each operand and lookup.
    Exact,
}

/// Tracks the values that one pass of a script has created, and the hidden work that they can cause.
#[derive(Default)]
pub(super) struct Meter {
    is_exact: bool,
    /// How many short strings have gone unmeasured so far.
    unmeasured_string_count: u32,
    /// Models of Lua's hash tables for strings and for numeric keys, which predict their collisions.
    strings: Strings,
    numbers: Numbers,
    /// The most hidden work that one instruction can do with the values created so far.
    hidden_work_max: u64,
    /// An upper bound on the hidden work so far, with collisions weighted by `COLLISION_WEIGHT`.
    estimate: u64,
    /// In an exact pass, the strings in long hash chains. `forget_collected` finds out which of them were garbage.
    colliding_strings: Vec<Vec<u8>>,
    /// The work of collisions since the last garbage collection.
    collision_work: u64,
    /// The work of collisions below which another garbage collection is not worthwhile.
    gc_threshold: u64,
}

/// Returns an upper bound on the work of comparing a string or converting it to a number. A conversion reads the
/// leading digits. A comparison reads the whole string, with one C call for each segment up to a zero byte.
pub(super) fn operand_work(bytes: &[u8]) -> u64 {
    let is_numeric = |byte: &&u8| {
        byte.is_ascii_hexdigit()
            || matches!(byte, b'\t'..=b'\r' | b' ' | b'+' | b'-' | b'.' | b'x' | b'X')
    };
    let digits = match bytes.first() {
        Some(first) if first.is_ascii_alphabetic() => 0,
        _ => bytes.iter().take_while(is_numeric).count(),
    };
    let zeros = memchr::memchr_iter(0, bytes).count();
    (bytes.len() / COMPARED_BYTES_PER_UNIT + digits / 4 + 2 * zeros) as u64
}

/// Adds the functions through which `meter.lua` and `exact.lua` report work to `native`, the table of Rust functions
/// for the sandbox.
pub(super) fn register(lua: &Lua, native: &Table, budget: &Rc<Budget>) -> mlua::Result<()> {
    let shared_budget = Rc::clone(budget);
    let record_string = move |_: &Lua, text: LuaString| {
        shared_budget.charge_metered(|meter| meter.record_string(&text.as_bytes()))
    };
    native.set("note", lua.create_function(record_string)?)?;
    let shared_budget = Rc::clone(budget);
    let record_key = move |_: &Lua, number: f64| {
        shared_budget.charge_metered(|meter| meter.record_number_key(number))
    };
    native.set("note_key", lua.create_function(record_key)?)?;
    let shared_budget = Rc::clone(budget);
    native.set("scan", lua.create_function(move |_, ()| shared_budget.charge_traversal())?)?;
    let shared_budget = Rc::clone(budget);
    let operand = move |_: &Lua, text: LuaString| {
        shared_budget.charge(VALUE_WORK + 2 * operand_work(&text.as_bytes()))
    };
    native.set("charge_operand", lua.create_function(operand)?)?;
    let shared_budget = Rc::clone(budget);
    let index = move |_: &Lua, key: Value| {
        shared_budget.charge_metered(|meter| VALUE_WORK + meter.lookup_work(&key))
    };
    native.set("charge_index", lua.create_function(index)?)
}

impl Meter {
    pub(super) fn new(pass: Pass) -> Self {
        Self { is_exact: pass == Pass::Exact, ..Self::default() }
    }

    /// Records a string, and returns the work of creating it.
    pub(super) fn record_string(&mut self, bytes: &[u8]) -> u64 {
        if bytes.len() <= SHORT_BYTES && self.unmeasured_string_count < UNMEASURED_STRINGS_MAX {
            self.unmeasured_string_count += 1;
            return 0;
        }
        let insertion = self.strings.add(bytes);
        if insertion.is_new && bytes.len() > SHORT_BYTES {
            self.raise_hidden_work_max(operand_work(bytes));
        }
        if insertion.work > 0 {
            self.raise_hidden_work_max(self.strings.lookup_work(bytes));
            self.estimate += COLLISION_WEIGHT * insertion.work;
            self.collision_work += insertion.work;
            self.colliding_strings
                .extend((self.is_exact && insertion.is_new).then(|| bytes.to_vec()));
        }
        let recording_work = VALUE_WORK * (1 + u64::from(insertion.is_new))
            + bytes.len() as u64 / RECORDED_BYTES_PER_UNIT;
        recording_work + insertion.work
    }

    /// Records a number that becomes a table key, and returns the work of storing it.
    pub(super) fn record_number_key(&mut self, number: f64) -> u64 {
        let insertion = self.numbers.add(number);
        self.raise_hidden_work_max(insertion.work);
        VALUE_WORK * (1 + u64::from(insertion.is_new)) + insertion.work
    }

    /// Returns an upper bound on the work that collisions add to a lookup of `key`.
    pub(super) fn lookup_work(&self, key: &Value) -> u64 {
        match key {
            Value::String(text) => self.strings.lookup_work(&text.as_bytes()),
            other => convert::as_number(other).map_or(0, |number| self.numbers.lookup_work(number)),
        }
    }

    /// Raises the bound on one instruction's hidden work to at least `work`.
    pub(super) fn raise_hidden_work_max(&mut self, work: u64) {
        self.hidden_work_max = self.hidden_work_max.max(work);
    }

    /// Adds to the estimate the most hidden work that one tick could have done. A tick is `TICK_INSTRUCTIONS`
    /// instructions.
    pub(super) fn tick(&mut self) {
        self.estimate = self.estimate.saturating_add(self.tick_estimate());
    }

    /// Whether the script must restart in an exact pass before it runs for another tick.
    pub(super) fn needs_exact_pass(&self) -> bool {
        !self.is_exact && self.estimate + self.tick_estimate() > ESTIMATE_MAX
    }

    fn tick_estimate(&self) -> u64 {
        self.hidden_work_max.saturating_sub(HIDDEN_WORK_IGNORED) * u64::from(TICK_INSTRUCTIONS)
    }

    /// Whether an exact pass should collect garbage now, which may shorten the hash chains. `gc_work` is what the
    /// collection would cost. Since the last one, collisions must have cost more than twice `gc_work`, and more than
    /// `gc_threshold`.
    pub(super) fn wants_gc(&self, gc_work: u64) -> bool {
        self.is_exact && self.collision_work > self.gc_threshold.max(2 * gc_work)
    }

    /// Returns the work that [`Self::forget_collected`] would take.
    pub(super) fn forgetting_work(&self) -> u64 {
        self.colliding_strings
            .iter()
            .map(|bytes| VALUE_WORK + self.strings.creation_work(bytes) / 2)
            .sum()
    }

    /// Removes the colliding strings that a garbage collection has just freed from the model of Lua's string table. Lua
    /// does not report them, so this creates each string again: if that allocates memory, the string had been freed. A
    /// second collection then frees the recreated strings.
    pub(super) fn forget_collected(&mut self, lua: &Lua) -> mlua::Result<()> {
        if self.colliding_strings.is_empty() {
            return Ok(());
        }
        for bytes in std::mem::take(&mut self.colliding_strings) {
            let before = lua.used_memory();
            build_within_limit(lua, 0, || lua.create_string(&bytes))?;
            if lua.used_memory() > before + bytes.len() {
                self.strings.remove(&bytes)
            } else {
                self.colliding_strings.push(bytes)
            }
        }
        // The remaining strings are in use. Before the next collection, wait until collisions have cost four times as
        // much as checking these strings again.
        (self.collision_work, self.gc_threshold) = (0, 4 * self.forgetting_work());
        lua.gc_collect()
    }
}
