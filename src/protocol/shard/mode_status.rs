//! Queries on a shard about the mode, the log and the voters. Most of them only forward to `strong`.
//!
//! "The flag" is a node's `--consistency` option. Restarting nodes with a changed flag requests a mode switch. A
//! "recovery" is a quorum-loss recovery (`quorumor recover`).

use super::Shard;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::expiry::LogView;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::generation::{BackupSource, RecoveryPlan, RecoveryRefused};
use crate::protocol::strong::{LogRecords, StrongStatus};
use crate::protocol::strong::{Posture, mode, voters};
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::record::Append;

impl Shard {
    /// Computes the current service state. [`Self::replica_state`] returns the state as of the last input, and is
    /// cheaper.
    pub(crate) fn service(&self) -> ServiceState {
        self.strong.service(self.view())
    }

    /// Returns how this replica currently handles requests. `Posture` is the public form of the service state.
    pub(crate) fn posture(&self) -> Posture {
        self.service().into()
    }

    /// Returns the consistency mode.
    pub fn mode(&self) -> Mode {
        self.strong.mode(self.view())
    }

    /// The status of the log and the mode at this member.
    pub(crate) fn strong_status(&self) -> StrongStatus {
        self.strong.status(self.view())
    }

    /// Returns this voter's position in the log: its strong epoch, the number of slots that it has applied, and the
    /// fingerprint of its unexpired client data. All voters have the same fingerprint at the same slot.
    pub(crate) fn log_point(&self) -> Option<(Epoch, u64, Fingerprint)> {
        self.strong.log().applied_state(&self.state, self.strong.hard_state())
    }

    /// Writes the hard state to a snapshot. Orphans are exported separately. Returns the consensus library's current
    /// records, which the caller adds to the snapshot later with `LogRecords::export`.
    pub(crate) fn export_strong(&self, append: &mut Append) -> LogRecords {
        self.strong.log().export(self.strong.hard_state(), append)
    }

    /// Whether this member has the links that it needs to serve requests. In strong mode a voter needs a majority of
    /// the voters, and a member that forwards its requests needs only one voter.
    pub(crate) fn reaches_voters(&self) -> bool {
        self.strong.reaches_voters(self.view())
    }

    /// Whether this member makes client requests wait until strong mode begins.
    pub(crate) fn awaits_strong(&self) -> bool {
        self.strong.switch().awaits_strong(self.view())
    }

    /// Returns the former members that are still in the voter set, because there is no quorum to remove them.
    pub(crate) fn votes_of_gone(&self) -> Vec<NodeId> {
        voters::unremovable_voters(self.view())
    }

    /// Whether the cluster has exactly two active members, and both vote or are about to.
    pub(crate) fn has_two_voters(&self) -> bool {
        voters::has_two_voters(self.view())
    }

    /// Whether the log still needs this member's vote.
    pub(crate) fn has_vote(&self) -> bool {
        voters::is_vote_needed(self.view())
    }

    /// Returns the other voters that are down, if stopping this voter too would lose the quorum. Otherwise the list is
    /// empty.
    pub(crate) fn voters_missed(&self) -> Vec<NodeId> {
        voters::down_voters_if_vote_is_critical(self.view())
    }

    /// This member's vote, fence and copy of the ledger.
    pub(crate) fn hard_state(&self) -> &HardState {
        self.strong.hard_state()
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.hard_state().ledger
    }

    /// Whether `node` is a voter.
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.view().is_voter(node)
    }

    /// Returns the voters of the next slot, and each later voter set that this voter knows of.
    #[cfg(feature = "cli")]
    pub(crate) fn deciding_voters(&self) -> Vec<Vec<NodeId>> {
        self.view().deciding_voters()
    }

    /// Whether a majority of the voters is linked.
    pub(crate) fn has_quorum(&self) -> bool {
        self.view().has_quorum()
    }

    /// Whether a recovery is still merging the survivors' data.
    pub(crate) fn is_recovering(&self) -> bool {
        self.view().is_recovering()
    }

    pub(crate) fn last_strong_epoch(&self) -> Option<Epoch> {
        self.view().last_strong_epoch()
    }

    /// Returns the mode to show to users. `mode` already says "strong" while this node waits for a switch that its flag
    /// requests. If the flag was changed and that switch is pending, users see the mode that the log has decided
    /// instead.
    pub(crate) fn reported_mode(&self) -> Mode {
        if mode::is_flag_pending(self.view()) { self.ledger().mode() } else { self.mode() }
    }

    /// Whether this voter is the primary, as far as it knows.
    pub(crate) fn is_primary(&self) -> bool {
        self.strong.log().is_primary(self.hard_state())
    }

    /// Whether client writes go through the log in this epoch.
    pub(crate) fn is_strong_mode(&self) -> bool {
        self.hard_state().is_strong_mode()
    }

    /// If this replica has halted, returns the reason and what the operator should do.
    pub(crate) fn halt_reason(&self) -> Option<&str> {
        self.strong.log().halted()
    }

    /// Whether the cluster was recovered without this node.
    pub(crate) fn is_superseded(&self) -> bool {
        self.hard_state().is_superseded()
    }

    /// Whether writes from `peer` may be merged. A member that is fenced for a mode switch takes writes only from the
    /// members that are fenced with it.
    pub(crate) fn fence_allows_writes_from(&self, peer: NodeId) -> bool {
        let hard_state = self.hard_state();
        hard_state.fenced <= self.state.epoch() || hard_state.fenced_with.contains(&peer)
    }

    /// If changed flags request a switch that cannot start yet, returns the requested mode and the obstacle.
    pub(crate) fn flag_blocker(&self) -> Option<(Mode, mode::SwitchBlocker)> {
        self.strong.switch().flag_blocker(self.view())
    }

    /// Returns the nodes of each voter set in use. There are several while the voters change, and a decision then needs
    /// a majority of each.
    pub(crate) fn voter_sets(&self) -> impl Iterator<Item = Vec<NodeId>> {
        self.strong.log().voter_sets(self.hard_state())
    }

    /// Whether this node or a peer is still in the voter set, but is known to have lost its consensus records.
    pub(crate) fn knows_lost_votes(&self) -> bool {
        self.strong.generations().knows_lost_voter_ids(self.view())
    }

    /// Whether this member is the only voter, but has lost its voter id or no longer follows the log.
    pub(crate) fn has_lost_only_vote(&self) -> bool {
        self.view().has_lost_only_vote()
    }

    /// Describes what a switch that the flag requests is waiting for, and what the operator can do.
    pub(crate) fn describe_flag_blocker(&self) -> Option<String> {
        self.strong.switch().describe_flag_blocker(self.view())
    }

    /// Whether this node makes requests wait because its flag asks for strong mode, and absent members keep that switch
    /// from starting. It is false if restarting more of the reachable members with the flag would let the switch go
    /// ahead without the absent ones.
    pub(crate) fn is_flag_blocked(&self) -> bool {
        self.strong.switch().is_flag_blocked(self.view())
    }

    /// Returns a warning if the flag disagrees with the cluster's mode and will not cause a switch.
    pub(crate) fn flag_warning(&self) -> Option<String> {
        self.strong.switch().flag_warning(self.view())
    }

    pub(crate) fn is_switching(&self) -> bool {
        mode::is_switching(self.view(), self.strong.voters())
    }

    /// Whether strong mode has fewer voters than it could have with the members that are up.
    pub(crate) fn is_short_of_voters(&self) -> bool {
        voters::is_short_of_voters(self.view())
    }

    /// Whether this voter is needed to complete a change of the voter set, which stopping it now would interrupt.
    pub(crate) fn is_changing_voters(&self, now: Time) -> bool {
        self.strong.voters().is_changing_voters(self.view(), now)
    }

    /// Whether this member has yet to become a working voter, or the voter set is changing. The node does not report
    /// that it is ready then.
    pub(crate) fn is_voter_setup_pending(&self) -> bool {
        self.strong.voters().is_voter_setup_pending(self.view())
    }

    /// Returns the metadata that a backup records about this node.
    pub(crate) fn backup_source(&self) -> BackupSource {
        self.strong.generations().backup_source(self.view(), self.service())
    }

    /// The node that runs the recovery, if one is running.
    pub(crate) fn recovery_coordinator(&self) -> Option<NodeId> {
        self.hard_state().lineage.merging.as_ref().map(|it| it.coordinator)
    }

    /// What the operator has to do about nodes of different generations.
    pub(crate) fn generation_warning(&self) -> Option<String> {
        self.strong.generations().generation_warning(self.view())
    }

    /// Whether a majority of the voters is reachable and able to vote. If the cluster has no voters yet, it counts the
    /// members instead.
    pub(crate) fn has_working_majority(&self) -> bool {
        self.strong.generations().has_working_majority(self.view())
    }

    /// What a quorum-loss recovery would do now.
    pub(crate) fn plan_recovery(
        &self,
        target_mode: Option<Mode>,
    ) -> Result<RecoveryPlan, RecoveryRefused> {
        let is_forced = false;
        self.strong.generations().plan_recovery(self.view(), target_mode, self.mode(), is_forced)
    }

    /// Plans a recovery even if this shard has a majority, as part of a partitioned cluster's recovery.
    pub(crate) fn plan_forced_recovery(
        &self,
        target_mode: Mode,
    ) -> Result<RecoveryPlan, RecoveryRefused> {
        let is_forced = true;
        self.strong.generations().plan_recovery(
            self.view(),
            Some(target_mode),
            target_mode,
            is_forced,
        )
    }

    /// The epoch in which this generation began.
    pub(crate) fn generation_epoch(&self) -> Epoch {
        self.hard_state().lineage.generation.epoch
    }

    /// Returns what key expiry needs to know of the replicated log.
    pub(crate) fn log_view(&self, now: Time) -> LogView {
        let others = self
            .roster
            .active_members()
            .map(|(node, _)| node)
            .filter(|node| *node != self.state.config().node);
        LogView {
            other_voters: self
                .is_strong_mode()
                .then(|| others.filter(|node| self.is_voter(*node)).collect()),
            wall: self.strong.log().wall(self.hard_state()),
            will_rewind: self
                .strong
                .log()
                .clocks_behind_log(&self.state, self.hard_state(), now)
                .is_some(),
            is_fenced: self.view().is_fenced(),
        }
    }
}
