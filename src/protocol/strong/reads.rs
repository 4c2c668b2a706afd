//! Reads: a question to a majority of the voters, how far the log is.
//!
//! Each voter answers with its *mark*: the first slot after all of which it has recorded anything. A write is
//! acknowledged when a majority has durably recorded something of its slot, and whatever majority answers has
//! one of those voters in it. So the slot is below the highest mark, and a voter that has applied all below
//! that may answer by what it holds. A question takes no slot and writes nothing.
//!
//! Who votes may be changing. All are asked that vote on what is not applied here yet, and a majority of each
//! order of voters has to answer. An order that is not known here cannot have decided such a write: what began
//! it was decided by one that is known, and so is below the mark too.
//!
//! The log's library has such questions as well. It numbers them like entries, and remembers for ever which of
//! the numbers were never decided, so that its state would grow with every write after the first read.
//!
//! Source: the guide of the crate `quepaxa` on reads, and its proof of them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::requests::{PATIENCE, Waiting};
use crate::protocol::command::operation;
use crate::protocol::command::operation::{Answer, Moment, Operation, Refused as Declined};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::outcome::Outcome;
use crate::protocol::wire::word::Word;

/// How long an answer may take until it is asked for again: many round trips of a LAN.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

/// A question that is under way, and the reads that wait for it.
#[derive(Debug)]
pub(crate) struct Question {
    number: u64,
    /// The highest mark that was answered.
    mark: u64,
    answered: BTreeSet<Voter>,
    /// When it was asked last.
    asked: Time,
    /// When the reads are refused.
    pub(crate) deadline: Time,
    pub(crate) reads: Waiting,
}

impl Shard {
    /// Asks on behalf of the reads that have gathered; what comes until all of them are answered gathers for the
    /// next question.
    pub(crate) fn ask_marks(&mut self, now: Time, output: &mut Output) {
        let requests = &mut self.strong.requests;
        if requests.question.is_some() || requests.reads.is_empty() {
            return;
        }
        let reads = std::mem::take(&mut requests.reads);
        let Some(group) = &self.strong.log.group else {
            // It votes no longer.
            return reads
                .into_iter()
                .for_each(|(asker, call)| self.send_elsewhere(asker, call, output));
        };
        let (mark, answered) = (group.mark(), BTreeSet::from([group.voter()]));
        let number = self.state.rng.u64(..);
        let deadline = now + PATIENCE;
        let question = Question { number, mark, answered, asked: now, deadline, reads };
        self.strong.requests.question = Some(question);
        self.ask_voters(now, output);
        self.settle_question(output);
    }

    /// Asks those that have not answered for some time.
    pub(crate) fn ask_marks_again(&mut self, now: Time, output: &mut Output) {
        let question = &self.strong.requests.question;
        let interval = ASK_INTERVAL + self.gossip.peers().slack.times(1, now) / 2;
        if question.as_ref().is_some_and(|it| now.since(it.asked) >= interval) {
            self.ask_voters(now, output);
        }
    }

    /// Asks all voters that have not answered.
    pub(crate) fn ask_voters(&mut self, now: Time, output: &mut Output) {
        let applied = self.strong.ledger().slot;
        let (Some(question), Some(group)) =
            (&mut self.strong.requests.question, &self.strong.log.group)
        else {
            return;
        };
        question.asked = now;
        let number = question.number;
        let voters: BTreeSet<Voter> = group.orders(applied).flatten().copied().collect();
        let silent: Vec<Voter> = voters.difference(&question.answered).copied().collect();
        for voter in silent {
            if let Some(node) = self.node_of(voter) {
                self.say(node, Word::Ask { to: voter, number }, output);
            }
        }
    }

    /// Answers a question.
    pub(crate) fn tell_mark(
        &mut self,
        now: Time,
        peer: NodeId,
        to: Voter,
        number: u64,
        output: &mut Output,
    ) {
        if let Some(group) = self.strong.log.group.as_ref().filter(|group| group.voter() == to) {
            let mark = group.mark();
            self.strong.log.thrift.attend(now, peer);
            self.say(peer, Word::Mark { from: to, number, mark }, output);
        }
    }

    pub(crate) fn receive_mark(
        &mut self,
        peer: NodeId,
        from: Voter,
        (number, mark): (u64, u64),
        output: &mut Output,
    ) {
        if self.node_of(from) != Some(peer) {
            self.state.counters.messages_refused += 1;
            return;
        }
        let question = self.strong.requests.question.as_mut();
        if let Some(question) = question.filter(|question| question.number == number) {
            question.answered.insert(from);
            question.mark = question.mark.max(mark);
            // Whoever drives what is below may have failed.
            self.hear_of_slots(mark);
            self.settle_question(output);
        }
    }

    /// Answers the reads that wait for the question, once a majority has answered it and enough is applied.
    pub(crate) fn settle_question(&mut self, output: &mut Output) {
        let applied = self.strong.ledger().slot;
        let (Some(question), Some(group)) =
            (&self.strong.requests.question, &self.strong.log.group)
        else {
            return;
        };
        // Only then do the orders that the log tells hold for what is applied.
        let is_whole = group.decided() == applied;
        if !is_whole || question.mark > applied || !self.follows() {
            return;
        }
        let is_majority = |voters: &[Voter]| {
            let answered = voters.iter().filter(|voter| question.answered.contains(voter));
            2 * answered.count() > voters.len()
        };
        if !group.orders(applied).all(is_majority) {
            return;
        }
        if let Some(question) = self.strong.requests.question.take() {
            self.answer_reads(question.reads, output);
        }
    }

    /// Answers by what is here.
    pub(crate) fn answer_reads(&mut self, reads: Waiting, output: &mut Output) {
        let wall = self.strong.ledger().wall;
        for (asker, call) in reads {
            let moment = Moment { wall, ..call.moment };
            let answer = match Operation::decode(&call.operation) {
                Ok(operation) => operation::look(&self.state.store, &operation, moment),
                Err(_) => Answer::Refused(Declined::Syntax),
            };
            self.answer(asker, Outcome::Executed { answer, written: None }, output);
        }
    }
}
