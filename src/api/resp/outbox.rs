//! Puts the messages that a listener's clients publish into one order, for its subscribers and for the peers.
//!
//! A message takes its place when its command is executed, before another event loop can see the client's next command.
//! It leaves when the turn of any loop ends, and so before its publisher gets the reply.

use std::sync::Arc;

use super::completions::Completion;
use super::shared::Shared;
use crate::lock::Mutex;
use crate::protocol::message::Published;

#[derive(Default)]
pub(super) struct Outbox {
    messages: Mutex<Vec<Published>>,
    /// Held while messages leave.
    sending: Mutex<()>,
}

impl Outbox {
    pub(super) fn add(&self, messages: &mut Vec<Published>) {
        self.messages.lock().append(messages);
    }

    /// Returns once all messages so far have left. The caller holds no shard's lock.
    pub(super) fn send(&self, shared: &Shared) {
        let _sending = self.sending.lock();
        let messages = Arc::<[_]>::from(std::mem::take(&mut *self.messages.lock()));
        if messages.iter().any(|it| shared.subscriptions.may_want(&it.channel)) {
            shared.threads.broadcast(|| Completion::Published(Arc::clone(&messages)));
        }
        if !messages.is_empty() {
            shared.node().requests().publish(&messages, Some(&shared.listener));
        }
    }
}
