//! Connections of the HTTP door, and what bounds them.
//!
//! A connection has a lease: it ends when that runs out, whatever it is doing. A transfer of a backup
//! renews it with each piece that gets through. Closing the door ends all leases within a second, so
//! that no client who stays connected keeps a closed node in memory.
//!
//! Where there are as many connections as may be, the one that has asked for nothing the longest makes
//! room for the next: whoever only holds connections keeps nobody out.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_io::Timer;
use async_std::future::timeout;
use async_std::io::{ReadExt, WriteExt};
use async_std::net::{TcpListener, TcpStream};
use async_std::task;
use event_listener::Event as Signal;
use futures_lite::future;
use http_body_util::Either;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use smol_hyper::rt::{FuturesIo, SmolTimer};

use super::dashboard::Dashboard;
use super::{CLOSE_TIME_MAX, HttpAccess, answer};
use crate::lock::Mutex;
use crate::net::wait;
use crate::server::{Cluster, Node};

/// The most connections at once: a monitor, a few browsers, and some to spare.
const CONNECTIONS_MAX: usize = 256;

/// How many more are told at a time that there are too many; beyond these they are just closed.
const REFUSALS_MAX: usize = 64;

/// How long somebody is told that there are too many.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(1);

/// How long the head of a request may take, and how long a connection may wait for the next one.
const HEAD_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a connection may last, idle or not; whoever needs longer connects again.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);

/// How long a transfer may go without a byte getting through.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The most bytes of a request's head.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// How many backups and lists of orphans may be taken at the same time: each holds a slice of them.
const TRANSFERS_MAX: usize = 8;

/// How many dashboards may be open: a class, with connections left for everything else.
const VIEWERS_MAX: usize = CONNECTIONS_MAX / 2;

/// What the connections of a door share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) access: HttpAccess,
    pub(super) dashboard: Dashboard,
    /// The answer at `/invitation`.
    pub(super) invitation: OnceLock<serde_json::Value>,
    open: Arc<AtomicUsize>,
    viewers: Arc<AtomicUsize>,
    refusals: Arc<AtomicUsize>,
    transfers: Arc<AtomicUsize>,
    restores: Arc<AtomicUsize>,
    /// Connections that wait for a request, the one that has waited the longest first.
    idle: Mutex<VecDeque<Arc<Lease>>>,
    closing: AtomicBool,
    /// Told when the door closes, and when a connection of a closing one has ended.
    changed: Signal,
}

/// One of a bounded number, until it is dropped.
#[derive(Debug)]
pub(super) struct Place(Arc<AtomicUsize>);

/// How long a connection may go on.
#[derive(Debug)]
pub(super) struct Lease {
    until: Mutex<Instant>,
    /// Told when that is sooner than it was.
    ended: Signal,
}

impl Place {
    fn take(of: &Arc<AtomicUsize>, most: usize) -> Option<Self> {
        let place = Self(Arc::clone(of));
        // Given back by dropping it, if that was one too many.
        (of.fetch_add(1, Ordering::AcqRel) < most).then_some(place)
    }

    /// One more than there may be, as another is about to be given back.
    fn take_over(of: &Arc<AtomicUsize>) -> Self {
        of.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(of))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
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

    async fn ends(&self) {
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
    fn rests(&self, lease: &Arc<Lease>) {
        self.idle.lock().push_back(Arc::clone(lease));
    }

    /// A connection waits for no request any more.
    fn wakes(&self, lease: &Arc<Lease>) {
        self.idle.lock().retain(|idle| !Arc::ptr_eq(idle, lease));
    }

    /// Ends the connection that has waited for a request the longest, if there is any that does.
    fn make_room(&self) -> bool {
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

/// Takes connections until the door closes.
pub(super) async fn accept(node: Node, listener: TcpListener, shared: Arc<Shared>) {
    loop {
        let closes = async {
            shared.closes().await;
            None
        };
        let Some(accepted) = future::or(closes, async { Some(listener.accept().await) }).await
        else {
            return;
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of descriptors, most likely: others have to close first.
                log::warn!("http: cannot accept a connection: {error}");
                task::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let place = Place::take(&shared.open, CONNECTIONS_MAX)
            .or_else(|| shared.make_room().then(|| Place::take_over(&shared.open)));
        let Some(place) = place else {
            if let Some(place) = Place::take(&shared.refusals, REFUSALS_MAX) {
                task::spawn(async move {
                    // Whoever does not listen is not told.
                    let _ = timeout(REFUSAL_TIME_MAX, refuse(stream)).await;
                    drop(place);
                });
            }
            continue;
        };
        let lease = Arc::new(Lease::new());
        shared.rests(&lease);
        let (node, shared) = (node.clone(), Arc::clone(&shared));
        task::spawn(async move {
            serve(node, stream, from, &shared, &lease).await;
            shared.wakes(&lease);
            drop(place);
            shared.changed.notify(usize::MAX);
        });
        // Who has come may read its request before others come that need room.
        task::yield_now().await;
    }
}

/// Says that there are too many connections.
async fn refuse(mut stream: TcpStream) {
    let why =
        format!("there are {CONNECTIONS_MAX} connections already: close some, or try again\n");
    let answer = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Content-Length: {}\r\nRetry-After: 1\r\nConnection: close\r\n\r\n{why}",
        why.len()
    );
    if stream.write_all(answer.as_bytes()).await.is_err() {
        return;
    }
    if stream.shutdown(std::net::Shutdown::Write).is_err() {
        return;
    }
    // A request that was not read would have the system take the answer back.
    let mut request = [0; 1024];
    while stream.read(&mut request).await.is_ok_and(|count| count > 0) {}
}

async fn serve(
    node: Node,
    stream: TcpStream,
    from: SocketAddr,
    shared: &Arc<Shared>,
    lease: &Arc<Lease>,
) {
    let caller = answer::Caller {
        source: from.ip(),
        destination: stream.local_addr().ok().map(|address| address.ip()),
        shared: Arc::clone(shared),
        lease: Arc::clone(lease),
    };
    let service = service_fn(move |request| {
        let (node, caller) = (node.clone(), caller.clone());
        async move {
            caller.shared.wakes(&caller.lease);
            let answer = answer::answer(&node, &caller, request).await;
            // Else a transfer is under way from now on.
            if matches!(answer.body(), Either::Left(_)) {
                caller.shared.rests(&caller.lease);
            }
            Ok::<_, Infallible>(answer)
        }
    });
    let connection = http1::Builder::new()
        .timer(SmolTimer::new())
        .header_read_timeout(HEAD_TIME_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(FuturesIo::new(stream), service);
    let mut connection = pin!(connection);
    let closes = async {
        shared.closes().await;
        None
    };
    let runs_out = async {
        lease.ends().await;
        log::debug!("http: closed a connection of {from} that lasted too long, or made room");
        Some(Ok(()))
    };
    let served = async { Some(connection.as_mut().await) };
    let ended = future::or(closes, future::or(runs_out, served)).await;
    let ended = match ended {
        Some(ended) => ended,
        None => {
            connection.as_mut().graceful_shutdown();
            timeout(CLOSE_TIME_MAX, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        log::debug!("http: a connection of {from} ended with an error: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::super::HttpDoor;
    use super::*;
    use crate::net::NodeIdentity;
    use crate::server::NodeConfig;

    async fn ask(address: SocketAddr, path: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    async fn answer(mut stream: TcpStream) -> String {
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    async fn until(is_so: impl Fn() -> bool) {
        let waits = async {
            while !is_so() {
                Timer::after(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(60), waits).await.unwrap();
    }

    /// Story: there are as many connections as may be, and nearly all ask for nothing. Whoever comes with a question
    /// is answered, and so is who had asked before.
    #[test]
    fn idle_connections_make_room() {
        task::block_on(async {
            let config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
            let node = Node::start(config).await.unwrap();
            let door = HttpDoor::open(node, ([127, 0, 0, 1], 0).into()).await.unwrap();
            // Nobody is there to agree with, so this waits as long as it may.
            let busy = ask(door.address(), "/agreement?within=1s").await;
            let shared = &door.shared;
            let open = || shared.open.load(Ordering::Acquire);
            until(|| open() == 1 && shared.idle.lock().is_empty()).await;
            let mut idle = Vec::new();
            for _ in 0..CONNECTIONS_MAX + 10 {
                idle.push(TcpStream::connect(door.address()).await.unwrap());
            }
            let said = answer(ask(door.address(), "/health").await).await;
            assert!(said.starts_with("HTTP/1.1 200"), "{said}");
            let said = answer(busy).await;
            assert!(said.starts_with("HTTP/1.1 200"), "{said}");
            until(|| open() <= CONNECTIONS_MAX).await;
        });
    }
}
