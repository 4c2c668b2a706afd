//! Connects a data replica to the node's memory budget.
//!
//! All data replicas of a node count against one memory limit. The budget (`host.memory`) has that limit, the eviction
//! policy and the sum of the replicas' usage. Each replica passes the budget to its shard. It also *publishes* the
//! shard's usage: it stores that in `published_usage`, and updates the sum by the difference.
//!
//! The control shard is not counted, so its `published_usage` is `None`.

use super::{Guarded, Replica};
use crate::protocol::lifecycle::budget::Usage;

impl Replica {
    /// Returns the usage that this replica last published.
    pub(in crate::server) fn memory_usage(&self) -> Usage {
        self.published_usage
            .as_ref()
            .map(|published_usage| *published_usage.lock())
            .unwrap_or_default()
    }

    /// Sets the node's memory limit, while the caller has this replica locked. The other replicas update their usage
    /// when they next process their shard's output.
    pub(in crate::server) fn limit_memory(&self, data: &mut Guarded, limit: Option<usize>) {
        self.host.limit_memory(limit);
        self.refresh_memory_usage(data);
    }

    /// Passes the budget to the shard and publishes its current usage. Flushing the shard's output also publishes the
    /// usage, so this is for callers that have no output to flush.
    pub(in crate::server) fn refresh_memory_usage(&self, data: &mut Guarded) {
        self.update_memory_budget(data);
        data.shard.set_now(self.host.now());
        self.publish_memory(data);
    }

    /// Passes the shard the limit, the eviction policy, the other replicas' usage, and the current time for LRU
    /// tracking.
    #[inline]
    pub(super) fn update_memory_budget(&self, data: &mut Guarded) {
        let (memory, Some(published_usage)) = (&self.host.memory, &self.published_usage) else {
            return;
        };
        // A shard that still has a limit must also learn that the limit was lifted.
        if memory.is_limited() || data.shard.config().memory_bytes_max.is_some() {
            data.shard.apply_memory_budget(&memory.budget(), *published_usage.lock());
        }
        if self.reader.tracks_usage() {
            self.reader.track_usage(Some(self.host.now()));
        }
    }

    /// Brings this replica's part of the node's usage up to date. Without a limit nothing is counted.
    #[inline]
    pub(super) fn publish_memory(&self, data: &mut Guarded) {
        let (memory, Some(published_usage)) = (&self.host.memory, &self.published_usage) else {
            return;
        };
        // `data_shard` is set in a partitioned cluster, where a replica may be moving in or out, or already deleted.
        let new_usage = match &data.data_shard {
            Some(placed) if placed.is_deleted() => Usage::default(),
            _ if !memory.is_limited() => return,
            placed => data.shard.memory_usage(placed.as_ref().is_none_or(|it| it.is_serving())),
        };
        let old_usage = std::mem::replace(&mut *published_usage.lock(), new_usage);
        if old_usage != new_usage {
            memory.change(|budget| budget.usage = budget.usage.replace(old_usage, new_usage));
        }
    }

    /// Evicts keys if the node's memory use is above the eviction target. Call it after unlocking the shard.
    #[inline]
    pub(super) fn evict_if_due(&self) {
        if self.published_usage.is_some() {
            self.host.memory.evict_if_due();
        }
    }
}
