//! `GET /dashboard/timeline?shard=N&NODE=CURSOR…`: the data behind the dashboard's diagram of messages.
//!
//! Each replica of the shard records *notes*: a message that it sent or received, or a position in the log that it
//! reached. The response has each replica's notes since the given cursor, and the cursor for the next request.
//!
//! All times are milliseconds of this node's uptime, as in the dashboard's views. The clients' commands in a message or
//! slot are included only for a caller that may read values.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use serde_json::{Value, json};

use crate::api::http::action::{ActionResult, Failure, millis};
use crate::api::http::query::Query;
use crate::api::http::response::respond;
use crate::api::http::shared::Caller;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::shard::narration::Narration;
use crate::protocol::shard::narration::recording::Note;
use crate::server::Node;

pub(super) async fn answer(
    node: &Node,
    caller: &Caller,
    query: &Query,
    shows_commands: bool,
) -> ActionResult {
    let busy = "too many dashboards are open at this node: close some, or use another node";
    let _permit =
        caller.shared.viewer_permit().ok_or(Failure::new(StatusCode::SERVICE_UNAVAILABLE, busy))?;
    let invalid = "cannot read the query: expected shard=N and NODE=CURSOR";
    let (shard, cursors) = parse(query).ok_or(Failure::new(StatusCode::BAD_REQUEST, invalid))?;
    let uptime_ms =
        |instant: Instant| millis(instant.saturating_duration_since(node.host().clock_zero));
    let requested_at = Instant::now();
    let timelines = caller.shared.dashboard.cluster.timelines(shard, &cursors).await;
    let peers = timelines.into_iter().map(|(peer, captured_at, timeline)| {
        // A note is timed by its member's clock, which read `timeline.now` at our instant `captured_at`.
        let timed_json = |(noted_at, note): (Duration, Note)| {
            let mut entry = to_json(note, shows_commands)?;
            let age = timeline.now.saturating_sub(noted_at);
            entry["at"] = json!(uptime_ms(captured_at) - millis(age));
            Some(entry)
        };
        json!({
            "id": peer.to_string(),
            "cursor": timeline.cursor,
            "has_gaps": timeline.has_gaps,
            "notes": timeline.notes.into_iter().filter_map(timed_json).collect::<Value>(),
        })
    });
    let peers: Value = peers.collect();
    let body = json!({ "at_ms": uptime_ms(requested_at), "shows_commands": shows_commands, "peers": peers });
    Ok(respond(StatusCode::OK, "application/json", body.to_string().into()))
}

/// Parses the query into the shard and each node's cursor.
fn parse(query: &Query) -> Option<(Option<ShardId>, BTreeMap<NodeId, u64>)> {
    let (mut shard, mut cursors) = (None, BTreeMap::new());
    for pair in query.pairs() {
        match pair {
            ("shard", number) => shard = Some(ShardId(number.parse().ok()?)),
            (node, cursor) => cursors.extend([(node.parse().ok()?, cursor.parse::<u64>().ok()?)]),
        }
    }
    Some((shard, cursors))
}

/// Converts a note without its time. `identity` lets the page match a sent message with its receipt.
fn to_json(note: Note, shows_commands: bool) -> Option<Value> {
    Some(match note {
        Note::Sent {
            to, identity, narration: Narration { kind, text, commands, slot }, ..
        } => json!({
            "to": to.iter().map(NodeId::to_string).collect::<Value>(),
            "identity": identity,
            "kind": kind,
            "text": text,
            "slot": slot,
            "commands": if shows_commands { commands } else { Vec::new() },
        }),
        Note::Received { from, identity } => {
            json!({ "from": from.to_string(), "identity": identity })
        }
        Note::Reached(position, mut slots) => {
            slots.iter_mut().filter(|_| !shows_commands).for_each(|slot| slot.commands.clear());
            json!({ "position": position, "slots": slots })
        }
        _ => return None,
    })
}
