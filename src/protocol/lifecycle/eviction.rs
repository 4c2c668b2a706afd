//! Eviction: choosing keys to delete when a replica nears its memory limit.
//!
//! An eviction is an ordinary replicated delete, so replicas never differ in which keys they have. The choice is
//! local and approximate: the best of a few random keys, as in Redis.
//!
//! A deleted key leaves a tombstone until every member has confirmed it. Eviction therefore aims below the
//! limit, and writes are refused only at twice the limit (`Replicated::is_full`).

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::protocol::model::cell::Key;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::store::Version;
use crate::protocol::store::usage::Candidate;

/// Keys are evicted while those that exist take more than this share of the limit.
const TARGET_PERCENT: usize = 90;

/// From how many keys one victim is chosen, and how many slots are tried to find them.
const SAMPLES: usize = 8;
const TRIES_MAX: usize = 128;

/// The most keys and key bytes of one delete: about a millisecond of work.
const BATCH_KEYS_MAX: usize = 1_024;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// After how long the delete of a chosen key is proposed again. Choosing other keys instead would delete too many
/// once the slow proposals commit.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// When to look again while there is more to evict, and when after finding nothing to evict.
const BUSY_PAUSE: Duration = Duration::from_millis(1);
const IDLE_PAUSE: Duration = Duration::from_millis(50);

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

/// One replica's eviction.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    policy: EvictionPolicy,
    /// Chosen keys that have not changed since. They count as freed.
    pending: BTreeMap<Key, Victim>,
    next_look: Option<Time>,
    /// How many keys this replica has chosen.
    evicted: u64,
}

#[derive(Debug)]
struct Victim {
    bytes: usize,
    version: Version,
    proposed: Time,
}

impl EvictionPolicy {
    /// Whether it evicts only keys with a TTL.
    pub(crate) fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileRandom | Self::VolatileTtl)
    }

    fn is_lru(self) -> bool {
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

    pub(crate) fn set_policy(&mut self, state: &mut Replicated, policy: EvictionPolicy) {
        if std::mem::replace(&mut self.policy, policy) != policy {
            state.can_evict = policy != EvictionPolicy::Never;
            state.store.track_usage(policy.is_lru());
        }
    }

    pub(crate) fn evicted(&self) -> u64 {
        self.evicted
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next_look
    }

    /// The keys to delete now. `may_write`: whether the replica is in a state to delete any.
    #[inline]
    pub(crate) fn victims(
        &mut self,
        state: &mut Replicated,
        now: Time,
        may_write: bool,
    ) -> Vec<Key> {
        if self.policy == EvictionPolicy::Never || !may_write || !state.uses_memory(TARGET_PERCENT)
        {
            self.next_look = None;
            self.pending.clear();
            return Vec::new();
        }
        if !state.can_evict && self.next_look.is_some_and(|at| now < at) {
            return Vec::new();
        }
        // A resync may have replaced the store.
        state.store.track_usage(self.policy.is_lru());
        let (reader, wall) = (state.store.reader(), state.wall());
        self.pending.retain(|key, victim| reader.version(key, wall) == victim.version);
        let overdue =
            self.pending.iter_mut().filter(|(_, it)| now.since(it.proposed) >= RETRY_TIME);
        let (mut victims, mut key_bytes) = (Vec::new(), 0);
        for (key, victim) in overdue.take(BATCH_KEYS_MAX) {
            if key_bytes < BATCH_BYTES_MAX {
                (victim.proposed, key_bytes) = (now, key_bytes + key.len());
                victims.push(key.clone());
            }
        }
        let target = state.config.memory_bytes_max.unwrap_or(usize::MAX) / 100 * TARGET_PERCENT;
        let pending: usize = self.pending.values().map(|victim| victim.bytes).sum();
        let mut excess = state.store.live_bytes(wall).saturating_sub(target + pending);
        let mut by_deadline = None;
        while excess > 0 && victims.len() < BATCH_KEYS_MAX && key_bytes < BATCH_BYTES_MAX {
            let sampled = self.sample(state);
            let Some(key) =
                sampled.or_else(|| by_deadline.get_or_insert_with(|| self.fallback(state)).next())
            else {
                break;
            };
            let bytes = state.store.bytes_at(&key, wall);
            let version = state.store.reader().version(&key, wall);
            if self.pending.insert(key.clone(), Victim { bytes, version, proposed: now }).is_none()
            {
                self.evicted += 1;
                (excess, key_bytes) = (excess.saturating_sub(bytes), key_bytes + key.len());
                victims.push(key);
            }
        }
        state.can_evict = excess == 0 || !self.pending.is_empty();
        let pause = if victims.is_empty() { IDLE_PAUSE } else { BUSY_PAUSE };
        self.next_look = (excess > 0 || !self.pending.is_empty()).then(|| now + pause);
        victims
    }

    /// The best of a few random keys.
    fn sample(&self, state: &mut Replicated) -> Option<Key> {
        let (slots, wall) = (state.store.slots(), state.wall());
        if self.policy == EvictionPolicy::VolatileTtl || slots == 0 {
            return None;
        }
        let tried =
            (0..TRIES_MAX).filter_map(|_| state.store.candidate(state.rng.usize(..slots), wall));
        let count = if self.policy.is_lru() { SAMPLES } else { 1 };
        tried
            .filter(|it| self.is_eligible(it))
            .take(count)
            .max_by_key(|it| it.idle)
            .map(|it| it.key)
    }

    /// Keys in the order of their deadlines, or of their slots: for when few slots hold an eligible key.
    fn fallback(&self, state: &Replicated) -> std::vec::IntoIter<Key> {
        let (store, wall) = (&state.store, state.wall());
        let slots: Box<dyn Iterator<Item = usize>> = match self.policy.is_volatile() {
            true => Box::new(store.expiring(wall)),
            false => Box::new(0..store.slots()),
        };
        let eligible =
            slots.filter_map(|slot| store.candidate(slot, wall)).filter(|it| self.is_eligible(it));
        eligible.take(BATCH_KEYS_MAX).map(|it| it.key).collect::<Vec<_>>().into_iter()
    }

    fn is_eligible(&self, candidate: &Candidate) -> bool {
        (candidate.has_deadline || !self.policy.is_volatile())
            && !self.pending.contains_key(&candidate.key)
    }
}
