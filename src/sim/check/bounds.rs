//! Checks resource limits, and that no node raises a false alarm.
//!
//! The checker `bounds` limits how many deltas a node sends or receives at once, and so their memory.
//!
//! The checker `alarm` looks for reports of corruption or of misbehaving peers. All simulated nodes run the same code
//! without memory corruption, so any such report is a bug. No node may quarantine a peer, take it for a member of
//! another cluster, or refuse its message. Nodes with equal vectors must have equal fingerprints.

use std::collections::BTreeSet;

use super::Violation;
use super::oracle::Oracle;
use crate::protocol::model::cell::Key;
use crate::protocol::shard::Shard;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::strong_message::StrongEvent;
use crate::sim::world::World;

/// The maximum number of differing cells that a failure lists.
const DIFFERENCES_LISTED_MAX: usize = 8;

/// Checks how many deltas a node is sending and receiving, after it has handled an input.
pub(super) fn check(world: &World, node: usize, exchanges_max: usize) -> Result<(), Violation> {
    let Some(shard) = world.shard(node) else { return Ok(()) };
    let (outgoing, incoming) = shard.exchanges();
    if outgoing > exchanges_max || incoming > exchanges_max {
        let text = format!("sends {outgoing} deltas and receives {incoming} at once");
        return Err(Violation::at_node(node, "bounds", text));
    }
    Ok(())
}

/// Returns the first few cells that only one of two nodes has. Skips keys that expired so long ago that either node may
/// have purged them, and keys in which a write may have survived a collected delete.
fn differing_cells(one: &Shard, other: &Shard, oracle: &Oracle) -> Vec<String> {
    let cells = |shard: &Shard| -> BTreeSet<String> {
        let store = shard.store();
        let is_comparable = |key: &Key| {
            store.passed_deadline(key, store.expiry_watermark()).is_none()
                && !oracle.may_have_survivor(key)
        };
        let cells = store.all_cells().filter(|(_, _, cell)| is_comparable(&cell.key));
        cells.map(|(stamp, _, cell)| format!("{} {:?} {stamp}", cell.key, cell.field)).collect()
    };
    cells(one).symmetric_difference(&cells(other)).take(DIFFERENCES_LISTED_MAX).cloned().collect()
}

/// Checks that a node has not reported a fingerprint mismatch, quarantined a peer or refused a message in the last
/// step.
pub(super) fn check_alarms(world: &World, node: usize, oracle: &Oracle) -> Result<(), Violation> {
    let Some(shard) = world.shard(node) else { return Ok(()) };
    for event in &world.output().events {
        match event {
            Event::Damage { peer, hash } => {
                let other = world.node(*peer);
                let differences = world
                    .shard(other)
                    .map_or_else(Vec::new, |it| differing_cells(shard, it, oracle));
                // One difference is expected. Suppose that a join brings an old write to a key that was deleted later.
                // A node that still has the tombstone drops the write, but a node that has collected the tombstone
                // keeps it: the write *survives* there. Repair resolves this, so the alarm is allowed if no other cell
                // differs.
                if differences.is_empty()
                    && oracle.keys().any(|(_, key)| oracle.may_have_survivor(key))
                {
                    continue;
                }
                let peer = other + 1;
                let text =
                    format!("holds what n{peer} holds ({hash}), but other cells: {differences:?}");
                return Err(Violation::at_node(node, "alarm", text));
            }
            Event::Quarantined { peer, why } => {
                let text = format!("quarantines n{}: {why}", world.node(*peer) + 1);
                return Err(Violation::at_node(node, "alarm", text));
            }
            // The node takes a peer for a member of another strong cluster.
            Event::Strong(event) if matches!(**event, StrongEvent::SeparateCluster { .. }) => {
                return Err(Violation::at_node(
                    node,
                    "alarm",
                    format!("meets another cluster: {event:?}"),
                ));
            }
            _ => {}
        }
    }
    let refused = shard.counters().messages_refused;
    if refused > 0 {
        return Err(Violation::at_node(node, "alarm", format!("has refused {refused} messages")));
    }
    Ok(())
}
