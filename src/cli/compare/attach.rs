//! `quorumor compare --attach`: measures a running cluster through one node's HTTP API.
//!
//! That node is the *coordinator*. The lab's requests to the members are posted to its `/probe` route, and it forwards
//! them over its links.

use std::fmt::Display;
use std::time::Duration;

use hyper::Method;
use serde_json::Value;

use super::runs_bar;
use crate::cli::Exit;
use crate::cli::client::{self, Endpoint, FetchError};
use crate::cli::shutdown::Shutdown;
use crate::lab::plan::config::CompareConfig;
use crate::lab::questions::Attach;
use crate::lab::results::run::Measurements;
use crate::lab::run::attached::{AttachError, Attached, MemberRpc, Update};
use crate::msgpack;
use crate::protocol::model::id::NodeId;
use crate::server::rpc::{Request, Responses};

/// Sends the lab's requests through the coordinator's HTTP API.
impl MemberRpc for Endpoint {
    async fn call_all(&self, requests: Vec<(NodeId, Request)>) -> Result<Responses, AttachError> {
        let wait_max =
            requests.iter().map(|(_, request)| request.time_limit()).max().unwrap_or_default();
        let body = msgpack::encode(&requests);
        match client::post(self, "/probe", body.into(), wait_max).await {
            Ok(bytes) => msgpack::decode(&bytes)
                .ok()
                .filter(|responses: &Responses| responses.each.len() == requests.len())
                .ok_or_else(version_mismatch),
            // A node of another release may lack the route (404, 405), or be unable to decode the requests (400).
            Err(FetchError::Refused(status, _)) if matches!(status.as_u16(), 400 | 404 | 405) => {
                Err(version_mismatch())
            }
            Err(FetchError::Refused(_, reason)) => Err(AttachError::Refused(reason)),
            Err(error) => Err(AttachError::Unreachable(error_text(self, "--attach", error))),
        }
    }
}

/// Formats an error. Its advice names `flag` as the way to select another node.
fn error_text(endpoint: &Endpoint, flag: &str, error: FetchError) -> String {
    match error {
        FetchError::NoNode(_) => FetchError::NoNode(endpoint.no_node_advice(flag)).to_string(),
        other => other.to_string(),
    }
}

fn version_mismatch() -> AttachError {
    AttachError::Refused("this needs a node of the same Quorumor version".to_owned())
}

/// With `--attach`, rejects the flags and questions (predefined comparisons) that cannot be used on a running cluster.
pub(super) fn check(options: &super::Options) -> Result<(), String> {
    if options.endpoint().is_none() {
        return Ok(());
    }
    if let Some(question) = options.question()
        && let Attach::Refused(why) = question.attach
    {
        // The replay command answers the question without `--attach`. It simulates a saved profile of this network,
        // except for a question about peak throughput, which needs none.
        let (name, replay) = (question.name, question.replay_command());
        let save = if question.is_peak() { "" } else { "quorumor link test --save ours.toml\n  " };
        return Err(format!(
            "`{name}` cannot use --attach, because {why}. Run this instead:\n  {save}{replay}"
        ));
    }
    for flag in options.flags() {
        let reason = match flag {
            "simulate" => "a running cluster is measured in real time",
            "profiles" => "the cluster has its own links",
            "nodes" => "the cluster has its own size",
            "clock" | "threads" => "a node chooses that when it starts",
            "voters" => "a comparison never changes the cluster's voters",
            "loss" | "down" | "missed" => "that would harm the cluster's clients",
            "peak" => "full load would harm the cluster's clients",
            "workload" => "running nodes issue only plain writes and the reads that follow them",
            "against" => "that measures other servers from outside",
            "challenge" => "that starts nodes of your own program",
            _ => continue,
        };
        return Err(format!("--{flag} cannot be used with --attach, because {reason}"));
    }
    Ok(())
}

/// Converts a failed measurement into its exit code and message.
pub(in crate::cli) fn exit_and_message(endpoint: &Endpoint, error: &AttachError) -> (Exit, String) {
    let exit = match error {
        AttachError::TooLarge => Exit::Usage,
        AttachError::Unreachable(_) => Exit::Unreachable,
        AttachError::Refused(_) => Exit::Refused,
        AttachError::ModeChanged | AttachError::NoGossip => Exit::WrongMode,
        AttachError::Interrupted
        | AttachError::NotRestored
        | AttachError::NoFailure
        | AttachError::MissingRecords(_) => Exit::Failed,
    };
    (exit, format!("{endpoint}: {error}"))
}

/// Fetches the node's `/status`. An error names `flag` as the way to select another node.
pub(super) async fn fetch_status(endpoint: &Endpoint, flag: &str) -> Result<Value, (Exit, String)> {
    let status = client::fetch(endpoint, Method::GET, "/status", Duration::ZERO).await;
    status.map_err(|error| {
        (error.exit(), format!("{endpoint}: {}", error_text(endpoint, flag, error)))
    })
}

/// Returns the id of the node at `endpoint`, which coordinates the measurement.
pub(in crate::cli) async fn coordinator(
    endpoint: &Endpoint,
    flag: &str,
) -> Result<NodeId, (Exit, String)> {
    fetch_status(endpoint, flag).await?["node"]
        .as_str()
        .and_then(|id| id.parse().ok())
        .ok_or_else(|| exit_and_message(endpoint, &version_mismatch()))
}

/// Measures the cluster of the node at `endpoint`. Finished runs stay in `measurements` after an error.
pub(super) async fn measure(
    endpoint: &Endpoint,
    config: &CompareConfig,
    measurements: &mut Measurements,
) -> Result<(), (Exit, String)> {
    let coordinator = coordinator(endpoint, "--attach").await?;
    let shutdown = Shutdown::listen().map_err(|error| (Exit::Failed, error.to_string()))?;

    let progress = runs_bar(0);
    let report = |update: Update<'_>| match update {
        Update::Notice(sentence) => progress.suspend(|| eprintln!("{sentence}")),
        Update::Run { point, total } => {
            progress.set_length(total as u64);
            progress.set_message(point.to_string());
            progress.inc(1);
        }
    };
    let attached =
        Attached { coordinator, is_local: endpoint.is_local(), config, on_update: &report };
    measurements.command = command_line(endpoint, config);
    let result = Box::pin(attached.measure(endpoint, shutdown.requested(), measurements)).await;
    progress.finish_and_clear();
    result.map_err(|error| exit_and_message(endpoint, &error))
}

/// Returns the command that repeats the comparison, without the flags whose values come from the cluster.
pub(super) fn command_line(endpoint: &dyn Display, config: &CompareConfig) -> String {
    let command = config.command_line(|flag| !matches!(flag, "profiles" | "nodes" | "quick"));
    command.replacen("compare", &format!("compare --attach {endpoint}"), 1)
}
