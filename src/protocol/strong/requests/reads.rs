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

use super::{PATIENCE, RequestContext, Requests, Waiting};
use crate::protocol::command::operation::{Moment, Refused as Declined};
use crate::protocol::command::task::Task;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::time::Time;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::outcome::Outcome;
use crate::protocol::wire::strong_message::StrongMessage;

/// How long an answer may take until it is asked for again: many round trips of a LAN.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

/// A question that is under way, and the reads that wait for it.
#[derive(Debug)]
pub(super) struct Question {
    number: u64,
    /// The highest mark that was answered.
    mark: u64,
    answered: BTreeSet<Voter>,
    /// When it was asked last.
    asked: Time,
    /// When the reads are refused.
    pub(super) deadline: Time,
    pub(super) reads: Waiting,
}

impl Requests {
    /// Asks on behalf of the reads that have gathered; what comes until all of them are answered gathers for the
    /// next question.
    pub(super) fn ask_marks(&mut self, cx: &mut RequestContext<'_>) {
        if self.question.is_some() || self.reads.is_empty() {
            return;
        }
        let reads = std::mem::take(&mut self.reads);
        let Some(group) = cx.log.group() else {
            // It votes no longer.
            return reads.into_iter().for_each(|(asker, call)| self.send_elsewhere(asker, call));
        };
        let (mark, answered) = (group.mark(), BTreeSet::from([group.voter()]));
        let number = cx.state.rng().u64(..);
        let deadline = cx.now + PATIENCE;
        let question = Question { number, mark, answered, asked: cx.now, deadline, reads };
        self.question = Some(question);
        self.ask_voters(cx);
        self.settle_question(cx);
    }

    /// Asks those that have not answered for some time.
    pub(crate) fn ask_marks_again(&mut self, cx: &mut RequestContext<'_>) {
        let question = &self.question;
        let interval = ASK_INTERVAL + cx.peers.slack.times(1, cx.now) / 2;
        if question.as_ref().is_some_and(|it| cx.now.since(it.asked) >= interval) {
            self.ask_voters(cx);
        }
    }

    /// Asks all voters that have not answered.
    pub(crate) fn ask_voters(&mut self, cx: &mut RequestContext<'_>) {
        let applied = cx.standing.ledger.slot;
        let (Some(question), Some(group)) = (&mut self.question, cx.log.group()) else {
            return;
        };
        question.asked = cx.now;
        let number = question.number;
        let voters: BTreeSet<Voter> = group.orders(applied).flatten().copied().collect();
        let silent: Vec<Voter> = voters.difference(&question.answered).copied().collect();
        for voter in silent {
            if let Some(node) = cx.standing.node_of(voter) {
                cx.log.say(cx.state, node, StrongMessage::Ask { to: voter, number }, cx.output);
            }
        }
    }

    pub(crate) fn receive_mark(
        &mut self,
        cx: &mut RequestContext<'_>,
        peer: NodeId,
        from: Voter,
        number: u64,
        mark: u64,
    ) {
        if cx.standing.node_of(from) != Some(peer) {
            cx.state.counters_mut().messages_refused += 1;
            return;
        }
        let question = self.question.as_mut();
        if let Some(question) = question.filter(|question| question.number == number) {
            question.answered.insert(from);
            question.mark = question.mark.max(mark);
            // Whoever drives what is below may have failed.
            cx.log.hear_of_slots(cx.standing, mark);
            self.settle_question(cx);
        }
    }

    /// Answers the reads that wait for the question, once a majority has answered it and enough is applied.
    pub(crate) fn settle_question(&mut self, cx: &mut RequestContext<'_>) {
        let applied = cx.standing.ledger.slot;
        let (Some(question), Some(group)) = (&self.question, cx.log.group()) else {
            return;
        };
        // Only then do the orders that the log tells hold for what is applied.
        let is_whole = group.decided() == applied;
        if !is_whole || question.mark > applied || !cx.log.follows(cx.standing) {
            return;
        }
        let is_majority = |voters: &[Voter]| {
            let answered = voters.iter().filter(|voter| question.answered.contains(voter));
            answered.count() >= majority_of(voters.len())
        };
        if !group.orders(applied).all(is_majority) {
            return;
        }
        if let Some(question) = self.question.take() {
            self.answer_reads(cx, question.reads);
        }
    }

    /// Answers by what is here.
    pub(super) fn answer_reads(&mut self, cx: &mut RequestContext<'_>, reads: Waiting) {
        let wall = cx.standing.ledger.wall;
        for (asker, call) in reads {
            let moment = Moment { wall, ..call.moment };
            let outcome = match Task::decode(&call.operation) {
                Ok(task) => task.look(cx.state.store(), moment).into(),
                Err(_) => Outcome::answered(Declined::Syntax.into()),
            };
            self.answer(asker, outcome, cx.output);
        }
    }
}
