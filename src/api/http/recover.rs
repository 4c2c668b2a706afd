//! `POST /recover`: continues as a new generation after the majority is lost.

use hyper::{Response, StatusCode};

use super::query::{Query, unreadable};
use super::response::{Body, json, text};
use crate::protocol::command::operation::Mode;
use crate::server::Node;
use crate::server::admin::recover::{self, RecoverError, RecoverOptions};

pub(super) async fn answer(node: &Node, query: &Query) -> Response<Body> {
    let mut options = RecoverOptions::default();
    for pair in query.pairs() {
        match pair {
            ("to", "eventual") => options.target_mode = Some(Mode::Eventual),
            ("to", "strong") => options.target_mode = Some(Mode::Strong),
            ("dry-run", "") => options.dry_run = true,
            ("accept-loss", "") => options.accepts_loss = true,
            _ => {
                let usage = "to=eventual, to=strong, dry-run or accept-loss";
                return text(StatusCode::BAD_REQUEST, unreadable(pair, usage));
            }
        }
    }
    match recover::begin(node.admin(), options).await {
        Ok(report) => json(StatusCode::OK, &report),
        Err(error) => {
            let status = match error {
                RecoverError::Refused(_) | RecoverError::Blocked(_) => StatusCode::CONFLICT,
                RecoverError::Unwritable(_) => StatusCode::SERVICE_UNAVAILABLE,
                RecoverError::Unfinished | RecoverError::Interrupted(_) => {
                    StatusCode::GATEWAY_TIMEOUT
                }
            };
            text(status, format!("{error}\n"))
        }
    }
}
