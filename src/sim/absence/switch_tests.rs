//! Tests in which members (*laptops*) write offline, the others (the *servers*, in the *office*) switch to strong mode,
//! and the laptops return with late writes. The two laptops usually leave together, so both hold the same late writes.
//!
//! Node 0 is a server. `rejoin_and_check` brings all laptops back and compares every replica with the model of the
//! merge rules. `assert_values` also asserts that no orphan is left. Expiry times are in milliseconds since the start
//! of the run, and 900000 is beyond the end of every test. Commands that are joined by `;` form a transaction.

use std::time::Duration;

use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, OFFICE, PURGE_WAIT, SECOND};
use super::scripted_tests::{LAPTOP, OTHER_LAPTOP};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::strong::SwitchOrder;

/// How many jobs a laptop pushes. `cluster` limits chunks to 300 bytes, so these take over a dozen messages.
const JOBS: usize = 60;

/// Defines two tests for each function: without shards and with them.
macro_rules! in_both_layouts {
    ($($test_fn:ident),* $(,)?) => {$(
        mod $test_fn {
            #[test]
            #[ignore = "needs the optimised build of tests/full"]
            fn unpartitioned() {
                super::$test_fn(&|| super::cluster(None));
            }

            #[test]
            #[ignore = "needs the optimised build of tests/full"]
            fn partitioned() {
                super::$test_fn(&|| super::cluster(super::Layout::new(2, 5).ok()));
            }
        }
    )*};
}

in_both_layouts!(
    offline_pushes_held_by_both_laptops_are_delivered_once,
    an_interrupted_return_delivers_each_push_once,
    a_client_reads_its_own_writes_while_its_node_rejoins,
    both_sides_add_to_a_new_or_emptied_key,
    a_key_that_expired_offline_starts_empty,
    an_extended_ttl_keeps_the_other_sides_field,
    a_repeated_strong_add_beats_an_offline_removal,
    offline_and_strong_increments_add_up_and_keep_the_offline_ttl,
    an_overwritten_late_write_is_not_revived_by_the_other_laptop,
    late_writes_merge_after_a_switch_back_to_eventual_mode,
    a_strong_set_or_delete_replaces_late_writes,
    a_recreated_key_is_the_same_before_and_after_purging,
    a_key_that_is_recreated_during_a_flush_starts_empty,
    emptying_a_list_does_not_reveal_a_late_value_of_another_type,
    a_pop_does_not_remove_an_element_pushed_after_an_offline_delete,
    a_merged_write_is_not_merged_again_after_restarts,
    a_transaction_that_empties_a_key_removes_its_ttl,
);

/// The servers switch to strong mode, while the absent laptop retires them and switches too. Without shards, the laptop
/// begins a second strong cluster. With them it cannot, because it has no majority in the control shard.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_laptop_retires_the_servers_and_both_sides_switch() {
    for layout in [None, Layout::new(2, 5).ok()] {
        let conditions = Conditions { layout, switches_by_flag: true, ..Conditions::default() };
        let mut lan = CheckedLan::new(conditions);
        lan.leave(&[LAPTOP]);
        lan.switch_to(Mode::Strong);
        lan.retire_others(LAPTOP);
        // `restart` crashes the node, which would lose the roster entries that are not synced yet. So wait for the
        // sync.
        lan.advance(2 * SECOND);
        lan.restart(LAPTOP);
        lan.advance(5 * SECOND);
        // `--consistency strong` alone would wait for three nodes, so request the switch explicitly.
        lan.world.request_switch(LAPTOP, &SwitchOrder::to(Mode::Strong));
        lan.advance(LONG_WAIT);
        lan.rejoin_and_check();
        lan.check_and_end_split();
        lan.assert_values(&[]);
        assert_eq!(lan.is_split, layout.is_none());
    }
}

fn cluster(layout: Option<Layout>) -> CheckedLan {
    CheckedLan::new(Conditions { layout, chunk_bytes: 300, ..Conditions::default() })
}

impl CheckedLan {
    /// Runs `before_leaving` at a laptop, `offline` there after both laptops have left, and `strong` at a server in
    /// strong mode.
    pub(super) fn diverge(&mut self, before_leaving: &[&str], offline: &[&str], strong: &[&str]) {
        self.run_all(LAPTOP, before_leaving);
        self.leave(&[LAPTOP, OTHER_LAPTOP]);
        self.run_all(LAPTOP, offline);
        self.switch_to(Mode::Strong);
        self.run_all(0, strong);
    }

    /// Pushes jobs at an offline laptop, switches the servers to strong mode, and brings that laptop back until it has
    /// a link. Returns the jobs.
    fn return_with_jobs(&mut self) -> Vec<String> {
        let jobs: Vec<_> = (0..JOBS).map(|job| format!("job{job}")).collect();
        self.leave(&[LAPTOP, OTHER_LAPTOP]);
        jobs.iter().for_each(|job| self.run_all(LAPTOP, &[&format!("RPUSH jobs {job}")]));
        self.switch_to(Mode::Strong);
        self.move_to(&[LAPTOP], OFFICE);
        self.await_link(LAPTOP);
        jobs
    }

    fn pop_jobs(&mut self, attempts: usize) -> Vec<String> {
        (0..attempts).map(|_| self.run(0, "LPOP jobs")).filter(|it| it != "nil").collect()
    }
}

/// A server pops jobs while first one laptop and then the other returns with the same pushes.
fn offline_pushes_held_by_both_laptops_are_delivered_once(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    let jobs = lan.return_with_jobs();
    let mut delivered = lan.pop_jobs(JOBS / 2);
    lan.move_to(&[OTHER_LAPTOP], OFFICE);
    delivered.extend(lan.pop_jobs(2 * JOBS));
    lan.rejoin_and_check();
    delivered.extend(lan.pop_jobs(JOBS));
    assert_eq!(delivered, jobs);
    lan.assert_values(&[("jobs", "nil")]);
}

/// The laptop leaves again and crashes, at several points of its return. It brings the rest of its pushes later.
fn an_interrupted_return_delivers_each_push_once(cluster: &dyn Fn() -> CheckedLan) {
    for pause_ms in [5, 15, 30, 60, 120, 400] {
        let mut lan = cluster();
        let jobs = lan.return_with_jobs();
        lan.advance(Duration::from_millis(pause_ms));
        lan.move_to(&[LAPTOP], HOME);
        lan.restart(LAPTOP);
        let mut delivered = lan.pop_jobs(JOBS / 2);
        lan.rejoin_and_check();
        delivered.extend(lan.pop_jobs(JOBS));
        assert_eq!(delivered, jobs, "killed after {pause_ms} ms");
        lan.assert_values(&[("jobs", "nil")]);
    }
}

fn a_client_reads_its_own_writes_while_its_node_rejoins(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    lan.diverge(&["SET old 1"], &["INCRBY n 54", "DEL old", "SET k0 1", "RPUSH list 0"], &[]);
    lan.move_to(&[LAPTOP], OFFICE);
    for turn in 1..=60 {
        assert_eq!(lan.run(LAPTOP, "INCRBY n 1"), (54 + turn).to_string());
        assert_eq!(lan.run(LAPTOP, "GET old"), "nil");
        assert_eq!(lan.run(LAPTOP, &format!("DEL k{}", turn - 1)), "1");
        lan.run_all(LAPTOP, &[&format!("SET k{turn} 1"), &format!("RPUSH list {turn}")]);
        lan.advance(SECOND / 50);
    }
    lan.rejoin_and_check();
    let list = Vec::from_iter((0..=60).map(|it| it.to_string())).join(" ");
    lan.assert_values(&[("n", "114"), ("old", "nil"), ("k0", "nil"), ("list", &list)]);
}

/// The laptop adds to a list, a hash and a set. The servers either never had these keys or empty them, and then add
/// items of their own. Both sides' items must survive.
fn both_sides_add_to_a_new_or_emptied_key(cluster: &dyn Fn() -> CheckedLan) {
    let fill = ["RPUSH {t}list old", "HSET {t}hash old 0", "SADD {t}set old"];
    for before_leaving in [&[][..], &fill] {
        let mut lan = cluster();
        let offline = "RPUSH {t}list a; HSET {t}hash a 1; SADD {t}set a; SET {t}done 1";
        lan.diverge(
            before_leaving,
            &[offline],
            &["LPOP {t}list", "HDEL {t}hash old", "SREM {t}set old"],
        );
        lan.run_all(0, &["RPUSH {t}list b", "HSET {t}hash b 2", "SADD {t}set b"]);
        lan.rejoin_and_check();
        lan.assert_values(&[("{t}hash", "a=1 b=2"), ("{t}set", "a b"), ("{t}done", "1")]);
        assert!(["a b", "b a"].contains(&&*lan.value_and_expiry("{t}list")));
    }
}

/// Two keys expire while the laptop is away, and it then writes them again. Their old contents must not come back,
/// whether or not the servers knew of the TTLs.
fn a_key_that_expired_offline_starts_empty(cluster: &dyn Fn() -> CheckedLan) {
    for is_ttl_set_before_leaving in [false, true] {
        let mut lan = cluster();
        lan.run_all(0, &["HSET hash old 1", "INCRBY n 100"]);
        lan.rejoin_and_check();
        let ttls = ["PEXPIREAT hash 35000", "PEXPIREAT n 35000"];
        let (before_leaving, offline) =
            ttls.split_at(if is_ttl_set_before_leaving { 2 } else { 0 });
        lan.diverge(before_leaving, offline, &[]);
        lan.advance(LONG_WAIT);
        lan.run_all(LAPTOP, &["HSET hash new 2", "INCRBY n 1"]);
        lan.rejoin_and_check();
        lan.assert_values(&[("hash", "new=2"), ("n", "1")]);
    }
}

/// The laptop extends a TTL, while a server adds a field and then sees the key expire. After the merge the key is back,
/// with both fields.
fn an_extended_ttl_keeps_the_other_sides_field(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    lan.run_all(0, &["HSET hash a 1", "PEXPIREAT hash 35000"]);
    lan.leave(&[LAPTOP]);
    lan.run_all(LAPTOP, &["PEXPIREAT hash 900000"]);
    lan.run_all(0, &["HSET hash b 2"]);
    lan.switch_to(Mode::Strong);
    lan.advance(PURGE_WAIT);
    assert_eq!(lan.run(0, "TYPE hash"), "none");
    lan.rejoin_and_check();
    lan.assert_values(&[("hash", "a=1 b=2 until 900000")]);
}

/// The laptop removes items, while a server adds them again with unchanged values. These adds must still count as
/// writes, and win.
fn a_repeated_strong_add_beats_an_offline_removal(cluster: &dyn Fn() -> CheckedLan) {
    let (mut lan, adds) = (cluster(), ["SADD set x", "ZADD sorted 1 x", "HSET hash x 1"]);
    lan.diverge(&adds, &["SREM set x", "ZREM sorted x", "HDEL hash x"], &adds);
    lan.rejoin_and_check();
    lan.assert_values(&[("set", "x"), ("sorted", "x=1"), ("hash", "x=1")]);
}

fn offline_and_strong_increments_add_up_and_keep_the_offline_ttl(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    let offline = ["INCRBY new 5", "PEXPIREAT new 900000", "INCRBY old 5", "PEXPIREAT old 900000"];
    lan.diverge(&["SET old 100"], &offline, &["INCRBY new 1", "INCRBY old 1"]);
    lan.rejoin_and_check();
    lan.assert_values(&[("new", "6 until 900000"), ("old", "106 until 900000")]);
}

/// Both laptops hold three late writes. They separate, and one of them overwrites or deletes all three. The result must
/// not depend on which laptop returns first.
fn an_overwritten_late_write_is_not_revived_by_the_other_laptop(cluster: &dyn Fn() -> CheckedLan) {
    for first in [LAPTOP, OTHER_LAPTOP] {
        let mut lan = cluster();
        lan.diverge(&[], &["SET edited old", "SET deleted old", "HSET hash a old"], &[]);
        lan.move_to(&[OTHER_LAPTOP], HOME + 1);
        lan.advance(3 * SECOND);
        lan.run_all(OTHER_LAPTOP, &["SET edited new", "DEL deleted", "HSET hash a new"]);
        lan.move_to(&[first], OFFICE);
        lan.advance(LONG_WAIT);
        lan.rejoin_and_check();
        lan.assert_values(&[("edited", "new"), ("deleted", "nil"), ("hash", "a=new")]);
    }
}

fn late_writes_merge_after_a_switch_back_to_eventual_mode(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    let offline = ["INCRBY n 5", "DEL old", "SADD set a", "RPUSH list b"];
    lan.diverge(&["SET old 1", "RPUSH list a"], &offline, &["INCRBY n 1", "SADD set b"]);
    lan.switch_to(Mode::Eventual);
    lan.rejoin_and_check();
    lan.assert_values(&[("n", "6"), ("old", "nil"), ("set", "a b"), ("list", "a b")]);
}

fn a_strong_set_or_delete_replaces_late_writes(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    lan.diverge(&["HSET hash a 1"], &["HSET hash b 2", "INCRBY n 5"], &["DEL hash", "SET n 100"]);
    lan.advance(LONG_WAIT);
    lan.rejoin_and_check();
    lan.assert_values(&[("hash", "nil"), ("n", "100")]);
}

/// One expired key is recreated each second, so that some writes come before the purge and some after it. No key may
/// get its old field back.
fn a_recreated_key_is_the_same_before_and_after_purging(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    let keys: Vec<_> = (0..50).map(|key| format!("k{key}")).collect();
    for key in &keys {
        lan.run_all(0, &[&format!("HSET {key} old 1; PEXPIREAT {key} 20000")]);
    }
    lan.switch_to(Mode::Strong);
    lan.advance(Duration::from_millis(75_000 - lan.wall().0));
    let stored_keys =
        |lan: &CheckedLan| lan.sum_over_replicas(|it| it.store().keys_with_deadline() as u64);
    // The keys have expired, but all 5 replicas keep them for a minute. They are purged while the loop recreates them.
    assert_eq!(stored_keys(&lan), 250);
    for key in &keys[1..] {
        lan.run_all(1, &[&format!("HSET {key} new 2")]);
        lan.advance(SECOND);
    }
    assert_eq!(stored_keys(&lan), 0);
    lan.rejoin_and_check();
    keys[1..].iter().for_each(|key| lan.assert_values(&[(key, "new=2")]));
    assert_eq!(lan.sum_over_replicas(|it| it.counters().damage), 0);
}

fn a_key_that_is_recreated_during_a_flush_starts_empty(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    lan.run_unmodelled(0, &["HSET hash old 1", "INCRBY n 100"]);
    // A flush runs in the background only if it has many keys to delete.
    let filler: String = (0..1_100).map(|key| format!(" {{hash}}{key} 1")).collect();
    lan.run_unmodelled(0, &[&format!("MSET{filler}")]);
    lan.diverge(&[], &["SET offline 1"], &[]);
    lan.run_unmodelled(0, &["FLUSHALL ASYNC", "HSET hash new 2", "INCRBY n 1"]);
    lan.advance(5 * SECOND);
    lan.rejoin_and_check();
    lan.assert_values(&[("hash", "new=2"), ("n", "1"), ("{hash}0", "nil"), ("offline", "1")]);
}

/// The servers' lists hide the laptop's late hash and string. Popping the only element must delete the whole key.
fn emptying_a_list_does_not_reveal_a_late_value_of_another_type(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    lan.diverge(&[], &["HSET one a 1", "SET two text"], &["RPUSH one x", "RPUSH two y"]);
    lan.rejoin_and_check();
    assert_eq!([lan.run(0, "LPOP one"), lan.run(0, "LPOP two")], ["x", "y"]);
    lan.rejoin_and_check();
    lan.assert_values(&[("one", "nil"), ("two", "nil")]);
}

/// The laptop deletes a list and pushes to it again, while a server pops the old element.
fn a_pop_does_not_remove_an_element_pushed_after_an_offline_delete(
    cluster: &dyn Fn() -> CheckedLan,
) {
    let mut lan = cluster();
    lan.diverge(&["RPUSH list old"], &["DEL list", "RPUSH list new"], &[]);
    assert_eq!(lan.run(0, "LPOP list"), "old");
    lan.rejoin_and_check();
    lan.assert_values(&[("list", "new")]);
}

/// The first laptop returns, a server removes two of its writes, and all nodes restart. The second laptop then brings
/// the same late writes.
fn a_merged_write_is_not_merged_again_after_restarts(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    lan.diverge(&[], &["INCRBY n 5", "RPUSH list a", "SET gone 1"], &["INCRBY n 1"]);
    lan.move_to(&[LAPTOP], OFFICE);
    lan.advance(LONG_WAIT);
    assert_eq!([lan.run(0, "LPOP list"), lan.run(0, "DEL gone")], ["a", "1"]);
    (0..=OTHER_LAPTOP).for_each(|node| lan.restart(node));
    lan.advance(LONG_WAIT);
    lan.rejoin_and_check();
    lan.assert_values(&[("n", "6"), ("list", "nil"), ("gone", "nil")]);
}

/// A strong transaction removes the only field that the servers know. The laptop's field survives, without the TTL.
fn a_transaction_that_empties_a_key_removes_its_ttl(cluster: &dyn Fn() -> CheckedLan) {
    let mut lan = cluster();
    lan.diverge(
        &["HSET hash a 1", "PEXPIREAT hash 900000"],
        &["HSET hash b 2"],
        &["HDEL hash a; TYPE hash"],
    );
    lan.rejoin_and_check();
    lan.assert_values(&[("hash", "b=2")]);
}
