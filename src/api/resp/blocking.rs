//! Blocking commands: try, wait at a replica until a write makes another try worthwhile, and try again.
//!
//! A timeout, `CLIENT UNBLOCK` or a closed connection ends only the waiting. An attempt that is under way is always
//! answered, so a timeout never loses an element. `waiting` decides when attempts are made.

use crate::server::replica::ask::time_left;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use async_std::task;
use futures_lite::future;

use super::clients::Card;
use super::command::{Command, Flags};
use super::door::Shared;
use super::parse::Arguments;
use super::reply::Replies;
use super::session::Session;
use super::waiting::{Attempted, Place, Waiting};
use crate::protocol::command::direct::Words;
use crate::protocol::command::flush::Flush;
use crate::protocol::command::parse::Call;
use crate::protocol::command::task::{Blocked, Context, Step, Task, Wait};
use crate::protocol::model::database::Database;
use crate::protocol::operation::{Answer, Word};
use crate::protocol::wire::outcome::Outcome;
use crate::server::Node;
use crate::server::requests::Client;
use crate::server::requests::batch::Batch;

/// The pause before another attempt if a wait failed, or woke at once for nothing: the replica that was asked lags.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

pub(super) const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// A blocking command that a connection has to finish before its next one.
#[derive(Debug, Clone)]
pub(super) struct Blocking {
    arguments: Vec<Vec<u8>>,
    context: Context,
    card: Arc<Card>,
    /// What it deletes, if it is a flush.
    flush: Option<Flush>,
}

/// Whether a call may wait. `XREAD` does only with `BLOCK`; without, it is pipelined like any other command.
#[inline]
pub(super) fn may_wait(command: &Command, arguments: Arguments<'_>) -> bool {
    command.flags.has(Flags::BLOCKING)
        && (command.name.starts_with('b')
            || arguments.iter().any(|word| word.eq_ignore_ascii_case(b"block")))
}

impl Session {
    /// Prepares a blocking command, unless it is refused and that has been answered.
    pub(super) fn block(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        call: Call<'_, '_>,
        replies: &mut Replies,
    ) {
        let parsed = self
            .with_task(shared, batch, call, replies, |_, _, task, _| (task.context, task.flush()));
        self.blocking = parsed.map(|(context, flush)| {
            Box::new(Blocking {
                arguments: call.arguments.iter().map(<[u8]>::to_vec).collect(),
                context: Context { may_block: true, ..context },
                card: Arc::clone(&self.card),
                flush,
            })
        });
    }
}

impl Blocking {
    /// Takes the client's place among the waiters now. The future runs the command to its end.
    pub(super) fn start(self, node: Node, waiting: &Arc<Waiting>) -> future::Boxed<Outcome> {
        if let Some(which) = self.flush {
            self.card.waits(true);
            // A task of its own runs to the end, even if the client leaves.
            return Box::pin(task::spawn(async move {
                node.requests().flush(self.client(), which).await
            }));
        }
        let (card, released) = (Arc::clone(&self.card), self.card.released());
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let place = waiting.join(self);
        Box::pin(async move {
            let unblocked = async {
                released.await;
                card.is_released_by_error().then(|| Answer::Misread(UNBLOCKED.into()))
            };
            let outcome = finish(&node, &place, since.as_micros() as u64, unblocked).await;
            outcome.unwrap_or(Outcome::answered(Answer::NilArray))
        })
    }

    pub(super) fn is_flush(&self) -> bool {
        self.flush.is_some()
    }

    pub(super) fn database(&self) -> Database {
        self.context.database
    }

    /// Whether nothing more should be popped for the client.
    pub(super) fn has_gone(&self) -> bool {
        self.card.has_hung_up() || self.card.is_closing()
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
    async fn wait(&self, node: &Node, since: u64, deadline: Option<Instant>) -> bool {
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

    async fn park(&self, node: &Node, since: u64, lease: Duration) -> Outcome {
        let wait = Step::Wait(Wait { command: self.words(), since, lease });
        node.requests().submit(self.client(), &Task::new(self.context, wait)).await
    }

    pub(super) fn words(&self) -> Words<'_> {
        Words(self.arguments.iter().map(|argument| Word(argument)).collect())
    }

    fn client(&self) -> Client {
        Client { id: self.card.id(), ..Client::default() }
    }
}

/// What ends a client's stay at a replica.
enum End {
    /// A round that it had not asked for has served it, or has found it gone.
    Attempt(Option<Attempted>),
    Woken,
    /// A timeout, or `CLIENT UNBLOCK` with its error.
    Stopped(Option<Answer>),
}

/// Parks a client after each attempt that finds nothing. `None` if it ends without a result.
async fn finish(
    node: &Node,
    place: &Place,
    since: u64,
    unblocked: impl Future<Output = Option<Answer>>,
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
            if is_woken && !node.is_closed() { End::Woken } else { End::Stopped(None) }
        };
        let served = async { End::Attempt(place.outcome().await) };
        let stopped = async { End::Stopped(unblocked.as_mut().await) };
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
            End::Stopped(error) => {
                return place.leave().await.or(error.map(Outcome::answered));
            }
        };
    }
}
