//! A blocking connection to a Redis listener, with or without TLS.
//!
//! The `redis` crate only encodes commands and parses replies. Its own connections are not used, because they do not
//! accept the custom certificate verifier that `tls` needs.

pub(super) mod tls;

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Parser, RedisResult, Value, cmd};
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, ClientConnection, StreamOwned};

/// The timeout for connecting, and for each reply until `Transport::set_reply_timeout` is called.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Long enough for a failover, or for the largest value on a slow link.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends commands and reads replies.
pub(super) struct Transport {
    /// A second handle to the socket of `stream`, for setting timeouts.
    socket: TcpStream,
    /// The socket, or a TLS session over it.
    stream: Box<dyn Stream>,
    parser: Parser,
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// Repeats interrupted reads. On Linux, Ctrl-Z and `fg` interrupt a read that has a timeout.
struct RetryingReader<'a>(&'a mut dyn Stream);

impl Read for RetryingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }
}

impl Transport {
    /// Connects. If the server's certificate is not trusted, the error tells the user to pass it with `ca_flag`.
    pub(super) fn open(
        host: &str,
        port: u16,
        tls: Option<Arc<ClientConfig>>,
        ca_flag: &str,
    ) -> io::Result<Self> {
        // Try each of the host's addresses until one connects.
        let mut socket = Err(io::Error::other("the host has no address"));
        for address in (host, port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        // A blocking command has no timeout, so only TCP keep-alive detects a server that has lost power.
        let keepalive =
            socket2::TcpKeepalive::new().with_time(CONNECT_TIMEOUT).with_interval(CONNECT_TIMEOUT);
        let _ = socket2::SockRef::from(&socket).set_tcp_keepalive(&keepalive);
        socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
        let stream = match tls {
            Some(config) => encrypt(socket.try_clone()?, host, config, ca_flag)?,
            None => Box::new(socket.try_clone()?),
        };
        Ok(Self { socket, stream, parser: Parser::new() })
    }

    pub(super) fn peer_address(&self) -> io::Result<SocketAddr> {
        self.socket.peer_addr()
    }

    /// `None` waits indefinitely.
    pub(super) fn set_reply_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.socket.set_read_timeout(timeout)
    }

    pub(super) fn send(&mut self, commands: &[Cmd]) -> io::Result<()> {
        let mut packed = Vec::new();
        commands.iter().for_each(|command| command.write_packed_command(&mut packed));
        self.stream.write_all(&packed).and_then(|()| self.stream.flush())
    }

    /// Reads one reply. An error reply is a value.
    pub(super) fn receive(&mut self) -> RedisResult<Value> {
        self.parser.parse_value(RetryingReader(&mut *self.stream))
    }
}

/// Builds a command from its name and a tuple of arguments.
pub(super) fn command(name: &str, arguments: impl redis::ToRedisArgs) -> Cmd {
    let mut command = cmd(name);
    command.arg(arguments);
    command
}

/// Performs the TLS handshake at once, so that its failure can be explained.
fn encrypt(
    mut socket: TcpStream,
    host: &str,
    config: Arc<ClientConfig>,
    ca_flag: &str,
) -> io::Result<Box<dyn Stream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    session.complete_io(&mut socket).map_err(|error| {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                io::Error::other(format!(
                    "its certificate is not trusted: pass it, or its issuer's, with {ca_flag}"
                ))
            }
            Some(_) => error,
            None => io::Error::other(format!("no TLS handshake ({error}); does it use TLS?")),
        }
    })?;
    Ok(Box::new(StreamOwned::new(session, socket)))
}
