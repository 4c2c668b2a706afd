//! `quorumor recover`: continues with the surviving nodes after the majority is lost.

use std::time::Duration;

use clap::Args;
use hyper::Method;
use serde_json::Value;

use super::Exit;
use super::client::{HttpArgs, fetch};
use super::exit::print;
use crate::protocol::operation::Mode;

/// Longer than the node takes to answer.
const PATIENCE: Duration = Duration::from_secs(40);

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// The mode to continue in [default: the current one].
    #[arg(value_name = "eventual|strong")]
    to: Option<Mode>,

    #[command(flatten)]
    peer: HttpArgs,

    /// Shows who would continue and what may be lost, and changes nothing.
    #[arg(long)]
    dry_run: bool,

    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: RecoverArgs) -> Exit {
    let to = args.to.map(|to| format!("to={to}"));
    let query: Vec<_> =
        to.as_deref().into_iter().chain(args.dry_run.then_some("dry-run")).collect();
    let path = format!("/recover?{}", query.join("&"));
    match fetch(&args.peer.http, Method::POST, &path, PATIENCE).await {
        Ok(report) => match report.get("text").and_then(Value::as_str) {
            Some(text) if !args.json => print(&format!("{text}\n")),
            _ => print(&format!("{report:#}\n")),
        },
        Err(error) => error.report(&args.peer.http),
    }
}
