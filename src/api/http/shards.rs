//! `/shards`: the placement of a partitioned cluster.

use std::time::{Duration, Instant};

use async_std::task;
use hyper::{Response, StatusCode};
use serde::Serialize;

use super::answer::{Body, json};
use crate::server::{Node, ShardsStatus};

/// How often a waiting request asks the nodes again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct Report {
    partitioned: bool,
    #[serde(flatten)]
    status: Option<ShardsStatus>,
}

/// Answers as soon as the cluster is settled, or after `within`.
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
