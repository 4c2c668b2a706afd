//! Accepts HTTP connections and bounds their number and duration.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use async_std::channel::{self, Receiver, Sender};
use async_std::future::timeout;
use async_std::net::{TcpListener, TcpStream};
use async_std::task;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use smol_hyper::rt::{FuturesIo, SmolTimer};

use super::http::{self, Response};

/// How long a connection may be idle, or take to send a request's headers.
const HEADER_TIME_MAX: Duration = Duration::from_secs(10);

/// The largest read buffer, which bounds the headers.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// After this time a connection takes no further request.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(60);

/// How long the connection's last response may then take. This also disconnects a client that does not read.
const LAST_RESPONSE_TIME_MAX: Duration = Duration::from_secs(120);

/// A semaphore, built on a bounded channel: acquiring a permit sends a message, and dropping the permit receives one.
#[derive(Debug)]
pub(crate) struct Permits(Sender<()>, Receiver<()>);

/// One of the [`Permits`], returned on drop.
#[derive(Debug)]
pub(crate) struct Permit(Receiver<()>);

impl Permits {
    pub(crate) fn new(count: usize) -> Self {
        let (sender, receiver) = channel::bounded(count);
        Self(sender, receiver)
    }

    pub(super) async fn acquire(&self) -> Permit {
        self.0.send(()).await.expect("self holds a receiver");
        Permit(self.1.clone())
    }

    pub(crate) fn try_acquire(&self) -> Option<Permit> {
        self.0.try_send(()).ok().map(|()| Permit(self.1.clone()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        // Cannot fail: every permit has sent one message.
        let _ = self.0.try_recv();
    }
}

/// Answers requests with `respond`, which also gets the client's address, until the future is dropped.
/// Connections beyond `connections_max` wait in the listen queue.
pub(crate) async fn accept<F: Future<Output = Response> + Send>(
    listener: TcpListener,
    connections_max: usize,
    respond: impl Fn(IpAddr, Request<Incoming>) -> F + Clone + Send + Sync + 'static,
) {
    let connections = Permits::new(connections_max);
    loop {
        let permit = connections.acquire().await;
        match listener.accept().await {
            Ok((stream, from)) => {
                let respond = respond.clone();
                task::spawn(async move {
                    serve(stream, |request| respond(from.ip(), request)).await;
                    drop(permit);
                });
            }
            Err(error) => {
                log::warn!("facetwit: cannot accept a connection: {error}");
                task::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves one connection. Refuses cross-site requests, and adds the security headers to every response.
async fn serve<F: Future<Output = Response>>(
    stream: TcpStream,
    respond: impl Fn(Request<Incoming>) -> F,
) {
    // Disable Nagle's algorithm. It would hold back each small event until TCP has acknowledged the previous one.
    let _ = stream.set_nodelay(true);
    let respond = &respond;
    let service = service_fn(|request| async move {
        let response = match http::refusal(&request) {
            Some(refusal) => refusal,
            None => Box::pin(respond(request)).await,
        };
        Ok::<_, Infallible>(http::secured(response))
    });
    let connection = http1::Builder::new()
        .timer(SmolTimer::new())
        .header_read_timeout(HEADER_TIME_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(FuturesIo::new(stream), service);
    let mut connection = pin!(connection);
    if timeout(CONNECTION_TIME_MAX, &mut connection).await.is_err() {
        connection.as_mut().graceful_shutdown();
        // The connection closes either way.
        let _ = timeout(LAST_RESPONSE_TIME_MAX, connection).await;
    }
}
