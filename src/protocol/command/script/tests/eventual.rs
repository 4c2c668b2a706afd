//! Tests of what eventual mode refuses in a script.

use super::*;

/// The ways to call a command, with `@` for its arguments. All but the first catch an ordinary error.
const CALLS: [&str; 5] = [
    "redis.call(@)",
    "redis.pcall(@)",
    "pcall(redis.call, @)",
    "xpcall(function() redis.call(@) end, function() redis.call('set', 'handled', 1) end)",
    "pcall(pcall, function() return redis.pcall(@) end)",
];

/// Returns a replica with the default `--conditional-writes`.
fn refusing(mode: Mode) -> Replica {
    Replica { decides_locally: false, ..Replica::new(mode) }
}

#[test]
fn a_write_after_a_read_is_refused() {
    let mut replica = refusing(Mode::Eventual);
    for (read, name) in [
        ("'get', 'k'", "GET"),
        ("'exists', 'k'", "EXISTS"),
        ("'type', 'k'", "TYPE"),
        ("'hget', 'k', 'f'", "HGET"),
        ("'zcard', 'k'", "ZCARD"),
        ("'xlen', 'k'", "XLEN"),
        ("'memory', 'usage', 'k'", "MEMORY USAGE"),
        ("'getex', 'k'", "GETEX"),
        ("'sort', 'k'", "SORT"),
    ] {
        // The last two change nothing.
        for write in ["'set', 'k', 1", "'incr', 'n'", "'del', 'none'", "'expire', 'none', 9"] {
            let script = format!("redis.call({read}) redis.call('ttl', 'k') redis.call({write})");
            replica.assert_fails(&script, &format!("after '{name}' in a script"));
        }
    }
    assert_eq!(replica.cells_written, 0);
}

/// The first script is that of django-redis' `incr`.
#[test]
fn a_script_may_add_to_a_key_that_it_has_found() {
    let mut replica = refusing(Mode::Eventual);
    replica.eval("redis.call('set', 'n', 1) redis.call('set', 'm', 1) redis.call('sadd', 's', 1)");
    for (script, result) in [
        ("if redis.call('exists', 'n') == 1 then return redis.call('incrby', 'n', 2) end", 3),
        (
            "redis.call('exists', 'm', 'n') redis.call('decr', 'm') return redis.call('decr', 'n')",
            2,
        ),
        (
            "redis.call('type', 's') redis.call('sadd', 's', 2) return redis.call('expire', 's', 9)",
            1,
        ),
    ] {
        assert_eq!(replica.eval(script), Answer::Integer(result), "{script}");
    }
    let cells_before = replica.cells_written;
    for script in [
        "redis.call('exists', 'n') redis.call('set', 'n', 5)",
        "redis.call('exists', 'n') redis.call('del', 'n')",
        "redis.call('exists', 'n') redis.call('incr', 'm')",
        "redis.call('exists', 'n') redis.call('select', 1) redis.call('incr', 'n')",
        "redis.call('exists', 'n', 'none') redis.call('incr', 'n')",
        "redis.call('exists', 'n') redis.call('type', 'none') redis.call('incr', 'n')",
        "redis.call('exists', 'n') redis.call('get', 'n') redis.call('incr', 'n')",
        // Redisson's lock, as it would be with a counter in place of its hash.
        "if redis.call('exists', 'l') == 0 then redis.call('incr', 'l') redis.call('pexpire', 'l', 9) end",
    ] {
        replica.assert_fails(script, "NEEDSSTRONG '");
    }
    assert_eq!(replica.cells_written, cells_before);
}

#[test]
fn no_script_can_catch_a_refusal_or_keep_its_writes() {
    for (before, command, decides_locally) in [
        ("redis.call('get', 'k')", "'set', 'k', 1", false),
        ("", "'set', 'k', 1, 'nx'", false),
        ("", "'xadd', 's', '*', 'f', 'v'", true),
        // This one exceeds the limits of a trial, and runs again in a fresh interpreter.
        ("for i = 1, 3e5 do end", "'lpop', 'k'", false),
    ] {
        let mut replica = Replica { decides_locally, ..Replica::new(Mode::Eventual) };
        for call in CALLS.map(|call| call.replace('@', command)) {
            let script = format!("redis.call('incr', 'n') {before} {call} return 1");
            replica.assert_fails(&script, "NEEDSSTRONG '");
            assert_eq!(replica.cells_written, 0, "{script}");
        }
        assert_eq!(replica.eval("return redis.call('incr', 'n')"), Answer::Integer(1));
    }
}

#[test]
fn a_script_may_write_without_having_read_a_value() {
    let mut replica = refusing(Mode::Eventual);
    for script in [
        "if redis.call('incr', 'n') == 1 then redis.call('expire', 'n', 9) end",
        "redis.call('incr', 'm') if redis.call('pttl', 'm') < 0 then redis.call('pexpire', 'm', 9) end",
        "redis.call('ttl', 'n') redis.call('expiretime', 'n') redis.call('time') redis.call('set', 'k', 1)",
        "redis.call('set', 'k', 2) redis.call('publish', 'c', redis.call('get', 'k'))",
        "redis.call('del', unpack(redis.call('scan', 0, 'match', 'k')[2]))",
        "redis.call('del', unpack(redis.call('keys', '*')))",
    ] {
        let cells_before = replica.cells_written;
        assert_eq!(replica.eval(script), Answer::Nil, "{script}");
        assert!(replica.cells_written > cells_before, "{script}");
    }
}

/// Stored logs must replay as they were first applied, at every wire level.
#[test]
fn strong_mode_and_local_decisions_write_after_a_read() {
    let at_level = |level| Replica { level, ..refusing(Mode::Strong) };
    let replicas = (LEVEL_FIRST..=LEVEL_MAX).map(at_level).chain([Replica::new(Mode::Eventual)]);
    for mut replica in replicas {
        let script = "redis.call('get', 'n') return redis.call('incr', 'n')";
        assert_eq!(replica.eval(script), Answer::Integer(1));
        // A script that raises the code itself loses its writes, and can catch it.
        let raise = "redis.call('incr', 'n') error({err = 'NEEDSSTRONG mine'})";
        replica.assert_fails(raise, "NEEDSSTRONG mine");
        assert_eq!(
            replica.eval(&format!("pcall(function() {raise} end) {script}")),
            Answer::Integer(3)
        );
    }
}
