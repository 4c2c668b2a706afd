//! An empty node beside a loaded one: it says how far it is while it is being filled. And one that has
//! to fetch a full copy: it answers no reads until it has.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::fmt::Write as _;
use std::fs;

use crate::common::fleet::{command, run};
use crate::common::{self, NodeProcess, Reply, eventually, succeed};

/// How many keys the loaded node holds, of a hundred bytes each: enough for many parts.
const KEYS: usize = 20_000;

/// A node with all keys.
fn loaded(more: &[&str]) -> NodeProcess {
    let full = NodeProcess::start_with("full", &[], more);
    let mut client = full.client();
    let mut requests = String::new();
    for key in 0..KEYS {
        write!(requests, "SET key:{key:06} {}\r\n", "v".repeat(90)).unwrap();
    }
    client.send(requests.as_bytes());
    for _ in 0..KEYS {
        assert_eq!(client.reply().unwrap(), Reply::Simple("OK".into()));
    }
    full
}

/// While a node is being sent what it lacks, over a link that takes seconds for that, it is not ready.
#[test]
fn who_is_being_filled_is_not_ready() {
    let folder = tempfile::tempdir().unwrap();
    let slow = folder.path().join("slow.toml");
    fs::write(&slow, "description = \"slow\"\n[default]\nbandwidth = \"4 Mbit/s\"\n").unwrap();
    let full = loaded(&["--profile", &slow.display().to_string()]);
    assert!(full.get("/ready").starts_with("HTTP/1.1 200"), "{}", full.get("/ready"));
    let empty = NodeProcess::start("empty", &[full.listen]);
    eventually("it not to be ready", || {
        let said = empty.get("/ready");
        (said.starts_with("HTTP/1.1 503") && said.contains("% received")).then_some(())
    });
    // Writes go on meanwhile, at both.
    for key in 0..100 {
        let (old, new) = (format!("key:{:06}", 2 * key), format!("new:{key}"));
        assert_eq!(full.ask(&["DEL", &old]), Reply::Integer(1));
        assert_eq!(full.ask(&["SET", &new, "v"]), Reply::Simple("OK".into()));
        assert_eq!(empty.ask(&["SET", &format!("{new}:there"), "v"]), Reply::Simple("OK".into()));
    }
    let keys = i64::try_from(KEYS).unwrap() + 100;
    eventually("it to be ready", || empty.get("/ready").starts_with("HTTP/1.1 200").then_some(()));
    for node in [&full, &empty] {
        eventually("all keys", || (node.ask(&["DBSIZE"]) == Reply::Integer(keys)).then_some(()));
        assert_eq!(node.ask(&["GET", "key:000198"]), Reply::Nothing);
    }
}

/// A value of 60 MiB arrives whole at a peer, and so do all small ones that are written behind it.
#[test]
fn a_large_value_arrives_whole() {
    let from = NodeProcess::start("from", &[]);
    let to = NodeProcess::start("to", &[from.listen]);
    assert_eq!(from.ask(&["SET", "first", "v"]), Reply::Simple("OK".into()));
    let shown = |key: &str| (to.ask(&["GET", key]) == Reply::Bulk("v".into())).then_some(());
    eventually("the link", || shown("first"));
    let value = "0123456789abcdef".repeat((60 << 20) / 16);
    assert_eq!(from.ask(&["SET", "large", &value]), Reply::Simple("OK".into()));
    for key in 0..100 {
        assert_eq!(from.ask(&["SET", &format!("small:{key}"), "v"]), Reply::Simple("OK".into()));
    }
    eventually("the small ones", || shown("small:99"));
    let length = i64::try_from(value.len()).unwrap();
    eventually("the large one", || {
        (to.ask(&["STRLEN", "large"]) == Reply::Integer(length)).then_some(())
    });
    assert!(to.ask(&["GET", "large"]) == Reply::Bulk(value), "as it was written");
}

/// The log tells the beginning and the end, and between them at most a line a second; the status tells
/// how far it is in between, and nothing of it afterwards.
#[test]
fn an_empty_node_says_how_far_it_is() {
    let full = loaded(&[]);
    let empty = NodeProcess::start("empty", &[full.listen]);
    let keys = i64::try_from(KEYS).unwrap();
    eventually("all keys", || (empty.ask(&["DBSIZE"]) == Reply::Integer(keys)).then_some(()));
    eventually("the end to be told", || {
        let output = empty.output();
        let told: Vec<&str> = output.lines().filter(|it| it.contains("sync from full")).collect();
        let (last, parts) = told.split_last()?;
        let (first, status) = (parts.first()?, full.status());
        let id = &status["node"].as_str()?[..8];
        assert!(first.contains(&format!("sync from full ({id}): ")), "{first}");
        // The roster counts as well.
        assert!(first.contains(" of about 2000"), "{first}");
        last.contains(" complete: ").then_some(())
    });
    // Another delta with the same may still be on its way.
    let status = eventually("the status to tell nothing of it", || {
        let status = empty.status();
        (status["fill"].is_null() && status["filling"] == false).then_some(status)
    });
    let lines = empty.output().matches(" %, ").count();
    let seconds = status["uptime_seconds"].as_f64().unwrap();
    assert!((lines as f64) <= seconds + 2.0, "{lines} lines in {seconds} s");
    let text = succeed(common::quorumor().args(["status", &empty.http.to_string()]));
    assert!(!text.contains("full sync "), "{text}");
}

/// A node that joins others which have forgotten deletions that it never heard of fetches a full copy. As
/// long as that takes, here over a link of a megabyte per second, it answers reads with -LOADING; then with all that
/// both held.
#[test]
fn a_node_that_fetches_a_copy_answers_no_reads() {
    let folder = tempfile::tempdir().unwrap();
    let narrow = folder.path().join("narrow.toml");
    let text =
        "description = \"A narrow link\"\n[default]\nbandwidth = \"8 Mbit/s\"\nqueue = \"1s\"\n";
    std::fs::write(&narrow, text).unwrap();
    let full = NodeProcess::start_with("full", &[], &["--profile", &narrow.display().to_string()]);
    assert_eq!(full.ask(&["SET", "gone", "v"]), Reply::Simple("OK".into()));
    assert_eq!(full.ask(&["DEL", "gone"]), Reply::Integer(1));
    eventually("the deletion to be forgotten", || {
        (full.status()["tombstones_collected"] == 1).then_some(())
    });
    // Four megabytes: some four seconds. Equal values would be sent once.
    let value = |key: usize| format!("{key:04}").repeat(2_500);
    for key in 0..400 {
        assert_eq!(
            full.ask(&["SET", &format!("key:{key}"), &value(key)]),
            Reply::Simple("OK".into())
        );
    }
    let mut other = NodeProcess::start("other", &[]);
    assert_eq!(other.ask(&["SET", "own", "v"]), Reply::Simple("OK".into()));
    other.end();
    other.start_again(&[&format!("--peer={}", full.listen)]);
    eventually("reads to be refused", || match other.ask(&["GET", "own"]) {
        Reply::Error(text) => {
            assert!(text.starts_with("LOADING "), "{text}");
            Some(())
        }
        reply => {
            assert_eq!(reply, Reply::Bulk("v".into()), "not linked yet");
            None
        }
    });
    assert!(other.get("/ready").starts_with("HTTP/1.1 503"));
    other.await_ready();
    assert_eq!(other.ask(&["GET", "own"]), Reply::Bulk("v".into()));
    assert_eq!(other.ask(&["GET", "key:99"]), Reply::Bulk(value(99)));
    assert_eq!(other.ask(&["GET", "gone"]), Reply::Nothing);
}

/// After its handshake a node that is behind gives the right answer or `-LOADING`, never nil.
#[test]
fn a_node_that_catches_up_misses_no_key() {
    let full = loaded(&[]);
    let behind = NodeProcess::start("behind", &[full.listen]);
    eventually("the handshake", || (behind.status()["lamport"].as_u64()? > 1_000).then_some(()));
    let mut client = behind.client();
    let deleted = eventually("an answer", || {
        Some(client.ask(&["DEL", "key:019999"])).filter(|reply| !is_error(reply, "LOADING "))
    });
    assert_eq!(deleted, Reply::Integer(1));
}

/// A long catch-up refuses what depends on the data, and ends when the peer is lost.
#[test]
fn a_node_is_loading_only_while_its_peer_is_reachable() {
    let folder = tempfile::tempdir().unwrap();
    let slow = folder.path().join("slow.toml");
    fs::write(&slow, "description = \"slow\"\n[default]\nbandwidth = \"1 Mbit/s\"\n").unwrap();
    let mut full = loaded(&["--profile", &slow.display().to_string()]);
    let behind = NodeProcess::start("behind", &[full.listen]);
    let is_loading = |node: &NodeProcess| matches!(node.ask(&["INFO", "persistence"]), Reply::Bulk(text) if text.contains("loading:1"));
    eventually("loading:1", || is_loading(&behind).then_some(()));
    assert!(!is_loading(&full));
    let mut client = behind.client();
    for command in ["GET", "DEL", "INCR"] {
        assert!(is_error(&client.ask(&[command, "key:019999"]), "LOADING "), "{command}");
    }
    client.send(b"GET key:019999\r\nSET plain 1\r\n");
    assert!(is_error(&client.reply().unwrap(), "ERR LOADING "));
    assert_eq!(client.reply().unwrap().text(), "OK");
    assert_eq!(client.ask(&["MULTI"]), Reply::Simple("OK".into()));
    assert!(is_error(&client.ask(&["INCR", "count"]), "LOADING "));
    full.kill();
    eventually("loading:0", || (!is_loading(&behind)).then_some(()));
    assert!(is_error(&client.ask(&["EXEC"]), "EXECABORT "));
    assert_eq!(client.ask(&["INCR", "count"]), Reply::Integer(1));
}

/// A node on a new disk keeps a good backup: before it meets its peer, during the sync, after it lost the peer, and after
/// a restart.
#[test]
fn a_partial_copy_replaces_no_backup() {
    let folder = tempfile::tempdir().unwrap();
    let slow = folder.path().join("slow.toml");
    fs::write(&slow, "description = \"slow\"\n[default]\nbandwidth = \"700 kbit/s\"\n").unwrap();
    let mut full = loaded(&["--profile", &slow.display().to_string()]);
    let file = folder.path().join("backup").display().to_string();
    assert_eq!(command(&full, &["backup", &file]).stderr, "");
    let good = fs::read(&file).unwrap();
    let assert_refused = |node: &NodeProcess| {
        let refused = command(node, &["backup", &file, "--overwrite"]);
        assert_eq!(refused.status.code(), Some(7), "{}", refused.stdout);
        assert!(refused.stderr.contains("only part of the data"), "{}", refused.stderr);
        assert!(fs::read(&file).unwrap() == good);
    };
    assert_refused(&NodeProcess::start("unmet", &[([127, 0, 0, 1], common::free_port()).into()]));

    let mut behind = NodeProcess::start("behind", &[full.listen]);
    eventually("some keys", || (behind.status()["keys"].as_u64()? > 0).then_some(()));
    assert_refused(&behind);
    assert_eq!(command(&full, &["backup", &format!("{file}.2")]).status.code(), Some(0));
    full.kill();
    eventually("the sync to end", || {
        matches!(behind.ask(&["DBSIZE"]), Reply::Integer(_)).then_some(())
    });
    assert_refused(&behind);
    behind.end();
    behind.start_again(&[]);
    assert_refused(&behind);

    run(&behind, &["backup", &file, "--overwrite", "--local"]);
    let restored = command(&behind, &["restore", &file, "--as-new", "--dry-run"]);
    assert!(restored.stderr.starts_with("warning: the node had only part"), "{}", restored.stderr);

    fs::write(&slow, "description = \"fast\"\n[default]\nbandwidth = \"1000 Mbit/s\"\n").unwrap();
    full.start_again(&["--peer", &behind.listen.to_string()]);
    let saves_all = |node: &NodeProcess| {
        let saved = command(node, &["backup", &file, "--overwrite"]);
        saved.stdout.starts_with("backed up 20000 keys").then_some(())
    };
    eventually("a whole backup", || saves_all(&behind));
    full.kill();
    behind.end();
    behind.start_again(&[]);
    assert!(saves_all(&behind).is_some());
}

fn is_error(reply: &Reply, code: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(code))
}
