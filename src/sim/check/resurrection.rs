//! Checks that a deleted value does not reappear at a node that has received the delete.
//!
//! Suppose that a value is visible at a node, and that a delete with a greater stamp was written by a node that had
//! seen the value. Then the first node's version vector must not contain the delete, whether the tombstone still exists
//! or was collected. Tombstone collection must preserve this invariant. A node that lacks the delete may serve the
//! value for a while. At the end of a run all nodes have the same dots, and all are checked.

use super::Violation;
use super::oracle::Oracle;
use crate::sim::world::World;

/// Checks `keys`, which are the oracle's key numbers, at one node.
pub(super) fn check(
    world: &World,
    node: usize,
    oracle: &Oracle,
    keys: &[usize],
) -> Result<(), Violation> {
    let Some(shard) = world.shard(node) else { return Ok(()) };
    let reader = shard.reader();
    for &key in keys {
        // The flag is `true` for a value, and `false` for a tombstone.
        let Some((stamp, true)) = reader.stamp(oracle.key(key)) else { continue };
        let Some(write_number) = oracle.write_number_of(stamp) else { continue };
        let Some(visible_cell) = oracle.write(write_number).cell(key) else { continue };
        for (deleted_at, deletion) in oracle.deletions(key) {
            if deleted_at > stamp
                && deletion.had_seen(visible_cell)
                && shard.vector().contains(deletion.dot)
            {
                let key = oracle.key(key);
                let text = format!("{key} shows {stamp}, which was deleted by {deleted_at}");
                return Err(Violation::at_node(node, "resurrection", text));
            }
        }
    }
    Ok(())
}
