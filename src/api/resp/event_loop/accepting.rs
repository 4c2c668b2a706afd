//! Who is let in at the listener, and what the others are told.

use std::io::{ErrorKind, Write};
use std::net::{Shutdown, SocketAddr};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Token as Source};
use socket2::{SockRef, TcpKeepalive};

use super::{Connection, EventLoop, Shared};
use crate::api::resp::config::KEEPALIVE;
use crate::api::resp::tls::Tls;

/// How long accepting rests after an error that will not pass at once, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How many connections one turn accepts. Each takes a reserved file until it is admitted or refused.
const ACCEPTED_MAX: usize = 16;

/// What a client from another machine is told while there is no password. Redis' words where they
/// fit; it reads them as one line.
const DENIED: &str = "-DENIED Quorumor is running in protected mode because protected mode is \
    enabled and no password is set. In this mode connections are only accepted from the loopback \
    interface. If you want to connect from other computers you may do one of the following: 1) Set a \
    password: start the node with '--requirepass-file FILE'. 2) If everybody who can reach this \
    address may read and change everything, start the node with '--protected-mode no'.\r\n";

const TOO_MANY: &str = "-ERR max number of clients reached\r\n";

impl EventLoop {
    /// Lets in those who stand outside.
    pub(super) fn accept(&mut self) {
        let Some(listener) = self.listener.as_ref().filter(|_| self.knocking) else {
            self.knocking = false;
            return;
        };
        let mut arrived = Vec::new();
        let mut failed = None;
        while arrived.len() < ACCEPTED_MAX && self.knocking {
            match listener.accept() {
                Ok(both) => arrived.push(both),
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.knocking = false,
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::ConnectionAborted | ErrorKind::Interrupted
                    ) => {}
                Err(error) => {
                    self.knocking = false;
                    self.accept_at = Some(Instant::now() + ACCEPT_PAUSE);
                    failed = Some(error);
                }
            }
        }
        for (stream, peer) in arrived {
            self.welcome(stream, peer);
        }
        // Said once, not ten times a second for as long as it lasts.
        if let Some(error) = failed
            && !std::mem::replace(&mut self.accepting_fails, true)
        {
            log::warn!("cannot accept a Redis client: {error}");
        } else if self.accept_at.is_none() {
            self.accepting_fails = false;
        }
    }

    /// Starts serving a connection, or turns it away.
    fn welcome(&mut self, mut stream: TcpStream, peer: SocketAddr) {
        let settings = self.shared.settings();
        // An IPv4 address may arrive dressed as IPv6.
        let local = peer.ip().to_canonical().is_loopback();
        if settings.protected && settings.password.is_none() && !local {
            log::debug!("turned away {peer}: protected mode");
            return turn_away(&self.shared, &stream, DENIED);
        }
        // Replies leave at once, and who has gone without a word is found out. A socket that refuses this
        // works all the same.
        let _ = stream.set_nodelay(true);
        let keepalive =
            TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3).with_retries(3);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
        let tls = match self.shared.tls.as_ref().map(Tls::accept).transpose() {
            Ok(tls) => tls,
            Err(error) => return log::warn!("cannot serve a Redis client: {error}"),
        };
        let place = self.free.pop().unwrap_or(self.connections.len());
        let both = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self.registry.register(&mut stream, Source(place), both) {
            log::warn!("cannot serve a Redis client: {error}");
            self.vacate(place);
            return;
        }
        let file = crate::system::ClientFile::take();
        let most = if file.is_some() { self.shared.clients_max() } else { 0 };
        match self.shared.clients().join(stream, peer, most) {
            Ok(card) => {
                self.shared.counters.connections.add(1);
                let connection =
                    Some(Box::new(Connection::new(&self.shared, card, place, file, tls)));
                match self.connections.get_mut(place) {
                    Some(free) => *free = connection,
                    None => self.connections.push(connection),
                }
                self.queue(place);
            }
            Err(mut stream) => {
                turn_away(&self.shared, &stream, TOO_MANY);
                // Closing ends it in any case.
                let _ = self.registry.deregister(&mut stream);
                self.vacate(place);
            }
        }
    }

    /// Makes a place free, if the table reaches so far.
    fn vacate(&mut self, place: usize) {
        if place < self.connections.len() {
            self.free.push(place);
        }
    }
}

/// Says why and closes; whoever does not read fast enough does not learn it, as with Redis.
fn turn_away(shared: &Shared, mut stream: &TcpStream, why: &str) {
    shared.counters.rejected.add(1);
    // A TLS client would report plain text as a broken handshake.
    if shared.tls.is_none() {
        let _ = stream.write(why.as_bytes());
    }
    let _ = stream.shutdown(Shutdown::Write);
}
