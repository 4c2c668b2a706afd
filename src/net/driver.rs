//! The thread that QUIC runs on: sockets, timers and tasks of all nodes of this process.
//!
//! Its tasks used to run on the executor, above async-io. There, one packet took six waits of the
//! reactor, each with a timer set and a notice read, and two hand-offs to async-io's own thread, which
//! takes the sockets over whenever the executor has waited for half a millisecond. Here a turn is one
//! wait, then all tasks that are ready, again and again until none is; a task that wakes another one
//! on this thread costs no system call, and a wake from another thread costs one if this thread sleeps.
//!
//! What a client's write waits for does not wait for this thread to wake: whoever has sent it under a [`Cork`] runs
//! the tasks that put it on the wire.
//!
//! What must stay true:
//! - A task is run by this thread only, unless it is *portable*, and never by two at a time. It must be short.
//! - Work of unknown length, such as anything under a shard's lock, is a *job*. Jobs run between tasks, so they hold no
//!   link's lock, and the `watchdog` can give the event loop to a new thread meanwhile.
//! - Between looking for the last time and falling asleep nothing is missed: both sides write their own
//!   flag before they read the other's, in one total order (`SeqCst`).
//! - A task that panics ends by itself and takes nobody along.
//!
//! Left out: precision. The poll rounds up to whole milliseconds, which is fine for acknowledgements
//! and losses; the emulated network keeps the finer timers of async-io.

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

use super::watchdog::Watchdog;
use crate::lock::Mutex;
use crate::system;

/// Events that one look brings: sockets are few, one per node.
const EVENTS_MAX: usize = 64;

/// How often the tasks that are ready are run before sockets and timers are looked at again.
const ROUNDS_MAX: usize = 16;

/// For how many of these rounds a wake is deferred: one for a writer, one for its connection.
const DEFERRED_ROUNDS_MAX: usize = 2;

/// How many tasks another thread runs in place of this one: a writer and a connection for each of eight other voters.
const STAND_IN_TASKS_MAX: usize = 16;

/// How much too early an alarm may stay armed. Arming it again costs far less than a needless wake-up.
const EARLY_MAX: Duration = Duration::from_millis(1);

/// Far longer than a busy machine delays a thread.
const STALL_TIME: Duration = Duration::from_secs(2);

/// What the poll calls a wake from another thread; sockets have their number.
const WOKEN: Token = Token(usize::MAX);

static DRIVER: OnceLock<Result<Driver, ErrorKind>> = OnceLock::new();

thread_local! {
    /// How many [`Cork`]s this thread has.
    static CORKS: Cell<usize> = const { Cell::new(0) };
    /// Whether it has put tasks into the line meanwhile.
    static HAS_ENQUEUED: Cell<bool> = const { Cell::new(false) };
    /// Whether it runs the event loop now, and no job.
    static IS_EVENT_LOOP: Cell<bool> = const { Cell::new(false) };
    /// Whom it is to wake afterwards, each once.
    static DEFERRED: RefCell<VecDeque<Waker>> = const { RefCell::new(VecDeque::new()) };
}

/// While a thread has one, what it sends wakes nobody. When its last one is dropped, it puts what is urgent on the
/// wire by itself, and wakes the thread of QUIC for the rest.
///
/// For whoever sends under a lock, and drops this after the lock: a thread that is woken often takes the processor of
/// the one that wakes it, and would then find the lock taken.
pub(crate) struct Cork(PhantomData<*const ()>);

impl Cork {
    pub(crate) fn new() -> Self {
        CORKS.set(CORKS.get() + 1);
        Self(PhantomData)
    }

    /// Wakes somebody once what this thread has sent is on its way; at once if it has no cork.
    pub(crate) fn wake_afterwards(waker: &Waker) {
        if CORKS.get() == 0 {
            return waker.wake_by_ref();
        }
        DEFERRED.with_borrow_mut(|deferred| {
            if !deferred.iter().any(|known| known.will_wake(waker)) {
                deferred.push_back(waker.clone());
            }
        });
    }
}

impl Drop for Cork {
    fn drop(&mut self) {
        let others = CORKS.get() - 1;
        // Still corked: tasks wake each other.
        if others == 0
            && HAS_ENQUEUED.get()
            && let Ok(driver) = driver()
        {
            driver.stand_in();
            HAS_ENQUEUED.set(false);
        }
        CORKS.set(others);
        if others == 0 {
            wake_deferred();
        }
    }
}

fn wake_deferred() {
    // A thread that is ending has none.
    while let Ok(Some(waker)) = DEFERRED.try_with(|deferred| deferred.borrow_mut().pop_front()) {
        // As a task, one that panics takes nobody along.
        let _ = catch_unwind(|| waker.wake());
    }
}

/// What the thread and everybody who wakes it share.
struct Driver {
    poll: Mutex<mio::Poll>,
    ready: Mutex<Vec<Arc<Task>>>,
    jobs: Mutex<VecDeque<Box<dyn FnOnce() + Send>>>,
    watchdog: Watchdog,
    asleep: AtomicBool,
    waker: mio::Waker,
    registry: Registry,
    sockets: Mutex<HashMap<usize, Weak<Readiness>>>,
    next_socket: AtomicUsize,
    timers: Mutex<BTreeMap<(Instant, u64), Waker>>,
    next_timer: AtomicU64,
}

/// Starts the thread, unless it runs.
///
/// # Errors
/// When the system has no poll or no thread to give; then, and ever after.
fn driver() -> io::Result<&'static Driver> {
    let started = DRIVER.get_or_init(|| {
        let start = || -> io::Result<Driver> {
            system::use_fine_timers();
            let poll = mio::Poll::new()?;
            let driver = Driver {
                ready: Mutex::default(),
                jobs: Mutex::default(),
                watchdog: Watchdog::default(),
                asleep: AtomicBool::new(false),
                waker: mio::Waker::new(poll.registry(), WOKEN)?,
                registry: poll.registry().try_clone()?,
                sockets: Mutex::default(),
                next_socket: AtomicUsize::new(0),
                timers: Mutex::default(),
                next_timer: AtomicU64::new(0),
                poll: Mutex::new(poll),
            };
            start_thread("quic", Driver::run)?;
            start_thread("watchdog", |it| {
                it.watchdog.watch(|| start_thread("quic", Driver::run).is_ok())
            })?;
            Ok(driver)
        };
        start().map_err(|error| error.kind())
    });
    started.as_ref().map_err(|kind| (*kind).into())
}

fn start_thread(name: &str, run: fn(&Driver)) -> io::Result<()> {
    let run = move || DRIVER.wait().iter().for_each(run);
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Whether the caller runs in a task of the event loop, and so must leave work of unknown length to [`spawn_job`].
#[inline]
pub(crate) fn is_event_loop() -> bool {
    IS_EVENT_LOOP.get()
}

/// For how long the event loop has stood still, if it is stalled. A running node always has a timer, which is then overdue.
pub(crate) fn stalled_for() -> Option<Duration> {
    let (due, _) = *driver().ok()?.timers.lock().first_key_value()?.0;
    Some(due.elapsed()).filter(|it| *it >= STALL_TIME)
}

/// Runs `job` on the event loop's thread after the tasks that are ready. It may take any time.
pub(crate) fn spawn_job(job: impl FnOnce() + Send + 'static) {
    if let Ok(driver) = driver() {
        driver.jobs.lock().push_back(Box::new(job));
        driver.notify();
    }
}

/// Runs a task on the thread of QUIC.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    start(Box::pin(future), false);
}

/// The same for one that any thread may run, as it only moves bytes and never calls a node's handler.
pub(super) fn spawn_portable(future: Pin<Box<dyn Future<Output = ()> + Send>>) {
    start(future, true);
}

fn start(future: Pin<Box<dyn Future<Output = ()> + Send>>, is_portable: bool) {
    match driver() {
        Ok(driver) => {
            let (future, queued) = (Mutex::new(Some(future)), AtomicBool::new(true));
            driver.enqueue(Arc::new(Task { future, queued, is_portable }));
        }
        // A node without it has not come so far as to have tasks.
        Err(error) => log::error!("cannot start the QUIC thread: {error}"),
    }
}

struct Task {
    future: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    /// Whether it stands in the line.
    queued: AtomicBool,
    /// Whether any thread may run it.
    is_portable: bool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::SeqCst)
            && let Ok(driver) = driver()
        {
            driver.enqueue(Arc::clone(self));
        }
    }
}

impl Task {
    fn run(self: Arc<Self>) {
        // Who wakes it from here on has it run again.
        self.queued.store(false, Ordering::SeqCst);
        let waker = Waker::from(Arc::clone(&self));
        let mut future = self.future.lock();
        let Some(running) = future.as_mut() else { return };
        let mut context = Context::from_waker(&waker);
        let poll = || running.as_mut().poll(&mut context);
        // It is dropped in either case, so nobody sees what a panic has left.
        if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(poll)) {
            return;
        }
        *future = None;
    }
}

impl Driver {
    fn enqueue(&self, task: Arc<Task>) {
        self.ready.lock().push(task);
        self.notify();
    }

    fn notify(&self) {
        match CORKS.get() {
            0 => self.rouse(),
            _ => HAS_ENQUEUED.set(true),
        }
    }

    /// Runs portable tasks in place of the thread while that sleeps, and wakes it for what is left.
    fn stand_in(&self) {
        for _ in 0..STAND_IN_TASKS_MAX {
            let mut ready = self.ready.lock();
            if ready.is_empty() && self.jobs.lock().is_empty()
                || !self.asleep.load(Ordering::SeqCst)
            {
                return;
            }
            let Some(at) = ready.iter().position(|task| task.is_portable) else { break };
            let task = ready.remove(at);
            drop(ready);
            task.run();
        }
        self.rouse();
    }

    fn rouse(&self) {
        if self.asleep.swap(false, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            log::error!("cannot wake the QUIC thread: {error}");
        }
    }

    /// Runs the event loop until the watchdog has replaced this thread.
    fn run(&self) {
        IS_EVENT_LOOP.set(true);
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut ready = Vec::new();
        // For good: this thread looks at the line by itself.
        let _cork = Cork::new();
        loop {
            let timeout = self.doze();
            // Who is woken here finds this thread asleep, and may stand in for it.
            HAS_ENQUEUED.set(false);
            wake_deferred();
            if HAS_ENQUEUED.get() {
                self.rouse();
            }
            if let Err(error) = self.poll.lock().poll(&mut events, timeout)
                && error.kind() != ErrorKind::Interrupted
            {
                log::error!("the QUIC event loop failed: {error}; restart the node");
                return;
            }
            self.asleep.store(false, Ordering::SeqCst);
            for event in events.iter().filter(|event| event.token() != WOKEN) {
                let socket = self.sockets.lock().get(&event.token().0).and_then(Weak::upgrade);
                if let Some(socket) = socket {
                    socket.stir();
                }
            }
            self.fire();
            let mut deferred_rounds = 0;
            for _ in 0..ROUNDS_MAX {
                if !self.run_jobs() {
                    return;
                }
                std::mem::swap(&mut *self.ready.lock(), &mut ready);
                if ready.is_empty() {
                    break;
                }
                deferred_rounds += usize::from(DEFERRED.with_borrow(|it| !it.is_empty()));
                if deferred_rounds > DEFERRED_ROUNDS_MAX {
                    deferred_rounds = 0;
                    wake_deferred();
                }
                ready.drain(..).for_each(Task::run);
            }
        }
    }

    /// Returns whether this thread still has the event loop.
    fn run_jobs(&self) -> bool {
        if self.jobs.lock().is_empty() {
            return true;
        }
        IS_EVENT_LOOP.set(false);
        let has_loop = self.watchdog.run(|is_replaced| {
            let next = || if is_replaced() { None } else { self.jobs.lock().pop_front() };
            while let Some(job) = next() {
                // As a task, one that panics takes nobody along.
                let _ = catch_unwind(AssertUnwindSafe(job));
            }
        });
        IS_EVENT_LOOP.set(has_loop);
        has_loop
    }

    /// How long the thread may sleep; for ever if nothing limits it.
    fn doze(&self) -> Option<Duration> {
        self.asleep.store(true, Ordering::SeqCst);
        if !self.ready.lock().is_empty() || !self.jobs.lock().is_empty() {
            self.asleep.store(false, Ordering::SeqCst);
            return Some(Duration::ZERO);
        }
        let next = self.timers.lock().first_key_value().map(|((at, _), _)| *at);
        next.map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// Wakes those whose time has come.
    fn fire(&self) {
        let mut due = Vec::new();
        let mut timers = self.timers.lock();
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

/// Whether a socket has something to be read.
#[derive(Debug)]
pub(super) struct Readiness {
    number: usize,
    readable: AtomicBool,
    reader: Mutex<Option<Waker>>,
}

impl Readiness {
    /// Watches a socket, for as long as the value is kept.
    ///
    /// # Errors
    /// When the system does not watch it, or there is no thread for QUIC.
    pub(super) fn of(socket: &mut UdpSocket) -> io::Result<Arc<Self>> {
        let driver = driver()?;
        let number = driver.next_socket.fetch_add(1, Ordering::Relaxed);
        let readiness = Arc::new(Self {
            number,
            // Something may have come before it was watched.
            readable: AtomicBool::new(true),
            reader: Mutex::default(),
        });
        driver.sockets.lock().insert(number, Arc::downgrade(&readiness));
        // Only for reading: with each packet sent, a socket says again that it can be written.
        driver.registry.register(socket, Token(number), Interest::READABLE)?;
        Ok(readiness)
    }

    fn stir(&self) {
        self.readable.store(true, Ordering::SeqCst);
        let reader = self.reader.lock().take();
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Waits until the socket may have something.
    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        if self.readable.load(Ordering::SeqCst) {
            return Poll::Ready(());
        }
        let mut reader = self.reader.lock();
        if reader.as_ref().is_none_or(|reader| !reader.will_wake(cx.waker())) {
            *reader = Some(cx.waker().clone());
        }
        drop(reader);
        // What came in between has found no waker.
        if self.readable.load(Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Says that everything is about to be read: what comes from now on is told of.
    pub(super) fn reading(&self) {
        self.readable.store(false, Ordering::SeqCst);
    }

    /// Says that there was more than could be read at once.
    pub(super) fn has_more(&self) {
        self.readable.store(true, Ordering::SeqCst);
    }
}

impl Drop for Readiness {
    fn drop(&mut self) {
        if let Ok(driver) = driver() {
            driver.sockets.lock().remove(&self.number);
        }
    }
}

/// Waits for the next multiple of `period` on a clock that the whole process shares, so that periodic tasks wake together.
pub(crate) fn tick(period: Duration) -> Alarm {
    static EPOCH: OnceLock<Instant> = OnceLock::new();
    let (epoch, now) = (*EPOCH.get_or_init(Instant::now), Instant::now());
    let past = (now - epoch).as_nanos() % period.as_nanos();
    Alarm::new(now + period - Duration::from_nanos_u128(past))
}

/// A timer on the thread of QUIC. One of async-io costs about ten wake-ups of its thread.
///
/// A connection moves its timer with almost every packet, so a move to a slightly later time is only noted: the alarm
/// fires at the old one, sees that it is early, and is armed again.
#[derive(Debug)]
pub(crate) struct Alarm {
    /// When it should fire.
    at: Instant,
    /// When it will be looked at, never after `at`, and by whom.
    armed: Option<((Instant, u64), Waker)>,
}

impl Alarm {
    pub(crate) fn new(at: Instant) -> Self {
        Self { at, armed: None }
    }

    /// Moves it to another time; it must be polled again afterwards.
    pub(super) fn move_to(&mut self, at: Instant) {
        self.at = at;
    }

    fn disarm(&mut self, driver: &Driver) {
        if let Some((key, _)) = self.armed.take() {
            driver.timers.lock().remove(&key);
        }
    }
}

impl Future for Alarm {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Ok(driver) = driver() else { return Poll::Pending };
        let now = Instant::now();
        if now >= self.at {
            self.disarm(driver);
            return Poll::Ready(());
        }
        let at = self.at;
        let is_good = self.armed.as_ref().is_some_and(|((armed, _), waker)| {
            *armed > now
                && (*armed..*armed + EARLY_MAX).contains(&at)
                && waker.will_wake(cx.waker())
        });
        if !is_good {
            self.disarm(driver);
            let key = (at, driver.next_timer.fetch_add(1, Ordering::Relaxed));
            let waker = cx.waker().clone();
            let mut timers = driver.timers.lock();
            timers.insert(key, waker.clone());
            let is_first = timers.first_key_value().is_some_and(|(first, _)| *first == key);
            drop(timers);
            self.armed = Some((key, waker));
            if is_first {
                driver.rouse();
            }
        }
        Poll::Pending
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if self.armed.is_some()
            && let Ok(driver) = driver()
        {
            self.disarm(driver);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// However a timer is moved about, it fires once its last time has come, and not before.
    #[test]
    fn a_timer_fires_at_the_last_time_it_was_given() {
        async_std::task::block_on(async {
            let start = Instant::now();
            let at = |millis| start + Duration::from_millis(millis);
            let mut alarm = Alarm::new(at(5));
            std::future::poll_fn(|cx| {
                assert!(Pin::new(&mut alarm).poll(cx).is_pending());
                Poll::Ready(())
            })
            .await;
            for millis in [40, 20, 60, 30] {
                alarm.move_to(at(millis));
            }
            (&mut alarm).await;
            assert!(Instant::now() >= at(30));
            // Used again after it fired, sooner and later.
            for millis in [35, 50] {
                alarm.move_to(at(millis));
                (&mut alarm).await;
                assert!(Instant::now() >= at(millis));
            }
        });
    }

    /// Each job blocks until all later ones and a task with a timer have run.
    #[test]
    fn the_event_loop_goes_on_while_jobs_block() {
        let (done, finished) = std::sync::mpsc::channel();
        let gate = Arc::new(std::sync::Barrier::new(4));
        for _ in 0..3 {
            let (gate, done) = (Arc::clone(&gate), done.clone());
            spawn_job(move || {
                gate.wait();
                done.send(is_event_loop()).unwrap();
            });
        }
        spawn(async move {
            Alarm::new(Instant::now() + Duration::from_millis(10)).await;
            assert!(is_event_loop());
            spawn_job(move || _ = gate.wait());
        });
        for _ in 0..3 {
            assert_eq!(finished.recv_timeout(Duration::from_secs(20)), Ok(false));
        }
    }

    /// Story: whatever is started under a cork runs, and a task that is not portable on the thread of QUIC only.
    #[test]
    fn a_cork_loses_no_task() {
        let (ran, heard) = std::sync::mpsc::channel();
        for round in 0..2_000 {
            let count = 1 + round % (2 * STAND_IN_TASKS_MAX);
            let cork = Cork::new();
            for number in 0..count {
                let (ran, is_portable) = (ran.clone(), number != round % 50);
                let task = async move {
                    futures_lite::future::yield_now().await;
                    ran.send(is_portable || thread::current().name() == Some("quic")).unwrap();
                };
                start(Box::pin(task), is_portable);
            }
            drop(cork);
            for _ in 0..count {
                assert_eq!(heard.recv_timeout(Duration::from_secs(20)), Ok(true));
            }
        }
    }

    /// Story: who is to be woken afterwards is so once, with the last cork; also by a task on the thread of QUIC.
    #[test]
    fn the_last_cork_wakes_once() {
        struct Bell(std::sync::mpsc::Sender<()>);
        impl Wake for Bell {
            fn wake(self: Arc<Self>) {
                self.0.send(()).unwrap();
            }
        }
        let (bell, rung) = std::sync::mpsc::channel();
        let waker = Waker::from(Arc::new(Bell(bell)));
        let (outer, inner) = (Cork::new(), Cork::new());
        (0..3).for_each(|_| Cork::wake_afterwards(&waker));
        drop(inner);
        assert_eq!(rung.try_iter().count(), 0);
        drop(outer);
        assert_eq!(rung.try_iter().count(), 1);
        Cork::wake_afterwards(&waker);
        assert_eq!(rung.try_iter().count(), 1);
        spawn(async move { Cork::wake_afterwards(&waker) });
        assert_eq!(rung.recv_timeout(Duration::from_secs(20)), Ok(()));
    }

    /// Story: tasks on the thread and threads outside wake each other many times, and no wake is lost;
    /// one task that panics takes nobody along.
    #[test]
    fn no_wake_is_lost() {
        let (to_task, from_test) = async_std::channel::bounded::<u32>(1);
        let (to_test, from_task) = async_std::channel::bounded::<u32>(1);
        spawn(async { panic!("on purpose") });
        spawn(async move {
            while let Ok(number) = from_test.recv().await {
                // Through a second task, so that wakes within the thread are shown as well.
                let to_test = to_test.clone();
                spawn(async move { to_test.send(number + 1).await.unwrap() });
            }
        });
        async_std::task::block_on(async {
            for number in 0..5_000 {
                to_task.send(number).await.unwrap();
                let heard = async_std::future::timeout(Duration::from_secs(20), from_task.recv());
                assert_eq!(heard.await.expect("a wake was lost"), Ok(number + 1));
            }
        });
    }
}
