//! One connection's blocked command: its place in the line, its deadline and its next attempt.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_lite::future;

use super::clients::Card;
use super::interrupt::Interruptions;
use super::waiting::{Attempted, Place, Waiting};
use crate::protocol::command::context::{Blocked, Context};
use crate::protocol::command::direct::ArgumentList;
use crate::protocol::command::flush::Flush;
use crate::protocol::command::operation::{Answer, Argument};
use crate::protocol::command::task::{Step, Task, Wait};
use crate::protocol::model::database::Database;
use crate::protocol::wire::outcome::Outcome;
use crate::server::Node;
use crate::server::replica::ask::time_left;
use crate::server::requests::Client;
use crate::task;

/// The pause before another attempt if a wait failed, or woke at once for nothing: the replica that was asked lags.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(5);

pub(super) const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// A blocking command that a connection has to finish before its next one.
#[derive(Debug, Clone)]
pub(super) struct Blocking {
    pub(super) arguments: Vec<Vec<u8>>,
    pub(super) context: Context,
    pub(super) card: Arc<Card>,
    /// What it deletes, if it is a flush.
    pub(super) flush: Option<Flush>,
}

impl Blocking {
    /// Takes the client's place among the waiters now. The future runs the command to its end.
    pub(super) fn start(self, node: Node, waiting: &Arc<Waiting>) -> future::Boxed<Outcome> {
        if let Some(which) = self.flush {
            self.card.waits(true);
            // A task of its own runs to the end, even if the client leaves.
            return Box::pin(task::spawn(async move {
                let outcome = node.requests().flush(self.client(), which).await;
                self.card.waits(false);
                outcome
            }));
        }
        let mut interruptions = Interruptions::of(&self.card);
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let place = waiting.join(self);
        Box::pin(async move {
            let mut is_error = false;
            let stopped = async { is_error = interruptions.next().await };
            if let Some(outcome) = finish(&node, &place, since.as_micros() as u64, stopped).await {
                drop(interruptions);
                return outcome;
            }
            interruptions.confirm();
            Outcome::answered(match is_error {
                true => Answer::Misread(UNBLOCKED.into()),
                false => Answer::NilArray,
            })
        })
    }

    pub(super) fn is_flush(&self) -> bool {
        self.flush.is_some()
    }

    pub(super) fn database(&self) -> Database {
        self.context.database
    }

    /// The command with the arguments that an attempt has fixed.
    pub(super) fn resolved(&self, blocked: Blocked) -> Self {
        let mut resolved = self.clone();
        for (at, id) in blocked.resolved {
            if let Some(argument) = resolved.arguments.get_mut(at) {
                *argument = id.into_bytes();
            }
        }
        resolved
    }

    /// The request that executes the command once.
    pub(super) fn attempt(&self) -> (Client, Task<'_>) {
        (self.client(), Task::new(self.context, Step::Command(self.words())))
    }

    /// Waits until another attempt is worthwhile; false at the deadline.
    pub(super) async fn wait(&self, node: &Node, since: u64, deadline: Option<Instant>) -> bool {
        loop {
            let lease = time_left(deadline);
            if lease.is_zero() {
                return false;
            }
            match self.park(node, since, lease).await.answer {
                Ok(Answer::Integer(0)) => {}
                Ok(Answer::Integer(_)) => return true,
                // The attempt reports what is wrong, if it lasts.
                _ => {
                    task::sleep(RETRY_PAUSE).await;
                    return true;
                }
            }
        }
    }

    pub(super) async fn park(&self, node: &Node, since: u64, lease: Duration) -> Outcome {
        let wait = Step::Wait(Wait { command: self.words(), since, lease });
        node.requests().submit(self.client(), &Task::new(self.context, wait)).await
    }

    pub(super) fn words(&self) -> ArgumentList<'_> {
        ArgumentList(self.arguments.iter().map(|argument| Argument(argument)).collect())
    }

    fn client(&self) -> Client {
        Client { id: self.card.id(), ..Client::default() }
    }
}

/// What ends a client's stay at a replica.
pub(super) enum End {
    /// A round that it had not asked for has served it, or has found it gone.
    Attempt(Option<Attempted>),
    Woken,
    /// A timeout, `CLIENT UNBLOCK` or a closed connection.
    Stopped,
}

/// Parks a client after each attempt that finds nothing. `None` if it ends without a result.
pub(super) async fn finish(
    node: &Node,
    place: &Place,
    since: u64,
    unblocked: impl Future<Output = ()>,
) -> Option<Outcome> {
    let (began, mut unblocked, mut is_hasty) = (Instant::now(), pin!(unblocked), false);
    let mut outcome = place.outcome().await;
    loop {
        let (client, timeout) = match outcome? {
            Attempted::Done(outcome) => return Some(outcome),
            Attempted::Blocked(client, timeout) => (client, timeout),
        };
        // Not earlier: a command that follows could overtake the first attempt.
        client.card.waits(true);
        let deadline = began.checked_add(timeout).filter(|_| !timeout.is_zero());
        let waiting = async {
            let (parked, was_hasty) = (Instant::now(), is_hasty);
            let is_woken = client.wait(node, since, deadline).await;
            is_hasty = parked.elapsed() < RETRY_PAUSE;
            if is_woken && is_hasty && was_hasty {
                task::sleep(RETRY_PAUSE).await;
            }
            if is_woken && !node.is_closed() { End::Woken } else { End::Stopped }
        };
        let served = async { End::Attempt(place.outcome().await) };
        let stopped = async {
            unblocked.as_mut().await;
            End::Stopped
        };
        outcome = match future::or(served, future::or(stopped, waiting)).await {
            End::Attempt(outcome) => {
                // Otherwise the replica would wake this client for the next element, and not the one behind it.
                let node = node.clone();
                task::spawn(async move { client.park(&node, since, Duration::ZERO).await });
                outcome
            }
            End::Woken => {
                place.wake();
                place.outcome().await
            }
            End::Stopped => return place.leave().await,
        };
    }
}
