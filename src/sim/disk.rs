//! A simulated node's journal, shared by all its replicas.
//!
//! The journal is a list of frames, of which a prefix is durable. A *position* is a number of frames from the start. A
//! crash keeps the durable prefix and any number of the frames after it, like a real journal that truncates torn
//! frames. Frames are never corrupted here; `storage` tests that.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::protocol::model::id::ShardId;
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::wire::record::Append;

/// The longest duration of the periodic sync on a normal disk. That sync covers the records that nothing waits for, and
/// the next one can start as soon as it ends.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The extra time that a sync takes on a slow disk, such as a shared, worn or remote one.
const SLOW_SYNC: Range<Duration> = Duration::from_millis(50)..Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Disk {
    /// Each frame's shard and records. `None` deletes the shard's replica.
    frames: Vec<(ShardId, Option<Vec<u8>>)>,
    /// The position up to which frames survive any crash.
    durable_end: usize,
    /// The position that the latest sync covers. It is beyond `durable_end` while that sync runs.
    sync_end: usize,
    /// How many frames were durable when the disk was last copied.
    copy_end: Option<usize>,
    /// Whether each sync takes `SLOW_SYNC` longer.
    pub(super) is_slow: bool,
}

impl Disk {
    pub(super) fn end(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn durable_end(&self) -> usize {
        self.durable_end
    }

    /// Appends one frame for each of `Append::pieces`, the units that a journal must keep or lose as a whole. Panics if
    /// one is too large.
    pub(super) fn append(&mut self, shard: ShardId, append: &Append) {
        append.check_pieces();
        self.frames.extend(append.pieces().map(|piece| (shard, Some(piece.to_vec()))));
    }

    /// Journals the deletion of a shard's replica.
    pub(super) fn delete(&mut self, shard: ShardId) {
        self.frames.push((shard, None));
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.sync_end > self.durable_end
    }

    /// Starts a sync of all frames, unless they are durable already. Returns the sync's random duration and the
    /// position that it covers. The caller calls `complete_sync` after that duration.
    pub(super) fn start_sync(
        &mut self,
        duration_max: Duration,
        rng: &mut fastrand::Rng,
    ) -> Option<(Duration, usize)> {
        if self.durable_end == self.end() {
            return None;
        }
        self.sync_end = self.end();
        let mut time = duration_max.mul_f64(rng.f64());
        if self.is_slow {
            time += SLOW_SYNC.start + (SLOW_SYNC.end - SLOW_SYNC.start).mul_f64(rng.f64());
        }
        Some((time, self.end()))
    }

    /// Makes the frames up to `position` durable.
    pub(super) fn complete_sync(&mut self, position: usize) {
        self.durable_end = self.durable_end.max(position);
    }

    /// Keeps what is durable and a random part of what follows.
    pub(super) fn crash(&mut self, rng: &mut fastrand::Rng) {
        self.truncate(rng.usize(self.durable_end..=self.end()));
    }

    /// Takes a copy of the durable frames, for `restore_copy`. Frames are only appended, so their number suffices.
    pub(super) fn take_copy(&mut self) {
        self.copy_end = Some(self.durable_end);
    }

    /// Rolls back to the latest copy, if there is one.
    pub(super) fn restore_copy(&mut self) {
        self.truncate(self.copy_end.unwrap_or(self.end()));
    }

    /// Replays the frames before position `end`, and returns the recovered state of each shard that `is_wanted`.
    pub(super) fn recover(
        &self,
        end: usize,
        hash_seed: u64,
        is_wanted: impl Fn(ShardId) -> bool,
    ) -> BTreeMap<ShardId, Recovery> {
        let mut recoveries = BTreeMap::new();
        for (shard, frame) in self.frames[..end].iter().filter(|(shard, _)| is_wanted(*shard)) {
            let Some(records) = frame else {
                recoveries.remove(shard);
                continue;
            };
            let recovery = recoveries.entry(*shard).or_insert_with(|| Recovery::new(hash_seed));
            recovery.apply(records).expect("journaled records can be replayed");
        }
        recoveries
    }

    /// The records from position `from` on.
    pub(super) fn records(&self, from: usize) -> impl Iterator<Item = &[u8]> {
        self.frames.iter().skip(from).filter_map(|(_, records)| records.as_deref())
    }

    fn truncate(&mut self, frames: usize) {
        self.frames.truncate(frames);
        (self.durable_end, self.sync_end) = (self.end(), self.end());
    }
}
