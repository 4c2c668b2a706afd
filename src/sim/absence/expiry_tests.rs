//! Tests of a key that expires on an offline member (a *laptop*), while the other members (the *servers*, in the
//! *office*) write a key of the same name in strong mode. The expiry must not affect the servers' key.
//!
//! Expiry times are in milliseconds since the start of the run. 900000 is beyond the end of every test.

use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, OFFICE, SECOND};
use super::scripted_tests::{LAPTOP, OTHER_LAPTOP, all_conditions};
use crate::protocol::command::operation::Mode;
use crate::protocol::shard::Shard;

/// What a laptop writes while it is away. `; ` joins the commands of a transaction.
const OFFLINE_WRITES: [&str; 4] =
    ["RPUSH q l", "HSET s user one; HSET s admin 1", "INCRBY n 50", "SADD own x"];
/// What a server writes after the laptop's keys have expired. Only the laptop writes the key `own`.
const STRONG_WRITES: [&str; 6] = [
    "RPUSH q o",
    "RPUSH q p",
    "HSET s user two",
    "PEXPIREAT s 900000",
    "INCRBY n 1",
    "PEXPIREAT n 900000",
];
/// Each key's value and expiry time after the laptops have returned.
const EXPECTED: [(&str, &str); 4] =
    [("q", "o p"), ("s", "user=two until 900000"), ("n", "1 until 900000"), ("own", "nil")];

/// Returns a cluster in strong mode whose two absent laptops hold the same expired keys.
fn lan_with_keys_expired_offline(conditions: Conditions) -> CheckedLan {
    let mut lan = CheckedLan::new(conditions);
    lan.leave(&[LAPTOP, OTHER_LAPTOP]);
    lan.run_all(LAPTOP, &OFFLINE_WRITES);
    let deadline = lan.wall().0 + 10_000;
    EXPECTED
        .iter()
        .for_each(|(key, _)| lan.run_all(LAPTOP, &[&format!("PEXPIREAT {key} {deadline}")]));
    lan.switch_to(Mode::Strong);
    lan.advance(LONG_WAIT);
    lan.run_all(0, &STRONG_WRITES);
    lan
}

#[test]
fn a_key_expired_offline_does_not_affect_strong_writes() {
    let mut lan = lan_with_keys_expired_offline(Conditions::default());
    lan.rejoin_and_check();
    lan.assert_values(&EXPECTED);
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_key_expired_offline_has_no_effect_after_folds_restarts_and_a_switch_back() {
    for (conditions, mode) in
        all_conditions().zip([Mode::Eventual, Mode::Strong, Mode::Eventual].into_iter().cycle())
    {
        let mut lan = lan_with_keys_expired_offline(conditions);
        lan.switch_to(mode);
        lan.advance_until_fold();
        lan.move_to(&[LAPTOP], OFFICE);
        lan.await_link(LAPTOP);
        lan.advance(SECOND / 100);
        // Move the laptop to a third place, away from both the office and the other laptop.
        lan.move_to(&[LAPTOP], HOME + 1);
        lan.restart(LAPTOP);
        lan.rejoin_and_check();
        lan.assert_values(&EXPECTED);
    }
}

/// Both laptops have a key that was written offline, with a TTL of 40 s. The first returns in time, and a server
/// extends the TTL. The second returns after its own copy has expired, which must not delete the key.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_late_key_survives_if_the_cluster_extended_its_ttl() {
    for conditions in all_conditions() {
        let mut lan = CheckedLan::new(conditions);
        lan.leave(&[LAPTOP, OTHER_LAPTOP]);
        lan.run_all(
            LAPTOP,
            &["HSET s user one", &format!("PEXPIREAT s {}", lan.wall().0 + 40_000)],
        );
        lan.switch_to(Mode::Strong);
        lan.move_to(&[LAPTOP], OFFICE);
        lan.advance(8 * SECOND);
        assert_eq!(lan.run(0, "PEXPIREAT s 900000"), "1");
        lan.restart(LAPTOP);
        lan.advance_until_fold();
        lan.rejoin_and_check();
        lan.assert_values(&[("s", "user=one until 900000")]);
    }
}

/// The laptop's list expires offline, and so counts as deleted. Meanwhile a server creates a stream of the same name.
/// An offline `DEL` of that key would become an orphan. The expiry must not, and must leave the stream alone.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_stream_of_the_same_name_makes_no_orphan() {
    for conditions in all_conditions() {
        let mut lan = CheckedLan::new(conditions);
        lan.leave(&[LAPTOP]);
        // The oracle that checks the other tests' commands does not see these.
        lan.run_unmodelled(LAPTOP, &["RPUSH q l", "PEXPIRE q 10000"]);
        lan.switch_to(Mode::Strong);
        lan.run_unmodelled(0, &["XADD q * job 1"]);
        lan.advance_until_fold();
        lan.rejoin_and_check();
        lan.assert_values(&[]);
        let has_stream =
            |shard: &Shard| u64::from(shard.store().reader().contains(b"q", lan.wall()));
        assert!(lan.sum_over_replicas(has_stream) >= 3);
    }
}
