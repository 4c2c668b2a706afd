//! A node's records of conflicts in all of its shards. `admin::conflicts` saves, reports and serves them.

use std::collections::BTreeMap;

use super::{Host, wall};
use crate::protocol::cell::Key;
use crate::protocol::id::Origin;
use crate::protocol::model::conflict::ConflictRecords;
use crate::protocol::shard::Shard;
use crate::protocol::store::Lost;
use crate::server::rpc::member::Version;

/// Its lock is taken after a shard's, never before.
#[derive(Default)]
pub(crate) struct Conflicts {
    pub(crate) records: ConflictRecords,
    /// The writers of the newest records. They are looked up at once, because a replica that is leaving may be deleted
    /// right after it has seen its writes lose.
    pub(crate) writers: BTreeMap<Origin, Option<String>>,
    /// Whether the records differ from their file.
    pub(crate) is_changed: bool,
    /// How many values that this node wrote have lost since it last said so, and the key of the latest.
    pub(crate) unreported: Option<(u64, Key)>,
}

impl Host {
    /// Keeps what a replica has just seen lose.
    pub(crate) fn record_losses(&self, shard: &Shard, Lost { records, skipped, ttls }: Lost) {
        let (now, limit) = (wall(), self.memory.limit());
        let conflicts = &mut *self.conflicts.lock();
        conflicts.is_changed |= !records.is_empty() || !ttls.is_empty();
        ttls.iter().for_each(|(key, stamp, end)| conflicts.records.add_ttl(key, *stamp, *end));
        for (mut record, is_own) in records {
            record.at = now;
            if is_own && record.loser.has_value() {
                let count = conflicts.unreported.as_ref().map_or(0, |(count, _)| *count);
                conflicts.unreported = Some((count + 1, record.key.clone()));
            }
            for origin in [record.winner.stamp.origin, record.loser.stamp.origin] {
                conflicts.writers.entry(origin).or_insert_with(|| Version::name(shard, origin));
            }
            conflicts.records.add(record, limit);
        }
        conflicts.records.dropped += skipped;
    }
}
