//! Scenario tests of key expiry and purging. The parent module explains claims and end markers.

use std::collections::BTreeSet;

use super::cluster_tests::{BEGIN, Cluster, LONG, SECOND, id};
use super::*;
use crate::protocol::command::operation::{
    Answer, Ends, Expiry as Deadline, Keys, Mode, Only, Operation, Sets, Text,
};
use crate::protocol::lifecycle::stability::Reason;
use crate::protocol::model::id::Origin;
use crate::protocol::shard::Careless;
use crate::protocol::store::claim::CLAIMS_KEY;
use crate::protocol::wire::boundary::{Input, Request};
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::record::Append;

fn names(names: &[&str]) -> Answer {
    Answer::Array(names.iter().map(|name| Answer::bulk(*name)).collect())
}

/// Expired keys leave nothing behind, and the number of writes needed to purge them does not depend on the number of
/// keys.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn what_has_ended_is_forgotten_without_a_word() {
    let written: Vec<u64> = [10, 1_000]
        .into_iter()
        .map(|keys| {
            let mut cluster = Cluster::new(3);
            for key in 0..keys {
                cluster.set(key % 3, &format!("key{key}"), 10);
            }
            cluster.hset(1, "hash", "a");
            cluster.deliver();
            cluster.expire(2, "hash", 20);
            cluster.deliver();
            let before = cluster.shard(0).store().bytes();
            assert_eq!(cluster.ask(0, Operation::Keys(Keys::Size)), Answer::count(keys + 1));
            cluster.pass(30 * SECOND);
            assert_eq!(cluster.ask(0, Operation::Keys(Keys::Size)), Answer::count(0));
            let counted = |cluster: &Cluster| cluster.shard(0).counters().writes_local;
            let local = counted(&cluster);
            assert!(cluster.cells(0) > 2 * keys, "the grace is not over");
            cluster.pass(LONG);
            for at in 0..3 {
                assert_eq!(cluster.cells(at), 0, "{at}");
                let store = cluster.shard(at).store();
                assert_eq!((store.keys_live(), store.tombstones()), (0, 0));
                assert_eq!(cluster.shard(at).counters().keys_expired, keys as u64 + 1);
                // With few keys, the claims take more memory than the keys did.
                assert!(keys == 10 || store.bytes() < before);
            }
            let written = counted(&cluster) - local;
            cluster.pass(LONG);
            assert_eq!(counted(&cluster), local + written, "and then nobody says anything more");
            assert!(cluster.agree());
            written
        })
        .collect();
    assert!((2..=6).contains(&written[0]) && written[0] == written[1], "{written:?}");
}

/// A single node purges too, and replaying its journal brings nothing back.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_single_node_forgets_for_good() {
    let mut cluster = Cluster::new(1);
    for key in 0..5_000 {
        cluster.set(0, &format!("key{key}"), 1);
    }
    cluster.ask(0, Operation::set("stays", "v", Deadline::None));
    cluster.pass(LONG);
    assert_eq!(cluster.cells(0), 1);
    let before = cluster.shard(0).summary().1;
    cluster.start(0);
    assert_eq!(cluster.cells(0), 1);
    assert_eq!(cluster.shard(0).summary().1, before);
}

/// A partitioned member removes or extends a TTL in time. The key survives, because nothing is purged while a member is
/// away.
#[test]
fn a_deadline_that_was_taken_away_in_time_does_not_pass() {
    for put_off in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.set(0, "key", 10);
        cluster.set(0, "other", 10);
        cluster.deliver();
        [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, true));
        match put_off {
            true => cluster.expire(2, "key", 1_000),
            false => drop(cluster.ask(2, Operation::Keys(Keys::Persist("key".into())))),
        }
        cluster.pass(LONG);
        assert_eq!(cluster.get(0, "key"), Answer::Nil);
        assert_eq!(cluster.cells(0), 4, "not without the third");
        [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, false));
        cluster.pass(LONG);
        for at in 0..3 {
            assert_eq!(cluster.get(at, "key"), Answer::bulk("value"), "{at}");
            assert_eq!(cluster.shard(at).counters().keys_expired, 1, "the other one");
        }
        assert!(cluster.agree());
    }
}

/// Even without tombstones, a permanently lost member blocks the purging of expired keys. It is reported as the blocker
/// until it is retired.
#[test]
fn who_is_lost_for_good_is_retired_where_there_are_only_deadlines() {
    let mut cluster = Cluster::with(3, Careless::No, |config| config.retire_after = 2 * LONG);
    cluster.keep_no_backlog();
    cluster.set(0, "key", 10);
    cluster.deliver();
    cluster.stop(2);
    assert_eq!(cluster.shard(0).collection().blocked_by, []);
    cluster.pass(LONG);
    assert_eq!((cluster.cells(0), cluster.shard(0).store().tombstones()), (2, 0));
    for at in [0, 1] {
        let blocked_by = cluster.shard(at).collection().blocked_by;
        assert!(matches!(blocked_by[..], [(node, Some(_), Reason::Down)] if node == id(2)));
    }
    cluster.pass(2 * LONG);
    assert_eq!((cluster.cells(0), cluster.cells(1)), (0, 0));
    assert_eq!(cluster.shard(0).collection().blocked_by, []);
    assert!(cluster.agree());
}

/// One node has purged a key and recreates it, while another still has the expired cells. Both return the same data
/// afterwards.
#[test]
fn a_write_after_forgetting_is_not_taken_for_an_old_one() {
    for careless in [Careless::No, Careless::ForgetsEarly] {
        let mut cluster = Cluster::with(2, careless, |_| ());
        cluster.hset(0, "key", "old");
        cluster.expire(0, "key", 10);
        cluster.deliver();
        let claims = |cluster: &Cluster, at: usize| {
            cluster.shard(at).expiry().own.agreed.until >= WallTime(BEGIN + 10_000)
        };
        while careless == Careless::No && !(claims(&cluster, 0) && claims(&cluster, 1)) {
            cluster.pass(Duration::from_millis(100));
        }
        // Node 1 still handles messages, but its timers do not fire.
        cluster.asleep.insert(1);
        while cluster.cells(0) > 0 {
            cluster.pass(SECOND);
        }
        assert_eq!(cluster.cells(1), 2, "the second has not forgotten it");
        cluster.hset(0, "key", "new");
        cluster.expire(0, "key", 500);
        cluster.deliver();
        let shown = [0, 1].map(|at| cluster.hkeys(at, "key"));
        match careless {
            Careless::No => {
                assert_eq!(shown, [names(&["new"]), names(&["new"])]);
                assert!(cluster.agree());
                cluster.start(1);
                assert_eq!(cluster.hkeys(1, "key"), names(&["new"]), "nor after a start");
            }
            _ => assert_ne!(shown[0], shown[1], "the claims are needed"),
        }
    }
}

/// The snapshot has the recreated key, and the journal that is replayed over it begins before the purge.
#[test]
fn older_records_do_not_bring_back_what_was_forgotten() {
    let mut cluster = Cluster::new(1);
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.pass(LONG);
    assert_eq!(cluster.cells(0), 0);
    cluster.hset(0, "key", "new");
    cluster.expire(0, "key", 500);
    let mut snapshot = Append::default();
    cluster.shard(0).export_head(&mut snapshot);
    cluster.shard(0).export_cells(
        &crate::protocol::store::Cursor::default(),
        usize::MAX,
        &mut snapshot,
    );
    cluster.disks[0].insert(0, snapshot.records);
    cluster.start(0);
    assert_eq!(cluster.hkeys(0, "key"), names(&["new"]));
    assert_eq!(cluster.cells(0), 2);
}

/// A new node adopts the claim of the peer that it syncs from. So it does not mix a purgeable key's remaining cells
/// with writes from nodes that have purged the key.
#[test]
fn who_is_filled_knows_what_is_ripe() {
    let mut cluster = Cluster::new(2);
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.deliver();
    let all_claim = |cluster: &Cluster| {
        (0..2).all(|at| cluster.shard(at).expiry().own.purgeable.until >= WallTime(BEGIN + 10_000))
    };
    while !all_claim(&cluster) {
        cluster.pass(Duration::from_millis(500));
    }
    assert!((0..2).all(|at| cluster.cells(at) == 2), "nobody has forgotten it");
    cluster.asleep.insert(1);
    cluster.set_cut(0, 1, true);
    // The new node connects only to node 1.
    cluster.cut.insert((0, 2));
    let new = cluster.join();
    cluster.asleep.remove(&1);
    cluster.pass(20 * SECOND);
    assert_eq!(cluster.cells(new), 2);
    assert!(
        !cluster.shard(new).expiry().own.purgeable.dots.is_empty(),
        "it has taken over the claim"
    );
    cluster.set_cut(0, 1, false);
    cluster.set_cut(0, new, false);
    cluster.pass(LONG);
    assert!((0..3).all(|at| cluster.cells(at) == 0));
    assert!(cluster.agree());
}

/// Writing a key and setting its TTL at a resyncing node does not revive the key's expired content, whether or not
/// other members have declared it purgeable.
#[test]
fn a_deadline_set_at_a_node_that_fills_itself_brings_nothing_back() {
    for is_purgeable in [false, true] {
        let mut cluster = Cluster::new(2);
        cluster.hset(0, "key", "old");
        cluster.expire(0, "key", 10);
        cluster.pass(15 * SECOND);
        while is_purgeable
            && cluster.shard(0).expiry().own.purgeable.until < WallTime(BEGIN + 15_000)
        {
            cluster.pass(Duration::from_millis(500));
        }
        assert_eq!(cluster.cells(0), 2, "it has ended, and nobody has forgotten it");
        cluster.handle(1, Input::Request(Token(0), Request::Rebuild));
        cluster.hset(1, "key", "new");
        cluster.expire(1, "key", 500);
        assert!(cluster.shard(1).is_filling());
        cluster.pass(10 * SECOND);
        let shown = [0, 1].map(|at| cluster.hkeys(at, "key"));
        assert_eq!(shown, [names(&["new"]), names(&["new"])], "{is_purgeable}");
        assert!(cluster.agree());
    }
}

/// A retired member returns with a write to a key that has expired meanwhile. All nodes end up with the same content.
#[test]
fn what_is_made_anew_does_not_join_what_is_over() {
    let mut cluster = Cluster::new(3);
    cluster.ask(0, Operation::Sets(Sets::Add("key".into(), vec!["old".into()])));
    cluster.expire(0, "key", 10);
    cluster.deliver();
    [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, true));
    cluster.ask(2, Operation::Sets(Sets::Add("key".into(), vec!["new".into()])));
    cluster.handle(0, Input::Request(Token(0), Request::Retire { node: id(2) }));
    cluster.pass(72 * SECOND);
    [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, false));
    cluster.pass(LONG);
    let members = || Operation::Sets(Sets::Members("key".into()));
    let shown: Vec<_> = (0..3).map(|at| cluster.ask(at, members())).collect();
    assert!(shown.iter().all(|one| *one == shown[0]), "{shown:?}");
    assert!(cluster.agree());
}

fn incr() -> Operation<'static> {
    Operation::Text(Text::Add { key: "key".into(), by: 1 })
}

/// A partitioned node restarts an expired counter. The new value survives that node's resync.
#[test]
fn what_was_begun_after_a_deadline_outlives_a_rebuild() {
    let mut cluster = Cluster::new(3);
    cluster.ask(0, incr());
    cluster.deliver();
    cluster.expire(0, "key", 10);
    cluster.deliver();
    [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, true));
    // Put node 0's Lamport counter ahead, and then write the key with that higher stamp.
    (0..5).for_each(|_| cluster.hset(0, "other", "name"));
    cluster.ask(0, incr());
    cluster.pass(15 * SECOND);
    assert_eq!(cluster.ask(2, incr()), Answer::Integer(1));
    cluster.handle(2, Input::Request(Token(0), Request::Rebuild));
    [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, false));
    cluster.pass(20 * SECOND);
    for at in 0..3 {
        assert_eq!(cluster.get(at, "key"), Answer::bulk("1"));
    }
    assert!(cluster.agree());
}

/// A returning member's end marker does not delete data that the other nodes wrote after they purged the key.
#[test]
fn who_returns_does_not_end_what_was_written_since() {
    let mut cluster = Cluster::new(3);
    cluster.keep_no_backlog();
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.deliver();
    [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, true));
    cluster.pass(15 * SECOND);
    cluster.hset(2, "key", "mine");
    cluster.handle(0, Input::Request(Token(0), Request::Retire { node: id(2) }));
    cluster.pass(LONG);
    assert_eq!(cluster.cells(0), 0, "it has been forgotten");
    cluster.hset(0, "key", "new");
    [0, 1].into_iter().for_each(|at| cluster.set_cut(at, 2, false));
    cluster.pass(LONG);
    for at in 0..3 {
        assert_eq!(cluster.hkeys(at, "key"), names(&["mine", "new"]));
    }
    assert!(cluster.agree());
}

/// A transaction recreates an expired key as single commands do, also when the key is agreed and needs no expiry
/// marker.
#[test]
fn a_batch_begins_a_key_that_is_agreed_on() {
    let mut cluster = Cluster::new(2);
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.deliver();
    while !cluster.shard(0).store().is_agreed(b"key") {
        cluster.pass(Duration::from_millis(500));
        assert_eq!(cluster.cells(0), 2, "it has not been forgotten");
    }
    let ends = Ends::At(i64::try_from(cluster.wall(0).0 + 500_000).unwrap());
    let expire = Operation::Keys(Keys::Expire { key: "key".into(), ends, only: Only::Always });
    let operations = vec![incr(), incr(), expire];
    let answer = cluster.ask(0, Operation::Batch { watched: Vec::new(), operations });
    assert_eq!(answer, Answer::Array([1, 2, 1].map(Answer::Integer).to_vec()));
    cluster.deliver();
    for at in 0..2 {
        assert_eq!(cluster.get(at, "key"), Answer::bulk("2"));
        assert_eq!(cluster.shard(at).store().keys_with_deadline(), 1);
    }
    assert!(cluster.agree());
}

/// In strong mode, voters purge at different times but still write the same cells. A mode switch finds equal
/// fingerprints whether or not a node has purged.
#[test]
fn voters_write_the_same_whether_they_have_forgotten_or_not() {
    let mut cluster = Cluster::with(3, Careless::No, |config| config.voters = 3);
    for key in ["a", "b", "c"] {
        cluster.hset(0, key, "old");
        cluster.deliver();
        cluster.expire(1, key, 10);
    }
    let agreed = |cluster: &Cluster| {
        (0..3).all(|at| cluster.shard(at).expiry().own.agreed.until >= WallTime(BEGIN + 10_000))
    };
    while !agreed(&cluster) {
        cluster.pass(Duration::from_millis(500));
    }
    // Only node 0 purges before the switch.
    cluster.shards[1].as_mut().unwrap().state_mut().break_rule(Careless::KeepsExpired);
    cluster.shards[2].as_mut().unwrap().state_mut().break_rule(Careless::KeepsExpired);
    cluster.pass(10 * SECOND);
    let kept: Vec<_> = (0..3).map(|at| cluster.cells(at)).collect();
    assert_eq!(kept, [0, 6, 6]);
    cluster.switch(Mode::Strong);
    let same = |cluster: &Cluster| {
        let points: BTreeSet<_> = (0..3)
            .map(|at| {
                let (epoch, slot, fingerprint) = cluster.shard(at).log_point().unwrap();
                (epoch, slot, fingerprint.to_string())
            })
            .collect();
        assert_eq!(points.len(), 1, "{points:?}");
    };
    cluster.hset(1, "a", "new");
    cluster.hset(0, "b", "new");
    cluster.pass(SECOND);
    same(&cluster);
    for at in 0..3 {
        assert_eq!(cluster.hkeys(at, "a"), names(&["new"]));
        assert_eq!(cluster.hkeys(at, "b"), names(&["new"]));
        assert_eq!(cluster.hkeys(at, "c"), names(&[]));
    }
    // A key that expires in strong mode is purged once the log's time has passed its expiry.
    cluster.expire(2, "a", 10);
    cluster.set(0, "d", 10);
    (0..3).for_each(|at| cluster.shards[at].as_mut().unwrap().state_mut().break_rule(Careless::No));
    cluster.pass(LONG);
    cluster.set(1, "e", 1_000);
    cluster.pass(LONG);
    for at in 0..3 {
        assert_eq!(cluster.hkeys(at, "a"), names(&[]));
        let reader = cluster.shard(at).reader();
        assert!(["a", "c", "d"].iter().all(|key| !reader.remains(key.as_bytes())), "{at}");
    }
    same(&cluster);
    assert!(cluster.agree());
    cluster.switch(Mode::Eventual);
    cluster.hset(2, "a", "newest");
    cluster.pass(5 * SECOND);
    assert!((0..3).all(|at| cluster.hkeys(at, "a") == names(&["newest"])));
    assert!(cluster.agree());
}

/// A clock that is far ahead makes no node purge early. A clock that is set back does not make a node evaluate writes
/// at a time that has passed for all members.
#[test]
fn a_wrong_clock_makes_nobody_forget_early() {
    let mut cluster = Cluster::new(2);
    cluster.set(0, "key", 600);
    cluster.deliver();
    cluster.ahead[1] = 1_000_000;
    cluster.pass(LONG);
    assert_eq!(cluster.cells(0), 2);
    assert_eq!(cluster.get(1, "key"), Answer::Nil);
    cluster.ahead[1] = 0;
    cluster.pass(LONG);
    for at in 0..2 {
        assert_eq!(cluster.get(at, "key"), Answer::bulk("value"));
    }
    cluster.ahead = vec![40_000, 0];
    cluster.pass(600 * SECOND);
    assert!((0..2).all(|at| cluster.cells(at) == 0));
    assert!(cluster.agree());
}

/// A node emits one event for each key, soon after the key expires by its own clock, although purging comes much later.
/// Keys that expired before events were enabled get none.
#[test]
fn listeners_are_told_when_a_deadline_passes() {
    let mut cluster = Cluster::new(2);
    cluster.set(0, "early", 10);
    cluster.pass(20 * SECOND);
    (0..2).for_each(|at| cluster.shards[at].as_mut().unwrap().tell_changes(true));
    cluster.ahead[1] = 5_000;
    let begin = cluster.now;
    cluster.set(0, "far", 10_000);
    cluster.pass(2 * SECOND);
    for key in 0..3 {
        cluster.set(0, &format!("key{key}"), 30);
    }
    cluster.set(0, "kept", 30);
    cluster.deliver();
    cluster.ask(0, Operation::Keys(Keys::Persist("kept".into())));
    cluster.pass(LONG);
    for (node, after) in [(0, 32), (1, 27)] {
        let told = cluster.passed.iter().filter(|(at, ..)| *at == node);
        let told: Vec<_> = told.map(|(_, key, at)| (key.to_string(), at.since(begin))).collect();
        let names: Vec<_> = told.iter().map(|(key, _)| &key[..]).collect();
        assert_eq!(names, ["key0", "key1", "key2"], "n{node}");
        let soon = after * SECOND..=after * SECOND + TELL_PAUSE;
        assert!(told.iter().all(|(_, at)| soon.contains(at)), "{told:?}");
        assert_eq!(cluster.shard(node).counters().keys_expired, 4);
    }
}

/// Each key gets exactly one event, even if several slices' worth of keys share an expiry time and others expire right
/// after it.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn listeners_are_told_of_all_keys_with_the_same_deadline() {
    let mut cluster = Cluster::new(1);
    cluster.shards[0].as_mut().unwrap().tell_changes(true);
    let end = (cluster.wall(0).0 + 60_000) as i64;
    let count = 2 * SLICE_KEYS_MAX + 100;
    for number in 0..count + 100 {
        let key = format!("key{number}");
        let expiry = Deadline::Ends(Ends::At(end + i64::from(number >= count)));
        assert_eq!(cluster.ask(0, Operation::set(key.as_str(), "value", expiry)), Answer::Ok);
    }
    cluster.pass(SECOND * 59);
    assert!(cluster.passed.is_empty());
    cluster.pass(SECOND * 2);
    let told: BTreeSet<_> = cluster.passed.iter().map(|(_, key, _)| key.to_string()).collect();
    assert_eq!((told.len(), cluster.passed.len()), (count + 100, count + 100));
}

/// Of a concurrent `EXPIRE` and `SET`, the one with the greater stamp decides whether the new value has a TTL.
#[test]
fn a_deadline_beside_a_new_value_holds_if_its_stamp_is_greater() {
    for expire_is_later in [false, true] {
        let mut cluster = Cluster::new(2);
        let set = |value: &'static str| Operation::set("key", value, Deadline::None);
        cluster.ask(0, set("old"));
        cluster.deliver();
        cluster.set_cut(0, 1, true);
        // The node that has written more gets the greater stamp.
        for number in 0..10 {
            cluster.hset(usize::from(!expire_is_later), "other", &number.to_string());
        }
        cluster.expire(0, "key", 1_000);
        cluster.ask(1, set("new"));
        cluster.set_cut(0, 1, false);
        cluster.pass(10 * SECOND);
        for at in 0..2 {
            assert_eq!(cluster.get(at, "key"), Answer::bulk("new"));
            let deadline = Keys::ExpireTime { key: "key".into(), milliseconds: true };
            let answer = cluster.ask(at, Operation::Keys(deadline));
            assert_eq!(answer != Answer::Integer(-1), expire_is_later, "{answer:?} at {at}");
        }
        assert!(cluster.agree());
    }
}

/// When memory is full of expired keys, writes are refused only until those keys are purged. This also holds in strong
/// mode, where the log's time must advance without requests.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn memory_comes_back() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut cluster = Cluster::with(3, Careless::No, |config| {
            config.voters = 3;
            config.memory_bytes_max = Some(60_000);
        });
        if mode == Mode::Strong {
            cluster.switch(Mode::Strong);
        }
        let mut number = 0;
        while cluster.set(number % 3, &format!("key{number}"), 30) {
            number += 1;
            cluster.deliver();
        }
        assert!(number > 100, "{number}");
        let time = cluster.wall(0);
        assert_eq!(cluster.shard(0).store().keys_ending(time), number);
        cluster.pass(40 * SECOND);
        assert!(!cluster.set(0, "again", 30), "{mode:?}: they are still there");
        cluster.pass(LONG);
        assert!((0..3).all(|at| cluster.cells(at) == 0), "{mode:?}");
        assert!(cluster.set(0, "again", 30));
        cluster.pass(SECOND);
        assert!(cluster.agree());
    }
}

/// A claim round-trips through its encoding, and truncated bytes are rejected.
#[test]
fn a_claim_survives_encoding() {
    let mut dots = VersionVector::default();
    dots.insert_all(Origin(7), 1, 9);
    let purgeable = Purgeable { until: WallTime(16_000), dots: dots.clone() };
    let agreed = Purgeable { until: WallTime(8_000), dots: VersionVector::default() };
    let claim = Claim { judged: WallTime(24_000), held: dots, purgeable, agreed, urgent: true };
    let bytes = claim.encode();
    assert_eq!(Claim::decode(&bytes), Some(claim));
    assert_eq!(Claim::bound(&bytes), Some(WallTime(16_000)));
    assert!(Key::from(CLAIMS_KEY).is_reserved());
    for cut in 0..bytes.len() {
        assert_eq!(Claim::decode(&bytes[..cut]), None);
    }
}

/// Version 0.1.0 stored three vectors and no flag.
#[test]
fn a_released_claim_is_read() {
    let none = VersionVector::default();
    let bytes = [vec![0; 24], rmp_serde::to_vec(&(&none, &none, &none)).unwrap()].concat();
    assert_eq!(Claim::decode(&bytes), Some(Claim::default()));
}
