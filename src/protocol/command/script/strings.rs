//! Implements Lua's `string.find`, `match`, `gmatch` and `gsub` with the step-limited matcher in `pattern`. Each
//! matching step is charged to the script's budget.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use memchr::memmem;
use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};

use super::budget::{Abort, Budget, CodedError, MEMORY_BYTES_MAX, library_error};
use super::convert;
use super::pattern::{Capture, MatchError, Matcher};
use super::portable::{StringArgument, nan_to_string};

/// How deeply `gsub` callbacks may nest: each level takes much of the thread's stack.
const NESTING_MAX: usize = 8;

/// The work charged to the script's budget for a call, in addition to its matching steps.
const CALL_WORK: u64 = 20;

/// The work charged for getting a `gsub` replacement from a table or function.
const CALLBACK_WORK: u64 = 40;

/// The registry name of the function in `meter.lua` that gets a `gsub` replacement.
pub(super) const REPLACE_FUNCTION: &str = "replace";

/// A text that a script searches, with the interpreter and budget for doing so.
struct Search<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    text: &'a [u8],
}

/// A match and its captures.
struct PatternMatch {
    range: Range<usize>,
    captures: Vec<Capture>,
}

/// The arguments of `find` and `match`: text, pattern, start position and the `plain` flag. A `StringArgument` may be
/// given as a number.
type Arguments = (StringArgument, StringArgument, Option<f64>, Value);

/// Adds `find`, `match`, `gsub` and `seek` to `native`, the table of Rust functions for the sandbox. `prelude.lua`
/// builds `gmatch` from `seek`, which returns the offset for the next search and then the captures.
pub(super) fn register(lua: &Lua, native: &Table, budget: &Rc<Budget>) -> mlua::Result<()> {
    for (name, is_find) in [("find", true), ("match", false)] {
        let budget = Rc::clone(budget);
        let search = move |lua: &Lua, (text, pattern, from, plain): Arguments| {
            let search = Search { lua, budget: &budget, text: &text.as_bytes() };
            let is_plain = is_find && !matches!(plain, Value::Nil | Value::Boolean(false));
            search.find(&pattern.as_bytes(), from.unwrap_or(1.0), is_find, is_plain)
        };
        native.set(name, lua.create_function(search)?)?;
    }
    let shared_budget = Rc::clone(budget);
    let seek = move |lua: &Lua, (text, pattern, from): (StringArgument, StringArgument, usize)| {
        let search = Search { lua, budget: &shared_budget, text: &text.as_bytes() };
        // In `gmatch`, a leading `^` is not an anchor.
        let is_anchored = false;
        let Some(found) = search.first_match(&pattern.as_bytes(), from, is_anchored)? else {
            return Ok(MultiValue::new());
        };
        (found.next_start(), search.captures_or_whole(&found)?).into_lua_multi(lua)
    };
    native.set("seek", lua.create_function(seek)?)?;
    let (shared_budget, nesting) = (Rc::clone(budget), Cell::new(0));
    let gsub = move |lua: &Lua,
                     (text, pattern, replacement, count_max): (
        StringArgument,
        StringArgument,
        Value,
        Option<f64>,
    )| {
        if nesting.get() == NESTING_MAX {
            return Err(library_error(lua, "C stack overflow"));
        }
        nesting.set(nesting.get() + 1);
        let search = Search { lua, budget: &shared_budget, text: &text.as_bytes() };
        let result = search.substitute(
            &pattern.as_bytes(),
            &replacement,
            count_max.map_or(usize::MAX, |count_max| count_max as usize),
        );
        nesting.set(nesting.get() - 1);
        result
    };
    native.set("gsub", lua.create_function(gsub)?)
}

impl PatternMatch {
    /// Returns the offset from which to search for the next match. After an empty match it skips a byte, so that the
    /// search advances.
    fn next_start(&self) -> usize {
        self.range.end + usize::from(self.range.is_empty())
    }
}

/// Returns the pattern without a leading `^`, and whether it had one.
fn split_anchor(pattern: &[u8]) -> (&[u8], bool) {
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

impl Search<'_> {
    /// Returns the first match at or after `from`, or with `is_anchored` only a match at `from`. The matcher may use
    /// all of the script's remaining budget.
    fn first_match(
        &self,
        pattern: &[u8],
        from: usize,
        is_anchored: bool,
    ) -> mlua::Result<Option<PatternMatch>> {
        let steps = self.budget.remaining_work();
        let mut matcher = Matcher::new(self.text, pattern, steps);
        let mut starts =
            from..=if is_anchored { from.min(self.text.len()) } else { self.text.len() };
        let found = starts
            .find_map(|start| matcher.match_at(start).map(|end| Some(start..end?)).transpose());
        self.budget.charge(CALL_WORK + steps - matcher.steps_left)?;
        match found.transpose() {
            Ok(range) => Ok(range.map(|range| PatternMatch { range, captures: matcher.captures })),
            Err(MatchError::Malformed(reason)) => Err(library_error(self.lua, reason)),
            Err(MatchError::OutOfSteps) => Err(self.budget.abort(Abort::Work)),
        }
    }

    fn capture_value(&self, capture: &Capture) -> mlua::Result<Value> {
        match capture {
            Capture::Open(_) => Err(library_error(self.lua, "unfinished capture")),
            Capture::Position(offset) => Ok(Value::Number((offset + 1) as f64)),
            Capture::Text(range) => {
                self.budget.charge_bytes(range.len())?;
                self.budget.create_string(self.lua, &self.text[range.clone()]).map(Value::String)
            }
        }
    }

    /// Returns the captures as Lua values.
    fn captures(&self, found: &PatternMatch) -> mlua::Result<MultiValue> {
        found.captures.iter().map(|capture| self.capture_value(capture)).collect()
    }

    /// Like `captures`, but returns the whole match if the pattern has no captures.
    fn captures_or_whole(&self, found: &PatternMatch) -> mlua::Result<MultiValue> {
        let whole = found.captures.is_empty().then(|| Capture::Text(found.range.clone()));
        found.captures.iter().chain(&whole).map(|capture| self.capture_value(capture)).collect()
    }

    /// Implements `string.find` if `is_find`, and otherwise `string.match`. `from` counts from 1, or from the end if it
    /// is negative.
    fn find(
        &self,
        pattern: &[u8],
        from: f64,
        is_find: bool,
        is_plain: bool,
    ) -> mlua::Result<MultiValue> {
        let length = self.text.len() as f64;
        let from =
            (if from < 0.0 { from.trunc() + length } else { from - 1.0 }).min(length) as usize;
        let has_special_bytes = || pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));
        let found = if is_plain || is_find && !has_special_bytes() {
            let start = memmem::find(&self.text[from..], pattern);
            self.budget.charge_bytes(start.unwrap_or(self.text.len() - from) + pattern.len())?;
            start.map(|start| PatternMatch {
                range: from + start..from + start + pattern.len(),
                captures: Vec::new(),
            })
        } else {
            let (pattern, is_anchored) = split_anchor(pattern);
            self.first_match(pattern, from, is_anchored)?
        };
        match found {
            None => Value::Nil.into_lua_multi(self.lua),
            Some(found) if is_find => {
                (found.range.start + 1, found.range.end, self.captures(&found)?)
                    .into_lua_multi(self.lua)
            }
            Some(found) => self.captures_or_whole(&found),
        }
    }

    /// Implements `string.gsub`. Returns the new text and the number of matches.
    fn substitute(
        &self,
        pattern: &[u8],
        replacement: &Value,
        count_max: usize,
    ) -> mlua::Result<(LuaString, usize)> {
        let (pattern, is_anchored) = split_anchor(pattern);
        // A string or number is a template; a table or function is asked for each match.
        let template = self.lua.coerce_string(nan_to_string(self.lua, replacement.clone())?)?;
        if template.is_none() && !replacement.is_table() && !replacement.is_function() {
            return Err(library_error(
                self.lua,
                "bad argument #3 to 'gsub' (string/function/table expected)",
            ));
        }
        let (mut result, mut copied_up_to, mut from, mut count) = (Vec::new(), 0, 0, 0);
        while count < count_max.min(if is_anchored { 1 } else { usize::MAX })
            && let Some(found) = self.first_match(pattern, from, is_anchored)?
        {
            result.extend_from_slice(&self.text[copied_up_to..found.range.start]);
            match &template {
                Some(template) => {
                    self.append_template(&template.as_bytes(), &found, &mut result)?
                }
                None => self.append_replacement(replacement, &found, &mut result)?,
            }
            copied_up_to = found.range.end;
            from = found.next_start();
            count += 1;
        }
        result.extend_from_slice(&self.text[copied_up_to..]);
        self.budget.charge_bytes(result.len())?;
        Ok((self.budget.create_string(self.lua, &result)?, count))
    }

    /// Appends `bytes` to `result`, which lives outside the interpreter and so needs its own memory check.
    fn append(&self, bytes: &[u8], result: &mut Vec<u8>) -> mlua::Result<()> {
        if result.len() + bytes.len() > MEMORY_BYTES_MAX {
            return Err(self.budget.abort(Abort::Memory));
        }
        result.extend_from_slice(bytes);
        Ok(())
    }

    /// Appends a replacement string, with `%0` to `%9` filled in.
    fn append_template(
        &self,
        template: &[u8],
        found: &PatternMatch,
        result: &mut Vec<u8>,
    ) -> mlua::Result<()> {
        self.budget.charge(template.len() as u64)?;
        let mut bytes = template.iter().copied();
        while let Some(byte) = bytes.next() {
            let (is_escaped, byte) =
                if byte == b'%' { (true, bytes.next().unwrap_or(0)) } else { (false, byte) };
            let capture = match byte {
                // Without captures, `%1` is the whole match too.
                b'0' | b'1' if is_escaped && (byte == b'0' || found.captures.is_empty()) => {
                    Capture::Text(found.range.clone())
                }
                b'1'..=b'9' if is_escaped => found
                    .captures
                    .get(usize::from(byte - b'1'))
                    .cloned()
                    .ok_or_else(|| library_error(self.lua, "invalid capture index"))?,
                _ => {
                    self.append(&[byte], result)?;
                    continue;
                }
            };
            match capture {
                Capture::Text(range) => self.append(&self.text[range], result)?,
                Capture::Position(offset) => {
                    self.append((offset + 1).to_string().as_bytes(), result)?
                }
                Capture::Open(_) => return Err(library_error(self.lua, "unfinished capture")),
            }
        }
        Ok(())
    }

    /// Gets a replacement from a table or function in a protected call, and propagates an error as text. A direct call
    /// through mlua would add a traceback and a table's address to the error, which differ between replicas.
    fn call_protected(&self, replacement: &Value, captures: MultiValue) -> mlua::Result<Value> {
        // Besides the call, charge for looking up the first capture, which is the key if `replacement` is a table.
        self.budget.charge_metered(|meter| {
            CALLBACK_WORK + captures.front().map_or(0, |key| meter.lookup_work(key))
        })?;
        let replace: Function = self.lua.named_registry_value(REPLACE_FUNCTION)?;
        match replace.call((replacement, captures))? {
            (true, value) => Ok(value),
            (_, Value::Error(error)) => Err(*error),
            (_, Value::String(text)) if text == "not enough memory" => {
                Err(self.budget.abort(Abort::Memory))
            }
            (_, error) => {
                let (text, has_code) = convert::error_text(&error);
                Err(if has_code {
                    Error::external(CodedError(text))
                } else {
                    Error::runtime(String::from_utf8_lossy(&text))
                })
            }
        }
    }

    /// Appends the replacement that a table or function returns for a match.
    fn append_replacement(
        &self,
        replacement: &Value,
        found: &PatternMatch,
        result: &mut Vec<u8>,
    ) -> mlua::Result<()> {
        let mut values = self.captures_or_whole(found)?;
        let value: Value = match replacement {
            // From wire level 22, scripts run with the meter (see `meter`). Level 21 must keep the direct calls below.
            _ if self.budget.is_metered() => self.call_protected(replacement, values)?,
            Value::Function(function) => function.call(values)?,
            Value::Table(table) => table.get(values.pop_front())?,
            _ => Value::Nil,
        };
        if matches!(value, Value::Nil | Value::Boolean(false)) {
            return self.append(&self.text[found.range.clone()], result);
        }
        let invalid = format!("invalid replacement value (a {})", convert::type_name(&value));
        let text = self.lua.coerce_string(nan_to_string(self.lua, value)?)?;
        let text = text.ok_or_else(|| library_error(self.lua, invalid))?;
        self.append(&text.as_bytes(), result)
    }
}
