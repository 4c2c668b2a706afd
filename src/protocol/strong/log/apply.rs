//! Applies the log deterministically at every voter.
//!
//! An entry's effect depends only on the entry, the earlier entries of its slot, the ledger and the cells. A voter that
//! cannot decode all of a slot applies none of it and halts. The voter journals a slot's cells and the log's new
//! position as one atomic unit, so that after a crash it has both or neither.
//!
//! A voter *follows* the log while it applies each decided slot. Otherwise it buffers the slots until a state transfer.
//!
//! An `Entry::Calls` lists *calls*. Each is an encoded task of a client, or one of the other kinds of `DecodedCall`.

use std::iter::Peekable;

use bytes::Bytes;

use super::Log;
use crate::protocol::command::operation::{Mode, Moment, Refused};
use crate::protocol::command::script::SharedCode;
use crate::protocol::command::task::{Task, TaskResult};
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::model::cell::{CellWrite, Cells, KEY_BYTES_MAX, VALUE_BYTES_MAX, Write};
use crate::protocol::strong::late::LateBatch;
use crate::protocol::wire::ledger::Extension;

use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;

use crate::protocol::strong::restoring::RestoreBatch;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Call, CallRef, Entry, Phase, StrongEpoch, log_origin};
use crate::protocol::wire::outcome::Outcome;

/// The bytes that a slot may write before its remaining calls move to a later slot. A tiny call can create a maximal
/// value, so one entry could otherwise exhaust memory or outlast the clients' timeout.
const SLOT_WRITES_BYTES_MAX: usize = 64 << 20;

/// Whether a voter has the *base* when a strong epoch begins. The base is all writes of the members that took part in
/// the switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BaseStatus {
    /// This voter has the base's dots, and the cells that the other voters agreed on.
    Present,
    /// This voter lacks some of the base's dots, or its data is damaged or resyncing.
    Missing,
    /// The same dots as the other voters, but other cells.
    Differs,
}

/// A decoded call.
pub(crate) enum DecodedCall<'a> {
    /// A client's task.
    Task(Task<'a>),
    /// Keys from a backup.
    Restore(RestoreBatch),
    /// Writes that missed the switch to strong mode.
    LateWrites(LateBatch),
}

impl DecodedCall<'_> {
    /// Returns a copy of the call that is valid outside its entry. An entry stores a script's code only once, so this
    /// puts the code back in.
    pub(crate) fn standalone_call(&self, call: CallRef<'_>) -> Call {
        match self {
            Self::Task(task) if task.step.has_script() => {
                CallRef { operation: &task.encode(task.context.is_full), ..call }.into()
            }
            _ => call.into(),
        }
    }
}

/// The slot that is being applied.
#[derive(Debug, Default)]
pub(super) struct CurrentSlot {
    /// How much of `SLOT_WRITES_BYTES_MAX` the slot has used: the bytes that it has written, plus the work of its
    /// writing scripts. One Lua instruction counts as about one byte.
    used_bytes: usize,
    /// Whether the hard state has changed and must be recorded.
    hard_state_changed: bool,
}

impl Log {
    /// Handles a decided slot. Returns its entries if it is to be applied now. Otherwise the slot is buffered, or
    /// dropped if it was applied before.
    pub(crate) fn commit(
        &mut self,
        hard_state: &HardState,
        now: Time,
        slot: u64,
        entries: Vec<Bytes>,
    ) -> Option<Vec<Bytes>> {
        self.batching.on_decided(now, slot);
        let next_slot = hard_state.ledger.slot;
        if slot < next_slot && self.pending_slots.is_empty() {
            // After a restart, the library delivers applied slots again. They must not apply twice.
            return None;
        }
        if !self.follows(hard_state) || slot != next_slot {
            self.pending_slots.push(slot, entries);
            return None;
        }
        Some(entries)
    }

    /// Takes the buffered slot that is to be applied next. If there is a gap, this voter stops following the log.
    pub(crate) fn next_pending(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        output: &mut Output,
    ) -> Option<(u64, Vec<Bytes>)> {
        while self.follows(hard_state) {
            let next_slot = hard_state.ledger.slot;
            match self.pending_slots.pop() {
                None => break,
                Some((slot, _)) if slot < next_slot => {}
                Some((slot, entries)) if slot == next_slot => return Some((slot, entries)),
                Some(gap) => {
                    self.pending_slots.put_back(gap);
                    self.stop_following(state, hard_state, output);
                }
            }
        }
        None
    }

    /// Runs a task without changing the store. Returns its outcome, and the cells that the caller must write.
    pub(crate) fn execute(
        &mut self,
        state: &Replicated,
        task: &Task<'_>,
        origin: Origin,
        moment: Moment,
    ) -> (Outcome, Cells) {
        // The memory limit was checked where the task arrived, because this voter's usage must not change the result.
        let is_out_of_memory = false;
        let TaskResult { cells, answer, effects, work } =
            task.execute(state.store(), moment, Mode::Strong, origin, is_out_of_memory);
        // Count a script's work against the slot's byte limit, so that long scripts do not delay other voters' entries
        // without bound. Count it only for writes. A read runs only at the voter that must answer it, so that voter
        // would reach the limit at an earlier call than the others.
        if task.step.is_write() {
            self.current_slot.used_bytes += usize::try_from(work).unwrap_or(SLOT_WRITES_BYTES_MAX);
        }
        if let Some(cell) =
            cells.iter().find(|cell| cell.bytes() > VALUE_BYTES_MAX || !cell.is_within_limits())
        {
            let is_key_too_long = cell.key.len() > KEY_BYTES_MAX;
            let refused = if is_key_too_long { Refused::KeyTooLong } else { Refused::TooLong };
            return (Outcome::answered(refused.into()), Cells::new());
        }
        (Outcome { effects, ..Outcome::answered(answer) }, cells)
    }

    /// Takes as many of the cells as fit into one write, and gives them the log's next dots and a stamp. Returns `None`
    /// if no cell is left.
    pub(crate) fn next_write(
        &mut self,
        state: &mut Replicated,
        hard_state: &mut HardState,
        cells: &mut Peekable<impl Iterator<Item = CellWrite>>,
    ) -> Option<Write> {
        let epoch = hard_state.ledger.epoch;
        cells.peek()?;
        let (mut write_cells, mut bytes) = (Cells::with_capacity(cells.size_hint().0), 0);
        while let Some(cell) =
            cells.next_if(|cell| bytes == 0 || bytes + cell.bytes() <= VALUE_BYTES_MAX)
        {
            bytes += cell.bytes();
            write_cells.push(cell);
        }
        self.current_slot.used_bytes += bytes;
        let strong_epoch = hard_state.ledger.opened.as_mut()?;
        let seq = strong_epoch.count + 1;
        strong_epoch.count += write_cells.len() as u64;
        let lamport = Lamport(strong_epoch.lamport.0.saturating_add(strong_epoch.count));
        let stamp = Stamp { epoch, lamport, origin: strong_epoch.origin };
        let write = Write::new(stamp, seq, write_cells);
        debug_assert!(write.is_well_formed(), "a write of the log is not well formed");
        state.raise_lamport(lamport);
        state.counters_mut().writes_log += 1;
        Some(write)
    }

    /// Applies [`Entry::Prepare`], which begins a switch to the strong epoch `epoch`. Returns false if the entry is
    /// stale.
    pub(crate) fn begin_switch(
        &mut self,
        hard_state: &mut HardState,
        epoch: Epoch,
        phase: Phase,
    ) -> bool {
        let ledger = &mut hard_state.ledger;
        let is_next_epoch = ledger.epoch.0.checked_add(1) == Some(epoch.0);
        if ledger.mode() != Mode::Eventual || !is_next_epoch || ledger.phase != Phase::Settled {
            return false;
        }
        ledger.phase = phase;
        self.mark_hard_state_changed();
        true
    }

    /// Applies [`Entry::Open`], which begins a strong epoch. Returns whether this voter has the base, and the members
    /// that the switch left out, each with its incarnation. Returns `None` if the entry is stale.
    pub(crate) fn open_strong_epoch(
        &mut self,
        state: &mut Replicated,
        roster: &Roster,
        hard_state: &mut HardState,
        entry: Entry<'_>,
    ) -> Option<(BaseStatus, Vec<(NodeId, u64)>)> {
        let Entry::Open { epoch, base, lamport, fingerprint, level } = entry else { return None };
        let ledger = &hard_state.ledger;
        let is_next_epoch = ledger.epoch.0.checked_add(1) == Some(epoch.0);
        let (Phase::Preparing { without, .. }, true) = (&ledger.phase, is_next_epoch) else {
            return None;
        };
        let left_out = without.clone();
        let Some(initial_config) = &hard_state.initial_config else { return None };
        let origin = log_origin(&initial_config.id, epoch);
        let has_base = state.vector().covers(&base.0) && state.may(Duty::Consensus);
        let extension = Extension::new(level, ledger);
        let strong_epoch = StrongEpoch { epoch, base, lamport, origin, count: 0, extension };
        let base_status = if !has_base {
            BaseStatus::Missing
        } else if state.store().clients_fingerprint() != fingerprint {
            BaseStatus::Differs
        } else {
            BaseStatus::Present
        };
        state.raise_lamport(lamport);
        let ledger = &mut hard_state.ledger;
        (ledger.epoch, ledger.phase) = (epoch, Phase::Settled);
        ledger.opened = Some(strong_epoch);
        // In eventual mode each member purges expired keys by itself, so one voter may have purged a key that another
        // still stores. Both must treat it as absent. So the log's time starts at the latest expiry time up to which
        // any active member has allowed purging. The log's time of the last strong epoch does not carry over, because
        // the clocks may have been set back since.
        hard_state.ledger.wall = roster.purgeable_until(state);
        self.time.reset_log_time();
        Some((base_status, left_out))
    }

    /// Returns the eventual epoch that begins if the switch to `epoch` is aborted, or `None` if that switch is not in
    /// progress.
    pub(crate) fn epoch_after_abort(hard_state: &HardState, epoch: Epoch) -> Option<Epoch> {
        let ledger = &hard_state.ledger;
        let is_next_epoch = ledger.epoch.0.checked_add(1) == Some(epoch.0);
        if !matches!(ledger.phase, Phase::Preparing { .. }) || !is_next_epoch {
            return None;
        }
        epoch.0.checked_add(1).map(Epoch)
    }

    /// Whether an [`Entry::Relax`], which ends strong mode, is valid now for the eventual epoch `epoch`.
    pub(crate) fn accepts_relax(hard_state: &HardState, epoch: Epoch) -> bool {
        let ledger = &hard_state.ledger;
        ledger.mode() == Mode::Strong && ledger.epoch.0.checked_add(1) == Some(epoch.0)
    }

    /// Whether to write the orphan that an [`Entry::Adopt`] carries. Only releases before 0.4.0 propose such entries.
    ///
    /// The orphan is written if the mode is strong, the orphan missed the switch to that mode, and it replaces a whole
    /// key that still exists. Its writer must also have seen every live cell of that key, so that it overwrites nothing
    /// unknowingly.
    pub(crate) fn should_write_orphan(
        state: &Replicated,
        hard_state: &HardState,
        stamp: Stamp,
        dot: Dot,
        cell: &CellWrite,
    ) -> bool {
        let ledger = &hard_state.ledger;
        let (Mode::Strong, Some(strong_epoch)) = (ledger.mode(), &ledger.opened) else {
            return false;
        };
        let replaces_whole_key = cell.field.is_whole_key() && !cell.key.is_reserved();
        let is_orphan = replaces_whole_key
            && !ledger.is_on_time(stamp, dot)
            && stamp.epoch < strong_epoch.epoch;
        let live = state.store().live_dots(&cell.key);
        let was_seen = |live_dot: &Dot| {
            live_dot.origin == dot.origin && live_dot.seq < dot.seq || cell.seen.contains(*live_dot)
        };
        // Voters purge expired keys at different times, so decide by the log's time whether the key exists.
        let exists = state.store().reader().contains(&cell.key, ledger.wall);
        is_orphan && exists && live.iter().all(was_seen)
    }

    /// Decodes a slot, begins its atomic unit in the journal, and advances the ledger past it. If any of the slot is
    /// unreadable, halts this voter instead and returns `None`.
    pub(crate) fn begin_slot<'a>(
        &mut self,
        state: &mut Replicated,
        hard_state: &mut HardState,
        slot: u64,
        entries: &'a [Bytes],
        output: &mut Output,
    ) -> Option<Vec<(Entry<'a>, Vec<DecodedCall<'a>>)>> {
        let entries: Vec<_> = match entries.iter().map(|bytes| decode_entry(bytes)).collect() {
            Ok(entries) => entries,
            Err(unreadable_part) => {
                self.halt(
                    state,
                    &format!("slot {slot} of the replicated log has {unreadable_part}"),
                );
                return None;
            }
        };
        output.append.begin_unit();
        self.current_slot.used_bytes = 0;

        hard_state.ledger.slot = slot + 1;
        Some(entries)
    }

    /// Journals the log's new position, and ends the slot's atomic unit.
    pub(crate) fn end_slot(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        slot: u64,
        output: &mut Output,
    ) {
        if !self.follows(hard_state) {
            // This voter stopped following during the slot, so it has not applied all of it. Undo the advance that
            // `begin_slot` made. The voter now needs a state transfer.
            hard_state.ledger.slot = slot;
        }
        if std::mem::take(&mut self.current_slot.hard_state_changed) {
            state.record_hard_state(hard_state, output)
        } else {
            Self::record_applied(state, hard_state, output)
        }
        output.append.end_unit();
    }

    /// Marks the hard state as changed, so that all of it is recorded at the end of the slot.
    pub(crate) fn mark_hard_state_changed(&mut self) {
        self.current_slot.hard_state_changed = true;
    }

    /// Whether the slot that is being applied may write more.
    pub(crate) fn has_room_in_slot(&self) -> bool {
        self.current_slot.used_bytes <= SLOT_WRITES_BYTES_MAX
    }

    /// The random number that marks the entries that this voter has proposed since its start. `None` if it does not
    /// vote.
    pub(crate) fn incarnation(&self) -> Option<u64> {
        self.role.voting().map(|it| it.incarnation)
    }

    /// Corrects the times of calls that were proposed before a *rewind*, an entry that sets the log's time back because
    /// the members' clocks were set back. `rewinds` is how many rewinds the calls' proposer had applied.
    ///
    /// For example, a call is proposed at 13:00, and the log is rewound to 12:00 before the call is applied. The call
    /// would advance the log to 13:00 again, so it gets the log's present time instead.
    pub(crate) fn retime_calls_after_rewind(
        hard_state: &HardState,
        rewinds: u32,
        calls: &mut [CallRef<'_>],
    ) {
        let ledger = &hard_state.ledger;
        if rewinds != ledger.rewinds {
            calls.iter_mut().for_each(|call| call.moment.wall = ledger.wall);
        }
    }

    /// Advances the log's time to a call's time, if that is later. Returns the origin under which the call writes, and
    /// its `Moment` (time and random seed), now with the log's time. Returns `None` if the cluster was never in strong
    /// mode.
    pub(crate) fn begin_call(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        moment: Moment,
    ) -> Option<(Origin, Moment)> {
        let origin = Self::origin(hard_state)?;
        self.time.advance_log_time(hard_state, state.now(), moment.wall);
        Some((origin, Moment { wall: hard_state.ledger.wall, ..moment }))
    }
}

/// Decodes an entry and its calls. The error names the unreadable part.
pub(crate) fn decode_entry(bytes: &[u8]) -> Result<(Entry<'_>, Vec<DecodedCall<'_>>), String> {
    let entry = Entry::decode(bytes).ok_or("an entry that this version cannot decode")?;
    let calls = if let Entry::Calls { calls, .. } = &entry { &calls[..] } else { &[] };
    // Only the first call of a script in an entry carries its code.
    let mut code = SharedCode::default();
    let decoded_calls = calls.iter().map(|call| {
        if let Some(batch) = RestoreBatch::decode(call.operation) {
            return Ok(DecodedCall::Restore(batch));
        }
        if let Some(batch) = LateBatch::decode(call.operation) {
            return Ok(DecodedCall::LateWrites(batch));
        }
        let mut task = Task::decode(call.operation)
            .map_err(|error| format!("an operation that this version cannot decode ({error})"))?;
        if code.restore(&mut task) {
            Ok(DecodedCall::Task(task))
        } else {
            Err("a call of a script without its code".to_owned())
        }
    });
    let decoded_calls = decoded_calls.collect::<Result<_, _>>()?;
    Ok((entry, decoded_calls))
}
