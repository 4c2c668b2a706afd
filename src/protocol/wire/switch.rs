//! A request to switch the mode, and its outcome.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ledger::{Ledger, Phase};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;

/// A request to switch the consistency mode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SwitchOrder {
    /// The target mode.
    pub to: Mode,
    /// The members to leave out. They are retired once the epoch begins, and the writes that only they hold merge when
    /// they return.
    pub without: Vec<NodeId>,
    /// The new target number of voters, or `None` to keep the current one.
    pub voters: Option<u32>,
    /// Whether to only report what would be done.
    pub dry_run: bool,
}

impl SwitchOrder {
    /// Returns a request to switch to `mode` with all members.
    pub fn to(mode: Mode) -> Self {
        Self { to: mode, without: Vec::new(), voters: None, dry_run: false }
    }

    /// For a request that arrives during a switch: returns why it is refused, or `None` if it asks for the same as the
    /// running switch, and so can share its outcome. Only a switch to strong mode can be shared.
    pub(crate) fn refusal_during_switch(&self, ledger: &Ledger) -> Option<Switched> {
        let Phase::Preparing { without, .. } = &ledger.phase else {
            return Some(Switched::Underway);
        };
        let keeps_voter_count = self.voters.is_none_or(|voters| voters == ledger.wanted);
        if self.to != Mode::Strong || self.dry_run || !keeps_voter_count {
            return Some(Switched::Underway);
        }
        let requested_without: BTreeSet<_> = self.without.iter().copied().collect();
        let running_without: BTreeSet<_> = without.iter().map(|(node, _)| *node).collect();
        (requested_without != running_without)
            .then(|| Switched::LeavesOut { nodes: running_without.into_iter().collect() })
    }
}

/// The outcome of a switch request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Switched {
    /// The switch has completed.
    Done {
        /// The new epoch.
        epoch: Epoch,
    },
    /// The cluster was already in the requested mode.
    Already {
        /// The current epoch.
        epoch: Epoch,
    },
    /// A dry run found that the switch is possible.
    Possible {
        /// The members that would take part.
        members: Vec<NodeId>,
        /// The current or prospective voters.
        voters: Vec<NodeId>,
    },
    /// Members cannot be reached; nothing was changed.
    Unreachable {
        /// The unreachable members.
        nodes: Vec<NodeId>,
    },
    /// The request leaves out a reachable member, or the node that received it; nothing was changed.
    CannotLeaveOut {
        /// The member that cannot be left out.
        node: NodeId,
    },
    /// The request names a node that is not a member.
    NoMember {
        /// The unknown node.
        node: NodeId,
    },
    /// Another switch is in progress.
    Underway,
    /// Fewer than a majority of the voters can be reached; nothing was changed.
    NoQuorum,
    /// The switch was aborted, and the mode is unchanged.
    Aborted {
        /// The epoch that has begun instead.
        epoch: Epoch,
        /// The members that blocked the switch, as far as this node knows.
        nodes: Vec<NodeId>,
    },
    /// The request timed out before its outcome was known.
    Unknown,
    /// Another switch is in progress, which leaves out different members than this request does.
    LeavesOut {
        /// The members that the running switch leaves out.
        nodes: Vec<NodeId>,
    },
}

impl Switched {
    /// Returns the epoch after the request, if the outcome includes it.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Done { epoch } | Self::Already { epoch } | Self::Aborted { epoch, .. } => {
                Some(*epoch)
            }
            _ => None,
        }
    }
}

/// The mode in which a new cluster should start, as far as a member knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Start {
    /// The member knows of no requested mode, or the cluster has already started.
    #[default]
    Untold,
    /// Strong mode, once the cluster has this many members.
    Strong(usize),
    /// Eventual mode, at an operator's request.
    Eventual,
}
