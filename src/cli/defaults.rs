//! The ports, directory and name that a node has without flags.

use std::net::{Ipv4Addr, SocketAddr};

use crate::system::advice::quoted;

/// The port of HTTP unless told otherwise.
pub(super) const HTTP_PORT: u16 = 7402;

/// The port of the Redis protocol unless told otherwise.
pub(super) const RESP_PORT: u16 = 7401;

/// The data directory unless told otherwise.
pub(super) const DATA_DIRECTORY: &str = "quorumor-data";

pub(super) fn machine_name() -> String {
    let host = gethostname::gethostname();
    let name = host.to_string_lossy();
    let name = name.trim();
    if name.is_empty() { "node".to_owned() } else { name.to_owned() }
}

/// What a command on this machine must add to reach the node whose HTTP listener is at `address`.
pub(super) fn http_flag(address: SocketAddr) -> String {
    match address.ip().is_unspecified() || address.ip() == Ipv4Addr::LOCALHOST {
        true if address.port() == HTTP_PORT => String::new(),
        true => format!(" --http {}", address.port()),
        false => format!(" --http {}", quoted(&address.to_string())),
    }
}
