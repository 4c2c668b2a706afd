//! What a member can say about the log and the mode.

use super::{Group, Posture, RECORDS_BYTES_MAX, Voter};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::store::Fingerprint;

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

impl Shard {
    /// How far this voter has applied the log of a strong epoch, and the fingerprint of clients' cells
    /// then, but for keys that are over by the log's time: it is the same at every voter.
    pub fn log_point(&self) -> Option<(Epoch, u64, Fingerprint)> {
        let ledger = self.strong.ledger();
        let counts = self.follows() && ledger.mode() == Mode::Strong;
        let fingerprint = || self.state.store.clients_fingerprint_at(ledger.wall);
        counts.then(|| (ledger.epoch, ledger.slot, fingerprint()))
    }

    /// Whether a log writes for clients in this epoch.
    pub(crate) fn has_log(&self) -> bool {
        self.strong.standing.has_log()
    }

    /// The time that the log has come to, if it writes in this epoch and this voter applies it.
    pub(crate) fn log_wall(&self) -> Option<WallTime> {
        (self.has_log() && self.follows()).then(|| self.strong.ledger().wall)
    }

    /// Whether a member votes.
    pub(crate) fn votes(&self, node: NodeId) -> bool {
        self.strong.ledger().seat_of(node).is_some()
    }

    /// Whether so many voters with other cells show that it is this member that is damaged: more than half of them, or
    /// all others if it waits for the state of one. If it cannot wait any longer, as it can keep no more of the log,
    /// those will do that can be reached.
    pub(crate) fn are_against(&self, count: usize) -> bool {
        let seats = &self.strong.ledger().seats;
        if count * 2 > seats.len() {
            return true;
        }
        let is_full = |group: &Group| group.records_bytes() > RECORDS_BYTES_MAX;
        let is_full = self.strong.log.group.as_ref().is_some_and(is_full);
        let counts = |node: &&NodeId| !is_full || self.gossip.peers().live(**node).is_some();
        let others = seats.values().filter(|node| **node != self.state.config.node).filter(counts);
        self.votes(self.state.config.node) && !self.follows() && count >= others.count()
    }

    /// Whether this member has promised to write nothing more in the present epoch.
    pub(crate) fn is_fenced(&self) -> bool {
        self.strong.standing.fenced > self.state.epoch
    }

    /// How the log and the mode stand here.
    pub fn strong_status(&self) -> StrongStatus {
        let standing = &self.strong.standing;
        let ledger = &standing.ledger;
        let group = self.strong.log.group.as_ref();
        let votes = |group: &Group, voter| {
            group.orders(ledger.slot).next().is_some_and(|voters| voters.contains(voter))
        };
        let voters = ledger.seats.iter().map(|(voter, node)| VoterStatus {
            voter: *voter,
            node: *node,
            up: *node == self.state.config.node || self.gossip.peers().live(*node).is_some(),
            joins: group.is_some_and(|group| !votes(group, voter)),
            applied: match Some(*voter) == standing.voter {
                true => Some(ledger.slot),
                false => self.strong.log.heard.get(voter).map(|(_, applied)| *applied),
            },
        });
        let only = || ledger.seats.keys().next().copied().filter(|_| ledger.seats.len() == 1);
        let primary =
            group.and_then(super::Group::primary).or(self.strong.log.primary).or_else(only);
        let heard = self.strong.log.heard.values().map(|(_, applied)| *applied).max().unwrap_or(0);
        let opened = ledger.opened.as_ref();
        let of_log = opened.and_then(|opened| self.state.vector.origin(opened.origin));
        StrongStatus {
            mode: self.mode(),
            epoch: ledger.epoch.0,
            posture: self.posture(),
            switching: self.is_switching(),
            waiting_for: self.waits_for(),
            is_awaited: self.is_awaited(),
            missing_to_start: self.missing_to_start(),
            primary: primary.and_then(|primary| self.node_of(primary)),
            voters: voters.collect(),
            voter: standing.voter,
            following: standing.following,
            applied: self.follows().then_some(ledger.slot),
            committed: group.map_or(heard.max(ledger.slot), super::Group::committed),
            // Who does not vote hears of the writes before it hears how many there are.
            written: opened
                .map_or(0, |opened| opened.count.max(of_log.map_or(0, |cells| cells.last()))),
            held: of_log.map_or(0, |cells| cells.dense()),
            orphans: self.strong.orphans.count(),
        }
    }
}
