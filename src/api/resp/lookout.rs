//! How the door's thread waits for its sockets.
//!
//! Waking a thread takes up to 50 µs, and who wakes it pays for a part of that: a client that sends one
//! request after the other more than for the request. So a thread that hardly sleeps anyway looks for a moment
//! before it does. That is for times when other threads have nothing to do: who calls it knows.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use mio::{Events, Poll};

/// For how long it looks before it sleeps: about what it takes to wake a thread.
const LOOK_MAX: Duration = Duration::from_micros(40);

/// A poll, and whether it is worth while to look before it sleeps.
pub(super) struct Lookout {
    poll: Poll,
    /// Whether it hardly slept the last time.
    is_brisk: bool,
}

impl Lookout {
    pub(super) fn new(poll: Poll) -> Self {
        Self { poll, is_brisk: false }
    }

    /// Waits for events, for no longer than `timeout` if there is one. With `may_look` it may keep a processor busy
    /// for a moment.
    pub(super) fn wait(
        &mut self,
        events: &mut Events,
        timeout: Option<Duration>,
        may_look: bool,
    ) -> io::Result<()> {
        let began = Instant::now();
        if may_look && self.is_brisk && timeout.is_none_or(|timeout| timeout > LOOK_MAX) {
            while began.elapsed() < LOOK_MAX {
                self.look(events, Some(Duration::ZERO))?;
                if !events.is_empty() {
                    return Ok(());
                }
            }
        }
        let began = Instant::now();
        self.look(events, timeout)?;
        self.is_brisk = began.elapsed() < LOOK_MAX;
        Ok(())
    }

    fn look(&mut self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        match self.poll.poll(events, timeout) {
            Err(error) if error.kind() != ErrorKind::Interrupted => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mio::{Token, Waker};

    use super::*;

    /// What has come is found at once, whether it looks or sleeps, and nothing is found where nothing is.
    #[test]
    fn what_comes_is_found() {
        let (mut lookout, mut events) =
            (Lookout::new(Poll::new().unwrap()), Events::with_capacity(4));
        let waker = Waker::new(lookout.poll.registry(), Token(7)).unwrap();
        for may_look in [false, true, true] {
            waker.wake().unwrap();
            lookout.wait(&mut events, None, may_look).unwrap();
            assert_eq!(events.iter().map(|event| event.token()).collect::<Vec<_>>(), [Token(7)]);
            lookout.wait(&mut events, Some(2 * LOOK_MAX), may_look).unwrap();
            assert!(events.is_empty());
            lookout.wait(&mut events, Some(Duration::ZERO), may_look).unwrap();
            assert!(events.is_empty());
        }
    }
}
