//! Lets a node whose journal is full take `DEL`, `UNLINK` and flushes in eventual mode.
//!
//! If all replicas are full, nothing else can shrink their data. Such a delete is applied and pushed as usual, but the
//! journal discards its record. It becomes durable with the next snapshot, which fits once enough is deleted. The reply
//! waits for that, and is `UNKNOWN` if it does not come.

use std::time::{Duration, Instant};

use async_io::Timer;

use super::SNAPSHOT_POLL_INTERVAL;
use crate::protocol::command::task::Task;
use crate::protocol::strong::event::Submission;
use crate::protocol::wire::outcome::{Failure, Outcome};
use crate::server::replica::Replica;
use crate::server::replica::guard::ShardGuard;
use crate::task;

/// The longest wait for the snapshot: below the 5 s after which common clients give up.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// The wait while no snapshot fits. It lets a flush reach the node's other shards, and hardly slows a client that deletes
/// key by key.
const WAIT_WITHOUT_ROOM: Duration = Duration::from_millis(50);

/// Returns the failure for a write that is in memory and in no file.
pub(in crate::server::replica) fn not_durable() -> Failure {
    Failure::Text(
        "UNKNOWN the disk is full: the change is made in memory, and a restart may undo it. It becomes durable once the \
         data fits, so delete more keys or free space"
            .to_owned(),
    )
}

impl Replica {
    /// Whether the journal is full, which is then the only reason to refuse a write.
    #[inline]
    pub(crate) fn is_disk_full(&self) -> bool {
        self.durable.as_deref().is_some_and(|it| it.journal.space().is_full() && !it.is_stalled())
            && self.host.is_serving()
    }

    /// Calls `continuation` with whether a snapshot has made this replica's present state durable in time.
    pub(in crate::server::replica) fn after_next_snapshot(
        &self,
        continuation: impl FnOnce(&Self, bool) + Send + 'static,
    ) {
        let Some((replica, durable)) = self.this.upgrade().zip(self.durable.clone()) else {
            return;
        };
        task::spawn(async move {
            // The caller's records are appended by the time that the lock is free.
            drop(replica.lock());
            let (journal, began) = (&durable.journal, Instant::now());
            let position = journal.appended();
            while journal.durable() < position {
                let is_hopeless =
                    journal.space().is_full() && !journal.space().budget().fits_snapshot();
                if began.elapsed() >= if is_hopeless { WAIT_WITHOUT_ROOM } else { WAIT_MAX } {
                    break;
                }
                journal.sync_now();
                Timer::after(SNAPSHOT_POLL_INTERVAL).await;
            }
            continuation(&replica, journal.durable() >= position);
        });
    }
}

impl ShardGuard<'_> {
    /// Whether a task needs [`Self::delete_in_memory`].
    #[inline]
    pub(crate) fn must_delete_in_memory(&self, task: &Task<'_>) -> bool {
        self.replica().is_disk_full() && self.is_direct() && task.deletes_keys()
    }

    /// Executes a delete. Its outcome is delivered later, under its token.
    pub(crate) fn delete_in_memory(&mut self, submission: Submission<'_>) {
        let token = submission.token;
        let outcome = self.change(|shard, now, output| {
            // The batch must not wait for this record, which would close its clients' connections.
            let was_awaited = output.append.awaited;
            let outcome = shard.submit(now, submission, output);
            output.append.awaited = was_awaited;
            outcome
        });
        let Some(outcome) = outcome else { return };
        self.replica().after_next_snapshot(move |replica, is_durable| {
            let is_kept = is_durable || outcome.answer.is_err();
            let outcome = if is_kept { outcome } else { Outcome::failed(not_durable()) };
            replica.host.pending.deliver(token, outcome);
        });
    }
}
