//! Scenario tests of key expiry and purging.
//!
//! An expired key is invisible, but keeps its cells. To *purge* it is to drop those cells, which happens only after a
//! *grace period* of 60 s, and in three stages. Each member publishes its progress in a cell called its *claim*:
//!
//! 1. The member declares the key *purgeable* once all members know that it has expired.
//! 2. It declares the key *agreed* once all members have declared it purgeable.
//! 3. It purges the key once all members have declared it agreed.
//!
//! A write that recreates an expired key begins with an *end marker*, a cell that supersedes the expired content. The
//! parent module has the rules.
//!
//! To read these tests:
//! - The last argument of `Cluster::set` and `Cluster::expire` is a TTL in seconds. That of `hset` is a field name.
//! - `Cluster::cells` counts a node's cells, without those of reserved keys. A key with a TTL has two, its value and
//!   its expiry time.
//! - `Cluster::start` crashes a running node and restarts it from its journal. `set_cut` cuts or repairs a link.
//! - The grace period is shorter while a member is short of memory.

use std::collections::BTreeSet;

use super::cluster_tests::{Cluster, PURGE_TIME, SECOND, START_MILLIS, id};
use super::*;
use crate::protocol::command::operation::{
    Answer, Ends, Expiry as Deadline, Keys, Mode, Only, Operation, Sets, Text,
};
use crate::protocol::lifecycle::stability::Reason;
use crate::protocol::model::id::Origin;
use crate::protocol::shard::InjectedBug;
use crate::protocol::store::claim::WATERMARKS_KEY;
use crate::protocol::wire::boundary::{Input, Request};
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::record::Append;

fn bulk_array(names: &[&str]) -> Answer {
    Answer::Array(names.iter().map(|name| Answer::bulk(*name)).collect())
}

/// Expired keys leave nothing behind, and the number of writes needed to purge them does not depend on the number of
/// keys.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn expired_keys_are_purged_without_a_write_per_key() {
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
            let bytes_before = cluster.shard(0).store().bytes();
            assert_eq!(cluster.execute(0, Operation::Keys(Keys::Size)), Answer::count(keys + 1));
            cluster.advance(30 * SECOND);
            assert_eq!(cluster.execute(0, Operation::Keys(Keys::Size)), Answer::count(0));
            let local_writes = |cluster: &Cluster| cluster.shard(0).counters().writes_local;
            let writes_before = local_writes(&cluster);
            assert!(cluster.cells(0) > 2 * keys, "the grace period is not over");
            cluster.advance(PURGE_TIME);
            for node in 0..3 {
                assert_eq!(cluster.cells(node), 0, "{node}");
                let store = cluster.shard(node).store();
                assert_eq!((store.keys_live(), store.tombstones()), (0, 0));
                assert_eq!(cluster.shard(node).counters().keys_expired, keys as u64 + 1);
                // With few keys, the claims take more memory than the keys did.
                assert!(keys == 10 || store.bytes() < bytes_before);
            }
            let written = local_writes(&cluster) - writes_before;
            cluster.advance(PURGE_TIME);
            assert_eq!(
                local_writes(&cluster),
                writes_before + written,
                "no further claims are written"
            );
            assert!(cluster.is_consistent());
            written
        })
        .collect();
    assert!((2..=6).contains(&written[0]) && written[0] == written[1], "{written:?}");
}

/// A single node purges too, and replaying its journal brings nothing back.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn single_node_purges_durably() {
    let mut cluster = Cluster::new(1);
    for key in 0..5_000 {
        cluster.set(0, &format!("key{key}"), 1);
    }
    cluster.execute(0, Operation::set("stays", "v", Deadline::None));
    cluster.advance(PURGE_TIME);
    assert_eq!(cluster.cells(0), 1);
    let (_, fingerprint_before) = cluster.shard(0).summary();
    cluster.start(0);
    assert_eq!(cluster.cells(0), 1);
    let (_, fingerprint_after) = cluster.shard(0).summary();
    assert_eq!(fingerprint_after, fingerprint_before);
}

/// Node 2 is cut off, and removes or extends a key's TTL before it ends. The other nodes see the key expire, but purge
/// nothing while a member is away. So the key is back on all nodes once node 2 returns.
#[test]
fn ttl_removed_during_a_partition_keeps_the_key() {
    for extends_ttl in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.set(0, "key", 10);
        cluster.set(0, "other", 10);
        cluster.deliver();
        [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, true));
        if extends_ttl {
            cluster.expire(2, "key", 1_000)
        } else {
            drop(cluster.execute(2, Operation::Keys(Keys::Persist("key".into()))))
        }
        cluster.advance(PURGE_TIME);
        assert_eq!(cluster.get(0, "key"), Answer::Nil);
        assert_eq!(cluster.cells(0), 4, "purging waits for the third node");
        [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, false));
        cluster.advance(PURGE_TIME);
        for node in 0..3 {
            assert_eq!(cluster.get(node, "key"), Answer::bulk("value"), "{node}");
            assert_eq!(
                cluster.shard(node).counters().keys_expired,
                1,
                "only the other key has expired"
            );
        }
        assert!(cluster.is_consistent());
    }
}

/// A member that is down for good keeps the others from purging an expired key. They must report it as the blocker and
/// retire it, although no tombstone waits for it.
#[test]
fn lost_member_that_blocks_only_expiry_is_retired() {
    let mut cluster =
        Cluster::with(3, InjectedBug::No, |config| config.retire_after = 2 * PURGE_TIME);
    cluster.keep_no_backlog();
    cluster.set(0, "key", 10);
    cluster.deliver();
    cluster.stop(2);
    assert_eq!(cluster.shard(0).collection().blocked_by, []);
    cluster.advance(PURGE_TIME);
    assert_eq!((cluster.cells(0), cluster.shard(0).store().tombstones()), (2, 0));
    for node in [0, 1] {
        let blocked_by = cluster.shard(node).collection().blocked_by;
        assert!(matches!(blocked_by[..], [(node, Some(_), Reason::Down)] if node == id(2)));
    }
    cluster.advance(2 * PURGE_TIME);
    assert_eq!((cluster.cells(0), cluster.cells(1)), (0, 0));
    assert_eq!(cluster.shard(0).collection().blocked_by, []);
    assert!(cluster.is_consistent());
}

/// Node 0 has purged a key and recreates it, without an end marker. Node 1 still has the expired cells, and must drop
/// them by itself, so that both nodes return the same data. With the injected bug `PurgesEarly`, node 0 purges without
/// waiting for node 1's claim, and the nodes differ.
#[test]
fn key_recreated_after_a_purge_is_equal_on_all_nodes() {
    for injected_bug in [InjectedBug::No, InjectedBug::PurgesEarly] {
        let mut cluster = Cluster::with(2, injected_bug, |_| ());
        cluster.hset(0, "key", "old");
        cluster.expire(0, "key", 10);
        cluster.deliver();
        let has_agreed = |cluster: &Cluster, node: usize| {
            cluster.shard(node).expiry().own_watermarks.agreed.until
                >= WallTime(START_MILLIS + 10_000)
        };
        while injected_bug == InjectedBug::No
            && !(has_agreed(&cluster, 0) && has_agreed(&cluster, 1))
        {
            cluster.advance(Duration::from_millis(100));
        }
        // Node 1 still handles messages, but its timers do not fire.
        cluster.asleep.insert(1);
        while cluster.cells(0) > 0 {
            cluster.advance(SECOND);
        }
        assert_eq!(cluster.cells(1), 2, "node 1 has not purged the key");
        cluster.hset(0, "key", "new");
        cluster.expire(0, "key", 500);
        cluster.deliver();
        let visible = [0, 1].map(|node| cluster.hkeys(node, "key"));
        match injected_bug {
            InjectedBug::No => {
                assert_eq!(visible, [bulk_array(&["new"]), bulk_array(&["new"])]);
                assert!(cluster.is_consistent());
                cluster.start(1);
                assert_eq!(
                    cluster.hkeys(1, "key"),
                    bulk_array(&["new"]),
                    "a restart revives no expired field"
                );
            }
            _ => assert_ne!(visible[0], visible[1], "the claims are needed"),
        }
    }
}

/// A key expires, is purged and is recreated. A snapshot has the recreated key, but the journal that is replayed over
/// it begins before the purge. The old field must not come back.
#[test]
fn replay_does_not_restore_purged_cells() {
    let mut cluster = Cluster::new(1);
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.advance(PURGE_TIME);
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
    assert_eq!(cluster.hkeys(0, "key"), bulk_array(&["new"]));
    assert_eq!(cluster.cells(0), 2);
}

/// A new node gets a full copy that includes the cells of a purgeable key. It must adopt the sender's claim too, which
/// tells it to drop those cells at the key's next write. Otherwise it would mix them with a write from a node that has
/// purged the key.
#[test]
fn full_sync_adopts_the_source_claim() {
    let mut cluster = Cluster::new(2);
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.deliver();
    let is_purgeable_everywhere = |cluster: &Cluster| {
        (0..2).all(|node| {
            cluster.shard(node).expiry().own_watermarks.purgeable.until
                >= WallTime(START_MILLIS + 10_000)
        })
    };
    while !is_purgeable_everywhere(&cluster) {
        cluster.advance(Duration::from_millis(500));
    }
    assert!((0..2).all(|node| cluster.cells(node) == 2), "no node has purged the key");
    cluster.asleep.insert(1);
    cluster.set_cut(0, 1, true);
    // The new node connects only to node 1.
    cluster.cut.insert((0, 2));
    let new = cluster.add_node();
    cluster.asleep.remove(&1);
    cluster.advance(20 * SECOND);
    assert_eq!(cluster.cells(new), 2);
    assert!(
        !cluster.shard(new).expiry().own_watermarks.purgeable.dots.is_empty(),
        "the new node has adopted the claim"
    );
    cluster.set_cut(0, 1, false);
    cluster.set_cut(0, new, false);
    cluster.advance(PURGE_TIME);
    assert!((0..3).all(|node| cluster.cells(node) == 0));
    assert!(cluster.is_consistent());
}

/// Writing a key and setting its TTL at a resyncing node does not revive the key's expired content, whether or not
/// other members have declared it purgeable.
#[test]
fn ttl_set_during_a_resync_revives_nothing() {
    for is_purgeable in [false, true] {
        let mut cluster = Cluster::new(2);
        cluster.hset(0, "key", "old");
        cluster.expire(0, "key", 10);
        cluster.advance(15 * SECOND);
        while is_purgeable
            && cluster.shard(0).expiry().own_watermarks.purgeable.until
                < WallTime(START_MILLIS + 15_000)
        {
            cluster.advance(Duration::from_millis(500));
        }
        assert_eq!(cluster.cells(0), 2, "the key has expired, and is not purged");
        cluster.handle(1, Input::Request(Token(0), Request::Resync));
        cluster.hset(1, "key", "new");
        cluster.expire(1, "key", 500);
        assert!(cluster.shard(1).is_resyncing());
        cluster.advance(10 * SECOND);
        let visible = [0, 1].map(|node| cluster.hkeys(node, "key"));
        assert_eq!(visible, [bulk_array(&["new"]), bulk_array(&["new"])], "{is_purgeable}");
        assert!(cluster.is_consistent());
    }
}

/// A retired member returns with a write to a key that has expired meanwhile. All nodes end up with the same content.
#[test]
fn retired_members_write_to_an_expired_key_converges() {
    let mut cluster = Cluster::new(3);
    cluster.execute(0, Operation::Sets(Sets::Add("key".into(), vec!["old".into()])));
    cluster.expire(0, "key", 10);
    cluster.deliver();
    [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, true));
    cluster.execute(2, Operation::Sets(Sets::Add("key".into(), vec!["new".into()])));
    cluster.handle(0, Input::Request(Token(0), Request::Retire { node: id(2) }));
    // Wait until the key's TTL of 10 s and the grace period of 60 s have both passed.
    cluster.advance(72 * SECOND);
    [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, false));
    cluster.advance(PURGE_TIME);
    let members = || Operation::Sets(Sets::Members("key".into()));
    let visible: Vec<_> = (0..3).map(|node| cluster.execute(node, members())).collect();
    assert!(visible.iter().all(|one| *one == visible[0]), "{visible:?}");
    assert!(cluster.is_consistent());
}

fn incr() -> Operation<'static> {
    Operation::Text(Text::Add { key: "key".into(), by: 1 })
}

/// Node 2 is cut off while a counter expires, and then increments it, which starts a new counter at 1. Node 0 has
/// incremented the old counter with a higher stamp. The new value must survive node 2's resync.
#[test]
fn key_recreated_after_expiry_survives_a_resync() {
    let mut cluster = Cluster::new(3);
    cluster.execute(0, incr());
    cluster.deliver();
    cluster.expire(0, "key", 10);
    cluster.deliver();
    [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, true));
    // Put node 0's Lamport counter ahead, and then write the key with that higher stamp.
    (0..5).for_each(|_| cluster.hset(0, "other", "name"));
    cluster.execute(0, incr());
    cluster.advance(15 * SECOND);
    assert_eq!(cluster.execute(2, incr()), Answer::Integer(1));
    cluster.handle(2, Input::Request(Token(0), Request::Resync));
    [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, false));
    cluster.advance(20 * SECOND);
    for node in 0..3 {
        assert_eq!(cluster.get(node, "key"), Answer::bulk("1"));
    }
    assert!(cluster.is_consistent());
}

/// Node 2 is cut off and recreates an expired key, so it writes an end marker. The others retire it, purge the key and
/// write it anew. When node 2 returns, its end marker must not delete their write.
#[test]
fn returning_members_end_marker_spares_newer_writes() {
    let mut cluster = Cluster::new(3);
    cluster.keep_no_backlog();
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.deliver();
    [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, true));
    cluster.advance(15 * SECOND);
    cluster.hset(2, "key", "mine");
    cluster.handle(0, Input::Request(Token(0), Request::Retire { node: id(2) }));
    cluster.advance(PURGE_TIME);
    assert_eq!(cluster.cells(0), 0, "the key is purged");
    cluster.hset(0, "key", "new");
    [0, 1].into_iter().for_each(|node| cluster.set_cut(node, 2, false));
    cluster.advance(PURGE_TIME);
    for node in 0..3 {
        assert_eq!(cluster.hkeys(node, "key"), bulk_array(&["mine", "new"]));
    }
    assert!(cluster.is_consistent());
}

/// A transaction recreates an expired key just as single commands do. Here the key is already agreed, so its end marker
/// is *blank*: it supersedes nothing, and each node drops the expired cells by itself.
#[test]
fn batch_recreates_a_key_that_awaits_purging() {
    let mut cluster = Cluster::new(2);
    cluster.hset(0, "key", "old");
    cluster.expire(0, "key", 10);
    cluster.deliver();
    while !cluster.shard(0).store().is_agreed_purgeable(b"key") {
        cluster.advance(Duration::from_millis(500));
        assert_eq!(cluster.cells(0), 2, "the key is not purged");
    }
    let expires_at = Ends::At(i64::try_from(cluster.wall(0).0 + 500_000).unwrap());
    let expire =
        Operation::Keys(Keys::Expire { key: "key".into(), ends: expires_at, only: Only::Always });
    let operations = vec![incr(), incr(), expire];
    let answer = cluster.execute(0, Operation::Batch { watched: Vec::new(), operations });
    assert_eq!(answer, Answer::Array([1, 2, 1].map(Answer::Integer).to_vec()));
    cluster.deliver();
    for node in 0..2 {
        assert_eq!(cluster.get(node, "key"), Answer::bulk("2"));
        assert_eq!(cluster.shard(node).store().keys_with_deadline(), 1);
    }
    assert!(cluster.is_consistent());
}

/// Node 0 has purged three expired keys, and the others have not. A switch to strong mode must still find equal
/// fingerprints, and the voters must stay equal when those keys are written again.
#[test]
fn voters_stay_equal_although_they_purge_at_different_times() {
    let mut cluster = Cluster::with(3, InjectedBug::No, |config| config.voters = 3);
    for key in ["a", "b", "c"] {
        cluster.hset(0, key, "old");
        cluster.deliver();
        cluster.expire(1, key, 10);
    }
    let have_all_agreed = |cluster: &Cluster| {
        (0..3).all(|node| {
            cluster.shard(node).expiry().own_watermarks.agreed.until
                >= WallTime(START_MILLIS + 10_000)
        })
    };
    while !have_all_agreed(&cluster) {
        cluster.advance(Duration::from_millis(500));
    }
    // Only node 0 purges before the switch.
    cluster.shards[1].as_mut().unwrap().state_mut().inject_bug(InjectedBug::KeepsExpired);
    cluster.shards[2].as_mut().unwrap().state_mut().inject_bug(InjectedBug::KeepsExpired);
    cluster.advance(10 * SECOND);
    let kept: Vec<_> = (0..3).map(|node| cluster.cells(node)).collect();
    assert_eq!(kept, [0, 6, 6]);
    cluster.switch(Mode::Strong);
    // `log_point` is a voter's epoch, applied slot and fingerprint.
    let assert_same_log_point = |cluster: &Cluster| {
        let points: BTreeSet<_> = (0..3)
            .map(|node| {
                let (epoch, slot, fingerprint) = cluster.shard(node).log_point().unwrap();
                (epoch, slot, fingerprint.to_string())
            })
            .collect();
        assert_eq!(points.len(), 1, "{points:?}");
    };
    cluster.hset(1, "a", "new");
    cluster.hset(0, "b", "new");
    cluster.advance(SECOND);
    assert_same_log_point(&cluster);
    for node in 0..3 {
        assert_eq!(cluster.hkeys(node, "a"), bulk_array(&["new"]));
        assert_eq!(cluster.hkeys(node, "b"), bulk_array(&["new"]));
        assert_eq!(cluster.hkeys(node, "c"), bulk_array(&[]));
    }
    // In strong mode, keys expire by the log's time. A key is purged once that time has passed its expiry.
    cluster.expire(2, "a", 10);
    cluster.set(0, "d", 10);
    (0..3).for_each(|node| {
        cluster.shards[node].as_mut().unwrap().state_mut().inject_bug(InjectedBug::No)
    });
    cluster.advance(PURGE_TIME);
    cluster.set(1, "e", 1_000);
    cluster.advance(PURGE_TIME);
    for node in 0..3 {
        assert_eq!(cluster.hkeys(node, "a"), bulk_array(&[]));
        let reader = cluster.shard(node).reader();
        assert!(
            ["a", "c", "d"].iter().all(|key| !reader.has_stored_value(key.as_bytes())),
            "{node}"
        );
    }
    assert_same_log_point(&cluster);
    assert!(cluster.is_consistent());
    cluster.switch(Mode::Eventual);
    cluster.hset(2, "a", "newest");
    cluster.advance(5 * SECOND);
    assert!((0..3).all(|node| cluster.hkeys(node, "a") == bulk_array(&["newest"])));
    assert!(cluster.is_consistent());
}

/// A clock that is far ahead makes no node purge early, so the key is visible again once that clock is corrected. With
/// one clock ahead by less than the grace period, the key is still purged after it expires.
#[test]
fn wrong_clock_causes_no_early_purge() {
    let mut cluster = Cluster::new(2);
    cluster.set(0, "key", 600);
    cluster.deliver();
    cluster.ahead_millis[1] = 1_000_000;
    cluster.advance(PURGE_TIME);
    assert_eq!(cluster.cells(0), 2);
    assert_eq!(cluster.get(1, "key"), Answer::Nil);
    cluster.ahead_millis[1] = 0;
    cluster.advance(PURGE_TIME);
    for node in 0..2 {
        assert_eq!(cluster.get(node, "key"), Answer::bulk("value"));
    }
    cluster.ahead_millis = vec![40_000, 0];
    cluster.advance(600 * SECOND);
    assert!((0..2).all(|node| cluster.cells(node) == 0));
    assert!(cluster.is_consistent());
}

/// A node emits one event for each key, soon after the key expires by its own clock, although purging comes much later.
/// Keys that expired before events were enabled get none.
#[test]
fn expiry_emits_one_timely_event() {
    let mut cluster = Cluster::new(2);
    cluster.set(0, "early", 10);
    cluster.advance(20 * SECOND);
    // `tell_changes` enables the events.
    (0..2).for_each(|node| cluster.shards[node].as_mut().unwrap().tell_changes(true));
    cluster.ahead_millis[1] = 5_000;
    let begin = cluster.now;
    // Neither "far" nor "kept", whose TTL is removed, expires during the test.
    cluster.set(0, "far", 10_000);
    cluster.advance(2 * SECOND);
    for key in 0..3 {
        cluster.set(0, &format!("key{key}"), 30);
    }
    cluster.set(0, "kept", 30);
    cluster.deliver();
    cluster.execute(0, Operation::Keys(Keys::Persist("kept".into())));
    cluster.advance(PURGE_TIME);
    // The keys expire 32 s after `begin`, and node 1's clock is 5 s ahead.
    for (node, seconds) in [(0, 32), (1, 27)] {
        let events = cluster.expiry_events.iter().filter(|(event_node, ..)| *event_node == node);
        let events: Vec<_> =
            events.map(|(_, key, time)| (key.to_string(), time.since(begin))).collect();
        let names: Vec<_> = events.iter().map(|(key, _)| &key[..]).collect();
        assert_eq!(names, ["key0", "key1", "key2"], "n{node}");
        let soon = seconds * SECOND..=seconds * SECOND + EVENT_DELAY;
        assert!(events.iter().all(|(_, time)| soon.contains(time)), "{events:?}");
        // "early" is purged too, although it got no event.
        assert_eq!(cluster.shard(node).counters().keys_expired, 4);
    }
}

#[test]
fn a_write_just_after_an_expiry_does_not_swallow_its_event() {
    let delete = Operation::Keys(Keys::Delete(vec!["key".into()]));
    for write in [delete, Operation::set("key", "new", Deadline::None)] {
        let mut cluster = Cluster::new(2);
        (0..2).for_each(|node| cluster.shards[node].as_mut().unwrap().tell_changes(true));
        // After the event of "first", the next check is `EVENT_DELAY` away.
        cluster.set(0, "first", 30);
        cluster.advance(EVENT_DELAY / 4);
        cluster.set(0, "key", 30);
        cluster.advance(30 * SECOND + EVENT_DELAY / 4);
        (0..2).for_each(|node| cluster.wake(node));
        assert_eq!(cluster.expiry_events.len(), 2);
        cluster.execute(0, write);
        cluster.advance(PURGE_TIME);
        assert_eq!(cluster.expiry_events.len(), 4);
    }
}

/// Each key gets exactly one event, even if more keys expire at the same time than one wake-up examines
/// (`SLICE_KEYS_MAX`), and others expire 1 ms later.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn all_keys_with_one_expiry_time_emit_events() {
    let mut cluster = Cluster::new(1);
    cluster.shards[0].as_mut().unwrap().tell_changes(true);
    let expires_at = (cluster.wall(0).0 + 60_000) as i64;
    let count = 2 * SLICE_KEYS_MAX + 100;
    for number in 0..count + 100 {
        let key = format!("key{number}");
        let expiry = Deadline::Ends(Ends::At(expires_at + i64::from(number >= count)));
        assert_eq!(cluster.execute(0, Operation::set(key.as_str(), "value", expiry)), Answer::Ok);
    }
    cluster.advance(SECOND * 59);
    assert!(cluster.expiry_events.is_empty());
    cluster.advance(SECOND * 2);
    let events: BTreeSet<_> =
        cluster.expiry_events.iter().map(|(_, key, _)| key.to_string()).collect();
    assert_eq!((events.len(), cluster.expiry_events.len()), (count + 100, count + 100));
}

/// Of a concurrent `EXPIRE` and `SET`, the one with the greater stamp decides whether the new value has a TTL.
#[test]
fn concurrent_expire_and_set_are_ordered_by_stamp() {
    for expire_is_later in [false, true] {
        let mut cluster = Cluster::new(2);
        let set = |value: &'static str| Operation::set("key", value, Deadline::None);
        cluster.execute(0, set("old"));
        cluster.deliver();
        cluster.set_cut(0, 1, true);
        // The node that has written more gets the greater stamp.
        for number in 0..10 {
            cluster.hset(usize::from(!expire_is_later), "other", &number.to_string());
        }
        cluster.expire(0, "key", 1_000);
        cluster.execute(1, set("new"));
        cluster.set_cut(0, 1, false);
        cluster.advance(10 * SECOND);
        for node in 0..2 {
            assert_eq!(cluster.get(node, "key"), Answer::bulk("new"));
            let deadline = Keys::ExpireTime { key: "key".into(), milliseconds: true };
            let answer = cluster.execute(node, Operation::Keys(deadline));
            assert_eq!(answer != Answer::Integer(-1), expire_is_later, "{answer:?} at {node}");
        }
        assert!(cluster.is_consistent());
    }
}

/// When memory is full of expired keys, writes are refused only until those keys are purged. This also holds in strong
/// mode, where the log's time must advance without requests.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn purging_frees_memory_for_new_writes() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut cluster = Cluster::with(3, InjectedBug::No, |config| {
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
        // `keys_ending` counts the visible keys that have a TTL.
        assert_eq!(cluster.shard(0).store().keys_ending(time), number);
        cluster.advance(40 * SECOND);
        assert!(!cluster.set(0, "again", 30), "{mode:?}: the expired keys are not purged yet");
        cluster.advance(PURGE_TIME);
        assert!((0..3).all(|at| cluster.cells(at) == 0), "{mode:?}");
        assert!(cluster.set(0, "again", 30));
        cluster.advance(SECOND);
        assert!(cluster.is_consistent());
    }
}

/// A claim round-trips through its encoding, and truncated bytes are rejected.
#[test]
fn claim_round_trips() {
    let mut dots = VersionVector::default();
    dots.insert_all(Origin(7), 1, 9);
    let purgeable = Purgeable { until: WallTime(16_000), dots: dots.clone() };
    let agreed = Purgeable { until: WallTime(8_000), dots: VersionVector::default() };
    let claim = ExpiryWatermarks {
        clock_floor: WallTime(24_000),
        stable_dots: dots,
        purgeable,
        agreed,
        is_short_of_memory: true,
    };
    let bytes = claim.encode();
    assert_eq!(ExpiryWatermarks::decode(&bytes), Some(claim));
    assert_eq!(ExpiryWatermarks::decode_purgeable_until(&bytes), Some(WallTime(16_000)));
    assert!(Key::from(WATERMARKS_KEY).is_reserved());
    for length in 0..bytes.len() {
        assert_eq!(ExpiryWatermarks::decode(&bytes[..length]), None);
    }
}

/// Version 0.1.0 stored three times of 8 bytes each and three vectors, but no `is_short_of_memory` flag.
#[test]
fn released_claim_format_decodes() {
    let none = VersionVector::default();
    let bytes = [vec![0; 24], rmp_serde::to_vec(&(&none, &none, &none)).unwrap()].concat();
    assert_eq!(ExpiryWatermarks::decode(&bytes), Some(ExpiryWatermarks::default()));
}
