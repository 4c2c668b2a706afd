//! Accepts and serves HTTP connections, and limits their number and lifetime.
//!
//! Each connection has a *lease*, a deadline at which it is closed whatever it is doing. A streamed download, an upload
//! of a backup and a dashboard's event stream renew the lease with every chunk. Closing the listener ends all
//! connections within a second, so that a client that stays connected cannot keep a closed node in memory.
//!
//! At the connection limit, a new connection evicts the one that has been idle longest. Idle connections therefore
//! cannot lock other clients out.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_std::future::timeout;
use async_std::io::{ReadExt, WriteExt};
use async_std::net::{TcpListener, TcpStream};
use futures_lite::future;
use http_body_util::Either;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use smol_hyper::rt::{FuturesIo, SmolTimer};

use super::shared::{CONNECTIONS_MAX, Caller, HttpPermit, Lease, Shared};
use super::{CLOSE_TIME_MAX, routes};
use crate::server::Node;
use crate::system::{self, ClientFile};
use crate::task;

/// How many connections over the limit may be receiving a 503 at once. Further ones are closed without a response.
const REFUSALS_MAX: usize = 64;

/// The timeout for sending a 503 to a connection over the limit.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(1);

/// The timeout for receiving a request's head, including the idle time before the request.
const HEAD_TIME_MAX: Duration = Duration::from_secs(10);

/// The maximum size of a request's head.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// The pause after a failed `accept`.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// HTTP gets this fraction (1/n) of the file descriptors that are withheld from Redis clients.
const RESERVED_FILES_DIVISOR: usize = 4;

/// HTTP may borrow this fraction (1/n) of the file descriptors that are meant for Redis clients.
const BORROWED_FILES_DIVISOR: usize = 8;

/// Sending a 503 takes a file descriptor too, so concurrent refusals are limited to the connection limit divided by
/// this.
const CONNECTIONS_PER_REFUSAL: usize = 4;

/// Accepts connections until the listener closes.
pub(super) async fn accept(node: Node, listener: TcpListener, shared: Arc<Shared>) {
    loop {
        let listener_closing = async {
            shared.wait_for_close().await;
            None
        };
        let Some(accepted) =
            future::or(listener_closing, async { Some(listener.accept().await) }).await
        else {
            return;
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // The process is probably out of file descriptors. Wait for other connections to close.
                log::warn!("http: cannot accept a connection: {error}");
                task::sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            }
        };
        // HTTP has its own share of the reserved file descriptors. Once that is in use, it may borrow a few of those
        // that Redis clients leave unused.
        let own_files_max = system::reserved_files() / RESERVED_FILES_DIVISOR;
        let are_own_files_used = shared.connection_count.load(Ordering::Acquire) >= own_files_max;
        let borrowed_file = are_own_files_used.then(ClientFile::take).flatten();
        let borrowed_files_max = if borrowed_file.is_some() {
            system::client_files() / BORROWED_FILES_DIVISOR
        } else {
            0
        };
        let limit = CONNECTIONS_MAX.min(own_files_max + borrowed_files_max);
        let permit = HttpPermit::try_acquire(&shared.connection_count, limit).or_else(|| {
            shared.evict_idle().then(|| HttpPermit::acquire_over_limit(&shared.connection_count))
        });
        let Some(permit) = permit else {
            let refusals_max = REFUSALS_MAX.min(limit / CONNECTIONS_PER_REFUSAL);
            if let Some(permit) = HttpPermit::try_acquire(&shared.refusal_count, refusals_max) {
                task::spawn(async move {
                    // Give up on a client that does not read the response.
                    let _ = timeout(REFUSAL_TIME_MAX, refuse(stream, limit)).await;
                    drop(permit);
                });
            }
            continue;
        };
        let lease = Arc::new(Lease::new());
        shared.mark_idle(&lease);
        let (node, shared) = (node.clone(), Arc::clone(&shared));
        task::spawn(async move {
            serve(node, stream, from, &shared, &lease).await;
            shared.unmark_idle(&lease);
            drop((permit, borrowed_file));
            shared.close_signal.notify(usize::MAX);
        });
        // Let the new connection read its request before later connections can evict it as idle.
        task::yield_now().await;
    }
}

/// Responds with a 503 that says there are too many connections.
async fn refuse(mut stream: TcpStream, limit: usize) {
    let reason = format!("there are {limit} connections already: close some, or try again\n");
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Content-Length: {}\r\nRetry-After: 1\r\nConnection: close\r\n\r\n{reason}",
        reason.len()
    );
    if stream.write_all(response.as_bytes()).await.is_err() {
        return;
    }
    if stream.shutdown(std::net::Shutdown::Write).is_err() {
        return;
    }
    // Drain the request. Closing a socket with unread data resets the connection, which may discard the response.
    let mut request = [0; 1024];
    while stream.read(&mut request).await.is_ok_and(|count| count > 0) {}
}

/// Serves one connection until the client ends it, its lease ends or the listener closes.
async fn serve(
    node: Node,
    stream: TcpStream,
    from: SocketAddr,
    shared: &Arc<Shared>,
    lease: &Arc<Lease>,
) {
    let caller = Caller {
        source: from.ip(),
        destination: stream.local_addr().ok().map(|address| address.ip()),
        shared: Arc::clone(shared),
        lease: Arc::clone(lease),
    };
    let service = service_fn(move |request| {
        let (node, caller) = (node.clone(), caller.clone());
        async move {
            caller.shared.unmark_idle(&caller.lease);
            let response = routes::answer(&node, &caller, request).await;
            // After a complete response the connection counts as idle. After a streamed one it does not, so that it
            // cannot be evicted in mid-stream.
            if matches!(response.body(), Either::Left(_)) {
                caller.shared.mark_idle(&caller.lease);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(SmolTimer::new())
        .header_read_timeout(HEAD_TIME_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(FuturesIo::new(stream), service);
    let mut connection = pin!(connection);
    let listener_closing = async {
        shared.wait_for_close().await;
        None
    };
    let lease_expired = async {
        lease.expired().await;
        log::debug!("http: closed a connection of {from} that lasted too long, or made room");
        Some(Ok(()))
    };
    let served = async { Some(connection.as_mut().await) };
    // `None` means that the listener is closing. A response in flight then gets `CLOSE_TIME_MAX` to finish.
    let ended = future::or(listener_closing, future::or(lease_expired, served)).await;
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
    use std::sync::atomic::Ordering;

    use async_io::Timer;

    use super::super::HttpListener;
    use super::*;
    use crate::net::NodeIdentity;
    use crate::server::NodeConfig;

    async fn send_get(address: SocketAddr, path: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    async fn read_response(mut stream: TcpStream) -> String {
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn wait_until(condition: impl Fn() -> bool) {
        let polling = async {
            while !condition() {
                Timer::after(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(60), polling).await.unwrap();
    }

    /// At the connection limit, with nearly all connections idle, both a new request and one already in flight are
    /// answered.
    #[test]
    fn idle_connections_are_evicted_at_the_limit() {
        crate::system::raise_open_files_max();
        task::block_on(async {
            let config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
            let node = Node::start(config).await.unwrap();
            let api = HttpListener::open(node, ([127, 0, 0, 1], 0).into()).await.unwrap();
            // The node has no peers to agree with, so this request waits for its whole timeout.
            let busy = send_get(api.address(), "/agreement?within=1s").await;
            let shared = &api.shared;
            let open = || shared.connection_count.load(Ordering::Acquire);
            wait_until(|| open() == 1 && shared.idle_leases.lock().is_empty()).await;
            let mut idle = Vec::new();
            for _ in 0..CONNECTIONS_MAX + 10 {
                idle.push(TcpStream::connect(api.address()).await.unwrap());
            }
            let response = read_response(send_get(api.address(), "/health").await).await;
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            let response = read_response(busy).await;
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            wait_until(|| open() <= CONNECTIONS_MAX).await;
        });
    }
}
