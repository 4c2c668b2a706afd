//! Connects the replicas to the disk's budget (`storage::budget`), and words the refusals that follow from it.
//!
//! Before a replica appends records, it estimates how many bytes it would take in a snapshot, and adds the change to the
//! node's total. In return its shard learns how full the budget is, and then keeps less for absent members.

use std::sync::atomic::Ordering::Relaxed;

use super::Durable;
use crate::protocol::command::operation::Mode;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::id::ShardId;
use crate::protocol::shard::Shard;
use crate::protocol::state::{DiskUse, SMALL_WRITE_BYTES, STRONG_COPIES};
use crate::protocol::wire::outcome::Failure;
use crate::server::replica::{Guarded, Replica};
use crate::storage::Estimate;
use crate::system::advice;

/// The overhead of a cell on disk, beyond its key and value, with one dot in its causal context.
const CELL_BYTES_EXTRA: usize = 24;

/// A tombstone has one more dot than the cell that it deletes.
const TOMBSTONE_BYTES_EXTRA: usize = 14;

/// The record of a delete, for a key with a name of up to about 50 bytes.
const DELETE_RECORD_BYTES: usize = 96;

/// In strong mode, this many nodes at most are assumed to propose their largest write at the same time.
const STRONG_WRITERS_MAX: usize = 5;

/// With more room than this, no write is measured.
const AMPLE_BYTES: i64 = 512 << 20;

/// A replica updates the node's total only when its own size has changed by this much, so that small writes need not
/// take a lock that all replicas use.
const PUBLISHED_CHANGE_BYTES_MIN: u64 = 16 << 10;

/// Estimates the size of a shard in a snapshot.
#[inline]
pub(super) fn estimate(shard: &Shard) -> Estimate {
    let store = shard.store();
    let overhead = CELL_BYTES_EXTRA * store.cells() + TOMBSTONE_BYTES_EXTRA * store.tombstones();
    let live_cells = store.cells() - store.tombstones();
    Estimate {
        log: shard.log_bytes() as i64,
        flush: (DELETE_RECORD_BYTES * live_cells) as i64,
        snapshot: (store.bytes() + overhead + shard.orphan_bytes() + shard.log_bytes()) as i64,
        tombstones: (TOMBSTONE_BYTES_EXTRA * live_cells) as i64,
        deletable: if store.keys_live() == 0 { 0 } else { store.bytes() as i64 },
    }
}

impl Durable {
    /// Returns the part of the node's total that a recovered shard has, and that its new replica takes over.
    pub(in crate::server::replica) fn take_recovered_estimate(&self, shard: ShardId) -> Estimate {
        self.recovered_estimates.lock().remove(&shard).unwrap_or_default()
    }

    /// Whether commands that add data are refused for lack of disk space.
    #[inline]
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.journal.space().is_short()
    }

    /// Returns the most that one write may add, unless the disk is ample.
    #[inline]
    fn write_bytes_max(&self) -> Option<i64> {
        Some(self.journal.space().budget().write_bytes_max()).filter(|it| *it < AMPLE_BYTES)
    }

    /// Returns what ends a lack of space. `deletes` is the advice to delete keys, if that is possible.
    pub(super) fn space_advice(&self, deletes: Option<&str>) -> String {
        if let Some(advice) = advice::more_inodes(self.journal.directory().path()) {
            return advice;
        }
        let (space, directory) = (self.journal.space(), self.journal.directory().path().display());
        let budget = space.budget();
        let more_space = if space.has_quota() {
            format!("raise the quota that limits {directory}")
        } else {
            let mebibytes = (budget.lacking_bytes() >> 20) + 2;
            format!("free {mebibytes} MiB on the disk of {directory}")
        };
        match deletes
            .filter(|_| space.estimate().deletable > budget.state_bytes() - budget.usable_bytes())
        {
            Some(deletes) => format!("{deletes}, or {more_space}"),
            None => more_space,
        }
    }

    /// Returns the error text for commands that add data.
    fn shortage_text(&self) -> String {
        let (budget, advice) =
            (self.journal.space().budget(), self.space_advice(Some("delete keys")));
        let cause = match &*self.snapshot_error.lock() {
            _ if budget.state_bytes() > budget.state_bytes_max() => "for more data",
            Some(why) if budget.lacking_bytes() == 0 => {
                return format!("no space in the journal until a snapshot can be written: {why}");
            }
            _ => "for the next snapshot",
        };
        format!("no space {cause}; as an exception, deletes work; to add data, {advice}")
    }
}

impl Replica {
    /// Whether commands that add data are refused for lack of disk space.
    #[inline]
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.durable.as_ref().is_some_and(|it| it.is_short_of_space())
    }

    /// Returns the error text for commands that add data, if disk space is short.
    #[inline]
    pub(crate) fn shortage_refusal(&self) -> Option<String> {
        Some(self.durable.as_ref().filter(|it| it.is_short_of_space())?.shortage_text())
    }

    /// Like `shortage_refusal`, but also while the lack of space may pass. A routed write waits at its sender then.
    #[inline]
    pub(crate) fn routed_refusal(&self) -> Option<String> {
        Some(self.durable.as_ref().filter(|it| it.journal.space().is_lacking())?.shortage_text())
    }

    /// Whether the disk has so little room that each write is measured.
    #[inline]
    pub(crate) fn is_disk_small(&self) -> bool {
        self.durable.as_ref().is_some_and(|it| it.write_bytes_max().is_some())
    }

    /// Returns what a task takes of a small disk until it has an outcome.
    ///
    /// # Errors
    /// In strong mode, if the disk could not take such a request from each node at once. Once a request is in the log,
    /// it is too late to refuse it, and voters with full disks cannot delete.
    #[inline]
    pub(crate) fn weigh(
        &self,
        task: &Task<'_>,
        mode: impl FnOnce() -> Mode,
    ) -> Result<i64, Failure> {
        let Some(durable) = self.durable.as_deref() else { return Ok(0) };
        let Some(room) = durable.write_bytes_max().filter(|_| task.step.needs_disk_space()) else {
            return Ok(0);
        };
        let (request, padding) = (task.encode(false).len(), task.step.padding_bytes_max());
        if mode() != Mode::Strong {
            return Ok((request + padding) as i64);
        }
        let writers = durable.writer_count.load(Relaxed).min(STRONG_WRITERS_MAX) as i64;
        let logged = (STRONG_COPIES * request) as i64;
        if request > SMALL_WRITE_BYTES && logged * writers > room {
            return Err(Failure::too_large_for_disk(request));
        }
        Ok(logged + padding as i64)
    }

    /// Returns the reason why a write that adds data would be refused now, if it would: all writes are refused, or disk
    /// space is short.
    pub(crate) fn growth_refusal(&self) -> Option<String> {
        self.write_refusal().or_else(|| self.shortage_refusal())
    }

    /// Returns the reason why this command, script or transaction is refused, if it is. A shortage of space refuses it
    /// only if it adds data.
    #[inline]
    pub(crate) fn refusal_of(&self, write: &Step<'_>) -> Option<String> {
        self.unwritable_reason()
            .or_else(|| self.shortage_refusal().filter(|_| write.needs_disk_space()))
    }

    /// Updates this replica's part of the node's estimate, and tells the shard how full the budget is. Call it before
    /// the replica's records are appended, so that the journal judges its space by the state that they lead to.
    #[inline]
    pub(in crate::server::replica) fn publish_snapshot_size(&self, guarded: &mut Guarded) {
        let Some(durable) = &self.durable else { return };
        let space = durable.journal.space();
        // In a partitioned cluster, a replica that this node has deleted is left out of the snapshot.
        let is_deleted = guarded.data_shard.as_ref().is_some_and(|it| it.is_deleted());
        let new = if is_deleted { Estimate::default() } else { estimate(&guarded.shard) };
        let old = guarded.estimate;
        if new.snapshot.abs_diff(old.snapshot) >= PUBLISHED_CHANGE_BYTES_MIN
            || (new.snapshot == 0, new.deletable == 0) != (old.snapshot == 0, old.deletable == 0)
        {
            guarded.estimate = new;
            space.update_estimate(|total| total.replace(old, new));
            let growth = new.snapshot + new.tombstones - old.snapshot - old.tombstones;
            let is_by_clients = guarded.output.append.awaited && guarded.shard.is_local();
            if growth > 0 && is_by_clients && self.is_disk_small() {
                self.count_unconfirmed(growth);
            }
        }
        let write_bytes_max = durable.write_bytes_max().map(|it| it as usize);
        if write_bytes_max.is_some() && !self.is_data_shard {
            durable.writer_count.store(1 + guarded.shard.peers().count(), Relaxed);
        }
        // The control shard holds no keys, and must not retire members to make room for them.
        if self.published_usage.is_some() {
            let budget = space.budget();
            guarded.shard.set_disk_use(DiskUse {
                bytes: budget.state_bytes() as usize,
                limit: budget.usable_bytes() as usize,
                write_bytes_max,
                replica_count: durable.replica_count.load(Relaxed),
            });
        }
    }
}
