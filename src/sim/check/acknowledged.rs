//! Checks that an acknowledged write survives, unless a write with a greater stamp replaces it or it is lost with the
//! last node that had it.
//!
//! A write is legitimately lost if it is only in one node's memory when that node crashes. To allow exactly this loss,
//! the checker keeps a *minimum stamp* for each key: the lowest that a read may return at the end.
//!
//! An acknowledgement raises the minimum to the write's stamp. A crash resets it to the greatest stamp that has reached
//! a running node or a disk. For example, node A acknowledges stamp 9 and crashes before it has synced or sent that
//! write. If the other nodes have stamp 7, the minimum becomes 7. A write that was only in flight at the crash may or
//! may not arrive. What each node has is taken from the `Oracle`, the reference model, rather than from the nodes' own
//! state.
//!
//! A key may also end below its minimum if it was deleted and the tombstone was collected. The key is then absent. Or
//! it has an older value that the delete had not seen, and that a node brought when it joined later.

use std::collections::BTreeMap;

use super::Violation;
use super::oracle::{Oracle, OracleWrite};
use crate::protocol::model::stamp::Stamp;
use crate::sim::world::World;

/// The checker that reports faults under the name `acknowledged`. Keys are identified by their numbers in the oracle.
#[derive(Debug, Default)]
pub(super) struct DurabilityChecker {
    /// The lowest stamp that each key may have at the end.
    stamps_min: BTreeMap<usize, Stamp>,
    cells_lost: usize,
}

impl DurabilityChecker {
    /// Raises the minimum stamps for a write that was acknowledged to its client.
    pub(super) fn add(&mut self, write: &OracleWrite) {
        for cell in &write.cells {
            let stamp_min = self.stamps_min.entry(cell.key_number).or_insert(write.stamp);
            *stamp_min = write.stamp.max(*stamp_min);
        }
    }

    /// Resets the minimum stamps after a crash. The oracle must already have dropped the writes that the node lost.
    pub(super) fn on_crash(&mut self, world: &World, oracle: &Oracle) {
        let nodes = 0..world.plan().nodes;
        // A stopped node still holds data only if it has a disk.
        let nodes_with_data: Vec<_> =
            nodes.filter(|node| world.has_disks() || world.shard(*node).is_some()).collect();
        let minimums_before_crash = std::mem::take(&mut self.stamps_min);
        for (key, stamp_min) in &minimums_before_crash {
            let shown = nodes_with_data.iter().filter_map(|node| oracle.shown_write(*node, *key));
            if let Some(surviving) = shown.map(|(write, _)| write.stamp).max() {
                self.stamps_min.insert(*key, surviving);
            }
            // Count the writes that the old minimum required and the new one no longer does.
            let surviving = self.stamps_min.get(key);
            let is_lost = |write: &&OracleWrite| {
                write.stamp <= *stamp_min
                    && surviving.is_none_or(|surviving| write.stamp > *surviving)
            };
            let writes = oracle.writes().iter().filter(|write| write.cell(*key).is_some());
            self.cells_lost += writes.filter(is_lost).count();
        }
    }

    /// Returns how many cells of acknowledged writes were lost in crashes, including overwritten ones.
    pub(super) fn cells_lost(&self) -> usize {
        self.cells_lost
    }

    /// Checks that every running node shows at least the minimum stamp of each key.
    pub(super) fn check(&self, world: &World, oracle: &Oracle) -> Result<(), Violation> {
        for (node, shard) in world.shards() {
            let reader = shard.reader();
            for (key, stamp_min) in &self.stamps_min {
                let shown = reader.stamp(oracle.key(*key)).map(|(stamp, _)| stamp);
                if shown.is_none_or(|shown| shown < *stamp_min)
                    && !oracle.is_explained_by_delete(*key, *stamp_min, shown)
                {
                    let key = oracle.key(*key);
                    let text = format!("{stamp_min} of {key} was acknowledged; it shows {shown:?}");
                    return Err(Violation::at_node(node, "acknowledged", text));
                }
            }
        }
        Ok(())
    }
}
