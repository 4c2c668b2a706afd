//! Records of writes that lost to a concurrent write, so that an operator can see the values that were dropped.
//!
//! Each node keeps its own records, and does not replicate them. A record changes no cell, so losing a record loses no
//! data. [`ConflictRecords`] bounds the records per key first, so that a hot key displaces only its own records.
//!
//! A record must not keep a value beyond its TTL. So each recorded value has an expiry time, at which it is erased. The
//! store keeps a TTL in a cell of its own, which can lose a conflict too, and may arrive before or after the value that
//! it applies to. A *lost* value or TTL here is one that has lost a conflict.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::cell::{Content, Field, Key};
use super::role::{self, Role};
use super::share::Share;
use super::stamp::{Dot, Stamp};
use super::time::WallTime;

/// The most records of one key.
pub(crate) const RECORDS_PER_KEY_MAX: usize = 8;

/// The most keys that have records. Finding the oldest key means sorting all of them. So when there are more, many are
/// dropped at once, down to [`KEYS_KEPT`].
const KEYS_MAX: usize = 11_000;
pub(crate) const KEYS_KEPT: usize = 10_000;

/// The most bytes of all records.
pub(crate) const BYTES_MAX: usize = 16 << 20;

/// The part of the node's memory limit that the records may take, if that is less than `BYTES_MAX`.
const MEMORY_SHARE: Share = Share { divisor: 64, bytes_min: 1 << 20 };

/// When the records together exceed their byte limit, they are shrunk until a sixteenth of the limit is free, so that
/// the next record likely fits.
const HEADROOM_DIVISOR: usize = 16;

/// The length to which a value is truncated when space runs out.
pub(crate) const TRUNCATED_BYTES: usize = 256;

/// Two concurrent writes to one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) key: Key,
    pub(crate) winner: Side,
    pub(crate) loser: Side,
    /// Whether this node had stored the loser before the winner replaced it. Otherwise the loser lost on arrival.
    pub(crate) was_held: bool,
    /// When this node detected the conflict.
    pub(crate) at: WallTime,
    /// The record's position among this node's records. Later records have higher numbers.
    pub(crate) number: u64,
}

/// One side of a conflict: the winning or the losing cell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Side {
    pub(crate) stamp: Stamp,
    /// The sequence number of the cell's dot.
    pub(crate) seq: u64,
    pub(crate) field: Field,
    pub(crate) content: Content,
    /// Why `content` is not the whole value that was written. `None` if it is.
    pub(crate) omitted: Option<Omitted>,
    /// When the recorded value must be erased, because of its TTL.
    pub(crate) expires: Option<WallTime>,
    /// The writer's name, once it has been looked up.
    pub(crate) writer: Option<String>,
}

/// Why the record of a conflict lacks a value, or a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Omitted {
    /// Only the start of the value is there. The whole value had this many bytes.
    Shortened(usize),
    /// The value has expired.
    Expired,
}

/// The records of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConflictRecords {
    /// Each key's records, oldest first. No list is empty.
    by_key: BTreeMap<Key, VecDeque<Record>>,
    /// The total size of all records.
    bytes: usize,
    /// The `number` of the next record.
    next_number: u64,
    /// The expiry times of the latest TTL writes that lost a conflict, by key hash and stamp. They are kept because a
    /// value may arrive after its TTL.
    lost_ttls: BTreeMap<(u64, Stamp), WallTime>,
    /// The keys of `lost_ttls`, oldest first.
    lost_ttl_order: VecDeque<(u64, Stamp)>,
    /// No recorded value expires before this time, so `expire` need not scan the records until then.
    next_expiry: Option<WallTime>,
    /// The number of records dropped for lack of space.
    pub(crate) dropped_count: u64,
}

impl Side {
    pub(crate) fn dot(&self) -> Dot {
        Dot { origin: self.stamp.origin, seq: self.seq }
    }

    /// Returns the expiry time, if this cell sets a TTL.
    pub(crate) fn ttl_deadline(&self) -> Option<WallTime> {
        role::deadline(self.content.value().filter(|_| self.is_deadline())?).map(WallTime)
    }

    /// Whether this cell sets or removes a TTL.
    pub(crate) fn is_deadline(&self) -> bool {
        Role::of(&self.field) == Role::Deadline
    }

    /// Keeps only the first `bytes_max` bytes of the value. Returns whether there were more.
    pub(crate) fn truncate_value(&mut self, bytes_max: usize) -> bool {
        let Some(value) = self.content.value().filter(|it| it.len() > bytes_max) else {
            return false;
        };
        self.omitted = self.omitted.or(Some(Omitted::Shortened(value.len())));
        self.content = Content::from(&value[..bytes_max]);
        true
    }

    /// Whether the cell holds a client's value, rather than a tombstone or a TTL.
    pub(crate) fn has_client_value(&self) -> bool {
        self.content.value().is_some() && !self.is_deadline()
    }

    /// Whether the cell has client data, which expiry must erase. That includes the tombstone of a hash field or of a
    /// member of a set or sorted set, because its field contains the removed name.
    fn has_client_data(&self) -> bool {
        self.has_client_value()
            || !self.field.is_whole_key()
                && matches!(Role::of(&self.field), Role::Hash | Role::Set | Role::Sorted)
    }

    fn bytes(&self) -> usize {
        self.field.len() + self.content.value().map_or(0, <[u8]>::len)
    }
}

impl Record {
    pub(crate) fn sides_mut(&mut self) -> [&mut Side; 2] {
        [&mut self.winner, &mut self.loser]
    }

    /// Whether `other` shows that this record describes no real loss, because the loser's own writer had overwritten
    /// it.
    ///
    /// For example, node A writes `a1` and then `a2` to a key, while node B concurrently writes `b`. Here, `a1` arrives
    /// after `b` and loses to it, and `a2` conflicts with `b` too. A had given up `a1` anyway, so only the conflict
    /// between `a2` and `b` needs a record. But if this node had stored `a1`, its record stays.
    fn is_outdated_by(&self, other: &Self) -> bool {
        // Whether `later` is `a2` and `concurrent` is `b`, in the terms of the example.
        let supersedes_loser = |later: &Side, concurrent: &Side| {
            concurrent.dot() == self.winner.dot()
                && later.stamp.origin == self.loser.stamp.origin
                && later.stamp > self.loser.stamp
                && (later.field.is_whole_key() || later.field == self.loser.field)
        };
        !self.was_held
            && (supersedes_loser(&other.winner, &other.loser)
                || supersedes_loser(&other.loser, &other.winner))
    }

    /// Returns the record's approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.winner.bytes() + self.loser.bytes()
    }
}

impl ConflictRecords {
    /// Records a TTL that lost a conflict. The key's lost values with the same or a lower stamp, from any writer, are
    /// erased at `expires_at`, because the TTL would have applied to them.
    pub(crate) fn add_lost_ttl(&mut self, key: &Key, stamp: Stamp, expires_at: WallTime) {
        let records = self.by_key.get_mut(key).into_iter().flatten();
        let losers = records.map(|record| &mut record.loser);
        for loser in losers.filter(|loser| loser.stamp <= stamp) {
            loser.expires = earliest(loser.expires, Some(expires_at));
        }
        self.next_expiry = earliest(self.next_expiry, Some(expires_at));
        // Remember the newest `KEYS_MAX` TTLs for values that arrive later.
        let id = (XxHash3_64::oneshot(key), stamp);
        if self.lost_ttls.insert(id, expires_at).is_none() {
            self.lost_ttl_order.push_back(id);
        }
        if self.lost_ttls.len() > KEYS_MAX
            && let Some(oldest) = self.lost_ttl_order.pop_front()
        {
            self.lost_ttls.remove(&oldest);
        }
    }

    /// Adds a record as the newest, unless its loser is recorded already or an existing record outdates it. Then
    /// enforces the bounds that apply under the node's `memory_limit`.
    pub(crate) fn add(&mut self, mut record: Record, memory_limit: Option<usize>) {
        let records = self.by_key.entry(record.key.clone()).or_default();
        let makes_redundant = |existing: &Record| {
            existing.loser.dot() == record.loser.dot() || record.is_outdated_by(existing)
        };
        if records.iter().any(makes_redundant) {
            return;
        }
        records.retain(|existing| {
            let is_outdated = existing.is_outdated_by(&record);
            self.bytes -= if is_outdated { existing.bytes() } else { 0 };
            !is_outdated
        });

        // Apply the lost TTLs that arrived before this value.
        let (stamp, is_ttl) = (record.loser.stamp, record.loser.ttl_deadline().is_some());
        let hash = XxHash3_64::oneshot(&record.key);
        let ttls = self.lost_ttls.range((hash, stamp)..).take_while(|((of, _), _)| *of == hash);
        record.loser.expires =
            earliest(record.loser.expires, ttls.map(|(_, expires_at)| *expires_at).min());

        // If one write set both a value and a TTL, only the value gets a record, whichever of the two arrives first.
        let is_value_or_ttl_of_same_write = |existing: &Record| {
            existing.loser.stamp == stamp && existing.loser.ttl_deadline().is_some() != is_ttl
        };
        match records.iter().position(is_value_or_ttl_of_same_write) {
            Some(_) if is_ttl => return,
            Some(ttl_index) => {
                self.bytes -= records.remove(ttl_index).map_or(0, |ttl| ttl.bytes());
            }
            None if records.len() == RECORDS_PER_KEY_MAX => {
                self.bytes -= records.pop_front().map_or(0, |oldest| oldest.bytes());
                self.dropped_count += 1;
            }
            None => {}
        }
        self.next_expiry =
            earliest(self.next_expiry, earliest(record.winner.expires, record.loser.expires));
        record.number = self.next_number;
        self.next_number += 1;
        self.bytes += record.bytes();
        records.push_back(record);
        self.enforce_bounds(memory_limit);
    }

    /// Enforces the bounds on the number of keys and on the total bytes.
    fn enforce_bounds(&mut self, memory_limit: Option<usize>) {
        if self.by_key.len() > KEYS_MAX {
            self.drop_oldest_keys();
        }
        let bytes_max = MEMORY_SHARE.of(memory_limit).min(BYTES_MAX);
        if self.bytes > bytes_max {
            self.shrink_largest_keys(bytes_max - bytes_max / HEADROOM_DIVISOR);
        }
    }

    /// Returns the records of `key`, or all records, newest first.
    pub(crate) fn newest_first(&self, key: Option<&Key>) -> Vec<&Record> {
        let mut found = match key {
            Some(key) => Vec::from_iter(self.by_key.get(key).into_iter().flatten()),
            None => Vec::from_iter(self.by_key.values().flatten()),
        };
        found.sort_unstable_by_key(|record| std::cmp::Reverse(record.number));
        found
    }

    pub(crate) fn count(&self) -> usize {
        self.by_key.values().map(VecDeque::len).sum()
    }

    /// Removes and returns the records of `key`, or all records. Removing all also resets `dropped_count`.
    pub(crate) fn clear(&mut self, key: Option<&Key>) -> Vec<Record> {
        let removed = match key {
            Some(key) => Vec::from(self.by_key.remove(key).unwrap_or_default()),
            None => {
                self.dropped_count = 0;
                std::mem::take(&mut self.by_key).into_values().flatten().collect()
            }
        };
        self.bytes -= removed.iter().map(Record::bytes).sum::<usize>();
        removed
    }

    /// Yields the key, stamp and `writer` field of each side that lacks its writer's name, for the caller to fill in.
    pub(crate) fn missing_writer_names(
        &mut self,
    ) -> impl Iterator<Item = (&Key, Stamp, &mut Option<String>)> {
        self.by_key.iter_mut().flat_map(|(key, records)| {
            let sides = records.iter_mut().flat_map(Record::sides_mut);
            sides
                .filter(|side| side.writer.is_none())
                .map(move |side| (key, side.stamp, &mut side.writer))
        })
    }

    /// Makes each recorded value expire no later than its key does now, because a key can get its TTL after the
    /// conflict. `deadline_of` returns a key's current expiry time. Returns whether any record changed.
    ///
    /// A losing string is exempt. The winner replaced the whole key, so the current TTL never applied to the loser.
    pub(crate) fn apply_current_ttls(
        &mut self,
        deadline_of: impl Fn(&Key) -> Option<WallTime>,
    ) -> bool {
        let mut is_changed = false;
        for (key, records) in &mut self.by_key {
            let Some(expires_at) = deadline_of(key) else { continue };
            for Record { winner, loser, .. } in records {
                let loser = Some(loser).filter(|loser| !loser.field.is_whole_key());
                let sides = [Some(winner), loser].into_iter().flatten();
                for side in sides.filter(|side| {
                    side.has_client_data()
                        && side.expires.is_none_or(|expires| expires > expires_at)
                }) {
                    side.expires = Some(expires_at);
                    is_changed = true;
                    self.next_expiry = earliest(self.next_expiry, side.expires);
                }
            }
        }
        is_changed
    }

    /// Erases the expired values. Returns false if none was due, and true if the records may have changed.
    pub(crate) fn expire(&mut self, now: WallTime) -> bool {
        if self.next_expiry.take_if(|at| *at <= now).is_none() {
            return false;
        }
        for side in self.by_key.values_mut().flatten().flat_map(Record::sides_mut) {
            let has_expired = side.expires.take_if(|at| *at <= now).is_some();
            if has_expired && side.has_client_data() {
                self.bytes -= side.bytes();
                // Erase the field's name too, because in a set the name is the value.
                (side.field, side.content) = (Field::whole_key(), Content::Tombstone);
                side.omitted = Some(Omitted::Expired);
            }
            self.next_expiry = earliest(self.next_expiry, side.expires);
        }
        true
    }

    /// Drops the keys whose newest record is oldest, until `KEYS_KEPT` keys remain.
    fn drop_oldest_keys(&mut self) {
        let newest_number_and_key = |(key, records): (&Key, &VecDeque<Record>)| {
            (records.back().map(|record| record.number), key.clone())
        };
        let mut keys = Vec::from_iter(self.by_key.iter().map(newest_number_and_key));
        keys.sort_unstable();
        for (_, key) in keys.iter().take(keys.len() - KEYS_KEPT) {
            self.dropped_count += self.clear(Some(key)).len() as u64;
        }
    }

    /// Shrinks the records to `bytes_max`. Each step takes the largest key, and truncates one of its long values or, if
    /// it has none, drops its oldest record.
    fn shrink_largest_keys(&mut self, bytes_max: usize) {
        let size = |records: &VecDeque<Record>| records.iter().map(Record::bytes).sum::<usize>();
        // The largest key ranks highest. Among keys of equal size, the one with the oldest record does.
        let rank = |key: Key, records: &VecDeque<Record>| {
            let oldest_number = records.front().map(|record| record.number);
            (size(records), std::cmp::Reverse(oldest_number), key)
        };
        let mut keys = BinaryHeap::from_iter(
            self.by_key.iter().map(|(key, records)| rank(key.clone(), records)),
        );
        while self.bytes > bytes_max
            && let Some((size_before, _, key)) = keys.pop()
            && let Some(records) = self.by_key.get_mut(&key)
        {
            let has_truncated = records
                .iter_mut()
                .flat_map(Record::sides_mut)
                .any(|side| side.truncate_value(TRUNCATED_BYTES));
            if !has_truncated {
                records.pop_front();
                self.dropped_count += 1;
            }
            self.bytes -= size_before - size(records);
            if records.is_empty() {
                drop(self.by_key.remove(&key))
            } else {
                keys.push(rank(key, records))
            }
        }
    }
}

/// Returns the earlier of two expiry times, where `None` means never.
fn earliest(one: Option<WallTime>, other: Option<WallTime>) -> Option<WallTime> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport};

    /// Returns a conflict between two strings of `bytes` bytes, in which origin 2 beats origin 1.
    fn record(key: &str, seq: u64, bytes: usize) -> Record {
        let side = |origin| Side {
            stamp: Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin: Origin(origin) },
            seq,
            field: Field::whole_key(),
            content: Content::from(vec![origin as u8; bytes]),
            omitted: None,
            expires: None,
            writer: None,
        };
        Record {
            key: key.into(),
            winner: side(2),
            loser: side(1),
            was_held: true,
            at: WallTime(0),
            number: 0,
        }
    }

    /// Returns the sequence number and `omitted` of each loser of `key`, newest first.
    fn losers(records: &ConflictRecords, key: &str) -> Vec<(u64, Option<Omitted>)> {
        let of_key = records.newest_first(Some(&key.into()));
        of_key.iter().map(|it| (it.loser.seq, it.loser.omitted)).collect()
    }

    #[test]
    fn a_hot_key_displaces_only_its_own_records_and_values() {
        let mut records = ConflictRecords::default();
        records.add(record("quiet", 1, 100_000), None);
        (2..100).for_each(|seq| records.add(record("hot", seq, 2_000_000), None));
        assert_eq!(losers(&records, "quiet"), [(1, None)]);
        let hot = losers(&records, "hot");
        assert_eq!((hot[0], hot[7]), ((99, None), (92, Some(Omitted::Shortened(2_000_000)))));
        assert_eq!((hot.len(), records.dropped_count), (RECORDS_PER_KEY_MAX, 90));
    }

    #[test]
    fn a_write_that_its_own_writer_had_overwritten_has_not_lost() {
        // Origin 1 writes with the Lamport counters 1 and 3, and origin 2 concurrently with 2. The loss of the first
        // write gets a record only if this node had stored that write.
        let concurrent = record("k", 2, 1).winner;
        let first = Record { winner: concurrent.clone(), was_held: false, ..record("k", 1, 1) };
        let second =
            Record { winner: record("k", 3, 1).loser, loser: concurrent, ..record("k", 0, 1) };
        let held = Record { was_held: true, ..first.clone() };
        for (added, count) in
            [([&first, &second], 1), ([&second, &first], 1), ([&held, &second], 2)]
        {
            let mut records = ConflictRecords::default();
            added.into_iter().for_each(|it| records.add(it.clone(), None));
            assert_eq!((records.count(), records.bytes), (count, count * second.bytes()));
        }
    }

    #[test]
    fn the_newest_keys_are_kept_at_the_key_limit() {
        let mut records = ConflictRecords::default();
        (0..25_000).for_each(|seq| records.add(record(&seq.to_string(), seq, 1), None));
        assert!((15_000..25_000).all(|seq| losers(&records, &seq.to_string()) == [(seq, None)]));
        assert!(records.count() <= KEYS_MAX);
        assert_eq!(records.count() as u64 + records.dropped_count, 25_000);
    }

    #[test]
    fn a_lost_value_expires_with_the_ttl_of_its_write() {
        let string = record("k", 1, 3);
        let mut ttl = string.clone();
        (ttl.loser.seq, ttl.loser.field) = (2, role::deadline_field(Origin(1)));
        ttl.loser.content = role::deadline_value(Some(50));
        for order in [[&string, &ttl], [&ttl, &string]] {
            let mut records = ConflictRecords::default();
            for record in order {
                let Record { key, loser, .. } = record;
                loser
                    .ttl_deadline()
                    .into_iter()
                    .for_each(|expires_at| records.add_lost_ttl(key, loser.stamp, expires_at));
                records.add(record.clone(), None);
            }
            assert!(!records.expire(WallTime(49)));
            assert_eq!(losers(&records, "k"), [(1, None)]);
            assert!(records.expire(WallTime(50)));
            let [Record { winner, loser, .. }] = &records.clear(None)[..] else { panic!() };
            assert_eq!((loser.content.value(), loser.omitted), (None, Some(Omitted::Expired)));
            assert_eq!((winner.content.value(), records.bytes), (Some(&[2; 3][..]), 0));
        }
    }

    #[test]
    fn a_lost_value_expires_with_a_ttl_from_another_node() {
        let (value, later) = (record("k", 1, 3), record("k", 5, 3));
        let stamp = Stamp { lamport: Lamport(2), origin: Origin(3), ..value.loser.stamp };
        // The TTL arrives before, between or after the two values. It applies only to the value with the lower stamp.
        for ttl_step in 0..3 {
            let mut records = ConflictRecords::default();
            for (step, record) in [Some(&value), Some(&later), None].into_iter().enumerate() {
                if step == ttl_step {
                    records.add_lost_ttl(&value.key, stamp, WallTime(50));
                }
                record.into_iter().for_each(|it| records.add(it.clone(), None));
            }
            assert!(records.expire(WallTime(50)));
            assert_eq!(losers(&records, "k"), [(5, None), (1, Some(Omitted::Expired))]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// Adds records with keys of up to 58 KB and values of up to 1 MiB. A memory limit of 64 MiB leaves 1 MiB for
        /// all of them.
        #[test]
        fn records_stay_within_their_byte_limit_and_dropped_ones_are_counted(
            added in prop::collection::vec((0..30usize, 0..21u32), 1..120),
        ) {
            let mut records = ConflictRecords::default();
            for (seq, (key, size_log2)) in (1..).zip(&added) {
                records.add(record(&"k".repeat(key * 2_000), seq, 1 << size_log2), Some(64 << 20));
                let all = records.newest_first(None);
                prop_assert_eq!(records.bytes, all.iter().map(|it| it.bytes()).sum::<usize>());
                prop_assert!(records.bytes <= 1 << 20);
                prop_assert_eq!(all.len() as u64 + records.dropped_count, seq);
            }
        }
    }
}
