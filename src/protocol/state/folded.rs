//! Applies folds to the replicated state, and handles writes from the origins that they dropped.
//!
//! A fold *drops* finished origins from the version vector, and puts one *marker* dot in their place, which identifies
//! the fold. The fold's record remembers which dots of the dropped origins all members had: the fold *holds* those
//! dots. Its *cut* is the vector of dots that all members had of the remaining origins.
//!
//! A returning member may bring a dot of a dropped origin that the fold does not hold. That *reopens* the origin: it is
//! back in the vector until the next fold.

use super::Replicated;
use crate::protocol::model::cell::{CellWrite, Write};
use crate::protocol::model::fold::{Context, Fold};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::protocol::wire::boundary::Output;

/// The `covers` argument for journaling a cell that stands in for no earlier dots.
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

    /// Returns all dots that this replica has seen: those in its vector, and those that its fold holds.
    pub(crate) fn context(&self) -> Context<'_> {
        Context { vector: &self.vector, fold: self.fold() }
    }

    /// Whether the write's origin is dropped and the fold holds all the write's dots, so that the write is old. If the
    /// origin is dropped but the write has a new dot, this reopens the origin, with all the dots that the fold holds of
    /// it.
    #[inline]
    pub(crate) fn is_folded_or_reopens(&mut self, write: &Write) -> bool {
        let origin = write.stamp.origin;
        let Some(fold) = self.fold().filter(|_| self.has_dropped(origin)) else { return false };
        let is_folded =
            (write.seq..=write.last_dot().seq).all(|seq| fold.holds(Dot { origin, seq }));
        if !is_folded {
            self.vector.merge(&fold.held(origin));
        }
        is_folded
    }

    /// Whether the dot's origin is dropped and the fold holds the dot. Its cell is then stored here, or was replaced,
    /// or was merged by the fold.
    pub(crate) fn fold_holds(&self, dot: Dot) -> bool {
        self.has_dropped(dot.origin) && self.fold().is_some_and(|it| it.holds(dot))
    }

    /// Whether `cell`, which this replica does not hold, is a dropped origin's share of a counter that a fold has
    /// summed up here. Its increments may then be part of that sum already.
    pub(crate) fn may_have_counted(&self, cell: &CellWrite) -> bool {
        role::is_count(cell)
            && role::owner(&cell.key, &cell.field)
                .zip(self.fold())
                .is_some_and(|(owner, fold)| fold.drops(owner))
            && self.store.has_merged_count(&cell.key)
    }

    /// Whether this node holds all dots of `theirs`, in its vector or through its fold.
    pub(crate) fn has_all(&self, theirs: &VersionVector) -> bool {
        self.context().covers(theirs)
    }

    /// Applies a fold: merges the dropped origins' counts and set adds, adds the marker to the vector and drops those
    /// origins. This node must hold all dots of the fold's cut. The merged cells and the marker are journaled
    /// atomically.
    pub(crate) fn apply_fold(&mut self, fold: Fold, output: &mut Output) {
        let has_journal = self.has_journal();
        #[cfg(test)]
        let has_journal = has_journal && !self.has_injected_bug(super::InjectedBug::LosesMerges);
        let mut marker = VersionVector::default();
        marker.insert(fold.parameters.marker);
        output.append.begin_unit();
        if fold.merges_cells() {
            self.store.merge_dropped(&fold, |stamp, seq, cell| {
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

    /// Reapplies the vector's fold, to remove dropped origins that a replay or a join has brought back.
    pub(super) fn resume_fold(&mut self) {
        if let Some(fold) = self.store.fold_record(self.vector.marker()) {
            self.adopt_fold(fold);
        }
    }

    /// Removes the fold's dropped origins from all vectors, deletes the metadata that the fold makes obsolete, and
    /// makes it the current fold.
    fn adopt_fold(&mut self, fold: Fold) {
        fold.strip(&mut self.vector);
        fold.strip(&mut self.horizon);
        self.durable.strip(&fold);
        self.store.drop_obsolete_metadata(&fold);
        self.fold = Some(fold);
    }
}
