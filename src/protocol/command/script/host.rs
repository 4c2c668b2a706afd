//! The `redis` library of Lua scripts, and a deterministic `math.random`.
//!
//! `Host` executes the commands that a script calls. It charges each to the script's budget as *work*, whose unit is
//! about one Lua instruction. `Budget::charge` applies at every wire level. `Budget::charge_metered` adds the charges
//! that came with level 22, and does nothing below that level.
//!
//! In eventual mode, a script that reads a value and then writes is a conditional write: two nodes could read different
//! values, and both decide to write. It is refused like `SET NX`. A refusal aborts the script, so that `pcall` cannot
//! keep the writes before it. The log never runs a script in eventual mode, so this rule has no wire level.
//!
//! A script may add to a key that it has found to exist, because all nodes that decide so keep each other's additions.
//! Finding a key missing is how locks are taken, and counts as a read.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Table, Value};
use twox_hash::XxHash3_128;

use super::budget::{Abort, BYTES_PER_UNIT, Budget, CodedError, MEMORY_BYTES_MAX, library_error};
use super::portable::StringArgument;
use super::{Invocation, convert, lazy, sha1_hex};
use crate::protocol::command::direct::keys::database_at;
use crate::protocol::command::operation::{
    Answer, Execution, Keys, Mode, Operation, Refused, StableRng, Why,
};
use crate::protocol::command::parse::{
    Arguments, Call, CommandError, CommandRequest, Flags, Refusal, Span, Verb,
};
use crate::protocol::command::task::Step;
use crate::protocol::model::database::Database;
use crate::protocol::model::slot::slot_of;
use crate::protocol::store::Kind;

/// The work charged for a command, and for each cell that it writes. This reflects their cost at every replica.
const COMMAND_WORK: u64 = 100;
const CELL_WORK: u64 = 100;

/// The work charged from wire level 22 for each argument of a command, and for each element that a command such as
/// `SUNION` reads (see `COMBINING_PREFIXES`).
const ARGUMENT_WORK: u64 = 5;
const COMBINED_ELEMENT_WORK: u64 = 30;

/// The work of each key that a command on the whole database visits.
const KEY_WORK: u64 = 10;

/// The work of `redis.sha1hex`, in addition to one unit per byte.
const SHA1_WORK: u64 = 100;

/// The significant digits with which a number becomes a command's argument. 17 preserve every `f64`.
const ARGUMENT_DIGITS: i32 = 17;

/// The memory that is counted for a published message, in addition to its channel and text.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The value of `redis.REPL_ALL`.
const REPL_ALL: f64 = 3.0;

/// The name prefixes of the [`LINEAR`] commands that copy, hash or sort every element.
const COMBINING_PREFIXES: [&str; 7] =
    ["sdiff", "sinter", "sort", "sunion", "zdiff", "zinter", "zunion"];

/// The longest message that a script may publish, as for `PUBLISH`.
const MESSAGE_BYTES_MAX: usize = 1_000_000;

/// Commands whose time grows with the size of the values that they touch, although their replies may be short. Charging
/// for the reply is not enough for these, so `charge_linear` also charges by that size. The list must be sorted.
const LINEAR: &[&str] = &[
    "append",
    "bitcount",
    "bitfield",
    "bitop",
    "bitpos",
    "del",
    "linsert",
    "lpos",
    "lrem",
    "memory|usage",
    "pfadd",
    "pfcount",
    "pfmerge",
    "sdiff",
    "sdiffstore",
    "setbit",
    "setrange",
    "sinter",
    "sintercard",
    "sinterstore",
    "sort",
    "sort_ro",
    "sunion",
    "sunionstore",
    "unlink",
    "xinfo|consumers",
    "xinfo|groups",
    "xpending",
    "zdiff",
    "zdiffstore",
    "zinter",
    "zintercard",
    "zinterstore",
    "zunion",
    "zunionstore",
];

/// The read commands that return no key's value, and so do not keep a script from writing in eventual mode.
const VALUELESS_READS: [&str; 8] =
    ["dbsize", "expiretime", "keys", "pexpiretime", "pttl", "randomkey", "scan", "ttl"];

/// The write commands that eventual mode allows, and that return a value which they have not written.
const WRITES_THAT_READ: [&str; 2] = ["getex", "sort"];

/// The write commands that eventual mode allows on a key that `EXISTS` or `TYPE` has found.
const WRITES_TO_FOUND_KEYS: [&str; 9] =
    ["decr", "decrby", "expire", "expireat", "incr", "incrby", "pexpire", "pexpireat", "sadd"];

/// Executes the Redis commands that one run of a script calls.
pub(super) struct Host<'h, 'd> {
    cx: &'h mut Execution<'d>,
    invocation: &'h Invocation<'h>,
    budget: &'h Budget,
    /// Whether the script has called a write command.
    has_written: bool,
    /// In eventual mode, the name of the first command with which the script has read a key's value.
    first_read: Option<&'static str>,
    /// In eventual mode, the name of the first command that has found keys to exist.
    first_lookup: Option<&'static str>,
    /// The hashes of those keys.
    found_keys: BTreeSet<(Database, u128)>,
    /// The memory that the run's published messages take outside the interpreter.
    published_bytes: usize,
    /// The buffers for a command's arguments, which are reused: their bytes, and the range of each.
    argument_buffers: (Vec<u8>, Vec<Span>),
}

/// The generator behind `math.random`.
pub(super) struct Random(RefCell<StableRng>);

impl Default for Random {
    fn default() -> Self {
        Self(RefCell::new(StableRng::new(0)))
    }
}

impl Random {
    pub(super) fn seed(&self, seed: u64) {
        self.0.replace(StableRng::new(seed));
    }
}

/// Builds an error reply. `Answer::Misread` holds any error text.
fn error_reply(text: &str) -> Answer {
    Answer::Misread(text.as_bytes().to_vec())
}

impl<'h, 'd> Host<'h, 'd> {
    pub(super) fn new(
        cx: &'h mut Execution<'d>,
        invocation: &'h Invocation<'h>,
        budget: &'h Budget,
    ) -> Self {
        // As in Redis, a script gets RESP2 replies by default, and its commands never block.
        (cx.context.is_resp3, cx.context.may_block) = (false, false);
        Self {
            cx,
            invocation,
            budget,
            has_written: false,
            first_read: None,
            first_lookup: None,
            found_keys: BTreeSet::new(),
            published_bytes: 0,
            argument_buffers: (Vec::with_capacity(512), Vec::with_capacity(16)),
        }
    }

    /// Implements `redis.setresp`.
    pub(super) fn set_protocol(&mut self, version: Option<f64>) -> mlua::Result<()> {
        let version = version.filter(|version| [2.0, 3.0].contains(version));
        let version = version.ok_or_else(|| {
            Error::external(CodedError("ERR RESP version must be 2 or 3.".into()))
        })?;
        self.cx.context.is_resp3 = version == 3.0;
        Ok(())
    }

    /// Implements `redis.call` or, with `is_protected`, `redis.pcall`, which returns an error instead of raising it.
    pub(super) fn call(
        &mut self,
        lua: &Lua,
        values: &MultiValue,
        is_protected: bool,
    ) -> mlua::Result<Value> {
        let (mut source, mut spans) = std::mem::take(&mut self.argument_buffers);
        source.clear();
        spans.clear();
        let are_valid_arguments = values.iter().all(|value| {
            let start = source.len() as u32;
            let is_valid_argument = source.len() <= MEMORY_BYTES_MAX
                && convert::append_as_text(value, ARGUMENT_DIGITS, &mut source);
            spans.push(Span { start, end: source.len() as u32 });
            is_valid_argument
        });
        let answer = if source.len() > MEMORY_BYTES_MAX {
            return Err(self.budget.abort(Abort::Memory));
        } else if !are_valid_arguments {
            error_reply("ERR Lua redis lib command arguments must be strings or integers")
        } else if spans.is_empty() {
            error_reply("ERR Please specify at least one argument for this redis lib call")
        } else {
            self.execute(Arguments { source: &source, spans: &spans })?
        };
        let answer_bytes = answer.bytes();
        self.budget.charge_bytes(source.len() + answer_bytes)?;
        self.budget.charge_metered(|_| ARGUMENT_WORK * spans.len() as u64)?;
        self.argument_buffers = (source, spans);
        let answer = if let Answer::Refused(refused) = answer {
            error_reply(&refused.to_string())
        } else {
            answer
        };
        // Creating many Lua strings whose hashes collide takes quadratic time. Such a reply may become a *lazy* list
        // instead, which creates each string when the script reads it.
        if let Answer::Array(elements)
        | Answer::Set(elements)
        | Answer::Map(elements)
        | Answer::Pairs(elements) = &answer
            && !self.cx.context.is_resp3
            && let Some(list) = lazy::try_create(lua, self.budget, elements)?
        {
            return Ok(Value::Table(list));
        }
        self.budget.charge_reply(&answer)?;
        match answer {
            Answer::Misread(text) if !is_protected => Err(Error::external(CodedError(text))),
            answer => self.budget.build_values(
                lua,
                answer_bytes,
                convert::longest_string_len(&answer),
                || convert::to_lua(lua, &answer, self.cx.context.is_resp3),
            ),
        }
    }

    /// Executes one command. A command's own error is an answer; `Err` means that the script must be aborted.
    fn execute(&mut self, arguments: Arguments<'_>) -> mlua::Result<Answer> {
        self.budget.charge(COMMAND_WORK)?;
        let call = match Call::new(arguments) {
            Ok(call) => call,
            Err(Refusal::Arity(_)) => {
                return Ok(error_reply(
                    "ERR Wrong number of args calling Redis command from script",
                ));
            }
            Err(Refusal::NotYet(name)) => {
                return Ok(error_reply(&format!("ERR '{name}' is not supported by Quorumor")));
            }
            Err(_) => return Ok(error_reply("ERR Unknown Redis command called from script")),
        };
        let (command, cells_before) = (call.command, self.cx.cells_written());
        if let Some(refusal) = self.refusal_text(&call) {
            return Ok(error_reply(refusal));
        }
        // A `Step` is what a shard executes for a command. A command that is not about keys has none, and the filter
        // discards the `Step` of a command that Redis bans from scripts. Both kinds of command go to `execute_keyless`,
        // which executes a few and refuses the rest.
        let answer =
            match call.step(self.cx.now(), None).filter(|_| !command.flags.has(Flags::NOSCRIPT)) {
                Some(Ok(step)) => self.execute_on_keys(&call, &step)?,
                Some(Err(parse_error)) => Answer::Misread(parse_error.text(command.name)),
                None => self
                    .execute_keyless(&call)
                    .unwrap_or_else(|parse_error| Answer::Misread(parse_error.text(command.name))),
            };
        let cell_count = self.cx.cells_written() - cells_before;
        self.has_written |= command.flags.has(Flags::WRITE);
        // A stream read may find that its reply is too long (`TooMuch`) only after it has marked entries as delivered.
        // The script is then aborted, which undoes those writes.
        let has_partial_write = cell_count > 0 && answer == Answer::Refused(Refused::TooMuch);
        if has_partial_write
            || self.cx.exceeds_write_limit()
            || self.published_bytes > MEMORY_BYTES_MAX
        {
            return Err(self.budget.abort(Abort::Memory));
        }
        self.budget.charge(CELL_WORK * cell_count as u64)?;
        Ok(answer)
    }

    /// Returns the error text if this script may not make `call`.
    fn refusal_text(&self, call: &Call<'_, '_>) -> Option<&'static str> {
        let (flags, context) = (call.command.flags, self.cx.context);
        let has_key_outside_shard = |(first, last)| {
            call.keys().into_iter().flatten().any(|key| !(first..=last).contains(&slot_of(key)))
        };
        if flags.has(Flags::WRITE) && self.invocation.is_read_only {
            Some("ERR Write commands are not allowed from read-only scripts.")
        // As in Redis, a script that has begun to write may go on when the node is out of memory (`is_full`).
        } else if flags.has(Flags::DENYOOM)
            && context.is_full
            && !self.has_written
            && !self.invocation.allows_oom
        {
            Some("OOM command not allowed when used memory > 'maxmemory'.")
            // In a partitioned cluster, `context.slots` is the range of hash slots of this shard.
        } else if context.slots.is_some_and(has_key_outside_shard) {
            Some(
                "ERR Script attempted to access a non local key in a cluster node: give its keys one hash tag and pass one in KEYS",
            )
        } else {
            None
        }
    }

    /// Executes a command on keys. A command that may do much more work than its reply's size suggests is charged for
    /// that work first.
    fn execute_on_keys(&mut self, call: &Call<'_, '_>, step: &Step<'_>) -> mlua::Result<Answer> {
        if self.cx.mode() == Mode::Eventual {
            self.check_in_eventual_mode(call, step)?;
        }
        let (cx, name) = (&mut *self.cx, call.command.name);
        if step.spans_database() {
            if cx.context.slots.is_some() {
                return Ok(error_reply(
                    "ERR a script runs in one shard, so it cannot call commands on the whole database",
                ));
            } else if name != "dbsize" {
                self.budget.charge(KEY_WORK * cx.key_count_in_all_databases() as u64)?;
            }
        } else if LINEAR.binary_search(&name).is_ok() {
            self.charge_linear(call)?;
        }
        let cx = &mut *self.cx;
        // Each replica keeps its keys in its own order, but a script must get the same reply at all of them. So `KEYS`
        // is sorted, and `SCAN` returns all keys in one sorted page.
        Ok(match step {
            Step::Operation(Operation::Keys(Keys::All { pattern })) => {
                sorted_keys(cx, Some(pattern), None)
            }
            Step::Operation(Operation::Keys(Keys::Scan { pattern, kind, .. })) => {
                Answer::Array(vec![
                    Answer::bulk("0"),
                    sorted_keys(cx, pattern.as_deref(), kind.as_deref()),
                ])
            }
            step => step.perform(cx),
        })
    }

    /// Aborts the script if eventual mode refuses this command, by itself or as a write after a read. The command's
    /// flags decide, so a `DEL` of a missing key is a write too.
    fn check_in_eventual_mode(&mut self, call: &Call<'_, '_>, step: &Step<'_>) -> mlua::Result<()> {
        let (name, is_write) = (call.command.name, call.command.flags.has(Flags::WRITE));
        let quoted = |name: &str| format!("'{}'", name.to_ascii_uppercase().replace('|', " "));
        let decides_locally = self.cx.context.decides_locally;
        let database = self.cx.context.database;
        let keys = || call.keys().into_iter().flatten();
        let identify = |key: &[u8]| (database, XxHash3_128::oneshot(key));
        let adds_to_found_key = || {
            WRITES_TO_FOUND_KEYS.contains(&name)
                && keys().all(|key| self.found_keys.contains(&identify(key)))
        };
        let write_after_read = || {
            let read = self.first_read.or(self.first_lookup.filter(|_| !adds_to_found_key()));
            let read = read.filter(|_| is_write && !decides_locally)?;
            let command = format!("{} after {} in a script", quoted(name), quoted(read));
            Some(Why::Condition.refusal(&command))
        };
        let refusal = step
            .refusal_text(decides_locally, || format!("'{}' in a script", call.name_with_option()));
        if let Some(text) = refusal.or_else(write_after_read) {
            return Err(self.budget.refuse(text));
        }
        if matches!(name, "exists" | "type")
            && keys().all(|key| self.cx.read(key, |view| view.kind().is_some()))
        {
            self.first_lookup.get_or_insert(name);
            self.found_keys.extend(keys().map(identify));
            return Ok(());
        }
        let reads_value = if is_write {
            WRITES_THAT_READ.contains(&name)
        } else {
            !VALUELESS_READS.contains(&name)
        };
        self.first_read = self.first_read.or(reads_value.then_some(name));
        Ok(())
    }

    /// Charges the budget for a command whose work grows with the size of its keys.
    fn charge_linear(&mut self, call: &Call<'_, '_>) -> mlua::Result<()> {
        let (cx, name) = (&mut *self.cx, call.command.name);
        let size_in_work_units = |key: &[u8]| {
            cx.read(key, |view| match view.kind() {
                Some(Kind::Text) => view.text().map_or(0, |text| text.len() / BYTES_PER_UNIT),
                kind => kind.map_or(0, |kind| view.live_count(kind)),
            })
        };
        let sizes: Vec<_> = call.keys().into_iter().flatten().map(size_in_work_units).collect();
        let total_size = sizes.iter().sum::<usize>() as u64;
        self.budget.charge(total_size)?;
        if COMBINING_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            // `SINTER` copies the smallest set and `SDIFF` the first, and both look up its members in the other sets.
            // So they are charged for that set's size times the number of sets. The first key of a `STORE` form is the
            // destination, which is not read.
            let inputs = sizes.get(usize::from(name.ends_with("store"))..).unwrap_or_default();
            let copied_set_size = match name {
                _ if name.starts_with("sinter") => inputs.iter().min(),
                _ if name.starts_with("sdiff") => inputs.first(),
                _ => None,
            };
            let elements_read =
                copied_set_size.map_or(total_size, |size| (size * inputs.len()) as u64);
            self.budget.charge_metered(|_| COMBINED_ELEMENT_WORK * elements_read)?;
        }
        Ok(())
    }

    /// Executes the few commands without keys that scripts may call.
    fn execute_keyless(&mut self, call: &Call<'_, '_>) -> Result<Answer, CommandError> {
        let (arguments, now) = (call.arguments, self.cx.now());
        Ok(match (call.command.verb, call.command.name) {
            (Verb::Ping, _) if arguments.len() == 1 => Answer::Status("PONG".to_owned()),
            (Verb::Ping | Verb::Echo, _) => Answer::bulk(arguments.at(1)),
            (Verb::Time, _) => {
                let (seconds, microseconds) = (now.0 / 1_000, now.0 % 1_000 * 1_000);
                Answer::bulks([seconds, microseconds].map(|part| part.to_string()))
            }
            (Verb::Select, _) => {
                self.cx.context.database = database_at(&CommandRequest { arguments, now }, 1)?;
                Answer::Ok
            }
            (_, name @ ("publish" | "spublish")) => {
                let (channel, message) = (arguments.at(1).to_vec(), arguments.at(2).to_vec());
                if channel.len() + message.len() > MESSAGE_BYTES_MAX {
                    return Err(CommandError::Text(
                        "ERR too large: a published message is limited to 1 MB",
                    ));
                }
                self.published_bytes += MESSAGE_OVERHEAD_BYTES + channel.len() + message.len();
                self.cx.effects.published.push((
                    channel.into(),
                    message.into(),
                    name == "spublish",
                ));
                // Replicas know different subscribers, so a real count would not be deterministic.
                Answer::Integer(0)
            }
            _ => {
                return Err(CommandError::Text(
                    "ERR This Redis command is not allowed from script",
                ));
            }
        })
    }
}

/// Returns the sorted names of the keys that match `pattern` and the type name `kind`.
fn sorted_keys(cx: &Execution<'_>, pattern: Option<&[u8]>, kind: Option<&[u8]>) -> Answer {
    let mut keys = Vec::new();
    cx.each_key(|key, key_kind| {
        if pattern.is_none_or(|pattern| crate::protocol::model::glob::matches(pattern, key))
            && kind.is_none_or(|kind| kind.eq_ignore_ascii_case(key_kind.name().as_bytes()))
        {
            keys.push(key.to_vec());
        }
    });
    keys.sort_unstable();
    Answer::bulks(keys)
}

/// Builds the Lua table `redis`. Its `call`, `pcall` and `setresp` are placeholders, which `runtime` replaces for each
/// run.
pub(super) fn library(lua: &Lua, budget: &Rc<Budget>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let constants = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", 0x07_00_0f),
        ("call", 0),
        ("pcall", 0),
        ("setresp", 0),
    ];
    constants.into_iter().try_for_each(|(name, value)| redis.set(name, value))?;
    redis.set("REDIS_VERSION", "7.0.15")?;
    // Returns the function that builds `{field = text}`. As in Redis, an error loses a leading `-`, and gets the code
    // `ERR` if it is a single word.
    let table_builder = |field: &'static str| {
        move |lua: &Lua, text: Value| {
            let (field, text) = match text {
                Value::String(text) if field == "err" && !text.as_bytes().contains(&b' ') => (
                    field,
                    [b"ERR ", text.as_bytes().strip_prefix(b"-").unwrap_or(&text.as_bytes())]
                        .concat(),
                ),
                Value::String(text) if field == "err" => {
                    (field, text.as_bytes().strip_prefix(b"-").unwrap_or(&text.as_bytes()).to_vec())
                }
                Value::String(text) => (field, text.as_bytes().to_vec()),
                _ => ("err", b"ERR wrong number or type of arguments".to_vec()),
            };
            lua.create_table_from([(field, lua.create_string(text)?)])
        }
    };
    redis.set("error_reply", lua.create_function(table_builder("err"))?)?;
    redis.set("status_reply", lua.create_function(table_builder("ok"))?)?;
    let budget = Rc::clone(budget);
    let sha1hex = move |_: &Lua, text: StringArgument| {
        budget.charge(SHA1_WORK + text.as_bytes().len() as u64).map(|()| sha1_hex(&text.as_bytes()))
    };
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    // `redis.log` does nothing, because every voter would log the same line, and again at each replay.
    redis.set("log", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    redis.set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    let set_repl = |lua: &Lua, flags: f64| {
        if flags == REPL_ALL {
            Ok(())
        } else {
            Err(library_error(lua, "every write is replicated: only redis.REPL_ALL is supported"))
        }
    };
    redis.set("set_repl", lua.create_function(set_repl)?)?;
    Ok(redis)
}

/// Replaces `math.random` and `math.randomseed`, which use the C library's shared generator.
pub(super) fn register_random(lua: &Lua, random: &Rc<Random>) -> mlua::Result<()> {
    let (math, rng): (Table, _) = (lua.globals().get("math")?, Rc::clone(random));
    let draw = move |lua: &Lua, bounds: (Option<f64>, Option<f64>)| {
        // 53 random bits fill the mantissa of a number from 0 to just below 1.
        let fraction = rng.0.borrow_mut().below(1 << 53) as f64 / (1_u64 << 53) as f64;
        let (min, max) = match bounds {
            (None, _) => return Ok(fraction),
            (Some(max), None) => (1.0, max.trunc()),
            (Some(min), Some(max)) => (min.trunc(), max.trunc()),
        };
        if min <= max {
            Ok((fraction * (max - min + 1.0)).floor() + min)
        } else {
            let (_, second_argument) = bounds;
            let bad_position = 1 + u8::from(second_argument.is_some());
            Err(library_error(
                lua,
                format!("bad argument #{bad_position} to 'random' (interval is empty)"),
            ))
        }
    };
    math.set("random", lua.create_function(draw)?)?;
    let rng = Rc::clone(random);
    let seed = move |_: &Lua, seed: f64| {
        rng.seed((seed as i64).cast_unsigned());
        Ok(())
    };
    math.set("randomseed", lua.create_function(seed)?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn linear_commands_are_sorted() {
        assert!(super::LINEAR.is_sorted());
    }
}
