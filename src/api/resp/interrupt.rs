//! How a waiting command, such as `BLPOP` or `WAIT`, learns of a `CLIENT UNBLOCK` or that its connection was closed.

use std::sync::Arc;

use async_std::channel::{self, Receiver};

use super::clients::{ClientHandle, Unblock};

/// Receives the requests that interrupt one waiting command. Its client no longer counts as blocked once this is
/// dropped.
pub(super) struct Interruptions {
    handle: Arc<ClientHandle>,
    /// The channel is unbounded, but holds at most one request per calling client, because each caller waits for its
    /// reply.
    requests: Receiver<Unblock>,
    /// The request that interrupted the command, until it is confirmed.
    received: Option<Unblock>,
}

impl Interruptions {
    /// Starts receiving the client's interruptions.
    pub(super) fn listen(handle: &Arc<ClientHandle>) -> Self {
        let (sender, requests) = channel::unbounded();
        handle.begin_wait(sender);
        Self { handle: Arc::clone(handle), requests, received: None }
    }

    /// Completes when the client is unblocked or closed. Returns whether the command should end with an error, as it
    /// does after `CLIENT UNBLOCK id ERROR` or a close.
    pub(super) async fn next(&mut self) -> bool {
        self.received = self.requests.recv().await.ok();
        self.received.as_ref().is_none_or(|it| it.with_error)
    }

    /// Confirms to the caller of `CLIENT UNBLOCK` that the command has ended without being served.
    pub(super) fn confirm(mut self) {
        let received = self.received.take();
        // Clear the client's blocked flag before the caller of `CLIENT UNBLOCK` gets its reply.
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
