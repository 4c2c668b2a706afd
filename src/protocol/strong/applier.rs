//! Turns the log entries that change data into writes under the log's origin.
//!
//! An entry contains *calls*, which are encoded client requests. Every voter runs this code on the same entries. The
//! voter that has proposed an entry also delivers each outcome to the call's *requester*, the client or peer that waits
//! for it. The other voters cache the outcomes, in case the proposer falls too far behind to apply the entry itself and
//! asks for them (`recall`).
//!
//! Two checks can keep a decided call from being executed:
//! - Terms keep a write from taking effect long after its client was told `UNKNOWN`. A call names its *author*: the
//!   client's node and that node's term. An entry names its proposer in the same way. The ledger has the highest term
//!   seen of each node, its cutoff. A call or entry with a lower term is *void*, and no voter applies it
//!   (`wire::cutoff`).
//! - A forwarded call may be sent more than once, so the log may contain several copies of it. They have the same
//!   ticket, and only the first is executed.
//!
//! A call that was executed is still discarded if it sets a TTL from a start that may be too early (`Limits::capped_by`),
//! or if it writes more than the proposer's disk has room for.

use std::collections::BTreeMap;

use super::RestoreBatch;
use crate::protocol::command::flush;
use crate::protocol::command::operation::{Answer, Mode, Moment, Refused};
use crate::protocol::lifecycle::restore::Restored;
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Write};
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::large_write_bytes;
use crate::protocol::store::prefetch::GROUP;
use crate::protocol::strong::late::LateBatch;
use crate::protocol::strong::log::{DecodedCall, Log};
use crate::protocol::strong::requests::{Requester, Requests, TtlStartCheck};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::ledger::{Call, CallRef, Header, Limits, Rewind};
use crate::protocol::wire::outcome::Refusal;
use crate::protocol::wire::outcome::{Failure, Outcome, Written};
use crate::protocol::wire::ticket::Ticket;
use crate::protocol::write::WritePath;

/// The components that a decided entry touches.
pub(crate) struct Applier<'a> {
    pub(crate) writer: WritePath<'a>,
    pub(crate) hard_state: &'a mut HardState,
    pub(crate) log: &'a mut Log,
    pub(crate) requests: &'a mut Requests,
    pub(crate) now: Time,
    pub(crate) output: &'a mut Output,
    /// The admitted entry's limits, less what its calls have written so far.
    pub(crate) limits: Limits,
    /// The greatest size with which each cell has been charged to `limits`.
    pub(crate) charged_bytes: BTreeMap<(Key, Field), usize>,
}

impl Applier<'_> {
    /// Takes a large write's bytes from the entry's limit. Returns false, and takes nothing, if they exceed it.
    ///
    /// A cell counts once per entry, so that repeated edits of one value do not add up. The size of the stored cell is
    /// not subtracted, because voters purge expired keys at different times.
    fn charge(&mut self, cells: &[CellWrite]) -> bool {
        let values = cells.iter().filter(|cell| cell.content != Content::Tombstone);
        let growth_of = |cell: &CellWrite| {
            let name = (cell.key.clone(), cell.field.clone());
            let charged = self.charged_bytes.get(&name).copied().unwrap_or(0);
            (name, cell.bytes().saturating_sub(charged))
        };
        let growths = Vec::from_iter(values.map(growth_of));
        let bytes = growths.iter().map(|(_, growth)| *growth as u64).sum();
        let Some(rest) = self.limits.write_bytes_max.and_then(|it| it.checked_sub(bytes)) else {
            return false;
        };
        self.limits.write_bytes_max = Some(rest);
        for (name, growth) in growths {
            *self.charged_bytes.entry(name).or_default() += growth;
        }
        true
    }

    /// Checks whether an entry may be applied. If so, raises the cutoffs that its header lists, and returns the time
    /// from which its relative TTLs count.
    ///
    /// Returns `None` if the entry is void, because its `epoch` has ended. An entry with a header is also void if its
    /// proposer's term has ended, or if the log's time was set back (*rewound*) after it was proposed.
    pub(crate) fn admit_entry(
        &mut self,
        epoch: Epoch,
        rewinds_at_proposal: u32,
        header: Option<Header>,
    ) -> Option<WallTime> {
        let ledger = &self.hard_state.ledger;
        if ledger.epoch != epoch || ledger.mode() != Mode::Strong {
            return None;
        }
        let Some(Header { proposer, cutoffs, ttl_start, limits }) = header else {
            // Headers exist from wire level 28. A start of 0 makes the TTLs count from the log's time.
            return Some(WallTime(0));
        };
        if rewinds_at_proposal != ledger.rewinds || self.raise_cutoff_or_void(proposer).is_some() {
            return None;
        }
        for cutoff in cutoffs {
            self.raise_cutoff_or_void(cutoff);
        }
        self.limits = limits.map(|it| *it).unwrap_or_default();
        self.charged_bytes.clear();
        Some(ttl_start)
    }

    /// Compares the author's term with its node's cutoff. If the term is at least as high, it becomes the cutoff, and
    /// the result is `None`. If it is lower, the author's call or entry is void, and the result is that node with its
    /// current term.
    fn raise_cutoff_or_void(&mut self, author: Author) -> Option<Author> {
        let cutoffs = &mut self.hard_state.ledger.opened.as_mut()?.extension.cutoffs;
        if cutoffs.raise(author) {
            self.log.mark_hard_state_changed();
        }
        #[cfg(test)]
        if self.writer.state.has_injected_bug(crate::protocol::state::InjectedBug::IgnoresCutoffs) {
            return None;
        }
        let term = cutoffs.of(author.node);
        (author.term < term).then_some(Author { term, ..author })
    }

    /// Whether the call has a ticket that can no longer be used: a copy of the call was applied earlier, its sender has
    /// given it up, or the ticket belongs to another epoch.
    fn is_ticket_spent(&self, call: &CallRef<'_>) -> bool {
        let strong_epoch = self.hard_state.ledger.opened.as_ref();
        call.ticket.zip(strong_epoch).is_some_and(|(ticket, strong_epoch)| {
            ticket.epoch != strong_epoch.epoch || !strong_epoch.extension.sessions.is_unused(ticket)
        })
    }

    /// Applies the calls of one entry. `proposer_incarnation` is the random id that the proposer drew when it started
    /// to vote, and the proposer has assigned the `entry_number`. `ttl_start` is from [`Self::admit_entry`], so
    /// `None` means that the entry is void.
    ///
    /// If this voter has proposed the entry, returns the calls that it must submit again: all of them if the entry is
    /// void, and otherwise those for which the slot had no room.
    pub(crate) fn apply_calls(
        &mut self,
        proposer_incarnation: u64,
        entry_number: u64,
        ttl_start: Option<WallTime>,
        calls: Vec<CallRef<'_>>,
        decoded_calls: &mut [DecodedCall<'_>],
    ) -> Vec<(Requester, Call)> {
        let is_own_entry = Some(proposer_incarnation) == self.log.incarnation();
        let call_count = calls.len();
        // An entry has waiting requesters only at its proposer, and only until the proposer gives it up, as after a
        // timeout. `ttl_check` has the time from which the entry's TTLs count. The voters' clocks must confirm that
        // time before a call that has set a TTL is answered (`requests::leases`).
        let (requesters, ttl_check) = if is_own_entry {
            self.requests.remove_proposed(entry_number)
        } else {
            Default::default()
        };
        let (mut requesters, now) = (requesters.into_iter(), self.writer.state.now());
        let mut cached_outcomes = Vec::with_capacity(if is_own_entry { 0 } else { call_count });
        if ttl_start.is_none() && !is_own_entry {
            cached_outcomes.resize(call_count, Outcome::failed(Refusal::Busy));
        }
        let (mut calls, mut decoded_calls) = (calls.into_iter(), decoded_calls.iter_mut());
        while let Some(ttl_start) = ttl_start
            && self.log.has_room_in_slot()
        {
            let calls_done = call_count - calls.len();
            if calls_done.is_multiple_of(GROUP) {
                self.prefetch(decoded_calls.as_slice(), GROUP.min(calls.len()));
            }
            let Some((call, decoded_call)) = calls.next().zip(decoded_calls.next()) else { break };
            let requester = requesters.next();
            // Skip a void call, and tell its requester that it was not applied, so that it can be sent again. The
            // exception is a call with a spent ticket: an earlier copy may have been applied, so "not applied" could be
            // false. Such a call continues to `apply_once`, which replies without executing it.
            if let Some(current_author) =
                call.author.and_then(|author| self.raise_cutoff_or_void(author))
                && !self.is_ticket_spent(&call)
            {
                match requester {
                    Some(requester) => self.requests.return_ignored_call(
                        requester,
                        decoded_call.standalone_call(call),
                        current_author,
                    ),
                    None if is_own_entry => {}
                    None => cached_outcomes.push(Outcome::failed(Refusal::Busy)),
                }
                continue;
            }
            let needs_reply = requester.is_some();
            let (outcome, applied_ttl_start) =
                self.apply_or_replay(&call, decoded_call, ttl_start, needs_reply);
            match requester {
                Some(requester) => {
                    // Check the TTL start of this call, not that of the entry. If the call's start is earlier, the call
                    // is a repeat, and an earlier copy has set the TTL.
                    let ttl_check = ttl_check.zip(applied_ttl_start).map(|(entry_check, start)| {
                        TtlStartCheck { start, is_repeat: start < entry_check.start, ..entry_check }
                    });
                    self.requests.answer_applied(now, requester, outcome, ttl_check)
                }
                None if is_own_entry => {}
                // An earlier copy of the call has set the TTL, which therefore started before this entry's TTLs. If the
                // proposer fetches the cached outcome, it can confirm only the start of its own entry. It must not
                // report success for a TTL that nobody has checked, so cache `Unknown` instead.
                None if applied_ttl_start.is_some_and(|start| start < ttl_start) => {
                    cached_outcomes.push(Outcome::failed(Refusal::Unknown))
                }
                None => cached_outcomes.push(outcome),
            }
        }
        if call_count > 0 && cached_outcomes.len() == call_count {
            self.log.outcome_cache.insert(proposer_incarnation, entry_number, cached_outcomes);
        }
        requesters
            .zip(
                calls
                    .zip(decoded_calls)
                    .map(|(call, decoded_call)| decoded_call.standalone_call(call)),
            )
            .collect()
    }

    /// Prefetches the first key of each of the next `call_count` calls.
    fn prefetch(&self, decoded_calls: &[DecodedCall<'_>], call_count: usize) {
        let keys =
            decoded_calls.iter().take(call_count).filter_map(|decoded_call| match decoded_call {
                DecodedCall::Task(task) => task.first_key(),
                _ => None,
            });
        self.writer.state.store().prefetch_keys(keys);
    }

    /// Applies a call that is not void, or that is void but has a spent ticket. Its relative TTLs count from
    /// `ttl_start`. Returns the outcome and, if this call or an earlier copy of it has set a relative TTL, the time
    /// from which that counts.
    fn apply_or_replay(
        &mut self,
        call: &CallRef<'_>,
        decoded_call: &mut DecodedCall<'_>,
        ttl_start: WallTime,
        needs_reply: bool,
    ) -> (Outcome, Option<WallTime>) {
        if let DecodedCall::Task(task) = decoded_call {
            task.context.ttl_start = ttl_start;
        }
        match call.ticket {
            Some(ticket) => self.apply_once(ticket, decoded_call, call.moment),
            None => self.apply_call(decoded_call, call.moment, needs_reply),
        }
    }

    /// Applies a forwarded call, or returns the cached reply if it is a duplicate. Every voter caches the reply,
    /// because the sender may repeat the call at any of them.
    fn apply_once(
        &mut self,
        ticket: Ticket,
        decoded_call: &mut DecodedCall<'_>,
        moment: Moment,
    ) -> (Outcome, Option<WallTime>) {
        let Ledger { opened: strong_epoch, slot, .. } = &mut self.hard_state.ledger;
        let Some(strong_epoch) = strong_epoch.as_mut().filter(|it| it.epoch == ticket.epoch) else {
            return (Outcome::failed(Refusal::Busy), None);
        };
        if !strong_epoch.extension.sessions.redeem(ticket, *slot) {
            return self.requests.reply_cache.cached_reply(ticket);
        }
        let needs_reply = true;
        let (outcome, ttl_start) = self.apply_call(decoded_call, moment, needs_reply);
        self.requests.reply_cache.keep(ticket, &outcome, ttl_start);
        (outcome, ttl_start)
    }

    /// Executes a call. Returns its outcome and, if it has set a relative TTL, the time from which that counts. A read
    /// advances the log's time at every voter, but is executed only if `needs_reply` is set.
    fn apply_call(
        &mut self,
        decoded_call: &mut DecodedCall<'_>,
        moment: Moment,
        needs_reply: bool,
    ) -> (Outcome, Option<WallTime>) {
        let Some((origin, moment)) =
            self.log.begin_call(self.writer.state, self.hard_state, moment)
        else {
            return (Outcome::answered(Refused::Syntax.into()), None);
        };
        match decoded_call {
            DecodedCall::Restore(batch) => (self.apply_restore(batch), None),
            DecodedCall::LateWrites(batch) => (Outcome::answered(self.apply_late(batch)), None),
            DecodedCall::Task(task) if needs_reply || task.step.is_write() => {
                // The task runs with at least the wire level at which this strong epoch began.
                let strong_epoch = self.hard_state.ledger.opened.as_ref();
                task.raise_level(
                    strong_epoch.and_then(|strong_epoch| strong_epoch.extension.level),
                );
                let (outcome, cells) = self.log.execute(self.writer.state, task, origin, moment);
                let sets_ttl = task.step.uses_ttl_start() && cells.iter().any(is_deadline);
                if let Some(skew) = self.limits.capped_by.as_ref().filter(|_| sets_ttl) {
                    let clocks = skew.describe(|node| self.writer.roster.label(node));
                    return (Outcome::failed(Failure::ClockSkew(clocks)), None);
                }
                if self.limits.write_bytes_max.is_some()
                    && let Some(bytes) = large_write_bytes(&cells)
                    && task.step.needs_disk_space()
                    && !self.charge(&cells)
                {
                    return (Outcome::failed(Failure::too_large_for_disk(bytes)), None);
                }
                // A proposer that was paused chooses a TTL start that is too early, so the TTL is too short. Before the
                // reply, `requests::leases` detects that by comparing the start returned here with the voters' clocks.
                //
                // Return the proposed start even if the log's time is later, and the TTL therefore counts from the
                // log's time. Suppose that the proposed start is 3 s too early, and that the log's time lags the real
                // time by 40 ms. The TTL is then 40 ms too short. A check of the log's time would accept those 40 ms as
                // clock skew. Only the proposed start reveals the pause.
                let proposed_start = Some(task.context.ttl_start).filter(|start| start.0 > 0);
                let ttl_start = sets_ttl.then(|| proposed_start.unwrap_or(moment.wall));
                (outcome.with_writes(self.write_as_log(cells)), ttl_start)
            }
            // A read that nobody waits for at this voter.
            DecodedCall::Task(_) => (Outcome::failed(Refusal::Unknown), None),
        }
    }

    /// Merges late writes, or refuses all of them.
    fn apply_late(&mut self, batch: &mut LateBatch) -> Answer {
        if let Some(refusal) = batch.refusal(self.writer.state.store(), &self.hard_state.ledger) {
            return refusal;
        }
        std::mem::take(batch).merge(&mut self.writer, self.output);
        // Late writes keep their original dots, so a member could have all dots of the log's origin and still lack
        // them. To rule that out, write a filler, a cell without effect that uses up one dot of the log, and do not
        // push it. A non-voter then gets that dot only with a complete delta, which also brings the late writes.
        let filler = CellWrite {
            field: role::filler_field(),
            ..CellWrite::whole_key("", Content::Tombstone)
        };
        if let Some(write) = self.log.next_write(
            self.writer.state,
            self.hard_state,
            &mut [filler].into_iter().peekable(),
        ) {
            self.writer.merge(write, self.output);
        }
        if self.writer.state.has_journal() {
            self.writer.state.reserve_lamport_counters(self.output);
        }
        Answer::Ok
    }

    /// Applies a decided batch of a restore, one key at a time.
    fn apply_restore(&mut self, batch: &RestoreBatch) -> Outcome {
        let (mut counts, mut last_write) = (Restored::default(), None);
        for cells in batch.cells_by_key() {
            if let Some(cells) = batch.cells_to_write(
                cells,
                self.writer.state.store(),
                &self.hard_state.ledger,
                &mut counts,
            ) {
                last_write = self.write_as_log(cells);
            }
        }
        Outcome::answered(RestoreBatch::encode_answer(&counts)).with_writes(last_write)
    }

    /// Sets the log's time back, and writes the deletes and adjusted deadlines that this requires.
    pub(crate) fn apply_rewind(&mut self, rewind: Rewind) {
        let Some((cells, notice)) =
            self.log.rewind(self.writer.state, self.hard_state, self.now, rewind)
        else {
            return;
        };
        for cell in cells {
            self.write_as_log([cell]);
        }
        self.writer.state.notify(notice);
    }

    /// Applies `Entry::Relax`, which ends strong mode and begins the eventual epoch `epoch`. Returns false if the entry
    /// is stale.
    pub(crate) fn apply_relax(&mut self, epoch: Epoch) -> bool {
        if !Log::accepts_relax(self.hard_state, epoch) {
            return false;
        }
        // An asynchronous flush hides keys at once and deletes them later. Delete the remaining ones now: in eventual
        // mode, such a delete could undo another node's new write to the key.
        for cells in flush::remainder(self.writer.state.store(), self.hard_state.ledger.wall) {
            self.write_as_log(cells);
        }
        self.hard_state.ledger.epoch = epoch;
        true
    }

    /// Writes cells under the log's origin, split into several writes if they exceed the size limit. Returns the id of
    /// the last write.
    pub(crate) fn write_as_log(
        &mut self,
        cells: impl IntoIterator<Item = CellWrite>,
    ) -> Option<Written> {
        let mut last_write = None;
        let mut cells = cells.into_iter().peekable();
        // The guard keeps lock-free readers from seeing only some of the cells.
        let _multi_cell_write = (cells.size_hint().0 > 1)
            .then(|| self.writer.state.store().reader().begin_multi_cell_write());
        while let Some(write) = self.log.next_write(self.writer.state, self.hard_state, &mut cells)
        {
            last_write = Some(self.writer.state.write_id(write.stamp, write.last_dot()));
            self.push_to_non_voters(&write);
            self.writer.merge(write, self.output);
        }
        if last_write.is_some() && self.writer.state.has_journal() {
            self.writer.state.reserve_lamport_counters(self.output);
        }
        last_write
    }

    /// Pushes a write of the log to the non-voters, if this voter is the primary.
    fn push_to_non_voters(&mut self, write: &Write) {
        let is_pushed = self.writer.gossip.pushes_internal_writes(self.writer.state.config());
        if !is_pushed || !self.log.is_primary(self.hard_state) {
            return;
        }
        let to = Log::non_voters(self.writer.gossip.peers(), self.hard_state);
        if !to.is_empty() {
            self.writer.gossip.push_to(self.writer.state, &to, write, self.output);
        }
    }
}

/// Whether a cell sets its key's expiry time.
fn is_deadline(cell: &CellWrite) -> bool {
    Role::of(&cell.field) == Role::Deadline
        && cell.content.value().and_then(role::deadline).is_some()
}
