//! `quorumor recover`: continues with the surviving nodes after the majority is lost.

use std::time::Duration;

use clap::Args;
use hyper::Method;
use serde_json::Value;

use super::Exit;
use super::client::{HttpAddress, HttpArgs, fetch};
use super::exit::print;
use super::mode::{ModeOrAddress, mode_or_address, select_node};

/// The request timeout, which exceeds the longest time that the node takes to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(240);

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// The mode to continue in [default: the current one].
    #[arg(value_name = "eventual|strong")]
    #[arg(value_parser = mode_or_address)]
    to: Option<ModeOrAddress>,

    #[command(flatten)]
    peer: HttpArgs,

    /// Shows who would continue and what may be lost, and changes nothing.
    #[arg(long)]
    dry_run: bool,

    /// In a sharded cluster: continues without the keys of shards that have no complete replica left.
    #[arg(long)]
    accept_loss: bool,

    /// Prints JSON.
    #[arg(long)]
    json: bool,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR")]
    address: Option<HttpAddress>,
}

pub(super) async fn run(mut args: RecoverArgs) -> Exit {
    let to = match select_node(&mut args.peer, args.to.take(), args.address.take()) {
        Ok(to) => to,
        Err(exit) => return exit,
    };
    let to = to.map(|to| format!("to={to}"));
    let flags = [args.dry_run.then_some("dry-run"), args.accept_loss.then_some("accept-loss")];
    let query: Vec<_> = to.as_deref().into_iter().chain(flags.into_iter().flatten()).collect();
    let path = format!("/recover?{}", query.join("&"));
    match fetch(&args.peer.http, Method::POST, &path, REQUEST_TIMEOUT).await {
        Ok(report) => match report.get("text").and_then(Value::as_str) {
            Some(text) if !args.json => print(&format!("{text}\n")),
            _ => print(&format!("{report:#}\n")),
        },
        Err(error) => error.report(&args.peer.http),
    }
}
