//! The histories that `late_writes` and `orphans` share: a member writes alone and misses a switch.

use serde_json::Value;

use super::absent::await_state;
use crate::common::fleet::{Fleet, await_highest_level, load, run, shards, switch};
use crate::common::{NodeProcess, Reply, eventually};

pub(super) const PARTITIONED: &[&str] = &["--shards=3", "--replicas=3"];

/// Sends commands, separated by semicolons, on one connection. Returns the last reply as text.
pub(super) fn send(node: &NodeProcess, commands: &str) -> String {
    fn text(reply: Reply) -> String {
        match reply {
            Reply::Simple(text) | Reply::Bulk(text) => text,
            Reply::Integer(number) => number.to_string(),
            Reply::Nothing => "nil".to_owned(),
            Reply::List(all) => all.into_iter().map(text).collect::<Vec<_>>().join(" "),
            Reply::Error(error) => panic!("{error}"),
        }
    }
    let (mut client, mut last) = (node.client(), String::new());
    for command in commands.split(';') {
        last = text(client.ask(&command.split_whitespace().collect::<Vec<_>>()));
    }
    last
}

/// Waits for the replies, because in eventual mode writes reach this node later.
pub(super) fn expect(node: &NodeProcess, replies: &[(&str, &str)]) {
    for (commands, reply) in replies {
        let what = format!("{commands} to answer {reply}");
        eventually(&what, || (send(node, commands) == *reply).then_some(()));
    }
}

/// Three nodes that all hold `shared`. Then `n2` writes alone, and misses a switch to strong mode.
pub(super) fn left_out(flags: &[&str], shared: &str, alone: impl FnOnce(&NodeProcess)) -> Fleet {
    let mut fleet = Fleet::start(3, &[flags, &["--conditional-writes=local"]].concat());
    if flags.contains(&PARTITIONED[0]) {
        fleet.await_rest();
    }
    fleet.await_ready();
    ["n0", "n1"].iter().for_each(|name| await_state(&fleet.nodes[2], name, "up"));
    fleet.nodes.iter().for_each(await_highest_level);
    send(&fleet.nodes[2], shared);
    run(&fleet.nodes[2], &["status", "--wait-converged=50s"]);
    fleet.nodes[..2].iter_mut().for_each(NodeProcess::end);
    alone(&fleet.nodes[2]);
    fleet.nodes[2].end();
    fleet.nodes[..2].iter_mut().for_each(|node| node.start_again(&[]));
    switch(&fleet.nodes[0], &["strong", "--without=n2"]);
    fleet
}

pub(super) const SHARED: &str = "SET old 1; SET gone 1; HSET hash a 1 b 2; SADD set a b; RPUSH list a b c; \
    ZADD sorted 1 a 2 b; INCRBY count 3; SET ends 1; SET stays 1 EX 9000; HSET anew a 1; \
    HSET turned a 1; HSET swapped a 1; EXPIRE swapped 9000; \
    SET newer 1; HSET field a 1; SET deleted 1; SET ttl 1; SADD member a; INCRBY folded 3";

/// The writes from `SET newer` on meet those of [`LATER`].
pub(super) const ALONE: &str = "SET old 2 EX 9000; DEL gone; HSET hash c 3; HDEL hash a; SADD set c; \
    SREM set a; RPUSH list d; LREM list 1 a; ZADD sorted 5 c; ZREM sorted a; INCRBY count 2; \
    EXPIRE ends 9000; PERSIST stays; DEL anew; HSET anew b 2; HDEL turned a; SADD turned m; \
    HSET swapped b 2; HDEL swapped a; SET new 1; SET based 10; INCR based; SADD fresh a; \
    INCRBY visits 4; SELECT 3; SET new 3; HSET hash x y; SELECT 0; \
    SET newer 2; HSET field a 2 b 2; DEL deleted; EXPIRE ttl 9000; SREM member a; \
    INCRBY folded 2; SELECT 3; SADD typed a";

pub(super) const LATER: &str = "HSET hash d 4; RPUSH list z; SADD set z; SET newer 3; \
    HSET field a 3; SET deleted 3; SET ttl 3; SREM member a; SADD member a; INCR folded; \
    SELECT 3; SET typed text";

pub(super) const APPLIED: &[(&str, &str)] = &[
    ("GET old", "2"),
    ("EXISTS gone", "0"),
    ("HMGET hash a b c d", "nil 2 3 4"),
    ("SMISMEMBER set a b c z", "0 1 1 1"),
    ("SORT_RO list ALPHA", "b c d z"),
    ("LRANGE list 0 1", "b c"),
    ("ZRANGE sorted 0 -1 WITHSCORES", "b 2 c 5"),
    ("GET count", "5"),
    ("TTL stays", "-1"),
    ("HGETALL anew", "b 2"),
    ("SMEMBERS turned", "m"),
    ("HGETALL swapped", "b 2"),
    ("GET new", "1"),
    ("GET based", "11"),
    ("SMEMBERS fresh", "a"),
    ("GET visits", "4"),
    ("SELECT 3; GET new", "3"),
    ("SELECT 3; HGETALL hash", "x y"),
];

/// The writes of [`LATER`] that conflict with those of [`ALONE`].
pub(super) const WINNERS: &[(&str, &str)] = &[
    ("GET newer", "3"),
    ("HGET field a", "3"),
    ("GET deleted", "3"),
    ("TTL ttl", "-1"),
    ("SMEMBERS member", "a"),
    ("SELECT 3; GET typed", "text"),
];

/// Writes 3,000 small keys, one of 3 MiB, one that exceeds a log entry, and one that expires.
pub(super) fn write_large_keys(node: &NodeProcess) {
    load(node, 0..3000);
    let value = "v".repeat(1 << 20);
    for (key, fields) in [("large", 3), ("huge", 17)] {
        (0..fields).for_each(|field| drop(send(node, &format!("HSET {key} {field} {value}"))));
    }
    send(node, "SET expired 1 PX 1500");
}

/// Adds `n3`, which takes over the replicas of the absent `n2`.
pub(super) fn move_replicas(fleet: &mut Fleet) {
    fleet.add();
    eventually("n3 to hold every shard", || {
        let status = shards(&fleet.nodes[0]);
        let is_full = |shard: &Value| shard["replicas"].as_array().unwrap().len() == 3;
        (status["at_rest"] == true && status["shards"].as_array()?.iter().all(is_full))
            .then_some(())
    });
}
