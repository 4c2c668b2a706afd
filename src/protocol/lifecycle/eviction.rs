//! One replica's part in eviction: its candidate keys, and the deletes in flight.
//!
//! The node's `budget` chooses the keys to evict, the *victims*, among the candidates of all its replicas. An eviction
//! is an ordinary replicated delete, so all replicas of a shard lose the same keys.
//!
//! A *key id* is a key's number in the store's index. An id may be unused.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::budget::Usage;
use crate::protocol::model::cell::Key;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::store::Version;
use crate::protocol::store::usage::Candidate;

/// Keys are evicted while the live keys take more than this percentage of the limit.
pub(super) const TARGET_PERCENT: usize = 90;

/// How many random key ids are tried for each sampled key.
const TRIES_PER_SAMPLE: usize = 16;

/// The most keys and key bytes in one delete, which then takes about a millisecond.
pub(super) const BATCH_KEYS_MAX: usize = 1_024;
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;

/// The time after which a victim's delete is proposed again. The first proposal may be lost, or only slow. If other
/// keys were chosen instead and it then committed after all, too many keys would be deleted.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// How often deletes in flight are checked for a retry.
const RETRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Redis' `maxmemory-policy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum EvictionPolicy {
    #[default]
    Never,
    AllLru,
    AllRandom,
    VolatileLru,
    VolatileRandom,
    VolatileTtl,
}

const NAMES: [(EvictionPolicy, &str); 6] = [
    (EvictionPolicy::Never, "noeviction"),
    (EvictionPolicy::AllLru, "allkeys-lru"),
    (EvictionPolicy::AllRandom, "allkeys-random"),
    (EvictionPolicy::VolatileLru, "volatile-lru"),
    (EvictionPolicy::VolatileRandom, "volatile-random"),
    (EvictionPolicy::VolatileTtl, "volatile-ttl"),
];

/// One replica's eviction state.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    policy: EvictionPolicy,
    /// The victims whose delete is in flight, and that have not changed since they were chosen. They count as freed.
    pending_victims: BTreeMap<Key, Victim>,
    next_retry_check_at: Option<Time>,
}

#[derive(Debug)]
struct Victim {
    /// The memory that deleting the key frees.
    bytes: usize,
    /// Identifies the key's contents at the time when it was chosen.
    watch_hash: Version,
    /// When its delete was last proposed.
    proposed_at: Time,
}

impl EvictionPolicy {
    /// Whether the policy evicts only keys with a TTL.
    pub(crate) fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileRandom | Self::VolatileTtl)
    }

    /// Whether the policy needs the time at which each key was last used.
    pub(crate) fn is_lru(self) -> bool {
        matches!(self, Self::AllLru | Self::VolatileLru)
    }
}

impl FromStr for EvictionPolicy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = NAMES.iter().find(|(_, name)| name.eq_ignore_ascii_case(text));
        found.map(|(policy, _)| *policy).ok_or(
            "argument(s) must be one of the following: volatile-lru, volatile-random, volatile-ttl, \
             allkeys-lru, allkeys-random, noeviction",
        )
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAMES.iter().find(|(policy, _)| policy == self).map_or("", |(_, name)| name))
    }
}

impl Eviction {
    pub(crate) fn policy(&self) -> EvictionPolicy {
        self.policy
    }

    pub(crate) fn set_policy(&mut self, policy: EvictionPolicy) {
        self.policy = policy;
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next_retry_check_at
    }

    /// Returns the replica's memory usage, for the node's `budget`. `may_write` says whether the replica can delete
    /// keys now.
    ///
    /// While the node uses less than `TARGET_PERCENT` of its limit, nothing is evicted. The result is then only an
    /// upper bound, which is cheap to compute: all memory counts as live, and so do expired keys.
    #[inline]
    pub(crate) fn usage(&self, state: &Replicated, may_write: impl FnOnce() -> bool) -> Usage {
        let (store, bytes) = (state.store(), state.memory_bytes());
        let is_volatile = self.policy.is_volatile();
        if self.policy == EvictionPolicy::Never {
            return Usage { bytes, ..Usage::default() };
        } else if !state.uses_percent_of_limit(TARGET_PERCENT) {
            let live_key_count = store.keys_live();
            let candidate_count =
                if is_volatile { store.keys_with_deadline() } else { live_key_count };
            return Usage {
                bytes,
                live_bytes: bytes,
                live_key_count,
                candidate_count,
                ..Usage::default()
            };
        }
        let (wall, pending_count) = (state.wall(), self.pending_victims.len());
        let pending_bytes = self.pending_victims.values().map(|victim| victim.bytes).sum();
        let live_bytes = store.live_bytes(wall).saturating_sub(pending_bytes);
        // `keys_shown` counts the visible keys, and `keys_ending` those of them that have a TTL.
        let live_key_count = store.keys_shown(wall);
        let candidate_count = if is_volatile { store.keys_ending(wall) } else { live_key_count };
        // `pinned_bytes` is the memory that cannot be evicted now. `deferred_key_count` counts the keys that are being
        // evicted, or that can be once the replica may write again.
        if may_write() {
            Usage {
                bytes,
                live_bytes,
                live_key_count: live_key_count.saturating_sub(pending_count),
                candidate_count: candidate_count.saturating_sub(pending_count),
                pinned_bytes: state.orphan_bytes(),
                deferred_key_count: pending_count,
                ..Usage::default()
            }
        } else {
            Usage {
                bytes,
                pinned_bytes: live_bytes + state.orphan_bytes(),
                deferred_key_count: candidate_count,
                ..Usage::default()
            }
        }
    }

    /// Records that these keys have been chosen as victims, and that their delete is proposed now.
    pub(crate) fn record_victims(&mut self, state: &Replicated, now: Time, keys: &[Key]) {
        let (store, wall) = (state.store(), state.wall());
        for key in keys {
            let (bytes, watch_hash) =
                (store.key_bytes(key, wall), store.reader().version(key, wall));
            self.pending_victims
                .insert(key.clone(), Victim { bytes, watch_hash, proposed_at: now });
        }
        self.next_retry_check_at.get_or_insert(now + RETRY_CHECK_INTERVAL);
    }

    /// Forgets the victims that were deleted or written again.
    #[inline]
    pub(crate) fn forget_changed(&mut self, state: &Replicated) {
        // `next_retry_check_at` is set whenever there are victims.
        if self.next_retry_check_at.is_some() {
            let (reader, wall) = (state.store().reader(), state.wall());
            self.pending_victims
                .retain(|key, victim| reader.version(key, wall) == victim.watch_hash);
            self.next_retry_check_at =
                self.next_retry_check_at.filter(|_| !self.pending_victims.is_empty());
        }
    }

    /// Returns a batch of the victims whose delete must be proposed again. Gives up all victims if eviction is no
    /// longer possible or needed.
    pub(crate) fn victims_to_retry(
        &mut self,
        state: &Replicated,
        now: Time,
        may_write: bool,
    ) -> Vec<Key> {
        if self.policy == EvictionPolicy::Never
            || !may_write
            || !state.uses_percent_of_limit(TARGET_PERCENT)
        {
            self.pending_victims.clear();
        }
        self.next_retry_check_at = Some(now + RETRY_CHECK_INTERVAL);
        self.forget_changed(state);
        let overdue = self
            .pending_victims
            .iter_mut()
            .filter(|(_, victim)| now.since(victim.proposed_at) >= RETRY_TIME);
        let (mut keys, mut key_bytes) = (Vec::new(), 0);
        for (key, victim) in overdue.take(BATCH_KEYS_MAX) {
            if key_bytes < BATCH_BYTES_MAX {
                (victim.proposed_at, key_bytes) = (now, key_bytes + key.len());
                keys.push(key.clone());
            }
        }
        keys
    }

    /// Returns a sample of `count` candidates, or all of them for `None`, each with its rank. The lowest rank comes
    /// first and is evicted first. Ranks are comparable across the replicas of a node. `volatile-ttl` needs no sample,
    /// because the store already orders keys by expiry.
    pub(super) fn ranked_candidates<'a>(
        &'a self,
        state: &'a Replicated,
        count: Option<usize>,
        rng: &mut fastrand::Rng,
    ) -> Box<dyn Iterator<Item = (u64, Key)> + 'a> {
        if self.policy == EvictionPolicy::VolatileTtl {
            return Box::new(
                self.candidates_in_order(state)
                    .filter_map(|candidate| Some((candidate.deadline?, candidate.key))),
            );
        }
        let (key_id_count, mut found) = (state.store().key_id_count(), Vec::new());
        if let Some(count) = count {
            let tried = (0..count * TRIES_PER_SAMPLE).map(|_| rng.usize(..key_id_count));
            found.extend(tried.filter_map(|key_id| self.candidate(state, key_id)).take(count));
        }
        // If few ids belong to a candidate, the random tries find fewer than `count`. Scan the store for the rest.
        let missing_count = count.map_or(usize::MAX, |count| count - found.len());
        found.extend(self.candidates_in_order(state).take(missing_count));
        let rank = |candidate: Candidate| {
            if self.policy.is_lru() {
                // The upper 32 bits make the key that has been idle longest rank lowest. The random lower bits break
                // ties.
                (
                    u64::from(u32::MAX - candidate.idle_milliseconds) << 32
                        | u64::from(rng.u32(..)),
                    candidate.key,
                )
            } else {
                (rng.u64(..), candidate.key)
            }
        };
        found.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        found.dedup_by(|one, other| one.key == other.key);
        let mut ranked: Vec<_> = found.into_iter().map(rank).collect();
        ranked.sort_unstable_by_key(|(rank, _)| *rank);
        Box::new(ranked.into_iter())
    }

    /// Returns the candidates by expiry time for a volatile policy, and otherwise by key id.
    fn candidates_in_order<'a>(
        &'a self,
        state: &'a Replicated,
    ) -> impl Iterator<Item = Candidate> + 'a {
        let key_ids: Box<dyn Iterator<Item = usize>> = if self.policy.is_volatile() {
            Box::new(state.store().expiring_key_ids(state.wall()))
        } else {
            Box::new(0..state.store().key_id_count())
        };
        key_ids.filter_map(move |key_id| self.candidate(state, key_id))
    }

    /// Returns the key with `key_id`, if the policy may evict it and it is not a victim already.
    fn candidate(&self, state: &Replicated, key_id: usize) -> Option<Candidate> {
        state.store().eviction_candidate(key_id, state.wall()).filter(|candidate| {
            (candidate.deadline.is_some() || !self.policy.is_volatile())
                && !self.pending_victims.contains_key(&candidate.key)
        })
    }
}
