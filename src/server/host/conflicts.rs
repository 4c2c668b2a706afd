//! Collects a node's conflict records from all of its shards. A *record* describes a write that lost to a concurrent
//! one. `admin::conflicts` saves, reports and serves the records.

use std::collections::BTreeMap;

use super::{Host, wall};
use crate::protocol::model::conflict::{ConflictRecords, Record};
use crate::protocol::model::id::Origin;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::store::LossReport;
use crate::server::rpc::member::Version;

/// The most bytes of pending records. Beyond it, a new record is added to `records` at once, without a recheck.
const PENDING_BYTES_MAX: usize = 1 << 20;

/// A node's conflict records. Their lock is taken after a shard's, never before.
#[derive(Default)]
pub(crate) struct Conflicts {
    pub(crate) records: ConflictRecords,
    /// Maps the origins in the newest records to member names. A name is looked up in the roster as soon as its record
    /// is made. Later may be too late: a leaving replica may be deleted, with its roster, right after its writes have
    /// lost.
    writers: BTreeMap<Origin, Option<String>>,
    /// The records that are not in `records` yet, because their losing value may become visible again. Each has a flag
    /// that says whether this node must log it. `confirm_pending` rechecks them later. There are two cases:
    /// - The value lost to a delete. A set-up script, for example, deletes a key and then writes the same value again.
    /// - A value of another type hides it. The rest of the arriving delta may make it visible again.
    pending: Vec<(Record, bool)>,
    pending_bytes: usize,
    /// Whether the records differ from their file.
    pub(crate) is_changed: bool,
    /// What the next log line must report: the number of lost writes, and the writer of the latest.
    pub(crate) unreported: Option<(u64, Option<String>)>,
}

impl Conflicts {
    /// Rechecks the pending records made up to `until`. Moves those whose losing value is still not visible to
    /// `records`, and drops the others.
    pub(crate) fn confirm_pending(
        &mut self,
        until: WallTime,
        memory_limit: Option<usize>,
        is_visible_again: impl Fn(&Record) -> bool,
    ) {
        let due = Vec::from_iter(self.pending.extract_if(.., |(record, _)| record.at <= until));
        for (record, must_log) in due {
            self.pending_bytes -= record.bytes();
            if !is_visible_again(&record) {
                self.add(record, must_log, memory_limit);
            }
        }
    }

    /// Returns the cached names of writers. Clears the cache unless a pending record may still need it.
    pub(crate) fn take_writers(&mut self) -> BTreeMap<Origin, Option<String>> {
        if self.pending.is_empty() {
            std::mem::take(&mut self.writers)
        } else {
            self.writers.clone()
        }
    }

    fn add(&mut self, record: Record, must_log: bool, memory_limit: Option<usize>) {
        if must_log {
            let count = self.unreported.as_ref().map_or(0, |(count, ..)| *count);
            let writer = self.writers.get(&record.loser.stamp.origin).cloned().flatten();
            self.unreported = Some((count + 1, writer));
        }
        self.records.add(record, memory_limit);
        self.is_changed = true;
    }
}

impl Host {
    /// Records the writes that have just lost a conflict at a replica. A record stays pending if its value may return.
    pub(crate) fn record_losses(
        &self,
        shard: &Shard,
        LossReport { records, skipped_count: skipped, lost_ttls: ttls }: LossReport,
    ) {
        let (now, limit) = (wall(), self.memory.limit());
        let conflicts = &mut *self.conflicts.lock();
        // A record must not keep a lost value beyond its TTL.
        conflicts.is_changed |= !ttls.is_empty();
        ttls.iter().for_each(|(key, stamp, expires_at)| {
            conflicts.records.add_lost_ttl(key, *stamp, *expires_at)
        });
        for (mut record, must_log) in records {
            record.at = now;
            for origin in [record.winner.stamp.origin, record.loser.stamp.origin] {
                conflicts
                    .writers
                    .entry(origin)
                    .or_insert_with(|| Version::writer_name(shard, origin));
            }
            let lost_to_delete =
                record.winner.field.is_whole_key() && !record.winner.has_client_value();
            // A loser may also return if it is still stored, but hidden.
            let may_return = lost_to_delete || shard.store().may_become_visible(&record);
            if may_return && conflicts.pending_bytes + record.bytes() <= PENDING_BYTES_MAX {
                conflicts.pending_bytes += record.bytes();
                conflicts.pending.push((record, must_log));
            } else {
                conflicts.add(record, must_log, limit);
            }
        }
        conflicts.records.dropped_count += skipped;
    }
}
