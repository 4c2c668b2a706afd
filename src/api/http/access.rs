//! Decides who may use which routes of the HTTP API.
//!
//! | routes | `Host` check | allowed callers |
//! |---|---|---|
//! | monitoring: `/health`, `/ready`, `/metrics` | no | all |
//! | status: `/`, `/status`, `/members`, `/shards`, `/agreement` | yes | all |
//! | status: the dashboard's files, events, timeline and report | yes | all |
//! | admin: every other route, so a new one is closed by default | yes | this machine, if no password is set |
//!
//! The right password (Basic, RFC 7617, or Bearer, RFC 6750) passes every check. This machine needs it for
//! admin routes too, unless `authenticates_local` is turned off. If no password is set and protected mode is off, admin
//! routes are open to all.
//!
//! The `Host` check accepts only an IP address or `localhost`. It defeats DNS rebinding, in which a web page points its
//! own domain at the node. The monitoring routes skip the check, because monitors use host names and these routes
//! reveal no keys or values.

use std::net::IpAddr;

use data_encoding::BASE64;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, Version};

use super::{HttpSettings, dashboard};
use crate::api::resp::settings::Password;
use crate::net::discovery::interfaces;

/// Decides who may use which routes of an [`HttpListener`](super::HttpListener).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub(crate) struct HttpAccess {
    /// The rules that apply when no password is set.
    pub(crate) settings: HttpSettings,
    /// The password that callers must send to admin routes.
    pub(crate) password: Option<Password>,
    /// Whether this machine must send the password too, which is the default. Has no effect without a password.
    pub(crate) authenticates_local: bool,
}

impl Default for HttpAccess {
    fn default() -> Self {
        Self { settings: HttpSettings::default(), password: None, authenticates_local: true }
    }
}

/// Why a request is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denial {
    #[error("the Host header must be an address or localhost: use the node's address in the URL")]
    Host,
    #[error(
        "this is for the node's own machine: run the command there, or start the node with \
         --requirepass-file FILE and send that password (--protected-mode no opens it to everyone)"
    )]
    Remote,
    #[error(
        "the node's password is required: pass --password-file FILE, or use HTTP Basic or Bearer \
         authentication. With client certificates and no password, it is http.token in the data directory, \
         if the node has one"
    )]
    MissingPassword,
    #[error("wrong password: send the one in the node's --requirepass-file")]
    WrongPassword,
}

impl HttpAccess {
    /// Checks a request against the rules for its path. `is_local` returns whether the caller is on this machine; it
    /// may be slow, so it is called only when its result matters.
    pub(super) fn check<B>(
        &self,
        request: &Request<B>,
        is_local: impl Fn() -> bool,
    ) -> Result<(), Denial> {
        let is_admin_route = match request.uri().path() {
            "/health" | "/ready" | "/metrics" => return Ok(()),
            "/" | "/status" | "/members" | "/shards" | "/agreement" => false,
            path => !dashboard::is_status_route(path),
        };
        self.check_route_class(request, is_admin_route, is_local)
    }

    /// Whether the sender of this request may use the admin routes.
    pub(super) fn admits_admin<B>(
        &self,
        request: &Request<B>,
        is_local: impl Fn() -> bool,
    ) -> bool {
        let is_admin_route = true;
        self.check_route_class(request, is_admin_route, is_local).is_ok()
    }

    /// Applies the rules for admin routes or those for status routes, whatever the request's path.
    fn check_route_class<B>(
        &self,
        request: &Request<B>,
        is_admin_route: bool,
        is_local: impl Fn() -> bool,
    ) -> Result<(), Denial> {
        let is_safe_host = match request.headers().get(HOST) {
            Some(host) => host.to_str().is_ok_and(is_rebinding_safe_host),
            // Browsers always send the header, and HTTP/1.1 requires it.
            None => request.version() == Version::HTTP_10,
        };
        match &self.password {
            None if !is_safe_host => Err(Denial::Host),
            None if is_admin_route && self.settings.protected && !is_local() => Err(Denial::Remote),
            None => Ok(()),
            Some(_) if is_safe_host && !is_admin_route => Ok(()),
            Some(_) if is_safe_host && !self.authenticates_local && is_local() => Ok(()),
            Some(password) => {
                let header = request.headers().get(AUTHORIZATION).ok_or(Denial::MissingPassword)?;
                match password_in(header.as_bytes()) {
                    Some(given) if password.matches(&given) => Ok(()),
                    _ => Err(Denial::WrongPassword),
                }
            }
        }
    }
}

/// Whether a connection from `source` comes from this machine.
pub(crate) fn is_own_address(source: IpAddr) -> bool {
    match source.to_canonical() {
        source if source.is_loopback() => true,
        // A machine on another network link may have the same link-local address, so such a source proves nothing.
        IpAddr::V6(source) if source.is_unicast_link_local() => false,
        source => interfaces().is_ok_and(|all| all.iter().any(|it| it.addresses.contains(&source))),
    }
}

/// Extracts the password from an `Authorization` header. The user name of Basic authentication is ignored.
fn password_in(header: &[u8]) -> Option<Vec<u8>> {
    let mut parts = header.splitn(2, |byte| *byte == b' ');
    let (scheme, value) = (parts.next()?, parts.next()?.trim_ascii());
    match scheme.to_ascii_lowercase().as_slice() {
        b"bearer" => Some(value.to_vec()),
        b"basic" => {
            let pair = BASE64.decode(value).ok()?;
            pair.splitn(2, |byte| *byte == b':').nth(1).map(<[u8]>::to_vec)
        }
        _ => None,
    }
}

/// Whether a `Host` header is an IP address or `localhost`, with or without a port.
fn is_rebinding_safe_host(host: &str) -> bool {
    let without_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    is_address_or_localhost(host)
        || without_port.is_some_and(|(name, _)| is_address_or_localhost(name))
}

fn is_address_or_localhost(name: &str) -> bool {
    let bare = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name);
    bare.eq_ignore_ascii_case("localhost") || bare.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(password: Option<&str>, protected: bool, authenticates_local: bool) -> HttpAccess {
        let password = password.map(|text| Password::new(text.as_bytes()));
        HttpAccess { settings: HttpSettings { protected }, password, authenticates_local }
    }

    fn request(path: &str, host: &str, authorization: Option<&str>) -> Request<()> {
        let mut request = Request::builder().uri(path).header(HOST, host);
        if let Some(value) = authorization {
            request = request.header(AUTHORIZATION, value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn without_credentials_admin_routes_depend_on_the_caller() {
        let missing = Err(Denial::MissingPassword);
        // Each row has the rules, and the results for a local and for a remote caller.
        for (access, local, remote) in [
            (access(None, true, false), Ok(()), Err(Denial::Remote)),
            (access(None, false, false), Ok(()), Ok(())),
            (access(Some("pw"), true, false), Ok(()), missing),
            (access(Some("pw"), false, false), Ok(()), missing),
            (access(Some("pw"), false, true), missing, missing),
        ] {
            let admin = [
                "/backup",
                "/conflicts",
                "/conflicts/list",
                "/conflicts/clear",
                "/inspect",
                "/orphans",
                "/orphans/apply",
                "/restore",
                "/mode?to=strong",
                "/leave",
                "/new",
            ];
            let dashboard = [
                "/dashboard/inspect",
                "/dashboard/keys",
                "/dashboard/conflicts",
                "/links",
                "/peers/stop",
            ];
            for path in admin.into_iter().chain(dashboard) {
                let by_address = request(path, "127.0.0.1", None);
                assert_eq!(access.check(&by_address, || true), local, "{access:?} {path}");
                assert_eq!(access.check(&by_address, || false), remote, "{access:?} {path}");
                assert!(access.check(&request(path, "web.example", None), || true).is_err());
            }
            assert_eq!(access.check(&request("/status", "127.0.0.1", None), || false), Ok(()));
            assert!(access.check(&request("/status", "web.example", None), || true).is_err());
            assert_eq!(access.check(&request("/ready", "ada.local", None), || false), Ok(()));
        }
    }

    #[test]
    fn basic_and_bearer_carry_the_password() {
        let access = access(Some("a:b c"), true, true);
        let check = |it: &str| access.check(&request("/backup", "ada.local", Some(it)), || false);
        let basic = |pair: &str| format!("Basic {}", BASE64.encode(pair.as_bytes()));
        for right in ["Bearer a:b c", "bEARER  a:b c", &basic(":a:b c"), &basic("me:a:b c")] {
            assert_eq!(check(right), Ok(()), "{right}");
        }
        for wrong in ["", "Bearer", "Bearer a:b", "Digest a:b c", "Basic !", &basic("a:b c")] {
            assert_eq!(check(wrong), Err(Denial::WrongPassword), "{wrong}");
        }
    }

    #[test]
    fn only_addresses_and_localhost_pass_the_host_check() {
        for host in ["127.0.0.1", "127.0.0.1:7402", "localhost:1", "LOCALHOST", "[::1]:7402", "::1"]
        {
            assert!(is_rebinding_safe_host(host), "{host}");
        }
        for host in
            ["", "evil.example", "evil.example:7402", "127.0.0.1.evil.example", "localhost.x"]
        {
            assert!(!is_rebinding_safe_host(host), "{host}");
        }
    }
}
