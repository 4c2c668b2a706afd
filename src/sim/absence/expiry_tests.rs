//! Tests of a key that expires on an offline member, while the servers write a key of the same name in strong mode.

use super::lan::{Conditions, DAYS, HOME, Lan, OFFICE, SECOND};
use super::stories_tests::{LAPTOP, OTHER, all_conditions};
use crate::protocol::operation::Mode;

const OFFLINE: [&str; 4] =
    ["RPUSH q l", "HSET s user one; HSET s admin 1", "INCRBY n 50", "SADD own x"];
const STRONG: [&str; 6] = [
    "RPUSH q o",
    "RPUSH q p",
    "HSET s user two",
    "PEXPIREAT s 900000",
    "INCRBY n 1",
    "PEXPIREAT n 900000",
];
const KEPT: [(&str, &str); 4] =
    [("q", "o p"), ("s", "user=two until 900000"), ("n", "1 until 900000"), ("own", "nil")];

/// Returns a cluster in strong mode whose two absent laptops hold the same expired keys.
fn expired_offline(conditions: Conditions) -> Lan {
    let mut lan = Lan::new(conditions);
    lan.leave(&[LAPTOP, OTHER]);
    lan.all(LAPTOP, &OFFLINE);
    let at = lan.wall().0 + 10_000;
    KEPT.iter().for_each(|(key, _)| lan.all(LAPTOP, &[&format!("PEXPIREAT {key} {at}")]));
    lan.toggle(Mode::Strong);
    lan.pass(DAYS);
    lan.all(0, &STRONG);
    lan
}

#[test]
fn the_return_changes_nothing() {
    let mut lan = expired_offline(Conditions::default());
    lan.meet();
    lan.expect(&KEPT);
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn nor_does_it_after_folds_restarts_and_a_switch_back() {
    for (conditions, mode) in
        all_conditions().zip([Mode::Eventual, Mode::Strong, Mode::Eventual].into_iter().cycle())
    {
        let mut lan = expired_offline(conditions);
        lan.toggle(mode);
        lan.work();
        lan.carry(&[LAPTOP], OFFICE);
        lan.await_link(LAPTOP);
        lan.pass(SECOND / 100);
        lan.carry(&[LAPTOP], HOME + 1);
        lan.restart(LAPTOP);
        lan.meet();
        lan.expect(&KEPT);
    }
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_key_that_the_cluster_has_got_and_extended_stays() {
    for conditions in all_conditions() {
        let mut lan = Lan::new(conditions);
        lan.leave(&[LAPTOP, OTHER]);
        lan.all(LAPTOP, &["HSET s user one", &format!("PEXPIREAT s {}", lan.wall().0 + 40_000)]);
        lan.toggle(Mode::Strong);
        lan.carry(&[LAPTOP], OFFICE);
        lan.pass(8 * SECOND);
        assert_eq!(lan.run(0, "PEXPIREAT s 900000"), "1");
        lan.restart(LAPTOP);
        lan.work();
        lan.meet();
        lan.expect(&[("s", "user=one until 900000")]);
    }
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_stream_of_the_same_name_makes_no_orphan() {
    for conditions in all_conditions() {
        let mut lan = Lan::new(conditions);
        lan.leave(&[LAPTOP]);
        lan.unmodelled(LAPTOP, &["RPUSH q l", "PEXPIRE q 10000"]);
        lan.toggle(Mode::Strong);
        lan.unmodelled(0, &["XADD q * job 1"]);
        lan.work();
        lan.meet();
        lan.expect(&[]);
        assert!(lan.count(|it| u64::from(it.store().reader().contains(b"q", lan.wall()))) >= 3);
    }
}
