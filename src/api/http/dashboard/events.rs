//! `GET /dashboard/events`: views as server-sent events (HTML Living Standard, section 9.2).
//!
//! A view is taken only when the connection can send it, so a slow viewer skips views and queues none.

use std::sync::Arc;
use std::time::Duration;

use async_std::task;
use futures_lite::{future, stream};
use http_body_util::{BodyExt, Either, StreamBody};
use hyper::body::Frame;
use hyper::{Response, StatusCode};

use crate::api::http::answer::{Body, Caller, text, with_kind};
use crate::server::Node;

pub(super) fn stream(node: &Node, caller: &Caller) -> Response<Body> {
    let Some(place) = caller.shared.viewer() else {
        let why = "too many dashboards are open at this node: close some, or use another node\n";
        return text(StatusCode::SERVICE_UNAVAILABLE, why);
    };
    let viewer = Arc::new((node.clone(), caller.clone(), place));
    let events = stream::unfold(Duration::ZERO, move |pause| {
        let viewer = Arc::clone(&viewer);
        async move {
            let (node, caller, _) = &*viewer;
            future::or(task::sleep(pause), caller.shared.closes()).await;
            if node.is_closed() || caller.shared.is_closing() {
                return None;
            }
            caller.lease.renew();
            let dashboard = &caller.shared.dashboard;
            let (event, interval) = dashboard.watch.event(dashboard, node).await;
            Some((Ok(Frame::data(event)), interval))
        }
    });
    let body = Either::Right(StreamBody::new(events).boxed_unsync());
    with_kind(StatusCode::OK, "text/event-stream", body)
}
