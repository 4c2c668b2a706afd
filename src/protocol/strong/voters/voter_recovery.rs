//! Recovers a cluster whose only voter has lost its records.
//!
//! A voter that loses its records normally asks the other voters to add it again, and one that resyncs gets a state
//! transfer from them. The only voter has nobody to ask. But it knows that the log cannot continue without it. So this
//! node, the *initiator*, replaces the old *group* (a log with its voters) by a new one, which `succeeds` it.
//!
//! 1. Once every active member is reachable, the initiator sends them `Succeed`. As in a mode switch, each member
//!    fences itself (stops writing) and answers `Consent` with its version vector. A member that knows of other voters
//!    or a later epoch asks for a handshake instead.
//! 2. The initiator fetches the writes that it lacks. The union of all members' writes is the new log's base.
//! 3. It begins a later epoch of the same mode, as the only voter of the new group. The group's `InitialConfig` lists
//!    the groups that it replaces, and the other members adopt it.
//!
//! Invariants:
//! - All active members are asked, including those that the initiator learns of from the others. An unreachable member
//!   blocks the recovery until it is retired.
//! - A member that knows of another voter does not adopt the new group. Suppose that voters B and C were added, but the
//!   initiator A has lost that record, and no member that A knows of has heard of it. A then completes the recovery,
//!   while B and C continue the old log. The two clusters stay apart, and report the split.
//! - No stamp or dot is reused: the new epoch is later than any that the old log can have begun, and the new log has a
//!   new origin.
//! - If the initiator has to resync first, it keeps the writes that only it has.
//! - The initiator asks the members only after it has durably given up its old voter id.
//!
//! Writes that no member has any more are lost: a single voter tolerates no disk failure.

use std::collections::BTreeMap;

use super::Voters;
use super::bootstrap::fresh_voter;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::POLL_INTERVAL;
use crate::protocol::strong::context::{
    Context, FollowUp, VectorReports, View, merge_reports, record_report,
};
use crate::protocol::strong::event::Effect;
use crate::protocol::wire::ledger::Extension;
use crate::protocol::wire::ledger::{InitialConfig, Ledger, StrongEpoch, log_origin};
use crate::protocol::wire::strong_message::{Proposal, StrongEvent, StrongMessage};

/// How many earlier groups an initial configuration lists at most, since every handshake carries the list. A member of
/// an even older group is treated as part of another cluster.
const PREDECESSORS_MAX: usize = 64;

/// A recovery that this node is running.
#[derive(Debug)]
pub(super) struct VoterRecovery {
    proposal: Proposal,
    /// The version vectors of the members that have consented.
    consents: VectorReports,
    /// When the proposal was last sent.
    requested_at: Option<Time>,
}

impl VoterRecovery {
    /// Returns the members that have not answered yet.
    fn waits_for(&self) -> Vec<NodeId> {
        let members = self.proposal.members.iter().copied();
        members.filter(|node| !self.consents.contains_key(node)).collect()
    }
}

/// Returns the strong epoch in which the new log begins, given the last known `epoch`.
///
/// Before it lost its records, the voter may have begun `epoch + 1` without any member hearing of it. So skip that
/// epoch: after 2 or 3, the new log begins in 5.
fn new_log_epoch(epoch: Epoch) -> Option<Epoch> {
    // Strong epochs are odd.
    epoch.0.checked_add(2).map(|later| Epoch(later | 1))
}

/// Returns the epoch in which the cluster resumes in `mode`, if the new log begins in the strong epoch `log_epoch`.
fn resumed_epoch(log_epoch: Epoch, mode: Mode) -> Option<Epoch> {
    match mode {
        Mode::Strong => Some(log_epoch),
        // Act as if strong mode had begun with the members' data, and had ended at once.
        Mode::Eventual => log_epoch.0.checked_add(1).map(Epoch),
    }
}

impl Voters {
    /// Returns the members that this node's recovery waits for: those that have not consented, or, before it has asked,
    /// those that it does not exchange writes with yet.
    pub(super) fn recovery_waits_for(&self, view: View<'_>) -> Vec<NodeId> {
        match &self.voter_recovery {
            Some(voter_recovery) => voter_recovery.waits_for(),
            None if view.has_lost_only_vote() => {
                let members = view.members_without(&[]);
                members.into_iter().filter(|node| !view.exchanges_writes_with(*node)).collect()
            }
            None => Vec::new(),
        }
    }

    /// Starts or continues a recovery, if this node is the only voter and can no longer vote (`has_lost_only_vote`).
    pub(crate) fn poll_voter_recovery(&mut self, cx: &mut Context<'_>) {
        if !cx.view().has_lost_only_vote() || cx.roster.is_leaving() {
            self.voter_recovery = None;
            self.reported_blockers.clear();
            return;
        }
        let members = cx.view().members_without(&[]);
        // The new log begins with this node's data, so the node must be sure that it has every cell that its vector
        // names (`Duty::Vouch`). With a damaged journal it is not, and must first resync from its peers. If it has no
        // peers, it continues with what it has. It must also resync first if it has missed a switch and has data that
        // cannot merge (`left_out`).
        let duty = if members.len() > 1 { Duty::Vouch } else { Duty::Consensus };
        if !cx.state.may(duty) || cx.hard_state.left_out {
            self.voter_recovery = None;
            return self.report_blockers(cx);
        }
        if !self.is_proposal_current(cx.view(), &members)
            && !self.propose_voter_recovery(cx, members)
        {
            return self.report_blockers(cx);
        }
        let Some(voter_recovery) = &mut self.voter_recovery else { return };
        let is_due = voter_recovery.requested_at.is_none_or(|at| cx.now.since(at) >= POLL_INTERVAL);
        let have_all_answered = voter_recovery.waits_for().is_empty();
        if have_all_answered {
            let (base, lamport) = merge_reports(&voter_recovery.consents);
            if cx.state.has_all(&base) {
                return self.finish_voter_recovery(cx, lamport);
            }
        }
        if !is_due {
            return;
        }
        voter_recovery.requested_at = Some(cx.now);
        // Ask again even the members that have answered. One may have lost data since, and the initiator would wait in
        // vain for the writes in its old answer.
        let proposal = voter_recovery.proposal.clone();
        let own_node = cx.state.config().node;
        for node in proposal.members.iter().filter(|node| **node != own_node) {
            // Sync first. Otherwise a crash could bring back the old voter id, and this node would continue the old log
            // while the members are fenced for the new one.
            cx.defer(FollowUp::SendDurably(*node, StrongMessage::Succeed(proposal.clone())));
        }
        if have_all_answered {
            cx.defer(FollowUp::Fetch(proposal.members));
        }
    }

    /// Emits the event `RecoveryAwaits` with the members that the recovery waits for, if they have changed.
    fn report_blockers(&mut self, cx: &mut Context<'_>) {
        let nodes = self.recovery_waits_for(cx.view());
        if self.reported_blockers != nodes {
            self.reported_blockers.clone_from(&nodes);
            if !nodes.is_empty() {
                cx.output.emit_strong(StrongEvent::RecoveryAwaits { nodes });
            }
        }
    }

    /// Whether the running proposal still matches the ledger and these members.
    fn is_proposal_current(&self, view: View<'_>, members: &[NodeId]) -> bool {
        let ledger = &view.hard_state.ledger;
        self.voter_recovery.as_ref().is_some_and(|voter_recovery| {
            let Proposal { after, members: participants, .. } = &voter_recovery.proposal;
            *after == (ledger.epoch, ledger.slot) && participants == members
        })
    }

    /// Starts a recovery, and returns whether it did. It starts only if all members are reachable. Each member stops
    /// writing from the request until the recovery ends, so an unreachable one would keep all others from writing.
    fn propose_voter_recovery(&mut self, cx: &mut Context<'_>, members: Vec<NodeId>) -> bool {
        self.voter_recovery = None;
        let ledger = &cx.hard_state.ledger;
        let (after, mode) = ((ledger.epoch, ledger.slot), ledger.mode());
        let epoch =
            new_log_epoch(ledger.epoch).and_then(|log_epoch| resumed_epoch(log_epoch, mode));
        let (Some(initial_config), Some(epoch)) = (&cx.hard_state.initial_config, epoch) else {
            return false;
        };
        let group = initial_config.id;
        if !members.iter().all(|node| cx.view().exchanges_writes_with(*node)) {
            return false;
        }
        // Give up the old voter id for good, if this node still has it.
        if cx.hard_state.voter.is_some() {
            cx.forget_voter(StrongEvent::VoteGivenUp);
        }
        cx.fence(epoch, &members);
        let proposal = Proposal { number: cx.state.rng().u64(..), group, after, epoch, members };
        // The initiator need not fetch its own writes, so its answer has an empty vector.
        let consents =
            [(cx.state.config().node, (VersionVector::default(), cx.state.lamport()))].into();
        self.voter_recovery = Some(VoterRecovery { proposal, consents, requested_at: None });
        true
    }

    /// Begins the new group, once all active members are fenced and this node has their data.
    fn finish_voter_recovery(&mut self, cx: &mut Context<'_>, lamport: Lamport) {
        let Some(VoterRecovery { proposal: Proposal { epoch, .. }, .. }) =
            self.voter_recovery.take()
        else {
            return;
        };
        let Some(log_epoch) = new_log_epoch(cx.hard_state.ledger.epoch) else { return };
        cx.state.raise_lamport(lamport);
        begin_log_alone(cx, log_epoch, epoch);
    }

    /// Records a member's consent, with its version vector and Lamport counter. Returns whether it answers the running
    /// proposal, and the member was asked.
    pub(crate) fn receive_consent(
        &mut self,
        peer: NodeId,
        proposal_id: u64,
        vector: VersionVector,
        lamport: Lamport,
    ) -> bool {
        let Some(VoterRecovery { proposal, consents: answers, .. }) = &mut self.voter_recovery
        else {
            return false;
        };
        let was_asked = proposal.number == proposal_id && proposal.members.contains(&peer);
        if was_asked {
            record_report(answers, peer, vector, lamport);
        }
        was_asked
    }
}

/// Enters `epoch` as the only voter of a new group. The group's log begins in the strong epoch `log_epoch`, with this
/// node's data as its base.
fn begin_log_alone(cx: &mut Context<'_>, log_epoch: Epoch, epoch: Epoch) {
    let old_ledger = std::mem::take(&mut cx.hard_state.ledger);
    let old_config = cx.hard_state.initial_config.clone();
    let wanted = old_config.as_ref().map_or(old_ledger.wanted, |old_config| old_config.wanted);
    let mut id = [0; 16];
    cx.state.rng().fill(&mut id);
    let voter = fresh_voter(cx, &old_ledger.voter_set);
    let voters: BTreeMap<_, _> = [(voter, cx.state.config().node)].into();
    let mut predecessors =
        old_config.map_or_else(Vec::new, |it| [it.succeeds, vec![it.id]].concat());
    predecessors.drain(..predecessors.len().saturating_sub(PREDECESSORS_MAX));
    let origin = log_origin(&id, log_epoch);
    let base = Digest(cx.state.vector().clone());
    let (lamport, level) = (cx.state.lamport(), cx.state.level().recorded());
    let extension = Extension::new(level, &old_ledger);
    let opened = StrongEpoch { epoch: log_epoch, base, lamport, origin, count: 0, extension };
    let hard_state = &mut *cx.hard_state;
    hard_state.ledger = Ledger {
        epoch,
        opened: Some(opened),
        voter_set: voters.clone(),
        wanted: old_ledger.wanted,
        wall: old_ledger.wall,
        replaced: old_ledger.replaced,
        ..Ledger::default()
    };
    hard_state.consent(InitialConfig { id, voters, wanted, succeeds: predecessors });
    hard_state.begin_log(Some(voter));
    hard_state.clear_former_voters();
    cx.record_hard_state();
    cx.output.append.urgent = true;
    cx.output.emit_strong(StrongEvent::Succeeded { epoch });
    cx.defer(FollowUp::EnterEpoch);
    cx.log.poll_now(cx.now);
}

/// Handles a recovery proposal from the member that was the only voter: fences this member and consents, or asks for a
/// handshake if the proposal does not match what this member knows.
pub(crate) fn receive_voter_recovery(cx: &mut Context<'_>, peer: NodeId, proposal: Proposal) {
    let hard_state = &*cx.hard_state;
    let ledger = &hard_state.ledger;
    let takes_part = |node: NodeId| proposal.members.contains(&node);
    // This member answers only if its vector can be trusted: its journal is undamaged, and it needs no resync.
    let cannot_vouch = !cx.state.may(Duty::Vouch) || hard_state.left_out;
    if !takes_part(cx.state.config().node) || !takes_part(peer) || cannot_vouch {
        return;
    }
    let is_same_group =
        hard_state.initial_config.as_ref().is_some_and(|ours| ours.id == proposal.group);
    // `proposal.after` is the last epoch and slot that the initiator knows. This member must not know a later one, or
    // any voter but the initiator.
    let knows_more = (ledger.epoch, ledger.slot) > proposal.after
        || !ledger.voter_set.values().all(|node| *node == peer);
    // Even if the ledger lists only the initiator, the consensus library may count this node as a voter already. The
    // initiator was then not the only voter, and this node may have records of decisions of the old log.
    let is_voter = cx.log.group().is_some_and(|it| it.latest_voters().contains(&it.voter()));
    if !is_same_group || knows_more || is_voter || proposal.epoch <= ledger.epoch {
        return cx.emit(Effect::RequestHandshake(peer));
    }
    if hard_state.voter.is_some() {
        cx.forget_voter(StrongEvent::VoteGivenUp);
    }
    cx.fence(proposal.epoch, &proposal.members);
    let (number, held, lamport) =
        (proposal.number, Digest(cx.state.vector().clone()), cx.state.lamport());
    cx.defer(FollowUp::SendDurably(peer, StrongMessage::Consent { number, held, lamport }));
}

/// Lets this member write again if it has fenced itself for a recovery that cannot succeed. That is so if a peer's
/// ledger lists a voter that this member did not know: the initiator was then not the only voter.
pub(super) fn lift_recovery_fence(cx: &mut Context<'_>, peer_ledger: &Ledger) {
    let hard_state = &mut *cx.hard_state;
    // `fenced` is the epoch that this member waits for. In a mode switch that is the next epoch, whereas a recovery
    // skips at least one (`new_log_epoch`).
    let is_recovery_fence = hard_state.fenced.0 > hard_state.ledger.epoch.0.saturating_add(1);
    let known_voters: Vec<_> = hard_state.ledger.voter_set.values().copied().collect();
    if is_recovery_fence && !peer_ledger.voter_set.values().all(|node| known_voters.contains(node))
    {
        hard_state.fence(Epoch(0), &[]);
    }
}

/// Completes the other kind of recovery, from the loss of a quorum (`quorumor recover`, see `generation`). Starts the
/// log of the new generation, with this node as the only voter.
pub(crate) fn begin_recovered_log(cx: &mut Context<'_>, mode: Mode) {
    // The log begins in a strong epoch, which is odd. Eventual mode resumes in the epoch after it.
    let log_epoch = Epoch(cx.state.epoch().0 | 1);
    let epoch = Epoch(log_epoch.0.saturating_add(u32::from(mode == Mode::Eventual)));
    // The log's time must not be earlier than the time up to which keys have already expired.
    let ledger = &mut cx.hard_state.ledger;
    ledger.wall = ledger.wall.max(cx.state.store().expiry_watermark());
    begin_log_alone(cx, log_epoch, epoch);
}
