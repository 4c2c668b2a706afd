//! The writes of a member that missed a switch, and `quorumor orphans --apply`, in both modes and layouts.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::absent::await_state;
use crate::common::fleet::{Fleet, assert_loaded, await_voters, command, load, shards};
use crate::common::{NodeProcess, Reply, eventually, succeed};

const PARTITIONED: &[&str] = &["--shards=3", "--replicas=3"];

/// Sends commands, separated by semicolons, on one connection. Returns the last reply as text.
fn send(node: &NodeProcess, commands: &str) -> String {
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

fn run(node: &NodeProcess, arguments: &[&str]) -> String {
    let finished = command(node, arguments);
    assert!(finished.status.success(), "{arguments:?}: {}{}", finished.stdout, finished.stderr);
    finished.stdout
}

/// Waits for the replies, because in eventual mode the orphans were applied at another node.
fn expect(node: &NodeProcess, replies: &[(&str, &str)]) {
    for (commands, reply) in replies {
        let what = format!("{commands} to answer {reply}");
        eventually(&what, || (send(node, commands) == *reply).then_some(()));
    }
}

/// Three nodes that all hold `shared`. Then `n2` writes alone, and misses a switch to strong mode.
fn orphaned(flags: &[&str], shared: &str, alone: impl FnOnce(&NodeProcess)) -> Fleet {
    let mut fleet = Fleet::start(3, &[flags, &["--conditional-writes=local"]].concat());
    if flags.contains(&PARTITIONED[0]) {
        fleet.await_rest();
    }
    fleet.await_ready();
    ["n0", "n1"].iter().for_each(|name| await_state(&fleet.nodes[2], name, "up"));
    send(&fleet.nodes[2], shared);
    run(&fleet.nodes[2], &["status", "--wait-converged=50s"]);
    fleet.nodes[..2].iter_mut().for_each(NodeProcess::end);
    alone(&fleet.nodes[2]);
    fleet.nodes[2].end();
    fleet.nodes[..2].iter_mut().for_each(|node| node.start_again(&[]));
    eventually("the switch", || {
        command(&fleet.nodes[0], &["mode", "strong", "--without=n2"]).status.success().then_some(())
    });
    fleet
}

/// Starts `n2` and waits until it serves and has `count` orphans.
fn rejoin(fleet: &mut Fleet, count: u64) {
    fleet.nodes[2].start_again(&[]);
    await_orphans(fleet, count);
}

fn await_orphans(fleet: &Fleet, count: u64) {
    let node = &fleet.nodes[2];
    eventually(&format!("{count} orphans"), || {
        (node.status()["strong"]["orphans"] == count).then_some(())
    });
    fleet.await_serving();
}

const SHARED: &str = "SET old 1; SET gone 1; HSET hash a 1 b 2; SADD set a b; RPUSH list a b c; \
    ZADD sorted 1 a 2 b; INCRBY count 3; SET ends 1; SET stays 1 EX 9000; HSET anew a 1; \
    HSET turned a 1; HSET swapped a 1; EXPIRE swapped 9000; \
    SET newer 1; HSET field a 1; SET deleted 1; SET ttl 1; SADD member a; INCRBY folded 3";

/// The writes from `SET newer` on meet those of [`LATER`].
const ALONE: &str = "SET old 2 EX 9000; DEL gone; HSET hash c 3; HDEL hash a; SADD set c; \
    SREM set a; RPUSH list d; LREM list 1 a; ZADD sorted 5 c; ZREM sorted a; INCRBY count 2; \
    EXPIRE ends 9000; PERSIST stays; DEL anew; HSET anew b 2; HDEL turned a; SADD turned m; \
    HSET swapped b 2; HDEL swapped a; SET new 1; SET based 10; INCR based; SADD fresh a; \
    INCRBY visits 4; SELECT 3; SET new 3; HSET hash x y; SELECT 0; \
    SET newer 2; HSET field a 2 b 2; DEL deleted; EXPIRE ttl 9000; SREM member a; \
    INCRBY folded 2; SELECT 3; SADD typed a";

const LATER: &str = "HSET hash d 4; RPUSH list z; SADD set z; SET newer 3; \
    HSET field a 3; SET deleted 3; SET ttl 3; SREM member a; SADD member a; INCR folded; \
    SELECT 3; SET typed text";

const APPLIED: &[(&str, &str)] = &[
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

fn orphans_are_applied(flags: &[&str], mode: &str) {
    let mut fleet = orphaned(flags, SHARED, |node| drop(send(node, ALONE)));
    send(&fleet.nodes[0], LATER);
    eventually("the mode", || {
        command(&fleet.nodes[0], &["mode", mode]).status.success().then_some(())
    });
    rejoin(&mut fleet, 6);
    expect(&fleet.nodes[0], APPLIED);

    // Every node names the member, also while that is down.
    let is_told = |node: &NodeProcess| run(node, &["status"]).contains("6 writes set aside at n2");
    eventually("the report", || fleet.nodes[..2].iter().all(is_told).then_some(()));
    let id = fleet.nodes[2].status()["node"].as_str().map(str::to_owned).unwrap();
    fleet.nodes[2].end();
    let metric = format!("quorumor_set_aside_writes{{peer=\"{id}\"}} 6");
    assert!(is_told(&fleet.nodes[0]) && fleet.nodes[1].get("/metrics").contains(&metric));
    rejoin(&mut fleet, 6);

    let first = command(&fleet.nodes[2], &["orphans", "--apply"]);
    assert_eq!(first.status.code(), Some(7), "{}{}", first.stdout, first.stderr);
    assert!(first.stderr.contains("6 orphans not applied"), "{}{}", first.stdout, first.stderr);
    for line in ["\"newer\": it has a newer write", "\"typed\" in database 3: it has another type"]
    {
        assert!(first.stdout.contains(line), "{}", first.stdout);
    }
    let untouched = [
        ("GET newer", "3"),
        ("HMGET field a b", "3 2"),
        ("GET deleted", "3"),
        ("TTL ttl", "-1"),
        ("SMEMBERS member", "a"),
        ("GET folded", "6"),
        ("SELECT 3; GET typed", "text"),
    ];
    expect(&fleet.nodes[0], &untouched);
    for key in ["old", "ends", "swapped"] {
        expect(&fleet.nodes[0], &[(&format!("PERSIST {key}"), "1")]);
    }

    // Applied orphans stay applied across a crash, so a second run does not revive this key.
    send(&fleet.nodes[0], "DEL fresh");
    fleet.nodes[2].kill();
    fleet.nodes[2].start_again(&[]);
    fleet.await_serving();
    let second = command(&fleet.nodes[2], &["orphans", "--apply", "--json"]);
    let totals: Value = serde_json::from_str(second.stdout.lines().last().unwrap()).unwrap();
    assert_eq!(totals, json!({"applied": 0, "remaining": 6, "error": null}));
    assert_eq!((second.status.code(), second.stdout.lines().count()), (Some(7), 7));

    assert_eq!(run(&fleet.nodes[2], &["orphans", "--apply", "--overwrite"]), "6 orphans applied\n");
    let overwritten = [
        ("GET newer", "2"),
        ("HMGET field a b", "2 2"),
        ("EXISTS deleted", "0"),
        ("PERSIST ttl", "1"),
        ("EXISTS member", "0"),
        ("GET folded", "6"),
        ("SELECT 3; SMEMBERS typed", "a"),
        ("EXISTS fresh", "0"),
        ("GET count", "5"),
    ];
    expect(&fleet.nodes[1], &overwritten);
    assert_eq!(send(&fleet.nodes[1], "INCR count"), "6");
    assert_eq!(run(&fleet.nodes[2], &["orphans"]), "no orphans at this peer\n");
    eventually("the report to end", || {
        (fleet.nodes[0].status()["set_aside"] == json!([])).then_some(())
    });
    // Right after its restart a node cannot tell that it has none, and says so.
    let last = eventually("the node to catch up", || {
        let last = command(&fleet.nodes[2], &["orphans", "--apply"]);
        (!last.stderr.contains("has not caught up")).then_some(last)
    });
    assert_eq!((last.status.code(), last.stdout.as_str()), (Some(0), "0 orphans applied\n"));
}

#[test]
fn in_strong_mode() {
    orphans_are_applied(&[], "strong");
}

#[test]
fn in_eventual_mode() {
    orphans_are_applied(&[], "eventual");
}

#[test]
fn in_strong_mode_with_shards() {
    orphans_are_applied(PARTITIONED, "strong");
}

#[test]
fn in_eventual_mode_with_shards() {
    orphans_are_applied(PARTITIONED, "eventual");
}

/// A copy of the directory has the same writes, unapplied, as a node that crashed before it recorded the outcome.
#[test]
fn applying_twice_changes_nothing() {
    let mut fleet = orphaned(&[], SHARED, |node| drop(send(node, ALONE)));
    let (folder, copy) = (fleet.nodes[2].folder(), tempfile::tempdir().unwrap());
    let copy_files = |from: &Path, to: &Path| {
        succeed(Command::new("cp").arg("-aT").arg(from).arg(to));
    };
    copy_files(&folder, copy.path());
    for _ in 0..2 {
        fleet.nodes[2].start_again(&[]);
        eventually("strong mode", || {
            (fleet.nodes[2].status()["consistency"] == "strong").then_some(())
        });
        run(&fleet.nodes[2], &["status", "--wait-converged=50s"]);
        await_orphans(&fleet, 0);
        expect(&fleet.nodes[0], &[("GET count", "5"), ("LRANGE list 0 -1", "b c d")]);
        // While the voter set is growing, it has no majority without n2's records.
        fleet.nodes[..2].iter().for_each(|node| await_voters(node, 3));
        fleet.nodes[2].end();
        std::fs::remove_dir_all(&folder).unwrap();
        copy_files(copy.path(), &folder);
    }
}

/// A key larger than a batch is applied whole. One larger than a log entry waits for eventual mode.
fn large_keys_are_applied(flags: &[&str]) {
    let mut fleet = orphaned(flags, "SET shared 1", |node| {
        load(node, 0..3000);
        let value = "v".repeat(1 << 20);
        for (key, fields) in [("large", 3), ("huge", 17)] {
            (0..fields).for_each(|field| drop(send(node, &format!("HSET {key} {field} {value}"))));
        }
        send(node, "SET expired 1 PX 1500");
    });
    rejoin(&mut fleet, 17);
    // On a busy machine a large write can time out, and the command then says to try again.
    let first = eventually("a complete run", || {
        let run = command(&fleet.nodes[2], &["orphans", "--apply"]);
        (!run.stderr.contains("try again")).then_some(run)
    });
    let skipped = "skipped \"huge\": its orphans are too large for one write\n";
    assert!(first.stdout.starts_with(skipped), "{}", first.stdout);
    assert!(first.stderr.contains(": 17 orphans not applied"), "{}", first.stderr);
    assert_eq!(first.status.code(), Some(7));
    expect(&fleet.nodes[0], &[("HLEN large", "3"), ("EXISTS huge", "0"), ("DBSIZE", "3002")]);
    eventually("eventual mode", || {
        command(&fleet.nodes[2], &["mode", "eventual"]).status.success().then_some(())
    });
    assert_eq!(run(&fleet.nodes[2], &["orphans", "--apply"]), "17 orphans applied\n");
    expect(&fleet.nodes[0], &[("HLEN huge", "17")]);
}

#[test]
fn large_keys() {
    large_keys_are_applied(&[]);
}

#[test]
fn large_keys_with_shards() {
    large_keys_are_applied(PARTITIONED);
}

/// Another node has taken over while `n2` was away, so `n2` keeps a replica only for its orphans.
#[test]
fn orphans_of_a_replica_that_has_moved_away() {
    let mut fleet = orphaned(PARTITIONED, "SET shared 1", |node| load(node, 0..30));
    (0..20).for_each(|n| drop(send(&fleet.nodes[0], &format!("SET key:{n} newer"))));
    fleet.add();
    eventually("n3 to hold every shard", || {
        let status = shards(&fleet.nodes[0]);
        let is_full = |shard: &Value| shard["replicas"].as_array().unwrap().len() == 3;
        (status["at_rest"] == true && status["shards"].as_array()?.iter().all(is_full))
            .then_some(())
    });
    rejoin(&mut fleet, 20);
    fleet.await_rest();
    let keeps_copy = || shards(&fleet.nodes[2]).to_string().contains("keeps its old copy");
    eventually("the notice", || keeps_copy().then_some(()));
    assert_eq!(
        run(&fleet.nodes[2], &["orphans", "--apply", "--overwrite"]),
        "20 orphans applied\n"
    );
    assert_loaded(&fleet.nodes[3], 0..30);
    eventually("the old copy to go", || (!keeps_copy()).then_some(()));
}

#[test]
fn without_a_quorum_the_orphans_stay() {
    let mut fleet = orphaned(&[], "SET shared 1", |node| load(node, 0..3));
    send(&fleet.nodes[0], "MSET key:0 newer key:1 newer key:2 newer");
    rejoin(&mut fleet, 3);
    fleet.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    let failed = command(&fleet.nodes[2], &["orphans", "--apply"]);
    assert_eq!(failed.status.code(), Some(1), "{}", failed.stderr);
    assert!(failed.stderr.contains("3 orphans not applied"), "{}", failed.stderr);
    assert_eq!(run(&fleet.nodes[2], &["orphans"]).matches("not applied").count(), 3);
}

#[test]
fn a_cluster_at_the_previous_wire_level_refuses() {
    let node = NodeProcess::start_with("held", &[], &["--wire-level=21"]);
    let refused = command(&node, &["orphans", "--apply"]);
    assert_eq!(refused.status.code(), Some(7), "{}", refused.stderr);
    assert!(refused.stderr.contains("needs wire level 22"), "{}", refused.stderr);
}
