//! This replica's memory use, measured against the node's limit (`--max-memory`), and the node's use of its disk.
//!
//! All replicas of a node share that limit, so the node tells each replica how much the others use.

use std::time::Duration;

use super::Replicated;
use crate::protocol::model::cell::{CellWrite, Content};
use crate::protocol::model::time::Time;

/// A write up to this size is never refused for its size, but only for the state's.
pub(crate) const SMALL_WRITE_BYTES: usize = 64 << 10;

/// Until the log is truncated, a voter's state has a value up to this many times.
pub(crate) const STRONG_COPIES: usize = 3;

/// A disk's limit must have been lower for this long, and at most twice as long, before absent members lose by it.
const LASTING_TIME: Duration = Duration::from_secs(10);

/// The size of the strong-mode logs of the node's other data replicas. All of a node's logs must fit into one fraction
/// of the memory limit, so each needs to know about the others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OtherLogs {
    /// How many logs there are.
    pub(crate) count: usize,
    /// The bytes of the records that they still keep.
    pub(crate) bytes: usize,
}

/// How much of its disk's budget the node's state takes, as the server has last measured it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskUse {
    pub(crate) bytes: usize,
    /// The size from which writes that add data are refused.
    pub(crate) limit: usize,
    /// The most that one write may add, unless the disk is ample.
    pub(crate) write_bytes_max: Option<usize>,
    /// How many replicas share the disk.
    pub(crate) replica_count: usize,
}

/// The greatest `DiskUse::limit` of the current period of `LASTING_TIME`, and of the one before it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentLimits {
    current: usize,
    previous: usize,
    began_at: Time,
}

/// Returns the size of the values that a write adds, unless it is small.
pub(crate) fn large_write_bytes(cells: &[CellWrite]) -> Option<usize> {
    let values = cells.iter().filter(|cell| cell.content != Content::Tombstone);
    Some(values.map(CellWrite::bytes).sum()).filter(|bytes| *bytes > SMALL_WRITE_BYTES)
}

impl Replicated {
    pub(crate) fn set_disk_use(&mut self, disk: DiskUse) {
        let (now, limits) = (self.now(), &mut self.disk_limits);
        if now.since(limits.began_at) >= LASTING_TIME {
            *limits = RecentLimits { current: 0, previous: limits.current, began_at: now };
        }
        limits.current = limits.current.max(disk.limit);
        self.disk = Some(disk);
    }

    /// Returns the disk's limit without its brief dips. What a node gives up for space, it cannot get back.
    pub(crate) fn lasting_disk_limit(&self) -> Option<usize> {
        self.disk.map(|_| self.disk_limits.current.max(self.disk_limits.previous))
    }

    pub(crate) fn disk_use(&self) -> Option<DiskUse> {
        self.disk
    }

    /// Whether the node uses at least this percentage of its memory limit or of its disk. Garbage must then be freed
    /// sooner.
    pub(crate) fn is_pressed(&self, percent: usize) -> bool {
        self.uses_percent_of_limit(percent) || self.uses_percent_of_disk(percent)
    }

    /// Whether writes that add data are refused, for lack of memory or of disk space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.is_full() || self.uses_percent_of_disk(100)
    }

    fn uses_percent_of_disk(&self, percent: usize) -> bool {
        self.disk
            .zip(self.lasting_disk_limit())
            .is_some_and(|(disk, limit)| disk.bytes >= limit / 100 * percent)
    }

    /// Sets the node's limit, the bytes that its other replicas use, and whether eviction can still free memory. One
    /// call sets them all, so that they are consistent.
    pub(crate) fn apply_budget(
        &mut self,
        limit: Option<usize>,
        other_bytes: usize,
        can_evict: bool,
    ) {
        self.limit_memory(limit);
        (self.other_replicas_bytes, self.can_evict) = (other_bytes, can_evict);
    }

    pub(crate) fn set_other_logs(&mut self, logs: OtherLogs) {
        self.other_logs = logs;
    }

    pub(crate) fn other_logs(&self) -> OtherLogs {
        self.other_logs
    }

    /// Changes the limit. This removes nothing, even if the node is above the new limit.
    pub(crate) fn limit_memory(&mut self, limit: Option<usize>) {
        self.config.memory_bytes_max = limit;
    }

    /// Counts the orphans, which take `bytes` in all, towards the limit.
    pub(crate) fn charge_orphans(&mut self, bytes: usize) {
        self.orphan_bytes = bytes;
    }

    pub(crate) fn orphan_bytes(&self) -> usize {
        self.orphan_bytes
    }

    pub(crate) fn can_evict(&self) -> bool {
        self.can_evict
    }

    /// About how much memory the cells and the orphans take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.store.memory_bytes() + self.orphan_bytes
    }

    /// Whether the node uses at least this percentage of the memory limit.
    pub(crate) fn uses_percent_of_limit(&self, percent: usize) -> bool {
        self.config.memory_bytes_max.is_some_and(|limit| self.node_bytes() >= limit / 100 * percent)
    }

    /// Whether the node's cells and orphans have reached the memory limit. A full node refuses clients' writes that add
    /// data. It still accepts its peers' writes, or it would never converge with them.
    ///
    /// Eviction leaves tombstones, which take memory until they are collected. So while eviction can still free memory,
    /// the node counts as full only at twice the limit.
    pub(crate) fn is_full(&self) -> bool {
        let limit_factor = if self.can_evict { 2 } else { 1 };
        self.config.memory_bytes_max.is_some_and(|limit| self.node_bytes() / limit_factor >= limit)
    }

    /// Returns the memory that all replicas of the node use.
    fn node_bytes(&self) -> usize {
        self.memory_bytes() + self.other_replicas_bytes
    }
}
