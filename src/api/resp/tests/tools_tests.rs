//! Tests that administrative commands and invalid numbers get the same replies as in Redis.

use super::*;

/// `CONFIG SET` applies all of its changes or none, and they take effect immediately.
#[test]
fn config_set_is_atomic_and_immediate() {
    let listener = start_listener(Settings::default());
    let config_set_error = |setting: &str, reason: &str| {
        format!("-ERR CONFIG SET failed (possibly related to argument '{setting}') - {reason}\r\n")
    };
    let immutable = "can't set immutable config; settings are given when the node starts";
    let oom = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    // Commands that need no additional memory still work at the limit.
    let replies_at_limit = format!(":1\r\n:1\r\n$2000\r\n{}\r\n:100\r\n", "v".repeat(2_000));
    let mut client = Client::connect(&listener);
    client
        .check("CONFIG GET maxmemory", "*2\r\n$9\r\nmaxmemory\r\n$1\r\n0\r\n")
        .check("CONFIG SET maxmemory 1mb maxclients 1", "+OK\r\n")
        .check(
            "CONFIG GET maxmemory maxclients",
            "*4\r\n$10\r\nmaxclients\r\n$1\r\n1\r\n$9\r\nmaxmemory\r\n$7\r\n1048576\r\n",
        )
        .check(&format!("SET k {}", "v".repeat(2_000)), "+OK\r\n")
        // This write is accepted because the node is still below the limit. It takes the node over the limit.
        .check(&large_set(), "+OK\r\n")
        .check("SET k v", oom)
        .check("EXPIRE k 100\r\nPERSIST k\r\nGETEX k EX 100\r\nTTL k", &replies_at_limit);
    assert!(client.query("INFO memory").contains("maxmemory:1048576\r\n"));
    assert!(client.query("INFO clients").contains("maxclients:1\r\n"));
    Client::connect(&listener)
        .expect_reply("-ERR max number of clients reached\r\n", "a second")
        .assert_closed();
    client
        .check("CONFIG SET MaxMemory 0 databases 2", &config_set_error("databases", immutable))
        .check("SET k v", oom)
        .check("CONFIG SET MaxMemory 0", "+OK\r\n")
        .check("SET k v", "+OK\r\n")
        .check(
            "CONFIG SET maxmemory x",
            &config_set_error("maxmemory", "argument must be a memory value"),
        )
        .check(
            "CONFIG SET maxclients x",
            &config_set_error("maxclients", "argument couldn't be parsed into an integer"),
        )
        .check(
            "CONFIG SET maxclients 0",
            &config_set_error("maxclients", "argument must be between 1 and 4294967295 inclusive"),
        )
        .check("CONFIG SET save \"\" save \"\"", &config_set_error("save", "duplicate parameter"))
        .check("CONFIG SET requirepass x", &config_set_error("requirepass", immutable))
        .check("CONFIG SET timeout 100", &config_set_error("timeout", immutable))
        .check("CONFIG SET timeout 0", "+OK\r\n")
        .check("CONFIG SET a", "-ERR wrong number of arguments for 'config|set' command\r\n")
        .check("CONFIG REWRITE", "-ERR The server is running without a config file\r\n");
    assert_eq!(client.query("INFO nosuch"), "");
}

/// Features that Quorumor lacks are reported as empty or off, in Redis' reply shapes.
#[test]
fn missing_features_are_reported_as_empty() {
    let listener = start_listener(Settings::default());
    let unsupported_error = |command: &str| {
        format!(
            "-ERR '{command}' is not supported yet by Quorumor; COMMAND LIST lists the supported commands\r\n"
        )
    };
    let count_error = "-ERR count should be greater than or equal to -1\r\n";
    let mut client = Client::connect(&listener);
    client
        .check("CONFIG SET slowlog-log-slower-than -1", "+OK\r\n")
        .check("SLOWLOG GET\r\nSLOWLOG GET -1\r\nSLOWLOG LEN\r\nSLOWLOG RESET", "*0\r\n*0\r\n:0\r\n+OK\r\n")
        .check("SLOWLOG GET -2\r\nSLOWLOG GET x", &count_error.repeat(2))
        .check("LATENCY LATEST\r\nLATENCY HISTORY x\r\nLATENCY RESET", "*0\r\n*0\r\n:0\r\n")
        .check("LATENCY HISTOGRAM\r\nMODULE LIST", "*0\r\n*0\r\n")
        .check("LATENCY GRAPH x", "-ERR No samples available for event 'x'\r\n")
        .check("ACL WHOAMI\r\nACL USERS", "$7\r\ndefault\r\n*1\r\n$7\r\ndefault\r\n")
        .check("ACL LIST", "*1\r\n$34\r\nuser default on nopass ~* &* +@all\r\n")
        .check("ACL CAT nosuch", "-ERR Unknown category 'nosuch'\r\n")
        .check("ACL CAT transaction", "*5\r\n$5\r\nmulti\r\n$4\r\nexec\r\n$7\r\ndiscard\r\n$5\r\nwatch\r\n$7\r\nunwatch\r\n")
        .check("ACL SETUSER x", &unsupported_error("ACL SETUSER"))
        .check("CLIENT TRACKING off", "+OK\r\n")
        .check("CLIENT TRACKING x", "-ERR syntax error\r\n")
        .check("CLIENT TRACKING on BCAST", "-ERR 'CLIENT TRACKING' is not supported yet by Quorumor: it sends no invalidation messages, so turn off client-side caching\r\n")
        .check("CLIENT TRACKINGINFO", "*6\r\n$5\r\nflags\r\n*1\r\n$3\r\noff\r\n$8\r\nredirect\r\n:-1\r\n$8\r\nprefixes\r\n*0\r\n")
        .check("CLIENT GETREDIR\r\nCLIENT UNBLOCK 1", ":-1\r\n:0\r\n")
        .check("CLIENT CACHING YES", &unsupported_error("CLIENT CACHING"))
        .check("CLIENT KILL USER nobody", "-ERR No such user 'nobody'\r\n")
        .check("CLUSTER NODES", "-ERR This instance has cluster support disabled\r\n")
        .check("COMMAND INFO nosuch", "*1\r\n$-1\r\n")
        .check("COMMAND GETKEYS LMPOP 2 a b LEFT", "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    assert!(client.query("LATENCY DOCTOR").contains("not recorded"));
    // No reply reveals the password.
    let listener = start_listener_with_password();
    let mut authenticated = Client::connect(&listener);
    authenticated
        .check("AUTH secret", "+OK\r\n")
        .check("ACL LIST", "*1\r\n$27\r\nuser default on ~* &* +@all\r\n");
}

/// `CLIENT UNBLOCK` ends a wait as a timeout or with an error. The client then continues, and its later waits are
/// unaffected.
#[test]
fn client_unblock_ends_a_wait() {
    let listener = start_listener(Settings::default());
    let (mut waiting, mut other) = (Client::connect(&listener), Client::connect(&listener));
    let id = waiting.query("CLIENT INFO").split_once(' ').unwrap().0["id=".len()..].to_owned();
    waiting.check("SET k v", "+OK\r\n");
    other.check(&format!("CLIENT UNBLOCK {id}"), ":0\r\n");
    let stamp = waiting.query("QUORUMOR.STAMP");
    // The same origin with a sequence number that it has not reached, so waiting for it never ends.
    let unwritten_id = format!("{}#999", stamp.split_once('#').unwrap().0);
    let unblocked = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    for (command, option, answer) in [
        ("WAIT 1 0", "", ":0\r\n"),
        ("WAIT 1 0", " TIMEOUT", ":0\r\n"),
        ("WAIT 1 60000", " ERROR", unblocked),
        ("WAIT 1 0", " timeout", ":0\r\n"),
        (&format!("QUORUMOR.WAITFOR {unwritten_id} 0"), " error", unblocked),
    ] {
        waiting.send(format!("{command}\r\nPING\r\n"));
        wait_until("the client is blocked", || {
            other.query("INFO clients").contains("blocked_clients:1")
        });
        other.check(&format!("CLIENT UNBLOCK {id}{option}"), ":1\r\n");
        waiting.expect_reply(&format!("{answer}+PONG\r\n"), command);
        wait_until("no client is blocked", || {
            other.query("INFO clients").contains("blocked_clients:0")
        });
    }
    waiting.check("WAIT 1 1", ":0\r\n");
}

/// `MEMORY STATS` agrees with `INFO`, and `MEMORY DOCTOR` warns near the limit.
#[test]
fn memory_commands_report_usage() {
    let listener = start_listener(Settings::default());
    let mut client = Client::connect(&listener);
    client.check("SET k v\r\nSET other v", "+OK\r\n+OK\r\n");
    let info = client.query("INFO memory");
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).unwrap();
    let bytes_per_key = used.parse::<usize>().unwrap() / 2;
    client.check(
        "MEMORY STATS",
        &format!(
            "*8\r\n$15\r\ntotal.allocated\r\n:{used}\r\n$10\r\nkeys.count\r\n:2\r\n\
         $18\r\nkeys.bytes-per-key\r\n:{bytes_per_key}\r\n$13\r\ndataset.bytes\r\n:{used}\r\n"
        ),
    );
    assert!(client.query("MEMORY DOCTOR").contains("without a limit"));
    client.check("CONFIG SET maxmemory 1gb", "+OK\r\n");
    let report = client.query("MEMORY DOCTOR");
    assert!(report.contains("of 1073741824") && !report.contains("OOM"), "{report}");
    client.check(&large_set(), "+OK\r\n").check("CONFIG SET maxmemory 1mb", "+OK\r\n");
    assert!(client.query("MEMORY DOCTOR").contains("OOM"));
}

/// Numbers that are malformed, too large or wrongly negative are rejected and change nothing.
#[test]
fn numbers_are_validated_as_in_redis() {
    let listener = start_listener(Settings::default());
    let not_integer = "-ERR value is not an integer or out of range\r\n";
    let not_float = "-ERR value is not a valid float\r\n";
    let expire_time_error =
        |command: &str| format!("-ERR invalid expire time in '{command}' command\r\n");
    let range_error = "-ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807\r\n";
    let mut client = Client::connect(&listener);
    client.check("MSET big 9223372036854775807 small -9223372036854775808 word abc", "+OK\r\n");
    for number in ["x", "1.0", "\"\"", "+1", "01", "-0", "\" 1\"", "9223372036854775808"] {
        client.check(&format!("INCRBY big {number}"), not_integer);
        client.check(&format!("EXPIRE big {number}"), not_integer);
        client.check(&format!("SETEX big {number} v"), not_integer);
        client.check(&format!("SET big v PX {number}"), not_integer);
    }
    for command in ["INCR big", "INCRBY big 1", "DECR small", "INCRBY small -1"] {
        client.check(command, "-ERR increment or decrement would overflow\r\n");
    }
    client.check("DECRBY small -9223372036854775808", "-ERR decrement would overflow\r\n");
    client.check("INCR word", not_integer);
    for score in ["x", "nan", "1e400", "-1e400", "1e-400", "\"\"", "\" 1\"", "1e"] {
        client.check(&format!("ZADD z {score} m"), not_float);
    }
    client
        .check("ZADD z inf m -Inf n\r\nZRANGE z 0 -1", ":2\r\n*2\r\n$1\r\nn\r\n$1\r\nm\r\n")
        .check(
            "ZCOUNT z -1e400 1e400\r\nZCOUNT z 0 nan",
            ":2\r\n-ERR min or max is not a float\r\n",
        )
        .check("ZRANGE z 0 1 BYSCORE BYLEX", "-ERR syntax error\r\n")
        .check("SETEX k 0 v", &expire_time_error("setex"))
        .check("SETEX k -1 v", &expire_time_error("setex"))
        .check("PSETEX k 9223372036854775807 v", &expire_time_error("psetex"))
        .check("SET k v EX 9223372036854775807", &expire_time_error("set"))
        .check("GETEX word EX 0", &expire_time_error("getex"))
        .check("EXPIRE word 9223372036854775807", &expire_time_error("expire"))
        .check("EXPIRE word -9223372036854775808", &expire_time_error("expire"))
        .check("PEXPIRE word 9223372036854775807", &expire_time_error("pexpire"))
        .check("EXPIREAT word 9223372036854775807", &expire_time_error("expireat"))
        .check("EXISTS k\r\nTTL word", ":0\r\n:-1\r\n")
        .check("SRANDMEMBER s -9223372036854775808", range_error)
        .check("HRANDFIELD h -9223372036854775808", range_error)
        .check("ZRANDMEMBER z -9223372036854775807 WITHSCORES", "-ERR value is out of range\r\n")
        .check("MEMORY USAGE word SAMPLES -1", "-ERR syntax error\r\n")
        .check(
            "MGET big small word",
            "*3\r\n$19\r\n9223372036854775807\r\n$20\r\n-9223372036854775808\r\n$3\r\nabc\r\n",
        )
        // `EXPIRETIME` rounds to the nearest second.
        .check("PEXPIREAT small 4102444800600\r\nEXPIRETIME small", ":1\r\n:4102444801\r\n")
        // An expiry time in the past deletes the key.
        .check(
            "EXPIRE word -1\r\nEXISTS word\r\nPEXPIREAT big 0\r\nEXISTS big",
            ":1\r\n:0\r\n:1\r\n:0\r\n",
        );
}

/// A `SET` of 2 MB, which is too long for an inline command. It lacks the last line end, which `check` adds.
fn large_set() -> String {
    format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n$2000000\r\n{}", "v".repeat(2_000_000))
}
