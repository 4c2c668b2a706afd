//! The routes of a partitioned cluster: `/shards`, `/leave` and `/stay`. `/leave` *drains* the node by moving its
//! replicas to other nodes, and `/stay` cancels the drain.

use std::time::{Duration, Instant};

use async_std::task;
use hyper::{Response, StatusCode};
use serde::Serialize;

use super::query::Query;
use super::response::{Body, json, left_cluster, text};
use crate::server::admin::partitioned::Partitioned;
use crate::server::admin::partitioned::leave::DrainError;
use crate::server::{Node, ShardsStatus};

/// How often a waiting `/shards` request polls the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long `/leave` waits before it answers 202. The drain goes on either way.
const LEAVE_TIME: Duration = Duration::from_secs(60);

/// The response of `/shards`. A cluster that is not partitioned has no `status`.
#[derive(Serialize)]
struct Report {
    partitioned: bool,
    #[serde(flatten)]
    status: Option<ShardsStatus>,
}

/// Handles `/shards`. Answers as soon as all shards are available with no move or switch pending, or after `within`.
pub(super) async fn answer(node: &Node, within: Duration) -> Response<Body> {
    let deadline = Instant::now() + within;
    loop {
        let status = node.shards_status().await;
        if status.as_ref().is_none_or(ShardsStatus::is_settled) || Instant::now() >= deadline {
            return json(StatusCode::OK, &Report { partitioned: status.is_some(), status });
        }
        task::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the handle that drains this node, if the node has to move replicas away before it can leave.
pub(super) fn shards_to_drain(node: &Node) -> Option<&Partitioned> {
    node.admin().procedures.partitioned().filter(|shards| shards.leaves_by_moves())
}

/// Starts a drain and waits for it to finish. With `?wait` it only waits, so polling cannot restart a cancelled drain.
pub(super) async fn leave(node: &Node, shards: &Partitioned, query: &Query) -> Response<Body> {
    // This is the first version of the placement table that marks this node as draining. If the node's own copy of the
    // table lacks the mark, either the drain was cancelled or the copy is still older than this version. `await_leave`
    // tells the two apart by the version. With 0 it takes the copy as current.
    let draining_version = match query.only_flag("wait") {
        Ok(false) => shards.begin_leave().await,
        Ok(true) => Ok(0),
        Err(reason) => return text(StatusCode::BAD_REQUEST, reason),
    };
    let outcome = match draining_version {
        Ok(version) => shards.await_leave(version, LEAVE_TIME).await,
        Err(error) => Err(error),
    };
    outcome.map_or_else(drain_error_response, |()| left_cluster(node))
}

/// Cancels a drain.
pub(super) async fn stay(node: &Node) -> Response<Body> {
    let body = serde_json::json!({"node": node.id().to_string(), "name": node.name()});
    let Some(shards) = shards_to_drain(node) else {
        return drain_error_response(DrainError::NotLeaving);
    };
    shards.cancel_leave().await.map_or_else(drain_error_response, |()| json(StatusCode::OK, &body))
}

fn drain_error_response(error: DrainError) -> Response<Body> {
    let status = match error {
        DrainError::Unfinished => StatusCode::ACCEPTED,
        DrainError::Table(_) => StatusCode::SERVICE_UNAVAILABLE,
        DrainError::TooFew { .. } | DrainError::NotLeaving | DrainError::TooLate => {
            StatusCode::CONFLICT
        }
    };
    text(status, format!("{error}\n"))
}
