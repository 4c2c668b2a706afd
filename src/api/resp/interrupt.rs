//! How a waiting command learns that its client was unblocked or closed.

use std::sync::Arc;

use async_std::channel::{self, Receiver};

use super::clients::{ClientHandle, Unblock};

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
