//! `quorumor shards`: where the shards of a partitioned cluster are, and how far moves have come.

use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clap::Args;
use hyper::Method;
use serde::Deserialize;
use serde_json::Value;

use super::Exit;
use super::client::{Endpoint, FetchError, HttpAddress, HttpArgs, await_node, fetch};
use super::exit::print;
use super::members::aligned_table;
use super::settings::parse;
use crate::server::{NodeShare, NoticeKind, ReplicaRole, ReplicaStatus, ShardStatus, ShardsStatus};
use crate::text::time::format_duration;
use crate::text::{counted, printable, with_id};

/// How long one request lets the node wait for the shards to *settle* (be at rest and available), and so how often
/// progress is printed.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the node may wait for the other nodes' reports on a slow link.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

const NOT_PARTITIONED: &str = "this cluster is not partitioned: every node holds all keys (see `quorumor \
    members`).\nTo partition the keys, start a new cluster with --shards N --replicas R and restore a backup \
    into it.\n";

/// Shows where the shards of a sharded cluster are, and the moves that are under way.
#[derive(Debug, Args)]
pub(super) struct ShardsArgs {
    #[command(flatten)]
    peer: HttpArgs,

    /// Prints JSON, with full ids.
    #[arg(long)]
    json: bool,

    /// Waits up to this long until no move is running or due and every shard is available. Exits with
    /// code 5 on timeout.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    wait: Option<Duration>,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR")]
    address: Option<HttpAddress>,
}

pub(super) async fn run(mut args: ShardsArgs) -> Exit {
    args.peer.override_address(args.address.take());
    let (started_at, wait, mut last_progress) =
        (Instant::now(), args.wait.unwrap_or_default(), String::new());
    if args.wait.is_some()
        && let Err(error) = await_node(&args.peer.http, wait).await
    {
        return error.report(&args.peer.http);
    }
    let (answer, status) = loop {
        let node_wait = wait.saturating_sub(started_at.elapsed()).min(POLL_TIMEOUT);
        match fetch_shards(&args.peer.http, node_wait).await {
            Ok((_, Some(status))) if !status.is_settled() && started_at.elapsed() < wait => {
                print_progress(&status, &mut last_progress);
            }
            Ok(answer) => break answer,
            Err(error) => return error.report(&args.peer.http),
        }
    };
    let printed = match &status {
        _ if args.json => print(&format!("{answer:#}\n")),
        Some(status) => print(&status_text(status)),
        None => print(NOT_PARTITIONED),
    };
    match status {
        Some(status) if printed == Exit::Ok && args.wait.is_some() && !status.is_settled() => {
            let wait = format_duration(wait);
            Exit::NotConverged.because(format!("the shards have not settled after {wait}"))
        }
        _ => printed,
    }
}

/// Prints the progress of moves to standard error; never ends.
pub(super) async fn print_moves_forever<T>(node: &Endpoint) -> T {
    let mut last_progress = String::new();
    loop {
        async_std::task::sleep(POLL_TIMEOUT).await;
        if let Ok((_, Some(status))) = fetch_shards(node, Duration::ZERO).await {
            print_progress(&status, &mut last_progress);
        }
    }
}

/// Fetches `/shards`, as JSON and, if the cluster is partitioned, decoded. The node first waits up to `within` for the
/// shards to settle.
async fn fetch_shards(
    node: &Endpoint,
    within: Duration,
) -> Result<(Value, Option<ShardsStatus>), FetchError> {
    let path = format!("/shards?within={}ms", within.as_millis());
    let answer = fetch(node, Method::GET, &path, within + REPORT_TIMEOUT).await?;
    let status = match answer.get("partitioned").and_then(Value::as_bool) {
        Some(false) => None,
        _ => Some(with_distinct_names(ShardsStatus::deserialize(&answer)?)),
    };
    Ok((answer, status))
}

/// Adds the start of the node's id to each replica whose name another member has too.
fn with_distinct_names(mut status: ShardsStatus) -> ShardsStatus {
    for replica in status.shards.iter_mut().flat_map(|shard| &mut shard.replicas) {
        if status.nodes.iter().any(|it| it.name == replica.name && it.node != replica.node) {
            replica.name = with_id(&replica.name, &replica.node);
        }
    }
    status
}

/// Prints the notices (the cluster's problems) and the moves to standard error. Skips the lines that the previous call
/// printed, which `last_progress` holds.
fn print_progress(status: &ShardsStatus, last_progress: &mut String) {
    let moves = status.shards.iter().flat_map(|shard| {
        let moving = shard.replicas.iter().filter(|it| it.role != ReplicaRole::Serving);
        moving.map(|it| format!("shard {}: {}", shard.shard, replica_text(it, shard)))
    });
    let moves = moves.reduce(|all, next| format!("{all}; {next}"));
    let notices = status.notices.iter().map(|notice| printable(&notice.text));
    let lines: Vec<_> = notices.chain(moves).collect();
    for line in lines.iter().filter(|line| !last_progress.lines().any(|old| old == line.as_str())) {
        eprintln!("{line}");
    }
    *last_progress = lines.join("\n");
}

/// Formats a summary line, a table of shards, a table of nodes, and the notices.
fn status_text(status: &ShardsStatus) -> String {
    let is_moving =
        |shard: &&ShardStatus| shard.replicas.iter().any(|it| it.role != ReplicaRole::Serving);
    let is_forming = status.notices.iter().any(|it| it.kind == NoticeKind::Forming);
    let state = match status.shards.iter().filter(is_moving).count() {
        _ if is_forming => "the cluster is forming".to_owned(),
        // `at_rest`: no move or switch is running or due, and every shard has its redundancy.
        _ if status.at_rest => "all in place".to_owned(),
        0 => "not all in place".to_owned(),
        moving => format!("{} moving", counted(moving, "shard")),
    };
    let mut page = format!(
        "{}, {} each, {} mode, {state}\n",
        counted(status.layout.shards(), "shard"),
        counted(status.layout.replicas(), "replica"),
        status.mode
    );
    if !status.shards.is_empty() {
        let headings = ["SHARD", "SLOTS", "KEYS", "MODE", "REPLICAS (* PRIMARY)"];
        let rows = status.shards.iter().map(|shard| shard_row(shard, is_forming));
        page += &format!("\n{}", aligned_table(headings, rows));
    }
    let headings = ["NODE", "NAME", "STATE", "REPLICAS", "PRIMARIES", "KEYS", "MEMORY"];
    page += &format!("\n{}", aligned_table(headings, status.nodes.iter().map(node_row)));
    if !status.notices.is_empty() {
        page.push('\n');
        page.extend(status.notices.iter().map(|notice| printable(&notice.text) + "\n"));
    }
    page
}

fn shard_row(shard: &ShardStatus, is_forming: bool) -> [String; 5] {
    let replicas: Vec<_> = shard.replicas.iter().map(|it| replica_text(it, shard)).collect();
    let outage = if shard.available {
        ""
    } else if is_forming && shard.replicas.iter().all(|it| it.up) {
        "  (opening)"
    } else {
        "  UNAVAILABLE"
    };
    [
        shard.shard.to_string(),
        format!("{}-{}", shard.slots.0, shard.slots.1),
        or_dash(shard.keys),
        shard.mode.clone(),
        replicas.join(", ") + outage,
    ]
}

/// Formats a replica's name, with a `*` for the primary, and its state unless it is simply serving.
fn replica_text(replica: &ReplicaStatus, shard: &ShardStatus) -> String {
    let primary = if shard.primary.as_ref() == Some(&replica.node) { "*" } else { "" };
    let state = match (replica.role, replica.percent) {
        (ReplicaRole::Serving, _) if !replica.up => " (down)".to_owned(),
        (ReplicaRole::Joining, _) if !replica.up => " (joining, down)".to_owned(),
        (ReplicaRole::Leaving, _) if !replica.up => " (leaving, down)".to_owned(),
        (ReplicaRole::Serving, None) => String::new(),
        (ReplicaRole::Serving, Some(percent)) => format!(" (catching up, {percent} %)"),
        (ReplicaRole::Joining, percent) => format!(" (joining, {} %)", percent.unwrap_or(0)),
        (ReplicaRole::Leaving, _) => " (leaving)".to_owned(),
    };
    format!("{}{primary}{state}", printable(&replica.name))
}

fn node_row(node: &NodeShare) -> [String; 7] {
    let state = match (node.up, node.leaving) {
        (false, _) => "down",
        (true, true) => "leaving",
        (true, false) => "up",
    };
    [
        crate::text::short_id(&node.node),
        format!("{}{}", printable(&node.name), if node.this { " (this)" } else { "" }),
        state.to_owned(),
        node.replicas.to_string(),
        node.primaries.to_string(),
        or_dash(node.keys),
        or_dash(node.memory_bytes.map(|bytes| ByteSize::b(bytes as u64))),
    ]
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
