//! Restores the keys of a backup as new writes, in eventual mode.

use super::WritePath;
use crate::protocol::lifecycle::restore::{
    BackedUp, RestoreRefused, Restored, select_missing, take_next_write,
};
use crate::protocol::model::cell::{CellWrite, StoredCell};
use crate::protocol::model::time::Time;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::outcome::{Failure, Refusal};

impl WritePath<'_> {
    /// Restores the backed-up cells of one key that this replica lacks, and adds them to `counts`.
    ///
    /// All cells are compared with the store before any is written. Say that the backup has a string, and a TTL that
    /// was set later. The restored string gets a new, higher stamp. If the TTL's cell were compared after that write,
    /// it would seem older than the string, and be skipped.
    pub(crate) fn restore_key(
        &mut self,
        now: Time,
        cells: Vec<BackedUp>,
        counts: &mut Restored,
        output: &mut Output,
    ) -> Result<(), RestoreRefused> {
        // If the key has expired here, `reset_cells` delete what is left of it. They go at the start of the first
        // write.
        let (mut reset_cells, mut missing) = select_missing(
            self.state,
            self.expiry.evaluation_time(self.state, self.state.wall()),
            cells,
            counts,
        );
        // A key goes into one write if it fits, so that no peer shows a part of it.
        while !missing.is_empty() {
            let batch = take_next_write(&mut missing);
            let reset_cells = std::mem::take(&mut reset_cells);
            counts.restored += self.rewrite(now, reset_cells, batch, output)?;
        }
        Ok(())
    }

    /// Writes `reset_cells` and then `cells` under a new stamp, which is above all stamps that `cells` had in the
    /// backup. Returns the number of `cells`.
    fn rewrite(
        &mut self,
        now: Time,
        reset_cells: Vec<CellWrite>,
        cells: Vec<StoredCell>,
        output: &mut Output,
    ) -> Result<u64, RestoreRefused> {
        let Some(greatest) = cells.iter().map(|kept| kept.stamp).max() else { return Ok(0) };
        let key = cells.first().map(|kept| kept.cell.key.clone()).unwrap_or_else(|| "".into());
        let (theirs, ours) = (greatest.lamport.0, self.state.lamport().0);
        // Refuse a Lamport counter in the backup (`theirs`) that is implausibly far ahead of this node's.
        if self.state.is_runaway(greatest.lamport) {
            return Err(RestoreRefused::Runaway { key, theirs, ours });
        }
        self.state.raise_lamport(greatest.lamport);
        let count = cells.len() as u64;
        // Each cell gets this replica's causal context in place of the backup's.
        let rewritten = cells.into_iter().map(|StoredCell { cell, .. }| {
            let CellWrite { key, field, content, .. } = cell;
            let (key, seen) =
                self.state.store().prepare_write(&key, &field, self.state.config().origin);
            CellWrite { key, field, content, seen }
        });
        let rewritten = reset_cells.into_iter().chain(rewritten).collect();
        match self.write_if_room(now, rewritten, output) {
            Ok(Some(_)) => Ok(count),
            Err(Failure::Refused(Refusal::OutOfMemory)) => Err(RestoreRefused::OutOfMemory),
            Err(Failure::Exhausted) => Err(RestoreRefused::Exhausted),
            _ => Err(RestoreRefused::TooLarge { key }),
        }
    }
}
