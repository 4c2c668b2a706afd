//! Checks that a node reports a conflict exactly when it merges two concurrent writes to a key.
//!
//! Two writes are concurrent if neither writer had seen the other write. A node merges them when one is its current
//! version and the other arrives. The oracle predicts the conflicts of a step from explicit sets of the writes that
//! each writer had seen, and the step's events must match the prediction.

use super::Fault;
use super::oracle::Oracle;
use crate::protocol::event::{Conflict, Event};
use crate::sim::plan::is_ending;
use crate::sim::world::World;

/// Compares the conflicts that a step reported with the predicted ones.
///
/// A key is exempt once any node has collected a delete of it, because not all nodes still know which writers had seen
/// that delete. A join takes a peer's winners without their losers, so those losers are exempt for the same reason.
pub(super) fn check(
    world: &World,
    node: usize,
    oracle: &Oracle,
    predicted: &[Conflict],
) -> Result<(), Fault> {
    let is_exempt = |conflict: &Conflict| {
        oracle.was_collected(&conflict.key)
            || is_ending(&conflict.key)
            || oracle.has_lost_in_join(conflict)
    };
    let reported = world.output().events.iter().filter_map(|event| match event {
        Event::Conflict(conflict) => Some(conflict).filter(|it| !is_exempt(it)),
        _ => None,
    });
    let mut missing: Vec<&Conflict> = predicted.iter().filter(|it| !is_exempt(it)).collect();
    for conflict in reported {
        let Conflict { key, winner, loser } = conflict;
        match missing.iter().position(|predicted| *predicted == conflict) {
            Some(at) => {
                missing.remove(at);
            }
            None => {
                let text = format!("calls {loser} of {key} lost to {winner}, which knew of it");
                return Err(Fault::at(node, "conflict", text));
            }
        }
    }
    match missing.first() {
        Some(Conflict { key, winner, loser }) => {
            let text = format!("does not say that {loser} of {key} is lost to {winner}");
            Err(Fault::at(node, "conflict", text))
        }
        None => Ok(()),
    }
}
