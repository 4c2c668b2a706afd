//! `quorumor import` from a real `redis-server`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod losses;
mod proxy;
mod repeated;
mod sources;
mod tls;

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use redis::{Connection, FromRedisValue, Value, cmd};
use serde_json::json;

use super::{file, refuses};
use crate::common::servers::{Process, RedisServer, STRONG, await_replication, three_nodes};
use crate::common::{NodeProcess, eventually, finish, free_port, quorumor};

/// Keys of every type in several sizes. Returns how many it wrote.
const FILL: &str = r"
for n = 1, 1500 do redis.call('SET', 'string:' .. n, n) end
redis.call('SET', 'empty', '')
redis.call('SET', 'binary\0\255\r\n', '\0\255\r\n', 'EX', 5000)
redis.call('SET', 'long', string.rep('x', 1500000))
for _, size in ipairs({3, 500, 501, 2600}) do
  for n = 1, size do
    redis.call('HSET', 'hash:' .. size, 'f' .. n, n)
    redis.call('RPUSH', 'list:' .. size, n % 7)
    redis.call('SADD', 'set:' .. size, '\255' .. n)
    redis.call('ZADD', 'zset:' .. size, n / 7, 'm' .. n)
  end
  redis.call('ZADD', 'zset:' .. size, '-inf', 'm1')
  redis.call('EXPIRE', 'hash:' .. size, 6000)
  redis.call('EXPIRE', 'list:' .. size, 7000)
end
for n = 1, 8 do redis.call('RPUSH', 'wide', string.rep('y', 300000) .. n) end
return redis.call('DBSIZE')";

fn connect(server: SocketAddr, database: u32) -> Connection {
    redis::Client::open(format!("redis://{server}/{database}")).unwrap().get_connection().unwrap()
}

fn ask<T: FromRedisValue>(connection: &mut Connection, request: &str) -> T {
    let mut command = redis::Cmd::new();
    command.arg(request.split(' ').collect::<Vec<_>>());
    command.query(connection).unwrap_or_else(|error| panic!("{request}: {error}"))
}

fn send(connection: &mut Connection, requests: &[&str]) {
    requests.iter().for_each(|request| drop(ask::<Value>(connection, request)));
}

fn eval<T: FromRedisValue>(connection: &mut Connection, script: &str) -> T {
    cmd("EVAL").arg(script).arg(0).query(connection).unwrap()
}

fn single_node(flags: &[&str]) -> NodeProcess {
    let node = NodeProcess::start_with("alone", &[], flags);
    await_replication(&[node.resp]);
    node
}

fn import_command(url: &str, node: &NodeProcess) -> Command {
    let mut command = quorumor();
    command.args(["import", url, &node.resp.to_string()]);
    command
}

/// Imports, checks the exit code, and returns the JSON summary and standard error.
fn import(url: &str, node: &NodeProcess, flags: &[&str], code: i32) -> (serde_json::Value, String) {
    import_into(url, node.resp, flags, code)
}

fn import_into(
    url: &str,
    target: impl ToString,
    flags: &[&str],
    code: i32,
) -> (serde_json::Value, String) {
    let finished =
        finish(quorumor().args(["import", url, &target.to_string(), "--json"]).args(flags));
    assert_eq!(finished.status.code(), Some(code), "{}{}", finished.stdout, finished.stderr);
    (serde_json::from_str(&finished.stdout).unwrap(), finished.stderr)
}

type Elements = Vec<(Vec<u8>, Vec<u8>)>;

/// A key's type and elements, sorted where they have no order, with scores as numbers.
fn content(server: &mut Connection, key: &[u8]) -> (String, Elements) {
    let kind: String = cmd("TYPE").arg(key).query(server).unwrap();
    let single = |items: Vec<Vec<u8>>| items.into_iter().map(|it| (it, Vec::new())).collect();
    let mut elements: Elements = match kind.as_str() {
        "string" => single(vec![cmd("GET").arg(key).query(server).unwrap()]),
        "list" => single(cmd("LRANGE").arg((key, 0, -1)).query(server).unwrap()),
        "set" => single(cmd("SMEMBERS").arg(key).query(server).unwrap()),
        "hash" => cmd("HGETALL").arg(key).query(server).unwrap(),
        "zset" => {
            let scored: Vec<(Vec<u8>, f64)> =
                cmd("ZRANGE").arg((key, 0, -1, "WITHSCORES")).query(server).unwrap();
            scored.into_iter().map(|(member, score)| (member, score.to_le_bytes().into())).collect()
        }
        _ => Vec::new(),
    };
    if kind != "list" {
        elements.sort();
    }
    (kind, elements)
}

fn assert_same(source: &mut Connection, target: &mut Connection) {
    let keys: Vec<Vec<u8>> = ask(source, "KEYS *");
    assert_eq!(ask::<usize>(target, "DBSIZE"), keys.len());
    for key in keys {
        let name = key.escape_ascii();
        assert!(content(source, &key) == content(target, &key), "{name} differs");
        let [theirs, ours]: [i64; 2] =
            [&mut *source, &mut *target].map(|it| cmd("TTL").arg(&key).query(it).unwrap());
        let is_same = if theirs < 0 { ours == theirs } else { ours.abs_diff(theirs) < 120 };
        assert!(is_same, "{name} has a TTL of {ours}, not {theirs}");
    }
}

#[test]
fn every_type_is_copied_with_its_ttl_in_every_mode() {
    let redis = RedisServer::start(&[]);
    let mut source = connect(redis.address, 0);
    let keys: u64 = eval(&mut source, FILL);
    let url = format!("redis://{}", redis.address);
    let sharded = ["--shards", "4", "--replicas", "2"];
    for flags in [&[][..], &STRONG, &sharded] {
        let nodes = three_nodes(flags);
        let mut target = connect(nodes[1].resp, 0);
        eventually("all shards to serve", || cmd("DBSIZE").query::<u64>(&mut target).ok());
        let (summary, _) = import(&url, &nodes[1], &[], 0);
        assert_eq!((&summary["copied"], &summary["skipped"]), (&json!(keys), &json!(0)));
        let (summary, _) = import(&url, &nodes[1], &[], 0);
        assert_eq!((&summary["copied"], &summary["skipped"]), (&json!(0), &json!(keys)));
        assert_same(&mut source, &mut target);
    }
}

#[test]
fn existing_keys_are_kept_unless_replacing_is_asked_for() {
    let redis = RedisServer::start(&[]);
    let node = single_node(&[]);
    let (mut source, mut target) = (connect(redis.address, 0), connect(node.resp, 0));
    send(&mut source, &["SET a theirs", "RPUSH b theirs", "SET new 1"]);
    eval::<()>(&mut source, "for n = 1, 600 do redis.call('SADD', 'c', n) end");
    send(&mut target, &["SET a ours EX 5000", "RPUSH b ours", "SET c ours"]);
    let url = format!("redis://{}", redis.address);

    let printed = finish(&mut import_command(&url, &node)).stdout;
    assert!(printed.starts_with("copied 1 key in") && printed.ends_with(": 3\n"), "{printed}");
    assert_eq!(ask::<Vec<String>>(&mut target, "MGET a c new"), ["ours", "ours", "1"]);
    assert_eq!(import(&url, &node, &["--existing", "replace"], 0).0["copied"], 4);
    assert_same(&mut source, &mut target);
}

#[test]
fn a_key_left_partial_by_a_killed_import_is_copied_again() {
    let redis = RedisServer::start(&[]);
    let node = single_node(&[]);
    let (mut source, mut target) = (connect(redis.address, 0), connect(node.resp, 0));
    eval::<()>(&mut source, "for n = 1, 100000 do redis.call('RPUSH', 'list', n) end");
    let url = format!("redis://{}", redis.address);
    // An import can finish before it is killed.
    eventually("an import to be killed midway", || {
        send(&mut target, &["FLUSHALL"]);
        let running = Process(import_command(&url, &node).stdout(Stdio::null()).spawn().unwrap());
        eventually("the first page", || ask::<bool>(&mut target, "EXISTS list").then_some(()));
        drop(running);
        (ask::<u64>(&mut target, "LLEN list") < 90_000).then_some(())
    });
    assert_eq!(import(&url, &node, &[], 0).0["copied"], 1);
    assert_same(&mut source, &mut target);
}

#[test]
fn keys_that_cannot_be_copied_are_named_and_the_others_are_copied() {
    let redis = RedisServer::start(&["--databases", "20"]);
    let node = single_node(&["--max-value", "1MiB"]);
    let (mut source, mut target) = (connect(redis.address, 0), connect(node.resp, 0));
    send(&mut source, &["SET good 1", "XADD stream\x1b * a 1", "SETRANGE long 2000000 x"]);
    let script = "redis.call('SET', string.rep('k', 70000), 1)
        redis.call('HSET', 'huge', 'field', string.rep(string.rep('v', 1000), 70000))
        for n = 1, 2000 do redis.call('SADD', 'large', n) end
        for _, key in ipairs({'small', 'large'}) do
          redis.call('SADD', key, string.rep('m', 70000))
        end";
    eval::<()>(&mut source, script);
    send(&mut source, &["SELECT 17", "MSET a 1 b 2"]);

    let (summary, said) = import(&format!("redis://{}", redis.address), &node, &[], 1);
    assert_eq!((&summary["copied"], &summary["failed"]), (&json!(1), &json!(8)), "{said}");
    assert_eq!(summary["failures"].as_array().unwrap().len(), 7);
    let stream =
        crate::common::quoted("docs/clients.md", "# Results").replace("events", r"stream\x1b");
    for part in [
        stream.trim(),
        "\"huge\"",
        "\"long\"",
        "\"small\"",
        "\"large\"",
        "kkk...",
        "keys in database 17",
    ] {
        assert!(said.contains(part), "{part} is not in {said}");
    }
    assert_eq!(ask::<Vec<String>>(&mut target, "KEYS *"), ["good"]);
}

#[test]
fn all_databases_are_copied_unless_the_url_names_one() {
    let redis = RedisServer::start(&[]);
    let node = single_node(&[]);
    for database in [0, 1, 15] {
        send(&mut connect(redis.address, database), &[&format!("SET key {database}")]);
    }
    let values = || {
        [0, 1, 15].map(|database| ask::<Option<u32>>(&mut connect(node.resp, database), "GET key"))
    };
    import(&format!("redis://{}/0", redis.address), &node, &[], 0);
    assert_eq!(values(), [Some(0), None, None]);
    import(&format!("redis://{}/15", redis.address), &node, &[], 0);
    assert_eq!(values(), [Some(0), None, Some(15)]);
    import(&format!("redis://{}", redis.address), &node, &[], 0);
    assert_eq!(values(), [Some(0), Some(1), Some(15)]);
}

#[test]
fn streams_keep_their_ids_groups_and_pending_entries() {
    let redis = RedisServer::start(&[]);
    let node = single_node(&["--consistency", "strong", "--voters", "1"]);
    let (mut source, mut target) = (connect(redis.address, 0), connect(node.resp, 0));
    eval::<()>(
        &mut source,
        "for n = 1, 1200 do redis.call('XADD', 's', n .. '-1', 'b', n, 'a', '') end",
    );
    let requests = [
        "XGROUP CREATE s workers 0",
        "XGROUP CREATE s late $",
        "XGROUP CREATECONSUMER s workers idle",
        "XREADGROUP GROUP workers ada COUNT 700 STREAMS s >",
        "XACK s workers 2-1",
        "XCLAIM s workers bob 0 3-1 IDLE 9000000",
        "XDEL s 1-1 5-1 600-1 1200-1",
        "EXPIRE s 5000",
        "XGROUP CREATE unused import $ MKSTREAM",
        "XADD trimmed 7-7 a 1",
        "XGROUP CREATE trimmed workers 0",
        "XREADGROUP GROUP workers ada STREAMS trimmed >",
        "XTRIM trimmed MAXLEN 0",
    ];
    send(&mut source, &requests);
    let (summary, _) = import(&format!("redis://{}", redis.address), &node, &[], 0);
    assert_eq!((&summary["copied"], &summary["pending_dropped"]), (&json!(3), &json!(0)));
    assert_same(&mut source, &mut target);

    let mut assert_fields = |request: &str, fields: &[&str]| {
        let [theirs, ours] = [&mut source, &mut target].map(|server| {
            let reply: Value = ask(server, request);
            let rows = if request.starts_with("XINFO STREAM") {
                vec![reply]
            } else {
                reply.into_sequence().unwrap()
            };
            let select = |row: Value| {
                let row: std::collections::HashMap<String, Value> =
                    FromRedisValue::from_redis_value(row).unwrap();
                fields.iter().map(|field| row[*field].clone()).collect::<Vec<_>>()
            };
            rows.into_iter().map(select).collect::<Vec<_>>()
        });
        assert_eq!(ours, theirs, "{request}");
    };
    for stream in ["s", "unused", "trimmed"] {
        let counters = ["length", "last-generated-id", "entries-added", "max-deleted-entry-id"];
        assert_fields(&format!("XINFO STREAM {stream}"), &counters);
        let groups = ["name", "consumers", "pending", "last-delivered-id", "entries-read"];
        assert_fields(&format!("XINFO GROUPS {stream}"), &groups);
    }
    assert_fields("XINFO CONSUMERS s workers", &["name", "pending"]);
    let [theirs, ours] = [&mut source, &mut target].map(|server| {
        let pending: Vec<(String, String, u64, u64)> = ask(server, "XPENDING s workers - + 1000");
        let pending = pending.into_iter().map(|(id, by, idle, n)| (id, by, idle >= 9_000_000, n));
        (ask::<Value>(server, "XRANGE s - +"), pending.collect::<Vec<_>>())
    });
    assert_eq!(ours, theirs);
}

#[test]
fn passwords_come_from_the_url_a_file_or_the_environment_and_are_never_printed() {
    let reader = ["--user", "reader", "on", ">hunter3", "~*", "+@read", "+@connection", "+info"];
    let redis = RedisServer::start(&[&["--requirepass", "hunter/2"][..], &reader].concat());
    let mut source = connect(redis.address, 0);
    send(&mut source, &["AUTH hunter/2", "HSET key a 1"]);
    let folder = tempfile::tempdir().unwrap();
    let theirs = file(&folder, "theirs", "hunter/2\n", 0o600);
    let ours = file(&folder, "ours", "hunter4\n", 0o600);
    let node = NodeProcess::start_with("alone", &[], &["--requirepass-file", &ours]);
    let check = |user: &str, flags: &[&str], variable: &str, code: i32, part: &str| {
        let mut command = import_command(&format!("redis://{user}{}", redis.address), &node);
        command.args(["--existing", "replace"]).args(flags);
        let finished = finish(command.env("QUORUMOR_SOURCE_PASSWORD", variable));
        let said = finished.stdout + &finished.stderr;
        assert_eq!(finished.status.code(), Some(code), "{user}: {said}");
        assert!(said.contains(part) && !said.contains("hunter"), "{user}: {said}");
    };
    let target = ["--password-file", &ours];
    check(":hunter%2F2@", &target, "", 0, "copied 1 key");
    check("reader:hunter3@", &target, "", 0, "copied 1 key");
    check("reader@", &target, "hunter3", 0, "copied 1 key");
    check("", &["--password-file", &ours, "--source-password-file", &theirs], "", 0, "copied 1");
    check("", &target, "", 7, "--source-password-file");
    check(":hunter5@", &target, "", 7, "WRONGPASS");
    check("", &[], "hunter/2", 7, "with --password-file");
    check(":hunter/2@", &target, "", 2, "percent-encode");
    check("", &["--help"], "hunter/2", 0, "QUORUMOR_SOURCE_PASSWORD");
}

#[test]
fn wrong_addresses_are_refused() {
    let redis = RedisServer::start(&[]);
    let node = single_node(&[]);
    let [theirs, ours] = [redis.address, node.resp].map(|address| format!("redis://{address}"));
    refuses(&["import", &redis.address.to_string(), &ours], 2, &["redis://"]);
    refuses(&["import", &format!("{theirs}/16"), &ours], 2, &["0 to 15"]);
    refuses(&["import", &theirs, &format!("{ours}/1")], 2, &["remove /DB"]);
    refuses(&["import", &ours, &ours], 2, &["the same cluster"]);
    refuses(&["import", &theirs, &ours, "--sentinel-master", "a"], 2, &["not a Sentinel"]);
    refuses(&["import", &theirs, &ours, "--ca-file", "a"], 2, &["needs a rediss:// URL"]);
    refuses(&["import", &theirs, &theirs], 2, &["not a Quorumor node"]);
    let stopped = redis.address.to_string();
    drop(redis);
    refuses(&["import", &theirs, &ours], 3, &["cannot reach the source", &stopped]);
}
