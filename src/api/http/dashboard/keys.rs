//! The dashboard's routes that expose keys and values: write, list, inspect and conflicts.
//!
//! After a write, the dashboard shows its *spread*: the time at which the write reached each member. In this file, "the
//! page" is the dashboard's web page.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::{Response, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Dashboard;
use crate::api::http::action::{self, ActionResult, Failure, millis};
use crate::api::http::response::{Body, json};
use crate::lock::Mutex;
use crate::protocol::command::operation::{Answer, Expiry, Operation, Text, When};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::protocol::model::stamp::Dot;
use crate::server::admin::diagnosis;
use crate::server::requests::listing::{self, Page};
use crate::server::rpc::member::RecordsQuery;
use crate::server::{
    Cluster, ConflictWrite, Exact, KeyCopy, Likeness, Node, Omitted, PeerError, Version,
};
use crate::task;

/// How long the dashboard waits for a write to reach a member.
const TRACKING_TIME_MAX: Duration = Duration::from_secs(600);

/// How long one long poll waits at a member for the write to arrive.
const LONG_POLL_TIME: Duration = Duration::from_secs(5);
/// The pause between two long polls.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Tracks the dashboard's last write and the members that it has reached.
#[derive(Debug, Default)]
pub(super) struct SpreadTracker(Mutex<Option<Spread>>);

/// The progress of one write.
#[derive(Debug)]
struct Spread {
    /// Numbers the dashboard's writes from 1.
    id: u64,
    /// The member that was asked to write.
    from: NodeId,
    shard: Option<ShardId>,
    /// The members that the write should reach.
    targets: Vec<NodeId>,
    issued_at: Instant,
    /// How long after `issued_at` the write reached each member.
    arrival_delays: BTreeMap<NodeId, Duration>,
    untracked: Option<Untracked>,
}

/// Why a write has no arrival times.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Untracked {
    /// Nothing was changed.
    Refused,
    /// It may or may not have happened.
    Unknown,
    /// It has happened, but the reply had no dot.
    Applied,
}

impl Untracked {
    fn of(error: &PeerError) -> Self {
        match error {
            PeerError::Unreachable => Self::Unknown,
            // The text is a Redis error, whose first word is a stable code.
            PeerError::Refused(text) if text.starts_with("UNKNOWN ") => Self::Unknown,
            _ => Self::Refused,
        }
    }
}

/// A `Spread`, as the page receives it.
#[derive(Serialize)]
pub(super) struct SpreadView {
    id: u64,
    from: String,
    shard: Option<u16>,
    /// The members that the write should reach.
    holders: Vec<String>,
    elapsed_ms: f64,
    arrived_ms: BTreeMap<String, f64>,
    untracked: Option<Untracked>,
}

impl SpreadTracker {
    pub(super) fn view(&self) -> Option<SpreadView> {
        self.0.lock().as_ref().map(|spread| SpreadView {
            id: spread.id,
            from: spread.from.to_string(),
            shard: spread.shard.map(|shard| shard.0),
            holders: spread.targets.iter().map(NodeId::to_string).collect(),
            elapsed_ms: millis(spread.issued_at.elapsed()),
            arrived_ms: spread
                .arrival_delays
                .iter()
                .map(|(id, delay)| (id.to_string(), millis(*delay)))
                .collect(),
            untracked: spread.untracked,
        })
    }

    /// Starts tracking a write in place of the previous one, and returns its id.
    fn begin(
        self: &Arc<Self>,
        cluster: &Cluster,
        from: NodeId,
        issued_at: Instant,
        key: &[u8],
        dot: Result<Dot, Untracked>,
    ) -> u64 {
        let (shard, targets) = cluster.holders(key);
        let targets: Vec<_> = targets.iter().map(|peer| peer.id).collect();
        let id = {
            let mut current = self.0.lock();
            let id = current.as_ref().map_or(1, |previous| previous.id + 1);
            let (targets, arrival_delays, untracked) =
                (targets.clone(), BTreeMap::new(), dot.err());
            *current =
                Some(Spread { id, from, shard, targets, issued_at, arrival_delays, untracked });
            id
        };
        let Ok(dot) = dot else { return id };
        for peer in targets {
            task::spawn(Self::poll_arrival(
                Arc::downgrade(self),
                id,
                cluster.clone(),
                peer,
                shard,
                dot,
            ));
        }
        id
    }

    /// Polls `peer` until it holds `dot`, and records the arrival time. Stops at the timeout or once another write is
    /// tracked.
    async fn poll_arrival(
        this: Weak<Self>,
        id: u64,
        cluster: Cluster,
        peer: NodeId,
        shard: Option<ShardId>,
        dot: Dot,
    ) {
        loop {
            let arrival = cluster.arrival_time(peer, shard, dot, LONG_POLL_TIME).await;
            {
                let Some(this) = this.upgrade() else { return };
                let mut current = this.0.lock();
                let Some(spread) = current.as_mut().filter(|spread| spread.id == id) else {
                    return;
                };
                let delay = arrival
                    .map(|arrived_at| arrived_at.saturating_duration_since(spread.issued_at));
                spread.arrival_delays.extend(delay.map(|delay| (peer, delay)));
                if delay.is_some() || spread.issued_at.elapsed() > TRACKING_TIME_MAX {
                    return;
                }
            }
            task::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Executes a `SET` at the requested member, and starts tracking its spread.
pub(super) async fn write(dashboard: &Dashboard, body: Incoming) -> ActionResult {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Write {
        peer: String,
        key: String,
        value: String,
    }
    let Write { peer, key, value } = action::read_json(body).await?;
    let (cluster, value) = (&dashboard.cluster, value.as_str().into());
    let set = Text::Set {
        key: key.as_str().into(),
        value,
        expiry: Expiry::None,
        when: When::Always,
        get: false,
    };
    let peer = cluster.find(&peer)?.id;
    let begin_tracking =
        |issued_at, dot| dashboard.spreads.begin(cluster, peer, issued_at, key.as_bytes(), dot);
    // A failed write replaces the tracked one too, so that the page shows the failure.
    let track_failure = |why, failure: Failure| {
        begin_tracking(Instant::now(), Err(why));
        failure
    };
    let executed = cluster.execute_timed(peer, &Operation::Text(set)).await;
    let (outcome, receipt_to_reply) =
        executed.map_err(|error| track_failure(Untracked::of(&error), error.into()))?;
    // `Misread` is an error reply, as the text that Redis clients get.
    if let Answer::Misread(error) = &outcome.answer {
        let error = PeerError::Refused(String::from_utf8_lossy(error).into_owned());
        return Err(track_failure(Untracked::of(&error), error.into()));
    }
    let Some((stamp, dot)) = outcome.written else {
        let reason = "the write was applied but cannot be followed";
        return Err(track_failure(Untracked::Applied, Failure::new(StatusCode::CONFLICT, reason)));
    };
    // The arrival times and the acknowledgement time are measured from when the member received the write.
    let spread_id = begin_tracking(receipt_to_reply.start, Ok(dot));
    let acknowledged_ms = millis(receipt_to_reply.end - receipt_to_reply.start);
    let body = json!({
        "spread": spread_id,
        "stamp": stamp.to_string(),
        "lamport": stamp.lamport.0.to_string(),
        "writer": cluster.stamp_with_writer(key.as_bytes(), stamp).map(|it| it.writer),
        "acknowledged_ms": acknowledged_ms,
    });
    Ok(json(StatusCode::OK, &body))
}

/// Returns one `SCAN` page of the keys that a peer serves. A page may be empty even if more follow.
pub(super) async fn list(cluster: &Cluster, body: Incoming) -> ActionResult {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct List {
        peer: String,
        prefix: String,
        cursor: u64,
    }
    let List { peer, prefix, cursor } = action::read_json(body).await?;
    let pattern = listing::pattern(prefix.as_bytes());
    let outcome =
        cluster.execute_at(cluster.find(&peer)?.id, &listing::scan(cursor, &pattern)).await?;
    let Page { keys, next } = Page::of(outcome.answer).ok_or_else(|| {
        Failure::new(StatusCode::SERVICE_UNAVAILABLE, "this peer cannot list keys now; try another")
    })?;
    // The web page can inspect only keys that are valid UTF-8, so `is_text` marks those.
    let keys = keys.iter().map(|key| match str::from_utf8(key) {
        Ok(name) => json!({ "name": name, "is_text": true }),
        Err(_) => json!({ "name": key.escape_ascii().to_string(), "is_text": false }),
    });
    Ok(json(StatusCode::OK, &json!({ "keys": keys.collect::<Value>(), "next": next })))
}

/// Returns each replica's copy of a key, for the page and for `quorumor get --all`.
pub(in crate::api::http) async fn inspect(cluster: &Cluster, body: Incoming) -> ActionResult {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Inspect {
        key: Exact,
    }
    let key = action::key(action::read_json::<Inspect>(body).await?.key)?;
    // An empty node that has met no peer would report the key as missing at all replicas.
    let is_waiting =
        |node: &&Node| node.router().state().service == ServiceState::Wait(Wait::FirstPeer);
    if let Some(node) = cluster.nodes().first().filter(is_waiting) {
        return Err(Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            diagnosis::first_peer_failure(node.admin()),
        ));
    }
    // `likeness` compares a copy with the one that has the highest stamp. Copies that are not known to differ share a
    // `group`.
    let copies = cluster.copies(&key).await;
    let rows = copies.iter().map(|KeyCopy { peer, result, group, likeness }| {
        let inspection = result.as_ref().ok();
        json!({
            "id": peer.id.to_string(),
            "name": peer.name,
            "state": likeness,
            "group": group,
            "error": result.as_ref().err().map(ToString::to_string),
            "kind": inspection.map_or("none", |it| &it.kind),
            "preview": inspection.map_or("", |it| &it.preview),
            "truncated": inspection.is_some_and(|it| it.truncated),
            "winner": inspection.and_then(|it| it.winner.as_ref()).map(version_to_json),
            "losers": inspection.iter().flat_map(|it| &it.losers).map(version_to_json).collect::<Value>(),
        })
    });
    // `Trailing` occurs in strong mode, for a copy that is behind only because the key keeps changing. It counts as
    // agreeing.
    let agrees = |copy: &KeyCopy| matches!(copy.likeness, Likeness::Same | Likeness::Trailing);
    let agree = !copies.is_empty() && copies.iter().all(agrees);
    let (shard, peers) = (cluster.shard_of(&key).map(|shard| shard.0), rows.collect::<Value>());
    Ok(json(StatusCode::OK, &json!({ "agree": agree, "shard": shard, "peers": peers })))
}

/// Returns the latest conflicts that the members have recorded, with shortened values.
pub(super) async fn conflicts(cluster: &Cluster) -> Response<Body> {
    let text = |bytes: &[u8]| crate::text::escape_invalid_utf8(bytes);
    let write_to_json = |write: &ConflictWrite| {
        let mut json = version_to_json(&write.version);
        json["change"] = write.change.into();
        json["field"] = write.field.as_deref().map(text).into();
        json["value"] = write.value.as_deref().map(text).into();
        json["omitted"] = write
            .omitted
            .map(|it| if it == Omitted::Expired { "expired" } else { "shortened" })
            .into();
        json
    };
    let rows = cluster.conflicts(&RecordsQuery::LATEST).await.list.into_iter().map(|conflict| {
        json!({
            "key": text(&conflict.key),
            "database": conflict.database,
            "winner": write_to_json(&conflict.winner),
            "loser": write_to_json(&conflict.loser),
            "seen_at": conflict.seen_at,
            "ago_ms": millis(conflict.age),
        })
    });
    json(StatusCode::OK, &rows.collect::<Value>())
}

/// Converts a write's stamp and writer to JSON. The Lamport counter is a string, because a hybrid clock's value does
/// not fit a JavaScript number.
fn version_to_json(version @ Version { stamp, writer }: &Version) -> Value {
    json!({
        "stamp": stamp.to_string(),
        "stamp_text": version.to_string(),
        "lamport": stamp.lamport.0.to_string(),
        "writer": writer,
    })
}
