//! Moves the QUIC event loop (`driver.rs`) to a new thread while the old one is busy with long work, so that links stay
//! alive.
//!
//! Most messages from peers are handled on the thread that has read them, because a hand-off to another thread costs
//! more than handling them. But some start a long command, and a list of those message types would be hard to keep
//! complete. So the event loop runs all of its jobs through `Watchdog::run`, and a second thread, the watchdog, times
//! each call. The jobs of one call are its *work*. If the work takes too long, the watchdog starts a new thread for the
//! event loop. The replaced thread finishes its current job and ends.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// The interval of the watchdog's checks. If the same work is running at two checks in a row, its thread is replaced.
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// The interval of the checks after one that has found no work running.
const IDLE_WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The watchdog parks after this long without work. Unparking it delays the next message, so it stays awake between
/// writes that follow each other closely. An idle member has work about twice a second, and should park in between.
const PARK_AFTER: Duration = Duration::from_millis(200);

/// The state that the event loop's thread shares with the watchdog's thread.
#[derive(Default)]
pub(super) struct Watchdog {
    /// Incremented when work starts and when it ends, so it is odd while work is running. Each odd value identifies one
    /// call of `run`.
    transition_count: AtomicU64,
    /// Whether the watchdog's thread is parked because there is no work to time.
    is_parked: AtomicBool,
    /// The watchdog's thread.
    thread: OnceLock<Thread>,
}

impl Watchdog {
    /// Runs `work`, and passes it a function that says whether this thread has been replaced. Returns whether this
    /// thread still owns the event loop.
    pub(super) fn run(&self, work: impl FnOnce(&dyn Fn() -> bool)) -> bool {
        let count_at_start = self.transition_count.fetch_add(1, Ordering::SeqCst) + 1;
        if self.is_parked.swap(false, Ordering::SeqCst) {
            self.thread.wait().unpark();
        }
        work(&|| self.transition_count.load(Ordering::SeqCst) != count_at_start);
        self.try_end_work(count_at_start)
    }

    /// Runs the watchdog on this thread, and never returns. `replace_thread` starts a new event loop thread, and
    /// returns whether it succeeded.
    pub(super) fn watch(&self, replace_thread: impl Fn() -> bool) {
        self.thread.get_or_init(thread::current);
        let mut last_change = (0, Instant::now());
        loop {
            let count = self.transition_count.load(Ordering::SeqCst);
            if count != last_change.0 {
                last_change = (count, Instant::now());
            }
            let was_idle = count.is_multiple_of(2);
            thread::sleep(if was_idle { IDLE_WATCH_INTERVAL } else { WATCH_INTERVAL });
            if was_idle {
                if last_change.1.elapsed() >= PARK_AFTER {
                    self.park_until_work(count);
                }
            } else if self.try_end_work(count) {
                // The same work has run for a whole interval, and its thread has now lost the event loop.
                while !replace_thread() {
                    thread::sleep(WATCH_INTERVAL);
                }
            }
        }
    }

    /// Marks as ended the work that set the counter to `count_at_start`, and returns whether this call did so first.
    /// The working thread and the watchdog race here: the working thread keeps the event loop if it wins, and is
    /// replaced otherwise.
    fn try_end_work(&self, count_at_start: u64) -> bool {
        self.transition_count
            .compare_exchange(
                count_at_start,
                count_at_start + 1,
                Ordering::SeqCst,
                Ordering::SeqCst,
            )
            .is_ok()
    }

    /// Parks the watchdog until work begins, unless some has begun since the counter was `count`.
    fn park_until_work(&self, count: u64) {
        self.is_parked.store(true, Ordering::SeqCst);
        if self.transition_count.load(Ordering::SeqCst) == count {
            thread::park();
        }
        self.is_parked.store(false, Ordering::SeqCst);
    }
}
