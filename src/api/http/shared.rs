//! What the connections of a listener share, and who is calling.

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

/// Who asks.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub(super) source: IpAddr,
    /// The address that it connected to.
    pub(super) destination: Option<IpAddr>,
    pub(super) shared: Arc<Shared>,
    pub(super) lease: Arc<Lease>,
}

impl Caller {
    /// Whether it runs on this machine.
    pub(super) fn is_local(&self) -> bool {
        Some(self.source) == self.destination || is_own_address(self.source)
    }
}

/// What the connections of a listener share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) access: HttpAccess,
    pub(super) dashboard: Dashboard,
    /// The answer at `/invitation`.
    pub(super) invitation: OnceLock<serde_json::Value>,
    /// Told when `quorumor invite` needs the port of the node's own invitation.
    pub(super) invitation_replaced: Signal,
    pub(super) open: Arc<AtomicUsize>,
    viewers: Arc<AtomicUsize>,
    pub(super) refusals: Arc<AtomicUsize>,
    transfers: Arc<AtomicUsize>,
    restores: Arc<AtomicUsize>,
    /// Connections that wait for a request, the one that has waited the longest first.
    pub(super) idle: Mutex<VecDeque<Arc<Lease>>>,
    closing: AtomicBool,
    /// Told when the listener closes, and when a connection of a closing one has ended.
    pub(super) changed: Signal,
}

/// How long a connection may go on.
#[derive(Debug)]
pub(super) struct Lease {
    until: Mutex<Instant>,
    /// Told when that is sooner than it was.
    ended: Signal,
}

impl Lease {
    pub(super) fn new() -> Self {
        Self { until: Mutex::new(Instant::now() + CONNECTION_TIME_MAX), ended: Signal::new() }
    }

    /// Goes on, since something has got through: never for less than was left.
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

    /// A place among those who take a backup or a list of orphans.
    pub(super) fn transfer(&self) -> Option<Place> {
        Place::take(&self.transfers, TRANSFERS_MAX)
    }

    /// A place for a dashboard's event stream.
    pub(super) fn viewer(&self) -> Option<Place> {
        Place::take(&self.viewers, VIEWERS_MAX)
    }

    /// The place of the one who restores: two at once would only be in each other's way.
    pub(super) fn restore(&self) -> Option<Place> {
        Place::take(&self.restores, 1)
    }

    /// A connection waits for a request from now on.
    pub(super) fn rests(&self, lease: &Arc<Lease>) {
        self.idle.lock().push_back(Arc::clone(lease));
    }

    /// A connection waits for no request any more.
    pub(super) fn wakes(&self, lease: &Arc<Lease>) {
        self.idle.lock().retain(|idle| !Arc::ptr_eq(idle, lease));
    }

    /// Ends the connection that has waited for a request the longest, if there is any that does.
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

    /// Waits until there is no connection any more, but no longer than this.
    pub(super) async fn emptied(&self, most: Duration) {
        let emptied = wait::until(&self.changed, || self.open.load(Ordering::Acquire) == 0);
        // Those that are left end by themselves.
        let _ = timeout(most, emptied).await;
    }
}

/// How long a connection may last, idle or not; whoever needs longer connects again.
pub(super) const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);

/// How long a transfer may go without a byte getting through.
pub(super) const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// How many backups and lists of orphans may be taken at the same time: each holds a slice of them.
pub(super) const TRANSFERS_MAX: usize = 8;

/// How many dashboards may be open: a class, with connections left for everything else.
pub(super) const VIEWERS_MAX: usize = CONNECTIONS_MAX / 2;

/// One of a bounded number, until it is dropped.
#[derive(Debug)]
pub(super) struct Place(Arc<AtomicUsize>);

impl Place {
    pub(super) fn take(of: &Arc<AtomicUsize>, most: usize) -> Option<Self> {
        let place = Self(Arc::clone(of));
        // Given back by dropping it, if that was one too many.
        (of.fetch_add(1, Ordering::AcqRel) < most).then_some(place)
    }

    /// One more than there may be, as another is about to be given back.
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

/// The most connections at once: a monitor, a few browsers, and some to spare.
pub(super) const CONNECTIONS_MAX: usize = 256;
