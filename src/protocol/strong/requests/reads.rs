//! Linearizable reads by a quorum query, which takes no slot and writes nothing.
//!
//! The voter that serves a read asks the other voters for their *marks*. A voter's mark is one past the highest slot
//! that it has recorded. A majority has durably recorded each acknowledged write, and any two majorities intersect. So
//! the reading voter may answer from its own store once it has applied all slots below the marks of some majority.
//!
//! It does not wait for the highest mark. Suppose that A and B reply 10, and C, which was cut off, replies 14. C may
//! have recorded slots that nobody is deciding. A reads as soon as it has applied slots 0 to 9.
//!
//! A *configuration* is the voter set of a range of slots. While the voters change, the reading voter needs a majority
//! of each configuration that still has unapplied slots. There may also be a later configuration that it does not know
//! yet. But the slot that introduced it was decided by a configuration that the voter does know, so that slot is below
//! one of the marks. The voter applies it before it reads, and then requires a majority of the new configuration too.
//!
//! Two kinds of reads go through the log instead:
//!
//! - A read that follows a write of its connection (`Call::in_order`).
//! - A read whose answer depends on the time, such as `TTL`, because the log's clock advances only with entries. **The
//!   other reads of its run then go through the log too**, or they would overtake it. A *run* is the requests that one
//!   connection has submitted together.
//!
//! The library's own reads are not used. The library numbers reads like entries, and remembers forever each number that
//! no slot has decided. So its state would grow with every write after the first read.
//!
//! Source: the guide of the crate `quepaxa` on reads, and its proof of them.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::log_wait::LogWait;
use super::{RequestContext, RequestList, Requester, Requests};
use crate::protocol::command::operation::{Moment, Refused as Declined};
use crate::protocol::command::task::Task;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::time::{Time, WallTime};
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::store::prefetch::GROUP;
use crate::protocol::strong::late::LateBatch;
use crate::protocol::strong::restoring::RestoreBatch;
use crate::protocol::wire::ledger::{Call, Voter};
use crate::protocol::wire::outcome::Outcome;
use crate::protocol::wire::strong_message::StrongMessage;

/// The retransmission interval of a query: many LAN round trips.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Another voter may propose an entry with a somewhat later time than this voter would. So a key that expires within
/// this many milliseconds may already have expired in the log, and a read of it goes through the log.
const EXPIRY_MARGIN_MILLISECONDS: u64 = 1_000;

/// A quorum query in flight, and the reads that wait for it.
#[derive(Debug)]
pub(super) struct ReadQuery {
    /// A random number, which the replies repeat.
    id: u64,
    marks: BTreeMap<Voter, u64>,
    /// When the query was last sent.
    sent_at: Time,
    /// The query's timeout.
    pub(super) wait: LogWait,
    pub(super) reads: RequestList,
}

impl Requests {
    /// Queues a call at this voter: in `self.writes` if it needs a log entry, and otherwise in `self.reads` for the
    /// next query.
    pub(super) fn queue_at_voter(
        &mut self,
        cx: &RequestContext<'_>,
        requester: Requester,
        mut call: Call,
        task: Option<&Task<'_>>,
    ) {
        let decoded = task.is_none().then(|| Task::decode(&call.operation).ok()).flatten();
        // `goes_to_log` is about this call alone. `needs_run_in_log` is for a read that depends on the time, or that
        // follows such a read in its run. It takes the run's queued reads with it.
        let (goes_to_log, needs_run_in_log) = match task.or(decoded.as_ref()) {
            Some(task) if call.in_order || task.step.is_write() => {
                self.may_have_queued_ttls |= task.step.uses_ttl_start();
                (true, false)
            }
            Some(task) => {
                (false, self.is_run_in_log || depends_on_time(cx, task, &OnceCell::new()))
            }
            // Two kinds of calls are not tasks: the data of a restored backup, and late writes. They go to the log. Any
            // other undecodable call would halt every voter that applied it, so it goes to the query, where
            // `answer_reads` refuses it.
            None => {
                let bytes = &call.operation;
                (RestoreBatch::decode(bytes).is_some() || LateBatch::decode(bytes).is_some(), false)
            }
        };
        drop(decoded);
        #[cfg(test)]
        let goes_to_log =
            goes_to_log || needs_run_in_log && cx.state.has_injected_bug(InjectedBug::SplitsReads);
        if goes_to_log {
            return self.writes.push((requester, call));
        }
        // The read's node may have given up a write that the log could still apply. The read must then wait until the
        // log ignores that write (see `terms`).
        if !self.terms.block_reads_until_cutoff(cx, call.author) {
            // There is nothing to wait for, so the read no longer needs its `author`, the client's node and its term.
            // Remove it, because the read may still move to the log, which ignores calls from an ended term.
            call.author = None;
        }
        self.reads.push((requester, call));
        if needs_run_in_log {
            let last_of_other_run =
                self.reads.iter().rposition(|(_, call)| call.run != self.run_number);
            let run = self.reads.split_off(last_of_other_run.map_or(0, |index| index + 1));
            self.is_run_in_log = true;
            self.move_reads_to_log(run);
        }
    }

    /// Moves reads to the log's queue, and marks them `in_order` so that they stay there. If the log ignores their
    /// entry, they are dispatched again. Without that flag they could then go to a query, and be answered out of order.
    fn move_reads_to_log(&mut self, reads: impl IntoIterator<Item = (Requester, Call)>) {
        for (requester, call) in reads {
            match Task::decode(&call.operation) {
                Ok(task) => {
                    self.may_have_queued_ttls |= task.step.uses_ttl_start();
                    self.writes.push((requester, Call { in_order: true, ..call }));
                }
                Err(_) => self.answer(requester, Outcome::answered(Declined::Syntax.into())),
            }
        }
    }

    /// Starts a query for the queued reads. Reads that arrive meanwhile wait for the next query.
    pub(super) fn start_read_query(&mut self, cx: &mut RequestContext<'_>) {
        if self.read_query.is_some() || self.reads.is_empty() {
            return;
        }
        let reads = std::mem::take(&mut self.reads);
        let Some(group) = cx.log.group() else {
            // This member no longer votes.
            return reads
                .into_iter()
                .for_each(|(requester, call)| self.forward_or_return(requester, call));
        };
        let marks = BTreeMap::from([(group.voter(), group.recorded_end())]);
        let id = cx.state.rng().u64(..);
        let query = ReadQuery { id, marks, sent_at: cx.now, wait: LogWait::new(cx.now), reads };
        self.read_query = Some(query);
        self.send_read_query(cx);
        self.try_finish_read_query(cx);
    }

    /// Resends the query to the voters that have not answered, if that is due. Also tells the log again about the marks
    /// received so far, as `receive_mark` does, so that it keeps catching up to them.
    pub(crate) fn retry_read_query(&mut self, cx: &mut RequestContext<'_>) {
        let Some(query) = &self.read_query else { return };
        query.marks.values().for_each(|mark| cx.log.record_peer_slots(cx.hard_state, *mark));
        let retry_interval = QUERY_RETRY_INTERVAL + cx.peers.request_slack.times(1, cx.now) / 2;
        if cx.now.since(query.sent_at) >= retry_interval {
            self.send_read_query(cx);
        }
    }

    /// Asks all voters that have not answered.
    pub(crate) fn send_read_query(&mut self, cx: &mut RequestContext<'_>) {
        let applied_slots = cx.hard_state.ledger.slot;
        let (Some(query), Some(group)) = (&mut self.read_query, cx.log.group()) else {
            return;
        };
        query.sent_at = cx.now;
        let number = query.id;
        let voters: BTreeSet<Voter> =
            group.configurations(applied_slots).flatten().copied().collect();
        for voter in voters.into_iter().filter(|voter| !query.marks.contains_key(voter)) {
            if let Some(node) = cx.hard_state.node_of(voter) {
                cx.log.send_message(
                    cx.state,
                    node,
                    StrongMessage::Ask { to: voter, number },
                    cx.output,
                );
            }
        }
    }

    /// Handles the reply of the voter `from`, at the node `peer`, to a query.
    pub(crate) fn receive_mark(
        &mut self,
        cx: &mut RequestContext<'_>,
        peer: NodeId,
        from: Voter,
        query_id: u64,
        mark: u64,
    ) {
        if cx.hard_state.node_of(from) != Some(peer) {
            cx.state.counters_mut().messages_refused += 1;
            return;
        }
        // The read may have to wait for the slots below the mark, and the proposer of one of them may be stuck. Tell
        // the log that another voter is ahead, so that this voter finishes that slot itself if necessary.
        cx.log.record_peer_slots(cx.hard_state, mark);
        let query = self.read_query.as_mut();
        if let Some(query) = query.filter(|query| query.id == query_id) {
            query.marks.entry(from).or_insert(mark);
            self.try_finish_read_query(cx);
        }
    }

    /// Serves the waiting reads once all slots below the marks of a majority are applied.
    pub(crate) fn try_finish_read_query(&mut self, cx: &mut RequestContext<'_>) {
        let applied_slots = cx.hard_state.ledger.slot;
        let (Some(query), Some(group)) = (&self.read_query, cx.log.group()) else {
            return;
        };
        // The library's configurations reflect all slots that it has delivered. They match this voter's applied state
        // only once it has applied all of those slots.
        let is_fully_applied = group.slots_delivered() == applied_slots;
        if !is_fully_applied
            || !cx.log.follows(cx.hard_state)
            || self.terms.are_reads_blocked(cx.hard_state)
        {
            return;
        }
        let has_applied_majority_marks = |voters: &[Voter]| {
            let marks = voters.iter().filter_map(|voter| query.marks.get(voter));
            marks.filter(|mark| **mark <= applied_slots).count() >= majority_of(voters.len())
        };
        if !group.configurations(applied_slots).all(has_applied_majority_marks) {
            return;
        }
        if let Some(query) = self.read_query.take() {
            self.answer_reads(cx, query.reads);
        }
    }

    /// Answers reads from the local store. All reads of one run see the same state. If one of them depends on the time
    /// by now, the whole run goes to the log instead.
    pub(super) fn answer_reads(&mut self, cx: &mut RequestContext<'_>, reads: RequestList) {
        let (log_time, store) = (cx.hard_state.ledger.wall, cx.state.store());
        let may_have_expired_until = OnceCell::new();
        let tasks =
            Vec::from_iter(reads.iter().map(|(_, call)| Task::decode(&call.operation).ok()));
        let (mut run_start, mut prefetched_end) = (0, 0);
        for run in reads.chunk_by(|(_, one), (_, next)| one.run == next.run) {
            let run_tasks = &tasks[run_start..run_start + run.len()];
            // Check again: time has passed since the run arrived, and a slot may have given one of its keys a TTL.
            if run_tasks
                .iter()
                .flatten()
                .any(|task| depends_on_time(cx, task, &may_have_expired_until))
            {
                self.move_reads_to_log(run.iter().cloned());
            } else {
                for (index, ((requester, call), task)) in
                    (run_start..).zip(run.iter().zip(run_tasks))
                {
                    // Prefetch the keys of the next `GROUP` reads together, so that their cache misses overlap.
                    if index >= prefetched_end {
                        let next_tasks = tasks[index..].iter().take(GROUP).flatten();
                        store.prefetch_keys(next_tasks.filter_map(Task::first_key));
                        prefetched_end = index + GROUP;
                    }
                    let outcome = match task {
                        Some(task) => {
                            task.read_store(store, Moment { wall: log_time, ..call.moment }).into()
                        }
                        None => Outcome::answered(Declined::Syntax.into()),
                    };
                    self.answer(*requester, outcome);
                }
            }
            run_start += run.len();
        }
    }
}

/// Whether a read's answer could differ if the log's time were current. That time has not moved since the last entry.
///
/// `may_have_expired_until` caches, across calls, the latest deadline that may have passed by now. It contains `None`
/// if too few voters' clocks are known to tell. Any deadline may have passed then.
fn depends_on_time(
    cx: &RequestContext<'_>,
    task: &Task<'_>,
    may_have_expired_until: &OnceCell<Option<WallTime>>,
) -> bool {
    let (store, log_time) = (cx.state.store(), cx.hard_state.ledger.wall);
    let may_have_passed = |deadline: WallTime| {
        let expired_until = may_have_expired_until.get_or_init(|| {
            let now = cx.log.time.proposal_time(cx.state, cx.hard_state, cx.now)?.max(log_time);
            Some(WallTime(now.0.saturating_add(EXPIRY_MARGIN_MILLISECONDS)))
        });
        expired_until.is_none_or(|expired_until| deadline <= expired_until)
    };
    let depends_on_ttl = || {
        let mut deadlines = task.stored_keys().filter_map(|key| store.reader().deadline(&key));
        // A deadline up to `log_time` has passed for the log too, so it makes no difference. A later one matters if the
        // read reports the remaining time, or if the deadline may have passed by now.
        deadlines.any(|deadline| {
            deadline > log_time && (task.step.reads_ttl() || may_have_passed(deadline))
        })
    };
    // `needs_whole_store` is true for a read that may touch keys that it does not name, any of which could have a TTL.
    // It is also true for every script and `Step::Batch`, whichever keys they read.
    task.step.reads_clock()
        || store.keys_with_deadline() > 0 && (task.step.needs_whole_store() || depends_on_ttl())
}
