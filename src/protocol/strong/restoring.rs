//! Restoring a backup in strong mode: batches of keys go through the log like client writes.
//!
//! All voters apply each batch, and must write the same cells. So the rules use only state that all of them have:
//! - A cell is skipped if this cluster has had it before, which its dot shows. Either it is still present, or it was
//!   overwritten or deleted since.
//! - A key that exists is left alone.
//! - Everything else is written.
//!
//! A key of up to [`PART_BYTES`] is restored atomically. A larger key is split over consecutive batches, its *parts*.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::msgpack;
use crate::protocol::command::operation::{Answer, Moment};
use crate::protocol::lifecycle::restore::{BackedUp, RestoreRefused, Restored, keep_as_shared_ttl};
use crate::protocol::model::cell::{CellWrite, Content, Key, Seen};
use crate::protocol::model::role;
use crate::protocol::model::stamp::Dot;
use crate::protocol::store::Store;
use crate::protocol::wire::ledger::{Call, Ledger};

/// The first byte of an encoded batch. It is MessagePack's nil, with which no encoded operation begins, so a voter can
/// tell the two apart.
const TAG: u8 = 0xc0;

/// A batch of several keys stays within this many bytes, so that clients' writes do not wait long behind it. A larger
/// key is restored by itself.
const BATCH_BYTES: usize = 128 << 10;

/// A key is split beyond this many bytes, so that no log entry stalls the voters.
const PART_BYTES: usize = 1 << 20;

/// An upper bound of what a dot and framing add to an encoded cell.
const CELL_BYTES_EXTRA: usize = 32;

/// The cells that one call restores: live cells of a backup with their original dots, ordered by key and field.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct RestoreBatch {
    cells: Vec<(Dot, CellWrite)>,
    /// Whether this is a later part of a key that an earlier part has created. The caller of `next_batches` sets it.
    pub(crate) continues: bool,
}

impl RestoreBatch {
    /// Builds the next batch from the front of a backup's `cells`. That is one batch of whole keys, or several that are
    /// the parts of one large key. Also returns how many of `cells` it has used, which the caller must remove.
    /// Tombstones are not restored, but counted in `counts`.
    pub(crate) fn next_batches(
        cells: &VecDeque<BackedUp>,
        value_bytes_max: usize,
        counts: &mut Restored,
    ) -> Result<(Vec<Self>, usize), RestoreRefused> {
        let size = |(_, cell): &(Dot, CellWrite)| cell.bytes() + CELL_BYTES_EXTRA;
        let (mut live_cells, mut taken_count, mut bytes) = (Vec::new(), 0, 0);
        while let Some(BackedUp(first)) = cells.get(taken_count) {
            let key = &first.cell.key;
            let key_cells = cells
                .range(taken_count..)
                .take_while(|BackedUp(backed_up)| backed_up.cell.key == *key);
            bytes += key_cells.clone().map(|cell| cell.bytes() + CELL_BYTES_EXTRA).sum::<usize>();
            if taken_count > 0 && bytes > BATCH_BYTES {
                break;
            }
            taken_count += key_cells.clone().count();
            let visible_ttl =
                role::visible_deadline(key_cells.clone().map(|it| (it.0.stamp, &it.0.cell)));
            for BackedUp(backed_up) in key_cells.filter(|_| !key.is_internal()) {
                // The log writes the cell anew, so drop what refers to its old history: the dots that its writer had
                // seen and, for a counter's cell, the stamp of its first increment.
                let mut cell = CellWrite { seen: Seen::default(), ..backed_up.cell.clone() };
                role::restart_count(&mut cell);
                let is_kept = keep_as_shared_ttl(backed_up.stamp, &mut cell, visible_ttl);
                match cell.content.value() {
                    None => counts.deleted += 1,
                    Some(_) if !is_kept => {}
                    Some(value) if value.len() > value_bytes_max || !cell.is_within_limits() => {
                        return Err(RestoreRefused::TooLarge { key: key.clone() });
                    }
                    Some(_) => live_cells
                        .push((Dot { origin: backed_up.stamp.origin, seq: backed_up.seq }, cell)),
                }
            }
        }
        live_cells.sort_by(|(_, a), (_, b)| (&a.key, &a.field).cmp(&(&b.key, &b.field)));
        // A field may have several concurrent versions. Keep the first.
        live_cells.dedup_by(|(_, a), (_, b)| (&a.key, &a.field) == (&b.key, &b.field));
        let (mut parts, mut part, mut bytes) = (Vec::new(), Self::default(), 0);
        for cell in live_cells {
            // Only the first part may create the key, and the later parts are skipped if the key is absent. A part with
            // nothing but the key's TTL would not create it. That could happen if a huge cell follows the TTL, so a
            // part never ends before it has more than `BATCH_BYTES`.
            if bytes > BATCH_BYTES && bytes + size(&cell) > PART_BYTES {
                parts.push(std::mem::take(&mut part));
                bytes = 0;
            }
            bytes += size(&cell);
            part.cells.push(cell);
        }
        parts.extend((!part.cells.is_empty()).then_some(part));
        Ok((parts, taken_count))
    }

    /// Returns the batch's first key.
    pub(crate) fn first_key(&self) -> Key {
        self.cells.first().map_or_else(|| "".into(), |(_, cell)| cell.key.clone())
    }

    /// Returns the call that submits the batch to the log.
    pub(crate) fn to_call(&self, moment: Moment) -> Call {
        let mut operation = vec![TAG];
        msgpack::append(&mut operation, self);
        Call { in_order: true, ..Call::new(operation, moment) }
    }

    /// Iterates over the batch's cells, grouped by key.
    pub(crate) fn cells_by_key(&self) -> impl Iterator<Item = &[(Dot, CellWrite)]> {
        self.cells.chunk_by(|(_, a), (_, b)| a.key == b.key)
    }

    /// Returns the cells to write for one of the batch's keys, if any. `cells` is an item of `cells_by_key`.
    ///
    /// In `counts`, cells that this cluster has had before are added to `known`. Cells that are skipped because of the
    /// key's present state are added to `older`.
    pub(crate) fn cells_to_write(
        &self,
        cells: &[(Dot, CellWrite)],
        store: &Store,
        ledger: &Ledger,
        counts: &mut Restored,
    ) -> Option<Vec<CellWrite>> {
        let strong_epoch = ledger.opened.as_ref()?;
        // This cluster has had a cell if the present strong epoch's log wrote it, or if the epoch began with it.
        let is_in_history =
            |dot: Dot| dot.origin == strong_epoch.origin || strong_epoch.base.0.contains(dot);
        let new_cells = cells.iter().filter(|(dot, _)| !is_in_history(*dot));
        let new_cells: Vec<_> = new_cells.map(|(_, cell)| cell.clone()).collect();
        counts.known += (cells.len() - new_cells.len()) as u64;
        let first = new_cells.first()?;
        // A whole key, or its first part, is written only if the key is absent. A later part is written only if the key
        // is there.
        if store.reader().contains(&first.key, ledger.wall) != self.continues {
            counts.older += new_cells.len() as u64;
            return None;
        }
        counts.restored += new_cells.len() as u64;
        // Begin a collection with a tombstone for the whole key. The key may have expired, and some voters may still
        // store its old cells while others have purged them. The tombstone supersedes those cells.
        let reset = (!self.continues && !first.field.is_whole_key())
            .then(|| CellWrite::whole_key(first.key.clone(), Content::Tombstone));
        Some(reset.into_iter().chain(new_cells).collect())
    }

    /// Encodes a batch's counts as its answer.
    pub(crate) fn encode_answer(counts: &Restored) -> Answer {
        Answer::Bulk(msgpack::encode(counts))
    }

    /// Decodes a batch's result; `None` if strong mode ended before it was applied.
    pub(crate) fn decode_answer(answer: &Answer) -> Option<Restored> {
        let Answer::Bulk(bytes) = answer else { return None };
        msgpack::decode(bytes).ok()
    }

    /// Returns `None` if the bytes are another kind of call, or a malformed batch.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let batch: Self = msgpack::decode(bytes.strip_prefix(&[TAG])?).ok()?;
        let cells = batch.cells.iter().map(|(_, cell)| cell);
        let is_valid = cells.clone().all(|cell| cell.is_within_limits() && !cell.key.is_reserved())
            && cells.map(|cell| (&cell.key, &cell.field)).is_sorted_by(|a, b| a < b);
        is_valid.then_some(batch)
    }
}
