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
    /// Notified when `quorumor invite` asks the node to end the invitation that `--create` opened, to free its TCP
    /// port.
    pub(super) invitation_replaced: Signal,
    /// The number of open connections. This counter and the next four are incremented by taking a `HttpPermit`.
    pub(super) connection_count: Arc<AtomicUsize>,
    /// The number of the dashboards' event streams and timeline requests.
    viewer_count: Arc<AtomicUsize>,
    /// The number of connections over the limit that are being sent a 503.
    pub(super) refusal_count: Arc<AtomicUsize>,
    download_count: Arc<AtomicUsize>,
    restore_count: Arc<AtomicUsize>,
    /// The connections that are waiting for a request, longest idle first.
    pub(super) idle_leases: Mutex<VecDeque<Arc<Lease>>>,
    is_closing: AtomicBool,
    /// Notified when the listener starts closing, and when a connection ends.
    pub(super) close_signal: Signal,
}

/// The renewable deadline at which a connection is closed.
#[derive(Debug)]
pub(super) struct Lease {
    deadline: Mutex<Instant>,
    /// Notified when the lease is revoked before its deadline.
    revoked: Signal,
}

impl Lease {
    pub(super) fn new() -> Self {
        Self { deadline: Mutex::new(Instant::now() + CONNECTION_TIME_MAX), revoked: Signal::new() }
    }

    /// Extends the lease after the connection has made progress. Never shortens it.
    pub(super) fn renew(&self) {
        let mut deadline = self.deadline.lock();
        *deadline = (*deadline).max(Instant::now() + STALL_TIME_MAX);
    }

    fn revoke(&self) {
        *self.deadline.lock() = Instant::now();
        self.revoked.notify(usize::MAX);
    }

    /// Completes when the deadline has passed or the lease is revoked.
    pub(super) async fn expired(&self) {
        loop {
            let revoked = self.revoked.listen();
            let deadline = *self.deadline.lock();
            if deadline <= Instant::now() {
                return;
            }
            let timer = async {
                Timer::at(deadline).await;
            };
            future::or(revoked, timer).await;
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
            connection_count: Arc::default(),
            viewer_count: Arc::default(),
            refusal_count: Arc::default(),
            download_count: Arc::default(),
            restore_count: Arc::default(),
            idle_leases: Mutex::new(VecDeque::new()),
            is_closing: AtomicBool::new(false),
            close_signal: Signal::new(),
        }
    }

    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Release);
        self.close_signal.notify(usize::MAX);
    }

    /// Acquires a permit for a bulk download, such as a backup or the list of orphans.
    pub(super) fn download_permit(&self) -> Option<HttpPermit> {
        HttpPermit::try_acquire(&self.download_count, DOWNLOADS_MAX)
    }

    /// Acquires a permit for a dashboard's event stream or timeline request.
    pub(super) fn viewer_permit(&self) -> Option<HttpPermit> {
        HttpPermit::try_acquire(&self.viewer_count, VIEWERS_MAX)
    }

    /// Acquires the only permit to restore. Two concurrent restores would only interfere with each other.
    pub(super) fn restore_permit(&self) -> Option<HttpPermit> {
        HttpPermit::try_acquire(&self.restore_count, 1)
    }

    /// Marks a connection as waiting for a request, which allows it to be evicted.
    pub(super) fn mark_idle(&self, lease: &Arc<Lease>) {
        self.idle_leases.lock().push_back(Arc::clone(lease));
    }

    /// Removes a connection from the idle list.
    pub(super) fn unmark_idle(&self, lease: &Arc<Lease>) {
        self.idle_leases.lock().retain(|idle| !Arc::ptr_eq(idle, lease));
    }

    /// Closes the connection that has been idle longest. Returns `false` if none is idle.
    pub(super) fn evict_idle(&self) -> bool {
        let longest_idle = self.idle_leases.lock().pop_front();
        longest_idle.inspect(|lease| lease.revoke()).is_some()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    pub(super) async fn wait_for_close(&self) {
        wait::until(&self.close_signal, || self.is_closing()).await;
    }

    /// Waits until all connections have closed, or the given time has passed.
    pub(super) async fn wait_for_connections(&self, time_max: Duration) {
        let drained =
            wait::until(&self.close_signal, || self.connection_count.load(Ordering::Acquire) == 0);
        // Any remaining connections close on their own.
        let _ = timeout(time_max, drained).await;
    }
}

/// A connection's first deadline, whether it is idle or not. Only streamed responses and restores extend it, by
/// `Lease::renew`; any other client must reconnect.
pub(super) const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);

/// How far ahead `Lease::renew` sets the deadline. A transfer that has outlasted the first deadline may stall for this
/// long.
pub(super) const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The maximum number of concurrent bulk downloads: backups, lists of orphans or conflicts, and applying orphans. Each
/// holds one chunk in memory, except that a list of conflicts is collected whole.
pub(super) const DOWNLOADS_MAX: usize = 8;

/// How many dashboards may be open: enough for a classroom, while leaving connections for other requests.
pub(super) const VIEWERS_MAX: usize = CONNECTIONS_MAX / 2;

/// One unit of a bounded counter, like a semaphore permit. Dropping it releases the unit.
#[derive(Debug)]
pub(super) struct HttpPermit(Arc<AtomicUsize>);

impl HttpPermit {
    pub(super) fn try_acquire(counter: &Arc<AtomicUsize>, limit: usize) -> Option<Self> {
        let permit = Self(Arc::clone(counter));
        // If the limit is exceeded, dropping the permit undoes the increment.
        (counter.fetch_add(1, Ordering::AcqRel) < limit).then_some(permit)
    }

    /// Acquires a permit regardless of the limit. Use it only when another permit is about to be released.
    pub(super) fn acquire_over_limit(counter: &Arc<AtomicUsize>) -> Self {
        counter.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(counter))
    }
}

impl Drop for HttpPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The maximum number of connections: enough for a monitor and a few browsers, with some to spare.
pub(super) const CONNECTIONS_MAX: usize = 256;
