//! A mirror by `quorumor watch --initial` and one by `Db::mirror` equal what a Redis client reads, whatever happens.
//!
//! `QUORUMOR_TEST_SEED` chooses other commands. Each trial has its own process, because embedded nodes share threads.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_lite::future::block_on;
use quorumor::{Db, Event, Value};
use serde_json::{Value as Json, json};

use crate::common::fleet::{
    Fleet, await_highest_level, await_mode, command, pipeline, run, shards, switch,
};
use crate::common::needs::faketime;
use crate::common::rerun::alone;
use crate::common::watch::Watch;
use crate::common::{Launch, NodeProcess, PATIENCE, Reply, eventually};

/// Each key's type and value, as `[type, value]`.
type Data = BTreeMap<String, Json>;

/// `K` is a key, and `N` a small number. Those that the mode or a key's type refuses change nothing.
const COMMANDS: &str = "SET K N,SET K N PX N1,SET other:N N,INCR K,APPEND K N,DEL K,PEXPIRE K N1,PERSIST K,HSET K N N,\
    HDEL K N,SADD K N,SREM K N,RPUSH K N,LPOP K,ZADD K N N,ZREM K N,RENAME K K,MSET K N K N,MOVE K 1";

#[derive(Default)]
struct Mirror {
    data: Data,
    is_current: bool,
    resets: usize,
}

impl Mirror {
    fn apply(&mut self, event: &Json) {
        let key = || event["key"].as_str().unwrap().to_owned();
        match event["event"].as_str().unwrap() {
            "reset" => *self = Self { resets: self.resets + 1, ..Self::default() },
            "set" => _ = self.data.insert(key(), json!([event["type"], event["value"]])),
            "del" => _ = self.data.remove(&key()),
            "current" => self.is_current = true,
            "gap" => self.is_current = false,
            other => panic!("{other}"),
        }
    }
}

/// An event of `Db` in the form that the command prints.
fn as_json(event: Event) -> Json {
    let text = |bytes: &Vec<u8>| String::from_utf8(bytes.clone()).unwrap();
    let entry = match event {
        Event::Set(entry) => entry,
        Event::Deleted(key) => return json!({ "event": "del", "key": text(&key) }),
        Event::Reset => return json!({ "event": "reset" }),
        Event::Current => return json!({ "event": "current" }),
        _ => return json!({ "event": "gap" }),
    };
    let (kind, value): (_, Json) = match &entry.value {
        Value::String(bytes) => ("string", text(bytes).into()),
        Value::Hash(all) => {
            ("hash", all.iter().map(|(field, it)| json!([text(field), text(it)])).collect())
        }
        Value::List(all) => ("list", all.iter().map(text).collect()),
        Value::Set(all) => ("set", all.iter().map(text).collect()),
        Value::SortedSet(all) => {
            ("zset", all.iter().map(|(it, at)| json!([text(it), at.to_string()])).collect())
        }
        other => panic!("{other:?}"),
    };
    json!({ "event": "set", "key": text(&entry.key), "type": kind, "value": value })
}

/// Reads the store with plain Redis commands. `None` if one fails, or a key has yet to expire.
fn stored(node: &NodeProcess) -> Option<Data> {
    let mut client = node.client();
    let mut ask = |line: String| match client.ask(&Vec::from_iter(line.split(' '))) {
        Reply::Error(_) => None,
        Reply::List(all) => Some(Vec::from_iter(all.into_iter().map(Reply::text))),
        one => Some(vec![one.text()]),
    };
    let keys = ask("KEYS m:*".into())?;
    let read = |key: String| {
        ask(format!("TTL {key}")).filter(|it| *it == ["-1"])?;
        let kind = ask(format!("TYPE {key}"))?.pop()?;
        let mut value = match kind.as_str() {
            "hash" => ask(format!("HGETALL {key}"))?.chunks(2).collect(),
            "zset" => ask(format!("ZRANGE {key} 0 -1 WITHSCORES"))?.chunks(2).collect(),
            "set" => json!(ask(format!("SMEMBERS {key}"))?),
            "list" => json!(ask(format!("LRANGE {key} 0 -1"))?),
            _ => json!(ask(format!("GET {key}"))?.pop()),
        };
        if kind == "hash" || kind == "set" {
            value.as_array_mut()?.sort_by_key(Json::to_string);
        }
        Some((key, json!([kind, value])))
    };
    keys.into_iter().map(read).collect()
}

struct Trial {
    fleet: Fleet,
    rng: Rng,
    /// At node 0.
    watch: Watch,
    by_db: Arc<Mutex<Mirror>>,
}

impl Trial {
    /// Runs `action` while clients write at the `writers`, and then compares. Returns the resets of both mirrors.
    fn step(
        &mut self,
        name: &str,
        writers: [usize; 2],
        action: impl FnOnce(&mut Fleet),
    ) -> [usize; 2] {
        let is_done = Arc::new(AtomicBool::new(false));
        let clients = writers.map(|at| {
            let (mut client, mut rng, is_done) =
                (self.fleet.nodes[at].client(), self.rng.fork(), Arc::clone(&is_done));
            thread::spawn(move || {
                let (commands, mut accepted_after) = (Vec::from_iter(COMMANDS.split(',')), 0);
                for _ in 0..100_000 {
                    let words = rng.choice(&commands).unwrap().split(' ').map(|word| match word {
                        "K" => format!("m:{}", rng.u8(..60)),
                        "N" | "N1" | "other:N" => word.replace('N', &rng.u8(1..6).to_string()),
                        word => word.to_owned(),
                    });
                    client.send((Vec::from_iter(words).join(" ") + "\r\n").as_bytes());
                    let is_accepted = !matches!(client.reply().unwrap(), Reply::Error(_));
                    accepted_after += usize::from(is_accepted && is_done.load(Ordering::Relaxed));
                    if accepted_after == 40 {
                        return;
                    }
                    thread::sleep(Duration::from_millis(2));
                }
                panic!("the node takes no writes");
            })
        });
        action(&mut self.fleet);
        is_done.store(true, Ordering::Relaxed);
        clients.into_iter().for_each(|client| client.join().unwrap());
        let deadline = Instant::now() + PATIENCE;
        loop {
            let (store, mut by_command) =
                (stored(&self.fleet.nodes[writers[0]]), Mirror::default());
            let lines = self.watch.read_until("out", "current", 1);
            lines.lines().for_each(|line| by_command.apply(&serde_json::from_str(line).unwrap()));
            let by_db = self.by_db.lock().unwrap();
            let copies = [&by_command, &by_db].map(|it| it.is_current.then_some(&it.data));
            if store.as_ref().is_some_and(|it| !it.is_empty() && copies == [Some(it); 2]) {
                return [by_command.resets, by_db.resets];
            }
            assert!(
                Instant::now() < deadline,
                "after {name}:\n{}\n{}",
                json!(store),
                json!(copies)
            );
            drop(by_db);
            thread::sleep(Duration::from_millis(100));
        }
    }
}

fn toggle(fleet: &mut Fleet, mode: &str) {
    switch(&fleet.nodes[0], &[mode]);
    fleet.nodes.iter().for_each(|node| await_mode(node, mode));
}

/// With so many keys, strong mode hides them first and deletes them later.
fn flush(fleet: &mut Fleet) {
    pipeline(&fleet.nodes[1], (0..3_000).map(|number| format!("SET m:bulk{number} v")));
    assert_eq!(fleet.nodes[1].ask(&["FLUSHALL", "ASYNC"]).text(), "OK");
}

fn mirrors_equal_the_store(is_partitioned: bool) {
    let (folder, seed) = (tempfile::tempdir().unwrap(), std::env::var("QUORUMOR_TEST_SEED"));
    let fleet = Fleet::start(4, if is_partitioned { &["--shards=4"] } else { &[] });
    fleet.nodes.iter().for_each(await_highest_level);
    pipeline(&fleet.nodes[1], (0..50).map(|number| format!("SET m:{number} before")));
    let builder = Db::builder("db").data_dir(folder.path()).peer(fleet.nodes[0].listen);
    let db = block_on(builder.shards(if is_partitioned { 4 } else { 1 }).start()).unwrap();
    let (mut events, by_db) = (db.mirror("m:"), Arc::<Mutex<Mirror>>::default());
    let written = Arc::clone(&by_db);
    let reader = thread::spawn(move || {
        while let Some(event) = block_on(events.recv()) {
            written.lock().unwrap().apply(&as_json(event));
        }
    });
    let watch = Watch::start(&fleet.nodes[0], &["m:", "--initial"]);
    let mut trial = Trial {
        fleet,
        rng: Rng::with_seed(seed.map_or(1, |it| it.parse().unwrap())),
        watch,
        by_db,
    };
    let at_rest = |fleet: &mut Fleet| {
        eventually("no moves", || {
            (!is_partitioned || shards(&fleet.nodes[0])["at_rest"] == true).then_some(())
        });
    };
    trial.step("the start", [0, 1], at_rest);
    trial.step("a flush", [0, 1], flush);
    trial.step("a switch to strong mode", [0, 1], |fleet| toggle(fleet, "strong"));
    let before = trial.step("a strong flush", [0, 1], flush);
    // Each process fails once, so the primary and the command's own node are among them.
    for at in 0..4 {
        trial.step("a failover", [(at + 1) % 4, (at + 2) % 4], |fleet| {
            fleet.nodes[at].kill();
            await_mode(&fleet.nodes[(at + 1) % 4], "strong");
            fleet.nodes[at].start_again(&[]);
            fleet.await_ready();
        });
    }
    let after = trial.step("a switch back", [0, 1], |fleet| toggle(fleet, "eventual"));
    assert!(after[0] > before[0], "the command has started over");
    trial.step("a member is off", [0, 1], |fleet| fleet.nodes[2].kill());
    trial.step("its return", [0, 1], |fleet| fleet.nodes[2].start_again(&[]));
    trial.step("moves to a new node, and from one that leaves", [0, 1], |fleet| {
        fleet.add();
        fleet.await_ready();
        at_rest(fleet);
        run(&fleet.nodes.remove(3), &["leave"]);
    });
    block_on(db.close());
    reader.join().unwrap();
}

#[test]
fn mirrors_equal_a_replicated_store() {
    alone(|| mirrors_equal_the_store(false));
}

#[test]
fn mirrors_equal_a_partitioned_store() {
    alone(|| mirrors_equal_the_store(true));
}

/// The changes exceed both the node's queue and what it buffers for a subscriber.
#[test]
fn a_suspended_watch_goes_on_and_reports_what_it_lost() {
    use rustix::process::{Pid, Signal, kill_process};
    let node = NodeProcess::start_with("ada", &[], &["--durability=none"]);
    let watch = Watch::start(&node, &[]);
    let signal = |signal| kill_process(Pid::from_child(&watch.0), signal).unwrap();
    signal(Signal::STOP);
    pipeline(&node, (0..12_000).map(|number| format!("SET k{number} {}", "v".repeat(4_000))));
    signal(Signal::CONT);
    assert!(watch.read_until("out", r#""resumed""#, 1).contains(r#""gap""#));
    node.ask(&["SET", "last", "v"]);
    watch.read_until("out", "last", 1);
}

#[test]
fn a_mirror_follows_steps_of_the_clock() {
    let clock = tempfile::NamedTempFile::new().unwrap();
    let set_clock = |offset: &str| std::fs::write(&clock, offset).unwrap();
    set_clock("+0");
    let mut through = ["env", "FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        .map(String::from)
        .to_vec();
    through.push(format!("LD_PRELOAD={}", faketime().display()));
    through.push(format!("FAKETIME_TIMESTAMP_FILE={}", clock.path().display()));
    let node = NodeProcess::launch(Launch { through, ..Launch::on_loopback("ada", &[], &[]) });
    // An absent member keeps the expired key from being purged.
    let mut absent = NodeProcess::start("bob", &[node.listen]);
    eventually("a write at both", || {
        command(&node, &["set", "k", "v", "--wait"]).stdout.find("2 of 2")
    });
    absent.kill();
    node.ask(&["SET", "lease", "v", "EX", "1800"]);
    let watch = Watch::start(&node, &["lease", "--initial"]);
    watch.read_until("out", "current", 1);
    set_clock("+1h");
    watch.read_until("out", r#""del""#, 1);
    set_clock("+0");
    watch.read_until("out", r#""set""#, 2);
    assert_eq!(node.ask(&["GET", "lease"]).text(), "v");
}
