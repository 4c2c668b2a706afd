//! `quorumor set --wait`: asks the replicas until each has the write or is known to be away.
//!
//! A time runs from sending the write until the replica's confirmation is back, so it needs no common clock.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::json;

use super::connection::{Connection, Member};
use super::output;
use crate::cli::Exit;
use crate::cli::resp::command;
use crate::text::{distinguish, printable};

/// The pause between two surveys is the time so far divided by this.
const PAUSE_DIVISOR: u32 = 20;

/// A survey gives peers 1 s. This is how long `WAIT` then gives those on slower links.
const SLOW_LINK_TIME: Duration = Duration::from_secs(5);

/// What is known of one replica.
#[derive(Serialize)]
struct Replica {
    node: String,
    name: String,
    /// `None` until it has confirmed the write.
    after_ms: Option<f64>,
    away: bool,
}

/// Follows the connection's last write, which was `sent` then, and prints the result.
pub(super) fn report(
    connection: &mut Connection,
    sent: Instant,
    limit: Duration,
    is_json: bool,
) -> Result<(), Exit> {
    connection.advice = "the key was written, but may not have reached other nodes";
    let mut replicas = follow(connection, sent, limit)?;
    let time = |it: &Replica| it.after_ms.unwrap_or(f64::INFINITY);
    replicas.sort_by(|one, other| time(one).total_cmp(&time(other)));
    let (all, holding) = (replicas.len(), replicas.iter().filter_map(|it| it.after_ms).count());
    let converged = holding == all && all > 0;
    let printed = if is_json {
        output::json_line(&json!({ "written": true, "converged": converged, "replicas": replicas }))
    } else {
        distinguish(replicas.iter_mut().map(|it| (&it.node, &mut it.name)));
        let each: Vec<_> = replicas.iter().map(describe).collect();
        output::line(&printable(&format!("OK on {holding} of {all}: {}", each.join(", "))))
    };
    match converged {
        true => printed,
        false => Err(Exit::NotConverged
            .because("written, but not everywhere yet; the others get it when they catch up")),
    }
}

fn follow(
    connection: &mut Connection,
    sent: Instant,
    limit: Duration,
) -> Result<Vec<Replica>, Exit> {
    let mut times = HashMap::new();
    loop {
        let asked = sent.elapsed();
        let holders = connection.members("QUORUMOR.TRACE")?;
        for holder in holders.iter().filter(|it| it.field("state") == "holds") {
            let after =
                Duration::from_micros(holder.field("answered-after-us").parse().unwrap_or(0));
            times.entry(holder.field("node").to_owned()).or_insert(asked + after);
        }
        let members = connection.members("QUORUMOR.MEMBERS")?;
        let up = members.iter().filter(|it| it.field("state") == "up");
        let up: BTreeSet<_> = up.map(|it| it.field("node")).collect();
        let is_silent = |it: &Member| it.field("state") == "silent";
        let is_away = |it: &Member| is_silent(it) && !up.contains(it.field("node"));
        let patience = limit.saturating_sub(sent.elapsed()).min(SLOW_LINK_TIME).as_millis() as u64;
        let peers = holders.len().saturating_sub(1);
        if holders.iter().any(is_silent)
            && !holders.iter().any(|it| is_away(it) || it.field("state") == "lacks")
            && peers > 0
            && patience > 0
            && connection.query::<usize>(&command("WAIT", (peers, patience)))? >= peers
        {
            for holder in &holders {
                times.entry(holder.field("node").to_owned()).or_insert(sent.elapsed());
            }
        }
        let replica = |it: &Member| Replica {
            node: it.field("node").to_owned(),
            name: it.field("name").to_owned(),
            after_ms: times.get(it.field("node")).map(|after| after.as_micros() as f64 / 1e3),
            away: is_away(it),
        };
        let replicas: Vec<_> = holders.iter().map(replica).collect();
        if sent.elapsed() >= limit || replicas.iter().all(|it| it.away || it.after_ms.is_some()) {
            return Ok(replicas);
        }
        std::thread::sleep(sent.elapsed() / PAUSE_DIVISOR);
    }
}

fn describe(Replica { name, after_ms, away, .. }: &Replica) -> String {
    match after_ms {
        Some(after) => format!("{name} {after:.1} ms"),
        None if *away => format!("{name} is away"),
        None => format!("{name} has not confirmed"),
    }
}
