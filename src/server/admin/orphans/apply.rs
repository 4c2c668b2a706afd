//! Runs `quorumor orphans --apply`: writes a node's orphans into the cluster, one batch of keys at a time.
//!
//! The protocol calls this *adopting* the orphans. The replica that stores them may no longer serve its shard, if the
//! shard has moved. So each batch is submitted like a client's write, and is routed to a replica that does.
//!
//! The batch's orphans are marked as applied after the reply. A crash in between is harmless, because a batch can
//! safely be applied twice. Once all of a replica's orphans are applied, they are *dismissed*, that is, deleted.

use std::sync::Arc;

use serde::Serialize;

use super::Exact;
use crate::protocol::command::adopt::Conflict;
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::Answer;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::cell::{Key, WRITE_BYTES_MAX};
use crate::protocol::model::database::Database;
use crate::protocol::strong::Orphan;
use crate::protocol::strong::orphans::{BATCH_BYTES, is_too_large, orphaned_key};
use crate::server::admin::Admin;
use crate::server::replica::Replica;
use crate::server::requests::Client;

const NOT_CAUGHT_UP: &str =
    "this node has not caught up with its cluster yet, so it does not know its orphans";

/// One invocation of `quorumor orphans --apply`.
pub(crate) struct Apply {
    admin: Arc<Admin>,
    /// Whether orphans also replace newer writes.
    overwrites: bool,
    /// The replicas whose orphans are still to be applied. They are taken from the end.
    replicas: Vec<Arc<Replica>>,
    /// The last key that was tried at the current replica.
    last_key: Option<Key>,
    /// How many orphans were applied so far.
    applied_count: usize,
    /// The first failure.
    error: Option<String>,
}

/// A key whose orphans were not applied.
#[derive(Debug, Serialize)]
pub(crate) struct Skipped {
    key: Exact,
    database: Database,
    /// `newer`, `other-type`, `counter` or `too-large`.
    reason: &'static str,
}

/// The result of an `Apply`, counted in orphans.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    applied: usize,
    remaining: usize,
    /// The first failure. The keys after it in its shard were not tried.
    error: Option<String>,
}

/// A key and its orphans. The list is empty if they are too large for one write.
type KeyOrphans = (Key, Vec<Orphan>);

impl Apply {
    /// With `overwrites`, orphans also replace newer writes.
    pub(crate) fn new(admin: &Arc<Admin>, overwrites: bool) -> Self {
        let (admin, replicas) = (Arc::clone(admin), admin.replicas.data());
        Self { admin, overwrites, replicas, last_key: None, applied_count: 0, error: None }
    }

    /// Applies the next batch and returns the keys that it skipped, or `None` at the end.
    pub(crate) async fn next_batch(&mut self) -> Option<Vec<Skipped>> {
        let replica = self.replicas.last()?.clone();
        let batch = self.collect_batch(&replica);
        if !batch.is_empty() {
            match self.apply(&replica, &batch).await {
                Ok(skipped) => return Some(skipped),
                Err(error) => {
                    self.error.get_or_insert(error);
                }
            }
        } else if dismiss_if_applied(&replica) {
            // Wait until the dismissal is durable, but ignore an error. One can occur because a replica that was kept
            // only for its orphans may be deleted as soon as they are dismissed. It does no harm, because the orphans
            // are already durably marked as applied.
            let _ = replica.sync_and_wait().await;
        }
        // This replica is finished or has failed. Go on with the next one.
        self.last_key = None;
        self.replicas.pop();
        Some(Vec::new())
    }

    pub(crate) fn finish(self) -> Summary {
        let replicas = self.admin.replicas.data();
        let remaining: usize =
            replicas.iter().map(|it| it.lock().shard().orphan_store().unapplied_count()).sum();
        // A node that has just returned may not have found its orphans yet. Report that, and not a success.
        let is_too_early = self.applied_count + remaining == 0
            && replicas.iter().any(|it| it.lock().shard().may_gain_orphans());
        let error = self.error.or_else(|| is_too_early.then(|| NOT_CAUGHT_UP.to_owned()));
        Summary { applied: self.applied_count, remaining, error }
    }

    /// Returns the replica's next keys with unapplied orphans: about `BATCH_BYTES` of them, but at least one key.
    fn collect_batch(&mut self, replica: &Replica) -> Vec<KeyOrphans> {
        let guard = replica.lock();
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        while let Some((key, orphans)) =
            guard.shard().orphan_store().next_unapplied_key(self.last_key.as_ref())
        {
            let bytes: usize = orphans.clone().map(Orphan::bytes).sum();
            batch_bytes += bytes;
            if batch_bytes > BATCH_BYTES && !batch.is_empty() {
                break;
            }
            let fits_one_write = bytes <= WRITE_BYTES_MAX;
            let orphans: Vec<Orphan> =
                if fits_one_write { orphans.cloned().collect() } else { Vec::new() };
            batch.push((key.clone(), orphans));
            self.last_key = Some(key.clone());
        }
        batch
    }

    /// Submits a batch, and durably marks the orphans that were applied. Returns the keys that were not.
    async fn apply(
        &mut self,
        replica: &Replica,
        batch: &[KeyOrphans],
    ) -> Result<Vec<Skipped>, String> {
        let Some(answers) = self.submit(batch).await? else {
            return Ok(batch.iter().map(|(key, _)| Skipped::new(key, "too-large")).collect());
        };
        let (mut skipped, mut applied_dots) = (Vec::new(), Vec::new());
        for ((key, orphans), answer) in batch.iter().zip(&answers) {
            match Conflict::of(answer) {
                None => applied_dots.extend(orphans.iter().map(|orphan| orphan.dot)),
                Some(Conflict::Newer) => skipped.push(Skipped::new(key, "newer")),
                Some(Conflict::OtherType) => skipped.push(Skipped::new(key, "other-type")),
                Some(Conflict::Counter) => skipped.push(Skipped::new(key, "counter")),
            }
        }
        replica.lock().change(|shard, _, output| shard.mark_orphans_applied(&applied_dots, output));
        self.applied_count += applied_dots.len();
        let synced = replica.sync_and_wait().await;
        synced.map_err(|error| format!("cannot record which orphans were applied: {error}"))?;
        Ok(skipped)
    }

    /// Returns one answer per key, or `None` if the batch is too large.
    async fn submit(&self, batch: &[KeyOrphans]) -> Result<Option<Vec<Answer>>, String> {
        if batch.iter().any(|(_, orphans)| orphans.is_empty()) {
            return Ok(None);
        }
        let keys = batch.iter().map(|(key, orphans)| orphaned_key(key, orphans));
        let step = Step::Adopt { keys: keys.collect(), overwrites: self.overwrites };
        let task = Task::new(Context::default(), step);
        match self.admin.requests.submit(Client::default(), &task).await.into_checked_answer() {
            Ok(Answer::Array(answers)) => Ok(Some(answers)),
            Ok(_) => Err("the reply is malformed".to_owned()),
            Err(failure) if is_too_large(&failure) => Ok(None),
            Err(failure) => Err(failure.to_string()),
        }
    }
}

/// Dismisses a replica's orphans if there are some and all were applied. Returns whether it did.
fn dismiss_if_applied(replica: &Replica) -> bool {
    replica.lock().change(|shard, _, output| {
        let count = shard.strong_status().orphans;
        count > 0
            && shard.orphan_store().unapplied_count() == 0
            && shard.dismiss_orphans(count, output)
    })
}

impl Skipped {
    fn new(stored_key: &[u8], reason: &'static str) -> Self {
        let (database, name) = Database::split(stored_key);
        Self { key: Exact::of(name.to_vec()), database, reason }
    }
}
