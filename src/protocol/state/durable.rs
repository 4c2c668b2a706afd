//! The replicated state's side of the journal.
//!
//! - It tracks which dots are durable, because a node may promise its peers only those. The shard asks to be told of a
//!   sync with a *sync token*, a number that the server passes back once the records are on disk.
//! - It reserves Lamport counters ahead in the journal, up to a *ceiling*. After a crash the node continues above the
//!   ceiling, so its new writes have greater stamps than those that it has lost.
//! - It exports the state for a snapshot.

use super::Replicated;
use crate::protocol::model::fold::Fold;
use crate::protocol::model::stamp::Lamport;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Cursor;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::record::{Append, Begin};

impl Replicated {
    /// Returns the dots that this node may report to others as durably held. Without a journal, that is all of them.
    pub(crate) fn durable_vector(&self) -> &VersionVector {
        if self.has_journal() { &self.durable.vector } else { &self.vector }
    }

    /// Requests a sync token, so that `durable_vector` returns the current vector once the token comes back. Does
    /// nothing if that vector is already durable, or if an earlier request is pending.
    pub(crate) fn request_durability(&mut self, output: &mut Output) {
        let needs_no_request = self.durable.vector == self.vector || self.durable.pending.is_some();
        if self.has_journal() && !needs_no_request {
            let token = self.request_sync_token(output);
            self.durable.pending = Some((token, self.vector.clone()));
        }
    }

    /// Returns the sync token that `Input::Durable` will carry once this output's records, and all earlier ones, are
    /// durable.
    pub(crate) fn request_sync_token(&mut self, output: &mut Output) -> u64 {
        // All requests within one output share one token.
        *output.append.tell.get_or_insert_with(|| {
            self.durable.last_token += 1;
            self.durable.last_token
        })
    }

    /// Clears the durable vector, because it no longer describes the current state.
    pub(super) fn reset_durable(&mut self) {
        self.durable.vector = VersionVector::default();
        self.durable.pending = None;
    }

    /// Handles a returned sync token: all records up to `token` are durable, and so is the vector that waited for it.
    pub(crate) fn on_durable(&mut self, token: u64) {
        if let Some((_, vector)) = self.durable.pending.take_if(|(pending, _)| *pending <= token) {
            self.durable.vector = vector;
        }
    }

    /// Records a clean shutdown. No Lamport counter beyond the recorded one was used, so the next incarnation continues
    /// from it.
    pub(crate) fn record_clean_shutdown(&self, output: &mut Output) {
        if self.has_journal() {
            output.append.counter(self.lamport);
            output.append.end();
        }
    }

    /// Appends the hard state to the journal.
    pub(crate) fn record_hard_state(&self, hard_state: &HardState, output: &mut Output) {
        if self.has_journal() {
            output.append.hard_state(hard_state);
        }
    }

    /// Writes this node's incarnation and the ceiling of its reserved Lamport counters, for its own snapshot or
    /// journal.
    pub(crate) fn export_incarnation(&self, append: &mut Append) {
        append.begin(Begin { incarnation: self.config.incarnation });
        append.ceiling(self.reservation.ceiling());
    }

    /// Writes the Lamport counter, version vector and horizon to a snapshot: the state other than the cells.
    pub(crate) fn export_head(&self, append: &mut Append) {
        append.counter(self.lamport);
        if self.integrity.is_damaged() {
            append.damaged();
        }
        append.held(&self.vector);
        append.horizon(&self.horizon);
    }

    /// Writes about `bytes_max` bytes of cells to a snapshot, starting at `cursor`. Returns the next cursor, or `None`
    /// at the end.
    ///
    /// Cells may change between two calls. Those changes are in the journal, which must be replayed after the snapshot.
    pub(crate) fn export_cells(
        &self,
        cursor: &Cursor,
        bytes_max: usize,
        append: &mut Append,
    ) -> Option<Cursor> {
        let splits_keys = true;
        let (cells, next) = self.store.export_cells(cursor, bytes_max, splits_keys);
        append.cells(cells);
        next
    }
}

/// The part of the version vector that is known to be durable.
#[derive(Debug, Default)]
pub(crate) struct DurableDots {
    vector: VersionVector,
    /// A pending sync token, and the vector that is durable once that token is confirmed.
    pending: Option<(u64, VersionVector)>,
    /// The last sync token that was issued.
    last_token: u64,
}

impl DurableDots {
    /// Starts from a recovered vector, all of which is durable.
    pub(crate) fn recovered(vector: VersionVector) -> Self {
        Self { vector, pending: None, last_token: 0 }
    }

    /// Removes the origins that `fold` has dropped. The pending vector still lists them, so it is discarded.
    pub(super) fn remove_dropped_origins(&mut self, fold: &Fold) {
        fold.remove_dropped_from(&mut self.vector);
        self.pending = None;
    }
}

/// How many Lamport counters are reserved at a time. After a crash, the next incarnation skips up to this many.
const LAMPORT_RESERVED: u64 = 1 << 20;

/// The Lamport counters that are reserved in the journal, so that the node continues above them after a crash.
#[derive(Debug, Default)]
pub(crate) struct LamportReservation {
    /// The greatest counter that may be used.
    ceiling: Lamport,
}

impl LamportReservation {
    /// The greatest counter that may be used.
    pub(crate) fn ceiling(&self) -> Lamport {
        self.ceiling
    }

    /// Journals a higher ceiling once `lamport` has used half of the reservation. The remaining half is far more than
    /// the node can use before the next sync, so the new ceiling is normally durable before the old one is reached. A
    /// counter that jumps, as a hybrid clock does after a pause, can pass the old ceiling sooner.
    pub(crate) fn reserve(&mut self, lamport: Lamport, append: &mut Append) {
        if lamport.0.saturating_add(LAMPORT_RESERVED / 2) > self.ceiling.0 {
            self.ceiling = Lamport(lamport.0.saturating_add(LAMPORT_RESERVED));
            append.ceiling(self.ceiling);
        }
    }
}

impl Replicated {
    /// Renews the reservation if needed, so that the journal's ceiling stays above the Lamport counter.
    pub(crate) fn reserve_lamport_counters(&mut self, output: &mut Output) {
        self.reservation.reserve(self.lamport, &mut output.append);
    }
}
