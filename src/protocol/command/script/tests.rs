//! Tests of the Lua sandbox, its limits, and a script's view of its own writes.

mod eventual;
mod metered;
mod portable;

use proptest::prelude::*;

use super::*;
use crate::protocol::command::context::Context;
use crate::protocol::command::parse::{Call, OwnedArguments};
use crate::protocol::command::task::Task;
use crate::protocol::model::level::{LEVEL_FIRST, LEVEL_MAX};
use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};

/// A store that executes commands as a replica would apply them from the log.
struct Replica {
    store: Store,
    mode: Mode,
    cells_written: u64,
    /// The wire level at which tasks are encoded.
    level: u8,
    /// Whether eventual mode runs conditional writes too.
    decides_locally: bool,
}

impl Replica {
    fn new(mode: Mode) -> Self {
        Self {
            store: Store::new(1),
            mode,
            cells_written: 0,
            level: LEVEL_MAX,
            decides_locally: true,
        }
    }

    fn at_level(level: u8) -> Self {
        Self { level, ..Self::new(Mode::Strong) }
    }

    /// Parses, encodes, decodes and executes a command, and merges its cells.
    fn execute(&mut self, arguments: &[&str]) -> Answer {
        let owned: OwnedArguments = arguments.iter().map(|argument| argument.as_bytes()).collect();
        let script =
            (arguments[0] == "eval").then(|| Script::compile(arguments[1].as_bytes()).unwrap());
        let moment = Moment { wall: WallTime(1_000), seed: 7 };
        let step = Call::new(owned.arguments())
            .unwrap()
            .step(moment.wall, script.as_ref())
            .unwrap()
            .unwrap();
        let is_out_of_memory = false;
        let context = Context { decides_locally: self.decides_locally, ..Context::default() };
        let bytes = Task::new(context, step).encode_at(self.level, is_out_of_memory);
        let before = self.store.fingerprint();
        let performed = Task::decode(&bytes).unwrap().execute(
            &self.store,
            moment,
            self.mode,
            Origin(1),
            is_out_of_memory,
        );
        // A script changes large keys in place, and locks other readers out meanwhile. It must have undone both.
        // `undivided` returns `None` while a write of several cells is in progress.
        let is_readable = self.store.reader().undivided(|_| ()).is_some();
        assert!(is_readable && self.store.fingerprint() == before);
        let lamport = Lamport(self.cells_written + performed.cells.len() as u64);
        for mut cell in performed.cells {
            self.cells_written += 1;
            // Hints for keyspace events are never stored.
            cell.seen.take_event();
            self.store.merge(
                Stamp { epoch: Epoch(0), lamport, origin: Origin(1) },
                self.cells_written,
                cell,
            );
        }
        performed.answer
    }

    fn eval(&mut self, script: &str) -> Answer {
        self.execute(&["eval", script, "0"])
    }

    /// Asserts that a script fails with an error text that contains `expected`.
    #[track_caller]
    fn assert_fails(&mut self, script: &str, expected: &str) {
        let answer = self.eval(script);
        // `Misread` is the answer that carries an error text.
        let text = if let Answer::Misread(text) = &answer {
            String::from_utf8_lossy(text)
        } else {
            "".into()
        };
        assert!(
            text.contains(expected),
            "{script}: {text:?} {:?}",
            Some(&answer).filter(|_| text.is_empty())
        );
    }
}

/// Each script sets a key and then runs away. Its row names the limit that the error must mention, and the key must not
/// be written. Endless nesting and recursion must end with an error too.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_runaway_script_is_aborted_and_writes_nothing() {
    let mut replica = Replica::new(Mode::Strong);
    for (script, limit) in [
        ("while true do pcall(function() while true do end end) end", "steps"),
        ("xpcall(function() while true do end end, function() while true do end end)", "steps"),
        ("return (('a'):rep(300) .. 'b'):find(('.-'):rep(20) .. 'c')", "steps"),
        ("return (''):rep(1e9)", "steps"),
        ("table.insert({}, -1e9, 1)", "steps"),
        ("local s = ('a'):rep(1e5) while true do s:upper() end", "steps"),
        ("local s = (' '):rep(1e5) while true do tonumber(s) end", "steps"),
        ("local s = ('a'):rep(1e5) while true do s:sub(2) end", "steps"),
        ("local s = 'x' while true do pcall(function() s = s .. s end) end", "memory"),
        ("local t = {('x'):rep(1e6)} for i = 1, 12 do t = {t, t} end return t", "memory"),
        (
            "local t = {('x'):rep(1e6)} for i = 1, 12 do t = {t, t} end return cmsgpack.pack(t)",
            "memory",
        ),
    ] {
        replica.assert_fails(&format!("redis.call('set', 'k', 1) {script}"), limit);
        assert_eq!(replica.cells_written, 0, "{script}");
    }
    replica.assert_fails("local t = {} t[1] = t return t", "nested");
    replica.assert_fails("local function f() return 1 + f() end return f()", "stack overflow");
    replica.assert_fails(
        "local function f() return (('x'):gsub('.', f)) end return f()",
        "stack overflow",
    );
}

/// A script cannot reach the system, change what later scripts see, or use an object's address as a table key.
#[test]
fn sandbox_blocks_system_access_and_global_state() {
    let mut replica = Replica::new(Mode::Strong);
    for name in [
        "os",
        "io",
        "require",
        "loadstring",
        "load",
        "dofile",
        "debug",
        "coroutine",
        "setfenv",
        "newproxy",
        "print",
    ] {
        replica.assert_fails(&format!("return {name}"), "nonexistent global");
    }
    for script in [
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "redis.call = 1",
        "rawset(math, 'pi', 3)",
        "cjson.null = 1",
    ] {
        replica.assert_fails(script, "readonly");
    }
    replica.assert_fails("table.insert(string, 1)", "table expected");
    replica.assert_fails("getmetatable('').__index.len = 1", "attempt to index");
    replica.assert_fails("setmetatable(_G, nil)", "protected");
    for script in [
        "local t = {} t[t] = 1",
        "return {[type] = 1}",
        "local t = {} t[ t ] --[[]] , t.x = 1, 2",
        "rawset({}, {}, 1)",
    ] {
        replica.assert_fails(script, "cannot be a table key");
    }
    // This is MessagePack for a map whose key is an empty array.
    replica.assert_fails("return cmsgpack.unpack('\\129\\144\\1')", "key must be");
}

#[test]
fn a_run_that_outgrows_the_reused_interpreter_takes_effect_once() {
    let (mut small, mut large) = (Replica::new(Mode::Strong), Replica::new(Mode::Strong));
    // With a large `size`, the script exceeds the reused interpreter's memory, and runs again in a fresh one. The
    // repetition must get the same random numbers, and must not increment twice.
    let script = |size: u32| {
        format!(
            "redis.call('incr', 'n') local first = math.random(1e9) local t = {{}} for i = 1, {size} do t[i] = 'x' .. i end \
             return {{first, math.random(1e9), redis.call('incr', 'n'), tostring(t)}}"
        )
    };
    assert_eq!(small.eval(&script(1)), large.eval(&script(50_000)));
    assert_eq!(large.execute(&["get", "n"]), Answer::bulk("2"));
}

/// Each `cmsgpack.unpack` has an input small enough that `build_within_limit` lifts the memory limit while it runs. The
/// script keeps all results, and must still be stopped at the limit.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn many_small_replies_reach_the_memory_limit() {
    let mut replica = Replica::new(Mode::Strong);
    let script = "local tables = cmsgpack.pack(cjson.decode('[' .. string.rep('[],', 2000) .. '[]]')) \
                  local kept = {} for i = 1, 1e6 do kept[i] = select(2, pcall(cmsgpack.unpack, tables)) end";
    replica.assert_fails(script, "64 MiB of memory");
}

/// Each argument of `redis.call` holds one of mlua's few thousand references. Cached scripts must not use up these
/// references, or a replica's cache would decide whether a call with many arguments succeeds.
#[test]
fn cached_scripts_do_not_change_how_many_arguments_a_call_takes() {
    let mut replica = Replica::new(Mode::Strong);
    let script =
        "local t = {} for i = 1, 7500 do t[i] = 'x' end return redis.call('exists', unpack(t))";
    let cold = replica.eval(script);
    (0..1_000).for_each(|number| drop(replica.eval(&format!("return {number}"))));
    assert_eq!([cold, replica.eval(script)], [Answer::count(0), Answer::count(0)]);
}

/// Generates commands on a few keys of several types. `N` stands for a random digit.
fn random_command() -> impl Strategy<Value = String> {
    let templates = [
        "rpush l N",
        "lpush l N",
        "lpop l",
        "rpoplpush l l",
        "lrem l 0 N",
        "lrange l 0 -1",
        "zadd z N N",
        "zpopmin z",
        "zrem z N",
        "zrange z 0 -1",
        "sadd s N",
        "srem s N",
        "scard s",
        "smembers s",
        "hset h N N",
        "hdel h N",
        "hgetall h",
        "del l",
        "expire z 100",
        "dbsize",
        "rename h g",
        "hlen g",
    ];
    (prop::sample::select(templates.to_vec()), 0..9u8)
        .prop_map(|(template, number)| template.replace('N', &number.to_string()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// In test builds a key with three cells counts as large, so these scripts exercise in-place changes of keys.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn script_matches_running_its_commands_separately(
        before in prop::collection::vec(random_command(), 0..40),
        inside in prop::collection::vec(random_command(), 1..30),
        is_strong: bool,
        is_aborted: bool,
    ) {
        let mode = if is_strong { Mode::Strong } else { Mode::Eventual };
        let (mut scripted, mut plain) = (Replica::new(mode), Replica::new(mode));
        let call = |line: &String| format!("redis.pcall('{}')", line.replace(' ', "', '"));
        for line in &before {
            let arguments: Vec<_> = line.split(' ').collect();
            prop_assert_eq!(scripted.execute(&arguments), plain.execute(&arguments));
        }
        let calls = inside.iter().map(call).collect::<Vec<_>>().join(", ");
        if is_aborted {
            // The script exceeds its step limit after the calls, so it must leave no trace.
            scripted.assert_fails(&format!("local _ = {{{calls}}} return (''):rep(1e9)"), "steps");
        } else {
            let one_by_one = inside.iter().map(|line| plain.eval(&format!("return {}", call(line))));
            prop_assert_eq!(scripted.eval(&format!("return {{{calls}}}")), Answer::Array(one_by_one.collect()));
        }
        for line in ["lrange l 0 -1", "zrange z 0 -1", "ttl z", "smembers s", "scard s", "hgetall h", "hgetall g", "dbsize"] {
            let arguments: Vec<_> = line.split(' ').collect();
            prop_assert_eq!(scripted.execute(&arguments), plain.execute(&arguments), "{}", line);
        }
    }
}
