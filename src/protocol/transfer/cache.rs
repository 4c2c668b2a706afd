//! Caches the *parts* that a node has recently sent or received. A part is a large section of a message, named by its
//! hash. A cache miss only costs another transfer.
//!
//! A part is *idle* if no transfer uses it. From time to time, `sweep` drops the idle parts that have expired, and then
//! more of them until the rest fit a size limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::share::Share;
use crate::protocol::model::time::Time;

/// The maximum total size of idle parts. It fits three log entries of the largest size.
const IDLE_BYTES_MAX: usize = 48 << 20;

/// The size limit for idle parts under `--max-memory`: a sixteenth of it, but at least 4 MiB.
const IDLE_MEMORY_FRACTION: Share = Share { divisor: 16, bytes_min: 4 << 20 };
/// The size limit for idle parts is at least this many times the largest idle part, but never exceeds `IDLE_BYTES_MAX`.
const IDLE_PARTS_MIN: usize = 3;

/// An insert first sweeps the cache if the parts added since the last sweep fill `1 / SWEEP_DIVISOR` of the size limit.
const SWEEP_DIVISOR: usize = 4;

/// How long a message's parts stay cached, per byte of the message, so that the other voters can fetch them too. This
/// is the transfer time at 2 Mbit/s.
const LIFETIME_PER_BYTE: Duration = Duration::from_micros(4);

/// The upper limit on the time computed from `LIFETIME_PER_BYTE`.
const EXTRA_LIFETIME_MAX: Duration = Duration::from_secs(30);

/// Identifies a part by its length (`bytes`) and two hashes. Names sort by length first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct PartName {
    pub(super) bytes: usize,
    /// XXH3, which is much cheaper than `hash`. It serves to look up a cached part, and to detect damage in transit.
    checksum: u64,
    /// BLAKE3, so that a client cannot craft two values with the same name.
    #[serde(with = "serde_bytes")]
    hash: [u8; 32],
}

/// A section of a message that is transferred separately. It stays in the cache as long as anything else holds its
/// `Arc`.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) name: PartName,
    pub(super) bytes: Bytes,
}

#[derive(Debug)]
pub(super) struct CachedPart {
    pub(super) part: Arc<Part>,
    /// The peers that have referred to the part in a message, or were offered it.
    holders: SmallVec<[NodeId; 2]>,
    /// Whether the part belongs to a *staged* log entry: one that its proposer sends to all voters in advance. Later
    /// messages then carry only the part's name, and a peer that lacks the part requests it.
    pub(super) is_staged: bool,
    last_used_at: Time,
    expires_at: Time,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    parts: BTreeMap<PartName, CachedPart>,
    /// The size of the parts that were added since the last sweep.
    added_bytes: usize,
    /// The node's `--max-memory`.
    pub(super) memory_limit: Option<usize>,
}

impl PartName {
    /// Returns a name with the length and checksum of `bytes`, and zeros in place of the expensive hash. It sorts no
    /// higher than their real name, so `find_by_checksum` can search from it.
    pub(super) fn lookup_key(bytes: &[u8]) -> Self {
        Self { bytes: bytes.len(), checksum: XxHash3_64::oneshot(bytes), hash: [0; 32] }
    }

    fn matches_checksum(self, lookup_key: Self) -> bool {
        (self.bytes, self.checksum) == (lookup_key.bytes, lookup_key.checksum)
    }
}

impl Part {
    /// Creates a part, and completes its name by hashing `bytes`. `lookup_key` must come from the same bytes.
    pub(super) fn new(lookup_key: PartName, bytes: Bytes) -> Arc<Self> {
        let name = PartName { hash: blake3::hash(&bytes).into(), ..lookup_key };
        Arc::new(Self { name, bytes })
    }

    /// Wraps a part received from a peer, or returns `None` if its length or checksum is wrong. Members are trusted to
    /// compute the BLAKE3 hash correctly.
    pub(super) fn received(name: PartName, bytes: Bytes) -> Option<Arc<Self>> {
        name.matches_checksum(PartName::lookup_key(&bytes)).then(|| Arc::new(Self { name, bytes }))
    }
}

impl CachedPart {
    /// Records that `peer` has the part, or soon will. Returns false if that was already known.
    pub(super) fn add_holder(&mut self, peer: NodeId) -> bool {
        let is_new = !self.holders.contains(&peer);
        self.holders.extend(is_new.then_some(peer));
        is_new
    }
}

/// Returns how long to cache the parts of a message of size `bytes`. `stall_timeout` is the time without progress after
/// which a transfer on the link counts as stalled.
pub(super) fn lifetime(bytes: usize, stall_timeout: Duration) -> Duration {
    stall_timeout
        + EXTRA_LIFETIME_MAX.min(LIFETIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX))
}

impl Cache {
    #[cfg(any(test, feature = "cli"))]
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(super) fn get(&self, name: PartName) -> Option<Arc<Part>> {
        self.parts.get(&name).map(|it| Arc::clone(&it.part))
    }

    /// Returns the peers that have referred to a part in a message, or were offered it.
    pub(super) fn holders(&self, name: PartName) -> &[NodeId] {
        self.parts.get(&name).map_or(&[], |it| &it.holders)
    }

    /// Returns a cached part with the same length and checksum. The caller must compare the bytes.
    pub(super) fn find_by_checksum(&self, lookup_key: PartName) -> Option<Arc<Part>> {
        let (_, cached) = self
            .parts
            .range(lookup_key..)
            .next()
            .filter(|(name, _)| name.matches_checksum(lookup_key))?;
        Some(Arc::clone(&cached.part))
    }

    /// Inserts a part, or extends its lifetime if it is already cached.
    pub(super) fn insert(
        &mut self,
        now: Time,
        part: &Arc<Part>,
        lifetime: Duration,
    ) -> &mut CachedPart {
        if self.added_bytes >= self.idle_bytes_max(0) / SWEEP_DIVISOR {
            self.sweep(now);
        }
        let cached = self.parts.entry(part.name).or_insert_with(|| {
            self.added_bytes += part.name.bytes;
            CachedPart {
                part: Arc::clone(part),
                holders: SmallVec::new(),
                is_staged: false,
                last_used_at: now,
                expires_at: now,
            }
        });
        (cached.last_used_at, cached.expires_at) = (now, cached.expires_at.max(now + lifetime));
        cached
    }

    /// Drops the idle parts that have expired, and then the least recently used ones until the rest fit the limit.
    pub(super) fn sweep(&mut self, now: Time) {
        let mut idle = Vec::new();
        self.parts.retain(|name, cached| {
            // A transfer still uses the part, so keep it and restart its lifetime.
            if Arc::strong_count(&cached.part) > 1 {
                (cached.last_used_at, cached.expires_at) =
                    (now, now + cached.expires_at.since(cached.last_used_at));
                return true;
            }
            idle.extend((now < cached.expires_at).then_some((cached.last_used_at, *name)));
            now < cached.expires_at
        });
        let mut idle_bytes: usize = idle.iter().map(|(_, name)| name.bytes).sum();
        // `idle` is in name order, so the last part is the largest.
        let largest_idle_bytes = idle.last().map_or(0, |(_, name)| name.bytes);
        let bytes_max = self.idle_bytes_max(largest_idle_bytes);
        if idle_bytes > bytes_max {
            // Newest first, so that `pop` takes the least recently used part.
            idle.sort_unstable_by(|one, other| other.cmp(one));
        }
        while idle_bytes > bytes_max
            && let Some((_, name)) = idle.pop()
        {
            self.parts.remove(&name);
            idle_bytes -= name.bytes;
        }
        self.added_bytes = 0;
    }

    /// Returns the size limit for idle parts. With `--max-memory` of 128 MiB it is 8 MiB, but 48 MiB if the largest
    /// idle part has 16 MiB.
    fn idle_bytes_max(&self, largest_idle_bytes: usize) -> usize {
        IDLE_MEMORY_FRACTION
            .of(self.memory_limit)
            .max(IDLE_PARTS_MIN * largest_idle_bytes)
            .min(IDLE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes many parts of size `bytes` through a cache. Returns its peak size, and its size after a final sweep.
    fn peak_and_final_bytes(memory_limit: Option<usize>, bytes: usize) -> (usize, usize) {
        let mut cache = Cache { memory_limit, ..Cache::default() };
        let cached_bytes = |cache: &Cache| cache.parts.keys().map(|name| name.bytes).sum::<usize>();
        let mut peak = 0;
        for checksum in 0..500 {
            let part =
                Part { name: PartName { bytes, checksum, hash: [0; 32] }, bytes: Bytes::new() };
            cache.insert(Time::START, &Arc::new(part), EXTRA_LIFETIME_MAX);
            peak = peak.max(cached_bytes(&cache));
        }
        cache.sweep(Time::START);
        (peak, cached_bytes(&cache))
    }

    #[test]
    fn the_cache_follows_the_memory_limit_and_keeps_three_large_parts() {
        const MIB: usize = 1 << 20;
        // The final size is the limit on idle parts. The peak also includes the parts added between two sweeps.
        assert_eq!(peak_and_final_bytes(None, MIB), (60 * MIB, 48 * MIB));
        assert_eq!(peak_and_final_bytes(Some(128 * MIB), MIB), (10 * MIB, 8 * MIB));
        assert_eq!(peak_and_final_bytes(Some(MIB), MIB), (5 * MIB, 4 * MIB));
        assert_eq!(peak_and_final_bytes(Some(128 * MIB), 16 * MIB), (64 * MIB, 48 * MIB));
    }
}
