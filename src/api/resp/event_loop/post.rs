//! The event loop's post: the listener's thread holds it, and while that sleeps another thread may stand in.
//!
//! Waking the listener's thread takes longer than sending a reply. So whoever brings a single short answer of the shard sends it
//! to the client by itself. More of them are left to the listener's thread: who brings them has the next slot to see to.
//!
//! What must stay true:
//! - Who stands in never waits for the post, executes no request, and does not enter the shard.
//! - If that leaves anything which the listener's thread did not know of when it fell asleep, it is woken.

use std::io::ErrorKind;
use std::sync::Arc;
use std::task::Wake;

use mio::{Events, Poll};

use super::EventLoop;
use crate::api::resp::completions::Completions;
use crate::lock::Mutex;

/// How many events one look at the poll brings.
const EVENTS_MAX: usize = 256;

/// Where the event loop is while the listener is open. It is woken when the shard has answered.
pub(in crate::api::resp) struct Post {
    event_loop: Mutex<Option<EventLoop>>,
    completions: Arc<Completions>,
}

impl Post {
    pub(in crate::api::resp) fn new(completions: Arc<Completions>) -> Self {
        Self { event_loop: Mutex::new(None), completions }
    }

    /// Serves everybody until the listener is closed.
    pub(in crate::api::resp) fn hold(&self, mut event_loop: EventLoop, mut poll: Poll) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            let timeout = event_loop.doze();
            *self.event_loop.lock() = Some(event_loop);
            let slept = poll.poll(&mut events, timeout);
            event_loop = self.event_loop.lock().take().expect("nobody else takes it away");
            if let Err(error) = slept
                && error.kind() != ErrorKind::Interrupted
            {
                // Nothing that clients do brings this about.
                return log::error!("the Redis listener is closing: {error}");
            }
            if !event_loop.turn(&events) {
                return;
            }
        }
    }

    /// Sends an answer in place of the listener's thread, if that is all there is to do; whether the thread may sleep on.
    fn stand_in(&self) -> bool {
        let mut post = self.event_loop.try_lock();
        let Some(Some(event_loop)) = post.as_deref_mut() else { return false };
        let Some((token, reply)) = self.completions.take_lone_answer() else { return false };
        let timers = event_loop.timers.len();
        event_loop.answer(token, reply);
        event_loop.line.is_empty()
            && event_loop.timers.len() == timers
            && event_loop.closing.is_none()
    }
}

impl Wake for Post {
    fn wake(self: Arc<Self>) {
        if !self.stand_in() {
            self.completions.rouse();
        }
    }
}
