//! Tests of key expiry when all clocks jump and are then corrected.

use std::time::Duration;

use super::cluster_tests::{Cluster, PURGE_TIME, SECOND};
use crate::protocol::command::operation::{Answer, Ends, Expiry, Mode, Operation};
use crate::protocol::shard::InjectedBug;

const HOUR_MILLIS: u64 = 3_600_000;

/// Right after all clocks have jumped, a node in eventual mode knows only of its own jump, and would refuse. The write
/// must succeed as soon as the others have reported theirs.
fn set_with_ttl(cluster: &mut Cluster, node: usize, key: &str, seconds: i64) {
    let expiry = Expiry::Ends(Ends::After(1_000 * seconds));
    (0..cluster.shards.len()).for_each(|node| cluster.wake(node));
    cluster.deliver();
    assert_eq!(cluster.execute(node, Operation::set(key, "v", expiry)), Answer::Ok);
}

fn exists(cluster: &mut Cluster, node: usize, key: &str) -> bool {
    cluster.get(node, key) != Answer::Nil
}

/// Keeps all clocks an hour ahead for `seconds` seconds, while writing keys with TTLs.
fn run_ahead(cluster: &mut Cluster, seconds: u32) {
    cluster.ahead_millis.fill(HOUR_MILLIS);
    (0..cluster.shards.len()).for_each(|node| cluster.wake(node));
    for number in 0..2 * seconds {
        set_with_ttl(cluster, 0, &format!("ahead{number}"), 1);
        cluster.advance(SECOND / 2);
    }
}

/// All clocks jump ahead and return. Whatever the length of the jump, and with or without a restart, new TTLs and
/// absolute expiry times work again, replicas agree, and expired keys are purged.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn ttls_keep_running_after_clocks_return() {
    for seed in 0..12 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (nodes, is_strong) = ([1, 3, 4][seed as usize % 3], seed % 2 == 0);
        let mut cluster = Cluster::with(nodes, InjectedBug::No, |config| config.voters = 3);
        if is_strong {
            cluster.switch(Mode::Strong);
        }
        set_with_ttl(&mut cluster, 0, "expired", 2);
        // This key expires only because the clocks are ahead. In strong mode it must not come back.
        set_with_ttl(&mut cluster, 0, "overtaken", 600);
        // This TTL is longer than the jump of an hour, so the key must survive.
        set_with_ttl(&mut cluster, 0, "long", 4_000);
        run_ahead(&mut cluster, rng.u32(2..30));
        cluster.ahead_millis.fill(0);
        if rng.bool() {
            (0..nodes).for_each(|node| cluster.start(node));
        }
        cluster.advance(Duration::from_millis(rng.u64(..1_500)));
        // TTLs that are set now must run by the corrected clocks: "lease" lasts for 60 s, and "lock" for 2 s each time.
        set_with_ttl(&mut cluster, 0, "lease", 60);
        for _ in 0..12 {
            let node = rng.usize(..nodes);
            set_with_ttl(&mut cluster, node, "lock", 2);
            cluster.advance(SECOND * 3 / 2);
            assert!(exists(&mut cluster, node, "lock"), "seed {seed}");
            cluster.advance(SECOND);
            assert!(!exists(&mut cluster, node, "lock"), "seed {seed}");
        }
        cluster.advance(25 * SECOND);
        assert!(exists(&mut cluster, 0, "lease"), "seed {seed}");
        cluster.advance(10 * SECOND);
        assert!(!exists(&mut cluster, 0, "lease"), "seed {seed}");
        assert!(!is_strong || !exists(&mut cluster, 0, "overtaken"), "seed {seed}");
        // While the clocks were ahead, members declared that keys which expire up to that wrong time may be purged. If
        // that still applied, the hash below would count as purgeable, and the second `HSET` would drop the first
        // field.
        cluster.hset(0, "hash", "a");
        cluster.expire(0, "hash", 600);
        cluster.advance(PURGE_TIME);
        cluster.hset(0, "hash", "b");
        let fields = Answer::Array(vec![Answer::bulk("a"), Answer::bulk("b")]);
        assert_eq!(cluster.hkeys(0, "hash"), fields, "seed {seed}");
        cluster.advance(PURGE_TIME);
        assert!(exists(&mut cluster, 0, "long"), "seed {seed}");
        assert!(cluster.is_consistent(), "seed {seed}");
        assert!(
            (0..nodes).all(|node| cluster.shard(node).store().dots_of_key(b"lease").is_empty()),
            "seed {seed}"
        );
    }
}

/// A strong epoch that ended with wrong clocks does not expire the keys of the next strong epoch.
#[test]
fn a_wrong_time_does_not_outlast_its_epoch() {
    let mut cluster = Cluster::new(3);
    cluster.switch(Mode::Strong);
    run_ahead(&mut cluster, 2);
    cluster.switch(Mode::Eventual);
    cluster.ahead_millis.fill(0);
    set_with_ttl(&mut cluster, 0, "lease", 40);
    cluster.advance(20 * SECOND);
    cluster.switch(Mode::Strong);
    assert!(exists(&mut cluster, 1, "lease"));
    cluster.advance(20 * SECOND);
    assert!(!exists(&mut cluster, 1, "lease"));
}

/// A TTL that was set while the clocks were wrong still expires on time, also after a switch to eventual mode. When the
/// clocks return, a `Rewind` entry sets the log's time back, and the key's expiry time with it.
#[test]
fn a_rewind_corrects_deadlines_for_later_epochs() {
    let mut cluster = Cluster::new(3);
    cluster.switch(Mode::Strong);
    run_ahead(&mut cluster, 2);
    set_with_ttl(&mut cluster, 0, "lease", 20);
    cluster.ahead_millis.fill(0);
    cluster.advance(5 * SECOND);
    cluster.switch(Mode::Eventual);
    assert!(exists(&mut cluster, 1, "lease"));
    cluster.advance(11 * SECOND);
    assert!(!exists(&mut cluster, 1, "lease"));
}

/// Clocks that step back briefly and are corrected expire nothing early. Here the correct time is `HOUR_MILLIS` ahead,
/// so that the clocks can step back.
#[test]
fn a_brief_step_back_expires_nothing() {
    let mut cluster = Cluster::new(3);
    let set_clocks = |cluster: &mut Cluster, ahead_millis| {
        cluster.ahead_millis.fill(ahead_millis);
        (0..3).for_each(|node| cluster.wake(node));
    };
    set_clocks(&mut cluster, HOUR_MILLIS);
    cluster.switch(Mode::Strong);
    set_with_ttl(&mut cluster, 0, "lease", 600);
    for (ahead_millis, seconds) in [(HOUR_MILLIS, 60), (0, 10), (HOUR_MILLIS, 5)] {
        set_clocks(&mut cluster, ahead_millis);
        cluster.advance(seconds * SECOND);
        assert!(exists(&mut cluster, 0, "lease"));
    }
}
