//! Checks that a multi-key write is atomic. If one of its cells is visible at a node, each other cell must be visible
//! too, be superseded by a greater write, or be a tombstone that the node has collected.
//!
//! The greater write need not have reached this node yet. For example, `MSET a b` is followed by `SET b` at a peer.
//! That peer sends what is left of the `MSET`, which is `a`, and the new `b` separately. So a cell may be missing if
//! the `Oracle` (the reference model) knows of a greater write to its key anywhere. Apart from these cases, a message
//! must never carry one cell of a write and omit another.
//!
//! The check runs after each step of the simulation, on the writes that the step delivered. That suffices, because a
//! key's stamp can only increase afterwards.

use super::Violation;
use super::oracle::Oracle;
use crate::sim::world::World;

/// Checks `writes`, which are the oracle's write numbers, at one node.
pub(super) fn check(
    world: &World,
    node: usize,
    oracle: &Oracle,
    writes: &[usize],
) -> Result<(), Violation> {
    let Some(shard) = world.shard(node) else { return Ok(()) };
    let reader = shard.reader();
    for write in writes.iter().map(|number| oracle.write(*number)) {
        if write.cells.len() < 2 {
            continue;
        }
        let stamp_at_node = |key| reader.stamp(oracle.key(key)).map(|(stamp, _)| stamp);
        let mut keys = write.cells.iter().map(|cell| cell.key_number);
        let Some(visible_key) = keys.find(|key| stamp_at_node(*key) == Some(write.stamp)) else {
            continue;
        };
        for cell in &write.cells {
            let shown = stamp_at_node(cell.key_number);
            if shown.is_none_or(|shown| shown < write.stamp)
                && !oracle.is_superseded(cell.key_number, write.stamp)
                && !oracle.is_collected(shard, cell.key_number, write.stamp)
            {
                let (visible_key, missing_key) =
                    (oracle.key(visible_key), oracle.key(cell.key_number));
                let text = format!(
                    "{} shows for {visible_key}, but {missing_key} has {shown:?}",
                    write.stamp
                );
                return Err(Violation::at_node(node, "batch", text));
            }
        }
    }
    Ok(())
}
