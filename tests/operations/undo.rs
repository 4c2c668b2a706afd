//! `restore --as-new` undoes a mistake from a backup.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::fs::{self, File};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::Value;

use crate::common::fleet::{await_highest_level, command, pipeline, run};
use crate::common::servers::Process;
use crate::common::{NodeProcess, Reply, eventually, quorumor};
use crate::harness::Setup;

const KEYS: usize = 100_000;

/// An expiry time in 2200.
const LATER: usize = 7_258_118_400_000;

everywhere!(a_flush_is_undone_while_clients_work);

fn ask(node: &NodeProcess, command: &str) -> String {
    node.ask(&command.split(' ').collect::<Vec<_>>()).text()
}

fn back_up(node: &NodeProcess) -> String {
    let file = node.folder().join("backup").display().to_string();
    run(node, &["backup", &file]);
    file
}

fn restore(node: &NodeProcess, file: &str, more: &[&str]) -> Value {
    let output = run(node, &[&["restore", file, "--as-new", "--json"], more].concat());
    serde_json::from_str(&output).unwrap()
}

/// The commands that write key `n`, and those that read all of it. The first 6 collections are large.
fn key(n: usize, has_streams: bool) -> (Vec<String>, Vec<String>) {
    let elements = if n < 6 { 1_200 } else { 2 };
    let each = |form: &dyn Fn(usize) -> String| (0..elements).map(form).collect::<String>();
    let (mut writes, mut reads) = match n % 50 {
        0 if has_streams => {
            let adds = (1..=elements).map(|at| format!("XADD k{n} {at}-1 f {n}"));
            let group = [
                format!("XGROUP CREATE k{n} g 0"),
                format!("XREADGROUP GROUP g reader COUNT 2 STREAMS k{n} >"),
                format!("XDEL k{n} 2-1"),
            ];
            let reads = ["XRANGE # - +", "XPENDING # g", "XINFO GROUPS #"];
            (adds.chain(group).collect(), reads.to_vec())
        }
        1 => (vec![format!("HSET k{n}{}", each(&|at| format!(" {at} {n}")))], vec!["HGETALL #"]),
        2 => (vec![format!("SADD k{n}{}", each(&|at| format!(" {at}")))], vec!["SMEMBERS #"]),
        3 => (vec![format!("LPUSH k{n}{}", each(&|at| format!(" {at}")))], vec!["LRANGE # 0 -1"]),
        4 => {
            let write = format!("ZADD k{n} -inf low{}", each(&|at| format!(" {at}.1 {at}")));
            (vec![write], vec!["ZRANGE # 0 -1 WITHSCORES"])
        }
        5 => (vec![format!("INCRBY k{n} {n}")], vec!["GET #"]),
        _ => (vec![format!("SET k{n} {n}")], vec!["GET #"]),
    };
    if n % 21 == 1 {
        writes.push(format!("PEXPIREAT k{n} {}", LATER + n));
        reads.push("PEXPIRETIME #");
    }
    (writes, reads.iter().map(|read| read.replace('#', &format!("k{n}"))).collect())
}

/// The commands of all keys. The second half is in database 3.
fn in_two_databases(commands: impl Fn(usize) -> Vec<String>) -> Vec<String> {
    let select = |n| (n == KEYS / 2).then(|| "SELECT 3".to_owned());
    (0..KEYS).flat_map(|n| select(n).into_iter().chain(commands(n))).collect()
}

fn replies(node: &NodeProcess, commands: &[String]) -> Vec<Reply> {
    let (mut client, mut replies) = (node.client(), Vec::new());
    for chunk in commands.chunks(500) {
        client.send((chunk.join("\r\n") + "\r\n").as_bytes());
        replies.extend(chunk.iter().map(|_| client.reply().unwrap()));
    }
    replies
}

/// Stops a client's loop, also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The first restore is killed. The second skips what that wrote, so a partly written key would stay partial.
fn a_flush_is_undone_while_clients_work(setup: Setup) {
    let fleet = setup.start(2, &["--durability=none"]);
    let [node, other] = &fleet.nodes[..] else { unreachable!() };
    pipeline(node, in_two_databases(|n| key(n, setup.is_strong).0).into_iter());
    let large = "x".repeat(3 << 20);
    node.ask(&["SET", "large", &large]);
    node.ask(&["SET", "rewritten", "old"]);
    let reads = in_two_databases(|n| key(n, setup.is_strong).1);
    let before = replies(node, &reads);
    let file = back_up(node);

    let size = |node| ask(node, "DBSIZE").parse::<usize>().ok();
    eventually("the keys to spread", || (size(other)? == KEYS / 2 + 2).then_some(()));
    assert_eq!(ask(node, "FLUSHALL"), "OK");
    eventually("the flush to spread", || {
        let sizes = replies(other, &["DBSIZE", "SELECT 3", "DBSIZE"].map(String::from));
        (Reply::List(sizes).text() == "0 OK 0").then_some(())
    });
    assert_eq!(ask(node, "SET rewritten new"), "OK");

    let has_ended = AtomicBool::new(false);
    let summary = thread::scope(|scope| {
        let _stop = Stop(&has_ended);
        scope.spawn(|| {
            let mut client = other.client();
            for count in (1..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
                assert_eq!(client.ask(&["INCR", "work"]), Reply::Integer(count));
            }
        });
        let mut first = quorumor();
        first.args(["restore", &file, "--as-new", &node.http.to_string()]).stdout(Stdio::null());
        let first = Process(first.spawn().unwrap());
        eventually("a part to be restored", || (size(node)? > KEYS / 5).then_some(()));
        drop(first);
        restore(node, &file, &[])
    });
    let [copied, skipped] = ["copied", "skipped"].map(|it| summary[it].as_u64().unwrap() as usize);
    assert!(copied + skipped == KEYS + 2 && skipped >= KEYS / 5, "{summary}");
    for ((read, after), before) in reads.iter().zip(replies(node, &reads)).zip(before) {
        assert_eq!(after, before, "{read}");
    }
    eventually("the other node", || (size(other)? == KEYS / 2 + 3).then_some(()));
    eventually("the large value", || (ask(other, "GET large") == large).then_some(()));
    assert_eq!(ask(other, "GET rewritten"), "new");
}

#[test]
fn flags_choose_what_is_restored() {
    let node = NodeProcess::start("node", &[]);
    for write in ["RPUSH a:list 1 2", "SET a:text old", "SET b:text old", "INCR a:count"] {
        ask(&node, write);
    }
    let file = back_up(&node);
    for write in ["FLUSHALL", "SADD a:text new"] {
        ask(&node, write);
    }
    assert!(command(&node, &["restore", &file]).stderr.contains("--as-new"));

    let dry = restore(&node, &file, &["--dry-run", "--existing=replace"]);
    assert_eq!((&dry["copied"], &dry["would_replace"]), (&4.into(), &1.into()));
    assert_eq!(ask(&node, "KEYS *"), "a:text");
    assert_eq!(restore(&node, &file, &["--prefix=a:"])["copied"], 2);
    assert_eq!([ask(&node, "TYPE a:text"), ask(&node, "EXISTS b:text")], ["set", "0"]);

    let mut piped = quorumor();
    piped.args(["restore", "-", "--as-new", "--existing=replace", &node.http.to_string()]);
    let output = piped.stdin(File::open(&file).unwrap()).output().unwrap();
    assert!(output.status.success() && output.stdout.starts_with(b"restored 4 keys"), "{output:?}");
    assert_eq!(ask(&node, "MGET a:text b:text a:count"), "old old 1");
    assert_eq!(ask(&node, "LRANGE a:list 0 -1"), "1 2");

    ask(&node, "FLUSHALL");
    let cut = format!("{file}.cut");
    fs::write(&cut, fs::read(&file).unwrap().split_last().unwrap().1).unwrap();
    for (arguments, code) in [
        (&["restore", &file, "--as-new", "--prefix=a*"][..], 4),
        (&["restore", &cut, "--as-new"], 1),
        (&["restore", &file, "--dry-run"], 2),
        (&["restore", &file, "--existing=replace"], 2),
    ] {
        assert_eq!(command(&node, arguments).status.code(), Some(code), "{arguments:?}");
    }
    assert_eq!(ask(&node, "DBSIZE"), "0");
}

/// Eventual mode takes no streams, and this node no long values.
#[test]
fn a_key_that_is_refused_stays_untouched_and_fails_the_restore() {
    let old = NodeProcess::start_with("old", &[], &["--consistency=strong", "--voters=1"]);
    eventually("strong mode", || (ask(&old, "XADD stream 1-1 f v") == "1-1").then_some(()));
    ask(&old, "SET text v");
    ask(&old, "SADD set v");
    ask(&old, &format!("HSET hash short v long {}", "x".repeat(2_000)));
    ask(&old, &format!("RPUSH list{} {}", " short".repeat(600), "x".repeat(2_000)));
    let file = back_up(&old);
    let new = NodeProcess::start_with("new", &[], &["--max-value=1KiB"]);
    ask(&new, "RPUSH list own");
    let partial = command(&new, &["restore", &file, "--as-new", "--existing=replace"]);
    assert_eq!(partial.status.code(), Some(1));
    assert!(partial.stderr.contains("could not copy 3 keys"), "{}", partial.stderr);
    let reads = ["GET text", "SMEMBERS set", "EXISTS hash stream", "LRANGE list 0 -1"];
    assert_eq!(reads.map(|read| ask(&new, read)), ["v", "v", "0", "own"]);
}

everywhere!(a_large_key_is_whole_or_untouched);

/// The key exceeds a transaction of strong mode. Each mode refuses the last element of the second backup.
fn a_large_key_is_whole_or_untouched(setup: Setup) {
    let fleet = setup.start(1, &["--durability=none", "--max-value=2MiB"]);
    let (node, old) =
        (&fleet.nodes[0], NodeProcess::start_with("old", &[], &["--durability=none"]));
    let push = |mebibytes: usize| old.ask(&["RPUSH", "large", &"x".repeat(mebibytes << 20)]);
    (0..16).for_each(|_| _ = push(1));
    ask(&old, &format!("PEXPIREAT large {LATER}"));
    let file = back_up(&old);
    for existing in ["--existing=skip", "--existing=replace"] {
        assert_eq!(restore(node, &file, &[existing])["copied"], 1);
        let found = ["KEYS *", "LLEN large", "PEXPIRETIME large"].map(|read| ask(node, read));
        assert_eq!(found, ["large", "16", &LATER.to_string()]);
        ask(node, "SET large own");
    }

    push(17);
    run(&old, &["backup", &file, "--overwrite"]);
    let refused = command(node, &["restore", &file, "--as-new", "--existing=replace"]);
    assert_eq!(refused.status.code(), Some(1), "{}", refused.stderr);
    assert_eq!([ask(node, "KEYS *"), ask(node, "GET large")], ["large", "own"]);
}

everywhere!(an_unfinished_key_keeps_what_clients_wrote);

/// The marker is that of a killed 0.6.0.
fn an_unfinished_key_keeps_what_clients_wrote(setup: Setup) {
    let fleet = setup.start(1, &["--durability=none"]);
    let node = &fleet.nodes[0];
    let write = |writes: &[&str]| pipeline(node, writes.iter().map(|it| (*it).to_owned()));
    write(&["RPUSH list 1 2 3", "SET other 1"]);
    let file = back_up(node);
    write(&["FLUSHALL", "RPUSH list 1", "SET quorumor:import:unfinished list"]);
    assert_eq!(restore(node, &file, &["--prefix=other"])["copied"], 1);
    assert_eq!(ask(node, "LRANGE list 0 -1"), "1");
    assert_eq!(restore(node, &file, &[])["copied"], 1);
    assert_eq!([ask(node, "LRANGE list 0 -1"), ask(node, "DBSIZE")], ["1 2 3", "2"]);

    write(&["SET list own", "SET quorumor:import:unfinished list"]);
    assert_eq!(restore(node, &file, &[])["skipped"], 2);
    assert_eq!([ask(node, "GET list"), ask(node, "DBSIZE")], ["own", "2"]);
}

#[test]
fn restores_on_both_sides_of_a_cut_merge_into_one() {
    for is_partitioned in [false, true] {
        let fleet = Setup { is_partitioned, is_strong: false }.start(2, &["--allow-faults"]);
        let [one, other] = &fleet.nodes[..] else { unreachable!() };
        fleet.nodes.iter().for_each(await_highest_level);
        let old = NodeProcess::start_with("old", &[], &["--durability=none"]);
        pipeline(&old, (0..20).map(|n| format!("RPUSH list:{n} a b a")));
        let file = back_up(&old);

        run(one, &["link", "cut", "n0", "n1"]);
        // A shard's first replica may be the other node, until that counts as down.
        fleet.await_serving();
        assert_eq!(ask(one, "LPUSH list:0 before"), "1");
        assert_eq!(restore(one, &file, &[])["copied"], 19);
        assert_eq!(restore(other, &file, &[])["copied"], 20);
        assert_eq!([ask(one, "RPUSH list:1 behind"), ask(other, "RPUSH list:2 after")], ["4", "4"]);
        run(one, &["link", "heal"]);

        let reads: Vec<_> = (0..20).map(|n| format!("LRANGE list:{n} 0 -1")).collect();
        let mut expected = vec!["before a b a", "a b a behind", "a b a after"];
        expected.resize(20, "a b a");
        for node in &fleet.nodes {
            run(node, &["status", "--wait-converged", "60s"]);
            let lists: Vec<_> = replies(node, &reads).into_iter().map(Reply::text).collect();
            assert_eq!(lists, expected);
        }
    }
}
