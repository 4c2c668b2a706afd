//! The one way into the store, for this node's writes, its peers' and the log's.
//!
//! This file stamps, records and pushes the node's own writes. `merge` applies any write, and tells the components that
//! depend on it. `restore` writes the keys of a backup again.

mod merge;
mod restore;

use smallvec::smallvec;

use crate::protocol::command::flush;
use crate::protocol::command::operation::{Answer, Mode, Moment};
use crate::protocol::command::task::{Performed, Task};
use crate::protocol::gossip::Gossip;
use crate::protocol::lifecycle::expiry::{Expiry, claim_cell};
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::lifecycle::stability::Collection;
use crate::protocol::model::cell::{CellWrite, Cells, Content, Write};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::state::waiters::Waiters;
use crate::protocol::store::claim::Claim;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::{Failure, Outcome, Written};

/// The components that a write touches.
pub(crate) struct WritePath<'a> {
    pub(crate) state: &'a mut Replicated,
    pub(crate) gossip: &'a mut Gossip,
    pub(crate) roster: &'a mut Roster,
    pub(crate) expiry: &'a mut Expiry,
    pub(crate) collection: &'a Collection,
    pub(crate) waiters: &'a mut Waiters,
}

impl WritePath<'_> {
    pub(crate) fn cell_write(&self, key: &[u8], content: Content) -> CellWrite {
        self.state.cell_write(key, content, self.expiry.judged_at(self.state, self.state.wall()))
    }

    #[inline]
    pub(crate) fn write_string(
        &mut self,
        now: Time,
        key: &[u8],
        value: &[u8],
        output: &mut Output,
    ) -> Outcome {
        let cell = self.cell_write(key, Content::from(value));
        answered(self.write(now, smallvec![cell], output), Answer::Ok)
    }

    /// Makes one write of a client, unless it asks too much.
    pub(crate) fn write(&mut self, now: Time, cells: Cells, output: &mut Output) -> Writing {
        self.check_memory(&cells)?;
        self.write_though_full(now, cells, output)
    }

    fn check_memory(&self, cells: &Cells) -> Result<(), Failure> {
        let grows = || cells.iter().any(|cell| cell.content != Content::Tombstone);
        if self.state.is_full() && grows() { Err(Failure::OutOfMemory) } else { Ok(()) }
    }

    /// The same for a write that takes no more memory than there was, or hardly any. `apart`: whether its cells
    /// were asked for one by one.
    fn write_though_full(&mut self, now: Time, cells: Cells, output: &mut Output) -> Writing {
        if cells.is_empty() {
            return Ok(None);
        }
        let write = self.state.stamped(cells).ok_or(Failure::Exhausted)?;
        // Whatever is wrong with it, peers would not take it from us.
        if !write.is_well_formed() || !self.state.takes(&write) {
            return Err(Failure::TooLarge { value_bytes_max: self.state.config().value_bytes_max });
        }
        let (stamp, dot) = self.make(now, write, self.state.config().eager, output);
        Ok(Some(self.state.name(stamp, dot)))
    }

    /// Makes a write that nobody asks for again: whatever a client may do now, this has been accepted
    /// before, or is the node's own. Answers its stamp and last dot; `None` if the counters are
    /// exhausted.
    ///
    /// # Panics
    /// If peers would not take it: only what they would has ever been accepted.
    pub(crate) fn write_own(
        &mut self,
        now: Time,
        cells: impl Into<Cells>,
        output: &mut Output,
    ) -> Option<(Stamp, Dot)> {
        let write = self.state.stamped(cells.into())?;
        assert!(write.is_well_formed(), "a write of this node's own is not well formed");
        Some(self.make(now, write, self.gossip.pushes_upkeep(self.state.config()), output))
    }

    /// Applies and records a write of this node. Unless it `is_pushed`, only rounds carry it.
    fn make(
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

    /// Executes a client's task and writes what comes of it.
    pub(crate) fn operate(
        &mut self,
        now: Time,
        task: &Task<'_>,
        moment: Moment,
        output: &mut Output,
    ) -> Outcome {
        let origin = self.state.config().origin;
        let moment = Moment { wall: self.expiry.judged_at(self.state, moment.wall), ..moment };
        let Performed { cells, answer, effects, .. } =
            task.execute(self.state.store(), moment, Mode::Eventual, origin, self.state.is_full());
        let written = match task.step.may_grow() {
            true => self.write(now, cells, output),
            // One write has a size limit, and a flush has none.
            false if cells.len() > flush::AT_ONCE_MAX && task.flush().is_some() => {
                cells.chunks(flush::AT_ONCE_MAX).try_fold(None, |last, slice| {
                    let written = self.write_though_full(now, slice.into(), output);
                    written.map_err(|why| last.map_or(why, |_| Failure::FlushInterrupted))
                })
            }
            false => self.write_though_full(now, cells, output),
        };
        let effects = effects.filter(|_| written.is_ok());
        Outcome { effects, ..answered(written, answer) }
    }

    /// Writes what this node claims from now on.
    pub(crate) fn make_claim(&mut self, now: Time, claim: Claim, output: &mut Output) {
        let Some((claim, cell)) = claim_cell(self.state, claim, output) else { return };
        if let Some((stamp, dot)) = self.write_own(now, [cell], output) {
            output.events.push(Event::Claimed { dot });
            self.expiry.note_claim(self.state, now, claim, stamp);
        }
    }

    /// Takes the next origin, of an incarnation with a greater number than `after`, and one that no other copy
    /// of this node's directory begins: the number of the present incarnation is part of its random seed.
    pub(crate) fn begin_incarnation(&mut self, after: u64, output: &mut Output) {
        self.roster.note_ended(self.state, [self.state.config().incarnation]);
        self.state.begin_incarnation(after, output);
        self.roster.forget_own_entry();
        self.gossip.forget_reports();
    }
}

/// The result of a client's write; `None` if it had no cells.
pub(crate) type Writing = Result<Option<Written>, Failure>;

/// The outcome of a command whose cells were written, or refused.
#[inline]
pub(crate) fn answered(written: Writing, answer: Answer) -> Outcome {
    written.map_or_else(Outcome::failed, |written| Outcome::answered(answer).with(written))
}
