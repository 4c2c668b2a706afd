//! Says whether the current thread is *busy*: whether more work is about to follow its present work.
//!
//! A thread that is not busy sends its pushes at once, and by itself, because it has nothing better to do. A busy
//! thread lets them gather, since one message costs about as much CPU time as dozens of writes.
//!
//! Whether more work follows is a guess, and it is wrong for the last write of every burst. So an event loop that has
//! gathered pushes does not park, where only a timer would wake it. It polls for a moment, and then sends them.

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use mio::{Events, Poll};

use super::driver;
use crate::lock::Mutex;

/// An event loop is busy if it has waited less than this for its input. That is about what sending a push takes. With a
/// shorter time, a client that writes in a loop would wait for the pushes of its earlier writes.
const IDLE_TIME_MIN: Duration = Duration::from_micros(200);

/// An event loop's input has stopped if none comes for this long. A client in a loop on the same machine sends its next
/// request sooner. Without this wait, such a client would pay for one push per write.
const INPUT_GAP_MAX: Duration = Duration::from_micros(20);

/// Any other thread is busy for this long after it has sent something. So sending takes a small part of its time.
const SEND_INTERVAL_MIN: Duration = Duration::from_millis(1);

#[derive(Clone, Copy)]
enum Pressure {
    EventLoop { is_busy: bool },
    Caller { last_send_at: Option<Instant> },
}

thread_local! {
    static PRESSURE: Cell<Pressure> = const { Cell::new(Pressure::Caller { last_send_at: None }) };
    /// The wakers of `when_input_stops`, without duplicates.
    static WAKERS: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// The wakers of the threads that have no event loop, and whether such a thread has worked since the QUIC thread last
/// looked.
static CALLER_WAKERS: Mutex<Vec<Waker>> = Mutex::new(Vec::new());
static HAS_CALLER_INPUT: AtomicBool = AtomicBool::new(false);

/// Waits for an event loop's input, and notes how long that took. If the input has stopped and wakers wait for that,
/// calls them and returns without events.
pub(crate) fn poll(
    poll: &mut Poll,
    events: &mut Events,
    timeout: Option<Duration>,
) -> io::Result<()> {
    let began_at = Instant::now();
    let watches_callers = driver::is_event_loop() && !CALLER_WAKERS.lock().is_empty();
    if timeout == Some(Duration::ZERO) || !watches_callers && WAKERS.with_borrow(Vec::is_empty) {
        let result = poll.poll(events, timeout);
        set_busy(began_at.elapsed() < IDLE_TIME_MIN);
        return result;
    }
    loop {
        // Check the time first, so that a poll follows even if another thread has had this core for long.
        let is_last_poll = began_at.elapsed() >= INPUT_GAP_MAX;
        poll.poll(events, Some(Duration::ZERO))?;
        let callers_go_on = || watches_callers && HAS_CALLER_INPUT.swap(false, Ordering::Relaxed);
        if !events.is_empty() || is_last_poll && callers_go_on() {
            set_busy(began_at.elapsed() < IDLE_TIME_MIN);
            return Ok(());
        }
        if is_last_poll {
            break;
        }
        // The client may be waiting for this core.
        std::thread::yield_now();
    }
    set_busy(false);
    let caller_wakers = watches_callers.then(|| std::mem::take(&mut *CALLER_WAKERS.lock()));
    WAKERS.take().into_iter().chain(caller_wakers.unwrap_or_default()).for_each(Waker::wake);
    Ok(())
}

/// Calls `waker` once, when this thread's input has stopped. The QUIC thread does that for a thread without an event
/// loop, such as a caller of `Db`, whose input counts as stopped once it no longer calls this.
pub(crate) fn when_input_stops(waker: &Waker) {
    let add_to = |wakers: &mut Vec<Waker>| {
        let was_empty = wakers.is_empty();
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        was_empty
    };
    if let Pressure::EventLoop { .. } = PRESSURE.get() {
        WAKERS.with_borrow_mut(add_to);
        return;
    }
    let is_first = add_to(&mut CALLER_WAKERS.lock());
    if is_first {
        // An empty job unparks the QUIC thread.
        driver::spawn_job(|| {});
    } else {
        HAS_CALLER_INPUT.store(true, Ordering::Relaxed);
    }
}

pub(super) fn set_busy(is_busy: bool) {
    PRESSURE.set(Pressure::EventLoop { is_busy });
}

/// Notes that this thread has just sent something, or has left it to the QUIC thread.
pub(super) fn record_send() {
    if let Pressure::Caller { .. } = PRESSURE.get() {
        PRESSURE.set(Pressure::Caller { last_send_at: Some(Instant::now()) });
    }
}

pub(crate) fn is_busy() -> bool {
    match PRESSURE.get() {
        Pressure::EventLoop { is_busy } => is_busy,
        Pressure::Caller { last_send_at } => {
            last_send_at.is_some_and(|at| at.elapsed() < SEND_INTERVAL_MIN)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Calls(AtomicUsize);

    impl Wake for Calls {
        fn wake(self: Arc<Self>) {
            assert!(!is_busy(), "the thread sends by itself");
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The polls have no timeout, so a loop that parked would never return.
    #[test]
    fn held_work_waits_for_input_but_never_for_a_timer() {
        let (mut event_loop, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
        let input = mio::Waker::new(event_loop.registry(), mio::Token(0)).unwrap();
        let calls = Arc::new(Calls::default());
        let waker = Waker::from(Arc::clone(&calls));
        set_busy(true);
        for expected_calls in [0, 0, 1] {
            when_input_stops(&waker);
            if expected_calls == 0 {
                input.wake().unwrap();
            }
            poll(&mut event_loop, &mut events, None).unwrap();
            assert_eq!(calls.0.load(Ordering::Relaxed), expected_calls);
            assert_eq!(events.is_empty(), expected_calls == 1);
        }
    }

    #[test]
    fn the_quic_thread_finishes_the_work_of_a_thread_without_an_event_loop() {
        let calls = Arc::new(Calls::default());
        when_input_stops(&Waker::from(Arc::clone(&calls)));
        let deadline = Instant::now() + Duration::from_secs(60);
        while calls.0.load(Ordering::Relaxed) == 0 {
            assert!(Instant::now() < deadline, "the waker is not called");
            std::thread::yield_now();
        }
    }
}
