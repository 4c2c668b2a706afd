//! `quorumor status`: fetches a running node's status over HTTP, and prints it.
//!
//! The status is read as untyped JSON, so a field that a node of another release lacks is skipped or shown as `?`. Each
//! `…_text` function formats one part of it.

use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use hyper::Method;
use serde_json::Value;

use super::Exit;
use super::client::{Credentials, Endpoint, HttpAddress, await_node, fetch};
use super::compare::COLUMNS_DEFAULT;
use super::exit::print;
use super::instance::InstanceFlag;
use super::mode::strong_text;
use super::settings::parse;
use crate::api::http::WITHIN_MAX;
use crate::lab::format::wrapped;
use crate::text::{counted, printable, short_id};

/// A link's packet loss is shown from this fraction on.
const LOSS_SHOWN_MIN: f64 = 0.01;

/// Shows the status of a running node.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The node's HTTP address: HOST:PORT, HOST or PORT.
    #[arg(value_name = "ADDR", default_value = "127.0.0.1", env = "QUORUMOR_HTTP")]
    http: HttpAddress,

    /// Alternative to the ADDR argument.
    #[arg(long = "http", value_name = "ADDR", id = "named")]
    named: Option<HttpAddress>,

    #[command(flatten)]
    instance: InstanceFlag,

    #[command(flatten)]
    credentials: Credentials,

    /// Prints JSON, which adds internals such as the digest and the fingerprint.
    #[arg(long)]
    json: bool,

    /// Waits up to this long (at most 2m) for the node to start and all live peers to converge. Exits with code 5 on
    /// timeout or if there is no live peer, and with 3 if the node never answered. Unreachable members are listed.
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    wait_converged: Option<Duration>,
}

/// Runs `quorumor status`.
pub async fn run(args: StatusArgs) -> Exit {
    let node = Endpoint {
        address: args.named.unwrap_or(args.http),
        instance: args.instance,
        credentials: args.credentials,
    };
    let within = args.wait_converged.unwrap_or_default();
    let path = match args.wait_converged {
        Some(within) => match await_node(&node, within).await {
            Ok(remaining) => format!("/agreement?within={}ms", remaining.as_millis()),
            Err(error) => return error.report(&node),
        },
        None => "/status".to_owned(),
    };
    let answer = match fetch(&node, Method::GET, &path, within).await {
        Ok(answer) => answer,
        // The node did answer `await_node`, so losing it now counts as not converging.
        Err(error) if args.wait_converged.is_some() && error.exit() == Exit::Unreachable => {
            return Exit::NotConverged.because(format!("{node}: {error}"));
        }
        Err(error) => return error.report(&node),
    };
    let text = match (args.json, args.wait_converged) {
        (true, _) => format!("{answer:#}\n"),
        (false, Some(_)) => {
            let members = fetch(&node, Method::GET, "/members", Duration::ZERO).await;
            agreement_text(&answer, &members.unwrap_or_default())
        }
        (false, None) => status_text(&answer),
    };
    let printed = print(&text);
    if printed != Exit::Ok {
        return printed;
    }
    let converged = answer.get("converged").and_then(Value::as_bool);
    if args.wait_converged.is_some() && converged != Some(true) {
        return Exit::NotConverged.because(format!("not converged after {within:?}"));
    }
    Exit::Ok
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    match parse::duration(text) {
        Ok(time) if time <= WITHIN_MAX => Ok(time),
        Ok(_) => Err(format!("at most {WITHIN_MAX:?}")),
        Err(error) => Err(error),
    }
}

/// Formats the memory use if there is a limit, and notes that writes are refused once it is reached.
fn memory_text(status: &Value) -> Option<String> {
    let bytes = |name: &str| status.get(name).and_then(Value::as_u64);
    let (used, limit) = (bytes("memory_bytes")?, bytes("memory_bytes_max")?);
    let (used_text, limit_text) = (ByteSize::b(used), ByteSize::b(limit));
    let full = if used >= limit { ": writes that add data are refused with -OOM" } else { "" };
    Some(format!("memory       {used_text} of {limit_text}{full}"))
}

fn status_text(status: &Value) -> String {
    let mut lines = overview_text(status);
    lines.extend(discovery_text(status));
    if let Some(why) = status.get("writes_refused").and_then(Value::as_str) {
        lines.push(format!("writes       refused: {why}"));
    }
    lines.extend(memory_text(status));
    // `filling` is the JSON name for resyncing.
    if status.get("filling").and_then(Value::as_bool) == Some(true) {
        lines.push("resync       in progress".to_owned());
    }
    lines.extend(full_sync_text(status));
    lines.extend(collection_text(status));
    lines.extend(backlog_text(status));
    lines.extend(orphans_text(status));
    if status.get("roster_full").and_then(Value::as_bool) == Some(true) {
        lines.push(
            "members      the list is full: new members are rejected; see the log".to_owned(),
        );
    }
    let peers = status.get("peers").and_then(Value::as_array).cloned().unwrap_or_default();
    lines.push(format!("peers        {}", peers.len()));
    lines.extend(peers.iter().map(|peer| peer_text(status, peer)));
    lines.extend(absent_text(status));
    lines.extend(unlinked_text(status));
    // The node's diagnosis goes first, followed by an empty line.
    lines.splice(..0, status["verdict"]["text"].as_str().map(|it| printable(it) + "\n"));
    lines.join("\n") + "\n"
}

/// The opening lines: identity, layout, mode, gossip settings and counters.
fn overview_text(status: &Value) -> Vec<String> {
    let text = |name: &str| match status.get(name) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => "?".to_owned(),
    };
    let mut lines = vec![
        format!("node         {} ({})", text("name"), short_id(text("node"))),
        format!("cluster      {}, {}", text("cluster"), text("security")),
        format!(
            "spreading    {} rounds every {} ms, eager push: {}",
            text("strategy"),
            text("interval_ms"),
            text("eager")
        ),
        format!("keys         {} ({} bytes stored)", text("keys"), text("cell_bytes")),
        format!(
            "writes       {} local, {} from peers",
            text("writes_local"),
            text("writes_remote")
        ),
        match status.get("conflict_records").and_then(Value::as_u64) {
            Some(records) if records > 0 || text("conflicts") != "0" => format!(
                "conflicts    {} since the start, {records} recorded here: see `quorumor conflicts`",
                text("conflicts")
            ),
            _ => format!("conflicts    {}", text("conflicts")),
        },
    ];
    // Insert the layout and then the mode after the first two lines, `node` and `cluster`.
    if let Some(strong) = status.get("strong") {
        lines.splice(2..2, strong_text(strong));
    }
    if let Some(layout) = status.get("layout") {
        let count = |name: &str| layout.get(name).and_then(Value::as_u64).unwrap_or_default();
        let (shards, replicas) = (count("shards"), counted(count("replicas"), "replica"));
        let note = "figures here cover this node's replicas (see `quorumor shards`)";
        lines.insert(2, format!("shards       {shards}, {replicas} each; {note}"));
    }
    lines
}

fn discovery_text(status: &Value) -> Option<String> {
    let discovery = status.get("discovery")?;
    let field = |name: &str| discovery.get(name).map(ToString::to_string).unwrap_or_default();
    let state = discovery.get("state").and_then(Value::as_str).unwrap_or("?");
    Some(match (state, discovery.get("trouble").and_then(Value::as_str)) {
        ("on", _) => format!(
            "discovery    on: {} found on the LAN, {} addresses tried",
            field("found"),
            field("candidates")
        ),
        (state, Some(failure)) => format!("discovery    {state}: {failure}"),
        (state, None) => format!("discovery    {state}"),
    })
}

/// Describes a linked peer. Its state goes on further lines if it does not fit beside the address.
fn peer_text(status: &Value, peer: &Value) -> String {
    let text = |name: &str| peer.get(name).and_then(Value::as_str).unwrap_or("?").to_owned();
    let round_trip = peer.get("round_trip_ms").and_then(Value::as_f64).unwrap_or_default();
    let resyncing = match peer.get("filling").and_then(Value::as_bool) {
        Some(true) => ", resyncing",
        _ => "",
    };
    let writes_behind = peer.get("behind_writes").and_then(Value::as_u64);
    let measured_seconds_ago = peer.get("behind_seconds").and_then(Value::as_f64);
    let behind = match (writes_behind, measured_seconds_ago) {
        (Some(writes_behind), Some(measured_seconds_ago)) => {
            format!(", {} behind {measured_seconds_ago:.1} s ago", counted(writes_behind, "write"))
        }
        _ => String::new(),
    };
    let mut relayed = status["relayed"].as_array().into_iter().flatten();
    let relay = relayed.find(|it| it["node"] == peer["node"]).and_then(|it| it["through"].as_str());
    let via = relay.map(|name| format!(" through {}", printable(name))).unwrap_or_default();
    let label = format!("  {:<12} {:<21} ", text("name"), text("address"));
    let loss = status["packet_loss"][text("node")].as_f64().filter(|loss| *loss >= LOSS_SHOWN_MIN);
    let loss = loss.map(|it| format!(", {:.0}% of packets lost", 100.0 * it)).unwrap_or_default();
    let state = format!("round trip {round_trip:.2} ms{via}{loss}{behind}{resyncing}");
    match label.chars().count() + state.chars().count() {
        ..=COLUMNS_DEFAULT => label + &state,
        _ => format!(
            "{}\n{}",
            label.trim_end(),
            wrapped(&format!("    {state}"), "    ", COLUMNS_DEFAULT).trim_end()
        ),
    }
}

/// Lists the peers that are not up, and the members that have left or were retired.
fn absent_text(status: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    let liveness = status.get("liveness").and_then(Value::as_array).cloned().unwrap_or_default();
    for peer in liveness {
        let text = |name: &str| peer.get(name).and_then(Value::as_str).unwrap_or("?").to_owned();
        let seconds = peer.get("state_seconds").and_then(Value::as_f64).unwrap_or_default();
        if text("state") != "up" {
            lines.push(format!("  {:<12} {} for {seconds:.0} s", text("name"), text("state")));
        }
    }
    for member in status.get("gone").and_then(Value::as_array).into_iter().flatten() {
        let text = |name: &str| member.get(name).and_then(Value::as_str).unwrap_or("?").to_owned();
        lines.push(format!("  {:<12} {}", text("name"), text("state")));
    }
    lines
}

/// The peers that were seen and are not linked, each with cause and remedy.
fn unlinked_text(status: &Value) -> Vec<String> {
    let peers = status.get("unlinked").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let count = (!peers.is_empty()).then(|| format!("not linked   {}", peers.len()));
    let lines = peers.iter().map(|peer| {
        let text = |name: &str| printable(peer.get(name).and_then(Value::as_str).unwrap_or("?"));
        format!("  {}: {}\n    fix: {}", text("address"), text("cause"), text("remedy"))
    });
    count.into_iter().chain(lines).collect()
}

/// Formats the progress of a full sync or a long catch-up (`fill` in the JSON), if one is running.
fn full_sync_text(status: &Value) -> Option<String> {
    let progress = status.get("fill")?.as_object()?;
    let number = |name: &str| progress.get(name).and_then(Value::as_f64).unwrap_or_default();
    Some(format!(
        "full sync    {} %: {} of about {} entries, {:.1} of {:.1} MB, in {:.1} s, from {}",
        number("percent"),
        number("cells"),
        number("cells_expected"),
        number("bytes") / 1e6,
        number("bytes_expected") / 1e6,
        number("seconds"),
        progress.get("from").and_then(Value::as_str).unwrap_or("?")
    ))
}

/// Formats the size of the backlog, and which absent members it still covers.
fn backlog_text(status: &Value) -> Vec<String> {
    let Some(backlog) = status.get("backlog") else { return Vec::new() };
    let bytes = |name: &str| ByteSize::b(backlog[name].as_u64().unwrap_or_default());
    let members = backlog["members"].as_array().into_iter().flatten().map(|member| {
        let state = match member["past"].as_bool() {
            Some(true) => "past the backlog; it joins by a full sync when it returns",
            _ => "within the backlog",
        };
        format!("  {:<12} {state}", printable(member["name"].as_str().unwrap_or("?")))
    });
    let used = format!("backlog      {} of {}", bytes("bytes"), bytes("size_bytes"));
    [used].into_iter().chain(members).collect()
}

/// Lists the other members that have orphans (`set_aside` in the JSON). `strong_text` reports this node's own.
fn orphans_text(status: &Value) -> Vec<String> {
    let members = status["set_aside"].as_array().into_iter().flatten();
    let lines = members.filter(|member| member["node"] != status["node"]).map(|member| {
        let writes = counted(member["count"].as_u64().unwrap_or_default(), "write");
        let name = printable(member["name"].as_str().unwrap_or("?"));
        format!("orphans      {writes} set aside at {name}: run `quorumor orphans` there")
    });
    lines.collect()
}

/// Formats the number of tombstones, and lists the members that block the collection of tombstones and expired keys.
fn collection_text(status: &Value) -> Vec<String> {
    let Some(collection) = status.get("collection") else { return Vec::new() };
    let tombstones = collection.get("tombstones").and_then(Value::as_u64).unwrap_or_default();
    // `retires` says whether enough members are up to retire absent ones automatically.
    let advice = match collection.get("retires").and_then(Value::as_bool) {
        Some(false) => {
            "; it stays a member until you run `quorumor retire`, because no majority is up"
        }
        _ => ": run `quorumor retire` if it will not return",
    };
    let blockers = collection.get("blocked_by").and_then(Value::as_array);
    let lines = blockers.into_iter().flatten().map(|blocker| {
        let text = |name: &str| blocker.get(name).and_then(Value::as_str).unwrap_or("?").to_owned();
        let since = match blocker.get("since_seconds").and_then(Value::as_f64) {
            Some(seconds) => format!(", away for {seconds:.0} s{advice}"),
            None => String::new(),
        };
        let (name, node, reason) = (text("name"), short_id(text("node")), text("reason"));
        format!("  collection blocked by {name} ({node}), {reason}{since}")
    });
    let lines: Vec<_> = lines.collect();
    let count = (tombstones > 0).then(|| format!("tombstones   {tombstones}"));
    // `caution` warns a minority that retiring the others would make it a separate cluster.
    let caution = status["caution"].as_str().filter(|_| !lines.is_empty());
    count.into_iter().chain(lines).chain(caution.map(|it| format!("  {it}."))).collect()
}

/// Formats the result of `--wait-converged`. `members` supplies the nodes' names.
fn agreement_text(agreement: &Value, members: &Value) -> String {
    let name = |node: &str| {
        let member = members.as_array().into_iter().flatten().find(|it| it["node"] == node);
        let name = member.and_then(|it| it["name"].as_str()).unwrap_or("a node");
        format!("{} ({})", printable(name), short_id(node))
    };
    let peers = agreement.get("peers").and_then(Value::as_array).cloned().unwrap_or_default();
    let is_true = |peer: &Value, name: &str| peer.get(name).and_then(Value::as_bool) == Some(true);
    let mut text = match agreement.get("converged").and_then(Value::as_bool) {
        Some(true) if agreement.get("layout").is_some() => {
            format!("converged: the replicas of every shard agree on {} nodes\n", peers.len() + 1)
        }
        Some(true) => {
            format!("converged: this peer and its {} live peers hold the same data\n", peers.len())
        }
        _ if peers.is_empty() => "there is no live peer to agree with\n".to_owned(),
        _ => "not converged\n".to_owned(),
    };
    for peer in peers.iter().filter(|peer| !is_true(peer, "agrees")) {
        let node = name(peer["node"].as_str().unwrap_or("?"));
        let problem =
            if is_true(peer, "answered") { "has different data" } else { "did not answer" };
        text.push_str(&format!("  {node} {problem}\n"));
    }
    for member in agreement.get("unreachable").and_then(Value::as_array).into_iter().flatten() {
        let field = |name: &str| member.get(name).and_then(Value::as_str).unwrap_or("?");
        let (name, node) = (field("name"), short_id(field("node")));
        text.push_str(&format!("  {name} ({node}) is unreachable and was not compared\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    /// The example in `docs/operations.md` is exactly what `backlog_text` prints.
    #[test]
    fn the_manual_quotes_the_backlog() {
        let status = serde_json::json!({ "backlog": {
            "bytes": 13_000_000,
            "size_bytes": 64 << 20,
            "members": [{ "name": "eve", "past": false }, { "name": "fay", "past": true }],
        }});
        let text = super::backlog_text(&status).join("\n");
        assert!(include_str!("../../docs/operations.md").contains(&text), "{text}");
    }
}
