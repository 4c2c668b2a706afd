//! Tests of requests that race with the start of a resync, or that arrive while the disk is stalled.

use super::*;
use crate::server::{StorageConfig, race_with_resync};

/// A request that races with a resync gets either the right answer or `-LOADING`. `race_with_resync` runs the request
/// at a node where `k` is `5`, and starts the request and the resync in the given order.
#[test]
fn no_request_sees_a_partial_store() {
    let mut wrong_replies = Vec::new();
    for (request, expected_prefix) in [
        ("GET k", "$1"),
        ("STRLEN k", ":1"),
        ("DBSIZE", ":1"),
        ("KEYS *", "*1"),
        ("INCR k", ":6"),
        ("DEL k", ":1"),
        ("BLMOVE k other LEFT RIGHT 0.01", "-WRONGTYPE"),
    ] {
        for is_request_first in [false, true] {
            let received = race_with_resync(is_request_first, |node| {
                let listener = start_listener_at(node, Settings::default());
                let mut client = Client::connect(&listener);
                client.check("CONFIG SET conditional-writes local", "+OK\r\n");
                move || {
                    let _keep_listener_open = listener;
                    client.send(format!("{request}\r\n")).read_line()
                }
            });
            if !received.starts_with(expected_prefix) && !received.starts_with("-LOADING ") {
                wrong_replies.push((request, is_request_first, received));
            }
        }
    }
    assert_eq!(wrong_replies, []);
}

/// While the disk is stalled and the journal's queue is full, a `SET` does not execute, but another client's `GET` and
/// `DEL` do. Both writes are answered once the disk recovers.
#[test]
fn a_full_journal_queue_holds_writes_but_not_reads_or_deletes() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
    config.storage = Some(StorageConfig::new(folder.path()));
    config.memory_bytes_max = Some(100 << 20);
    let node = task::block_on(Node::start(config)).unwrap();
    let listener = start_listener_at(&node, Settings::default());
    let [mut writer, mut other] = [(); 2].map(|()| Client::connect(&listener));
    // An event loop registers a callback with the journal as it starts, which the stall below would block.
    writer.check("PING", "+PONG\r\n");
    other.check("PING", "+PONG\r\n");

    let stall = stall_disk(&node);
    // Fill the journal's queue, whose limit is 8 MiB under this memory limit. A node is *crowded* when its disk is so
    // far behind that clients should wait.
    node.enter().set_plain(b"large", &vec![0; 9 << 20]).unwrap();
    assert!(node.home().is_disk_behind());
    writer.send("SET k 2\r\n");
    for _ in 0..10 {
        other.check("GET k", "$1\r\n1\r\n");
    }
    other.send("DEL large\r\n");
    wait_until("the delete", || node.get("large").is_none());
    assert_eq!(node.get("k").as_deref(), Some(&b"1"[..]));
    drop(stall);
    writer.expect_reply("+OK\r\n", "the held write");
    other.expect_reply(":1\r\n", "the delete").check("GET k", "$1\r\n2\r\n");
    task::block_on(node.close());
}

/// A node whose disk is stalled pauses the delta from its peer, and finishes the same delta when the disk recovers.
#[test]
fn a_delta_resumes_after_a_disk_stall() {
    let folder = tempfile::tempdir().unwrap();
    let [source, node] = [None, Some(StorageConfig::new(folder.path()))].map(|storage| {
        let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
        (config.storage, config.memory_bytes_max) = (storage, Some(100 << 20));
        task::block_on(Node::start(config)).unwrap()
    });
    // 128 keys of 200 kB, far more than the journal's queue holds.
    for key in 128..=255 {
        source.enter().set_plain(&[key], &vec![key; 200_000]).unwrap();
    }
    let stall = stall_disk(&node);
    node.dial(source.address());
    wait_until("a full queue", || node.home().is_disk_behind());
    // Give the delta chunks in flight time to arrive.
    std::thread::sleep(Duration::from_millis(500));
    // The node has stopped well short of all keys.
    assert!(node.status().keys < 90, "{}", node.status().keys);
    drop(stall);
    // The node gets the source's 128 keys, besides `k`. `fill` is the progress of a catch-up.
    wait_until("all keys", || node.status().keys == 129 && node.status().fill.is_none());
    assert_eq!(node.status().counters.deltas_given_up, 0);
    [source, node].iter().for_each(|it| task::block_on(it.close()));
}

/// Sets `k`, and blocks the journal's thread after that sync until the result is dropped.
fn stall_disk(node: &Node) -> impl Sized + use<> {
    let (resume, resumed) = async_std::channel::bounded::<()>(1);
    let (stalled, stalls) = std::sync::mpsc::channel();
    let hook = node.home().when_journaled(move || {
        if std::thread::current().name() == Some("journal-sync") {
            let _ = (stalled.send(()), resumed.recv_blocking());
        }
    });
    node.enter().set_plain(b"k", b"1").unwrap();
    node.home().start_sync();
    stalls.recv_timeout(TIMEOUT).unwrap();
    (resume, hook)
}
