//! The parts that a node has recently sent or received. A miss costs another transfer, and nothing else.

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

/// The most bytes of parts that no transfer uses: three entries of the largest size.
const IDLE_BYTES_MAX: usize = 48 << 20;

/// The same under a memory limit, unless [`IDLE_PARTS_MIN`] parts of the largest present size take more.
const IDLE_SHARE: Share = Share { divisor: 16, bytes_min: 4 << 20 };
const IDLE_PARTS_MIN: usize = 3;

/// A sweep is due when this fraction of the limit has been added.
const SWEEP_DIVISOR: usize = 4;

/// How long a message's parts stay per byte of it, so that the other voters can get them too: as at 2 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(4);

/// The limit of that time.
const TIME_MAX: Duration = Duration::from_secs(30);

/// Identifies a part. Names sort by length first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Name {
    pub(super) bytes: usize,
    /// XXH3. It finds a cached part without the cost of `hash`, and detects damage.
    checksum: u64,
    /// BLAKE3, so that no client can make two values with one name.
    #[serde(with = "serde_bytes")]
    hash: [u8; 32],
}

/// A part stays in the cache as long as anything else refers to it.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) name: Name,
    pub(super) bytes: Bytes,
}

#[derive(Debug)]
pub(super) struct Cached {
    pub(super) part: Arc<Part>,
    /// The peers that have named it, or were offered it.
    peers: SmallVec<[NodeId; 2]>,
    /// Whether its proposer sends it to all voters, so that nobody else should send it unasked.
    pub(super) is_staged: bool,
    used: Time,
    expires: Time,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    parts: BTreeMap<Name, Cached>,
    added_bytes: usize,
    /// The node's `--max-memory`.
    pub(super) memory_limit: Option<usize>,
}

impl Name {
    /// The lowest name that these bytes could have.
    pub(super) fn probe(bytes: &[u8]) -> Self {
        Self { bytes: bytes.len(), checksum: XxHash3_64::oneshot(bytes), hash: [0; 32] }
    }

    fn fits(self, probe: Self) -> bool {
        (self.bytes, self.checksum) == (probe.bytes, probe.checksum)
    }
}

impl Part {
    pub(super) fn new(probe: Name, bytes: Bytes) -> Arc<Self> {
        let name = Name { hash: blake3::hash(&bytes).into(), ..probe };
        Arc::new(Self { name, bytes })
    }

    /// A part from a peer, unless it is damaged. Members are trusted to hash correctly.
    pub(super) fn received(name: Name, bytes: Bytes) -> Option<Arc<Self>> {
        name.fits(Name::probe(&bytes)).then(|| Arc::new(Self { name, bytes }))
    }
}

impl Cached {
    /// Notes that a peer has the part, or soon will. Returns whether that is new.
    pub(super) fn share_with(&mut self, peer: NodeId) -> bool {
        let is_new = !self.peers.contains(&peer);
        self.peers.extend(is_new.then_some(peer));
        is_new
    }
}

/// How long to keep the parts of a message of `bytes`, on a link that counts as stalled after `stall`.
pub(super) fn lifetime(bytes: usize, stall: Duration) -> Duration {
    stall + TIME_MAX.min(TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX))
}

impl Cache {
    #[cfg(any(test, feature = "cli"))]
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(super) fn get(&self, name: Name) -> Option<Arc<Part>> {
        self.parts.get(&name).map(|it| Arc::clone(&it.part))
    }

    /// The peers that have named a part, or were offered it.
    pub(super) fn holders(&self, name: Name) -> &[NodeId] {
        self.parts.get(&name).map_or(&[], |it| &it.peers)
    }

    /// A part with this length and checksum. The caller compares the bytes.
    pub(super) fn candidate(&self, probe: Name) -> Option<Arc<Part>> {
        let (_, cached) = self.parts.range(probe..).next().filter(|(name, _)| name.fits(probe))?;
        Some(Arc::clone(&cached.part))
    }

    /// Adds a part, or keeps it longer.
    pub(super) fn keep(&mut self, now: Time, part: &Arc<Part>, lifetime: Duration) -> &mut Cached {
        if self.added_bytes >= self.idle_bytes_max(0) / SWEEP_DIVISOR {
            self.sweep(now);
        }
        let cached = self.parts.entry(part.name).or_insert_with(|| {
            self.added_bytes += part.name.bytes;
            Cached {
                part: Arc::clone(part),
                peers: SmallVec::new(),
                is_staged: false,
                used: now,
                expires: now,
            }
        });
        (cached.used, cached.expires) = (now, cached.expires.max(now + lifetime));
        cached
    }

    /// Drops the unused parts that have expired or exceed the limit, the oldest first.
    pub(super) fn sweep(&mut self, now: Time) {
        let mut idle = Vec::new();
        self.parts.retain(|name, it| {
            if Arc::strong_count(&it.part) > 1 {
                (it.used, it.expires) = (now, now + it.expires.since(it.used));
                return true;
            }
            idle.extend((now < it.expires).then_some((it.used, *name)));
            now < it.expires
        });
        let mut bytes: usize = idle.iter().map(|(_, name)| name.bytes).sum();
        let largest = idle.last().map_or(0, |(_, name)| name.bytes);
        let bytes_max = self.idle_bytes_max(largest);
        if bytes > bytes_max {
            idle.sort_unstable_by(|one, other| other.cmp(one));
        }
        while bytes > bytes_max
            && let Some((_, name)) = idle.pop()
        {
            self.parts.remove(&name);
            bytes -= name.bytes;
        }
        self.added_bytes = 0;
    }

    fn idle_bytes_max(&self, largest: usize) -> usize {
        IDLE_SHARE.of(self.memory_limit).max(IDLE_PARTS_MIN * largest).min(IDLE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The most bytes that a cache holds while parts of one size pass through it, and the bytes after a last sweep.
    fn fill(memory_limit: Option<usize>, bytes: usize) -> (usize, usize) {
        let mut cache = Cache { memory_limit, ..Cache::default() };
        let held = |cache: &Cache| cache.parts.keys().map(|name| name.bytes).sum::<usize>();
        let mut most = 0;
        for checksum in 0..500 {
            let part = Part { name: Name { bytes, checksum, hash: [0; 32] }, bytes: Bytes::new() };
            cache.keep(Time::START, &Arc::new(part), TIME_MAX);
            most = most.max(held(&cache));
        }
        cache.sweep(Time::START);
        (most, held(&cache))
    }

    #[test]
    fn the_cache_follows_the_memory_limit_and_keeps_three_large_parts() {
        const MIB: usize = 1 << 20;
        assert_eq!(fill(None, MIB), (60 * MIB, 48 * MIB));
        assert_eq!(fill(Some(128 * MIB), MIB), (10 * MIB, 8 * MIB));
        assert_eq!(fill(Some(MIB), MIB), (5 * MIB, 4 * MIB));
        assert_eq!(fill(Some(128 * MIB), 16 * MIB), (64 * MIB, 48 * MIB));
    }
}
