//! Recovers a cluster whose only voter has lost its records.
//!
//! If a sole voter loses its records or resyncs, no majority is left to add it again. But it
//! knows that no log can continue without it, so it bootstraps a new voter set that *succeeds* the old one.
//!
//! 1. Once every active member is reachable, it fences them and asks what they hold, as a mode switch does. A member that
//!    knows of other voters or a later epoch says so instead of consenting.
//! 2. It fetches what it lacks. The union is the base.
//! 3. It begins a later epoch of the same mode, under an initial configuration that names its predecessors. The others adopt it.
//!
//! Invariants:
//! - All active members are asked, including those that the others name. An unreachable one blocks until it is retired.
//! - A member that knows of another voter does not adopt the new set. If all who were asked are out of date, there are two
//!   clusters, which stay apart and say so.
//! - No stamp or dot is reused: the new epoch is beyond any that the old log can have begun, and the log has a new origin.
//! - Writes that only the voter held, and still holds, survive its resync.
//! - It asks only after it has durably given up its old voter id.
//!
//! Writes that no member holds are lost: a single voter tolerates no disk failure.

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
use crate::protocol::strong::LOOK_INTERVAL;
use crate::protocol::strong::context::{Answers, Context, Next, View, join, note_answer};
use crate::protocol::strong::event::Effect;
use crate::protocol::wire::ledger::Extension;
use crate::protocol::wire::ledger::{InitialConfig, Ledger, Opened, log_origin};
use crate::protocol::wire::strong_message::{Proposal, StrongEvent, StrongMessage};

/// How many predecessors an initial configuration names at most, since every handshake carries them all. A member
/// of an older group is treated as part of another cluster.
const SUCCEEDED_MAX: usize = 64;

/// A recovery that this node is running.
#[derive(Debug)]
pub(super) struct VoterRecovery {
    proposal: Proposal,
    answers: Answers,
    asked: Option<Time>,
}

impl VoterRecovery {
    /// Returns the members that have not answered yet.
    fn waits_for(&self) -> Vec<NodeId> {
        let members = self.proposal.members.iter().copied();
        members.filter(|node| !self.answers.contains_key(node)).collect()
    }
}

/// Returns a strong epoch later than any that the old group can have begun, given the last known `epoch`. The lost
/// voter may have begun the next one without notifying any member.
fn log_after(epoch: Epoch) -> Option<Epoch> {
    epoch.0.checked_add(2).map(|later| Epoch(later | 1))
}

/// Returns the first epoch of a group whose log has the epoch `log`.
fn begins_at(log: Epoch, mode: Mode) -> Option<Epoch> {
    match mode {
        Mode::Strong => Some(log),
        // Act as if strong mode had begun and ended, so that the members' data is the base.
        Mode::Eventual => log.0.checked_add(1).map(Epoch),
    }
}

impl Voters {
    /// Returns the members that this node waits for after it has lost the only vote.
    pub(super) fn bereft_waits_for(&self, view: View<'_>) -> Vec<NodeId> {
        match &self.voter_recovery {
            Some(voter_recovery) => voter_recovery.waits_for(),
            None if view.has_lost_only_vote() => {
                let members = view.members_without(&[]);
                members.into_iter().filter(|node| !view.is_open_to(*node)).collect()
            }
            None => Vec::new(),
        }
    }

    /// Starts or continues a recovery.
    pub(crate) fn poll_voter_recovery(&mut self, cx: &mut Context<'_>) {
        if !cx.view().has_lost_only_vote() || cx.roster.is_leaving() {
            self.voter_recovery = None;
            self.lacking.clear();
            return;
        }
        let members = cx.view().members_without(&[]);
        let duty = if members.len() > 1 { Duty::Vouch } else { Duty::Consensus };
        if !cx.state.may(duty) || cx.standing.left_out {
            self.voter_recovery = None;
            return self.tell_lacking(cx);
        }
        if !self.proposes_to(cx.view(), &members) && !self.propose_voter_recovery(cx, members) {
            return self.tell_lacking(cx);
        }
        let Some(voter_recovery) = &mut self.voter_recovery else { return };
        let is_due = voter_recovery.asked.is_none_or(|at| cx.now.since(at) >= LOOK_INTERVAL);
        let have_all_answered = voter_recovery.waits_for().is_empty();
        if have_all_answered {
            let (base, lamport) = join(&voter_recovery.answers);
            if cx.state.has_all(&base) {
                return self.succeed(cx, lamport);
            }
        }
        if !is_due {
            return;
        }
        voter_recovery.asked = Some(cx.now);
        // Ask members that have answered too: they may have lost data since.
        let proposal = voter_recovery.proposal.clone();
        let own = cx.state.config().node;
        for node in proposal.members.iter().filter(|node| **node != own) {
            // Sync first, so that the old voter id cannot reappear after a member has been asked.
            cx.then(Next::SayDurably(*node, StrongMessage::Succeed(proposal.clone())));
        }
        if have_all_answered {
            cx.then(Next::Fetch(proposal.members));
        }
    }

    /// Reports the members that the recovery waits for, if they have changed.
    fn tell_lacking(&mut self, cx: &mut Context<'_>) {
        let nodes = self.bereft_waits_for(cx.view());
        if self.lacking != nodes {
            self.lacking.clone_from(&nodes);
            if !nodes.is_empty() {
                cx.output.tell_strong(StrongEvent::Bereft { nodes });
            }
        }
    }

    /// Whether the running proposal still matches the ledger and these members.
    fn proposes_to(&self, view: View<'_>, members: &[NodeId]) -> bool {
        let ledger = &view.standing.ledger;
        self.voter_recovery.as_ref().is_some_and(|voter_recovery| {
            let Proposal { after, members: asked, .. } = &voter_recovery.proposal;
            *after == (ledger.epoch, ledger.slot) && asked == members
        })
    }

    /// Starts a recovery, and returns whether it did. All members must be reachable, because each one stops writing
    /// from the request until the recovery ends.
    fn propose_voter_recovery(&mut self, cx: &mut Context<'_>, members: Vec<NodeId>) -> bool {
        self.voter_recovery = None;
        let ledger = &cx.standing.ledger;
        let (after, mode) = ((ledger.epoch, ledger.slot), ledger.mode());
        let epoch = log_after(ledger.epoch).and_then(|log| begins_at(log, mode));
        let (Some(initial_config), Some(epoch)) = (&cx.standing.initial_config, epoch) else {
            return false;
        };
        let group = initial_config.id;
        if !members.iter().all(|node| cx.view().is_open_to(*node)) {
            return false;
        }
        if cx.standing.voter.is_some() {
            cx.forget_voter(StrongEvent::Unseated);
        }
        cx.be_fenced(epoch, &members);
        let proposal = Proposal { number: cx.state.rng().u64(..), group, after, epoch, members };
        let answers =
            [(cx.state.config().node, (VersionVector::default(), cx.state.lamport()))].into();
        self.voter_recovery = Some(VoterRecovery { proposal, answers, asked: None });
        true
    }

    /// Begins the new group, once all active members are fenced and this node has their data.
    fn succeed(&mut self, cx: &mut Context<'_>, lamport: Lamport) {
        let Some(VoterRecovery { proposal: Proposal { epoch, .. }, .. }) =
            self.voter_recovery.take()
        else {
            return;
        };
        let Some(log) = log_after(cx.standing.ledger.epoch) else { return };
        cx.state.raise_lamport(lamport);
        begin_log_alone(cx, log, epoch);
    }

    /// Records a member's consent and version vector. Returns whether they answer the running proposal.
    pub(crate) fn receive_consent(
        &mut self,
        peer: NodeId,
        number: u64,
        held: VersionVector,
        lamport: Lamport,
    ) -> bool {
        let Some(VoterRecovery { proposal, answers, .. }) = &mut self.voter_recovery else {
            return false;
        };
        let was_asked = proposal.number == number && proposal.members.contains(&peer);
        if was_asked {
            note_answer(answers, peer, held, lamport);
        }
        was_asked
    }
}

/// Enters `epoch` as the only voter of a new group. Its log has the epoch `log` and starts from
/// what this node holds.
fn begin_log_alone(cx: &mut Context<'_>, log: Epoch, epoch: Epoch) {
    let old = std::mem::take(&mut cx.standing.ledger);
    let before = cx.standing.initial_config.clone();
    let wanted = before.as_ref().map_or(old.wanted, |before| before.wanted);
    let mut id = [0; 16];
    cx.state.rng().fill(&mut id);
    let voter = fresh_voter(cx, &old.voter_set);
    let voters: BTreeMap<_, _> = [(voter, cx.state.config().node)].into();
    let mut succeeds = before.map_or_else(Vec::new, |it| [it.succeeds, vec![it.id]].concat());
    succeeds.drain(..succeeds.len().saturating_sub(SUCCEEDED_MAX));
    let origin = log_origin(&id, log);
    let base = Digest(cx.state.vector().clone());
    let (lamport, level) = (cx.state.lamport(), cx.state.level().recorded());
    let extension = Extension::new(level, &old);
    let opened = Opened { epoch: log, base, lamport, origin, count: 0, extension };
    let standing = &mut *cx.standing;
    standing.ledger = Ledger {
        epoch,
        opened: Some(opened),
        voter_set: voters.clone(),
        wanted: old.wanted,
        wall: old.wall,
        replaced: old.replaced,
        ..Ledger::default()
    };
    standing.consent(InitialConfig { id, voters, wanted, succeeds });
    standing.begin_log(Some(voter));
    standing.forget_guests();
    cx.record_standing();
    cx.output.append.urgent = true;
    cx.output.tell_strong(StrongEvent::Succeeded { epoch });
    cx.then(Next::EnterEpoch);
    cx.log.poll_now(cx.now);
}

/// Handles a recovery proposal from the member that was the only voter.
pub(crate) fn receive_voter_recovery(cx: &mut Context<'_>, peer: NodeId, proposal: Proposal) {
    let standing = &*cx.standing;
    let ledger = &standing.ledger;
    let takes_part = |node: NodeId| proposal.members.contains(&node);
    let cannot_tell = !cx.state.may(Duty::Vouch) || standing.left_out;
    if !takes_part(cx.state.config().node) || !takes_part(peer) || cannot_tell {
        return;
    }
    let is_ours = standing.initial_config.as_ref().is_some_and(|ours| ours.id == proposal.group);
    let knows_more = (ledger.epoch, ledger.slot) > proposal.after
        || !ledger.voter_set.values().all(|node| *node == peer);
    // This node may have just become a voter, and may hold decisions that it voted for.
    let votes = cx.log.group().is_some_and(|it| it.members().contains(&it.voter()));
    if !is_ours || knows_more || votes || proposal.epoch <= ledger.epoch {
        return cx.emit(Effect::RequestHandshake(peer));
    }
    if standing.voter.is_some() {
        cx.forget_voter(StrongEvent::Unseated);
    }
    cx.be_fenced(proposal.epoch, &proposal.members);
    let (number, held, lamport) =
        (proposal.number, Digest(cx.state.vector().clone()), cx.state.lamport());
    cx.then(Next::SayDurably(peer, StrongMessage::Consent { number, held, lamport }));
}

/// Lifts a recovery's fence if a peer's ledger shows other voters, since that recovery cannot succeed.
pub(super) fn lift_fence(cx: &mut Context<'_>, theirs: &Ledger) {
    let standing = &mut *cx.standing;
    let next = standing.ledger.epoch.0.saturating_add(1);
    let founders: Vec<_> = standing.ledger.voter_set.values().copied().collect();
    if standing.fenced.0 > next && !theirs.voter_set.values().all(|node| founders.contains(node)) {
        standing.fence(Epoch(0), &[]);
    }
}

/// Ends a recovery: starts the log of the new generation, with this node as the only voter.
pub(crate) fn begin_recovered_log(cx: &mut Context<'_>, mode: Mode) {
    let log = Epoch(cx.state.epoch().0 | 1);
    let epoch = Epoch(log.0.saturating_add(u32::from(mode == Mode::Eventual)));
    let ledger = &mut cx.standing.ledger;
    ledger.wall = ledger.wall.max(cx.state.store().expiry_watermark());
    begin_log_alone(cx, log, epoch);
}
