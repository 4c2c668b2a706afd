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
//! it met anybody is a matter of `orphans`.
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

use super::{LOOK_INTERVAL, StrongEvent, Word};
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::store::Fingerprint;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::{Entry, Phase};

/// After how long without an end another voter drives a switch; twice as long for the next, and so on.
const TAKEOVER: Duration = Duration::from_secs(3);

/// After how long a switch is given up.
const PATIENCE: Duration = Duration::from_secs(15);

/// How many round trips a switch may take on slow links: fence, drain and open, and a takeover.
const ROUND_TRIPS_MAX: u32 = 10;

/// With how many members a voter that drains opens a round at once.
const DRAINED_FROM_MAX: usize = 16;

/// What fenced members hold, and their counters.
pub(crate) type Answers = BTreeMap<NodeId, (VersionVector, Lamport)>;

/// What all of them hold together, and the greatest counter.
pub(crate) fn join(answers: &Answers) -> (VersionVector, Lamport) {
    let (mut base, mut lamport) = (VersionVector::default(), Lamport(0));
    for (held, theirs) in answers.values() {
        base.merge(held);
        lamport = lamport.max(*theirs);
    }
    (base, lamport)
}

/// How long a member that has not answered may be away before the switch is given up, since clients wait
/// meanwhile: long enough for a link that has broken to come back.
const AWAY_PATIENCE: Duration = Duration::from_secs(1);

/// A switch that this voter drives, or watches.
#[derive(Debug)]
pub(crate) struct Drive {
    epoch: Epoch,
    began: Time,
    /// From when on this voter drives.
    drives_at: Time,
    answers: Answers,
    base: Option<(Digest, DigestHash, Lamport)>,
    drained: BTreeMap<NodeId, Fingerprint>,
    proposed: Option<Time>,
    /// The members for which it is given up, as far as this voter knows.
    pub(crate) in_the_way: Option<Vec<NodeId>>,
}

/// What a fenced member was asked.
#[derive(Debug, Default)]
pub(crate) struct Fencing {
    drain: Option<(NodeId, Epoch, VersionVector)>,
    rounds: Option<Time>,
}

impl Fencing {
    pub(crate) fn waits(&self) -> bool {
        self.drain.is_some()
    }
}

impl Shard {
    /// Whether a switch is under way.
    pub(crate) fn is_switching(&self) -> bool {
        let ledger = self.strong.ledger();
        ledger.phase != Phase::Settled
            || self.strong.standing.fenced > ledger.epoch
            || self.strong.voters.founding.is_some()
    }

    /// Whether a switch, a bootstrap or a recovery needs polling.
    pub(crate) fn switch_waits(&self) -> bool {
        let strong = &self.strong;
        strong.voters.founding.is_some()
            || self.is_bereft()
            || self.is_recovering()
            || strong.switch.drive.is_some()
            || strong.switch.wishes.waits()
            || strong.switch.fencing.waits()
            || self.is_flag_pending()
            || self.awaits_strong()
    }

    /// An epoch has begun, which ends any switch.
    pub(crate) fn end_switch(&mut self, output: &mut Output) {
        let drive = self.strong.switch.drive.take();
        self.strong.switch.fencing = Default::default();
        let in_the_way = drive.and_then(|drive| drive.in_the_way).unwrap_or_default();
        self.wishes_end(&in_the_way, output);
    }

    /// Retires the members that a switch has left out, now that its epoch has begun: not before, since it
    /// might have been given up. Every voter does so, since any may fail, and the first one suffices. A
    /// later life of such a member is not meant.
    pub(crate) fn retire_left_out(
        &mut self,
        now: Time,
        without: &[(NodeId, u64)],
        output: &mut Output,
    ) {
        if self.state.is_resyncing {
            return;
        }
        for (node, life) in without {
            let member = self.roster.member(*node);
            if member.is_some_and(|member| member.incarnation <= *life) {
                self.retire(now, *node, output);
            }
        }
    }

    /// Members that take part and are neither fenced nor left out: they have joined since, or came to be
    /// known here by what others had heard before their fences.
    fn uncovered(&self) -> Vec<NodeId> {
        let Phase::Preparing { members, without, .. } = &self.strong.ledger().phase else {
            return Vec::new();
        };
        let is_covered =
            |node: &NodeId| members.contains(node) || without.iter().any(|(out, _)| out == node);
        self.members_without(&[]).into_iter().filter(|node| !is_covered(node)).collect()
    }

    /// Proposes an entry that nobody waits for by itself; says whether it was taken.
    pub(crate) fn propose_entry(&mut self, now: Time, entry: &Entry<'_>) -> bool {
        self.strong.log.propose_entry(now, entry)
    }

    /// For whom this member waits: for the switch that it drives, to found a group or to succeed one.
    pub(crate) fn waits_for(&self) -> Vec<NodeId> {
        let ledger = self.strong.ledger();
        let (Phase::Preparing { members, .. }, Some(drive)) =
            (&ledger.phase, &self.strong.switch.drive)
        else {
            let founding = self.strong.voters.founding.as_ref();
            let waits_for = founding.map(super::founding::Founding::waits_for);
            let waits_for = waits_for.unwrap_or_else(|| self.bereft_waits_for());
            return if waits_for.is_empty() { self.start_waits_for() } else { waits_for };
        };
        let fenced = members.iter().filter(|node| !drive.answers.contains_key(node));
        let drained = ledger.seats.values().filter(|node| !drive.drained.contains_key(node));
        match drive.base {
            // Another voter drives.
            None if drive.answers.is_empty() => Vec::new(),
            None => fenced.copied().collect(),
            Some(_) => drained.copied().collect(),
        }
    }

    // Driving.

    /// The log has prepared a switch.
    pub(crate) fn prepare_begins(&mut self, now: Time) {
        let ledger = &self.strong.standing.ledger;
        let Phase::Preparing { by, .. } = &ledger.phase else { return };
        let Some(epoch) = ledger.epoch.0.checked_add(1).map(Epoch) else { return };
        let own = self.strong.standing.voter;
        let rank = ledger.seats.keys().position(|voter| Some(*voter) == own).unwrap_or(0);
        let pause = match own == Some(*by) {
            true => Duration::ZERO,
            false => {
                (TAKEOVER + self.gossip.peers().slack.times(3, now))
                    * (1 + u32::try_from(rank).unwrap_or(u32::MAX / 8))
            }
        };
        self.strong.switch.drive = Some(Drive {
            epoch,
            began: now,
            drives_at: now + pause,
            answers: BTreeMap::new(),
            base: None,
            drained: BTreeMap::new(),
            proposed: None,
            in_the_way: None,
        });
        for wish in &mut self.strong.switch.wishes.waiting {
            // Of several that were proposed the first has come to pass.
            wish.begun = wish.order.refused_by(ledger).is_none();
        }
        self.strong.log.poll_now(now);
    }

    pub(crate) fn drive(&mut self, now: Time, output: &mut Output) {
        let Phase::Preparing { members, .. } = self.strong.ledger().phase.clone() else { return };
        if !self.follows() {
            return;
        }
        if self.strong.switch.drive.is_none() {
            // After a restart.
            self.prepare_begins(now);
        }
        let Some(drive) = &self.strong.switch.drive else { return };
        let epoch = drive.epoch;
        let slack = self.gossip.peers().slack.times(1, now);
        let waited =
            drive.proposed.is_some_and(|at| now.since(at) < Duration::from_secs(1) + 3 * slack);
        if now.since(drive.began) >= PATIENCE + ROUND_TRIPS_MAX * slack {
            if !waited {
                self.propose_end(now, &Entry::Abort { epoch });
            }
            return;
        }
        if drive.drives_at > now || waited {
            return;
        }
        if self.give_up_uncovered(now, output) {
            return;
        }
        let Some(drive) = &self.strong.switch.drive else { return };
        let lacking: Vec<_> =
            members.iter().copied().filter(|node| !drive.answers.contains_key(node)).collect();
        let is_away = |node: &NodeId| {
            self.gossip.peers().live(*node).is_none()
                && self.away_since(*node).is_some_and(|since| now.since(since) >= AWAY_PATIENCE)
        };
        let nodes: Vec<_> = lacking.iter().copied().filter(is_away).collect();
        if !nodes.is_empty() {
            self.tell_strong(StrongEvent::Away { nodes: nodes.clone() }, output);
            return self.give_up_switch(now, nodes);
        }
        for node in lacking {
            let fence = Word::Fence { epoch, members: members.clone() };
            self.say_or_hear(now, node, fence, output);
        }
        self.drain(now, &members, output);
        self.open(now, output);
    }

    /// Gives the switch up if there are members that it does not cover: what they acknowledge would not
    /// count. Says whether it did.
    fn give_up_uncovered(&mut self, now: Time, output: &mut Output) -> bool {
        let nodes = self.uncovered();
        if nodes.is_empty() || self.strong.switch.drive.is_none() {
            return false;
        }
        self.tell_strong(StrongEvent::Joined { nodes: nodes.clone() }, output);
        self.give_up_switch(now, nodes);
        true
    }

    /// Has the log give the switch up, since these members are in the way.
    fn give_up_switch(&mut self, now: Time, nodes: Vec<NodeId>) {
        let Some(drive) = &mut self.strong.switch.drive else { return };
        drive.in_the_way = Some(nodes);
        let epoch = drive.epoch;
        self.propose_end(now, &Entry::Abort { epoch });
    }

    /// Takes note of the members for which a switch was given up: if it took too long, those that it waits for.
    pub(crate) fn see_who_is_in_the_way(&mut self) {
        let waits_for = self.waits_for();
        if let Some(drive) = &mut self.strong.switch.drive {
            drive.in_the_way.get_or_insert(waits_for);
        }
    }

    fn propose_end(&mut self, now: Time, entry: &Entry<'_>) {
        if self.propose_entry(now, entry)
            && let Some(drive) = &mut self.strong.switch.drive
        {
            drive.proposed = Some(now);
        }
    }

    pub(crate) fn receive_fenced(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        held: VersionVector,
        lamport: Lamport,
        output: &mut Output,
    ) {
        let Phase::Preparing { members, .. } = &self.strong.ledger().phase else { return };
        let members = members.clone();
        let Some(drive) = &mut self.strong.switch.drive else { return };
        if drive.epoch != epoch || !members.contains(&peer) || drive.base.is_some() {
            return;
        }
        drive.answers.insert(peer, (held, lamport));
        self.drain(now, &members, output);
    }

    /// Once all members are fenced, has the voters drain.
    fn drain(&mut self, now: Time, members: &[NodeId], output: &mut Output) {
        let voters: Vec<_> = self.strong.ledger().seats.values().copied().collect();
        let Some(drive) = &mut self.strong.switch.drive else { return };
        if !members.iter().all(|node| drive.answers.contains_key(node)) {
            return;
        }
        let (base, _, _) = drive.base.get_or_insert_with(|| {
            let (base, lamport) = join(&drive.answers);
            let hash = DigestHash::of(&base);
            (Digest(base), hash, lamport)
        });
        let (base, epoch) = (base.clone(), drive.epoch);
        let lacking: Vec<_> = voters
            .into_iter()
            .filter(|node| members.contains(node) && !drive.drained.contains_key(node))
            .collect();
        for node in lacking {
            let drain = Word::Drain { epoch, base: base.clone() };
            self.say_or_hear(now, node, drain, output);
        }
    }

    pub(crate) fn receive_drained(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        (base, fingerprint): (DigestHash, Fingerprint),
        output: &mut Output,
    ) {
        let is_voter = self.strong.ledger().seat_of(peer).is_some();
        let Some(drive) = &mut self.strong.switch.drive else { return };
        let Some((_, hash, _)) = &drive.base else { return };
        if drive.epoch != epoch || *hash != base || !is_voter || drive.proposed.is_some() {
            return;
        }
        drive.drained.insert(peer, fingerprint);
        if drive.drained.values().any(|other| *other != fingerprint) {
            self.tell_strong(StrongEvent::Differing, output);
            return self.give_up_switch(now, Vec::new());
        }
        self.open(now, output);
    }

    /// Opens the strong epoch, if a majority has drained and this voter is among them: from then on it
    /// knows of every member that a fenced one knew of.
    fn open(&mut self, now: Time, output: &mut Output) {
        let majority = self.strong.ledger().majority();
        let Some(Drive { epoch, drained, base: Some((base, _, lamport)), .. }) =
            &self.strong.switch.drive
        else {
            return;
        };
        let Some(fingerprint) = drained.get(&self.state.config.node).copied() else { return };
        if drained.len() < majority {
            return;
        }
        let (epoch, base, lamport) = (*epoch, base.clone(), *lamport);
        if !self.give_up_uncovered(now, output) {
            self.propose_end(now, &Entry::Open { epoch, base, lamport, fingerprint });
        }
    }

    // Being fenced.

    pub(crate) fn receive_fence(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        members: Vec<NodeId>,
        output: &mut Output,
    ) {
        let next = self.state.epoch.0.checked_add(1).map(Epoch);
        let takes_part = members.contains(&self.state.config.node) && members.contains(&peer);
        if next != Some(epoch) || !takes_part || self.state.is_resyncing {
            return;
        }
        self.be_fenced(epoch, &members, output);
        let held = Digest(self.state.vector.clone());
        let lamport = self.state.lamport;
        self.say_durably(now, peer, Word::Fenced { epoch, held, lamport }, output);
    }

    /// Makes no more writes of its own until this epoch has begun.
    pub(crate) fn be_fenced(&mut self, epoch: Epoch, members: &[NodeId], output: &mut Output) {
        let standing = &mut self.strong.standing;
        if standing.fenced != epoch || standing.fenced_with != members {
            standing.fenced = epoch;
            standing.fenced_with = members.to_vec();
            // What it tells of its cells from now on must stay true.
            self.gossip.give_up_repair();
            self.record_standing(output);
            self.tell_strong(StrongEvent::Fenced { epoch }, output);
        }
    }

    /// Whether a fenced member takes what a peer sends.
    pub(crate) fn fence_admits(&self, peer: NodeId) -> bool {
        let standing = &self.strong.standing;
        standing.fenced <= self.state.epoch || standing.fenced_with.contains(&peer)
    }

    pub(crate) fn receive_drain(
        &mut self,
        now: Time,
        peer: NodeId,
        epoch: Epoch,
        base: VersionVector,
        output: &mut Output,
    ) {
        let standing = &self.strong.standing;
        if standing.fenced != epoch || epoch <= self.state.epoch || standing.voter.is_none() {
            return;
        }
        self.strong.switch.fencing.drain = Some((peer, epoch, base));
        self.look_at_fence(now, output);
    }

    /// Answers a voter that asked to drain, once all of it is here.
    pub(crate) fn look_at_fence(&mut self, now: Time, output: &mut Output) {
        let Some((peer, epoch, base)) = &self.strong.switch.fencing.drain else { return };
        let (peer, epoch) = (*peer, *epoch);
        if !self.state.is_resyncing && self.state.vector.covers(base) {
            let base = DigestHash::of(base);
            self.strong.switch.fencing.drain = None;
            let fingerprint = self.state.store.clients_fingerprint();
            let drained = Word::Drained { epoch, base, fingerprint };
            return self.say_durably(now, peer, drained, output);
        }
        let asked = self.strong.switch.fencing.rounds;
        if asked.is_some_and(|at| now.since(at) < 2 * LOOK_INTERVAL) {
            return;
        }
        self.strong.switch.fencing.rounds = Some(now);
        let members = self.strong.standing.fenced_with.iter().copied();
        let members: Vec<_> =
            members.filter(|node| self.gossip.peers().live(*node).is_some()).collect();
        for node in members.into_iter().take(DRAINED_FROM_MAX) {
            self.gossip.open_round(&mut self.state, now, node, output);
        }
    }
}
