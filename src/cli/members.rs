//! `quorumor members`, `leave` and `retire`: list and remove the cluster's members.

use std::time::Duration;

use clap::Args;
use comfy_table::{Table, presets};
use futures_lite::future;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::Exit;
use super::client::{Endpoint, FetchError, HttpAddress, HttpArgs, fetch};
use super::exit::print;
use super::shards::print_moves_forever;
use crate::text::short_id;
use crate::text::time::format_duration;

/// How long a node may take to answer `/leave`. A node of a partitioned cluster waits up to a minute for its replicas
/// to move before it answers.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(80);

/// Lists the cluster's members as one node sees them.
#[derive(Debug, Args)]
pub struct MembersArgs {
    #[command(flatten)]
    peer: HttpArgs,

    /// Prints JSON, with full ids.
    #[arg(long)]
    json: bool,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR")]
    address: Option<HttpAddress>,
}

/// Permanently removes a running node from the cluster and stops it.
///
/// The node rejects new writes and waits until a peer has its data. To stop a node temporarily,
/// send it SIGTERM instead.
///
/// In a sharded cluster the node keeps serving while its replicas move to other nodes. That
/// continues if this command is interrupted or the node restarts.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    #[command(flatten)]
    peer: HttpArgs,

    /// Keeps a node of a sharded cluster that is still handing over its replicas.
    #[arg(long)]
    cancel: bool,

    /// Prints JSON.
    #[arg(long)]
    json: bool,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR")]
    address: Option<HttpAddress>,
}

/// Retires unreachable members, so that the cluster stops waiting for them.
///
/// They no longer count towards majorities, and what is kept for them is limited by --backlog-size.
/// A retired member can return with its writes. A sharded cluster replaces its replicas.
/// A minority that retires the others and then switches to strong mode becomes a separate cluster.
#[derive(Debug, Args)]
#[command(override_usage = "quorumor retire [OPTIONS] <NODE>... [ADDR]")]
pub struct RetireArgs {
    #[command(flatten)]
    peer: HttpArgs,

    /// The members' names, ids or unique id prefixes, separated by spaces or commas.
    ///
    /// The last of several words is the node's HTTP address (ADDR, same as --http), unless it names
    /// a member that is not up.
    #[arg(value_name = "NODE", required = true)]
    words: Vec<String>,

    /// Prints JSON: an object for one member, an array for several.
    #[arg(long)]
    json: bool,
}

/// Lists the members.
pub async fn list(mut args: MembersArgs) -> Exit {
    args.peer.override_address(args.address.take());
    // A wait of zero means that the node should answer at once. `fetch` adds a margin to get its timeout.
    let answer = fetch(&args.peer.http, Method::GET, "/members", Duration::ZERO).await;
    args.peer.http.show(answer, args.json, members_table)
}

/// Asks a node to leave the cluster, or cancels its leave.
pub async fn leave(mut args: LeaveArgs) -> Exit {
    args.peer.override_address(args.address.take());
    let node = &args.peer.http;
    let (answer, outcome) = if args.cancel {
        (fetch(node, Method::POST, "/stay", LEAVE_WAIT_MAX).await, "stays")
    } else {
        (future::or(await_leave(node), print_moves_forever(node)).await, "has left")
    };
    node.show(answer, args.json, |answer| {
        print_warning(answer);
        outcome_line(answer, outcome)
    })
}

/// Asks a node to leave, and waits for as long as it hands over replicas.
async fn await_leave(node: &Endpoint) -> Result<Value, FetchError> {
    let mut path = "/leave";
    loop {
        match fetch(node, Method::POST, path, LEAVE_WAIT_MAX).await {
            // The replicas are still moving, so ask again. Use `?wait`, which does not start a leave: if somebody has
            // cancelled the leave meanwhile, another `/leave` would restart it.
            Err(FetchError::Refused(StatusCode::ACCEPTED, _)) => path = "/leave?wait",
            answer => return answer,
        }
    }
}

/// Retires each of the members, even if some are refused.
pub async fn retire(mut args: RetireArgs) -> Exit {
    let address_argument = take_address(&mut args).await;
    let arguments = args.words.iter().flat_map(|argument| argument.split(','));
    let members = Vec::from_iter(arguments.filter_map(|it| parse_member(it).ok()));
    if members.is_empty() {
        return Exit::Usage.because("name a member to retire");
    }
    let (mut answers, mut failure, mut last_success) = (Vec::new(), None, Value::Null);
    for name_or_id in &members {
        let path = format!("/retire?{}", query_pair("node", name_or_id));
        match fetch(&args.peer.http, Method::POST, &path, Duration::ZERO).await {
            Ok(answer) => {
                last_success = answer.clone();
                answers.push(answer);
            }
            // A refusal concerns only this member, so go on. Any other error ends the command.
            Err(error @ FetchError::Refused(..)) => {
                failure.get_or_insert(error.report(&args.peer.http));
                answers.push(json!({"wanted": name_or_id, "error": error.to_string()}));
            }
            Err(error) => {
                failure = Some(error.report(&args.peer.http));
                if let Some(argument) = address_argument.filter(|argument| !argument.contains(':'))
                {
                    eprintln!(
                        "quorumor: {argument} was read as the node's address; if it is a member, \
                         separate the members with commas"
                    );
                }
                break;
            }
        }
    }
    let retired = answers.iter().filter(|answer| answer.get("error").is_none());
    let output = if args.json && members.len() > 1 {
        format!("{:#}\n", json!(answers))
    } else if args.json {
        retired.map(|answer| format!("{answer:#}\n")).collect()
    } else {
        print_warning(&last_success);
        // `caution` warns that this node was in a minority, which can now become a separate cluster. Each retirement
        // shrinks the cluster, so the minority may have become a majority before the last one. Then only the earlier
        // answers have the warning.
        if let Some(caution) = answers.iter().find_map(|it| it["caution"].as_str()) {
            eprintln!("quorumor: {caution}");
        }
        retired.map(|answer| outcome_line(answer, "is retired")).collect()
    };
    // The node sets the JSON field `is_missed` if strong mode is stuck: a retired member still counts as a voter, and
    // too few voters are up to remove it.
    let lacks_quorum = last_success.get("is_missed").and_then(Value::as_bool) == Some(true);
    match print(&output) {
        Exit::Ok => failure.unwrap_or(if lacks_quorum { Exit::WrongMode } else { Exit::Ok }),
        failed => failed,
    }
}

/// If the last of several arguments is a node's address, removes it from `args.words`, makes it the node to contact,
/// and returns it.
///
/// In `retire ada eve`, `eve` could be a host or a member. It counts as a member if it follows a comma, or names a
/// member that is not up.
async fn take_address(args: &mut RetireArgs) -> Option<String> {
    let [.., before, last] = &args.words[..] else { return None };
    let address = last.parse().ok().filter(|_| !before.ends_with(','))?;
    if !last.contains(':') && is_absent(&args.peer.http, last.trim()).await {
        return None;
    }
    args.peer.override_address(Some(address));
    args.words.pop()
}

/// Whether a node knows `argument` as a member that is not up.
async fn is_absent(node: &Endpoint, argument: &str) -> bool {
    // Send no password: it may be meant for the node that `argument` names, and `/members` needs none.
    let node = node.without_password();
    let members = fetch(&node, Method::GET, "/members", Duration::ZERO).await.unwrap_or_default();
    // Do not mistake a port number for the prefix of a member's id.
    let prefix = argument.parse::<u16>().is_err().then(|| argument.to_ascii_lowercase());
    members.as_array().into_iter().flatten().any(|member| {
        let has_prefix =
            prefix.as_ref().is_some_and(|it| text_field(member, "node").starts_with(it));
        text_field(member, "state") != "up"
            && (text_field(member, "name") == argument || has_prefix)
    })
}

/// Prints the node's warning about the remaining members, if it has one.
fn print_warning(answer: &Value) {
    if let Some(warning) = answer.get("warning").and_then(Value::as_str) {
        eprintln!("quorumor: {warning}");
    }
}

/// Formats the line that reports a member's new state.
fn outcome_line(answer: &Value, outcome: &str) -> String {
    format!("{} ({}) {outcome}\n", text_field(answer, "name"), short_id(text_field(answer, "node")))
}

/// Trims a member's name, id or id prefix, which must not be empty.
pub(super) fn parse_member(text: &str) -> Result<String, &'static str> {
    Some(text.trim().to_owned()).filter(|it| !it.is_empty()).ok_or("name a member")
}

/// Encodes `NAME=VALUE` for a URL's query.
pub(super) fn query_pair(name: &str, value: &str) -> String {
    form_urlencoded::Serializer::new(String::new()).append_pair(name, value).finish()
}

/// Returns a string field of a JSON object, or `?`.
fn text_field<'a>(value: &'a Value, name: &str) -> &'a str {
    value.get(name).and_then(Value::as_str).unwrap_or("?")
}

fn members_table(members: &Value) -> String {
    let members = members.as_array().map(Vec::as_slice).unwrap_or_default();
    let rows = members.iter().map(|member| {
        let number = |name: &str| member.get(name).and_then(Value::as_f64);
        let node = text_field(member, "node");
        let is_this_node = member.get("this").and_then(Value::as_bool) == Some(true);
        let since = number("since_seconds").map(|seconds| Duration::from_secs(seconds as u64));
        let since = since.map(format_duration);
        let round_trip = number("round_trip_ms").map(|ms| format!("{ms:.2} ms"));
        [
            short_id(node),
            format!("{}{}", text_field(member, "name"), if is_this_node { " (this)" } else { "" }),
            text_field(member, "state").to_owned(),
            since.unwrap_or_else(|| "-".to_owned()),
            round_trip.unwrap_or_else(|| "-".to_owned()),
            member.get("address").and_then(Value::as_str).unwrap_or("-").to_owned(),
        ]
    });
    aligned_table(["NODE", "NAME", "STATE", "SINCE", "ROUND TRIP", "ADDRESS"], rows)
}

/// Aligns rows under a heading.
pub(super) fn aligned_table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(head).add_rows(rows);
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
    table.trim_fmt() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_formatted_as_a_table() {
        let members = serde_json::json!([
            {"node": "ab".repeat(16), "name": "ada", "state": "up", "this": true,
             "since_seconds": 61.5, "round_trip_ms": null, "address": "127.0.0.1:1"},
            {"node": "cd".repeat(16), "name": "eve", "state": "down", "this": false,
             "since_seconds": null, "round_trip_ms": 0.25, "address": null},
        ]);
        let expected = "\
NODE      NAME        STATE  SINCE  ROUND TRIP  ADDRESS
abababab  ada (this)  up     1m 1s  -           127.0.0.1:1
cdcdcdcd  eve         down   -      0.25 ms     -
";
        assert_eq!(members_table(&members), expected);
    }
}
