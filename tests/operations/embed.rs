//! The embedding API, driven by an executor that is not the node's own.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::{Duration, Instant};
use std::{fs, thread};

use futures_lite::{FutureExt, future};
use quorumor::net::Secret;
use quorumor::server::{Cluster, LinkFault, LocalOptions};
use quorumor::{Builder, Change, Client, Db, Error, Mode, Watch};

use crate::common::rerun::alone;
use crate::common::{self, NodeProcess, PATIENCE, Reply};

const MOMENT: Duration = Duration::from_millis(50);

/// Runs a future on a plain thread. The bound checks that it is `Send`, as `tokio::spawn` demands.
fn run<T>(test: impl Future<Output = T> + Send) -> T {
    future::block_on(Box::pin(test))
}

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

fn bytes(text: &str) -> Vec<u8> {
    text.into()
}

/// Linked, ready nodes.
async fn start(count: usize, configure: impl Fn(Builder) -> Builder) -> Vec<Db> {
    let mut all: Vec<Db> = Vec::new();
    for number in 0..count {
        let mut builder = configure(Db::builder(format!("node{number}")));
        if let Some(first) = all.first() {
            builder = builder.peer(format!("localhost:{}", first.peer_address().port()));
        }
        all.push(builder.start().await.unwrap());
    }
    for db in &all {
        db.wait_peers(count - 1, PATIENCE).await.unwrap();
        db.wait_ready(PATIENCE).await.unwrap();
    }
    all
}

fn strong(builder: Builder) -> Builder {
    builder.consistency(Mode::Strong).voters(3)
}

async fn next(watch: &mut Watch) -> Option<Change> {
    let overdue = async {
        async_io::Timer::after(PATIENCE).await;
        panic!("no change arrived");
    };
    watch.recv().or(overdue).await
}

async fn exercise_types(db: &Client) {
    assert_eq!(db.get("text").await.unwrap(), None);
    let first = db.set("text", "old").await.unwrap().stamp().unwrap();
    assert!(db.set("text", [0, 255]).await.unwrap().stamp().unwrap() > first);
    assert_eq!(db.get("text").await.unwrap(), Some(vec![0, 255]));
    assert!(matches!(db.counter("text").await, Err(Error::Invalid(_))));
    assert!(matches!(db.increment("text", 1).await, Err(Error::Invalid(_))));

    assert_eq!(db.counter("count").await.unwrap(), 0);
    assert_eq!(db.increment("count", 5).await.unwrap(), 5);
    assert_eq!(db.increment("count", -7).await.unwrap(), -2);
    assert_eq!(db.counter("count").await.unwrap(), -2);

    assert!(db.hash_entries("hash").await.unwrap().is_empty());
    assert!(db.hash_set("hash", "a", "0").await.unwrap());
    assert!(!db.hash_set("hash", "a", "1").await.unwrap());
    db.hash_set("hash", "b", "2").await.unwrap();
    let entries = BTreeMap::from([(bytes("a"), bytes("1")), (bytes("b"), bytes("2"))]);
    assert_eq!(db.hash_entries("hash").await.unwrap(), entries);
    assert!(db.hash_remove("hash", "a").await.unwrap());
    assert_eq!(db.hash_get("hash", "a").await.unwrap(), None);
    assert_eq!(db.hash_get("hash", "b").await.unwrap(), Some(bytes("2")));
    assert!(matches!(db.get("hash").await, Err(Error::WrongType)));
    assert!(matches!(db.list_push("hash", "x").await, Err(Error::WrongType)));

    assert!(db.list_range("list", 0, -1).await.unwrap().is_empty());
    assert_eq!(db.list_push("list", "x").await.unwrap(), 1);
    assert_eq!(db.list_push("list", "y").await.unwrap(), 2);
    assert_eq!(db.list_range("list", 0, -1).await.unwrap(), [b"x", b"y"]);

    assert!(db.set_members("set").await.unwrap().is_empty());
    assert!(db.set_add("set", "m").await.unwrap() && !db.set_add("set", "m").await.unwrap());
    db.set_add("set", "n").await.unwrap();
    assert!(db.set_remove("set", "m").await.unwrap());
    assert!(!db.set_contains("set", "m").await.unwrap());
    assert_eq!(db.set_members("set").await.unwrap(), BTreeSet::from([bytes("n")]));

    assert_eq!(db.scan("ha").next_page().await.unwrap().unwrap(), [b"hash"]);
    for key in ["text", "count", "hash", "list", "set"] {
        assert!(db.delete(key).await.unwrap() && !db.delete(key).await.unwrap());
    }
    for ttl in [Duration::ZERO, Duration::from_micros(999), Duration::MAX] {
        assert!(matches!(db.set_with_ttl("k", "v", ttl).await, Err(Error::Invalid(_))));
    }
    assert!(matches!(db.set(vec![0; 70_000], "v").await, Err(Error::Invalid(_))));
}

/// The same commands work in both modes, at the node itself and over a peer link.
#[test]
fn typed_commands_follow_the_mode() {
    run(async {
        let all = start(2, |builder| builder).await;
        let remote = Client::at(&Cluster::of(all[0].node().clone()), all[1].node().id()).unwrap();
        for db in [&*all[0], &remote] {
            exercise_types(db).await;
            for expected in [None, Some(&b"other"[..])] {
                let refused = db.compare_and_set("k", expected, "v").await;
                assert!(matches!(refused, Err(Error::NeedsStrong)), "{refused:?}");
            }
            assert!(matches!(db.list_pop("queue").await, Err(Error::NeedsStrong)));
            all[0].wait_converged(PATIENCE).await.unwrap();
        }
        for _ in 0..2 {
            all[0].switch_mode(Mode::Strong).await.unwrap();
            assert_eq!(all[0].mode(), Mode::Strong);
        }
        for db in [&*all[0], &remote] {
            exercise_types(db).await;
            assert!(!db.compare_and_set("k", Some(b""), "1").await.unwrap());
            assert!(db.compare_and_set("k", None, "1").await.unwrap());
            assert!(!db.compare_and_set("k", None, "2").await.unwrap());
            assert!(db.compare_and_set("k", Some(b"1"), "2").await.unwrap());
            assert_eq!(db.counter("k").await.unwrap(), 2);
            db.delete("k").await.unwrap();
            db.list_push("queue", "first").await.unwrap();
            assert!(matches!(db.compare_and_set("queue", None, "").await, Err(Error::WrongType)));
            assert_eq!(db.list_pop("queue").await.unwrap(), Some(bytes("first")));
            assert_eq!(db.list_pop("queue").await.unwrap(), None);
        }
    });
}

/// Each acknowledged write is seen at once at another voter and at the non-voter.
#[test]
fn strong_reads_see_every_acknowledged_write() {
    run(async {
        let all = start(4, strong).await;
        let watches: Vec<_> = all.iter().map(|db| db.watch("key:299")).collect();
        for number in 0..300 {
            let key = format!("key:{number}");
            all[number % 4].set(&key, "v").await.unwrap();
            let read = all[(number + 1) % 4].get(&key).await.unwrap();
            assert_eq!(read, Some(bytes("v")), "{key}");
        }
        assert_eq!(all[0].node().status().strong.voters.len(), 3);
        for mut watch in watches {
            assert_eq!(next(&mut watch).await, Some(Change::Updated(bytes("key:299"))));
        }
    });
}

#[test]
fn concurrent_compare_and_set_loses_no_update() {
    let all = run(start(3, strong));
    run(all[0].set("n", "0")).unwrap();
    let add_20 = &async |db: &Db| {
        let mut added = 0;
        while added < 20 {
            let old = db.counter("n").await.unwrap();
            let (expected, new) = (old.to_string(), (old + 1).to_string());
            added +=
                i32::from(db.compare_and_set("n", Some(expected.as_bytes()), new).await.unwrap());
        }
    };
    thread::scope(|scope| {
        for db in &all {
            scope.spawn(move || future::block_on(add_20(db)));
        }
    });
    assert_eq!(run(all[1].counter("n")).unwrap(), 60);
}

/// A new node is read at once, while a slow link still delivers a small or a large data set.
#[test]
fn a_loading_node_returns_no_false_nil() {
    let folder = tempfile::tempdir().unwrap();
    let slow = folder.path().join("slow.toml");
    fs::write(&slow, "description = \"slow\"\n[default]\nbandwidth = \"4 Mbit/s\"\n").unwrap();
    for keys in [500, 5_000] {
        let full = NodeProcess::start_with("full", &[], &["--profile", slow.to_str().unwrap()]);
        let (mut client, mut requests) = (full.client(), String::new());
        for key in 0..keys {
            write!(requests, "SET key:{key} {key:0>100}\r\n").unwrap();
        }
        client.send(requests.as_bytes());
        (0..keys).for_each(|_| assert_eq!(client.reply().unwrap(), Reply::Simple("OK".into())));
        run(async {
            let db = Db::builder("empty").peer(full.listen).start().await.unwrap();
            let started = Instant::now();
            for key in (0..keys).rev() {
                let value = loop {
                    match db.get(format!("key:{key}")).await {
                        Err(Error::Loading) if started.elapsed() < PATIENCE => {}
                        result => break result.unwrap(),
                    }
                };
                assert!(value.is_some(), "key {key} of {keys}");
            }
            db.close().await;
        });
    }
}

#[test]
fn a_scan_takes_its_prefix_literally_and_returns_bounded_pages() {
    run(async {
        let db = Db::builder("a").start().await.unwrap();
        let mut keys: BTreeSet<_> = (0..2_500).map(|n| format!("a:{n}").into_bytes()).collect();
        keys.extend(["a*1", "a?1", "a[:]1", "a\\1", "a\\*", "b"].map(bytes));
        for key in &keys {
            db.set(key, "").await.unwrap();
        }
        for prefix in ["", "a:", "a*", "a?", "a[", "a[:]", "a\\", "a\\*", "b", "c"] {
            let (mut found, mut scan) = (Vec::new(), db.scan(prefix));
            while let Some(page) = scan.next_page().await.unwrap() {
                assert!((1..=1_000).contains(&page.len()));
                found.extend(page);
            }
            found.sort();
            assert!(
                found.iter().eq(keys.iter().filter(|key| key.starts_with(prefix.as_bytes()))),
                "{prefix}"
            );
        }
    });
}

#[test]
fn a_watch_reports_remote_changes_and_lag_and_ends_at_close() {
    run(async {
        let all = start(2, |builder| builder).await;
        let (here, there) = (&all[0], &all[1]);
        let mut watch = here.watch("w:");
        there.set("other", "v").await.unwrap();
        there.set("w:a", "v").await.unwrap();
        assert_eq!(next(&mut watch).await, Some(Change::Updated(bytes("w:a"))));
        there.delete("w:a").await.unwrap();
        assert_eq!(next(&mut watch).await, Some(Change::Deleted(bytes("w:a"))));

        here.set_with_ttl("w:b", "v", MOMENT).await.unwrap();
        let mut change = next(&mut watch).await;
        while change == Some(Change::Updated(bytes("w:b"))) {
            change = next(&mut watch).await;
        }
        assert_eq!(change, Some(Change::Expired(bytes("w:b"))));
        assert_eq!(here.get("w:b").await.unwrap(), None);

        let mut watch = here.watch("many:");
        for number in 0..3_000 {
            here.set(format!("many:{number}"), "v").await.unwrap();
        }
        for number in 0..1_024 {
            let key = format!("many:{number}").into_bytes();
            assert_eq!(next(&mut watch).await, Some(Change::Updated(key)));
        }
        assert_eq!(next(&mut watch).await, Some(Change::Lagged));
        here.set("many:again", "v").await.unwrap();
        assert_eq!(next(&mut watch).await, Some(Change::Updated(bytes("many:again"))));
        here.close().await;
        assert_eq!(next(&mut watch).await, None);
    });
}

#[test]
fn a_delete_that_loses_to_a_concurrent_write_is_an_update() {
    run(async {
        let here = Db::builder("here").start().await.unwrap();
        let there = Db::builder("there").start().await.unwrap();
        for number in 0..100 {
            here.hash_set("h", "kept", number.to_string()).await.unwrap();
        }
        let mut watch = here.watch("h");
        there.hash_set("h", "gone", "v").await.unwrap();
        there.delete("h").await.unwrap();
        here.node().dial(there.peer_address());
        assert_eq!(next(&mut watch).await, Some(Change::Updated(bytes("h"))));
        assert_eq!(here.hash_get("h", "kept").await.unwrap(), Some(bytes("99")));
    });
}

#[test]
fn an_empty_node_serves_only_after_its_first_peer_or_a_request_for_eventual_mode() {
    let silent = UdpSocket::bind(any_port()).unwrap();
    let is_explained = |error: Option<Error>| matches!(error, Some(Error::Unavailable(text)) if text.contains("none of its peers"));
    run(async {
        let builder = Db::builder("new").peer(silent.local_addr().unwrap());
        let (db, alone) = (builder.clone().start().await.unwrap(), builder.start().await.unwrap());
        let (write, read) = future::zip(db.set("k", "lost"), db.get("k")).await;
        assert!(is_explained(write.err()) && is_explained(read.err()));
        // By now, a node without peers would take itself for the first of its cluster.
        let unready = db.wait_ready(Duration::from_secs(4)).await;
        assert!(matches!(unready, Err(Error::Timeout(text)) if text.contains("none of its peers")));
        alone.switch_mode(Mode::Eventual).await.unwrap();
        alone.set("k", "kept").await.unwrap();
        db.node().dial(alone.peer_address());
        db.wait_ready(PATIENCE).await.unwrap();
        assert_eq!(db.get("k").await.unwrap(), Some(bytes("kept")));
    });
}

#[test]
fn a_watch_hears_of_a_ttl_that_was_set_before_it() {
    run(async {
        let db = Db::builder("a").start().await.unwrap();
        db.wait_ready(PATIENCE).await.unwrap();
        db.set_with_ttl("k", "v", Duration::from_secs(2)).await.unwrap();
        let (mut watch, started) = (db.watch(""), Instant::now());
        assert_eq!(next(&mut watch).await, Some(Change::Expired(bytes("k"))));
        assert!(started.elapsed() < PATIENCE / 2, "it waited for the periodic expiry check");
    });
}

#[test]
fn close_frees_the_directory_and_ports_while_clones_live() {
    alone(|| {
        let folder = tempfile::tempdir().unwrap();
        run(async {
            let builder = Db::builder("a").data_dir(folder.path());
            let mut db = builder.clone().redis(any_port()).http(any_port()).start().await.unwrap();
            assert!(matches!(builder.clone().start().await, Err(Error::Start(_))));
            let (redis, http) = (db.redis_address().unwrap(), db.http_address().unwrap());
            let builder = builder.listen(db.peer_address()).redis(redis).http(http);
            let mut survivors = Vec::new();
            for round in 1..=3 {
                assert_eq!(db.increment("starts", 1).await.unwrap(), round);
                let (clone, watch) = (db.clone(), db.watch(""));
                // The first caller is cancelled, and the second still waits for the whole shutdown.
                future::poll_once(db.close()).await;
                clone.close().await;
                db = builder.clone().start().await.unwrap();
                assert!(matches!(clone.get("starts").await, Err(Error::Closed)));
                assert!(matches!(clone.set("starts", "0").await, Err(Error::Closed)));
                assert!(matches!(clone.wait_ready(PATIENCE).await, Err(Error::Closed)));
                survivors.push((clone, watch));
            }
            drop(survivors);
            assert!(matches!(
                Db::builder("b").data_dir(folder.path()).start().await,
                Err(Error::Start(_))
            ));
            let node = db.node().clone();
            drop(db);
            common::eventually("the dropped node to close", || node.is_closed().then_some(()));
            common::eventually("the directory", || run(builder.clone().start()).ok()).close().await;
        });
    });
}

#[test]
fn a_failed_start_says_why_and_leaves_nothing_locked() {
    let folder = tempfile::tempdir().unwrap();
    run(async {
        let good = || Db::builder("a");
        for (builder, text) in [
            (Db::builder(""), "empty"),
            (good().cluster("a\nb"), "control"),
            (good().peer("7400"), "HOST:PORT"),
            (good().peer("localhost:0"), "HOST:PORT"),
            (good().peer("quic://localhost"), "without quic://"),
            (good().voters(0), "1 to 9"),
            (good().discovery(true), "secret_file"),
            (good().listen(([0, 0, 0, 0], 0).into()), "secret_file"),
            (good().sync_every_write(true), "data_dir"),
            (good().password(""), "empty"),
            (good().max_memory(512), "512 bytes"),
        ] {
            let error = builder.start().await.unwrap_err();
            assert!(matches!(&error, Error::Invalid(why) if why.contains(text)), "{error:?}");
        }
        let missing = good().secret_file(folder.path().join("missing")).listen(any_port());
        assert!(matches!(missing.start().await, Err(Error::Start(_))));
        let taken = TcpListener::bind(any_port()).unwrap();
        let (address, builder) = (taken.local_addr().unwrap(), good().data_dir(folder.path()));
        let socket = UdpSocket::bind(any_port()).unwrap();
        let peer_address = socket.local_addr().unwrap();
        for (failing, address) in [
            (builder.clone().listen(peer_address), peer_address),
            (builder.clone().redis(address), address),
            (builder.clone().http(address), address),
        ] {
            let error = failing.start().await.unwrap_err().to_string();
            assert!(error.contains(&address.to_string()), "{error}");
        }
        builder.start().await.unwrap().close().await;
    });
}

#[test]
fn listeners_serve_the_same_data_and_check_the_password() {
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    Secret::generate().unwrap().write_new(&secret).unwrap();
    let all = run(start(2, |builder| {
        let builder = builder.secret_file(&secret).listen(any_port());
        let builder = builder.redis(any_port()).http(any_port()).password("sesame");
        assert!(!format!("{builder:?}").contains("sesame"));
        builder
    }));
    run(all[0].set("k", "v")).unwrap();
    run(all[0].wait_replicated(1, PATIENCE)).unwrap();
    let mut redis = common::Client::connect(all[1].redis_address().unwrap());
    assert!(matches!(redis.ask(&["GET", "k"]), Reply::Error(why) if why.starts_with("NOAUTH")));
    redis.ask(&["AUTH", "sesame"]);
    assert_eq!(redis.ask(&["GET", "k"]), Reply::Bulk("v".into()));
    assert!(common::http_get(all[1].http_address().unwrap(), "/status").contains("node1"));
    assert!(matches!(run(all[0].wait_replicated(2, MOMENT)), Err(Error::Timeout(_))));
    assert!(matches!(run(all[0].wait_peers(2, MOMENT)), Err(Error::Timeout(_))));

    run(all[1].node().leave(PATIENCE)).unwrap();
    assert!(run(all[1].closed()).unwrap().contains("left"));
    assert!(matches!(run(all[1].get("k")), Err(Error::Closed)));
}

#[test]
fn a_switch_without_a_member_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    run(async {
        let all = start(2, |builder| builder).await;
        let builder = Db::builder("away").data_dir(folder.path()).peer(all[0].peer_address());
        let away = builder.start().await.unwrap();
        away.wait_ready(PATIENCE).await.unwrap();
        away.wait_converged(PATIENCE).await.unwrap();
        away.close().await;
        let error = all[0].switch_mode(Mode::Strong).await.unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
        assert_eq!(all[0].mode(), Mode::Eventual);
    });
}

#[test]
fn a_strong_cluster_that_lacks_members_is_not_ready_and_close_ends_its_requests() {
    run(async {
        let db = strong(Db::builder("a")).start().await.unwrap();
        assert!(matches!(db.wait_ready(MOMENT).await, Err(Error::Timeout(_))));
        let (write, ()) = future::zip(db.set("k", "v"), db.close()).await;
        assert!(
            matches!(write, Err(Error::OutcomeUnknown(_) | Error::Unavailable(_))),
            "{write:?}"
        );
    });
}

/// Behind a cut a strong read fails, and a write that was reported as not done is not done.
#[test]
fn errors_behind_a_cut_are_honest() {
    run(async {
        let mut options = LocalOptions::default();
        options.consistency = Mode::Strong;
        let cluster = Cluster::start_local(options).await.unwrap();
        let ids: Vec<_> = cluster.peers().iter().map(|peer| peer.id).collect();
        let lonely = Client::at(&cluster, ids[2]).unwrap();
        common::eventually("strong mode", || run(lonely.set("k", "v")).ok());
        let mut cut = LinkFault::default();
        cut.cut = true;
        for other in &ids[..2] {
            cluster.set_link(ids[2], *other, cut).await.unwrap();
        }
        assert!(matches!(lonely.get("k").await, Err(Error::Unavailable(_))));
        let refused = common::eventually("a definite refusal", || {
            let key = format!("k{}", fastrand::u64(..));
            match run(lonely.set(&key, "v")) {
                Err(Error::Unavailable(_)) => Some(key),
                Err(Error::OutcomeUnknown(_)) => None,
                other => panic!("{other:?}"),
            }
        });
        cluster.heal().await.unwrap();
        common::eventually("the quorum", || run(lonely.set("k", "v")).ok());
        assert_eq!(lonely.get(refused).await.unwrap(), None);
        cluster.stop(ids[2]).unwrap();
        assert!(matches!(lonely.set("k", "v").await, Err(Error::Unavailable(_))));
        cluster.close().await;
    });
}
