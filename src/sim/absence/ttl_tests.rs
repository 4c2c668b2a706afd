//! Single cases of the merge rules for deletes, TTLs and counts, which `serial_tests` meets rarely or does not check.

use std::collections::BTreeMap;

use super::lan::{CheckedLan, Conditions, LONG_WAIT, SECOND};
use super::scripted_tests::LAPTOP;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::restore::{Restored, select_missing};
use crate::protocol::model::cell::SEEN_DOTS_MAX;
use crate::protocol::model::config::Config;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::level::LEVEL_MERGE_RULES;
use crate::protocol::model::role::{self, Role};
use crate::protocol::state::Replicated;
use crate::protocol::store::{Cursor, Store};

impl CheckedLan {
    fn store(&self) -> &Store {
        self.world.shard(0).unwrap().store()
    }

    /// Returns how many live deadline cells node 0 has of the key, and how many removed ones.
    fn deadline_cells(&self, key: &str) -> (usize, usize) {
        let cells = self.store().cells_of(key.as_bytes()).into_iter().map(|(.., cell)| cell);
        let (live, removed): (Vec<_>, Vec<_>) = cells
            .filter(|it| Role::of(&it.field) == Role::Deadline)
            .partition(|it| it.content.value().is_some());
        (live.len(), removed.len())
    }

    /// Writes at one node, and waits until the others have it.
    fn write_in_turn(&mut self, node: usize, key: &str, commands: &[&str]) {
        self.write(node, key, commands);
        self.advance(SECOND / 20);
    }

    fn seconds_left(&self, key: &str) -> Option<u64> {
        Some((self.read(0, key).expiry? - self.wall().0).div_ceil(1_000))
    }
}

#[test]
fn renewals_leave_no_tombstones_and_a_shorter_ttl_still_takes_effect() {
    let mut lan = CheckedLan::new(Conditions::default());
    lan.write_in_turn(0, "k", &["HSET a 1"]);
    (0..9).for_each(|turn| lan.write_in_turn(turn % 3, "k", &["EXPIRE 10"]));
    assert_eq!(lan.deadline_cells("k"), (3, 0));
    for (node, command, seconds_left) in
        [(0, "EXPIRE 5", Some(5)), (1, "PERSIST", None), (2, "EXPIRE 3", Some(3))]
    {
        lan.write_in_turn(node, "k", &[command]);
        assert_eq!(
            (lan.seconds_left("k"), lan.deadline_cells("k").0),
            (seconds_left, 1),
            "{command}"
        );
    }
    assert_eq!(lan.result().conflicts, 0);
}

#[test]
fn the_deadlines_of_past_origins_do_not_pile_up() {
    let mut lan = CheckedLan::new(Conditions { laptop_count: 1, ..Conditions::default() });
    lan.write(0, "k", &["SET v"]);
    let mut counts = Vec::new();
    for _ in 0..9 {
        lan.restart(0);
        lan.advance(SECOND);
        lan.write(0, "k", &["EXPIRE 900"]);
        counts.push(lan.deadline_cells("k").0);
    }
    assert_eq!(counts, [1, 2, 3, 4, 5, 6, 7, 8, 1]);
}

#[test]
fn a_key_with_one_writer_takes_as_much_memory_as_at_level_30() {
    let [before, now] = [LEVEL_MERGE_RULES - 1, LEVEL_MERGE_RULES].map(|level| {
        let mut lan = CheckedLan::new(Conditions { level, ..Conditions::default() });
        let empty = lan.store().memory_bytes();
        lan.write(0, "string", &["SET v EX 100", "EXPIRE 200"]);
        lan.write(0, "hash", &["HSET a 1", "EXPIRE 200"]);
        lan.write(0, "limit", &["INCR", "EXPIRE 200", "INCR"]);
        lan.store().memory_bytes() - empty
    });
    assert_eq!(before, now);
}

#[test]
fn a_delete_of_an_expired_key_beats_an_unseen_renewal() {
    let mut lan = CheckedLan::new(Conditions::default());
    lan.write(0, "session", &["SET v EX 10"]);
    lan.leave(&[LAPTOP]);
    lan.write(LAPTOP, "session", &["EXPIRE 900"]);
    lan.advance(10 * SECOND);
    lan.write(0, "session", &["DEL"]);
    let tombstones = lan.store().tombstones();
    lan.write(0, "other", &["DEL"]);
    assert_eq!(lan.store().tombstones(), tombstones, "a key that was never there");
    lan.rejoin_and_check();
    assert_eq!(lan.read(LAPTOP, "session").key_type, None);
}

/// The office's keys have expired when the laptop returns with its own.
#[test]
fn only_writes_without_a_ttl_of_their_own_are_listed_as_ended() {
    for busy_node in [0, LAPTOP] {
        let mut lan = CheckedLan::new(Conditions::default());
        lan.leave(&[LAPTOP]);
        (0..30).for_each(|_| lan.write(busy_node, "busy", &["SET 1"]));
        lan.write(0, "jobs", &["RPUSH old", "EXPIRE 1"]);
        lan.write(LAPTOP, "jobs", &["RPUSH a", "RPUSH b"]);
        [0, LAPTOP].into_iter().for_each(|node| lan.write(node, "limit", &["INCR", "EXPIRE 1"]));
        lan.advance(2 * SECOND);
        lan.rejoin_and_check();
        let expected = BTreeMap::from([("jobs".to_owned(), vec!["expire > rpush".to_owned(); 2])]);
        assert_eq!(lan.conflict_records_by_key(), expected, "node {busy_node} is busy");
    }
}

#[test]
fn a_shortening_that_a_renewal_beats_is_listed() {
    for shortening in ["EXPIRE 1", "EXPIRE 50"] {
        let mut lan = CheckedLan::new(Conditions::default());
        lan.write(1, "session", &["SET v EX 100"]);
        lan.leave(&[LAPTOP]);
        lan.write(0, "session", &[shortening]);
        lan.write(LAPTOP, "session", &["EXPIRE 200"]);
        lan.advance(2 * SECOND);
        lan.rejoin_and_check();
        assert_eq!(lan.read(0, "session").value, "v");
        assert_eq!(lan.conflict_records_by_key()["session"], ["expire > expire"], "{shortening}");
        // A node withdraws a record if a read soon shows the lost write again.
        let mut records = lan.conflict_observer.records.iter();
        assert!(!records.any(|it| lan.store().reader().reflects_loser(it)), "{shortening}");
    }
}

/// The string's causal context is full, and the dots to remove have the lowest sequence numbers.
#[test]
fn a_shortening_takes_effect_on_a_key_that_many_origins_have_written() {
    let mut lan = CheckedLan::new(Conditions { laptop_count: 1, ..Conditions::default() });
    for _ in 0..SEEN_DOTS_MAX + 2 {
        lan.restart(0);
        lan.advance(SECOND / 4);
        (0..8).for_each(|_| lan.write(0, "k", &["SET v"]));
    }
    lan.advance(SECOND);
    lan.write_in_turn(1, "k", &["EXPIRE 900"]);
    lan.write_in_turn(2, "k", &["EXPIRE 50"]);
    assert_eq!(lan.seconds_left("k"), Some(50));
    lan.write_in_turn(1, "k", &["EXPIRE 900"]);
    lan.transact(2, &["EXPIRE k 40".to_owned(), "TTL k".to_owned()]);
    lan.advance(SECOND / 20);
    assert_eq!(lan.seconds_left("k"), Some(40));
}

/// The office deletes both counters and forgets that, while the laptop counts under their TTLs.
#[test]
fn a_count_past_the_backlog_does_not_outlive_its_ttl() {
    let conditions =
        Conditions { backlog_size: Some(0), has_short_timers: true, ..Conditions::default() };
    let mut lan = CheckedLan::new(conditions);
    lan.write(0, "running", &["INCR", "EXPIRE 900"]);
    lan.write(0, "ended", &["INCR", "EXPIRE 20"]);
    lan.leave(&[LAPTOP]);
    for key in ["running", "ended"] {
        lan.write(LAPTOP, key, &["INCR"]);
        lan.write(0, key, &["DEL"]);
    }
    lan.advance(LONG_WAIT);
    lan.rejoin_and_check();
    assert_eq!(["running", "ended"].map(|key| lan.read(0, key).key_type), [None; 2]);
    assert_eq!(lan.orphan_count(), 1);
}

/// The laptop's longer TTL is late, so the strong one is visible. Under one new stamp the longer would be.
#[test]
fn a_restore_writes_only_the_visible_ttl_and_only_cells_of_level_30() {
    let mut lan = CheckedLan::new(Conditions::default());
    lan.write_in_turn(0, "k", &["INCR", "EXPIRE 100"]);
    lan.write_in_turn(1, "k", &["INCR"]);
    lan.leave(&[LAPTOP]);
    lan.write(LAPTOP, "k", &["EXPIRE 900"]);
    assert!(lan.switch_mode(Mode::Strong));
    lan.write(0, "k", &["EXPIRE 200"]);
    lan.rejoin_and_check();
    assert!(lan.deadline_cells("k").0 == 3 && lan.seconds_left("k") <= Some(200));

    let (mut cells, _) = lan.world.shard(0).unwrap().back_up(&Cursor::default(), usize::MAX);
    cells.retain(|it| *it.0.cell.key == *b"k");
    let empty = Replicated::empty(Config::new(NodeId(9), Origin(9), 1));
    let mut skipped = Restored::default();
    let (_, restored) = select_missing(&empty, lan.wall(), cells, &mut skipped);
    assert_eq!(skipped.older, 0, "a hidden TTL is no value of the backup");
    let restored = Vec::from_iter(restored.iter().map(|it| &it.cell));
    let deadlines = restored.iter().filter(|it| Role::of(&it.field) == Role::Deadline);
    let expected = (role::shared_deadline_field(), role::deadline_value(lan.read(0, "k").expiry));
    assert_eq!(
        Vec::from_iter(deadlines.map(|it| (it.field.clone(), it.content.clone()))),
        [expected]
    );
    assert!(restored.len() == 3 && !restored.iter().any(|it| role::is_dated(&it.content)));
}
