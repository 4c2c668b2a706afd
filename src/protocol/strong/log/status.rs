//! What a member can say about the log and the mode.

use super::Log;
use super::driving::RECORDS_BYTES_MAX;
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
use crate::protocol::wire::standing::Standing;

/// One voter, as seen from a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterStatus {
    /// Its number.
    pub voter: Voter,
    /// Where it sits.
    pub node: NodeId,
    /// Whether it can be reached.
    pub up: bool,
    /// Whether it is about to vote: the log has not taken it in yet. Only voters know.
    pub joins: bool,
    /// How many slots it had applied when it was last heard of.
    pub applied: Option<u64>,
}

/// How the log and the mode stand at a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StrongStatus {
    /// How writes are ordered.
    pub mode: Mode,
    /// The epoch.
    pub epoch: u32,
    /// How requests are answered here.
    pub posture: Posture,
    /// Whether a switch is under way.
    pub switching: bool,
    /// For whom this member waits: for the switch that it drives, to found a group or to succeed one.
    pub waiting_for: Vec<NodeId>,
    /// Whether strong mode is to begin, as a member was started for that.
    pub is_awaited: bool,
    /// How many members are missing until a cluster that is to start strong does.
    pub missing_to_start: usize,
    /// The voter to which the others forward, as far as this one knows.
    pub primary: Option<NodeId>,
    /// All voters.
    pub voters: Vec<VoterStatus>,
    /// As whom this member votes.
    pub voter: Option<Voter>,
    /// Whether this voter follows the log.
    pub following: bool,
    /// How many slots it has applied, if it follows the log: others get the writes, not the slots.
    pub applied: Option<u64>,
    /// How many slots it knows to be decided.
    pub committed: u64,
    /// How many cells the log of the last strong epoch has written, as far as known here.
    pub written: u64,
    /// How many of these it holds, up to the first that is missing.
    pub held: u64,
    /// How many orphans it keeps.
    pub orphans: usize,
}

impl Log {
    /// How far this voter has applied the log of a strong epoch, and the fingerprint of clients' cells
    /// then, but for keys that are over by the log's time: it is the same at every voter.
    pub(crate) fn point(
        &self,
        state: &Replicated,
        standing: &Standing,
    ) -> Option<(Epoch, u64, Fingerprint)> {
        let ledger = &standing.ledger;
        let counts = self.follows(standing) && ledger.mode() == Mode::Strong;
        let fingerprint = || state.store().clients_fingerprint_at(ledger.wall);
        counts.then(|| (ledger.epoch, ledger.slot, fingerprint()))
    }

    /// The time that the log has come to, if it writes in this epoch and this voter applies it.
    pub(crate) fn wall(&self, standing: &Standing) -> Option<WallTime> {
        (standing.has_log() && self.follows(standing)).then_some(standing.ledger.wall)
    }

    /// Whether so many voters with other cells show that it is this member that is damaged: more than half of them, or
    /// all others if it waits for the state of one. If it cannot wait any longer, as it can keep no more of the log,
    /// those will do that can be reached.
    pub(crate) fn are_against(
        &self,
        state: &Replicated,
        peers: &Peers,
        standing: &Standing,
        count: usize,
    ) -> bool {
        let voter_set = &standing.ledger.voter_set;
        if count >= majority_of(voter_set.len()) {
            return true;
        }
        let is_full = |group: &Group| group.records_bytes() > RECORDS_BYTES_MAX;
        let is_full = self.group().is_some_and(is_full);
        let counts = |node: &&NodeId| !is_full || peers.live(**node).is_some();
        let others = voter_set.values().filter(|node| **node != state.config().node).filter(counts);
        standing.ledger.voter_of(state.config().node).is_some()
            && !self.follows(standing)
            && count >= others.count()
    }

    /// The voters as this member sees them.
    pub(crate) fn voter_statuses(
        &self,
        state: &Replicated,
        peers: &Peers,
        standing: &Standing,
    ) -> Vec<VoterStatus> {
        let ledger = &standing.ledger;
        let votes = |group: &Group, voter| {
            group.orders(ledger.slot).next().is_some_and(|voters| voters.contains(voter))
        };
        let voters = ledger.voter_set.iter().map(|(voter, node)| VoterStatus {
            voter: *voter,
            node: *node,
            up: *node == state.config().node || peers.live(*node).is_some(),
            joins: self.group().is_some_and(|group| !votes(group, voter)),
            applied: match Some(*voter) == standing.voter {
                true => Some(ledger.slot),
                false => self.heard(*voter).map(|(_, applied)| applied),
            },
        });
        voters.collect()
    }

    /// The node of the primary, as far as this member knows.
    pub(crate) fn primary_node(&self, standing: &Standing) -> Option<NodeId> {
        let voter_set = &standing.ledger.voter_set;
        let only = || voter_set.keys().next().copied().filter(|_| voter_set.len() == 1);
        standing
            .node_of(self.group().and_then(Group::primary).or(self.progress.primary).or_else(only)?)
    }

    /// How many slots this member knows to be decided.
    pub(crate) fn committed(&self, standing: &Standing) -> u64 {
        let heard = self.progress.heard.values().map(|(_, applied)| *applied).max().unwrap_or(0);
        self.group().map_or(heard.max(standing.ledger.slot), Group::committed)
    }

    /// How many cells the log has written, and how many of them are held here without a gap.
    pub(crate) fn cell_counts(state: &Replicated, standing: &Standing) -> (u64, u64) {
        let Some(opened) = &standing.ledger.opened else { return (0, 0) };
        let cells = state.vector().origin(opened.origin);
        let (last, held) = cells.map_or((0, 0), |cells| (cells.last(), cells.dense()));
        // Who does not vote hears of the writes before it hears how many there are.
        (opened.count.max(last), held)
    }
}
