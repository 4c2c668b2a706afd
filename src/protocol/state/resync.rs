//! The horizon, and the changes that a resync makes to the cells, the vector and the journal.
//!
//! The horizon has the dots up to which this replica has collected tombstones.
//!
//! When this replica joins a peer's full copy with its own data, `lifecycle::join` decides what to keep, and the
//! methods here carry that out. The journal records between `begin_unit` and `end_unit` form a *unit*, which becomes
//! durable atomically.

use super::Replicated;
use crate::protocol::model::cell::{Key, Write};
use crate::protocol::model::integrity::{Duty, Integrity};
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Cursor;
use crate::protocol::wire::boundary::Output;

/// How many bytes of cells `rewrite_journal` exports at a time.
const REWRITE_BYTES: usize = 1 << 20;

/// The `covers` argument for journaling a cell that stands in for no earlier dots of its origin (see `Write::covers`).
const COVERS_NO_DOTS: u32 = 0;

impl Replicated {
    pub(crate) fn horizon(&self) -> &VersionVector {
        &self.horizon
    }

    pub(crate) fn integrity(&self) -> Integrity {
        self.integrity
    }

    /// Whether this replica may perform a background duty now.
    pub(crate) fn may(&self, duty: Duty) -> bool {
        // A voter's data must be exactly what the log has applied. Late writes are not in the log yet, so a replica
        // that has any stays out of consensus.
        self.integrity.permits(duty)
            && (duty != Duty::Consensus || self.store.withheld_late_dots().is_none())
    }

    /// Adds `dots` to the horizon, and journals that. Call it before removing the tombstones with those dots.
    pub(crate) fn advance_horizon(&mut self, dots: &VersionVector, output: &mut Output) {
        self.horizon.merge(dots);
        if self.has_journal() {
            output.append.horizon(dots);
        }
    }

    pub(crate) fn begin_resync(&mut self) {
        self.integrity.begin_resync();
    }

    /// Before a peer's `writes` are merged, collects the tombstones that would supersede them and that the peer has
    /// collected already. Returns whether that added any dots to the horizon.
    ///
    /// Suppose that the peer has collected a key's tombstone, and has then accepted a write to that key with a lower
    /// stamp. This replica still stores the tombstone, so it would discard the write, and the two would differ. It
    /// therefore collects the tombstone too.
    ///
    /// The peer must have collected a tombstone if `peer_vector` has its dot, and yet the peer sends a cell that would
    /// lose to it.
    pub(crate) fn collect_tombstones_like_peer(
        &mut self,
        writes: &[Write],
        peer_vector: &VersionVector,
        output: &mut Output,
    ) -> bool {
        let mut collected = VersionVector::default();
        for Write { stamp, seq: first_seq, cells, .. } in writes {
            for (seq, cell) in (*first_seq..).zip(cells) {
                let is_new_value = cell.content.value().is_some()
                    && !self.causal_context().contains(Dot { origin: stamp.origin, seq });
                if !is_new_value {
                    continue;
                }
                for dot in self.store.covering_tombstones(*stamp, seq, cell) {
                    if peer_vector.contains(dot) {
                        self.store.collect_tombstone(dot);
                        collected.insert(dot);
                    } else if self.is_folded(dot) {
                        // A fold has dropped this dot's origin from the vectors. The horizon has the fold's marker, a
                        // single dot that stands for all dropped origins, so this dot need not be added.
                        self.store.collect_tombstone(dot);
                    }
                }
            }
        }
        if !collected.is_empty() {
            self.advance_horizon(&collected, output);
        }
        !collected.is_empty()
    }

    /// Removes the cells with these `dots` from a key, without leaving tombstones.
    ///
    /// The journal has no record for that. It can only record a *purge*, which drops all of a key's cells up to a
    /// stamp. So this purges the whole key, and then merges and journals the cells that should stay again.
    pub(crate) fn remove_cells(&mut self, key: &Key, dots: &VersionVector, output: &mut Output) {
        let cells = self.store.cells_of(key);
        let Some(greatest_stamp) = cells.iter().map(|(stamp, ..)| *stamp).max() else { return };
        let has_journal = self.has_journal();
        if has_journal {
            output.append.continue_unit();
            output.append.purged(&[(key.clone(), greatest_stamp)]);
        }
        self.store.purge(key, greatest_stamp);
        for (stamp, dot, cell) in cells.into_iter().filter(|(_, dot, _)| !dots.contains(*dot)) {
            if has_journal {
                output.append.continue_unit();
                output.append.cell(stamp, dot.seq, COVERS_NO_DOTS, &cell);
            }
            self.store.merge(stamp, dot.seq, cell);
        }
        self.store.clear_displaced();
    }

    /// Ends a join by adopting the new vector and horizon. Call it within a unit of records.
    ///
    /// When the journal is replayed, its records only add dots to the vector and the horizon. So if the join has
    /// removed dots from either, the caller must set `must_rewrite`, and the whole state is journaled again.
    pub(crate) fn end_join(
        &mut self,
        vector: VersionVector,
        horizon: VersionVector,
        must_rewrite: bool,
        output: &mut Output,
    ) {
        (self.vector, self.horizon, self.fold) = (vector, horizon, None);
        self.integrity = Integrity::Sound;
        self.reset_durable();
        self.resume_fold();
        if must_rewrite {
            self.rewrite_journal(output);
        } else if self.has_journal() {
            output.append.held(&self.vector);
            output.append.horizon(&self.horizon);
        }
        if self.has_journal() {
            output.append.resynced();
        }
    }

    /// Journals that the state starts over (`emptied`), followed by the whole present state. A replay takes that for an
    /// interrupted resync until [`Self::end_join`] has journaled `resynced`, so a restart before then resumes the
    /// resync.
    pub(crate) fn rewrite_journal(&self, output: &mut Output) {
        if !self.has_journal() {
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
