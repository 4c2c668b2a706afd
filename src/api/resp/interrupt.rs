//! `CLIENT UNBLOCK` and `CLIENT KILL`: the commands that act on another connection.
//!
//! The target connection may belong to another event loop, and its requests may be in the log or at another node. Both
//! commands therefore only signal the target, and reply once it has stopped. The calling client executes nothing in the
//! meantime.

use std::sync::Arc;

use async_std::channel::{self, Receiver, Sender};
use futures_lite::future;

use super::clients::Card;
use super::command::Refusal;
use super::completions::Completion;
use super::parse::{Arguments, integer};
use super::reply::Replies;
use super::session::{Next, Session};
use super::shared::Shared;
use crate::protocol::operation::Answer;

/// A `CLIENT UNBLOCK` request sent to a waiting command. If it is dropped unconfirmed, the caller gets the reply 0.
#[derive(Debug)]
pub(super) struct Unblock {
    by_error: bool,
    confirmation: Sender<()>,
}

/// Receives the requests that interrupt one waiting command. Its client no longer counts as blocked once this is
/// dropped.
pub(super) struct Interruptions {
    card: Arc<Card>,
    /// Holds at most one request per calling client, because each caller waits for its reply.
    requests: Receiver<Unblock>,
    taken: Option<Unblock>,
}

impl Interruptions {
    pub(super) fn of(card: &Arc<Card>) -> Self {
        let (sender, requests) = channel::unbounded();
        card.begin_wait(sender);
        Self { card: Arc::clone(card), requests, taken: None }
    }

    /// Completes when the client is unblocked or closed. Returns whether the command should end with an error.
    pub(super) async fn next(&mut self) -> bool {
        self.taken = self.requests.recv().await.ok();
        self.taken.as_ref().is_none_or(|it| it.by_error)
    }

    /// Confirms to the caller of `CLIENT UNBLOCK` that the command has ended without being served.
    pub(super) fn confirm(mut self) {
        let taken = self.taken.take();
        drop(self);
        if let Some(Unblock { confirmation, .. }) = taken {
            // Sending fails only if the caller has disconnected.
            let _ = confirmation.try_send(());
        }
    }
}

impl Drop for Interruptions {
    fn drop(&mut self) {
        self.card.end_wait();
    }
}

impl Session {
    /// `CLIENT UNBLOCK clientid [TIMEOUT|ERROR]`. Replies 0 if an attempt already in flight serves the blocked client.
    pub(super) fn unblock(
        &self,
        shared: &Shared,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> Next {
        let rest = arguments.skip(2);
        let by_error = match (rest.len(), rest.at(1).to_ascii_lowercase().as_slice()) {
            (1, _) | (2, b"timeout") => false,
            (2, b"error") => true,
            (2, _) => {
                replies.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
                return Next::Go;
            }
            _ => {
                Refusal::Surplus.write(arguments, replies);
                return Next::Go;
            }
        };
        let Some(id) = integer(rest.at(0)) else {
            replies.error("ERR value is not an integer or out of range");
            return Next::Go;
        };
        let (confirmation, confirmed) = channel::bounded(1);
        let card = u64::try_from(id).ok().and_then(|id| shared.clients().find(id));
        if !card.is_some_and(|card| card.unblock(Unblock { by_error, confirmation })) {
            replies.integer(0);
            return Next::Go;
        }
        shared.reply_later(replies, async move { Answer::flag(confirmed.recv().await.is_ok()) });
        Next::Await
    }

    /// `CLIENT KILL`; `filters` are what follows `KILL`.
    pub(super) fn kill(
        &self,
        shared: &Shared,
        filters: Arguments<'_>,
        replies: &mut Replies,
    ) -> Next {
        let killed = shared.clients().close_named(filters, &self.card);
        let (answer, others) = (killed.answer, killed.others);
        if others.is_empty() {
            answer.write(replies);
        } else {
            shared.threads.broadcast(|| Completion::Killed);
            let own = Arc::clone(&self.card);
            shared.reply_later(replies, async move {
                let left = async {
                    for card in &others {
                        card.left().await;
                    }
                };
                // Two clients that kill each other would otherwise wait for ever.
                future::or(left, own.closed()).await;
                answer
            });
        }
        if killed.is_oneself { Next::Close } else { Next::Await }
    }
}
