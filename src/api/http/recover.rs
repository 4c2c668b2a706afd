//! `POST /recover`: continues as a new generation after the majority is lost.

use hyper::{Response, StatusCode};

use super::answer::{Body, json, text};
use crate::protocol::operation::Mode;
use crate::server::{Node, RecoverError};

pub(super) async fn answer(node: &Node, query: Option<&str>) -> Response<Body> {
    let (mut to, mut dry_run) = (None, false);
    for part in query.unwrap_or_default().split('&').filter(|part| !part.is_empty()) {
        match part {
            "to=eventual" => to = Some(Mode::Eventual),
            "to=strong" => to = Some(Mode::Strong),
            "dry-run" => dry_run = true,
            _ => {
                let why =
                    format!("cannot read {part:?}: expected to=eventual, to=strong or dry-run\n");
                return text(StatusCode::BAD_REQUEST, why);
            }
        }
    }
    match node.recover(to, dry_run).await {
        Ok(report) => json(StatusCode::OK, &report),
        Err(error) => {
            let status = match error {
                RecoverError::Refused(_) => StatusCode::CONFLICT,
                RecoverError::Unwritable(_) => StatusCode::SERVICE_UNAVAILABLE,
                RecoverError::Unfinished => StatusCode::GATEWAY_TIMEOUT,
            };
            text(status, format!("{error}\n"))
        }
    }
}
