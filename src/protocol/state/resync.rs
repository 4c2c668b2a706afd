//! The horizon, and how a resync changes the state: it begins, empties the store once per donor, and ends.

use std::mem::take;

use super::Replicated;
use crate::protocol::model::cell::CellWrite;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::version::VersionVector;
use crate::protocol::wire::boundary::Output;

impl Replicated {
    pub(crate) fn horizon(&self) -> &VersionVector {
        &self.horizon
    }

    pub(crate) fn is_resyncing(&self) -> bool {
        self.is_resyncing
    }

    pub(crate) fn is_doubted(&self) -> bool {
        self.doubted
    }

    /// Raises the horizon over `held` dots, before their cells are removed. The journal has every rise.
    pub(crate) fn advance_horizon(&mut self, held: &VersionVector, output: &mut Output) {
        self.horizon.merge(held);
        if self.keeps_records() {
            output.append.horizon(held);
        }
    }

    /// Begins a resync. The horizon and the doubt belong to the old data, so they are returned and reset.
    pub(crate) fn begin_resync(&mut self) -> (VersionVector, bool) {
        (self.is_resyncing, self.fold) = (true, None);
        // Readers take no lock, so they must know before the store is emptied.
        let shared = self.store.reader().availability();
        shared.set(shared.load(), true);
        self.counters.rebuilds += 1;
        (take(&mut self.horizon), take(&mut self.doubted))
    }

    /// Drops all cells but `stays`, from the store, the vector and the journal alike. This origin's dots stay held.
    pub(crate) fn keep_only(&mut self, stays: Vec<(Stamp, Dot, CellWrite)>, output: &mut Output) {
        let origin = self.config.origin;
        self.store.clear();
        // Nobody else has any of these, nor ever will: what is not kept was replaced by what is.
        let old = take(&mut self.vector);
        self.nothing_is_durable();
        for (first, last) in old.origin(origin).iter().flat_map(|written| written.ranges()) {
            self.vector.insert_all(origin, *first, *last);
        }
        let keeps_records = self.keeps_records();
        // As one unit: of what stays nothing is in the attic, and a crash must leave all of it.
        output.append.hold();
        if keeps_records {
            output.append.emptied();
        }
        for (stamp, dot, cell) in stays {
            self.vector.insert(dot);
            if keeps_records {
                output.append.go_on();
                output.append.cell(stamp, dot.seq, 0, &cell);
            }
            self.store.merge(stamp, dot.seq, cell);
        }
        if keeps_records {
            output.append.held(&self.vector);
        }
        output.append.release();
        self.store.forget_displaced();
    }

    /// Ends a resync with the donor's vector and horizon. The `former` horizon counts again only if the vector
    /// covers it, so the horizon never exceeds the vector.
    pub(crate) fn end_resync(
        &mut self,
        (held, horizon): (&VersionVector, VersionVector),
        former: &VersionVector,
        output: &mut Output,
    ) {
        self.is_resyncing = false;
        self.vector.merge(held);
        self.horizon = horizon;
        self.resume_fold();
        if self.vector.covers(former) {
            self.horizon.merge(former);
        }
        if self.keeps_records() {
            output.append.held(held);
            output.append.horizon(&self.horizon);
        }
    }
}
