//! Deletes the keys that an asynchronous flush in strong mode has hidden (`store::flushed`). The primary proposes them
//! to the log in small batches called *slices*.
//!
//! Applying a slice deletes only those of its keys that are still hidden at that time. A lost or repeated slice, or a
//! new primary that starts over, therefore does no harm.

use std::time::Duration;

use crate::protocol::model::cell::Key;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::store::Store;

/// The limits of a slice in cells, key bytes and scanned store slots: about a millisecond of work.
const SLICE_CELLS_MAX: usize = if cfg!(test) { 4 } else { 1_024 };
const SLICE_BYTES_MAX: usize = 256 << 10;
const SLICE_SLOTS_MAX: usize = 8_192;

/// The pause between two slices.
const PAUSE: Duration = Duration::from_millis(1);

/// How long to wait for a proposed slice to be applied.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// One replica's scan of the hidden keys.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// The slot of the store at which the scan continues.
    cursor: usize,
    /// When the last slice was proposed, and one of its keys, which shows when the slice has been applied. The key is
    /// `None` for an empty slice.
    proposed: Option<(Time, Option<Key>)>,
    next_check: Option<Time>,
}

impl Sweep {
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next_check
    }

    /// Returns the slice to propose now, if any. An empty slice ends the flush of a database that has no hidden keys
    /// left. `wall` must not be later than the time at which the slice is applied.
    pub(crate) fn next_slice(
        &mut self,
        store: &Store,
        now: Time,
        wall: WallTime,
    ) -> Option<Vec<Key>> {
        if self.next_check.is_some_and(|at| now < at) {
            return None;
        }
        self.next_check = Some(now + PAUSE);
        // `counts_awaiting_sweep` lists the databases that are being flushed, each with its number of hidden keys.
        let is_flush_done =
            store.counts_awaiting_sweep(wall).any(|(_, hidden_keys)| hidden_keys == 0);
        let is_in_flight = |(proposed_at, key): &(Time, Option<Key>)| {
            now.since(*proposed_at) < RETRY_TIME
                && key.as_ref().map_or(is_flush_done, |key| store.awaits_sweep(key, wall))
        };
        if self.proposed.as_ref().is_some_and(is_in_flight) {
            return None;
        }
        let keys = if is_flush_done { Vec::new() } else { self.scan_slice(store, wall) };
        (is_flush_done || !keys.is_empty()).then(|| {
            self.proposed = Some((now, keys.first().cloned()));
            keys
        })
    }

    /// Advances the cursor, and returns the hidden keys that it passes, up to the limits of a slice.
    fn scan_slice(&mut self, store: &Store, wall: WallTime) -> Vec<Key> {
        if self.cursor >= store.key_id_count() {
            self.cursor = 0;
        }
        let end = store.key_id_count().min(self.cursor + SLICE_SLOTS_MAX);
        let (mut keys, mut cells, mut bytes) = (Vec::new(), 0, 0);
        while self.cursor < end && cells < SLICE_CELLS_MAX && bytes < SLICE_BYTES_MAX {
            if let Some((key, count)) = store.key_awaiting_sweep(self.cursor, wall) {
                (cells, bytes) = (cells + count, bytes + key.len());
                keys.push(key);
            }
            self.cursor += 1;
        }
        keys
    }
}
