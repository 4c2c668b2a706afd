//! Says whether the current thread is *busy*: whether more work is about to follow its present work.
//!
//! A thread that is not busy sends its pushes at once, and by itself, because it has nothing better to do. A busy
//! thread lets them gather, since one message costs about as much CPU time as dozens of writes.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// An event loop is busy if it has waited less than this for its input. That is about what sending a push takes. With a
/// shorter time, a client that writes in a loop would wait for the pushes of its earlier writes.
const IDLE_TIME_MIN: Duration = Duration::from_micros(200);

/// Any other thread is busy for this long after it has sent something. So sending takes a small part of its time.
const SEND_INTERVAL_MIN: Duration = Duration::from_millis(1);

#[derive(Clone, Copy)]
enum Pressure {
    EventLoop { is_busy: bool },
    Caller { last_send_at: Option<Instant> },
}

thread_local! {
    static PRESSURE: Cell<Pressure> = const { Cell::new(Pressure::Caller { last_send_at: None }) };
}

/// Runs an event loop's wait for input, and notes how long it took.
pub(crate) fn measure<T>(wait: impl FnOnce() -> T) -> T {
    let began_at = Instant::now();
    let result = wait();
    set_busy(began_at.elapsed() < IDLE_TIME_MIN);
    result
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
