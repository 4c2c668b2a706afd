//! What the node that runs on this machine, if any, reports about its consistency mode.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_lite::future;
use hyper::Method;
use serde_json::Value;

use super::super::client::{Credentials, Endpoint, fetch};
use super::Finding;

/// Reports a pending switch or a warning of the node at `http`; nothing if no node answers there.
pub(super) fn consistency(mut http: SocketAddr) -> Option<Finding> {
    if http.ip().is_unspecified() {
        http.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let endpoint =
        Endpoint { address: http.to_string().parse().ok()?, credentials: Credentials::default() };
    let status = future::block_on(fetch(&endpoint, Method::GET, "/status", Duration::ZERO)).ok()?;
    let text = |name: &str| status.get("strong")?.get(name).and_then(Value::as_str);
    let waits = text("waits").map(|what| format!("the running node waits for {what}"));
    Some(match waits.as_deref().or(text("warning")) {
        Some(what) => {
            Finding::warn("consistency", what, "`quorumor status` shows the members and voters")
        }
        None => {
            Finding::ok("consistency", format!("the running node is in {} mode", text("mode")?))
        }
    })
}
