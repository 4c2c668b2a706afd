//! `quorumor set --wait`: polls the replicas with `QUORUMOR.TRACE` until each has the write or is known to be down, or
//! until the time limit.
//!
//! `QUORUMOR.TRACE` makes the node ask each replica about the connection's last write. It lists them with a state: the
//! replica `holds` the write, `lacks` it, or is `silent`, which means that it did not answer in time. A silent replica
//! counts as *away* if `QUORUMOR.MEMBERS` does not show it as up either.
//!
//! Each reported time runs from sending the write to its arrival at a replica. The node reports how long ago the write
//! arrived, so no common clock is needed.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::json;

use super::connection::{Connection, Member};
use super::output;
use crate::cli::Exit;
use crate::text::{make_names_unique, printable};

/// The pause between two polls is the elapsed time divided by this.
const PAUSE_DIVISOR: u32 = 20;

/// The write's progress at one replica.
#[derive(Serialize)]
struct Replica {
    node: String,
    name: String,
    /// How long after its sending the write arrived; `None` until the replica has confirmed it.
    arrived_ms: Option<f64>,
    /// How long after the write's sending the replica's confirmation was received.
    after_ms: Option<f64>,
    away: bool,
}

/// Tracks the connection's last write, and prints the result.
pub(super) fn report(
    connection: &mut Connection,
    sent_at: Instant,
    limit: Duration,
    is_json: bool,
) -> Result<(), Exit> {
    connection.failure_advice = "the key was written, but may not have reached other nodes";
    let mut replicas = poll_replicas(connection, sent_at, limit)?;
    let arrival_ms = |it: &Replica| it.arrived_ms.unwrap_or(f64::INFINITY);
    replicas.sort_by(|one, other| arrival_ms(one).total_cmp(&arrival_ms(other)));
    let (total, confirmed_count) =
        (replicas.len(), replicas.iter().filter_map(|it| it.after_ms).count());
    let is_everywhere = confirmed_count == total && total > 0;
    // A poll that began within the limit can end after it, and confirm a write that arrived too late. So check the
    // arrival times too. A limit of 0 means a single poll, and accepts any time.
    let is_in_time = |it: &Replica| limit.is_zero() || arrival_ms(it) <= limit.as_secs_f64() * 1e3;
    let converged = is_everywhere && replicas.iter().all(is_in_time);
    let printed = if is_json {
        output::json_line(&json!({ "written": true, "converged": converged, "replicas": replicas }))
    } else {
        make_names_unique(replicas.iter_mut().map(|it| (&it.node, &mut it.name)));
        let descriptions: Vec<_> = replicas.iter().map(describe).collect();
        output::line(&printable(&format!(
            "OK on {confirmed_count} of {total}: {}",
            descriptions.join(", ")
        )))
    };
    if converged {
        printed
    } else if is_everywhere {
        Err(Exit::NotConverged.because(format!("written everywhere, but not within {limit:?}")))
    } else {
        Err(Exit::NotConverged
            .because("written, but not everywhere yet; the others get it when they catch up"))
    }
}

/// Polls until each replica has the write or is away, or until `limit` has passed since `sent_at`.
fn poll_replicas(
    connection: &mut Connection,
    sent_at: Instant,
    limit: Duration,
) -> Result<Vec<Replica>, Exit> {
    // For each node that has confirmed the write: the times of its arrival and of the first confirmation.
    let mut times_by_node = HashMap::new();
    loop {
        let requested_at = sent_at.elapsed();
        let trace = connection.query_members("QUORUMOR.TRACE")?;
        let answered_at = sent_at.elapsed();
        for member in trace.iter().filter(|it| it.field("state") == "holds") {
            times_by_node
                .entry(member.field("node").to_owned())
                .or_insert(arrival_and_confirmation(member, requested_at, answered_at));
        }
        let members = connection.query_members("QUORUMOR.MEMBERS")?;
        let up_members = members.iter().filter(|it| it.field("state") == "up");
        let up_nodes: BTreeSet<_> = up_members.map(|it| it.field("node")).collect();
        let is_away =
            |it: &Member| it.field("state") == "silent" && !up_nodes.contains(it.field("node"));
        let millis = |time: Duration| time.as_micros() as f64 / 1e3;
        let replica = |it: &Member| Replica {
            node: it.field("node").to_owned(),
            name: it.field("name").to_owned(),
            arrived_ms: times_by_node.get(it.field("node")).map(|(arrived, _)| millis(*arrived)),
            after_ms: times_by_node.get(it.field("node")).map(|(_, confirmed)| millis(*confirmed)),
            away: is_away(it),
        };
        let replicas: Vec<_> = trace.iter().map(replica).collect();
        if sent_at.elapsed() >= limit || replicas.iter().all(|it| it.away || it.after_ms.is_some())
        {
            return Ok(replicas);
        }
        std::thread::sleep(sent_at.elapsed() / PAUSE_DIVISOR);
    }
}

/// Returns when the write arrived at `member`, and when the member confirmed that, given the start and end of the poll.
/// All four times count from the sending of the write.
fn arrival_and_confirmation(
    member: &Member,
    requested_at: Duration,
    answered_at: Duration,
) -> (Duration, Duration) {
    let time = |name| member.field(name).parse().ok().map(Duration::from_micros);
    let confirmed_at = requested_at + time("answered-after-us").unwrap_or_default();
    let arrived_at = time("arrived-us-ago").map(|ago| answered_at.saturating_sub(ago));
    // Without an arrival time, use the time of the confirmation. A replica that has no
    // record of the arrival reports the time at which it was asked for the arrival time, which is after its
    // confirmation. The write cannot have arrived that late, so cap the arrival at `confirmed_at`.
    let arrived_at = arrived_at.unwrap_or(confirmed_at).min(confirmed_at);
    (arrived_at, confirmed_at)
}

fn describe(Replica { name, arrived_ms, away, .. }: &Replica) -> String {
    match arrived_ms {
        Some(arrived) => format!("{name} {arrived:.1} ms"),
        None if *away => format!("{name} is away"),
        None => format!("{name} has not confirmed"),
    }
}
