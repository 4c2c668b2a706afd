//! Checks that a version vector shrinks only in a crash or a join. For every dot in it, the node must have the cell or
//! a greater version, or have collected the key's tombstone.
//!
//! If a vector contained a dot whose cell never arrived, no peer would ever send that cell (see invariant 4 in
//! ARCHITECTURE.md). Only the dots that a step adds are checked. That suffices, because a key's stamp at a node only
//! increases.

use super::Violation;
use super::oracle::Oracle;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::sim::world::World;

/// The checker `vector`.
#[derive(Debug)]
pub(super) struct VectorChecker {
    /// Each node's vector as of its last check.
    last_checked: Vec<VersionVector>,
}

impl VectorChecker {
    pub(super) fn new(nodes: usize) -> Self {
        Self { last_checked: vec![VersionVector::default(); nodes] }
    }

    /// Clears a node's previous vector, after a crash or a join.
    pub(super) fn forget(&mut self, node: usize) {
        self.last_checked[node] = VersionVector::default();
    }

    /// Checks a node's vector after a step.
    pub(super) fn check(
        &mut self,
        world: &World,
        node: usize,
        oracle: &Oracle,
    ) -> Result<(), Violation> {
        let Some(shard) = world.shard(node) else { return Ok(()) };
        let (current, before) = (shard.vector(), &self.last_checked[node]);
        if current == before {
            return Ok(());
        }
        if !current.covers(before) {
            let gone = before.minus(current);
            return Err(Violation::at_node(node, "vector", format!("no longer claims {gone:?}")));
        }
        let reader = shard.reader();
        for (origin, ranges) in current.minus(before) {
            for seq in ranges.into_iter().flat_map(|(first, last)| first..=last) {
                let dot = Dot { origin, seq };
                // The oracle, which is the reference model, does not track internal writes or keys with TTLs.
                if oracle.is_excluded(dot) {
                    continue;
                }
                let Some((stamp, cell)) = oracle.cell_with_dot(dot) else {
                    let text = format!("claims {dot}, which nobody wrote");
                    return Err(Violation::at_node(node, "vector", text));
                };
                let key = oracle.key(cell.key_number);
                let shown = reader.stamp(key).map(|(stamp, _)| stamp);
                if shown.is_none_or(|shown| shown < stamp)
                    && !oracle.is_collected(shard, cell.key_number, stamp)
                {
                    let text = format!("claims {dot} ({stamp}), but {key} has {shown:?}");
                    return Err(Violation::at_node(node, "vector", text));
                }
            }
        }
        self.last_checked[node] = current.clone();
        Ok(())
    }
}
