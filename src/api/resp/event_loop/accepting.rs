//! Accepts or rejects new connections, and assigns them to the event loops.

use std::io::{self, ErrorKind, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Token as Source};
use socket2::{SockRef, TcpKeepalive};

use super::{Connection, EventLoop, Shared};
use crate::api::resp::completions::Completion;
use crate::api::resp::config::KEEPALIVE;
use crate::api::resp::tls::Tls;
use crate::system::ClientFile;

/// How long accepting pauses after a persistent error, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How many connections one tick (iteration of the event loop) accepts. Each uses a reserved file descriptor until it
/// is admitted or rejected.
const ACCEPTS_PER_TICK_MAX: usize = 16;

/// How many unanswered keepalive probes close a connection. As in Redis, the first is sent after an idle time of
/// `KEEPALIVE`, and together they take the same time again.
const KEEPALIVE_PROBES: u32 = 3;

/// The error for a remote client in protected mode. It follows Redis' text where that applies, and must be a single
/// line.
const PROTECTED_MODE_ERROR: &str = "-DENIED Quorumor is running in protected mode because protected mode is \
    enabled and no password is set. In this mode connections are only accepted from the loopback \
    interface. If you want to connect from other computers you may do one of the following: 1) Set a \
    password: start the node with '--requirepass-file FILE'. 2) If everybody who can reach this \
    address may read and change everything, start the node with '--protected-mode no'.\r\n";

const TOO_MANY_CLIENTS_ERROR: &str = "-ERR max number of clients reached\r\n";

impl EventLoop {
    /// Accepts pending connections.
    pub(super) fn accept(&mut self) {
        let Some(listening_socket) =
            self.listening_socket.as_ref().filter(|_| self.is_accept_pending)
        else {
            self.is_accept_pending = false;
            return;
        };
        let mut new_connections = Vec::new();
        let mut accept_error = None;
        while new_connections.len() < ACCEPTS_PER_TICK_MAX && self.is_accept_pending {
            match listening_socket.accept() {
                Ok(accepted) => new_connections.push(accepted),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_accept_pending = false
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::ConnectionAborted | ErrorKind::Interrupted
                    ) => {}
                Err(error) => {
                    self.is_accept_pending = false;
                    self.accept_retry_at = Some(Instant::now() + ACCEPT_PAUSE);
                    accept_error = Some(error);
                }
            }
        }
        for (stream, peer) in new_connections {
            self.assign(stream, peer);
        }
        // Log only the first failure, not ten a second for as long as the error lasts.
        if let Some(error) = accept_error
            && !std::mem::replace(&mut self.is_accept_failing, true)
        {
            log::warn!("cannot accept a Redis client: {error}");
        } else if self.accept_retry_at.is_none() {
            self.is_accept_failing = false;
        }
    }

    /// Assigns a connection to the loop with the fewest connections, or rejects it.
    fn assign(&mut self, stream: TcpStream, peer: SocketAddr) {
        let settings = self.shared.settings();
        // The peer may have an IPv4-mapped IPv6 address.
        let is_loopback = peer.ip().to_canonical().is_loopback();
        if settings.protected && settings.password.is_none() && !is_loopback {
            log::debug!("turned away {peer}: protected mode");
            return reject(&self.shared, &stream, PROTECTED_MODE_ERROR);
        }
        // Send replies without delay, and detect dead clients by keepalive. The socket still works if these options
        // fail.
        let _ = stream.set_nodelay(true);
        let keepalive = TcpKeepalive::new()
            .with_time(KEEPALIVE)
            .with_interval(KEEPALIVE / KEEPALIVE_PROBES)
            .with_retries(KEEPALIVE_PROBES);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);

        // Count the connection against the process's limit on open files.
        let Some(file) = ClientFile::take() else {
            return reject(&self.shared, &stream, TOO_MANY_CLIENTS_ERROR);
        };
        let loop_index = self.shared.threads.least_loaded();
        let thread = &self.shared.threads.all()[loop_index];
        thread.connections.fetch_add(1, Ordering::Relaxed);
        if loop_index == self.shared.loop_index {
            self.add_connection(stream, peer, file)
        } else {
            thread.completions.push(Completion::Accepted(Box::new((stream, peer, file))))
        }
    }

    /// Starts serving a connection that was assigned to this loop.
    pub(super) fn add_connection(&mut self, stream: TcpStream, peer: SocketAddr, file: ClientFile) {
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.connections.push(None);
            self.connections.len() - 1
        });
        let connection = self.create_connection(stream, peer, file, index);
        self.connections[index] = connection
            .inspect_err(|error| log::warn!("cannot serve a Redis client: {error}"))
            .ok()
            .flatten();
        if self.connections[index].is_some() {
            self.shared.thread.stats.counters.connections.add(1);
            self.enqueue_ready(index);
        } else {
            self.shared.thread.connections.fetch_sub(1, Ordering::Relaxed);
            self.free_indexes.push(index);
        }
    }

    /// Registers the socket and creates its connection. Returns `None` if there are too many clients.
    fn create_connection(
        &self,
        mut stream: TcpStream,
        peer: SocketAddr,
        file: ClientFile,
        index: usize,
    ) -> io::Result<Option<Box<Connection>>> {
        let tls =
            self.shared.tls.as_ref().map(Tls::accept).transpose().map_err(io::Error::other)?;
        self.registry.register(
            &mut stream,
            Source(index),
            Interest::READABLE | Interest::WRITABLE,
        )?;
        match self.shared.clients().register(stream, peer, self.shared.clients_max()) {
            Ok(handle) => {
                Ok(Some(Box::new(Connection::new(&self.shared, handle, index, file, tls))))
            }
            Err(mut stream) => {
                reject(&self.shared, &stream, TOO_MANY_CLIENTS_ERROR);
                // Ignore errors, because closing the socket deregisters it anyway.
                let _ = self.registry.deregister(&mut stream);
                Ok(None)
            }
        }
    }
}

/// Sends an error and closes the connection. As in Redis, delivery of the error is best effort.
fn reject(shared: &Shared, mut stream: &TcpStream, error: &str) {
    shared.thread.stats.counters.rejected.add(1);
    // Send no error over TLS, because the client would report the plain text as a broken handshake.
    if shared.tls.is_none() {
        let _ = stream.write(error.as_bytes());
    }
    let _ = stream.shutdown(Shutdown::Write);
}
