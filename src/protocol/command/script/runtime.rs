//! The interpreters.
//!
//! Creating an interpreter and compiling a script take far longer than a typical run, so each thread keeps one.
//! What it holds differs between replicas, and so does the point at which it would reach a memory limit. It
//! therefore gets a small budget; a run that exceeds it is rolled back and repeated in a fresh interpreter.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use miniz_oxide::inflate::decompress_to_vec_with_limit;
use mlua::chunk::ChunkMode;
use mlua::debug::HookTriggers;
use mlua::{
    Error, Function, Lua, LuaOptions, MultiValue, RegistryKey, StdLib, Table, Value, VmState,
};

use super::budget::{
    self, Abort, Budget, Fault, MEMORY_BYTES_MAX, REUSED_BYTES_MAX, TICK_INSTRUCTIONS,
    TRIAL_BYTES_MAX, WORK_MAX,
};
use super::host::{self, Host, Random};
use super::{Invocation, SOURCE_BYTES_MAX, bit, convert, json, msgpack, strings};
use crate::protocol::command::operation::{Answer, Desk, Word};
use crate::protocol::command::parse::Misread;

/// A transaction starts no further script after this much work.
const TRANSACTION_WORK_MAX: u64 = WORK_MAX;

/// A reused interpreter collects its garbage between runs, once it has grown by half, and by this much. With
/// little garbage, the heap stays in the processor's cache.
const GARBAGE_BYTES_MIN: usize = 128 << 10;

/// Guards add to a source, but no more than this.
const PREPARED_BYTES_MAX: usize = 8 * SOURCE_BYTES_MAX;

thread_local! {
    static REUSED: RefCell<Option<Runtime>> = const { RefCell::new(None) };
}

struct Runtime {
    lua: Lua,
    budget: Rc<Budget>,
    random: Rc<Random>,
    /// The line at which the last uncaught error was raised.
    error_line: Rc<Cell<Option<usize>>>,
    redis: Table,
    launch: Function,
    /// In the registry: a `Function` would hold one of the few thousand slots that arguments need too.
    compiled: BTreeMap<String, RegistryKey>,
    /// What it held after its last collection.
    live_bytes: usize,
}

/// How a run ended.
enum Ended {
    Answered(Answer),
    /// A command needs strong mode. Half a script would mislead, so its writes are discarded.
    NeedsStrong(Answer),
    Aborted(Abort),
}

/// Runs a script on a staged context.
pub(super) fn run(desk: &mut Desk<'_>, invocation: &Invocation<'_>) -> Answer {
    if desk.work >= TRANSACTION_WORK_MAX {
        return Answer::Misread(
            b"ERR the scripts of this transaction have used up its 100 million steps".to_vec(),
        );
    }
    let (savepoint, context) = (desk.savepoint(), desk.context);
    let mut ended = REUSED.with_borrow_mut(|reused| {
        let mut runtime = reused.take().map_or_else(Runtime::new, Ok).ok()?;
        let ended = runtime.run(desk, invocation, true);
        *reused = runtime.tidy();
        Some(ended).filter(|ended| !matches!(ended, Ended::Aborted(_)))
    });
    if ended.is_none() {
        desk.roll_back(&savepoint);
        desk.context = context;
        ended = Runtime::new().ok().map(|mut fresh| fresh.run(desk, invocation, false));
    }
    let answer = match ended.unwrap_or(Ended::Aborted(Abort::Memory)) {
        Ended::Answered(answer) => answer,
        Ended::NeedsStrong(answer) => {
            desk.roll_back(&savepoint);
            answer
        }
        Ended::Aborted(why) => {
            desk.roll_back(&savepoint);
            desk.work += WORK_MAX;
            Answer::Misread(why.to_string().into_bytes())
        }
    };
    desk.release();
    answer
}

/// Compiles a source without running it.
pub(super) fn check_syntax(source: &[u8]) -> Result<(), Misread> {
    let compiled = Lua::new_with(StdLib::NONE, LuaOptions::default()).and_then(|lua| {
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        compile(&lua, source).map(drop)
    });
    compiled.map_err(|error| {
        let text = if let Error::SyntaxError { message, .. } = error {
            message
        } else {
            error.to_string()
        };
        Misread::Owned(format!("ERR Error compiling script (new function): {text}").into_bytes())
    })
}

fn compile(lua: &Lua, source: &[u8]) -> mlua::Result<Function> {
    lua.gc_stop();
    lua.load(source).set_name("@user_script").set_mode(ChunkMode::Text).into_function()
}

/// The innermost cause of an error.
fn root(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => root(cause),
        Error::BadArgument { cause, .. } if matches!(root(cause), Error::MemoryError(_)) => {
            root(cause)
        }
        error => error,
    }
}

/// The text of an error from Rust, and whether it has its own error code.
fn text_of(error: &Error) -> (Vec<u8>, bool) {
    match (root(error), root(error).downcast_ref::<Fault>()) {
        (_, Some(Fault(text))) => (text.clone(), true),
        (Error::RuntimeError(text), _) => (text.clone().into_bytes(), false),
        (other, _) => (other.to_string().into_bytes(), false),
    }
}

fn is_out_of_memory(error: &Value) -> bool {
    match error {
        Value::Error(error) => {
            matches!(root(error), Error::MemoryError(_) | Error::StackError | Error::BindError)
        }
        Value::String(text) => *text == "not enough memory" || *text == "error in error handling",
        _ => false,
    }
}

impl Runtime {
    fn new() -> mlua::Result<Self> {
        let lua =
            Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        lua.gc_stop();
        let (budget, random, error_line) =
            (Rc::<Budget>::default(), Rc::<Random>::default(), Rc::<Cell<_>>::default());
        let (native, redis) = (lua.create_table()?, host::library(&lua, &budget)?);
        native.set("redis", &redis)?;
        native.set("bit", bit::library(&lua)?)?;
        native.set("cjson", json::library(&lua, &budget)?)?;
        native.set("cmsgpack", msgpack::library(&lua, &budget)?)?;
        strings::register(&lua, &native, &budget)?;
        host::register_random(&lua, &random)?;
        Self::register_guards(&lua, &native, &budget, &error_line)?;
        let launch = lua.load(include_str!("prelude.lua")).set_name("=sandbox").call(native)?;
        let live_bytes = lua.used_memory();
        Ok(Self {
            lua,
            budget,
            random,
            error_line,
            redis,
            launch,
            compiled: BTreeMap::new(),
            live_bytes,
        })
    }

    /// The functions with which the prelude charges work and handles errors.
    fn register_guards(
        lua: &Lua,
        native: &Table,
        budget: &Rc<Budget>,
        line: &Rc<Cell<Option<usize>>>,
    ) -> mlua::Result<()> {
        let own = Rc::clone(budget);
        native.set("charge", lua.create_function(move |_, work: f64| own.charge(work as u64))?)?;
        // C truncates larger numbers in ways that depend on the processor.
        let int = |lua: &Lua, number: f64| match number.abs() < f64::from(1 << 30) {
            true => Ok(number),
            false => Err(budget::fault(lua, "number has no integer representation below 2^30")),
        };
        native.set("int", lua.create_function(int)?)?;
        let own = Rc::clone(budget);
        let explain = move |lua: &Lua, error: Value| {
            if is_out_of_memory(&error) {
                return Err(own.abort(Abort::Memory));
            }
            own.charge(1_000)?;
            match error {
                Value::Error(error) => lua.create_string(text_of(&error).0).map(Value::String),
                // As in Redis, `pcall` unwraps an error reply.
                Value::Table(table) => Ok(table.raw_get::<Value>("err")?)
                    .map(|it| if it.is_string() { it } else { Value::Table(table) }),
                other => Ok(other),
            }
        };
        native.set("explain", lua.create_function(explain)?)?;
        let line = Rc::clone(line);
        let locate = move |lua: &Lua, error: Value| {
            line.set(budget::script_line(lua));
            Ok(error)
        };
        native.set("locate", lua.create_function(locate)?)
    }

    fn function(&mut self, invocation: &Invocation<'_>) -> mlua::Result<Function> {
        if let Some(key) = self.compiled.get(invocation.sha) {
            return self.lua.registry_value(key);
        }
        let source = decompress_to_vec_with_limit(&invocation.code, PREPARED_BYTES_MAX);
        let function = compile(
            &self.lua,
            &source.map_err(|_| Error::runtime("the script cannot be unpacked"))?,
        )?;
        self.compiled.insert(invocation.sha.to_owned(), self.lua.create_registry_value(&function)?);
        Ok(function)
    }

    fn run(&mut self, desk: &mut Desk<'_>, invocation: &Invocation<'_>, is_trial: bool) -> Ended {
        let longest = invocation
            .keys
            .iter()
            .chain(&invocation.arguments)
            .map(|word| word.len())
            .max()
            .unwrap_or(0);
        self.budget.start(is_trial, 0, 0);
        self.error_line.set(None);
        let result = self.attempt(desk, invocation, is_trial, longest);
        self.lua.remove_hook();
        // Zero lifts the limit.
        let _ = self.lua.set_memory_limit(0);
        let error = match result {
            Ok(Ok(answer)) if self.budget.aborted().is_none() => {
                desk.work += self.budget.work();
                return Ended::Answered(answer);
            }
            Ok(Ok(_)) => Value::Nil,
            Ok(Err(error)) => error,
            Err(error) => Value::Error(Box::new(error)),
        };
        if is_out_of_memory(&error) {
            self.budget.abort(Abort::Memory);
        }
        if let Some(why) = self.budget.aborted() {
            return Ended::Aborted(why);
        }
        desk.work += self.budget.work();
        let text = self.describe(&error, invocation.sha);
        match text.starts_with(b"NEEDSSTRONG") {
            true => Ended::NeedsStrong(Answer::Misread(text)),
            false => Ended::Answered(Answer::Misread(text)),
        }
    }

    /// The script's answer, or the error that it raised.
    fn attempt(
        &mut self,
        desk: &mut Desk<'_>,
        invocation: &Invocation<'_>,
        is_trial: bool,
        longest: usize,
    ) -> mlua::Result<Result<Answer, Value>> {
        self.lua.set_memory_limit(if is_trial {
            REUSED_BYTES_MAX - TRIAL_BYTES_MAX
        } else {
            MEMORY_BYTES_MAX
        })?;
        let (function, lua) = (self.function(invocation)?, &self.lua);
        if is_trial {
            lua.set_memory_limit(REUSED_BYTES_MAX.min(lua.used_memory() + TRIAL_BYTES_MAX))?;
        }
        let list = |words: &[Word<'_>]| {
            let strings = words.iter().map(|word| mlua::LuaString::wrap(word.0));
            let bytes = words.iter().map(|word| 1 + word.len()).sum();
            budget::bounded(lua, bytes, || lua.create_sequence_from(strings))
        };
        let (keys, arguments) = (list(&invocation.keys)?, list(&invocation.arguments)?);
        self.random.seed(desk.below(1 << 31) as u64);
        self.budget.start(is_trial, lua.used_memory(), longest);
        let host = RefCell::new(Host::new(desk, invocation, &self.budget));
        lua.scope(|scope| {
            let host = &host;
            let call = |is_protected| {
                move |lua: &Lua, words: MultiValue| {
                    host.borrow_mut().call(lua, &words, is_protected)
                }
            };
            budget::bounded(lua, 0, || {
                self.redis.raw_set("call", scope.create_function(call(false))?)?;
                self.redis.raw_set("pcall", scope.create_function(call(true))?)?;
                self.redis.raw_set(
                    "setresp",
                    scope.create_function(|_, version| host.borrow_mut().set_protocol(version))?,
                )?;
                let budget = Rc::clone(&self.budget);
                let every_tick = HookTriggers::new().every_nth_instruction(TICK_INSTRUCTIONS);
                lua.set_hook(every_tick, move |lua, _| budget.tick(lua).map(|()| VmState::Continue))
            })?;
            match self.launch.call((function, keys, arguments))? {
                (true, value) => convert::to_answer(&value, &self.budget).map(Ok),
                (false, error) => Ok(Err(error)),
            }
        })
    }

    /// The error reply for an uncaught error, in Redis' form.
    fn describe(&self, error: &Value, sha: &str) -> Vec<u8> {
        let (text, has_code) = match error {
            Value::Error(error) => text_of(error),
            Value::Table(table) => match table.raw_get("err") {
                Ok(Value::String(text)) => (text.as_bytes().to_vec(), true),
                _ => (b"unknown error".to_vec(), false),
            },
            Value::String(text) => (text.as_bytes().to_vec(), false),
            Value::Boolean(truth) => (truth.to_string().into_bytes(), false),
            other => (
                convert::number(other)
                    .map_or(other.type_name().to_owned(), |it| convert::format(it, 14))
                    .into_bytes(),
                false,
            ),
        };
        let place = self
            .error_line
            .get()
            .map(|line| format!(" script: {sha}, on @user_script:{line}."))
            .unwrap_or_default();
        [if has_code { b"" } else { &b"ERR "[..] }, &text, place.as_bytes()].concat()
    }

    /// Prepares a reused interpreter for its next run, unless it is not worth keeping.
    fn tidy(mut self) -> Option<Self> {
        // An aborted run may have grown the interpreter's stacks, which changes when they overflow.
        if self.budget.aborted().is_some() {
            return None;
        }
        if self.lua.used_memory() > self.live_bytes + GARBAGE_BYTES_MIN.max(self.live_bytes / 2) {
            self.lua.gc_collect().ok()?;
            self.lua.gc_stop();
            self.live_bytes = self.lua.used_memory();
        }
        (self.live_bytes < REUSED_BYTES_MAX / 2).then_some(self)
    }
}
