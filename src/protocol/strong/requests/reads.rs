//! Linearizable reads by a quorum query (a *question*), which takes no slot and writes nothing.
//!
//! Each voter replies with its *mark*: one past the highest slot that it has recorded. An acknowledged write was
//! durably recorded by a majority, which intersects any other. So a voter may read locally once it has applied all slots
//! below the marks of some majority. The other marks may be far ahead: a voter that was cut off has recorded slots
//! that nobody decides.
//!
//! During a reconfiguration, the reader needs a majority of each configuration that has unapplied slots. It cannot miss
//! an unknown configuration: a known one decided the change, so that slot is below a mark too.
//!
//! The library's own reads are not used. It numbers them like entries and remembers undecided numbers forever, so its
//! state would grow with every write after the first read.
//!
//! Source: the guide of the crate `quepaxa` on reads, and its proof of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::log_wait::LogWait;
use super::{RequestContext, Requests, Waiting};
use crate::protocol::command::operation::{Moment, Refused as Declined};
use crate::protocol::command::task::Task;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::time::Time;
use crate::protocol::store::prefetch::GROUP;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::outcome::Outcome;
use crate::protocol::wire::strong_message::StrongMessage;

/// The retransmission interval of a query: many LAN round trips.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

/// A quorum query in flight, and the reads that wait for it.
#[derive(Debug)]
pub(super) struct Question {
    number: u64,
    marks: BTreeMap<Voter, u64>,
    /// When it was asked last.
    asked: Time,
    pub(super) wait: LogWait,
    pub(super) reads: Waiting,
}

impl Requests {
    /// Starts a query for the queued reads. Reads that arrive meanwhile wait for the next query.
    pub(super) fn ask_marks(&mut self, cx: &mut RequestContext<'_>) {
        if self.question.is_some() || self.reads.is_empty() {
            return;
        }
        let reads = std::mem::take(&mut self.reads);
        let Some(group) = cx.log.group() else {
            // This member no longer votes.
            return reads.into_iter().for_each(|(asker, call)| self.send_elsewhere(asker, call));
        };
        let marks = BTreeMap::from([(group.voter(), group.mark())]);
        let number = cx.state.rng().u64(..);
        let question = Question { number, marks, asked: cx.now, wait: LogWait::new(cx.now), reads };
        self.question = Some(question);
        self.ask_voters(cx);
        self.settle_question(cx);
    }

    /// Goes on towards the marks, and repeats the query to silent voters if that is due.
    pub(crate) fn ask_marks_again(&mut self, cx: &mut RequestContext<'_>) {
        let Some(question) = &self.question else { return };
        question.marks.values().for_each(|mark| cx.log.hear_of_slots(cx.standing, *mark));
        if cx.now.since(question.asked) >= ASK_INTERVAL + cx.peers.slack.times(1, cx.now) / 2 {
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
        for voter in voters.into_iter().filter(|it| !question.marks.contains_key(it)) {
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
        // The proposer of a slot below the mark may be stuck, so this voter may have to finish it.
        cx.log.hear_of_slots(cx.standing, mark);
        let question = self.question.as_mut();
        if let Some(question) = question.filter(|question| question.number == number) {
            question.marks.entry(from).or_insert(mark);
            self.settle_question(cx);
        }
    }

    /// Serves the waiting reads once all slots below the marks of a majority are applied.
    pub(crate) fn settle_question(&mut self, cx: &mut RequestContext<'_>) {
        let applied = cx.standing.ledger.slot;
        let (Some(question), Some(group)) = (&self.question, cx.log.group()) else {
            return;
        };
        // The library's configurations match the applied state only if every delivered slot is applied.
        let is_whole = group.decided() == applied;
        if !is_whole || !cx.log.follows(cx.standing) {
            return;
        }
        let is_majority = |voters: &[Voter]| {
            let marks = voters.iter().filter_map(|voter| question.marks.get(voter));
            marks.filter(|mark| **mark <= applied).count() >= majority_of(voters.len())
        };
        if !group.orders(applied).all(is_majority) {
            return;
        }
        if let Some(question) = self.question.take() {
            self.answer_reads(cx, question.reads);
        }
    }

    /// Serves reads from the local store.
    pub(super) fn answer_reads(&mut self, cx: &mut RequestContext<'_>, reads: Waiting) {
        let (wall, mut tasks) = (cx.standing.ledger.wall, Vec::new());
        for group in reads.chunks(GROUP) {
            tasks.extend(group.iter().map(|(_, call)| Task::decode(&call.operation).ok()));
            cx.state.store().prefetch_keys(tasks.iter().flatten().filter_map(Task::first_key));
            for ((asker, call), task) in group.iter().zip(tasks.drain(..)) {
                match task {
                    None => self.answer(*asker, Outcome::answered(Declined::Syntax.into())),
                    // A slot that was applied since the read arrived may have given its key a TTL.
                    Some(task) if super::meets_ttl(cx.state, &task) => {
                        self.writes.push((*asker, call.clone()))
                    }
                    Some(task) => {
                        let performed = task.look(cx.state.store(), Moment { wall, ..call.moment });
                        self.answer(*asker, performed.into());
                    }
                }
            }
        }
    }
}
