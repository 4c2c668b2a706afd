//! Executes `FLUSHALL ASYNC` and `FLUSHDB ASYNC` in eventual mode. It deletes the keys in slices, so that other clients
//! are served meanwhile. This is unrelated to the flush of a shard's output.
//!
//! Strong mode does not use this. There one log entry hides all keys, because slices would not be linearizable.

use std::time::Duration;

use async_std::task;

use super::listing::Page;
use super::writes::Writes;
use super::{Client, Requests};
use crate::protocol::command::context::Context;
use crate::protocol::command::flush::Flush;
use crate::protocol::command::operation::{Answer, Argument, Keys, Mode, Operation};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::database::Database;
use crate::protocol::wire::outcome::{Failure, Outcome};

/// The keys of one slice: under a millisecond of work.
const SLICE_KEYS: u64 = 512;

/// The pause after a slice. The shard's lock is not fair, so without it a waiting thread might not get its turn.
const SLICE_PAUSE: Duration = Duration::from_micros(100);

/// A flush in progress.
struct SlicedFlush<'a> {
    requests: &'a Requests,
    client: Client,
    written: Writes,
}

impl Requests {
    /// Deletes the live keys at this node's replicas, or at the replicas that it routes to.
    pub(crate) async fn flush(&self, client: Client, which: Flush) -> Outcome {
        let mut slices = SlicedFlush { requests: self, client, written: Writes::default() };
        let outcome = match slices.run(which).await {
            Ok(()) => Outcome::answered(Answer::Ok),
            // Some keys are deleted already, so the error must not be one that says that nothing was changed.
            Err(_) if slices.written.last().is_some() => Outcome::failed(Failure::FlushInterrupted),
            Err(failure) => Outcome::failed(failure),
        };
        outcome.with_writes(slices.written.all())
    }
}

impl SlicedFlush<'_> {
    async fn run(&mut self, which: Flush) -> Result<(), Failure> {
        let sizes: Vec<_> = which.databases().map(|it| keys_task(it, Keys::Size)).collect();
        let sizes: Vec<_> = sizes.iter().map(|task| (self.client, task)).collect();
        let mut non_empty = Vec::new();
        for (database, size) in which.databases().zip(self.requests.submit_all(&sizes).await) {
            non_empty
                .extend((size.into_checked_answer()? != Answer::Integer(0)).then_some(database));
        }
        for database in non_empty {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                // If the mode was switched to strong meanwhile, one log entry deletes the rest. So does one task on a full
                // disk, where a slice may free too little to become durable.
                if self.requests.router.mode() == Mode::Strong || self.requests.home.is_disk_full()
                {
                    let rest = Step::Flush { is_all: which == Flush::All };
                    return self.submit(&task_in(database, rest)).await.map(drop);
                }
                cursor = self.delete_slice(database, from).await?;
                task::sleep(SLICE_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Deletes one slice of keys, and returns the cursor of the next.
    async fn delete_slice(
        &mut self,
        database: Database,
        cursor: u64,
    ) -> Result<Option<u64>, Failure> {
        let scan = Keys::Scan { cursor, count: SLICE_KEYS, pattern: None, kind: None };
        let page = self.submit(&keys_task(database, scan)).await?;
        let Page { keys, next } = Page::of(page).ok_or(Failure::FlushInterrupted)?;
        if !keys.is_empty() {
            let names = keys.iter().map(|key| Argument(key)).collect();
            self.submit(&keys_task(database, Keys::Delete(names))).await?;
        }
        Ok(next)
    }

    async fn submit(&mut self, task: &Task<'_>) -> Result<Answer, Failure> {
        let outcome = self.requests.submit(self.client, task).await;
        self.written.record(&outcome);
        outcome.into_checked_answer()
    }
}

fn keys_task(database: Database, keys: Keys<'_>) -> Task<'_> {
    task_in(database, Step::Operation(Operation::Keys(keys)))
}

fn task_in(database: Database, step: Step<'_>) -> Task<'_> {
    Task::new(Context { database, ..Context::default() }, step)
}
