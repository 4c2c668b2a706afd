//! The routes that stream large bodies in bounded memory: `/backup`, `/restore`, `/orphans` and `/orphans/apply`.
//!
//! A response produces its next chunk only when the connection has room for it. A restore reads its request only as
//! fast as the cells are restored. A slow client therefore delays only its own transfer.

use std::io;
use std::iter;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_std::future::timeout;
use bytes::Bytes;
use futures_lite::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, Either};
use hyper::body::{Body as HttpBody, Frame, Incoming};
use hyper::{Response, StatusCode};
use serde::Serialize;

use super::query::Query;
use super::response::{Body, json, text, with_content_type};
use super::shared::{Caller, HttpPermit, Lease};
use crate::server::admin::backup::{BeginBackupError, catch_up};
use crate::server::admin::orphans::{self, apply::Apply};
use crate::server::{Node, OrphanStatus, RestoreError, Restored};

/// How long a failed restore keeps draining the request body, so that the client receives the error response.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);

/// A response body that is produced chunk by chunk. Each poll renews the connection's lease, which postpones the
/// deadline at which the connection is closed.
pub(super) struct StreamingBody {
    node: Node,
    chunks: stream::Boxed<io::Result<Vec<u8>>>,
    lease: Arc<Lease>,
    _permit: HttpPermit,
}

impl StreamingBody {
    /// Builds a 200 response that streams `chunks`.
    pub(super) fn respond(
        node: &Node,
        caller: &Caller,
        permit: HttpPermit,
        content_type: &'static str,
        chunks: impl Stream<Item = io::Result<Vec<u8>>> + Send + 'static,
    ) -> Response<Body> {
        let (node, lease) = (node.clone(), Arc::clone(&caller.lease));
        let body = Self { node, chunks: chunks.boxed(), lease, _permit: permit };
        with_content_type(StatusCode::OK, content_type, Either::Right(body.boxed_unsync()))
    }
}

impl HttpBody for StreamingBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.node.is_closed() {
            // Abort the connection, so that the client cannot mistake a truncated body for a complete one.
            return Poll::Ready(Some(Err(io::ErrorKind::ConnectionAborted.into())));
        }
        self.lease.renew();
        self.chunks.poll_next(context).map_ok(|bytes| Frame::data(bytes.into()))
    }
}

/// Streams a backup of all shards. With `?local`, it covers only this node's replicas, even if they are damaged or
/// stale. With `?damaged`, it may read a salvaged directory. Aborts the connection if the backup cannot be completed.
pub(super) async fn backup(node: &Node, caller: &Caller, query: &Query) -> Response<Body> {
    let accepts_damage = query.only_flag("damaged") == Ok(true);
    let only_own_replicas = match query.only_flag("local") {
        _ if accepts_damage => false,
        Ok(is_given) => is_given,
        Err(reason) => return text(StatusCode::BAD_REQUEST, reason),
    };
    let Some(permit) = caller.shared.download_permit() else { return too_many_downloads() };
    // Once the body has begun, the status code cannot change. So whatever can refuse the backup comes first.
    let prepared = if only_own_replicas { Ok(()) } else { catch_up::prepare(node.admin()).await };
    let has_damaged_shard =
        prepared.is_ok() && !only_own_replicas && catch_up::has_damaged_shard(node.admin()).await;
    match prepared.and_then(|()| node.begin_backup(only_own_replicas, has_damaged_shard)) {
        Ok(backup) if backup.is_damaged && !only_own_replicas && !accepts_damage => text(
            StatusCode::CONFLICT,
            "a data directory was salvaged, so a backup may lack keys: keep your older backups, and ask for \
             /backup?damaged\n",
        ),
        Ok(backup) => {
            let chunks = stream::unfold(backup, |mut backup| async move {
                let chunk = backup.next_piece().await.map_err(io::Error::other).transpose()?;
                Some((chunk, backup))
            });
            StreamingBody::respond(node, caller, permit, "application/octet-stream", chunks)
        }
        Err(error) => {
            let status = match error {
                BeginBackupError::Random(_) => StatusCode::INTERNAL_SERVER_ERROR,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            text(status, format!("{error}\n"))
        }
    }
}

/// Streams the orphans as a JSON array with one element per line, so that a client can read it line by line.
pub(super) fn orphans(node: &Node, caller: &Caller) -> Response<Body> {
    #[derive(Serialize)]
    struct Line {
        #[serde(flatten)]
        orphan: OrphanStatus,
        stamp_text: String,
    }
    let Some(permit) = caller.shared.download_permit() else { return too_many_downloads() };
    let lines = orphans::list(node.replicas()).enumerate().map(|(index, (orphan, version))| {
        let orphan = Line { orphan, stamp_text: version.to_string() };
        let mut line = if index == 0 { b"\n".to_vec() } else { b",\n".to_vec() };
        serde_json::to_writer(&mut line, &orphan).expect("texts can be encoded in memory");
        line
    });
    let (begin, end) = (iter::once(b"[".to_vec()), iter::once(b"\n]\n".to_vec()));
    let chunks = stream::iter(begin.chain(lines).chain(end).map(Ok));
    StreamingBody::respond(node, caller, permit, "application/json", chunks)
}

/// Applies the orphans; with `?overwrite`, also over newer writes. The response has one line of JSON for each skipped
/// key, and a summary as its last line.
pub(super) fn apply_orphans(node: &Node, caller: &Caller, query: &Query) -> Response<Body> {
    let overwrites = match query.only_flag("overwrite") {
        Ok(is_given) => is_given,
        Err(reason) => return text(StatusCode::BAD_REQUEST, reason),
    };
    let Some(permit) = caller.shared.download_permit() else { return too_many_downloads() };
    let apply = Apply::new(node.admin(), overwrites);
    let chunks = stream::unfold(Some(apply), |apply| async move {
        let mut apply = apply?;
        Some(match apply.next_batch().await {
            Some(skipped) => (json_lines(&skipped), Some(apply)),
            None => (json_lines(&[apply.finish()]), None),
        })
    });
    StreamingBody::respond(node, caller, permit, "application/x-ndjson", chunks)
}

fn json_lines(values: &[impl Serialize]) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for value in values {
        serde_json::to_writer(&mut lines, value)?;
        lines.push(b'\n');
    }
    Ok(lines)
}

pub(super) fn too_many_downloads() -> Response<Body> {
    let reason = "too many concurrent bulk downloads: try again when one has ended\n";
    text(StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// The response to a restore that failed partway.
#[derive(Serialize)]
struct RestoreFailure {
    error: String,
    /// The progress before the failure. It is not rolled back.
    #[serde(flatten)]
    counts: Restored,
}

/// Restores the backup in the request body.
pub(super) async fn restore(node: &Node, caller: &Caller, mut body: Incoming) -> Response<Body> {
    let Some(_permit) = caller.shared.restore_permit() else {
        let reason = "another restore is under way: try again when it has ended\n";
        return text(StatusCode::CONFLICT, reason);
    };
    let mut restore = node.restore();
    let upload_result = restore_from_body(&mut restore, caller, &mut body).await;
    let counts = restore.counts();
    let finished = match upload_result {
        Ok(()) => restore.finish().await.map_err(|error| (status_of(&error), error.to_string())),
        Err(error) => Err(error),
    };
    match finished {
        Ok(counts) => {
            log::info!("restored a backup: {counts:?}");
            json(StatusCode::OK, &counts)
        }
        Err((status, error)) => {
            // The error may name a key.
            log::warn!("a restore was not finished, and its client has the reason: {counts:?}");
            let drain = async { while let Some(Ok(_)) = body.frame().await {} };
            // A client that keeps sending past the timeout does not get the response.
            let _ = timeout(DRAIN_TIME_MAX, drain).await;
            json(status, &RestoreFailure { error, counts })
        }
    }
}

/// Feeds the request body to `restore` as it arrives. An error has the status and the text for the response.
async fn restore_from_body(
    restore: &mut crate::server::Restore,
    caller: &Caller,
    body: &mut Incoming,
) -> Result<(), (StatusCode, String)> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            (StatusCode::BAD_REQUEST, format!("the backup upload was interrupted: {error}"))
        })?;
        caller.lease.renew();
        if let Some(bytes) = frame.data_ref() {
            restore.push(bytes).await.map_err(|error| (status_of(&error), error.to_string()))?;
        }
    }
    Ok(())
}

fn status_of(error: &RestoreError) -> StatusCode {
    match error {
        RestoreError::Unwritable { .. } => StatusCode::SERVICE_UNAVAILABLE,
        RestoreError::Refused(_) => StatusCode::CONFLICT,
        _ => StatusCode::BAD_REQUEST,
    }
}
