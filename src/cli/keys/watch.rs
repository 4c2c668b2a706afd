//! `quorumor watch`: prints the updates that a node publishes for a prefix (`api::resp::watch`).

use std::time::{Duration, SystemTime};

use redis::Value;
use serde_json::json;

use super::Options;
use super::output::{self, escaped, json_bytes};
use crate::api::resp::watch::CHANNEL;
use crate::cli::Exit;
use crate::cli::resp::command;
use crate::msgpack;
use crate::server::redis::watch::Update;
use crate::server::rpc::changes::{KeyChange, PEER_TIME};

/// A node that sends no heartbeat for this long is gone. It may be waiting for a peer.
const SILENCE_MAX: Duration = PEER_TIME.saturating_mul(3);

/// Runs until the connection or the output ends.
pub(super) fn run(prefix: &[u8], options: &Options) -> Result<(), Exit> {
    let mut connection = options.target.connect()?;
    connection.advice = "watch needs a node of release 0.5.0 or later";
    connection.set_reply_timeout(Some(SILENCE_MAX))?;
    connection.query::<()>(&command("SSUBSCRIBE", [CHANNEL, prefix].concat()))?;
    let (mut expected, mut is_in_gap, mut had_gap) = (None, false, false);
    loop {
        let (_, _, message): (Value, Value, Vec<u8>) = connection.receive()?;
        let (number, update): (u64, Update) =
            msgpack::decode(&message).map_err(|_| connection.malformed())?;
        if expected.is_none() {
            connection.advice = "the node has stopped, or this output was read too slowly";
            match prefix {
                [] => eprintln!("Watching all keys. Ctrl-C stops."),
                _ => eprintln!(
                    "Watching keys that start with \"{}\". Ctrl-C stops.",
                    escaped(prefix)
                ),
            }
        }
        let is_skip = expected.replace(number.wrapping_add(1)).is_some_and(|it| it != number);
        let was_in_gap = std::mem::replace(&mut is_in_gap, update.has_gap || is_skip);
        had_gap |= is_in_gap;
        let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        let print = || {
            if is_in_gap != was_in_gap {
                print_gap(&time, is_in_gap, options.json)?;
            }
            update.changes.iter().try_for_each(|it| print_change(&time, it, options.json))
        };
        print().map_err(|exit| if had_gap { Exit::Failed } else { exit })?;
    }
}

fn print_gap(time: &str, has_begun: bool, is_json: bool) -> Result<(), Exit> {
    let (event, meaning) = match has_begun {
        true => (
            "gap",
            "changes may be missing: too many at once, or a replica is down, syncing or older than 0.5.0",
        ),
        false => ("resumed", "all changes are shown again"),
    };
    match is_json {
        true => output::json_line(&json!({ "time": time, "event": event })),
        false => output::line(&format!("{time} {event} ({meaning})")),
    }
}

fn print_change(time: &str, change: &KeyChange, is_json: bool) -> Result<(), Exit> {
    let KeyChange { key, event, value } = change;
    if is_json {
        let (key, value) = (json_bytes(key), value.as_ref().map(|it| json_bytes(it)));
        return output::json_line(
            &json!({ "time": time, "event": event, "key": key, "value": value }),
        );
    }
    let value = value.as_ref().map(|it| format!(" = {}", escaped(it))).unwrap_or_default();
    output::line(&format!("{time} {} {}{value}", escaped(event.as_bytes()), escaped(key)))
}
