//! Creates and reuses Lua interpreters, and runs scripts in them.
//!
//! Creating an interpreter and compiling a script take far longer than a typical run, so each thread reuses an
//! interpreter. But earlier scripts leave their garbage in it, which differs between replicas. A script could then
//! reach the memory limit at one voter and not at another.
//!
//! A script's work is limited too. From wire level 22, the *meter* (see `meter`) also accounts for the work inside
//! single Lua instructions, such as comparing long strings. An *estimated* pass computes only a cheap upper bound on
//! that work, and a slower *exact* pass measures it.
//!
//! A script therefore runs up to three times, and each repetition first rolls back its writes:
//!
//! 1. As a *trial* in the reused interpreter, with limits so low that the old garbage cannot affect the result. Most
//!    scripts end here.
//! 2. In a fresh interpreter with the full limits, if the trial was aborted. Like the trial, this is an estimated pass.
//! 3. In another fresh interpreter as an exact pass, if the estimate of the second run grew too high.
//!
//! The *sandbox* is the Lua code, from `prelude.lua` to `launch.lua`, that builds a script's read-only globals. It gets
//! the functions that are written in Rust in the table `native`.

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
    self, Abort, Budget, CodedError, MEMORY_BYTES_MAX, REUSED_HEAP_BYTES_MAX, TRIAL_BYTES_MAX,
    WORK_MAX,
};
use super::host::{self, Host, Random};
use super::inheritance::Inheritance;
use super::instrument::{Cost, Instrumented, instrument};
use super::meter::{self, Pass};
use super::{Invocation, SOURCE_BYTES_MAX, bit, convert, json, lazy, msgpack, portable, strings};
use crate::protocol::command::operation::{Answer, Argument, Execution, Mode};
use crate::protocol::command::parse::CommandError;
use crate::protocol::model::level::{LEVEL_METERED_SCRIPTS, LEVEL_SAMPLED_TABLES};

/// A transaction starts no further script after this much work.
const TRANSACTION_WORK_MAX: u64 = WORK_MAX;

/// The work charged for an error that a script catches.
const CAUGHT_ERROR_WORK: u64 = 1_000;

/// A reused interpreter collects garbage between runs, once its heap has grown both by half and by this many bytes.
/// With little garbage, the heap stays in the processor's cache.
const GARBAGE_BYTES_MIN: usize = 128 << 10;

/// The maximum size of a source after `source::prepare` has inserted its checks of table keys.
const PREPARED_BYTES_MAX: usize = 8 * SOURCE_BYTES_MAX;

thread_local! {
    /// This thread's reused interpreters, one for each version of the sandbox: wire level 21, 22, and from 23.
    static REUSED: RefCell<[Option<Runtime>; 3]> = const { RefCell::new([None, None, None]) };
}

/// An interpreter with its sandbox, and the state that its Rust functions share.
struct Runtime {
    lua: Lua,
    budget: Rc<Budget>,
    random: Rc<Random>,
    /// The line at which the last uncaught error was raised.
    error_line: Rc<Cell<Option<usize>>>,
    /// The Lua table `redis`, whose `call`, `pcall` and `setresp` are set for each run.
    redis: Table,
    /// The sandbox's function that runs a compiled script with its `KEYS` and `ARGV`.
    launch: Function,
    /// The sandbox's function that clears the state which `meter.lua` keeps for a run. `None` without the meter.
    reset_meter: Option<Function>,
    /// Compiled scripts by SHA-1. They are kept in Lua's registry, because each `Function` would use one of mlua's few
    /// thousand references to Lua values. The arguments of the commands that a script calls need those references too.
    compiled: BTreeMap<String, (RegistryKey, Cost)>,
    /// The interpreter's heap size after its last garbage collection.
    heap_bytes_after_gc: usize,
}

/// How a run ended.
enum ScriptResult {
    Answered(Answer),
    /// A command needs strong mode. A half-executed script would be misleading, so its writes are discarded.
    NeedsStrong(Answer),
    Aborted(Abort),
}

/// Runs a script, and returns its answer. `cx` must be staging its writes, so that they can be rolled back.
pub(super) fn run(cx: &mut Execution<'_>, invocation: &Invocation<'_>) -> Answer {
    if cx.script_work >= TRANSACTION_WORK_MAX {
        // `Misread` is an error reply with any text.
        return Answer::Misread(
            b"ERR the scripts of this transaction have used up its 100 million steps".to_vec(),
        );
    }
    let (savepoint, context) = (cx.savepoint(), cx.context);
    // All voters must get the same result for a log entry, so it runs with the sandbox of the entry's wire level. Level
    // 22 added the meter. Level 23 added sampling, which detects the work that Lua does inside tables (`tables.lua`).
    // In eventual mode no other replica runs the script, so the latest sandbox is safe.
    let [is_metered, samples_tables] = [LEVEL_METERED_SCRIPTS, LEVEL_SAMPLED_TABLES]
        .map(|level| context.level >= Some(level) || cx.mode() == Mode::Eventual);
    let pass = if is_metered { Pass::Estimated } else { Pass::Unmetered };
    // The result of the trial, or `None` if the script must run again in a fresh interpreter.
    let mut script_result = REUSED.with_borrow_mut(|reused| {
        let sandbox_version = usize::from(is_metered) + usize::from(samples_tables);
        let reused = &mut reused[sandbox_version];
        let mut runtime =
            reused.take().map_or_else(|| Runtime::new(pass, samples_tables), Ok).ok()?;
        let (is_trial, earlier_work) = (true, 0);
        let script_result = runtime.run(cx, invocation, is_trial, earlier_work);
        *reused = runtime.recycle();
        Some(script_result)
            .filter(|script_result| !matches!(script_result, ScriptResult::Aborted(_)))
    });
    // The work of the second run. If a third run follows, it is charged for that work too.
    let mut earlier_work = 0;
    let mut run_fresh = |pass| {
        cx.roll_back(&savepoint);
        cx.context = context;
        let mut fresh = Runtime::new(pass, samples_tables).ok()?;
        let is_trial = false;
        let script_result = fresh.run(cx, invocation, is_trial, earlier_work);
        earlier_work = fresh.budget.reproducible_work();
        Some(script_result)
    };
    if script_result.is_none() {
        script_result = run_fresh(pass);
    }
    if matches!(script_result, Some(ScriptResult::Aborted(Abort::Estimate))) {
        script_result = run_fresh(Pass::Exact);
    }
    // No result means that no interpreter could be created.
    let answer = match script_result.unwrap_or(ScriptResult::Aborted(Abort::Memory)) {
        ScriptResult::Answered(answer) => answer,
        ScriptResult::NeedsStrong(answer) => {
            cx.roll_back(&savepoint);
            answer
        }
        ScriptResult::Aborted(reason) => {
            cx.roll_back(&savepoint);
            // Count the whole limit as used, so that the transaction starts no further script.
            cx.script_work += WORK_MAX;
            Answer::Misread(reason.to_string().into_bytes())
        }
    };
    cx.release_savepoint();
    answer
}

/// Runs a script in a fresh interpreter. Returns its answer, and the bytes and work that the limits would count.
/// `script::self_test_hash` hashes these, so that members can compare how their builds run Lua.
pub(super) fn run_self_test(
    cx: &mut Execution<'_>,
    invocation: &Invocation<'_>,
) -> Option<(Answer, usize, u64)> {
    // Run as at wire level 22, so that the hashes of different releases are comparable.
    let (samples_tables, is_trial, earlier_work) = (false, false, 0);
    let mut runtime = Runtime::new(Pass::Estimated, samples_tables).ok()?;
    let ScriptResult::Answered(answer) = runtime.run(cx, invocation, is_trial, earlier_work) else {
        return None;
    };
    Some((answer, runtime.lua.used_memory(), runtime.budget.reproducible_work()))
}

/// Compiles a source without running it.
pub(super) fn check_syntax(source: &[u8]) -> Result<(), CommandError> {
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
        CommandError::Owned(
            format!("ERR Error compiling script (new function): {text}").into_bytes(),
        )
    })
}

fn compile(lua: &Lua, source: &[u8]) -> mlua::Result<Function> {
    // Automatic garbage collection must stay off, because its timing differs between replicas.
    lua.gc_stop();
    lua.load(source).set_name("@user_script").set_mode(ChunkMode::Text).into_function()
}

/// Returns the innermost cause of an error. It stops at a `BadArgument`, which names the argument's position, unless
/// the cause of that is a lack of memory.
fn root_cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => root_cause(cause),
        Error::BadArgument { cause, .. } if matches!(root_cause(cause), Error::MemoryError(_)) => {
            root_cause(cause)
        }
        error => error,
    }
}

/// Returns the text of an error raised in Rust, and whether the text begins with its own error code. In a metered run
/// (from wire level 22), mlua's own texts are replaced by ones that do not depend on its version.
fn rust_error_text(error: &Error, budget: &Budget) -> (Vec<u8>, bool) {
    match (root_cause(error), root_cause(error).downcast_ref::<CodedError>()) {
        (_, Some(CodedError(text))) => (text.clone(), true),
        (Error::RuntimeError(text), _) => (text.clone().into_bytes(), false),
        (other, _) if budget.is_metered() => (stable_error_text(other).into_bytes(), false),
        (other, _) => (other.to_string().into_bytes(), false),
    }
}

/// Returns a text for an mlua error that stays the same across mlua versions.
fn stable_error_text(error: &Error) -> String {
    const TYPE_NAMES: [&str; 5] = ["nil", "boolean", "string", "table", "function"];
    match error {
        Error::BadArgument { pos, cause, .. } => {
            let Error::FromLuaConversionError { from, to, .. } = root_cause(cause) else {
                return format!("bad argument #{pos}");
            };
            let expected = if to.eq_ignore_ascii_case("string") { "string" } else { "number" };
            match TYPE_NAMES.iter().find(|kind| *kind == from) {
                // A number was given where one was expected, so the conversion failed on its range.
                None if matches!(*from, "integer" | "number") => {
                    format!("bad argument #{pos} (out of range)")
                }
                kind => format!(
                    "bad argument #{pos} ({expected} expected, got {})",
                    kind.unwrap_or(&"userdata")
                ),
            }
        }
        // The script's own source has compiled before. So the cause must be the calls that were inserted into it, which
        // deepen its nesting.
        Error::SyntaxError { .. } => {
            "the script is nested too deeply to be metered; simplify its expressions".to_owned()
        }
        Error::FromLuaConversionError { .. } => "bad argument (number expected)".to_owned(),
        _ => "internal error in a library function".to_owned(),
    }
}

/// Whether an error means that the interpreter has run out of memory or stack. Lua raises some of these as plain
/// strings.
fn is_out_of_memory(error: &Value) -> bool {
    match error {
        Value::Error(error) => {
            matches!(
                root_cause(error),
                Error::MemoryError(_) | Error::StackError | Error::BindError
            )
        }
        Value::String(text) => *text == "not enough memory" || *text == "error in error handling",
        _ => false,
    }
}

impl Runtime {
    /// Creates an interpreter. Its sandbox is one chunk, joined from the Lua files that `pass` and `samples_tables`
    /// need.
    fn new(pass: Pass, samples_tables: bool) -> mlua::Result<Self> {
        let lua =
            Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        lua.gc_stop();
        let budget = Rc::new(Budget::new(pass, samples_tables));
        let (random, error_line) = (Rc::<Random>::default(), Rc::<Cell<_>>::default());
        let (native, redis) = (lua.create_table()?, host::library(&lua, &budget)?);
        native.set("redis", &redis)?;
        native.set("bit", bit::library(&lua)?)?;
        native.set("cjson", json::library(&lua, &budget)?)?;
        native.set("cmsgpack", msgpack::library(&lua, &budget)?)?;
        strings::register(&lua, &native, &budget)?;
        host::register_random(&lua, &random)?;
        Self::register_sandbox_helpers(&lua, &native, &budget, &error_line)?;
        let mut sandbox = include_str!("prelude.lua").to_owned();
        if budget.is_metered() {
            meter::register(&lua, &native, &budget)?;
            portable::register(&lua, &native, &budget)?;
            sandbox += concat!(include_str!("meter.lua"), include_str!("portable.lua"));
        }
        if samples_tables {
            let shared_budget = Rc::clone(&budget);
            let set_sampling = move |_: &Lua, is_on| Ok(shared_budget.is_sampling.replace(is_on));
            native.set("set_sampling", lua.create_function(set_sampling)?)?;
            let sampled_tables = lua.create_table()?;
            native.set("sampled", &sampled_tables)?;
            budget.metatable_chains.replace(Some(Inheritance::new(sampled_tables)));
            sandbox += include_str!("tables.lua");
        }
        if budget.is_exact() {
            lazy::register(&lua, &native, &budget)?;
            sandbox += include_str!("exact.lua");
        }
        sandbox += include_str!("launch.lua");
        let launch = lua.load(sandbox).set_name("=sandbox").call(&native)?;
        let mut reset_meter = None;
        if budget.is_metered() {
            lua.set_named_registry_value(
                strings::REPLACE_FUNCTION,
                native.get::<Function>("replace")?,
            )?;
            reset_meter = native.get("reset")?;
        }
        let heap_bytes_after_gc = lua.used_memory();
        Ok(Self {
            lua,
            budget,
            random,
            error_line,
            redis,
            launch,
            reset_meter,
            compiled: BTreeMap::new(),
            heap_bytes_after_gc,
        })
    }

    /// Adds the functions with which the sandbox charges work and handles errors to `native`.
    fn register_sandbox_helpers(
        lua: &Lua,
        native: &Table,
        budget: &Rc<Budget>,
        error_line: &Rc<Cell<Option<usize>>>,
    ) -> mlua::Result<()> {
        let shared_budget = Rc::clone(budget);
        native.set(
            "charge",
            lua.create_function(move |_, work: f64| shared_budget.charge(work as u64))?,
        )?;
        // The sandbox passes numbers through `int` where Lua's C code would convert them to integers. It refuses large
        // ones, because the result of that conversion depends on the processor.
        let int = |lua: &Lua, number: f64| {
            if number.abs() < f64::from(1 << 30) {
                Ok(number)
            } else {
                Err(budget::library_error(lua, "number has no integer representation below 2^30"))
            }
        };
        native.set("int", lua.create_function(int)?)?;
        let shared_budget = Rc::clone(budget);
        // `explain` turns an error that `pcall` has caught into the value that the script sees. It raises the error
        // again if the run must be aborted.
        let explain = move |lua: &Lua, error: Value| {
            if is_out_of_memory(&error) {
                return Err(shared_budget.abort(Abort::Memory));
            }
            shared_budget.charge(CAUGHT_ERROR_WORK)?;
            match error {
                Value::Error(error) => {
                    let (text, _) = rust_error_text(&error, &shared_budget);
                    shared_budget.create_string(lua, &text).map(Value::String)
                }
                // Lua's `error` has formatted a NaN. Remove its sign, which depends on the processor.
                Value::String(text)
                    if shared_budget.is_metered()
                        && (text == "-nan" || text.as_bytes().ends_with(b": -nan")) =>
                {
                    let text = text.as_bytes();
                    shared_budget
                        .create_string(lua, &[&text[..text.len() - b"-nan".len()], b"nan"].concat())
                        .map(Value::String)
                }
                Value::String(text) => shared_budget
                    .charge_metered(|meter| meter.record_string(&text.as_bytes()))
                    .map(|()| Value::String(text)),
                // As in Redis, `pcall` unwraps an error reply.
                Value::Table(table) => {
                    let text = table.raw_get::<Value>("err")?;
                    Ok(if text.is_string() { text } else { Value::Table(table) })
                }
                other => Ok(other),
            }
        };
        native.set("explain", lua.create_function(explain)?)?;
        // `locate` is the handler for uncaught errors. It records the script's line before the stack unwinds.
        let error_line = Rc::clone(error_line);
        let locate = move |lua: &Lua, error: Value| {
            error_line.set(budget::script_line(lua));
            Ok(error)
        };
        native.set("locate", lua.create_function(locate)?)
    }

    /// Returns the compiled script, from the cache if possible. The work of compiling is charged even for a cached
    /// script, because replicas have different caches and must count the same work.
    fn load_script(&mut self, invocation: &Invocation<'_>) -> mlua::Result<Function> {
        let charge = |cost: Cost| {
            self.budget.charge_metered(|meter| {
                meter.raise_hidden_work_max(cost.hidden_work_max);
                cost.compile_work
            })
        };
        if let Some((key, cost)) = self.compiled.get(invocation.sha) {
            charge(*cost)?;
            return self.lua.registry_value(key);
        }
        let source = decompress_to_vec_with_limit(&invocation.code, PREPARED_BYTES_MAX)
            .map_err(|_| Error::runtime("the script cannot be unpacked"))?;
        let Instrumented { source, cost } = if self.budget.is_metered() {
            instrument(&source, self.budget.is_exact(), self.budget.samples_tables)
        } else {
            Instrumented { source, cost: Cost::default() }
        };
        charge(cost)?;
        let function = compile(&self.lua, &source)?;
        let key = self.lua.create_registry_value(&function)?;
        self.compiled.insert(invocation.sha.to_owned(), (key, cost));
        Ok(function)
    }

    /// Builds the table `KEYS` or `ARGV`.
    fn build_argument_table(&self, values: &[Argument<'_>]) -> mlua::Result<Table> {
        let (lua, budget) = (&self.lua, &self.budget);
        if budget.is_exact() {
            let elements: Vec<_> = values.iter().map(|argument| Answer::bulk(argument.0)).collect();
            if let Some(list) = lazy::try_create(lua, budget, &elements)? {
                return Ok(list);
            }
        }
        values.iter().try_for_each(|argument| {
            budget.charge_metered(|meter| meter.record_string(argument))
        })?;
        let strings = values.iter().map(|argument| mlua::LuaString::wrap(argument.0));
        let bytes = values.iter().map(|argument| 1 + argument.len()).sum();
        budget::build_within_limit(lua, bytes, || lua.create_sequence_from(strings))
    }

    /// Runs a script in this interpreter. `earlier_work` is the work that an earlier pass has already used.
    fn run(
        &mut self,
        cx: &mut Execution<'_>,
        invocation: &Invocation<'_>,
        is_trial: bool,
        earlier_work: u64,
    ) -> ScriptResult {
        let longest_argument = invocation
            .keys
            .iter()
            .chain(&invocation.arguments)
            .map(|argument| argument.len())
            .max()
            .unwrap_or(0);
        self.budget.start(is_trial);
        self.error_line.set(None);
        let result = self
            .budget
            .charge(earlier_work)
            .and_then(|()| self.call_script(cx, invocation, is_trial, longest_argument));
        self.lua.remove_hook();
        // Zero lifts the limit.
        let _ = self.lua.set_memory_limit(0);
        let error = match result {
            Ok(Ok(answer)) if self.budget.abort_reason().is_none() => {
                cx.script_work += self.budget.reproducible_work();
                return ScriptResult::Answered(answer);
            }
            // The script returned although it was aborted. The check below reports that, so the value does not matter.
            Ok(Ok(_)) => Value::Nil,
            Ok(Err(error)) => error,
            Err(error) => Value::Error(Box::new(error)),
        };
        if is_out_of_memory(&error) {
            self.budget.abort(Abort::Memory);
        }
        let error = match self.budget.abort_reason() {
            None => error,
            // Unlike a limit, a refusal does not depend on the interpreter, so the script need not run again.
            Some(Abort::NeedsStrong) => {
                let refusal = CodedError(self.budget.take_refusal().into_bytes());
                Value::Error(Box::new(Error::external(refusal)))
            }
            Some(reason) => return ScriptResult::Aborted(reason),
        };
        cx.script_work += self.budget.reproducible_work();
        let text = self.error_reply_text(&error, invocation.sha);
        // A script can also raise this code itself. Stored logs were applied with the same test, so it must stay.
        if text.starts_with(b"NEEDSSTRONG") {
            ScriptResult::NeedsStrong(Answer::Misread(text))
        } else {
            ScriptResult::Answered(Answer::Misread(text))
        }
    }

    /// Sets the limits and calls the script. Returns its answer, or the error that it raised.
    fn call_script(
        &mut self,
        cx: &mut Execution<'_>,
        invocation: &Invocation<'_>,
        is_trial: bool,
        longest_argument: usize,
    ) -> mlua::Result<Result<Answer, Value>> {
        // A trial may allocate `TRIAL_BYTES_MAX` while it runs, and the heap must stay within `REUSED_HEAP_BYTES_MAX`.
        // So compiling may use only the difference.
        self.lua.set_memory_limit(if is_trial {
            REUSED_HEAP_BYTES_MAX - TRIAL_BYTES_MAX
        } else {
            MEMORY_BYTES_MAX
        })?;
        let (function, lua) = (self.load_script(invocation)?, &self.lua);
        if is_trial {
            lua.set_memory_limit(REUSED_HEAP_BYTES_MAX.min(lua.used_memory() + TRIAL_BYTES_MAX))?;
        }
        let (keys, arguments) = (
            self.build_argument_table(&invocation.keys)?,
            self.build_argument_table(&invocation.arguments)?,
        );
        if let Some(reset_meter) = &self.reset_meter {
            budget::build_within_limit(lua, 0, || reset_meter.call::<()>(()))?;
        }
        self.random.seed(cx.random_below(1 << 31) as u64);
        self.budget.record_baseline(lua.used_memory(), longest_argument);
        let host = RefCell::new(Host::new(cx, invocation, &self.budget));
        lua.scope(|scope| {
            let host = &host;
            let call = |is_protected| {
                move |lua: &Lua, values: MultiValue| {
                    host.borrow_mut().call(lua, &values, is_protected)
                }
            };
            budget::build_within_limit(lua, 0, || {
                let (raises_errors, returns_errors) = (call(false), call(true));
                self.redis.raw_set("call", scope.create_function(raises_errors)?)?;
                self.redis.raw_set("pcall", scope.create_function(returns_errors)?)?;
                self.redis.raw_set(
                    "setresp",
                    scope.create_function(|_, version| host.borrow_mut().set_protocol(version))?,
                )?;
                let budget = Rc::clone(&self.budget);
                let every_tick = HookTriggers::new().every_nth_instruction(budget.tick_length());
                lua.set_hook(every_tick, move |lua, _| budget.tick(lua).map(|()| VmState::Continue))
            })?;
            // `launch` returns what `xpcall` does: whether the script succeeded, and its value or error.
            match self.launch.call((function, keys, arguments))? {
                (true, value) => convert::to_answer(lua, &value, &self.budget).map(Ok),
                (false, error) => Ok(Err(error)),
            }
        })
    }

    /// Returns the error reply for an uncaught error, in Redis' format.
    fn error_reply_text(&self, error: &Value, sha: &str) -> Vec<u8> {
        let (text, has_code) = match error {
            Value::Error(error) => rust_error_text(error, &self.budget),
            other => convert::error_text(other),
        };
        let location = self
            .error_line
            .get()
            .map(|line| format!(" script: {sha}, on @user_script:{line}."))
            .unwrap_or_default();
        [if has_code { b"" } else { &b"ERR "[..] }, &text, location.as_bytes()].concat()
    }

    /// Prepares a reused interpreter for its next run. Returns `None` if it is not worth keeping.
    fn recycle(mut self) -> Option<Self> {
        // A run that has reached a limit may have left the interpreter's stacks enlarged. A later script would then
        // overflow them at a different point than on other replicas, so drop the interpreter.
        if self.budget.abort_reason().is_some_and(|reason| reason != Abort::NeedsStrong) {
            return None;
        }
        if self.lua.used_memory()
            > self.heap_bytes_after_gc + GARBAGE_BYTES_MIN.max(self.heap_bytes_after_gc / 2)
        {
            self.lua.gc_collect().ok()?;
            self.lua.gc_stop();
            self.heap_bytes_after_gc = self.lua.used_memory();
        }
        // The cache of compiled scripts survives a garbage collection. Drop the interpreter once the surviving heap
        // leaves too little room for trials.
        (self.heap_bytes_after_gc < REUSED_HEAP_BYTES_MAX / 2).then_some(self)
    }
}
