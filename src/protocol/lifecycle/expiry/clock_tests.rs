//! Tests of key expiry when all clocks jump and are then corrected.

use std::time::Duration;

use super::cluster_tests::{Cluster, LONG, SECOND};
use crate::protocol::command::operation::{Answer, Ends, Expiry, Mode, Operation};
use crate::protocol::shard::Careless;

const HOUR: u64 = 3_600_000;

fn lock(cluster: &mut Cluster, at: usize, key: &str, seconds: i64) {
    let expiry = Expiry::Ends(Ends::After(1_000 * seconds));
    assert_eq!(cluster.ask(at, Operation::set(key, "v", expiry)), Answer::Ok);
}

fn shows(cluster: &mut Cluster, at: usize, key: &str) -> bool {
    cluster.get(at, key) != Answer::Nil
}

/// Keeps all clocks an hour ahead for `seconds` seconds, while writing keys with TTLs.
fn run_ahead(cluster: &mut Cluster, seconds: u32) {
    cluster.ahead.fill(HOUR);
    (0..cluster.shards.len()).for_each(|at| cluster.wake(at));
    for number in 0..2 * seconds {
        lock(cluster, 0, &format!("ahead{number}"), 1);
        cluster.pass(SECOND / 2);
    }
}

/// Whatever the length of the jump, with or without a restart: TTLs run, absolute times hold again,
/// replicas agree and expired keys are purged.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn ttls_keep_running_after_clocks_return() {
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (nodes, is_strong) = ([1, 3, 4][seed as usize % 3], seed % 2 == 0);
        let mut cluster = Cluster::with(nodes, Careless::No, |config| config.voters = 3);
        if is_strong {
            cluster.switch(Mode::Strong);
        }
        lock(&mut cluster, 0, "expired", 2);
        lock(&mut cluster, 0, "overtaken", 600);
        lock(&mut cluster, 0, "long", 4_000);
        run_ahead(&mut cluster, random.u32(2..30));
        cluster.ahead.fill(0);
        if random.bool() {
            (0..nodes).for_each(|at| cluster.start(at));
        }
        cluster.pass(Duration::from_millis(random.u64(..1_500)));
        lock(&mut cluster, 0, "lease", 60);
        for _ in 0..12 {
            let at = random.usize(..nodes);
            lock(&mut cluster, at, "lock", 2);
            cluster.pass(SECOND * 3 / 2);
            assert!(shows(&mut cluster, at, "lock"), "seed {seed}");
            cluster.pass(SECOND);
            assert!(!shows(&mut cluster, at, "lock"), "seed {seed}");
        }
        cluster.pass(25 * SECOND);
        assert!(shows(&mut cluster, 0, "lease"), "seed {seed}");
        cluster.pass(10 * SECOND);
        assert!(!shows(&mut cluster, 0, "lease"), "seed {seed}");
        assert!(!is_strong || !shows(&mut cluster, 0, "overtaken"), "seed {seed}");
        // Set an absolute expiry time on a key that a stale expiry claim would treat as expired.
        cluster.hset(0, "hash", "a");
        cluster.expire(0, "hash", 600);
        cluster.pass(LONG);
        cluster.hset(0, "hash", "b");
        let fields = Answer::Array(vec![Answer::bulk("a"), Answer::bulk("b")]);
        assert_eq!(cluster.hkeys(0, "hash"), fields, "seed {seed}");
        cluster.pass(LONG);
        assert!(shows(&mut cluster, 0, "long"), "seed {seed}");
        assert!(cluster.agree(), "seed {seed}");
        assert!(
            (0..nodes).all(|at| cluster.shard(at).store().dots_at(b"lease").is_empty()),
            "seed {seed}"
        );
    }
}

/// An earlier strong epoch that ended with wrong clocks does not expire the keys of the next.
#[test]
fn a_wrong_time_does_not_outlast_its_epoch() {
    let mut cluster = Cluster::new(3);
    cluster.switch(Mode::Strong);
    run_ahead(&mut cluster, 2);
    cluster.switch(Mode::Eventual);
    cluster.ahead.fill(0);
    lock(&mut cluster, 0, "lease", 40);
    cluster.pass(20 * SECOND);
    cluster.switch(Mode::Strong);
    assert!(shows(&mut cluster, 1, "lease"));
    cluster.pass(20 * SECOND);
    assert!(!shows(&mut cluster, 1, "lease"));
}

/// A TTL that was set while the clocks were wrong still expires on time, also after a switch to eventual mode.
#[test]
fn a_rewind_corrects_deadlines_for_later_epochs() {
    let mut cluster = Cluster::new(3);
    cluster.switch(Mode::Strong);
    run_ahead(&mut cluster, 2);
    lock(&mut cluster, 0, "lease", 20);
    cluster.ahead.fill(0);
    cluster.pass(5 * SECOND);
    cluster.switch(Mode::Eventual);
    assert!(shows(&mut cluster, 1, "lease"));
    cluster.pass(11 * SECOND);
    assert!(!shows(&mut cluster, 1, "lease"));
}

/// Clocks that step back briefly and are corrected expire nothing early.
#[test]
fn a_brief_step_back_expires_nothing() {
    let mut cluster = Cluster::new(3);
    let set_clocks = |cluster: &mut Cluster, ahead| {
        cluster.ahead.fill(ahead);
        (0..3).for_each(|at| cluster.wake(at));
    };
    set_clocks(&mut cluster, HOUR);
    cluster.switch(Mode::Strong);
    lock(&mut cluster, 0, "lease", 600);
    for (ahead, seconds) in [(HOUR, 60), (0, 10), (HOUR, 5)] {
        set_clocks(&mut cluster, ahead);
        cluster.pass(seconds * SECOND);
        assert!(shows(&mut cluster, 0, "lease"));
    }
}
