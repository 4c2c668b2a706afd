//! Applies folds to the replicated state, and handles writes from the origins that they dropped.
//!
//! A fold *drops* finished origins from the version vector. In their place it adds one dot, the *marker*, which
//! identifies the fold. The fold's record lists the dots of the dropped origins that all members had. It also has the
//! *cut*: the dots that all members had of the origins that stay.
//!
//! Suppose that origin A is dropped when all members have its dots 1 to 10. The fold then lists those ten, and a write
//! that arrives with one of them is known. But a returning member may bring dot 11. That *reopens* A: it is back in the
//! vector, with dots 1 to 11, until the next fold.

use super::Replicated;
use crate::protocol::model::cell::{CellWrite, Write};
use crate::protocol::model::fold::{CausalContext, Fold};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::protocol::wire::boundary::Output;

/// For a journaled cell, the number of dots just before its own that it has overwritten: none.
const COVERS_NO_DOTS: u32 = 0;

impl Replicated {
    /// Returns the latest fold that this replica has applied. Its marker is in the vector.
    pub(crate) fn fold(&self) -> Option<&Fold> {
        self.fold.as_ref()
    }

    /// Whether a fold has dropped `origin`, and no write has reopened it since.
    pub(crate) fn has_dropped(&self, origin: Origin) -> bool {
        #[cfg(test)]
        if self.has_injected_bug(super::InjectedBug::ForgetsFolds) {
            return false;
        }
        self.fold().is_some_and(|fold| self.vector.origin(origin).is_none() && fold.drops(origin))
    }

    /// Returns all dots that this replica has seen: those in its vector, and those that its fold lists.
    pub(crate) fn causal_context(&self) -> CausalContext<'_> {
        CausalContext { vector: &self.vector, fold: self.fold() }
    }

    /// Checks an incoming write against the fold. Returns true if its origin is dropped and the fold lists all its
    /// dots, so that the write is already known.
    ///
    /// If the origin is dropped but the write has a new dot, this reopens the origin and returns false. It puts the
    /// origin's dots from the fold back into the vector, and the caller then merges the write as usual.
    #[inline]
    pub(crate) fn is_folded_or_reopens(&mut self, write: &Write) -> bool {
        let origin = write.stamp.origin;
        let Some(fold) = self.fold().filter(|_| self.has_dropped(origin)) else { return false };
        let is_folded =
            (write.seq..=write.last_dot().seq).all(|seq| fold.lists(Dot { origin, seq }));
        if !is_folded {
            self.vector.merge(&fold.listed_dots(origin));
        }
        is_folded
    }

    /// Whether the dot's origin is dropped and the fold lists the dot. This replica has then received the dot's cell.
    /// It may still store it, or the cell was overwritten, or the fold merged it with others.
    pub(crate) fn is_folded(&self, dot: Dot) -> bool {
        self.has_dropped(dot.origin) && self.fold().is_some_and(|it| it.lists(dot))
    }

    /// Whether restoring `cell`, which this replica does not store, could count increments twice. That is so if the
    /// cell is a dropped origin's count, and a fold has merged counts of the same key into a sum here. The sum may
    /// already include the cell's increments.
    pub(crate) fn may_have_counted(&self, cell: &CellWrite) -> bool {
        role::is_count(cell)
            && role::origin_in_field(&cell.key, &cell.field)
                .zip(self.fold())
                .is_some_and(|(owner, fold)| fold.drops(owner))
            && self.store.has_merged_count(&cell.key)
    }

    /// Whether every dot of `theirs` is in this replica's vector, or listed by its fold.
    pub(crate) fn has_all(&self, theirs: &VersionVector) -> bool {
        self.causal_context().covers(theirs)
    }

    /// Applies a fold. A fold made in eventual mode first merges the dropped origins' cells of each counter and of each
    /// set member. Every fold adds the marker to the vector, and drops those origins. This replica must already have
    /// all dots of the fold's cut. The merged cells and the marker are journaled atomically.
    pub(crate) fn apply_fold(&mut self, fold: Fold, output: &mut Output) {
        let has_journal = self.has_journal();
        #[cfg(test)]
        let has_journal = has_journal && !self.has_injected_bug(super::InjectedBug::LosesMerges);
        let mut marker = VersionVector::default();
        marker.insert(fold.parameters.marker);
        output.append.begin_unit();
        if fold.merges_cells() {
            self.store.merge_dropped_origins(&fold, |stamp, seq, cell| {
                if has_journal {
                    output.append.continue_unit();
                    output.append.cell(stamp, seq, COVERS_NO_DOTS, cell);
                }
            });
        }
        self.merge_into_vector(&marker, output);
        let mut marker_and_cut = marker;
        marker_and_cut.merge(&fold.parameters.cut);
        self.advance_horizon(&marker_and_cut, output);
        output.append.end_unit();
        self.reset_durable();
        self.adopt_fold(fold);
    }

    /// Drops the origins of the vector's latest fold again, because a replay of the journal or a join may have brought
    /// them back.
    pub(super) fn resume_fold(&mut self) {
        if let Some(fold) = self.store.fold_record(self.vector.marker()) {
            self.adopt_fold(fold);
        }
    }

    /// Makes `fold` the current fold, and removes its dropped origins from all vectors. Also deletes the roster entries
    /// and expiry watermarks of former members, and the records of earlier folds.
    fn adopt_fold(&mut self, fold: Fold) {
        fold.remove_dropped_from(&mut self.vector);
        fold.remove_dropped_from(&mut self.horizon);
        self.durable.remove_dropped_origins(&fold);
        self.store.drop_obsolete_metadata(&fold);
        self.fold = Some(fold);
    }
}
