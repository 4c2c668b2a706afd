//! A cluster's dashboard without a listener of its own, for another server to mount under a path.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};

use super::response::{Body, text};
use super::routes::{self};
use super::shared::{Caller, Lease, Shared};
use super::{HttpAccess, HttpSettings, faults};
use crate::server::Cluster;

/// Serves only the routes that the dashboard's page uses.
#[derive(Debug)]
pub(crate) struct MountedDashboard(Arc<Shared>);

impl MountedDashboard {
    /// Creates the dashboard, which has no password. If the cluster runs entirely in this process, any caller may use
    /// the admin routes. Otherwise only callers on this machine may.
    pub(crate) fn new(cluster: Cluster) -> Self {
        let settings = HttpSettings { protected: !cluster.is_local() };
        Self(Arc::new(Shared::new(HttpAccess { settings, ..HttpAccess::default() }, cluster)))
    }

    /// Handles a request whose mount point has been stripped from its path. One of the nodes in this process answers
    /// it.
    pub(crate) async fn answer(
        &self,
        source: IpAddr,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (nodes, path) = (self.0.dashboard.cluster.nodes(), request.uri().path());
        let node = match path {
            // The page's timestamps must all come from one clock, so the first node answers even while it is stopped.
            _ if path == "/" || path.starts_with("/dashboard/") || faults::is_route(path) => {
                nodes.first()
            }
            "/mode" | "/status" | "/members" | "/metrics" => {
                // Prefer a node that is not stopped.
                nodes.iter().min_by_key(|node| node.net().is_offline())
            }
            _ => None,
        };
        let Some(node) = node else { return text(StatusCode::NOT_FOUND, "no such page\n") };
        // A `Lease` is the deadline of a connection. The mounting server owns the connection, so this one is only a
        // placeholder.
        let (shared, lease) = (Arc::clone(&self.0), Arc::new(Lease::new()));
        routes::answer(node, &Caller { source, destination: None, shared, lease }, request).await
    }
}
