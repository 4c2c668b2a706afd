//! Checks that a node reports a conflict exactly when it merges two concurrent writes to a key.
//!
//! Two writes are concurrent if neither writer had seen the other write. A node merges them when one is its current
//! version and the other arrives.
//!
//! The check runs after each simulator step, in which one node handles one input. The `Oracle` (the reference model)
//! predicts the step's conflicts from explicit sets of the writes that each writer had seen. The node's events must
//! match the prediction, with the exemptions that `check` lists.

use super::Violation;
use super::oracle::Oracle;
use crate::protocol::wire::event::{Conflict, Event};
use crate::sim::plan::is_ending;
use crate::sim::world::World;

/// Compares the conflicts that a step reported with the predicted ones.
///
/// Three kinds of conflict are exempt:
/// - Any on a key whose tombstone some node has collected. The tombstone recorded which writes the delete had seen,
///   and that node no longer knows this.
/// - Any on a key that may have a TTL (`is_ending`), because the oracle does not model TTLs.
/// - One whose losing write a node may have skipped in a join. A peer's full copy has only the winning versions, so
///   the node gets the loser's dot without ever merging that write.
pub(super) fn check(
    world: &World,
    node: usize,
    oracle: &Oracle,
    predicted: &[Conflict],
) -> Result<(), Violation> {
    let is_exempt = |conflict: &Conflict| {
        oracle.was_collected(&conflict.key)
            || is_ending(&conflict.key)
            || oracle.is_loser_skipped_in_join(conflict)
    };
    let reported = world.output().events.iter().filter_map(|event| match event {
        Event::Conflict(conflict) => Some(conflict).filter(|it| !is_exempt(it)),
        _ => None,
    });
    let mut missing: Vec<&Conflict> = predicted.iter().filter(|it| !is_exempt(it)).collect();
    for conflict in reported {
        let Conflict { key, winner, loser } = conflict;
        match missing.iter().position(|predicted| *predicted == conflict) {
            Some(index) => {
                missing.remove(index);
            }
            None => {
                let text = format!("calls {loser} of {key} lost to {winner}, which knew of it");
                return Err(Violation::at_node(node, "conflict", text));
            }
        }
    }
    match missing.first() {
        Some(Conflict { key, winner, loser }) => {
            let text = format!("does not say that {loser} of {key} is lost to {winner}");
            Err(Violation::at_node(node, "conflict", text))
        }
        None => Ok(()),
    }
}
