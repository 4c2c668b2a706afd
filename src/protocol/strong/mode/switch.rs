//! The switch of the mode, in a way that loses nothing that was acknowledged.
//!
//! # Eventual to strong
//! A voter *drives*. It checks that all members can be reached, and asks the log to *prepare*. Then it
//! asks every member for its *fence*: from then on the member makes no more writes of its own, durably,
//! holds what clients ask, and takes writes from fenced members only; it answers with what it holds.
//! The join of the answers is the *base*. The voters *drain*: they fetch what they lack of it, and say
//! so when it is durable, with the fingerprint of their cells. Once a majority has, and the
//! fingerprints agree, the log *opens* the strong epoch.
//!
//! A member that joins meanwhile is in no fence. It holds its requests as soon as it has met anybody, and
//! the switch is given up if the voter that drives knows of such a member before it opens. It has drained
//! by then, so it knows of all that any member knew of when it was fenced. What a node has written before
//! it met anybody is a late write (`late`).
//!
//! A member that is left out by name is retired when the strong epoch begins, not before.
//!
//! # Strong to eventual
//! One entry of the log. A member makes writes of its own once it holds all that the log has written.
//!
//! # When something fails
//! If the voter that drives says nothing for a while, another drives: every step can be repeated. If
//! all takes too long, the log gives the switch up, and the next eventual epoch begins. Whichever of
//! opening and giving up comes first in the log holds. A member that is cut off while it is fenced
//! stays so until it hears how it ended.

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
use crate::protocol::strong::LOOK_INTERVAL;
use crate::protocol::strong::context::{Answers, Context, Next, View, join, note_answer};
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::voters::Voters;
use crate::protocol::wire::ledger::{Entry, Phase};
use crate::protocol::wire::standing::Standing;
use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage};

/// After how long without an end another voter drives a switch; twice as long for the next, and so on.
const TAKEOVER: Duration = Duration::from_secs(3);

/// After how long a switch is given up.
const PATIENCE: Duration = Duration::from_secs(15);

/// How many round trips a switch may take on slow links: fence, drain and open, and a takeover.
const ROUND_TRIPS_MAX: u32 = 10;

/// With how many members a voter that drains opens a round at once.
const DRAINED_FROM_MAX: usize = 16;

/// How long a member that has not answered may be away before the switch is given up, since clients wait
/// meanwhile: long enough for a link that has broken to come back.
const AWAY_PATIENCE: Duration = Duration::from_secs(1);

/// A switch that this voter drives, or watches.
#[derive(Debug)]
pub(super) struct Drive {
    epoch: Epoch,
    began: Time,
    /// From when on this voter drives.
    drives_at: Time,
    answers: Answers,
    stage: Stage,
    proposed: Option<Time>,
    /// The members for which it is given up, as far as this voter knows.
    in_the_way: Option<Vec<NodeId>>,
}

/// What a fenced member was asked.
#[derive(Debug, Default)]
pub(super) struct Fencing {
    drain: Option<(NodeId, Epoch, VersionVector)>,
    rounds: Option<Time>,
}

/// How far a switch has come.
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
    hash: DigestHash,
    lamport: Lamport,
    drained: BTreeMap<NodeId, Fingerprint>,
}

impl Fencing {
    pub(super) fn waits(&self) -> bool {
        self.drain.is_some()
    }
}

impl Switch {
    /// For whom this member waits: for the switch that it drives, to found a group or to succeed one.
    pub(crate) fn waits_for(&self, view: View<'_>, voters: &Voters) -> Vec<NodeId> {
        let ledger = &view.standing.ledger;
        let (Phase::Preparing { members, .. }, Some(drive)) = (&ledger.phase, &self.drive) else {
            let waits_for = voters.waits_for(view);
            return if waits_for.is_empty() {
                self.start_waits_for(view, voters)
            } else {
                waits_for
            };
        };
        let fenced = members.iter().filter(|node| !drive.answers.contains_key(node));
        match &drive.stage {
            // Another voter drives.
            Stage::Fencing if drive.answers.is_empty() => Vec::new(),
            Stage::Fencing => fenced.copied().collect(),
            Stage::Draining(Draining { drained, .. }) => ledger
                .voter_set
                .values()
                .filter(|node| !drained.contains_key(node))
                .copied()
                .collect(),
        }
    }

    /// Asks for the fences that are missing, or gives the switch up. Returns the members if the switch goes on.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> Option<Vec<NodeId>> {
        let Phase::Preparing { members, .. } = cx.standing.ledger.phase.clone() else {
            return None;
        };
        if !cx.log.follows(cx.standing) {
            return None;
        }
        // After a restart there is no drive yet.
        if self.drive.is_none() && self.prepare_begins(cx.standing, cx.gossip.peers(), cx.now) {
            cx.log.poll_now(cx.now);
        }
        let drive = self.drive.as_ref()?;
        let epoch = drive.epoch;
        let slack = cx.gossip.peers().slack.times(1, cx.now);
        let waited =
            drive.proposed.is_some_and(|at| cx.now.since(at) < Duration::from_secs(1) + 3 * slack);
        if cx.now.since(drive.began) >= PATIENCE + ROUND_TRIPS_MAX * slack {
            if !waited {
                self.propose_end(cx, &Entry::Abort { epoch });
            }
            return None;
        }
        if drive.drives_at > cx.now || waited {
            return None;
        }
        if self.give_up_uncovered(cx) {
            return None;
        }
        let drive = self.drive.as_ref()?;
        let lacking: Vec<_> =
            members.iter().copied().filter(|node| !drive.answers.contains_key(node)).collect();
        let is_away = |node: &NodeId| {
            cx.gossip.peers().live(*node).is_none()
                && cx
                    .roster
                    .away_since(*node)
                    .is_some_and(|since| cx.now.since(since) >= AWAY_PATIENCE)
        };
        let nodes: Vec<_> = lacking.iter().copied().filter(is_away).collect();
        if !nodes.is_empty() {
            cx.output.tell_strong(StrongEvent::Away { nodes: nodes.clone() });
            self.give_up_switch(cx, nodes);
            return None;
        }
        for node in lacking {
            let fence = StrongMessage::Fence { epoch, members: members.clone() };
            cx.then(Next::Say(node, fence));
        }
        Some(members)
    }

    /// Gives the switch up if there are members that it does not cover: what they acknowledge would not
    /// count. Says whether it did.
    fn give_up_uncovered(&mut self, cx: &mut Context<'_>) -> bool {
        let nodes = uncovered(cx.view());
        if nodes.is_empty() || self.drive.is_none() {
            return false;
        }
        cx.output.tell_strong(StrongEvent::Joined { nodes: nodes.clone() });
        self.give_up_switch(cx, nodes);
        true
    }

    /// Has the log give the switch up, since these members are in the way.
    fn give_up_switch(&mut self, cx: &mut Context<'_>, nodes: Vec<NodeId>) {
        let Some(drive) = &mut self.drive else { return };
        drive.in_the_way = Some(nodes);
        let epoch = drive.epoch;
        self.propose_end(cx, &Entry::Abort { epoch });
    }

    fn propose_end(&mut self, cx: &mut Context<'_>, entry: &Entry<'_>) {
        if cx.log.propose_entry(cx.now, entry)
            && let Some(drive) = &mut self.drive
        {
            drive.proposed = Some(cx.now);
        }
    }

    pub(crate) fn receive_fenced(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        held: VersionVector,
        lamport: Lamport,
    ) {
        let Phase::Preparing { members, .. } = &cx.standing.ledger.phase else { return };
        let members = members.clone();
        let Some(drive) = &mut self.drive else { return };
        if drive.epoch != epoch
            || !members.contains(&peer)
            || !matches!(drive.stage, Stage::Fencing)
        {
            return;
        }
        note_answer(&mut drive.answers, peer, held, lamport);
        self.drain(cx, &members);
    }

    /// Once all members are fenced, has the voters drain.
    pub(crate) fn drain(&mut self, cx: &mut Context<'_>, members: &[NodeId]) {
        let voters: Vec<_> = cx.standing.ledger.voter_set.values().copied().collect();
        let Some(drive) = &mut self.drive else { return };
        if !members.iter().all(|node| drive.answers.contains_key(node)) {
            return;
        }
        if let Stage::Fencing = drive.stage {
            let (base, lamport) = join(&drive.answers);
            let (hash, drained) = (DigestHash::of(&base), BTreeMap::new());
            drive.stage = Stage::Draining(Draining { base: Digest(base), hash, lamport, drained });
        }
        let Stage::Draining(Draining { base, drained, .. }) = &drive.stage else { return };
        let epoch = drive.epoch;
        let lacking: Vec<_> = voters
            .into_iter()
            .filter(|node| members.contains(node) && !drained.contains_key(node))
            .collect();
        for node in lacking {
            let drain = StrongMessage::Drain { epoch, base: base.clone() };
            cx.then(Next::Say(node, drain));
        }
    }

    pub(crate) fn receive_drained(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        base: DigestHash,
        fingerprint: Fingerprint,
    ) {
        let is_voter = cx.standing.ledger.voter_of(peer).is_some();
        let Some(drive) = &mut self.drive else { return };
        let Stage::Draining(Draining { hash, drained, .. }) = &mut drive.stage else { return };
        if drive.epoch != epoch || *hash != base || !is_voter || drive.proposed.is_some() {
            return;
        }
        drained.insert(peer, fingerprint);
        if drained.values().any(|other| *other != fingerprint) {
            cx.output.tell_strong(StrongEvent::Differing);
            return self.give_up_switch(cx, Vec::new());
        }
        self.open(cx);
    }

    /// Opens the strong epoch, if a majority has drained and this voter is among them: from then on it
    /// knows of every member that a fenced one knew of.
    pub(crate) fn open(&mut self, cx: &mut Context<'_>) {
        let majority = cx.standing.ledger.majority();
        let Some(Drive { epoch, stage: Stage::Draining(draining), .. }) = &self.drive else {
            return;
        };
        let Draining { base, lamport, drained, .. } = draining;
        let Some(fingerprint) = drained.get(&cx.state.config().node).copied() else { return };
        if drained.len() < majority {
            return;
        }
        let (epoch, base, lamport) = (*epoch, base.clone(), *lamport);
        if !self.give_up_uncovered(cx) {
            let level = cx.state.level().recorded();
            self.propose_end(cx, &Entry::Open { epoch, base, lamport, fingerprint, level });
        }
    }

    pub(crate) fn receive_drain(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        base: VersionVector,
    ) {
        let standing = &*cx.standing;
        if standing.fenced != epoch || epoch <= cx.state.epoch() || standing.voter.is_none() {
            return;
        }
        self.fencing.drain = Some((peer, epoch, base));
        self.look_at_fence(cx);
    }

    /// Answers a voter that asked to drain, once all of it is here.
    pub(crate) fn look_at_fence(&mut self, cx: &mut Context<'_>) {
        let Some((peer, epoch, base)) = &self.fencing.drain else { return };
        let (peer, epoch) = (*peer, *epoch);
        if cx.state.may(Duty::Consensus) && cx.state.vector().covers(base) {
            let base = DigestHash::of(base);
            self.fencing.drain = None;
            let fingerprint = cx.state.store().clients_fingerprint();
            let drained = StrongMessage::Drained { epoch, base, fingerprint };
            return cx.then(Next::SayDurably(peer, drained));
        }
        let asked = self.fencing.rounds;
        if asked.is_some_and(|at| cx.now.since(at) < 2 * LOOK_INTERVAL) {
            return;
        }
        self.fencing.rounds = Some(cx.now);
        let members = cx.standing.fenced_with.iter().copied();
        let members: Vec<_> =
            members.filter(|node| cx.gossip.peers().live(*node).is_some()).collect();
        for node in members.into_iter().take(DRAINED_FROM_MAX) {
            cx.gossip.open_round(cx.state, cx.now, node, cx.output);
        }
    }

    /// The log has prepared a switch. Returns whether there is one to drive.
    pub(crate) fn prepare_begins(&mut self, standing: &Standing, peers: &Peers, now: Time) -> bool {
        let ledger = &standing.ledger;
        let Phase::Preparing { by, .. } = &ledger.phase else { return false };
        let Some(epoch) = ledger.epoch.0.checked_add(1).map(Epoch) else { return false };
        let own = standing.voter;
        let rank = ledger.voter_set.keys().position(|voter| Some(*voter) == own).unwrap_or(0);
        let pause = match own == Some(*by) {
            true => Duration::ZERO,
            false => {
                (TAKEOVER + peers.slack.times(3, now))
                    * (1 + u32::try_from(rank).unwrap_or(u32::MAX / 8))
            }
        };
        self.drive = Some(Drive {
            epoch,
            began: now,
            drives_at: now + pause,
            answers: BTreeMap::new(),
            stage: Stage::Fencing,
            proposed: None,
            in_the_way: None,
        });
        for request in &mut self.requests.waiting {
            // Of several that were proposed the first has come to pass.
            request.begun = request.order.refused_by(ledger).is_none();
        }
        true
    }

    /// Takes note of the members for which a switch was given up, unless it has named others.
    pub(crate) fn blame(&mut self, nodes: Vec<NodeId>) {
        if let Some(drive) = &mut self.drive {
            drive.in_the_way.get_or_insert(nodes);
        }
    }

    /// An epoch has begun, which ends the switch that was under way.
    pub(crate) fn end_epoch(&mut self, cx: &mut Context<'_>) {
        let in_the_way = self.drive.take().and_then(|drive| drive.in_the_way).unwrap_or_default();
        self.fencing = Fencing::default();
        self.requests_end(cx, &in_the_way);
    }
}

/// Members that take part and are neither fenced nor left out: they have joined since, or came to be
/// known here by what others had heard before their fences.
fn uncovered(view: View<'_>) -> Vec<NodeId> {
    let Phase::Preparing { members, without, .. } = &view.standing.ledger.phase else {
        return Vec::new();
    };
    let is_covered =
        |node: &NodeId| members.contains(node) || without.iter().any(|(out, _)| out == node);
    view.members_without(&[]).into_iter().filter(|node| !is_covered(node)).collect()
}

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
    // Voters that were replaced, or a rival replacement, must not open the same epoch.
    if !cx.standing.ledger.replaced.is_empty() && !cx.view().votes(peer) {
        return cx.emit(Effect::RequestHandshake(peer));
    }
    cx.be_fenced(epoch, &members);
    let held = Digest(cx.state.vector().clone());
    let lamport = cx.state.lamport();
    cx.then(Next::SayDurably(peer, StrongMessage::Fenced { epoch, held, lamport }));
}
