//! The log call that merges late writes.
//!
//! A write is *late* if it precedes the last strong epoch and is not in that epoch's *base*, the writes that the epoch
//! began with. The member that has such writes, the *sender*, submits them in batches, and every voter merges a batch
//! at the same slot.
//!
//! All voters must reach the same data, although they collect tombstones at different times. A voter that still had a
//! tombstone would drop a late write that it supersedes, while a voter that had collected it would keep the write. Two
//! cases matter:
//! - The sender has never received the tombstone. Then every voter still has it, because collection waits for the
//!   sender. All voters drop the write.
//! - The sender has collected the tombstone, but some voters still have it. They collect it just before the merge, so
//!   all voters keep the write.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::dots_beyond_base;
use crate::msgpack;
use crate::protocol::command::operation::{Answer, Moment};
use crate::protocol::model::cell::{CellWrite, Stamped, Write};
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::Store;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::Captured;
use crate::protocol::wire::ledger::{Call, Ledger};
use crate::protocol::write::WritePath;

/// Starts an encoded batch: MessagePack's `true`, which starts no other call.
const TAG: u8 = 0xc3;

/// The size limit of a batch. It is low because clients' writes wait behind a batch.
///
/// A still lower limit would split more transactions. Suppose that a transaction sets `a` and `b`, and a later write
/// overwrites `b`. The sender then stores only `a` of the transaction. If a batch ends between the two writes, readers
/// see the new `a` with the old `b` until the next batch has merged.
const BATCH_BYTES: usize = 1 << 20;

/// A batch keeps the cells of one write together up to this size. Beyond it the write is split, so that each batch fits
/// into a log entry.
const WRITE_BYTES_MAX: usize = 4 << 20;

/// The answer to a batch that would delete a stream's older entries and leave its newer ones. The sender then resyncs,
/// which sets such writes aside as orphans.
pub(super) const WOULD_DELETE_PART_OF_STREAM: Answer = Answer::NilArray;

/// The answer to a batch that the log cannot take now. The sender tries again after a pause.
const RETRY_LATER: Answer = Answer::Nil;

/// Late writes with their own dots and stamps.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LateBatch {
    writes: Vec<Write>,
    /// The sender's version vector, which shows the tombstones that it has seen.
    seen: VersionVector,
    /// Only in the last batch: a vector of the late dots whose cells the sender no longer stores, because they were
    /// replaced or deleted. Another member may still store those cells. The voters mark the dots as received, so that
    /// it cannot bring them back.
    superseded: Option<Captured>,
    /// Only in the last batch: the sender's cells of reserved (internal) keys that are not in the base,
    /// such as roster entries. Such a cell may be what replaced the cell of a `superseded` dot. A voter that marks that
    /// dot must get the replacement too, because replicas with the same dots must have the same cells.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    reserved: Vec<Write>,
}

impl LateBatch {
    /// Builds a batch of the oldest late writes by stamp, so that causes merge before their effects. Also returns the
    /// dots that stop being late once the batch has merged. Returns `None` if no late cell is left.
    pub(super) fn of_oldest_writes(
        state: &Replicated,
        ledger: &Ledger,
    ) -> Option<(Self, VersionVector)> {
        let (store, late) = (state.store(), state.store().withheld_late_dots()?);
        let late_cells_of = |(origin, dots)| {
            store
                .cells_by(origin, dots)
                .filter(|(stamp, _, cell)| is_late(ledger, *stamp, cell))
                .peekable()
        };
        let mut cells_by_origin: Vec<_> = late.iter().map(late_cells_of).collect();
        let mut batch = Self { seen: state.vector().to_send(), ..Self::default() };
        let mut dots_no_longer_late = VersionVector::default();
        let mut sent_end_markers = BTreeSet::new();
        let mut bytes = 0;
        loop {
            // Interleave the origins' cells by stamp: take the next cell of the origin whose next stamp is lowest.
            let next_stamps =
                cells_by_origin.iter_mut().filter_map(|cells| Some((cells.peek()?.0, cells)));
            let next =
                next_stamps.min_by_key(|(stamp, _)| *stamp).and_then(|(_, cells)| cells.next());
            let Some((stamp, dot, cell)) = next else {
                batch.finish(state, ledger);
                break;
            };
            // A cell with the stamp of the last one belongs to the same write.
            let size_limit =
                |last: &Write| if last.stamp == stamp { WRITE_BYTES_MAX } else { BATCH_BYTES };
            bytes += cell.bytes();
            if batch.writes.last().is_some_and(|last| bytes > size_limit(last)) {
                break;
            }
            // If this cell is a tombstone because its key expired, also send the key's *end marker*, the cell that
            // records the expiry. A delta does the same.
            let is_unsent = |marker_dot: &Dot| {
                late.contains(*marker_dot) && sent_end_markers.insert(*marker_dot)
            };
            if let Some(marker_dot) = store.covering_end_marker(dot).filter(is_unsent)
                && let Some((marker_stamp, marker)) = store.cell(marker_dot)
                && is_late(ledger, marker_stamp, &marker)
            {
                batch.push((marker_stamp, marker_dot, marker));
            }
            // An origin's cells come in dot order, so its earlier dots are sent already or have no late cell left.
            dots_no_longer_late.insert_all(dot.origin, 1, dot.seq);
            batch.push((stamp, dot, cell));
        }
        (!batch.writes.is_empty()).then_some((batch, dots_no_longer_late))
    }

    /// Appends a cell, as part of the last write if it continues that write.
    fn push(&mut self, (stamp, dot, cell): Stamped) {
        match self.writes.last_mut() {
            Some(last) if last.stamp == stamp && last.next_seq() == Some(dot.seq) => {
                last.cells.push(cell)
            }
            _ => self.writes.push(Write::new(stamp, dot.seq, [cell])),
        }
    }

    /// Completes the last batch by filling in `superseded` and `reserved`. This plays the part of the vector in a
    /// delta's last chunk.
    fn finish(&mut self, state: &Replicated, ledger: &Ledger) {
        let (dots, mut stored) = (dots_beyond_base(state, ledger), VersionVector::default());
        let cells = dots.iter().flat_map(|(origin, held)| state.store().cells_by(origin, held));
        for (stamp, dot, cell) in cells {
            stored.insert(dot);
            if cell.key.is_reserved() {
                self.reserved.push(Write::new(stamp, dot.seq, [cell]));
            }
        }
        let superseded = dots.without(&stored);
        let mut vector = superseded.clone();
        // If the sender has folded, give the vector the form that any vector has after that fold. It must contain the
        // fold's marker dot, or a voter ignores it as belonging to another fold. And for a folded origin that it lists,
        // it must contain that origin's folded dots too.
        if let Some(fold) = state.fold() {
            vector.insert(fold.parameters.marker);
            superseded.iter().for_each(|(origin, _)| vector.merge(&fold.listed_dots(origin)));
        }
        let with_horizon = false;
        self.superseded =
            Some(Captured { vector: vector.to_send(), ..state.capture(with_horizon) });
    }

    /// Encodes the batch as a call for the log. It needs no random seed.
    pub(super) fn to_call(&self, wall: WallTime) -> Call {
        let mut operation = vec![TAG];
        msgpack::append(&mut operation, self);
        Call { in_order: true, ..Call::new(operation, Moment { wall, seed: 0 }) }
    }

    /// Returns `None` if the bytes are another kind of call, or a malformed batch.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let batch: Self = msgpack::decode(bytes.strip_prefix(&[TAG])?).ok()?;
        let mut reserved = batch.reserved.iter().flat_map(|write| &write.cells);
        let is_valid = batch.writes.iter().all(Write::is_well_formed)
            && reserved.all(|cell| cell.key.is_reserved());
        is_valid.then_some(batch)
    }

    /// Returns the refusal if the batch must not merge at this slot. The result depends only on state that all voters
    /// share.
    pub(crate) fn refusal(&self, store: &Store, ledger: &Ledger) -> Option<Answer> {
        let cells = || {
            self.writes.iter().flat_map(|write| write.cells.iter().map(|cell| (write.stamp, cell)))
        };
        let are_late = cells().all(|(stamp, cell)| is_late(ledger, stamp, cell));
        // While a flush is running, it hides and deletes all keys that are older than it. Late writes have older
        // stamps, so they would be deleted too.
        if !are_late || !ledger.allows_late_writes() || store.is_flushing() {
            return Some(RETRY_LATER);
        }
        cells()
            .any(|(stamp, cell)| deletes_part_of_stream(store, ledger.wall, stamp, cell))
            .then_some(WOULD_DELETE_PART_OF_STREAM)
    }

    /// Merges the writes as gossip would.
    pub(crate) fn merge(self, writer: &mut WritePath<'_>, output: &mut Output) {
        // First collect the tombstones that the sender has collected; see the module's documentation.
        writer.state.collect_tombstones_like_peer(&self.writes, &self.seen, output);
        writer.state.store_mut().set_merging_late(true);
        for write in self.writes {
            writer.state.raise_lamport(write.stamp.lamport);
            writer.merge(write, output);
        }
        writer.state.store_mut().set_merging_late(false);
        if let Some(Captured { vector, lamport, .. }) = self.superseded {
            writer.state.raise_lamport(lamport);
            for write in self.reserved {
                if writer.state.validate_write(&write).is_ok() {
                    writer.merge(write, output);
                }
            }
            // Add the superseded dots to this voter's vector, so that no peer sends their cells again.
            writer.state.merge_peer_vector(&vector, output);
        }
    }
}

/// Whether a cell is late, given that it is not in the base: its key is a client's and not a reserved one, and it
/// precedes the last strong epoch.
pub(super) fn is_late(ledger: &Ledger, stamp: Stamp, cell: &CellWrite) -> bool {
    !cell.key.is_reserved()
        && ledger.opened.as_ref().is_some_and(|strong_epoch| stamp.epoch < strong_epoch.epoch)
}

/// Whether a late cell would delete a stream's older entries and leave its newer ones. An example is a `DEL` of a key
/// to which `XADD` has added an entry with a greater stamp.
pub(super) fn deletes_part_of_stream(
    store: &Store,
    wall: WallTime,
    stamp: Stamp,
    cell: &CellWrite,
) -> bool {
    role::supersedes_older_cells(&cell.field)
        && store.reader().read_key(&cell.key, wall, |it| it.has_stream_after(stamp))
}
