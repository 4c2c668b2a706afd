//! `Db` with codes, serde types, batches and streams.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::collections::BTreeMap;

use futures_lite::StreamExt;
use futures_lite::future::block_on;
use quorumor::{Batch, Builder, Clock, Db, Entry, Error, Event, Mirror, Mode, Value};
use serde::{Deserialize, Serialize};

use crate::common::{NodeProcess, PATIENCE, eventually, free_port};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Post {
    text: String,
    likes: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Formula {
    True,
    Not(Box<Formula>),
    And(Box<Formula>, Box<Formula>),
}

/// The bound checks that the futures are `Send`.
fn run(test: impl Future<Output = ()> + Send) {
    block_on(Box::pin(test));
}

fn on_loopback(name: &str) -> Builder {
    Db::builder(name).listen(([127, 0, 0, 1], free_port()).into())
}

async fn next(mirror: &mut Mirror) -> Option<Event> {
    async_std::future::timeout(PATIENCE, mirror.recv()).await.unwrap()
}

async fn check_types_batches_and_scans(db: &Db) {
    let post = Post { text: "hello".into(), likes: 3 };
    db.set("{a}old", "text").await.unwrap();
    db.set("{a}deep", vec![0x91; 100_000]).await.unwrap();
    for key in ["{a}old", "{a}deep"] {
        let error = db.get_typed::<serde_json::Value>(key).await.unwrap_err();
        assert!(
            matches!(error, Error::Decode { .. }) && error.to_string().contains(key),
            "{error}"
        );
    }
    let wrap = |inner, _| Formula::Not(Formula::And(Box::new(inner), Formula::True.into()).into());
    let deepest = (0..127).fold(Formula::True, wrap);
    db.set_typed("{a}deep", &deepest).await.unwrap();
    assert_eq!(db.get_typed("{a}deep").await.unwrap(), Some(deepest));
    let negations = [b"\x81\xa3Not".repeat(100_000), b"\xa4True".to_vec()].concat();
    db.set("{a}deep", negations).await.unwrap();
    assert!(matches!(db.get_typed::<Formula>("{a}deep").await, Err(Error::Decode { .. })));
    let mut batch = Batch::new();
    db.apply(&batch).await.unwrap();
    batch.set_typed("{a}post", &post).unwrap().delete("{a}old").delete("{a}deep");
    let long = format!("{{a}}{}", "k".repeat(70_000));
    for (key, bytes) in [("\0quorumor/{a}", 1), (&long, 1), ("{a}large", (64 << 20) + 1)] {
        let refused = db.apply(batch.clone().set(key, vec![0; bytes])).await;
        assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
        assert_eq!(db.get_typed::<Post>("{a}post").await.unwrap(), None);
    }
    db.apply(&batch).await.unwrap();
    assert_eq!(db.get_typed("{a}post").await.unwrap().as_ref(), Some(&post));

    db.hash_set("{a}hash", "f", "v").await.unwrap();
    let mut entries: Vec<Entry> = db.scan("{a}").values().try_collect().await.unwrap();
    entries.sort_by_key(|entry| entry.key.clone());
    let [hash, typed] = &entries[..] else { panic!("{entries:?}") };
    assert_eq!(hash.value, Value::Hash([(b"f".to_vec(), b"v".to_vec())].into()));
    assert!(matches!(hash.decode::<Post>(), Err(Error::Decode { key, .. }) if key == b"{a}hash"));
    assert_eq!(typed.decode::<Post>().unwrap(), post);
    db.delete("{a}post").await.unwrap();
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn typed_values_batches_and_scans_work_in_both_modes_and_layouts() {
    run(async {
        for builder in [Db::builder("a"), Db::builder("a").shards(4).replicas(1)] {
            for mode in [Mode::Eventual, Mode::Strong] {
                let db = builder.clone().consistency(mode).voters(1).start().await.unwrap();
                db.wait_ready(PATIENCE).await.unwrap();
                check_types_batches_and_scans(&db).await;
                db.close().await;
                let after: Vec<_> = db.scan("").values().collect().await;
                assert!(matches!(after[..], [Err(Error::Closed)]), "{after:?}");
            }
        }
    });
}

#[test]
fn the_memory_limit_refuses_writes() {
    run(async {
        let db = Db::builder("a").max_memory(1 << 20).start().await.unwrap();
        let mut results = Vec::new();
        for number in 0..40_u8 {
            results.push(db.set([number], vec![number; 100_000]).await);
        }
        assert!(
            matches!(&results[..], [Ok(_), .., Err(Error::Unavailable(why))] if why.starts_with("OOM"))
        );
    });
}

#[test]
fn a_slow_mirror_gets_a_busy_key_once_and_starts_over_after_too_many_keys() {
    run(async {
        let db = Db::builder("a").start().await.unwrap();
        let mut mirror = db.mirror("");
        assert_eq!(
            [next(&mut mirror).await, next(&mut mirror).await],
            [Some(Event::Reset), Some(Event::Current)]
        );
        let key = |number: u32| format!("{number:60000}");
        for number in 0..400 {
            db.set_typed(key(0), &number).await.unwrap();
        }
        assert!(
            matches!(next(&mut mirror).await, Some(Event::Set(it)) if it.decode::<u32>().unwrap() == 399)
        );
        for number in 0..400 {
            db.set_typed(key(number), &number).await.unwrap();
        }
        assert!(matches!(next(&mut mirror).await, Some(Event::Stale(_))));
        assert_eq!(next(&mut mirror).await, Some(Event::Reset));
        let mut copy = BTreeMap::<_, u32>::new();
        while let Some(Event::Set(entry)) = next(&mut mirror).await {
            copy.insert(entry.key.clone(), entry.decode().unwrap());
        }
        assert!(copy.into_values().eq(0..400));
        drop(db);
        assert_eq!(next(&mut mirror).await, None);
    });
}

#[test]
fn a_code_brings_the_settings_to_programs_and_nodes_and_is_needed_once() {
    let folder = tempfile::tempdir().unwrap();
    run(async {
        let first = on_loopback("ada").cluster("class").clock(Clock::Hybrid).shards(2).replicas(2);
        let ada = first.create().start().await.unwrap();
        let guest = on_loopback("bob").data_dir(folder.path());
        let join =
            async |code: &str| guest.clone().peer(ada.peer_address()).join(code).start().await;
        let replaced = ada.invite(1, PATIENCE).await.unwrap();
        let code = ada.invite(2, 5 * PATIENCE).await.unwrap();
        assert!(matches!(join("12").await, Err(Error::Invalid(_))));
        assert!(matches!(join(&replaced).await, Err(Error::Start(_))));
        let bob = join(&code).await.unwrap();
        bob.wait_ready(PATIENCE).await.unwrap();
        let stamp = bob.set("k", "v").await.unwrap().stamp().unwrap();
        assert!(stamp.lamport.0 > 1 << 32, "a hybrid stamp follows the time: {stamp}");

        let node = NodeProcess::start_with("cy", &[ada.peer_address()], &["--join", &code]);
        eventually("the key at the node", || (node.ask(&["GET", "k"]).text() == "v").then_some(()));
        bob.close().await;
        let other = join(&replaced).await.unwrap_err();
        assert!(other.to_string().contains("already belongs to a cluster"), "{other}");
        for again in [guest.clone(), guest.clone().join(&code), guest.clone().create()] {
            let bob = again.start().await.unwrap();
            bob.wait_peers(2, PATIENCE).await.unwrap();
            bob.invite(1, PATIENCE).await.unwrap();
            bob.close().await;
            assert!(matches!(bob.invite(1, PATIENCE).await, Err(Error::Closed)));
        }
        let open = Db::builder("open").start().await.unwrap();
        assert!(matches!(open.invite(1, PATIENCE).await, Err(Error::Invalid(_))));
    });
}

#[test]
fn conflicts_have_the_value_that_lost() {
    run(async {
        let folder = tempfile::tempdir().unwrap();
        let bob = || on_loopback("bob").data_dir(folder.path());
        let ada = on_loopback("ada").start().await.unwrap();
        let linked = bob().peer(ada.peer_address()).start().await.unwrap();
        ada.wait_converged(PATIENCE).await.unwrap();
        linked.close().await;
        // Without its peer's address, bob writes alone.
        std::fs::remove_file(folder.path().join("cluster.blob")).unwrap();
        let alone = bob().start().await.unwrap();
        alone.set("colour", "red").await.unwrap();
        alone.close().await;
        for _ in 0..50 {
            ada.set("colour", "blue").await.unwrap();
        }
        assert_eq!(ada.conflicts().await.unwrap().unanswered[0].0, "bob");
        let back = bob().peer(ada.peer_address()).start().await.unwrap();
        ada.wait_converged(PATIENCE).await.unwrap();
        let found = ada.conflicts().await.unwrap();
        let [conflict] = &found.list[..] else { panic!("{found:?}") };
        let sides = [&conflict.winner, &conflict.loser]
            .map(|it| (&*it.version.writer, it.value.as_deref()));
        assert_eq!(sides, [("ada", Some(&b"blue"[..])), ("bob", Some(&b"red"[..]))]);
        assert!(conflict.key == b"colour" && found.unanswered.is_empty());
        back.close().await;
        ada.close().await;
        assert!(matches!(ada.conflicts().await, Err(Error::Closed)));
    });
}

#[test]
fn a_builder_turns_the_eager_push_off() {
    run(async {
        for (builder, is_eager) in
            [(on_loopback("a"), true), (on_loopback("b").eager(false), false)]
        {
            let db = builder.start().await.unwrap();
            assert_eq!(db.node().status().eager, is_eager);
            db.close().await;
        }
    });
}
