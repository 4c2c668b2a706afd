//! Checks the version of a key that a node *shows*, that is, returns to a read.
//!
//! After every simulation step that may have changed a key, the node's version is compared with its previous one, and
//! with that of the `Oracle` (the reference model). There are three checkers:
//! - `shown`: the version is exactly the greatest write that reached the node, unless the node has collected a delete.
//! - `order`: its stamp only increases. An undone delete is reported with its own failure text.
//! - `invented`: its value is the one that was written with this stamp.

use std::collections::BTreeMap;

use super::Violation;
use super::oracle::Oracle;
use crate::protocol::model::cell::Content;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;
use crate::sim::world::World;

/// The state of the three checkers. Keys are identified by the oracle's numbers.
#[derive(Debug)]
pub(super) struct VisibilityChecker {
    /// For each node and key, the last stamp shown, and whether it was a value rather than a tombstone.
    last_shown: Vec<BTreeMap<usize, (Stamp, bool)>>,
}

impl VisibilityChecker {
    pub(super) fn new(nodes: usize) -> Self {
        Self { last_shown: vec![BTreeMap::new(); nodes] }
    }

    /// Clears a node's previous versions, after a crash or a join.
    pub(super) fn forget(&mut self, node: usize) {
        self.last_shown[node].clear();
    }

    /// Checks `keys` at one node.
    pub(super) fn check(
        &mut self,
        world: &World,
        node: usize,
        oracle: &Oracle,
        keys: &[usize],
    ) -> Result<(), Violation> {
        let Some(shard) = world.shard(node) else { return Ok(()) };
        let reader = shard.reader();
        for &key in keys {
            let name = oracle.key(key);
            let current = reader.stamp(name);
            let before = match current {
                Some(current) => self.last_shown[node].insert(key, current),
                None => self.last_shown[node].get(&key).copied(),
            };
            // A collected tombstone leaves the key absent, which is allowed. `last_shown` then keeps the tombstone, so
            // that no older version may take its place.
            let is_collected = before.is_some_and(|(stamp, is_value)| {
                !is_value && current.is_none() && oracle.is_collected(shard, key, stamp)
            });
            // A join with a full copy may legitimately bring back a write that is older than a collected delete. The
            // stamp of such a key may then go down.
            let lower_bound = before.filter(|_| !is_collected && !oracle.may_have_survivor(name));
            check_monotonic(lower_bound, current)
                .map_err(|what| Violation::at_node(node, "order", format!("{name}: {what}")))?;
            let Some((write, cell)) = oracle.shown_write(node, key) else { continue };
            match current {
                Some((stamp, _)) if stamp == write.stamp => {}
                None if oracle.is_collected(shard, key, write.stamp) => continue,
                _ => {
                    let (current, expected) = (current.map(|(stamp, _)| stamp), write.stamp);
                    let text = format!("{name} shows {current:?}, where {expected} has reached it");
                    return Err(Violation::at_node(node, "shown", text));
                }
            }
            // Read at wall time 0, at which no key has expired.
            let content = reader.string(name, WallTime(0), |value| value.map(Content::from));
            let content = content.unwrap_or(Content::Tombstone);
            if content != cell.content {
                let text = format!("{name} shows {content:?}, written {:?}", cell.content);
                return Err(Violation::at_node(node, "invented", text));
            }
        }
        Ok(())
    }
}

/// Fails if a key has disappeared or its stamp has decreased. A flag is `true` for a value, and `false` for a
/// tombstone.
fn check_monotonic(
    before: Option<(Stamp, bool)>,
    current: Option<(Stamp, bool)>,
) -> Result<(), String> {
    match (before, current) {
        (Some((before, _)), None) => Err(format!("shows nothing after {before}")),
        (Some((before, false)), Some((current, true))) if current < before => {
            Err(format!("{current} has come back after its deletion by {before}"))
        }
        (Some((before, _)), Some((current, _))) if current < before => {
            Err(format!("shows {current} after {before}"))
        }
        _ => Ok(()),
    }
}
