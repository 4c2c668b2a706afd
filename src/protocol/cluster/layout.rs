//! The fixed shape of a partitioned cluster, and the mapping from hash slots to shards.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::protocol::model::id::ShardId;
pub(crate) use crate::protocol::model::slot::{SLOTS, hash_tag, slot_of};

/// The shard that stores the placement table.
pub(crate) const CONTROL: ShardId = ShardId::CONTROL;

/// How many shards a cluster has, and how many copies of each. Fixed when the cluster is created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Layout {
    shards: u16,
    replicas: u16,
}

/// A decoded layout whose limits have yet to be checked.
#[derive(Deserialize)]
struct Unchecked {
    shards: usize,
    replicas: usize,
}

/// A number of shards or replicas that is out of range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LayoutError {
    /// See [`Layout::SHARDS_MAX`].
    #[error("{0} shards are not possible: choose 1 to {max}", max = Layout::SHARDS_MAX)]
    Shards(usize),
    /// See [`Layout::REPLICAS_MAX`].
    #[error("{0} replicas are not possible: choose 1 to {max}", max = Layout::REPLICAS_MAX)]
    Replicas(usize),
}

impl Layout {
    /// The maximum number of shards: one for each node of the largest cluster.
    pub const SHARDS_MAX: usize = 256;

    /// The maximum number of replicas of a shard. With the default fan-out, a write is pushed directly to all of them.
    pub const REPLICAS_MAX: usize = 16;

    /// The number of copies unless another is chosen: the fewest whose majority survives a failure.
    pub const REPLICAS_DEFAULT: usize = 3;

    /// The layout with which an unpartitioned cluster maps keys to its one shard. The replica count is unused.
    pub(crate) const ONE: Self = Self { shards: 1, replicas: 1 };

    /// `shards` shards with `replicas` copies each.
    ///
    /// # Errors
    /// When either is zero or above its limit.
    pub fn new(shards: usize, replicas: usize) -> Result<Self, LayoutError> {
        let within = |count, max| u16::try_from(count).ok().filter(|_| (1..=max).contains(&count));
        Ok(Self {
            shards: within(shards, Self::SHARDS_MAX).ok_or(LayoutError::Shards(shards))?,
            replicas: within(replicas, Self::REPLICAS_MAX)
                .ok_or(LayoutError::Replicas(replicas))?,
        })
    }

    /// The number of shards.
    pub fn shards(self) -> usize {
        self.shards.into()
    }

    /// The number of copies of each shard.
    pub fn replicas(self) -> usize {
        self.replicas.into()
    }

    /// The shard that `key` belongs to. Only the part between `{` and `}` counts, if there is one.
    #[inline]
    pub fn shard_of(self, key: &[u8]) -> ShardId {
        ShardId((u32::from(slot_of(key)) * u32::from(self.shards) / SLOTS) as u16)
    }

    /// All shards.
    pub(crate) fn ids(self) -> impl Iterator<Item = ShardId> {
        (0..self.shards).map(ShardId)
    }

    /// The slots of a shard.
    pub(crate) fn slots(self, shard: ShardId) -> RangeInclusive<u16> {
        let first_slot = |shard: u32| (shard * SLOTS).div_ceil(self.shards.into()) as u16;
        first_slot(shard.0.into())..=first_slot(u32::from(shard.0) + 1) - 1
    }
}

impl TryFrom<Unchecked> for Layout {
    type Error = LayoutError;

    fn try_from(Unchecked { shards, replicas }: Unchecked) -> Result<Self, LayoutError> {
        Self::new(shards, replicas)
    }
}

/// Formats the layout as the command-line flags that select it.
impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--shards {} --replicas {}", self.shards, self.replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_of_the_shards_tile_the_slots_and_agree_with_the_keys() {
        for shards in 1..=Layout::SHARDS_MAX {
            let layout = Layout::new(shards, 1).unwrap();
            assert!(layout.ids().flat_map(|shard| layout.slots(shard)).eq(0..16_384));
            for key in (0..500u32).map(u32::to_be_bytes) {
                assert!(layout.slots(layout.shard_of(&key)).contains(&slot_of(&key)));
            }
        }
    }

    #[test]
    fn numbers_out_of_range_are_refused_also_when_decoded() {
        assert_eq!(Layout::new(0, 1), Err(LayoutError::Shards(0)));
        assert_eq!(Layout::new(65_537, 1), Err(LayoutError::Shards(65_537)));
        assert_eq!(Layout::new(1, 17), Err(LayoutError::Replicas(17)));
        assert!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&(0, 3)).unwrap()).is_err());
    }
}
