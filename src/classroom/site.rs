//! Serves one cluster's FaceTwit page, with its dashboard under `cluster/`.
//!
//! Both share a web origin, so the page can embed the dashboard's timeline, and its link to the dashboard works from
//! any device.

use std::net::IpAddr;
use std::sync::Arc;

use async_std::net::TcpListener;
use hyper::Request;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::api::http::MountedDashboard;
use crate::facetwit::http::Response;
use crate::facetwit::{App, listener, routes};
use crate::server::{Cluster, LocalOptions, StartError};

/// The connection limit of a site that is served alone: enough for a class of browsers that watch one cluster.
const CONNECTIONS_MAX: usize = 256;

/// FaceTwit and the dashboard of one cluster.
#[derive(Debug)]
pub(crate) struct Site {
    pub(super) app: Arc<App>,
    dashboard: MountedDashboard,
}

impl Site {
    /// Starts FaceTwit's three in-memory peers.
    pub(crate) async fn start_peers() -> Result<Cluster, StartError> {
        let names = ["A", "B", "C"].map(str::to_owned).into();
        let options =
            LocalOptions { cluster: "facetwit".to_owned(), names, ..LocalOptions::default() };
        Cluster::start_local(options).await
    }

    /// Serves one cluster until the future is dropped.
    pub(crate) async fn serve(cluster: Cluster, socket: TcpListener) {
        let site = Arc::new(Self::new(cluster, Value::Null).await);
        listener::accept(socket, CONNECTIONS_MAX, move |source, request| {
            let site = Arc::clone(&site);
            async move { site.respond(source, request).await }
        })
        .await;
    }

    /// Starts the site. In a class, `room` is the JSON that describes the room to the page; otherwise it is null.
    pub(super) async fn new(cluster: Cluster, room: Value) -> Self {
        let dashboard = MountedDashboard::new(cluster.clone());
        Self {
            app: App::start(cluster, json!({ "dashboard": "cluster/", "room": room })).await,
            dashboard,
        }
    }

    pub(super) async fn respond(&self, source: IpAddr, mut request: Request<Incoming>) -> Response {
        if strip_path_prefix(&mut request, "/cluster") {
            Box::pin(self.dashboard.answer(source, request)).await
        } else {
            routes::respond(Arc::clone(&self.app), request).await
        }
    }
}

/// Removes `directory` from the start of the request's path. Returns false if the path is not below it.
pub(super) fn strip_path_prefix<B>(request: &mut Request<B>, directory: &str) -> bool {
    let rest = request.uri().path_and_query().and_then(|it| it.as_str().strip_prefix(directory));
    let uri = rest.filter(|rest| rest.starts_with('/')).and_then(|rest| rest.parse().ok());
    uri.map(|uri| *request.uri_mut() = uri).is_some()
}
