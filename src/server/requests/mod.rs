//! The entry point for clients' tasks: sends each to its shard, and returns its outcome.
//!
//! A [`Batch`] sends each task on its path: to the local store, through the log or to another node. The Redis listener
//! builds one per tick of its event loop. Other callers await [`Requests::submit`], which is a batch of one.
//!
//! - `batch`: the paths of tasks. `locks`: how a batch takes and releases the shards' locks.
//! - `flush`: an asynchronous `FLUSHALL` in slices. `publish`: pub/sub messages to all peers.
//! - `writes`: one client's latest writes. `copies`: which replicas hold a write.
//! - `policy`: what eventual mode does with conditional writes. `listing`: pages of keys, and whole values.

pub(crate) mod batch;
pub(super) mod copies;
mod flush;
pub(crate) mod listing;
pub(crate) mod locks;
pub(crate) mod policy;
mod publish;
pub(crate) mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use self::batch::Batch;
use self::copies::Surveys;
use self::locks::OwnReplicas;
use self::policy::ConditionalWrites;
use super::placement::Router;
use super::replica::Replica;
use super::replica::queries::await_outcome;
use crate::protocol::command::operation::{Expiry, Operation};
use crate::protocol::command::task::Task;
use crate::protocol::wire::outcome::Outcome;
use crate::storage::Pressure;

/// Accepts and executes a node's tasks.
pub(crate) struct Requests {
    pub(crate) router: Arc<dyn Router>,
    home: Arc<Replica>,
    surveys: Surveys,
    /// Whether `--conditional-writes` is `local`.
    decides_locally: AtomicBool,
}

/// The client that submits a task.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Client {
    /// Distinguishes the clients of one batch.
    pub(crate) id: u64,
    /// Whether a read in strong mode may be served from a replica's local data.
    pub(crate) accepts_stale: bool,
    /// Whether the client's run, the tasks that its connection has started together, began with a write. The run's
    /// reads must then keep their order among its writes.
    pub(crate) run_began_with_write: bool,
    /// Whether the client's command runs in constant time, regardless of the size of the data. Before a longer command,
    /// the output of other batches is flushed, so that their replies do not wait for that command.
    pub(crate) is_brief: bool,
}

impl Requests {
    pub(crate) fn new(router: Arc<dyn Router>) -> Self {
        let home = Arc::clone(&router.replicas().home);
        Self { router, home, surveys: Surveys::default(), decides_locally: AtomicBool::new(false) }
    }

    /// Executes an operation for the node itself, or for a program that embeds it.
    pub(crate) async fn execute(&self, operation: Operation<'_>) -> Outcome {
        self.submit(Client::default(), &operation.into()).await
    }

    /// Executes a plain `SET`.
    pub(crate) async fn set(&self, key: &[u8], value: &[u8]) -> Outcome {
        self.execute(Operation::set(key, value, Expiry::None)).await
    }

    /// Executes a task in either mode.
    pub(crate) async fn submit(&self, client: Client, task: &Task<'_>) -> Outcome {
        self.submit_all(&[(client, task)]).await.pop().expect("each task has an outcome")
    }

    /// Executes tasks in their order, as one batch. Consecutive writes to one of this node's replicas are submitted
    /// under one lock, so no other write comes between them. Writes first wait for a disk that is behind.
    pub(crate) async fn submit_all(&self, tasks: &[(Client, &Task<'_>)]) -> Vec<Outcome> {
        if tasks.iter().any(|(_, task)| task.step.is_write()) {
            let adds_data = tasks.iter().any(|(_, task)| task.step.needs_disk_space());
            let pressure = if adds_data { Pressure::Growth } else { Pressure::All };
            self.home.wait_while(Replica::client_pressure, pressure).await;
        }
        let (submitted, journal_position) = {
            let replicas = OwnReplicas::new(self);
            let mut batch = Batch::new(&replicas, None);
            let submit = |(client, task): &(Client, &Task<'_>)| {
                // An outcome that is not known at once arrives later in a mailbox, which is opened only if it is
                // needed.
                let mut mailbox = None;
                let token = || mailbox.insert(self.home.host.pending.open()).token;
                let submitted = batch
                    .submit(*client, task, token)
                    .expect("a batch outside an event loop waits for the lock");
                (submitted.outcome(), mailbox)
            };
            (tasks.iter().map(submit).collect::<Vec<_>>(), batch.finish())
        };
        let mut outcomes = Vec::with_capacity(tasks.len());
        let is_durable = self.home.await_sync(journal_position).await;
        for (outcome, mailbox) in submitted {
            outcomes.push(await_outcome(outcome, is_durable, mailbox).await);
        }
        outcomes
    }

    #[inline]
    pub(crate) fn conditional_writes(&self) -> ConditionalWrites {
        if self.decides_locally.load(Ordering::Relaxed) {
            ConditionalWrites::Local
        } else {
            ConditionalWrites::Refuse
        }
    }

    pub(crate) fn set_conditional_writes(&self, setting: ConditionalWrites) {
        self.decides_locally.store(setting == ConditionalWrites::Local, Ordering::Relaxed);
    }
}
