//! The generation of the cluster that a node belongs to.
//!
//! A *generation* is one branch of a cluster's history, like a Postgres timeline. A quorum-loss recovery or a restored
//! backup forks a new generation. Nodes compare generations in their handshakes, and exchange no data across them.

use serde::{Deserialize, Serialize};

use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::version::VersionVector;

/// The most origins in `Generation::origins`. They take at most 9 KiB in a handshake.
pub(crate) const ORIGINS_MAX: usize = 1_024;

/// How many replaced generations are remembered. A member of an older generation still exchanges no data with this one,
/// but does not learn that it must stop serving.
pub(crate) const REPLACED_MAX: usize = 64;

/// One fork of a cluster's history. The default is generation 0.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// A random id, or 0 for generation 0.
    pub(crate) id: u64,
    /// How many forks lead to this generation.
    pub(crate) number: u32,
    /// The id of the generation that this one was forked from.
    pub(crate) parent: u64,
    /// The eventual epoch in which this generation began.
    pub(crate) epoch: Epoch,
    pub(crate) kind: Kind,
    /// The ids of the generations that recoveries have replaced by this one. Their members must stop serving.
    pub(crate) replaced: Vec<u64>,
    /// Origins that wrote before the fork. They tell a new node from a member that has missed all forks: both are in
    /// generation 0, but only the old member has writes of these origins.
    pub(crate) origins: Vec<Origin>,
}

impl Generation {
    /// Returns the generation that a recovery forks from this one. `id` is random, and `held` is the recovering node's
    /// version vector.
    pub(crate) fn recovered(&self, id: u64, epoch: Epoch, held: &VersionVector) -> Self {
        let mut replaced = self.replaced.clone();
        replaced.push(self.id);
        replaced.drain(..replaced.len().saturating_sub(REPLACED_MAX));
        Self {
            // The id 0 is reserved for generation 0.
            id: id.max(1),
            number: self.number.saturating_add(1),
            parent: self.id,
            epoch,
            kind: Kind::Recovered,
            replaced,
            origins: origins(held),
        }
    }
}

/// How a generation was made.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// Generation 0, which was never forked.
    #[default]
    Original,
    /// By a quorum-loss recovery.
    Recovered,
    /// From a backup taken in strong mode or during a switch.
    Restored,
    /// From a backup taken in eventual mode. Such a node may also rejoin the cluster that the backup came from, with
    /// the backup as its initial data.
    Seeded,
}

/// What a node stores about its generation, and sends in handshakes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub(crate) generation: Generation,
    /// The recovery that is still merging the survivors' data, if any.
    pub(crate) merging: Option<Merging>,
    /// The number of the generation that replaced this one, if this node has learned of a recovery without it.
    pub(crate) superseded_by: Option<u32>,
    /// Whether the roster still comes from a backup. The node's first start retires the members that it lists.
    pub(crate) has_old_roster: bool,
}

impl Lineage {
    pub(crate) fn new(generation: Generation, merging: Option<Merging>) -> Self {
        Self { generation, merging, ..Self::default() }
    }
}

/// Returns the origins of `held` that are stored in `Generation::origins`.
pub(crate) fn origins(held: &VersionVector) -> Vec<Origin> {
    held.iter().map(|(origin, _)| origin).take(ORIGINS_MAX).collect()
}

/// A quorum-loss recovery that has left the old log and has not yet begun the new one. Meanwhile, its coordinator
/// fetches the survivors' data.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Merging {
    /// The node at which the operator started the recovery.
    pub(crate) coordinator: NodeId,
    pub(crate) survivors: Vec<NodeId>,
    /// The consistency mode that the cluster should have afterwards.
    pub(crate) mode: Mode,
    /// How many voters the cluster should have.
    pub(crate) wanted: u32,
}
