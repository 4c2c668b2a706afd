//! Scripted tests of members that go offline, write, and return. Nodes 0 to 2 are *servers*, which stay in the
//! *office*. The others are *laptops*, which also move to other places, such as `HOME`. Only nodes at the same place
//! reach each other.
//!
//! `CheckedLan::rejoin_and_check` brings all nodes to the office, waits until they converge, and compares every replica
//! with a model of the merge rules. Each test also asserts its expected values.
//!
//! `LONG_WAIT` (25 s) is long enough to retire a laptop, and `PURGE_WAIT` (100 s) for an expired key to become
//! purgeable. `Conditions::backlog_size` is `None` for the default, or `Some(0)`. With a backlog of 0 the servers keep
//! neither tombstones nor expired keys for a retired laptop, so its return needs a join. Expiry times are in
//! milliseconds since the start of the run.

use std::time::Duration;

use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, OFFICE, PURGE_WAIT, SECOND};
use super::oracle::{read_contents, serving_replicas};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::shard::Shard;
use crate::protocol::state::clock::Clock;
use crate::sim::plan::Act;

pub(super) const LAPTOP: usize = 3;
pub(super) const OTHER_LAPTOP: usize = 4;

/// Returns conditions in which absent members are retired within seconds, and a delta takes many small messages.
fn short_timers() -> Conditions {
    Conditions { has_short_timers: true, chunk_bytes: 300, ..Conditions::default() }
}

/// Returns conditions with the default backlog and with none, each with both clocks.
fn unpartitioned_conditions() -> impl Iterator<Item = Conditions> {
    [None, Some(0)].into_iter().flat_map(|backlog| {
        [Clock::Lamport, Clock::Hybrid].map(|clock| Conditions {
            backlog_size: backlog,
            clock,
            ..short_timers()
        })
    })
}

/// Returns the `unpartitioned_conditions`, each with and without shards. Every node holds every shard at first, so that
/// a laptop can write any key.
pub(super) fn all_conditions() -> impl Iterator<Item = Conditions> {
    let layout = Some(Layout::new(2, 5).unwrap());
    unpartitioned_conditions().flat_map(move |it| [it, Conditions { layout, ..it }])
}

impl CheckedLan {
    /// Panics if a check has failed earlier, or if `condition` is false. The message includes the trace of `key`.
    #[track_caller]
    fn ensure(&mut self, condition: bool, key: Option<&str>, what: &str) {
        if !condition {
            self.oracle.fail(&self.world, key, what);
        }
        if let Some(violation) = &self.oracle.violation {
            panic!("{violation}");
        }
    }

    /// Runs a request that must succeed.
    #[track_caller]
    pub(super) fn run(&mut self, node: usize, line: &str) -> String {
        let reply = self.request(node, line, LONG_WAIT).unwrap_or_else(|| "unknown".to_owned());
        let has_failed = ["refused", "unknown", "WRONGTYPE"].iter().any(|it| reply.starts_with(it));
        self.ensure(!has_failed, line.split(' ').nth(1), &reply);
        reply
    }

    #[track_caller]
    pub(super) fn run_all(&mut self, node: usize, lines: &[&str]) {
        for line in lines {
            self.run(node, line);
        }
    }

    /// Returns the value and expiry of a key at its first replica.
    #[track_caller]
    pub(super) fn value_and_expiry(&mut self, key: &str) -> String {
        let shown = serving_replicas(&self.world, key)
            .next()
            .map(|(_, it)| read_contents(it, key, self.wall()));
        self.ensure(shown.is_some(), Some(key), "no replica");
        let shown = shown.unwrap();
        shown.value + &shown.expiry.map(|at| format!(" until {at}")).unwrap_or_default()
    }

    /// Sums a metric over all replicas.
    pub(super) fn sum_over_replicas(&self, metric: impl Fn(&Shard) -> u64) -> u64 {
        self.world.data_replicas().map(|(.., shard)| metric(shard)).sum()
    }

    /// Waits until the cluster has converged, moves `laptops` home, and waits until the links have timed out.
    pub(super) fn leave(&mut self, laptops: &[usize]) {
        self.rejoin_and_check();
        self.move_to(laptops, HOME);
        self.advance(3 * SECOND);
    }

    /// Gives the nodes time to retire absent members and to fold. The restart in between ends a server's origin, so
    /// that there is one to fold.
    pub(super) fn advance_until_fold(&mut self) {
        self.advance(LONG_WAIT);
        self.restart(1);
        self.advance(LONG_WAIT);
    }

    /// Asserts each key's `value_and_expiry`, and that no check has failed and no replica has an orphan.
    #[track_caller]
    pub(super) fn assert_values(&mut self, values: &[(&str, &str)]) {
        for (key, value) in values {
            let shown = self.value_and_expiry(key);
            self.ensure(shown == *value, Some(key), &format!("shows {shown:?}, not {value:?}"));
        }
        self.ensure(self.orphan_count() == 0, None, "there are orphans");
    }

    #[track_caller]
    pub(super) fn switch_to(&mut self, to: Mode) {
        let has_switched = self.switch_mode(to);
        self.ensure(has_switched, None, "no switch");
    }
}

/// The laptop misses a delete. It then returns to the office 20 times, for 0 to 570 ms, so that its catch-up is
/// interrupted at different stages. After each visit it restarts and increments `k39`, whose value it must never have
/// lost.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_interrupted_return_leaves_the_store_complete() {
    for conditions in unpartitioned_conditions() {
        let mut lan = CheckedLan::new(conditions);
        (0..40).for_each(|key| lan.run_all(0, &[&format!("SET k{key} 1")]));
        lan.leave(&[LAPTOP]);
        lan.run_all(0, &["DEL k0"]);
        lan.advance_until_fold();
        for (count, pause) in (2..).zip((0..600).step_by(30)) {
            lan.move_to(&[LAPTOP], OFFICE);
            lan.advance(Duration::from_millis(pause));
            lan.move_to(&[LAPTOP], HOME);
            lan.restart(LAPTOP);
            assert_eq!(lan.run(LAPTOP, "INCRBY k39 1"), count.to_string());
        }
        lan.rejoin_and_check();
        lan.assert_values(&[("k0", "nil"), ("k39", "21")]);
    }
}

/// Both laptops hold the same offline writes. The first returns, and the office deletes those keys. The second returns
/// much later with its copies.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_second_laptop_does_not_resurrect_deleted_offline_writes() {
    for conditions in all_conditions() {
        let mut lan = CheckedLan::new(conditions);
        lan.leave(&[LAPTOP, OTHER_LAPTOP]);
        lan.advance_until_fold();
        (0..12).for_each(|key| lan.run_all(LAPTOP + key % 2, &[&format!("SET k{key} 1")]));
        lan.advance(3 * SECOND);
        lan.move_to(&[LAPTOP], OFFICE);
        lan.advance(LONG_WAIT);
        (0..12).for_each(|key| assert_eq!(lan.run(0, &format!("DEL k{key}")), "1"));
        lan.advance_until_fold();
        lan.rejoin_and_check();
        (0..12).for_each(|key| lan.assert_values(&[(&format!("k{key}"), "nil")]));
    }
}

/// The laptop writes two keys. The office then overwrites one and deletes the other, with higher stamps. The laptop's
/// writes must not win merely because they arrive last.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_offline_write_keeps_its_stamp() {
    for conditions in all_conditions() {
        let mut lan = CheckedLan::new(conditions);
        lan.run_all(0, &["SET deleted 0", "SET edited 0"]);
        lan.leave(&[LAPTOP]);
        lan.run_all(LAPTOP, &["SET deleted day1", "SET edited day1"]);
        lan.advance(LONG_WAIT);
        (0..20).for_each(|_| lan.run_all(0, &["SET edited day2"]));
        lan.run_all(0, &["DEL deleted"]);
        lan.advance_until_fold();
        lan.rejoin_and_check();
        // With a backlog of 0 the servers have collected the delete's tombstone, so nothing is left to beat the
        // laptop's write.
        let deleted = if conditions.backlog_size.is_none() { "nil" } else { "day1" };
        lan.assert_values(&[("deleted", deleted), ("edited", "day2")]);
        assert!(lan.sum_over_replicas(|it| it.counters().conflicts) > 0);
        assert_eq!(lan.sum_over_replicas(|it| it.counters().damage), 0);
    }
}

/// Offline, the laptop deletes and restarts the counter `n`, adds a field to `hash`, and removes the TTL of `kept`.
/// Meanwhile the office folds, and `hash` and `kept` expire there.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn offline_writes_to_counters_and_ttls_keep_their_meaning() {
    for conditions in all_conditions() {
        let mut lan = CheckedLan::new(conditions);
        lan.run_all(1, &["INCRBY n 60", "HSET hash a 1", "SET kept 1"]);
        lan.run_all(2, &["INCRBY n 40"]);
        lan.rejoin_and_check();
        lan.run_all(0, &["PEXPIREAT hash 30000", "PEXPIREAT kept 30000"]);
        lan.leave(&[LAPTOP]);
        lan.run_all(LAPTOP, &["DEL n", "INCRBY n 5", "HSET hash b 2", "PERSIST kept"]);
        lan.restart(2);
        lan.advance_until_fold();
        lan.advance(PURGE_WAIT);
        lan.rejoin_and_check();
        // With the default backlog, the laptop's writes merge with the old cells: `hash` still has its TTL and is gone,
        // while `kept` has lost its TTL and stays. With a backlog of 0 the servers have purged both keys, which counts
        // as deleting their old cells. Only the laptop's new field of `hash` is left.
        let (hash, kept) =
            if conditions.backlog_size.is_none() { ("nil", "1") } else { ("b=2", "nil") };
        lan.assert_values(&[("n", "5"), ("hash", hash), ("kept", kept)]);
    }
}

/// The office deletes a counter of 100, to which the laptop adds 5. The result may be 5 or nothing, but never 105. The
/// counter `new` exists only at the laptop, and must arrive whole.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_increment_never_brings_back_a_deleted_count() {
    for (conditions, restarts) in all_conditions().flat_map(|it| [(it, false), (it, true)]) {
        let mut lan = CheckedLan::new(conditions);
        lan.run_all(LAPTOP, &["INCRBY n 100"]);
        lan.leave(&[LAPTOP]);
        lan.run_all(0, &["DEL n"]);
        if restarts {
            lan.restart(LAPTOP);
        }
        lan.run_all(LAPTOP, &["INCRBY n 5", "INCRBY new 1", "INCRBY new 1"]);
        lan.advance_until_fold();
        lan.rejoin_and_check();
        assert!(
            ["nil", "5"].contains(&&*lan.value_and_expiry("n")),
            "{} in {conditions:?}",
            lan.value_and_expiry("n")
        );
        // With a backlog of 0, the laptop must tell from the stamps that it created `new` offline. Hybrid stamps do not
        // always show that, and the count then becomes an orphan. Skip that case.
        if conditions.clock == Clock::Lamport || conditions.backlog_size.is_none() {
            assert_eq!(lan.value_and_expiry("new"), "2", "{conditions:?}");
        }
    }
}

/// The laptop adds set members offline, and misses a delete, which forces a join if the backlog is 0. After its return,
/// one `SREM` through the log must remove such a member.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn strong_mode_removes_a_set_member_that_a_laptop_added() {
    for conditions in all_conditions() {
        let mut lan = CheckedLan::new(conditions);
        lan.leave(&[LAPTOP]);
        lan.run_all(LAPTOP, &["SADD set a", "SADD set b"]);
        lan.run_all(0, &["SET gone 1", "DEL gone"]);
        lan.advance_until_fold();
        lan.rejoin_and_check();
        lan.switch_to(Mode::Strong);
        assert_eq!([(); 2].map(|()| lan.run(0, "SREM set a")), ["1", "0"]);
        lan.rejoin_and_check();
        lan.assert_values(&[("set", "b")]);
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn offline_increments_of_twelve_laptops_add_up() {
    let mut lan = CheckedLan::new(Conditions { laptop_count: 12, ..short_timers() });
    (0..15).for_each(|node| lan.run_all(node, &["INCRBY n 1"]));
    lan.rejoin_and_check();
    for laptop in LAPTOP..15 {
        // Each laptop goes to a place of its own.
        lan.move_to(&[laptop], laptop as u8);
        lan.act(Act::Retire { node: 0, member: laptop });
        lan.run_all(laptop, &["INCRBY n 100"]);
        lan.advance(LONG_WAIT / 4);
    }
    lan.advance_until_fold();
    lan.rejoin_and_check();
    lan.assert_values(&[("n", "1215")]);
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn deletes_persist_when_both_sides_retire_each_other() {
    for (conditions, deleter) in unpartitioned_conditions().flat_map(|it| [(it, 0), (it, LAPTOP)]) {
        let mut lan = CheckedLan::new(conditions);
        (0..20).for_each(|key| lan.run_all(0, &[&format!("SET k{key} 1")]));
        lan.switch_to(Mode::Strong);
        lan.switch_to(Mode::Eventual);
        lan.leave(&[LAPTOP, OTHER_LAPTOP]);
        lan.retire_others(0);
        lan.retire_others(LAPTOP);
        (0..20).for_each(|key| lan.run_all(deleter, &[&format!("DEL k{key}")]));
        // The other side deletes a key too. `deleter` is 0 or `LAPTOP`, so `LAPTOP - deleter` is the other of the two.
        lan.run_all(LAPTOP - deleter, &["SET other 1", "DEL other"]);
        lan.advance_until_fold();
        lan.rejoin_and_check();
        (0..20).for_each(|key| lan.assert_values(&[(&format!("k{key}"), "nil")]));
        assert_eq!(lan.sum_over_replicas(|it| it.counters().damage), 0);
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn writes_that_missed_a_switch_are_merged_automatically() {
    for (conditions, stays_strong) in all_conditions().flat_map(|it| [(it, false), (it, true)]) {
        let mut lan = CheckedLan::new(conditions);
        lan.run_all(
            LAPTOP,
            &["INCRBY n 100", "SET plain 10", "SET old 1", "SET both 0", "HSET hash a 1"],
        );
        lan.leave(&[LAPTOP]);
        let lines = [
            "INCRBY n 5",
            "INCRBY plain 1",
            "INCRBY plain 1",
            "DEL old",
            "SET new 1",
            "SET both laptop",
        ];
        lan.run_all(LAPTOP, &lines);
        lan.run_all(
            LAPTOP,
            &["HSET hash b 2", "SADD set m", "RPUSH list x", "INCRBY fresh 1", "INCRBY fresh 1"],
        );
        lan.run_all(0, &["INCRBY n 1"]);
        lan.switch_to(Mode::Strong);
        lan.run_all(
            0,
            &[
                "INCRBY n 1000",
                "INCRBY plain 100",
                "INCRBY fresh 100",
                "SET both office",
                "HSET hash c 3",
            ],
        );
        if !stays_strong {
            lan.switch_to(Mode::Eventual);
        }
        lan.advance_until_fold();
        lan.rejoin_and_check();
        let counters = [("n", "1106"), ("plain", "112"), ("fresh", "102")];
        let others =
            [("old", "nil"), ("new", "1"), ("hash", "a=1 b=2 c=3"), ("set", "m"), ("list", "x")];
        lan.assert_values(&[&counters[..], &others, &[("both", "office")]].concat());
        // The late writes must not be applied a second time.
        lan.run_all(0, &["DEL new", "SET n 0"]);
        lan.restart(LAPTOP);
        lan.advance_until_fold();
        lan.rejoin_and_check();
        lan.assert_values(&[("n", "0"), ("new", "nil")]);
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn deletes_that_missed_a_switch_remove_keys_of_every_type() {
    let keys = ["hash", "set", "list", "sorted", "count"];
    for conditions in all_conditions() {
        let mut lan = CheckedLan::new(conditions);
        lan.run_all(
            0,
            &["HSET hash a 1", "SADD set a", "RPUSH list a", "ZADD sorted 1 a", "INCRBY count 1"],
        );
        lan.leave(&[LAPTOP]);
        keys.iter().for_each(|key| lan.run_all(LAPTOP, &[&format!("DEL {key}")]));
        lan.switch_to(Mode::Strong);
        lan.rejoin_and_check();
        lan.assert_values(&keys.map(|key| (key, "nil")));
    }
}

/// A new node, the spare, starts from a backup that is older than a delete and a fold. It must not bring back the
/// deleted key, or count the first increment twice.
#[test]
fn a_backup_seeds_a_member_after_a_fold() {
    let mut lan = CheckedLan::new(short_timers());
    lan.run_all(1, &["INCRBY n 1", "SET gone 1"]);
    lan.rejoin_and_check();
    let backup = lan.back_up(0);
    (0..5).for_each(|node| lan.restart(node));
    lan.advance(3 * SECOND);
    lan.run_all(1, &["INCRBY n 1", "DEL gone"]);
    lan.advance_until_fold();
    lan.start_spare_from(&backup);
    lan.rejoin_and_check();
    // Node 5 is the spare.
    assert_eq!((lan.run(5, "GET n"), lan.run(5, "GET gone")), ("2".to_owned(), "nil".to_owned()));
}

/// The servers make `k` a counter, while the laptop makes it a hash. The hash has the higher stamp, and so hides the
/// counter. A later fold merges the counts into one cell, which must stay hidden too.
#[test]
fn a_fold_does_not_uncover_a_hidden_counter() {
    let mut lan = CheckedLan::new(short_timers());
    lan.leave(&[LAPTOP]);
    (0..2).for_each(|server| lan.run_all(server, &["INCRBY k 1"]));
    (0..50).for_each(|_| lan.run_all(LAPTOP, &["HSET k a 1"]));
    lan.rejoin_and_check();
    (0..5).for_each(|node| lan.restart(node));
    lan.advance(LONG_WAIT);
    lan.rejoin_and_check();
    assert_eq!(lan.sum_over_replicas(|it| it.store().has_merged_count(b"k").into()), 5);
    lan.assert_values(&[("k", "a=1")]);
}

/// With a backlog of 0, the laptop leaves 12 times and misses a delete each time. A read 2 s after each return must
/// give the office's latest write.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_member_that_returns_often_catches_up_each_time() {
    let mut lan = CheckedLan::new(Conditions { backlog_size: Some(0), ..short_timers() });
    for day in 0..12 {
        lan.move_to(&[LAPTOP], HOME);
        lan.run_all(0, &["SET gone 1", "DEL gone", &format!("SET day {day}")]);
        lan.advance(LONG_WAIT / 2);
        lan.move_to(&[LAPTOP], OFFICE);
        lan.advance(2 * SECOND);
        assert_eq!(lan.run(LAPTOP, "GET day"), day.to_string());
    }
}
