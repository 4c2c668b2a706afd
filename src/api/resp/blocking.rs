//! Blocking commands: try, wait at a replica until a write makes another try worthwhile, and try again.
//!
//! A timeout, `CLIENT UNBLOCK` or a closed connection ends only the waiting. An attempt that is under way is always
//! answered, so a timeout never loses an element.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use async_std::task;
use futures_lite::future;

use super::clients::Card;
use super::command::{Command, Flags};
use super::door::Shared;
use super::flush;
use super::keys::Batch;
use super::parse::Arguments;
use super::reply::Replies;
use super::session::Session;
use crate::protocol::boundary::Reply;
use crate::protocol::command::direct::Words;
use crate::protocol::command::flush::Flush;
use crate::protocol::command::parse::Call;
use crate::protocol::command::task::{Context, Effects, Step, Task, Wait};
use crate::protocol::operation::{Answer, Word};
use crate::server::Node;
use crate::server::partition::{Sender, Writes};

/// The pause before another attempt if a wait failed, or woke at once for nothing: the replica that was asked lags.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// A blocking command that a connection has to finish before its next one.
#[derive(Debug)]
pub(super) struct Blocking {
    arguments: Vec<Vec<u8>>,
    context: Context,
    card: Arc<Card>,
    writes: Arc<Writes>,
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
            .with_task((shared, batch), call, replies, |_, task, _| (task.context, task.flush()));
        self.blocking = parsed.map(|(context, flush)| {
            Box::new(Blocking {
                arguments: call.arguments.iter().map(<[u8]>::to_vec).collect(),
                context: Context { may_block: true, ..context },
                card: Arc::clone(&self.card),
                writes: Arc::clone(&self.writes),
                flush,
            })
        });
    }
}

impl Blocking {
    /// Runs the command to its end.
    pub(super) async fn finish(mut self, node: Node) -> Reply {
        if let Some(which) = self.flush {
            return flush::finish(self, node, which).await;
        }
        let (began, since) =
            (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        let mut released = self.card.released();
        let mut is_hasty = false;
        loop {
            let mut reply = self.ask(&node, self.context, Step::Command(self.words())).await;
            let Reply::Operated { answer, .. } = &mut reply else { return reply };
            let Some(blocked) = Effects::detach(answer).blocked else { return reply };
            for (at, id) in blocked.resolved {
                self.arguments
                    .get_mut(at)
                    .into_iter()
                    .for_each(|argument| *argument = id.clone().into_bytes());
            }
            let deadline =
                began.checked_add(blocked.timeout).filter(|_| !blocked.timeout.is_zero());
            let is_left = || self.card.has_hung_up() || self.card.is_closing() || node.is_closed();
            let waiting = async {
                let (parked, was_hasty) = (Instant::now(), is_hasty);
                let is_woken = self.wait(&node, since.as_micros() as u64, deadline).await;
                is_hasty = parked.elapsed() < RETRY_PAUSE;
                if is_woken && is_hasty && was_hasty {
                    task::sleep(RETRY_PAUSE).await;
                }
                Some(is_woken)
            };
            let unblocked = async {
                (&mut released).await;
                None
            };
            let answer = match future::or(unblocked, waiting).await {
                Some(true) if !is_left() => continue,
                None if self.card.is_released_by_error() => Answer::Misread(UNBLOCKED.into()),
                _ => Answer::NilArray,
            };
            return Reply::Operated { answer, written: None };
        }
    }

    /// Waits until another attempt is worthwhile; false at the deadline.
    async fn wait(&self, node: &Node, since: u64, deadline: Option<Instant>) -> bool {
        loop {
            let lease =
                deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
            if lease.is_zero() {
                return false;
            }
            match self
                .ask(node, self.context, Step::Wait(Wait { command: self.words(), since, lease }))
                .await
            {
                Reply::Operated { answer: Answer::Integer(0), .. } => {}
                Reply::Operated { answer: Answer::Integer(_), .. } => return true,
                // The attempt reports what is wrong, if it lasts.
                _ => {
                    task::sleep(RETRY_PAUSE).await;
                    return true;
                }
            }
        }
    }

    fn words(&self) -> Words<'_> {
        Words(self.arguments.iter().map(|argument| Word(argument)).collect())
    }

    pub(super) async fn ask(&self, node: &Node, context: Context, step: Step<'_>) -> Reply {
        let sender =
            Sender { id: self.card.id(), writes: Some(&self.writes), accepts_stale: false };
        node.submit(sender, &Task::new(context, step)).await
    }
}
