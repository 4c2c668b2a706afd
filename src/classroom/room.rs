//! A *room*: one student group's FaceTwit cluster of three peers, with resource limits that protect the other rooms of
//! the class.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_std::future::timeout;
use http_body_util::{BodyExt, Either};
use hyper::body::{Body as _, Incoming};
use hyper::{Request, StatusCode};
use serde_json::{Value, json};

use super::Site;
use crate::facetwit::http::{Response, message};
use crate::facetwit::listener::Permits;
use crate::lock::Mutex;
use crate::server::StartError;
use crate::system::Deadline;

/// The memory limit for the keys and values of one peer.
const DATA_BYTES_MAX: usize = 4 << 20;

/// The largest request body. The page shrinks a larger picture.
const UPLOAD_BYTES_MAX: u64 = 512 << 10;

/// The maximum total size of a room's uploads. `DATA_BYTES_MAX` does not bound it, because the log keeps overwritten
/// values too.
const TOTAL_UPLOAD_BYTES_MAX: u64 = 8 << 20;
/// Bodies up to this size, such as comments and controls, do not count as uploads.
const UNCOUNTED_BYTES_MAX: u64 = 1 << 10;

/// How long the body of a refused request is read and discarded.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);

/// The most concurrent requests and event streams. An open page has about three.
const REQUESTS_MAX: usize = 24;

/// A room's identity, which survives a reset.
#[derive(Clone, Debug)]
pub(super) struct Label {
    pub(super) number: usize,
    /// The access code. Anyone who knows it may enter.
    pub(super) code: String,
    pub(super) name: String,
}

#[derive(Debug)]
pub(super) struct Room {
    pub(super) label: Label,
    site: Site,
    /// Limits the concurrent requests to `REQUESTS_MAX`.
    request_permits: Permits,
    uploaded_bytes: AtomicU64,
    idle_time_max: Duration,
    /// When the room closes for being idle. Each request renews the deadline.
    idle_deadline: Mutex<Deadline>,
}

impl Room {
    pub(super) async fn start(label: Label, idle_time_max: Duration) -> Result<Self, StartError> {
        let cluster = Site::start_peers().await?;
        cluster.nodes().iter().for_each(|node| node.enter().limit_memory(Some(DATA_BYTES_MAX)));
        let Label { number, code, name } = &label;
        let picture_bytes_max = UPLOAD_BYTES_MAX / 2;
        let room = json!({ "number": number, "code": code, "name": name, "picture_bytes_max": picture_bytes_max });
        Ok(Self {
            site: Site::new(cluster, room).await,
            label,
            request_permits: Permits::new(REQUESTS_MAX),
            uploaded_bytes: AtomicU64::new(0),
            idle_time_max,
            idle_deadline: Mutex::new(Deadline::after(idle_time_max)),
        })
    }

    /// Passes a request to the room's site, if it is within the room's limits.
    pub(super) async fn respond(&self, source: IpAddr, request: Request<Incoming>) -> Response {
        *self.idle_deadline.lock() = Deadline::after(self.idle_time_max);
        let Some(permit) = self.request_permits.try_acquire() else {
            let reason = "Too many pages of this room are open. Close some, or open another room.";
            return message(StatusCode::TOO_MANY_REQUESTS, reason);
        };
        if let Err(reason) = self.count_upload(request.body().size_hint().exact()) {
            // Closing a connection with unread data resets it, and the sender would miss the reason. So read the body
            // first.
            let mut body = request.into_body();
            let drain = async { while let Some(Ok(_)) = body.frame().await {} };
            let _ = timeout(DRAIN_TIME_MAX, drain).await;
            return message(StatusCode::PAYLOAD_TOO_LARGE, &reason);
        }
        // Capture the permit, so that a streamed response holds it until the stream ends.
        let keep_permit = move |frame| {
            let _ = &permit;
            frame
        };
        self.site.respond(source, request).await.map(|body| match body {
            Either::Right(stream) => Either::Right(stream.map_frame(keep_permit).boxed_unsync()),
            whole => whole,
        })
    }

    /// Counts a request body of `length` bytes against the room's limits, or returns why it is refused. A body of
    /// unknown length is refused.
    fn count_upload(&self, length: Option<u64>) -> Result<(), String> {
        match length {
            Some(..=UNCOUNTED_BYTES_MAX) => Ok(()),
            Some(bytes @ ..=UPLOAD_BYTES_MAX) => {
                let add_within_limit = |total: u64| {
                    Some(total + bytes).filter(|total| *total <= TOTAL_UPLOAD_BYTES_MAX)
                };
                let added = self.uploaded_bytes.fetch_update(
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                    add_within_limit,
                );
                added.map(drop).map_err(|_| {
                    let mib = TOTAL_UPLOAD_BYTES_MAX >> 20;
                    format!(
                        "This room has used its {mib} MiB of uploads. Ask the teacher to reset it."
                    )
                })
            }
            _ => Err(format!(
                "A room takes requests of up to {} KiB, with a Content-Length. Send less.",
                UPLOAD_BYTES_MAX >> 10
            )),
        }
    }

    /// Whether the room has had no request for too long. A visible page keeps its room open, because it sends several
    /// requests per second.
    pub(super) fn has_expired(&self) -> bool {
        self.idle_deadline.lock().has_passed()
    }

    /// Returns the room's summary for the teacher's page.
    pub(super) async fn overview(&self) -> Value {
        let mut overview = self.site.app.overview().await;
        overview["idle_seconds"] = json!(self.idle_deadline.lock().elapsed().as_secs());
        overview
    }

    pub(super) async fn close(&self) {
        self.site.app.close().await;
    }
}
