//! Tests of script metering, which applies from wire level 22: work inside single Lua instructions is charged, metering
//! changes no result, and error texts are stable.
//!
//! A script first runs in an *estimated pass*, in which the meter only keeps an upper bound of that work. If the bound
//! grows too large, the script restarts in an *exact pass*, which measures the work. For both passes, calls to the
//! meter (*guards*) are inserted into the source. `LEVEL_FIRST` (21) has no meter, so it serves as the reference. An
//! error that contains "steps" means that the script exceeded its work limit.

use super::*;
use crate::protocol::model::level::LEVEL_METERED_SCRIPTS;

/// A script prefix that forces an exact pass. It creates a long string of zero bytes, which is so slow to compare that
/// the estimate becomes too high.
const FORCE_EXACT: &str = "local _ = ('\\0'):rep(2e5) ";

/// Returns JSON jobs of 512 bytes that collide, because they differ only in bytes that Lua does not hash.
fn jobs(count: usize) -> Vec<String> {
    (0..count).map(|id| format!(r#"{{"id":"{id:05}","data":"{}"}}"#, "x".repeat(488))).collect()
}

/// Returns `replica` with `jobs` in its list `jobs`.
fn with_jobs(mut replica: Replica, jobs: &[String]) -> Replica {
    for chunk in jobs.chunks(5_000) {
        let push = ["rpush", "jobs"].into_iter().chain(chunk.iter().map(String::as_str));
        replica.execute(&push.collect::<Vec<_>>());
    }
    replica
}

/// A script reads a list of 30,000 colliding strings. Iterating needs only one of them in Lua at a time, and stays
/// within the work limit. Sorting needs all at once, and exceeds it. The expected sum is that of the ids 0 to 29,999.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn colliding_jobs_can_be_read_one_by_one_but_not_kept() {
    let mut replica = with_jobs(Replica::new(Mode::Strong), &jobs(30_000));
    let read = "local sum, jobs = 0, redis.call('lrange', 'jobs', 0, -1) ";
    let sum = "for _, job in ipairs(jobs) do sum = sum + cjson.decode(job).id end return sum";
    assert_eq!(replica.eval(&format!("{read} {sum}")), Answer::Integer(449_985_000));
    replica.assert_fails(&format!("{read} table.sort(jobs)"), "steps");
}

/// Each script executes few instructions, but hides much work in them: hash collisions, comparing, converting or
/// copying long strings, passing many values, or skipping a table's empty slots. Each must exceed the work limit.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn work_inside_one_instruction_is_charged() {
    let mut replica = Replica::new(Mode::Strong);
    // Keeps 12,001 strings with colliding hashes, each built by the expression `value`.
    let keep = |value: &str| {
        format!(
            "local t, pad = {{}}, ('x'):rep(500) for i = 10000, 22000 do t[#t + 1] = {value} end"
        )
    };
    let repeat = |setup: &str, body: &str| format!("{setup} for _ = 1, 20000 do {body} end");
    for script in [
        keep("i .. pad"),
        keep("string.format('%d%s', i, pad)"),
        keep("table.concat({i, pad})"),
        keep("cjson.encode({i, pad})"),
        keep("cmsgpack.pack(tostring(i), pad)"),
        keep("(pad:gsub('^', i))"),
        // These numbers all have the same hash.
        "local t = {} for i = 1, 30000 do t[2 ^ 52 + i * (2 ^ 32 - 1)] = i end".to_owned(),
        repeat("local a, b = ('\\0'):rep(1e4), ('\\0'):rep(1e4 + 1)", "local _ = a < b"),
        repeat("local s = (' '):rep(3e4) .. 1", "local _ = s + 1"),
        repeat("local s = ('a'):rep(3e5)", "local _ = s .. 'b'"),
        repeat("local s = ('a'):rep(3e4)", "redis.status_reply(s)"),
        repeat("local t = {('a'):rep(7000):byte(1, -1)}", "unpack(t)"),
        "local t = {} for i = 1, 1e5 do t[-i] = i end while next(t) do t[next(t)] = nil end"
            .to_owned(),
    ] {
        replica.assert_fails(&script, "steps");
    }
}

/// Long constants collide in the compiler's hash table, and a chain of conditions takes quadratic time.
#[test]
fn a_source_that_compiles_slowly_is_refused() {
    let constants: String =
        (10_000..19_000).map(|id| format!("'{id}{}',", "x".repeat(102))).collect();
    let short_constants: String =
        (10_000..19_000).map(|id| format!("'{id}{}',", "x".repeat(6))).collect();
    let is_refused = |source: String| Script::compile(source.as_bytes()).is_err();
    assert!(!is_refused(format!("return {{{short_constants}}}")));
    assert!(is_refused(format!("return {{{constants}}}")));
    assert!(is_refused(format!("local a return a{}", " and a".repeat(10_000))));
    assert!(is_refused(format!("local a if a then {} end", "elseif a then ".repeat(10_000))));
}

/// Scripts with syntax that is tricky to rewrite return the same without guards, in the estimated pass and in the exact
/// pass.
#[test]
fn guards_change_no_result() {
    let (mut plain, mut metered) = (Replica::at_level(LEVEL_FIRST), Replica::new(Mode::Strong));
    for script in [
        "local a, b = '1', 2 return {a .. b + 1 .. -a, not a == b, #a .. #{1, 2} * 2 ^ b, 1 ..a, 1e+1 .. .5, 0x1e+1}",
        "local a = 'x' local b = a .. 'y' (function() a = 'z' end)() return{a..b,a<b and'l'or'g',(a..b):upper()}",
        "local function f(x, ...) local y = ... (type)(x) return select('#', ...), y, ... end return {f(1, 2, 3)}",
        "local t, k = {['a' .. 1] = 1, [ [[b]] ] = 2}, 'b' t[k .. k], t.c = t[k] * 2, -t.a1 return {t.bb, t.c, t[k]}",
        "local s = '' for i = 1, 3 do if i < 2 then s = s .. i elseif s >= '1' then s = i .. s break end end return s",
        "local o = setmetatable({}, {__concat = function() return {7} end, __add = function() return 8 end}) return {o .. 'x', o + 1}",
        "local t = {n = 0} function t:add(n) self.n = self.n + n return self end repeat t:add'2':add(1) until t.n > 5 return t.n",
        "local t = {3, 1, 2} table.sort(t) return {select('#', next({})), next(t, 1), table.maxn(t), table.concat(t, '', 2), unpack(t)}",
        "return {('ab'):gsub('.', {a = 1}), ('ab'):gsub('.', string.upper), string.char(65), redis.status_reply('a')}",
        "local x return select(2, pcall(function() return 'a' .. x end))",
    ] {
        let expected = plain.eval(script);
        assert!(!matches!(expected, Answer::Misread(_)), "{script}: {expected:?}");
        assert_eq!(metered.eval(script), expected, "{script}");
        assert_eq!(metered.eval(&format!("{FORCE_EXACT} {script}")), expected, "{script}");
    }
}

/// In an exact pass, a long list of colliding strings is *lazy*: an empty table whose elements are created on access.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_lazy_list_behaves_like_a_table() {
    let jobs = jobs(400);
    let mut plain = with_jobs(Replica::at_level(LEVEL_FIRST), &jobs);
    let mut metered = with_jobs(Replica::new(Mode::Strong), &jobs);
    for source in ["redis.call('lrange', 'jobs', 0, -1)", "ARGV"] {
        for script in [
            "return {t, type(t), #t, table.getn(t), t[400], t[0] == nil, t[401] == nil, t[1.5] == nil, t.x == nil}",
            "local n = 0 for i, job in ipairs(t) do n = n + i * #job t[9] = nil end return n",
            "local n = 0 for i, job in pairs(t) do n = n + i * #job t[9] = nil end return n",
            "t[#t + 1] = 'x' return {#t, t[1], t[401]}",
            "return {unpack(t, 398, 402)}",
            "return {unpack(t)}",
            "return {next(t)}",
            "return rawget(t, 2)",
            "return getmetatable(t) == nil",
            "return setmetatable(t, {})[3]",
            "return table.concat(t, ',')",
            "table.insert(t, 1, 'x') return {table.remove(t), #t}",
            "return cjson.encode({t})",
            "return cmsgpack.pack(t)",
            "return {map = t}",
        ] {
            let script = format!("{FORCE_EXACT} local t = {source} {script}");
            let arguments =
                ["eval", &script, "0"].into_iter().chain(jobs.iter().map(String::as_str));
            let arguments: Vec<_> = arguments.collect();
            assert!(metered.execute(&arguments) == plain.execute(&arguments), "{script}");
        }
    }
}

/// A script can store an error's text, so if this test fails, voters of two builds could write different data. Keep the
/// old text.
#[test]
fn the_error_texts_that_scripts_see_are_fixed() {
    // Each case has three lines: the call, its error at level 21 (as in release 0.2.0), and its error from level 22.
    let cases = include_str!("errors.txt")
        .trim()
        .split("\n\n")
        .map(|case| case.lines().collect::<Vec<_>>());
    for case in cases {
        let (call, released_text, stable_text) = (case[0], case[1], case[2]);
        // Level 21 prints tracebacks and addresses, on Windows as 16 digits, so the script removes those.
        let script = format!(
            "return (select(2, pcall(function() local _ = {call} end)):gsub('\\n.*', '...'):gsub('0x%x+', '0x')\
             :gsub(('%x'):rep(16), '0x'))"
        );
        for (level, text) in [(LEVEL_FIRST, released_text), (LEVEL_MAX, stable_text)] {
            assert_eq!(
                Replica::at_level(level).eval(&script),
                Answer::bulk(text),
                "{call} {level}"
            );
        }
    }
}

proptest! {
    #[test]
    fn instrumenting_never_panics_and_keeps_valid_source_valid(source in r#"([a1 .#<+,\[\](){}'"-]|function|end|if|and){0,40}"#) {
        let (is_exact, samples_tables) = (true, false);
        let rewritten = instrument::instrument(source.as_bytes(), is_exact, samples_tables).source;
        if runtime::check_syntax(format!("return {source}").as_bytes()).is_ok() {
            prop_assert!(runtime::check_syntax(&[b"return ", &rewritten[..]].concat()).is_ok());
        }
    }
}

/// `SINTER` is charged mainly by its smallest set, and `SDIFF` by its first. If both were charged in full for the set
/// of 20,000 members, 500 calls would exceed the work limit.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_intersection_is_charged_by_its_smallest_set() {
    let mut replica = Replica::new(Mode::Strong);
    replica.eval(
        "for i = 1, 20000 do redis.call('sadd', 'big', i) end redis.call('sadd', 'small', 1, 'x')",
    );
    for command in ["'sinter', 'big', 'small'", "'sdiff', 'small', 'big'"] {
        let script =
            format!("local n = 0 for i = 1, 500 do n = n + #redis.call({command}) end return n");
        assert_eq!(replica.eval(&script), Answer::Integer(500), "{command}");
    }
}

/// Lua rebuilds a table when it has no unused slot, even if removals keep its size the same. At exactly 4,096 keys that
/// happens on every store, and at 3,000 only rarely.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn rebuilding_a_table_is_charged() {
    let churn = |size: usize, body: &str| {
        format!(
            "local t, none = {{}} local o = {{t, inner = {{items = t}}}} for i = 1, {size} do t[-i] = i end \
             for i = 1, 40000 do local old, new = -i, -i - {size} {body} end return 1"
        )
    };
    for (body, mode) in [
        ("t[old] = nil t[new] = i", Mode::Eventual),
        ("t[new], t[old] = i, none", Mode::Strong),
        ("o.inner.items[old] = nil o[1][new] = i o[i - i] = i", Mode::Strong),
        ("rawset(t, old, nil) rawset(t, new, i)", Mode::Strong),
    ] {
        Replica::new(mode).assert_fails(&churn(4_096, body), "steps");
        assert_eq!(Replica::new(mode).eval(&churn(3_000, body)), Answer::Integer(1), "{body}");
    }
}

/// A lookup follows a whole chain of `__index` tables inside one instruction. Level 22 does not charge for that.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_chain_of_metatables_is_charged() {
    let lookups = |depth: usize, link: &str| {
        format!(
            "local all = {{}} for i = 0, {depth} do all[i] = {{}} end for i = 1, {depth} do {link} end \
             local first, last = all[0], all[{depth}] for _ = 1, 7e5 do local _ = first.x, last.x end return 1"
        )
    };
    for link in [
        "setmetatable(all[i], {__index = all[i - 1]})",
        "local meta = {} setmetatable(all[i - 1], meta) meta.__index = all[i]",
    ] {
        Replica::new(Mode::Strong).assert_fails(&lookups(90, link), "steps");
        assert_eq!(Replica::new(Mode::Strong).eval(&lookups(5, link)), Answer::Integer(1));
        assert_eq!(
            Replica::at_level(LEVEL_METERED_SCRIPTS).eval(&lookups(90, link)),
            Answer::Integer(1)
        );
    }
    let objects = "local base = {x = 1} for _ = 1, 5e4 do local _ = setmetatable({}, {__index = base}).x end return 1";
    assert_eq!(Replica::new(Mode::Strong).eval(objects), Answer::Integer(1));
}

/// From level 23 the sandbox samples tables to detect rebuilds and long chains of metatables.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn sampling_tables_changes_no_result() {
    for script in [
        "redis.call('setrange', 'big', 7e5, 'x') for i = 1, 100 do setmetatable({redis.call('get', 'big') .. i}, {}) end",
        "local q = {} for i = 1, 1e4 do q[i] = i end for i = 1, 1e4 do local k = 'k' .. i q[k] = 1 q[k] = nil end",
        "local q = {} for i = 1, 1e5 do q['k' .. i] = 1 q['k' .. (i - 1000)] = nil end",
        "local t, s = {}, 0 for i = 1, 50 do t = setmetatable({}, {__index = t}) end for i = 1, 1e6 do s = s + i end",
        "setmetatable({}, 1)",
        "setmetatable()",
        "setmetatable(setmetatable({}, {__metatable = 1}), {})",
        "local t = {} t.a[t] = 1",
        "local t, k = {}, 1 t.a[k] = 1",
    ] {
        assert_eq!(
            Replica::new(Mode::Strong).eval(script),
            Replica::at_level(LEVEL_METERED_SCRIPTS).eval(script),
            "{script}"
        );
    }
}
