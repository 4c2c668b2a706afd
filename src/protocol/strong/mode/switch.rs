//! The protocol that switches the mode without losing an acknowledged write.
//!
//! # Eventual to strong
//! One voter, the *driver*, checks that the members that take part are up, and proposes `Prepare`. Then it *fences*
//! each of them. A fenced member durably stops making local writes, holds client requests, accepts writes only from
//! fenced members, and replies with its version vector. The union of these vectors is the *base*. Next the voters
//! *drain*: each fetches its missing part of the base, makes it durable, and replies with the fingerprint of its cells.
//! Once a majority that includes the driver has replied with the same fingerprint, the driver proposes `Open`, which
//! begins the strong epoch.
//!
//! A member that joins meanwhile is not fenced, but holds client requests from its first handshake on. The base may
//! lack its earlier writes, so the driver aborts the switch if it learns of such a member before it proposes `Open`. It
//! always learns of a member that any fenced member had in its roster: roster entries are writes in the base, and the
//! driver fetches the base before `Open`. If the driver does not learn of the new member in time, the switch goes
//! ahead. The writes that this member made before its first handshake then merge afterwards as late writes (`late`).
//!
//! A member that `Prepare` leaves out is retired when the strong epoch begins, not before.
//!
//! # Strong to eventual
//! This takes one log entry. A member resumes local writes once it holds all of the log's writes.
//!
//! # When something fails
//! If the switch has not finished after a while, another voter drives it too, which is safe because every step is
//! idempotent. After a timeout a voter proposes `Abort`, which begins the next eventual epoch. If both `Open` and
//! `Abort` are proposed, the first in the log wins. A fenced member that is cut off stays fenced until it learns the
//! outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Switch;
use crate::protocol::gossip::Peers;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::POLL_INTERVAL;
use crate::protocol::strong::context::{
    Context, FollowUp, VectorReports, View, merge_reports, record_report,
};
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::voters::{Voters, fault_tolerance};
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Entry, Phase};
use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage};

/// How long the first voter in the voter set waits before it takes over an unfinished switch. The second waits twice as
/// long, and so on.
const DRIVER_TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// How long a driver waits for the log to decide its `Open` or `Abort` before it acts again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// On slow links, `DRIVER_TAKEOVER_DELAY` and `PROPOSAL_TIMEOUT` are extended for this many round trips.
const DRIVER_ROUND_TRIPS: u32 = 3;

/// How long a switch may take before it is aborted.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(15);

/// On slow links, `SWITCH_TIMEOUT` is extended for this many round trips: to fence, drain and open, and for a takeover.
const SWITCH_ROUND_TRIPS: u32 = 10;

/// How many members a draining voter fetches from at once.
const DRAIN_SOURCES_MAX: usize = 16;

/// How long an unfenced member may be away before the switch is aborted. Clients wait meanwhile, so this is just
/// long enough for a broken link to reconnect.
const AWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// A switch to strong mode, as seen by a voter. Every voter that follows the log has one, and aborts the switch when it
/// times out. It fences, drains and opens only from `starts_driving_at` on.
#[derive(Debug)]
pub(super) struct RunningSwitch {
    /// The strong epoch that the switch opens.
    epoch: Epoch,
    began_at: Time,
    /// When this voter starts to drive: at once if it proposed the switch, and otherwise after a takeover delay.
    starts_driving_at: Time,
    /// The fenced members' replies.
    fence_reports: VectorReports,
    stage: Stage,
    /// When this voter last proposed `Open` or `Abort`.
    proposed_at: Option<Time>,
    /// The members that caused the abort, as far as this voter knows.
    blockers: Option<Vec<NodeId>>,
}

/// A fenced voter's progress in draining.
#[derive(Debug, Default)]
pub(super) struct DrainProgress {
    /// The unanswered drain request: its driver, the upcoming epoch and the base to fetch.
    request: Option<(NodeId, Epoch, VersionVector)>,
    /// When this voter last opened rounds to fetch the base.
    fetched_at: Option<Time>,
}

/// The stage that a switch has reached.
#[derive(Debug)]
enum Stage {
    /// Not all members have answered their fence.
    Fencing,
    /// The voters fetch the base.
    Draining(Draining),
}

/// The base of a switch, and the voters that hold it.
#[derive(Debug)]
struct Draining {
    base: Digest,
    /// The hash of `base`, by which a `Drained` reply names it.
    base_hash: DigestHash,
    /// The greatest Lamport counter of the fenced members.
    lamport: Lamport,
    /// The voters that hold the base durably, each with the fingerprint of its cells.
    drained: BTreeMap<NodeId, Fingerprint>,
}

impl DrainProgress {
    pub(super) fn is_draining(&self) -> bool {
        self.request.is_some()
    }
}

impl Switch {
    /// Returns the members that this node waits for. During a switch, they are those that have yet to fence or drain.
    /// Otherwise they are those needed to create the first voter set, to replace lost voters, or to start a new cluster
    /// in strong mode (see the module `start`).
    pub(crate) fn waits_for(&self, view: View<'_>, voters: &Voters) -> Vec<NodeId> {
        let ledger = &view.hard_state.ledger;
        let (Phase::Preparing { members, .. }, Some(running_switch)) =
            (&ledger.phase, &self.running_switch)
        else {
            let waits_for = voters.waits_for(view);
            return if waits_for.is_empty() {
                self.start_waits_for(view, voters)
            } else {
                waits_for
            };
        };
        let unfenced =
            members.iter().filter(|node| !running_switch.fence_reports.contains_key(node));
        match &running_switch.stage {
            // Another voter drives, so this one does not know who is missing.
            Stage::Fencing if running_switch.fence_reports.is_empty() => Vec::new(),
            Stage::Fencing => unfenced.copied().collect(),
            Stage::Draining(Draining { drained, .. }) => ledger
                .voter_set
                .values()
                .filter(|node| !drained.contains_key(node))
                .copied()
                .collect(),
        }
    }

    /// Takes the driver's next step: requests the missing fences, or aborts a switch that has timed out or cannot
    /// finish. Returns the switch's members if this voter drives and the caller should go on to `request_drains` and
    /// `open_if_drained`.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> Option<Vec<NodeId>> {
        let Phase::Preparing { members, .. } = cx.hard_state.ledger.phase.clone() else {
            return None;
        };
        if !cx.log.follows(cx.hard_state) {
            return None;
        }
        // After a restart the ledger has the switch, but this voter's `RunningSwitch` must be created again.
        if self.running_switch.is_none()
            && self.on_prepared(cx.hard_state, cx.gossip.peers(), cx.now)
        {
            cx.log.poll_now(cx.now);
        }
        let running_switch = self.running_switch.as_ref()?;
        let epoch = running_switch.epoch;
        // The extra time per round trip on slow links.
        let slack = cx.gossip.peers().slack.times(1, cx.now);
        let proposal_timeout = PROPOSAL_TIMEOUT + DRIVER_ROUND_TRIPS * slack;
        let has_recent_proposal =
            running_switch.proposed_at.is_some_and(|at| cx.now.since(at) < proposal_timeout);
        let (transfers, deadline) = (
            cx.state.transfers(),
            running_switch.began_at + SWITCH_TIMEOUT + SWITCH_ROUND_TRIPS * slack,
        );
        // The deadline is extended while the shard's large values are being transferred. Fenced members make no writes,
        // so any such transfer is part of the drain.
        if transfers.is_overdue(deadline, transfers.progressed_at(), cx.now) {
            if !has_recent_proposal {
                self.propose_end(cx, &Entry::Abort { epoch });
            }
            return None;
        }
        if running_switch.starts_driving_at > cx.now || has_recent_proposal {
            return None;
        }
        if self.abort_if_members_joined(cx) {
            return None;
        }
        let running_switch = self.running_switch.as_ref()?;
        let unfenced: Vec<_> = members
            .iter()
            .copied()
            .filter(|node| !running_switch.fence_reports.contains_key(node))
            .collect();
        let is_away = |node: &NodeId| {
            cx.gossip.peers().live(*node).is_none()
                && cx
                    .roster
                    .absent_since(*node)
                    .is_some_and(|since| cx.now.since(since) >= AWAY_TIMEOUT)
        };
        let away_members: Vec<_> = unfenced.iter().copied().filter(is_away).collect();
        if !away_members.is_empty() {
            cx.output.emit_strong(StrongEvent::Away { nodes: away_members.clone() });
            self.abort_switch(cx, away_members);
            return None;
        }
        for node in unfenced {
            let fence = StrongMessage::Fence { epoch, members: members.clone() };
            cx.defer(FollowUp::Send(node, fence));
        }
        Some(members)
    }

    /// Aborts the switch if there are members that it neither fences nor leaves out, since the base would miss their
    /// acknowledged writes. Returns whether it aborted.
    fn abort_if_members_joined(&mut self, cx: &mut Context<'_>) -> bool {
        let nodes = unplanned_members(cx.view());
        if nodes.is_empty() || self.running_switch.is_none() {
            return false;
        }
        cx.output.emit_strong(StrongEvent::Joined { nodes: nodes.clone() });
        self.abort_switch(cx, nodes);
        true
    }

    /// Proposes to abort the switch, because these members block it.
    fn abort_switch(&mut self, cx: &mut Context<'_>, blockers: Vec<NodeId>) {
        let Some(running_switch) = &mut self.running_switch else { return };
        running_switch.blockers = Some(blockers);
        let epoch = running_switch.epoch;
        self.propose_end(cx, &Entry::Abort { epoch });
    }

    /// Proposes `entry`, which is the `Open` or `Abort` that ends the switch.
    fn propose_end(&mut self, cx: &mut Context<'_>, entry: &Entry<'_>) {
        if cx.log.propose_entry(cx.now, entry)
            && let Some(running_switch) = &mut self.running_switch
        {
            running_switch.proposed_at = Some(cx.now);
        }
    }

    /// Records a member's reply to its fence, with the version vector that it holds.
    pub(crate) fn receive_fenced(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        vector: VersionVector,
        lamport: Lamport,
    ) {
        let Phase::Preparing { members, .. } = &cx.hard_state.ledger.phase else { return };
        let members = members.clone();
        let Some(running_switch) = &mut self.running_switch else { return };
        if running_switch.epoch != epoch
            || !members.contains(&peer)
            || !matches!(running_switch.stage, Stage::Fencing)
        {
            return;
        }
        record_report(&mut running_switch.fence_reports, peer, vector, lamport);
        self.request_drains(cx, &members);
    }

    /// Once all members are fenced, computes the base and asks the voters that have not drained to do so.
    pub(crate) fn request_drains(&mut self, cx: &mut Context<'_>, members: &[NodeId]) {
        let voters: Vec<_> = cx.hard_state.ledger.voter_set.values().copied().collect();
        let Some(running_switch) = &mut self.running_switch else { return };
        if !members.iter().all(|node| running_switch.fence_reports.contains_key(node)) {
            return;
        }
        if let Stage::Fencing = running_switch.stage {
            let (base, lamport) = merge_reports(&running_switch.fence_reports);
            let (base_hash, drained) = (DigestHash::of(&base), BTreeMap::new());
            running_switch.stage =
                Stage::Draining(Draining { base: Digest(base), base_hash, lamport, drained });
        }
        let Stage::Draining(Draining { base, drained, .. }) = &running_switch.stage else { return };
        let epoch = running_switch.epoch;
        let undrained: Vec<_> = voters
            .into_iter()
            .filter(|node| members.contains(node) && !drained.contains_key(node))
            .collect();
        for node in undrained {
            let drain = StrongMessage::Drain { epoch, base: base.clone() };
            cx.defer(FollowUp::Send(node, drain));
        }
    }

    /// Records that a voter holds the base. Aborts the switch if the voters' fingerprints differ, because they would
    /// compute different results from the same log.
    pub(crate) fn receive_drained(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        drained_base_hash: DigestHash,
        fingerprint: Fingerprint,
    ) {
        let is_voter = cx.hard_state.ledger.voter_of(peer).is_some();
        let Some(running_switch) = &mut self.running_switch else { return };
        let Stage::Draining(Draining { base_hash: hash, drained, .. }) = &mut running_switch.stage
        else {
            return;
        };
        if running_switch.epoch != epoch
            || *hash != drained_base_hash
            || !is_voter
            || running_switch.proposed_at.is_some()
        {
            return;
        }
        drained.insert(peer, fingerprint);
        if drained.values().any(|other| *other != fingerprint) {
            cx.output.emit_strong(StrongEvent::Differing);
            return self.abort_switch(cx, Vec::new());
        }
        self.open_if_drained(cx);
    }

    /// Proposes `Open` once a majority has drained. This voter must be among them, so that it knows every member
    /// that a fenced member knew of.
    pub(crate) fn open_if_drained(&mut self, cx: &mut Context<'_>) {
        let majority = cx.hard_state.ledger.majority();
        let Some(RunningSwitch { epoch, stage: Stage::Draining(draining), .. }) =
            &self.running_switch
        else {
            return;
        };
        let Draining { base, lamport, drained, .. } = draining;
        let Some(fingerprint) = drained.get(&cx.state.config().node).copied() else { return };
        if drained.len() < majority {
            return;
        }
        let (epoch, base, lamport) = (*epoch, base.clone(), *lamport);
        if !self.abort_if_members_joined(cx) {
            let level = cx.state.level().recorded();
            self.propose_end(cx, &Entry::Open { epoch, base, lamport, fingerprint, level });
        }
    }

    /// Handles the driver's request to fetch `base`. Only a voter that is fenced for `epoch` accepts it.
    pub(crate) fn receive_drain(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        base: VersionVector,
    ) {
        let hard_state = &*cx.hard_state;
        if hard_state.fenced != epoch || epoch <= cx.state.epoch() || hard_state.voter.is_none() {
            return;
        }
        self.drain_progress.request = Some((peer, epoch, base));
        self.poll_drain(cx);
    }

    /// Fetches the base for a pending drain request, and replies once it is complete.
    pub(crate) fn poll_drain(&mut self, cx: &mut Context<'_>) {
        let Some((peer, epoch, base)) = &self.drain_progress.request else { return };
        let (peer, epoch) = (*peer, *epoch);
        if cx.state.may(Duty::Consensus) && cx.state.vector().covers(base) {
            let base_hash = DigestHash::of(base);
            self.drain_progress.request = None;
            let fingerprint = cx.state.store().clients_fingerprint();
            let drained = StrongMessage::Drained { epoch, base: base_hash, fingerprint };
            return cx.defer(FollowUp::SendDurably(peer, drained));
        }
        let fetched_at = self.drain_progress.fetched_at;
        let fetch_interval = 2 * POLL_INTERVAL;
        if fetched_at.is_some_and(|at| cx.now.since(at) < fetch_interval) {
            return;
        }
        self.drain_progress.fetched_at = Some(cx.now);
        let members = cx.hard_state.fenced_with.iter().copied();
        let members: Vec<_> =
            members.filter(|node| cx.gossip.peers().live(*node).is_some()).collect();
        for node in members.into_iter().take(DRAIN_SOURCES_MAX) {
            cx.gossip.open_round(cx.state, cx.now, node, cx.output);
        }
    }

    /// Begins to track the switch that the log has prepared, and decides when this voter drives it. Returns false if
    /// there is no such switch.
    pub(crate) fn on_prepared(&mut self, hard_state: &HardState, peers: &Peers, now: Time) -> bool {
        let ledger = &hard_state.ledger;
        let Phase::Preparing { by, .. } = &ledger.phase else { return false };
        let Some(epoch) = ledger.epoch.0.checked_add(1).map(Epoch) else { return false };
        let own_id = hard_state.voter;
        let rank = ledger.voter_set.keys().position(|voter| Some(*voter) == own_id).unwrap_or(0);
        let delay = if own_id == Some(*by) {
            Duration::ZERO
        } else {
            let delay_per_rank = DRIVER_TAKEOVER_DELAY + peers.slack.times(DRIVER_ROUND_TRIPS, now);
            // A rank always fits in a `u32`. The fallback only has to be small enough not to overflow.
            delay_per_rank * (1 + u32::try_from(rank).unwrap_or(u32::MAX / 8))
        };
        self.running_switch = Some(RunningSwitch {
            epoch,
            began_at: now,
            starts_driving_at: now + delay,
            fence_reports: BTreeMap::new(),
            stage: Stage::Fencing,
            proposed_at: None,
            blockers: None,
        });
        for request in &mut self.requests.waiting {
            // Several switches may have been proposed, and the log has decided this one. A request that asks for the
            // same shares this switch's outcome. Any other request stops waiting for the log, and is handled like one
            // that arrives during the switch.
            request.awaits_log = request.order.refusal_during_switch(ledger).is_none();
        }
        true
    }

    /// Records the members that caused an abort, unless this voter has proposed the abort and knows the cause already.
    pub(crate) fn record_blockers(&mut self, nodes: Vec<NodeId>) {
        if let Some(running_switch) = &mut self.running_switch {
            running_switch.blockers.get_or_insert(nodes);
        }
    }

    /// Ends the switch in progress and answers its requests, because a new epoch has begun. In strong mode, also logs
    /// who votes, apart from the members that the switch has `left_out`.
    pub(crate) fn on_new_epoch(&mut self, cx: &mut Context<'_>, left_out: &[(NodeId, u64)]) {
        let blockers = self
            .running_switch
            .take()
            .and_then(|running_switch| running_switch.blockers)
            .unwrap_or_default();
        self.drain_progress = DrainProgress::default();
        self.finish_requests(cx, &blockers);
        if cx.hard_state.is_strong_mode() {
            let voters = cx.hard_state.ledger.voter_set.values();
            let voters = voters.filter(|voter| left_out.iter().all(|(node, _)| node != *voter));
            let names: Vec<_> = voters.map(|node| cx.roster.label(*node)).collect();
            let tolerance = fault_tolerance(names.len());
            cx.state.notify(Notice::Info(format!("voters: {}; {tolerance}", names.join(", "))));
        }
    }
}

/// Returns the active members that the switch neither fences nor leaves out. They joined after `Prepare`, or this node
/// learned of them only while it drained.
fn unplanned_members(view: View<'_>) -> Vec<NodeId> {
    let Phase::Preparing { members, without, .. } = &view.hard_state.ledger.phase else {
        return Vec::new();
    };
    let is_planned = |node: &NodeId| {
        members.contains(node) || without.iter().any(|(left_out, _)| left_out == node)
    };
    view.members_without(&[]).into_iter().filter(|node| !is_planned(node)).collect()
}

/// Handles the driver's fence: stops this member's writes, and reports its version vector once the fence is on disk.
pub(crate) fn receive_fence(
    cx: &mut Context<'_>,
    peer: NodeId,
    epoch: Epoch,
    members: Vec<NodeId>,
) {
    let next = cx.state.epoch().0.checked_add(1).map(Epoch);
    let takes_part = members.contains(&cx.state.config().node) && members.contains(&peer);
    if next != Some(epoch) || !takes_part || !cx.state.may(Duty::Consensus) {
        return;
    }
    // In eventual mode, lost voters can be replaced by a new consensus group (`voters::replacement`). The old group or
    // a rival replacement may still be running, and two groups must not both open this epoch. So once this member's
    // group has replaced another, it accepts a fence only from that group's voters. It asks any other sender for a
    // handshake, which settles which group survives.
    if !cx.hard_state.ledger.replaced.is_empty() && !cx.view().is_voter(peer) {
        return cx.emit(Effect::RequestHandshake(peer));
    }
    cx.fence(epoch, &members);
    let held = Digest(cx.state.vector().clone());
    let lamport = cx.state.lamport();
    cx.defer(FollowUp::SendDurably(peer, StrongMessage::Fenced { epoch, held, lamport }));
}
