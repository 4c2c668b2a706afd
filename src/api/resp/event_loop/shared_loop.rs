//! Shares a parked event loop (one that sleeps in its poll) with other threads, so that they can send a reply
//! *directly*: by themselves, without waking the loop's own *listener thread*.
//!
//! Waking the listener thread takes longer than sending a reply. A thread that delivers a single short answer from the
//! shard therefore sends it to the client itself. Several answers are left to the listener thread, because the
//! delivering thread must move on to the next log slot. A single short batch of keyspace notifications or of a
//! peer's pub/sub messages is also sent directly, while there are few subscribers. The journal's thread answers a lone
//! client that waits for its sync.
//!
//! Invariants:
//! - A thread that replies directly never waits for the event loop's mutex, executes no request, and does not lock the
//!   shard.
//! - If replying directly creates work that the listener thread did not know of when it parked, the listener thread is
//!   woken.

use std::io::ErrorKind;
use std::sync::Arc;
use std::task::Wake;

use mio::{Events, Poll};

use super::EventLoop;
use crate::api::resp::completions::{Completion, Completions};
use crate::lock::Mutex;
use crate::net::pressure;

/// The maximum number of events that one poll returns.
const EVENTS_MAX: usize = 256;

/// Holds an event loop while its thread is parked. It is also the waker that is called when the shard has delivered
/// outcomes.
pub(in crate::api::resp) struct SharedEventLoop {
    event_loop: Mutex<Option<EventLoop>>,
    completions: Arc<Completions>,
}

impl SharedEventLoop {
    pub(in crate::api::resp) fn new(completions: Arc<Completions>) -> Self {
        Self { event_loop: Mutex::new(None), completions }
    }

    /// Runs the event loop on the current thread until the listener closes.
    pub(in crate::api::resp) fn run(self: Arc<Self>, mut event_loop: EventLoop, mut poll: Poll) {
        let this = Arc::clone(&self);
        let _subscription =
            event_loop.shared.node().home().when_journaled(move || this.on_synced());
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            let timeout = event_loop.prepare_to_park();
            *self.event_loop.lock() = Some(event_loop);
            let polled = pressure::poll(&mut poll, &mut events, timeout);
            event_loop = self
                .event_loop
                .lock()
                .take()
                .expect("only the listener thread removes the event loop");
            if let Err(error) = polled
                && error.kind() != ErrorKind::Interrupted
            {
                // Clients cannot cause this error.
                return log::error!("the Redis listener is closing: {error}");
            }
            if !event_loop.tick(&events) {
                return;
            }
        }
    }

    /// Handles the deadlines up to `now`, so that a test need not wait for them. Returns `false`, and does nothing,
    /// unless the loop is parked.
    #[cfg(test)]
    pub(in crate::api::resp) fn try_handle_timers(&self, now: std::time::Instant) -> bool {
        let mut guard = self.event_loop.lock();
        let Some(event_loop) = guard.as_mut() else { return false };
        event_loop.handle_timers(now);
        self.completions.unpark();
        true
    }

    /// Sends a reply from the calling thread, if a single short answer or message is all that is queued. Returns
    /// whether the listener thread may stay parked.
    fn try_reply_directly(&self) -> bool {
        self.while_parked(|event_loop| {
            let shared = &event_loop.shared;
            let takes_messages = || shared.subscriptions.are_few() && !shared.monitors.is_active();
            match self.completions.take_single_short(takes_messages) {
                Some(Completion::Outcome(token, outcome)) => event_loop.on_outcome(token, outcome),
                Some(messages) => event_loop.deliver_now(messages),
                None => return false,
            }
            true
        })
    }

    /// Called when the journal has synced or stopped. If only one client waits for that, sends its replies from the
    /// calling thread.
    fn on_synced(&self) {
        let mut has_replied = false;
        let may_stay_parked = self.while_parked(|event_loop| {
            has_replied = event_loop.sync_waiters.len() == 1 && self.completions.is_empty();
            if has_replied {
                event_loop.send_durable_replies();
            }
            has_replied
        });
        if !has_replied {
            self.completions.notify_synced();
        } else if !may_stay_parked {
            self.completions.unpark();
        }
    }

    /// Calls `reply` if the loop is parked, which returns whether it has done all that was to do. Returns whether the
    /// listener thread may stay parked.
    fn while_parked(&self, reply: impl FnOnce(&mut EventLoop) -> bool) -> bool {
        let mut guard = self.event_loop.try_lock();
        let Some(Some(event_loop)) = guard.as_deref_mut() else { return false };
        let timer_count = event_loop.timers.len();
        // The listener thread must wake up if the reply has made a connection ready or set a timer, or during a
        // shutdown.
        reply(event_loop)
            && event_loop.ready_queue.is_empty()
            && event_loop.timers.len() == timer_count
            && event_loop.close_deadline.is_none()
    }
}

impl Wake for SharedEventLoop {
    fn wake(self: Arc<Self>) {
        if !self.try_reply_directly() {
            self.completions.unpark();
        }
    }
}
