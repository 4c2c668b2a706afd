//! How the group of voters begins: every member consents to the same one.
//!
//! Two members might begin a group each. So a group begins only when all active members have consented
//! to it, durably, and a member consents to one group only until its founder takes that back. A founder
//! that is refused takes its own back if the other has the smaller name; so of several one is left.
//!
//! Only its founder goes on with a group, as long as it takes part: if another one did, one of the two could
//! take back what the other begins. Whoever holds a consent that stands in the way tells the founder of it,
//! who goes on with the group, says again that it was taken back, or greets if it has begun.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Charter, StrongEvent, SwitchOrder, Switched, Voter, Word};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Ledger;

/// How long members may take to consent.
const PATIENCE: Duration = Duration::from_secs(10);

/// A group that is about to begin.
#[derive(Debug)]
pub(crate) struct Founding {
    charter: Charter,
    waits_for: BTreeSet<NodeId>,
    deadline: Time,
}

impl Founding {
    /// Who has not consented yet.
    pub(crate) fn waits_for(&self) -> Vec<NodeId> {
        self.waits_for.iter().copied().collect()
    }
}

impl Shard {
    /// Whether a group of voters exists, as far as this member knows.
    pub(crate) fn has_group(&self) -> bool {
        self.strong.standing.has_group()
    }

    /// Begins to found a group among the active members, but for those that the order leaves out.
    pub(crate) fn found(&mut self, now: Time, order: &SwitchOrder, output: &mut Output) {
        if self.strong.voters.founding.is_some() || self.has_group() || self.is_recovering() {
            return;
        }
        let members: BTreeSet<NodeId> = self.members_without(&order.without).into_iter().collect();
        let charter = match self.strong.standing.charter.clone() {
            Some(charter) => match founder_of(&charter) {
                Some(node) if node != self.state.config.node && members.contains(&node) => {
                    return self.say_durably(now, node, Word::Founded { id: charter.id }, output);
                }
                // This node's own of an earlier life, or that of somebody who is gone.
                _ => charter,
            },
            None => {
                let wanted =
                    order.voters.map_or(self.state.config.voters, |voters| voters as usize);
                let count = wanted.clamp(1, super::VOTERS_MAX).min(members.len());
                // An even number survives no more failures than one less.
                let count = if count.is_multiple_of(2) { count - 1 } else { count }.max(1);
                let own = [self.state.config.node];
                let others = members.iter().copied().filter(|node| *node != own[0]);
                let nodes: Vec<_> = own.into_iter().chain(others).take(count).collect();
                let mut voters = BTreeMap::new();
                for node in nodes {
                    voters.insert(self.fresh_voter(&voters), node);
                }
                let id = self.fresh_group();
                let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
                Charter { id, voters, wanted, succeeds: Vec::new() }
            }
        };
        self.consent(charter.clone(), output);
        let waits_for =
            members.into_iter().filter(|node| *node != self.state.config.node).collect();
        self.strong.voters.founding =
            Some(Founding { charter, waits_for, deadline: now + PATIENCE });
        self.look_at_founding(now, output);
    }

    /// A name for a group: half is drawn at random, the other half says who founds it.
    fn fresh_group(&mut self) -> [u8; 16] {
        let mut id = founder(self.state.config.node);
        self.state.rng.fill(&mut id[..8]);
        id
    }

    /// A number that no voter has had: drawn at random.
    pub(crate) fn fresh_voter(&mut self, taken: &BTreeMap<Voter, NodeId>) -> Voter {
        loop {
            let voter = Voter(self.state.rng.u32(1..));
            if !taken.contains_key(&voter) && !self.strong.ledger().seats.contains_key(&voter) {
                return voter;
            }
        }
    }

    fn consent(&mut self, charter: Charter, output: &mut Output) {
        if self.strong.standing.charter.as_ref() == Some(&charter) {
            return;
        }
        self.strong.standing.charter = Some(charter);
        self.record_standing(output);
        output.append.urgent = true;
    }

    /// Asks those who have not consented, and begins when all have.
    pub(crate) fn look_at_founding(&mut self, now: Time, output: &mut Output) {
        let slack = self.gossip.peers().slack.times(2, now);
        let Some(founding) = &self.strong.voters.founding else { return };
        if founding.waits_for.is_empty() {
            let charter = founding.charter.clone();
            self.strong.voters.founding = None;
            self.begin_group(&charter, output);
            // Whoever wished for a switch gets it now.
            self.look_at_switch(now, output);
            self.greet_all(now, output);
            return;
        }
        let charter = founding.charter.clone();
        let waits_for: Vec<_> = founding.waits_for.iter().copied().collect();
        if founding.deadline + slack <= now {
            self.strong.voters.founding = None;
            self.unfound(&charter.id, output);
            return self.answer_wishes(Switched::Unreachable { nodes: waits_for }, output);
        }
        for node in waits_for {
            self.say(node, Word::Found { charter: charter.clone() }, output);
        }
    }

    /// The group begins: all have consented.
    pub(crate) fn begin_group(&mut self, charter: &Charter, output: &mut Output) {
        let seats = charter.voters.clone();
        let voter = seats.iter().find(|(_, node)| **node == self.state.config.node);
        let voter = voter.map(|(voter, _)| *voter);
        let standing = &mut self.strong.standing;
        let (epoch, wanted) = (self.state.epoch, charter.wanted);
        standing.ledger = Ledger { epoch, seats, wanted, ..Ledger::default() };
        (standing.voter, standing.following) = (voter, voter.is_some());
        standing.seated = voter.is_some();
        self.record_standing(output);
        output.append.urgent = true;
        self.tell_strong(StrongEvent::Founded, output);
    }

    fn unfound(&mut self, id: &[u8; 16], output: &mut Output) {
        if self.has_group() {
            return;
        }
        let standing = &mut self.strong.standing;
        if standing.charter.take_if(|charter| charter.id == *id).is_some() {
            self.record_standing(output);
            let peers: Vec<_> = self.gossip.peers().ids().collect();
            for peer in peers {
                self.say(peer, Word::Unfound { id: *id }, output);
            }
        }
    }

    pub(crate) fn receive_found(
        &mut self,
        now: Time,
        peer: NodeId,
        charter: Charter,
        output: &mut Output,
    ) {
        let is_sound = !charter.voters.is_empty()
            && charter.voters.len() <= super::VOTERS_MAX
            && charter.voters.values().collect::<BTreeSet<_>>().len() == charter.voters.len();
        if !is_sound || self.state.is_resyncing || self.is_recovering() {
            return;
        }
        let wanted = charter.id;
        let ours = self.strong.standing.charter.as_ref().map(|charter| charter.id);
        match ours {
            None => self.consent(charter, output),
            Some(id) if id == wanted => {}
            // The greeting tells which group there is.
            Some(_) if self.has_group() => return self.greet(now, peer, false, output),
            Some(id) => {
                if let Some(founding) = &self.strong.voters.founding
                    && founding.charter.id == id
                    && wanted < id
                {
                    self.strong.voters.founding = None;
                    self.unfound(&id, output);
                    self.consent(charter, output);
                }
            }
        }
        let Some(ours) = &self.strong.standing.charter else { return };
        let id = ours.id;
        let other = founder_of(ours).filter(|node| wanted != id && *node != peer);
        for to in std::iter::once(peer).chain(other) {
            self.say_durably(now, to, Word::Founded { id }, output);
        }
    }

    pub(crate) fn receive_founded(
        &mut self,
        now: Time,
        peer: NodeId,
        id: [u8; 16],
        output: &mut Output,
    ) {
        let stands = self.strong.standing.charter.as_ref().is_some_and(|charter| charter.id == id);
        if is_founder(&id, self.state.config.node) {
            match (self.has_group(), stands) {
                // It has begun, or was taken back, and the peer has not heard of it.
                (true, true) => return self.greet(now, peer, false, output),
                (false, false) => return self.say(peer, Word::Unfound { id }, output),
                // One of an earlier life.
                (false, true) => self.found(now, &SwitchOrder::to(Mode::Strong), output),
                (true, false) => {}
            }
        }
        let Some(founding) = &mut self.strong.voters.founding else { return };
        if founding.charter.id == id {
            founding.waits_for.remove(&peer);
            if founding.waits_for.is_empty() {
                self.look_at_founding(now, output);
            }
        } else if id < founding.charter.id {
            // Whoever wishes for a switch waits for what becomes of the other one.
            let own = founding.charter.id;
            self.strong.voters.founding = None;
            self.unfound(&own, output);
        }
    }

    pub(crate) fn receive_unfound(&mut self, id: [u8; 16], output: &mut Output) {
        if self.has_group() || self.strong.voters.founding.is_some() {
            return;
        }
        if self.strong.standing.charter.take_if(|charter| charter.id == id).is_some() {
            self.record_standing(output);
        }
    }
}

/// The name of a group that this node founds, without what is drawn at random.
fn founder(node: NodeId) -> [u8; 16] {
    (node.0 & u128::from(u64::MAX)).to_be_bytes()
}

fn founder_of(charter: &Charter) -> Option<NodeId> {
    charter.voters.values().copied().find(|node| is_founder(&charter.id, *node))
}

fn is_founder(group: &[u8; 16], node: NodeId) -> bool {
    group[8..] == founder(node)[8..]
}
