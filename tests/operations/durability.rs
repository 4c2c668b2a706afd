//! What a peer promises about its data directory, held against real processes.
//!
//! `docs/durability.md` says what is kept at each durability; each promise has its test here, by the same
//! words.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::fleet::{self, Fleet};
use crate::common::needs::{privileged, tool};
use crate::common::{
    Client, HungDisk, Launch, NodeProcess, PATIENCE, Reply, eventually, finish, quorumor,
};
use crate::harness::Setup;

/// What a node that does not sync was told of so long ago is with the system, however busy the machine
/// is: a hundred times of what the manual names.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(1);

/// Writes numbered keys one after the other until the node is gone; answers when each was acknowledged.
fn write_until_gone(door: SocketAddr, writer: usize, begun: &AtomicBool) -> Vec<Instant> {
    let mut client = Client::connect(door);
    let mut told = Vec::new();
    loop {
        let key = format!("{writer}:{}", told.len());
        let request = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$3\r\nyes\r\n", key.len());
        let reply = client.try_send(request.as_bytes()).and_then(|()| client.reply());
        if !matches!(reply, Ok(Reply::Simple(_))) {
            return told;
        }
        told.push(Instant::now());
        begun.store(true, Ordering::Release);
    }
}

/// What became of one client's writes.
#[derive(Debug)]
struct Fate {
    /// How many were acknowledged.
    told: usize,
    /// How many of these longer than [`HANDED_OVER_WITHIN`] before the kill.
    settled: usize,
    /// How many of these are still there.
    kept: usize,
}

/// Kills a node under the writes of several clients, at least so long after the first, and starts it
/// again.
fn killed_under_writes(node: &mut NodeProcess, life: Duration) -> Vec<Fate> {
    let begun = AtomicBool::new(false);
    let door = node.resp;
    let (killed_at, told) = thread::scope(|scope| {
        let writers: Vec<_> = (0..8)
            .map(|writer| {
                let begun = &begun;
                scope.spawn(move || write_until_gone(door, writer, begun))
            })
            .collect();
        eventually("the first write", || begun.load(Ordering::Acquire).then_some(()));
        let begun_at = Instant::now();
        let mut client = node.client();
        eventually("some thousand writes", || match client.ask(&["DBSIZE"]) {
            Reply::Integer(size) => (size > 2_000 && begun_at.elapsed() >= life).then_some(()),
            _ => None,
        });
        let killed_at = Instant::now();
        node.kill();
        let told = writers.into_iter().map(|writer| writer.join().expect("no panic"));
        (killed_at, told.collect::<Vec<_>>())
    });
    node.start_again(&[]);
    let mut client = node.client();
    let mut fate = |(writer, told): (usize, &Vec<Instant>)| {
        let has = |number: &usize| {
            client.ask(&["GET", &format!("{writer}:{number}")]) == Reply::Bulk("yes".into())
        };
        let kept = (0..told.len()).filter(has).count();
        let settled = told.partition_point(|heard| *heard + HANDED_OVER_WITHIN < killed_at);
        Fate { told: told.len(), settled, kept }
    };
    told.iter().enumerate().map(&mut fate).collect()
}

/// Nothing that was acknowledged is lost when the process is killed, ever and again.
#[test]
fn always_keeps_what_was_acknowledged() {
    let mut node = NodeProcess::start_with("always", &[], &["--durability", "always"]);
    for _ in 0..3 {
        for Fate { told, kept, .. } in killed_under_writes(&mut node, Duration::ZERO) {
            assert_eq!(told, kept, "of {told} acknowledged writes {kept} are left");
        }
        assert_eq!(node.ask(&["SET", "after", "again"]), Reply::Simple("OK".into()));
        assert_eq!(node.ask(&["GET", "after"]), Reply::Bulk("again".into()));
        for writer in 0..8 {
            // The next round counts again.
            let mut client = node.client();
            for number in 0..20_000 {
                if client.ask(&["DEL", &format!("{writer}:{number}")]) == Reply::Integer(0) {
                    break;
                }
            }
        }
    }
}

/// Kills all nodes at a random moment, under writers at each of them. No flag names a durability.
fn default_flags_keep_what_was_acknowledged(size: usize, flags: &[&str]) {
    let seed = crate::common::seed();
    let (mut rng, mut fleet) = (fastrand::Rng::with_seed(seed), Fleet::start(size, flags));
    for round in 0..4 {
        let (begun, first_writer) = (AtomicBool::new(false), round * 2 * size);
        let told: Vec<_> = thread::scope(|scope| {
            let write = |writer: usize| {
                let (address, begun) = (fleet.nodes[writer % size].resp, &begun);
                scope.spawn(move || write_until_gone(address, writer, begun))
            };
            let writers: Vec<_> = (first_writer..first_writer + 2 * size).map(write).collect();
            eventually("the first write", || begun.load(Ordering::Acquire).then_some(()));
            thread::sleep(Duration::from_millis(rng.u64(100..600)));
            fleet.nodes.iter_mut().for_each(NodeProcess::kill);
            writers.into_iter().map(|writer| writer.join().expect("no panic").len()).collect()
        });
        fleet.nodes.iter_mut().for_each(|node| node.start_again(&[]));
        fleet.await_ready();
        fleet.await_serving();
        let mut client = fleet.nodes[round % size].client();
        for (writer, count) in (first_writer..).zip(told) {
            for key in (0..count).map(|number| format!("{writer}:{number}")) {
                eventually(&format!("{key} of {count}, with seed {seed}"), || {
                    (client.ask(&["GET", &key]) == Reply::Bulk("yes".into())).then_some(())
                });
            }
        }
    }
}

#[test]
fn default_flags_survive_a_kill_alone() {
    default_flags_keep_what_was_acknowledged(1, &[]);
}

#[test]
fn default_flags_survive_a_kill_of_all_peers() {
    default_flags_keep_what_was_acknowledged(3, &[]);
}

#[test]
fn default_flags_survive_a_kill_with_shards() {
    default_flags_keep_what_was_acknowledged(3, &["--shards=4", "--replicas=2"]);
}

/// A peer has a write whose sync hangs, also if many clients wait for it.
#[test]
fn pushes_do_not_wait_for_the_sync() {
    let fleet = Fleet::start(2, &["--interval=1h"]);
    let _hung = HungDisk::of(&fleet.nodes[0]);
    let mut clients = Vec::from_iter((0..16).map(|_| fleet.nodes[0].client()));
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(format!("SET {number} yes\r\n").as_bytes());
    }
    eventually("the pushes", || {
        (fleet.nodes[1].ask(&["DBSIZE"]) == Reply::Integer(16)).then_some(())
    });
}

/// The writer syncs for each write. Its peer evicts a key for each, and still syncs only by the interval.
#[test]
fn only_a_client_s_write_causes_a_sync() {
    let writer = NodeProcess::start("writer", &[]);
    let flags = ["--max-memory=4MiB", "--maxmemory-policy=allkeys-lru", "--sync-interval=10m"];
    let peer = NodeProcess::start_with("peer", &[writer.listen], &flags);
    peer.await_ready();
    let syncs = |node: &NodeProcess| node.status()["storage"]["syncs"].as_u64().expect("a count");
    let (before, mut client, value) =
        ([&writer, &peer].map(syncs), writer.client(), ".".repeat(50_000));
    for number in 0..300 {
        assert_eq!(client.ask(&["SET", &number.to_string(), &value]).text(), "OK");
        // Each eviction is then a write of its own.
        thread::sleep(Duration::from_millis(10));
    }
    eventually("evictions", || {
        matches!(peer.ask(&["DBSIZE"]), Reply::Integer(..100)).then_some(())
    });
    let (at_writer, at_peer) = (syncs(&writer) - before[0], syncs(&peer) - before[1]);
    assert!(at_writer >= 300 && at_peer < 30, "{at_writer} and {at_peer} syncs");
}

fn await_stall(node: &NodeProcess) {
    eventually("the stall to be reported", || {
        node.get("/ready").contains("has not finished a write").then_some(())
    });
}

/// Once a sync has stalled, a write is refused before it is applied, and so is a delete.
#[test]
fn a_stalled_disk_refuses_all_writes() {
    let node = NodeProcess::start("hung", &[]);
    assert_eq!(node.ask(&["SET", "before", "yes"]).text(), "OK");
    let (hung, mut first) = (HungDisk::of(&node), node.client());
    first.send(b"SET first yes\r\n");
    await_stall(&node);
    for request in [&["SET", "before", "no"][..], &["DEL", "before"], &["FLUSHALL"]] {
        let reply = node.ask(request);
        assert!(matches!(&reply, Reply::Error(text) if text.starts_with("MISCONF")), "{reply:?}");
    }
    assert_eq!(node.ask(&["GET", "before"]).text(), "yes");
    assert!(first.reply().expect("a reply in time").text().starts_with("UNKNOWN"));
    drop(hung);
    eventually("a write", || (node.ask(&["DEL", "before"]) == Reply::Integer(1)).then_some(()));
}

/// `MISCONF` would tell the client that it may repeat the increment, and 0 that the key is gone for good.
fn no_reply_relies_on_a_write_that_the_disk_lacks(setup: Setup) {
    let fleet = setup.start(1, &[]);
    let node = &fleet.nodes[0];
    assert_eq!(node.ask(&["SET", "doomed", "yes"]).text(), "OK");
    let (hung, mut clients) = (HungDisk::of(node), [(); 3].map(|()| node.client()));
    clients[0].send(b"INCR n\r\nECHO next\r\n");
    clients[1].send(b"DEL doomed\r\n");
    if !setup.is_strong {
        eventually("the delete", || (node.ask(&["GET", "doomed"]) == Reply::Nothing).then_some(()));
    }
    clients[2].send(b"DEL doomed\r\n");
    let replies = clients.each_mut().map(|client| client.reply().expect("a reply"));
    let has_code =
        |reply: &Reply, code| matches!(reply, Reply::Error(text) if text.starts_with(code));
    assert!(has_code(&replies[0], "UNKNOWN"), "{replies:?}");
    assert!(replies.iter().all(|it| matches!(it, Reply::Error(_))), "{replies:?}");
    assert_eq!(clients[0].reply().expect("a reply").text(), "next");
    drop(hung);
    eventually("a write", || (node.ask(&["DEL", "missing"]) == Reply::Integer(0)).then_some(()));
    assert_eq!(node.ask(&["INCR", "n"]), Reply::Integer(2));
}

everywhere!(no_reply_relies_on_a_write_that_the_disk_lacks);

/// Every shard keeps a majority, so that all writes at all nodes succeed.
fn other_replicas_take_a_stalled_disk_s_writes(mode: &str) {
    let fleet = Fleet::start(4, &["--shards=12", "--replicas=3"]);
    fleet.await_rest();
    fleet::switch(&fleet.nodes[0], &[mode]);
    fleet.nodes.iter().for_each(|node| fleet::await_mode(node, mode));
    let _hung = HungDisk::of(&fleet.nodes[0]);
    let mut first = fleet.nodes[0].client();
    (0..30).for_each(|number| first.send(format!("SET first:{number} yes\r\n").as_bytes()));
    await_stall(&fleet.nodes[0]);
    for node in &fleet.nodes {
        for key in (0..30).map(|number| format!("{}:{number}", node.name())) {
            assert_eq!(node.ask(&["SET", &key, "yes"]), Reply::Simple("OK".into()), "{key}");
            assert_eq!(node.ask(&["DEL", &key]), Reply::Integer(1), "{key}");
        }
    }
}

#[test]
fn other_replicas_take_a_stalled_disk_s_writes_in_eventual_mode() {
    other_replicas_take_a_stalled_disk_s_writes("eventual");
}

#[test]
fn other_replicas_take_a_stalled_disk_s_writes_in_strong_mode() {
    other_replicas_take_a_stalled_disk_s_writes("strong");
}

/// What is left after a kill is what was written up to some moment: of each client's writes the first
/// ones, without a gap. That moment is shortly before the kill, since what is written is handed to the
/// system at once and not only when it is synced: here it never is.
#[test]
fn interval_keeps_a_beginning() {
    let more = ["--durability", "interval", "--sync-interval", "10m"];
    let mut node = NodeProcess::start_with("interval", &[], &more);
    let fates = killed_under_writes(&mut node, HANDED_OVER_WITHIN * 2);
    let mut client = node.client();
    for (writer, Fate { settled, kept, .. }) in fates.iter().enumerate() {
        for number in 0..*kept {
            let reply = client.ask(&["GET", &format!("{writer}:{number}")]);
            assert_eq!(reply, Reply::Bulk("yes".into()), "{writer}:{number} of {kept}");
        }
        assert!(kept >= settled, "{writer}: {fates:?}");
    }
    assert!(fates.iter().all(|fate| fate.settled > 0), "too few writes to judge: {fates:?}");
}

/// Where the disk hangs, writes are acknowledged for some seconds more and then no longer, so that no more than
/// these can be lost; reads go on, and when the disk is back so do writes.
#[test]
fn interval_waits_for_a_disk_that_hangs() {
    let node = NodeProcess::start_with("hung", &[], &["--durability", "interval"]);
    assert_eq!(node.ask(&["SET", "before", "yes"]), Reply::Simple("OK".into()));
    let hung = HungDisk::of(&node);
    let mut writer = node.client();
    let began = Instant::now();
    let mut told = Duration::ZERO;
    while writer.ask(&["SET", "during", "yes"]).text() == "OK" {
        told = began.elapsed();
        assert!(told < PATIENCE, "writes are acknowledged that no disk has");
    }
    println!("the last write was acknowledged {told:?} after the disk had hung");
    assert_eq!(node.ask(&["GET", "before"]), Reply::Bulk("yes".into()));
    drop(hung);
    eventually("a write", || (writer.ask(&["SET", "after", "yes"]).text() == "OK").then_some(()));
}

/// A node that always syncs, under strace.
struct Traced {
    node: NodeProcess,
    data: String,
    trace: String,
    _folder: tempfile::TempDir,
}

impl Traced {
    /// With these options of strace.
    fn start(options: &[&str]) -> Self {
        // -D: the program is our child, and not strace.
        let strace = ["strace", "-D", "-f", "-y", "-s", "4096", "-o"];
        privileged(tool("strace").args(&strace[1..]).args(["/dev/null", "true"]));
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().canonicalize().expect("it is there");
        let [data, trace] = ["data", "trace"].map(|name| path.join(name).display().to_string());
        let words = |parts: &[&[&str]]| parts.concat().into_iter().map(str::to_owned).collect();
        let node = NodeProcess::launch(Launch {
            through: words(&[&strace, &[&trace], options, &["--"]]),
            ..Launch::on_loopback("traced", &[], &["--data", &data])
        });
        Self { node, data, trace, _folder: folder }
    }

    /// Ends the node; what it has asked of the system.
    fn end(&mut self) -> String {
        self.node.end();
        let last = format!("{} +++ exited with 0 +++", self.node.id());
        eventually("the end of the trace", || {
            let text = fs::read_to_string(&self.trace).unwrap_or_default();
            text.lines()
                .any(|line| line.split_whitespace().eq(last.split_whitespace()))
                .then_some(text)
        })
    }
}

/// What each thread asked of the system, in its order, as strace tells it: the call and its arguments.
fn calls_by_thread(trace: &str) -> BTreeMap<&str, Vec<(&str, &str)>> {
    let mut threads: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for line in trace.lines() {
        let Some((thread, call)) = line.split_once(' ') else { continue };
        // Where threads come between each other, a call is told when it begins and when it ends.
        if let Some((name, rest)) = call.trim_start().split_once('(')
            && name.chars().all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit())
        {
            threads.entry(thread).or_default().push((name, rest));
        }
    }
    threads
}

/// Checks how files of a folder got their names in one thread; how many of them are segments.
fn named_segments(calls: &[(&str, &str)], folder: &str) -> usize {
    let mut segments = 0;
    for (at, (name, names)) in calls.iter().enumerate() {
        if !name.starts_with("rename") || !names.contains(&format!("\"{folder}/")) {
            continue;
        }
        let from = names.split('"').nth(1).expect("two names in quotes");
        let before = at.checked_sub(1).and_then(|before| calls.get(before));
        let content_first = before.is_some_and(|(name, file)| {
            name.ends_with("sync") && file.contains(&format!("<{from}>"))
        });
        assert!(content_first, "a name was given by {names} after {before:?}");
        let after = calls.get(at + 1);
        let name_next = after
            .is_some_and(|(name, file)| *name == "fsync" && file.contains(&format!("<{folder}>")));
        assert!(name_next, "a name was given by {names}, and then came {after:?}");
        segments += usize::from(from.contains("segment-"));
    }
    segments
}

/// What is in a file is synced before it gets its name, and the name right after: some file systems
/// lose a name whose folder was not synced, though not the one of `power::*`.
#[test]
fn a_name_is_synced_as_its_file_is() {
    let mut traced = Traced::start(&["--trace=rename,renameat,renameat2,fsync,fdatasync"]);
    let mut client = traced.node.client();
    let value = ".".repeat(48 * 1024);
    // The second segment is there, and the third is made.
    for number in 0..100 {
        assert_eq!(client.ask(&["SET", &number.to_string(), &value]), Reply::Simple("OK".into()));
    }
    let text = traced.end();
    let threads = calls_by_thread(&text);
    let segments: usize = threads.values().map(|calls| named_segments(calls, &traced.data)).sum();
    assert!(segments >= 2, "{segments} segments were made:\n{text}");
}

/// Between the write of each value, short or long, and its answer is a sync.
#[test]
fn every_answer_follows_a_sync() {
    let mut traced = Traced::start(&["--trace=write,fdatasync,sendto", "-s", "9000"]);
    let mut client = traced.node.client();
    for number in 0..200 {
        let value = format!("value{number}.").repeat(if number % 70 == 69 { 600 } else { 1 });
        assert_eq!(client.ask(&["SET", "key", &value]), Reply::Simple("OK".into()));
    }
    let (mut answers, mut is_written, mut is_synced) = (0, false, false);
    for line in traced.end().lines() {
        if line.contains("+OK\\r\\n") {
            assert!(is_synced, "answer {answers} came before its sync");
            (answers, is_written, is_synced) = (answers + 1, false, false);
        } else if !is_written && line.contains(&format!("value{answers}.")) {
            is_written = true;
        } else {
            is_synced |= is_written && line.contains("fdatasync");
        }
    }
    assert_eq!(answers, 200);
}

/// A node that ends in order keeps everything; each life writes as another origin.
#[test]
fn an_orderly_end_loses_nothing() {
    let mut node = NodeProcess::start("orderly", &[]);
    assert_eq!(node.ask(&["SET", "k", "v"]), Reply::Simple("OK".into()));
    let origin = |node: &NodeProcess| node.status()["origin"].clone();
    let before = origin(&node);
    node.end();
    node.start_again(&[]);
    assert_eq!(node.ask(&["GET", "k"]), Reply::Bulk("v".into()));
    assert_ne!(origin(&node), before, "the directory might be a copy");
    node.kill();
    node.start_again(&[]);
    assert_eq!(node.ask(&["GET", "k"]), Reply::Bulk("v".into()));
}

/// Every file that the node needs fits the limit. Only its probe for a quota would not.
#[test]
fn a_limit_on_file_sizes_does_not_end_a_node() {
    let through = ["prlimit", "--fsize=16000000"].map(str::to_owned).into();
    let node = NodeProcess::launch(Launch { through, ..Launch::on_loopback("limited", &[], &[]) });
    fleet::pipeline(&node, (0..400).map(|it| format!("SET k{} {}", it % 20, "x".repeat(50_000))));
    assert_eq!(node.ask(&["DBSIZE"]), Reply::Integer(20));
}

/// In memory only: gone with the process, and filled by the others.
#[test]
fn none_keeps_nothing_but_the_others_do() {
    let first = NodeProcess::start_with("first", &[], &["--durability", "none"]);
    let peers = [first.listen];
    let mut second = NodeProcess::start_with("second", &peers, &["--durability", "none"]);
    assert_eq!(second.ask(&["SET", "k", "v"]), Reply::Simple("OK".into()));
    eventually("the write to get around", || {
        (first.ask(&["GET", "k"]) == Reply::Bulk("v".into())).then_some(())
    });
    assert!(!second.folder().join("quorumor-data").exists());
    second.kill();
    second.start_again(&[]);
    eventually("the write to come back", || {
        (second.ask(&["GET", "k"]) == Reply::Bulk("v".into())).then_some(())
    });
}

/// Here `fdatasync` stands in for the `F_FULLFSYNC` of macOS, which an SMB share refuses.
#[test]
fn a_sync_that_is_not_supported_falls_back_to_fsync() {
    crate::common::needs::require("strace");
    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
    let node = NodeProcess::launch(Launch {
        name: "mac".to_owned(),
        through: words(
            "strace -D -f -qq -o /dev/null --trace=fdatasync --inject=fdatasync:error=EOPNOTSUPP",
        ),
        arguments: words("--listen 127.0.0.1:0 --resp 0 --http 0 --durability always"),
        ..Launch::default()
    });
    assert_eq!(node.ask(&["SET", "k", "v"]).text(), "OK");
}

/// Two processes never share a directory; the second is told who has it.
#[test]
fn a_directory_has_one_owner() {
    let node = NodeProcess::start("owner", &[]);
    let mut second = quorumor();
    second.args(["node", "--listen", "127.0.0.1:0", "--resp", "127.0.0.1:0"]);
    second.args(["--http", "127.0.0.1:0"]).current_dir(node.folder());
    let finished = finish(&mut second);
    assert_eq!(finished.status.code(), Some(1));
    assert!(finished.stderr.contains("quorumor-data"), "{}", finished.stderr);
    assert!(finished.stderr.contains(&node.id().to_string()), "{}", finished.stderr);
}

/// A peer that is alone forgets what was deleted: nobody else can bring it back.
#[test]
fn a_peer_by_itself_forgets_its_deletions() {
    let node = NodeProcess::start("alone", &[]);
    assert_eq!(node.ask(&["SET", "k", "v"]), Reply::Simple("OK".into()));
    assert_eq!(node.ask(&["DEL", "k"]), Reply::Integer(1));
    eventually("the tombstone to be collected", || {
        (node.status()["tombstones_collected"] == 1).then_some(())
    });
    assert_eq!(node.status()["collection"]["tombstones"], 0);
}
