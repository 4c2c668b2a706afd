//! The horizon, and the changes that a join makes to the cells and the vector.

use super::Replicated;
use crate::protocol::model::cell::{Key, Write};
use crate::protocol::model::integrity::{Duty, Integrity};
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Cursor;
use crate::protocol::wire::boundary::Output;

/// How many bytes of cells are exported per step when the whole state is rewritten to the journal.
const REWRITE_BYTES: usize = 1 << 20;

impl Replicated {
    pub(crate) fn horizon(&self) -> &VersionVector {
        &self.horizon
    }

    pub(crate) fn integrity(&self) -> Integrity {
        self.integrity
    }

    pub(crate) fn may(&self, duty: Duty) -> bool {
        // A voter must hold exactly what the log has applied, so late writes keep a replica out of consensus.
        self.integrity.permits(duty) && (duty != Duty::Consensus || self.store.late().is_none())
    }

    /// Raises the horizon over `held` dots, before their cells are removed. Every increase is journaled.
    pub(crate) fn advance_horizon(&mut self, held: &VersionVector, output: &mut Output) {
        self.horizon.merge(held);
        if self.keeps_records() {
            output.append.horizon(held);
        }
    }

    pub(crate) fn begin_resync(&mut self) {
        self.integrity.begin_resync();
    }

    /// Collects the tombstones that would supersede a peer's new cells and that the peer has `seen`. The peer has
    /// collected them already, so the cells survived there and must survive here too. Returns whether there were any.
    pub(crate) fn forget_deletes(
        &mut self,
        writes: &[Write],
        seen: &VersionVector,
        output: &mut Output,
    ) -> bool {
        let mut collected = VersionVector::default();
        for Write { stamp, seq: first, cells, .. } in writes {
            for (seq, cell) in (*first..).zip(cells) {
                if cell.content.value().is_none()
                    || self.context().contains(Dot { origin: stamp.origin, seq })
                {
                    continue;
                }
                for dot in self.store.covering_tombstones(*stamp, seq, cell) {
                    if seen.contains(dot) {
                        self.store.collect(dot);
                        collected.insert(dot);
                    } else if self.fold_holds(dot) {
                        // The horizon has the fold's marker already.
                        self.store.collect(dot);
                    }
                }
            }
        }
        if !collected.is_empty() {
            self.advance_horizon(&collected, output);
        }
        !collected.is_empty()
    }

    /// Removes cells from a key without leaving tombstones. The key's remaining cells are journaled again.
    pub(crate) fn remove_cells(&mut self, key: &Key, dots: &VersionVector, output: &mut Output) {
        let cells = self.store.cells_of(key);
        let Some(last) = cells.iter().map(|(stamp, ..)| *stamp).max() else { return };
        let keeps_records = self.keeps_records();
        if keeps_records {
            output.append.continue_unit();
            output.append.purged(&[(key.clone(), last)]);
        }
        self.store.purge(key, last);
        for (stamp, dot, cell) in cells.into_iter().filter(|(_, dot, _)| !dots.contains(*dot)) {
            if keeps_records {
                output.append.continue_unit();
                output.append.cell(stamp, dot.seq, 0, &cell);
            }
            self.store.merge(stamp, dot.seq, cell);
        }
        self.store.clear_displaced();
    }

    /// Ends a join with the new vector and horizon. Journal records can only add to those, so if either `shrinks`, the
    /// whole state is rewritten. Call it within an atomic unit of records.
    pub(crate) fn end_join(
        &mut self,
        vector: VersionVector,
        horizon: VersionVector,
        shrinks: bool,
        output: &mut Output,
    ) {
        (self.vector, self.horizon, self.fold) = (vector, horizon, None);
        self.integrity = Integrity::Sound;
        self.reset_durable();
        self.resume_fold();
        if shrinks {
            self.rewrite_journal(output);
        } else if self.keeps_records() {
            output.append.held(&self.vector);
            output.append.horizon(&self.horizon);
        }
        if self.keeps_records() {
            output.append.resynced();
        }
    }

    /// Rewrites the whole state to the journal. A restart before the next [`Self::end_join`] resumes the resync.
    pub(crate) fn rewrite_journal(&self, output: &mut Output) {
        if !self.keeps_records() {
            return;
        }
        output.append.begin_unit();
        output.append.emptied();
        self.export_head(&mut output.append);
        let mut cursor = Some(Cursor::default());
        while let Some(from) = cursor {
            output.append.continue_unit();
            cursor = self.export_cells(&from, REWRITE_BYTES, &mut output.append);
        }
        output.append.end_unit();
    }
}
