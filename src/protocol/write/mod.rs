//! The write path: how a write gets its stamp, and how it enters the store.
//!
//! In eventual mode a client's command becomes cells ([`WritePath::execute`]). They get one Lamport stamp
//! ([`stamped_write`]), and [`WritePath::commit`] pushes the write to the peers and merges it here.
//!
//! `merge` applies every write: this node's, its peers' and the log's. `restore` rewrites the keys of a backup.

mod merge;
mod restore;

use smallvec::smallvec;

use crate::protocol::command::flush;
use crate::protocol::command::operation::{Answer, Moment};
use crate::protocol::command::task::{Step, Task, TaskResult};
use crate::protocol::gossip::Gossip;
use crate::protocol::lifecycle::expiry::{Expiry, watermarks_cell};
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::lifecycle::stability::Collection;
use crate::protocol::model::cell::{Cells, Content, Write};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::waiters::Waiters;
use crate::protocol::state::{Replicated, large_write_bytes};
use crate::protocol::store::claim::ExpiryWatermarks;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::{Failure, Outcome, Refusal, Written};

/// The components that a write touches, borrowed from the shard for one input.
pub(crate) struct WritePath<'a> {
    pub(crate) state: &'a mut Replicated,
    pub(crate) gossip: &'a mut Gossip,
    pub(crate) roster: &'a mut Roster,
    pub(crate) expiry: &'a mut Expiry,
    /// Tombstone collection. A writer that has collected a tombstone cannot list it as seen, which looks like a
    /// conflict. `merge` asks this component whether that has happened.
    pub(crate) collection: &'a Collection,
    /// The clients of blocking commands, whom a write may wake.
    pub(crate) waiters: &'a mut Waiters,
}

impl WritePath<'_> {
    /// Executes a client's task in eventual mode, and writes the cells that it produces.
    pub(crate) fn execute(
        &mut self,
        now: Time,
        task: &Task<'_>,
        moment: Moment,
        output: &mut Output,
    ) -> Outcome {
        let origin = self.state.config().origin;
        let moment =
            Moment { wall: self.expiry.evaluation_time(self.state, moment.wall), ..moment };
        let (store, is_full) = (self.state.store(), self.state.is_full());
        let (disagreement, writer) =
            (self.state.clock_disagreement(moment.wall), (origin, self.state.merge_rules()));
        let Some(TaskResult { cells, answer, effects, .. }) =
            task.execute_eventually(store, moment, writer, is_full, disagreement.as_ref())
        else {
            let clocks = disagreement.map(|it| it.skew.describe(|node| self.roster.label(node)));
            return Outcome::failed(Failure::ClockSkew(clocks.unwrap_or_default()));
        };
        let written = if task.step.may_grow() {
            self.write_if_room(now, cells, output)
        } else if task.step.needs_disk_space() {
            self.write_if_it_fits(now, cells, output)
        } else if cells.len() > flush::AT_ONCE_MAX && task.flush_scope().is_some() {
            // One write has a size limit, and a flush has none. So a large flush becomes several writes, which readers
            // see as one. If a later write fails, the client learns that the flush was interrupted.
            let _atomic_write = self.state.store().reader().begin_multi_cell_write();
            cells.chunks(flush::AT_ONCE_MAX).try_fold(None, |last_written, slice| {
                let written = self.write(now, slice.into(), output);
                written
                    .map_err(|failure| last_written.map_or(failure, |_| Failure::FlushInterrupted))
            })
        } else {
            self.write(now, cells, output)
        };
        if !matches!(task.step, Step::Evict { .. } | Step::Sweep(_)) {
            self.await_sync(&written, output);
            output.append.has_empty_write |=
                matches!(written, Ok(None)) && self.state.has_journal() && task.step.is_write();
        }
        let effects = effects.filter(|_| written.is_ok());
        Outcome { effects, ..outcome_of_write(written, answer) }
    }

    /// Like [`Self::execute`] for a plain `SET`, which is always one cell.
    #[inline]
    pub(crate) fn set(
        &mut self,
        now: Time,
        key: &[u8],
        value: &[u8],
        wall: WallTime,
        output: &mut Output,
    ) -> Outcome {
        let wall = self.expiry.evaluation_time(self.state, wall);
        let cell = self.state.cell_write(key, Content::from(value), wall);
        let written = self.write_if_room(now, smallvec![cell], output);
        self.await_sync(&written, output);
        outcome_of_write(written, Answer::Ok)
    }

    /// Notes that a client's reply depends on the output's records. An eviction has no reply, and so causes no sync.
    #[inline]
    fn await_sync(&self, written: &WriteResult, output: &mut Output) {
        output.append.awaited |= matches!(written, Ok(Some(_))) && self.state.has_journal();
    }

    /// Like [`Self::write_if_it_fits`], but at the memory limit it accepts only deletes.
    fn write_if_room(&mut self, now: Time, cells: Cells, output: &mut Output) -> WriteResult {
        if self.state.is_full() && cells.iter().any(|cell| cell.content != Content::Tombstone) {
            return Err(Refusal::OutOfMemory.into());
        }
        self.write_if_it_fits(now, cells, output)
    }

    /// Like [`Self::write`], but refuses cells that are too large for the disk.
    #[inline]
    fn write_if_it_fits(&mut self, now: Time, cells: Cells, output: &mut Output) -> WriteResult {
        if let Some(bytes_max) = self.state.disk_use().and_then(|disk| disk.write_bytes_max)
            && let Some(bytes) = large_write_bytes(&cells).filter(|bytes| *bytes > bytes_max)
        {
            return Err(Failure::too_large_for_disk(bytes));
        }
        self.write(now, cells, output)
    }

    /// Stamps and commits a client's cells, unless they exceed a size limit.
    pub(crate) fn write(&mut self, now: Time, cells: Cells, output: &mut Output) -> WriteResult {
        if cells.is_empty() {
            return Ok(None);
        }
        let write = stamped_write(self.state, cells).ok_or(Failure::Exhausted)?;
        let value_bytes_max = self.state.config().value_bytes_max;
        let mut values = write.cells.iter().filter_map(|cell| cell.content.value());
        if !write.is_well_formed() || values.any(|value| value.len() > value_bytes_max) {
            return Err(Failure::TooLarge { value_bytes_max });
        }
        let (stamp, dot) = self.commit(now, write, self.state.config().eager, output);
        Ok(Some(self.state.write_id(stamp, dot)))
    }

    /// Stamps and commits an internal write, such as a roster entry. Clients' limits do not apply. Returns `None` if
    /// the counters are exhausted.
    ///
    /// # Panics
    /// If the write is malformed, so that peers would refuse it.
    pub(crate) fn write_internal(
        &mut self,
        now: Time,
        cells: impl Into<Cells>,
        output: &mut Output,
    ) -> Option<(Stamp, Dot)> {
        let write = stamped_write(self.state, cells.into())?;
        assert!(write.is_well_formed(), "an internal write is malformed");
        Some(self.commit(
            now,
            write,
            self.gossip.pushes_internal_writes(self.state.config()),
            output,
        ))
    }

    /// Uses up the write's Lamport counter and dots, pushes the write to the peers if `is_pushed` is set, and merges it
    /// here. Rounds deliver a write that is not pushed. Returns the write's stamp and its last dot.
    fn commit(
        &mut self,
        now: Time,
        write: Write,
        is_pushed: bool,
        output: &mut Output,
    ) -> (Stamp, Dot) {
        let (stamp, dot) = (write.stamp, write.last_dot());
        self.state.issue(&write, output);
        if is_pushed {
            self.gossip.push(self.state, now, &write, output);
        }
        self.merge(write, output);
        (stamp, dot)
    }

    /// Publishes this node's expiry watermarks: the times up to which it treats TTLs as expired (`lifecycle::expiry`).
    /// Writes nothing if they are too large for a cell.
    pub(crate) fn write_watermark(
        &mut self,
        now: Time,
        watermark: ExpiryWatermarks,
        output: &mut Output,
    ) {
        let Some((watermark, cell)) = watermarks_cell(self.state, watermark, output) else {
            return;
        };
        if let Some((stamp, dot)) = self.write_internal(now, [cell], output) {
            // Peers purge keys by this promise, so it is synced like a client's write. That happens only every few seconds.
            output.append.awaited |= self.state.has_journal();
            output.events.push(Event::WatermarkWritten { dot });
            self.expiry.record_published(self.state, now, watermark, stamp);
        }
    }

    /// Continues under a new origin, with an incarnation number greater than `incarnation_above`.
    pub(crate) fn begin_incarnation(&mut self, incarnation_above: u64, output: &mut Output) {
        self.roster.record_ended(self.state, [self.state.config().incarnation]);
        self.state.begin_incarnation(incarnation_above, output);
        self.roster.forget_own_entry();
        self.gossip.forget_reports();
    }
}

/// Makes a write of `cells`, with a Lamport stamp above every stamp that this node has seen, and with the node's next
/// dots, one per cell. Returns `None` if a counter would overflow.
fn stamped_write(state: &Replicated, cells: Cells) -> Option<Write> {
    let (count, Dot { origin, seq }) = (cells.len() as u64, state.last_dot());
    let lamport = state.lamport().after(count)?;
    seq.checked_add(count)?;
    Some(Write::new(Stamp { epoch: state.epoch(), lamport, origin }, seq + 1, cells))
}

/// The result of a client's write; `None` if it had no cells.
type WriteResult = Result<Option<Written>, Failure>;

/// Returns the task's `answer` if its write has succeeded, and otherwise the write's failure.
#[inline]
fn outcome_of_write(written: WriteResult, answer: Answer) -> Outcome {
    written.map_or_else(Outcome::failed, |written| Outcome::answered(answer).with_writes(written))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::{NodeId, Origin};
    use crate::protocol::model::stamp::Lamport;

    /// Each write has two cells, so it advances the Lamport counter and the sequence number by two.
    #[test]
    fn dots_start_over_with_an_incarnation_and_stamps_do_not() {
        let (mut state, mut output) =
            (Replicated::empty(Config::new(NodeId(1), Origin(1), 1)), Output::default());
        let write = |state: &mut Replicated| {
            let cells =
                [b"a", b"b"].map(|key| state.cell_write(key, Content::Tombstone, WallTime(0)));
            let write = stamped_write(state, cells.into_iter().collect()).unwrap();
            state.issue(&write, &mut Output::default());
            (write.stamp.lamport, write.seq, write.stamp.origin)
        };
        assert_eq!(write(&mut state), (Lamport(2), 1, Origin(1)));
        state.raise_lamport(Lamport(10));
        assert_eq!(write(&mut state), (Lamport(12), 3, Origin(1)));
        state.begin_incarnation(0, &mut output);
        let (lamport, seq, origin) = write(&mut state);
        assert!((lamport, seq) == (Lamport(14), 1) && origin != Origin(1));
    }
}
