//! Status queries about the log and the mode.

use super::Log;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::WallTime;
use crate::protocol::state::Replicated;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::group::Group;
use crate::protocol::strong::{Posture, Voter};
use crate::protocol::wire::hard_state::HardState;

/// One voter, as seen from a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterStatus {
    /// The voter id.
    pub voter: Voter,
    /// The voter's node.
    pub node: NodeId,
    /// Whether the voter is reachable.
    pub up: bool,
    /// Whether the voter is in the ledger's voter set, but not yet in the consensus library's configuration. Only
    /// voters know this; at other members it is `false`.
    pub joins: bool,
    /// How many slots the voter had applied at its last report.
    pub applied: Option<u64>,
}

/// The status of the log and the mode at this member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StrongStatus {
    /// The current consistency mode.
    pub mode: Mode,
    /// The epoch.
    pub epoch: u32,
    /// Whether this member executes requests on its own copy, proposes them, forwards them or makes them wait.
    pub posture: Posture,
    /// Whether a mode switch is in progress.
    pub switching: bool,
    /// The members that this one waits for in a switch, a bootstrap or a voter recovery.
    pub waiting_for: Vec<NodeId>,
    /// Whether this member or a linked one was started in strong mode, and still awaits the first strong epoch.
    pub is_awaited: bool,
    /// How many more members a new cluster needs to start in strong mode.
    pub missing_to_start: usize,
    /// The voter to which the others forward, as far as this one knows.
    pub primary: Option<NodeId>,
    /// All voters.
    pub voters: Vec<VoterStatus>,
    /// This member's voter id.
    pub voter: Option<Voter>,
    /// Whether this voter follows the log.
    pub following: bool,
    /// How many slots this member has applied, if it follows the log. Other members receive writes, not slots.
    pub applied: Option<u64>,
    /// How many slots this member knows to be decided.
    pub committed: u64,
    /// How many cells the log of the last strong epoch has written, as far as known here.
    pub written: u64,
    /// How many of the `written` cells this member has received, up to the first that is missing.
    pub held: u64,
    /// How many orphans this member keeps.
    pub orphans: usize,
}

impl Log {
    /// Returns the strong epoch, the number of applied slots and the fingerprint of the unexpired client data. All
    /// voters have the same fingerprint at the same slot. Returns `None` unless this is a voter that follows the log in
    /// strong mode.
    pub(crate) fn applied_state(
        &self,
        state: &Replicated,
        hard_state: &HardState,
    ) -> Option<(Epoch, u64, Fingerprint)> {
        let ledger = &hard_state.ledger;
        let is_comparable = self.follows(hard_state) && ledger.mode() == Mode::Strong;
        let fingerprint = || state.store().clients_fingerprint_at(ledger.wall);
        is_comparable.then(|| (ledger.epoch, ledger.slot, fingerprint()))
    }

    /// The log's time, which the applied entries determine. Returns `None` unless this is a voter that follows the log
    /// in strong mode.
    pub(crate) fn wall(&self, hard_state: &HardState) -> Option<WallTime> {
        (hard_state.is_strong_mode() && self.follows(hard_state)).then_some(hard_state.ledger.wall)
    }

    /// Whether this member must assume that its own data is damaged, given that `differing_count` voters have other
    /// data.
    ///
    /// A majority of the voters always proves that. A voter that does not follow the log needs less, because it cannot
    /// get the state transfer that it awaits while its data differs. For it, all other voters are enough, even if they
    /// are no majority. If it also has so many consensus records that it accepts no more (`is_tail_overfull`), all
    /// other voters that it can reach are enough.
    pub(crate) fn is_outvoted(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        differing_count: usize,
    ) -> bool {
        let voter_set = &hard_state.ledger.voter_set;
        if differing_count >= majority_of(voter_set.len()) {
            return true;
        }
        let is_overfull = self.is_tail_overfull(state);
        let is_counted = |node: &&NodeId| !is_overfull || peers.live(**node).is_some();
        let others =
            voter_set.values().filter(|node| **node != state.config().node).filter(is_counted);
        hard_state.ledger.voter_of(state.config().node).is_some()
            && !self.follows(hard_state)
            && differing_count >= others.count()
    }

    /// The voters as this member sees them.
    pub(crate) fn voter_statuses(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
    ) -> Vec<VoterStatus> {
        let ledger = &hard_state.ledger;
        let is_in_configuration = |group: &Group, voter| {
            group.configurations(ledger.slot).next().is_some_and(|voters| voters.contains(voter))
        };
        let voters = ledger.voter_set.iter().map(|(voter, node)| VoterStatus {
            voter: *voter,
            node: *node,
            up: *node == state.config().node || peers.live(*node).is_some(),
            joins: self.group().is_some_and(|group| !is_in_configuration(group, voter)),
            applied: if Some(*voter) == hard_state.voter {
                Some(ledger.slot)
            } else {
                self.progress_of(*voter).map(|(_, applied)| applied)
            },
        });
        voters.collect()
    }

    /// The node of the primary, as far as this member knows.
    pub(crate) fn primary_node(&self, hard_state: &HardState) -> Option<NodeId> {
        let voter_set = &hard_state.ledger.voter_set;
        let sole_voter = || voter_set.keys().next().copied().filter(|_| voter_set.len() == 1);
        let primary =
            self.group().and_then(Group::primary).or(self.progress.primary).or_else(sole_voter)?;
        hard_state.node_of(primary)
    }

    /// How many slots this member knows to be decided. A non-voter takes that from the voters' reports.
    pub(crate) fn decided_slot_count(&self, hard_state: &HardState) -> u64 {
        let reported =
            self.progress.reported.values().map(|(_, applied)| *applied).max().unwrap_or(0);
        self.group().map_or(reported.max(hard_state.ledger.slot), Group::decided_slot_count)
    }

    /// Returns how many cells the log of the last strong epoch has written, and how many of them this member has
    /// received, up to the first that is missing.
    pub(crate) fn cell_counts(state: &Replicated, hard_state: &HardState) -> (u64, u64) {
        let Some(strong_epoch) = &hard_state.ledger.opened else { return (0, 0) };
        let cells = state.vector().origin(strong_epoch.origin);
        let (last, held) = cells.map_or((0, 0), |cells| (cells.last(), cells.dense()));
        // Each of the log's cells has one dot of the log's own origin. A non-voter may receive such cells before it
        // gets a ledger that counts them, so its last dot may be above the ledger's count.
        (strong_epoch.count.max(last), held)
    }
}
