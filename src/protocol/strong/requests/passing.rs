//! Requests on their way from a member that does not vote to a voter, and back.

use std::time::Duration;

use super::{
    Asker, Outcome, PATIENCE, Passed, Posture, ROUND_TRIPS_MAX, Refusal, Waiting, fitting, sizes,
};
use crate::protocol::command::operation::Operation;
use crate::protocol::model::config::Durability;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::strong::Word as Said;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Call;

/// For how long others are asked rather than a voter that has refused.
const REFUSING_TIME: Duration = Duration::from_secs(1);

impl Shard {
    /// Has a voter do what this member does not: a client's request is passed on, and what was passed on is given
    /// back, with all that the member sends until it has heard of that.
    pub(crate) fn send_elsewhere(&mut self, asker: Asker, call: Call, output: &mut Output) {
        match asker {
            Asker::Client(..) => self.strong.requests.passing.push((asker, call)),
            Asker::Peer(peer, _) => {
                if let Some((_, taken)) = self.strong.requests.taken.get_mut(&peer) {
                    taken.returns = true;
                }
                self.answer(asker, Outcome::Returned(call), output);
            }
            Asker::Nobody => {}
        }
    }

    /// The voter to which requests are passed: the nearest way to the primary, else any.
    pub(crate) fn voter_for_requests(&self) -> Option<NodeId> {
        let strong = &self.strong;
        let refuses = |node| {
            strong.requests.refusing.get(node).is_some_and(|until| self.state.now() < *until)
        };
        // Whoever has just got its seat does not follow the log yet.
        let follows = |voter| strong.log.heard.contains_key(voter);
        let seats =
            strong.ledger().seats.iter().filter(|(_, node)| **node != self.state.config.node);
        let linked = seats
            .filter(|(_, node)| self.gossip.peers().live(**node).is_some_and(|peer| !peer.filling))
            .map(|(voter, node)| ((refuses(node), !follows(voter)), *node));
        let linked: Vec<_> = linked.collect();
        // What is under way to one voter could be overtaken on the way to another.
        let under_way = strong.requests.passed.values().next_back().map(|passed| passed.to);
        let is_under_way =
            |((refuses, _), node): &&(_, NodeId)| !refuses && Some(*node) == under_way;
        if let Some((_, voter)) = linked.iter().find(is_under_way) {
            return Some(*voter);
        }
        let least = linked.iter().map(|(reluctance, _)| *reluctance).min()?;
        let willing = linked.into_iter().filter(|(reluctance, _)| *reluctance == least);
        let willing: Vec<NodeId> = willing.map(|(_, node)| node).collect();
        // Members spread over the voters, each keeping to one.
        willing.get((self.state.config.node.0 % willing.len() as u128) as usize).copied()
    }

    /// A number that this member has not used for a request before, in no life: it begins at random, far
    /// above what an earlier life can have come to, or far below.
    fn next_passed(&mut self) -> u64 {
        let next = &mut self.strong.requests.next_passed;
        if *next == 0 {
            *next = self.state.rng.u64(1..1 << 62);
        }
        *next += 1;
        *next
    }

    /// Puts what was given back before what has come since, and says whether that can be passed on. First all must
    /// have come back that was sent behind it, and somebody be there who may take it.
    fn take_back(&mut self) -> bool {
        let requests = &mut self.strong.requests;
        if requests.returned.is_empty() {
            if requests.passed.is_empty() {
                requests.returned_since = None;
            }
            return true;
        }
        let requests = &self.strong.requests;
        let refuses =
            |to| requests.refusing.get(&to).is_some_and(|until| self.state.now() < *until);
        if !requests.passed.is_empty() || self.voter_for_requests().is_some_and(refuses) {
            return false;
        }
        let requests = &mut self.strong.requests;
        let returned = std::mem::take(&mut requests.returned).into_values();
        let later = std::mem::take(&mut requests.passing);
        requests.passing = returned.chain(later).collect();
        true
    }

    /// Passes on what has gathered. Two words may come in any order, so what one leaves over waits until
    /// it is answered.
    pub(crate) fn pass_on(&mut self, now: Time, output: &mut Output) {
        if !self.take_back() {
            return;
        }
        let requests = &mut self.strong.requests;
        if requests.passing.is_empty() || requests.passing_left && !requests.passed.is_empty() {
            return;
        }
        if requests.passed.is_empty() && self.posture() != Posture::Forward {
            let requests = &mut self.strong.requests;
            // It votes by now, or nobody does.
            requests.passing_left = false;
            let passing = std::mem::take(&mut requests.passing).into_iter();
            return passing.for_each(|(asker, call)| self.dispatch(now, asker, call, output));
        }
        let Some(to) = self.voter_for_requests() else {
            let passing = std::mem::take(&mut self.strong.requests.passing);
            return self.refuse_all(passing, Refusal::NoQuorum, output);
        };
        let requests = &mut self.strong.requests;
        let rest = requests.passing.split_off(fitting(sizes(&requests.passing)));
        requests.passing_left = !rest.is_empty();
        let passing = std::mem::replace(&mut requests.passing, rest);
        let mut calls = Vec::with_capacity(passing.len());
        for (asker, call) in passing {
            let number = self.next_passed();
            let writes = Operation::decode(&call.operation).map_or(true, |it| it.is_write());
            let passed = Passed { to, deadline: now + PATIENCE, asker, writes };
            self.strong.requests.passed.insert(number, passed);
            calls.push((number, call));
        }
        let anew = self.strong.requests.returned_by.remove(&to);
        self.say(to, Said::Forward { calls, anew }, output);
    }

    pub(crate) fn receive_forward(
        &mut self,
        now: Time,
        (peer, origin): (NodeId, Origin),
        (calls, anew): (Vec<(u64, Call)>, bool),
        output: &mut Output,
    ) {
        if !self.roster.is_life(peer, origin) {
            return;
        }
        if let Some((_, taken)) = self.strong.requests.taken.get_mut(&peer) {
            taken.returns &= !anew;
        }
        for (number, call) in calls {
            if self.strong.requests.takes(peer, origin, number) {
                self.dispatch(now, Asker::Peer(peer, number), call, output);
            }
        }
    }

    pub(crate) fn receive_forwarded(
        &mut self,
        now: Time,
        peer: NodeId,
        outcomes: Vec<(u64, Outcome)>,
        output: &mut Output,
    ) {
        for (number, outcome) in outcomes {
            let passed = &mut self.strong.requests.passed;
            if passed.get(&number).is_some_and(|passed| passed.to == peer)
                && let Some(passed) = passed.remove(&number)
            {
                if let Outcome::Executed { written: Some((stamp, _)), .. } = &outcome
                    && !self.state.is_runaway(stamp.lamport)
                {
                    // What the client asks for next may be done here, and comes after it.
                    self.state.reach(stamp.lamport);
                }
                let is_returned = matches!(outcome, Outcome::Returned(_));
                let until = now + REFUSING_TIME + self.gossip.peers().slack.times(1, now);
                let requests = &mut self.strong.requests;
                if is_returned || outcome == Outcome::Refused(Refusal::Busy) {
                    requests.refusing.insert(peer, until);
                }
                if !is_returned {
                    requests.returned_since = None;
                } else if requests.returned_by.insert(peer) {
                    // It knows better who votes.
                    self.ask_greeting(now, peer, output);
                }
                let patience = PATIENCE + self.gossip.peers().slack.times(ROUND_TRIPS_MAX, now);
                let requests = &mut self.strong.requests;
                match outcome {
                    Outcome::Returned(call)
                        if now.since(*requests.returned_since.get_or_insert(now)) < patience =>
                    {
                        requests.returned.insert(number, (passed.asker, call));
                    }
                    outcome => self.answer(passed.asker, outcome, output),
                }
            }
        }
    }

    /// Tells members what became of what they have passed on.
    pub(crate) fn send_forwarded(&mut self, now: Time, output: &mut Output) {
        // What the log decided is durable at a majority; what was done past it is so here, later.
        let waits = output.append.awaited && self.state.config.durability == Durability::Always;
        for (peer, mut outcomes) in std::mem::take(&mut self.strong.requests.outcomes) {
            while !outcomes.is_empty() {
                let sizes = outcomes.iter().map(|(_, outcome)| outcome.bytes());
                let rest = outcomes.split_off(fitting(sizes));
                let word = Said::Forwarded { outcomes: std::mem::replace(&mut outcomes, rest) };
                match waits {
                    true => self.say_durably(now, peer, word, output),
                    false => self.say(peer, word, output),
                }
            }
        }
    }

    /// The link to a member is down: what it was asked for has no known outcome.
    pub(crate) fn lost_voter(&mut self, peer: NodeId, output: &mut Output) {
        self.strong.requests.outcomes.remove(&peer);
        self.strong.requests.refusing.remove(&peer);
        self.give_up_passed(|passed| passed.to == peer, output);
    }

    pub(super) fn give_up_passed(
        &mut self,
        hopeless: impl Fn(&Passed) -> bool,
        output: &mut Output,
    ) {
        let requests = &mut self.strong.requests;
        let passed = &mut requests.passed;
        let gone = passed.iter().filter(|(_, passed)| hopeless(passed));
        let gone: Vec<u64> = gone.map(|(number, _)| *number).collect();
        let gone: Vec<_> = gone.iter().filter_map(|number| passed.remove(number)).collect();
        if gone.iter().any(|passed| passed.writes) {
            let mut behind: Waiting =
                std::mem::take(&mut requests.returned).into_values().collect();
            if std::mem::take(&mut requests.passing_left) {
                behind.append(&mut requests.passing);
            }
            self.refuse_all(behind, Refusal::Busy, output);
        }
        for Passed { asker, writes, .. } in gone {
            let refusal = if writes { Refusal::Unknown } else { Refusal::NoQuorum };
            self.answer(asker, Outcome::Refused(refusal), output);
        }
    }
}
