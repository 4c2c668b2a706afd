//! `CLIENT UNBLOCK` and `CLIENT KILL`: the commands that act on another connection.
//!
//! The target connection may belong to another event loop, and its requests may be in the log or at another node. Both
//! commands therefore only signal the target, and reply once it has stopped. The calling client executes nothing in the
//! meantime.

use std::sync::Arc;

use async_std::channel::{self, Receiver, Sender};
use futures_lite::future;

use super::clients::ClientHandle;
use super::command::Refusal;
use super::completions::Completion;
use super::parse::{Arguments, integer};
use super::reply::Replies;
use super::session::{Session, SessionFlow};
use super::shared::Shared;
use crate::protocol::operation::Answer;

/// A `CLIENT UNBLOCK` request sent to a waiting command. If it is dropped unconfirmed, the caller gets the reply 0.
#[derive(Debug)]
pub(super) struct Unblock {
    with_error: bool,
    confirmation: Sender<()>,
}

/// Receives the requests that interrupt one waiting command. Its client no longer counts as blocked once this is
/// dropped.
pub(super) struct Interruptions {
    handle: Arc<ClientHandle>,
    /// Holds at most one request per calling client, because each caller waits for its reply.
    requests: Receiver<Unblock>,
    received: Option<Unblock>,
}

impl Interruptions {
    pub(super) fn of(handle: &Arc<ClientHandle>) -> Self {
        let (sender, requests) = channel::unbounded();
        handle.begin_wait(sender);
        Self { handle: Arc::clone(handle), requests, received: None }
    }

    /// Completes when the client is unblocked or closed. Returns whether the command should end with an error.
    pub(super) async fn next(&mut self) -> bool {
        self.received = self.requests.recv().await.ok();
        self.received.as_ref().is_none_or(|it| it.with_error)
    }

    /// Confirms to the caller of `CLIENT UNBLOCK` that the command has ended without being served.
    pub(super) fn confirm(mut self) {
        let received = self.received.take();
        drop(self);
        if let Some(Unblock { confirmation, .. }) = received {
            // Sending fails only if the caller has disconnected.
            let _ = confirmation.try_send(());
        }
    }
}

impl Drop for Interruptions {
    fn drop(&mut self) {
        self.handle.end_wait();
    }
}

impl Session {
    /// `CLIENT UNBLOCK clientid [TIMEOUT|ERROR]`. Replies 0 if an attempt already in flight serves the blocked client.
    pub(super) fn unblock(
        &self,
        shared: &Shared,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        let rest = arguments.skip(2);
        let with_error = match (rest.len(), rest.at(1).to_ascii_lowercase().as_slice()) {
            (1, _) | (2, b"timeout") => false,
            (2, b"error") => true,
            (2, _) => {
                replies.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
                return SessionFlow::Continue;
            }
            _ => {
                Refusal::Surplus.write(arguments, replies);
                return SessionFlow::Continue;
            }
        };
        let Some(id) = integer(rest.at(0)) else {
            replies.error("ERR value is not an integer or out of range");
            return SessionFlow::Continue;
        };
        let (confirmation, confirmed) = channel::bounded(1);
        let handle = u64::try_from(id).ok().and_then(|id| shared.clients().find(id));
        if !handle.is_some_and(|handle| handle.unblock(Unblock { with_error, confirmation })) {
            replies.integer(0);
            return SessionFlow::Continue;
        }
        shared.reply_later(replies, async move { Answer::flag(confirmed.recv().await.is_ok()) });
        SessionFlow::AwaitReply
    }

    /// `CLIENT KILL`; `filters` are what follows `KILL`.
    pub(super) fn kill(
        &self,
        shared: &Shared,
        filters: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        let killed = shared.clients().close_matching(filters, &self.handle);
        let (answer, others) = (killed.answer, killed.others);
        if others.is_empty() {
            answer.write(replies);
        } else {
            shared.threads.broadcast(|| Completion::Killed);
            let caller = Arc::clone(&self.handle);
            shared.reply_later(replies, async move {
                let all_closed = async {
                    for handle in &others {
                        handle.unregistered().await;
                    }
                };
                // Two clients that kill each other would otherwise wait for ever.
                future::or(all_closed, caller.closed()).await;
                answer
            });
        }
        if killed.includes_caller { SessionFlow::Close } else { SessionFlow::AwaitReply }
    }
}
