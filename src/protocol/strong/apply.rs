//! Applying the log: every voter does the same, in the same order, to the same state.
//!
//! What an entry does depends on the entry, those before it in its slot, the ledger and the cells, and on
//! nothing else. A voter that cannot decode all of a slot applies none of it and halts. The cells of a slot and
//! the note that it was applied are recorded as one piece.

use bytes::Bytes;

use super::restoring::Batch;
use super::rewind::LogTime;
use super::{PENDING_BYTES_MAX, PENDING_SLOTS_MAX, StrongEvent};
use crate::protocol::command::operation::{
    Answer, Executed, Mode, Moment, Operation, Refused, execute,
};
use crate::protocol::model::cell::{CellWrite, Cells, KEY_BYTES_MAX, Seen, VALUE_BYTES_MAX, Write};
use crate::protocol::model::digest::Digest;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::store::Fingerprint;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::{Call, CallRef, Entry, Opened, Phase, log_origin};
use crate::protocol::wire::outcome::Outcome;

/// How many bytes the operations of one slot may write before the rest waits for another one: a few dozen bytes
/// can ask for a value of the longest kind, so an entry could ask for more than any memory. And what takes longer
/// to write than clients wait has to be answered in parts.
const SLOT_WRITES_BYTES_MAX: usize = 64 << 20;

/// What a call asks for.
enum Action<'a> {
    Operate(Operation<'a>),
    Restore(Batch),
}

impl Shard {
    /// A slot is decided.
    pub(crate) fn committed(
        &mut self,
        now: Time,
        slot: u64,
        entries: Vec<Bytes>,
        output: &mut Output,
    ) {
        self.strong.log.thrift.decide(now, slot);
        let next = self.strong.ledger().slot;
        if slot < next && self.strong.log.pending.is_empty() {
            // A start hands out again what was applied before it.
            return;
        }
        if !self.follows() || slot != next {
            let bytes: usize = entries.iter().map(Bytes::len).sum();
            let strong = &mut self.strong;
            if strong.log.pending.is_empty() {
                strong.log.pending_bytes = 0;
            }
            if strong.log.pending.len() >= PENDING_SLOTS_MAX
                || strong.log.pending_bytes > PENDING_BYTES_MAX
            {
                // It goes on from a later state of another voter.
                strong.log.pending.clear();
                strong.log.pending_bytes = 0;
            }
            strong.log.pending_bytes += bytes;
            strong.log.pending.push_back((slot, entries));
            return;
        }
        self.apply_slot(now, slot, entries, output);
    }

    /// Applies what has waited until this voter follows again.
    pub(crate) fn apply_pending(&mut self, now: Time, output: &mut Output) {
        while self.follows() {
            let next = self.strong.ledger().slot;
            match self.strong.log.pending.pop_front() {
                None => break,
                Some((slot, _)) if slot < next => {}
                Some((slot, entries)) if slot == next => {
                    self.apply_slot(now, slot, entries, output);
                }
                Some(gap) => {
                    self.strong.log.pending.push_front(gap);
                    self.stop_following(output);
                }
            }
        }
    }

    pub(crate) fn apply_slot(
        &mut self,
        now: Time,
        slot: u64,
        entries: Vec<Bytes>,
        output: &mut Output,
    ) {
        let entries: Vec<_> = match entries.iter().map(|bytes| decode(bytes)).collect() {
            Ok(entries) => entries,
            Err(what) => {
                return self.halt(&format!("slot {slot} of the replicated log has {what}"));
            }
        };
        output.append.hold();
        self.strong.log.slot_bytes = 0;
        self.strong.log.applying = true;
        self.strong.standing.ledger.slot = slot + 1;
        self.see_decision(now);
        for (entry, operations) in entries {
            self.apply_entry(now, entry, &operations, output);
            if !self.follows() {
                // It could not be applied here: this voter goes on from another's state.
                self.strong.standing.ledger.slot = slot;
                break;
            }
        }
        match std::mem::take(&mut self.strong.log.changed) {
            true => self.record_standing(output),
            false => self.record_applied(output),
        }
        output.append.release();
        self.strong.log.applying = false;
        if std::mem::take(&mut self.strong.log.greets) {
            // Voters believe the log only, and refuse what is pushed in an epoch that they do not know.
            self.tell_decisions(now, output);
            self.greet_all(now, output);
        }
    }

    /// Tells all peers what the ledger is now; once for a slot, when all of it has been applied. A slot has
    /// several entries, and whoever took over what is between two of them would take over nothing more of
    /// the same slot.
    pub(crate) fn tell_ledger(&mut self, now: Time, output: &mut Output) {
        match self.strong.log.applying {
            true => self.strong.log.greets = true,
            false => self.greet_all(now, output),
        }
    }

    fn apply_entry(
        &mut self,
        now: Time,
        entry: Entry<'_>,
        operations: &[Action<'_>],
        output: &mut Output,
    ) {
        match entry {
            Entry::Rewind(rewind) => self.apply_rewind(now, rewind, output),
            Entry::Calls { by, number, epoch, mut calls, rewinds } => {
                let ledger = self.strong.ledger();
                if rewinds != ledger.rewinds {
                    calls.iter_mut().for_each(|call| call.moment.wall = ledger.wall);
                }
                self.apply_calls(now, (by, number), epoch, (calls, operations), output);
            }
            Entry::Prepare { epoch, members, by, without } => {
                self.apply_prepare(now, epoch, Phase::Preparing { members, by, without });
            }
            Entry::Open { epoch, base, lamport, fingerprint } => {
                self.apply_open(now, epoch, (base, lamport), fingerprint, output);
            }
            Entry::Abort { epoch } => self.apply_abort(now, epoch, output),
            Entry::Relax { epoch } => self.apply_relax(now, epoch, output),
            Entry::Seats { changes, after } => self.apply_seats(now, &changes, after, output),
            Entry::Adopt { stamp, dot, cell } => {
                self.apply_adopt((stamp, dot), cell, output);
            }
            Entry::Voters { wanted, before } => {
                self.apply_voters(now, wanted, before, output);
            }
        }
    }

    fn apply_calls(
        &mut self,
        now: Time,
        (by, number): (u64, u64),
        epoch: Epoch,
        (calls, operations): (Vec<CallRef<'_>>, &[Action<'_>]),
        output: &mut Output,
    ) {
        let askers = match by == self.strong.log.life {
            true => self.strong.requests.decided(number),
            false => None,
        };
        let mut askers = askers.into_iter().flatten();
        let ledger = self.strong.ledger();
        let is_late = ledger.epoch != epoch || ledger.mode() != Mode::Strong;
        let mut calls = calls.into_iter().zip(operations);
        // What comes after the end of its epoch is not done.
        while !is_late && self.strong.log.slot_bytes <= SLOT_WRITES_BYTES_MAX {
            let Some((call, operation)) = calls.next() else { return };
            let asker = askers.next();
            let outcome = self.apply_call(operation, call.moment, asker.is_some(), output);
            if let Some(asker) = asker {
                self.answer(asker, outcome, output);
            }
        }
        self.go_on_anew(now, askers.zip(calls.map(|(call, _)| Call::from(call))), output);
    }

    /// Does what a call asks for. Of one that only reads all voters take the time, and only the one whose
    /// client waits reads.
    fn apply_call(
        &mut self,
        action: &Action<'_>,
        moment: Moment,
        is_asked: bool,
        output: &mut Output,
    ) -> Outcome {
        let Some(opened) = &self.strong.standing.ledger.opened else {
            let answer = Answer::Refused(Refused::Syntax);
            return Outcome::Executed { answer, written: None };
        };
        let origin = opened.origin;
        self.advance_log_time(self.state.now(), moment.wall);
        let moment = Moment { wall: self.strong.ledger().wall, ..moment };
        let operation = match action {
            Action::Operate(operation) => operation,
            Action::Restore(batch) => {
                return self.apply_restore(batch, output).expect("the epoch is open");
            }
        };
        if !is_asked && !operation.is_write() {
            return Outcome::Executed { answer: Answer::Nil, written: None };
        }
        let executed = execute(&self.state.store, operation, moment, Mode::Strong, origin.into());
        let Executed { cells, answer, .. } = executed;
        if let Some(cell) = cells.iter().find(|it| it.bytes() > VALUE_BYTES_MAX || !it.fits()) {
            let is_named_too_long = cell.key.len() > KEY_BYTES_MAX;
            let refused = if is_named_too_long { Refused::KeyTooLong } else { Refused::TooLong };
            let answer = Answer::Refused(refused);
            return Outcome::Executed { answer, written: None };
        }
        let written = self.write_log(cells, output);
        Outcome::Executed { answer, written }
    }

    /// Makes writes of the log: one, unless that would be longer than members take.
    pub(crate) fn write_log(
        &mut self,
        cells: impl IntoIterator<Item = CellWrite>,
        output: &mut Output,
    ) -> Option<(Stamp, Dot)> {
        let epoch = self.strong.standing.ledger.epoch;
        let mut written = None;
        let mut cells = cells.into_iter().peekable();
        while cells.peek().is_some() {
            let (mut some, mut bytes) = (Cells::new(), 0);
            while let Some(cell) =
                cells.next_if(|cell| bytes == 0 || bytes + cell.bytes() <= VALUE_BYTES_MAX)
            {
                bytes += cell.bytes();
                some.push(cell);
            }
            self.strong.log.slot_bytes += bytes;
            let opened = self.strong.standing.ledger.opened.as_mut()?;
            let seq = opened.count + 1;
            opened.count += some.len() as u64;
            let lamport = Lamport(opened.lamport.0.saturating_add(opened.count));
            let stamp = Stamp { epoch, lamport, origin: opened.origin };
            let write = Write::new(stamp, seq, some);
            debug_assert!(write.is_well_formed(), "a write of the log is not well formed");
            written = Some((stamp, write.last_dot()));
            self.state.lamport = self.state.lamport.max(lamport);
            self.state.counters.writes_log += 1;
            self.push_log(&write, output);
            self.merge(write, output);
        }
        if written.is_some() && self.state.keeps_records() {
            self.state.reserve_stamps(output);
        }
        written
    }

    fn apply_prepare(&mut self, now: Time, epoch: Epoch, phase: Phase) {
        let ledger = &mut self.strong.standing.ledger;
        let follows = ledger.epoch.0.checked_add(1) == Some(epoch.0);
        if ledger.mode() != Mode::Eventual || !follows || ledger.phase != Phase::Settled {
            return;
        }
        ledger.phase = phase;
        self.strong.log.changed = true;
        self.prepare_begins(now);
    }

    fn apply_open(
        &mut self,
        now: Time,
        epoch: Epoch,
        (base, lamport): (Digest, Lamport),
        fingerprint: Fingerprint,
        output: &mut Output,
    ) {
        let ledger = &self.strong.standing.ledger;
        let follows = ledger.epoch.0.checked_add(1) == Some(epoch.0);
        let (Phase::Preparing { without, .. }, true) = (&ledger.phase, follows) else { return };
        let without = without.clone();
        let Some(charter) = &self.strong.standing.charter else { return };
        let origin = log_origin(&charter.id, epoch);
        let holds = self.state.vector.covers(&base.0) && !self.state.is_resyncing;
        let opened = Opened { epoch, base, lamport, origin, count: 0 };
        let differs = holds && self.state.store.clients_fingerprint() != fingerprint;
        self.state.lamport = self.state.lamport.max(lamport);
        let ledger = &mut self.strong.standing.ledger;
        (ledger.epoch, ledger.phase) = (epoch, Phase::Settled);
        ledger.opened = Some(opened);
        // What was forgotten by then is over for the log as well. The time of the last strong epoch
        // does not carry over: the clocks may have been set back since.
        self.strong.standing.ledger.wall = self.roster.purgeable_until(&self.state);
        self.strong.log.log_time = LogTime::default();
        self.enter(now, output);
        if !holds || differs {
            self.stop_following(output);
        }
        if differs {
            self.begin_as_the_others(now, None, output);
        }
        self.retire_left_out(now, &without, output);
    }

    fn apply_abort(&mut self, now: Time, epoch: Epoch, output: &mut Output) {
        let ledger = &self.strong.standing.ledger;
        let follows = ledger.epoch.0.checked_add(1) == Some(epoch.0);
        if !matches!(ledger.phase, Phase::Preparing { .. }) || !follows {
            return;
        }
        let Some(next) = epoch.0.checked_add(1) else { return };
        self.see_who_is_in_the_way();
        let ledger = &mut self.strong.standing.ledger;
        (ledger.epoch, ledger.phase) = (Epoch(next), Phase::Settled);
        self.tell_strong(StrongEvent::Aborted { epoch: Epoch(next) }, output);
        self.enter(now, output);
    }

    fn apply_relax(&mut self, now: Time, epoch: Epoch, output: &mut Output) {
        let ledger = &mut self.strong.standing.ledger;
        if ledger.mode() != Mode::Strong || ledger.epoch.0.checked_add(1) != Some(epoch.0) {
            return;
        }
        ledger.epoch = epoch;
        self.enter(now, output);
    }

    /// A write of an earlier epoch that only one member had: it is made if its writer had seen all that
    /// its key shows now, and that is something.
    fn apply_adopt(&mut self, (stamp, dot): (Stamp, Dot), cell: CellWrite, output: &mut Output) {
        let ledger = &self.strong.standing.ledger;
        let (Mode::Strong, Some(opened)) = (ledger.mode(), &ledger.opened) else { return };
        let is_whole = cell.field.is_whole_key() && !cell.key.is_reserved();
        let is_orphan = is_whole && !ledger.admits(stamp, dot) && stamp.epoch < opened.epoch;
        let live = self.state.store.live_dots(&cell.key);
        let knew = |there: &Dot| {
            there.origin == dot.origin && there.seq < dot.seq || cell.seen.contains(*there)
        };
        // What has expired may have been forgotten by one voter and not by another.
        let shows = self.state.store.reader().contains(&cell.key, ledger.wall);
        let adopted = is_orphan && shows && live.iter().all(knew);
        if adopted {
            self.write_log([CellWrite { seen: Seen::default(), ..cell }], output);
        }
        self.orphan_decided(dot, adopted, output);
    }
}

/// Decodes an entry and the operations of its calls, or says what is unreadable.
fn decode(bytes: &[u8]) -> Result<(Entry<'_>, Vec<Action<'_>>), String> {
    let entry = Entry::decode(bytes).ok_or("an entry that this version cannot decode")?;
    let calls = if let Entry::Calls { calls, .. } = &entry { &calls[..] } else { &[] };
    let actions = calls.iter().map(|call| match Batch::decode(call.operation) {
        Some(batch) => Ok(Action::Restore(batch)),
        None => Operation::decode(call.operation).map(Action::Operate),
    });
    match actions.collect() {
        Ok(operations) => Ok((entry, operations)),
        Err(error) => Err(format!("an operation that this version cannot decode ({error})")),
    }
}
