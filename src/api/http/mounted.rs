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
    /// Creates the dashboard. Any caller may operate a cluster that runs entirely in this process. A cluster with
    /// members elsewhere keeps the access rules of its HTTP API.
    pub(crate) fn new(cluster: Cluster) -> Self {
        let settings = HttpSettings { protected: !cluster.is_local() };
        Self(Arc::new(Shared::new(HttpAccess { settings, ..HttpAccess::default() }, cluster)))
    }

    /// Handles a request whose mount point has been stripped from its path.
    pub(crate) async fn answer(
        &self,
        source: IpAddr,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (nodes, path) = (self.0.dashboard.cluster.nodes(), request.uri().path());
        let node = match path {
            // The page's timestamps all come from the first node's clock, even while that node is stopped.
            _ if path == "/" || path.starts_with("/dashboard/") || faults::is_route(path) => {
                nodes.first()
            }
            "/mode" | "/status" | "/members" | "/metrics" => {
                nodes.iter().min_by_key(|node| node.net().is_offline())
            }
            _ => None,
        };
        let Some(node) = node else { return text(StatusCode::NOT_FOUND, "no such page\n") };
        let (shared, lease) = (Arc::clone(&self.0), Arc::new(Lease::new()));
        routes::answer(node, &Caller { source, destination: None, shared, lease }, request).await
    }
}
