//! A request to switch the mode, and its outcome.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ledger::{Ledger, Phase};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;

/// What somebody wishes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SwitchOrder {
    /// The mode to come.
    pub to: Mode,
    /// Members to be left out: they are retired once the epoch begins, and what only they have merges when
    /// they return.
    pub without: Vec<NodeId>,
    /// How many voters there should be from then on; none if as many as before.
    pub voters: Option<u32>,
    /// Whether only to say what would be done.
    pub dry_run: bool,
}

impl SwitchOrder {
    /// To switch to this mode with everybody.
    pub fn to(mode: Mode) -> Self {
        Self { to: mode, without: Vec::new(), voters: None, dry_run: false }
    }

    /// Why this does not join a switch that has begun.
    pub(crate) fn refused_by(&self, ledger: &Ledger) -> Option<Switched> {
        let Phase::Preparing { without, .. } = &ledger.phase else {
            return Some(Switched::Underway);
        };
        let as_many = self.voters.is_none_or(|voters| voters == ledger.wanted);
        if self.to != Mode::Strong || self.dry_run || !as_many {
            return Some(Switched::Underway);
        }
        let wanted: BTreeSet<_> = self.without.iter().copied().collect();
        let nodes: BTreeSet<_> = without.iter().map(|(node, _)| *node).collect();
        (wanted != nodes).then(|| Switched::LeavesOut { nodes: nodes.into_iter().collect() })
    }
}

/// What came of the wish for a switch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Switched {
    /// The epoch has begun.
    Done {
        /// It.
        epoch: Epoch,
    },
    /// The mode was that already.
    Already {
        /// The epoch that goes on.
        epoch: Epoch,
    },
    /// It could be done: what was asked.
    Possible {
        /// Who would take part.
        members: Vec<NodeId>,
        /// Who votes, or would.
        voters: Vec<NodeId>,
    },
    /// Members cannot be reached; nothing was changed.
    Unreachable {
        /// They.
        nodes: Vec<NodeId>,
    },
    /// A member that can be reached, or the node that was asked, cannot be left out; nothing was changed.
    CannotLeaveOut {
        /// It.
        node: NodeId,
    },
    /// Nobody of this name is a member.
    NoMember {
        /// It.
        node: NodeId,
    },
    /// Another switch is under way.
    Underway,
    /// Fewer than a majority of the voters can be reached; nothing was changed.
    NoQuorum,
    /// It was given up; the mode is what it was.
    Aborted {
        /// The epoch that has begun instead.
        epoch: Epoch,
        /// The members that were in the way, as far as known here.
        nodes: Vec<NodeId>,
    },
    /// It takes too long to say.
    Unknown,
    /// Another switch is under way, which leaves out others than was asked for.
    LeavesOut {
        /// Whom it leaves out.
        nodes: Vec<NodeId>,
    },
}

impl Switched {
    /// The epoch that goes on.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Done { epoch } | Self::Already { epoch } | Self::Aborted { epoch, .. } => {
                Some(*epoch)
            }
            _ => None,
        }
    }
}

/// How a cluster is to begin, as far as a member knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Start {
    /// Nobody has told it, or the cluster has begun.
    #[default]
    Untold,
    /// In strong mode, once there are so many members.
    Strong(usize),
    /// In eventual mode: somebody has asked for that.
    Eventual,
}
