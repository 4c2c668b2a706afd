//! A node's durable state in strong mode: its vote, its fence and its copy of the ledger.
//!
//! Only this file changes a [`Standing`], apart from its ledger, which the log's entries change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::declaration::ModeRequest;
use super::ledger::{InitialConfig, Ledger, Voter};
use super::lineage::Lineage;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::WallTime;
use crate::protocol::wire::ticket::Sessions;

/// How many former voters are remembered, to answer what they still ask.
pub(crate) const GUESTS_MAX: usize = 32;

/// What a member knows of the group and of itself in it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Standing {
    #[serde(rename = "charter")]
    pub(crate) initial_config: Option<InitialConfig>,
    /// As whom this member votes.
    pub(crate) voter: Option<Voter>,
    /// The epoch before which it makes no more writes of its own; not after the present one: no fence.
    pub(crate) fenced: Epoch,
    /// The members that are fenced together with this one.
    pub(crate) fenced_with: Vec<NodeId>,
    /// Whether, as a voter, it takes the log's writes from the log only.
    pub(crate) following: bool,
    /// Whether it missed a switch with data that cannot merge as it is, and must resync.
    pub(crate) left_out: bool,
    /// Whether this member has seen itself in a seat as that voter.
    #[serde(rename = "seated")]
    pub(crate) is_confirmed: bool,
    /// Where voters sit that are about to be seated.
    pub(crate) guests: BTreeMap<Voter, NodeId>,
    pub(crate) ledger: Ledger,
    /// The last `--consistency`; absent in directories of 0.1.0.
    #[serde(default)]
    pub(crate) flag: Option<StoredFlag>,
    #[serde(default)]
    pub(crate) lineage: Lineage,
    /// Whether it withholds writes that missed a switch (`strong::late`). Level 24.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_late_writes: bool,
    /// Whether it has begun a long catch-up and still lacks much. It follows the other fields as a second value,
    /// which earlier releases ignore.
    #[serde(skip)]
    pub(crate) is_unsynced: bool,
}

impl Standing {
    /// Whether the node has consented to a group.
    pub(crate) fn has_initial_config(&self) -> bool {
        self.initial_config.is_some()
    }

    /// Whether the node votes.
    pub(crate) fn votes(&self) -> bool {
        self.voter.is_some()
    }

    /// Whether a group of voters exists, as far as this member knows.
    pub(crate) fn has_group(&self) -> bool {
        !self.ledger.voter_set.is_empty()
    }

    /// Whether a log writes for clients in this epoch.
    pub(crate) fn has_log(&self) -> bool {
        self.ledger.mode() == Mode::Strong
    }

    /// Whether the cluster was recovered without this node.
    pub(crate) fn is_superseded(&self) -> bool {
        self.lineage.superseded_by.is_some()
    }

    /// Whether this member, `own`, was the only voter and cannot go on as that.
    pub(crate) fn has_lost_only_vote(&self, own: NodeId) -> bool {
        self.ledger.voter_set.values().eq([&own])
            && !(self.is_voter_in(&self.ledger) && self.following)
    }

    /// Where a voter sits.
    pub(crate) fn node_of(&self, voter: Voter) -> Option<NodeId> {
        let voter_id = self.ledger.voter_set.get(&voter);
        let first = || {
            self.initial_config
                .as_ref()
                .and_then(|initial_config| initial_config.voters.get(&voter))
        };
        voter_id.or_else(first).or_else(|| self.guests.get(&voter)).copied()
    }

    /// Takes note if this member is in its seat.
    pub(crate) fn confirm_own_vote(&mut self) {
        self.is_confirmed |= self.is_voter_in(&self.ledger);
    }

    /// Consents to a voter set, in place of any earlier one.
    pub(crate) fn consent(&mut self, initial_config: InitialConfig) {
        self.initial_config = Some(initial_config);
    }

    /// Takes back the consent to this voter set, and returns whether there was one.
    pub(crate) fn withdraw_consent(&mut self, id: [u8; 16]) -> bool {
        self.initial_config.take_if(|it| it.id == id).is_some()
    }

    /// Begins a new log, as one of its first voters or as none.
    pub(crate) fn begin_log(&mut self, voter: Option<Voter>) {
        (self.voter, self.is_confirmed, self.following) = (voter, voter.is_some(), voter.is_some());
    }

    /// Forgets the former voters of a log that has ended.
    pub(crate) fn forget_guests(&mut self) {
        self.guests.clear();
    }

    /// Takes the id under which it asks to be added to the voter set.
    pub(crate) fn become_candidate(&mut self, voter: Voter) {
        (self.voter, self.following) = (Some(voter), false);
    }

    /// Takes the log's writes from the log only, from now on.
    pub(crate) fn follow(&mut self) {
        self.following = true;
        self.confirm_own_vote();
    }

    /// Returns whether it was following.
    pub(crate) fn stop_following(&mut self) -> bool {
        std::mem::take(&mut self.following)
    }

    /// Makes no more writes of its own until `epoch` has begun. `Epoch(0)` lifts the fence.
    pub(crate) fn fence(&mut self, epoch: Epoch, members: &[NodeId]) {
        (self.fenced, self.fenced_with) = (epoch, members.to_vec());
    }

    /// Notes that a switch has gone on without data that cannot merge as it is.
    pub(crate) fn leave_out(&mut self) {
        self.left_out = true;
        self.withhold(true);
    }

    /// Begins or ends withholding late writes.
    pub(crate) fn withhold(&mut self, has_late_writes: bool) {
        self.has_late_writes = has_late_writes && self.ledger.merges_late_writes();
    }

    /// Returns whether that is news.
    pub(crate) fn set_unsynced(&mut self, is_unsynced: bool) -> bool {
        std::mem::replace(&mut self.is_unsynced, is_unsynced) != is_unsynced
    }

    /// Returns whether it was left out until this join.
    pub(crate) fn rejoin(&mut self) -> bool {
        std::mem::take(&mut self.left_out)
    }

    pub(crate) fn store_flag(&mut self, flag: StoredFlag) {
        self.flag = Some(flag);
    }

    pub(crate) fn join_generation(&mut self, lineage: Lineage) {
        self.lineage = lineage;
    }

    /// Begins the generation that it has joined, without a log, and with so many voters wanted.
    pub(crate) fn begin_generation(&mut self, wanted: u32) -> Epoch {
        let (epoch, wall) = (self.lineage.generation.epoch, self.ledger.wall);
        self.ledger = Ledger { epoch, wall, wanted, ..Ledger::default() };
        (self.initial_config, self.left_out, self.fenced) = (None, false, Epoch(0));
        self.forget_guests();
        epoch
    }

    /// Notes that the cluster was recovered without this node, as generation number `by`.
    pub(crate) fn supersede(&mut self, by: u32) {
        self.lineage.superseded_by = Some(by);
    }

    /// Returns whether a recovery was merging the survivors' data.
    pub(crate) fn end_merging(&mut self) -> bool {
        self.lineage.merging.take().is_some()
    }

    /// Notes that the roster is no longer that of a backed-up cluster.
    pub(crate) fn renew_roster(&mut self) {
        self.lineage.has_old_roster = false;
    }

    /// The node never speaks again as the voter that it was.
    pub(crate) fn forget_voter(&mut self) {
        self.voter = None;
        self.is_confirmed = false;
        self.following = false;
    }

    /// Whatever others tell of the group is news.
    pub(crate) fn forget_slots(&mut self) {
        self.ledger.slot = 0;
    }

    /// Whether this member has a seat by this ledger, as the voter that it is.
    pub(crate) fn is_voter_in(&self, ledger: &Ledger) -> bool {
        self.voter.is_some_and(|voter| ledger.voter_set.contains_key(&voter))
    }

    /// Gives a voter its seat, or takes it away; whether that changed anything. Only as many are seated as there
    /// should be, and the last voter stays.
    pub(crate) fn change_voter(&mut self, voter: Voter, node: Option<NodeId>) -> bool {
        let ledger = &mut self.ledger;
        let voter_set = ledger.voter_set.len();
        let Some(node) = node else {
            let left = if voter_set < 2 { None } else { ledger.voter_set.remove(&voter) };
            let Some(node) = left else { return false };
            if self.guests.len() >= GUESTS_MAX {
                self.guests.pop_first();
            }
            self.guests.insert(voter, node);
            return true;
        };
        let is_full = voter_set > 1 && voter_set >= ledger.voters_max();
        if is_full || ledger.voter_of(node).is_some() {
            return false;
        }
        ledger.voter_set.insert(voter, node);
        true
    }

    /// Without a group: the epoch to begin with.
    pub(crate) fn begin_at(&mut self, epoch: Epoch) {
        self.ledger.epoch = self.ledger.epoch.max(epoch);
    }

    /// Takes note of how far the ledger has come.
    pub(crate) fn apply(&mut self, applied: Applied) {
        self.ledger.slot = applied.slot;
        self.ledger.wall = applied.wall;
        if let Some(opened) = &mut self.ledger.opened {
            opened.count = applied.count;
            opened.extension.sessions.update(applied.sessions);
        }
    }

    pub(crate) fn applied(&self) -> Applied {
        let Ledger { slot, wall, opened, .. } = &self.ledger;
        let count = opened.as_ref().map_or(0, |opened| opened.count);
        let sessions =
            opened.as_ref().map(|it| it.extension.sessions.changed_at(*slot)).unwrap_or_default();
        Applied { slot: *slot, wall: *wall, count, sessions }
    }
}

/// How far the ledger has come.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Applied {
    pub(crate) slot: u64,
    pub(crate) wall: WallTime,
    pub(crate) count: u64,
    /// Those that the slot has changed. Level 24.
    #[serde(default, skip_serializing_if = "Sessions::is_empty")]
    pub(crate) sessions: Sessions,
}

/// What a node stores about its flag.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredFlag {
    pub(crate) mode: Option<Mode>,
    pub(crate) change: FlagChange,
    /// See [`Declaration::cancelled`].
    pub(crate) cancelled: Vec<u64>,
    /// Whether `quorumor mode eventual` was given before the cluster was ever strong.
    pub(crate) declined: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum FlagChange {
    /// The flag has not changed, or the change has been dealt with.
    Settled,
    /// The node is new; it compares its flag with its predecessor's once it has the roster.
    Unknown,
    /// The flag changed, and the node does not know the cluster's current mode yet.
    Changed,
    Requested(ModeRequest),
}
