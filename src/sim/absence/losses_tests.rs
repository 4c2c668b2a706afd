//! Tests when a conflict is reported. A *silent loss* is data that disappears without one, and one test shows that the
//! checker detects it. In most tests a *laptop* leaves the other members (the *office*), both sides write the same key,
//! and the laptop returns.

use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, PURGE_WAIT, SECOND};
use super::scripted_tests::LAPTOP;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;

/// A key, and what the laptop and the office send while they are apart. `EXPIRE` stands for a TTL of 10 s.
type Case = (&'static str, &'static [&'static str], &'static [&'static str]);

fn lan(layout: Option<Layout>) -> CheckedLan {
    CheckedLan::new(Conditions { layout, ..Conditions::default() })
}

impl CheckedLan {
    /// Sends commands, inserting `key` as the first argument of each.
    fn send_each(&mut self, node: usize, key: &str, commands: &[&str]) {
        for command in commands {
            let (name, rest) = command.split_once(' ').unwrap_or((command, ""));
            match name {
                "EXPIRE" => self.run(node, &format!("PEXPIREAT {key} {}", self.wall().0 + 10_000)),
                _ => self.run(node, format!("{name} {key} {rest}").trim_end()),
            };
        }
    }

    /// Gives a node's next writes higher stamps than the other side's.
    fn raise_stamps(&mut self, node: usize) {
        let lines = Vec::from_iter((0..200).map(|it| format!("SET busy{it} 1")));
        self.run_unmodelled(node, &Vec::from_iter(lines.iter().map(String::as_str)));
    }
}

/// Separates a laptop from the office, runs `cases` and brings the laptop back. The laptop writes first, and the office
/// writes once the laptop's TTLs have run out.
fn write_while_apart(
    mut lan: CheckedLan,
    cases: &[Case],
    mode: Mode,
    node_with_higher_stamps: usize,
) -> CheckedLan {
    // Both sides share this counter before one increments it and the other resets it.
    lan.send_each(LAPTOP, "reset", &["INCRBY 1"]);
    lan.leave(&[LAPTOP]);
    if mode == Mode::Strong {
        assert!(lan.switch_mode(mode));
    }
    lan.raise_stamps(node_with_higher_stamps);
    cases.iter().for_each(|(key, offline, _)| lan.send_each(LAPTOP, key, offline));
    lan.advance(12 * SECOND);
    cases.iter().for_each(|(key, _, office)| lan.send_each(0, key, office));
    [0, LAPTOP].into_iter().for_each(|node| lan.restart(node));
    lan.rejoin_and_check();
    lan
}

/// Writes that must be reported as a conflict.
const CONFLICTS: [Case; 8] = [
    // The laptop's TTL would also remove the office's elements.
    ("queue", &["RPUSH l", "EXPIRE"], &["RPUSH o", "RPUSH p"]),
    // Only one TTL can win. The office's would revive the laptop's expired field, and the laptop's would remove the
    // office's field.
    ("session", &["HSET admin 1", "EXPIRE"], &["HSET user two", "EXPIRE"]),
    // The laptop's TTL would also remove the office's increment.
    ("limit", &["INCRBY 50", "EXPIRE"], &["INCRBY 1"]),
    // The office's TTL would apply to a member that the office had not seen.
    ("kept", &["SADD l"], &["SADD o", "EXPIRE"]),
    // The `SET` replaces a counter that the laptop has incremented meanwhile.
    ("reset", &["INCRBY 5"], &["SET 0"]),
    // One type hides the other.
    ("types", &["HSET f v"], &["RPUSH o"]),
    // An increment meets a string that is not a number. The last case swaps the sides.
    ("text", &["INCRBY 1"], &["SET word"]),
    ("word", &["SET word"], &["INCRBY 1"]),
];

/// Writes that merge without a conflict.
const MERGES: [Case; 4] = [
    ("count", &["INCRBY 5"], &["INCRBY 1"]),
    ("list", &["RPUSH l"], &["RPUSH o"]),
    ("hash", &["HSET l 1"], &["HSET o 1"]),
    // Only one side writes, so the TTL affects nobody else's data.
    ("alone", &["RPUSH l", "EXPIRE"], &[]),
];

fn assert_reports_conflicts(layout: Option<Layout>) {
    for (mode, node_with_higher_stamps) in
        [(Mode::Eventual, 0), (Mode::Eventual, LAPTOP), (Mode::Strong, 0)]
    {
        let lan = write_while_apart(
            lan(layout),
            &[&CONFLICTS[..], &MERGES].concat(),
            mode,
            node_with_higher_stamps,
        );
        assert_eq!(lan.oracle.violation.map(|it| it.what), None);
        let expected = CONFLICTS.iter().map(|(key, ..)| key.to_string()).collect();
        assert_eq!(
            lan.losses.conflicted_keys, expected,
            "{mode}, node {node_with_higher_stamps} has the higher stamps"
        );
    }
}

/// A `SET`, a TTL and a change of type each affect the whole key, unlike a write to one field or element.
#[test]
fn a_write_to_a_whole_key_conflicts_with_any_concurrent_write() {
    assert_reports_conflicts(None);
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_partitioned_cluster_reports_the_same_conflicts() {
    assert_reports_conflicts(Layout::new(2, 5).ok());
}

/// Hides one reported conflict at a time from the checker, which must then find that key's lost or expired content.
#[test]
fn the_checker_fails_if_a_loss_has_no_reported_conflict() {
    let mut lan = write_while_apart(lan(None), &CONFLICTS, Mode::Eventual, 0);
    let reported = lan.losses.conflicted_keys.clone();
    for (key, what) in
        [("queue", "lacks o"), ("session", "has the expired admin=1"), ("types", "lacks f=v")]
    {
        lan.losses.conflicted_keys = reported.iter().filter(|it| *it != key).cloned().collect();
        let (found, violation) = lan.losses.check(&lan.world).unwrap_err();
        assert!(found == key && violation.contains(what), "{found}: {violation}");
    }
}

/// The office purges the expired key, so the join removes the content although the laptop has extended its TTL. The new
/// expiry time, 900 s after the start, is beyond the end of the test.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_write_concurrent_with_a_purged_expiry_is_a_conflict() {
    let mut lan = CheckedLan::new(Conditions {
        backlog_size: Some(0),
        has_short_timers: true,
        ..Conditions::default()
    });
    lan.run_all(0, &["HSET s user one", &format!("PEXPIREAT s {}", lan.wall().0 + 20_000)]);
    lan.leave(&[LAPTOP]);
    lan.run_all(LAPTOP, &["PEXPIREAT s 900000"]);
    lan.advance(PURGE_WAIT + LONG_WAIT);
    lan.rejoin_and_check();
    lan.assert_values(&[("s", "nil")]);
    assert!(lan.losses.conflicted_keys.contains("s"));
}

#[test]
fn nodes_that_recreate_the_same_expired_key_report_no_conflict() {
    let mut lan = lan(None);
    lan.send_each(0, "key", &["HSET f 1", "EXPIRE"]);
    lan.leave(&[LAPTOP]);
    lan.advance(12 * SECOND);
    lan.send_each(0, "key", &["HSET o 1"]);
    lan.send_each(LAPTOP, "key", &["HSET l 1"]);
    lan.rejoin_and_check();
    assert_eq!((lan.result().conflicts, lan.result().violation.map(|it| it.what)), (0, None));
}

/// The returning laptop receives the cells grouped by origin, and so not in the order in which they were written. That
/// must not look like a conflict.
#[test]
fn causally_ordered_writes_are_no_conflict() {
    let mut lan = lan(None);
    let commands = [
        "SET 1", "INCRBY 1", "EXPIRE", "INCRBY 1", "DEL", "HSET a 1", "HDEL a", "RPUSH a", "EXPIRE",
    ];
    for (round, mode) in [Mode::Eventual, Mode::Strong, Mode::Eventual].into_iter().enumerate() {
        assert!(round == 0 || lan.switch_mode(mode));
        // The office sees this write before it replaces it below, so the write must not cause a conflict either.
        lan.send_each(LAPTOP, "key8", &["SET 0"]);
        lan.rejoin_and_check();
        lan.move_to(&[LAPTOP], HOME);
        lan.advance(2 * SECOND);
        // Key number n gets the first n + 1 commands, each from another office node than the one before.
        for (step, command) in commands.into_iter().enumerate() {
            for key in step..commands.len() {
                lan.send_each((step + key) % 3, &format!("key{key}"), &[command]);
            }
            lan.advance(SECOND / 10);
        }
        lan.restart(1);
        lan.rejoin_and_check();
        lan.advance(LONG_WAIT / 2);
    }
    assert_eq!((lan.result().conflicts, lan.result().violation.map(|it| it.what)), (0, None));
}
