//! Tests that a conflict is recorded exactly when a concurrent write hides another from a read of the whole key.
//!
//! A `CheckedLan` is a simulated cluster of servers, which stay in the *office*, and two *laptops*. In most tests one
//! laptop leaves, which partitions the cluster. Both sides write the same key, and the laptop returns.

use std::collections::BTreeMap;

use super::command::{Contents, Type};
use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, OFFICE, SECOND, SERVERS};
use super::oracle::{read_contents, serving_replicas};
use super::scripted_tests::LAPTOP;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::change::Told;
use crate::protocol::model::conflict::Side;
use crate::sim::records::text;

const NODES: usize = SERVERS + 2;

/// The commands, one per case, that create a key before the partition. With the empty one, the key is absent.
const INITIAL_COMMANDS: [&str; 7] =
    ["", "SET old", "INCRBY 100", "HSET f old g old", "SADD old", "RPUSH old", "ZADD 9 m"];

/// The commands that one side runs during the partition. `#` is 1 at the laptop and 2 at the office.
const WRITES: [&str; 13] = [
    "SET same",
    "SET v#",
    "SET #",
    "INCRBY #000",
    "DEL",
    "HSET f same",
    "HSET f v#",
    "HSET f# v",
    "HDEL f",
    "SADD m#",
    "RPUSH e#",
    "ZADD 5 m",
    "ZADD # m",
];

fn lan(layout: Option<Layout>, seed: u64) -> CheckedLan {
    CheckedLan::new(Conditions { layout, seed, has_short_timers: true, ..Conditions::default() })
}

fn layouts() -> [Option<Layout>; 2] {
    [None, Layout::new(2, NODES).ok()]
}

impl CheckedLan {
    /// Sends commands to `node`, inserting `key` as the first argument of each. The LAN's reference model does not see
    /// them.
    pub(super) fn write(&mut self, node: usize, key: &str, commands: &[&str]) {
        for command in commands.iter().filter(|it| !it.is_empty()) {
            let (name, rest) = command.split_once(' ').unwrap_or((command, ""));
            self.run_unmodelled(node, &[format!("{name} {key} {rest}").trim_end()]);
        }
    }

    pub(super) fn read(&self, node: usize, key: &str) -> Contents {
        let (_, shard) =
            serving_replicas(&self.world, key).find(|(owner, _)| *owner == node).unwrap();
        read_contents(shard, key, self.wall())
    }

    /// Returns each key's conflict records. A record is given as the lowercase names of its two commands, "winner >
    /// loser". If several nodes have recorded the same lost write, it is listed once.
    pub(super) fn conflict_records_by_key(&self) -> BTreeMap<String, Vec<String>> {
        // `Told` is a decoded cell, and its `change` names the command that writes such a cell.
        let name = |side: &Side| Told::of(&side.field, &side.content).change;
        let distinct = self
            .conflict_observer
            .records
            .iter()
            .map(|record| ((record.key.clone(), record.loser.dot()), record));
        let mut recorded = BTreeMap::<_, Vec<_>>::new();
        for ((key, _), record) in BTreeMap::from_iter(distinct) {
            let pair = format!("{} > {}", name(&record.winner), name(&record.loser));
            recorded.entry(text(&key)).or_default().push(pair);
        }
        recorded
    }
}

/// Whether the effect of `command` is visible in `read`.
fn shows(read: &Contents, command: &str) -> bool {
    let has = |key_type, item: &str| {
        read.key_type == Some(key_type) && read.value.split(' ').any(|it| it == item)
    };
    let number = read.value.parse::<i64>().ok().filter(|_| read.key_type == Some(Type::String));
    // The increments are 1000 and 2000, and `SET` writes less than 1000. So `number / 1000` is a bit mask of the
    // surviving increments, and `number % 1000` identifies the `SET`.
    let includes_increment =
        |thousands: i64| number.is_some_and(|it| (it / 1_000) & thousands != 0);
    match Vec::from_iter(command.split(' '))[..] {
        ["SET", value] => {
            has(Type::String, value) || number.is_some_and(|it| Ok(it % 1_000) == value.parse())
        }
        ["INCRBY", by] => includes_increment(by.parse::<i64>().unwrap() / 1_000),
        ["DEL"] => read.key_type.is_none(),
        ["HSET", field, value] => has(Type::Hash, &format!("{field}={value}")),
        ["HDEL", field] => {
            read.key_type != Some(Type::Hash) || !read.value.contains(&format!("{field}="))
        }
        ["SADD", member] => has(Type::Set, member),
        ["RPUSH", element] => has(Type::List, element),
        ["ZADD", score, member] => has(Type::SortedSet, &format!("{member}={score}")),
        _ => unreachable!("{command}"),
    }
}

/// Runs every pair of writes concurrently on every type of key, after restarts and a fold. Asserts that exactly those
/// writes have a conflict record that a read no longer shows.
fn assert_records_match_lost_writes(layout: Option<Layout>, node_with_higher_stamps: usize) {
    let mut lan = lan(layout, 1);
    let pairs = WRITES.into_iter().flat_map(|one| WRITES.map(|other| [one, other]));
    let cases =
        Vec::from_iter(pairs.flat_map(|pair| INITIAL_COMMANDS.map(|before| (before, pair))));
    let key = |number: usize| format!("k{number}");
    for (number, (before, _)) in cases.iter().enumerate() {
        lan.write(number % NODES, &key(number), &[before]);
    }
    // The restarts finish two origins, and `LONG_WAIT` gives a fold time to drop them.
    [0, LAPTOP].into_iter().for_each(|node| lan.restart(node));
    lan.advance(LONG_WAIT);
    lan.leave(&[LAPTOP]);
    // Writes to `busy` only raise the node's Lamport counter.
    (0..5_000)
        .for_each(|it| lan.write(node_with_higher_stamps, &format!("busy{}", it % 16), &["SET 1"]));
    // For each case, the commands of the laptop and of the office. A command that changed nothing is `None`.
    let mut written = Vec::new();
    for (number, (_, pair)) in cases.iter().enumerate() {
        let sides = [(LAPTOP, pair[0].replace('#', "1")), (0, pair[1].replace('#', "2"))];
        written.push(sides.map(|(node, command)| {
            let before = lan.read(node, &key(number));
            lan.write(node, &key(number), &[&command]);
            (lan.read(node, &key(number)) != before).then_some(command)
        }));
    }
    lan.restart(0);
    lan.rejoin_and_check();
    let (recorded, mut mismatches, mut lost_writes) =
        (lan.conflict_records_by_key(), Vec::new(), 0);
    for (number, ((before, _), sides)) in cases.iter().zip(&written).enumerate() {
        let read = lan.read(1, &key(number));
        let name = |it: &str| it.split(' ').next().unwrap().to_lowercase();
        let expected = match sides {
            [Some(one), Some(other)] => [(one, other), (other, one)]
                .into_iter()
                .filter(|(_, loser)| !shows(&read, loser))
                .map(|(winner, loser)| format!("{} > {}", name(winner), name(loser)))
                .collect(),
            _ => Vec::new(),
        };
        lost_writes += expected.len();
        let found = recorded.get(&key(number)).cloned().unwrap_or_default();
        if found != expected {
            mismatches.push(format!("{before}: {sides:?} reads {read:?}, and lists {found:?}"));
        }
    }
    assert!(
        mismatches.is_empty() && lost_writes > 200,
        "{lost_writes} lost\n{}",
        mismatches.join("\n")
    );
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_write_has_a_conflict_record_exactly_if_a_read_misses_it() {
    assert_records_match_lost_writes(None, 0);
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn lost_writes_have_records_for_either_stamp_order_and_with_shards() {
    let [plain, sharded] = layouts();
    for (layout, node_with_higher_stamps) in [(plain, LAPTOP), (sharded, 0), (sharded, LAPTOP)] {
        assert_records_match_lost_writes(layout, node_with_higher_stamps);
    }
}

/// Both sides run equivalent commands, as if one program had run on each. Only the keys `edited` and `hidden` get
/// different contents, so only they may have a record.
#[test]
fn equal_writes_on_both_sides_have_no_conflict_record() {
    let fields = String::from_iter((0..12).map(|it| format!(" f{it} v")));
    let [hash, other] = ["v", "edited"].map(|last| format!("HSET{fields} last {last}"));
    // Each row has a key, the laptop's commands and the office's.
    let rows: [(&str, &[&str], &[&str]); 6] = [
        ("session", &["SET v EX 9000"], &["SET v EX 8000"]),
        ("string", &["DEL", "SET v"], &["DEL", "SET v"]),
        ("hash", &["DEL", &hash], &["DEL", &hash]),
        ("set", &["DEL", "SADD a b"], &["DEL", "SADD a b"]),
        ("edited", &["DEL", &other], &["DEL", &hash]),
        ("hidden", &["SET text"], &["HDEL f0", "HSET f1 new"]),
    ];
    let mut lan = lan(None, 1);
    rows.iter().for_each(|(key, ..)| lan.write(1, key, &[&hash]));
    lan.rejoin_and_check();
    lan.leave(&[LAPTOP]);
    // Give the office the higher stamps.
    (0..200).for_each(|_| lan.write(0, "busy", &["SET 1"]));
    for (key, laptop, office) in rows {
        lan.write(LAPTOP, key, laptop);
        lan.write(0, key, office);
    }
    lan.rejoin_and_check();
    let expected = [("edited", "hset > hset"), ("hidden", "hset > set")];
    let expected = expected.map(|(key, pair)| (key.to_owned(), vec![pair.to_owned()]));
    assert_eq!(lan.conflict_records_by_key(), BTreeMap::from(expected));
}

/// Runs a history without concurrent writes, and returns its conflict count and records. Each write reaches all nodes
/// in the office before the next one, and a laptop that is away writes nothing.
fn one_writer_at_a_time(seed: u64) -> (u64, BTreeMap<String, Vec<String>>) {
    let (mut lan, mut rng) =
        (lan(layouts()[seed as usize % 2], seed), fastrand::Rng::with_seed(seed));
    for step in 0..400 {
        let (node, laptop) = (rng.usize(..NODES), rng.usize(SERVERS..NODES));
        let draw = rng.u8(..100);
        match draw {
            0..84 if lan.locations[node] == OFFICE => {
                let command =
                    WRITES[rng.usize(..WRITES.len())].replace('#', &(1 + step % 7).to_string());
                let command = if rng.u8(..5) == 0 { "DEL" } else { &command };
                let key = format!("k{}", rng.u8(..6));
                lan.write(node, &key, &[command]);
                lan.advance(SECOND / [20, 20, 1][rng.usize(..3)]);
            }
            0..84 => {}
            84..88 => lan.move_to(&[laptop], HOME),
            88..91 => lan.rejoin_and_check(),
            91..97 => {
                lan.restart(node);
                lan.advance(3 * SECOND);
            }
            _ => lan.advance(LONG_WAIT / 2),
        }
    }
    lan.rejoin_and_check();
    assert_eq!(lan.result().violation.map(|it| it.what), None);
    (lan.result().conflicts, lan.conflict_records_by_key())
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn one_writer_at_a_time_leaves_no_record() {
    for seed in 0..12 {
        let (_, recorded) = one_writer_at_a_time(seed);
        assert_eq!(recorded, BTreeMap::new(), "seed {seed}");
    }
}

#[test]
#[ignore = "known to fail: a member that still has a delete which its peers have collected counts the key's next write"]
fn known_fault_one_writer_at_a_time_can_count_a_conflict() {
    let mut counts = (0..100).map(|seed| (seed, one_writer_at_a_time(seed).0));
    assert_eq!(counts.find(|(_, count)| *count > 0), None);
}

/// The laptop writes `note` and restarts, so that a fold drops the origin of that write. While it is away, a server
/// overwrites `note`, and all other nodes restart. The server had seen the old value, so this is no conflict.
#[test]
fn restarts_and_folds_cause_no_false_conflict() {
    let mut lan = lan(None, 1);
    lan.write(LAPTOP, "note", &["SET old"]);
    for _ in 0..3 {
        lan.write(LAPTOP, "count", &["INCRBY 1"]);
        lan.restart(LAPTOP);
        lan.rejoin_and_check();
    }
    lan.advance(LONG_WAIT);
    assert!(lan.world.shard(0).unwrap().state().fold().is_some());
    lan.move_to(&[LAPTOP], HOME);
    lan.advance(2 * SECOND);
    lan.write(0, "note", &["SET new"]);
    lan.advance(SECOND);
    (0..SERVERS + 2).filter(|it| *it != LAPTOP).for_each(|node| lan.restart(node));
    lan.advance(3 * SECOND);
    lan.rejoin_and_check();
    assert_eq!((lan.result().conflicts, lan.conflict_records_by_key()), (0, BTreeMap::new()));
}
