//! `GET /dashboard/events`: streams views of the cluster as server-sent events (HTML Living Standard, section 9.2).
//!
//! A view is built only when the connection can send it, so a slow viewer skips views instead of queueing them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::task;
use futures_lite::{future, stream};
use http_body_util::{BodyExt, Either, StreamBody};
use hyper::body::Frame;
use hyper::{Response, StatusCode};

use crate::api::http::response::{Body, text, with_content_type};
use crate::api::http::shared::Caller;
use crate::server::Node;

/// The lifetime of one stream, after which the page reconnects. FaceTwit's listener also serves the dashboard, and may
/// cut off a response after 120 s.
const STREAM_TIME_MAX: Duration = Duration::from_secs(110);

/// Responds with the event stream, or with 503 if too many dashboards are open.
pub(super) fn stream(node: &Node, caller: &Caller) -> Response<Body> {
    let Some(permit) = caller.shared.viewer_permit() else {
        let reason = "too many dashboards are open at this node: close some, or use another node\n";
        return text(StatusCode::SERVICE_UNAVAILABLE, reason);
    };
    let viewer = Arc::new((node.clone(), caller.clone(), permit));
    let started = Instant::now();
    // The stream's state is the pause before the next view. The first view is sent at once.
    let events = stream::unfold(Duration::ZERO, move |pause| {
        let viewer = Arc::clone(&viewer);
        async move {
            let (node, caller, _) = &*viewer;
            future::or(task::sleep(pause), caller.shared.wait_for_close()).await;
            if node.is_closed() || caller.shared.is_closing() || started.elapsed() > STREAM_TIME_MAX
            {
                return None;
            }
            // Keep the connection from being closed for its age.
            caller.lease.renew();
            let dashboard = &caller.shared.dashboard;
            let (event, interval) = dashboard.poller.view_event(dashboard, node).await;
            Some((Ok(Frame::data(event)), interval))
        }
    });
    let body = Either::Right(StreamBody::new(events).boxed_unsync());
    with_content_type(StatusCode::OK, "text/event-stream", body)
}
