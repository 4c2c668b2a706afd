//! Tests of keys that change their type during a partition: every lost value must have a conflict record.
//!
//! The cluster is partitioned into two or three *sides*. The check does not model the merge rules, and only compares
//! reads: a write is lost if it was visible on its side before the partition healed, and is not visible afterwards.

use std::collections::BTreeSet;

use super::command::{Action, Contents, Type, format_item};
use super::lan::{CheckedLan, Conditions, HOME, SECOND, SERVERS};
use super::oracle::serving_replicas;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Stamp;
use crate::sim::records::text;

const KEYS: usize = 150;
const ROUNDS: usize = 6;

/// The side of a write that was made before the partition.
const BEFORE_PARTITION: usize = usize::MAX;

/// The commands, without their key. Each write gets a number n that is unique within its key. `#` is replaced by n, and
/// `%` by 2ⁿ, so a value shows which writes it comes from. For example, a counter of 40,002 is write 2 (`SET 2`) plus
/// writes 3 (`INCRBY 8000`) and 5 (`INCRBY 32000`): `value % 1000` identifies the `SET`, and `value / 1000` is a bit
/// mask of the increments.
const COMMANDS: [&str; 13] = [
    "SET v#",
    "SET #",
    "INCRBY %000",
    "DEL",
    "HSET f v#",
    "HSET g v#",
    "HSET f# v",
    "HDEL f",
    "SADD m#",
    "RPUSH e#",
    "ZADD # m",
    "ZADD # m#",
    "ZREM m",
];

struct Write {
    /// The index of the writer's side, or `BEFORE_PARTITION`.
    side: usize,
    command: String,
    action: Action,
    stamp: Stamp,
}

impl Write {
    /// Whether the write's effect is visible in `read`: its value, or for a delete the key's absence.
    fn shows_in(&self, read: &Contents) -> bool {
        let has = |key_type, item: &str| {
            read.key_type == Some(key_type) && read.value.split(' ').any(|it| it == item)
        };
        let number = read.value.parse::<i64>().ok().filter(|_| read.key_type == Some(Type::String));
        match &self.action {
            Action::Set(value) => {
                has(Type::String, value) || number.is_some_and(|it| Ok(it % 1_000) == value.parse())
            }
            Action::Increment(by) => number.is_some_and(|it| (it / 1_000) & (by / 1_000) != 0),
            Action::Put(key_type, name, value) => has(*key_type, &format_item(name, value)),
            Action::Push(_, element) => has(Type::List, element),
            Action::Delete => read.key_type.is_none(),
            _ => false,
        }
    }

    /// Whether this write takes the place of an `earlier` one, which then needs no conflict record of its own.
    fn supersedes(&self, earlier: &Self) -> bool {
        let is_superseded = match (&earlier.action, &self.action) {
            // The conflict record of an increment holds its origin's total, which includes the earlier increments.
            (Action::Increment(_), Action::Increment(_)) => {
                self.stamp.origin == earlier.stamp.origin
            }
            // The later delete has had the same effect.
            (Action::Delete, Action::Delete) => true,
            // A later write on the same side has already undone the delete.
            (Action::Delete, _) => self.side == earlier.side,
            _ => false,
        };
        is_superseded && self.stamp > earlier.stamp
    }
}

/// Runs a random command, after a `DEL` if the key has another type. Adds the commands that change the key to `writes`.
fn write_at_random(
    lan: &mut CheckedLan,
    rng: &mut fastrand::Rng,
    (side, node): (usize, usize),
    key: &str,
    writes: &mut Vec<Write>,
) {
    let parse = |command: &str| {
        let (name, rest) = command.split_once(' ').unwrap_or((command, ""));
        Action::parse(format!("{name} {key} {rest}").trim_end()).1
    };
    let key_type = lan.read(node, key).key_type;
    let is_other_type = |it: &str| {
        parse(it).required_type().zip(key_type).is_some_and(|(needs, actual)| needs != actual)
    };
    let number = writes.len() + 1;
    let mut commands = std::iter::repeat_with(|| COMMANDS[rng.usize(..COMMANDS.len())])
        .map(|it| it.replace('#', &number.to_string()).replace('%', &(1u64 << number).to_string()));
    // Draw again if the first command is for another type. That makes collections of several elements likelier.
    let command = commands.next().filter(|it| !is_other_type(it)).or_else(|| commands.next());
    let command = command.unwrap();
    let delete = is_other_type(&command).then(|| "DEL".to_owned());
    for command in delete.into_iter().chain([command]) {
        let before = lan.read(node, key);
        lan.write(node, key, &[&command]);
        if lan.read(node, key) != before {
            let (_, shard) =
                serving_replicas(&lan.world, key).find(|(owner, _)| *owner == node).unwrap();
            let cells = shard.store().cells_of(key.as_bytes());
            let stamp = cells.iter().map(|(stamp, ..)| *stamp).max().unwrap();
            writes.push(Write { side, action: parse(&command), command, stamp });
        }
    }
}

/// Runs a random history. Returns how many writes were lost, and a message for each missing or false conflict record.
fn run(seed: u64) -> (usize, Vec<String>) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let layout = Layout::new(2, SERVERS + 2).ok().filter(|_| seed % 2 == 1);
    let (has_three_sides, has_small_chunks) = (seed % 4 >= 2, seed % 8 >= 4);
    let chunk_bytes = if has_small_chunks { 200 } else { Conditions::default().chunk_bytes };
    let mut lan =
        CheckedLan::new(Conditions { seed, layout, chunk_bytes, ..Conditions::default() });
    let mut keys = Vec::from_iter((0..KEYS).map(|it| (format!("k{it}"), Vec::new())));
    for (key, writes) in &mut keys {
        (0..rng.u8(..3))
            .for_each(|_| write_at_random(&mut lan, &mut rng, (BEFORE_PARTITION, 0), key, writes));
    }
    // The two laptops, whose numbers follow those of the servers, lose their links to the servers. With three sides,
    // they also lose the link to each other.
    lan.leave(&[SERVERS, SERVERS + 1]);
    let mut sides = vec![0..SERVERS, SERVERS..SERVERS + 2];
    if has_three_sides {
        lan.move_to(&[SERVERS], HOME + 1);
        sides.splice(1.., [SERVERS..SERVERS + 1, SERVERS + 1..SERVERS + 2]);
    }
    lan.advance(3 * SECOND);
    for _ in 0..ROUNDS {
        for (side, nodes) in sides.iter().enumerate() {
            rng.shuffle(&mut keys);
            for (key, writes) in &mut keys[..KEYS / 2] {
                let node = rng.usize(nodes.clone());
                write_at_random(&mut lan, &mut rng, (side, node), key, writes);
            }
        }
        lan.advance(SECOND / 2);
    }
    let read_each_side =
        |key: &str| Vec::from_iter(sides.iter().map(|nodes| lan.read(nodes.start, key)));
    let reads_before_healing = Vec::from_iter(keys.iter().map(|(key, _)| read_each_side(key)));
    lan.restart(rng.usize(..SERVERS + 2));
    lan.rejoin_and_check();
    assert_eq!(lan.result().violation.map(|it| it.what), None, "seed {seed}");

    let (mut lost_count, mut mismatches) = (0, Vec::new());
    for ((key, writes), before) in keys.iter().zip(reads_before_healing) {
        let after = lan.read(0, key);
        let records = lan.conflict_observer.records.iter().filter(|it| *it.key == *key.as_bytes());
        let recorded_stamps = BTreeSet::from_iter(records.map(|it| it.loser.stamp));
        for write in writes {
            let Some(before) = before.get(write.side) else { continue };
            let is_superseded = writes.iter().any(|it| it.supersedes(write));
            let is_lost = write.shows_in(before) && !is_superseded && !write.shows_in(&after);
            // With three sides or small chunks, the key passes through intermediate states that hide a write. That
            // write may get a record although it is visible in the end.
            let forbids_extra_record =
                !has_three_sides && !has_small_chunks && write.action != Action::Delete;
            lost_count += usize::from(is_lost);
            let what = match recorded_stamps.contains(&write.stamp) {
                false if is_lost => "is lost without a record",
                true if forbids_extra_record && write.shows_in(&after) => {
                    "has a record, but is not lost"
                }
                _ => continue,
            };
            let mut all = Vec::from_iter(writes.iter().map(|it| (it.stamp, it.side, &it.command)));
            all.sort();
            let all = Vec::from_iter(all.iter().map(|(_, side, it)| (*side as isize, it)));
            mismatches.push(format!(
                "seed {seed}, {key}: {} of side {} {what}; {all:?} leave {:?}",
                write.command, write.side, after.value
            ));
        }
    }
    (lost_count, mismatches)
}

fn assert_every_loss_has_a_record(seeds: impl Iterator<Item = u64>) {
    let (counts, mismatches): (Vec<_>, Vec<_>) = seeds.map(run).unzip();
    let mismatches = mismatches.concat();
    assert!(
        mismatches.is_empty(),
        "{} mismatches, {counts:?} lost:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    assert!(counts.iter().all(|count| *count > KEYS / 2), "{counts:?}");
}

#[test]
fn every_lost_value_has_a_record_when_keys_change_their_type() {
    assert_every_loss_has_a_record(0..1);
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn every_lost_value_has_a_record_with_shards_three_sides_and_small_chunks() {
    assert_every_loss_has_a_record(1..8);
}

/// A hash field is *hidden* if a newer value of another type masks it. In the key `large`, a set of 100 members hides
/// three fields at the merge, and later writes to the set must not record them again. In `small`, two fields become
/// hidden only when a third is removed.
#[test]
fn a_hash_field_is_recorded_once_when_a_set_hides_it() {
    let take_recorded_fields = |lan: &mut CheckedLan| {
        let records = std::mem::take(&mut lan.conflict_observer.records);
        let fields = records.iter().filter(|it| Role::of(&it.loser.field) == Role::Hash);
        BTreeSet::from_iter(fields.map(|it| text(role::name(&it.loser.field))))
    };
    let members = String::from_iter((0..100).map(|it| format!(" m{it}")));
    let mut lan = CheckedLan::new(Conditions::default());
    lan.leave(&[SERVERS]);
    lan.write(SERVERS, "large", &["HSET a 1 b 2 c 3"]);
    lan.write(SERVERS, "small", &["HSET d 4 e 5"]);
    // Writes to `busy` only raise a node's stamps. The field `top` is newer than the set in `small`, so that key stays
    // a hash until `top` is deleted below.
    lan.write(0, "busy", &["SET 1"; 20]);
    lan.write(0, "small", &["SADD m"]);
    lan.write(0, "large", &[&format!("SADD{members}")]);
    lan.write(SERVERS, "busy", &["SET 1"; 300]);
    lan.write(SERVERS, "small", &["HSET top 6"]);
    lan.rejoin_and_check();
    assert_eq!(lan.read(0, "small").key_type, Some(Type::Hash));
    assert_eq!(Vec::from_iter(take_recorded_fields(&mut lan)), ["a", "b", "c"]);

    (0..SERVERS).for_each(|node| lan.write(node, "large", &["SADD more", "SREM m1"]));
    lan.write(1, "small", &["HDEL top"]);
    lan.rejoin_and_check();
    assert_eq!(lan.read(0, "small").value, "m");
    assert_eq!(Vec::from_iter(take_recorded_fields(&mut lan)), ["d", "e"]);
}
