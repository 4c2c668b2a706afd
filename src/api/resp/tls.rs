//! TLS for Redis clients: the certificate files, and one connection's encryption.
//!
//! A [`TlsSession`] sits between a connection and its non-blocking socket. It buffers the ciphertext of at most one
//! write. If a client does not read, its replies therefore stay in the connection's output buffer and apply
//! backpressure, as they do without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mio::net::TcpStream;
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection};

use crate::text::{self, SMALL_FILE_BYTES_MAX};

/// The most socket reads per connection in one iteration of the event loop; rustls takes 4 KiB or more each time.
const READS_MAX: usize = 32;

/// The first byte of a TLS handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

/// Sent in the clear to a client that does not begin with a handshake.
const TLS_REQUIRED: &[u8] =
    b"-ERR this port requires TLS: connect with rediss:// or redis-cli --tls\r\n";

/// A file that cannot be used for TLS.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {} as the TLS {role}: {problem}", path.display())]
pub(crate) struct TlsError {
    /// What the file should hold: `certificate`, `key` or `client CA`.
    role: &'static str,
    path: PathBuf,
    problem: String,
}

impl TlsError {
    fn new(role: &'static str, path: &Path, problem: impl std::fmt::Display) -> Self {
        Self { role, path: path.to_owned(), problem: problem.to_string() }
    }
}

/// A listener's certificate and key, and the authorities, if any, from which clients need a certificate. Clones share
/// them.
#[derive(Debug, Clone)]
pub(crate) struct Tls(Arc<RwLock<Arc<ServerConfig>>>);

impl Tls {
    /// Reads PEM files. With `client_ca`, every client needs a certificate from one of its authorities.
    pub(crate) fn load(
        certificate: &Path,
        key: &Path,
        client_ca: Option<&Path>,
    ) -> Result<Self, TlsError> {
        let (chain, private_key) = (read_certificates("certificate", certificate)?, read_key(key)?);
        #[allow(deprecated, reason = "the only constructor of the ring provider")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = match client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                let (role, mut roots) = ("client CA", RootCertStore::empty());
                for authority in read_certificates(role, path)? {
                    roots.add(authority).map_err(|error| TlsError::new(role, path, error))?;
                }
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    .build()
                    .map_err(|error| TlsError::new(role, path, error))?
            }
        };
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, private_key);
        config.map(|config| Self(Arc::new(RwLock::new(Arc::new(config))))).map_err(|error| {
            match error {
                rustls::Error::InconsistentKeys(_) => {
                    let problem = format!(
                        "it does not match the first certificate in {}",
                        certificate.display()
                    );
                    TlsError::new("key", key, problem)
                }
                rustls::Error::InvalidCertificate(_) => {
                    let problem = format!("{error}; an X.509 version 3 certificate is required");
                    TlsError::new("certificate", certificate, problem)
                }
                error => TlsError::new("key", key, error),
            }
        })
    }

    /// Makes new connections use the configuration of `reloaded`.
    pub(crate) fn replace(&self, reloaded: &Self) {
        let config = Arc::clone(&reloaded.0.read());
        *self.0.write() = config;
    }

    /// Begins the server side of a connection.
    pub(super) fn accept(&self) -> Result<Box<TlsSession>, rustls::Error> {
        let connection = ServerConnection::new(Arc::clone(&self.0.read()))?;
        Ok(Box::new(TlsSession { connection, has_seen_handshake: false, is_drained: false }))
    }
}

fn read_pem(role: &'static str, path: &Path) -> Result<String, TlsError> {
    text::read(path, SMALL_FILE_BYTES_MAX).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => TlsError::new(role, path, "it is not text; convert it to PEM"),
        _ => TlsError::new(role, path, error),
    })
}

pub(crate) fn read_certificates(
    role: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = read_pem(role, path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    certificates.ok().filter(|all| !all.is_empty()).ok_or_else(|| {
        TlsError::new(role, path, "expected PEM with a complete BEGIN CERTIFICATE section")
    })
}

/// Reads a PEM private key. The parser's own error is not shown, because it may quote a line of the key.
pub(crate) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(read_pem("key", path)?.as_bytes()).map_err(|_| {
        TlsError::new("key", path, "expected a private key in PEM, without a passphrase")
    })
}

/// The TLS state of one connection.
pub(super) struct TlsSession {
    connection: ServerConnection,
    /// Whether the client has sent the first byte of a TLS handshake.
    has_seen_handshake: bool,
    /// Whether the last read left nothing in the socket or in this session.
    is_drained: bool,
}

impl TlsSession {
    /// Reads plaintext into `space`, with the semantics of a non-blocking socket. `Interrupted` means that the caller
    /// should read again in the event loop's next iteration.
    pub(super) fn read(&mut self, mut socket: &TcpStream, space: &mut [u8]) -> io::Result<usize> {
        if !self.has_seen_handshake {
            expect_handshake(socket, space)?;
            self.has_seen_handshake = true;
        }
        self.is_drained = false;
        let mut filled = 0;
        // Alternate between taking the decrypted bytes and decrypting more from the socket.
        for _ in 0..READS_MAX {
            match self.connection.reader().read(&mut space[filled..]) {
                Ok(0) => return Ok(filled),
                Ok(count) => filled += count,
                // Many clients close without a close_notify. That is safe, because RESP framing reveals a truncated
                // request.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(filled),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            if filled == space.len() {
                break;
            }
            match self.connection.read_tls(&mut socket) {
                Ok(_) => {}
                // Return the plaintext so far. An error other than `WouldBlock` is left for the next call to find.
                Err(error) if filled > 0 => {
                    self.is_drained = error.kind() == ErrorKind::WouldBlock;
                    break;
                }
                Err(error) => return Err(error),
            }
            if let Err(error) = self.connection.process_new_packets() {
                // The alert tells the client why, if it can still be sent.
                let _ = self.flush(socket);
                return Err(io::Error::new(ErrorKind::InvalidData, error));
            }
        }
        if filled > 0 { Ok(filled) } else { Err(ErrorKind::Interrupted.into()) }
    }

    /// Whether the last read left nothing in the socket or in this session.
    pub(super) fn is_drained(&self) -> bool {
        self.is_drained
    }

    /// A non-blocking writer of plaintext. Call [`Self::flush`] after the last write.
    pub(super) fn writer<'a>(&'a mut self, socket: &'a TcpStream) -> impl Write + 'a {
        Writer { session: self, socket }
    }

    /// Sends buffered ciphertext; `WouldBlock` if some is left.
    pub(super) fn flush(&mut self, mut socket: &TcpStream) -> io::Result<()> {
        while self.has_unsent() {
            match self.connection.write_tls(&mut socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.connection.wants_write()
    }

    /// Sends a close_notify, if the socket accepts it without blocking.
    pub(super) fn close(&mut self, socket: &TcpStream) {
        if !self.connection.is_handshaking() {
            self.connection.send_close_notify();
            let _ = self.flush(socket);
        }
    }
}

/// Fails unless the client begins with a TLS handshake. A plaintext client is sent an explanation.
fn expect_handshake(mut socket: &TcpStream, scratch: &mut [u8]) -> io::Result<()> {
    // If the client has closed the connection, `peek` leaves this byte unchanged, and the TLS read then finds the end.
    let mut first = [HANDSHAKE];
    socket.peek(&mut first)?;
    if first == [HANDSHAKE] {
        return Ok(());
    }
    // Discard the request. Closing with unread bytes would reset the connection, and the client could lose the
    // explanation.
    let _ = socket.read(scratch);
    let _ = socket.write(TLS_REQUIRED);
    Err(io::Error::new(ErrorKind::InvalidData, "the client does not use TLS"))
}

/// Encrypts plaintext. It accepts a write only once the previous ciphertext is sent.
struct Writer<'a> {
    session: &'a mut TlsSession,
    socket: &'a TcpStream,
}

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        self.session.connection.writer().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.session.flush(self.socket)
    }
}
