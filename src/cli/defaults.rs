//! A node's default ports, data directory and name.

use std::net::{Ipv4Addr, SocketAddr};

use crate::system::advice::quoted;

/// The default HTTP port.
pub(super) const HTTP_PORT: u16 = 7402;

/// The default Redis port.
pub(super) const RESP_PORT: u16 = 7401;

/// The default data directory.
pub(super) const DATA_DIRECTORY: &str = "quorumor-data";

/// Returns the host name, which is a node's default name.
pub(super) fn machine_name() -> String {
    let host = gethostname::gethostname();
    let name = host.to_string_lossy();
    let name = name.trim();
    if name.is_empty() { "node".to_owned() } else { name.to_owned() }
}

/// Returns the `--http` flag with which a local command reaches the HTTP listener at `address`; empty for the default
/// address.
pub(super) fn http_flag(address: SocketAddr) -> String {
    let is_default_host = address.ip().is_unspecified() || address.ip() == Ipv4Addr::LOCALHOST;
    if !is_default_host {
        format!(" --http {}", quoted(&address.to_string()))
    } else if address.port() == HTTP_PORT {
        String::new()
    } else {
        format!(" --http {}", address.port())
    }
}
