//! The generation of the cluster that a node belongs to.
//!
//! A *generation* is one branch of a cluster's history, like a Postgres timeline. A quorum-loss recovery or a restored
//! backup forks a new one.

use serde::{Deserialize, Serialize};

use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::version::VersionVector;

/// How many origins identify the history before a fork: at most 9 KiB in a handshake.
pub(crate) const ORIGINS_MAX: usize = 1_024;

/// How many replaced generations are remembered. Older ones stay apart, but are not told to stop.
pub(crate) const REPLACED_MAX: usize = 64;

/// One fork of a cluster's history. The default is generation 0.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Generation {
    pub(crate) id: u64,
    pub(crate) number: u32,
    pub(crate) parent: u64,
    /// The eventual epoch in which it began.
    pub(crate) epoch: Epoch,
    pub(crate) kind: Kind,
    /// The generations whose members must stop serving.
    pub(crate) replaced: Vec<u64>,
    /// Origins that wrote before the fork. They distinguish an old member of generation 0 from a new node.
    pub(crate) origins: Vec<Origin>,
}

impl Generation {
    /// Returns the generation that a recovery forks from this one.
    pub(crate) fn recovered(&self, id: u64, epoch: Epoch, held: &VersionVector) -> Self {
        let mut replaced = self.replaced.clone();
        replaced.push(self.id);
        replaced.drain(..replaced.len().saturating_sub(REPLACED_MAX));
        Self {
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
    #[default]
    Original,
    Recovered,
    /// From a backup taken in strong mode or during a switch.
    Restored,
    /// From a backup taken in eventual mode. It may seed a member of the cluster that it came from.
    Seeded,
}

/// What a node stores about its generation, and sends in handshakes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub(crate) generation: Generation,
    /// The recovery that is still merging the survivors' data.
    pub(crate) merging: Option<Merging>,
    /// The number of the generation that replaced this one.
    pub(crate) superseded_by: Option<u32>,
    /// Whether the roster still comes from a backup. The first start retires its members.
    pub(crate) has_old_roster: bool,
}

impl Lineage {
    pub(crate) fn new(generation: Generation, merging: Option<Merging>) -> Self {
        Self { generation, merging, ..Self::default() }
    }
}

pub(crate) fn origins(held: &VersionVector) -> Vec<Origin> {
    held.iter().map(|(origin, _)| origin).take(ORIGINS_MAX).collect()
}

/// A quorum-loss recovery that has left the old log (step 1) and has not yet begun the new one (step 3).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Merging {
    pub(crate) coordinator: NodeId,
    pub(crate) survivors: Vec<NodeId>,
    pub(crate) mode: Mode,
    /// How many voters the cluster should have.
    pub(crate) wanted: u32,
}
