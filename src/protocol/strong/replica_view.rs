//! Questions about a replica whose answers depend on several components.
//!
//! This file has those about the mode and the log, and `members` those about the roster and start-up.

mod members;

use std::ops::Deref;

use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::expiry::LogView;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::View;
use crate::protocol::strong::generation::{BackupSource, RecoveryPlan, RecoveryRefused};
use crate::protocol::strong::log::Log;
use crate::protocol::strong::{Posture, Strong, StrongStatus, mode, voters};

/// Read access to the components, those of strong mode included.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaView<'a> {
    pub(crate) view: View<'a>,
    pub(crate) strong: &'a Strong,
}

impl<'a> Deref for ReplicaView<'a> {
    type Target = View<'a>;

    fn deref(&self) -> &View<'a> {
        &self.view
    }
}

impl<'a> ReplicaView<'a> {
    /// How requests are answered here now.
    pub(crate) fn posture(self) -> Posture {
        self.log.posture(self.state, self.standing, || self.awaits_strong())
    }

    /// How writes are ordered.
    pub(crate) fn mode(self) -> Mode {
        match self.posture() {
            Posture::Direct => Mode::Eventual,
            Posture::Held if !self.awaits_strong() => self.strong.ledger().mode(),
            _ => Mode::Strong,
        }
    }

    /// The mode to tell people: a changed flag already holds requests, but has not switched the cluster yet.
    pub(crate) fn reported_mode(self) -> Mode {
        if super::mode::is_flag_pending(self.view) {
            self.strong.ledger().mode()
        } else {
            self.mode()
        }
    }

    /// Whether this member answers nobody until strong mode begins.
    pub(crate) fn awaits_strong(self) -> bool {
        self.strong.control.switch.awaits_strong(self.view)
    }

    /// Whether what clients ask can be done, as far as links tell: who does not vote needs one voter only.
    pub(crate) fn reaches_voters(self) -> bool {
        match self.posture() {
            _ if self.is_superseded() || self.is_recovering() => false,
            Posture::Direct => true,
            Posture::Forward => self
                .strong
                .requests
                .voter_for_requests(self.state, self.gossip.peers(), self.standing, self.log)
                .is_some(),
            Posture::Held | Posture::Log => {
                self.strong.ledger().voter_set.is_empty() || self.has_quorum()
            }
        }
    }

    /// How the log and the mode stand here.
    pub(crate) fn strong_status(self) -> StrongStatus {
        let standing = self.standing;
        let ledger = &standing.ledger;
        let (written, held) = Log::cell_counts(self.state, self.standing);
        StrongStatus {
            mode: self.mode(),
            epoch: ledger.epoch.0,
            posture: self.posture(),
            switching: self.is_switching(),
            waiting_for: self.waits_for(),
            is_awaited: self.is_awaited(),
            missing_to_start: self.missing_to_start(),
            primary: self.log.primary_node(self.standing),
            voters: self.log.voter_statuses(self.state, self.gossip.peers(), self.standing),
            voter: standing.voter,
            following: standing.following,
            applied: self.follows().then_some(ledger.slot),
            committed: self.log.committed(self.standing),
            written,
            held,
            orphans: self.strong.orphans.count(),
        }
    }

    /// Whether this voter is the primary, as far as it knows.
    pub(crate) fn is_primary(self) -> bool {
        self.log.is_primary(self.standing)
    }

    /// Whether this voter applies what the log decides.
    pub(crate) fn follows(self) -> bool {
        self.log.follows(self.standing)
    }

    /// Whether a log writes for clients in this epoch.
    pub(crate) fn has_log(self) -> bool {
        self.standing.has_log()
    }

    /// Why this shard has stopped and what to do, if it has.
    pub(crate) fn halted(self) -> Option<&'a str> {
        self.log.halted()
    }

    /// Whether the cluster was recovered without this node.
    pub(crate) fn is_superseded(self) -> bool {
        self.standing.is_superseded()
    }

    /// Whether a fenced member takes what a peer sends.
    pub(crate) fn fence_admits(self, peer: NodeId) -> bool {
        let standing = self.standing;
        standing.fenced <= self.state.epoch() || standing.fenced_with.contains(&peer)
    }

    pub(crate) fn waits_for(self) -> Vec<NodeId> {
        self.strong.control.switch.waits_for(self.view, &self.strong.control.voters)
    }

    pub(crate) fn is_awaited(self) -> bool {
        self.strong.control.switch.is_awaited(self.view, &self.strong.control.voters)
    }

    pub(crate) fn missing_to_start(self) -> usize {
        self.strong.control.switch.missing_to_start(self.view, &self.strong.control.voters)
    }

    /// Says what a switch requested by flag waits for, and what the operator can do.
    pub(crate) fn flag_waits_for(self) -> Option<String> {
        self.strong.control.switch.flag_waits_for(self.view)
    }

    /// Whether this node holds requests for a switch that restarting more members would not bring about.
    pub(crate) fn is_flag_blocked(self) -> bool {
        self.strong.control.switch.is_flag_blocked(self.view)
    }

    /// Warns of a flag that disagrees with the cluster and will not switch it.
    pub(crate) fn flag_warning(self) -> Option<String> {
        self.strong.control.switch.flag_warning(self.view)
    }

    pub(crate) fn is_switching(self) -> bool {
        mode::is_switching(self.view, &self.strong.control.voters)
    }

    /// Whether strong mode tolerates fewer failures than its members allow.
    pub(crate) fn is_short_of_voters(self) -> bool {
        voters::is_short_of_voters(self.view)
    }

    /// Whether stopping now would interrupt a change of the voters.
    pub(crate) fn is_changing_voters(self, now: Time) -> bool {
        self.strong.control.voters.is_changing_voters(self.view, now)
    }

    pub(crate) fn owes_vote(self) -> bool {
        self.strong.control.voters.owes_vote(self.view)
    }

    /// What a backup records about this node.
    pub(crate) fn backup_source(self) -> BackupSource {
        self.strong.control.generations.backup_source(self.view, self.posture())
    }

    /// The node that runs the recovery, if one is running.
    pub(crate) fn recovery_coordinator(self) -> Option<NodeId> {
        self.standing.lineage.merging.as_ref().map(|it| it.coordinator)
    }

    /// What the operator has to do about nodes of different generations.
    pub(crate) fn generation_warning(self) -> Option<String> {
        self.strong.control.generations.generation_warning(self.view)
    }

    /// Whether most voters are reachable and able to vote; without voters, most members.
    pub(crate) fn has_working_majority(self) -> bool {
        self.strong.control.generations.has_working_majority(self.view)
    }

    /// What a quorum-loss recovery would do now.
    pub(crate) fn plan_recovery(self, to: Option<Mode>) -> Result<RecoveryPlan, RecoveryRefused> {
        self.strong.control.generations.plan_recovery(self.view, to, self.mode(), false)
    }

    /// The same whether or not this shard has a majority, as part of a partitioned cluster's recovery.
    pub(crate) fn plan_forced_recovery(self, to: Mode) -> Result<RecoveryPlan, RecoveryRefused> {
        self.strong.control.generations.plan_recovery(self.view, Some(to), to, true)
    }

    /// The epoch in which this generation began.
    pub(crate) fn generation_epoch(self) -> Epoch {
        self.standing.lineage.generation.epoch
    }

    pub(crate) fn log_view(self, now: Time) -> LogView {
        let others = self
            .roster
            .actives()
            .map(|(node, _)| node)
            .filter(|node| *node != self.state.config().node);
        LogView {
            other_voters: self.has_log().then(|| others.filter(|node| self.votes(*node)).collect()),
            wall: self.log.wall(self.standing),
            rewinds: self.log.clocks_behind_log(self.state, self.standing, now).is_some(),
            is_fenced: self.is_fenced(),
        }
    }

    pub(crate) fn has_to_look(self) -> bool {
        self.strong.requests.waits()
            || self.strong.control.waits(self.view)
            || self.is_starting()
            || self.log.waits(self.state, self.standing)
    }
}
