//! The dashboard: a web page in `assets/`, a stream of views, and the actions behind the page's controls.
//!
//! A *snapshot* is one member's report of its state. A *view* is the state of the whole cluster, as the JSON that the
//! page draws. That JSON is private to the page of the same build.
//!
//! - `watch` polls the members for snapshots while a dashboard is open.
//! - `view` and `alerts` turn the snapshots into a view, with `shards` and `shard_alerts` for a partitioned cluster.
//! - `events` streams the views. A view holds no keys or values, so anyone who may read `/status` may read it.
//! - `keys` has the routes that expose keys and values.
//! - `timeline` serves the replicas' messages and logs.
//! - `comparison` runs `compare --attach` from the page.

mod alerts;
#[cfg(feature = "cli")]
mod assets;
mod comparison;
mod events;
mod keys;
mod shard_alerts;
mod shards;
mod timeline;
mod view;
mod watch;

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{Request, Response, StatusCode};

use super::response::{Body, respond, text};
use super::shared::Caller;
use crate::server::{Cluster, Node};
pub(crate) use comparison::{Comparer, Progress};
pub(super) use keys::inspect;

/// The page's Content Security Policy.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'self'";

/// The dashboard of one HTTP listener.
#[derive(Debug)]
pub(super) struct Dashboard {
    pub(super) cluster: Cluster,
    pub(super) comparison: Arc<comparison::Comparison>,
    /// Tracks when the last write made from the page reaches each member.
    spreads: Arc<keys::SpreadTracker>,
    poller: watch::SnapshotPoller,
}

impl Dashboard {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            comparison: Arc::default(),
            spreads: Arc::default(),
            poller: Default::default(),
        }
    }
}

/// Whether a path under `/dashboard/` needs no admin access, because it changes nothing and reveals no more than
/// `/status`.
pub(super) fn is_status_route(path: &str) -> bool {
    matches!(path, "/dashboard/events" | "/dashboard/report" | "/dashboard/timeline")
        || path.starts_with("/dashboard/assets/")
}

/// Whether a path under `/dashboard/` takes POST.
pub(super) fn takes_post(path: &str) -> bool {
    matches!(
        path,
        "/dashboard/write" | "/dashboard/inspect" | "/dashboard/keys" | "/dashboard/compare"
    )
}

/// Whether the `Accept` header names `text/html` explicitly, as browsers do and `curl` does not.
pub(super) fn wants_page<B>(request: &Request<B>) -> bool {
    let accepted = request.headers().get_all(header::ACCEPT).iter();
    let mut ranges = accepted.filter_map(|it| it.to_str().ok()).flat_map(|it| it.split(','));
    ranges.any(|range| range.split(';').next().is_some_and(|it| it.trim() == "text/html"))
}

pub(super) fn page() -> Response<Body> {
    with_policy(asset("index.html"), PAGE_POLICY)
}

/// Answers a path under `/dashboard/`.
pub(super) async fn answer(
    node: &Node,
    caller: &Caller,
    request: Request<Incoming>,
) -> Response<Body> {
    if request.uri().path() == "/dashboard/timeline" {
        let is_admin = caller.shared.access.admits_admin(&request, || caller.is_local());
        let query = super::query::Query::of(request.uri());
        let result = timeline::answer(node, caller, &query, is_admin).await;
        return result.unwrap_or_else(Into::into);
    }
    let (head, body) = request.into_parts();
    let dashboard = &caller.shared.dashboard;
    // Strip the prefix only once. The method and access checks saw the whole path, so a path that repeats the prefix
    // must not reach a route that they did not check for.
    let result = match head.uri.path().strip_prefix("/dashboard/").unwrap_or_default() {
        "events" => Ok(events::stream(node, caller)),
        "write" => keys::write(dashboard, body).await,
        "inspect" => keys::inspect(&dashboard.cluster, body).await,
        "keys" => keys::list(&dashboard.cluster, body).await,
        "conflicts" => Ok(keys::conflicts(&dashboard.cluster).await),
        "compare" => dashboard.comparison.start(node),
        "report" => dashboard.comparison.report(),
        other => Ok(asset(other.strip_prefix("assets/").unwrap_or_default())),
    };
    result.unwrap_or_else(Into::into)
}

#[cfg(not(feature = "cli"))]
fn asset(_: &str) -> Response<Body> {
    text(StatusCode::NOT_FOUND, "this build has no dashboard: enable the cargo feature `cli`\n")
}

#[cfg(feature = "cli")]
fn asset(name: &str) -> Response<Body> {
    match assets::find(name) {
        Some((content_type, content)) => respond(StatusCode::OK, content_type, content.into()),
        None => text(StatusCode::NOT_FOUND, "no such page: the dashboard is at /\n"),
    }
}

fn with_policy(mut response: Response<Body>, policy: &'static str) -> Response<Body> {
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    response
}
