//! Rolling upgrades from the previous release to this build, with real processes under load.
//!
//! `tests/full upgrade` runs them. They build the release from the git
//! history, unless `QUORUMOR_TEST_RELEASED` names its program.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use std::{env, fs, thread};

use super::{NEW_LEVEL, OLD_LEVEL};
use crate::common::watch::Watch;
use crate::common::{
    Client, Launch, NodeProcess, PROGRAM, Reply, eventually, free_port, quorumor, succeed,
};

/// The commit of 0.12.0.
const COMMIT: &str = "1414cfd2";

/// One more than the replicas and the voters, so that some shards are held by upgraded nodes only.
const NODES: usize = 4;
const PARTITIONED: &[&str] = &["--shards=12", "--replicas=3"];

/// The writes that each node must acknowledge between two restarts.
const WRITES_PER_STEP: usize = 20;

/// A writer's pause after each round, which bounds the data to verify.
const PAUSE: Duration = Duration::from_millis(10);

/// The sizes of the large values. Each writer stores one per step, so that a slow node can catch up.
const LARGE_BYTES: [usize; 4] = [20_000, 1_000_000, 70_000, 300_000];

const SCRIPT: &str = "return redis.call('RPUSH', KEYS[1], ARGV[1])";

/// What applications do with keys that expire. All writers use the same keys, and draw the scripts at random.
const EXPIRING: [(&str, &str); 8] = [
    (
        "list",
        "redis.call('DEL', KEYS[1]) redis.call('RPUSH', KEYS[1], 'a', 'b') redis.call('EXPIRE', KEYS[1], 900)",
    ),
    ("set", "redis.call('SADD', KEYS[1], 'a') redis.call('EXPIRE', KEYS[1], 900)"),
    ("limit", "if redis.call('INCR', KEYS[1]) == 1 then redis.call('EXPIRE', KEYS[1], 900) end"),
    ("session", "redis.call('HSET', KEYS[1], 'a', 'b') redis.call('EXPIRE', KEYS[1], 900)"),
    ("list", "redis.call('DEL', KEYS[1])"),
    ("set", "redis.call('SREM', KEYS[1], 'a')"),
    ("limit", "redis.call('DEL', KEYS[1])"),
    ("session", "redis.call('PERSIST', KEYS[1])"),
];

/// How many keys of each of those kinds there are.
const EXPIRING_KEYS: usize = 5;

static RELEASED: LazyLock<PathBuf> =
    LazyLock::new(|| match env::var_os("QUORUMOR_TEST_RELEASED") {
        Some(program) => fs::canonicalize(program).expect("QUORUMOR_TEST_RELEASED names a file"),
        None => build_release(),
    });

/// Builds [`COMMIT`] in the profile of this test, and returns the program's path.
fn build_release() -> PathBuf {
    let scratch = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let source = scratch.join(COMMIT);
    fs::create_dir_all(&source).unwrap();
    let archive = source.join("source.tar");
    let mut git = Command::new("git");
    succeed(git.args(["-C", env!("CARGO_MANIFEST_DIR"), "archive", COMMIT, "-o"]).arg(&archive));
    succeed(Command::new("tar").arg("-xf").arg(archive).current_dir(&source));

    let (profile, folder) =
        if cfg!(debug_assertions) { ("dev", "debug") } else { ("release", "release") };
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--target-dir=target", "--profile", profile]);
    // Shares the compiled dependencies. The program goes to its own target directory.
    cargo.env("CARGO_BUILD_BUILD_DIR", scratch.parent().unwrap());
    // Build scripts that watch the variables of `cargo test` would run again.
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    assert!(cargo.current_dir(&source).status().unwrap().success(), "cannot build {COMMIT}");
    source.join("target").join(folder).join("quorumor")
}

fn large_value(key: &str, bytes: usize) -> String {
    key.repeat(bytes / key.len())
}

/// What one writer was told. Each write carries an id that no other round uses.
#[derive(Default)]
struct Acknowledged {
    keys: Vec<String>,
    /// The key and size of each large value.
    large: Vec<(String, usize)>,
    /// The size of the large value that has yet to be acknowledged.
    large_due: Option<usize>,
    increments: usize,
    /// Increments that failed, and may or may not have been applied.
    increments_in_doubt: usize,
    scripts: Vec<String>,
    entries: Vec<String>,
}

/// A thread that writes through one node whenever the node runs.
struct Writer {
    acknowledged: Arc<Mutex<Acknowledged>>,
    is_over: Arc<AtomicBool>,
    thread: thread::JoinHandle<()>,
}

impl Writer {
    fn start(address: SocketAddr, is_strong: bool) -> Self {
        let (acknowledged, is_over) = (Arc::default(), Arc::new(AtomicBool::new(false)));
        let (shared, stop) = (Arc::clone(&acknowledged), Arc::clone(&is_over));
        let thread = thread::spawn(move || {
            let mut client = None;
            for round in (0_u64..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                let id = format!("{}-{round}", address.port());
                client = client.or_else(|| Client::try_connect(address).ok());
                client.take_if(|client| write_round(client, &id, is_strong, &shared).is_none());
                thread::sleep(PAUSE);
            }
        });
        Self { acknowledged, is_over, thread }
    }

    fn increments(&self) -> usize {
        self.acknowledged.lock().unwrap().increments
    }

    fn finish(self) -> Acknowledged {
        self.is_over.store(true, Ordering::SeqCst);
        self.thread.join().unwrap();
        std::mem::take(&mut self.acknowledged.lock().unwrap())
    }
}

/// Makes one write of each kind, up to the first that fails.
fn write_round(
    client: &mut Client,
    id: &str,
    is_strong: bool,
    acknowledged: &Mutex<Acknowledged>,
) -> Option<()> {
    let mut write = |request: &[&str]| {
        client.try_ask(request).ok().filter(|reply| !matches!(reply, Reply::Error(_)))
    };
    write(&["SET", id, id])?;
    acknowledged.lock().unwrap().keys.push(id.to_owned());
    let large_due = acknowledged.lock().unwrap().large_due;
    if let Some(bytes) = large_due {
        let key = format!("large-{id}");
        write(&["SET", &key, &large_value(&key, bytes)])?;
        let mut acknowledged = acknowledged.lock().unwrap();
        acknowledged.large.push((key, bytes));
        acknowledged.large_due = None;
    }
    if is_strong {
        write(&["EVAL", SCRIPT, "1", "scripted", id])?;
        acknowledged.lock().unwrap().scripts.push(id.to_owned());
        write(&["XADD", "stream", "*", "id", id])?;
        acknowledged.lock().unwrap().entries.push(id.to_owned());
    }
    let (kind, script) = EXPIRING[fastrand::usize(..EXPIRING.len())];
    let key = format!("{kind}{}", fastrand::usize(..EXPIRING_KEYS));
    write(&["EVAL", script, "1", &key])?;
    if kind == "session" {
        write(&["EXPIRE", &key, "800"])?;
    }
    let reply = write(&["INCR", "counter"]);
    match reply {
        Some(_) => acknowledged.lock().unwrap().increments += 1,
        None => acknowledged.lock().unwrap().increments_in_doubt += 1,
    }
    reply.map(drop)
}

fn begin_large_writes(writers: &[Writer]) {
    for (at, writer) in writers.iter().enumerate() {
        let mut acknowledged = writer.acknowledged.lock().unwrap();
        let turn = at + acknowledged.large.len();
        acknowledged.large_due = Some(LARGE_BYTES[turn % LARGE_BYTES.len()]);
    }
}

fn await_progress(writers: &[Writer]) {
    let goals: Vec<_> = writers.iter().map(|it| it.increments() + WRITES_PER_STEP).collect();
    for (at, (writer, goal)) in writers.iter().zip(goals).enumerate() {
        eventually(&format!("writes through n{at}"), || {
            (writer.increments() >= goal).then_some(())
        });
    }
}

/// The node serves every acknowledged write, and has applied none twice.
fn assert_nothing_lost(node: &NodeProcess, all: &[Acknowledged]) {
    for keys in all.iter().flat_map(|it| it.keys.chunks(500)) {
        let request: Vec<_> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        eventually("all keys", || (node.ask(&request).text() == keys.join(" ")).then_some(()));
    }
    for (key, bytes) in all.iter().flat_map(|it| &it.large) {
        let value = large_value(key, *bytes);
        eventually(key, || (node.ask(&["GET", key]).text() == value).then_some(()));
    }
    let least: usize = all.iter().map(|it| it.increments).sum();
    let in_doubt: usize = all.iter().map(|it| it.increments_in_doubt).sum();
    let count = eventually(&format!("a count of {least}"), || {
        node.ask(&["GET", "counter"]).text().parse().ok().filter(|it: &usize| *it >= least)
    });
    assert!(count <= least + in_doubt, "{count} after {least} increments, {in_doubt} in doubt");

    let scripts: Vec<_> = all.iter().flat_map(|it| &it.scripts).collect();
    let entries: Vec<_> = all.iter().flat_map(|it| &it.entries).collect();
    for (request, ids) in
        [(["LRANGE", "scripted", "0", "-1"], scripts), (["XRANGE", "stream", "-", "+"], entries)]
    {
        let stored = eventually(request[0], || match node.ask(&request) {
            Reply::List(items) => Some(items.into_iter().map(Reply::text).collect::<Vec<_>>()),
            _ => None,
        });
        let distinct: BTreeSet<_> = stored.iter().filter_map(|it| it.rsplit(' ').next()).collect();
        assert_eq!(distinct.len(), stored.len(), "{request:?} has duplicates");
        let lost: Vec<_> = ids.iter().filter(|id| !distinct.contains(id.as_str())).collect();
        assert!(lost.is_empty(), "{request:?} at {} lacks {lost:?}", node.name());
    }
}

/// Reads the keys that the scripts in `EXPIRING` write.
fn expiring_keys(node: &NodeProcess) -> Vec<String> {
    let reads = ["LRANGE list# 0 -1", "SMEMBERS set#", "GET limit#", "HGETALL session#"];
    let read = |line: String| {
        let words = Vec::from_iter(line.split(' '));
        format!("{} until {}", node.ask(&words).text(), node.ask(&["PEXPIRETIME", words[1]]).text())
    };
    let lines =
        (0..EXPIRING_KEYS).flat_map(|key| reads.map(|it| it.replace('#', &key.to_string())));
    lines.map(read).collect()
}

/// The cluster's level at this node, then that of each replica.
fn levels(node: &NodeProcess) -> Vec<u8> {
    let wire = &node.status()["wire"];
    let all = [wire].into_iter().chain(wire["shards"].as_array().into_iter().flatten());
    all.map(|it| serde_json::from_value(it["level"].clone()).unwrap()).collect()
}

/// The `watch` of either release sees the keys of all shards, at a node of either.
fn assert_watched(nodes: &[NodeProcess]) {
    let at =
        |program| nodes.iter().map(move |node| Watch::start_program(program, node, &["watched"]));
    let watches: Vec<_> =
        [RELEASED.as_path(), Path::new(PROGRAM)].into_iter().flat_map(at).collect();
    for number in 0..40 {
        assert_eq!(nodes[0].ask(&["SET", &format!("watched{number}"), "v"]).text(), "OK");
    }
    for watch in watches {
        let text = watch.read_until("out", r#""value":"v""#, 40);
        assert_eq!(text.lines().count(), 40, "{text}");
    }
}

fn start_released(flags: &[&str]) -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    let program = RELEASED.clone();
    for at in 0..NODES {
        let own = |flag| format!("--{flag}=127.0.0.1:{}", free_port());
        let mut arguments = vec![own("listen"), own("resp"), own("http")];
        arguments.extend(nodes.iter().map(|node| format!("--peer={}", node.listen)));
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let launch = Launch { name: format!("n{at}"), arguments, ..Launch::default() };
        let mut node = NodeProcess::prepare(launch);
        node.program.clone_from(&program);
        node.start_again(&[]);
        nodes.push(node);
    }
    for node in &nodes {
        node.await_ready();
        assert_eq!(node.status()["wire"]["max"], OLD_LEVEL, "{program:?} is another release");
    }
    nodes
}

fn upgrade(mode: &str, layout: &[&str]) {
    // One cluster of unoptimized nodes under load is enough for a small machine.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    // Links within one machine carry stripes only if they are emulated.
    let mut nodes = start_released(&[&["--consistency", mode, "--profile=lan"], layout].concat());
    let writers: Vec<_> = nodes.iter().map(|it| Writer::start(it.resp, mode == "strong")).collect();
    let (old, new) = (RELEASED.as_path(), Path::new(PROGRAM));
    // The fourth step is a rollback, when only one other node still runs the release.
    for (at, program) in [(0, new), (1, new), (2, new), (1, old), (1, new), (3, new)] {
        await_progress(&writers);
        for node in &nodes {
            let levels = levels(node);
            assert!(levels.iter().all(|it| *it == OLD_LEVEL), "{}: {levels:?}", node.name());
        }
        begin_large_writes(&writers);
        nodes[at].end();
        nodes[at].program = program.to_owned();
        nodes[at].start_again(&[]);
        nodes[at].await_ready();
        if program == old {
            await_progress(&writers);
            assert_watched(&nodes);
        }
    }
    let replicas = if layout.is_empty() { 0 } else { 12 * 3 };
    eventually("the new level at every node and replica", || {
        let levels: Vec<_> = nodes.iter().flat_map(levels).collect();
        (levels == vec![NEW_LEVEL; NODES + replicas]).then_some(())
    });
    begin_large_writes(&writers);
    await_progress(&writers);
    let acknowledged: Vec<_> = writers.into_iter().map(Writer::finish).collect();

    let other = if mode == "strong" { "eventual" } else { "strong" };
    for mode in [mode, other, mode] {
        succeed(quorumor().args(["mode", mode]).arg(nodes[0].http.to_string()));
        for node in &nodes {
            eventually(mode, || (node.status()["consistency"] == mode).then_some(()));
            assert_nothing_lost(node, &acknowledged);
            eventually("equal TTLs", || {
                (expiring_keys(node) == expiring_keys(&nodes[0])).then_some(())
            });
            assert_eq!(node.status()["frames_damaged"], 0);
        }
    }
}

#[test]
#[ignore = "builds the previous release"]
fn eventual_unpartitioned() {
    upgrade("eventual", &[]);
}

#[test]
#[ignore = "builds the previous release"]
fn strong_unpartitioned() {
    upgrade("strong", &[]);
}

#[test]
#[ignore = "builds the previous release"]
fn eventual_partitioned() {
    upgrade("eventual", PARTITIONED);
}

#[test]
#[ignore = "builds the previous release"]
fn strong_partitioned() {
    upgrade("strong", PARTITIONED);
}
