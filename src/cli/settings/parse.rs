//! Parsers for values in flags, environment variables and the configuration file.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::num::ParseIntError;
use std::path::PathBuf;
use std::str::FromStr;

use bytesize::ByteSize;
use clap::builder::{PathBufValueParser, TypedValueParser};

use super::PEER_PORT;
use crate::api::resp::threads::THREADS_MAX;
use crate::cli::defaults::{HTTP_PORT, RESP_PORT, machine_name};
use crate::text::expand_home;
pub(in crate::cli) use crate::text::time::parse_duration as duration;
pub(in crate::cli) use crate::text::{host_and_port, port_only};

use crate::server::{Layout, config};

/// The value of `--listen`, whose default host depends on whether there is a secret.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) enum Listen {
    Port(u16),
    Address(SocketAddr),
    /// This machine's host name, if it resolves to loopback here, as on Debian. Other machines resolve that name to a
    /// LAN address, so the user does not mean loopback.
    OwnName(SocketAddr),
}

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(port) = port_only(text)? {
            return Ok(Self::Port(port));
        }
        let address = bind_address(text, PEER_PORT)?;
        let resolve = |name: &str| Some(bind_address(name, PEER_PORT).ok()?.ip());
        let is_own_name = |(host, _): (String, u16)| {
            is_machine_name(&host, &machine_name(), |it| resolve(it) == Some(address.ip()))
        };
        Ok(if address.ip().is_loopback() && host_and_port(text, PEER_PORT).is_ok_and(is_own_name) {
            Self::OwnName(address)
        } else {
            Self::Address(address)
        })
    }
}

/// Whether `host` is this machine's name (`machine`) or that name's first label, rather than a name meant for loopback.
/// If `host` has the same first label and another domain, as `ada.example.org` does for `ada`, then
/// `resolves_like_host` must confirm that `machine` resolves to the same address as `host`.
fn is_machine_name(host: &str, machine: &str, resolves_like_host: impl Fn(&str) -> bool) -> bool {
    let [host, machine] = [host, machine].map(|it| it.trim_end_matches('.').to_lowercase());
    let first_label = machine.split('.').next().unwrap_or_default();
    if host.split('.').any(|it| it == "localhost") || host.parse::<IpAddr>().is_ok() {
        return false;
    }
    host == machine
        || host == first_label
        || (host.split('.').next() == Some(first_label) && resolves_like_host(&machine))
}

pub(super) fn resp(text: &str) -> Result<SocketAddr, String> {
    bind_address(text, RESP_PORT)
}

pub(in crate::cli) fn threads(text: &str) -> Result<usize, String> {
    let count = text.trim().parse().ok().filter(|it| (1..=THREADS_MAX).contains(it));
    count.ok_or_else(|| format!("choose 1 to {THREADS_MAX} threads, and at most one per core"))
}

pub(super) fn http(text: &str) -> Result<SocketAddr, String> {
    bind_address(strip_http_url(text), HTTP_PORT)
}

/// Returns the host and port of an `http://` URL, such as the banner prints. Any other text is returned as it is.
pub(in crate::cli) fn strip_http_url(text: &str) -> &str {
    let rest =
        text.trim().split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("http"));
    rest.and_then(|(_, rest)| rest.split(['/', '?', '#']).next()).unwrap_or(text)
}

/// Parses a path and expands `~`, which shells do not do in `--flag=~/file`.
pub(in crate::cli) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(typed_path)
}

/// Expands `~`. Refuses a variable that no shell has expanded, unless a file has that very name.
pub(super) fn typed_path(path: PathBuf) -> Result<PathBuf, String> {
    let path = expand_home(path);
    let is_variable = |name: &str| {
        let begins_name =
            |rest: &str| rest.starts_with(|it: char| it.is_ascii_alphabetic() || it == '{');
        name.split('$').skip(1).any(begins_name)
            || name.strip_prefix('%').is_some_and(|rest| begins_name(rest) && rest.ends_with('%'))
    };
    let missing = path.ancestors().take_while(|it| !it.exists());
    let variable = missing.filter_map(|it| it.file_name()?.to_str()).find(|it| is_variable(it));
    match variable {
        Some(variable) => Err(format!(
            "the variable in {variable:?} is not expanded: write the path out, or begin it with ~"
        )),
        None => Ok(path),
    }
}

/// Parses a number of a comma-separated list, ignoring spaces around it.
pub(in crate::cli) fn count(text: &str) -> Result<usize, ParseIntError> {
    text.trim().parse()
}

pub(in crate::cli) fn bytes(text: &str) -> Result<usize, String> {
    size(text).map(|size| usize::try_from(size.as_u64()).unwrap_or(usize::MAX))
}

/// Parses `--max-memory`.
pub(super) fn memory_limit(text: &str) -> Result<ByteSize, String> {
    let size = size(text)?;
    config::memory_limit(usize::try_from(size.as_u64()).unwrap_or(usize::MAX))
        .map_err(|why| format!("{why}, so write a size such as 512MB or 2GiB"))?;
    Ok(size)
}

pub(super) fn size(text: &str) -> Result<ByteSize, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a size such as 100, 1kb or 2GiB"))
}

/// Resolves an address to listen on. IPv4 is preferred, because clients default to 127.0.0.1.
pub(in crate::cli) fn bind_address(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    // Parsing the whole address first keeps an IPv6 scope id.
    if let Ok(address) = text.trim().parse() {
        return Ok(address);
    }
    let (host, port) = host_and_port(text, default_port)?;
    let found = (host.as_str(), port).to_socket_addrs().into_iter().flatten();
    found
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| format!("cannot resolve {host:?}: use an IP address of this machine"))
}

/// Returns the layout for `--shards` and `--replicas`, or `None` for an unpartitioned cluster.
pub(in crate::cli) fn layout(
    shards: Option<usize>,
    replicas: Option<usize>,
) -> Result<Option<Layout>, String> {
    match (shards, replicas) {
        (None | Some(1), None) => Ok(None),
        (None, Some(_)) => {
            Err("--replicas needs --shards N; without it every node holds everything".to_owned())
        }
        (Some(shards), replicas) => {
            let layout = Layout::new(shards, replicas.unwrap_or(Layout::REPLICAS_DEFAULT));
            layout.map(Some).map_err(|error| error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_name_is_distinguished_from_similar_loopback_names() {
        for (host, machine, is_same_address, is_own) in [
            ("Ada.", "ada", false, true),
            ("ada", "ada.local", false, true),
            ("ada.example.org", "ada", true, true),
            ("ada.test", "ada", false, false),
            ("ada.localhost", "ada", true, false),
            ("ada.LOCALHOST.", "ada.localhost", true, false),
            ("localhost.localdomain", "localhost.localdomain", true, false),
            ("127.0.0.1", "127", true, false),
            ("bob", "ada", true, false),
        ] {
            assert_eq!(is_machine_name(host, machine, |_| is_same_address), is_own, "{host}");
        }
    }
}
