//! Drives one connection's blocking command, such as `BLPOP`, until it is served, times out or is interrupted.
//!
//! An *attempt* executes the command once without blocking. If it finds nothing, the client is *parked* at a replica
//! until a write wakes it for the next attempt. Parking lasts for a *lease*, and is renewed when that runs out. The
//! wait queue of the parent module sends the attempts for one key together, oldest first. It may also make an attempt
//! for a client that is still parked, after a write at the same listener.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_lite::future;

use super::{AttemptResult, BlockedClients, WaitQueueEntry};
use crate::api::resp::clients::ClientHandle;
use crate::api::resp::interrupt::Interruptions;
use crate::protocol::command::context::{Blocked, Context};
use crate::protocol::command::direct::ArgumentList;
use crate::protocol::command::flush::Flush;
use crate::protocol::command::operation::{Answer, Argument};
use crate::protocol::command::task::{Step, Task, Wait};
use crate::protocol::model::database::Database;
use crate::protocol::wire::outcome::Outcome;
use crate::server::Node;
use crate::server::replica::queries::time_left;
use crate::server::requests::Client;
use crate::task;

/// The pause before another attempt if parking has failed, or if twice in a row the client was parked for less than
/// this time before it was woken. Such quick wake-ups happen when the replica lags and still shows an element that is
/// gone. Each wake-up then leads to an attempt that finds nothing, which without a pause would be a busy loop.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(5);

pub(in crate::api::resp) const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// A blocking command that a connection has to finish before its next one. An asynchronous flush is run like one too.
#[derive(Debug, Clone)]
pub(in crate::api::resp) struct BlockingCommand {
    pub(in crate::api::resp) arguments: Vec<Vec<u8>>,
    pub(in crate::api::resp) context: Context,
    pub(in crate::api::resp) handle: Arc<ClientHandle>,
    /// The databases to flush, if the command is an asynchronous `FLUSHDB` or `FLUSHALL`.
    pub(in crate::api::resp) flush: Option<Flush>,
}

impl BlockingCommand {
    /// Adds the client to the wait queue immediately, or starts the flush. The returned future runs the command to
    /// completion.
    pub(in crate::api::resp) fn start(
        self,
        node: Node,
        blocked_clients: &Arc<BlockedClients>,
    ) -> future::Boxed<Outcome> {
        if let Some(flush) = self.flush {
            self.handle.set_blocked(true);
            // Spawn the flush, so that it completes even if the client disconnects.
            return Box::pin(task::spawn(async move {
                let outcome = node.requests().flush(self.client(), flush).await;
                self.handle.set_blocked(false);
                outcome
            }));
        }
        let mut interruptions = Interruptions::listen(&self.handle);
        let since_unix_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let queue_entry = blocked_clients.add_waiter(self);
        Box::pin(async move {
            let mut ends_with_error = false;
            let interrupted = async { ends_with_error = interruptions.next().await };
            if let Some(outcome) = run_to_completion(
                &node,
                &queue_entry,
                since_unix_epoch.as_micros() as u64,
                interrupted,
            )
            .await
            {
                drop(interruptions);
                return outcome;
            }
            interruptions.confirm();
            // `Misread` is an error reply, and `NilArray` the reply to a timeout.
            Outcome::answered(if ends_with_error {
                Answer::Misread(UNBLOCKED.into())
            } else {
                Answer::NilArray
            })
        })
    }

    pub(in crate::api::resp) fn is_flush(&self) -> bool {
        self.flush.is_some()
    }

    pub(super) fn database(&self) -> Database {
        self.context.database
    }

    /// Returns the command with the arguments that its attempt has made concrete. For example, `XREAD`'s `$` becomes
    /// the stream's last ID, so that later attempts find the entries that were added since.
    pub(super) fn with_resolved_arguments(&self, blocked: Blocked) -> Self {
        let mut resolved = self.clone();
        for (index, id) in blocked.resolved {
            if let Some(argument) = resolved.arguments.get_mut(index) {
                *argument = id.into_bytes();
            }
        }
        resolved
    }

    /// Builds the task that executes the command once.
    pub(super) fn attempt_task(&self) -> (Client, Task<'_>) {
        (self.client(), Task::new(self.context, Step::Command(self.argument_list())))
    }

    /// Keeps the client parked until another attempt may succeed. Returns `false` at the deadline. `waiting_since` is
    /// in microseconds since the Unix epoch.
    pub(super) async fn wait_until_woken(
        &self,
        node: &Node,
        waiting_since: u64,
        deadline: Option<Instant>,
    ) -> bool {
        loop {
            let lease = time_left(deadline);
            if lease.is_zero() {
                return false;
            }
            match self.park(node, waiting_since, lease).await.answer {
                // The lease has run out, so park again.
                Ok(Answer::Integer(0)) => {}
                Ok(Answer::Integer(_)) => return true,
                // Parking failed. If the failure persists, the next attempt reports it.
                _ => {
                    task::sleep(RETRY_PAUSE).await;
                    return true;
                }
            }
        }
    }

    /// Parks the client at a replica for at most `lease`, which the replica caps at a few seconds. The answer is 0
    /// unless the client was woken. A lease of zero cancels an earlier one.
    ///
    /// `waiting_since` is in microseconds since the Unix epoch. The replica first wakes the client that has waited
    /// longest.
    pub(super) async fn park(&self, node: &Node, waiting_since: u64, lease: Duration) -> Outcome {
        let wait = Step::Wait(Wait { command: self.argument_list(), since: waiting_since, lease });
        node.requests().submit(self.client(), &Task::new(self.context, wait)).await
    }

    pub(super) fn argument_list(&self) -> ArgumentList<'_> {
        ArgumentList(self.arguments.iter().map(|argument| Argument(argument)).collect())
    }

    fn client(&self) -> Client {
        Client { id: self.handle.id(), ..Client::default() }
    }
}

/// Why a client is no longer parked.
pub(super) enum ParkOutcome {
    /// The wait queue made an attempt although this client was not woken. It either served the client (`Some`) or found
    /// it disconnected (`None`).
    Attempted(Option<AttemptResult>),
    Woken,
    /// A timeout, `CLIENT UNBLOCK`, or a closed connection or node.
    Stopped,
}

/// Runs the command to completion, parking the client after each attempt that finds nothing. `interrupted` completes on
/// `CLIENT UNBLOCK` or a closed connection. Returns `None` if the wait ends without a result.
pub(super) async fn run_to_completion(
    node: &Node,
    queue_entry: &WaitQueueEntry,
    waiting_since: u64,
    interrupted: impl Future<Output = ()>,
) -> Option<Outcome> {
    let (began_at, mut interrupted, mut woke_quickly) = (Instant::now(), pin!(interrupted), false);
    let mut result = queue_entry.next_result().await;
    loop {
        let (command, timeout) = match result? {
            AttemptResult::Done(outcome) => return Some(outcome),
            AttemptResult::Blocked(command, timeout) => (command, timeout),
        };
        // Report the client as blocked only after its first attempt. Otherwise another client could see the report in
        // `CLIENT LIST` or `INFO`, and send a command that overtakes that attempt.
        command.handle.set_blocked(true);
        // A timeout of 0 means no deadline.
        let deadline = began_at.checked_add(timeout).filter(|_| !timeout.is_zero());
        let parked = async {
            let (parked_at, woke_quickly_before) = (Instant::now(), woke_quickly);
            let is_woken = command.wait_until_woken(node, waiting_since, deadline).await;
            woke_quickly = parked_at.elapsed() < RETRY_PAUSE;
            if is_woken && woke_quickly && woke_quickly_before {
                task::sleep(RETRY_PAUSE).await;
            }
            if is_woken && !node.is_closed() { ParkOutcome::Woken } else { ParkOutcome::Stopped }
        };
        let attempted = async { ParkOutcome::Attempted(queue_entry.next_result().await) };
        let stopped = async {
            interrupted.as_mut().await;
            ParkOutcome::Stopped
        };
        result = match future::or(attempted, future::or(stopped, parked)).await {
            ParkOutcome::Attempted(result) => {
                // Cancel the lease. Otherwise the replica would wake this client for the next element, instead of the
                // next client in the queue.
                let node = node.clone();
                task::spawn(
                    async move { command.park(&node, waiting_since, Duration::ZERO).await },
                );
                result
            }
            ParkOutcome::Woken => {
                queue_entry.wake();
                queue_entry.next_result().await
            }
            ParkOutcome::Stopped => return queue_entry.stop_waiting().await,
        };
    }
}
