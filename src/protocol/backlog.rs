//! What linked peers held at their handshake and this node still lacks.
//!
//! The target is fixed at the handshake, so a node reaches it however fast clients keep writing.

use std::collections::BTreeMap;

use super::id::NodeId;
use super::shard::Shard;
use super::version::VersionVector;

/// The dots that each linked peer had and this node had not.
#[derive(Debug, Default)]
pub(super) struct Backlog(BTreeMap<NodeId, VersionVector>);

impl Backlog {
    /// Sets the target from a peer's first handshake on this link.
    pub(super) fn observe(&mut self, peer: NodeId, theirs: &VersionVector, ours: &VersionVector) {
        self.0.entry(peer).or_insert_with(|| theirs.without(ours));
    }

    /// Drops the target of a peer that can no longer supply it.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }
}

impl Shard {
    /// Counts the dots still missing from the peer that was furthest ahead.
    pub(crate) fn backlog(&self) -> u64 {
        let missing = self.backlog.0.values().map(|target| target.without(&self.vector).dots());
        missing.max().unwrap_or(0)
    }
}
