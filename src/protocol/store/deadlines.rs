//! The TTL index: the keys that have a deadline, in order of expiry, and their contribution to the fingerprint.
//!
//! Each such key is listed once, so expired keys are found without a scan.
//!
//! Members purge expired keys at different times, so one may still store a key that another has purged. Their
//! fingerprints must be equal nevertheless. Deadlines are therefore grouped into *buckets* of `BUCKET_WIDTH`, and each
//! bucket keeps the sum of the hashes of its keys' cells. The *watermark* is the time up to which keys have expired at
//! all members, and the buckets up to it are excluded from the fingerprint.
//!
//! Invariant: the index depends only on the stored cells. So does the excluded part of the fingerprint, because the
//! members publish their expiry watermarks in cells too.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::Fingerprint;
use super::index::KeyId;
use crate::protocol::model::database::{DATABASE_INDEXES, Database};
use crate::protocol::model::time::WallTime;

/// The width of a bucket. It is small compared with the grace period of `expiry`, and large enough to keep the number
/// of buckets low.
pub(in crate::protocol) const BUCKET_WIDTH: Duration = Duration::from_secs(8);

const BUCKET_MILLISECONDS: u64 = BUCKET_WIDTH.as_millis() as u64;

/// The index's data about one key with a deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TtlEntry {
    /// Milliseconds since 1970.
    pub(super) deadline: u64,
    /// Whether the key has a value, regardless of its deadline.
    pub(super) is_live: bool,
    /// The sum of the hashes of its live cells.
    pub(super) hash_sum: Fingerprint,
    pub(super) database: Database,
}

/// The totals of the keys in one bucket.
#[derive(Clone, Copy, Default, Debug)]
struct TtlBucket {
    key_count: usize,
    /// The number of keys with a value, by database.
    live_counts: [u32; DATABASE_INDEXES],
    hash_sum: Fingerprint,
}

/// The TTL index.
#[derive(Default, Debug)]
pub(super) struct Deadlines {
    /// Maps each key's (deadline, key ID) to its database, or to `None` if the key has no value.
    keys: BTreeMap<(u64, KeyId), Option<Database>>,
    buckets: BTreeMap<u64, TtlBucket>,
    /// The number of listed keys with a value, expired or not, by database.
    live_counts: [usize; DATABASE_INDEXES],
    /// The sum of those keys' deadlines.
    deadline_sums: [u128; DATABASE_INDEXES],
    /// The number of the last bucket that has expired at all members.
    watermark_bucket: u64,
    /// The hash sum of the buckets up to and including `watermark_bucket`.
    excluded_sum: Fingerprint,
}

/// Rounds `wall` down to a bucket boundary.
pub(in crate::protocol) fn bucket_floor(wall: WallTime) -> WallTime {
    WallTime(wall.0 - wall.0 % BUCKET_MILLISECONDS)
}

/// Returns the number of a deadline's bucket. Bucket n ends at the n-th boundary, inclusive.
fn bucket_of(deadline: u64) -> u64 {
    deadline.div_ceil(BUCKET_MILLISECONDS)
}

impl Deadlines {
    /// Updates a key's entry from `before` to `after`. `None` means that the key has no deadline.
    pub(super) fn update(
        &mut self,
        key_id: KeyId,
        before: Option<TtlEntry>,
        after: Option<TtlEntry>,
    ) {
        if before == after {
            return;
        }
        // Most writes to a key change only its hash sum, and leave `keys` as it is.
        let index_entry = |ttl: TtlEntry| (ttl.deadline, ttl.is_live, ttl.database);
        let is_entry_changed = before.map(index_entry) != after.map(index_entry);
        if let Some(TtlEntry { deadline, is_live, hash_sum, database }) = before {
            if is_entry_changed {
                self.keys.remove(&(deadline, key_id));
            }
            self.live_counts[database.index()] -= usize::from(is_live);
            self.deadline_sums[database.index()] -= u128::from(deadline * u64::from(is_live));
            let number = bucket_of(deadline);
            if let Some(bucket) = self.buckets.get_mut(&number) {
                bucket.key_count -= 1;
                bucket.live_counts[database.index()] -= u32::from(is_live);
                bucket.hash_sum.remove(hash_sum.0);
                if bucket.key_count == 0 {
                    self.buckets.remove(&number);
                }
            }
            if number <= self.watermark_bucket {
                self.excluded_sum.remove(hash_sum.0);
            }
        }
        if let Some(TtlEntry { deadline, is_live, hash_sum, database }) = after {
            if is_entry_changed {
                self.keys.insert((deadline, key_id), is_live.then_some(database));
            }
            self.live_counts[database.index()] += usize::from(is_live);
            self.deadline_sums[database.index()] += u128::from(deadline * u64::from(is_live));
            let bucket = self.buckets.entry(bucket_of(deadline)).or_default();
            bucket.key_count += 1;
            bucket.live_counts[database.index()] += u32::from(is_live);
            bucket.hash_sum.add(hash_sum.0);
            if bucket_of(deadline) <= self.watermark_bucket {
                self.excluded_sum.add(hash_sum.0);
            }
        }
    }

    /// Sets the watermark up to which keys have expired at all members.
    pub(super) fn set_watermark(&mut self, bound: WallTime) {
        let watermark_bucket = bound.0 / BUCKET_MILLISECONDS;
        if watermark_bucket > self.watermark_bucket {
            let more = self.hash_sum_of(self.watermark_bucket + 1..=watermark_bucket);
            self.excluded_sum.add(more.0);
        } else if watermark_bucket < self.watermark_bucket {
            let less = self.hash_sum_of(watermark_bucket + 1..=self.watermark_bucket);
            self.excluded_sum.remove(less.0);
        }
        self.watermark_bucket = watermark_bucket;
    }

    /// Returns the hash sum of the keys that expire by the bucket boundary `bound`.
    pub(super) fn hash_sum_until(&self, bound: WallTime) -> Fingerprint {
        self.hash_sum_of(0..=bound.0 / BUCKET_MILLISECONDS)
    }

    fn hash_sum_of(&self, bucket_numbers: RangeInclusive<u64>) -> Fingerprint {
        self.buckets.range(bucket_numbers).fold(
            Fingerprint::default(),
            |mut hash_sum, (_, bucket)| {
                hash_sum.add(bucket.hash_sum.0);
                hash_sum
            },
        )
    }

    /// Returns the hash sum that is excluded from the fingerprint.
    pub(super) fn excluded_sum(&self) -> Fingerprint {
        self.excluded_sum
    }

    /// Counts the keys that have a value but have expired at `now`.
    pub(super) fn expired_count(&self, now: WallTime) -> usize {
        self.expired_count_in(None, now)
    }

    /// How many live keys of a database have a deadline, and how many of those have expired at `now`.
    pub(super) fn count_in(&self, database: Database, now: WallTime) -> (usize, usize) {
        match self.live_counts[database.index()] {
            0 => (0, 0),
            live => (live, self.expired_count_in(Some(database), now)),
        }
    }

    /// Estimates the mean of the milliseconds that the unexpired keys of a database have left. Keys that have expired
    /// but are still stored make it too low, because each counts as if it had expired at the end of its bucket.
    pub(super) fn mean_ttl_in(&self, database: Database, now: WallTime) -> u128 {
        let (live, expired) = self.count_in(database, now);
        let overdue = self.buckets.range(..bucket_of(now.0)).map(|(number, bucket)| {
            u128::from(now.0 - number * BUCKET_MILLISECONDS)
                * u128::from(bucket.live_counts[database.index()])
        });
        let deadlines = self.deadline_sums[database.index()] + overdue.sum::<u128>();
        deadlines.saturating_sub(u128::from(now.0) * live as u128) / (live - expired).max(1) as u128
    }

    /// Counts the keys that have a value but have expired at `now`, in the database `only` or else in all databases.
    fn expired_count_in(&self, only: Option<Database>, now: WallTime) -> usize {
        let current_bucket = bucket_of(now.0);
        let live_keys = |bucket: &TtlBucket| {
            only.map_or_else(
                || bucket.live_counts.iter().sum(),
                |database| bucket.live_counts[database.index()],
            )
        };
        let earlier_buckets = self.buckets.range(..current_bucket);
        let in_earlier_buckets =
            earlier_buckets.map(|(_, bucket)| live_keys(bucket) as usize).sum::<usize>();
        // The current bucket has expired only in part, so count its keys one by one.
        let bucket_start = match current_bucket {
            0 => 0,
            number => (number - 1).saturating_mul(BUCKET_MILLISECONDS).saturating_add(1),
        };
        let expired_keys = self.keys.range((bucket_start, KeyId(0))..=(now.0, KeyId(u32::MAX)));
        let in_current_bucket = expired_keys
            .filter(|(_, database)| database.is_some() && (only.is_none() || **database == only));
        in_earlier_buckets + in_current_bucket.count()
    }

    /// Counts the listed keys that have a value, expired or not.
    pub(super) fn live_count(&self) -> usize {
        self.live_counts.iter().sum()
    }

    /// Iterates in order over the (deadline, key ID) pairs that start at `from` and expire by `until`.
    pub(super) fn iter_from(
        &self,
        from: (u64, KeyId),
        until: WallTime,
    ) -> impl Iterator<Item = (u64, KeyId)> {
        let keys = self.keys.range(from..).map(|(key, _)| *key);
        keys.take_while(move |(deadline, _)| *deadline <= until.0)
    }

    /// Returns the earliest deadline and the ID of its key.
    pub(super) fn first(&self) -> Option<(u64, KeyId)> {
        self.keys.first_key_value().map(|(key, _)| *key)
    }

    /// How many keys are listed.
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A key, its new (deadline, liveness, hash sum) if it has a deadline, and the current time.
    type Change = (u8, Option<(u64, bool, u64)>, u64);

    fn ttl_changes() -> impl Strategy<Value = Vec<Change>> {
        let deadline = prop_oneof![0..50_000u64, Just(u64::MAX), Just(8_000), Just(16_000)];
        let ttl = proptest::option::of((deadline, any::<bool>(), 1..u64::MAX));
        proptest::collection::vec((0..6u8, ttl, 0..60_000u64), 0..60)
    }

    proptest! {
        /// After any inserts, updates, removals and moves of the watermark, the totals match a recount.
        #[test]
        fn totals_match_a_recount(ttl_changes in ttl_changes()) {
            let mut deadlines = Deadlines::default();
            let mut model = BTreeMap::<u8, TtlEntry>::new();
            for (key, ttl, time) in ttl_changes {
                let after = ttl.map(|(deadline, is_live, hash_sum)| {
                    TtlEntry { deadline, is_live, hash_sum: Fingerprint(hash_sum.into()), database: Database::try_from(i64::from(key % 2)).unwrap() }
                });
                let before = model.remove(&key);
                model.extend(after.map(|after| (key, after)));
                deadlines.update(KeyId(key.into()), before, after);
                let bound = bucket_floor(WallTime(time));
                if time % 3 == 0 {
                    deadlines.set_watermark(bound);
                    let passed = model.values().filter(|it| it.deadline <= bound.0);
                    let hash_sum = passed.map(|it| it.hash_sum.0).fold(0, u128::wrapping_add);
                    prop_assert_eq!(deadlines.excluded_sum(), Fingerprint(hash_sum));
                }
                let live = model.values().filter(|it| it.is_live && it.deadline <= time);
                prop_assert_eq!(deadlines.expired_count(WallTime(time)), live.count());
                let in_default_database = || model.values().filter(|it| it.is_live && it.database == Database::DEFAULT);
                let counted = (in_default_database().count(), in_default_database().filter(|it| it.deadline <= time).count());
                prop_assert_eq!(deadlines.count_in(Database::DEFAULT, WallTime(time)), counted);
                let listed: Vec<_> =
                    deadlines.iter_from((0, KeyId(0)), WallTime(time)).map(|(_, key_id)| key_id).collect();
                let due = model.iter().filter(|(_, it)| it.deadline <= time);
                let mut due: Vec<_> =
                    due.map(|(key, it)| (it.deadline, KeyId((*key).into()))).collect();
                due.sort_unstable();
                prop_assert_eq!(listed, due.into_iter().map(|(_, key_id)| key_id).collect::<Vec<_>>());
                prop_assert_eq!(deadlines.len(), model.len());
                prop_assert_eq!(deadlines.live_count(), model.values().filter(|it| it.is_live).count());
            }
        }
    }
}
