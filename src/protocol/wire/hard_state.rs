//! A node's hard state: what it must remember of strong mode across a restart. That is mainly its voter id, its fence
//! and its copy of the ledger.
//!
//! Only the methods in this file change a [`HardState`]. The exception is its ledger, which the log's entries change.
//!
//! - A *group* is one log with its voters. It begins only after the members have *consented* to its initial
//!   configuration. A member consents to only one group at a time, so that no two logs begin.
//! - A *candidate* has picked a voter id, and waits for the log to add that id to the voter set.
//! - A *fence* stops a member's local writes during a mode switch.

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

/// How many former voters are remembered, so that their remaining requests can be answered.
pub(crate) const FORMER_VOTERS_MAX: usize = 32;

/// A member's durable view of its group, and of its own role in it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HardState {
    /// The initial configuration of the group that this member has consented to.
    #[serde(rename = "charter")]
    pub(crate) initial_config: Option<InitialConfig>,
    /// This member's voter id, if it is a voter or a candidate.
    pub(crate) voter: Option<Voter>,
    /// The fence: this member makes no local writes until this epoch begins. A value up to the current epoch means no
    /// fence.
    pub(crate) fenced: Epoch,
    /// The members that are fenced together with this one.
    pub(crate) fenced_with: Vec<NodeId>,
    /// Whether this voter *follows* the log: it takes strong writes only from the log, and not from gossip.
    pub(crate) following: bool,
    /// Whether this member must resync: it missed a switch to strong mode, and some of its data cannot merge as late
    /// writes. Despite the name, a member that a switch has left out has this set only in that case.
    pub(crate) left_out: bool,
    /// Whether this member has seen its voter id in the voter set, and so is no longer a candidate.
    #[serde(rename = "seated")]
    pub(crate) is_confirmed: bool,
    /// The nodes of recently removed voters.
    pub(crate) former_voters: BTreeMap<Voter, NodeId>,
    pub(crate) ledger: Ledger,
    /// The `--consistency` flag of the last start; absent in directories of 0.1.0.
    #[serde(default)]
    pub(crate) flag: Option<StoredFlag>,
    /// The generation that this member belongs to, and the state of the recovery or restore that began it.
    #[serde(default)]
    pub(crate) lineage: Lineage,
    /// Whether this member has late writes, which missed a switch to strong mode. It then sends its peers no data until
    /// those writes can merge (`strong::late`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_late_writes: bool,
    /// Whether this member has begun a long catch-up with its peers and is still far behind. This has nothing to do
    /// with syncing the disk. The journal record has the flag after the struct, as a second value that earlier releases
    /// ignore.
    #[serde(skip)]
    pub(crate) is_unsynced: bool,
}

impl HardState {
    /// Whether the node has consented to a group.
    pub(crate) fn has_initial_config(&self) -> bool {
        self.initial_config.is_some()
    }

    /// Whether this member has a voter id, as a voter or a candidate.
    pub(crate) fn has_voter_id(&self) -> bool {
        self.voter.is_some()
    }

    /// Whether a group of voters exists, as far as this member knows.
    pub(crate) fn has_group(&self) -> bool {
        !self.ledger.voter_set.is_empty()
    }

    /// Whether the current epoch is strong, so that clients' writes go through the log.
    pub(crate) fn is_strong_mode(&self) -> bool {
        self.ledger.mode() == Mode::Strong
    }

    /// Whether `quorumor recover` has begun a new generation without this node.
    pub(crate) fn is_superseded(&self) -> bool {
        self.lineage.superseded_by.is_some()
    }

    /// Whether the log has no working voter left: this member is the only voter in the ledger, but it has lost that
    /// voter id or no longer follows the log.
    pub(crate) fn has_lost_only_vote(&self, own_node: NodeId) -> bool {
        let is_only_voter = self.ledger.voter_set.values().eq([&own_node]);
        is_only_voter && !(self.is_voter_in(&self.ledger) && self.following)
    }

    /// Returns the node of a current, initial or recently removed voter.
    pub(crate) fn node_of(&self, voter: Voter) -> Option<NodeId> {
        let current = self.ledger.voter_set.get(&voter);
        let initial = || {
            self.initial_config
                .as_ref()
                .and_then(|initial_config| initial_config.voters.get(&voter))
        };
        current.or_else(initial).or_else(|| self.former_voters.get(&voter)).copied()
    }

    /// Sets `is_confirmed` if this member's voter id is in the voter set.
    pub(crate) fn confirm_own_vote(&mut self) {
        self.is_confirmed |= self.is_voter_in(&self.ledger);
    }

    /// Consents to the group with this configuration, in place of any earlier group.
    pub(crate) fn consent(&mut self, initial_config: InitialConfig) {
        self.initial_config = Some(initial_config);
    }

    /// Withdraws the consent to the group `id`. Returns whether this member had consented to it.
    pub(crate) fn withdraw_consent(&mut self, id: [u8; 16]) -> bool {
        self.initial_config.take_if(|it| it.id == id).is_some()
    }

    /// Begins a new log, as one of its first voters or as a non-voter.
    pub(crate) fn begin_log(&mut self, voter: Option<Voter>) {
        self.voter = voter;
        self.is_confirmed = voter.is_some();
        self.following = voter.is_some();
    }

    /// Forgets the former voters of a log that has ended.
    pub(crate) fn clear_former_voters(&mut self) {
        self.former_voters.clear();
    }

    /// Sets the id under which this member asks to be added to the voter set.
    pub(crate) fn become_candidate(&mut self, voter: Voter) {
        (self.voter, self.following) = (Some(voter), false);
    }

    /// Starts following the log.
    pub(crate) fn follow(&mut self) {
        self.following = true;
        self.confirm_own_vote();
    }

    /// Stops following the log. Returns whether this member was following it.
    pub(crate) fn stop_following(&mut self) -> bool {
        std::mem::take(&mut self.following)
    }

    /// Stops local writes until `epoch` has begun. `members` are those that take part in the switch. `Epoch(0)` lifts
    /// the fence.
    pub(crate) fn fence(&mut self, epoch: Epoch, members: &[NodeId]) {
        (self.fenced, self.fenced_with) = (epoch, members.to_vec());
    }

    /// Records that this member must resync, by setting `left_out`. It then also counts as having late writes, if the
    /// last strong epoch can merge such writes.
    pub(crate) fn require_resync(&mut self) {
        self.left_out = true;
        let has_late_writes = true;
        self.set_has_late_writes(has_late_writes);
    }

    /// Sets `has_late_writes`. The flag stays false unless the last strong epoch began at wire level 24 or later,
    /// because only such an epoch can merge late writes.
    pub(crate) fn set_has_late_writes(&mut self, has_late_writes: bool) {
        self.has_late_writes = has_late_writes && self.ledger.allows_late_writes();
    }

    /// Sets `is_unsynced`, and returns whether it changed.
    pub(crate) fn set_far_behind(&mut self, is_far_behind: bool) -> bool {
        std::mem::replace(&mut self.is_unsynced, is_far_behind) != is_far_behind
    }

    /// Clears `left_out`, once this member has joined a peer's full copy. Returns whether the flag was set.
    pub(crate) fn clear_resync_flag(&mut self) -> bool {
        std::mem::take(&mut self.left_out)
    }

    pub(crate) fn store_consistency_flag(&mut self, flag: StoredFlag) {
        self.flag = Some(flag);
    }

    /// Moves this member to another generation. The ledger is not changed; see `begin_generation`.
    pub(crate) fn join_generation(&mut self, lineage: Lineage) {
        self.lineage = lineage;
    }

    /// Resets the state for the generation that this member has joined: there is no group, no fence and no pending
    /// resync. Returns the generation's first epoch.
    pub(crate) fn begin_generation(&mut self, wanted_voters: u32) -> Epoch {
        let (epoch, wall) = (self.lineage.generation.epoch, self.ledger.wall);
        self.ledger = Ledger { epoch, wall, wanted: wanted_voters, ..Ledger::default() };
        self.initial_config = None;
        self.left_out = false;
        self.fenced = Epoch(0);
        self.clear_former_voters();
        epoch
    }

    /// Records that the cluster was recovered without this node. `by` is the number of the new generation.
    pub(crate) fn mark_superseded(&mut self, by: u32) {
        self.lineage.superseded_by = Some(by);
    }

    /// Ends a recovery's merge of the survivors' data. Returns whether one was in progress.
    pub(crate) fn end_merging(&mut self) -> bool {
        self.lineage.merging.take().is_some()
    }

    /// Records that the roster is no longer the one from a restored backup, which listed the old cluster's members.
    pub(crate) fn clear_old_roster_flag(&mut self) {
        self.lineage.has_old_roster = false;
    }

    /// Gives up this member's voter id permanently.
    pub(crate) fn forget_voter(&mut self) {
        self.voter = None;
        self.is_confirmed = false;
        self.following = false;
    }

    /// Resets the count of applied slots, so that this member takes any peer's ledger for newer than its own. A voter
    /// needs this after it has lost log records: its ledger may say slot 100, although the effects of earlier slots are
    /// missing.
    pub(crate) fn forget_slots(&mut self) {
        self.ledger.slot = 0;
    }

    /// Whether this member's voter id is in the voter set of `ledger`.
    pub(crate) fn is_voter_in(&self, ledger: &Ledger) -> bool {
        self.voter.is_some_and(|voter| ledger.voter_set.contains_key(&voter))
    }

    /// Adds a voter at `node`, or removes it if `node` is `None`. Returns whether the set changed.
    ///
    /// A node gets at most one voter, a full set takes no further voter, and the last voter is never removed.
    pub(crate) fn change_voter(&mut self, voter: Voter, node: Option<NodeId>) -> bool {
        let ledger = &mut self.ledger;
        let voter_count = ledger.voter_set.len();
        let Some(node) = node else {
            let removed = if voter_count < 2 { None } else { ledger.voter_set.remove(&voter) };
            let Some(node) = removed else { return false };
            if self.former_voters.len() >= FORMER_VOTERS_MAX {
                self.former_voters.pop_first();
            }
            self.former_voters.insert(voter, node);
            return true;
        };
        // The last voter cannot be removed. To replace it, its successor must be added first, so a set of one is never
        // full.
        let is_full = voter_count > 1 && voter_count >= ledger.voters_max();
        if is_full || ledger.voter_of(node).is_some() {
            return false;
        }
        ledger.voter_set.insert(voter, node);
        true
    }

    /// Raises the epoch to at least `epoch`. Only for a member that has no group, and thus no log to decide its epoch.
    pub(crate) fn raise_epoch(&mut self, epoch: Epoch) {
        self.ledger.epoch = self.ledger.epoch.max(epoch);
    }

    /// Replays a journal record of the log's progress into the ledger.
    pub(crate) fn replay_applied(&mut self, applied: Applied) {
        self.ledger.slot = applied.slot;
        self.ledger.wall = applied.wall;
        // `opened` describes the last strong epoch.
        if let Some(strong_epoch) = &mut self.ledger.opened {
            strong_epoch.count = applied.count;
            strong_epoch.extension.sessions.update(applied.sessions);
        }
    }

    /// Returns the journal record for the last applied slot. `replay_applied` replays it.
    pub(crate) fn applied_record(&self) -> Applied {
        let Ledger { slot, wall, opened, .. } = &self.ledger;
        let count = opened.as_ref().map_or(0, |strong_epoch| strong_epoch.count);
        let sessions = opened
            .as_ref()
            .map(|strong_epoch| strong_epoch.extension.sessions.changed_at(*slot))
            .unwrap_or_default();
        Applied { slot: *slot, wall: *wall, count, sessions }
    }
}

/// The parts of the ledger that change with every applied slot. They are journaled instead of the whole hard state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// The number of slots applied.
    pub(crate) slot: u64,
    /// The log's time.
    pub(crate) wall: WallTime,
    /// How many cells the log has written in the last strong epoch.
    pub(crate) count: u64,
    /// The sessions, which record each sender's applied tickets, as far as the last slot has changed them.
    #[serde(default, skip_serializing_if = "Sessions::is_empty")]
    pub(crate) sessions: Sessions,
}

/// A node's durable record of its `--consistency` flag.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredFlag {
    /// The flag's value at the last start, or `None` if it was not given.
    pub(crate) mode: Option<Mode>,
    pub(crate) change: FlagChange,
    /// The ids of the switch requests that members have made because of their flag, and that an operator has cancelled
    /// with `quorumor mode` at this node.
    pub(crate) cancelled: Vec<u64>,
    /// Whether the operator ran `quorumor mode eventual` before the cluster was ever strong.
    pub(crate) declined: bool,
}

/// How far a change of the `--consistency` flag has got on its way to a mode switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum FlagChange {
    /// The flag has not changed, or the change has been dealt with.
    Settled,
    /// The node is new, so it cannot tell yet whether the flag has changed. Once it has the roster, it compares its
    /// flag with that of the member that it replaces, if any.
    Unknown,
    /// The flag changed, and the node does not know the cluster's current mode yet.
    Changed,
    /// The node has put this request for a switch into its roster entry.
    Requested(ModeRequest),
}
