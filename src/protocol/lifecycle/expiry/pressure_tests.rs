//! Tests that deleted and expired keys are freed under a memory limit.

use super::cluster_tests::{Cluster, PURGE_TIME, SECOND, id};
use crate::protocol::command::operation::{Answer, Keys, Mode, Operation};
use crate::protocol::shard::InjectedBug;

/// A TTL that outlasts every test.
const LONG_TTL_SECONDS: u64 = 9_000;

/// What the keys that fill the memory turn into.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Garbage {
    Deleted,
    Expired,
}

fn cluster_with_memory_limit(mode: Mode) -> Cluster {
    let mut cluster =
        Cluster::with(3, InjectedBug::No, |config| config.memory_bytes_max = Some(20_000));
    if mode == Mode::Strong {
        cluster.switch(mode);
    }
    cluster
}

fn delete(cluster: &mut Cluster, key: &str) {
    cluster.execute(0, Operation::Keys(Keys::Delete(vec![key.into()])));
}

/// Writes keys with a TTL of 2 s, and deletes each at once if `garbage` says so. Stops when a write is refused, or
/// after 400 keys.
fn fill(cluster: &mut Cluster, garbage: Garbage) {
    for number in 0..400 {
        let key = format!("key{number}");
        if !cluster.set(0, &key, 2) {
            return;
        }
        if garbage == Garbage::Deleted {
            delete(cluster, &key);
        }
    }
    assert_eq!(garbage, Garbage::Deleted, "expired keys never filled the memory");
}

/// While one of three members is down, the other two free deleted and expired keys and accept writes again. After the
/// member has returned, all have the same data, including the member's own write.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_majority_frees_memory_and_the_absent_member_resyncs() {
    for mode in [Mode::Eventual, Mode::Strong] {
        for garbage in [Garbage::Deleted, Garbage::Expired] {
            let mut cluster = cluster_with_memory_limit(mode);
            assert!(cluster.set(0, "deleted", LONG_TTL_SECONDS));
            cluster.advance(SECOND);
            assert!(cluster.set(2, "own", LONG_TTL_SECONDS));
            cluster.stop(2);
            delete(&mut cluster, "deleted");
            fill(&mut cluster, garbage);
            cluster.advance(25 * SECOND);
            assert!(cluster.cells(0) < 10, "{mode:?}, {garbage:?}: {}", cluster.cells(0));
            assert!(
                cluster.set(0, "later", LONG_TTL_SECONDS)
                    && cluster.set(1, "later", LONG_TTL_SECONDS)
            );
            cluster.start(2);
            cluster.advance(30 * SECOND);
            assert!(cluster.is_consistent(), "{mode:?}, {garbage:?}");
            // With node 0 stopped, the reads in strong mode need the returned member's vote.
            cluster.stop(0);
            for node in 1..3 {
                let exists =
                    ["own", "later", "deleted"].map(|key| cluster.get(node, key) != Answer::Nil);
                assert_eq!(exists, [true, true, false], "{mode:?}, {garbage:?}");
            }
        }
    }
}

/// The only running member of three keeps its tombstones under memory pressure. It may not retire the other two, so it
/// advises the operator to do that.
#[test]
fn a_minority_retires_nobody_and_advises_the_retire_command() {
    let mut cluster = cluster_with_memory_limit(Mode::Eventual);
    (1..3).for_each(|node| cluster.stop(node));
    fill(&mut cluster, Garbage::Deleted);
    cluster.advance(PURGE_TIME);
    assert_eq!(cluster.shard(0).roster().active_members().count(), 3);
    let shard = cluster.shard(0);
    assert!(shard.store().tombstones() > 0 || shard.expiry().has_expired_keys(shard.state()));
    let advice = shard.roster().absence_advice(shard.state(), shard.gossip()).unwrap();
    assert!(advice.contains("`quorumor retire ") && advice.contains("1 more"), "{advice}");
}

/// A member is down while live keys take 90% of the limit. Retiring it would free only one tombstone, so it stays a
/// member.
#[test]
fn live_data_below_the_limit_retires_nobody() {
    let mut cluster = cluster_with_memory_limit(Mode::Eventual);
    cluster.stop(2);
    let mut number = 0;
    while !cluster.shard(0).state().uses_percent_of_limit(90) {
        number += 1;
        cluster.set(0, &format!("key{number}"), LONG_TTL_SECONDS);
    }
    delete(&mut cluster, "key1");
    cluster.advance(PURGE_TIME);
    assert!(cluster.shard(0).roster().active_origin(id(2)).is_some());
}

/// Only node 0 has a memory limit. Purging an expired key needs the agreement of all members, and node 0 asks them to
/// hurry. So it purges its expired keys long before the usual grace period of 60 s ends.
#[test]
fn all_members_purge_early_when_one_is_full() {
    let mut cluster = Cluster::new(3);
    cluster.shards[0].as_mut().unwrap().limit_memory(Some(20_000));
    fill(&mut cluster, Garbage::Expired);
    cluster.advance(25 * SECOND);
    assert_eq!(cluster.cells(0), 0);
}
