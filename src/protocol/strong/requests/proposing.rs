//! Turns a voter's queued writes into log entries, and tracks them until they are decided.
//!
//! This is where writes are routed through the primary: [`Requests::send_to_primary`]. Every voter calls it for its own
//! clients, and replies to them when it applies the decided entry.
//!
//! Small and large entries have separate limits, so that small writes do not wait behind large ones. If the queued
//! large writes do not fit into one entry, those that stay queued are that entry's *overflow*. They may belong to the
//! same pipeline and must not overtake the entry. So they wait for its outcome, and are refused if this voter gives the
//! entry up.
//!
//! If the links to a majority cannot take an entry at once, the voter first *stages* it: it sends the bytes to the
//! other voters, and gives the entry to the consensus library only when a majority has them (`staging`). Until then the
//! entry cannot be decided.

use bytes::Bytes;

use super::log_wait::{LogDelay, LogWait};
use super::queue::BATCH_BYTES;
use super::staging::Staging;
use super::{RequestContext, RequestList, Requester, Requests, TtlStartCheck};
use crate::protocol::command::script::SharedCode;
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::strong::group::Refused;
use crate::protocol::transfer::Outline;
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::ledger::{Call, CallRef, Entry, Header, Limits};
use crate::protocol::wire::outcome::{Outcome, Refusal};

/// The most small entries that a voter may have undecided, unless the log is pipelined (`Log::pipeline_depth`). Further
/// writes wait and are batched. With a lower limit a write could miss the next slot, and a higher one would only add
/// messages.
const SMALL_ENTRIES_MAX: usize = 16;

/// The most large entries that a voter may have undecided: one can travel while the other is decided.
pub(super) const LARGE_ENTRIES_MAX: usize = 2;

/// Which of the two limits on undecided entries an entry counts against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SizeClass {
    Small,
    Large,
}

/// An undecided entry of this voter.
#[derive(Debug)]
pub(super) struct ProposedEntry {
    /// The entry's deadline.
    wait: LogWait,
    /// This node with its term when it made the entry.
    proposer: Author,
    /// The library's number for the entry, once the library has it.
    proposal_id: Option<u64>,
    /// The library has reported that the entry was decided in this slot or an earlier one. Applying the entry removes
    /// this record, so if the record outlives that slot, this voter has skipped the entry.
    decided_by_slot: Option<u64>,
    pub(super) bytes: usize,
    size_class: SizeClass,
    pub(super) requesters: Vec<Requester>,
    /// The time from which the entry's relative TTLs count, if the voters' clocks must confirm it before the clients
    /// get their replies (`leases`).
    ttl_check: Option<TtlStartCheck>,
    /// The encoded entry, for `certainly_undecided_entries`. It is set when the library gets the entry, and cleared if
    /// this voter skips a slot, because that slot may have decided it.
    undecided_entry: Option<Bytes>,
    /// If the entry was staged, the list of its large parts. The primary may not be among the voters that have them
    /// yet. While this node sends them to the primary, the entry's deadline is extended.
    outline: Option<Outline>,
}

/// An encoded entry that has not been given to the library yet.
#[derive(Debug)]
pub(super) struct EntryDraft {
    /// The random number that identified this voter's running consensus replica when it made the entry
    /// (`Log::incarnation`), or `None` if it did not vote.
    incarnation: Option<u64>,
    entry: Bytes,
    /// The entry's calls, to be forwarded to another voter if this one no longer votes when the entry is ready.
    calls: Vec<Call>,
}

impl Requests {
    /// Proposes the queued writes, and starts a query for the queued reads.
    pub(crate) fn propose(&mut self, cx: &mut RequestContext<'_>) {
        self.end_run();
        self.propose_cutoffs(cx);
        if self.has_clock_readings(cx) {
            self.propose_writes(cx);
        }
        #[cfg(test)]
        if cx.state.has_injected_bug(InjectedBug::ReadsAlone) {
            let reads = std::mem::take(&mut self.reads);
            self.answer_reads(cx, reads);
        }
        self.start_read_query(cx);
    }

    /// Whether this voter knows the voters' clocks well enough to propose the queued writes. It needs them for the
    /// entry's time and for relative TTLs. Asks the other voters for their clocks as needed.
    fn has_clock_readings(&mut self, cx: &mut RequestContext<'_>) -> bool {
        let lacks_proposal_time =
            || cx.log.time.proposal_time(cx.state, cx.hard_state, cx.now).is_none();
        // A program may drive a shard without giving it the wall time, which then stays 0.
        let has_clock = cx.state.wall().0 > 0;
        let needs_readings = !self.writes.is_empty()
            && cx.log.group().is_some()
            && has_clock
            && (self.may_have_queued_ttls || lacks_proposal_time());
        let since = self.awaits_clocks_since.unwrap_or(cx.now);
        let may_propose = !needs_readings
            || cx.log.read_clocks(cx.state, cx.peers, cx.hard_state, since, cx.output);
        self.awaits_clocks_since = (!may_propose).then_some(since);
        may_propose
    }

    /// If any node's cutoff has to rise (see `terms`), proposes an entry without calls that raises it. Does nothing
    /// while the previous such entry is undecided.
    pub(crate) fn propose_cutoffs(&mut self, cx: &mut RequestContext<'_>) {
        if self.terms.last_cutoff_entry.is_some_and(|number| self.proposed.contains_key(&number)) {
            return;
        }
        let cutoffs = self.terms.cutoffs_to_propose(cx);
        if !cutoffs.is_empty() {
            self.terms.last_cutoff_entry = Some(self.next_entry_number);
            self.propose_entry(cx, Vec::new(), SizeClass::Small, cutoffs);
        }
    }

    /// Proposes at most one small and one large batch of the queued writes, as far as the limits allow.
    fn propose_writes(&mut self, cx: &mut RequestContext<'_>) {
        let large_count =
            self.proposed.values().filter(|entry| entry.size_class == SizeClass::Large).count();
        let small_count = self.proposed.len() - large_count;
        // Once the undecided small entries add up to `BATCH_BYTES`, apply the limit for large entries to them too.
        let small_max = if self.undecided_small_bytes() < BATCH_BYTES {
            cx.log.pipeline_depth(cx.peers, cx.hard_state).unwrap_or(SMALL_ENTRIES_MAX)
        } else {
            LARGE_ENTRIES_MAX
        };
        // A primary may start slots in groups, called waves. It then proposes nothing new until the last wave is
        // decided, which batches the writes.
        if small_count < small_max
            && !cx.log.group().is_some_and(|group| group.awaits_wave(cx.now))
            && let Some(batch) = self.writes.take_small()
        {
            self.propose_batch(cx, batch, SizeClass::Small);
        }
        if large_count < LARGE_ENTRIES_MAX
            && let Some(batch) = self
                .writes
                .take_large(self.next_entry_number, |number| self.proposed.contains_key(&number))
        {
            self.propose_batch(cx, batch, SizeClass::Large);
        }
        self.may_have_queued_ttls &= !self.writes.is_empty();
    }

    /// A new voter set takes effect only some slots after its decision, and an idle log would never get there. So until
    /// then the primary proposes empty entries, up to half of its pipeline depth at a time. Returns whether it added
    /// one.
    pub(crate) fn pad_until_reconfigured(&mut self, cx: &mut RequestContext<'_>) -> bool {
        let count_before = self.proposed.len();
        if cx.log.awaits_reconfiguration(cx.hard_state) {
            let unstaged_count = count_before - self.staged.len();
            let pipeline_depth = cx.log.pipeline_depth(cx.peers, cx.hard_state).unwrap_or(1);
            if 2 * unstaged_count < pipeline_depth {
                self.propose_batch(cx, Vec::new(), SizeClass::Small);
            }
        }
        self.proposed.len() > count_before
    }

    /// Proposes an empty entry if this voter is behind the others and has stopped making progress. Their replies to the
    /// proposal bring it the missing slots.
    pub(crate) fn propose_if_stuck(&mut self, cx: &mut RequestContext<'_>) {
        if cx.log.is_stuck(cx.peers, cx.hard_state, cx.now, self.has_no_proposals()) {
            self.propose_batch(cx, Vec::new(), SizeClass::Small);
        }
    }

    /// Proposes the staged entries that enough voters have.
    pub(crate) fn propose_staged(&mut self, cx: &mut RequestContext<'_>) {
        let ready =
            self.staged.extract_if(.., |_, (staging, _)| staging.advance(cx, &mut self.stragglers));
        for (number, (staging, draft)) in Vec::from_iter(ready) {
            self.proposed
                .entry(number)
                .and_modify(|entry| entry.outline = Some(staging.into_outline()));
            self.send_to_primary(cx, number, draft);
        }
    }

    /// Whether the log has no undecided entry of this voter. Staged entries are not in the log yet.
    pub(crate) fn has_no_proposals(&self) -> bool {
        self.proposed.len() == self.staged.len()
    }

    /// The numbers of this voter's undecided entries.
    pub(crate) fn undecided_entry_numbers(&self) -> Vec<u64> {
        self.proposed.keys().copied().collect()
    }

    /// Removes a proposed entry. Returns its requesters, and the start time of its TTLs if that needs confirmation.
    pub(crate) fn remove_proposed(
        &mut self,
        number: u64,
    ) -> (Vec<Requester>, Option<TtlStartCheck>) {
        self.proposed
            .remove(&number)
            .map(|entry| (entry.requesters, entry.ttl_check))
            .unwrap_or_default()
    }

    /// Records that the library has decided this voter's proposal in `slot` or earlier. If this voter gets past that
    /// slot without applying the entry, as by a state transfer, `give_up_entries` fails it.
    pub(crate) fn record_committed(&mut self, proposal_id: u64, slot: u64) {
        let entries =
            self.proposed.values_mut().filter(|entry| entry.proposal_id == Some(proposal_id));
        entries.for_each(|entry| entry.decided_by_slot = Some(slot));
    }

    /// Records that a slot is about to be applied. If this voter has skipped an earlier slot, that slot may have
    /// decided any of its entries, so it can no longer be certain that they are undecided.
    pub(crate) fn begin_slot(&mut self, slot: u64) {
        if self.next_slot.take() != Some(slot) {
            self.proposed.values_mut().for_each(|entry| entry.undecided_entry = None);
        }
    }

    /// Records that all of a slot was applied.
    pub(crate) fn end_slot(&mut self, slot: u64) {
        self.next_slot = Some(slot + 1);
    }

    /// The entries that the library has, and that were in none of the slots so far, oldest first. After a switch to
    /// eventual mode, their calls can safely be dispatched again.
    pub(crate) fn certainly_undecided_entries(&self) -> Vec<Bytes> {
        self.proposed.values().filter_map(|entry| entry.undecided_entry.clone()).collect()
    }

    /// Stops waiting for overdue writes, and adds their requesters to `refused`.
    ///
    /// An entry is given up whole if it has timed out, or if this voter has skipped its slot. In any other entry, only
    /// the clients whose own, shorter deadline has passed are given up (`take_overdue`). In both cases the entry's
    /// overflow is refused too.
    pub(super) fn give_up_entries(
        &mut self,
        cx: &RequestContext<'_>,
        delay: &LogDelay,
        refused: &mut Vec<(Requester, Refusal)>,
    ) {
        for (number, _) in self.staged.iter().filter(|(_, (staging, _))| staging.is_progressing(cx))
        {
            self.proposed.entry(*number).and_modify(|entry| entry.wait.record_progress(cx.now));
        }
        let primary = cx.log.primary().and_then(|voter| cx.hard_state.node_of(voter));
        self.proposed.retain(|number, entry| {
            if let Some((outline, primary)) = entry.outline.as_ref().zip(primary)
                && cx.state.transfers().is_sending_parts(outline, primary, cx.now)
            {
                entry.wait.record_progress(cx.now);
            }
            let was_skipped =
                entry.decided_by_slot.is_some_and(|slot| slot < cx.hard_state.ledger.slot);
            let has_failed = was_skipped || entry.wait.has_timed_out(cx, delay);
            let given_up = if has_failed {
                std::mem::take(&mut entry.requesters)
            } else {
                entry.take_overdue(cx, self.transfer_progress_at)
            };
            if !has_failed && given_up.is_empty() {
                return true;
            }
            let overflow = self.writes.take_overflow(*number);
            refused.extend(overflow.into_iter().map(|(requester, _)| (requester, Refusal::Busy)));
            // The library has never had a staged entry, so its writes have certainly had no effect. Any other entry may
            // still be decided. So this node raises its term above the entry's, which lets the log ignore the entry
            // (`terms`).
            let was_staged = self.staged.remove(number).is_some();
            let refusal = if was_staged { Refusal::NoQuorum } else { Refusal::Unknown };
            if !was_staged && !given_up.is_empty() {
                self.terms.give_up(Some(entry.proposer));
            }
            refused.extend(given_up.into_iter().map(|requester| (requester, refusal)));
            // Keep the entry while anyone still waits for it.
            entry.requesters.iter().any(|requester| *requester != Requester::GivenUp)
        });
    }

    /// The bytes of this voter's undecided small entries.
    fn undecided_small_bytes(&self) -> usize {
        let small = self.proposed.values().filter(|entry| entry.size_class == SizeClass::Small);
        small.map(|entry| entry.bytes).sum()
    }

    fn propose_batch(
        &mut self,
        cx: &mut RequestContext<'_>,
        batch: RequestList,
        size_class: SizeClass,
    ) {
        self.propose_entry(cx, batch, size_class, Vec::new());
    }

    /// Encodes a batch of calls and any `cutoffs` as this voter's next entry. Stages the entry if `Staging::begin`
    /// requires that, and otherwise gives it to the library.
    fn propose_entry(
        &mut self,
        cx: &mut RequestContext<'_>,
        batch: RequestList,
        size_class: SizeClass,
        cutoffs: Vec<Author>,
    ) {
        let (requesters, calls): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        #[cfg(test)]
        let requesters = if cx.state.has_injected_bug(InjectedBug::AnswersEarly) {
            self.answer_early(cx.state, requesters, &calls)
        } else {
            requesters
        };
        let number = self.next_entry_number;
        self.next_entry_number += 1;
        let proposer = self.terms.author(cx);
        // With a `ttl_start` of 0, relative TTLs count from the log's time.
        let ttl_start = self
            .may_have_queued_ttls
            .then(|| cx.log.time.ttl_start(cx.state, cx.peers, cx.hard_state));
        let (ttl_start, skew) = ttl_start.flatten().unwrap_or_default();
        // All voters may propose at the same time, so each gets a part of the room.
        let room = cx.state.disk_use().and_then(|disk| disk.write_bytes_max);
        let voter_count = cx.hard_state.ledger.voter_set.len().max(1);
        let write_bytes_max = room.map(|bytes| (bytes / voter_count) as u64);
        let limits =
            Some(Limits { capped_by: skew, write_bytes_max }).filter(|it| *it != Limits::default());
        let header = Header { proposer, cutoffs, ttl_start, limits: limits.map(Box::new) };
        // The replies wait until the voters' clocks confirm that `ttl_start` is not too early (`leases`).
        let ttl_check = (ttl_start.0 > 0).then(|| TtlStartCheck {
            start: ttl_start,
            proposed_at: cx.state.now(),
            is_repeat: false,
        });
        #[cfg(test)]
        let ttl_check =
            ttl_check.filter(|_| !cx.state.has_injected_bug(InjectedBug::TrustsOwnClocks));
        if ttl_check.is_some() {
            cx.log.piggyback_reading_requests(cx.state, cx.peers, cx.hard_state, cx.output);
        }
        let draft = EntryDraft::new(cx, number, calls, header);
        let staging = draft
            .incarnation
            .and_then(|_| Staging::begin(cx, &draft.entry, self.undecided_small_bytes()));
        let proposed = ProposedEntry {
            wait: LogWait::new(cx.now),
            proposer,
            proposal_id: None,
            decided_by_slot: None,
            bytes: draft.entry.len(),
            size_class,
            requesters,
            ttl_check,
            undecided_entry: None,
            outline: None,
        };
        self.proposed.insert(number, proposed);
        let Some(staging) = staging else { return self.send_to_primary(cx, number, draft) };
        self.staged.insert(number, (staging, draft));
        self.propose_staged(cx);
    }

    /// Gives an entry to the consensus library. At the primary it gets the next slot. At a backup the library forwards
    /// it to the primary, and proposes it from here only if the primary does not commit it in time.
    fn send_to_primary(
        &mut self,
        cx: &mut RequestContext<'_>,
        number: u64,
        EntryDraft { incarnation, entry, calls }: EntryDraft,
    ) {
        // While the entry was staged, this voter may have restarted its consensus replica or stopped voting.
        let result = if incarnation == cx.log.incarnation() {
            cx.log.propose(cx.now, entry.clone())
        } else {
            Err(Refused::Stopped)
        };
        let Err(reason) = result else {
            self.proposed.entry(number).and_modify(|proposed| {
                proposed.wait = LogWait::new(cx.now);
                proposed.proposal_id = result.ok();
                proposed.undecided_entry = Some(entry);
            });
            return;
        };
        let (requesters, _) = self.remove_proposed(number);
        if reason == Refused::Stopped {
            // This member no longer votes, or votes under a new incarnation. So forward the calls and their overflow to
            // another voter, or return them to their senders.
            let requests =
                requesters.into_iter().zip(calls).chain(self.writes.take_overflow(number));
            return requests.for_each(|(requester, call)| self.forward_or_return(requester, call));
        }
        let refusal = if reason == Refused::Busy { Refusal::Busy } else { Refusal::TooLarge };
        requesters
            .into_iter()
            .for_each(|requester| self.answer(requester, Outcome::failed(refusal)));
        // A call with a ticket was forwarded, and its sender may give another voter a copy, which can still be applied.
        // The overflow must not overtake that copy, so refuse it too.
        if calls.iter().any(|call| call.ticket.is_some()) {
            let overflow = self.writes.take_overflow(number);
            self.refuse_all(overflow, Refusal::Busy);
        }
    }
}

impl ProposedEntry {
    /// Takes the clients that must now be told `UNKNOWN`, before they time out by themselves
    /// (`Requester::unknown_outcome_deadline`), and leaves `Requester::GivenUp` in their places. That deadline does not
    /// apply to a staged entry, which cannot have had an effect.
    fn take_overdue(
        &mut self,
        cx: &RequestContext<'_>,
        transfer_progress_at: Option<Time>,
    ) -> Vec<Requester> {
        let is_overdue = |requester: &&mut Requester| {
            let deadline = self
                .proposal_id
                .and(requester.unknown_outcome_deadline(self.wait.began_at, transfer_progress_at));
            deadline.is_some_and(|deadline| self.wait.has_passed(cx, deadline))
        };
        let overdue = self.requesters.iter_mut().filter(is_overdue);
        overdue.map(|requester| std::mem::replace(requester, Requester::GivenUp)).collect()
    }
}

impl EntryDraft {
    fn new(cx: &RequestContext<'_>, number: u64, mut calls: Vec<Call>, header: Header) -> Self {
        let (incarnation, ledger) = (cx.log.incarnation(), &cx.hard_state.ledger);
        // All calls get the time that a majority of the clocks has reached. If the proposer knows too few clocks,
        // each call keeps the time of its client's node.
        if let Some(wall) = cx.log.time.proposal_time(cx.state, cx.hard_state, cx.now) {
            calls.iter_mut().for_each(|call| call.moment.wall = wall);
        }
        // Only the first call of a script in the entry carries its code.
        let mut code = SharedCode::default();
        let shortened: Vec<_> = calls.iter().map(|call| code.omit(&call.operation)).collect();
        let refs = calls.iter().zip(&shortened).map(|(call, shortened)| CallRef {
            operation: shortened.as_ref().unwrap_or(&call.operation),
            ..call.into()
        });
        // `by` and `number` let this voter recognize the entry as its own when it is decided. `rewinds` counts how
        // often the log's time has been set back.
        let (by, epoch, rewinds) = (incarnation.unwrap_or_default(), ledger.epoch, ledger.rewinds);
        let entry = Entry::Calls {
            by,
            number,
            epoch,
            calls: refs.collect(),
            rewinds,
            header: Some(header),
        }
        .encode()
        .into();
        Self { incarnation, entry, calls }
    }
}
