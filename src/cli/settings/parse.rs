//! Parsers for values in flags, environment variables and the configuration file.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::num::ParseIntError;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::{PathBufValueParser, TypedValueParser};

use super::PEER_PORT;
use crate::cli::client::HTTP_PORT;
use crate::cli::node::RESP_PORT;
use crate::text::expand_home;

/// The value of `--listen`, whose default host depends on whether there is a secret.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) enum Listen {
    Port(u16),
    Address(SocketAddr),
}

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match port_only(text)? {
            Some(port) => Ok(Self::Port(port)),
            None => bind_address(text, PEER_PORT).map(Self::Address),
        }
    }
}

pub(super) fn resp(text: &str) -> Result<SocketAddr, String> {
    bind_address(text, RESP_PORT)
}

pub(super) fn http(text: &str) -> Result<SocketAddr, String> {
    bind_address(text, HTTP_PORT)
}

/// The port, if the text has the form `PORT` or `:PORT`.
pub(in crate::cli) fn port_only(text: &str) -> Result<Option<u16>, String> {
    let text = text.trim();
    let digits = text.strip_prefix(':').unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| port(digits)).transpose()
}

/// Splits `HOST:PORT`, `HOST` or `PORT`. The default host is the loopback address.
pub(in crate::cli) fn host_and_port(text: &str, default: u16) -> Result<(String, u16), String> {
    let text = text.trim();
    if let Some(port) = port_only(text)? {
        return Ok((Ipv4Addr::LOCALHOST.to_string(), port));
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((address.ip().to_string(), address.port()));
    }
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if bare.parse::<IpAddr>().is_ok() {
        return Ok((bare.to_owned(), default));
    }
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("{text:?} is not an address: expected HOST:PORT, without {scheme}://"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, digits)) => (host, port(digits)?),
        None => (text, default),
    };
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if host.is_empty() || !host.bytes().all(is_name) {
        return Err(format!("{text:?} is not an address: expected HOST or HOST:PORT"));
    }
    Ok((host.to_owned(), port))
}

/// A path with `~` expanded, which shells leave undone in `--flag=~/file`.
pub(in crate::cli) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(expand_home)
}

/// A number in a comma-separated list.
pub(in crate::cli) fn count(text: &str) -> Result<usize, ParseIntError> {
    text.trim().parse()
}

pub(in crate::cli) fn bytes(text: &str) -> Result<usize, String> {
    size(text).map(|size| usize::try_from(size.as_u64()).unwrap_or(usize::MAX))
}

pub(super) fn size(text: &str) -> Result<ByteSize, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a size such as 100, 1kb or 2GiB"))
}

/// A duration. The unit's case counts only where it has a meaning: `M` is months.
pub(in crate::cli) fn duration(text: &str) -> Result<Duration, humantime::DurationError> {
    humantime::parse_duration(text).or_else(|_| humantime::parse_duration(&text.to_lowercase()))
}

fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| format!("{text:?} is not a port: expected 0 to 65535"))
}

/// Resolves an address to listen on. IPv4 is preferred, because clients default to 127.0.0.1.
pub(in crate::cli) fn bind_address(text: &str, default: u16) -> Result<SocketAddr, String> {
    // Parsing the whole address first keeps an IPv6 scope id.
    if let Ok(address) = text.trim().parse() {
        return Ok(address);
    }
    let (host, port) = host_and_port(text, default)?;
    let found = (host.as_str(), port).to_socket_addrs().into_iter().flatten();
    found
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| format!("cannot resolve {host:?}: use an IP address of this machine"))
}
