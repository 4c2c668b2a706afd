//! Replies on which a client would otherwise hang, repeat a write, or draw a wrong conclusion.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use crate::common::fleet::run;
use crate::common::{NodeProcess, PATIENCE, Reply, eventually, finish, quorumor};
use crate::harness::Setup;
use crate::keys::assert_ends;

const ECHO_BYTES: usize = 20_000;

/// Returns `count` pairs of an `INCR` and an `ECHO`, whose request and reply are both long.
fn pipeline(count: usize) -> Vec<u8> {
    let echo = format!("*2\r\n$4\r\nECHO\r\n${ECHO_BYTES}\r\n{}\r\n", "x".repeat(ECHO_BYTES));
    format!("INCR n\r\n{echo}").repeat(count).into_bytes()
}

fn assert_replies(stream: &TcpStream, count: usize) {
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("a reply"));
    for number in 1..=count {
        assert_eq!(lines.next(), Some(format!(":{number}")));
        assert_eq!(lines.nth(1).map(|it| it.len()), Some(ECHO_BYTES));
    }
}

/// 40 MB each way are more than the sockets hold.
fn a_pipeline_that_is_sent_before_any_reply_is_read_ends(setup: Setup) {
    let fleet = setup.start(1, &["--durability=interval"]);
    let mut stream = TcpStream::connect(fleet.nodes[0].resp).expect("a listener");
    stream.set_write_timeout(Some(PATIENCE)).expect("a socket");
    stream.write_all(&pipeline(2_000)).expect("the node reads on");
    assert_replies(&stream, 2_000);
}

/// The limit leaves 16 MiB for reading ahead. The client is slowed, and loses nothing if it then reads.
#[test]
fn reading_ahead_is_bounded() {
    let node = NodeProcess::start_with("ada", &[], &["--max-memory=20mb", "--durability=none"]);
    let (mut stream, requests) = (TcpStream::connect(node.resp).unwrap(), pipeline(5_000));
    stream.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    let mut unsent = &requests[..];
    let error = loop {
        assert!(!unsent.is_empty(), "the node has taken 100 MB");
        match stream.write(unsent) {
            Ok(count) => unsent = &unsent[count..],
            Err(error) => break error,
        }
    };
    assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut), "{error}");
    assert_eq!(node.ask(&["SET", "other", "client"]).text(), "OK");
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| (&stream).write_all(unsent).unwrap());
        assert_replies(&stream, 5_000);
    });
}

fn a_switch_to_eventual_mode_counts_the_clients_of_all_members(setup: Setup) {
    let fleet = setup.start(2, &[]);
    let dry_run = || run(&fleet.nodes[0], &["mode", "eventual", "--dry-run"]);
    eventually("no clients", || (!dry_run().contains("client")).then_some(()));
    let mut clients = [0, 1, 1].map(|index| fleet.nodes[index].client());
    clients.iter_mut().for_each(|client| assert_eq!(client.ask(&["PING"]).text(), "PONG"));
    for said in [dry_run(), run(&fleet.nodes[0], &["mode", "eventual"])] {
        assert_eq!(said.contains("3 connected clients"), setup.is_strong, "{said}");
    }
}

fn keeping_a_ttl_is_no_expire_event(setup: Setup) {
    let fleet = setup.start(1, &[]);
    let (mut client, mut subscriber) = (fleet.nodes[0].client(), fleet.nodes[0].client());
    client.ask(&["CONFIG", "SET", "notify-keyspace-events", "KA"]);
    subscriber.ask(&["SUBSCRIBE", "__keyspace@0__:k"]);
    for line in ["SET k 1 EX 100", "SET k 2 KEEPTTL", "DEL k"] {
        client.ask(&Vec::from_iter(line.split(' ')));
    }
    for expected in ["set", "expire", "set", "del"] {
        let message = subscriber.reply().expect("an event").text();
        assert_eq!(message, format!("message __keyspace@0__:k {expected}"));
    }
}

everywhere!(
    a_pipeline_that_is_sent_before_any_reply_is_read_ends,
    a_switch_to_eventual_mode_counts_the_clients_of_all_members,
    keeping_a_ttl_is_no_expire_event,
);

#[test]
fn a_refusal_names_the_option_or_the_limit() {
    let node = NodeProcess::start("ada", &[]);
    let mut client = node.client();
    for (refused, name, served) in [
        ("ZADD z gt 1 nx", "'ZADD ... GT'", "ZADD z 1 gt"),
        ("EXPIRE z 100 GT", "'EXPIRE ... GT'", "EXPIRE z 100"),
        ("LREM list -1 a", "'LREM ... -1'", "LREM list 0 a"),
    ] {
        let error = client.ask(&Vec::from_iter(refused.split(' '))).text();
        assert!(error.starts_with("NEEDSSTRONG") && error.contains(name), "{error}");
        assert!(matches!(client.ask(&Vec::from_iter(served.split(' '))), Reply::Integer(_)));
    }
    client.ask(&["MULTI"]);
    let value = "x".repeat(4 << 20);
    let mut replies = (0..200).map(|_| client.ask(&["SET", "k", &value]).text());
    let error = replies.find(|it| it != "QUEUED").unwrap();
    assert!(error.contains("commands and") && error.ends_with("bytes"), "{error}");
}

#[test]
fn info_and_config_report_the_journal_and_the_mean_ttl() {
    for (durability, appends, syncs) in
        [("always", "yes", "always"), ("interval", "yes", "everysec"), ("none", "no", "no")]
    {
        let node = NodeProcess::start_with("ada", &[], &["--durability", durability]);
        for (name, value) in [("appendonly", appends), ("appendfsync", syncs)] {
            assert_eq!(node.ask(&["CONFIG", "GET", name]).text(), format!("{name} {value}"));
        }
        for (key, seconds) in [("a", "1000"), ("b", "9000"), ("b", "3000")] {
            node.ask(&["SET", key, "v", "EX", seconds]);
        }
        node.ask(&["SET", "lasting", "v"]);
        let info = node.ask(&["INFO"]).text();
        assert_eq!(info.contains("aof_enabled:1"), appends == "yes");
        let mean =
            info.split_once("avg_ttl=").and_then(|(_, rest)| rest.lines().next()?.parse().ok());
        assert!(mean.is_some_and(|it: u64| (1_900_000..=2_000_000).contains(&it)), "{info}");
    }
}

#[test]
fn a_slip_on_the_command_line_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let compare = ["compare", "--simulate", "--quick", "--json", "out", "--csv", "./out"];
    for (arguments, cause) in [
        (&["import", "dump.rdb"][..], "redis-server"),
        (&["node", "--peer", "127.0.0.1:1 127.0.0.1:2"], "commas"),
        (&compare, "--csv ./out is also used"),
    ] {
        assert_ends(finish(quorumor().args(arguments).current_dir(folder.path())), 2, cause);
    }
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}
