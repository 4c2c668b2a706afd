//! Delivers the outcomes that a shard returns later, under a token, to whoever submitted the task.
//!
//! There are two kinds of receivers. A future waits at a `Mailbox` of its own. A Redis listener, which has many
//! clients, registers one callback for all of them (a *handler*), and gets an `Answers` that issues its tokens. A
//! token's high bits say which receiver it belongs to.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Instant;

use async_std::channel::{self, Receiver, Sender};
use async_std::future::timeout;
use parking_lot::RwLock;

use crate::lock::Mutex;
use crate::net::Cork;
use crate::protocol::wire::outcome::{Outcome, Token};

/// A token's bits from here up are 0 for a mailbox, and otherwise the handler's index plus 1. The lower bits are a
/// counter.
const HANDLER_SHIFT: u32 = 48;

/// The tasks of a node that have no outcome yet.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    mailboxes: Mailboxes<Outcome>,
    handlers: RwLock<Vec<HandlerEntry>>,
    /// What some of the tasks take of a small disk, and the sum of that.
    weights: Mutex<BTreeMap<Token, i64>>,
    bytes: AtomicI64,
}

/// One entry in the list of handlers. It outlives its `Answers`, so that the next handler at this index continues the
/// count of issued tokens.
#[derive(Debug)]
struct HandlerEntry {
    answers: Weak<Answers>,
    next_offset: Arc<AtomicU64>,
}

/// Issues tokens for requests that the shard answers later, and passes those answers to a callback.
pub(crate) struct Answers {
    /// The lowest token of this handler.
    first_token: u64,
    /// The offset of the next token from `first_token`.
    next_offset: Arc<AtomicU64>,
    on_outcome: Box<dyn Fn(Token, Outcome) + Send + Sync>,
    waker: Waker,
}

impl Answers {
    /// Returns a token that was never used before.
    pub(crate) fn token(&self) -> Token {
        Token(self.first_token + self.next_offset.fetch_add(1, Ordering::Relaxed))
    }
}

impl fmt::Debug for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Answers").field("first", &self.first_token).finish_non_exhaustive()
    }
}

/// Channels that are addressed by token.
#[derive(Debug)]
pub(crate) struct Mailboxes<T> {
    next_token: AtomicU64,
    open: Mutex<BTreeMap<Token, Sender<T>>>,
}

/// Receives the messages sent to its token, until it is dropped.
pub(crate) struct Mailbox<'a, T> {
    mailboxes: &'a Mailboxes<T>,
    pub(crate) token: Token,
    pub(crate) opened_at: Instant,
    receiver: Receiver<T>,
}

impl Pending {
    /// Opens a mailbox for one outcome.
    pub(crate) fn open(&self) -> Mailbox<'_, Outcome> {
        self.mailboxes.open(1)
    }

    /// Counts a task with `bytes` until its outcome is delivered, or until `uncount`.
    pub(crate) fn count(&self, token: Token, bytes: i64) {
        self.bytes.fetch_add(bytes, Ordering::SeqCst);
        self.weights.lock().insert(token, bytes);
    }

    #[inline]
    pub(crate) fn uncount(&self, token: Token) {
        if self.bytes() > 0
            && let Some(bytes) = self.weights.lock().remove(&token)
        {
            self.bytes.fetch_sub(bytes, Ordering::SeqCst);
        }
    }

    /// Returns the sum of the counted tasks.
    #[inline]
    pub(crate) fn bytes(&self) -> i64 {
        self.bytes.load(Ordering::SeqCst)
    }

    /// Delivers an outcome to its token's mailbox or callback. Drops it if that is gone.
    pub(crate) fn deliver(&self, token: Token, outcome: Outcome) {
        self.uncount(token);
        let Some(index) = (token.0 >> HANDLER_SHIFT).checked_sub(1) else {
            return self.mailboxes.send(token, outcome);
        };
        let handler = self.handlers.read().get(index as usize).and_then(|it| it.answers.upgrade());
        if let Some(handler) = handler {
            (handler.on_outcome)(token, outcome);
            // Under a shard's lock this thread holds a `Cork`, which defers the wake-up. One wake-up then covers all
            // outcomes that it delivers under that lock.
            Cork::defer_wake(&handler.waker);
        }
    }

    /// Registers `on_outcome` for the outcomes of the returned handle's tokens. `waker` is woken after it has run,
    /// possibly once for several outcomes.
    pub(crate) fn register_handler(
        &self,
        on_outcome: Box<dyn Fn(Token, Outcome) + Send + Sync>,
        waker: Waker,
    ) -> Arc<Answers> {
        let mut handlers = self.handlers.write();
        // Reuse the entry of a dropped handle. Its counter continues, so no token is reused.
        let free_index = handlers.iter().position(|handler| handler.answers.strong_count() == 0);
        let index = free_index.unwrap_or_else(|| {
            handlers.push(HandlerEntry { answers: Weak::new(), next_offset: Arc::default() });
            handlers.len() - 1
        });
        let handler = handlers.get_mut(index).expect("found or made above");
        let first_token = (index as u64 + 1) << HANDLER_SHIFT;
        let next_offset = Arc::clone(&handler.next_offset);
        let answers = Arc::new(Answers { first_token, next_offset, on_outcome, waker });
        handler.answers = Arc::downgrade(&answers);
        answers
    }
}

impl<T> Default for Mailboxes<T> {
    fn default() -> Self {
        Self { next_token: AtomicU64::new(1), open: Mutex::default() }
    }
}

impl<T> Mailboxes<T> {
    /// Opens a mailbox for up to `capacity` messages. Its buffer is allocated at once.
    pub(crate) fn open(&self, capacity: usize) -> Mailbox<'_, T> {
        let token = Token(self.next_token.fetch_add(1, Ordering::Relaxed));
        let (sender, receiver) = channel::bounded(capacity);
        self.open.lock().insert(token, sender);
        Mailbox { mailboxes: self, token, opened_at: Instant::now(), receiver }
    }

    /// Sends a message to a mailbox, or drops it if the mailbox is gone or full.
    pub(crate) fn send(&self, token: Token, message: T) {
        if let Some(sender) = self.open.lock().get(&token) {
            let _ = sender.try_send(message);
        }
    }
}

impl<T> Mailbox<'_, T> {
    /// Returns the next message, or `None` if none arrives before `until`.
    pub(crate) async fn receive(&self, until: Instant) -> Option<T> {
        let left = until.saturating_duration_since(Instant::now());
        timeout(left, self.receiver.recv()).await.ok()?.ok()
    }
}

impl<T> Drop for Mailbox<'_, T> {
    fn drop(&mut self) {
        self.mailboxes.open.lock().remove(&self.token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::Answer;

    /// An outcome goes to the callback whose handle issued its token, and is dropped once that handle is gone.
    #[test]
    fn outcomes_reach_their_handler() {
        let pending = Pending::default();
        let received = Arc::new(Mutex::new(Vec::new()));
        let handler = |name: &'static str| {
            let received = Arc::clone(&received);
            pending.register_handler(
                Box::new(move |token, _| received.lock().push((name, token))),
                Waker::noop().clone(),
            )
        };
        let (first, second) = (handler("first"), handler("second"));
        let tokens = [first.token(), second.token(), first.token()];
        for token in tokens {
            pending.deliver(token, Outcome::answered(Answer::Ok));
        }
        let [one, two, three] = tokens;
        assert_eq!(*received.lock(), [("first", one), ("second", two), ("first", three)]);
        drop(first);
        pending.deliver(pending.open().token, Outcome::answered(Answer::Ok));
        pending.deliver(one, Outcome::answered(Answer::Ok));
        assert_eq!(received.lock().len(), 3);
        // A new handle reuses the entry, but not the tokens.
        let third = handler("third");
        let four = third.token();
        assert!(!tokens.contains(&four));
        pending.deliver(four, Outcome::answered(Answer::Ok));
        assert_eq!(received.lock().last(), Some(&("third", four)));
    }
}
