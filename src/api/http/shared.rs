//! The state that the connections of an HTTP listener share: concurrency limits, connection deadlines and the shutdown
//! signal.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_io::Timer;
use async_std::future::timeout;
use event_listener::Event as Signal;
use futures_lite::future;

use super::HttpAccess;
use super::access::is_own_address;
use super::dashboard::Dashboard;
use crate::lock::Mutex;
use crate::net::wait;
use crate::server::Cluster;

/// The client of one connection, with the state that its request handlers need.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub(super) source: IpAddr,
    /// The local address that the client connected to.
    pub(super) destination: Option<IpAddr>,
    pub(super) shared: Arc<Shared>,
    pub(super) lease: Arc<Lease>,
}

impl Caller {
    /// Whether the client runs on this machine.
    pub(super) fn is_local(&self) -> bool {
        Some(self.source) == self.destination || is_own_address(self.source)
    }
}

/// The state that all connections of a listener share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) access: HttpAccess,
    pub(super) dashboard: Dashboard,
    /// The response body of `/invitation`.
    pub(super) invitation: OnceLock<serde_json::Value>,
    /// Notified when `quorumor invite` needs the port of the node's own invitation.
    pub(super) invitation_replaced: Signal,
    /// The number of open connections. This counter and the next four are incremented by taking a `Place`.
    pub(super) open: Arc<AtomicUsize>,
    viewers: Arc<AtomicUsize>,
    pub(super) refusals: Arc<AtomicUsize>,
    transfers: Arc<AtomicUsize>,
    restores: Arc<AtomicUsize>,
    /// The connections that are waiting for a request, longest idle first.
    pub(super) idle: Mutex<VecDeque<Arc<Lease>>>,
    closing: AtomicBool,
    /// Notified when the listener starts closing, and when a connection ends.
    pub(super) changed: Signal,
}

/// The renewable deadline at which a connection is closed.
#[derive(Debug)]
pub(super) struct Lease {
    until: Mutex<Instant>,
    /// Notified when the lease is revoked before its deadline.
    ended: Signal,
}

impl Lease {
    pub(super) fn new() -> Self {
        Self { until: Mutex::new(Instant::now() + CONNECTION_TIME_MAX), ended: Signal::new() }
    }

    /// Extends the lease after the connection has made progress. Never shortens it.
    pub(super) fn renew(&self) {
        let mut until = self.until.lock();
        *until = (*until).max(Instant::now() + STALL_TIME_MAX);
    }

    fn end(&self) {
        *self.until.lock() = Instant::now();
        self.ended.notify(usize::MAX);
    }

    pub(super) async fn ends(&self) {
        loop {
            let ended = self.ended.listen();
            let until = *self.until.lock();
            if until <= Instant::now() {
                return;
            }
            let runs_out = async {
                Timer::at(until).await;
            };
            future::or(ended, runs_out).await;
        }
    }
}

impl Shared {
    pub(super) fn new(access: HttpAccess, cluster: Cluster) -> Self {
        Self {
            access,
            dashboard: Dashboard::new(cluster),
            invitation: OnceLock::new(),
            invitation_replaced: Signal::new(),
            open: Arc::default(),
            viewers: Arc::default(),
            refusals: Arc::default(),
            transfers: Arc::default(),
            restores: Arc::default(),
            idle: Mutex::new(VecDeque::new()),
            closing: AtomicBool::new(false),
            changed: Signal::new(),
        }
    }

    pub(super) fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.changed.notify(usize::MAX);
    }

    /// Acquires a permit for a bulk download, such as a backup or the list of orphans.
    pub(super) fn transfer(&self) -> Option<Place> {
        Place::take(&self.transfers, TRANSFERS_MAX)
    }

    /// Acquires a permit for a dashboard's event stream.
    pub(super) fn viewer(&self) -> Option<Place> {
        Place::take(&self.viewers, VIEWERS_MAX)
    }

    /// Acquires the only permit to restore. Two concurrent restores would only interfere with each other.
    pub(super) fn restore(&self) -> Option<Place> {
        Place::take(&self.restores, 1)
    }

    /// Marks a connection as waiting for a request, which allows it to be evicted.
    pub(super) fn rests(&self, lease: &Arc<Lease>) {
        self.idle.lock().push_back(Arc::clone(lease));
    }

    /// Removes a connection from the idle list.
    pub(super) fn wakes(&self, lease: &Arc<Lease>) {
        self.idle.lock().retain(|idle| !Arc::ptr_eq(idle, lease));
    }

    /// Closes the connection that has been idle longest. Returns `false` if none is idle.
    pub(super) fn make_room(&self) -> bool {
        let idlest = self.idle.lock().pop_front();
        idlest.inspect(|lease| lease.end()).is_some()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    pub(super) async fn closes(&self) {
        wait::until(&self.changed, || self.is_closing()).await;
    }

    /// Waits until all connections have closed, or the given time has passed.
    pub(super) async fn emptied(&self, most: Duration) {
        let emptied = wait::until(&self.changed, || self.open.load(Ordering::Acquire) == 0);
        // Any remaining connections close on their own.
        let _ = timeout(most, emptied).await;
    }
}

/// How long a connection may last, idle or not. A client that needs longer must reconnect.
pub(super) const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);

/// How long a transfer may go without progress.
pub(super) const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The maximum number of concurrent bulk downloads (backups, lists of orphans). Each holds one chunk in memory.
pub(super) const TRANSFERS_MAX: usize = 8;

/// How many dashboards may be open: enough for a classroom, while leaving connections for other requests.
pub(super) const VIEWERS_MAX: usize = CONNECTIONS_MAX / 2;

/// One unit of a bounded counter, like a semaphore permit. Dropping it releases the unit.
#[derive(Debug)]
pub(super) struct Place(Arc<AtomicUsize>);

impl Place {
    pub(super) fn take(of: &Arc<AtomicUsize>, most: usize) -> Option<Self> {
        let place = Self(Arc::clone(of));
        // If the limit is exceeded, dropping the permit undoes the increment.
        (of.fetch_add(1, Ordering::AcqRel) < most).then_some(place)
    }

    /// Acquires a permit regardless of the limit. Use it only when another permit is about to be released.
    pub(super) fn take_over(of: &Arc<AtomicUsize>) -> Self {
        of.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(of))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The maximum number of connections: enough for a monitor and a few browsers, with some to spare.
pub(super) const CONNECTIONS_MAX: usize = 256;
