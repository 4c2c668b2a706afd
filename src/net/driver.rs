//! The QUIC thread: a small event loop for the sockets, timers and async tasks of all nodes in this process.
//!
//! The general executor, on async-io, is too slow for this. With it, handling one packet makes async-io's reactor wait
//! six times, and each wait sets a timer and reads a notification. The packet also causes two hand-offs to async-io's
//! own thread, which takes over the sockets whenever the executor has waited for 0.5 ms.
//!
//! Here one iteration polls the sockets once, and then runs the ready tasks until none is left, for at most
//! `PASSES_MAX` passes. Waking a task from this thread costs no system call. Waking it from another thread costs one,
//! and only if this thread is *parked*, that is, waiting in the poll.
//!
//! Even that wake-up would delay the messages that a client's write waits for. So a thread may send while it holds a
//! [`Cork`], a guard that defers wake-ups. When it drops the guard and the QUIC thread is parked, it runs the
//! transmitting tasks itself (*inline*). A thread with more work waiting leaves its pushes to the QUIC thread; see
//! `pressure`. On Linux, the timers that those tasks set do not wake the QUIC thread either; see `PollTimer`.
//!
//! Invariants:
//! - Only this thread runs a task, unless the task is marked *portable*, which lets any thread run it inline. A task
//!   never runs on two threads at once, and each poll must be short.
//! - Work of unknown length, such as handling a peer's message under a shard's lock, is a *job*. Jobs run between
//!   tasks, so a job never starts while its thread holds a link's lock. If a job takes long, `watchdog.rs` moves the
//!   event loop to a new thread. The job holds no lock that the new loop needs, so it cannot block that loop.
//! - No wake-up is lost between the last check for work and parking. This thread sets `is_parked` and then checks the
//!   queues, while a waking thread fills a queue and then checks `is_parked`, in one total order (`SeqCst`).
//! - A panic ends only the task that panicked.
//!
//! Timers are coarse. The poll rounds up to whole milliseconds, which is enough for acknowledgements and loss
//! detection. The emulated network uses the finer timers of async-io.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::Future;
use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use mio::net::UdpSocket;
use mio::{Events, Interest, Registry, Token};

use super::pressure;
use super::watchdog::Watchdog;
use crate::lock::Mutex;
use crate::system::{self, PollTimer};

/// The maximum number of events per poll. There are few sockets: one per node.
const EVENTS_MAX: usize = 64;

/// The maximum number of passes before sockets and timers are polled again. A *pass* runs the queued jobs, and then
/// each task in the ready queue once.
const PASSES_MAX: usize = 16;

/// For how many passes the QUIC thread may put off the wakers of `Cork::defer_wake`. That is enough to transmit a frame
/// first: one pass for its stream's writer task, and one for its connection's task.
const DEFERRED_PASSES_MAX: usize = 2;

/// The maximum number of tasks that another thread runs inline: a writer and a connection for each of 8 other voters.
const INLINE_TASKS_MAX: usize = 16;

/// When a timer's deadline is postponed by less than this, the timer keeps its registration and may wake its task
/// early. Beyond that it registers again, which costs far less than a needless wake-up.
const EARLY_WAKE_MAX: Duration = Duration::from_millis(1);

/// The event loop counts as stalled once a timer is this overdue. That is far longer than a busy machine delays a
/// thread.
const STALL_TIME: Duration = Duration::from_secs(2);

/// The poll tokens of a wake-up from another thread, and of `Driver::poll_timer`. A socket's token is its id.
const WAKER_TOKEN: Token = Token(usize::MAX);
const TIMER_TOKEN: Token = Token(usize::MAX - 1);

static DRIVER: OnceLock<Result<Driver, ErrorKind>> = OnceLock::new();

thread_local! {
    /// How many [`Cork`]s this thread holds.
    static CORK_COUNT: Cell<usize> = const { Cell::new(0) };
    /// Whether this thread has queued a task or job under a cork, and so still has to run it or wake the QUIC thread.
    static HAS_CORKED_WORK: Cell<bool> = const { Cell::new(false) };
    /// Whether this thread is running the event loop and is not inside a job.
    static IS_EVENT_LOOP: Cell<bool> = const { Cell::new(false) };
    /// The wakers to call when this thread drops its last cork, without duplicates.
    static DEFERRED_WAKERS: RefCell<VecDeque<Waker>> = const { RefCell::new(VecDeque::new()) };
}

/// A guard that defers wake-ups: while a thread holds one, its sends wake no other thread. When the thread drops its
/// last cork, it runs the portable tasks inline, which transmits urgent frames and pushes, and wakes the QUIC thread
/// for the rest. If the QUIC thread is awake anyway, it does all of the work.
///
/// Use it when sending under a lock, and drop it after the lock. A woken thread often preempts the thread that woke it,
/// and would then find the lock still held.
pub(crate) struct Cork(PhantomData<*const ()>);

impl Cork {
    pub(crate) fn new() -> Self {
        CORK_COUNT.set(CORK_COUNT.get() + 1);
        Self(PhantomData)
    }

    /// Leaves what this thread has sent under its corks to the QUIC thread. Call it before work that may take long.
    pub(crate) fn hand_over() {
        if HAS_CORKED_WORK.get()
            && let Ok(driver) = driver()
        {
            driver.unpark();
        }
    }

    /// Calls `waker` when this thread drops its last cork, after the inline tasks, or at once if it holds no cork. The
    /// QUIC thread never drops its cork, and calls the waker before it parks, or after `DEFERRED_PASSES_MAX` passes.
    pub(crate) fn defer_wake(waker: &Waker) {
        if CORK_COUNT.get() == 0 {
            return waker.wake_by_ref();
        }
        DEFERRED_WAKERS.with_borrow_mut(|deferred| {
            if !deferred.iter().any(|known| known.will_wake(waker)) {
                deferred.push_back(waker.clone());
            }
        });
    }
}

impl Drop for Cork {
    fn drop(&mut self) {
        let remaining_corks = CORK_COUNT.get() - 1;
        // Run the tasks before decrementing `CORK_COUNT`, so that they run under the cork. A task that one of them
        // wakes is then only queued for `run_inline`, and the QUIC thread stays parked.
        if remaining_corks == 0
            && HAS_CORKED_WORK.get()
            && let Ok(driver) = driver()
        {
            driver.run_inline();
            pressure::record_send();
            HAS_CORKED_WORK.set(false);
        }
        CORK_COUNT.set(remaining_corks);
        if remaining_corks == 0 {
            wake_deferred();
        }
    }
}

/// Calls the wakers that `Cork::defer_wake` has collected on this thread.
fn wake_deferred() {
    // `try_with` fails on a thread that is exiting, which has no deferred wakers.
    while let Ok(Some(waker)) =
        DEFERRED_WAKERS.try_with(|deferred| deferred.borrow_mut().pop_front())
    {
        // As with tasks, a waker's panic must not affect the others.
        let _ = catch_unwind(|| waker.wake());
    }
}

/// The state shared between the QUIC thread and the threads that wake it.
struct Driver {
    poll: Mutex<mio::Poll>,
    /// The ready queue: the tasks that were woken and have not run yet.
    ready_tasks: Mutex<Vec<Arc<Task>>>,
    jobs: Mutex<VecDeque<Box<dyn FnOnce() + Send>>>,
    watchdog: Watchdog,
    is_parked: AtomicBool,
    /// Interrupts the poll, to unpark the QUIC thread.
    poll_waker: mio::Waker,
    /// Ends the poll in time for a timer that another thread has added meanwhile, and whether it is set. Both change
    /// only under the lock of `timers`.
    poll_timer: PollTimer,
    is_poll_timer_set: AtomicBool,
    registry: Registry,
    sockets: Mutex<HashMap<usize, Weak<Readiness>>>,
    next_socket_id: AtomicUsize,
    /// The wakers of the registered timers, by wake-up time and timer id.
    timers: Mutex<BTreeMap<(Instant, u64), Waker>>,
    next_timer_id: AtomicU64,
}

/// Returns the driver, and starts its threads on the first call.
///
/// # Errors
/// When the system cannot create the poll instance or a thread. All later calls then fail too.
fn driver() -> io::Result<&'static Driver> {
    let started = DRIVER.get_or_init(|| {
        let start = || -> io::Result<Driver> {
            system::use_fine_timers();
            let poll = mio::Poll::new()?;
            let driver = Driver {
                ready_tasks: Mutex::default(),
                jobs: Mutex::default(),
                watchdog: Watchdog::default(),
                is_parked: AtomicBool::new(false),
                poll_waker: mio::Waker::new(poll.registry(), WAKER_TOKEN)?,
                poll_timer: PollTimer::new(poll.registry(), TIMER_TOKEN)?,
                is_poll_timer_set: AtomicBool::new(false),
                registry: poll.registry().try_clone()?,
                sockets: Mutex::default(),
                next_socket_id: AtomicUsize::new(0),
                timers: Mutex::default(),
                next_timer_id: AtomicU64::new(0),
                poll: Mutex::new(poll),
            };
            start_thread("quic", Driver::run)?;
            start_thread("watchdog", |driver| {
                driver.watchdog.watch(|| start_thread("quic", Driver::run).is_ok())
            })?;
            Ok(driver)
        };
        start().map_err(|error| error.kind())
    });
    started.as_ref().map_err(|kind| (*kind).into())
}

/// Starts a thread that calls `run` as soon as the driver is initialized. If the initialization fails, the thread just
/// ends.
fn start_thread(name: &str, run: fn(&Driver)) -> io::Result<()> {
    let run = move || DRIVER.wait().iter().for_each(run);
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Whether the caller runs in a task of the event loop, and so must leave work of unknown length to [`spawn_job`].
#[inline]
pub(crate) fn is_event_loop() -> bool {
    IS_EVENT_LOOP.get()
}

/// Returns how long the event loop has been stalled, if it is. A running node always has a timer, so a stall shows as
/// an overdue timer.
pub(crate) fn stalled_for() -> Option<Duration> {
    let (earliest_wake, _) = *driver().ok()?.timers.lock().first_key_value()?.0;
    Some(earliest_wake.elapsed()).filter(|overdue| *overdue >= STALL_TIME)
}

/// Runs `job` on the event loop's thread at the start of the next pass, outside any task. The job may take any time.
pub(crate) fn spawn_job(job: impl FnOnce() + Send + 'static) {
    if let Ok(driver) = driver() {
        driver.jobs.lock().push_back(Box::new(job));
        driver.notify();
    }
}

/// Spawns a task on the QUIC thread.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    spawn_task(Box::pin(future), Portable::Never);
}

/// Spawns a task that any thread may run; see [`Portable`].
pub(crate) fn spawn_portable(future: impl Future<Output = ()> + Send + 'static) {
    spawn_task(Box::pin(future), Portable::Always);
}

/// Whether threads other than the QUIC thread may run a task. Such a task must only move bytes, and never call a node's
/// event handler.
#[derive(Clone, Copy)]
pub(super) enum Portable {
    Never,
    /// A busy thread leaves it to the QUIC thread; see `pressure`.
    UnlessBusy,
    Always,
}

pub(super) fn spawn_task(future: Pin<Box<dyn Future<Output = ()> + Send>>, portable: Portable) {
    match driver() {
        Ok(driver) => {
            let (future, is_queued) = (Mutex::new(Some(future)), AtomicBool::new(true));
            driver.enqueue(Arc::new(Task { future, is_queued, portable }));
        }
        // Logging is enough: without the driver, a node fails to bind before it spawns any task.
        Err(error) => log::error!("cannot start the QUIC thread: {error}"),
    }
}

/// A spawned future. The task is its own waker, and waking puts it into the ready queue.
struct Task {
    /// `None` once the future has completed or panicked.
    future: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    /// Whether the task is in the ready queue.
    is_queued: AtomicBool,
    portable: Portable,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::SeqCst)
            && let Ok(driver) = driver()
        {
            driver.enqueue(Arc::clone(self));
        }
    }
}

impl Task {
    /// Polls the future once.
    fn run(self: Arc<Self>) {
        // Clear the flag first, so that a wake-up during the poll queues the task again.
        self.is_queued.store(false, Ordering::SeqCst);
        let waker = Waker::from(Arc::clone(&self));
        let mut future = self.future.lock();
        let Some(running) = future.as_mut() else { return };
        let mut context = Context::from_waker(&waker);
        let poll = || running.as_mut().poll(&mut context);
        // The future is dropped after a panic, as after completion, so no broken state can be observed.
        if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(poll)) {
            return;
        }
        *future = None;
    }
}

impl Driver {
    fn enqueue(&self, task: Arc<Task>) {
        self.ready_tasks.lock().push(task);
        self.notify();
    }

    /// Wakes the QUIC thread for newly queued work. Under a cork, this is left to whoever drops the cork.
    fn notify(&self) {
        match CORK_COUNT.get() {
            0 => self.unpark(),
            _ => HAS_CORKED_WORK.set(true),
        }
    }

    /// Runs portable tasks on the calling thread while the QUIC thread is parked, and unparks it for any remaining
    /// work.
    fn run_inline(&self) {
        let is_busy = pressure::is_busy();
        let may_run = |task: &Arc<Task>| match task.portable {
            Portable::Never => false,
            Portable::UnlessBusy => !is_busy,
            Portable::Always => true,
        };
        for _ in 0..INLINE_TASKS_MAX {
            let mut ready = self.ready_tasks.lock();
            let is_idle = ready.is_empty() && self.jobs.lock().is_empty();
            // A QUIC thread that is awake finds the queued work by itself.
            if is_idle || !self.is_parked.load(Ordering::SeqCst) {
                return;
            }
            let Some(index) = ready.iter().position(may_run) else { break };
            let task = ready.remove(index);
            drop(ready);
            task.run();
        }
        self.unpark();
    }

    fn unpark(&self) {
        if self.is_parked.swap(false, Ordering::SeqCst)
            && let Err(error) = self.poll_waker.wake()
        {
            log::error!("cannot wake the QUIC thread: {error}");
        }
    }

    /// Runs the event loop until the watchdog has replaced this thread.
    fn run(&self) {
        IS_EVENT_LOOP.set(true);
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut pass_tasks = Vec::new();
        // This thread holds a cork throughout. It checks the ready queue itself, so it need not wake itself.
        let _cork = Cork::new();
        loop {
            let timeout = self.prepare_to_park();
            // Call the deferred wakers after `prepare_to_park`, so that a thread woken here sees this one as parked and
            // may run tasks inline. If a waker queues work itself, `unpark` keeps the poll below from blocking.
            HAS_CORKED_WORK.set(false);
            wake_deferred();
            if HAS_CORKED_WORK.get() {
                self.unpark();
            }
            if let Err(error) = pressure::poll(&mut self.poll.lock(), &mut events, timeout)
                && error.kind() != ErrorKind::Interrupted
            {
                log::error!("the QUIC event loop failed: {error}; restart the node");
                return;
            }
            self.is_parked.store(false, Ordering::SeqCst);
            for event in events.iter().filter(|event| event.token() < TIMER_TOKEN) {
                let socket = self.sockets.lock().get(&event.token().0).and_then(Weak::upgrade);
                if let Some(socket) = socket {
                    socket.on_readable();
                }
            }
            self.fire_timers();
            let mut deferred_passes = 0;
            for _ in 0..PASSES_MAX {
                if !self.run_jobs() {
                    return;
                }
                std::mem::swap(&mut *self.ready_tasks.lock(), &mut pass_tasks);
                if pass_tasks.is_empty() {
                    break;
                }
                // Deferred wakers normally wait until this thread parks. Do not let a busy loop starve them.
                let has_deferred = DEFERRED_WAKERS.with_borrow(|wakers| !wakers.is_empty());
                deferred_passes += usize::from(has_deferred);
                if deferred_passes > DEFERRED_PASSES_MAX {
                    deferred_passes = 0;
                    wake_deferred();
                }
                pass_tasks.drain(..).for_each(Task::run);
            }
        }
    }

    /// Runs the queued jobs. Returns `false` if the watchdog has moved the event loop to another thread meanwhile.
    fn run_jobs(&self) -> bool {
        if self.jobs.lock().is_empty() {
            return true;
        }
        IS_EVENT_LOOP.set(false);
        let still_owns_loop = self.watchdog.run(|is_replaced| {
            let next_job = || if is_replaced() { None } else { self.jobs.lock().pop_front() };
            while let Some(job) = next_job() {
                // As with tasks, a job's panic must not affect the others.
                let _ = catch_unwind(AssertUnwindSafe(job));
            }
        });
        IS_EVENT_LOOP.set(still_owns_loop);
        still_owns_loop
    }

    /// Marks the thread as parked unless work is queued, and returns the poll timeout. `None` means no timeout.
    fn prepare_to_park(&self) -> Option<Duration> {
        self.is_parked.store(true, Ordering::SeqCst);
        if !self.ready_tasks.lock().is_empty() || !self.jobs.lock().is_empty() {
            self.is_parked.store(false, Ordering::SeqCst);
            return Some(Duration::ZERO);
        }
        let next_wake = self.timers.lock().first_key_value().map(|((wake_at, _), _)| *wake_at);
        next_wake.map(|wake_at| wake_at.saturating_duration_since(Instant::now()))
    }

    /// Wakes the tasks whose timers are due.
    fn fire_timers(&self) {
        let mut due = Vec::new();
        let mut timers = self.timers.lock();
        if self.is_poll_timer_set.swap(false, Ordering::Relaxed) {
            // The next poll's own timeout takes over. If this fails, that poll merely ends early.
            self.poll_timer.set(Duration::ZERO).ok();
        }
        if timers.is_empty() {
            return;
        }
        let now = Instant::now();
        while let Some(first) = timers.first_entry().filter(|first| first.key().0 <= now) {
            due.push(first.remove());
        }
        drop(timers);
        due.into_iter().for_each(Waker::wake);
    }
}

/// Tracks whether a socket is readable.
#[derive(Debug)]
pub(super) struct Readiness {
    socket_id: usize,
    is_readable: AtomicBool,
    /// The waker of the task that waits to read from the socket.
    reader_waker: Mutex<Option<Waker>>,
}

impl Readiness {
    /// Registers a socket with the event loop, until the returned value is dropped.
    ///
    /// # Errors
    /// When the registration fails, or the QUIC thread could not be started.
    pub(super) fn register(socket: &mut UdpSocket) -> io::Result<Arc<Self>> {
        let driver = driver()?;
        let socket_id = driver.next_socket_id.fetch_add(1, Ordering::Relaxed);
        let readiness = Arc::new(Self {
            socket_id,
            // Start as readable, because a packet may have arrived before the registration.
            is_readable: AtomicBool::new(true),
            reader_waker: Mutex::default(),
        });
        driver.sockets.lock().insert(socket_id, Arc::downgrade(&readiness));
        // Register for reads only. Write interest would raise an event for every packet sent.
        driver.registry.register(socket, Token(socket_id), Interest::READABLE)?;
        Ok(readiness)
    }

    fn on_readable(&self) {
        self.is_readable.store(true, Ordering::SeqCst);
        let waker = self.reader_waker.lock().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns `Ready` if the socket may be readable, and otherwise registers the waker.
    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_readable.load(Ordering::SeqCst) {
            return Poll::Ready(());
        }
        let mut registered = self.reader_waker.lock();
        if registered.as_ref().is_none_or(|waker| !waker.will_wake(cx.waker())) {
            *registered = Some(cx.waker().clone());
        }
        drop(registered);
        // Check again, because a packet that arrived since the first check found no waker to call.
        if self.is_readable.load(Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Clears the readable flag. Call it before draining the socket, so that any later packet sets the flag again.
    pub(super) fn clear_readable(&self) {
        self.is_readable.store(false, Ordering::SeqCst);
    }

    /// Sets the readable flag again after a read that may have left packets in the socket.
    pub(super) fn set_readable(&self) {
        self.is_readable.store(true, Ordering::SeqCst);
    }
}

impl Drop for Readiness {
    fn drop(&mut self) {
        if let Ok(driver) = driver() {
            driver.sockets.lock().remove(&self.socket_id);
        }
    }
}

/// Waits for the next multiple of `period` on a clock that the whole process shares, so that periodic tasks wake
/// together.
pub(crate) fn tick(period: Duration) -> Alarm {
    static CLOCK_ZERO: OnceLock<Instant> = OnceLock::new();
    let (clock_zero, now) = (*CLOCK_ZERO.get_or_init(Instant::now), Instant::now());
    let nanos_since_tick = (now - clock_zero).as_nanos() % period.as_nanos();
    Alarm::new(now + period - Duration::from_nanos_u128(nanos_since_tick))
}

/// A timer on the QUIC thread. An async-io timer would cost about 10 wake-ups of async-io's thread.
///
/// A connection resets its timer with almost every packet. A reset to a slightly later time therefore only updates the
/// deadline: the timer wakes its task at the old time, and is registered again if that is too early.
#[derive(Debug)]
pub(crate) struct Alarm {
    deadline: Instant,
    /// This timer's entry in the driver's `timers`: the key (the wake-up time, which is never after the deadline, and
    /// the timer id) and the waker.
    registration: Option<((Instant, u64), Waker)>,
}

impl Alarm {
    pub(crate) fn new(deadline: Instant) -> Self {
        Self { deadline, registration: None }
    }

    /// Changes the deadline. The timer must be polled again afterwards.
    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    fn unregister(&mut self, driver: &Driver) {
        if let Some((key, _)) = self.registration.take() {
            driver.timers.lock().remove(&key);
        }
    }
}

impl Future for Alarm {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Ok(driver) = driver() else { return Poll::Pending };
        let now = Instant::now();
        if now >= self.deadline {
            self.unregister(driver);
            return Poll::Ready(());
        }
        let deadline = self.deadline;
        let can_keep_registration =
            self.registration.as_ref().is_some_and(|((wake_at, _), waker)| {
                let has_fired = *wake_at <= now;
                let is_close_enough = (*wake_at..*wake_at + EARLY_WAKE_MAX).contains(&deadline);
                !has_fired && is_close_enough && waker.will_wake(cx.waker())
            });
        if !can_keep_registration {
            self.unregister(driver);
            let key = (deadline, driver.next_timer_id.fetch_add(1, Ordering::Relaxed));
            let waker = cx.waker().clone();
            let mut timers = driver.timers.lock();
            timers.insert(key, waker.clone());
            let is_earliest = timers.first_key_value().is_some_and(|(first, _)| *first == key);
            // A parked QUIC thread has computed its poll timeout without this timer.
            if is_earliest && driver.is_parked.load(Ordering::SeqCst) {
                match driver.poll_timer.set(deadline - now) {
                    Ok(()) => driver.is_poll_timer_set.store(true, Ordering::Relaxed),
                    Err(_) => driver.unpark(),
                }
            }
            drop(timers);
            self.registration = Some((key, waker));
        }
        Poll::Pending
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if self.registration.is_some()
            && let Ok(driver) = driver()
        {
            self.unregister(driver);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// However often a timer is reset, it fires at its last deadline and not before.
    #[test]
    fn a_timer_fires_at_the_last_time_it_was_given() {
        async_std::task::block_on(async {
            let start = Instant::now();
            let after_millis = |millis| start + Duration::from_millis(millis);
            let mut alarm = Alarm::new(after_millis(5));
            std::future::poll_fn(|cx| {
                assert!(Pin::new(&mut alarm).poll(cx).is_pending());
                Poll::Ready(())
            })
            .await;
            for millis in [40, 20, 60, 30] {
                alarm.set_deadline(after_millis(millis));
            }
            (&mut alarm).await;
            assert!(Instant::now() >= after_millis(30));
            // The timer can be reused after it has fired.
            for millis in [35, 50] {
                alarm.set_deadline(after_millis(millis));
                (&mut alarm).await;
                assert!(Instant::now() >= after_millis(millis));
            }
        });
    }

    /// Each of three jobs blocks until all three have started and a task with a timer has queued a fourth. So the test
    /// ends only if the watchdog replaces each blocked thread.
    #[test]
    fn the_event_loop_continues_while_jobs_block() {
        let (done, finished) = std::sync::mpsc::channel();
        let barrier = Arc::new(std::sync::Barrier::new(4));
        for _ in 0..3 {
            let (barrier, done) = (Arc::clone(&barrier), done.clone());
            spawn_job(move || {
                barrier.wait();
                done.send(is_event_loop()).unwrap();
            });
        }
        spawn(async move {
            Alarm::new(Instant::now() + Duration::from_millis(10)).await;
            assert!(is_event_loop());
            spawn_job(move || _ = barrier.wait());
        });
        for _ in 0..3 {
            assert_eq!(finished.recv_timeout(Duration::from_secs(20)), Ok(false));
        }
    }

    /// Every task spawned under a cork runs, and a non-portable one only on the QUIC thread.
    #[test]
    fn a_cork_loses_no_task() {
        let (ran, received) = std::sync::mpsc::channel();
        for round in 0..2_000 {
            let count = 1 + round % (2 * INLINE_TASKS_MAX);
            let cork = Cork::new();
            for number in 0..count {
                let (ran, is_portable) = (ran.clone(), number != round % 50);
                let task = async move {
                    futures_lite::future::yield_now().await;
                    ran.send(is_portable || thread::current().name() == Some("quic")).unwrap();
                };
                spawn_task(
                    Box::pin(task),
                    if is_portable { Portable::Always } else { Portable::Never },
                );
            }
            drop(cork);
            for _ in 0..count {
                assert_eq!(received.recv_timeout(Duration::from_secs(20)), Ok(true));
            }
        }
    }

    /// An idle thread runs the task itself whenever the QUIC thread is parked, and a busy one never does.
    #[test]
    fn a_busy_thread_leaves_pushes_to_the_quic_thread() {
        let (ran, received) = std::sync::mpsc::channel();
        let mut inline_counts = [0; 2];
        for round in 0..200 {
            let is_busy = round % 2 == 1;
            thread::sleep(Duration::from_millis(1));
            pressure::set_busy(is_busy);
            let (cork, ran) = (Cork::new(), ran.clone());
            let task = async move { ran.send(thread::current().id()).unwrap() };
            spawn_task(Box::pin(task), Portable::UnlessBusy);
            drop(cork);
            let runner = received.recv_timeout(Duration::from_secs(20)).unwrap();
            inline_counts[usize::from(is_busy)] += usize::from(runner == thread::current().id());
        }
        assert!(inline_counts[0] > 0 && inline_counts[1] == 0, "{inline_counts:?}");
    }

    /// A deferred waker is called once, when the last cork is dropped. Deferring also works from a task on the QUIC
    /// thread.
    #[test]
    fn the_last_cork_wakes_once() {
        struct ChannelWaker(std::sync::mpsc::Sender<()>);
        impl Wake for ChannelWaker {
            fn wake(self: Arc<Self>) {
                self.0.send(()).unwrap();
            }
        }
        let (sender, wakes) = std::sync::mpsc::channel();
        let waker = Waker::from(Arc::new(ChannelWaker(sender)));
        let (outer, inner) = (Cork::new(), Cork::new());
        (0..3).for_each(|_| Cork::defer_wake(&waker));
        drop(inner);
        assert_eq!(wakes.try_iter().count(), 0);
        drop(outer);
        assert_eq!(wakes.try_iter().count(), 1);
        Cork::defer_wake(&waker);
        assert_eq!(wakes.try_iter().count(), 1);
        spawn(async move { Cork::defer_wake(&waker) });
        assert_eq!(wakes.recv_timeout(Duration::from_secs(20)), Ok(()));
    }

    /// Tasks on the QUIC thread and an outside thread wake each other many times without losing a wake-up. A panicking
    /// task does not affect the others.
    #[test]
    fn no_wake_is_lost() {
        let (to_task, from_test) = async_std::channel::bounded::<u32>(1);
        let (to_test, from_task) = async_std::channel::bounded::<u32>(1);
        spawn(async { panic!("on purpose") });
        spawn(async move {
            while let Ok(number) = from_test.recv().await {
                // Reply through a second task, to cover wake-ups within the QUIC thread as well.
                let to_test = to_test.clone();
                spawn(async move { to_test.send(number + 1).await.unwrap() });
            }
        });
        async_std::task::block_on(async {
            for number in 0..5_000 {
                to_task.send(number).await.unwrap();
                let received =
                    async_std::future::timeout(Duration::from_secs(20), from_task.recv());
                assert_eq!(received.await.expect("a wake was lost"), Ok(number + 1));
            }
        });
    }
}
