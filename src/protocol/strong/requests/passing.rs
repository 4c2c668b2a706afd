//! Requests on their way from a member that does not vote to a voter, and back.

use std::time::Duration;

use super::{
    Asker, Outcome, PATIENCE, Passed, Posture, ROUND_TRIPS_MAX, Refusal, Relayed, RequestContext,
    Requests, Waiting, fitting, sizes, writes,
};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::gossip::Peers;
use crate::protocol::model::config::Durability;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::{Call, Voter};
use crate::protocol::wire::standing::Standing;
use crate::protocol::wire::strong_message::StrongMessage;

/// For how long others are asked rather than a voter that has refused.
const REFUSING_TIME: Duration = Duration::from_secs(1);

impl Requests {
    /// Has a voter do what this member does not: a client's request is passed on, and what was passed on is given
    /// back, with all that the member sends until it has heard of that.
    pub(super) fn send_elsewhere(&mut self, asker: Asker, call: Call) {
        match asker {
            Asker::Client(..) => self.passing.push((asker, call)),
            Asker::Peer(peer, number) => {
                if let Some((_, taken)) = self.taken.get_mut(&peer) {
                    taken.returns = true;
                }
                self.outcomes.entry(peer).or_default().push((number, Relayed::Returned(call)));
            }
            // A member that does not vote has a memory limit too. Other entries of its own are the voters' job.
            Asker::Nobody => {
                if Task::decode(&call.operation)
                    .is_ok_and(|it| matches!(it.step, Step::Evict { .. }))
                {
                    self.passing.push((asker, call));
                }
            }
        }
    }

    /// The voter to which requests are passed: the nearest way to the primary, else any.
    pub(crate) fn voter_for_requests(
        &self,
        state: &Replicated,
        peers: &Peers,
        standing: &Standing,
        log: &Log,
    ) -> Option<NodeId> {
        let refuses = |node| self.refusing.get(node).is_some_and(|until| state.now() < *until);
        // Whoever has just got its seat does not follow the log yet.
        let follows = |voter: &Voter| log.heard(*voter).is_some();
        let voter_set =
            standing.ledger.voter_set.iter().filter(|(_, node)| **node != state.config().node);
        // Before the handshake is complete, a voter drops this member's requests without an answer.
        let is_open = |node| peers.live(node).is_some_and(|link| link.takes && link.gives);
        let linked = voter_set
            .filter(|(_, node)| peers.live(**node).is_some_and(|peer| !peer.withholds))
            .map(|(voter, node)| ((refuses(node), !is_open(*node), !follows(voter)), *node));
        let linked: Vec<_> = linked.collect();
        // What is under way to one voter could be overtaken on the way to another.
        let under_way = self.passed.values().next_back().map(|passed| passed.to);
        let is_under_way = |((refuses, ..), node): &&((bool, bool, bool), NodeId)| {
            !refuses && Some(*node) == under_way
        };
        if let Some((_, voter)) = linked.iter().find(is_under_way) {
            return Some(*voter);
        }
        let least = linked.iter().map(|(reluctance, _)| *reluctance).min()?;
        let willing = linked.into_iter().filter(|(reluctance, _)| *reluctance == least);
        let willing: Vec<NodeId> = willing.map(|(_, node)| node).collect();
        // Members spread over the voters, each keeping to one.
        willing.get((state.config().node.0 % willing.len() as u128) as usize).copied()
    }

    /// A number that this member has not used for a request before, in no incarnation: it begins at random, far
    /// above what an earlier incarnation can have come to, or far below.
    fn next_passed(&mut self, state: &mut Replicated) -> u64 {
        let next = &mut self.next_passed;
        if *next == 0 {
            *next = state.rng().u64(1..1 << 62);
        }
        *next += 1;
        *next
    }

    /// Puts what was given back before what has come since, and says whether that can be passed on. First all must
    /// have come back that was sent behind it, and somebody be there who may take it.
    fn take_back(&mut self, cx: &mut RequestContext<'_>) -> bool {
        if self.returned.is_empty() {
            if self.passed.is_empty() {
                self.returned_since = None;
            }
            return true;
        }
        let refuses = |to| self.refusing.get(&to).is_some_and(|until| cx.state.now() < *until);
        if !self.passed.is_empty()
            || self.voter_for_requests(cx.state, cx.peers, cx.standing, cx.log).is_some_and(refuses)
        {
            return false;
        }
        let returned = std::mem::take(&mut self.returned).into_values();
        let later = std::mem::take(&mut self.passing);
        self.passing = returned.chain(later).collect();
        true
    }

    /// Passes on what has gathered. Two words may come in any order, so what one leaves over waits until
    /// it is answered. Returns the requests that have to be dispatched again.
    pub(crate) fn pass_on(
        &mut self,
        cx: &mut RequestContext<'_>,
        now: Time,
        posture: Posture,
        output: &mut Output,
    ) -> Waiting {
        if !self.take_back(cx) {
            return Vec::new();
        }
        if self.passing.is_empty() || self.passing_left && !self.passed.is_empty() {
            return Vec::new();
        }
        let sends_late = cx.standing.has_late_writes && cx.standing.has_log();
        if self.passed.is_empty() && posture != Posture::Forward && !sends_late {
            // It votes by now, or nobody does.
            self.passing_left = false;
            return std::mem::take(&mut self.passing);
        }
        let Some(to) = self.voter_for_requests(cx.state, cx.peers, cx.standing, cx.log) else {
            let passing = std::mem::take(&mut self.passing);
            self.refuse_all(passing, Refusal::NoQuorum, output);
            return Vec::new();
        };
        let rest = self.passing.split_off(fitting(sizes(&self.passing)));
        self.passing_left = !rest.is_empty();
        let passing = std::mem::replace(&mut self.passing, rest);
        let mut calls = Vec::with_capacity(passing.len());
        for (asker, call) in passing {
            let number = self.next_passed(cx.state);
            let passed = Passed { to, deadline: now + PATIENCE, asker, writes: writes(&call) };
            self.passed.insert(number, passed);
            calls.push((number, call));
        }
        let anew = self.returned_by.remove(&to);
        cx.log.say(cx.state, to, StrongMessage::Forward { calls, anew }, output);
        Vec::new()
    }

    /// Takes the outcome of a request that was passed on. Returns true if it is the first that `peer` gives back.
    pub(crate) fn receive_outcome(
        &mut self,
        cx: &mut RequestContext<'_>,
        now: Time,
        peer: NodeId,
        number: u64,
        outcome: Relayed,
        output: &mut Output,
    ) -> bool {
        let is_asked = self.passed.get(&number).is_some_and(|passed| passed.to == peer);
        let Some(passed) = is_asked.then(|| self.passed.remove(&number)).flatten() else {
            return false;
        };
        if let Relayed::Executed { written: Some((stamp, _)), .. } = &outcome
            && !cx.state.is_runaway(stamp.lamport)
        {
            // What the client asks for next may be done here, and comes after it.
            cx.state.reach(stamp.lamport);
        }
        let is_returned = matches!(outcome, Relayed::Returned(_));
        let until = now + REFUSING_TIME + cx.peers.slack.times(1, now);
        if is_returned || outcome == Relayed::Refused(Refusal::Busy) {
            self.refusing.insert(peer, until);
        }
        if !is_returned {
            self.returned_since = None;
        }
        let is_first = is_returned && self.returned_by.insert(peer);
        let patience = PATIENCE + cx.peers.slack.times(ROUND_TRIPS_MAX, now);
        match outcome {
            Relayed::Returned(call)
                if now.since(*self.returned_since.get_or_insert(now)) < patience =>
            {
                self.returned.insert(number, (passed.asker, call));
            }
            outcome => self.answer(passed.asker, outcome.open(cx.state.config().shard), output),
        }
        is_first
    }

    /// Tells members what became of what they have passed on.
    pub(crate) fn send_forwarded(&mut self, cx: &mut RequestContext<'_>, output: &mut Output) {
        // What the log decided is durable at a majority; what was done past it is so here, later.
        let waits = output.append.awaited && cx.state.config().durability == Durability::Always;
        for (peer, mut outcomes) in std::mem::take(&mut self.outcomes) {
            while !outcomes.is_empty() {
                let sizes = outcomes.iter().map(|(_, outcome)| outcome.bytes());
                let rest = outcomes.split_off(fitting(sizes));
                let message =
                    StrongMessage::Forwarded { outcomes: std::mem::replace(&mut outcomes, rest) };
                match waits {
                    true => cx.log.say_durably(cx.state, peer, message, output),
                    false => cx.log.say(cx.state, peer, message, output),
                }
            }
        }
    }

    /// The link to a member is down: what it was asked for has no known outcome.
    pub(crate) fn lost_voter(&mut self, peer: NodeId, output: &mut Output) {
        self.outcomes.remove(&peer);
        self.refusing.remove(&peer);
        self.give_up_passed(|passed| passed.to == peer, output);
    }

    pub(super) fn give_up_passed(
        &mut self,
        hopeless: impl Fn(&Passed) -> bool,
        output: &mut Output,
    ) {
        let passed = &mut self.passed;
        let gone = passed.iter().filter(|(_, passed)| hopeless(passed));
        let gone: Vec<u64> = gone.map(|(number, _)| *number).collect();
        let gone: Vec<_> = gone.iter().filter_map(|number| passed.remove(number)).collect();
        if gone.iter().any(|passed| passed.writes) {
            let mut behind: Waiting = std::mem::take(&mut self.returned).into_values().collect();
            if std::mem::take(&mut self.passing_left) {
                behind.append(&mut self.passing);
            }
            self.refuse_all(behind, Refusal::Busy, output);
        }
        for Passed { asker, writes, .. } in gone {
            let refusal = if writes { Refusal::Unknown } else { Refusal::NoQuorum };
            self.answer(asker, Outcome::failed(refusal), output);
        }
    }

    /// A member has heard that its requests were given back, so new ones are taken.
    pub(crate) fn stop_returning(&mut self, peer: NodeId) {
        if let Some((_, taken)) = self.taken.get_mut(&peer) {
            taken.returns = false;
        }
    }
}
